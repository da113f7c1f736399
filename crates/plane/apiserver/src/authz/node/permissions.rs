//! The table of a node's permissions. No I/O.

use storage_api::{Key, Resource};

use crate::authz::{Attributes, Target};
use Scope::{Any, OwnName, RelatedToNode, SelectedByNode, SelectedByOrRelatedToNode};

/// Which objects of a resource a permission covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Any,
    /// The object with the node's name.
    OwnName,
    /// An object that is on the node, or that a pod on the node needs.
    RelatedToNode,
    /// Objects that match the selector `spec.nodeName=NODE`.
    SelectedByNode,
    SelectedByOrRelatedToNode,
}

/// API group, resources, verbs.
#[rustfmt::skip]
const PERMISSIONS: [(&str, &str, &str, Scope); 28] = [
    ("", "nodes events", "create update patch", Any),
    ("", "nodes", "get list watch", OwnName),
    ("", "nodes/status pods/status", "update patch", Any),
    ("", "pods", "create delete", Any),
    ("", "pods", "list watch", SelectedByOrRelatedToNode),
    ("", "pods/eviction", "create", Any),
    ("", "pods serviceaccounts", "get", RelatedToNode),
    ("", "serviceaccounts/token", "create", RelatedToNode),
    ("", "secrets configmaps", "get list watch", RelatedToNode),
    ("", "persistentvolumes persistentvolumeclaims", "get", RelatedToNode),
    ("", "persistentvolumeclaims/status", "update patch", RelatedToNode),
    ("", "services", "get list watch", Any),
    ("", "endpoints", "get", Any),
    ("authentication.k8s.io", "tokenreviews", "create", Any),
    ("authorization.k8s.io", "subjectaccessreviews", "create", Any),
    ("authorization.k8s.io", "localsubjectaccessreviews", "create", Any),
    ("certificates.k8s.io", "certificatesigningrequests", "create get list watch", Any),
    ("coordination.k8s.io", "leases", "create", Any),
    ("coordination.k8s.io", "leases", "get update patch delete", OwnName),
    ("node.k8s.io", "runtimeclasses", "get list watch", Any),
    ("resource.k8s.io", "resourceclaims", "get", RelatedToNode),
    ("resource.k8s.io", "resourceslices", "create", Any),
    ("resource.k8s.io", "resourceslices", "get update patch delete", RelatedToNode),
    ("resource.k8s.io", "resourceslices", "list watch deletecollection", SelectedByNode),
    ("storage.k8s.io", "csidrivers", "get list watch", Any),
    ("storage.k8s.io", "csinodes", "create", Any),
    ("storage.k8s.io", "csinodes", "get update patch delete", OwnName),
    ("storage.k8s.io", "volumeattachments", "get", RelatedToNode),
];

const LEASE_NAMESPACE: &str = "kube-node-lease";

/// The result of looking up an action in the table.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Permission {
    Granted,
    /// Allowed if this object is related to the node.
    IfRelated(Key),
    /// Denied. The reason is empty if the table has no such action.
    Denied(String),
}

pub(super) fn permission_for(node: &str, action: &Attributes) -> Permission {
    let Target::Resource {
        group,
        resource,
        subresource,
        namespace,
        name,
        ..
    } = &action.target
    else {
        return Permission::Denied(String::new());
    };
    let is_match = |entry: &str| {
        entry.split_once('/').unwrap_or((entry, "")) == (resource.as_str(), subresource.as_str())
    };
    let row = PERMISSIONS.iter().find(|(row_group, resources, verbs, _)| {
        *row_group == group.as_str()
            && resources.split(' ').any(is_match)
            && verbs.split(' ').any(|verb| verb == action.verb)
    });
    let Some((.., scope)) = row.filter(|_| !node.is_empty()) else {
        return Permission::Denied(String::new());
    };
    if resource == "leases" && namespace != LEASE_NAMESPACE {
        return Permission::Denied(format!(
            "can only access leases in the {LEASE_NAMESPACE:?} system namespace"
        ));
    }
    match scope {
        Any => Permission::Granted,
        OwnName if name == node => Permission::Granted,
        SelectedByNode | SelectedByOrRelatedToNode if action.selected_node == node => Permission::Granted,
        RelatedToNode | SelectedByOrRelatedToNode if !name.is_empty() => {
            Permission::IfRelated(Key::new(&Resource::new(group, resource), namespace, name))
        }
        OwnName => Permission::Denied(format!(
            "node '{node}' can only access the object with its own name"
        )),
        RelatedToNode => Permission::Denied("No Object name found".to_owned()),
        SelectedByNode | SelectedByOrRelatedToNode => Permission::Denied(format!(
            "can only list/watch {resource} with spec.nodeName field selector"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_may_access_its_own_objects() {
        // An action is `verb,group,resource,namespace,name`.
        for (node, action, selected_node, expected) in [
            ("n", "get,,nodes,,n", "", "Granted"),
            ("n", "list,,nodes,,", "n", "Denied"),
            ("n", "delete,,nodes,,n", "", "Denied"),
            ("n", "watch,,pods,,", "n", "Granted"),
            ("n", "watch,,pods,,", "other", "Denied"),
            ("", "watch,,pods,,", "", "Denied"),
            ("n", "watch,,pods,shop,a", "", "IfRelated"),
            ("n", "get,,pods/exec,shop,a", "", "Denied"),
            ("n", "list,,secrets,shop,", "n", "Denied"),
            ("n", "get,other.io,services,shop,a", "", "Denied"),
            (
                "n",
                "update,coordination.k8s.io,leases,kube-node-lease,n",
                "",
                "Granted",
            ),
            (
                "n",
                "update,coordination.k8s.io,leases,kube-system,n",
                "",
                "Denied",
            ),
        ] {
            let part: Vec<&str> = action.split(',').collect();
            let mut attributes = Attributes::resource(part[0], part[1], part[2], part[3], part[4]);
            attributes.selected_node = selected_node.into();
            let permission = format!("{:?}", permission_for(node, &attributes));
            assert!(permission.starts_with(expected), "{action}: {permission}");
        }
    }
}
