//! Tests the templates endpoint: what a scope shows and changes, and whose permissions apply.

use apiserver::authz::{AllowAll, Authorizer, RoleRef, Rule};
use futures::future::BoxFuture;
use hub::shadow::endpoint_path;
use kube_http::authz::{Attributes, Decision};
use machinery::ApiError;

use super::*;

const CONFIG_MAPS: &str = "/api/v1/namespaces/shop/configmaps";
const CONFIG_MAP: &str = "/api/v1/namespaces/shop/configmaps/m";
const MERGE: [(&str, &str); 1] = [("content-type", "application/merge-patch+json")];

fn config_map(value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"k": value}})
}

impl Fixture {
    async fn with_subscriptions(self, names: &[&str]) -> Self {
        for name in names {
            let subscription = json!({
                "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Subscription", "metadata": {"name": name},
                "spec": {"subscribers": [{"clusterAffinity": {}}], "feeds": []},
            });
            self.client
                .create(&apps::SUBSCRIPTIONS, Some("default"), &subscription)
                .await
                .expect("a valid Subscription");
        }
        self
    }

    /// Sends `METHOD PATH` through a Subscription's scope, or unscoped if `scope` is empty.
    async fn send_scoped(
        &self,
        scope: &str,
        request: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> (u16, Value) {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let root = endpoint_path((!scope.is_empty()).then_some(("default", scope)));
        let user = UserInfo::new("jane", &[]);
        self.request(user, method, &format!("{root}{path}"), headers, body)
            .await
    }

    async fn status(&self, scope: &str, method: &str, path: &str, body: &Value) -> u16 {
        let headers: &[_] = if method == "PATCH" { &MERGE } else { &[] };
        self.send_scoped(scope, &format!("{method} {path}"), headers, body)
            .await
            .0
    }

    async fn feeds(&self, name: &str) -> Vec<String> {
        let subscription = self.client.get(&apps::SUBSCRIPTIONS, Some("default"), name).await;
        let feeds = fleet_api::feed::Feed::all_from_spec(&subscription.expect("a Subscription"));
        feeds.into_iter().map(|feed| feed.name).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_scope_changes_nothing_that_another_subscription_delivers() {
    let fixture = Fixture::start().await.with_subscriptions(&["a", "b"]).await;
    let (none, edit) = (Value::Null, json!({"data": {"k": "2"}}));
    assert_eq!(
        fixture.status("a", "POST", CONFIG_MAPS, &config_map("1")).await,
        201
    );
    assert_eq!(
        fixture.status("a", "POST", CONFIG_MAPS, &config_map("1")).await,
        409
    );
    for (method, body) in [
        ("GET", &none),
        ("PATCH", &edit),
        ("PUT", &config_map("2")),
        ("DELETE", &none),
    ] {
        assert_eq!(
            fixture.status("b", method, CONFIG_MAP, body).await,
            404,
            "{method}"
        );
    }
    assert_eq!(
        fixture
            .send_scoped("b", &format!("GET {CONFIG_MAPS}"), &[], &none)
            .await
            .1["items"],
        json!([])
    );
    assert_eq!(fixture.status("b", "DELETE", CONFIG_MAPS, &none).await, 200);
    assert_eq!(
        fixture.status("b", "POST", CONFIG_MAPS, &config_map("2")).await,
        409
    );
    let apply = format!("PATCH {CONFIG_MAP}?fieldManager=x&force=true");
    assert_eq!(
        fixture.send_scoped("b", &apply, &APPLY, &config_map("2")).await.0,
        409
    );
    assert!(fixture.feeds("b").await.is_empty());

    assert_eq!(
        fixture.status("b", "POST", CONFIG_MAPS, &config_map("1")).await,
        201,
        "equal content is shared"
    );
    assert_eq!(fixture.status("b", "PATCH", CONFIG_MAP, &edit).await, 409);
    assert_eq!(fixture.status("a", "DELETE", CONFIG_MAP, &none).await, 200);
    assert_eq!(
        (fixture.feeds("a").await.len(), fixture.feeds("b").await.len()),
        (0, 1)
    );
    assert_eq!(fixture.status("a", "GET", CONFIG_MAP, &none).await, 404);
    assert_eq!(fixture.status("b", "PATCH", CONFIG_MAP, &edit).await, 200);
    assert_eq!(fixture.status("b", "DELETE", CONFIG_MAP, &none).await, 200);
    assert_eq!(fixture.status("", "GET", CONFIG_MAP, &none).await, 404);
}

#[tokio::test(start_paused = true)]
async fn only_real_writes_of_deliverable_objects_change_feeds() {
    let fixture = Fixture::start().await.with_subscriptions(&["a"]).await;
    assert_eq!(
        fixture
            .status("missing", "POST", CONFIG_MAPS, &config_map("1"))
            .await,
        400
    );
    assert_eq!(
        fixture
            .status(
                "a",
                "POST",
                &format!("{CONFIG_MAPS}?dryRun=All"),
                &config_map("1")
            )
            .await,
        201
    );
    for metadata in [
        json!({"name": "sh.helm.release.v1.web.v1"}),
        json!({"name": "set", "labels": {"applyset.kubernetes.io/id": "x"}}),
    ] {
        for plural in ["secrets", "configmaps"] {
            let path = format!("/api/v1/namespaces/shop/{plural}");
            assert_eq!(
                fixture
                    .status("a", "POST", &path, &json!({"metadata": metadata}))
                    .await,
                201
            );
            let path = format!("{path}/{}", metadata["name"].as_str().unwrap());
            assert_eq!(fixture.status("a", "GET", &path, &Value::Null).await, 200);
        }
    }
    assert!(fixture.feeds("a").await.is_empty());
    assert_eq!(
        fixture.status("a", "POST", CONFIG_MAPS, &config_map("1")).await,
        201
    );
    assert_eq!(
        fixture
            .status("a", "DELETE", &format!("{CONFIG_MAP}?dryRun=All"), &Value::Null)
            .await,
        200
    );
    assert_eq!(
        fixture
            .status(
                "a",
                "DELETE",
                CONFIG_MAP,
                &json!({"preconditions": {"uid": "other"}})
            )
            .await,
        409
    );
    assert_eq!(fixture.feeds("a").await, ["m"]);
}

#[tokio::test(start_paused = true)]
async fn applying_again_restores_a_lost_feed() {
    let fixture = Fixture::start().await.with_subscriptions(&["a"]).await;
    assert_eq!(
        fixture.status("a", "POST", CONFIG_MAPS, &config_map("1")).await,
        201
    );
    let path = "/apis/apps.clusternet.io/v1alpha1/namespaces/default/subscriptions/a";
    assert_eq!(
        fixture
            .status("a", "PATCH", path, &json!({"spec": {"feeds": []}}))
            .await,
        200
    );
    assert_eq!(fixture.status("a", "GET", CONFIG_MAP, &Value::Null).await, 404);
    assert_eq!(
        fixture.status("a", "POST", CONFIG_MAPS, &config_map("2")).await,
        201
    );
    assert_eq!(fixture.feeds("a").await, ["m"]);
    assert_eq!(
        fixture.manifest("configmaps.shop.m").await["template"]["data"]["k"],
        "2"
    );
}

#[tokio::test(start_paused = true)]
async fn defaults_that_a_typed_client_sends_back_are_not_stored() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let (path, typed) = (
        "/apis/apps/v1/namespaces/shop/deployments/web",
        [("accept", "application/json, */*")],
    );
    let (_, mut shown) = fixture
        .send_scoped("", &format!("GET {path}"), &typed, &Value::Null)
        .await;
    assert_eq!(shown["spec"]["replicas"], 1);
    shown["spec"]["paused"] = json!(true);
    assert_eq!(
        fixture
            .send_scoped("", &format!("PUT {path}"), &typed, &shown)
            .await
            .0,
        200
    );
    let mut expected = deployment("web")["spec"].clone();
    expected["paused"] = json!(true);
    assert_eq!(
        fixture.manifest("deployments.shop.web").await["template"]["spec"],
        expected
    );
}

#[tokio::test(start_paused = true)]
async fn field_selectors_are_those_of_the_kind() {
    let fixture = Fixture::start().await;
    let secrets = "/api/v1/namespaces/shop/secrets";
    for name in ["a", "b"] {
        let secret = json!({"metadata": {"name": name}, "type": format!("example.com/{name}")});
        assert_eq!(fixture.status("", "POST", secrets, &secret).await, 201);
    }
    for (selector, name) in [("type=example.com/a", "a"), ("type!=example.com/a", "b")] {
        let request = format!("GET {secrets}?fieldSelector={selector}");
        let (_, list) = fixture.send_scoped("", &request, &[], &Value::Null).await;
        let names: Vec<&str> = list["items"].as_array().unwrap().iter().map(meta::name).collect();
        assert_eq!(names, [name]);
    }
    assert_eq!(
        fixture
            .status("", "GET", &format!("{secrets}?fieldSelector=x=1"), &Value::Null)
            .await,
        400
    );
}

#[tokio::test(start_paused = true)]
async fn does_not_expose_other_paths() {
    let fixture = Fixture::start().await;
    for path in [
        "/metrics",
        "/openapi/v3/../../metrics",
        "/apis/shadow/v1alpha1/secrets",
        "/apis/proxies.clusternet.io/v1alpha1/sockets",
        "/apis/apps.clusternet.io/v1alpha1/namespaces/../subscriptions",
        "/apis/apps.clusternet.io/v1alpha1/globalizations/a/status/../..",
        "/apis/apps/v9/deployments",
    ] {
        assert_eq!(fixture.status("", "GET", path, &Value::Null).await, 404, "{path}");
    }
}

/// Identifies users by an extra, as Azure RBAC does.
#[derive(Debug)]
struct ExtraAuthorizer;

impl Authorizer for ExtraAuthorizer {
    fn authorize<'a>(
        &'a self,
        user: &'a UserInfo,
        _: &'a Attributes,
    ) -> BoxFuture<'a, Result<Decision, ApiError>> {
        let is_known = user.name != "jane" || user.extra.get("oid").is_some_and(|it| *it == ["1"]);
        Box::pin(async move {
            Ok(if is_known {
                Decision::allowed("")
            } else {
                Decision::no_opinion()
            })
        })
    }

