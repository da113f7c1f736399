//! Condition 2: the applications and charts that may take an object over, or replace it.

use fleet_api::data::is_kept_for_rollback;
use fleet_api::drops::is_revocation;
use fleet_api::feed::Feed;
use machinery::meta;

use super::Case;
use crate::{Awaited, Holder, Member, Reason, Receiver, Verdict, marks};

impl Case<'_> {
    /// Retained data can be taken over until it expires.
    pub(super) fn not_meant(&self, member: &Member<'_>, is_data: bool) -> Option<Verdict> {
        if self.has_deadline() || self.is_purged() {
            return None;
        }
        self.awaits_commit(is_data)
            .or_else(|| self.awaits_chart(member, is_data))
    }

    pub(super) fn awaits_commit(&self, is_data: bool) -> Option<Verdict> {
        let is_listed =
            |it: &Feed| (it.is_chart() || it.name == self.id.key.name) && self.id.is_from_feed(it);
        let release = marks::last_release(self.live);
        let has_left_chart = release.as_ref().is_some_and(|it| self.hub.wants(it));
        // What a step back takes out of a chart is not from the commit.
        let is_from_commit = self.row.follows_application || self.hub.application.gone_back.is_none();
        let is_held_by = |it: &&Awaited| {
            // The commit has dropped its chart, or moved that to another application.
            let mut charts = it.objects.iter().flatten().filter(|it| it.is_chart());
            let has_chart = release
                .as_ref()
                .is_some_and(|release| charts.any(|it| release.is_from_feed(it)));
            let is_dropped = self.row.follows_application
                && (has_chart || it.objects.as_ref().is_none_or(|all| all.iter().any(is_listed)))
                && (is_data || is_kept_for_rollback(self.live) || !it.wait.is_data_only);
            (is_dropped || (it.of_charts || has_chart) && has_left_chart && is_from_commit)
                && !self.keeps_out(&it.failure)
        };
        let awaited = self.hub.awaited.iter().find(is_held_by);
        let awaited = awaited.filter(|it| !is_revocation(self.live) || it.is_unread)?;
        Some(Verdict::Stay(Reason::MayMove(awaited.wait.receiver.clone())))
    }

    /// Returns whether its successor has failed because it has this object's port, address or host.
    fn keeps_out(&self, failure: &str) -> bool {
        self.id.is("", "Service") && failure.contains("is already allocated")
            || self.id.is("networking.k8s.io", "Ingress")
                && failure.contains(&format!("ingress {}", self.id.key))
    }

    /// What a chart renders is unknown until it is deployed.
    fn awaits_chart(&self, member: &Member<'_>, is_data: bool) -> Option<Verdict> {
        // A release may have failed on any other object, such as a Service with its port.
        let is_from_chart =
            meta::label(self.live, "app.kubernetes.io/managed-by") == Some("Helm") && !self.id.is_release();
        let may_take = |receiver: &&Receiver| {
            let is_near = !self.id.is("", "Namespace")
                && self
                    .id
                    .key
                    .namespace()
                    .is_none_or(|it| it == receiver.release.key.namespace);
            match (&receiver.peer, is_data) {
                (None, _) => is_data || is_from_chart || !receiver.has_failed,
                // It may move to another repository, or with a relabel.
                (Some(_), _) if self.hub.application.records_drops => is_data && is_near,
                (Some(_), true) => is_near || self.duration(member).is_none(),
                (Some(_), false) => {
                    is_near && !self.id.is_release() && (is_from_chart || !receiver.has_failed)
                }
            }
        };
        let receiver = self
            .hub
            .receivers
            .iter()
            .find(may_take)
            .filter(|_| self.row.follows_application)?;
        // The peer may depend on this application being ready.
        Some(match (&receiver.peer, member.holder) {
            (Some(peer), _) => Verdict::Stay(Reason::MayMove(peer.clone())),
            (None, Holder::Wanted(holder)) => Verdict::Stay(Reason::Holder(holder.clone())),
            (None, Holder::Gone | Holder::Leaving(_) | Holder::Present(_)) => {
                Verdict::WaitForRelease(receiver.release.clone())
            }
        })
    }
}
