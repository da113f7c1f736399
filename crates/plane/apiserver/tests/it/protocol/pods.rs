//! Tests the subresources that update part of a pod.

use serde_json::{Value, json};

use super::harness::Harness;

const PODS: &str = "/api/v1/namespaces/default/pods";

/// Starts a server with a Burstable pod that has one ephemeral container. Returns the server and the pod.
async fn with_pod() -> (Harness, Value) {
    let api = Harness::new().await;
    let resources = json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "200m", "example.com/gpu": "1"}});
    let pod = json!({
        "metadata": {"name": "p", "labels": {"a": "b"}},
        "spec": {"containers": [{"name": "c", "image": "i:1", "resources": resources}]},
    });
    api.post(PODS, pod).await.expect(201);
    let debugger = json!([{"name": "debug", "image": "d:1", "targetContainerName": "c"}]);
    let patch = json!({"spec": {"ephemeralContainers": debugger}});
    let uri = format!("{PODS}/p/ephemeralcontainers");
    let pod = api.patch(&uri, "strategic", patch).await.expect(200);
    (api, pod)
}

/// A test case's mutation of a pod.
type PodMutation = fn(&mut Value);

fn push(pod: &mut Value, list: &str, item: Value) {
    pod["spec"][list].as_array_mut().unwrap().push(item);
}

/// Sends a PUT to a subresource with `change` applied to the pod. The body also changes unrelated fields, which the
/// server must ignore. Returns the pod before and after the write, or the status code and causes of the rejection.
async fn put_subresource(subresource: &str, change: PodMutation) -> Result<(Value, Value), String> {
    let (api, before) = with_pod().await;
    let mut sent = before.clone();
    sent["metadata"]["labels"]["a"] = json!("changed");
    sent["metadata"]["annotations"] = json!({"a": "changed"});
    sent["spec"]["containers"][0]["image"] = json!("changed");
    sent["spec"]["nodeName"] = json!("changed");
    sent["status"]["phase"] = json!("Failed");
    change(&mut sent);
    let response = api.put(&format!("{PODS}/p/{subresource}"), sent).await;
    let (code, response) = (response.status.as_u16(), response.json());
    let stored = api.get(&format!("{PODS}/p")).await.expect(200);
    if code == 200 {
        assert_eq!(response, stored);
        return Ok((before, stored));
    }
    assert_eq!(stored, before, "a rejected update leaves the pod unchanged");
    let causes = response["details"]["causes"].as_array();
    let causes = causes.into_iter().flatten().map(|cause| {
        let text = |field: &str| cause[field].as_str().unwrap_or_default().to_owned();
        format!("{}: {}", text("field"), text("message"))
    });
    Err(format!("{code} {}", causes.collect::<Vec<_>>().join("; ")))
}

/// Removes the fields that change with every write.
fn strip_volatile(mut pod: Value, without: &[&str]) -> Value {
    for field in ["resourceVersion", "generation", "managedFields"] {
        pod["metadata"][field] = Value::Null;
    }
    for pointer in without {
        *pod.pointer_mut(pointer).expect("the field exists") = Value::Null;
    }
    pod
}

