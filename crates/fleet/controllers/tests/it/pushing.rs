//! Tests Push mode with an in-process hub and member. A handler that checks the member's tokens stands in for the hub's
//! proxy.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use apiserver::ApiServer;
use bytes::Bytes;
use fleet_api::entry::{Digest, Entry, Reference};
use fleet_api::{annotations, apps, clusters, finalizers, kubernetes, names, proxies, secret};
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use k8s_client::Client;
use kube_http::{Body, Caller, GroupHandler, RequestInfo, UserInfo};
use machinery::{ApiError, Reason, meta};
use runtime::CancellationToken;
use serde_json::{Value, json};
use testplane::TestPlane;
use tokio::task::JoinHandle;

const NAMESPACE: &str = "clusternet-abcde";
const ID: &str = "00000000-0000-4000-8000-000000000001";

/// A fake of the hub's `sockets/ID/proxy/direct`.
struct Proxy {
    member: Arc<ApiServer>,
    tokens: Arc<Mutex<BTreeSet<String>>>,
    hangs: Arc<AtomicBool>,
}

impl GroupHandler for Proxy {
    fn group(&self) -> &str {
        proxies::GROUP
    }

    fn version(&self) -> &str {
        proxies::VERSION
    }

    fn discovery(&self) -> Value {
        json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": proxies::SOCKETS.api_version(), "resources": []})
    }

    fn handle(
        &self,
        info: RequestInfo,
        user: UserInfo,
        mut request: Request<Body>,
    ) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async move {
            if self.hangs.load(Ordering::SeqCst) {
                std::future::pending::<()>().await;
            }
            let token = user
                .extra
                .get("clusternet-token")
                .and_then(|values| values.first());
            let known = token.is_some_and(|token| self.tokens.lock().unwrap().contains(token));
            if user.name != "clusternet" || !known || info.name.as_str() != ID {
                let status = ApiError::new(Reason::Unauthorized, "Unauthorized").to_value();
                let mut response = Response::new(Body::from(status.to_string()));
                *response.status_mut() = StatusCode::UNAUTHORIZED;
                return response;
            }
            let path = request.uri().path_and_query().unwrap().as_str();
            // Exactly one slash separates the proxy prefix from the member's path.
            let prefix = format!("/apis/proxies.clusternet.io/v1alpha1/sockets/{ID}/proxy/direct");
            let rest = path.strip_prefix(&*prefix).unwrap();
            assert!(rest.starts_with('/') && !rest.starts_with("//"), "{path}");
            *request.uri_mut() = rest.parse().unwrap();
            self.member
                .handle(request, Caller::User(UserInfo::loopback()))
                .await
        })
    }
}

struct Fixture {
    hub: TestPlane,
    member: TestPlane,
    tokens: Arc<Mutex<BTreeSet<String>>>,
    /// Whether the member accepts requests and never responds.
    hangs: Arc<AtomicBool>,
    /// The resource that the controllers may not list.
    forbidden: Arc<Mutex<Option<&'static str>>>,
    stop: CancellationToken,
    controllers: JoinHandle<()>,
}

impl Fixture {
    /// Waits until the Description and its objects are gone.
    async fn await_withdrawn(&self) {
        self.hub
            .await_deleted(&apps::DESCRIPTIONS, Some(NAMESPACE), "app")
            .await;
        self.member
            .await_deleted(&kubernetes::NAMESPACES, None, "shop")
            .await;
    }

    /// Starts a cluster in a sync mode. `app_pusher` is the agent's `appPusher` status: true, false or null.
    async fn start(mode: &str, app_pusher: Value) -> Self {
        let env = testplane::paused_env();
        let (hub, member) = (TestPlane::start_hub(&env).await, TestPlane::start(&env).await);
        let tokens = Arc::new(Mutex::new(BTreeSet::new()));
        let hangs = Arc::new(AtomicBool::new(false));
        hub.server.add_group(Arc::new(Proxy {
            member: member.server.clone(),
            tokens: tokens.clone(),
            hangs: hangs.clone(),
        }));
        let stop = CancellationToken::new();
        hub.start_controllers(&stop).await;
        member.start_controllers(&stop).await;
        hub.create_namespaces(&["clusternet-system"]).await;
        let namespace = json!({"metadata": {"name": NAMESPACE, "labels":
            {fleet_api::labels::CREATED_BY: fleet_api::labels::CREATED_BY_AGENT, fleet_api::labels::CLUSTER_ID: ID}}});
        hub.create(&kubernetes::NAMESPACES, None, &namespace).await;
        let cluster = json!({"metadata": {"name": "edge-7", "labels": {fleet_api::labels::CLUSTER_ID: ID}},
            "spec": {"clusterId": ID, "syncMode": mode}});
        hub.create(&clusters::MANAGED_CLUSTERS, Some(NAMESPACE), &cluster)
            .await;
        let report = json!({"appPusher": app_pusher, "useSocket": true});
        hub.patch_status(&clusters::MANAGED_CLUSTERS, Some(NAMESPACE), "edge-7", &report)
            .await;
        let forbidden = Arc::default();
        let running = controllers::run(
            controllers::Config::default(),
            client_without(&hub, Arc::clone(&forbidden)),
            env,
            stop.child_token(),
        );
        Self {
            controllers: tokio::spawn(async move { running.await.unwrap() }),
            hub,
            member,
            tokens,
            hangs,
            forbidden,
            stop,
        }
    }

