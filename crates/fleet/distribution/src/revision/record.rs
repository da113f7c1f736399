//! Plans how the controllers record a revision.
//!
//! Writes are ordered: the pieces, then the record that names them, then the deletion of old records, and last the
//! Subscription's annotations. A plan can be interrupted after any of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::apps::{Manifest, SUBSCRIPTIONS};
use fleet_api::kubernetes::SECRETS;
use fleet_api::labels;
use fleet_api::resolver::Resolver;
use fleet_api::revisions::{self, Origin, REVISIONS, RevisionSpec};
use fleet_api::run::When;
use jiff::Timestamp;
use machinery::meta;
use serde_json::{Value, json};

use super::version::{self, Index, Version};
use super::{Content, Entry, MAX_REVISIONS, Secrets, Snapshot, changes, pin, standalone};
use crate::action::Action;
use crate::feed::Feed;

/// The value of the label [`labels::REVISION`] on the pieces that only a content has.
const PIECE_KIND: &str = "content";

/// The inputs of [`plan`].
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub subscription: &'a Value,
    /// It may lack the standalone Secrets if [`is_recorded`].
    pub history: &'a [Entry],
    pub current: &'a Snapshot,
    /// The origin that the Subscription's request names.
    pub origin: Option<&'a Origin>,
    /// Returns the user who wrote the spec of a template or override.
    pub writer: &'a dyn Fn(&Feed) -> Option<String>,
    /// The versions that its Rollout refers to, oldest first, or `None` if it has no Rollout.
    pub rollout_versions: Option<&'a [String]>,
    pub secrets: Secrets<'a>,
    pub reserved_namespace: &'a str,
    pub now: Timestamp,
}

/// The writes that record a revision.
#[derive(Debug, Default)]
pub struct Recording {
    /// The pieces to create first, in any order.
    pub secrets: Vec<Value>,
    /// The SubscriptionRevisions to create next.
    pub records: Vec<Value>,
    pub actions: Vec<Action>,
}

/// Whether the controllers keep a Subscription's history. `templates` are its Manifests and HelmCharts.
pub fn has_history<'a>(
    subscription: &Value,
    has_rollout: bool,
    mut templates: impl Iterator<Item = &'a Value>,
) -> bool {
    let scope = labels::scope(&meta::namespaced_name(subscription));
    has_rollout
        || Resolver::new(subscription).is_application()
        || revisions::Name::current(subscription).is_some()
        || templates.any(|it| {
            meta::label(it, &scope) == Some(labels::SCOPE_WRITTEN)
                || When::of(Manifest::view(it).template()).is_some()
        })
}

/// Whether the newest record has exactly these hashes.
pub fn is_recorded(subscription: &Value, history: &[Entry], current: &Snapshot) -> bool {
    history.last().is_some_and(|newest| {
        current.version.as_ref().map(Version::name) == newest.spec.version.as_deref()
            && current.content.pieces(subscription, current.version.as_ref()).0 == newest.spec.content
    })
}

/// Records the current content, unless it is the newest revision, and answers the Subscription's request.
pub fn plan(view: &View<'_>) -> Recording {
    let mut planner = Planner {
        view,
        history: view
            .history
            .iter()
            .map(|it| (it.spec.number, it.clone()))
            .collect(),
        loaded: BTreeMap::new(),
        stored: BTreeSet::new(),
        recording: Recording::default(),
    };
    let is_first = view.history.iter().all(Entry::is_standalone);
    let inherited = is_first.then(|| planner.import_versions()).flatten();
    let newest = planner.record_current(inherited);
    let number = newest.number.to_string();
    let mut recording = planner.recording;
    let current = [
        (revisions::CURRENT, Some(&*number)),
        (revisions::CURRENT_COMMIT, newest.commit.as_deref()),
    ];
    // The annotation still names an older revision if an earlier plan was interrupted after it created the record.
    let was_interrupted =
        revisions::Name::current(view.subscription).is_some_and(|it| it.number != newest.number);
    if !is_first && (was_interrupted || !recording.records.is_empty()) {
        recording.actions.extend(expired(view, &planner.history));
    }
    recording.actions.extend(answer(view.subscription, &current));
    recording
}

/// Returns the patch that removes a Subscription's request without a revision.
pub fn decline(subscription: &Value) -> Option<Action> {
    answer(subscription, &[])
}

/// Returns the patch that removes a Subscription's request and sets these annotations.
fn answer(subscription: &Value, annotations: &[(&str, Option<&str>)]) -> Option<Action> {
    let mut desired = [annotations, &revisions::Request::REMOVAL].concat();
    desired.retain(|(key, value)| meta::annotation(subscription, key) != *value);
    desired.first()?;
    // The precondition keeps a newer request from being removed unanswered.
    let metadata = json!({"resourceVersion": meta::resource_version(subscription), "annotations": Value::from_iter(desired)});
    Some(Action::patch(
        &SUBSCRIPTIONS,
        subscription,
        json!({"metadata": metadata}),
    ))
}

