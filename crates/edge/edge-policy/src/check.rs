//! Whether the node would survive a reboot without the cloud. The entry point is [`check`].
//!
//! Missing information yields [`Verdict::Unknown`], never [`Verdict::Ok`].

use std::collections::BTreeSet;
use std::net::IpAddr;

use edge_api::autonomy::Autonomy;
use edge_api::keys::{AUTONOMY_DURATION_ANNOTATION, EDGE_WORKER_LABEL};
use jiff::Timestamp;
use machinery::json::items;
use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::validity::Validity;

/// The error message for a serving certificate issued by another cluster or by a retired CA.
pub const UNTRUSTED_CERTIFICATE_MESSAGE: &str = "is not signed by the cluster CA";
/// The type of the Node condition that holds the verdict.
pub const OFFLINE_READY_CONDITION: &str = edge_api::keys::OFFLINE_READY_CONDITION;
/// The remaining lifetime, in seconds, that the check requires of certificates on a node with unlimited autonomy. A
/// kubelet renews a one-year certificate at least 36 days before it expires, so a healthy kubelet passes.
const UNLIMITED_AUTONOMY_LIFETIME: i64 = 30 * 86_400;
/// The kubelet's default `nodeStatusMaxImages`. A list of this length may be truncated.
const MAX_IMAGES: usize = 50;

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
    /// `mirror`, `images`, `certificates`, `clients` or `autonomy`.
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
    let mut findings = Vec::new();
    for (check, mut results, success_message) in [
        (
            "mirror",
            check_mirror(input),
            "everything that the pods refer to is on disk",
        ),
        (
            "images",
            check_images(input),
            "every image is on the node, and none is always pulled",
        ),
        ("certificates", check_certificates(input), ""),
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
    /// Parses the pods one at a time, to keep the proxy's memory flat.
    fn pods(&self) -> impl Iterator<Item = Value> {
        let pods = self.pods.iter().flatten();
        let pods = pods.map(|json| serde_json::from_slice::<Value>(json).unwrap_or_default());
        pods.filter(|pod| !matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed")))
    }
}

fn pod_name(pod: &Value) -> String {
    let namespace = pod["metadata"]["namespace"].as_str().unwrap_or_default();
    format!("pod {namespace}/{}", meta::name(pod))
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
    let uncached_dependencies = input.uncached_dependencies.iter();
    let uncached_dependencies = uncached_dependencies
        .map(|(pod, item)| format!("pod {pod} needs {item}, which is not in the mirror"));
    let nonexistent_dependencies = input.nonexistent_dependencies.iter();
    let nonexistent_dependencies =
        nonexistent_dependencies.map(|(pod, item)| format!("pod {pod} needs {item}, which does not exist"));
    disk.chain(lists)
        .chain(uncached_dependencies)
        .chain(nonexistent_dependencies)
        .map(|message| (Verdict::Problem, message))
        .collect()
}

/// An image reference with its registry, and with either a tag or a digest.
fn canonical_image(image: &str) -> String {
    let (name, digest) = image.split_once('@').unwrap_or((image, ""));
    let tagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    let (name, tag) = tagged.unwrap_or((name, "latest"));
    let (registry, path) = match name.split_once('/') {
        Some(("index.docker.io", path)) => ("docker.io", path),
        Some((host, path)) if host == "localhost" || host.contains(['.', ':']) => (host, path),
        _ => ("docker.io", name),
    };
    let library = if registry == "docker.io" && !path.contains('/') {
        "library/"
    } else {
        ""
    };
    match digest {
        "" => format!("{registry}/{library}{path}:{tag}"),
        digest => format!("{registry}/{library}{path}@{digest}"),
    }
}

fn check_images(input: &CheckInput<'_>) -> Findings {
    let (Some(node), Some(_)) = (input.node, &input.pods) else {
        return vec![(
            Verdict::Unknown,
            "the images cannot be checked without the Node and its pods".to_owned(),
        )];
    };
    let node_images = || items(&node["status"]["images"]);
    let names = node_images().flat_map(|image| items(&image["names"]));
    let local_images: BTreeSet<String> = names.filter_map(Value::as_str).map(canonical_image).collect();
    let is_list_complete = ![0, MAX_IMAGES].contains(&node_images().count());
    let mut findings = Vec::new();
    for pod in input.pods() {
        let (name, spec) = (pod_name(&pod), &pod["spec"]);
        let containers = items(&spec["initContainers"]).chain(items(&spec["containers"]));
        let containers = containers.map(|container| (&container["image"], &container["imagePullPolicy"]));
        let volumes = items(&spec["volumes"])
            .map(|volume| (&volume["image"]["reference"], &volume["image"]["pullPolicy"]));
        for (image, policy) in containers.chain(volumes) {
            let Some(image) = image.as_str() else { continue };
            if policy == "Always" {
                findings.push((
                    Verdict::Problem,
                    format!("{name} pulls {image} with imagePullPolicy: Always"),
                ));
            }
            if !local_images.contains(&canonical_image(image)) {
                findings.push(if is_list_complete {
                    (
                        Verdict::Problem,
                        format!("{name} needs the image {image}, which is not on the node"),
                    )
                } else {
                    let remedy = "set the kubelet's nodeStatusMaxImages to -1";
                    (
                        Verdict::Unknown,
                        format!("{name} needs {image}, and the Node does not list all images: {remedy}"),
                    )
                });
            }
        }
    }
    findings
}

fn check_certificates(input: &CheckInput<'_>) -> Findings {
    let required_lifetime = input.node.map(|node| match Autonomy::of(node) {
        Autonomy::Off | Autonomy::NotEdge => (0, ""),
        Autonomy::Seconds(seconds) => (seconds, "before an outage of the autonomy duration would end"),
        Autonomy::Unlimited | Autonomy::Invalid => (UNLIMITED_AUTONOMY_LIFETIME, "in less than 30 days"),
    });
    let check_validity = |validity: Validity| {
        let expires = format!("expires at {}", validity.not_after);
        let remaining = validity.not_after.as_second() - input.now.as_second();
        match (validity.check(input.now), required_lifetime) {
            (Err(problem), _) => (Verdict::Problem, problem),
            (Ok(()), None) => (
                Verdict::Unknown,
                format!("{expires}, and the autonomy is unknown"),
            ),
            (Ok(()), Some((needed, reason))) if remaining < needed => {
                (Verdict::Problem, format!("{expires}, {reason}"))
            }
            (Ok(()), Some(_)) => (Verdict::Ok, expires),
        }
    };
    let certificates = [
        (
            "serving certificate",
            input.serving_cert,
            None,
            Verdict::Problem,
            "is missing",
        ),
        (
            "client certificate",
            input.client_cert,
            input.client_cert_problem.as_ref(),
            Verdict::Unknown,
            "is absent, and the expiry of other credentials is unknown",
        ),
        (
            "cluster CA",
            input.ca_cert,
            input.ca_problem.as_ref(),
            Verdict::Unknown,
            "cannot be read",
        ),
    ];
    let findings = certificates
        .into_iter()
        .map(|(name, validity, problem, verdict, missing_message)| {
            let (verdict, text) = validity.map_or((verdict, missing_message.to_owned()), check_validity);
            match problem {
                Some(problem) if verdict == Verdict::Problem => {
                    (verdict, format!("the {name} {text}, and {problem}"))
                }
                Some(problem) => (Verdict::Problem, problem.clone()),
                None => (verdict, format!("the {name} {text}")),
            }
        });
    let untrusted = input.is_serving_cert_untrusted.then(|| {
        (
            Verdict::Problem,
            format!("the serving certificate {UNTRUSTED_CERTIFICATE_MESSAGE}"),
        )
    });
    let pods = input.pods().filter(|pod| {
        let mut sources =
            items(&pod["spec"]["volumes"]).flat_map(|volume| items(&volume["projected"]["sources"]));
        sources.any(|source| source["podCertificate"].is_object())
    });
    let pods = pods.map(|pod| {
        let cause = "has a podCertificate volume, whose signer must issue a new certificate after a reboot";
        (Verdict::Problem, format!("{} {cause}", pod_name(&pod)))
    });
    findings.chain(untrusted).chain(pods).collect()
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn valid_for_days(count: i64) -> Validity {
        Validity {
            not_before: Timestamp::from_second(-1_000_000).unwrap(),
            not_after: Timestamp::from_second(count * 86_400).unwrap(),
        }
    }

    /// Runs the check on a healthy node, and returns a line `VERDICT CHECK: MESSAGE` for each finding that is not OK.
    /// Before the check, `patch` is merged into the fixture `{node, pod}`, and `change` edits the input.
    fn failed_findings(patch: &Value, change: fn(&mut CheckInput<'_>)) -> String {
        let metadata = json!({"labels": {EDGE_WORKER_LABEL: "true"}, "annotations": {AUTONOMY_DURATION_ANNOTATION: "168h"}});
        let mut objects = json!({
            "node": {"metadata": metadata, "status": {"images": [{"names": ["docker.io/library/web:1"]}]}},
            "pod": {
                "metadata": {"namespace": "shop", "name": "p"}, "spec": {"containers": [{"image": "web:1"}]},
                "status": {"podIPs": [{"ip": "10.0.0.7"}]},
            },
        });
        machinery::patch::merge_patch(&mut objects, patch);
        let pod = objects["pod"].to_string();
        let mut input = CheckInput {
            now: Timestamp::UNIX_EPOCH,
            node: Some(&objects["node"]),
            pods: Some(vec![pod.as_bytes()]),
            uncached_dependencies: Vec::new(),
            nonexistent_dependencies: Vec::new(),
            is_serving_cert_untrusted: false,
            storage_error: None,
            serving_cert: Some(valid_for_days(8)),
            client_cert: Some(valid_for_days(300)),
            ca_cert: Some(valid_for_days(3_000)),
            client_cert_problem: None,
            ca_problem: None,
            kubelet_uses_proxy: true,
            connections: Ok(Vec::new()),
        };
        change(&mut input);
        let report = check(&input);
        let failures = report
            .findings
            .iter()
            .filter(|finding| finding.verdict != Verdict::Ok);
        let text: String = failures
            .map(|finding| format!("{:?} {}: {}\n", finding.verdict, finding.check, finding.message))
            .collect::<Vec<_>>()
            .concat();
        assert_eq!(report.verdict == Verdict::Ok, text.is_empty());
        assert_eq!(report.verdict == Verdict::Problem, text.contains("Problem"));
        text
    }

    #[test]
    fn checks_images_and_autonomy() {
        let duration = |value: Value| json!({"node": {"metadata": {"annotations": {AUTONOMY_DURATION_ANNOTATION: value}}}});
        let node_with_images =
            |count| json!({"node": {"status": {"images": vec![json!({"names": ["other"]}); count]}}});
        let always = json!([{"image": "web:1", "imagePullPolicy": "Always"}]);
        for (patch, expected) in [
            (json!({}), ""),
            (
                json!({"pod": {"spec": {"initContainers": always}}}),
                "Problem images: pod shop/p pulls web:1",
            ),
            (
                json!({"pod": {"spec": {"containers": always}, "status": {"phase": "Succeeded"}}}),
                "",
            ),
            (
                json!({"pod": {"spec": {"volumes": [{"image": {"reference": "web:2"}}]}}}),
                "Problem images: pod shop/p needs the image web:2",
            ),
            (
                json!({"pod": {"spec": {"volumes": [{"projected": {"sources": [{"podCertificate": {}}]}}]}}}),
                "Problem certificates: pod shop/p has a podCertificate volume",
            ),
            (node_with_images(51), "Problem images"),
            (node_with_images(50), "Unknown images"),
            (node_with_images(0), "Unknown images"),
            (
                duration(Value::Null),
                "Problem autonomy: the cloud would evict the pods: annotate",
            ),
            (
                json!({"node": {"metadata": {"labels": null}}}),
                "Problem autonomy: the cloud would evict the pods: label",
            ),
            (
                duration("240h".into()),
                "Problem certificates: the serving certificate expires at 1970-01-09T00:00:00Z, before",
            ),
            (
                duration("0".into()),
                "Problem certificates: the serving certificate expires at 1970-01-09T00:00:00Z, in less",
            ),
        ] {
            let findings = failed_findings(&patch, |_| {});
            assert!(
                findings.starts_with(expected)
                    && findings.lines().count() == usize::from(!expected.is_empty()),
                "{patch}: {findings}"
            );
        }
        assert!(failed_findings(&duration("soon".into()), |_| {}).contains(r#""soon" is not a duration"#));
    }

    #[test]
    fn reports_each_problem_and_treats_missing_data_as_unknown() {
        fn connect(input: &mut CheckInput<'_>, host: u8, is_to_service: bool) {
            let (source, process) = ([10, 0, 0, host].into(), Some("agent".to_owned()));
            input.connections = Ok(vec![Connection {
                source,
                process,
                is_to_service,
            }]);
        }
        type Case = (fn(&mut CheckInput<'_>), &'static str);
        let cases: [Case; 19] = [
            (
                |input| input.ca_problem = Some("another CA".into()),
                "Problem certificates: another CA",
            ),
            (
                |input| input.client_cert_problem = Some("401".into()),
                "Problem certificates: 401",
            ),
            (
                |input| input.is_serving_cert_untrusted = true,
                "Problem certificates: the serving certificate is not signed",
            ),
            (
                |input| {
                    input
                        .nonexistent_dependencies
                        .push(("shop/p".into(), "secrets shop/s".into()))
                },
                "Problem mirror: pod shop/p needs secrets shop/s, which does not exist",
            ),
            (
                |input| {
                    input
                        .uncached_dependencies
                        .push(("shop/p".into(), "secrets shop/s".into()))
                },
                "Problem mirror: pod shop/p needs secrets shop/s",
            ),
            (
                |input| input.storage_error = Some("disk full".into()),
                "Problem mirror: the mirror is not on disk: disk full",
            ),
            (
                |input| input.pods = None,
                "Problem mirror: the list of pods is not in the mirror\nUnknown images",
            ),
            (|input| input.node = None, "Unknown autonomy"),
            (|input| input.node = None, "Unknown certificates"),
            (
                |input| input.serving_cert = None,
                "Problem certificates: the serving certificate is missing",
            ),
            (
                |input| input.client_cert = None,
                "Unknown certificates: the client",
            ),
            (
                |input| input.client_cert = Some(valid_for_days(0)),
                "Problem certificates: the client certificate expired at",
            ),
            (
                |input| input.ca_cert = Some(valid_for_days(6)),
                "Problem certificates: the cluster CA expires",
            ),
            (|input| input.now = Timestamp::MIN, "check the clock"),
            (
                |input| input.kubelet_uses_proxy = false,
                "Problem clients: no kubelet",
            ),
            (|input| input.connections = Err("why".into()), "Unknown clients"),
            (
                |input| connect(input, 7, false),
                "Problem clients: pod shop/p bypasses the proxy",
            ),
            (
                |input| connect(input, 1, false),
                r#"Problem clients: the process "agent" bypasses the proxy"#,
            ),
            (|input| connect(input, 7, true), "Unknown clients: pod shop/p"),
        ];
        for (change, expected) in cases {
            let findings = failed_findings(&json!({}), change);
            assert!(findings.contains(expected), "{expected}: {findings}");
        }
    }

    #[test]
    fn image_names_are_compared_in_canonical_form() {
        for (image, expected) in [
            ("web", "docker.io/library/web:latest"),
            ("index.docker.io/web:1", "docker.io/library/web:1"),
            ("team/web:1", "docker.io/team/web:1"),
            ("localhost/web:1", "localhost/web:1"),
            ("host:5000/web", "host:5000/web:latest"),
            ("example.com/web:1@sha256:ab", "example.com/web@sha256:ab"),
        ] {
            assert_eq!(canonical_image(image), expected);
        }
    }
}
