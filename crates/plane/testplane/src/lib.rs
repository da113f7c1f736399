//! An in-process control plane for integration tests of server roles: an API server on a simulated disk, with helpers
//! that create, patch and await objects. A development dependency only.
//!
//! It runs on paused time. A wait that times out panics with the last observed state.

#![allow(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    reason = "test helpers fail by panicking, as tests do"
)]

use std::sync::Arc;
use std::time::Duration;

use apiserver::ApiServer;
use clock::{Clock, Env};
use fleet_api::kubernetes;
use jiff::{SignedDuration, Timestamp};
use k8s_client::{CancellationToken, Client, DeleteOptions, ListOptions, Patch};
use kube_http::UserInfo;
use machinery::ApiResource;
use serde_json::{Value, json};

/// The programs' allocator. With the system's, these tests spend an eighth of their time on allocation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The initial wall time of tests, in seconds since the epoch.
pub const START_TIME: i64 = 1_800_000_000;
/// The poll interval while waiting.
const POLL_PERIOD: Duration = Duration::from_millis(100);
/// The number of polls before a wait times out: 400 s of the paused clock.
const MAX_POLLS: u32 = 4_000;

/// System randomness, and wall time that follows Tokio's paused time.
pub fn paused_env() -> Env {
    Env {
        clock: Arc::new(PausedClock(tokio::time::Instant::now())),
        ..Env::system()
    }
}

/// Polls until `poll` returns a value; `None` on timeout.
async fn poll_until<T>(mut poll: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    for _ in 0..MAX_POLLS {
        if let Some(value) = poll().await {
            return Some(value);
        }
        tokio::time::sleep(POLL_PERIOD).await;
    }
    None
}

/// A wall clock that follows Tokio's paused time.
#[derive(Debug)]
struct PausedClock(tokio::time::Instant);

impl Clock for PausedClock {
    fn now(&self) -> Timestamp {
        let start = Timestamp::from_second(START_TIME).unwrap();
        start + SignedDuration::try_from(self.0.elapsed()).unwrap()
    }
}

/// A control plane that authorizes every request, unless it is started with RBAC.
#[derive(Debug, Clone)]
pub struct TestPlane {
    pub server: Arc<ApiServer>,
    pub client: Client,
}

impl TestPlane {
    /// Starts an empty control plane, as for a member cluster.
    pub async fn start(env: &Env) -> Self {
        Self::open(env, false).await
    }

    /// Starts one that checks the requests of impersonated users.
    pub async fn start_with_rbac(env: &Env) -> Self {
        Self::open(env, true).await
    }

    async fn open(env: &Env, has_rbac: bool) -> Self {
        let disk = Arc::new(clock::disk::SimDisk::new(1));
        let store = store::Store::open(disk, store::Options::new(env.clone()), store::Mode::Inline).unwrap();
        let mut config =
            apiserver::Config::new(store.clone(), env.clone(), Arc::new(apiserver::authz::AllowAll));
        if has_rbac {
            config.authorizer = Arc::new(apiserver::authz::Rbac::new(store));
        }
        let server = ApiServer::start(config).await.unwrap();
        let client = Client::from_service(server.client_service(UserInfo::loopback()));
        Self { server, client }
    }

    /// Starts a control plane with the fleet's CRDs, as for a hub.
    pub async fn start_hub(env: &Env) -> Self {
        let plane = Self::start(env).await;
        for crd in fleet_api::crds() {
            plane
                .create(&kubernetes::CUSTOM_RESOURCE_DEFINITIONS, None, &crd)
                .await;
        }
        plane
    }

    /// Runs garbage collection and the deletion of namespaces until the token is cancelled.
    pub async fn start_controllers(&self, stop: &CancellationToken) {
        let setup = apiserver::bootstrap_policy::Bootstrap::default();
        // The controllers stop when the token is cancelled, and are not awaited.
        drop(
            apiserver::controllers::start_all(&self.server, setup, stop)
                .await
                .unwrap(),
        );
    }

