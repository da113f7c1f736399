//! Translates one query term into filters.
//!
//! A [`Symbol`] is `(character, is_quoted)`, so `('=', false)` is an unquoted `=`.

use std::net::IpAddr;

use serde_json::json;

use super::AndOperand;
use super::field::Field;
use super::words::{Symbol, Term, symbols_to_string};
use crate::check::is_similar;
use crate::parameters::Context;
use crate::{
    Clause, Comparison, Condition, DeliveryTerm, FieldPath, Filter, Format, ImageFilter, ImagePattern,
    Pattern, Test, time,
};

const KEYWORDS: [&str; 11] = [
    "kind",
    "cluster",
    "namespace",
    "ns",
    "name",
    "label",
    "image",
    "age",
    "status",
    "is",
    "app",
];
pub(super) const TOP_LEVEL_MAPS: [&str; 3] = ["metadata", "spec", "status"];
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
/// The address fields of pods, Services, Ingresses and nodes.
const IP_ADDRESS_FIELDS: [&str; 6] = [
    "status.podIP",
    "status.podIPs.ip",
    "spec.clusterIP",
    "spec.clusterIPs",
    "status.loadBalancer.ingress.ip",
    "status.addresses.address",
];
/// The pod fields with the digests of running images.
const IMAGE_ID_FIELDS: [&str; 3] = [
    "status.containerStatuses.imageID",
    "status.initContainerStatuses.imageID",
    "status.ephemeralContainerStatuses.imageID",
];

impl Term<'_> {
    pub(super) fn selects_clusters_by_label(&self) -> bool {
        let mut rest = self
            .value
            .iter()
            .skip_while(|symbol| matches!(symbol, ('=' | '!', false)));
        self.key == Some("cluster") && rest.any(|symbol| matches!(symbol, ('=' | '<' | '>', false)))
    }

    /// Translates the term, and adds the fields that it names to `fields`.
    pub(super) fn to_operand(
        &self,
        context: &Context<'_>,
        format: Format,
        fields: &mut Vec<Clause>,
    ) -> Result<AndOperand, String> {
        let filter_operand =
            |negated, filter: Filter| Ok(AndOperand::Filters(vec![if negated { !filter } else { filter }]));
        if let Ok(address) = self.text[usize::from(self.negated)..].parse::<IpAddr>() {
            let address = Pattern::exact(&address.to_string());
            let name = Test::Name(vec![address.as_substring()]);
            return filter_operand(
                self.negated,
                test_or_any_field(name, &IP_ADDRESS_FIELDS, &address)?,
            );
        }
        let is_quoted_empty = self.key.is_some() && self.text.ends_with(['\'', '"']);
        let (negated, value) = match &self.value[..] {
            [('!', false), ('=', false), rest @ ..] if self.key.is_some() => (!self.negated, rest),
            [('=', false), ('=', false), rest @ ..] | [('=', false), rest @ ..] if self.key.is_some() => {
                (self.negated, rest)
            }
            // These keys are single-valued, so `!VALUE` is the same as negating the term.
            [('!', false), rest @ ..]
                if self
                    .key
                    .is_none_or(|key| key != "image" && KEYWORDS.contains(&key)) =>
            {
                (!self.negated, rest)
            }
            value => (self.negated, value),
        };
        if matches!(value, [] | [('!', false)]) && !is_quoted_empty {
            return Err("the value is missing; write \"\" for an empty one".into());
        }
        let filter = match self.key {
            // No name has a slash, so this is kubectl's TYPE/NAME.
            None => match value.split(|symbol| *symbol == ('/', false)).collect::<Vec<_>>()[..] {
                [kind @ [_, ..], name @ [_, ..]] => {
                    bare_word_filter(value)?;
                    let kind_and_name = vec![
                        kind_test(kind, context)?.into(),
                        Test::Name(patterns(name)).into(),
                    ];
                    if !negated {
                        return Ok(AndOperand::Filters(kind_and_name));
                    }
                    Filter::all(kind_and_name)
                }
                [_] => bare_word_filter(value)?,
                _ => return Err("no name has a slash: write TYPE/NAME, image:REFERENCE or label:KEY".into()),
            },
            Some("cluster") if self.selects_clusters_by_label() => {
                clusters_by_label(value, negated, context, format)?
            }
            Some(key @ ("cluster" | "ns" | "namespace" | "name" | "status" | "app"))
                if matches!(value, [('<' | '>', false), ..]) =>
            {
                return Err(format!("{key}: takes neither < nor >"));
            }
            Some("kind") => kind_test(value, context)?.into(),
            Some("cluster") => Test::Cluster(patterns(value)).into(),
            Some("ns" | "namespace") => Test::Namespace(patterns(value)).into(),
            Some("name") => Test::Name(patterns(value)).into(),
            Some("app") => DeliveryTerm::Application(patterns(value)).into(),
            Some("image") => image_filter(value)?,
            Some("age") => age_test(&symbols_to_string(value), context)?.into(),
            Some("label") => label_filter(value)?,
            Some("status") => {
                // The empty path represents STATUS.
                fields.push(Clause::new(FieldPath::root(), Condition::OneOf(patterns(value))));
                Test::Status(patterns(value)).into()
            }
            Some("is") => match &*symbols_to_string(value) {
                "unhealthy" => Test::Unhealthy.into(),
                "healthy" => !Filter::from(Test::Unhealthy),
                "unmanaged" => DeliveryTerm::Unmanaged.into(),
                "retained" => DeliveryTerm::Retained.into(),
                _ => return Err("expected is:unhealthy, is:healthy, is:unmanaged or is:retained".into()),
            },
            Some(path) => {
                check_keyword(path)?;
                let field = Field::read(path, value)?;
                if !path.starts_with('.') {
                    fields.extend(field.referenced_fields());
                }
                if !negated {
                    return Ok(AndOperand::Field(field));
                }
                Filter::all(super::field::filters(vec![field])?)
            }
        };
        filter_operand(negated, filter)
    }
}

