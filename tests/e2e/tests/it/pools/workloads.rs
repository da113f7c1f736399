//! YurtAppSets, YurtStaticSets and DaemonSet upgrades, with Kubernetes' own controllers behind them.

use std::path::Path;

use e2e::{Kubectl, contains, tombolo, wait_for};
use machinery::json::{items, list};
use machinery::meta;
use serde_json::{Value, json};

use super::nodes::condition;
use super::{LIMIT, Site, await_object};

const HASH: &str = "openyurt.io/static-pod-hash";

fn image(pod: &Value) -> &Value {
    &pod["spec"]["containers"][0]["image"]
}

fn pod_template(app: &str, image: &str) -> Value {
    json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [{"name": app, "image": image}]}})
}

fn apply_example(kubectl: &Kubectl) {
    for file in ["pools.yaml", "web.yaml"] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../examples/edge")
            .join(file);
        kubectl.with_input(
            "apply --warnings-as-errors -f -",
            &std::fs::read_to_string(path).unwrap(),
        );
    }
    await_object(kubectl, "yas web", |set| {
        set["status"]["poolReplicas"] == json!({"airport": 1, "harbor": 3})
    });
}

/// The example and the webhooks, which need no nodes.
pub(super) fn example(kubectl: &Kubectl) {
    apply_example(kubectl);
    contains(
        &kubectl.run("get np,yas,deployments"),
        &[
            "nodepool.apps.openyurt.io/harbor",
            "TOTAL",
            "web-airport-",
            "web-harbor-",
        ],
    );
    let old = kubectl.run("get yurtappsets.v1alpha1.apps.openyurt.io web -o json");
    contains(&old, &["\"templateType\": \"Deployment\""]);
    let generation = meta::generation(&kubectl.json("yas web").unwrap());
    let labels = json!({"metadata": {"labels": {"edited": "through-v1alpha1"}}});
    kubectl.run(&format!(
        "patch yurtappsets.v1alpha1.apps.openyurt.io web --type=merge -p {labels}"
    ));
    assert_eq!(
        meta::generation(&kubectl.json("yas web").unwrap()),
        generation,
        "the spec is as it was"
    );
    let patch =
        json!([{"op": "replace", "path": "/spec/workload/workloadTweaks/0/tweaks/replicas", "value": -1}]);
    let refusal = kubectl
        .try_run(&format!("patch yas web --type=json -p {patch}"))
        .unwrap_err();
    contains(
        &refusal,
        &["spec.workload.workloadTweaks[0].tweaks.replicas", "-1"],
    );
    let typo = json!([{"op": "add", "path": "/spec/workload/workloadTweaks/0/pools", "value": ["habor"]}]);
    let warned = kubectl.try_run(&format!(
        "patch yas web --dry-run=server --warnings-as-errors --type=json -p {typo}"
    ));
    contains(
        &warned.unwrap_err(),
        &["Warning: ", "the set selects no NodePool \"habor\""],
    );
}

pub(super) fn steps(site: &Site) {
    example(&site.kubectl);
    site.add_node("harbor-1", "harbor", "127.2.0.1");
    site.add_node("airport-1", "airport", "127.2.0.2");
    // Until its pool counts a ready node, a rollout would pass it over.
    for pool in ["np harbor", "np airport"] {
        site.await_object(pool, |pool| pool["status"]["readyNodeNum"] == 1);
    }
    rollout(site);
    daemon_set(site);
    static_set(site);
    site.kubectl
        .run("delete yas/web ds/agent yss/proxy pod/proxy-harbor-1 --wait=false");
    site.await_object("deployments -l apps.openyurt.io/ref-yurtappset", |all| {
        list(&all["items"]).is_empty()
    });
}

