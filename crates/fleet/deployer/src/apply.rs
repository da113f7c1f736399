//! Reconciles one object in the member: reads it, chooses an action with [`step`] and performs it.

use std::borrow::Cow;
use std::time::Duration;

use clock::Env;
use distribution::rollout::sync_windows;
use fleet_api::teams;
use fleet_api::terms;
use jiff::Timestamp;
use k8s_client::{Client, Mapper, ObjectKey};
use machinery::json::items;
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;

use crate::account;
use crate::desired::{self, Desired};
use crate::drift::{self, Record};
use crate::fields::{argocd, foreign};
use crate::finished::{self, History};
use crate::metrics::{Action, Metrics};
use crate::outcome::{self, ObjectState, Problem};
use crate::plan::{self, ObjectId};
use crate::release_moves;
use crate::step::{Step, is_plain_edit, step};
use crate::team;
use crate::watches::Watches;
use crate::write::{WriteError, Written, apply_from_cache, dry_run, remove_additions, write};

/// The number of times, and the interval at which, a CRD is polled until it is established.
const ESTABLISH_TRIES: u32 = 50;
const ESTABLISH_PERIOD: Duration = Duration::from_millis(100);
/// The maximum number of read-write attempts per pass for an object that others keep changing.
const WRITE_TRIES: u32 = 5;

/// Returns whether a Description exists.
pub(crate) type DescriptionExists<'a> = &'a (dyn Fn(&ObjectKey) -> bool + Sync);

/// What an object's reconcile needs to know beyond its Description.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) exists: DescriptionExists<'a>,
    /// Decides whether an object may be recreated.
    pub(crate) deployer: &'a crate::Deployer,
}

/// The result of reconciling one object.
pub(crate) struct Reconciled {
    pub(crate) state: ObjectState,
    pub(crate) problem: Option<Problem>,
    /// The warnings about what was added to its pod template with kubectl.
    pub(crate) additions: Vec<String>,
    /// The state to carry into the next pass.
    pub(crate) record: Option<Record>,
    /// When a repair that was delayed by backoff is due.
    pub(crate) due: Option<Timestamp>,
    /// Whether the watch has not delivered the object yet, and so might miss its deletion.
    pub(crate) unwatched: bool,
}

impl Reconciled {
    pub(crate) fn new(record: Option<Record>) -> Self {
        Self {
            state: ObjectState::Unknown,
            problem: None,
            additions: Vec::new(),
            record,
            due: None,
            unwatched: false,
        }
    }
}

/// Applies objects to one member.
pub(crate) struct Applier {
    pub(crate) member: Client,
    pub(crate) mapper: Mapper,
    pub(crate) watches: Watches,
    pub(crate) metrics: Metrics,
    pub(crate) env: Env,
}

impl Applier {
    /// Returns the API resource for an object's kind.
    pub(crate) async fn resource(&self, id: &ObjectId) -> Result<ApiResource, Problem> {
        match self.mapper.resource(&id.kind).await {
            Ok(Some(resource)) => Ok(resource),
            Ok(None) => Err(Problem::NoSuchKind(id.clone())),
            Err(error) => Err(Problem::Unreachable {
                id: id.clone(),
                message: Chain(&error).to_string(),
            }),
        }
    }

    /// Returns the client that reads and writes a Description's objects, once the member has confirmed its identity.
    pub(crate) async fn client(&self, description: &Value) -> Result<Client, k8s_client::Error> {
        match (teams::of(description), terms::account(description)) {
            (Some(team), _) => team::client(&self.member, team).await,
            (None, Some(account)) => account::client(&self.member, account).await,
            (None, None) => Ok(self.member.clone()),
        }
    }

    /// Reads an object with a Description's [client](Self::client).
    pub(crate) async fn get(
        &self,
        description: &Value,
        resource: &ApiResource,
        id: &ObjectId,
    ) -> Result<Option<Value>, k8s_client::Error> {
        let member = self.client(description).await?;
        member.get_opt(resource, id.key.namespace(), &id.key.name).await
    }

