//! Where the files of a counted application are, according to its Source. The entry point is [`Counts::add_origins`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use application::source::selected_clusters;
use distribution::cluster_path::ClusterPath;
use distribution::variants::without_copies;
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::reasons::READY;
use fleet_api::revisions;
use fleet_api::roots::{FLUX_SYSTEM, Outline, Written};
use fleet_api::sources::{MODIFIED, SOURCES, SYNCED, Source};
use fleet_client::{Hub, Lister as _};
use machinery::conditions::condition;
use machinery::json::{items, text};
use machinery::{ApiResource, meta};
use query::Attribute;
use serde_json::{Value, json};

use crate::Counts;

/// Beyond this many namespaces, one list of all is tried first.
const FEW_NAMESPACES: usize = 4;
/// The most namespaces that are listed one by one.
const MAX_NAMESPACES: usize = 50;
/// Stands for a commit that the hub does not record.
const UNKNOWN: &str = "<unknown>";

/// Objects by `NAMESPACE/NAME`.
type Named = BTreeMap<String, Arc<Value>>;

/// Where an application's files are. It is empty without a Source that the user may read.
#[derive(Debug, Clone, Default)]
pub struct Origin {
    /// Repository, path and commit. There are several if clusters differ, or if the hub does not record which applies.
    locations: BTreeSet<[String; 3]>,
    /// The `FILE:LINE` of each definition that may set an image or a chart's values.
    definitions: BTreeSet<String>,
    /// How many definitions that may apply the hub has had no room for.
    omitted: usize,
}

impl Origin {
    pub(crate) const HEADER: [&str; 4] = ["REPOSITORY", "PATH", "COMMIT", "DEFINITIONS"];

    pub(crate) fn cells(&self) -> [String; 4] {
        let column = |index: usize| BTreeSet::from_iter(self.locations.iter().map(|it| &it[index]));
        let more = (self.omitted > 0).then(|| format!("+{} more", self.omitted));
        let join = |all: BTreeSet<&String>, more: Option<&String>| {
            let known = all.into_iter().filter(|it| !it.is_empty());
            Vec::from_iter(known.chain(more).map(String::as_str)).join(",")
        };
        [
            join(column(0), None),
            join(column(1), more.as_ref()),
            join(column(2), None),
            join(self.definitions.iter().collect(), None),
        ]
    }

    /// Returns the structured form, which is null if it is empty.
    pub fn to_value(&self) -> Value {
        let location = |[repository, path, commit]: &[String; 3]| json!({"repository": repository, "path": path, "commit": commit});
        let locations = Vec::from_iter(self.locations.iter().map(location));
        json!((!locations.is_empty()).then(
            || json!({"locations": locations, "definitions": self.definitions, "omittedDefinitions": self.omitted})
        ))
    }
}

