//! Writes the application of a Source, through [`apply`](crate::apply::apply) and [`delete`].

mod children;
mod clusters;
mod directory;
mod feeds;
mod locks;
mod operation;
pub mod roots;

use std::collections::BTreeSet;

use fleet_api::annotations::{HEALTH_CHECKS, KEEP};
use fleet_api::apps::{SUBSCRIPTIONS, Subscription};
use fleet_api::change_set::{Verb, held_by};
use fleet_api::drops::{CHANGES, Changes};
use fleet_api::feed::{Feed, obsolete};
use fleet_api::resolver::Resolver;
use fleet_api::retention::{self, SOURCE_PERIOD};
use fleet_api::revisions::Origin;
use fleet_api::rollouts::{ROLLOUTS, Rollout, RolloutPhase};
use fleet_api::sources::{COMMIT, MANAGED, RENDERED_DIGEST, SOURCES};
use fleet_client::informers::objects_of;
use fleet_client::resolve::Selection;
use k8s_client::{FieldValidation, Patch};
use machinery::meta;
use serde_json::{Value, json};

use crate::Unattended;
use crate::applied::{self, contains_feed};
use crate::apply::{Apply, Prune, apply_from};
use crate::delete::{Delete, delete};
use crate::desired::{DesiredObject, resolve_in_order};
use crate::error::Failures;
use crate::subscription::{ClusterSelector, SubscriptionArgs};
use crate::write::Tracking;
use crate::{DryRunMode, Error, history, hold};
use fleet_client::Scope;
use fleet_client::{Hub, Namespaces, SubscriptionName};

pub use self::clusters::{list_clusters, selected_clusters};
pub use self::directory::{Directory, Members, is_transient};
pub use self::feeds::Difference;
pub use self::locks::ObjectLocks;
pub use self::operation::{Operation, await_report, change, has_reported, of_same_team, of_subscription};

/// Why the application of a Source cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("Subscription {0} is being deleted")]
    Deleting(SubscriptionName),
    #[error(
        "Subscription {0} is not managed by this Source; to replace its feeds with the repository's, run `tombolo \
         annotate subscription {name} -n {namespace} {MANAGED}=true`", name = .0.name, namespace = .0.namespace
    )]
    Unmanaged(SubscriptionName),
    /// The revision may not change the live Rollout as it does.
    #[error("{feed} {problem}")]
    Rollout { feed: Feed, problem: &'static str },
    /// One of several directories is refused.
    #[error("directory {path}: {problem}")]
    Directory { path: String, problem: String },
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Box::new(refusal).into()
    }
}

/// Returns whether an object is an Override or a Rollout.
fn is_setting(object: &Value) -> bool {
    fleet_api::overrides::is_override(object) || applied::is_rollout(&Feed::from_object(object))
}

/// A Source's Subscription, with its templates, Overrides and Rollout.
#[derive(Debug)]
pub struct Application<'a> {
    hub: Hub,
    source: &'a Value,
    name: SubscriptionName,
    /// The digest of the build that is being applied, and the changes with it.
    applying: Option<(String, Changes)>,
}

impl<'a> Application<'a> {
    pub fn new(hub: &Hub, source: &'a Value) -> Self {
        // Argo CD lets the API server drop an unknown field.
        let validation = if fleet_api::terms::replaces_argocd(source) {
            FieldValidation::Warn
        } else {
            FieldValidation::Strict
        };
        let (mut hub, namespace) = (hub.clone().with_validation(validation), meta::namespace(source));
        hub.scope = Scope::new(
            Namespaces::FromContext,
            fleet_api::sources::Source::view(source)
                .spec()
                .default_namespace()
                .unwrap_or(namespace)
                .to_owned(),
        );
        let name = SubscriptionName {
            namespace: namespace.to_owned(),
            name: meta::name(source).to_owned(),
            is_bare: false,
        };
        Self {
            hub: hub.for_application(&name),
            source,
            name,
            applying: None,
        }
    }

