//! Checks the references between the objects of an apply. With a typo in one, a chart runs without its values or waits
//! forever.

use std::sync::Arc;

use distribution::ordering::dependencies::{Graph, Problem};
use distribution::overrides::scoped;
use distribution::overrides::values_from::{self, Lookup, Source};
use fleet_api::feed::Feed;
use fleet_api::overrides::{self, Override, belongs_to, is_override};
use fleet_api::teams::Tenancy;
use machinery::meta;
use serde_json::Value;

use crate::Error;
use crate::applied::{self, contains_feed};
use fleet_client::Hub;

/// Checks that an Override changes a feed of its Subscription, which in an application must be `owner`. Otherwise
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
        "{}/{}",
        title.namespace,
        Override::view(object).spec().subscription()
    );
    match owner.or(subscriptions.iter().find(|it| belongs_to(object, it))) {
        Some(it) if belongs_to(object, it) => scoped::check(object, &Feed::all_from_spec(it))
            .map(drop)
            .map_err(|problem| Error::invalid(&title, problem)),
        Some(it) => Err(Error::ForeignOverride {
            object: Box::new(title),
            named,
            owner: meta::namespaced_name(it),
        }),
        None => {
            hub.warn(&format!(
                "{title}: spec.subscription names {named}, which was not found"
            ));
            Ok(())
        }
    }
}

/// Warns of the hub's Overrides that the files do not show: those of a Subscription in them, and those that one loses
/// by taking over another's feeds.
pub(crate) async fn warn_of_other_overrides(
    hub: &Hub,
    written: &[&Value],
    before: &[Value],
    pruned: &[Feed],
) {
    let subscriptions = Vec::from_iter(
        written
            .iter()
            .filter(|it| applied::is_subscription(&Feed::from_object(it))),
    );
    if subscriptions.is_empty() || !hub.shows_warnings() {
        return;
    }
    let shown = Vec::from_iter(
        written
            .iter()
            .map(|it| Feed::from_object(it))
            .chain(pruned.iter().cloned()),
    );
    let live = hub
        .client
        .list_all(&overrides::OVERRIDES, None, &k8s_client::ListOptions::default())
        .await
        .unwrap_or_default();
    for object in live
        .items
        .iter()
        .filter(|it| !contains_feed(&shown, &Feed::from_object(it)))
    {
        let (title, owner) = (
            Feed::from_object(object),
            before.iter().find(|it| belongs_to(object, it)),
        );
        for subscription in &subscriptions {
            let name = meta::namespaced_name(subscription);
            let is_new = before.iter().all(|it| meta::namespaced_name(it) != name);
            let (mut shared, feeds) = (
                owner.map(Feed::all_from_spec).unwrap_or_default(),
                Feed::all_from_spec(subscription),
            );
            shared.retain(|it| it.kind != "Namespace" && contains_feed(&feeds, it));
            if belongs_to(object, subscription) {
                hub.warn(&format!("{title} is not in the files, and stays in effect for subscription {name:?} until it is deleted"));
            } else if is_new && !shared.is_empty() && scoped::check(object, &shared).is_ok() {
                hub.warn(&format!("subscription {name:?} shares a feed with {:?}, but not its {title}; for a rename, copy that first", Override::view(object).spec().subscription()));
            }
        }
    }
}

/// Refuses a cycle or an invalid name among the dependencies of the `written` Subscriptions. A dependency may be
/// created later.
pub(crate) fn check_dependencies(hub: &Hub, written: &[&Value], all: &[Value]) -> Result<(), Error> {
    let get = |namespace: &str, name: &str| {
        all.iter()
            .find(|it| meta::namespace(it) == namespace && meta::name(it) == name)
            .cloned()
            .map(Arc::new)
    };
    let graph = Graph {
        get: &get,
        tenancy: &Tenancy::default(),
    };
    for object in written {
        let title = Feed::from_object(object);
        match graph.dependencies(object) {
            _ if !applied::is_subscription(&title) => {
                if meta::annotation(object, fleet_api::annotations::DEPENDS_ON).is_some() {
                    hub.warn(&format!("{title}: only a Subscription can have dependencies"));
                }
            }
            Err(Problem::Missing(name)) => hub.warn(&format!(
                "{title} depends on Subscription {name}, which does not exist or is not visible to you"
            )),
            Err(problem) => return Err(Error::invalid(&title, problem)),
            Ok(_) => {}
        }
    }
    Ok(())
}

/// Reads a source of values, or skips it if the user may not.
pub(crate) async fn look_up(hub: &Hub, source: &Source<'_>) -> Lookup {
    let found = hub
        .client
        .get_opt(&source.resource, Some(source.namespace), source.name)
        .await;
    found.map_or(Lookup::Skipped, |it| {
        it.map(Arc::new).map_or(Lookup::Missing, Lookup::Found)
    })
}

/// Warns of the `valuesFrom` that delivery will wait for.
pub(crate) async fn warn_of_values_sources(hub: &Hub, written: &[&Value]) {
    for object in written {
        if !is_override(object) {
            continue;
        }
        for source in values_from::sources(object).unwrap_or_default() {
            if let Err(problem) = source.resolve(look_up(hub, &source).await) {
                hub.warn(&format!("{}: {problem}", Feed::from_object(object)));
            }
        }
    }
}

/// The feeds that the overrides of an apply may name.
pub(crate) struct KnownFeeds {
    /// The feeds in the files, and those of all Subscriptions after the apply.
    pub(crate) known: Vec<Feed>,
    /// Whether the files are a Subscription's application.
    pub(crate) is_application: bool,
}

impl KnownFeeds {
    /// Warns about an override whose feed is not known. Other kinds pass.
    ///
    /// # Errors
    /// Returns [`Error::InvalidObject`] if the feed does not exist and either replaces another or is new in an application. An
    /// override that is applied alone may precede its template.
    pub(crate) async fn check(&self, hub: &Hub, live: Option<&Value>, object: &Value) -> Result<(), Error> {
        let feed_of = |it: &Value| fleet_api::apps::Globalization::view(it).target();
        let (policy, feed) = (Feed::from_object(object), feed_of(object));
        if !applied::is_override(&policy) || is_override(object) || contains_feed(&self.known, &feed) {
            return Ok(());
        }
        let exists = match applied::locate(&hub.discover().await?, &feed) {
            // If the user may not read the template, assume that it exists.
            Ok(template) => !matches!(applied::read(hub, &template).await, Ok(None)),
            Err(_) => false,
        };
        let missing = format!("spec.feed names {feed}, which is neither in the files nor on the hub");
        if !exists && live.map_or(self.is_application, |it| !feed_of(it).is_same(&feed)) {
            return Err(Error::invalid(&policy, missing));
        }
        if !exists {
            hub.warn(&format!("{policy}: {missing}"));
        } else if self.is_application {
            hub.warn(&format!(
                "{policy} has no effect: spec.feed names {feed}, which no Subscription feeds"
            ));
        }
        Ok(())
    }
}
