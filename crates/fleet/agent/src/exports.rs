//! Executes the plans of [`distribution::services::export`] for the member's ServiceExports.
//!
//! The member's Services and EndpointSlices are watched only while an export exists.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::{Env, MutexExt as _};
use distribution::services::export::{self, FeatureGate, View};
use distribution::services::{self, ServiceId};
use distribution::{Action, Plan};
use fleet_api::{finalizers, kubernetes, labels, mcs};
use futures::stream::{self, BoxStream, StreamExt as _};
use k8s_client::controller::{Controller, changes};
use k8s_client::{
    Cache, CacheOptions, CancellationToken, Change, Client, DeleteOptions, ListOptions, ObjectKey, Outcome,
    Patch, Queue, QueueOptions,
};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::error::chain;

/// The number of exports reconciled concurrently.
const WORKERS: usize = 2;
/// How long an export waits for the member's caches to sync.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// The requeue delay after that wait times out.
const SYNC_RETRY: Duration = Duration::from_mins(1);

/// The ServiceExport controller of one session.
pub(crate) struct Exports {
    env: Env,
    member: Client,
    hub: Client,
    /// The cluster namespace on the hub.
    namespace: String,
}

/// The controller's caches. `member` is set only while an export exists.
struct Informers {
    exports: Cache,
    copies: Cache,
    member: Mutex<Option<MemberCaches>>,
}

#[derive(Clone)]
struct MemberCaches {
    services: Cache,
    slices: Cache,
}

impl Exports {
    /// Creates the controller for a member with this cluster namespace.
    pub(crate) fn new(env: &Env, member: &Client, hub: &Client, namespace: &str) -> Self {
        Self {
            env: env.clone(),
            member: member.clone(),
            hub: hub.clone(),
            namespace: namespace.to_owned(),
        }
    }

    /// Serves exports, or withdraws them if `gate` is off. Returns when `stop` is cancelled.
    pub(crate) async fn run(self, gate: FeatureGate, stop: &CancellationToken) {
        match gate {
            FeatureGate::On => self.serve(stop).await,
            FeatureGate::Off => self.withdraw().await,
        }
        stop.cancelled().await;
    }

    async fn serve(&self, stop: &CancellationToken) {
        let version = self.member.await_version(Duration::from_mins(1), &self.env).await;
        if !services::is_supported_version(&version) {
            tracing::warn!(
                version,
                "cannot export Services: this cluster must run Kubernetes 1.21 or later"
            );
            return;
        }
        let copies = CacheOptions {
            project: strip_managed_fields,
            ..CacheOptions::namespace(&self.namespace)
        };
        let informers = Informers {
            exports: self.watch(&mcs::SERVICE_EXPORTS, strip_managed_fields),
            copies: Cache::start(self.hub.clone(), kubernetes::ENDPOINT_SLICES, copies),
            member: Mutex::new(None),
        };
        // Wait for both caches, so that a copy is not deleted before its export is known.
        let ready = async || tokio::join!(informers.exports.ready(), informers.copies.ready());
        if tokio::time::timeout(SYNC_TIMEOUT, ready()).await.is_err() {
            tracing::warn!(
                "cannot watch ServiceExports yet: the CRD serviceexports.multicluster.x-k8s.io or the RBAC \
                 permission may be missing in this cluster"
            );
            ready().await;
        }
        let queue = Queue::new(QueueOptions {
            base: Duration::from_millis(100),
            max: Duration::from_secs(30),
        });
        let member = Mutex::new(stream::pending().boxed());
        let member = || member.locked();
        Controller::for_queue(&queue, WORKERS)
            .watches_changes(&informers.exports, |change| {
                self.update_watches(&informers, &mut member());
                vec![ServiceId::new(&change.key.namespace, &change.key.name)]
            })
            .watches(&informers.copies, |it| Vec::from_iter(ServiceId::from_labels(it)))
            .on_event(stream::poll_fn(|cx| member().poll_next_unpin(cx)), |change| {
                let is_exported = |id: &ServiceId| informers.exports.get_key(&key(id)).is_some();
                let ids = exported_by(&change).into_iter().filter(is_exported);
                ids.for_each(|id| queue.add(id));
            })
            .serve(stop, |id| self.reconcile(&informers, id))
            .await;
    }

