//! Simulates an edit for one Subscription: runs the scheduler's decision and the controllers' plans on the edited
//! objects, and compares the result with the live state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use distribution::dividing::replicas::{CustomKind, CustomKinds};
use distribution::overrides::deferred::{self, EffectiveOverrides};
use distribution::overrides::values_from::{Lookup, Source};
use distribution::overrides::{Overrides, scoped};
use distribution::render::object::RenderCache;
use distribution::render::pack::Packing;
use distribution::{
    Action, Feed, FeedIndex, Next, Target, dividing::division, dividing::inventory, ordering::change_set,
    render::base, render::subscription,
};
use fleet_api::apps::FeedInventory;
use fleet_api::base_state::BaseState;
use fleet_api::entry::{self, Digest};
use fleet_api::teams::Tenancy;
use fleet_api::{annotations, apps, clusters, labels, payloads, secret};
use jiff::Timestamp;
use machinery::patch::merge_patch;
use machinery::{ApiResource, Gvk, builtin, meta, resource};
use placement::{
    Binding, ClusterKey, Config, Decision, Fleet, Inventory, KeyInterner, Prediction, Snapshot, Subscription,
    UNDIVIDED_MESSAGE, Verdict, decide, place, status_patch,
};
use serde_json::{Value, json};

use super::compare::{ChangeKind, ClusterChange, Comparison, Payloads, Ranges};
use super::{Note, PlanError};
use crate::{Error, data_loss};

/// The UID of an object that does not exist yet.
const PLACEHOLDER_UID: &str = "new";

/// The hub's objects that the simulation of a Subscription reads.
#[derive(Default)]
pub(super) struct HubObjects {
    pub(super) clusters: Vec<Arc<Value>>,
    pub(super) tenancy: Tenancy,
    /// Manifests and HelmCharts.
    pub(super) templates: FeedIndex,
    pub(super) globalizations: Vec<Arc<Value>>,
    pub(super) overrides: Vec<Arc<Value>>,
    /// The objects that the Overrides take values from, by plural, namespace and name.
    pub(super) values_sources: BTreeMap<[String; 3], Lookup>,
    /// Localizations by namespace.
    pub(super) localizations: BTreeMap<String, Vec<Arc<Value>>>,
    /// The feeds that may have a template.
    pub(super) feeds: BTreeSet<Feed>,
    /// All Subscriptions, since any may be part of a change set or record a completed one.
    pub(super) subscriptions: Vec<Arc<Value>>,
}

/// Returns a note for each object that a Subscription has dropped before, and that its clusters still have.
fn still_dropped(subscription: &Value, hub_objects: &HubObjects) -> Vec<Note> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let all = hub_objects
        .clusters
        .iter()
        .flat_map(|it| fleet_api::retention::reported(it));
    for data in all.filter(|it| it.is_from(subscription)) {
        *counts
            .entry(format!("{} {}", data.feed, data.fate()))
            .or_default() += 1;
    }
    let note = |(text, count)| Note::Remark(format!("Dropped earlier, in {count} cluster(s): {text}."));
    counts.into_iter().map(note).collect()
}

pub(super) fn source_key(source: &Source<'_>) -> [String; 3] {
    [&source.resource.plural, source.namespace, source.name].map(str::to_owned)
}

/// The live objects that belong to the Subscription.
#[derive(Default)]
pub(super) struct LiveState {
    pub(super) inventory: Option<Value>,
    pub(super) bases: Vec<Arc<Value>>,
    pub(super) descriptions: Vec<Arc<Value>>,
    /// The Descriptions that [`LiveState::render`] produces, if one has an object that is not inline.
    pub(super) unedited: Vec<Arc<Value>>,
    /// The objects that the Descriptions reference, as far as they are known.
    pub(super) payloads: Payloads,
    /// The Secrets that store the overrides in effect, if an edit of one is waiting.
    pub(super) stored_overrides: Vec<Arc<Value>>,
}

impl LiveState {
    pub(super) fn has_waiting_overrides(&self) -> bool {
        self.bases.iter().any(|it| has_waiting_overrides(it))
    }

