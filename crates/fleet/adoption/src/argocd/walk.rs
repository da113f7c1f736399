//! Goes through the Applications and ApplicationSets of one Argo CD, to any depth, and sorts them by cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::argocd::HOOK;
use fleet_api::data::has_prune_guard;
use fleet_api::feed::Feed;
use fleet_api::roots::{RequiredState, Requirement, source_name};
use fleet_api::sources::{Source, SourceFormat};
use machinery::json::{strings, text};
use machinery::meta;
use serde_json::{Value, json};

use super::generators::MAX_RESULTS;
use super::instance::{self, LOCAL_NAME, LOCAL_SERVER};
use super::marks::{self, Policy};
use super::project::Project;
use super::{API_VERSION, APPLICATION, Cluster, FINALIZER, Instance, PROJECT, SET, matches, set, source};
use crate::application::MAX_DEPTH;
use crate::parents::{Record, build_top};
use crate::request::{clean, normalize};
use crate::scope::{Memo, Scope, Stop};
use crate::{
    Application, DefinitionLimit, Describe as _, Finding, Findings, Fingerprint, Id, Inputs, Interner,
    Object, Part, Tree, fields,
};

/// The limit on one root.
pub const MAX_DEFINITIONS: usize = 4 * MAX_RESULTS;

/// Translates the instances of one root. It remembers its results, so a commit costs what it changes.
#[derive(Debug, Default)]
pub struct Translator {
    parts: Memo<Arc<Part>>,
    sets: Memo<Vec<Vec<Object>>>,
    interner: Interner,
}

/// What one Argo CD would do.
#[derive(Debug, Default)]
pub struct Translation {
    /// By the names of the clusters.
    pub trees: BTreeMap<String, Tree>,
    /// All that can define an application, in whichever cluster: Applications, ApplicationSets and their generators.
    pub parents: Tree,
    /// Every definition that it would have, by kind and name.
    pub definitions: BTreeMap<(String, Id), Object>,
    /// The name of the ApplicationSet of each Application that has one.
    pub(super) generated_by: BTreeMap<Id, String>,
    /// The cluster in which it runs, if that is one of the root's.
    pub local: Option<String>,
    /// If the AppProject `default` is defined: the applications below the root's path that lead to it.
    pub default_project: Option<Vec<String>>,
    /// The generators that have no results.
    pub empty_generators: Findings,
}

/// A definition that is yet to be translated, and the name of its Source.
type Found = (String, Application);

struct Walk<'a> {
    translator: &'a mut Translator,
    instance: &'a Instance,
    scope: &'a Scope<'a>,
    /// Of the root's settings, and of its clusters.
    inputs: [Fingerprint; 2],
    projects: BTreeMap<String, Object>,
    /// The projects that have two different definitions.
    ambiguous: BTreeSet<String>,
    /// Whether the Application of the root's path is not in Git, and so has the Source `ROOT.root`.
    is_top_assumed: bool,
    queue: Vec<Found>,
    limit: &'a mut DefinitionLimit,
    result: Translation,
}

/// Returns the Application that delivers a root's path, if that is not in Git.
fn first(root: &Value, instance: &Instance) -> Value {
    let spec = Source::view(root).spec();
    let (settings, namespace) = (spec.argocd(), instance::namespace(root));
    let parameters = Vec::from_iter(
        settings
            .parameters()
            .iter()
            .map(|it| it.split_once('=').unwrap_or((it, "")))
            .map(|it| json!({"name": it.0, "value": it.1})),
    );
    json!({
        "apiVersion": API_VERSION, "kind": APPLICATION, "metadata": {"namespace": namespace, "name": settings.application().unwrap_or(meta::name(root))},
        "spec": {
            "project": "", "destination": {"server": LOCAL_SERVER, "namespace": namespace}, "syncPolicy": {"automated": {"prune": settings.prune()}},
            "source": {
                "repoURL": spec.url(), "targetRevision": spec.reference(), "path": format!("./{}", instance.path),
                "helm": {"valueFiles": instance.values_files, "parameters": parameters}, "directory": {"recurse": settings.recurse()},
            },
        },
    })
}

