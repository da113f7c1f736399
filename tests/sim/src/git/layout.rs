//! The reference model of a commit. A [`Layout`] gives both the repository's files and the objects that each cluster must
//! get from them, so the invariants need no code of the controller.

use std::collections::BTreeMap;

use fleet_api::rollouts::ROLLOUTS;
use fleet_api::sources::{SOURCES, SourceFormat};
use machinery::meta;
use serde_json::{Value, json};
use storage_api::Key;

use crate::fixtures::{NAMESPACE, templates};
use crate::fleet::{SIDE, side};
use crate::handover::{hub_object, in_namespace};
use crate::helm;
use crate::world::key_of;

/// The Source with `target: hub`, and its directory.
pub(super) const ROOT: &str = "root";
/// The Source that others may depend on. It selects all clusters, and is never removed.
pub(super) const BASE: &str = "base";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    ConfigMap,
    Claim,
    Deployment,
    /// A HelmChart, whose chart is outside the Source's directory.
    Chart,
}

/// An object that commits add, edit, move and remove.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Item {
    pub(super) kind: Kind,
    pub(super) source: String,
    pub(super) version: usize,
    /// Its file's subdirectory with a trailing slash, or empty.
    pub(super) subdirectory: String,
    /// With a directory for each side, the only one that has it.
    pub(super) side: Option<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The directory does not build.
    Syntax,
    /// The hub refuses an object.
    UnknownField,
    /// A Deployment never becomes available.
    Pods,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Clusters {
    All,
    /// All, with a directory for each side.
    PerSide,
    Only(&'static str),
}

/// A Source and its directory.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct App {
    pub(super) directory: String,
    pub(super) clusters: Clusters,
    /// Whether [`ROOT`] applies the Source. Otherwise a user does.
    pub(super) is_child: bool,
    /// Whether it depends on [`BASE`] for the Namespace. Otherwise it has that too.
    pub(super) is_dependent: bool,
    pub(super) has_rollout: bool,
    /// Of the ConfigMap with the Source's name, which keeps the directory from being empty.
    pub(super) version: usize,
    pub(super) flaw: Option<Flaw>,
}

impl App {
    pub(super) fn selects(&self, side: &str) -> bool {
        !matches!(self.clusters, Clusters::Only(only) if only != side)
    }

    pub(super) fn path(&self, side: &str) -> String {
        match self.clusters {
            Clusters::PerSide => format!("apps/{}/{side}", self.directory),
            Clusters::All | Clusters::Only(_) => format!("apps/{}", self.directory),
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Layout {
    pub(super) apps: BTreeMap<String, App>,
    pub(super) items: BTreeMap<String, Item>,
    pub(super) readme: usize,
    pub(super) allows_force_push: bool,
    pub(super) retains_data: bool,
    pub(super) charts_as_objects: bool,
    /// Is set if [`ROOT`] reads the definitions of [Flux](super::flux) or [Argo CD](super::argocd), and so has all other Sources.
    pub(super) format: Option<SourceFormat>,
}

fn chart_version(item: &Item) -> String {
    format!("1.{}.0", item.version)
}

fn manifest(kind: Kind, name: &str, version: &str) -> Value {
    let mut object = match kind {
        Kind::ConfigMap => {
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {version: name}})
        }
        Kind::Claim => helm::claim(name),
        Kind::Deployment => helm::render(name, version, &Value::Null)[1].take(),
        Kind::Chart => {
            return hub_object(
                "HelmChart",
                "default",
                name,
                &json!({"targetNamespace": NAMESPACE}),
            );
        }
    };
    meta::set_label(&mut object, helm::VERSION, version);
    in_namespace(object, NAMESPACE)
}

impl Layout {
    /// Returns the Source of an application, or [`ROOT`].
    pub(super) fn source(&self, name: &str) -> Value {
        let mut spec = self.apps.get(name).map_or_else(|| json!({"path": ROOT, "target": "hub"}), |app| {
            let selector = match app.clusters {
                Clusters::Only(side) => json!({"matchLabels": {SIDE: side}}),
                Clusters::All | Clusters::PerSide => json!({}),
            };
            let dependencies = Vec::from_iter(app.is_dependent.then_some(BASE));
            json!({"path": app.path("{{ .cluster.labels.side }}"), "clusterSelector": selector, "dependsOn": dependencies})
        });
        if self.format.is_some() {
            spec = self.root_spec();
        }
        let repository = json!({"url": "https://git.sim/sim/fleet.git", "interval": "10s", "allowForcePush": self.allows_force_push});
        machinery::patch::merge_patch(&mut spec, &repository);
        if name != ROOT {
            spec["chartMode"] = json!(if self.charts_as_objects {
                "objects"
            } else {
                "release"
            });
        }
        let mut source = json!({"apiVersion": SOURCES.api_version(), "kind": SOURCES.kind, "metadata": {"name": name}, "spec": spec});
        if self.retains_data || self.format.is_some() {
            meta::set_annotation(
                &mut source,
                fleet_api::retention::PERIOD,
                if self.retains_data { "7d" } else { "0" },
            );
        }
        source
    }

