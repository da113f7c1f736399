//! A Rollout with `prePull` on real kubelets, whose private registry is behind a slow link and gone when the window opens.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use e2e::cli::{eventually, expect};
use e2e::helm::{self, Charts, Member, PASSWORD, Registry, USER};
use e2e::{ControlPlane, Kubectl, RealNode, Site, wait_for};
use fleet_api::entry::Digest;
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_mins(3);

fn shell(folder: &Path, line: &str) -> String {
    let output = Command::new("bash")
        .args(["-ec", line])
        .current_dir(folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Pushes an image of 2 MB whose only program is `pause`.
fn push_image(site: &Site, registry: &Registry, name: &str, tag: &str) {
    let (folder, url) = (&site.folder, format!("https://{}/v2/{name}", registry.address));
    let curl = format!(
        "curl -fsS --cacert {} -u {USER}:{PASSWORD}",
        registry.ca.display()
    );
    let upload = |file: &str, media_type: &str| {
        let bytes = std::fs::read(folder.join(file)).unwrap();
        let digest = Digest::from_bytes(&bytes).to_string();
        let location = format!("$({curl} -X POST -w '%header{{location}}' {url}/blobs/uploads/)");
        shell(
            folder,
            &format!("{curl} -T {file} \"{location}&digest={digest}\""),
        );
        json!({"mediaType": format!("application/vnd.oci.image.{media_type}"), "digest": digest, "size": bytes.len()})
    };
    shell(
        folder,
        "tar -xOf images/pause.tar layer.tar >layer; head -c 2M /dev/urandom >padding; tar -rf layer padding",
    );
    let layer = upload("layer", "layer.v1.tar");
    let architecture = std::env::consts::ARCH
        .replace("x86_64", "amd64")
        .replace("aarch64", "arm64");
    let config = json!({"architecture": architecture, "os": "linux", "config": {"Entrypoint": ["/pause"]},
        "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}});
    std::fs::write(folder.join("config"), config.to_string()).unwrap();
    let media_type = "application/vnd.oci.image.manifest.v1+json";
    let manifest = json!({"schemaVersion": 2, "mediaType": media_type, "config": upload("config", "config.v1+json"), "layers": [layer]});
    shell(
        folder,
        &format!("{curl} -X PUT -H 'Content-Type: {media_type}' -d '{manifest}' {url}/manifests/{tag}"),
    );
}

/// A Deployment on `box-1`, in a restricted namespace whose quota it uses up.
fn shop(image: &str, account: &str) -> Vec<Value> {
    let container = json!({"name": "web", "image": image, "resources": {"limits": {"cpu": "100m", "memory": "32Mi"}},
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}});
    let pod = json!({"containers": [container], "serviceAccountName": account, "nodeSelector": {"kubernetes.io/hostname": "box-1"},
        "securityContext": {"runAsNonRoot": true, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}}});
    let (metadata, labels) = (json!({"namespace": "shop", "name": "web"}), json!({"app": "web"}));
    vec![
        json!({"apiVersion": "v1", "kind": "Namespace",
            "metadata": {"name": "shop", "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}),
        json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata,
            "spec": {"hard": {"limits.cpu": "100m", "limits.memory": "32Mi"}}}),
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": {"strategy": {"type": "Recreate"},
            "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}}),
    ]
}

/// A version that also brings the ServiceAccount with the pull secret, a chart in a new namespace, and a CronJob in one
/// that demands a minimum of CPU.
fn next_version(tag: &str, registry: &str, charts: &Charts) -> Vec<Value> {
    let login = json!({"auths": {registry: {"username": USER, "password": PASSWORD}}}).to_string();
    let metadata = json!({"namespace": "shop", "name": "puller"});
    let chart = json!({"repo": charts.url, "chart": "till", "version": "1.0.0", "targetNamespace": "till"});
    let chart = helm::object("HelmChart", "default", "till", &chart);
    let values = helm::values("", "till", &json!({"login": login, "registry": registry}));
    let container =
        json!({"name": "report", "image": "localhost/busybox:1", "resources": {"requests": {"cpu": "50m"}}});
    let job = json!({"spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [container]}}}});
    let mut objects = shop(&format!("{registry}/web:{tag}"), "puller");
    objects.extend([
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata, "imagePullSecrets": [{"name": "puller"}]}),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "kubernetes.io/dockerconfigjson",
            "stringData": {".dockerconfigjson": login}}),
        json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"namespace": "default", "name": "report"},
            "spec": {"schedule": "@daily", "suspend": true, "jobTemplate": job}}),
        chart,
        serde_json::from_str(values.trim_start_matches("---")).unwrap(),
    ]);
    objects
}

fn await_pull_objects(member: &Kubectl, are_present: bool) {
    wait_for("the pull pods and Secrets come or go", PATIENCE, || {
        let found = member.try_run("get pods,secrets -A -l apps.tombolo.io/pre-pull -o name")?;
        let is_expected = if are_present {
            found.contains("pod/")
        } else {
            found.is_empty()
        };
        is_expected.then_some(()).ok_or(found)
    });
}

