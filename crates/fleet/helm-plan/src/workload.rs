//! The workloads of a release, whose health decides whether the chart is available.

use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use fleet_api::kubernetes::{DAEMON_SETS, DEPLOYMENTS, JOBS, REPLICA_SETS, STATEFUL_SETS};

use crate::manifest;

/// The workload kinds that affect availability.
static KINDS: [ApiResource; 5] = [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, REPLICA_SETS, JOBS];

/// Selects the objects of all releases.
pub const SELECTOR: &str = "app.kubernetes.io/managed-by=Helm";

/// Identifies a workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Workload {
    pub resource: &'static ApiResource,
    pub namespace: String,
    pub name: String,
}

/// The workloads in the manifest of a release in `namespace`.
pub(crate) fn from_manifest(manifest: &str, namespace: &str) -> Vec<Workload> {
    // CRDs can be megabytes, and need not be parsed.
    let candidates = manifest.split(manifest::SEPARATOR).filter(|text| {
        !text.contains("\nkind: CustomResourceDefinition") && KINDS.iter().any(|it| text.contains(&*it.kind))
    });
    let objects = candidates.flat_map(|text| manifest::objects(text, namespace));
    let workload = |object: Value| {
        let has_kind = |it: &&ApiResource| {
            it.kind == meta::kind(&object) && it.api_version() == meta::api_version(&object)
        };
        Some(Workload {
            resource: KINDS.iter().find(has_kind)?,
            namespace: meta::namespace(&object).to_owned(),
            name: meta::name(&object).to_owned(),
        })
    };
    objects.filter_map(workload).collect()
}

/// Projects a workload to the fields that a watch cache keeps.
pub fn project(object: Value) -> Value {
    let pick = |source: &Value, fields: &[&str]| -> Value {
        fields
            .iter()
            .filter_map(|field| Some((*field, source.get(field)?.clone())))
            .collect()
    };
    json!({
        "metadata": pick(&object["metadata"], &["namespace", "name", "uid", "generation", "resourceVersion"]),
        "spec": pick(&object["spec"], &["replicas", "updateStrategy"]),
        "status": object["status"].as_object().cloned().unwrap_or_default(),
    })
}

impl Workload {
    /// Returns the workload's entry in the format of `manifestStatuses`. `live` is [`project`]ed. A missing Job was
    /// cleaned up, and is not reported.
    pub fn report(&self, live: Option<&Value>) -> Option<Value> {
        let mut entry = json!({
            "apiVersion": self.resource.api_version(), "kind": self.resource.kind,
            "namespace": self.namespace, "name": self.name,
        });
        let Some(live) = live else {
            return (*self.resource != JOBS).then_some(entry);
        };
        entry["generation"] = json!(meta::generation(live));
        entry["spec"] = live["spec"].clone();
        entry["observedStatus"] = live["status"].clone();
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_workloads_of_a_manifest() {
        let manifest = "---\n# Source: a\napiVersion: apps/v1\nkind: Deployment\nmetadata:\n  name: a\n  labels: {x: a, x: b}\n\
            ---\n{\"apiVersion\": \"batch/v1\", \"kind\": \"Job\", \"metadata\": {\"name\": \"b\", \"namespace\": \"other\"}}\n\
            ---\napiVersion: example.com/v1\nkind: Job\nmetadata: {name: custom}\n\
            ---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: c}\ndata:\n  a: |\n    ---\n    kind: Deployment\n\
            ---\nkind: List\nitems: [{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: d}}]\n";
        let found = from_manifest(manifest, "shop");
        let names: Vec<String> = found
            .iter()
            .map(|it| format!("{} {}/{}", it.resource.kind, it.namespace, it.name))
            .collect();
        assert_eq!(names, ["Deployment shop/a", "Job other/b", "DaemonSet shop/d"]);
        assert!(found[0].report(None).is_some() && found[1].report(None).is_none());
    }
}
