//! A history: settings and edits. [`State::after`] says what an edit does to the repository, or that it does not apply,
//! so that every subsequence of a history is a history too.

use std::collections::BTreeSet;

use crate::model::{APPS, App, Item, Key, Kind, Mark, Namespace, Place, Settings, Variant, has};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct History {
    pub(crate) settings: Settings,
    pub(crate) edits: Vec<Edit>,
}

/// A change of the repository.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    /// Adds new objects or earlier ones. Adding one that the other application has shares it.
    Add(Vec<Item>),
    Remove(Vec<(Key, Place)>),
    Move(Vec<Key>, Place),
    /// Also renames the references to the object.
    Rename(Key, String),
    /// Edits a workload's pod template.
    Edit(Key),
    /// Adds an application, with only its [`anchor`].
    Create(App),
    /// Moves all objects and charts of the first application to the second. A root then loses the first.
    Merge(App, App),
    MoveChart(u8, App),
    Several(Vec<Change>),
}

/// Why a commit fails.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Defect {
    /// A file does not parse.
    Syntax(App),
    /// The kind of a root's definition is misspelt.
    Typo(App),
    /// The root excludes an application, one of whose files does not parse. It is included again before the next commit.
    Excluded(App),
    /// The commit has this failing Job, failing hook or invalid object.
    Item(Item),
    /// The commit edits an immutable field, which replaces the object or is refused.
    Immutable(Key),
}

/// An object that somebody else creates in the members.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Foreign {
    pub(crate) item: Item,
    pub(crate) owner: Option<Key>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Edit {
    Commit(Change),
    /// A commit adds a second directory with the change, and then the clusters get its label.
    Relabel(Change),
    /// Somebody creates the object in the members, and then a commit adds it.
    Adopt(Item),
    /// Somebody runs `helm rollback` on the [chart that has given up objects](State::shrunk_release), and then a commit
    /// removes objects from that chart.
    RollBackByHand(Vec<Key>),
    /// A commit that fails. Only `Revert`, `Fix`, `Undo` and `Delete` apply after it.
    Break(Option<Change>, Defect),
    /// Commits the content before the last commit.
    Revert,
    /// Removes the defect, and keeps the rest of the failed commit.
    Fix,
    Undo {
        is_confirmed: bool,
    },
    Delete(App),
    SwitchChartMode(App),
    MarkApplication(App),
    MarkLive(Key, Mark),
    Create(Foreign),
    /// Other people delete their pods and custom objects.
    Leave,
    /// Takes the second member offline. Only commits that succeed apply until it returns.
    Disconnect,
    Reconnect,
    Purge,
    /// Lets the retention period pass, and waits for everything that must go.
    Expire,
}

/// The repository, the Sources and other people's objects after some edits.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct State {
    pub(crate) items: Vec<Item>,
    /// The content before the last commit, while that can be reverted or undone.
    pub(crate) previous: Option<Vec<Item>>,
    /// The content that Git still has after an undo.
    pub(crate) undone: Option<Vec<Item>>,
    pub(crate) defect: Option<Defect>,
    /// Every object that the repository has had, as it last was.
    pub(crate) known: Vec<Item>,
    pub(crate) foreign: Vec<Foreign>,
    pub(crate) apps: BTreeSet<App>,
    pub(crate) deleted_apps: BTreeSet<App>,
    pub(crate) marked_apps: BTreeSet<App>,
    /// The applications with `chartMode: objects`.
    pub(crate) objects_mode: BTreeSet<App>,
    /// Whether the clusters have the second of the two directories.
    pub(crate) is_relabeled: bool,
    pub(crate) is_offline: bool,
}

impl State {
    /// Whether condition 2 fails for the other Sources: the charts of one that is undone may still take their objects over.
    pub(crate) fn holds_drops(&self) -> bool {
        self.undone.is_some() && self.items.iter().any(|it| it.place.chart.is_some())
    }

