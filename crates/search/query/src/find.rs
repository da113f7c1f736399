//! The syntax of `tombolo find`, which the parameter `q` holds: `kind:pod image:nginx* -status.phase:Running`.

use machinery::ApiError;

use crate::parameters::Context;
use crate::{Condition, FieldPath, Filter, Pattern, Test, bad, number, time};

const KEYWORDS: [&str; 8] = [
    "kind",
    "cluster",
    "namespace",
    "ns",
    "name",
    "label",
    "image",
    "age",
];
const SECTIONS: [&str; 3] = ["metadata", "spec", "status"];
/// Paths that are searched so often that a near miss is more likely a typing error than another kind's field.
const COMMON_PATHS: [&str; 10] = [
    "metadata.name",
    "metadata.namespace",
    "spec.containers.image",
    "spec.nodeName",
    "spec.replicas",
    "spec.serviceAccountName",
    "spec.storageClassName",
    "spec.type",
    "status.phase",
    "status.readyReplicas",
];
/// Top-level scalars of built-in kinds. Any other word without a dot is more likely a mistyped keyword than a field.
const TOP_LEVEL_FIELDS: [&str; 19] = [
    "action",
    "addressType",
    "allowVolumeExpansion",
    "apiVersion",
    "automountServiceAccountToken",
    "count",
    "globalDefault",
    "handler",
    "immutable",
    "message",
    "note",
    "preemptionPolicy",
    "provisioner",
    "reason",
    "reclaimPolicy",
    "revision",
    "type",
    "value",
    "volumeBindingMode",
];

/// A character of a term, and whether quotes or a backslash took its special meaning away.
type Symbol = (char, bool);

/// Joins command-line words into the parameter `q`. Blanks and stray quotes in a word's value are escaped; `*` and `,`
/// keep their meaning. A word that consists of several `key:value` terms stays as it is.
pub fn find_query(words: &[String]) -> String {
    let escape = |word: &String| {
        let is_keyed = |term: &Term<'_>| term.key.is_some();
        if terms(word).is_ok_and(|terms| terms.len() == 1 || terms.iter().all(is_keyed)) {
            return word.clone();
        }
        let key_end = word
            .find(':')
            .filter(|end| terms(&word[..=*end]).is_ok_and(|terms| terms.len() == 1));
        let (key, value) = word.split_at(key_end.unwrap_or(0));
        let mut escaped = key.to_owned();
        for c in value.chars() {
            if c.is_whitespace() || "'\"\\".contains(c) {
                escaped.push('\\');
            }
            escaped.push(c);
        }
        escaped
    };
    words.iter().map(escape).collect::<Vec<_>>().join(" ")
}

pub(crate) fn parse(text: &str, context: &Context<'_>) -> Result<Vec<Filter>, ApiError> {
    let mut filters: Vec<Filter> = Vec::new();
    let is_kind = |filter: &Filter| !filter.negated && matches!(filter.test, Test::Resource(_));
    for term in terms(text).map_err(|problem| bad("q", text, problem))? {
        let filter = term
            .filter(context)
            .map_err(|problem| bad("q term", term.text, problem))?;
        if is_kind(&filter) && filters.iter().any(is_kind) {
            return Err(bad(
                "q term",
                term.text,
                "an object has one kind: list alternatives as kind:pod,service",
            ));
        }
        filters.push(filter);
    }
    Ok(filters)
}

#[derive(Default)]
struct Term<'a> {
    text: &'a str,
    negated: bool,
    /// As written, because a field path has quotes of its own.
    key: Option<&'a str>,
    value: Vec<Symbol>,
}

fn terms(text: &str) -> Result<Vec<Term<'_>>, String> {
    let mut terms = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let term = Term::read(rest)?;
        rest = rest[term.text.len()..].trim_start();
        terms.push(term);
    }
    Ok(terms)
}

