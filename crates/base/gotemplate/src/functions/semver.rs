//! Versions and constraints as the Masterminds `semver` package reads them: `v1.2` is a version, `^1.2 || 3.x` a
//! constraint.

use std::cmp::Ordering;
use std::fmt;
use std::rc::Rc;
use std::sync::LazyLock;

use regex::Regex;

use super::{Call, FunctionSpec, boolean, string};
use crate::runtime::Result;
use crate::value::Value;

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `s` string.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("semver", "s", |call| {
        Ok(Value::Version(Rc::new(Version::parse(&call.text_arg(0))?)))
    }),
    ("semverCompare", "ss", |call| {
        // Parsing has a high per-byte cost, and every constraint reads the version again.
        call.runtime
            .charge_steps(call.bytes_arg(0).len() * (1 + call.bytes_arg(1).len() / 64))?;
        boolean(satisfies(&call.text_arg(0), &Version::parse(&call.text_arg(1))?)?)
    }),
];

/// Methods, in the same format. The receiver is argument 0, and is not in the signature; `v` is a version.
pub(super) const METHODS: &[FunctionSpec] = &[
    ("Major", "", |call| {
        Ok(Value::Uint64(version_argument(call, 0).numbers[0]))
    }),
    ("Minor", "", |call| {
        Ok(Value::Uint64(version_argument(call, 0).numbers[1]))
    }),
    ("Patch", "", |call| {
        Ok(Value::Uint64(version_argument(call, 0).numbers[2]))
    }),
    ("Prerelease", "", |call| {
        string(&version_argument(call, 0).prerelease)
    }),
    ("Metadata", "", |call| string(&version_argument(call, 0).metadata)),
    ("Original", "", |call| string(&version_argument(call, 0).original)),
    ("String", "", |call| string(version_argument(call, 0).to_string())),
    ("Compare", "v", |call| {
        Ok(Value::Int(
            version_argument(call, 0).compare(version_argument(call, 1)) as i64,
        ))
    }),
    ("LessThan", "v", |call| {
        boolean(
            version_argument(call, 0)
                .compare(version_argument(call, 1))
                .is_lt(),
        )
    }),
    ("GreaterThan", "v", |call| {
        boolean(
            version_argument(call, 0)
                .compare(version_argument(call, 1))
                .is_gt(),
        )
    }),
    ("Equal", "v", |call| {
        boolean(
            version_argument(call, 0)
                .compare(version_argument(call, 1))
                .is_eq(),
        )
    }),
    ("IncMajor", "", |call| increment(version_argument(call, 0), 0)),
    ("IncMinor", "", |call| increment(version_argument(call, 0), 1)),
    ("IncPatch", "", |call| increment(version_argument(call, 0), 2)),
];

fn version_argument<'a>(call: &Call<'a>, index: usize) -> &'a Version {
    match &call.args[index] {
        Value::Version(version) => version,
        _ => unreachable!("the argument was checked to be a version"),
    }
}

/// Increments the major (`part` 0), minor (1) or patch (2) number. Incrementing the patch of a prerelease only drops
/// the prerelease suffix: `1.2.3-rc1` becomes `1.2.3`.
fn increment(version: &Version, part: usize) -> Result<Value> {
    let mut numbers = version.numbers;
    numbers[part] = numbers[part].wrapping_add(u64::from(part < 2 || version.prerelease.is_empty()));
    numbers[part + 1..].fill(0);
    let ([major, minor, patch], prefix) = (
        numbers,
        if version.original.starts_with('v') {
            "v"
        } else {
            ""
        },
    );
    Ok(Value::Version(Rc::new(Version::parse(&format!(
        "{prefix}{major}.{minor}.{patch}"
    ))?)))
}

pub(crate) struct Version {
    /// Major, minor and patch.
    numbers: [u64; 3],
    prerelease: String,
    metadata: String,
    pub(crate) original: String,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.numbers;
        write!(f, "{major}.{minor}.{patch}")?;
        for (separator, text) in [('-', &self.prerelease), ('+', &self.metadata)] {
            if !text.is_empty() {
                write!(f, "{separator}{text}")?;
            }
        }
        Ok(())
    }
}

impl Version {
    fn parse(text: &str) -> Result<Self> {
        Self::try_parse(text).ok_or_else(|| "invalid semantic version".into())
    }

    fn try_parse(text: &str) -> Option<Self> {
        fn split_suffix(text: &str, separator: char) -> Option<(&str, &str)> {
            let Some((head, suffix)) = text.split_once(separator) else {
                return Some((text, ""));
            };
            let is_valid =
                |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
            suffix.split('.').all(is_valid).then_some((head, suffix))
        }
        let (rest, metadata) = split_suffix(text.strip_prefix('v').unwrap_or(text), '+')?;
        let (rest, prerelease) = split_suffix(rest, '-')?;
        let has_leading_zero = |part: &str| {
            part.len() > 1 && part.starts_with('0') && part.bytes().all(|byte| byte.is_ascii_digit())
        };
        if prerelease.split('.').any(has_leading_zero) {
            return None;
        }
        let mut numbers = [0; 3];
        for (at, part) in rest.split('.').enumerate() {
            *numbers.get_mut(at)? = part.parse().ok()?;
        }
        Some(Self {
            numbers,
            prerelease: prerelease.to_owned(),
            metadata: metadata.to_owned(),
            original: text.to_owned(),
        })
    }

