//! Tells search which application has delivered an object: the deployer's and Helm's marks, checked against the hub's
//! Bases, HelmReleases and lists of retained objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use clock::MutexExt as _;
use deletion::marks;
use distribution::render::base::base_name;
use fleet_api::annotations::LAST_APPLIED;
use fleet_api::apps::{BASES, HELM_RELEASES, HelmRelease, SUBSCRIPTIONS};
use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster};
use fleet_api::{labels, names, retention};
use futures::future::BoxFuture;
use helm_plan::ownership::release_of;
use helm_plan::spec::Target;
use k8s_client::{Cache, CacheOptions, Client};
use machinery::json::text;
use machinery::{ApiResource, meta};
use search::{Applications, Claim, Inventory, MarkedObject, Marks};
use serde_json::Value;

/// How long a query waits for the first lists.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// The mark of the Description that has applied or dropped an object, as `NAMESPACE/NAME`.
const DESCRIPTION: &str = "description";
/// Present if the deployer has applied the object, and not only recorded that a release has dropped it.
const APPLIED: &str = "applied";
/// The application that has dropped an object.
const DROPPED_BY: &str = "dropped-by";
/// The release that an object names, as `NAMESPACE/NAME`.
const RELEASE: &str = "release";
/// The release that a Secret is a revision of.
const REVISION_OF: &str = "revision-of";

/// The fleet's applications. Its watches start with the first query that needs them.
#[derive(Debug)]
pub(crate) struct FleetApplications {
    client: Client,
    caches: OnceLock<Caches>,
    /// By cluster namespace.
    inventories: Mutex<BTreeMap<String, Arc<Member>>>,
}

#[derive(Debug)]
struct Caches {
    subscriptions: Cache<String>,
    bases: Cache<Base>,
    releases: Cache<Release>,
    retained: Cache<Retained>,
}

/// The applications of a member's retained objects, by UID.
type Retained = BTreeMap<String, Arc<str>>;

#[derive(Debug, PartialEq, Eq)]
struct Base {
    name: String,
    application: Arc<str>,
}

#[derive(Debug, PartialEq, Eq)]
struct Release {
    /// `NAMESPACE/NAME`, once the HelmRelease has claimed it.
    target: Option<String>,
    application: Arc<str>,
    is_deleting: bool,
    /// The namespaces of its objects, by `KIND/NAME`.
    objects: BTreeMap<String, BTreeSet<String>>,
    /// Whether it has no other objects. An older agent lists none, and an unfinished upgrade has two revisions.
    is_exhaustive: bool,
}

/// What the hub says about one cluster, in the order of the objects' names.
#[derive(Debug, Default, PartialEq, Eq)]
struct Member {
    /// Empty if the cluster is not a member.
    namespace: String,
    bases: Vec<Arc<Base>>,
    releases: Vec<Arc<Release>>,
    retained: Vec<Arc<Retained>>,
}

impl FleetApplications {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            caches: OnceLock::new(),
            inventories: Mutex::default(),
        }
    }

    fn cache<T: PartialEq + Send + Sync + 'static>(
        &self,
        resource: ApiResource,
        read: fn(&Value) -> T,
    ) -> Cache<T> {
        Cache::start_with_transform(
            self.client.clone(),
            resource,
            CacheOptions::default(),
            move |it| read(&it),
        )
    }
}

impl Applications for FleetApplications {
    fn marks(&self, object: &Value) -> Marks {
        read_marks(object)
    }

