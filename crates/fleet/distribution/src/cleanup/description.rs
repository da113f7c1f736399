//! Finalizes a Description on the hub when its member is lost.
//!
//! Normally the agent deletes a Description's objects and removes the finalizer. If the member is unreachable, that
//! would never happen, so the hub removes it.

use std::sync::Arc;
use std::time::Duration;

use fleet_api::apps::{Description, DescriptionPhase};

use fleet_api::annotations::FENCED;
use fleet_api::{apps, clusters, entry, finalizers, labels, reasons};
use machinery::meta;
use serde_json::Value;

use crate::action::{Action, Next, Plan, remove_finalizers};
use crate::feed::Feed;
use crate::render::kept;

/// The inputs of [`plan`].
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub description: &'a Value,
    /// The Description's Subscription, if it still exists.
    pub subscription: Option<&'a Value>,
    /// How long the namespace has been terminating, if it is.
    pub namespace_terminating_for: Option<Duration>,
    /// The ManagedClusters in the namespace, normally one.
    pub clusters: &'a [Arc<Value>],
    /// The HelmReleases that are labelled with the Description's UID.
    pub releases: &'a [Arc<Value>],
    /// How long the cluster has reported that it is not ready. Zero if it is ready or the duration is unknown.
    pub unready_for: Duration,
    /// A stateful feed that the member may still be running and that other clusters are due to take over.
    pub stateful_feed: Option<&'a Feed>,
}

/// How long a member may report that it is not ready before its objects are abandoned.
pub const UNREADY_TIMEOUT: Duration = Duration::from_secs(600);

/// How long a member may keep deleting objects once its namespace, and with it its credential, is being deleted.
const NAMESPACE_GRACE: Duration = Duration::from_secs(30);

/// Reconciles a Description that is being deleted.
pub fn plan(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    let description = view.description;
    if !meta::is_deleting(description) {
        return plan;
    }
    if fleet_api::pause::in_effect(description).is_some() && view.namespace_terminating_for.is_none() {
        plan.next = Next::Blocked(fleet_api::cause::Reason::Paused.to_string());
        return plan;
    }
    let reachability = reachability(view);
    if let (Reachability::Lost(_), Some(cluster)) = (&reachability, view.clusters.first())
        && !clusters::is_fenced(cluster)
        && !meta::is_deleting(cluster)
    {
        let name = meta::name(cluster);
        if let Some(feed) = view.stateful_feed {
            plan.next = Next::Blocked(format!(
                "{feed} is stateful and may still be running in ManagedCluster \"{name}\", which is not ready; if \
                 it is stopped, delete the ManagedCluster or label it {FENCED}=true"
            ));
            return plan;
        }
        // Without the Description, the returning member would delete the objects as orphans.
        if view.subscription.is_some_and(fleet_api::data::is_annotated)
            || !kept::listed(description).is_empty()
        {
            plan.next = Next::Blocked(format!(
                "waiting for ManagedCluster \"{name}\", which is not ready, to release the objects"
            ));
            return plan;
        }
    }
    let (lost, delay) = match reachability {
        Reachability::Reachable => (None, None),
        Reachability::LostAfter(delay) => (None, Some(delay)),
        Reachability::Lost(reason) => (Some(reason), None),
    };
    for release in view.releases {
        if !meta::is_deleting(release) {
            plan.push(Action::delete(&apps::HELM_RELEASES, release));
        } else if lost.is_some()
            && let Some(patch) = remove_finalizers(release, &[finalizers::APP])
        {
            plan.push(Action::patch(&apps::HELM_RELEASES, release, patch));
        }
    }
    if lost.is_none() && Description::view(description).is_helm() && view.releases.is_empty() {
        // A Helm Description consists only of its releases, and no agent finalizes it.
        if let Some(patch) = remove_finalizers(description, &[finalizers::APP]) {
            plan.push(Action::patch(&apps::DESCRIPTIONS, description, patch));
        }
        return plan;
    }
    let Some(lost) = lost else {
        let waiting = || Next::Blocked("waiting for the agent to delete the objects".to_owned());
        plan.next = delay.map_or_else(waiting, Next::RequeueAfter);
        return plan;
    };
    if !view.releases.is_empty() {
        plan.next = Next::Blocked(format!(
            "waiting for {} HelmRelease(s) to be deleted",
            view.releases.len()
        ));
        return plan;
    }
    if let Some(patch) = remove_finalizers(description, &[finalizers::APP]) {
        plan.push(Action::warning(
            description,
            reasons::FAILED_DELETING_DESCRIPTION,
            format!("the objects stay in the member cluster: {lost}"),
        ));
        plan.actions.extend(
            view.subscription
                .map(|it| left_behind_event(it, description, &lost)),
        );
        plan.push(Action::patch(&apps::DESCRIPTIONS, description, patch));
    }
    plan
}

