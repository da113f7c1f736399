//! Finds the clusters that would get a template, and the identity that would apply it there.

use std::sync::Arc;

use fleet_api::apps::Subscription;
use fleet_api::clusters;
use fleet_api::feed::Feed;
use fleet_api::teams::{self, Bounds};
use machinery::selector::LabelSelector;
use machinery::{ApiError, meta};
use serde_json::{Value, json};

use crate::shadow::{Context, Shadow};

const PLANNED_PARAMETER: &str = "plannedSubscription";

/// Returns the query parameter that tells the shadow API which clusters a Subscription is about to select. A command
/// checks its templates before it writes the Subscription.
pub fn planned_parameter(subscription: &Value) -> (&'static str, String) {
    let planned = json!({
        "metadata": {"namespace": meta::namespace(subscription), "name": meta::name(subscription)},
        "spec": {"subscribers": Subscription::view(subscription).spec().subscribers().json()},
    });
    (PLANNED_PARAMETER, planned.to_string())
}

/// The clusters of one minor version that one Subscription selects.
pub(super) struct Recipients {
    pub(super) minor: u32,
    pub(super) team: Option<Arc<Bounds>>,
    pub(super) clusters: Vec<Arc<Value>>,
}

impl Shadow {
    /// Returns the newest version first.
    pub(super) async fn recipients(
        &self,
        ctx: &Context<'_>,
        feed: &Feed,
    ) -> Result<Vec<Recipients>, ApiError> {
        let (all, mut found) = (self.members.clusters.by_version().await?, Vec::new());

        let tenancy = self.client.tenancy().await?;
        for subscription in self.deliverers(ctx, feed).await? {
            let Ok(owner) = tenancy.admit(meta::namespace(&subscription), [feed]) else {
                continue;
            };
            let subscribers = Subscription::view(&subscription).spec().subscribers().iter();
            let selectors = Vec::from_iter(
                subscribers.filter_map(|it| LabelSelector::from_value(it.cluster_affinity()).ok()),
            );
            let is_selected = |cluster: &&Arc<Value>| {
                selectors
                    .iter()
                    .any(|it| it.matches(|key| clusters::label(cluster, key)))
                    && owner
                        .team()
                        .is_none_or(|it| it.selects(cluster) && teams::is_supported(cluster))
            };
            found.extend(all.iter().map(|(minor, clusters)| Recipients {
                minor: *minor,
                team: owner.team().cloned(),
                clusters: clusters.iter().filter(is_selected).cloned().collect(),
            }));
        }
        found.retain(|it| !it.clusters.is_empty());
        found.sort_by_key(|it| std::cmp::Reverse(it.minor));
        Ok(found)
    }

    /// Returns the Subscriptions that deliver the request's template, or that the caller is about to make deliver it.
    async fn deliverers(&self, ctx: &Context<'_>, feed: &Feed) -> Result<Vec<Value>, ApiError> {
        if let Some(text) = ctx.query.get(PLANNED_PARAMETER) {
            let planned: Value = serde_json::from_str(text)
                .map_err(|error| ApiError::bad_request(format!("parameter {PLANNED_PARAMETER}: {error}")))?;
            let (namespace, name) = (meta::namespace(&planned), meta::name(&planned));
            if self.client.get_namespace(namespace).await?.is_some()
                && self.may_patch(ctx.user, &format!("{namespace}/{name}")).await?
            {
                return Ok(vec![planned]);
            }
        }
        let rows = match &ctx.application {
            Some(scope) if self.may_patch(ctx.user, &scope.key).await? => {
                Vec::from_iter(scope.subscription.clone())
            }
            Some(_) => Vec::new(),
            None => {
                let mut readers = self.subscriptions_with(feed, ctx.freshness()).await?;
                readers.retain(|it| !it.content().owns(feed));
                readers
            }
        };
        // A row lacks the subscribers.
        let mut found = Vec::new();
        for row in rows {
            found.extend(
                self.client
                    .get_subscription(meta::namespace(&row.object), meta::name(&row.object))
                    .await?,
            );
        }
        Ok(found)
    }
}