fn patterns(value: &[Symbol]) -> Vec<Pattern> {
    alternatives(value).map(pattern).collect()
}

fn alternatives(value: &[Symbol]) -> impl Iterator<Item = &[Symbol]> {
    value.split(|symbol| *symbol == (',', false))
}

fn pattern(value: &[Symbol]) -> Pattern {
    Pattern::from_parts(
        value
            .split(|symbol| *symbol == ('*', false))
            .map(symbols_to_string)
            .collect(),
    )
}

fn comparison(value: &[Symbol]) -> Result<Option<Comparison>, String> {
    let is_operator = matches!(value, [(_, false), ..]);
    Comparison::read(&symbols_to_string(value))
        .filter(|_| is_operator)
        .transpose()
}

pub(super) fn condition(value: &[Symbol]) -> Result<Condition, String> {
    Ok(match (value, comparison(value)?) {
        (_, Some(comparison)) => Condition::Compare(vec![comparison]),
        ([('*', false)], _) => Condition::Exists,
        ([('!', false), ('<' | '>' | '!', false), ..], _) => {
            return Err("! goes before values, not before an operator".into());
        }
        ([('!', false), rest @ ..], _) => Condition::NoneOf(patterns(rest)),
        _ => Condition::OneOf(patterns(value)),
    })
}

/// Builds a filter that matches if `test` does, or if any field in `paths` matches `pattern`.
fn test_or_any_field(test: Test, paths: &[&str], pattern: &Pattern) -> Result<Filter, String> {
    let mut any = vec![test.into()];
    for path in paths {
        any.push(Test::Field(FieldPath::read(path)?, Condition::OneOf(vec![pattern.clone()])).into());
    }
    Ok(Test::Any(any).into())
}

