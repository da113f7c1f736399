//! Runs the search API and its sync and import controllers in one process, in `up` or as an aggregated API server.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use catalog::{Catalog, StorageConfig};
use clock::Env;
use extension::delegated::{self, AggregatedServer};
use extension::{Registration, ServingCertManager};
use k8s_client::controller::{self, Manager};
use k8s_client::{Cache, CacheOptions, Client, ElectorConfig};
use kube_http::listen::{self, Limits};
use kube_http::pki::TlsOptions;
use kube_http::{GroupHandler, UserInfo};
use machinery::json::list;
use prometheus_client::registry::Registry;
use runtime::{CancellationToken, Chain, Supervisor};
use search_api::install::{self, API_SERVICE, NAME};
use search_api::{NAMESPACE, PEDIA_CLUSTERS, PediaCluster};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::applications::FleetApplications;
use crate::{ControlPlane, Error};

/// The file name of the SQLite database in a data directory.
const DATABASE: &str = "search.db";
/// The delay between two attempts to open the database.
const RETRY_PERIOD: Duration = Duration::from_secs(5);
/// How long the synchronization waits for simulated members.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(5);
/// kube-apiserver ends an aggregated request after 60 s unless it recognizes the URL as a watch.
const AGGREGATED_WATCH_LIMIT: Duration = Duration::from_secs(55);

/// The configuration of search.
#[derive(Debug, Clone, Default)]
pub struct SearchConfig {
    /// The configuration of the API and the synchronization.
    pub search: search::Config,
    /// The database; by default SQLite in the data directory.
    pub storage: Option<StorageConfig>,
    /// The file that `storage` was read from.
    pub storage_file: Option<PathBuf>,
    /// The parts that run elsewhere.
    pub without: Vec<SearchPart>,
    /// Whether members of the fleet are left out unless a policy imports them.
    pub skip_members: bool,
    /// The Lease of the synchronization, if replicas elect a leader.
    pub sync_election: Option<ElectorConfig>,
    /// The Lease of the import controllers.
    pub import_election: Option<ElectorConfig>,
    /// The settings of its own listener.
    pub tls: TlsOptions,
}

impl SearchConfig {
    fn storage(&self, data_dir: &Path) -> StorageConfig {
        let default = || StorageConfig::sqlite(data_dir.join(DATABASE));
        self.storage.clone().unwrap_or_else(default)
    }
}

/// A part of search that can run in a process of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchPart {
    /// The search API.
    Api,
    /// The synchronization.
    Sync,
    /// The import controllers.
    Import,
}

/// Search with its database open.
struct Search {
    config: SearchConfig,
    catalog: Arc<dyn Catalog>,
    client: Client,
    env: Env,
}

impl Search {
    async fn open(
        config: &SearchConfig,
        data_dir: &Path,
        client: &Client,
        env: &Env,
    ) -> Result<Self, catalog::Error> {
        let storage = config.storage(data_dir);
        let catalog = catalog::open(&storage, env.clone()).await?;
        let mut config = config.clone();
        config.search.storage_advice = storage.advice();
        config.search.applications = Some(Arc::new(FleetApplications::new(client.clone())));
        Ok(Self {
            config,
            catalog,
            client: client.clone(),
            env: env.clone(),
        })
    }

    fn api(&self, shutdown: &CancellationToken) -> Arc<dyn GroupHandler> {
        let reviews = Arc::new(hub::reviews(self.client.clone()));
        let (config, catalog, client) = (
            self.config.search.clone(),
            self.catalog.clone(),
            self.client.clone(),
        );
        Arc::new(search::Api::new(
            config,
            catalog,
            client,
            reviews,
            self.env.clone(),
            shutdown.clone(),
        ))
    }

