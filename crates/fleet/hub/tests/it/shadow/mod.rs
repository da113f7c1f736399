//! Tests the shadow API in an embedded API server.

mod as_written;
mod copies;
mod crd_templates;
mod endpoint;
mod identities;
mod newer;
mod plurals;
mod reads;
mod stale;
mod subresource_group;
mod teams;

use std::sync::Arc;
use std::time::Duration;

use apiserver::ApiServer;
use bytes::Bytes;
use clock::Env;
use fleet_api::{apps, kubernetes, labels};
use http::Request;
use http_body_util::{BodyExt, Full};
use hub::{Config, Hub};
use k8s_client::{Client, ListOptions};
use kube_http::{Body, Caller, GroupHandler, UserInfo};
use machinery::{ApiResource, meta};
use runtime::CancellationToken;
use serde_json::{Value, json};
use tower::ServiceExt as _;

const SHADOW: &str = "/apis/shadow/v1alpha1";

struct Fixture {
    server: Arc<ApiServer>,
    client: Client,
    hub: Hub,
}

impl Fixture {
    async fn start() -> Self {
        Self::start_with_group(None).await
    }

    async fn start_with_group(group: Option<Arc<dyn GroupHandler>>) -> Self {
        Self::start_in(Env::system(), group).await
    }

    async fn start_in(env: Env, group: Option<Arc<dyn GroupHandler>>) -> Self {
        Self::start_with(env, group, |_| Arc::new(apiserver::authz::AllowAll)).await
    }

    async fn start_with(
        env: Env,
        group: Option<Arc<dyn GroupHandler>>,
        authorizer: fn(&Arc<store::Store>) -> Arc<dyn apiserver::authz::Authorizer>,
    ) -> Self {
        let disk = clock::disk::SimDisk::new(1);
        let store = store::Store::open(
            Arc::new(disk),
            store::Options::new(env.clone()),
            store::Mode::Inline,
        )
        .expect("an empty disk");
        let authorizer = authorizer(&store);
        let config = apiserver::Config::new(store, env.clone(), authorizer);
        let server = ApiServer::start(config).await.expect("an empty store");
        if let Some(group) = group {
            server.add_group(group);
        }
        // Yield before each response so that concurrent requests interleave.
        let service = server.client_service(UserInfo::loopback());
        let client = Client::from_service(tower::service_fn(move |request: Request<Full<Bytes>>| {
            let response = service.clone().oneshot(request);
            async {
                let response = response.await;
                tokio::task::yield_now().await;
                response
            }
        }));
        for crd in fleet_api::crds() {
            client
                .create(&kubernetes::CUSTOM_RESOURCE_DEFINITIONS, None, &crd)
                .await
                .expect("a valid CRD");
        }
        client
            .create(&kubernetes::CUSTOM_RESOURCE_DEFINITIONS, None, &widget_crd())
            .await
            .expect("a valid CRD");
        for name in ["default", "clusternet-reserved"] {
            let namespace = json!({"metadata": {"name": name}});
            client
                .create(&kubernetes::NAMESPACES, None, &namespace)
                .await
                .expect("a valid Namespace");
        }
        let hub = Hub::new(client.clone(), env, Config::default(), CancellationToken::new());
        for group in hub.groups() {
            server.add_group(group);
        }
        assert!(hub.shadow().refresh().await);
        Self { server, client, hub }
    }