    /// Brings one object to its desired state. `record` is the state from the previous pass.
    pub(crate) async fn reconcile(
        &self,
        desired: &Desired,
        resource: &ApiResource,
        description: &Value,
        record: Option<Record>,
        context: Context<'_>,
    ) -> Reconciled {
        let (id, exists) = (&desired.id, context.exists);
        let mut result = Reconciled::new(record.filter(|record| record.hash == desired.hash));
        let member = match self.client(description).await {
            Ok(member) => member,
            Err(error) => {
                result.problem = Some(Problem::from_error(id, "get", resource, &error));
                return result;
            }
        };
        let list_count = self.watches.list_count(id);
        // The watches see everything, so they must not answer a Team or ServiceAccount about objects that it does not own.
        let is_visible = |view: &Value| {
            teams::of(description).or(terms::account(description)).is_none()
                || plan::owner(view).as_ref() == Some(&desired.owner)
        };
        let cached = self.watches.current(id).filter(|it| is_visible(it));
        let is_done = match cached {
            Some(view) if foreign::removal(desired, &view, description).is_some() => false,
            Some(view) if self.skips_write(desired, &view, exists, &mut result) => true,
            Some(view) if is_plain_edit(desired, &view) => {
                let written = apply_from_cache(&member, resource, desired, &view).await;
                written
                    .map(|written| self.record_write(desired, Some(&view), written, description, &mut result))
                    .is_some()
            }
            Some(_) | None => false,
        };
        if !is_done {
            let mut tries = 1;
            while !self
                .try_apply(&member, desired, resource, description, context, &mut result)
                .await
            {
                if tries == WRITE_TRIES {
                    result.problem = Some(Problem::Changing(id.clone()));
                    break;
                }
                tries += 1;
            }
            result.unwatched |=
                matches!(result.state, ObjectState::Owned(_)) && self.watches.get(id).flatten().is_none();
        }
        if let (Some(Problem::Forbidden { verb, .. }), Some(account)) =
            (&result.problem, terms::account(description))
        {
            result.problem = Some(account::denial(account, verb, resource, id));
        }
        if let ObjectState::Owned(view) = &result.state {
            result.additions.extend(foreign::warnings(desired, view));
            if terms::replaces_argocd(description) && view["metadata"][argocd::HAS_WRITTEN] == true {
                result.additions.push(argocd::STILL_WRITES.to_owned());
            }
        }
        if let Some(record) = &mut result.record {
            if matches!(result.state, ObjectState::Owned(_)) {
                record.list_count = list_count;
            }
            // As in Argo CD, a field that the cluster drops is only a warning.
            let is_tolerated = |it: &Problem| {
                matches!(it, Problem::FieldsDropped { .. }) && terms::replaces_argocd(description)
            };
            let problem = record.problem(id, self.env.now()).filter(|it| !is_tolerated(it));
            result.problem = result.problem.or(problem);
        }
        result
    }

    /// Records a live object in `result` and returns whether no write is needed.
    fn skips_write(
        &self,
        desired: &Desired,
        view: &Value,
        exists: DescriptionExists<'_>,
        result: &mut Reconciled,
    ) -> bool {
        let (id, now) = (desired.id.clone(), self.env.now());
        result.state = ObjectState::from_live(view.clone(), Some(&desired.owner));
        match step(desired, view, result.record.as_ref(), exists, now) {
            Step::Write
                if fleet_api::flux::kustomization_of(&desired.object).is_some()
                    && fleet_api::data::is_skipped_by_flux(view) =>
            {
                let message = "it differs, and is not updated while it has Flux's mark `reconcile: disabled` or `ssa: Ignore` in the cluster".to_owned();
                result.problem = Some(Problem::Rejected { id, message });
            }
            Step::Write => return false,
            Step::InSync => {
                let record = result
                    .record
                    .get_or_insert_with(|| Record::new(desired, view, Vec::new(), now));
                record.clear_backoff();
            }
            Step::Share => (result.state, result.record) = (ObjectState::Shared(view.clone()), None),
            Step::Wait => {
                let waits_for = crate::problem::waits_for(view);
                result.problem = Some(Problem::Terminating { id, waits_for });
            }
            Step::Conflict(other) => {
                (result.problem, result.record) = (Some(Problem::OwnedByAnother { id, other }), None);
            }
        }
        true
    }

