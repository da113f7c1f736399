//! One edge node: a proxy on a loopback address of its own. Tombolo and YurtHub get the same flags and files.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use kube_http::pki::{Credential, Identity, Kubeconfig};
use serde_json::json;
use tokio::net::TcpStream;

use super::cloud::Cloud;
use super::{POOL, until};
use crate::servers::{self, Process};

const PROXY_PORT: u16 = 17_461;
const STATUS_PORT: u16 = 17_467;
/// What the clients of Kubernetes' own components send.
pub(super) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf,application/json";

pub(super) fn name(index: usize) -> String {
    format!("edge-{index}")
}

pub(super) fn ip(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1, 1 + index as u8)
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Program<'a> {
    Tombolo,
    YurtHub(&'a Path),
}

impl Program<'_> {
    fn command(self) -> anyhow::Result<Command> {
        Ok(match self {
            Self::Tombolo => {
                let other = std::env::var_os("TOMBOLO_NODE").map(PathBuf::from);
                let mut command = Command::new(other.map_or_else(servers::tombolo_node, Ok)?);
                command.arg("edge");
                command
            }
            // YurtHub writes to /var/lib/yurthub whatever its flags say, so it gets a /var/lib of its own.
            Self::YurtHub(path) => {
                let mut command = Command::new("unshare");
                let script = r#"mount -t tmpfs none /var/lib && exec "$0" "$@""#;
                command
                    .args(["--map-root-user", "--mount", "sh", "-c", script])
                    .arg(path);
                command
            }
        })
    }
}

pub(super) struct Node {
    index: usize,
    command: Command,
    folder: PathBuf,
    process: Option<Process>,
}

impl Node {
    /// Starts a node that has joined before, and waits until it is ready. `server` is the cloud or a link to it.
    pub(super) async fn start(
        program: Program<'_>,
        index: usize,
        cloud: &Cloud,
        server: SocketAddr,
        folder: PathBuf,
    ) -> anyhow::Result<Self> {
        let (root, url) = (folder.join("root"), format!("https://{server}"));
        write_credentials(index, cloud, &url, &root)?;
        let mut command = program.command()?;
        for flag in ["--node-ip", "--bind-address", "--bind-proxy-address"] {
            command.arg(format!("{flag}={}", ip(index)));
        }
        command
            .args([
                format!("--server-addr={url}"),
                format!("--node-name={}", name(index)),
                format!("--nodepool-name={POOL}"),
                format!("--proxy-port={PROXY_PORT}"),
                format!("--serve-port={STATUS_PORT}"),
                format!("--root-dir={}", root.display()),
                format!("--disk-cache-path={}", folder.join("cache").display()),
                format!("--bootstrap-file={}", root.join("node.kubeconfig").display()),
            ])
            .args([
                "--proxy-secure-port=17468",
                "--multiplexer-port=17469",
                "--enable-dummy-if=false",
            ])
            .args([
                "--enable-node-pool=false",
                "--discovery-token-unsafe-skip-ca-verification",
            ]);
        let mut node = Self {
            index,
            command,
            folder,
            process: None,
        };
        node.restart().await?;
        Ok(node)
    }

    /// Kills the proxy if it runs, starts it, and returns the time from then until it is ready.
    pub(super) async fn restart(&mut self) -> anyhow::Result<Duration> {
        self.process = None;
        let began = Instant::now();
        self.process = Some(servers::start(&mut self.command, &self.folder)?);
        let address = (ip(self.index), STATUS_PORT).into();
        let is_ready = async || {
            Connection::to(address, "bench")
                .await?
                .drain("/v1/readyz")
                .await
                .map(drop)
        };
        let ready = until(is_ready).await;
        ready.with_context(|| format!("see {}", self.folder.join(servers::LOG).display()))?;
        Ok(began.elapsed())
    }

    /// A line of `/proc/PID/status`, in MB.
    pub(super) fn memory_mb(&self, line: &str) -> anyhow::Result<f64> {
        Ok(self.process.as_ref().context("not running")?.memory_kib(line)? * 1_024.0 / 1e6)
    }

    /// The node's credential as a kubeconfig with inline data.
    pub(super) fn kubeconfig(&self) -> PathBuf {
        self.folder.join("root/node.kubeconfig")
    }

