//! The webhooks of PlatformAdmins.

use edge_api::NODE_POOLS;
use edge_api::platform_admin::PLATFORM_ADMINS;
use machinery::ApiError;
use machinery::patch::merge_patch;
use pools_plan::admission::{Lookup, LookupBy, Lookups, Operation, Request, WEBHOOKS};
use serde_json::{Value, json};

fn admin(patch: &Value) -> Value {
    let mut admin = json!({
        "apiVersion": "iot.openyurt.io/v1beta1", "kind": "PlatformAdmin",
        "metadata": {"namespace": "a", "name": "edgex"}, "spec": {"nodepools": ["free"]},
    });
    merge_patch(&mut admin, patch);
    admin
}

fn admit(old: Value, mut object: Value) -> Result<Value, ApiError> {
    let mut lookups = Lookups::default();
    for pool in ["free", "taken"] {
        lookups = lookups.with_object(&NODE_POOLS, json!({"metadata": {"name": pool}}));
    }
    let list_all = Lookup {
        resource: PLATFORM_ADMINS,
        namespace: String::new(),
        by: LookupBy::Labels(String::new()),
    };
    let same_name_admin = admin(&json!({"metadata": {"namespace": "b"}, "spec": {"nodepools": ["taken"]}}));
    lookups.insert(list_all, vec![admin(&json!({})), same_name_admin]);
    for webhook in WEBHOOKS.iter().filter(|it| it.resource == PLATFORM_ADMINS) {
        let request = Request {
            operation: if old.is_null() {
                Operation::Create
            } else {
                Operation::Update
            },
            user: "admin".to_owned(),
            object,
            old_object: old.clone(),
            working_namespace: "edge".to_owned(),
        };
        object = webhook.admit(&request, &lookups)?;
    }
    Ok(object)
}

#[test]
fn defaults_the_version_and_the_platform() {
    let admitted = admit(Value::Null, admin(&json!({"spec": {"version": ""}}))).unwrap();
    assert_eq!(
        admitted["spec"],
        json!({"version": "napa", "platform": "edgex", "nodepools": ["free"]})
    );
}

#[test]
fn rejects_undeployable_specs() {
    assert_eq!(
        admit(Value::Null, admin(&json!({"kind": "Device"})))
            .unwrap_err()
            .code,
        400
    );
    let valid = admin(&json!({}));
    for (patch, expected) in [
        (
            json!({"spec": {"platform": "x"}}),
            r#"spec.platform: Unsupported value: "x""#,
        ),
        (
            json!({"spec": {"version": "levski"}}),
            r#"supported values: "napa", "minnesota""#,
        ),
        (
            json!({"spec": {"security": true}}),
            "secure mode is not supported",
        ),
        (
            json!({"spec": {"imageRegistry": "https://mirror"}}),
            "spec.imageRegistry",
        ),
        (
            json!({"spec": {"nodepools": null}}),
            "spec.nodepools: Required value",
        ),
        (
            json!({"spec": {"nodepools": ["free", "free"]}}),
            "spec.nodepools[1]: Duplicate",
        ),
        (
            json!({"spec": {"nodepools": ["nowhere"]}}),
            "spec.nodepools[0]: Not found",
        ),
        (
            json!({"spec": {"nodepools": ["taken"]}}),
            "already in PlatformAdmin b/edgex",
        ),
        (
            json!({"metadata": {"name": "a".repeat(26)}}),
            "at most 63 characters",
        ),
    ] {
        for old in [Value::Null, valid.clone()] {
            let error = admit(old, admin(&patch)).unwrap_err();
            assert!(
                error.code == 422 && error.to_string().contains(expected),
                "{patch}: {error}"
            );
        }
        admit(admin(&patch), valid.clone()).unwrap();
    }
    let deleted = admin(
        &json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": {"security": true}}),
    );
    admit(deleted.clone(), deleted).unwrap();
}
