//! A loopback proxy that lasts for one Helm run and forwards its requests to our own cluster client.
//!
//! Helm therefore gets no credential, works the same through the tunnel and against an in-process control plane, and
//! cannot write once the process that started it is gone. client-go sends no token over plain HTTP, so a random path
//! prefix keeps other local users out. New revisions, updates and deletions pass the [`Admission`] first.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use clock::{Env, MutexExt as _};
use fleet_api::annotations::ORIGIN;
use http::header::{ACCEPT, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING, USER_AGENT};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use k8s_client::{Body, BoxError, Client};
use kube_http::decode::{BodyFormat, decode};
use kube_http::listen::{Limits, serve_connections};
use machinery::meta;
use runtime::Chain;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::admission::{Admission, Verdict, Write};

/// The type of the Secrets that hold revisions.
const REVISION_TYPE: &str = "helm.sh/release.v1";
/// The request size limit. kube-apiserver accepts 3 MiB.
const REQUEST_LIMIT: usize = 8 << 20;

pub(crate) struct Gateway {
    listener: TcpListener,
    /// The server URL for Helm. Remove it from errors before showing them.
    pub(crate) url: String,
    prefix: Arc<str>,
}

impl Gateway {
    pub(crate) async fn bind(env: &Env) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let prefix: Arc<str> = format!("/{}", env.uuid()).into();
        let url = format!("http://{}{prefix}", listener.local_addr()?);
        Ok(Self {
            listener,
            url,
            prefix,
        })
    }

    pub(crate) fn kubeconfig(&self) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "member",
            "clusters": [{"name": "member", "cluster": {"server": self.url}}],
            "contexts": [{"name": "member", "context": {"cluster": "member"}}],
        })
    }

    /// Never returns. Dropping the future closes every connection.
    pub(crate) async fn serve(&self, cluster: &Client, admission: &Admission, edits: &Edits) {
        let upstream = Arc::new(Upstream {
            edits: edits.clone(),
            cluster: cluster.clone(),
            admission: admission.clone(),
            spared: Mutex::default(),
        });
        serve_connections(
            &self.listener,
            Limits::default().with_reserved_descriptors(),
            |stream, _| {
                let (upstream, prefix) = (Arc::clone(&upstream), Arc::clone(&self.prefix));
                let service = service_fn(move |request| {
                    let (upstream, prefix) = (Arc::clone(&upstream), Arc::clone(&prefix));
                    async move {
                        let response = forward(&upstream, &prefix, request).await;
                        let bad_gateway =
                            |error: BoxError| failure(StatusCode::BAD_GATEWAY, &Chain(&*error).to_string());
                        Ok::<_, Infallible>(response.unwrap_or_else(bad_gateway))
                    }
                });
                http1::Builder::new().serve_connection(TokioIo::new(stream), service)
            },
        )
        .await;
    }
}

