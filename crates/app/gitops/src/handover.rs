//! Lets an object move between two Sources in one commit. The Source that loses it waits for the one that gains it,
//! because the clusters would delete it in between.

use std::path::Path;

use api::feed::Feed;
use api::sources::Spec;
use commands::sources::Application;
use kubeio::ObjectKey;
use machinery::json::text;
use machinery::meta;
use serde_json::Value;

use crate::checkout::Checkout;
use crate::controller::Reconciler;
use crate::refs::HEADS;
use crate::status::Unsynced;

pub(crate) const WAITING: &str = "WaitingForHandover";

fn contains(feeds: &[Feed], feed: &Feed) -> bool {
    feeds.iter().any(|it| it.is_same(feed))
}

impl Reconciler {
    /// Fails while another Source has yet to take over an object that `feeds` no longer has.
    pub(crate) async fn await_handover(
        &self,
        source: &Value,
        feeds: &[Feed],
        checkout: &Checkout,
    ) -> Result<(), Unsynced> {
        let delivered = |it: &Value| {
            Feed::all_from_spec(
                &self
                    .subscriptions
                    .get_key(&ObjectKey::from_object(it))
                    .unwrap_or_default(),
            )
        };
        let mut dropped = delivered(source);
        dropped.retain(|it| !contains(feeds, it));
        for other in self.sources.list() {
            if dropped.is_empty() || !self.is_behind_on_same_ref(&other, source, checkout) {
                continue;
            }
            let (gained, taken, name) = (
                self.feeds_in(&other, checkout).await,
                delivered(&other),
                meta::namespaced_name(&other),
            );
            let may_move = |feed: &Feed| {
                gained
                    .as_ref()
                    .map_or_else(|| commands::holds_data(feed), |it| contains(it, feed))
            };
            if let Some(feed) = dropped.iter().find(|it| may_move(it) && !contains(&taken, it)) {
                let message = format!(
                    "{feed} may have moved to Source {name}, which must apply this revision first; `source sync --force` deletes it without waiting"
                );
                return Err(Unsynced::new(WAITING, message));
            }
        }
        Ok(())
    }

    fn is_behind_on_same_ref(&self, other: &Value, source: &Value, checkout: &Checkout) -> bool {
        let (revision, target) = (&other["status"]["revision"], &checkout.target);
        let [url, other_url] = [source, other].map(|it| {
            text(&it["spec"]["url"])
                .trim_end_matches('/')
                .trim_end_matches(".git")
        });
        let is_same_branch =
            target.reference.starts_with(HEADS) && revision["resolvedRef"] == target.reference;
        url == other_url
            && (is_same_branch || other["spec"]["ref"] == source["spec"]["ref"])
            && revision["id"] != target.id
            && meta::uid(other) != meta::uid(source)
            && !meta::is_deleting(other)
            && self.team(meta::namespace(other)) == self.team(meta::namespace(source))
    }

    /// Returns the feeds that a Source has in a revision, unless it cannot be rendered.
    async fn feeds_in(&self, source: &Value, checkout: &Checkout) -> Option<Vec<Feed>> {
        let objects = crate::render::render(
            checkout.files.path(),
            Path::new(Spec::parse(source).ok()?.path),
            Vec::new(),
        )
        .await
        .ok()?;
        Application::new(&self.hub(meta::namespace(source)).ok()?, source)
            .feeds(objects)
            .await
            .ok()
    }
}
