//! A hub on Kubernetes goes back to a disk snapshot, and is then uninstalled.

use std::process::Command;
use std::time::Duration;

use e2e::{Bench, Fleet, Make, Part, Settings, contains, tombolo, wait_for};

#[test]
fn agents_follow_a_hub_that_went_back_in_time() {
    let Some(bench) = Bench::find() else { return };
    let mut fleet = Fleet::start(
        &bench,
        Settings {
            prefix: "restored-",
            gates: "",
            mode: "Pull",
            install: &[],
        },
    );
    for part in [
        Part::Hub,
        Part::Scheduler,
        Part::Controllers,
        Part::Agent(0),
        Part::Agent(1),
    ] {
        fleet.run(part, &Make::Ours);
    }
    fleet.wait_for_the_hub();
    fleet.wait_for_the_clusters();
    let (admin, member) = (fleet.admin(), fleet.children[0].kubectl());
    let [file, snapshot] = ["app.yaml", "snapshot"].map(|it| fleet.folder.path().join(it));
    let expect = |value: &str| {
        member.run(&format!(
            "wait configmap/app --for=jsonpath={{.data.v}}={value} --timeout=2m"
        ))
    };
    let deliver = |fleet: &Fleet, value: &str| {
        let text = format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: app}}\ndata: {{v: {value}}}");
        std::fs::write(&file, text).unwrap();
        wait_for("the hub stores it", Duration::from_mins(1), || {
            fleet.try_ours(&[
                "apply",
                "-f",
                file.to_str().unwrap(),
                "--subscription=app",
                "--to-all",
            ])
        });
        admin.run("wait subscription/app --for=condition=Available --timeout=2m");
        expect(value);
    };
    deliver(&fleet, "saved");
    fleet.parent.restart(|etcd| {
        assert!(
            Command::new("cp")
                .arg("-a")
                .args([etcd, &snapshot])
                .status()
                .unwrap()
                .success()
        )
    });
    for part in [Part::Scheduler, Part::Controllers] {
        fleet.run(part, &Make::Ours);
    }
    fleet.wait_for_the_hub();
    deliver(&fleet, "lost");
    fleet.parent.restart(|etcd| {
        std::fs::remove_dir_all(etcd).unwrap();
        assert!(
            Command::new("mv")
                .arg(&snapshot)
                .arg(etcd)
                .status()
                .unwrap()
                .success()
        );
    });
    expect("saved");

    fleet.stop(Part::Hub);
    admin.run("delete apiservice v1alpha1.shadow v1alpha1.proxies.clusternet.io");
    let status = tombolo(&bench, &["status", "--kubeconfig"])
        .arg(fleet.parent.kubeconfig())
        .output()
        .unwrap();
    contains(
        &String::from_utf8_lossy(&status.stdout),
        &["the hub is not installed"],
    );
}
