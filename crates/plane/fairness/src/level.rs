//! Divides a server's seats among its PriorityLevelConfigurations.

use serde_json::Value;

/// The total concurrency of all limited levels; kube-apiserver's default.
const TOTAL_SEATS: u64 = 600;

/// A priority level's concurrency and queue limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of concurrent requests; at least 1.
    pub seats: u64,
    /// The maximum number of queued requests; 0 for a level that rejects instead.
    pub max_queued: u64,
    /// The maximum number of queued requests per flow.
    pub max_queued_per_flow: u64,
}

/// The limits of each PriorityLevelConfiguration; `None` for exempt ones.
pub fn limits(levels: &[Value]) -> Vec<Option<Limits>> {
    let to_u64 = |value: &Value| value.as_u64().unwrap_or(0).min(u32::MAX.into());
    let shares =
        |level: &Value, spec_field: &str| to_u64(&level["spec"][spec_field]["nominalConcurrencyShares"]);
    let total_shares: u64 = levels
        .iter()
        .map(|level| shares(level, "limited") + shares(level, "exempt"))
        .sum();
    let limits_of = |level: &Value| {
        let queuing = &level["spec"]["limited"]["limitResponse"]["queuing"];
        let queue_length = to_u64(&queuing["queueLengthLimit"]);
        (level["spec"]["type"] != "Exempt").then(|| Limits {
            seats: (TOTAL_SEATS * shares(level, "limited"))
                .div_ceil(total_shares.max(1))
                .max(1),
            max_queued: queue_length * to_u64(&queuing["queues"]),
            max_queued_per_flow: queue_length * to_u64(&queuing["handSize"]),
        })
    };
    levels.iter().map(limits_of).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn divides_seats_by_shares_with_at_least_one_each() {
        let mut levels = crate::defaults::levels().to_vec();
        levels.push(json!({"spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 0}}}));
        let limited = |seats, max_queued, max_queued_per_flow| {
            Some(Limits {
                seats,
                max_queued,
                max_queued_per_flow,
            })
        };
        assert_eq!(
            limits(&levels),
            [
                None,
                limited(29, 0, 0),
                limited(572, 25_600, 300),
                limited(1, 0, 0)
            ]
        );
    }
}
