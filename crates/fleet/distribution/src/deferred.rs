//! `ApplyLater` overrides: which state of each is in force in a cluster, and which edits are waiting.
//!
//! Creating, editing or deleting such an override takes effect with the next change of its feed's template or of the
//! Subscription's spec. Until then the Base is rendered with the earlier state, so replicas and other overrides can change.
//! A Base's annotation names the states in force, and each is stored in a Secret, like the pieces of a [`crate::version`].
//! A Base without overrides has neither.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::annotations::{OVERRIDES_IN_FORCE, OVERRIDES_REVISION, WAITING_OVERRIDES};
use api::{annotations, apps, kubernetes, labels};
use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::action::Action;
use crate::feed::Feed;
use crate::overrides::{self, Overrides};
use crate::{chart, division, version};

/// The value of the label [`labels::REVISION`] on the Secrets.
pub const PIECE: &str = "override";
/// How many waiting overrides a Subscription lists, and how many clusters of each.
const LISTED: (usize, usize) = (100, 10);

/// What one plan may look at.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The Base.
    pub base: &'a Value,
    /// Its Subscription.
    pub subscription: &'a Value,
    /// The Subscription's generation when the Base was last rendered, if that is known.
    pub rendered_generation: Option<i64>,
    /// The feeds that the cluster gets, with their templates.
    pub templates: &'a [(&'a Feed, &'a Value)],
    /// The overrides as they are now.
    pub overrides: &'a Overrides<'a>,
    /// Whether the Globalizations are those of a Rollout's version, which apply whatever their policy.
    pub is_versioned: bool,
    /// The Base's Descriptions.
    pub descriptions: &'a dyn Fn() -> Vec<Arc<Value>>,
    /// The feeds that would change in the Descriptions with these overrides, apart from their share of replicas.
    pub changes: &'a dyn Fn(&InForce) -> BTreeSet<Feed>,
    /// A Secret of the reserved namespace, by name.
    pub secret: &'a dyn Fn(&str) -> Option<Arc<Value>>,
    /// That namespace.
    pub reserved_namespace: &'a str,
}

/// The overrides to render a Base with.
#[derive(Debug, Default)]
pub struct InForce {
    /// The Globalizations of its feeds.
    pub globalizations: Vec<Arc<Value>>,
    /// The Localizations of its feeds, and those that divide replicas.
    pub localizations: Vec<Arc<Value>>,
    /// The writes that record them. They go before those of the Descriptions, and only if the Base can be rendered.
    pub actions: Vec<Action>,
}

impl InForce {
    fn push(&mut self, policy: &Arc<Value>) {
        if meta::namespace(policy).is_empty() {
            self.globalizations.push(Arc::clone(policy));
        } else {
            self.localizations.push(Arc::clone(policy));
        }
    }
}

/// An override whose creation, edit or deletion has not taken effect.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Waiting {
    /// `Globalization NAME` or `Localization NAMESPACE/NAME`.
    pub name: String,
    /// Its feed, for people.
    pub feed: String,
    /// Whether it was deleted, or names another feed now.
    pub deleted: bool,
}

/// A waiting override, as a Subscription reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The override.
    #[serde(flatten)]
    pub waiting: Waiting,
    /// The first of the clusters that it waits in.
    pub clusters: Vec<String>,
    /// How many there are.
    pub total: usize,
}

/// The annotation [`OVERRIDES_IN_FORCE`].
#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    /// The Subscription's generation.
    generation: i64,
    /// Its annotation [`OVERRIDES_REVISION`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revision: Option<String>,
    /// The feeds that have overrides, by key.
    feeds: BTreeMap<String, FeedRecord>,
}

#[derive(Debug, Serialize, Deserialize)]
struct FeedRecord {
    /// A digest of the template.
    template: String,
    overrides: BTreeMap<String, Pin>,
}

/// The state of an override that is in force.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Pin {
    /// The piece that stores it; none for an override whose edits take effect at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    piece: Option<String>,
    /// The change set that it carried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    change_set: Option<String>,
}

