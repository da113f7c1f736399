//! Tests hubs and members with simulated pods over TLS: a member moves to another hub, follows a CA rotation, and
//! reconnects to a restored hub.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use agent::LeaveOptions;
use clock::Env;
use fleet_api::apps::{DESCRIPTIONS, SUBSCRIPTIONS};
use fleet_api::clusters::{MANAGED_CLUSTERS, REGISTRATION_REQUESTS};
use fleet_api::kubernetes::{CLUSTER_ROLES, DEPLOYMENTS, PODS, SECRETS};
use fleet_api::names::{BOOTSTRAP_GROUP, PARENT_CLUSTER_SECRET, SYSTEM_NAMESPACE};
use k8s_client::{Client, ConfigOverrides, DeleteOptions, Kubeconfig, ListOptions, Patch};
use machinery::{ApiResource, meta};
use runtime::{CancellationToken, Supervisor};
use serde_json::{Value, json};
use standalone::{
    BackupSource, ControlPlane, ExistingFile, HttpsHub, MemberConfig, UpConfig, start_member, up,
};
use tokio::task::JoinHandle;

const TEMPLATES: &str = include_str!("../../../../../examples/nginx/nginx.yaml");
const SUBSCRIPTION: &str = include_str!("../../../../../examples/nginx/subscription.yaml");
static SHADOW: [ApiResource; 3] = [
    ApiResource::cluster("shadow", "v1alpha1", "namespaces", "Namespace"),
    ApiResource::namespaced("shadow", "v1alpha1", "services", "Service"),
    ApiResource::namespaced("shadow", "v1alpha1", "deployments", "Deployment"),
];
const ANY_PORT: &str = "127.0.0.1:0";
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls until a condition holds.
async fn wait_for(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    assert!(
        tokio::time::timeout(TIMEOUT, polling).await.is_ok(),
        "timed out waiting until {what}"
    );
}

/// A running hub.
struct Hub {
    stop: CancellationToken,
    running: JoinHandle<Result<(), standalone::Error>>,
    client: Client,
    connector: HttpsHub,
}

impl Hub {
    async fn start(dir: &Path, listen: &str, rotate_ca: bool) -> Self {
        let kubeconfig = dir.join("kubeconfig");
        let config = UpConfig {
            feature_gates: String::new(),
            placement: scheduler::PlacementConfig::default(),
            helm: helm::Helm::default(),
            retain_data: None,
            search: standalone::SearchConfig::default(),
            data_dir: dir.to_owned(),
            listen: listen.parse().unwrap(),
            members: 0,
            demo: false,
            console: None,
            backups: None,
            extensions: Vec::new(),
            exit_when_ready: false,
            without: vec![standalone::Role::Search, standalone::Role::Pools],
            rotate_ca,
            rotate_token_key: false,
            settings: standalone::Settings::default(),
        };
        // The kubeconfig is written once the hub is usable.
        std::fs::remove_file(&kubeconfig).ok();
        let stop = CancellationToken::new();
        let shutdown = stop.clone();
        let running =
            tokio::spawn(async move { up(config, Env::system(), shutdown, &mut std::io::sink()).await });
        wait_for("the hub runs", async || {
            assert!(!running.is_finished(), "the hub exited");
            kubeconfig.is_file()
        })
        .await;
        let files = Kubeconfig::read(&[kubeconfig]).unwrap();
        let target = files.resolve(&ConfigOverrides::default()).await.unwrap();
        Self {
            stop,
            running,
            client: target.client,
            connector: HttpsHub {
                url: target.server,
                ca_pem: target.ca_pem.map(|pem| String::from_utf8(pem).unwrap()),
            },
        }
    }

    async fn create_sample(&self) {
        for text in [TEMPLATES, SUBSCRIPTION] {
            self.create(&codec::yaml::parse(text).unwrap()).await;
        }
    }

