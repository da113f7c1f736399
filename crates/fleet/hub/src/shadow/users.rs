//! Finds the Subscriptions that have a feed, without listing them all for each object of a command.
//!
//! A list is reused within one command, for its reads and dry runs, and for its writes while it holds its Subscription.
//! A list from after the hold has every application that began earlier. One that begins later sees the hold, and
//! [takes a copy](super::ownership) instead of sharing a template that is about to change.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use fleet_api::annotations::APPLIED_OBJECTS;
use fleet_api::feed::Feed;
use fleet_api::{change_set, copies};
use machinery::{ApiError, meta};
use serde_json::Value;
use tokio::time::Instant;

use super::{Context, Shadow};

const MAX_LISTS: usize = 4;
const LIFETIME: Duration = Duration::from_secs(2);

/// The lists of the latest commands, each with what identifies the command and its phase, and when it was made.
#[derive(Default)]
pub(super) struct RecentLists(Mutex<VecDeque<(String, Instant, List)>>);

type List = Arc<[Value]>;

/// Returns what identifies the command of a request, if that may reuse a list.
fn command_of(ctx: &Context<'_>) -> Option<String> {
    let scope = ctx.application.as_ref()?;
    let hold = scope
        .subscription
        .as_ref()
        .and_then(|it| Some((change_set::held_by(it)?, meta::annotation(it, APPLIED_OBJECTS))));
    let may_reuse = hold.is_some() || ctx.options.dry_run || ctx.info.verb == "get";
    may_reuse
        .then(|| Some(format!("{} {} {hold:?}", scope.key, scope.command.as_ref()?)))
        .flatten()
}

impl Shadow {
    /// Reads uncached, because a stale result could change or delete a template that a Subscription has just added.
    pub(super) async fn subscriptions_with(&self, feed: &Feed) -> Result<Vec<Value>, ApiError> {
        self.holders(&self.client.list_subscriptions().await?, feed).await
    }

    /// The same, from the list of the request's command if it has one.
    pub(super) async fn subscriptions_for(
        &self,
        ctx: &Context<'_>,
        feed: &Feed,
    ) -> Result<Vec<Value>, ApiError> {
        self.holders(&self.all_subscriptions(ctx).await?, feed).await
    }

    pub(super) async fn all_subscriptions(&self, ctx: &Context<'_>) -> Result<List, ApiError> {
        let (command, now) = (command_of(ctx), Instant::now());
        let recent = {
            let mut lists = self.recent_lists.0.locked();
            lists.retain(|it| now - it.1 < LIFETIME);
            lists
                .iter()
                .find(|it| Some(&it.0) == command.as_ref())
                .map(|it| Arc::clone(&it.2))
        };
        if let Some(recent) = recent {
            return Ok(recent);
        }
        let all: List = self.client.list_subscriptions().await?.into();
        if let Some(command) = command {
            let mut lists = self.recent_lists.0.locked();
            lists.push_front((command, now, Arc::clone(&all)));
            lists.truncate(MAX_LISTS);
        }
        Ok(all)
    }

    async fn holders(&self, all: &[Value], feed: &Feed) -> Result<Vec<Value>, ApiError> {
        let mut found = Vec::from_iter(
            all.iter()
                .filter(|it| !meta::is_deleting(it) && copies::wants(it, feed))
                .cloned(),
        );
        self.retain_holders(&mut found, feed).await?;
        Ok(found)
    }
}
