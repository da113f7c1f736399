//! The directories of a Source whose clusters get different [variants].
//!
//! The application's feeds are the objects of all directories. Its [attachment](fleet_api::attachments) says which of them
//! each directory has, and holds each distinct object. A commit builds all directories that the
//! path can name, so a join, a relabel or a rollback needs no repository. Only a directory with parameters
//! is built for the clusters that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::apps::Manifest;
use fleet_api::attachments::{self, DIRECTORIES_PREFIX};
use fleet_api::chart_archive::{self, Archives};
use fleet_api::entry::Digest;
use fleet_api::labels::{CONFIG_NAME, CONFIG_NAMESPACE};
use fleet_api::resolver::Resolver;
use fleet_api::roots::Terms;
use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::attachment::{self, Chunks};
use crate::cluster_path::ClusterPath;
use crate::feed::Feed;
use crate::overrides::values_files::{self, Detached};
use crate::revision::ObjectChange;
use crate::revision::version::{decompress, pack};
use crate::variants::{self, Parameters};

/// The limit on the attachment's JSON.
const MAX_BYTES: u64 = 128 << 20;
const NOT_BUILT: &str = "the charts of this revision are not rendered for the cluster's values, version and APIs; \
                         the Source does that when it is synced and not rolled back";

/// The content of the attachment.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Directories {
    /// The Source's `spec.path`.
    pub path: String,
    pub objects: Vec<Object>,
    /// By the names of the variants.
    pub directories: BTreeMap<String, Listing>,
    /// By the directories' paths. Controllers that do not know this field find no listing, and hold the clusters.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, Parameters>,
    #[serde(default, rename = "valuesFiles", skip_serializing_if = "BTreeMap::is_empty")]
    pub values_files: Detached,
    /// The distinct terms of the variants.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub terms: Vec<Terms>,
    /// The archives of its charts, which other attachments hold.
    #[serde(skip)]
    pub archives: Archives,
}

/// An object as one or more directories have it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Object {
    pub feed: Feed,
    /// `None` for a HelmChart that is equal in all directories, because only a stored one has its version range resolved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<Value>,
}

/// One variant.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Listing {
    /// Indexes of [`Directories::objects`].
    pub objects: Vec<usize>,
    /// The objects that are marked not to be delivered. One that was delivered before stays in its clusters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<Feed>,
    /// Why it cannot be delivered. Its clusters keep what they run, and a root lists that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether its clusters fail a wave because of that. A suspended directory's are passed over.
    #[serde(rename = "failsWave", skip_serializing_if = "std::ops::Not::not")]
    pub fails_wave: bool,
    /// If its directory has parameters, the namespaces of the clusters that it was built for.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub clusters: BTreeSet<String>,
    /// If it is built with some clusters' own copies, their IDs. They get it in place of their directory.
    #[serde(rename = "clusterIds", skip_serializing_if = "BTreeSet::is_empty")]
    pub cluster_ids: BTreeSet<String>,
    /// An index of [`Directories::terms`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub terms: Option<usize>,
}

impl Listing {
    /// Returns whether its objects are those of its clusters.
    pub fn is_known(&self) -> bool {
        self.error.is_none() || !self.objects.is_empty()
    }
}

/// Why a cluster has no variant that can be delivered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Hold {
    pub message: String,
    /// See [`Listing::fails_wave`].
    pub fails_wave: bool,
}

impl From<String> for Hold {
    fn from(message: String) -> Self {
        Self {
            message,
            fails_wave: false,
        }
    }
}

impl Directories {
    /// Stores a variant's terms, and returns its [`Listing::terms`].
    pub fn add_terms(&mut self, terms: Terms) -> Option<usize> {
        (terms != Terms::default()).then(|| intern(&mut self.terms, terms))
    }

    pub fn terms_of(&self, directory: &str) -> Option<&Terms> {
        self.terms.get(self.directories.get(directory)?.terms?)
    }

    /// Returns the templates that store the directories of the Source with this namespace and name.
    pub fn to_templates(&self, namespace: &str, name: &str) -> Vec<Value> {
        attachment::split(namespace, DIRECTORIES_PREFIX, name, &pack(&json!(self)))
    }

    /// Reads them from an application's templates, unless one is missing or was edited.
    pub fn from_templates(templates: &[Value]) -> Option<Self> {
        let mut all = Self::from_chunks(&Chunks::of_directories(templates.iter())?)?;
        let digests = all
            .objects
            .iter()
            .filter_map(|it| chart_archive::archive_of(it.content.as_ref()?));
        let read = |digest| Some((Chunks::of_archive(templates.iter(), &digest)?.join()?, digest));
        all.archives = digests
            .filter_map(read)
            .map(|(bytes, digest)| (digest, bytes.into()))
            .collect();
        Some(all)
    }

