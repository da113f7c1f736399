//! Checks and restores Flux's own objects in a cluster that is handed back.

use std::collections::BTreeMap;

use adoption::flux::live::{Comparison, FIELD_MANAGER};
use adoption::flux::{HELM_RELEASE, KUSTOMIZATION};
use adoption::{Id, Tree};
use fleet_api::feed::Feed;
use fleet_api::flux::{FINALIZER, stop_command};
use fleet_api::sources::SourceFormat;
use jiff::Timestamp;
use k8s_client::{DeleteOptions, Patch};
use machinery::json::text;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::member::{Member, describe};
use crate::Target;

fn as_flux() -> Patch {
    Patch::Apply {
        manager: FIELD_MANAGER.to_owned(),
        force: true,
    }
}

/// Returns a definition's resource, in the version that it is written for.
fn resource_of(member: &Member, definition: &Value) -> Result<ApiResource, String> {
    Ok(ApiResource {
        version: meta::gvk(definition).version.into(),
        ..member.resource(meta::kind(definition))?.clone()
    })
}

/// Checks that a cluster can be handed back, and returns the commands that start Flux there.
pub(super) async fn check(member: &Member, tree: &Tree, target: &Target) -> Result<Vec<String>, String> {
    let controllers = member.controllers(SourceFormat::Flux).await?;
    if let Some(command) = stop_command(&controllers) {
        return Err(format!("Flux is running; stop it with `{command}`"));
    }
    for group in ["source", "kustomize", "helm"].map(|it| format!("{it}.toolkit.fluxcd.io")) {
        if !member
            .may(json!({"verb": "patch", "group": group, "resource": "*"}))
            .await?
        {
            return Err(format!(
                "the agent lacks permissions for {group}/*; apply `tombolo join --print-rights --allow-all` there"
            ));
        }
    }
    let live = member.definitions().await?;
    let first = tree
        .values()
        .find(|it| it.ancestors.is_empty())
        .map_or(&Value::Null, |it| &it.definition);
    let id = Id::referenced(&first["spec"]["sourceRef"], first);
    let repository = member
        .client
        .get_opt(member.resource("GitRepository")?, Some(&id.namespace), &id.name)
        .await
        .map_err(describe)?
        .unwrap_or_default();
    if let Some(branch) = adoption::flux::live::branch(&repository)
        && target
            .reference
            .strip_prefix("refs/heads/")
            .is_some_and(|it| it != branch)
    {
        return Err(format!(
            "GitRepository {id} follows the branch {branch}, and the root {}",
            target.reference
        ));
    }
    let comparison = Comparison::new(tree, &live);
    for definition in comparison.current().filter(|it| comparison.is_applied(it)) {
        let (resource, id) = (resource_of(member, definition)?, Id::of(definition));
        let checked = member
            .client
            .dry_run_patch(&resource, Some(&id.namespace), &id.name, as_flux(), definition)
            .await;
        checked.map_err(|it| format!("it refuses {} {id}: {}", resource.kind, describe(it)))?;
    }
    let mut names = BTreeMap::<_, Vec<_>>::new();
    controllers
        .iter()
        .for_each(|it| names.entry(meta::namespace(it)).or_default().push(meta::name(it)));
    Ok(names
        .iter()
        .map(|(namespace, names)| {
            format!(
                "kubectl -n {namespace} scale deployment {} --replicas=1",
                names.join(" ")
            )
        })
        .collect())
}

/// Brings Flux's objects in a cluster to the commit, and describes that.
pub(super) async fn restore(
    member: &Member,
    tree: &Tree,
    target: &Target,
    now: Timestamp,
) -> Result<String, String> {
    let (live, client) = (member.definitions().await?, &member.client);
    let comparison = Comparison::new(tree, &live);
    let current = Vec::from_iter(comparison.current().filter(|it| comparison.is_applied(it)));
    let mut summary = vec![format!("{} definition(s) written", current.len())];
    for definition in current {
        let (resource, id) = (resource_of(member, definition)?, Id::of(definition));
        client
            .patch(
                &resource,
                Some(&id.namespace),
                &id.name,
                None,
                as_flux(),
                definition,
            )
            .await
            .map_err(describe)?;
    }
    for definition in comparison.departed() {
        let (kind, id) = (meta::kind(definition), Id::of(definition));
        let others = Vec::from_iter(meta::finalizers(definition).filter(|it| *it != FINALIZER));
        member
            .patch(kind, &id, None, json!({"metadata": {"finalizers": others}}))
            .await?;
        match client
            .delete(
                member.resource(kind)?,
                Some(&id.namespace),
                &id.name,
                &DeleteOptions::background(),
            )
            .await
        {
            Err(error) if !error.is_not_found() => return Err(describe(error)),
            Ok(()) | Err(_) => summary.push(format!("{} removed", Feed::from_object(definition))),
        }
    }
    // Flux prunes only what an inventory lists, and these date from before the takeover.
    for application in tree.values() {
        member
            .patch(
                KUSTOMIZATION,
                &application.id(),
                Some("status"),
                json!({"status": {"inventory": null}}),
            )
            .await?;
    }
    // Without an artifact Flux waits for a new one. With a stale one it would go back to that first.
    for (kind, id) in comparison.artifacts() {
        let found = client
            .get_opt(member.resource(kind)?, Some(&id.namespace), &id.name)
            .await
            .map_err(describe)?;
        if found.is_some_and(|it| !text(&it["status"]["artifact"]["revision"]).ends_with(&target.id)) {
            member
                .patch(kind, &id, Some("status"), json!({"status": {"artifact": null}}))
                .await?;
            member.patch(kind, &id, None, json!({"metadata": {"annotations": {"reconcile.fluxcd.io/requestedAt": now.to_string()}}})).await?;
        }
    }
    Ok(summary.join(", "))
}

/// Makes the records of a directory's releases Flux's again.
pub(super) async fn give_releases(member: &Member, tree: &Tree) -> Result<(), String> {
    for release in Comparison::new(tree, &[])
        .current()
        .filter(|it| meta::kind(it) == HELM_RELEASE)
    {
        helm::hand_back(&member.client, release).await?;
    }
    Ok(())
}
