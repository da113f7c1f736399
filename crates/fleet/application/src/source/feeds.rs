//! The feeds of a build, and how they differ from those on the hub.

use std::collections::{BTreeMap, BTreeSet};

use distribution::variants;
use fleet_api::drops::Changes;
use fleet_api::entry::Digest;
use fleet_api::feed::Feed;
use fleet_api::resolver::{self, Resolver};
use fleet_api::sources::RENDERED_DIGEST;
use fleet_api::{change_set, overrides, retention};
use machinery::meta;
use serde_json::{Value, json};

use super::{Application, Directory};
use crate::{Error, applied};

/// What a build takes from an application.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Difference {
    /// The objects that some cluster loses.
    pub dropped: Vec<Feed>,
    /// Whether it changes a chart or its values, so that a release may drop objects, or take over the dropped ones.
    pub changes_charts: bool,
}

/// The objects of each variant by their identities, or `None` if it is held. Without variants, the one name is empty.
type Variants = BTreeMap<String, Option<BTreeMap<String, Feed>>>;

fn by_identity<'a>(feeds: impl Iterator<Item = &'a Feed>) -> BTreeMap<String, Feed> {
    let objects = feeds.filter(|it| !applied::is_rollout(it) && !applied::is_override(it));
    objects.map(|it| (it.identity_text(), it.clone())).collect()
}

/// Returns what the clusters of a variant in `from` may lack in `to`. A directory that `to` lacks may have become any.
fn missing<'a>(from: &'a Variants, to: &Variants) -> BTreeSet<&'a Feed> {
    let mut by_directory = BTreeMap::<_, Vec<_>>::new();
    for (name, objects) in to {
        by_directory
            .entry(variants::directory(name))
            .or_default()
            .extend(objects);
    }
    let (any, mut missing) = (Vec::from_iter(to.values().flatten()), BTreeSet::new());
    for (name, objects) in from {
        let others = by_directory.get(variants::directory(name)).unwrap_or(&any);
        let lacking = objects
            .iter()
            .flatten()
            .filter(|(identity, _)| others.iter().any(|it| !it.contains_key(*identity)));
        missing.extend(lacking.map(|it| it.1));
    }
    missing
}

impl Directory {
    /// Returns whether a Subscription has other content.
    pub(crate) fn changes(&self, subscription: &Value) -> bool {
        meta::annotation(subscription, RENDERED_DIGEST) != Some(&self.digest().to_string())
    }

    /// Returns a digest of its charts and their values, which is empty without a chart.
    pub fn charts_digest(&self) -> String {
        let is_chart = |it: &Value| Feed::from_object(it).is_chart();
        let inputs = Vec::from_iter(
            self.objects
                .iter()
                .filter(|it| is_chart(it) || overrides::is_override(it)),
        );
        let digest = || Digest::from_bytes(json!(inputs).to_string().as_bytes()).hex()[..12].to_owned();
        inputs
            .iter()
            .any(|it| is_chart(it))
            .then(digest)
            .unwrap_or_default()
    }
}

impl Application<'_> {
    async fn variants(&self, directory: &Directory) -> Result<Variants, Error> {
        let resolved = self.resolve(self.place(directory).await?).await?;
        let feeds = resolved.into_iter().map(|it| Ok(Feed::from_object(&it?.object)));
        let Some(all) = &directory.per_cluster else {
            let feeds: Vec<Feed> = feeds.collect::<Result<_, Error>>()?;
            return Ok([(String::new(), Some(by_identity(feeds.iter())))].into());
        };
        let feeds = Vec::from_iter(feeds);
        let objects = |it: &super::Members| by_identity(it.objects.iter().flat_map(|it| &feeds[*it]));
        Ok(all
            .iter()
            .map(|(name, it)| (name.clone(), it.as_ref().ok().map(objects)))
            .collect())
    }

    /// Returns the objects of all variants of a build.
    ///
    /// # Errors
    /// If the hub does not respond, or the kind or name of an object of the only directory is invalid.
    pub async fn feeds(&self, directory: &Directory) -> Result<Vec<Feed>, Error> {
        let all = BTreeMap::from_iter(self.variants(directory).await?.into_values().flatten().flatten());
        Ok(all.into_values().collect())
    }

    /// Compares a build with the `live` Subscription. What an undo has left counts as delivered.
    ///
    /// # Errors
    /// As [`Self::feeds`].
    pub async fn difference(&self, directory: &Directory, live: &Value) -> Result<Difference, Error> {
        let (built, mut stored) = (self.variants(directory).await?, Variants::new());
        if resolver::varies_by_cluster(&Feed::all_from_spec(live)) {
            let all = self.directories().await?;
            for (name, listing) in all.directories.iter().filter(|it| it.1.is_known()) {
                let objects = listing
                    .objects
                    .iter()
                    .filter_map(|it| Some(&all.objects.get(*it)?.feed));
                stored.insert(name.clone(), Some(by_identity(objects)));
            }
        }
        // An interrupted apply may have stored its directories, but not its feeds.
        let is_interrupted = change_set::held_by(live).is_some();
        if stored.is_empty() || is_interrupted {
            stored.insert(
                String::new(),
                Some(by_identity(Resolver::new(live).objects().iter())),
            );
        }
        let undone = [(
            String::new(),
            Some(by_identity(retention::undone_data(live).iter())),
        )]
        .into();
        let charts = directory.charts_digest();
        let has_chart = stored.values().flatten().flatten().any(|it| it.1.is_chart());
        let dropped = Vec::from_iter(
            missing(&stored, &built)
                .union(&missing(&undone, &built))
                .map(|it| (*it).clone()),
        );
        Ok(Difference {
            changes_charts: (has_chart || !dropped.is_empty())
                && !charts.is_empty()
                && charts != Changes::of(live).unwrap_or_default().charts,
            dropped,
        })
    }
}

#[test]
fn a_variant_is_compared_with_those_that_its_clusters_may_get() {
    // `DIRECTORY=OBJECTS`, with one object for each letter, and `!` for a variant that is held.
    let parse = |text: &str| {
        Variants::from_iter(
            text.split(' ')
                .filter_map(|it| it.split_once('='))
                .map(|(name, objects)| {
                    let feeds =
                        Vec::from_iter(objects.chars().map(|it| {
                            Feed::from_value(&json!({"apiVersion": "v1", "kind": "Pod", "name": it}))
                        }));
                    (
                        name.to_owned(),
                        (objects != "!").then(|| by_identity(feeds.iter())),
                    )
                }),
        )
    };
    for (from, to, expected) in [
        ("=ab", "=ac", "b"),
        ("x=ab y=a", "x=ab y=a", ""),
        ("x=ab y=a", "x=a y=ab", "b"),
        ("x=ab y=a", "x=! y=a", ""),
        ("=ab", "x=ab y=a", "b"),
        ("x=ab y=c", "=a", "bc"),
        ("old=ab", "new=ab", ""),
    ] {
        let found = String::from_iter(missing(&parse(from), &parse(to)).iter().map(|it| &*it.name));
        assert_eq!(found, expected, "{from} to {to}");
    }
}
