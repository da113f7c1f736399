//! Records what a Subscription delivers as a new revision.

use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::change_set::held_by;
use fleet_api::feed::Feed;
use fleet_api::sources::COMMIT;
use fleet_client::{Hub, SubscriptionName};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::{Value, json};

use super::content::read_content;
use super::store::{AUTHOR, append, revisions};
use crate::Error;
use crate::applied::{self, contains_feed, is_override};

const SELF_REVIEWS: ApiResource = ApiResource::cluster(
    "authentication.k8s.io",
    "v1",
    "selfsubjectreviews",
    "SelfSubjectReview",
);

async fn get(hub: &Hub, namespace: &str, name: &str) -> Result<Option<Value>, Error> {
    let found = hub.client.get_opt(&SUBSCRIPTIONS, Some(namespace), name).await;
    found.map_err(Error::hub(format!("cannot get Subscription {namespace}/{name}")))
}

/// Records revisions for the Subscriptions that an `apply` affects: the one that it names, and those that have a
/// history and use its objects.
#[derive(Default)]
pub(crate) struct HistoryRecorder(Vec<(String, String)>);

impl HistoryRecorder {
    /// Records the state before an apply, which may have been edited since the last one.
    pub(crate) async fn start(
        hub: &Hub,
        named: Option<&SubscriptionName>,
        all: &[Value],
        objects: &[Feed],
    ) -> Self {
        let mut names = Vec::from_iter(named.map(|it| (it.namespace.clone(), it.name.clone())));
        for subscription in all
            .iter()
            .filter(|it| named.is_none() || !fleet_api::copies::is_application(it))
        {
            let key = (
                meta::namespace(subscription).to_owned(),
                meta::name(subscription).to_owned(),
            );
            let overrides = applied::objects_of(subscription).into_iter().filter(is_override);
            let mut feeds = overrides.chain(Feed::all_from_spec(subscription));
            // A user who may not list Secrets may still apply.
            if feeds.any(|it| contains_feed(objects, &it))
                && !names.contains(&key)
                && revisions(hub, subscription).await.is_ok_and(|it| !it.is_empty())
            {
                names.push(key);
            }
        }
        let recorder = Self(names);
        recorder.record_from(hub, None, None).await;
        recorder
    }

    /// Records the state after an apply, with the `commit` of the named Subscription, or else the user.
    pub(crate) async fn record(&self, hub: &Hub, commit: Option<&str>) {
        let author = match commit {
            None if !self.0.is_empty() => current_user(hub).await,
            Some(_) | None => None,
        };
        self.record_from(hub, commit, author.as_deref()).await;
    }

    /// A failure is only a warning and does not affect the apply.
    async fn record_from(&self, hub: &Hub, mut commit: Option<&str>, author: Option<&str>) {
        for (namespace, name) in &self.0 {
            let origin = [(COMMIT, commit.take()), (AUTHOR, author)];
            if let Err(error) = record(hub, namespace, name, &origin).await {
                hub.warn(&format!(
                    "`tombolo rollout undo` will not know this revision of Subscription {namespace}/{name}: {}",
                    Chain(&error)
                ));
            }
        }
    }
}

/// Adds what a Subscription delivers to its history, unless that is half written or already the newest revision.
///
/// # Errors
/// Returns an [`Error`] if the hub cannot be read or written.
pub async fn record_revision(
    hub: &Hub,
    namespace: &str,
    name: &str,
    commit: Option<&str>,
) -> Result<(), Error> {
    record(hub, namespace, name, &[(COMMIT, commit)]).await
}

pub(super) async fn current_user(hub: &Hub) -> Option<String> {
    let review = json!({"apiVersion": SELF_REVIEWS.api_version(), "kind": SELF_REVIEWS.kind});
    let review = hub.client.create(&SELF_REVIEWS, None, &review).await.ok()?;
    review["status"]["userInfo"]["username"]
        .as_str()
        .map(str::to_owned)
}

async fn record(
    hub: &Hub,
    namespace: &str,
    name: &str,
    origin: &[(&str, Option<&str>)],
) -> Result<(), Error> {
    let Some(subscription) = get(hub, namespace, name)
        .await?
        .filter(|it| !meta::is_deleting(it) && held_by(it).is_none())
    else {
        return Ok(());
    };
    let mut all = revisions(hub, &subscription).await?;
    let content = read_content(hub, &hub.discover().await?, &subscription).await?;
    append(hub, &subscription, &content, origin, &mut all).await
}
