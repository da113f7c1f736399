//! Defaulting and server-set fields of pods. Rejections are in `workload/refusals.txt`.

use super::*;
use crate::Problems;

fn create_pod(spec: Value) -> Value {
    let mut pod = json!({"metadata": {"name": "p", "generation": 1, "labels": {"app": "web"}}, "spec": spec});
    defaults::default_pod(&mut pod);
    create(&mut pod);
    pod
}

#[test]
fn only_the_latest_image_is_always_pulled() {
    for (policy, images) in [
        ("Always", ["nginx", "nginx:latest", "Host:5000/a__b/c--d"]),
        (
            "IfNotPresent",
            ["host:5000/nginx:1", "nginx@sha256:0", "Not Valid"],
        ),
    ] {
        for image in images {
            let pod = create_pod(json!({"containers": [{"image": image}]}));
            assert_eq!(pod["spec"]["containers"][0]["imagePullPolicy"], policy, "{image}");
        }
    }
}

#[test]
fn qos_class_follows_requests_and_limits() {
    for (limits, class) in [
        (json!({"cpu": "0", "ephemeral-storage": "1"}), "BestEffort"),
        (json!({"cpu": "1"}), "Burstable"),
        (json!({"cpu": "1", "memory": "1"}), "Guaranteed"),
    ] {
        let pod = create_pod(json!({"containers": [{"resources": {"limits": limits}}]}));
        assert_eq!(pod["status"]["qosClass"], class);
    }
}

#[test]
fn pod_requests_default_to_the_container_peak() {
    let container_with_cpu_request =
        |cpu, policy| json!({"restartPolicy": policy, "resources": {"requests": {"cpu": cpu}}});
    for (init, expected) in [("1", "3"), ("5", "6")] {
        let pod = create_pod(json!({
            "resources": {"limits": {"cpu": "9"}},
            "initContainers": [container_with_cpu_request("1", Some("Always")), container_with_cpu_request(init, None)],
            "containers": [container_with_cpu_request("2", None)],
        }));
        assert_eq!(pod["spec"]["resources"]["requests"]["cpu"], expected);
    }
}

#[test]
fn label_keys_become_requirements() {
    let spread = json!({"labelSelector": {}, "matchLabelKeys": ["app", "absent"]});
    let pod = create_pod(json!({"topologySpreadConstraints": [spread]}));
    assert_eq!(
        pod["spec"]["topologySpreadConstraints"][0]["labelSelector"]["matchExpressions"],
        json!([{"key": "app", "operator": "In", "values": ["web"]}])
    );
}

#[test]
fn only_a_pod_that_may_run_has_a_grace_period() {
    assert_eq!(grace_period(&create_pod(json!({})), Some(5)), 0);
    let mut bound = create_pod(json!({"nodeName": "n"}));
    assert_eq!(
        [None, Some(5)].map(|requested| grace_period(&bound, requested)),
        [30, 5]
    );
    bound["status"]["phase"] = json!("Failed");
    assert_eq!(grace_period(&bound, None), 0);
}

#[test]
fn a_pod_is_bound_once_and_not_while_it_is_gated() {
    let binding = json!({"metadata": {"annotations": {"by": "me"}}, "target": {"name": "n"}});
    let mut pod = create_pod(json!({}));
    subresources::bind(&mut pod, &binding, "now").unwrap();
    assert_eq!(pod["spec"]["nodeName"], "n");
    assert_eq!(pod["metadata"]["annotations"]["by"], "me");
    assert_eq!(pod["status"]["conditions"][0]["type"], "PodScheduled");
    for mut pod in [pod, create_pod(json!({"schedulingGates": [{"name": "g"}]}))] {
        assert_eq!(
            subresources::bind(&mut pod, &binding, "now").unwrap_err().code,
            409
        );
    }
}

#[test]
fn warns_about_likely_mistakes() {
    let pod = create_pod(
        json!({"nodeSelector": {"beta.kubernetes.io/os": "linux"}, "containers": [{
            "env": [{"name": "A"}, {"name": "A", "value": "$(A):b"}, {"name": "A"}],
            "ports": [{"containerPort": 1}, {"containerPort": 1}],
            "resources": {"requests": {"memory": "100m"}},
        }]}),
    );
    let mut problems = Problems::default();
    problems.check(&pod, None, warnings::warn_pod);
    let warnings = problems.take_warnings();
    let paths: Vec<&str> = warnings
        .iter()
        .filter_map(|warning| warning.split(':').next())
        .collect();
    assert_eq!(
        paths,
        [
            "spec.nodeSelector[beta.kubernetes.io/os]",
            "spec.containers[0].resources.requests[memory]",
            "spec.containers[0].env[2]",
            "spec.containers[0].ports[1]"
        ]
    );
}
