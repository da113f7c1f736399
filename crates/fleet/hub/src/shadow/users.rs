//! Finds the Subscription that a request acts for, and the others that have a feed, each as fresh as the request needs.
//!
//! | request | sees the Subscriptions as of |
//! |---|---|
//! | a command's read or dry run | the newest that the command has read |
//! | a command's write while it holds its Subscription | the last change of that Subscription |
//! | any other | the lookup |
//!
//! A state from after the hold has every application that began earlier. One that begins later sees the hold, and
//! [takes a copy](super::placement) instead of sharing a template that is about to change.

use std::sync::Arc;

use fleet_api::feed::Feed;
use fleet_api::shadow_url::{COMMAND_PARAMETER, SUBSCRIPTION_PARAMETER, VERSION_PARAMETER};
use k8s_client::ObjectKey;
use kube_http::query::Query;
use machinery::ApiError;
use machinery::names::{is_dns1123_label, is_dns1123_subdomain};

use super::feeds::Scope;
use super::subscriptions::{Filter, Freshness, Row};
use super::{Context, Shadow};

impl Context<'_> {
    pub(super) fn freshness(&self) -> Freshness {
        self.application
            .as_ref()
            .map_or(Freshness::Latest, |it| it.freshness)
    }
}

impl Shadow {
    /// Returns the Subscriptions that want a feed and may deliver it.
    pub(super) async fn subscriptions_with(
        &self,
        feed: &Feed,
        freshness: Freshness,
    ) -> Result<Vec<Arc<Row>>, ApiError> {
        self.holders(feed, freshness, None).await
    }

    /// The same without the request's application.
    pub(super) async fn other_subscriptions_with(
        &self,
        ctx: &Context<'_>,
        feed: &Feed,
    ) -> Result<Vec<Arc<Row>>, ApiError> {
        let own = ctx.application.as_ref().map(|it| &*it.key);
        self.holders(feed, ctx.freshness(), own).await
    }

    async fn holders(
        &self,
        feed: &Feed,
        freshness: Freshness,
        except: Option<&str>,
    ) -> Result<Vec<Arc<Row>>, ApiError> {
        let mut found = self.subscriptions.find(Filter::Feed(feed), freshness).await?;
        found.retain(|it| !it.is_deleting && except != Some(&it.key()));
        self.retain_holders(&mut found, feed).await?;
        Ok(found)
    }

    /// Returns the Subscription that a request to the shadow API names.
    pub(super) async fn application(&self, verb: &str, query: &Query) -> Result<Option<Scope>, ApiError> {
        let Some(text) = query.get(SUBSCRIPTION_PARAMETER).filter(|it| !it.is_empty()) else {
            return Ok(None);
        };
        let is_valid = |(namespace, name): &(&str, &str)| {
            is_dns1123_label(namespace).is_ok() && is_dns1123_subdomain(name).is_ok()
        };
        let (namespace, name) = text.split_once('/').filter(is_valid).ok_or_else(|| {
            ApiError::bad_request(format!(
                "parameter {SUBSCRIPTION_PARAMETER}: {text:?} is not NAMESPACE/NAME"
            ))
        })?;
        let key = ObjectKey::new(namespace, name);
        let writes_nothing =
            verb == "get" || !verb.starts_with("delete") && query.get("dryRun") == Some("All");
        let seen = query.get(VERSION_PARAMETER).and_then(|it| it.parse().ok());
        let (row, freshness) = if let Some(version) = seen.filter(|_| writes_nothing)
            && self.subscriptions.reaches(version).await
        {
            (
                self.subscriptions.informer().get_key(&key),
                Freshness::Version(version),
            )
        } else if let Some((row, version)) = self.subscriptions.current(&key).await {
            let is_holder = row.is_held && query.get(COMMAND_PARAMETER).is_some();
            (
                Some(row),
                if is_holder {
                    Freshness::Version(version)
                } else {
                    Freshness::Latest
                },
            )
        } else {
            return Scope::load(&self.client, namespace, name).await.map(Some);
        };
        Ok(Some(Scope::new(text.to_owned(), row, freshness)))
    }
}
