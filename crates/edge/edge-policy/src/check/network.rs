//! The check `network`: the network plugin, the pods' address for the API, and the pool's port.

use std::net::IpAddr;

use machinery::json::{items, text};
use machinery::meta;
use serde_json::Value;

use super::{CheckInput, Findings, Verdict};

/// The CNI plugins with which a test has rebooted a node offline.
const TESTED_PLUGINS: [&str; 5] = ["bridge", "flannel", "host-local", "loopback", "portmap"];
const FLANNEL_BACKEND_ANNOTATION: &str = "flannel.alpha.coreos.com/backend-type";

/// The CNI configuration that the runtime would load after a reboot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkPlugin {
    /// This directory has no valid configuration.
    Unconfigured(String),
    Configured {
        file: String,
        /// The result of [`cni_programs`].
        programs: Vec<String>,
        /// Those of them that are not installed.
        missing: Vec<String>,
    },
}

/// The programs that a CNI configuration, or a list of them, runs.
pub fn cni_programs(config: &Value) -> Vec<String> {
    let mut programs = Vec::new();
    for plugin in [config].into_iter().chain(items(&config["plugins"])) {
        programs.extend(plugin["type"].as_str());
        let mut ipam = plugin["ipam"]["type"].as_str();
        if plugin["type"] == "flannel" {
            programs.push(plugin["delegate"]["type"].as_str().unwrap_or("bridge"));
            ipam.get_or_insert("host-local");
        }
        programs.extend(ipam);
    }
    programs.into_iter().map(str::to_owned).collect()
}

/// The addresses at which the proxy is expected.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listeners {
    /// The address that pods get for the API.
    pub for_pods: Option<Listener>,
    /// The address at which the pool's other nodes reach this one; `None` if there are none.
    pub for_pool: Option<Listener>,
    /// The nodes of the pool that have never answered this one.
    pub unreached_peers: Vec<String>,
    pub pool_port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    pub ip: IpAddr,
    /// Why the proxy does not listen there, if it does not.
    pub error: Option<String>,
    pub is_in_certificate: bool,
}

pub(super) fn check(input: &CheckInput<'_>) -> Findings {
    let mut findings = vec![check_plugin(input)];
    let listeners = &input.listeners;
    for (clients, listener) in [
        ("pods", &listeners.for_pods),
        ("the pool's nodes", &listeners.for_pool),
    ] {
        let Some(Listener {
            ip,
            error,
            is_in_certificate,
        }) = listener
        else {
            continue;
        };
        let lacks_address = !is_in_certificate && input.serving_cert.is_some();
        let cause = error
            .as_deref()
            .or(lacks_address.then_some("the serving certificate lacks that address"));
        findings.extend(cause.map(|cause| {
            (
                Verdict::Problem,
                format!("{clients} expect the proxy at {ip}, but {cause}"),
            )
        }));
    }
    if let Some(Listener { ip, .. }) = &listeners.for_pods {
        let lacks_family = |pod: &Value| {
            let families =
                Vec::from_iter(items(&pod["status"]["podIPs"]).map(|it| text(&it["ip"]).contains(':')));
            pod["spec"]["hostNetwork"] != true && !families.is_empty() && !families.contains(&ip.is_ipv6())
        };
        if input.pods().any(|pod| lacks_family(&pod)) {
            let family = if ip.is_ipv4() { "IPv6" } else { "IPv4" };
            let message = format!(
                "pods have only {family} addresses, and cannot reach the proxy at {ip}: check --dummy-if-ip"
            );
            findings.push((Verdict::Problem, message));
        }
    }
    findings.extend(listeners.unreached_peers.iter().map(|node| {
        let port = listeners.pool_port;
        (
            Verdict::Unknown,
            format!("node {node} has never answered on port {port}, so Services may lose its pods"),
        )
    }));
    findings
}

fn check_plugin(input: &CheckInput<'_>) -> (Verdict, String) {
    let if_needed = |message| match input.pods().any(|pod| pod["spec"]["hostNetwork"] != true) {
        true => (Verdict::Problem, message),
        false => (Verdict::Unknown, message),
    };
    let (file, programs) = match &input.machine.network_plugin {
        Err(reason) => {
            return (
                Verdict::Unknown,
                format!("cannot check the network plugin: {reason}"),
            );
        }
        Ok(NetworkPlugin::Unconfigured(directory)) => {
            return if_needed(format!("{directory} has no configuration of a network plugin"));
        }
        Ok(NetworkPlugin::Configured { file, missing, .. }) if !missing.is_empty() => {
            return if_needed(format!(
                "{file} needs the CNI plugin {}, which is not installed",
                missing.join(", ")
            ));
        }
        Ok(NetworkPlugin::Configured { file, programs, .. }) => (file, programs),
    };
    let has = |name: &str| programs.iter().any(|program| program == name);
    let mut untested = programs.clone();
    untested.retain(|program| !TESTED_PLUGINS.contains(&program.as_str()));
    let backend = input
        .node
        .and_then(|node| meta::annotation(node, FLANNEL_BACKEND_ANNOTATION));
    let backend = backend.filter(|backend| has("flannel") && *backend != "vxlan");
    untested.extend(backend.map(|backend| format!("flannel with {backend}")));
    if untested.is_empty() {
        let message = format!(
            "the network plugin ({}) survives a reboot offline",
            programs.join(", ")
        );
        return (Verdict::Ok, message);
    }
    let outlook = match has("calico-ipam") || has("cilium-cni") {
        true => "it writes to the API when it starts pods, so expect it to fail",
        false => "try it",
    };
    let untested = untested.join(", ");
    (
        Verdict::Unknown,
        format!("no test has seen {untested} ({file}) survive a reboot offline: {outlook}"),
    )
}
