//! The order of `find --sort-by`.

use crate::compare::{parse_quantity, parse_timestamp, parse_version};

/// The sort key of one value in a column.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SortKey {
    /// The value does not parse as the column's type.
    is_unparsed: bool,
    numbers: Vec<i64>,
    /// Runs of digits compare by value, as in kubectl, so `web-2` comes before `web-10`.
    text: Vec<u8>,
}

type KeyParser = fn(&str) -> Option<Vec<i64>>;

/// Returns a sort key for each row of a column. A row with several values sorts by its greatest one. A row without
/// values gets `None`, which sorts first.
///
/// Values are parsed as the column's most common type: quantity, version or timestamp. If no type fits at least half
/// of them, they sort as text. The column's `name` decides whether `1.30` is a number or a version.
pub fn sort_keys(name: &str, column: &[Vec<String>]) -> Vec<Option<SortKey>> {
    let mut parsers: [KeyParser; 3] = [
        |text| Some(vec![parse_timestamp(text)?]),
        parse_version,
        |text| {
            // Use the float's bits as an integer key. For non-negative floats, the bits sort in the same order as the
            // values.
            let amount = parse_quantity(text)?;
            let magnitude = amount.abs().to_bits().cast_signed();
            let rounded_off = text.parse::<i128>().map_or(0, |exact| exact - amount as i128);
            Some(vec![
                if amount < 0.0 { -magnitude } else { magnitude },
                rounded_off.try_into().ok()?,
            ])
        },
    ];
    if name.to_ascii_lowercase().contains("version") {
        parsers.swap(1, 2);
    }
    let values = || column.iter().flatten();
    let counted = parsers.map(|parser| (values().filter(|text| parser(text).is_some()).count(), parser));
    // Ties go to the last type.
    let best = counted.into_iter().max_by_key(|(count, _)| *count);
    let parser = best.filter(|(count, _)| 2 * count >= values().count());
    let key = |text: &String| {
        let numbers = parser.and_then(|(_, parser)| parser(text));
        SortKey {
            is_unparsed: numbers.is_none(),
            numbers: numbers.unwrap_or_default(),
            text: natural_sort_key(text),
        }
    };
    column.iter().map(|row| row.iter().map(key).max()).collect()
}

/// Returns a natural sort key: the text with each number prefixed by its length.
fn natural_sort_key(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for run in text
        .as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit())
    {
        let zeros = run.iter().take_while(|byte| **byte == b'0').count();
        if run[0].is_ascii_digit() {
            bytes.extend([b'0', u8::try_from(run.len() - zeros).unwrap_or(u8::MAX)]);
        }
        bytes.extend(&run[zeros..]);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_sort_as_the_most_common_type() {
        // `_` is a row without a value, and `|` separates the values of one row.
        for (name, ascending) in [
            ("replicas", "_ -10 -2 0 0.25 0.3 2 10 1|11"),
            ("memory", "500m 1 999M 1000Mi 1Gi 1.1G 2e9 unlimited"),
            (
                "kubelet",
                "v1.9.11 1.28.3 v1.28.10-eks-2 v1.28.10-eks-10 v1.30 v1.30.1 dev",
            ),
            ("label:app.kubernetes.io/version", "1.9 1.30 2"),
            (
                "id",
                "-9007199254740993 -9007199254740992 9007199254740992 9007199254740993",
            ),
            ("ratio", "1.30 1.9 2"),
            ("resourceVersion", "9 10 12345678901"),
            ("podIP", "10.0.0.9 10.0.0.10 10.0.1.2"),
            (
                "startTime",
                "2026-01-31T12:00:00+02:00 2026-01-31T11:00:00Z 2026-01-31T11:00:00.5Z",
            ),
            ("name", "5m api v1 web web-2 web-010 web-11 web-a"),
        ] {
            let row = |row: &str| {
                row.split('|')
                    .filter(|it| *it != "_")
                    .map(str::to_owned)
                    .collect()
            };
            let keys = sort_keys(name, &ascending.split(' ').map(row).collect::<Vec<_>>());
            assert!(keys.is_sorted_by(|a, b| a < b), "{name}: {keys:?}");
        }
    }
}
