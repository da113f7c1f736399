//! Real control planes, through the scripts in `tests/realkube`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Bench, Kubectl, free_ports};

/// A running control plane: etcd, kube-apiserver and what else was asked for. Dropping it ends it and its data.
#[derive(Debug)]
pub struct ControlPlane {
    bench: Bench,
    name: String,
    port: u16,
    flags: String,
}

pub(crate) fn scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("tests/e2e lies in tests")
        .join("realkube")
}

/// Adds nodes for kwok to any cluster.
pub(crate) fn add_nodes(bench: &Bench, kubeconfig: &Path, count: usize) {
    let status = Command::new("bash")
        .arg(scripts().join("fake-nodes.sh"))
        .arg(count.to_string())
        .arg(kubeconfig)
        .arg(bench.realkube.join("bin/kubectl"))
        .env("KUBECACHEDIR", bench.kubectl_cache())
        .status()
        .expect("bash starts");
    assert!(status.success(), "fake-nodes.sh failed");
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
        let plane = Self {
            bench: bench.clone(),
            name: name.to_owned(),
            port: free_ports(),
            flags: flags.to_owned(),
        };
        plane.script("down", parts);
        plane.script("up", parts);
        plane
    }

    /// Stops it, lets `change` work on etcd's data directory, and starts etcd and kube-apiserver again.
    ///
    /// # Panics
    /// When it does not become ready.
    pub fn restart(&self, change: impl FnOnce(&Path)) {
        self.run_script("down", "api", "");
        change(&self.kubeconfig().with_file_name("etcd"));
        self.script("up", "api");
    }

    /// Restarts it with the same data, and with a new cluster CA and new certificates.
    ///
    /// # Panics
    /// When it does not become ready.
    pub fn change_ca(&self, parts: &str) {
        self.script("change-ca", parts);
    }

    /// Destroys it, and starts another at the same address, with new keys and no data.
    ///
    /// # Panics
    /// When it does not become ready.
    pub fn replace(&self, parts: &str) {
        self.script("down", parts);
        self.script("up", parts);
    }

    fn script(&self, verb: &str, parts: &str) {
        self.run_script(verb, parts, "1");
    }

    fn run_script(&self, verb: &str, parts: &str, purge: &str) {
        let status = Command::new("bash")
            .arg(scripts().join("control-plane.sh"))
            .args([verb, &self.name, &self.port.to_string()])
            .arg(&self.bench.realkube)
            .env("PARTS", parts)
            .env("PURGE", purge)
            // Aggregated APIs are reached by the Service's name: the hub under test runs outside the cluster, behind a
            // Service of type ExternalName, which endpoint routing refuses.
            .env(
                "API_FLAGS",
                format!("--enable-aggregator-routing=false {}", self.flags),
            )
            .status()
            .expect("bash starts");
        assert!(status.success(), "control-plane.sh {verb} {} failed", self.name);
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.bench
            .realkube
            .join("cp")
            .join(&self.name)
            .join("admin.kubeconfig")
    }

    pub fn kubectl(&self) -> Kubectl {
        self.bench.kubectl(self.kubeconfig())
    }

    pub fn url(&self) -> String {
        let host = std::env::var("ADVERTISE").unwrap_or_else(|_| "127.0.0.1".to_owned());
        let host = host.parse().expect("ADVERTISE is an IP address");
        format!("https://{}", SocketAddr::new(host, self.port))
    }

    /// Its CA certificate, as PEM.
    pub fn ca(&self) -> PathBuf {
        self.bench.realkube.join("cp").join(&self.name).join("pki/ca.crt")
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
        let path = folder.join(format!("{}-{account}.kubeconfig", self.name));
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

impl Drop for ControlPlane {
    fn drop(&mut self) {
        self.script("down", "");
    }
}