fn rollout(site: &Site) {
    let await_set = |kind: &str, reason: &str| {
        site.await_object("yas web", |set| {
            set["status"]["observedGeneration"] == meta::generation(set)
                && condition(set, kind)["reason"] == reason
        });
    };
    let change = |pod: Value, deadline: u32| {
        let template = json!({"deploymentTemplate": {"spec": {"template": {"spec": pod}}}});
        let patch = json!({"spec": {"rollout": {"progressDeadlineSeconds": deadline}, "workload": {"workloadTemplate": template}}});
        site.kubectl
            .run(&format!("patch yas web --type=merge -p {patch}"));
    };
    let pods = |pool: &str| {
        let pods = site
            .kubectl
            .json(&format!("pods -l apps.openyurt.io/pool-name={pool}"))
            .unwrap();
        items(&pods["items"])
            .map(|pod| format!("{} on {}", meta::name(pod), pod["spec"]["nodeName"]))
            .collect::<Vec<_>>()
    };
    site.await_object("yas web", |set| set["status"]["readyReplicas"] == 4);
    let harbor = pods("harbor");
    assert!(
        harbor.len() == 3 && harbor.iter().all(|pod| pod.ends_with("\"harbor-1\"")),
        "{harbor:?}"
    );

    // No node has this label, so the first pool's new pod stays pending.
    change(json!({"nodeSelector": {"disk": "none"}}), 2);
    await_set("RolloutComplete", "PoolFailed");
    assert_eq!(pods("harbor"), harbor);
    contains(&site.kubectl.run("get yas -o wide"), &["the rollout has stopped"]);
    contains(&site.await_warning("web", "PoolFailed"), &["airport"]);
    let of_harbor = "deployments -l apps.openyurt.io/pool-name=harbor";
    site.kubectl.run(&format!("delete {of_harbor} --wait=false"));
    let again = site.await_object(of_harbor, |all| all["items"][0]["status"]["readyReplicas"] == 3);
    assert!(again["items"][0]["spec"]["template"]["spec"]["nodeSelector"]["disk"].is_null());
    change(
        json!({"nodeSelector": null, "terminationGracePeriodSeconds": 1}),
        600,
    );
    await_set("RolloutComplete", "AllPoolsUpdated");
    site.await_object("yas web", |set| {
        set["status"]["updatedWorkloads"] == 2 && condition(set, "AppReady")["status"] == "True"
    });
    site.await_object("pods -l apps.openyurt.io/pool-name=harbor", |all| {
        let periods = items(&all["items"]).map(|pod| &pod["spec"]["terminationGracePeriodSeconds"]);
        periods.collect::<Vec<_>>() == [1; 3]
    });
}

fn daemon_set(site: &Site) {
    let apply = |strategy: &str, image: &str| {
        let mut template = pod_template("agent", image);
        template["spec"]["nodeSelector"] = json!({"apps.openyurt.io/nodepool": "harbor"});
        site.apply(&json!({
            "apiVersion": "apps/v1", "kind": "DaemonSet",
            "metadata": {"name": "agent", "annotations": {"apps.openyurt.io/update-strategy": strategy}},
            "spec": {"selector": {"matchLabels": {"app": "agent"}}, "template": template, "updateStrategy": {"type": "OnDelete"}},
        }));
    };
    let await_pod = |holds: &dyn Fn(&Value) -> bool| {
        site.await_object("pods -l app=agent", |pods| holds(&pods["items"][0]))["items"][0].take()
    };
    apply("OTA", "agent:1");
    await_pod(&|pod| condition(pod, "Ready")["status"] == "True");
    apply("OTA", "agent:2");
    let pod = await_pod(&|pod| condition(pod, "PodNeedUpgrade")["status"] == "True");
    // What the edge proxy writes when the node's owner asks for the images.
    let offer = &condition(&pod, "PodNeedUpgrade")["message"];
    let request =
        json!({"status": {"conditions": [{"type": "PodImageReady", "status": "False", "message": offer}]}});
    let file = site.folder.path().join("preheat.json");
    std::fs::write(&file, request.to_string()).unwrap();
    site.kubectl.run(&format!(
        "patch pod {} --subresource=status --patch-file={}",
        meta::name(&pod),
        file.display()
    ));
    await_pod(&|pod| condition(pod, "PodImageReady")["status"] == "True" && image(pod) == "agent:1");

    apply("AdvancedRollingUpdate", "agent:2");
    let pod = await_pod(&|pod| image(pod) == "agent:2");
    assert_eq!(
        *offer,
        format!(
            "controllerrevision: {}",
            meta::label(&pod, "controller-revision-hash").unwrap()
        )
    );
}