    /// Returns whether a Description has an object that is encrypted or a reference.
    pub(super) fn has_hidden_objects(&self) -> bool {
        let mut raw = self
            .descriptions
            .iter()
            .flat_map(|it| apps::Description::view(it).spec().raw());
        raw.any(|it| entry::is_sealed(it) || entry::is_reference(it))
            || self
                .descriptions
                .iter()
                .any(|it| !entry::archive_entries(it).is_empty())
    }

    /// Renders the Descriptions, with all objects inline, from the hub's objects without the edit.
    pub(super) fn render(&mut self, subscription: &Value, unedited: &HubObjects) {
        let descriptions = std::mem::take(&mut self.descriptions);
        self.unedited =
            descriptions_after(subscription, self.inventory.as_ref(), self, &self.bases, unedited).0;
        self.descriptions = descriptions;
        let raw = self
            .unedited
            .iter()
            .flat_map(|it| apps::Description::view(it).spec().raw());
        for bytes in BTreeSet::from_iter(raw.filter_map(Value::as_str))
            .into_iter()
            .filter_map(|it| secret::decode(&it.into()))
        {
            self.payloads.extend(
                serde_json::from_slice(&bytes)
                    .ok()
                    .map(|it| (Digest::from_bytes(&bytes), it)),
            );
        }
    }

    /// Reads the payloads that rendering did not reproduce, such as those of an earlier revision. One that is damaged or that
    /// the user may not read stays unknown.
    pub(super) async fn read_payloads(
        &mut self,
        client: &k8s_client::Client,
    ) -> Result<(), k8s_client::Error> {
        let references = self.descriptions.iter().flat_map(|it| entry::references(it));
        let unknown = references.filter(|it| !self.payloads.contains_key(&it.digest));
        for (digest, size) in BTreeMap::from_iter(unknown.map(|it| (it.digest, it.size))) {
            match read_payload(client, &digest, size).await {
                Err(error) if error.is_forbidden() => break,
                object => self.payloads.extend(object?.map(|it| (digest, it))),
            }
        }
        Ok(())
    }
}

/// Reads the object that a Description refers to; `None` if its payload is missing or damaged.
///
/// # Errors
/// Fails if the hub cannot be read.
pub async fn read_payload(
    client: &k8s_client::Client,
    digest: &Digest,
    size: u64,
) -> Result<Option<Value>, k8s_client::Error> {
    let mut bytes = Vec::new();
    for index in 0..payloads::count(size) {
        let name = payloads::name(digest, index);
        let Some(chunk) = client
            .get_opt(&payloads::PAYLOADS, Some(payloads::NAMESPACE), &name)
            .await?
        else {
            return Ok(None);
        };
        bytes.extend(payloads::data(&chunk).unwrap_or_default());
    }
    Ok(serde_json::from_slice(&bytes)
        .ok()
        .filter(|_| Digest::from_bytes(&bytes) == *digest))
}

/// How the hub's scheduler and controllers are configured.
pub(super) struct SimulationConfig<'a> {
    pub(super) placement: &'a Config,
    pub(super) custom_kinds: &'a [CustomKind],
    /// The time at which the scheduler decides.
    pub(super) now: Option<Timestamp>,
}

/// The planned changes of a Subscription.
#[derive(Debug)]
pub struct SubscriptionPlan {
    pub namespace: String,
    pub name: String,
    pub strategy: &'static str,
    pub notes: Vec<Note>,
    /// Every cluster that has, or would have, objects of the Subscription.
    pub clusters: Vec<ClusterChange>,
}