impl Translator {
    /// The result is final if `inputs` had every build and `limit` is not exceeded. `reference` is the branch or tag of the
    /// root's commit.
    ///
    /// # Errors
    /// Why no application is known.
    pub fn translate(
        &mut self,
        root: &Value,
        reference: &str,
        instance: &Instance,
        inputs: &dyn Inputs,
        limit: &mut DefinitionLimit,
    ) -> Result<Translation, Findings> {
        let mut walk = Walk {
            translator: self,
            instance,
            scope: &Scope::new(root, reference, inputs, &|_, _| None),
            inputs: [
                Fingerprint::of(&(&root["spec"], reference)),
                Fingerprint::of(&instance.clusters),
            ],
            projects: BTreeMap::new(),
            ambiguous: BTreeSet::new(),
            is_top_assumed: false,
            queue: Vec::new(),
            limit,
            result: Translation::default(),
        };
        let assumed = Object::from(first(root, instance));
        let (scope, local) = (walk.scope, instance.local(root));
        let part = build_top(scope, local.map(|it| &*it.name), |it| {
            walk.build(&assumed, local, None, it)
        })
        .map_err(|it| it.findings().edit(|it| it.below("spec.source")))?;
        if part.definitions.is_empty() {
            return Err("it has no Application or ApplicationSet of Argo CD"
                .in_file(&instance.path)
                .into());
        }
        let top = match Vec::from_iter(part.definitions.iter().filter(|it| walk.has_root_path(&it.0)))[..] {
            [only] => only.clone(),
            _ => (assumed, instance.path.clone()),
        };
        walk.add_projects(&part);
        let mut projects = walk.projects.clone();
        walk.run(top.clone());
        let late = walk
            .projects
            .remove_entry("default")
            .filter(|_| !projects.contains_key("default"));
        if late.is_some() || !walk.ambiguous.is_empty() {
            // These also apply to what came before them, and so to the projects which that has defined.
            projects.extend(late);
            walk.projects = projects;
            walk.run(top);
        }
        walk.limit.check()?;
        walk.yield_root_path();
        walk.result
            .trees
            .values_mut()
            .for_each(|it| crate::exclusion::keep_namespaces(root, it));
        Ok(walk.result)
    }

    /// Forgets what no translation has used since the last call.
    pub fn sweep(&mut self) {
        self.parts.sweep();
        self.sets.sweep();
        self.interner = Interner::default();
    }
}

/// Returns what an Application's build gives its children.
fn defines(part: &Part) -> Fingerprint {
    let all = Vec::from_iter(part.definitions.iter().map(|it| &it.0));
    if all.is_empty() {
        Fingerprint::default()
    } else {
        Fingerprint::of(&all)
    }
}

/// Returns an AppProject that also allows the repositories whose Secrets name it.
fn with_repositories(project: &Object, urls: Vec<String>) -> Object {
    if urls.is_empty() {
        return project.clone();
    }
    let mut all = Value::clone(project);
    all["spec"]["sourceRepos"] = strings(&project["spec"]["sourceRepos"])
        .map(str::to_owned)
        .chain(urls)
        .collect();
    all.into()
}

/// Makes a child wait for all that its parent waits for, because each of its revisions may carry an edit of its definition.
fn bind((name, mut application): Found, parent: &Application) -> Found {
    application.gate.approval = parent.gate.approval;
    application.suspended_by = parent.suspended_by.clone().or(application.suspended_by);
    (name, application)
}

/// Returns a definition with what it inherits from its parent.
fn child(name: String, (definition, position): (Object, String), (parent_name, parent): &Found) -> Found {
    let cascades = meta::kind(&definition) == SET
        || meta::finalizers(&definition).any(|it| it.starts_with(FINALIZER))
            && !Policy::of(&definition).forbids("Delete");
    let is_paused = marks::is_paused(&definition);
    let stays = !cascades || is_paused || has_prune_guard(&definition) || parent.content.terms.keeps;
    let mut application = Application::new(definition, position);
    application.ancestors = [parent_name]
        .into_iter()
        .chain(&parent.ancestors)
        .cloned()
        .collect();
    application.orphaned_by = parent
        .orphaned_by
        .iter()
        .cloned()
        .chain(stays.then(|| name.clone()))
        .collect();
    application.is_excluded = parent.is_excluded;
    application.suspended_by = is_paused.then(|| Feed::from_object(&application.definition).to_string());
    (name, application)
}

