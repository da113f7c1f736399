use serde_json::json;

use super::*;

fn object(kind: &str, yaml: &str) -> Value {
    let (api_version, kind) = kind.split_once(' ').unwrap();
    let mut object = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "x"}});
    machinery::patch::merge_patch(&mut object, &codec::yaml::parse_one(yaml).unwrap());
    object
}

#[track_caller]
fn check(kind: &str, before: &str, after: &str) {
    let mut stripped = object(kind, before);
    for _ in 0..2 {
        strip(&mut stripped);
        assert_eq!(stripped, object(kind, after));
    }
}

#[track_caller]
fn unchanged(kind: &str, yaml: &str) {
    check(kind, yaml, yaml);
}

#[test]
fn server_metadata_and_controller_annotations_are_removed() {
    check(
        "apps/v1 Deployment",
        "{metadata: {uid: u, resourceVersion: '7', generation: 3, creationTimestamp: t, managedFields: [{}],
          ownerReferences: [{uid: o}], finalizers: [foregroundDeletion, example.io/mine],
          annotations: {deployment.kubernetes.io/revision: '4', team: a}}, status: {replicas: 1}}",
        "{metadata: {finalizers: [example.io/mine], annotations: {team: a}}}",
    );
    unchanged(
        "v1 ConfigMap",
        "{metadata: {annotations: {}, finalizers: []}, data: {}}",
    );
}

#[test]
fn strips_allocated_service_addresses_and_keeps_explicit_ones() {
    let service = "v1 Service";
    let spec =
        "spec: {clusterIP: 10.0.0.9, clusterIPs: [10.0.0.9], ports: [{nodePort: 30001}, {nodePort: 30002}]}";
    unchanged(service, &format!("{{{spec}}}"));
    check(
        service,
        &format!("{{metadata: {{resourceVersion: '1'}}, {spec}}}"),
        "{spec: {ports: [{nodePort: 30001}, {nodePort: 30002}]}}",
    );
    let authored = format!(
        r#"annotations: {{{KUBECTL_LAST_APPLIED}: '{{"spec":{{"clusterIP":"10.0.0.9","ports":[{{"nodePort":30001}}]}}}}'}}"#
    );
    check(
        service,
        &format!("{{metadata: {{resourceVersion: '1', {authored}}}, {spec}}}"),
        &format!(
            "{{metadata: {{{authored}}}, spec: {{clusterIP: 10.0.0.9, clusterIPs: [10.0.0.9], ports: [{{nodePort: 30001}}, {{}}]}}}}"
        ),
    );
    for kept in ["{clusterIP: None, clusterIPs: [None]}", "{clusterIP: 10.0.0.9}"] {
        let stored = format!("{{metadata: {{resourceVersion: '1'}}, spec: {kept}}}");
        check(service, &stored, &format!("{{spec: {kept}}}"));
    }
}

#[test]
fn strips_the_generated_selector_of_a_job() {
    let generated = "controller-uid: u, batch.kubernetes.io/controller-uid: u, job-name: x, batch.kubernetes.io/job-name: x";
    let spec = format!(
        "selector: {{matchLabels: {{batch.kubernetes.io/controller-uid: u}}}},
         template: {{metadata: {{labels: {{{generated}, app: a}}}}}}"
    );
    let job = "batch/v1 Job";
    check(
        job,
        &format!("{{metadata: {{labels: {{{generated}}}}}, spec: {{{spec}}}}}"),
        "{spec: {template: {metadata: {labels: {app: a}}}}}",
    );
    unchanged(job, &format!("{{spec: {{manualSelector: true, {spec}}}}}"));
    check(
        job,
        "{spec: {selector: {matchLabels: {}}, template: {metadata: {labels: {job-name: x}}}}}",
        "{spec: {template: {metadata: {labels: {job-name: x}}}}}",
    );
}

#[test]
fn a_binding_is_removed_only_if_the_controller_made_it() {
    let (claim, volume) = ("v1 PersistentVolumeClaim", "v1 PersistentVolume");
    let completed = "pv.kubernetes.io/bind-completed: 'yes'";
    let by_controller = "pv.kubernetes.io/bound-by-controller: 'yes'";
    let bound = |annotations: &str, field: &str| {
        format!("{{metadata: {{annotations: {{{annotations}}}}}, spec: {{storageClassName: s, {field}}}}}")
    };
    let both = format!("{completed}, {by_controller}");
    check(
        claim,
        &bound(&both, "volumeName: v"),
        "{spec: {storageClassName: s}}",
    );
    check(
        claim,
        &bound(completed, "volumeName: v"),
        "{spec: {storageClassName: s, volumeName: v}}",
    );
    let reference = "claimRef: {name: c, uid: u, resourceVersion: '1'}";
    check(
        volume,
        &bound(by_controller, reference),
        "{spec: {storageClassName: s}}",
    );
    check(
        volume,
        &format!("{{spec: {{{reference}}}}}"),
        "{spec: {claimRef: {name: c}}}",
    );
}

#[test]
fn strips_the_node_name_and_injected_token_of_a_pod() {
    let spec =
        "spec: {schedulerName: s, nodeName: node, priority: 0, volumes: [{name: kube-api-access-x7k2p}],
        containers: [{volumeMounts: [{name: data}, {name: kube-api-access-x7k2p}]}]}";
    unchanged("v1 Pod", &format!("{{{spec}}}"));
    check(
        "v1 Pod",
        &format!("{{metadata: {{creationTimestamp: t}}, {spec}}}"),
        "{spec: {schedulerName: s, containers: [{volumeMounts: [{name: data}]}]}}",
    );
}

#[test]
fn fields_that_controllers_fill_in_are_removed() {
    check("v1 Namespace", "{spec: {finalizers: [kubernetes]}}", "{}");
    check(
        "v1 ServiceAccount",
        "{secrets: [{name: x-token-b4x9z}, {name: x-token-admin}]}",
        "{secrets: [{name: x-token-admin}]}",
    );
    check(
        "v1 Secret",
        "{type: kubernetes.io/service-account-token, data: {token: dA==, ca.crt: dA==, namespace: dA==},
          metadata: {annotations: {kubernetes.io/service-account.name: a, kubernetes.io/service-account.uid: u}}}",
        "{type: kubernetes.io/service-account-token, metadata: {annotations: {kubernetes.io/service-account.name: a}}}",
    );
    let role = "rbac.authorization.k8s.io/v1 ClusterRole";
    check(
        role,
        "{aggregationRule: {}, rules: [{verbs: [get]}]}",
        "{aggregationRule: {}}",
    );
    unchanged(role, "{rules: [{verbs: [get]}]}");
    unchanged("example.io/v1 Namespace", "{spec: {finalizers: [kubernetes]}}");
}
