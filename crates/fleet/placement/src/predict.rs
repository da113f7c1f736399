//! The Predictor plugin, which estimates how many more replicas of each feed fit in a cluster.
//!
//! This module builds requests and parses responses, and the scheduler sends them. The protocol is Clusternet's (`POST
//! /replicas/predict`), so existing external predictors work unchanged. Requests and responses have further
//! fields, which the other side may ignore.

use fleet_api::clusters::ManagedCluster;
use serde_json::{Value, json};
use url::Url;

use crate::model::{Inventory, InventoryFeed};
use crate::workload::PodCounts;

/// The path below a predictor's address.
pub const PATH: &str = "/replicas/predict";
/// The header that identifies the cluster in a prediction request.
pub const CLUSTER_HEADER: &str = "Cluster-ID";
/// The only key that is read from a response. The others are for topology domains.
const DEFAULT_KEY: &str = "default";
/// The maximum length of untrusted text in an error.
const MAX_QUOTE_LENGTH: usize = 200;

/// A predictor's answer for one feed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Estimate {
    /// How many more replicas fit.
    pub replicas: u32,
    /// How many of those may lose their place to pods that the cluster is about to schedule.
    pub pending: u32,
    /// Whether the predictor knows quotas and anti-affinity.
    pub is_extended: bool,
    /// What limits the figure other than the nodes, or what could not be counted.
    pub note: Option<String>,
    /// The workload's pods, if the request named it.
    pub pods: Option<PodCounts>,
}

impl From<u32> for Estimate {
    fn from(replicas: u32) -> Self {
        Self {
            replicas,
            ..Self::default()
        }
    }
}

impl Estimate {
    /// Returns how many more replicas to place. Unschedulable ones prove that there is a limit the predictor does not see.
    pub fn room(&self) -> u32 {
        if self.pods.is_some_and(|it| it.unschedulable > 0) {
            0
        } else {
            self.replicas
        }
    }
}

/// The estimate for each inventory feed, or `None` for a feed that was not queried.
pub type Capacity = Vec<Option<Estimate>>;

/// A cluster's predicted capacity, or a human-readable error.
pub type Prediction = Result<Capacity, String>;

/// The address of a cluster's own predictor.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Predictor {
    /// The cluster has no predictor.
    #[default]
    Off,
    /// The predictor can be reached neither directly nor through a tunnel.
    Unreachable,
    /// The cluster reports an invalid address.
    InvalidAddress,
    /// The predictor is at this URL.
    Direct(String),
    /// The predictor is at this path of the hub's API, through the tunnel.
    Tunnel(String),
}

impl Predictor {
    /// Reads the predictor from a ManagedCluster's status.
    pub fn from_value(cluster: &Value) -> Self {
        let cluster = ManagedCluster::view(cluster);
        let status = cluster.status();
        let address = status.predictor_address().unwrap_or_default();
        let address = address.trim_end_matches('/');
        if status.predictor_enabled() != Some(true) || address.is_empty() {
            return Self::Off;
        }
        let Some(url) = safe_url(address) else {
            return Self::InvalidAddress;
        };
        if status.predictor_direct_access() == Some(true) {
            return Self::Direct(address.to_owned());
        }
        let id = cluster.spec().cluster_id();
        if !cluster.uses_tunnel() || machinery::names::is_dns1123_subdomain(id).is_err() {
            return Self::Unreachable;
        }
        let (group, version) = (fleet_api::proxies::GROUP, fleet_api::proxies::VERSION);
        let (scheme, host, path) = (url.scheme(), url.authority(), url.path().trim_end_matches('/'));
        Self::Tunnel(format!(
            "/apis/{group}/{version}/sockets/{id}/proxy/{scheme}/{host}{path}"
        ))
    }
}

/// Parses an HTTP or HTTPS URL that has only a host and a path, and cannot escape the proxy path that it is
/// appended to. The member supplies the URL, and the scheduler requests it with its own permissions.
fn safe_url(address: &str) -> Option<Url> {
    let url = Url::parse(address).ok()?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._~:[]/".contains(c);
    // The parser would add or drop slashes before the host, and resolve dots.
    let after_scheme = address.strip_prefix(url.scheme())?.strip_prefix("://")?;
    let is_safe = matches!(url.scheme(), "http" | "https")
        && address.chars().all(is_plain)
        && !after_scheme.starts_with('/')
        && after_scheme
            .split('/')
            .all(|segment| !matches!(segment, "." | ".."));
    is_safe.then_some(url)
}

/// Returns whether a feed's pods are its replicas. A Job's are not, and its share cannot change.
pub(crate) fn has_replica_pods(entry: &InventoryFeed) -> bool {
    !entry.feed.api_version.starts_with("batch/")
}

