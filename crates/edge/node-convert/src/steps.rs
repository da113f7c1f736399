//! The steps of a conversion and of its reversal, in order.

use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Mutex;

use clock::MutexExt as _;
use edge_api::keys::NODE_POOL_LABEL;
use machinery::json::items;
use machinery::{meta, names};
use runtime::{CancellationToken, Chain};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::host::{self, Host};
use crate::http_proxy::{FOR_KUBELET, FOR_PROXY, ProxyVariables};
use crate::{Error, HostArgs, JoinArgs, files, health, rollback};

pub(crate) const KUBELET_SERVICE: &str = "kubelet.service";
pub(crate) const KUBELET_FLAGS: &str = "/var/lib/kubelet/kubeadm-flags.env";
const KUBELET_CONFIG: &str = "/var/lib/kubelet/config.yaml";
pub(crate) const KUBELET_KUBECONFIG: &str = "/etc/kubernetes/kubelet.conf";
const KUBELET_HEALTH_PORT: u16 = 10248;

pub(crate) const PROXY_SERVICE: &str = "tombolo-edge.service";
pub(crate) const PROXY_UNIT: &str = "/etc/systemd/system/tombolo-edge.service";
pub(crate) const PROXY_PROGRAM: &str = "/usr/local/bin/tombolo-edge";
const PROXY_DATA: &str = "/var/lib/yurthub";
const PROXY_CACHE: &str = "/etc/kubernetes/cache";
const REDIRECT_DIRECTORY: &str = "/var/lib/openyurt";
const REDIRECT_KUBECONFIG: &str = "/var/lib/openyurt/kubelet.conf";
/// The paths that a conversion creates, in the order of their removal. The systemd unit comes last, because its
/// presence shows that an interrupted revert must be run again.
const CREATED_PATHS: [&str; 7] = [
    REDIRECT_KUBECONFIG,
    PROXY_CACHE,
    PROXY_DATA,
    PROXY_PROGRAM,
    FOR_PROXY.unit,
    FOR_PROXY.variables,
    PROXY_UNIT,
];

const YURTHUB_SERVICE: &str = "yurthub.service";
const YURTHUB_UNIT: &str = "/etc/systemd/system/yurthub.service";
const YURTHUB_FILES: [&str; 3] = [
    "/usr/local/bin/yurthub",
    "/etc/systemd/system/yurthub.service.d",
    YURTHUB_UNIT,
];

/// Installs `program` as the edge proxy, points the kubelet at it, and labels the Node. Progress goes to `out`.
///
/// # Errors
/// If a step fails or `interrupt` ends it, on a node that was not converted before, the earlier steps are undone.
pub(crate) async fn join(
    args: &JoinArgs,
    program: &Path,
    interrupt: &CancellationToken,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let pool = pool_name(args)?;
    // Open the program first, because it is not visible after a chroot.
    let program = File::open(program).map_err(Error::file("read", program))?;
    let converter = interruptible(interrupt, Converter::open(&args.host, out)).await?;
    let redirected = converter.edited_flags(files::redirect_to_proxy)?;
    interruptible(interrupt, converter.check_join(pool)).await?;

    let was_converted = converter.is_redirected()?;
    let created_paths: Vec<&str> = CREATED_PATHS
        .into_iter()
        .filter(|path| !converter.host.exists(path))
        .collect();
    let converting = async {
        interruptible(interrupt, converter.convert(args, pool, program, &redirected)).await?;
        // A request that is abandoned may still be carried out, and the labels must not outlast an undone conversion.
        if args.host.keep_labels {
            converter.cluster.forget_image().await
        } else {
            converter.cluster.set_pool(Some(pool)).await
        }
    };
    if let Err(error) = converting.await {
        if !was_converted {
            converter.print_progress("The conversion failed; undoing it");
            if let Err(error) = converter.undo(&created_paths).await {
                converter.print_progress(format!("Warning: {}; run `tombolo leave --edge`", Chain(&error)));
            }
        }
        return Err(error);
    }
    converter.restart_containers().await;
    converter.print_progress(format!(
        "Node {:?} is an edge node of pool {pool:?}",
        converter.cluster.name()
    ));
    Ok(())
}

