//! Records the revisions of a Subscription, and determines which one its clusters have.
//!
//! This runs in the job of the Subscription's Rollouts, which also deletes unused pieces, so the two never overlap.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use clock::MutexExt as _;
use distribution::render::run;
use distribution::revision::version::Version;
use distribution::revision::{self, Content, Entry, Snapshot, record, standalone};
use distribution::rollout;
use distribution::{Feed, Plan};
use fleet_api::apps::{SUBSCRIPTIONS, Subscription};
use fleet_api::kubernetes::SECRETS;
use fleet_api::labels;
use fleet_api::resolver::Resolver;
use fleet_api::revisions::{INPUTS, Name, REVISIONS, Request, writer};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use k8s_client::controller::Action;
use k8s_client::{Cache, Error, ListOptions, ObjectKey};
use machinery::{ApiResource, meta};
use serde_json::Value;
use tokio::time::Instant;

use super::indexes::lookup;
use super::indexes::{feed_key, subscription_key};
use super::{Delivery, Job};
use crate::index::IndexKey;

/// Edits that no command has announced become one revision when they pause for this long.
const QUIET: Duration = Duration::from_secs(2);
const CONCURRENT_CREATES: usize = 16;

type SecretNames = Arc<BTreeSet<String>>;

/// What is remembered of a Subscription's history between reconciles. Losing it only costs work.
#[derive(Default)]
pub(super) struct Progress {
    uid: String,
    /// The fingerprint of the [`Inputs`] that were recorded last.
    recorded: Option<u64>,
    /// The fingerprint of newer ones, since when they are known, and under a Rollout their version.
    edited: Option<(u64, Instant, Option<String>)>,
    /// The Secrets and records that were created, until the informers have them.
    unseen: Vec<Arc<Value>>,
    /// The Secrets that the records refer to, with a fingerprint of those.
    secret_names: Option<(u64, SecretNames)>,
}

/// A Subscription's stored revisions. There is a Secret for each template, so those are decoded only on demand.
pub(super) struct Stored {
    informer: Cache,
    cached: BTreeMap<String, ObjectKey>,
    /// The Secrets that the informer does not have yet.
    unseen: BTreeMap<String, Arc<Value>>,
    records: Vec<Arc<Value>>,
}

impl Stored {
    pub(super) fn secret_names(&self) -> impl Iterator<Item = &String> {
        self.cached.keys().chain(self.unseen.keys())
    }

    pub(super) fn secret(&self, name: &str) -> Option<Arc<Value>> {
        let cached = || self.informer.get_key(self.cached.get(name)?);
        self.unseen.get(name).cloned().or_else(cached)
    }
}

/// The cached objects that a revision is made of.
struct Inputs {
    templates: Vec<(Feed, Option<Arc<Value>>)>,
    applied: Vec<Arc<Value>>,
    overrides: Vec<Arc<Value>>,
    /// The Globalizations of its feeds, and its resolved Overrides.
    versioned: Vec<Arc<Value>>,
    rollout: Option<Arc<Value>>,
}

impl Inputs {
    /// Changes with the content, and is much cheaper than its hash.
    fn fingerprint(&self, subscription: &Value) -> u64 {
        let templates = self.templates.iter().filter_map(|it| it.1.as_ref());
        let objects = templates
            .chain(&self.applied)
            .chain(&self.overrides)
            .chain(&self.versioned);
        let describe = |it: &Arc<Value>| match it.get("template") {
            Some(_) => format!("{} {}", meta::uid(it), meta::generation(it)),
            None => format!("{} {}", revision::normalize(Value::clone(it)), it["status"]),
        };
        let rest = format!(
            "{} {} {}",
            Subscription::view(subscription).spec().feeds().json(),
            self.applied.len(),
            self.rollout.is_some()
        );
        clock::fnv1a(objects.map(describe).chain([rest]).flat_map(String::into_bytes))
    }

    fn version(&self, subscription: &Value) -> Option<Version> {
        Version::current(subscription, &lookup(&self.templates), &self.versioned).ok()
    }

