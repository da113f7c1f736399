//! A human-readable dry run of a policy. It runs the controllers' own plans, without a cluster.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use k8s_client::ObjectKey;
use k8s_client::controller::Action;
use machinery::{ApiResource, meta};
use search_api::{IMPORT_POLICIES, LifecycleSpec, ObjectRef, PediaCluster};
use serde_json::{Value, json};

use crate::account::{self, Token};
use crate::lifecycle::{self, CREDENTIAL_FIELDS, LifecycleStep, PlanInputs};
use crate::policy::{self, Policy, SourceOutcome};
use crate::problem::Problem;
use crate::{Config, decode};

/// How [`explain`] evaluates and prints.
#[derive(Debug, Clone, Copy, Default)]
pub struct ExplainOptions {
    /// Print credentials instead of `<redacted>`.
    pub show_credentials: bool,
    /// The configuration of the simulated controllers.
    pub config: Config,
    /// The time that templates see.
    pub now: Timestamp,
}

/// The result of [`explain`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The human-readable report.
    pub text: String,
    /// False if the policy is invalid or a template fails. A source that is skipped or has to wait is no failure.
    pub valid: bool,
}

/// Evaluates a ClusterImportPolicy for source objects. References are looked up among `references` and `sources`.
pub fn explain(
    policy: &Value,
    sources: &[Value],
    references: &[Value],
    options: ExplainOptions,
) -> Explanation {
    let mut explanation = Explanation {
        text: String::new(),
        valid: true,
    };
    if meta::kind(policy) != IMPORT_POLICIES.kind {
        explanation.fail(&format!(
            "{} {:?} is not a ClusterImportPolicy",
            meta::kind(policy),
            meta::name(policy)
        ));
        return explanation;
    }
    let spec = match policy::validate(policy) {
        Ok(spec) => spec,
        Err(problems) => {
            explanation.fail(&format!("Policy {} is invalid:", meta::name(policy)));
            problems
                .iter()
                .for_each(|it| explanation.write_line(&format!("  {}", describe(it))));
            return explanation;
        }
    };
    let unknown = decode::unknown_fields(&policy["spec"], &decode::spec_schema(&IMPORT_POLICIES), "spec");
    if !unknown.is_empty() {
        let (name, fields) = (meta::name(policy), unknown.join(", "));
        explanation.fail(&format!(
            "Policy {name} is invalid: it has unknown fields: {fields}"
        ));
        return explanation;
    }
    explanation.write_line(&format!("Policy {} is valid.", meta::name(policy)));
    let objects: Vec<Arc<Value>> = sources.iter().chain(references).map(as_stored).collect();
    let (group, name) = (&spec.source.group, &spec.source.resource);
    let (sources, others): (Vec<_>, Vec<_>) = objects[..sources.len()]
        .iter()
        .cloned()
        .partition(|it| is_of_resource(it, group, name));
    for other in others {
        let (kind, key, source_resource) = (
            meta::kind(&other),
            ObjectKey::from_object(&other),
            policy::qualified_name(group, name),
        );
        explanation.fail(&format!(
            "\n{kind} {key} of {} is not one of the policy's {source_resource}.",
            meta::api_version(&other)
        ));
    }
    let references = spec
        .references
        .iter()
        .map(|it| resource(&it.target.group, &it.target.resource));
    let references: Vec<ApiResource> = references.collect();
    let policy = Policy {
        object: policy,
        spec: &spec,
        source: &resource(group, name),
        references: &references,
    };
    let plan = policy::plan(&policy, &sources, &[], options.now);
    for (key, outcome) in &plan.outcomes {
        explanation.write_line(&format!("\nSource {key}"));
        match outcome {
            SourceOutcome::Skipped(reason) => explanation.write_line(&format!("  Not selected: {reason}")),
            SourceOutcome::Failed(problem) => explanation.fail(&format!("  Failed: {}", describe(problem))),
            SourceOutcome::Selected(name) => {
                explanation.write_line(&format!("  Selected: lifecycle {name}"));
                for action in plan.writes.iter().flatten() {
                    if let Action::Create { object, .. } = action
                        && meta::name(object) == name
                    {
                        explanation.explain_lifecycle(object, &objects, options);
                    }
                }
            }
        }
    }
    explanation
}

impl Explanation {
    fn write_line(&mut self, line: &str) {
        self.text += line;
        self.text.push('\n');
    }

    fn fail(&mut self, line: &str) {
        self.write_line(line);
        self.valid = false;
    }

