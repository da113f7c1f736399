//! Which objects go before a [Job that runs for each revision](fleet_api::run), and which stay for old pods. Pure.

use std::collections::BTreeSet;

use distribution::render::kept;
use distribution::status;
use fleet_api::apps::Description;
use fleet_api::kubernetes::{CONTROLLER_REVISIONS, REPLICA_SETS};
use fleet_api::outline::covers_workload;
use fleet_api::recovery::RECOVERED;
use fleet_api::run::{Marks, RUN_ID, When};
use machinery::json::{entries, items, text};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::desired::Desired;
use crate::plan::ObjectId;

/// The fields of a pod's spec that name an object in its namespace, with that object's kind.
const REFERENCES: [(&str, &str); 13] = [
    ("serviceAccountName", "ServiceAccount"),
    ("serviceAccount", "ServiceAccount"),
    ("configMap", "ConfigMap"),
    ("configMapRef", "ConfigMap"),
    ("configMapKeyRef", "ConfigMap"),
    ("secret", "Secret"),
    ("secretName", "Secret"),
    ("secretRef", "Secret"),
    ("secretKeyRef", "Secret"),
    ("nodePublishSecretRef", "Secret"),
    ("imagePullSecrets", "Secret"),
    ("claimName", "PersistentVolumeClaim"),
    ("secretProviderClass", "SecretProviderClass"),
];

/// Kinds that a Job may depend on without naming them.
pub(crate) const AMBIENT_KINDS: [&str; 5] = [
    "Namespace",
    "PriorityClass",
    "RuntimeClass",
    "StorageClass",
    "PersistentVolume",
];

/// Makes such a Job a new one for each run, by changing its immutable pod template.
pub(crate) fn stamp(object: &mut Value, description: &Value) {
    let is_sync_hook =
        fleet_api::terms::replaces_argocd(description) && crate::fields::argocd::is_sync_hook(object);
    // A renamed Application numbers its runs from the start, and must not find its first one done.
    let application = fleet_api::argocd::application_of(object)
        .filter(|_| fleet_api::terms::replaces_argocd(description))
        .map(str::to_owned);
    let generation = is_sync_hook.then(|| meta::generation(description).to_string());
    if let Some(id) = meta::annotation(description, RUN_ID).or(generation.as_deref())
        && (is_sync_hook || When::of(object).is_some())
        && let Some(pod) = object.pointer_mut("/spec/template").filter(|it| it.is_object())
    {
        meta::set_annotation(pod, RUN_ID, id);
        if let Some(name) = application {
            meta::set_annotation(pod, "apps.tombolo.io/run-for", &name);
        }
        // So does a recovered hub.
        if let Some(recovery) = meta::annotation(description, RECOVERED) {
            meta::set_annotation(pod, RECOVERED, recovery);
        }
    }
}

/// Returns a Job without the number of its run, or `None` if it has no [`stamp`].
pub(crate) fn unstamped(object: &Value) -> Option<Value> {
    meta::annotation(&object["spec"]["template"], RUN_ID)?;
    let mut object = object.clone();
    meta::ensure_annotations(&mut object["spec"]["template"])
        .retain(|key, _| key != RUN_ID && key != RECOVERED);
    Some(object)
}

/// Returns whether a live Job is that of an earlier run, and is still at work. One that is stuck without a ready pod is replaced.
pub(crate) fn is_earlier_run_active(desired: &Desired, live: &Value) -> bool {
    let status = &live["status"];
    // A Job completes a moment after its last pod.
    let is_completing = || {
        (status["succeeded"].as_i64() > Some(0)
            || !status["uncountedTerminatedPods"]["succeeded"][0].is_null())
            && status["active"].as_i64() <= Some(0)
            && !items(&status["conditions"])
                .any(|it| it["status"] == "True" && (it["type"] == "Failed" || it["type"] == "Suspended"))
    };
    When::of(&desired.object).is_some()
        && !desired.was_applied_to(live)
        && (status["ready"].as_i64() > Some(0) || Marks::of(&desired.object).is_once && is_completing())
}

