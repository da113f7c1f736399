//! Tracks `ApplyLater` overrides: the revision of each that is in effect in a cluster, and the edits that are pending.
//!
//! Creating, editing or deleting such an override takes effect with the next change of its feed's template or of the
//! Subscription's spec. Until then the Base is rendered with the previous revision, so replicas and other overrides can
//! still change. An annotation of the Base names the effective revisions, and each is stored in a Secret, like the
//! pieces of a [`crate::revision::version`]. A Base without overrides has neither.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::annotations::{OVERRIDES_REVISION, WAITING_OVERRIDES};
use fleet_api::apps::Manifest;
use fleet_api::apps::{Globalization, OverridePolicy};
use fleet_api::base_state::BaseState;
use fleet_api::{annotations, apps, kubernetes, labels};
use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::action::Action;
use crate::feed::Feed;
use crate::overrides::{self, Overrides};
use crate::{dividing::division, render::chart, revision::version};

/// The value of the label [`labels::REVISION`] on the Secrets.
pub const REVISION_KIND: &str = "override";
/// The maximum number of pending overrides that a Subscription lists, and of clusters for each.
const MAX_LISTED: (usize, usize) = (100, 10);

/// The inputs of [`plan`].
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub base: &'a Value,
    pub subscription: &'a Value,
    /// The Subscription's generation when the Base was last rendered, if that is known.
    pub rendered_generation: Option<i64>,
    /// The feeds that the cluster gets, with their templates.
    pub templates: &'a [(&'a Feed, &'a Value)],
    /// The current overrides.
    pub overrides: &'a Overrides<'a>,
    /// Whether the Globalizations come from a Rollout's version, in which case their policy is ignored.
    pub is_versioned: bool,
    /// The Base's Descriptions.
    pub descriptions: &'a dyn Fn() -> Vec<Arc<Value>>,
    /// Returns the feeds that would change in the Descriptions with these overrides, ignoring divided replicas.
    pub changed_feeds: &'a dyn Fn(&EffectiveOverrides) -> BTreeSet<Feed>,
    /// Looks up a Secret in the reserved namespace.
    pub secret: &'a dyn Fn(&str) -> Option<Arc<Value>>,
    pub reserved_namespace: &'a str,
}

/// The overrides to render a Base with.
#[derive(Debug, Default)]
pub struct EffectiveOverrides {
    /// The Globalizations of its feeds.
    pub globalizations: Vec<Arc<Value>>,
    /// The Localizations of its feeds, and those that divide replicas.
    pub localizations: Vec<Arc<Value>>,
    /// The writes that record the overrides. They precede the Description writes and run only if the Base renders.
    pub actions: Vec<Action>,
}

impl EffectiveOverrides {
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
    /// The feed's display name.
    pub feed: String,
    /// Whether the override was deleted or now targets another feed.
    pub deleted: bool,
}

/// A pending override, as a Subscription reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    #[serde(flatten)]
    pub waiting: Waiting,
    /// The first few clusters in which it is pending.
    pub clusters: Vec<String>,
    /// The number of clusters in which it is pending.
    pub total: usize,
}

/// The content of [`BaseState::overrides_in_force`].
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

/// The effective revision of an override.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Pin {
    /// The piece that stores the revision, or `None` if the override's edits take effect immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    piece: Option<String>,
    /// The piece that stores an `ApplyNow` revision. It stays in effect if one edit changes content and policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    immediate: Option<String>,
    /// The change set that the revision belonged to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    change_set: Option<String>,
}

fn parse_json<T: serde::de::DeserializeOwned>(text: Option<&str>) -> Option<T> {
    serde_json::from_str(text?).ok()
}

/// Returns the overrides to render a Base with.
pub fn plan(view: &View<'_>) -> EffectiveOverrides {
    let old: Option<Record> = parse_json(BaseState::of(view.base).overrides_in_force());
    let mut record = Record {
        generation: meta::generation(view.subscription),
        revision: meta::annotation(view.subscription, OVERRIDES_REVISION).map(str::to_owned),
        feeds: BTreeMap::new(),
    };
    let generation = old.as_ref().map(|it| it.generation).or(view.rendered_generation);
    let is_released = generation.is_some_and(|it| it != record.generation)
        || (record.revision.is_some()
            && record.revision.as_ref() != old.as_ref().and_then(|it| it.revision.as_ref()));
    let mut resolver = Resolver {
        view,
        effective: EffectiveOverrides::default(),
        secrets: BTreeMap::new(),
        waiting: Vec::new(),
    };
    for (feed, template) in view.templates {
        let mut live = overrides::sorted(view.overrides.globalizations, feed);
        live.extend(overrides::sorted(view.overrides.localizations, feed));
        let recorded = old.as_ref().and_then(|it| it.feeds.get(&feed.key()));
        if (live.is_empty() && recorded.is_none()) || record.feeds.contains_key(&feed.key()) {
            continue;
        }
        let digest = template_digest(view.subscription, feed, template);
        let pins = match recorded {
            _ if is_released => None,
            Some(recorded) => (recorded.template == digest).then(|| recorded.overrides.clone()),
            None => resolver.infer(feed, &live, old.is_some()),
        };
        let overrides = resolver.choose(feed, template, &live, pins);
        let template = digest;
        if !overrides.is_empty() || !live.is_empty() {
            record
                .feeds
                .insert(feed.key(), FeedRecord { template, overrides });
        }
    }
    resolver.finish(&record)
}

