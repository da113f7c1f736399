//! An upgrade of agents, which is an application: one Job, and a Rollout.
//!
//! Each upgrade is a new one, for a fixed set of clusters. With one for all, a cluster that is added later would get the
//! stable version at once, outside any wave, and even if its agent is newer.

use std::collections::BTreeSet;
use std::time::Duration;

use distribution::agent_upgrade::{PREFIX, cluster_ids, subscribers};
use distribution::rollout::{FAIL_FAST, NEEDS_ROLLOUT};
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::clusters::ManagedCluster;
use fleet_api::feed::Feed;
use fleet_api::install::{self, AgentOptions, agent_image};
use fleet_api::names::{AGENT_VERSION_PREFIX, SYSTEM_NAMESPACE};
use fleet_api::rollouts::{ROLLOUTS, Rollout, RolloutPhase};
use fleet_api::run;
use fleet_client::Hub;
use fleet_client::resolve::Selection;
use k8s_client::{ListOptions, Patch};
use machinery::json::items;
use machinery::meta;
use machinery::patch::merge_patch;
use serde_json::{Value, json};

use crate::apply::{Apply, Prune, apply};
use crate::delete::{Delete, delete};
use crate::observer::Unattended;
use crate::write::Tracking;
use crate::{DryRunMode, Error};

/// How long the Job's pod stays on a node that is lost, in place of Kubernetes' 5 minutes.
const LOST_NODE_SECONDS: u32 = 30;
/// The time for Kubernetes to notice a lost node, and for the Job to start its further pods.
const RETRY_ALLOWANCE: Duration = Duration::from_mins(2);

#[derive(Debug, Default)]
pub struct Request {
    pub image: String,
    pub job_arguments: Vec<String>,
    pub timeout: Duration,
    /// A Rollout's spec.
    pub rollout: Option<Value>,
    pub pull_secrets: Vec<Value>,
    pub tolerations: Vec<Value>,
    pub is_dry_run: bool,
}

/// A selected cluster.
#[derive(Debug)]
pub struct Member {
    pub cluster: Value,
    /// That of its agent: null if there is none, and `None` if it cannot be read.
    pub deployment: Option<Value>,
}

fn id(cluster: &Value) -> &str {
    ManagedCluster::view(cluster).spec().cluster_id()
}

impl Member {
    /// Whether its agent was installed without its node affinity. Such a cluster may refuse a Job that has one.
    fn lacks_node_affinity(&self) -> bool {
        let deployment = self.deployment.as_ref().filter(|it| agent_image(it).is_some());
        deployment.is_some_and(|it| it["spec"]["template"]["spec"]["affinity"]["nodeAffinity"].is_null())
    }

    /// Returns why it takes no part. One that has the image does, because an earlier upgrade may be about to change that.
    pub fn skip_reason(&self) -> Option<&'static str> {
        let (cluster, deployment) = (ManagedCluster::view(&self.cluster), self.deployment.as_ref());
        Some(
            match (cluster.status().agent_version(), deployment.map(agent_image)) {
                (None, _) => "its agent has reported no version",
                (Some(version), _) if !version.starts_with(AGENT_VERSION_PREFIX) => {
                    "it runs Clusternet's agent"
                }
                (_, Some(None)) => "its agent does not run in a pod",
                _ if cluster.has_outdated_agent() => "its agent is too old; upgrade it with `tombolo join`",
                _ => return None,
            },
        )
    }
}

fn job(name: &str, request: &Request, members: &[&Member]) -> Value {
    let options = AgentOptions {
        image: &request.image,
        hub_url: "",
        name: None,
        sync_mode: None,
        replicas: 1,
        has_ca: false,
    };
    let mut pod = install::agent(&options)["spec"]["template"]["spec"].take();
    merge_patch(&mut pod, &json!({"restartPolicy": "Never", "volumes": null}));
    let job_uid = json!({"fieldRef": {"fieldPath": "metadata.labels['controller-uid']"}});
    let container = json!({
        "args": request.job_arguments, "env": [{"name": install::UPGRADE_JOB_VARIABLE, "valueFrom": job_uid}],
        "terminationMessagePolicy": "FallbackToLogsOnError", "volumeMounts": null, "livenessProbe": null, "readinessProbe": null,
    });
    merge_patch(&mut pod["containers"][0], &container);
    if !members.iter().any(|it| it.lacks_node_affinity()) {
        pod["affinity"] = json!({"nodeAffinity": install::agent_node_affinity()});
    }
    // They come first, because the first toleration that matches a taint decides when the pod is evicted.
    let lost_node = ["not-ready", "unreachable"].map(|it| {
        json!({"key": format!("node.kubernetes.io/{it}"), "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": LOST_NODE_SECONDS})
    });
    // A pull secret or a taint that a cluster lacks does no harm there.
    for (field, own, given) in [
        ("imagePullSecrets", &[][..], &request.pull_secrets),
        ("tolerations", &lost_node[..], &request.tolerations),
    ] {
        let found = members
            .iter()
            .flat_map(|it| &it.deployment)
            .flat_map(|it| items(&it["spec"]["template"]["spec"][field]));
        let mut seen = BTreeSet::new();
        pod[field] = own
            .iter()
            .chain(found)
            .chain(given)
            .filter(|it| seen.insert(it.to_string()))
            .cloned()
            .collect();
    }
    // With a podFailurePolicy, a pod would be replaced only once its kubelet reports its end, which a lost node never
    // does. So every pod is retried, and after a verdict on the image the further ones only repeat that.
    json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": {"namespace": SYSTEM_NAMESPACE, "name": name, "annotations": {run::RUN: "before"}},
        "spec": {"backoffLimit": 2, "template": {"spec": pod}},
    })
}

