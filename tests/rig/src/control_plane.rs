//! Real control planes, through the scripts in `tests/realkube`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;

use crate::{free_ports, output, say};

/// The directory with the scripts that start real servers.
pub fn kit_scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("realkube")
}

/// A running etcd and kube-apiserver, with the other `PARTS` of `control-plane.sh`. Dropping it stops them and removes their data.
#[derive(Debug)]
pub struct ControlPlane {
    pub name: String,
    /// The port of kube-apiserver.
    pub port: u16,
    directory: PathBuf,
    variables: Vec<(String, String)>,
}

impl ControlPlane {
    /// Starts the programs in `DIRECTORY/bin` with fresh data and with variables of `control-plane.sh`.
    /// It first stops what an interrupted run has left under `name`, so no two may have the same.
    pub fn start(directory: &Path, name: &str, variables: &[(&str, &str)]) -> anyhow::Result<Self> {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let plane = Self {
            name: name.to_owned(),
            port: free_ports(),
            directory: directory.to_owned(),
            variables: variables.iter().map(owned).collect(),
        };
        plane.control("down", &[])?;
        plane.control("up", &[])?;
        Ok(plane)
    }

    /// Runs a verb of `control-plane.sh`. `variables` override those of the start.
    pub fn control(&self, verb: &str, variables: &[(&str, &str)]) -> anyhow::Result<()> {
        let mut command = Command::new(kit_scripts().join("control-plane.sh"));
        command
            .args([verb, &self.name, &self.port.to_string()])
            .arg(&self.directory)
            .env("PURGE", "1")
            .envs(self.variables.clone())
            .envs(variables.iter().copied());
        output(&mut command, "").context("control-plane.sh")?;
        Ok(())
    }

    /// A file of its state, such as `pki/ca.crt` or `api.pid`.
    pub fn path(&self, file: &str) -> PathBuf {
        self.directory.join("cp").join(&self.name).join(file)
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.path("admin.kubeconfig")
    }
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        if let Err(error) = self.control("down", &[]) {
            say(&format!("cannot stop {}: {error:#}", self.name));
        }
    }
}

/// Adds nodes for kwok to any cluster. `cache` is the cache directory of `kubectl`.
pub fn add_nodes(kubectl: &Path, cache: &Path, kubeconfig: &Path, count: usize) -> anyhow::Result<()> {
    let mut command = Command::new(kit_scripts().join("fake-nodes.sh"));
    command
        .arg(count.to_string())
        .args([kubeconfig, kubectl])
        .env("KUBECACHEDIR", cache);
    output(&mut command, "").context("fake-nodes.sh")?;
    Ok(())
}
