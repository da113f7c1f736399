//! A fake kubeadm node in a temporary directory. The entry type is [`Machine`].

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Parser;
use edge_api::builtin::NODES;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use kube_http::UserInfo;
use node_convert::{JoinArgs, LeaveArgs, ProxyVariables};
use serde_json::{Value, json};
use testplane::TestPlane;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, MutexGuard};

pub(crate) const KUBELET_FLAGS_FILE: &str = "var/lib/kubelet/kubeadm-flags.env";

/// Makes the tests run one at a time. A test cannot execute a script if another thread forked while that script was
/// still open for writing.
static SERIAL: Mutex<()> = Mutex::const_new(());

#[derive(Parser)]
struct Cli<T: clap::Args> {
    #[command(flatten)]
    args: T,
}

pub(crate) struct Machine {
    directory: tempfile::TempDir,
    pub(crate) plane: TestPlane,
    pub(crate) interrupt: runtime::CancellationToken,
    health_port: u16,
    /// The environment of `join` and `leave`.
    pub(crate) shell: Vec<(&'static str, String)>,
    is_healthy: Arc<AtomicBool>,
    _serial: MutexGuard<'static, ()>,
}

/// Serves on a free port of loopback.
pub(crate) async fn listen<F: Future<Output: Send> + Send + 'static>(
    serve: impl Fn(tokio::net::TcpStream) -> F + Send + 'static,
) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    port
}

impl Machine {
    pub(crate) async fn start() -> Self {
        let plane = TestPlane::start(&testplane::paused_env()).await;
        plane.create_namespaces(&["default"]).await;
        plane
            .create(&NODES, None, &json!({"metadata": {"name": "n1"}}))
            .await;
        let api = TowerToHyperService::new(plane.server.client_service(UserInfo::new("system:node:n1", &[])));
        let api_port =
            listen(move |stream| http1::Builder::new().serve_connection(TokioIo::new(stream), api.clone()))
                .await;
        let is_healthy = Arc::new(AtomicBool::new(true));
        let health = hyper::service::service_fn({
            let is_healthy = is_healthy.clone();
            move |_| {
                let (code, body) = if is_healthy.load(Ordering::SeqCst) {
                    (200, "ok")
                } else {
                    (500, "no certificate")
                };
                std::future::ready(hyper::Response::builder().status(code).body(body.to_owned()))
            }
        });
        let health_port = listen(move |stream| {
            http1::Builder::new().serve_connection(TokioIo::new(stream), health.clone())
        })
        .await;

        let machine = Self {
            directory: tempfile::tempdir().unwrap(),
            plane,
            interrupt: runtime::CancellationToken::new(),
            health_port,
            shell: Vec::new(),
            is_healthy,
            _serial: SERIAL.lock().await,
        };
        let kubeconfig = json!({
            "current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}],
            "clusters": [{"name": "c", "cluster": {"server": format!("http://127.0.0.1:{api_port}")}}],
        });
        machine.write("etc/kubernetes/kubelet.conf", &kubeconfig.to_string());
        machine.write(
            "var/lib/kubelet/config.yaml",
            &format!("healthzPort: {health_port}\n"),
        );
        machine.write(
            KUBELET_FLAGS_FILE,
            "KUBELET_KUBEADM_ARGS=\"--node-ip=10.0.0.1\"\n",
        );
        fs::set_permissions(
            machine.root().join(KUBELET_FLAGS_FILE),
            fs::Permissions::from_mode(0o640),
        )
        .unwrap();
        machine.write("etc/systemd/system/other.service", "");
        machine.write("usr/local/bin/other", "");
        machine.script("program", "");
        machine.script(
            "systemctl",
            r#"echo "$*" >>calls; [ "$(wc -l <calls)" != "$(cat fail)" ] || { echo injected >&2; exit 1; }"#,
        );
        machine.fail_systemctl_call(0);
        machine
    }

    pub(crate) fn root(&self) -> PathBuf {
        self.path_outside_root("root")
    }

