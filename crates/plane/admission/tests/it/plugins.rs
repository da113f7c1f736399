//! Tests the built-in plugins.

use admission::plugins::{mutators, validators};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use machinery::ApiError;
use serde_json::{Value, json};

use crate::{FakeCluster, assert_denial, request, with_patch};

fn cluster() -> FakeCluster {
    let object = |kind: &str, name: &str, rest: Value| {
        with_patch(json!({"kind": kind, "metadata": {"name": name}}), &rest)
    };
    let default_class = |prefix: &str, year: &str| {
        let annotation = format!("{prefix}.kubernetes.io/is-default-class");
        json!({"metadata": {"creationTimestamp": year, "annotations": {annotation: "true"}}})
    };
    let strict = json!({
        "metadata": {"namespace": "shop", "annotations": {"kubernetes.io/enforce-mountable-secrets": "true"}},
        "automountServiceAccountToken": false, "secrets": [{"name": "allowed"}], "imagePullSecrets": [{"name": "pull"}],
    });
    let sandbox = json!({
        "overhead": {"podFixed": {"memory": "1Ki"}},
        "scheduling": {"nodeSelector": {"vm": "yes"}, "tolerations": [{"key": "vm", "operator": "Exists"}]},
    });
    let mut cluster = FakeCluster::new([
        object("ServiceAccount", "strict", strict),
        object(
            "PriorityClass",
            "normal",
            json!({"value": 5, "globalDefault": true}),
        ),
        object(
            "PriorityClass",
            "high",
            json!({"value": 9, "preemptionPolicy": "Never"}),
        ),
        object("RuntimeClass", "sandbox", sandbox),
        object(
            "StorageClass",
            "older-default",
            default_class("storageclass", "2020"),
        ),
        object(
            "StorageClass",
            "newer-default",
            default_class("storageclass", "2021"),
        ),
        object(
            "StorageClass",
            "expandable",
            json!({"allowVolumeExpansion": true}),
        ),
        object("IngressClass", "nginx", default_class("ingressclass", "2020")),
        object(
            "ValidatingAdmissionPolicy",
            "p",
            json!({"spec": {"paramKind": {"apiVersion": "v1", "kind": "Secret"}}}),
        ),
    ]);
    cluster.permissions = vec![
        "approve certificates.k8s.io signers a.io/*",
        "sign certificates.k8s.io signers a.io/one",
        "get configmaps * *",
        "get secrets shop allowed",
    ];
    cluster
}

/// Runs mutation and validation, and checks that mutation is idempotent.
fn admit(target: &str, old: &Value, mut object: Value) -> Result<Value, ApiError> {
    let (cluster, request) = (cluster(), request(target, old));
    let mut mutate = || {
        for plugin in mutators(&request) {
            cluster.run_with_lookups(|lookups| plugin(&request, &mut object, lookups))?;
        }
        Ok::<_, ApiError>(object.clone())
    };
    assert_eq!(mutate()?, mutate()?);
    for plugin in validators(&request) {
        cluster.run_with_lookups(|lookups| plugin(&request, &object, lookups))?;
    }
    Ok(object)
}

fn pod(spec: &Value) -> Value {
    json!({"spec": with_patch(json!({"containers": [{"name": "c"}]}), spec)})
}

#[test]
fn new_pod_gets_account_and_class_defaults() {
    let (plain, strict) = (json!({}), json!({"serviceAccountName": "strict"}));
    let sandbox = json!({"runtimeClassName": "sandbox", "tolerations": [{"key": "vm", "value": "a"}]});
    let token = json!("kube-api-access-abcde");
    for (spec, path, expected) in [
        (&plain, "/serviceAccountName", json!("default")),
        (&plain, "/volumes/0/name", token.clone()),
        (&plain, "/containers/0/volumeMounts/0/name", token),
        (&plain, "/priority", json!(5)),
        (&plain, "/tolerations/1/tolerationSeconds", json!(300)),
        (&strict, "/volumes", json!(null)),
        (&strict, "/imagePullSecrets", json!([{"name": "pull"}])),
        (
            &json!({"priorityClassName": "high"}),
            "/preemptionPolicy",
            json!("Never"),
        ),
        (
            &json!({"tolerations": [{"operator": "Exists"}]}),
            "/tolerations/1",
            json!(null),
        ),
        (&sandbox, "/overhead/memory", json!("1Ki")),
        (&sandbox, "/nodeSelector/vm", json!("yes")),
        (
            &sandbox,
            "/tolerations/2",
            json!({"key": "vm", "operator": "Exists"}),
        ),
    ] {
        let admitted = admit("pods", &Value::Null, pod(spec)).unwrap();
        assert_eq!(
            admitted["spec"].pointer(path).unwrap_or(&Value::Null),
            &expected,
            "{spec} {path}"
        );
    }
}

