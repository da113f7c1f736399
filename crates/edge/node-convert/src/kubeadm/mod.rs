//! Runs `kubeadm join` before a conversion, and `kubeadm reset` in place of its reversal.

mod args;
mod backup;
mod config;

use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use runtime::{CancellationToken, Chain};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::host::{self, Host};
use crate::http_proxy::{FOR_KUBELET, ProxyVariables, redact_logins};
use crate::steps::{self, KUBELET_FLAGS, KUBELET_KUBECONFIG, KUBELET_SERVICE};
use crate::{Error, HostArgs, JoinArgs};
use args::KubeadmArgs;
pub use args::{BootstrapArgs, LeaveArgs};

/// From kubeadm's first change to a machine until the end of its reset, at least one of these exists.
const NODE_FILES: [&str; 3] = [
    KUBELET_KUBECONFIG,
    KUBELET_FLAGS,
    "/etc/kubernetes/bootstrap-kubelet.conf",
];
const CONTROL_PLANE_FILES: [&str; 2] = [
    "/etc/kubernetes/manifests/kube-apiserver.yaml",
    "/etc/kubernetes/manifests/etcd.yaml",
];
/// Where kubeadm looks for a container runtime.
const CRI_SOCKETS: [&str; 3] = [
    "/run/containerd/containerd.sock",
    "/run/crio/crio.sock",
    "/run/cri-dockerd.sock",
];
const POLL_PERIOD: Duration = Duration::from_millis(500);

/// Makes this machine an edge node with `program` as its proxy. With an address, it first joins the cluster.
/// `interrupt` makes it fail as soon as the program that it is running has ended. Progress goes to `out`.
///
/// # Errors
/// If a step fails on a machine that was not an edge node, the earlier steps are undone.
pub async fn join(
    args: &JoinArgs,
    program: &Path,
    interrupt: &CancellationToken,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let Some(addresses) = &args.bootstrap.address else {
        return steps::join(args, program, interrupt, out).await;
    };
    steps::pool_name(args)?;
    let token = config::token(args)?;
    let mut kubeadm = Kubeadm::open(&args.host, &args.bootstrap.kubeadm, out)?;
    kubeadm.secret = token.split('.').nth(1);
    kubeadm.check_unused()?;
    let config = config::join_configuration(args, addresses, token, &kubeadm.check_programs()?);
    let mut args = args.clone();
    if addresses.contains(',') && !args.edge_arg.iter().any(|flag| flag.starts_with("--server-addr")) {
        args.edge_arg.push(format!(
            "--server-addr=https://{}",
            addresses.replace(',', ",https://")
        ));
    }

    let (variables, source) = ProxyVariables::of_machine(&kubeadm.host, &args.host)?;
    variables.check_logins(source)?;
    let kubelet_variables = ProxyVariables::of_service(&kubeadm.host, KUBELET_SERVICE)?;
    let was_enabled = kubeadm.host.systemctl(&["is-enabled", KUBELET_SERVICE]).is_ok();
    backup::save(&kubeadm.host)?;
    let joining = async {
        kubeadm.print(&format!("Joining {addresses} with kubeadm"));
        // The kubelet requests its certificate and registers before there is an edge proxy.
        if variables.has_https_proxy() && !kubelet_variables.has_https_proxy() {
            FOR_KUBELET.install(&kubeadm.host, &variables)?;
            kubeadm.host.systemctl(&["daemon-reload"])?;
            kubeadm.print(&format!("The kubelet gets {} from {source}", variables.names()));
        }
        let file = format!("{}/kubeadm.yaml", backup::DIRECTORY);
        kubeadm.host.write(&file, 0o600, config.to_string().as_bytes())?;
        let mut command = Command::new(kubeadm.program);
        command.args(["join", "--config", &kubeadm.host.path(&file)]);
        let joined = kubeadm.run(command.envs(variables.overrides()));
        joined.and(kubeadm.host.remove(&file))?;
        // kubeadm only warns about a kubelet that would not start after a reboot.
        kubeadm.host.systemctl(&["enable", KUBELET_SERVICE])?;
        wait_for_node(&kubeadm.host, &args.host, &variables).await?;
        steps::join(&args, program, &CancellationToken::new(), kubeadm.out).await
    };
    let result = interrupt.run_until_cancelled(Box::pin(joining)).await;
    let result = result.unwrap_or(Err(Error::Interrupted));
    if result.is_err()
        && let Err(error) = kubeadm.undo(was_enabled).and(FOR_KUBELET.remove(&kubeadm.host))
    {
        kubeadm.print(&format!(
            "Warning: the join was not undone: {}; take your files from {}, and run `tombolo leave --edge --reset`",
            Chain(&error), backup::DIRECTORY
        ));
        return result;
    }
    result.and(kubeadm.host.remove(backup::DIRECTORY))
}

