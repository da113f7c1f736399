//! The random edits that commits consist of.

use clock::SplitMix;
use fleet_api::sources::SourceFormat;

use super::layout::{App, BASE, Clusters, Flaw, Item, Kind, Layout};
use crate::fleet::side;

/// Keeps a long run from growing.
const MAX_APPS: usize = 4;

pub(super) fn pick<T>(random: &mut SplitMix, all: impl IntoIterator<Item = T>) -> Option<T> {
    let mut all = Vec::from_iter(all);
    (!all.is_empty()).then(|| all.swap_remove(random.below(all.len())))
}

/// Edits a working copy.
pub(super) struct Author {
    pub(super) layout: Layout,
    random: SplitMix,
    /// Is set for the seeds that start with a chart, and switch `chartMode`.
    modes: Option<SplitMix>,
    /// The last number that was used in a name or as a version.
    serial: usize,
}

impl Author {
    /// Starts with two Sources and three objects.
    pub(super) fn new(seed: u64) -> Self {
        let mut random = SplitMix::named(seed, "author");
        let format = match seed % 16 {
            2 => Some(SourceFormat::Argocd),
            6 => Some(SourceFormat::Flux),
            _ => None,
        };
        let layout = Layout {
            allows_force_push: random.coin(),
            retains_data: random.below(4) == 0,
            format,
            charts_as_objects: format == Some(SourceFormat::Argocd),
            ..Layout::default()
        };
        let mut author = Self {
            modes: (seed.is_multiple_of(6) && layout.format.is_none())
                .then(|| SplitMix::named(seed, "chart modes")),
            layout,
            random,
            serial: 0,
        };
        let mut base = App {
            is_child: true,
            is_dependent: false,
            ..author.new_app()
        };
        if matches!(base.clusters, Clusters::Only(_)) {
            base.clusters = Clusters::All;
        }
        author.layout.apps.insert(BASE.to_owned(), base);
        author.add_source();
        for _ in 0..3 {
            author.add_item();
        }
        if author.modes.is_some()
            && let Some(item) = author.layout.items.values_mut().next()
        {
            item.kind = Kind::Chart;
        }
        author
    }

    fn next(&mut self) -> usize {
        self.serial += 1;
        self.serial
    }

    pub(super) fn any_source(&mut self) -> String {
        self.other_source("").expect("the base is never removed")
    }

    fn other_source(&mut self, except: &str) -> Option<String> {
        pick(
            &mut self.random,
            self.layout.apps.keys().filter(|it| *it != except),
        )
        .cloned()
    }

    fn new_app(&mut self) -> App {
        App {
            directory: format!("dir-{}", self.next()),
            clusters: [
                Clusters::All,
                Clusters::All,
                Clusters::PerSide,
                Clusters::Only(side(1)),
            ][self.random.below(4)],
            is_child: self.random.coin(),
            is_dependent: self.random.below(3) == 0,
            has_rollout: self.random.below(4) == 0,
            version: self.serial,
            flaw: None,
        }
    }

    fn add_source(&mut self) -> String {
        let (app, name) = (self.new_app(), format!("app-{}", self.serial));
        self.layout.apps.insert(name.clone(), app);
        name
    }

    fn add_item(&mut self) -> String {
        let kinds = [
            Kind::ConfigMap,
            Kind::ConfigMap,
            Kind::Claim,
            Kind::Claim,
            Kind::Deployment,
            Kind::Chart,
        ];
        let item = Item {
            kind: kinds[self.random.below(kinds.len())],
            source: self.any_source(),
            version: self.next(),
            subdirectory: String::new(),
            side: (self.random.below(3) == 0).then(|| side(self.serial)),
        };
        let name = format!("item-{}", self.serial);
        let subject = format!("add {name}: {item:?}");
        self.layout.items.insert(name, item);
        subject
    }

    /// Makes one edit, and describes it.
    pub(super) fn edit(&mut self) -> String {
        let subject = match self.random.below(12) {
            0 => None,
            1 => {
                self.layout.readme = self.next();
                Some("edit the README".to_owned())
            }
            2..=4 => self.edit_source(),
            _ => self.edit_item(),
        };
        let subject = subject.unwrap_or_else(|| self.add_item());
        if self.modes.as_mut().is_none_or(|it| it.below(3) > 0) {
            return subject;
        }
        self.layout.charts_as_objects ^= true;
        format!("{subject}; charts as objects: {}", self.layout.charts_as_objects)
    }

    fn edit_item(&mut self) -> Option<String> {
        let name = pick(&mut self.random, self.layout.items.keys())?.clone();
        let (serial, from) = (self.next(), self.layout.items[&name].source.clone());
        let to = self.other_source(&from);
        let items = &mut self.layout.items;
        Some(match (self.random.below(9), to) {
            (0, _) => {
                items.remove(&name);
                format!("remove {name}")
            }
            (1, _) => {
                let item = items.remove(&name)?;
                items.insert(format!("item-{serial}"), item);
                format!("rename {name} to item-{serial}")
            }
            (2, _) => {
                items.get_mut(&name)?.subdirectory = format!("sub-{serial}/");
                format!("move the file of {name}")
            }
            (choice @ 3..=6, Some(to)) => {
                let other = items.iter_mut().find(|it| choice > 4 && it.1.source == to);
                let subject = if let Some((other, item)) = other {
                    item.source.clone_from(&from);
                    format!("swap {name} of {from} with {other} of {to}")
                } else {
                    format!("move {name} from {from} to {to}")
                };
                let item = items.get_mut(&name)?;
                item.source = to;
                if self.random.coin() {
                    item.version = serial;
                }
                subject
            }
            _ => {
                items.get_mut(&name)?.version = serial;
                format!("edit {name} to version {serial}")
            }
        })
    }

    fn edit_source(&mut self) -> Option<String> {
        Some(match (self.random.below(5), self.other_source(BASE)) {
            (0, Some(name)) => {
                self.layout.apps.remove(&name);
                self.layout.items.retain(|_, it| it.source != name);
                format!("remove Source {name}")
            }
            (1, Some(old)) => {
                let new = self.add_source();
                self.layout.apps.remove(&old);
                for item in self.layout.items.values_mut().filter(|it| it.source == old) {
                    item.source.clone_from(&new);
                }
                format!("rename Source {old} to {new}: {:?}", self.layout.apps[&new])
            }
            (0..=3, _) if self.layout.apps.len() < MAX_APPS => {
                let name = pick(&mut self.random, self.layout.items.keys())?.clone();
                let source = self.add_source();
                self.layout.items.get_mut(&name)?.source.clone_from(&source);
                format!(
                    "move {name} to the new Source {source}: {:?}",
                    self.layout.apps[&source]
                )
            }
            _ => {
                let (name, serial) = (self.any_source(), self.next());
                self.layout.apps.get_mut(&name)?.directory = format!("dir-{serial}");
                format!("rename the directory of {name}")
            }
        })
    }

    /// Gives a Source content that it never had, with this flaw or none.
    pub(super) fn release(&mut self, source: &str, flaw: Option<Flaw>) {
        let version = self.next();
        if let Some(app) = self.layout.apps.get_mut(source) {
            (app.version, app.flaw) = (version, flaw);
        }
    }
}