    /// Publishes a credential as the agent would, and invalidates all others.
    async fn publish(&self, token: &str) {
        *self.tokens.lock().unwrap() = BTreeSet::from([token.to_owned()]);
        let (secrets, name) = (&kubernetes::SECRETS, names::CHILD_DEPLOYER_SECRET);
        let data = json!({"data": {"token": secret::encode(token)}});
        let existing = self
            .hub
            .client
            .get_opt(secrets, Some(NAMESPACE), name)
            .await
            .unwrap();
        if existing.is_some() {
            return self.hub.patch(secrets, Some(NAMESPACE), name, &data).await;
        }
        let mut published = data;
        published["metadata"] = json!({"name": name});
        self.hub.create(secrets, Some(NAMESPACE), &published).await;
    }

    async fn set_description(&self, objects: &[Value]) {
        let raw: Vec<String> = objects
            .iter()
            .map(|object| secret::encode(object.to_string()))
            .collect();
        let existing = self
            .hub
            .client
            .get_opt(&apps::DESCRIPTIONS, Some(NAMESPACE), "app")
            .await
            .unwrap();
        if existing.is_some() {
            let patch = json!({"spec": {"raw": raw}});
            return self
                .hub
                .patch(&apps::DESCRIPTIONS, Some(NAMESPACE), "app", &patch)
                .await;
        }
        let description = json!({"metadata": {"name": "app", "finalizers": [finalizers::APP]},
            "spec": {"deployer": "Generic", "raw": raw}});
        self.hub
            .create(&apps::DESCRIPTIONS, Some(NAMESPACE), &description)
            .await;
    }

    async fn await_phase(&self, phase: &str) -> Value {
        self.hub
            .await_object(&apps::DESCRIPTIONS, Some(NAMESPACE), "app", |it| {
                it["status"]["phase"] == phase
            })
            .await
    }

    async fn await_value(&self, name: &str, value: &str) -> Value {
        self.member
            .await_object(&kubernetes::CONFIG_MAPS, Some("shop"), name, |it| {
                it["data"]["key"] == value
            })
            .await
    }

    async fn stop(self) {
        self.stop.cancel();
        self.controllers.await.unwrap();
    }
}

/// Returns a client that gets a 403 for the collection of the resource in `forbidden`.
fn client_without(hub: &TestPlane, forbidden: Arc<Mutex<Option<&'static str>>>) -> Client {
    let server = hub.server.clone();
    Client::from_service(tower::service_fn(move |request: Request<Full<Bytes>>| {
        let is_forbidden = request.uri().path().rsplit('/').next() == *forbidden.lock().unwrap();
        let response = server.handle(request.map(Body::new), Caller::User(UserInfo::loopback()));
        async move {
            Ok::<_, Infallible>(if is_forbidden {
                let status = ApiError::new(Reason::Forbidden, "forbidden").to_value();
                kube_http::respond::json(StatusCode::FORBIDDEN, &status)
            } else {
                response.await
            })
        }
    }))
}

fn shop() -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}})
}

fn config_map(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "shop"}, "data": {"key": value}})
}

