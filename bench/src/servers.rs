//! The three servers under load, and the processes that they consist of.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use http::Method;
use rig::ControlPlane;
pub(crate) use rig::Process;
pub(crate) use rig::process::processor_seconds;
use rig::process::{children_seconds, memory_kib};

use crate::client::Target;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Null,
    Tombolo,
    Kubernetes,
}

impl Kind {
    pub(crate) const ALL: [Self; 3] = [Self::Null, Self::Tombolo, Self::Kubernetes];

    pub(crate) fn parse(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|kind| format!("{kind:?}").eq_ignore_ascii_case(name))
    }
}

pub(crate) struct Server {
    pub(crate) kind: Kind,
    pub(crate) target: Target,
    pub(crate) kubeconfig: PathBuf,
    /// From the start of the (first) process to the first successful answer of `/readyz`.
    pub(crate) start_to_ready: Duration,
    processes: Vec<Process>,
    kubernetes: Option<ControlPlane>,
}

const KUBERNETES: [(&str, &str); 4] = [
    ("PARTS", "api"),
    ("FSYNC", "1"),
    ("KCM_FLAGS", "--kube-api-qps=1000 --kube-api-burst=1000"),
    // With routing, an APIService cannot use an ExternalName Service.
    ("API_FLAGS", "--enable-aggregator-routing=false"),
];
/// Where a process says what it says, in the folder given at its start.
pub(crate) const LOG: &str = "servers.log";

/// The program under test: `TOMBOLO_BINARY`, or else the one in the same folder as this one.
pub(crate) fn tombolo() -> anyhow::Result<PathBuf> {
    match std::env::var_os("TOMBOLO_BINARY") {
        Some(program) => Ok(std::path::absolute(program)?),
        None => Ok(std::env::current_exe()?.with_file_name("tombolo")),
    }
}

/// The program for small machines, from the same folder.
pub(crate) fn tombolo_node() -> anyhow::Result<PathBuf> {
    Ok(tombolo()?.with_file_name("tombolo-node"))
}

/// Starts a process that appends its output to [`LOG`] in the folder.
pub(crate) fn start(command: &mut Command, folder: &Path) -> anyhow::Result<Process> {
    // A benchmark puts the programs that the hub runs there.
    let own = command.get_envs().find(|(name, _)| *name == "PATH");
    let path = own.and_then(|(_, path)| path.map(ToOwned::to_owned));
    let path = path.or_else(|| std::env::var_os("PATH")).unwrap_or_default();
    let paths = std::iter::once(folder.join("bin")).chain(std::env::split_paths(&path));
    command.env("PATH", std::env::join_paths(paths)?);
    Process::spawn(command, &folder.join(LOG))
}

impl Server {
    pub(crate) async fn start(kind: Kind, realkube: &Path, scratch: &Path) -> anyhow::Result<Self> {
        let began = Instant::now();
        let mut kubernetes = None;
        let (processes, kubeconfig) = match kind {
            Kind::Null => {
                let mut command = Command::new(std::env::current_exe()?);
                command.arg("null-server").arg(scratch.join("null"));
                (
                    vec![start(&mut command, scratch)?],
                    scratch.join("null/kubeconfig"),
                )
            }
            Kind::Tombolo => start_up(scratch, &[])?,
            Kind::Kubernetes => {
                let plane = kubernetes.insert(ControlPlane::start(realkube, "bench", &KUBERNETES)?);
                (Vec::new(), plane.kubeconfig())
            }
        };
        Self::ready(kind, began, processes, kubeconfig, kubernetes).await
    }

    /// An embedded parent without controllers, in the folder that it had the last time.
    pub(crate) async fn up(scratch: &Path, up: Up) -> anyhow::Result<Self> {
        let without = match up {
            Up::WithScheduler => "controllers",
            Up::Fleet => "search,pools",
            Up::WithoutScheduler => "scheduler,controllers",
        };
        Self::up_with(scratch, &["--without", without]).await
    }

