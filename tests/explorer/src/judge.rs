//! Replays a member's writes against what the user meant, and applies the rule of deletion to them. Pure, and written
//! from the rule alone: it reads none of the program's bookkeeping except a retention deadline.
//!
//! Condition 2 is checked as far as a step has [`Promises`]. Where the rule can be read in several ways, a deletion is a fault only if every reading
//! forbids it, and a leftover only if every reading demands that it goes: see [`holds`].

mod commit;
mod holds;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

pub(crate) use self::commit::Promises;
use self::holds::{Hold, Scope, family};
use crate::model::{App, Item, Key, Kind, Mark, Place, has};
use crate::observed::{Event, Object};

/// How long before a DELETE the program may have made its last check.
const RACE: Duration = Duration::from_secs(3);
/// How much earlier a deadline may be, because it has whole seconds.
const ROUNDING: Duration = Duration::from_millis(1100);

/// What a step does that may delete something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Cause {
    #[default]
    Drop,
    Deletion,
    ChartMode,
    Replacement,
    FailedRelease,
    Rollback,
    Undo,
    ConfirmedUndo,
    Purge,
    /// The content does not change.
    Time,
}

/// What the user means a member to have.
#[derive(Clone, Debug, Default)]
pub(crate) struct Intent {
    pub(crate) cause: Cause,
    pub(crate) wanted: Vec<Item>,
    /// What only the revision has that fails or is undone.
    pub(crate) abandoned: Vec<Item>,
    /// The step that committed that revision.
    pub(crate) abandoned_in_step: usize,
    /// What only the revision has that a failure returns to.
    pub(crate) stable: Vec<Item>,
    /// The object whose immutable field is edited.
    pub(crate) replaced: Option<Key>,
    pub(crate) objects_mode: BTreeSet<App>,
    pub(crate) marked_apps: BTreeSet<App>,
    pub(crate) marked_chart: Option<Place>,
    /// The marks that people have set, as opposed to the program.
    pub(crate) marks: Vec<(Key, Mark)>,
    pub(crate) deleted_by_others: Vec<Key>,
    pub(crate) promises: Promises,
    /// What the commits had that were made while the second member was offline, or with a typo. Nothing has waited for them, so
    /// either member may get one of them late.
    pub(crate) missed: Vec<Item>,
    pub(crate) is_offline: bool,
}

impl Intent {
    /// The intent for a member after the first wave, which a version that fails never reaches.
    pub(crate) fn in_later_wave(mut self) -> Self {
        if self.cause == Cause::Rollback {
            self.abandoned.clear();
        }
        self.promises.frozen.clone_from(&self.promises.earlier);
        if !self.promises.earlier.is_empty() {
            self.promises.expected.clone_from(&self.promises.earlier);
        } else if self.is_offline {
            self.promises.expected.clear();
        }
        self
    }

    fn is_release(&self, place: Place) -> bool {
        place.chart.is_some() && !self.objects_mode.contains(&place.app)
    }

    fn has_release(&self, place: Place) -> bool {
        self.is_release(place) && self.wanted.iter().any(|it| it.place.chart == place.chart)
    }

    fn protects(&self, place: Place) -> bool {
        self.marked_apps.contains(&place.app) || self.marked_chart == Some(place)
    }
}

/// The time during which one intent holds. A step has two: until it has settled, and after that.
#[derive(Clone, Debug)]
pub(crate) struct Phase {
    pub(crate) step: usize,
    pub(crate) is_settled: bool,
    pub(crate) start: Duration,
    /// The member's last write before the phase.
    pub(crate) resource_version: u64,
    pub(crate) intent: Intent,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Fault {
    /// Equal for faults that break the same condition in the same way.
    pub(crate) signature: String,
    pub(crate) key: Key,
    pub(crate) step: usize,
    /// The other dropped objects of that moment, each with its reason to stay.
    pub(crate) context: String,
}

#[derive(Debug, Default)]
pub(crate) struct Verdict {
    /// The first deletion that the rule forbids.
    pub(crate) deletion: Option<Fault>,
    /// What must still go, once the retention period has passed.
    pub(crate) leftovers: Vec<Fault>,
    /// What must still arrive or return.
    pub(crate) missing: Option<Fault>,
}

/// For how long some reading of the rule lets a dropped object stay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum MayStay {
    #[default]
    No,
    UntilPurged,
    UntilWanted,
    Forever,
}