    /// Returns the manifests that a Source has for a side, without its Rollout.
    pub(super) fn manifests(&self, source: &str, side: &str) -> Vec<Value> {
        let app = &self.apps[source];
        let side = (app.clusters == Clusters::PerSide).then_some(side);
        let version = |number: usize| format!("v{number}{}", side.unwrap_or_default());
        let is_included =
            |item: &Item| item.source == source && item.side.zip(side).is_none_or(|it| it.0 == it.1);
        let items = self.items.iter().filter(|it| is_included(it.1));
        let mut all = Vec::from_iter(items.map(|(name, it)| manifest(it.kind, name, &version(it.version))));
        all.push(manifest(Kind::ConfigMap, source, &version(app.version)));
        all.extend((!app.is_dependent).then(|| templates(0)[0].take()));
        all.extend(app.flaw.map(|flaw| {
            let mut flawed = manifest(Kind::Deployment, &format!("{source}-flawed"), "v0");
            meta::set_annotation(
                &mut flawed["spec"]["template"],
                "members.tombolo.io/fail",
                "NotReady",
            );
            if flaw == Flaw::UnknownField {
                flawed["spec"]["unknown"] = json!(true);
            }
            flawed
        }));
        all
    }

    /// Returns what a fresh build of a Source gives a cluster on this side, with its charts rendered.
    pub(super) fn objects(&self, source: &str, side: &str) -> BTreeMap<Key, Value> {
        let mut objects = Vec::new();
        if self.apps.get(source).is_some_and(|it| it.selects(side)) {
            for manifest in self.manifests(source, side) {
                let name = meta::name(&manifest);
                match self.items.get(name).filter(|it| it.kind == Kind::Chart) {
                    Some(chart) => objects.extend(
                        helm::render(name, &chart_version(chart), &Value::Null)
                            .map(|it| in_namespace(it, NAMESPACE)),
                    ),
                    None => objects.push(manifest),
                }
            }
        }
        objects.into_iter().map(|it| (key_of(&it), it)).collect()
    }

    pub(super) fn has_rollout(&self, source: &str) -> bool {
        self.apps[if self.format.is_some() { BASE } else { source }].has_rollout
    }

    pub(super) fn has_chart(&self, source: &str, side: &str) -> bool {
        self.apps.contains_key(source)
            && !self.charts_as_objects
            && self
                .manifests(source, side)
                .iter()
                .any(|it| meta::kind(it) == "HelmChart")
    }

    /// Returns the objects of all Sources for a side, each with its Source. That of the shared Namespace is [`BASE`].
    pub(super) fn owners(&self, side: &str) -> BTreeMap<Key, &str> {
        let sources = self
            .apps
            .keys()
            .map(String::as_str)
            .filter(|it| *it != BASE)
            .chain([BASE]);
        sources
            .flat_map(|source| self.objects(source, side).into_keys().map(move |it| (it, source)))
            .collect()
    }

    /// Returns the contents of the repository's files, by path.
    pub(super) fn files(&self) -> BTreeMap<String, String> {
        let mut files = BTreeMap::from([("README.md".to_owned(), self.readme.to_string())]);
        if self.is_argocd() {
            files.extend(self.application_sets());
        } else if self.format.is_some() {
            files.extend(self.kustomizations());
        }
        for (name, app) in &self.apps {
            files.extend(
                (app.is_child && self.format.is_none())
                    .then(|| (format!("{ROOT}/{name}.yaml"), self.source(name).to_string())),
            );
            for side in [0, 1].map(side) {
                let directory = app.path(side);
                for mut manifest in self.manifests(name, side) {
                    let name = meta::name(&manifest).to_owned();
                    let item = self.items.get(&name);
                    let path = format!(
                        "{directory}/{}{name}.yaml",
                        item.map_or("", |it| &it.subdirectory)
                    );
                    if let Some(chart) = item.filter(|it| it.kind == Kind::Chart) {
                        let metadata =
                            json!({"apiVersion": "v2", "name": helm::CHART, "version": chart_version(chart)});
                        files.insert(
                            format!("charts/{name}/Chart.yaml"),
                            codec::yaml::to_string(&metadata),
                        );
                        manifest["spec"]["chart"] = json!(format!(
                            "{}charts/{name}",
                            "../".repeat(path.matches('/').count())
                        ));
                        if self.is_argocd() {
                            continue;
                        } else if self.format.is_some() {
                            manifest = super::flux::release(&name);
                        }
                    }
                    files.insert(path, manifest.to_string());
                }
                files.extend((app.has_rollout && self.format.is_none()).then(|| {
                    (
                        format!("{directory}/rollout.yaml"),
                        rollout(name, app).to_string(),
                    )
                }));
                files.extend(
                    (app.flaw == Some(Flaw::Syntax))
                        .then(|| (format!("{directory}/broken.yaml"), "kind: [".to_owned())),
                );
            }
        }
        files
    }
}

fn rollout(source: &str, app: &App) -> Value {
    // No fault may fail a healthy commit.
    let deadline = if app.flaw.is_some() { "10s" } else { "1h" };
    let spec = json!({"subscription": source, "progressDeadline": deadline, "waves": [{"count": 1}]});
    json!({"apiVersion": ROLLOUTS.api_version(), "kind": ROLLOUTS.kind, "metadata": {"name": source}, "spec": spec})
}
