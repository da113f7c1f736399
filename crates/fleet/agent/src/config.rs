//! The agent's configuration.

use std::collections::BTreeMap;
use std::time::Duration;

use distribution::services::export::FeatureGate;
use fleet_api::clusters::SyncMode;
use fleet_api::gates::{self, GateError};
use machinery::names;

use crate::error::ConfigError;
use crate::metrics::Metrics;

/// The longest cluster name.
const NAME_LIMIT: usize = 60;

/// The agent's configuration. [`Config::new`] sets the defaults, and [`Config::check`] reports every problem.
#[derive(Debug, Clone)]
pub struct Config {
    /// The URL of the hub's API server. Required.
    pub hub_url: String,
    /// Bootstrap token (`abcdef.0123456789abcdef`) or service account token. Required.
    pub registration_token: String,
    /// The cluster's name. If `None`, it is taken from an earlier request or generated. At most 60 characters.
    pub cluster_name: Option<String>,
    /// The prefix of a generated name. Default `clusternet-cluster`, at most 54 characters.
    pub cluster_name_prefix: String,
    /// The requested cluster namespace. If `None`, the hub chooses one. At most 63 characters.
    pub cluster_namespace: Option<String>,
    /// Default `StandardCluster`.
    pub cluster_type: String,
    /// The sync mode requested at registration. Afterwards the ManagedCluster's field takes precedence. Default Pull.
    pub sync_mode: SyncMode,
    /// Labels for the ManagedCluster.
    pub cluster_labels: BTreeMap<String, String>,
    /// The agent's namespace in the member. Default `clusternet-system`.
    pub namespace: String,
    /// The leader election Lease in that namespace. Its UID is the cluster ID. Default `clusternet-agent`.
    pub lease_name: String,
    /// This replica's leader election identity, `HOST_UUID`. Required and unique.
    pub identity: String,
    /// The agent version to report.
    pub version: String,
    /// The lifetime of the tokens that the agent requests to replace its long-lived registration credential. They are
    /// renewed at half their lifetime. `None` keeps the long-lived token. Default 30 days, at least 10 min.
    pub token_lifetime: Option<Duration>,
    /// The interval between status reports. Default 3 min, at least 1 s.
    pub report_interval: Duration,
    /// Use longer intervals on the link to the hub, unless the ManagedCluster's annotation says otherwise.
    pub is_metered: bool,
    /// The interval between samples of the member's state. Default 20 s, at least 1 s.
    pub collect_interval: Duration,
    /// Take pod counts and usage from the metrics API. Default off: pods are counted by a watch, usage is left out.
    pub use_metrics_server: bool,
    /// Which node labels become labels of the ManagedCluster.
    pub promotion: LabelPromotion,
    pub predictor: PredictorConfig,
    /// The QPS limit for the hub's requests, as reported in the status. Default 50.
    pub kube_qps: f64,
    /// The burst limit for the hub's requests, as reported in the status. Default 100.
    pub kube_burst: i32,
    pub gates: Gates,
    /// The URL of the member's API server, which the hub dials through the tunnel or pushes to.
    pub member_url: String,
    /// The CA (PEM) of the member's API server. If empty, it is read from the ConfigMap `kube-root-ca.crt`.
    pub member_ca: Vec<u8>,
    /// Additional `host:port` targets that the hub may dial, or `*` for all. The member's API server is always allowed.
    pub tunnel_targets: Vec<String>,
    /// The Service CIDR to report if it cannot be discovered, such as `10.96.0.0/12`.
    pub service_cidr: Option<String>,
    /// The pod CIDR to report if it cannot be discovered, such as `10.244.0.0/16`.
    pub cluster_cidr: Option<String>,
    /// The number of Descriptions reconciled concurrently. Default 2.
    pub workers: usize,
    /// The interval between full resyncs of a Description. Default 30 minutes.
    pub resync_period: Duration,
    /// The Helm binary. Default none.
    pub helm: helm::Helm,
    /// The leader election lease duration. Default 15 s.
    pub lease_duration: Duration,
    /// How long the leader keeps trying to renew its lease. Default 10 s.
    pub renew_deadline: Duration,
    /// The interval between leader election attempts. Default 2 s.
    pub retry_period: Duration,
    /// Keep a clone to serve the metrics.
    pub metrics: Metrics,
    /// The settings of its status listener, whose problems it reports.
    pub tls: kube_http::pki::TlsOptions,
}

/// Which node labels become labels of the ManagedCluster.
#[derive(Debug, Clone, PartialEq)]
pub struct LabelPromotion {
    /// Prefixes of the labels' keys. Default `node.clusternet.io/`.
    pub prefixes: Vec<String>,
    /// Share of the worker nodes that must have the value, 0 to 1. Default 0.8.
    pub threshold: f64,
}

