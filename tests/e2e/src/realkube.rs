//! Real control planes, with kubectl and with panics instead of errors.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::{Bench, Kubectl};

/// A running control plane: etcd, kube-apiserver and what else was asked for. Dropping it ends it and its data.
#[derive(Debug)]
pub struct ControlPlane {
    bench: Bench,
    plane: rig::ControlPlane,
}

/// Adds nodes for kwok to any cluster.
pub(crate) fn add_nodes(bench: &Bench, kubeconfig: &Path, count: usize) {
    let kubectl = bench.realkube.join("bin/kubectl");
    rig::add_nodes(&kubectl, bench.kubectl_cache(), kubeconfig, count).expect("the nodes are added");
}

impl ControlPlane {
    /// Starts one with fresh data. `parts` besides etcd: `api kcm scheduler kwok`. No two tests may use one `name`:
    /// what an interrupted run left under it is stopped first.
    ///
    /// # Panics
    /// When it does not become ready.
    pub fn start(bench: &Bench, name: &str, parts: &str) -> Self {
        Self::start_with(bench, name, parts, "")
    }

    /// The same with further flags of kube-apiserver.
    ///
    /// # Panics
    /// When it does not become ready.
    pub fn start_with(bench: &Bench, name: &str, parts: &str, flags: &str) -> Self {
        // Aggregated APIs are reached by the Service's name: the hub under test runs outside the cluster, behind a
        // Service of type ExternalName, which endpoint routing refuses.
        let flags = format!("--enable-aggregator-routing=false {flags}");
        let plane = rig::ControlPlane::start(
            &bench.realkube,
            name,
            &[("PARTS", parts), ("API_FLAGS", flags.as_str())],
        );
        Self {
            bench: bench.clone(),
            plane: plane.expect("the control plane starts"),
        }
    }

    /// Stops it, lets `change` work on etcd's data directory, and starts etcd and kube-apiserver again.
    ///
    /// # Panics
    /// When it does not become ready.
    pub fn restart(&self, change: impl FnOnce(&Path)) {
        self.control("down", ("PURGE", ""));
        change(&self.plane.path("etcd"));
        self.control("up", ("PARTS", "api"));
    }

    /// Restarts it with the same data, and with a new cluster CA and new certificates.
    ///
    /// # Panics
    /// When it does not become ready.
    pub fn change_ca(&self, parts: &str) {
        self.control("change-ca", ("PARTS", parts));
    }

    /// Destroys it, and starts another at the same address, with new keys and no data.
    ///
    /// # Panics
    /// When it does not become ready.
    pub fn replace(&self, parts: &str) {
        self.control("down", ("PURGE", "1"));
        self.control("up", ("PARTS", parts));
    }

    fn control(&self, verb: &str, variable: (&str, &str)) {
        self.plane
            .control(verb, &[variable])
            .expect("the script succeeds");
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.plane.kubeconfig()
    }

    pub fn kubectl(&self) -> Kubectl {
        self.bench.kubectl(self.kubeconfig())
    }

    pub fn url(&self) -> String {
        let host = std::env::var("ADVERTISE").unwrap_or_else(|_| "127.0.0.1".to_owned());
        let host = host.parse().expect("ADVERTISE is an IP address");
        format!("https://{}", SocketAddr::new(host, self.plane.port))
    }

    /// Its CA certificate, as PEM.
    pub fn ca(&self) -> PathBuf {
        self.plane.path("pki/ca.crt")
    }

    /// Adds ready nodes that kwok runs.
    ///
    /// # Panics
    /// When that fails.
    pub fn add_nodes(&self, count: usize) {
        add_nodes(&self.bench, &self.kubeconfig(), count);
    }

    /// Writes a kubeconfig that acts as a service account of this cluster, by a token that lasts an hour.
    ///
    /// # Panics
    /// When no token can be had.
    pub fn service_account_kubeconfig(&self, namespace: &str, account: &str, folder: &Path) -> PathBuf {
        let token = self
            .kubectl()
            .run(&format!("-n {namespace} create token {account} --duration=1h"));
        let path = folder.join(format!("{}-{account}.kubeconfig", self.plane.name));
        let text = format!(
            "apiVersion: v1\nkind: Config\nclusters: [{{name: c, cluster: {{server: \"{}\", \
             certificate-authority: \"{}\"}}}}]\nusers: [{{name: u, user: {{token: \"{}\"}}}}]\n\
             contexts: [{{name: c, context: {{cluster: c, user: u}}}}]\ncurrent-context: c\n",
            self.url(),
            self.ca().display(),
            token.trim(),
        );
        std::fs::write(&path, text).expect("a kubeconfig can be written");
        path
    }
}
