//! The actions inside a member, as `kubectl rollout restart` and `kubectl delete pod`.

use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster};
use fleet_api::proxies::as_caller_path;
use fleet_client::{Error, Hub};
use fleet_status::overview::workload_resource;
use k8s_client::{Client, DeleteOptions, Patch};
use machinery::{ApiError, ApiResource, meta};
use serde_json::{Value, json};

use super::{Plan, conflict};
use crate::pages::href::{self, Object};
use crate::pages::is_name;
use crate::source::{Source, api_error};
use crate::view::{Action, Block};

const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

/// Returns the label and the verb of the action that a kind has.
fn action_of(kind: &str) -> Option<(&'static str, &'static str)> {
    match kind {
        "Deployment" | "StatefulSet" | "DaemonSet" => Some(("Restart…", "restart")),
        "Pod" => Some(("Delete…", "delete-pod")),
        _ => None,
    }
}

pub(crate) fn buttons(cluster: &Value, object: Object<'_>) -> Vec<Action> {
    if workload_resource(&object.feed()).is_none() {
        return Vec::new();
    }
    let action = action_of(object.kind)
        .map(|(label, verb)| Action::link(label, object.at(&format!("{}/{verb}", href::cluster(cluster)))));
    [Action::link("All logs", object.at("/logs"))]
        .into_iter()
        .chain(action)
        .collect()
}

pub(super) async fn can(
    member: &Client,
    (verb, resource, namespace): &(&str, ApiResource, String),
) -> Result<bool, ApiError> {
    let verdict = Hub::from_client(member.clone())
        .can(verb, resource, Some(namespace))
        .await;
    verdict.map_err(|error| api_error(&error))
}

/// Acts under the user's own name. Only if the member does not allow that, a user who may use the deployer's credential
/// acts with it, as in `tombolo exec`.
async fn connect(hub: &Hub, cluster: &Value, plan: &mut Plan<'_>) -> Result<Client, ApiError> {
    let id = ManagedCluster::view(cluster).spec().cluster_id();
    let own = hub.client.with_prefix(&as_caller_path(id));
    if can(&own, &plan.permission).await == Ok(true) {
        return Ok(own);
    }
    let other = fleet_client::member_client(hub, meta::namespace(cluster), id)
        .await
        .map_err(|error| api_error(&error))?;
    if can(&other, &plan.permission).await? {
        plan.warn("Your user lacks this permission in the cluster. The action uses the deployer's credential, which you are allowed to use.");
    }
    Ok(other)
}

pub(super) async fn plan<'a>(
    source: &'a Source,
    (cluster_namespace, cluster_name): (&str, &str),
    verb: &str,
    target: Object<'a>,
) -> Result<Plan<'a>, ApiError> {
    let (feed, Object { namespace, name, .. }) = (target.feed(), target);
    let applies =
        action_of(target.kind).is_some_and(|it| it.1 == verb) && is_name(namespace) && is_name(name);
    let resource = workload_resource(&feed)
        .filter(|_| applies)
        .ok_or_else(|| ApiError::bad_request(format!("{verb} does not apply to {feed}")))?;
    let cluster = source
        .hub
        .client
        .get(&MANAGED_CLUSTERS, Some(cluster_namespace), cluster_name)
        .await
        .map_err(|error| api_error(&error))?;
    let (button, api_verb) = if verb == "restart" {
        ("Restart", "patch")
    } else {
        ("Delete", "delete")
    };
    let mut plan = Plan::new(
        button,
        format!("{button} {feed} in {cluster_name}"),
        (api_verb, resource.clone(), namespace),
    );
    let member = connect(&source.hub, &cluster, &mut plan).await?;
    let object = member
        .get(&resource, Some(namespace), name)
        .await
        .map_err(|error| api_error(&error))?;
    // The preview shows the UID, so a successor of the same name is not touched.
    let (uid, failed) = (
        meta::uid(&object).to_owned(),
        Error::hub(format!("cannot {api_verb} {feed}")),
    );
    plan.changes.push(Block::Facts(vec![
        ("Object", feed.to_string().into()),
        ("UID", uid.clone().into()),
    ]));
    plan.member = Some(member.clone());
    if verb == "restart" {
        describe_restart(&mut plan, &object["spec"])?;
        plan.pages = Some([target.href(), target.href()]);
        let template = json!({"metadata": {"annotations": {RESTARTED_AT: source.env.now().to_string()}}});
        let patch = json!({"metadata": {"uid": uid}, "spec": {"template": template}});
        return Ok(plan.writing(async move {
            let patched = member
                .patch(&resource, Some(namespace), name, None, Patch::Merge, &patch)
                .await;
            Ok(patched.map(drop).map_err(failed)?)
        }));
    }
    plan.say("Its containers are stopped, and its logs and emptyDir volumes are lost. Disruption budgets are not checked.");
    let next = if let Some(owner) = meta::controller(&object) {
        plan.say(format!(
            "{} {} replaces it if it is still needed.",
            owner.kind, owner.name
        ));
        Object {
            api_version: &owner.api_version,
            kind: &owner.kind,
            name: &owner.name,
            ..target
        }
        .href()
    } else {
        plan.warn("No controller owns it, so it returns only if the hub delivers it.");
        href::cluster(&cluster)
    };
    plan.pages = Some([target.href(), next]);
    let options = DeleteOptions {
        uid: Some(uid),
        ..DeleteOptions::default()
    };
    Ok(plan.writing(async move {
        Ok(member
            .delete(&resource, Some(namespace), name, &options)
            .await
            .map_err(failed)?)
    }))
}

fn describe_restart(plan: &mut Plan<'_>, spec: &Value) -> Result<(), ApiError> {
    if spec["paused"] == true {
        return Err(conflict(
            "spec.paused is true, so no pod would be replaced; nothing was changed",
        ));
    }
    match spec["strategy"]["type"]
        .as_str()
        .or(spec["updateStrategy"]["type"].as_str())
    {
        Some("Recreate") => plan.warn("Its strategy is Recreate: all its pods stop before new ones start."),
        Some("OnDelete") => plan.warn("Its strategy is OnDelete: a pod is replaced only when you delete it."),
        Some(_) | None => plan.say("Its pods are replaced by a rolling update."),
    }
    plan.say("The template on the hub and the other clusters do not change.");
    Ok(())
}
