//! Compares a root's copies with their originals in the clusters. No message quotes a value.

use std::collections::{BTreeMap, BTreeSet};

use fleet_api::clusters::ManagedCluster;
use fleet_api::kubernetes::{CONFIG_MAPS, SECRETS};
use fleet_client::{Hub, sanitize};
use gitops::roots::Copies;
use gitops::takeover::member::{self, Member};
use machinery::json::entries;
use machinery::meta;
use serde_json::Value;

use super::survey::name_clusters;

/// Returns what differs in one cluster. An original that is missing may have been removed with Flux.
async fn differences(member: &Member, root: &Value, copies: &Copies) -> Result<Vec<String>, String> {
    let (directory, cluster) = (
        member.directory(root)?,
        ManagedCluster::view(&member.cluster).spec().cluster_id(),
    );
    let mut found = Vec::new();
    for (kind, id) in copies.objects() {
        let Some(copy) = copies.get(kind, id, &directory, Some(cluster)) else {
            continue;
        };
        let resource = if kind == "Secret" { SECRETS } else { CONFIG_MAPS };
        let original = member
            .client
            .get_opt(&resource, Some(&id.namespace), &id.name)
            .await;
        let Some(original) = original.map_err(member::describe)? else {
            continue;
        };
        let all = entries(&copy["data"])
            .chain(entries(&original["data"]))
            .map(|it| &**it.0);
        let keys = BTreeSet::from_iter(all.filter(|it| copy["data"][it] != original["data"][it]));
        found.extend(keys.first().map(|_| {
            format!(
                "{kind} {id} differs from its copy on the hub in {}; update that with `tombolo source copy {} {}/{id} -n {}`",
                Vec::from_iter(keys.iter().copied()).join(", "), meta::name(root), kind.to_lowercase(), meta::namespace(root)
            )
        }));
    }
    Ok(found)
}

/// Warns of each copy that differs from its original. A user who may not read the copies gets no warning.
pub(crate) async fn warn_of_copies(hub: &Hub, root: &Value) {
    let Some(copies) = Copies::read(&hub.client, root)
        .await
        .ok()
        .filter(|it| it.objects().next().is_some())
    else {
        return;
    };
    let mut clusters = application::source::list_clusters(hub, root)
        .await
        .unwrap_or_default();
    clusters
        .retain(|it| fleet_status::overview::condition(it, fleet_api::reasons::READY)["status"] == "True");
    let results = member::each(hub, &clusters, async |member| {
        differences(&member, root, &copies).await
    })
    .await;
    let mut findings = BTreeMap::<String, Vec<&str>>::new();
    for (result, cluster) in results.into_iter().zip(&clusters) {
        for finding in result.unwrap_or_else(|it| {
            vec![format!(
                "the root's copies are not compared with their originals: {it}"
            )]
        }) {
            findings.entry(finding).or_default().push(meta::name(cluster));
        }
    }
    for (finding, names) in findings {
        hub.warn(&sanitize(&format!("in {}: {finding}", name_clusters(&names))));
    }
}
