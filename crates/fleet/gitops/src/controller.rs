//! The watches and the queue of the controller.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, Weak};
use std::time::Duration;

use clock::MutexExt as _;
use fleet_api::feed::Feed;
use fleet_api::kstatus::Health;
use fleet_api::overrides::{OVERRIDES, Override};
use fleet_api::rollouts::Rollout;
use fleet_api::sources::{self, FETCH, SOURCES};
use fleet_api::teams::{self, Owner, Tenancy};
use fleet_api::{apps, kubernetes, revisions, rollouts};
use fleet_client::Hub;
use futures::FutureExt as _;
use k8s_client::controller::{Context, Controller, Index};
use k8s_client::{Cache, CacheOptions, Change, ObjectKey, Outcome, Queue, QueueOptions};
use machinery::{ApiResource, conditions, meta};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::checkout::Checkout;
use crate::reconcile::{SharedRepository, State};
use crate::render::{Rendered, render};
use crate::repository::RemoteKey;

/// A repository occupies at most one worker while its server is slow.
const WORKERS: usize = 32;
const CONCURRENT_RENDERS: usize = 4;
/// Edits of an application count as one change until they pause for this long.
const QUIET: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Job {
    Source(ObjectKey),
    /// A Subscription whose content was edited.
    Edited(ObjectKey),
}

pub(crate) struct Reconciler {
    pub(crate) context: Context,
    pub(crate) local: crate::LocalRepositories,
    pub(crate) helm: helm::Helm,
    pub(crate) queue: Queue<Job>,
    clusters: Cache,
    pub(crate) sources: Cache,
    pub(crate) subscriptions: Cache,
    pub(crate) rollouts: Cache,
    pub(crate) teams: Cache,
    team_namespaces: Cache,
    /// Manifests, HelmCharts and Overrides.
    contents: [Cache; 3],
    /// Subscriptions by the kind and name of their feeds.
    users: Index<String>,
    pub(crate) states: Mutex<BTreeMap<ObjectKey, State>>,
    pub(crate) repositories: Mutex<BTreeMap<RemoteKey, Weak<SharedRepository>>>,
    /// When each Source last asked for a new listing, and a fingerprint of the fields with which a user does.
    pub(crate) requests: Mutex<BTreeMap<ObjectKey, (Instant, u64)>>,
    /// The commit of another Source for which each last asked for a new listing.
    pub(crate) sought: Mutex<BTreeMap<ObjectKey, String>>,
    /// The Sources whose application has not changed since it was compared with their revision.
    pub(crate) verified: Mutex<BTreeSet<ObjectKey>>,
    pub(crate) renders: Semaphore,
    pub(crate) github: crate::github::Tokens,
    /// Held while writing an application, so that two Sources that add the same template share it.
    pub(crate) writing: tokio::sync::Mutex<()>,
    last_edits: Mutex<BTreeMap<ObjectKey, Instant>>,
}

fn differs<'a, T: PartialEq>(change: &'a Change, view: impl Fn(&'a Value) -> T) -> bool {
    change.old.as_deref().map(&view) != change.new.as_deref().map(&view)
}

fn is_edit(change: &Change) -> bool {
    differs(change, |it| (meta::uid(it), meta::generation(it)))
}

fn changes_health(change: &Change) -> bool {
    differs(change, |it| {
        (
            Health::of(it),
            conditions::condition(it, fleet_api::reasons::READY),
            revisions::is_observed(it),
            revisions::Name::current(it),
            Rollout::view(it).status().revisions().json(),
        )
    })
}