    fn watch(&self, resource: &ApiResource, project: fn(Value) -> Value) -> Cache {
        let options = CacheOptions {
            project,
            ..CacheOptions::default()
        };
        Cache::start(self.member.clone(), resource.clone(), options)
    }

    /// Starts the member's watches if an export exists, and stops them otherwise.
    fn update_watches(&self, informers: &Informers, events: &mut BoxStream<'static, Change>) {
        let mut member = informers.member.locked();
        let has_exports = !informers.exports.list().is_empty();
        if has_exports && member.is_none() {
            let sources = MemberCaches {
                services: self.watch(&kubernetes::SERVICES, service_view),
                slices: self.watch(&kubernetes::ENDPOINT_SLICES, slice_view),
            };
            *events = stream::select(changes(&sources.services), changes(&sources.slices)).boxed();
            *member = Some(sources);
        } else if !has_exports {
            *member = None;
            *events = stream::pending().boxed();
        }
    }

    async fn reconcile(&self, informers: &Informers, id: ServiceId) -> Outcome {
        let export = informers.exports.get_key(&key(&id));
        let sources = informers.member.locked().clone();
        let (mut exported, mut slices) = (None, Vec::new());
        if export.as_ref().is_some_and(|export| !meta::is_deleting(export)) {
            // The export may be queued before the member's watches have been started.
            let Some(sources) = sources else {
                return Outcome::After(Duration::from_millis(100));
            };
            let ready = async { tokio::join!(sources.services.ready(), sources.slices.ready()) };
            if tokio::time::timeout(SYNC_TIMEOUT, ready).await.is_err() {
                tracing::warn!(
                    namespace = id.namespace,
                    name = id.name,
                    "cannot watch Services or EndpointSlices; the export is waiting"
                );
                return Outcome::After(SYNC_RETRY);
            }
            exported = sources.services.get_key(&key(&id));
            slices = sources.slices.list_namespace(&id.namespace);
        }
        let plan = export::plan(&View {
            id: &id,
            gate: FeatureGate::On,
            export: export.as_deref(),
            exported: exported.as_deref(),
            slices: &slices,
            cluster_namespace: &self.namespace,
            copies: &informers.copies.list(),
            now: self.env.now(),
        });
        let update_cache = |resource: &ApiResource, response: Value| {
            let cache = if *resource == mcs::SERVICE_EXPORTS {
                &informers.exports
            } else {
                &informers.copies
            };
            if !is_gone(&response) {
                cache.put(response);
            }
        };
        match self.execute(plan, update_cache).await {
            Ok(()) => Outcome::Done,
            Err(error) => {
                let (namespace, name) = (&id.namespace, &id.name);
                if error.is_conflict() || error.is_already_exists() || error.is_not_found() {
                    tracing::debug!(namespace, name, error = %chain(&error), "the cache was stale, retrying");
                } else {
                    tracing::warn!(namespace, name, error = %chain(&error), "export failed, retrying");
                }
                Outcome::Retry
            }
        }
    }

