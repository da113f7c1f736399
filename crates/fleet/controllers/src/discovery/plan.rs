//! Plans the objects that a Cluster API namespace needs for its clusters to join. Pure.
//!
//! The object names, the settings keys and the agent's mode match Clusternet's, so that an existing Clusternet setup is
//! taken over.

use fleet_api::install::{AgentOptions, MemberOptions, agent, bootstrap_secret, member};
use fleet_api::{annotations, kubernetes, labels, secret};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::registration::rbac;

/// The namespace of the settings Secret.
pub const SETTINGS_NAMESPACE: &str = "capi-system";
/// The Secret with the settings.
pub const SETTINGS: &str = "clusternet-cluster-api";
/// Cluster API's label for the cluster that an object belongs to.
const CLUSTER_LABEL: &str = "cluster.x-k8s.io/cluster-name";

const RESOURCE_SET: &str = "clusternet-cluster-api";
const RBAC: &str = "clusternet-agent-rbac";
const TOKEN: &str = "clusternet-agent-token";
const DEPLOYMENT: &str = "clusternet-agent-deploy";
/// The only Secret type that a ClusterResourceSet applies.
const RESOURCE_SET_SECRET_TYPE: &str = "addons.cluster.x-k8s.io/resource-set";

/// The settings that clusters join with.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    image: String,
    parent_url: String,
    token: String,
    ca: Option<String>,
}

impl std::fmt::Debug for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Omit the token.
        let Self {
            image, parent_url, ..
        } = self;
        write!(f, "Settings({image}, {parent_url})")
    }
}

impl Settings {
    /// Reads the Secret's keys `image`, `parentURL`, `regToken` and Tombolo's optional `parentCA` (PEM). Without that,
    /// the clusters' machines must already trust the hub's CA.
    ///
    /// # Errors
    /// A message that names the invalid key and what it should contain.
    pub fn from_secret(object: &Value) -> Result<Self, String> {
        let required = |key: &str, what: &str| {
            secret::text(object, key)
                .map(|text| text.trim().to_owned())
                .filter(|text| !text.is_empty())
                .ok_or_else(|| {
                    format!("Secret {SETTINGS_NAMESPACE}/{SETTINGS} has no \"{key}\": it must contain {what}")
                })
        };
        let parent_url = required("parentURL", "the https URL of the hub's API server")?;
        if !parent_url.starts_with("https://") {
            return Err(format!(
                "\"parentURL\" of Secret {SETTINGS_NAMESPACE}/{SETTINGS} is {parent_url:?}: it must begin with https://"
            ));
        }
        Ok(Self {
            image: required("image", "the agent's image")?,
            parent_url,
            token: required("regToken", "a bootstrap token for the hub")?,
            ca: secret::text(object, "parentCA"),
        })
    }
}

/// Returns whether a cluster's machines exist, so that an agent can run.
pub fn is_provisioned(cluster: &Value) -> bool {
    cluster["status"]["phase"] == "Provisioned" && !meta::is_deleting(cluster)
}

/// Returns the patch that adds the label the ClusterResourceSet selects, or `None` if the cluster has it.
pub fn label_patch(cluster: &Value) -> Option<Value> {
    meta::label(cluster, CLUSTER_LABEL)
        .is_none()
        .then(|| json!({"metadata": {"labels": {CLUSTER_LABEL: meta::name(cluster)}}}))
}

/// Returns the objects that a namespace with provisioned clusters needs, in creation order.
pub fn desired_objects(
    settings: &Settings,
    sets: &ApiResource,
    namespace: &str,
) -> Vec<(ApiResource, Value)> {
    let rbac = member(&MemberOptions::default());
    let token = bootstrap_secret(&settings.token, settings.ca.as_deref());
    let deployment = agent(&AgentOptions {
        image: &settings.image,
        hub_url: &settings.parent_url,
        name: None,
        sync_mode: Some("Dual"),
        replicas: 3,
        has_ca: settings.ca.is_some(),
    });
    let metadata = |name: &str| {
        json!({
            "name": name, "namespace": namespace,
            "labels": {labels::CREATED_BY: labels::CREATED_BY_CONTROLLERS},
            "annotations": {annotations::AUTO_UPDATE: "true"},
        })
    };
    let config_map = |name: &str, key: &str, objects: &[Value]| {
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata(name),
            "data": {key: yaml(objects)},
        });
        (kubernetes::CONFIG_MAPS, object)
    };
    let token_secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": RESOURCE_SET_SECRET_TYPE, "metadata": metadata(TOKEN),
        "data": {"token.yaml": secret::encode(yaml(&[token]))},
    });
    let reference = |kind: &str, name: &str| json!({"kind": kind, "name": name});
    let set = json!({
        "apiVersion": sets.api_version(), "kind": sets.kind, "metadata": metadata(RESOURCE_SET),
        "spec": {
            "clusterSelector": {"matchExpressions": [{"key": CLUSTER_LABEL, "operator": "Exists"}]},
            "resources": [
                reference("ConfigMap", RBAC), reference("Secret", TOKEN), reference("ConfigMap", DEPLOYMENT),
            ],
            // A new image or token reaches the clusters that have joined.
            "strategy": "Reconcile",
        },
    });
    vec![
        config_map(RBAC, "rbac.yaml", &rbac),
        (kubernetes::SECRETS, token_secret),
        config_map(DEPLOYMENT, "deploy.yaml", &[deployment]),
        (sets.clone(), set),
    ]
}

fn yaml(objects: &[Value]) -> String {
    let documents = objects.iter().map(codec::yaml::to_string);
    documents.map(|text| format!("---\n{text}")).collect()
}

