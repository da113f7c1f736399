//! Keeps the [`Catalog`] current with the parent's discovery and the CRD templates, and loads the kinds' schemas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::apps::MANIFESTS;
use api::kubernetes::CUSTOM_RESOURCE_DEFINITIONS;
use api::labels::CONFIG_GROUP;
use kubeio::{Cache, CacheOptions, Client};
use machinery::{ApiError, ApiResource, meta};
use rest::kinds::Kind;
use runtime::CancellationToken;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::catalog::{self, Catalog, Mirror, Source};

/// Between two reads of the parent's discovery when nothing happens.
const REFRESH: Duration = Duration::from_secs(60);

/// After a read failed.
const RETRY: Duration = Duration::from_secs(2);

/// After a CRD changed: the parent serves it a moment later.
const SETTLE: Duration = Duration::from_millis(500);

/// How long a request waits for a cache to catch up.
const CACHE_DEADLINE: Duration = Duration::from_secs(5);

/// Custom kinds whose schemas are kept; others are read again when they are asked for.
const MAX_KINDS: usize = 256;

/// Custom kinds by CRD name and version, with the UID and generation of the CRD or of its Manifest.
type Kinds = BTreeMap<(String, String), ((String, i64), Kind)>;

/// The kinds that are served.
pub(crate) struct Mirrors {
    client: Client,
    /// The namespace of the Manifests.
    reserved: String,
    catalog: watch::Sender<Arc<Catalog>>,
    /// The parent's kinds. Locked while the catalog is rebuilt, so that an older one never replaces a newer.
    parent: Mutex<Vec<Mirror>>,
    /// The metadata of the parent's CRDs.
    definitions: Cache,
    /// Summaries of the Manifests that may be of custom kinds, or define one.
    manifests: Cache,
    kinds: Mutex<Kinds>,
    /// What was logged as left out.
    logged: Mutex<BTreeSet<String>>,
}