    async fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &Value) -> (u16, Value) {
        self.send_as("jane", method, path, headers, body).await
    }

    async fn send_as(
        &self,
        user: &str,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> (u16, Value) {
        let (user, path) = (UserInfo::new(user, &[]), format!("{SHADOW}{path}"));
        self.request(user, method, &path, headers, body).await
    }

    async fn request(
        &self,
        user: UserInfo,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> (u16, Value) {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let body = if body.is_null() {
            Body::empty()
        } else {
            Body::from(body.to_string())
        };
        let request = request.body(body).expect("valid HTTP");
        let response = self.server.handle(request, Caller::User(user)).await;
        let status = response.status().as_u16();
        let bytes = response.into_body().collect().await.expect("a body").to_bytes();
        (
            status,
            serde_json::from_slice(&bytes).unwrap_or_else(|_| panic!("no JSON: {bytes:?}")),
        )
    }

    async fn create(&self, path: &str, object: &Value) -> Value {
        let (status, created) = self.send("POST", path, &[], object).await;
        assert_eq!(status, 201, "{created}");
        created
    }

    async fn manifest(&self, name: &str) -> Value {
        self.client
            .get(&apps::MANIFESTS, Some("clusternet-reserved"), name)
            .await
            .expect("a manifest")
    }
}

fn widget_crd() -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.io"},
        "spec": {
            "group": "example.io", "scope": "Namespaced",
            "names": {"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                "type": "object", "properties": {"spec": {"type": "object", "properties": {
                    "size": {"type": "integer", "default": 3, "minimum": 1},
                }}},
            }}, "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}]}],
        },
    })
}

fn deployment(name: &str) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {
            "selector": {"matchLabels": {"app": name}},
            "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {"containers": [{"name": "c", "image": "nginx"}]},
            },
        },
    })
}

const DEPLOYMENTS: &str = "/namespaces/shop/deployments";

#[tokio::test(start_paused = true)]
async fn create_stores_only_a_manifest() {
    let fixture = Fixture::start().await;
    let created = fixture.create(DEPLOYMENTS, &deployment("web")).await;
    assert_eq!((meta::name(&created), meta::namespace(&created)), ("web", "shop"));
    let manifest = fixture.manifest("deployments.shop.web").await;
    assert_eq!(meta::uid(&created), meta::uid(&manifest));
    assert_eq!(
        meta::resource_version(&created),
        meta::resource_version(&manifest)
    );
    assert_eq!(meta::label(&manifest, labels::CONFIG_KIND), Some("Deployment"));
    assert_eq!(meta::label(&manifest, labels::CONFIG_NAMESPACE), Some("shop"));
    assert_eq!(meta::label(&manifest, "app"), Some("web"));
    assert!(manifest["template"].get("status").is_none());
    let live = fixture
        .client
        .list(&kubernetes::DEPLOYMENTS, None, &ListOptions::default())
        .await
        .expect("a list");
    assert!(live.items.is_empty());
    let (status, actual) = fixture
        .send("GET", &format!("{DEPLOYMENTS}/web"), &[], &Value::Null)
        .await;
    assert_eq!((status, &actual), (200, &created));
    let (status, error) = fixture.send("POST", DEPLOYMENTS, &[], &deployment("web")).await;
    assert_eq!(status, 409);
    assert_eq!(error["message"], "deployments.apps \"web\" already exists");
}

#[tokio::test(start_paused = true)]
async fn validates_before_storing() {
    let fixture = Fixture::start().await;
    let mut invalid = deployment("web");
    invalid["spec"]["selector"]["matchLabels"]["app"] = json!("other");
    let mut other_namespace = deployment("web");
    other_namespace["metadata"]["namespace"] = json!("elsewhere");
    let mut nameless = deployment("web");
    nameless["metadata"]["name"] = json!("");
    let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
    for (object, code) in [
        (invalid, 422),
        (other_namespace, 400),
        (nameless, 422),
        (config_map, 400),
        (json!([1]), 400),
    ] {
        let (status, error) = fixture.send("POST", DEPLOYMENTS, &[], &object).await;
        assert_eq!(
            (status, &error["kind"]),
            (code, &json!("Status")),
            "{object} {error}"
        );
    }
    let widget = |size: i64| {
        json!({"apiVersion": "example.io/v1", "kind": "Widget", "metadata": {"name": "w"},
        "spec": {"size": size}})
    };
    let (status, _) = fixture
        .send("POST", "/namespaces/a/widgets", &[], &widget(0))
        .await;
    assert_eq!(status, 422);
    let mut skipped = widget(0);
    skipped["metadata"]["annotations"] = json!({"apps.clusternet.io/skip-validating": "true"});
    assert_eq!(
        fixture.create("/namespaces/a/widgets", &skipped).await["spec"]["size"],
        0
    );
    let (status, dry_run) = fixture
        .send(
            "POST",
            &format!("{DEPLOYMENTS}?dryRun=All"),
            &[],
            &deployment("web"),
        )
        .await;
    assert_eq!((status, meta::name(&dry_run)), (201, "web"));
    let (status, _) = fixture
        .send("GET", &format!("{DEPLOYMENTS}/web"), &[], &Value::Null)
        .await;
    assert_eq!(status, 404);
}

