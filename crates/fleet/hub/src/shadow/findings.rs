//! What the hub's own rules find in a template, and what is stored or refused as a result.

use fleet_api::annotations::SKIP_VALIDATING;
use http::Response;
use http::header::WARNING;
use kube_http::Body;
use kube_http::kinds::Kind;
use kube_http::options::FieldValidation;
use kube_http::respond::add_warnings;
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
}

impl Findings {
    pub(super) fn new(kind: &Kind, template: &Value) -> Self {
        let (mut pruned, mut unknown) = (template.clone(), Vec::new());
        if let Some(schema) = kind.schema() {
            let paths = schema.prune(&mut pruned).into_iter().take(MAX_UNKNOWN_FIELDS);
            unknown.extend(paths.map(|path| format!("unknown field \"{path}\"")));
            if kind.has_protobuf() {
                schema.drop_nulls(&mut pruned);
            } else {
                drop_forbidden_nulls(schema, &mut pruned);
            }
        }
        Self {
            validity: kind.validate(&pruned),
            pruned,
            unknown,
        }
    }

    pub(super) fn refusal(template: &Value, error: ApiError) -> Self {
        Self {
            pruned: template.clone(),
            unknown: Vec::new(),
            validity: Err(error),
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

    fn is_subset(&self, other: &Self) -> bool {
        self.unknown.iter().all(|it| other.unknown.contains(it))
            && (self.validity.is_ok() || self.validity == other.validity)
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
            builtin::MINOR
        );
        let (may_be_new, note) = match verdict {
            Verdict::Accepted => return Ok(reply(template, &[])),
            Verdict::Refused(message) => (
                self.unknown.iter().any(|it| !message.contains(it)),
                message.clone(),
            ),
            Verdict::NotAsked | Verdict::NoAnswer(_) if earlier.is_some_and(|it| self.is_subset(it)) => {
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
        ("", new, &Verdict::Accepted, Strict, Some(new)),
        ("", new, &silent, Strict, None),
        ("", new, &silent, Warn, Some(new)),
        ("", typo, &Verdict::NotAsked, Warn, Some("")),
        ("", typo, &refused, Warn, Some("")),
        ("", both, &refused, Warn, Some(both)),
        (typo, typo, &refused, Strict, None),
        (new, new, &silent, Strict, Some(new)),
        (new, both, &silent, Strict, None),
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
