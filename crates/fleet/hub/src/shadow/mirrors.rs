//! Keeps the [`Catalog`] in sync with the hub cluster's discovery and the CRD templates, and loads the kinds' schemas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use fleet_api::apps::MANIFESTS;
use fleet_api::apps::Manifest;
use fleet_api::kubernetes::CUSTOM_RESOURCE_DEFINITIONS;
use fleet_api::labels::{CONFIG_GROUP, CONFIG_KIND};
use futures::future::join_all;
use k8s_client::{Cache, CacheOptions, Client};
use kube_http::kinds::Kind;
use machinery::{ApiError, ApiResource, builtin, meta};
use runtime::CancellationToken;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::catalog::{self, Catalog, Mirror, Source};
use crate::proxy::Members;

const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The wait after a CRD changes, because the API server serves it a moment later.
const CRD_SERVING_DELAY: Duration = Duration::from_millis(500);

const CACHE_TIMEOUT: Duration = Duration::from_secs(5);

const MAX_KINDS: usize = 256;

/// Custom kinds by CRD name and version, with the UID and generation of the CRD or of its Manifest.
type Kinds = BTreeMap<(String, String), ((String, i64), Kind)>;

pub(crate) struct Mirrors {
    client: Client,
    reserved: String,
    catalog: watch::Sender<Arc<Catalog>>,
    /// The discovered kinds. Locked while the catalog is rebuilt, so that an older catalog never replaces a newer one.
    discovered: Mutex<Vec<Mirror>>,
    crds: Cache,
    /// The kinds that only newer member clusters serve.
    newer: Mutex<Vec<Mirror>>,
    /// Summaries of the Manifests of [`manifest_selectors`].
    manifests: [Cache; 2],
    kinds: Mutex<Kinds>,
    /// The group versions already logged as excluded.
    logged: Mutex<BTreeSet<String>>,
}

/// Selects the Manifests that may add a kind to the catalog: all but the known kinds of the most common groups.
fn manifest_selectors() -> [String; 2] {
    const COMMON: [&str; 4] = ["apps", "batch", "rbac.authorization.k8s.io", ""];
    let known = builtin::resources()
        .iter()
        .filter(|it| COMMON.contains(&it.group));
    let (groups, kinds) = (
        COMMON.join(","),
        Vec::from_iter(known.map(|it| it.kind)).join(","),
    );
    [
        format!("{CONFIG_GROUP} notin ({groups})"),
        format!("{CONFIG_GROUP} in ({groups}),{CONFIG_KIND} notin ({kinds})"),
    ]
}