#[test]
fn new_pod_may_not_contradict_its_account_or_classes() {
    let strict = |field: &str, item: Value| json!({"serviceAccountName": "strict", field: [item]});
    let sandbox = |field: &str, value: Value| json!({"runtimeClassName": "sandbox", field: value});
    for (spec, expected_denial) in [
        (
            json!({"serviceAccountName": "none"}),
            "error looking up service account shop/none",
        ),
        (
            strict("volumes", json!({"secret": {"secretName": "allowed"}})),
            "",
        ),
        (
            strict("volumes", json!({"secret": {"secretName": "x"}})),
            "secretName=\"x\" is not allowed",
        ),
        (
            strict(
                "initContainers",
                json!({"envFrom": [{"secretRef": {"name": "x"}}]}),
            ),
            "init container",
        ),
        (
            strict("imagePullSecrets", json!({"name": "allowed"})),
            "that imagePullSecret",
        ),
        (
            json!({"priorityClassName": "none"}),
            "no PriorityClass with name none",
        ),
        (json!({"priority": 9}), "computed 5"),
        (
            json!({"preemptionPolicy": "Never"}),
            "computed PreemptLowerPriority",
        ),
        (
            json!({"runtimeClassName": "none"}),
            "RuntimeClass \"none\" not found",
        ),
        (
            json!({"overhead": {"cpu": "1"}}),
            "without corresponding RuntimeClass",
        ),
        (sandbox("overhead", json!({"memory": "1024"})), ""),
        (sandbox("overhead", json!({"memory": "1"})), "doesn't match"),
        (sandbox("nodeSelector", json!({"vm": "no"})), "conflict"),
        // Wrong types are rejected by validation later, and must not panic here.
        (sandbox("nodeSelector", json!(1)), ""),
        (json!({"containers": [1], "volumes": 1, "tolerations": 1}), ""),
        (json!(1), ""),
    ] {
        assert_denial(admit("pods", &Value::Null, pod(&spec)).err(), expected_denial);
    }
}

#[test]
fn a_mirror_pod_gets_no_credentials() {
    let mirror = json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": ""}}});
    for (spec, expected_denial) in [
        (json!({}), ""),
        (json!({"serviceAccountName": "default"}), "service accounts"),
        (
            json!({"volumes": [{"rbd": {"secretRef": {"name": "x"}}}]}),
            "secrets",
        ),
        (
            json!({"volumes": [{"projected": {"sources": [{"serviceAccountToken": {}}]}}]}),
            "projections",
        ),
    ] {
        assert_denial(
            admit("pods", &Value::Null, with_patch(pod(&spec), &mirror)).err(),
            expected_denial,
        );
    }
}

#[test]
fn an_object_without_a_class_gets_the_newest_default() {
    for (target, spec, expected) in [
        (
            "persistentvolumeclaims",
            json!({}),
            json!({"storageClassName": "newer-default"}),
        ),
        (
            "persistentvolumeclaims",
            json!({"storageClassName": ""}),
            json!({"storageClassName": ""}),
        ),
        (
            "networking.k8s.io ingresses",
            json!({}),
            json!({"ingressClassName": "nginx"}),
        ),
    ] {
        assert_eq!(
            admit(target, &Value::Null, json!({"spec": spec})).unwrap()["spec"],
            expected
        );
    }
}

#[test]
fn only_bound_expandable_claims_grow() {
    for (class, phase, size, expected_denial) in [
        ("expandable", "Bound", "2Gi", ""),
        ("expandable", "Pending", "2Gi", "Only bound"),
        ("newer-default", "Bound", "2Gi", "must support resize"),
        ("newer-default", "Bound", "1024Mi", ""),
    ] {
        let [old, new] = ["1Gi", size].map(|size| {
            json!({"spec": {"storageClassName": class, "resources": {"requests": {"storage": size}}}, "status": {"phase": phase}})
        });
        assert_denial(admit("persistentvolumeclaims", &old, new).err(), expected_denial);
    }
}

#[test]
fn signing_and_approving_need_signer_permissions() {
    for (subresource, signer, status, expected_denial) in [
        ("approval", "a.io/two", json!({}), ""),
        ("approval", "b.io/one", json!({}), "not permitted to approve"),
        ("status", "a.io/one", json!({"certificate": "x"}), ""),
        (
            "status",
            "a.io/two",
            json!({"certificate": "x"}),
            "not permitted to sign",
        ),
        ("status", "a.io/two", json!({}), ""),
    ] {
        let target = format!("certificates.k8s.io certificatesigningrequests/{subresource}");
        assert_denial(
            admit(
                &target,
                &json!({"spec": {"signerName": signer}}),
                json!({"status": status}),
            )
            .err(),
            expected_denial,
        );
    }
}

#[test]
fn new_objects_cannot_escalate_privileges() {
    let client_csr = |pem: &str| {
        let spec =
            json!({"signerName": "kubernetes.io/kube-apiserver-client", "request": STANDARD.encode(pem)});
        (
            "certificates.k8s.io certificatesigningrequests",
            json!({"spec": spec}),
        )
    };
    let policy = |kind: &str| {
        let spec = json!({"paramKind": {"apiVersion": "v1", "kind": kind}});
        (
            "admissionregistration.k8s.io validatingadmissionpolicies",
            json!({"spec": spec}),
        )
    };
    let binding = |policy: &str, name: &str| {
        let spec = json!({"policyName": policy, "paramRef": {"namespace": "shop", "name": name}});
        (
            "admissionregistration.k8s.io validatingadmissionpolicybindings",
            json!({"spec": spec}),
        )
    };
    let mut two_blocks = include_str!("people.csr").replace("END CERTIFICATE", "END OTHER");
    two_blocks.push_str(include_str!("masters.csr"));
    for ((target, object), expected_denial) in [
        (client_csr(include_str!("people.csr")), ""),
        (client_csr(&two_blocks), "failed to parse CSR"),
        (
            client_csr(include_str!("masters.csr")),
            "system:masters group is not allowed",
        ),
        (policy("ConfigMap"), ""),
        (policy("Secret"), "spec.paramKind: Forbidden"),
        (binding("p", "allowed"), ""),
        (binding("p", "other"), "spec.paramRef: Forbidden"),
        (binding("missing-policy", "allowed"), "for all resources"),
        (
            (
                "scheduling.k8s.io priorityclasses",
                json!({"globalDefault": true}),
            ),
            "Only one default",
        ),
    ] {
        assert_denial(admit(target, &Value::Null, object).err(), expected_denial);
    }
}