/// Moves the precondition of an [`answer`] from the `planned` state of a Subscription to its `latest`, if that has the same request.
pub fn rebase(actions: &mut [Action], planned: &Value, latest: &Value) {
    let is_same = |(key, _): &(&str, _)| meta::annotation(planned, key) == meta::annotation(latest, key);
    let is_unchanged =
        meta::uid(planned) == meta::uid(latest) && revisions::Request::REMOVAL.iter().all(is_same);
    for action in actions.iter_mut().filter(|_| is_unchanged) {
        if let Action::Patch { resource, patch, .. } = action
            && *resource == SUBSCRIPTIONS
        {
            meta::set_text(patch, "resourceVersion", meta::resource_version(latest));
        }
    }
}

/// Deletes the revisions beyond the limit, except the newest one of each version that the Rollout refers to, and those
/// from which a drop may return.
fn expired(view: &View<'_>, history: &BTreeMap<u64, Entry>) -> Vec<Action> {
    let mut in_use = BTreeSet::from_iter(view.rollout_versions.unwrap_or_default());
    let drops = fleet_api::drops::of(view.subscription);
    let is_expired = |(age, entry): &(usize, &Entry)| {
        !entry.spec.version.as_ref().is_some_and(|it| in_use.remove(it))
            && *age >= MAX_REVISIONS
            && drops.iter().all(|it| it.revision != Some(entry.spec.number))
    };
    let delete = |(_, it): (usize, &Entry)| {
        Action::delete(&if it.is_standalone() { SECRETS } else { REVISIONS }, &it.object)
    };
    history
        .values()
        .rev()
        .enumerate()
        .filter(is_expired)
        .map(delete)
        .collect()
}

struct Planner<'a> {
    view: &'a View<'a>,
    /// The history after this plan.
    history: BTreeMap<u64, Entry>,
    /// The revisions that this plan adds, whose pieces may not exist yet.
    loaded: BTreeMap<u64, Snapshot>,
    /// The names of the Secrets that it creates.
    stored: BTreeSet<String>,
    recording: Recording,
}

