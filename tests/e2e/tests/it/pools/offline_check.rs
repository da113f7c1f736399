//! Tests `edge check` by experiment. For each condition, a new shop is put into it and checked, loses its link and its
//! power, and boots. The verdict must agree with whether its Service then answers.
//!
//! `TOMBOLO_CONDITIONS` selects conditions by name, separated by commas.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use clock::MutexExt as _;
use e2e::{contains, tombolo, wait_for};
use serde_json::Value;

use super::LIMIT;
use super::machine::{Cloud, await_success, boot, enter};
use super::shop::Shop;

/// How long the verdict may lag behind a condition. The kubelet lists its images only every 30 seconds.
const VERDICT_LAG: Duration = Duration::from_secs(60);
/// The kubelet collects images every 5 minutes.
const OUTAGE_LIMIT: Duration = Duration::from_secs(420);

struct Condition {
    name: &'static str,
    /// Puts an open shop into the condition, online.
    cause: fn(&mut Shop),
    verdict: &'static str,
    /// Part of the finding with that verdict.
    finding: &'static str,
    /// A script that is repeated until it succeeds, between the loss of the link and that of the power.
    outage: &'static str,
    /// The same after the boot. If the Service stays down, this observes a failure that only a person can repair.
    booted: &'static str,
}

const OK: Condition = Condition {
    name: "healthy",
    cause: |_| (),
    verdict: "ok",
    finding: "",
    outage: "true",
    booted: "true",
};

const PROBLEM: Condition = Condition {
    verdict: "problem",
    ..OK
};

/// Shell functions for the scripts of the conditions.
const FUNCTIONS: &str = r#"
logged() { journalctl --boot --unit kubelet --quiet --lines 1 --grep "$1"; }
has_image() { ctr -n k8s.io images ls -q | grep "$1"; }
fill_disk_to() { read -r size free < <(df -B1 --output=size,avail / | tail -1); fallocate -l $((free - size * (100 - $1) / 100)) /filler; }
is_down() { test "$(systemctl is-active "$1")" = inactive; }
"#;