/// Simulates the Subscription `object`, which has the edited spec and the current status. Also returns its planned Descriptions.
///
/// # Errors
/// Returns an [`Error`] if the Subscription is invalid or a Description cannot be read.
pub(super) fn simulate(
    object: &Value,
    live: &LiveState,
    hub_objects: &HubObjects,
    config: &SimulationConfig<'_>,
) -> Result<(SubscriptionPlan, Vec<Arc<Value>>), Error> {
    let mut after = object.clone();
    if meta::uid(&after).is_empty() {
        after["metadata"]["uid"] = json!(PLACEHOLDER_UID);
    }
    let others = hub_objects.subscriptions.iter().map(|it| &**it);
    let config = &SimulationConfig {
        placement: &config
            .placement
            .clone()
            .with_recorded_rules(others.chain([object])),
        ..*config
    };
    let parsed = config.placement.subscription(&after, &mut KeyInterner::default());
    let parsed = parsed.map_err(|reason| PlanError::InvalidSubscription {
        name: meta::name(object).to_owned(),
        reason: reason.to_string(),
    })?;
    let mut notes = Vec::new();
    let inventory = inventory_after(&after, live, hub_objects, config, &mut notes);
    let mut ranges = Ranges::new();
    if !parsed.deleting {
        match parsed.clone().confine(&hub_objects.tenancy) {
            Ok(confined) => {
                let scheduling = Scheduling {
                    subscription: &confined,
                    inventory: inventory.as_ref().map(Inventory::from_value),
                    hub_objects,
                    config,
                };
                ranges = scheduling.bind(&mut after, &mut notes);
                notes.extend(lost_claims(object, &after, hub_objects));
            }
            Err(reason) => notes.push(Note::Remark(format!("It cannot be scheduled: {reason}."))),
        }
        notes.extend(awaited_change_sets(&after, hub_objects));
        notes.extend(
            meta::annotation(&after, annotations::DEPENDS_ON)
                .map(|it| Note::Remark(format!("In each cluster, new content waits for {it}."))),
        );
    }
    let bases = bases_after(&after, live, hub_objects);
    let (descriptions, blocked) = descriptions_after(&after, inventory.as_ref(), live, &bases, hub_objects);
    for (reason, (count, is_new)) in blocked {
        notes.push(Note::Blocked {
            reason,
            count,
            is_new,
        });
    }
    if live.bases.iter().any(|it| BaseState::of(it).version().is_some()) {
        notes.push(Note::Remark(
            "A Rollout delivers this in waves; the plan shows the final state.".to_owned(),
        ));
    }
    notes.extend(still_dropped(&after, hub_objects));
    let mut clusters = Comparison {
        before: &parsed,
        after: &after,
        divided: divided(&after, inventory.as_ref()),
        ranges,
        payloads: &live.payloads,
    }
    .cluster_changes(&live.bases, &live.descriptions, &live.unedited, &descriptions)?;
    // A Team's namespaces outlive the applications that deliver them too.
    let is_provided = |it: &Feed| {
        it.kind == "Namespace"
            && hub_objects
                .tenancy
                .owner(&parsed.namespace)
                .team()
                .is_some_and(|team| team.contains(it))
    };
    for cluster in &mut clusters {
        cluster.objects.retain(|it| {
            !matches!(it.kind, ChangeKind::Removed | ChangeKind::Released) || !is_provided(&it.object)
        });
    }
    let plan = SubscriptionPlan {
        namespace: parsed.namespace.clone(),
        name: parsed.name.clone(),
        strategy: crate::explain::strategy(parsed.strategy),
        notes,
        clusters,
    };
    Ok((plan, descriptions))
}

/// Returns a note for each divided StatefulSet that loses claims, because it has fewer replicas in some clusters.
fn lost_claims(before: &Value, after: &Value, hub_objects: &HubObjects) -> Vec<Note> {
    let note = |(feed, clusters): (Feed, BTreeSet<String>)| {
        let object = apps::Manifest::view(hub_objects.templates.get(after, &feed)?).template();
        let claims = data_loss::claims_of_replicas(object, &feed, &clusters)?;
        Some(Note::Remark(format!("This deletes {claims}, with their data.")))
    };
    data_loss::scaled_down(before, after)
        .into_iter()
        .filter_map(note)
        .collect()
}

