//! The node's Lease: the kubelet writes it to the proxy, which renews it in the cloud for as long as the kubelet keeps
//! writing it.
//!
//! The kubelet is recognized by its writes to this Lease, not by its User-Agent.

use std::time::Duration;

use clock::Env;
use edge_api::builtin::NODES;
use http::{Method, Request, Response, StatusCode, header};
use k8s_client::{Client, Patch};
use kube_http::decode::BodyFormat;
use kube_http::negotiate::{Encoding, Offer, negotiate};
use kube_http::{Body, respond};
use machinery::{ApiError, ApiResource, meta};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::cloud::Cloud;
use crate::config::Config;

static LEASES: ApiResource = ApiResource::namespaced("coordination.k8s.io", "v1", "leases", "Lease");
const NAMESPACE: &str = "kube-node-lease";
/// The annotation that marks a Lease as renewed by another node.
const DELEGATED_ANNOTATION: &str = "openyurt.io/delegate-heartbeat";
/// The retry delay after a failed renewal, and the minimum interval between renewals.
const RETRY_PERIOD: Duration = Duration::from_secs(1);

pub(crate) fn lease_path(node: &str) -> String {
    LEASES.path(Some(NAMESPACE), Some(node))
}

/// The Lease that the kubelet last wrote, and the time of that write.
#[derive(Debug, Clone)]
struct KubeletWrite {
    lease: Value,
    written_at: Instant,
}

#[derive(Debug)]
pub(crate) struct Heartbeat {
    node: String,
    path: String,
    interval: Duration,
    kubelet_grace: Duration,
    cloud: Cloud,
    kubelet_write: watch::Sender<Option<KubeletWrite>>,
}

impl Heartbeat {
    pub(crate) fn new(config: &Config, cloud: Cloud) -> Self {
        Self {
            node: config.node_name.clone(),
            path: lease_path(&config.node_name),
            interval: config.probing.interval,
            kubelet_grace: config.probing.kubelet_grace,
            cloud,
            kubelet_write: watch::Sender::new(None),
        }
    }

    /// Whether the kubelet writes its Lease to the proxy.
    pub(crate) fn kubelet_uses_proxy(&self) -> bool {
        self.kubelet_write
            .borrow()
            .as_ref()
            .is_some_and(|write| write.written_at.elapsed() <= self.kubelet_grace)
    }

    /// Whether a request with the node's identity is served by [`Heartbeat::handle`].
    pub(crate) fn handles<B>(&self, request: &Request<B>) -> bool {
        let rest = self.path.strip_prefix(request.uri().path());
        let is_dry_run = request
            .uri()
            .query()
            .is_some_and(|query| query.contains("dryRun="));
        match (request.method(), rest) {
            // Until the kubelet has written the Lease, the cloud's copy is authoritative.
            (&Method::GET, Some("")) => self.kubelet_write.borrow().is_some() || !self.cloud.is_online(),
            (&Method::PUT, Some("")) => !is_dry_run,
            (&Method::POST, Some(rest)) => rest.strip_prefix('/') == Some(&self.node) && !is_dry_run,
            _ => false,
        }
    }

    pub(crate) async fn handle(&self, request: Request<Body>) -> Response<Body> {
        let result = self.try_handle(request).await;
        result.unwrap_or_else(|error| respond::error(&error, Encoding::Json))
    }

    async fn try_handle(&self, request: Request<Body>) -> Result<Response<Body>, ApiError> {
        let (parts, body) = request.into_parts();
        let header = |name| parts.headers.get(name).and_then(|value| value.to_str().ok());
        let offer = Offer {
            protobuf: true,
            tables_and_metadata: false,
        };
        let encoding = negotiate(header(header::ACCEPT).unwrap_or_default(), offer)?.encoding;
        if parts.method != Method::GET {
            let format = BodyFormat::from_content_type(header(header::CONTENT_TYPE).unwrap_or_default())?;
            let (mut lease, _) =
                kube_http::decode::decode(format, &kube_http::read_body(body, &self.node).await?)?;
            if meta::name(&lease) != self.node {
                return Err(ApiError::bad_request(format!(
                    "metadata.name: {:?} is not this node, {:?}",
                    meta::name(&lease),
                    self.node
                )));
            }
            (lease["apiVersion"], lease["kind"]) = (LEASES.api_version().into(), "Lease".into());
            let written_at = Instant::now();
            self.kubelet_write
                .send_replace(Some(KubeletWrite { lease, written_at }));
        }
        let kubelet_write = self.kubelet_write.borrow().clone();
        let kubelet_write =
            kubelet_write.ok_or_else(|| ApiError::not_found(&LEASES.group, "leases", &self.node))?;
        let status = match parts.method {
            Method::POST => StatusCode::CREATED,
            _ => StatusCode::OK,
        };
        let body = respond::encode(encoding, &kubelet_write.lease)?;
        Ok(respond::bytes(status, encoding.content_type(), body))
    }