    fn snapshot(&self, subscription: &Value) -> Snapshot {
        let owned = |all: &[Arc<Value>]| all.iter().map(|it| Value::clone(it)).collect();
        let templates = self.templates.iter().filter_map(|it| it.1.as_deref().cloned());
        Snapshot {
            content: Content::new(
                subscription,
                templates.collect(),
                owned(&self.applied),
                owned(&self.overrides),
            ),
            version: self.version(subscription),
        }
    }
}

impl Delivery {
    fn with_progress<T>(&self, subscription: &Value, read: impl FnOnce(&mut Progress) -> T) -> T {
        let (mut all, uid) = (self.histories.locked(), meta::uid(subscription));
        let progress = all.entry(ObjectKey::from_object(subscription)).or_default();
        if progress.uid != uid {
            *progress = Progress {
                uid: uid.to_owned(),
                ..Progress::default()
            };
        }
        read(progress)
    }

    /// Has the next reconcile store the current revision again, if it refers to this deleted Secret or record.
    pub(super) fn forget_stored(&self, subscription: &ObjectKey, deleted: &Value) {
        if let Some(progress) = self.histories.locked().get_mut(subscription) {
            progress.unseen.retain(|it| meta::uid(it) != meta::uid(deleted));
            progress.recorded = None;
        }
    }

    /// Returns the pieces of all Subscriptions that had this name, and the records of the one that has it.
    pub(super) fn stored(&self, key: &ObjectKey, subscription: Option<&Value>) -> Stored {
        let keys = self
            .indexes()
            .revisions
            .keys(&[subscription_key(&key.namespace, &key.name)]);
        let mut stored = Stored {
            informer: self.shared.cache(&SECRETS).clone(),
            cached: keys.into_iter().map(|it| (it.name.clone(), it)).collect(),
            unseen: BTreeMap::new(),
            records: subscription.map(|it| self.records_of(it)).unwrap_or_default(),
        };
        if let Some(progress) = self.histories.locked().get_mut(key) {
            progress.unseen.retain(|object| {
                let mut cached = stored
                    .records
                    .iter()
                    .cloned()
                    .chain(stored.secret(meta::name(object)));
                !cached.any(|it| meta::uid(&it) == meta::uid(object))
                    && subscription.map(meta::uid) == Some(&progress.uid)
            });
            for object in progress.unseen.iter().cloned() {
                if meta::kind(&object) == SECRETS.kind {
                    stored.unseen.insert(meta::name(&object).to_owned(), object);
                } else {
                    stored.records.push(object);
                }
            }
        }
        stored
    }

    /// Returns a Subscription's revisions, oldest first.
    pub(super) fn history_of(&self, subscription: &Value) -> Vec<Entry> {
        revision::history(
            &self
                .stored(&ObjectKey::from_object(subscription), Some(subscription))
                .records,
            &[],
        )
    }

    fn records_of(&self, subscription: &Value) -> Vec<Arc<Value>> {
        let mut records = self
            .indexes()
            .records
            .find(&IndexKey::Uid(meta::uid(subscription).to_owned()));
        records.retain(|it| meta::namespace(it) == meta::namespace(subscription));
        records
    }

    /// Whether the informers lack writes of the command that has left a request on a Subscription.
    pub(super) fn lags_behind_request(&self, subscription: &Value) -> bool {
        let Some(request) = Request::of(subscription) else {
            return false;
        };
        let lags = |resource: &ApiResource| {
            let (cache, wanted) = (
                self.shared.cache(resource),
                request.resource_versions.get(&*resource.plural),
            );
            wanted.is_some_and(|it| !cache.has_observed(*it))
        };
        let has_deleted = |resource: &ApiResource| {
            let is_deleted = |it: &Arc<Value>| {
                !meta::is_deleting(it) && request.deleted.iter().any(|uid| uid == meta::uid(it))
            };
            !request.deleted.is_empty() && self.shared.cache(resource).list().iter().any(is_deleted)
        };
        INPUTS.iter().any(|it| lags(it) || has_deleted(it))
    }

