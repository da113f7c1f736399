//! `edge upgrade` on two real nodes that the previous release has converted, under this release's controllers.

use std::path::{Path, PathBuf};
use std::process::Command;

use e2e::{ControlPlane, IMAGE, RealNode, contains, tombolo, wait_for};
use serde_json::json;

use super::machine::{API_FLAGS, Machine};
use super::nodes::condition;
use super::real_nodes::{ready_container, run_pod};
use super::{LIMIT, Site, pool};

const NODES: [&str; 2] = ["a", "b"];

/// Makes the root file systems of the images, from this release's program `$0` and the previous one's `$1`.
const ROOTS: &str = r#"set -eu; program=usr/local/bin/tombolo
for name in new old crashing disconnected; do
  mkdir -p $name/usr/local/bin; cp --parents -L /etc/ld.so.cache $(ldd "$0" | grep -o '/[^ ]*') $name
done
strip -o new/$program "$0"; strip -o old/$program "$1"
script() { printf '#!/bin/sh\ncase $* in *--version) exit; esac\n%s\n' "$2" >$1/$program; chmod +x $1/$program; }
script crashing 'exit 101'
script disconnected "exec $0 \"\$@\" --server-addr=https://127.0.0.1:1"
"#;

fn program(network: &e2e::Site, image: &str) -> PathBuf {
    network.folder.join(image).join("usr/local/bin/tombolo")
}

fn add_images(network: &e2e::Site, previous: &Path) {
    let mut bash = Command::new("bash");
    bash.args(["-c", ROOTS]).arg(&network.bench.binary).arg(previous);
    assert!(bash.current_dir(&network.folder).status().unwrap().success());
    for name in ["new", "old", "crashing", "disconnected"] {
        network.add_image(name, &network.folder.join(name), &["/usr/local/bin/tombolo"]);
    }
}

/// Runs `edge upgrade`, and returns its output.
fn upgrade(site: &Site, image: &str, flags: &[&str]) -> Result<String, String> {
    let mut command = tombolo(
        &site.bench,
        &["edge", "upgrade", &format!("--image=localhost/{image}:1")],
    );
    command
        .args(flags)
        .arg("--kubeconfig")
        .arg(site.plane.kubeconfig());
    let mut process = e2e::Process::start("upgrade", &mut command, site.folder.path());
    let status = wait_for("the command ends", 2 * LIMIT, || {
        process.ended().ok_or_else(|| process.output())
    });
    if status.success() {
        Ok(process.output())
    } else {
        Err(process.output())
    }
}

fn in_tree(machine: &Machine, line: &str) -> Result<String, String> {
    machine
        .node
        .shell(&format!("cd {}/root && {line}", machine.node.folder().display()))
}

fn runs(machine: &Machine, program: &Path) -> Result<String, String> {
    in_tree(
        machine,
        &format!("cmp /proc/$(cat /run/edge.pid)/exe {}", program.display()),
    )
}

