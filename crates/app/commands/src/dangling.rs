//! Detects overrides that have no effect because of their `spec.feed`. With a typo there, a chart runs without its
//! values.

use api::feed::Feed;
use api::overrides::{self, belongs_to, is_override};
use distribution::overrides::scoped;
use machinery::meta;
use serde_json::Value;

use crate::applied::{self, contains_feed};
use crate::{Error, Hub};

/// Checks that an Override changes a feed of its Subscription, which must be `owner` with `--subscription`. Without it,
/// the Override may precede its Subscription. Other kinds pass.
pub(crate) fn check_target(
    hub: &Hub,
    object: &Value,
    owner: Option<&Value>,
    subscriptions: &[Value],
) -> Result<(), Error> {
    if !is_override(object) {
        return Ok(());
    }
    let title = Feed::from_object(object);
    let named = format!(
        "{title}: spec.subscription names {}/{}",
        title.namespace,
        overrides::subscription(object)
    );
    match owner.or(subscriptions.iter().find(|it| belongs_to(object, it))) {
        Some(it) if belongs_to(object, it) => scoped::check(object, &Feed::all_from_spec(it))
            .map(drop)
            .map_err(|problem| Error::Failed(format!("{title}: {problem}"))),
        Some(it) => Err(Error::Failed(format!(
            "{named}, but --subscription is {}",
            meta::namespaced_name(it)
        ))),
        None => {
            hub.warn(&format!("{named}, which was not found"));
            Ok(())
        }
    }
}

/// The feeds that the overrides of an apply may name.
pub(crate) struct KnownFeeds {
    /// The feeds in the files, and those of all Subscriptions after the apply.
    pub(crate) known: Vec<Feed>,
    /// Whether the files are a Subscription's application (`--subscription`).
    pub(crate) is_application: bool,
}

impl KnownFeeds {
    /// Warns about an override whose feed is not known. Other kinds pass.
    ///
    /// # Errors
    /// Returns [`Error::Failed`] if the feed does not exist and either replaces another or is new in an application. An
    /// override that is applied alone may precede its template.
    pub(crate) async fn check(&self, hub: &Hub, live: Option<&Value>, object: &Value) -> Result<(), Error> {
        let feed_of = |it: &Value| Feed::from_value(&it["spec"]["feed"]);
        let (policy, feed) = (Feed::from_object(object), feed_of(object));
        if !applied::is_override(&policy) || is_override(object) || contains_feed(&self.known, &feed) {
            return Ok(());
        }
        let exists = match applied::locate(&hub.discover().await?, &feed) {
            // If the user may not read the template, assume that it exists.
            Ok(template) => !matches!(applied::read(hub, &template).await, Ok(None)),
            Err(_) => false,
        };
        let missing =
            format!("{policy}: spec.feed names {feed}, which is neither in the files nor on the hub");
        if !exists && live.map_or(self.is_application, |it| !feed_of(it).is_same(&feed)) {
            return Err(Error::Failed(missing));
        }
        if !exists {
            hub.warn(&missing);
        } else if self.is_application {
            hub.warn(&format!(
                "{policy} has no effect: spec.feed names {feed}, which no Subscription feeds"
            ));
        }
        Ok(())
    }
}
