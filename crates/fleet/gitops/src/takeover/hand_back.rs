//! `source hand-back`: returns a root's objects and releases to Flux or Argo CD.
//!
//! The first write suspends the root and records its commit, and the last deletes it. Every step between them is idempotent
//! and reads only that commit and the live state, so the command can be repeated after an interruption.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use adoption::{Describe as _, Finding, Findings};
use application::source::roots::{HANDING_BACK, await_all, deliveries, rollouts};
use application::source::{await_report, list_clusters};
use fleet_api::annotations::{KEEP, UNDO};
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::kstatus::Health;
use fleet_api::pause::Pause;
use fleet_api::reasons::{APPLIED, NOT_AVAILABLE, READY};
use fleet_api::rollouts::{Rollout, RolloutPhase};
use fleet_api::sources::{EXCLUDED, PARENT, SOURCES, SYNCED, Source, SourceFormat};
use fleet_client::{Error, Hub};
use jiff::Timestamp;
use k8s_client::{DeleteOptions, Patch, Propagation};
use machinery::json::text;
use machinery::{ApiResource, conditions, meta};
use serde_json::{Value, json};

use super::{argocd, flux, member};
use crate::Target;
use crate::roots::Applications;

/// The annotation of a root with the applications that were held when its hand-back began.
const HELD: &str = "apps.tombolo.io/held-applications";

#[derive(Debug, thiserror::Error)]
pub enum HandBackError {
    #[error(transparent)]
    Hub(#[from] application::Error),
    /// The root or a cluster is in no state to be handed back.
    #[error("{0}")]
    Refused(Findings),
}

impl From<Error> for HandBackError {
    fn from(error: Error) -> Self {
        Self::Hub(error.into())
    }
}

impl From<Findings> for HandBackError {
    fn from(findings: Findings) -> Self {
        Self::Refused(findings)
    }
}

fn refused(finding: impl Into<Findings>) -> HandBackError {
    finding.into().into()
}

/// A hand-back that has begun: the root is suspended. [`Self::restore`] and then [`Self::finish`] complete it.
pub struct HandBack<'a> {
    hub: &'a Hub,
    root: &'a Value,
    clusters: Vec<Arc<Value>>,
    all: Applications,
    pub tool: SourceFormat,
    pub target: Target,
    /// The commands that start the tool in the clusters afterwards.
    pub start_commands: BTreeSet<String>,
}

impl<'a> HandBack<'a> {
    /// `wait` limits the wait for the controllers.
    ///
    /// # Errors
    /// Before any write, if a cluster is unreachable or not at the newest commit.
    pub async fn begin(
        hub: &'a Hub,
        root: &'a Value,
        helm: &helm::Helm,
        now: Timestamp,
        wait: Duration,
    ) -> Result<Self, HandBackError> {
        let (clusters, (target, all)) = (
            list_clusters(hub, root).await?,
            build(hub, root, helm, now).await?,
        );
        let tool = Source::view(root)
            .spec()
            .format()
            .known()
            .unwrap_or(SourceFormat::Flux);
        let commands = member::all(hub, &clusters, async |it| match tool {
            _ if Pause::of_cluster(&it.cluster).is_some() => Err("it is paused".to_owned()),
            SourceFormat::Flux => flux::check(&it, it.tree(root, &all)?, &target).await,
            SourceFormat::Argocd => argocd::check(&it, root, &all).await,
        })
        .await?;

        let held = all
            .planned
            .keys()
            .map(String::as_str)
            .filter(|it| hold_of(&all, it).is_some());
        let annotations = json!({HANDING_BACK: target.id, HELD: Vec::from_iter(held).join(",")});
        let mark = json!({"metadata": {"annotations": annotations}, "spec": {"suspend": true}});
        let marked = await_report(hub, patch(hub, SOURCES, root, mark).await?, wait).await?;
        if Source::view(&marked).status().revision().id() != target.id {
            let name = meta::namespaced_name(root);
            return Err(refused("another commit has arrived".remedy(format!(
                "run `tombolo source resume {name}`, and hand back when that is delivered"
            ))));
        }
        Ok(Self {
            hub,
            root,
            clusters,
            all,
            tool,
            target,
            start_commands: commands.into_iter().flatten().collect(),
        })
    }

    /// Brings the tool's definitions to the commit. Returns the name of each cluster, and what was done there.
    ///
    /// # Errors
    /// With each cluster in which that fails.
    pub async fn restore(&self, now: Timestamp) -> Result<Vec<(&str, String)>, HandBackError> {
        let Self {
            hub,
            root,
            clusters,
            all,
            target,
            ..
        } = self;
        let done = member::all(hub, clusters, async |it| match self.tool {
            SourceFormat::Flux => flux::restore(&it, it.tree(root, all)?, target, now).await,
            SourceFormat::Argocd => argocd::restore(&it, root, all).await,
        })
        .await?;
        Ok(clusters.iter().map(|it| meta::name(it)).zip(done).collect())
    }

