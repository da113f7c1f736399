//! Reconciles a Description in `Deploy` mode.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::{annotations, finalizers, reasons, teams};
use futures::StreamExt;
use futures::future::BoxFuture;
use k8s_client::{ObjectKey, Outcome};
use machinery::{ApiResource, Gvk, meta};
use serde_json::Value;
use tokio::time::Instant;

use super::{Deployer, POLL_PERIOD, RESYNC_PERIOD};
use crate::apply::{DescriptionExists, Reconciled};
use crate::desired::Desired;
use crate::drift::Record;
use crate::order::Stage;
use crate::outcome::{self, ObjectState, Observed, Problem, Progress};
use crate::plan::{self, DesiredEntry, ObjectId};
use crate::{fields, finished, namespaces, team};

/// The number of a Description's objects that are applied concurrently.
const CONCURRENCY: usize = 8;

/// The results of one pass over the desired objects.
#[derive(Default)]
struct Pass {
    states: BTreeMap<ObjectId, ObjectState>,
    problems: Vec<Problem>,
    warnings: Vec<String>,
    /// The objects that have not appeared in their watches yet.
    unwatched: Vec<ObjectId>,
}

impl Deployer {
    /// Applies the desired objects, prunes the others and reports the status.
    pub(super) async fn deploy(
        &self,
        key: &ObjectKey,
        description: &Value,
    ) -> Result<Outcome, k8s_client::Error> {
        if !meta::has_finalizer(description, finalizers::APP) {
            // The resulting watch event requeues the Description.
            self.set_finalizer(key, description, true).await?;
            return Ok(Outcome::Done);
        }
        let (entries, mut problems) = plan::entries(description);
        let mut desired_ids = plan::ids(&entries);
        let desired_objects = self.resolve_entries(key, entries, &mut problems).await?;
        for problem in &problems {
            self.warn(description, reasons::FAILED_MARSHALING_RESOURCE, problem);
        }
        let started = Instant::now();
        let candidates = self.removal_candidates(key, description).await?;
        let held = candidates.held;
        let leftovers = plan::leftovers(description, candidates.ids.iter().cloned(), &desired_ids);
        self.record_before_apply(key, description, &desired_ids, &leftovers)
            .await?;
        let mut pass = self.apply_all(key, description, &desired_objects, &[]).await;
        let yielding = self.yielding_owners(key, description, &pass.problems).await;
        if !yielding.is_empty() {
            pass = self
                .apply_all(key, description, &desired_objects, &yielding)
                .await;
        }
        // A template with a mistake in its scope, group or kind must not delete its object.
        let is_misnamed = |id: &ObjectId| {
            pass.problems.iter().any(|it| matches!(it, Problem::WrongScope(other) if other.is(&id.kind.group, &id.kind.kind) && other.key.name == id.key.name)
|| matches!(it, Problem::NoSuchKind(other) if other.key == id.key && (other.kind.kind == id.kind.kind || other.kind.group == id.kind.group)))
        };
        desired_ids.extend(leftovers.into_iter().filter(is_misnamed));
        let mut removed = self
            .prune_leftovers(key, description, &desired_ids, candidates)
            .await;
        let removal = removed.outcome();
        problems.append(&mut pass.problems);
        problems.append(&mut removed.problems);
        pass.warnings
            .extend(removed.waits.iter().map(ToString::to_string));
        let has_shared = pass
            .states
            .values()
            .any(|state| matches!(state, ObjectState::Shared(_)));
        // An object whose entry could not be resolved stays unchanged in the member.
        let observed = desired_ids.into_iter().map(|id| {
            let state = pass.states.remove(&id).unwrap_or(ObjectState::Unknown);
            Observed { id, state }
        });
        let observed: Vec<Observed> = observed.chain(removed.remaining).collect();
        let manifests = outcome::manifest_statuses(&observed, description);
        self.report(
            key,
            description,
            Progress::Done(&problems),
            &pass.warnings,
            manifests,
        )
        .await?;
        self.record_result(key, description, &problems);
        for problem in &problems {
            self.config.metrics.count_problem(problem.reason());
        }
        self.config.metrics.observe_pass(started.elapsed());
        let is_unwatched = pass
            .unwatched
            .iter()
            .any(|id| finished::runs_once(id) || self.applier.watches.get(id).flatten().is_none());
        if let Outcome::After(delay) = removal {
            self.queue.add_after(key.clone(), delay);
        }
        Ok(
            if !problems.is_empty() || removal == Outcome::Retry || (is_unwatched && self.config.recovery) {
                Outcome::Retry
            } else if !held && !has_shared && self.applier.watches.is_synced(key) {
                Outcome::After(RESYNC_PERIOD)
            } else {
                Outcome::After(POLL_PERIOD)
            },
        )
    }