impl Counts {
    /// If the objects are counted by application, reads the Sources and gives each group its [`Origin`].
    pub async fn add_origins(&mut self, hub: &Hub) {
        let Some(column) = self.position(&Attribute::App) else {
            return;
        };
        let names = BTreeSet::from_iter(self.groups.iter().map(|it| it.value(column)));
        let sources = read(hub, &SOURCES, names.iter().copied()).await;
        let mut applied = Vec::from_iter(names.iter().filter_map(|it| Some((*it, &**sources.get(*it)?))));
        applied.retain(|it| {
            !Source::view(it.1).is_parent() && Source::view(it.1).status().revision().is_present()
        });
        warn_of_other_commits(hub, &applied);
        let modified = applied.iter().filter(|it| is_modified(it.1)).map(|it| it.0);
        let mut subscriptions = read(hub, &SUBSCRIPTIONS, Vec::from_iter(modified)).await;
        subscriptions.retain(|name, _| sources.get(name).is_some_and(|it| is_modified(it)));
        // Without permission to list the clusters, a path stays a template.
        let (mut clusters, mut tenancy) = (Vec::new(), None);
        if applied.iter().any(|it| path(it.1).contains("{{")) {
            clusters = fleet_client::clusters::list(hub, "").await.unwrap_or_default();
            tenancy = fleet_client::teams::tenancy(&hub.client).await.ok();
        }
        let (clusters, tenancy) = (
            Vec::from_iter(clusters.into_iter().map(Arc::new)),
            tenancy.unwrap_or_default(),
        );
        let applications = BTreeMap::from_iter(applied.into_iter().map(|(name, source)| {
            let (view, namespace) = (Source::view(source), meta::namespace(source));
            let root = view.root().map(|it| sources.get(&format!("{namespace}/{it}")));
            let fetcher = root.map_or(Some(source), |it| it.map(|it| &**it));
            let commit = match subscriptions.get(name) {
                _ if has_its_revision(source) => Some(view.status().revision().name().to_owned()),
                subscription => subscription.and_then(|it| revisions::Name::current(it)?.commit),
            };
            let selected = selected_clusters(source, &tenancy.owner(namespace), clusters.clone());
            let template = ClusterPath::parse(path(source)).ok();
            let directory =
                |it: &Arc<Value>| Some((meta::name(it).to_owned(), template.as_ref()?.expand(it).ok()?));
            let application = Application {
                source,
                url: fetcher.map_or("", |it| Source::view(it).status().revision().url()),
                commit: commit.unwrap_or_else(|| UNKNOWN.to_owned()),
                outline: Outline::of(source),
                directories: selected.iter().filter_map(directory).collect(),
            };
            (name.to_owned(), application)
        }));
        let cluster = self.position(&Attribute::Cluster);
        for group in &mut self.groups {
            let application = applications.get(group.value(column));
            let origin = application.map(|it| it.origin(cluster.map(|index| group.value(index))));
            group.origin = Some(origin.unwrap_or_default());
        }
        self.has_origins = true;
    }
}

/// Lists the objects in the namespaces of some applications, as far as the user may.
async fn read<'a>(
    hub: &Hub,
    resource: &ApiResource,
    applications: impl IntoIterator<Item = &'a str>,
) -> Named {
    let namespaces = BTreeSet::from_iter(
        applications
            .into_iter()
            .filter_map(|it| Some(it.split_once('/')?.0)),
    );
    let everywhere = (namespaces.len() > FEW_NAMESPACES).then_some(None);
    let scopes = Vec::from_iter(everywhere.into_iter().chain(namespaces.into_iter().map(Some)));
    let mut all = Named::new();
    for (index, scope) in scopes.into_iter().enumerate() {
        if index > MAX_NAMESPACES {
            hub.warn(&format!(
                "only the {}s of {MAX_NAMESPACES} namespaces are read; narrow the query",
                resource.kind
            ));
            break;
        }
        match hub.client.objects(resource, scope, "").await {
            Ok(listed) => all.extend(listed.into_iter().map(|it| (meta::namespaced_name(&it), it))),
            Err(error) if error.is_forbidden() => continue,
            Err(error) => {
                hub.warn(&format!("cannot list the {}s: {error}", resource.kind));
                break;
            }
        }
        if scope.is_none() {
            break;
        }
    }
    all
}

/// A Source is ready only if all its clusters run the commit that it has applied to the hub.
fn warn_of_other_commits(hub: &Hub, sources: &[(&str, &Value)]) {
    let unready = sources.iter().filter_map(|(name, source)| {
        let ready = condition(source, READY).filter(|it| it["status"] != "True")?;
        Some(format!("{name} ({})", text(&ready["reason"])))
    });
    let unready = Vec::from_iter(unready).join(", ");
    if !unready.is_empty() {
        hub.warn(&format!(
            "these Sources are not ready, so a cluster may run another path or commit: {unready}"
        ));
    }
}

fn is_modified(source: &Value) -> bool {
    condition(source, SYNCED).is_some_and(|it| it["reason"] == MODIFIED)
}

/// Returns whether all of an application is from `status.revision`. It is not after an undo, or if a root has applied a
/// commit that fails for some clusters or releases: the message of a failure starts with its commit.
fn has_its_revision(source: &Value) -> bool {
    let (view, failure) = (
        Source::view(source),
        condition(source, SYNCED).filter(|it| it["status"] == "False"),
    );
    let is_partial =
        failure.is_some_and(|it| text(&it["message"]).starts_with(view.status().revision().name()));
    !(is_modified(source) || is_partial && view.root().is_some())
}

