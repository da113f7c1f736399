//! Keeps a write through one application from changing what another delivers.
//!
//! Templates and HelmCharts get [private slots](Slot). Overrides, Rollouts and Subscriptions have none, so a write
//! of one that would reach another application is refused.

use distribution::revision::delivered;
use fleet_api::apps::{GLOBALIZATIONS, Globalization, LOCALIZATIONS, Subscription};
use fleet_api::clusters::{self, MANAGED_CLUSTERS};
use fleet_api::feed::{Feed, obsolete};
use fleet_api::resolver::{self, Resolver, Slot};
use fleet_api::rollouts::Rollout;
use fleet_client::resolve::ObjectRef;
use fleet_client::{Hub, SubscriptionName};
use k8s_client::ListOptions;
use machinery::meta::{self, namespaced_name};
use machinery::selector::LabelSelector;
use serde_json::Value;

use crate::{Error, applied};

/// Why a write would reach another application, or which one it is for is not known.
#[derive(Debug, thiserror::Error)]
pub enum OwnershipError {
    #[error("{}", unsupported(.feed, .user))]
    Unsupported { feed: Feed, user: String },
    #[error("{object} belongs to subscription {user:?}; give it another name")]
    Taken { object: Feed, user: String },
    #[error("{object} would change what subscription {user:?} delivers; apply it with that application")]
    OfAnother { object: Feed, user: String },
    #[error(
        "{object} would change {feed} for subscription {user:?} too; use an Override, which changes it for one Subscription"
    )]
    Reaches { object: Feed, feed: Feed, user: String },
    #[error("{object} is kept separately for the Subscriptions {}", .users.join(", "))]
    Ambiguous { object: String, users: Vec<String> },
    #[error("{object} is not a feed of subscription {subscription:?}")]
    NotAFeed { object: String, subscription: String },
    #[error(
        "{object} comes from a directory for each cluster of subscription {subscription:?}; change the repository, or add an Override"
    )]
    PerCluster { object: String, subscription: String },
}

impl From<OwnershipError> for Error {
    fn from(error: OwnershipError) -> Self {
        Box::new(error).into()
    }
}

pub(crate) fn unsupported(feed: &Feed, user: &str) -> String {
    format!(
        "{feed} differs from the one of subscription {user:?}, and the hub delivers only one of a name; run the hub and controllers of this release, or use another name"
    )
}

fn others<'a>(own: &SubscriptionName, all: &'a [Value]) -> impl Iterator<Item = &'a Value> + Clone + use<'a> {
    let own = own.to_string();
    all.iter().filter(move |it| namespaced_name(it) != own)
}

/// Returns an application other than `own` that reads a feed's shared template.
pub(crate) fn rival<'a>(own: &SubscriptionName, all: &'a [Value], feed: &Feed) -> Option<&'a Value> {
    others(own, all).find(|it| Resolver::new(it).is_application() && Resolver::new(it).shares(feed))
}

/// Checks the writes of one application against the others.
pub(crate) struct Fence<'a> {
    hub: &'a Hub,
    own: &'a SubscriptionName,
    all: &'a [Value],
}

impl<'a> Fence<'a> {
    pub(crate) fn new(hub: &'a Hub, own: &'a SubscriptionName, all: &'a [Value]) -> Self {
        Self { hub, own, all }
    }

    /// Checks that the dry run from `live` to `next` changes no other application.
    pub(crate) async fn check(&self, live: Option<&Value>, next: &Value) -> Result<(), Error> {
        if live.is_some_and(|it| delivered(it) == delivered(next)) {
            return Ok(());
        }
        let (object, others) = (Feed::from_object(next), others(self.own, self.all));
        let is_policy = [GLOBALIZATIONS, LOCALIZATIONS]
            .iter()
            .any(|it| applied::is_kind(&object, it));
        let error = if is_policy {
            match applied::find_user(others, &object) {
                Some(user) => Some(OwnershipError::Taken {
                    object,
                    user: namespaced_name(user),
                }),
                None => self.reached_by(next).await.map(|user| OwnershipError::Reaches {
                    object,
                    feed: Globalization::view(next).target(),
                    user,
                }),
            }
        } else if applied::is_override(&object) || applied::is_rollout(&object) {
            let target = |it: &Value| {
                let name = Rollout::view(it).spec().subscription();
                others
                    .clone()
                    .find(|it| meta::namespace(it) == object.namespace && meta::name(it) == name)
            };
            let [before, after] = [live.and_then(target), target(next)];
            match (
                before.filter(|it| after != Some(it)),
                after.filter(|it| Resolver::new(it).is_application()),
            ) {
                (Some(user), _) => Some(OwnershipError::Taken {
                    object,
                    user: namespaced_name(user),
                }),
                (None, user) => user.map(|it| OwnershipError::OfAnother {
                    object,
                    user: namespaced_name(it),
                }),
            }
        } else if applied::is_subscription(&object) {
            self.check_subscription(next)
        } else {
            // A hub that does not know copies has changed the shared template.
            let feed = applied::feed_of(next);
            let user = rival(self.own, self.all, &feed)
                .filter(|_| live.is_some() && Slot::of_shown(next) == Slot::Shared);
            user.map(|it| OwnershipError::Unsupported {
                user: namespaced_name(it),
                feed,
            })
        };
        error.map_or(Ok(()), |it| Err(it.into()))
    }

