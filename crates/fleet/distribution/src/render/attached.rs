//! Renders with an application's [attachments]: selects the cluster's directory, and turns the
//! archives of its charts into payloads.

use std::sync::Arc;

use fleet_api::apps::Manifest;
use fleet_api::attachments;
use fleet_api::chart_archive;
use fleet_api::entry::Digest;
use fleet_api::resolver;
use fleet_api::roots::Terms;
use serde_json::Value;

use super::object::{RenderCache, RenderedObject};
use crate::attachment::Chunks;
use crate::directories::{Hold, Loaded};
use crate::feed::Feed;
use crate::overrides::Applied;
use crate::sync;

const DAMAGED: &str =
    "is missing or was edited on the hub; apply it again, for a Source with `tombolo source sync --force`";

/// An application's templates, and what is attached to them.
pub(super) struct Attached<'a> {
    templates: &'a [(&'a Feed, &'a Value)],
    directories: Option<Arc<Loaded>>,
    cache: Option<&'a RenderCache>,
}

/// What one cluster gets.
pub(super) struct Selection<'a> {
    pub(super) templates: Vec<(&'a Feed, &'a Value)>,
    pub(super) directory: Option<&'a str>,
    /// The objects that stay in the cluster if it has them.
    pub(super) skipped: &'a [Feed],
    pub(super) terms: Option<&'a Terms>,
}

fn objects<'a>(templates: &'a [(&'a Feed, &'a Value)]) -> impl Iterator<Item = &'a Value> {
    let attached = templates.iter().filter(|it| !resolver::is_object(it.0));
    attached.map(|it| Manifest::view(it.1).template())
}

impl<'a> Attached<'a> {
    /// # Errors
    /// If the directories cannot be read.
    pub(super) fn new(
        templates: &'a [(&'a Feed, &'a Value)],
        cache: Option<&'a RenderCache>,
    ) -> Result<Self, String> {
        let mut directories = None;
        if templates.iter().any(|it| attachments::is_directories(it.0)) {
            let load = |chunks: Chunks<'_>| match cache {
                Some(cache) => cache.directories(&chunks, || Loaded::new(&chunks)),
                None => Loaded::new(&chunks),
            };
            let loaded = Chunks::of_directories(objects(templates)).and_then(load);
            directories = Some(loaded.ok_or_else(|| format!("the list of directories {DAMAGED}"))?);
        }
        Ok(Self {
            templates,
            directories,
            cache,
        })
    }

    /// # Errors
    /// Why the cluster has no directory.
    pub(super) fn select(
        &self,
        cluster: Option<&Value>,
        is_going_back: &dyn Fn() -> bool,
    ) -> Result<Selection<'_>, Hold> {
        let Some(directories) = &self.directories else {
            let templates = self.templates.iter().filter(|it| resolver::is_object(it.0));
            return Ok(Selection {
                templates: templates.copied().collect(),
                directory: None,
                skipped: &[],
                terms: None,
            });
        };
        let (path, listing) = directories.select(
            cluster.ok_or("the cluster is not known yet".to_owned())?,
            is_going_back,
        )?;
        Ok(Selection {
            templates: directories.templates(listing, self.templates),
            directory: Some(path),
            skipped: &listing.skipped,
            terms: directories.terms(listing),
        })
    }

    /// Returns the stored template of a feed, which may not be the one of the cluster's directory.
    pub(super) fn stored(&self, feed: &Feed) -> &Value {
        self.templates
            .iter()
            .find(|it| it.0 == feed)
            .map_or(&Value::Null, |it| it.1)
    }

    /// See [`Loaded::with_values_files`].
    pub(super) fn with_values_files(
        &self,
        policies: &[Arc<Value>],
        cluster: Option<&Value>,
    ) -> Option<Vec<Arc<Value>>> {
        Some(self.directories.as_ref()?.with_values_files(policies, cluster?))
    }

    /// Returns the payload of a chart's archive.
    ///
    /// # Errors
    /// If the application does not have it, or the cluster cannot fetch it.
    pub(super) fn archive(
        &self,
        chart: &Feed,
        digest: &Digest,
        cluster: Option<&Value>,
    ) -> Result<Arc<RenderedObject>, String> {
        if !cluster.is_some_and(sync::deploys_extensions) {
            return Err(format!(
                "{chart}: the cluster's agent does not support a chart without a repository; upgrade it"
            ));
        }
        let load = |chunks: Chunks<'_>| {
            let render = || {
                let object = chart_archive::archive_object(digest, &chunks.join()?);
                Some(RenderedObject::new(&object, Applied::default()))
            };
            match self.cache {
                Some(cache) => cache.object(&chunks, render),
                None => render().map(Arc::new),
            }
        };
        let found = Chunks::of_archive(objects(self.templates), digest).and_then(load);
        found.ok_or_else(|| format!("{chart}: its archive {DAMAGED}"))
    }
}