/// Makes this edge node an ordinary node again, or with `--reset` a machine that is not a node.
///
/// # Errors
/// After a failure it can be repeated.
pub async fn leave(args: &LeaveArgs, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    if !args.reset {
        return steps::leave(&args.host, out).await;
    }
    let mut kubeadm = Kubeadm::open(&args.host, &args.kubeadm, out)?;
    // On any other machine, kubeadm would remove the pods of a kubelet that it has not set up, such as that of k3s.
    let message = if kubeadm.find(NODE_FILES).is_some() {
        kubeadm.reset()?;
        "This machine is reset. Delete its Node with `kubectl delete node`, and reboot to clear its network rules"
    } else {
        "This machine is not a kubeadm node"
    };
    steps::remove_proxy(&kubeadm.host)?;
    FOR_KUBELET.remove(&kubeadm.host)?;
    kubeadm.host.remove(backup::DIRECTORY)?;
    kubeadm.print(message);
    Ok(())
}

/// kubeadm can return before the kubelet has registered.
async fn wait_for_node(host: &Host, args: &HostArgs, variables: &ProxyVariables) -> Result<(), Error> {
    let started = Instant::now();
    loop {
        match Cluster::connect(
            &host.path(KUBELET_KUBECONFIG),
            args.node_name.as_deref(),
            variables,
        )
        .await
        {
            Err(_) if started.elapsed() < args.timeout => sleep(POLL_PERIOD).await,
            result => return result.map(drop),
        }
    }
}

struct Kubeadm<'a> {
    args: &'a KubeadmArgs,
    program: &'a Path,
    host: Host,
    /// The secret half of the token, which is removed from kubeadm's messages.
    secret: Option<&'a str>,
    out: &'a mut (dyn Write + Send),
}

impl<'a> Kubeadm<'a> {
    fn open(host: &HostArgs, args: &'a KubeadmArgs, out: &'a mut (dyn Write + Send)) -> Result<Self, Error> {
        if host.root.is_some() && args.program.is_none() {
            return Err(Error::PreconditionFailed(
                "--root needs --kubeadm, because the real one would change this machine".to_owned(),
            ));
        }
        let program = args.program.as_deref().unwrap_or(Path::new("kubeadm"));
        let kubeadm = Self {
            args,
            program,
            host: Host::enter(host)?,
            secret: None,
            out,
        };
        if let Some(path) = kubeadm.find(CONTROL_PLANE_FILES) {
            return Err(Error::PreconditionFailed(format!(
                "{path} exists: on a control plane node, run kubeadm yourself"
            )));
        }
        steps::check_unit(&kubeadm.host)?;
        Ok(kubeadm)
    }

    fn print(&mut self, line: &str) {
        // A closed terminal must not stop a join halfway.
        let _best_effort = writeln!(self.out, "{line}").and_then(|()| self.out.flush());
    }