fn path(source: &Value) -> &str {
    Source::view(source).spec().path().unwrap_or_default()
}

fn clean(path: &str) -> String {
    let segments = Vec::from_iter(path.split('/').filter(|it| !["", "."].contains(it)));
    Some(segments.join("/"))
        .filter(|it| !it.is_empty())
        .unwrap_or_else(|| ".".to_owned())
}

/// Returns the host and path of a URL, by which its spellings are equal.
fn host_and_path(url: &str) -> String {
    let rest = match url.split_once("://") {
        Some((_, rest)) => rest.to_owned(),
        None if url.contains('@') => url.replacen(':', "/", 1),
        None => url.to_owned(),
    };
    let (authority, path) = rest.split_once('/').unwrap_or((&rest, ""));
    let host = authority.rsplit('@').next().and_then(|it| it.split(':').next());
    format!(
        "{}/{}",
        host.unwrap_or_default(),
        path.trim_matches('/').trim_end_matches(".git")
    )
    .to_lowercase()
}

/// A line of `status.revision.remotes`, whose URL never has a credential.
#[derive(Clone, Copy)]
struct Remote<'a> {
    url: &'a str,
    /// A ref, a chart's `NAME:VERSION`, or nothing.
    selector: &'a str,
    id: &'a str,
}

impl<'a> Remote<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (start, id) = line.rsplit_once(' ')?;
        let (url, selector) = start.split_once(' ').unwrap_or((start, ""));
        Some(Self { url, selector, id })
    }

    /// Returns the commit as a Source names it, or a chart's version.
    fn commit(self) -> String {
        let id = String::from_iter(self.id.trim_start_matches("sha256:").chars().take(8));
        match self
            .selector
            .trim_start_matches("refs/heads/")
            .trim_start_matches("refs/tags/")
        {
            "" => id,
            name => name
                .split_once(':')
                .map_or_else(|| format!("{name}@{id}"), |it| it.1.to_owned()),
        }
    }
}

/// An application whose Source has applied a commit.
struct Application<'a> {
    source: &'a Value,
    /// The repository of the Source or of its root.
    url: &'a str,
    commit: String,
    outline: Outline,
    /// The Source's path, by cluster.
    directories: BTreeMap<String, String>,
}

fn is_release(definition: &Written) -> bool {
    meta::kind(&definition.object) == "HelmRelease"
}

