//! Which member clusters are asked about a template that the hub's rules refuse, as whom, and how often.

use std::convert::Infallible;
use std::sync::Mutex;

use clock::MutexExt as _;
use fleet_api::clusters::MANAGED_CLUSTERS;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use k8s_client::{Patch, query_string};
use machinery::ApiError;
use tunnel::client::{self, ClientConfig};
use tunnel::{BoxIo, Dialer, DialerError};

use super::teams::unvalidated;
use super::*;

const WAY_OUT: &str = "skip-validating";

/// An API server with the kind `Future.batch` and no namespace `plain`. It answers a create by its minor version and the object's
/// name, and records it.
#[derive(Clone)]
struct Member(Arc<Mutex<Vec<String>>>, u8);

impl Member {
    async fn answer(&self, request: Request<Incoming>) -> Result<Value, ApiError> {
        let (parts, body) = request.into_parts();
        match parts.uri.path() {
            "/api" => return Ok(json!({"kind": "APIGroupDiscoveryList", "items": []})),
            "/apis" => {
                let future = json!({"resource": "futures", "scope": "Cluster", "verbs": ["create", "get"], "responseKind": {"kind": "Future"}});
                let batch = json!({"metadata": {"name": "batch"}, "versions": [{"version": "v2", "resources": [future]}]});
                return Ok(json!({"kind": "APIGroupDiscoveryList", "items": [batch]}));
            }
            "/apis/authentication.k8s.io/v1/selfsubjectreviews" => {
                let user = parts.headers["impersonate-user"].to_str().expect("text");
                return Ok(json!({"status": {"userInfo": {"username": user}}}));
            }
            _ => assert_eq!(parts.uri.query(), Some("dryRun=All&fieldValidation=Strict")),
        }
        let object: Value =
            serde_json::from_slice(&body.collect().await.expect("a body").to_bytes()).expect("JSON");
        let user = parts
            .headers
            .get("impersonate-user")
            .map_or("deployer", |it| it.to_str().expect("text"));
        self.0
            .locked()
            .push(format!("{user} in {}", meta::namespace(&object)));
        match (meta::namespace(&object), meta::name(&object)) {
            ("plain", _) => Err(ApiError::not_found("", "namespaces", "plain")),
            (_, "scaled-to-zero") if self.1 == 33 => Ok(object),
            _ if self.1 <= 34 => Err(ApiError::bad_request("unknown field")),
            (_, "typo") => Err(ApiError::bad_request("unknown field")),
            (_, "forbidden") => Err(ApiError::new(machinery::Reason::Forbidden, "no")),
            (_, "gated") => Ok(deployment("gated")),
            (_, "slow") => std::future::pending().await,
            _ => Ok(object),
        }
    }

    fn take_requests(&self) -> String {
        std::mem::take(&mut *self.0.locked()).join(", ")
    }
}

impl Dialer for Member {
    fn dial(&self, _: &str, _: &str) -> BoxFuture<'static, Result<BoxIo, DialerError>> {
        let ((local, remote), member) = (tokio::io::duplex(64 << 10), self.clone());
        let service = hyper::service::service_fn(move |request| {
            let member = member.clone();
            async move {
                Ok::<_, Infallible>(match member.answer(request).await {
                    Ok(value) => kube_http::respond::json(http::StatusCode::OK, &value),
                    Err(error) => kube_http::respond::error(&error, kube_http::negotiate::Encoding::Json),
                })
            }
        });
        tokio::spawn(
            hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(remote), service),
        );
        Box::pin(async move { Ok(Box::new(local) as BoxIo) })
    }
}