    /// Returns `None` if the Subscription has no history, or may not read its feeds.
    fn inputs(&self, subscription: &Value) -> Option<Inputs> {
        let (namespace, tenancy) = (meta::namespace(subscription), self.tenancy());
        let (templates, rollouts, overrides) = {
            let mut indexes = self.indexes();
            let rollouts = indexes
                .rollouts
                .find(&subscription_key(namespace, meta::name(subscription)));
            (
                indexes.templates_of(subscription),
                rollouts,
                indexes.overrides_of(subscription),
            )
        };
        let (rollout, feeds) = (
            rollout::active(&rollouts).cloned(),
            Feed::all_from_spec(subscription),
        );
        let existing = templates.iter().filter_map(|it| it.1.as_deref());
        if !record::has_history(subscription, rollout.is_some(), existing)
            || tenancy.admit(namespace, &feeds).is_err()
        {
            return None;
        }
        let is_team = tenancy.owner(namespace).bounds().is_some();
        let applied = Resolver::new(subscription)
            .applied()
            .into_iter()
            .filter_map(|feed| {
                let resource = fleet_api::overrides::resource_of(&feed)?;
                let found = self
                    .shared
                    .cache(&resource)
                    .get(resource.namespaced.then_some(&*feed.namespace), &feed.name);
                found.filter(|it| {
                    !is_team || tenancy.owner(meta::namespace(it)).team() == tenancy.owner(namespace).team()
                })
            });
        let mut versioned = self.resolved_overrides(subscription);
        for key in BTreeSet::from_iter(feeds.iter().map(feed_key)) {
            versioned.extend(self.indexes().globalizations.find(&key));
        }
        Some(Inputs {
            applied: applied.collect(),
            templates,
            overrides,
            versioned,
            rollout,
        })
    }

    /// Records a Subscription's content if it has changed, and a command asks for that or the edits have paused.
    pub(super) async fn record_revision(&self, subscription: &Value) -> Result<(), Error> {
        let request = Request::of(subscription);
        let is_empty = Subscription::view(subscription).spec().feeds().is_empty() && request.is_none();
        let inputs = (!meta::is_deleting(subscription) && !is_empty).then(|| self.inputs(subscription));
        let Some(inputs) = inputs.flatten() else {
            return self.decline_request(subscription).await;
        };
        let (key, fingerprint) = (
            ObjectKey::from_object(subscription),
            inputs.fingerprint(subscription),
        );
        let recorded = self.with_progress(subscription, |it| it.recorded);
        let is_named = Name::current(subscription).is_some();
        if recorded == Some(fingerprint) && is_named {
            self.with_progress(subscription, |it| it.edited = None);
            return match request {
                Some(_) => self.decline_request(subscription).await,
                None => Ok(()),
            };
        }
        let stored = self.stored(&key, Some(subscription));
        let mut history = revision::history(&stored.records, &[]);
        let is_due = request.is_some()
            || history.is_empty() && inputs.rollout.is_some()
            || recorded.is_none()
                && record::is_recorded(subscription, &history, &inputs.snapshot(subscription));
        if let Some(remaining) = (!is_due)
            .then(|| self.debounce(subscription, &inputs, fingerprint))
            .flatten()
        {
            self.queue.add_after(Job::Revisions(key), remaining);
            return Ok(());
        }
        let current = inputs.snapshot(subscription);
        if !record::is_recorded(subscription, &history, &current) {
            let options = ListOptions::labels(standalone::selector(subscription));
            let listed = self
                .shared
                .client
                .list_all(&SECRETS, Some(&key.namespace), &options)
                .await?;
            let standalone = Vec::from_iter(listed.items.into_iter().map(Arc::new));
            history = revision::history(&stored.records, &standalone);
        }
        let rollout_versions = inputs
            .rollout
            .as_ref()
            .map(|it| rollout::versions_in_use(it, &self.bases_of(subscription)));
        let recording = record::plan(&record::View {
            subscription,
            history: &history,
            current: &current,
            origin: request.as_ref().map(|it| &it.origin),
            writer: &|feed| {
                let template = inputs
                    .templates
                    .iter()
                    .find(|it| it.0.is_same(feed))
                    .and_then(|it| it.1.as_ref());
                let mut overrides = inputs
                    .applied
                    .iter()
                    .chain(&inputs.overrides)
                    .chain(&inputs.versioned);
                writer(template.or_else(|| overrides.find(|it| Feed::from_object(it).is_same(feed)))?)
                    .map(str::to_owned)
            },
            rollout_versions: rollout_versions.as_deref(),
            secrets: &|name| stored.secret(name),
            reserved_namespace: &self.reserved_namespace,
            now: self.shared.env.now(),
        });
        self.write(subscription, recording).await?;
        self.with_progress(subscription, |it| {
            (it.recorded, it.edited) = (Some(fingerprint), None)
        });
        Ok(())
    }

