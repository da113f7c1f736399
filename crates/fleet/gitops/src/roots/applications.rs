//! Decides which applications a root has, which clusters each selects, and which are held or removed. Pure.
//!
//! An application that leaves a directory first delivers an empty variant there, which takes part in waves like any revision.
//! Only when that is done, and its drops no longer wait, does it lose those clusters, and with the last of them its Source.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use adoption::{Application, Describe as _, Finding, Findings, Fingerprint};
use distribution::cluster_path::ClusterPath;
use fleet_api::apps::Subscription;
use fleet_api::entry::Digest;
use fleet_api::kstatus::Health;
use fleet_api::rollouts::ClusterGate;
use fleet_api::roots::{FIRST_TRANSLATION, IS_EXCLUDED, RETENTION, ROOT, TRANSLATION, variant_path};
use fleet_api::sources::{Definition, SOURCES, SYNCED, Source, SourceFormat};
use fleet_api::{drops, retention};
use machinery::selector::LabelSelector;
use machinery::{conditions, meta};
use serde_json::{Value, json};

use super::selector::narrow;
use super::{Expansion, default_project, exclusions, outline, parents, record, releases, unchanged};

const DELETE_SOURCE: &str = "if that is intended, delete this Source";

/// What the hub has of an application.
#[derive(Default)]
pub struct Live {
    pub source: Arc<Value>,
    pub subscription: Arc<Value>,
}

impl Live {
    /// Returns a test of whether a cluster may have its objects.
    fn may_run_in(&self) -> impl Fn(&&Value) -> bool {
        let view = Source::view(&self.source);
        let bound = BTreeSet::from_iter(Subscription::view(&self.subscription).status().bound_namespaces());
        // Before it is bound, it already keeps what another application has handed over to it.
        let selector = LabelSelector::from_value(view.spec().cluster_selector())
            .ok()
            .filter(|_| view.root().is_some());
        move |cluster| {
            bound.contains(meta::namespace(cluster))
                || selector
                    .as_ref()
                    .is_some_and(|it| it.matches(|key| fleet_api::clusters::label(cluster, key)))
        }
    }
}

/// An application in one directory.
pub(super) enum Presence<'a> {
    Defined(&'a Application),
    Absent,
    /// Its clusters keep what they have, whether it is defined or not.
    Excluded,
    /// With the reason.
    Unknown(Finding),
}

impl Presence<'_> {
    fn is_deliverable(&self) -> bool {
        match self {
            Self::Defined(it) => it.holds.is_empty() && it.suspended_by.is_none(),
            Self::Absent => true,
            Self::Excluded | Self::Unknown(_) => false,
        }
    }
}

/// What a root wants of one application.
pub struct Planned {
    pub source: Value,
    pub definition: Definition,
    /// Of what it delivers.
    pub digest: Digest,
    /// Why it keeps what it runs in all its clusters.
    pub holds: Findings,
    /// Why single clusters or releases do, while the rest is delivered.
    pub partial_holds: Findings,
    /// Set if it is suspended in all directories that have it.
    pub suspended_by: Option<String>,
    /// Whether it is excluded in all its clusters.
    pub is_excluded: bool,
    /// The directories of its clusters.
    pub directories: BTreeSet<String>,
    /// The applications that it requires in any of them.
    pub(crate) dependencies: BTreeSet<String>,
    /// Whether the plan changes with its status, because it is leaving a cluster or keeps something for now.
    pub(crate) is_transitional: bool,
}

impl Planned {
    /// Returns the holds of the application and of its parts.
    pub fn problems(&self) -> Findings {
        [&self.holds, &self.partial_holds].into_iter().cloned().collect()
    }

    /// Returns whether the user has stopped it in all its clusters.
    pub fn is_stopped(&self) -> bool {
        self.is_excluded || self.suspended_by.is_some()
    }

    /// Returns the digest of its build without the variants that the hub refuses.
    pub(crate) fn partial_digest(&self) -> Digest {
        Digest::from_bytes(self.digest.hex().as_bytes())
    }

    /// Returns whether its Source has the planned path and clusters.
    pub(crate) fn is_written(&self, live: &Value) -> bool {
        let [planned, live] = [&self.source, live].map(|it| Source::view(it).spec());
        planned.cluster_selector() == live.cluster_selector() && planned.path() == live.path()
    }
}