    /// Renews the Lease in the cloud. Never returns.
    pub(crate) async fn run(&self, env: &Env) {
        let (client, mut kubelet_write) = (self.cloud.client(), self.kubelet_write.subscribe());
        let (throttled_log, mut node_uid) = (kube_http::throttled_log::ThrottledLog::default(), None);
        // The fields of the last full write of the Lease. While they are unchanged, only `renewTime` is patched. A
        // failure or an outage forces another full write, because another client may have changed the Lease meanwhile.
        let mut last_written_fields = None;
        loop {
            self.cloud.wait_until_online().await;
            let latest = kubelet_write.borrow_and_update().clone();
            let Some(KubeletWrite { lease, .. }) =
                latest.filter(|write| write.written_at.elapsed() <= self.kubelet_grace)
            else {
                // The sender lives as long as `self`.
                drop(kubelet_write.changed().await);
                continue;
            };
            // Renew as often as the kubelet would, if its Lease is short.
            let seconds = lease["spec"]["leaseDurationSeconds"].as_u64().unwrap_or(40);
            let period = self
                .interval
                .min(Duration::from_secs(seconds) / 4)
                .max(RETRY_PERIOD);
            let (started, mut connectivity) = (Instant::now(), self.cloud.connectivity());
            let fields = (
                seconds,
                lease["metadata"]["ownerReferences"].clone(),
                connectivity.borrow().clone(),
            );
            let is_stored = last_written_fields
                .take()
                .is_some_and(|stored_fields| stored_fields == fields);
            let renewal = async {
                if is_stored && self.patch_renew_time(&client, env).await? {
                    return Ok(());
                }
                self.renew(&client, &lease, &mut node_uid, env).await
            };
            let next_renewal = match timeout(period, renewal).await {
                Ok(Ok(())) => {
                    last_written_fields = Some(fields);
                    started + period
                }
                Ok(Err(error)) => {
                    throttled_log.warn("cannot renew the node's Lease", &runtime::Chain(&error));
                    started + RETRY_PERIOD
                }
                Err(_) => started,
            };
            let _period_is_over = tokio::time::timeout_at(next_renewal, connectivity.changed()).await;
        }
    }

    /// Patches only `renewTime`, and returns whether the server accepted the patch.
    ///
    /// It also resets `managedFields`, which would be half of each response.
    async fn patch_renew_time(&self, client: &Client, env: &Env) -> Result<bool, k8s_client::Error> {
        let patch =
            json!({"metadata": {"managedFields": [{}]}, "spec": {"renewTime": format!("{:.6}", env.now())}});
        let request = Request::patch(&self.path)
            .header(header::CONTENT_TYPE, "application/merge-patch+json")
            .header(header::ACCEPT, crate::ACCEPT_METADATA_ONLY)
            .body(patch.to_string().into_bytes());
        let request = request.map_err(|error| k8s_client::Error::Config(error.into()))?;
        Ok(client.request(request).await?.status().is_success())
    }

