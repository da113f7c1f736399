//! The invariants of Sources: when one is Ready, each of its clusters has exactly what a fresh build of its commit gives.
//!
//! | when | what is exempt |
//! |---|---|
//! | a write makes a Source Ready, or keeps it so at another commit | a cluster that was relabelled or [bound late](is_bound_late) and a Source that was undone in this round, since the status may have been in flight; the objects of [`may_stay`] |
//! | the faults are over, and nothing is repaired yet | the objects of [`may_stay`] |
//! | a round has converged | claims with a deadline, if data is retained |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::apps::Description;
use fleet_api::kstatus::Health;
use fleet_api::labels::SUBSCRIPTION_NAME;
use fleet_api::reasons::READY;
use fleet_api::sources::Source;
use machinery::json::text;
use machinery::{conditions, meta};
use serde_json::Value;
use storage_api::Key;

use super::flux::app_of;
use super::layout::{App, Flaw, Layout, ROOT};
use super::server::Commit;
use crate::fixtures::NAMESPACE;
use crate::going_back::checks::RETAINED_UNTIL;
use crate::helm::VERSION;
use crate::world::{CLAIMS, Change, HUB, SECRETS, SOURCES, SUBSCRIPTIONS, World, deployment, owner};

/// What users have done since the fleet last converged.
#[derive(Debug, Default)]
pub(crate) struct Round {
    /// In virtual milliseconds.
    began: u64,
    /// The commits that the branch has pointed at, oldest first.
    pub(super) commits: Vec<Arc<Commit>>,
    /// The labels that each cluster has had, oldest first.
    pub(super) sides: BTreeMap<String, Vec<&'static str>>,
    pub(super) undone: BTreeSet<String>,
    /// The Sources that were given a new `spec.path` before the commit that has it.
    pub(super) repointed: BTreeSet<String>,
    /// The Sources that were synced by force, or deleted while another was waiting. They hand nothing over.
    pub(super) forced: BTreeSet<String>,
}

impl Round {
    pub(crate) fn has_begun(&self) -> bool {
        !self.commits.is_empty()
    }

    pub(super) fn current_sides(&self) -> impl Iterator<Item = (&str, &'static str)> {
        self.sides
            .iter()
            .filter_map(|(cluster, sides)| Some((&**cluster, *sides.last()?)))
    }

    pub(super) fn next(&self, began: u64) -> Self {
        Self {
            began,
            commits: Vec::from_iter(self.commits.last().cloned()),
            sides: self
                .current_sides()
                .map(|(cluster, side)| (cluster.to_owned(), vec![side]))
                .collect(),
            ..Self::default()
        }
    }

    /// Returns the objects of a cluster and their Sources, for each pair of a commit and a label.
    fn owners(&self, cluster: &str) -> Vec<BTreeMap<Key, &str>> {
        let sides = &self.sides[cluster];
        self.commits
            .iter()
            .flat_map(|it| sides.iter().map(|side| it.layout.owners(side)))
            .collect()
    }

    /// Returns whether the commits differ in any Source but this one, or in its definition, after which it waits for the others to
    /// read the commit.
    fn changes_other(&self, source: &str) -> bool {
        let others = |commit: &Commit| {
            let Layout {
                mut apps, mut items, ..
            } = commit.layout.clone();
            let defined = apps.remove(source);
            items.retain(|_, it| it.source != source);
            (apps, items, defined.map(|it| App { version: 0, ..it }))
        };
        self.commits.windows(2).any(|it| others(&it[0]) != others(&it[1]))
    }

    /// Returns whether a Source can build every commit that has it, with any `spec.path` that it has had.
    fn always_builds(&self, source: &str) -> bool {
        let apps = Vec::from_iter(self.commits.iter().filter_map(|it| it.layout.apps.get(source)));
        !self.repointed.contains(source)
            && apps
                .iter()
                .all(|it| it.flaw != Some(Flaw::Syntax) && it.directory == apps[0].directory)
    }

    /// Returns the objects that must keep their UIDs: those that every commit gives their cluster, through any Source.
    /// An undo, and a move to a Source that does not build, protect only data.
    pub(super) fn protected(&self) -> BTreeSet<(String, Key)> {
        let mut protected = BTreeSet::new();
        for cluster in self.sides.keys() {
            let all = self.owners(cluster);
            for key in all[0]
                .keys()
                .filter(|key| all.iter().all(|it| it.contains_key(key)))
            {
                let sources = BTreeSet::from_iter(all.iter().map(|it| it[key]));
                let (has_moved, is_data) = (sources.len() > 1, key.resource.as_str() == CLAIMS);
                let may_lose = |source: &str| {
                    has_moved && self.forced.contains(source)
                        || !is_data
                            && (self.undone.contains(source) || has_moved && !self.always_builds(source))
                };
                if !sources.into_iter().any(may_lose) {
                    protected.insert((cluster.clone(), key.clone()));
                }
            }
        }
        protected
    }
}

