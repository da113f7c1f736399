//! The TaintToleration plugin: taints repel Subscriptions from clusters or lower their score.
//!
//! The rules are those of Kubernetes (`core/v1` `Toleration.ToleratesTaint`).

use std::fmt;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::Value;

use crate::outage::{DEFAULT_TOLERATION, saturating_add};

/// A taint of a ManagedCluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Taint {
    pub key: String,
    pub value: String,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    pub effect: String,
    /// The taint's `timeAdded` or when it was first observed, if either is known.
    pub since: Option<Timestamp>,
}

impl Taint {
    /// Parses an element of `spec.taints`.
    pub fn from_value(value: &Value) -> Self {
        let text = |key: &str| value[key].as_str().unwrap_or_default().to_owned();
        Self {
            key: text("key"),
            value: text("value"),
            effect: text("effect"),
            since: value["timeAdded"].as_str().and_then(|time| time.parse().ok()),
        }
    }

    fn is_hard(&self) -> bool {
        matches!(self.effect.as_str(), "NoSchedule" | "NoExecute")
    }

    /// Returns whether this is the taint that the controllers keep on an unready cluster. It repels new work and does
    /// not affect existing work.
    pub fn is_not_ready(&self) -> bool {
        self.key == fleet_api::reasons::TAINT_UNSCHEDULABLE && self.effect == "NoSchedule"
    }

    /// Returns whether this is the taint of `tombolo clusters cordon`, which repels new work and removes nothing.
    pub fn is_cordon(&self) -> bool {
        self.key == fleet_api::reasons::TAINT_CORDONED && self.effect == "NoSchedule"
    }
}

impl fmt::Display for Taint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{}: {}}}", self.key, self.value)
    }
}

/// A toleration of a Subscription.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Toleration {
    /// An empty key matches any.
    pub key: String,
    /// `Exists`, `Equal`, or empty, which means `Equal`.
    pub operator: String,
    /// The value, compared under `Equal`.
    pub value: String,
    /// An empty effect matches any.
    pub effect: String,
    /// `tolerationSeconds`: how long an unready or `NoExecute`-tainted cluster keeps its workloads. `None` means
    /// forever.
    pub seconds: Option<i64>,
}

impl Toleration {
    /// Parses an element of `spec.clusterTolerations`.
    pub fn from_value(value: &Value) -> Self {
        let text = |key: &str| value[key].as_str().unwrap_or_default().to_owned();
        Self {
            key: text("key"),
            operator: text("operator"),
            value: text("value"),
            effect: text("effect"),
            seconds: value["tolerationSeconds"].as_i64(),
        }
    }

    pub fn tolerates(&self, taint: &Taint) -> bool {
        let effect = self.effect.is_empty() || self.effect == taint.effect;
        let key = self.key.is_empty() || self.key == taint.key;
        let value = match self.operator.as_str() {
            "" | "Equal" => self.value == taint.value,
            "Exists" => true,
            _ => false,
        };
        effect && key && value
    }
}

/// Returns whether a pod with these tolerations may be scheduled to a node with this taint.
pub fn tolerates(tolerations: &[Toleration], taint: &Taint) -> bool {
    !taint.is_hard() || tolerations.iter().any(|toleration| toleration.tolerates(taint))
}

/// Returns whether a taint repels a Subscription with these tolerations.
pub fn repels(taint: &Taint, tolerations: &[Toleration]) -> bool {
    // A time-limited toleration keeps existing workloads but admits no new ones.
    let can_expire = taint.effect == "NoExecute" || taint.is_not_ready();
    let is_permanent = |toleration: &Toleration| toleration.seconds.is_none() || !can_expire;
    let tolerates = |toleration: &Toleration| toleration.tolerates(taint) && is_permanent(toleration);
    taint.is_hard() && !tolerations.iter().any(tolerates)
}

/// Returns how long an unready cluster keeps its replicas: the shortest `tolerationSeconds` for its taint's key,
/// regardless of effect. A negative value counts as zero.
pub fn not_ready_toleration(tolerations: &[Toleration]) -> Duration {
    let matches_not_ready = |toleration: &&Toleration| {
        let any_key = toleration.key.is_empty() && toleration.operator == "Exists";
        any_key || toleration.key == fleet_api::reasons::TAINT_UNSCHEDULABLE
    };
    min_toleration(tolerations.iter().filter(matches_not_ready)).unwrap_or(DEFAULT_TOLERATION)
}

