//! Reconciles the status of templates.
//!
//! Each template has its own job, which writes it. Reading a Subscription's state costs as much as all its templates, so
//! the first job to run plans for the others that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use distribution::Feed;
use distribution::revision::version::Version;
use distribution::rows::DescriptionRow;
use distribution::status::{self, template};
use fleet_api::apps::Manifest;
use fleet_api::resolver::Resolver;
use fleet_api::{apps, kstatus, reasons};
use k8s_client::controller::Plan;
use k8s_client::{ObjectKey, Outcome};
use machinery::meta;
use serde_json::Value;
use tokio::time::Instant;

use super::indexes::{feed_key, subscription_key};
use super::status::content_id;
use super::{Delivery, Job};

/// The shortest time between two writes of a template's status.
const INTERVAL: Duration = Duration::from_secs(1);

/// The same for each feed of a Subscription. All its templates change together, and a larger one takes longer to deliver, so
/// at a fixed interval the writes would grow with the square of its size.
const INTERVAL_PER_FEED: Duration = Duration::from_millis(15);
/// A status that [only reports progress](template::is_progress) waits this many times as long.
const PROGRESS_SLOWDOWN: u32 = 10;
/// It also waits at least this long, in which most deliveries end.
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_secs(15);

/// Returns how long the status of a Subscription's templates waits for further changes.
pub(super) fn delay(subscription: &Value) -> Duration {
    let feeds = apps::Subscription::view(subscription).spec().feeds().len();
    (INTERVAL_PER_FEED * u32::try_from(feeds).unwrap_or(u32::MAX)).min(MAX_INTERVAL)
}

fn feed_of(manifest: &Value) -> Feed {
    Feed::from_object(Manifest::view(manifest).template())
}

/// The templates whose jobs are queued.
#[derive(Default)]
pub(super) struct Queued {
    states: Mutex<BTreeMap<ObjectKey, State>>,
    /// When the progress of a template is written next.
    progress_due: Mutex<BTreeMap<ObjectKey, Instant>>,
}

enum State {
    Due,
    /// Another template's job is planning for it.
    Planning,
    /// Nothing has changed since this plan was made.
    Planned(Plan),
}

impl Queued {
    /// Returns the job of a template, and discards what was planned for it.
    pub(super) fn job(&self, manifest: &Value) -> Job {
        let key = ObjectKey::from_object(manifest);
        self.mark_due(&key);
        Job::TemplateStatus(key)
    }

    fn mark_due(&self, key: &ObjectKey) {
        self.states.locked().insert(key.clone(), State::Due);
    }

    /// Keeps those of the Manifests that are due, for which the caller then plans.
    fn claim(&self, manifests: &mut Vec<Arc<Value>>) {
        let mut all = self.states.locked();
        manifests.retain(|manifest| match all.get_mut(&ObjectKey::from_object(manifest)) {
            Some(state @ State::Due) => {
                *state = State::Planning;
                true
            }
            Some(State::Planning | State::Planned(_)) | None => false,
        });
    }

    fn store(&self, manifest: &Value, plan: Plan) {
        if let Some(state @ State::Planning) = self.states.locked().get_mut(&ObjectKey::from_object(manifest))
        {
            *state = State::Planned(plan);
        }
    }

    /// Returns `None` if nothing has changed since the template's job last ran. The queue may hold a job twice, with a delay
    /// and without.
    fn take(&self, key: &ObjectKey) -> Option<State> {
        self.states.locked().remove(key)
    }
}

impl Delivery {
    pub(super) fn enqueue_template_status(&self, manifest: &Value, delay: Duration) {
        if manifest.get("template").is_some_and(kstatus::has_fleet_status) {
            self.queue
                .add_after(self.template_statuses.job(manifest), delay.max(INTERVAL));
        }
    }

    pub(super) async fn sync_template_status(&self, key: &ObjectKey) -> Outcome {
        let Some(state) = self.template_statuses.take(key) else {
            return Outcome::Done;
        };
        let due = self.template_statuses.progress_due.locked().remove(key);
        let manifest = self.shared.cache(&apps::MANIFESTS).get_key(key);
        let Some(manifest) = manifest.filter(|it| !meta::is_deleting(it)) else {
            return Outcome::Done;
        };
        let plan = match state {
            State::Planned(plan) => plan,
            State::Due | State::Planning => self.plan_with_siblings(&manifest),
        };
        if template::is_progress(&manifest, &plan) {
            let now = Instant::now();
            let due = due.unwrap_or_else(|| {
                let longest = self
                    .users_of(&manifest)
                    .iter()
                    .map(|it| delay(it))
                    .max()
                    .unwrap_or_default();
                now + (longest * PROGRESS_SLOWDOWN)
                    .clamp(MIN_PROGRESS_INTERVAL, MAX_INTERVAL)
                    .saturating_sub(INTERVAL)
            });
            if due > now {
                self.template_statuses
                    .progress_due
                    .locked()
                    .insert(key.clone(), due);
                self.queue
                    .add_after(self.template_statuses.job(&manifest), due - now);
                return Outcome::Done;
            }
        }
        let outcome = self
            .execute(&manifest, reasons::FAILED_AGGREGATE_STATUS, plan)
            .await;
        if outcome != Outcome::Done {
            self.template_statuses.mark_due(key);
        }
        outcome
    }

