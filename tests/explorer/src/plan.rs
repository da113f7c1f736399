//! Turns a history into steps: what to do, what to wait for, and what the user then means the members to have.
//! The driver runs the steps, and a script prints them.

mod commits;

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::history::{Change, Defect, Edit, Foreign, State, anchor};
use crate::judge::{Cause, Intent};
use crate::model::{APPS, App, Item, KEEP, Key, Kind, Mark, Namespace, Place, has};
use crate::render::Renderer;

pub(crate) const SOURCES: &str = "/apis/apps.tombolo.io/v1alpha1/namespaces/default/sources";
pub(crate) const ROLLOUTS: &str = "/apis/apps.tombolo.io/v1alpha1/namespaces/default/rollouts";
pub(crate) const SUBSCRIPTIONS: &str = "/apis/apps.clusternet.io/v1alpha1/namespaces/default/subscriptions";

#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// Replaces the files of the repository.
    Commit(BTreeMap<String, String>),
    /// Creates the Source of an application, or else the root.
    CreateSource(Option<App>),
    DeleteSource(App),
    /// Merges a patch into the application's object in a collection of the hub.
    Patch(&'static str, App, Value),
    /// Runs the program with these arguments.
    Run(Vec<String>),
    /// Runs `helm rollback` on a release in the members.
    RollBack(Place),
    /// The actions in the members do nothing if their target is gone.
    Create(Foreign),
    Mark(Key, Mark),
    Delete(Key),
}

impl Action {
    fn run(line: &str) -> Self {
        Self::Run(line.split_whitespace().map(str::to_owned).collect())
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Wait {
    /// The Source is `Ready` at the newest commit.
    Ready(App),
    /// So is the root, and with it all its applications.
    RootReady,
    /// The root or one of its applications reports that it cannot apply the commit.
    Held,
    /// The Subscription is `Ready` after an undo.
    Restored(App),
    RenderFailed(App),
    /// The Subscription reports a problem with the object of this name, or is `Ready` at the newest commit.
    Reported(App, String),
    /// The Rollout has gone back, or has failed with its first version.
    RolledBack(App),
    Deleted(App),
    /// The members run the expected workloads.
    Delivered,
    Retention,
    /// Everything is gone that must go.
    Collected,
}

#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) title: String,
    pub(crate) actions: Vec<Action>,
    pub(crate) waits: Vec<Wait>,
    /// Holds from the first action on.
    pub(crate) during: Intent,
    /// Holds once the waits are over.
    pub(crate) after: Intent,
}

/// The steps of the edits that apply, and of an ending that removes every reason for an object to wait.
pub(crate) fn plan(edits: &[Edit], renderer: &Renderer) -> Vec<Step> {
    let ending = [
        &[Edit::Expire][..],
        &APPS.map(Edit::Delete),
        &[Edit::Expire, Edit::Leave, Edit::Expire],
    ]
    .concat();
    let mut planner = Planner {
        renderer,
        state: State::default(),
        intent: Intent::default(),
        steps: Vec::new(),
        last_commit: 0,
    };
    edits.iter().for_each(|edit| planner.add(edit));
    planner.add(&Edit::Reconnect);
    for repair in [Edit::Revert, Edit::Fix] {
        if planner.state.defect.is_some() {
            planner.add(&repair);
        }
    }
    ending.iter().for_each(|edit| planner.add(edit));
    planner.add(&Edit::Purge);
    if let Some(last) = planner.steps.last_mut().filter(|_| !planner.state.holds_drops()) {
        last.waits.push(Wait::Collected);
    }
    planner.steps
}

struct Planner<'a> {
    renderer: &'a Renderer,
    state: State,
    intent: Intent,
    steps: Vec<Step>,
    last_commit: usize,
}

