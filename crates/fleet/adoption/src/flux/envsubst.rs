//! Replaces `${NAME}` in a text as Flux does, also where that differs from a shell. No error quotes the text or a value.

use std::collections::{BTreeMap, BTreeSet};

const MAX_DEPTH: usize = 32;
/// The limit on all that one [`Variables`] inserts.
const MAX_BYTES: usize = 64 << 20;
const TOO_LARGE: &str = "the variables expand to more than 64 MiB";
const MALFORMED: &str = "a ${...} expression is malformed; to keep it as it is, write $${...}";
const DEFAULTS: [&str; 5] = [":=", ":-", ":?", ":+", "="];
/// Each precedes its prefixes.
const OPERATORS: [&str; 15] = [
    ":", "##", "#", "%%", "%", "//", "/#", "/%", "/", "^^", "^,", "^", ",,", ",^", ",",
];

type Expanded = Result<String, &'static str>;

#[derive(Default)]
pub(super) struct Variables {
    pub(super) values: BTreeMap<String, String>,
    /// The names that were looked up, except those for which a default stood in.
    pub(super) used: BTreeSet<String>,
    bytes: usize,
}

fn consume(rest: &mut &str, prefix: &str) -> bool {
    rest.strip_prefix(prefix).map(|it| *rest = it).is_some()
}

/// Reads up to an expression or one of `ends`. An escape stands for its second character.
fn literal(rest: &mut &str, ends: &[char], escapes: &[&str]) -> String {
    let mut text = String::new();
    while !rest.is_empty() && !rest.starts_with("${") && !rest.starts_with(ends) {
        let mut characters = rest.chars();
        text.extend(characters.nth(escapes.iter().any(|it| rest.starts_with(it)).into()));
        *rest = characters.as_str();
    }
    text
}

impl Variables {
    pub(super) fn expand(&mut self, mut rest: &str) -> Expanded {
        let mut text = String::new();
        loop {
            text += &literal(&mut rest, &[], &["$$"]);
            if !consume(&mut rest, "${") {
                return Ok(text);
            }
            text += &self.expression(&mut rest, 0)?;
        }
    }

    /// Evaluates what follows a `${`.
    fn expression(&mut self, rest: &mut &str, depth: usize) -> Expanded {
        let is_length = consume(rest, "#");
        let name;
        (name, *rest) = rest.split_at(
            rest.find(|it: char| !it.is_alphanumeric() && it != '_')
                .filter(|it| *it > 0)
                .ok_or(MALFORMED)?,
        );
        let operator = DEFAULTS
            .into_iter()
            .chain(OPERATORS)
            .find(|it| !is_length && consume(rest, it))
            .unwrap_or_default();
        let value = self.values.get(name).cloned().unwrap_or_default();
        if !value.is_empty() || !DEFAULTS.contains(&operator) {
            self.used.insert(name.to_owned());
        }
        let result = if is_length {
            value.len().to_string()
        } else {
            self.apply(operator, value, rest, depth)?
        };
        self.bytes += result.len();
        if self.bytes > MAX_BYTES {
            return Err(TOO_LARGE);
        }
        consume(rest, "}").then_some(result).ok_or(MALFORMED)
    }

    fn apply(&mut self, operator: &str, value: String, rest: &mut &str, depth: usize) -> Expanded {
        let escapes: &[&str] = if operator.starts_with('/') {
            &["$$", r"\/", r"\\"]
        } else {
            &[]
        };
        let mut argument = |rest: &mut &str, ends: &[char]| match consume(rest, "${") {
            true if depth == MAX_DEPTH => Err("expressions are nested more than 32 deep"),
            true => self.expression(rest, depth + 1),
            false => Some(literal(rest, ends, escapes))
                .filter(|it| !it.is_empty())
                .ok_or(MALFORMED),
        };
        let separator = |rest: &mut &str, character: char| {
            std::mem::replace(rest, rest.trim_start_matches(character)).starts_with(character)
        };
        let reversed = |text: &str| String::from_iter(text.chars().rev());
        let (first, others) = value.split_at(value.chars().next().map_or(0, char::len_utf8));
        Ok(match operator {
            "^^" => value.to_uppercase(),
            ",," => value.to_lowercase(),
            "^" => first.to_uppercase() + others,
            "," => first.to_lowercase() + others,
            "#" | "##" => trim(&value, &argument(rest, &['}'])?, operator),
            "%" | "%%" => reversed(&trim(
                &reversed(&value),
                &reversed(&argument(rest, &['}'])?),
                operator,
            )),
            ":" => {
                let start = argument(rest, &[':', '}'])?;
                let length = separator(rest, ':').then(|| argument(rest, &['}'])).transpose()?;
                substring(&value, &start, length.as_deref()).unwrap_or(value)
            }
            "/" | "//" | "/#" | "/%" => {
                let old = argument(rest, &['/'])?;
                separator(rest, '/').then_some(()).ok_or(MALFORMED)?;
                let new = (!rest.starts_with('}'))
                    .then(|| argument(rest, &['}']))
                    .transpose()?;
                match (operator, new) {
                    ("//", Some(new))
                        if value.matches(&old).count().saturating_mul(new.len()) > MAX_BYTES =>
                    {
                        return Err(TOO_LARGE);
                    }
                    ("//", new) => value.replace(&old, &new.unwrap_or_default()),
                    ("/", new) => value.replacen(&old, &new.unwrap_or_default(), 1),
                    ("/#", Some(new)) => value.strip_prefix(&old).map(|it| new + it).unwrap_or(value),
                    (_, new) => value
                        .strip_suffix(&old)
                        .zip(new)
                        .map(|it| it.0.to_owned() + &it.1)
                        .unwrap_or(value),
                }
            }
            _ => {
                let mut default = String::new();
                while DEFAULTS.contains(&operator) && !rest.starts_with('}') {
                    default += &argument(rest, &['}'])?;
                }
                if value.is_empty() { default } else { value }
            }
        })
    }
}

