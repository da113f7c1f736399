//! A directory with the processes that work in it, which are stopped when it is dropped.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context as _, ensure};
use tempfile::TempDir;

use crate::{Api, ControlPlane, Process, add_nodes, free_ports, lock, retry};

/// Parts of a real control plane, and the flags that let it keep up with many histories.
pub const CONTROL_PLANE: [(&str, &str); 3] = [
    ("PARTS", "api kcm scheduler kwok"),
    (
        "KCM_FLAGS",
        "--pvclaimbinder-sync-period=2s --kube-api-qps=200 --kube-api-burst=400",
    ),
    ("FEWCPU", "1"),
];

#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct Options {
    /// The program to test
    #[arg(long, default_value = "target/debug/tombolo")]
    pub binary: PathBuf,
    /// The directory with kubectl, Helm, kustomize and, for --real, Kubernetes
    #[arg(long, default_value = "target/realkube/bin")]
    pub kit: PathBuf,
    /// Use real Kubernetes as the members
    #[arg(long)]
    pub real: bool,
    /// Deliver in Push mode
    #[arg(long)]
    pub push: bool,
    /// Helm's major version
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(3..=4))]
    pub helm: u8,
    /// Keep the directory with the hub's data and the logs
    #[arg(long)]
    pub keep: bool,
}

pub struct Rig {
    /// With absolute paths.
    pub options: Options,
    /// The first of its [`free_ports`]: for the hub, or for the programs that run instead.
    pub port: u16,
    /// By name, with the commands that start them again.
    processes: Mutex<BTreeMap<String, (Process, Command)>>,
    control_planes: Vec<ControlPlane>,
    /// Last, so that it outlives the processes.
    directory: TempDir,
}

impl Rig {
    pub fn new(name: &str, options: &Options) -> anyhow::Result<Self> {
        let mut options = options.clone();
        for path in [&mut options.binary, &mut options.kit] {
            *path = path
                .canonicalize()
                .with_context(|| format!("cannot find {}", path.display()))?;
        }
        let directory = tempfile::Builder::new()
            .prefix(name)
            .disable_cleanup(options.keep)
            .tempdir()?;
        let bin = directory.path().join("bin");
        std::fs::create_dir(&bin)?;
        let helm = format!("helm{}", options.helm);
        for (name, program) in [
            ("helm", helm.as_str()),
            ("kustomize", "kustomize"),
            ("kubectl", "kubectl"),
        ] {
            let program = options.kit.join(program);
            ensure!(
                program.exists(),
                "{} does not exist; run it with `cargo xtask`, or set --kit",
                program.display()
            );
            std::os::unix::fs::symlink(program, bin.join(name))?;
        }
        Ok(Self {
            options,
            port: free_ports(),
            processes: Mutex::default(),
            control_planes: Vec::new(),
            directory,
        })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// A command that finds the chosen Helm, and none of the user's configuration.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        let path = format!(
            "{}:{}",
            self.path("bin").display(),
            std::env::var("PATH").unwrap_or_default()
        );
        command
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| name == "GOGC"))
            .env("PATH", path)
            .env("HOME", self.directory.path())
            .env("TOMBOLO_DATA_DIR", self.path("hub"));
        command
    }

    pub fn tombolo(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(&self.options.binary);
        command.args(arguments);
        command
    }

    pub fn kubectl(&self, kubeconfig: &Path) -> anyhow::Result<Command> {
        self.client("kubectl", kubeconfig)
    }

    /// kubectl and Helm fall back to `localhost:8080` without a kubeconfig, so an empty one is an error.
    pub fn client(&self, program: &str, kubeconfig: &Path) -> anyhow::Result<Command> {
        ensure!(
            kubeconfig.metadata().is_ok_and(|it| it.len() > 0),
            "{} is empty or missing",
            kubeconfig.display()
        );
        let mut command = self.command(self.path(&format!("bin/{program}")));
        command.arg("--kubeconfig").arg(kubeconfig);
        Ok(command)
    }

    pub fn spawn(&self, name: &str, mut command: Command) -> anyhow::Result<()> {
        let process = Process::spawn(&mut command, &self.path(&format!("{name}.log")))?;
        lock(&self.processes).insert(name.to_owned(), (process, command));
        Ok(())
    }

    pub fn proxy(&self, name: &str, kubeconfig: &Path) -> anyhow::Result<Api> {
        let api = Api {
            socket: self.path(&format!("{name}.socket")),
        };
        let mut command = self.kubectl(kubeconfig)?;
        command
            .args(["proxy", "--append-server-path", "--unix-socket"])
            .arg(&api.socket);
        self.spawn(&format!("{name}-proxy"), command)?;
        retry(name, || {
            api.request("GET", "/api/v1/namespaces/default", None)?
                .context("no namespace")
        })?;
        Ok(api)
    }

    /// Kills a process, or starts it again.
    pub fn set_running(&self, name: &str, is_running: bool) -> anyhow::Result<()> {
        let mut processes = lock(&self.processes);
        let (process, command) = processes
            .get_mut(name)
            .with_context(|| format!("{name} has no process"))?;
        if is_running {
            *process = Process::spawn(command, &self.path(&format!("{name}.log")))?;
        } else {
            process.kill();
        }
        Ok(())
    }

    /// Starts the control plane of `member-NUMBER`, and returns its kubeconfig. Without nodes, its pods stay pending.
    pub fn start_control_plane(&mut self, number: u16, has_nodes: bool) -> anyhow::Result<PathBuf> {
        if self.control_planes.is_empty() {
            std::fs::create_dir(self.path("kube"))?;
            std::os::unix::fs::symlink(&self.options.kit, self.path("kube/bin"))?;
        }
        let mut variables = CONTROL_PLANE.to_vec();
        variables.extend((!has_nodes).then_some(("PARTS", "api kcm")));
        variables.extend(self.options.keep.then_some(("PURGE", "")));
        let plane = ControlPlane::start(&self.path("kube"), &format!("member-{number}"), &variables)?;
        let kubeconfig = self.path(&format!("{}.kubeconfig", plane.name));
        std::fs::copy(plane.kubeconfig(), &kubeconfig)?;
        self.control_planes.push(plane);
        if has_nodes {
            add_nodes(
                &self.path("bin/kubectl"),
                &self.path(".kube/cache"),
                &kubeconfig,
                3,
            )?;
        }
        Ok(kubeconfig)
    }
}
