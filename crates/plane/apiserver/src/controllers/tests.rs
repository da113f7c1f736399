use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use source::{Key, ObjectSource as _, Resource};

use super::*;
use crate::authn::{self, Anonymous, Authenticator};
use crate::authz::Rbac;
use crate::authz::fake::FakeSource;
use crate::server::Config;
use crate::tokens::{DEFAULT_ISSUER, TokenKeys};

struct World {
    source: FakeSource,
    server: Arc<ApiServer>,
    api: Local,
    shutdown: CancellationToken,
    tasks: TaskTracker,
}

async fn world_on(source: FakeSource) -> World {
    let (env, _) = clock::Env::standing_at(1_800_000_000);
    let shared = Arc::new(source.clone());
    let tokens = TokenKeys::seeded(&env, DEFAULT_ISSUER, &[DEFAULT_ISSUER.to_owned()]).unwrap();
    let authenticator = Authenticator::new(authn::Config {
        source: shared.clone(),
        env: env.clone(),
        tokens: Arc::new(tokens),
        client_authorities_pem: None,
        front_proxy: None,
        anonymous: Anonymous::Allowed,
    })
    .unwrap();
    let config = Config {
        authenticator: Some(Arc::new(authenticator)),
        ..Config::new(shared.clone(), env, Arc::new(Rbac::new(shared)))
    };
    let server = ApiServer::start(config).await.unwrap();
    let api = Local::new(&server);
    let facts = Facts {
        authority_pem: Some("PEM".to_owned()),
        address: Some(([0, 0, 0, 0], 6443).into()),
        ..Facts::default()
    };
    let shutdown = CancellationToken::new();
    let tasks = govern(&server, facts, &shutdown).await.unwrap();
    World {
        source,
        server,
        api,
        shutdown,
        tasks,
    }
}

async fn world() -> World {
    world_on(FakeSource::default()).await
}

impl World {
    async fn find(&self, resource: &str, namespace: &str, name: &str) -> Option<Value> {
        let key = Key::new(&Resource::from(resource), namespace, name);
        let found = self.source.get(&key).await.unwrap()?;
        Some(serde_json::from_slice(&found.json).unwrap())
    }

    /// Waits (in paused time) until something holds.
    async fn until(&self, what: &str, mut holds: impl AsyncFnMut(&Self) -> bool) {
        for _ in 0..2_000 {
            if holds(self).await {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("never came: {what}");
    }

    async fn namespace(&self, name: &str) {
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        self.api.create("/api/v1/namespaces", &object).await.unwrap();
    }

    async fn config_map(&self, namespace: &str, name: &str, metadata: Value) -> Value {
        let mut object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
        object["metadata"]["name"] = json!(name);
        let path = format!("/api/v1/namespaces/{namespace}/configmaps");
        self.api.create(&path, &object).await.unwrap()
    }

    /// Has a policy refuse an operation on a resource, until the binding at [`REFUSAL`] is deleted.
    async fn refuse(&self, operation: &str, resource: &str) {
        let rule = json!({"operations": [operation], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource]});
        let policy = json!({
            "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false", "reason": "Forbidden"}],
        });
        let binding = json!({"policyName": "no", "validationActions": ["Deny"]});
        for (plural, spec) in [("policies", policy), ("policybindings", binding)] {
            let path = format!("/apis/admissionregistration.k8s.io/v1/validatingadmission{plural}");
            let object = json!({"metadata": {"name": "no"}, "spec": spec});
            self.api.create(&path, &object).await.unwrap();
        }
    }

    async fn end(self) -> FakeSource {
        self.shutdown.cancel();
        self.tasks.wait().await;
        self.source
    }
}

fn owned_by(owner: &Value, blocks: bool) -> Value {
    json!({"ownerReferences": [{
        "apiVersion": "v1", "kind": "ConfigMap", "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"],
        "blockOwnerDeletion": blocks,
    }]})
}