/// Returns the event that lists the objects left in a member when a Description is finalized without its agent. It is
/// recorded on the Subscription, because events in the cluster namespace are deleted with that namespace.
pub fn left_behind_event(subscription: &Value, description: &Value, reason: &str) -> Action {
    let view = Description::view(description);
    let reported = view.status().manifest_statuses();
    let remaining: Vec<Feed> = if view.is_helm() {
        view.spec().charts().iter().map(|chart| chart.feed()).collect()
    } else if (view.status().phase() == DescriptionPhase::Uninstalling
        || fleet_api::index::reference(description).is_some())
        && !reported.is_empty()
    {
        reported.iter().map(|entry| entry.feed()).collect()
    } else {
        entry::entries(description).map(|it| it.feed()).collect()
    };
    let remaining: Vec<String> = remaining.iter().map(ToString::to_string).collect();
    let cluster = meta::label(description, labels::CLUSTER_NAME).unwrap_or(meta::namespace(description));
    let note = format!(
        "cluster \"{cluster}\" did not confirm the removal ({reason}); {} object(s) may remain in it: {}",
        remaining.len(),
        remaining.join(", ")
    );
    Action::warning(subscription, reasons::OBJECTS_LEFT_BEHIND, note)
}

/// Whether a member can still delete its objects.
enum Reachability {
    /// It can, or may yet be able to.
    Reachable,
    /// It counts as lost after this delay.
    LostAfter(Duration),
    /// It cannot, for this reason.
    Lost(String),
}

/// Returns whether a member is lost. One whose namespace is being deleted is lost after [`NAMESPACE_GRACE`].
fn reachability(view: &View<'_>) -> Reachability {
    match (reachability_from_status(view), view.namespace_terminating_for) {
        (reachability @ Reachability::Lost(_), _) | (reachability, None) => reachability,
        (_, Some(age)) if age < NAMESPACE_GRACE => Reachability::LostAfter(NAMESPACE_GRACE - age),
        (_, Some(_)) => Reachability::Lost(format!(
            "its namespace \"{}\" is deleted",
            meta::namespace(view.description)
        )),
    }
}

