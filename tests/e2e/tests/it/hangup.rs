//! A conversion whose terminal goes away.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use e2e::{Bench, Up, contains, free_ports};
use rustix::process::{Pid, Signal, kill_process};

#[test]
fn a_hangup_undoes_a_conversion_unless_it_runs_under_nohup() {
    let Some(bench) = Bench::find() else { return };
    let up = Up::start(&bench, &["--without", "console,search"]);
    up.kubectl().with_input(
        "create -f -",
        "{apiVersion: v1, kind: Node, metadata: {name: box}}",
    );
    let root = up.folder.path().join("root");
    for directory in ["etc/kubernetes", "var/lib/kubelet"] {
        std::fs::create_dir_all(root.join(directory)).unwrap();
    }
    std::fs::copy(
        up.data().join("kubeconfig"),
        root.join("etc/kubernetes/kubelet.conf"),
    )
    .unwrap();
    std::fs::write(
        root.join("var/lib/kubelet/kubeadm-flags.env"),
        "KUBELET_KUBEADM_ARGS=\n",
    )
    .unwrap();
    // No proxy starts, so only a signal or the timeout ends the wait for it.
    for (signal_setting, timeout, error) in [
        ("--default-signal=HUP", "5m", "interrupted"),
        ("--ignore-signal=HUP", "3s", "is not healthy"),
    ] {
        let line = format!(
            "join --edge --nodepool-name=site --node-name=box --keep-labels --systemctl=true --timeout={timeout} --serve-port={} --root",
            free_ports()
        );
        let mut command = Command::new("env");
        command
            .arg(signal_setting)
            .arg(&bench.binary)
            .args(line.split(' '))
            .arg(&root);
        let mut join = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // The pipe is closed afterwards, so the command's further writes fail.
        assert!(
            BufReader::new(join.stdout.take().unwrap())
                .lines()
                .any(|line| line.unwrap().starts_with("Started"))
        );
        kill_process(Pid::from_child(&join), Signal::HUP).unwrap();
        let output = join.wait_with_output().unwrap();
        contains(&String::from_utf8_lossy(&output.stderr), &[error]);
        for file in [
            "etc/systemd/system/tombolo-edge.service",
            "usr/local/bin/tombolo-edge",
        ] {
            assert!(!root.join(file).exists(), "{file} remains");
        }
    }
}
