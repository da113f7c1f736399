//! The Role and the RoleBinding with which a node reads the manifest of an OTA upgrade. They cover one ConfigMap, and
//! only the nodes that the upgrade is offered to.

use std::sync::Arc;

use machinery::ApiResource;
use machinery::meta::{self, OwnerReference};
use machinery::reconcile::Action;
use serde_json::{Value, json};

use super::config_map_name;
use crate::platform::ROLE_BINDINGS;
use crate::upgrade::is_controlled_by;

const RBAC: &str = "rbac.authorization.k8s.io";
pub const ROLES: ApiResource = ApiResource::namespaced(RBAC, "v1", "roles", "Role");

/// The Role and the RoleBinding with the name of a set's ConfigMap, if they exist.
pub type RbacObjects = [Option<Arc<Value>>; 2];

pub(super) fn plan(set: &Value, live: &RbacObjects, nodes: &[&str]) -> Vec<Action> {
    let name = config_map_name(meta::name(set));
    let live = [ROLES, ROLE_BINDINGS].into_iter().zip(live);
    if nodes.is_empty() {
        let owned = live.filter_map(|(resource, live)| {
            let owned = live.as_ref().filter(|it| is_controlled_by(it, set))?;
            Some(Action::delete(&resource, owned))
        });
        return owned.collect();
    }
    let subject = |node| json!({"apiGroup": RBAC, "kind": "User", "name": format!("system:node:{node}")});
    let desired = [
        json!({"rules": [{"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [name], "verbs": ["get"]}]}),
        json!({"roleRef": {"apiGroup": RBAC, "kind": "Role", "name": name}, "subjects": Value::from_iter(nodes.iter().map(subject))}),
    ];
    let mut actions = Vec::new();
    for ((resource, live), mut object) in live.zip(desired) {
        match live {
            // Never bind nodes through a Role or RoleBinding that the set does not control, because it could grant
            // them any permission.
            Some(live) if !is_controlled_by(live, set) => {
                let note = format!(
                    "{} {name:?} does not belong to this YurtStaticSet; delete it, so that nodes can be allowed to read the manifest",
                    resource.kind
                );
                return vec![Action::warning(set, "RBACConflict", note)];
            }
            Some(live) => {
                let mut fields = object.as_object().into_iter().flatten();
                if fields.any(|(field, desired)| live[field] != *desired) {
                    object["metadata"] = json!({"resourceVersion": meta::resource_version(live)});
                    actions.push(Action::patch(&resource, live, object));
                }
            }
            None => {
                (object["apiVersion"], object["kind"]) =
                    (json!(resource.api_version()), json!(resource.kind));
                let owner = OwnerReference::controller_of(set).to_value();
                object["metadata"] =
                    json!({"name": name, "namespace": meta::namespace(set), "ownerReferences": [owner]});
                actions.push(Action::Create { resource, object });
            }
        }
    }
    actions
}