fn rollout(name: &str, request: &Request) -> Value {
    let deadline = format!("{}s", (2 * request.timeout + RETRY_ALLOWANCE).as_secs());
    let mut spec = json!({"subscription": name, "waves": [{"name": "first", "count": 1}], "maxConcurrent": "10%", "progressDeadline": deadline});
    request.rollout.iter().for_each(|it| merge_patch(&mut spec, it));
    let metadata = json!({"namespace": SYSTEM_NAMESPACE, "name": name, "annotations": {FAIL_FAST: "true"}});
    json!({"apiVersion": ROLLOUTS.api_version(), "kind": ROLLOUTS.kind, "metadata": metadata, "spec": spec})
}

/// Its toleration binds clusters that are offline or cordoned too.
fn objects(name: &str, request: &Request, members: &[&Member]) -> Vec<Value> {
    let (job, ids) = (
        job(name, request, members),
        Vec::from_iter(members.iter().map(|it| id(&it.cluster))),
    );
    let subscription = json!({
        "apiVersion": SUBSCRIPTIONS.api_version(), "kind": SUBSCRIPTIONS.kind,
        "metadata": {"namespace": SYSTEM_NAMESPACE, "name": name, "annotations": {NEEDS_ROLLOUT: "true"}},
        "spec": {"feeds": [Feed::from_object(&job)], "subscribers": subscribers(&ids), "clusterTolerations": [{"operator": "Exists"}]},
    });
    vec![job, rollout(name, request), subscription]
}

/// Starts an upgrade and returns its name, unless all clusters are skipped. They all leave the earlier ones.
///
/// # Errors
/// If the hub refuses it.
pub async fn start(hub: &Hub, request: &Request, members: &[Member]) -> Result<Option<String>, Error> {
    let (mut name, mut earlier) = (String::new(), Vec::new());
    for resource in [SUBSCRIPTIONS, ROLLOUTS] {
        let listed = hub
            .client
            .list_all(&resource, Some(SYSTEM_NAMESPACE), &ListOptions::default())
            .await;
        let listed = listed.map_err(Error::hub("cannot list the earlier upgrades"))?;
        // No name is used twice, because a member may still have the Job of a deleted upgrade.
        name = format!("{PREFIX}{}", listed.resource_version);
        earlier.extend(
            listed
                .items
                .into_iter()
                .filter(|it| meta::name(it).starts_with(PREFIX)),
        );
    }
    let is_unfinished = |it: &&Value| {
        meta::kind(it) == ROLLOUTS.kind && Rollout::view(it).status().phase() != RolloutPhase::Complete
    };
    let unfinished = Vec::from_iter(earlier.iter().filter(is_unfinished).map(meta::namespaced_name));
    earlier.retain(|it| meta::kind(it) == SUBSCRIPTIONS.kind && !meta::is_deleting(it));
    let upgraded = Vec::from_iter(members.iter().filter(|it| it.skip_reason().is_none()));
    let (without, with): (Vec<&Member>, Vec<&Member>) =
        upgraded.iter().copied().partition(|it| it.lacks_node_affinity());
    if let (Some(first), false) = (without.first(), with.is_empty()) {
        hub.warn(&format!(
            "the agent of cluster {:?} has no node affinity, so the Job has none and may run on edge nodes; upgrade such clusters separately",
            meta::name(&first.cluster)
        ));
    }
    let objects = objects(&name, request, &upgraded);
    let options = |dry_run| Apply {
        tracking: Tracking::Annotation,
        subscribe: None,
        prune: Prune::No,
        dry_run,
    };
    if !upgraded.is_empty() {
        apply(
            hub,
            objects.clone(),
            &options(DryRunMode::Server),
            &mut Unattended,
        )
        .await?;
    }
    if request.is_dry_run {
        return Ok(None);
    }
    let fleet = fleet_client::clusters::list(hub, "").await?;
    let staying =
        &BTreeSet::from_iter(fleet.iter().map(id)) - &members.iter().map(|it| id(&it.cluster)).collect();
    for it in &earlier {
        let (left, name) = (withdraw(hub, it, &staying).await?, meta::namespaced_name(it));
        if left > 0 && unfinished.contains(&name) {
            hub.warn(&format!(
                "{left} other cluster(s) stay in an unfinished upgrade; see `tombolo rollout status {name}`"
            ));
        }
    }
    if upgraded.is_empty() {
        return Ok(None);
    }
    apply(hub, objects, &options(DryRunMode::No), &mut Unattended).await?;
    adopt_rollout(hub, &name).await.map_err(Error::hub(format!(
        "{name} has started, but its Rollout has no owner"
    )))?;
    Ok(Some(format!("{SYSTEM_NAMESPACE}/{name}")))
}

