//! Scans a member for objects that name a Description as their owner. These markers outlive both the agent and the hub.

use std::collections::BTreeSet;

use fleet_api::{kubernetes, labels};
use futures::future::BoxFuture;
use k8s_client::{Client, Discovery, ListOptions, ObjectKey};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;

use crate::plan::{self, ObjectId};
use crate::{desired, release};

/// The scan stops once it has found more objects than this.
const MAX_OBJECTS: usize = 200_000;

/// Returns the label selector for applied objects.
pub(crate) fn selector() -> String {
    format!(
        "{} in ({},{})",
        labels::CREATED_BY,
        labels::CREATED_BY_CONTROLLERS,
        labels::CREATED_BY_HUB
    )
}

/// The applied objects of a member.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AppliedObjects {
    /// The objects and Helm releases, each with its owner Description. A half-uninstalled release has none.
    pub objects: Vec<(Option<ObjectKey>, ObjectId)>,
    /// The kinds that could not be listed, with the cause. A later scan may succeed.
    pub missed: Vec<String>,
    /// The aggregated APIs whose servers are unavailable.
    pub unavailable: Vec<String>,
    /// Whether the client may not list some kind.
    pub is_restricted: bool,
}

/// Lists the applied objects of every kind that can be listed and deleted.
///
/// # Errors
/// If API discovery fails.
pub fn find_applied<'a>(member: &'a Client) -> BoxFuture<'a, Result<AppliedObjects, k8s_client::Error>> {
    Box::pin(async move {
        let discovery = member.discover().await?;
        let mut found = AppliedObjects {
            unavailable: discovery.failed.clone(),
            ..AppliedObjects::default()
        };
        let selector = ListOptions::labels(selector());
        for resource in listable(&discovery) {
            if found.objects.len() > MAX_OBJECTS {
                found.missed.push(resource.kind.to_string());
                break;
            }
            match member.list_all(resource, None, &selector).await {
                Ok(listed) => {
                    let owned = listed.items.into_iter().filter_map(owner_and_id);
                    found.objects.extend(owned.map(|(owner, id)| (Some(owner), id)));
                }
                // An agent with these RBAC permissions could not have applied a kind that it may not list.
                Err(error) if is_permanent(&error) => found.is_restricted |= error.is_forbidden(),
                Err(error) => found
                    .missed
                    .push(format!("{} ({})", resource.kind, Chain(&error))),
            }
        }
        match releases(member, None).await {
            Ok(releases) => found.objects.extend(releases),
            Err(error) if is_permanent(&error) => {}
            Err(error) => found.missed.push(format!("Helm release ({})", Chain(&error))),
        }
        Ok(found)
    })
}

/// Returns the marked Helm releases, each with its owner Description unless it is half uninstalled.
pub(crate) async fn releases(
    member: &Client,
    namespace: Option<&str>,
) -> Result<BTreeSet<(Option<ObjectKey>, ObjectId)>, k8s_client::Error> {
    let selector = ListOptions::labels(helm_plan::markers::selector());
    let secrets = member
        .list_all(&kubernetes::SECRETS, namespace, &selector)
        .await?
        .items;
    let managed = secrets.iter().filter(|it| release::is_managed(it));
    let mut found =
        BTreeSet::from_iter(managed.map(|it| (plan::owner(it), ObjectId::from_object(&release::object(it)))));
    // An earlier revision may still name the owner.
    let owned = BTreeSet::from_iter(found.iter().filter(|it| it.0.is_some()).map(|it| it.1.clone()));
    found.retain(|(owner, id)| owner.is_some() || !owned.contains(id));
    Ok(found)
}

/// Returns the resources whose objects may have been applied.
pub(crate) fn listable(discovery: &Discovery) -> impl Iterator<Item = &ApiResource> {
    discovery.resources.iter().filter_map(|discovered| {
        let can = |verb: &str| discovered.verbs.iter().any(|other| other == verb);
        (can("list") && can("delete")).then_some(&discovered.resource)
    })
}

/// Returns whether a retry is pointless: the request is forbidden, or the kind or verb is not served.
pub(crate) fn is_permanent(error: &k8s_client::Error) -> bool {
    error.is_forbidden() || error.is_not_found() || error.api().is_some_and(|error| error.code == 405)
}

/// Returns whether a scan finds an object once it is applied.
pub(crate) fn can_find(object: &Value) -> bool {
    let creator = meta::label(object, labels::CREATED_BY).unwrap_or_default();
    [labels::CREATED_BY_CONTROLLERS, labels::CREATED_BY_HUB].contains(&creator)
        && meta::controller(object).is_none()
}

/// Returns the owner and ID of an applied object. Objects with a controller are skipped: they may have copied the
/// annotations of their parent, and the garbage collector deletes them.
fn owner_and_id(object: Value) -> Option<(ObjectKey, ObjectId)> {
    let object = &desired::unmark_copy(object);
    let owner = plan::owner(object)?;
    meta::controller(object)
        .is_none()
        .then(|| (owner, ObjectId::from_object(object)))
}

#[cfg(test)]
mod tests {
    use fleet_api::annotations;
    use k8s_client::DiscoveredResource;
    use serde_json::json;

    use super::*;

    #[test]
    fn ignores_copies_of_applied_objects() {
        let object = |owner: Option<&str>, controller: bool| {
            let mut object =
                json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c", "namespace": "n"}});
            if let Some(owner) = owner {
                object["metadata"]["annotations"] = json!({annotations::OWNED_BY_DESCRIPTION: owner});
            }
            if controller {
                object["metadata"]["ownerReferences"] = json!([{"apiVersion": "v1", "kind": "X", "name": "x",
                    "uid": "u", "controller": true}]);
            }
            object
        };
        for (owner, controller, expected) in [
            (Some("ns.a.b"), false, Some(ObjectKey::new("ns", "a.b"))),
            (Some("ns.a.b"), true, None),
            (Some("junk"), false, None),
            (None, false, None),
        ] {
            let found = owner_and_id(object(owner, controller)).map(|(owner, _)| owner);
            assert_eq!(found, expected, "{owner:?} {controller}");
        }
    }

    #[test]
    fn scans_only_listable_and_deletable_kinds() {
        let resource = |plural: &'static str, verbs: &[&str]| DiscoveredResource {
            resource: ApiResource::namespaced("", "v1", plural, plural),
            verbs: verbs.iter().map(ToString::to_string).collect(),
            short_names: Vec::new(),
            categories: Vec::new(),
            subresources: Vec::new(),
        };
        let discovery = Discovery {
            resources: vec![
                resource("all", &["get", "list", "delete"]),
                resource("reviews", &["create"]),
                resource("statuses", &["list"]),
            ],
            failed: Vec::new(),
        };
        let found: Vec<&str> = listable(&discovery).map(|it| it.plural.as_ref()).collect();
        assert_eq!(found, ["all"]);
    }
}
