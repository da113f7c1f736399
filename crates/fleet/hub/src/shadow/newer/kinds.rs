//! Discovers the kinds and versions that newer releases of Kubernetes have added to its API groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fleet_api::clusters::is_ready;
use k8s_client::DiscoveredResource;
use machinery::names::is_dns1123_label;
use machinery::{ApiResource, builtin};

use super::TIMEOUT;
use crate::proxy::Members;
use crate::shadow::catalog::{self, Mirror, Source};

const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);
/// The limit for one cluster, which is not trusted.
const MAX_KINDS: usize = 100;

/// Reads the discovery of one cluster of each newer minor version, and calls `publish` with all new kinds. Never returns.
pub(crate) async fn watch(members: &Arc<Members>, publish: impl Fn(Vec<Mirror>)) {
    let (mut known, mut delay) = (BTreeMap::<u32, Vec<Mirror>>::new(), MIN_RETRY_DELAY);
    for attempt in 0_usize..=usize::MAX {
        members
            .clusters
            .await_newer(&Vec::from_iter(known.keys().copied()))
            .await;
        let newer = members
            .clusters
            .by_version()
            .await
            .unwrap_or_default()
            .split_off(&(builtin::KUBERNETES_MINOR + 1));
        known.retain(|minor, _| newer.contains_key(minor));
        for (minor, mut clusters) in newer {
            clusters.retain(|it| is_ready(it));
            if known.contains_key(&minor) || clusters.is_empty() {
                continue;
            }
            let client = members.client(&clusters[attempt % clusters.len()]);
            if let Ok(Ok(discovery)) = tokio::time::timeout(TIMEOUT, client.discover()).await {
                known.insert(minor, new_kinds(discovery.resources));
                publish(known.values().rev().flatten().cloned().collect());
                delay = MIN_RETRY_DELAY;
            }
        }
        tokio::time::sleep(delay).await;
        delay = MAX_RETRY_DELAY.min(delay * 2);
    }
}

fn new_kinds(mut resources: Vec<DiscoveredResource>) -> Vec<Mirror> {
    resources.retain(|it| {
        let ApiResource {
            group,
            version,
            plural,
            kind,
            ..
        } = &it.resource;
        // A member must not give a known kind another plural, or a known plural another kind.
        let is_consistent =
            |it: &builtin::Resource| it.group != group || (it.kind == kind) == (it.plural == plural);
        builtin::is_builtin_group(group)
            && builtin::resource(group, version, plural).is_none()
            && builtin::resources().iter().all(is_consistent)
            && [version, plural, &*kind.to_lowercase()]
                .iter()
                .all(|it| is_dns1123_label(it).is_ok())
    });
    resources.truncate(MAX_KINDS);
    let mirrors = catalog::select(&resources)
        .0
        .into_iter()
        .filter(|it| it.source == Source::Discovery);
    mirrors
        .map(|it| Mirror {
            source: Source::Member,
            ..Mirror::unknown(it.resource)
        })
        .collect()
}
