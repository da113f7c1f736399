//! Finalizes a terminating namespace: deletes its content, including custom and aggregated resources, then removes the
//! `kubernetes` finalizer.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use machinery::{ApiError, meta};
use serde_json::{Value, json};
use smol_str::SmolStr;
use storage_api::{Key, Object, ObjectSource, Resource};

use super::garbage::{WeakRegistry, resource_for_key};
use super::loopback::{Loopback, escape_name, resource_path};
use super::reflector::WatchEvent;
use super::workqueue::{Controller, Requeue};
use crate::aggregation::probe;
use crate::handlers::timestamp;
use crate::server::ApiServer;
use crate::{error, stored};

/// This controller's entry in `spec.finalizers`.
const FINALIZER: &str = "kubernetes";

/// Pods are deleted first, so that none runs without its network policies (KEP-5080).
const PODS_RESOURCE: &str = "pods";

/// The timeout for deleting one aggregated resource's objects in one namespace. It is then retried.
const BACKEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Failures that prevent confirming that a namespace is empty.
#[derive(Debug, Default)]
struct DeletionFailures {
    /// The aggregated versions that are not available.
    discovery: Vec<String>,
    /// The resources that could not be deleted.
    deletion: Vec<String>,
}

impl DeletionFailures {
    /// Records that a resource's objects could not be deleted. Only the status code goes into the namespace's
    /// condition, and the error message is logged. The message may differ on each attempt, and every change to the
    /// condition would trigger another reconcile.
    fn record(&mut self, namespace: &str, resource: &str, rejection: &ApiError) {
        let error = format!("{:.1024}", rejection.message);
        tracing::warn!(namespace, resource, %error, "the content of a namespace could not be deleted");
        self.deletion
            .push(format!("{resource}: refused with status {}", rejection.code));
    }
}

/// The remaining objects of one resource in a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct RemainingObjects {
    count: usize,
    /// How many objects have each finalizer.
    finalizers: BTreeMap<String, usize>,
}

pub(super) struct NamespaceController {
    source: Arc<dyn ObjectSource>,
    registry: WeakRegistry,
    server: Weak<ApiServer>,
    api: Loopback,
    env: clock::Env,
}

impl NamespaceController {
    pub(super) fn new(server: &Arc<ApiServer>, api: Loopback) -> Self {
        Self {
            source: server.source().clone(),
            registry: WeakRegistry::new(server),
            server: Arc::downgrade(server),
            api,
            env: server.env().clone(),
        }
    }

    async fn list_content(&self, resource: &Resource, namespace: &str) -> Result<Vec<Arc<Object>>, ApiError> {
        let page = stored::list_matching(self.source.as_ref(), resource, Some(namespace), &|_| true).await;
        Ok(page.map_err(error::from_source)?.objects)
    }

    /// Deletes a namespace's objects, and returns the remaining ones by resource.
    async fn delete_content(
        &self,
        name: &str,
        failures: &mut DeletionFailures,
    ) -> Result<BTreeMap<String, RemainingObjects>, ApiError> {
        let snapshot = self.registry.snapshot();
        let mut resources: Vec<&Resource> = snapshot
            .resources()
            .iter()
            .filter(|served| served.namespaced && served.allows("list") && served.allows("delete"))
            .map(|served| &served.storage)
            .collect();
        resources.sort_by_key(|resource| (resource.as_str() != PODS_RESOURCE, *resource));
        resources.dedup();
        let mut remaining = BTreeMap::new();
        for resource in resources {
            let content = self.list_content(resource, name).await?;
            let Some(served) = content
                .first()
                .and_then(|first| resource_for_key(&snapshot, &first.key))
            else {
                continue;
            };
            if content.iter().any(|object| !object.metadata.deleting) {
                let collection = resource_path(served, name, "");
                if let Err(error) = self.api.delete(&collection, &background_options()).await {
                    failures.record(name, &served.qualified_name(), &error);
                }
            }
            let content = self.list_content(resource, name).await?;
            if !content.is_empty() {
                let objects = content
                    .iter()
                    .map(|object| serde_json::from_slice(&object.json).unwrap_or_default());
                remaining.insert(served.qualified_name(), count_remaining(objects));
                if resource.as_str() == PODS_RESOURCE {
                    break;
                }
            }
        }
        Ok(remaining)
    }

