//! What a commit promises a member: its drops go last (condition 2), and a failure leaves or brings back the earlier content.

use super::{Fault, Member};
use crate::model::{Item, Key, Kind, has};
use crate::observed::{Event, Object};

/// The default promises nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Promises {
    dropped: Vec<Item>,
    /// Each dropped object with one that must exist before it goes.
    waits: Vec<(Key, Key)>,
    /// What a member has for as long as the failed application does not reach it.
    pub(crate) earlier: Vec<Item>,
    /// What must neither change nor go.
    pub(crate) frozen: Vec<Item>,
    /// The workloads that must run, with this content, once the step has settled.
    pub(crate) expected: Vec<Item>,
}

impl Promises {
    pub(crate) fn between(before: &[Item], after: &[Item]) -> Self {
        let only_in = |items: &[Item], others: &[Item]| {
            let lasting = items
                .iter()
                .filter(|it| !it.is_hook() && it.key.kind != Kind::Job);
            lasting.filter(|it| !has(others, &it.key)).cloned().collect()
        };
        let mut dropped: Vec<Item> = only_in(before, after);
        // What leaves a chart is dropped by the application that has the chart now.
        for Item { place, .. } in dropped.iter_mut().filter(|it| it.place.chart.is_some()) {
            *place = after
                .iter()
                .map(|it| it.place)
                .find(|it| it.chart == place.chart)
                .unwrap_or(*place);
        }
        let added: Vec<Item> = only_in(after, before);
        let pairs = dropped
            .iter()
            .flat_map(|old| added.iter().map(move |new| (old, new)));
        let waits = pairs.filter(|(old, new)| old.place.app != new.place.app);
        Self {
            waits: waits
                .map(|(old, new)| (old.key.clone(), new.key.clone()))
                .collect(),
            dropped,
            ..Self::default()
        }
    }

    /// Adds the waits of a commit that a member has missed, as far as they concern what is `wanted` now.
    pub(crate) fn catch_up(&mut self, missed: &Self, wanted: &[Item]) {
        let waits = missed
            .waits
            .iter()
            .filter(|(old, new)| !has(wanted, old) && has(wanted, new));
        self.waits.extend(waits.cloned());
    }

    /// Returns the objects of `before` that the commit drops.
    pub(crate) fn dropped(&self) -> &[Item] {
        &self.dropped
    }
}

fn has_content(object: &Object, item: &Item) -> bool {
    !object.is_terminating
        && (!item.is_workload()
            || object.version == item.version && item.uses.iter().all(|it| object.uses.contains(it)))
}

impl Member<'_> {
    fn live(&self, key: &Key) -> Option<usize> {
        self.objects.iter().position(|it| it.object.key == *key)
    }

    /// Judges a write of the live object with this index.
    pub(super) fn check_promises(&self, index: usize, event: &Event) -> Option<Fault> {
        let (promises, object) = (&self.phase.intent.promises, &event.object);
        let is_deleted =
            (event.is_gone || object.is_terminating) && !self.objects[index].object.is_terminating;
        let frozen = promises.frozen.iter().find(|it| it.key == object.key);
        if frozen.is_some_and(|it| {
            is_deleted || has_content(&self.objects[index].object, it) && !has_content(object, it)
        }) {
            let verb = if is_deleted { "deleted" } else { "changed" };
            return Some(self.fault(
                index,
                &format!("a failed application has not reached the cluster, {verb}"),
                &[],
            ));
        }
        let mut waits = promises
            .waits
            .iter()
            .filter(|it| is_deleted && it.0 == object.key);
        let (_, lacking) = waits.find(|it| self.live(&it.1).is_none())?;
        let mut fault = self.fault(index, "condition 2: before the rest of its commit, deleted", &[]);
        fault.context = format!("; {lacking} does not exist yet");
        Some(fault)
    }

    /// Returns the first expected workload that lacks its content, or something that it uses.
    pub(super) fn missing(&self) -> Option<Fault> {
        let intent = &self.phase.intent;
        intent
            .promises
            .expected
            .iter()
            .filter(|it| it.is_workload())
            .find_map(|item| {
                let exists = |key: &Key| {
                    self.objects
                        .iter()
                        .any(|it| it.object.key == *key && !it.object.is_terminating)
                };
                let (what, key) = match self.live(&item.key) {
                    None => ("is missing", &item.key),
                    Some(index) if !has_content(&self.objects[index].object, item) => {
                        ("has other content", &item.key)
                    }
                    Some(_) => ("lacks what it uses", item.uses.iter().find(|it| !exists(it))?),
                };
                Some(Fault {
                    signature: format!("a workload {what} ({:?})", intent.cause),
                    key: key.clone(),
                    step: self.phase.step,
                    context: String::new(),
                })
            })
    }
}
