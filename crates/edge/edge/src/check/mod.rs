//! Gathers the input for [`edge_policy::check`], and keeps the last report for the Node's condition and the metrics.

mod cri;
mod machine;
mod sockets;

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use edge_policy::check::{self, CheckInput, Connection, Listener, Listeners, Report, Verdict};
use edge_policy::peers::PeerState;
use machinery::json::items;
use serde_json::Value;
use tokio::sync::watch;

use crate::addresses::Addresses;
use crate::certs::{ca_validity, client_cert_validity};
use crate::cloud::Problem;
use crate::config::Mode;
use crate::node::Daemon;

/// How long the name of an API server may take to resolve.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a check runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trigger {
    Timer,
    /// Somebody asked, and may cut the power next.
    Request,
}

/// The results of earlier checks.
#[derive(Debug, Default)]
pub(crate) struct CheckResults {
    report: watch::Sender<Option<Report>>,
    /// The direct connections to the API server that the last online check found. Offline checks reuse them, because a
    /// client that bypasses the proxy has no open connection during an outage.
    connections: watch::Sender<Option<Result<Vec<Connection>, String>>>,
}

impl CheckResults {
    pub(crate) fn last_report(&self) -> Option<Report> {
        self.report.borrow().clone()
    }
}

impl Daemon {
    /// The Node, from a stream that stays open between calls.
    pub(crate) async fn own_node(&self) -> Option<Value> {
        let name = &self.config.node_name;
        let path = format!("/api/v1/nodes?fieldSelector=metadata.name%3D{name}&resourceVersion=0");
        let mut nodes = self.local_client().get_path(&path).await.ok()?;
        nodes.get_mut("items")?.get_mut(0).map(Value::take)
    }

    /// Whether the node would survive a reboot offline now.
    pub(crate) async fn check_offline_readiness(&self, trigger: Trigger) -> Report {
        let (machine, listeners) = (machine::read(trigger).await, self.listeners().await);
        let kubelet_uses_proxy = self.heartbeat.kubelet_uses_proxy();
        if kubelet_uses_proxy && self.cloud.is_online() {
            self.check_results
                .connections
                .send_replace(Some(self.direct_connections().await));
        }
        // Read the Node with a get through the proxy. A get includes the status update that the kubelet has queued
        // offline, and a list does not.
        let path = format!("/api/v1/nodes/{}?resourceVersion=0", self.config.node_name);
        let (node, pods) = (
            self.local_client().get_path(&path).await.ok(),
            self.proxy.node_pods(),
        );
        self.proxy.sync_mirror().await;
        let client_config = self.cloud.client_config();
        let uncached_dependencies = self.proxy.missing_references().into_iter();
        let uncached_dependencies =
            uncached_dependencies.map(|(pod, reference)| (pod, reference.to_string()));
        let connections = self.check_results.connections.borrow().clone();
        let explain = |problem| {
            self.cloud
                .has_problem(&problem)
                .then(|| self.credentials.explain(&problem))
        };
        let report = check::check(&CheckInput {
            now: self.env.now(),
            node: node.as_ref(),
            pods: pods
                .as_ref()
                .map(|pods| pods.iter().map(|pod| &pod.bytes[..]).collect()),
            uncached_dependencies: uncached_dependencies.chain(self.proxy.missing_tokens()).collect(),
            nonexistent_dependencies: self.proxy.nonexistent_references(),
            incomplete_clients: self.proxy.incomplete_clients(),
            listeners,
            machine,
            storage_error: match self.config.mode {
                Mode::Edge => self.proxy.status().storage_error,
                Mode::Cloud => Some("--working-mode cloud stores nothing".to_owned()),
            },
            serving_cert: self.serving_cert.validity(),
            is_serving_cert_untrusted: self.serving_cert.is_untrusted(),
            client_cert: client_cert_validity(&client_config),
            ca_cert: ca_validity(&client_config),
            client_cert_problem: explain(Problem::Unauthorized),
            ca_problem: explain(Problem::UnknownCa),
            kubelet_uses_proxy,
            connections: connections
                .unwrap_or_else(|| Err("the node has been offline since the proxy started".to_owned())),
        });
        self.check_results.report.send_replace(Some(report.clone()));
        report
    }

