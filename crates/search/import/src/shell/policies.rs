//! The controller of ClusterImportPolicies.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use k8s_client::controller::{Controller, Handle, Next, Plan, Watch, controller_key, is_stale};
use k8s_client::{CacheOptions, Client, Error, ListOptions, ObjectKey, WatchOptions};
use machinery::{ApiResource, meta};
use runtime::Chain;
use search_api::{IMPORT_POLICIES, PolicySpec};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{CACHE_TTL, RETRY_DELAY, SharedState, WORKERS, plan_finalizer_removal};
use crate::policy::{self, FAILED_RECONCILE, Policy, qualified_name};
use crate::problem::{Condition, Problem, status_patch};

const FINALIZER: &str = "clusterpedia.io/cluster-import-policy-controller";
/// The pause between two evaluations of a policy, per source object. Each evaluation renders every source object, so
/// this bounds the CPU time spent on sources that change often.
const PAUSE_PER_SOURCE: Duration = Duration::from_millis(1);

struct PolicyController<'a> {
    state: &'a SharedState,
    handle: Handle,
    watches: Mutex<BTreeMap<ObjectKey, PolicyWatch>>,
}

/// The resources that a policy watches.
struct PolicyWatch {
    /// The source, then the references.
    resources: Vec<ApiResource>,
    source: Watch,
    checked_at: Instant,
    next_evaluation_at: Instant,
}

enum ReconcileOutcome {
    Invalid(Problem),
    Unreadable(Problem),
    /// Requeue after this delay without updating the status.
    Requeue(Duration),
    Reconciled {
        selected: usize,
        problems: Vec<Problem>,
        requeue_after: Duration,
    },
}

pub(super) async fn run(state: &SharedState) {
    let controller = Controller::new("import-policy", &state.context)
        .workers(WORKERS)
        .reconciles(&state.policies)
        .watches_changes(&state.lifecycles, |change| match (&change.old, &change.new) {
            // A policy may be waiting for the deleted lifecycle's name.
            (Some(_), None) => state
                .policies
                .list()
                .iter()
                .map(|it| ObjectKey::from_object(it))
                .collect(),
            (Some(old), Some(new))
                if old["spec"] == new["spec"] && meta::controller(old) == meta::controller(new) =>
            {
                Vec::new()
            }
            (_, _) => change
                .states()
                .filter_map(|it| controller_key(it, &IMPORT_POLICIES))
                .collect(),
        });
    let policies = PolicyController {
        state,
        handle: controller.handle(),
        watches: Mutex::default(),
    };
    controller.run(|key| policies.reconcile(key)).await;
}

