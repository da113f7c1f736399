//! Uses a controller's [informers](fleet_client::informers) to spare requests.

use std::collections::BTreeSet;

use fleet_api::change_set::held_by;
use fleet_api::feed::Feed;
use fleet_api::revisions::{self, Request};
use fleet_client::Hub;
use fleet_client::informers::Informers;
use k8s_client::ObjectKey;
use machinery::meta;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::desired::DesiredObject;
use crate::hold::POLL_INTERVAL;
use crate::three_way::Merge;
use crate::{Error, applied};

/// Returns the informers if they have all that commands have written for a Subscription that was just read. The
/// controllers share them, and answer a command's request for a revision only then.
pub(crate) fn current<'a>(hub: &'a Hub, subscription: &Value) -> Option<&'a Informers> {
    hub.informers().filter(|_| {
        revisions::is_supported(subscription)
            && held_by(subscription).is_none()
            && !Request::is_pending(subscription)
    })
}

/// Returns whether a client-side apply would send nothing.
pub(crate) fn is_applied(desired: &DesiredObject, live: &Value) -> bool {
    !meta::is_deleting(live) && Merge::new(&desired.object, live).is_ok_and(|it| it.is_empty())
}

/// Waits until it is worth reading an object again, because it may be done, at most until the deadline.
pub(crate) async fn next_poll(
    hub: &Hub,
    live: &Value,
    deadline: Instant,
    may_be_done: impl Fn(&Value) -> bool,
) {
    let version = |it: &Value| meta::resource_version(it).parse::<u64>().ok();
    let informers = hub
        .informers()
        .filter(|_| applied::is_subscription(&Feed::from_object(live)));
    loop {
        sleep(POLL_INTERVAL).await;
        let cached = informers.and_then(|it| it.subscriptions.get_key(&ObjectKey::from_object(live)));
        if cached.is_none_or(|it| version(&it) > version(live) && may_be_done(&it))
            || Instant::now() >= deadline
        {
            return;
        }
    }
}

/// The templates that an apply skips, because the informers show that it would not change them, with their generations.
#[derive(Default)]
pub(crate) struct Unchanged(Vec<(Feed, i64)>);

impl Unchanged {
    /// Removes them from `objects`.
    pub(crate) fn take_from(hub: &Hub, subscription: &Value, objects: &mut Vec<DesiredObject>) -> Self {
        let Some(informers) = current(hub, subscription) else {
            return Self::default();
        };
        let (feeds, mut found) = (BTreeSet::from_iter(Feed::all_from_spec(subscription)), Vec::new());
        objects.retain(|desired| {
            let feed = Feed::from_object(&desired.object);
            if feeds.contains(&feed)
                && crate::apply::is_independent(desired)
                && let Some(live) = informers.template(subscription, &feed)
                && is_applied(desired, &live)
            {
                found.push((feed, meta::generation(&live)));
                return false;
            }
            true
        });
        Self(found)
    }

    /// Fails if one turns out to have been edited, which would otherwise pass for a part of the apply.
    pub(crate) fn confirm(&self, hub: &Hub, subscription: &Value) -> Result<(), Error> {
        let generation = |feed| Some(meta::generation(&hub.informers()?.template(subscription, feed)?));
        match self.0.iter().find(|it| generation(&it.0) != Some(it.1)) {
            Some((feed, _)) => Err(Error::invalid(feed, "it was edited on the hub during the apply")),
            None => Ok(()),
        }
    }
}
