//! One pass over a Description that is to be applied.

use std::collections::{BTreeMap, BTreeSet};

use api::{annotations, finalizers, reasons};
use futures::StreamExt;
use futures::future::BoxFuture;
use kubeio::{ObjectKey, Outcome};
use machinery::{ApiResource, Gvk, meta};
use serde_json::Value;
use tokio::time::Instant;

use super::{BLIND_PERIOD, Deployer, RESYNC_PERIOD};
use crate::apply::Reconciled;
use crate::desired::Desired;
use crate::drift::Record;
use crate::order::Stage;
use crate::outcome::{self, Observed, Problem, Sight, Verdict};
use crate::plan::{self, Asked, ObjectId};
use crate::{fields, finished};

/// Objects of one Description in flight.
const PARALLEL: usize = 8;

/// What a pass found about the objects that are wanted.
#[derive(Default)]
struct Pass {
    sights: BTreeMap<ObjectId, Sight>,
    problems: Vec<Problem>,
    warnings: Vec<String>,
    /// Whether an object has not shown in its watch yet.
    unwatched: bool,
}

impl Deployer {
    /// Applies what is wanted, removes what is no longer wanted, reports.
    pub(super) async fn deploy(
        &self,
        key: &ObjectKey,
        description: &Value,
    ) -> Result<Outcome, kubeio::Error> {
        if !meta::has_finalizer(description, finalizers::APP) {
            // Its answer comes back as a change.
            self.set_finalizer(key, description, true).await?;
            return Ok(Outcome::Done);
        }
        let (asked, mut problems) = plan::asked(description);
        let asked_for = plan::ids(&asked);
        let wanted = self.obtain(key, asked, &mut problems).await;
        for problem in &problems {
            self.warn(description, reasons::FAILED_MARSHALING_RESOURCE, problem);
        }
        let started = Instant::now();
        let left = self.left(key, description).await?;
        let held = left.held;
        let leftovers = plan::leftovers(description, left.ids.iter().cloned(), &asked_for);
        self.record_first(key, description, &asked_for, &leftovers)
            .await?;
        let mut pass = self.apply_all(key, description, &wanted, &[]).await;
        let yielding = self.yielding(key, &pass.problems).await;
        if !yielding.is_empty() {
            pass = self.apply_all(key, description, &wanted, &yielding).await;
        }
        let mut removed = self.prune_leftovers(key, description, &asked_for, left).await;
        let removal = removed.outcome();
        problems.append(&mut pass.problems);
        problems.append(&mut removed.problems);
        pass.warnings
            .extend(removed.waits.iter().map(ToString::to_string));
        let shares = pass
            .sights
            .values()
            .any(|sight| matches!(sight, Sight::Shared(_)));
        // What could not be obtained stays as it is in the member.
        let observed = asked_for.into_iter().map(|id| {
            let sight = pass.sights.remove(&id).unwrap_or(Sight::Unknown);
            Observed { id, sight }
        });
        let observed: Vec<Observed> = observed.chain(removed.left).collect();
        let manifests = outcome::manifest_statuses(&observed, description);
        self.report(
            key,
            description,
            Verdict::Done(&problems),
            &pass.warnings,
            manifests,
        )
        .await?;
        self.tell(key, description, &problems);
        for problem in &problems {
            self.parts.metrics.problem(problem.word());
        }
        self.parts.metrics.passed(started.elapsed());
        if let Outcome::After(pause) = removal {
            self.queue.add_after(key.clone(), pause);
        }
        Ok(
            if !problems.is_empty() || removal == Outcome::Retry || (pass.unwatched && self.parts.recovery) {
                Outcome::Retry
            } else if !held && !shares && self.applier.watches.sees_all(key) {
                Outcome::After(RESYNC_PERIOD)
            } else {
                Outcome::After(BLIND_PERIOD)
            },
        )
    }

    /// The Descriptions that own objects which this one wants, although their Subscriptions no longer select the cluster.
    async fn yielding(&self, key: &ObjectKey, problems: &[Problem]) -> Vec<ObjectKey> {
        let mut owners = Vec::new();
        for problem in problems {
            if let Problem::OwnedByAnother { other, .. } = problem {
                owners.push(other.clone());
            }
        }
        if !owners.is_empty() {
            // Without an answer the conflict stays, and is retried.
            let demand = self.demand().await.unwrap_or_default();
            owners.retain(|it| demand.yields(&it.name) && !demand.yields(&key.name));
        }
        owners
    }

    /// The objects that are asked for, as far as their contents can be had.
    async fn obtain(&self, key: &ObjectKey, asked: Vec<Asked>, problems: &mut Vec<Problem>) -> Vec<Desired> {
        let mut wanted = Vec::new();
        for Asked { id, entry } in asked {
            match self.parts.contents.object(key, entry).await {
                Ok(object) => match fields::malformed_ignore(&object) {
                    None => wanted.push(Desired::new(object, key)),
                    Some(pointer) => {
                        let annotation = annotations::IGNORE_FIELDS;
                        let message = format!(
                            "annotation {annotation}: {pointer:?} is not a JSON pointer like /spec/replicas"
                        );
                        problems.push(Problem::Refused { id, message });
                    }
                },
                Err(why) => problems.push(Problem::Unavailable { id, why }),
            }
        }
        wanted
    }

