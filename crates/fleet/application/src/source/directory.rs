//! What a Source has read from a revision, and how several directories become one application.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use distribution::attachment;
use distribution::cluster_path::ClusterPath;
use distribution::directories::{Directories, Hold, Listing, Object};
use distribution::overrides::values_files;
use distribution::variants::{self, Parameters, generated};
use fleet_api::annotations::SKIP_VALIDATING;
use fleet_api::apps::HelmChart;
use fleet_api::chart_archive::{self, Archives};
use fleet_api::entry::Digest;
use fleet_api::feed::Feed;
use fleet_api::releases;
use fleet_api::resolver;
use fleet_api::sources::Source;
use fleet_api::{chart_version, clusters, labels};
use fleet_client::Hub;
use futures::StreamExt as _;
use machinery::meta;
use machinery::selector::LabelSelector;
use runtime::Chain;
use serde_json::{Value, json};

use super::{Application, Refusal, is_setting};
use crate::confinement::Confinement;
use crate::desired::DesiredObject;
use crate::write::apply_client_side;
use crate::{DryRunMode, Error, applied};

const CONCURRENT_DRY_RUNS: usize = 16;

/// What a Source has read from its directory, or from all those that its path can name.
#[derive(Debug, Clone, Default)]
pub struct Directory {
    /// With several directories, each distinct object once.
    pub objects: Vec<Value>,
    /// The objects that are marked not to be delivered. One that was delivered before stays in its clusters.
    pub skipped: Vec<Value>,
    /// What the Source does differently from the tool that the directory was written for.
    pub warnings: Vec<String>,
    /// The archives of the charts that are in the repository.
    pub archives: Archives,
    /// If clusters may get different objects: each [variant](variants) by its name, or why it cannot be built.
    pub per_cluster: Option<BTreeMap<String, Result<Members, String>>>,
    /// The directories that clusters select now. One of them that fails stops the revision.
    pub selected: BTreeSet<String>,
    /// For each directory whose charts are delivered as objects.
    pub parameters: BTreeMap<String, Parameters>,
    /// The digest from before the charts were rendered, whose output depends on the clusters and on chance.
    pub input_digest: Option<Digest>,
}

/// The objects of one of several directories, as indexes of the fields of [`Directory`].
#[derive(Debug, Clone, Default)]
pub struct Members {
    pub objects: Vec<usize>,
    pub skipped: Vec<usize>,
    /// See [`Listing::clusters`].
    pub clusters: BTreeSet<String>,
    /// See [`Listing::cluster_ids`].
    pub cluster_ids: BTreeSet<String>,
    pub terms: fleet_api::roots::Terms,
    /// Set if these are the objects that its clusters have, and keep for now.
    pub hold: Option<Hold>,
}

impl Directory {
    /// Records which directories a Source's clusters select.
    pub fn select<'a>(&mut self, source: &Value, all: impl Iterator<Item = &'a Value>) {
        let spec = Source::view(source).spec();
        if self.per_cluster.is_some()
            && let Ok(selector) = LabelSelector::from_value(spec.cluster_selector())
            && let Ok(path) = ClusterPath::parse(spec.path().unwrap_or_default())
        {
            let own = all.filter(|it| selector.matches(|key| clusters::label(it, key)));
            self.selected = own.filter_map(|it| path.expand(it).ok()).collect();
        }
    }

    /// Returns why a selected directory cannot be built, or else why none can.
    pub fn failure(&self) -> Option<String> {
        let all = self.per_cluster.as_ref()?;
        let is_hopeless = all.values().all(Result::is_err);
        let failed = all
            .iter()
            .filter_map(|(path, it)| Some((path, it.as_ref().err()?)));
        let (path, error) = failed.min_by_key(|it| !self.selected.contains(it.0))?;
        (is_hopeless || self.selected.contains(path))
            .then(|| format!("directory {}: {error}", variants::directory(path)))
    }

    /// Returns a digest of what was read. Sources have stored digests of one directory in this form.
    pub fn digest(&self) -> Digest {
        if let Some(digest) = &self.input_digest {
            return digest.clone();
        }
        let members = |it: &Result<Members, String>| json!(it.as_ref().map(|it| &it.objects));
        let content = match &self.per_cluster {
            Some(all) => serde_json::to_vec(&(
                &self.objects,
                Value::from_iter(all.iter().map(|it| (it.0, members(it.1)))),
            )),
            None => serde_json::to_vec(&self.objects),
        };
        Digest::from_bytes(&content.expect("JSON values can be serialized"))
    }
}