/// Returns the shortest `tolerationSeconds`, if any is set. A negative value counts as zero.
fn min_toleration<'a>(tolerations: impl Iterator<Item = &'a Toleration>) -> Option<Duration> {
    let seconds = tolerations.filter_map(|toleration| toleration.seconds).min()?;
    Some(Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}

/// Returns until when workloads stay on a cluster with a temporarily tolerated `NoExecute` taint, as for pods on nodes.
/// Returns `None` for other taints or once that time has passed, and the maximum timestamp if the taint's age is
/// unknown.
pub fn tolerated_until(
    taint: &Taint,
    tolerations: &[Toleration],
    now: Option<Timestamp>,
) -> Option<Timestamp> {
    if taint.effect != "NoExecute" || !repels(taint, tolerations) {
        return None;
    }
    let seconds = min_toleration(
        tolerations
            .iter()
            .filter(|toleration| toleration.tolerates(taint)),
    )?;
    let until = taint
        .since
        .map_or(Timestamp::MAX, |since| saturating_add(since, seconds));
    now.filter(|now| *now < until).map(|_| until)
}

/// Returns whether a result of [`tolerated_until`] is an actual deadline.
pub fn is_finite_deadline(until: &Timestamp) -> bool {
    *until < Timestamp::MAX
}

/// Returns whether a taint evicts a cluster's workloads, so that its divided replicas move.
///
/// A user's `NoSchedule` repels new work and leaves existing work in place, as for pods on nodes.
pub fn evicts(taint: &Taint, tolerations: &[Toleration], now: Option<Timestamp>) -> bool {
    taint.effect == "NoExecute"
        && repels(taint, tolerations)
        && tolerated_until(taint, tolerations, now).is_none()
}

/// Returns the number of untolerated `PreferNoSchedule` taints, which is the raw score before it is reversed.
pub fn count_intolerable(taints: &[Taint], tolerations: &[Toleration]) -> i64 {
    let relevant = |toleration: &&Toleration| matches!(toleration.effect.as_str(), "" | "PreferNoSchedule");
    let tolerations: Vec<&Toleration> = tolerations.iter().filter(relevant).collect();
    let count = taints
        .iter()
        .filter(|taint| taint.effect == "PreferNoSchedule")
        .filter(|taint| !tolerations.iter().any(|toleration| toleration.tolerates(taint)))
        .count();
    i64::try_from(count).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    use serde_json::json;

    use crate::{Cluster, Config, Fleet, Snapshot, Subscription, Verdict, place};

    /// Parses `key=value:Effect`.
    fn taint(text: &str) -> Taint {
        let (pair, effect) = text.split_once(':').unwrap();
        let (key, value) = pair.split_once('=').unwrap();
        Taint {
            key: key.into(),
            value: value.into(),
            effect: effect.into(),
            since: None,
        }
    }

    /// Parses `key operator value effect`, with `-` for an empty field.
    fn toleration(text: &str) -> Toleration {
        let mut words = text.split(' ').map(|word| {
            if word == "-" {
                String::new()
            } else {
                word.to_owned()
            }
        });
        let mut next = || words.next().unwrap();
        Toleration {
            key: next(),
            operator: next(),
            value: next(),
            effect: next(),
            seconds: None,
        }
    }

    fn filter(tolerations: &[&str], taints: &[&str]) -> Option<String> {
        let taints: Vec<Taint> = taints.iter().map(|text| taint(text)).collect();
        let tolerations: Vec<Toleration> = tolerations.iter().map(|text| toleration(text)).collect();
        let first = taints.iter().find(|taint| repels(taint, &tolerations));
        first.map(ToString::to_string)
    }

    #[test]
    fn recognizes_the_not_ready_taint() {
        for (text, expected) in [
            (
                "clusters.clusternet.io/unschedulable=ClusterStatusUnknown:NoSchedule",
                true,
            ),
            ("clusters.clusternet.io/unschedulable=mine:NoExecute", false),
            ("dedicated=user1:NoSchedule", false),
        ] {
            assert_eq!(taint(text).is_not_ready(), expected, "{text}");
        }
    }

    #[test]
    fn filters_by_taints() {
        const USER1: &str = "dedicated=user1:NoSchedule";
        type Row<'a> = (&'a str, &'a [&'a str], &'a [&'a str], Option<&'a str>);
        let table: [Row<'_>; 10] = [
            ("no toleration", &[], &[USER1], Some("{dedicated: user1}")),
            (
                "default operator",
                &["dedicated - user1 NoSchedule"],
                &[USER1],
                None,
            ),
            (
                "another value",
                &["dedicated Equal user2 NoSchedule"],
                &[USER1],
                Some("{dedicated: user1}"),
            ),
            (
                "Exists",
                &["foo Exists - NoSchedule"],
                &["foo=bar:NoSchedule"],
                None,
            ),
            (
                "all taints tolerated",
                &["dedicated Equal user2 NoSchedule", "foo Exists - NoSchedule"],
                &["dedicated=user2:NoSchedule", "foo=bar:NoSchedule"],
                None,
            ),
            (
                "weaker effect",
                &["foo Equal bar PreferNoSchedule"],
                &["foo=bar:NoSchedule"],
                Some("{foo: bar}"),
            ),
            ("any effect", &["foo Equal bar -"], &["foo=bar:NoSchedule"], None),
            (
                "soft taint, other value",
                &["dedicated Equal user2 NoSchedule"],
                &["dedicated=user1:PreferNoSchedule"],
                None,
            ),
            ("soft taint", &[], &["dedicated=user1:PreferNoSchedule"], None),
            (
                "NoExecute",
                &["- Exists - NoSchedule"],
                &["a=b:NoSchedule", "c=d:NoExecute"],
                Some("{c: d}"),
            ),
        ];
        for (row, tolerations, taints, expected) in table {
            assert_eq!(filter(tolerations, taints).as_deref(), expected, "{row}");
        }
    }

    #[test]
    fn scores_by_taints() {
        let scores = |tolerations: &[&str], clusters: &[&[&str]]| -> Vec<i64> {
            let spec = json!({"subscribers": [{"clusterAffinity": {}}]});
            let mut subscription = Subscription::from_value(&json!({"spec": spec})).unwrap();
            subscription.tolerations = tolerations.iter().map(|text| toleration(text)).collect();
            let cluster = |(index, taints): (usize, &&[&str])| {
                let object = json!({"metadata": {"namespace": "ns", "name": index.to_string()}});
                let mut cluster = Cluster::from_value(&object).unwrap();
                cluster.taints = taints.iter().map(|text| taint(text)).collect();
                cluster
            };
            let clusters: Fleet = clusters.iter().enumerate().map(cluster).collect();
            let config = Config::default();
            let profile = config.profile("default").unwrap();
            let placement = place(&Snapshot::new(&subscription, &clusters, profile));
            let score = |verdict: &Verdict| {
                let Verdict::Feasible { scores, .. } = verdict else {
                    panic!("{verdict:?}")
                };
                scores[0].score
            };
            placement.verdicts.values().map(score).collect()
        };
        let (foo, a, b) = (
            "foo=bar:PreferNoSchedule",
            "a=1:PreferNoSchedule",
            "b=2:PreferNoSchedule",
        );
        assert_eq!(
            scores(
                &["foo Equal bar PreferNoSchedule"],
                &[&[foo], &["foo=blah:PreferNoSchedule"]]
            ),
            [100, 0],
            "a tolerated taint scores higher"
        );
        let both = ["a Equal 1 PreferNoSchedule", "b Equal 2 PreferNoSchedule"];
        assert_eq!(
            scores(&both, &[&[], &[a], &[a, b]]),
            [100, 100, 100],
            "all taints are tolerated"
        );
        assert_eq!(
            scores(&["foo Equal bar PreferNoSchedule"], &[&[], &[a], &[a, b]]),
            [100, 50, 0],
            "each untolerated taint lowers the score"
        );
        let wrong_effect = ["a Equal 1 NoSchedule", "b Equal 2 NoSchedule"];
        assert_eq!(
            scores(&wrong_effect, &[&[], &["a=1:NoSchedule"], &[a, b]]),
            [100, 100, 0],
            "only PreferNoSchedule counts"
        );
        assert_eq!(scores(&[], &[&[], &[a]]), [100, 0], "no tolerations");
    }
}
