//! Runs the pinned kube-apiserver on loopback, to read its OpenAPI and discovery documents. The copies in Kubernetes'
//! Go module will not do: they lack the enums, and include API versions that are off by default.

use std::process::Command;

use anyhow::Context as _;
use rig::ControlPlane;
use serde_json::Value;

use crate::{realkube, shell};

/// Selects aggregated discovery for `/api` and `/apis`, and plain JSON elsewhere.
const ACCEPT: &str =
    "Accept: application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

/// A running kube-apiserver and its etcd. Dropping it stops them and removes their state.
pub(super) struct ApiServer {
    plane: ControlPlane,
}

impl ApiServer {
    /// Starts the binaries that are in [`realkube::directory`].
    pub(super) fn start() -> anyhow::Result<Self> {
        let variables = [("PARTS", "api"), ("ADVERTISE", ""), ("API_FLAGS", "")];
        let plane = ControlPlane::start(&realkube::directory(), "codegen", &variables)?;
        Ok(Self { plane })
    }

    pub(super) fn get(&self, path: &str) -> anyhow::Result<Value> {
        let options =
            "--silent --show-error --fail --noproxy * --cacert ca.crt --cert admin.crt --key admin.key";
        let body = shell::output(
            Command::new("curl")
                .current_dir(self.plane.path("pki"))
                .args(options.split(' '))
                .args([
                    "--header",
                    ACCEPT,
                    &format!("https://127.0.0.1:{}{path}", self.plane.port),
                ]),
        )?;
        serde_json::from_str(&body).with_context(|| format!("parsing {path}"))
    }
}
