//! What rendering does for [waiting drops](fleet_api::drops): it brings objects back, and reports a relabel that drops some.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::annotations::DIRECTORY;
use fleet_api::apps::{Manifest, SUBSCRIPTIONS};
use fleet_api::drops::{self, Changes};
use machinery::meta;
use serde_json::Value;

use super::attached::{Attached, Selection};
use super::base::{View, entries};
use super::description::cluster;
use crate::action::Action;
use crate::feed::Feed;
use crate::revision::version::Version;

/// The drops of a Base's Subscription.
#[derive(Clone, Copy, Default)]
pub struct Drops<'a> {
    pub subscription: Option<&'a Value>,
    pub returned: &'a [Returned],
}

/// Dropped objects that a cluster gets from an earlier version.
pub struct Returned {
    pub version: Arc<Version>,
    pub objects: BTreeSet<Feed>,
}

impl Returned {
    /// Returns those that the cluster had in that version, and that are not among the feeds that it has. A Job would run again.
    pub(super) fn select<'a>(
        &self,
        view: &View<'_>,
        earlier: &'a Attached<'_>,
        current: &Selection<'_>,
        present: &mut BTreeSet<String>,
    ) -> Vec<(&'a Feed, &'a Value)> {
        let Ok(mut selection) = earlier.select(cluster(view), &|| true) else {
            return Vec::new();
        };
        // An object must not be applied with other permissions.
        let account = |it: &Selection<'_>| it.terms.and_then(|it| it.service_account.clone());
        let has_other_account = current.terms.is_some() && account(current) != account(&selection);
        selection.templates.retain(|(feed, template)| {
            self.objects.contains(feed)
                && !has_other_account
                && feed.kind != "Job"
                && !drops::is_revocation(Manifest::view(template).template())
                && present.insert(feed.identity_text())
        });
        selection.templates
    }
}

impl<'a> Drops<'a> {
    pub fn new(subscription: Option<&'a Value>, returned: &'a [Returned]) -> Self {
        Self {
            subscription,
            returned,
        }
    }

    /// Returns the test of whether a feed that the Subscription lacks may have returned.
    pub(super) fn may_return(self) -> impl Fn(&Feed) -> bool {
        let all = self.subscription.map(drops::of).unwrap_or_default();
        move |feed| all.iter().any(|it| it.revision.is_some() && it.has(feed))
    }
}

/// Returns the write that makes the objects wait which a cluster loses with its directory. It must precede the Descriptions.
pub(super) fn relabel_request(view: &View<'_>, desired: &[Value]) -> Option<Action> {
    let current = || view.descriptions.iter().map(|it| &**it);
    let before = current().find_map(|it| meta::annotation(it, DIRECTORY))?;
    desired
        .iter()
        .find(|it| meta::annotation(it, DIRECTORY).is_some_and(|it| it != before))?;
    let subscription = view.drops.subscription.filter(|it| Changes::of(it).is_some())?;
    let (desired, request) = (entries(desired.iter()), drops::relabel_request(cluster(view)?));
    let loses_objects = entries(current()).keys().any(|it| !desired.contains_key(it));
    loses_objects.then(|| Action::patch(&SUBSCRIPTIONS, subscription, request))
}