    fn rules<'a>(
        &'a self,
        user: &'a UserInfo,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Rule>, ApiError>> {
        AllowAll.rules(user, namespace)
    }

    fn role<'a>(
        &'a self,
        role: &'a RoleRef,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Option<Vec<Rule>>, ApiError>> {
        AllowAll.role(role, namespace)
    }
}

#[tokio::test(start_paused = true)]
async fn impersonated_requests_carry_user_extras() {
    let fixture = Fixture::start_with(Env::system(), None, |_| Arc::new(ExtraAuthorizer)).await;
    let fixture = fixture.with_subscriptions(&["a"]).await;
    let mut jane = UserInfo::new("jane", &[]);
    jane.extra.insert("oid".into(), vec!["1".into()]);
    let path = format!("{}{CONFIG_MAPS}", endpoint_path(Some(("default", "a"))));
    let (status, created) = fixture.request(jane, "POST", &path, &[], &config_map("1")).await;
    assert_eq!(status, 201, "{created}");
    assert_eq!(fixture.feeds("a").await, ["m"]);
}

#[tokio::test(start_paused = true)]
async fn a_finished_helm_operation_requests_a_revision() {
    use fleet_api::revisions::{AUTHOR, FEATURE, Request};

    let fixture = Fixture::start().await.with_subscriptions(&["a", "old"]).await;
    let (client, namespace) = (&fixture.client, Some("default"));
    let mut announced = client.get(&apps::SUBSCRIPTIONS, namespace, "a").await.unwrap();
    meta::set_annotation(
        &mut announced,
        fleet_api::annotations::CONTROLLER_FEATURES,
        FEATURE,
    );
    client
        .replace(&apps::SUBSCRIPTIONS, namespace, "a", &announced)
        .await
        .unwrap();
    for (scope, name, status, is_requested) in [
        ("old", "sh.helm.release.v1.db.v1", "deployed", false),
        ("a", "ordinary", "deployed", false),
        ("a", "sh.helm.release.v1.web.v1", "pending-install", false),
        ("a", "sh.helm.release.v1.web.v2", "deployed", true),
    ] {
        let record = json!({"metadata": {"name": name, "labels": {"status": status}}});
        assert_eq!(fixture.status(scope, "POST", CONFIG_MAPS, &record).await, 201);
        let subscription = client.get(&apps::SUBSCRIPTIONS, namespace, scope).await.unwrap();
        assert_eq!(
            (
                Request::of(&subscription).is_some(),
                meta::annotation(&subscription, AUTHOR)
            ),
            (is_requested, is_requested.then_some("jane")),
            "{name}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn server_side_apply_refuses_unknown_fields_at_every_validation_level() {
    let fixture = Fixture::start().await.with_subscriptions(&["a"]).await;
    let widget = json!({"apiVersion": "example.io/v1", "kind": "Widget", "metadata": {"name": "m"}});
    for (path, mut object) in [
        (CONFIG_MAP, config_map("1")),
        ("/apis/example.io/v1/namespaces/shop/widgets/m", widget),
    ] {
        object["typo"] = json!(1);
        for level in ["", "&fieldValidation=Warn", "&fieldValidation=Ignore"] {
            let request = format!("PATCH {path}?fieldManager=flux{level}");
            let (status, reply) = fixture.send_scoped("a", &request, &APPLY, &object).await;
            assert!(
                status == 400 && reply.to_string().contains("typo"),
                "{request}: {reply}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn argo_cd_delivers_no_account_caches_no_manifest_and_can_parse_statuses() {
    let fixture = Fixture::start().await.with_subscriptions(&["a"]).await;
    let accounts = "/api/v1/namespaces/kube-system/serviceaccounts";
    let mut account = json!({"metadata": {"name": "argocd-manager"}});
    assert_eq!(fixture.status("a", "POST", accounts, &account).await, 400);
    assert!(fixture.feeds("a").await.is_empty());
    meta::set_annotation(&mut account, fleet_api::annotations::ALLOW_ARGOCD_MANAGER, "true");
    assert_eq!(fixture.status("a", "POST", accounts, &account).await, 201);

    let group = "/apis/apps.clusternet.io/v1alpha1";
    let (_, discovery) = fixture
        .send_scoped("a", &format!("GET {group}"), &[], &Value::Null)
        .await;
    for (plural, is_cached) in [("manifests", false), ("subscriptions", true)] {
        let entry = machinery::json::items(&discovery["resources"])
            .find(|it| it["name"] == plural)
            .unwrap();
        assert_eq!(entry["verbs"].to_string().contains("watch"), is_cached, "{entry}");
        assert_eq!(
            fixture
                .status("a", "GET", &format!("{group}/{plural}"), &Value::Null)
                .await,
            200
        );
    }

    assert_eq!(
        fixture.status("a", "POST", CONFIG_MAPS, &config_map("1")).await,
        201
    );
    for (client, has_status) in [("argocd-application-controller", false), ("kubectl", true)] {
        let request = format!("PATCH {CONFIG_MAP}?fieldManager={client}&dryRun=All");
        let dry_run = fixture
            .send_scoped("a", &request, &APPLY, &config_map("1"))
            .await
            .1;
        let list = fixture
            .send_scoped(
                "a",
                &format!("GET {CONFIG_MAPS}"),
                &[("user-agent", client)],
                &Value::Null,
            )
            .await
            .1;
        for object in [&dry_run, &list["items"][0]] {
            assert_eq!(
                (meta::name(object), object.get("status").is_some()),
                ("m", has_status),
                "{object}"
            );
        }
    }
}
