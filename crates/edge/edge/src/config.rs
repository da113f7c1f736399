//! The proxy's configuration as plain values. [`Config::check`] reports every value that cannot be used.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use edge_policy::filter::FilterSet;
use kube_http::pki::Secret;

/// The prefix of the certificate organization that names a tenant's namespace.
const TENANT_PREFIX: &str = "openyurt:tenant:";

/// Whether the proxy runs on an edge node or a cloud node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The cloud may become unreachable: responses are cached on disk.
    Edge,
    /// A node beside the control plane: filters and shared watches only.
    Cloud,
}

/// How an API server is chosen among the healthy ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Balance {
    /// Each server in turn.
    RoundRobin,
    /// The first healthy server.
    Priority,
}

/// Where the node's credential comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Bootstrap {
    /// A kubeconfig, read again when it changes.
    Kubeconfig(PathBuf),
    /// The kubelet's own files, read again when they change.
    KubeletCertificate {
        /// The cluster CA, PEM.
        ca_file: PathBuf,
        /// The client certificate and its key, PEM.
        certificate_file: PathBuf,
    },
    /// A certificate of the proxy's own, first requested with a bootstrap token and then rotated.
    Token(TokenBootstrap),
}

/// How the first certificate is requested.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TokenBootstrap {
    /// A kubeconfig with a bootstrap token.
    pub file: Option<PathBuf>,
    /// A bootstrap token; the CA is then discovered from `kube-public/cluster-info`.
    pub join_token: Option<Secret>,
    /// `sha256:HEX` of the public key of each CA that is accepted.
    pub ca_hashes: Vec<String>,
    /// Accept a discovered CA on the token's signature alone.
    pub skip_ca_verification: bool,
}

/// The interface that holds the address at which pods reach the proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dummy {
    /// The interface name, at most 15 bytes.
    pub name: String,
    /// Its first address, and optionally one of the other IP family, which is used only if the cluster needs it.
    pub ips: Vec<IpAddr>,
}

impl Dummy {
    /// The default addresses, the one in the family of `bind_address` first.
    pub fn default_ips(bind_address: IpAddr) -> Vec<IpAddr> {
        let mut ips: Vec<IpAddr> = vec![
            Ipv4Addr::new(169, 254, 2, 1).into(),
            Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 2, 1).into(),
        ];
        ips.sort_by_key(|ip| ip.is_ipv4() != bind_address.is_ipv4());
        ips
    }
}

/// How API servers are probed and the node's Lease is renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probing {
    /// The interval between probes of a healthy server, and between Lease renewals. Default 10 s.
    pub interval: Duration,
    /// The timeout of one attempt. Default 2 s.
    pub timeout: Duration,
    /// Failed attempts in a row that make a server unhealthy. Default 3.
    pub attempts: u32,
    /// Consecutive successful probes that make a server healthy again. Default 2.
    pub healthy_threshold: u32,
    /// How long the Lease is renewed after the kubelet last wrote it. Default 40 s.
    pub kubelet_grace: Duration,
}

impl Default for Probing {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(10),
            timeout: Duration::from_secs(2),
            attempts: 3,
            healthy_threshold: 2,
            kubelet_grace: Duration::from_secs(40),
        }
    }
}

#[derive(Debug, Clone)]
pub struct Config {
    pub node_name: String,
    pub pool_name: String,
    /// The only address at which the node serves its pool; by default it serves at all.
    pub node_ip: Option<IpAddr>,
    /// The namespace of `yurt-hub-cfg` and of the pool leaders' ConfigMap.
    pub namespace: String,
    /// Whether this is an edge node or a cloud node.
    pub mode: Mode,
    /// The API server URLs, normalized by [`server_url`]. If empty, the kubeconfig's server is used.
    pub servers: Vec<String>,
    /// The load-balancing policy across the servers.
    pub balance: Balance,
    /// The health probe settings.
    pub probing: Probing,
    /// Where the node's credential comes from.
    pub bootstrap: Bootstrap,
    /// Further organizations of the client certificate.
    pub organizations: Vec<String>,
    /// The CAs that sign client certificates, PEM, where they are not the cluster CA.
    pub client_ca_pem: Option<String>,
    /// The Leases that are renewed offline, as `NAMESPACE/NAME`.
    pub offline_leases: Vec<String>,
    /// The directory for certificates and keys.
    pub root_dir: PathBuf,
    /// The directory of the mirror, and of YurtHub's cache if there is one.
    pub cache_dir: PathBuf,
    /// The kubelet's static pod manifests.
    pub static_pod_dir: PathBuf,
    /// The listen address for health, metrics, status and upgrades.
    pub admin_address: SocketAddr,
    /// The proxy's plain HTTP listen address.
    pub proxy_address: SocketAddr,
    /// The port of the proxy with TLS, for pods.
    pub secure_port: u16,
    /// The port at which pool leaders serve their followers.
    pub multiplexer_port: u16,
    /// The dummy interface, if enabled.
    pub dummy: Option<Dummy>,
    /// The minimum duration of a watch that sets no timeout.
    pub min_request_timeout: Duration,
    /// The interval between garbage collections of the mirror.
    pub gc_period: Duration,
    /// The group, version and name of each resource that is read through the pool leader.
    pub pool_scope: Vec<(String, String, String)>,
    /// Names of filters that are off; `*` for all.
    pub disabled_filters: Vec<String>,
    /// Service topology reads a pool's nodes from its NodePool.
    pub node_pool_topology: bool,
    /// Service topology reads a pool's nodes from NodeBuckets. Overrides `node_pool_topology`.
    pub node_bucket_topology: bool,
    /// The settings of the TLS listeners.
    pub tls: kube_http::pki::TlsOptions,
}