/// Builds the filter for a term without a key, which matches a substring of the object's name. A word that starts with
/// a capital letter also matches the STATUS, because few names contain capitals.
fn bare_word_filter(value: &[Symbol]) -> Result<Filter, String> {
    if value
        .iter()
        .any(|symbol| matches!(symbol, ('=' | '<' | '>', false)))
    {
        return Err("write label:KEY=VALUE for a label, or PATH:VALUE or PATH:>NUMBER for a field".into());
    } else if value
        .iter()
        .any(|symbol| matches!(symbol, ('(' | ')' | '[', false)))
    {
        return Err("a parenthesis or a bracket is not matched; quote it to find it in names".into());
    }
    let name = Filter::from(Test::Name(
        patterns(value).iter().map(Pattern::as_substring).collect(),
    ));
    Ok(if value.first().is_some_and(|(c, _)| c.is_ascii_uppercase()) {
        Test::Any(vec![name, Test::Status(patterns(value)).into()]).into()
    } else {
        name
    })
}

fn kind_test(value: &[Symbol], context: &Context<'_>) -> Result<Test, String> {
    let mut resources = Vec::new();
    for word in symbols_to_string(value).split(',') {
        let matching = (context.resolve_kind)(word);
        if matching.is_empty() {
            return Err(format!(
                "no synchronized resource is called {word:?}, or you may not list it"
            ));
        }
        resources.extend(matching);
    }
    Ok(Test::Resource(resources))
}

fn age_test(text: &str, context: &Context<'_>) -> Result<Test, String> {
    let ago = |sign| {
        Some(
            context
                .now
                .as_microsecond()
                .saturating_sub(time::parse_duration(text.strip_prefix(sign)?)?),
        )
    };
    let test = ago('<').map(Test::Since).or_else(|| ago('>').map(Test::Before));
    test.ok_or_else(|| {
        "expected < or > and a duration in s, m, h, d, w or y, such as age:<1d or age:>2h30m".into()
    })
}

