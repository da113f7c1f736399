//! `source hand-back`: returns a root's objects and releases to Flux or Argo CD.
//!
//! The first write suspends the root and records its commit, and the last deletes it. Every step between them is idempotent
//! and reads only that commit and the live state, so the command can be repeated after an interruption.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use adoption::flux::live::{Comparison, FIELD_MANAGER};
use adoption::flux::{HELM_RELEASE, KUSTOMIZATION};
use adoption::{Id, Tree};
use application::source::list_clusters;
use application::source::roots::{HANDING_BACK, deliveries, rollouts};
use fleet_api::annotations::{KEEP, UNDO};
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::feed::Feed;
use fleet_api::flux::{FINALIZER, stop_command};
use fleet_api::kstatus::Health;
use fleet_api::pause::Pause;
use fleet_api::reasons::{APPLIED, NOT_AVAILABLE, READY};
use fleet_api::rollouts::{Rollout, RolloutPhase};
use fleet_api::sources::{PARENT, SOURCES, SYNCED, Source, SourceFormat};
use fleet_client::{Hub, SubscriptionName, sanitize};
use fleet_status::overview::condition;
use gitops::Target;
use gitops::roots::Applications;
use jiff::Timestamp;
use k8s_client::{DeleteOptions, Patch, Propagation};
use machinery::json::text;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::member::{self, Member, describe};
use super::{argocd, await_all, failure};
use crate::Error;
use crate::plan::new_source::failed;

/// The annotation of a root with the applications that were held when its hand-back began.
const HELD: &str = "apps.tombolo.io/held-applications";

/// Hands a root back, and prints the command that starts Flux. `wait` limits each wait for the controllers.
///
/// # Errors
/// Returns an [`Error`] before any write if a cluster is unreachable or not at the newest commit.
pub async fn hand_back(
    hub: &Hub,
    name: &SubscriptionName,
    helm: &helm::Helm,
    now: Timestamp,
    wait: Duration,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let missing = || {
        Error::Missing(format!(
            "Source {} not found; if it was handed back, only Flux or Argo CD remains to be started",
            name.name
        ))
    };
    let root = &super::get(hub, name).await?.ok_or_else(missing)?;
    let (name, clusters) = (meta::namespaced_name(root), list_clusters(hub, root).await?);
    let (target, all) = build(hub, root, helm, now).await?;
    let tool = Source::view(root)
        .spec()
        .format()
        .known()
        .unwrap_or(SourceFormat::Flux);
    let commands = member::all(hub, &clusters, async |it| match tool {
        _ if Pause::of_cluster(&it.cluster).is_some() => Err("it is paused".to_owned()),
        SourceFormat::Flux => check(&it, it.tree(root, &all)?, &target).await,
        SourceFormat::Argocd => argocd::check(&it, root, &all).await,
    })
    .await?;

    let held = Vec::from_iter(
        all.planned
            .keys()
            .map(String::as_str)
            .filter(|it| hold_of(&all, it).is_some()),
    )
    .join(",");
    let mark = json!({"metadata": {"annotations": {HANDING_BACK: target.id, HELD: held}}, "spec": {"suspend": true}});
    let marked = crate::sources::await_report(hub, patch(hub, SOURCES, root, mark).await?, wait).await?;
    if Source::view(&marked).status().revision().id() != target.id {
        return Err(failed(&format!(
            "another commit has arrived; run `tombolo source resume {name}`, and hand back when that is delivered"
        )));
    }
    let steps = async {
        let lines = member::all(hub, &clusters, async |it| match tool {
            SourceFormat::Flux => restore(&it, it.tree(root, &all)?, &target, now).await,
            SourceFormat::Argocd => argocd::restore(&it, root, &all).await,
        })
        .await?;
        for (cluster, line) in clusters.iter().zip(lines) {
            writeln!(out, "{}: {}", meta::name(cluster), sanitize(&line))?;
        }
        argocd::print_central(&all, out)?;
        release(hub, root, wait).await?;
        member::all(hub, &clusters, async |member| {
            for release in Comparison::new(member.tree(root, &all)?, &[])
                .current()
                .filter(|it| meta::kind(it) == HELM_RELEASE)
            {
                helm::hand_back(&member.client, release).await?;
            }
            Ok(())
        })
        .await?;
        delete(hub, root, Propagation::Background).await
    };
    let unfinished = format!(
        "do not start {} yet; repeat `tombolo source hand-back {name}`",
        tool.title()
    );
    steps
        .await
        .map_err(|it| Error::Several(vec![it, Error::Failed(unfinished)]))?;
    writeln!(
        out,
        "source.{}/{} handed back at {}",
        SOURCES.group,
        meta::name(root),
        target.name()
    )?;
    for command in BTreeSet::from_iter(commands.into_iter().flatten()) {
        writeln!(
            out,
            "Start {} in each cluster: {}",
            tool.title(),
            sanitize(&command)
        )?;
    }
    Ok(())
}

