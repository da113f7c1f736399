//! Sees to it that the state before a command, and the state after it, are revisions.
//!
//! It asks the controllers, and waits for them. If they record none or do not answer, it stores the revision itself.

use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::change_set::{self, Hold, held_by};
use fleet_api::feed::Feed;
use fleet_api::overrides::belongs_to;
use fleet_api::resolver::Resolver;
use fleet_api::revisions::{self, Name, Origin, REVISIONS, Request};
use fleet_api::{apps, finalizers};
use fleet_client::resolve::SHADOW;
use fleet_client::{Hub, SubscriptionName};
use k8s_client::{ListOptions, Patch};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::content::read_content;
use super::store::{append, history};
use crate::Error;
use crate::applied::{self, contains_feed, is_override};
use crate::hold::{ACK_TIMEOUT, Held, POLL_INTERVAL};

const SELF_REVIEWS: ApiResource = ApiResource::cluster(
    "authentication.k8s.io",
    "v1",
    "selfsubjectreviews",
    "SelfSubjectReview",
);

/// Notes an object that a command has read or written, so that the controllers wait until they have seen it too.
pub(crate) fn observe(request: &mut Request, resource: &ApiResource, object: &Value) {
    let manifests = apps::MANIFESTS;
    request.saw(
        if resource.group == SHADOW {
            &manifests
        } else {
            resource
        },
        object,
    );
}

struct Target {
    name: SubscriptionName,
    /// Whether controllers that record revisions may answer a request.
    has_controllers: bool,
    /// Whether the command acts for it. Only that one gets the command's commit or rollback.
    is_own: bool,
}

/// Records revisions for the Subscriptions that a command affects: the one that it names, and those that have a history
/// and use its objects. A failure is only a warning.
#[derive(Default)]
pub(crate) struct Recorder {
    targets: Vec<Target>,
    origin: Origin,
    /// Whether the controllers have let a request time out.
    is_unanswered: bool,
}

impl Recorder {
    /// `own` is the Subscription that the command acts for, and `changes` are the objects that it writes or deletes.
    pub(crate) async fn new(
        hub: &Hub,
        own: Option<&Value>,
        all: &[Value],
        changes: &[&Value],
        mut origin: Origin,
    ) -> Self {
        let target = |it: &Value, is_own| Target {
            name: SubscriptionName::of(it),
            has_controllers: revisions::is_supported(it),
            is_own,
        };
        let mut targets = Vec::from_iter(own.map(|it| target(it, true)));
        // No controller has seen the Subscription that this command has just created.
        if own.is_some_and(|it| held_by(it).is_some() && !has_finalizer(it)) {
            let one = ListOptions {
                limit: 1,
                ..ListOptions::default()
            };
            targets[0].has_controllers = hub.informers().is_some()
                || !hub
                    .client
                    .list(&REVISIONS, own.map(meta::namespace), &one)
                    .await
                    .is_err_and(|it| it.is_not_found());
        }
        let objects = Vec::from_iter(changes.iter().map(|it| applied::feed_of(it)));
        let is_reached = |it: &&Value| {
            own.is_none_or(|own| meta::uid(own) != meta::uid(it) && !Resolver::new(it).is_application())
        };
        for other in all.iter().filter(is_reached) {
            let overrides = applied::objects_of(other).into_iter().filter(is_override);
            let is_changed = overrides
                .chain(Feed::all_from_spec(other))
                .any(|it| contains_feed(&objects, &it))
                || changes.iter().any(|it| belongs_to(it, other));
            if is_changed
                && (Name::current(other).is_some()
                    || history(hub, other).await.is_ok_and(|it| !it.is_empty()))
            {
                targets.push(target(other, false));
            }
        }
        if origin.commit_id.is_none() && !targets.is_empty() {
            origin.author = current_user(hub).await;
        }
        Self {
            targets,
            origin,
            is_unanswered: false,
        }
    }

    /// Records the state before the command, which may have been edited just now. `seen` is what the command has read.
    pub(crate) async fn record_before(&mut self, hub: &Hub, all: &[Value], seen: &Request) {
        let is_whole = |it: &&Target| it.name.find(all).is_some_and(|it| held_by(it).is_none());
        let targets = Vec::from_iter(self.targets.iter().filter(is_whole));
        // The request of an earlier command has that command's origin.
        let needs_request =
            |it: &&&Target| it.has_controllers && !it.name.find(all).is_some_and(Request::is_pending);
        for target in targets.iter().filter(needs_request) {
            target.annotate(hub, &annotations(seen, Origin::default())).await;
        }
        let deadline = Instant::now() + ACK_TIMEOUT;
        for target in targets {
            self.is_unanswered |= !self.complete(hub, target, &Origin::default(), deadline).await;
        }
    }

