//! Remembers how far each Description has come, and tells the controller of releases when it is their turn.
//!
//! A turn that has begun stays open for its spec and run, so that an outage in a low step does not stop the repair of the
//! others. After a restart, a Description that was not fully applied goes through its turns again.

use std::sync::Arc;

use clock::MutexExt as _;
use distribution::render::{base, steps};
use fleet_api::apps::Description;
use fleet_api::run::{Position, RUN_ID, When, is_ordered};
use k8s_client::ObjectKey;
use machinery::meta;
use serde_json::Value;

use super::Deployer;
use crate::desired::Desired;
use crate::schedule::{self, Turn};

/// A Description's UID, generation and [`RUN_ID`].
pub(super) type Attempt = (String, i64, Option<String>);

fn attempt(description: &Value) -> Attempt {
    let run = meta::annotation(description, RUN_ID).map(str::to_owned);
    (
        meta::uid(description).to_owned(),
        meta::generation(description),
        run,
    )
}

/// Returns whether the controllers have found marks in the application of a generic Description.
pub(super) fn has_order(generic: &Value) -> bool {
    is_ordered(generic) || meta::annotation(generic, RUN_ID).is_some()
}

impl Deployer {
    /// Returns the last turn that this process has begun.
    pub(super) fn reached(&self, description: &Value) -> Option<Turn> {
        let turns = self.turns.locked();
        let (of, turn) = turns.get(&ObjectKey::from_object(description))?;
        (*of == attempt(description)).then_some(*turn)
    }

    pub(super) fn set_reached(&self, description: &Value, turn: Turn) {
        self.turns
            .locked()
            .insert(ObjectKey::from_object(description), (attempt(description), turn));
    }

    /// Returns the turn that a Description's status proves, given the Jobs of its run.
    pub(super) fn reported_turn(&self, description: &Value, jobs: &[&Desired]) -> Option<Turn> {
        let view = Description::view(description);
        let mut before = jobs
            .iter()
            .filter(|it| When::of(&it.object) == Some(When::Before));
        let is_current = view.status().observed_generation() == Some(meta::generation(description));
        (view.is_success() && is_current && before.all(|it| self.has_started(it, description)))
            .then_some(Turn::PRUNE)
    }

    /// Returns the other Description of the same application, unless that is terminating.
    pub(super) fn sibling(&self, description: &Value) -> Option<Arc<Value>> {
        let name = base::sibling_name(meta::name(description))?;
        self.descriptions
            .get(Some(&self.config.namespace), &name)
            .filter(|it| !meta::is_deleting(it))
    }

    /// Returns the Helm Description that was rendered together with a generic one that orders it.
    pub(super) fn linked_releases(&self, generic: &Value) -> Option<Arc<Value>> {
        steps::has_link(generic)
            .then(|| self.sibling(generic))?
            .filter(|it| steps::is_linked(generic, it))
    }

    /// Returns the position of the chart at `index` of a Helm Description, if that step has not begun.
    pub fn awaited_step(&self, helm: &Value, index: usize) -> Option<Position> {
        let (_, position) = is_ordered(helm).then(|| schedule::charts(helm).nth(index))??;
        let generic = self.sibling(helm).filter(|it| steps::is_linked(it, helm));
        (generic.and_then(|it| self.reached(&it)) < Some(Turn::start_of(position))).then_some(position)
    }

    /// Returns whether the releases that a Helm Description has dropped must stay until a later step.
    pub fn delays_uninstall(&self, helm: &Value) -> bool {
        let generic = self.sibling(helm).filter(|it| has_order(it));
        let is_ahead = is_ordered(helm)
            && !meta::is_deleting(helm)
            && !generic.as_ref().is_some_and(|it| steps::is_linked(it, helm));
        is_ahead || generic.is_some_and(|it| self.reached(&it) < Some(Turn::PRUNE))
    }
}