/// Returns whether a member is lost, according to its ManagedCluster.
///
/// A member that has not reported yet is not lost: its first heartbeat may be in flight, and the lifecycle controller
/// marks it `Unknown` after the grace period. A member that is being removed from the fleet is not lost while it
/// responds, because it deletes its objects before its credential is revoked. A member that reports `Ready=False` has
/// an agent that keeps retrying, so it gets [`UNREADY_TIMEOUT`].
fn reachability_from_status(view: &View<'_>) -> Reachability {
    let Some(cluster) = view.clusters.first() else {
        return Reachability::Lost("there is no ManagedCluster in the namespace".to_owned());
    };
    let Some(ready) = machinery::conditions::condition(cluster, reasons::READY) else {
        return Reachability::Reachable;
    };
    let status = ready["status"].as_str().unwrap_or_default();
    match status {
        "True" => Reachability::Reachable,
        "False" if view.unready_for < UNREADY_TIMEOUT => {
            Reachability::LostAfter(UNREADY_TIMEOUT - view.unready_for)
        }
        _ => Reachability::Lost(format!(
            "ManagedCluster \"{}\" is not ready (Ready is {status})",
            meta::name(cluster)
        )),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cluster(ready: Option<&str>) -> Arc<Value> {
        let conditions: Vec<Value> = ready
            .iter()
            .map(|status| json!({"type": "Ready", "status": status}))
            .collect();
        Arc::new(json!({"metadata": {"name": "edge-7"}, "status": {"conditions": conditions}}))
    }

    #[test]
    fn releases_a_helm_description_after_its_last_release() {
        let description = json!({"kind": "Description", "spec": {"deployer": "Helm"}, "metadata": {
            "namespace": "ns", "name": "d", "finalizers": ["apps.clusternet.io/finalizer"], "deletionTimestamp": "x"}});
        let release = Arc::new(json!({"metadata": {"name": "r", "deletionTimestamp": "x"}}));
        for (releases, patches) in [(&[][..], 1), (&[release][..], 0)] {
            let plan = plan(&View {
                description: &description,
                subscription: None,
                namespace_terminating_for: None,
                clusters: &[cluster(Some("True"))],
                releases,
                unready_for: Duration::ZERO,
                stateful_feed: None,
            });
            assert_eq!(plan.actions.len(), patches, "{plan:?}");
        }
    }

    fn check(deleting: bool, clusters: &[Arc<Value>], releases: &[Arc<Value>]) -> String {
        check_after(0, deleting, clusters, releases)
    }

    fn check_after(seconds: u64, deleting: bool, clusters: &[Arc<Value>], releases: &[Arc<Value>]) -> String {
        let mut description = json!({"kind": "Description", "metadata": {
            "namespace": "ns", "name": "d", "finalizers": ["apps.clusternet.io/finalizer", "theirs"], "resourceVersion": "7"}});
        if deleting {
            description["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        let plan = plan(&View {
            description: &description,
            subscription: None,
            namespace_terminating_for: None,
            clusters,
            releases,
            unready_for: Duration::from_secs(seconds),
            stateful_feed: None,
        });
        let mut steps = Vec::new();
        for action in &plan.actions {
            steps.push(match action {
                Action::Create { .. } => "create".to_owned(),
                Action::Patch { patch, .. } => format!("patch {}", patch["metadata"]),
                Action::Apply { .. } => panic!("unexpected server-side apply"),
                Action::Delete { target, .. } => format!("delete {}", target.name),
                Action::Event { note, .. } => note.clone(),
            });
        }
        match plan.next {
            Next::Done => {}
            Next::Blocked(reason) => steps.push(reason),
            Next::RequeueAfter(delay) => steps.push(format!("again in {} s", delay.as_secs())),
        }
        steps.join("; ")
    }

    #[test]
    fn waits_for_a_reachable_agent() {
        assert_eq!(check(false, &[], &[]), "");
        for ready in [None, Some("True")] {
            assert_eq!(
                check(true, &[cluster(ready)], &[]),
                "waiting for the agent to delete the objects"
            );
        }
    }

    #[test]
    fn removes_the_finalizer_when_the_member_is_lost() {
        let patch = r#"patch {"finalizers":["theirs"],"resourceVersion":"7"}"#;
        assert_eq!(
            check(true, &[], &[]),
            format!(
                "the objects stay in the member cluster: there is no ManagedCluster in the namespace; {patch}"
            )
        );
        let text = check(true, &[cluster(Some("Unknown"))], &[]);
        assert!(
            text.contains("ManagedCluster \"edge-7\" is not ready (Ready is Unknown)")
                && text.ends_with(patch)
        );
    }

    #[test]
    fn waits_for_an_unready_member_that_still_reports() {
        let unready = [cluster(Some("False"))];
        assert_eq!(check_after(100, true, &unready, &[]), "again in 500 s");
        assert!(check_after(600, true, &unready, &[]).contains("(Ready is False)"));
    }

    /// An unreachable cluster may still be running the workload, unless it is fenced or deleted.
    #[test]
    fn keeps_a_stateful_description_until_fenced() {
        let description = json!({"kind": "Description", "metadata": {"namespace": "ns", "name": "d",
            "finalizers": ["apps.clusternet.io/finalizer"], "deletionTimestamp": "x"}});
        let feed = Feed::from_value(&json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db"}));
        let mut fenced = Value::clone(&cluster(Some("Unknown")));
        let mut deleted = fenced.clone();
        deleted["metadata"]["deletionTimestamp"] = json!("x");
        meta::set_label(&mut fenced, FENCED, "true");
        for (case, clusters, stateful_feed, released) in [
            ("unreachable", vec![cluster(Some("Unknown"))], Some(&feed), false),
            ("stateless", vec![cluster(Some("Unknown"))], None, true),
            ("fenced", vec![Arc::new(fenced)], Some(&feed), true),
            ("deleted", vec![Arc::new(deleted)], Some(&feed), true),
            ("no cluster", vec![], Some(&feed), true),
        ] {
            let plan = plan(&View {
                description: &description,
                subscription: None,
                namespace_terminating_for: None,
                clusters: &clusters,
                releases: &[],
                unready_for: Duration::ZERO,
                stateful_feed,
            });
            assert_eq!(!plan.actions.is_empty(), released, "{case}: {plan:?}");
            assert_eq!(matches!(plan.next, Next::Blocked(_)), !released, "{case}");
        }
    }

    #[test]
    fn an_offline_member_must_confirm_that_it_keeps_the_objects() {
        let plan = plan(&View {
            description: &json!({"metadata": {"finalizers": [finalizers::APP], "deletionTimestamp": "x"}}),
            subscription: Some(&json!({"metadata": {"annotations": {fleet_api::annotations::KEEP: "true"}}})),
            namespace_terminating_for: None,
            clusters: &[cluster(Some("Unknown"))],
            releases: &[],
            unready_for: Duration::ZERO,
            stateful_feed: None,
        });
        assert!(
            !plan.has_writes() && matches!(plan.next, Next::Blocked(_)),
            "{plan:?}"
        );
    }

    #[test]
    fn deletes_releases_first() {
        let release =
            Arc::new(json!({"metadata": {"name": "r", "finalizers": ["apps.clusternet.io/finalizer"]}}));
        let mut deleting = Value::clone(&release);
        deleting["metadata"]["deletionTimestamp"] = json!("x");
        assert_eq!(
            check(true, &[cluster(Some("True"))], &[Arc::clone(&release)]),
            "delete r; waiting for the agent to delete the objects"
        );
        assert_eq!(
            check(true, &[], &[Arc::new(deleting)]),
            r#"patch {"finalizers":[]}; waiting for 1 HelmRelease(s) to be deleted"#
        );
    }
}