    fn subscription_args(&self, commit: Option<&str>) -> SubscriptionArgs {
        let spec = fleet_api::sources::Source::view(self.source).spec();
        let owner = json!({
            "apiVersion": SOURCES.api_version(), "kind": SOURCES.kind, "name": self.name.name,
            "uid": meta::uid(self.source), "controller": true,
        });
        let rules = Some(spec.health_check_exprs())
            .filter(|it| it.is_present())
            .map(|it| it.json().to_string());
        let mut metadata =
            json!({"ownerReferences": [owner], "annotations": {MANAGED: "true", HEALTH_CHECKS: rules}});
        metadata["annotations"][SOURCE_PERIOD] = json!(retention::period(self.source));
        if let Some((digest, changes)) = &self.applying {
            metadata["annotations"][CHANGES] = json!(json!(changes).to_string());
            metadata["annotations"][RENDERED_DIGEST] = json!(digest);
        }
        if let Some(commit) = commit {
            metadata["annotations"][COMMIT] = json!(commit);
        }
        SubscriptionArgs {
            name: self.name.clone(),
            to: Some(ClusterSelector(spec.cluster_selector().clone())),
            depends_on: Some(spec.depends_on().iter().map(str::to_owned).collect()),
            source_metadata: Some(metadata),
        }
    }

    /// Gets the Subscription, which must be the Source's to change.
    ///
    /// # Errors
    /// If it is not, or the hub cannot be read.
    pub async fn subscription(&self) -> Result<Option<Value>, Error> {
        match applied::read(&self.hub, &self.name.object_ref()).await? {
            Some(it) if meta::is_deleting(&it) => Err(Refusal::Deleting(self.name.clone()).into()),
            Some(it) if meta::annotation(&it, MANAGED) != Some("true") => {
                Err(Refusal::Unmanaged(self.name.clone()).into())
            }
            found => Ok(found),
        }
    }

    /// Pairs objects with their resources, in their order.
    async fn resolve(&self, objects: Vec<Value>) -> Result<Vec<Result<DesiredObject, Error>>, Error> {
        Ok(resolve_in_order(
            &*self.hub.discover_for(&objects).await?,
            &self.hub.scope,
            objects,
        ))
    }

    /// Refuses the hub's own kinds, except those of this application, and objects that occur twice.
    async fn admit(&self, directory: &Directory, live: &Value) -> Result<(Vec<Value>, Vec<Feed>), Error> {
        let objects = self.flatten(directory).await?;
        for feed in applied::objects_of(live).into_iter().filter(applied::is_rollout) {
            let found = self
                .hub
                .client
                .get_opt(&ROLLOUTS, Some(&feed.namespace), &feed.name)
                .await;
            if let Some(problem) = found
                .map_err(Error::hub(format!("cannot get {feed}")))?
                .and_then(|it| rollout_problem(&it, &objects))
            {
                return Err(Refusal::Rollout { feed, problem }.into());
            }
        }
        let (mut failures, mut seen, mut admitted) = (Failures::default(), BTreeSet::new(), Vec::new());
        for desired in self.resolve(objects.clone()).await? {
            failures.record(desired.and_then(|desired| {
                self.check_kind(&desired)?;
                let feed = Feed::from_object(&desired.object);
                if !seen.insert(feed.clone()) {
                    return Err(Error::Duplicate(feed.into()));
                }
                admitted.push(desired.object);
                Ok(())
            }))?;
        }
        if !failures.is_empty() {
            // Report the problems of the other objects too. An Override would fail only for lack of its target.
            admitted.retain(|it| !is_setting(it));
            let checked = self
                .write(admitted, Origin::default(), Prune::No, DryRunMode::Server)
                .await;
            for error in checked
                .err()
                .into_iter()
                .flat_map(Error::flatten)
                .filter(|it| it.object().is_some())
            {
                failures.record(Err(error))?;
            }
        }
        failures.finish().map(|()| (objects, Vec::from_iter(seen)))
    }