fn read<T: serde::de::DeserializeOwned>(object: &Value, key: &str) -> Option<T> {
    serde_json::from_str(meta::annotation(object, key)?).ok()
}

/// Which overrides a Base is rendered with.
pub fn plan(view: &View<'_>) -> InForce {
    let old: Option<Record> = read(view.base, OVERRIDES_IN_FORCE);
    let mut record = Record {
        generation: meta::generation(view.subscription),
        revision: meta::annotation(view.subscription, OVERRIDES_REVISION).map(str::to_owned),
        feeds: BTreeMap::new(),
    };
    let generation = old.as_ref().map(|it| it.generation).or(view.rendered_generation);
    let is_released = generation.is_some_and(|it| it != record.generation)
        || (record.revision.is_some()
            && record.revision.as_ref() != old.as_ref().and_then(|it| it.revision.as_ref()));
    let mut pass = Pass {
        view,
        in_force: InForce::default(),
        secrets: BTreeMap::new(),
        waiting: Vec::new(),
    };
    for (feed, template) in view.templates {
        let mut live = overrides::sorted(view.overrides.globalizations, feed);
        live.extend(overrides::sorted(view.overrides.localizations, feed));
        let known = old.as_ref().and_then(|it| it.feeds.get(&feed.key()));
        if (live.is_empty() && known.is_none()) || record.feeds.contains_key(&feed.key()) {
            continue;
        }
        let digest = template_digest(view.subscription, feed, template);
        let pins = match known {
            _ if is_released => None,
            Some(known) => (known.template == digest).then(|| known.overrides.clone()),
            None => pass.infer(feed, &live, old.is_some()),
        };
        let overrides = pass.choose(feed, template, &live, pins);
        let template = digest;
        if !overrides.is_empty() || !live.is_empty() {
            record
                .feeds
                .insert(feed.key(), FeedRecord { template, overrides });
        }
    }
    pass.finish(&record)
}

/// What of a template counts as a change. It is the same for the template in a Rollout's version.
fn template_digest(subscription: &Value, feed: &Feed, template: &Value) -> String {
    let content = if feed.is_chart() {
        chart::frozen(template)["spec"].take()
    } else {
        let mut object = template["template"].clone();
        overrides::strip(&mut object);
        object
    };
    version::digest(meta::uid(subscription), &content)
}

/// What rendering needs of an override.
fn content_of(policy: &Value) -> Value {
    let mut spec = policy["spec"].clone();
    if let Some(spec) = spec.as_object_mut() {
        spec.remove("overridePolicy");
    }
    let (namespace, name) = (meta::namespace(policy), meta::name(policy));
    json!({"kind": meta::kind(policy), "spec": spec, "metadata": {
        "namespace": namespace, "name": name, "creationTimestamp": meta::creation_timestamp(policy),
    }})
}

struct Pass<'a> {
    view: &'a View<'a>,
    in_force: InForce,
    /// The Secrets to create, by piece.
    secrets: BTreeMap<String, Value>,
    waiting: Vec<Waiting>,
}