/// The slowest come first.
const CONDITIONS: &[Condition] = &[
    Condition {
        name: "disk-past-image-gc",
        cause: |shop| {
            // By default, the kubelet evicts from the same 85 % at which it collects images.
            change(shop, "echo 'evictionHard: {nodefs.available: 5%, imagefs.available: 5%}' >>/var/lib/kubelet/config.yaml
                systemctl restart kubelet; fill_disk_to 90");
        },
        finding: "disk",
        outage: "! has_image pause",
        booted: "logged 'failed to get sandbox image'",
        ..PROBLEM
    },
    Condition {
        name: "disk-past-eviction",
        cause: |shop| change(shop, "fill_disk_to 97"),
        finding: "disk",
        outage: "! has_image busybox",
        booted: "logged 'must evict pod|Failed to admit pod|failed to get sandbox image'",
        ..PROBLEM
    },
    Condition {
        name: "ca-changed",
        cause: change_ca,
        finding: "kube-proxy",
        booted: "crictl logs $(crictl ps -q --name kube-proxy) 2>&1 | grep 'failed to list.*is not stored on this node'",
        ..PROBLEM
    },
    Condition {
        name: "ca-changed-and-pods-restarted",
        cause: |shop| {
            change_ca(shop);
            let pods = format!("pods -A --field-selector=spec.nodeName={}", shop.machine.name);
            shop.cloud.site.kubectl.run(&format!("delete {pods}"));
            shop.kubectl("rollout status deployment till --timeout=2m");
            shop.await_service();
        },
        ..OK
    },
    OK,
    Condition {
        name: "disk-with-headroom",
        cause: |shop| change(shop, "fill_disk_to 70"),
        ..OK
    },
    Condition {
        name: "sandbox-image-removed",
        cause: |shop| change(shop, "ctr -n k8s.io images rm localhost/pause:1"),
        finding: "localhost/pause:1",
        booted: "logged 'failed to get sandbox image'",
        ..PROBLEM
    },
    Condition {
        name: "image-removed",
        cause: |shop| change(shop, "ctr -n k8s.io images rm localhost/busybox:1"),
        finding: "localhost/busybox:1",
        booted: "logged 'ErrImagePull.*till'",
        ..PROBLEM
    },
    Condition {
        name: "image-always-pulled",
        cause: pull_always,
        finding: "imagePullPolicy: Always",
        booted: "logged 'ErrImagePull.*till'",
        ..PROBLEM
    },
    Condition {
        name: "configmap-deleted",
        cause: |shop| drop(shop.kubectl("delete configmap till")),
        finding: "till",
        booted: "logged 'MountVolume.SetUp failed.*configmap .*till.* not found'",
        ..PROBLEM
    },
    Condition {
        name: "secret-deleted",
        cause: |shop| drop(shop.kubectl("delete secret till")),
        finding: "till",
        booted: "logged 'CreateContainerConfigError.*secret .*till.* not found'",
        ..PROBLEM
    },
    Condition {
        name: "cni-configuration-removed",
        cause: |shop| change(shop, "rm /etc/cni/net.d/*"),
        finding: "/etc/cni/net.d",
        booted: "logged 'cni plugin not initialized.*till'",
        ..PROBLEM
    },
    Condition {
        name: "cni-program-removed",
        cause: |shop| change(shop, "rm /opt/cni/bin/bridge"),
        finding: "bridge",
        booted: "logged 'failed to find plugin'",
        ..PROBLEM
    },
    Condition {
        name: "cni-unknown",
        cause: |shop| {
            change(
                shop,
                r#"cp /opt/cni/bin/{bridge,acme}; sed -i 's/"type": "bridge"/"type": "acme"/' /etc/cni/net.d/*"#,
            );
        },
        verdict: "unknown",
        finding: "acme",
        ..OK
    },
    Condition {
        name: "proxy-not-enabled",
        cause: |shop| change(shop, "systemctl disable tombolo-edge"),
        finding: "tombolo-edge",
        booted: "is_down tombolo-edge; logged '10261: connect: connection refused'",
        ..PROBLEM
    },
    Condition {
        name: "proxy-program-removed",
        cause: |shop| change(shop, "rm /usr/local/bin/tombolo-edge"),
        finding: "/usr/local/bin/tombolo-edge",
        booted: "logged '10261: connect: connection refused'; ! test -e /usr/local/bin/tombolo-edge",
        ..PROBLEM
    },
    Condition {
        name: "kubelet-flags-reset",
        cause: |shop| {
            change(
                shop,
                "sed -i 's/ --kubeconfig=[^\"]*//' /var/lib/kubelet/kubeadm-flags.env",
            )
        },
        finding: "kubeadm-flags.env",
        booted: "logged 'dial tcp 10.77.0.1:'",
        ..PROBLEM
    },
    Condition {
        name: "kubelet-not-enabled",
        cause: |shop| change(shop, "systemctl disable kubelet"),
        finding: "kubelet",
        booted: "is_down kubelet",
        ..PROBLEM
    },
    Condition {
        name: "containerd-not-enabled",
        cause: |shop| change(shop, "systemctl disable containerd"),
        finding: "containerd",
        booted: "is_down containerd; logged 'containerd.sock: connect: no such file'",
        ..PROBLEM
    },
    Condition {
        name: "new-address",
        cause: |shop| {
            change(
                shop,
                "sed -i 's/add 10.77.0.1\\(..\\)\\//add 10.77.0.2\\1\\//' /etc/network.ip",
            )
        },
        booted: "ip address show eth0 | grep 10.77.0.2",
        ..OK
    },
    Condition {
        name: "late-address",
        cause: |shop| change(shop, "systemctl disable network"),
        booted: "is_down network; logged 'get ip address of node'; curl -fsS 127.0.0.1:10267/v1/healthz; systemctl start network",
        ..OK
    },
    Condition {
        name: "mistyped-upgrade",
        cause: upgrade_to_mistyped_image,
        ..OK
    },
];

/// Runs a script on the machine, and makes its changes durable.
fn change(shop: &Shop, script: &str) {
    shop.machine.run(&format!("{FUNCTIONS}{script}\nsync -f /"));
}

/// Follows the reference's steps for a node whose cluster has a new CA, up to the restart of the pods.
fn change_ca(shop: &mut Shop) {
    shop.cloud.change_ca();
    let script = format!(
        r#"token=$(kubeadm token create --kubeconfig {0}/admin.kubeconfig)
        cp {0}/pki/ca.crt /etc/kubernetes/pki/ca.crt
        kubectl --kubeconfig /etc/kubernetes/kubelet.conf config set-cluster default-cluster \
          --certificate-authority /etc/kubernetes/pki/ca.crt
        curl -fsS 127.0.0.1:10267/v1/token -d "{{\"jointoken\": \"$token\"}}""#,
        shop.cloud.folder()
    );
    change(shop, &script);
    let has_new_certificate = "curl -sS -m 5 --cacert /etc/kubernetes/pki/ca.crt https://169.254.2.1:10268";
    await_success(
        &shop.machine,
        "the proxy has a certificate of the new CA",
        has_new_certificate,
    );
}

/// The registry runs on the machine and does not come back, which is the same as one in the cloud.
fn pull_always(shop: &mut Shop) {
    let image = "localhost:5000/till:1";
    shop.machine.run(
        "echo '{version: 0.1, http: {addr: \"localhost:5000\"}, storage: {inmemory: {}}}' >/run/registry.yaml
        systemd-run $(command -v docker-registry) serve /run/registry.yaml",
    );
    let push = format!("ctr -n k8s.io images push --plain-http {image} localhost/busybox:1");
    await_success(&shop.machine, "the image is pushed", &push);
    let container = serde_json::json!({"name": "till", "image": image, "imagePullPolicy": "Always"});
    let patch = serde_json::json!({"spec": {"template": {"spec": {"containers": [container]}}}});
    shop.kubectl(&format!("patch deployment till -p '{patch}'"));
    shop.kubectl("rollout status deployment till --timeout=2m");
    shop.await_service();
}

fn upgrade_to_mistyped_image(shop: &mut Shop) {
    let site = &shop.cloud.site;
    let line = [
        "edge",
        "upgrade",
        "--wait",
        "--image=localhost/mistyped:1",
        "--pool",
        &shop.machine.name,
    ];
    let output = tombolo(&site.bench, &line)
        .arg("--kubeconfig")
        .arg(site.plane.kubeconfig())
        .output()
        .unwrap();
    contains(
        &String::from_utf8_lossy(&[output.stdout, output.stderr].concat()),
        &["UpgradeFailed"],
    );
}

/// Runs `edge check` until it has the expected finding or has had time for it. Returns the verdict, and the findings
/// with that verdict.
fn check(shop: &Shop, condition: &Condition) -> (String, String) {
    let start = Instant::now();
    wait_for("the check", LIMIT, || {
        let output = shop
            .machine
            .try_run("tombolo-node edge check -o json 2>/dev/null");
        let (Ok(text) | Err(text)) = &output;
        let report: Value = serde_json::from_str(text).map_err(|_| text.clone())?;
        let verdict = report["verdict"].as_str().unwrap();
        assert_eq!(
            output.is_ok(),
            verdict == "ok",
            "the exit code disagrees with {report}"
        );
        let findings = report["findings"].as_array().unwrap().iter();
        let findings = findings.filter(|it| it["verdict"] == verdict && verdict != "ok");
        let findings = Vec::from_iter(findings.map(|it| it["message"].as_str().unwrap())).join("; ");
        let is_expected = verdict == condition.verdict && findings.contains(condition.finding);
        (is_expected || start.elapsed() > VERDICT_LAG)
            .then(|| (verdict.to_owned(), findings))
            .ok_or_else(|| text.clone())
    })
}

/// Runs the experiment. The reboot comes before the assertions, so that a wrong verdict is reported with the outcome.
#[expect(clippy::print_stderr, reason = "the results are what the experiment is for")]
fn try_condition(shop: &mut Shop, condition: &Condition) {
    (condition.cause)(shop);
    let (verdict, findings) = check(shop, condition);
    eprintln!("{}: the verdict is {verdict}. {findings}", condition.name);

    let machine = &shop.machine;
    let run = |script| machine.try_run(&format!("{FUNCTIONS}{script}"));
    machine.cut();
    wait_for("the outage takes effect", OUTAGE_LIMIT, || run(condition.outage));
    machine.power_cycle();
    wait_for("the boot takes effect", LIMIT, || run(condition.booted));
    if condition.verdict == "problem" {
        assert!(shop.request().is_err(), "the Service answers");
        eprintln!("{}: the Service is down", condition.name);
    } else {
        shop.await_service();
        eprintln!("{}: the Service answers", condition.name);
        // A failure that a working shop also shows would not prove that the Service stays down.
        for other in CONDITIONS.iter().filter(|it| it.verdict == "problem") {
            assert!(run(other.booted).is_err(), "it has the failure of {}", other.name);
        }
    }
    assert_eq!(verdict, condition.verdict, "{findings}");
    contains(&findings, &[condition.finding]);
}

#[test]
fn the_verdict_agrees_with_an_offline_reboot() {
    let Some(network) = enter(
        "pools::offline_check::the_verdict_agrees_with_an_offline_reboot",
        &[],
    ) else {
        return;
    };
    let mut selected = Vec::from_iter(CONDITIONS);
    if let Ok(names) = std::env::var("TOMBOLO_CONDITIONS") {
        let find = |name| CONDITIONS.iter().find(|it| it.name == name);
        selected = Vec::from_iter(
            names
                .split(',')
                .map(|name| find(name).unwrap_or_else(|| panic!("no condition {name:?}"))),
        );
    }
    // A condition mostly waits. Each worker has a cloud of its own, because some conditions change the cloud.
    let workers = selected.len().min(3);
    let queue = Mutex::new(selected.into_iter().zip(1..));
    let work = |worker| {
        let mut cloud = Cloud::start(&network, &format!("cloud-{worker}"));
        cloud.add_kube_proxy();
        let failures = std::iter::from_fn(|| queue.locked().next()).filter(|(condition, index)| {
            let open_and_try = || {
                let machine = boot(&network, condition.name, *index);
                try_condition(&mut Shop::open(&mut cloud, machine), condition);
            };
            catch_unwind(AssertUnwindSafe(open_and_try)).is_err()
        });
        Vec::from_iter(failures.map(|(condition, _)| condition.name))
    };
    let failures = std::thread::scope(|scope| {
        let workers = Vec::from_iter((0..workers).map(|worker| scope.spawn(move || work(worker))));
        Vec::from_iter(workers.into_iter().flat_map(|it| it.join().unwrap()))
    });
    assert!(
        failures.is_empty(),
        "TOMBOLO_CONDITIONS={} failed",
        failures.join(",")
    );
}
