use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use storage_api::{Key, ObjectSource as _, Resource};

use super::*;
use crate::authn::{self, Anonymous, Authenticator};
use crate::authz::Rbac;
use crate::authz::fake::FakeSource;
use crate::server::Config;
use crate::tokens::{DEFAULT_ISSUER, TokenKeys};

struct Fixture {
    source: FakeSource,
    server: Arc<ApiServer>,
    api: Loopback,
    shutdown: CancellationToken,
    tasks: TaskTracker,
}

async fn fixture_on(source: FakeSource) -> Fixture {
    let (env, _) = clock::Env::with_manual_clock(1_800_000_000);
    let shared = Arc::new(source.clone());
    let tokens = TokenKeys::seeded(&env, DEFAULT_ISSUER, &[DEFAULT_ISSUER.to_owned()]).unwrap();
    let authenticator = Authenticator::new(authn::Config {
        source: shared.clone(),
        env: env.clone(),
        tokens: Arc::new(tokens),
        client_cas_pem: None,
        front_proxy: None,
        anonymous: Anonymous::Allowed,
    })
    .unwrap();
    let config = Config {
        authenticator: Some(Arc::new(authenticator)),
        ..Config::new(shared.clone(), env, Arc::new(Rbac::new(shared)))
    };
    let server = ApiServer::start(config).await.unwrap();
    let api = Loopback::new(&server);
    let setup = Bootstrap {
        ca_pem: Some("PEM".to_owned()),
        address: Some(([0, 0, 0, 0], 6443).into()),
        ..Bootstrap::default()
    };
    let shutdown = CancellationToken::new();
    let tasks = start_all(&server, setup, &shutdown).await.unwrap();
    Fixture {
        source,
        server,
        api,
        shutdown,
        tasks,
    }
}

async fn fixture() -> Fixture {
    fixture_on(FakeSource::default()).await
}

impl Fixture {
    async fn get_stored(&self, resource: &str, namespace: &str, name: &str) -> Option<Value> {
        let key = Key::new(&Resource::from(resource), namespace, name);
        let found = self.source.get(&key).await.unwrap()?;
        Some(serde_json::from_slice(&found.json).unwrap())
    }

    /// Waits (in paused time) until `condition` holds.
    async fn wait_until(&self, what: &str, mut condition: impl AsyncFnMut(&Self) -> bool) {
        for _ in 0..2_000 {
            if condition(self).await {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("timed out waiting for: {what}");
    }

    async fn await_deleted(&self, resource: &str, namespace: &str, name: &str) {
        let is_gone = async |fixture: &Self| fixture.get_stored(resource, namespace, name).await.is_none();
        self.wait_until(&format!("deletion of {name}"), is_gone).await;
    }

    async fn create(&self, path: &str, object: &Value) -> Value {
        self.api.create(path, object).await.unwrap()
    }

    async fn delete(&self, path: &str) {
        self.api.delete(path, &json!({})).await.unwrap();
    }

    async fn delete_with(&self, path: &str, policy: &str) {
        let options = json!({"propagationPolicy": policy});
        self.api.delete(path, &options).await.unwrap();
    }

    async fn create_namespace(&self, name: &str) {
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        self.create("/api/v1/namespaces", &object).await;
    }

    async fn create_config_map(&self, namespace: &str, name: &str, metadata: Value) -> Value {
        let mut object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
        object["metadata"]["name"] = json!(name);
        let path = format!("/api/v1/namespaces/{namespace}/configmaps");
        self.create(&path, &object).await
    }

    /// Installs a policy that denies an operation on a resource, until the binding at [`DENY_BINDING`] is deleted.
    async fn install_deny_policy(&self, operation: &str, resource: &str) {
        let rule = json!({"operations": [operation], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource]});
        let policy = json!({
            "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false", "reason": "Forbidden"}],
        });
        let binding = json!({"policyName": "no", "validationActions": ["Deny"]});
        for (plural, spec) in [("policies", policy), ("policybindings", binding)] {
            let path = format!("/apis/admissionregistration.k8s.io/v1/validatingadmission{plural}");
            let object = json!({"metadata": {"name": "no"}, "spec": spec});
            self.create(&path, &object).await;
        }
    }

    async fn stop(self) -> FakeSource {
        self.shutdown.cancel();
        self.tasks.wait().await;
        self.source
    }
}

