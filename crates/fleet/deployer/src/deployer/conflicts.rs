//! Resolves the conflicts between Descriptions that have different content for one object.

use fleet_api::annotations::MOVED_OBJECTS;
use fleet_api::teams;
use k8s_client::ObjectKey;
use machinery::meta;
use serde_json::Value;

use super::Deployer;
use super::deploy::Pass;
use crate::outcome::{ObjectState, Problem};
use crate::plan::ObjectId;
use crate::release;

/// A Description that must give up one object or, with `None`, all.
pub(super) type Yielding = (ObjectKey, Option<ObjectId>);

impl Deployer {
    /// Returns the Descriptions that own objects this one needs, and must give them up. A Subscription that selects the
    /// cluster wins over one that does not, then one of no Team over a Team's, and then one that has not dropped the object.
    pub(super) async fn yielding_owners(
        &self,
        key: &ObjectKey,
        description: &Value,
        problems: &[Problem],
    ) -> Vec<Yielding> {
        let mut conflicts = Vec::new();
        for problem in problems {
            if let Problem::OwnedByAnother { id, other } = problem {
                conflicts.push((other, id));
            }
        }
        if conflicts.is_empty() {
            return Vec::new();
        }
        // If the demand is unavailable, the conflict remains and is retried.
        let Ok(demand) = self.demand().await else {
            return Vec::new();
        };
        let rank = |it: &Value| (demand.yields(meta::name(it)), teams::of(it).is_some());
        let yielding = |(other, id): (&ObjectKey, &ObjectId)| {
            // A Team keeps its namespaces and bindings.
            let owner = self
                .descriptions
                .get_key(other)
                .filter(|it| teams::set_up_by(it).is_none())?;
            // The feeds do not tell what a chart has, so its objects pass only once it has dropped them.
            let is_in_chart = |it: &Value| {
                fleet_api::apps::Description::view(it).is_helm()
                    && self.parking.get(id).is_none()
                    && !demand.has_dropped_charts(it)
            };
            let [ours, theirs] = [description, &owner].map(|it| {
                (
                    rank(it),
                    !is_in_chart(it) && demand.has_dropped(meta::name(it), id),
                )
            });
            (other != key && !self.is_paused(other) && ours < theirs)
                .then(|| (other.clone(), (ours.0 == theirs.0).then(|| id.clone())))
        };
        conflicts.into_iter().filter_map(yielding).collect()
    }

    /// Returns whether a Helm Description that is not paused no longer lists a release.
    pub(crate) fn has_dropped_release(&self, owner: &ObjectKey, release: &helm_plan::spec::Target) -> bool {
        let is_listed = |it: &Value| release::for_description(it).contains(&release::id(release));
        !self.is_paused(owner) && self.descriptions.get_key(owner).is_some_and(|it| !is_listed(&it))
    }

    /// Reports the objects that a commit has [given](crate::demand::Demand::has_given) to other applications as shared.
    pub(super) async fn share_given(&self, description: &Value, pass: &mut Pass) {
        let is_conflict = |it: &Problem| matches!(it, Problem::OwnedByAnother { .. });
        // The feeds do not have the names that overrides give to their objects.
        if !pass.problems.iter().any(is_conflict) || meta::annotation(description, MOVED_OBJECTS).is_some() {
            return;
        }
        let demand = self.demand().await.unwrap_or_default();
        for problem in std::mem::take(&mut pass.problems) {
            if let Problem::OwnedByAnother { id, other } = &problem
                && demand.has_given(meta::name(description), &other.name, id)
                && let ObjectState::Owned(live) = self.read_state(other, id).await
            {
                pass.states.insert(id.clone(), ObjectState::Shared(live));
            } else {
                pass.problems.push(problem);
            }
        }
    }
}