#[tokio::test(start_paused = true)]
async fn template_names_do_not_conflict_with_hub_objects() {
    let fixture = Fixture::start().await;
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}});
    let created = fixture.create("/namespaces", &namespace).await;
    assert_eq!(meta::name(&created), "default");
    let (_, actual) = fixture
        .send("GET", "/namespaces/default", &[], &Value::Null)
        .await;
    assert_eq!(meta::uid(&actual), meta::uid(&created));
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": {"name": "system:far:too-free"}, "rules": []});
    let created = fixture.create("/clusterroles", &role).await;
    assert_eq!(meta::name(&created), "system:far:too-free");
    let (status, _) = fixture
        .send("GET", "/clusterroles/system:far:too-free", &[], &Value::Null)
        .await;
    assert_eq!(status, 200);
    fixture.create("/customresourcedefinitions", &widget_crd()).await;
}

#[tokio::test(start_paused = true)]
async fn updates_lock_optimistically_and_drop_removed_labels() {
    let fixture = Fixture::start().await;
    let first = fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let path = format!("{DEPLOYMENTS}/web");
    let mut second = first.clone();
    second["metadata"]["labels"] = json!({"tier": "front"});
    second["spec"]["replicas"] = json!(4);
    let (status, stored) = fixture.send("PUT", &path, &[], &second).await;
    assert_eq!(
        (status, &stored["spec"]["replicas"]),
        (200, &json!(4)),
        "{stored}"
    );
    let manifest = fixture.manifest("deployments.shop.web").await;
    assert_eq!(meta::label(&manifest, "app"), None);
    assert_eq!(meta::label(&manifest, "tier"), Some("front"));
    let (status, error) = fixture.send("PUT", &path, &[], &second).await;
    assert_eq!((status, &error["reason"]), (409, &json!("Conflict")), "{error}");
    let (status, _) = fixture
        .send("PUT", &format!("{DEPLOYMENTS}/none"), &[], &deployment("none"))
        .await;
    assert_eq!(status, 404);
}

#[tokio::test(start_paused = true)]
async fn applies_all_concurrent_patches() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let path = format!("{DEPLOYMENTS}/web");
    let label = async |key: usize| {
        let patch = json!({"metadata": {"labels": {key.to_string(): "yes"}}});
        let merge = [("content-type", "application/merge-patch+json")];
        fixture.send("PATCH", &path, &merge, &patch).await.0
    };
    assert_eq!(futures::future::join_all((0..10).map(label)).await, [200; 10]);
    let manifest = fixture.manifest("deployments.shop.web").await;
    assert!((0..10).all(|key| meta::label(&manifest, &key.to_string()).is_some()));
}

