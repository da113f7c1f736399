//! A server on a simulated disk, and an in-process client.

use std::sync::Arc;

use apiserver::{ApiServer, Config};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, BodyStream};
use kube_http::{Body, Caller, UserInfo};
use serde_json::Value;

#[derive(Debug)]
pub(crate) struct TestResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) bytes: Bytes,
}

impl TestResponse {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.bytes)
            .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&self.bytes)))
    }

    /// Asserts the status, and returns the body.
    #[track_caller]
    pub(crate) fn expect(self, status: u16) -> Value {
        assert_eq!(
            self.status.as_u16(),
            status,
            "{}",
            String::from_utf8_lossy(&self.bytes)
        );
        self.json()
    }
}

/// A server and its client.
pub(crate) struct Harness {
    pub(crate) server: Arc<ApiServer>,
}

impl Harness {
    pub(crate) async fn new() -> Self {
        let env = clock::Env::system();
        let disk = clock::disk::SimDisk::new(1);
        let store = store::Store::open(
            Arc::new(disk),
            store::Options::new(env.clone()),
            store::Mode::Inline,
        )
        .expect("an empty disk opens");
        let server = ApiServer::start(Config::new(store, env, Arc::new(apiserver::authz::AllowAll)))
            .await
            .expect("the server starts on an empty store");
        let harness = Self { server };
        for name in ["default", "other"] {
            harness
                .post("/api/v1/namespaces", namespace(name))
                .await
                .expect(201);
        }
        harness
    }

    pub(crate) async fn send(
        &self,
        method: &str,
        uri: &str,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> TestResponse {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::from(body)).unwrap();
        let response = self
            .server
            .handle(request, Caller::User(UserInfo::loopback()))
            .await;
        let (parts, body) = response.into_parts();
        TestResponse {
            status: parts.status,
            headers: parts.headers,
            bytes: body.collect().await.unwrap().to_bytes(),
        }
    }

    pub(crate) async fn get(&self, uri: &str) -> TestResponse {
        self.send("GET", uri, &[], Vec::new()).await
    }

    pub(crate) async fn get_as(&self, uri: &str, accept: &str) -> TestResponse {
        self.send("GET", uri, &[("accept", accept)], Vec::new()).await
    }

    pub(crate) async fn post(&self, uri: &str, body: Value) -> TestResponse {
        self.send("POST", uri, &[], body.to_string().into_bytes()).await
    }

    pub(crate) async fn put(&self, uri: &str, body: Value) -> TestResponse {
        self.send("PUT", uri, &[], body.to_string().into_bytes()).await
    }

    pub(crate) async fn delete(&self, uri: &str) -> TestResponse {
        self.send("DELETE", uri, &[], Vec::new()).await
    }

    pub(crate) async fn delete_with(&self, uri: &str, options: Value) -> TestResponse {
        self.send("DELETE", uri, &[], options.to_string().into_bytes())
            .await
    }

    /// Sends a patch; `patch_type` is `merge`, `json`, `strategic`…
    pub(crate) async fn patch(&self, uri: &str, patch_type: &str, body: Value) -> TestResponse {
        let patch_type = match patch_type {
            "merge" => "application/merge-patch+json",
            "json" => "application/json-patch+json",
            "strategic" => "application/strategic-merge-patch+json",
            "apply" => "application/apply-patch+yaml",
            other => other,
        };
        self.send(
            "PATCH",
            uri,
            &[("content-type", patch_type)],
            body.to_string().into_bytes(),
        )
        .await
    }

    pub(crate) async fn watch(&self, uri: &str, accept: &str) -> WatchEvents {
        let request = Request::builder()
            .uri(uri)
            .header("accept", accept)
            .body(Body::empty())
            .unwrap();
        let response = self
            .server
            .handle(request, Caller::User(UserInfo::loopback()))
            .await;
        assert_eq!(response.status(), 200);
        WatchEvents {
            stream: BodyStream::new(response.into_body()),
            buffer: Vec::new(),
        }
    }
}

pub(crate) fn namespace(name: &str) -> Value {
    serde_json::json!({"kind": "Namespace", "apiVersion": "v1", "metadata": {"name": name}})
}

/// The events of a watch in JSON.
pub(crate) struct WatchEvents {
    stream: BodyStream<Body>,
    buffer: Vec<u8>,
}

impl WatchEvents {
    /// The next event, `None` at the end.
    pub(crate) async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                return Some(serde_json::from_slice(&line).unwrap());
            }
            let frame = self.stream.next().await?.unwrap();
            self.buffer.extend_from_slice(frame.data_ref()?);
        }
    }

    /// The next event as `TYPE name`.
    pub(crate) async fn next_summary(&mut self) -> String {
        match self.next().await {
            None => "END".to_owned(),
            Some(event) => format!(
                "{} {}",
                event["type"].as_str().unwrap(),
                event["object"]["metadata"]["name"].as_str().unwrap_or("-"),
            ),
        }
    }
}

/// Returns a CSR's `spec.request` for a new key.
pub(crate) fn signing_request() -> String {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let request = rcgen::CertificateParams::default().serialize_request(&key);
    BASE64_STANDARD.encode(request.unwrap().pem().unwrap())
}