impl Pass<'_> {
    fn is_immediate(&self, policy: &Value) -> bool {
        policy["spec"]["overridePolicy"] == "ApplyNow"
            || (self.view.is_versioned && meta::namespace(policy).is_empty())
    }

    fn selects_cluster(&self, policy: &Value) -> bool {
        overrides::matches_cluster(policy, self.view.overrides.clusters).unwrap_or(true)
    }

    /// What is in force for a feed that is not in the record: the overrides that the Descriptions list, as they are now.
    /// `None` if those do not give what the cluster has, so the template is new to it.
    fn infer(&self, feed: &Feed, live: &[&Arc<Value>], has_record: bool) -> Option<BTreeMap<String, Pin>> {
        let descriptions = (self.view.descriptions)();
        let is_listed = |policy: &Value| !has_record && descriptions.iter().any(|it| is_listed(it, policy));
        let (applied, new): (Vec<&Arc<Value>>, Vec<_>) = live
            .iter()
            .partition(|it| is_listed(it) || !self.selects_cluster(it));
        if descriptions.is_empty() || new.iter().all(|it| self.is_immediate(it)) {
            return None;
        }
        let mut before = InForce::default();
        for policy in &applied {
            before.push(policy);
        }
        let is_changed = (self.view.changes)(&before).iter().any(|it| it.is_same(feed));
        let pins = applied.iter().map(|it| (overrides::title(it), Pin::default()));
        (!is_changed).then(|| pins.collect())
    }

    /// Puts the overrides of a feed in force: as `pins` has them, or without those as they are now.
    fn choose(
        &mut self,
        feed: &Feed,
        template: &Value,
        live: &[&Arc<Value>],
        pins: Option<BTreeMap<String, Pin>>,
    ) -> BTreeMap<String, Pin> {
        let mut all: BTreeMap<String, Option<&Arc<Value>>> = BTreeMap::new();
        all.extend(pins.iter().flatten().map(|(name, _)| (name.clone(), None)));
        all.extend(live.iter().map(|it| (overrides::title(it), Some(*it))));
        let mut chosen = BTreeMap::new();
        for (name, policy) in all {
            let pin = pins.as_ref().and_then(|it| it.get(&name));
            let now = policy.map(|it| self.pin(it));
            let is_due = now.as_ref().is_some_and(|now| {
                let is_in_new_set =
                    now.change_set.is_some() && pin.is_none_or(|it| it.change_set != now.change_set);
                now.piece.is_none() || is_in_new_set || pin.is_some_and(|it| it.piece == now.piece)
            });
            let earlier = pin
                .filter(|_| !is_due)
                .and_then(|it| self.load(it, feed, template));
            // Without the earlier state there is only the present one.
            if pins.is_none() || is_due || (pin.is_some() && earlier.is_none()) {
                if let Some((policy, now)) = policy.zip(now) {
                    self.store(policy, &now);
                    self.in_force.push(policy);
                    chosen.insert(name, now);
                }
                continue;
            }
            if earlier.iter().chain(policy).any(|it| self.selects_cluster(it)) {
                self.waiting.push(Waiting {
                    name: name.clone(),
                    feed: feed.to_string(),
                    deleted: policy.is_none(),
                });
            }
            if let Some((earlier, pin)) = earlier.zip(pin) {
                self.in_force.push(&earlier);
                chosen.insert(name, pin.clone());
            }
        }
        chosen
    }

    fn pin(&self, policy: &Value) -> Pin {
        if self.is_immediate(policy) {
            return Pin::default();
        }
        let uid = meta::uid(self.view.subscription);
        Pin {
            piece: Some(version::digest(uid, &content_of(policy))),
            change_set: api::change_set::from_object(policy).map(str::to_owned),
        }
    }

    /// An earlier state. One with a version range that the HelmChart no longer resolves could not be rendered.
    fn load(&self, pin: &Pin, feed: &Feed, template: &Value) -> Option<Arc<Value>> {
        let uid = meta::uid(self.view.subscription);
        let policy = Arc::new(version::unpack(pin.piece.as_ref()?, uid, self.view.secret).ok()?);
        let ranges = chart::override_ranges(std::slice::from_ref(&policy), feed);
        let is_pending = feed.is_chart() && ranges.iter().any(|it| chart::is_override_pending(template, it));
        (!is_pending).then_some(policy)
    }

    fn store(&mut self, policy: &Value, pin: &Pin) {
        let view = self.view;
        let is_missing = |piece: &&String| (view.secret)(&version::secret_name(piece)).is_none();
        let Some(piece) = pin.piece.as_ref().filter(is_missing) else {
            return;
        };
        // Edits of one that is too large to be stored cannot wait.
        let content = content_of(policy);
        if let Ok(secret) =
            version::secret(view.reserved_namespace, view.subscription, PIECE, piece, &content)
        {
            self.secrets.insert(piece.clone(), secret);
        }
    }

    fn finish(self, record: &Record) -> InForce {
        let (base, mut in_force) = (self.view.base, self.in_force);
        let dividing = self.view.overrides.localizations.iter();
        let dividing = dividing.filter(|it| division::is_made_here(it));
        in_force.localizations.extend(dividing.cloned());
        let record = (!record.feeds.is_empty() || record.revision.is_some()).then(|| json!(record));
        let waiting = (!self.waiting.is_empty()).then(|| json!(self.waiting));
        // The Base comes first: a Secret that no Base names is deleted.
        let notes = [(OVERRIDES_IN_FORCE, record), (WAITING_OVERRIDES, waiting)];
        let patch = annotate(base, notes).map(|it| Action::patch(&apps::BASES, base, it));
        in_force.actions.extend(patch);
        let create = |object| Action::Create {
            resource: kubernetes::SECRETS,
            object,
        };
        in_force.actions.extend(self.secrets.into_values().map(create));
        in_force
    }
}