    /// Asks for the command's revision, after its last write. A held Subscription gets the request with its release, so it
    /// is never delivered without one.
    pub(crate) async fn request(&self, hub: &Hub, written: &Request, held: &mut Held) {
        for target in self.targets.iter().filter(|it| it.has_controllers) {
            let request = annotations(written, self.origin_of(target));
            if !held.annotate_on_release(&target.name.to_string(), &request) {
                target.annotate(hub, &request).await;
            }
        }
    }

    /// Returns once the requested revisions exist.
    pub(crate) async fn finish(self, hub: &Hub) {
        let patience = if self.is_unanswered {
            POLL_INTERVAL
        } else {
            ACK_TIMEOUT
        };
        let deadline = Instant::now() + patience;
        for target in &self.targets {
            self.complete(hub, target, &self.origin_of(target), deadline)
                .await;
        }
    }

    fn origin_of(&self, target: &Target) -> Origin {
        if target.is_own {
            return self.origin.clone();
        }
        Origin {
            author: self.origin.author.clone(),
            ..Origin::default()
        }
    }

    /// Waits for the answer to a request, or else stores the revision. Returns `false` if the deadline has passed.
    async fn complete(&self, hub: &Hub, target: &Target, origin: &Origin, deadline: Instant) -> bool {
        let recorded = async {
            let Some(subscription) = target.unanswered(hub, deadline).await? else {
                return Ok(true);
            };
            let has_controllers = revisions::is_supported(&subscription);
            // A Source runs beside the controllers, which are only slow.
            if !has_controllers || self.origin.commit_id.is_none() {
                if !has_controllers && target.has_controllers && has_finalizer(&subscription) {
                    target.annotate(hub, &Value::from_iter(Request::REMOVAL)).await;
                }
                let content = read_content(hub, &hub.discover().await?, &subscription).await?;
                append(hub, &subscription, content, origin).await?;
            }
            Ok::<_, Error>(!has_controllers)
        };
        recorded.await.unwrap_or_else(|error| {
            hub.warn(&format!(
                "`tombolo rollout undo` may not know this revision of Subscription {}: {}",
                target.name,
                Chain(&error)
            ));
            Instant::now() < deadline
        })
    }
}

fn annotations(seen: &Request, origin: Origin) -> Value {
    Value::from_iter(
        Request {
            origin,
            ..seen.clone()
        }
        .annotations(),
    )
}

impl Target {
    /// Without a request, such as of a user who may write only templates, the controllers record when the edits pause.
    async fn annotate(&self, hub: &Hub, annotations: &Value) {
        let SubscriptionName { namespace, name, .. } = &self.name;
        let patch = json!({"metadata": {"annotations": annotations}});
        let patched = hub
            .client
            .patch(&SUBSCRIPTIONS, Some(namespace), name, None, Patch::Merge, &patch)
            .await;
        if let Some(error) = patched
            .err()
            .filter(|it| !it.is_forbidden() && !it.is_not_found())
        {
            hub.warn(&format!(
                "the revision of Subscription {} may lack its origin: {}",
                self.name,
                Chain(&error)
            ));
        }
    }

    /// Waits for the controllers. Returns the Subscription if it is whole, and they have not recorded it.
    async fn unanswered(&self, hub: &Hub, deadline: Instant) -> Result<Option<Value>, Error> {
        loop {
            let live = applied::read(hub, &self.name.object_ref()).await?;
            let Some(live) = live.filter(|it| !meta::is_deleting(it) && !stays_frozen(it)) else {
                return Ok(None);
            };
            if revisions::is_supported(&live) && !Request::is_pending(&live) {
                return Ok(None);
            }
            let has_other_controllers = !revisions::is_supported(&live) && has_finalizer(&live);
            if !self.has_controllers || has_other_controllers || Instant::now() >= deadline {
                return Ok(Some(live));
            }
            let may_be_done = |it: &Value| {
                !Request::is_pending(it)
                    || !revisions::is_supported(it)
                    || meta::is_deleting(it)
                    || stays_frozen(it)
            };
            crate::cached::next_poll(hub, &live, deadline, may_be_done).await;
        }
    }
}

/// The controllers add their finalizer and their features in one write.
fn has_finalizer(subscription: &Value) -> bool {
    meta::has_finalizer(subscription, finalizers::APP)
}

/// Whether another command or an incomplete change set freezes a Subscription. The controllers may still list a hold that
/// was just released.
fn stays_frozen(subscription: &Value) -> bool {
    held_by(subscription).is_some()
        || change_set::incomplete(subscription).any(|it| Hold::parse(it).is_none())
}

pub(crate) async fn current_user(hub: &Hub) -> Option<String> {
    let review = json!({"apiVersion": SELF_REVIEWS.api_version(), "kind": SELF_REVIEWS.kind});
    let review = hub.client.create(&SELF_REVIEWS, None, &review).await.ok()?;
    review["status"]["userInfo"]["username"]
        .as_str()
        .map(str::to_owned)
}