/// Returns the request for each feed, or `None` for one that is not divided.
pub fn requests(inventory: &Inventory) -> Vec<Option<Vec<u8>>> {
    let request = |entry: &InventoryFeed| {
        entry.desired?;
        let mut body = request_body(&entry.requirements);
        body["namespace"] = json!(entry.feed.namespace);
        for field in ["labels", "priorityClassName"]
            .into_iter()
            .filter(|it| !entry.pods[it].is_null())
        {
            body[field] = entry.pods[field].clone();
        }
        if has_replica_pods(entry) {
            body["workload"] = json!(entry.feed.name);
        }
        Some(body.to_string().into_bytes())
    };
    inventory.feeds.iter().map(request).collect()
}

/// Returns Clusternet's part of a request.
fn request_body(requirements: &Value) -> Value {
    let part = |field: &str, default: Value| {
        let given = &requirements[field];
        if given.is_null() { default } else { given.clone() }
    };
    json!({
        "nodeSelector": part("nodeSelector", json!({})), "tolerations": part("tolerations", json!([])),
        "affinity": part("affinity", json!({})), "resources": part("resources", json!({})),
    })
}

/// Shortens a member's text and removes its control characters, because it ends up in events and on terminals.
pub(crate) fn quote(text: &str) -> String {
    let plain = |c: char| if c.is_control() { ' ' } else { c };
    text.trim().chars().take(MAX_QUOTE_LENGTH).map(plain).collect()
}

/// Parses a predictor's response.
///
/// # Errors
/// A human-readable reason why the response is invalid.
pub fn parse_response(status: u16, body: &[u8]) -> Result<Estimate, String> {
    let quoted = || quote(&String::from_utf8_lossy(body));
    if status != 200 {
        return Err(format!("its predictor returned {status}: {}", quoted()));
    }
    let value: Value = serde_json::from_slice(body).unwrap_or_default();
    let count = |value: &Value| Some(u32::try_from(value.as_i64()?.max(0)).unwrap_or(u32::MAX));
    let replicas = count(&value["replicas"][DEFAULT_KEY]);
    let replicas =
        replicas.ok_or_else(|| format!("its predictor's response has no replica count: {}", quoted()))?;
    let (details, pending) = (
        &value["details"],
        count(&value["details"]["pending"]).unwrap_or(0),
    );
    let pods = count(&details["scheduled"]).zip(count(&details["unschedulable"]));
    Ok(Estimate {
        replicas: replicas.saturating_add(pending),
        pending,
        is_extended: details.is_object(),
        note: details["note"].as_str().map(quote),
        pods: pods.map(|(scheduled, unschedulable)| PodCounts {
            scheduled,
            unschedulable,
        }),
    })
}

/// Returns the response of the built-in predictor. Its count is safe for a scheduler that ignores the details.
pub fn response_body(estimate: &Estimate) -> Value {
    let mut body = json!({"replicas": {DEFAULT_KEY: estimate.replicas - estimate.pending}});
    if estimate.is_extended {
        body["details"] = json!({
            "pending": estimate.pending, "note": estimate.note,
            "scheduled": estimate.pods.map(|it| it.scheduled), "unschedulable": estimate.pods.map(|it| it.unschedulable),
        });
    }
    body
}