/// Returns a note for each change set that the Subscription would wait for.
fn awaited_change_sets(after: &Value, hub_objects: &HubObjects) -> Vec<Note> {
    let feeds = Feed::all_from_spec(after);
    let policies = || {
        hub_objects
            .localizations
            .values()
            .flatten()
            .chain(&hub_objects.globalizations)
            .chain(&hub_objects.overrides)
    };
    let own_policies = policies().filter(|it| {
        fleet_api::overrides::belongs_to(it, after)
            || super::uses(&feeds, &[fleet_api::apps::Globalization::view(it).target()])
    });
    let own_templates = feeds
        .iter()
        .filter_map(|feed| hub_objects.templates.get(after, feed));
    let related: Vec<Arc<Value>> = own_templates.chain(own_policies).cloned().collect();
    let objects_in_set = |set: &str| {
        let templates = hub_objects
            .feeds
            .iter()
            .flat_map(|feed| hub_objects.templates.all(feed));
        let all = templates.chain(policies()).chain(&hub_objects.subscriptions);
        all.filter(|it| fleet_api::change_set::from_object(it) == Some(set))
            .cloned()
            .collect()
    };
    let was_complete = |set: &str| {
        let mut completed_sets = hub_objects
            .subscriptions
            .iter()
            .flat_map(|it| fleet_api::change_set::completed(it));
        completed_sets.any(|it| it == set)
    };
    let sets = change_set::state(after, &related, &objects_in_set, &was_complete).incomplete;
    sets.iter()
        .map(|set| Note::Remark(format!("These changes would wait: {set}.")))
        .collect()
}

/// Returns the planned FeedInventory.
fn inventory_after(
    after: &Value,
    live: &LiveState,
    hub_objects: &HubObjects,
    config: &SimulationConfig<'_>,
    notes: &mut Vec<Note>,
) -> Option<Value> {
    let inferred = live.inventory.as_ref().into_iter().flat_map(inferred_kinds);
    let custom_kinds: CustomKinds = inferred.chain(config.custom_kinds.iter().cloned()).collect();
    let plan = inventory::plan(&inventory::View {
        subscription: after,
        inventory: live.inventory.as_ref(),
        template: &|feed| hub_objects.templates.get(after, feed).cloned(),
        custom_kinds: &custom_kinds,
    });
    if let Next::Blocked(reason) = &plan.next {
        notes.push(Note::Remark(format!(
            "The division of replicas does not change: {reason}."
        )));
    }
    let current = live.inventory.clone().map(Arc::new).into_iter().collect();
    let after = apply_actions(current, &apps::FEED_INVENTORIES, plan.actions).pop();
    after.map(|it| Value::clone(&it))
}

/// Returns the custom kinds that the controllers already divide, according to an inventory.
fn inferred_kinds(inventory: &Value) -> Vec<CustomKind> {
    let feeds = FeedInventory::view(inventory).spec().feeds().iter();
    feeds
        .filter_map(|entry| {
            let feed = entry.feed();
            let path = entry.replica_json_path()?;
            let group = resource::split_api_version(&feed.api_version).0;
            let is_builtin = builtin::schema(&Gvk::new(&feed.api_version, &feed.kind)).is_some();
            (!is_builtin)
                .then(|| format!("{}.{group}={path}", feed.kind).parse().ok())
                .flatten()
        })
        .collect()
}

/// Returns the objects of one resource after a plan's actions are applied.
pub(super) fn apply_actions(
    current: Vec<Arc<Value>>,
    resource: &ApiResource,
    actions: Vec<Action>,
) -> Vec<Arc<Value>> {
    let current = current
        .into_iter()
        .map(|object| (Target::from_object(&object), object));
    let mut objects: BTreeMap<Target, Arc<Value>> = current.collect();
    for action in actions {
        match action {
            Action::Create {
                resource: action_resource,
                mut object,
            } if action_resource == *resource => {
                object["metadata"]["uid"] = json!(PLACEHOLDER_UID);
                objects.insert(Target::from_object(&object), Arc::new(object));
            }
            Action::Patch {
                resource: action_resource,
                target,
                patch,
                ..
            } if action_resource == *resource => {
                if let Some(object) = objects.get_mut(&target) {
                    merge_patch(Arc::make_mut(object), &patch);
                }
            }
            Action::Delete {
                resource: action_resource,
                target,
            } if action_resource == *resource => {
                objects.remove(&target);
            }
            Action::Create { .. }
            | Action::Apply { .. }
            | Action::Patch { .. }
            | Action::Delete { .. }
            | Action::Event { .. } => {}
        }
    }
    objects.into_values().collect()
}

struct Scheduling<'a> {
    subscription: &'a Subscription,
    inventory: Option<Inventory>,
    hub_objects: &'a HubObjects,
    config: &'a SimulationConfig<'a>,
}