impl Fixture {
    /// Joins a cluster with the label `minor`.
    async fn join(&self, minor: u8) -> Member {
        let (name, id) = (
            format!("v{minor}"),
            format!("00000000-0000-4000-8000-0000000000{minor}"),
        );
        let labels = json!({labels::CLUSTER_ID: id, labels::CREATED_BY: labels::CREATED_BY_AGENT, "minor": minor.to_string()});
        let metadata = json!({"name": name, "labels": labels});
        self.put(&kubernetes::NAMESPACES, None, json!({"metadata": metadata}))
            .await;
        let secret = json!({"metadata": {"name": fleet_api::names::CHILD_DEPLOYER_SECRET}, "stringData": {"ca.crt": "ca", "token": "t"}});
        self.put(&kubernetes::SECRETS, Some(&name), secret).await;
        let cluster = json!({"metadata": metadata, "spec": {"clusterId": id, "syncMode": "Pull"}});
        self.put(&MANAGED_CLUSTERS, Some(&name), cluster).await;
        let ready = json!({"type": "Ready", "status": "True", "reason": "Up", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let status = json!({"status": {
            "k8sVersion": format!("v1.{minor}.0"), "apiserverURL": "http://api", "features": ["teams"], "conditions": [ready],
        }});
        let patched = self
            .client
            .patch(
                &MANAGED_CLUSTERS,
                Some(&name),
                &name,
                Some("status"),
                Patch::Merge,
                &status,
            )
            .await;
        patched.expect("a valid status");
        let config = ClientConfig::new(
            format!("https://hub/apis/proxies.clusternet.io/v1alpha1/sockets/{id}"),
            &id,
        );
        let (hub, member) = (
            Arc::new(crate::proxy::ToHub(self.hub.clone())),
            Member(Arc::default(), minor),
        );
        tokio::spawn(client::run(
            config,
            hub,
            Arc::new(member.clone()),
            Env::system(),
            CancellationToken::new(),
        ));
        // Time is paused, so everything else runs first.
        tokio::time::sleep(Duration::from_secs(5)).await;
        member
    }
}

/// Returns the query of a dry run for a Subscription in `namespace`.
fn planned(namespace: &str, selector: &Value) -> String {
    let subscription = json!({"metadata": {"namespace": namespace, "name": "app"}, "spec": {"subscribers": [{"clusterAffinity": selector}]}});
    let (key, value) = hub::shadow::planned_parameter(&subscription);
    query_string(&[(key, &value), ("dryRun", "All"), ("fieldValidation", "Strict")])
}

fn newer(name: &str) -> Value {
    let mut object = deployment(name);
    object["spec"]["future"] = json!([{"name": "a"}, {"name": "b"}]);
    object
}

#[tokio::test(start_paused = true)]
async fn a_selected_newer_cluster_decides_once_with_the_identity_that_applies() {
    let fixture = Fixture::with_teams().await;
    let (_, new) = (fixture.join(34).await, fixture.join(37).await);
    let (all, older) = (json!({}), json!({"matchLabels": {"minor": "34"}}));
    let narrow = json!({"spec": {"clusterSelector": older}});
    fixture
        .client
        .patch(&fleet_api::teams::TEAMS, None, "lab", None, Patch::Merge, &narrow)
        .await
        .unwrap();
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "future": 1});
    let (deployer, team) = (
        "deployer in shop",
        "system:serviceaccount:tombolo-teams:shop in shop",
    );
    for ([user, home, namespace], selector, object, expected, requests) in [
        (
            ["admin", "default", "shop"],
            &all,
            deployment("web"),
            "allowed",
            "",
        ),
        (
            ["admin", "default", "shop"],
            &all,
            newer("web"),
            "allowed",
            deployer,
        ),
        (["admin", "default", "shop"], &all, newer("web"), "allowed", ""),
        (["admin", "default", "shop"], &older, newer("web"), WAY_OUT, ""),
        (["admin", "default", "shop"], &all, secret, WAY_OUT, ""),
        (
            ["admin", "default", "shop"],
            &all,
            newer("typo"),
            "\"v37\" (Kubernetes 1.37) refuses it",
            deployer,
        ),
        (
            ["admin", "default", "shop"],
            &all,
            newer("typo"),
            "refuses it",
            "",
        ),
        (
            ["admin", "default", "shop"],
            &all,
            newer("forbidden"),
            WAY_OUT,
            deployer,
        ),
        (
            ["admin", "default", "shop"],
            &all,
            newer("forbidden"),
            WAY_OUT,
            deployer,
        ),
        (
            ["admin", "default", "shop"],
            &all,
            newer("slow"),
            "timed out",
            deployer,
        ),
        (
            ["admin", "default", "plain"],
            &all,
            newer("web"),
            "allowed",
            "deployer in plain, deployer in default",
        ),
        (["admin", "left", "left"], &all, newer("web"), WAY_OUT, ""),
        (["ann", "shop", "shop"], &all, newer("web"), "allowed", team),
        (["ann", "lab", "lab"], &all, newer("web"), WAY_OUT, ""),
        (["ann", "shop", "lab"], &all, newer("web"), WAY_OUT, ""),
        (["ann", "default", "shop"], &all, newer("web"), WAY_OUT, ""),
        (
            ["ann", "plain", "plain"],
            &all,
            newer("web"),
            "needs the permission to create",
            "",
        ),
    ] {
        let path = format!(
            "{SHADOW}/namespaces/{namespace}/{}s{}",
            meta::kind(&object).to_lowercase(),
            planned(home, selector)
        );
        fixture.check(user, "POST", &path, &object, expected).await;
        assert_eq!(new.take_requests(), requests, "{user} {path} {object}");
    }
}