/// What is known of a live object's past.
#[derive(Debug, Default)]
struct Past {
    created_in_step: usize,
    is_foreign: bool,
    /// The last item that named it, and whether that was in a release.
    item: Option<(Item, bool)>,
    /// Its place when it was last delivered without a failure.
    installed_in: Option<Place>,
    /// Every owner that it has had.
    owners: BTreeSet<String>,
    /// For a Secret, the claims that a workload has used together with it since it was last wanted.
    used_with: BTreeSet<Key>,
    /// The same, at any time.
    ever_used_with: BTreeSet<Key>,
    is_in_marked_place: bool,
    has_left_chart: bool,
    is_stepped_back: bool,
    is_taken_over: bool,
    is_purged: bool,
    may_stay: MayStay,
    /// The earliest time at which its retention period can have begun.
    free_since: Option<Duration>,
    deadline_seen: Option<Duration>,
    had_deadline: bool,
    /// The last step at whose start only the retention period could hold it, and that start.
    deletable_at: Option<(usize, Duration)>,
}

#[derive(Debug)]
struct Live {
    object: Object,
    past: Past,
}

struct Member<'a> {
    objects: Vec<Live>,
    /// The objects that were deleted in this phase. Helm creates them again if its upgrade fails.
    gone: Vec<Live>,
    phase: &'a Phase,
    retention: Duration,
}

/// Judges one member. The events are ordered by resource version, and a `retention` of zero is none.
pub(crate) fn judge(phases: &[Phase], events: &[Event], retention: Duration) -> Verdict {
    let Some(phase) = phases.first() else {
        return Verdict::default();
    };
    let mut member = Member {
        objects: Vec::new(),
        gone: Vec::new(),
        phase,
        retention,
    };
    let mut later = phases[1..].iter().peekable();
    let mut previous_version = 0;
    for event in events {
        while let Some(phase) = later.next_if(|it| it.resource_version < event.resource_version) {
            member.begin(phase);
        }
        if previous_version <= member.phase.resource_version {
            member.note_arrival(event.time);
        }
        previous_version = event.resource_version;
        if let Some(fault) = member.observe(event) {
            return Verdict {
                deletion: Some(fault),
                ..Verdict::default()
            };
        }
    }
    later.for_each(|phase| member.begin(phase));
    Verdict {
        deletion: None,
        leftovers: member.leftovers(),
        missing: member.missing(),
    }
}

impl<'a> Member<'a> {
    fn begin(&mut self, phase: &'a Phase) {
        self.update(phase.start);
        if !phase.is_settled {
            let holds = self.holds(Scope::AllButRetention);
            for (live, _) in self
                .objects
                .iter_mut()
                .zip(holds)
                .filter(|(_, hold)| hold.is_none())
            {
                live.past.deletable_at = Some((phase.step, phase.start));
            }
            if phase.intent.cause != Cause::Time {
                for Live { past, .. } in &mut self.objects {
                    (past.is_stepped_back, past.is_taken_over) = (false, false);
                }
            }
        }
        self.phase = phase;
        self.gone.clear();
        self.update(phase.start);
    }

    /// A busy hub delivers late, so a drop's period begins no earlier than shortly before the step's first write.
    fn note_arrival(&mut self, now: Duration) {
        let phase = self.phase;
        if !phase.is_settled && phase.intent.cause != Cause::Time {
            for live in self
                .objects
                .iter_mut()
                .filter(|it| it.past.free_since == Some(phase.start) && !it.past.had_deadline)
            {
                live.past.free_since = Some(phase.start.max(now.saturating_sub(RACE)));
            }
        }
    }