/// Returns why an application is held in any of its clusters.
fn hold_of<'a>(all: &'a Applications, name: &'a str) -> Option<&'a String> {
    let planned = all.planned.get(name)?;
    let own = all
        .variants(name)
        .filter(|it| planned.directories.contains(it.0) && it.1.suspended_by.is_none());
    planned.holds.iter().chain(own.flat_map(|it| &it.1.holds)).next()
}

/// Builds the newest commit and checks that it is delivered, or builds the commit of an interrupted command.
async fn build(
    hub: &Hub,
    root: &Value,
    helm: &helm::Helm,
    now: Timestamp,
) -> Result<(Target, Applications), Error> {
    let (view, name, mut source) = (Source::view(root), meta::namespaced_name(root), root.clone());
    let (applied, begun) = (
        view.status().revision(),
        meta::annotation(root, HANDING_BACK).filter(|_| view.spec().suspend() == Some(true)),
    );
    if let Some(parent) = meta::annotation(root, PARENT) {
        return Err(failed(&format!(
            "Source {parent} would create Source {name} again; remove it from Git, and then its annotation {PARENT}"
        )));
    } else if begun.is_none() && meta::is_deleting(root) {
        return Err(failed(&format!("Source {name} is being deleted")));
    }
    // It was verified when it was delivered, perhaps by its tag.
    machinery::patch::merge_patch(
        &mut source,
        &json!({"spec": {"suspend": null, "verify": null, "ref": begun.or(view.spec().reference())}}),
    );
    let owner = fleet_client::teams::tenancy(&hub.client)
        .await?
        .owner(meta::namespace(root));
    let mut fetched = gitops::fetch_newest(hub, &source, &owner, helm, now)
        .await
        .map_err(|it| failed(&it))?;
    if begun.is_none() && fetched.target.id != applied.id() {
        return Err(failed(&format!(
            "Source {name} is not at the newest commit {}; run `tombolo source sync {name}`",
            fetched.target.name()
        )));
    }
    fetched.target.reference = applied.resolved_ref().to_owned();
    let all = fetched.expand(hub, root).await.map_err(|it| failed(&it))?;
    let mut problems = all.problems.clone();
    let hold = |name: &str| {
        Some(format!(
            "{name} cannot be built on this machine: {}",
            hold_of(&all, name)?
        ))
    };
    // A Source stays Ready for a moment after an undo.
    let mut unfinished = rollouts(hub, root).await?;
    unfinished.retain(|it| {
        Rollout::view(it).status().phase() != RolloutPhase::Complete || meta::annotation(it, UNDO).is_some()
    });
    for (source, subscription) in deliveries(hub, root).await? {
        let name = meta::name(&source);
        let is_rolling = unfinished
            .iter()
            .any(|it| Rollout::view(it).spec().subscription() == name);
        let lag = lag(&source, &subscription, applied.id())
            .or(is_rolling.then_some("its Rollout is not complete"))
            .or(fleet_api::retention::undone(&subscription).map(|_| "it was rolled back"))
            .filter(|_| begun.is_none());
        let lag = lag.map(|it| format!("{name} is not at the newest commit in all its clusters: {it}"));
        problems.extend(lag.or(hold(name).filter(|_| subscription.is_object())));
    }
    if begun.is_some() {
        // The applications may be gone, and a new hold would hide releases whose records are yet to be moved.
        let known = BTreeSet::from_iter(meta::annotation(root, HELD).unwrap_or_default().split(','));
        problems.extend(
            all.planned
                .keys()
                .filter(|it| !known.contains(it.as_str()))
                .filter_map(|it| hold(it)),
        );
    }
    failure(problems).map(|()| (fetched.target, all))
}

