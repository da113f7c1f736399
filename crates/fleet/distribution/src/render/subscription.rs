//! Maintains one Base for a Subscription in the namespace of each bound cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::apps::Subscription;
use fleet_api::resolver;
use fleet_api::{annotations, apps, finalizers, labels, reasons, retention, revisions, settle};
use machinery::meta;
use serde_json::{Map, Value, json};

use crate::action::{Action, Next, Plan, add_finalizer, remove_finalizers};
use crate::dividing::min_available::MinAvailable;
use crate::feed::{self, Feed};
use crate::labels as names;
use crate::ordering::change_set::ChangeSetState;

/// The maximum length of a Subscription name in a Base's labels. A Base's own name is six characters longer.
const NAME_LABEL_LIMIT: usize = names::LABEL_VALUE_LIMIT - 6;

/// The inputs of [`plan`].
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub subscription: &'a Value,
    /// Looks up a bound cluster's Namespace. No Base is created if it does not exist.
    pub namespace: &'a dyn Fn(&str) -> Option<Arc<Value>>,
    /// The Bases that are labelled with the Subscription's UID, and those that it [has left](is_left_by).
    pub bases: &'a [Arc<Value>],
    /// Looks up a feed's template.
    pub template: &'a dyn Fn(&Feed) -> Option<Arc<Value>>,
    /// Returns why the Base of an unbound cluster must be kept for now.
    pub hold_reason: &'a dyn Fn(&Value) -> Option<String>,
    /// Returns whether a Base with this namespace and name exists.
    pub is_taken: &'a dyn Fn(&str, &str) -> bool,
    pub change_sets: &'a ChangeSetState,
    /// Set for a Team's Subscription. Returns whether the cluster of a namespace is outside the Team.
    pub is_outside_team: Option<&'a dyn Fn(&str) -> bool>,
}

/// Reconciles a Subscription.
pub fn plan(view: &View<'_>) -> Plan {
    let subscription = view.subscription;
    if meta::is_deleting(subscription) {
        return plan_deletion(view);
    }
    let mut plan = Plan::default();
    let finalizer = add_finalizer(subscription, finalizers::APP);
    let is_new = finalizer.is_some();
    let features = [resolver::FEATURE, revisions::FEATURE].join(",");
    if is_new
        || meta::label(subscription, meta::uid(subscription)).is_none()
        || meta::annotation(subscription, annotations::CONTROLLER_FEATURES) != Some(&features)
    {
        let mut patch = finalizer.unwrap_or_else(|| json!({}));
        patch["metadata"]["labels"] = json!({meta::uid(subscription): meta::kind(subscription)});
        patch["metadata"]["annotations"] = json!({annotations::CONTROLLER_FEATURES: features});
        plan.push(Action::patch(&apps::SUBSCRIPTIONS, subscription, patch));
    }
    if is_new {
        let note = format!("finalizer {} added", finalizers::APP);
        plan.push(Action::routine(subscription, reasons::FINALIZER_INJECTED, note));
    }
    view.change_sets.plan(subscription, &mut plan);
    if let Some(error) = settle::validation_error(subscription) {
        plan.push(Action::warning(subscription, reasons::INVALID_SETTLE, error));
    }
    // Until a scheduler has written a result, there is nothing to create or delete.
    let Some(mut bound) = bound_namespaces(subscription) else {
        return plan;
    };
    // The Subscription's author chooses its scheduler and can delay a move, so neither may keep such a cluster.
    let is_outside = |namespace: &str| view.is_outside_team.is_some_and(|it| it(namespace));
    bound.retain(|it| !is_outside(it));
    let written = plan.actions.len();
    if let Some(incomplete) = view.change_sets.incomplete.first() {
        plan.next = Next::Blocked(incomplete.to_string());
    } else {
        let mut by_namespace: BTreeMap<&str, Vec<&Arc<Value>>> = BTreeMap::new();
        for base in view.bases {
            by_namespace.entry(meta::namespace(base)).or_default().push(base);
        }
        for namespace in &bound {
            let bases = by_namespace.remove(namespace.as_str()).unwrap_or_default();
            plan_base(view, namespace, bases, &mut plan);
        }
    }
    for base in view
        .bases
        .iter()
        .filter(|base| !bound.contains(meta::namespace(base)))
    {
        // A restore loses the bindings, and a cluster that is offline or cordoned gets none until that ends.
        if meta::is_deleting(base) || is_restored(base, subscription) {
            continue;
        }
        match (view.hold_reason)(base).filter(|_| !is_outside(meta::namespace(base))) {
            None => plan.push(Action::delete(&apps::BASES, base)),
            Some(message) => {
                plan.push(Action::normal(subscription, reasons::MOVE_HELD, message.clone()));
                plan.next = Next::Blocked(message);
            }
        }
    }
    if let Some(error) = MinAvailable::validation_error(subscription) {
        plan.push(Action::warning(
            subscription,
            reasons::MOVE_HELD,
            error.to_string(),
        ));
    }
    // Bases report this too, but users rarely read their events.
    for feed in Feed::all_from_spec(subscription) {
        if let Some(blocker) = feed::blocker(&feed, (view.template)(&feed).as_deref()) {
            plan.push(blocker.event(subscription));
        }
    }
    if plan.actions[written..]
        .iter()
        .any(|action| !matches!(action, Action::Event { .. }))
    {
        let note = format!(
            "Subscription {} is synced to {} cluster(s)",
            meta::namespaced_name(subscription),
            bound.len()
        );
        plan.push(Action::routine(subscription, reasons::SYNCED, note));
    }
    plan
}