impl Application<'_> {
    fn origin(&self, cluster: Option<&str>) -> Origin {
        let directory = cluster.and_then(|it| self.directories.get(it));
        let mut origin = Origin::default();
        if Source::view(self.source).root().is_none() {
            let all = self
                .directories
                .values()
                .filter(|it| cluster.is_none() || directory == Some(it));
            origin.locations.extend(all.map(|it| self.at(it)));
            if origin.locations.is_empty() {
                origin.locations.insert(self.at(path(self.source)));
            }
            return origin;
        }
        let definitions = self.definitions(directory.map(String::as_str));
        for written in &definitions {
            let (kind, spec) = (meta::kind(&written.object), &written.object["spec"]);
            if kind == "Kustomization" {
                origin.locations.extend(self.of_kustomization(spec, &definitions));
            } else if kind == "Application" {
                let all = Some(&spec["source"])
                    .filter(|_| spec["sources"][0].is_null() && spec["source"].is_object());
                origin.locations.extend(
                    all.into_iter()
                        .chain(items(&spec["sources"]))
                        .map(|it| self.of_argocd(it)),
                );
            }
            let edits = ["images", "patches", "postBuild"]
                .iter()
                .any(|it| !spec[it].is_null());
            if let Some((file, line)) = written
                .position
                .split_once(": line ")
                .filter(|_| kind != "Kustomization" || edits)
            {
                origin.definitions.insert(format!("{file}:{line}"));
            }
        }
        let is_complete = matches!(definitions[..], [only] if Some(&only.directory) == directory);
        origin.omitted = if is_complete { 0 } else { self.outline.omitted };
        origin
    }

    fn at(&self, path: &str) -> [String; 3] {
        [self.url.to_owned(), clean(path), self.commit.clone()]
    }

    fn at_remote(&self, remote: Remote<'_>, path: &str) -> [String; 3] {
        let commit = has_its_revision(self.source).then(|| remote.commit());
        [
            remote.url.to_owned(),
            clean(path),
            commit.unwrap_or_else(|| UNKNOWN.to_owned()),
        ]
    }

    fn remotes(&self) -> impl Iterator<Item = Remote<'_>> {
        Source::view(self.source)
            .status()
            .revision()
            .remotes()
            .iter()
            .filter_map(Remote::parse)
    }

    /// Returns the definitions that a directory may have. The outline names only the first directory of each.
    fn definitions(&self, directory: Option<&str>) -> Vec<&Written> {
        let all = &self.outline.definitions;
        let key = |it: &Written| is_release(it).then(|| meta::namespaced_name(&it.object));
        let may_apply = |written: &&Written| {
            let Some(directory) = directory else { return true };
            if all
                .iter()
                .any(|it| it.directory == directory && key(it) == key(written))
            {
                return written.directory == directory;
            }
            let first = without_copies(&written.directory);
            first.is_empty() || first == directory || written.others > 0 || self.outline.omitted > 0
        };
        all.iter().filter(may_apply).collect()
    }

    /// The hub does not record which remote a `sourceRef` stands for. Any other than the root's own is told apart from
    /// remote bases and charts by the files of its releases, or else by the form of its ref.
    fn of_kustomization(&self, spec: &Value, definitions: &[&Written]) -> Vec<[String; 3]> {
        let (path, reference) = (text(&spec["path"]), &spec["sourceRef"]);
        let namespace = reference["namespace"]
            .as_str()
            .unwrap_or(Source::view(self.source).spec().definition().namespace());
        let is_oci = reference["kind"] == "OCIRepository";
        let may_be_root = is_oci == self.url.starts_with("oci://");
        if [namespace, text(&reference["name"])] == [FLUX_SYSTEM; 2] && (may_be_root || !is_oci) {
            return vec![self.at(path)];
        }
        let mut remotes = Vec::from_iter(
            self.remotes()
                .filter(|it| !it.selector.contains(':') && it.url.starts_with("oci://") == is_oci),
        );
        let release = definitions
            .iter()
            .find(|it| is_release(it) && it.position.contains(": line "));
        let mut is_known = true;
        if let Some(release) = release {
            remotes.retain(|it| release.position.starts_with(&format!("{}//", it.url)));
        } else if remotes.iter().any(|it| it.selector.starts_with("refs/")) {
            remotes.retain(|it| it.selector.starts_with("refs/"));
        } else {
            is_known = !may_be_root;
        }
        let root = (remotes.is_empty() || !is_known).then(|| self.at(path));
        remotes
            .into_iter()
            .map(|it| self.at_remote(it, path))
            .chain(root)
            .collect()
    }

    /// Takes a source of an Application. Its `repoURL` is only compared, because it may have a credential.
    fn of_argocd(&self, source: &Value) -> [String; 3] {
        let (url, revision) = (
            host_and_path(text(&source["repoURL"])),
            text(&source["targetRevision"]),
        );
        let chart = source["chart"].as_str();
        let path = chart.unwrap_or(text(&source["path"]));
        let is_its_remote = |it: &Remote<'_>| match (chart, it.selector.split_once(':')) {
            (Some(chart), Some((name, _))) => chart == name,
            _ => {
                it.selector == revision
                    || it.id == revision
                    || it.selector.is_empty() && ["", "HEAD"].contains(&revision)
            }
        };
        let remotes = Vec::from_iter(
            self.remotes()
                .filter(|it| host_and_path(it.url) == url && is_its_remote(it)),
        );
        match remotes
            .iter()
            .find(|it| it.selector.ends_with(revision))
            .or(remotes.first())
        {
            Some(remote) => self.at_remote(*remote, path),
            None if url == host_and_path(self.url) => self.at(path),
            None => [String::new(), clean(path), String::new()],
        }
    }
}