    /// Creates templates and Subscriptions.
    async fn create(&self, objects: &[Value]) {
        for object in objects {
            let namespace = Some(meta::namespace(object)).filter(|namespace| !namespace.is_empty());
            let known = SHADOW.iter().find(|resource| resource.kind == meta::kind(object));
            let resource = known.cloned().unwrap_or(SUBSCRIPTIONS);
            self.client.create(&resource, namespace, object).await.unwrap();
        }
    }

    /// Registers an unreachable webhook for the writes of a resource that match a condition.
    async fn block_writes(&self, resource: &ApiResource, condition: &str) {
        let kind = "ValidatingWebhookConfiguration";
        let webhooks = ApiResource::cluster(
            "admissionregistration.k8s.io",
            "v1",
            "validatingwebhookconfigurations",
            kind,
        );
        let configuration = json!({
            "apiVersion": webhooks.api_version(), "kind": kind, "metadata": {"name": "gone"},
            "webhooks": [{
                "name": "gone.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
                "clientConfig": {"service": {"namespace": "default", "name": "gone"}},
                "matchConditions": [{"name": "whose", "expression": condition}],
                "rules": [{
                    "apiGroups": [&*resource.group], "apiVersions": ["*"],
                    "operations": ["*"], "resources": [&*resource.plural],
                }],
            }],
        });
        self.client.create(&webhooks, None, &configuration).await.unwrap();
    }

    /// Creates a bootstrap token.
    async fn token(&self) -> String {
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
            "metadata": {"name": "bootstrap-token-abcdef", "namespace": "kube-system"},
            "stringData": {
                "token-id": "abcdef", "token-secret": "0123456789abcdef",
                "usage-bootstrap-authentication": "true", "auth-extra-groups": BOOTSTRAP_GROUP,
            },
        });
        self.client
            .create(&SECRETS, Some("kube-system"), &secret)
            .await
            .unwrap();
        "abcdef.0123456789abcdef".to_owned()
    }

    async fn scale(&self, replicas: i64) {
        let patch = json!({"spec": {"replicas": replicas}});
        self.client
            .patch(&SHADOW[2], Some("web"), "nginx", None, Patch::Merge, &patch)
            .await
            .unwrap();
    }

    /// Returns the time of the member's last status report.
    async fn last_report(&self) -> Option<String> {
        let options = ListOptions::default();
        let clusters = self.client.list_all(&MANAGED_CLUSTERS, None, &options).await;
        let clusters = clusters.unwrap().items;
        let time = &clusters.first()?["status"]["lastObservedTime"];
        time.as_str().map(str::to_owned)
    }

    /// Whether all clusters are ready.
    async fn is_ready(&self) -> bool {
        let options = ListOptions::default();
        let clusters = self.client.list_all(&MANAGED_CLUSTERS, None, &options).await;
        clusters.unwrap().items.iter().all(standalone::fleet::is_ready)
    }

    /// Waits for a report that differs from `last`.
    async fn wait_for_report(&self, last: Option<String>) {
        wait_for("the cluster reports", async || {
            let report = self.last_report().await;
            report.is_some() && report != last
        })
        .await;
    }

    /// Returns the phases of all Descriptions.
    async fn phases(&self) -> Vec<String> {
        let phase = |it: &Value| it["status"]["phase"].as_str().unwrap_or_default().to_owned();
        self.descriptions().await.iter().map(phase).collect()
    }

    async fn descriptions(&self) -> Vec<Value> {
        let options = ListOptions::default();
        self.client
            .list_all(&DESCRIPTIONS, None, &options)
            .await
            .unwrap()
            .items
    }

    async fn stop(self) {
        self.stop.cancel();
        self.running.await.unwrap().unwrap();
    }
}

/// A cluster with its agent.
struct Member {
    plane: ControlPlane,
    planes: Supervisor,
    roles: Supervisor,
}

impl Member {
    async fn start(dir: &Path, connector: &HttpsHub, token: String) -> Self {
        Self::named("edge-7", dir, connector, token).await
    }