/// The distinct objects of all directories, or why each is refused.
struct Checked(Vec<Result<DesiredObject, String>>);

impl Checked {
    /// Returns an error for each refused object of the failed directories, or else for a directory's problem.
    fn refusals(&self, directory: &Directory, failed: &[(&str, &str)]) -> Error {
        let (mut errors, mut reported) = (Vec::new(), BTreeSet::new());
        for (path, problem) in failed {
            let refusal = |problem: &str| {
                Error::from(Refusal::Directory {
                    path: variants::directory(path).to_owned(),
                    problem: problem.to_owned(),
                })
            };
            let (members, mut seen) = (
                directory.per_cluster.iter().flat_map(|it| &it[*path]),
                BTreeSet::new(),
            );
            let refused = Vec::from_iter(members.flat_map(|it| &it.objects).filter_map(|index| {
                match self.0[*index].as_ref().map(|it| Feed::from_object(&it.object)) {
                    Ok(feed) => (!seen.insert(feed.identity_text()))
                        .then(|| (*index, Error::Duplicate(feed.into()).to_string())),
                    Err(problem) => Some((*index, problem.clone())),
                }
            }));
            errors.extend(refused.is_empty().then(|| refusal(problem)));
            let new = refused.iter().filter(|it| reported.insert(it.0));
            errors.extend(new.map(|it| Error::about(&directory.objects[it.0])(refusal(&it.1))));
        }
        Error::Several(errors)
    }

    /// Returns a directory's objects by identity, with their indexes.
    fn objects(&self, members: &Members) -> Result<BTreeMap<String, (usize, &DesiredObject)>, String> {
        let mut objects = BTreeMap::new();
        for index in &members.objects {
            let desired = self.0[*index].as_ref()?;
            let feed = Feed::from_object(&desired.object);
            if objects.insert(feed.identity_text(), (*index, desired)).is_some() {
                return Err(Error::Duplicate(feed.into()).to_string());
            }
        }
        Ok(objects)
    }
}

/// The directories that are accepted so far.
#[derive(Default)]
struct Union<'a> {
    /// For each identity, its first object and whether another differs from that.
    templates: BTreeMap<String, (usize, &'a Value, bool)>,
    /// The first directory, with its Overrides and Rollout.
    settings: Option<(&'a str, BTreeMap<Feed, &'a Value>)>,
}

