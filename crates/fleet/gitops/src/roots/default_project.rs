//! Keeps a failed build from lifting the limits of Argo CD's project `default`, which allows everything if it is missing. Pure.

use std::collections::{BTreeMap, BTreeSet};

use adoption::argocd::Translation;
use machinery::meta;

use super::{Expansion, Live};

/// The [`definers`], separated by commas. All Sources of a root have it, because a parent may have no Source.
pub(super) const DEFINED_BY: &str = "apps.tombolo.io/default-project-from";

fn is_unread(instance: &Translation, name: &str) -> bool {
    instance.default_project.is_none() && instance.parents.get(name).is_some_and(|it| !it.is_read)
}

/// Returns the applications that lead to the project, or did so when they were last read.
pub(super) fn definers(expansion: &Expansion, live: &BTreeMap<String, Live>) -> Vec<String> {
    let (instances, has_failed) = (
        &expansion.instances,
        expansion.directories.values().any(Result::is_err),
    );
    let recorded = live
        .values()
        .filter_map(|it| meta::annotation(&it.source, DEFINED_BY));
    let mut all = BTreeSet::from_iter(recorded.flat_map(|it| it.split(',')));
    if !has_failed
        && !all
            .iter()
            .any(|name| instances.values().any(|it| is_unread(it, name)))
    {
        all.clear();
    }
    all.extend(
        instances
            .values()
            .flat_map(|it| &it.default_project)
            .flatten()
            .map(String::as_str),
    );
    all.into_iter().map(str::to_owned).collect()
}

/// Returns the hold of all applications while the project cannot be read. It may forbid their parents, or their own projects.
pub(super) fn hold(instance: &Translation, definers: &[String]) -> Option<String> {
    let unread = definers.iter().find(|it| is_unread(instance, it))?;
    Some(format!(
        "{unread}, which defines AppProject default, is held or yields nothing"
    ))
}
