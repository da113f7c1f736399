//! The control loop: watch, plan, apply.

use std::collections::BTreeMap;
use std::time::Duration;

use clock::Env;
use futures::StreamExt;
use futures::future::{join_all, select_all};
use k8s_client::{Cache, CacheOptions, Changes, Client, DeleteOptions, ObjectKey, Patch};
use machinery::ApiResource;
use runtime::CancellationToken;
use serde_json::json;

use crate::NodeSpec;
use crate::action::Action;
use crate::plan::plan;
use crate::snapshot::{
    CLAIMS, DAEMON_SETS, DEPLOYMENTS, DISRUPTION_BUDGETS, JOBS, NODES, PODS, REPLICA_SETS, STATEFUL_SETS,
    Snapshot,
};

/// The maximum number of concurrent writes.
const CONCURRENT_WRITES: usize = 16;
/// The retry delay after a failed write.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How long to wait for a created pod to appear in the cache. One that is deleted immediately never does.
const EXPECTATION_TIMEOUT: Duration = Duration::from_secs(5);
/// A pass visits every object, so a large cluster collects changes between two.
const PAUSE_PER_100_OBJECTS: Duration = Duration::from_millis(40);
/// The resync interval when there are no events.
const RESYNC_PERIOD: Duration = Duration::from_secs(300);

/// A simulated cluster.
#[derive(Debug, Clone)]
pub struct Config {
    pub nodes: Vec<NodeSpec>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Two nodes have the same name.
    #[error("two nodes are named {0:?}")]
    DuplicateNode(String),
}

struct Caches {
    by_plural: BTreeMap<&'static str, Cache>,
}

impl Caches {
    fn start(client: &Client) -> Self {
        let resources: [&'static ApiResource; 9] = [
            &NODES,
            &PODS,
            &CLAIMS,
            &DEPLOYMENTS,
            &REPLICA_SETS,
            &STATEFUL_SETS,
            &DAEMON_SETS,
            &JOBS,
            &DISRUPTION_BUDGETS,
        ];
        let start = |resource: &'static ApiResource| {
            (
                &*resource.plural,
                Cache::start(client.clone(), resource.clone(), CacheOptions::default()),
            )
        };
        Self {
            by_plural: resources.into_iter().map(start).collect(),
        }
    }

    fn snapshot(&self) -> Snapshot {
        let list = |resource: &ApiResource| self.by_plural[&*resource.plural].list();
        Snapshot {
            nodes: list(&NODES),
            pods: list(&PODS),
            claims: list(&CLAIMS),
            deployments: list(&DEPLOYMENTS),
            replica_sets: list(&REPLICA_SETS),
            stateful_sets: list(&STATEFUL_SETS),
            daemon_sets: list(&DAEMON_SETS),
            jobs: list(&JOBS),
            budgets: list(&DISRUPTION_BUDGETS),
        }
    }

    async fn wait_for_change(changes: &mut [Changes]) {
        select_all(changes.iter_mut().map(|changes| Box::pin(changes.next()))).await;
        for changes in changes {
            while changes.try_next().is_some() {}
        }
    }
}