    fn names(&self) -> BoxFuture<'_, Result<Vec<Arc<String>>, String>> {
        let Caches {
            subscriptions,
            bases,
            releases,
            retained,
        } = self.caches.get_or_init(|| Caches {
            subscriptions: self.cache(SUBSCRIPTIONS, meta::namespaced_name),
            bases: self.cache(BASES, Base::read),
            releases: self.cache(HELM_RELEASES, Release::read),
            retained: self.cache(MANAGED_CLUSTERS, read_retained),
        });
        Box::pin(async move {
            let lists = async {
                tokio::join!(
                    subscriptions.ready(),
                    bases.ready(),
                    releases.ready(),
                    retained.ready()
                )
            };
            let has_synced = tokio::time::timeout(READY_TIMEOUT, lists).await.is_ok();
            if has_synced
                && subscriptions.is_ready()
                && bases.is_ready()
                && releases.is_ready()
                && retained.is_ready()
            {
                return Ok(subscriptions.list());
            }
            Err("search cannot list and watch the hub's Subscriptions, Bases, HelmReleases and ManagedClusters; see its log".into())
        })
    }

    fn inventory(&self, namespace: &str) -> Arc<dyn Inventory> {
        let caches = self.caches.get().filter(|_| !namespace.is_empty());
        let current = caches.map_or_else(Member::default, |caches| Member {
            namespace: namespace.to_owned(),
            bases: caches.bases.list_namespace(namespace),
            releases: caches.releases.list_namespace(namespace),
            retained: caches.retained.list_namespace(namespace),
        });
        let mut inventories = self.inventories.locked();
        if let Some(known) = inventories.get(namespace).filter(|it| ***it == current) {
            return known.clone();
        }
        // Search holds the inventory of each cluster that it still has.
        inventories.retain(|_, it| Arc::strong_count(it) > 1);
        let current = Arc::new(current);
        inventories.insert(namespace.to_owned(), current.clone());
        current
    }
}

fn read_marks(object: &Value) -> Marks {
    let is_applied = meta::annotation(object, LAST_APPLIED).is_some();
    // A controller may copy its annotations, as a Deployment's does.
    if marks::is_copy(object) || !is_applied && meta::controller(object).is_some() {
        return Marks::new();
    }
    let description = marks::owner(object).map(|it| it.to_string());
    let is_revision = meta::kind(object) == "Secret" && meta::label(object, "owner") == Some("helm");
    let revision_of = meta::label(object, "name").filter(|_| is_revision);
    let marks = [
        (APPLIED, is_applied.then(String::new)),
        (
            DROPPED_BY,
            description
                .as_ref()
                .and(meta::annotation(object, retention::FROM))
                .map(str::to_owned),
        ),
        (DESCRIPTION, description),
        (
            RELEASE,
            release_of(object).map(|it| format!("{}/{}", it.namespace, it.name)),
        ),
        (
            REVISION_OF,
            revision_of.map(|name| format!("{}/{name}", meta::namespace(object))),
        ),
    ];
    marks
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect()
}

/// Returns the name of a Base's Subscription, which a suffix follows.
fn subscription_name(base: &str) -> &str {
    base.rsplit_once('-').map_or(base, |(name, _)| name)
}

/// Returns the application of a Base, or of an object that has the labels of the Base with this name.
fn application_of(object: &Value, base: &str) -> Arc<str> {
    // A long name does not fit the label.
    let name = meta::label(object, labels::SUBSCRIPTION_NAME).unwrap_or(subscription_name(base));
    match meta::label(object, labels::SUBSCRIPTION_NAMESPACE) {
        Some(namespace) => format!("{namespace}/{name}").into(),
        None => name.into(),
    }
}

fn read_retained(cluster: &Value) -> Retained {
    let listed = ManagedCluster::view(cluster).status().retained_data().iter();
    listed
        .map(|it| (it.uid().to_owned(), it.subscription().into()))
        .collect()
}

impl Base {
    fn read(base: &Value) -> Self {
        let name = meta::name(base).to_owned();
        Self {
            application: application_of(base, &name),
            name,
        }
    }
}