    /// Files may hold hand-written Subscriptions, but not that of another application.
    fn check_subscription(&self, next: &Value) -> Option<OwnershipError> {
        let name = namespaced_name(next);
        let live = others(self.own, self.all)
            .find(|it| namespaced_name(it) == name && it["spec"] != next["spec"])?;
        if Resolver::new(live).is_application() {
            return Some(OwnershipError::OfAnother {
                object: Feed::from_object(next),
                user: name,
            });
        }
        for feed in obsolete(&Feed::all_from_spec(live), &Feed::all_from_spec(next)) {
            self.hub.warn(&format!(
                "subscription {name:?} is in the files too, and removes {feed} from its clusters"
            ));
        }
        None
    }

    /// Returns another application in whose clusters a Globalization or Localization would take effect.
    async fn reached_by(&self, policy: &Value) -> Option<String> {
        let feed = Globalization::view(policy).target();
        let users = Vec::from_iter(
            others(self.own, self.all)
                .filter(|it| Resolver::new(it).is_application() && Resolver::new(it).wants(&feed)),
        );
        users.first()?;
        let clusters = self.clusters().await;
        users
            .into_iter()
            .find(|it| reaches(policy, it, clusters.as_deref()))
            .map(namespaced_name)
    }

    /// Warns of the other applications' Globalizations and Localizations that will change the feeds which `next` gains.
    pub(crate) async fn warn_of_policies(&self, next: &Value) {
        let (before, after) = (
            self.own
                .find(self.all)
                .map(Feed::all_from_spec)
                .unwrap_or_default(),
            Feed::all_from_spec(next),
        );
        let gained = obsolete(&after, &before);
        for other in
            others(self.own, self.all).filter(|it| gained.iter().any(|feed| Resolver::new(it).wants(feed)))
        {
            for object in applied::objects_of(other) {
                let resource = [GLOBALIZATIONS, LOCALIZATIONS]
                    .into_iter()
                    .find(|it| applied::is_kind(&object, it));
                if let Some(resource) = resource
                    && let Ok(Some(policy)) =
                        applied::read(self.hub, &applied::to_ref(resource, &object)).await
                    && let feed = Globalization::view(&policy).target()
                    && gained.iter().any(|it| it.is_same(&feed))
                    && reaches(&policy, next, self.clusters().await.as_deref())
                {
                    self.hub.warn(&format!("{object} of subscription {:?} changes {feed} for this application too; replace it with an Override", namespaced_name(other)));
                }
            }
        }
    }

    async fn clusters(&self) -> Option<Vec<Value>> {
        Some(
            self.hub
                .client
                .list_all(&MANAGED_CLUSTERS, None, &ListOptions::default())
                .await
                .ok()?
                .items,
        )
    }
}

/// Whether a Globalization or Localization covers a cluster that a Subscription selects or is bound to. Without the
/// `clusters`, a Globalization is taken to cover all.
fn reaches(policy: &Value, subscription: &Value, clusters: Option<&[Value]>) -> bool {
    let (view, namespace) = (Subscription::view(subscription), meta::namespace(policy));
    let is_bound = |namespace: &str| view.status().bound_namespaces().any(|it| it == namespace);
    let Some(clusters) = clusters else {
        return namespace.is_empty() || is_bound(namespace);
    };
    let matches = |selector: &Value, cluster: &Value| {
        LabelSelector::from_value(selector).is_ok_and(|it| it.matches(|key| clusters::label(cluster, key)))
    };
    let affinity = Globalization::view(policy).spec().cluster_affinity();
    clusters.iter().any(|cluster| {
        let is_covered = if namespace.is_empty() {
            affinity.is_null() || matches(affinity, cluster)
        } else {
            namespace == meta::namespace(cluster)
        };
        is_covered
            && (is_bound(meta::namespace(cluster))
                || view
                    .spec()
                    .subscribers()
                    .iter()
                    .any(|it| matches(it.cluster_affinity(), cluster)))
    })
}

