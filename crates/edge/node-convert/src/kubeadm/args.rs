//! The flags of `join --edge ADDRESS` and `leave --edge --reset`. They have the names of `yurtadm`'s.

use std::fmt;
use std::path::PathBuf;

use clap::{Arg, Args};
use edge_api::keys::{DESIRED_NODE_POOL_LABEL, EDGE_WORKER_LABEL, NODE_POOL_LABEL};
use machinery::names;

use crate::{HELP_HEADING, HostArgs};

/// The flags of `yurtadm join` that are refused, each with the reason.
const UNSUPPORTED: [(&str, &str); 9] = [
    (
        "config",
        "run `kubeadm join --config`, and then `join --edge` without an address",
    ),
    ("host-control-plane-addr", "there are no local nodes"),
    (
        "kubernetes-resource-server",
        "nothing is downloaded; install kubeadm and the kubelet first",
    ),
    ("organizations", "the proxy uses the kubelet's certificate"),
    ("pause-image", "set the sandbox image in the container runtime"),
    ("static-pods", "put the manifests into /etc/kubernetes/manifests"),
    ("yurthub-binary-url", "this program installs itself as the proxy"),
    ("yurthub-image", "this program installs itself as the proxy"),
    (
        "yurthub-server-addr",
        "the kubelet reaches the proxy on 127.0.0.1",
    ),
];

/// How a machine that is not yet a node joins the cluster.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = HELP_HEADING, args = UNSUPPORTED.map(unsupported))]
pub struct BootstrapArgs {
    /// First join the cluster with `kubeadm join`, at this API server: HOST:PORT, or several separated by commas.
    #[arg(id = "runs-kubeadm", value_name = "ADDRESS", value_parser = addresses, requires = "edge", conflicts_with = "chroot")]
    pub address: Option<String>,
    /// The bootstrap token, from `kubeadm token create` [default: the variable `TOMBOLO_JOIN_TOKEN`].
    #[arg(long, requires = "runs-kubeadm")]
    pub(super) token: Option<Token>,
    // A separate argument, because clap would apply the requirements of --token whenever the variable is set.
    #[arg(long, env = "TOMBOLO_JOIN_TOKEN", hide = true, help_heading = None)]
    pub(super) default_token: Option<Token>,
    /// The hash of the cluster CA's public key, sha256:HEX; several are separated by commas.
    #[arg(long, value_name = "HASH", value_delimiter = ',', requires = "runs-kubeadm")]
    pub(super) discovery_token_ca_cert_hash: Vec<String>,
    /// Trust the CA without verifying its hash. Anyone who knows the token can then impersonate the cluster.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", requires = "runs-kubeadm")]
    pub(super) discovery_token_unsafe_skip_ca_verification: Option<bool>,
    /// The labels with which the kubelet registers the Node, separated by commas.
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = label, requires = "runs-kubeadm")]
    pub(super) node_labels: Vec<String>,
    #[arg(long, value_parser = ["edge"], hide = true, requires = "runs-kubeadm")]
    node_type: Option<String>,
    #[arg(long, value_parser = ["true"], num_args = 0..=1, require_equals = true, hide = true, requires = "runs-kubeadm")]
    reuse_cni_bin: Option<String>,
    #[command(flatten)]
    pub(super) kubeadm: KubeadmArgs,
}

/// How a node is reverted or reset.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = HELP_HEADING, arg = unsupported(("cert-dir", "only /etc/kubernetes/pki is emptied")))]
#[group(id = "edge-leave")]
pub struct LeaveArgs {
    /// The machine.
    #[command(flatten)]
    pub host: HostArgs,
    /// Also leave the cluster: `kubeadm reset` removes the pods and the credentials. It does not ask, and needs no
    /// API server.
    #[arg(id = "runs-kubeadm", long = "reset", requires = "edge", conflicts_with_all = ["chroot", "keep_containers", "node_name"])]
    pub(super) reset: bool,
    #[arg(short, long, hide = true, requires = "runs-kubeadm")]
    force: bool,
    #[command(flatten)]
    pub(super) kubeadm: KubeadmArgs,
}

#[derive(Debug, Clone, Args)]
pub(super) struct KubeadmArgs {
    /// The socket of the container runtime [default: the one that kubeadm finds].
    #[arg(long, value_name = "SOCKET", requires = "runs-kubeadm")]
    pub(super) cri_socket: Option<String>,
    /// The checks of kubeadm whose errors are only warnings, separated by commas, or `all`.
    #[arg(long, value_name = "CHECK", value_delimiter = ',', requires = "runs-kubeadm")]
    pub(super) ignore_preflight_errors: Vec<String>,
    /// The program to run in place of kubeadm, with the kubelet beside it. With --root there is no default.
    #[arg(long = "kubeadm", requires = "runs-kubeadm")]
    pub(super) program: Option<PathBuf>,
}

/// A bootstrap token. It is validated after parsing, because clap prints the values that it rejects.
#[derive(Clone)]
pub(super) struct Token(pub(super) String);

impl From<&str> for Token {
    fn from(text: &str) -> Self {
        Self(
            machinery::encoding::decode_lossy(text.as_bytes())
                .trim()
                .to_owned(),
        )
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}

fn unsupported((name, reason): (&'static str, &'static str)) -> Arg {
    let refuse = move |_: &str| Err::<String, _>(format!("this flag of yurtadm is not supported: {reason}"));
    Arg::new(name).long(name).hide(true).value_parser(refuse)
}

fn addresses(text: &str) -> Result<String, &'static str> {
    let text = text.replace("https://", "");
    let is_valid = text.split(',').all(|address| {
        let (host, port) = address.rsplit_once(':').unwrap_or_default();
        let is_ambiguous = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
        !host.is_empty() && !host.contains(['/', ' ']) && !is_ambiguous && port.parse::<u16>().is_ok()
    });
    is_valid
        .then_some(text)
        .ok_or("expected the HOST:PORT of an API server, for --edge; put an IPv6 address in brackets")
}

fn label(text: &str) -> Result<String, String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    // A Node that registered with a pool would get a conversion Job during the join.
    if [NODE_POOL_LABEL, DESIRED_NODE_POOL_LABEL, EDGE_WORKER_LABEL].contains(&key) {
        return Err("use --nodepool-name instead".to_owned());
    }
    names::validate_label_key(key).and(names::validate_label_value(value))?;
    Ok(text.to_owned())
}
