//! Makes the build of one application from its variants. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use adoption::{Fingerprint, Object, Part};
use application::source::{Directory, Members};
use distribution::directories::{Directories, Hold};
use fleet_api::chart_archive;
use fleet_api::feed::Feed;
use fleet_api::rollouts::ROLLOUTS;
use fleet_api::sources::{Definition, Source};
use serde_json::{Value, json};

use super::Expansion;
use super::applications::{Applications, Presence, add_new};
use super::record::{self, entries, resolve};
use super::{exclusions, releases};
use crate::Build;
use crate::fetch::commits::literal_path;
use crate::fetch::tree::Tree;
use crate::plan::BuildSummary;

/// Objects, each once.
#[derive(Default)]
struct Distinct {
    objects: Vec<Value>,
    indexes: BTreeMap<Fingerprint, usize>,
}

impl Distinct {
    fn add(&mut self, object: &Object) -> usize {
        *self.indexes.entry(object.fingerprint).or_insert_with(|| {
            self.objects.push(Value::clone(object));
            self.objects.len() - 1
        })
    }
}

/// Returns what a stored directory has delivered. It may have been renamed or held.
fn delivered<'a>(stored: &'a Directories, directory: &str) -> BTreeSet<&'a Feed> {
    let own = stored.directories.get(directory).filter(|it| it.is_known());
    let listings = own
        .into_iter()
        .chain(stored.directories.values().filter(|_| own.is_none()));
    let feeds = listings.flat_map(|it| {
        it.objects
            .iter()
            .filter_map(|it| Some(&stored.objects.get(*it)?.feed))
            .chain(&it.skipped)
    });
    feeds.collect()
}

fn failure(message: String) -> Hold {
    Hold {
        message,
        fails_wave: true,
    }
}

fn stand_in(feed: &Feed) -> Object {
    json!({"apiVersion": feed.api_version, "kind": feed.kind, "metadata": {"namespace": feed.namespace, "name": feed.name}}).into()
}

/// Gives a held directory what it has had, so that the commit which ends the hold finds what it drops, keeps and has released.
fn keep_stored(
    members: &mut Members,
    stored: &Directories,
    directory: &str,
    all: &mut Directory,
    [objects, skipped]: [&mut Distinct; 2],
) {
    let Some(listing) = stored.directories.get(directory) else {
        return;
    };
    let own = listing
        .objects
        .iter()
        .filter_map(|it| stored.objects.get(*it)?.content.as_ref());
    for object in own {
        let archive = chart_archive::archive_of(object).and_then(|it| stored.archives.get_key_value(&it));
        all.archives
            .extend(archive.map(|it| (it.0.clone(), it.1.clone())));
        members.objects.push(objects.add(&object.clone().into()));
    }
    members.skipped = listing
        .skipped
        .iter()
        .map(|it| skipped.add(&stand_in(it)))
        .collect();
    members.terms = stored.terms_of(directory).cloned().unwrap_or_default();
}

/// Returns whether the objects of a definition that a directory no longer has stay in its clusters.
fn is_orphaned(name: &str, definition: &Definition, directory: &str, expansion: &Expansion) -> bool {
    let Some(tree) = expansion.parents(directory) else {
        return false;
    };
    let applies = |entry| match record::application(entry, directory).zip(expansion.instance(directory)) {
        Some((key, instance)) => instance.definitions.contains_key(&key),
        None => entry == name || !tree.contains_key(entry),
    };
    entries(&definition.orphaned_by, directory).any(applies)
        || definition
            .ancestors
            .iter()
            .find_map(|it| tree.get(it))
            .is_some_and(|it| it.content.terms.keeps)
}

impl Applications {
    /// Returns the distinct parts of an application in its clusters' directories.
    pub(crate) fn parts<'a>(&'a self, name: &'a str) -> Vec<&'a Part> {
        let (selected, mut seen) = (&self.planned[name].directories, BTreeSet::new());
        let all = self
            .variants(name)
            .filter(|it| selected.contains(it.0) && !it.1.is_excluded)
            .flat_map(|it| &it.1.content.parts);
        all.filter(|it| seen.insert(Arc::as_ptr(it)))
            .map(|it| &**it)
            .collect()
    }

    /// Returns a fingerprint that changes with an application, even while it is held or suspended.
    pub(crate) fn inputs(&self, name: &str, tree: &Tree) -> Fingerprint {
        let planned = &self.planned[name];
        let stopped = self
            .variants(name)
            .filter(|_| !planned.problems().is_empty() || planned.is_stopped());
        let inputs = Vec::from_iter(stopped.map(|(_, it)| {
            let path = it.path().filter(|_| !it.is_built()).map(literal_path);
            let files = Vec::from_iter(
                path.iter()
                    .flat_map(|it| tree.digests_below(it))
                    .map(|it| (it.0.to_string_lossy(), it.1)),
            );
            (
                it.definition.fingerprint,
                it.content.fingerprint,
                Fingerprint::of(&files),
            )
        }));
        Fingerprint::of(&(planned.digest.to_string(), inputs))
    }