#[tokio::test(start_paused = true)]
async fn supports_three_patch_types_and_scale() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let path = format!("{DEPLOYMENTS}/web");
    let strategic =
        json!({"spec": {"template": {"spec": {"containers": [{"name": "c", "image": "nginx:2"}]}}}});
    for (kind, body) in [
        ("application/strategic-merge-patch+json", strategic),
        (
            "application/merge-patch+json",
            json!({"metadata": {"labels": {"app": null, "x": "y"}}}),
        ),
        (
            "application/json-patch+json",
            json!([{"op": "replace", "path": "/spec/replicas", "value": 7}]),
        ),
    ] {
        let (status, stored) = fixture
            .send("PATCH", &path, &[("content-type", kind)], &body)
            .await;
        assert_eq!(status, 200, "{kind} {stored}");
    }
    let manifest = fixture.manifest("deployments.shop.web").await;
    let template = &manifest["template"];
    assert_eq!(
        template["spec"]["template"]["spec"]["containers"][0]["image"],
        "nginx:2"
    );
    assert_eq!(template["spec"]["replicas"], 7);
    assert_eq!(
        (meta::label(&manifest, "app"), meta::label(&manifest, "x")),
        (None, Some("y"))
    );
    let scale = format!("{path}/scale");
    let (_, mut current) = fixture.send("GET", &scale, &[], &Value::Null).await;
    assert_eq!(
        (&current["kind"], &current["spec"]["replicas"]),
        (&json!("Scale"), &json!(7))
    );
    current["spec"]["replicas"] = json!(2);
    let (status, stored) = fixture.send("PUT", &scale, &[], &current).await;
    assert_eq!((status, &stored["spec"]["replicas"]), (200, &json!(2)));
    assert_eq!(fixture.send("PUT", &scale, &[], &current).await.0, 409);
    let merge = [("content-type", "application/merge-patch+json")];
    let (status, _) = fixture
        .send("PATCH", &scale, &merge, &json!({"spec": {"replicas": 5}}))
        .await;
    assert_eq!(status, 200);
    assert_eq!(
        fixture.manifest("deployments.shop.web").await["template"]["spec"]["replicas"],
        5
    );
}

const APPLY: [(&str, &str); 1] = [("content-type", "application/apply-patch+yaml")];

#[tokio::test(start_paused = true)]
async fn server_side_apply_tracks_field_managers() {
    let fixture = Fixture::start().await;
    let path = format!("{DEPLOYMENTS}/web");
    let apply = async |query: &str, config: &Value| {
        fixture
            .send("PATCH", &format!("{path}?{query}"), &APPLY, config)
            .await
    };
    let managers = |object: &Value| -> Vec<String> {
        let entries = object["metadata"]["managedFields"].as_array();
        let mut names: Vec<String> = entries
            .into_iter()
            .flatten()
            .map(|entry| format!("{} {}", entry["manager"], entry["operation"]).replace('"', ""))
            .collect();
        names.sort();
        names
    };
    let (status, nameless) = apply("", &deployment("web")).await;
    assert_eq!(
        (status, &nameless["details"]["causes"][0]["field"]),
        (422, &json!("fieldManager"))
    );
    let (status, dry_run) = apply("fieldManager=a&dryRun=All", &deployment("web")).await;
    assert_eq!((status, meta::name(&dry_run)), (201, "web"), "{dry_run}");
    let mut first = deployment("web");
    first["spec"]["replicas"] = json!(2);
    let (status, created) = apply("fieldManager=a", &first).await;
    assert_eq!(
        (status, managers(&created)),
        (201, vec!["a Apply".to_owned()]),
        "{created}"
    );
    let replicas = |count: u32| {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {"replicas": count}})
    };
    let (status, conflict) = apply("fieldManager=b", &replicas(7)).await;
    assert_eq!(
        (status, &conflict["details"]["causes"][0]["field"]),
        (409, &json!(".spec.replicas")),
        "{conflict}"
    );
    let (status, forced) = apply("fieldManager=b&force=true", &replicas(7)).await;
    assert_eq!(
        (status, &forced["spec"]["replicas"], managers(&forced)),
        (200, &json!(7), vec!["a Apply".to_owned(), "b Apply".to_owned()]),
        "{forced}"
    );
    let merge = [
        ("content-type", "application/merge-patch+json"),
        ("user-agent", "editor/1.0 (x)"),
    ];
    let (status, edited) = fixture
        .send("PATCH", &path, &merge, &json!({"spec": {"replicas": 3}}))
        .await;
    assert_eq!(
        (status, managers(&edited)),
        (200, vec!["a Apply".to_owned(), "editor Update".to_owned()]),
        "{edited}"
    );
    // A field that its manager no longer applies is removed.
    let mut reduced = deployment("web");
    reduced["metadata"]["labels"] = json!({});
    let (status, applied) = apply("fieldManager=a&force=true", &reduced).await;
    assert_eq!((status, meta::label(&applied, "app")), (200, None), "{applied}");
    let (status, unknown) = apply("fieldManager=a&fieldValidation=Strict", &{
        let mut config = deployment("web");
        config["spec"]["replica"] = json!(1);
        config
    })
    .await;
    assert_eq!(status, 400, "{unknown}");
    assert!(
        unknown["message"]
            .as_str()
            .expect("text")
            .contains("unknown field \"spec.replica\""),
        "{unknown}"
    );
    let patch = [("content-type", "application/merge-patch+json")];
    let (status, _) = fixture
        .send("PATCH", &format!("{path}?force=true"), &patch, &json!({}))
        .await;
    assert_eq!(status, 422, "only apply can be forced");
}