    fn compare(&self, other: &Self) -> Ordering {
        // Numbers sort before words, and a prerelease before its release.
        fn parts(version: &Version) -> impl Iterator<Item = std::result::Result<u64, &str>> {
            version
                .prerelease
                .split('.')
                .map(|part| part.parse().map_err(|_| part))
        }
        let key = |version: &Self| (version.numbers, version.prerelease.is_empty());
        key(self)
            .cmp(&key(other))
            .then_with(|| parts(self).cmp(parts(other)))
    }
}

/// A version in a constraint, where a number may be `x`, `X` or `*`.
const BOUND: &str = r"v?[0-9xX*]+(?:\.[0-9xX*]+){0,2}(?:-[0-9A-Za-z.-]+)?(?:\+[0-9A-Za-z.-]+)?";
const OPERATOR: &str = "(?:!=|>=|=>|<=|=<|~>|[=><~^])?";

/// Returns the name that is the highest version in `range`, or `None` if no name matches or the range is invalid.
pub fn highest_version<'a>(range: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // Skip names without a dot. A build number or an all-digit commit ID would parse as a huge major version and
    // outrank every real version.
    let versions = names.filter(|name| {
        name.split(['-', '+'])
            .next()
            .is_some_and(|core| core.contains('.'))
    });
    let matching = versions
        .filter_map(|name| Some((Version::try_parse(name)?, name)))
        .filter(|(version, _)| satisfies(range, version).unwrap_or(false));
    matching
        .max_by(|(a, _), (b, _)| a.compare(b))
        .map(|(_, name)| name)
}

fn satisfies(constraints: &str, version: &Version) -> Result<bool> {
    static PATTERNS: LazyLock<[Regex; 3]> = LazyLock::new(|| {
        let (space, comparison) = (r"(?-u:\s)", format!(r"{OPERATOR}(?-u:\s)*{BOUND}"));
        [
            format!("{space}*({BOUND}){space}+-{space}+({BOUND}){space}*"),
            format!("^{space}*{comparison}{space}*(?:(?:{space}+|,{space}*){comparison}{space}*)*$"),
            format!("({OPERATOR}){space}*({BOUND})"),
        ]
        .map(|pattern| Regex::new(&pattern).expect("the pattern is valid"))
    });
    let [hyphen_range, comparison_list, single_comparison] = &*PATTERNS;
    let mut is_any_satisfied = false;
    for alternative in constraints.split("||") {
        let alternative = hyphen_range.replace_all(alternative, ">= $1, <= $2 ");
        if !comparison_list.is_match(&alternative) {
            return Err("invalid constraint".into());
        }
        let mut are_all_satisfied = true;
        for captures in single_comparison.captures_iter(&alternative) {
            are_all_satisfied &= Bound::parse(&captures[2])?.is_satisfied_by(&captures[1], version);
        }
        is_any_satisfied |= are_all_satisfied;
    }
    Ok(is_any_satisfied)
}

/// The version in one comparison of a constraint, such as the `1.x` of `>= 1.x`.
struct Bound {
    /// The version, with zeros for the wildcards.
    version: Version,
    /// How many numbers come before the first wildcard or the end.
    fixed_parts: usize,
}

impl Bound {
    fn parse(text: &str) -> Result<Self> {
        let (numbers, suffix) = text.split_at(text.find(['-', '+']).unwrap_or(text.len()));
        let mut numbers: Vec<_> = numbers.trim_start_matches('v').split('.').collect();
        let fixed_parts = numbers
            .iter()
            .take_while(|number| !matches!(**number, "x" | "X" | "*"))
            .count();
        numbers.truncate(fixed_parts);
        numbers.resize(3, "0");
        let version = Version::try_parse(&(numbers.join(".") + suffix)).ok_or("invalid constraint")?;
        Ok(Self { version, fixed_parts })
    }

    fn is_satisfied_by(&self, operator: &str, version: &Version) -> bool {
        let (bound, fixed_parts) = (&self.version, self.fixed_parts);
        // A prerelease version only satisfies a constraint that has a prerelease.
        if !version.prerelease.is_empty()
            && bound.prerelease.is_empty()
            && !(operator == "!=" && fixed_parts == 3)
        {
            return false;
        }
        let order = version.compare(bound);
        let compare_prefix = |length: usize| version.numbers[..length].cmp(&bound.numbers[..length]);
        // For operators that compare a version prefix, treat a bare `*` as `0.0.x`.
        let prefix_order = compare_prefix(if fixed_parts == 1 { 1 } else { 2 });
        match operator {
            "" | "=" if fixed_parts == 3 => order.is_eq(),
            "!=" => match fixed_parts {
                1 => compare_prefix(1).is_ne(),
                2 => compare_prefix(2).is_ne() || version.prerelease != bound.prerelease,
                _ => order.is_ne(),
            },
            ">" if matches!(fixed_parts, 1 | 2) => prefix_order.is_gt(),
            ">" => order.is_gt(),
            "<" => order.is_lt(),
            ">=" | "=>" => order.is_ge(),
            "<=" | "=<" if fixed_parts == 3 => order.is_le(),
            "<=" | "=<" => prefix_order.is_le(),
            "^" => {
                let length = match (bound.numbers, fixed_parts) {
                    ([1..=u64::MAX, ..], _) | (_, 1) => 1,
                    ([_, 1..=u64::MAX, _], _) | (_, 2) => 2,
                    _ => 3,
                };
                order.is_ge() && compare_prefix(length).is_eq()
            }
            _ => {
                order.is_ge()
                    && (prefix_order.is_eq() || (bound.numbers == [0; 3] && matches!(fixed_parts, 0 | 3)))
            }
        }
    }
}
