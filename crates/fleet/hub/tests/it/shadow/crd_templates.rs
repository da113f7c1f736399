//! Kinds that CRD templates define.

use fleet_api::kubernetes::CUSTOM_RESOURCE_DEFINITIONS;
use machinery::meta;
use serde_json::{Value, json};

use super::{Fixture, widget_crd};

const CRDS: &str = "/customresourcedefinitions";

fn crd(kind: &str, group: &str) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let mut crd = widget_crd();
    crd["metadata"]["name"] = json!(format!("{plural}.{group}"));
    crd["spec"]["group"] = json!(group);
    crd["spec"]["names"] = json!({"plural": plural, "kind": kind});
    crd
}

fn object(api_version: &str, kind: &str, size: i64) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "x"}, "spec": {"size": size}})
}

impl Fixture {
    /// Returns `name group` for each discovery entry of a kind.
    async fn served(&self, kind: &str) -> Vec<String> {
        let (_, discovery) = self.send("GET", "", &[], &Value::Null).await;
        let entries = machinery::json::list(&discovery["resources"])
            .iter()
            .filter(|it| it["kind"] == kind);
        entries
            .map(|it| format!("{} {}", it["name"], it["group"]).replace('"', ""))
            .collect()
    }

    async fn code(&self, method: &str, path: &str, body: &Value) -> u16 {
        self.send(method, path, &[], body).await.0
    }
}

#[tokio::test(start_paused = true)]
async fn crd_template_defines_a_kind_immediately_and_its_objects_outlive_it() {
    let fixture = Fixture::start().await;
    let mut template = crd("Pool", "db.example");
    let mut beta = template["spec"]["versions"][0].clone();
    machinery::patch::merge_patch(&mut beta, &json!({"name": "v1beta1", "storage": false}));
    template["spec"]["versions"]
        .as_array_mut()
        .expect("a list")
        .push(beta);
    fixture.create(&format!("{CRDS}?dryRun=All"), &template).await;
    assert_eq!(fixture.served("Pool").await, [""; 0]);
    fixture.create(CRDS, &template).await;
    assert_eq!(fixture.served("Pool").await, ["pools db.example"]);
    let pools = "/namespaces/a/pools";
    for (api_version, size, code) in [
        ("db.example/v1", 0, 422),
        ("db.example/v2", 1, 400),
        ("db.example/v1beta1", 1, 201),
    ] {
        assert_eq!(
            fixture
                .code("POST", pools, &object(api_version, "Pool", size))
                .await,
            code,
            "{api_version}"
        );
    }
    assert_eq!(
        fixture
            .code("DELETE", &format!("{CRDS}/pools.db.example"), &Value::Null)
            .await,
        200
    );
    assert!(fixture.hub.shadow().refresh().await);
    assert_eq!(fixture.served("Pool").await, ["pools db.example"]);
    assert_eq!(
        fixture
            .code("POST", "/namespaces/b/pools", &object("db.example/v1", "Pool", 1))
            .await,
        201,
        "the members may still have the CRD"
    );
    for method in ["GET", "DELETE"] {
        assert_eq!(
            fixture
                .code(method, "/namespaces/a/pools.db.example/x", &Value::Null)
                .await,
            200
        );
    }
}

#[tokio::test(start_paused = true)]
async fn crd_template_overrides_the_hub_crd_and_edits_apply_immediately() {
    let fixture = Fixture::start().await;
    let mut template = widget_crd();
    for (method, path, minimum, code) in [("POST", "", -5, 201), ("PUT", "/widgets.example.io", 10, 422)] {
        let size = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/size";
        *template.pointer_mut(size).expect("a field") = json!({"type": "integer", "minimum": minimum});
        assert!(fixture.code(method, &format!("{CRDS}{path}"), &template).await < 300);
        let widget = object("example.io/v1", "Widget", minimum.clamp(0, 5));
        assert_eq!(
            fixture
                .code("POST", "/namespaces/a/widgets?dryRun=All", &widget)
                .await,
            code
        );
    }
}

#[tokio::test(start_paused = true)]
async fn kinds_that_share_a_plural_coexist_and_keep_their_resource_names() {
    let fixture = Fixture::start().await;
    let builtin_crd = crd("Gateway", "raven.openyurt.io");
    fixture
        .client
        .create(&CUSTOM_RESOURCE_DEFINITIONS, None, &builtin_crd)
        .await
        .expect("a valid CRD");
    let groups = ["a.mesh.example", "b.routes.example"];
    for group in groups {
        fixture.create(CRDS, &crd("Gateway", group)).await;
    }
    for group in groups.into_iter().rev() {
        let (path, gateway) = (
            format!("/namespaces/a/gateways.{group}"),
            object(&format!("{group}/v1"), "Gateway", 1),
        );
        fixture.create(&path, &gateway).await;
        assert_eq!(fixture.code("POST", &path, &gateway).await, 409);
        assert!(fixture.hub.shadow().refresh().await);
        assert_eq!(
            fixture.served("Gateway").await,
            [
                "gateways a.mesh.example",
                "gateways.b.routes.example b.routes.example",
                "gateways.raven.openyurt.io raven.openyurt.io"
            ]
        );
    }
    assert_eq!(
        meta::gvk(&fixture.manifest("gateways.a.x").await["template"]).group,
        groups[0]
    );
    assert_eq!(
        fixture
            .code("DELETE", "/namespaces/a/gateways/x", &Value::Null)
            .await,
        200
    );
    let (_, other) = fixture
        .send(
            "GET",
            "/namespaces/a/gateways.b.routes.example/x",
            &[],
            &Value::Null,
        )
        .await;
    assert_eq!(meta::gvk(&other).group, groups[1]);
    assert_eq!(
        fixture
            .code("GET", "/namespaces/a/deployments.apps", &Value::Null)
            .await,
        200
    );
}