/// The location of the replica predictor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PredictorConfig {
    /// The base URL of an external predictor that replaces the built-in one. Default none.
    pub address: String,
    /// Whether the scheduler may call the external predictor without the tunnel. Default false.
    pub direct_access: bool,
    /// The `localhost` port under which the tunnel exposes the built-in predictor. Default 8080.
    pub port: u16,
}

impl Default for PredictorConfig {
    fn default() -> Self {
        Self {
            address: String::new(),
            direct_access: false,
            port: 8_080,
        }
    }
}

/// The agent's feature gates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gates {
    /// Keep a tunnel to the hub. Default on.
    pub socket_connection: bool,
    /// Allow the hub to push. Default off.
    pub app_pusher: bool,
    /// Undo drift and report the objects' status. Default on.
    pub recovery: bool,
    /// Offer a predictor. Default on.
    pub predictor: bool,
    /// Reconcile ServiceExports. Default off, which withdraws existing exports.
    pub multi_cluster_service: bool,
}

impl Default for Gates {
    fn default() -> Self {
        Self {
            socket_connection: true,
            app_pusher: false,
            recovery: true,
            predictor: true,
            multi_cluster_service: false,
        }
    }
}

impl Gates {
    /// Parses `--feature-gates` ([`fleet_api::gates`]).
    ///
    /// # Errors
    /// For the first invalid pair.
    pub fn parse(text: &str) -> Result<Self, GateError> {
        let known = [
            "AppPusher",
            "MultiClusterService",
            "Predictor",
            "Recovery",
            "SocketConnection",
        ];
        let overrides = gates::parse(text, &known)?;
        let default = Self::default();
        let gate = |name, default| overrides.get(name).copied().unwrap_or(default);
        Ok(Self {
            socket_connection: gate("SocketConnection", default.socket_connection),
            app_pusher: gate("AppPusher", default.app_pusher),
            recovery: gate("Recovery", default.recovery),
            predictor: gate("Predictor", default.predictor),
            multi_cluster_service: gate("MultiClusterService", default.multi_cluster_service),
        })
    }

    /// Returns whether ServiceExports are served.
    pub(crate) fn exports(self) -> FeatureGate {
        if self.multi_cluster_service {
            FeatureGate::On
        } else {
            FeatureGate::Off
        }
    }
}

impl Default for LabelPromotion {
    fn default() -> Self {
        Self {
            prefixes: vec![fleet_api::labels::NODE_PREFIX.to_owned()],
            threshold: 0.8,
        }
    }
}