    /// Returns whether building the same commit again would add a variant for one of these ManagedClusters.
    pub fn lacks_variant(&self, clusters: &[Arc<Value>]) -> bool {
        let name = |path: &ClusterPath, cluster: &Value| {
            let directory = path.expand(cluster).ok()?;
            Some(
                self.parameters
                    .get(&directory)?
                    .settings(Some(cluster))
                    .ok()?
                    .name(&directory),
            )
        };
        ClusterPath::parse(&self.path).is_ok_and(|path| {
            clusters
                .iter()
                .filter_map(|it| name(&path, it))
                .any(|it| !self.directories.contains_key(&it))
        })
    }

    fn from_chunks(chunks: &Chunks<'_>) -> Option<Self> {
        serde_json::from_value(decompress(&chunks.join()?, MAX_BYTES)?).ok()
    }

    fn objects_of(&self, directory: &str) -> Option<Vec<Option<&Object>>> {
        let indexes = self.directories.get(directory)?.objects.iter();
        Some(indexes.map(|it| self.objects.get(*it)).collect())
    }

    /// Returns the directories whose own objects or terms differ from those in `before`.
    pub fn changed_since<'a>(&'a self, before: &'a Self) -> Vec<&'a str> {
        let removed = before
            .directories
            .keys()
            .filter(|it| !self.directories.contains_key(*it));
        let all = self.directories.keys().chain(removed);
        let changed = all.filter(|it| {
            self.objects_of(it) != before.objects_of(it) || self.terms_of(it) != before.terms_of(it)
        });
        Vec::from_iter(BTreeSet::from_iter(changed.map(|it| variants::directory(it))))
    }
}

fn intern(all: &mut Vec<Terms>, terms: Terms) -> usize {
    all.iter().position(|it| *it == terms).unwrap_or_else(|| {
        all.push(terms);
        all.len() - 1
    })
}

/// Names what has changed, if that is an input of rendering and not an object. The first directories that differ are
/// listed, unless they take several templates.
pub(crate) fn describe_input(change: &ObjectChange) -> Option<String> {
    const NAMED: usize = 5;
    if !attachments::is_directories(&change.feed) {
        return attachments::is_chart_archive(&change.feed).then(|| "the files of a chart".to_owned());
    }
    let read = |it: &Option<Value>| Directories::from_chunks(&Chunks::of_directories(it.iter())?);
    let [before, after] = [&change.before, &change.after].map(|it| read(it).unwrap_or_default());
    let changed = after.changed_since(&before);
    Some(match changed.len() {
        0 => "the directories".to_owned(),
        1..=NAMED => format!("the directories {}", changed.join(", ")),
        count => format!(
            "the directories {} and {} others",
            changed[..NAMED].join(", "),
            count - NAMED
        ),
    })
}

/// [`Directories`] in the form that rendering takes.
#[derive(Debug)]
pub struct Loaded {
    path: ClusterPath,
    /// Each object's feed, and its Manifest or HelmChart unless it has the feed's template.
    objects: Vec<(Feed, Option<Value>)>,
    directories: BTreeMap<String, Listing>,
    parameters: BTreeMap<String, Parameters>,
    values_files: Detached,
    terms: Vec<Terms>,
    /// About how many bytes of JSON it holds.
    pub(crate) size: usize,
}

impl Loaded {
    /// Returns the label selector of the Manifests that [`Self::resolve`] needs, if the Subscription has directories.
    pub fn selector(subscription: &Value) -> Option<String> {
        let feeds = Feed::all_from_spec(subscription)
            .into_iter()
            .filter(attachments::is_directories);
        let names = Vec::from_iter(feeds.map(|it| it.name)).join(",");
        let namespace = meta::namespace(subscription);
        (!names.is_empty()).then(|| format!("{CONFIG_NAMESPACE}={namespace},{CONFIG_NAME} in ({names})"))
    }

    /// Returns a Subscription's directories, unless one of their Manifests is missing or was edited.
    pub fn resolve(subscription: &Value, manifests: &[Value]) -> Option<Arc<Self>> {
        let own = manifests
            .iter()
            .filter(|it| Resolver::new(subscription).reads(it));
        Self::new(&Chunks::of_directories(
            own.map(|it| Manifest::view(it).template()),
        )?)
    }

