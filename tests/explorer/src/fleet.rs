//! Starts the hub and the members that all histories share, and stops them when dropped.

mod outages;

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, RwLock};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde_json::json;
use tempfile::TempDir;

pub(crate) use self::outages::Turn;
use crate::Options;
use crate::http::Api;
use crate::observed::{list, text};
use crate::watcher::{lock, pause};

const START_LIMIT: Duration = Duration::from_secs(180);
const CLUSTERS: &str = "/apis/clusters.clusternet.io/v1beta1";
/// Parts of a real control plane, and the flags that let it keep up with many histories.
pub(crate) const CONTROL_PLANE: [(&str, &str); 3] = [
    ("PARTS", "api kcm scheduler kwok"),
    (
        "KCM_FLAGS",
        "--pvclaimbinder-sync-period=2s --kube-api-qps=200 --kube-api-burst=400",
    ),
    ("FEWCPU", "1"),
];

struct Process {
    name: String,
    command: Command,
    child: Child,
}

pub(crate) struct Fleet {
    pub(crate) options: Options,
    processes: Mutex<Vec<Process>>,
    link: Mutex<outages::Link>,
    /// Held for writing while the hub restarts.
    restart: RwLock<()>,
    /// The names and first ports of the real control planes.
    control_planes: Vec<(String, String)>,
    pub(crate) hub: Api,
    pub(crate) members: Vec<Api>,
    pub(crate) directory: TempDir,
    /// When any history has last begun or ended a step.
    pub(crate) last_step: Mutex<Duration>,
}

/// The arguments of `tombolo up`, except its directory and address.
pub(crate) fn hub_arguments(options: &Options) -> String {
    // Only the demo's simulated members accept CRDs.
    let members = if options.real {
        String::new()
    } else {
        format!("--demo --members {} ", options.members())
    };
    format!(
        "{members}--without search,pools,console --helm-concurrency 16 --retain-data 0 --allow-local-sources --feature-gates AppPusher=true"
    )
}

/// The directory with the scripts that start a real control plane.
pub(crate) fn kit_scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("realkube")
}

/// Runs a command with an input, and returns its output.
pub(crate) fn output(command: &mut Command, input: &str) -> anyhow::Result<String> {
    let child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = child.with_context(|| format!("cannot start {:?}", command.get_program()))?;
    child
        .stdin
        .take()
        .context("no input")?
        .write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    let arguments: Vec<_> = command.get_args().collect();
    ensure!(
        output.status.success(),
        "{arguments:?} failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Repeats an attempt for as long as a server may take to start.
pub(crate) fn retry<T>(what: &str, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < START_LIMIT => pause(Duration::from_millis(300)),
            outcome => return outcome.with_context(|| format!("{what} did not start")),
        }
    }
}