    async fn named(name: &str, dir: &Path, connector: &HttpsHub, token: String) -> Self {
        let config = MemberConfig {
            gates: agent::Gates::default(),
            allow_all: false,
            helm: helm::Helm::default(),
            encryption_config: None,
            event_ttl: None,
            name: name.to_owned(),
            nodes: 2,
            labels: BTreeMap::from([("demo".to_owned(), "nginx".to_owned())]),
            token,
        };
        let mut planes = Supervisor::new(CancellationToken::new());
        let mut roles = Supervisor::new(CancellationToken::new());
        let (env, connector) = (Env::system(), connector.clone());
        let plane = start_member(config, dir, connector, &env, &mut planes, &mut roles)
            .await
            .unwrap();
        Self { plane, planes, roles }
    }

    async fn deployment(&self) -> Option<Value> {
        let client = self.plane.admin_client();
        client.get_opt(&DEPLOYMENTS, Some("web"), "nginx").await.unwrap()
    }

    /// Returns the names and UIDs of the sample's pods, once all of them are ready.
    async fn pods(&self, replicas: i64) -> BTreeMap<String, String> {
        wait_for("the pods are ready", async || {
            let found = self.deployment().await;
            found.is_some_and(|it| {
                it["status"]["readyReplicas"] == replicas && it["status"]["replicas"] == replicas
            })
        })
        .await;
        let (client, options) = (self.plane.admin_client(), ListOptions::default());
        let pods = client.list_all(&PODS, Some("web"), &options).await.unwrap().items;
        pods.iter()
            .map(|pod| (meta::name(pod).to_owned(), meta::uid(pod).to_owned()))
            .collect()
    }

    /// Returns the names and UIDs of all pods and Deployments, once there are enough of them.
    async fn workloads(&self) -> BTreeMap<String, String> {
        self.pods(2).await;
        let (client, options) = (self.plane.admin_client(), ListOptions::default());
        let mut all = BTreeMap::new();
        wait_for("all pods exist", async || {
            all.clear();
            for resource in [PODS, DEPLOYMENTS] {
                let listed = client.list_all(&resource, Some("web"), &options).await;
                let objects = listed.unwrap().items;
                let named = |it: &Value| {
                    (
                        format!("{}/{}", resource.kind, meta::name(it)),
                        meta::uid(it).to_owned(),
                    )
                };
                all.extend(objects.iter().map(named));
            }
            all.len() == 5
        })
        .await;
        all
    }