impl PolicyController<'_> {
    async fn reconcile(&self, key: ObjectKey) -> Result<Plan, Error> {
        let cached = self.state.policies.get_key(&key);
        let Some(object) = cached.clone().filter(|it| !meta::is_deleting(it)) else {
            self.watches.locked().remove(&key);
            return Ok(plan_finalizer_removal(&IMPORT_POLICIES, cached, FINALIZER));
        };
        let outcome = match policy::validate(&object) {
            Ok(spec) => self.watch_and_apply(&key, &object, &spec).await?,
            Err(problems) => {
                ReconcileOutcome::Invalid(Problem::join(&problems).expect("an invalid policy has a problem"))
            }
        };
        let valid = |reconciling| -> Vec<Condition> {
            vec![("Validated", Ok("Success")), ("Reconciling", reconciling)]
        };
        let (conditions, status, requeue_after) = match outcome {
            ReconcileOutcome::Requeue(delay) => {
                return Ok(Plan {
                    actions: Vec::new(),
                    next: Next::RequeueAfter(delay),
                });
            }
            ReconcileOutcome::Invalid(problem) => {
                self.watches.locked().remove(&key);
                (vec![("Validated", Err(problem))], json!({}), RETRY_DELAY)
            }
            ReconcileOutcome::Unreadable(problem) => (valid(Err(problem)), json!({}), RETRY_DELAY),
            ReconcileOutcome::Reconciled {
                selected,
                problems,
                requeue_after,
            } => {
                let reconciling =
                    Problem::join(&problems).map_or(Ok("ReconcileSourceResourceAndLifecycle"), Err);
                (valid(reconciling), json!({"selected": selected}), requeue_after)
            }
        };
        let patch = status_patch(
            &IMPORT_POLICIES,
            &object,
            conditions,
            status,
            self.state.context.env().now(),
        );
        Ok(Plan {
            actions: Vec::from_iter(patch),
            next: Next::RequeueAfter(requeue_after),
        })
    }

    async fn watch_and_apply(
        &self,
        key: &ObjectKey,
        object: &Value,
        spec: &PolicySpec,
    ) -> Result<ReconcileOutcome, Error> {
        let source = &spec.source;
        let mut desired = vec![(&source.group, &source.resource, &source.versions)];
        desired.extend(
            spec.references
                .iter()
                .map(|it| (&it.target.group, &it.target.resource, &it.versions)),
        );
        let mut resources = Vec::new();
        for (index, (group, name, versions)) in desired.into_iter().enumerate() {
            match (
                self.state.resolve_resource(group, name, versions).await?,
                index.checked_sub(1),
            ) {
                (Ok(resource), _) => resources.push(resource),
                (Err(error), None) => {
                    let message = format!("spec.source: {error}");
                    return Ok(ReconcileOutcome::Invalid(Problem::new(
                        "FailedNegotiateSourceResource",
                        message,
                    )));
                }
                (Err(error), Some(index)) => {
                    let message = format!("spec.references[{index}]: {error}");
                    return Ok(ReconcileOutcome::Invalid(Problem::new(
                        "FailedNegotiateReferenceResource",
                        message,
                    )));
                }
            }
        }
        if let Err(problem) = self.ensure_watch(key, &resources).await {
            return Ok(ReconcileOutcome::Unreadable(problem));
        }
        let sources = match self.sources_if_due(key) {
            Ok(sources) => sources,
            Err(outcome) => return Ok(outcome),
        };
        let policy = Policy {
            object,
            spec,
            source: &resources[0],
            references: &resources[1..],
        };
        self.apply(&policy, &sources).await
    }

    /// Watches the source resource. First checks that every resource may be listed and watched, because an informer
    /// would fail silently.
    async fn ensure_watch(&self, key: &ObjectKey, resources: &[ApiResource]) -> Result<(), Problem> {
        let is_current = |it: &PolicyWatch| it.resources == resources && it.checked_at.elapsed() < CACHE_TTL;
        if self.watches.locked().get(key).is_some_and(is_current) {
            return Ok(());
        }
        for (index, resource) in resources.iter().enumerate() {
            if let Err(error) = probe_access(self.state.context.client(), resource).await {
                self.watches.locked().remove(key);
                let reason = if index == 0 {
                    "FailedListSourceResources"
                } else {
                    "FailedCheckResourceSync"
                };
                return Err(Problem::new(reason, missing_permission_message(resource, &error)));
            }
        }
        let mut watches = self.watches.locked();
        if let Some(watch) = watches.get_mut(key).filter(|it| it.resources == resources) {
            watch.checked_at = Instant::now();
            return Ok(());
        }
        let informer = self
            .state
            .context
            .informer(resources[0].clone(), CacheOptions::default());
        let owner = key.clone();
        let source = self
            .handle
            .watch(key.clone(), informer, move |_| vec![owner.clone()]);
        let now = Instant::now();
        watches.insert(
            key.clone(),
            PolicyWatch {
                resources: resources.to_vec(),
                source,
                checked_at: now,
                next_evaluation_at: now,
            },
        );
        Ok(())
    }

    /// Returns all source objects if the next evaluation is due.
    fn sources_if_due(&self, key: &ObjectKey) -> Result<Vec<Arc<Value>>, ReconcileOutcome> {
        let (mut watches, now) = (self.watches.locked(), Instant::now());
        let watch = watches
            .get_mut(key)
            .ok_or(ReconcileOutcome::Requeue(RETRY_DELAY))?;
        if !watch.source.informer().is_ready() {
            return Err(if now < watch.next_evaluation_at + RETRY_DELAY {
                ReconcileOutcome::Requeue(RETRY_DELAY)
            } else {
                ReconcileOutcome::Unreadable(Problem::new(
                    "WaitResourceSynced",
                    "the source objects are being listed",
                ))
            });
        }
        if now < watch.next_evaluation_at {
            return Err(ReconcileOutcome::Requeue(watch.next_evaluation_at - now));
        }
        let sources = watch.source.informer().list();
        watch.next_evaluation_at = now + PAUSE_PER_SOURCE * u32::try_from(sources.len()).unwrap_or(u32::MAX);
        Ok(sources)
    }

    async fn apply(&self, policy: &Policy<'_>, sources: &[Arc<Value>]) -> Result<ReconcileOutcome, Error> {
        let context = &self.state.context;
        let plan = policy::plan(
            policy,
            sources,
            &self.state.lifecycles.list(),
            context.env().now(),
        );
        let (selected, mut problems) = (plan.selected(), plan.problems());
        if !plan.writes.is_empty() {
            // A policy that is being deleted with `--cascade=orphan` must not adopt its lifecycles again.
            let live = context
                .client()
                .get(&IMPORT_POLICIES, None, meta::name(policy.object))
                .await?;
            let is_same =
                meta::uid(&live) == meta::uid(policy.object) && live["spec"] == policy.object["spec"];
            if meta::is_deleting(&live) || !is_same {
                return Ok(ReconcileOutcome::Requeue(RETRY_DELAY));
            }
        }
        let (mut stale, mut requeue_after) = (None, CACHE_TTL);
        for actions in plan.writes {
            if context.stop().is_cancelled() {
                return Ok(ReconcileOutcome::Requeue(RETRY_DELAY));
            }
            match context.execute(Plan::from_iter(actions)).await {
                Ok(_) => {}
                Err(error) if is_stale(&error) => stale = Some(error),
                Err(error) => {
                    problems.push(Problem::new(FAILED_RECONCILE, Chain(&error).to_string()));
                    requeue_after = RETRY_DELAY;
                }
            }
        }
        stale.map_or(
            Ok(ReconcileOutcome::Reconciled {
                selected,
                problems,
                requeue_after,
            }),
            Err,
        )
    }
}