impl Scheduling<'_> {
    /// Writes the planned binding to a Subscription's status. Returns ranges for the replica counts that depend on the
    /// clusters' reported capacity.
    fn bind(&self, after: &mut Value, notes: &mut Vec<Note>) -> Ranges {
        let Some(profile) = self.config.placement.profile(&self.subscription.scheduler_name) else {
            notes.push(Note::UnknownProfile {
                scheduler_name: self.subscription.scheduler_name.clone(),
            });
            return Ranges::new();
        };
        let clusters = self.hub_objects.clusters.iter();
        let clusters: Fleet = clusters
            .filter_map(|object| self.config.placement.cluster(object))
            .collect();
        let others = self.hub_objects.subscriptions.iter().map(|it| &**it);
        let heir = self
            .subscription
            .inheriting(self.config.placement.subscriptions(others), &clusters);
        let snapshot = Snapshot {
            inventory: self.inventory.as_ref(),
            percentage_to_score: self.config.placement.percentage_to_score,
            now: self.config.now,
            ..Snapshot::new(heir.as_ref().unwrap_or(self.subscription), &clusters, profile)
        };
        let placement = place(&snapshot);
        let mut verdicts = placement.verdicts.values();
        if verdicts.any(|verdict| *verdict == Verdict::Unsampled) {
            notes.push(Note::Remark(
                "More clusters are feasible than the scheduler scores, so it may choose different ones."
                    .to_owned(),
            ));
        }
        match placement.decision {
            Decision::Bind {
                binding,
                unscheduled,
                is_undivided,
            } => {
                write_binding(after, &binding);
                for (feed, count) in unscheduled {
                    notes.push(Note::Remark(format!(
                        "No cluster has capacity for {count} replica(s) of {feed}."
                    )));
                }
                if is_undivided {
                    notes.push(Note::Remark(format!("But {UNDIVIDED_MESSAGE}.")));
                }
                Ranges::new()
            }
            Decision::Unschedulable { error, kept } => {
                if let Some(kept) = kept {
                    write_binding(after, &kept);
                }
                notes.push(Note::Remark(format!("The placement does not change: {error}")));
                Ranges::new()
            }
            Decision::Waiting(_) => {
                notes.push(Note::Remark(
                    "The scheduler would wait until every feed has a template.".to_owned(),
                ));
                Ranges::new()
            }
            Decision::Failed(failure) => {
                notes.push(Note::Remark(format!("It cannot be scheduled: {failure}.")));
                Ranges::new()
            }
            Decision::Predict(queried) => replica_ranges(&snapshot, &queried, after, notes),
        }
    }
}

fn write_binding(after: &mut Value, binding: &Binding<'_>) {
    if let Some(patch) = status_patch(&after["status"], binding) {
        merge_patch(after, &patch);
    }
}

/// Computes the replica ranges from two decisions: one with no free capacity anywhere, and one with unlimited capacity.
fn replica_ranges(
    snapshot: &Snapshot<'_>,
    queried: &[&ClusterKey],
    after: &mut Value,
    notes: &mut Vec<Note>,
) -> Ranges {
    let feeds = snapshot.inventory.map_or(0, |inventory| inventory.feeds.len());
    let predictions_for = |capacity: u32| -> BTreeMap<ClusterKey, Prediction> {
        let prediction = |key: &&ClusterKey| (ClusterKey::clone(key), Ok(vec![Some(capacity.into()); feeds]));
        queried.iter().map(prediction).collect()
    };
    let (none, unlimited) = (predictions_for(0), predictions_for(placement::preview::UNLIMITED));
    let (Some((min_binding, unplaced)), Some((max_binding, _))) =
        (bind_with(snapshot, &none), bind_with(snapshot, &unlimited))
    else {
        notes.push(Note::Remark(
            "The placement depends on the free capacity that the clusters report.".to_owned(),
        ));
        return Ranges::new();
    };
    if unplaced.is_empty() && min_binding != max_binding {
        let remark =
            "Replicas move to meet minClusters or maxClusters. Free capacity decides between which clusters.";
        notes.push(Note::Remark(remark.to_owned()));
        write_binding(after, &max_binding);
        return Ranges::new();
    }
    for entry in snapshot.inventory.into_iter().flat_map(|it| &it.feeds) {
        if let Some(count) = unplaced.get(&entry.feed.key()) {
            notes.push(Note::Remark(format!(
                "{count} replica(s) of {} are placed by free capacity: the plan shows ranges until {} cluster(s) \
                 report theirs.",
                entry.feed,
                queried.len()
            )));
        }
    }
    let mut ranges = Ranges::new();
    for (feed, unplaced) in &unplaced {
        let (none, unlimited) = (shares(&min_binding, feed), shares(&max_binding, feed));
        for (cluster, none) in none {
            let unlimited = unlimited.get(cluster).copied().unwrap_or(0);
            // The queried clusters are sorted by key.
            let range = if queried.binary_search(&cluster).is_ok() {
                (none, none + i64::from(*unplaced))
            } else {
                (none.min(unlimited), none.max(unlimited))
            };
            if range.0 < range.1 {
                ranges.insert((cluster.clone(), feed.clone()), range);
            }
        }
    }
    write_binding(after, &min_binding);
    ranges
}