impl Config {
    /// Creates a configuration from the required values and the defaults.
    pub fn new(
        hub_url: impl Into<String>,
        registration_token: impl Into<String>,
        identity: impl Into<String>,
    ) -> Self {
        Self {
            hub_url: hub_url.into(),
            registration_token: registration_token.into(),
            cluster_name: None,
            cluster_name_prefix: "clusternet-cluster".to_owned(),
            cluster_namespace: None,
            cluster_type: "StandardCluster".to_owned(),
            sync_mode: SyncMode::Pull,
            cluster_labels: BTreeMap::new(),
            namespace: fleet_api::names::SYSTEM_NAMESPACE.to_owned(),
            lease_name: fleet_api::names::AGENT.to_owned(),
            identity: identity.into(),
            version: format!(
                "{}{}",
                fleet_api::names::AGENT_VERSION_PREFIX,
                env!("CARGO_PKG_VERSION")
            ),
            token_lifetime: Some(Duration::from_hours(30 * 24)),
            report_interval: Duration::from_mins(3),
            is_metered: false,
            collect_interval: Duration::from_secs(20),
            use_metrics_server: false,
            promotion: LabelPromotion::default(),
            predictor: PredictorConfig::default(),
            kube_qps: 50.0,
            kube_burst: 100,
            gates: Gates::default(),
            member_url: String::new(),
            member_ca: Vec::new(),
            tunnel_targets: Vec::new(),
            service_cidr: None,
            cluster_cidr: None,
            workers: 2,
            helm: helm::Helm::default(),
            lease_duration: Duration::from_secs(15),
            resync_period: deployer::RESYNC_PERIOD,
            renew_deadline: Duration::from_secs(10),
            retry_period: Duration::from_secs(2),
            metrics: Metrics::default(),
            tls: kube_http::pki::TlsOptions::default(),
        }
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// Lists every problem.
    pub fn check(&self) -> Result<(), ConfigError> {
        let mut problems = Vec::new();
        let mut require = |is_valid: bool, problem: String| {
            if !is_valid {
                problems.push(problem);
            }
        };
        require(
            self.hub_url.starts_with("https://") || self.hub_url.starts_with("http://"),
            format!(
                "--cluster-reg-parent-url: {:?} is not an http or https URL",
                self.hub_url
            ),
        );
        require(
            is_token(&self.registration_token),
            "--cluster-reg-token: neither a bootstrap token nor a service account token".to_owned(),
        );
        let limit = Duration::from_mins(10);
        require(
            self.token_lifetime.is_none_or(|lifetime| lifetime >= limit),
            "--cluster-token-lifetime: must be at least 10m, the minimum in Kubernetes, or 0s to keep the \
             long-lived token"
                .to_owned(),
        );
        if let Some(name) = &self.cluster_name {
            require(
                name.len() <= NAME_LIMIT && names::is_dns1123_label(name).is_ok(),
                format!("--cluster-reg-name: {name:?} is not a DNS label of at most {NAME_LIMIT} characters"),
            );
        }
        let prefix_limit = NAME_LIMIT - fleet_api::names::SUFFIX_LENGTH - 1;
        require(
            self.cluster_name_prefix.len() <= prefix_limit
                && names::is_dns1123_label(&self.cluster_name_prefix).is_ok(),
            format!(
                "--cluster-reg-name-prefix: {:?} is not a DNS label of at most {prefix_limit} characters",
                self.cluster_name_prefix
            ),
        );
        if let Some(namespace) = &self.cluster_namespace {
            require(
                names::is_dns1123_label(namespace).is_ok(),
                format!("--cluster-reg-namespace: {namespace:?} is not a DNS label of at most 63 characters"),
            );
        }
        require(
            self.sync_mode != SyncMode::Push || self.gates.app_pusher,
            "--cluster-sync-mode: Push needs the feature gate AppPusher".to_owned(),
        );
        for (flag, interval) in [
            ("--cluster-status-update-frequency", self.report_interval),
            ("--cluster-status-collect-frequency", self.collect_interval),
        ] {
            require(
                interval >= Duration::from_secs(1),
                format!("{flag}: {interval:?} is less than 1s"),
            );
        }
        let predictor = &self.predictor.address;
        require(
            predictor.is_empty() || predictor.starts_with("http://") || predictor.starts_with("https://"),
            format!("--predictor-addr: {predictor:?} is not an http or https URL"),
        );
        require(
            !self.predictor.direct_access || self.built_in_predictor().is_none(),
            "--predictor-direct-access: needs --predictor-addr, because the built-in predictor is only \
             reachable through the tunnel"
                .to_owned(),
        );
        for target in &self.tunnel_targets {
            let parts = target.rsplit_once(':');
            let is_host_port = parts.is_some_and(|(host, port)| {
                !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok()
            });
            require(
                target == "*" || is_host_port,
                format!("--tunnel-targets: {target:?} is neither HOST:PORT nor *"),
            );
        }
        require(
            (0.0..=1.0).contains(&self.promotion.threshold),
            format!(
                "--labels-aggregate-threshold: {} is not between 0 and 1",
                self.promotion.threshold
            ),
        );
        require(
            !self.identity.is_empty(),
            "the leader election identity is empty".to_owned(),
        );
        require(
            self.renew_deadline < self.lease_duration && self.retry_period < self.renew_deadline,
            "--leader-elect-*: retry period < renew deadline < lease duration must hold".to_owned(),
        );
        if problems.is_empty() {
            Ok(())
        } else {
            Err(ConfigError { problems })
        }
    }

    /// Returns the predictor address to report to the hub, which is empty if the predictor is disabled.
    pub(crate) fn predictor_address(&self) -> String {
        if !self.gates.predictor {
            return String::new();
        }
        match self.built_in_predictor() {
            Some(address) => format!("http://{address}"),
            None => self.predictor.address.clone(),
        }
    }

    /// Returns the virtual `host:port` of the built-in predictor, if it is in use.
    pub(crate) fn built_in_predictor(&self) -> Option<String> {
        let is_built_in = self.gates.predictor && self.predictor.address.is_empty();
        is_built_in.then(|| format!("localhost:{}", self.predictor.port))
    }

    /// The `host:port`s that the hub may dial.
    pub(crate) fn dial_targets(&self) -> Vec<String> {
        host_port(&self.member_url)
            .into_iter()
            .chain(host_port(&self.predictor_address()))
            .chain(self.tunnel_targets.iter().cloned())
            .collect()
    }
}

/// The authority of a URL, with the scheme's port if it names none.
fn host_port(url: &str) -> Option<String> {
    let url = url::Url::parse(url).ok()?;
    Some(format!("{}:{}", url.host_str()?, url.port_or_known_default()?))
}

/// Whether a text has the form of a bootstrap token or of a service account token.
fn is_token(token: &str) -> bool {
    let is_alphanumeric = |text: &str, length: usize| {
        text.len() == length
            && text
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    let parts: Vec<&str> = token.split('.').collect();
    match parts.as_slice() {
        [id, secret] => is_alphanumeric(id, 6) && is_alphanumeric(secret, 16),
        [header, payload, signature] => ![header, payload, signature]
            .into_iter()
            .any(|part| part.is_empty()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_tokens() {
        for (token, is_valid) in [
            ("abcdef.0123456789abcdef", true),
            ("abcde.0123456789abcdef", false),
            ("abcdef.0123456789abcde", false),
            ("ABCDEF.0123456789abcdef", false),
            ("abcdef.0123456789ABCDEF", false),
            ("abcdefg.0123456789abcdef", false),
            ("abcdef.0123456789abcdef0", false),
            ("a.b.c", true),
            ("a..c", false),
            ("", false),
        ] {
            assert_eq!(is_token(token), is_valid, "{token:?}");
        }
    }

    #[test]
    fn allows_dialing_the_api_server_predictor_and_extra_targets() {
        let mut config = Config::new("https://parent:6443", "abcdef.0123456789abcdef", "host_1");
        config.member_url = "https://10.96.0.1".to_owned();
        config.gates.predictor = false;
        assert_eq!(config.dial_targets(), ["10.96.0.1:443"]);
        config.gates.predictor = true;
        config.predictor.port = 8080;
        assert_eq!(config.dial_targets(), ["10.96.0.1:443", "localhost:8080"]);
        config.predictor.address = "http://10.0.0.9/x".to_owned();
        config.tunnel_targets = vec!["web.shop:80".to_owned()];
        assert_eq!(
            config.dial_targets(),
            ["10.96.0.1:443", "10.0.0.9:80", "web.shop:80"]
        );
    }

    #[test]
    fn reports_all_problems_together() {
        let good = Config::new("https://parent:6443", "abcdef.0123456789abcdef", "host_1");
        assert_eq!(good.check(), Ok(()));
        let mut bad = Config::new("parent", "x", "");
        bad.sync_mode = SyncMode::Push;
        bad.cluster_name = Some("No".to_owned());
        bad.promotion.threshold = 1.5;
        bad.collect_interval = Duration::ZERO;
        bad.predictor.direct_access = true;
        bad.tunnel_targets = ["web", "web:http", ":80", "https://web:443", "*"]
            .map(str::to_owned)
            .into();
        assert_eq!(bad.check().expect_err("an invalid config").problems.len(), 12);
        for (address, gate) in [("http://10.0.0.9:8080", true), ("", false)] {
            let mut good = good.clone();
            good.predictor.direct_access = true;
            good.predictor.address = address.to_owned();
            good.gates.predictor = gate;
            assert_eq!(good.check(), Ok(()), "{address:?}");
        }
    }

    #[test]
    fn parses_clusternets_gate_names() {
        let enabled = |text: &str| -> String {
            let gates = Gates::parse(text).map_err(|error| error.to_string());
            gates.map_or_else(
                |error| error,
                |gates| {
                    [
                        (gates.socket_connection, "S"),
                        (gates.app_pusher, "A"),
                        (gates.recovery, "R"),
                        (gates.predictor, "P"),
                        (gates.multi_cluster_service, "M"),
                    ]
                    .into_iter()
                    .filter_map(|(enabled, letter)| enabled.then_some(letter))
                    .collect()
                },
            )
        };
        for (text, expected) in [
            ("", "SRP"),
            ("AppPusher=true", "SARP"),
            (
                "SocketConnection=true,AppPusher=true,Recovery=true,Predictor=true",
                "SARP",
            ),
            ("Recovery=false, AllAlpha=true", "SAPM"),
            ("AllAlpha=false,SocketConnection=true", "S"),
            ("MultiClusterService=true,AllBeta=true", "SRPM"),
            (
                "AppPusher",
                "--feature-gates: \"AppPusher\" is not NAME=true or NAME=false",
            ),
            (
                "Push=true",
                "--feature-gates: unknown feature gate \"Push\"; this role has AppPusher, MultiClusterService, Predictor, Recovery, SocketConnection",
            ),
        ] {
            assert_eq!(enabled(text), expected, "{text:?}");
        }
    }

    #[test]
    fn extracts_host_and_port() {
        for (url, target) in [
            ("https://10.0.0.1", Some("10.0.0.1:443")),
            ("https://10.0.0.1:6443/prefix", Some("10.0.0.1:6443")),
            ("http://api.local", Some("api.local:80")),
            ("https://[::1]", Some("[::1]:443")),
            ("https://[::1]:6443", Some("[::1]:6443")),
            ("nonsense", None),
        ] {
            assert_eq!(host_port(url).as_deref(), target, "{url}");
        }
    }
}