    /// Deletes a namespace's objects in aggregated API servers. Skips a backend if no client could be created for it,
    /// or if it has no deletable resources.
    async fn delete_aggregated(
        &self,
        name: &str,
        remaining: &mut BTreeMap<String, RemainingObjects>,
        failures: &mut DeletionFailures,
    ) {
        let registrations = self
            .server
            .upgrade()
            .map(|server| server.aggregator.registrations());
        for registration in registrations.unwrap_or_default() {
            let Some(backend) = registration
                .backend
                .as_ref()
                .filter(|backend| backend.client.is_ok())
            else {
                continue;
            };
            let (group, version) = (&registration.group, &registration.version);
            let resources: Vec<&probe::Resource> = backend
                .discovered_api
                .iter()
                .flat_map(|discovered_api| &discovered_api.resources)
                .filter(|resource| {
                    resource.namespaced
                        && !resource.name.contains('/')
                        && resource.supports_verb("list")
                        && resource.supports_verb("delete")
                })
                .collect();
            if !backend.available && (backend.discovered_api.is_none() || !resources.is_empty()) {
                failures.discovery.push(format!(
                    "{group}/{version}: stale GroupVersion discovery: {group}/{version}"
                ));
                continue;
            }
            for resource in resources {
                let qualified = format!("{}.{group}", resource.name);
                let collection = format!("/apis/{group}/{version}/namespaces/{name}/{}", resource.name);
                let result = tokio::time::timeout(BACKEND_TIMEOUT, self.delete_page(&collection)).await;
                match result.unwrap_or_else(|elapsed| Err(ApiError::internal(elapsed.to_string()))) {
                    Ok(counts) => remaining.extend((counts.count > 0).then_some((qualified, counts))),
                    Err(error) => {
                        failures.record(name, &qualified, &error);
                        break;
                    }
                }
            }
        }
    }

    /// Deletes the first page of a collection, and returns the counts of that page's objects. The next reconcile
    /// handles the next page. Objects are deleted one by one, because not every server supports `deletecollection`.
    async fn delete_page(&self, collection: &str) -> Result<RemainingObjects, ApiError> {
        let list = self.api.get(&format!("{collection}?limit=500")).await?;
        let objects = list["items"].as_array().map_or(&[][..], Vec::as_slice);
        for object in objects {
            if let (Some(name), false) = (object["metadata"]["name"].as_str(), meta::is_deleting(object)) {
                self.api
                    .delete(
                        &format!("{collection}/{}", escape_name(name)),
                        &background_options(),
                    )
                    .await?;
            }
        }
        Ok(count_remaining(objects.iter().cloned()))
    }

    async fn finalize(&self, mut namespace: Value, name: &str) -> Result<(), ApiError> {
        if let Some(finalizers) = namespace["spec"]["finalizers"].as_array_mut() {
            finalizers.retain(|finalizer| finalizer != FINALIZER);
        }
        match self
            .api
            .replace(&format!("/api/v1/namespaces/{name}/finalize"), &namespace)
            .await
        {
            Err(error) if error.code == 404 => Ok(()),
            result => result.map(drop),
        }
    }
}

fn background_options() -> Value {
    json!({"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": "Background"})
}

fn count_remaining(objects: impl Iterator<Item = Value>) -> RemainingObjects {
    let mut remaining = RemainingObjects::default();
    for value in objects {
        remaining.count += 1;
        for finalizer in meta::finalizers(&value) {
            *remaining.finalizers.entry(finalizer.to_owned()).or_default() += 1;
        }
    }
    remaining
}

/// The conditions of a namespace that is not empty yet; unchanged ones keep their transition time.
fn conditions(
    old: &Value,
    remaining: &BTreeMap<String, RemainingObjects>,
    failures: &DeletionFailures,
    now: &str,
) -> Value {
    let resource_messages: Vec<String> = remaining
        .iter()
        .map(|(resource, remaining)| {
            let dot = if resource.contains('.') { "" } else { "." };
            format!("{resource}{dot} has {} resource instances", remaining.count)
        })
        .collect();
    let mut finalizers: BTreeMap<&str, usize> = BTreeMap::new();
    for remaining in remaining.values() {
        for (finalizer, count) in &remaining.finalizers {
            *finalizers.entry(finalizer).or_default() += count;
        }
    }
    let finalizer_messages: Vec<String> = finalizers
        .iter()
        .map(|(finalizer, count)| format!("{finalizer} in {count} resource instances"))
        .collect();
    let false_condition = |reason, message: &str| ("False", reason, message.to_owned());
    let failure_condition = |details: &[String], reason, prefix: &str| {
        (!details.is_empty()).then(|| ("True", reason, format!("{prefix}: {}", details.join(", "))))
    };
    let DeletionFailures { discovery, deletion } = failures;
    let discovery_prefix = format!(
        "Discovery failed for some groups, {} failing: unable to retrieve the complete list of server APIs",
        discovery.len()
    );
    let deletion_prefix = format!(
        "Failed to delete all resource types, {} remaining",
        deletion.len()
    );
    let desired = [
        (
            "NamespaceDeletionDiscoveryFailure",
            failure_condition(discovery, "DiscoveryFailed", &discovery_prefix).unwrap_or(false_condition(
                "ResourcesDiscovered",
                "All resources successfully discovered",
            )),
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            false_condition("ParsedGroupVersions", "All legacy kube types successfully parsed"),
        ),
        (
            "NamespaceDeletionContentFailure",
            failure_condition(deletion, "ContentDeletionFailed", &deletion_prefix).unwrap_or(
                false_condition(
                    "ContentDeleted",
                    "All content successfully deleted, may be waiting on finalization",
                ),
            ),
        ),
        (
            "NamespaceContentRemaining",
            failure_condition(
                &resource_messages,
                "SomeResourcesRemain",
                "Some resources are remaining",
            )
            .unwrap_or(false_condition(
                "ContentRemoved",
                "All content successfully removed",
            )),
        ),
        (
            "NamespaceFinalizersRemaining",
            failure_condition(
                &finalizer_messages,
                "SomeFinalizersRemain",
                "Some content in the namespace has finalizers remaining",
            )
            .unwrap_or(false_condition(
                "ContentHasNoFinalizers",
                "All content-preserving finalizers finished",
            )),
        ),
    ];
    desired
        .into_iter()
        .map(|(kind, (status, reason, message))| {
            let unchanged = machinery::json::items(old)
                .find(|condition| condition["type"] == kind && condition["status"] == status);
            let since = unchanged.map_or_else(|| json!(now), |condition| condition["lastTransitionTime"].clone());
            json!({
                "type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": since,
            })
        })
        .collect()
}

