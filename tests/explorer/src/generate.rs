//! Makes the history of a seed, by drawing edits until enough of them apply.

mod commits;

pub(crate) use self::commits::refactorings;
use crate::history::{Change, Defect, Edit, Foreign, History, State, anchor};
use crate::model::{App, Format, Item, Key, Kind, MARKS, Namespace, Place, Settings, Variant, has};

const EDITS: usize = 10;

/// A history of two Sources, whose commits fail in only one.
pub(crate) fn history(seed: u64) -> History {
    let mut generator = Generator::new(seed);
    generator.settings = Settings {
        retention: generator.chance(55),
        waves: generator.chance(20),
        atomic: generator.chance(50),
        release_options: seed % 2 == 1,
        recreate: generator.chance(30),
        kustomize: generator.chance(20),
        marked_chart: generator.chance(10).then_some(Place {
            app: App::A,
            chart: Some(0),
        }),
        ..Settings::default()
    };
    generator.draw(Generator::edit)
}

struct Generator {
    random: u64,
    settings: Settings,
    state: State,
    /// Makes names unique.
    serial: usize,
}

impl Generator {
    fn new(seed: u64) -> Self {
        Self {
            random: seed,
            settings: Settings::default(),
            state: State::default(),
            serial: 0,
        }
    }

    /// Ends early if two applications are deleted.
    fn draw(mut self, edit: fn(&mut Self, usize) -> Option<Edit>) -> History {
        let mut edits = Vec::new();
        while edits.len() < EDITS && self.state.deleted_apps.len() < 2 {
            self.serial = edits.len() + 1;
            if let Some(edit) = edit(&mut self, edits.len())
                && let Some(next) = self.state.after(&edit, &self.settings)
                && edits.last() != Some(&edit)
            {
                self.state = next;
                edits.push(edit);
            }
        }
        History {
            settings: self.settings,
            edits,
        }
    }