    fn explain_lifecycle(&mut self, lifecycle: &Value, objects: &[Arc<Value>], options: ExplainOptions) {
        let spec: LifecycleSpec = serde_json::from_value(lifecycle["spec"].clone()).unwrap_or_default();
        let find = |reference: &ObjectRef| {
            let key = ObjectKey::new(&reference.namespace, &reference.name);
            objects
                .iter()
                .find(|object| {
                    ObjectKey::from_object(object) == key
                        && is_of_resource(object, &reference.group, &reference.resource)
                })
                .cloned()
        };
        let token = Token {
            token: "issued-by-the-cluster".to_owned(),
            renew_at: options.now,
        };
        let inputs = PlanInputs {
            lifecycle,
            spec: &spec,
            cluster: None,
            find: &find,
            cluster_sync_resources: &|_| None,
            token: Some(&token),
            config: options.config,
            now: options.now,
        };
        let plan = lifecycle::plan(&inputs);
        for field in lifecycle::ignored_fields(&inputs) {
            self.fail(&format!(
                "  Failed: the template sets {field}, which a PediaCluster does not have"
            ));
        }
        for (reference, object) in spec.references.iter().zip(&plan.references) {
            let note = if find(object).is_some() {
                ""
            } else {
                " (not among the given objects)"
            };
            self.write_line(&format!(
                "  Reference {}: {}{note}",
                reference.target.key,
                lifecycle::display_name(object)
            ));
        }
        if let Some(problem) = &plan.warning {
            self.fail(&format!("  Failed: {}", describe(problem)));
        }
        match plan.step {
            LifecycleStep::Create(cluster) => {
                if account::renew_at(&cluster).is_some() {
                    let namespace = account::NAMESPACE;
                    self.write_line(&format!(
                        "  Creates a read-only ServiceAccount in the cluster's namespace {namespace}."
                    ));
                }
                let address = STANDARD.decode(PediaCluster::view(&cluster).spec().apiserver());
                if address.is_ok_and(|decoded| decoded.starts_with(b"http")) {
                    self.fail("  Failed: spec.apiserver is still base64: decode it with b64dec");
                }
                self.write_line("  Imported as:");
                let yaml = codec::yaml::to_string(&to_printable(cluster, options));
                yaml.lines()
                    .for_each(|line| self.write_line(&format!("    {line}")));
            }
            LifecycleStep::Wait(problem) => {
                self.write_line(&format!("  Not imported: {}", describe(&problem)))
            }
            LifecycleStep::Fail(problem) => self.fail(&format!("  Failed: {}", describe(&problem))),
            // Unreachable: the dry run has no existing PediaCluster and always supplies a token.
            LifecycleStep::Update(_) | LifecycleStep::Delete | LifecycleStep::NeedsToken(..) => {}
        }
    }
}

fn describe(problem: &Problem) -> String {
    format!("{} ({})", problem.message, problem.reason)
}

/// A resource without discovery: the plans need only its group and name.
fn resource(group: &str, name: &str) -> ApiResource {
    ApiResource {
        group: group.to_owned().into(),
        plural: name.to_owned().into(),
        ..ApiResource::cluster("", "", "", "")
    }
}

/// Guesses whether an object belongs to a resource by pluralizing its kind.
fn is_of_resource(object: &Value, group: &str, resource: &str) -> bool {
    let (kind, resource) = (meta::kind(object).to_lowercase(), resource.to_lowercase());
    let ending = resource.strip_prefix(kind.strip_suffix('y').unwrap_or(&kind));
    meta::gvk(object).group == group
        && ending.is_some_and(|it| ["", "s", "es", "y", "ys", "ies"].contains(&it))
}

/// An object as the API server would return it: a Secret's `stringData` is in its `data`.
fn as_stored(object: &Value) -> Arc<Value> {
    let mut stored = object.clone();
    if is_of_resource(object, "", "secrets") {
        for (key, text) in object["stringData"].as_object().into_iter().flatten() {
            let encoded = STANDARD.encode(text.as_str().unwrap_or_default());
            meta::ensure_map(&mut stored, "data").insert(key.clone(), json!(encoded));
        }
        stored = decode::with_merge_patch(&stored, &json!({"stringData": null}));
    }
    Arc::new(stored)
}

fn to_printable(mut cluster: Value, options: ExplainOptions) -> Value {
    meta::ensure_metadata(&mut cluster).remove("ownerReferences");
    for (field, value) in meta::ensure_map(&mut cluster, "spec") {
        let has_password = field == "apiserver" && value.as_str().is_some_and(|url| url.contains('@'));
        if (has_password || CREDENTIAL_FIELDS.contains(&field.as_str())) && !options.show_credentials {
            *value = json!("<redacted>");
        }
    }
    cluster
}