/// Returns the UIDs that a Subscription had before it was restored object by object, as Velero does. Its labels have them.
pub fn former_uids(subscription: &Value) -> impl Iterator<Item = &str> {
    let own = meta::labels(subscription).into_iter().flatten();
    let uids = own.filter(|(key, kind)| *kind == meta::kind(subscription) && *key != meta::uid(subscription));
    uids.map(|it| it.0.as_str())
}

/// Returns whether the Base of a [former UID](former_uids), which no Subscription has any more, is this one's. A copy of a
/// Subscription has the same labels, and anybody can write them.
pub fn is_left_by(base: &Value, subscription: &Value) -> bool {
    let name = Some(meta::name(subscription)).filter(|it| it.len() <= NAME_LABEL_LIMIT);
    meta::label(base, labels::SUBSCRIPTION_NAMESPACE) == Some(meta::namespace(subscription))
        && meta::label(base, labels::SUBSCRIPTION_NAME) == name
}

fn is_restored(base: &Value, subscription: &Value) -> bool {
    meta::label(base, labels::CONFIG_UID).is_some_and(|uid| former_uids(subscription).any(|it| it == uid))
}

/// Takes the actions up to the last write of a Base out of a plan. Returns those before the first such write, and then each
/// write with its events. These do not depend on each other.
pub fn take_leading_writes(plan: &mut Plan) -> (Vec<Action>, Vec<Vec<Action>>) {
    let writes_base = |action: &Action| match action {
        Action::Create { resource, .. }
        | Action::Patch { resource, .. }
        | Action::Delete { resource, .. } => *resource == apps::BASES,
        Action::Apply { .. } | Action::Event { .. } => false,
    };
    let end = plan.actions.iter().rposition(writes_base).map_or(0, |it| it + 1);
    let (mut before, mut sequences) = (Vec::new(), Vec::<Vec<Action>>::new());
    for action in plan.actions.drain(..end) {
        if writes_base(&action) {
            sequences.push(Vec::new());
        }
        sequences.last_mut().unwrap_or(&mut before).push(action);
    }
    (before, sequences)
}

/// Deletes the Bases and, once they are gone, removes the Subscription's finalizer.
fn plan_deletion(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    if !view.bases.is_empty() {
        for base in view.bases.iter().filter(|base| !meta::is_deleting(base)) {
            plan.push(Action::delete(&apps::BASES, base));
        }
        plan.next = Next::Blocked(format!("waiting for {} Base(s) to be deleted", view.bases.len()));
        return plan;
    }
    if let Some(patch) = remove_finalizers(view.subscription, &[finalizers::APP]) {
        plan.push(Action::patch(&apps::SUBSCRIPTIONS, view.subscription, patch));
    }
    plan
}

/// Reconciles the Bases in the namespace of a bound cluster.
fn plan_base(view: &View<'_>, namespace: &str, bases: Vec<&Arc<Value>>, plan: &mut Plan) {
    let subscription = view.subscription;
    let Some(cluster_namespace) =
        (view.namespace)(namespace).filter(|cluster_namespace| !meta::is_deleting(cluster_namespace))
    else {
        return;
    };
    let (terminating, mut live): (Vec<_>, Vec<_>) =
        bases.into_iter().partition(|base| meta::is_deleting(base));
    // A Base that was restored after its Subscription has a successor already, which takes its objects over.
    if live.iter().any(|it| !is_restored(it, subscription)) {
        for base in live.extract_if(.., |it| is_restored(it, subscription)) {
            plan.push(Action::delete(&apps::BASES, base));
        }
    }
    live.sort_by_key(|base| (meta::creation_timestamp(base), meta::name(base)));
    let Some(base) = live.pop() else {
        // A new Base would conflict with one whose objects are still being deleted.
        if terminating.is_empty() {
            let object = new_base(view, &cluster_namespace);
            let name = meta::name(&object).to_owned();
            plan.push(Action::Create {
                resource: apps::BASES,
                object,
            });
            let note = format!("Base {namespace}/{name} created");
            plan.push(Action::routine(subscription, reasons::BASE_CREATED, note));
        }
        return;
    };
    if !live.is_empty() {
        let note = format!(
            "multiple Bases in namespace {namespace}; using the newest, {}",
            meta::name(base)
        );
        plan.push(Action::warning(subscription, reasons::MULTIPLE_BASES, note));
    }
    if let Some(patch) = base_patch(view, base, &cluster_namespace) {
        plan.push(Action::patch(&apps::BASES, base, patch));
        let note = format!("Base {namespace}/{} updated", meta::name(base));
        plan.push(Action::routine(subscription, reasons::BASE_UPDATED, note));
    }
}