    /// Executes a plan's actions in order, stopping at the first failure.
    async fn execute(
        &self,
        plan: Plan,
        update_cache: impl Fn(&ApiResource, Value),
    ) -> Result<(), k8s_client::Error> {
        let client_for = |resource: &ApiResource| {
            if *resource == mcs::SERVICE_EXPORTS {
                &self.member
            } else {
                &self.hub
            }
        };
        for action in plan.actions {
            match action {
                Action::Create { resource, object } => {
                    let namespace = Some(meta::namespace(&object));
                    let response = client_for(&resource)
                        .create(&resource, namespace, &object)
                        .await?;
                    update_cache(&resource, response);
                }
                Action::Patch {
                    resource,
                    target,
                    subresource,
                    mut patch,
                } => {
                    if !target.uid.is_empty() {
                        meta::ensure_metadata(&mut patch).insert("uid".to_owned(), json!(target.uid));
                    }
                    let response = client_for(&resource)
                        .patch(
                            &resource,
                            Some(&target.namespace),
                            &target.name,
                            subresource,
                            Patch::Merge,
                            &patch,
                        )
                        .await?;
                    update_cache(&resource, response);
                }
                Action::Delete { resource, target } => {
                    let options = DeleteOptions {
                        uid: Some(target.uid).filter(|uid| !uid.is_empty()),
                        ..DeleteOptions::background()
                    };
                    let deleted = client_for(&resource)
                        .delete(&resource, Some(&target.namespace), &target.name, &options)
                        .await;
                    match deleted {
                        Err(error) if !error.is_not_found() => return Err(error),
                        Ok(()) | Err(_) => {}
                    }
                }
                Action::Apply { .. } => unreachable!("export plans contain no Apply"),
                // Exports report through their conditions.
                Action::Event { .. } => {}
            }
        }
        Ok(())
    }

    /// Removes what an agent with the gate enabled left behind: copies on the hub and finalizers on exports.
    async fn withdraw(&self) {
        let max_backoff = Duration::from_mins(5);
        k8s_client::poll_until_some("taking exports back", max_backoff, &self.env, || async {
            Ok(self.withdraw_once().await?.then_some(()))
        })
        .await;
    }

    /// Returns whether nothing was left to remove.
    async fn withdraw_once(&self) -> Result<bool, k8s_client::Error> {
        let exports = list(&self.member, &mcs::SERVICE_EXPORTS, None).await?;
        let copies = list(&self.hub, &kubernetes::ENDPOINT_SLICES, Some(&self.namespace)).await?;
        let mut ids: BTreeSet<ServiceId> = copies
            .iter()
            .filter(|it| meta::label(it, labels::CREATED_BY) == Some(labels::CREATED_BY_AGENT))
            .filter_map(|it| ServiceId::from_labels(it))
            .collect();
        let with_finalizer = exports
            .iter()
            .filter(|it| meta::has_finalizer(it, finalizers::APP));
        ids.extend(with_finalizer.map(|it| ServiceId::new(meta::namespace(it), meta::name(it))));
        let mut done = true;
        for id in &ids {
            let plan = export::plan(&View {
                id,
                gate: FeatureGate::Off,
                export: exports
                    .iter()
                    .find(|it| ObjectKey::from_object(it) == key(id))
                    .map(|it| &**it),
                exported: None,
                slices: &[],
                cluster_namespace: &self.namespace,
                copies: &copies,
                now: self.env.now(),
            });
            done &= !plan.has_writes();
            self.execute(plan, |_, _| {}).await?;
        }
        Ok(done)
    }
}

