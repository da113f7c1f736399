//! Compares the definitions of a directory with what Flux has in a cluster, before a takeover and for handing back.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::data::has_flux_mark;
use fleet_api::flux::{NAME_LABEL, NAMESPACE_LABEL};
use fleet_api::sources::{FluxFlags, Source};
use machinery::json::{items, text};
use machinery::meta;
use serde_json::Value;

use super::{KUSTOMIZATION, installation};
use crate::{Application, Id, Tree};
use crate::{Describe as _, Finding, Findings};

/// The field manager with which Flux applies.
pub const FIELD_MANAGER: &str = "kustomize-controller";

/// The kind and name of one of Flux's objects.
pub type Key<'a> = (&'a str, Id);

fn key(object: &Value) -> Key<'_> {
    (meta::kind(object), Id::of(object))
}

fn children(application: &Application) -> impl Iterator<Item = &Value> {
    application
        .content
        .parts
        .iter()
        .flat_map(|it| &it.definitions)
        .map(|it| &*it.0)
}

fn is_in_effect(application: &Application) -> bool {
    application.is_read && application.suspended_by.is_none()
}

/// Returns whether Flux neither updates nor prunes an object.
fn is_ignored(object: &Value) -> bool {
    has_flux_mark(object, "reconcile", "disabled") || has_flux_mark(object, "ssa", "Ignore")
}

/// Returns the Kustomization that has applied an object. Labels alone do not tell, because operators copy them.
fn parent(object: &Value) -> Option<Id> {
    items(&object["metadata"]["managedFields"])
        .find(|it| it["manager"] == FIELD_MANAGER && it["operation"] == "Apply")?;
    Some(Id::new(
        meta::label(object, NAMESPACE_LABEL)?,
        meta::label(object, NAME_LABEL)?,
    ))
}

/// The definitions in Git, and those in a cluster.
pub struct Comparison<'a> {
    tree: &'a Tree,
    defined: BTreeMap<Key<'a>, &'a Value>,
    live: BTreeMap<Key<'a>, &'a Value>,
}

impl<'a> Comparison<'a> {
    pub fn new(tree: &'a Tree, live: &'a [Value]) -> Self {
        let defined = tree.values().flat_map(|it| children(it).chain([&*it.definition]));
        Self {
            tree,
            defined: defined.map(|it| (key(it), it)).collect(),
            live: live.iter().map(|it| (key(it), it)).collect(),
        }
    }

    /// Returns the nearest application above a live definition, and its distance.
    fn origin(&self, mut object: &'a Value) -> Option<(&'a Application, usize)> {
        for depth in 0..self.live.len() {
            let id = parent(object).filter(|_| !is_ignored(object))?;
            if let Some(found) = self.tree.values().find(|it| it.id() == id) {
                return Some((found, depth));
            }
            object = self.live.get(&(KUSTOMIZATION, id))?;
        }
        None
    }

    /// Returns what only the cluster knows, so that a root would differ from Flux.
    pub fn surprises(&self) -> Findings {
        let definitions = self.live.iter().filter_map(|(key, live)| {
            let problem = match self.defined.get(key) {
                Some(it) if live["spec"]["suspend"] == true && it["spec"]["suspend"] != true => {
                    "it is suspended only in the cluster, so the root delivers it"
                        .remedy("commit spec.suspend")
                }
                None if self.origin(live).is_none_or(|it| it.0.is_read) => {
                    "it is in the cluster but not in Git, so nothing updates its objects".remedy("commit it")
                }
                Some(_) | None => return None,
            };
            Some(problem.of(live))
        });
        definitions.chain(self.leftovers()).collect()
    }

    /// Returns the objects that Flux has yet to prune. An entry of its inventory is `NAMESPACE_NAME_GROUP_KIND`.
    fn leftovers(&self) -> Vec<Finding> {
        let parts = self.tree.values().filter_map(|it| it.content.parts.first());
        let objects = parts.flat_map(|it| it.objects.iter().chain(&it.skipped));
        let built = BTreeSet::from_iter(objects.flat_map(|it| {
            [meta::namespace(it), ""].map(|namespace| (meta::kind(it), Id::new(namespace, meta::name(it))))
        }));
        let live = self
            .tree
            .values()
            .filter(|it| is_in_effect(it))
            .filter_map(|it| self.live.get(&key(&it.definition)));
        let entries = live.flat_map(|it| items(&it["status"]["inventory"]["entries"]));
        entries
            .filter_map(|entry| {
                let (namespace, rest) = text(&entry["id"]).split_once('_')?;
                let (rest, kind) = rest.rsplit_once('_')?;
                let key = (
                    kind,
                    Id::new(namespace, &rest.rsplit_once('_')?.0.replace("__", ":")),
                );
                let name = key.1.to_string();
                (!built.contains(&key) && !self.live.contains_key(&key)).then(|| {
                    "it has left Git since Flux last ran, so nothing deletes it"
                        .within(format!("{kind} {}", name.trim_start_matches('/')))
                })
            })
            .collect()
    }

    /// Returns the definitions that the Kustomizations in effect have.
    pub fn current(&self) -> impl Iterator<Item = &'a Value> + use<'a> {
        self.tree
            .values()
            .filter(|it| is_in_effect(it))
            .flat_map(children)
            .filter(|it| !is_ignored(it))
    }

    /// Returns whether Flux would apply one of those.
    pub fn is_applied(&self, definition: &Value) -> bool {
        self.live
            .get(&key(definition))
            .is_none_or(|it| !is_ignored(it) && !has_flux_mark(definition, "ssa", "IfNotPresent"))
    }