impl Mirrors {
    /// Follows the parent until `shutdown`.
    pub(crate) fn start(client: Client, reserved: String, shutdown: CancellationToken) -> Arc<Self> {
        let definitions = CacheOptions {
            project: |object: Value| {
                let fields = [
                    "name",
                    "uid",
                    "generation",
                    "resourceVersion",
                    "creationTimestamp",
                ];
                let metadata = fields.map(|field| (field, object["metadata"][field].clone()));
                json!({"metadata": Value::from_iter(metadata)})
            },
            ..CacheOptions::default()
        };
        let manifests = CacheOptions {
            label_selector: format!(
                "{CONFIG_GROUP} notin (apps,batch,rbac.authorization.k8s.io),{CONFIG_GROUP}!="
            ),
            project: catalog::summary,
            ..CacheOptions::namespace(&reserved)
        };
        let mirrors = Arc::new(Self {
            client: client.clone(),
            reserved,
            catalog: watch::Sender::default(),
            parent: Mutex::default(),
            definitions: Cache::start(client.clone(), CUSTOM_RESOURCE_DEFINITIONS, definitions),
            manifests: Cache::start(client, MANIFESTS, manifests),
            kinds: Mutex::default(),
            logged: Mutex::default(),
        });
        let running = Arc::clone(&mirrors);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = running.follow_parent() => {}
                () = running.follow_templates() => {}
            }
        });
        mirrors
    }

    async fn follow_parent(&self) {
        let mut changes = self.definitions.subscribe();
        loop {
            let wait = if self.refresh().await { REFRESH } else { RETRY };
            if tokio::time::timeout(wait, changes.next()).await.is_ok() {
                tokio::time::sleep(SETTLE).await;
                while changes.try_next().is_some() {}
            }
        }
    }

    async fn follow_templates(&self) {
        let mut changes = self.manifests.subscribe();
        loop {
            let change = changes.next().await;
            if change.old.is_none() || change.new.is_none() || change.object()["definition"].is_object() {
                while changes.try_next().is_some() {}
                self.rebuild(&lock(&self.parent));
            }
        }
    }

    fn rebuild(&self, parent: &[Mirror]) {
        let created =
            |name: &str| Some(meta::creation_timestamp(&*self.definitions.get(None, name)?).to_owned());
        let catalog = Catalog::build(parent, &self.manifests.list(), created);
        self.catalog.send_replace(Arc::new(catalog));
    }

    /// Reads the parent's discovery; says whether it could.
    pub(crate) async fn refresh(&self) -> bool {
        let discovery = match self.client.discover().await {
            Ok(discovery) => discovery,
            Err(error) => {
                tracing::warn!(error = %runtime::Chain(&error), "API discovery failed");
                return false;
            }
        };
        let caches = futures::future::join(self.definitions.ready(), self.manifests.ready());
        let is_synced = tokio::time::timeout(CACHE_DEADLINE, caches).await.is_ok();
        let (mut mirrors, left_out) = catalog::select(&discovery.resources);
        for group_version in left_out {
            if lock(&self.logged).insert(group_version.clone()) {
                tracing::info!(
                    group_version,
                    "resources that cannot be created have no templates"
                );
            }
        }
        let mut parent = lock(&self.parent);
        // A group whose server is away keeps what was known of it.
        mirrors.extend(
            parent
                .drain(..)
                .filter(|it| discovery.failed.contains(&it.resource.api_version())),
        );
        *parent = mirrors;
        self.rebuild(&parent);
        is_synced
    }

    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.borrow())
    }

    /// The catalog, which is read first if the hub has only just started.
    pub(crate) async fn loaded(&self) -> Arc<Catalog> {
        if self
            .catalog()
            .serving(&MANIFESTS.group, &MANIFESTS.plural)
            .is_none()
        {
            self.refresh().await;
        }
        self.catalog()
    }

    /// Waits until the catalog has a CRD template that was just written, so that its kind is usable at once.
    pub(crate) async fn observe(&self, manifest: &Value) {
        if !catalog::is_definition(&manifest["template"]) {
            return;
        }
        let mut catalogs = self.catalog.subscribe();
        let seen = catalogs.wait_for(|catalog| {
            let known = catalog.definitions.get(meta::name(manifest));
            known.is_some_and(|(uid, generation)| {
                uid == meta::uid(manifest) && *generation >= meta::generation(manifest)
            })
        });
        if tokio::time::timeout(CACHE_DEADLINE, seen).await.is_err() {
            tracing::warn!(
                name = meta::name(manifest),
                "a CRD template is stored but not served yet"
            );
        }
    }

    /// A kind by its resource name; asks the parent once more if it is not known.
    pub(crate) async fn find(&self, name: &str) -> Option<Mirror> {
        if let Some(mirror) = self.catalog().find(name) {
            return Some(mirror.clone());
        }
        self.refresh().await;
        self.catalog().find(name).cloned()
    }

    /// The schema and rules of a kind in one version; `None` if they are not known here.
    ///
    /// # Errors
    /// If its CRD cannot be read.
    pub(crate) async fn kind(&self, mirror: &Mirror, version: &str) -> Result<Option<Kind>, ApiError> {
        let resource = ApiResource {
            version: version.to_owned().into(),
            ..mirror.resource.clone()
        };
        if let Some(kind) = Kind::built_in(&resource) {
            return Ok(Some(kind));
        }
        let name = mirror.qualified_name();
        let revision = |object: &Value| (meta::uid(object).to_owned(), meta::generation(object));
        let newest = match &mirror.source {
            Source::Parent => self.definitions.get(None, &name).map(|it| revision(&it)),
            Source::Template(manifest) => self.catalog().definitions.get(manifest).cloned(),
            Source::Orphaned | Source::Hub => return Ok(None),
        };
        let key = (name, version.to_owned());
        if let Some((known, kind)) = lock(&self.kinds).get(&key)
            && newest.as_ref() == Some(known)
        {
            return Ok(Some(kind.clone()));
        }
        let read = match &mirror.source {
            Source::Template(manifest) => {
                self.client
                    .get_opt(&MANIFESTS, Some(&self.reserved), manifest)
                    .await
            }
            Source::Parent | Source::Orphaned | Source::Hub => {
                self.client
                    .get_opt(&CUSTOM_RESOURCE_DEFINITIONS, None, &key.0)
                    .await
            }
        };
        let Some(object) = read.map_err(extension::from_parent)? else {
            return Ok(None);
        };
        let kind = match object.get("template") {
            Some(template) => kind_of_template(template, version),
            None => Kind::custom(&object, version),
        };
        let mut kinds = lock(&self.kinds);
        if kinds.len() >= MAX_KINDS {
            kinds.clear();
        }
        kinds.extend(kind.clone().map(|kind| (key, (revision(&object), kind))));
        Ok(kind)
    }

    /// The columns and scale of a kind, for reads: they do not fail for want of its CRD.
    pub(crate) async fn kind_or_plain(&self, mirror: &Mirror, version: &str) -> Kind {
        let kind = self.kind(mirror, version).await.unwrap_or_else(|error| {
            tracing::debug!(name = mirror.qualified_name(), %error, "failed to read a CRD");
            None
        });
        kind.unwrap_or_else(|| {
            Kind::plain(&ApiResource {
                version: version.to_owned().into(),
                ..mirror.resource.clone()
            })
        })
    }

    /// A text that changes with the kinds and their schemas.
    pub(crate) fn state(&self) -> String {
        let catalog = self.catalog();
        let mut state = format!("{} {:?}", catalog.discovery(), catalog.definitions);
        for definition in self.definitions.list() {
            state.push(' ');
            state.push_str(meta::resource_version(&definition));
        }
        state
    }
}

/// What an API server would serve in a version, had it established this CRD template.
pub fn kind_of_template(template: &Value, version: &str) -> Option<Kind> {
    let mut definition = template.clone();
    if let Some(kind) = Kind::built_in(&CUSTOM_RESOURCE_DEFINITIONS) {
        definition = kind.defaulted(&definition);
    }
    let status = json!({"conditions": [{"type": "Established", "status": "True"}]});
    strategy::set_field(&mut definition, "status", status);
    Kind::custom(&definition, version)
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