impl Controller for NamespaceController {
    type Key = SmolStr;
    const NAME: &'static str = "namespaces";

    fn observe(&self, event: &WatchEvent, dirty: &mut Vec<SmolStr>) {
        if let WatchEvent::Put(object) = event
            && object.metadata.deleting
        {
            dirty.push(object.key.name.clone());
        }
    }

    async fn reconcile(&self, name: &SmolStr, _: &mut Vec<SmolStr>) -> Result<Requeue, ApiError> {
        let key = Key::new(&Resource::new("", "namespaces"), "", name);
        let Some(object) = self.source.get(&key).await.map_err(error::from_source)? else {
            return Ok(Requeue::No);
        };
        let namespace: Value = serde_json::from_slice(&object.json).unwrap_or(Value::Null);
        let has_finalizer = namespace["spec"]["finalizers"]
            .as_array()
            .is_some_and(|finalizers| finalizers.iter().any(|finalizer| finalizer == FINALIZER));
        if !meta::is_deleting(&namespace) || !has_finalizer {
            return Ok(Requeue::No);
        }
        let mut failures = DeletionFailures::default();
        let mut remaining = self.delete_content(name, &mut failures).await?;
        if !remaining.contains_key(PODS_RESOURCE) {
            self.delete_aggregated(name, &mut remaining, &mut failures).await;
        }
        if remaining.is_empty() && failures.discovery.is_empty() && failures.deletion.is_empty() {
            self.finalize(namespace, name).await?;
            return Ok(Requeue::No);
        }
        let conditions = conditions(
            &namespace["status"]["conditions"],
            &remaining,
            &failures,
            &timestamp(self.env.now()),
        );
        if conditions != namespace["status"]["conditions"] {
            let patch = json!({"status": {"phase": "Terminating", "conditions": conditions}});
            self.api
                .merge(&format!("/api/v1/namespaces/{name}/status"), &patch)
                .await?;
        }
        Ok(Requeue::Backoff)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reworded_error_keeps_the_condition() {
        let [first, second] = ["request 1 failed", "request 2 failed"].map(|message| {
            let mut failures = DeletionFailures::default();
            failures.record("shop", "things.example.com", &ApiError::internal(message));
            conditions(&Value::Null, &BTreeMap::new(), &failures, "t1")
        });
        assert_eq!(first[2]["reason"], "ContentDeletionFailed");
        assert_eq!(first, second);
    }

    #[test]
    fn conditions_list_remaining_content_and_converge() {
        let remaining = BTreeMap::from([
            (
                "pods".to_owned(),
                RemainingObjects {
                    count: 2,
                    finalizers: BTreeMap::from([("a/b".to_owned(), 1)]),
                },
            ),
            (
                "things.example.com".to_owned(),
                RemainingObjects {
                    count: 1,
                    finalizers: BTreeMap::from([("a/b".to_owned(), 1)]),
                },
            ),
        ]);
        let first = conditions(&Value::Null, &remaining, &DeletionFailures::default(), "t1");
        assert_eq!(
            first[3]["message"],
            "Some resources are remaining: pods. has 2 resource instances, things.example.com has 1 resource instances"
        );
        assert_eq!(
            first[4]["message"],
            "Some content in the namespace has finalizers remaining: a/b in 2 resource instances"
        );
        assert_eq!(
            conditions(&first, &remaining, &DeletionFailures::default(), "t2"),
            first,
            "unchanged conditions need no update"
        );
    }
}