async fn probe_access(client: &Client, resource: &ApiResource) -> Result<(), Error> {
    let page = client
        .list(
            resource,
            None,
            &ListOptions {
                limit: 1,
                ..ListOptions::default()
            },
        )
        .await?;
    let watch_options = WatchOptions {
        resource_version: page.resource_version,
        ..WatchOptions::default()
    };
    client.watch(resource, None, &watch_options).await.map(drop)
}

/// Formats the error for a missing permission, and includes the commands that grant it. The user name in those
/// commands is taken from the API server's error message.
fn missing_permission_message(resource: &ApiResource, error: &Error) -> String {
    let name = qualified_name(&resource.group, &resource.plural);
    let Some(api_error) = error.api().filter(|_| error.is_forbidden()) else {
        return format!("cannot list and watch {name}: {}", Chain(error));
    };
    let user = api_error
        .message
        .split_once("User \"")
        .and_then(|(_, rest)| rest.split_once('"'));
    let (user, role) = (
        user.map_or("USER", |(user, _)| user),
        format!("tombolo-import-{name}"),
    );
    format!(
        "missing permission to list and watch {name} in all namespaces; grant it with: \
         kubectl create clusterrole {role} --verb=list,watch --resource={name} && \
         kubectl create clusterrolebinding {role} --clusterrole={role} --user={user}"
    )
}
