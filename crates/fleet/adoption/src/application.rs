//! The result of a translation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::data::{has_prune_guard, is_skipped_by_flux};
use fleet_api::feed::HELM_CHART;
use fleet_api::releases::{Release, chart_name};
use fleet_api::rollouts::ClusterGate;
use fleet_api::roots::Terms;
use machinery::meta;
use serde_json::Value;

use crate::flux::{HELM_RELEASE, is_definition, is_suspended};
use crate::{Built, Describe as _, Findings, Fingerprint, Id, Object};

/// The limit on nested definitions.
pub(crate) const MAX_DEPTH: usize = 32;

/// The applications of one directory of a root, by the names of their Sources.
pub type Tree = BTreeMap<String, Application>;

/// An application as one directory defines it.
#[derive(Debug, Clone)]
pub struct Application {
    /// As the other tool would have it in the cluster.
    pub definition: Object,
    /// Where that is written, as `FILE: line N` if known.
    pub position: String,
    /// See [`fleet_api::sources::Definition`].
    pub ancestors: Vec<String>,
    pub orphaned_by: Vec<String>,
    /// Empty if it cannot be built. Otherwise its manifests, and then each release that was translated.
    pub content: Content,
    /// Why it keeps what it runs.
    pub holds: Findings,
    /// Why single releases keep what they run, while the rest is delivered.
    pub release_holds: Findings,
    /// Whether the definitions in it are in effect, so that one that is missing has been removed.
    pub is_read: bool,
    /// Whether its build is empty, and pruning all that it has had needs an `allowEmpty` that it lacks.
    pub refuses_to_empty: bool,
    /// What it gives its children, unless it is held or suspended. The default stands for no children.
    pub defines: Option<Fingerprint>,
    /// The definition that suspends it in this directory's clusters.
    pub suspended_by: Option<String>,
    /// Whether the root's `spec.exclude` names it or one of its ancestors. Its holds then do not count.
    pub is_excluded: bool,
    /// The objects of other applications that it has looked for.
    pub lookups: Arc<Lookups>,
    /// Of all that it depends on besides its files. `None` if others depend on its objects, so that it cannot be
    /// [skipped](crate::Inputs::skipped).
    pub context: Option<Fingerprint>,
    /// Its health rules.
    pub health_checks: Vec<Value>,
    /// What an update waits for. It names no cluster yet.
    pub gate: ClusterGate,
}

/// The kinds and names of objects.
pub type Lookups = BTreeSet<(String, Id)>;

/// Returns the kind and name under which an object is delivered, and whether a mark of its own keeps it when it is removed.
pub fn guard(object: &Value) -> (&str, String, bool) {
    let is_marked = has_prune_guard(object) || is_skipped_by_flux(object);
    if object["kind"] == HELM_RELEASE && is_definition(object) {
        let (release, namespace) = Release::named_by(object);
        (
            HELM_CHART,
            chart_name(namespace, &release.name),
            is_marked || is_suspended(object),
        )
    } else {
        (meta::kind(object), meta::name(object).to_owned(), is_marked)
    }
}

impl Application {
    pub(crate) fn new(definition: Object, position: String) -> Self {
        Self {
            definition,
            position,
            ancestors: Vec::new(),
            orphaned_by: Vec::new(),
            content: Content::default(),
            holds: Findings::default(),
            release_holds: Findings::default(),
            is_read: false,
            refuses_to_empty: false,
            defines: None,
            suspended_by: None,
            is_excluded: false,
            lookups: Arc::default(),
            context: None,
            health_checks: Vec::new(),
            gate: ClusterGate::default(),
        }
    }

    /// Adds a problem of its definition.
    pub fn hold(&mut self, problems: impl Into<Findings>) {
        self.holds
            .add(problems.into().of(&self.definition).in_file(&self.position));
    }

    pub fn id(&self) -> Id {
        Id::of(&self.definition)
    }

    /// Returns its directory in its repository.
    pub fn path(&self) -> Option<&str> {
        let spec = &self.definition["spec"];
        spec["path"].as_str().or(spec["source"]["path"].as_str())
    }

    /// Returns the [`guard`] of each object and release.
    pub fn guards(&self) -> impl Iterator<Item = (&str, String, bool)> {
        self.content.parts.first().into_iter().flat_map(|part| {
            let releases = part
                .definitions
                .iter()
                .map(|it| &it.0)
                .filter(|it| it["kind"] == HELM_RELEASE);
            releases
                .chain(&part.objects)
                .chain(&part.skipped)
                .map(|it| guard(it))
        })
    }

    /// Returns whether its manifests and all its releases are known.
    pub fn is_built(&self) -> bool {
        self.content
            .parts
            .split_first()
            .is_some_and(|(manifests, releases)| {
                manifests
                    .definitions
                    .iter()
                    .filter(|it| it.0["kind"] == HELM_RELEASE)
                    .count()
                    == releases.len()
            })
    }
}

/// What the clusters of one directory get.
#[derive(Debug, Clone, Default)]
pub struct Content {
    pub parts: Vec<Arc<Part>>,
    pub terms: Terms,
    /// Changes if it needs a new revision.
    pub fingerprint: Fingerprint,
}

impl Content {
    pub(crate) fn finish(&mut self) {
        let parts = Vec::from_iter(self.parts.iter().map(|it| it.fingerprint));
        let requires = Vec::from_iter(self.terms.requires.iter().filter(|it| !it.initially));
        self.fingerprint = Fingerprint::of(&(parts, &self.terms.service_account, requires));
        if let Some(definitions) = &self.terms.definitions {
            self.fingerprint = Fingerprint::of(&(self.fingerprint, definitions));
        }
    }
}

/// What one definition yields.
#[derive(Debug, Clone, Default)]
pub struct Part {
    /// Of a release, the first is its HelmChart.
    pub objects: Vec<Object>,
    /// These are not delivered. One that was delivered before stays in its clusters.
    pub skipped: Vec<Object>,
    /// The definitions in its build, each with its file and line.
    pub definitions: Vec<(Object, String)>,
    pub warnings: Vec<String>,
    pub built: Option<Arc<Built>>,
    /// Where a Kustomization's `path` is.
    pub locations: Vec<fleet_api::roots::Location>,
    /// Of `objects`.
    pub fingerprint: Fingerprint,
}

impl Part {
    pub(crate) fn finish(mut self, interner: &mut crate::Interner) -> Arc<Self> {
        let definitions = self.definitions.iter_mut().map(|it| &mut it.0);
        self.objects
            .iter_mut()
            .chain(&mut self.skipped)
            .chain(definitions)
            .for_each(|it| interner.share(it));
        Arc::new(Self {
            fingerprint: Fingerprint::of(&self.objects),
            ..self
        })
    }
}
