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
    /// Why it cannot be delivered. No cluster selected it at the time of the commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// If its directory has parameters, the namespaces of the clusters that it was built for.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub clusters: BTreeSet<String>,
    /// An index of [`Directories::terms`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub terms: Option<usize>,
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
        Self::from_chunks(&Chunks::of_directories(templates.iter())?)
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

/// The templates of an application, and the feeds of those that are objects for its clusters.
pub type Stored<'a> = (&'a [Value], &'a [Feed]);

/// Returns a Source's `new` templates, in which each directory keeps the objects that it has in the `live` ones. Returns `None`
/// if the two have no directories that correspond.
pub fn keep_dropped(new: Stored<'_>, live: Stored<'_>, namespace: &str, name: &str) -> Option<Vec<Value>> {
    let is_chunk = |it: &&Value| attachments::is_directories(&Feed::from_object(it));
    let live_chunks = live.0.iter().filter(is_chunk).count();
    let merged = match [new.0, live.0].map(Directories::from_templates) {
        [_, None] if live_chunks > 0 => return None,
        [None, None] => return Some(new.0.to_vec()),
        [Some(directories), None] => add_everywhere(directories, live.1),
        [None, Some(directories)] => add_everywhere(directories, new.1),
        [Some(new), Some(old)] => merge(new, &old)?,
    };
    let chunks = merged.to_templates(namespace, name);
    // An apply that prunes nothing would leave a surplus chunk.
    (chunks.len() >= live_chunks).then(|| {
        new.0
            .iter()
            .filter(|it| !is_chunk(it))
            .cloned()
            .chain(chunks)
            .collect()
    })
}

/// Gives each directory those of the feeds that it lacks.
fn add_everywhere(mut all: Directories, feeds: &[Feed]) -> Directories {
    let first = all.objects.len();
    all.objects.extend(feeds.iter().map(|it| Object {
        feed: it.clone(),
        content: None,
    }));
    let identities = Vec::from_iter(all.objects.iter().map(|it| it.feed.identity_text()));
    for listing in all.directories.values_mut() {
        let present = BTreeSet::from_iter(listing.objects.iter().filter_map(|it| identities.get(*it)));
        listing
            .objects
            .extend((first..identities.len()).filter(|it| !present.contains(&identities[*it])));
    }
    all
}

fn merge(mut new: Directories, old: &Directories) -> Option<Directories> {
    let [new_path, old_path] = [&new, old].map(|it| it.path.clone());
    // A commit may rename the fixed part of the path.
    let variable_part = |path: &str, template: &str| {
        Vec::from_iter(
            path.split('/')
                .filter(|it| new_path == old_path || !template.split('/').any(|fixed| fixed == *it)),
        )
        .join("/")
    };
    let mut before = BTreeMap::from_iter(
        old.directories
            .iter()
            .map(|it| (variable_part(it.0, &old_path), it.1)),
    );
    let mut positions = BTreeMap::new();
    for (path, listing) in &mut new.directories {
        let present = BTreeSet::from_iter(
            listing
                .objects
                .iter()
                .map(|it| new.objects[*it].feed.identity_text()),
        );
        let mut previous = before.remove(&variable_part(path, &new_path));
        // A variant's name changes with its settings.
        if previous.is_none() && !listing.clusters.is_empty() {
            let mut related = old
                .directories
                .values()
                .filter(|it| !it.clusters.is_disjoint(&listing.clusters));
            previous = Some(related.next().filter(|_| related.next().is_none())?);
        }
        for index in previous.into_iter().flat_map(|it| &it.objects) {
            let object = old.objects.get(*index)?;
            if !present.contains(&object.feed.identity_text()) {
                // An object that stays must not be applied with other permissions.
                if let Some(had) = previous.and_then(|it| old.terms.get(it.terms?)) {
                    let inherit = || {
                        intern(
                            &mut new.terms,
                            Terms {
                                requires: Vec::new(),
                                ..had.clone()
                            },
                        )
                    };
                    let own = *listing.terms.get_or_insert_with(inherit);
                    (new.terms.get(own)?.service_account == had.service_account).then_some(())?;
                }
                listing.objects.push(*positions.entry(index).or_insert_with(|| {
                    new.objects.push(object.clone());
                    new.objects.len() - 1
                }));
            }
        }
    }
    let is_same_layout = new_path == old_path && new.parameters.keys().eq(old.parameters.keys());
    (is_same_layout || before.is_empty()).then_some(new)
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
    ) -> Result<(&str, &Listing), String> {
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
                .ok_or(NOT_BUILT)?
        } else {
            let found = self.directories.get_key_value(&path);
            found.ok_or_else(|| format!("the directory {path} does not exist in this revision"))?
        };
        let directory = variants::directory(name);
        match &listing.error {
            Some(error) => Err(format!("the directory {directory} cannot be delivered: {error}")),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_only_its_own_dropped_objects() {
        // Each directory has one object.
        let templates = |path: &str, all: [(&str, &str); 2]| {
            let object = |name| Object {
                feed: Feed::from_value(&json!({"apiVersion": "v1", "kind": "ConfigMap", "name": name})),
                content: None,
            };
            let listing = |index: usize| {
                (
                    all[index].0.to_owned(),
                    Listing {
                        objects: vec![index],
                        ..Listing::default()
                    },
                )
            };
            Directories {
                path: path.to_owned(),
                objects: all.map(|it| object(it.1)).into(),
                directories: [0, 1].map(listing).into(),
                ..Directories::default()
            }
            .to_templates("shop", "web")
        };
        let live = templates("a/{{x}}", [("a/1", "p"), ("a/2", "q")]);
        for (path, new, expected) in [
            ("a/{{x}}", [("a/1", "r"), ("a/2", "q")], Some("rp q")),
            ("a/{{x}}", [("a/1", "q"), ("a/3", "r")], Some("qp r")),
            ("b/{{x}}", [("b/1", "r"), ("b/2", "s")], Some("rp sq")),
            ("a/{{y}}", [("a/3", "r"), ("a/4", "s")], None),
        ] {
            let kept = keep_dropped((&templates(path, new), &[]), (&live, &[]), "shop", "web").map(|it| {
                let all = Directories::from_chunks(&Chunks::of_directories(it.iter()).unwrap()).unwrap();
                let names = |it: &Listing| {
                    String::from_iter(it.objects.iter().map(|it| &*all.objects[*it].feed.name))
                };
                Vec::from_iter(all.directories.values().map(names)).join(" ")
            });
            assert_eq!(kept.as_deref(), expected, "{new:?}");
        }
        // Only one side has directories.
        let feeds = ["p", "r"]
            .map(|it| Feed::from_value(&json!({"apiVersion": "v1", "kind": "ConfigMap", "name": it})));
        let sides: [Stored<'_>; 2] = [(&live, &[]), (&[], &feeds)];
        for index in [0, 1] {
            let kept = Directories::from_templates(
                &keep_dropped(sides[index], sides[1 - index], "shop", "web").unwrap(),
            )
            .unwrap();
            assert_eq!(
                Vec::from_iter(kept.directories.values().map(|it| it.objects.len())),
                [2, 3]
            );
        }
    }
}