impl<'a> Union<'a> {
    fn add(
        &mut self,
        path: &'a str,
        objects: BTreeMap<String, (usize, &'a DesiredObject)>,
    ) -> Result<(), String> {
        let settings = objects
            .values()
            .map(|it| &it.1.object)
            .filter(|it| is_setting(it));
        let settings = BTreeMap::from_iter(settings.map(|it| (Feed::from_object(it), it)));
        let (first, expected) = self.settings.get_or_insert_with(|| (path, settings.clone()));
        for feed in settings.keys().chain(expected.keys()) {
            if let Some(difference) =
                setting_difference(settings.get(feed).copied(), expected.get(feed).copied(), first)
            {
                return Err(format!(
                    "{feed} {difference}; all directories need the same Overrides and Rollout, so put it in their base, and do not change it in an overlay"
                ));
            }
        }
        for (identity, (_, desired)) in &objects {
            let other = self
                .templates
                .get(identity)
                .map(|it| it.1)
                .filter(|it| **it != desired.object);
            if other.is_some_and(|other| [other, &desired.object].into_iter().any(has_range)) {
                let feed = Feed::from_object(&desired.object);
                return Err(format!(
                    "{feed} differs between directories, so spec.version must be exact; an Override's version may be a range"
                ));
            }
        }
        for (identity, (index, desired)) in objects {
            match self.templates.entry(identity) {
                Entry::Vacant(entry) => drop(entry.insert((index, &desired.object, false))),
                Entry::Occupied(mut entry) => entry.get_mut().2 |= *entry.get().1 != desired.object,
            }
        }
        Ok(())
    }
}

/// Describes how an Override or Rollout differs from that of the directory `first`. Labels do not count, because an overlay
/// puts its labels on every object of its base.
fn setting_difference(own: Option<&Value>, expected: Option<&Value>, first: &str) -> Option<String> {
    match (own, expected) {
        (Some(own), Some(expected)) => {
            let paths = machinery::patch::changed_paths(own, expected, &["/metadata/labels"]);
            Some(format!("differs from that of {first} in {}", paths.first()?))
        }
        (Some(_), None) => Some(format!("is missing in {first}")),
        (None, _) => Some(format!("is missing, but is in {first}")),
    }
}

/// Adds the label that the hub gives a template, so that nothing changes in a cluster when the path becomes a template.
fn as_template(object: &Value) -> Value {
    let mut object = object.clone();
    if !Feed::from_object(&object).is_chart() {
        meta::set_label(&mut object, labels::CREATED_BY, labels::CREATED_BY_HUB);
    }
    object
}

/// Only the range of a stored HelmChart is resolved.
fn has_range(object: &Value) -> bool {
    let version = HelmChart::view(object).spec().options().version();
    Feed::from_object(object).is_chart()
        && !releases::is_translated(object)
        && chart_archive::archive_of(object).is_none()
        && !version.is_some_and(|it| chart_version::is_exact(it.trim()))
}

/// Returns what is stored for an object of `variants`. A root's HelmChart loses its values, and lists the ranges of all.
fn stored(object: &Value, variants: &[Object]) -> Value {
    let mut object = object.clone();
    if releases::is_translated(&object) {
        let feed = Feed::from_object(&object);
        let own = variants
            .iter()
            .filter(|it| it.feed == feed)
            .flat_map(|it| &it.content);
        releases::set_ranges(
            &mut object,
            own.filter_map(|it| Some((releases::range_key(it)?, it["spec"].clone())))
                .collect(),
        );
        releases::strip_values(&mut object);
    }
    object
}

/// Returns whether a later attempt may succeed.
pub fn is_transient(error: &Error) -> bool {
    error
        .request_error()
        .is_some_and(|it| it.api().is_none_or(|it| it.code >= 500 || it.code == 429))
}

async fn dry_run(hub: &Hub, desired: &DesiredObject) -> Result<(), Error> {
    let mut desired = desired.clone();
    releases::strip_values(&mut desired.object);
    let result = async {
        let live = desired.live(hub).await?;
        apply_client_side(hub, &desired, live.as_ref(), DryRunMode::Server).await
    };
    // The hub can check a custom object, or whether the user may bind a role, only once the CRD or role is stored.
    let is_early = |it: &k8s_client::Error| {
        it.is_not_found() || it.is_forbidden() && desired.object["roleRef"].is_object()
    };
    match result.await {
        Err(error) if error.request_error().is_some_and(is_early) => Ok(()),
        result => result.map(drop),
    }
}

impl Application<'_> {
    /// Returns the objects to apply for a revision, with its attachments.
    pub(super) async fn flatten(&self, directory: &Directory) -> Result<Vec<Value>, Error> {
        let (mut objects, mut variants) = (self.place(directory).await?, Vec::new());
        if let Some(all) = &directory.per_cluster {
            let mut directories;
            (objects, directories) = self.unite(directory, all, objects).await?;
            directories.values_files = values_files::detach(&mut objects);
            objects.extend(directories.to_templates(&self.name.namespace, &self.name.name));
            variants.extend(directories.objects.into_iter().filter_map(|it| it.content));
        }
        let charts = attachment::for_charts(
            &self.name.namespace,
            objects.iter().chain(&variants),
            &directory.archives,
        );
        objects.extend(charts);
        Ok(objects)
    }