    pub(crate) fn path_outside_root(&self, name: &str) -> PathBuf {
        self.directory.path().canonicalize().unwrap().join(name)
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        let path = self.root().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    pub(crate) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.root().join(file)).unwrap()
    }

    pub(crate) fn script(&self, name: &str, body: &str) {
        let path = self.path_outside_root(name);
        fs::write(
            &path,
            format!("#!/bin/sh\ncd {}\n{body}\n", self.path_outside_root("").display()),
        )
        .unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Creates a fake crictl that lists these containers, and returns the `--crictl` flag for it.
    pub(crate) fn crictl(&self, listed: &Value) -> String {
        self.script("crictl", &format!(r#"echo "$*" >>calls; echo '{listed}'"#));
        format!("--crictl={}", self.path_outside_root("crictl").display())
    }

    /// Makes the systemctl call with this number fail, counting from the last [`Machine::take_calls`].
    pub(crate) fn fail_systemctl_call(&self, number: usize) {
        fs::write(self.path_outside_root("fail"), number.to_string()).unwrap();
    }

    pub(crate) fn set_proxy_unready(&self) {
        self.is_healthy.store(false, Ordering::SeqCst);
    }

    /// Returns the arguments of each systemctl and crictl call, and clears the call log.
    pub(crate) fn take_calls(&self) -> Vec<String> {
        let text = fs::read_to_string(self.path_outside_root("calls")).unwrap_or_default();
        fs::write(self.path_outside_root("calls"), "").unwrap();
        text.lines().map(str::to_owned).collect()
    }

    pub(crate) async fn labels(&self) -> Value {
        let node = self.plane.get(&NODES, None, "n1").await;
        json!(machinery::meta::labels(&node).cloned().unwrap_or_default())
    }

    /// The mode and the text of every file and directory.
    pub(crate) fn file_tree(&self) -> BTreeMap<PathBuf, (u32, String)> {
        fn walk(path: &Path, all: &mut BTreeMap<PathBuf, (u32, String)>) {
            let mode = fs::metadata(path).unwrap().permissions().mode();
            all.insert(
                path.to_owned(),
                (mode, fs::read_to_string(path).unwrap_or_default()),
            );
            for entry in fs::read_dir(path).into_iter().flatten() {
                walk(&entry.unwrap().path(), all);
            }
        }
        let mut all = BTreeMap::new();
        walk(&self.root(), &mut all);
        all
    }

    fn parse<T: clap::Args>(&self, flags: &[&str]) -> Result<T, String> {
        let root = format!("--root={}", self.root().display());
        let systemctl = format!("--systemctl={}", self.path_outside_root("systemctl").display());
        let parsed = Cli::try_parse_from([&["tombolo", "--edge", &root, &systemctl], flags].concat());
        parsed.map(|cli| cli.args).map_err(|error| error.to_string())
    }

    fn shell(&self) -> ProxyVariables {
        ProxyVariables::read(|name| Some(self.shell.iter().find(|it| it.0 == name)?.1.clone()))
    }

    /// Runs `join`, and returns its output or error.
    pub(crate) async fn join(&self, pool: &str, flags: &[&str]) -> Result<String, String> {
        let mut out = Vec::new();
        let port = self.health_port.to_string();
        let mut args: JoinArgs =
            self.parse(&[&["--serve-port", &port, "--nodepool-name", pool], flags].concat())?;
        args.host.shell = self.shell();
        let result = node_convert::join(
            &args,
            &self.path_outside_root("program"),
            &self.interrupt,
            &mut out,
        )
        .await;
        result
            .map(|()| String::from_utf8(out).unwrap())
            .map_err(|error| error.to_string())
    }

    pub(crate) async fn leave(&self, flags: &[&str]) -> Result<String, String> {
        let mut out = Vec::new();
        let mut args: LeaveArgs = self.parse(flags)?;
        args.host.shell = self.shell();
        let result = node_convert::leave(&args, &mut out).await;
        result
            .map(|()| String::from_utf8(out).unwrap())
            .map_err(|error| error.to_string())
    }
}