/// The patch that gives an object these annotations; `None` if it has them.
fn annotate<const N: usize>(object: &Value, notes: [(&str, Option<Value>); N]) -> Option<Value> {
    let notes = notes.map(|(key, value)| (key, value.map(|it| it.to_string())));
    let differs = |(key, text): &(&str, Option<String>)| meta::annotation(object, key) != text.as_deref();
    let changed: BTreeMap<&str, Option<String>> = notes.into_iter().filter(differs).collect();
    (!changed.is_empty()).then(|| json!({"metadata": {"annotations": changed}}))
}

/// Whether a Description was rendered with some state of an override. A list that was cut off may hold any.
fn is_listed(description: &Value, policy: &Value) -> bool {
    let listed = meta::annotation(description, annotations::OVERRIDES).unwrap_or_default();
    let title = overrides::title(policy);
    listed.ends_with('…') || listed.split("; ").any(|it| it.split(" (").next() == Some(&title))
}

/// The Secrets that a Base needs.
pub(crate) fn secret_names(base: &Value) -> impl Iterator<Item = String> + use<> {
    let record: Record = read(base, OVERRIDES_IN_FORCE).unwrap_or_default();
    let pins = record
        .feeds
        .into_values()
        .flat_map(|it| it.overrides.into_values());
    pins.filter_map(|it| Some(version::secret_name(&it.piece?)))
}

/// Whether a Base needs a Secret, without parsing its record.
pub fn needs(base: &Value, secret: &str) -> bool {
    let piece = secret.strip_prefix(version::PREFIX).unwrap_or(secret);
    meta::annotation(base, OVERRIDES_IN_FORCE).is_some_and(|it| it.contains(piece))
}

/// The write that makes a Subscription report what is waiting in its Bases; `None` if it does.
pub fn report(subscription: &Value, bases: &[Arc<Value>]) -> Option<Action> {
    let mut found: BTreeMap<Waiting, BTreeSet<&str>> = BTreeMap::new();
    for base in bases.iter().filter(|it| !meta::is_deleting(it)) {
        for waiting in read::<Vec<Waiting>>(base, WAITING_OVERRIDES).unwrap_or_default() {
            let cluster = meta::label(base, labels::CLUSTER_NAME).unwrap_or(meta::namespace(base));
            found.entry(waiting).or_default().insert(cluster);
        }
    }
    let report = |(waiting, clusters): (Waiting, BTreeSet<&str>)| Report {
        waiting,
        total: clusters.len(),
        clusters: clusters.into_iter().take(LISTED.1).map(str::to_owned).collect(),
    };
    let reports: Vec<Report> = found.into_iter().take(LISTED.0).map(report).collect();
    let note = (!reports.is_empty()).then(|| json!(reports));
    let patch = annotate(subscription, [(WAITING_OVERRIDES, note)])?;
    Some(Action::patch(&apps::SUBSCRIPTIONS, subscription, patch))
}

/// The waiting overrides that a Subscription reports.
pub fn reported(subscription: &Value) -> Vec<Report> {
    read(subscription, WAITING_OVERRIDES).unwrap_or_default()
}