    fn check_kind(&self, desired: &DesiredObject) -> Result<(), Error> {
        let target = Rollout::view(&desired.object).spec().subscription();
        let problem = match is_setting(&desired.object) {
            true if target != self.name.name => format!(
                "spec.subscription is {target:?}, and must be the Source's name {:?}",
                self.name.name
            ),
            false if desired.resource == SOURCES => {
                "only a Source with target: hub applies Sources".to_owned()
            }
            false if !applied::is_template(&desired.resource) => {
                "a Source delivers only templates, HelmCharts, Overrides and a Rollout".to_owned()
            }
            true | false => return Ok(()),
        };
        Err(Error::invalid(&Feed::from_object(&desired.object), problem))
    }

    async fn write(
        &self,
        objects: Vec<Value>,
        origin: Origin,
        prune: Prune,
        dry_run: DryRunMode,
    ) -> Result<(), Error> {
        let request = Apply {
            tracking: Tracking::Annotation,
            subscribe: Some(self.subscription_args(origin.commit.as_deref())),
            prune,
            dry_run,
        };
        apply_from(origin, &self.hub, objects, &request, &mut Unattended).await
    }

    /// Returns the skipped objects that the Subscription delivers now, and that are not among a build's `feeds`.
    async fn released(&self, skipped: Vec<Value>, feeds: &[Feed]) -> Result<Vec<DesiredObject>, Error> {
        if skipped.is_empty() {
            return Ok(Vec::new());
        }
        let delivered = Feed::all_from_spec(&self.subscription().await?.unwrap_or_default());
        let is_released = |it: &DesiredObject| {
            let feed = Feed::from_object(&it.object);
            contains_feed(&delivered, &feed) && !contains_feed(feeds, &feed)
        };
        let resolved = self.resolve(skipped).await?;
        Ok(resolved.into_iter().flatten().filter(is_released).collect())
    }

    /// Applies a build, whole or not at all.
    ///
    /// # Errors
    /// Returns an [`Error`] for every object that is refused.
    pub async fn apply(
        mut self,
        directory: Directory,
        origin: Origin,
        locks: &ObjectLocks,
    ) -> Result<(), Error> {
        let live = self.subscription().await?.unwrap_or_default();
        let (objects, feeds) = self.admit(&directory, &live).await?;
        let _locked = locks.lock(&[feeds.clone(), objects_of(&live)].concat()).await;
        let mut changes = Changes {
            charts: directory.charts_digest(),
            ..Changes::of(&live).unwrap_or_default()
        };
        if directory.changes(&live) {
            changes.add(origin.commit_id.as_deref().unwrap_or_default());
        }
        self.applying = Some((directory.digest().to_string(), changes));
        if let Some(cached) = &mut self.hub.cached {
            cached.objects = feeds.clone().into();
        }
        // The variants of a root list what each keeps. A mark on the template would keep it in all clusters.
        if fleet_api::sources::Source::view(self.source).root().is_none() {
            self.keep_skipped(directory.skipped, &objects, &feeds).await?;
        }
        self.write(objects, origin, Prune::Yes, DryRunMode::No).await?;
        let live = self.subscription().await?.unwrap_or_default();
        if let Some(informers) = self.hub.informers() {
            // The next holder of the locks reads this Subscription from the informer.
            informers.observe(&live).await;
        }
        let mut rollouts = applied::objects_of(&live);
        rollouts.retain(|it| applied::is_rollout(it) && !contains_feed(&feeds, it));
        self.prune(&live, &rollouts).await
    }

    /// Marks the objects that were delivered and are now skipped, so that they stay in their clusters.
    async fn keep_skipped(
        &self,
        skipped: Vec<Value>,
        objects: &[Value],
        feeds: &[Feed],
    ) -> Result<(), Error> {
        let released = self.released(skipped, feeds).await?;
        if !released.is_empty() {
            self.write(
                objects.to_vec(),
                Origin::default(),
                Prune::Yes,
                DryRunMode::Server,
            )
            .await?;
        }
        for desired in released {
            let patch = json!({"metadata": {"annotations": {KEEP: "true"}}});
            let (resource, namespace) = (&desired.resource, desired.namespace.as_deref());
            let patched = self
                .hub
                .client
                .patch(resource, namespace, desired.name(), None, Patch::Merge, &patch)
                .await;
            patched.map_err(Error::hub(format!("cannot annotate {}", desired.title())))?;
        }
        Ok(())
    }