fn owned_by(owner: &Value, blocks_owner_deletion: bool) -> Value {
    json!({"ownerReferences": [{
        "apiVersion": "v1", "kind": "ConfigMap", "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"],
        "blockOwnerDeletion": blocks_owner_deletion,
    }]})
}

const DENY_BINDING: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings/no";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test(start_paused = true)]
async fn recreates_the_kubernetes_service() {
    let fixture = fixture().await;
    for resource in ["services", "endpoints"] {
        let exists = async |fixture: &Fixture| {
            fixture
                .get_stored(resource, "default", "kubernetes")
                .await
                .is_some()
        };
        fixture.wait_until(resource, exists).await;
        let path = format!("/api/v1/namespaces/default/{resource}/kubernetes");
        fixture.delete(&path).await;
        fixture.wait_until(resource, exists).await;
    }
    let endpoints = fixture
        .get_stored("endpoints", "default", "kubernetes")
        .await
        .unwrap();
    assert_eq!(endpoints["subsets"][0]["addresses"], json!([{"ip": "127.0.0.1"}]));
}

#[tokio::test(start_paused = true)]
async fn ip_address_mirrors_its_service() {
    const PATH: &str = "/api/v1/namespaces/default/services";
    let fixture = fixture().await;
    let await_mirror = async |name: Value| {
        let condition = async |fixture: &Fixture| {
            let found = fixture
                .get_stored(IP_ADDRESSES, "", "10.96.0.10")
                .await
                .unwrap_or_default();
            found["spec"]["parentRef"]["name"] == name
        };
        fixture
            .wait_until("the IPAddress to name the expected Service", condition)
            .await;
    };
    let service = |name: &str| json!({"metadata": {"name": name}, "spec": {"clusterIP": "10.96.0.10", "ports": [{"port": 80}]}});
    fixture.create(PATH, &service("a")).await;
    await_mirror(json!("a")).await;
    fixture.delete(&format!("{PATH}/a")).await;
    fixture.create(PATH, &service("b")).await;
    await_mirror(json!("b")).await;
    let external_name = json!({"spec": {"type": "ExternalName", "externalName": "a.b"}});
    fixture
        .api
        .merge(&format!("{PATH}/b"), &external_name)
        .await
        .unwrap();
    await_mirror(Value::Null).await;
}

