//! Reads and restores the definitions in the cluster of an Argo CD.

use adoption::Findings;
use adoption::argocd::{KINDS, Translation};
use fleet_api::argocd::{GROUP, TRACKING_LABELS, scale_command};
use fleet_api::feed::Feed;
use fleet_api::kubernetes::CONFIG_MAPS;
use fleet_api::sources::{Source, SourceFormat};

use k8s_client::{DeleteOptions, Patch};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::member::{Member, describe};
use crate::roots::Applications;

/// Returns the Argo CD that runs in a member. A root's only cluster may be served by one elsewhere.
fn instance<'a>(member: &Member, all: &'a Applications) -> Option<&'a Translation> {
    resource(member, KINDS[0]).ok()?;
    all.expansion
        .instances
        .values()
        .find(|it| it.local.as_deref() == Some(meta::name(&member.cluster)))
}

fn resource<'a>(member: &'a Member, kind: &str) -> Result<&'a ApiResource, String> {
    member
        .resources
        .iter()
        .find(|it| it.group == GROUP && it.kind == kind)
        .ok_or_else(|| format!("it lacks Argo CD's CRD for {kind}"))
}

async fn definitions(member: &Member) -> Result<Vec<Value>, String> {
    let mut all = Vec::new();
    for resource in KINDS.into_iter().flat_map(|it| resource(member, it)) {
        all.extend(member.list(resource).await?);
    }
    Ok(all)
}

/// Returns the problem if Argo CD tracks objects by a label that the root does not write. It would prune those that have moved.
async fn missing_label(
    member: &Member,
    root: &Value,
    controllers: &[Value],
) -> Result<Option<String>, String> {
    let Some(controller) = controllers.first() else {
        return Ok(None);
    };
    let settings = member
        .client
        .get_opt(&CONFIG_MAPS, Some(meta::namespace(controller)), "argocd-cm")
        .await;
    let settings = settings.map_err(describe)?.unwrap_or_default();
    let setting = |key: &str| settings["data"][key].as_str().filter(|it| !it.is_empty());
    let image = machinery::json::text(&controller["spec"]["template"]["spec"]["containers"][0]["image"]);
    let is_by_label =
        setting("application.resourceTrackingMethod").map_or(image.contains(":v2."), |it| it == "label");
    let key = setting("application.instanceLabelKey").unwrap_or(TRACKING_LABELS[0]);
    Ok(
        (is_by_label && Source::view(root).spec().argocd().tracking_label() != Some(key)).then(|| {
            format!("Argo CD tracks objects by a label; to go back, the root needs --argocd-label {key}")
        }),
    )
}

/// Returns how a root would differ from what Argo CD does in a cluster.
pub async fn surprises(
    member: &Member,
    root: &Value,
    controllers: &[Value],
    all: &Applications,
) -> Result<Findings, String> {
    let Some(instance) = instance(member, all) else {
        return Ok(Findings::default());
    };
    let label = missing_label(member, root, controllers).await?;
    Ok(definitions(member)
        .await?
        .iter()
        .filter_map(|it| instance.surprise(it))
        .chain(label.map(Into::into))
        .collect())
}

/// Checks that a cluster can be handed back, and returns the commands that start Argo CD there.
pub(super) async fn check(member: &Member, root: &Value, all: &Applications) -> Result<Vec<String>, String> {
    let controllers = member.controllers(SourceFormat::Argocd).await?;
    if let Some(command) = SourceFormat::Argocd.stop_command(&controllers) {
        return Err(format!("Argo CD is running; stop it with `{command}`"));
    } else if let Some(problem) = missing_label(member, root, &controllers).await? {
        return Err(problem);
    } else if instance(member, all).is_none() && !all.expansion.instances.contains_key("") {
        return Err("it lacks Argo CD's CRDs; install Argo CD there, and stop its controllers".to_owned());
    } else if instance(member, all).is_some()
        && !member
            .may(json!({"verb": "patch", "group": GROUP, "resource": "*"}))
            .await?
    {
        return Err(format!(
            "the agent lacks permissions for {GROUP}/*; apply `tombolo join --print-rights --allow-all` there"
        ));
    }
    Ok(Vec::from_iter(scale_command(&controllers, 1)))
}

/// Brings the definitions in a cluster to the commit, and describes that. Argo CD creates the new ones itself.
pub(super) async fn restore(member: &Member, root: &Value, all: &Applications) -> Result<String, String> {
    let Some(instance) = instance(member, all) else {
        return Ok("it has no definitions".to_owned());
    };
    let (live, client, mut count) = (definitions(member).await?, &member.client, 0);
    let patch = async |it: &Value, patch: Value| {
        client
            .patch(
                resource(member, meta::kind(it))?,
                Some(meta::namespace(it)),
                meta::name(it),
                None,
                Patch::Merge,
                &patch,
            )
            .await
            .map_err(describe)
    };
    let label = Source::view(root).spec().argocd().tracking_label();
    for (object, restored) in live
        .iter()
        .filter_map(|it| Some((it, instance.restored(it, label)?)))
    {
        patch(object, machinery::patch::merge_diff(object, &restored)).await?;
        count += 1;
    }
    let mut summary = vec![format!("{count} definition(s) written")];
    for it in instance.departed(&live) {
        patch(it, json!({"metadata": {"finalizers": null}})).await?;
        // An ApplicationSet that was renamed still owns its Applications.
        let options = DeleteOptions {
            propagation: Some(k8s_client::Propagation::Orphan),
            ..DeleteOptions::background()
        };
        match client
            .delete(
                resource(member, meta::kind(it))?,
                Some(meta::namespace(it)),
                meta::name(it),
                &options,
            )
            .await
        {
            Err(error) if !error.is_not_found() => return Err(describe(error)),
            Ok(()) | Err(_) => summary.push(format!("{} removed", Feed::from_object(it))),
        }
    }
    Ok(summary.join(", "))
}