    /// Returns the plan for a Manifest, and stores those for the other templates of its first Subscription that are due.
    fn plan_with_siblings(&self, manifest: &Arc<Value>) -> Plan {
        let first = self.users_of(manifest).into_iter().next();
        let templates = first
            .map(|it| self.indexes().templates_of(&it))
            .unwrap_or_default();
        let mut manifests = Vec::from_iter(templates.into_iter().filter_map(|it| it.1));
        manifests.retain(|it| it.get("template").is_some() && meta::uid(it) != meta::uid(manifest));
        self.template_statuses.claim(&mut manifests);
        // One may have changed between the first read and the claim.
        let cache = self.shared.cache(&apps::MANIFESTS);
        let mut manifests = Vec::from_iter(
            manifests
                .iter()
                .filter_map(|it| cache.get_key(&ObjectKey::from_object(it))),
        );
        manifests.insert(0, Arc::clone(manifest));

        let mut users = BTreeMap::<ObjectKey, (Arc<Value>, Vec<usize>)>::new();
        for (index, manifest) in manifests.iter().enumerate() {
            for user in self.possible_users_of(manifest) {
                users
                    .entry(ObjectKey::from_object(&user))
                    .or_insert((user, Vec::new()))
                    .1
                    .push(index);
            }
        }
        let mut folded = Vec::from_iter(manifests.iter().map(|_| Vec::new()));
        for (user, mut indexes) in users.into_values() {
            let feeds = BTreeSet::from_iter(Feed::all_from_spec(&user).iter().map(Feed::identity_text));
            indexes.retain(|it| feeds.contains(&feed_of(&manifests[*it]).identity_text()));
            self.with_status_view(&user, |view| {
                let (rendered, clusters) = (self.rendered_namespaces(view), status::Clusters::new(view));
                let is_rendered = |namespace: &str| rendered.contains(namespace);
                let description = |row: &DescriptionRow| self.description_of(row);
                let mut lookups = template::Lookups::new(&is_rendered, &description);
                for index in indexes {
                    folded[index].push(template::fold(&clusters, &manifests[index], &mut lookups));
                }
            });
        }
        for (sibling, folded) in manifests.iter().zip(&folded).skip(1) {
            self.template_statuses
                .store(sibling, template::plan(sibling, folded));
        }
        template::plan(manifest, &folded[0])
    }

    /// Returns the Subscriptions that deliver a Manifest.
    fn users_of(&self, manifest: &Value) -> Vec<Arc<Value>> {
        let (feed, mut users) = (feed_of(manifest), self.possible_users_of(manifest));
        users.retain(|it| apps::Subscription::view(it).has_feed(&feed));
        users
    }

    /// Also returns those whose feed is of another API group, which spares a search of their feeds.
    fn possible_users_of(&self, manifest: &Value) -> Vec<Arc<Value>> {
        let feed = feed_of(manifest);
        let mut users = self.indexes().subscriptions.find(&feed_key(&feed));
        users.retain(|it| {
            !meta::is_deleting(it)
                && self.tenancy().may_hold(meta::namespace(it), &feed)
                && Resolver::new(it).reads(manifest)
        });
        users
    }

    /// Returns the cluster namespaces whose Descriptions have a Subscription's current templates.
    fn rendered_namespaces<'a>(&self, view: &status::View<'a>) -> BTreeSet<&'a str> {
        let subscription = view.subscription;
        let has_rollout = self.indexes().rollouts.has(&subscription_key(
            meta::namespace(subscription),
            meta::name(subscription),
        ));
        let version = has_rollout.then(|| {
            Version::current(
                subscription,
                view.template,
                &self.versioned_overrides(subscription),
            )
        });
        let templates = self.indexes().templates_of(subscription);
        let current = content_id(version.and_then(Result::ok).as_ref(), &templates);
        let rendered = view.bases.iter().filter(|it| {
            self.rendering
                .rendered(&ObjectKey::new(&*it.namespace, &*it.name))
                .is_some_and(|it| it.content == current)
        });
        rendered.map(|it| &*it.namespace).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_change_discards_the_plan_whenever_it_comes() {
        let manifest = Arc::new(json!({"metadata": {"namespace": "reserved", "name": "web"}}));
        for change_at in [None, Some(0), Some(1)] {
            let (queued, mut claimed) = (Queued::default(), vec![Arc::clone(&manifest)]);
            let change = |step| (change_at == Some(step)).then(|| queued.job(&manifest));
            queued.job(&manifest);
            queued.claim(&mut claimed);
            assert_eq!(claimed.len(), 1);
            change(0);
            queued.store(&manifest, Plan::default());
            change(1);
            let key = ObjectKey::from_object(&manifest);
            let is_planned = matches!(queued.take(&key).unwrap(), State::Planned(_));
            assert_eq!(is_planned, change_at.is_none(), "{change_at:?}");
            assert!(queued.take(&key).is_none(), "a repeated job has nothing to do");
        }
    }
}
