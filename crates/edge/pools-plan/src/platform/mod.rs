//! PlatformAdmin: for each EdgeX component and for the dock (`tombolo iot`, which replaces YurtIoTDock), a YurtAppSet
//! over the listed pools and a Service that stays within each pool. The entry point is [`plan`].

pub(crate) mod admission;
mod catalog;
mod framework;
mod owned;

use std::sync::Arc;

use edge_api::YURT_APP_SETS;
use edge_api::app_set::YurtAppSet;
use edge_api::builtin::{CONFIG_MAPS, SERVICES};
use edge_api::device::DOCK_ACCOUNT;
use edge_api::keys::{APP_SET_LABEL, POOL_NAME_LABEL, REVISION_HASH_LABEL, TOPOLOGY_KEYS_ANNOTATION};
use edge_api::platform_admin::{FRAMEWORK_CONFIG_MAP, GENERATED_LABEL, PLATFORM_ADMINS, PlatformAdmin};
use jiff::Timestamp;
use machinery::json::text;
use machinery::patch::merge_diff;
use machinery::reconcile::{Action, Plan};
use machinery::workload::{Counts, desired_replicas};
use machinery::{ApiResource, conditions, meta};
use serde_json::{Value, json};

use self::catalog::{IOT_DOCK, STANDARD_COMPONENTS, VERSIONS};
use self::framework::{Framework, ImageSettings};
use self::owned::OwnedObjects;
use crate::admission::{Lookups, Operation, Request};
use crate::template::{self, format_causes, join_truncated};

const RBAC: &str = "rbac.authorization.k8s.io";
pub const SERVICE_ACCOUNTS: ApiResource =
    ApiResource::namespaced("", "v1", "serviceaccounts", "ServiceAccount");
pub const ROLE_BINDINGS: ApiResource = ApiResource::namespaced(RBAC, "v1", "rolebindings", "RoleBinding");

/// Yurt-Manager's finalizers. Nothing here needs them: the garbage collector cleans up.
const ADMIN_FINALIZER: &str = "iot.openyurt.io";
const FRAMEWORK_FINALIZER: &str = "kubernetes.io/platformadmin-framework";

const CONFIG_MAPS_AVAILABLE: &str = "ConfigmapAvailable";
const COMPONENTS_AVAILABLE: &str = "ComponentAvailable";

/// A PlatformAdmin and the objects of its namespace.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    pub admin: &'a Value,
    /// ConfigMaps, after [`project`].
    pub config_maps: &'a [Arc<Value>],
    /// Services, after [`project`].
    pub services: &'a [Arc<Value>],
    /// YurtAppSets, after [`project`].
    pub sets: &'a [Arc<Value>],
    /// The dock's ServiceAccount, if it exists.
    pub accounts: &'a [Arc<Value>],
    /// The dock's RoleBinding, if it exists.
    pub bindings: &'a [Arc<Value>],
    /// The Deployments of YurtAppSets, after [`project_deployment`].
    pub deployments: &'a [Arc<Value>],
    /// Tombolo's own image, for the dock.
    pub image: Option<&'a str>,
    pub now: Timestamp,
}

/// Projects an object for the informer cache. Generated objects and the framework ConfigMap are kept whole. All other
/// objects are reduced to their name and namespace.
pub fn project(object: Value) -> Value {
    if meta::label(&object, GENERATED_LABEL).is_some() || meta::name(&object) == FRAMEWORK_CONFIG_MAP {
        return crate::project::strip_managed_fields(object);
    }
    json!({"metadata": {"name": meta::name(&object), "namespace": meta::namespace(&object)}})
}

/// Projects a Deployment to its set and pool, plus its revision if all of its pods are updated and ready.
pub fn project_deployment(deployment: Value) -> Value {
    let counts = Counts::from_status(&deployment["status"]).or_zero();
    let replicas = desired_replicas(&deployment).unwrap_or(1);
    let is_ready = counts.observed_generation >= meta::generation(&deployment)
        && [counts.total, counts.updated, counts.ready] == [replicas; 3];
    let label = |key| meta::label(&deployment, key);
    json!({
        "metadata": {"name": meta::name(&deployment), "namespace": meta::namespace(&deployment)},
        "set": label(APP_SET_LABEL), "pool": label(POOL_NAME_LABEL), "ready": label(REVISION_HASH_LABEL).filter(|_| is_ready),
    })
}