    /// Returns `None` if the attachment was edited.
    pub(crate) fn new(chunks: &Chunks<'_>) -> Option<Arc<Self>> {
        let Directories {
            path,
            objects,
            directories,
            parameters,
            values_files,
            terms,
            archives: _,
        } = Directories::from_chunks(chunks)?;
        let mut size: usize = directories
            .iter()
            .map(|(path, it)| path.len() + it.objects.len())
            .sum();
        size += json!([parameters, values_files, terms]).to_string().len();
        let load = |Object { feed, content }| {
            let Some(content) = content else {
                return Some((feed, None));
            };
            // Only the feed is checked against a Team's bounds.
            Feed::from_object(&content).is_same(&feed).then_some(())?;
            let text = content.to_string();
            size += text.len();
            // The render cache knows a Manifest by its UID and resource version.
            let metadata = json!({"uid": Digest::from_bytes(text.as_bytes()).hex(), "resourceVersion": "0"});
            let template = if feed.is_chart() {
                content
            } else {
                json!({"metadata": metadata, "template": content})
            };
            Some((feed, Some(template)))
        };
        let objects: Vec<_> = objects.into_iter().map(load).collect::<Option<_>>()?;
        directories
            .values()
            .flat_map(|it| &it.objects)
            .all(|it| *it < objects.len())
            .then_some(())?;
        Some(Arc::new(Self {
            path: ClusterPath::parse(&path).ok()?,
            objects,
            directories,
            parameters,
            values_files,
            terms,
            size,
        }))
    }

    /// Returns the policies with the detached values files that a ManagedCluster reads.
    pub fn with_values_files(&self, policies: &[Arc<Value>], cluster: &Value) -> Vec<Arc<Value>> {
        policies
            .iter()
            .map(|it| values_files::attach(it, &self.values_files, cluster))
            .collect()
    }

    /// Returns the directory and variant of a ManagedCluster. An earlier revision is never built again, so a cluster that
    /// was upgraded since goes back to the variant that it had.
    ///
    /// # Errors
    /// Why it has none that can be delivered.
    pub(crate) fn select(
        &self,
        cluster: &Value,
        is_going_back: &dyn Fn() -> bool,
    ) -> Result<(&str, &Listing), Hold> {
        let path = self.path.expand(cluster);
        let path = path
            .map_err(|problem| format!("the Source's path names no directory for the cluster: {problem}"))?;
        let (name, listing) = if let Some(parameters) = self.parameters.get(&path) {
            let name = parameters.settings(Some(cluster))?.name(&path);
            let earlier = || {
                let mut family = self
                    .directories
                    .iter()
                    .filter(|it| variants::family(it.0) == variants::family(&name));
                family
                    .find(|it| it.1.clusters.contains(meta::namespace(cluster)))
                    .filter(|_| is_going_back())
            };
            self.directories
                .get_key_value(&name)
                .or_else(earlier)
                .ok_or(NOT_BUILT.to_owned())?
        } else {
            let found = variants::find_of_copies(&self.directories, &path, cluster, |it| &it.cluster_ids)
                .or(self.directories.get_key_value(&path));
            found.ok_or_else(|| format!("the directory {path} does not exist in this revision"))?
        };
        let directory = variants::directory(name);
        match &listing.error {
            Some(error) => Err(Hold {
                message: format!("the directory {directory} cannot be delivered: {error}"),
                fails_wave: listing.fails_wave,
            }),
            None => Ok((directory, listing)),
        }
    }

    pub(crate) fn terms(&self, listing: &Listing) -> Option<&Terms> {
        self.terms.get(listing.terms?)
    }

    /// Returns the ServiceAccount of a ManagedCluster's directory. One that is held has the feeds of the others, and so one of theirs.
    pub fn service_account(&self, cluster: &Value) -> Option<String> {
        let any = self.terms.iter().find_map(|it| it.service_account.clone())?;
        self.select(cluster, &|| false)
            .map_or(Some(any), |it| self.terms(it.1)?.service_account.clone())
    }

    /// Returns the feeds of a ManagedCluster's directory, each with the directory's own Manifest or HelmChart if it has one.
    pub fn feeds(&self, cluster: &Value) -> Option<impl Iterator<Item = &(Feed, Option<Value>)>> {
        let (_, listing) = self.select(cluster, &|| false).ok()?;
        Some(listing.objects.iter().map(|it| &self.objects[*it]))
    }

    /// Returns a directory's templates in its own order, given those of the application.
    pub(crate) fn templates<'a>(
        &'a self,
        listing: &Listing,
        all: &[(&'a Feed, &'a Value)],
    ) -> Vec<(&'a Feed, &'a Value)> {
        let all = BTreeMap::from_iter(all.iter().copied());
        let template = |index: &usize| {
            let (feed, own) = &self.objects[*index];
            let shared = *all.get(feed)?;
            Some((feed, own.as_ref().unwrap_or(shared)))
        };
        listing.objects.iter().filter_map(template).collect()
    }
}