    /// Removes a request that leads to no new revision, so that nobody waits for one.
    async fn decline_request(&self, subscription: &Value) -> Result<(), Error> {
        self.shared
            .execute(record::decline(subscription).into_iter().collect())
            .await
    }

    /// Returns how long an edit has yet to stay unchanged.
    fn debounce(&self, subscription: &Value, inputs: &Inputs, fingerprint: u64) -> Option<Duration> {
        let since = self.with_progress(subscription, |it| {
            it.edited.as_ref().filter(|it| it.0 == fingerprint).map(|it| it.1)
        });
        let Some(since) = since else {
            let version = inputs.rollout.as_ref().and_then(|_| inputs.version(subscription));
            let edited = (
                fingerprint,
                Instant::now(),
                version.map(|it| it.name().to_owned()),
            );
            self.with_progress(subscription, |it| it.edited = Some(edited));
            return Some(QUIET);
        };
        QUIET.checked_sub(since.elapsed()).filter(|it| !it.is_zero())
    }

    /// Creates a Secret or record, which counts as [stored](Self::stored) before the informer has it.
    async fn create_stored(
        &self,
        subscription: &Value,
        resource: ApiResource,
        object: Value,
    ) -> Result<(), Error> {
        let created = self
            .shared
            .client
            .create(&resource, Some(meta::namespace(&object)), &object)
            .await?;
        self.with_progress(subscription, |it| it.unseen.push(Arc::new(created)));
        Ok(())
    }

    /// Takes the new Secrets out of a Rollout's plan and creates them. A Rollout forgets a version that is not stored.
    pub(super) async fn store_versions(&self, subscription: &Value, plan: &mut Plan) -> Result<(), Error> {
        let is_secret =
            |it: &mut Action| matches!(it, Action::Create { resource, .. } if *resource == SECRETS);
        for action in Vec::from_iter(plan.actions.extract_if(.., is_secret)) {
            if let Action::Create { resource, object } = action {
                self.create_stored(subscription, resource, object).await?;
            }
        }
        Ok(())
    }

    async fn write(&self, subscription: &Value, recording: record::Recording) -> Result<(), Error> {
        let create = |resource, object| self.create_stored(subscription, resource, object);
        let pieces = Vec::from_iter(recording.secrets.into_iter().map(|secret| async {
            // A piece is named after its content.
            create(SECRETS, secret)
                .await
                .or_else(|it| if it.is_already_exists() { Ok(()) } else { Err(it) })
        }));
        stream::iter(pieces)
            .buffer_unordered(CONCURRENT_CREATES)
            .try_collect::<()>()
            .await?;
        for record in recording.records {
            create(REVISIONS, record).await?;
        }
        // The scheduler has probably written meanwhile, and a conflict would have the whole revision planned again.
        let latest = self
            .shared
            .cache(&SUBSCRIPTIONS)
            .get_key(&ObjectKey::from_object(subscription));
        let mut actions = recording.actions;
        record::rebase(&mut actions, subscription, &latest.unwrap_or_default());
        self.shared.execute(actions.into_iter().collect()).await
    }