#[tokio::test(start_paused = true)]
async fn serves_tables_and_partial_metadata_in_both_versions() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let one = format!("{DEPLOYMENTS}/web");
    for version in ["v1", "v1beta1"] {
        for (path, form, code) in [
            (DEPLOYMENTS, "Table", 200),
            (&one, "Table", 200),
            (DEPLOYMENTS, "PartialObjectMetadataList", 200),
            (&one, "PartialObjectMetadata", 200),
            (DEPLOYMENTS, "PartialObjectMetadata", 406),
            (&one, "PartialObjectMetadataList", 406),
        ] {
            let accept = format!("application/json;as={form};v={version};g=meta.k8s.io");
            let (status, response) = fixture
                .send("GET", path, &[("accept", &accept)], &Value::Null)
                .await;
            assert_eq!(status, code, "{path} {accept}: {response}");
            if code == 200 {
                assert_eq!(
                    response["apiVersion"],
                    format!("meta.k8s.io/{version}"),
                    "{path} {accept}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn managed_fields_start_with_the_first_apply() {
    let fixture = Fixture::start().await;
    let mut object = deployment("web");
    object["metadata"]["managedFields"] = json!([{"manager": "x", "operation": "Update", "apiVersion": "apps/v1",
        "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {}}}]);
    fixture.create(DEPLOYMENTS, &object).await;
    let path = format!("{DEPLOYMENTS}/web");
    let merge = [("content-type", "application/merge-patch+json")];
    fixture
        .send("PATCH", &path, &merge, &json!({"spec": {"replicas": 3}}))
        .await;
    let manifest = fixture.manifest("deployments.shop.web").await;
    assert_eq!(
        manifest["template"]["metadata"].get("managedFields"),
        None,
        "{manifest}"
    );
    // A custom kind is applied with its CRD's schema.
    let widget = json!({"apiVersion": "example.io/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": {"size": 4}});
    let (status, applied) = fixture
        .send("PATCH", "/namespaces/a/widgets/w?fieldManager=a", &APPLY, &widget)
        .await;
    assert_eq!((status, &applied["spec"]["size"]), (201, &json!(4)), "{applied}");
}

#[tokio::test(start_paused = true)]
async fn honours_field_validation() {
    let fixture = Fixture::start().await;
    let duplicated =
        r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"a"},"data":{"a":"1","a":"2"}}"#;
    let post = async |query: &str| {
        let request = Request::post(format!("{SHADOW}/namespaces/shop/configmaps?dryRun=All&{query}"))
            .body(Body::from(duplicated))
            .expect("valid HTTP");
        let user = Caller::User(UserInfo::new("jane", &[]));
        let response = fixture.server.handle(request, user).await;
        let warning = response.headers().get("warning").cloned();
        let warning = warning.map(|text| text.to_str().expect("text").to_owned());
        (response.status().as_u16(), warning.unwrap_or_default())
    };
    assert_eq!(post("fieldValidation=Strict").await.0, 400);
    let (status, warning) = post("").await;
    assert_eq!(status, 201);
    assert!(warning.contains("duplicate field \\\"data.a\\\""), "{warning}");
    assert_eq!(post("fieldValidation=Ignore").await, (201, String::new()));
    assert_eq!(post("fieldValidation=Maybe").await.0, 422);
    assert_eq!(post("dryRun=Some").await.0, 422);
    let (status, _) = fixture
        .send("GET", "/namespaces/shop/configmaps/a", &[], &Value::Null)
        .await;
    assert_eq!(status, 404);
}

#[tokio::test(start_paused = true)]
async fn validates_options_like_kube_apiserver() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let merge = [("content-type", "application/merge-patch+json")];
    let one = format!("{DEPLOYMENTS}/web");
    let null = Value::Null;
    for (method, path, query, body, code) in [
        ("GET", &one[..], "export=1", null.clone(), 400),
        ("GET", &one, "dryRun=Some", null.clone(), 200),
        ("GET", DEPLOYMENTS, "limit=x", null.clone(), 400),
        ("GET", DEPLOYMENTS, "timeoutSeconds=x", null.clone(), 400),
        (
            "GET",
            DEPLOYMENTS,
            "resourceVersionMatch=Exact",
            null.clone(),
            422,
        ),
        ("GET", DEPLOYMENTS, "sendInitialEvents=1", null.clone(), 422),
        ("GET", DEPLOYMENTS, "labelSelector=a+in+(", null.clone(), 400),
        ("GET", DEPLOYMENTS, "watch=1&timeoutSeconds=x", null.clone(), 400),
        (
            "GET",
            DEPLOYMENTS,
            "watch=1&sendInitialEvents=1",
            null.clone(),
            422,
        ),
        ("PATCH", &one, "fieldManager=a%0A", json!({}), 422),
        ("PATCH", &one, "force=0", json!({}), 422),
        ("PUT", &one, "dryRun=", deployment("web"), 422),
        ("DELETE", &one, "gracePeriodSeconds=x", null.clone(), 400),
        ("DELETE", &one, "propagationPolicy=Foo", null.clone(), 422),
        ("DELETE", &one, "dryRun=Some", null.clone(), 422),
        ("DELETE", &one, "uid=other", null.clone(), 409),
        ("DELETE", DEPLOYMENTS, "limit=x", null.clone(), 400),
        ("DELETE", DEPLOYMENTS, "propagationPolicy=Foo", null.clone(), 422),
        ("DELETE", &one, "", json!({"gracePeriodSeconds": "x"}), 400),
        ("DELETE", &one, "", json!({"kind": "Pod"}), 400),
        ("DELETE", &one, "", json!([1]), 400),
        ("DELETE", &one, "", json!({"dryRun": ["Some"]}), 422),
        ("DELETE", &one, "dryRun=Some", json!({"dryRun": ["All"]}), 200),
        (
            "DELETE",
            &one,
            "propagationPolicy=Foo",
            json!({"apiVersion": "apps/v1"}),
            200,
        ),
    ] {
        let path = format!("{path}?{query}");
        let (status, response) = fixture
            .send(method, &path, &merge[..usize::from(method == "PATCH")], &body)
            .await;
        assert_eq!(status, code, "{method} {path} {body}: {response}");
    }
}

#[tokio::test(start_paused = true)]
async fn deletes_honour_preconditions_and_collections() {
    let fixture = Fixture::start().await;
    for name in ["a", "b", "c"] {
        fixture.create(DEPLOYMENTS, &deployment(name)).await;
    }
    let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"uid": "other"}});
    assert_eq!(
        fixture
            .send("DELETE", &format!("{DEPLOYMENTS}/a"), &[], &options)
            .await
            .0,
        409
    );
    let (status, response) = fixture
        .send("DELETE", &format!("{DEPLOYMENTS}/a"), &[], &Value::Null)
        .await;
    assert_eq!(
        (status, &response["status"]),
        (200, &json!("Success")),
        "{response}"
    );
    assert_eq!(
        fixture
            .send("DELETE", &format!("{DEPLOYMENTS}/a"), &[], &Value::Null)
            .await
            .0,
        404
    );
    let (status, _) = fixture
        .send(
            "DELETE",
            &format!("{DEPLOYMENTS}?labelSelector=app%3Db"),
            &[],
            &Value::Null,
        )
        .await;
    assert_eq!(status, 200);
    let (_, list) = fixture.send("GET", DEPLOYMENTS, &[], &Value::Null).await;
    assert_eq!(list["items"].as_array().map(Vec::len), Some(1));
}

