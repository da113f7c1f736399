//! What the hub's own rules find in a template, and what is stored or refused as a result.

use std::collections::BTreeSet;

use fleet_api::annotations::SKIP_VALIDATING;
use fleet_api::feed::Feed;
use http::Response;
use http::header::WARNING;
use kube_http::Body;
use kube_http::kinds::Kind;
use kube_http::options::FieldValidation;
use kube_http::respond::add_warnings;
use machinery::json::entries;
use machinery::schema::Schema;
use machinery::{ApiError, Cause, builtin, meta};
use serde_json::Value;

use super::hub_client::Reply;
use super::newer::verdict::Verdict;

/// Limits the warnings, because some clients accept no more than 100 headers.
const MAX_UNKNOWN_FIELDS: usize = 50;

pub(super) struct Findings {
    /// The template without unknown fields and nulls.
    pruned: Value,
    /// A message for each unknown field, in kube-apiserver's words.
    unknown: Vec<String>,
    /// The warnings about the rest, or why it is invalid.
    validity: Result<Vec<String>, ApiError>,
    /// The unknown and the invalid fields, with the hashes of their values.
    disputed: BTreeSet<(String, u64)>,
}

impl Findings {
    pub(super) fn new(kind: &Kind, template: &Value) -> Self {
        let (mut pruned, mut unknown) = (template.clone(), Vec::new());
        if let Some(schema) = kind.schema() {
            unknown = schema.prune(&mut pruned);
            if kind.has_protobuf() {
                schema.drop_nulls(&mut pruned);
            } else {
                drop_forbidden_nulls(schema, &mut pruned);
            }
        }
        let validity = kind.validate(&pruned);
        let mut paths = Vec::from_iter(unknown.iter().map(String::as_str));
        if let Err(error) = &validity {
            paths.extend(
                error
                    .causes
                    .iter()
                    .map(|it| &*it.field)
                    .chain(error.causes.is_empty().then_some("")),
            );
        }
        if paths.len() > MAX_UNKNOWN_FIELDS {
            paths = vec!["", "metadata"];
        }
        Self {
            disputed: paths.into_iter().map(|it| field(template, it)).collect(),
            unknown: unknown
                .iter()
                .take(MAX_UNKNOWN_FIELDS)
                .map(|path| format!("unknown field \"{path}\""))
                .collect(),
            validity,
            pruned,
        }
    }

    pub(super) fn refusal(template: &Value, error: ApiError) -> Self {
        Self {
            pruned: template.clone(),
            unknown: Vec::new(),
            validity: Err(error),
            disputed: [field(template, "")].into(),
        }
    }

    pub(super) fn unknown_kind(template: &Value) -> Self {
        let message = format!(
            "{} {:?}: the hub cannot validate this kind of {}",
            meta::kind(template),
            meta::name(template),
            meta::api_version(template)
        );
        Self::refusal(template, ApiError::bad_request(message))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unknown.is_empty() && self.validity.is_ok()
    }

    /// Decides by the hub's rules alone.
    pub(super) fn into_reply(self, validation: FieldValidation) -> Result<Reply, ApiError> {
        let mut warnings = match validation {
            FieldValidation::Strict if !self.unknown.is_empty() => {
                return Err(ApiError::bad_request(format!(
                    "{} {:?}: strict decoding error: {}",
                    meta::kind(&self.pruned),
                    meta::name(&self.pruned),
                    self.unknown.join(", ")
                )));
            }
            FieldValidation::Warn => self.unknown,
            FieldValidation::Strict | FieldValidation::Ignore => Vec::new(),
        };
        warnings.extend(self.validity?);
        Ok(reply(self.pruned, &warnings))
    }

    /// Decides with the verdict of newer clusters. `earlier` has the findings in the stored template, which were accepted then.
    pub(super) fn resolve(
        mut self,
        template: Value,
        verdict: &Verdict,
        earlier: Option<&Self>,
        validation: FieldValidation,
    ) -> Result<Reply, ApiError> {
        let remedy = format!(
            "if it is valid in a Kubernetes newer than 1.{}, annotate it with {SKIP_VALIDATING}=true",
            builtin::KUBERNETES_MINOR
        );
        let (may_be_new, note) = match verdict {
            Verdict::Accepted { older: 0 } => return Ok(reply(template, &[])),
            Verdict::Accepted { older } => {
                let feed = Feed::from_object(&template);
                let warning = format!(
                    "{feed} needs a Kubernetes newer than 1.{}, which {older} of its clusters do not run",
                    builtin::KUBERNETES_MINOR
                );
                return Ok(reply(template, &[warning]));
            }
            Verdict::Tolerated(cluster) => {
                let feed = Feed::from_object(&template);
                let warning = format!(
                    "{feed} is invalid by the defaults of Kubernetes 1.{}; cluster {cluster:?} accepts it, and others may not",
                    builtin::KUBERNETES_MINOR
                );
                return Ok(reply(template, &[warning]));
            }
            Verdict::Refused(message) => (
                self.unknown.iter().any(|it| !message.contains(it)),
                message.clone(),
            ),
            Verdict::NotAsked | Verdict::NoAnswer(_)
                if earlier.is_some_and(|it| self.disputed.is_subset(&it.disputed)) =>
            {
                return Ok(reply(template, &[]));
            }
            Verdict::NoAnswer(message) => (true, format!("{message}; {remedy}")),
            Verdict::NotAsked => (earlier.is_some_and(|it| !it.unknown.is_empty()), remedy),
        };
        // A request that tolerates unknown fields must not lose one that a cluster may know.
        if may_be_new {
            self.pruned = template;
        }
        self.into_reply(validation).map_err(|mut error| {
            error.message = format!("{} ({note})", error.message);
            // Of an invalid object, kubectl prints only the causes.
            if let Some(Cause { message, .. }) = error.causes.last_mut() {
                *message = format!("{message} ({note})");
            }
            error
        })
    }
}

