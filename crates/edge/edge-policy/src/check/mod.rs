//! Whether the node would survive a reboot without the cloud. The entry point is [`check`].
//!
//! Missing information yields [`Verdict::Unknown`], never [`Verdict::Ok`].

mod certificates;
mod disk;
mod images;
mod machine;
mod network;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::IpAddr;

use edge_api::autonomy::Autonomy;
use edge_api::keys::{AUTONOMY_DURATION_ANNOTATION, EDGE_WORKER_LABEL};
use jiff::Timestamp;
use machinery::json::items;
use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::disk::{Disks, Filesystem, Usage};
pub use self::images::{Image, Runtime};
pub use self::machine::{KubeletFlags, Machine, Program, Startup};
pub use self::network::{Listener, Listeners, NetworkPlugin, cni_programs};
use crate::validity::Validity;

/// The error message for a serving certificate issued by another cluster or by a retired CA.
pub const UNTRUSTED_CERTIFICATE_MESSAGE: &str = "is not signed by the cluster CA";
/// The type of the Node condition that holds the verdict.
pub const OFFLINE_READY_CONDITION: &str = edge_api::keys::OFFLINE_READY_CONDITION;
/// On a Node: the checks, separated by commas, whose `Unknown` results the node's owner has verified in another way.
const VERIFIED_ANNOTATION: &str = "edge.tombolo.io/verified-checks";

/// The inputs of the check.
#[derive(Debug, Clone)]
pub struct CheckInput<'a> {
    pub now: Timestamp,
    /// The Node, if the mirror has it.
    pub node: Option<&'a Value>,
    /// The JSON of the node's pods, if the mirror has them.
    pub pods: Option<Vec<&'a [u8]>>,
    /// Pairs of `NAMESPACE/POD` and a dependency that the mirror lacks.
    pub uncached_dependencies: Vec<(String, String)>,
    /// Pairs of `NAMESPACE/POD` and a dependency that does not exist in the cloud.
    pub nonexistent_dependencies: Vec<(String, String)>,
    /// The pods, as `NAMESPACE/POD`, that have read something that the mirror has lost or never saw.
    pub incomplete_clients: Vec<String>,
    /// The error that keeps the mirror from being written to disk, if any.
    pub storage_error: Option<String>,
    /// The serving certificate, if there is one.
    pub serving_cert: Option<Validity>,
    /// Whether the serving certificate is not signed by the cluster CA.
    pub is_serving_cert_untrusted: bool,
    /// The client certificate; `None` for another kind of credential.
    pub client_cert: Option<Validity>,
    /// The cluster CA.
    pub ca_cert: Option<Validity>,
    /// The cause and the remedy, if an API server rejects the node's credential.
    pub client_cert_problem: Option<String>,
    /// The cause and the remedy, if the cluster CA has not signed an API server's certificate.
    pub ca_problem: Option<String>,
    /// Whether the kubelet writes its Lease to the proxy.
    pub kubelet_uses_proxy: bool,
    /// Other processes' connections to the API server, or why they are unknown.
    pub connections: Result<Vec<Connection>, String>,
    pub listeners: Listeners,
    pub machine: Machine,
}

/// A TCP connection to the API server that is not the proxy's.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection {
    /// The connection's local address.
    pub source: IpAddr,
    /// The name of the owning process, if that can be read.
    pub process: Option<String>,
    /// Whether the connection goes to the ClusterIP of the Service `kubernetes`, which may or may not lead to the
    /// proxy.
    pub is_to_service: bool,
}

/// The outcome of a check, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Verdict {
    /// The check passed.
    Ok,
    /// The check could not be run.
    Unknown,
    /// The node would fail offline.
    Problem,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// `mirror`, `images`, `disk`, `network`, `boot`, `certificates`, `clients` or `autonomy`.
    pub check: String,
    pub verdict: Verdict,
    /// The description of the finding. It changes only when the facts do.
    pub message: String,
}

/// The result of [`check`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The worst of the findings.
    pub verdict: Verdict,
    /// The findings, at least one per check.
    pub findings: Vec<Finding>,
}

type Findings = Vec<(Verdict, String)>;

#[must_use]
pub fn check(input: &CheckInput<'_>) -> Report {
    let verified = input
        .node
        .and_then(|node| meta::annotation(node, VERIFIED_ANNOTATION));
    let mut findings = Vec::new();
    for (check, mut results, success_message) in [
        (
            "mirror",
            check_mirror(input),
            "everything that the pods refer to is on disk",
        ),
        (
            "images",
            images::check(input),
            "every image is on the node, and none is always pulled",
        ),
        ("disk", disk::check(input), ""),
        ("network", network::check(input), ""),
        (
            "boot",
            machine::check_boot(input),
            "the kubelet, the container runtime and the proxy start at boot",
        ),
        ("certificates", certificates::check(input), ""),
        (
            "clients",
            check_clients(input),
            "the kubelet uses the proxy, and no process bypasses it",
        ),
        ("autonomy", vec![check_autonomy(input)], ""),
    ] {
        results.extend(
            results
                .is_empty()
                .then(|| (Verdict::Ok, success_message.to_owned())),
        );
        results.dedup();
        let is_verified = verified.is_some_and(|checks| checks.split(',').any(|name| name.trim() == check));
        for (verdict, message) in &mut results {
            if is_verified && *verdict == Verdict::Unknown {
                (*verdict, *message) = (
                    Verdict::Ok,
                    format!("{message} (accepted by {VERIFIED_ANNOTATION})"),
                );
            }
        }
        findings.extend(results.into_iter().map(|(verdict, message)| Finding {
            check: check.to_owned(),
            verdict,
            message,
        }));
    }
    let verdict = findings
        .iter()
        .map(|finding| finding.verdict)
        .max()
        .unwrap_or(Verdict::Unknown);
    Report { verdict, findings }
}