/// The applications of a root at one commit.
pub struct Applications {
    pub(super) root: Value,
    pub expansion: Arc<Expansion>,
    /// By the names of their Sources.
    pub planned: BTreeMap<String, Planned>,
    /// The Sources that have nothing left in any cluster.
    pub finished: Vec<Arc<Value>>,
    /// Why clusters have no directory that can be read.
    pub problems: Findings,
    /// See [`default_project::definers`].
    definers: Vec<String>,
    /// See [`exclusions::sources`].
    excluded: BTreeSet<String>,
    pub(super) chart_owners: releases::Owners,
}

/// The ManagedClusters by their directories.
type Clusters<'a> = BTreeMap<Result<String, String>, Vec<&'a Value>>;

pub(super) fn add_new<T: Clone + PartialEq>(list: &mut Vec<T>, more: &[T]) {
    for it in more {
        if !list.contains(it) {
            list.push(it.clone());
        }
    }
}

impl Applications {
    /// `clusters` are the ManagedClusters that the root selects.
    pub fn new(
        root: &Value,
        expansion: Arc<Expansion>,
        clusters: &[Arc<Value>],
        live: &BTreeMap<String, Live>,
    ) -> Self {
        let (path, mut by_directory) = (ClusterPath::parse(variant_path(root)), Clusters::new());
        for cluster in clusters {
            let directory = path
                .as_ref()
                .map_err(String::clone)
                .and_then(|it| Ok(expansion.variant(it.expand(cluster)?, cluster)));
            by_directory.entry(directory).or_default().push(cluster);
        }
        let (mut names, mut problems) = (BTreeSet::from_iter(live.keys()), Findings::default());
        for (directory, clusters) in &by_directory {
            let cluster = meta::name(clusters[0]);
            match directory.as_ref().map(|it| (it, expansion.directories.get(it))) {
                Ok((_, Some(Ok(tree)))) => names.extend(tree.keys()),
                Ok((_, Some(Err(problem)))) if Source::view(root).spec().format() == SourceFormat::Argocd => {
                    problems.add(problem.clone())
                }
                Ok((name, Some(Err(problem)))) => {
                    problems.add(problem.clone().within(format!("directory {name}")))
                }
                Ok((name, None)) => problems.add(format!(
                    "the directory {name} of cluster {cluster} does not exist"
                )),
                Err(problem) => problems.add(format!(
                    "spec.path names no directory for cluster {cluster}: {problem}"
                )),
            }
        }
        let mut all = Self {
            root: root.clone(),
            expansion: Arc::clone(&expansion),
            planned: BTreeMap::new(),
            finished: Vec::new(),
            definers: default_project::definers(&expansion, live),
            excluded: exclusions::sources(root, live),
            chart_owners: releases::owners(live),
            problems,
        };
        // A relabel may give a cluster applications that did not exist.
        let has_new = names.iter().any(|it| {
            live.get(*it)
                .is_none_or(|it| conditions::condition(&it.source, SYNCED).is_none())
        });
        // Like the scheduler, it takes a selector that matches nothing for a mistake.
        for name in names.into_iter().filter(|_| !clusters.is_empty()) {
            match all.plan(
                name,
                live.get(name).unwrap_or(&Live::default()),
                &by_directory,
                has_new,
            ) {
                Some(planned) => drop(all.planned.insert(name.clone(), planned)),
                None => all
                    .finished
                    .extend(live.get(name).map(|it| Arc::clone(&it.source))),
            }
        }
        all
    }

    /// Returns its problems, and the holds of each application under its name.
    pub fn findings(&self) -> Findings {
        let holds = self.planned.iter().map(|(name, it)| it.problems().within(name));
        [self.problems.clone()].into_iter().chain(holds).collect()
    }

    pub(crate) fn is_argocd(&self) -> bool {
        Source::view(&self.root).spec().format() == SourceFormat::Argocd
    }

