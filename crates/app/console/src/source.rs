//! What pages read: watch caches of the hub and of members, which are started when a page needs them.

use std::sync::Arc;
use std::time::Duration;

use api::apps::{GLOBALIZATIONS, LOCALIZATIONS, SUBSCRIPTIONS};
use api::clusters::{MANAGED_CLUSTERS, REGISTRATION_REQUESTS};
use api::proxies::SOCKETS;
use api::rollouts::ROLLOUTS;
use clock::Env;
use commands::{Causes, Explanation, Hub, Lister, Objects, UnavailableItems};
use futures::future::BoxFuture;
use kubeio::{Bounds, Cache, CacheOptions, Client, ListOptions};
use machinery::{ApiError, ApiResource, Reason, meta};
use overview::{Snapshot, condition, text};
use runtime::Chain;
use search_api::PEDIA_CLUSTERS;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::found::Found;
use crate::recent::{Pace, Recent};

/// The longest that a load may take.
const DEADLINE: Duration = Duration::from_secs(20);
/// How long a page waits for a member. What comes later arrives as a live update.
const MEMBER_PATIENCE: Duration = Duration::from_millis(50);
const HUB_PATIENCE: Duration = DEADLINE.saturating_mul(2);
/// A watch outlives the permission that it was started with, and does not notice a server that is gone. So a list of one
/// object is repeated this often.
const RECHECK: Duration = Duration::from_secs(5);
/// For what cannot be watched.
const POLL: Duration = Duration::from_millis(250);
/// The bytes of one response of a member, and of all that is cached of members.
const MEMBER_BOUNDS: (usize, usize) = (16 << 20, 256 << 20);

/// `None` while it is being loaded.
pub(crate) type Loaded<T> = Option<Result<T, ApiError>>;

#[derive(Clone)]
enum Listing {
    Watched(Cache),
    Polled(Objects),
}

/// An API server: the hub's, or a member's behind it.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) client: Client,
    /// Empty for the hub.
    id: String,
}

pub(crate) struct Source {
    pub(crate) hub: Hub,
    pub(crate) env: Env,
    placement: placement::Config,
    lists: Recent<Result<Listing, ApiError>>,
    members: Recent<Result<Client, ApiError>>,
    values: Recent<Result<Value, ApiError>>,
    searches: Recent<Result<watch::Receiver<Found>, ApiError>>,
    causes: Recent<Causes>,
    explanations: Recent<Result<Arc<Explanation>, ApiError>>,
}

/// An error with its causes as the message, and the status code that the server gave.
pub(crate) fn api_error(error: &(dyn std::error::Error + 'static)) -> ApiError {
    let mut causes = std::iter::successors(Some(error), |it| it.source());
    let refusal = causes.find_map(|it| it.downcast_ref::<kubeio::Error>()?.api());
    let unavailable = || ApiError::new(Reason::ServiceUnavailable, "");
    ApiError {
        message: Chain(error).to_string(),
        ..refusal.cloned().unwrap_or_else(unavailable)
    }
}

async fn in_time<T>(load: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
    tokio::time::timeout(DEADLINE, load)
        .await
        .unwrap_or_else(|_| Err(timed_out()))
}

fn timed_out() -> ApiError {
    ApiError::new(
        Reason::Timeout,
        format!("no response within {}s", DEADLINE.as_secs()),
    )
}

/// Drops what no page shows. Of a Node that is nearly everything.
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
    let one = ListOptions {
        limit: 1,
        ..ListOptions::default()
    };
    client.list(&resource, namespace, &one).await.map_err(failed)?;
    let cache = match last {
        Some(Listing::Watched(cache)) if cache.is_ready() => cache,
        Some(_) | None => Cache::start(client, resource, options),
    };
    cache.ready().await;
    Ok(Listing::Watched(cache))
}

impl Source {
    /// Starts the caches of the overview, all at once: a page would fill them one after the other.
    pub(crate) fn start(hub: Hub, placement: placement::Config, env: Env) -> Arc<Self> {
        let source = Arc::new(Self {
            hub,
            env,
            placement,
            lists: Recent::default(),
            members: Recent::default(),
            values: Recent::default(),
            searches: Recent::default(),
            causes: Recent::default(),
            explanations: Recent::default(),
        });
        let overview = [
            MANAGED_CLUSTERS,
            REGISTRATION_REQUESTS,
            PEDIA_CLUSTERS,
            SUBSCRIPTIONS,
            ROLLOUTS,
            GLOBALIZATIONS,
            LOCALIZATIONS,
            SOCKETS,
        ];
        for resource in overview {
            let source = source.clone();
            tokio::spawn(async move { source.visible(&resource).await });
        }
        source
    }