impl<'a> Walk<'a> {
    /// Returns the name of a Source. `name` may have several parts.
    fn name(&self, definition: &Value, name: &str) -> String {
        let (root, namespace) = (meta::name(self.scope.root), meta::namespace(definition));
        source_name(if namespace == instance::namespace(self.scope.root) {
            format!("{root}.{name}")
        } else {
            format!("{root}.{namespace}.{name}")
        })
    }

    fn destination(&self, definition: &Value) -> Result<&'a Cluster, Finding> {
        self.instance
            .destination(self.scope.root, &definition["spec"]["destination"])
    }

    fn has_root_path(&self, definition: &Value) -> bool {
        let source = &definition["spec"]["source"];
        source["path"].as_str().map(clean) == Some(clean(&self.instance.path))
            && normalize(text(&source["repoURL"])) == normalize(self.scope.url())
    }

    /// Leaves the objects of the root's path to an Application further down that has it too, such as that of a set.
    fn yield_root_path(&mut self) {
        let Some(local) = self.result.local.clone() else {
            return;
        };
        let mut tree = self.result.trees.remove(&local).unwrap_or_default();
        let is_other = |it: &Application| {
            !it.ancestors.is_empty() && it.holds.is_empty() && self.has_root_path(&it.definition)
        };
        if tree.values().any(is_other) {
            for top in tree
                .values_mut()
                .filter(|it| it.definition["spec"]["project"] == "" && it.ancestors.is_empty())
            {
                for part in &mut top.content.parts {
                    *part = Arc::new(Part {
                        definitions: part.definitions.clone(),
                        built: part.built.clone(),
                        ..Part::default()
                    });
                }
                top.content.finish();
            }
        }
        self.result.trees.insert(local, tree);
    }

    fn run(&mut self, (definition, position): (Object, String)) {
        self.result = Translation {
            local: self.instance.local(self.scope.root).map(|it| it.name.clone()),
            ..Translation::default()
        };
        self.is_top_assumed = definition["spec"]["project"] == "";
        let name = self.name(
            &definition,
            if self.is_top_assumed {
                "root"
            } else {
                meta::name(&definition)
            },
        );
        // No parent could prune it.
        let top = Application {
            orphaned_by: vec![name.clone()],
            ..Application::new(definition, position)
        };
        self.queue = vec![(name, top)];
        while !self.queue.is_empty() {
            // Another application may yet define the project.
            let is_ready = |it: &Found| {
                it.1.definition["spec"]["project"]
                    .as_str()
                    .is_none_or(|it| it == "default" || self.projects.contains_key(it))
            };
            let (mut ready, waiting): (Vec<_>, _) =
                std::mem::take(&mut self.queue).into_iter().partition(is_ready);
            if ready.is_empty() {
                ready = waiting;
            } else {
                self.queue = waiting;
            }
            ready.sort_by_key(|it| meta::kind(&it.1.definition) == SET);
            ready.into_iter().for_each(|it| self.add(it));
        }
    }

    fn add(&mut self, mut found: Found) {
        let definition = found.1.definition.clone();
        let key = (meta::kind(&definition).to_owned(), Id::of(&definition));
        found.1.is_excluded |= crate::is_excluded(self.scope.root, &found.0, &definition);
        let refusal = match self.result.definitions.get(&key) {
            _ if self.limit.is_exceeded() => return,
            Some(known) if known["spec"] == definition["spec"] => return,
            Some(_) => Some("it is also defined with another spec".to_owned()),
            None if found.1.ancestors.len() >= MAX_DEPTH => {
                Some(format!("definitions are nested more than {MAX_DEPTH} deep"))
            }
            None => None,
        };
        let is_refused = refusal.is_some();
        let mut problems = refusal.map_or_else(|| fields::check(&definition), Findings::from);
        if definition["spec"]["project"] != "" || !found.1.ancestors.is_empty() {
            self.result.definitions.entry(key).or_insert(definition.clone());
            self.limit
                .add(&definition, self.result.definitions.len() + self.queue.len());
        }
        let result = match meta::kind(&definition) {
            _ if !problems.is_empty() => Ok(()),
            SET => self.add_set(&mut found),
            _ => self.add_application(&mut found),
        };
        if meta::kind(&definition) == APPLICATION && !is_refused && result != Err(Stop::Pending) {
            self.add_children(&mut found);
        }
        let (name, mut application) = found;
        problems.record(result.map_err(Stop::findings));
        application.holds = problems.of(&definition).in_file(&application.position);
        application.content.finish();
        // One that is held and has no cluster is reported for all.
        let clusters = match self.destination(&definition) {
            Ok(cluster) => std::slice::from_ref(cluster),
            Err(_) if application.holds.is_empty() => &[],
            Err(_) => &self.instance.clusters[..],
        };
        for cluster in clusters {
            let clash = || {
                format!("another definition has the Source {name}")
                    .of(&definition)
                    .in_file(&application.position)
            };
            let entry = self
                .result
                .trees
                .entry(cluster.name.clone())
                .or_default()
                .entry(name.clone());
            entry
                .and_modify(|it| {
                    it.holds
                        .add(application.holds.first().cloned().unwrap_or_else(clash))
                })
                .or_insert_with(|| application.clone());
        }
        self.result
            .parents
            .entry(name)
            .and_modify(|it| it.is_read &= application.is_read)
            .or_insert(application);
    }

    fn build(
        &mut self,
        definition: &Object,
        cluster: Option<&Cluster>,
        source_repos: Option<&[String]>,
        scope: &Scope<'_>,
    ) -> Result<Arc<Part>, Stop> {
        let Translator { parts, interner, .. } = &mut *self.translator;
        parts.get(
            &[
                self.inputs[0],
                definition.fingerprint,
                Fingerprint::of(&(cluster.map(|it| &it.capabilities), source_repos)),
            ],
            scope,
            || {
                let built = source::build(definition, cluster, source_repos, scope)?;
                Ok(marks::translate(definition, scope.root, built)?.finish(interner))
            },
        )
    }

    fn add_projects(&mut self, part: &Part) {
        for (project, _) in part.definitions.iter().filter(|it| {
            meta::kind(&it.0) == PROJECT && meta::namespace(&it.0) == instance::namespace(self.scope.root)
        }) {
            let name = meta::name(project).to_owned();
            if self.projects.entry(name.clone()).or_insert(project.clone())["spec"] != project["spec"] {
                self.ambiguous.insert(name);
            }
            self.result
                .definitions
                .entry((PROJECT.to_owned(), Id::of(project)))
                .or_insert(project.clone());
        }
    }

    /// Returns an Application's project, unless that allows everything.
    fn project(&self, application: &Application) -> Result<Option<Object>, Findings> {
        let (name, namespace) = (
            text(&application.definition["spec"]["project"]),
            meta::namespace(&application.definition),
        );
        let found = self
            .projects
            .get(if name.is_empty() && !application.ancestors.is_empty() {
                "default"
            } else {
                name
            });
        if namespace != instance::namespace(self.scope.root)
            && !found
                .is_some_and(|it| strings(&it["spec"]["sourceNamespaces"]).any(|it| matches(it, namespace)))
        {
            return Err("it is not in its project's sourceNamespaces"
                .remedy(format!(
                    "if Argo CD runs there, add --argocd-namespace {namespace}"
                ))
                .at("metadata.namespace")
                .into());
        }
        match found {
            Some(it) if self.ambiguous.contains(meta::name(it)) => {
                Err(format!("AppProject {name} has two definitions that differ").into())
            }
            Some(it) => fields::check(it)
                .finish()
                .within(format!("AppProject {name}"))
                .map(|()| {
                    Some(with_repositories(
                        it,
                        self.scope.inputs.repositories_of(meta::name(it)),
                    ))
                }),
            None if ["", "default"].contains(&name) => Ok(None),
            None => Err(format!("no application defines AppProject {name}")
                .remedy("commit it")
                .at("spec.project")
                .into()),
        }
    }

    fn add_application(&mut self, found: &mut Found) -> Result<(), Stop> {
        let (definition, application) = (&found.1.definition.clone(), &mut found.1);
        let (written, policy, destination) = (
            &definition["spec"]["destination"],
            Policy::of(definition),
            self.destination(definition),
        );
        let cluster = destination.clone().ok();
        let is_local = cluster.map_or(
            written["server"] == LOCAL_SERVER || written["name"] == LOCAL_NAME,
            |it| Some(&it.name) == self.result.local.as_ref(),
        );
        if !is_local {
            destination.clone()?;
        }
        let (project, denied) = (self.project(application)?, |it: Finding| {
            it.within(format!("AppProject {}", text(&definition["spec"]["project"])))
        });
        let (names, servers) = cluster
            .map(|it| (&*it.name, &*it.server))
            .into_iter()
            .chain(is_local.then_some((LOCAL_NAME, LOCAL_SERVER)))
            .unzip();
        let project_id = project.as_ref().map(|it| it.fingerprint);
        let project = project.as_ref().map(|it| Project {
            spec: &it["spec"],
            application: definition,
            names,
            servers,
        });
        project.iter().try_for_each(Project::admit).map_err(denied)?;
        let source_repos = project.as_ref().and_then(Project::source_repos);
        let part = match self.scope.inputs.skipped(&found.0) {
            Some(_) => Arc::default(),
            None => self.build(definition, cluster, source_repos.as_deref(), self.scope)?,
        };
        let terms = &mut application.content.terms;
        if let Some(project) = project {
            (terms.namespaced_kinds, terms.service_account) = (
                project.check(&part).map_err(denied)?,
                project.account().map_err(denied)?,
            );
            project.add_windows(&mut application.gate, !policy.is_automated());
        }
        if !part.definitions.is_empty() && (!is_local || terms.service_account.is_some()) {
            return Err("only an Application for Argo CD's own cluster, and without a ServiceAccount, can have definitions".into());
        }
        application.is_read = part.objects.iter().any(|it| meta::annotation(it, HOOK).is_none())
            || !part.definitions.is_empty()
            || policy.automates("allowEmpty");
        (terms.replaces, terms.keeps) = (
            Some(SourceFormat::Argocd),
            !policy.prunes() || !application.is_read,
        );
        application.refuses_to_empty = policy.prunes() && !application.is_read;
        application.gate.approval = application
            .gate
            .approval
            .or((!policy.is_automated()).then_some(true));
        // A parent often has the Namespaces of its children.
        let has_objects = |it: &Application| {
            it.holds.is_empty() && it.content.parts.iter().any(|it| !it.objects.is_empty())
        };
        let awaited = application
            .ancestors
            .iter()
            .filter(|it| is_local && self.result.parents.get(*it).is_some_and(has_objects));
        terms.requires.extend(awaited.map(|it| Requirement {
            subscription: it.clone(),
            state: RequiredState::Applied,
            initially: true,
        }));
        let inputs = (
            definition,
            project_id,
            cluster.map(|it| &it.capabilities),
            &application.gate,
            &terms.requires,
        );
        application.context = (part.definitions.is_empty() && !application.ancestors.is_empty())
            .then(|| Fingerprint::of(&inputs));
        application.content.parts.push(Arc::clone(&part));
        if part.objects.is_empty() {
            Ok(())
        } else {
            Ok(destination.map(drop)?)
        }
    }

    /// Queues the definitions of an Application. If it is held, paused or synced by hand, those that it has last applied count.
    fn add_children(&mut self, found: &mut Found) {
        let (definition, current) = (found.1.definition.clone(), found.1.content.parts.first().cloned());
        let is_stopped = current.is_none() || found.1.suspended_by.is_some();
        found.1.defines = current
            .as_deref()
            .filter(|_| !is_stopped && found.1.is_read)
            .map(defines);
        // Without a cluster it has no Source, and so neither a record nor an approval.
        let cluster = self.destination(&definition).ok();
        let is_manual = cluster.is_some() && found.1.gate.approval.is_some();
        let (scope, mut record) = (self.scope, Record::Unknown);
        if let Some(cluster) = cluster.filter(|_| is_stopped || is_manual) {
            record = scope.inputs.record(&found.0, Some(&cluster.name));
            if is_stopped && matches!(record, Record::Assumed) {
                record = Record::Never;
            }
        }
        let own = current
            .as_deref()
            .map(defines)
            .filter(|it| is_manual && *it != Fingerprint::default());
        found.1.content.terms.definitions = own.map(|it| it.to_string());
        let applied = record.in_effect(
            current.clone(),
            |it| defines(it),
            scope,
            |it| self.build(&definition, cluster, Some(&[]), it),
        );
        let Some(newest) = current.as_ref().or(applied.as_ref()) else {
            return;
        };
        self.add_projects(newest);
        let is_default =
            |it: &(Object, String)| meta::kind(&it.0) == PROJECT && meta::name(&it.0) == "default";
        if newest.definitions.iter().any(is_default) && self.projects.contains_key("default") {
            let path = found.1.ancestors.iter().rev().chain([&found.0]);
            self.result
                .default_project
                .get_or_insert_with(|| path.skip(1).cloned().collect());
        }
        let children = |part: &Option<Arc<Part>>| {
            let all = part
                .iter()
                .flat_map(|it| &it.definitions)
                .filter(|it| meta::kind(&it.0) != PROJECT);
            Vec::from_iter(all.map(|it| child(self.child_name(&it.0), it.clone(), found)))
        };
        let (mut all, mut new) = (children(&applied), children(&current));
        new.retain(|it| all.iter().all(|applied| applied.0 != it.0));
        all.extend(new.into_iter().map(|mut it| {
            if matches!(record, Record::Unknown) || is_stopped {
                return bind(it, &found.1);
            }
            it.1.suspended_by = Some(format!(
                "{}, which has yet to be synced with it,",
                Feed::from_object(&definition)
            ));
            it
        }));
        self.queue.extend(all);
    }

    fn child_name(&self, definition: &Value) -> String {
        let prefix = match (meta::kind(definition), meta::name(definition)) {
            (SET, _) => "applicationset.",
            (_, "root") if self.is_top_assumed => "application.",
            _ => "",
        };
        self.name(definition, &format!("{prefix}{}", meta::name(definition)))
    }

    fn add_set(&mut self, found: &mut Found) -> Result<(), Stop> {
        let (set, scope) = (&found.1.definition.clone(), self.scope);
        let all =
            self.translator
                .sets
                .get(&[self.inputs[0], self.inputs[1], set.fingerprint], scope, || {
                    set::generate(set, &self.instance.generated(scope.root), scope)
                })?;
        (found.1.is_read, found.1.content.terms.keeps) = (
            all.iter().any(|it| !it.is_empty()),
            set["spec"]["syncPolicy"]["applicationsSync"] == "create-update",
        );
        let clusters = BTreeSet::from_iter(
            all.iter()
                .flatten()
                .map(|it| &it["spec"]["destination"])
                .map(|it| json!([it["name"], it["server"]]).to_string()),
        );
        let is_one_each = clusters.len() > 1 && clusters.len() == all.iter().flatten().count();
        for (index, applications) in all.iter().enumerate() {
            if applications.is_empty() && !found.1.is_excluded {
                self.result
                    .empty_generators
                    .add(set::no_results(set, index).in_file(&found.1.position));
            }
            let mut generator = (
                format!("{}/{index}", found.0),
                Application {
                    is_read: !applications.is_empty(),
                    ..found.1.clone()
                },
            );
            generator.1.ancestors.insert(0, found.0.clone());
            for it in applications {
                self.result
                    .generated_by
                    .insert(Id::of(it), meta::name(set).to_owned());
                let own = child(
                    self.group(set, it, is_one_each),
                    (it.clone(), found.1.position.clone()),
                    &generator,
                );
                self.queue.push(bind(own, &generator.1));
            }
            self.result.parents.extend([generator]);
        }
        Ok(())
    }

    /// Names the Source of a set's Application, so that those which differ only by their cluster share one.
    fn group(&self, set: &Value, application: &Value, is_one_each: bool) -> String {
        let (own, padded) = (meta::name(set), format!("-{}-", meta::name(application)));
        let Ok(cluster) = self.destination(application) else {
            // It is held, and must not hold a group.
            return self.name(set, &format!("{own}.{}", meta::name(application)));
        };
        let rest = [&cluster.name, LOCAL_NAME]
            .iter()
            .fold(padded.clone(), |rest, it| {
                rest.replacen(&format!("-{it}-"), "-", 1)
            });
        let stem = rest.trim_matches('-');
        let is_taken = self
            .result
            .definitions
            .contains_key(&(APPLICATION.to_owned(), Id::of(set)))
            || own == "root";
        match stem {
            _ if !(stem.is_empty() || stem == own || is_one_each && rest == padded) => {
                self.name(set, &format!("{own}.{stem}"))
            }
            _ if is_taken => self.name(set, &format!("{own}.all")),
            _ => self.name(set, own),
        }
    }
}