    pub(super) async fn connect(&self, user_agent: &'static str) -> anyhow::Result<Connection> {
        Connection::to((ip(self.index), PROXY_PORT).into(), user_agent).await
    }

    /// Waits until the proxy has noticed that its link is cut: it then refuses deletions itself.
    pub(super) async fn until_offline(&self) -> anyhow::Result<()> {
        until(async || {
            let mut connection = self.connect("kubelet").await?;
            let status = connection
                .send(Method::DELETE, "/api/v1/namespaces/default/pods/none", PROTOBUF)
                .await?
                .status();
            ensure!(
                status == StatusCode::FORBIDDEN,
                "a deletion is answered with {status}"
            );
            Ok(())
        })
        .await
    }
}

/// Writes the root directory as YurtHub leaves it after its bootstrap.
fn write_credentials(index: usize, cloud: &Cloud, url: &str, root: &Path) -> anyhow::Result<()> {
    let (env, lifetime, pki) = (clock::Env::system(), "8760h".parse()?, root.join("pki"));
    let user = format!("system:node:{}", name(index));
    let client = cloud
        .ca
        .issue_client(&user, &["system:nodes".into()], lifetime, &env)?;
    let names = [
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        "kubernetes.default.svc.cluster.local",
        "10.96.0.1",
        "169.254.2.1",
        &ip(index).to_string(),
    ];
    let server = cloud
        .ca
        .issue_server(&user, &names.map(str::to_owned), lifetime, &env)?;
    let pem = |identity: &Identity| identity.certificate_pem.clone() + identity.key_pem.expose();
    let current = pki.join("yurthub-current.pem");
    fs::create_dir_all(&pki)?;
    fs::write(pki.join("ca.crt"), cloud.ca.certificate_pem())?;
    fs::write(&current, pem(&client))?;
    fs::write(pki.join("yurthub-server-current.pem"), pem(&server))?;
    let hub_config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "default-context",
        "clusters": [{"name": "default-cluster", "cluster": {"server": url, "certificate-authority": pki.join("ca.crt")}}],
        "users": [{"name": "default-auth", "user": {"client-certificate": current, "client-key": current}}],
        "contexts": [{"name": "default-context", "context": {"cluster": "default-cluster", "user": "default-auth"}}],
    });
    fs::write(root.join("yurthub.conf"), hub_config.to_string())?;
    let inline = Kubeconfig {
        cluster: "cloud".into(),
        server: url.into(),
        certificate_authority_pem: Some(cloud.ca.certificate_pem().into()),
        user,
        credential: Credential::Certificate(client),
        namespace: None,
    };
    Ok(fs::write(root.join("node.kubeconfig"), inline.to_text())?)
}

/// One plain HTTP/1.1 connection without credentials, as the kubelet has.
pub(super) struct Connection {
    sender: SendRequest<Empty<Bytes>>,
    host: String,
    user_agent: &'static str,
}

impl Connection {
    async fn to(address: SocketAddr, user_agent: &'static str) -> anyhow::Result<Self> {
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        let (sender, connection) = http1::handshake(TokioIo::new(tcp)).await?;
        tokio::spawn(connection);
        Ok(Self {
            sender,
            host: address.to_string(),
            user_agent,
        })
    }

    async fn send(&mut self, method: Method, path: &str, accept: &str) -> anyhow::Result<Response<Incoming>> {
        let request = Request::builder().method(method).uri(path);
        let request = request
            .header(header::HOST, &self.host)
            .header(header::USER_AGENT, self.user_agent);
        self.sender.ready().await?;
        Ok(self
            .sender
            .send_request(request.header(header::ACCEPT, accept).body(Empty::new())?)
            .await?)
    }

    /// The body of a GET, which must succeed.
    pub(super) async fn get(&mut self, path: &str, accept: &str) -> anyhow::Result<Incoming> {
        let response = self.send(Method::GET, path, accept).await?;
        ensure!(response.status().is_success(), "{path}: {}", response.status());
        Ok(response.into_body())
    }

    /// Reads a whole answer in JSON.
    pub(super) async fn drain(&mut self, path: &str) -> anyhow::Result<Bytes> {
        Ok(self
            .get(path, "application/json")
            .await?
            .collect()
            .await?
            .to_bytes())
    }
}