    /// Returns the live definitions that have left the directory. Children come first, because only their parents prove their origin.
    pub fn departed(&self) -> Vec<&'a Value> {
        let unknown = self.live.iter().filter(|it| !self.defined.contains_key(it.0));
        let mut all = Vec::from_iter(
            unknown.filter_map(|(_, it)| Some((self.origin(it).filter(|it| is_in_effect(it.0))?.1, *it))),
        );
        all.sort_by_key(|it| it.0);
        all.into_iter().rev().map(|it| it.1).collect()
    }

    /// Returns the repositories, and then the charts, whose artifacts Flux would apply.
    pub fn artifacts(&self) -> Vec<Key<'a>> {
        let mut all = BTreeSet::new();
        for application in self
            .tree
            .values()
            .filter(|it| is_in_effect(it) && it.holds.is_empty())
        {
            for definition in children(application)
                .filter(|it| meta::kind(it) != KUSTOMIZATION)
                .chain([&*application.definition])
            {
                let (spec, own) = (&definition["spec"], Id::of(definition));
                let of_chart = &spec["chart"]["spec"]["sourceRef"];
                let references = [&spec["sourceRef"], &spec["chartRef"], of_chart]
                    .into_iter()
                    .filter(|it| it.is_object());
                all.extend(references.map(|it| (text(&it["kind"]), Id::referenced(it, definition))));
                let name = format!("{}-{}", own.namespace, own.name);
                all.extend(of_chart.is_object().then(|| {
                    (
                        "HelmChart",
                        Id {
                            name,
                            ..Id::referenced(of_chart, definition)
                        },
                    )
                }));
            }
        }
        let mut all = Vec::from_iter(all.into_iter().filter(|it| it.0 != "ExternalArtifact"));
        all.sort_by_key(|it| it.0 == "HelmChart");
        all
    }
}

/// Returns the flags with which Flux's Deployments confine tenants, and which neither a root nor its directory has.
pub fn missing_flags(root: &Value, tree: &Tree, controllers: &[Value]) -> Vec<String> {
    let mut own: FluxFlags =
        serde_json::from_value(Source::view(root).spec().flux().json().clone()).unwrap_or_default();
    let skipped = tree
        .values()
        .filter(|it| it.ancestors.is_empty())
        .flat_map(|it| &it.content.parts)
        .flat_map(|it| &it.skipped);
    skipped
        .filter(|it| installation::starts_flux(it))
        .for_each(|it| installation::add_flags(&mut own, it));
    let mut live = FluxFlags::default();
    controllers
        .iter()
        .for_each(|it| installation::add_flags(&mut live, it));
    let account = live
        .default_service_account
        .filter(|it| own.default_service_account.as_ref() != Some(it));
    let flags = [
        account.map(|it| format!("--default-service-account {it}")),
        (live.no_cross_namespace_refs > own.no_cross_namespace_refs)
            .then(|| "--no-cross-namespace-refs".to_owned()),
        (live.no_remote_bases > own.no_remote_bases).then(|| "--no-remote-bases".to_owned()),
    ];
    flags.into_iter().flatten().collect()
}

/// Returns the branch that a GitRepository names.
pub fn branch(repository: &Value) -> Option<&str> {
    repository["spec"]["ref"]["branch"].as_str()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn definition(name: &str, parent: &str, manager: &str) -> Value {
        json!({"kind": KUSTOMIZATION, "metadata": {"namespace": "ns", "name": name,
            "labels": {NAME_LABEL: parent, NAMESPACE_LABEL: "ns"}, "managedFields": [{"manager": manager, "operation": "Apply"}]}})
    }

    fn application(name: &str) -> Application {
        Application {
            is_read: name != "held",
            suspended_by: (name == "suspended").then(String::new),
            ..Application::new(definition(name, "top", "").into(), String::new())
        }
    }

    #[test]
    fn what_only_the_inventory_has_is_reported() {
        let (mut top, mut live) = (application("top"), definition("top", "top", FIELD_MANAGER));
        let objects = [("ConfigMap", "a"), ("ClusterRole", "x:y")]
            .map(|it| json!({"kind": it.0, "metadata": {"namespace": "ns", "name": it.1}}).into());
        top.content.parts.push(
            crate::Part {
                objects: objects.into(),
                ..Default::default()
            }
            .into(),
        );
        let ids = [
            "ns_a__ConfigMap",
            "old_a__ConfigMap",
            "_x__y_rbac.authorization.k8s.io_ClusterRole",
            "ns_top_kustomize.toolkit.fluxcd.io_Kustomization",
        ];
        live["status"]["inventory"]["entries"] = ids.map(|id| json!({"id": id})).into();
        let found = Comparison::new(&Tree::from([(String::new(), top)]), &[live]).surprises();
        assert_eq!(
            found.to_string(),
            "ConfigMap old/a: it has left Git since Flux last ran, so nothing deletes it"
        );
    }

    #[test]
    fn only_what_a_readable_application_has_applied_can_depart() {
        let tree = Tree::from(["top", "held", "suspended"].map(|it| (it.to_owned(), application(it))));
        let parents = [
            ("disabled", "top"),
            ("top", "top"),
            ("gone", "top"),
            ("nested", "gone"),
            ("a", "held"),
            ("b", "suspended"),
            ("c", "disabled"),
            ("other", "other"),
            ("d", "other"),
            ("e", "copied"),
        ];
        let mut live = Vec::from(parents.map(|it| definition(it.0, it.1, FIELD_MANAGER)));
        meta::set_annotation(&mut live[0], "kustomize.toolkit.fluxcd.io/reconcile", "disabled");
        live.push(definition("copied", "top", "operator"));
        let departed = Comparison::new(&tree, &live).departed();
        assert_eq!(
            Vec::from_iter(departed.into_iter().map(meta::name)),
            ["nested", "gone"]
        );
    }
}
