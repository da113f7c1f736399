//! The rule. A dropped object is deleted when five conditions hold:
//!
//! 1. It is ours.
//! 2. The drop was meant: the rest of its commit has arrived, and no chart is about to take it over.
//! 3. Nothing that stays wants or uses it.
//! 4. Nothing that would go with it must stay.
//! 5. If it is data, the change was no step back, and the retention period has passed.
//!
//! What the hub alone can answer comes first, because the member's facts cost requests.

mod contents;
mod receivers;

use fleet_api::annotations::{APPLIED_HASH, TAKEN_OVER};
use fleet_api::data::{deletes_claims, is_annotated, is_kept_for_rollback, is_kept_on_upgrade};
use fleet_api::retention;
use jiff::Timestamp;
use machinery::json::items;
use machinery::meta;
use serde_json::Value;

use self::contents::Contents;
use crate::cause::{Data, Row};
use crate::{
    Facts, Holder, Hub, Interest, KeepReason, Member, ObjectId, Permit, Reason, Stage, Surroundings, Verdict,
    marks,
};

/// Decides on a request to delete a live object, or a release.
pub fn decide(live: &Value, facts: &Facts<'_>) -> Verdict {
    let case = Case {
        live,
        id: ObjectId::from_object(live),
        row: facts.cause.row(),
        hub: facts.hub,
        facts,
    };
    if case.row.is_drop {
        case.drop()
    } else {
        case.replace()
    }
}

/// Returns the retention period of an object. Its own annotation outlives its application. A Secret has none until it is dropped.
pub fn period<'a>(live: &'a Value, hub: &'a Hub, surroundings: &'a Surroundings) -> Option<&'a str> {
    let beside = || {
        surroundings
            .period_beside(live)
            .filter(|_| meta::kind(live) == "Secret")
    };
    hub.application
        .period
        .as_deref()
        .or(meta::annotation(live, retention::PERIOD))
        .or_else(beside)
}

struct Case<'a> {
    live: &'a Value,
    id: ObjectId,
    row: Row,
    hub: &'a Hub,
    facts: &'a Facts<'a>,
}

