//! What a root's `spec.exclude` names besides the definitions that its commit has. Pure.

use std::collections::{BTreeMap, BTreeSet};

use adoption::Id;
use adoption::flux::{HELM_RELEASE, KUSTOMIZATION};
use distribution::directories::Directories;
use fleet_api::feed::Feed;
use fleet_api::releases::Release;
use fleet_api::roots::{Exclusion, is_excluded};
use fleet_api::sources::{Source, SourceFormat};
use machinery::json::items;
use machinery::meta;
use serde_json::Value;

use super::{Applications, Live};

/// Returns whether an entry names a Source by what that has recorded of its definition.
fn names_source(root: &Value, entry: &str, source: &Value) -> bool {
    let definition = Source::view(source).spec().definition();
    let kinds: &[_] = match Source::view(root).spec().format().known() {
        Some(SourceFormat::Argocd) => &["Application", "ApplicationSet"],
        Some(SourceFormat::Flux) | None => &[KUSTOMIZATION],
    };
    let is_defined_by = |it: Exclusion<'_>| {
        kinds
            .iter()
            .any(|kind| it.matches(kind, definition.namespace(), definition.name()))
    };
    entry == meta::name(source) || Exclusion::parse(entry).is_ok_and(is_defined_by)
}

/// Returns the Sources that stay excluded if their definitions leave the repository.
pub(super) fn sources(root: &Value, live: &BTreeMap<String, Live>) -> BTreeSet<String> {
    let is_named = |source: &Value| {
        Source::view(root)
            .spec()
            .exclude()
            .iter()
            .any(|it| names_source(root, it, source))
    };
    live.iter()
        .filter(|it| is_named(&it.1.source))
        .map(|it| it.0.clone())
        .collect()
}

/// Returns the stored HelmCharts of excluded releases, whatever Git has for them now.
pub(super) fn charts<'a>(root: &Value, stored: &'a Directories) -> BTreeSet<&'a Feed> {
    let is_named = |chart: &Value| {
        Release::of(chart)
            .is_some_and(|it| is_excluded(root, HELM_RELEASE, &it.definition[0], &it.definition[1]))
    };
    let all = stored
        .objects
        .iter()
        .filter(|_| !Source::view(root).spec().exclude().is_empty());
    all.filter(|it| it.content.as_ref().is_some_and(is_named))
        .map(|it| &it.feed)
        .collect()
}

impl Applications {
    /// Returns a warning for each entry that names nothing, and so may be misspelt.
    pub fn unused_exclusions(&self) -> Vec<String> {
        let is_used = |entry: &&str| {
            let Ok(exclusion) = Exclusion::parse(entry) else {
                return false;
            };
            let is_named =
                |it: &Value| exclusion.matches(meta::kind(it), meta::namespace(it), meta::name(it));
            let is_awaited = |holder: &Value| {
                let mut all = items(&holder["spec"]["dependsOn"]).map(|it| Id::referenced(it, holder));
                all.any(|it| exclusion.matches(meta::kind(holder), &it.namespace, &it.name))
            };
            let parents = self.expansion.instances.values().map(|it| &it.parents);
            let mut trees = self
                .expansion
                .directories
                .values()
                .flatten()
                .chain(parents)
                .flatten();
            self.planned
                .values()
                .any(|it| names_source(&self.root, entry, &it.source))
                || trees.any(|(name, application)| {
                    let parts = application.content.parts.iter();
                    let inner = parts.flat_map(|it| it.definitions.iter().map(|it| &it.0).chain(&it.skipped));
                    name == entry
                        || inner
                            .chain([&application.definition])
                            .any(|it| is_named(it) || is_awaited(it))
                })
        };
        let unused = Source::view(&self.root)
            .spec()
            .exclude()
            .iter()
            .filter(|it| !is_used(it));
        unused.map(|it| format!("spec.exclude: no definition is named {it:?}; correct that, or remove it with --include {it}")).collect()
    }
}
