//! Maps changes of watched objects to the Sources that must be reconciled.

use std::time::Duration;

use clock::MutexExt as _;
use fleet_api::feed::Feed;
use fleet_api::kstatus::Health;
use fleet_api::overrides::Override;
use fleet_api::revisions;
use fleet_api::rollouts::Rollout;
use fleet_api::sources::{FETCH, FORCE, PARENT, SYNCED, Source};
use k8s_client::{Change, ObjectKey, Outcome};
use machinery::json::entries;
use machinery::{conditions, meta};
use serde_json::Value;
use tokio::time::Instant;

use super::roots::{cluster_inputs, root_of};
use super::{Job, Reconciler, SourceKey, subscription_of};

/// Edits of an application count as one change until they pause for this long.
const QUIET: Duration = Duration::from_secs(2);
/// Batches the reports of a Source's clusters.
pub(crate) const STATUS_DELAY: Duration = Duration::from_secs(1);

/// What the handlers and the reconciles of Sources tell each other about a Source.
#[derive(Default)]
pub(crate) struct Signals {
    /// The repository's listing must not be older than this.
    pub(crate) requested: Option<Instant>,
    /// Whether the application must be read again.
    pub(crate) is_edited: bool,
    /// Whether a cluster may need another variant.
    pub(crate) has_other_clusters: bool,
    /// The commit that a running reconcile may apply.
    pub(crate) in_flight: Option<String>,
    /// That of the last reconcile, if that got so far.
    pub(crate) attempted: Option<String>,
    /// A hash of the spec and the annotations with which a user last asked for a sync.
    request: u64,
    /// The commit of another Source for which it last asked for a new listing.
    awaited_commit: Option<String>,
    /// The last edit that [`Job::Debounce`] has yet to report.
    last_edit: Option<Instant>,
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
    pub(super) fn on_source(&self, change: &Change) {
        self.on_child(change);
        let is_request = self
            .sources
            .get_key(&change.key)
            .is_none_or(|it| self.note_request(&it));
        if is_request || meta::is_deleting(change.object()) {
            self.queue.add(Job::Reconcile(change.key.clone()));
        }
        let progress = |it| {
            (
                conditions::condition(it, SYNCED),
                Source::view(it).status().revision().id(),
                Source::view(it).status().revision().rendered_digest(),
                Source::view(it).status().revision().remotes().json(),
            )
        };
        if let Some(root) =
            root_of(change.object()).filter(|_| changes_health(change) || differs(change, progress))
        {
            self.update_status_soon(root);
        }
        if differs(change, progress) {
            self.wake_droppers();
        }
        if change.old.is_some() && differs(change, progress) {
            self.wake_applications(change.object());
            for dependent in self
                .source_index
                .keys(&[SourceKey::DependsOn(change.key.clone())])
            {
                // One that starts to wait later requeues itself, in `expire_listing`.
                if self.with_signals(&dependent, |it| it.awaited_commit.is_some()) {
                    self.queue.add(Job::Reconcile(dependent));
                }
            }
        }
    }

    pub(super) fn on_team(&self, change: &Change) {
        *self.tenancy.locked() = None;
        self.on_child(change);
        if is_edit(change) {
            self.check_variants();
        }
    }

    pub(super) fn on_cluster(&self, change: &Change) {
        if differs(change, cluster_inputs) {
            self.check_variants();
        }
    }

    fn check_variants(&self) {
        for key in self.source_index.keys(&[SourceKey::ReadsClusters]) {
            self.with_signals(&key, |it| it.has_other_clusters = true);
            self.queue.add_after(Job::Reconcile(key), QUIET);
        }
    }

    /// Has the Source with `target: hub` that created an object apply its commit again, which also updates its warnings.
    fn on_child(&self, change: &Change) {
        let parent = change
            .states()
            .find_map(|it| meta::annotation(it, PARENT)?.split_once('/'));
        let Some((namespace, name)) = parent.filter(|_| change.old.is_some()) else {
            return;
        };
        let has_other_metadata = differs(change, |it| {
            let annotations =
                entries(&it["metadata"]["annotations"]).filter(|it| it.0 != FETCH && it.0 != FORCE);
            (meta::labels(it), Vec::from_iter(annotations))
        });
        if is_edit(change) || has_other_metadata {
            self.on_edit(ObjectKey::new(namespace, name));
        }
    }