    /// Checks a build as [`Self::apply`] does, and returns what a plan of it needs.
    ///
    /// # Errors
    /// Returns an [`Error`] for every object that is refused.
    pub async fn prepare(&self, directory: Directory) -> Result<(Hub, Vec<Value>, SubscriptionArgs), Error> {
        directory.warnings.iter().for_each(|it| self.hub.warn(it));
        let (objects, feeds) = self
            .admit(&directory, &self.subscription().await?.unwrap_or_default())
            .await?;
        for desired in self.released(directory.skipped, &feeds).await? {
            let feed = Feed::from_object(&desired.object);
            self.hub.warn(&format!(
                "{feed} is marked to be skipped: it leaves the application, and stays in the clusters"
            ));
        }
        self.write(objects.clone(), Origin::default(), Prune::Yes, DryRunMode::Server)
            .await?;
        Ok((self.hub.clone(), objects, self.subscription_args(None)))
    }

    /// Gives the Subscription the Source's selector, dependencies and health rules. Returns a digest of what it delivers,
    /// or `None` if a build must be applied: it does not exist, an apply was interrupted, or the last one was not of the build
    /// with `rendered_digest`.
    ///
    /// # Errors
    /// Returns an [`Error`] if the hub cannot be read or written.
    pub async fn configure_and_digest(&self, rendered_digest: &str) -> Result<Option<String>, Error> {
        let is_whole = |it: &Value| held_by(it).is_none_or(|hold| !hold.is_for(Verb::Apply));
        let has_build =
            |it: &Value| meta::annotation(it, RENDERED_DIGEST).is_none_or(|it| it == rendered_digest);
        let Some(live) = self.subscription().await?.filter(is_whole).filter(has_build) else {
            return Ok(None);
        };
        let digest = history::applied_digest(&self.hub, &live).await?;
        let feeds = Subscription::view(&live).spec().feeds().as_slice().to_vec();
        self.subscription_args(None)
            .write_over(&self.hub, Some(live), &feeds, DryRunMode::No, &mut Unattended)
            .await?;
        Ok(Some(digest.to_string()))
    }

    /// Deletes the templates of earlier revisions that no Subscription delivers.
    ///
    /// # Errors
    /// Returns an [`Error`] if the hub cannot be read or written.
    pub async fn prune_templates(&self, locks: &ObjectLocks) -> Result<(), Error> {
        let live = self.subscription().await?.unwrap_or_default();
        let mut templates = applied::objects_of(&live);
        templates.retain(|it| !applied::is_rollout(it) && !applied::is_override(it));
        let dropped = Vec::from_iter(
            obsolete(&templates, &Feed::all_from_spec(&live))
                .into_iter()
                .cloned(),
        );
        let _locked = locks.lock(&dropped).await;
        self.prune(&live, &dropped).await
    }

    async fn prune(&self, live: &Value, dropped: &[Feed]) -> Result<(), Error> {
        if dropped.is_empty() {
            return Ok(());
        }
        // The hub refuses to delete a template that another application has just added. A HelmChart does not pass the hub,
        // so its users are not read from an informer.
        let (hub, own) = (
            &self.hub,
            (!dropped.iter().any(Feed::is_chart)).then_some(&self.name),
        );
        let all = applied::subscriptions(hub, own).await?;
        let discovery = hub
            .discover_for(&Vec::from_iter(dropped.iter().map(Feed::to_value)))
            .await?;
        let unused = Vec::from_iter(
            dropped
                .iter()
                .filter(|it| Resolver::new(live).owns(it) || applied::find_user(all.iter(), it).is_none())
                .filter_map(|it| Some((applied::locate(&discovery, it).ok()?, Value::Null))),
        );
        hold::delete_and_wait(hub, &unused, DryRunMode::No).await?;
        hold::record_applied(hub, live, &[], dropped).await.map(drop)
    }

