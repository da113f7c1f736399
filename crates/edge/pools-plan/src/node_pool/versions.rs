//! Lossless conversion between the versions of NodePool: fields that a version lacks are stored in an annotation.

use edge_api::keys::HOST_NETWORK_LABEL;
use edge_api::node_pool::{NodePool, NodePoolV1alpha1};
use machinery::meta;
use machinery::resource::split_api_version;
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::conversion::{remove_annotation, stash, take_stash};

const VERSIONS: [&str; 3] = ["v1alpha1", "v1beta1", V1BETA2];
const V1BETA2: &str = "v1beta2";

/// The fields that not every version has, and the versions that have them.
const VERSION_SPECIFIC_FIELDS: [(&str, &str, &[&str]); 13] = [
    ("spec", "selector", &["v1alpha1"]),
    ("spec", "hostNetwork", &["v1beta1", V1BETA2]),
    ("spec", "interConnectivity", &[V1BETA2]),
    ("spec", "enableLeaderElection", &[V1BETA2]),
    ("spec", "leaderElectionStrategy", &[V1BETA2]),
    ("spec", "leaderNodeLabelSelector", &[V1BETA2]),
    ("spec", "leaderReplicas", &[V1BETA2]),
    ("spec", "poolScopeMetadata", &[V1BETA2]),
    ("status", "conditions", &[V1BETA2]),
    ("status", "leaderEndpoints", &[V1BETA2]),
    ("status", "leaderLastElectedTime", &[V1BETA2]),
    ("status", "leaderNum", &[V1BETA2]),
    ("status", "proxyUpgrade", &[V1BETA2]),
];

/// The stash key that records the origin of the host-network annotation in an older version. `added` means that the
/// conversion added the annotation. `ignored` means that the v1beta2 object already had it, where it has no effect.
const ANNOTATION_STATE_KEY: &str = "hostNetworkAnnotation";

pub(crate) fn convert(mut pool: Value, to: &str) -> Result<Value, String> {
    let from = split_api_version(meta::api_version(&pool)).1.to_owned();
    if let Some(unknown) = [&*from, to]
        .into_iter()
        .find(|version| !VERSIONS.contains(version))
    {
        return Err(format!("unknown version {unknown:?}"));
    }
    // Ignore stashed data that does not match the schema. The API server does not validate the result of a conversion,
    // and one field of the wrong type would break every list of NodePools.
    let matches_schema =
        |data: &Value| NodePool::deserialize(data).is_ok() && NodePoolV1alpha1::deserialize(data).is_ok();
    let stashed = take_stash(&mut pool).filter(matches_schema).unwrap_or_default();
    for (section, field, versions) in VERSION_SPECIFIC_FIELDS {
        if !versions.contains(&&*from) && !stashed[section][field].is_null() {
            meta::ensure_map(&mut pool, section).insert(field.to_owned(), stashed[section][field].clone());
        }
    }
    // Before v1beta2, OpenYurt's clients request a host-network pool by an annotation.
    if from != V1BETA2 {
        match stashed[ANNOTATION_STATE_KEY].as_str() {
            Some("added") => drop(remove_annotation(&mut pool, HOST_NETWORK_LABEL)),
            None if has_host_network_annotation(&pool) => {
                drop(meta::ensure_map(&mut pool, "spec").insert("hostNetwork".to_owned(), json!(true)))
            }
            Some(_) | None => {}
        }
    }

    let mut to_stash = json!({});
    if to != V1BETA2 {
        let is_host_network = NodePool::view(&pool).spec().is_host_network();
        if is_host_network && meta::annotation(&pool, HOST_NETWORK_LABEL).is_none() {
            meta::set_annotation(&mut pool, HOST_NETWORK_LABEL, "true");
            to_stash[ANNOTATION_STATE_KEY] = json!("added");
        } else if !is_host_network && has_host_network_annotation(&pool) {
            to_stash[ANNOTATION_STATE_KEY] = json!("ignored");
        }
    }
    for (section, field, _) in VERSION_SPECIFIC_FIELDS
        .iter()
        .filter(|(_, _, versions)| !versions.contains(&to))
    {
        if let Some(value) = pool
            .get_mut(section)
            .and_then(|section| section.as_object_mut()?.remove(*field))
        {
            to_stash[section][field] = value;
        }
    }
    if to_stash != json!({}) {
        stash(&mut pool, to_stash);
    }
    Ok(pool)
}

fn has_host_network_annotation(pool: &Value) -> bool {
    meta::annotation(pool, HOST_NETWORK_LABEL).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}