    /// Reads the object and writes it if needed. Returns `false` if it changed between the read and the write.
    async fn try_apply(
        &self,
        member: &Client,
        desired: &Desired,
        resource: &ApiResource,
        description: &Value,
        context @ Context { exists, deployer }: Context<'_>,
        result: &mut Reconciled,
    ) -> bool {
        let id = &desired.id;
        let read = async {
            let live = member.get_opt(resource, id.key.namespace(), &id.key.name).await?;
            let mut live = live.map(desired::unmark_copy);
            let holder = match &mut live {
                Some(live) => Box::pin(release_moves::take(member, desired, live, context)).await?,
                None => None,
            };
            Ok((live, holder))
        };
        let mut live = match read.await {
            Ok((live, None)) => live,
            Ok((_, Some(other))) => {
                (result.state, result.record) = (ObjectState::NotOwned, None);
                result.problem = Some(Problem::OwnedByAnother {
                    id: id.clone(),
                    other,
                });
                return true;
            }
            Err(error) => {
                (result.state, result.problem) = (
                    ObjectState::Unknown,
                    Some(Problem::from_error(id, "get", resource, &error)),
                );
                return true;
            }
        };
        let view = live.clone().map(drift::view);
        let own = view
            .as_ref()
            .filter(|it| plan::owner(it).as_ref() == Some(&desired.owner));
        if let Some(patch) = own.and_then(|it| foreign::removal(desired, it, description)) {
            result.problem = remove_additions(member, resource, desired, &patch).await;
            if result.problem.is_none() {
                return false;
            }
        }
        let is_done = match &view {
            Some(view) => self.skips_write(desired, view, exists, result),
            None => self.was_cleaned_up(desired, description, result),
        };
        if is_done {
            return true;
        }
        let is_frozen =
            sync_windows::are_closed(description, self.env.now()) && !argocd::is_acting_hook(&desired.object);
        if (is_frozen || argocd::only_reports(&desired.object, description))
            && let Some(drift) = Box::pin(unrepaired(
                member,
                resource,
                desired,
                live.as_ref(),
                description,
                result,
            ))
            .await
        {
            result
                .additions
                .push(format!("{drift} in the cluster (`tombolo sync` repairs that)"));
            return true;
        }
        let warning = own.and_then(|it| argocd::lasting_warning(&desired.object, it));
        result.due = result
            .record
            .as_mut()
            .and_then(|record| record.repair_backoff(self.env.now()));
        if result.due.is_some() {
            return true;
        }
        if let Some(live) = &mut live {
            inherit(desired, live, description);
        }
        let mut desired = Cow::Borrowed(desired);
        if let Some(live) = &live
            && let Some(pointer) = Box::pin(self.replicas_to_keep(&desired, resource, live)).await
        {
            desired.to_mut().kept_replicas = Some(pointer);
        }
        let desired = &*desired;
        match write(member, resource, desired, live.as_ref(), deployer).await {
            Ok(mut written) => {
                written.warnings.extend(warning);
                self.record_write(desired, live.as_ref(), written, description, result);
            }
            Err(WriteError::Stale) => return false,
            Err(WriteError::Missing(problem)) => {
                // The kind may have been removed, so repeat discovery next time.
                self.mapper.invalidate(&id.kind);
                result.problem = Some(problem);
            }
            Err(WriteError::Failed(problem)) => result.problem = Some(problem),
        }
        true
    }

