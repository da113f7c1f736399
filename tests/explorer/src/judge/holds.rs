//! Why each object of a member must stay: conditions 1, 3, 4 and 5 of the rule, as a least fixed point.

use std::fmt;
use std::time::Duration;

use super::{Cause, Live, MayStay, Member, ROUNDING};
use crate::model::{Item, Key, Kind, Place, has};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    Marked,
    MarkedPlace,
    Adopted,
    Foreign,
    Wanted,
    Used,
    Operator,
    Dependent,
    Contents,
    LeftChart,
    StepBack,
    TakenOver,
    StatefulRelease,
    Retained,
    /// A Secret that holds by condition 5, because a claim needs it.
    Password,
    /// Some reading of the rule keeps it.
    Ambiguous,
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Marked => "condition 1: marked",
            Self::MarkedPlace => "condition 1: its chart or application is marked",
            Self::Adopted => "condition 1: existed before",
            Self::Foreign => "condition 1: somebody else's",
            Self::Wanted => "condition 3: wanted",
            Self::Used => "condition 3: in use",
            Self::Operator => "condition 3: may operate a dropped custom object",
            Self::Dependent => "condition 4: owns what must stay",
            Self::Contents => "condition 4: contains what must stay",
            Self::LeftChart => "condition 5: left an installed chart",
            Self::StepBack => "condition 5: data in a step back",
            Self::TakenOver => "condition 5: taken over by an abandoned revision",
            Self::StatefulRelease => "condition 5: its release has a StatefulSet with claims",
            Self::Retained => "condition 5: within the retention period",
            Self::Password => "condition 5: the password of a claim that stays",
            Self::Ambiguous => "may stay",
        })
    }
}

/// Which holds count. All scopes but the last have only those that every reading of the rule has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Conditions1To4,
    AllButRetention,
    All {
        now: Duration,
    },
    /// The holds that any reading has, after the retention period.
    AnyReading,
}

/// An object, and the claims of others that its deletion would take along.
pub(super) fn family(objects: &[Live], index: usize) -> Vec<usize> {
    let head = &objects[index].object;
    let goes_along = |Live { object, past }: &Live| {
        object.key.kind == Kind::Claim
            && past.item.is_none()
            && (past.owners.contains(&head.uid)
                || past.owners.is_empty() && object.key.containers().any(|it| it == head.key))
    };
    (0..objects.len())
        .filter(|it| *it == index || goes_along(&objects[*it]))
        .collect()
}