    /// Returns the versions in a Subscription's history, newest first, and the Secrets that the history refers to. An edit
    /// that is not recorded yet has the number that it is going to get.
    pub(super) fn named_versions(
        &self,
        subscription: &Value,
        stored: &Stored,
    ) -> (Vec<(String, Name)>, Option<SecretNames>) {
        let history = revision::history(&stored.records, &[]);
        let named = |it: &Entry| Some((it.spec.version.clone()?, it.spec.name()));
        let mut versions = Vec::from_iter(history.iter().rev().filter_map(named));
        if history.is_empty() {
            return (versions, Some(Arc::default()));
        }
        let hashes = history
            .iter()
            .flat_map(|it| it.spec.version.iter().chain([&it.spec.content]));
        let fingerprint = clock::fnv1a(hashes.flat_map(|it| it.bytes()));
        self.with_progress(subscription, |progress| {
            let edited = progress.edited.as_ref().and_then(|it| it.2.clone());
            if let Some((version, newest)) = edited
                .zip(history.last())
                .filter(|it| Some(&it.0) != it.1.spec.version.as_ref())
            {
                versions.insert(0, (version, Name::new(newest.spec.number + 1, None)));
            }
            if progress
                .secret_names
                .as_ref()
                .is_none_or(|it| it.0 != fingerprint)
            {
                let names = record::secret_names(subscription, &history, &|it| stored.secret(it));
                progress.secret_names = names.map(|it| (fingerprint, Arc::new(it)));
            }
            (
                versions,
                progress.secret_names.as_ref().map(|it| Arc::clone(&it.1)),
            )
        })
    }

    /// Returns `status.observedRevision`: the newest revision once every bound cluster's Descriptions are rendered from
    /// it. Call this before reading the Descriptions.
    pub(super) fn observed_revision(&self, subscription: &Value) -> Option<u64> {
        let status = Subscription::view(subscription).status();
        let (before, newest) = (status.observed_revision(), Name::current(subscription)?.number);
        let key = ObjectKey::from_object(subscription);
        let rollouts = self
            .indexes()
            .rollouts
            .find(&subscription_key(&key.namespace, &key.name));
        let version = rollout::active(&rollouts).map(|_| {
            let history = revision::history(&self.records_of(subscription), &[]);
            history
                .into_iter()
                .find(|it| it.spec.number == newest)?
                .spec
                .version
        });
        let bases = self
            .indexes()
            .bases
            .keys(&[IndexKey::Uid(meta::uid(subscription).to_owned())]);
        let bases = BTreeMap::from_iter(bases.iter().map(|it| (&*it.namespace, it)));
        // A Base that was not rendered since the start has what the status says.
        let has_newest =
            |namespace: &str| match bases.get(namespace).and_then(|it| self.rendering.rendered(it)) {
                None => before == Some(newest),
                Some(rendered) => {
                    let has_version = |it: &Option<String>| {
                        it.as_deref().map(super::status::version_id) == Some(rendered.content)
                    };
                    rendered.revision == Some(newest) && version.as_ref().is_none_or(has_version)
                }
            };
        if status.bound_namespaces().all(has_newest) {
            Some(newest)
        } else {
            before.filter(|it| *it != newest)
        }
    }

    /// Returns the revision that a Base is rendered from, or `None` if that is not recorded yet.
    pub(super) fn revision_of(
        &self,
        base: &Value,
        subscription: &Value,
        version: Option<&Version>,
    ) -> Option<run::Revision> {
        let key = ObjectKey::from_object(subscription);
        let history = self.history_of(subscription);
        let is_recorded = || {
            let inputs = self.inputs(subscription);
            inputs.is_none_or(|it| {
                Some(it.fingerprint(subscription)) == self.with_progress(subscription, |it| it.recorded)
            })
        };
        let entry = history
            .iter()
            .rfind(|entry| version.is_none_or(|it| entry.spec.version.as_deref() == Some(it.name())));
        if version.and(entry).is_none() && !is_recorded() {
            self.queue.add(Job::Revisions(key));
            return None;
        }
        Some(run::Revision {
            number: entry.map(|it| it.spec.number),
            equals: entry.map_or_else(Vec::new, |it| run::equal_revisions(&history, it, version)),
            is_restored: entry.is_some_and(|it| it.spec.restored.is_some()),
            is_rolling_back: self.is_rolling_back(base, subscription),
        })
    }
}

/// Returns the index keys of a SubscriptionRevision.
pub(super) fn record_keys(record: &Value) -> Vec<IndexKey> {
    Vec::from_iter(meta::label(record, labels::SUBSCRIPTION_UID).map(|it| IndexKey::Uid(it.to_owned())))
}
