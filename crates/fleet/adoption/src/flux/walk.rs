//! Goes through the Kustomizations of one directory of a root, to any depth.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::data::has_flux_mark;
use fleet_api::feed::Feed;
use fleet_api::roots::FLUX_SYSTEM;
use fleet_api::sources::{FluxFlags, Source, SourceFormat};
use machinery::json::{items, text};
use machinery::meta;
use serde_json::{Value, json};

use super::inventory::{self, Inventory};
use super::kustomization::RootKeys;
use super::manifests::{self, Manifests, is_kept};
use super::order::{Order, Releases};
use super::permissions::account;
use super::{KUSTOMIZATION, context, fields, group, installation, is_definition, kustomization, release};
use crate::application::MAX_DEPTH;
use crate::scope::{Memo, Scope, Stop};
use crate::{
    Application, Built, Content, DefinitionLimit, Describe as _, Finding, Findings, Fingerprint, Id, Inputs,
    Interner, Lookups, Object, Part, Tree,
};

/// The limit on one root.
pub const MAX_DEFINITIONS: usize = 20_000;

/// Translates the directories of one root. It remembers its results, so a commit costs what it changes.
#[derive(Debug, Default)]
pub struct Translator {
    manifests: Memo<Arc<Manifests>>,
    releases: Memo<Arc<Part>>,
    /// The results of [`fields::check`].
    checked: BTreeMap<Fingerprint, Findings>,
    lookups: BTreeSet<Arc<Lookups>>,
    interner: Interner,
}

/// A Kustomization that is yet to be built.
struct Found {
    definition: Object,
    position: String,
    parent: Option<String>,
    /// Whether its parent has applied this definition, so that it goes on while that is held or suspended.
    is_applied: bool,
}

struct Walk<'a> {
    translator: &'a mut Translator,
    root: &'a Value,
    reference: &'a str,
    inputs: &'a dyn Inputs,
    flags: FluxFlags,
    /// Of all that a translation reads without its scope's record.
    settings: Fingerprint,
    inventory: Inventory,
    /// Whether nothing more is going to be delivered, so that values may come from the hub.
    uses_copies: bool,
    /// Of each application.
    lookups: BTreeMap<String, Lookups>,
    tree: Tree,
    queue: Vec<Found>,
    count: usize,
    limit: &'a mut DefinitionLimit,
}

fn has_path(definition: &Value, directory: &str) -> bool {
    let segments = |it| str::split(it, '/').filter(|it| !["", "."].contains(it));
    segments(text(&definition["spec"]["path"])).eq(segments(directory))
}

/// Flux does not update the definition of one that has these marks, so the repository may not show what runs.
pub(crate) fn is_suspended(definition: &Value) -> bool {
    definition["spec"]["suspend"] == true
        || has_flux_mark(definition, "reconcile", "disabled")
        || has_flux_mark(definition, "ssa", "Ignore")
}

/// Returns a Kustomization's health rules. One without a kind is for all kinds of its group.
fn health_checks(definition: &Value, part: &Part) -> Vec<Value> {
    let mut all = Vec::new();
    for rule in items(&definition["spec"]["healthCheckExprs"]) {
        let in_group = part
            .objects
            .iter()
            .filter(|it| group(it) == group(rule))
            .map(|it| meta::kind(it));
        let kinds = match meta::kind(rule) {
            "" => BTreeSet::from_iter(in_group),
            kind => [kind].into(),
        };
        for kind in kinds {
            let mut rule = rule.clone();
            rule["kind"] = json!(kind);
            all.push(rule);
        }
    }
    all
}

