//! Runs the pinned kube-apiserver on loopback, to read its OpenAPI and discovery documents. The copies in Kubernetes'
//! Go module will not do: they lack the enums, and include API versions that are off by default.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Context as _;
use serde_json::Value;

use crate::{realkube, shell};

/// The name of the control plane, and of its state directory.
const NAME: &str = "codegen";

/// Selects aggregated discovery for `/api` and `/apis`, and plain JSON elsewhere.
const ACCEPT: &str =
    "Accept: application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

/// A running kube-apiserver and its etcd. Dropping it stops them and removes their state.
pub(super) struct ApiServer {
    directory: PathBuf,
    port: u16,
}

impl ApiServer {
    /// Starts the binaries that are in [`realkube::directory`].
    pub(super) fn start() -> anyhow::Result<Self> {
        let server = Self {
            directory: realkube::directory(),
            port: shell::free_ports()?,
        };
        // An interrupted run may have left one behind.
        server.control("down")?;
        server.control("up")?;
        Ok(server)
    }

    fn control(&self, verb: &str) -> anyhow::Result<String> {
        shell::output(
            Command::new("bash")
                .arg(shell::root().join("tests/realkube/control-plane.sh"))
                .args([verb, NAME, &self.port.to_string()])
                .arg(&self.directory)
                .envs([
                    ("PARTS", "api"),
                    ("PURGE", "1"),
                    ("ADVERTISE", ""),
                    ("API_FLAGS", ""),
                ]),
        )
    }

    pub(super) fn get(&self, path: &str) -> anyhow::Result<Value> {
        let options =
            "--silent --show-error --fail --noproxy * --cacert ca.crt --cert admin.crt --key admin.key";
        let body = shell::output(
            Command::new("curl")
                .current_dir(self.directory.join("cp").join(NAME).join("pki"))
                .args(options.split(' '))
                .args([
                    "--header",
                    ACCEPT,
                    &format!("https://127.0.0.1:{}{path}", self.port),
                ]),
        )?;
        serde_json::from_str(&body).with_context(|| format!("parsing {path}"))
    }
}

impl Drop for ApiServer {
    fn drop(&mut self) {
        if let Err(error) = self.control("down") {
            shell::complain(&format!("{error:#}"));
        }
    }
}
