//! A whole cluster on the embedded control plane: Kubernetes' controller manager and scheduler, and kwok's nodes.

use std::process::Command;

use crate::realkube::add_nodes;
use crate::{Bench, Process, Up};

/// `tombolo up` with the programs that make a cluster of it. Each has the permissions that it has on kube-apiserver.
#[derive(Debug)]
pub struct Cluster {
    programs: [Process; 3],
    pub up: Up,
}

impl Cluster {
    /// Starts one, and waits until its nodes are ready.
    ///
    /// # Panics
    /// When they do not become so.
    pub fn start(bench: &Bench, nodes: usize) -> Self {
        let up = Up::start(bench, &[]);
        let start = |name: &str, flags: &str| {
            let mut command = Command::new(bench.realkube.join("bin").join(name));
            command.current_dir(up.data()).args(flags.split_whitespace());
            Process::start(name, &mut command, up.folder.path())
        };
        std::fs::copy(
            bench.realkube.join("bin/kwok-stages.yaml"),
            up.folder.path().join("stages.yaml"),
        )
        .expect("kwok is built with its stages");
        // By default a leader exits when it has not renewed its lease for ten seconds, and here nobody starts it again.
        let programs = [
            start(
                "kube-controller-manager",
                "--kubeconfig=kube-controller-manager.kubeconfig --secure-port=0 --use-service-account-credentials
                 --service-account-private-key-file=pki/sa.key
                 --cluster-signing-cert-file=pki/ca.crt --cluster-signing-key-file=pki/ca.key
                 --controllers=*,bootstrapsigner,tokencleaner --kube-api-qps=200 --kube-api-burst=200
                 --leader-elect-lease-duration=150s --leader-elect-renew-deadline=120s",
            ),
            start(
                "kube-scheduler",
                "--kubeconfig=kube-scheduler.kubeconfig --secure-port=0
                 --leader-elect-lease-duration=150s --leader-elect-renew-deadline=120s",
            ),
            start(
                "kwok",
                "--kubeconfig=kubeconfig --config=../stages.yaml --manage-nodes-with-annotation-selector=kwok.x-k8s.io/node=fake
                 --node-lease-duration-seconds=40 --cidr=10.78.0.0/16 --node-ip=127.0.0.1",
            ),
        ];
        add_nodes(bench, &up.data().join("kubeconfig"), nodes);
        up.kubectl()
            .run("wait nodes --all --for=condition=Ready --timeout=2m");
        Self { programs, up }
    }

    /// The lines in which the programs tell that the server lacks something, denies them a permission or finds invalid what
    /// they write.
    pub fn refusals(&self) -> Vec<String> {
        const SIGNS: [&str; 5] = [
            "bookmark expired",
            "\\\" cannot ",
            "is invalid",
            "could not find the requested resource",
            "Internal error",
        ];
        let logs: String = self.programs.iter().map(Process::output).collect();
        let refusals = logs
            .lines()
            .filter(|line| SIGNS.iter().any(|sign| line.contains(sign)));
        refusals.map(str::to_owned).collect()
    }
}