/// Points the kubelet back at the API server, removes the proxy (or YurtHub) with its data, and unlabels the Node.
///
/// # Errors
/// The proxy is removed only after the kubelet is healthy without it.
pub(crate) async fn leave(args: &HostArgs, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let converter = Converter::open(args, out).await?;
    if !args.keep_labels {
        converter.cluster.dry_run_set_pool(None).await?;
    }
    if converter.is_redirected()? || converter.host.exists(PROXY_UNIT) || converter.host.exists(YURTHUB_UNIT)
    {
        converter
            .restart_kubelet(&converter.edited_flags(files::remove_redirect)?)
            .await?;
        converter.print_progress("The kubelet uses the API server directly");
        converter.restart_containers().await;
        remove_proxy(&converter.host)?;
    }
    converter.cluster.remove_proxy_conditions().await?;
    if !args.keep_labels {
        converter.cluster.set_pool(None).await?;
    }
    converter.print_progress(format!("Node {:?} is not an edge node", converter.cluster.name()));
    Ok(())
}

/// Fails with [`Error::Interrupted`] if `interrupt` is cancelled before `step` has ended.
async fn interruptible<T>(
    interrupt: &CancellationToken,
    step: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let result = interrupt.run_until_cancelled(Box::pin(step)).await;
    result
        .filter(|_| !interrupt.is_cancelled())
        .unwrap_or(Err(Error::Interrupted))
}

fn flag_name(flag: &str) -> &str {
    flag.split_once('=').map_or(flag, |(name, _)| name)
}

fn has_flag(flags: &[String], flag: &str) -> bool {
    flags.iter().any(|other| flag_name(other) == flag_name(flag))
}

struct Converter<'a> {
    args: &'a HostArgs,
    host: Host,
    cluster: Cluster,
    /// The machine's proxy variables, and their source.
    variables: (ProxyVariables, &'static str),
    /// The progress output, behind a mutex, so that the future is `Send`.
    out: Mutex<&'a mut (dyn Write + Send)>,
}

impl<'a> Converter<'a> {
    async fn open(args: &'a HostArgs, out: &'a mut (dyn Write + Send)) -> Result<Self, Error> {
        let host = Host::enter(args)?;
        if let Some(missing) = [KUBELET_FLAGS, KUBELET_KUBECONFIG]
            .iter()
            .find(|path| !host.exists(path))
        {
            return Err(Error::PreconditionFailed(format!(
                "{} does not exist: run this as root on a node that `kubeadm join` has set up, or join with an address; k3s and RKE2 are not supported",
                host.path(missing)
            )));
        }
        check_unit(&host)?;
        let variables = ProxyVariables::of_machine(&host, args)?;
        if let (true, source) = (variables.0.has_https_proxy(), variables.1) {
            let _best_effort = writeln!(out, "Using the HTTPS proxy of {source}");
        }
        let cluster = Cluster::connect(
            &host.path(KUBELET_KUBECONFIG),
            args.node_name.as_deref(),
            &variables.0,
        )
        .await?;
        Ok(Self {
            args,
            host,
            cluster,
            variables,
            out: Mutex::new(out),
        })
    }

    fn print_progress(&self, line: impl Display) {
        // A closed terminal must not stop a conversion halfway.
        let mut out = self.out.locked();
        let _best_effort = writeln!(out, "{line}").and_then(|()| out.flush());
    }

    fn kubelet_flags(&self) -> Result<String, Error> {
        Ok(self.host.read(KUBELET_FLAGS)?.unwrap_or_default())
    }

    fn edited_flags(&self, edit: fn(&str, &str) -> Result<String, &'static str>) -> Result<String, Error> {
        edit(&self.kubelet_flags()?, &self.host.path(REDIRECT_KUBECONFIG)).map_err(|problem| {
            Error::PreconditionFailed(format!(
                "cannot edit {}: {problem}",
                self.host.path(KUBELET_FLAGS)
            ))
        })
    }

    fn is_redirected(&self) -> Result<bool, Error> {
        Ok(self.edited_flags(files::remove_redirect)? != self.kubelet_flags()?)
    }

    async fn check_join(&self, pool: &str) -> Result<(), Error> {
        let name = self.cluster.name();
        if self.host.exists(YURTHUB_UNIT) {
            return Err(Error::PreconditionFailed(format!(
                "{YURTHUB_SERVICE} is installed on Node {name:?}; remove it first with `tombolo leave --edge`"
            )));
        }
        if let Some(other) = meta::label(&self.cluster.node, NODE_POOL_LABEL).filter(|other| *other != pool) {
            return Err(Error::PreconditionFailed(format!(
                "Node {name:?} is in pool {other:?}, not {pool:?}; run `tombolo leave --edge` first, or after a reset, delete the Node"
            )));
        }
        if !self.args.keep_labels {
            self.cluster.dry_run_set_pool(Some(pool)).await?;
        }
        // A node may join before its pool is created.
        match self.cluster.has_pool(pool).await {
            Ok(true) => {}
            Ok(false) => self.print_progress(format!(
                "Warning: --nodepool-name {pool:?}: the cluster has no such NodePool; create it, or run `tombolo leave --edge` and then `tombolo join --edge` with the right name"
            )),
            Err(error) => self.print_progress(format!("Warning: --nodepool-name was not checked: {}", Chain(&error))),
        }
        Ok(())
    }