const REFUSAL: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings/no";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test(start_paused = true)]
async fn the_servers_own_service_comes_back() {
    let world = world().await;
    for resource in ["services", "endpoints"] {
        let is_there = async |world: &World| world.find(resource, "default", "kubernetes").await.is_some();
        world.until(resource, is_there).await;
        let path = format!("/api/v1/namespaces/default/{resource}/kubernetes");
        world.api.delete(&path, &json!({})).await.unwrap();
        world.until(resource, is_there).await;
    }
    let endpoints = world.find("endpoints", "default", "kubernetes").await.unwrap();
    assert_eq!(endpoints["subsets"][0]["addresses"], json!([{"ip": "127.0.0.1"}]));
}

#[tokio::test(start_paused = true)]
async fn an_ip_address_follows_its_holder() {
    const PATH: &str = "/api/v1/namespaces/default/services";
    let world = world().await;
    let shows = async |name: Value| {
        let holds = async |world: &World| {
            let found = world
                .find(IP_ADDRESSES, "", "10.96.0.10")
                .await
                .unwrap_or_default();
            found["spec"]["parentRef"]["name"] == name
        };
        world.until("the holder", holds).await;
    };
    let service = |name: &str| json!({"metadata": {"name": name}, "spec": {"clusterIP": "10.96.0.10", "ports": [{"port": 80}]}});
    world.api.create(PATH, &service("a")).await.unwrap();
    shows(json!("a")).await;
    world.api.delete(&format!("{PATH}/a"), &json!({})).await.unwrap();
    world.api.create(PATH, &service("b")).await.unwrap();
    shows(json!("b")).await;
    let away = json!({"spec": {"type": "ExternalName", "externalName": "a.b"}});
    world.api.merge(&format!("{PATH}/b"), &away).await.unwrap();
    shows(Value::Null).await;
}

#[tokio::test(start_paused = true)]
async fn a_second_start_writes_nothing() {
    let world = world().await;
    world
        .until("the default accounts", async |world| {
            world
                .find("serviceaccounts", "kube-node-lease", "default")
                .await
                .is_some()
                && world
                    .find("configmaps", "kube-node-lease", "kube-root-ca.crt")
                    .await
                    .is_some()
        })
        .await;
    world
        .until("the aggregated roles", async |world| {
            let admin = world
                .find("rbac.authorization.k8s.io/clusterroles", "", "admin")
                .await;
            admin.is_some_and(|role| role["rules"].as_array().is_some_and(|rules| rules.len() > 15))
        })
        .await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    let source = world.end().await;
    let before = source.revision();
    let world = world_on(source).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(world.source.revision(), before);
    world.end().await;
}