    /// The state after an edit, or `None` if the edit does not apply or the documentation promises nothing for it.
    pub(crate) fn after(&self, edit: &Edit, settings: &Settings) -> Option<Self> {
        let ends_defect = matches!(
            edit,
            Edit::Revert | Edit::Fix | Edit::Undo { .. } | Edit::Delete(_)
        );
        require(self.defect.is_none() || ends_defect)?;
        require(!self.is_offline || matches!(edit, Edit::Commit(_) | Edit::Revert | Edit::Reconnect))?;
        require(!self.holds_drops() || !matches!(edit, Edit::Expire | Edit::Delete(_)))?;
        let mut next = Self {
            defect: None,
            ..self.clone()
        };
        match edit {
            Edit::Commit(change) => next.commit(self.changed(change, settings)?, settings)?,
            Edit::Relabel(change) => {
                next.commit(self.changed(change, settings)?, settings)?;
                require(settings.directories && (settings.has_root() || next.apps == self.apps))?;
                next.is_relabeled = !self.is_relabeled;
            }
            Edit::Adopt(item) => {
                let is_new =
                    !has(&self.known, &item.key) && item.key.containers().all(|it| has(&self.items, &it));
                require(is_new)?;
                next.commit(
                    self.changed(&Change::Add(vec![item.clone()]), settings)?,
                    settings,
                )?;
            }
            Edit::RollBackByHand(keys) => {
                let place = self.shrunk_release()?;
                let change = Change::Remove(keys.iter().map(|it| (it.clone(), place)).collect());
                next.commit(self.changed(&change, settings)?, settings)?;
            }
            Edit::Break(change, defect) => next = self.broken(change.as_ref(), defect, settings)?,
            Edit::Revert => {
                next.commit(self.previous.clone()?, settings)?;
                next.previous = None;
            }
            Edit::Fix => {
                let items = match self.defect.as_ref()? {
                    Defect::Syntax(_) | Defect::Typo(_) | Defect::Excluded(_) => self.items.clone(),
                    Defect::Item(item) => {
                        self.changed(&Change::Remove(vec![(item.key.clone(), item.place)]), settings)?
                    }
                    Defect::Immutable(_) => return None,
                };
                next.commit(items, settings)?;
                next.previous = None;
            }
            Edit::Undo { .. } => {
                let has_revision = matches!(self.defect, None | Some(Defect::Item(_)));
                let app = self.changed_app()?;
                require(has_revision && !settings.waves && has(self.previous.as_ref()?, &anchor(app).key))?;
                next.commit(self.previous.clone()?, settings)?;
                (next.previous, next.undone) = (None, Some(self.items.clone()));
            }
            Edit::Delete(app) => {
                require(self.defect.is_none() || self.defective_app() == Some(*app))?;
                // Its objects would stay.
                require(self.defect != Some(Defect::Excluded(*app)))?;
                require(next.apps.remove(app))?;
                next.deleted_apps.insert(*app);
                next.items.retain(|it| it.place.app != *app);
                next.previous = None;
            }
            Edit::SwitchChartMode(app) => {
                let has_hook = self.known.iter().any(|it| it.place.app == *app && it.is_hook());
                require(self.apps.contains(app) && !has_hook && self.undone.is_none())?;
                if !next.objects_mode.remove(app) {
                    next.objects_mode.insert(*app);
                }
                next.previous = None;
            }
            Edit::MarkApplication(app) => require(self.apps.contains(app) && next.marked_apps.insert(*app))?,
            Edit::MarkLive(key, _) => require(has(&self.known, key) || key.kind == Kind::Claim)?,
            Edit::Create(foreign) => {
                require(foreign.item.key.containers().all(|it| has(&self.known, &it)))?;
                require(foreign.owner.iter().all(|it| has(&self.items, it)))?;
                next.foreign.push(foreign.clone());
            }
            Edit::Leave => {
                next.foreign
                    .retain(|it| !matches!(it.item.key.kind, Kind::Pod | Kind::Widget));
                require(next.foreign.len() < self.foreign.len())?;
            }
            Edit::Disconnect | Edit::Reconnect => {
                next.is_offline = *edit == Edit::Disconnect;
                require(settings.outages && next.is_offline != self.is_offline)?;
            }
            Edit::Purge | Edit::Expire => {}
        }
        // The release of a marked chart stays for good with its objects, and another may not take them.
        let is_marked = |it: &Item| Some(it.place) == settings.marked_chart;
        let is_taken = |it: &Item| {
            it.place.chart.is_some() && self.known.iter().any(|old| old.key == it.key && is_marked(old))
        };
        require(next.items.iter().any(is_marked) || !next.items.iter().any(is_taken))?;
        // A hook's finished pod outlives its release, and Kubernetes keeps a deleted claim for as long as that pod.
        let is_mounted = |key: &Key| self.known.iter().any(|it| it.is_hook() && it.uses.contains(key));
        let mut added = next.items.iter().filter(|it| !has(&self.items, &it.key));
        require(!added.any(|it| it.key.kind == Kind::Claim && is_mounted(&it.key)))?;
        Some(next)
    }