impl<'a> Term<'a> {
    /// The term at the start of the text.
    fn read(text: &'a str) -> Result<Self, String> {
        let mut term = Self {
            text,
            negated: text.starts_with('-'),
            ..Self::default()
        };
        let start = usize::from(term.negated);
        let mut quote = None;
        let mut chars = text.char_indices().skip(start);
        while let Some((at, c)) = chars.next() {
            match (c, quote) {
                ('\\', _) => term
                    .value
                    .push((chars.next().ok_or("a backslash ends the query")?.1, true)),
                (c, Some(open)) if c == open => quote = None,
                (c, Some(_)) => term.value.push((c, true)),
                ('\'' | '"', None) => quote = Some(c),
                (':', None) if term.key.is_none() => {
                    term.key = Some(&text[start..at]);
                    term.value.clear();
                }
                (c, None) if c.is_whitespace() => {
                    term.text = &text[..at];
                    break;
                }
                (c, None) => term.value.push((c, false)),
            }
        }
        quote.map_or(Ok(term), |quote| Err(format!("a {quote} is not closed")))
    }

    fn filter(&self, context: &Context<'_>) -> Result<Filter, String> {
        let value = self.value.as_slice();
        let is_quoted_empty = self.key.is_some() && self.text.ends_with(['\'', '"']);
        if value.is_empty() && !is_quoted_empty {
            return Err("the value is missing; write \"\" for an empty one".into());
        }
        let mut negated = self.negated;
        let value = match value {
            [('!', false), ('=', false), rest @ ..] if self.key.is_some() => {
                negated = !negated;
                rest
            }
            [('=', false), ('=', false), rest @ ..] | [('=', false), rest @ ..] if self.key.is_some() => rest,
            _ => value,
        };
        let test = match self.key {
            None if value
                .iter()
                .any(|symbol| matches!(symbol, ('=' | '<' | '>', false))) =>
            {
                return Err(
                    "write label:KEY=VALUE for a label, or PATH:VALUE or PATH:>NUMBER for a field".into(),
                );
            }
            None => Test::Name(patterns(value).iter().map(Pattern::anywhere).collect()),
            Some("kind") => kinds(value, context)?,
            Some("cluster") => Test::Cluster(patterns(value)),
            Some("ns" | "namespace") => Test::Namespace(patterns(value)),
            Some("name") => Test::Name(patterns(value)),
            Some("image") => Test::Image(patterns(value).iter().flat_map(image_forms).collect()),
            Some("age") => age(&plain(value), context)?,
            Some("label") => {
                let filter = label(value)?;
                negated ^= filter.negated;
                filter.test
            }
            Some(path) => Test::field(field_path(path)?, condition(value)?),
        };
        Ok(Filter { negated, test })
    }
}

fn plain(value: &[Symbol]) -> String {
    value.iter().map(|(c, _)| c).collect()
}

fn patterns(value: &[Symbol]) -> Vec<Pattern> {
    let pattern = |one: &[Symbol]| Pattern(one.split(|symbol| *symbol == ('*', false)).map(plain).collect());
    value
        .split(|symbol| *symbol == (',', false))
        .map(pattern)
        .collect()
}

fn condition(value: &[Symbol]) -> Result<Condition, String> {
    let bound = |rest: &[Symbol]| number(&plain(rest)).ok_or("expected a number after > or <");
    Ok(match value {
        [('*', false)] => Condition::Exists,
        [('>', false), ('=', false), rest @ ..] => Condition::Greater(bound(rest)?.next_down()),
        [('<', false), ('=', false), rest @ ..] => Condition::Less(bound(rest)?.next_up()),
        [('>', false), rest @ ..] => Condition::Greater(bound(rest)?),
        [('<', false), rest @ ..] => Condition::Less(bound(rest)?),
        _ => Condition::OneOf(patterns(value)),
    })
}

fn kinds(value: &[Symbol], context: &Context<'_>) -> Result<Test, String> {
    let mut resources = Vec::new();
    for word in plain(value).split(',') {
        let found = (context.kinds)(word);
        if found.is_empty() {
            return Err(format!("no synchronized resource is called {word:?}"));
        }
        resources.extend(found);
    }
    Ok(Test::Resource(resources))
}

fn age(text: &str, context: &Context<'_>) -> Result<Test, String> {
    let ago = |sign| {
        Some(
            context
                .now
                .as_microsecond()
                .saturating_sub(time::duration(text.strip_prefix(sign)?)?),
        )
    };
    let test = ago('<').map(Test::Since).or_else(|| ago('>').map(Test::Before));
    test.ok_or_else(|| {
        "expected < or > and a duration in s, m, h, d, w or y, such as age:<1d or age:>2h30m".into()
    })
}