    /// Renews the Lease with a patch, so that there is no resourceVersion to conflict.
    ///
    /// The kubelet never updates the owner of its Lease, and a Lease whose Node was recreated would be
    /// garbage-collected after each renewal. So the Node's UID is read again whenever the Lease is gone.
    async fn renew(
        &self,
        client: &Client,
        lease: &Value,
        node_uid: &mut Option<Value>,
        env: &Env,
    ) -> Result<(), k8s_client::Error> {
        let mut renewed = json!({
            "apiVersion": LEASES.api_version(),
            "kind": "Lease",
            "metadata": {"name": self.node},
            "spec": {
                "holderIdentity": self.node,
                "leaseDurationSeconds": lease["spec"]["leaseDurationSeconds"],
                "renewTime": format!("{:.6}", env.now()),
            },
        });
        let owner = lease["metadata"]["ownerReferences"]
            .get(0)
            .filter(|owner| owner["kind"] == "Node");
        let owners = |uid: &Option<Value>| {
            let mut owner = owner?.clone();
            if let Some(uid) = uid {
                owner["uid"] = uid.clone();
            }
            Some(json!([owner]))
        };
        let mut patch = renewed.clone();
        patch["metadata"]["annotations"] = json!({DELEGATED_ANNOTATION: null});
        if let Some(owners) = owners(node_uid) {
            patch["metadata"]["ownerReferences"] = owners;
        }
        let patched = client.patch(&LEASES, Some(NAMESPACE), &self.node, None, Patch::Merge, &patch);
        match patched.await {
            Err(error) if error.is_not_found() => {}
            outcome => return outcome.map(drop),
        }
        if owner.is_some() {
            *node_uid = Some(client.get(&NODES, None, &self.node).await?["metadata"]["uid"].take());
            renewed["metadata"]["ownerReferences"] = owners(node_uid).into();
        }
        client.create(&LEASES, Some(NAMESPACE), &renewed).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use tokio::time::sleep;

    use super::*;

    type RecordedRequests = Arc<Mutex<Vec<(Method, Value)>>>;

    /// Starts a heartbeat against a cloud that has no Lease yet, and records the method and body of each request.
    fn start() -> (Arc<Heartbeat>, RecordedRequests) {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        let cloud = Cloud::from_fn(Env::system(), String::new(), move |_, request| {
            let mut log = log.lock().unwrap();
            let status = if log.is_empty() { 404 } else { 200 };
            log.push((
                request.method().clone(),
                serde_json::from_slice(request.body()).unwrap_or_default(),
            ));
            Box::pin(async move {
                Ok(Response::builder()
                    .status(status)
                    .body(r#"{"metadata":{"uid":"new"}}"#.into())?)
            })
        });
        let heartbeat = Arc::new(Heartbeat::new(&Config::for_node("n1", "a"), cloud));
        let running = Arc::clone(&heartbeat);
        tokio::spawn(async move { running.run(&Env::system()).await });
        (heartbeat, requests)
    }

    fn request(method: Method, path: &str, name: &str) -> Request<Body> {
        let lease = json!({"metadata": {"name": name}, "spec": {"leaseDurationSeconds": 40}});
        let request = Request::builder().method(method).uri(path);
        request.body(lease.to_string().into()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn the_lease_is_renewed_only_while_the_kubelet_writes_it() {
        let (heartbeat, requests) = start();
        sleep(Duration::from_secs(60)).await;
        assert!(requests.lock().unwrap().is_empty());

        let reply = heartbeat
            .handle(request(Method::PUT, &lease_path("n1"), "n1"))
            .await;
        assert_eq!(reply.status(), 200);
        sleep(Duration::from_secs(300)).await;
        let requests = requests.lock().unwrap();
        let methods: Vec<&str> = requests.iter().map(|(method, _)| method.as_str()).collect();
        assert_eq!(methods, ["PATCH", "POST", "PATCH", "PATCH", "PATCH", "PATCH"]);
        assert_eq!(requests[1].1["spec"]["holderIdentity"], "n1");
        assert!(heartbeat.cloud.is_online());
    }

    #[tokio::test(start_paused = true)]
    async fn the_lease_of_a_recreated_node_gets_its_new_owner() {
        let (heartbeat, requests) = start();
        let lease = json!({"metadata": {"name": "n1", "ownerReferences": [{"kind": "Node", "uid": "old"}]}});
        let request = Request::put(lease_path("n1")).body(lease.to_string().into());
        heartbeat.handle(request.unwrap()).await;
        sleep(Duration::from_secs(15)).await;
        heartbeat.cloud.set_online(false);
        sleep(Duration::from_secs(1)).await;
        heartbeat.cloud.set_online(true);
        sleep(Duration::from_secs(1)).await;
        let owner = |(method, body): &(Method, Value)| {
            format!("{method} {}", body["metadata"]["ownerReferences"][0]["uid"])
        };
        let owners: Vec<String> = requests.lock().unwrap().iter().map(owner).collect();
        assert_eq!(
            owners,
            [
                r#"PATCH "old""#,
                "GET null",
                r#"POST "new""#,
                "PATCH null",
                r#"PATCH "new""#
            ]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn lease_writes_succeed_offline_and_are_renewed_on_reconnect() {
        let (heartbeat, requests) = start();
        heartbeat.cloud.set_online(false);
        let path = lease_path("n1");
        for (method, path, name, status) in [
            (Method::GET, &*path, "", 404),
            (Method::POST, path.trim_end_matches("/n1"), "n2", 400),
            (Method::POST, path.trim_end_matches("/n1"), "n1", 201),
            (Method::PUT, &path, "n1", 200),
            (Method::GET, &path, "", 200),
        ] {
            let request = request(method, path, name);
            assert!(heartbeat.handles(&request), "{request:?}");
            assert_eq!(heartbeat.handle(request).await.status(), status);
        }
        for other in [lease_path("n"), lease_path("n11"), "/".to_owned()] {
            for method in [Method::GET, Method::PUT, Method::POST] {
                assert!(!heartbeat.handles(&request(method, &other, "n1")), "{other}");
            }
        }
        sleep(Duration::from_secs(3)).await;
        assert!(requests.lock().unwrap().is_empty());
        heartbeat.cloud.set_online(true);
        sleep(Duration::from_millis(1)).await;
        assert_eq!(requests.lock().unwrap().len(), 2);
    }
}