    /// Returns whether only the members validate an object. A root's CRD may differ between them, and the hub has just one.
    fn is_left_to_members(&self, object: &Value) -> bool {
        let kind = meta::gvk(object);
        Source::view(self.source).root().is_some()
            && hub::shadow::is_custom(&kind)
            && !fleet_api::is_own_group(&kind.group)
    }

    /// Returns the variants that the hub has, if any.
    ///
    /// # Errors
    /// If the hub cannot be read.
    pub async fn directories(&self) -> Result<Directories, Error> {
        let live = self.subscription().await?.unwrap_or_default();
        let mut feeds = Feed::all_from_spec(&live);
        feeds.retain(|it| !resolver::is_object(it));
        let discovery = self
            .hub
            .discover_for(&Vec::from_iter(feeds.iter().map(Feed::to_value)))
            .await?;
        let templates = crate::history::get_all(&self.hub, &discovery, &live, &feeds).await?;
        Ok(Directories::from_templates(&templates).unwrap_or_default())
    }

    /// Returns the variants that the hub has, followed by those of the earlier revisions whose drops still wait.
    ///
    /// # Errors
    /// If the hub cannot be read.
    pub async fn recent_directories(&self) -> Result<Vec<Directories>, Error> {
        // In this order, because a drop is recorded before its objects go.
        let mut all = vec![self.directories().await?];
        let live = self.subscription().await?.unwrap_or_default();
        let drops = fleet_api::drops::of(&live);
        if let Some(oldest) = drops.iter().map(|it| it.revision.unwrap_or(0)).min() {
            let contents = crate::history::contents_since(&self.hub, &live, oldest).await?;
            all.extend(
                contents
                    .iter()
                    .filter_map(|it| Directories::from_templates(&it.templates)),
            );
        }
        Ok(all)
    }

    /// Resolves every distinct object, and dry-runs those that fewer than `limit` directories have.
    async fn check(
        &self,
        all: &BTreeMap<String, Result<Members, String>>,
        objects: Vec<Value>,
        limit: usize,
    ) -> Result<Checked, Error> {
        let resolved = self.resolve(objects).await?;
        let admit = |desired: Result<DesiredObject, Error>| {
            let desired = desired.and_then(|it| self.check_kind(&it).map(|()| it));
            desired.map_err(|error| Chain(&error).to_string())
        };
        let mut checked = Checked(resolved.into_iter().map(admit).collect());
        let mut counts = vec![0; checked.0.len()];
        for index in all.values().flatten().flat_map(|it| &it.objects) {
            counts[*index] += 1;
        }

        let confinement = Confinement::read(&self.hub, Some(&self.name)).await?;
        let mut hub =
            crate::subscription::for_recipients(&self.hub, Some(&self.subscription_args(None)), &[]);
        if let Some(cached) = &mut hub.cached {
            cached.objects = checked
                .0
                .iter()
                .flatten()
                .map(|it| Feed::from_object(&it.object))
                .collect();
        }
        let subscriptions = applied::subscriptions(&hub, Some(&self.name)).await?;
        let hub = hub.for_command(&subscriptions);
        let others = checked
            .0
            .iter()
            .enumerate()
            .filter_map(|(index, it)| Some((index, it.as_ref().ok()?)));
        let others = others.filter(|(index, it)| {
            counts[*index] < limit && !is_setting(&it.object) && confinement.provider(it).is_none()
        });
        let runs = Vec::from_iter(
            others.map(|(index, it)| futures::FutureExt::map(dry_run(&hub, it), move |it| (index, it))),
        );
        let results: Vec<_> = futures::stream::iter(runs)
            .buffered(CONCURRENT_DRY_RUNS)
            .collect()
            .await;
        for (index, result) in results {
            match result {
                Err(error) if is_transient(&error) => return Err(error),
                Err(error) => checked.0[index] = Err(Chain(&error).to_string()),
                Ok(()) => {}
            }
        }
        Ok(checked)
    }

