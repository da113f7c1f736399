//! Overrides that would change nothing because of their `spec.feed`. With a typo there, a chart runs without its values.

use api::feed::Feed;
use serde_json::Value;

use crate::applied::{self, has};
use crate::{Error, Hub};

/// What an apply knows about the feeds that its overrides may name.
pub(crate) struct Feeds {
    /// Those in its files, and those of all Subscriptions afterwards.
    pub(crate) known: Vec<Feed>,
    /// Whether the files are a Subscription's application (`--subscription`).
    pub(crate) is_application: bool,
}

impl Feeds {
    /// Warns of an override whose feed is not known. Other kinds pass.
    ///
    /// # Errors
    /// [`Error::Failed`] if the feed does not exist and replaces another, or is new in an application. An override that
    /// is applied by itself may come before its template.
    pub(crate) async fn check(&self, hub: &Hub, live: Option<&Value>, object: &Value) -> Result<(), Error> {
        let feed_of = |it: &Value| Feed::from_value(&it["spec"]["feed"]);
        let (own, feed) = (Feed::from_object(object), feed_of(object));
        if !applied::is_override(&own) || has(&self.known, &feed) {
            return Ok(());
        }
        let exists = match applied::locate(&hub.discover().await?, &feed) {
            // A user who may not read it cannot tell.
            Ok(template) => !matches!(applied::read(hub, &template).await, Ok(None)),
            Err(_) => false,
        };
        let missing = format!("{own}: spec.feed names {feed}, which is neither in the files nor on the hub");
        if !exists && live.map_or(self.is_application, |it| !feed_of(it).is_same(&feed)) {
            return Err(Error::Failed(missing));
        }
        if !exists {
            hub.warn(&missing);
        } else if self.is_application {
            hub.warn(&format!(
                "{own} has no effect: spec.feed names {feed}, which no Subscription feeds"
            ));
        }
        Ok(())
    }
}