impl Planner<'_> {
    fn load(&self, entry: &Entry) -> Option<Snapshot> {
        if entry.is_standalone() {
            return standalone::content(&entry.object).map(|content| Snapshot {
                content,
                version: None,
            });
        }
        let planned = self.loaded.get(&entry.spec.number).cloned();
        planned.or_else(|| Snapshot::load(&entry.spec, self.view.subscription, self.view.secrets).ok())
    }

    fn newest(&self) -> Option<(Entry, Option<Snapshot>)> {
        let entry = self.history.values().next_back()?;
        Some((entry.clone(), self.load(entry)))
    }

    /// Returns the newest revision, after adding or completing it.
    fn record_current(&mut self, inherited: Option<Origin>) -> RevisionSpec {
        let View {
            subscription,
            current,
            now,
            ..
        } = *self.view;
        let version = current.version.as_ref().map(|it| it.name().to_owned());
        if let Some(newest) = self
            .view
            .history
            .last()
            .filter(|_| is_recorded(subscription, self.view.history, current))
        {
            self.store(current);
            return newest.spec.clone();
        }
        let newest = self.newest();
        let before = newest.as_ref().and_then(|it| it.1.as_ref());
        let origin = inherited.unwrap_or_else(|| self.origin(before));
        let next = super::next(
            subscription,
            newest.as_ref().map(|it| (&it.0.spec, before)),
            current,
            &origin,
            now,
        );
        match (next, newest) {
            (Some(spec), _) => self.add(spec, current),
            (None, Some((newest, _))) if newest.is_standalone() => self.adopt(&newest, current),
            (None, Some((mut newest, _))) if newest.spec.version.is_none() && version.is_some() => {
                self.store_version(current);
                let patch = json!({"spec": {"version": version}});
                self.recording
                    .actions
                    .push(Action::patch(&REVISIONS, &newest.object, patch));
                newest.spec.version = version;
                newest.spec
            }
            // The hash also covers bookkeeping, such as a template's UID, and a Rollout takes any new one for new content.
            (None, Some((newest, _)))
                if self.view.rollout_versions.is_some()
                    && version.is_some()
                    && version != newest.spec.version =>
            {
                let number = newest.spec.number.saturating_add(1);
                self.add(
                    super::new_spec(subscription, number, Vec::new(), &origin, now),
                    current,
                )
            }
            (None, newest) => newest.map(|it| it.0.spec).unwrap_or_default(),
        }
    }

    /// The authors are the user of the request, and those who wrote the objects that have changed. Without a request, all must be known.
    fn origin(&self, before: Option<&Snapshot>) -> Origin {
        let requested = self.view.origin.filter(|it| **it != Origin::default());
        if let Some(of_source) = requested.filter(|it| it.author.is_none()) {
            return of_source.clone();
        }
        let changed = changes(
            before.map_or(&Content::default(), |it| &it.content),
            &self.view.current.content,
        );
        let of_feeds = || fleet_api::revisions::writer(self.view.subscription).map(str::to_owned);
        let writers = changed.iter().map(|it| {
            let (own, is_template) = (
                (self.view.writer)(&it.feed),
                fleet_api::overrides::resource_of(&it.feed).is_none(),
            );
            match (&it.before, &it.after) {
                (None, _) if is_template => of_feeds().or(own),
                (_, None) if is_template => of_feeds(),
                // Only an edit of their spec names its author.
                (Some(old), Some(new))
                    if old["spec"] == new["spec"] && (!is_template || it.feed.is_chart()) =>
                {
                    None
                }
                _ => own,
            }
        });
        // A command's revision also takes in the edits that others have made just before.
        let writers = match requested {
            Some(origin) => {
                let edits = changed
                    .iter()
                    .zip(writers)
                    .filter(|(it, _)| it.before.is_some() && it.after.is_some());
                Some(edits.filter_map(|it| it.1).chain(origin.author.clone()).collect())
            }
            None => Option::<BTreeSet<String>>::from_iter(writers).filter(|it| !it.is_empty()),
        };
        Origin {
            author: writers.map(|it| Vec::from_iter(it).join(", ")),
            ..requested.cloned().unwrap_or_default()
        }
    }

    /// Gives the versions of a Rollout that has no records yet their places in the history. Returns the origin of the
    /// current content, if an earlier entry has that content.
    fn import_versions(&mut self) -> Option<Origin> {
        let View {
            subscription,
            current,
            secrets,
            ..
        } = *self.view;
        let mut earlier = Vec::from_iter(
            self.view
                .history
                .iter()
                .filter_map(|it| Some((it, standalone::content(&it.object)?))),
        );
        let inherited = earlier
            .pop_if(|it| it.1.matches(&current.content))
            .map(|it| it.0.spec.origin());
        for name in self.view.rollout_versions.unwrap_or_default() {
            let is_current = current.version.as_ref().is_some_and(|it| it.name() == name);
            let Some(version) = Version::load(name, subscription, secrets)
                .ok()
                .filter(|_| !is_current)
            else {
                continue;
            };
            let mut snapshot = Snapshot {
                content: Content::of_version(&version),
                version: Some(version),
            };
            let has_templates = |content: &Content| {
                let pinned = content
                    .templates
                    .iter()
                    .map(|it| super::delivered(&pin::pinned(it, &content.resolved)));
                pinned.eq(snapshot.content.templates.iter().map(super::delivered))
            };
            let equal: Vec<_>;
            (equal, earlier) = earlier.into_iter().partition(|it| has_templates(&it.1));
            // Entries that differ only in their overrides cannot be told apart by a version.
            if let Some((entry, content)) = equal.last().filter(|last| equal.iter().all(|it| it.1 == last.1))
            {
                snapshot.content = content.clone();
                self.adopt(entry, &snapshot);
                continue;
            }
            let created = secrets(&version::secret_name(name))
                .and_then(|it| meta::creation_timestamp(&it).parse().ok());
            let (newest, time) = (self.newest(), created.unwrap_or(self.view.now));
            let before = newest.as_ref().and_then(|it| it.1.as_ref());
            let number = newest.as_ref().map_or(1, |it| it.0.spec.number.saturating_add(1));
            let before = before.map(|it| it.content.clone()).unwrap_or_default();
            let changed = changes(&before, &snapshot.content.completed(&before));
            let changed = changed.iter().map(super::ObjectChange::summary).collect();
            self.add(
                super::new_spec(subscription, number, changed, &Origin::default(), time),
                &snapshot,
            );
        }
        inherited
    }

    /// Gives a standalone revision a record with its number, which takes its place in the history.
    fn adopt(&mut self, entry: &Entry, snapshot: &Snapshot) -> RevisionSpec {
        let before = self
            .history
            .range(..entry.spec.number)
            .next_back()
            .and_then(|it| self.load(it.1));
        let before = before
            .map(|it| it.content.completed(&snapshot.content))
            .unwrap_or_default();
        let changed = changes(&before, &snapshot.content.completed(&before));
        let changed = changed.iter().map(super::ObjectChange::summary).collect();
        let time = entry.spec.created_at.parse().unwrap_or(self.view.now);
        self.add(
            super::new_spec(
                self.view.subscription,
                entry.spec.number,
                changed,
                &entry.spec.origin(),
                time,
            ),
            snapshot,
        )
    }

    fn add(&mut self, mut spec: RevisionSpec, snapshot: &Snapshot) -> RevisionSpec {
        spec.content = self.store(snapshot);
        spec.version = snapshot.version.as_ref().map(|it| it.name().to_owned());
        let record = new_record(self.view.subscription, &spec);
        self.recording.records.push(record.clone());
        self.loaded.insert(spec.number, snapshot.clone());
        let entry = Entry {
            spec: spec.clone(),
            object: Arc::new(record),
        };
        self.history.insert(spec.number, entry);
        spec
    }

    fn is_stored(&self, secret: &str) -> bool {
        self.stored.contains(secret) || (self.view.secrets)(secret).is_some()
    }

    fn create(&mut self, secret: Value) {
        self.stored.insert(meta::name(&secret).to_owned());
        self.recording.secrets.push(secret);
    }

    fn store_version(&mut self, snapshot: &Snapshot) {
        let View {
            subscription,
            reserved_namespace,
            ..
        } = *self.view;
        let secrets = (snapshot.version.as_ref()).and_then(|it| {
            it.secrets(reserved_namespace, subscription, &|it| self.is_stored(it))
                .ok()
        });
        secrets.into_iter().flatten().for_each(|it| self.create(it));
    }

    /// Creates the missing pieces, and returns the hash of the content. A piece that is too large for a Secret is left
    /// out, so the revision is listed and cannot be restored.
    fn store(&mut self, snapshot: &Snapshot) -> String {
        let View {
            subscription,
            reserved_namespace,
            ..
        } = *self.view;
        self.store_version(snapshot);
        let (hash, pieces) = snapshot.content.pieces(subscription, snapshot.version.as_ref());
        for (name, piece) in pieces {
            if !self.is_stored(&version::secret_name(&name))
                && let Ok(secret) =
                    version::secret(reserved_namespace, subscription, PIECE_KIND, &name, &piece)
            {
                self.create(secret);
            }
        }
        hash
    }
}