impl Release {
    fn read(release: &Value) -> Self {
        let (status, mut objects) = (
            HelmRelease::view(release).status(),
            BTreeMap::<_, BTreeSet<_>>::new(),
        );
        for entry in status.objects().as_slice() {
            if let [kind, namespace, name] = text(entry).splitn(3, '/').collect::<Vec<_>>()[..] {
                objects
                    .entry(format!("{kind}/{name}"))
                    .or_default()
                    .insert(namespace.to_owned());
            }
        }
        let description = meta::controller(release).map(|it| it.name).unwrap_or_default();
        Self {
            target: Target::claimed_by(release).map(|it| format!("{}/{}", it.namespace, it.name)),
            application: application_of(release, base_name(&description).unwrap_or(meta::name(release))),
            is_deleting: meta::is_deleting(release),
            is_exhaustive: !objects.is_empty() && status.phase() == Some("deployed"),
            objects,
        }
    }

    /// A manifest may give a cluster-scoped object any namespace.
    fn lists(&self, kind_and_name: &str, namespace: &str) -> bool {
        (self.objects.get(kind_and_name)).is_some_and(|it| namespace.is_empty() || it.contains(namespace))
    }
}

impl Member {
    /// Returns the release of an object. One without marks may be a hook or a CRD, which Helm does not mark.
    fn release(&self, object: &MarkedObject, is_past: bool) -> Option<&Release> {
        let (named, revision_of) = (mark(object, RELEASE), mark(object, REVISION_OF));
        let key = format!("{}/{}", object.kind, object.name);
        let has = |release: &&Arc<Release>| match (release.target.as_deref(), named) {
            (None, _) => false,
            (target, _) if target == revision_of => true,
            (target, Some(_)) if target != named => false,
            (_, Some(_)) if is_past || !release.is_exhaustive => true,
            (Some(_), _) => release.lists(&key, &object.namespace),
        };
        // During a move, two HelmReleases have the release.
        self.releases
            .iter()
            .filter(has)
            .min_by_key(|it| it.is_deleting)
            .map(|it| &**it)
    }
}

fn mark<'a>(object: &'a MarkedObject, key: &str) -> Option<&'a str> {
    object.marks.iter().find(|it| it.0 == key).map(|it| &*it.1)
}

impl Inventory for Member {
    fn claim(&self, object: &MarkedObject, is_past: bool) -> Option<Claim> {
        let delivered = |application: Arc<str>, is_retained| {
            Some(Claim::Delivered {
                application,
                is_retained,
            })
        };
        let described = mark(object, DESCRIPTION).and_then(|it| it.split_once('/'));
        if described.is_some() && self.namespace.is_empty() {
            return Some(Claim::Unknown);
        }
        // Marks with another cluster namespace are from another cluster, or from before this one joined.
        let base = described
            .filter(|it| it.0 == self.namespace)
            .and_then(|it| base_name(it.1));
        let listed = self
            .retained
            .iter()
            .find_map(|it| it.get(&object.uid))
            .filter(|_| !is_past);
        if let Some(application) = listed
            .cloned()
            .or(base.and(mark(object, DROPPED_BY)).map(Into::into))
        {
            return delivered(application, true);
        }
        let is_applied = base.is_some() && mark(object, APPLIED).is_some();
        if !is_applied && let Some(release) = self.release(object, is_past) {
            return delivered(release.application.clone(), false);
        }
        match base.map(|name| (name, self.bases.binary_search_by_key(&name, |it| &it.name))) {
            Some((_, Ok(at))) => delivered(self.bases[at].application.clone(), false),
            Some((name, Err(_))) => delivered(subscription_name(name).into(), !is_past),
            None if is_past && mark(object, RELEASE).is_some() => Some(Claim::Unknown),
            None => is_agent(object).then_some(Claim::System),
        }
    }
}

/// Returns whether `join` has created an object.
fn is_agent(object: &MarkedObject) -> bool {
    let name = &*object.name;
    object.namespace == names::SYSTEM_NAMESPACE
        || object.namespace.is_empty()
            && [
                names::SYSTEM_NAMESPACE,
                names::AGENT,
                names::APP_DEPLOYER,
                names::SEARCH_READER,
            ]
            .contains(&name)
}
