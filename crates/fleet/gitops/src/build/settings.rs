//! The arguments of a build besides its commit.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};

use fleet_api::sources::{ChartMode, Source};
use helm::Helm;
use machinery::meta;
use serde_json::{Value, json};

use super::ReadSet;
use super::sops::{Keys, Plaintexts};
use crate::remotes::Remotes;

/// What decides which objects a commit yields.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Settings {
    /// The application's name and namespace on the hub.
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) path: Option<String>,
    pub(crate) default_namespace: Option<String>,
    pub(crate) remotes: Vec<String>,
    pub(crate) charts_as_objects: bool,
    /// The name of the Secret with the keys, which is empty if decryption needs none.
    pub(crate) decryption: Option<String>,
}

impl Settings {
    pub fn of(source: &Value) -> Self {
        let spec = Source::view(source).spec();
        Self {
            name: meta::name(source).to_owned(),
            namespace: meta::namespace(source).to_owned(),
            path: spec.path().map(str::to_owned),
            default_namespace: spec.default_namespace().map(str::to_owned),
            remotes: spec.remotes().iter().map(str::to_owned).collect(),
            charts_as_objects: spec.chart_mode() == ChartMode::Objects,
            decryption: spec
                .decryption()
                .is_present()
                .then(|| spec.decryption().secret_ref().name().to_owned()),
        }
    }

    /// Returns the directory, relative to the root.
    pub(crate) fn path(&self) -> &str {
        self.path.as_deref().unwrap_or_default().trim_matches('/')
    }

    pub(crate) fn default_namespace(&self) -> &str {
        self.default_namespace.as_ref().unwrap_or(&self.namespace)
    }

    /// Sources have stored these digests, so a new setting must change nothing while it is unset.
    pub(crate) fn digest(&self) -> String {
        // The pattern names every field, so that none is forgotten. An application's name never changes.
        let Self {
            name: _,
            namespace: _,
            path,
            default_namespace,
            remotes,
            charts_as_objects,
            decryption,
        } = self;
        let optional = [
            (!remotes.is_empty()).then(|| json!({"remotes": remotes})),
            charts_as_objects.then(|| json!({"chartMode": "objects"})),
            decryption.as_ref().map(|it| json!({"decryption": it})),
        ];
        let all = [json!(path), json!(default_namespace)]
            .into_iter()
            .chain(optional.into_iter().flatten());
        format!("{:016x}", clock::fnv1a(Value::from_iter(all).to_string().bytes()))
    }
}

/// What a build may use outside its commit. The default allows no remote.
#[derive(Clone, Default)]
pub struct Context {
    pub(crate) helm: Helm,
    pub(crate) remotes: Remotes,
    /// The ManagedClusters that the Source selects.
    pub(crate) clusters: Vec<Arc<Value>>,
    /// Without them, ciphertext is refused.
    pub(crate) keys: Option<Keys>,
    /// Those of the last build with these keys, so that a commit runs `sops` only for what it changes.
    pub(crate) plaintexts: Plaintexts,
    /// Counts the builds of a root that have ended.
    pub(crate) builds: Arc<AtomicUsize>,
    /// Receives what a build of a commit has read, if it fails permanently.
    pub(crate) refused_input: Arc<OnceLock<Arc<ReadSet>>>,
}