    pub async fn create_namespaces(&self, names: &[&str]) {
        for name in names {
            self.create(
                &kubernetes::NAMESPACES,
                None,
                &json!({"metadata": {"name": name}}),
            )
            .await;
        }
    }

    /// Creates an object; its `apiVersion` and kind are filled in.
    pub async fn create(&self, resource: &ApiResource, namespace: Option<&str>, object: &Value) -> Value {
        let mut object = object.clone();
        object["apiVersion"] = json!(resource.api_version());
        object["kind"] = json!(resource.kind);
        self.client.create(resource, namespace, &object).await.unwrap()
    }

    /// Reads an object that must exist.
    pub async fn get(&self, resource: &ApiResource, namespace: Option<&str>, name: &str) -> Value {
        self.client.get(resource, namespace, name).await.unwrap()
    }

    /// Merges a patch into an object.
    pub async fn patch(&self, resource: &ApiResource, namespace: Option<&str>, name: &str, patch: &Value) {
        self.client
            .patch(resource, namespace, name, None, Patch::Merge, patch)
            .await
            .unwrap();
    }

    /// Merges a patch into an object's status.
    pub async fn patch_status(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
        status: &Value,
    ) {
        let patch = json!({"status": status});
        self.client
            .patch(resource, namespace, name, Some("status"), Patch::Merge, &patch)
            .await
            .unwrap();
    }

    pub async fn delete(&self, resource: &ApiResource, namespace: Option<&str>, name: &str) {
        self.client
            .delete(resource, namespace, name, &DeleteOptions::background())
            .await
            .unwrap();
    }

    pub async fn list(&self, resource: &ApiResource, namespace: Option<&str>) -> Vec<Value> {
        let everything = ListOptions::default();
        self.client
            .list_all(resource, namespace, &everything)
            .await
            .unwrap()
            .items
    }

    /// Waits until an object satisfies `expected`.
    pub async fn await_object(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
        expected: impl Fn(&Value) -> bool,
    ) -> Value {
        let mut last = None;
        let wait = poll_until(async || {
            last = self.client.get_opt(resource, namespace, name).await.unwrap();
            last.clone().filter(|object| expected(object))
        });
        if let Some(object) = wait.await {
            return object;
        }
        let events = self.events().await;
        panic!(
            "timed out waiting for {} {name} to match; last seen {last:#?}; events {events:#?}",
            resource.kind
        );
    }

    /// Waits until any object of a kind satisfies `expected`.
    pub async fn await_any(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        expected: impl Fn(&Value) -> bool,
    ) -> Value {
        let wait = poll_until(async || {
            let all = self.list(resource, namespace).await;
            all.into_iter().find(|object| expected(object))
        });
        if let Some(object) = wait.await {
            return object;
        }
        let events = self.events().await;
        panic!(
            "timed out waiting for any {} to match; events {events:#?}",
            resource.kind
        );
    }

    pub async fn await_deleted(&self, resource: &ApiResource, namespace: Option<&str>, name: &str) {
        let mut last = None;
        let wait = poll_until(async || {
            last = self.client.get_opt(resource, namespace, name).await.unwrap();
            last.is_none().then_some(())
        });
        if wait.await.is_some() {
            return;
        }
        let events = self.events().await;
        panic!(
            "timed out waiting for {} {name} to be deleted; last seen {last:#?}; events {events:#?}",
            resource.kind
        );
    }

    /// Returns all Events as `Kind name: Reason: message`.
    pub async fn events(&self) -> Vec<String> {
        let events = self.list(&kubernetes::EVENTS, None).await;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        events
            .iter()
            .map(|event| {
                let involved_object = &event["involvedObject"];
                format!(
                    "{} {}: {}: {}",
                    text(&involved_object["kind"]),
                    text(&involved_object["name"]),
                    text(&event["reason"]),
                    text(&event["message"])
                )
            })
            .collect()
    }
}
