//! Tests the private copies of applications: when one is made, who sees it, and whose permissions apply.

use std::sync::atomic::{AtomicUsize, Ordering};

use apiserver::authz::{AllowAll, Authorizer, RoleRef, Rule};
use distribution::revision::{self, Content, Snapshot, record};
use fleet_api::annotations::{APPLIED_OBJECTS, CONTROLLER_FEATURES};
use fleet_api::copies;
use fleet_api::feed::Feed;
use fleet_api::resolver::{self, Resolver};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use http_body_util::{BodyStream, StreamBody};
use kube_http::authz::{Attributes, Decision, Target};
use machinery::ApiError;

use super::*;

const CONFIG_MAPS: &str = "/namespaces/shop/configmaps";
const CONFIG_MAP: &str = "/namespaces/shop/configmaps/m";
const MERGE: [(&str, &str); 1] = [("content-type", "application/merge-patch+json")];

fn config_map(data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "shop", "name": "m"}, "data": data})
}

impl Fixture {
    /// Sends a request for an application, or for none if that is empty. It may go on with other parameters.
    async fn send_for(&self, application: &str, method: &str, path: &str, body: &Value) -> (u16, Value) {
        self.send_by("jane", application, method, path, body).await
    }

    async fn send_by(
        &self,
        user: &str,
        application: &str,
        method: &str,
        path: &str,
        body: &Value,
    ) -> (u16, Value) {
        let query = if application.is_empty() {
            String::new()
        } else {
            format!("?subscription=default/{application}")
        };
        let headers: &[_] = if method == "PATCH" { &MERGE } else { &[] };
        self.send_as(user, method, &format!("{path}{query}"), headers, body)
            .await
    }

    /// Writes an application with one object as `apply` does: its Subscription, the object, and the feed.
    async fn deliver(&self, application: &str, path: &str, object: &Value) {
        let subscription = json!({
            "metadata": {"name": application, "annotations": {APPLIED_OBJECTS: "[]", CONTROLLER_FEATURES: resolver::FEATURE}},
            "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Subscription",
            "spec": {"subscribers": [{"clusterAffinity": {}}], "feeds": []},
        });
        self.client
            .create(&apps::SUBSCRIPTIONS, Some("default"), &subscription)
            .await
            .expect("a valid Subscription");
        let (status, created) = self.send_for(application, "POST", path, object).await;
        assert_eq!(status, 201, "{created}");
        self.set_feeds(application, &[Feed::from_object(object).to_value()])
            .await;
    }

    async fn set_feeds(&self, application: &str, feeds: &[Value]) {
        let patch = json!({"spec": {"feeds": feeds}});
        self.client
            .patch(
                &apps::SUBSCRIPTIONS,
                Some("default"),
                application,
                None,
                k8s_client::Patch::Merge,
                &patch,
            )
            .await
            .expect("valid feeds");
    }

    /// Returns the data that an application gets, which its list must have too.
    async fn data(&self, application: &str) -> Value {
        let object = self
            .send_for(application, "GET", CONFIG_MAP, &Value::Null)
            .await
            .1;
        let listed = self
            .send_for(application, "GET", CONFIG_MAPS, &Value::Null)
            .await
            .1;
        assert_eq!(listed["items"], json!([object]), "{application}");
        object["data"].clone()
    }

    async fn count_manifests(&self) -> usize {
        self.client
            .list_all(&apps::MANIFESTS, None, &ListOptions::default())
            .await
            .expect("a list")
            .items
            .len()
    }
}

