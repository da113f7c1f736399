//! Marks the Node that the kubelet creates, so that the cloud can tell a returning edge node from another machine with
//! the same name. The mark names no pool: the cloud decides that from its own record.

use edge_api::keys::REGISTERED_BY_PROXY_ANNOTATION;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method};
use kube_http::Body;
use machinery::{ApiError, meta};
use mirror::NODE_PRINCIPAL;

use super::forward::JSON;
use super::{ApiCall, Proxy};

impl Proxy {
    /// Returns the body of a write. The node's create of its own Node becomes JSON, with the mark.
    pub(super) async fn mark_registration(&self, call: &mut ApiCall, body: Body) -> Result<Body, ApiError> {
        if call.method != Method::POST
            || call.uri.path() != "/api/v1/nodes"
            || call.collection.principal != NODE_PRINCIPAL
        {
            return Ok(body);
        }
        let body = kube_http::read_body(body, NODE_PRINCIPAL).await?;
        match call.decode(&body) {
            Ok(mut node) if meta::name(&node) == self.config.node_name => {
                meta::set_annotation(&mut node, REGISTERED_BY_PROXY_ANNOTATION, "true");
                call.headers.insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
                Ok(bytes::Bytes::from(node.to_string()).into())
            }
            Ok(_) | Err(_) => Ok(body.into()),
        }
    }
}
