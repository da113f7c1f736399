//! Fixtures of the end-to-end tests: the built binary, real control planes and kubectl, as processes.
//!
//! Two variables say where things are: `TOMBOLO_BINARY` (the program under test) and `TOMBOLO_REALKUBE` (a folder
//! whose `bin/` holds the Kubernetes binaries, see `tests/realkube`). Without them the tests skip.
//! `cargo xtask test` sets both.

mod browser;
pub mod cli;
mod cluster;
mod fleet;
pub mod helm;
mod joined;
mod kubectl;
mod machine;
mod node;
mod realkube;
mod suite;
mod templates;
mod up;
pub mod vault;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

pub use browser::{Browser, ENTER};
pub use cluster::Cluster;
pub use fleet::{Fleet, Make, Part, Settings};
pub use joined::{agent_in, joined_agent};
pub use kubectl::{Kubectl, Running};
pub use machine::Machine;
pub use node::{IMAGE, RealNode, Site};
pub use realkube::ControlPlane;
pub use rig::{Process, free_ports, wait_for};
pub use suite::{Ours, Suite, deployment};
pub use templates::{Templates, plain_http};
pub use up::Up;

/// Where the things under test are.
#[derive(Debug, Clone)]
pub struct Bench {
    /// The program under test.
    pub binary: PathBuf,
    /// The folder with `bin/` and the state of real control planes.
    pub realkube: PathBuf,
    /// kubectl caches discovery by address, and an earlier run may have had another server there.
    kubectl_cache: Arc<tempfile::TempDir>,
}

impl Bench {
    /// Finds both, or says why the test is skipped.
    pub fn find() -> Option<Self> {
        let variable = |name: &str| std::env::var_os(name).map(PathBuf::from);
        let Some((binary, realkube)) = variable("TOMBOLO_BINARY").zip(variable("TOMBOLO_REALKUBE")) else {
            testkit::skip("run it with `cargo xtask test`, which builds what it needs");
            return None;
        };
        Some(Self {
            realkube,
            ..Self::without_kubernetes(binary)
        })
    }

    /// For tests that start only the program under test.
    ///
    /// # Panics
    /// When no temporary folder can be created.
    pub fn without_kubernetes(binary: impl Into<PathBuf>) -> Self {
        let kubectl_cache = Arc::new(tempfile::tempdir().expect("a temporary folder"));
        Self {
            binary: binary.into(),
            realkube: kubectl_cache.path().to_owned(),
            kubectl_cache,
        }
    }

    pub fn kubectl(&self, kubeconfig: impl Into<PathBuf>) -> Kubectl {
        Kubectl::new(
            self.realkube.join("bin/kubectl"),
            kubeconfig.into(),
            self.kubectl_cache(),
        )
    }

    /// kubectl without arguments, for a test that needs its exit code, streams or environment.
    pub fn kubectl_command(&self) -> Command {
        let mut command = Command::new(self.realkube.join("bin/kubectl"));
        command.env("KUBECACHEDIR", self.kubectl_cache());
        command
    }

    /// This test's value for `KUBECACHEDIR`.
    pub fn kubectl_cache(&self) -> &Path {
        self.kubectl_cache.path()
    }
}

/// Checks that a text has some words in it.
///
/// # Panics
/// When one is missing, with the text.
pub fn contains(text: &str, wanted: &[&str]) {
    for word in wanted {
        assert!(text.contains(word), "{word:?} is missing in:\n{text}");
    }
}

/// The program under test with a command line.
pub fn tombolo(bench: &Bench, line: &[&str]) -> Command {
    let mut command = Command::new(&bench.binary);
    command.args(line).env("KUBECACHEDIR", bench.kubectl_cache());
    command
}