    /// Stops the agent, runs `before`, and then stops the cluster.
    async fn stop(self, before: impl AsyncFnOnce(Client)) {
        let Self { plane, planes, roles } = self;
        roles.shutdown().cancel();
        roles.run(TIMEOUT).await.unwrap();
        before(plane.admin_client()).await;
        planes.shutdown().cancel();
        planes.run(TIMEOUT).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_moves_to_another_hub_and_keeps_its_pods() {
    let [dir, old, new] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let (old, new) = (
        Hub::start(old.path(), ANY_PORT, false).await,
        Hub::start(new.path(), ANY_PORT, false).await,
    );
    old.create_sample().await;
    new.create_sample().await;
    let member = Member::start(dir.path(), &old.connector, old.token().await).await;
    let before = member.pods(2).await;
    assert_eq!(before.len(), 2);
    member
        .stop(async |member_client: Client| {
            let options = LeaveOptions {
                remove_objects: false,
                ..LeaveOptions::default()
            };
            let left = agent::leave(&member_client, Some(&old.client), &options)
                .await
                .unwrap();
            assert_eq!(left.remaining, Vec::<String>::new());
            let kept = ["Namespace web", "Deployment web/nginx", "Service web/nginx"];
            assert!(
                kept.iter().all(|kept| left.kept.iter().any(|it| it == kept)),
                "{left:?}"
            );
        })
        .await;
    wait_for("the old hub has no Descriptions", async || {
        old.descriptions().await.is_empty()
    })
    .await;
    // The old hub's desired state no longer has any effect.
    old.scale(5).await;
    let member = Member::start(dir.path(), &new.connector, new.token().await).await;
    wait_for("a Description succeeds on the new hub", async || {
        let descriptions = new.descriptions().await;
        descriptions.iter().any(|it| it["status"]["phase"] == "Success")
    })
    .await;
    assert_eq!(member.pods(2).await, before);
    new.scale(3).await;
    let after = member.pods(3).await;
    assert!(
        before.iter().all(|(name, uid)| after.get(name) == Some(uid)),
        "{before:?} {after:?}"
    );
    member.stop(async |_| {}).await;
    old.stop().await;
    new.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_follows_the_hubs_ca_rotation() {
    let [dir, data] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut hub = Hub::start(data.path(), ANY_PORT, false).await;
    // The agent's configuration keeps the original CA.
    let (first, token) = (hub.connector.clone(), hub.token().await);
    let listen = first.url.strip_prefix("https://").unwrap().to_owned();
    let mut member = Member::start(dir.path(), &first, token.clone()).await;
    hub.wait_for_report(None).await;
    for trusted in [2, 2, 1] {
        member.stop(async |_| {}).await;
        hub.stop().await;
        hub = Hub::start(data.path(), &listen, true).await;
        let last = hub.last_report().await;
        // Agents check when they connect, and then every few minutes.
        wait_for("the hub publishes the CA bundle", async || {
            let options = ListOptions::default();
            let requests = hub.client.list_all(&REGISTRATION_REQUESTS, None, &options).await;
            let encoded = &requests.unwrap().items[0]["status"]["caCertificate"];
            let bundle = String::from_utf8(fleet_api::secret::decode(encoded).unwrap()).unwrap();
            bundle.matches("BEGIN").count() == trusted && hub.connector.ca_pem == Some(bundle)
        })
        .await;
        assert!(
            hub.is_ready().await,
            "the CA bundle is published while the cluster is still Ready"
        );
        member = Member::start(dir.path(), &first, token.clone()).await;
        hub.wait_for_report(last).await;
        wait_for("the agent stores the CA bundle", async || {
            let member_client = member.plane.admin_client();
            let secret = member_client
                .get(&SECRETS, Some(SYSTEM_NAMESPACE), PARENT_CLUSTER_SECRET)
                .await;
            let bundle = fleet_api::secret::text(&secret.unwrap(), "ca.crt").unwrap();
            bundle.matches("BEGIN").count() == trusted
        })
        .await;
    }
    assert_ne!(hub.connector.ca_pem, first.ca_pem);
    member.stop(async |_| {}).await;
    hub.stop().await;
}

/// Returns another application, in the namespace of the sample.
fn late_application() -> [Value; 2] {
    let template = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "late", "namespace": "web"},
        "spec": {
            "replicas": 1, "selector": {"matchLabels": {"app": "late"}},
            "template": {
                "metadata": {"labels": {"app": "late"}},
                "spec": {"containers": [{"name": "main", "image": "nginx"}]},
            },
        },
    });
    let mut subscription = codec::yaml::parse(SUBSCRIPTION).unwrap().remove(0);
    subscription["metadata"]["name"] = json!("late");
    subscription["spec"]["feeds"] =
        json!([{"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "web", "name": "late"}]);
    [template, subscription]
}

#[tokio::test(flavor = "multi_thread")]
async fn running_agents_reconnect_to_a_restored_hub() {
    let [data, restored, one, two] = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let backup = one.path().join("hub.backup");
    let hub = Hub::start(data.path(), ANY_PORT, false).await;
    let (connector, token) = (hub.connector.clone(), hub.token().await);
    let listen = connector.url.strip_prefix("https://").unwrap().to_owned();
    hub.create_sample().await;
    let known = Member::named("edge-1", &one.path().join("data"), &connector, token.clone()).await;
    known.pods(2).await;
    // The restore annotates the cluster despite the webhook.
    hub.block_writes(
        &MANAGED_CLUSTERS,
        "request.userInfo.username == 'system:apiserver'",
    )
    .await;
    let running = BackupSource::Running(hub.client.clone());
    standalone::backup(running, &backup, ExistingFile::Keep, &mut |_| {})
        .await
        .unwrap();
    // These objects are not in the backup.
    let late = late_application();
    hub.create(&late).await;
    let unknown = Member::named("edge-2", two.path(), &connector, token).await;
    let all_applied = async |hub: &Hub, count: usize| {
        wait_for("everything is applied", async || {
            let phases = hub.phases().await;
            phases.len() == count && phases.iter().all(|phase| phase == "Success")
        })
        .await;
    };
    all_applied(&hub, 4).await;
    let members = [&known, &unknown];
    let before = [known.workloads().await, unknown.workloads().await];
    hub.stop().await;

    // Restore into an existing, empty directory.
    let env = Env::system();
    let result = standalone::restore(&backup, restored.path(), None, &env)
        .await
        .unwrap();
    assert_eq!(result.clusters, 1);
    let hub = Hub::start(restored.path(), &listen, false).await;
    wait_for("both clusters are ready", async || {
        let options = ListOptions::default();
        let clusters = hub.client.list_all(&MANAGED_CLUSTERS, None, &options).await;
        let clusters = clusters.unwrap().items;
        clusters.len() == 2 && clusters.iter().all(standalone::fleet::is_ready)
    })
    .await;
    all_applied(&hub, 2).await;
    let events = ApiResource::namespaced("", "v1", "events", "Event");
    wait_for("the OrphansHeld event is recorded", async || {
        let listed = hub.client.list_all(&events, None, &ListOptions::default()).await;
        listed.unwrap().items.iter().any(|event| {
            event["reason"] == "OrphansHeld" && event["message"].to_string().contains("Deployment web/late")
        })
    })
    .await;
    for (member, before) in members.into_iter().zip(&before) {
        assert_eq!(member.workloads().await, *before, "nothing was touched");
    }
    // Applying the objects again adopts the existing ones.
    hub.create(&late).await;
    all_applied(&hub, 4).await;
    for (member, before) in members.into_iter().zip(&before) {
        assert_eq!(member.workloads().await, *before);
    }
    known.stop(async |_| {}).await;
    unknown.stop(async |_| {}).await;
    hub.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_webhook_does_not_block_startup() {
    let data = tempfile::tempdir().unwrap();
    let (roles, options) = (
        ["system:node-proxier", "clusternet:system:joining"],
        DeleteOptions::default(),
    );
    let hub = Hub::start(data.path(), ANY_PORT, false).await;
    for role in roles {
        hub.client
            .delete(&CLUSTER_ROLES, None, role, &options)
            .await
            .unwrap();
    }
    hub.block_writes(&CLUSTER_ROLES, "true").await;
    hub.stop().await;
    let hub = Hub::start(data.path(), ANY_PORT, false).await;
    for role in roles {
        hub.client.get(&CLUSTER_ROLES, None, role).await.unwrap();
        let deleted = hub.client.delete(&CLUSTER_ROLES, None, role, &options).await;
        assert!(deleted.is_err(), "the webhook still blocks other users");
    }
    hub.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_base_is_created_with_the_label_of_its_own_uid() {
    let data = tempfile::tempdir().unwrap();
    let hub = Hub::start(data.path(), ANY_PORT, false).await;
    let bases = fleet_api::apps::BASES;
    let base = json!({
        "apiVersion": bases.api_version(), "kind": bases.kind, "metadata": {"name": "app"},
        "spec": {"feeds": [{"apiVersion": "v1", "kind": "Namespace", "name": "web"}]},
    });
    let created = hub.client.create(&bases, Some("default"), &base).await.unwrap();
    assert_eq!(meta::label(&created, meta::uid(&created)), Some("Base"));
    hub.stop().await;
}