impl Planner<'_> {
    fn add(&mut self, edit: &Edit) {
        let Some(next) = self.state.after(edit, &self.renderer.settings) else {
            return;
        };
        if *edit == Edit::Expire
            && self
                .steps
                .last()
                .is_some_and(|it| it.waits.contains(&Wait::Collected))
        {
            return;
        }
        if matches!(edit, Edit::Relabel(_)) {
            self.steps.push(self.second_directory(&next));
        }
        if matches!(
            edit,
            Edit::Commit(_) | Edit::Adopt(_) | Edit::RollBackByHand(_) | Edit::Break(..)
        ) {
            self.last_commit = self.steps.len();
        }
        let (mut during, mut after) = self.intents(edit, &next);
        if self.renderer.settings.refactors {
            self.add_promises(edit, &next, [&mut during, &mut after]);
        }
        let (mut actions, waits) = self.actions(edit, &next);
        if self.steps.is_empty() {
            let namespace = Item::new(
                Key::new(Kind::Namespace, Namespace::Existing, ""),
                Place::manifests(App::A),
            );
            let create = Action::Create(Foreign {
                item: namespace,
                owner: None,
            });
            actions.splice(..0, self.label(&next).into_iter().chain([create]));
        }
        self.steps.push(Step {
            title: title(edit),
            actions,
            waits,
            during,
            after: after.clone(),
        });
        (self.state, self.intent) = (next, after);
    }

    fn actions(&self, edit: &Edit, next: &State) -> (Vec<Action>, Vec<Wait>) {
        let run = |line: &str, app: App| Action::run(&line.replace("NAME", &self.renderer.app(app)));
        match edit {
            Edit::Commit(_) | Edit::Break(..) | Edit::Revert | Edit::Fix => self.commit(next),
            Edit::Adopt(item) => {
                let (mut actions, waits) = self.commit(next);
                actions.insert(
                    0,
                    Action::Create(Foreign {
                        item: item.clone(),
                        owner: None,
                    }),
                );
                (actions, waits)
            }
            Edit::RollBackByHand(_) => {
                let (mut actions, waits) = self.commit(next);
                actions.splice(..0, self.state.shrunk_release().map(Action::RollBack));
                (actions, waits)
            }
            Edit::Undo { is_confirmed } => {
                let line = if *is_confirmed {
                    "rollout undo NAME --yes"
                } else {
                    "rollout undo NAME"
                };
                self.state
                    .changed_app()
                    .into_iter()
                    .map(|app| (run(line, app), Wait::Restored(app)))
                    .unzip()
            }
            Edit::Relabel(_) => (self.label(next).into_iter().collect(), self.relabeled(next)),
            Edit::Disconnect => (Vec::new(), Vec::new()),
            Edit::Reconnect => (Vec::new(), [vec![Wait::Delivered], self.ready(next)].concat()),
            Edit::Delete(_) if self.renderer.settings.has_root() => self.commit(next),
            Edit::Delete(app) => (vec![Action::DeleteSource(*app)], vec![Wait::Deleted(*app)]),
            Edit::SwitchChartMode(app) => {
                let mode = if next.objects_mode.contains(app) {
                    "objects"
                } else {
                    "release"
                };
                (
                    vec![Action::Patch(SOURCES, *app, json!({"spec": {"chartMode": mode}}))],
                    vec![Wait::Ready(*app)],
                )
            }
            Edit::MarkApplication(app) => {
                let patch = json!({"metadata": {"annotations": {KEEP.0: KEEP.1}}});
                (vec![Action::Patch(SUBSCRIPTIONS, *app, patch)], Vec::new())
            }
            Edit::MarkLive(key, mark) => (vec![Action::Mark(key.clone(), *mark)], Vec::new()),
            Edit::Create(foreign) => (vec![Action::Create(foreign.clone())], Vec::new()),
            Edit::Leave => {
                let leaving = self.state.foreign.iter().filter(|it| !next.foreign.contains(it));
                (
                    leaving.map(|it| Action::Delete(it.item.key.clone())).collect(),
                    Vec::new(),
                )
            }
            Edit::Purge => {
                let apps = APPS.iter().filter(|app| has(&next.known, &anchor(**app).key));
                (
                    apps.map(|app| run("clusters purge --subscription NAME --yes", *app))
                        .collect(),
                    Vec::new(),
                )
            }
            Edit::Expire => {
                let period = self.renderer.settings.retention.then_some(Wait::Retention);
                (Vec::new(), period.into_iter().chain([Wait::Collected]).collect())
            }
        }
    }

    fn intents(&self, edit: &Edit, next: &State) -> (Intent, Intent) {
        let (before, settings) = (&self.state.items, &self.renderer.settings);
        let mut intent = Intent {
            cause: Cause::Drop,
            is_offline: next.is_offline,
            wanted: next.items.clone(),
            abandoned_in_step: self.last_commit,
            objects_mode: next.objects_mode.clone(),
            marked_apps: next.marked_apps.clone(),
            marked_chart: settings.marked_chart,
            marks: self.intent.marks.clone(),
            deleted_by_others: self.intent.deleted_by_others.clone(),
            ..Intent::default()
        };
        intent.marks.extend(
            next.items
                .iter()
                .filter_map(|it| Some((it.key.clone(), it.mark?))),
        );
        let without = |items: &[Item], others: &[Item]| -> Vec<Item> {
            items.iter().filter(|it| !has(others, &it.key)).cloned().collect()
        };
        match edit {
            Edit::Break(_, Defect::Syntax(_) | Defect::Typo(_) | Defect::Excluded(_)) => {
                intent.wanted.clone_from(before)
            }
            Edit::Break(_, Defect::Immutable(key)) => {
                (intent.cause, intent.replaced) = (Cause::Replacement, Some(key.clone()))
            }
            Edit::Break(_, Defect::Item(_)) if settings.waves => {
                (intent.cause, intent.abandoned) = (Cause::Rollback, without(&next.items, before));
                intent.wanted.clone_from(before);
                let during = Intent {
                    wanted: without(&next.items, &intent.abandoned),
                    stable: without(before, &next.items),
                    ..intent.clone()
                };
                return (during, intent);
            }
            Edit::Break(_, Defect::Item(item)) if item.place.chart.is_some() => {
                let in_release =
                    |items: Vec<Item>| items.into_iter().filter(|it| it.place == item.place).collect();
                intent.cause = Cause::FailedRelease;
                (intent.abandoned, intent.stable) = (
                    in_release(without(&next.items, before)),
                    in_release(without(before, &next.items)),
                );
                if settings.atomic {
                    intent.wanted = without(&next.items, &intent.abandoned);
                }
            }
            Edit::Undo { is_confirmed } => {
                intent.cause = if *is_confirmed {
                    Cause::ConfirmedUndo
                } else {
                    Cause::Undo
                };
                intent.abandoned = without(before, &next.items);
            }
            Edit::Delete(_) => intent.cause = Cause::Deletion,
            Edit::SwitchChartMode(_) => intent.cause = Cause::ChartMode,
            Edit::Commit(_)
            | Edit::Relabel(_)
            | Edit::Reconnect
            | Edit::Adopt(_)
            | Edit::RollBackByHand(_)
            | Edit::Break(..)
            | Edit::Revert
            | Edit::Fix => {}
            Edit::MarkApplication(_) | Edit::Disconnect | Edit::Expire => intent.cause = Cause::Time,
            Edit::MarkLive(key, mark) => {
                intent.cause = Cause::Time;
                intent.marks.push((key.clone(), *mark));
            }
            Edit::Create(Foreign { item, .. }) => {
                intent.cause = Cause::Time;
                intent
                    .marks
                    .extend(item.mark.map(|mark| (item.key.clone(), mark)));
            }
            Edit::Leave => {
                intent.cause = Cause::Time;
                let leaving = self.state.foreign.iter().filter(|it| !next.foreign.contains(it));
                intent
                    .deleted_by_others
                    .extend(leaving.map(|it| it.item.key.clone()));
            }
            Edit::Purge => intent.cause = Cause::Purge,
        }
        intent.marks.sort();
        intent.marks.dedup();
        // The previous step may still be retrying when this one begins.
        let mut during = intent.clone();
        during.replaced = intent.replaced.clone().or(self.intent.replaced.clone());
        if self.intent.cause == Cause::FailedRelease && settings.atomic {
            let is_cleaned_up =
                |item: &Item| item.key.kind != Kind::Claim && has(&self.intent.abandoned, &item.key);
            during.wanted.retain(|it| !is_cleaned_up(it));
        }
        (during, intent)
    }
}