    pub(super) fn on_subscription(&self, change: &Change) {
        self.informers.catch_up();
        self.changes.catch_up();
        if is_edit(change) || differs(change, |it| &it["metadata"]["annotations"]) {
            self.on_edit(change.key.clone());
        }
        if changes_health(change) {
            self.update_status_soon(change.key.clone());
        }
        if changes_health(change)
            || differs(change, |it| {
                conditions::condition(it, fleet_api::reasons::APPLIED)
            })
            || differs(change, crate::plan::drops::newest_revision)
        {
            self.wake_droppers();
        }
    }

    /// Queues the Sources whose drops wait, because a receiver may have moved on.
    fn wake_droppers(&self) {
        for key in self.droppers.locked().iter() {
            self.queue.add_after(Job::Reconcile(key.clone()), STATUS_DELAY);
        }
    }

    pub(super) fn on_rollout(&self, change: &Change) {
        self.rollouts.catch_up();
        if changes_health(change) {
            self.update_status_soon(subscription_of(change.object()));
            self.wake_droppers();
        }
    }

    pub(super) fn on_template(&self, change: &Change) {
        if is_edit(change)
            && let Some(feed) = Feed::from_template(change.object())
        {
            self.informers
                .users(&[feed])
                .into_iter()
                .for_each(|it| self.on_edit(it));
        }
    }

    pub(super) fn on_override(&self, change: &Change) {
        if is_edit(change) {
            let subscription = Override::view(change.object()).spec().subscription();
            self.on_edit(ObjectKey::new(&*change.key.namespace, subscription));
        }
    }

    fn on_edit(&self, key: ObjectKey) {
        // A Subscription without a Source has no signals.
        if self
            .signals
            .locked()
            .get_mut(&key)
            .is_some_and(|it| it.last_edit.replace(Instant::now()).is_none())
        {
            self.queue.add_after(Job::Debounce(key), QUIET);
        }
    }

    pub(super) fn debounce(&self, key: ObjectKey) -> Outcome {
        if let Some(signals) = self.signals.locked().get_mut(&key) {
            if let Some(elapsed) = signals.last_edit.map(|it| it.elapsed()).filter(|it| *it < QUIET) {
                return Outcome::After(QUIET - elapsed);
            }
            (signals.last_edit, signals.is_edited) = (None, true);
            self.queue.add(Job::Reconcile(key));
        }
        Outcome::Done
    }

    pub(crate) fn update_status_soon(&self, key: ObjectKey) {
        if self.signals.locked().contains_key(&key) {
            self.queue
                .add_after(Job::RevokeReady(key.clone()), 2 * STATUS_DELAY);
            self.queue.add_after(Job::Reconcile(key), STATUS_DELAY);
        }
    }

    pub(crate) fn with_signals<T>(&self, key: &ObjectKey, access: impl FnOnce(&mut Signals) -> T) -> T {
        access(self.signals.locked().entry(key.clone()).or_default())
    }

    /// Notes a new spec, a webhook or a `source sync`. Returns whether there was one since the last call.
    pub(crate) fn note_request(&self, source: &Value) -> bool {
        let annotations =
            [FETCH, FORCE, fleet_api::retention::PERIOD].map(|key| meta::annotation(source, key));
        let request =
            clock::fnv1a(format!("{:?}", (meta::uid(source), meta::generation(source), annotations)).bytes());
        self.with_signals(&ObjectKey::from_object(source), |signals| {
            let is_new = std::mem::replace(&mut signals.request, request) != request;
            if is_new {
                signals.requested = Some(Instant::now());
                // A webhook must not have thousands of unchanged Sources applied again.
                signals.is_edited |= !Source::view(source).is_parent() || signals.last_edit.is_some();
            }
            is_new
        })
    }

    /// Has a Source list its repository again, once for each commit that another Source has seen.
    pub(crate) fn expire_listing(&self, key: &ObjectKey, commit: &str) {
        self.with_signals(key, |signals| {
            if signals.awaited_commit.replace(commit.to_owned()).as_deref() != Some(commit) {
                signals.requested = Some(Instant::now());
                self.queue.add(Job::Reconcile(key.clone()));
            }
        });
    }
}