#[tokio::test(start_paused = true)]
async fn dependents_go_after_their_owner() {
    let world = world().await;
    let owner = world.config_map("default", "owner", json!({})).await;
    let child = world
        .config_map("default", "child", owned_by(&owner, false))
        .await;
    world
        .config_map("default", "grandchild", owned_by(&child, false))
        .await;
    world.config_map("default", "stranger", json!({})).await;
    world
        .api
        .delete(&format!("{MAPS}/owner"), &json!({}))
        .await
        .unwrap();
    world
        .until("grandchild gone", async |world| {
            world.find("configmaps", "default", "grandchild").await.is_none()
        })
        .await;
    assert!(world.find("configmaps", "default", "child").await.is_none());
    assert!(world.find("configmaps", "default", "stranger").await.is_some());
    // One that never had a living owner goes too; one that has another owner only forgets.
    let keeper = world.config_map("default", "keeper", json!({})).await;
    let mut both = owned_by(&owner, false);
    let second = owned_by(&keeper, false)["ownerReferences"][0].clone();
    both["ownerReferences"].as_array_mut().unwrap().push(second);
    world.config_map("default", "kept", both).await;
    world.config_map("default", "late", owned_by(&owner, false)).await;
    world
        .until("late gone, kept detached", async |world| {
            let kept = world.find("configmaps", "default", "kept").await.unwrap();
            world.find("configmaps", "default", "late").await.is_none()
                && kept["metadata"]["ownerReferences"].as_array().unwrap().len() == 1
        })
        .await;
    world.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_deletion_ends_whichever_of_its_writes_was_the_last_before_a_crash() {
    const TEAM: &str = "/api/v1/namespaces/team";
    const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let world = world().await;
    world.namespace("team").await;
    let has_account = async |world: &World| world.find("serviceaccounts", "team", "default").await.is_some();
    world.until("the default account", has_account).await;
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "crews.example.com"},
        "spec": {
            "group": "example.com", "scope": "Cluster", "names": {"plural": "crews", "kind": "Crew"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    });
    world.api.create(DEFINITIONS, &definition).await.unwrap();
    let crew = json!({"apiVersion": "example.com/v1", "kind": "Crew", "metadata": {"name": "one"}});
    world
        .api
        .create("/apis/example.com/v1/crews", &crew)
        .await
        .unwrap();
    let owner = world.config_map("team", "owner", json!({})).await;
    let mut pod =
        json!({"metadata": owned_by(&owner, true), "spec": {"containers": [{"name": "a", "image": "a"}]}});
    pod["metadata"]["name"] = json!("web");
    world.api.create(&format!("{TEAM}/pods"), &pod).await.unwrap();
    let whole = world.end().await;

    let (pod, owner) = (format!("{TEAM}/pods/web"), format!("{TEAM}/configmaps/owner"));
    let definition = format!("{DEFINITIONS}/crews.example.com");
    for (deleted, policy, last) in [
        (&*pod, "Background", &*pod),
        (&owner, "Background", &pod),
        (&owner, "Foreground", &owner),
        (&owner, "Orphan", &owner),
        (TEAM, "Background", TEAM),
        (&definition, "Background", &definition),
    ] {
        let is_gone = async |world: &World| world.api.get(last).await.is_err_and(|error| error.code == 404);
        let world = world_on(whole.as_of(whole.revision().0)).await;
        let first = world.source.revision().0 + 1;
        world
            .api
            .delete(deleted, &json!({"propagationPolicy": policy}))
            .await
            .unwrap();
        world.until(last, is_gone).await;
        let source = world.end().await;
        assert!(source.revision().0 > first, "{deleted} takes several writes");
        for crash in first..source.revision().0 {
            let world = world_on(source.as_of(crash)).await;
            world
                .until(
                    &format!("{deleted}, {policy}, from write {}", crash - first),
                    is_gone,
                )
                .await;
            world.end().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_circle_of_owners_does_not_wait_for_itself() {
    for length in 1..=3 {
        let world = world().await;
        let mut last = world.config_map("default", "link-0", json!({})).await;
        for index in 1..length {
            last = world
                .config_map("default", &format!("link-{index}"), owned_by(&last, true))
                .await;
        }
        let first = format!("{MAPS}/link-0");
        world
            .api
            .merge(&first, &json!({"metadata": owned_by(&last, true)}))
            .await
            .unwrap();
        world
            .api
            .delete(&first, &json!({"propagationPolicy": "Foreground"}))
            .await
            .unwrap();
        world
            .until("all are gone", async |world| {
                !world.api.get(MAPS).await.unwrap().to_string().contains("link-")
            })
            .await;
        world.end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn dependents_are_orphaned_though_the_collector_has_not_heard_of_them() {
    let world = world().await;
    world.shutdown.cancel();
    world.tasks.wait().await;
    let owner = world.config_map("default", "owner", json!({})).await;
    world.config_map("default", "child", owned_by(&owner, true)).await;
    world
        .api
        .delete(&format!("{MAPS}/owner"), &json!({"propagationPolicy": "Orphan"}))
        .await
        .unwrap();
    let ignorant = garbage::Garbage::new(&world.server, world.api.clone());
    let key = Key::new(&Resource::from("configmaps"), "default", "owner");
    ignorant.look(&key, &mut Vec::new()).await.unwrap();
    assert_eq!(world.find("configmaps", "default", "owner").await, None);
    let child = world.find("configmaps", "default", "child").await.unwrap();
    assert_eq!(child["metadata"]["ownerReferences"], Value::Null);
}

#[tokio::test(start_paused = true)]
async fn a_foreground_deletion_waits_for_its_dependents() {
    let world = world().await;
    let owner = world.config_map("default", "owner", json!({})).await;
    let mut metadata = owned_by(&owner, true);
    metadata["finalizers"] = json!(["example.com/hold"]);
    world.config_map("default", "child", metadata).await;
    let options = json!({"propagationPolicy": "Foreground"});
    world
        .api
        .delete(&format!("{MAPS}/owner"), &options)
        .await
        .unwrap();
    world
        .until("child marked", async |world| {
            let child = world.find("configmaps", "default", "child").await.unwrap();
            !child["metadata"]["deletionTimestamp"].is_null()
        })
        .await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(
        world.find("configmaps", "default", "owner").await.is_some(),
        "it waits"
    );
    let patch = json!({"metadata": {"finalizers": null}});
    world.api.merge(&format!("{MAPS}/child"), &patch).await.unwrap();
    world
        .until("owner gone", async |world| {
            world.find("configmaps", "default", "owner").await.is_none()
        })
        .await;
    world.end().await;
}

#[tokio::test(start_paused = true)]
async fn orphans_forget_their_owner_and_stay() {
    let world = world().await;
    let owner = world.config_map("default", "owner", json!({})).await;
    world.config_map("default", "child", owned_by(&owner, true)).await;
    // The graph has to know the child before the owner goes.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let options = json!({"propagationPolicy": "Orphan"});
    world
        .api
        .delete(&format!("{MAPS}/owner"), &options)
        .await
        .unwrap();
    world
        .until("owner gone", async |world| {
            world.find("configmaps", "default", "owner").await.is_none()
        })
        .await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let child = world.find("configmaps", "default", "child").await.unwrap();
    assert!(child["metadata"]["ownerReferences"].is_null());
    world.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_namespace_takes_its_content_along() {
    let world = world().await;
    world.namespace("shop").await;
    world
        .until("the default account", async |world| {
            world.find("serviceaccounts", "shop", "default").await.is_some()
        })
        .await;
    world.config_map("shop", "one", json!({})).await;
    world
        .config_map("shop", "held", json!({"finalizers": ["example.com/hold"]}))
        .await;
    world
        .api
        .delete("/api/v1/namespaces/shop", &json!({}))
        .await
        .unwrap();
    world
        .until("conditions", async |world| {
            let namespace = world.find("namespaces", "", "shop").await.unwrap();
            namespace["status"]["conditions"]
                .as_array()
                .is_some_and(|all| all.len() == 5)
        })
        .await;
    assert!(world.find("configmaps", "shop", "one").await.is_none());
    assert!(world.find("serviceaccounts", "shop", "default").await.is_none());
    let patch = json!({"metadata": {"finalizers": null}});
    let held = "/api/v1/namespaces/shop/configmaps/held";
    world.api.merge(held, &patch).await.unwrap();
    world
        .until("namespace gone", async |world| {
            world.find("namespaces", "", "shop").await.is_none()
        })
        .await;
    let source = world.end().await;
    let key = Key::new(&Resource::from("serviceaccounts"), "shop", "default");
    assert!(source.get(&key).await.unwrap().is_none(), "it does not come back");
}

#[tokio::test(start_paused = true)]
async fn token_secrets_live_with_their_account() {
    let world = world().await;
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "robot"}});
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    world.api.create(accounts, &account).await.unwrap();
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "robot-token", "annotations": {"kubernetes.io/service-account.name": "robot"}},
    });
    world
        .api
        .create("/api/v1/namespaces/default/secrets", &secret)
        .await
        .unwrap();
    world
        .until("a token", async |world| {
            let secret = world.find("secrets", "default", "robot-token").await.unwrap();
            secret["data"]["token"].is_string() && secret["data"]["ca.crt"].is_string()
        })
        .await;
    world
        .api
        .delete(&format!("{accounts}/robot"), &json!({}))
        .await
        .unwrap();
    world
        .until("the Secret gone", async |world| {
            world.find("secrets", "default", "robot-token").await.is_none()
        })
        .await;
    world.end().await;
}