pub(super) fn owner_reference(subscription: &Value) -> Value {
    json!({
        "apiVersion": SUBSCRIPTIONS.api_version(), "kind": SUBSCRIPTIONS.kind,
        "name": meta::name(subscription), "uid": meta::uid(subscription),
    })
}

fn new_record(subscription: &Value, spec: &RevisionSpec) -> Value {
    let (name, uid) = (meta::name(subscription), meta::uid(subscription));
    let stem = name[..name.floor_char_boundary(200)].trim_end_matches(['-', '.']);
    // The records of a deleted Subscription of the same name may still exist.
    let name = format!("{stem}-{}-{}", crate::labels::suffix(&[uid], 0), spec.number);
    json!({
        "apiVersion": REVISIONS.api_version(), "kind": REVISIONS.kind, "spec": spec,
        "metadata": {
            "namespace": meta::namespace(subscription), "name": name, "labels": {labels::SUBSCRIPTION_UID: uid},
            "ownerReferences": [owner_reference(subscription)],
        },
    })
}

/// Returns the names of the Secrets that a history's records refer to, or `None` if the index of a content is not known.
pub fn secret_names(
    subscription: &Value,
    history: &[Entry],
    secrets: Secrets<'_>,
) -> Option<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for Entry { spec, .. } in history.iter().filter(|it| !it.is_standalone()) {
        names.extend(Content::secret_names(&spec.content, subscription, secrets).ok()?);
        for version in spec.version.iter() {
            names.insert(version::secret_name(version));
            names.extend(
                Index::load(version, subscription, secrets)
                    .iter()
                    .flat_map(|it| it.secret_names(version)),
            );
        }
    }
    Some(names)
}

#[test]
fn an_answer_is_rebased_only_onto_the_same_request() {
    let state = |uid, version, request| json!({"metadata": {"uid": uid, "resourceVersion": version, "annotations": {revisions::REQUEST: request}}});
    let planned = state("a", "1", "first");
    for (latest, expected) in [
        (state("a", "2", "first"), "2"),
        (state("a", "2", "second"), "1"),
        (state("b", "2", "first"), "1"),
        (Value::Null, "1"),
    ] {
        let mut actions = Vec::from_iter(decline(&planned));
        rebase(&mut actions, &planned, &latest);
        assert!(
            matches!(&actions[..], [Action::Patch { patch, .. }] if meta::resource_version(patch) == expected),
            "{latest}"
        );
    }
}