/// Returns a digest of the part of a template whose change releases pending overrides. A template in a Rollout's
/// version has the same digest.
fn template_digest(subscription: &Value, feed: &Feed, template: &Value) -> String {
    let content = if feed.is_chart() {
        chart::frozen(template)["spec"].take()
    } else {
        let mut object = Manifest::view(template).template().clone();
        overrides::strip(&mut object);
        object
    };
    version::digest(meta::uid(subscription), &content)
}

/// Returns the part of an override that rendering needs.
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

struct Resolver<'a> {
    view: &'a View<'a>,
    effective: EffectiveOverrides,
    /// The Secrets to create, by piece.
    secrets: BTreeMap<String, Value>,
    waiting: Vec<Waiting>,
}

impl Resolver<'_> {
    fn is_immediate(&self, policy: &Value) -> bool {
        Globalization::view(policy).spec().override_policy() == OverridePolicy::ApplyNow
            || self.cannot_wait(policy)
    }

    fn cannot_wait(&self, policy: &Value) -> bool {
        fleet_api::overrides::is_override(policy)
            || (self.view.is_versioned && meta::namespace(policy).is_empty())
    }

    fn selects_cluster(&self, policy: &Value) -> bool {
        overrides::matches_cluster(policy, self.view.overrides.clusters).unwrap_or(true)
    }

    /// Infers the effective overrides of a feed that is not in the record: the current state of those that the
    /// Descriptions list. Returns `None` if they do not reproduce what the cluster has, which means that the template
    /// has changed.
    fn infer(&self, feed: &Feed, live: &[&Arc<Value>], has_record: bool) -> Option<BTreeMap<String, Pin>> {
        let descriptions = (self.view.descriptions)();
        let is_listed = |policy: &Value| !has_record && descriptions.iter().any(|it| is_listed(it, policy));
        let (applied, new): (Vec<&Arc<Value>>, Vec<_>) = live
            .iter()
            .partition(|it| is_listed(it) || !self.selects_cluster(it));
        if descriptions.is_empty() || new.iter().all(|it| self.is_immediate(it)) {
            return None;
        }
        let mut before = EffectiveOverrides::default();
        for policy in &applied {
            before.push(policy);
        }
        let is_changed = (self.view.changed_feeds)(&before)
            .iter()
            .any(|it| it.is_same(feed));
        let pins = applied
            .iter()
            .map(|it| (overrides::display_name(it), Pin::default()));
        (!is_changed).then(|| pins.collect())
    }

    /// Selects the effective revisions of a feed's overrides: those in `pins`, or the current ones if it is `None`.
    fn choose(
        &mut self,
        feed: &Feed,
        template: &Value,
        live: &[&Arc<Value>],
        pins: Option<BTreeMap<String, Pin>>,
    ) -> BTreeMap<String, Pin> {
        let mut all: BTreeMap<String, Option<&Arc<Value>>> = BTreeMap::new();
        all.extend(pins.iter().flatten().map(|(name, _)| (name.clone(), None)));
        all.extend(live.iter().map(|it| (overrides::display_name(it), Some(*it))));
        let mut chosen = BTreeMap::new();
        for (name, policy) in all {
            let mut pin = pins.as_ref().and_then(|it| it.get(&name)).cloned();
            if let Some(pin) = pin
                .as_mut()
                .filter(|it| it.immediate.is_some() && policy.is_some())
            {
                pin.piece = pin.immediate.take();
            }
            let pin = pin.as_ref();
            let current = policy.map(|it| self.pin(it));
            let is_due = current.as_ref().is_some_and(|current| {
                let is_in_new_set =
                    current.change_set.is_some() && pin.is_none_or(|it| it.change_set != current.change_set);
                current.piece.is_none() || is_in_new_set || pin.is_some_and(|it| it.piece == current.piece)
            });
            let previous = pin
                .filter(|_| !is_due)
                .and_then(|it| self.load(it, feed, template));
            // If the previous revision cannot be loaded, the current one takes effect.
            if pins.is_none() || is_due || (pin.is_some() && previous.is_none()) {
                if let Some((policy, current)) = policy.zip(current) {
                    self.store(policy, &current);
                    self.effective.push(policy);
                    chosen.insert(name, current);
                }
                continue;
            }
            if previous.iter().chain(policy).any(|it| self.selects_cluster(it)) {
                self.waiting.push(Waiting {
                    name: name.clone(),
                    feed: feed.to_string(),
                    deleted: policy.is_none(),
                });
            }
            if let Some((previous, pin)) = previous.zip(pin) {
                self.effective.push(&previous);
                chosen.insert(name, pin.clone());
            }
        }
        chosen
    }

    fn pin(&self, policy: &Value) -> Pin {
        if self.cannot_wait(policy) {
            return Pin::default();
        }
        let piece = Some(version::digest(
            meta::uid(self.view.subscription),
            &content_of(policy),
        ));
        if self.is_immediate(policy) {
            return Pin {
                immediate: piece,
                ..Pin::default()
            };
        }
        Pin {
            piece,
            immediate: None,
            change_set: fleet_api::change_set::from_object(policy).map(str::to_owned),
        }
    }

    /// Loads a previous revision. Returns `None` if it has a version range that the HelmChart no longer resolves,
    /// because it could not be rendered.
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
        let Some(piece) = pin.piece.as_ref().or(pin.immediate.as_ref()).filter(is_missing) else {
            return;
        };
        // An override that is too large to store cannot be deferred.
        let content = content_of(policy);
        if let Ok(secret) = version::secret(
            view.reserved_namespace,
            view.subscription,
            REVISION_KIND,
            piece,
            &content,
        ) {
            self.secrets.insert(piece.clone(), secret);
        }
    }

    fn finish(self, record: &Record) -> EffectiveOverrides {
        let (base, mut effective) = (self.view.base, self.effective);
        let generated = self.view.overrides.localizations.iter();
        let generated = generated.filter(|it| division::is_generated(it));
        effective.localizations.extend(generated.cloned());
        let record =
            (!record.feeds.is_empty() || record.revision.is_some()).then(|| json!(record).to_string());
        let waiting = (!self.waiting.is_empty()).then(|| json!(self.waiting).to_string());
        // The Base is patched first, because a Secret that no Base references is deleted.
        let patch = BaseState::of(base).set_overrides(record.as_deref(), waiting.as_deref());
        effective
            .actions
            .extend(patch.map(|it| Action::patch(&apps::BASES, base, it)));
        let create = |object| Action::Create {
            resource: kubernetes::SECRETS,
            object,
        };
        effective.actions.extend(self.secrets.into_values().map(create));
        effective
    }
}

