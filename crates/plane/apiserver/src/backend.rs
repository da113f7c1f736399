//! The backend for pods and nodes, which the server does not run itself.

use futures::future::BoxFuture;
use http::{Request, Response};
use kube_http::{Body, RequestInfo, UserInfo};
use serde_json::Value;

/// What a connecting request is about: a pod, node or service.
pub struct ConnectTarget {
    /// As it was stored when the request came.
    pub object: Value,
    latest: Box<dyn Fn() -> BoxFuture<'static, Option<Value>> + Send + Sync>,
}

impl ConnectTarget {
    /// An object, and how to look at it again.
    pub fn new(
        object: Value,
        latest: impl Fn() -> BoxFuture<'static, Option<Value>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            object,
            latest: Box::new(latest),
        }
    }

    /// As it is stored now; `None` once it is gone, or another has its name.
    pub async fn latest(&self) -> Option<Value> {
        let latest = (self.latest)().await?;
        (latest["metadata"]["uid"] == self.object["metadata"]["uid"]).then_some(latest)
    }
}

/// What runs pods: answers `exec`, `attach`, `portforward` and `log` of a pod, and `proxy` of pods, nodes and
/// services. The subject is known to exist; upgrades are in the request's extensions, as hyper puts them.
pub trait PodBackend: Send + Sync {
    /// Answers a request on a connecting subresource.
    fn connect(
        &self,
        info: RequestInfo,
        user: UserInfo,
        target: ConnectTarget,
        request: Request<Body>,
    ) -> BoxFuture<'_, Response<Body>>;
}
