//! Histories whose commits change several applications at once, under waves: they rename, split, merge and swap them.

use super::Generator;
use crate::history::{Change, Defect, Edit, History};
use crate::model::{APPS, App, Format, Item, Kind, Place, Settings, Variant};

pub(crate) fn refactorings(seed: u64, outages: bool) -> History {
    let mut generator = Generator::new(seed);
    let format = [Format::Sources, Format::Flux, Format::Flux, Format::ArgoCd][generator.below(4)];
    generator.settings = Settings {
        retention: generator.chance(40),
        waves: true,
        kustomize: generator.chance(20),
        refactors: true,
        release_options: seed % 2 == 1,
        outages,
        rollbacks: seed % 4 == 1,
        format,
        approval: generator.chance(25) && format != Format::Sources,
        // Only a root of Argo CD with a directory for each cluster delivers its Applications to all.
        directories: generator.chance(30) || format == Format::ArgoCd,
        ..Settings::default()
    };
    generator.draw(Generator::refactoring_edit)
}

impl Generator {
    fn app(&mut self) -> App {
        let apps = Vec::from_iter(self.state.apps.iter().copied());
        match apps.len() {
            0 | 1 => APPS[self.below(APPS.len())],
            count => apps[self.below(count)],
        }
    }

    pub(super) fn any_place(&mut self) -> Place {
        let app = self.app();
        if self.settings.directories || self.chance(65) {
            return Place::manifests(app);
        }
        let own = self
            .state
            .items
            .iter()
            .map(|it| it.place)
            .find(|it| it.app == app && it.chart.is_some());
        own.unwrap_or(Place {
            app,
            chart: Some(2 * app as u8),
        })
    }

    fn refactoring_edit(&mut self, index: usize) -> Option<Edit> {
        if self.state.defect.is_some() {
            return Some(match self.below(20) {
                0..9 => Edit::Revert,
                9..19 => Edit::Fix,
                _ => Edit::Delete(self.state.defective_app()?),
            });
        }
        if index < 2 || !self.wanted().iter().any(Item::is_workload) {
            return Some(Edit::Commit(Change::Add(self.bundle()?)));
        }
        if self.settings.outages && self.chance(12) {
            return Some(if self.state.is_offline {
                Edit::Reconnect
            } else {
                Edit::Disconnect
            });
        }
        if self.settings.rollbacks
            && let Some(edit) = self.towards_rollback()
        {
            return Some(edit);
        }
        let (change, receiver) = self.refactoring()?;
        let app = if self.chance(75) { receiver } else { self.app() };
        Some(match self.below(100) {
            0..36 => Edit::Commit(change),
            36..70 => Edit::Break(
                Some(change),
                self.failing(Kind::Job, Variant::Failing, Place::manifests(app)),
            ),
            70..76 => Edit::Break(Some(change), Defect::Syntax(app)),
            76..80 => Edit::Break(Some(change), Defect::Typo(app)),
            80..82 => Edit::Break(Some(change), Defect::Excluded(app)),
            82..95 => Edit::Relabel(change),
            95..98 => Edit::Revert,
            98 => Edit::Delete(app),
            _ => Edit::Expire,
        })
    }

    /// Moves an object to another application's release, or else rolls back the release that has just lost one.
    fn towards_rollback(&mut self) -> Option<Edit> {
        let mut items = self.wanted();
        if let Some(place) = self.state.shrunk_release().filter(|_| self.chance(90)) {
            items.retain(|it| it.place == place);
            items.truncate(if self.chance(40) { 1 } else { items.len() });
            return Some(Edit::RollBackByHand(items.into_iter().map(|it| it.key).collect()));
        }
        items.retain(|it| it.place.chart.is_some());
        let (item, app) = (self.pick(&items).filter(|_| self.chance(60))?, self.pick(&APPS)?);
        let chart = Some(2 * app as u8);
        Some(Edit::Commit(Change::Move(vec![item.key], Place { app, chart })))
    }

    /// A change, and an application that it adds to.
    fn refactoring(&mut self) -> Option<(Change, App)> {
        let (wanted, to) = (self.wanted(), self.place());
        let workloads = Vec::from_iter(wanted.iter().filter(|it| it.is_workload()).cloned());
        let (item, other, new) = (self.pick(&workloads)?, self.pick(&wanted)?, self.pick(&APPS)?);
        let (from, group) = (item.place.app, self.group(&item));
        let (mut changes, receiver) = match self.below(10) {
            0 | 1 => (vec![Change::Create(new), Change::Merge(from, new)], new),
            2 => (vec![Change::Create(new), self.move_to(&item, new)], new),
            3 => (vec![Change::Merge(from, to.app)], to.app),
            4 => (
                vec![self.move_to(&item, other.place.app), self.move_to(&other, from)],
                other.place.app,
            ),
            5 => (vec![self.move_to(&item, to.app)], to.app),
            6 => {
                let (removed, added) = (group.into_iter().map(|it| (it.key, it.place)), self.bundle()?);
                let receiver = added.first()?.place.app;
                (
                    vec![Change::Remove(removed.collect()), Change::Add(added)],
                    receiver,
                )
            }
            7 | 8 => (
                vec![Change::Move(group.into_iter().map(|it| it.key).collect(), to)],
                to.app,
            ),
            _ => (vec![self.change()?], to.app),
        };
        match self.below(3) {
            0 => changes.push(Change::Edit(item.key)),
            1 => changes.push(Change::Rename(
                item.key.clone(),
                format!("{}-r{}", item.key.name, self.serial),
            )),
            _ => {}
        }
        Some((Change::Several(changes), receiver))
    }

    fn move_to(&mut self, item: &Item, app: App) -> Change {
        match item.place.chart {
            Some(chart) => Change::MoveChart(chart, app),
            None => Change::Move(
                self.group(item).into_iter().map(|it| it.key).collect(),
                Place::manifests(app),
            ),
        }
    }
}

#[test]
fn a_few_hundred_seeds_have_every_refactoring() {
    let text: String = (0..200)
        .map(|seed| format!("{:?}", refactorings(seed, true)))
        .collect();
    for word in "Sources|Flux|ArgoCd|approval: true|Create(|Merge(|MoveChart(|Move(|Edit(|Rename(|Relabel(|Typo(|Excluded(|Syntax(|Revert|Fix|Reconnect|RollBackByHand".split('|') {
        assert!(text.contains(word), "no history has {word}");
    }
}