    async fn listeners(&self) -> Listeners {
        let listener = |ip: IpAddr, error: Option<String>| Listener {
            ip,
            error,
            is_in_certificate: ip.is_unspecified() || self.serving_cert.has_address(ip),
        };
        let Addresses { node, service } = Addresses::read(&self.proxy).await;
        let pod_facing_ip = node.proxy_ip(service.as_slice());
        let is_bound = self.pod_facing_ips.borrow().contains(&pod_facing_ip);
        let members = self.proxy.members();
        let pool_ip = members.get(&node.name).filter(|_| members.len() > 1);
        let pool_error = |ip: IpAddr| match self.config.node_ip {
            Some(flag) if flag != ip && !flag.is_unspecified() => Some(format!("--node-ip is {flag}")),
            _ if UdpSocket::bind((ip, 0)).is_err() => Some("the node does not have that address".to_owned()),
            _ => self.pool_listener_error.borrow().clone(),
        };
        let mut peers = self.proxy.status().peers;
        peers.retain(|_, state| state == PeerState::Unreached.name());
        Listeners {
            for_pods: Some(listener(
                pod_facing_ip,
                (!is_bound).then(|| "it cannot listen there".to_owned()),
            )),
            for_pool: pool_ip.map(|ip| listener(*ip, pool_error(*ip))),
            unreached_peers: peers.into_keys().collect(),
            pool_port: self.config.multiplexer_port,
        }
    }

    async fn direct_connections(&self) -> Result<Vec<Connection>, String> {
        let mut servers = Vec::new();
        for server in self.cloud.servers() {
            // Behind a web proxy, the name may not resolve, and looking it up would tell nothing.
            if self.cloud.client_config().is_proxied(&server.url) {
                continue;
            }
            let resolve = async {
                let url: http::Uri = server.url.parse().ok()?;
                let host = url.host()?.trim_matches(['[', ']']).to_owned();
                tokio::net::lookup_host((host, url.port_u16().unwrap_or(443)))
                    .await
                    .ok()
            };
            let addresses = tokio::time::timeout(LOOKUP_TIMEOUT, resolve).await.ok().flatten();
            servers.extend(addresses.ok_or_else(|| format!("cannot resolve {}", server.url))?);
        }
        let socket = |ip: &Value, ports: &Value| {
            let ip: IpAddr = ip.as_str()?.parse().ok()?;
            Some(SocketAddr::new(ip, ports[0]["port"].as_u64()?.try_into().ok()?))
        };
        // Behind a load balancer, the API servers have further addresses.
        let slice =
            self.proxy
                .object_read_by_node("discovery.k8s.io", "endpointslices", "default", "kubernetes");
        servers.extend(
            items(&slice["endpoints"])
                .filter_map(|endpoint| socket(&endpoint["addresses"][0], &slice["ports"])),
        );
        let spec = &self
            .proxy
            .object_read_by_node("", "services", "default", "kubernetes")["spec"];
        let service = socket(&spec["clusterIP"], &spec["ports"]);
        let scan = move || sockets::connections(Path::new("/proc"), std::process::id(), &servers, service);
        tokio::task::spawn_blocking(scan)
            .await
            .map_err(|error| error.to_string())?
    }

    /// Renders the last verdict, the write queue length and the certificate expiry times in Prometheus' text format.
    pub(crate) fn offline_check_metrics(&self) -> String {
        let report = self.check_results.last_report();
        let is_ready = report
            .as_ref()
            .is_some_and(|report| report.verdict == Verdict::Ok);
        let mut failures = std::collections::BTreeMap::new();
        for finding in report.iter().flat_map(|report| &report.findings) {
            *failures
                .entry(format!("{{check={:?}}}", finding.check))
                .or_default() += i64::from(finding.verdict != Verdict::Ok);
        }
        let client_config = self.cloud.client_config();
        let certificates = [
            ("serving", self.serving_cert.validity()),
            ("client", client_cert_validity(&client_config)),
            ("ca", ca_validity(&client_config)),
        ];
        let expiries = certificates.into_iter().filter_map(|(name, validity)| {
            Some((
                format!("{{certificate={name:?}}}"),
                validity?.not_after.as_second(),
            ))
        });
        let own = self.config.tls.expiries().into_iter();
        let expiries =
            expiries.chain(own.map(|(file, expiry)| (format!("{{certificate={file:?}}}"), expiry)));
        let single = |value: i64| vec![(String::new(), value)];
        let mut text = String::new();
        for (name, samples) in [
            ("offline_ready", single(is_ready.into())),
            ("offline_check_findings", failures.into_iter().collect()),
            (
                "queued_writes",
                single(self.proxy.status().queued_writes.try_into().unwrap_or(i64::MAX)),
            ),
            ("certificate_expiration_timestamp_seconds", expiries.collect()),
        ] {
            let _infallible = writeln!(text, "# TYPE node_yurthub_{name} gauge");
            for (labels, value) in samples {
                let _infallible = writeln!(text, "node_yurthub_{name}{labels} {value}");
            }
        }
        text
    }
}