    async fn run_controllers(
        self,
        metrics: kube_http::metrics::Metrics,
        queues: controller::Metrics,
        shutdown: CancellationToken,
    ) {
        let (config, sync_metrics) = (&self.config, search::sync::Metrics::default());
        metrics.register(|registry: &mut Registry| sync_metrics.register(registry));
        let manager = |election: &Option<ElectorConfig>| Manager {
            election: election.clone(),
            metrics: queues.clone(),
            ..Manager::new(self.client.clone(), self.env.clone(), NAME)
        };
        let syncing = async {
            if !config.without.contains(&SearchPart::Sync) {
                let run = |context| {
                    search::sync::run(
                        config.search.clone(),
                        self.catalog.clone(),
                        sync_metrics.clone(),
                        context,
                    )
                };
                manager(&config.sync_election).run(&shutdown, run).await;
            }
        };
        let importing = async {
            if !config.without.contains(&SearchPart::Import) {
                let settings = import::Config {
                    allow_unsafe_kubeconfigs: config.search.allow_unsafe_kubeconfigs,
                    import_members: !config.skip_members,
                };
                manager(&config.import_election)
                    .run(&shutdown, |context| import::run(settings, context))
                    .await;
            }
        };
        tokio::join!(syncing, importing);
    }
}

/// Returns the manifests that the embedded control plane needs for search.
pub(crate) fn manifests() -> Vec<Value> {
    [search_api::crds(), install::roles(), install::read_any_source()].concat()
}

/// Starts search on the embedded control plane. The fleet does not wait for a database that cannot be opened.
pub(crate) async fn start(
    plane: &ControlPlane,
    config: &SearchConfig,
    data_dir: &Path,
    env: &Env,
    queues: controller::Metrics,
    members_ready: CancellationToken,
    tasks: &mut Supervisor,
) {
    let client = Client::from_service(
        plane
            .server
            .client_service(UserInfo::service_account(NAMESPACE, NAME)),
    )
    .with_server(&plane.url);
    let (server, shutdown) = (plane.server.clone(), tasks.shutdown().clone());
    let (config, data_dir, env) = (config.clone(), data_dir.to_owned(), env.clone());
    let (attempted, first_attempt) = tokio::sync::oneshot::channel::<()>();
    let opened = Arc::<OnceLock<Weak<dyn Catalog>>>::default();
    let database = Arc::clone(&opened);
    server.metrics().add_scrape_hook(move |text| {
        let is_up = database
            .get()
            .and_then(Weak::upgrade)
            .is_some_and(|it| it.check_health().is_ok());
        let mut gauges = kube_http::metrics::Gauges::default();
        gauges.add(
            [
                "tombolo_search_database_up",
                "Whether the search database is usable",
            ],
            &[],
            u8::from(is_up),
        );
        text.push_str(&gauges.to_text());
    });
    tasks.spawn("search", async move {
        let mut attempted = Some(attempted);
        let opening = async {
            loop {
                match Search::open(&config, &data_dir, &client, &env).await {
                    Ok(search) => return search,
                    Err(error) => {
                        tracing::warn!(error = %Chain(&error), "cannot open the search database");
                        let reason = format!("{error}; {}", config.storage(&data_dir).advice());
                        server.add_group(Arc::new(search::Unavailable(reason)));
                    }
                }
                attempted = None;
                tokio::time::sleep(RETRY_PERIOD).await;
            }
        };
        if let Some(search) = shutdown.run_until_cancelled(opening).await {
            server.add_group(search.api(&shutdown));
            opened.get_or_init(|| Arc::downgrade(&search.catalog));
            drop(attempted);
            // A simulated member's address changes with each start, so wait for its agent to publish it.
            shutdown
                .run_until_cancelled(tokio::time::timeout(MEMBERS_TIMEOUT, members_ready.cancelled()))
                .await;
            search
                .run_controllers(server.metrics().clone(), queues, shutdown)
                .await;
        }
        Ok::<(), Error>(())
    });
    // Dropping the sender is the signal.
    first_attempt.await.ok();
}

/// Waits until the given number of members are synchronized.
pub(crate) async fn wait_for_members(admin: &Client, members: usize) {
    let clusters = Cache::start(admin.clone(), PEDIA_CLUSTERS, CacheOptions::default());
    let mut changes = clusters.subscribe();
    let is_synced = |cluster: &&Arc<Value>| {
        let cluster = PediaCluster::view(cluster);
        let mut conditions = cluster.status().conditions().iter();
        cluster.spec().managed_cluster().is_present()
            && conditions.any(|it| it["type"] == "ResourcesSynced" && it["status"] == "True")
    };
    while clusters.list().iter().filter(is_synced).count() < members {
        changes.next().await;
    }
}