/// Returns whether a Source may have no chart for the cluster of a Description of charts. Its Base does not tell, because that
/// lists the charts of all directories, and not those of the version that a Rollout assigns.
pub(crate) fn is_unused_for_charts(world: &World, description: &Value) -> bool {
    let (round, source) = (
        &world.git,
        app_of(meta::label(description, SUBSCRIPTION_NAME).unwrap_or_default()),
    );
    let lacks_charts = |commit: &Arc<Commit>| {
        let sides = &round.sides[&world.cluster_names[meta::namespace(description)]];
        sides.iter().any(|side| !commit.layout.has_chart(source, side))
    };
    Description::view(description).is_helm()
        && (round.undone.contains(source) || round.commits.iter().any(lacks_charts))
}

/// Returns whether a commit of this round lacks the definition of a Subscription, or of a Description for its cluster.
pub(crate) fn has_left_root(world: &World, object: &Value) -> bool {
    let source = app_of(meta::label(object, SUBSCRIPTION_NAME).unwrap_or(meta::name(object)));
    let is_absent = |app: &App| {
        let cluster = world.cluster_names.get(meta::namespace(object));
        cluster.is_some_and(|it| {
            world.git.undone.contains(source) || world.git.sides[it].iter().any(|side| !app.selects(side))
        })
    };
    source != ROOT
        && world
            .git
            .commits
            .iter()
            .any(|it| it.layout.format.is_some() && it.layout.apps.get(source).is_none_or(is_absent))
}

pub(super) fn commit_of(source: &Value) -> &str {
    Source::view(source).status().revision().id()
}

fn ready_at(source: &Value) -> Option<&str> {
    let is_current = Source::view(source).status().observed_generation() == Some(meta::generation(source));
    (is_current && Health::of(source) == Health::Ready && !meta::is_deleting(source))
        .then(|| commit_of(source))
}

/// Describes a Source's status.
pub(crate) fn describe(source: &Value) -> String {
    let ready = conditions::condition(source, READY).unwrap_or_default();
    let [status, reason, message] = ["status", "reason", "message"].map(|it| text(&ready[it]));
    format!(
        "Source {} at {:.8}: Ready={status} {reason}: {message}",
        meta::name(source),
        commit_of(source)
    )
}

/// Returns the objects that came to a cluster from Git. Helm's record of a release has the key of its Deployment.
fn delivered<'a>(world: &'a World, cluster: &'a str) -> impl Iterator<Item = (Key, &'a Value)> {
    let all = world
        .objects_in(cluster)
        .filter(|(key, it)| key.namespace == NAMESPACE && meta::label(it, VERSION).is_some());
    all.map(|(key, it)| match meta::label(it, "name") {
        Some(release) if key.resource.as_str() == SECRETS => (deployment(NAMESPACE, release), it),
        Some(_) | None => (key.clone(), it),
    })
}

fn is_retained(layout: &Layout, key: &Key, object: &Value) -> bool {
    layout.retains_data
        && key.resource.as_str() == CLAIMS
        && meta::annotation(object, RETAINED_UNTIL).is_some()
}

/// Returns whether a Source may be Ready while it still owns an object that its commit lacks: the object is terminating,
/// is retained, or waits for another Source that this round has changed. A Rollout deletes data only after it is complete.
/// What is removed with a claim waits for the charts of other Sources.
fn may_stay(
    round: &Round,
    layout: &Layout,
    (source, cluster): (&str, &str),
    key: &Key,
    object: &Value,
) -> bool {
    let is_data = key.resource.as_str() == CLAIMS || meta::label(object, "owner") == Some("helm");
    let (owners, sides) = (round.owners(cluster), &round.sides[cluster]);
    let is_dropped = |key| owners.iter().any(|it| it.get(key) != Some(&source));
    let drops_claim = owners
        .iter()
        .flatten()
        .any(|(key, owner)| *owner == source && key.resource.as_str() == CLAIMS && is_dropped(key));
    let has_other_chart = round.commits.iter().any(|commit| {
        let mut others = commit.layout.apps.keys().filter(|it| **it != source);
        others.any(|other| sides.iter().any(|side| commit.layout.has_chart(other, side)))
    });
    meta::is_deleting(object)
        || drops_claim && has_other_chart
        || is_retained(layout, key, object)
        || is_data && layout.has_rollout(source)
        || sides.len() > 1
        || round.changes_other(source)
}