/// Returns the patch that updates an object, unless it is up to date or has opted out of auto-update.
pub fn update_patch(current: &Value, desired: &Value) -> Option<Value> {
    if desired["spec"].is_null() {
        return rbac::update_patch(current, desired, "data");
    }
    // The selector and the strategy of a set cannot be changed.
    rbac::update_patch(&resources_of(current), &resources_of(desired), "spec")
}

/// Reduces a ClusterResourceSet to its mutable fields.
fn resources_of(set: &Value) -> Value {
    json!({"metadata": set["metadata"], "spec": {"resources": set["spec"]["resources"]}})
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETS: ApiResource = ApiResource::namespaced(
        "addons.cluster.x-k8s.io",
        "v1beta1",
        "clusterresourcesets",
        "ClusterResourceSet",
    );

    fn settings(pairs: &[(&str, &str)]) -> Result<Settings, String> {
        let data: serde_json::Map<String, Value> = pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), json!(secret::encode(value))))
            .collect();
        Settings::from_secret(&json!({"data": data}))
    }

    const VALID: [(&str, &str); 4] = [
        ("image", "example.com/tombolo:1"),
        ("parentURL", "https://hub.example.com:6443\n"),
        ("regToken", "abcdef.0123456789abcdef"),
        ("parentCA", "PEM"),
    ];

    #[test]
    fn settings_name_the_key_that_is_wrong() {
        let valid = settings(&VALID).unwrap();
        assert_eq!(valid.parent_url, "https://hub.example.com:6443");
        assert!(!format!("{valid:?}").contains("abcdef"), "Debug omits the token");
        for (missing, key) in ["image", "parentURL", "regToken"].into_iter().enumerate() {
            let mut partial = VALID.to_vec();
            partial.remove(missing);
            assert!(settings(&partial).unwrap_err().contains(&format!("\"{key}\"")));
            partial.insert(0, (key, " "));
            assert!(settings(&partial).unwrap_err().contains(&format!("\"{key}\"")));
        }
        let plain = [VALID[0], ("parentURL", "http://hub"), VALID[2]];
        assert!(settings(&plain).unwrap_err().contains("https://"));
        assert_eq!(settings(&VALID[..3]).unwrap().ca, None);
    }

    #[test]
    fn selects_and_labels_provisioned_clusters() {
        for (cluster, expected) in [
            (json!({"status": {"phase": "Provisioned"}}), true),
            (json!({"status": {"phase": "Provisioning"}}), false),
            (json!({}), false),
            (
                json!({"metadata": {"deletionTimestamp": "x"}, "status": {"phase": "Provisioned"}}),
                false,
            ),
        ] {
            assert_eq!(is_provisioned(&cluster), expected, "{cluster}");
        }
        let named = json!({"metadata": {"name": "a"}});
        let patch = json!({"metadata": {"labels": {CLUSTER_LABEL: "a"}}});
        assert_eq!(label_patch(&named), Some(patch));
        assert_eq!(
            label_patch(&json!({"metadata": {"name": "a", "labels": {CLUSTER_LABEL: "b"}}})),
            None
        );
    }

    #[test]
    fn delivers_rbac_token_and_agent_in_order_with_the_token_in_a_secret() {
        let objects = desired_objects(&settings(&VALID).unwrap(), &SETS, "fleet");
        let names: Vec<&str> = objects.iter().map(|(_, object)| meta::name(object)).collect();
        assert_eq!(names, [RBAC, TOKEN, DEPLOYMENT, RESOURCE_SET]);
        let resources: Vec<&str> = objects[3].1["spec"]["resources"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|it| it["name"].as_str())
            .collect();
        assert_eq!(resources, names[..3]);
        for (resource, object) in &objects {
            assert_eq!(meta::namespace(object), "fleet");
            assert_eq!(meta::api_version(object), resource.api_version());
            let text = object.to_string();
            assert!(!text.contains("0123456789abcdef"), "{text}");
            assert_eq!(update_patch(object, object), None, "{text}");
        }
        let deployment =
            codec::yaml::parse_one(objects[2].1["data"]["deploy.yaml"].as_str().unwrap()).unwrap();
        assert_eq!(deployment["spec"]["replicas"], 3);
        let args = deployment["spec"]["template"]["spec"]["containers"][0]["args"].to_string();
        assert!(
            args.contains(r#""--cluster-sync-mode","Dual""#) && !args.contains("--cluster-reg-name"),
            "{args}"
        );
        let token = secret::text(&objects[1].1, "token.yaml").unwrap();
        let token = codec::yaml::parse_one(&token).unwrap();
        assert_eq!(secret::text(&token, "ca.crt").as_deref(), Some("PEM"));
        assert_eq!(
            secret::text(&token, "token").as_deref(),
            Some("abcdef.0123456789abcdef")
        );
    }

    #[test]
    fn updates_mutable_fields_unless_frozen() {
        let objects = desired_objects(&settings(&VALID).unwrap(), &SETS, "fleet");
        for (_, object) in &objects {
            let mut current = object.clone();
            let field = if object["spec"].is_null() { "data" } else { "spec" };
            current[field] = json!({"clusterSelector": {}, "strategy": "ApplyOnce"});
            let patch = update_patch(&current, object).unwrap();
            machinery::patch::merge_patch(&mut current, &patch);
            assert_eq!(update_patch(&current, object), None);
            if field == "spec" {
                assert_eq!(
                    current["spec"]["strategy"], "ApplyOnce",
                    "the strategy is immutable"
                );
            }
            current["metadata"]["annotations"] = json!({});
            current[field] = json!({});
            assert_eq!(update_patch(&current, object), None, "frozen");
        }
    }
}