fn new_base(view: &View<'_>, cluster_namespace: &Value) -> Value {
    let (subscription, namespace) = (view.subscription, meta::name(cluster_namespace));
    let name = (0..)
        .map(|salt| {
            let suffix = names::suffix(&[meta::uid(subscription), namespace], salt);
            names::base_name(meta::name(subscription), &suffix)
        })
        .find(|name| !(view.is_taken)(namespace, name))
        .expect("the range is unbounded");
    let mut base = json!({
        "apiVersion": apps::BASES.api_version(), "kind": apps::BASES.kind,
        "metadata": {
            "namespace": namespace, "name": name, "labels": base_labels(subscription, cluster_namespace),
            "finalizers": [finalizers::APP],
        },
        "spec": {"feeds": Subscription::view(subscription).spec().feeds().as_slice()},
    });
    for (key, value) in base_annotations(view) {
        if let Some(value) = value {
            meta::set_annotation(&mut base, key, value);
        }
    }
    base
}

/// Returns the annotations that a Base takes from its Subscription.
fn base_annotations<'a>(view: &View<'a>) -> [(&'static str, Option<&'a str>); 2] {
    [
        (annotations::IS_DEFAULT_CLUSTER_INIT, default_init(view)),
        (retention::PERIOD, retention::period(view.subscription)),
    ]
}

/// Returns the annotation that makes new clusters wait for this Subscription. A Team may not hold up the others.
fn default_init<'a>(view: &View<'a>) -> Option<&'a str> {
    meta::annotation(view.subscription, annotations::IS_DEFAULT_CLUSTER_INIT)
        .filter(|_| view.is_outside_team.is_none())
}

fn base_labels(subscription: &Value, cluster_namespace: &Value) -> Map<String, Value> {
    let mut map = Map::from_iter([names::created_by()]);
    let (name, namespace, uid) = (
        meta::name(subscription),
        meta::namespace(subscription),
        meta::uid(subscription),
    );
    let limit = names::LABEL_VALUE_LIMIT;
    names::set_if_fits(&mut map, labels::CONFIG_KIND, &apps::SUBSCRIPTIONS.kind, limit);
    names::set_if_fits(&mut map, labels::CONFIG_NAME, name, NAME_LABEL_LIMIT);
    names::set_if_fits(&mut map, labels::CONFIG_NAMESPACE, namespace, limit);
    names::set_if_fits(&mut map, labels::CONFIG_UID, uid, limit);
    names::set_if_fits(&mut map, labels::SUBSCRIPTION_NAME, name, NAME_LABEL_LIMIT);
    names::set_if_fits(&mut map, labels::SUBSCRIPTION_NAMESPACE, namespace, limit);
    names::set_if_fits(&mut map, labels::SUBSCRIPTION_UID, uid, limit);
    for key in [labels::CLUSTER_ID, labels::CLUSTER_NAME] {
        names::set_if_fits(
            &mut map,
            key,
            meta::label(cluster_namespace, key).unwrap_or_default(),
            limit,
        );
    }
    map.insert(uid.to_owned(), json!(apps::SUBSCRIPTIONS.kind));
    map
}

/// Returns the patch that brings a Base up to date.
fn base_patch(view: &View<'_>, base: &Value, cluster_namespace: &Value) -> Option<Value> {
    let subscription = view.subscription;
    let mut patch = add_finalizer(base, finalizers::APP).unwrap_or_else(|| json!({"metadata": {}}));
    let missing = names::missing(base, &base_labels(subscription, cluster_namespace));
    if !missing.is_empty() {
        patch["metadata"]["labels"] = Value::Object(missing);
    }
    for (key, value) in base_annotations(view) {
        if meta::annotation(base, key) != value {
            patch["metadata"]["annotations"][key] = json!(value);
        }
    }
    let (current, desired) = (
        apps::Base::view(base).spec().feeds(),
        Subscription::view(subscription).spec().feeds().as_slice(),
    );
    if !current.is_present() || current.as_slice() != desired {
        patch["spec"] = json!({"feeds": desired});
    }
    (patch != json!({"metadata": {}})).then_some(patch)
}

/// Returns the namespaces in `status.bindingClusters`, or `None` if the Subscription is not scheduled yet.
fn bound_namespaces(subscription: &Value) -> Option<BTreeSet<String>> {
    let bound = Subscription::view(subscription)
        .status()
        .bound_namespaces()
        .map(str::to_owned);
    Subscription::view(subscription)
        .status()
        .is_scheduled()
        .then(|| bound.collect())
}

#[cfg(test)]
#[path = "subscription_tests.rs"]
mod tests;