impl Member<'_> {
    /// The reason for each object to stay, in the order of the objects.
    pub(super) fn holds(&self, scope: Scope) -> Vec<Option<Hold>> {
        let mut holds: Vec<_> = (0..self.objects.len())
            .map(|it| self.own_hold(it, scope))
            .collect();
        let mut has_changed = true;
        while has_changed {
            has_changed = false;
            for index in 0..holds.len() {
                if matches!(holds[index], None | Some(Hold::Foreign)) {
                    let hold = self.derived_hold(index, scope, &holds).or(holds[index]);
                    has_changed |= std::mem::replace(&mut holds[index], hold) != hold;
                }
            }
        }
        holds
    }

    /// The hold that does not depend on what else stays.
    fn own_hold(&self, index: usize, scope: Scope) -> Option<Hold> {
        let (Live { object, past }, intent) = (&self.objects[index], &self.phase.intent);
        let key = &object.key;
        if object.is_terminating {
            return None;
        }
        let is_marked = |mark| intent.marks.iter().any(|it| it.1 == mark && it.0 == *key);
        let is_replaceable = self.is_replaceable(index);
        // The mark of a chart or application does not stop a Job from being replaced.
        let runs_again = is_replaceable && key.kind == Kind::Job && has(&intent.wanted, key);
        let is_stable = |it: usize| {
            let head = &self.objects[it].object.key;
            has(&intent.stable, head)
                && (key.kind == Kind::Claim || it == index && matches!(key.kind, Kind::Crd | Kind::Namespace))
                && family(&self.objects, it).contains(&index)
        };
        let holds = [
            (
                Hold::Wanted,
                has(&intent.wanted, key) && !is_replaceable || (0..self.objects.len()).any(is_stable),
            ),
            (Hold::Marked, object.marks.iter().copied().any(is_marked)),
            (Hold::Adopted, past.is_foreign && past.item.is_some()),
            (Hold::MarkedPlace, past.is_in_marked_place && !runs_again),
        ];
        let hold = holds
            .into_iter()
            .find_map(|(hold, applies)| applies.then_some(hold));
        hold.or_else(|| match scope {
            Scope::Conditions1To4 => None,
            Scope::AllButRetention | Scope::All { .. } => {
                let is_data = key.kind == Kind::Claim && !self.is_others(index);
                let hold = is_data.then(|| self.data_hold(index, scope)).flatten();
                let has_left_chart =
                    matches!(key.kind, Kind::Crd | Kind::Namespace) && past.has_left_chart && !past.is_purged;
                let is_in_stateful_release = matches!(intent.cause, Cause::Rollback | Cause::Undo)
                    && has(&intent.abandoned, key)
                    && !is_replaceable
                    && past.item.as_ref().is_some_and(|(item, is_in_release)| {
                        let is_stable = intent.stable.iter().any(|it| it.place.chart == item.place.chart);
                        *is_in_release
                            && !intent.has_release(item.place)
                            && !is_stable
                            && self.has_stateful_set(item.place)
                    });
                hold.or(has_left_chart.then_some(Hold::LeftChart))
                    .or((past.is_taken_over && !past.is_purged && !is_replaceable).then_some(Hold::TakenOver))
                    .or(is_in_stateful_release.then_some(Hold::StatefulRelease))
            }
            Scope::AnyReading => {
                let is_purging = intent.cause == Cause::Purge;
                let limit = if is_purging {
                    MayStay::UntilPurged
                } else {
                    MayStay::No
                };
                let was_marked = intent.marks.iter().any(|it| {
                    it.0 == *key && past.item.as_ref().is_some_and(|(item, _)| item.mark.is_some())
                });
                (past.may_stay > limit || was_marked).then_some(Hold::Ambiguous)
            }
        })
    }

    /// Condition 5, for an object that is data.
    fn data_hold(&self, index: usize, scope: Scope) -> Option<Hold> {
        let past = &self.objects[index].past;
        let is_retained = matches!(scope, Scope::All { now } if self.is_within_period(index, now));
        let holds = [
            (Hold::StepBack, past.is_stepped_back),
            (
                Hold::LeftChart,
                past.has_left_chart && !self.is_replaceable(index),
            ),
            (Hold::Retained, is_retained),
        ];
        holds
            .into_iter()
            .find_map(|(hold, applies)| (applies && !past.is_purged).then_some(hold))
    }

    fn is_within_period(&self, index: usize, now: Duration) -> bool {
        let Live { object, past } = &self.objects[index];
        // The period of an object that is replaced never runs, because the object is wanted.
        let start = past
            .free_since
            .filter(|_| !(self.is_replaceable(index) && has(&self.phase.intent.wanted, &object.key)));
        !self.retention.is_zero() && start.is_none_or(|it| now + ROUNDING < it + self.retention)
    }

    /// Whether only a retention period that is still running forbids the deletion of this data.
    pub(super) fn is_retained(&self, index: usize, now: Duration) -> bool {
        let Live { object, past } = &self.objects[index];
        let is_data =
            object.key.kind == Kind::Claim || self.holds(Scope::All { now })[index] == Some(Hold::Password);
        is_data && !past.is_purged && self.is_within_period(index, now)
    }

    /// The hold that follows from the other objects.
    fn derived_hold(&self, index: usize, scope: Scope, holds: &[Option<Hold>]) -> Option<Hold> {
        let Live { object, past } = &self.objects[index];
        let (key, is_lenient) = (&object.key, scope == Scope::AnyReading);
        if object.is_terminating && !is_lenient {
            return None;
        }
        let staying = || {
            self.objects
                .iter()
                .zip(holds)
                .filter_map(|(live, hold)| Some((live, (*hold)?)))
        };
        let is_container = matches!(key.kind, Kind::Namespace | Kind::Crd);
        // Other people's objects protect their CRD, but not their Namespace.
        let protects_container = |live: &Live, hold: Hold| {
            let is_theirs = live.past.item.is_none()
                && (hold == Hold::Foreign || hold == Hold::Used && live.object.key.kind != Kind::Claim);
            live.object.key.containers().any(|it| it == *key) && (key.kind == Kind::Crd || !is_theirs)
        };
        if is_container && staying().any(|(live, hold)| protects_container(live, hold)) {
            return Some(Hold::Contents);
        }
        if !self.is_replaceable(index) && staying().any(|(live, _)| live.object.uses.contains(key)) {
            return Some(Hold::Used);
        }
        // A StatefulSet goes without the claims that must stay.
        let is_dependent =
            |live: &Live, hold: Hold| hold != Hold::Foreign && live.object.owners.contains(&object.uid);
        if key.kind != Kind::StatefulSet && staying().any(|(live, hold)| is_dependent(live, hold)) {
            return Some(Hold::Dependent);
        }
        if self.may_operate(index, scope) {
            return Some(Hold::Operator);
        }
        if key.kind == Kind::Secret && past.item.is_some() && scope != Scope::Conditions1To4 {
            let mut claims = staying().filter(|(live, _)| self.is_password_of(index, live));
            let was_used_with = |live: &Live| past.ever_used_with.contains(&live.object.key);
            if is_lenient && (claims.next().is_some() || staying().any(|(live, _)| was_used_with(live))) {
                return Some(Hold::Ambiguous);
            }
            if claims.any(|(live, _)| self.is_left_behind(&live.object.key))
                && self.data_hold(index, scope).is_some()
            {
                return Some(Hold::Password);
            }
        }
        if key.kind == Kind::Release {
            let is_part = |live: &Live| {
                let waits = !matches!(live.object.key.kind, Kind::Claim | Kind::Secret)
                    || live.past.may_stay == MayStay::Forever;
                live.past
                    .item
                    .as_ref()
                    .is_some_and(|(item, _)| item.place.to_string() == key.name && waits && !item.is_hook())
            };
            let is_wanted = self
                .phase
                .intent
                .wanted
                .iter()
                .any(|it| it.place.to_string() == key.name);
            return (is_wanted || staying().any(|(live, _)| is_part(live))).then_some(Hold::Ambiguous);
        }
        if past.item.is_some() {
            return None;
        }
        let has_owner =
            past.owners.is_empty() || staying().any(|(live, _)| past.owners.contains(&live.object.uid));
        let is_namespace = |live: &Live| {
            live.object.key.kind == Kind::Namespace && live.object.key.namespace == key.namespace
        };
        let namespace_goes = self
            .objects
            .iter()
            .zip(holds)
            .any(|(live, hold)| is_namespace(live) && live.past.item.is_some() && hold.is_none());
        let has_namespace = is_lenient || !namespace_goes;
        (has_owner && has_namespace).then_some(Hold::Foreign)
    }

    /// Whether a claim is somebody else's, and nothing that is dropped would take it along.
    fn is_others(&self, index: usize) -> bool {
        let is_dropped =
            |it: &Live| it.past.item.is_some() && !has(&self.phase.intent.wanted, &it.object.key);
        let Live { object, past } = &self.objects[index];
        let owners = || {
            self.objects
                .iter()
                .filter(|it| past.owners.contains(&it.object.uid))
        };
        let is_in_dropped = self
            .objects
            .iter()
            .any(|it| is_dropped(it) && object.key.containers().any(|key| key == it.object.key));
        past.item.is_none()
            && !is_in_dropped
            && (past.owners.is_empty() || owners().any(|it| !is_dropped(it)))
    }

    fn is_replaceable(&self, index: usize) -> bool {
        let Live { object, past } = &self.objects[index];
        past.item.as_ref().is_some_and(|(item, _)| item.is_hook())
            || self.phase.intent.replaced.as_ref() == Some(&object.key)
    }

    /// Whether a workload or binding belongs to an application that has a dropped custom object.
    fn may_operate(&self, index: usize, scope: Scope) -> bool {
        let (Live { object, past }, intent) = (&self.objects[index], &self.phase.intent);
        let Some((item, _)) = &past.item else { return false };
        let is_lenient = scope == Scope::AnyReading;
        let is_operator = matches!(
            object.key.kind,
            Kind::Deployment | Kind::StatefulSet | Kind::RoleBinding
        ) || is_lenient && matches!(object.key.kind, Kind::ServiceAccount | Kind::Job);
        is_operator
            && self.objects.iter().any(|Live { object, past }| {
                let is_released =
                    !object.marks.is_empty() || past.is_foreign || past.may_stay >= MayStay::UntilWanted;
                let may_return = has(&intent.abandoned, &object.key) || has(&intent.stable, &object.key);
                object.key.kind == Kind::Widget
                    && past
                        .item
                        .as_ref()
                        .is_some_and(|(widget, _)| widget.place.app == item.place.app)
                    && !has(&intent.wanted, &object.key)
                    && (is_lenient || !is_released && !may_return)
            })
    }

    /// Whether a workload used the Secret together with the claim, or a release that is gone had both.
    fn is_password_of(&self, secret: usize, claim: &Live) -> bool {
        let past = &self.objects[secret].past;
        let release = |item: &Option<(Item, bool)>| {
            item.as_ref()
                .filter(|it| it.1 && !it.0.is_hook())
                .map(|it| it.0.place)
        };
        let is_in_same_release = release(&past.item).is_some_and(|place| {
            !self.phase.intent.has_release(place)
                && release(&claim.past.item).is_some_and(|it| it.chart == place.chart)
        });
        claim.object.key.kind == Kind::Claim
            && (past.used_with.contains(&claim.object.key) || is_in_same_release)
    }

    fn is_left_behind(&self, claim: &Key) -> bool {
        let wanted = &self.phase.intent.wanted;
        !has(wanted, claim)
            && !self
                .objects
                .iter()
                .any(|it| it.object.uses.contains(claim) && has(wanted, &it.object.key))
    }

    /// Whether the object is data in any reading.
    pub(super) fn may_be_data(&self, index: usize) -> bool {
        let Live { object, past } = &self.objects[index];
        let is_password = || self.objects.iter().any(|it| self.is_password_of(index, it));
        object.key.kind == Kind::Claim
            || object.key.kind == Kind::Secret && (!past.ever_used_with.is_empty() || is_password())
            || family(&self.objects, index).len() > 1
    }

    /// Whether a chart has a live claim.
    pub(super) fn has_claim(&self, place: Place) -> bool {
        self.objects.iter().any(|Live { object, past }| {
            object.key.kind == Kind::Claim
                && past
                    .item
                    .as_ref()
                    .is_some_and(|(item, _)| item.place.chart == place.chart)
        })
    }

    /// Whether a chart has a live StatefulSet whose claim exists.
    pub(super) fn has_stateful_set(&self, place: Place) -> bool {
        let exists =
            |key: &Key| key.kind == Kind::Claim && self.objects.iter().any(|it| it.object.key == *key);
        self.objects.iter().any(|Live { object, past }| {
            object.key.kind == Kind::StatefulSet
                && past
                    .item
                    .as_ref()
                    .is_some_and(|(item, _)| item.place.chart == place.chart)
                && object.uses.iter().any(exists)
        })
    }
}