/// Returns the required components, the dock and the components in the spec, without duplicates.
fn component_names(admin: &Value) -> Vec<&str> {
    let mut names = Vec::from_iter(
        STANDARD_COMPONENTS
            .iter()
            .filter(|it| it.is_required)
            .map(|it| it.name)
            .chain([IOT_DOCK]),
    );
    let components = PlatformAdmin::view(admin).spec().components();
    for name in components.iter().map(|it| it.name()) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

fn app_set_name(admin: &Value, component: &str) -> String {
    format!("{}-{component}", meta::name(admin))
}

/// A reason and a message.
type Problem = (&'static str, String);

/// The writes for one PlatformAdmin. The status comes first, so that it is written even if another write fails.
pub fn plan(snapshot: &Snapshot<'_>) -> Plan {
    let admin = snapshot.admin;
    let frameworks = snapshot.owned(CONFIG_MAPS, "Framework", snapshot.config_maps);
    let stored = frameworks.get(FRAMEWORK_CONFIG_MAP);
    if let Some(action) =
        stored.and_then(|it| Action::remove_finalizer(&CONFIG_MAPS, it, FRAMEWORK_FINALIZER))
    {
        return Plan::from_iter([action]);
    }
    if meta::is_deleting(admin) {
        return Plan::from_iter(Action::remove_finalizer(&PLATFORM_ADMINS, admin, ADMIN_FINALIZER));
    }
    let report_failure = |condition, problem| {
        Plan::from_iter(snapshot.plan_status_update(json!({"ready": false}), [(condition, Some(problem))]))
    };
    let unsupported = admission::unsupported_settings(PlatformAdmin::view(admin).spec());
    if !unsupported.is_empty() {
        return report_failure(COMPONENTS_AVAILABLE, ("Unsupported", format_causes(&unsupported)));
    }
    let framework = match stored.map_or_else(|| Ok(Framework::standard()), Framework::parse) {
        Ok(framework) => framework,
        Err(why) => {
            let message = format!(
                "ConfigMap {FRAMEWORK_CONFIG_MAP}, key {}: {why}",
                framework::DATA_KEY
            );
            return report_failure(CONFIG_MAPS_AVAILABLE, ("ConfigmapProvisioningFailed", message));
        }
    };
    let fields = stored.map_or_else(
        || json!({"data": {framework::DATA_KEY: framework.to_text()}}),
        |_| json!({}),
    );
    // A user-created framework is also read, and outlives the PlatformAdmin.
    let mut writes = Vec::from_iter(
        frameworks
            .ensure(FRAMEWORK_CONFIG_MAP, fields)
            .unwrap_or_default(),
    );
    let config_map_problem = snapshot.plan_config_maps(&framework, &mut writes);
    let (mut status, component_problem) = snapshot.plan_components(&framework, &mut writes);
    let conditions = [
        (CONFIG_MAPS_AVAILABLE, config_map_problem),
        (COMPONENTS_AVAILABLE, component_problem),
    ];
    status["ready"] = json!(conditions.iter().all(|(_, problem)| problem.is_none()));
    snapshot
        .plan_status_update(status, conditions)
        .into_iter()
        .chain(writes)
        .collect()
}

impl<'a> Snapshot<'a> {
    fn owned(&self, resource: ApiResource, label: &'static str, live: &'a [Arc<Value>]) -> OwnedObjects<'a> {
        OwnedObjects {
            admin: self.admin,
            resource,
            label,
            live,
        }
    }

    fn plan_config_maps(&self, framework: &Framework, writes: &mut Vec<Action>) -> Option<Problem> {
        let (owned, desired) = (
            self.owned(CONFIG_MAPS, "Configmap", self.config_maps),
            framework.config_maps(),
        );
        let (writes_before, mut failures) = (writes.len(), Vec::new());
        for (name, data) in &desired {
            match owned.ensure(name, json!({"data": data})) {
                Ok(_)
                    if data
                        .as_object()
                        .is_some_and(|it| !it.values().all(Value::is_string)) =>
                {
                    failures.push(format!(
                        "ConfigMap {name:?} of the framework: every value of data must be a string"
                    ));
                }
                Ok(write) => writes.extend(write),
                Err(why) => failures.push(why),
            }
        }
        let is_up_to_date = writes.len() == writes_before;
        writes.extend(owned.release_unless(|name| desired.iter().any(|(it, _)| *it == name)));
        if failures.is_empty() {
            (!is_up_to_date).then(|| ("ConfigmapProvisioning", String::new()))
        } else {
            Some(("ConfigmapProvisioningFailed", join_truncated(failures)))
        }
    }

    /// Returns the status fields about components and pools.
    fn plan_components(&self, framework: &Framework, writes: &mut Vec<Action>) -> (Value, Option<Problem>) {
        let spec = PlatformAdmin::view(self.admin).spec();
        let images = ImageSettings {
            version_index: VERSIONS
                .iter()
                .position(|it| spec.version() == Some(it))
                .unwrap_or_default(),
            registry: spec.image_registry().unwrap_or_default().trim_end_matches('/'),
            tombolo_image: self.image,
        };
        let sets = self.owned(YURT_APP_SETS, "Deployment", self.sets);
        let services = self.owned(SERVICES, "Service", self.services);
        let (names, pools) = (component_names(self.admin), spec.nodepools().as_slice());
        // A user-created ServiceAccount or RoleBinding is accepted too.
        let subject =
            json!({"kind": "ServiceAccount", "name": DOCK_ACCOUNT, "namespace": meta::namespace(self.admin)});
        let binding = json!({"roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": DOCK_ACCOUNT}, "subjects": [subject]});
        for (resource, live, fields) in [
            (SERVICE_ACCOUNTS, self.accounts, json!({})),
            (ROLE_BINDINGS, self.bindings, binding),
        ] {
            writes.extend(
                self.owned(resource, "Account", live)
                    .ensure(DOCK_ACCOUNT, fields)
                    .unwrap_or_default(),
            );
        }
        let (mut failures, mut without_service, mut unready) = (Vec::new(), Vec::new(), Vec::new());
        for &name in &names {
            let planned = framework.component(name, images).and_then(|component| {
                without_service.extend(component["service"].is_null().then_some(name));
                component_writes(&component, &sets, &services)
            });
            let is_current = planned.as_ref().is_ok_and(Vec::is_empty);
            let set = sets.get(&app_set_name(self.admin, name)).filter(|_| is_current);
            unready.extend(
                pools
                    .iter()
                    .filter(|pool| !set.is_some_and(|set| self.is_ready_in_pool(set, pool)))
                    .map(|pool| (name, pool)),
            );
            match planned {
                Ok(planned) => writes.extend(planned),
                Err(why) => failures.push(format!("component {name:?}: {why}")),
            }
        }
        writes.extend(
            sets.release_unless(|set| names.iter().any(|name| set == app_set_name(self.admin, name))),
        );
        writes.extend(
            services.release_unless(|name| names.contains(&name) && !without_service.contains(&name)),
        );

        let unready_in = |pool: &Value| {
            Vec::from_iter(
                unready
                    .iter()
                    .filter(|(_, it)| *it == pool)
                    .map(|(name, _)| *name),
            )
        };
        let pool_status = |pool: &Value| match unready_in(pool).as_slice() {
            [] => json!({"name": pool, "ready": true}),
            names => json!({"name": pool, "ready": false, "unreadyComponents": names}),
        };
        let ready = names
            .iter()
            .filter(|name| !pools.is_empty() && unready.iter().all(|(it, _)| it != *name))
            .count();
        let status = json!({
            "readyComponentNum": ready, "unreadyComponentNum": names.len() - ready, "pools": pools.iter().map(pool_status).collect::<Value>(),
        });
        let problem = if !failures.is_empty() {
            Some(("ComponentProvisioningFailed", join_truncated(failures)))
        } else if pools.is_empty() {
            Some(("NoNodePools", "spec.nodepools is empty".to_owned()))
        } else {
            let waiting = pools
                .iter()
                .filter(|pool| !unready_in(pool).is_empty())
                .map(Value::to_string);
            (!unready.is_empty()).then(|| {
                (
                    "ComponentProvisioning",
                    format!("not ready in {}", join_truncated(waiting)),
                )
            })
        };
        (status, problem)
    }

    fn is_ready_in_pool(&self, set: &Value, pool: &Value) -> bool {
        let status = YurtAppSet::view(set).status().common();
        let is_current = |it: &Value| it["ready"] == status.current_revision();
        status.observed_generation() == Some(meta::generation(set))
            && self
                .deployments
                .iter()
                .any(|it| it["set"] == meta::name(set) && it["pool"] == *pool && is_current(it))
    }

    /// Plans the status update, with a warning event for each new failure.
    fn plan_status_update<const N: usize>(
        &self,
        fields: Value,
        problems: [(&str, Option<Problem>); N],
    ) -> Vec<Action> {
        let stored = PlatformAdmin::view(self.admin).status();
        let old = Value::Object(stored.json().as_object().cloned().unwrap_or_default());
        let (mut status, mut merged, mut warnings) =
            (old.clone(), stored.conditions().as_slice().to_vec(), Vec::new());
        for (condition_type, problem) in problems {
            let mut condition = json!({
                "type": condition_type, "status": if problem.is_none() { "True" } else { "False" },
                "observedGeneration": meta::generation(self.admin), "lastTransitionTime": conditions::time(self.now),
            });
            if let Some((reason, message)) = problem {
                if !reason.ends_with("Provisioning") && merged.iter().all(|it| it["message"] != message) {
                    warnings.push(Action::warning(self.admin, reason, &message));
                }
                condition["reason"] = json!(reason);
                condition["message"] = json!(message);
            }
            merged = conditions::merge(&merged, condition);
        }
        machinery::patch::merge_patch(&mut status, &fields);
        status["initialized"] = json!(true);
        status["conditions"] = merged.into();
        let write = (status != old)
            .then(|| Action::patch_status(&PLATFORM_ADMINS, self.admin, merge_diff(&old, &status)));
        write.into_iter().chain(warnings).collect()
    }
}

