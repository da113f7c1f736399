//! Who may write which templates, under the shipped roles.

use std::sync::Arc;

use clock::Env;
use fleet_api::install::HubClusterOptions;
use fleet_api::teams::{LABEL, TEAMS};
use fleet_api::{apps, kubernetes};
use hub::shadow::endpoint_path;
use kube_http::UserInfo;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::{DEPLOYMENTS, Fixture, SHADOW, deployment};

const RBAC: &str = "rbac.authorization.k8s.io";
const NO_CREATE: &str = "needs the permission to create";
const FOREIGN: &str = "feed of a Subscription outside Team \"shop\"";

fn binding(user: &str, kind: &str, role: &str) -> Value {
    json!({
        "metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
        "roleRef": {"apiGroup": RBAC, "kind": kind, "name": role},
    })
}

pub(super) fn unvalidated(mut object: Value) -> Value {
    meta::set_annotation(&mut object, fleet_api::annotations::SKIP_VALIDATING, "true");
    object
}

impl Fixture {
    /// `ann` has a member's role in the Teams `shop` and `lab`, in the frozen namespace `left`, and in `plain`.
    pub(super) async fn with_teams() -> Self {
        let this = Self::start_with(Env::system(), None, |store| {
            Arc::new(apiserver::authz::Rbac::new(store.clone()))
        })
        .await;
        for role in fleet_api::install::roles(&HubClusterOptions::default()) {
            if role["kind"] == "ClusterRole" {
                this.put(&kubernetes::CLUSTER_ROLES, None, role).await;
            }
        }
        for (name, team) in [
            ("shop", Some("shop")),
            ("lab", Some("lab")),
            ("left", Some("shop")),
            ("plain", None),
        ] {
            let labels = team.map(|team| json!({LABEL: team}));
            this.put(
                &kubernetes::NAMESPACES,
                None,
                json!({"metadata": {"name": name, "labels": labels}}),
            )
            .await;
            let member = binding("ann", "ClusterRole", "tombolo:team-member");
            this.put(&kubernetes::ROLE_BINDINGS, Some(name), member).await;
        }
        for (name, role) in [("shop", None), ("lab", Some("admin"))] {
            let spec = json!({"namespaces": [name], "clusterSelector": {}, "memberRole": role});
            this.put(&TEAMS, None, json!({"metadata": {"name": name}, "spec": spec}))
                .await;
        }
        for (user, role) in [
            ("admin", "tombolo:fleet-admin"),
            ("operator", "tombolo:fleet-operator"),
            ("ann", "clusternet:system:templates-endpoint"),
        ] {
            this.put(
                &kubernetes::CLUSTER_ROLE_BINDINGS,
                None,
                binding(user, "ClusterRole", role),
            )
            .await;
        }
        this
    }

    pub(super) async fn put(&self, resource: &ApiResource, namespace: Option<&str>, mut object: Value) {
        object["apiVersion"] = json!(resource.api_version());
        object["kind"] = json!(resource.kind);
        self.client
            .create(resource, namespace, &object)
            .await
            .expect("a valid object");
    }

    async fn subscribe_to_web(&self, namespace: &str) {
        let subscription = json!({"metadata": {"name": "app"}, "spec": {
            "subscribers": [{"clusterAffinity": {}}],
            "feeds": [{"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web"}],
        }});
        self.put(&apps::SUBSCRIPTIONS, Some(namespace), subscription)
            .await;
    }

