//! The feeds of a build, by which a Source finds the objects that may move to another.

use std::collections::{BTreeMap, BTreeSet};

use distribution::directories::Directories;
use fleet_api::feed::Feed;

use super::{Application, Directory};
use crate::Error;

/// The feeds of a build. The lists differ only if it has variants.
#[derive(Debug)]
pub struct Feeds {
    /// Those of any variant.
    pub anywhere: Vec<Feed>,
    /// Those that all variants have.
    pub everywhere: Vec<Feed>,
    /// Those that no variant on the hub loses.
    pub remaining: Vec<Feed>,
}

/// The identities of each variant's objects.
type Identities<'a> = BTreeMap<&'a str, BTreeSet<String>>;

/// Returns what the stored variants lose. One that is gone loses everything.
fn lost(stored: &Directories, built: &Identities<'_>) -> BTreeSet<String> {
    let lost = stored.directories.iter().flat_map(|(name, listing)| {
        let had = listing
            .objects
            .iter()
            .filter_map(|it| Some(stored.objects.get(*it)?.feed.identity_text()));
        had.filter(|it| built.get(name.as_str()).is_none_or(|now| !now.contains(it)))
    });
    lost.collect()
}

impl Application<'_> {
    /// # Errors
    /// If the hub does not respond, or the kind or name of an object of the only directory is invalid.
    pub async fn feeds(&self, directory: &Directory) -> Result<Feeds, Error> {
        let resolved = self.resolve(self.place(directory).await?).await?;
        let feeds = resolved.into_iter().map(|it| Ok(Feed::from_object(&it?.object)));
        let Some(all) = &directory.per_cluster else {
            let feeds: Vec<Feed> = feeds.collect::<Result<_, Error>>()?;
            return Ok(Feeds {
                anywhere: feeds.clone(),
                everywhere: feeds.clone(),
                remaining: feeds,
            });
        };
        let (feeds, mut distinct, mut built) = (Vec::from_iter(feeds), BTreeMap::new(), Identities::new());
        for (name, members) in all.iter().filter_map(|it| Some((it.0, it.1.as_ref().ok()?))) {
            let own = built.entry(name).or_default();
            for feed in members.objects.iter().flat_map(|it| &feeds[*it]) {
                own.insert(feed.identity_text());
                distinct.entry(feed.identity_text()).or_insert(feed);
            }
        }
        let is_everywhere = |identity: &String| built.values().all(|it| it.contains(identity));
        let stored = if distinct.keys().all(is_everywhere) {
            Directories::default()
        } else {
            self.directories().await?
        };
        let lost = lost(&stored, &built);
        let select = |is_wanted: &dyn Fn(&String) -> bool| {
            distinct
                .iter()
                .filter(|it| is_wanted(it.0))
                .map(|it| Feed::clone(it.1))
                .collect()
        };
        Ok(Feeds {
            anywhere: select(&|_| true),
            everywhere: select(&is_everywhere),
            remaining: select(&|it| {
                is_everywhere(it) || !(stored.directories.is_empty() || lost.contains(it))
            }),
        })
    }
}