    fn observe(&mut self, event: &Event) -> Option<Fault> {
        let object = &event.object;
        let index = self.objects.iter().position(|it| it.object.uid == object.uid);
        if let Some(fault) = index.and_then(|it| self.check_promises(it, event)) {
            return Some(fault);
        }
        let is_judged = |live: &Live| {
            let is_managed = matches!(object.key.kind, Kind::Pod | Kind::ReplicaSet) && !live.past.is_foreign;
            let is_theirs = self.phase.intent.deleted_by_others.contains(&object.key);
            !(live.object.is_terminating || is_managed || is_theirs || object.key.kind == Kind::Release)
        };
        if let Some(index) =
            index.filter(|it| (event.is_gone || object.is_terminating) && is_judged(&self.objects[*it]))
        {
            self.update(event.time);
            if let Some(fault) = self.check_deletion(index, event.time) {
                return Some(fault);
            }
        }
        let mut past = match index {
            Some(index) => self.objects.remove(index).past,
            None => Past {
                created_in_step: self.phase.step,
                is_foreign: object.is_foreign,
                item: self
                    .gone
                    .iter()
                    .find(|it| it.object.key == object.key && !object.is_foreign)
                    .and_then(|it| it.past.item.clone()),
                ..Past::default()
            },
        };
        past.owners.extend(object.owners.iter().cloned());
        past.deadline_seen = object
            .has_deadline
            .then(|| past.deadline_seen.unwrap_or(event.time));
        past.had_deadline |= object.has_deadline;
        let all = if event.is_gone {
            &mut self.gone
        } else {
            &mut self.objects
        };
        all.push(Live {
            object: object.clone(),
            past,
        });
        None
    }

    fn check_deletion(&self, index: usize, now: Duration) -> Option<Fault> {
        // A period that cannot run is not the cause.
        let hold = self.holds(Scope::Conditions1To4)[index].or(self.holds(Scope::All { now })[index])?;
        let past = &self.objects[index].past;
        let was_just_deletable = past.deletable_at.is_some_and(|(step, start)| {
            step == self.phase.step && !self.phase.is_settled || now < start + RACE
        });
        if was_just_deletable && !self.is_retained(index, now) {
            return None;
        }
        Some(self.fault(
            index,
            &format!("{hold}, deleted"),
            &self.holds(Scope::All { now }),
        ))
    }

    fn leftovers(&mut self) -> Vec<Fault> {
        self.update(self.phase.start);
        let holds = self.holds(Scope::AnyReading);
        let is_ours = |Live { object, past }: &Live| {
            past.item.is_some() || past.had_deadline || object.key.kind == Kind::Release
        };
        // Kubernetes keeps a deleted claim while the finished pod of a hook mounts it.
        let is_deleted = |Live { object, .. }: &Live| object.is_terminating && object.key.kind == Kind::Claim;
        let left = (0..holds.len()).filter(|it| {
            holds[*it].is_none() && is_ours(&self.objects[*it]) && !is_deleted(&self.objects[*it])
        });
        left.map(|it| {
            self.fault(
                it,
                &format!("leftover: {:?}, not deleted", self.objects[it].object.key.kind),
                &holds,
            )
        })
        .collect()
    }

    fn fault(&self, index: usize, what: &str, holds: &[Option<Hold>]) -> Fault {
        let Live { object, past } = &self.objects[index];
        let form = match &past.item {
            Some((item, _)) if item.is_hook() => "a hook",
            Some((_, true)) => "in a release",
            Some((_, false)) => "a manifest",
            None => "not delivered",
        };
        let signature = format!("{what} ({form}; {:?})", self.phase.intent.cause);
        let others = self.objects.iter().zip(holds).filter(|(live, hold)| {
            (live.past.item.is_some() || live.past.is_foreign && live.object.key.kind != Kind::Namespace)
                && **hold != Some(Hold::Wanted)
                && live.object.uid != object.uid
        });
        let context = others.map(|(live, hold)| {
            format!(
                "; {}: {}",
                live.object.key,
                hold.map_or("may go".to_owned(), |it| it.to_string())
            )
        });
        Fault {
            signature,
            key: object.key.clone(),
            step: self.phase.step,
            context: context.collect(),
        }
    }