#[tokio::test(start_paused = true)]
async fn only_list_works_across_namespaces() {
    let fixture = Fixture::start().await;
    let created = fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let merge = [("content-type", "application/merge-patch+json")];
    for (method, path, headers, status) in [
        ("DELETE", "/deployments", &[][..], 405),
        ("POST", "/deployments", &[], 405),
        ("GET", "/deployments/web", &[], 404),
        ("PUT", "/deployments/web", &[], 404),
        ("PATCH", "/deployments/web", &merge, 404),
        ("DELETE", "/deployments/web", &[], 404),
        ("GET", "/deployments/web/scale", &[], 404),
        ("GET", "/deployments", &[], 200),
    ] {
        let body = if method == "GET" { &Value::Null } else { &created };
        let (actual, response) = fixture.send(method, path, headers, body).await;
        assert_eq!(actual, status, "{method} {path}: {response}");
    }
    let (_, list) = fixture.send("GET", DEPLOYMENTS, &[], &Value::Null).await;
    assert_eq!(list["items"].as_array().map(Vec::len), Some(1));
}

/// The namespace controller deletes the collections of every API group.
#[tokio::test(start_paused = true)]
async fn namespace_deletion_keeps_templates() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let controller = "system:serviceaccount:kube-system:namespace-controller";
    let (status, _) = fixture
        .send_as(controller, "DELETE", DEPLOYMENTS, &[], &Value::Null)
        .await;
    assert_eq!(status, 200);
    let (_, rest) = fixture
        .send_as(controller, "GET", DEPLOYMENTS, &[], &Value::Null)
        .await;
    assert_eq!(rest["items"], json!([]), "nothing blocks the namespace deletion");
    let (_, list) = fixture.send("GET", DEPLOYMENTS, &[], &Value::Null).await;
    assert_eq!(list["items"].as_array().map(Vec::len), Some(1));
}

