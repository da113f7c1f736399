//! Lets a controller's connections read its informers, so that writing one application costs the same however many others
//! the hub has. A command has none, and asks the API server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use distribution::ordering::dependencies;
use distribution::revision::{self, Content, Snapshot};
use fleet_api::apps::{MANIFESTS, SUBSCRIPTIONS};
use fleet_api::feed::Feed;
use fleet_api::kubernetes::SECRETS;
use fleet_api::labels::SUBSCRIPTION_UID;
use fleet_api::overrides::OVERRIDES;
use fleet_api::resolver::Resolver;
use fleet_api::revisions::REVISIONS;
use fleet_api::rollouts::{ROLLOUTS, Rollout};
use fleet_api::teams::Bounds;
use k8s_client::controller::Index;
use k8s_client::{Cache, ObjectKey};
use machinery::{ApiResource, builtin, meta};
use serde_json::Value;

use crate::resolve::{ApiDiscovery, by_kind};
use crate::{Error, Hub};

/// How long to wait for an informer before asking the API server.
const MAX_LAG: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What all connections of a controller share.
#[derive(Debug)]
pub struct Informers {
    pub sources: Cache,
    pub subscriptions: Cache,
    /// Overrides and Rollouts.
    settings: [Cache; 2],
    /// SubscriptionRevisions, and the Secrets with their content.
    history: [Cache; 2],
    /// Subscriptions by the objects that they deliver or were applied with.
    users: Index<String, ()>,
    /// Manifests by their template.
    manifests: Index<String>,
    /// The last discovery, with the resource list of the shadow group before it.
    discovery: Mutex<Option<(Arc<Value>, Arc<ApiDiscovery>)>>,
}

impl Informers {
    pub fn new(sources: Cache, informer: &dyn Fn(&ApiResource) -> Cache) -> Self {
        let subscriptions = informer(&SUBSCRIPTIONS);
        Self {
            users: Index::with_values(
                &subscriptions,
                |it| {
                    Vec::from_iter(BTreeSet::from_iter(
                        objects_of(it).iter().map(Feed::identity_text),
                    ))
                },
                |_| (),
            ),
            manifests: Index::new(&informer(&MANIFESTS), |it| {
                Feed::from_template(it).iter().map(Feed::identity_text).collect()
            }),
            settings: [&OVERRIDES, &ROLLOUTS].map(informer),
            history: [&REVISIONS, &SECRETS].map(informer),
            discovery: Mutex::default(),
            subscriptions,
            sources,
        }
    }

    /// Frees the old states of changed objects.
    pub fn catch_up(&self) {
        self.users.catch_up();
        self.manifests.catch_up();
    }

    /// Returns the Subscriptions that deliver any of these objects, or were applied with one.
    pub fn users(&self, objects: &[Feed]) -> BTreeSet<ObjectKey> {
        self.users
            .keys(&Vec::from_iter(objects.iter().map(Feed::identity_text)))
    }

    /// Returns a Subscription's template as the shadow API shows it.
    pub fn template(&self, subscription: &Value, feed: &Feed) -> Option<Value> {
        let all = self.manifests.find(&feed.identity_text());
        let mut own = all.iter().filter(|it| Resolver::new(subscription).reads(it));
        // Of several, the hub decides.
        own.next()
            .filter(|_| own.next().is_none())
            .map(|it| hub::shadow::to_object(it))
    }

    /// Returns those of a Subscription's revisions from `oldest` on that can be read, newest first.
    pub fn contents_since(&self, subscription: &Value, oldest: u64) -> Vec<Content> {
        let [records, secrets] = &self.history;
        let mut own = records.list_namespace(meta::namespace(subscription));
        own.retain(|it| meta::label(it, SUBSCRIPTION_UID) == Some(meta::uid(subscription)));
        let namespace = secrets.keys().pop().map(|it| it.namespace);
        let load = |entry: &revision::Entry| {
            let loaded = Snapshot::load(&entry.spec, subscription, &|it| {
                secrets.get(namespace.as_deref(), it)
            });
            Some(loaded.ok()?.content)
        };
        let all = revision::history(&own, &[]);
        all.iter()
            .rev()
            .take_while(|it| it.spec.number >= oldest)
            .filter_map(load)
            .collect()
    }