/// Returns how a cluster differs from a fresh build of a Source.
fn difference(world: &World, layout: &Layout, source: &str, (cluster, side): (&str, &str)) -> Option<String> {
    let built = layout.objects(source, side);
    let content = |it: &Value| format!("{} {}", meta::label(it, VERSION).unwrap_or_default(), it["data"]);
    for (key, expected) in &built {
        let (found, expected) = (
            world
                .get(cluster, key)
                .filter(|it| !meta::is_deleting(it))
                .map(content),
            content(expected),
        );
        if found.as_ref() != Some(&expected) {
            return Some(format!(
                "{key} of {cluster} is {}, and a fresh build gives {expected}",
                found.as_deref().unwrap_or("missing")
            ));
        }
    }
    let source_of = |it| meta::label(world.description(owner(it)?)?, SUBSCRIPTION_NAME).map(app_of);
    let mut own = delivered(world, cluster)
        .filter(|it| source_of(it.1) == Some(source) && meta::label(it.1, "status") != Some("superseded"));
    let (key, _) = own.find(|(key, it)| {
        !built.contains_key(key) && !may_stay(&world.git, layout, (source, cluster), key, it)
    })?;
    Some(format!("{cluster} has {key}, which a fresh build lacks"))
}

/// Returns why a Source that is Ready should not be.
fn wrongly_ready(world: &World, source: &Value, is_checked: impl Fn(&str) -> bool) -> Option<String> {
    let (name, id) = (app_of(meta::name(source)), ready_at(source)?);
    let layout = world
        .git
        .commits
        .iter()
        .find(|it| it.id == id)
        .map(|it| &it.layout);
    let problem = match layout.map(|it| (it, it.apps.get(name))) {
        None => "the branch has left that commit before this round".to_owned(),
        Some((layout, Some(app))) => {
            let mut clusters = world
                .git
                .current_sides()
                .filter(|it| app.selects(it.1) && is_checked(it.0));
            clusters.find_map(|it| difference(world, layout, name, it))?
        }
        Some(_) if name == ROOT => return None,
        // It has delivered its empty revision, and is about to be deleted.
        Some((layout, None)) if layout.format.is_some() => world
            .git
            .current_sides()
            .filter(|it| is_checked(it.0))
            .find_map(|it| difference(world, layout, name, it))?,
        Some(_) => "that commit lacks its directory".to_owned(),
    };
    Some(format!("Source {name} is Ready at {id:.8}, but {problem}"))
}

/// Returns whether a cluster is not bound yet, or was bound in this round after another. One that is not ready gets no new
/// Subscription.
fn is_bound_late(world: &World, source: &str, cluster: &str) -> bool {
    let uid = world
        .all(HUB, SUBSCRIPTIONS)
        .find(|it| it.0.name == source)
        .map(|it| meta::uid(it.1));
    let bindings = world
        .bound
        .iter()
        .filter(|((subscription, _), _)| Some(&**subscription) == uid);
    let since = BTreeMap::from_iter(
        bindings.map(|((_, namespace), it)| (&*world.cluster_names[namespace], it.last_unbound_at)),
    );
    since.values().min().is_some_and(|first| {
        since
            .get(cluster)
            .is_none_or(|it| *it > world.git.began.max(*first))
    })
}

/// A Source reports Ready only when each of its clusters has what a fresh build of its commit gives.
pub(crate) fn is_ready_only_with_its_commit(world: &World, change: &Change<'_>) -> Option<String> {
    let source = change.new.filter(|_| change.key.resource.as_str() == SOURCES)?;
    if ready_at(source) == change.old.and_then(ready_at)
        || world.git.undone.contains(app_of(meta::name(source)))
    {
        return None;
    }
    wrongly_ready(world, source, |cluster| {
        world.git.sides[cluster].len() == 1 && !is_bound_late(world, meta::name(source), cluster)
    })
}

/// Returns the Sources that are Ready and should not be.
pub(super) fn all_wrongly_ready(world: &World) -> Vec<String> {
    world
        .all(HUB, SOURCES)
        .filter_map(|it| wrongly_ready(world, it.1, |_| true))
        .collect()
}

/// Returns how the fleet differs from a commit: all of its Sources are Ready with it, and nothing else exists.
pub(super) fn unmet(world: &World, head: &Commit) -> Vec<String> {
    let (layout, sources) = (&head.layout, || world.all(HUB, SOURCES).map(|it| it.1));
    let mut unmet = Vec::from_iter(
        sources()
            .filter(|it| ready_at(it) != Some(&head.id))
            .map(describe),
    );
    if !unmet.is_empty() {
        return unmet;
    }
    for resource in [SOURCES, SUBSCRIPTIONS] {
        let names = Vec::from_iter(
            world
                .all(HUB, resource)
                .map(|it| app_of(meta::name(it.1)))
                .filter(|it| *it != ROOT),
        );
        unmet.extend((!layout.apps.keys().eq(&names)).then(|| format!("the {resource} are {names:?}")));
    }
    unmet.extend(all_wrongly_ready(world));
    for (cluster, side) in world.git.current_sides() {
        let owners = layout.owners(side);
        let wrong = delivered(world, cluster)
            .filter(|(key, it)| owners.contains_key(key) == is_retained(layout, key, it));
        unmet.extend(
            wrong.map(|it| format!("{} is left in {cluster}, or is wanted and has a deadline", it.0)),
        );
    }
    unmet
}
