//! The rules for callers who may write a template only because a Team owns its namespace.
//!
//! A Team's Subscriptions are applied as its ServiceAccount, so each member's RBAC stands in for the checks on the hub.
//! That does not hold for a template that an unconfined Subscription delivers. Reads are never stale, as in
//! [`feeds`].

use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::feed::Feed;
use fleet_api::teams::{self, Team, Tenancy};
use kube_http::authz::Attributes;
use machinery::json::text;
use machinery::{ApiError, Reason, meta};
use serde_json::Value;

use super::subscriptions::{Freshness, Row};
use super::validate::RBAC;
use super::{Context, GROUP, Shadow, feeds};

impl Shadow {
    /// Checks a write by a caller who lacks the usual permissions. Fails with `denied` outside a Team's namespaces.
    pub(super) async fn authorize_for_team(
        &self,
        ctx: &Context<'_>,
        object: &Value,
        denied: ApiError,
    ) -> Result<(), ApiError> {
        let Some(team) = self.owning_team(namespace_of(ctx, object)).await? else {
            return Err(denied);
        };
        // Helm 4 applies the Namespace, which RBAC allows within that namespace. It would become a feed.
        if ctx.is_endpoint() && feeds::is_namespace(ctx.resource()) {
            let reason = format!(
                "Team {:?} already has it in its clusters; leave out the Namespace, or Helm's --create-namespace",
                meta::name(&team)
            );
            return Err(forbidden(ctx, object, &reason));
        }
        if ctx.resource().group == RBAC {
            check_member_role(&team, object).map_err(|reason| forbidden(ctx, object, &reason))?;
        }
        self.reject_foreign_feed(ctx, meta::name(&team), object).await
    }

    /// Checks scaling and deleting, which need only their verb outside a Team's namespaces.
    pub(super) async fn authorize_scale_or_delete(
        &self,
        ctx: &Context<'_>,
        object: &Value,
    ) -> Result<(), ApiError> {
        let namespace = self.client.get_namespace(namespace_of(ctx, object)).await?;
        let Some(team) = namespace.as_deref().and_then(teams::of) else {
            return Ok(());
        };
        let fleet_wide = Attributes::resource(&ctx.info.verb, GROUP, &ctx.info.qualified_resource(), "", "");
        for exemption in [fleet_wide, self.real_create(ctx), ctx.skip_authorization()] {
            if self.client.allows(ctx.user, &exemption).await? {
                return Ok(());
            }
        }
        self.reject_foreign_feed(ctx, team, object).await
    }

    /// Drops the Subscriptions of Teams that `feed` does not belong to, which neither deliver it nor may block it.
    pub(super) async fn retain_holders(
        &self,
        subscriptions: &mut Vec<Arc<Row>>,
        feed: &Feed,
    ) -> Result<(), ApiError> {
        let target = if feed.kind == "Namespace" {
            &feed.name
        } else {
            &feed.namespace
        };
        let names: BTreeSet<&str> = subscriptions
            .iter()
            .flat_map(|it| [meta::namespace(&it.object), target])
            .collect();
        let mut namespaces = Vec::new();
        for name in names {
            namespaces.extend(self.client.get_namespace(name).await?);
        }
        let tenancy = Tenancy::new(&[], &namespaces);
        subscriptions.retain(|it| tenancy.may_hold(meta::namespace(&it.object), feed));
        Ok(())
    }

    async fn owning_team(&self, name: &str) -> Result<Option<Arc<Value>>, ApiError> {
        let namespace = self.client.get_namespace(name).await?;
        let Some(label) = namespace.as_deref().and_then(teams::of) else {
            return Ok(None);
        };
        let team = self.client.get_team(label).await?;
        let owner = Tenancy::new(team.as_slice(), namespace.as_slice()).owner(name);
        Ok(team.filter(|_| owner.team().is_some()))
    }

    async fn reject_foreign_feed(
        &self,
        ctx: &Context<'_>,
        team: &str,
        object: &Value,
    ) -> Result<(), ApiError> {
        let feed = Feed::from_object(object);
        // This authorizes the write, so a hold of the caller does not make an older state sufficient.
        let freshness = if ctx.options.dry_run {
            ctx.freshness()
        } else {
            Freshness::Latest
        };
        let mut affected = self.subscriptions_with(&feed, freshness).await?;
        affected.retain(|it| !it.content().owns(&feed));
        // A copy changes only its own application.
        if let Some(scope) = &ctx.application
            && (scope.content().owns(&feed)
                || affected
                    .iter()
                    .any(|it| it.content().is_application() && it.key() != scope.key))
        {
            affected = Vec::from_iter(scope.subscription.clone());
        }
        for subscription in affected {
            let namespace = self
                .client
                .get_namespace(meta::namespace(&subscription.object))
                .await?;
            if namespace.as_deref().and_then(teams::of) != Some(team) {
                let reason =
                    format!("it is a feed of a Subscription outside Team {team:?}; ask an administrator");
                return Err(forbidden(ctx, object, &reason));
            }
        }
        Ok(())
    }
}

/// As in RBAC, a Namespace is within itself.
fn namespace_of<'a>(ctx: &'a Context<'_>, object: &'a Value) -> &'a str {
    if feeds::is_namespace(ctx.resource()) {
        meta::name(object)
    } else {
        ctx.namespace()
    }
}

/// Refuses a Role or RoleBinding unless the Team's role could allow it. Only the members know that role's rules.
fn check_member_role(team: &Value, object: &Value) -> Result<(), String> {
    let role = Team::view(team).spec().member_role().unwrap_or("edit");
    let bound = text(&object["roleRef"]["name"]);
    let may_bind = object["roleRef"]["kind"] == "Role" || ["view", "edit", role].contains(&bound);
    let action = if matches!(role, "view" | "edit") {
        "write Roles or RoleBindings".to_owned()
    } else if meta::kind(object) == "RoleBinding" && !may_bind {
        format!("bind ClusterRole {bound:?}")
    } else {
        return Ok(());
    };
    Err(format!(
        "Team {:?} has the memberRole {role:?}, which may not {action}",
        meta::name(team)
    ))
}

fn forbidden(ctx: &Context<'_>, object: &Value, reason: &str) -> ApiError {
    let (resource, name) = (ctx.resource(), meta::name(object));
    let message = format!("{} {name:?} is forbidden: {reason}", resource.plural);
    ApiError::new(Reason::Forbidden, message).with_details(&resource.group, &resource.plural, name)
}