    async fn convert(
        &self,
        args: &JoinArgs,
        pool: &str,
        program: File,
        kubelet_flags: &str,
    ) -> Result<(), Error> {
        let host = &self.host;
        rollback::uninstall(host)?;
        host.write(PROXY_PROGRAM, 0o755, program)?;
        // A program from a container image may not run with the libraries of the host.
        host::run(Path::new(&host.path(PROXY_PROGRAM)), &["--version"])?;
        host.write(
            PROXY_UNIT,
            0o644,
            files::unit(&self.proxy_command(args, pool)?).as_bytes(),
        )?;
        let (variables, source) = &self.variables;
        if !variables.is_empty() && *source != PROXY_SERVICE {
            FOR_PROXY.install(host, variables)?;
            self.print_progress(format!("The edge proxy gets {} from {source}", variables.names()));
        }
        host.systemctl(&["daemon-reload"])?;
        host.systemctl(&["enable", PROXY_SERVICE])?;
        host.systemctl(&["restart", PROXY_SERVICE])?;
        self.print_progress(format!("Started {PROXY_SERVICE}; waiting until it is ready"));
        health::wait(PROXY_SERVICE, args.serve_port, "/v1/readyz", self.args.timeout).await?;

        let kubeconfig = files::kubelet_kubeconfig(args.proxy_port);
        self.host
            .write(REDIRECT_KUBECONFIG, 0o600, kubeconfig.as_bytes())?;
        self.restart_kubelet(kubelet_flags).await?;
        // kubeadm, the kubelet and systemctl do not sync their files, and an installer may unplug the machine next.
        if self.args.root.is_none() {
            for directory in ["/etc/kubernetes", "/etc/systemd/system", "/var/lib/kubelet"] {
                host.sync_filesystem(directory)?;
            }
        }
        self.print_progress("The kubelet uses the edge proxy");
        Ok(())
    }

    /// Returns the command line of the proxy. Without `--edge-arg`, it keeps those of an earlier conversion.
    fn proxy_command(&self, args: &JoinArgs, pool: &str) -> Result<Vec<String>, Error> {
        let host = &self.host;
        let mut command = vec![
            host.path(PROXY_PROGRAM),
            "edge".to_owned(),
            format!("--kubeconfig={}", host.path(KUBELET_KUBECONFIG)),
            format!("--node-name={}", self.cluster.name()),
            format!("--nodepool-name={pool}"),
            format!("--namespace={}", args.namespace),
            format!("--proxy-port={}", args.proxy_port),
            format!("--serve-port={}", args.serve_port),
        ];
        let installed = files::unit_flags(&host.read(PROXY_UNIT)?.unwrap_or_default());
        let mut further = args.edge_arg.clone();
        if further.is_empty() {
            further.extend(
                installed
                    .iter()
                    .filter(|flag| !has_flag(&command[2..], flag))
                    .cloned(),
            );
        } else if further == [""] {
            further.clear();
        }
        let defaults = [
            ("--root-dir", PROXY_DATA),
            ("--disk-cache-path", PROXY_CACHE),
            ("--static-pod-path", "/etc/kubernetes/manifests"),
        ];
        for (flag, path) in defaults {
            if !has_flag(&further, flag) {
                command.push(format!("{flag}={}", host.path(path)));
            }
        }
        command.extend(further);
        for flag in installed
            .iter()
            .filter(|flag| flag.starts_with('-') && !command.contains(flag))
        {
            let change = if has_flag(&command, flag) {
                "changes"
            } else {
                "is removed"
            };
            self.print_progress(format!("The proxy's flag {} {change}", flag_name(flag)));
        }
        Ok(command)
    }