fn images_arrive_before_the_window(test: &str, agent_flags: &[&str]) {
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let registry = Registry::private_at(&site.bench, "10.77.0.1");
    push_image(&site, &registry, "web", "2");
    push_image(&site, &registry, "till", "1.0.0");
    let charts = Charts::start(&site.bench, "helm4");
    charts.publish("till", "1.0.0", None);
    let plane = ControlPlane::start(&site.bench, "site", "api kcm scheduler");
    let variables = [
        ("SSL_CERT_FILE", registry.ca.to_str().unwrap()),
        ("PROXY_KUBECONFIG", "none"),
    ];
    let nodes = [1, 2].map(|it| RealNode::boot(&site, &plane, &format!("box-{it}"), it, &variables));
    let flag = charts.flag();
    let hub_flags = ["--without=search,pools", &flag];
    let mut member = Member::join(
        &site.bench,
        plane,
        [&hub_flags, &[], &[agent_flags, &[&flag]].concat()],
    );
    let (admin, kubectl) = (member.hub.kubectl(), member.kubectl.clone());
    let apply = |member: &Member, objects: Vec<Value>| {
        let file = site.folder.join("shop.yaml");
        std::fs::write(
            &file,
            String::from_iter(objects.iter().map(|it| format!("--- {it}\n"))),
        )
        .unwrap();
        member.hub.ours(&[
            "apply",
            "-f",
            file.to_str().unwrap(),
            "--subscription=shop",
            "--to-all",
        ]);
    };
    let set_window = |schedule: &str| {
        let spec = json!({"subscription": "shop", "prePull": true, "windows": [{"schedule": schedule, "duration": "1h"}]});
        let rollout = json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Rollout", "metadata": {"name": "shop"}, "spec": spec});
        admin.with_input("apply -f -", &rollout.to_string());
    };
    let limits = json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "minimum"},
        "spec": {"limits": [{"type": "Container", "min": {"cpu": "50m"}}]}});
    kubectl.with_input("-n default create -f -", &limits.to_string());
    apply(&member, shop("localhost/pause:1", "default"));
    admin.run("wait subscription shop --for=condition=Available --timeout=3m");
    set_window(shell(&site.folder, "date -u -d '12 hours' '+0 %-H * * *'").trim());
    eventually(&member.hub, "rollout status shop", 0, &["Complete"]);
    shell(
        &site.folder,
        "tc qdisc add dev rk0 root tbf rate 4mbit burst 32kb latency 200ms",
    );
    let running = || kubectl.run("-n shop get pods -l app=web -o jsonpath={.items[*].metadata.uid}");
    let before = running();

    apply(&member, next_version("typo", &registry.address, &charts));
    eventually(
        &member.hub,
        "rollout status shop",
        1,
        &["RolledBack", "node box-1: cannot pull image", "web:typo"],
    );
    await_pull_objects(&kubectl, false);

    apply(&member, next_version("2", &registry.address, &charts));
    await_pull_objects(&kubectl, true);
    kubectl.run("drain box-2 --dry-run=client --pod-selector=apps.tombolo.io/pre-pull");
    member.agent.kill();
    member.start_agent();
    admin.run("wait rollout shop --for=jsonpath={.status.waves[0].pulled}=1 --timeout=3m");
    expect(
        &member.hub,
        "rollout status shop",
        0,
        &["waiting for the window", "PULLED"],
    );
    await_pull_objects(&kubectl, false);
    let images = nodes
        .each_ref()
        .map(|it| it.shell("ctr -n k8s.io images ls -q").unwrap());
    let has = |image: &str| images.each_ref().map(|it| it.contains(image));
    assert_eq!([has("/web:2"), has("/till:1.0.0")], [[true, false], [true, true]]);
    assert_eq!(running(), before);
    assert!(kubectl.try_run("get namespace till").is_err());
    let events = |reason: &str| kubectl.run(&format!("get events -A --field-selector=reason={reason}"));
    assert!(events("Pulled").contains("pre-pull-") && !events("Started").contains("pre-pull-"));

    drop(registry);
    set_window("* * * * *");
    eventually(
        &member.hub,
        "rollout status shop",
        0,
        &["Complete", "revision 3 completed"],
    );
    assert_ne!(running(), before);
    assert_eq!(
        kubectl.run("-n till get daemonset till -o jsonpath={.status.numberReady}"),
        "2"
    );
}

#[test]
fn an_update_needs_no_registry_in_its_window() {
    images_arrive_before_the_window("pre_pull::an_update_needs_no_registry_in_its_window", &[]);
}

#[test]
fn a_pushed_update_needs_no_registry_in_its_window() {
    images_arrive_before_the_window(
        "pre_pull::a_pushed_update_needs_no_registry_in_its_window",
        &["--cluster-sync-mode=Push", "--feature-gates=AppPusher=true"],
    );
}