#[tokio::test(start_paused = true)]
async fn the_hub_applies_repairs_prunes_and_removes() {
    for mode in ["Push", "Dual"] {
        let fixture = Fixture::start(mode, json!(true)).await;
        fixture.publish("one").await;
        fixture
            .set_description(&[shop(), config_map("c", "1"), config_map("d", "1")])
            .await;
        let description = fixture.await_phase("Success").await;
        assert_eq!(
            description["status"]["manifestStatuses"]
                .as_array()
                .unwrap()
                .len(),
            3
        );
        let map = fixture.await_value("c", "1").await;
        assert_eq!(
            meta::annotation(&map, annotations::OWNED_BY_DESCRIPTION),
            Some("clusternet-abcde.app")
        );

        // Drift is repaired immediately, not at the next resync.
        let start = tokio::time::Instant::now();
        let maps = &kubernetes::CONFIG_MAPS;
        fixture
            .member
            .patch(maps, Some("shop"), "c", &json!({"data": {"key": "2"}}))
            .await;
        fixture.await_value("c", "1").await;
        fixture.member.delete(maps, Some("shop"), "c").await;
        fixture.await_value("c", "1").await;
        assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());

        fixture.set_description(&[shop(), config_map("c", "3")]).await;
        fixture.await_value("c", "3").await;
        fixture.member.await_deleted(maps, Some("shop"), "d").await;

        fixture
            .hub
            .delete(&apps::DESCRIPTIONS, Some(NAMESPACE), "app")
            .await;
        fixture.await_withdrawn().await;
        let events = fixture.hub.events().await;
        for reason in ["SuccessfullyDeployed", "SuccessfullyPruningFeed"] {
            assert!(
                events.iter().any(|event| event.contains(reason)),
                "{reason}: {events:#?}"
            );
        }
        fixture.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn uses_a_new_credential_immediately() {
    let fixture = Fixture::start("Push", json!(true)).await;
    // The credential is published after the Description that needs it.
    fixture.set_description(&[shop(), config_map("c", "1")]).await;
    fixture.publish("one").await;
    fixture.await_phase("Success").await;
    let start = tokio::time::Instant::now();
    fixture.publish("two").await;
    fixture.set_description(&[shop(), config_map("c", "2")]).await;
    fixture.await_value("c", "2").await;
    assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reports_a_missing_credential_until_it_is_published() {
    let fixture = Fixture::start("Push", json!(true)).await;
    fixture.set_description(&[shop(), config_map("c", "1")]).await;
    let waiting = fixture.await_phase("Failure").await;
    let reason = waiting["status"]["reason"].as_str().unwrap();
    assert!(
        reason.contains("its agent has not published a credential"),
        "{reason}"
    );
    assert_eq!(waiting["status"]["conditions"][0]["reason"], "NoWay");
    fixture.publish("one").await;
    fixture.await_phase("Success").await;

    // Deletion also waits for the credential and reports that. Nothing is left behind.
    let (secrets, published) = (&kubernetes::SECRETS, names::CHILD_DEPLOYER_SECRET);
    fixture.hub.delete(secrets, Some(NAMESPACE), published).await;
    fixture.await_phase("Failure").await;
    fixture
        .hub
        .delete(&apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await;
    let waiting = fixture.await_phase("Uninstalling").await;
    let reason = waiting["status"]["reason"].as_str().unwrap();
    assert!(
        reason.contains("the applied objects remain in the cluster"),
        "{reason}"
    );
    let events = fixture.hub.events().await;
    for reason in [
        "UnSuccessfullyDeployed: the hub",
        "FailedDeletingDescription: the hub",
    ] {
        assert!(
            events.iter().any(|event| event.contains(reason)),
            "{reason}: {events:#?}"
        );
    }
    fixture.publish("two").await;
    fixture.await_withdrawn().await;
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn does_not_push_when_the_cluster_id_mismatches() {
    let fixture = Fixture::start("Push", json!(true)).await;
    let other = json!({"metadata": {"labels": {fleet_api::labels::CLUSTER_ID: "00000000-0000-4000-8000-000000000002"}}});
    fixture
        .hub
        .patch(&kubernetes::NAMESPACES, None, NAMESPACE, &other)
        .await;
    fixture.publish("one").await;
    fixture.set_description(&[shop()]).await;
    let failed = fixture.await_phase("Failure").await;
    let reason = failed["status"]["reason"].as_str().unwrap();
    assert!(
        reason.contains("spec.clusterId does not match its namespace's label"),
        "{reason}"
    );
    let own = json!({"metadata": {"labels": {fleet_api::labels::CLUSTER_ID: ID}}});
    fixture
        .hub
        .patch(&kubernetes::NAMESPACES, None, NAMESPACE, &own)
        .await;
    fixture.await_phase("Success").await;
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_hung_member_does_not_block_shutdown() {
    let fixture = Fixture::start("Push", json!(true)).await;
    fixture.publish("one").await;
    fixture.set_description(&[shop()]).await;
    fixture.await_phase("Success").await;
    fixture.hangs.store(true, Ordering::SeqCst);
    fixture.set_description(&[shop(), config_map("c", "1")]).await;
    // The object is listed in the status before it is applied.
    fixture
        .hub
        .await_object(&apps::DESCRIPTIONS, Some(NAMESPACE), "app", |it| {
            it["status"]["manifestStatuses"][1]["name"] == "c"
        })
        .await;
    let start = tokio::time::Instant::now();
    fixture.stop().await;
    assert!(start.elapsed() < Duration::from_secs(10), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_sync_mode_selects_the_deployer() {
    let fixture = Fixture::start("Pull", json!(true)).await;
    fixture.publish("one").await;
    fixture.set_description(&[shop(), config_map("c", "1")]).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    let applied = fixture
        .member
        .client
        .get_opt(&kubernetes::NAMESPACES, None, "shop")
        .await;
    assert_eq!(applied.unwrap(), None, "in Pull mode the hub applies nothing");
    let mode = |mode: &str| json!({"spec": {"syncMode": mode}});
    let managed = &clusters::MANAGED_CLUSTERS;
    fixture
        .hub
        .patch(managed, Some(NAMESPACE), "edge-7", &mode("Push"))
        .await;
    fixture.await_value("c", "1").await;
    fixture
        .hub
        .patch(managed, Some(NAMESPACE), "edge-7", &mode("Pull"))
        .await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    fixture.set_description(&[shop(), config_map("c", "2")]).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    fixture.await_value("c", "1").await;
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reports_when_no_deployer_may_apply() {
    let fixture = Fixture::start("Push", json!(false)).await;
    fixture.publish("one").await;
    fixture.set_description(&[shop()]).await;
    fixture
        .hub
        .await_any(&kubernetes::EVENTS, Some(NAMESPACE), |event| {
            event["reason"] == "UnSuccessfullyDeployed"
                && event["message"]
                    .as_str()
                    .unwrap()
                    .contains("feature gate AppPusher")
        })
        .await;
    let applied = fixture
        .member
        .client
        .get_opt(&kubernetes::NAMESPACES, None, "shop")
        .await;
    assert_eq!(applied.unwrap(), None);
    fixture
        .hub
        .patch_status(
            &clusters::MANAGED_CLUSTERS,
            Some(NAMESPACE),
            "edge-7",
            &json!({"appPusher": true}),
        )
        .await;
    fixture.await_phase("Success").await;
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_hub_applies_referenced_objects() {
    let fixture = Fixture::start("Push", json!(true)).await;
    fixture
        .hub
        .create_namespaces(&[fleet_api::payloads::NAMESPACE])
        .await;
    fixture.publish("one").await;
    fixture.set_description(&[shop()]).await;
    fixture.await_phase("Success").await;
    let object = config_map("big", &"x".repeat(1_000_000));
    let text = object.to_string();
    let digest = Digest::from_bytes(text.as_bytes());
    let reference = Entry::Reference(Reference {
        digest: digest.clone(),
        size: text.len() as u64,
        object: fleet_api::feed::Feed::from_object(&object),
        outline: serde_json::Map::new(),
    });
    for chunk in fleet_api::payloads::chunks(&digest, text.as_bytes()) {
        fixture
            .hub
            .create(
                &fleet_api::payloads::PAYLOADS,
                Some(fleet_api::payloads::NAMESPACE),
                &chunk,
            )
            .await;
    }
    // A member could write this reference itself.
    let description = json!({"apiVersion": apps::DESCRIPTIONS.api_version(), "kind": "Description",
        "metadata": {"name": "big-generic"}, "spec": {"deployer": "Generic", "raw": [reference.to_raw()]}});
    fixture
        .hub
        .create(&apps::DESCRIPTIONS, Some(NAMESPACE), &description)
        .await;
    let has_failed = |it: &Value| it["status"]["phase"] == "Failure";
    let failed = fixture
        .hub
        .await_object(&apps::DESCRIPTIONS, Some(NAMESPACE), "big-generic", has_failed)
        .await;
    let reason = failed["status"]["reason"].as_str().unwrap();
    assert!(
        reason.starts_with("ConfigMap shop/big: its content cannot be fetched:")
            && reason.contains("not rendered for this cluster"),
        "{reason}"
    );
    let grant = fleet_api::payloads::Grant::new([&digest]).unwrap();
    let grant = fleet_api::payloads::Grant::annotation(&[grant], &Value::Null, std::iter::empty());
    let base = json!({"apiVersion": apps::BASES.api_version(), "kind": "Base",
        "metadata": {"name": "big", "annotations": {fleet_api::annotations::PAYLOAD_GRANTS: grant}},
        "spec": {"feeds": [{"apiVersion": "v1", "kind": "ConfigMap", "namespace": "shop", "name": "big"}]}});
    fixture.hub.create(&apps::BASES, Some(NAMESPACE), &base).await;
    fixture.await_value("big", &"x".repeat(1_000_000)).await;
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_hub_opens_entries_sealed_to_its_key() {
    let fixture = Fixture::start("Push", json!(true)).await;
    fixture.publish("one").await;
    let key_secret = fixture
        .hub
        .await_object(
            &kubernetes::SECRETS,
            Some(names::SYSTEM_NAMESPACE),
            names::CONTROLLERS_KEY_SECRET,
            |_| true,
        )
        .await;
    let key: sealing::PublicKey = key_secret["data"]["publicKey"].as_str().unwrap().parse().unwrap();
    let object = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key", "namespace": "shop"},
        "stringData": {"password": "hunter2"}});
    let fingerprints = sealing::Fingerprints::new(&[7; 32]).unwrap();
    let sealed = key.seal(
        &fleet_api::feed::Feed::from_object(&object),
        object.to_string().as_bytes(),
        &fingerprints,
    );
    let raw = [Entry::Object(shop()), Entry::Sealed(sealed.unwrap())].map(|entry| entry.to_raw());
    let description = json!({"metadata": {"name": "app", "finalizers": [finalizers::APP]},
        "spec": {"deployer": "Generic", "raw": raw}});
    fixture
        .hub
        .create(&apps::DESCRIPTIONS, Some(NAMESPACE), &description)
        .await;
    fixture.await_phase("Success").await;
    fixture
        .member
        .await_object(&kubernetes::SECRETS, Some("shop"), "key", |it| {
            it["data"]["password"] == "aHVudGVyMg=="
        })
        .await;
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_deleted_while_a_part_of_the_demand_is_forbidden() {
    let fixture = Fixture::start("Push", json!(true)).await;
    fixture.publish("one").await;
    for plural in ["subscriptions", "helmcharts", "rollouts", "bases"] {
        fixture
            .set_description(&[shop(), config_map("c", "1"), config_map("d", plural)])
            .await;
        fixture.await_value("d", plural).await;

        *fixture.forbidden.lock().unwrap() = Some(plural);
        fixture.set_description(&[shop(), config_map("c", "2")]).await;
        fixture.await_value("c", "2").await;
        // On paused time.
        tokio::time::sleep(Duration::from_secs(30)).await;
        fixture
            .member
            .get(&kubernetes::CONFIG_MAPS, Some("shop"), "d")
            .await;

        *fixture.forbidden.lock().unwrap() = None;
        fixture
            .member
            .await_deleted(&kubernetes::CONFIG_MAPS, Some("shop"), "d")
            .await;
    }
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_hub_prunes_for_an_agent_that_does_not() {
    for (agent, prunes) in [("v0.18.0", true), ("tombolo/0.7.0", false)] {
        let fixture = Fixture::start("Pull", json!(true)).await;
        let report = json!({"agentVersion": agent});
        let managed = &clusters::MANAGED_CLUSTERS;
        fixture
            .hub
            .patch_status(managed, Some(NAMESPACE), "edge-7", &report)
            .await;
        fixture.publish("one").await;
        // Objects that the agent has applied, one of them for another Description.
        fixture
            .member
            .create(&kubernetes::NAMESPACES, None, &shop())
            .await;
        for (name, owner) in [("c", "app"), ("d", "app"), ("e", "other")] {
            let mut map = config_map(name, "1");
            meta::set_annotation(
                &mut map,
                annotations::OWNED_BY_DESCRIPTION,
                &format!("{NAMESPACE}.{owner}"),
            );
            fixture
                .member
                .create(&kubernetes::CONFIG_MAPS, Some("shop"), &map)
                .await;
        }
        let all = ["c", "d", "e"].map(|name| config_map(name, "1"));
        fixture.set_description(&all).await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        fixture.set_description(&[config_map("c", "2")]).await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        let maps = &kubernetes::CONFIG_MAPS;
        if prunes {
            fixture.member.await_deleted(maps, Some("shop"), "d").await;
            let events = fixture.hub.events().await;
            let is_prune_event = |event: &String| event.contains("SuccessfullyPruningFeed");
            assert!(events.iter().any(is_prune_event), "{events:#?}");
        } else {
            fixture.await_value("d", "1").await;
        }
        // The hub does not apply, and does not remove another Description's object.
        fixture.await_value("c", "1").await;
        fixture.await_value("e", "1").await;
        fixture.stop().await;
    }
}