    /// Expects `allowed`, or a part of the refusal.
    pub(super) async fn check(&self, user: &str, method: &str, path: &str, body: &Value, expected: &str) {
        let patch = (method == "PATCH").then_some(("content-type", "application/merge-patch+json"));
        let (status, reply) = self
            .request(UserInfo::new(user, &[]), method, path, patch.as_slice(), body)
            .await;
        let outcome = if status < 300 {
            "allowed"
        } else {
            machinery::json::text(&reply["message"])
        };
        assert!(
            outcome.contains(expected) && (status != 403 || !outcome.contains("skip-validating")),
            "{user} {method} {path} {body}: {outcome}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_team_or_the_verb_replaces_the_real_create() {
    let fixture = Fixture::with_teams().await;
    let mut invalid = deployment("web");
    invalid["spec"]["replicas"] = json!(-1);
    for (user, namespace, object, expected) in [
        ("ann", "shop", deployment("web"), "allowed"),
        ("ann", "shop", invalid.clone(), "spec.replicas"),
        ("ann", "shop", unvalidated(invalid), "allowed"),
        ("ann", "left", deployment("web"), NO_CREATE),
        ("ann", "plain", unvalidated(deployment("web")), NO_CREATE),
        ("admin", "plain", deployment("web"), "allowed"),
    ] {
        let path = format!("{SHADOW}/namespaces/{namespace}/deployments?dryRun=All");
        fixture.check(user, "POST", &path, &object, expected).await;
    }
}

#[tokio::test(start_paused = true)]
async fn skip_validating_alone_does_not_allow_a_binding() {
    let fixture = Fixture::with_teams().await;
    let author = json!({"metadata": {"name": "author"}, "rules": [
        {"apiGroups": ["shadow", RBAC], "resources": ["rolebindings"], "verbs": ["create"]},
    ]});
    fixture.put(&kubernetes::CLUSTER_ROLES, None, author).await;
    fixture
        .put(
            &kubernetes::CLUSTER_ROLE_BINDINGS,
            None,
            binding("bob", "ClusterRole", "author"),
        )
        .await;
    for (user, namespace, kind, role, expected) in [
        (
            "ann",
            "shop",
            "Role",
            "own",
            "Team \"shop\" has the memberRole \"edit\"",
        ),
        ("ann", "lab", "Role", "own", "allowed"),
        ("ann", "lab", "ClusterRole", "view", "allowed"),
        ("ann", "lab", "ClusterRole", "admin", "allowed"),
        ("ann", "lab", "ClusterRole", "cluster-admin", "may not bind"),
        ("bob", "plain", "ClusterRole", "author", "allowed"),
        (
            "bob",
            "plain",
            "ClusterRole",
            "tombolo:fleet-admin",
            "not currently held",
        ),
        ("admin", "shop", "ClusterRole", "cluster-admin", "allowed"),
    ] {
        let mut object = unvalidated(binding(user, kind, role));
        object["apiVersion"] = json!(format!("{RBAC}/v1"));
        object["kind"] = json!("RoleBinding");
        let path = format!("{SHADOW}/namespaces/{namespace}/rolebindings?dryRun=All");
        fixture.check(user, "POST", &path, &object, expected).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_cannot_write_the_feed_of_an_unconfined_subscription() {
    let fixture = Fixture::with_teams().await;
    fixture.subscribe_to_web("default").await;
    let (shadow, web) = (format!("{SHADOW}{DEPLOYMENTS}"), deployment("web"));
    fixture.check("ann", "POST", &shadow, &web, FOREIGN).await;
    fixture.check("admin", "POST", &shadow, &web, "allowed").await;
    let replicas = json!({"spec": {"replicas": 2}});
    for root in [
        &shadow,
        &format!("{}/apis/apps/v1{DEPLOYMENTS}", endpoint_path(None)),
    ] {
        for (method, rest, body) in [
            ("PUT", "/web", &unvalidated(web.clone())),
            ("PATCH", "/web", &replicas),
            ("PATCH", "/web/scale", &replicas),
            ("DELETE", "/web", &Value::Null),
        ] {
            fixture
                .check("ann", method, &format!("{root}{rest}"), body, FOREIGN)
                .await;
        }
    }
    fixture
        .check(
            "operator",
            "PATCH",
            &format!("{shadow}/web/scale"),
            &replicas,
            "allowed",
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn another_teams_subscription_does_not_block_a_template() {
    let fixture = Fixture::with_teams().await;
    fixture.subscribe_to_web("shop").await;
    fixture.subscribe_to_web("lab").await;
    let root = format!(
        "{}/apis/apps/v1{DEPLOYMENTS}",
        endpoint_path(Some(("shop", "app")))
    );
    for (method, rest, body) in [
        ("POST", "", deployment("web")),
        ("PATCH", "/web/scale", json!({"spec": {"replicas": 2}})),
        ("DELETE", "/web", Value::Null),
    ] {
        fixture
            .check("ann", method, &format!("{root}{rest}"), &body, "allowed")
            .await;
    }
    fixture
        .check(
            "ann",
            "GET",
            &format!("{SHADOW}{DEPLOYMENTS}/web"),
            &Value::Null,
            "not found",
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_member_learns_nothing_of_other_namespaces() {
    let fixture = Fixture::with_teams().await;
    let other = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "other"}});
    fixture
        .check(
            "admin",
            "POST",
            &format!("{SHADOW}/namespaces"),
            &other,
            "allowed",
        )
        .await;
    for root in [SHADOW.to_owned(), format!("{}/api/v1", endpoint_path(None))] {
        for (rest, expected) in [
            ("secrets", "forbidden"),
            ("namespaces/other", "forbidden"),
            ("namespaces/shop/namespaces", "not found"),
            ("namespaces/shop/namespaces/other", "not found"),
        ] {
            fixture
                .check("ann", "GET", &format!("{root}/{rest}"), &Value::Null, expected)
                .await;
        }
    }
    let missing = format!(
        "{}/apis/apps/v1{DEPLOYMENTS}",
        endpoint_path(Some(("other", "app")))
    );
    fixture
        .check("ann", "POST", &missing, &deployment("web"), "cannot patch")
        .await;
}
