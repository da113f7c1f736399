//! Reconciles a Description in `Deploy` mode.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use deletion::Stage;
use fleet_api::cause::Cause;
use fleet_api::run::{Marks, RUN, When};
use fleet_api::terms;
use fleet_api::{annotations, finalizers, reasons, teams};
use futures::StreamExt;
use futures::future::BoxFuture;
use k8s_client::{ObjectKey, Outcome};
use machinery::{ApiResource, Gvk, meta};
use serde_json::Value;
use tokio::time::Instant;

use super::conflicts::Yielding;
use super::sequence::Work;
use super::{Deployer, POLL_PERIOD};
use crate::apply::{Context, DescriptionExists, Reconciled};
use crate::contents::ContentError;
use crate::desired::Desired;
use crate::drift::Record;
use crate::outcome::{self, Notices, ObjectState, Observed, Problem, Progress};
use crate::plan::{self, DesiredEntry, ObjectId};
use crate::{fields, finished, namespaces, run, scan, team};

/// The number of a Description's objects that are applied concurrently.
const CONCURRENCY: usize = 8;

/// A first apply that takes longer is reported as `Pending`.
const SLOW_APPLY: Duration = Duration::from_secs(2);

/// The interval between checks of a Job or workload that something waits for, if objects are not watched.
const UNWATCHED_PERIOD: Duration = Duration::from_secs(5);

/// An entry, as far as a pass needs it.
pub(super) enum Resolved {
    /// With the fingerprint of its entry.
    Desired(Desired, u64),
    /// Neither the entry nor the object has changed since they were in sync. Holds what a report needs of the object.
    Unchanged(ObjectId, Value),
}

impl Resolved {
    pub(super) fn desired(&self) -> Option<&Desired> {
        match self {
            Self::Desired(desired, _) => Some(desired),
            Self::Unchanged(..) => None,
        }
    }

    fn id(&self) -> &ObjectId {
        match self {
            Self::Desired(desired, _) => &desired.id,
            Self::Unchanged(id, _) => id,
        }
    }
}

/// The results of one pass over the desired objects.
#[derive(Default)]
pub(super) struct Pass {
    pub(super) states: BTreeMap<ObjectId, ObjectState>,
    pub(super) problems: Vec<Problem>,
    pub(super) warnings: Vec<String>,
    /// The objects that have not appeared in their watches yet.
    pub(super) unwatched: Vec<ObjectId>,
    /// Whether the last main step has yet to begin, so that nothing may be deleted.
    pub(super) is_blocked: bool,
    /// What the next of those steps waits for.
    pub(super) waits_for: Option<Cause>,
    /// Whether the next step depends on the progress of a Job or workload.
    pub(super) is_waiting: bool,
}

