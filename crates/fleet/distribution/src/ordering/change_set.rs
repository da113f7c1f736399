//! Change sets: objects that are edited one after another and take effect together.
//!
//! An object with the annotation `apps.tombolo.io/change-set: NAME/COUNT` waits until `COUNT` objects have the same
//! value. These may be Subscriptions, templates, Localizations and Globalizations in any namespace. Until then, every
//! Subscription that one of them affects is frozen. For example, `r/3` on a Subscription and one template freezes the
//! Subscription until a third object has `r/3`.
//!
//! A completed set is recorded on the Subscriptions that it affects, so that it stays complete when one of its objects
//! moves on to the next set. A record on any Subscription counts for all.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use fleet_api::annotations::{COMPLETED_CHANGE_SETS, FROZEN_BY};
use fleet_api::apps::Manifest;
use fleet_api::apps::Subscription;
use fleet_api::change_set::{Hold, UNFINISHED, completed, count, from_object};
use fleet_api::{apps, reasons};
use machinery::conditions::condition;
use machinery::meta;
use serde_json::{Value, json};

use crate::action::{Action, Plan};

/// The maximum number of objects that a message lists.
const MAX_LISTED: usize = 8;

/// An incomplete change set, which freezes a Subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incomplete {
    /// The annotation's value.
    pub set: String,
    /// The objects that have the annotation.
    pub present: Vec<String>,
    /// The number of objects that are still missing.
    pub missing: usize,
}

impl fmt::Display for Incomplete {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            set,
            present,
            missing,
        } = self;
        if Hold::parse(set).is_some() {
            return f.write_str(UNFINISHED);
        }
        write!(f, "change set {set} is missing {missing} object(s); it has ")?;
        f.write_str(
            &present
                .iter()
                .take(MAX_LISTED)
                .cloned()
                .collect::<Vec<_>>()
                .join(", "),
        )?;
        if present.len() > MAX_LISTED {
            write!(f, " and {} more", present.len() - MAX_LISTED)?;
        }
        Ok(())
    }
}

/// The state of the change sets that affect a Subscription.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChangeSetState {
    pub incomplete: Vec<Incomplete>,
    /// The sets that are complete or once were.
    completed: BTreeSet<String>,
    /// The errors of invalid annotations.
    errors: Vec<String>,
}

/// Returns the state of a Subscription's change sets. `related` are its templates and their overrides, `members`
/// returns the objects in a set, and `was_complete` returns whether any Subscription has recorded a set as complete.
pub fn state(
    subscription: &Value,
    related: &[Arc<Value>],
    members: &dyn Fn(&str) -> Vec<Arc<Value>>,
    was_complete: &dyn Fn(&str) -> bool,
) -> ChangeSetState {
    let mut state = ChangeSetState::default();
    // A Localization affects only the Subscriptions that are bound to its cluster.
    let is_bound = |namespace: &str| {
        Subscription::view(subscription)
            .status()
            .bound_namespaces()
            .any(|it| it == namespace)
    };
    let is_related =
        |it: &&Value| meta::kind(it) != apps::LOCALIZATIONS.kind || is_bound(meta::namespace(it));
    let related = related.iter().map(|it| &**it).filter(is_related);
    let sets: BTreeSet<&str> = related.chain([subscription]).filter_map(from_object).collect();
    let completed: BTreeSet<&str> = completed(subscription).collect();
    for set in sets {
        let count = match count(set) {
            Ok(count) => count,
            Err(error) => {
                state.errors.push(error.to_string());
                continue;
            }
        };
        let present = members(set);
        if present.len() >= count || completed.contains(set) || was_complete(set) {
            state.completed.insert(set.to_owned());
            continue;
        }
        let mut names: Vec<String> = present.iter().map(|it| display_name(it)).collect();
        names.sort_unstable();
        state.incomplete.push(Incomplete {
            set: set.to_owned(),
            present: names,
            missing: count - present.len(),
        });
    }
    state
}