/// Runs the demo's search, and describes the result.
pub(crate) async fn sample_query(admin: &Client) -> String {
    const QUERY: &str = "kind:pod image:nginx*";
    let parameters = k8s_client::query_string(&[("groups", "*"), ("onlyMetadata", "true"), ("q", QUERY)]);
    let path = format!("/apis/clusterpedia.io/v1beta1/collectionresources/any{parameters}");
    match admin.get_path(&path).await {
        Ok(found) => {
            let pods = list(&found["items"]);
            let cluster = |pod| machinery::meta::annotation(pod, "shadow.clusterpedia.io/cluster-name");
            let clusters: BTreeSet<_> = pods.iter().map(cluster).collect();
            format!(
                "search for {QUERY:?} finds {} pods in {} clusters",
                pods.len(),
                clusters.len()
            )
        }
        Err(error) => format!("search for {QUERY:?} failed: {}", Chain(&error)),
    }
}

/// Serves search as an aggregated API of a real cluster, with its controllers, until `shutdown`.
///
/// # Errors
/// Returns an [`Error`] if the database cannot be opened or no certificate can be issued.
pub async fn serve_search(
    mut config: SearchConfig,
    data_dir: &Path,
    client: Client,
    listener: TcpListener,
    env: Env,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    config.search.watch_limit = AGGREGATED_WATCH_LIMIT;
    let file = config.storage_file.clone();
    let read_file = move || std::fs::read(file.as_ref()?).ok();
    let loaded = read_file();
    let search = Search::open(&config, data_dir, &client, &env).await?;
    let has_api = !config.without.contains(&SearchPart::Api);
    let registration = Registration {
        namespace: config.search.namespace.clone(),
        service: NAME.to_owned(),
        secret: format!("{NAME}-serving"),
        labels: json!({"app": NAME}),
        webhook: None,
        api_services: Vec::from_iter(has_api.then(|| API_SERVICE.to_owned())),
        names: Vec::new(),
    };
    let pinned = registration.service_names();
    let starting = ServingCertManager::start(registration, client.clone(), env.clone());
    let Some(serving) = shutdown.run_until_cancelled(starting).await.transpose()? else {
        return Ok(());
    };
    let reviews = Arc::new(hub::reviews(client));
    let groups = Vec::from_iter(has_api.then(|| search.api(&shutdown)));
    let server = AggregatedServer::new(delegated::Config {
        groups,
        tokens: reviews.clone(),
        access: reviews,
        env,
    });
    let (catalog, is_writer) = (
        search.catalog.clone(),
        !config.without.contains(&SearchPart::Sync),
    );
    server
        .health()
        .add("database", kube_http::health::Kind::Ready, move || {
            let result = match catalog.check_health() {
                Err(catalog::Error::ReadOnly) if !is_writer => Ok(()),
                result => result.map_err(|error| error.to_string()),
            };
            Box::pin(std::future::ready(result))
        });
    // The kubelet then restarts the process with a rotated password, and a wrong edit stops no working replica.
    let catalog = search.catalog.clone();
    server
        .health()
        .add("storage-config", kube_http::health::Kind::Live, move || {
            let is_outdated = catalog.check_health().is_err() && read_file() != loaded;
            Box::pin(std::future::ready(if is_outdated {
                Err("the database fails, and --storage-config has changed".to_owned())
            } else {
                Ok(())
            }))
        });
    let queues = controller::Metrics::default();
    let metrics = queues.clone();
    server
        .metrics()
        .add_scrape_hook(move |text| text.push_str(&metrics.render()));
    server.metrics().set_tls(&config.tls);
    let listening = listen::serve(
        listener,
        config.tls.server_config(serving.certificate(), pinned, &[])?,
        server.clone(),
        Limits::default(),
        shutdown.clone(),
    );
    tokio::join!(
        listening,
        search.run_controllers(server.metrics().clone(), queues, shutdown.clone()),
        shutdown.run_until_cancelled(serving.run(server.clone())),
    );
    Ok(())
}
