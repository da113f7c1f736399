//! Normalizes raw scores to a scale of 0 to 100.

pub const MAX_SCORE: i64 = 100;

/// Scales so that the largest score becomes 0 and 0 becomes 100. If all are zero, all become 100.
pub fn normalize_reversed(raw: &[i64]) -> Vec<i64> {
    let max = raw.iter().copied().max().unwrap_or(0);
    if max <= 0 {
        return vec![MAX_SCORE; raw.len()];
    }
    raw.iter().map(|score| MAX_SCORE - scale(*score, max)).collect()
}

/// Scales so that the least score becomes 0 and the greatest 100. If all are equal they become 100. A missing one is 0.
#[expect(clippy::cast_possible_truncation, reason = "the value is from 0 to 100")]
pub fn normalize_range(raw: &[Option<f64>]) -> Vec<i64> {
    let known = || raw.iter().flatten().copied();
    let (min, max) = (known().fold(f64::MAX, f64::min), known().fold(f64::MIN, f64::max));
    let scale = |score: f64| {
        if max > min {
            ((score - min) / (max - min) * 100.0).round() as i64
        } else {
            MAX_SCORE
        }
    };
    raw.iter().map(|it| it.map_or(0, scale)).collect()
}

fn scale(score: i64, max: i64) -> i64 {
    let scaled = i128::from(MAX_SCORE) * i128::from(score) / i128::from(max);
    i64::try_from(scaled).expect("a score is at most the largest, so the scaled one is at most 100")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scales() {
        for (row, raw, expected) in [
            ("ascending", [1, 2, 3, 4], [25, 50, 75, 100]),
            ("one outlier", [1_000, 10, 20, 30], [100, 1, 2, 3]),
            ("all equal", [1, 1, 1, 1], [100; 4]),
            ("rounds down", [1_000, 1, 1, 1], [100, 0, 0, 0]),
        ] {
            let max = raw.into_iter().max().unwrap();
            assert_eq!(raw.map(|score| scale(score, max)), expected, "{row}");
        }
    }

    #[test]
    fn normalizes() {
        for (row, raw, expected) in [
            ("ascending", &[1, 2, 3, 4][..], &[75, 50, 25, 0][..]),
            ("one outlier", &[1_000, 10, 20, 30], &[0, 99, 98, 97]),
            ("one zero", &[0, 1, 1, 1], &[100, 0, 0, 0]),
            ("all zero", &[0, 0], &[100, 100]),
            ("none", &[], &[]),
        ] {
            assert_eq!(normalize_reversed(raw), expected, "{row}");
        }
    }
}