/// Returns why an application's clusters may not have a commit. Its workloads need not be healthy.
fn lag<'a>(source: &'a Value, subscription: &Value, commit: &str) -> Option<&'a str> {
    let ready = condition(source, READY);
    let is_applied = match Health::of(source) {
        // It was never taken over.
        _ if subscription.is_null() && condition(source, SYNCED)["status"] == "False" => return None,
        _ if Pause::of_subscription(subscription).next().is_some() => return Some("it is paused"),
        Health::Ready => true,
        Health::Stalled => {
            // With a held release, the rest of the commit is applied.
            [NOT_AVAILABLE, "Held"].contains(&text(&ready["reason"]))
                && condition(subscription, APPLIED)["status"] == "True"
        }
        Health::Reconciling => false,
    };
    (!is_applied || Source::view(source).status().revision().id() != commit).then(|| text(&ready["message"]))
}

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
async fn check(member: &Member, tree: &Tree, target: &Target) -> Result<Vec<String>, String> {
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
    if let Some(branch) = repository["spec"]["ref"]["branch"].as_str()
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
async fn restore(member: &Member, tree: &Tree, target: &Target, now: Timestamp) -> Result<String, String> {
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

/// Deletes the applications, and leaves their objects in the clusters.
async fn release(hub: &Hub, root: &Value, wait: Duration) -> Result<(), Error> {
    let all = deliveries(hub, root).await?;
    for (_, subscription) in all
        .iter()
        .filter(|it| it.1.is_object() && !meta::is_deleting(&it.0))
    {
        patch(
            hub,
            SUBSCRIPTIONS,
            subscription,
            json!({"metadata": {"annotations": {KEEP: "true"}}}),
        )
        .await?;
    }
    for (source, subscription) in all.iter().filter(|it| !meta::is_deleting(&it.0)) {
        // A Subscription that it has created since is not annotated, and must not be deleted.
        delete(
            hub,
            source,
            if subscription.is_null() {
                Propagation::Orphan
            } else {
                Propagation::Background
            },
        )
        .await?;
    }
    await_all(hub, root, wait, |_| false).await.map(drop)
}

async fn patch(hub: &Hub, resource: ApiResource, object: &Value, patch: Value) -> Result<Value, Error> {
    let patched = hub
        .client
        .patch(
            &resource,
            Some(meta::namespace(object)),
            meta::name(object),
            None,
            Patch::Merge,
            &patch,
        )
        .await;
    patched.map_err(Error::hub(format!(
        "cannot patch {} {}",
        resource.kind,
        meta::name(object)
    )))
}

async fn delete(hub: &Hub, source: &Value, propagation: Propagation) -> Result<(), Error> {
    let options = DeleteOptions {
        propagation: Some(propagation),
        ..DeleteOptions::background()
    };
    let deleted = hub
        .client
        .delete(
            &SOURCES,
            Some(meta::namespace(source)),
            meta::name(source),
            &options,
        )
        .await;
    deleted.map_err(Error::hub(format!("cannot delete Source {}", meta::name(source))))
}