/// A key and its value.
pub(crate) type Label = (&'static str, String);

/// What the gateway changes in Helm's requests.
#[derive(Clone, Default)]
pub(crate) struct Edits {
    /// Added to the objects of the release.
    pub(crate) labels: Vec<Label>,
    /// Whether the objects that Helm creates record that, because the release's origin does not tell.
    pub(crate) is_adopted: bool,
    /// The Secret that Helm sees in place of the release's revisions. Its changes to it do not reach the cluster.
    pub(crate) revision: Option<Arc<Mutex<Value>>>,
}

struct Upstream {
    edits: Edits,
    cluster: Client,
    admission: Admission,
    /// The paths whose deletion was skipped. Helm may wait for them to be gone, and then create them again.
    spared: Mutex<BTreeMap<String, Verdict>>,
}

impl Upstream {
    /// Returns the response to a request that must not reach the cluster.
    async fn admit(&self, request: &mut Request<Bytes>) -> Result<Option<Response<Body>>, BoxError> {
        let path = request.uri().path().to_owned();
        let is_revision = path.contains("/secrets/sh.helm.release.v1.");
        if let Some(revision) = &self.edits.revision {
            let query = request.uri().query().unwrap_or_default();
            if is_revision && request.method() == Method::PUT {
                revision.locked()["data"] = body_of(request)?["data"].take();
            }
            let mut secret = revision.locked().clone();
            (secret["apiVersion"], secret["kind"]) = (json!("v1"), json!("Secret"));
            if path.ends_with("/secrets") && query.contains("owner%3Dhelm") {
                let list = json!({"apiVersion": "v1", "kind": "SecretList", "items": [secret]});
                return Ok(Some(respond(StatusCode::OK, &list)));
            } else if is_revision {
                return Ok(Some(respond(StatusCode::OK, &secret)));
            }
        }
        let write = match *request.method() {
            Method::GET if self.spared.locked().contains_key(&path) => {
                return Ok(Some(failure(StatusCode::NOT_FOUND, "not found")));
            }
            Method::GET if !is_revision => Some(Write::Update(path.clone())),
            Method::PATCH => {
                let mut patch: Value = serde_json::from_slice(request.body()).unwrap_or_default();
                if patch.pointer("/spec/replicas") == Some(&Value::Null)
                    && self.admission.review(Write::Unscale(path.clone())).await == Verdict::Skip
                {
                    meta::ensure_map(&mut patch, "spec").remove("replicas");
                    *request.body_mut() = patch.to_string().into();
                }
                None
            }
            Method::POST => match body_of(request) {
                Ok(secret) if secret["type"] == REVISION_TYPE => Some(Write::Revision(secret)),
                Ok(object) => return self.admit_creation(request, &object).await,
                Err(error) if path.ends_with("/secrets") => return Err(error),
                Err(_) => None,
            },
            Method::DELETE if !is_revision => self.get(&path).await?.map(Write::Delete),
            // `force` replaces an object, and would drop its origin.
            Method::PUT if !is_revision => {
                let live = self.get(&path).await?.unwrap_or_default();
                if let Some(origin) = meta::annotation(&live, ORIGIN) {
                    let mut object = body_of(request)?;
                    meta::set_annotation(&mut object, ORIGIN, origin);
                    *request.body_mut() = object.to_string().into();
                    request
                        .headers_mut()
                        .insert(CONTENT_TYPE, "application/json".parse()?);
                }
                None
            }
            _ => None,
        };
        let Some(write) = write else { return Ok(None) };
        Ok(match self.admission.review(write).await {
            Verdict::Allow => None,
            Verdict::Refuse => Some(failure(StatusCode::FORBIDDEN, "refused by the deployer")),
            verdict @ (Verdict::Skip | Verdict::Update) => {
                self.spared.locked().insert(path, verdict);
                Some(respond(
                    StatusCode::OK,
                    &json!({"apiVersion": "v1", "kind": "Status", "status": "Success"}),
                ))
            }
        })
    }

    /// Answers the creation of an object that was spared with that object, or turns it into an update.
    async fn admit_creation(
        &self,
        request: &mut Request<Bytes>,
        object: &Value,
    ) -> Result<Option<Response<Body>>, BoxError> {
        let path = format!("{}/{}", request.uri().path(), meta::name(object));
        let spared = self.spared.locked().remove(&path);
        let may_exist =
            spared.is_some() || helm_plan::ownership::is_hook(object) && !meta::name(object).is_empty();
        let Some(live) = (if may_exist { self.get(&path).await? } else { None }) else {
            return Ok(None);
        };
        // An earlier run may have spared a hook that is deleted only after it has run.
        let verdict = match spared {
            // A rollback gives the object back to its release.
            Some(_) if !helm_plan::ownership::is_hook(object) => Verdict::Update,
            Some(verdict) => verdict,
            None => self.admission.review(Write::Delete(live.clone())).await,
        };
        if verdict == Verdict::Update {
            (*request.method_mut(), *request.uri_mut()) = (Method::PATCH, path.parse()?);
            *request.body_mut() = object.to_string().into();
            request
                .headers_mut()
                .insert(CONTENT_TYPE, "application/merge-patch+json".parse()?);
        }
        Ok((verdict == Verdict::Skip).then(|| respond(StatusCode::CREATED, &live)))
    }

    async fn get(&self, path: &str) -> Result<Option<Value>, k8s_client::Error> {
        match self.cluster.get_path(path).await {
            Err(error) if error.is_not_found() => Ok(None),
            live => live.map(Some),
        }
    }
}

/// Labels a write of an object of the release. Unlike a post-renderer, this costs no process.
fn add_labels(request: &mut Request<Bytes>, edits: &Edits) {
    let records_origin = edits.is_adopted && request.method() == Method::POST;
    if (records_origin || !edits.labels.is_empty())
        && let Ok(mut body @ Value::Object(_)) = serde_json::from_slice(request.body())
        && (request.method() == Method::PATCH || helm_plan::ownership::release_of(&body).is_some())
    {
        if records_origin {
            meta::set_annotation(&mut body, ORIGIN, helm_plan::markers::CREATED);
        }
        for (key, value) in &edits.labels {
            meta::set_label(&mut body, key, value);
        }
        *request.body_mut() = body.to_string().into();
    }
}

/// Helm sends its Secrets as protobuf.
fn body_of(request: &Request<Bytes>) -> Result<Value, BoxError> {
    let content_type = request
        .headers()
        .get(CONTENT_TYPE)
        .map_or(Ok("application/json"), |it| it.to_str())?;
    Ok(decode(BodyFormat::from_content_type(content_type)?, request.body())?.0)
}

async fn forward(
    upstream: &Upstream,
    prefix: &str,
    request: Request<Incoming>,
) -> Result<Response<Body>, BoxError> {
    let (parts, body) = request.into_parts();
    let path = parts
        .uri
        .path_and_query()
        .and_then(|path| path.as_str().strip_prefix(prefix));
    let Some(path) = path.filter(|path| path.starts_with('/')) else {
        return Ok(failure(StatusCode::FORBIDDEN, "forbidden"));
    };
    let body = Limited::new(body, REQUEST_LIMIT).collect().await?.to_bytes();
    let mut request = Request::builder().method(parts.method).uri(path).body(body)?;
    for name in [ACCEPT, CONTENT_TYPE, USER_AGENT] {
        if let Some(value) = parts.headers.get(&name) {
            request.headers_mut().insert(name, value.clone());
        }
    }
    if upstream.admission.is_enabled()
        && let Some(response) = upstream.admit(&mut request).await?
    {
        return Ok(response);
    }
    add_labels(&mut request, &upstream.edits);
    let cluster = &upstream.cluster;
    let is_watch = parts
        .uri
        .query()
        .is_some_and(|query| query.split('&').any(|it| it == "watch=true"));
    let mut response = if is_watch {
        cluster.forward(request).await?
    } else {
        cluster.request(request.map(Vec::from)).await?.map(full_body)
    };
    for name in [CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING] {
        response.headers_mut().remove(name);
    }
    *response.version_mut() = parts.version;
    Ok(response)
}

fn full_body(bytes: Bytes) -> Body {
    Body::new(Full::new(bytes).map_err(BoxError::from))
}

fn failure(code: StatusCode, message: &str) -> Response<Body> {
    let status = json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": code.as_u16(), "message": message});
    respond(code, &status)
}

fn respond(code: StatusCode, status: &Value) -> Response<Body> {
    let response = Response::builder()
        .status(code)
        .header(CONTENT_TYPE, "application/json");
    response
        .body(full_body(status.to_string().into()))
        .expect("status and header are valid")
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn forwards_only_prefixed_requests_and_strips_identity_headers() {
        let echo = tower::service_fn(|request: Request<Full<Bytes>>| async move {
            let echoed = format!("{} {:?}", request.uri(), request.headers());
            Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(echoed))))
        });
        let (cluster, gateway) = (
            Client::from_service(echo),
            Gateway::bind(&Env::system()).await.unwrap(),
        );
        let get = async |path: &str| {
            let mut stream = TcpStream::connect(gateway.listener.local_addr().unwrap())
                .await
                .unwrap();
            let head = format!(
                "GET {path} HTTP/1.1\r\nConnection: close\r\nAccept: a/b\r\nImpersonate-User: root\r\n\r\n"
            );
            stream.write_all(head.as_bytes()).await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            response
        };
        let requests = async {
            let response = get(&format!("{}/api?limit=1", gateway.prefix)).await;
            assert!(
                response.contains("\r\n/api?limit=1 ")
                    && response.contains("a/b")
                    && !response.contains("root"),
                "{response}"
            );
            for path in ["/api", "/wrong/api", &format!("{}x/api", gateway.prefix)] {
                assert!(get(path).await.starts_with("HTTP/1.1 403"), "{path}");
            }
        };
        let (admission, edits) = (Admission::default(), Edits::default());
        tokio::select! {
            () = requests => {}
            () = gateway.serve(&cluster, &admission, &edits) => panic!("the gateway stopped"),
        }
    }

    #[tokio::test]
    async fn revisions_and_deletions_reach_the_cluster_only_if_they_are_allowed() {
        let live = tower::service_fn(|_: Request<Full<Bytes>>| async move {
            let object = json!({"metadata": {"annotations": {ORIGIN: "adopted"}}});
            Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(object.to_string()))))
        });
        let (admission, mut requests) = Admission::channel();
        let upstream = Upstream {
            edits: Edits::default(),
            cluster: Client::from_service(live),
            admission,
            spared: Mutex::default(),
        };
        let (object, secrets) = ("/api/v1/namespaces/a", "/api/v1/namespaces/a/secrets");
        let revision = json!({"type": REVISION_TYPE});
        for (method, path, body, verdict, expected) in [
            (Method::DELETE, object, json!({}), Some(Verdict::Allow), None),
            (
                Method::DELETE,
                object,
                json!({}),
                Some(Verdict::Refuse),
                Some(403),
            ),
            (Method::GET, object, json!({}), Some(Verdict::Allow), None),
            (Method::DELETE, object, json!({}), Some(Verdict::Skip), Some(200)),
            (Method::GET, object, json!({}), None, Some(404)),
            (Method::POST, secrets, json!({"type": "Opaque"}), None, None),
            (Method::POST, secrets, revision, Some(Verdict::Refuse), Some(403)),
            (
                Method::POST,
                "/api/v1/namespaces",
                json!({"metadata": {"name": "a", "annotations": {"helm.sh/hook": "pre-upgrade"}}}),
                None,
                Some(201),
            ),
            (Method::GET, object, json!({}), Some(Verdict::Allow), None),
            (Method::PUT, object, json!({}), None, None),
            (
                Method::PATCH,
                object,
                json!({"spec": {"replicas": 2}}),
                None,
                None,
            ),
            (
                Method::PATCH,
                object,
                json!({"spec": {"replicas": null}}),
                Some(Verdict::Skip),
                None,
            ),
        ] {
            let request = Request::builder().method(&method).uri(path);
            let mut request = request.body(Bytes::from(body.to_string())).unwrap();
            let decide = async {
                if let Some(verdict) = verdict {
                    requests.recv().await.unwrap().1.send(verdict).unwrap();
                }
            };
            let (response, ()) = tokio::join!(upstream.admit(&mut request), decide);
            assert_eq!(
                response.unwrap().map(|it| it.status().as_u16()),
                expected,
                "{method} {path}"
            );
            let sent = body_of(&request).unwrap();
            assert_eq!(meta::annotation(&sent, ORIGIN).is_some(), method == Method::PUT);
            assert_ne!(sent.pointer("/spec/replicas"), Some(&Value::Null));
        }
    }
}
