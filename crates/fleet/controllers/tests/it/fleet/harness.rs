//! A test fixture with an API server on a simulated disk and the controllers. Tests play all other components.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clock::{Clock as _, Env, ManualClock};
use fleet_api::{apps, clusters, finalizers, kubernetes, labels};
use futures::{FutureExt as _, StreamExt as _};
use http_body_util::BodyExt as _;
use k8s_client::{Client, ListOptions, Patch};
use kube_http::UserInfo;
use machinery::{ApiResource, meta};
use runtime::CancellationToken;
use serde_json::{Value, json};
use testplane::{START_TIME, TestPlane};
use tokio::task::JoinHandle;

/// The token of every service account.
pub(crate) const TOKEN: &str = "dG9rZW4=";

pub(crate) struct Fleet {
    plane: TestPlane,
    pub(crate) env: Arc<ManualClock>,
    /// Whether the fake token controller populates token Secrets.
    pub(crate) fills_tokens: Arc<AtomicBool>,
    pub(crate) config: controllers::Config,
    /// The resource whose watch events reach the controllers three seconds late, from their next start.
    pub(crate) lagging: Option<&'static str>,
    stop: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
}

impl std::ops::Deref for Fleet {
    type Target = TestPlane;

    fn deref(&self) -> &TestPlane {
        &self.plane
    }
}

impl Fleet {
    pub(crate) async fn start() -> Self {
        Self::start_with(controllers::Config::default()).await
    }

    pub(crate) async fn start_with(controllers_config: controllers::Config) -> Self {
        let (env, clock) = Env::with_manual_clock(START_TIME);
        let plane = TestPlane::start_hub(&env).await;
        plane
            .create_namespaces(&["default", "clusternet-reserved", "clusternet-system"])
            .await;
        let mut fleet = Self {
            plane,
            env: clock,
            fills_tokens: Arc::new(AtomicBool::new(true)),
            config: controllers_config,
            lagging: None,
            stop: CancellationToken::new(),
            tasks: Vec::new(),
        };
        fleet.run();
        fleet
    }

    fn client_with_lag(&self, plural: &'static str) -> Client {
        let server = self.server.clone();
        Client::from_service(tower::service_fn(
            move |request: http::Request<http_body_util::Full<bytes::Bytes>>| {
                let uri = request.uri().to_string();
                let lags = uri.contains(&format!("/{plural}?")) && uri.contains("watch=");
                let response = server.handle(
                    request.map(kube_http::Body::new),
                    kube_http::Caller::User(UserInfo::loopback()),
                );
                async move {
                    let late = move |chunk| {
                        tokio::time::sleep(Duration::from_secs(3 * u64::from(lags))).map(|()| chunk)
                    };
                    let body = |body: kube_http::Body| {
                        kube_http::Body::from_stream(body.into_data_stream().then(late))
                    };
                    Ok::<_, std::convert::Infallible>(response.await.map(body))
                }
            },
        ))
    }

    /// Starts the controllers (again).
    pub(crate) fn run(&mut self) {
        self.stop = CancellationToken::new();
        let env = Env {
            clock: self.env.clone(),
            ..Env::system()
        };
        let client = self
            .lagging
            .map_or_else(|| self.client.clone(), |plural| self.client_with_lag(plural));
        let stop = self.stop.clone();
        let run = controllers::run(self.config.clone(), client, env, stop);
        let tokens = fill_tokens(self.client.clone(), self.fills_tokens.clone(), self.stop.clone());
        let controllers = async move { run.await.unwrap() };
        self.tasks = vec![tokio::spawn(controllers), tokio::spawn(tokens)];
    }

    /// Runs garbage collection and the deletion of namespaces until [`stop`](Self::stop).
    pub(crate) async fn start_gc(&self) {
        let (server, client) = (self.server.clone(), self.client.clone());
        testplane::TestPlane { server, client }
            .start_controllers(&self.stop)
            .await;
    }

    /// Advances the paused clock by a second, which it does only while no task has anything to do.
    pub(crate) async fn idle(&self) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    /// Stops the controllers.
    pub(crate) async fn stop(&mut self) {
        self.stop.cancel();
        for task in self.tasks.drain(..) {
            task.await.unwrap();
        }
    }

    /// Returns the resource version of every object of the main kinds.
    pub(crate) async fn resource_versions(&self) -> Vec<(String, String)> {
        let mut all = Vec::new();
        let kinds = [
            apps::SUBSCRIPTIONS,
            apps::BASES,
            apps::DESCRIPTIONS,
            apps::MANIFESTS,
            clusters::MANAGED_CLUSTERS,
            clusters::REGISTRATION_REQUESTS,
            kubernetes::ROLES,
            kubernetes::SECRETS,
            kubernetes::NAMESPACES,
        ];
        for kind in kinds {
            for object in self.list(&kind, None).await {
                let name = format!(
                    "{} {}/{}",
                    kind.kind,
                    meta::namespace(&object),
                    meta::name(&object)
                );
                all.push((name, meta::resource_version(&object).to_owned()));
            }
        }
        all
    }