    /// Records a successful write in `result`, the log and the metrics.
    fn record_write(
        &self,
        desired: &Desired,
        before: Option<&Value>,
        written: Written,
        description: &Value,
        result: &mut Reconciled,
    ) {
        let conflict = drift::describe_conflict(desired, before, &written.object);
        if conflict.is_some() {
            let id = &desired.id;
            tracing::info!(kind = %id.kind.kind, namespace = id.key.namespace, name = id.key.name, "object applied");
            self.metrics
                .count_action(write_action(desired, before, description));
        }
        self.watches.expect(&desired.id, &written.object);
        let view = drift::view(written.object);
        let record = Record::new(desired, &view, written.warnings, self.env.now());
        result.record = Some(record.after_write(result.record.as_ref(), conflict));
        result.state = ObjectState::Owned(view);
    }

    /// Records an absent object in `result` and returns whether it has already run and must not be recreated.
    fn was_cleaned_up(&self, desired: &Desired, description: &Value, result: &mut Reconciled) -> bool {
        let id = &desired.id;
        let (watched, list_count) = (self.watches.last_status(id), self.watches.list_count(id));
        let history = History {
            reported: outcome::last_seen(description, id),
            applied: result.record.is_some(),
            watched: watched.as_ref(),
            gapless: list_count.is_some()
                && result
                    .record
                    .as_ref()
                    .is_some_and(|record| record.list_count == list_count)
                && self.watches.get(id).flatten().is_none(),
        };
        let Some(status) = finished::cleaned_up(desired, &history) else {
            result.state = ObjectState::NotOwned;
            return false;
        };
        // Its last watch events may still be in flight.
        result.unwatched = !finished::is_final(&status) && result.record.is_some();
        result.state = ObjectState::CleanedUp(status);
        true
    }

    /// Waits until a CRD is established. A timeout is ignored, because applying the custom objects reports the missing
    /// kind.
    pub(crate) async fn wait_established(&self, resource: &ApiResource, crd: &Value) {
        let is_established = |live: &Value| {
            let mut conditions = items(&live["status"]["conditions"]);
            conditions.any(|condition| condition["type"] == "Established" && condition["status"] == "True")
        };
        if is_established(crd) {
            return;
        }
        for _ in 0..ESTABLISH_TRIES {
            match self.member.get(resource, None, meta::name(crd)).await {
                Ok(live) if !is_established(&live) => tokio::time::sleep(ESTABLISH_PERIOD).await,
                Ok(_) | Err(_) => return,
            }
        }
    }
}

fn inherit(desired: &Desired, live: &mut Value, description: &Value) {
    if terms::replaces_flux(description) {
        crate::fields::flux::inherit(&desired.object, live);
    } else if terms::replaces_argocd(description) {
        argocd::inherit(&desired.object, live);
    }
}

/// Describes what has happened to an object since its template was applied, if a write would undo that.
async fn unrepaired(
    member: &Client,
    resource: &ApiResource,
    desired: &Desired,
    live: Option<&Value>,
    description: &Value,
    result: &Reconciled,
) -> Option<String> {
    let Some(live) = live else {
        return (result.record.is_some() && was_applied(description)).then(|| "it was deleted".to_owned());
    };
    if !desired.was_applied_to(live) || !matches!(result.state, ObjectState::Owned(_)) {
        return None;
    }
    // What would still differ is the server's normalization.
    let applied = dry_run(member, resource, desired, live).await;
    let remaining = Vec::from_iter(applied.iter().flat_map(|it| drift::differences(desired, it)));
    let paths = Vec::from_iter(
        drift::differences(desired, live)
            .into_iter()
            .filter(|it| !remaining.contains(it))
            .map(|it| it.0),
    );
    (!paths.is_empty() || applied.is_some_and(|it| it["spec"] != live["spec"]))
        .then(|| format!("{} changed", drift::format_paths(paths)))
}

fn was_applied(description: &Value) -> bool {
    let view = fleet_api::apps::Description::view(description);
    view.is_success() && view.status().observed_generation() == Some(meta::generation(description))
}

/// Returns the metric label for a write.
fn write_action(desired: &Desired, before: Option<&Value>, description: &Value) -> Action {
    match before {
        Some(before) if desired.was_applied_to(before) => Action::Repaired,
        Some(_) => Action::Changed,
        None if was_applied(description) => Action::Repaired,
        None => Action::Created,
    }
}
