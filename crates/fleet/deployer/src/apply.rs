//! Reconciles one object in the member: reads it, asks [`step`] what to do, does it.

use std::time::Duration;

use clock::Env;
use jiff::Timestamp;
use kubeio::{Client, Mapper, ObjectKey};
use machinery::json::items;
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;

use crate::desired::{self, Desired};
use crate::disposal;
use crate::drift::{self, Record};
use crate::finished::{self, History};
use crate::metrics::{Done, Metrics};
use crate::outcome::{self, Problem, Sight};
use crate::plan::ObjectId;
use crate::step::{Step, is_plain_edit, step};
use crate::watches::Watches;
use crate::write::{NotWritten, Written, edit, write};

/// How long a CRD may take to be established, and how often that is checked.
const ESTABLISH_TRIES: u32 = 50;
const ESTABLISH_PERIOD: Duration = Duration::from_millis(100);
/// How often an object is read and written in one pass while others keep changing it.
const WRITE_TRIES: u32 = 5;

/// Whether a Description exists.
pub(crate) type Exists<'a> = &'a (dyn Fn(&ObjectKey) -> bool + Sync);

/// What became of one object in a pass.
pub(crate) struct Reconciled {
    pub(crate) sight: Sight,
    pub(crate) problem: Option<Problem>,
    /// For the next pass.
    pub(crate) record: Option<Record>,
    /// When a repair that is held back is due.
    pub(crate) due: Option<Timestamp>,
    /// Whether the watch has not shown the object yet, and so might not show its deletion.
    pub(crate) unwatched: bool,
}

impl Reconciled {
    pub(crate) fn new(record: Option<Record>) -> Self {
        Self {
            sight: Sight::Unknown,
            problem: None,
            record,
            due: None,
            unwatched: false,
        }
    }
}

/// What applying needs.
pub(crate) struct Applier {
    pub(crate) child: Client,
    pub(crate) mapper: Mapper,
    pub(crate) watches: Watches,
    pub(crate) metrics: Metrics,
    pub(crate) env: Env,
}

impl Applier {
    /// The resource of an object's kind.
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

    /// Brings one object to what its Description wants. `record` is what the last pass left.
    pub(crate) async fn reconcile(
        &self,
        desired: &Desired,
        resource: &ApiResource,
        description: &Value,
        record: Option<Record>,
        exists: Exists<'_>,
    ) -> Reconciled {
        let id = &desired.id;
        let mut state = Reconciled::new(record.filter(|record| record.hash == desired.hash));
        let lists = self.watches.lists(id);
        let cached = self.watches.get(id).flatten();
        let is_done = match cached {
            Some(view) if self.concludes(desired, &view, exists, &mut state) => true,
            Some(view) if is_plain_edit(desired, &view) => {
                let written = edit(&self.child, resource, desired, &view).await;
                written
                    .map(|written| self.note(desired, Some(&view), written, description, &mut state))
                    .is_some()
            }
            Some(_) | None => false,
        };
        if !is_done {
            let mut tries = 1;
            while !self
                .attempt(desired, resource, description, exists, &mut state)
                .await
            {
                if tries == WRITE_TRIES {
                    state.problem = Some(Problem::Changing(id.clone()));
                    break;
                }
                tries += 1;
            }
            state.unwatched |=
                matches!(state.sight, Sight::Ours(_)) && self.watches.get(id).flatten().is_none();
        }
        if let Some(record) = &mut state.record {
            if matches!(state.sight, Sight::Ours(_)) {
                record.lists = lists;
            }
            let problem = record.problem(id, self.env.now());
            state.problem = state.problem.or(problem);
        }
        state
    }

    /// Takes note of a live object; answers whether there is nothing to write.
    fn concludes(&self, desired: &Desired, view: &Value, exists: Exists<'_>, state: &mut Reconciled) -> bool {
        let (id, now) = (desired.id.clone(), self.env.now());
        state.sight = Sight::of(view.clone(), Some(&desired.owner));
        match step(desired, view, state.record.as_ref(), exists, now) {
            Step::Write => return false,
            Step::Nothing => {
                let record = state
                    .record
                    .get_or_insert_with(|| Record::new(desired, view, Vec::new(), now));
                record.release_brake();
            }
            Step::Share => (state.sight, state.record) = (Sight::Shared(view.clone()), None),
            Step::Wait => {
                let waits_for = disposal::waits_for(view);
                state.problem = Some(Problem::Terminating { id, waits_for });
            }
            Step::Refuse(other) => {
                (state.problem, state.record) = (Some(Problem::OwnedByAnother { id, other }), None);
            }
        }
        true
    }