impl Reconciler {
    pub(crate) fn new(
        context: &Context,
        informer: &dyn Fn(&ApiResource) -> Cache,
        config: &crate::Sources,
    ) -> Self {
        let subscriptions = informer(&apps::SUBSCRIPTIONS);
        Self {
            context: context.clone(),
            local: config.local.clone(),
            helm: config.helm.clone(),
            clusters: informer(&fleet_api::clusters::MANAGED_CLUSTERS),
            queue: context.queue(
                "source",
                QueueOptions {
                    base: Duration::from_millis(100),
                    max: Duration::from_secs(300),
                },
            ),
            sources: context.informer(SOURCES, CacheOptions::default()),
            users: Index::new(&subscriptions, |it| {
                Feed::all_from_spec(it).iter().map(Feed::to_string).collect()
            }),
            subscriptions,
            rollouts: informer(&rollouts::ROLLOUTS),
            teams: informer(&teams::TEAMS),
            team_namespaces: context.informer(kubernetes::NAMESPACES, CacheOptions::labels(teams::LABEL)),
            contents: [&apps::MANIFESTS, &apps::HELM_CHARTS, &OVERRIDES].map(informer),
            states: Mutex::default(),
            repositories: Mutex::default(),
            requests: Mutex::default(),
            sought: Mutex::default(),
            verified: Mutex::default(),
            renders: Semaphore::new(CONCURRENT_RENDERS),
            github: crate::github::Tokens::default(),
            writing: tokio::sync::Mutex::default(),
            last_edits: Mutex::default(),
        }
    }

    pub(crate) async fn run(self) {
        let mut controller = Controller::for_queue(&self.queue, WORKERS)
            .on_change(&self.sources, |it| self.on_source(it))
            .on_change(&self.teams, |it| self.on_child(it))
            .on_change(&self.subscriptions, |it| self.on_subscription(it))
            .on_change(&self.rollouts, |it| {
                if changes_health(it) {
                    self.report(ObjectKey::new(
                        &*it.key.namespace,
                        Rollout::view(it.object()).spec().subscription(),
                    ));
                }
            });
        for informer in &self.contents {
            controller = controller.on_change(informer, |it| self.on_content(it));
        }
        let reconcile = |job| match job {
            Job::Source(key) => self.reconcile(key).boxed(),
            Job::Edited(key) => std::future::ready(self.after_edits(key)).boxed(),
        };
        controller.serve(self.context.stop(), reconcile).await;
    }

    /// Notes when a Source was first seen with its spec and annotations. Returns whether those are new.
    pub(crate) fn note_request(&self, source: &Value) -> bool {
        let fields = (
            meta::uid(source),
            meta::generation(source),
            [FETCH, sources::FORCE, fleet_api::retention::PERIOD].map(|key| meta::annotation(source, key)),
        );
        let (key, fingerprint) = (
            ObjectKey::from_object(source),
            clock::fnv1a(format!("{fields:?}").bytes()),
        );
        let is_new = self
            .requests
            .locked()
            .get(&key)
            .is_none_or(|it| it.1 != fingerprint);
        if is_new {
            self.verified.locked().remove(&key);
            self.requests.locked().insert(key, (Instant::now(), fingerprint));
        }
        is_new
    }

    /// Has a Source with `target: hub` apply its revision again, which also updates its warnings.
    fn on_child(&self, change: &Change) {
        let parent = meta::annotation(change.object(), sources::PARENT).and_then(|it| it.split_once('/'));
        if let Some((namespace, name)) = parent.filter(|_| change.old.is_some() && is_edit(change)) {
            self.edited(ObjectKey::new(namespace, name));
        }
    }

    fn on_source(&self, change: &Change) {
        self.on_child(change);
        let is_request = self
            .sources
            .get_key(&change.key)
            .is_none_or(|it| self.note_request(&it));
        if is_request || meta::is_deleting(change.object()) {
            self.queue.add(Job::Source(change.key.clone()));
        }
        // Its dependents may be waiting for this.
        if change.old.is_some()
            && differs(change, |it| {
                (
                    conditions::condition(it, sources::SYNCED),
                    sources::Source::view(it).status().revision().id(),
                )
            })
        {
            self.dependents(&change.key)
                .into_iter()
                .for_each(|it| self.queue.add(Job::Source(it)));
        }
    }