/// Who delivers which content of the hub's templates and HelmCharts.
#[derive(Debug, Default)]
pub struct Contents(Vec<Value>);

impl Contents {
    /// # Errors
    /// If the hub does not respond, or `hub` acts for a Subscription that does not exist.
    pub async fn read(hub: &Hub) -> Result<Self, Error> {
        let all = applied::subscriptions(hub, hub.application()).await?;
        match hub.application() {
            Some(name) if name.find(&all).is_none() => Err(fleet_client::Error::Missing(format!(
                "subscription {:?} not found",
                name.to_string()
            ))
            .into()),
            Some(_) | None => Ok(Self(all)),
        }
    }

    /// Returns the Subscriptions that deliver an object, each with whether it has a copy.
    pub fn users(&self, kind: &str, namespace: &str, name: &str) -> Vec<(String, bool)> {
        let user = |subscription: &Value| {
            let mut feeds = Subscription::view(subscription).spec().feeds().iter();
            let feed = feeds.find(|it| it.name == name && it.kind == kind && it.namespace == namespace)?;
            Some((
                namespaced_name(subscription),
                Resolver::new(subscription).owns(&feed),
            ))
        };
        self.0.iter().filter_map(user).collect()
    }

    /// Returns the Subscriptions that deliver a copy of an object of a kind.
    pub fn owners(&self, kind: &str) -> Vec<SubscriptionName> {
        let owns_any = |it: &&Value| {
            Resolver::new(it).owns_any()
                && Feed::all_from_spec(it)
                    .iter()
                    .any(|feed| feed.kind == kind && Resolver::new(it).owns(feed))
        };
        self.0.iter().filter(owns_any).map(SubscriptionName::of).collect()
    }

    /// Returns those of the selected `objects` that are to be changed. A selector means only those of the application.
    pub fn retain_own(&self, hub: &Hub, objects: &mut Vec<ObjectRef>) {
        objects.retain(|it| hub.application().is_none() || self.owner(hub, it).is_ok());
    }

    /// Returns the connection with which to change an object: for the application of `hub` or of its kubeconfig, or else
    /// for its only content.
    ///
    /// # Errors
    /// If that application does not deliver it, or none is named and it has several contents. Also if its clusters get it
    /// from their directories, and so might not get the change.
    pub fn connect(&self, hub: &Hub, object: &ObjectRef) -> Result<Hub, Error> {
        let hub = self.owner(hub, object)?;
        let users = self.users(
            &object.resource.kind,
            object.namespace.as_deref().unwrap_or_default(),
            &object.name,
        );
        let is_changed = |name: &String| {
            hub.application().is_none_or(|it| it.to_string() == *name) && users.iter().any(|it| it.0 == *name)
        };
        let with_directories = self
            .0
            .iter()
            .filter(|it| resolver::varies_by_cluster(&Feed::all_from_spec(it)));
        match with_directories.map(namespaced_name).find(is_changed) {
            Some(subscription) => Err(OwnershipError::PerCluster {
                object: object.title(),
                subscription,
            }
            .into()),
            None => Ok(hub),
        }
    }

    fn owner(&self, hub: &Hub, object: &ObjectRef) -> Result<Hub, Error> {
        let users = self.users(
            &object.resource.kind,
            object.namespace.as_deref().unwrap_or_default(),
            &object.name,
        );
        let object = object.title();
        let scoped_to = hub
            .scoped_to
            .as_ref()
            .filter(|it| users.iter().any(|user| user.0 == **it));
        if let Some(own) = scoped_to.filter(|_| hub.application().is_none()) {
            return Ok(hub.for_application(&own.parse()?));
        }
        match (hub.application().map(ToString::to_string), &users[..]) {
            (Some(subscription), _) if users.iter().all(|it| it.0 != subscription) => {
                Err(OwnershipError::NotAFeed { object, subscription }.into())
            }
            (None, [(owner, true)]) => Ok(hub.for_application(&owner.parse()?)),
            (None, _) if users.iter().any(|it| it.1) => Err(OwnershipError::Ambiguous {
                object,
                users: users.into_iter().map(|it| it.0).collect(),
            }
            .into()),
            (Some(_) | None, _) => Ok(hub.clone()),
        }
    }
}