    /// Polls until `until` returns a value, for at most 400 s of paused time.
    pub(crate) async fn wait<T>(&self, what: &str, mut until: impl AsyncFnMut() -> Option<T>) -> T {
        for _ in 0..1_600 {
            if let Some(found) = until().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        let events = self.list(&kubernetes::EVENTS, None).await;
        let events: Vec<String> = events
            .iter()
            .map(|it| format!("{}: {}", it["reason"], it["message"]))
            .collect();
        panic!("timed out waiting for {what}; events: {events:#?}");
    }

    pub(crate) async fn await_object(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        self.wait(&format!("{} {name}", resource.kind), async || {
            self.client
                .get_opt(resource, namespace, name)
                .await
                .unwrap()
                .filter(|it| condition(it))
        })
        .await
    }

    pub(crate) async fn await_gone(&self, resource: &ApiResource, namespace: Option<&str>, name: &str) {
        self.wait(&format!("deletion of {} {name}", resource.kind), async || {
            self.client
                .get_opt(resource, namespace, name)
                .await
                .unwrap()
                .is_none()
                .then_some(())
        })
        .await;
    }

    /// Waits until a condition of the Subscription `app` has this status and its message contains `substring`.
    pub(crate) async fn await_condition(&self, kind: &str, status: &str, substring: &str) -> Value {
        self.wait(&format!("{kind}={status} with {substring:?}"), async || {
            let subscription = self.get(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
            let mut conditions = subscription["status"]["conditions"].as_array()?.iter();
            let found = conditions.find(|it| it["type"] == kind && it["status"] == status)?;
            found["message"]
                .as_str()?
                .contains(substring)
                .then(|| found.clone())
        })
        .await
    }

    /// Waits for the only object of a kind in a namespace.
    pub(crate) async fn await_one(&self, resource: &ApiResource, namespace: &str) -> Value {
        self.wait(&format!("a {}", resource.kind), async || {
            let mut items = self.list(resource, Some(namespace)).await;
            assert!(items.len() <= 1);
            items.pop()
        })
        .await
    }

    /// Waits for events with a reason on an object, and returns their messages.
    pub(crate) async fn await_events(&self, kind: &str, name: &str, reason: &str) -> Vec<String> {
        self.wait(&format!("{reason} on {kind} {name}"), async || {
            let events = self.list(&kubernetes::EVENTS, None).await;
            let matches = |it: &&Value| {
                it["involvedObject"]["kind"] == kind
                    && it["involvedObject"]["name"] == name
                    && it["reason"] == reason
            };
            let messages: Vec<String> = events
                .iter()
                .filter(matches)
                .filter_map(|it| it["message"].as_str().map(str::to_owned))
                .collect();
            (!messages.is_empty()).then_some(messages)
        })
        .await
    }

    pub(crate) async fn patch(
        &self,
        resource: &ApiResource,
        namespace: &str,
        name: &str,
        sub: Option<&str>,
        patch: &Value,
    ) {
        self.client
            .patch(resource, Some(namespace), name, sub, Patch::Merge, patch)
            .await
            .unwrap();
    }

    /// Creates a registration request and returns the cluster ID.
    pub(crate) async fn request(&self, cluster: &str) -> String {
        let id = Env::system().uuid();
        let request = json!({
            "metadata": {"name": format!("clusternet-{id}"), "labels": {labels::CLUSTER_ID: id}},
            "spec": {"clusterId": id, "clusterName": cluster, "clusterType": "EdgeCluster", "syncMode": "Pull",
                     "clusterLabels": {"region": "north"}},
        });
        self.create(&clusters::REGISTRATION_REQUESTS, None, &request)
            .await;
        id
    }

    /// Registers a cluster and returns its namespace.
    pub(crate) async fn join(&self, cluster: &str) -> String {
        let name = format!("clusternet-{}", self.request(cluster).await);
        let request = self
            .await_object(&clusters::REGISTRATION_REQUESTS, None, &name, |it| {
                it["status"]["result"] == "Approved"
            })
            .await;
        request["status"]["dedicatedNamespace"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    /// Registers `edge-0`, `edge-1` and so on, and returns their namespaces.
    pub(crate) async fn join_many(&self, count: usize) -> Vec<String> {
        let mut namespaces = Vec::new();
        for index in 0..count {
            namespaces.push(self.join(&format!("edge-{index}")).await);
        }
        namespaces
    }

    pub(crate) async fn heartbeat(&self, namespace: &str, cluster: &str) {
        let status = json!({"lastObservedTime": self.env.now().to_string(), "heartbeatFrequencySeconds": 60,
            "conditions": [{"type": "Ready", "status": "True", "reason": "ManagedClusterReady", "message": "",
                            "lastTransitionTime": self.env.now().to_string()}]});
        self.patch(
            &clusters::MANAGED_CLUSTERS,
            namespace,
            cluster,
            Some("status"),
            &json!({"status": status}),
        )
        .await;
    }

    pub(crate) async fn manifest(&self, api_version: &str, kind: &str, namespace: &str, name: &str) {
        let plural = format!("{}s", kind.to_lowercase());
        let (group, version) = machinery::resource::split_api_version(api_version);
        let mut labels = json!({labels::CONFIG_GROUP: group, labels::CONFIG_VERSION: version, labels::CONFIG_KIND: kind,
                            labels::CONFIG_NAME: name});
        let mut object = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}});
        let mut full_name = format!("{plural}.{name}");
        if !namespace.is_empty() {
            labels[labels::CONFIG_NAMESPACE] = json!(namespace);
            object["metadata"]["namespace"] = json!(namespace);
            full_name = format!("{plural}.{namespace}.{name}");
        }
        let manifest = json!({"metadata": {"name": full_name, "labels": labels}, "template": object});
        self.create(&apps::MANIFESTS, Some("clusternet-reserved"), &manifest)
            .await;
    }

    /// Creates a Subscription of all [`manifest`](Self::manifest) templates and binds it to some namespaces.
    pub(crate) async fn subscribe(&self, namespaces: &[&str]) -> Value {
        let manifests = self.list(&apps::MANIFESTS, None).await;
        let mut feeds: Vec<Value> = manifests
            .iter()
            .map(|it| {
                let template = &it["template"];
                let mut feed = json!({"apiVersion": template["apiVersion"], "kind": template["kind"], "name": meta::name(template)});
                if !meta::namespace(template).is_empty() {
                    feed["namespace"] = json!(meta::namespace(template));
                }
                feed
            })
            .collect();
        feeds.sort_by_key(|feed| feed["kind"] != "Namespace");
        let subscription = json!({"metadata": {"name": "app"},
            "spec": {"subscribers": [{"clusterAffinity": {}}], "feeds": feeds}});
        let created = self
            .create(&apps::SUBSCRIPTIONS, Some("default"), &subscription)
            .await;
        self.bind(namespaces).await;
        created
    }

    /// Writes the binding, as a scheduler would.
    pub(crate) async fn bind(&self, namespaces: &[&str]) {
        let bound: Vec<String> = namespaces
            .iter()
            .map(|namespace| format!("{namespace}/edge-7"))
            .collect();
        let status = json!({"status": {"bindingClusters": bound, "desiredReleases": bound.len()}});
        self.patch(&apps::SUBSCRIPTIONS, "default", "app", Some("status"), &status)
            .await;
    }

    /// Writes a Description's status, as an agent would.
    pub(crate) async fn report(&self, namespace: &str, description: &str, status: &Value) {
        self.patch(
            &apps::DESCRIPTIONS,
            namespace,
            description,
            Some("status"),
            &json!({"status": status}),
        )
        .await;
    }

    /// Waits until a Description is terminating and removes its finalizer, as an agent would.
    pub(crate) async fn finalize(&self, namespace: &str, description: &str) {
        let terminating = self
            .await_object(
                &apps::DESCRIPTIONS,
                Some(namespace),
                description,
                meta::is_deleting,
            )
            .await;
        let mut updated = terminating.clone();
        meta::remove_finalizer(&mut updated, finalizers::APP);
        let updated = json!({"metadata": {"finalizers": updated["metadata"]["finalizers"]}});
        self.patch(&apps::DESCRIPTIONS, namespace, description, None, &updated)
            .await;
    }
}

/// Populates token Secrets, as the token controller would.
async fn fill_tokens(client: Client, on: Arc<AtomicBool>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if !on.load(Ordering::SeqCst) {
            continue;
        }
        let secrets = client
            .list(&kubernetes::SECRETS, None, &ListOptions::default())
            .await
            .unwrap()
            .items;
        for secret in secrets {
            if secret["type"] == "kubernetes.io/service-account-token" && secret["data"]["token"].is_null() {
                let data = json!({"data": {"token": TOKEN, "ca.crt": "Y2E="}});
                let (namespace, name) = (meta::namespace(&secret), meta::name(&secret));
                client
                    .patch(
                        &kubernetes::SECRETS,
                        Some(namespace),
                        name,
                        None,
                        Patch::Merge,
                        &data,
                    )
                    .await
                    .unwrap();
            }
        }
    }
}

pub(crate) fn objects(description: &Value) -> Vec<Value> {
    use base64::Engine as _;
    let raw = description["spec"]["raw"].as_array().unwrap().iter();
    raw.map(|text| {
        let object = base64::engine::general_purpose::STANDARD.decode(text.as_str().unwrap());
        serde_json::from_slice(&object.unwrap()).unwrap()
    })
    .collect()
}

/// The replicas of a Description's first object.
pub(crate) fn replicas(description: &Value) -> i64 {
    objects(description)[0]["spec"]["replicas"].as_i64().unwrap()
}
