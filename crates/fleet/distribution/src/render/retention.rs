//! Passes the [retention period](fleet_api::retention) on, and marks data `keep` for agents that do not retain it.

use std::sync::Arc;

use fleet_api::annotations::KEEP;
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::data::{deletes_claims, may_hold_data};
use fleet_api::retention::{self, DEFAULT_PERIOD, SOURCE_PERIOD};
use machinery::meta;
use serde_json::{Value, json};

use super::base::View;
use super::description::cluster;
use super::object::{RenderCache, RenderedObject};
use crate::action::Action;
use crate::feed::Feed;
use crate::sync;

/// Returns the patch that gives a Subscription the controllers' default period, where the hub's demand can read it.
pub fn plan_default(subscription: &Value, default: Option<&str>) -> Option<Action> {
    inherit(subscription, DEFAULT_PERIOD, default)
}

/// Returns the patch that gives a Subscription its Source's period. That needs no commit, and no working Source.
pub fn plan_from_source(subscription: &Value, source: &Value) -> Option<Action> {
    meta::controller(subscription).filter(|it| it.uid == meta::uid(source))?;
    inherit(subscription, SOURCE_PERIOD, retention::period(source))
}

fn inherit(subscription: &Value, key: &str, period: Option<&str>) -> Option<Action> {
    let patch = || json!({"metadata": {"annotations": {key: period}}});
    (meta::annotation(subscription, key) != period)
        .then(|| Action::patch(&SUBSCRIPTIONS, subscription, patch()))
}

/// Returns whether a Base retains data, its cluster's agent cannot, and a feed may hold some.
pub(super) fn needs_keep(view: &View<'_>, feed: &Feed) -> bool {
    retention::period(view.base)
        .and_then(retention::duration)
        .is_some()
        && !cluster(view).is_some_and(sync::deploys_extensions)
        && may_hold_data(feed)
}

/// Returns an object with the annotation `keep`, unless it is a StatefulSet whose claims outlive it anyway.
pub(super) fn with_keep(rendered: Arc<RenderedObject>, cache: Option<&RenderCache>) -> Arc<RenderedObject> {
    let render = || {
        let mut object: Value = serde_json::from_str(&rendered.json).ok()?;
        meta::set_annotation(&mut object, KEEP, "true");
        (meta::kind(&object) != "StatefulSet" || deletes_claims(&object))
            .then(|| RenderedObject::new(&object, rendered.applied.clone()))
    };
    let marked = match cache {
        Some(cache) => cache.object(&(KEEP, rendered.digest.hex()), render),
        None => render().map(Arc::new),
    };
    marked.unwrap_or(rendered)
}