#[tokio::test(start_paused = true)]
async fn any_selected_cluster_may_have_the_feature_gate() {
    let fixture = Fixture::with_teams().await;
    let (gated, _) = (fixture.join(33).await, fixture.join(34).await);
    let (all, other) = (json!({}), json!({"matchLabels": {"minor": "34"}}));
    for (selector, object, expected, requests) in [
        (&all, deployment("web"), "allowed", ""),
        (&other, newer("scaled-to-zero"), WAY_OUT, ""),
        (&all, newer("scaled-to-zero"), "allowed", "deployer in shop"),
        (&other, newer("scaled-to-zero"), WAY_OUT, ""),
        (&all, newer("typo"), WAY_OUT, "deployer in shop"),
        (&all, newer("typo"), WAY_OUT, ""),
    ] {
        let path = format!("{SHADOW}{DEPLOYMENTS}{}", planned("default", selector));
        fixture.check("admin", "POST", &path, &object, expected).await;
        assert_eq!(gated.take_requests(), requests, "{selector} {object}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_kind_is_stored_for_the_clusters_that_serve_it() {
    let fixture = Fixture::with_teams().await;
    fixture.join(37).await;
    let (all, older) = (json!({}), json!({"matchLabels": {"minor": "34"}}));
    let future = json!({"apiVersion": "batch/v2", "kind": "Future", "metadata": {"name": "f"}});
    for (selector, expected) in [(&all, "allowed"), (&older, WAY_OUT)] {
        let path = format!("{SHADOW}/futures{}", planned("default", selector));
        fixture.check("admin", "POST", &path, &future, expected).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_field_that_the_cluster_drops_is_refused() {
    let fixture = Fixture::with_teams().await;
    fixture.join(37).await;
    let path = format!("{SHADOW}{DEPLOYMENTS}{}", planned("default", &json!({})));
    fixture
        .check("admin", "POST", &path, &newer("gated"), "would drop spec.future")
        .await;
}

#[tokio::test(start_paused = true)]
async fn skip_validating_stores_any_kind() {
    let fixture = Fixture::start().await;
    for (api_version, group) in [
        ("v1", ""),
        ("apps/v1", "apps"),
        ("storage.k8s.io/v1", "storage.k8s.io"),
        ("new/v1", "new"),
    ] {
        let object =
            json!({"apiVersion": api_version, "kind": "Future", "metadata": {"name": "f"}, "spec": {"a": 1}});
        let path = format!("/namespaces/shop/futures.{group}");
        assert_eq!(fixture.send("POST", &path, &[], &object).await.0, 404, "{path}");
        fixture.create(&path, &unvalidated(object)).await;
        let (_, stored) = fixture.send("GET", &format!("{path}/f"), &[], &Value::Null).await;
        assert_eq!(
            (meta::api_version(&stored), &stored["spec"]["a"]),
            (api_version, &json!(1)),
            "{stored}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn clients_of_a_newer_kubernetes_lose_no_field() {
    let fixture = Fixture::start().await;
    let mut object = unvalidated(newer("web"));
    fixture.create(DEPLOYMENTS, &object).await;
    object["spec"]["future"][1]["value"] = json!(2);
    let patch = json!({
        "metadata": {"annotations": {fleet_api::annotations::KUBECTL_LAST_APPLIED: object.to_string()}},
        "spec": {"future": [{"name": "b", "value": 2}]},
    });
    let headers = [
        ("user-agent", "kubectl/v1.37.2"),
        ("content-type", "application/strategic-merge-patch+json"),
        ("accept", "application/vnd.kubernetes.protobuf,application/json"),
    ];
    let path = format!(
        "{}/apis/apps/v1{DEPLOYMENTS}/web",
        hub::shadow::endpoint_path(None)
    );
    let (_, reply) = fixture
        .request(UserInfo::new("jane", &[]), "PATCH", &path, &headers, &patch)
        .await;
    assert_eq!(
        (&reply["spec"]["future"], &reply["spec"]["replicas"]),
        (&object["spec"]["future"], &json!(1)),
        "{reply}"
    );
}