/// Returns the resource in which a cluster keeps the pod templates that a workload has had.
pub(crate) fn history_resource(workload: &ObjectId) -> Option<ApiResource> {
    let is_set = workload.is("apps", "StatefulSet") || workload.is("apps", "DaemonSet");
    (workload.is("apps", "Deployment").then_some(REPLICA_SETS)).or(is_set.then_some(CONTROLLER_REVISIONS))
}

/// Returns whether a workload has a history among these objects of its [`history_resource`], and that lacks its pod template.
pub(crate) fn has_never_run(workload: &Desired, history: &[Value]) -> bool {
    let is_own = |it: &&Value| {
        meta::controller(it)
            .is_some_and(|it| it.kind == workload.id.kind.kind && it.name == workload.id.key.name)
    };
    let is_other = |it: &Value| {
        let past = json!({"spec": {"template": it.get("data").unwrap_or(it)["spec"]["template"]}});
        !crate::fields::argocd::changed_fields(workload, &past).is_empty()
    };
    let mut own = history.iter().filter(is_own).peekable();
    own.peek().is_some() && own.all(is_other)
}

fn collect_references<'a>(value: &'a Value, found: &mut BTreeSet<(&'a str, &'a str)>) {
    for (field, child) in entries(value) {
        if let Some((_, kind)) = REFERENCES.iter().find(|it| it.0 == field) {
            let names = items(child)
                .chain([child])
                .filter_map(|it| it.as_str().or(it["name"].as_str()));
            found.extend(names.map(|name| (*kind, name)));
        }
        collect_references(child, found);
    }
    items(value).for_each(|it| collect_references(it, found));
}

/// Returns the objects that a Job or workload needs in order to run.
pub(crate) fn needs<'a>(job: &Desired, all: &[&'a Desired]) -> Vec<&'a ObjectId> {
    let (namespace, mut named) = (&*job.id.key.namespace, BTreeSet::new());
    collect_references(&job.object["spec"]["template"]["spec"], &mut named);
    if named.iter().all(|it| it.0 != "ServiceAccount") {
        named.insert(("ServiceAccount", "default"));
    }
    let is_own_account = |binding: &Desired, subject: &Value| {
        subject["namespace"].as_str().unwrap_or(&binding.id.key.namespace) == namespace
            && named.contains(&(text(&subject["kind"]), text(&subject["name"])))
    };
    let bindings = Vec::from_iter(all.iter().filter(|binding| {
        binding.id.kind.kind.ends_with("RoleBinding")
            && items(&binding.object["subjects"]).any(|it| is_own_account(binding, it))
    }));
    let is_needed = |id: &ObjectId| {
        let (kind, name) = (&*id.kind.kind, &*id.key.name);
        // An ExternalSecret, SealedSecret or Certificate usually has the name of the Secret that it makes.
        let is_named =
            named.contains(&(kind, name)) || !id.is_built_in() && named.contains(&("Secret", name));
        let is_bound = |binding: &&&Desired| {
            let role = &binding.object["roleRef"];
            let is_in_scope = id.key.namespace.is_empty() || id.key.namespace == binding.id.key.namespace;
            binding.id == *id || role["kind"] == kind && role["name"] == name && is_in_scope
        };
        is_named && id.key.namespace == namespace
            || AMBIENT_KINDS.contains(&kind)
            || bindings.iter().any(is_bound)
    };
    all.iter().map(|it| &it.id).filter(|it| is_needed(it)).collect()
}

/// Returns whether an object that a Description has dropped may be mounted by the pods of an earlier revision.
pub(crate) fn may_be_mounted(id: &ObjectId, description: &Value) -> bool {
    // The hub lists an object as kept only until the Description is applied.
    (id.is("", "ConfigMap") || id.is("", "Secret"))
        && !kept::listed(description)
            .iter()
            .any(|it| ObjectId::from_feed(it).is_same_object(id))
}