#[tokio::test(start_paused = true)]
async fn equal_content_is_shared_until_either_application_changes_it() {
    let (old, new) = (json!({"k": "1"}), json!({"k": "2"}));
    for (writer, other) in [("prod", "staging"), ("staging", "prod")] {
        for method in ["PATCH", "PUT"] {
            let fixture = Fixture::start().await;
            for application in ["prod", "staging"] {
                fixture
                    .deliver(application, CONFIG_MAPS, &config_map(old.clone()))
                    .await;
            }
            assert_eq!(fixture.count_manifests().await, 1);
            let before = fixture.manifest("configmaps.shop.m").await;
            assert_eq!(
                fixture
                    .send_for(writer, method, CONFIG_MAP, &config_map(new.clone()))
                    .await
                    .0,
                200
            );
            assert_eq!(fixture.manifest("configmaps.shop.m").await, before);
            assert_eq!(
                [
                    fixture.data(writer).await,
                    fixture.data(other).await,
                    fixture.data("").await
                ],
                [&new, &old, &old].map(Value::clone)
            );

            // The other one is now alone with the shared template.
            assert_eq!(
                fixture
                    .send_for(other, method, CONFIG_MAP, &config_map(json!({"k": "3"})))
                    .await
                    .0,
                200
            );
            assert_eq!(
                (fixture.count_manifests().await, fixture.data(writer).await),
                (2, new.clone())
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_application_inherits_nothing_from_the_template_of_another() {
    let fixture = Fixture::start().await;
    fixture
        .deliver("prod", CONFIG_MAPS, &config_map(json!({"password": "p"})))
        .await;
    for method in ["GET", "PATCH", "PUT", "DELETE"] {
        let body = if method.starts_with('P') {
            config_map(json!({}))
        } else {
            Value::Null
        };
        assert_eq!(
            fixture.send_for("staging", method, CONFIG_MAP, &body).await.0,
            404,
            "{method}"
        );
    }
    let path = format!("{CONFIG_MAP}?subscription=default/staging&fieldManager=x&dryRun=All");
    let (status, applied) = fixture
        .send("PATCH", &path, &APPLY, &config_map(json!({"k": "1"})))
        .await;
    assert_eq!((status, &applied["data"]), (201, &json!({"k": "1"})));
    assert_eq!(meta::annotation(&applied, copies::OWNER), Some("default/staging"));
    assert_eq!(fixture.count_manifests().await, 1);
    assert_eq!(
        fixture.send_for("a/b", "GET", CONFIG_MAP, &Value::Null).await.0,
        400
    );
}

#[tokio::test(start_paused = true)]
async fn a_write_that_names_no_application_is_refused_only_while_a_copy_is_delivered() {
    let fixture = Fixture::start().await;
    fixture
        .deliver("prod", CONFIG_MAPS, &config_map(json!({"k": "1"})))
        .await;
    fixture
        .deliver("staging", CONFIG_MAPS, &config_map(json!({"k": "2"})))
        .await;
    // Paused time advances once the informers are idle.
    tokio::time::sleep(Duration::from_millis(1)).await;
    let edit = config_map(json!({"k": "3"}));
    for (method, body) in [("PATCH", &edit), ("PUT", &edit), ("DELETE", &Value::Null)] {
        let (status, error) = fixture.send_for("", method, CONFIG_MAP, body).await;
        assert_eq!(status, 400, "{method}");
        assert!(
            error["message"].as_str().unwrap().contains("\"default/staging\""),
            "{error}"
        );
    }
    fixture.set_feeds("staging", &[]).await;
    assert_eq!(
        fixture
            .send_for("staging", "DELETE", CONFIG_MAP, &Value::Null)
            .await
            .0,
        200
    );
    let staging = fixture
        .client
        .get(&apps::SUBSCRIPTIONS, Some("default"), "staging")
        .await
        .unwrap();
    assert!(!Resolver::new(&staging).owns_any());
    assert_eq!(fixture.data("prod").await, json!({"k": "1"}));
    assert_eq!(fixture.send_for("", "PATCH", CONFIG_MAP, &edit).await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn custom_objects_are_validated_against_their_applications_crd() {
    let fixture = Fixture::start().await;
    for (application, minimum) in [("prod", 5), ("staging", 1)] {
        let mut crd: Value =
            serde_json::from_str(&widget_crd().to_string().replace("example.io", "copies.example")).unwrap();
        crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["size"] =
            json!({"type": "integer", "minimum": minimum});
        fixture
            .deliver(application, "/customresourcedefinitions", &crd)
            .await;
    }
    let widget = json!({"apiVersion": "copies.example/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": {"size": 2}});
    for (application, status) in [("prod", 422), ("", 422), ("staging", 201)] {
        let reply = fixture
            .send_for(
                application,
                "POST",
                "/namespaces/shop/widgets.copies.example",
                &widget,
            )
            .await;
        assert_eq!(reply.0, status, "{application}: {}", reply.1);
    }
}

/// Lets the user `dev` do everything, except touch Subscriptions other than `staging`.
#[derive(Debug)]
struct OnlyStaging;

impl Authorizer for OnlyStaging {
    fn authorize<'a>(
        &'a self,
        user: &'a UserInfo,
        request: &'a Attributes,
    ) -> BoxFuture<'a, Result<Decision, ApiError>> {
        let is_allowed = user.name != "dev"
            || !matches!(&request.target, Target::Resource { resource, name, .. } if resource == "subscriptions" && name != "staging" || resource == "configmaps" && ["", "private"].contains(&name.as_str()) && request.verb == "get");
        Box::pin(async move {
            Ok(if is_allowed {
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
async fn a_user_of_one_application_reaches_no_content_of_another() {
    let fixture = Fixture::start_with(Env::system(), None, |_| Arc::new(OnlyStaging)).await;
    for application in ["prod", "canary", "staging"] {
        fixture
            .deliver(application, CONFIG_MAPS, &config_map(json!({"k": application})))
            .await;
    }
    let edit = config_map(json!({"k": "dev"}));
    for (application, method, path, status) in [
        ("canary", "GET", CONFIG_MAP, 403),
        ("canary", "GET", CONFIG_MAPS, 403),
        ("canary", "PATCH", CONFIG_MAP, 403),
        ("canary", "DELETE", CONFIG_MAP, 403),
        ("prod", "PATCH", CONFIG_MAP, 403),
        ("prod", "DELETE", CONFIG_MAP, 403),
        ("staging", "PATCH", CONFIG_MAP, 200),
    ] {
        let body = if method == "PATCH" { &edit } else { &Value::Null };
        assert_eq!(
            fixture.send_by("dev", application, method, path, body).await.0,
            status,
            "{method} {path} of {application}"
        );
    }
    for application in ["prod", "canary"] {
        assert_eq!(fixture.data(application).await, json!({"k": application}));
    }
}

#[tokio::test(start_paused = true)]
async fn a_revision_shows_only_what_its_reader_may_get() {
    let fixture = Fixture::start_with(Env::system(), None, |_| Arc::new(OnlyStaging)).await;
    let mut secret = config_map(json!({}));
    secret["metadata"]["name"] = json!("private");
    let mut paths = Vec::new();
    for (application, contents) in [
        ("prod", vec![config_map(json!({"k": "prod"}))]),
        ("staging", vec![config_map(json!({"k": "own"})), secret]),
    ] {
        fixture.deliver(application, CONFIG_MAPS, &contents[0]).await;
        let subscription = fixture
            .client
            .get(&apps::SUBSCRIPTIONS, Some("default"), application)
            .await
            .unwrap();
        let mut records = Vec::new();
        for template in contents {
            let recording = record::plan(&record::View {
                subscription: &subscription,
                history: &revision::history(&records, &[]),
                current: &Snapshot {
                    content: Content::new(&subscription, vec![template], Vec::new(), Vec::new()),
                    version: None,
                },
                origin: None,
                writer: &|_| None,
                rollout_versions: None,
                secrets: &|_| None,
                reserved_namespace: fleet_api::names::RESERVED_NAMESPACE,
                now: Env::system().now(),
            });
            for (resource, objects) in [
                (fleet_api::kubernetes::SECRETS, &recording.secrets),
                (fleet_api::revisions::REVISIONS, &recording.records),
            ] {
                for object in objects {
                    fixture
                        .client
                        .create(&resource, Some(machinery::meta::namespace(object)), object)
                        .await
                        .unwrap();
                }
            }
            records.extend(recording.records.into_iter().map(Arc::new));
        }
        paths.extend(
            [None, Some(1), Some(2), Some(3)]
                .map(|number| hub::shadow::revisions_path(&subscription, number)),
        );
    }
    let mut statuses = Vec::new();
    for path in &paths {
        let (status, body) = fixture
            .request(UserInfo::new("dev", &[]), "GET", path, &[], &Value::Null)
            .await;
        assert_eq!(
            body["templates"][0]["data"]["k"] == "own",
            *path == paths[5],
            "{path}: {body}"
        );
        statuses.push(status);
    }
    assert_eq!(statuses, [403, 403, 403, 403, 200, 200, 403, 404]);
}

#[tokio::test(start_paused = true)]
async fn a_command_under_way_does_not_change_an_application_that_arrives_meanwhile() {
    let fixture = Fixture::start().await;
    fixture
        .deliver("prod", CONFIG_MAPS, &config_map(json!({"k": "first"})))
        .await;
    let hold = json!({"metadata": {"annotations": {fleet_api::annotations::CHANGE_SET: fleet_api::change_set::Hold::from("apply-1").change_set("uid")}}});
    fixture
        .client
        .patch(
            &apps::SUBSCRIPTIONS,
            Some("default"),
            "prod",
            None,
            k8s_client::Patch::Merge,
            &hold,
        )
        .await
        .unwrap();
    let edit = async |value: &str| {
        let patch = config_map(json!({"k": value}));
        assert_eq!(
            fixture
                .send_for("prod&command=1", "PATCH", CONFIG_MAP, &patch)
                .await
                .0,
            200
        );
    };
    edit("second").await;
    fixture
        .deliver("staging", CONFIG_MAPS, &config_map(json!({"k": "second"})))
        .await;
    edit("third").await;
    assert_eq!(
        [fixture.data("prod").await, fixture.data("staging").await],
        [json!({"k": "third"}), json!({"k": "second"})]
    );
}

#[tokio::test(start_paused = true)]
async fn a_user_of_one_application_does_not_change_a_template_for_all() {
    let fixture = Fixture::start_with(Env::system(), None, |_| Arc::new(OnlyStaging)).await;
    let mut shared = config_map(json!({"k": "same"}));
    // As the controllers label it.
    shared["metadata"]["labels"] = json!({"first": "Subscription", "second": "Subscription"});
    for application in ["prod", "staging"] {
        fixture.deliver(application, CONFIG_MAPS, &shared).await;
    }
    let edit = config_map(json!({"k": "edited"}));
    for (user, method, body, status) in [
        ("dev", "PATCH", &edit, 403),
        ("dev", "DELETE", &Value::Null, 403),
        ("jane", "PATCH", &edit, 200),
    ] {
        assert_eq!(
            fixture.send_by(user, "", method, CONFIG_MAP, body).await.0,
            status,
            "{method} by {user}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_kubeconfig_does_not_change_the_chart_of_another_application() {
    let fixture = Fixture::start().await;
    let chart = json!({
        "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "metadata": {"namespace": "default", "name": "web"},
        "spec": {"repo": "https://charts.example.com", "chart": "web", "version": "1.0.0", "targetNamespace": "shop"},
    });
    fixture
        .client
        .create(&apps::HELM_CHARTS, Some("default"), &chart)
        .await
        .unwrap();
    for application in ["prod", "staging"] {
        fixture
            .deliver(application, CONFIG_MAPS, &config_map(json!({})))
            .await;
    }
    fixture
        .set_feeds("prod", &[Feed::from_object(&chart).to_value()])
        .await;
    let patch = json!({"spec": {"version": "2.0.0"}});
    for (application, status) in [("staging", 400), ("prod", 200)] {
        let endpoint = hub::shadow::endpoint_path(Some(("default", application)));
        let path = format!(
            "{endpoint}{}",
            apps::HELM_CHARTS.path(Some("default"), Some("web"))
        );
        let (found, body) = fixture
            .request(UserInfo::new("jane", &[]), "PATCH", &path, &MERGE, &patch)
            .await;
        assert_eq!(found, status, "{body}");
    }
}

/// Starts a hub with 40 applications whose informers get each event after `lag`, and counts its lists of all Subscriptions.
async fn start_lagging(lag: Duration) -> (Fixture, Arc<AtomicUsize>) {
    let mut fixture = Fixture::start().await;
    fixture
        .deliver("prod", CONFIG_MAPS, &config_map(json!({"k": "1"})))
        .await;
    for name in (1..40).map(|it| format!("other-{it}")) {
        let object =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "shop", "name": name}});
        fixture.deliver(&name, CONFIG_MAPS, &object).await;
    }
    let lists = Arc::new(AtomicUsize::new(0));
    let (service, counter) = (
        fixture.server.client_service(UserInfo::loopback()),
        Arc::clone(&lists),
    );
    let client = Client::from_service(tower::service_fn(move |request: Request<Full<Bytes>>| {
        let uri = request.uri().to_string();
        let is_watch = uri.contains("watch=");
        if uri.contains("/v1alpha1/subscriptions") && !is_watch {
            counter.fetch_add(1, Ordering::SeqCst);
        }
        let is_informer = is_watch && !uri.ends_with("timeoutSeconds=2");
        let delay = move |frame| async move {
            if is_informer {
                tokio::time::sleep(lag).await;
            }
            frame
        };
        let response = service.clone().oneshot(request);
        async move {
            response
                .await
                .map(|it| it.map(|body| StreamBody::new(BodyStream::new(body).then(delay))))
        }
    }));
    fixture.hub = Hub::new(client, Env::system(), Config::default(), CancellationToken::new());
    for group in fixture.hub.groups() {
        fixture.server.add_group(group);
    }
    assert!(fixture.hub.shadow().refresh().await);
    // Paused time advances once the informers are idle.
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(lists.swap(0, Ordering::SeqCst), 1);
    (fixture, lists)
}

#[tokio::test(start_paused = true)]
async fn a_request_sees_a_new_application_and_lists_only_if_the_informer_is_stuck() {
    for (lag, is_stuck) in [
        (Duration::from_millis(10), false),
        (Duration::from_secs(20), true),
    ] {
        for case in ["write", "held write", "dry run", "delete"] {
            let (fixture, lists) = start_lagging(lag).await;
            let edit = config_map(json!({"k": "2"}));
            let patch = async |name: &str, patch: Value| {
                fixture
                    .client
                    .patch(
                        &apps::SUBSCRIPTIONS,
                        Some("default"),
                        name,
                        None,
                        k8s_client::Patch::Merge,
                        &patch,
                    )
                    .await
                    .unwrap()
            };
            let rival = patch("other-1", json!({"spec": {"feeds": [Feed::from_object(&edit)]}})).await;
            if case == "held write" {
                patch("prod", json!({"metadata": {"annotations": {fleet_api::annotations::CHANGE_SET: "hold.tombolo.apply-1.uid/2"}}})).await;
            }
            // The store is now ahead of every Subscription.
            fixture
                .client
                .create(
                    &kubernetes::NAMESPACES,
                    None,
                    &json!({"metadata": {"name": "later"}}),
                )
                .await
                .unwrap();
            let query = match case {
                "dry run" => format!(
                    "prod&command=1&dryRun=All&subscriptionsVersion={}",
                    meta::resource_version(&rival)
                ),
                _ => "prod&command=1&subscriptionsVersion=0".to_owned(),
            };
            if case == "delete" {
                assert_eq!(
                    fixture
                        .send_for(&query, "DELETE", CONFIG_MAP, &Value::Null)
                        .await
                        .0,
                    400
                );
            } else {
                let (_, written) = fixture.send_for(&query, "PATCH", CONFIG_MAP, &edit).await;
                assert_eq!(
                    meta::annotation(&written, copies::OWNER),
                    Some("default/prod"),
                    "{case} {lag:?}: {written}"
                );
            }
            if case.ends_with("write") {
                let (_, read) = fixture.send_for(&query, "GET", CONFIG_MAP, &Value::Null).await;
                assert_eq!(read["data"], edit["data"], "{case} {lag:?}");
            }
            assert_eq!(lists.load(Ordering::SeqCst) > 0, is_stuck, "{case} {lag:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_templates_of_an_application_are_created_protected_and_authorized_once() {
    let mut fixture = Fixture::start().await;
    let (service, reviews) = (
        fixture.server.client_service(UserInfo::loopback()),
        Arc::new(AtomicUsize::new(0)),
    );
    let counter = Arc::clone(&reviews);
    let client = Client::from_service(tower::service_fn(move |request: Request<Full<Bytes>>| {
        counter.fetch_add(
            request.uri().path().ends_with("/subjectaccessreviews").into(),
            Ordering::SeqCst,
        );
        service.clone().oneshot(request)
    }));
    fixture.hub = Hub::new(client, Env::system(), Config::default(), CancellationToken::new());
    for group in fixture.hub.groups() {
        fixture.server.add_group(group);
    }
    assert!(fixture.hub.shadow().refresh().await);
    fixture.deliver("prod", CONFIG_MAPS, &config_map(json!({}))).await;
    let create = async |application: &str, name: &str| {
        let (mut object, before) = (config_map(json!({})), reviews.load(Ordering::SeqCst));
        object["metadata"]["name"] = json!(name);
        assert_eq!(
            fixture
                .send_for(application, "POST", CONFIG_MAPS, &object)
                .await
                .0,
            201
        );
        let manifest = fixture.manifest(&format!("configmaps.shop.{name}")).await;
        let is_protected = meta::has_finalizer(&manifest, fleet_api::finalizers::FEED_PROTECTION);
        (is_protected, reviews.load(Ordering::SeqCst) - before)
    };
    assert_eq!(create("prod", "a").await, (true, 0));
    assert_eq!(create("", "b").await, (false, 0));
    tokio::time::advance(Duration::from_secs(10)).await;
    assert_eq!(create("prod", "c").await, (true, 1));
}