/// Counts bytes, and negative numbers from the end.
fn substring(value: &str, start: &str, length: Option<&str>) -> Option<String> {
    let offset = |from: usize, number: &str| {
        let number: isize = number.parse().ok()?;
        Some(
            if number < 0 { value.len() } else { from }
                .saturating_add_signed(number)
                .min(value.len()),
        )
    };
    let start = offset(0, start)?;
    let end = length.map_or(Some(value.len()), |it| offset(start, it))?;
    Some(String::from_utf8_lossy(&value.as_bytes()[start..end.max(start)]).into_owned())
}

/// Removes the shortest prefix that a pattern matches, or with a doubled operator the longest.
fn trim(value: &str, pattern: &str, operator: &str) -> String {
    let characters = Vec::from_iter(value.chars());
    let mut ends = matching_prefixes(&characters, pattern)
        .into_iter()
        .flatten()
        .filter(|it| *it > 0);
    let end = if operator.len() == 1 {
        ends.next()
    } else {
        ends.next_back()
    };
    String::from_iter(&characters[end.unwrap_or(0)..])
}

/// Returns their lengths in ascending order, or `None` for a malformed pattern.
fn matching_prefixes(value: &[char], mut pattern: &str) -> Option<Vec<usize>> {
    let (mut ends, rest) = (vec![0], &mut pattern);
    let character = |rest: &mut &str, reserved: &[char]| {
        let mut characters = (!rest.starts_with(reserved))
            .then_some(rest.strip_prefix('\\').unwrap_or(rest))?
            .chars();
        characters.next().inspect(|_| *rest = characters.as_str())
    };
    while !rest.is_empty() {
        let (mut ranges, mut is_negated) = (Vec::new(), false);
        if consume(rest, "*") {
            ends = (*ends.first()?..=value.len()).collect();
            continue;
        } else if consume(rest, "?") {
            is_negated = true;
        } else if consume(rest, "[") {
            is_negated = consume(rest, "^");
            while ranges.is_empty() || !consume(rest, "]") {
                let low = character(rest, &['-', ']'])?;
                ranges.push(
                    low..=if consume(rest, "-") {
                        character(rest, &['-', ']'])?
                    } else {
                        low
                    },
                );
            }
        } else {
            ranges.push(character(rest, &[]).map(|it| it..=it)?);
        }
        ends.retain(|end| {
            value
                .get(*end)
                .is_some_and(|next| ranges.iter().any(|it| it.contains(next)) != is_negated)
        });
        ends.iter_mut().for_each(|it| *it += 1);
    }
    Some(ends)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(text: &str) -> Expanded {
        let values = [("A", "ab/Cd.ab.éf"), ("B", "ab"), ("E", ""), ("N", "-3")];
        Variables {
            values: values.map(|it| (it.0.to_owned(), it.1.to_owned())).into(),
            ..Variables::default()
        }
        .expand(text)
    }

    /// Each line has a text, and what `flux envsubst` 2.8.8 printed for it with these variables.
    #[test]
    fn results_equal_those_of_flux() {
        for line in include_str!("envsubst.txt").lines() {
            let (text, expected) = line.split_once(" => ").unwrap();
            assert_eq!(
                expand(text).map_or("error".to_owned(), |it| format!("<{it}>")),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn depth_and_size_are_limited() {
        let nested = |start: &str, depth| expand(&format!("{}x{}", start.repeat(depth), "}".repeat(depth)));
        assert!(nested("${E:=", 100_000).unwrap_err().contains("nested"));
        assert_eq!(nested("${A//${E}/", 20), Err(TOO_LARGE));
    }
}
