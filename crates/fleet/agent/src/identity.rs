//! The cluster's ID and name.

use clock::Env;
use fleet_api::{annotations, labels};
use machinery::meta;
use serde_json::Value;

use crate::config::Config;

/// Returns the instructions for giving a cloned cluster its own ID.
pub fn clone_remedy(config: &Config) -> String {
    format!(
        "if this cluster is a clone, give it its own id: run `kubectl -n {} delete lease {}` in it and restart the agent",
        config.namespace, config.lease_name
    )
}

/// Returns the cluster ID: the UID of the agent's Lease, unless an annotation on the Lease holds a legacy ID.
pub fn cluster_id(lease: &Value) -> &str {
    meta::annotation(lease, annotations::LEGACY_CLUSTER_ID)
        .filter(|id| !id.is_empty())
        .unwrap_or_else(|| meta::uid(lease))
}

/// Returns the configured cluster name, else that of an existing request, else the prefix and five random characters.
pub fn cluster_name(configured: Option<&str>, request: Option<&Value>, prefix: &str, env: &Env) -> String {
    let previous = request
        .and_then(|it| meta::label(it, labels::CLUSTER_NAME))
        .filter(|name| !name.is_empty());
    match configured.or(previous) {
        Some(name) => name.to_owned(),
        None => format!("{prefix}-{}", env.suffix(fleet_api::names::SUFFIX_LENGTH)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_id_comes_from_the_lease() {
        let mut lease = json!({"metadata": {"uid": "u-1"}});
        assert_eq!(cluster_id(&lease), "u-1");
        lease["metadata"]["annotations"] = json!({"legacy-cluster-id": "old"});
        assert_eq!(cluster_id(&lease), "old");
    }

    #[test]
    fn chooses_the_cluster_name() {
        let env = Env::system();
        let request = json!({"metadata": {"labels": {"clusters.clusternet.io/cluster-name": "before"}}});
        assert_eq!(cluster_name(Some("abc"), Some(&request), "foo", &env), "abc");
        assert_eq!(cluster_name(None, Some(&request), "foo", &env), "before");
        let generated = cluster_name(None, None, "foo", &env);
        assert!(
            generated.starts_with("foo-") && generated.len() == 9,
            "{generated}"
        );
    }
}