    /// Returns the variants that have an object which the hub refuses, each with the reason.
    ///
    /// # Errors
    /// If the hub does not respond.
    pub async fn refused_variants(&self, directory: &Directory) -> Result<BTreeMap<String, String>, Error> {
        let Some(all) = &directory.per_cluster else {
            return Ok(BTreeMap::new());
        };
        let checked = self.check(all, self.place(directory).await?, usize::MAX).await?;
        Ok(all
            .iter()
            .filter_map(|(name, it)| Some((name.clone(), checked.objects(it.as_ref().ok()?).err()?)))
            .collect())
    }

    /// Returns one template for each object of any directory, and the list of what each directory has.
    async fn unite(
        &self,
        directory: &Directory,
        all: &BTreeMap<String, Result<Members, String>>,
        objects: Vec<Value>,
    ) -> Result<(Vec<Value>, Directories), Error> {
        let checked = self.check(all, objects, all.values().flatten().count()).await?;
        let skipped = self.resolve(directory.skipped.clone()).await?;
        let (mut union, mut ordered, mut results) = (Union::default(), Vec::from_iter(all), BTreeMap::new());
        let is_selected = |name: &String| {
            directory.selected.contains(name) || all[name].as_ref().is_ok_and(|it| !it.clusters.is_empty())
        };
        ordered.sort_by_key(|it| !is_selected(it.0));

        for (path, members) in ordered {
            let result = members.clone().and_then(|it| {
                match (
                    checked
                        .objects(&it)
                        .and_then(|all| union.add(variants::directory(path), all)),
                    &it.hold,
                ) {
                    (Err(_), Some(_)) => Ok(Members {
                        hold: it.hold,
                        ..Members::default()
                    }),
                    (result, _) => result.map(|()| it),
                }
            });
            results.insert(path, result);
        }
        let fatal = results
            .iter()
            .filter(|it| is_selected(it.0) || union.settings.is_none());
        let mut failed =
            Vec::from_iter(fatal.filter_map(|(path, it)| Some((path.as_str(), it.as_ref().err()?.as_str()))));
        if !failed.is_empty() {
            failed.sort_by_key(|it| !directory.selected.contains(it.0));
            // No apply follows, which would check the objects that all directories have.
            let checked = self.check(all, self.place(directory).await?, usize::MAX).await?;
            return Err(checked.refusals(directory, &failed));
        }
        let path = Source::view(self.source)
            .spec()
            .path()
            .unwrap_or_default()
            .to_owned();
        let (mut directories, mut positions) = (
            Directories {
                path,
                parameters: directory.parameters.clone(),
                ..Directories::default()
            },
            BTreeMap::new(),
        );
        for (path, result) in results {
            let (members, error) = result.map_or_else(|it| (Members::default(), Some(it)), |it| (it, None));
            let mut listing = Listing {
                fails_wave: members.hold.as_ref().is_some_and(|it| it.fails_wave),
                error: error.or(members.hold.map(|it| it.message)),
                clusters: members.clusters,
                cluster_ids: members.cluster_ids,
                terms: directories.add_terms(members.terms),
                ..Listing::default()
            };
            let own = members
                .objects
                .iter()
                .filter_map(|it| Some((*it, &checked.0[*it].as_ref().ok()?.object)));
            for (index, object) in own.filter(|it| !is_setting(it.1)) {
                let (_, template, differs) = union.templates[&Feed::from_object(object).identity_text()];
                // What a cluster gets must not depend on whether another directory differs.
                listing.objects.push(*positions.entry(index).or_insert_with(|| {
                    let (feed, content) = (
                        Feed::from_object(template),
                        (differs || releases::is_translated(object) || !Feed::from_object(object).is_chart())
                            .then(|| as_template(object)),
                    );
                    let content = content.map(|mut it| {
                        if Source::view(self.source).root().is_some() {
                            meta::ensure_annotations(&mut it).remove(SKIP_VALIDATING);
                        }
                        it
                    });
                    directories.objects.push(Object { feed, content });
                    directories.objects.len() - 1
                }));
            }
            let marked = members.skipped.iter().filter_map(|it| skipped[*it].as_ref().ok());
            listing
                .skipped
                .extend(marked.map(|it| Feed::from_object(&it.object)));
            directories.directories.insert(path.clone(), listing);
        }
        let mut templates = Vec::from_iter(union.templates.into_values());
        templates.sort_by_key(|it| it.0);
        Ok((
            templates
                .into_iter()
                .map(|it| stored(it.1, &directories.objects))
                .collect(),
            directories,
        ))
    }

