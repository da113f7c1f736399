//! The per-version fields of a CRD, and the version sets that are rejected.

use crd::{Conversion, Crd, Scale, Version};
use serde_json::{Value, json};

use crate::node_pool::NODE_POOLS;

fn with_versions<'a>(versions: &'a [Version<'a>]) -> Crd<'a> {
    Crd {
        versions,
        ..NODE_POOLS
    }
}

fn version(name: &str, storage: bool) -> Version<'_> {
    Version {
        storage,
        ..Version::new(name, crd::schema::any_object)
    }
}

#[test]
fn each_version_has_its_own_schema_flags_and_columns() {
    let crd = NODE_POOLS.generate().unwrap();
    let spec = "/schema/openAPIV3Schema/properties/spec/properties";
    for (pointer, expected) in [
        ("/name", json!(["v1alpha1", "v1beta1", "v1beta2"])),
        ("/storage", json!([false, false, true])),
        ("/deprecated", json!([true, null, null])),
        ("/deprecationWarning", json!(["use v1beta2", null, null])),
        (
            "/additionalPrinterColumns/3/name",
            json!(["Age", "Age", "LeaderNodes"]),
        ),
        (&format!("{spec}/selector/type"), json!(["object", null, null])),
        (
            &format!("{spec}/hostNetwork/type"),
            json!([null, "boolean", "boolean"]),
        ),
    ] {
        let versions = crd["spec"]["versions"].as_array().unwrap().iter();
        let actual: Value = versions.map(|it| it.pointer(pointer).cloned()).collect();
        assert_eq!(actual, expected, "{pointer}");
    }
    assert_eq!(crd["spec"]["conversion"]["strategy"], "Webhook");
}

#[test]
fn a_version_may_be_unserved_and_have_a_scale_subresource() {
    let versions = [Version {
        served: false,
        deprecated: Some(""),
        status: true,
        scale: Some(Scale {
            spec_replicas: ".spec.size",
            status_replicas: ".status.size",
            label_selector: Some(".status.selector"),
        }),
        ..version("v1", true)
    }];
    let crd = Crd {
        conversion: Conversion::None,
        ..with_versions(&versions)
    };
    let mut spec = crd.generate().unwrap()["spec"].take();
    assert_eq!(spec.get("conversion"), None);
    spec["versions"][0].as_object_mut().unwrap().remove("schema");
    assert_eq!(
        spec["versions"],
        json!([{"name": "v1", "served": false, "storage": true, "deprecated": true, "subresources": {
            "status": {},
            "scale": {
                "specReplicasPath": ".spec.size",
                "statusReplicasPath": ".status.size",
                "labelSelectorPath": ".status.selector",
            },
        }}])
    );
}

#[test]
fn errors_name_the_crd_the_field_and_the_value() {
    let storage = "spec.versions must have exactly one storage version, but has";
    let conversion = Conversion::Webhook {
        namespace: "a",
        service: "b",
        path: "/",
        review_versions: &["v2"],
    };
    for (crd, expected) in [
        (with_versions(&[]), format!("{storage} []")),
        (with_versions(&[version("v1", false)]), format!("{storage} []")),
        (
            with_versions(&[version("v1", true), version("v2", false), version("v3", true)]),
            format!(r#"{storage} ["v1", "v3"]"#),
        ),
        (
            with_versions(&[version("v1", true), version("v1", false)]),
            r#"spec.versions lists "v1" twice"#.to_owned(),
        ),
        (
            Crd {
                conversion,
                ..NODE_POOLS
            },
            r#"spec.conversion.webhook.conversionReviewVersions must include v1 or v1beta1, but is ["v2"]"#
                .to_owned(),
        ),
    ] {
        let error = crd.generate().unwrap_err().to_string();
        assert_eq!(error, format!("CRD nodepools.apps.openyurt.io: {expected}"));
    }
}