impl Fleet {
    pub(crate) fn start(options: &Options) -> anyhow::Result<Self> {
        let directory = tempfile::Builder::new()
            .prefix("explorer")
            .disable_cleanup(options.keep)
            .tempdir()?;
        let hub = Api {
            socket: directory.path().join("hub.socket"),
        };
        let mut fleet = Self {
            last_step: Mutex::default(),
            options: options.clone(),
            processes: Mutex::default(),
            link: Mutex::default(),
            restart: RwLock::default(),
            control_planes: Vec::new(),
            hub,
            members: Vec::new(),
            directory,
        };
        let bin = fleet.path("bin");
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
                "{} does not exist; run `cargo xtask explore`, or set --kit",
                program.display()
            );
            std::os::unix::fs::symlink(program, bin.join(name))?;
        }
        let mut up = fleet.tombolo(&["up", "--listen", &format!("127.0.0.1:{}", options.port)]);
        up.args(hub_arguments(options).split(' '));
        fleet.spawn("hub", up)?;
        let kubeconfig = fleet.path("hub/kubeconfig");
        retry("the hub", || {
            output(
                fleet
                    .kubectl(&kubeconfig)?
                    .args(["get", "sources.apps.tombolo.io"]),
                "",
            )
        })?;
        fleet.proxy("hub", &kubeconfig)?;
        for number in 1..=options.members() {
            let name = format!("member-{number}");
            let kubeconfig = fleet.path(&format!("{name}.kubeconfig"));
            if options.real {
                fleet.join_control_plane(&name, options.port + 10 * number, &kubeconfig)?;
            } else {
                std::fs::write(
                    &kubeconfig,
                    retry(&name, || output(&mut fleet.tombolo(&["kubeconfig", &name]), ""))?,
                )?;
            }
            let api = fleet.proxy(&name, &kubeconfig)?;
            fleet.members.push(api);
        }
        retry("an agent", || fleet.set_sync_mode())?;
        Ok(fleet)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// A command that finds the chosen Helm, and none of the user's configuration.
    pub(crate) fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        let path = format!(
            "{}:{}",
            self.path("bin").display(),
            std::env::var("PATH").unwrap_or_default()
        );
        command
            .env_clear()
            .env("PATH", path)
            .env("HOME", self.directory.path())
            .env("TOMBOLO_DATA_DIR", self.path("hub"));
        command
    }

    pub(crate) fn tombolo(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(&self.options.binary);
        command.args(arguments);
        command
    }

    /// kubectl falls back to `localhost:8080` without a kubeconfig, so an empty one is an error.
    fn kubectl(&self, kubeconfig: &Path) -> anyhow::Result<Command> {
        ensure!(
            kubeconfig.metadata().is_ok_and(|it| it.len() > 0),
            "{} is empty or missing",
            kubeconfig.display()
        );
        let mut command = self.command(self.path("bin/kubectl"));
        command.arg("--kubeconfig").arg(kubeconfig);
        Ok(command)
    }

    fn spawn(&self, name: &str, mut command: Command) -> anyhow::Result<()> {
        let log = File::create(self.path(&format!("{name}.log")))?;
        let child = command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn();
        let child = child.with_context(|| format!("cannot start {:?}", command.get_program()))?;
        lock(&self.processes).push(Process {
            name: name.to_owned(),
            command,
            child,
        });
        Ok(())
    }

    fn proxy(&self, name: &str, kubeconfig: &Path) -> anyhow::Result<Api> {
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

    fn control_plane(&self, verb: &str, name: &str, port: &str) -> anyhow::Result<String> {
        let mut command = self.command(kit_scripts().join("control-plane.sh"));
        output(
            command
                .args([verb, name, port])
                .arg(self.path("kube"))
                .envs(CONTROL_PLANE),
            "",
        )
    }

    fn join_control_plane(&mut self, name: &str, port: u16, kubeconfig: &Path) -> anyhow::Result<()> {
        if self.control_planes.is_empty() {
            std::fs::create_dir(self.path("kube"))?;
            std::os::unix::fs::symlink(&self.options.kit, self.path("kube/bin"))?;
        }
        self.control_planes.push((name.to_owned(), port.to_string()));
        self.control_plane("up", name, &port.to_string())?;
        std::fs::copy(self.path(&format!("kube/cp/{name}/admin.kubeconfig")), kubeconfig)?;
        output(
            self.command(kit_scripts().join("fake-nodes.sh"))
                .arg("3")
                .arg(kubeconfig)
                .arg("kubectl"),
            "",
        )?;
        let kubectl =
            |line: &str, input: &str| output(self.kubectl(kubeconfig)?.args(line.split(' ')), input);
        let url = format!("https://127.0.0.1:{}", self.options.port);
        kubectl(
            "apply -f -",
            &output(
                &mut self.tombolo(&["join", "--name", name, "--parent-url", &url, "--allow-all"]),
                "",
            )?,
        )?;
        kubectl(
            "-n clusternet-system scale deployment clusternet-agent --replicas=0",
            "",
        )?;
        let token = kubectl(
            "-n clusternet-system get secret clusternet-agent-bootstrap -o go-template={{.data.token|base64decode}}",
            "",
        )?;
        let mut agent = self.tombolo(&[
            "agent",
            "--secure-port=0",
            "--feature-gates=AppPusher=true",
            "--cluster-reg-name",
            name,
        ]);
        agent
            .args([
                "--cluster-reg-parent-url",
                &url,
                "--cluster-reg-token",
                &token,
                "--kubeconfig",
            ])
            .arg(kubeconfig);
        agent
            .arg("--cluster-reg-parent-ca")
            .arg(self.path("hub/pki/ca.crt"));
        self.spawn(name, agent)
    }

    /// Fails until all members are ready.
    fn set_sync_mode(&self) -> anyhow::Result<()> {
        let clusters = self
            .hub
            .request("GET", &format!("{CLUSTERS}/managedclusters"), None)?
            .context("no clusters")?;
        let is_ready = |cluster: &&serde_json::Value| {
            list(&cluster["status"]["conditions"])
                .iter()
                .any(|it| it["type"] == "Ready" && it["status"] == "True")
        };
        let ready: Vec<_> = list(&clusters["items"]).iter().filter(is_ready).collect();
        ensure!(
            ready.len() == self.members.len(),
            "{} members are ready",
            ready.len()
        );
        for metadata in ready
            .iter()
            .map(|it| &it["metadata"])
            .filter(|_| self.options.push)
        {
            let path = format!(
                "{CLUSTERS}/namespaces/{}/managedclusters/{}",
                text(&metadata["namespace"]),
                text(&metadata["name"])
            );
            self.hub
                .request("PATCH", &path, Some(&json!({"spec": {"syncMode": "Push"}})))?;
        }
        Ok(())
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for Process { child, .. } in lock(&self.processes).iter_mut().rev() {
            let _ended_already = child.kill().and_then(|()| child.wait());
        }
        for (name, port) in &self.control_planes {
            if let Err(error) = self.control_plane("down", name, port) {
                crate::say(&format!("cannot stop {name}: {error:#}"));
            }
        }
    }
}