    /// Returns the Descriptions that own objects this one needs, and must give them up. A Subscription that selects the
    /// cluster wins over one that does not, and then one of no Team over a Team's.
    async fn yielding_owners(
        &self,
        key: &ObjectKey,
        description: &Value,
        problems: &[Problem],
    ) -> Vec<ObjectKey> {
        let mut owners = Vec::new();
        for problem in problems {
            if let Problem::OwnedByAnother { other, .. } = problem {
                owners.push(other.clone());
            }
        }
        if !owners.is_empty() {
            // If the demand is unavailable, the conflict remains and is retried.
            let Ok(demand) = self.demand().await else {
                return Vec::new();
            };
            let rank = |it: &Value| (demand.yields(meta::name(it)), teams::of(it).is_some());
            // A Team keeps its namespaces and bindings.
            let is_setup = |it: &Value| teams::set_up_by(it).is_some();
            owners.retain(|it| {
                it != key
                    && self
                        .descriptions
                        .get_key(it)
                        .is_some_and(|it| !is_setup(&it) && rank(description) < rank(&it))
            });
        }
        owners
    }

    /// Resolves entries into desired objects. Failures are appended to `problems`.
    async fn resolve_entries(
        &self,
        key: &ObjectKey,
        entries: Vec<DesiredEntry>,
        problems: &mut Vec<Problem>,
    ) -> Result<Vec<Desired>, k8s_client::Error> {
        let mut desired_objects = Vec::new();
        for DesiredEntry { id, entry } in entries {
            match self.config.contents.object(key, entry).await {
                Ok(mut object) => match fields::malformed_ignore(&object) {
                    None => {
                        team::keep_pod_security(&self.config.member, &mut object).await?;
                        desired_objects.push(Desired::new(object, key));
                    }
                    Some(pointer) => {
                        let annotation = annotations::IGNORE_FIELDS;
                        let message = format!(
                            "annotation {annotation}: {pointer:?} is not a JSON pointer like /spec/replicas"
                        );
                        problems.push(Problem::Rejected { id, message });
                    }
                },
                Err(error) => problems.push(Problem::Unavailable { id, cause: error }),
            }
        }
        Ok(desired_objects)
    }

    /// Lists new objects in the status before they are first applied, so that they can be found after any failure.
    async fn record_before_apply(
        &self,
        key: &ObjectKey,
        description: &Value,
        desired: &[ObjectId],
        leftovers: &[ObjectId],
    ) -> Result<(), k8s_client::Error> {
        let recorded = plan::recorded(description);
        if desired
            .iter()
            .all(|desired| recorded.iter().any(|id| id.is_same_object(desired)))
        {
            return Ok(());
        }
        let entries = desired.iter().chain(leftovers);
        let entries = entries.map(|id| {
            outcome::last_entry(description, id).map_or_else(|| id.to_json(), |entry| entry.json().clone())
        });
        self.report(key, description, Progress::Started, &[], entries.collect())
            .await
    }

    async fn apply_all(
        &self,
        key: &ObjectKey,
        description: &Value,
        desired_objects: &[Desired],
        yielding: &[ObjectKey],
    ) -> Pass {
        let mut previous = self.records().remove(key).unwrap_or_default();
        let (mut pass, mut records) = (Pass::default(), BTreeMap::new());
        let mut resources: BTreeMap<Gvk, Result<ApiResource, Problem>> = BTreeMap::new();
        let mut failed_namespaces: BTreeSet<&str> = BTreeSet::new();
        for stage in Stage::ALL {
            let mut applying = Vec::new();
            for desired in desired_objects
                .iter()
                .filter(|desired| Stage::for_object(&desired.id) == stage)
            {
                let id = &desired.id;
                if !resources.contains_key(&id.kind) {
                    resources.insert(id.kind.clone(), self.resolve_and_watch(key, id).await);
                }
                let resource = if failed_namespaces.contains(id.key.namespace.as_str()) {
                    Err(Problem::NoNamespace(id.clone()))
                } else {
                    resources[&id.kind]
                        .clone()
                        .map_err(|problem| problem.for_object(id))
                        .and_then(|it| {
                            if id.has_scope_of(&it) {
                                Ok(it)
                            } else {
                                Err(Problem::WrongScope(id.clone()))
                            }
                        })
                };
                applying.push(self.apply_one(desired, resource, description, previous.remove(id), yielding));
            }
            let results: Vec<_> = futures::stream::iter(applying)
                .buffered(CONCURRENCY)
                .collect()
                .await;
            for (Desired { id, .. }, result) in results {
                // A namespace that has another owner, or that another writer keeps changing, still exists.
                let is_benign = |it: &Problem| {
                    matches!(
                        it,
                        Problem::OwnedByAnother { .. }
                            | Problem::Contested { .. }
                            | Problem::FieldsDropped { .. }
                    )
                };
                if stage == Stage::Namespaces && !result.problem.as_ref().is_none_or(is_benign) {
                    failed_namespaces.insert(&id.key.name);
                }
                if let Some(delay) = result
                    .due
                    .and_then(|due| due.duration_since(self.config.env.now()).try_into().ok())
                {
                    self.queue.add_after(key.clone(), delay);
                }
                let warnings = result.record.iter().flat_map(|record| &record.warnings);
                pass.warnings
                    .extend(warnings.map(|warning| format!("{id}: {warning}")));
                if matches!(&result.state, ObjectState::CleanedUp(status) if !finished::is_final(status)) {
                    pass.warnings.push(format!(
                        "{id}: was cleaned up before its result was seen; it runs again when its template changes"
                    ));
                }
                pass.unwatched.extend(result.unwatched.then(|| id.clone()));
                pass.problems.extend(result.problem);
                pass.states.insert(id.clone(), result.state);
                records.extend(result.record.map(|record| (id.clone(), record)));
            }
        }
        self.records().insert(key.clone(), records);
        if self.config.recovery {
            let served = resources
                .into_iter()
                .filter_map(|(kind, it)| Some((kind, it.ok()?)));
            self.applier.watches.set(key, &served.collect());
        }
        pass
    }