fn title(edit: &Edit) -> String {
    let list = |keys: &mut dyn Iterator<Item = &Key>| keys.map(Key::to_string).collect::<Vec<_>>().join(", ");
    match edit {
        Edit::Commit(Change::Add(items)) => {
            let place = items.first().map(|it| it.place.to_string()).unwrap_or_default();
            format!("add {} to {place}", list(&mut items.iter().map(|it| &it.key)))
        }
        Edit::Commit(Change::Remove(removed)) => {
            format!("remove {}", list(&mut removed.iter().map(|it| &it.0)))
        }
        Edit::Commit(Change::Move(keys, to)) => format!("move {} to {to}", list(&mut keys.iter())),
        Edit::Commit(Change::Rename(key, name)) => format!("rename {key} to {name}"),
        Edit::Commit(Change::Edit(key)) => format!("edit {key}"),
        Edit::Commit(Change::Create(app)) => format!("add application {}", Place::manifests(*app)),
        Edit::Commit(Change::Merge(from, to)) => {
            format!("merge {} into {}", Place::manifests(*from), Place::manifests(*to))
        }
        Edit::Commit(Change::MoveChart(chart, app)) => {
            format!(
                "move chart {} to {}",
                Place {
                    app: *app,
                    chart: Some(*chart)
                },
                Place::manifests(*app)
            )
        }
        Edit::Commit(Change::Several(changes)) => {
            Vec::from_iter(changes.iter().map(|it| title(&Edit::Commit(it.clone())))).join("; ")
        }
        Edit::Relabel(change) => format!(
            "relabel the clusters, to {}",
            title(&Edit::Commit(change.clone()))
        ),
        Edit::Adopt(item) => format!("add the existing {} to {}", item.key, item.place),
        Edit::Break(change, defect) => {
            let change = change
                .clone()
                .map(|it| title(&Edit::Commit(it)) + ", and ")
                .unwrap_or_default();
            match defect {
                Defect::Syntax(app) => format!("{change}break a file of {}", Place::manifests(*app)),
                Defect::Typo(app) => format!("{change}misspell the kind of {}", Place::manifests(*app)),
                Defect::Excluded(app) => format!("{change}exclude and break {}", Place::manifests(*app)),
                Defect::Item(item) => format!("{change}add the failing {} to {}", item.key, item.place),
                Defect::Immutable(key) => format!("{change}edit an immutable field of {key}"),
            }
        }
        Edit::RollBackByHand(keys) => format!("roll back by hand, and remove {}", list(&mut keys.iter())),
        Edit::Revert => "revert the last commit".to_owned(),
        Edit::Fix => "fix the last commit".to_owned(),
        Edit::Undo { is_confirmed } => format!("undo{}", if *is_confirmed { " with --yes" } else { "" }),
        Edit::Delete(app) => format!("delete application {}", Place::manifests(*app)),
        Edit::SwitchChartMode(app) => format!("switch the chart mode of {}", Place::manifests(*app)),
        Edit::MarkApplication(app) => format!("mark application {}", Place::manifests(*app)),
        Edit::MarkLive(key, (annotation, _)) => format!("annotate the live {key} with {annotation}"),
        Edit::Create(Foreign { item, owner }) => {
            let relation = owner
                .iter()
                .map(|it| format!(", owned by {it}"))
                .chain(item.uses.iter().map(|it| format!(", which uses {it}")));
            format!("somebody creates {}{}", item.key, relation.collect::<String>())
        }
        Edit::Leave => "other people delete their pods and custom objects".to_owned(),
        Edit::Disconnect => "take member-2 offline".to_owned(),
        Edit::Reconnect => "bring member-2 back".to_owned(),
        Edit::Purge => "purge".to_owned(),
        Edit::Expire => "wait for everything that must go".to_owned(),
    }
}