/// Returns whether a Description was rendered with any revision of an override. A truncated list matches all.
fn is_listed(description: &Value, policy: &Value) -> bool {
    let listed = meta::annotation(description, annotations::OVERRIDES).unwrap_or_default();
    let name = overrides::display_name(policy);
    listed.ends_with('…') || listed.split("; ").any(|it| it.split(" (").next() == Some(&name))
}

/// Returns the names of the Secrets that a Base references.
pub(crate) fn secret_names(base: &Value) -> impl Iterator<Item = String> + use<> {
    let record: Record = parse_json(BaseState::of(base).overrides_in_force()).unwrap_or_default();
    let pins = record
        .feeds
        .into_values()
        .flat_map(|it| it.overrides.into_values());
    pins.filter_map(|it| Some(version::secret_name(&it.piece.or(it.immediate)?)))
}

/// Returns whether a Base references a Secret, without parsing its record.
pub fn needs_secret(base: &Value, secret: &str) -> bool {
    let piece = secret.strip_prefix(version::PREFIX).unwrap_or(secret);
    BaseState::of(base)
        .overrides_in_force()
        .is_some_and(|it| it.contains(piece))
}

/// Returns the patch that reports the Bases' pending overrides on their Subscription, or `None` if it is up to date.
pub fn report(subscription: &Value, bases: &[Arc<Value>]) -> Option<Action> {
    let mut found: BTreeMap<Waiting, BTreeSet<&str>> = BTreeMap::new();
    for base in bases.iter().filter(|it| !meta::is_deleting(it)) {
        for waiting in parse_json::<Vec<Waiting>>(BaseState::of(base).waiting_overrides()).unwrap_or_default()
        {
            let cluster = meta::label(base, labels::CLUSTER_NAME).unwrap_or(meta::namespace(base));
            found.entry(waiting).or_default().insert(cluster);
        }
    }
    let report = |(waiting, clusters): (Waiting, BTreeSet<&str>)| Report {
        waiting,
        total: clusters.len(),
        clusters: clusters
            .into_iter()
            .take(MAX_LISTED.1)
            .map(str::to_owned)
            .collect(),
    };
    let reports: Vec<Report> = found.into_iter().take(MAX_LISTED.0).map(report).collect();
    let value = (!reports.is_empty()).then(|| json!(reports).to_string());
    (meta::annotation(subscription, WAITING_OVERRIDES) != value.as_deref()).then(|| {
        let patch = json!({"metadata": {"annotations": {WAITING_OVERRIDES: value}}});
        Action::patch(&apps::SUBSCRIPTIONS, subscription, patch)
    })
}

/// Returns the pending overrides that a Subscription reports.
pub fn reported(subscription: &Value) -> Vec<Report> {
    parse_json(meta::annotation(subscription, WAITING_OVERRIDES)).unwrap_or_default()
}