    /// `ancestors` are those that it had when it was last defined.
    pub(super) fn presence(&self, directory: &str, name: &str, ancestors: &[String]) -> Presence<'_> {
        let Some(Ok(tree)) = self.expansion.directories.get(directory) else {
            return Presence::Unknown(format!("the root cannot read its directory {directory}").into());
        };
        let was_excluded = |it: &str| {
            let parent = self
                .expansion
                .parents(directory)
                .and_then(|all| all.get(it))
                .filter(|_| it != name);
            parent.map_or_else(|| self.excluded.contains(it), |it| it.is_excluded)
        };
        if tree.get(name).map_or_else(
            || was_excluded(name) || ancestors.iter().any(|it| was_excluded(it)),
            |it| it.is_excluded,
        ) {
            return Presence::Excluded;
        } else if let Some(found) = tree.get(name) {
            let instance = self
                .expansion
                .instance(directory)
                .filter(|_| found.holds.is_empty());
            return instance
                .and_then(|it| default_project::hold(it, &self.definers))
                .map_or(Presence::Defined(found), |it| Presence::Unknown(it.into()));
        }
        let mut ancestors = ancestors
            .iter()
            .filter_map(|it| self.expansion.parents(directory)?.get(it));
        match ancestors.find(|it| !it.is_read || it.suspended_by.is_some()) {
            Some(empty) if self.is_argocd() && empty.holds.is_empty() => Presence::Unknown(
                format!(
                    "{} {} yields nothing, which deletes nothing",
                    meta::kind(&empty.definition),
                    empty.id()
                )
                .remedy(DELETE_SOURCE),
            ),
            Some(held) => Presence::Unknown(
                format!(
                    "{} {}, which defines it, is held or suspended",
                    meta::kind(&held.definition),
                    held.id()
                )
                .into(),
            ),
            None if !self.is_argocd()
                && tree.len() == 1
                && tree.values().all(|it| it.content.parts.len() <= 1) =>
            {
                Presence::Unknown(
                    format!("the directory {directory} has lost all its definitions, which deletes nothing")
                        .remedy(DELETE_SOURCE),
                )
            }
            None => Presence::Absent,
        }
    }

    /// The variants of an application that are defined, in any directory.
    pub fn variants<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, &'a Application)> {
        self.expansion
            .directories
            .iter()
            .filter_map(move |(directory, tree)| Some((&**directory, tree.as_ref().ok()?.get(name)?)))
    }

    /// Returns whether no pending download can end a hold of a planned application, or bring its definition back.
    pub(crate) fn is_final(&self, name: &str) -> bool {
        let planned = &self.planned[name];
        self.expansion.pending.iter().all(|directory| {
            match self.presence(directory, name, &planned.definition.ancestors) {
                Presence::Defined(it) => it.holds.is_empty(),
                Presence::Absent => !planned.directories.contains(directory),
                Presence::Excluded => true,
                Presence::Unknown(_) => false,
            }
        })
    }

    /// Returns what a cluster waits for before it gets an application's variant. A removal is a sync of its ancestors.
    pub(super) fn gates(&self, directory: &str, name: &str, ancestors: &[String]) -> Vec<&ClusterGate> {
        let all = match self.presence(directory, name, ancestors) {
            Presence::Defined(it) => vec![it],
            Presence::Excluded => Vec::new(),
            Presence::Absent | Presence::Unknown(_) => ancestors
                .iter()
                .filter_map(|it| self.expansion.parents(directory)?.get(it))
                .collect(),
        };
        all.into_iter()
            .map(|it| &it.gate)
            .filter(|it| **it != ClusterGate::default())
            .collect()
    }

    fn digest(&self, name: &str, ancestors: &[String]) -> Digest {
        let variants = self.expansion.directories.keys().map(|directory| {
            let content = match self.presence(directory, name, ancestors) {
                Presence::Defined(it) if it.holds.is_empty() && it.suspended_by.is_none() => {
                    Some(if self.is_argocd() {
                        let own = Fingerprint::of(&(
                            it.content.fingerprint,
                            &it.content.terms.namespaced_kinds,
                            &it.gate,
                        ));
                        if it.refuses_to_empty {
                            Fingerprint::of(&own)
                        } else {
                            own
                        }
                    } else if let Some(clusters) = self.expansion.clusters.get(directory) {
                        Fingerprint::of(&(it.content.fingerprint, clusters))
                    } else {
                        it.content.fingerprint
                    })
                }
                Presence::Defined(_) | Presence::Unknown(_) => None,
                Presence::Excluded => Some(Fingerprint::of(&IS_EXCLUDED)),
                Presence::Absent => Some(Fingerprint::default()),
            };
            (directory.as_str(), content)
        });
        // A cluster that joins must not change the applications that it does not get.
        let variants = variants.filter(|it| !self.is_argocd() || it.1 != Some(Fingerprint::default()));
        let gates = self
            .expansion
            .directories
            .keys()
            .flat_map(|it| self.gates(it, name, ancestors));
        let gates = BTreeSet::from_iter(gates.map(Fingerprint::of))
            .into_iter()
            .map(|it| ("", Some(it)));
        let all = (
            Vec::from_iter(variants.chain(gates)),
            Source::view(&self.root).spec().rollout(),
        );
        Digest::from_bytes(&serde_json::to_vec(&all).expect("its keys are strings"))
    }

    /// Returns `None` if no cluster needs the application.
    fn plan(&self, name: &str, live: &Live, clusters: &Clusters<'_>, has_new: bool) -> Option<Planned> {
        let view = Source::view(&live.source);
        let stored: Definition =
            serde_json::from_value(view.spec().definition().json().clone()).unwrap_or_default();
        let may_run_in = live.may_run_in();
        let is_settled = Health::of(&live.source) == Health::Ready
            && !view.status().revision().correction().is_present()
            && view.status().revision().rendered_digest() == self.digest(name, &stored.ancestors).to_string();
        let (mut selected, mut defined, mut unknown, mut directories) =
            (Vec::new(), Vec::new(), Findings::default(), BTreeSet::new());
        let variants = BTreeMap::from_iter(self.variants(name));
        let (mut is_leaving, mut may_deliver, mut excluded) = (false, false, BTreeSet::new());
        for (directory, clusters) in clusters {
            let existing = directory
                .as_ref()
                .ok()
                .filter(|it| self.expansion.directories.contains_key(*it));
            let presence = existing.map(|it| self.presence(it, name, &stored.ancestors));
            let is_defined = existing.is_some_and(|it| variants.contains_key(it.as_str()));
            let mut own = Vec::from_iter(clusters.iter().copied().filter(|it| is_defined || may_run_in(it)));
            is_leaving |= !is_defined && !own.is_empty() && !matches!(presence, Some(Presence::Excluded));
            let is_free = presence.as_ref().is_some_and(Presence::is_deliverable);
            match presence {
                Some(Presence::Defined(application)) => defined.push(application),
                Some(Presence::Absent)
                    if is_settled && !has_new && drops::of(&live.subscription).is_empty() =>
                {
                    own.clear()
                }
                Some(Presence::Unknown(reason)) if !own.is_empty() => unknown.add(reason),
                Some(Presence::Excluded) if !own.is_empty() => excluded.extend(existing),
                Some(Presence::Absent | Presence::Excluded | Presence::Unknown(_)) | None => {}
            }
            directories.extend(directory.iter().filter(|_| !own.is_empty()).cloned());
            may_deliver |= is_free && !own.is_empty();
            selected.extend(own);
        }
        if selected.is_empty() {
            return None;
        }
        let own = Vec::from_iter(
            directories
                .iter()
                .map(|it| (it.as_str(), variants.get(it.as_str()).copied())),
        );
        let mut definition =
            record::update(meta::name(&self.root), stored, &own, is_settled, &self.expansion);
        let is_excluded = !excluded.is_empty() && excluded.len() == directories.len();
        // Its definition may be gone by the time that it is included again.
        let kept = excluded.iter().map(|it| {
            if is_excluded {
                name.to_owned()
            } else {
                format!("{name}:{it}")
            }
        });
        add_new(&mut definition.orphaned_by, &Vec::from_iter(kept));
        let active = Vec::from_iter(defined.iter().filter(|it| it.suspended_by.is_none()));
        let (holds, partial_holds) = Self::holds(unknown, &active, may_deliver);
        let requirements = active
            .iter()
            .flat_map(|it| &it.content.terms.requires)
            .filter(|it| !it.initially);
        let narrowed = narrow(&self.root, &selected, clusters.values().flatten().copied());
        let mut source = self.source(name, &live.source, &definition, &narrowed);
        let awaits_sync = parents::record(
            &mut source,
            &live.source,
            &own,
            is_settled,
            &self.expansion.commit,
        );
        if !excluded.is_empty() {
            meta::set_annotation(&mut source, IS_EXCLUDED, "true");
        }
        unchanged::record(&mut source, &own);
        outline::record(&mut source, &own);
        let rules = if holds.is_empty() && !is_excluded {
            self.health_checks(&defined)
        } else {
            view.spec().health_check_exprs().as_slice().to_vec()
        };
        if !rules.is_empty() {
            source["spec"]["healthCheckExprs"] = rules.into();
        }
        Some(Planned {
            source,
            is_transitional: is_leaving || awaits_sync || !definition.kept.is_empty(),
            digest: self.digest(name, &definition.ancestors),
            definition,
            holds,
            partial_holds,
            suspended_by: defined
                .first()
                .filter(|_| active.is_empty())
                .and_then(|it| it.suspended_by.clone()),
            is_excluded,
            directories,
            dependencies: requirements.map(|it| it.subscription.clone()).collect(),
        })
    }

    /// Returns what holds the whole application, and what holds only some of its clusters or releases.
    fn holds(mut holds: Findings, active: &[&&Application], may_deliver: bool) -> (Findings, Findings) {
        holds.add(active.iter().map(|it| it.holds.clone()).collect::<Findings>());
        let of_releases = active.iter().map(|it| it.release_holds.clone()).collect();
        if may_deliver {
            (Findings::default(), Findings::from_iter([holds, of_releases]))
        } else {
            (holds, of_releases)
        }
    }

    fn health_checks(&self, defined: &[&Application]) -> Vec<Value> {
        let mut rules = Source::view(&self.root)
            .spec()
            .health_check_exprs()
            .as_slice()
            .to_vec();
        defined
            .iter()
            .for_each(|it| add_new(&mut rules, &it.health_checks));
        rules
    }

    /// Controllers that know no roots refuse its URL, and so change nothing.
    fn source(&self, name: &str, live: &Value, definition: &Definition, selector: &Value) -> Value {
        let (root, spec) = (&self.root, Source::view(&self.root).spec());
        let owner = json!({
            "apiVersion": SOURCES.api_version(), "kind": SOURCES.kind, "name": meta::name(root), "uid": meta::uid(root), "controller": true,
        });
        let mut source = json!({
            "apiVersion": SOURCES.api_version(), "kind": SOURCES.kind,
            "metadata": {
                "namespace": meta::namespace(root), "name": name, "labels": {ROOT: meta::name(root)}, "ownerReferences": [owner],
                "annotations": {retention::PERIOD: retention::period(root).unwrap_or(RETENTION)},
            },
            "spec": {
                "url": format!("root:{}", meta::namespaced_name(root)), "path": variant_path(root),
                "clusterSelector": selector, "definition": definition,
            },
        });
        let current = live.is_null().then(|| TRANSLATION.to_string());
        if let Some(first) = meta::annotation(live, FIRST_TRANSLATION).or(current.as_deref()) {
            meta::set_annotation(&mut source, FIRST_TRANSLATION, first);
        }
        if self.is_argocd() {
            meta::set_annotation(&mut source, fleet_api::terms::REPLACES, "argocd");
        }
        if !self.definers.is_empty() {
            meta::set_annotation(&mut source, default_project::DEFINED_BY, &self.definers.join(","));
        }
        if !spec.depends_on().is_empty() {
            source["spec"]["dependsOn"] = spec.depends_on().json().clone();
        }
        source
    }

    /// Returns the dependencies that must apply a commit before an application. Two directories may order them in opposite ways.
    pub(crate) fn prerequisites<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a String> {
        let direct = |name: &str| self.planned.get(name).into_iter().flat_map(|it| &it.dependencies);
        direct(name).filter(move |first| {
            let (mut reached, mut next) = (BTreeSet::new(), vec![first.as_str()]);
            while let Some(it) = next.pop() {
                next.extend(direct(it).map(String::as_str).filter(|it| reached.insert(*it)));
            }
            !reached.contains(name)
        })
    }
}