    /// Waits until all Subscriptions are cached as of this one's last write. Returns `false` if that takes too long.
    pub async fn observe(&self, subscription: &Value) -> bool {
        let Ok(version) = meta::resource_version(subscription).parse() else {
            return false;
        };
        let wait = async {
            while !self.subscriptions.has_observed(version) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(MAX_LAG, wait).await.is_ok()
    }
}

/// Returns a Subscription's feeds, and the objects that were applied with it.
pub fn objects_of(subscription: &Value) -> Vec<Feed> {
    let mut objects = Feed::all_from_spec(subscription);
    objects.extend(Resolver::new(subscription).applied());
    objects
}

/// One application's access to the informers.
#[derive(Debug, Clone)]
pub struct Cached {
    pub informers: Arc<Informers>,
    /// It sees only the Subscriptions of its Team.
    pub team: Option<Arc<Bounds>>,
    /// The Subscriptions that it is going to depend on.
    pub dependencies: Vec<ObjectKey>,
    /// The objects that it is going to write.
    pub objects: Arc<[Feed]>,
}

impl Cached {
    /// Returns `own`, which was just read, and the other Subscriptions that can matter to its writes: those that have one of
    /// its objects, and its dependencies. They are not older than `own`, so of two concurrent applies one sees the other.
    /// Returns `None` if the informer lags.
    pub async fn related_subscriptions(&self, key: ObjectKey, own: Option<Value>) -> Option<Vec<Value>> {
        let (informers, mut objects) = (&self.informers, self.objects.to_vec());
        if let Some(own) = &own {
            informers.observe(own).await.then_some(())?;
            objects.extend(objects_of(own));
        }
        let mut pending = Vec::from_iter(
            informers
                .users(&objects)
                .into_iter()
                .chain(self.dependencies.clone()),
        );
        for settings in &informers.settings {
            let named = objects.iter().filter(|it| it.kind == settings.resource().kind);
            for live in named.filter_map(|it| settings.get(Some(&it.namespace), &it.name)) {
                pending.push(ObjectKey::new(
                    meta::namespace(&live),
                    Rollout::view(&live).spec().subscription(),
                ));
            }
        }
        let mut found = BTreeMap::from([(key, own)]);
        while let Some(key) = pending.pop() {
            if !found.contains_key(&key)
                && self
                    .team
                    .as_ref()
                    .is_none_or(|it| it.namespaces.contains(&key.namespace))
                && let Some(other) = informers.subscriptions.get_key(&key)
            {
                pending.extend(dependencies::direct(&other).map(|it| ObjectKey::new(it.0, it.1)));
                found.insert(key, Some(Arc::unwrap_or_clone(other)));
            }
        }
        Some(found.into_values().flatten().collect())
    }
}

impl Hub {
    pub fn informers(&self) -> Option<&Informers> {
        self.cached.as_ref().map(|it| &*it.informers)
    }

    /// Like [`Hub::discover`], but reuses an earlier result that is still right for the kinds of these objects or feeds.
    ///
    /// # Errors
    /// If the hub does not respond.
    pub async fn discover_for(&self, objects: &[Value]) -> Result<Arc<ApiDiscovery>, Error> {
        let Some(informers) = self.informers() else {
            return Ok(self.discover().await?.into());
        };
        let kinds = BTreeSet::from_iter(objects.iter().map(meta::gvk));
        let known = informers
            .discovery
            .locked()
            .clone()
            .filter(|it| kinds.iter().all(|kind| by_kind(&it.1, kind).is_ok()));
        // Only a custom kind can change its resource or scope.
        let is_fixed = kinds
            .iter()
            .all(|it| builtin::resource_of_kind(it).is_some() || fleet_api::is_own_group(&it.group));
        if let Some((_, known)) = known.as_ref().filter(|_| is_fixed) {
            return Ok(Arc::clone(known));
        }
        let listed = self.shadow_resources().await;
        if let Some((_, known)) = known.filter(|it| *it.0 == listed) {
            return Ok(known);
        }
        let fresh = Arc::new(self.discover().await?);
        *informers.discovery.locked() = Some((listed.into(), Arc::clone(&fresh)));
        Ok(fresh)
    }
}
