//! ComponentStatuses, computed on request and never stored.
//!
//! The only component is the store: this server has no scheduler or controller manager to report.

use std::sync::Arc;

use http::{Response, StatusCode};
use kube_http::body::Body;
use kube_http::options::ListOptions;
use machinery::ApiError;
use serde_json::json;
use storage_api::Object;

use super::ApiCall;
use super::present::{self, ListMeta};
use crate::object;
use crate::selection::Selection;

const STORE: &str = "store";

/// Handles a get or a list.
pub(super) async fn handle(call: &ApiCall<'_>) -> Result<Response<Body>, ApiError> {
    let (source, key) = (call.server.source(), call.key_of(STORE));
    let (status, message) = match source.get(&key).await {
        Ok(_) => ("True", "ok"),
        Err(_) => ("False", "reads from the store fail"),
    };
    let condition = json!({"type": "Healthy", "status": status, "message": message});
    let component = json!({"metadata": {"name": STORE}, "conditions": [condition]});
    let component = Arc::new(Object::new(
        key,
        source.revision(),
        &object::draft(&call.served, &component),
    ));
    if call.info.verb == "list" {
        let selection = Selection::new(&call.served, &ListOptions::from_query(false, call.query)?)?;
        let meta = ListMeta {
            revision: String::new(),
            token: None,
            remaining: None,
        };
        let selected = selection.matches(&component).then_some(component);
        present::list(call, Vec::from_iter(selected), &meta).await
    } else if call.info.name == STORE {
        present::stored_response(call, StatusCode::OK, &component)
    } else {
        Err(ApiError::not_found("", "componentstatus", &call.info.name))
    }
}