    /// Before an object is applied for the first time its name is in the status: whatever happens, it is found again.
    async fn record_first(
        &self,
        key: &ObjectKey,
        description: &Value,
        wanted: &[ObjectId],
        leftovers: &[ObjectId],
    ) -> Result<(), kubeio::Error> {
        let recorded = plan::recorded(description);
        if wanted
            .iter()
            .all(|wanted| recorded.iter().any(|id| id.is_same_object(wanted)))
        {
            return Ok(());
        }
        let entries = wanted.iter().chain(leftovers);
        let entries = entries.map(|id| {
            outcome::last_entry(description, id)
                .cloned()
                .unwrap_or_else(|| id.to_feed())
        });
        self.report(key, description, Verdict::Begun, &[], entries.collect())
            .await
    }

    async fn apply_all(
        &self,
        key: &ObjectKey,
        description: &Value,
        wanted: &[Desired],
        yielding: &[ObjectKey],
    ) -> Pass {
        let mut before = self.records().remove(key).unwrap_or_default();
        let (mut pass, mut records) = (Pass::default(), BTreeMap::new());
        let mut resources: BTreeMap<Gvk, Result<ApiResource, Problem>> = BTreeMap::new();
        let mut broken_namespaces: BTreeSet<&str> = BTreeSet::new();
        for stage in Stage::ALL {
            let mut applying = Vec::new();
            for desired in wanted.iter().filter(|desired| Stage::of(&desired.id) == stage) {
                let id = &desired.id;
                if !resources.contains_key(&id.kind) {
                    resources.insert(id.kind.clone(), self.follow(key, id).await);
                }
                let resource = if broken_namespaces.contains(id.key.namespace.as_str()) {
                    Err(Problem::NoNamespace(id.clone()))
                } else {
                    resources[&id.kind].clone().map_err(|problem| problem.about(id))
                };
                applying.push(self.apply_one(desired, resource, description, before.remove(id), yielding));
            }
            let done: Vec<_> = futures::stream::iter(applying).buffered(PARALLEL).collect().await;
            for (Desired { id, .. }, state) in done {
                // One that somebody else has, or keeps changing, is there all the same.
                let is_usable = |it: &Problem| {
                    matches!(
                        it,
                        Problem::OwnedByAnother { .. }
                            | Problem::Contested { .. }
                            | Problem::FieldsDropped { .. }
                    )
                };
                if stage == Stage::Namespaces && !state.problem.as_ref().is_none_or(is_usable) {
                    broken_namespaces.insert(&id.key.name);
                }
                if let Some(pause) = state
                    .due
                    .and_then(|due| due.duration_since(self.parts.env.now()).try_into().ok())
                {
                    self.queue.add_after(key.clone(), pause);
                }
                let warnings = state.record.iter().flat_map(|record| &record.warnings);
                pass.warnings
                    .extend(warnings.map(|warning| format!("{id}: {warning}")));
                if matches!(&state.sight, Sight::CleanedUp(status) if !finished::is_final(status)) {
                    pass.warnings.push(format!(
                        "{id}: was cleaned up before its result was seen; it runs again when its template changes"
                    ));
                }
                pass.unwatched |= state.unwatched;
                pass.problems.extend(state.problem);
                pass.sights.insert(id.clone(), state.sight);
                records.extend(state.record.map(|record| (id.clone(), record)));
            }
        }
        self.records().insert(key.clone(), records);
        if self.parts.recovery {
            let served = resources
                .into_iter()
                .filter_map(|(kind, it)| Some((kind, it.ok()?)));
            self.applier.watches.set(key, &served.collect());
        }
        pass
    }

    /// The resource of an object, which is watched from before the object is written.
    async fn follow(&self, key: &ObjectKey, id: &ObjectId) -> Result<ApiResource, Problem> {
        let resource = self.applier.resource(id).await?;
        if self.parts.recovery {
            self.applier.watches.add(key, id, &resource).await;
        }
        Ok(resource)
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
                    let mut state = Reconciled::new(record);
                    if matches!(problem, Problem::NoSuchKind(_)) {
                        state.sight = Sight::NotOurs;
                    }
                    state.problem = Some(problem);
                    return (desired, state);
                }
            };
            let exists = |key: &ObjectKey| self.is_there(key) && !yielding.contains(key);
            let state = self
                .applier
                .reconcile(desired, &resource, description, record, &exists)
                .await;
            if let (Stage::Definitions, Sight::Ours(live), None) =
                (Stage::of(&desired.id), &state.sight, &state.problem)
            {
                self.applier.established(&resource, live).await;
            }
            (desired, state)
        })
    }
}