/// Runs a cluster's nodes and workloads until the token is cancelled.
///
/// # Errors
/// [`Error`] for an invalid configuration.
pub async fn run(config: Config, client: Client, env: Env, shutdown: CancellationToken) -> Result<(), Error> {
    let mut names: Vec<&str> = config.nodes.iter().map(|node| node.name.as_str()).collect();
    names.sort_unstable();
    if let Some(duplicate) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(Error::DuplicateNode(duplicate[0].to_owned()));
    }
    let caches = Caches::start(&client);
    tokio::select! {
        biased;
        () = shutdown.cancelled() => return Ok(()),
        _ = join_all(caches.by_plural.values().map(Cache::ready)) => {}
    }
    let mut changes: Vec<Changes> = caches.by_plural.values().map(Cache::subscribe).collect();
    let mut name_seed = env.random_u64();
    // Created pods that are not in the cache yet. While there are any, the seed is kept, so that replanning creates no
    // duplicates.
    let mut expected_pods: Vec<ObjectKey> = Vec::new();
    let mut expectation_deadline = env.now();
    loop {
        expected_pods.retain(|pod| caches.by_plural[&*PODS.plural].get_key(pod).is_none());
        if expected_pods.is_empty() || env.now() > expectation_deadline {
            expected_pods.clear();
            name_seed = env.random_u64();
        }
        let snapshot = caches.snapshot();
        let (plan, pause) = (
            plan(&config.nodes, &snapshot, env.now(), name_seed),
            PAUSE_PER_100_OBJECTS * (snapshot.size() / 100) as u32,
        );
        drop(snapshot);
        let created = plan.actions.iter().filter_map(Action::created_pod);
        let created: Vec<ObjectKey> = created.collect();
        let needs_retry = apply_all(&client, &caches, plan.actions).await;
        if !created.is_empty() {
            expectation_deadline = env.now() + EXPECTATION_TIMEOUT;
            expected_pods.extend(created);
        }
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        let until_due = plan.wake_at.map_or(RESYNC_PERIOD, |due| {
            Duration::try_from(due.duration_since(env.now())).unwrap_or(Duration::from_millis(1))
        });
        let delay = if needs_retry {
            until_due.min(RETRY_AFTER)
        } else {
            until_due
        };
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return Ok(()),
            () = Caches::wait_for_change(&mut changes) => {}
            () = tokio::time::sleep(delay) => {}
        }
    }
}

/// Applies the planned actions. Returns whether any failed in a way that needs a timed retry.
async fn apply_all(client: &Client, caches: &Caches, actions: Vec<Action>) -> bool {
    let outcomes = futures::stream::iter(actions.into_iter().map(|action| apply(client, caches, action)))
        .buffered(CONCURRENT_WRITES)
        .collect::<Vec<bool>>()
        .await;
    outcomes.into_iter().any(|needs_retry| needs_retry)
}

/// Applies one action. Returns whether it needs a timed retry.
async fn apply(client: &Client, caches: &Caches, action: Action) -> bool {
    let outcome = match &action {
        Action::Create {
            resource,
            namespace,
            object,
        } => client
            .create(resource, namespace.as_deref(), object)
            .await
            .map(|created| Some((*resource, created))),
        Action::Patch {
            resource,
            namespace,
            name,
            subresource,
            patch,
        } => client
            .patch(
                resource,
                namespace.as_deref(),
                name,
                *subresource,
                Patch::Merge,
                patch,
            )
            .await
            .map(|patched| Some((*resource, patched))),
        Action::Bind {
            namespace,
            name,
            node,
        } => {
            let binding = json!({
                "apiVersion": "v1", "kind": "Binding", "metadata": {"name": name, "namespace": namespace},
                "target": {"apiVersion": "v1", "kind": "Node", "name": node},
            });
            client
                .create_subresource(&PODS, Some(namespace), name, "binding", &binding)
                .await
                .map(|_| None)
        }
        Action::Delete {
            resource,
            namespace,
            name,
            uid,
            immediate,
        } => {
            let options = DeleteOptions {
                uid: Some(uid.clone()),
                grace_period_seconds: immediate.then_some(0),
                ..DeleteOptions::background()
            };
            client
                .delete(resource, Some(namespace), name, &options)
                .await
                .map(|()| None)
        }
    };
    match outcome {
        Ok(Some((resource, object))) => {
            caches.by_plural[&*resource.plural].put(object);
            false
        }
        Ok(None) => false,
        // The snapshot was stale; a watch event will trigger another pass.
        Err(error) if error.is_already_exists() || error.is_conflict() || error.is_not_found() => {
            tracing::debug!(?action, %error, "the write was planned from a stale snapshot");
            false
        }
        // Deleting a namespace removes pods before their owners, which then try to create new ones.
        Err(error) if is_namespace_terminating(&error) => {
            tracing::debug!(?action, %error, "the namespace is terminating");
            true
        }
        Err(error) => {
            tracing::warn!(?action, %error, "a simulated cluster's write failed");
            true
        }
    }
}

fn is_namespace_terminating(error: &k8s_client::Error) -> bool {
    let mut causes = error.api().into_iter().flat_map(|error| &error.causes);
    causes.any(|cause| cause.reason == "NamespaceTerminating")
}