/// Returns a path such as `spec.ports[0].name` with the hash of its value, or of its nearest parent that has one. That of the
/// root omits the metadata.
fn field(template: &Value, path: &str) -> (String, u64) {
    let keys = path.split(['.', '[', ']']).filter(|it| !it.is_empty());
    let values = keys.scan(template, |value, key| {
        *value = value.get(key).or_else(|| value.get(key.parse::<usize>().ok()?))?;
        Some(*value)
    });
    let root = || {
        Value::from_iter(
            entries(template)
                .filter(|it| it.0 != "metadata")
                .map(|(key, value)| (key, value.clone())),
        )
    };
    (
        path.to_owned(),
        clock::fnv1a(
            values
                .last()
                .map_or_else(|| root().to_string(), Value::to_string)
                .bytes(),
        ),
    )
}

fn reply(value: Value, warnings: &[String]) -> Reply {
    let mut response = Response::new(Body::empty());
    add_warnings(&mut response, warnings);
    let warnings = response.headers().get_all(WARNING).iter().cloned().collect();
    Reply { value, warnings }
}

/// In a custom object, a null in a field that is not nullable means that the field is absent.
fn drop_forbidden_nulls(schema: &Schema, value: &mut Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|key, field| {
            let Some(node) = schema.property(key) else {
                return true;
            };
            drop_forbidden_nulls(node, field);
            node.nullable || !field.is_null()
        });
    } else if let (Some(items), Some(node)) = (value.as_array_mut(), schema.item()) {
        items.iter_mut().for_each(|item| drop_forbidden_nulls(node, item));
    }
}

#[test]
fn drops_only_fields_that_no_cluster_may_know() {
    use FieldValidation::{Strict, Warn};

    let kind = Kind::built_in(&fleet_api::kubernetes::CONFIG_MAPS).unwrap();
    let template = |fields: &str| {
        codec::yaml::parse_one(&format!(
            "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: a, namespace: b}}, {fields}}}"
        ))
        .unwrap()
    };
    let (refused, silent) = (
        Verdict::Refused("unknown field \"typo\"".into()),
        Verdict::NoAnswer(String::new()),
    );
    let (new, typo, both) = ("new: 1", "typo: 1", "new: 1, typo: 1");
    for (stored, written, verdict, validation, expected) in [
        ("", new, &Verdict::Accepted { older: 1 }, Strict, Some(new)),
        ("", new, &silent, Strict, None),
        ("", new, &silent, Warn, Some(new)),
        ("", typo, &Verdict::NotAsked, Warn, Some("")),
        ("", typo, &refused, Warn, Some("")),
        ("", both, &refused, Warn, Some(both)),
        (typo, typo, &refused, Strict, None),
        (new, new, &silent, Strict, Some(new)),
        (new, both, &silent, Strict, None),
        (new, "new: 2", &silent, Strict, None),
        (
            new,
            "new: 1, data: {a: b}",
            &silent,
            Strict,
            Some("new: 1, data: {a: b}"),
        ),
        ("data: {'a b': c}", "data: {'a b': d}", &silent, Strict, None),
        ("data: 1", "data: 2", &silent, Strict, None),
        (new, both, &Verdict::NotAsked, Warn, Some(both)),
        (new, "new: 1, data: {'a b': c}", &silent, Warn, None),
    ] {
        let [earlier, findings] = [stored, written].map(|it| Findings::new(&kind, &template(it)));
        let outcome = findings.resolve(template(written), verdict, Some(&earlier), validation);
        assert_eq!(
            outcome.ok().map(|it| it.value),
            expected.map(template),
            "{stored:?} to {written:?}: {verdict:?}, {validation:?}"
        );
    }
}
