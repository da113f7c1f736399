//! Upgrades of the proxy, interrupted at every step. A program's text says how the proxy behaves.

use std::fs;
use std::io::{self, Write};
use std::process::Command;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;

use crate::machine::{Machine, listen};

const PROGRAM: &str = "usr/local/bin/tombolo-edge";
const UNIT: &str = "etc/systemd/system/tombolo-edge.service";
const STATE: &str = "var/lib/tombolo-edge-rollback";
const PROBING: &str = "Waiting until the new proxy";

/// Calls a function with each line of progress. If that returns true, the upgrade dies there.
struct Progress<F>(F);

impl<F: FnMut(&str) -> bool> Write for Progress<F> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if line != b"\n" && self.0(str::from_utf8(line).unwrap()) {
            std::panic::resume_unwind(Box::new(()));
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct EdgeNode {
    machine: Machine,
    port_flag: String,
}

impl EdgeNode {
    async fn start() -> Self {
        let machine = Machine::start().await;
        let [running, offline] = ["running", "offline"].map(|name| machine.path_outside_root(name));
        let proxy = hyper::service::service_fn(move |_| {
            let fails = offline.exists() || fs::read_to_string(&running).unwrap().contains("# disconnected");
            let response = hyper::Response::builder().status(if fails { 503 } else { 200 });
            std::future::ready(response.body(r#"{"message":"no route"}"#.to_owned()))
        });
        let port =
            listen(move |stream| http1::Builder::new().serve_connection(TokioIo::new(stream), proxy.clone()))
                .await;
        machine.script("systemctl", include_str!("systemd.sh"));
        machine.write("etc/systemd/system/multi-user.target.wants/other.service", "");
        Self {
            machine,
            port_flag: format!("--proxy-port={port}"),
        }
    }

    /// Converts the node with the old program, and prepares the new one.
    async fn reset(&self, new_program: &str) {
        self.machine.fail_systemctl_call(0);
        self.machine.script("program", "# old");
        self.machine
            .join("site", &[&self.port_flag, "--edge-arg=--a=secret"])
            .await
            .unwrap();
        self.machine.write("etc/kubernetes/cache/pods", "mirrored");
        self.machine.script("program", new_program);
        self.machine.take_calls();
        for name in ["elapsed", "count", "kill"] {
            drop(fs::remove_file(self.machine.path_outside_root(name)));
        }
    }

    fn set(&self, name: &str, text: &str) {
        fs::write(self.machine.path_outside_root(name), text).unwrap();
    }

    async fn upgrade(&self, on_line: impl FnMut(&str) -> bool + Send + 'static) -> Result<(), String> {
        let args = node_convert::HostArgs {
            shell: node_convert::ProxyVariables::default(),
            edge: true,
            node_name: None,
            root: Some(self.machine.root()),
            chroot: None,
            systemctl: Some(self.machine.path_outside_root("systemctl")),
            crictl: None,
            keep_containers: false,
            keep_labels: true,
            timeout: Duration::ZERO,
        };
        let program = self.machine.path_outside_root("program");
        let task =
            tokio::spawn(async move { node_convert::upgrade(&args, &program, &mut Progress(on_line)).await });
        task.await
            .map_err(|_| "killed")?
            .map_err(|error| error.to_string())
    }

    /// Waits until no rollback is due, and checks the installed and the running program.
    async fn assert_runs(&self, expected: &str, case: &str) {
        let state = self.machine.root().join(STATE);
        until(|| !state.join("unconfirmed").exists() && !state.join("restoring").exists()).await;
        for program in [self.machine.read(PROGRAM), self.machine.read("../running")] {
            assert_eq!(program.lines().last(), Some(expected), "{case}");
        }
    }
}

async fn until(condition: impl Fn() -> bool) {
    let mut polls = tokio::time::interval(Duration::from_millis(5));
    let wait = async {
        while !condition() {
            polls.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), wait).await.unwrap();
}

#[tokio::test]
async fn an_upgrade_changes_only_the_program_and_keeps_the_previous_one() {
    let node = EdgeNode::start().await;
    let (machine, program) = (&node.machine, node.machine.root().join(PROGRAM));
    node.reset("# new").await;
    let mut expected = machine.file_tree();
    expected.insert(program.with_extension("previous"), expected[&program].clone());
    expected.get_mut(&program).unwrap().1 = machine.read("../program");
    for restarts in [1, 0] {
        node.upgrade(|_| false).await.unwrap();
        node.assert_runs("# new", "").await;
        assert_eq!(machine.file_tree(), expected);
        let mut calls = machine.take_calls();
        calls.retain(|call| !call.contains("rollback") && call != "daemon-reload");
        assert_eq!(calls, vec!["restart tombolo-edge.service"; restarts]);
    }
}

#[tokio::test]
async fn an_upgrade_that_dies_at_any_step_is_rolled_back_and_can_be_repeated() {
    const STEPS: usize = 8;
    let node = EdgeNode::start().await;
    let unconverted = node.machine.file_tree();
    for (sequel, stride) in [("timeout", 1), ("power-cut", 1), ("retry", 2), ("leave", 3)] {
        for step in (1..=STEPS).rev().step_by(stride) {
            node.reset("# new").await;
            let (case, mut lines) = (format!("{sequel} after step {step}"), 1..);
            assert_eq!(
                node.upgrade(move |_| lines.next() == Some(step))
                    .await
                    .unwrap_err(),
                "killed"
            );
            match sequel {
                "timeout" => node.set("elapsed", ""),
                "retry" => node.upgrade(|_| false).await.unwrap(),
                "leave" => {
                    node.machine.leave(&[]).await.unwrap();
                    assert_eq!(node.machine.file_tree(), unconverted, "{case}");
                    continue;
                }
                _ => assert!(
                    Command::new(node.machine.path_outside_root("systemctl"))
                        .arg(sequel)
                        .status()
                        .unwrap()
                        .success()
                ),
            }
            // The last step comes after the confirmation.
            node.assert_runs(
                if sequel == "retry" || step == STEPS {
                    "# new"
                } else {
                    "# old"
                },
                &case,
            )
            .await;
        }
    }
}

#[tokio::test]
async fn a_rollback_that_dies_after_any_command_is_completed() {
    let node = EdgeNode::start().await;
    for command in 1..=7 {
        node.reset("# disconnected").await;
        node.set("kill", &command.to_string());
        // After its first command, the script starts again without waiting. The stand-in cannot order two restarts.
        let last_step = if command == 1 { "Replacing" } else { PROBING };
        node.upgrade(move |line| line.starts_with(last_step))
            .await
            .unwrap_err();
        node.set("elapsed", "");
        node.assert_runs("# old", &format!("command {command}")).await;
        until(|| !node.machine.path_outside_root("pid").exists()).await;
        assert!(node.machine.read("../count").len() >= command);
    }
}

#[tokio::test]
async fn a_stalled_upgrade_cannot_overtake_its_rollback() {
    let node = EdgeNode::start().await;
    for step in ["Replacing", "Restarting", PROBING, "Confirming"] {
        node.reset("# new").await;
        let directory = node.machine.path_outside_root("");
        let stall = move |line: &str| {
            if line.starts_with(step) {
                let script = ": >elapsed; while [ -e pid ]; do sleep 0.01; done";
                Command::new("sh")
                    .args(["-c", script])
                    .current_dir(&directory)
                    .status()
                    .unwrap();
            }
            false
        };
        node.upgrade(stall).await.unwrap_err();
        node.assert_runs("# old", step).await;
    }
}

#[tokio::test]
async fn a_failure_of_systemctl_leaves_the_old_proxy() {
    let node = EdgeNode::start().await;
    for call in [1, 2, 4] {
        node.reset("# new").await;
        node.machine.fail_systemctl_call(call);
        assert!(node.upgrade(|_| false).await.unwrap_err().contains("injected"));
        node.assert_runs("# old", &format!("call {call}")).await;
    }
}

#[tokio::test]
async fn a_proxy_that_cannot_connect_fails_only_if_the_previous_one_can() {
    let node = EdgeNode::start().await;
    for (program, expected) in [("# disconnected", "# old"), ("# new", "# new")] {
        node.reset(program).await;
        let [elapsed, offline] = ["elapsed", "offline"].map(|name| node.machine.path_outside_root(name));
        let mut is_first_attempt = true;
        let on_line = move |line: &str| {
            if line.starts_with(PROBING) && std::mem::take(&mut is_first_attempt) {
                fs::write(&elapsed, "").unwrap();
                if program == "# new" {
                    fs::write(&offline, "").unwrap();
                }
            } else if line.starts_with("Waiting until the current") && !is_first_attempt {
                fs::remove_file(&elapsed).and(fs::remove_file(&offline)).unwrap();
            }
            false
        };
        let error = node.upgrade(on_line).await.err().unwrap_or_default();
        assert_eq!(error.contains("was rolled back"), expected == "# old", "{error}");
        node.assert_runs(expected, program).await;
    }
}

#[tokio::test]
async fn an_unconverted_node_and_a_program_that_refuses_its_flags_change_nothing() {
    let node = EdgeNode::start().await;
    assert!(
        node.upgrade(|_| false)
            .await
            .unwrap_err()
            .contains("to skip this node")
    );
    node.reset("case $* in *--a=*) echo 'unknown --a' >&2; exit 2; esac")
        .await;
    let before = node.machine.file_tree();
    let error = node.upgrade(|_| false).await.unwrap_err();
    assert!(
        error.contains("unknown --a") && !error.contains("secret"),
        "{error}"
    );
    assert_eq!(
        (node.machine.file_tree(), node.machine.take_calls()),
        (before, Vec::new())
    );
}

#[tokio::test]
async fn joining_again_keeps_each_flag_or_reports_its_change() {
    let machine = Machine::start().await;
    let first = [
        "--edge-arg=--a=b $c",
        "--edge-arg=--v",
        "--edge-arg=2",
        "--edge-arg=--root-dir=/r",
    ];
    for (flags, expected) in [
        (&[][..], ""),
        (&["--namespace=edge"], "--namespace changes"),
        (
            &["--edge-arg=--a=1"],
            "--a changes, --v is removed, --root-dir changes",
        ),
        (
            &["--edge-arg="],
            "--a is removed, --v is removed, --root-dir changes",
        ),
    ] {
        machine.join("site", &first).await.unwrap();
        let before = machine.read(UNIT);
        let output = machine.join("site", flags).await.unwrap();
        let changes = output
            .lines()
            .filter_map(|line| line.strip_prefix("The proxy's flag "));
        assert_eq!(Vec::from_iter(changes).join(", "), expected);
        assert_eq!(machine.read(UNIT) == before, expected.is_empty());
    }
}
