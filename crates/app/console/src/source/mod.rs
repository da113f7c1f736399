//! What pages read for one identity: watch caches of the hub and of members, which are started when a page needs them.

mod logs;
mod shared;
mod sources;
mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use application::ErrorKind;
use application::explain::Explanation;
use clock::Env;
use distribution::status::FeedState;
use fleet_api::apps::{DividingType, GLOBALIZATIONS, LOCALIZATIONS, SUBSCRIPTIONS, Subscription};
use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster, REGISTRATION_REQUESTS};
use fleet_api::proxies::SOCKETS;
use fleet_api::rollouts::ROLLOUTS;
use fleet_client::{Hub, Lister, Objects};
use fleet_status::overview::{Snapshot, condition};
use fleet_status::{Causes, UnavailableItems};
use futures::future::BoxFuture;
use k8s_client::{Cache, CacheOptions, Client, ListOptions, ReadLimits};
use machinery::{ApiError, ApiResource, Reason, meta};
use runtime::Chain;
use search_api::PEDIA_CLUSTERS;
use serde_json::{Value, json};
use tokio::sync::watch;

pub(crate) use self::logs::{TAIL_LINES, Tails, without_colours};
pub use self::sources::HubAccess;
pub(crate) use self::sources::Sources;
pub(crate) use self::tree::Node;
use crate::pages::Found;
use crate::refresh_cache::{RefreshCache, RefreshPolicy};
use crate::search_results::SearchResults;

const LOAD_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a page waits for a member. Later results arrive as a live update.
const MEMBER_WAIT: Duration = Duration::from_millis(50);
const HUB_WAIT: Duration = LOAD_TIMEOUT.saturating_mul(2);
/// A watch outlives the permission it was started with and does not notice a dead server, so a one-object list is
/// repeated at this interval.
const RECHECK: Duration = Duration::from_secs(5);
/// How many times less often a signed-in user's data is reloaded, since there may be many of them.
const USER_SLOWDOWN: u32 = 3;
/// For data that cannot be watched.
const POLL: Duration = Duration::from_millis(250);
/// How long an unused watch cache is kept.
const WATCH_RETENTION: Duration = Duration::from_mins(3);
/// The byte limits for one member response and for all cached member data.
const MEMBER_LIMITS: (usize, usize) = (16 << 20, 256 << 20);

/// The hub's resources that stay cached as long as any page is in use.
const OVERVIEW: [ApiResource; 11] = [
    MANAGED_CLUSTERS,
    REGISTRATION_REQUESTS,
    PEDIA_CLUSTERS,
    SUBSCRIPTIONS,
    ROLLOUTS,
    GLOBALIZATIONS,
    LOCALIZATIONS,
    SOCKETS,
    fleet_api::teams::TEAMS,
    fleet_api::overrides::OVERRIDES,
    fleet_api::sources::SOURCES,
];

/// `None` while it is being loaded.
pub(crate) type Loaded<T> = Option<Result<T, ApiError>>;

/// The states of a Subscription's feeds in each cluster, by the resourceVersions of the objects that they come from.
pub(crate) type KnownStates = BTreeMap<String, Arc<[FeedState]>>;

#[derive(Clone)]
enum Listing {
    /// With the [views](Hub::views_in_use) that it was listed from.
    Watched(Cache, BTreeSet<String>),
    Polled(Objects),
}

/// An API server: the hub's, or a member's behind it.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) client: Client,
    /// Empty for the hub.
    id: String,
    is_member: bool,
}

pub(crate) struct Source {
    pub(crate) hub: Hub,
    pub(crate) env: Env,
    /// For a signed-in user, the console's own source, whose caches they share.
    console: Option<Arc<Source>>,
    placement: placement::Config,
    lists: RefreshCache<Result<Listing, ApiError>>,
    members: RefreshCache<Result<Client, ApiError>>,
    values: RefreshCache<Result<Value, ApiError>>,
    searches: RefreshCache<Result<watch::Receiver<SearchResults>, ApiError>>,
    found: RefreshCache<Result<Arc<Found>, ApiError>>,
    causes: RefreshCache<Causes>,
    trees: RefreshCache<Result<Arc<Vec<Node>>, ApiError>>,
    containers: RefreshCache<Arc<fleet_status::logs::Selection>>,
    tails: RefreshCache<Result<Arc<Tails>, ApiError>>,
    explanations: RefreshCache<Result<Arc<Explanation>, ApiError>>,
    states: RefreshCache<Arc<Mutex<KnownStates>>>,
}