#[tokio::test(start_paused = true)]
async fn serves_a_custom_kind_apart_from_other_groups() {
    let fixture = Fixture::start().await;
    let widget =
        json!({"apiVersion": "example.io/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": {}});
    let created = fixture.create("/namespaces/a/widgets", &widget).await;
    assert_eq!(created["spec"], json!({}), "schema defaults are not stored");
    let strategic = [("content-type", "application/strategic-merge-patch+json")];
    assert_eq!(
        fixture
            .send("PATCH", "/namespaces/a/widgets/w", &strategic, &json!({}))
            .await
            .0,
        415
    );
    let resource = ApiResource::namespaced("other.io", "v1", "widgets", "Widget");
    let mut foreign = fixture.manifest("widgets.a.w").await;
    foreign["metadata"] = json!({"name": "foreign", "namespace": "clusternet-reserved", "labels": {
        "apps.clusternet.io/config.kind": "Widget", "apps.clusternet.io/config.group": resource.group,
        "apps.clusternet.io/config.namespace": "a", "apps.clusternet.io/config.name": "f",
    }});
    fixture
        .client
        .create(&apps::MANIFESTS, Some("clusternet-reserved"), &foreign)
        .await
        .expect("a manifest");
    let (_, list) = fixture.send("GET", "/widgets", &[], &Value::Null).await;
    assert_eq!(list["items"].as_array().map(Vec::len), Some(1));
    let (_, discovery) = fixture.send("GET", "", &[], &Value::Null).await;
    let names: Vec<&str> = discovery["resources"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|entry| entry["name"].as_str())
        .collect();
    assert!(
        names.contains(&"widgets") && names.contains(&"deployments/scale"),
        "{names:?}"
    );
    assert!(!names.contains(&"subscriptions"));
}