/// Returns the binding for the given capacity predictions, and the number of replicas of each feed that do not fit.
fn bind_with<'a>(
    snapshot: &Snapshot<'a>,
    predictions: &'a BTreeMap<ClusterKey, Prediction>,
) -> Option<(Binding<'a>, BTreeMap<String, u32>)> {
    let snapshot = Snapshot {
        predictions,
        ..*snapshot
    };
    match decide(&snapshot).decision {
        Decision::Bind {
            binding, unscheduled, ..
        } => Some((binding, unscheduled)),
        Decision::Predict(_)
        | Decision::Unschedulable { .. }
        | Decision::Waiting(_)
        | Decision::Failed(_) => None,
    }
}

/// Returns each cluster's number of replicas of a feed.
fn shares<'a>(binding: &Binding<'a>, feed: &str) -> BTreeMap<&'a ClusterKey, i64> {
    let replicas = binding.replicas().get(feed).into_iter().flatten();
    let replicas = replicas.map(|count| i64::from(*count));
    binding.clusters().iter().copied().zip(replicas).collect()
}

/// Returns the planned Bases.
fn bases_after(after: &Value, live: &LiveState, hub_objects: &HubObjects) -> Vec<Arc<Value>> {
    let namespaces: BTreeMap<String, Arc<Value>> = hub_objects
        .clusters
        .iter()
        .map(|cluster| {
            let labels: BTreeMap<&str, &str> = clusters::identity_labels(cluster).collect();
            let namespace = meta::namespace(cluster);
            let object = json!({"metadata": {"name": namespace, "labels": labels}});
            (namespace.to_owned(), Arc::new(object))
        })
        .collect();
    let plan = subscription::plan(&subscription::View {
        is_outside_team: None,
        subscription: after,
        namespace: &|name| namespaces.get(name).cloned(),
        bases: &live.bases,
        template: &|feed| hub_objects.templates.get(after, feed).cloned(),
        // Show the final state, however long a move is held.
        hold_reason: &|_| None,
        is_taken: &|_, _| false,
        change_sets: &change_set::ChangeSetState::default(),
    });
    apply_actions(live.bases.clone(), &apps::BASES, plan.actions)
}

/// By cause: how many clusters cannot be updated, and whether one of them could until now.
type Blocked = BTreeMap<String, (usize, bool)>;