/// Plans a component's YurtAppSet and Service. Neither is written if the API server would reject either.
fn component_writes(
    component: &Value,
    sets: &OwnedObjects<'_>,
    services: &OwnedObjects<'_>,
) -> Result<Vec<Action>, String> {
    let name = text(&component["name"]);
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": component["deployment"]});
    let app_set_name = app_set_name(sets.admin, name);
    let pools = PlatformAdmin::view(sets.admin).spec().nodepools().as_slice();
    let set = json!({"spec": {
        "pools": pools, "revisionHistoryLimit": 10, "workload": {"workloadTemplate": {"deploymentTemplate": template}},
    }});
    let mut writes = Vec::from_iter(sets.ensure(&app_set_name, set.clone())?);
    if !writes.is_empty() {
        let request = Request {
            operation: Operation::Create,
            user: String::new(),
            object: sets.object(&app_set_name, set),
            old_object: Value::Null,
            working_namespace: String::new(),
        };
        let admitted = crate::app_set::admission::VALIDATE.admit(&request, &Lookups::default());
        admitted.map_err(|error| error.to_string())?;
    }
    if component["service"].is_object() {
        let mut service = json!({"metadata": {"annotations": {TOPOLOGY_KEYS_ANNOTATION: "openyurt.io/nodepool"}}, "spec": component["service"]});
        builtin_kinds::default_field(&mut service["spec"], "type", "ClusterIP");
        let mut full_service = services.object(name, service.clone());
        let causes = template::normalize(&mut full_service).map_or_else(
            |cause| vec![cause],
            |()| template::validation_errors(&SERVICES, &full_service),
        );
        if !causes.is_empty() {
            return Err(format!("its Service is invalid: {}", format_causes(&causes)));
        }
        writes.extend(services.ensure(name, service)?);
    }
    Ok(writes)
}