    /// Returns the definitions of a central Argo CD, which may run outside the fleet.
    pub fn central_definitions(&self) -> Option<impl Iterator<Item = &Value>> {
        Some(
            self.all
                .expansion
                .instances
                .get("")?
                .definitions
                .values()
                .map(|it| &**it),
        )
    }

    /// Releases the objects and releases, and deletes the root.
    ///
    /// # Errors
    /// If a write fails, or the applications are not gone within `wait`.
    pub async fn finish(&self, wait: Duration) -> Result<(), HandBackError> {
        let Self {
            hub,
            root,
            clusters,
            all,
            ..
        } = self;
        release(hub, root, wait).await?;
        member::all(hub, clusters, async |it| {
            flux::give_releases(&it, it.tree(root, all)?).await
        })
        .await?;
        Ok(delete(hub, root, Propagation::Background).await?)
    }
}

/// Returns why an application is held in any of its clusters.
fn hold_of<'a>(all: &'a Applications, name: &'a str) -> Option<&'a Finding> {
    let planned = all.planned.get(name)?;
    let own = all
        .variants(name)
        .filter(|it| planned.directories.contains(it.0) && it.1.suspended_by.is_none() && !it.1.is_excluded);
    planned
        .holds
        .iter()
        .chain(own.flat_map(|it| it.1.holds.iter()))
        .next()
}

/// Builds the newest commit and checks that it is delivered, or builds the commit of an interrupted command.
async fn build(
    hub: &Hub,
    root: &Value,
    helm: &helm::Helm,
    now: Timestamp,
) -> Result<(Target, Applications), HandBackError> {
    let (view, name, mut source) = (Source::view(root), meta::namespaced_name(root), root.clone());
    let (applied, begun) = (
        view.status().revision(),
        meta::annotation(root, HANDING_BACK).filter(|_| view.spec().suspend() == Some(true)),
    );
    if let Some(parent) = meta::annotation(root, PARENT) {
        return Err(refused(
            format!("Source {parent} would create Source {name} again")
                .remedy(format!("remove it from Git, and then its annotation {PARENT}")),
        ));
    } else if begun.is_none() && meta::is_deleting(root) {
        return Err(refused(format!("Source {name} is being deleted")));
    }
    // It was verified when it was delivered, perhaps by its tag.
    machinery::patch::merge_patch(
        &mut source,
        &json!({"spec": {"suspend": null, "verify": null, "ref": begun.or(view.spec().reference())}}),
    );
    let owner = fleet_client::teams::tenancy(&hub.client)
        .await?
        .owner(meta::namespace(root));
    let mut fetched = crate::fetch_newest(hub, &source, &owner, helm, now).await?;
    if begun.is_none() && fetched.target.id != applied.id() {
        return Err(refused(
            format!(
                "Source {name} is not at the newest commit {}",
                fetched.target.name()
            )
            .remedy(format!("run `tombolo source sync {name}`")),
        ));
    }
    fetched.target.reference = applied.resolved_ref().to_owned();
    let all = fetched
        .expand(hub, root, crate::ManualParents::AsRecorded)
        .await?;
    let mut problems = all.problems.clone();
    let hold = |name: &str| {
        Some(
            hold_of(&all, name)?
                .clone()
                .within(format!("{name} cannot be built on this machine")),
        )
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
        let lag =
            lag.map(|it| format!("{name} is not at the newest commit in all its clusters: {it}").into());
        problems.add(Findings::from_iter(
            lag.or(hold(name).filter(|_| subscription.is_object())),
        ));
    }
    if begun.is_some() {
        // The applications may be gone, and a new hold would hide releases whose records are yet to be moved.
        let known = BTreeSet::from_iter(meta::annotation(root, HELD).unwrap_or_default().split(','));
        problems.add(Findings::from_iter(
            all.planned
                .keys()
                .filter(|it| !known.contains(it.as_str()))
                .filter_map(|it| hold(it)),
        ));
    }
    problems.finish()?;
    Ok((fetched.target, all))
}

/// Returns why an application's clusters may not have a commit. Its workloads need not be healthy.
fn lag<'a>(source: &'a Value, subscription: &'a Value, commit: &str) -> Option<&'a str> {
    let condition = |object, kind| conditions::condition(object, kind).unwrap_or_default();
    let ready = condition(source, READY);
    let is_applied = match Health::of(source) {
        // It was never taken over.
        _ if subscription.is_null() && condition(source, SYNCED)["status"] == "False" => return None,
        _ if condition(source, SYNCED)["reason"] == EXCLUDED => return None,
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

/// Deletes the applications, and leaves their objects in the clusters.
async fn release(hub: &Hub, root: &Value, wait: Duration) -> Result<(), application::Error> {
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