/// Returns the planned Descriptions, and the number of blocked clusters by reason.
fn descriptions_after(
    after: &Value,
    inventory: Option<&Value>,
    live: &LiveState,
    bases: &[Arc<Value>],
    hub_objects: &HubObjects,
) -> (Vec<Arc<Value>>, Blocked) {
    let mut members: BTreeMap<&str, Vec<Arc<Value>>> = BTreeMap::new();
    for cluster in &hub_objects.clusters {
        let in_namespace = members.entry(meta::namespace(cluster)).or_default();
        in_namespace.push(Arc::clone(cluster));
    }
    let (mut descriptions, mut blocked, cache) = (Vec::new(), BTreeMap::new(), RenderCache::default());
    let mut by_base: BTreeMap<(&str, &str), Vec<Arc<Value>>> = BTreeMap::new();
    for description in &live.descriptions {
        let base = meta::label(description, labels::CONFIG_UID).unwrap_or_default();
        let key = (meta::namespace(description), base);
        by_base.entry(key).or_default().push(Arc::clone(description));
    }
    let globalizations = [
        &hub_objects.globalizations[..],
        &scoped::resolve(after, &hub_objects.overrides, &|it| {
            hub_objects
                .values_sources
                .get(&source_key(it))
                .cloned()
                .unwrap_or(Lookup::Skipped)
        }),
    ]
    .concat();
    for object in bases {
        let namespace = meta::namespace(object);
        let current = by_base
            .remove(&(namespace, meta::uid(object)))
            .unwrap_or_default();
        let division = division::for_cluster(Some(after), inventory, namespace);
        let none = Vec::new();
        let mut overrides = Overrides {
            globalizations: &globalizations,
            localizations: hub_objects.localizations.get(namespace).unwrap_or(&none),
            clusters: members.get(namespace).unwrap_or(&none),
            division: Some(&division),
        };
        let effective = has_waiting_overrides(object)
            .then(|| effective_overrides(object, after, &overrides, live, hub_objects));
        if let Some(effective) = &effective {
            overrides.globalizations = &effective.globalizations;
            overrides.localizations = &effective.localizations;
        }
        let plan = base::plan(&base::View {
            drops: distribution::render::drops::Drops::default(),
            base: object,
            // Show the final state, whichever wave a cluster waits for.
            content: base::Content::Current,
            template: &|feed| hub_objects.templates.get(after, feed).cloned(),
            descriptions: &current,
            overrides: &overrides,
            packing: &Packing {
                cache: Some(&cache),
                ..Packing::default()
            },
            tenancy: &hub_objects.tenancy,
        });
        if let Next::Blocked(reason) = plan.next {
            let (count, is_new): &mut (usize, bool) = blocked.entry(reason).or_default();
            *count += 1;
            *is_new |= !current.is_empty() && BaseState::of(object).blocked().is_none();
        }
        descriptions.extend(apply_actions(current, &apps::DESCRIPTIONS, plan.actions));
    }
    (descriptions, blocked)
}

fn has_waiting_overrides(base: &Value) -> bool {
    BaseState::of(base).waiting_overrides().is_some()
}

/// Returns the overrides that a Base would be rendered with. A waiting edit counts only if the planned edit releases
/// it.
fn effective_overrides(
    base: &Value,
    after: &Value,
    overrides: &Overrides<'_>,
    live: &LiveState,
    hub_objects: &HubObjects,
) -> EffectiveOverrides {
    let feeds = Feed::all_from_spec(base);
    let templates = feeds
        .iter()
        .filter_map(|it| Some((it, &**hub_objects.templates.get(after, it)?)));
    deferred::plan(&deferred::View {
        base,
        subscription: after,
        rendered_generation: None,
        templates: &templates.collect::<Vec<_>>(),
        overrides,
        is_versioned: BaseState::of(base).version().is_some(),
        // These two are used only for a feed that the Base has no record of, and such a feed has no waiting override
        // edit.
        descriptions: &Vec::new,
        changed_feeds: &|_| BTreeSet::new(),
        secret: &|name| {
            live.stored_overrides
                .iter()
                .find(|it| meta::name(it) == name)
                .cloned()
        },
        reserved_namespace: fleet_api::names::RESERVED_NAMESPACE,
    })
}

/// Returns the divided feeds, each with the JSON pointer to its replica count.
fn divided(after: &Value, inventory: Option<&Value>) -> Vec<(Feed, String)> {
    let subscription = fleet_api::apps::Subscription::view(after);
    if !subscription.is_dividing() {
        return Vec::new();
    }
    let entries = inventory
        .into_iter()
        .flat_map(|it| FeedInventory::view(it).spec().feeds());
    entries
        .filter(|entry| {
            entry.is_divided()
                && !subscription
                    .status()
                    .replicas()
                    .at(&entry.feed().key())
                    .is_empty()
        })
        .filter_map(|entry| Some((entry.feed(), entry.replica_json_path()?.to_owned())))
        .collect()
}

#[cfg(test)]
#[path = "dry_run_tests.rs"]
mod tests;
