//! The version of a chart: exact, or a range that the controllers resolve once for the whole fleet.

use crate::apps::HelmChart;
use machinery::meta;
use serde_json::Value;

/// Returns whether a version names a single chart release, such as `1.2.3`, `v1.2.3` or `1.2.3-rc.1+5`. Helm treats
/// `1.2` as a range and an empty version as the latest.
pub fn is_exact(version: &str) -> bool {
    let version = version.strip_prefix('v').unwrap_or(version);
    let (core, rest) = version.split_once(['-', '+']).unwrap_or((version, ""));
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    core.split('.').count() == 3
        && core.split('.').all(is_number)
        && rest
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || ".-+".contains(c))
}

/// Returns `spec.version` of a HelmChart or HelmRelease, or an empty string.
pub fn from_spec(object: &Value) -> &str {
    HelmChart::view(object)
        .spec()
        .options()
        .version()
        .unwrap_or_default()
        .trim()
}

/// Returns the version that a HelmChart's range resolved to, or `None` if it has no range or its status is stale.
pub fn resolved(chart: &Value) -> Option<&str> {
    let status = HelmChart::view(chart).status();
    let is_current = status.observed_generation() == Some(meta::generation(chart));
    status
        .version()
        .filter(|_| is_current && !is_exact(from_spec(chart)))
}

/// Returns whether a HelmChart has a range that the controllers have not tried to resolve yet. Clusternet's controller
/// and CRD have no `observedGeneration`, so without it any status counts as an attempt.
pub fn is_pending(chart: &Value) -> bool {
    let status = HelmChart::view(chart).status();
    !is_exact(from_spec(chart))
        && match status.observed_generation() {
            Some(observed) => observed != meta::generation(chart),
            None => !status.is_checked(),
        }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn distinguishes_versions_from_ranges() {
        for exact in ["1.2.3", "v0.0.1", "1.2.3-rc.1", "1.2.3+build-5", "2024.1.0-a+b"] {
            assert!(is_exact(exact), "{exact}");
        }
        for range in [
            "",
            "*",
            "1.2",
            "1.2.x",
            "^1.2.3",
            ">=1.2.3",
            "1.2.3 - 1.4.0",
            "1.2.3-a || 2.0.0",
        ] {
            assert!(!is_exact(range), "{range}");
        }
    }

    #[test]
    fn only_the_status_of_the_current_spec_counts() {
        for (version, status, pending, expected) in [
            ("^1", json!(null), true, None),
            (
                "^1",
                json!({"observedGeneration": 1, "version": "1.0.0"}),
                true,
                None,
            ),
            (
                "^1",
                json!({"observedGeneration": 2, "version": "1.1.0"}),
                false,
                Some("1.1.0"),
            ),
            (
                "^1",
                json!({"observedGeneration": 2, "reason": "unreachable"}),
                false,
                None,
            ),
            ("", json!({"phase": "Found"}), false, None),
            (
                "v1.0.0",
                json!({"observedGeneration": 2, "version": "1.0.0"}),
                false,
                None,
            ),
            ("1.0.0", json!(null), false, None),
        ] {
            let chart =
                json!({"metadata": {"generation": 2}, "spec": {"version": version}, "status": status});
            assert_eq!(
                (is_pending(&chart), resolved(&chart)),
                (pending, expected),
                "{chart}"
            );
        }
    }
}