#[tokio::test(start_paused = true)]
async fn the_default_account_comes_back() {
    let world = world().await;
    let there = async |world: &World| {
        world
            .find("serviceaccounts", "default", "default")
            .await
            .is_some()
    };
    world.until("it", there).await;
    let path = "/api/v1/namespaces/default/serviceaccounts/default";
    world.api.delete(path, &json!({})).await.unwrap();
    world.until("it again", there).await;
    assert!(world.server.env().now().as_second() > 0);
    world.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_name_is_not_taken_for_the_end_of_a_path() {
    const STORAGE: &str = "rbac.authorization.k8s.io/clusterroles";
    const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    let world = world().await;
    let selectors = json!([{"matchLabels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}}]);
    let gone = json!([{"apiVersion": "v1", "kind": "Node", "name": "gone", "uid": "1"}]);
    for role in [
        json!({"metadata": {"name": "a"}}),
        json!({"metadata": {"name": "a?b"}, "aggregationRule": {"clusterRoleSelectors": selectors}}),
        json!({"metadata": {"name": "a #b", "ownerReferences": gone}}),
    ] {
        world.api.create(ROLES, &role).await.unwrap();
    }
    world
        .until("one is filled, one collected", async |world| {
            let filled = world.find(STORAGE, "", "a?b").await.unwrap();
            filled["rules"][0].is_object() && world.find(STORAGE, "", "a #b").await.is_none()
        })
        .await;
    assert!(world.find(STORAGE, "", "a").await.unwrap()["rules"][0].is_null());
    world.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_namespace_says_what_admission_keeps_and_deletes_the_rest() {
    const SHOP: &str = "/api/v1/namespaces/shop";
    let world = world().await;
    world.namespace("shop").await;
    world.config_map("shop", "kept", json!({})).await;
    let secret = json!({"metadata": {"name": "a"}});
    world
        .api
        .create(&format!("{SHOP}/secrets"), &secret)
        .await
        .unwrap();
    world.refuse("DELETE", "configmaps").await;
    world.api.delete(SHOP, &json!({})).await.unwrap();
    world
        .until("the condition", async |world| {
            let namespace = world.api.get(SHOP).await.unwrap().to_string();
            namespace.contains("configmaps: refused with status 403")
        })
        .await;
    assert_eq!(world.find("secrets", "shop", "a").await, None);
    world.api.delete(REFUSAL, &json!({})).await.unwrap();
    world
        .until("its end", async |world| world.api.get(SHOP).await.is_err())
        .await;
    world.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_default_account_that_admission_refuses_is_not_given_up() {
    let world = world().await;
    world.refuse("CREATE", "serviceaccounts").await;
    world.namespace("shop").await;
    let controller = accounts::Accounts::new(&world.server, world.api.clone(), None);
    let key = smol_str::SmolStr::new("shop");
    let looked = controller.look(&key, &mut Vec::new()).await;
    assert_eq!(looked.map_err(|error| error.code), Err(403));
    world.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_starts_though_admission_refuses_the_status_of_a_flow_schema() {
    const SCHEMAS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas";
    let world = world().await;
    world.refuse("UPDATE", "flowschemas/status").await;
    let schema = json!({"metadata": {"name": "a"}, "spec": {"priorityLevelConfiguration": {"name": "none"}}});
    world.api.create(SCHEMAS, &schema).await.unwrap();
    let world = world_on(world.end().await).await;
    world.api.delete(REFUSAL, &json!({})).await.unwrap();
    world
        .until("the condition", async |world| {
            let schema = world.api.get(&format!("{SCHEMAS}/a")).await.unwrap();
            schema["status"]["conditions"][0]["type"] == "Dangling"
        })
        .await;
    world.end().await;
}

#[tokio::test(start_paused = true)]
async fn the_collector_hears_of_the_last_deletions_of_a_resource_that_is_retired() {
    let (world, source) = (world().await, FakeSource::default());
    source.put("pots", &json!({"metadata": {"name": "owner", "uid": "1"}}));
    source.put(
        "pots",
        &json!({"metadata": {"name": "child", "ownerReferences": [{"uid": "1"}]}}),
    );
    let collector = Arc::new(garbage::Garbage::new(&world.server, world.api.clone()));
    let (sender, mut wanted) = mpsc::channel(WAITING);
    let retired = CancellationToken::new();
    tokio::spawn(feed(
        Arc::new(source.clone()),
        Resource::from("pots"),
        Observer::new(collector, sender),
        retired.clone(),
        CancellationToken::new(),
    ));
    for why in ["it is listed", "the list is over"] {
        assert_eq!(wanted.recv().await.unwrap().name, "child", "{why}");
    }
    source.remove("pots", "", "owner");
    retired.cancel();
    assert_eq!(wanted.recv().await.unwrap().name, "child");
    assert_eq!(wanted.recv().await, None);
    world.end().await;
}

#[tokio::test(start_paused = true)]
async fn an_escalation_is_refused_before_it_is_validated() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let world = world().await;
    let role = |name: &str, resource: &str| {
        let rule = json!({"apiGroups": ["*"], "resources": [resource], "verbs": ["create", "update"]});
        json!({"metadata": {"name": name}, "rules": [rule]})
    };
    let binding = json!({
        "metadata": {"name": "ann"}, "subjects": [{"kind": "User", "name": "ann"}],
        "roleRef": {"kind": "ClusterRole", "name": "held"},
    });
    for (plural, object) in [
        ("clusterroles", role("held", "clusterroles")),
        ("clusterroles", role("other", "pods")),
        ("clusterrolebindings", binding),
    ] {
        world
            .api
            .create(&format!("{RBAC}/{plural}"), &object)
            .await
            .unwrap();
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
        let request = request.body(rest::Body::from(object.to_string())).unwrap();
        let ann = rest::Caller::User(rest::UserInfo::new("ann", &[]));
        let answer = world.server.handle(request, ann).await;
        assert_eq!(answer.status().as_u16(), code, "{method} {object}");
    }
    world.end().await;
}

#[tokio::test(start_paused = true)]
async fn escalate_on_a_name_counts_only_where_the_path_has_that_name() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let world = world().await;
    let held = json!({"metadata": {"name": "ann"}, "rules": [
        {"apiGroups": ["*"], "resources": ["*"], "verbs": ["create", "update", "patch"]},
        {"apiGroups": ["*"], "resources": ["*"], "verbs": ["escalate"], "resourceNames": ["a", "b"]},
    ]});
    let binding = json!({
        "metadata": {"name": "ann"}, "subjects": [{"kind": "User", "name": "ann"}],
        "roleRef": {"kind": "ClusterRole", "name": "ann"},
    });
    for (plural, object) in [("clusterroles", held), ("clusterrolebindings", binding)] {
        let path = format!("{RBAC}/{plural}");
        world.api.create(&path, &object).await.unwrap();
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
            let request = request.body(rest::Body::from(role.to_string())).unwrap();
            let ann = rest::Caller::User(rest::UserInfo::new("ann", &[]));
            let answer = world.server.handle(request, ann).await;
            assert_eq!(answer.status().as_u16(), code, "{method} {collection}{path}");
        }
    }
    world.end().await;
}