#[tokio::test]
async fn ephemeralcontainers_subresource_only_adds_containers() {
    let list = "/spec/ephemeralContainers";
    let add: PodMutation = |pod| {
        push(pod, "ephemeralContainers", json!({"name": "more", "image": "m"}));
    };
    let (before, after) = put_subresource("ephemeralcontainers", add).await.unwrap();
    assert_eq!(
        strip_volatile(before.clone(), &[list]),
        strip_volatile(after.clone(), &[list])
    );
    assert_eq!(
        after["spec"]["ephemeralContainers"][1]["imagePullPolicy"],
        "Always"
    );
    assert_eq!(
        before["metadata"]["generation"].as_i64().map(|n| n + 1),
        after["metadata"]["generation"].as_i64()
    );
    let (before, after) = put_subresource("ephemeralcontainers", |_| {}).await.unwrap();
    // As in Kubernetes, managers lose ownership of fields changed in the request, although those changes are ignored.
    assert_eq!(before["metadata"]["generation"], after["metadata"]["generation"]);
    assert_eq!(strip_volatile(before, &[]), strip_volatile(after, &[]));
    let cases: &[(PodMutation, &str)] = &[
        (
            |pod| pod["spec"]["ephemeralContainers"] = json!([]),
            "422 spec.ephemeralContainers: Forbidden: existing ephemeral containers \"debug\" may not be removed",
        ),
        (
            |pod| pod["spec"]["ephemeralContainers"] = Value::Null,
            "422 spec.ephemeralContainers: Forbidden: existing ephemeral containers \"debug\" may not be removed",
        ),
        (
            |pod| pod["spec"]["ephemeralContainers"][0]["image"] = json!("d:2"),
            "422 spec.ephemeralContainers: Forbidden: existing ephemeral containers \"debug\" may not be changed",
        ),
        (
            |pod| push(pod, "ephemeralContainers", json!({"name": "c", "image": "m"})),
            "422 spec.ephemeralContainers[1].name: Duplicate value: \"c\"",
        ),
        (
            |pod| push(pod, "ephemeralContainers", json!({"image": "m", "name": ""})),
            "422 spec.ephemeralContainers[1].name: Required value",
        ),
        (
            |pod| push(pod, "ephemeralContainers", json!({"name": "m"})),
            "422 spec.ephemeralContainers[1].image: Required value",
        ),
        (
            |pod| {
                push(
                    pod,
                    "ephemeralContainers",
                    json!({"name": "m", "image": "m", "targetContainerName": "x"}),
                )
            },
            "422 spec.ephemeralContainers[1].targetContainerName: Not found: \"x\"",
        ),
        (
            |pod| {
                push(
                    pod,
                    "ephemeralContainers",
                    json!({"name": "m", "image": "m", "ports": [{"containerPort": 80}]}),
                )
            },
            "422 spec.ephemeralContainers[1].ports: Forbidden: cannot be set for an Ephemeral Container",
        ),
        (|pod| pod["metadata"]["resourceVersion"] = json!("1"), "409 "),
        (|pod| pod["metadata"]["uid"] = json!("other"), "409 "),
    ];
    for (index, (change, rejection)) in cases.iter().enumerate() {
        assert_eq!(
            put_subresource("ephemeralcontainers", *change).await.unwrap_err(),
            *rejection,
            "case {index}"
        );
    }
}

#[tokio::test]
async fn resize_changes_only_cpu_and_memory() {
    let resources = "/spec/containers/0/resources";
    let grow: PodMutation = |pod| {
        pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = json!("150m");
        pod["spec"]["containers"][0]["resources"]["limits"]["memory"] = json!("1Gi");
        pod["spec"]["ephemeralContainers"] = json!([]);
    };
    let (before, after) = put_subresource("resize", grow).await.unwrap();
    assert_eq!(
        strip_volatile(before.clone(), &[resources]),
        strip_volatile(after.clone(), &[resources])
    );
    let changed = after.pointer(resources).unwrap();
    assert_eq!(
        (&changed["requests"]["cpu"], &changed["limits"]["memory"]),
        (&json!("150m"), &json!("1Gi"))
    );
    assert_eq!(
        before["metadata"]["generation"].as_i64().map(|n| n + 1),
        after["metadata"]["generation"].as_i64()
    );
    let immutable_error = "422 spec: Forbidden: only cpu and memory resources are mutable";
    let cases: &[(PodMutation, &str)] = &[
        (
            |pod| pod["spec"]["containers"][0]["resources"]["limits"]["example.com/gpu"] = json!("2"),
            "422 spec.containers[0].resources.requests: Invalid value: \"1\": must be equal to example.com/gpu limit of 2; \
             spec: Forbidden: only cpu and memory resources are mutable",
        ),
        (
            |pod| {
                pod["spec"]["containers"][0]["resizePolicy"] =
                    json!([{"resourceName": "cpu", "restartPolicy": "NotRequired"}])
            },
            immutable_error,
        ),
        (
            |pod| pod["spec"]["containers"][0]["name"] = json!("other"),
            "422 spec.ephemeralContainers[0].targetContainerName: Not found: \"c\"; \
             spec.containers[0].name: Forbidden: containers may not be renamed or reordered on resize",
        ),
        (
            |pod| push(pod, "containers", json!({"name": "other", "image": "i"})),
            "422 spec.containers: Forbidden: containers may not be added or removed on resize",
        ),
        (
            |pod| pod["spec"]["containers"][0]["resources"]["limits"] = json!({"example.com/gpu": "1"}),
            "422 spec.containers[0].resources.limits: Forbidden: resource limits cannot be removed",
        ),
        (
            |pod| {
                pod["spec"]["containers"][0]["resources"] = json!({
                    "requests": {"cpu": "1", "memory": "1", "example.com/gpu": "1"},
                    "limits": {"cpu": "1", "memory": "1", "example.com/gpu": "1"},
                });
            },
            "422 spec: Invalid value: \"Burstable\": Pod QOS Class may not change as a result of resizing",
        ),
        (|pod| pod["metadata"]["resourceVersion"] = json!("1"), "409 "),
    ];
    for (index, (change, rejection)) in cases.iter().enumerate() {
        assert_eq!(
            put_subresource("resize", *change).await.unwrap_err(),
            *rejection,
            "case {index}"
        );
    }
}

