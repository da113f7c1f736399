//! Where the files of a counted application are, according to its Source. The entry point is [`Counts::add_origins`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use adoption::request::normalize;
use application::source::selected_clusters;
use distribution::cluster_path::ClusterPath;
use distribution::variants::without_copies;
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::reasons::READY;
use fleet_api::revisions;
use fleet_api::rollouts::{ROLLOUTS, Rollout, RolloutPhase};
use fleet_api::roots::{Location, Outline, Written};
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
        let unready = applied.iter().filter(|it| unready_reason(it.1).is_some());
        let rollouts = read(hub, &ROLLOUTS, Vec::from_iter(unready.map(|it| it.0))).await;
        let rolling = BTreeMap::from_iter(rollouts.values().filter_map(|it| {
            let name = format!(
                "{}/{}",
                meta::namespace(it),
                Rollout::view(it).spec().subscription()
            );
            Some((name, running_commits(it)?))
        }));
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
                is_current: has_its_revision(source) && !rolling.contains_key(name),
                commit: rolling
                    .get(name)
                    .cloned()
                    .unwrap_or_else(|| bare(commit.as_deref()).to_owned()),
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
    let unready = sources
        .iter()
        .filter_map(|(name, source)| Some(format!("{name} ({})", unready_reason(source)?)));
    let unready = Vec::from_iter(unready).join(", ");
    if !unready.is_empty() {
        hub.warn(&format!(
            "these Sources are not ready, so a cluster may run another path or commit: {unready}"
        ));
    }
}

fn unready_reason(source: &Value) -> Option<&str> {
    Some(text(
        &condition(source, READY).filter(|it| it["status"] != "True")?["reason"],
    ))
}

/// Git does not know the form `BRANCH@COMMIT`.
fn bare(commit: Option<&str>) -> &str {
    commit.and_then(|it| it.rsplit('@').next()).unwrap_or(UNKNOWN)
}

/// Returns the commits that the clusters of an unfinished or failed Rollout run, the stable one first.
fn running_commits(rollout: &Value) -> Option<String> {
    let status = Rollout::view(rollout).status();
    let versions = match status.phase().known()? {
        RolloutPhase::Complete => return None,
        RolloutPhase::RolledBack => [status.stable_version(), None],
        RolloutPhase::RollingBack => [status.stable_version(), status.failed_version()],
        RolloutPhase::Progressing | RolloutPhase::Paused | RolloutPhase::Failed => {
            [status.stable_version(), status.target_version()]
        }
    };
    let commit = |version| {
        bare(
            status
                .revisions()
                .iter()
                .find(|it| it.version() == version)
                .and_then(|it| it.commit()),
        )
    };
    Some(Vec::from_iter(versions.into_iter().flatten().map(commit)).join(","))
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

    /// Returns the short commit or digest, or a chart's version.
    fn commit(self) -> String {
        let id = self.id.trim_start_matches("sha256:").chars().take(8);
        self.selector
            .split_once(':')
            .map_or_else(|| id.collect(), |it| it.1.to_owned())
    }
}

/// An application whose Source has applied a commit.
struct Application<'a> {
    source: &'a Value,
    /// The repository of the Source or of its root.
    url: &'a str,
    commit: String,
    /// Whether its clusters have what the Source has applied last.
    is_current: bool,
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
                origin
                    .locations
                    .extend(written.locations.iter().map(|it| self.of_kustomization(it)));
                // It has not been built.
                let unknown = [UNKNOWN.to_owned(), clean(text(&spec["path"])), UNKNOWN.to_owned()];
                origin
                    .locations
                    .extend(written.locations.is_empty().then_some(unknown));
            } else if kind == "Application" {
                let all =
                    (spec["sources"][0].is_null() && spec["source"].is_object()).then_some(&spec["source"]);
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
        let commit = self.is_current.then(|| remote.commit());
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

    fn of_kustomization(&self, location: &Location) -> [String; 3] {
        let Location {
            repository,
            reference,
            path,
        } = location;
        let url = match (&**repository, &**reference) {
            ("", "") => return self.at(path),
            ("", _) => &normalize(self.url),
            _ => repository,
        };
        let remotes = Vec::from_iter(self.remotes().filter(|it| normalize(it.url) == *url));
        let exact = remotes
            .iter()
            .find(|it| it.selector == reference || it.id == reference);
        match (exact, &remotes[..]) {
            (Some(remote), _) | (None, [remote]) => self.at_remote(*remote, path),
            (None, _) => [url.clone(), clean(path), UNKNOWN.to_owned()],
        }
    }

    /// Takes a source of an Application. Its `repoURL` is only compared, because it may have a credential.
    fn of_argocd(&self, source: &Value) -> [String; 3] {
        let (url, revision) = (
            normalize(text(&source["repoURL"])),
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
                .filter(|it| normalize(it.url) == url && is_its_remote(it)),
        );
        match remotes
            .iter()
            .find(|it| it.selector.ends_with(revision))
            .or(remotes.first())
        {
            Some(remote) => self.at_remote(*remote, path),
            None if url == normalize(self.url) => self.at(path),
            None => [String::new(), clean(path), String::new()],
        }
    }
}
