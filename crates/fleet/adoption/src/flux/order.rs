//! Turns `dependsOn`, `wait` and `healthChecks` into what each application requires of the others.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use fleet_api::feed::Feed;
use fleet_api::releases::Release;
use fleet_api::roots::{RequiredState, Requirement, is_excluded};
use machinery::json::items;
use machinery::meta;
use serde_json::Value;

use super::KUSTOMIZATION;
use crate::{Describe as _, Finding, Id, Tree};

const FIELD: &str = "spec.dependsOn";

/// The application and the HelmChart of each HelmRelease.
pub(super) type Releases = BTreeMap<Id, (String, Option<Feed>)>;
type States = BTreeSet<(String, RequiredState)>;

pub(super) struct Order<'a> {
    pub(super) root: &'a Value,
    pub(super) tree: &'a Tree,
    pub(super) releases: &'a Releases,
}

impl Order<'_> {
    fn name(&self, id: &Id) -> String {
        id.application(meta::name(self.root))
    }

    fn is_excluded(&self, name: &str) -> bool {
        self.tree.get(name).is_some_and(|it| it.is_excluded)
    }

    /// Nothing waits for an excluded Kustomization, which need not be defined.
    fn direct(&self, definition: &Value) -> Vec<Id> {
        let all = items(&definition["spec"]["dependsOn"]).map(|it| Id::referenced(it, definition));
        all.filter(|it| {
            !self.is_excluded(&self.name(it))
                && !is_excluded(self.root, KUSTOMIZATION, &it.namespace, &it.name)
        })
        .collect()
    }

    fn dependencies(&self, definition: &Value) -> Vec<String> {
        self.direct(definition).iter().map(|it| self.name(it)).collect()
    }

    /// Adds what makes a Kustomization ready in Flux. Returns the Kustomizations that must be ready too.
    fn add_readiness(&self, name: &str, states: &mut States) -> Vec<String> {
        let mut add = |name: &str, state| states.extend([(name.to_owned(), state)]);
        add(name, RequiredState::Applied);
        let Some(application) = self.tree.get(name) else {
            return Vec::new();
        };
        let (definition, manifests) = (&application.definition, application.content.parts.first());
        let mut next = self.dependencies(definition);
        if definition["spec"]["wait"] == true {
            add(name, RequiredState::Available);
            let children = manifests
                .iter()
                .flat_map(|it| &it.definitions)
                .filter(|it| meta::kind(&it.0) == KUSTOMIZATION);
            next.extend(
                children
                    .map(|it| self.name(&Id::of(&it.0)))
                    .filter(|it| it != name),
            );
            return next;
        }
        for check in items(&definition["spec"]["healthChecks"]) {
            let id = Id::referenced(check, definition);
            let mut own = manifests
                .iter()
                .flat_map(|it| &it.objects)
                .filter(|it| it["kind"] == check["kind"] && meta::name(it) == id.name);
            match (meta::kind(check), self.releases.get(&id)) {
                (KUSTOMIZATION, _) => next.push(self.name(&id)),
                (super::HELM_RELEASE, _)
                    if is_excluded(self.root, super::HELM_RELEASE, &id.namespace, &id.name) => {}
                (super::HELM_RELEASE, Some((owner, Some(chart)))) => {
                    add(owner, RequiredState::Object(chart.clone()))
                }
                (super::HELM_RELEASE, Some((owner, None))) => add(owner, RequiredState::Available),
                // What it does not list comes from one of its releases or operators.
                _ => {
                    let listed =
                        own.find(|it| check["namespace"].is_null() || meta::namespace(it) == id.namespace);
                    add(
                        name,
                        listed.map_or(RequiredState::Available, |it| {
                            RequiredState::Object(Feed::from_object(it))
                        }),
                    );
                }
            }
        }
        next
    }

    /// Returns what the direct and indirect dependencies of an application must reach.
    fn states(&self, name: &str) -> Result<States, Finding> {
        let (definition, mut states) = (&self.tree[name].definition, States::new());
        if let Some(id) = self
            .direct(definition)
            .iter()
            .find(|it| !self.tree.contains_key(&self.name(it)))
        {
            return Err(format!("no application defines Kustomization {id}").at(FIELD));
        }
        let mut pending = Vec::from_iter(
            self.dependencies(definition)
                .into_iter()
                .map(|it| (it, name.to_owned())),
        );
        let mut reached_from = BTreeMap::new();
        while let Some((next, from)) = pending.pop() {
            if next == name {
                let mut cycle = Vec::from_iter(std::iter::successors(Some(from), |it| {
                    reached_from.get(it).cloned()
                }));
                cycle.reverse();
                return Err(format!("it is part of a cycle: {} -> {name}", cycle.join(" -> ")).at(FIELD));
            } else if let Entry::Vacant(entry) = reached_from.entry(next.clone()) {
                pending.extend(
                    self.add_readiness(&next, &mut states)
                        .into_iter()
                        .map(|it| (it, next.clone())),
                );
                entry.insert(from);
            }
        }
        states.retain(|it| !self.is_excluded(&it.0));
        Ok(states)
    }

    /// Flux creates a Kustomization only when its parent is applied, so a first delivery also waits for that.
    pub(super) fn requirements(&self, name: &str) -> Result<Vec<Requirement>, Finding> {
        let (always, mut at_first) = (self.states(name)?, States::new());
        for ancestor in &self.tree[name].ancestors {
            let found = &self.tree[ancestor];
            let states = self
                .states(ancestor)
                .ok()
                .filter(|it| it.iter().all(|it| it.0 != name));
            let has_manifests = found
                .content
                .parts
                .first()
                .is_some_and(|it| !it.objects.is_empty());
            let is_applied =
                has_manifests && states.is_some() && found.holds.is_empty() && found.suspended_by.is_none();
            at_first.extend(
                states
                    .into_iter()
                    .flatten()
                    .chain(is_applied.then(|| (ancestor.clone(), RequiredState::Applied))),
            );
        }
        for (other, state) in &always {
            let charts = self
                .tree
                .get(other)
                .into_iter()
                .flat_map(|it| it.content.parts.iter().skip(1))
                .flat_map(|it| it.objects.first());
            let mut awaited = charts.filter(|it| {
                *state == RequiredState::Available || *state == RequiredState::Object(Feed::from_object(it))
            });
            if let Some(held) = awaited.find_map(|it| Release::of(it).filter(|it| it.is_held)) {
                return Err(format!(
                    "it waits for HelmRelease {}, which is held",
                    held.definition.join("/")
                )
                .at(FIELD));
            }
        }
        let all = always.union(&at_first).map(|it| Requirement {
            subscription: it.0.clone(),
            state: it.1.clone(),
            initially: !always.contains(it),
        });
        Ok(all.collect())
    }
}
