//! Keeps the replica count that a template leaves to an autoscaler. Removing the field would scale the workload to its
//! default, and an autoscaler owns it only once it has changed it.

use std::collections::BTreeSet;

use k8s_client::{ListOptions, ObjectKey};
use machinery::json::{entries, items, text};
use machinery::{ApiResource, Gvk, resource};
use serde_json::Value;

use crate::apply::Applier;
use crate::desired::{self, Desired};
use crate::fields;
use crate::plan::ObjectId;

const REPLICAS: &str = "/spec/replicas";
const HPA: (&str, &str) = ("autoscaling/v2", "HorizontalPodAutoscaler");
const SCALED_OBJECT: (&str, &str) = ("keda.sh/v1alpha1", "ScaledObject");

/// The namespace, kind and name of a workload. An autoscaler's `apiVersion` for it is optional, and often outdated.
type Target = [String; 3];

fn as_target(id: &ObjectId) -> Target {
    [&id.key.namespace, &id.kind.kind, &id.key.name].map(ToString::to_string)
}

/// Returns what an object scales, if it is an autoscaler.
fn target(id: &ObjectId, object: &Value) -> Option<Target> {
    let is = |(api_version, kind)| id.is(resource::split_api_version(api_version).0, kind);
    let reference = &object["spec"]["scaleTargetRef"];
    // The default is KEDA's.
    let kind = reference["kind"].as_str().unwrap_or("Deployment");
    (is(HPA) || is(SCALED_OBJECT))
        .then(|| [&*id.key.namespace, kind, text(&reference["name"])].map(str::to_owned))
}

/// Marks the objects that an autoscaler among them targets. It may reach the member only after them.
pub(crate) fn mark_targets<'a>(objects: impl Iterator<Item = &'a mut Desired>) {
    let objects = Vec::from_iter(objects);
    let targets = BTreeSet::from_iter(objects.iter().filter_map(|it| target(&it.id, &it.object)));
    for desired in objects.into_iter().filter(|_| !targets.is_empty()) {
        desired.is_autoscaled = targets.contains(&as_target(&desired.id));
    }
}

/// Returns the pointers of the fields that the template omits, and that may be a live object's replica count. For a
/// custom kind, that is any integer.
pub(crate) fn omitted_counts(desired: &Desired, live: &Value) -> Vec<String> {
    let (mut found, mut pending) = (Vec::new(), vec![("/spec".to_owned(), &live["spec"])]);
    if desired.id.is_built_in() {
        pending = vec![(REPLICAS.to_owned(), &live["spec"]["replicas"])];
    }
    while let Some((pointer, value)) = pending.pop() {
        pending.extend(entries(value).map(|(key, it)| (format!("{pointer}/{key}"), it)));
        if value.is_i64() && desired.object.pointer(&pointer).is_none() {
            found.push(pointer);
        }
    }
    found
}

impl Applier {
    /// Returns the pointer of the replica count, if applying the template would remove that and must not.
    pub(crate) async fn replicas_to_keep(
        &self,
        desired: &Desired,
        resource: &ApiResource,
        live: &Value,
    ) -> Option<String> {
        let mut counts = omitted_counts(desired, live);
        if counts.is_empty() {
            return None;
        }
        let (applied, ours) = (desired::last_applied(live), fields::owned(live, fields::is_ours));
        let ours = BTreeSet::from_iter(ours.iter().map(|it| fields::format_pointer(it)));
        counts.retain(|it| applied.pointer(it).is_some() || ours.contains(it));
        if counts.is_empty() {
            return None;
        }
        let pointer = self.replicas_pointer(&desired.id, resource).await;
        let was_kept = applied.is_object() && applied.pointer(&pointer).is_none();
        let is_kept = counts.contains(&pointer)
            && (was_kept || desired.is_autoscaled || self.may_have_autoscaler(&desired.id).await);
        is_kept.then_some(pointer)
    }

    /// Whether an autoscaler among a release's objects, or in the member, may target an object.
    pub(crate) async fn is_autoscaled(&self, id: &ObjectId, objects: &[Value]) -> bool {
        let mut targets = objects
            .iter()
            .filter_map(|it| target(&ObjectId::from_object(it), it));
        targets.any(|it| it == as_target(id)) || self.may_have_autoscaler(id).await
    }

    /// Returns the field behind a kind's `scale` subresource, or the usual one if its CRD cannot be read.
    async fn replicas_pointer(&self, id: &ObjectId, resource: &ApiResource) -> String {
        let from_crd = async {
            let name = (!id.is_built_in()).then(|| format!("{}.{}", resource.plural, resource.group))?;
            let crd = self
                .member
                .get(&fleet_api::kubernetes::CUSTOM_RESOURCE_DEFINITIONS, None, &name)
                .await
                .ok()?;
            let version = items(&crd["spec"]["versions"]).find(|it| it["name"] == *resource.version)?;
            Some(
                version["subresources"]["scale"]["specReplicasPath"]
                    .as_str()?
                    .replace('.', "/"),
            )
        };
        from_crd.await.unwrap_or_else(|| REPLICAS.to_owned())
    }

    /// Whether an autoscaler in the member targets an object, or that is unknown.
    async fn may_have_autoscaler(&self, id: &ObjectId) -> bool {
        let targets_it = async |(api_version, kind)| {
            let kind = Gvk::new(api_version, kind);
            let Some(resource) = self.mapper.resource(&kind).await? else {
                return Ok(false);
            };
            let options = ListOptions::default();
            let all = self
                .member
                .list_all(&resource, id.key.namespace(), &options)
                .await?;
            Ok::<_, k8s_client::Error>(all.items.iter().any(|it| {
                let key = ObjectKey::from_object(it);
                target(
                    &ObjectId {
                        kind: kind.clone(),
                        key,
                    },
                    it,
                ) == Some(as_target(id))
            }))
        };
        // By default the deployer may not list ScaledObjects, but one that is not paused has an HPA.
        targets_it(HPA).await.unwrap_or(true) || targets_it(SCALED_OBJECT).await.unwrap_or(false)
    }
}