#[tokio::test]
async fn pod_update_cannot_resize_or_add_ephemeral_containers() {
    let (api, pod) = with_pod().await;
    let cases: &[PodMutation] = &[
        |pod| pod["spec"]["ephemeralContainers"] = json!([]),
        |pod| push(pod, "ephemeralContainers", json!({"name": "m", "image": "m"})),
        |pod| pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = json!("150m"),
    ];
    for (index, change) in cases.iter().enumerate() {
        let mut sent = pod.clone();
        change(&mut sent);
        let response = api.put(&format!("{PODS}/p"), sent).await;
        assert_eq!(response.status.as_u16(), 422, "case {index}");
    }
}

#[tokio::test]
async fn evictions_respect_and_update_the_budget() {
    let api = Harness::new().await;
    let spec = json!({"containers": [{"name": "c", "image": "i"}]});
    for name in ["one", "two"] {
        let pod = json!({"metadata": {"name": name, "labels": {"a": "b"}}, "spec": spec});
        api.post(PODS, pod).await.expect(201);
        let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        let status = json!({"status": status});
        api.patch(&format!("{PODS}/{name}/status"), "merge", status)
            .await
            .expect(200);
    }
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let selector = json!({"matchLabels": {"a": "b"}});
    let budget = json!({"metadata": {"name": "w"}, "spec": {"selector": selector, "minAvailable": 1}});
    api.post(budgets, budget).await.expect(201);
    let evict = async |name: &str, query: &str| {
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
        api.post(&format!("{PODS}/{name}/eviction{query}"), eviction)
            .await
    };
    let rejected = evict("one", "").await.expect(429);
    assert_eq!(rejected["reason"], "TooManyRequests");
    assert_eq!(
        rejected["details"]["causes"][0]["reason"], "DisruptionBudget",
        "{rejected}"
    );
    let observed_status = json!({"status": {"observedGeneration": 1, "disruptionsAllowed": 1, "currentHealthy": 2,
        "desiredHealthy": 1, "expectedPods": 2}});
    api.patch(&format!("{budgets}/w/status"), "merge", observed_status)
        .await
        .expect(200);
    let budget_status = async || api.get(&format!("{budgets}/w")).await.expect(200)["status"].clone();
    evict("one", "?dryRun=All").await.expect(201);
    assert_eq!(budget_status().await["disruptionsAllowed"], 1);
    evict("one", "").await.expect(201);
    api.get(&format!("{PODS}/one")).await.expect(404);
    let status = budget_status().await;
    assert_eq!(status["disruptionsAllowed"], 0);
    assert!(status["disruptedPods"]["one"].is_string(), "{status}");
    evict("two", "").await.expect(429);
    api.get(&format!("{PODS}/two")).await.expect(200);
    let another = json!({"metadata": {"name": "x"}, "spec": {"selector": {}, "minAvailable": 1}});
    api.post(budgets, another).await.expect(201);
    evict("two", "").await.expect(500);
    evict("none", "").await.expect(404);
}

#[tokio::test]
async fn a_bound_pod_terminates_gracefully_and_its_grace_period_can_only_shrink() {
    let (api, _) = with_pod().await;
    let binding = json!({"metadata": {"name": "p"}, "target": {"name": "n"}});
    api.post("/api/v1/namespaces/default/bindings", binding)
        .await
        .expect(201);
    let uri = format!("{PODS}/p");
    for (query, grace_seconds) in [
        ("", 30),
        ("gracePeriodSeconds=60", 30),
        ("gracePeriodSeconds=20", 20),
    ] {
        api.delete(&format!("{uri}?{query}")).await.expect(200);
        let pod = api.get(&uri).await.expect(200);
        assert_eq!(
            pod["metadata"]["deletionGracePeriodSeconds"], grace_seconds,
            "{query}"
        );
    }
    api.delete(&format!("{uri}?gracePeriodSeconds=0"))
        .await
        .expect(200);
    api.get(&uri).await.expect(404);
}
