//! A scripted server for tests, which sends queued responses in order and records requests.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::StreamExt;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use serde_json::{Value, json};
use tokio::sync::{Notify, mpsc};

use crate::client::Client;
use crate::error::BoxError;

type FakeResponse = Response<UnsyncBoxBody<Bytes, BoxError>>;

/// Clones share the script. A request waits until a response is queued.
#[derive(Clone, Default)]
pub(crate) struct FakeServer {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    responses: Mutex<VecDeque<Result<FakeResponse, BoxError>>>,
    requests: Mutex<Vec<(String, Value)>>,
    notify: Notify,
}

impl FakeServer {
    pub(crate) fn queue_response(&self, reply: FakeResponse) {
        self.shared.responses.lock().unwrap().push_back(Ok(reply));
        self.shared.notify.notify_waiters();
    }

    /// Queues a transport error.
    pub(crate) fn queue_error(&self, kind: std::io::ErrorKind) {
        let error = std::io::Error::from(kind);
        self.shared.responses.lock().unwrap().push_back(Err(error.into()));
        self.shared.notify.notify_waiters();
    }

    /// Queues a watch stream.
    pub(crate) fn queue_watch(&self) -> FakeWatch {
        let (sender, receiver) = mpsc::unbounded_channel();
        let frames = futures::stream::unfold(receiver, |mut receiver| async {
            let item: Option<Result<Bytes, BoxError>> = receiver.recv().await;
            item.map(|item| (item.map(Frame::data), receiver))
        });
        self.queue_response(Response::new(UnsyncBoxBody::new(StreamBody::new(frames.boxed()))));
        FakeWatch { sender }
    }

    /// Returns the method and path of each request so far.
    pub(crate) fn requests(&self) -> Vec<String> {
        let requests = self.shared.requests.lock().unwrap();
        requests.iter().map(|(line, _)| line.clone()).collect()
    }

    pub(crate) fn request_body(&self, index: usize) -> Value {
        self.shared.requests.lock().unwrap()[index].1.clone()
    }

    pub(crate) fn client(&self) -> Client {
        let shared = self.shared.clone();
        Client::from_service(tower::service_fn(move |request: Request<Full<Bytes>>| {
            let shared = shared.clone();
            async move {
                let line = format!("{} {}", request.method(), request.uri());
                let body = request.into_body().collect().await.unwrap().to_bytes();
                let body = serde_json::from_slice(&body).unwrap_or(Value::Null);
                shared.requests.lock().unwrap().push((line, body));
                loop {
                    let notify = shared.notify.notified();
                    if let Some(response) = shared.responses.lock().unwrap().pop_front() {
                        return response;
                    }
                    notify.await;
                }
            }
        }))
    }
}

/// The server's end of a watch.
pub(crate) struct FakeWatch {
    sender: mpsc::UnboundedSender<Result<Bytes, BoxError>>,
}

impl FakeWatch {
    pub(crate) fn event(&self, kind: &str, object: &Value) {
        let line = format!("{}\n", json!({"type": kind, "object": object}));
        self.sender.send(Ok(Bytes::from(line))).unwrap();
    }

    pub(crate) fn fail(&self) {
        self.sender.send(Err("connection lost".into())).unwrap();
    }

    pub(crate) async fn closed(&self) {
        self.sender.closed().await;
    }
}

pub(crate) fn json_response(value: &Value) -> FakeResponse {
    Response::new(
        Full::new(Bytes::from(value.to_string()))
            .map_err(Into::into)
            .boxed_unsync(),
    )
}

pub(crate) fn status_response(code: u16, reason: &str) -> FakeResponse {
    let status = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code, "reason": reason, "message": reason});
    let mut response = json_response(&status);
    *response.status_mut() = http::StatusCode::from_u16(code).unwrap();
    response
}

pub(crate) fn object(namespace: &str, name: &str, version: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": namespace, "name": name, "resourceVersion": version}})
}