fn label(value: &[Symbol]) -> Result<Filter, String> {
    let end = value
        .iter()
        .position(|symbol| matches!(symbol, ('=' | '!' | '<' | '>', false)));
    let (key, rest) = value.split_at(end.unwrap_or(value.len()));
    let key = plain(key);
    machinery::names::validate_label_key(&key).map_err(|problem| format!("label key {key:?}: {problem}"))?;
    let (negated, values) = match rest {
        [] => return Ok(Test::label(&key, Condition::Exists).into()),
        [('!', _), ('=', _), values @ ..] => (true, values),
        [('=', _), ('=', false), values @ ..] | [('=', _), values @ ..] => (false, values),
        [('!', _), ..] => return Err("expected != after the label key".into()),
        comparison => (false, comparison),
    };
    let compares = matches!(values, [('<' | '>', false), ..]);
    if !compares && values.contains(&('=', false)) {
        return Err("commas separate values of one label: write label:a=1 label:b=2 for two labels".into());
    }
    Ok(Filter {
        negated,
        test: Test::label(&key, condition(values)?),
    })
}

/// The patterns that an image written this way stands for: in any registry, with any tag or digest.
fn image_forms(pattern: &Pattern) -> Vec<Pattern> {
    let mut elsewhere = pattern.0.clone();
    elsewhere[0].insert(0, '/');
    elsewhere.insert(0, String::new());
    let mut names = vec![pattern.clone(), Pattern(elsewhere)];
    // Manifests leave Docker Hub's prefix out.
    let short = pattern
        .as_exact()
        .and_then(|name| name.strip_prefix("docker.io/"));
    names.extend(short.map(|name| Pattern::exact(name.strip_prefix("library/").unwrap_or(name))));
    let mut forms = Vec::new();
    for name in names {
        for separator in [':', '@'] {
            let mut parts = name.0.clone();
            if let Some(last) = parts.last_mut().filter(|last| !last.is_empty()) {
                last.push(separator);
                parts.push(String::new());
                forms.push(Pattern(parts));
            }
        }
        forms.push(name);
    }
    forms
}

/// A field path, unless it looks like a typing error. A leading dot turns that check off.
fn field_path(text: &str) -> Result<FieldPath, String> {
    let head = text.split(['.', '[']).next().unwrap_or_default();
    let similar = |words: &[&'static str]| {
        words
            .iter()
            .copied()
            .find(|word| is_similar(&head.to_lowercase(), word))
    };
    if head == text && !TOP_LEVEL_FIELDS.contains(&text) {
        let keywords = KEYWORDS.join(", ");
        return Err(match similar(&KEYWORDS) {
            Some(keyword) => format!("unknown keyword {text:?}: did you mean {keyword}:?"),
            None if SECTIONS.contains(&text) => {
                format!(
                    "{text} is not a single value: name a field in it, such as status.phase or status.containerStatuses.state.waiting.reason"
                )
            }
            None => format!(
                "unknown keyword {text:?}: use {keywords} or a field path; write .{text} for a top-level field"
            ),
        });
    }
    match similar(&SECTIONS) {
        Some(section) if section != head => Err(format!(
            "unknown field {head:?}: did you mean {section}? If not, write .{text}"
        )),
        _ => match COMMON_PATHS.into_iter().find(|path| is_similar(text, path)) {
            Some(path) if path != text && !head.is_empty() => Err(format!(
                "unknown field {text:?}: did you mean {path}? If not, write .{text}"
            )),
            _ => FieldPath::read(text),
        },
    }
}

/// Whether two words differ by at most one added, missing or wrong letter, or by two swapped ones.
fn is_similar(a: &str, b: &str) -> bool {
    let same = a.bytes().zip(b.bytes()).take_while(|(a, b)| a == b).count();
    match (&a.as_bytes()[same..], &b.as_bytes()[same..]) {
        ([], rest) | (rest, []) => rest.len() <= 1,
        ([a0, a1, a @ ..], [b0, b1, b @ ..]) if (a0, a1, a) == (b1, b0, b) => true,
        (a, b) => a[1..] == b[1..] || a[1..] == *b || *a == b[1..],
    }
}