    /// Brings every object's past up to the current intent, and starts or resets its retention period.
    fn update(&mut self, now: Duration) {
        for index in 0..self.objects.len() {
            self.note_place(index);
        }
        for index in 0..self.objects.len() {
            self.note_drop(index);
        }
        let holds = self.holds(Scope::Conditions1To4);
        for (Live { object, past }, hold) in self.objects.iter_mut().zip(holds) {
            // A hold may be too short for the program to notice, unless it outlasts the deadline.
            let is_noticed = past
                .deadline_seen
                .is_none_or(|it| now > it + self.retention + RACE)
                || has(&self.phase.intent.wanted, &object.key);
            let is_racing =
                past.deletable_at.is_some_and(|(_, start)| now < start + RACE) || !self.phase.is_settled;
            if hold.is_none() {
                past.free_since.get_or_insert(self.phase.start);
            } else if is_noticed && !is_racing {
                past.free_since = None;
            }
        }
    }

    fn note_place(&mut self, index: usize) {
        let (phase, intent) = (self.phase, &self.phase.intent);
        let key = self.objects[index].object.key.clone();
        let users = self
            .objects
            .iter()
            .map(|it| &it.object.uses)
            .filter(|uses| key.kind == Kind::Secret && uses.contains(&key));
        let claims: Vec<Key> = users
            .flatten()
            .filter(|it| it.kind == Kind::Claim)
            .cloned()
            .collect();
        let past = &mut self.objects[index].past;
        if phase.is_settled && has(&intent.wanted, &key) {
            past.used_with.clear();
        }
        past.used_with.extend(claims.iter().cloned());
        past.ever_used_with.extend(claims);

        let items: Vec<&Item> = intent
            .wanted
            .iter()
            .chain(&intent.abandoned)
            .chain(
                intent
                    .missed
                    .iter()
                    .filter(|_| self.objects[index].past.item.is_none()),
            )
            .filter(|it| it.key == key)
            .collect();
        let Some(item) = items.first() else { return };
        let is_wanted = has(&intent.wanted, &key);
        let is_installed = is_wanted && phase.is_settled && intent.cause != Cause::FailedRelease;
        for index in family(&self.objects, index) {
            let past = &mut self.objects[index].past;
            let is_marked = items.iter().all(|it| intent.protects(it.place));
            let has_arrived = is_installed || past.created_in_step == phase.step;
            past.is_in_marked_place =
                is_marked && past.item.is_some() && (past.is_in_marked_place || has_arrived);
            past.is_purged &= !is_wanted;
            if is_installed {
                (past.has_left_chart, past.is_stepped_back, past.is_taken_over) = (false, false, false);
                past.may_stay = Some(past.may_stay)
                    .filter(|it| *it == MayStay::Forever)
                    .unwrap_or_default();
            }
        }
        let past = &mut self.objects[index].past;
        past.item = Some(((*item).clone(), intent.is_release(item.place)));
        if is_installed {
            past.installed_in = Some(item.place).filter(|it| intent.is_release(*it));
        }
        // A chart that is delivered as objects marks its CRDs and its Namespace.
        let is_marked_by_chart = item.place.chart.is_some()
            && !intent.is_release(item.place)
            && matches!(key.kind, Kind::Crd | Kind::Namespace);
        if is_marked_by_chart || item.is_hook() || items.iter().any(|it| intent.protects(it.place)) {
            self.allow(index, MayStay::Forever);
        }
    }