#[test]
fn proxies_survive_bad_images_and_go_to_this_release_and_back() {
    let Some(previous) = std::env::var_os("TOMBOLO_PREVIOUS_BINARY") else {
        return testkit::skip(
            "TOMBOLO_PREVIOUS_BINARY is not set; tests/e2e/skew.sh builds the previous release",
        );
    };
    let test = "pools::upgrades::proxies_survive_bad_images_and_go_to_this_release_and_back";
    let Some(network) = e2e::Site::enter(test, &[]) else {
        return;
    };
    add_images(&network, previous.as_ref());
    let plane = ControlPlane::start_with(&network.bench, "pools", "api kcm", API_FLAGS);
    let nodes = [("a", 1), ("b", 2)]
        .map(|(name, index)| RealNode::boot(&network, &plane, name, index, &[("PROXY_KUBECONFIG", "none")]));
    let site = Site::install(network.bench.clone(), plane);
    let mut machines = nodes.map(|node| Machine::new(node, &site));
    // Before the controller runs, so that no Job can get this machine's `/`.
    machines.iter().for_each(|machine| machine.confine_jobs(&site));
    let _pools = site.start("pools", &["--controllers=-nodelifecycle,*"]);
    let annotations = json!({"node.openyurt.io/autonomy-duration": "1h"});
    site.apply(&pool(
        "v1beta2",
        "site",
        json!({"enableLeaderElection": true, "interConnectivity": true, "annotations": annotations}),
    ));
    for (machine, name) in machines.iter_mut().zip(NODES) {
        site.await_object(&format!("node {name}"), |it| {
            condition(it, "Ready")["status"] == "True"
        });
        machine
            .node
            .shell(&format!("ctr -n k8s.io images tag localhost/new:1 {IMAGE}"))
            .unwrap();
        machine.program = program(&network, "old");
        machine.tombolo("join --nodepool-name=site --edge-arg=--offline-leases=default/till");
    }
    let containers = NODES.map(|name| run_pod(&site, name, name));
    let flags_and_kubelet =
        |machine| in_tree(machine, "cat /proc/$(cat /run/edge.pid)/cmdline /run/kubelet.pid").unwrap();
    let before = machines.each_ref().map(flags_and_kubelet);
    // Nothing reads this again while the node is online, so only a mirror that was kept has it.
    let read = "curl -sSf -m 5 -A kubelet 127.0.0.1:10261/api/v1/namespaces/kube-system/configmaps/read-once";
    site.kubectl.run("create configmap read-once -n kube-system");
    in_tree(&machines[0], read).unwrap();

    contains(
        &upgrade(&site, "new", &["--pool=nowhere"]).unwrap_err(),
        &["no such NodePool"],
    );
    for (image, cause) in [
        ("missing", "ImagePull"),
        ("crashing", "rolled back: it was not ready"),
        ("disconnected", "rolled back: it did not reach the API server"),
    ] {
        let output = upgrade(&site, image, &["--wait", "--rollback-after=12s"]).unwrap_err();
        contains(
            &output,
            &["UpgradeFailed: 0 of 2 nodes upgraded; node a: ", cause],
        );
        runs(&machines[0], &program(&network, "old")).unwrap();
    }
    for image in ["new", "old"] {
        let output = upgrade(&site, image, &["--wait", "--pool=site"]).unwrap();
        contains(
            &output,
            &["upgrading: b", "site: Upgraded: 2 of 2 nodes upgraded"],
        );
        for machine in &machines {
            runs(machine, &program(&network, image)).unwrap();
        }
        assert_eq!(machines.each_ref().map(flags_and_kubelet), before);
        assert_eq!(NODES.map(|name| ready_container(&site, name)), containers);
    }

    // The link and the power fail while a broken program is installed.
    upgrade(&site, "crashing", &["--rollback-after=1h"]).unwrap();
    let [machine, _] = &mut machines;
    let is_broken = format!(
        "cmp usr/local/bin/tombolo-edge {}",
        program(&network, "crashing").display()
    );
    wait_for("the program is replaced", LIMIT, || in_tree(machine, &is_broken));
    machine.node.cut();
    machine.power_cycle();
    wait_for("the rollback", LIMIT, || runs(machine, &program(&network, "old")));
    wait_for("the mirror answers", LIMIT, || in_tree(machine, read));
    wait_for("the pod starts offline", LIMIT, || {
        in_tree(machine, "test -e /var/log/pods/default_a_*/c/1.log")
    });

    upgrade(&site, "new", &[]).unwrap();
    site.await_object("np site", |it| {
        condition(it, "ProxyUpgraded")["reason"] == "NodesOffline"
    });
    machine.node.restore();
    site.await_object("np site", |it| condition(it, "ProxyUpgraded")["status"] == "True");
    runs(machine, &program(&network, "new")).unwrap();

    // The previous release installs itself again, and only its report tells the cluster.
    machine.tombolo("join --nodepool-name=site --edge-arg=--offline-leases=default/other");
    runs(machine, &program(&network, "old")).unwrap();
    wait_for("the pool's image returns", LIMIT, || {
        runs(machine, &program(&network, "new"))
    });
    site.await_object("np site", |it| condition(it, "ProxyUpgraded")["status"] == "True");
}