impl Mirrors {
    pub(crate) fn start(
        client: Client,
        members: Arc<Members>,
        reserved: String,
        shutdown: CancellationToken,
    ) -> Arc<Self> {
        let crds = CacheOptions {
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
        let manifests = manifest_selectors().map(|label_selector| CacheOptions {
            label_selector,
            project: catalog::summary,
            ..CacheOptions::namespace(&reserved)
        });
        let mirrors = Arc::new(Self {
            client: client.clone(),
            reserved,
            catalog: watch::Sender::default(),
            discovered: Mutex::default(),
            crds: Cache::start(client.clone(), CUSTOM_RESOURCE_DEFINITIONS, crds),
            newer: Mutex::default(),
            manifests: manifests.map(|it| Cache::start(client.clone(), MANIFESTS, it)),
            kinds: Mutex::default(),
            logged: Mutex::default(),
        });
        let running = Arc::clone(&mirrors);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = running.watch_discovery() => {}
                _ = join_all(running.manifests.each_ref().map(|it| running.watch_templates(it))) => {}
                () = super::newer::kinds::watch(&members, |it| running.set_newer(it)) => {}
            }
        });
        mirrors
    }

    async fn watch_discovery(&self) {
        let mut changes = self.crds.subscribe();
        loop {
            let wait = if self.refresh().await {
                REFRESH_INTERVAL
            } else {
                RETRY_DELAY
            };
            if tokio::time::timeout(wait, changes.next()).await.is_ok() {
                tokio::time::sleep(CRD_SERVING_DELAY).await;
                while changes.try_next().is_some() {}
            }
        }
    }

    fn set_newer(&self, kinds: Vec<Mirror>) {
        *self.newer.locked() = kinds;
        self.rebuild(&self.discovered.locked());
    }

    async fn watch_templates(&self, manifests: &Cache) {
        // A rebuild visits all these Manifests, and a further one of a kind changes nothing.
        let (mut changes, mut kinds) = (manifests.subscribe(), BTreeSet::new());
        loop {
            let (first, mut is_due) = (changes.next().await, false);
            for change in std::iter::once(first).chain(std::iter::from_fn(|| changes.try_next())) {
                if change.new.is_none() || change.object()["definition"].is_object() {
                    kinds.clear();
                    is_due = true;
                } else if change.old.is_none() {
                    let mut kind = Value::clone(change.object());
                    kind["metadata"].take();
                    is_due |= kinds.insert(kind.to_string());
                }
            }
            if is_due {
                self.rebuild(&self.discovered.locked());
            }
        }
    }

    fn rebuild(&self, discovered: &[Mirror]) {
        let created = |name: &str| Some(meta::creation_timestamp(&*self.crds.get(None, name)?).to_owned());
        let served = [discovered, &self.newer.locked()].concat();
        let catalog = Catalog::build(
            &served,
            &self.manifests.each_ref().map(Cache::list).concat(),
            created,
        );
        self.catalog.send_replace(Arc::new(catalog));
    }

    /// Runs discovery and returns whether it succeeded.
    pub(crate) async fn refresh(&self) -> bool {
        let discovery = match self.client.discover().await {
            Ok(discovery) => discovery,
            Err(error) => {
                tracing::warn!(error = %runtime::Chain(&error), "API discovery failed");
                return false;
            }
        };
        let caches = join_all(self.manifests.iter().chain([&self.crds]).map(Cache::ready));
        let is_synced = tokio::time::timeout(CACHE_TIMEOUT, caches).await.is_ok();
        let (mut mirrors, excluded) = catalog::select(&discovery.resources);
        for group_version in excluded {
            if self.logged.locked().insert(group_version.clone()) {
                tracing::info!(
                    group_version,
                    "resources that cannot be created have no templates"
                );
            }
        }
        let mut discovered = self.discovered.locked();
        // A group whose server is unavailable keeps its last known kinds.
        mirrors.extend(
            discovered
                .drain(..)
                .filter(|it| discovery.failed.contains(&it.resource.api_version())),
        );
        *discovered = mirrors;
        self.rebuild(&discovered);
        is_synced
    }

    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.borrow())
    }

    /// Returns the catalog, loading it first if the hub has just started.
    pub(crate) async fn loaded(&self) -> Arc<Catalog> {
        if self
            .catalog()
            .find_in_group(&MANIFESTS.group, &MANIFESTS.plural)
            .is_none()
        {
            self.refresh().await;
        }
        self.catalog()
    }

    /// Waits until the catalog includes a CRD template or unknown kind that was just written, so that the kind is usable
    /// immediately.
    pub(crate) async fn wait_for_kind(&self, mirror: &Mirror, manifest: &Value) {
        let is_unknown = mirror.source == Source::Unknown;
        if !is_unknown && !catalog::is_crd(Manifest::view(manifest).template()) {
            return;
        }
        let mut catalogs = self.catalog.subscribe();
        let observed = catalogs.wait_for(|catalog| {
            if is_unknown {
                return catalog.find(&mirror.qualified_name()).is_some();
            }
            let known = catalog.crds.get(meta::name(manifest));
            known.is_some_and(|(uid, generation)| {
                uid == meta::uid(manifest) && *generation >= meta::generation(manifest)
            })
        });
        if tokio::time::timeout(CACHE_TIMEOUT, observed).await.is_err() {
            tracing::warn!(
                name = meta::name(manifest),
                "a template is stored, but its kind is not served yet"
            );
        }
    }

    /// Finds a kind by resource name, rerunning discovery once if it is unknown.
    pub(crate) async fn find(&self, name: &str) -> Option<Mirror> {
        if let Some(mirror) = self.catalog().find(name) {
            return Some(mirror.clone());
        }
        self.refresh().await;
        self.catalog().find(name).cloned()
    }

    /// Returns the schema and rules of a kind in one version, or `None` if they are unknown.
    ///
    /// # Errors
    /// Fails if the kind's CRD cannot be read.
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
        let latest = match &mirror.source {
            Source::Discovery => self.crds.get(None, &name).map(|it| revision(&it)),
            Source::Template(manifest) => self.catalog().crds.get(manifest).cloned(),
            Source::Member | Source::Orphaned | Source::Unknown | Source::PassThrough => return Ok(None),
        };
        let key = (name, version.to_owned());
        if let Some((known, kind)) = self.kinds.locked().get(&key)
            && latest.as_ref() == Some(known)
        {
            return Ok(Some(kind.clone()));
        }
        let fetched = match &mirror.source {
            Source::Template(manifest) => {
                self.client
                    .get_opt(&MANIFESTS, Some(&self.reserved), manifest)
                    .await
            }
            Source::Discovery | Source::Member | Source::Orphaned | Source::Unknown | Source::PassThrough => {
                self.client
                    .get_opt(&CUSTOM_RESOURCE_DEFINITIONS, None, &key.0)
                    .await
            }
        };
        let Some(object) = fetched.map_err(extension::to_api_error)? else {
            return Ok(None);
        };
        let kind = match object.get("template") {
            Some(template) => kind_of_template(template, version),
            None => Kind::custom(&object, version),
        };
        let mut kinds = self.kinds.locked();
        if kinds.len() >= MAX_KINDS {
            kinds.clear();
        }
        kinds.extend(kind.clone().map(|kind| (key, (revision(&object), kind))));
        Ok(kind)
    }

    /// Returns a kind's columns and scale for reads, which must not fail because its CRD is unavailable.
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

    /// Returns a string that changes whenever the kinds or their schemas do.
    pub(crate) fn fingerprint(&self) -> String {
        let catalog = self.catalog();
        let mut fingerprint = format!("{} {:?}", catalog.discovery(), catalog.crds);
        for crd in self.crds.list() {
            fingerprint.push(' ');
            fingerprint.push_str(meta::resource_version(&crd));
        }
        fingerprint
    }
}

/// Returns the kind that an API server would serve in `version` if it established this CRD template.
pub fn kind_of_template(template: &Value, version: &str) -> Option<Kind> {
    let mut crd = template.clone();
    if let Some(kind) = Kind::built_in(&CUSTOM_RESOURCE_DEFINITIONS) {
        crd = kind.defaulted(&crd);
    }
    let status = json!({"conditions": [{"type": "Established", "status": "True"}]});
    builtin_kinds::set_field(&mut crd, "status", status);
    Kind::custom(&crd, version)
}