#[tokio::test(start_paused = true)]
async fn a_second_start_writes_nothing() {
    let fixture = fixture().await;
    fixture
        .wait_until("the default accounts", async |fixture| {
            fixture
                .get_stored("serviceaccounts", "kube-node-lease", "default")
                .await
                .is_some()
                && fixture
                    .get_stored("configmaps", "kube-node-lease", "kube-root-ca.crt")
                    .await
                    .is_some()
        })
        .await;
    fixture
        .wait_until("the aggregated roles", async |fixture| {
            let admin = fixture
                .get_stored("rbac.authorization.k8s.io/clusterroles", "", "admin")
                .await;
            admin.is_some_and(|role| role["rules"].as_array().is_some_and(|rules| rules.len() > 15))
        })
        .await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    let source = fixture.stop().await;
    let before = source.revision();
    let fixture = fixture_on(source).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(fixture.source.revision(), before);
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deletes_dependents_after_their_owner() {
    let fixture = fixture().await;
    let owner = fixture.create_config_map("default", "owner", json!({})).await;
    let child = fixture
        .create_config_map("default", "child", owned_by(&owner, false))
        .await;
    fixture
        .create_config_map("default", "grandchild", owned_by(&child, false))
        .await;
    fixture.create_config_map("default", "unrelated", json!({})).await;
    fixture.delete(&format!("{CONFIG_MAPS}/owner")).await;
    fixture.await_deleted("configmaps", "default", "grandchild").await;
    assert!(
        fixture
            .get_stored("configmaps", "default", "child")
            .await
            .is_none()
    );
    assert!(
        fixture
            .get_stored("configmaps", "default", "unrelated")
            .await
            .is_some()
    );
    // A dependent whose owner never existed is deleted too; one with another owner only loses the reference.
    let surviving_owner = fixture.create_config_map("default", "keeper", json!({})).await;
    let mut two_owners = owned_by(&owner, false);
    let second = owned_by(&surviving_owner, false)["ownerReferences"][0].clone();
    two_owners["ownerReferences"].as_array_mut().unwrap().push(second);
    fixture.create_config_map("default", "kept", two_owners).await;
    fixture
        .create_config_map("default", "late", owned_by(&owner, false))
        .await;
    fixture
        .wait_until(
            "`late` is deleted and `kept` loses its stale owner",
            async |fixture| {
                let kept = fixture.get_stored("configmaps", "default", "kept").await.unwrap();
                fixture
                    .get_stored("configmaps", "default", "late")
                    .await
                    .is_none()
                    && kept["metadata"]["ownerReferences"].as_array().unwrap().len() == 1
            },
        )
        .await;
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deletion_completes_after_a_crash_at_any_write() {
    const TEAM: &str = "/api/v1/namespaces/team";
    const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let fixture = fixture().await;
    fixture.create_namespace("team").await;
    let has_account = async |fixture: &Fixture| {
        fixture
            .get_stored("serviceaccounts", "team", "default")
            .await
            .is_some()
    };
    fixture.wait_until("the default account", has_account).await;
    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "crews.example.com"},
        "spec": {
            "group": "example.com", "scope": "Cluster", "names": {"plural": "crews", "kind": "Crew"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    });
    fixture.create(CRDS, &crd).await;
    let crew = json!({"apiVersion": "example.com/v1", "kind": "Crew", "metadata": {"name": "one"}});
    fixture.create("/apis/example.com/v1/crews", &crew).await;
    let owner = fixture.create_config_map("team", "owner", json!({})).await;
    let mut pod =
        json!({"metadata": owned_by(&owner, true), "spec": {"containers": [{"name": "a", "image": "a"}]}});
    pod["metadata"]["name"] = json!("web");
    fixture.create(&format!("{TEAM}/pods"), &pod).await;
    let full_history = fixture.stop().await;

    let (pod, owner) = (format!("{TEAM}/pods/web"), format!("{TEAM}/configmaps/owner"));
    let crd = format!("{CRDS}/crews.example.com");
    for (deleted, policy, deleted_last) in [
        (&*pod, "Background", &*pod),
        (&owner, "Background", &pod),
        (&owner, "Foreground", &owner),
        (&owner, "Orphan", &owner),
        (TEAM, "Background", TEAM),
        (&crd, "Background", &crd),
    ] {
        let is_gone = async |fixture: &Fixture| {
            fixture
                .api
                .get(deleted_last)
                .await
                .is_err_and(|error| error.code == 404)
        };
        let fixture = fixture_on(full_history.as_of(full_history.revision().0)).await;
        let first = fixture.source.revision().0 + 1;
        fixture.delete_with(deleted, policy).await;
        fixture.wait_until(deleted_last, is_gone).await;
        let source = fixture.stop().await;
        assert!(source.revision().0 > first, "{deleted} takes several writes");
        for crash in first..source.revision().0 {
            let fixture = fixture_on(source.as_of(crash)).await;
            fixture
                .wait_until(
                    &format!("{deleted}, {policy}, from write {}", crash - first),
                    is_gone,
                )
                .await;
            fixture.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn owner_cycle_does_not_deadlock() {
    for length in 1..=3 {
        let fixture = fixture().await;
        let mut last = fixture.create_config_map("default", "link-0", json!({})).await;
        for index in 1..length {
            last = fixture
                .create_config_map("default", &format!("link-{index}"), owned_by(&last, true))
                .await;
        }
        let first = format!("{CONFIG_MAPS}/link-0");
        fixture
            .api
            .merge(&first, &json!({"metadata": owned_by(&last, true)}))
            .await
            .unwrap();
        fixture.delete_with(&first, "Foreground").await;
        fixture
            .wait_until("the whole cycle is deleted", async |fixture| {
                !fixture
                    .api
                    .get(CONFIG_MAPS)
                    .await
                    .unwrap()
                    .to_string()
                    .contains("link-")
            })
            .await;
        fixture.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn orphans_dependents_missing_from_the_graph() {
    let fixture = fixture().await;
    fixture.shutdown.cancel();
    fixture.tasks.wait().await;
    let owner = fixture.create_config_map("default", "owner", json!({})).await;
    fixture
        .create_config_map("default", "child", owned_by(&owner, true))
        .await;
    fixture
        .delete_with(&format!("{CONFIG_MAPS}/owner"), "Orphan")
        .await;
    let stale_collector = garbage::GarbageCollector::new(&fixture.server, fixture.api.clone());
    let key = Key::new(&Resource::from("configmaps"), "default", "owner");
    stale_collector.reconcile(&key, &mut Vec::new()).await.unwrap();
    assert_eq!(fixture.get_stored("configmaps", "default", "owner").await, None);
    let child = fixture
        .get_stored("configmaps", "default", "child")
        .await
        .unwrap();
    assert_eq!(child["metadata"]["ownerReferences"], Value::Null);
}

#[tokio::test(start_paused = true)]
async fn a_foreground_deletion_waits_for_its_dependents() {
    let fixture = fixture().await;
    let owner = fixture.create_config_map("default", "owner", json!({})).await;
    let mut metadata = owned_by(&owner, true);
    metadata["finalizers"] = json!(["example.com/hold"]);
    fixture.create_config_map("default", "child", metadata).await;
    fixture
        .delete_with(&format!("{CONFIG_MAPS}/owner"), "Foreground")
        .await;
    fixture
        .wait_until("the child is terminating", async |fixture| {
            let child = fixture
                .get_stored("configmaps", "default", "child")
                .await
                .unwrap();
            !child["metadata"]["deletionTimestamp"].is_null()
        })
        .await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(
        fixture
            .get_stored("configmaps", "default", "owner")
            .await
            .is_some(),
        "deletion is still blocked"
    );
    let patch = json!({"metadata": {"finalizers": null}});
    fixture
        .api
        .merge(&format!("{CONFIG_MAPS}/child"), &patch)
        .await
        .unwrap();
    fixture.await_deleted("configmaps", "default", "owner").await;
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn orphans_lose_their_owner_reference_and_remain() {
    let fixture = fixture().await;
    let owner = fixture.create_config_map("default", "owner", json!({})).await;
    fixture
        .create_config_map("default", "child", owned_by(&owner, true))
        .await;
    // The graph must contain the child before the owner is deleted.
    tokio::time::sleep(Duration::from_secs(1)).await;
    fixture
        .delete_with(&format!("{CONFIG_MAPS}/owner"), "Orphan")
        .await;
    fixture.await_deleted("configmaps", "default", "owner").await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let child = fixture
        .get_stored("configmaps", "default", "child")
        .await
        .unwrap();
    assert!(child["metadata"]["ownerReferences"].is_null());
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deleting_a_namespace_deletes_its_content() {
    let fixture = fixture().await;
    fixture.create_namespace("shop").await;
    fixture
        .wait_until("the default account", async |fixture| {
            fixture
                .get_stored("serviceaccounts", "shop", "default")
                .await
                .is_some()
        })
        .await;
    fixture.create_config_map("shop", "one", json!({})).await;
    fixture
        .create_config_map("shop", "blocked", json!({"finalizers": ["example.com/hold"]}))
        .await;
    fixture.delete("/api/v1/namespaces/shop").await;
    fixture
        .wait_until("conditions", async |fixture| {
            let namespace = fixture.get_stored("namespaces", "", "shop").await.unwrap();
            namespace["status"]["conditions"]
                .as_array()
                .is_some_and(|all| all.len() == 5)
        })
        .await;
    assert!(fixture.get_stored("configmaps", "shop", "one").await.is_none());
    assert!(
        fixture
            .get_stored("serviceaccounts", "shop", "default")
            .await
            .is_none()
    );
    let patch = json!({"metadata": {"finalizers": null}});
    let blocked_path = "/api/v1/namespaces/shop/configmaps/blocked";
    fixture.api.merge(blocked_path, &patch).await.unwrap();
    fixture.await_deleted("namespaces", "", "shop").await;
    let source = fixture.stop().await;
    let key = Key::new(&Resource::from("serviceaccounts"), "shop", "default");
    assert!(
        source.get(&key).await.unwrap().is_none(),
        "the object is not recreated"
    );
}

#[tokio::test(start_paused = true)]
async fn token_secrets_follow_their_account() {
    let fixture = fixture().await;
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "robot"}});
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    fixture.create(accounts, &account).await;
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "robot-token", "annotations": {"kubernetes.io/service-account.name": "robot"}},
    });
    fixture
        .create("/api/v1/namespaces/default/secrets", &secret)
        .await;
    fixture
        .wait_until("a token", async |fixture| {
            let secret = fixture
                .get_stored("secrets", "default", "robot-token")
                .await
                .unwrap();
            secret["data"]["token"].is_string() && secret["data"]["ca.crt"].is_string()
        })
        .await;
    fixture.delete(&format!("{accounts}/robot")).await;
    fixture.await_deleted("secrets", "default", "robot-token").await;
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn recreates_the_default_account() {
    let fixture = fixture().await;
    let exists = async |fixture: &Fixture| {
        fixture
            .get_stored("serviceaccounts", "default", "default")
            .await
            .is_some()
    };
    fixture.wait_until("the default account", exists).await;
    let path = "/api/v1/namespaces/default/serviceaccounts/default";
    fixture.delete(path).await;
    fixture.wait_until("the recreated default account", exists).await;
    assert!(fixture.server.env().now().as_second() > 0);
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn escapes_names_in_paths() {
    const STORAGE: &str = "rbac.authorization.k8s.io/clusterroles";
    const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    let fixture = fixture().await;
    let selectors = json!([{"matchLabels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}}]);
    let missing_owner = json!([{"apiVersion": "v1", "kind": "Node", "name": "gone", "uid": "1"}]);
    for role in [
        json!({"metadata": {"name": "a"}}),
        json!({"metadata": {"name": "a?b"}, "aggregationRule": {"clusterRoleSelectors": selectors}}),
        json!({"metadata": {"name": "a #b", "ownerReferences": missing_owner}}),
    ] {
        fixture.create(ROLES, &role).await;
    }
    fixture
        .wait_until(
            "`a?b` is aggregated and `a #b` is garbage collected",
            async |fixture| {
                let aggregated = fixture.get_stored(STORAGE, "", "a?b").await.unwrap();
                aggregated["rules"][0].is_object() && fixture.get_stored(STORAGE, "", "a #b").await.is_none()
            },
        )
        .await;
    assert!(fixture.get_stored(STORAGE, "", "a").await.unwrap()["rules"][0].is_null());
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn namespace_reports_denied_deletes_and_deletes_the_rest() {
    const SHOP: &str = "/api/v1/namespaces/shop";
    let fixture = fixture().await;
    fixture.create_namespace("shop").await;
    fixture.create_config_map("shop", "kept", json!({})).await;
    let secret = json!({"metadata": {"name": "a"}});
    fixture.create(&format!("{SHOP}/secrets"), &secret).await;
    fixture.install_deny_policy("DELETE", "configmaps").await;
    fixture.delete(SHOP).await;
    fixture
        .wait_until("the condition", async |fixture| {
            let namespace = fixture.api.get(SHOP).await.unwrap().to_string();
            namespace.contains("configmaps: refused with status 403")
        })
        .await;
    assert_eq!(fixture.get_stored("secrets", "shop", "a").await, None);
    fixture.delete(DENY_BINDING).await;
    fixture
        .wait_until("deletion of the namespace", async |fixture| {
            fixture.api.get(SHOP).await.is_err()
        })
        .await;
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn retries_a_denied_default_account() {
    let fixture = fixture().await;
    fixture.install_deny_policy("CREATE", "serviceaccounts").await;
    fixture.create_namespace("shop").await;
    let controller = accounts::AccountController::new(&fixture.server, fixture.api.clone(), None);
    let key = smol_str::SmolStr::new("shop");
    let reconciled = controller.reconcile(&key, &mut Vec::new()).await;
    assert_eq!(reconciled.map_err(|error| error.code), Err(403));
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn starts_when_a_flow_schema_status_is_denied() {
    const SCHEMAS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas";
    let fixture = fixture().await;
    fixture.install_deny_policy("UPDATE", "flowschemas/status").await;
    let schema = json!({"metadata": {"name": "a"}, "spec": {"priorityLevelConfiguration": {"name": "none"}}});
    fixture.create(SCHEMAS, &schema).await;
    let fixture = fixture_on(fixture.stop().await).await;
    fixture.delete(DENY_BINDING).await;
    fixture
        .wait_until("the condition", async |fixture| {
            let schema = fixture.api.get(&format!("{SCHEMAS}/a")).await.unwrap();
            schema["status"]["conditions"][0]["type"] == "Dangling"
        })
        .await;
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn collector_sees_last_deletions_of_a_removed_resource() {
    let (fixture, source) = (fixture().await, FakeSource::default());
    source.put("pots", &json!({"metadata": {"name": "owner", "uid": "1"}}));
    source.put(
        "pots",
        &json!({"metadata": {"name": "child", "ownerReferences": [{"uid": "1"}]}}),
    );
    let collector = Arc::new(garbage::GarbageCollector::new(
        &fixture.server,
        fixture.api.clone(),
    ));
    let (sender, mut dirty) = mpsc::channel(QUEUE_CAPACITY);
    let resource_removed = CancellationToken::new();
    tokio::spawn(reflect(
        Arc::new(source.clone()),
        Resource::from("pots"),
        Observer::new(collector, sender),
        resource_removed.clone(),
        CancellationToken::new(),
    ));
    for why in ["enqueued by the initial list", "enqueued again on sync"] {
        assert_eq!(dirty.recv().await.unwrap().name, "child", "{why}");
    }
    source.remove("pots", "", "owner");
    resource_removed.cancel();
    assert_eq!(dirty.recv().await.unwrap().name, "child");
    assert_eq!(dirty.recv().await, None);
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn rejects_escalation_before_validation() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let fixture = fixture().await;
    let role = |name: &str, resource: &str| {
        let rule = json!({"apiGroups": ["*"], "resources": [resource], "verbs": ["create", "update"]});
        json!({"metadata": {"name": name}, "rules": [rule]})
    };
    let binding = json!({
        "metadata": {"name": "ann"}, "subjects": [{"kind": "User", "name": "ann"}],
        "roleRef": {"kind": "ClusterRole", "name": "role-writer"},
    });
    for (plural, object) in [
        ("clusterroles", role("role-writer", "clusterroles")),
        ("clusterroles", role("other", "pods")),
        ("clusterrolebindings", binding),
    ] {
        fixture.create(&format!("{RBAC}/{plural}"), &object).await;
    }
    let mut invalid = role("other", "pods");
    invalid["metadata"]["labels"] = json!({"no label": ""});
    for (method, path, object, code) in [
        ("POST", "clusterroles", invalid.clone(), 403),
        ("PUT", "clusterroles/other", invalid, 403),
        ("PUT", "clusterroles/other", role("other", "pods"), 200),
    ] {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("{RBAC}/{path}"));
        let request = request.body(kube_http::Body::from(object.to_string())).unwrap();
        let ann = kube_http::Caller::User(kube_http::UserInfo::new("ann", &[]));
        let response = fixture.server.handle(request, ann).await;
        assert_eq!(response.status().as_u16(), code, "{method} {object}");
    }
    fixture.stop().await;
}

#[tokio::test(start_paused = true)]
async fn escalate_with_resource_names_needs_the_name_in_the_path() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let fixture = fixture().await;
    let anns_role = json!({"metadata": {"name": "ann"}, "rules": [
        {"apiGroups": ["*"], "resources": ["*"], "verbs": ["create", "update", "patch"]},
        {"apiGroups": ["*"], "resources": ["*"], "verbs": ["escalate"], "resourceNames": ["a", "b"]},
    ]});
    let binding = json!({
        "metadata": {"name": "ann"}, "subjects": [{"kind": "User", "name": "ann"}],
        "roleRef": {"kind": "ClusterRole", "name": "ann"},
    });
    for (plural, object) in [("clusterroles", anns_role), ("clusterrolebindings", binding)] {
        let path = format!("{RBAC}/{plural}");
        fixture.create(&path, &object).await;
    }
    for (kind, collection) in [
        ("ClusterRole", "clusterroles"),
        ("Role", "namespaces/default/roles"),
    ] {
        for (method, path, name, verb, code) in [
            ("POST", "", "a", "get", 403),
            ("POST", "?fieldSelector=metadata.name=a", "a", "get", 403),
            ("PUT", "/a", "a", "get", 201),
            ("PUT", "/a", "a", "list", 200),
            ("PATCH", "/b?fieldManager=ann", "b", "get", 201),
            ("PUT", "/c", "c", "get", 403),
        ] {
            let role = json!({
                "apiVersion": "rbac.authorization.k8s.io/v1", "kind": kind, "metadata": {"name": name},
                "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": [verb]}],
            });
            let mut request = http::Request::builder()
                .method(method)
                .uri(format!("{RBAC}/{collection}{path}"));
            if method == "PATCH" {
                request = request.header("content-type", "application/apply-patch+yaml");
            }
            let request = request.body(kube_http::Body::from(role.to_string())).unwrap();
            let ann = kube_http::Caller::User(kube_http::UserInfo::new("ann", &[]));
            let response = fixture.server.handle(request, ann).await;
            assert_eq!(response.status().as_u16(), code, "{method} {collection}{path}");
        }
    }
    fixture.stop().await;
}