    async fn restart_kubelet(&self, kubelet_flags: &str) -> Result<(), Error> {
        let config = self.host.read(KUBELET_CONFIG)?.unwrap_or_default();
        let port = codec::yaml::parse_one(&config).unwrap_or_default()["healthzPort"].as_u64();
        let port = port
            .and_then(|port| u16::try_from(port).ok())
            .unwrap_or(KUBELET_HEALTH_PORT);
        // The settings that have just reached the API server replace those of the join.
        let (variables, source) = &self.variables;
        if self.host.exists(FOR_KUBELET.variables)
            && variables.has_https_proxy()
            && *source != KUBELET_SERVICE
        {
            FOR_KUBELET.install(&self.host, variables)?;
            self.host.systemctl(&["daemon-reload"])?;
        }
        self.host.write(KUBELET_FLAGS, 0o644, kubelet_flags.as_bytes())?;
        self.host.systemctl(&["restart", KUBELET_SERVICE])?;
        if port != 0 {
            health::wait(KUBELET_SERVICE, port, "/healthz", self.args.timeout).await?;
        }
        self.host.systemctl(&["is-active", KUBELET_SERVICE])
    }

    async fn undo(&self, created_paths: &[&str]) -> Result<(), Error> {
        if self.is_redirected()? {
            self.restart_kubelet(&self.edited_flags(files::remove_redirect)?)
                .await?;
        }
        // Remove the files even if systemctl does not work at all.
        stop_proxy(&self.host).and(uninstall(&self.host, created_paths))
    }

    /// Restarts the containers, because they receive the API server address in their environment only at startup.
    async fn restart_containers(&self) {
        if self.args.keep_containers {
            return;
        }
        match self.stop_containers().await {
            Ok(count) => self.print_progress(format!("Containers restarted: {count}")),
            Err(error) => self.print_progress(format!(
                "Warning: containers were not restarted: {}; restart the pods on this node that use the API server",
                Chain(&error)
            )),
        }
    }

    async fn stop_containers(&self) -> Result<usize, Error> {
        let pods = self.cluster.restartable_pods().await?;
        let listed = self.host.crictl(&["ps", "--output=json"])?;
        let listed: Value = serde_json::from_slice(&listed).map_err(|error| Error::Command {
            command: "crictl ps --output=json".to_owned(),
            output: error.to_string(),
        })?;
        let restartable = items(&listed["containers"]).filter(|container| {
            let uid = container["labels"]["io.kubernetes.pod.uid"].as_str();
            uid.is_some_and(|uid| pods.contains(uid))
        });
        let ids: Vec<&str> = restartable
            .filter_map(|container| container["id"].as_str())
            .collect();
        if !ids.is_empty() {
            self.host
                .crictl(&[&["stop", "--timeout=30"], &ids[..]].concat())?;
        }
        Ok(ids.len())
    }
}

/// Returns the validated `--nodepool-name`.
pub(crate) fn pool_name(args: &JoinArgs) -> Result<&str, Error> {
    let pool = args.nodepool_name.as_deref().unwrap_or_default();
    let invalid = |problem| Error::PreconditionFailed(format!("--nodepool-name {pool:?}: {problem}"));
    names::is_dns1123_subdomain(pool)
        .and(names::validate_label_value(pool))
        .map_err(invalid)?;
    Ok(pool)
}

pub(crate) fn check_unit(host: &Host) -> Result<(), Error> {
    // Refuse to touch a proxy that was installed by hand. Its kubelet was redirected in some unknown way, and
    // would be left pointing at a proxy that no longer exists.
    let unit = host.read(PROXY_UNIT)?;
    if unit.is_some_and(|unit| !unit.contains(files::UNIT_HEADER)) {
        return Err(Error::PreconditionFailed(format!(
            "{} was installed by hand; change or remove it by hand",
            host.path(PROXY_UNIT)
        )));
    }
    Ok(())
}

/// The paths of the proxy and of YurtHub, in the order of their removal.
pub(crate) fn proxy_paths() -> Vec<&'static str> {
    [&YURTHUB_FILES[..], &CREATED_PATHS].concat()
}

/// Removes the proxy, or YurtHub, with its data.
pub(crate) fn remove_proxy(host: &Host) -> Result<(), Error> {
    rollback::uninstall(host)?;
    host.remove(rollback::PREVIOUS_PROGRAM)?;
    stop_proxy(host)?;
    uninstall(host, &proxy_paths())
}

fn stop_proxy(host: &Host) -> Result<(), Error> {
    let services = [(PROXY_SERVICE, PROXY_UNIT), (YURTHUB_SERVICE, YURTHUB_UNIT)].into_iter();
    let mut installed = services.filter(|(_, unit)| host.exists(unit));
    installed.try_for_each(|(service, _)| host.systemctl(&["disable", "--now", service]))
}

fn uninstall(host: &Host, paths: &[&str]) -> Result<(), Error> {
    paths.iter().try_for_each(|path| host.remove(path))?;
    host.remove_if_empty(REDIRECT_DIRECTORY)?;
    FOR_PROXY.remove_empty_directory(host)?;
    host.systemctl(&["daemon-reload"])
}
