//! Cluster initialization: nothing else may be scheduled to a new cluster before its init workload is deployed.

use std::sync::Arc;

use fleet_api::apps::Description;
use fleet_api::clusters::ManagedCluster;
use fleet_api::{annotations, labels, reasons};
use machinery::meta;
use serde_json::Value;

/// The gate `ClusterInit`.
#[derive(Clone, Copy)]
pub enum Init<'a> {
    /// New clusters wait for nothing.
    Off,
    /// They wait for their init workload.
    On {
        /// The Bases in the cluster namespace.
        bases: &'a [Arc<Value>],
        /// The Descriptions in the cluster namespace.
        descriptions: &'a [Arc<Value>],
    },
}

/// The state of a cluster's initialization.
pub(super) enum InitState {
    Disabled,
    /// Waiting for the init workload, whose Base may not be known yet.
    Waiting {
        base: Option<String>,
        message: String,
    },
    /// The init workload has just been deployed.
    Done {
        base: String,
    },
    /// The `ClusterInit` condition is already true.
    AlreadyInitialized,
}

/// Returns a cluster's initialization state. Once it is initialized, even from before the gate was enabled, later
/// changes to the workload never block scheduling again.
pub(super) fn init_state(cluster: &Value, init: Init<'_>) -> InitState {
    let Init::On { bases, descriptions } = init else {
        return InitState::Disabled;
    };
    if meta::annotation(cluster, annotations::SKIP_CLUSTER_INIT) == Some("true") {
        return InitState::Disabled;
    }
    let mut conditions = ManagedCluster::view(cluster).status().conditions().iter();
    if conditions.any(|it| it["type"] == reasons::CLUSTER_INIT && it["status"] == "True") {
        return InitState::AlreadyInitialized;
    }
    let Some(base) = init_base(cluster, bases) else {
        let message =
            "there is no init workload yet: none of the cluster's Subscriptions is marked as its default";
        return InitState::Waiting {
            base: None,
            message: message.to_owned(),
        };
    };
    let owner = bases
        .iter()
        .find(|it| meta::name(it) == base)
        .map(|it| meta::uid(it));
    let is_owned = |it: &&Arc<Value>| owner.is_some() && meta::label(it, labels::CONFIG_UID) == owner;
    let mut owned = descriptions.iter().filter(is_owned).peekable();
    if owned.peek().is_some() && owned.all(|it| Description::view(it).is_success()) {
        return InitState::Done { base };
    }
    InitState::Waiting {
        message: format!("waiting for the init workload of Base \"{base}\""),
        base: Some(base),
    }
}

/// Returns the Base of a cluster's init workload: the one in its spec, else the one in its annotation, else the newest
/// default.
fn init_base(cluster: &Value, bases: &[Arc<Value>]) -> Option<String> {
    let from_spec = ManagedCluster::view(cluster)
        .spec()
        .cluster_init_base_name()
        .filter(|name| !name.is_empty());
    let annotated = || meta::annotation(cluster, annotations::CLUSTER_INIT_BASE);
    let newest = || {
        let is_default = |it: &&Arc<Value>| {
            !meta::is_deleting(it)
                && meta::annotation(it, annotations::IS_DEFAULT_CLUSTER_INIT) == Some("true")
        };
        let bases = bases.iter().filter(is_default);
        bases
            .max_by_key(|it| (meta::creation_timestamp(it), meta::name(it)))
            .map(|it| meta::name(it))
    };
    from_spec.or_else(annotated).or_else(newest).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use distribution::Action;
    use serde_json::json;

    use super::super::plan;
    use super::*;

    const NOW: &str = "2026-01-03T12:00:00Z";

    fn cluster() -> Value {
        json!({"metadata": {"name": "c", "creationTimestamp": NOW}, "spec": {},
            "status": {"lastObservedTime": NOW, "heartbeatFrequencySeconds": 60}})
    }

    #[test]
    fn a_new_cluster_waits_for_its_init_workload_once() {
        let base = |name: &str, created: &str, default: &str| {
            Arc::new(
                json!({"metadata": {"name": name, "uid": format!("uid-{name}"), "creationTimestamp": created,
                "annotations": {annotations::IS_DEFAULT_CLUSTER_INIT: default}}}),
            )
        };
        let bases = [
            base("old", "2026-01-01T00:00:00Z", "true"),
            base("new", "2026-01-02T00:00:00Z", "true"),
            base("other", "2026-01-03T00:00:00Z", "false"),
        ];
        let description = |base: &str, phase: &str| {
            Arc::new(
                json!({"metadata": {"labels": {labels::CONFIG_UID: format!("uid-{base}")}}, "status": {"phase": phase}}),
            )
        };
        // Reconciles the cluster once. Returns the condition's reason and whether the taint is set.
        let reconcile = |cluster: &mut Value, bases: &[Arc<Value>], descriptions: &[Arc<Value>]| {
            let view = plan::View {
                cluster,
                now: NOW.parse().unwrap(),
                heartbeat_age: std::time::Duration::ZERO,
                init: Init::On { bases, descriptions },
            };
            for action in plan::plan(&view).actions {
                if let Action::Patch { patch, .. } = action {
                    machinery::patch::merge_patch(cluster, &patch);
                }
            }
            let conditions = cluster["status"]["conditions"].as_array().unwrap();
            let init = conditions
                .iter()
                .find(|it| it["type"] == reasons::CLUSTER_INIT)
                .unwrap();
            let mut taints = cluster["spec"]["taints"].as_array().into_iter().flatten();
            let tainted = taints.any(|it| it["key"] == reasons::TAINT_INITIALIZATION);
            (init["reason"].as_str().unwrap().to_owned(), tainted)
        };
        let waiting = ("ClusterInitWaiting".to_owned(), true);
        let done = ("ClusterInitDone".to_owned(), false);
        let mut new = cluster();
        assert_eq!(reconcile(&mut new, &[], &[]), waiting);
        assert_eq!(reconcile(&mut new, &bases, &[]), waiting);
        assert_eq!(new["spec"]["clusterInitBaseName"], "new");
        let partial = [
            description("new", "Success"),
            description("new", "Pending"),
            description("old", "Success"),
        ];
        assert_eq!(reconcile(&mut new, &bases[1..], &partial), waiting);
        assert_eq!(reconcile(&mut new, &bases, &partial[..1]), done);
        assert_eq!(reconcile(&mut new, &bases, &partial), done, "stays initialized");

        let mut named = cluster();
        meta::set_annotation(&mut named, annotations::CLUSTER_INIT_BASE, "old");
        assert_eq!(reconcile(&mut named, &bases, &partial), done);
        assert_eq!(named["spec"]["clusterInitBaseName"], "old");

        let mut initialized = cluster();
        initialized["status"]["conditions"] =
            json!([{"type": "ClusterInit", "status": "True", "reason": "ClusterInitDisabled"}]);
        assert_eq!(
            reconcile(&mut initialized, &bases, &[]),
            ("ClusterInitDisabled".to_owned(), false),
            "existing clusters are unaffected"
        );
        let mut skipped = cluster();
        meta::set_annotation(&mut skipped, annotations::SKIP_CLUSTER_INIT, "true");
        assert_eq!(
            reconcile(&mut skipped, &bases, &[]),
            ("ClusterInitDisabled".to_owned(), false)
        );
    }
}
