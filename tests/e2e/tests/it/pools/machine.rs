//! A cloud as `kubeadm init` leaves it, with the pool controllers, for machines that a real kubeadm joins.

use std::process::Command;

use e2e::{ControlPlane, Machine, wait_for};
use serde_json::{Value, json};

use super::{LIMIT, Replica, Site, pool};
use crate::edge::kubelet::add_host_image;

/// SystemVerification depends on the host's kernel.
const PREFLIGHT: &str = "--ignore-preflight-errors SystemVerification";

const PARTS: &str = "api kcm scheduler";
const CONTROLLERS: &str = "--controllers=-nodelifecycle,*";

/// Like [`e2e::Site::enter`], for a test with machines.
pub(super) fn enter(test: &str, variables: &[(&str, &str)]) -> Option<e2e::Site> {
    Machine::is_supported()
        .then(|| e2e::Site::enter(test, variables))?
        .inspect(prepare)
}

/// Puts the files into the site's folder that its machines use.
pub(super) fn prepare(network: &e2e::Site) {
    add_host_image(network);
    let configuration = include_str!("../../../data/kubeadm.yaml");
    std::fs::write(network.folder.join("kubeadm.yaml"), configuration).unwrap();
    let mut strip = Command::new("strip");
    strip.arg(network.bench.binary.with_file_name("tombolo-node"));
    let stripped = strip.arg("-o").arg(network.folder.join("tombolo-node")).status();
    assert!(stripped.unwrap().success());
}

/// Boots a machine that has `tombolo-node`.
pub(super) fn boot(network: &e2e::Site, name: &str, index: u8) -> Machine {
    let machine = Machine::boot(network, name, index);
    machine.run("ln -s /mnt/site/tombolo-node /usr/local/bin; sync -f /");
    machine
}

pub(super) fn await_success(machine: &Machine, what: &str, script: &str) -> String {
    wait_for(what, LIMIT, || machine.try_run(script))
}

pub(super) struct Cloud {
    pools: Replica,
    pub(super) site: Site,
    name: String,
}

impl Cloud {
    pub(super) fn start(network: &e2e::Site, name: &str) -> Self {
        Self::on(network, name, ControlPlane::start(&network.bench, name, PARTS))
    }

    /// Uses the control plane that was started as `name`.
    pub(super) fn on(network: &e2e::Site, name: &str, plane: ControlPlane) -> Self {
        let site = Site::install(network.bench.clone(), plane);
        Self {
            pools: site.start("pools", &[CONTROLLERS]),
            site,
            name: name.to_owned(),
        }
    }

    /// Replaces the cluster CA at once, and restarts the control plane and the pool controllers.
    pub(super) fn change_ca(&mut self) {
        self.pools.process.stop(LIMIT).unwrap();
        self.site.plane.change_ca(PARTS);
        self.pools = self.site.start("pools", &[CONTROLLERS]);
    }

    /// Creates a pool whose nodes are autonomous for an hour.
    pub(super) fn add_pool(&self, name: &str, mut spec: Value) {
        spec["annotations"] = json!({"node.openyurt.io/autonomy-duration": "1h"});
        self.site.apply(&pool("v1beta2", name, spec));
    }

    /// Runs the DaemonSet kube-proxy of `edge-site.yaml`.
    pub(super) fn add_kube_proxy(&self) {
        let objects = include_str!("../../../data/edge-site.yaml").replace("PROGRAMS", "/mnt/bin");
        let mut list = codec::yaml::parse_one(&objects).unwrap();
        let items = list["items"].as_array_mut().unwrap();
        items.retain(|it| it["metadata"]["name"] == "kube-proxy");
        self.site.apply(&list);
    }

    /// Returns the folder of the control plane, as machines see it.
    pub(super) fn folder(&self) -> String {
        format!("/mnt/site/cp/{}", self.name)
    }

    /// Prepares the cluster as `kubeadm init` does, and returns the arguments of the `kubeadm join` that it prints.
    pub(super) fn join_arguments(&self, machine: &Machine) -> String {
        let command = machine.run(&format!(
            "admin=--kubeconfig={}/admin.kubeconfig
            for phase in bootstrap-token 'upload-config all'; do
              kubeadm init phase $phase $admin --config /mnt/site/kubeadm.yaml >&2
            done
            kubeadm token create $admin --print-join-command",
            self.folder()
        ));
        // kubeadm would wait 5 seconds for the signature.
        let id = &command.split_once("--token ").unwrap().1[..6];
        self.site
            .await_object("-n kube-public configmap cluster-info", |it| {
                it["data"][format!("jws-kubeconfig-{id}")].is_string()
            });
        let words = command.split_whitespace().skip(2).map(|it| format!("'{it}' "));
        words.collect::<String>() + PREFLIGHT
    }

    /// Returns the command that makes the machine an edge node of a pool.
    pub(super) fn join_command(&self, machine: &Machine, pool: &str) -> String {
        let arguments = self.join_arguments(machine);
        format!("tombolo-node join --edge {arguments} --nodepool-name {pool}")
    }

    /// Makes the machine an ordinary node.
    pub(super) fn kubeadm_join(&self, machine: &Machine) {
        let arguments = self.join_arguments(machine);
        machine.run(&format!("systemctl enable kubelet; kubeadm join {arguments}"));
        self.site.await_object(&format!("node {}", machine.name), |it| {
            super::nodes::condition(it, "Ready")["status"] == "True"
        });
    }
}