impl Pass {
    /// Returns whether the member refused to create an object that may be a leftover under a new name.
    fn lacks_successor(&self, leftover: &ObjectId) -> bool {
        self.problems.iter().any(|problem| {
            is_misnamed(leftover, problem)
                || matches!(problem, Problem::Invalid { id, .. }
                    if id.is(&leftover.kind.group, &leftover.kind.kind) && matches!(self.states.get(id), Some(ObjectState::NotOwned)))
        })
    }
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
        let (entries, mut problems) = self.entries(description).await;
        let mut desired_ids = plan::ids(&entries);
        let desired_objects = self
            .resolve_entries(key, description, entries, &mut problems)
            .await?;
        for problem in &problems {
            self.warn(description, reasons::FAILED_MARSHALING_RESOURCE, problem);
        }
        let started = Instant::now();
        let candidates = self.removal_candidates(key, description).await?;
        let held = candidates.held;
        let leftovers = plan::leftovers(description, candidates.ids.iter().cloned(), &desired_ids);
        let recorded = plan::recorded(description);
        let recorded = plan::identities(&recorded);
        let unrecorded = Vec::from_iter(
            desired_ids
                .iter()
                .filter(|it| !recorded.contains(&it.identity()))
                .cloned(),
        );
        let work = Work {
            key,
            description,
            objects: &desired_objects,
            is_whole: problems.is_empty(),
            yielding: &[],
        };
        let mut pass = if unrecorded.is_empty() {
            self.apply_all(work).await
        } else {
            self.apply_new(work, &[&desired_ids[..], &leftovers].concat())
                .await?
        };
        let yielding = &self.yielding_owners(key, description, &pass.problems).await;
        if !yielding.is_empty() {
            pass = self.apply_all(Work { yielding, ..work }).await;
        }
        Box::pin(self.share_given(description, &mut pass)).await;
        Box::pin(self.record_jobs(work, &pass)).await;
        for problem in &problems {
            if let Problem::Unavailable { id, .. } = problem {
                pass.states.insert(id.clone(), self.read_state(key, id).await);
            }
        }
        // What replaces a leftover may be among the objects that could not be fetched.
        let is_incomplete = problems.iter().any(is_payload_missing) || pass.is_blocked;
        let mounted = self.mounted_leftovers(work, &pass, &leftovers);
        let is_kept = |id: &ObjectId| is_incomplete || mounted.contains(id) || pass.lacks_successor(id);
        let listed = desired_ids.len();
        desired_ids.extend(leftovers.into_iter().filter(is_kept));
        let mut removed = self
            .prune_leftovers(key, description, &desired_ids, candidates)
            .await;
        let removal = removed.outcome();
        problems.append(&mut pass.problems);
        problems.append(&mut removed.problems);
        pass.warnings
            .extend(removed.waits.iter().map(ToString::to_string));
        let notices = Notices {
            warnings: std::mem::take(&mut pass.warnings),
            unpruned: removed.unpruned(description).chain(&mounted).cloned().collect(),
        };
        let has_unwatched = pass
            .states
            .values()
            .any(|state| matches!(state, ObjectState::Shared(_) | ObjectState::Unserved));
        // An object whose entry could not be resolved stays unchanged in the member.
        let observed = desired_ids.into_iter().map(|id| {
            let state = pass.states.remove(&id).unwrap_or(ObjectState::Unknown);
            Observed { id, state }
        });
        let observed: Vec<Observed> = observed.chain(removed.remaining).collect();
        let mut manifests = outcome::manifest_statuses(&observed, description);
        manifests[listed..].iter_mut().for_each(outcome::mark_dropped);
        let progress = match &pass.waits_for {
            Some(cause) if problems.is_empty() => Progress::Waiting(cause),
            Some(_) | None => Progress::Done(&problems),
        };
        let reported = self.report(key, description, progress, &notices, manifests).await;
        reported.inspect_err(|_| self.orphans.remember(key, &unrecorded))?;
        self.unpark_wanted(key, desired_objects.iter().map(Resolved::id));
        if let Progress::Done(problems) = progress {
            self.record_result(key, description, problems);
        }
        for problem in &problems {
            self.config.metrics.count_problem(problem.reason());
        }
        self.config.metrics.observe_pass(started.elapsed());
        if let Outcome::After(delay) = removal {
            self.queue.add_after(key.clone(), delay);
        }
        if !problems.is_empty() || removal == Outcome::Retry {
            return Ok(Outcome::Retry);
        }
        pass.is_waiting |= !mounted.is_empty();
        Ok(self.next_pass(key, &pass, held || has_unwatched || !mounted.is_empty()))
    }

    /// Returns when to repeat a pass that had no problems. `needs_polling` is whether it depends on what no watch shows.
    fn next_pass(&self, key: &ObjectKey, pass: &Pass, needs_polling: bool) -> Outcome {
        let is_unwatched = |id| finished::runs_once(id) || self.applier.watches.get(id).flatten().is_none();
        if self.config.recovery && pass.unwatched.iter().any(is_unwatched) {
            Outcome::Retry
        } else if !self.config.recovery && pass.is_waiting {
            Outcome::After(UNWATCHED_PERIOD)
        } else if !needs_polling && self.applier.watches.is_synced(key) {
            Outcome::After(self.config.resync_period)
        } else {
            Outcome::After(POLL_PERIOD)
        }
    }

    /// Reads an object whose entry could not be resolved. Without its content, it is unknown whether one of another owner
    /// is shared, or an absent Job has run.
    pub(super) async fn read_state(&self, key: &ObjectKey, id: &ObjectId) -> ObjectState {
        let Ok(resource) = self.applier.resource(id).await else {
            return ObjectState::Unknown;
        };
        match self
            .config
            .member
            .get_opt(&resource, id.key.namespace(), &id.key.name)
            .await
        {
            Ok(Some(live)) if plan::owner(&live).as_ref() == Some(key) => ObjectState::Owned(live),
            Ok(None) if !finished::runs_once(id) => ObjectState::NotOwned,
            Ok(_) | Err(_) => ObjectState::Unknown,
        }
    }

    /// Resolves entries into desired objects. Failures are appended to `problems`.
    pub(super) async fn resolve_entries(
        &self,
        key: &ObjectKey,
        description: &Value,
        entries: Vec<DesiredEntry>,
        problems: &mut Vec<Problem>,
    ) -> Result<Vec<Resolved>, k8s_client::Error> {
        let references = plan::references(&entries);
        self.config.contents.retain(key, &references);
        self.config.contents.load(key, &references).await;
        let mut desired_objects = Vec::new();
        for DesiredEntry {
            id,
            entry,
            fingerprint,
        } in entries
        {
            // A binding tells which role a Job needs.
            let is_read = id.kind.kind.ends_with("RoleBinding") && super::turns::has_order(description);
            if let Some(live) = self
                .unchanged(key, description, &id, fingerprint)
                .filter(|_| !is_read)
            {
                desired_objects.push(Resolved::Unchanged(id, live));
                continue;
            }
            match self.config.contents.object(key, entry).await {
                Ok(mut object) => match fields::malformed_ignore(&object) {
                    None => {
                        if id.key.namespace != meta::namespace(&object) && id.key.namespace.is_empty() {
                            meta::ensure_metadata(&mut object).remove("namespace");
                        }
                        run::stamp(&mut object, description);
                        if let Some(request) = fields::argocd::new_sync(&object, description) {
                            meta::set_annotation(&mut object, annotations::SYNC, request);
                        }
                        team::keep_pod_security(&self.config.member, &mut object).await?;
                        desired_objects.push(Resolved::Desired(Desired::new(object, key), fingerprint));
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
        fields::scaling::mark_targets(desired_objects.iter_mut().filter_map(|it| match it {
            Resolved::Desired(desired, _) => Some(desired),
            Resolved::Unchanged(..) => None,
        }));
        Ok(desired_objects)
    }

    /// Returns what a report needs of an object that is still as it was when it was in sync with this entry. A Namespace also
    /// depends on other Descriptions, a Job on its history, and the order on all objects with marks.
    fn unchanged(&self, key: &ObjectKey, description: &Value, id: &ObjectId, entry: u64) -> Option<Value> {
        let view = self
            .applier
            .watches
            .current(id)
            .filter(|_| !id.is("", "Namespace") && !finished::runs_once(id))
            .filter(|it| {
                Marks::parse(it).is_ok_and(Marks::is_empty)
                    && fields::argocd::new_sync(it, description).is_none()
            })
            .filter(|it| super::retention::stamp_patch(id, it, description).is_none())?;
        let is_verified = self.records().get(key)?.get(id)?.is_verified(entry, &view);
        is_verified.then(|| serde_json::json!({"metadata": {"generation": meta::generation(&view)}, "status": view["status"]}))
    }

    /// Applies objects of which some are not in the status yet, and lists `all` there if that takes long. They must be found
    /// after a crash, so unless a scan would find them, they are listed first.
    async fn apply_new(&self, work: Work<'_>, all: &[ObjectId]) -> Result<Pass, k8s_client::Error> {
        let Work { key, description, .. } = work;
        let report_pending = async {
            let entries = all.iter().map(|id| {
                outcome::last_entry(description, id)
                    .map_or_else(|| id.to_json(), |entry| entry.json().clone())
            });
            self.report(
                key,
                description,
                Progress::Started,
                &Notices::default(),
                entries.collect(),
            )
            .await
        };
        let mut applying = pin!(self.apply_all(work));
        let is_hidden = |it: &Desired| !scan::can_find(&it.object);
        if !self.orphans.sees_everything() || work.objects.iter().filter_map(Resolved::desired).any(is_hidden)
        {
            report_pending.await?;
            return Ok(applying.await);
        }
        Ok(match tokio::time::timeout(SLOW_APPLY, &mut applying).await {
            Ok(pass) => pass,
            // The report of the result follows, also if this one fails.
            Err(_) => futures::future::join(applying, report_pending).await.0,
        })
    }

    /// Applies the objects whose turn it is, and only observes the others. Boxed, because a pass calls it in several places.
    pub(super) fn apply_some<'a>(
        &'a self,
        work: Work<'a>,
        is_due: &'a (dyn Fn(&ObjectId) -> bool + Sync),
    ) -> BoxFuture<'a, Pass> {
        Box::pin(self.apply_stages(work, is_due))
    }

    async fn apply_stages(&self, work: Work<'_>, is_due: &(dyn Fn(&ObjectId) -> bool + Sync)) -> Pass {
        let Work {
            key,
            description,
            objects: desired_objects,
            yielding,
            ..
        } = work;
        let mut previous = self.records().remove(key).unwrap_or_default();
        let (mut pass, mut records) = (Pass::default(), BTreeMap::new());
        let mut resources: BTreeMap<Gvk, Result<ApiResource, Problem>> = BTreeMap::new();
        let mut failed_namespaces: BTreeSet<&str> = BTreeSet::new();
        for stage in Stage::ALL {
            let mut applying = Vec::new();
            for resolved in desired_objects
                .iter()
                .filter(|it| Stage::for_object(it.id()) == stage)
            {
                let id = resolved.id();
                // An earlier step may install its CRD, and discovery is rate-limited.
                let is_early = resolved.desired().is_some()
                    && !is_due(id)
                    && !id.is_built_in()
                    && outcome::last_seen(description, id).is_none();
                if !is_early && !resources.contains_key(&id.kind) {
                    resources.insert(id.kind.clone(), self.resolve_and_watch(key, id).await);
                }
                if let Some(state) = resolved
                    .desired()
                    .and_then(|it| self.held_state(it, description, is_due(id)))
                {
                    pass.states.insert(id.clone(), state);
                    records.extend(previous.remove_entry(id));
                    continue;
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
                applying.push(self.apply_one(resolved, resource, description, previous.remove(id), yielding));
            }
            let results: Vec<_> = futures::stream::iter(applying)
                .buffered(CONCURRENCY)
                .collect()
                .await;
            for (id, result) in results {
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
                pass.warnings.extend(
                    warnings
                        .chain(&result.additions)
                        .map(|warning| format!("{id}: {warning}")),
                );
                if matches!(&result.state, ObjectState::CleanedUp(status) if !finished::is_final(status) && status.get(RUN).is_none())
                {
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

    /// Returns the state of an object that must not be written now.
    fn held_state(&self, desired: &Desired, description: &Value, is_due: bool) -> Option<ObjectState> {
        let when = When::of(&desired.object);
        if is_due && when.is_none() {
            fields::argocd::is_sync_hook(&desired.object).then_some(())?;
            let live = self.applier.watches.get(&desired.id)??;
            return run::is_earlier_run_active(desired, &live).then(|| ObjectState::waiting(When::Before));
        }
        match (when, self.applier.watches.get(&desired.id)) {
            (Some(when), live) => {
                let is_busy = live
                    .flatten()
                    .is_some_and(|it| run::is_earlier_run_active(desired, &it));
                // The last status is the only record of a run that must not be repeated.
                let is_record = outcome::last_seen(description, &desired.id).is_some_and(|it| {
                    Marks::of(&desired.object).is_once || it[annotations::APPLIED_HASH] == desired.hash
                });
                (!is_due || is_busy).then(|| {
                    if is_record {
                        ObjectState::Unknown
                    } else {
                        ObjectState::waiting(when)
                    }
                })
            }
            (None, Some(None)) if finished::runs_once(&desired.id) => Some(ObjectState::Unknown),
            (None, Some(live)) => Some(live.map_or(ObjectState::NotOwned, |it| {
                ObjectState::from_live(Value::clone(&it), Some(&desired.owner))
            })),
            (None, None) => Some(ObjectState::Unknown),
        }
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
        if !self.is_paused(&owner) && !live.is_some_and(|it| merged.was_applied_to(&it)) {
            self.applier
                .reconcile(
                    &merged,
                    resource,
                    description,
                    None,
                    Context {
                        exists,
                        deployer: self,
                    },
                )
                .await;
        }
        None
    }

    /// Boxed for the same reason as [`Self::reconcile`].
    fn apply_one<'a>(
        &'a self,
        resolved: &'a Resolved,
        resource: Result<ApiResource, Problem>,
        description: &'a Value,
        record: Option<Record>,
        yielding: &'a [Yielding],
    ) -> BoxFuture<'a, (&'a ObjectId, Reconciled)> {
        Box::pin(async move {
            let resource = match resource {
                Ok(resource) => resource,
                Err(Problem::NoSuchKind(_))
                    if resolved
                        .desired()
                        .is_some_and(|it| terms::is_optional(&it.object)) =>
                {
                    return (
                        resolved.id(),
                        Reconciled {
                            state: ObjectState::Unserved,
                            ..Reconciled::new(None)
                        },
                    );
                }
                Err(problem) => {
                    let mut result = Reconciled::new(record);
                    if matches!(problem, Problem::NoSuchKind(_) | Problem::WrongScope(_)) {
                        result.state = ObjectState::NotOwned;
                    }
                    result.problem = Some(problem);
                    return (resolved.id(), result);
                }
            };
            let (desired, fingerprint) = match resolved {
                Resolved::Desired(desired, fingerprint) => (desired, *fingerprint),
                Resolved::Unchanged(id, live) => {
                    let state = ObjectState::Owned(live.clone());
                    return (
                        id,
                        Reconciled {
                            state,
                            ..Reconciled::new(record)
                        },
                    );
                }
            };
            // A Team takes its namespaces over from applications, which then share them.
            let is_setup = |it: &Value| teams::set_up_by(it).is_some();
            let is_outranked = |key: &ObjectKey| {
                is_setup(description) && !self.descriptions.get_key(key).is_some_and(|it| is_setup(&it))
            };
            let exists = |key: &ObjectKey| {
                let yields = |(owner, only): &Yielding| {
                    owner == key && only.as_ref().is_none_or(|it| *it == desired.id)
                };
                self.description_exists(key) && !yielding.iter().any(yields) && !is_outranked(key)
            };
            let merged = self
                .merge_namespace(desired, &resource, description, &exists)
                .await;
            let mut result = self
                .applier
                .reconcile(
                    merged.as_ref().unwrap_or(desired),
                    &resource,
                    description,
                    record,
                    Context {
                        exists: &exists,
                        deployer: self,
                    },
                )
                .await;
            if let ObjectState::Owned(live) = &result.state {
                // A period in the template is the object's own.
                let source = Some(&desired.object).filter(|it| fleet_api::retention::period(it).is_some());
                let stamped = self
                    .stamp(&desired.id, &resource, live, source.unwrap_or(description))
                    .await;
                result.problem = result.problem.or(stamped.err());
            }
            if let (Stage::Crds, ObjectState::Owned(live), None) =
                (Stage::for_object(&desired.id), &result.state, &result.problem)
            {
                self.applier.wait_established(&resource, live).await;
            }
            if let (ObjectState::Owned(view), Some(record), None, None) =
                (&result.state, &mut result.record, &result.problem, result.due)
                && result.additions.is_empty()
            {
                record.verify(fingerprint, view);
            }
            (&desired.id, result)
        })
    }
}

fn is_payload_missing(problem: &Problem) -> bool {
    matches!(
        problem,
        Problem::Unavailable {
            cause: ContentError::Payload(_),
            ..
        }
    )
}

/// Returns whether a problem is a mistake in the scope, group or kind of an object's template, which must not delete it.
fn is_misnamed(id: &ObjectId, problem: &Problem) -> bool {
    if let Problem::WrongScope(other) = problem {
        return other.is(&id.kind.group, &id.kind.kind) && other.key.name == id.key.name;
    }
    matches!(problem, Problem::NoSuchKind(other)
        if other.key == id.key && (other.kind.kind == id.kind.kind || other.kind.group == id.kind.group))
}
