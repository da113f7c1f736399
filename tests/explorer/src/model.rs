//! The objects that a history delivers, and where it keeps them. Knows neither their manifests nor any cluster.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Namespace,
    Crd,
    ConfigMap,
    Secret,
    ServiceAccount,
    RoleBinding,
    Claim,
    Deployment,
    StatefulSet,
    ReplicaSet,
    Job,
    Pod,
    /// The custom kind of a history's CRD.
    Widget,
    /// A Secret in which Helm stores a revision, under the name of its release.
    Release,
}

impl Kind {
    /// The API group, kind and resource. The group of a widget depends on the history.
    pub(crate) fn names(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Namespace => ("", "Namespace", "namespaces"),
            Self::Crd => (
                "apiextensions.k8s.io",
                "CustomResourceDefinition",
                "customresourcedefinitions",
            ),
            Self::ConfigMap => ("", "ConfigMap", "configmaps"),
            Self::Secret | Self::Release => ("", "Secret", "secrets"),
            Self::ServiceAccount => ("", "ServiceAccount", "serviceaccounts"),
            Self::RoleBinding => ("rbac.authorization.k8s.io", "RoleBinding", "rolebindings"),
            Self::Claim => ("", "PersistentVolumeClaim", "persistentvolumeclaims"),
            Self::Deployment => ("apps", "Deployment", "deployments"),
            Self::StatefulSet => ("apps", "StatefulSet", "statefulsets"),
            Self::ReplicaSet => ("apps", "ReplicaSet", "replicasets"),
            Self::Job => ("batch", "Job", "jobs"),
            Self::Pod => ("", "Pod", "pods"),
            Self::Widget => ("", "Widget", "widgets"),
        }
    }
}

/// One of a history's two namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Namespace {
    /// Somebody else created it. It holds the releases.
    Existing,
    /// An application delivers it.
    Delivered,
}

/// Identifies an object within a history. A Namespace is in itself, and a CRD in [`Namespace::Existing`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) kind: Kind,
    pub(crate) namespace: Namespace,
    pub(crate) name: String,
}

impl Key {
    pub(crate) fn new(kind: Kind, namespace: Namespace, name: &str) -> Self {
        Self {
            kind,
            namespace,
            name: name.to_owned(),
        }
    }

    pub(crate) fn delivered_namespace() -> Self {
        Self::new(Kind::Namespace, Namespace::Delivered, "")
    }

    pub(crate) fn crd() -> Self {
        Self::new(Kind::Crd, Namespace::Existing, "")
    }

    /// The Namespace and the CRD whose deletion takes this object along.
    pub(crate) fn containers(&self) -> impl Iterator<Item = Self> {
        let is_inside = self.namespace == Namespace::Delivered && self.kind != Kind::Namespace;
        let namespace = is_inside.then(Self::delivered_namespace);
        namespace
            .into_iter()
            .chain((self.kind == Kind::Widget).then(Self::crd))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{:?} {}", self.kind, self.name).trim_end())
    }
}

/// An annotation that protects an object, and its value.
pub(crate) type Mark = (&'static str, &'static str);

pub(crate) const KEEP: Mark = ("apps.tombolo.io/keep", "true");

pub(crate) const MARKS: [Mark; 5] = [
    KEEP,
    ("helm.sh/resource-policy", "keep"),
    ("argocd.argoproj.io/sync-options", "Prune=false"),
    ("argocd.argoproj.io/sync-options", "Delete=false"),
    ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
];

/// An application: a Source, or a definition of a root.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum App {
    A,
    B,
    C,
    D,
}

pub(crate) const APPS: [App; 4] = [App::A, App::B, App::C, App::D];

/// An application's manifests, or one of its charts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) app: App,
    /// Each application begins with two of its own. A chart keeps its number and name when it moves to another.
    pub(crate) chart: Option<u8>,
}

impl Place {
    pub(crate) fn manifests(app: App) -> Self {
        Self { app, chart: None }
    }
}

impl fmt::Display for Place {
    /// `a` for manifests, and `a0` for a chart.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.chart {
            Some(chart) => write!(f, "{}{}", char::from(b'a' + chart / 2), chart % 2),
            None => write!(f, "{}", char::from(b'a' + self.app as u8)),
        }
    }
}

/// What is special about an object, beyond its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Variant {
    Plain,
    /// A StatefulSet with `whenDeleted: Delete`.
    DeletesClaims,
    Hook,
    /// A Job that fails, or a ConfigMap that the API server refuses.
    Failing,
    FailingHook,
}

/// An object in the repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Item {
    pub(crate) key: Key,
    pub(crate) place: Place,
    pub(crate) variant: Variant,
    pub(crate) mark: Option<Mark>,
    /// What its pod template refers to.
    pub(crate) uses: Vec<Key>,
    /// Whether an immutable field has its second value.
    pub(crate) is_edited: bool,
    /// How often a workload's content was edited.
    pub(crate) version: u8,
}

impl Item {
    pub(crate) fn new(key: Key, place: Place) -> Self {
        Self {
            key,
            place,
            variant: Variant::Plain,
            mark: None,
            uses: Vec::new(),
            is_edited: false,
            version: 0,
        }
    }

    pub(crate) fn is_workload(&self) -> bool {
        matches!(self.key.kind, Kind::Deployment | Kind::StatefulSet)
    }

    pub(crate) fn is_hook(&self) -> bool {
        matches!(self.variant, Variant::Hook | Variant::FailingHook)
    }
}

pub(crate) fn has(items: &[Item], key: &Key) -> bool {
    items.iter().any(|it| it.key == *key)
}

/// What defines the applications.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Format {
    #[default]
    Sources,
    Flux,
    ArgoCd,
}

/// What stays the same throughout a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) retention: bool,
    /// Each application has a Rollout, over all members.
    pub(crate) waves: bool,
    pub(crate) atomic: bool,
    /// Charts are patched, and a remediation takes the place of `atomic`.
    pub(crate) release_options: bool,
    pub(crate) recreate: bool,
    pub(crate) kustomize: bool,
    /// The chart whose HelmChart is annotated `keep`.
    pub(crate) marked_chart: Option<Place>,
    /// Whether a commit that fails may change several applications. It needs `waves`.
    pub(crate) refactors: bool,
    pub(crate) format: Format,
    /// The second wave of a root needs an approval.
    pub(crate) approval: bool,
    /// A label of the clusters selects one of two directories, which have no charts.
    pub(crate) directories: bool,
    /// The second member can be taken offline.
    pub(crate) outages: bool,
    /// Objects often move between releases, and somebody then rolls the earlier one back.
    pub(crate) rollbacks: bool,
}

impl Settings {
    pub(crate) fn has_root(&self) -> bool {
        self.format != Format::Sources
    }
}