/// The test is the kubelet: it runs the worker's command on a folder, and keeps the mirror pod and the downward API.
fn static_set(site: &Site) {
    let node = site.folder.path().join("harbor-1");
    let write = |path: &str, text: &str| {
        std::fs::create_dir_all(node.join(path).parent().unwrap()).unwrap();
        std::fs::write(node.join(path), text).unwrap();
    };
    let mirror = |mut pod: Value| {
        pod["metadata"]["name"] = json!("proxy-harbor-1");
        pod["spec"]["nodeName"] = json!("harbor-1");
        meta::set_annotation(&mut pod, "kubernetes.io/config.mirror", "mirror");
        site.kubectl
            .run("delete pod proxy-harbor-1 --ignore-not-found --force");
        site.apply(&pod);
    };
    let mut old = pod_template("proxy", "proxy:1");
    (old["apiVersion"], old["kind"], old["metadata"]["name"]) = (json!("v1"), json!("Pod"), json!("proxy"));
    write("etc/kubernetes/manifests/proxy.yaml", &old.to_string());
    mirror(old);
    site.apply(&json!({
        "apiVersion": "apps.openyurt.io/v1alpha1", "kind": "YurtStaticSet", "metadata": {"name": "proxy"},
        "spec": {"staticPodManifest": "proxy", "template": pod_template("proxy", "proxy:2")},
    }));
    let is_worker = |pod: &&Value| meta::name(pod).starts_with("yss-upgrade-worker-proxy-");
    let pods = site.await_object("pods", |pods| items(&pods["items"]).any(|pod| is_worker(&pod)));
    let worker = items(&pods["items"]).find(is_worker).unwrap();
    write(
        "data/proxy",
        site.kubectl.json("cm yurt-static-set-proxy").unwrap()["data"]["proxy"]
            .as_str()
            .unwrap(),
    );
    let in_folder = |arg: &Value| {
        arg.as_str()
            .unwrap()
            .replace("=/", &format!("={}/", node.display()))
    };
    let mut command = tombolo(&site.bench, &[]);
    let mut process = command
        .args(items(&worker["spec"]["containers"][0]["args"]).map(in_folder))
        .spawn()
        .unwrap();
    mirror(wait_for("the new manifest", LIMIT, || {
        let text = std::fs::read_to_string(node.join("etc/kubernetes/manifests/proxy.yaml")).unwrap();
        Some(codec::yaml::parse_one(&text).unwrap())
            .filter(|pod| image(pod) == "proxy:2")
            .ok_or(text)
    }));
    let what = format!("pod {}", meta::name(worker));
    let confirmed = |pod: &Value| {
        meta::annotation(pod, "edge.tombolo.io/upgrade-confirmed") == meta::annotation(pod, HASH)
    };
    write(
        "upgrade/confirmed",
        meta::annotation(&site.await_object(&what, confirmed), HASH).unwrap(),
    );
    assert!(process.wait().unwrap().success());
    site.kubectl.run(&format!(
        "patch {what} --subresource=status -p {}",
        json!({"status": {"phase": "Succeeded"}})
    ));
    site.await_object("yss proxy", |set| {
        condition(set, "Upgraded")["status"] == "True" && set["status"]["readyNumber"] == 1
    });
}
