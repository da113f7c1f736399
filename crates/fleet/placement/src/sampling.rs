//! Limits how many clusters are evaluated in a large fleet.

/// With fewer candidates than this, all are evaluated.
const MIN_SAMPLE_SIZE: usize = 100;

/// Returns how many of `candidates` are filtered and scored. A `percentage` of 0 is adaptive: 50 minus one for every
/// 125 candidates, and at least 5. For 1,000 candidates that is 42%, or 420.
pub fn sample_size(candidates: usize, percentage: u8) -> usize {
    if candidates < MIN_SAMPLE_SIZE || percentage >= 100 {
        return candidates;
    }
    let percentage = match percentage {
        0 => 50_usize.saturating_sub(candidates / 125).max(5),
        given => usize::from(given),
    };
    (candidates * percentage / 100).max(MIN_SAMPLE_SIZE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_only_large_fleets() {
        for (candidates, percentage, expected) in [
            (99, 1, 99),
            (1_000, 0, 420),
            (1_000, 100, 1_000),
            (1_000, 20, 200),
            (150, 20, 100),
            (6_000, 0, 300),
        ] {
            assert_eq!(
                sample_size(candidates, percentage),
                expected,
                "{candidates} at {percentage} %"
            );
        }
    }
}
