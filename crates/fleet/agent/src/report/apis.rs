//! The APIs that a member serves, with which the hub renders charts for it.

use std::collections::{BTreeMap, BTreeSet};

use k8s_client::Discovery;

/// Returns `status.servedAPIs`. An API whose server is down keeps the kinds that were `reported`, because charts would
/// otherwise drop its objects.
pub(crate) fn served_apis<'a>(
    discovery: &'a Discovery,
    reported: impl Iterator<Item = &'a str>,
) -> Vec<String> {
    let mut all: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for it in &discovery.resources {
        all.entry(it.resource.api_version())
            .or_default()
            .insert(&it.resource.kind);
    }
    for (version, kinds) in reported.filter_map(|it| it.split_once(' ')) {
        if discovery.failed.iter().any(|it| it == version) {
            all.insert(version.to_owned(), kinds.split(' ').collect());
        }
    }
    all.into_iter()
        .map(|(version, kinds)| format!("{version} {}", Vec::from_iter(kinds).join(" ")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_api_that_is_down_stays_and_one_that_is_removed_does_not() {
        let discovery = Discovery {
            resources: Vec::new(),
            failed: vec!["down.io/v1".to_owned()],
        };
        let reported = ["down.io/v1 A B", "removed.io/v1 C"];
        assert_eq!(served_apis(&discovery, reported.into_iter()), reported[..1]);
    }
}