/// Converts an error to one with the server's status code and the chain of causes as its message.
pub(crate) fn api_error(error: &(dyn std::error::Error + 'static)) -> ApiError {
    let mut causes = std::iter::successors(Some(error), |it| it.source());
    let status = causes.find_map(|it| it.downcast_ref::<k8s_client::Error>()?.api());
    let unavailable = || ApiError::new(Reason::ServiceUnavailable, "");
    ApiError {
        message: Chain(error).to_string(),
        ..status.cloned().unwrap_or_else(unavailable)
    }
}

/// Like [`api_error`], but keeps an operation's own refusals apart from outages.
pub(crate) fn command_error(error: impl Into<application::Error>) -> ApiError {
    use application::Error::Client;
    use fleet_client::Error::{Missing, UnknownCluster, Usage};
    let error = error.into();
    let kind = if matches!(error, Client(Usage(_))) {
        Some(ErrorKind::Usage)
    } else if matches!(error, Client(Missing(_) | UnknownCluster(_))) {
        Some(ErrorKind::Missing)
    } else {
        error.kind()
    };
    kind.map_or_else(|| api_error(&error), |kind| refusal(kind, error.to_string()))
}

/// Returns the error for a request that is refused, as opposed to an outage.
pub(crate) fn refusal(kind: ErrorKind, message: String) -> ApiError {
    let reason = match kind {
        ErrorKind::Usage => Reason::BadRequest,
        ErrorKind::Missing | ErrorKind::Failed => Reason::Conflict,
    };
    ApiError::new(reason, message)
}

async fn with_timeout<T>(load: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
    tokio::time::timeout(LOAD_TIMEOUT, load)
        .await
        .unwrap_or_else(|_| Err(timed_out()))
}

fn timed_out() -> ApiError {
    ApiError::new(
        Reason::Timeout,
        format!("no response within {}s", LOAD_TIMEOUT.as_secs()),
    )
}

/// Drops the fields that no page shows, which for a Node is nearly all of them.
fn project(mut object: Value) -> Value {
    meta::ensure_metadata(&mut object).remove("managedFields");
    if meta::kind(&object) == "Node" {
        let ready = condition(&object, "Ready");
        let ready = json!({"type": "Ready", "status": ready["status"], "lastTransitionTime": ready["lastTransitionTime"]});
        let check = json!({"type": "OfflineReady", "status": condition(&object, "OfflineReady")["status"]});
        return json!({"metadata": object["metadata"], "status": {"conditions": [ready, check]}});
    }
    object
}

async fn load_listing(
    hub: Hub,
    client: Client,
    resource: ApiResource,
    options: CacheOptions,
    last: Option<Listing>,
) -> Result<Listing, ApiError> {
    let (namespace, failed) = (options.namespace.as_deref(), |error| api_error(&error));
    if resource == SOCKETS {
        return client
            .objects(&resource, None, "")
            .await
            .map(Listing::Polled)
            .map_err(failed);
    }
    // Without the selector, which would make the server scan everything for one match.
    let probe = ListOptions {
        limit: 1,
        ..ListOptions::default()
    };
    client.list(&resource, namespace, &probe).await.map_err(failed)?;
    let views = hub.views_in_use().await;
    let cache = match last {
        Some(Listing::Watched(cache, earlier)) if cache.is_ready() && earlier == views => cache,
        Some(_) | None => Cache::start(client, resource, options),
    };
    cache.ready().await;
    Ok(Listing::Watched(cache, views))
}

impl Source {
    pub(crate) fn new(
        hub: Hub,
        console: Option<Arc<Self>>,
        placement: placement::Config,
        env: Env,
    ) -> Arc<Self> {
        Arc::new(Self {
            hub,
            env,
            console,
            placement,
            lists: RefreshCache::new(WATCH_RETENTION),
            members: RefreshCache::new(WATCH_RETENTION),
            values: RefreshCache::default(),
            searches: RefreshCache::default(),
            found: RefreshCache::default(),
            causes: RefreshCache::default(),
            trees: RefreshCache::default(),
            containers: RefreshCache::default(),
            tails: RefreshCache::default(),
            explanations: RefreshCache::default(),
            states: RefreshCache::default(),
        })
    }

    /// Starts the overview's caches concurrently, because a page would fill them sequentially.
    fn load_overview(self: &Arc<Self>) {
        for resource in OVERVIEW {
            let source = self.clone();
            tokio::spawn(async move { source.visible(&resource).await });
        }
    }

    pub(crate) fn hub_server(&self) -> Server {
        Server {
            client: self.hub.client.clone(),
            id: String::new(),
            is_member: false,
        }
    }

    pub(crate) async fn member(&self, cluster: &Value) -> Loaded<Server> {
        let (hub, namespace) = (self.hub.clone(), meta::namespace(cluster).to_owned());
        let id = ManagedCluster::view(cluster).spec().cluster_id().to_owned();
        let key = format!("{namespace}/{id}");
        let connect = async move {
            let client = fleet_client::member_client(&hub, &namespace, &id).await;
            let (response_bytes, total_bytes) = MEMBER_LIMITS;
            let read_limits = ReadLimits {
                response_bytes,
                total_bytes,
                ..ReadLimits::default()
            };
            Ok(client
                .map_err(|error| api_error(&error))?
                .with_read_limits(read_limits))
        };
        let policy = RefreshPolicy {
            interval: RECHECK,
            max_wait: HUB_WAIT,
        };
        let client = self
            .members
            .get(key.clone(), policy, |_| with_timeout(connect))
            .await?;
        Some(client.map(|client| Server {
            client,
            id: key,
            is_member: true,
        }))
    }

    fn interval(&self, base: Duration) -> Duration {
        if self.console.is_some() {
            base * USER_SLOWDOWN
        } else {
            base
        }
    }

    pub(crate) async fn list(
        &self,
        server: &Server,
        resource: &ApiResource,
        options: CacheOptions,
    ) -> Loaded<Objects> {
        let options = CacheOptions {
            omit: fleet_api::apps::available_details(resource),
            project,
            ..options
        };
        match &self.console {
            Some(console) if !server.is_member && shared::is_shared(resource) => {
                self.list_shared(console, resource, options).await
            }
            Some(_) | None => self.list_own(server, resource, options).await,
        }
    }

    async fn list_own(
        &self,
        server: &Server,
        resource: &ApiResource,
        options: CacheOptions,
    ) -> Loaded<Objects> {
        let path = resource.path(options.namespace.as_deref(), None);
        let key = format!(
            "{} {path} {} {}",
            server.id, options.label_selector, options.field_selector
        );
        if server.id.is_empty() && OVERVIEW.contains(resource) && key.trim() == resource.path(None, None) {
            self.lists.pin(&key);
        }
        let interval = match (*resource == SOCKETS, server.id.is_empty() || server.is_member) {
            (true, true) => POLL,
            (false, true) => self.interval(RECHECK),
            // The hub filters a whole list for each request to a Team's view.
            (true, false) => POLL * USER_SLOWDOWN,
            (false, false) => RECHECK * USER_SLOWDOWN,
        };
        let (client, resource) = (server.client.clone(), resource.clone());
        let load = |last: Option<Result<Listing, _>>| {
            with_timeout(load_listing(
                self.hub.clone(),
                client,
                resource,
                options,
                last.and_then(Result::ok),
            ))
        };
        let listing = self.lists.get(key, server.policy(interval), load).await?;
        Some(listing.map(|listing| match listing {
            Listing::Watched(cache, _) => cache.list(),
            Listing::Polled(objects) => objects,
        }))
    }

    /// All objects of a resource on the hub; none if they cannot be listed.
    pub(crate) async fn visible(&self, resource: &ApiResource) -> Objects {
        self.objects(resource, None, "").await.unwrap_or_default()
    }

    /// Returns the cached result of `load`, reloading it at most once per `interval`.
    pub(crate) async fn poll<F>(
        &self,
        server: &Server,
        key: &str,
        interval: Duration,
        load: impl FnOnce(Client) -> F,
    ) -> Loaded<Value>
    where
        F: Future<Output = Result<Value, ApiError>> + Send + 'static,
    {
        let load = |_| with_timeout(load(server.client.clone()));
        self.values
            .get(format!("{} {key}", server.id), server.policy(interval), load)
            .await
    }

    /// Like [`Source::poll`], for a result that a page should not wait for.
    pub(crate) async fn in_background(
        &self,
        key: String,
        interval: Duration,
        load: impl Future<Output = Result<Value, ApiError>> + Send + 'static,
    ) -> Loaded<Value> {
        let policy = RefreshPolicy {
            interval: self.interval(interval),
            max_wait: MEMBER_WAIT,
        };
        self.values.get(key, policy, |_| with_timeout(load)).await
    }

    /// Like [`Source::poll`], for the counts, changes or comparison of a query.
    pub(crate) async fn found(
        &self,
        key: String,
        interval: Duration,
        load: impl Future<Output = Result<Arc<Found>, ApiError>> + Send + 'static,
    ) -> Loaded<Arc<Found>> {
        let policy = self.hub_server().policy(interval);
        self.found.get(key, policy, |_| with_timeout(load)).await
    }

    /// The current results of a query, from the page that `token` names.
    pub(crate) async fn search(
        &self,
        query: &str,
        token: &str,
    ) -> Result<watch::Receiver<SearchResults>, ApiError> {
        let load = |_| {
            with_timeout(SearchResults::follow(
                self.hub.client.clone(),
                query.to_owned(),
                token.to_owned(),
            ))
        };
        let results = self
            .searches
            .get(
                format!("{token} {query}"),
                self.hub_server().policy(RECHECK),
                load,
            )
            .await;
        results.unwrap_or_else(|| Err(timed_out()))
    }

    /// Returns a snapshot of the fleet or of one Subscription, with the causes found so far.
    pub(crate) async fn snapshot(&self, subscription: Option<Arc<Value>>) -> Result<Snapshot, ApiError> {
        let key = subscription.as_deref().map_or("", meta::uid).to_owned();
        let snapshot = fleet_status::read_snapshot(&self.hub, self, subscription, self.env.now()).await;
        let mut snapshot = snapshot.map_err(|error| {
            if self.console.is_some() && matches!(error, fleet_client::Error::Missing(_)) {
                let message = "you have no role on this hub: ask to be added to a Team, or for a fleet role";
                return ApiError::new(Reason::Forbidden, message);
            }
            api_error(&error)
        })?;
        let policy = RefreshPolicy {
            interval: self.interval(Duration::from_secs(2)),
            max_wait: Duration::from_millis(20),
        };
        let inspect = |_| {
            let (hub, unavailable) = (self.hub.clone(), UnavailableItems::from_snapshot(&snapshot));
            async move { unavailable.inspect(&hub).await }
        };
        let causes = self.causes.get(key, policy, inspect).await;
        causes.unwrap_or_default().add_to(&mut snapshot);
        Ok(snapshot)
    }

    /// Kept while a Subscription's page is in use, because reading its clusters' reports is half of that page's work.
    pub(crate) async fn known_states(&self, subscription: &Value) -> Arc<Mutex<KnownStates>> {
        let (key, policy) = (
            meta::uid(subscription).to_owned(),
            self.hub_server().policy(RECHECK),
        );
        let kept = self
            .states
            .get(key, policy, |last| async move { last.unwrap_or_default() });
        kept.await.unwrap_or_default()
    }

    /// Cached, because it may query the members' predictors.
    pub(crate) async fn explanation(self: &Arc<Self>, subscription: &Arc<Value>) -> Loaded<Arc<Explanation>> {
        let (source, object) = (self.clone(), subscription.clone());
        let explain = async move {
            let explanation = Explanation::read(
                &source.hub,
                &*source,
                &object,
                &source.placement,
                source.env.now(),
            );
            explanation.await.map(Arc::new).map_err(|error| api_error(&error))
        };
        let is_dynamic = Subscription::view(subscription)
            .spec()
            .dividing_scheduling()
            .r#type()
            == DividingType::Dynamic;
        let policy = RefreshPolicy {
            interval: self.interval(if is_dynamic { RECHECK } else { POLL }),
            max_wait: MEMBER_WAIT,
        };
        self.explanations
            .get(meta::uid(subscription).to_owned(), policy, |_| {
                with_timeout(explain)
            })
            .await
    }
}

impl Server {
    fn policy(&self, interval: Duration) -> RefreshPolicy {
        let max_wait = if self.is_member { MEMBER_WAIT } else { HUB_WAIT };
        RefreshPolicy { interval, max_wait }
    }
}

impl Lister for Source {
    fn objects<'a>(
        &'a self,
        resource: &'a ApiResource,
        namespace: Option<&'a str>,
        selector: &'a str,
    ) -> BoxFuture<'a, Result<Objects, k8s_client::Error>> {
        Box::pin(async move {
            let options = CacheOptions {
                namespace: namespace.map(str::to_owned),
                ..CacheOptions::labels(selector)
            };
            let objects = self.list(&self.hub_server(), resource, options).await;
            Ok(objects.unwrap_or_else(|| Err(timed_out()))?)
        })
    }
}