impl CheckInput<'_> {
    /// The pods that must come back after a reboot. They are parsed one at a time, to keep the proxy's memory flat.
    fn pods(&self) -> impl Iterator<Item = Value> {
        let pods = self.pods.iter().flatten();
        let pods = pods.map(|json| serde_json::from_slice::<Value>(json).unwrap_or_default());
        pods.filter(|pod| {
            let has_ended = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
            !has_ended && !meta::is_deleting(pod) && pod["spec"]["restartPolicy"] != "Never"
        })
    }
}

fn pod_name(pod: &Value) -> String {
    format!("pod {}/{}", meta::namespace(pod), meta::name(pod))
}

fn check_mirror(input: &CheckInput<'_>) -> Findings {
    let disk = input
        .storage_error
        .iter()
        .map(|error| format!("the mirror is not on disk: {error}"));
    let lists = [
        ("Node", input.node.is_none()),
        ("list of pods", input.pods.is_none()),
    ];
    let lists = lists.iter().filter(|(_, is_missing)| *is_missing);
    let lists = lists.map(|(item, _)| format!("the {item} is not in the mirror"));
    let uncached = input.uncached_dependencies.iter();
    let uncached = uncached.map(|(pod, item)| (pod, format!("needs {item}, which is not in the mirror")));
    let nonexistent = input.nonexistent_dependencies.iter();
    let nonexistent = nonexistent.map(|(pod, item)| (pod, format!("needs {item}, which does not exist")));
    let lost = "has read objects that are not in the mirror: restart it while the node is online";
    let incomplete = input.incomplete_clients.iter().map(|pod| (pod, lost.to_owned()));
    let needed_pods = BTreeSet::from_iter(input.pods().map(|pod| pod_name(&pod)));
    let of_pods = uncached
        .chain(nonexistent)
        .chain(incomplete)
        .filter_map(|(pod, problem)| {
            let pod = format!("pod {pod}");
            needed_pods.contains(&pod).then(|| format!("{pod} {problem}"))
        });
    let messages = disk.chain(lists).chain(of_pods);
    messages.map(|message| (Verdict::Problem, message)).collect()
}

fn check_clients(input: &CheckInput<'_>) -> Findings {
    if !input.kubelet_uses_proxy {
        return vec![(
            Verdict::Problem,
            "no kubelet renews its Lease through the proxy".to_owned(),
        )];
    }
    let connections = match &input.connections {
        Ok(connections) => connections,
        Err(reason) => {
            return vec![(
                Verdict::Unknown,
                format!("cannot look for clients that bypass the proxy: {reason}"),
            )];
        }
    };
    let findings = connections.iter().map(|connection| {
        let source = connection.source.to_string();
        let has_source = |pod: &Value| {
            pod["spec"]["hostNetwork"] != true && items(&pod["status"]["podIPs"]).any(|pod_ip| pod_ip["ip"] == source)
        };
        let pod = input.pods().find(has_source).map(|pod| pod_name(&pod));
        let process = connection
            .process
            .as_ref()
            .map(|name| format!("the process {name:?}"));
        let client_name = pod
            .or(process)
            .unwrap_or_else(|| format!("a process at {source}"));
        if connection.is_to_service {
            (
                Verdict::Unknown,
                format!(
                    "{client_name} is connected to the Service kubernetes, and may bypass the proxy: restart it"
                ),
            )
        } else {
            (Verdict::Problem, format!("{client_name} bypasses the proxy"))
        }
    });
    findings.collect()
}

fn check_autonomy(input: &CheckInput<'_>) -> (Verdict, String) {
    let Some(node) = input.node else {
        return (
            Verdict::Unknown,
            "the autonomy cannot be checked without the Node".to_owned(),
        );
    };
    let key = AUTONOMY_DURATION_ANNOTATION;
    let duration = meta::annotation(node, key).unwrap_or_default();
    match Autonomy::of(node) {
        Autonomy::Off => (
            Verdict::Problem,
            format!("the cloud would evict the pods: annotate the Node with {key}"),
        ),
        Autonomy::NotEdge => (
            Verdict::Problem,
            format!("the cloud would evict the pods: label the Node with {EDGE_WORKER_LABEL}=true"),
        ),
        Autonomy::Invalid => (
            Verdict::Problem,
            format!("the annotation {key}: {duration:?} is not a duration"),
        ),
        Autonomy::Seconds(_) => (Verdict::Ok, format!("the node is autonomous for {duration}")),
        Autonomy::Unlimited => (Verdict::Ok, "the node is autonomous without a limit".to_owned()),
    }
}