/// Returns an object's kind and name for messages. A Manifest is named after its template.
fn display_name(object: &Value) -> String {
    let template = Manifest::view(object).template();
    let object = if template.is_object() { template } else { object };
    match (meta::kind(object), meta::namespace(object), meta::name(object)) {
        (kind, "", name) => format!("{kind} {name}"),
        (kind, namespace, name) => format!("{kind} {namespace}/{name}"),
    }
}

impl ChangeSetState {
    pub fn is_frozen(&self) -> bool {
        !self.incomplete.is_empty()
    }

    /// Records the state on the Subscription, for the scheduler and later reconciles, and emits events.
    pub(crate) fn plan(&self, subscription: &Value, plan: &mut Plan) {
        let mut frozen: Vec<&str> = self.incomplete.iter().map(|it| &*it.set).collect();
        // A command awaits the record of its own freeze only on a Subscription that the controllers have reported on.
        if condition(subscription, reasons::APPLIED).is_none() {
            frozen.retain(|it| Hold::parse(it).is_none());
        }
        let completed: Vec<&str> = self.completed.iter().map(|it| &**it).collect();
        let mut patch = json!({});
        for (key, sets) in [(FROZEN_BY, frozen), (COMPLETED_CHANGE_SETS, completed)] {
            let desired = Some(sets.join(",")).filter(|text| !text.is_empty());
            if meta::annotation(subscription, key) != desired.as_deref() {
                patch[key] = json!(desired);
            }
        }
        if patch != json!({}) {
            let patch = json!({"metadata": {"annotations": patch}});
            plan.push(Action::patch(&apps::SUBSCRIPTIONS, subscription, patch));
        }
        // A command's hold is part of every larger apply, so it gets no event.
        for incomplete in self.incomplete.iter().filter(|it| Hold::parse(&it.set).is_none()) {
            let note = incomplete.to_string();
            plan.push(Action::normal(subscription, reasons::CHANGE_SET_INCOMPLETE, note));
        }
        for error in &self.errors {
            plan.push(Action::warning(subscription, reasons::INVALID_CHANGE_SET, error));
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_api::annotations::CHANGE_SET;

    use super::*;

    #[test]
    fn a_command_s_freeze_is_recorded_only_once_the_subscription_has_a_status() {
        for (conditions, is_recorded) in [(json!([]), false), (json!([{"type": reasons::APPLIED}]), true)] {
            let annotations = json!({CHANGE_SET: Hold::from("apply-1").change_set("uid")});
            let subscription =
                json!({"metadata": {"annotations": annotations}, "status": {"conditions": conditions}});
            let (state, mut plan) = (
                state(&subscription, &[], &|_| Vec::new(), &|_| false),
                Plan::default(),
            );
            state.plan(&subscription, &mut plan);
            assert!(state.is_frozen() && fleet_api::change_set::is_frozen(&subscription));
            assert_eq!(plan.has_writes(), is_recorded);
        }
    }

    /// Parses `Kind name set`. A Deployment is wrapped in a Manifest.
    fn object(text: &str) -> Arc<Value> {
        let mut words = text.split(' ');
        let mut next = || words.next().unwrap();
        let (kind, name, set) = (next(), next(), next());
        let object = json!({"kind": kind, "metadata": {"namespace": "shop", "name": name, "annotations": {CHANGE_SET: set}}});
        Arc::new(if kind == "Deployment" {
            json!({"kind": "Manifest", "metadata": {"name": "x"}, "template": object})
        } else {
            object
        })
    }

    fn state_for(own: &str, completed: &str, related: &[&str], elsewhere: &[&str]) -> ChangeSetState {
        let mut subscription = Value::clone(&object(&format!("Subscription app {own}")));
        if own.is_empty() {
            subscription["metadata"]["annotations"] = json!({});
        }
        subscription["metadata"]["annotations"][COMPLETED_CHANGE_SETS] = json!(completed);
        subscription["status"]["bindingClusters"] = json!(["shop/a"]);
        let objects = |texts: &[&str]| texts.iter().map(|text| object(text)).collect::<Vec<_>>();
        let related = objects(related);
        let mut all = objects(elsewhere);
        all.extend(related.iter().cloned());
        all.push(Arc::new(subscription.clone()));
        state(
            &subscription,
            &related,
            &|set| {
                all.iter()
                    .filter(|it| from_object(it) == Some(set))
                    .cloned()
                    .collect()
            },
            &|set| set == "done/2",
        )
    }

    #[test]
    fn a_set_takes_effect_when_it_is_complete() {
        let (web, other) = ("Deployment web r/2", "Localization loc r/2");
        for (case, own, completed, related, elsewhere, expected) in [
            ("no annotation", "", "", &[][..], &[][..], ""),
            ("one of two", "r/2", "", &[], &[], "r/2"),
            ("both", "r/2", "", &[web], &[], ""),
            ("includes an unrelated object", "r/2", "", &[], &[other], ""),
            ("only a template", "", "", &[web], &[], "r/2"),
            ("another name", "r/2", "", &["Deployment web s/2"], &[], "r/2 s/2"),
            (
                "another count",
                "r/2",
                "",
                &["Deployment web r/3"],
                &[],
                "r/2 r/3",
            ),
            ("over the count", "r/1", "", &["Deployment web r/1"], &[], ""),
            ("recorded as complete", "r/2", "r/2", &[], &[], ""),
            ("recorded elsewhere", "", "", &["Deployment web done/2"], &[], ""),
            ("completed set reused", "done/2", "", &[], &[], ""),
            ("next set incomplete", "s/2", "r/2", &[web], &[], "s/2"),
            ("invalid annotations", "r", "", &["Deployment web r/0"], &[], ""),
        ] {
            let state = state_for(own, completed, related, elsewhere);
            let sets: Vec<&str> = state.incomplete.iter().map(|it| &*it.set).collect();
            assert_eq!(sets.join(" "), expected, "{case}");
            assert_eq!(state.is_frozen(), !expected.is_empty(), "{case}");
        }
    }

    #[test]
    fn reports_and_records_an_incomplete_set() {
        let state = state_for(
            "r/4",
            "q/2,old/1",
            &["Deployment web r/4", "Localization loc q/2"],
            &[],
        );
        assert_eq!(
            state.incomplete[0].to_string(),
            "change set r/4 is missing 2 object(s); it has Deployment shop/web, Subscription shop/app"
        );
        let mut subscription =
            json!({"metadata": {"name": "app", "annotations": {COMPLETED_CHANGE_SETS: "q/2,old/1"}}});
        let mut plan = Plan::default();
        state.plan(&subscription, &mut plan);
        let Action::Patch { patch, .. } = &plan.actions[0] else {
            panic!("{plan:?}")
        };
        let expected = json!({FROZEN_BY: "r/4", COMPLETED_CHANGE_SETS: "q/2"});
        assert_eq!(
            patch["metadata"]["annotations"], expected,
            "sets that no longer affect it are dropped"
        );
        machinery::patch::merge_patch(&mut subscription, patch);
        let mut again = Plan::default();
        state.plan(&subscription, &mut again);
        assert!(!again.has_writes());
        let mut unfrozen = Plan::default();
        ChangeSetState::default().plan(&subscription, &mut unfrozen);
        let Action::Patch { patch, .. } = &unfrozen.actions[0] else {
            panic!("{unfrozen:?}")
        };
        assert_eq!(
            patch["metadata"]["annotations"],
            json!({FROZEN_BY: null, COMPLETED_CHANGE_SETS: null})
        );
        let many = Incomplete {
            set: "r/20".into(),
            present: (0..10).map(|n| format!("Deployment shop/{n}")).collect(),
            missing: 10,
        };
        assert!(
            many.to_string().ends_with("Deployment shop/7 and 2 more"),
            "{many}"
        );
    }
}
