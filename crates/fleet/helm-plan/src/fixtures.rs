//! Objects for tests: the release `shop/web` of the chart `nginx` 1.0.0 with the values `{"a": 1}`.

use machinery::patch::merge_patch;
use serde_json::{Value, json};

use crate::stored::{self, StoredRevision};

/// When every revision was deployed.
pub(crate) const DEPLOYED: &str = "2026-01-02T15:04:05.9+01:00";

/// A HelmRelease, with changes to its spec.
pub(crate) fn release(changes: &Value) -> Value {
    let mut spec = json!({"repo": "https://charts.example.com", "chart": "nginx", "version": "1.0.0",
        "releaseName": "web", "targetNamespace": "shop", "overrides": fleet_api::secret::encode("a: 1")});
    merge_patch(&mut spec, changes);
    json!({"metadata": {"name": "app-helm-team-web", "namespace": "cluster", "generation": 3}, "spec": spec})
}

/// Returns Helm's Secret for a revision.
pub(crate) fn revision(number: i64, status: &str) -> Value {
    let record = json!({
        "name": "web", "version": number, "config": {"a": 1.0}, "hooks": [],
        "info": {"status": status, "first_deployed": DEPLOYED, "last_deployed": DEPLOYED, "notes": "Enjoy"},
        "chart": {"metadata": {"name": "nginx", "version": "1.0.0"}, "templates": []},
    });
    json!({
        "metadata": {"namespace": "shop", "name": format!("web.v{number}"),
            "labels": {"name": "web", "version": number.to_string(), "status": status}},
        "data": {"release": stored::pack(&record)},
    })
}

pub(crate) fn stored(number: i64, status: &str) -> StoredRevision {
    StoredRevision::newest(vec![revision(number, status)])
        .unwrap()
        .unwrap()
}
