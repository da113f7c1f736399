//! The table of a node's permissions. No I/O.

use storage_api::{Key, Resource};

use crate::authz::{Attributes, Target};
use Scope::{Any, Own, Related, Selected, SelectedOrRelated};

/// Which objects of a resource a permission covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Any,
    /// The object with the node's name.
    Own,
    /// An object that is on the node, or that a pod on the node needs.
    Related,
    /// Objects that match the selector `spec.nodeName=NODE`.
    Selected,
    SelectedOrRelated,
}

/// API group, resources, verbs.
#[rustfmt::skip]
const PERMISSIONS: [(&str, &str, &str, Scope); 28] = [
    ("", "nodes events", "create update patch", Any),
    ("", "nodes", "get list watch", Own),
    ("", "nodes/status pods/status", "update patch", Any),
    ("", "pods", "create delete", Any),
    ("", "pods", "list watch", SelectedOrRelated),
    ("", "pods/eviction", "create", Any),
    ("", "pods serviceaccounts", "get", Related),
    ("", "serviceaccounts/token", "create", Related),
    ("", "secrets configmaps", "get list watch", Related),
    ("", "persistentvolumes persistentvolumeclaims", "get", Related),
    ("", "persistentvolumeclaims/status", "update patch", Related),
    ("", "services", "get list watch", Any),
    ("", "endpoints", "get", Any),
    ("authentication.k8s.io", "tokenreviews", "create", Any),
    ("authorization.k8s.io", "subjectaccessreviews", "create", Any),
    ("authorization.k8s.io", "localsubjectaccessreviews", "create", Any),
    ("certificates.k8s.io", "certificatesigningrequests", "create get list watch", Any),
    ("coordination.k8s.io", "leases", "create", Any),
    ("coordination.k8s.io", "leases", "get update patch delete", Own),
    ("node.k8s.io", "runtimeclasses", "get list watch", Any),
    ("resource.k8s.io", "resourceclaims", "get", Related),
    ("resource.k8s.io", "resourceslices", "create", Any),
    ("resource.k8s.io", "resourceslices", "get update patch delete", Related),
    ("resource.k8s.io", "resourceslices", "list watch deletecollection", Selected),
    ("storage.k8s.io", "csidrivers", "get list watch", Any),
    ("storage.k8s.io", "csinodes", "create", Any),
    ("storage.k8s.io", "csinodes", "get update patch delete", Own),
    ("storage.k8s.io", "volumeattachments", "get", Related),
];

const LEASE_NAMESPACE: &str = "kube-node-lease";

/// The result of looking up an action in the table.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Permission {
    Granted,
    /// Allowed if this object is related to the node.
    IfRelated(Key),
    /// Denied. The reason is empty if the table has no such action.
    Refused(String),
}

pub(super) fn look_up(node: &str, action: &Attributes) -> Permission {
    let Target::Resource {
        group,
        resource,
        subresource,
        namespace,
        name,
        ..
    } = &action.target
    else {
        return Permission::Refused(String::new());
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
        return Permission::Refused(String::new());
    };
    if resource == "leases" && namespace != LEASE_NAMESPACE {
        return Permission::Refused(format!(
            "can only access leases in the {LEASE_NAMESPACE:?} system namespace"
        ));
    }
    match scope {
        Any => Permission::Granted,
        Own if name == node => Permission::Granted,
        Selected | SelectedOrRelated if action.selected_node == node => Permission::Granted,
        Related | SelectedOrRelated if !name.is_empty() => {
            Permission::IfRelated(Key::new(&Resource::new(group, resource), namespace, name))
        }
        Own => Permission::Refused(format!(
            "node '{node}' can only access the object with its own name"
        )),
        Related => Permission::Refused("No Object name found".to_owned()),
        Selected | SelectedOrRelated => Permission::Refused(format!(
            "can only list/watch {resource} with spec.nodeName field selector"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_may_access_its_own_objects() {
        for (node, action, selected, expected) in [
            ("n", "get,,nodes,,n", "", "Granted"),
            ("n", "list,,nodes,,", "n", "Refused"),
            ("n", "delete,,nodes,,n", "", "Refused"),
            ("n", "watch,,pods,,", "n", "Granted"),
            ("n", "watch,,pods,,", "other", "Refused"),
            ("", "watch,,pods,,", "", "Refused"),
            ("n", "watch,,pods,shop,a", "", "IfRelated"),
            ("n", "get,,pods/exec,shop,a", "", "Refused"),
            ("n", "list,,secrets,shop,", "n", "Refused"),
            ("n", "get,other.io,services,shop,a", "", "Refused"),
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
                "Refused",
            ),
        ] {
            let part: Vec<&str> = action.split(',').collect();
            let mut attributes = Attributes::resource(part[0], part[1], part[2], part[3], part[4]);
            attributes.selected_node = selected.into();
            let permission = format!("{:?}", look_up(node, &attributes));
            assert!(permission.starts_with(expected), "{action}: {permission}");
        }
    }
}