impl Config {
    /// The defaults for a node of a pool.
    pub fn for_node(node_name: &str, pool_name: &str) -> Self {
        let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
        let scope = |group: &str, resource: &str| (group.to_owned(), "v1".to_owned(), resource.to_owned());
        Self {
            node_name: node_name.to_owned(),
            pool_name: pool_name.to_owned(),
            node_ip: None,
            namespace: "kube-system".to_owned(),
            mode: Mode::Edge,
            servers: Vec::new(),
            balance: Balance::RoundRobin,
            probing: Probing::default(),
            bootstrap: Bootstrap::Token(TokenBootstrap::default()),
            organizations: Vec::new(),
            client_ca_pem: None,
            offline_leases: Vec::new(),
            root_dir: "/var/lib/yurthub".into(),
            cache_dir: "/etc/kubernetes/cache".into(),
            static_pod_dir: "/etc/kubernetes/manifests".into(),
            admin_address: (loopback, 10_267).into(),
            proxy_address: (loopback, 10_261).into(),
            secure_port: 10_268,
            multiplexer_port: 10_269,
            dummy: Some(Dummy {
                name: "hub-dummy0".to_owned(),
                ips: Dummy::default_ips(loopback),
            }),
            min_request_timeout: Duration::from_mins(30),
            gc_period: Duration::from_mins(120),
            pool_scope: vec![scope("", "services"), scope("discovery.k8s.io", "endpointslices")],
            disabled_filters: Vec::new(),
            node_pool_topology: true,
            node_bucket_topology: false,
            tls: kube_http::pki::TlsOptions::default(),
        }
    }

    /// The addresses at which pods can reach the proxy.
    pub fn pod_facing_ips(&self) -> Vec<IpAddr> {
        let dummy = self.dummy.as_ref().map(|dummy| dummy.ips.clone());
        dummy.unwrap_or_else(|| vec![self.proxy_address.ip()])
    }

    /// The tenant's namespace, if the node belongs to one.
    pub fn tenant(&self) -> Option<&str> {
        let mut organizations = self.organizations.iter();
        organizations.find_map(|name| name.strip_prefix(TENANT_PREFIX))
    }

    /// Checks the values.
    ///
    /// # Errors
    /// Every problem, each beginning with its flag.
    pub fn check(&self) -> Result<(), Vec<String>> {
        let mut problems = Vec::new();
        for (flag, name) in [
            ("--node-name", &self.node_name),
            ("--nodepool-name", &self.pool_name),
            ("--namespace", &self.namespace),
        ] {
            if let Err(problem) = machinery::names::is_dns1123_subdomain(name) {
                problems.push(format!("{flag} {name:?}: {problem}"));
            }
        }
        if self.servers.is_empty() && !matches!(self.bootstrap, Bootstrap::Kubeconfig(_)) {
            problems.push("--server-addr: specify an API server, or use --kubeconfig".to_owned());
        }
        if let Bootstrap::Token(token) = &self.bootstrap {
            problems.extend(token.problems());
        }
        if let Err(error) = FilterSet::parse(self.disabled_filters.iter().map(String::as_str)) {
            problems.push(format!("--disabled-resource-filters: {error}"));
        }
        if let Some(Err(error)) = self.client_ca_pem.as_deref().map(kube_http::pki::roots) {
            problems.push(format!("--client-ca-file: {error}"));
        }
        for lease in &self.offline_leases {
            let is_name = |name| machinery::names::is_dns1123_subdomain(name).is_ok();
            if !lease
                .split_once('/')
                .is_some_and(|(namespace, name)| is_name(namespace) && is_name(name))
            {
                problems.push(format!("--offline-leases {lease:?} is not NAMESPACE/NAME"));
            }
        }
        problems.extend(self.dummy.iter().flat_map(Dummy::problems));
        for (flag, is_zero) in [
            ("--heartbeat-interval-seconds", self.probing.interval.is_zero()),
            ("--heartbeat-timeout-seconds", self.probing.timeout.is_zero()),
            ("--heartbeat-failed-retry", self.probing.attempts == 0),
            ("--min-request-timeout", self.min_request_timeout.is_zero()),
        ] {
            problems.extend(is_zero.then(|| format!("{flag} must be more than 0")));
        }
        if problems.is_empty() {
            Ok(())
        } else {
            Err(problems)
        }
    }
}

