//! Condition 4: what an object owns or contains.

use fleet_api::data::defined_kind;
use fleet_api::flux::is_flux_group;
use fleet_api::sources::SourceFormat;
use jiff::Timestamp;
use machinery::meta;

use super::Case;
use crate::{Gap, Interest, KeepReason, Member, Neighbor, ObjectId, Reason, Verdict, marks};

/// What would go with an object, and does not keep it for now.
#[derive(Default)]
pub(super) struct Contents {
    /// The last deadline of what is retained.
    pub(super) retained_until: Option<Timestamp>,
    /// Whether it has data apart from that.
    pub(super) has_other_data: bool,
}

impl Case<'_> {
    /// Fails with the verdict if something that would go with the object must stay.
    pub(super) fn contents(&self, member: &Member<'_>) -> Result<Contents, Verdict> {
        let Member {
            surroundings,
            progress,
            ..
        } = member;
        if let Some((group, kind)) = defined_kind(self.live)
            && let Some(Gap::Forbidden(cause) | Gap::Broken(cause)) = surroundings.gap(group, kind)
        {
            return Err(Verdict::Release(KeepReason::Unlisted(cause.clone())));
        }
        let mut all = surroundings.casualties(self.live);
        let retained = Vec::from_iter(
            all.values()
                .filter(|it| it.deadline.is_some() && !progress.going.contains(&it.uid))
                .copied(),
        );
        let with_retained = surroundings.owned_by(retained.iter().map(|it| it.uid.as_str()));
        let mut contents = Contents {
            retained_until: retained.iter().filter_map(|it| it.deadline).max(),
            has_other_data: false,
        };
        all.retain(|_, it| !surroundings.is_going(it, &progress.going));
        let mut waiting = None;
        for other in all.values().filter(|it| it.deadline.is_none()) {
            let is_covered = with_retained.contains_key(other.uid.as_str());
            contents.has_other_data |= other.is_storage && !is_covered;
            // A workload that waits for this object as its operator does not keep its claims in turn.
            let is_outside = |user: &Neighbor| {
                let top = surroundings.top(user);
                !all.contains_key(user.uid.as_str())
                    && !surroundings.is_going(user, &progress.going)
                    && top.uid != meta::uid(self.live)
                    && (top.description.is_none() || self.hub.wants(&top.id))
            };
            if other.id.is_release() && !other.is_marked {
                match self.release_within(other) {
                    Some(verdict) => return Err(verdict),
                    None => continue,
                }
            } else if self.is_kept_for_good(member, other, is_covered) {
                return Err(Verdict::Release(KeepReason::Instance(other.id.to_string())));
            } else if self.stays(member, other)
                || other.is_storage && surroundings.users(&other.id).any(is_outside)
            {
                // A StatefulSet goes without such a claim.
                if other.is_storage && self.id.is("apps", "StatefulSet") && self.row.is_drop {
                    contents.retained_until.get_or_insert(self.facts.now);
                } else {
                    waiting = waiting.into_iter().chain([&other.id]).min();
                }
            }
        }
        waiting.map_or(Ok(contents), |it| Err(Verdict::Stay(Reason::Takes(it.clone()))))
    }

    /// A Namespace waits for the other releases of its hub. Deleting their records would skip their hooks.
    fn release_within(&self, release: &Neighbor) -> Option<Verdict> {
        let hubs = marks::owner(self.live).zip(release.description.as_ref());
        if hubs.is_some_and(|(own, other)| own.namespace != other.namespace)
            || self.own_release().as_ref() == Some(&release.id)
        {
            return None;
        }
        Some(if self.row.follows_application {
            Verdict::Wait(format!("{} to be deleted", release.id))
        } else {
            Verdict::Stay(Reason::Takes(release.id.clone()))
        })
    }

    /// Returns the release that asks.
    fn own_release(&self) -> Option<ObjectId> {
        marks::installed_by(self.live).filter(|_| !self.row.follows_application)
    }

    /// Returns whether a Namespace or CRD is given up for an object in it. What Flux has left behind does not count, but the old
    /// tool's stopped controllers do.
    fn is_kept_for_good(&self, member: &Member<'_>, other: &Neighbor, is_with_retained: bool) -> bool {
        let is_left_by_flux =
            member.predecessor == Some(SourceFormat::Flux) && is_flux_group(&other.id.kind.group);
        if self.id.is("", "Namespace") {
            other.is_marked && !is_left_by_flux || other.runs.is_some() && other.runs == member.predecessor
        } else {
            other.id.is_within(self.live)
                && !is_with_retained
                && (other.is_marked || !self.stays(member, other))
        }
    }

    /// Returns whether an object that would go with this one stays, as long as nothing changes.
    fn stays(&self, member: &Member<'_>, other: &Neighbor) -> bool {
        let own_release = self.own_release();
        let is_known = |id: &ObjectId| {
            Some(id) != own_release.as_ref()
                && self
                    .interests()
                    .any(|it| it.0.is_same_object(id) && *it.1 != Interest::Newest)
        };
        let is_in_dropped_namespace = || {
            let mut dropped = self
                .hub
                .all(&Interest::Dropped)
                .chain(&member.progress.namespaces);
            defined_kind(self.live).is_some()
                && dropped.any(|it| it.is("", "Namespace") && it.key.name == other.id.key.namespace)
        };
        other.is_marked && !self.id.is("", "Namespace")
            || other.description.is_some()
            || other.release.as_ref().is_some_and(is_known)
            || other.is_from_predecessor && member.predecessor.is_some()
            || is_in_dropped_namespace()
    }
}
