//! Versions and constraints as the Masterminds `semver` package reads them: `v1.2` is a version, `^1.2 || 3.x` a
//! constraint.

use std::cmp::Ordering;
use std::fmt;
use std::rc::Rc;
use std::sync::LazyLock;

use regex::Regex;

use super::{Call, Row, boolean, string};
use crate::runtime::Result;
use crate::value::Value;

pub(super) const TABLE: &[Row] = &[
    ("semver", "s", |c| {
        Ok(Value::Version(Rc::new(Version::parse(&c.text(0))?)))
    }),
    ("semverCompare", "ss", |c| {
        // Parsing has a high per-byte cost, and every constraint reads the version again.
        c.runtime.step(c.bytes(0).len() * (1 + c.bytes(1).len() / 64))?;
        boolean(satisfies(&c.text(0), &Version::parse(&c.text(1))?)?)
    }),
];

pub(super) const METHODS: &[Row] = &[
    ("Major", "", |c| {
        Ok(Value::Uint64(version_argument(c, 0).numbers[0]))
    }),
    ("Minor", "", |c| {
        Ok(Value::Uint64(version_argument(c, 0).numbers[1]))
    }),
    ("Patch", "", |c| {
        Ok(Value::Uint64(version_argument(c, 0).numbers[2]))
    }),
    ("Prerelease", "", |c| string(&version_argument(c, 0).prerelease)),
    ("Metadata", "", |c| string(&version_argument(c, 0).metadata)),
    ("Original", "", |c| string(&version_argument(c, 0).original)),
    ("String", "", |c| string(version_argument(c, 0).to_string())),
    ("Compare", "v", |c| {
        Ok(Value::Int(
            version_argument(c, 0).compare(version_argument(c, 1)) as i64
        ))
    }),
    ("LessThan", "v", |c| {
        boolean(version_argument(c, 0).compare(version_argument(c, 1)).is_lt())
    }),
    ("GreaterThan", "v", |c| {
        boolean(version_argument(c, 0).compare(version_argument(c, 1)).is_gt())
    }),
    ("Equal", "v", |c| {
        boolean(version_argument(c, 0).compare(version_argument(c, 1)).is_eq())
    }),
    ("IncMajor", "", |c| increment(version_argument(c, 0), 0)),
    ("IncMinor", "", |c| increment(version_argument(c, 0), 1)),
    ("IncPatch", "", |c| increment(version_argument(c, 0), 2)),
];

fn version_argument<'a>(call: &Call<'a>, index: usize) -> &'a Version {
    match &call.values[index] {
        Value::Version(version) => version,
        _ => unreachable!("the argument was checked to be a version"),
    }
}

/// The next major, minor or patch version. After a prerelease, the next patch version is its release.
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
    numbers: [u64; 3],
    prerelease: String,
    metadata: String,
    pub(crate) original: String,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.numbers;
        write!(f, "{major}.{minor}.{patch}")?;
        for (mark, text) in [('-', &self.prerelease), ('+', &self.metadata)] {
            if !text.is_empty() {
                write!(f, "{mark}{text}")?;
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
        fn split_suffix(text: &str, mark: char) -> Option<(&str, &str)> {
            let Some((head, suffix)) = text.split_once(mark) else {
                return Some((text, ""));
            };
            let is_valid =
                |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
            suffix.split('.').all(is_valid).then_some((head, suffix))
        }
        let (rest, metadata) = split_suffix(text.strip_prefix('v').unwrap_or(text), '+')?;
        let (rest, prerelease) = split_suffix(rest, '-')?;
        let is_padded = |part: &str| {
            part.len() > 1 && part.starts_with('0') && part.bytes().all(|byte| byte.is_ascii_digit())
        };
        if prerelease.split('.').any(is_padded) {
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
    // A build number or a commit ID of only digits would outrank every version.
    let versions = names.filter(|name| {
        name.split(['-', '+'])
            .next()
            .is_some_and(|core| core.contains('.'))
    });
    let matching = versions
        .filter_map(|name| Some((Version::try_parse(name)?, name)))
        .filter(|(version, _)| satisfies(range, version).unwrap_or(false));
    matching.max_by(|a, b| a.0.compare(&b.0)).map(|(_, name)| name)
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
    let [range, conjunction, single] = &*PATTERNS;
    let mut any = false;
    for alternative in constraints.split("||") {
        let alternative = range.replace_all(alternative, ">= $1, <= $2 ");
        if !conjunction.is_match(&alternative) {
            return Err("invalid constraint".into());
        }
        let mut all = true;
        for captures in single.captures_iter(&alternative) {
            all &= Bound::parse(&captures[2])?.is_satisfied_by(&captures[1], version);
        }
        any |= all;
    }
    Ok(any)
}

struct Bound {
    /// The version, with zeros for the wildcards.
    version: Version,
    /// How many numbers come before the first wildcard or the end.
    fixed: usize,
}

impl Bound {
    fn parse(text: &str) -> Result<Self> {
        let (numbers, suffix) = text.split_at(text.find(['-', '+']).unwrap_or(text.len()));
        let mut numbers: Vec<_> = numbers.trim_start_matches('v').split('.').collect();
        let fixed = numbers
            .iter()
            .take_while(|number| !matches!(**number, "x" | "X" | "*"))
            .count();
        numbers.truncate(fixed);
        numbers.resize(3, "0");
        let version = Version::try_parse(&(numbers.join(".") + suffix)).ok_or("invalid constraint")?;
        Ok(Self { version, fixed })
    }

    fn is_satisfied_by(&self, operator: &str, version: &Version) -> bool {
        let (bound, fixed) = (&self.version, self.fixed);
        // A prerelease version only satisfies a constraint that has a prerelease.
        if !version.prerelease.is_empty() && bound.prerelease.is_empty() && !(operator == "!=" && fixed == 3)
        {
            return false;
        }
        let order = version.compare(bound);
        let prefix = |length: usize| version.numbers[..length].cmp(&bound.numbers[..length]);
        // `*` counts as 0.0.x in the comparisons that look at a prefix.
        let prefix_order = prefix(if fixed == 1 { 1 } else { 2 });
        match operator {
            "" | "=" if fixed == 3 => order.is_eq(),
            "!=" => match fixed {
                1 => prefix(1).is_ne(),
                2 => prefix(2).is_ne() || version.prerelease != bound.prerelease,
                _ => order.is_ne(),
            },
            ">" if matches!(fixed, 1 | 2) => prefix_order.is_gt(),
            ">" => order.is_gt(),
            "<" => order.is_lt(),
            ">=" | "=>" => order.is_ge(),
            "<=" | "=<" if fixed == 3 => order.is_le(),
            "<=" | "=<" => prefix_order.is_le(),
            "^" => {
                let length = match (bound.numbers, fixed) {
                    ([1..=u64::MAX, ..], _) | (_, 1) => 1,
                    ([_, 1..=u64::MAX, _], _) | (_, 2) => 2,
                    _ => 3,
                };
                order.is_ge() && prefix(length).is_eq()
            }
            _ => {
                order.is_ge() && (prefix_order.is_eq() || (bound.numbers == [0; 3] && matches!(fixed, 0 | 3)))
            }
        }
    }
}
