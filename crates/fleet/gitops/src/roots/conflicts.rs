//! Finds the objects that two applications of a root have with different content, before either is delivered. Pure.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::feed::Feed;
use fleet_api::sources::Source;
use fleet_api::{argocd, flux};
use machinery::meta;
use serde_json::Value;

use super::Applications;

impl Applications {
    /// Returns an object without the marks that say which application has it, and how that syncs it.
    fn content(&self, object: &Value) -> Value {
        let (mut object, tracking) = (
            object.clone(),
            Source::view(&self.root).spec().argocd().tracking_label(),
        );
        meta::ensure_map(&mut object["metadata"], "labels").retain(|key, _| {
            ![Some(flux::NAME_LABEL), Some(flux::NAMESPACE_LABEL), tracking].contains(&Some(key))
        });
        meta::ensure_annotations(&mut object)
            .retain(|key, _| key != argocd::TRACKING_ID && !key.starts_with("apps.tombolo.io/"));
        object
    }

    /// Returns a warning for each such object in the directory of a cluster. The labels and annotations of a Namespace are merged.
    pub fn conflicts(&self) -> BTreeSet<String> {
        let (mut warnings, mut seen) = (BTreeSet::new(), BTreeSet::new());
        for directory in BTreeSet::from_iter(self.planned.values().flat_map(|it| &it.directories)) {
            let tree = self
                .expansion
                .directories
                .get(directory)
                .into_iter()
                .flatten()
                .flatten()
                .filter(|it| !it.1.is_excluded);
            if !seen.insert(Vec::from_iter(tree.clone().map(|it| it.1.content.fingerprint))) {
                continue;
            }
            let mut first = BTreeMap::new();
            for (name, application) in tree {
                let objects = application
                    .content
                    .parts
                    .iter()
                    .take(1)
                    .flat_map(|it| &it.objects);
                for object in objects.filter(|it| meta::kind(it) != "Namespace") {
                    let feed = Feed::from_object(object);
                    let (owner, earlier) = *first.entry(feed.identity_text()).or_insert((name, object));
                    if owner != name && self.content(earlier) != self.content(object) {
                        warnings.insert(format!("{feed} has different content in {owner} and {name}, so the later of the two fails"));
                    }
                }
            }
        }
        warnings
    }
}