/// Returns the namespaces in which a Description, with its new status, has a workload whose old pods may still run: it is
/// unavailable, or `is_outdated`.
pub(crate) fn namespaces_with_old_pods(
    description: &Value,
    is_outdated: impl Fn(&ObjectId) -> bool,
) -> BTreeSet<String> {
    let unavailable = status::unavailable_objects(description);
    let workloads = Description::view(description)
        .status()
        .manifest_statuses()
        .iter()
        .filter(|entry| {
            let (feed, status) = (entry.feed(), entry.observed_status());
            let has_pods = ["replicas", "currentNumberScheduled"]
                .iter()
                .any(|it| status[it].as_i64() > Some(0));
            covers_workload(&feed)
                && has_pods
                && (unavailable.iter().any(|it| it.feed == feed) || is_outdated(&ObjectId::from_feed(&feed)))
        });
    workloads.map(|it| it.feed().namespace.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use k8s_client::ObjectKey;

    use super::*;

    #[test]
    fn a_workload_has_never_run_if_its_history_has_only_other_templates() {
        let spec = |image: &str, cpu: &str| {
            let container = json!({"name": "c", "image": image, "resources": {"limits": {"cpu": cpu}}});
            json!({"template": {"spec": {"containers": [container]}}})
        };
        let web = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec("web:2", "1000m")});
        let web = Desired::new(web, &ObjectKey::new("edge", "app"));
        let past = |owner: &str, image: &str| {
            let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": owner, "uid": "u", "controller": true});
            json!({"metadata": {"ownerReferences": [owner]}, "spec": spec(image, "1")})
        };
        let controller_revision =
            |image: &str| json!({"metadata": past("web", "")["metadata"], "data": past("web", image)});
        for (history, expected) in [
            (vec![], false),
            (vec![past("other", "web:1")], false),
            (vec![past("web", "web:1"), past("web", "web:2")], false),
            (vec![past("web", "web:1"), past("other", "web:2")], true),
            (vec![controller_revision("web:2")], false),
            (vec![controller_revision("web:1")], true),
        ] {
            assert_eq!(has_never_run(&web, &history), expected, "{history:?}");
        }
    }

    #[test]
    fn a_job_needs_what_it_names_and_its_permissions() {
        let object = |api_version: &str, kind: &str, name: &str, mut rest: Value| {
            let namespace = if kind.starts_with("Cluster") || kind == "Namespace" {
                ""
            } else {
                "shop"
            };
            let identity = json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": namespace, "name": name}});
            machinery::patch::merge_patch(&mut rest, &identity);
            Desired::new(rest, &ObjectKey::new("edge", "app"))
        };
        let core = |kind, name| object("v1", kind, name, json!({}));
        let rbac = |kind, name, rest| object("rbac.authorization.k8s.io/v1", kind, name, rest);
        let binding = |name, account: &str| {
            let subjects = json!([{"kind": "ServiceAccount", "name": account}]);
            rbac(
                "RoleBinding",
                name,
                json!({"subjects": subjects, "roleRef": {"kind": "ClusterRole", "name": name}}),
            )
        };
        let pod = json!({"serviceAccountName": "yes", "imagePullSecrets": [{"name": "yes-pull"}],
            "volumes": [{"persistentVolumeClaim": {"claimName": "yes"}}, {"projected": {"sources": [{"secret": {"name": "yes"}}]}}],
            "initContainers": [{"name": "no", "envFrom": [{"configMapRef": {"name": "yes"}}]}]});
        let job = object(
            "batch/v1",
            "Job",
            "no",
            json!({"spec": {"template": {"spec": pod}}}),
        );
        let all = [
            core("Namespace", "yes"),
            core("ServiceAccount", "yes"),
            core("ServiceAccount", "no"),
            core("Secret", "yes"),
            core("Secret", "yes-pull"),
            core("ConfigMap", "yes"),
            core("ConfigMap", "no"),
            core("PersistentVolumeClaim", "yes"),
            object("external-secrets.io/v1", "ExternalSecret", "yes-pull", json!({})),
            binding("yes-role", "yes"),
            binding("no-role", "no"),
            rbac("ClusterRole", "yes-role", json!({})),
            rbac("ClusterRole", "no-role", json!({})),
        ];
        let same_name = core("Service", "yes");
        let expected = all
            .iter()
            .map(|it| &it.id)
            .filter(|it| it.key.name.starts_with("yes"));
        assert_eq!(
            needs(&job, &Vec::from_iter(all.iter().chain([&same_name]))),
            Vec::from_iter(expected)
        );
    }
}