    fn note_drop(&mut self, index: usize) {
        let (phase, intent) = (self.phase, &self.phase.intent);
        let Live { object, past } = &self.objects[index];
        let Some((item, is_in_release)) = past.item.clone() else {
            // A mark protects a release also after its objects have moved out, or while it is waiting to go.
            let is_marked = |app: &App| {
                object.key.name.starts_with(
                    &Place {
                        app: *app,
                        chart: None,
                    }
                    .to_string(),
                )
            };
            // A StatefulSet goes without its claims, so a purge may find only those.
            let is_purged =
                intent.cause == Cause::Purge && object.key.kind == Kind::Claim && past.had_deadline;
            let is_marked_chart = intent
                .marked_chart
                .is_some_and(|it| it.to_string() == object.key.name);
            if object.key.kind == Kind::Release
                && (is_marked_chart || intent.marked_apps.iter().any(is_marked))
            {
                self.allow(index, MayStay::Forever);
            }
            self.objects[index].past.is_purged |= is_purged;
            return;
        };
        let (key, is_abandoned) = (object.key.clone(), has(&intent.abandoned, &object.key));
        let is_wanted = has(&intent.wanted, &key);
        if is_wanted && !is_abandoned {
            return;
        }
        let is_undo = matches!(intent.cause, Cause::Undo | Cause::ConfirmedUndo);
        let is_waived =
            matches!(intent.cause, Cause::Purge | Cause::ConfirmedUndo if is_abandoned || !is_undo);
        let is_taken_over = is_abandoned && past.created_in_step < intent.abandoned_in_step;
        let is_moving = is_abandoned || !phase.is_settled && has(&intent.stable, &key);
        let leaves_chart = !is_moving
            && intent.cause != Cause::FailedRelease
            && past.installed_in.is_some_and(|it| intent.has_release(it));
        let leaves_chart_in_undo = is_undo && past.installed_in.is_some_and(|it| intent.has_release(it));
        let may_leave_chart = is_in_release && intent.has_release(item.place) || leaves_chart;
        let leaves_release = is_abandoned
            && is_in_release
            && (self.has_stateful_set(item.place) || self.has_claim(item.place));
        let may_be_data = self.may_be_data(index) || matches!(key.kind, Kind::Crd | Kind::Namespace);
        // A Namespace or CRD may be released for good, instead of waiting for what is not ours.
        let is_not_ours = |Live { object, past }: &Live| {
            let is_theirs = past.is_foreign && (past.item.is_some() || key.kind == Kind::Crd);
            is_theirs
                || past.may_stay >= MayStay::UntilWanted
                || intent.marks.iter().any(|it| it.0 == object.key)
        };
        if self
            .objects
            .iter()
            .any(|it| it.object.key.containers().any(|it| it == key) && is_not_ours(it))
            || intent.protects(item.place)
        {
            self.allow(index, MayStay::Forever);
        } else if is_taken_over {
            self.allow(index, MayStay::UntilWanted);
        } else if leaves_release || may_be_data && (is_abandoned || may_leave_chart) {
            self.allow(index, MayStay::UntilPurged);
        }
        let past = &mut self.objects[index].past;
        past.is_taken_over |= is_taken_over && !is_waived;
        // It has left with its release. A later one of that name has never had it.
        past.installed_in = past
            .installed_in
            .filter(|it| is_moving || intent.has_release(*it));
        for index in family(&self.objects, index) {
            let past = &mut self.objects[index].past;
            past.is_purged |= is_waived;
            past.is_stepped_back |= is_abandoned;
            past.has_left_chart |= leaves_chart || leaves_chart_in_undo;
        }
    }

    fn allow(&mut self, index: usize, may_stay: MayStay) {
        for index in family(&self.objects, index) {
            let past = &mut self.objects[index].past;
            past.may_stay = past.may_stay.max(may_stay);
        }
    }
}