/// Returns the Kustomization that applies a root's directory. Only `flux bootstrap` commits it.
fn first(built: &Built, directory: &str) -> Result<Found, Finding> {
    let all = || {
        built
            .objects
            .iter()
            .enumerate()
            .filter(|it| meta::kind(it.1) == KUSTOMIZATION && is_definition(it.1))
    };
    let named = all().find(|it| [meta::name(it.1), meta::namespace(it.1)] == [FLUX_SYSTEM; 2]);
    let found = named.or_else(|| all().find(|it| has_path(it.1, directory) && !directory.is_empty()));
    let mut definition = found.map_or_else(
        || {
            json!({
                "apiVersion": "kustomize.toolkit.fluxcd.io/v1", "kind": KUSTOMIZATION,
                "metadata": {"namespace": FLUX_SYSTEM, "name": FLUX_SYSTEM},
                "spec": {"interval": "10m", "prune": true, "serviceAccountName": installation::CONTROLLERS[0],
                    "sourceRef": {"kind": "GitRepository", "name": FLUX_SYSTEM}},
            })
        },
        |it| Value::clone(it.1),
    );
    for instance in built.objects.iter().filter(|_| found.is_none()) {
        definition = installation::patch_kustomization(definition, instance).of(instance)?;
    }
    // Its path may have its own variables. The result is checked when it has been built.
    machinery::patch::merge_patch(&mut definition, &json!({"spec": {"path": directory}}));
    let position = found.and_then(|it| built.positions.get(it.0)?.clone());
    Ok(Found {
        definition: definition.into(),
        position: position.unwrap_or(directory.to_owned()),
        parent: None,
        is_applied: false,
    })
}

impl Translator {
    /// Returns the applications of a directory. They are final if `inputs` had every build and `limit` is not exceeded.
    /// `reference` is the branch or tag of the root's commit.
    ///
    /// # Errors
    /// Why none of them is known.
    pub fn translate(
        &mut self,
        root: &Value,
        reference: &str,
        directory: &str,
        inputs: &dyn Inputs,
        limit: &mut DefinitionLimit,
    ) -> Result<Tree, Findings> {
        let scope = Scope::new(root, reference, inputs, &|_, _| None);
        let built = crate::parents::build_top(&scope, None, |it| kustomization::bootstrap(directory, it))
            .map_err(Stop::findings)?;
        if !built.objects.iter().any(|it| is_definition(it)) {
            return Err("it has no Kustomization or HelmRelease of Flux".into());
        }
        let spec = Source::view(root).spec();
        let mut flags = serde_json::from_value(spec.flux().json().clone()).unwrap_or_default();
        for object in built.objects.iter().filter(|it| installation::starts_flux(it)) {
            installation::add_flags(&mut flags, object);
        }
        let mut walk = Walk {
            translator: self,
            root,
            reference,
            inputs,
            settings: Fingerprint::of(&(spec.json(), reference, &flags)),
            flags,
            inventory: Inventory::default(),
            uses_copies: false,
            lookups: BTreeMap::new(),
            tree: Tree::new(),
            queue: vec![first(&built, directory)?],
            count: 0,
            limit,
        };
        walk.inventory
            .add(&inventory::entries(built.objects.iter()), None, "");
        walk.add_kustomizations();
        walk.limit.check()?;
        let releases = walk.add_releases();
        walk.check_flags()?;
        Ok(walk.finish(&releases))
    }

    /// Forgets what no translation has used since the last call.
    pub fn sweep(&mut self) {
        self.manifests.sweep();
        self.releases.sweep();
        (self.checked, self.lookups, self.interner) = Default::default();
    }

    fn check(&mut self, definition: &Object) -> Findings {
        self.checked
            .entry(definition.fingerprint)
            .or_insert_with(|| fields::check(definition))
            .clone()
    }
}

