//! Finds the Subscriptions that have a feed, without reading them again for each object of a command.
//!
//! A list is reused within one command, for its reads and dry runs, and for its writes while it holds its Subscription.
//! A list from after the hold has every application that began earlier. One that begins later sees the hold, and
//! [takes a copy](super::ownership) instead of sharing a template that is about to change. The command's own Subscription
//! is read again for each write.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use fleet_api::annotations::APPLIED_OBJECTS;
use fleet_api::feed::Feed;
use fleet_api::{change_set, copies};
use kube_http::query::Query;
use machinery::{ApiError, meta};
use serde_json::Value;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::feeds::Scope;
use super::{Context, Shadow};

const MAX_COMMANDS: usize = 4;
const LIFETIME: Duration = Duration::from_secs(2);

/// What the latest commands have read, each with what identifies the command and its phase, and when it was read.
pub(super) struct Recent<T>(Mutex<VecDeque<(String, Instant, Shared<T>)>>);

/// Concurrent requests wait for one read.
type Shared<T> = Arc<OnceCell<T>>;

pub(super) type List = Arc<[Value]>;

impl<T: Clone> Recent<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    pub(super) fn clear(&self) {
        self.0.locked().clear();
    }

    /// Awaits `read` only if the command has no recent result. Without a command, nothing is reused.
    async fn get_or(
        &self,
        command: Option<String>,
        read: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let (Some(command), now) = (command, Instant::now()) else {
            return read.await;
        };
        let shared = {
            let mut all = self.0.locked();
            all.retain(|it| now - it.1 < LIFETIME);
            let recent = all.iter().find(|it| it.0 == command).map(|it| Arc::clone(&it.2));
            recent.unwrap_or_else(|| {
                let shared = Shared::default();
                all.push_front((command, now, Arc::clone(&shared)));
                all.truncate(MAX_COMMANDS);
                shared
            })
        };
        shared.get_or_try_init(|| read).await.cloned()
    }
}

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
        self.holders(&self.client.list_subscriptions().await?, feed, None)
            .await
    }

    /// The same without the request's application, from the list of its command if it has one.
    pub(super) async fn other_subscriptions_with(
        &self,
        ctx: &Context<'_>,
        feed: &Feed,
    ) -> Result<Vec<Value>, ApiError> {
        let own = ctx.application.as_ref().map(|it| &*it.key);
        self.holders(&self.all_subscriptions(ctx).await?, feed, own).await
    }

    pub(super) async fn all_subscriptions(&self, ctx: &Context<'_>) -> Result<List, ApiError> {
        let list = async { Ok(self.client.list_subscriptions().await?.into()) };
        self.recent_lists.get_or(command_of(ctx), list).await
    }

    /// Returns the Subscription that a request to the shadow API names.
    pub(super) async fn application(&self, verb: &str, query: &Query) -> Result<Option<Scope>, ApiError> {
        let Some(key) = query.get(copies::PARAMETER).filter(|it| !it.is_empty()) else {
            return Ok(None);
        };
        let command = query.get(copies::COMMAND_PARAMETER);
        let writes_nothing = verb == "get" || verb != "delete" && query.get("dryRun") == Some("All");
        let reuse = command.filter(|_| writes_nothing).map(|it| format!("{key} {it}"));
        let scope = self
            .recent_scopes
            .get_or(reuse, Scope::parse(&self.client, key))
            .await?;
        Ok(Some(Scope {
            command: command.map(str::to_owned),
            ..scope
        }))
    }

    async fn holders(
        &self,
        all: &[Value],
        feed: &Feed,
        except: Option<&str>,
    ) -> Result<Vec<Value>, ApiError> {
        let mut found = Vec::from_iter(
            all.iter()
                .filter(|it| {
                    !meta::is_deleting(it)
                        && copies::wants(it, feed)
                        && except != Some(&meta::namespaced_name(it))
                })
                .cloned(),
        );
        self.retain_holders(&mut found, feed).await?;
        Ok(found)
    }
}