/// Has the Rollout deleted with its Subscription.
async fn adopt_rollout(hub: &Hub, name: &str) -> Result<Value, k8s_client::Error> {
    let subscription = hub
        .client
        .get(&SUBSCRIPTIONS, Some(SYSTEM_NAMESPACE), name)
        .await?;
    let owner = json!({"apiVersion": SUBSCRIPTIONS.api_version(), "kind": SUBSCRIPTIONS.kind, "name": name, "uid": meta::uid(&subscription)});
    hub.client
        .patch(
            &ROLLOUTS,
            Some(SYSTEM_NAMESPACE),
            name,
            None,
            Patch::Merge,
            &json!({"metadata": {"ownerReferences": [owner]}}),
        )
        .await
}

/// Takes clusters out of an earlier upgrade, and deletes it with its last one. Returns how many are left.
async fn withdraw(hub: &Hub, upgrade: &Value, staying: &BTreeSet<&str>) -> Result<usize, Error> {
    let (name, mut rest) = (meta::name(upgrade), cluster_ids(upgrade));
    rest.retain(|it| staying.contains(it));
    if rest.is_empty() {
        let (objects, flags) = (
            vec![job(name, &Request::default(), &[]), upgrade.clone()],
            Delete {
                ignore_not_found: true,
                ..Delete::default()
            },
        );
        delete(hub, objects, &Selection::default(), &flags, &mut Unattended).await?;
    } else {
        let patch = json!({"spec": {"subscribers": subscribers(&rest)}});
        hub.client
            .patch(
                &SUBSCRIPTIONS,
                Some(SYSTEM_NAMESPACE),
                name,
                None,
                Patch::Merge,
                &patch,
            )
            .await
            .map_err(Error::hub(format!("cannot change {name}")))?;
    }
    Ok(rest.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(version: &str, deployment: Option<Value>) -> Member {
        Member {
            cluster: json!({"status": {"agentVersion": version}}),
            deployment,
        }
    }

    fn deployment(image: &str) -> Value {
        json!({"spec": {"template": {"spec": {"containers": [{"name": "tombolo", "image": image}], "imagePullSecrets": [{"name": image}]}}}})
    }

    #[test]
    fn a_cluster_is_skipped_only_for_what_is_known() {
        let current = concat!("tombolo/", env!("CARGO_PKG_VERSION"));
        for (version, deployment, expected) in [
            (current, None, "upgraded"),
            (current, Some(deployment("new")), "upgraded"),
            (current, Some(Value::Null), "not run in a pod"),
            ("tombolo/0.5.0", None, "too old"),
            ("v0.18.0", None, "Clusternet's"),
        ] {
            let reason = member(version, deployment).skip_reason().unwrap_or("upgraded");
            assert!(reason.contains(expected), "{expected}: {reason}");
        }
    }

    #[test]
    fn the_job_avoids_edge_nodes_unless_an_agent_does_not() {
        let mut usual = deployment("a");
        usual["spec"]["template"]["spec"]["affinity"] =
            json!({"nodeAffinity": install::agent_node_affinity()});
        for (deployment, has_affinity) in [(None, true), (Some(usual), true), (Some(deployment("a")), false)]
        {
            let job = job("x", &Request::default(), &[&member("", deployment)]);
            let affinity = &job["spec"]["template"]["spec"]["affinity"]["nodeAffinity"];
            assert_eq!(*affinity == install::agent_node_affinity(), has_affinity, "{job}");
        }
    }

    #[test]
    fn the_job_replaces_a_pod_on_a_lost_node_whatever_it_tolerates() {
        let request = Request {
            tolerations: vec![json!({"operator": "Exists"})],
            ..Request::default()
        };
        let spec = &job("x", &request, &[])["spec"];
        let seconds =
            items(&spec["template"]["spec"]["tolerations"]).map(|it| it["tolerationSeconds"].as_u64());
        assert_eq!(Vec::from_iter(seconds), [Some(30), Some(30), None]);
        assert!(spec["podFailurePolicy"].is_null() && spec["backoffLimit"] == 2);
    }

    #[test]
    fn the_job_has_the_pull_secrets_of_all_agents() {
        let members = ["a", "b", "a"].map(|it| member("", Some(deployment(it))));
        let job = job("x", &Request::default(), &members.each_ref());
        assert_eq!(
            job["spec"]["template"]["spec"]["imagePullSecrets"],
            json!([{"name": "a"}, {"name": "b"}])
        );
    }
}
