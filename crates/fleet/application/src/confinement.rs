//! Checks files against a Team's bounds, so that a refusal comes before any write. Enforcement is left to the hub.

use std::sync::Arc;

use fleet_api::apps::{HELM_CHARTS, SUBSCRIPTIONS};
use fleet_api::feed::Feed;
use fleet_api::teams::{Bounds, Owner};
use serde_json::Value;

use crate::desired::DesiredObject;
use crate::error::Failures;
use crate::subscription::{ClusterSelector, SubscriptionArgs};
use crate::{Error, applied};
use fleet_client::{Hub, SubscriptionName};

/// The bounds that apply to the files of a command.
pub struct Confinement<'a> {
    hub: &'a Hub,
    /// The owner of the namespace of the application's Subscription.
    owner: Owner,
    /// The user's Teams.
    own: Vec<Arc<Bounds>>,
}

impl<'a> Confinement<'a> {
    /// # Errors
    /// If the hub's Teams cannot be read.
    pub async fn read(hub: &'a Hub, subscription: Option<&SubscriptionName>) -> Result<Self, Error> {
        let tenancy = fleet_client::teams::tenancy(&hub.client).await?;
        let own = hub.own_teams(&tenancy).await;
        let owner = subscription
            .map(|it| tenancy.owner(&it.namespace))
            .unwrap_or_default();
        Ok(Self { hub, owner, own })
    }

    /// Returns the Team that provides an object, which is then a Namespace.
    pub(crate) fn provider(&self, desired: &DesiredObject) -> Option<&str> {
        let feed = Feed::from_object(&desired.object);
        let mut teams = self.owner.team().into_iter().chain(&self.own);
        Some(
            &teams
                .find(|it| feed.namespace.is_empty() && it.contains(&feed))?
                .team,
        )
    }

    /// Removes the Namespaces that a Team provides from the files, and from the feeds of the Subscriptions in them.
    pub fn skip_namespaces(
        &self,
        mut all: Vec<Result<DesiredObject, Error>>,
    ) -> Vec<Result<DesiredObject, Error>> {
        let mut skipped = Vec::new();
        all.retain(|desired| {
            let Ok(desired) = desired else { return true };
            let Some(team) = self.provider(desired) else {
                return true;
            };
            self.hub.warn(&format!(
                "{} is skipped: Team {team:?} provides it, and it stays in the clusters",
                desired.title(),
            ));
            skipped.push(Feed::from_object(&desired.object));
            false
        });
        for subscription in all.iter_mut().flatten().filter(|it| it.resource == SUBSCRIPTIONS) {
            if let Some(Value::Array(feeds)) = subscription.object.pointer_mut("/spec/feeds") {
                feeds.retain(|it| !applied::contains_feed(&skipped, &Feed::from_value(it)));
            }
        }
        all
    }

    /// Refuses every object, chart target and cluster selector that is outside the bounds.
    pub(crate) async fn check(
        &self,
        all: &[Result<DesiredObject, Error>],
        subscribe: Option<&SubscriptionArgs>,
    ) -> Result<(), Error> {
        if let Owner::Frozen(reason) = &self.owner {
            return Err(Error::OutsideTeam(reason.clone()));
        }
        let (mut failures, subscription) =
            (Failures::default(), subscribe.map(SubscriptionArgs::empty_object));
        for desired in subscription.iter().chain(all.iter().flatten()) {
            let refusal = match self.owner.bounds() {
                Some(bounds) => refusal(bounds, desired),
                None => self.own_refusal(desired).await,
            };
            failures.record(refusal.map_or(Ok(()), |it| {
                Err(Error::about(&desired.object)(Error::OutsideTeam(it)))
            }))?;
        }
        let to = subscribe
            .and_then(|it| it.to.as_ref())
            .and_then(ClusterSelector::parsed);
        if let Some((bounds, to)) = self.owner.bounds().zip(to.filter(|it| !it.is_everything())) {
            let is_selected =
                |it: &Value| bounds.selects(it) && to.matches(|key| fleet_api::clusters::label(it, key));
            if !fleet_client::clusters::list(self.hub, "")
                .await?
                .iter()
                .any(is_selected)
            {
                failures.record(Err(Error::NoTeamCluster {
                    selector: to.to_string(),
                    bounds: Arc::clone(bounds),
                }))?;
            }
        }
        failures.finish()
    }

    /// A member may have other permissions too, so its Teams' bounds only explain what RBAC forbids.
    async fn own_refusal(&self, desired: &DesiredObject) -> Option<String> {
        let feed = Feed::from_object(&desired.object);
        let is_forbidden = |it| matches!(it, Error::Client(fleet_client::Error::Hub { source, .. }) if source.is_forbidden());
        let is_outside = !self.own.is_empty() && !self.own.iter().any(|it| it.contains(&feed));
        (is_outside && desired.live(self.hub).await.is_err_and(is_forbidden))
            .then(|| Vec::from_iter(self.own.iter().map(|it| it.outside_namespaces(&feed))).join("; "))
    }
}

/// Returns why a Team's Subscription cannot have an object, if it cannot.
fn refusal(bounds: &Bounds, desired: &DesiredObject) -> Option<String> {
    let feed = Feed::from_object(&desired.object);
    let overridden = fleet_api::apps::Globalization::view(&desired.object)
        .spec()
        .feed();
    let target = fleet_api::apps::HelmChart::view(&desired.object)
        .spec()
        .target_namespace();
    let subject = if applied::is_template(&desired.resource) && !bounds.contains(&feed) {
        feed.to_string()
    } else if desired.resource == HELM_CHARTS && !bounds.namespaces.contains(target) {
        format!("{feed}: spec.targetNamespace {target:?}")
    } else if applied::is_override(&feed)
        && let Some(overridden) = overridden.filter(|it| !bounds.contains(it))
    {
        format!("{feed}: spec.feed {overridden}")
    } else {
        return None;
    };
    Some(bounds.outside_namespaces(subject))
}