    /// The application that the last commit changed, if that is exactly one.
    pub(crate) fn changed_app(&self) -> Option<App> {
        let previous = self.previous.as_ref()?;
        let mut changed = APPS.into_iter().filter(|app| differ(previous, &self.items, *app));
        changed.next().filter(|_| changed.next().is_none())
    }

    /// The release whose only change in the last commit was that some of its objects moved to another release.
    pub(crate) fn shrunk_release(&self) -> Option<Place> {
        let previous = self.previous.as_ref()?;
        let has_moved = |old: &Item| {
            let is_same = |it: &Item| {
                *old == Item {
                    place: old.place,
                    ..it.clone()
                }
            };
            let is_elsewhere = |it: &&Item| it.place.chart != old.place.chart && self.is_release(it.place);
            self.items.iter().filter(is_elsewhere).any(is_same)
        };
        let place = previous
            .iter()
            .find(|it| self.is_release(it.place) && has_moved(it))?
            .place;
        let [before, after] =
            [previous, &self.items].map(|all| Vec::from_iter(all.iter().filter(|it| it.place == place)));
        let has_only_lost = after.iter().all(|it| before.contains(it) && !it.is_hook())
            && before.iter().all(|it| after.contains(it) || has_moved(it));
        (has_only_lost && !after.is_empty()).then_some(place)
    }

    pub(crate) fn defective_app(&self) -> Option<App> {
        match self.defect.as_ref()? {
            Defect::Syntax(app) | Defect::Typo(app) | Defect::Excluded(app) => Some(*app),
            Defect::Item(item) => Some(item.place.app),
            Defect::Immutable(_) => self.changed_app(),
        }
    }

    pub(crate) fn is_release(&self, place: Place) -> bool {
        place.chart.is_some() && !self.objects_mode.contains(&place.app)
    }

    fn changed(&self, change: &Change, settings: &Settings) -> Option<Vec<Item>> {
        let mut items = self.items.clone();
        match change {
            Change::Add(added) => {
                for item in added {
                    let is_shareable = |other: &Item| {
                        other.place.chart.or(item.place.chart).is_none()
                            && other.place != item.place
                            && *other
                                == Item {
                                    place: other.place,
                                    ..item.clone()
                                }
                    };
                    require(items.iter().filter(|it| it.key == item.key).all(is_shareable))?;
                    require(!item.is_hook() || self.is_release(item.place))?;
                    require(item.key != anchor(item.place.app).key)?;
                    if !has_app(&items, item.place.app) {
                        items.push(anchor(item.place.app));
                    }
                    items.push(item.clone());
                }
            }
            Change::Remove(removed) => items.retain(|it| !removed.contains(&(it.key.clone(), it.place))),
            Change::Move(keys, to) => {
                require(has_app(&items, to.app))?;
                for key in keys {
                    let mut copies = items.iter_mut().filter(|it| it.key == *key);
                    let item = copies.next()?;
                    // Other histories do not wait for the whole commit, and only data waits for a chart without one.
                    let is_promised = settings.refactors
                        || item.place.app == to.app
                        || item.place.chart.or(to.chart).is_none()
                        || key.kind == Kind::Claim;
                    require(is_promised && !item.is_hook() && copies.next().is_none())?;
                    item.place = *to;
                }
            }
            Change::Rename(key, name) => {
                require(!key.name.is_empty() && items.iter().filter(|it| it.key == *key).count() == 1)?;
                for reference in items
                    .iter_mut()
                    .flat_map(|it| it.uses.iter_mut().chain([&mut it.key]))
                {
                    if reference == key {
                        reference.name.clone_from(name);
                    }
                }
            }
            Change::Edit(key) => items
                .iter_mut()
                .filter(|it| it.key == *key)
                .for_each(|it| it.version += 1),
            Change::Create(app) => {
                require(!has_app(&items, *app))?;
                items.push(anchor(*app));
            }
            Change::Merge(from, to) => {
                require(from != to && has_app(&items, *to))?;
                items.retain(|it| !settings.has_root() || *it != anchor(*from));
                let moved = items
                    .iter_mut()
                    .filter(|it| it.place.app == *from && **it != anchor(*from));
                moved.for_each(|it| it.place.app = *to);
                let mut seen = BTreeSet::new();
                items.retain(|it| seen.insert((it.key.clone(), it.place)));
            }
            Change::MoveChart(chart, to) => {
                require(has_app(&items, *to))?;
                items
                    .iter_mut()
                    .filter(|it| it.place.chart == Some(*chart))
                    .for_each(|it| it.place.app = *to);
            }
            Change::Several(changes) => {
                for change in changes {
                    items = Self {
                        items,
                        ..self.clone()
                    }
                    .changed(change, settings)?;
                }
            }
        }
        let charts: Vec<Place> = items
            .iter()
            .filter(|it| !it.is_hook())
            .map(|it| it.place)
            .collect();
        items.retain(|it| charts.contains(&it.place));
        (items != self.items).then_some(items)
    }