impl Walk<'_> {
    fn with_scope<T>(
        &mut self,
        application: &str,
        translate: impl FnOnce(&mut Translator, &FluxFlags, &Scope<'_>) -> T,
    ) -> T {
        let lookups = RefCell::new(self.lookups.entry(application.to_owned()).or_default());
        let delivered = |kind: &str, id: &Id| {
            lookups.borrow_mut().insert((kind.to_owned(), id.clone()));
            self.inventory
                .find(kind, id)
                .or_else(|| self.inputs.copy(kind, id).filter(|_| self.uses_copies))
        };
        translate(
            self.translator,
            &self.flags,
            &Scope::new(self.root, self.reference, self.inputs, &delivered),
        )
    }

    fn account_of(&self, application: &str) -> Option<Id> {
        account(&self.tree[application].definition, &self.flags)
    }

    fn check_creator(&self, parent: Option<&str>, definition: &Value) -> Result<(), Finding> {
        self.inventory
            .permissions
            .check(parent.and_then(|it| self.account_of(it)).as_ref(), definition)
    }

    /// One may need what another delivers, so those that lack something are tried until none succeeds.
    fn add_kustomizations(&mut self) {
        let mut is_pending = false;
        loop {
            let (count, mut missing) = (self.tree.len(), Vec::new());
            for found in std::mem::take(&mut self.queue) {
                if self.limit.is_exceeded() {
                    return;
                }
                match self.build(&found, None) {
                    Err(Stop::Missing(problem)) => missing.push((found, problem)),
                    result => {
                        is_pending |= matches!(result, Err(Stop::Pending));
                        self.add(found, result);
                    }
                }
            }
            let is_stuck = self.tree.len() == count && !self.inventory.permissions.retry();
            if is_stuck && (self.uses_copies || is_pending) {
                // A tenant must not take the name of another's definition.
                missing.sort_by_cached_key(|it| {
                    self.check_creator(it.0.parent.as_deref(), &it.0.definition)
                        .is_err()
                });
                return missing
                    .into_iter()
                    .for_each(|it| self.add(it.0, Err(Stop::Missing(it.1))));
            }
            self.uses_copies = is_stuck;
            self.queue.extend(missing.into_iter().map(|it| it.0));
        }
    }

    /// With `stopped`, which is its name and any current build, it returns the build that is in effect.
    fn build(
        &mut self,
        Found {
            definition, parent, ..
        }: &Found,
        stopped: Option<(&str, Option<Arc<Manifests>>)>,
    ) -> Result<Arc<Manifests>, Stop> {
        self.check_creator(parent.as_deref(), definition)
            .map_err(|it| Stop::Missing(it.into()))?;
        let name = Id::of(definition).application(meta::name(self.root));
        if let Some(lookups) = self.inputs.skipped(&name) {
            self.lookups.insert(name, lookups.clone());
            return Ok(Arc::default());
        }
        let is_tenant = |it: Option<Id>| it.is_some_and(|it| self.inventory.permissions.is_tenant(&it));
        let root_keys = if is_tenant(parent.as_deref().and_then(|it| self.account_of(it))) {
            RootKeys::Nothing
        } else if is_tenant(account(definition, &self.flags)) {
            RootKeys::RootRepository
        } else {
            RootKeys::All
        };
        let arguments = [self.settings, definition.fingerprint, Fingerprint::of(&root_keys)];
        self.with_scope(&name, |it, flags, scope| {
            let mut build = |scope: &Scope<'_>| {
                it.manifests.get(&arguments, scope, || {
                    manifests::translate(definition, root_keys, flags, scope, &mut it.interner)
                })
            };
            let Some((name, current)) = stopped else {
                return build(scope);
            };
            let found = scope
                .inputs
                .record(name, None)
                .in_effect(current, |it| it.defines(), scope, build);
            found.ok_or(Stop::Pending)
        })
    }

    /// Holds an application that is defined again with another spec, or the tenant that tries that.
    fn add_duplicate(
        &mut self,
        name: &str,
        Found {
            definition,
            position,
            parent,
            ..
        }: Found,
    ) {
        let (held, problem) = match self.check_creator(parent.as_deref(), &definition) {
            Err(problem) => (parent.as_deref().unwrap_or(name), problem),
            Ok(()) if self.tree[name].definition["spec"] == definition["spec"] => return,
            Ok(()) => (
                name,
                format!("it is defined differently in {}", self.tree[name].position).into(),
            ),
        };
        self.hold(held, problem.of(&definition).in_file(&position));
    }

    fn hold(&mut self, name: &str, problem: Finding) {
        self.tree
            .entry(name.to_owned())
            .and_modify(|it| it.holds.add(problem));
    }

    fn add(&mut self, found: Found, built: Result<Arc<Manifests>, Stop>) {
        let name = Id::of(&found.definition).application(meta::name(self.root));
        if self.tree.contains_key(&name) {
            return self.add_duplicate(&name, found);
        }
        let (mut application, mut problems) = (
            self.describe(&name, &found),
            self.translator.check(&found.definition),
        );
        let is_pending = matches!(built, Err(Stop::Pending));
        let built = built
            .map_err(Stop::findings)
            .and_then(|it| Ok(Self::check_children(&application, &it.part).map(|()| it)?));
        let built = problems.record(built);
        application.hold(problems);
        let creator = account(&found.definition, &self.flags);
        if let Some(manifests) = &built {
            application.is_read = application.holds.is_empty() && !manifests.is_incomplete;
            application.holds.add(manifests.holds.clone());
            application.health_checks = health_checks(&found.definition, &manifests.part);
            application.content.parts.push(Arc::clone(&manifests.part));
            application.content.terms.service_account = creator.as_ref().map(Id::to_string);
        }
        let (current, mut applied) = (built, None);

        if application.is_read && application.suspended_by.is_none() {
            application.defines = current.as_ref().map(|it| it.defines());
        } else if !is_pending && !application.is_excluded {
            applied = self.build(&found, Some((&name, current.clone()))).ok();
        }
        let definitions = current.iter().chain(&applied).map(|it| &it.part.definitions);
        self.count += definitions.clone().map(Vec::len).max().unwrap_or_default();
        definitions
            .flatten()
            .for_each(|it| self.limit.add(&it.0, self.count));
        if let Some(manifests) = applied.as_ref().or(current.as_ref()) {
            if found.parent.is_none() {
                self.inventory = Inventory::default();
            }
            if application.is_read || applied.is_some() {
                self.inventory.add(&manifests.entries, creator.as_ref(), &name);
            }
            let children = manifests
                .children()
                .filter(|it| found.parent.is_some() || !is_same(&it.0, &found.definition));
            self.queue
                .extend(children.cloned().map(|(definition, position)| Found {
                    definition,
                    position,
                    parent: Some(name.clone()),
                    is_applied: applied.is_some(),
                }));
        }
        self.tree.insert(name, application);
    }

    fn check_children(application: &Application, part: &Part) -> Result<(), Finding> {
        let path = text(&application.definition["spec"]["path"]);
        let mut itself = part
            .definitions
            .iter()
            .filter(|it| is_same(&it.0, &application.definition));
        if let Some((moved, _)) = itself.find(|it| application.ancestors.is_empty() && !has_path(&it.0, path))
        {
            Err(format!(
                "{}: it must be the root's directory {path:?}",
                moved["spec"]["path"]
            )
            .remedy("change the root's path too")
            .at("spec.path"))
        } else if application.ancestors.len() >= MAX_DEPTH {
            Err(format!("Kustomizations are nested more than {MAX_DEPTH} deep").into())
        } else {
            Ok(())
        }
    }

    /// Returns an application with what it inherits, and without content.
    fn describe(
        &self,
        name: &str,
        Found {
            definition,
            position,
            parent: parent_name,
            is_applied,
        }: &Found,
    ) -> Application {
        let (spec, parent) = (&definition["spec"], parent_name.as_ref().map(|it| &self.tree[it]));
        let orphans = match text(&spec["deletionPolicy"]) {
            "Delete" | "WaitForTermination" => false,
            policy => policy == "Orphan" || spec["prune"] != true,
        };
        let stays = orphans
            || is_suspended(definition)
            || parent.is_some_and(|it| is_kept(&it.definition, definition));
        let mut content = Content::default();
        content.terms.replaces = Some(SourceFormat::Flux);
        content.terms.keeps = spec["prune"] != true;
        Application {
            ancestors: parent_name
                .iter()
                .chain(parent.iter().flat_map(|it| &it.ancestors))
                .cloned()
                .collect(),
            orphaned_by: parent
                .iter()
                .flat_map(|it| it.orphaned_by.clone())
                .chain(stays.then(|| name.to_owned()))
                .collect(),
            content,
            holds: Findings::from_iter(
                parent
                    .filter(|it| !it.is_read && !is_applied)
                    .map(|it| format!("Kustomization {}, which defines it, is held", it.id())),
            ),
            suspended_by: parent
                .filter(|_| !is_applied)
                .and_then(|it| it.suspended_by.clone())
                .or_else(|| is_suspended(definition).then(|| Feed::from_object(definition).to_string())),
            is_excluded: parent.is_some_and(|it| it.is_excluded)
                || crate::is_excluded(self.root, name, definition),
            ..Application::new(definition.clone(), position.clone())
        }
    }

    fn add_releases(&mut self) -> Releases {
        let (mut releases, mut all) = (Releases::new(), Vec::new());
        for (name, application) in &self.tree {
            let definitions = application.content.parts.iter().flat_map(|it| &it.definitions);
            all.extend(
                definitions
                    .filter(|it| meta::kind(&it.0) != KUSTOMIZATION)
                    .map(|it| (name.clone(), it.clone())),
            );
        }
        for (name, (definition, position)) in all {
            if let Err(problem) = self.check_creator(Some(&name), &definition) {
                self.hold(&name, problem.of(&definition).in_file(&position));
                continue;
            }
            let (translated, problems) = self.release(&name, &definition);
            let chart = translated
                .as_ref()
                .and_then(|it| it.objects.first())
                .map(|it| Feed::from_object(it));
            releases.insert(Id::of(&definition), (name.clone(), chart));
            self.tree.entry(name).and_modify(|it| {
                let holds = if translated.is_some() {
                    &mut it.release_holds
                } else {
                    &mut it.holds
                };
                holds.add(problems.of(&definition).in_file(&position));
                it.content.parts.extend(translated);
            });
        }
        releases
    }

    /// Returns what a definition delivers, and its problems. Without a part, they hold the whole application.
    fn release(&mut self, application: &str, definition: &Object) -> (Option<Arc<Part>>, Findings) {
        if installation::installs_flux(definition, &|kind, id| self.inventory.find(kind, id)) {
            let part = Part {
                warnings: vec![installation::warning(definition)],
                ..Part::default()
            };
            return (Some(part.into()), Findings::default());
        } else if crate::is_excluded(self.root, "", definition) {
            return (
                Some(release::excluded(definition, self.root).into()),
                Findings::default(),
            );
        }
        let (is_kept, mut problems) = (
            is_kept(&self.tree[application].definition, definition),
            self.translator.check(definition),
        );
        let arguments = [self.settings, definition.fingerprint, Fingerprint::of(&is_kept)];
        let translated = if definition["spec"]["suspend"] == true {
            None
        } else {
            Some(self.with_scope(application, |it, flags, scope| {
                it.releases.get(&arguments, scope, || {
                    Ok(release::translate(definition, is_kept, flags, scope)?.finish(&mut it.interner))
                })
            }))
        };
        match translated {
            Some(Ok(part)) if problems.is_empty() => return (Some(part), problems),
            Some(Err(Stop::Pending)) => {
                return (None, [problems, Stop::Pending.findings()].into_iter().collect());
            }
            Some(Err(stop)) => problems.add(stop.findings()),
            Some(Ok(_)) | None => {}
        }
        let stopped = release::stopped(definition, is_kept, &self.flags, self.root, !problems.is_empty());
        (
            problems
                .record(stopped)
                .map(|it| it.finish(&mut self.translator.interner)),
            problems,
        )
    }

    /// Flags from below the root's directory would be lost whenever their application fails to build.
    fn check_flags(&self) -> Result<(), Finding> {
        for (name, part) in self
            .tree
            .iter()
            .filter_map(|it| Some((it.0, it.1.content.parts.first()?)))
        {
            let releases = part
                .definitions
                .iter()
                .map(|it| &it.0)
                .filter(|it| meta::kind(it) != KUSTOMIZATION);
            let releases = releases
                .filter(|it| installation::installs_flux(it, &|kind, id| self.inventory.find(kind, id)));
            let all = part
                .skipped
                .iter()
                .filter(|it| installation::starts_flux(it))
                .chain(releases);
            for object in all.filter(|_| self.account_of(name).is_none()) {
                let mut flags = self.flags.clone();
                installation::add_flags(&mut flags, object);
                if flags != self.flags {
                    return Err(format!("{} confines Flux's tenants", Feed::from_object(object))
                        .remedy(format!("set the root's spec.flux to {}", json!(flags))));
                }
            }
        }
        Ok(())
    }

    fn finish(mut self, releases: &Releases) -> Tree {
        let order = Order {
            root: self.root,
            tree: &self.tree,
            releases,
        };
        let all = Vec::from_iter(self.tree.keys().map(|it| order.requirements(it)));
        for (application, requirements) in self.tree.values_mut().zip(all) {
            match requirements {
                Ok(it) => application.content.terms.requires = it,
                Err(it) => application.hold(it),
            }
            application.content.finish();
        }
        crate::exclusion::keep_namespaces(self.root, &mut self.tree);
        context::add(
            &mut self.tree,
            &self.inventory,
            self.lookups,
            &mut self.translator.lookups,
        );
        self.tree
    }
}

fn is_same(a: &Value, b: &Value) -> bool {
    meta::name(a) == meta::name(b) && meta::namespace(a) == meta::namespace(b) && a["kind"] == b["kind"]
}