    /// Returns a revision's objects. A kustomization's `namespace` and the Source's default are meant for the members, so
    /// Overrides and the Rollout move to the Source's namespace, and so does a HelmChart whose own is not on the hub.
    pub(super) async fn place(&self, directory: &Directory) -> Result<Vec<Value>, Error> {
        let (mut objects, mut missing) = (directory.objects.clone(), BTreeMap::new());
        if objects.iter().any(|it| !generated::marks(it).is_empty()) {
            let stored = self.directories().await?.objects;
            generated::restore(&mut objects, stored.iter().filter_map(|it| it.content.as_ref()));
        }
        let source = Source::view(self.source).spec();
        for object in &mut objects {
            if self.is_left_to_members(object) {
                meta::set_annotation(object, SKIP_VALIDATING, "true");
            }
            let written = Some(meta::namespace(object)).filter(|it| !it.is_empty());
            let namespace = written
                .or(source.default_namespace())
                .unwrap_or(&self.name.namespace)
                .to_owned();
            let is_chart = Feed::from_object(object).is_chart() && namespace != self.name.namespace;
            if is_chart && !missing.contains_key(&namespace) {
                missing.insert(namespace.clone(), self.is_missing(object).await?);
            }
            if is_chart && missing[&namespace] || meta::gvk(object).group == fleet_api::sources::SOURCES.group
            {
                meta::set_text(object, "namespace", &self.name.namespace);
            }
        }
        Ok(objects)
    }

    /// Returns whether a HelmChart's namespace is not on the hub. A dry run tells, without a permission for Namespaces.
    async fn is_missing(&self, chart: &Value) -> Result<bool, Error> {
        let resolved = self.resolve(vec![chart.clone()]).await?;
        let Some(desired) = resolved.into_iter().flatten().next() else {
            return Ok(false);
        };
        let live = desired.live(&self.hub).await?;
        match apply_client_side(&self.hub, &desired, live.as_ref(), DryRunMode::Server).await {
            Err(error) if is_transient(&error) => Err(error),
            result => {
                Ok(result.is_err_and(|it| it.request_error().is_some_and(k8s_client::Error::is_not_found)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_may_differ_only_in_their_labels() {
        let rollout = |metadata: Value, count: u8| json!({"metadata": metadata, "spec": {"count": count}});
        let base = rollout(json!({}), 1);
        for (own, expected) in [
            (Some(rollout(json!({"labels": {"env": "staging"}}), 1)), None),
            (
                Some(rollout(json!({}), 2)),
                Some("differs from that of prod in /spec/count"),
            ),
            (
                Some(rollout(json!({"annotations": {"a": "b"}}), 1)),
                Some("differs from that of prod in /metadata/annotations"),
            ),
            (None, Some("is missing, but is in prod")),
        ] {
            assert_eq!(
                setting_difference(own.as_ref(), Some(&base), "prod").as_deref(),
                expected
            );
        }
        assert_eq!(
            setting_difference(Some(&base), None, "prod").as_deref(),
            Some("is missing in prod")
        );
    }
}