    /// SplitMix64, so that a seed means the same history on every platform and with every version of a dependency.
    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit.max(1) as u64) as usize
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        choices.get(self.below(choices.len())).cloned()
    }

    fn place(&mut self) -> Place {
        if self.settings.refactors {
            return self.any_place();
        }
        let app = if self.chance(70) { App::A } else { App::B };
        let chart = [None, None, None, Some(0), Some(0), Some(0), Some(1)][self.below(7)];
        Place {
            app,
            chart: chart.map(|it| it + 2 * app as u8),
        }
    }

    fn fresh(&mut self, kind: Kind, namespace: Namespace, stem: &str, place: Place) -> Item {
        let mut item = Item::new(
            Key::new(kind, namespace, &format!("{stem}-{}", self.serial)),
            place,
        );
        item.mark = self.chance(8).then(|| MARKS[self.below(MARKS.len())]);
        item
    }

    fn wanted(&self) -> Vec<Item> {
        let is_editable = |item: &&Item| **item != anchor(item.place.app);
        self.state.items.iter().filter(is_editable).cloned().collect()
    }

    fn edit(&mut self, index: usize) -> Option<Edit> {
        if self.state.defect.is_some() {
            return Some(match self.below(10) {
                0..4 => Edit::Revert,
                4..7 => Edit::Fix,
                7..9 => Edit::Undo {
                    is_confirmed: self.chance(30),
                },
                _ => Edit::Delete(self.state.defective_app()?),
            });
        }
        if index < 2 || self.wanted().is_empty() {
            return Some(Edit::Commit(Change::Add(self.bundle()?)));
        }
        let app = self.place().app;
        Some(match self.below(100) {
            0..40 => Edit::Commit(self.change()?),
            40..56 => self.failing_commit()?,
            56..59 => Edit::Revert,
            59..68 => Edit::Undo {
                is_confirmed: self.chance(30),
            },
            68..70 => Edit::Delete(app),
            70..73 => Edit::SwitchChartMode(app),
            73 => Edit::MarkApplication(app),
            74..78 => {
                let key = self.pick(&self.live_keys())?;
                Edit::MarkLive(key, self.pick(&MARKS)?)
            }
            78..82 => {
                let bundle = self.bundle()?;
                let item = bundle
                    .into_iter()
                    .find(|it| it.uses.is_empty() && it.key.kind != Kind::Job)?;
                Edit::Adopt(item)
            }
            82..94 => Edit::Create(self.foreign()?),
            94..96 => Edit::Leave,
            96..98 => Edit::Purge,
            _ => Edit::Expire,
        })
    }

    /// An object alone, with those that it was added with, or with its whole chart.
    fn group(&mut self, item: &Item) -> Vec<Item> {
        let serial = |item: &Item| item.key.name.split('-').nth(1).map(str::to_owned);
        let scope = self.below(3);
        let is_included = |other: &Item| {
            other.place == item.place
                && (other == item
                    || scope == 1 && serial(other) == serial(item)
                    || scope == 2 && item.place.chart.is_some())
        };
        self.wanted().into_iter().filter(is_included).collect()
    }

    fn change(&mut self) -> Option<Change> {
        let (wanted, to) = (self.wanted(), self.place());
        let item = self.pick(&wanted)?;
        let group = self.group(&item);
        Some(match self.below(100) {
            0..22 => Change::Add(self.bundle()?),
            22..60 => Change::Remove(group.iter().map(|it| (it.key.clone(), it.place)).collect()),
            60..78 => Change::Move(
                group
                    .iter()
                    .filter(|it| !it.is_hook())
                    .map(|it| it.key.clone())
                    .collect(),
                to,
            ),
            78..85 => Change::Rename(item.key.clone(), format!("{}-r{}", item.key.name, self.serial)),
            85..89 => Change::Add(vec![Item {
                place: Place::manifests(to.app),
                ..item
            }]),
            _ => {
                let is_dropped = |it: &&Item| {
                    !has(&wanted, &it.key) && matches!(it.variant, Variant::Plain | Variant::DeletesClaims)
                };
                let dropped: Vec<Item> = self.state.known.iter().filter(is_dropped).cloned().collect();
                let first = self.pick(&dropped)?;
                let place = if self.chance(50) { first.place } else { to };
                let again = dropped
                    .iter()
                    .filter(|it| **it == first || first.uses.contains(&it.key));
                Change::Add(
                    again
                        .map(|it| Item {
                            place,
                            is_edited: false,
                            ..it.clone()
                        })
                        .collect(),
                )
            }
        })
    }

    fn failing_commit(&mut self) -> Option<Edit> {
        let change = self.change()?;
        let place = match &change {
            Change::Add(items) => items.first()?.place,
            Change::Remove(removed) => removed.first()?.1,
            Change::Move(_, to) => *to,
            Change::Rename(key, _) => self.wanted().iter().find(|it| it.key == *key)?.place,
            Change::Edit(_)
            | Change::Create(_)
            | Change::Merge(..)
            | Change::MoveChart(..)
            | Change::Several(_) => return None,
        };
        let (kind, variant, place) = match self.below(20) {
            0 => return Some(Edit::Break(Some(change), Defect::Syntax(place.app))),
            1..6 => {
                let item = self
                    .pick(&self.wanted())
                    .filter(|it| matches!(it.key.kind, Kind::Claim | Kind::ConfigMap))?;
                return Some(Edit::Break(None, Defect::Immutable(item.key)));
            }
            6..12 if place.chart.is_some() => (Kind::ConfigMap, Variant::Failing, place),
            12..17 if place.chart.is_some() => (Kind::Job, Variant::FailingHook, place),
            _ => (Kind::Job, Variant::Failing, Place::manifests(place.app)),
        };
        Some(Edit::Break(Some(change), self.failing(kind, variant, place)))
    }

    fn failing(&mut self, kind: Kind, variant: Variant, place: Place) -> Defect {
        Defect::Item(Item {
            variant,
            mark: None,
            ..self.fresh(kind, Namespace::Existing, "broken", place)
        })
    }

    /// Objects that belong together.
    fn bundle(&mut self) -> Option<Vec<Item>> {
        let (place, namespace_key) = (self.place(), Key::delivered_namespace());
        let mut items = Vec::new();
        let mut namespace = Namespace::Existing;
        if has(&self.state.items, &namespace_key) && self.chance(60) {
            namespace = Namespace::Delivered;
        } else if !has(&self.state.known, &namespace_key) && self.chance(25) {
            items.push(Item::new(namespace_key, place));
            namespace = Namespace::Delivered;
        }
        let (workload, used): (_, &[(Kind, &str)]) = match self.below(16) {
            0..2 => (
                Some((Kind::Deployment, "web")),
                &[(Kind::ConfigMap, "config"), (Kind::ServiceAccount, "account")],
            ),
            2..5 => (
                Some((Kind::Deployment, "db")),
                &[(Kind::Claim, "data"), (Kind::Secret, "password")],
            ),
            5..8 => (Some((Kind::StatefulSet, "store")), &[(Kind::Secret, "password")]),
            8..10 => (None, &[(Kind::Claim, "data"), (Kind::ConfigMap, "config")]),
            10..13 if has(&self.state.known, &Key::crd()) => (None, &[(Kind::Widget, "widget")]),
            10..13 => {
                // A root of Argo CD keeps a CRD as if it were marked.
                let mark = (self.settings.format == Format::ArgoCd).then_some(MARKS[0]);
                items.push(Item {
                    mark,
                    ..Item::new(Key::crd(), place)
                });
                items.push(self.fresh(Kind::RoleBinding, namespace, "operator", place));
                if place.chart.is_none() {
                    items.push(self.fresh(Kind::Widget, namespace, "widget", place));
                }
                (
                    Some((Kind::Deployment, "operator")),
                    &[(Kind::ServiceAccount, "account")],
                )
            }
            _ => return self.hook().map(|it| vec![it]),
        };
        let used: Vec<Item> = used
            .iter()
            .map(|(kind, stem)| self.fresh(*kind, namespace, stem, place))
            .collect();
        if let Some((kind, stem)) = workload {
            let mut item = self.fresh(kind, namespace, stem, place);
            item.uses = used.iter().map(|it| it.key.clone()).collect();
            // Some workloads also mount the claim of another chart or application.
            let other = self
                .pick(&self.wanted())
                .filter(|it| it.key.kind == Kind::Claim && !it.is_hook());
            item.uses
                .extend(other.map(|it| it.key).filter(|it| it.namespace == namespace));
            if kind == Kind::StatefulSet && self.chance(65) {
                item.variant = Variant::DeletesClaims;
            }
            items.push(item);
        }
        Some([items, used].concat())
    }

    fn hook(&mut self) -> Option<Item> {
        let neighbor = self.pick(&self.wanted()).filter(|it| it.place.chart.is_some())?;
        let kind = self.pick(&[Kind::Job, Kind::Claim, Kind::Secret])?;
        let mut hook = self.fresh(kind, Namespace::Existing, "hook", neighbor.place);
        hook.variant = Variant::Hook;
        if kind == Kind::Job {
            hook.uses = neighbor
                .uses
                .into_iter()
                .filter(|it| it.namespace == Namespace::Existing)
                .collect();
        } else if self.chance(30) {
            hook.mark = self.pick(&MARKS);
        }
        Some(hook)
    }

    /// The objects that the members may have, including the claims of StatefulSets.
    fn live_keys(&self) -> Vec<Key> {
        let items = self
            .state
            .known
            .iter()
            .filter(|it| !it.is_hook() && **it != anchor(it.place.app));
        let keys = items.flat_map(|item| {
            let name = format!("data-{}-0", item.key.name);
            let claim = (item.key.kind == Kind::StatefulSet)
                .then(|| Key::new(Kind::Claim, item.key.namespace, &name));
            claim.into_iter().chain([item.key.clone()])
        });
        keys.collect()
    }

    fn foreign(&mut self) -> Option<Foreign> {
        let target = self.pick(&self.live_keys())?;
        let (kind, owner, uses) = match (target.kind, self.chance(80)) {
            (Kind::Claim, _) | (Kind::ConfigMap | Kind::Secret | Kind::ServiceAccount, true) => {
                (Kind::Pod, None, vec![target.clone()])
            }
            (Kind::Crd, _) => (Kind::Widget, None, Vec::new()),
            (Kind::Namespace, _) => (self.pick(&[Kind::Claim, Kind::ConfigMap])?, None, Vec::new()),
            (Kind::Widget | Kind::Deployment | Kind::ConfigMap, _) => {
                (Kind::Claim, Some(target.clone()), Vec::new())
            }
            _ => return None,
        };
        let mut item = self.fresh(kind, target.namespace, "other", Place::manifests(App::A));
        item.mark = (matches!(kind, Kind::Claim | Kind::ConfigMap) && self.chance(35))
            .then(|| MARKS[self.below(MARKS.len())]);
        Some(Foreign {
            item: Item { uses, ..item },
            owner,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_hundred_seeds_have_every_edit_and_defect() {
        let text: String = (0..200)
            .map(|seed| format!("{:?}", history(seed).edits))
            .collect();
        let words = "Add( Remove( Move( Rename( Adopt( Syntax( Immutable( FailingHook Revert Fix Undo Delete( SwitchChartMode \
                     MarkApplication MarkLive Create( Leave Purge Expire DeletesClaims Widget Delivered";
        for word in words.split_whitespace() {
            assert!(text.contains(word), "no history has {word}");
        }
    }
}