    fn broken(&self, change: Option<&Change>, defect: &Defect, settings: &Settings) -> Option<Self> {
        require(self.undone.is_none())?;
        let mut items = change.map_or(Some(self.items.clone()), |it| self.changed(it, settings))?;
        let app = match defect {
            Defect::Syntax(app) => *app,
            Defect::Typo(app) | Defect::Excluded(app) => settings.has_root().then_some(*app)?,
            Defect::Item(item) => {
                if item.place.chart.is_some() {
                    // Only a failed Job fails a Rollout before its deadline, and only data waits for a failed chart.
                    let moves_more_than_data = matches!(change, Some(Change::Move(keys, _)) if keys.iter().any(|it| it.kind != Kind::Claim));
                    require(self.is_release(item.place) && !settings.waves && !moves_more_than_data)?;
                    require(items.iter().any(|it| it.place == item.place))?;
                }
                items.push(item.clone());
                item.place.app
            }
            Defect::Immutable(key) => {
                let mut users = self.known.iter().chain(self.foreign.iter().map(|it| &it.item));
                require(settings.recreate && !settings.waves && !users.any(|it| it.uses.contains(key)))?;
                let item = items.iter_mut().find(|it| it.key == *key)?;
                require(
                    item.place.chart.is_none() && self.items.iter().filter(|it| it.key == *key).count() == 1,
                )?;
                item.is_edited = true;
                item.place.app
            }
        };
        let changes_others = APPS
            .iter()
            .any(|it| *it != app && differ(&self.items, &items, *it));
        require(if settings.refactors {
            has_app(&items, app)
                && gives_unchanged(&self.items, &items, app)
                && can_go_back(&self.items, &items, app)
        } else {
            self.apps.contains(&app) && !changes_others
        })?;
        require(is_deliverable(&items, &self.items))?;
        let mut next = Self {
            defect: Some(defect.clone()),
            ..self.clone()
        };
        next.commit(items, settings)?;
        Some(next)
    }

