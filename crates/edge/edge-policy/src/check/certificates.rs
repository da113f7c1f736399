//! The check `certificates`: whether they outlast an outage of the node's autonomy duration.

use edge_api::autonomy::Autonomy;
use machinery::json::items;

use super::{CheckInput, Findings, UNTRUSTED_CERTIFICATE_MESSAGE, Verdict, pod_name};
use crate::validity::Validity;

/// The remaining lifetime, in seconds, that the check requires of certificates on a node with unlimited autonomy. A
/// kubelet renews a one-year certificate at least 36 days before it expires, so a healthy kubelet passes.
const UNLIMITED_AUTONOMY_LIFETIME: i64 = 30 * 86_400;

pub(super) fn check(input: &CheckInput<'_>) -> Findings {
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