    /// Deletes the application, unless the Source does not own it. Returns whether nothing of the Source's remains.
    ///
    /// # Errors
    /// Returns an [`Error`] if the hub refuses a deletion.
    pub async fn delete(&self) -> Result<bool, Error> {
        let live = applied::read(&self.hub, &self.name.object_ref()).await?;
        let is_owned = live
            .as_ref()
            .and_then(meta::controller)
            .is_some_and(|it| it.uid == meta::uid(self.source));
        if is_owned {
            let period = retention::period(self.source);
            // Admission protects a Subscription that has this annotation.
            let (name, mut patch) = (
                &self.name,
                json!({"metadata": {"annotations": {MANAGED: null, SOURCE_PERIOD: period}}}),
            );
            if fleet_api::sources::Source::view(self.source).is_excluded() {
                meta::set_annotation(&mut patch, KEEP, "true");
            }
            let released = self
                .hub
                .client
                .patch(
                    &SUBSCRIPTIONS,
                    Some(&name.namespace),
                    &name.name,
                    None,
                    Patch::Merge,
                    &patch,
                )
                .await;
            released.map_err(Error::hub(format!("cannot patch Subscription {name}")))?;
            let request = Delete {
                ignore_not_found: true,
                subscription: Some(self.name.clone()),
                ..Delete::default()
            };
            delete(
                &self.hub,
                Vec::new(),
                &Selection::default(),
                &request,
                &mut Unattended,
            )
            .await?;
        }
        Ok(!is_owned)
    }
}

/// Returns why a revision may not change the live Rollout as it does.
fn rollout_problem(live: &Value, objects: &[Value]) -> Option<&'static str> {
    let rollouts = Vec::from_iter(
        objects
            .iter()
            .filter(|it| applied::is_rollout(&Feed::from_object(it))),
    );
    let next = rollouts.iter().find(|it| meta::name(it) == meta::name(live));
    let current = Rollout::view(live).spec();
    let keeps_gates = next.map(|it| Rollout::view(it).spec()).is_some_and(|next| {
        next.waves().as_slice() == current.waves().as_slice()
            && next.windows().as_slice() == current.windows().as_slice()
    });
    // Removing these asks for just that: that their clusters get the version.
    let has_only_cluster_gates =
        current.waves().is_empty() && current.windows().is_empty() && !current.cluster_gates().is_empty();
    if !keeps_gates && current.waves().iter().any(|it| it.approval() == Some(true)) {
        Some(
            "has an approval, so an approver must first change its waves and windows on the hub, or delete it",
        )
    } else if next.is_none() && !rollouts.is_empty() {
        Some(
            "cannot be renamed, because it holds the stable version; remove it in one commit, and add the new one in the next",
        )
    } else if next.is_none()
        && !has_only_cluster_gates
        && Rollout::view(live)
            .status()
            .phase()
            .known()
            .is_some_and(|it| it != RolloutPhase::Complete)
    {
        Some(
            "is not complete, so removing it would deliver its version to all clusters at once; to do that, delete it on the hub",
        )
    } else {
        None
    }
}

#[test]
fn an_unfinished_rollout_can_be_removed_if_it_has_only_gates_of_clusters() {
    for (fields, is_refused) in [
        ("clusterGates", false),
        ("clusterGates waves", true),
        ("clusterGates windows", true),
        ("checks", true),
    ] {
        let spec = Value::from_iter(fields.split(' ').map(|it| (it, json!([{}]))));
        let live = json!({"spec": spec, "status": {"phase": "Progressing"}});
        assert_eq!(rollout_problem(&live, &[]).is_some(), is_refused, "{fields}");
    }
}
