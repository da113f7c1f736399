//! Compares the definitions in Git with those that Argo CD has, before a takeover and for handing back.

use fleet_api::argocd::{TRACKING_ID, TRACKING_LABELS, application_of};
use machinery::json::items;
use machinery::meta;
use machinery::patch::merge_patch;
use serde_json::{Value, json};

use super::marks::Policy;
use super::{APPLICATION, FINALIZER, SET, Translation};
use crate::{Describe as _, Finding, Id};

/// Returns the kind and name of the definition that has made another.
fn parent(object: &Value) -> Option<(&'static str, String)> {
    let set = meta::controller(object)
        .filter(|it| it.kind == SET)
        .map(|it| (SET, it.name));
    let tracked = application_of(object).or(TRACKING_LABELS.iter().find_map(|it| meta::label(object, it)));
    set.or(tracked.map(|it| (APPLICATION, it.to_owned())))
}

impl Translation {
    /// Returns a live definition as it is in Git.
    fn defined(&self, live: &Value) -> Option<&Value> {
        self.definitions
            .get(&(meta::kind(live).to_owned(), Id::of(live)))
            .map(|it| &**it)
    }

    /// Returns a live definition brought to the commit. That includes its parent, because an earlier one would prune it with
    /// all its objects. `label` is the tracking label.
    pub fn restored(&self, live: &Value, label: Option<&str>) -> Option<Value> {
        let (current, mut restored) = (self.defined(live)?, live.clone());
        restored["spec"] = current["spec"].clone();
        // An operation or comparison from before the takeover would go on with its old commit.
        merge_patch(&mut restored, &json!({"operation": null}));
        restored
            .get_mut("status")
            .into_iter()
            .for_each(|it| merge_patch(it, &json!({"operationState": null, "sync": null})));
        if self.is_top(live) {
            return Some(restored);
        }
        let set = self.generated_by.get(&Id::of(live));
        let owners = items(&live["metadata"]["ownerReferences"])
            .filter(|owner| owner["kind"] != SET || set.is_some_and(|it| owner["name"] == *it));
        let cascades = |it: &&str| it.starts_with(FINALIZER);
        let finalizers = meta::finalizers(live)
            .filter(|it| !cascades(it))
            .chain(meta::finalizers(current).filter(cascades));
        let metadata = json!({
            "ownerReferences": Vec::from_iter(owners), "finalizers": Vec::from_iter(finalizers),
            "annotations": {TRACKING_ID: null}, "labels": Value::from_iter(label.map(|it| (it, Value::Null))),
        });
        merge_patch(&mut restored["metadata"], &metadata);
        for map in ["labels", "annotations"]
            .into_iter()
            .filter(|it| current["metadata"][it].is_object())
        {
            merge_patch(&mut restored["metadata"][map], &current["metadata"][map]);
        }
        Some(restored)
    }

    fn is_top(&self, live: &Value) -> bool {
        self.parents
            .values()
            .any(|it| it.ancestors.is_empty() && it.id() == Id::of(live))
    }

    /// Returns how a root would differ from what Argo CD does with a live definition.
    pub fn surprise(&self, live: &Value) -> Option<Finding> {
        let problem = match self.defined(live) {
            _ if live["operation"].is_object() => {
                "it is being synced".remedy("let that finish before you stop Argo CD")
            }
            Some(it) if Policy::of(it).is_automated() && !Policy::of(live).is_automated() => {
                "it is automated in Git but not in the cluster, and the root follows Git".into()
            }
            None if self.is_top(live) && !Policy::of(live).is_automated() => {
                "it is not automated, and the root is".remedy("for that, commit it in the root's path")
            }
            None if meta::kind(live) == super::PROJECT && meta::name(live) == "default" => {
                let open = serde_json::json!({"sourceRepos": ["*"], "destinations": [{"server": "*", "namespace": "*"}], "clusterResourceWhitelist": [{"group": "*", "kind": "*"}]});
                (live["spec"] != open).then_some(())?;
                "it is not in Git, so its limits do not apply".remedy("commit it")
            }
            None if !self.is_top(live) => {
                "it is in the cluster but not in Git, so nothing updates its objects"
                    .remedy("commit it, or name it with --argocd-application if it delivers the root's path")
            }
            Some(_) | None => return None,
        };
        Some(problem.of(live))
    }

    /// Returns the live definitions that have left Git. Children come first, because only their parents prove their origin.
    pub fn departed<'a>(&self, live: &'a [Value]) -> Vec<&'a Value> {
        let depth = |mut object: &'a Value| {
            for depth in 0..live.len() {
                let (kind, name) = parent(object)?;
                let is_it = |it: &Value| meta::kind(it) == kind && meta::name(it) == name;
                if let Some(found) = self.parents.values().find(|it| is_it(&it.definition)) {
                    return found.is_read.then_some(depth);
                }
                object = live.iter().find(|it| is_it(it))?;
            }
            None
        };
        let mut all = Vec::from_iter(
            live.iter()
                .filter(|it| self.defined(it).is_none() && !self.is_top(it))
                .filter_map(|it| Some((depth(it)?, it))),
        );
        all.sort_by_key(|it| it.0);
        all.into_iter().rev().map(|it| it.1).collect()
    }
}