    pub(crate) fn hub_server(&self) -> Server {
        Server {
            client: self.hub.client.clone(),
            id: String::new(),
        }
    }

    /// The API server of a ManagedCluster.
    pub(crate) async fn member(&self, cluster: &Value) -> Loaded<Server> {
        let (hub, namespace) = (self.hub.clone(), meta::namespace(cluster).to_owned());
        let id = text(&cluster["spec"]["clusterId"]).to_owned();
        let key = format!("{namespace}/{id}");
        let connect = async move {
            let client = commands::member_client(&hub, &namespace, &id).await;
            let (answer, whole) = MEMBER_BOUNDS;
            let bounds = Bounds {
                answer,
                whole,
                ..Bounds::default()
            };
            Ok(client.map_err(|error| api_error(&error))?.bounded(bounds))
        };
        let pace = Pace {
            every: RECHECK,
            patience: HUB_PATIENCE,
        };
        let client = self.members.get(key.clone(), pace, |_| in_time(connect)).await?;
        Some(client.map(|client| Server { client, id: key }))
    }

    pub(crate) async fn list(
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
        let every = if *resource == SOCKETS { POLL } else { RECHECK };
        let (client, resource, options) = (
            server.client.clone(),
            resource.clone(),
            CacheOptions { project, ..options },
        );
        let load = |last: Option<Result<Listing, _>>| {
            in_time(load_listing(client, resource, options, last.and_then(Result::ok)))
        };
        let listing = self.lists.get(key, server.pace(every), load).await?;
        Some(listing.map(|listing| match listing {
            Listing::Watched(cache) => cache.list(),
            Listing::Polled(objects) => objects,
        }))
    }

    /// All objects of a resource on the hub; none if they cannot be listed.
    pub(crate) async fn visible(&self, resource: &ApiResource) -> Objects {
        self.objects(resource, None, "").await.unwrap_or_default()
    }

    /// Something that `load` reads from a server, at most once in `every`.
    pub(crate) async fn poll<F>(
        &self,
        server: &Server,
        key: &str,
        every: Duration,
        load: impl FnOnce(Client) -> F,
    ) -> Loaded<Value>
    where
        F: Future<Output = Result<Value, ApiError>> + Send + 'static,
    {
        let load = |_| in_time(load(server.client.clone()));
        self.values
            .get(format!("{} {key}", server.id), server.pace(every), load)
            .await
    }

    /// The current results of a query, from the page that `token` names.
    pub(crate) async fn search(&self, query: &str, token: &str) -> Result<watch::Receiver<Found>, ApiError> {
        let load = |_| {
            in_time(Found::follow(
                self.hub.client.clone(),
                query.to_owned(),
                token.to_owned(),
            ))
        };
        let found = self
            .searches
            .get(format!("{token} {query}"), self.hub_server().pace(RECHECK), load)
            .await;
        found.unwrap_or_else(|| Err(timed_out()))
    }

    /// The snapshot of the fleet or of one Subscription, with the causes that are known by now.
    pub(crate) async fn snapshot(&self, subscription: Option<Arc<Value>>) -> Result<Snapshot, ApiError> {
        let key = subscription.as_deref().map_or("", meta::uid).to_owned();
        let snapshot = commands::read_snapshot(&self.hub, self, subscription, self.env.now()).await;
        let mut snapshot = snapshot.map_err(|error| api_error(&error))?;
        let pace = Pace {
            every: Duration::from_secs(2),
            patience: Duration::from_millis(20),
        };
        let inspect = |_| {
            let (hub, suspects) = (self.hub.clone(), UnavailableItems::from_snapshot(&snapshot));
            async move { suspects.inspect(&hub).await }
        };
        let causes = self.causes.get(key, pace, inspect).await;
        causes.unwrap_or_default().add_to(&mut snapshot);
        Ok(snapshot)
    }

    /// It may ask the members' predictors, so it is not computed for each rendering.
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
        let is_dynamic = subscription["spec"]["dividingScheduling"]["type"] == "Dynamic";
        let pace = Pace {
            every: if is_dynamic { RECHECK } else { POLL },
            patience: MEMBER_PATIENCE,
        };
        self.explanations
            .get(meta::uid(subscription).to_owned(), pace, |_| in_time(explain))
            .await
    }
}

impl Server {
    fn pace(&self, every: Duration) -> Pace {
        let patience = if self.id.is_empty() {
            HUB_PATIENCE
        } else {
            MEMBER_PATIENCE
        };
        Pace { every, patience }
    }
}

impl Lister for Source {
    fn objects<'a>(
        &'a self,
        resource: &'a ApiResource,
        namespace: Option<&'a str>,
        selector: &'a str,
    ) -> BoxFuture<'a, Result<Objects, kubeio::Error>> {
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