    /// Returns an object's API resource, and starts watching it before the object is written.
    async fn resolve_and_watch(&self, key: &ObjectKey, id: &ObjectId) -> Result<ApiResource, Problem> {
        let resource = self.applier.resource(id).await?;
        if self.config.recovery {
            self.applier.watches.add(key, id, &resource).await;
        }
        Ok(resource)
    }

    /// Merges a Namespace that Descriptions define differently. Returns the result if this Description owns the Namespace or
    /// will. Otherwise applies it for the owner, so that this one finds its metadata there.
    async fn merge_namespace(
        &self,
        desired: &Desired,
        resource: &ApiResource,
        description: &Value,
        exists: DescriptionExists<'_>,
    ) -> Option<Desired> {
        let name = desired.id.is("", "Namespace").then_some(&desired.id.key.name)?;
        let definitions = self.definitions(name);
        let own = &definitions.iter().find(|it| it.0 == desired.owner)?.1;
        if definitions.iter().all(|it| it.1 == *own) {
            return None;
        }
        let live = self
            .config
            .member
            .get_opt(resource, None, name)
            .await
            .ok()
            .flatten();
        let owner = live
            .as_ref()
            .and_then(plan::owner)
            .filter(|it| exists(it))
            .unwrap_or_else(|| desired.owner.clone());
        let merged = Desired::new(namespaces::merged(&definitions, &owner)?, &owner);
        if owner == desired.owner {
            return Some(merged);
        }
        if !live.is_some_and(|it| merged.was_applied_to(&it)) {
            self.applier
                .reconcile(&merged, resource, description, None, exists)
                .await;
        }
        None
    }

    /// Boxed for the same reason as [`Self::reconcile`].
    fn apply_one<'a>(
        &'a self,
        desired: &'a Desired,
        resource: Result<ApiResource, Problem>,
        description: &'a Value,
        record: Option<Record>,
        yielding: &'a [ObjectKey],
    ) -> BoxFuture<'a, (&'a Desired, Reconciled)> {
        Box::pin(async move {
            let resource = match resource {
                Ok(resource) => resource,
                Err(problem) => {
                    let mut result = Reconciled::new(record);
                    if matches!(problem, Problem::NoSuchKind(_) | Problem::WrongScope(_)) {
                        result.state = ObjectState::NotOwned;
                    }
                    result.problem = Some(problem);
                    return (desired, result);
                }
            };
            // A Team takes its namespaces over from applications, which then share them.
            let is_setup = |it: &Value| teams::set_up_by(it).is_some();
            let is_outranked = |key: &ObjectKey| {
                is_setup(description) && !self.descriptions.get_key(key).is_some_and(|it| is_setup(&it))
            };
            let exists = |key: &ObjectKey| {
                self.description_exists(key) && !yielding.contains(key) && !is_outranked(key)
            };
            let merged = self
                .merge_namespace(desired, &resource, description, &exists)
                .await;
            let result = self
                .applier
                .reconcile(
                    merged.as_ref().unwrap_or(desired),
                    &resource,
                    description,
                    record,
                    &exists,
                )
                .await;
            if let (Stage::Crds, ObjectState::Owned(live), None) =
                (Stage::for_object(&desired.id), &result.state, &result.problem)
            {
                self.applier.wait_established(&resource, live).await;
            }
            (desired, result)
        })
    }
}