    fn commit(&mut self, items: Vec<Item>, settings: &Settings) -> Option<()> {
        require(is_deliverable(&self.items, &items))?;
        // A root loses an application with its definition, and a Source refuses an empty directory.
        self.apps
            .retain(|app| !settings.has_root() || has_app(&items, *app));
        require(self.apps.iter().all(|app| has_app(&items, *app)))?;
        let charts = BTreeSet::from_iter(
            items
                .iter()
                .filter_map(|it| Some((it.place.chart?, it.place.app))),
        );
        require(BTreeSet::from_iter(charts.iter().map(|it| it.0)).len() == charts.len())?;
        if let Some(undone) = self.undone.take() {
            // A Source keeps an undo until a commit changes its objects.
            require(
                APPS.iter()
                    .all(|app| differ(&undone, &items, *app) || !differ(&undone, &self.items, *app)),
            )?;
        }
        for item in &items {
            // A marked release stays for good, and another may not take its objects.
            let is_in_kept_release = |it: &Item| {
                it.key == item.key
                    && it.place != item.place
                    && it.place.chart.is_some()
                    && self.marked_apps.contains(&it.place.app)
            };
            require(item.place.chart.is_none() || !self.known.iter().any(is_in_kept_release))?;
            require(!self.deleted_apps.contains(&item.place.app))?;
            self.apps.insert(item.place.app);
            self.known.retain(|it| it.key != item.key);
            self.known.push(item.clone());
        }
        self.previous = Some(std::mem::replace(&mut self.items, items));
        Some(())
    }
}

/// Another application may share its anchor.
fn has_app(items: &[Item], app: App) -> bool {
    let own = anchor(app);
    items.iter().any(|it| it.key == own.key && it.place == own.place)
}

/// The ConfigMap that an application always has, because a Source refuses an empty directory.
pub(crate) fn anchor(app: App) -> Item {
    let place = Place::manifests(app);
    Item::new(
        Key::new(Kind::ConfigMap, Namespace::Existing, &format!("anchor-{place}")),
        place,
    )
}

/// Whether each new or changed object can become available at the first attempt.
fn is_deliverable(before: &[Item], after: &[Item]) -> bool {
    let changed_places = after.iter().filter(|it| !before.contains(it)).map(|it| it.place);
    let changed_places: Vec<Place> = changed_places
        .chain(before.iter().filter(|it| !after.contains(it)).map(|it| it.place))
        .collect();
    let reruns = |item: &Item| item.variant == Variant::Hook && changed_places.contains(&item.place);
    after
        .iter()
        .filter(|it| !before.contains(it) || reruns(it))
        .all(|item| {
            let is_there = |container: Key| {
                let arrives_first = |it: &Item| {
                    it.place == item.place && (it.key.kind == Kind::Namespace || it.place.chart.is_none())
                };
                after
                    .iter()
                    .any(|it| it.key == container && (has(before, &container) || arrives_first(it)))
            };
            item.key.containers().all(is_there) && item.uses.iter().all(|it| has(after, it))
        })
}

/// Whether the objects and charts that an application gives to others keep their content. If it fails, both want them.
fn gives_unchanged(before: &[Item], after: &[Item], app: App) -> bool {
    let content = |items: &[Item], of: &Item| {
        let parts = items
            .iter()
            .filter(|it| it.key == of.key || of.place.chart.is_some() && it.place.chart == of.place.chart);
        Vec::from_iter(parts.map(|it| Item {
            place: Place { app, ..it.place },
            ..it.clone()
        }))
    };
    let is_given = |old: &Item| {
        let is_same =
            |it: &Item| it.key == old.key || old.place.chart.is_some() && it.place.chart == old.place.chart;
        after.iter().any(|it| it.place.app != app && is_same(it))
    };
    let mut given = before.iter().filter(|it| it.place.app == app && is_given(it));
    given.all(|it| content(before, it) == content(after, it))
}

/// Whether a rollback of an application can undo its part in the moves into and out of charts. What leaves a chart does not
/// return, and a chart shares no object.
fn can_go_back(before: &[Item], after: &[Item], app: App) -> bool {
    before.iter().all(|old| {
        let moved = after
            .iter()
            .filter(|it| it.key == old.key && it.place.app != old.place.app);
        moved.filter(|it| it.place.chart != old.place.chart).all(|new| {
            let is_unchanged = *old
                == Item {
                    place: old.place,
                    ..new.clone()
                };
            old.place.app != app && (new.place.app != app || old.place.chart.is_none() || is_unchanged)
        })
    })
}

pub(crate) fn differ(left: &[Item], right: &[Item], app: App) -> bool {
    let lacks =
        |items: &[Item], others: &[Item]| items.iter().any(|it| it.place.app == app && !others.contains(it));
    lacks(left, right) || lacks(right, left)
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