impl TokenBootstrap {
    fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        match (&self.file, &self.join_token) {
            (None, None) => problems.push(
                "--bootstrap-mode token needs --bootstrap-file or --join-token; or use --kubeconfig, or \
                 --bootstrap-mode kubeletcertificate"
                    .to_owned(),
            ),
            (None, Some(_)) if self.ca_hashes.is_empty() && !self.skip_ca_verification => problems.push(
                "--join-token needs --discovery-token-ca-cert-hash, or \
                 --discovery-token-unsafe-skip-ca-verification"
                    .to_owned(),
            ),
            _ => {}
        }
        if let Some(token) = &self.join_token
            && !is_bootstrap_token(token.expose())
        {
            problems.push("--join-token is not of the form abcdef.0123456789abcdef".to_owned());
        }
        for hash in &self.ca_hashes {
            let digits = hash.strip_prefix("sha256:").unwrap_or_default();
            if digits.len() != 64 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                problems.push(format!(
                    "--discovery-token-ca-cert-hash {hash:?} is not sha256: and 64 hexadecimal digits"
                ));
            }
        }
        problems
    }
}

impl Dummy {
    fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let is_invalid = |letter: char| !letter.is_ascii_graphic() || "/:".contains(letter);
        if !(1..=15).contains(&self.name.len()) || self.name.contains(is_invalid) {
            problems.push(format!(
                "--dummy-if-name {:?} is not an interface name of 1 to 15 characters",
                self.name
            ));
        }
        // The address 169.254.1.1 is excluded because Calico uses it as its gateway.
        if let [IpAddr::V4(ip), ..] = self.ips[..]
            && (!ip.is_link_local() || matches!(ip.octets(), [_, _, 31, _] | [_, _, 1, 1]))
        {
            problems.push(format!(
                "--dummy-if-ip {ip} must be in 169.254.0.0/16, and neither 169.254.1.1 nor in 169.254.31.0/24"
            ));
        }
        problems
    }
}

/// Whether a string has the form of a Kubernetes bootstrap token.
pub(crate) fn is_bootstrap_token(text: &str) -> bool {
    let is_valid_part = |part: &str, length| {
        part.len() == length && part.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9'))
    };
    text.split_once('.')
        .is_some_and(|(id, secret)| is_valid_part(id, 6) && is_valid_part(secret, 16))
}

/// An API server's URL without a final slash. A missing scheme is `https`.
///
/// # Errors
/// For another scheme, or no host.
pub fn server_url(text: &str) -> Result<String, String> {
    let text = text.trim();
    let rest = text.strip_prefix("https://").unwrap_or(text);
    let url = format!("https://{}", rest.trim_end_matches('/'));
    let parsed = url.parse::<http::Uri>().ok();
    let has_host = parsed.is_some_and(|url| url.host().is_some_and(|host| !host.is_empty()));
    if rest.contains("://") || !has_host {
        return Err(format!("{text:?} is not of the form https://HOST:PORT"));
    }
    Ok(url)
}

/// Reads `GROUP/VERSION/RESOURCE`; the core group is empty.
///
/// # Errors
/// For any other form.
pub fn pool_scope_resource(text: &str) -> Result<(String, String, String), String> {
    match text.trim().split('/').collect::<Vec<_>>()[..] {
        [group, version, resource] if !version.is_empty() && !resource.is_empty() => {
            Ok((group.to_owned(), version.to_owned(), resource.to_owned()))
        }
        _ => Err(format!(
            "{text:?} is not GROUP/VERSION/RESOURCE, such as /v1/services"
        )),
    }
}
