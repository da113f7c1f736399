//! Exports what `tombolo status` knows as Prometheus gauges, from the leader of the controllers. The entry type is
//! [`Exporter`].

mod gauges;

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use clock::{Env, MutexExt as _};
use fleet_api::install::Controller;
use fleet_api::kubernetes::{NAMESPACES, NODES, SECRETS};
use fleet_api::sources::SOURCES;
use fleet_client::{Hub, Lister, Objects};
use futures::future::BoxFuture;
use k8s_client::controller::Context;
use k8s_client::{Cache, CacheOptions, Client};
use machinery::ApiResource;
use machinery::meta;
use runtime::Chain;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::read;

const MIN_INTERVAL: Duration = Duration::from_secs(10);
const MAX_INTERVAL: Duration = Duration::from_mins(1);
/// The pause is this many times as long as a collection took, which bounds its share of a core.
const PAUSE_FACTOR: u32 = 100;

#[derive(Debug, Default)]
pub struct Exporter {
    /// The term of leadership owns the text, so the gauges end with it.
    latest: Mutex<Weak<Mutex<String>>>,
}

impl controllers::Extension for Exporter {
    fn lead(&self, context: &Context, informer: &dyn Fn(&ApiResource) -> Cache) -> BoxFuture<'static, ()> {
        let watches = [Controller::Deployer, Controller::Approver]
            .into_iter()
            .flat_map(|it| it.registration().watches);
        let secrets = |field_selector: String| {
            context.informer(
                SECRETS,
                CacheOptions {
                    field_selector,
                    project: gauges::expiries,
                    ..CacheOptions::default()
                },
            )
        };
        let collector = Collector {
            client: context.client().clone(),
            env: context.env().clone(),
            // Those two informers hold only some of their objects.
            informers: watches
                .filter(|it| ![SECRETS, NAMESPACES].contains(it))
                .map(|it| informer(&it))
                .collect(),
            credentials: [
                format!("metadata.name={}", fleet_api::names::CHILD_DEPLOYER_SECRET),
                "type=bootstrap.kubernetes.io/token".to_owned(),
            ]
            .map(secrets),
        };
        let text = Arc::default();
        *self.latest.locked() = Arc::downgrade(&text);
        Box::pin(collector.run(text))
    }

    fn metrics(&self) -> String {
        self.latest
            .locked()
            .upgrade()
            .map(|it| it.locked().clone())
            .unwrap_or_default()
    }
}

struct Collector {
    client: Client,
    env: Env,
    informers: Vec<Cache>,
    credentials: [Cache; 2],
}

impl Collector {
    async fn run(self, text: Arc<Mutex<String>>) {
        loop {
            let started = Instant::now();
            // After a failure the last values stay, and their timestamp tells their age.
            match timeout(MAX_INTERVAL, self.collect()).await {
                Ok(Ok(collected)) => *text.locked() = collected,
                Ok(Err(error)) => {
                    tracing::warn!(error = %Chain(&error), "cannot collect the fleet's metrics")
                }
                Err(_) => tracing::warn!("collecting the fleet's metrics timed out"),
            }
            sleep((started.elapsed() * PAUSE_FACTOR).clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
        }
    }

    async fn collect(&self) -> Result<String, fleet_client::Error> {
        let hub = Hub::from_client(self.client.clone()).in_all_namespaces();
        let mut snapshot = read::read_snapshot(&hub, self, None, self.env.now()).await?;
        snapshot.hub = read::hub_state(&self.client, Some("/apis/clusterpedia.io/v1beta1")).await;
        let nodes = self
            .client
            .objects(
                &NODES,
                None,
                &format!("{}=true", edge_api::keys::EDGE_WORKER_LABEL),
            )
            .await;
        snapshot
            .skipped
            .extend(nodes.is_err().then(|| "nodes".to_owned()));
        let credentials = Vec::from_iter(self.credentials.iter().flat_map(Cache::list));
        Ok(gauges::render(
            &snapshot,
            &credentials,
            &nodes.unwrap_or_default(),
        ))
    }
}

/// Keeps what the gauges read of a Source.
fn project_source(mut source: Value) -> Arc<Value> {
    let metadata = json!({"namespace": meta::namespace(&source), "name": meta::name(&source)});
    Arc::new(Value::from_iter([
        ("metadata", metadata),
        ("status", source["status"].take()),
    ]))
}

impl Lister for Collector {
    fn objects<'a>(
        &'a self,
        resource: &'a ApiResource,
        namespace: Option<&'a str>,
        selector: &'a str,
    ) -> BoxFuture<'a, Result<Objects, k8s_client::Error>> {
        match self
            .informers
            .iter()
            .find(|it| it.resource() == resource && it.is_ready())
        {
            Some(cache) if namespace.is_none() && selector.is_empty() => Box::pin(async { Ok(cache.list()) }),
            _ if *resource == SOURCES => Box::pin(async move {
                let options = k8s_client::ListOptions::labels(selector);
                Ok(self
                    .client
                    .list_mapped(resource, namespace, &options, project_source)
                    .await?
                    .0)
            }),
            _ => self.client.objects(resource, namespace, selector),
        }
    }
}