    /// Reads the object and writes it if need be; answers `false` if it changed in between.
    async fn attempt(
        &self,
        desired: &Desired,
        resource: &ApiResource,
        description: &Value,
        exists: Exists<'_>,
        state: &mut Reconciled,
    ) -> bool {
        let id = &desired.id;
        let live = match self
            .child
            .get_opt(resource, id.key.namespace(), &id.key.name)
            .await
        {
            Ok(live) => live.map(desired::unmark_copy),
            Err(error) => {
                (state.sight, state.problem) = (
                    Sight::Unknown,
                    Some(Problem::from_error(id, "get", resource, &error)),
                );
                return true;
            }
        };
        let is_settled = match &live {
            Some(live) => self.concludes(desired, &drift::view(live.clone()), exists, state),
            None => self.was_cleaned_up(desired, description, state),
        };
        if is_settled {
            return true;
        }
        state.due = state
            .record
            .as_mut()
            .and_then(|record| record.brake(self.env.now()));
        if state.due.is_some() {
            return true;
        }
        match write(&self.child, resource, desired, live.as_ref()).await {
            Ok(written) => self.note(desired, live.as_ref(), written, description, state),
            Err(NotWritten::Stale) => return false,
            Err(NotWritten::Missing(problem)) => {
                // If it is the kind that went, discovery says so next time.
                self.mapper.forget(&id.kind);
                state.problem = Some(problem);
            }
            Err(NotWritten::Failed(problem)) => state.problem = Some(problem),
        }
        true
    }

    /// Takes note of a write.
    fn note(
        &self,
        desired: &Desired,
        before: Option<&Value>,
        written: Written,
        description: &Value,
        state: &mut Reconciled,
    ) {
        let culprit = drift::culprit(desired, before, &written.object);
        if culprit.is_some() {
            let id = &desired.id;
            tracing::info!(kind = %id.kind.kind, namespace = id.key.namespace, name = id.key.name, "object applied");
            self.metrics.done(done(desired, before, description));
        }
        let view = drift::view(written.object);
        let record = Record::new(desired, &view, written.warnings, self.env.now());
        state.record = Some(record.after(state.record.as_ref(), culprit));
        state.sight = Sight::Ours(view);
    }

    /// Takes note of an absent object; answers whether it has run and is not to be created again.
    fn was_cleaned_up(&self, desired: &Desired, description: &Value, state: &mut Reconciled) -> bool {
        let id = &desired.id;
        let (watched, lists) = (self.watches.last_status(id), self.watches.lists(id));
        let history = History {
            reported: outcome::last_seen(description, id),
            applied: state.record.is_some(),
            watched: watched.as_ref(),
            gapless: lists.is_some()
                && state.record.as_ref().is_some_and(|record| record.lists == lists)
                && self.watches.get(id).flatten().is_none(),
        };
        let Some(status) = finished::cleaned_up(desired, &history) else {
            state.sight = Sight::NotOurs;
            return false;
        };
        // Its last events may still be on their way.
        state.unwatched = !finished::is_final(&status) && state.record.is_some();
        state.sight = Sight::CleanedUp(status);
        true
    }

    /// Waits until a CRD is established. If that takes too long, applying its objects says what is missing.
    pub(crate) async fn established(&self, resource: &ApiResource, definition: &Value) {
        let is_established = |live: &Value| {
            let mut conditions = items(&live["status"]["conditions"]);
            conditions.any(|condition| condition["type"] == "Established" && condition["status"] == "True")
        };
        if is_established(definition) {
            return;
        }
        for _ in 0..ESTABLISH_TRIES {
            match self.child.get(resource, None, meta::name(definition)).await {
                Ok(live) if !is_established(&live) => tokio::time::sleep(ESTABLISH_PERIOD).await,
                Ok(_) | Err(_) => return,
            }
        }
    }
}

/// How a write is counted.
fn done(desired: &Desired, before: Option<&Value>, description: &Value) -> Done {
    let status = &description["status"];
    let was_applied =
        status["phase"] == "Success" && status["observedGeneration"] == meta::generation(description);
    match before {
        Some(before) if desired.was_applied_to(before) => Done::Repaired,
        Some(_) => Done::Changed,
        None if was_applied => Done::Repaired,
        None => Done::Created,
    }
}
