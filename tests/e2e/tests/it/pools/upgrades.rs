//! `edge upgrade` on two machines that the previous release has converted, under this release's controllers.

use std::path::Path;
use std::process::Command;

use e2e::{IMAGE, Machine, contains, tombolo, wait_for};
use serde_json::json;

use super::machine::{Cloud, await_success, boot, enter};
use super::nodes::condition;
use super::real_nodes::{ready_container, run_pod};
use super::{LIMIT, Site};

const NODES: [&str; 2] = ["a", "b"];

/// Makes the root file systems of the images, from this release's program `$0` and the previous one's `$1`.
const ROOTS: &str = r#"set -eu; program=usr/local/bin/tombolo
for name in new old crashing disconnected; do
  mkdir -p $name/usr/local/bin; cp --parents -L /etc/ld.so.cache $(ldd "$0" | grep -o '/[^ ]*') $name
done
strip -o new/$program "$0"; strip -o old/$program "$1"
script() { printf '#!/bin/sh\ncase $* in *--version) exit; esac\n%s\n' "$2" >$1/$program; chmod +x $1/$program; }
script crashing 'exit 101'
script disconnected "exec /mnt/site/new/$program \"\$@\" --server-addr=https://127.0.0.1:1"
"#;

/// Returns the path of an image's program, as the machines see it.
fn program(image: &str) -> String {
    format!("/mnt/site/{image}/usr/local/bin/tombolo")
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

/// Returns a script that succeeds if the proxy runs the program of an image.
fn runs(image: &str) -> String {
    format!(
        "cmp /proc/$(systemctl show -P MainPID tombolo-edge)/exe {}",
        program(image)
    )
}

fn convert_with_previous_release(machine: &Machine, lease: &str) {
    machine.run(&format!(
        "{} join --edge --keep-containers --nodepool-name=site --edge-arg=--offline-leases=default/{lease}",
        program("old")
    ));
}

#[test]
fn proxies_survive_bad_images_and_go_to_this_release_and_back() {
    let Some(previous) = std::env::var_os("TOMBOLO_PREVIOUS_BINARY") else {
        return testkit::skip(
            "TOMBOLO_PREVIOUS_BINARY is not set; tests/e2e/skew.sh builds the previous release",
        );
    };
    let test = "pools::upgrades::proxies_survive_bad_images_and_go_to_this_release_and_back";
    let Some(network) = enter(test, &[]) else {
        return;
    };
    add_images(&network, previous.as_ref());
    let cloud = Cloud::start(&network, "cloud");
    let site = &cloud.site;
    cloud.add_pool(
        "site",
        json!({"enableLeaderElection": true, "interConnectivity": true}),
    );
    let machines = [("a", 1), ("b", 2)].map(|(name, index)| boot(&network, name, index));
    for machine in &machines {
        cloud.kubeadm_join(machine);
        machine.run(&format!("ctr -n k8s.io images tag localhost/new:1 {IMAGE}"));
        convert_with_previous_release(machine, "till");
    }
    let containers = NODES.map(|name| run_pod(site, name, name));
    let flags_and_kubelet = |machine: &Machine| {
        machine.run("cat /proc/$(systemctl show -P MainPID tombolo-edge)/cmdline; pgrep --exact kubelet")
    };
    let before = machines.each_ref().map(flags_and_kubelet);
    // Nothing reads this again while the node is online, so only a mirror that was kept has it.
    let read = "curl -sSf -m 5 -A kubelet 127.0.0.1:10261/api/v1/namespaces/kube-system/configmaps/read-once";
    site.kubectl.run("create configmap read-once -n kube-system");
    machines[0].run(read);

    contains(
        &upgrade(site, "new", &["--pool=nowhere"]).unwrap_err(),
        &["no such NodePool"],
    );
    for (image, cause) in [
        ("missing", "ImagePull"),
        ("crashing", "rolled back: it was not ready"),
        ("disconnected", "rolled back: it did not reach the API server"),
    ] {
        let output = upgrade(site, image, &["--wait", "--rollback-after=12s"]).unwrap_err();
        contains(
            &output,
            &["UpgradeFailed: 0 of 2 nodes upgraded; node a: ", cause],
        );
        machines[0].run(&runs("old"));
    }
    for image in ["new", "old"] {
        let output = upgrade(site, image, &["--wait", "--pool=site"]).unwrap();
        contains(
            &output,
            &["upgrading: b", "site: Upgraded: 2 of 2 nodes upgraded"],
        );
        for machine in &machines {
            machine.run(&runs(image));
        }
        assert_eq!(machines.each_ref().map(flags_and_kubelet), before);
        assert_eq!(NODES.map(|name| ready_container(site, name)), containers);
    }

    // The link and the power fail while a broken program is installed.
    upgrade(site, "crashing", &["--rollback-after=1h"]).unwrap();
    let machine = &machines[0];
    let is_broken = format!("cmp /usr/local/bin/tombolo-edge {}", program("crashing"));
    await_success(machine, "the program is replaced", &is_broken);
    machine.cut();
    machine.power_cycle();
    await_success(machine, "the rollback", &runs("old"));
    await_success(machine, "the mirror answers", read);
    await_success(
        machine,
        "the pod starts offline",
        "pgrep --full --exact 'sleep 3600'",
    );

    upgrade(site, "new", &[]).unwrap();
    site.await_object("np site", |it| {
        condition(it, "ProxyUpgraded")["reason"] == "NodesOffline"
    });
    machine.restore();
    site.await_object("np site", |it| condition(it, "ProxyUpgraded")["status"] == "True");
    machine.run(&runs("new"));

    // The previous release installs itself again, and only its report tells the cluster.
    let replaced = "/usr/local/bin/tombolo-edge.previous";
    machine.run(&format!("rm {replaced}"));
    convert_with_previous_release(machine, "other");
    await_success(machine, "the pool's image returns", &runs("new"));
    machine.run(&format!("cmp {replaced} {}", program("old")));
    site.await_object("np site", |it| condition(it, "ProxyUpgraded")["status"] == "True");
}