/// Merges two predictions by taking each feed's minimum. A feed is unknown if either has `None` for it, and entries
/// beyond the shorter list are taken from the longer one.
pub fn merge(a: &[Option<Estimate>], b: &[Option<Estimate>]) -> Capacity {
    let (long, short) = if a.len() < b.len() { (b, a) } else { (a, b) };
    let both = long.iter().zip(short).map(|(a, b)| {
        let (a, b) = (a.as_ref()?, b.as_ref()?);
        let least = if b.replicas < a.replicas { b } else { a };
        Some(Estimate {
            pending: least.replicas - (a.replicas - a.pending).min(b.replicas - b.pending),
            is_extended: a.is_extended || b.is_extended,
            pods: a.pods.or(b.pods),
            ..least.clone()
        })
    });
    both.chain(long[short.len()..].iter().cloned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `5 _ 3`.
    fn capacity(text: &str) -> Capacity {
        text.split_whitespace()
            .map(|word| word.parse::<u32>().ok().map(Estimate::from))
            .collect()
    }

    #[test]
    fn takes_the_minimum_of_several_predictors() {
        for (row, a, b, expected) in [
            ("all unknown", "_ _ _ _ _", "_ _ _ _ _", "_ _ _ _ _"),
            ("first unknown", "_ _ _", "2 3 4", "_ _ _"),
            ("second unknown", "2 3 4", "_ _ _", "_ _ _"),
            ("first shorter", "1 5", "2 3 4", "1 3 4"),
            ("second shorter", "2 3 4", "1 5", "1 3 4"),
            ("same length", "2 3 4", "1 5 1", "1 3 1"),
            ("partly unknown", "2 3 _", "1 _ 1", "1 _ _"),
        ] {
            assert_eq!(merge(&capacity(a), &capacity(b)), capacity(expected), "{row}");
        }
    }

    #[test]
    fn finds_the_predictor_of_a_cluster() {
        let find =
            |status: Value| Predictor::from_value(&json!({"spec": {"clusterId": "id-1"}, "status": status}));
        assert_eq!(find(json!({})), Predictor::Off);
        assert_eq!(find(json!({"predictorEnabled": true})), Predictor::Off);
        let with = |more: &Value| {
            let mut status = json!({"predictorEnabled": true, "predictorAddress": "http://localhost:8080/"});
            machinery::patch::merge_patch(&mut status, more);
            find(status)
        };
        assert_eq!(with(&json!({})), Predictor::Unreachable);
        assert_eq!(
            with(&json!({"predictorDirectAccess": true})),
            Predictor::Direct("http://localhost:8080".to_owned())
        );
        let path = "/apis/proxies.clusternet.io/v1alpha1/sockets/id-1/proxy/http/localhost:8080";
        assert_eq!(
            with(&json!({"useSocket": true})),
            Predictor::Tunnel(path.to_owned())
        );
    }

    #[test]
    fn rejects_addresses_that_escape_the_clusters_proxy_path() {
        let find = |address: &str, direct: bool| {
            Predictor::from_value(&json!({"spec": {"clusterId": "id-1"}, "status": {
                "predictorEnabled": true, "useSocket": true, "predictorDirectAccess": direct,
                "predictorAddress": address}}))
        };
        for address in [
            "x",
            "ftp://x",
            "http://",
            "http:///replicas",
            "http://x/../../id-2/proxy/direct/api",
            "http://../../id-2/proxy/direct/api",
            "http://x/./y",
            "http://x/%2e%2e/y",
            "http://x?",
            "http://x/y?a=b",
            "http://x#y",
            "http://user@x",
            "http://x y",
            "http://x\r\nHost: y",
            "http://x\\y",
        ] {
            for direct in [false, true] {
                assert_eq!(
                    find(address, direct),
                    Predictor::InvalidAddress,
                    "{address:?} {direct}"
                );
            }
        }
        for address in ["http://x", "https://[::1]:8443/a/b", "http://10.0.0.1:80/a..b"] {
            assert_eq!(find(address, true), Predictor::Direct(address.to_owned()));
            assert!(matches!(find(address, false), Predictor::Tunnel(_)), "{address}");
        }
    }

    #[test]
    fn uses_clusternets_wire_format() {
        let request = request_body(&json!({"nodeSelector": {"a": "b"}}));
        assert_eq!(
            request,
            json!({"nodeSelector": {"a": "b"}, "tolerations": [], "affinity": {}, "resources": {}})
        );
        for (status, body, expected) in [
            (200, r#"{"replicas": {"default": 7}}"#, Ok(7)),
            (200, r#"{"replicas": {"default": -7}}"#, Ok(0)),
            (
                200,
                r#"{"replicas": {"default": 7, "topology.kubernetes.io/zone=z": 3}}"#,
                Ok(7),
            ),
            (
                200,
                "{}",
                Err("its predictor's response has no replica count: {}"),
            ),
            (
                500,
                "no feasible nodes\n",
                Err("its predictor returned 500: no feasible nodes"),
            ),
            (
                500,
                "\u{1b}[31mall\r\nis well",
                Err("its predictor returned 500:  [31mall  is well"),
            ),
            // Clusternet's scheduler would accept this body as a result.
            (
                500,
                r#"{"replicas": {"default": 7}}"#,
                Err("its predictor returned 500: {\"replicas\": {\"default\": 7}}"),
            ),
        ] {
            let expected = expected.map(Estimate::from).map_err(str::to_owned);
            assert_eq!(
                parse_response(status, body.as_bytes()),
                expected,
                "{status} {body}"
            );
        }
        let pods = Some(PodCounts {
            scheduled: 2,
            unschedulable: 1,
        });
        let estimate = Estimate {
            replicas: 4,
            pending: 3,
            is_extended: true,
            note: Some("a quota".to_owned()),
            pods,
        };
        let body = response_body(&estimate);
        assert_eq!(body["replicas"], json!({"default": 1}));
        assert_eq!(parse_response(200, body.to_string().as_bytes()), Ok(estimate));
    }
}
