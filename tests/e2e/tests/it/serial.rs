//! Tests that need the processor to themselves. `cargo xtask test long` runs them one by one, after the others.

use std::process::Command;
use std::time::Duration;

use e2e::{Bench, Process, Up, wait_for};
use serde_json::json;

const PATIENCE: Duration = Duration::from_secs(180);

/// The informers are stopped while 100 MB are written. The server closes a connection that answers no ping for 200 seconds,
/// and an informer may then list again without having seen a 410.
#[test]
fn informers_live_through_expired_watches_and_a_crash() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let mut up = Up::start(&bench, &[]);
    up.stay_here(&[]);
    let kubectl = up.kubectl();
    let informers = [("listing", "false"), ("streaming", "true")].map(|(name, streams)| {
        let mut command = Command::new(bench.realkube.join("bin/informer"));
        command
            .current_dir(up.data())
            .env("KUBE_FEATURE_WatchListClient", streams);
        Process::start(
            name,
            command.args(["-v=4", "kubeconfig", "default"]),
            up.folder.path(),
        )
    });
    let agree = || {
        for informer in &informers {
            wait_for("the informer holds what the server has", PATIENCE, || {
                let stored = kubectl.try_run("get configmaps -o 'jsonpath=holds:{range .items[*]} {.metadata.name}@{.metadata.resourceVersion}{end}'")?;
                let output = informer.output();
                let held = output.lines().rfind(|line| line.starts_with("holds:"));
                if held == Some(&stored) {
                    Ok(())
                } else {
                    Err(format!(
                        "{held:?} is not {stored:?}; its process is in state {}",
                        informer.state()
                    ))
                }
            });
        }
    };
    kubectl.run("create configmap large");
    for round in 1..=2 {
        kubectl.run("create configmap doomed");
        agree();
        informers[0].held(|| informers[1].held(|| {
            // More than the server keeps for watches, and than fits into the connection.
            let versions: String = (0..100).map(|version| {
                let data = json!({"version": version.to_string(), "bulk": "x".repeat(1_000_000)});
                json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "large"}, "data": data}).to_string()
            }).collect();
            kubectl.with_input("replace --validate=false -f -", &versions);
            kubectl.run("delete configmap doomed");
        }));
        agree();
        for informer in &informers {
            assert!(
                informer.output().matches("too old resource version").count() >= round,
                "no 410 was seen"
            );
        }
    }
    up.kill_and(|_| {});
    kubectl.run("delete configmap large");
    agree();
}