impl Case<'_> {
    fn drop(&self) -> Verdict {
        let decided = self
            .new_owner()
            .or_else(|| self.not_ours())
            .or_else(|| self.left_chart())
            .or_else(|| self.wanted());
        let decided = decided
            .or_else(|| meta::is_deleting(self.live).then(|| self.delete()))
            .or_else(|| self.out_of_turn());
        let (None, Some(member)) = (&decided, &self.facts.member) else {
            return decided.unwrap_or(Verdict::Unread);
        };
        if let Some(failure) = member.surroundings.failure(&self.id) {
            return Verdict::Wait(failure);
        }
        let is_data = self.is_data(member) && !self.is_purged();
        self.taken(member)
            .or_else(|| self.step_back(member, is_data))
            .or_else(|| self.not_meant(member, is_data))
            .or_else(|| self.used(member))
            .unwrap_or_else(|| match self.contents(member) {
                Ok(contents) => self.retention(member, &contents, is_data),
                Err(verdict) => verdict,
            })
    }

    /// Conditions 1, 4 and 5. A mark of the application or cluster does not keep a Job from running again, nor a hook that its
    /// chart cleans up.
    fn replace(&self) -> Verdict {
        // A new `memberRole` must replace the old one everywhere.
        if marks::is_team_binding(self.live) && self.row.data == Data::Replaced {
            return self.delete();
        }
        if let Some(reason) = marks::protection(self.live) {
            return Verdict::Release(reason);
        }
        let Some(member) = &self.facts.member else {
            return Verdict::Unread;
        };
        if let Some(failure) = member.surroundings.failure(&self.id) {
            return Verdict::Wait(failure);
        }
        let application = &self.hub.application;
        let is_ephemeral = self.row.data == Data::CreatedOnce && marks::is_scratch(self.live);
        let is_data = if is_ephemeral {
            member
                .surroundings
                .casualties(self.live)
                .values()
                .any(|it| it.is_storage)
        } else {
            self.is_data(member)
        };
        let is_created_once =
            is_data && !self.id.is("", "Secret") || is_kept_on_upgrade(self.live) && !is_ephemeral;
        let kept = match self.contents(member) {
            _ if self.row.data == Data::CreatedOnce && is_created_once => Some(KeepReason::Hook),
            Err(Verdict::Stay(Reason::Takes(other))) => Some(KeepReason::Instance(other.to_string())),
            Err(verdict) => return verdict,
            Ok(contents)
                if contents.retained_until.is_some() || is_data && self.duration(member).is_some() =>
            {
                Some(KeepReason::Retained)
            }
            Ok(_) if is_data && application.gone_back.is_some() => Some(KeepReason::RolledBack),
            Ok(_) => application
                .keep
                .clone()
                .filter(|_| !self.id.is_run() && !is_ephemeral),
        };
        kept.map_or_else(|| self.delete(), Verdict::Release)
    }

    fn delete(&self) -> Verdict {
        Verdict::Delete(Permit::new(self.live))
    }

    /// Returns the interests that count.
    fn interests(&self) -> impl Iterator<Item = (&ObjectId, &Interest)> {
        let all = self.hub.interests.iter().enumerate();
        all.filter(|it| !self.facts.barred.contains(&it.0))
            .map(|(_, it)| (&it.0, &it.1))
    }

    /// Returns whether deleting the object deletes another, as far as its name tells.
    fn covers(&self, other: &ObjectId) -> bool {
        other.is_same_object(&self.id) || other.is_within(self.live)
    }

    fn has_deadline(&self) -> bool {
        retention::deadline(self.live).is_some()
    }

    fn is_purged(&self) -> bool {
        let token = retention::token(
            meta::uid(self.live),
            meta::annotation(self.live, retention::UNTIL),
        );
        self.hub.purged.contains(&token)
    }

    fn is_data(&self, member: &Member<'_>) -> bool {
        if self.id.is_release() {
            return member.release_has_claims;
        }
        self.has_deadline()
            || member.surroundings.has_storage(self.live)
            || member.surroundings.is_key(self.live)
            || member.release_has_claims && self.id.is("", "Secret")
    }

    fn duration(&self, member: &Member<'_>) -> Option<std::time::Duration> {
        period(self.live, self.hub, member.surroundings).and_then(retention::duration)
    }

    fn new_owner(&self) -> Option<Verdict> {
        self.interests().find_map(|(id, interest)| {
            let (Interest::Listed(owner) | Interest::Managed(owner)) = interest else {
                return None;
            };
            id.is_same_object(&self.id)
                .then(|| Verdict::HandOver(owner.clone()))
        })
    }

    fn demanded_by(&self, is_hit: impl Fn(&ObjectId) -> bool) -> Option<&String> {
        self.interests().find_map(|(id, interest)| {
            let Interest::Demanded(subscription) = interest else {
                return None;
            };
            is_hit(id).then_some(subscription)
        })
    }

    /// Condition 1. An object with its own protection waits for a Subscription that needs it, for the rest of its commit and for its
    /// application's charts, so that it can move.
    fn not_ours(&self) -> Option<Verdict> {
        // Access is revoked even in a cluster that keeps its objects.
        if marks::is_team_binding(self.live) && !is_annotated(self.live) {
            return Some(self.delete());
        }
        let application = &self.hub.application;
        let is_kept = application.kept.iter().any(|it| it.is_same_object(&self.id));
        let team = application
            .excluded_by
            .clone()
            .filter(|_| deletes_claims(self.live) || self.id.is("", "Namespace"));
        let own = is_kept
            .then_some(KeepReason::Annotated)
            .or_else(|| marks::protection(self.live))
            .or(team.map(KeepReason::TeamData));
        let own = own.filter(|_| self.demanded_by(|it| it.is_same_object(&self.id)).is_none());
        let mut own_charts = self
            .hub
            .receivers
            .iter()
            .filter(|it| it.peer.is_none() && !it.has_failed);
        // A mark that only the hub has would not outlast a wait.
        let may_move = self.row.follows_application && own.is_some() && own == marks::protection(self.live);
        if may_move
            && application.keep.is_none()
            && !self.is_purged()
            && let Some(verdict) = self.awaits_commit(false)
        {
            return Some(verdict);
        }
        match own_charts
            .next()
            .filter(|_| may_move && application.keep.is_none())
        {
            Some(receiver) => Some(Verdict::WaitForRelease(receiver.release.clone())),
            // The release must learn that the object existed before, and restore the content that a manifest has changed.
            None => {
                let release = marks::installed_by(self.live).filter(|it| self.hub.wants(it));
                let is_marked = own == Some(KeepReason::Annotated) && application.keep.is_none();
                let taken = release.filter(|_| may_move && (is_marked || own == Some(KeepReason::Adopted)));
                let taken = taken.map(|it| KeepReason::TakenOver(it.into()));
                taken.or(application.keep.clone()).or(own).map(Verdict::Release)
            }
        }
    }

    fn left_chart(&self) -> Option<Verdict> {
        if self.row.data != Data::Guarded || meta::is_deleting(self.live) {
            return None;
        }
        let Some(member) = &self.facts.member else {
            return Some(Verdict::Unread);
        };
        let is_kept = is_kept_on_upgrade(self.live) || self.is_data(member);
        (is_kept && !matches!(member.holder, Holder::Present(_))).then_some(Verdict::Stay(Reason::LeftChart))
    }

    /// Conditions 3 and 4, as far as the hub knows.
    fn wanted(&self) -> Option<Verdict> {
        let wanted = |subscription: &String| Verdict::Stay(Reason::Wanted(subscription.clone()));
        let within = |is_hit: fn(&Interest) -> bool| {
            let mut all = self.interests();
            all.find(|it| is_hit(it.1) && it.0.is_within(self.live))
                .map(|it| it.0)
        };
        // After a restart, retained contents look like any others until they are decided on. The member tells them apart.
        let running = |is_hit| within(is_hit).filter(|_| !self.has_deadline());
        let takes = |id: &ObjectId| Verdict::Stay(Reason::Takes(id.clone()));
        let is_revocable =
            self.hub.application.may_roll_back && is_kept_for_rollback(self.live) && !self.has_deadline();
        let mut accounts = self.hub.leaving_accounts.iter();
        self.demanded_by(|it| it.is_same_object(&self.id))
            .map(wanted)
            .or_else(|| within(|it| matches!(it, Interest::Listed(_))).map(takes))
            .or_else(|| self.demanded_by(|it| it.is_within(self.live)).map(wanted))
            .or_else(|| is_revocable.then_some(Verdict::Stay(Reason::Revocable)))
            .or_else(|| {
                let leaving = running(|it| *it == Interest::Present)?;
                // The release may be its operator.
                Some(if self.row.waits_for_contents {
                    Verdict::Wait(format!("{leaving} to be deleted"))
                } else {
                    takes(leaving)
                })
            })
            .or_else(|| running(|it| *it == Interest::Staying).map(takes))
            .or_else(|| {
                accounts
                    .find(|it| empowers(self.live, &it.0))
                    .map(|it| wanted(&it.1))
            })
    }

    /// Waits for the scheduler, and for the order of deletion.
    fn out_of_turn(&self) -> Option<Verdict> {
        let (stage, mut holders) = (Stage::for_object(&self.id), marks::holders(self.live));
        // A manifest keeps the annotations of a release that it has left.
        holders.retain(|it| !it.is_release() || meta::annotation(self.live, APPLIED_HASH).is_none());
        let is_due = retention::deadline(self.live).is_none_or(|it| it <= self.facts.now) || self.is_purged();
        self.interests().find_map(|(other, interest)| {
            if let Interest::Undecided(subscription) = interest
                && self.covers(other)
            {
                return Some(Verdict::Wait(format!(
                    "Subscription {subscription} to be scheduled, which may need it"
                )));
            }
            let is_first = *interest == Interest::Removing
                && self.row.follows_application
                && is_due
                && !holders.contains(other)
                || *interest == Interest::Dependent && stage >= Stage::Workloads;
            (is_first && Stage::for_object(other) > stage)
                .then(|| Verdict::Wait(format!("{other} to be deleted")))
        })
    }

    /// Condition 1, as far as the member knows.
    fn taken(&self, member: &Member<'_>) -> Option<Verdict> {
        if let Holder::Present(holder) = member.holder {
            return Some(Verdict::Release(KeepReason::TakenOver(holder.clone().into())));
        }
        let namespace = &self.id.key.namespace;
        let has_lost =
            !namespace.is_empty() && !self.id.is_release() && !self.hub.team_namespaces.contains(namespace);
        let team = member
            .surroundings
            .team
            .clone()
            .filter(|_| has_lost && self.is_data(member));
        team.map(|it| Verdict::Release(KeepReason::TeamData(it)))
    }

    /// Condition 5 for a rollback or undo, and what a possible one still wants.
    fn step_back(&self, member: &Member<'_>, is_data: bool) -> Option<Verdict> {
        let application = &self.hub.application;
        if marks::is_guarded(self.live) && !self.is_purged() {
            return Some(Verdict::Stay(Reason::LeftChart));
        }
        let gone_back = application
            .gone_back
            .as_ref()
            .filter(|_| self.row.follows_application);
        let is_unconfirmed =
            gone_back.is_some_and(|it| !it.confirmed.iter().any(|feed| self.id.is_from_feed(feed)));
        // It ran before the version that failed, and its earlier application has given it up.
        let has_moved = application.gone_back.is_some() && meta::annotation(self.live, TAKEN_OVER).is_some();
        // What the newest revision's charts render is unknown until they are deployed.
        let may_be_rendered = marks::last_release(self.live).is_some_and(|it| {
            has_moved
                || self.row.follows_application
                    && application.is_changing
                    && self.hub.wants(&it)
                    && !self.is_purged()
        });
        let is_left = is_data && is_unconfirmed && !self.has_deadline();
        let may_return = has_moved || is_data && !is_left || application.may_roll_back && !self.is_purged();
        if may_be_rendered || may_return && self.hub.all(&Interest::Newest).any(|it| self.covers(it)) {
            return Some(Verdict::Stay(Reason::Wanted(application.name.clone())));
        } else if is_left {
            return Some(Verdict::Stay(Reason::StepBack));
        }
        // A dropped release that stays for a rollback may have custom objects.
        let has_release = || {
            self.hub
                .all(&Interest::Dropped)
                .any(|it| it.is_release() && !self.hub.wants(it))
        };
        let stage = Stage::for_object(&self.id);
        let may_operate = stage < Stage::CustomResources && self.operand(member).is_some()
            || self.row.follows_application
                && (Stage::Bindings..Stage::Releases).contains(&stage)
                && has_release();
        (application.may_roll_back && !self.has_deadline() && (is_data || may_operate))
            .then_some(Verdict::Stay(Reason::Revocable))
    }

    /// Returns a dropped custom object of the application that is not gone.
    fn operand<'a>(&'a self, member: &Member<'a>) -> Option<&'a ObjectId> {
        let dropped = || {
            self.hub
                .all(&Interest::Dropped)
                .find(|it| it.is_custom() && !self.hub.wants(it))
        };
        member.progress.operand.as_ref().or_else(dropped)
    }

    /// Condition 3, as far as the member knows.
    fn used(&self, member: &Member<'_>) -> Option<Verdict> {
        let Member {
            surroundings,
            progress,
            ..
        } = member;
        match (member.holder, retention::deadline(self.live)) {
            (Holder::Leaving(_), Some(until)) => return Some(Verdict::Retain(until)),
            (Holder::Leaving(holder) | Holder::Wanted(holder), _) => {
                return Some(Verdict::Stay(Reason::Holder(holder.clone())));
            }
            (Holder::Gone | Holder::Present(_), _) => {}
        }
        let may_operate = Stage::for_object(&self.id) == Stage::Workloads || self.id.is_rbac();
        if may_operate && let Some(operand) = self.operand(member) {
            return Some(Verdict::Stay(Reason::Operand(operand.clone())));
        }
        let users = surroundings
            .users(&self.id)
            .filter(|it| !surroundings.is_going(it, &progress.going));
        let user = users.map(|it| &surroundings.top(it).id).min()?;
        Some(Verdict::Stay(Reason::UsedBy(user.clone())))
    }

    /// Condition 5. The period starts once nothing else keeps the object, and so after that of its retained contents.
    fn retention(&self, member: &Member<'_>, contents: &Contents, is_data: bool) -> Verdict {
        let (now, application) = (self.facts.now, &self.hub.application);
        let is_data = is_data && !self.id.is_release();
        let until = retention::deadline(self.live).or_else(|| {
            let has_own_data = is_data && (contents.retained_until.is_none() || contents.has_other_data);
            let start = contents.retained_until.unwrap_or(now);
            let end = self
                .duration(member)
                .filter(|_| has_own_data)
                .map(|it| start.checked_add(it).unwrap_or(Timestamp::MAX));
            end.map(whole_seconds).or(contents.retained_until)
        });
        let is_step_back = is_data && self.row.data == Data::Stays;
        if self.id.is("apps", "StatefulSet") && (until.is_some() || is_step_back) {
            return Verdict::Detach(
                until.filter(|it| !is_step_back && *it > now),
                Permit::new(self.live),
            );
        }
        let is_behind = application.may_roll_back || application.gone_back.is_some();
        let from = meta::annotation(self.live, retention::FROM).unwrap_or(&application.name);
        let may_return = !self.hub.receivers.is_empty()
            || self.hub.unsynced.iter().any(|it| it == from)
            || is_behind && self.hub.all(&Interest::Newest).any(ObjectId::is_release);
        match until {
            _ if is_step_back => Verdict::Stay(Reason::StepBack),
            Some(until) if contents.retained_until.is_some() || is_data && (until > now || may_return) => {
                Verdict::Retain(until)
            }
            Some(_) | None => self.delete(),
        }
    }
}

/// Returns whether an object is a ServiceAccount, given as `NAMESPACE/NAME`, or may give it permissions in its own namespace.
fn empowers(live: &Value, account: &str) -> bool {
    let (namespace, name) = account.split_once('/').unwrap_or_default();
    meta::namespace(live) == namespace
        && match meta::kind(live) {
            "ServiceAccount" => meta::name(live) == name,
            "RoleBinding" => {
                items(&live["subjects"]).any(|it| it["kind"] == "ServiceAccount" && it["name"] == name)
            }
            kind => kind == "Role",
        }
}

/// Rounds up, because an annotation has no fractions and a period must not be cut short.
fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second() + i64::from(time.subsec_nanosecond() > 0)).unwrap_or(time)
}