    pub(crate) fn summary(&self, name: &str) -> BuildSummary {
        let parts = self.parts(name);
        let builds = || parts.iter().flat_map(|it| &it.built);
        let warnings = parts
            .iter()
            .flat_map(|it| &it.warnings)
            .chain(builds().flat_map(|it| &it.warnings));
        let excluded = self
            .variants(name)
            .filter(|it| it.1.is_excluded && self.planned[name].directories.contains(it.0));
        let excluded = excluded.map(|(directory, it)| {
            format!("{} is excluded in {directory}", Feed::from_object(&it.definition))
        });
        BuildSummary {
            digest: self.planned[name].digest.to_string(),
            warnings: Vec::from_iter(excluded.chain(BTreeSet::from_iter(warnings.cloned()))),
            remotes: Vec::from_iter(BTreeSet::from_iter(builds().flat_map(|it| &it.remotes).cloned())),
        }
    }

    fn rollout(&self, name: &str) -> Option<Object> {
        let (planned, mut gates) = (&self.planned[name], BTreeMap::new());
        for cluster in &planned.directories {
            for gate in self.gates(cluster, name, &planned.definition.ancestors) {
                let all = &mut gates
                    .entry(Fingerprint::of(gate))
                    .or_insert_with(|| gate.clone())
                    .clusters;
                if all.last() != Some(cluster) {
                    all.push(cluster.clone());
                }
            }
        }
        // Gates alone ask for no rollback.
        let implied = (!gates.is_empty()).then(|| json!({"onFailure": "Pause"}));
        let mut spec = Some(Source::view(&self.root).spec().rollout().clone())
            .filter(Value::is_object)
            .or(implied)?;
        if !gates.is_empty() {
            spec["clusterGates"] = json!(Vec::from_iter(gates.values()));
        }
        spec["subscription"] = json!(name);
        let metadata =
            json!({"name": name, "labels": {fleet_api::roots::ROOT: machinery::meta::name(&self.root)}});
        Some(json!({"apiVersion": ROLLOUTS.api_version(), "kind": ROLLOUTS.kind, "metadata": metadata, "spec": spec}).into())
    }