    /// Returns the first path that exists and is not an empty directory.
    fn find(&self, paths: impl IntoIterator<Item = &'static str>) -> Option<String> {
        let existing = paths.into_iter().filter(|path| self.host.exists(path));
        let mut paths = existing.map(|path| self.host.path(path));
        paths.find(|path| !std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none()))
    }

    /// Refuses a machine that has something which undoing the join would destroy.
    fn check_unused(&self) -> Result<(), Error> {
        let problem = if self.host.exists(backup::DIRECTORY) {
            format!(
                "{} exists: another join is running or was killed; start over with `tombolo leave --edge --reset`",
                backup::DIRECTORY
            )
        } else if let Some(path) = self.find(NODE_FILES.into_iter().chain(steps::proxy_paths())) {
            format!(
                "{path} exists: this machine has joined before; convert it without an address, or start over with `tombolo leave --edge --reset`"
            )
        } else if let Some(path) = self.find(["/var/lib/kubelet/pods"]) {
            format!("{path} has the pods of another kubelet, such as that of k3s; uninstall it first")
        } else {
            return Ok(());
        };
        Err(Error::PreconditionFailed(problem))
    }

    /// Names all missing programs at once, or returns kubeadm's version.
    fn check_programs(&self) -> Result<String, Error> {
        let version = host::run(self.program, &["version", "--output=short"]);
        let kubelet = host::run(&self.program.with_file_name("kubelet"), &["--version"]);
        let service = self.host.systemctl(&["cat", KUBELET_SERVICE]);
        let errors = [
            version.as_ref().err(),
            kubelet.as_ref().err(),
            service.as_ref().err(),
        ];
        let mut problems: Vec<String> = errors.into_iter().flatten().map(Error::to_string).collect();
        // kubeadm only warns about this, and then waits for the kubelet.
        let given = self.args.cri_socket.as_deref();
        let sockets = given.map_or(CRI_SOCKETS.to_vec(), |socket| {
            vec![socket.trim_start_matches("unix://")]
        });
        if sockets
            .iter()
            .all(|socket| UnixStream::connect(self.host.path(socket)).is_err())
        {
            problems.push(format!(
                "no container runtime answers at {} (--cri-socket), or you are not root",
                sockets.join(", ")
            ));
        }
        if !problems.is_empty() {
            return Err(Error::PreconditionFailed(format!(
                "install what is missing, because nothing is downloaded:\n  {}",
                problems.join("\n  ")
            )));
        }
        Ok(String::from_utf8_lossy(&version?).into_owned())
    }

    /// Runs kubeadm, and prints its warnings.
    fn run(&mut self, command: &mut Command) -> Result<(), Error> {
        let secret = self.secret;
        let redact = |text: &str| {
            redact_logins(&secret.map_or_else(|| text.to_owned(), |secret| text.replace(secret, "…")))
        };
        let mut result = host::output(command);
        if let Err(Error::Command { output, .. }) = &mut result {
            *output = redact(output);
        }
        for line in redact(&String::from_utf8_lossy(&result?.stderr)).lines() {
            self.print(&format!("kubeadm: {}", line.trim()));
        }
        Ok(())
    }

    fn reset(&mut self) -> Result<(), Error> {
        // The skipped phase would empty /var/lib/etcd, which on a worker is not the cluster's. With an administrator's
        // kubeconfig, kubeadm would wait for the API server.
        let mut args = vec![
            "reset",
            "--force",
            "--skip-phases=remove-etcd-member",
            "--kubeconfig=/dev/null",
        ];
        args.extend(
            self.args
                .cri_socket
                .iter()
                .flat_map(|socket| ["--cri-socket", socket]),
        );
        args.extend(
            self.args
                .ignore_preflight_errors
                .iter()
                .flat_map(|check| ["--ignore-preflight-errors", check]),
        );
        self.run(host::shielded(self.program).args(args))?;
        // kubeadm only warns about what it cannot stop or remove.
        self.host.systemctl(&["stop", KUBELET_SERVICE])?;
        NODE_FILES.iter().try_for_each(|path| self.host.remove(path))
    }

    fn undo(&mut self, was_enabled: bool) -> Result<(), Error> {
        if self.find(NODE_FILES).is_none() {
            return Ok(());
        }
        let had_credential = self.host.exists(KUBELET_KUBECONFIG);
        self.print("The join failed; resetting this machine");
        self.reset()?;
        steps::remove_proxy(&self.host)?;
        backup::restore(&self.host)?;
        if !was_enabled {
            self.host.systemctl(&["disable", KUBELET_SERVICE])?;
        }
        if had_credential {
            self.print("Its Node may remain in the cluster; remove it with `kubectl delete node`");
        }
        Ok(())
    }
}