fn label_filter(value: &[Symbol]) -> Result<Filter, String> {
    let end = value
        .iter()
        .position(|symbol| matches!(symbol, ('=' | '!' | '<' | '>', false)));
    let (key, rest) = value.split_at(end.unwrap_or(value.len()));
    let key = symbols_to_string(key);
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

/// The clusters whose labels match, by name.
fn clusters_by_label(
    value: &[Symbol],
    negated: bool,
    context: &Context<'_>,
    format: Format,
) -> Result<Filter, String> {
    let selector = label_filter(value)?;
    let matching = |test: &Test| -> Vec<Pattern> {
        let clusters = context.cluster_labels.iter();
        clusters
            .filter(|(_, labels)| test.holds("", None, &json!({"metadata": {"labels": labels}})))
            .map(|(name, _)| Pattern::exact(name))
            .collect()
    };
    let names = matching(&selector.test);
    if format == Format::Prometheus {
        // `Any` keeps a selection that has become empty from being rejected as a contradiction of another term.
        return Ok(Filter {
            negated: selector.negated,
            test: Test::Any(vec![Test::Cluster(names).into()]),
        });
    }
    if names.is_empty() && negated == selector.negated {
        return Err("no cluster has such a label".into());
    }
    let key = value
        .split(|symbol| matches!(symbol, ('=' | '!' | '<' | '>', false)))
        .next();
    let key = symbols_to_string(key.unwrap_or_default());
    if matching(&Test::label(&key, Condition::Exists)).is_empty() {
        return Err(format!("no cluster has the label {key:?}"));
    }
    Ok(Filter {
        negated: selector.negated,
        test: Test::Cluster(names),
    })
}

/// Returns whether `sha256:...` contains the first digits of a digest. Without them, the text is only a glob that
/// matches any pinned image.
fn is_digest(text: &str) -> bool {
    let digits = text
        .trim_end_matches('*')
        .split_once(':')
        .map_or("", |(_, digits)| digits);
    !digits.is_empty() && !digits.contains('*')
}

fn image_filter(value: &[Symbol]) -> Result<Filter, String> {
    let rest = value.strip_prefix(&[('!', false)]);
    let (is_inverted, value) = (rest.is_some(), rest.unwrap_or(value));
    let test = |patterns| {
        Test::Image(ImageFilter {
            patterns,
            is_inverted,
        })
    };
    let (mut image_patterns, mut digest_filters) = (Vec::new(), Vec::new());
    for alternative in alternatives(value) {
        let text = symbols_to_string(alternative);
        let operator = alternative
            .iter()
            .position(|symbol| matches!(symbol, ('<' | '>', false)));
        let digest = ["sha256:", "sha512:"]
            .iter()
            .find_map(|algorithm| text.find(algorithm));
        if let Some(at) = operator {
            let tag = comparison(&alternative[at..])?.filter(|tag| tag.version.is_some());
            let (Some(tag), [name @ .., (':', _)]) = (tag, &alternative[..at]) else {
                return Err("expected an image, a colon and a version, such as image:nginx:<1.26".into());
            };
            let tag = Comparison {
                quantity: None,
                time: None,
                ..tag
            };
            image_patterns.push(ImagePattern::new(&pattern(name), Some(tag)));
        } else if let Some((name, digest)) = digest
            .map(|at| text.split_at(at))
            .filter(|(_, digest)| is_digest(digest))
        {
            let (name, digest) = (name.trim_end_matches('@'), digest.trim_end_matches('*'));
            let name = if name.is_empty() {
                &[('*', false)]
            } else {
                &alternative[..name.chars().count()]
            };
            let image = ImagePattern::new(&pattern(name), None);
            image_patterns.extend([
                image.clone().with_digest(digest),
                ImagePattern::new(&pattern(alternative), None),
            ]);
            let has_image_id = test_or_any_field(
                Test::Any(Vec::new()),
                &IMAGE_ID_FIELDS,
                &Pattern::exact(digest).as_substring(),
            )?;
            digest_filters.push(Filter::all(vec![test(vec![image]).into(), has_image_id]));
        } else {
            if symbols_to_string(value).contains(':')
                && !image_patterns.is_empty()
                && !text.contains(':')
                && crate::compare::parse_version(&text).is_some()
            {
                return Err("a comma separates images, not tags: write image:nginx:1.26,nginx:1.27".into());
            }
            image_patterns.push(ImagePattern::new(&pattern(alternative), None));
        }
    }
    if digest_filters.is_empty() {
        return Ok(test(image_patterns).into());
    } else if is_inverted {
        return Err("! cannot go before a digest; write -image: for objects without it".into());
    }
    digest_filters.insert(0, test(image_patterns).into());
    Ok(Test::Any(digest_filters).into())
}

/// Refuses a field path that looks like a mistyped keyword or section. A leading dot turns that check off.
pub(super) fn check_keyword(text: &str) -> Result<(), String> {
    let head = text.split(['.', '[']).next().unwrap_or_default();
    let similar = |words: &[&'static str]| words.iter().copied().find(|word| is_similar(head, word));
    if head == text && !TOP_LEVEL_FIELDS.contains(&text) {
        let keywords = KEYWORDS.join(", ");
        return Err(match similar(&KEYWORDS) {
            Some(keyword) => format!("unknown keyword {text:?}: did you mean {keyword}:?"),
            None if TOP_LEVEL_MAPS.contains(&text) => {
                format!("{text} is not a single value: name a field in it, such as spec.replicas")
            }
            None => format!(
                "unknown keyword {text:?}: use {keywords} or a field path; write .{text} for a top-level field"
            ),
        });
    }
    match similar(&TOP_LEVEL_MAPS) {
        Some(section) if section != head => Err(format!(
            "unknown field {head:?}: did you mean {section}? If not, write .{text}"
        )),
        _ => Ok(()),
    }
}
