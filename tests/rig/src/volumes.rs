//! Binds claims, because no member has a provisioner.

use serde_json::{Value, json};

use crate::{Api, text};

/// Reports a simulated member's claim as bound, which Helm waits for.
pub fn set_bound(api: &Api, claim: &Value) -> anyhow::Result<()> {
    let metadata = &claim["metadata"];
    let (namespace, name) = (text(&metadata["namespace"]), text(&metadata["name"]));
    let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}/status");
    api.request("PATCH", &path, Some(&json!({"status": {"phase": "Bound"}})))
        .map(drop)
}

/// Creates a volume that a real controller manager binds to the claim.
pub fn provision(api: &Api, claim: &Value) -> anyhow::Result<()> {
    let metadata = &claim["metadata"];
    let volume = json!({
        "metadata": {"name": metadata["uid"]},
        "spec": {
            "accessModes": claim["spec"]["accessModes"], "capacity": {"storage": "1Gi"},
            "csi": {"driver": "example.com", "volumeHandle": metadata["uid"]},
            "claimRef": {"namespace": metadata["namespace"], "name": metadata["name"], "uid": metadata["uid"]},
        },
    });
    api.request("POST", "/api/v1/persistentvolumes", Some(&volume))
        .map(drop)
}