/// Lists a kind. The result is empty if the kind is not served or the request is forbidden.
async fn list(
    client: &Client,
    resource: &ApiResource,
    namespace: Option<&str>,
) -> Result<Vec<Arc<Value>>, k8s_client::Error> {
    match client
        .list_all(resource, namespace, &ListOptions::default())
        .await
    {
        Ok(listed) => Ok(listed.items.into_iter().map(Arc::new).collect()),
        Err(error) if error.is_not_found() || error.is_forbidden() => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn key(id: &ServiceId) -> ObjectKey {
    ObjectKey::new(&id.namespace, &id.name)
}

/// Returns the Services that a changed object belongs or belonged to.
fn exported_by(change: &Change) -> Vec<ServiceId> {
    let namespace = &change.key.namespace;
    let of_slice = change
        .states()
        .filter_map(|it| meta::label(it, services::SERVICE_NAME));
    let mut ids: Vec<ServiceId> = of_slice.map(|name| ServiceId::new(namespace, name)).collect();
    if ids.is_empty() {
        ids.push(ServiceId::new(namespace, &change.key.name));
    }
    ids
}

fn is_gone(object: &Value) -> bool {
    meta::is_deleting(object) && meta::finalizers(object).next().is_none()
}

/// Projects a Service to the fields that the plan reads.
fn service_view(service: Value) -> Value {
    let metadata = &service["metadata"];
    json!({
        "metadata": {"name": metadata["name"], "namespace": metadata["namespace"]},
        "spec": {"type": service["spec"]["type"]},
    })
}

/// Projects an EndpointSlice to the fields that the plan reads, which exclude its last change time.
fn slice_view(mut slice: Value) -> Value {
    let metadata = &slice["metadata"];
    let label = &metadata["labels"][services::SERVICE_NAME];
    json!({
        "metadata": {
            "name": metadata["name"], "namespace": metadata["namespace"],
            "labels": {services::SERVICE_NAME: label}, "deletionTimestamp": metadata["deletionTimestamp"],
        },
        "addressType": slice["addressType"].take(),
        "endpoints": slice["endpoints"].take(),
        "ports": slice["ports"].take(),
    })
}

fn strip_managed_fields(mut object: Value) -> Value {
    meta::ensure_metadata(&mut object).remove("managedFields");
    object
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    /// The plan is the same for projected and complete objects.
    #[test]
    fn projections_keep_what_the_plan_reads() {
        let id = ServiceId::new("test", "my-service");
        let export =
            json!({"metadata": {"namespace": "test", "name": "my-service", "finalizers": [finalizers::APP]}});
        let service = |kind: &str| {
            json!({"metadata": {"namespace": "test", "name": "my-service", "labels": {"a": "b"}},
                "spec": {"type": kind, "clusterIP": "10.96.0.1"}})
        };
        let slice = |change: Value| {
            let mut slice = json!({
                "metadata": {"namespace": "test", "name": "my-service-x7k", "annotations": {"time": "1"},
                    "labels": {services::SERVICE_NAME: "my-service", "a": "b"}},
                "addressType": "IPv4", "ports": [{"name": "http", "port": 80}],
                "endpoints": [{"addresses": ["10.0.0.1", "127.0.0.1"], "conditions": {"ready": true}, "zone": "z", "hostname": "h"}],
            });
            machinery::patch::merge_patch(&mut slice, &change);
            slice
        };
        let plan = |service: &Value, slice: Value| {
            export::plan(&View {
                id: &id,
                gate: FeatureGate::On,
                export: Some(&export),
                exported: Some(service),
                slices: &[Arc::new(slice)],
                cluster_namespace: "home",
                copies: &[],
                now: Timestamp::UNIX_EPOCH,
            })
        };
        for (kind, change) in [
            ("ClusterIP", json!({})),
            ("ExternalName", json!({})),
            (
                "ClusterIP",
                json!({"metadata": {"labels": {services::SERVICE_NAME: "other"}}}),
            ),
            ("ClusterIP", json!({"metadata": {"labels": null}})),
            (
                "ClusterIP",
                json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
            ),
            ("ClusterIP", json!({"addressType": "FQDN"})),
            ("ClusterIP", json!({"endpoints": null, "ports": null})),
        ] {
            let (service, slice) = (service(kind), slice(change.clone()));
            let expected = plan(&service, slice.clone());
            assert_eq!(
                plan(&service_view(service), slice_view(slice)),
                expected,
                "{kind} {change}"
            );
        }
        let touched = json!({"metadata": {"annotations": {"time": "2"}}});
        assert_eq!(slice_view(slice(touched)), slice_view(slice(json!({}))));
    }
}
