//! What only the Descriptions of a root need: a hold while the tool that it replaces runs, the member's scopes of custom kinds, and
//! Flux's dry run.

use std::collections::BTreeMap;

use fleet_api::terms;
use futures::future::BoxFuture;
use k8s_client::ObjectKey;
use serde_json::Value;

use super::Deployer;
use super::deploy::{Pass, Resolved};
use super::sequence::Work;
use crate::outcome::Problem;
use crate::plan::{self, DesiredEntry, ObjectId};

impl Deployer {
    /// Returns why nothing of a Description or HelmRelease may be written now.
    pub fn predecessor_hold<'a>(&'a self, object: &'a Value) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            Some(format!(
                "waiting for {}",
                self.predecessor
                    .blocker(&self.config.member, terms::replaces(object)?)
                    .await?
            ))
        })
    }

    pub(super) fn requeue_successors(&self) {
        for description in self
            .descriptions
            .list()
            .iter()
            .filter(|it| terms::is_from_root(it))
        {
            self.queue.add(ObjectKey::from_object(description));
        }
    }

    /// Returns the edits of built-in objects that fail a dry run, if the revision changes other objects too.
    async fn refused_edits<'a>(&self, work: Work<'a>) -> Option<Vec<&'a ObjectId>> {
        let all = work.objects.iter().filter_map(Resolved::desired);
        let mut changed = Vec::from_iter(all.map(|it| (it, self.applier.watches.current(&it.id))));
        changed.retain(|(desired, live)| live.as_ref().is_none_or(|it| !desired.was_applied_to(it)));
        changed.get(1)?;
        let (member, mut refused) = (self.applier.client(work.description).await.ok()?, Vec::new());
        for (desired, live) in changed.into_iter().filter(|it| it.0.id.is_built_in()) {
            if let Some(live) = live.filter(|it| plan::owner(it).as_ref() == Some(work.key))
                && crate::write::is_refused(
                    &member,
                    &self.applier.resource(&desired.id).await.ok()?,
                    desired,
                    &live,
                )
                .await
            {
                refused.push(&desired.id);
            }
        }
        Some(refused).filter(|it| !it.is_empty())
    }

    /// As in Flux, an edit that the member refuses stops the rest of its revision. Such edits go first, because a write can succeed
    /// where its dry run fails. Returns that pass if they fail. A step back restores all that it can.
    pub(super) async fn stop_at_refusal(&self, work: Work<'_>) -> Option<Pass> {
        terms::replaces_flux(work.description).then_some(())?;
        let refused = self.refused_edits(work).await?;
        self.demand()
            .await
            .ok()
            .filter(|it| !it.has_gone_back(&work.key.name))?;
        let pass = self.apply_some(work, &|it| refused.contains(&it)).await;
        let is_refusal = |it: &Problem| {
            matches!(
                it,
                Problem::Invalid { .. } | Problem::Immutable { .. } | Problem::Blocked { .. }
            )
        };
        pass.problems.iter().any(is_refusal).then_some(Pass {
            is_blocked: true,
            ..pass
        })
    }

    /// Returns [`plan::entries`]. Those of a root lose their namespace if the member serves their kind without one.
    pub(super) async fn entries(&self, description: &Value) -> (Vec<DesiredEntry>, Vec<Problem>) {
        let ((mut entries, problems), mut is_global) = (plan::entries(description), BTreeMap::new());
        if terms::is_from_root(description) {
            let confined =
                machinery::meta::annotation(description, terms::NAMESPACED_KINDS).unwrap_or_default();
            for DesiredEntry { id, .. } in &mut entries {
                if !is_global.contains_key(&id.kind) {
                    is_global.insert(
                        id.kind.clone(),
                        !id.is_built_in() && self.applier.resource(id).await.is_ok_and(|it| !it.namespaced),
                    );
                }
                if confined.split(',').any(|it| it == id.kind.kind) {
                    // If the kind is cluster-scoped, it is then refused for its scope.
                    if id.key.namespace.is_empty() {
                        id.key.namespace.push_str("default");
                    }
                } else if is_global[&id.kind] {
                    id.key.namespace.clear();
                }
            }
        }
        (entries, problems)
    }
}