    /// Has a Source list its repository again, once for each commit that another Source has seen.
    pub(crate) fn expire_listing(&self, key: &ObjectKey, commit: &str) {
        if self
            .sought
            .locked()
            .insert(key.clone(), commit.to_owned())
            .as_deref()
            != Some(commit)
        {
            self.requests
                .locked()
                .entry(key.clone())
                .and_modify(|it| it.0 = Instant::now());
            self.queue.add(Job::Source(key.clone()));
        }
    }

    fn on_subscription(&self, change: &Change) {
        self.users.catch_up();
        if is_edit(change) || differs(change, |it| &it["metadata"]["annotations"]) {
            self.edited(change.key.clone());
        }
        if changes_health(change) {
            self.report(change.key.clone());
        }
    }

    fn on_content(&self, change: &Change) {
        let object = change.object();
        if !is_edit(change) {
            return;
        }
        if fleet_api::overrides::is_override(object) {
            self.edited(ObjectKey::new(
                &*change.key.namespace,
                Override::view(object).spec().subscription(),
            ));
        } else if let Some(feed) = Feed::from_template(object) {
            self.users
                .keys(&[feed.to_string()])
                .into_iter()
                .for_each(|it| self.edited(it));
        }
    }

    /// Updates the status of a Source, if there is one of this name, with a delay that batches its clusters' reports.
    pub(crate) fn report(&self, key: ObjectKey) {
        if self.sources.get_key(&key).is_some() {
            self.queue.add_after(Job::Source(key), Duration::from_secs(1));
        }
    }

    fn edited(&self, key: ObjectKey) {
        if self.sources.get_key(&key).is_some()
            && self
                .last_edits
                .locked()
                .insert(key.clone(), Instant::now())
                .is_none()
        {
            self.queue.add_after(Job::Edited(key), QUIET);
        }
    }

    /// Has a Source compare its application again.
    fn after_edits(&self, key: ObjectKey) -> Outcome {
        if let Some(remaining) = self
            .last_edits
            .locked()
            .get(&key)
            .and_then(|it| QUIET.checked_sub(it.elapsed()))
        {
            return Outcome::After(remaining);
        }
        self.last_edits.locked().remove(&key);
        if self.sources.get_key(&key).is_some() {
            self.verified.locked().remove(&key);
            self.queue.add(Job::Source(key));
        }
        Outcome::Done
    }

    pub(crate) fn team(&self, namespace: &str) -> Option<String> {
        teams::of(&*self.team_namespaces.get(None, namespace)?).map(str::to_owned)
    }

    pub(crate) fn owner(&self, source: &Value) -> Owner {
        Tenancy::new(&self.teams.list(), &self.team_namespaces.list()).owner(meta::namespace(source))
    }

    /// Connects with the permissions of a Source, or returns why its namespace is frozen.
    pub(crate) fn hub(&self, source: &Value) -> Result<Hub, String> {
        let user = match self.owner(source) {
            Owner::Frozen(reason) => return Err(reason),
            Owner::Admin if sources::Source::view(source).targets_hub() => sources::hub_account_user(),
            owner @ (Owner::Admin | Owner::Team(_)) => sources::account_user(owner.team().map(|it| &**it)),
        };
        Ok(Hub::from_client(self.context.client().impersonating(&user, &[])))
    }

    /// Reads a Source's objects from a checkout.
    pub(crate) async fn render(&self, source: &Value, checkout: &Checkout) -> Result<Rendered, String> {
        let mut rendered = render(checkout.files.path(), source, &self.helm, Vec::new()).await?;
        self.clusters.ready().await;
        let (clusters, owner) = (self.clusters.list(), self.owner(source));
        let own = clusters
            .iter()
            .filter(|it| owner.bounds().is_none_or(|bounds| bounds.selects(it)));
        rendered.directory.select(source, own.map(|it| &**it));
        rendered.directory.failure().map_or(Ok(rendered), Err)
    }
}
