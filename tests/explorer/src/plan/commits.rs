//! The steps of commits and relabels, and what they promise.

use std::collections::{BTreeMap, BTreeSet};

use super::{Action, Planner, Step, Wait};
use crate::history::{Defect, Edit, State, differ};
use crate::judge::{Cause, Intent, Promises};
use crate::model::{App, Item, has};

impl Planner<'_> {
    pub(super) fn commit(&self, next: &State) -> (Vec<Action>, Vec<Wait>) {
        let (settings, before) = (&self.renderer.settings, &self.state);
        let exclusion = |flag: &str, state: &State| {
            let Some(Defect::Excluded(app)) = state.defect else {
                return None;
            };
            let (root, app) = (self.renderer.root(), self.renderer.app(app));
            Some(Action::run(&format!(
                "source set {root} {flag} {app} --wait=false"
            )))
        };
        let mut actions = Vec::from_iter(exclusion("--include", before).or(exclusion("--exclude", next)));
        actions.extend(self.push(self.renderer.files(next), next));
        if next.is_offline {
            return (actions, vec![Wait::Delivered]);
        }
        let (Some(defect), Some(failed)) = (&next.defect, next.defective_app()) else {
            let removed = self.removed(next);
            let delivered = settings.refactors.then_some(Wait::Delivered);
            return (
                actions,
                self.ready(next)
                    .into_iter()
                    .chain(removed)
                    .chain(delivered)
                    .collect(),
            );
        };
        let mut waits = vec![match defect {
            Defect::Typo(_) => return (actions, vec![Wait::Held, Wait::Delivered]),
            Defect::Syntax(_) | Defect::Excluded(_) => Wait::RenderFailed(failed),
            Defect::Item(_) if settings.waves => Wait::RolledBack(failed),
            Defect::Item(Item { key, .. }) | Defect::Immutable(key) => {
                Wait::Reported(failed, key.name.clone())
            }
        }];
        // Only a changed application of a root reports the commit.
        let others = next.apps.iter().filter(|app| {
            **app != failed && (!settings.has_root() || differ(&before.items, &next.items, **app))
        });
        waits.extend(others.copied().map(Wait::Ready));
        waits.extend(settings.refactors.then_some(Wait::Delivered));
        (actions, waits)
    }

    /// A root is still ready until it notices a relabel, so this waits for the applications that come and go.
    pub(super) fn relabeled(&self, next: &State) -> Vec<Wait> {
        let added = next.apps.difference(&self.state.apps).copied().map(Wait::Ready);
        [
            added.collect(),
            vec![Wait::Delivered],
            self.removed(next),
            self.ready(next),
        ]
        .concat()
    }

    fn removed(&self, next: &State) -> Vec<Wait> {
        // What a failed commit has dropped goes only now. If it were added again sooner, it would keep its history.
        let before_defect = self
            .state
            .previous
            .iter()
            .flatten()
            .filter(|_| self.state.defect.is_some());
        let apps: BTreeSet<App> = before_defect
            .map(|it| it.place.app)
            .chain(self.state.apps.iter().copied())
            .collect();
        apps.difference(&next.apps).copied().map(Wait::Deleted).collect()
    }

    pub(super) fn ready(&self, state: &State) -> Vec<Wait> {
        if self.renderer.settings.has_root() {
            vec![Wait::RootReady]
        } else {
            state.apps.iter().copied().map(Wait::Ready).collect()
        }
    }

    /// Commits files and has them applied. A new Source comes first, because it is a receiver only once it exists.
    fn push(&self, files: BTreeMap<String, String>, next: &State) -> Vec<Action> {
        let sync = |name: String| Action::run(&format!("source sync {name} --wait=false"));
        let mut actions = vec![Action::Commit(files)];
        if !self.renderer.settings.has_root() {
            actions.extend(
                next.apps
                    .difference(&self.state.apps)
                    .map(|app| Action::CreateSource(Some(*app))),
            );
            actions.extend(self.state.apps.iter().map(|app| sync(self.renderer.app(*app))));
        } else if self.steps.is_empty() {
            actions.push(Action::CreateSource(None));
        } else {
            actions.push(sync(self.renderer.root()));
        }
        actions
    }

    /// The step before a relabel, which changes nothing in the members.
    pub(super) fn second_directory(&self, next: &State) -> Step {
        let mut files = self.renderer.files(&self.state);
        files.extend(self.renderer.files(next));
        let intent = Intent {
            cause: Cause::Time,
            promises: Promises::default(),
            ..self.intent.clone()
        };
        Step {
            title: format!("add the directory {}", self.renderer.directory(next)),
            actions: self.push(files, &self.state),
            waits: self.ready(&self.state),
            during: intent.clone(),
            after: intent,
        }
    }

    pub(super) fn label(&self, state: &State) -> Option<Action> {
        let (key, value) = (&self.renderer.id, self.renderer.directory(state));
        let line =
            format!("clusters label -l clusters.clusternet.io/cluster-name {key}={value} --overwrite --yes");
        self.renderer.settings.directories.then(|| Action::run(&line))
    }

    /// Completes the intents of a step that may change several applications, of which one may fail.
    pub(super) fn add_promises(&self, edit: &Edit, next: &State, [during, after]: [&mut Intent; 2]) {
        // A fix completes the commit that has failed.
        let before = self
            .state
            .previous
            .as_ref()
            .filter(|_| *edit == Edit::Fix)
            .unwrap_or(&self.state.items);
        let mut promises = Promises::between(before, &next.items);
        let Some(failed) = next.defective_app() else {
            promises.expected.clone_from(&next.items);
            // A revert gives back what the failed commit has not taken yet.
            if let Some(last) = self.steps.last().filter(|_| *edit == Edit::Revert) {
                promises.earlier.clone_from(&last.after.promises.earlier);
            }
            let missed = self.steps.iter().rev().take_while(|it| it.after.is_offline);
            for Step { after: intent, .. } in missed {
                if *edit == Edit::Reconnect {
                    promises.catch_up(&intent.promises, &next.items);
                }
                during.missed.extend(intent.wanted.iter().cloned());
            }
            if matches!(self.state.defect, Some(Defect::Typo(_))) {
                during.missed.extend(self.state.items.iter().cloned());
            }
            after.missed.clone_from(&during.missed);
            (during.promises, after.promises) = (promises.clone(), promises);
            return;
        };
        // A typo holds the parent, and a child that exists still follows its files.
        let follows = matches!(next.defect, Some(Defect::Typo(_))) && self.state.apps.contains(&failed);
        let is_failed = |it: &&Item| it.place.app == failed && !follows;
        let (own, others): (Vec<&Item>, Vec<&Item>) = next.items.iter().partition(is_failed);
        let earlier = before.iter().filter(|old| {
            is_failed(old) || own.iter().any(|it| it.key == old.key) || !has(&next.items, &old.key)
        });
        // An application that succeeds may edit an object that it keeps, and that the failed one has too.
        let is_kept = |old: &Item| others.iter().any(|it| it.key == old.key && it.place == old.place);
        promises.earlier = earlier
            .filter(|it| !it.is_hook() && !is_kept(it))
            .cloned()
            .collect();
        let added = |items: &[&Item]| {
            Vec::from_iter(items.iter().filter(|it| !has(before, &it.key)).copied().cloned())
        };
        after.wanted = [before.clone(), added(&others)].concat();
        promises.expected.clone_from(&promises.earlier);
        if !matches!(next.defect, Some(Defect::Item(_))) {
            promises.frozen.clone_from(&promises.earlier);
            during.wanted.clone_from(&after.wanted);
        } else if self.state.apps.contains(&failed) {
            (during.abandoned, after.abandoned) = (added(&own), added(&own));
            during.wanted.extend(added(&others));
        } else {
            // It has no version to go back to, so the first wave keeps the one that has failed.
            let (lost, kept): (Vec<Item>, _) = promises
                .dropped()
                .iter()
                .cloned()
                .partition(|it| it.place.app == failed);
            promises.expected = kept;
            after.wanted.retain(|it| !has(&lost, &it.key));
            after.wanted.extend(added(&own));
            (after.cause, after.abandoned) = (Cause::Drop, Vec::new());
            during.clone_from(after);
        }
        (during.promises, after.promises) = (promises.clone(), promises);
    }
}