    pub(crate) async fn up_with(scratch: &Path, flags: &[&str]) -> anyhow::Result<Self> {
        let start = Instant::now();
        let (processes, kubeconfig) = start_up(scratch, flags)?;
        Self::ready(Kind::Tombolo, start, processes, kubeconfig, None).await
    }

    async fn ready(
        kind: Kind,
        start: Instant,
        processes: Vec<Process>,
        kubeconfig: PathBuf,
        kubernetes: Option<ControlPlane>,
    ) -> anyhow::Result<Self> {
        let target = wait_until_ready(&kubeconfig)
            .await
            .with_context(|| format!("{kind:?}"))?;
        Ok(Self {
            kind,
            target,
            kubeconfig,
            start_to_ready: start.elapsed(),
            processes,
            kubernetes,
        })
    }

    fn kubernetes(&self) -> anyhow::Result<&ControlPlane> {
        self.kubernetes.as_ref().context("the server is not Kubernetes")
    }

    /// Adds kube-controller-manager to Kubernetes. No figure includes it.
    pub(crate) fn start_controller_manager(&self) -> anyhow::Result<()> {
        self.kubernetes()?.control("up", &[("PARTS", "api kcm")])
    }

    /// Returns the process ID of a part of Kubernetes: `etcd` or `api`.
    pub(crate) fn pid(&self, part: &str) -> anyhow::Result<u32> {
        let path = self.kubernetes()?.path(&format!("{part}.pid"));
        Ok(std::fs::read_to_string(path)?.trim().parse()?)
    }

    /// A figure of each of its processes, added up.
    fn sum(&self, figure: impl Fn(u32) -> anyhow::Result<f64>) -> anyhow::Result<f64> {
        let mut pids: Vec<u32> = self.processes.iter().map(Process::id).collect();
        if self.kind == Kind::Kubernetes {
            pids.extend([self.pid("etcd")?, self.pid("api")?]);
        }
        pids.into_iter().map(figure).sum()
    }

    /// How long processors worked for its processes.
    pub(crate) fn processor_seconds(&self) -> anyhow::Result<f64> {
        self.sum(processor_seconds)
    }

    /// Includes the programs that the server has run.
    pub(crate) fn processor_seconds_with_children(&self) -> anyhow::Result<f64> {
        Ok(self.processor_seconds()? + self.sum(children_seconds)?)
    }

    /// Resident memory of its processes.
    pub(crate) fn resident_mib(&self) -> anyhow::Result<f64> {
        Ok(self.sum(|pid| memory_kib(pid, "VmRSS"))? / 1_024.0)
    }
}

/// Which roles an embedded parent runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Up {
    WithScheduler,
    WithoutScheduler,
    /// The scheduler and the controllers.
    Fleet,
}

/// Starts `up` in a folder of its own.
fn start_up(scratch: &Path, more: &[&str]) -> anyhow::Result<(Vec<Process>, PathBuf)> {
    let data = scratch.join("tombolo");
    let mut command = Command::new(tombolo()?);
    command
        .args(["up", "--listen", "127.0.0.1:17190"])
        .args(more)
        .arg("--data-dir")
        .arg(&data);
    let process = start(&mut command, scratch)?;
    Ok((vec![process], data.join("kubeconfig")))
}

async fn wait_until_ready(kubeconfig: &Path) -> anyhow::Result<Target> {
    let start = Instant::now();
    loop {
        let attempt = async {
            let target = Target::from_kubeconfig(kubeconfig)?;
            let mut client = target.connect().await?;
            client
                .call(Method::GET, "/readyz", "text/plain", Bytes::new())
                .await?;
            anyhow::Ok(target)
        };
        match attempt.await {
            Ok(target) => return Ok(target),
            Err(error) if start.elapsed() > Duration::from_secs(60) => return Err(error),
            Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
        }
    }
}