    /// Returns an object that a stored directory delivers, and that no application has there now.
    fn unwanted<'a>(&self, stored: &'a Directories, directory: &str) -> Option<&'a Feed> {
        let tree = self.expansion.directories.get(directory)?.as_ref().ok()?;
        let wanted = tree
            .values()
            .flat_map(|it| &it.content.parts)
            .flat_map(|it| &it.objects);
        let wanted = BTreeSet::from_iter(wanted.map(|it| Feed::from_object(it).identity_text()));
        let own = stored
            .directories
            .get(directory)?
            .objects
            .iter()
            .filter_map(|it| stored.objects.get(*it));
        let is_hook = |it: &Value| machinery::meta::annotation(it, fleet_api::argocd::HOOK).is_some();
        own.filter(|it| {
            it.content
                .as_ref()
                .is_some_and(|it| !is_hook(it) && !fleet_api::data::is_marked(it))
        })
        .map(|it| &it.feed)
        .find(|it| !wanted.contains(&it.identity_text()))
    }

    /// Adds the objects of one directory to `members`. `earlier` starts with what the hub has of the application.
    fn fill(
        &self,
        name: &str,
        directory: &str,
        earlier: &[&Directories],
        members: &mut Members,
        all: &mut Directory,
        [objects, skipped]: [&mut Distinct; 2],
    ) -> Result<(), Hold> {
        let (definition, stored) = (&self.planned[name].definition, earlier[0]);

        let (is_kept, release_hold) = match self.presence(directory, name, &definition.ancestors) {
            Presence::Unknown(reason) => return Err(failure(reason.to_string())),
            // An application that is excluded in all its clusters applies nothing. In some of them, it releases its objects.
            Presence::Excluded => (true, None),
            Presence::Absent => (is_orphaned(name, definition, directory, &self.expansion), None),
            Presence::Defined(application) => {
                if let Some(suspended) = &application.suspended_by {
                    return Err(format!("{suspended} is suspended").into());
                } else if let Some(hold) = application.holds.first() {
                    return Err(failure(hold.to_string()));
                } else if application.refuses_to_empty
                    && let Some(feed) = self.unwanted(stored, directory)
                {
                    return Err(failure(format!(
                        "it has no objects, so {feed} would be pruned with all others; if that is intended, set spec.syncPolicy.automated.allowEmpty"
                    )));
                }
                for part in &application.content.parts {
                    for object in &part.objects {
                        let released = releases::released(object, earlier, directory, all);
                        members
                            .objects
                            .push(objects.add(released.as_ref().unwrap_or(object)));
                    }
                    members
                        .skipped
                        .extend(part.skipped.iter().map(|it| skipped.add(it)));
                    all.archives
                        .extend(part.built.iter().flat_map(|it| it.archives.clone()));
                }
                members.terms = application.content.terms.clone();
                (members.terms.keeps, application.release_holds.first())
            }
        };
        let own = || members.objects.iter().map(|it| &objects.objects[*it]);
        let kept = Vec::from_iter(entries(&definition.kept, directory));
        let was_kept = stored.terms_of(directory).is_some_and(|it| it.keeps);
        let excluded = exclusions::charts(&self.root, stored);
        if is_kept || was_kept || !kept.is_empty() || !excluded.is_empty() {
            // The commit that removes an object may be the first that keeps it.
            let own = BTreeSet::from_iter(own().map(|it| Feed::from_object(it).identity_text()));
            let before = delivered(stored, directory);
            let kept = resolve(&kept, &before);
            for feed in before.into_iter().filter(|it| !own.contains(&it.identity_text())) {
                if is_kept || kept.contains(feed) || excluded.contains(feed) {
                    members.skipped.push(skipped.add(&stand_in(feed)));
                } else if was_kept && !stored.directories[directory].skipped.contains(feed) {
                    let warning =
                        format!("{feed} is not deleted, because pruning was off when it was last delivered");
                    add_new(&mut all.warnings, &[warning]);
                }
            }
        }
        let own = own().chain(members.skipped.iter().map(|it| &skipped.objects[*it]));
        release_hold.map_or(Ok(()), |it| {
            releases::check_drops(it, own, stored, directory).map_err(failure)
        })
    }

    /// Returns what a planned application applies. `stored` is what the hub has of it, and `given` of its [givers](Self::givers).
    pub fn build(&self, name: &str, stored: &Directories, given: &[Directories]) -> Build {
        self.build_without(name, stored, given, &BTreeMap::new())
    }

    /// Like [`Self::build`], and holds the variants that are `refused`, each with the reason.
    pub(crate) fn build_without(
        &self,
        name: &str,
        stored: &Directories,
        given: &[Directories],
        refused: &BTreeMap<String, String>,
    ) -> Build {
        let earlier = Vec::from_iter([stored].into_iter().chain(given));
        let (planned, rollout) = (&self.planned[name], self.rollout(name));
        let (mut objects, mut skipped, mut results) =
            (Distinct::default(), Distinct::default(), BTreeMap::new());
        let mut all = Directory {
            warnings: self.summary(name).warnings,
            input_digest: Some(if refused.is_empty() {
                planned.digest.clone()
            } else {
                planned.partial_digest()
            }),
            ..Directory::default()
        };
        for directory in self.expansion.directories.keys() {
            let mut members = Members {
                objects: Vec::from_iter(rollout.as_ref().map(|it| objects.add(it))),
                cluster_ids: self
                    .expansion
                    .clusters
                    .get(directory)
                    .cloned()
                    .unwrap_or_default(),
                ..Members::default()
            };
            let mut filled = members.clone();
            let result = match refused.get(directory) {
                Some(reason) => Err(failure(reason.clone())),
                None => self.fill(
                    name,
                    directory,
                    &earlier,
                    &mut filled,
                    &mut all,
                    [&mut objects, &mut skipped],
                ),
            };
            match result {
                Ok(()) => {
                    all.selected.extend(planned.directories.get(directory).cloned());
                    members = filled;
                }
                Err(hold) => {
                    keep_stored(
                        &mut members,
                        stored,
                        directory,
                        &mut all,
                        [&mut objects, &mut skipped],
                    );
                    members.hold = Some(hold);
                }
            }
            results.insert(directory.clone(), Ok(members));
        }
        (all.objects, all.skipped, all.per_cluster) = (objects.objects, skipped.objects, Some(results));
        let top = self
            .variants(name)
            .filter_map(|it| it.1.position.split_once(": line"))
            .map(|it| it.0.into());
        let files = self
            .parts(name)
            .into_iter()
            .flat_map(|it| &it.built)
            .flat_map(|it| it.files.clone());
        Build::from_parts(all, self.expansion.repo.clone(), files.chain(top).collect())
    }
}
