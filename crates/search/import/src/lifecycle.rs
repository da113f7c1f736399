//! Plans how a PediaClusterLifecycle creates, updates or deletes its PediaCluster. Pure.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_client::ObjectKey;
use k8s_client::controller::Action;
use machinery::meta::{self, OwnerReference};
use machinery::names;
use machinery::patch::merge_diff;
use search_api::{
    ClusterRules, LIFECYCLES, LifecycleSpec, ObjectRef, PEDIA_CLUSTERS, PediaCluster, RenderedField,
};
use serde_json::{Value, json};

use crate::account::{self, Token};
use crate::decode::{cluster_patch, dropped_fields, with_merge_patch};
use crate::policy::qualified_name;
use crate::problem::{Problem, status_patch};
use crate::render::{TemplateData, is_true, render, why_not_true};
use crate::template_updates;

/// The fields of a PediaCluster's spec that hold credentials. By default, every reconcile reapplies these fields and
/// `apiserver` from the template.
pub(crate) const CREDENTIAL_FIELDS: [&str; 5] = ["kubeconfig", "caData", "tokenData", "certData", "keyData"];

const WAIT_CREATION_CONDITION: &str = "WaitCreationCondition";
const REFERENCE_NOT_FOUND: &str = "ReferenceResourceNotFound";
const FAILED_DECODE: &str = "FailedResolveAndDecodePediaCluster";

/// The inputs of one planning pass.
pub(crate) struct PlanInputs<'a> {
    pub(crate) lifecycle: &'a Value,
    pub(crate) spec: &'a LifecycleSpec,
    /// The PediaCluster of the same name.
    pub(crate) cluster: Option<&'a Value>,
    /// Looks up the source or a reference.
    pub(crate) find: &'a dyn Fn(&ObjectRef) -> Option<Arc<Value>>,
    /// Looks up a ClusterSyncResources.
    pub(crate) cluster_sync_resources: &'a dyn Fn(&str) -> Option<Arc<Value>>,
    /// The token obtained for [`LifecycleStep::NeedsToken`].
    pub(crate) token: Option<&'a Token>,
    pub(crate) config: crate::Config,
    pub(crate) now: Timestamp,
}

/// The planned action on the PediaCluster. It has no `Debug`, as it holds credentials.
pub(crate) enum LifecycleStep {
    Create(Value),
    /// A merge patch, empty if the PediaCluster is up to date.
    Update(Value),
    Delete,
    /// Apply the account in the member and get a token, unless the current token is still valid; then plan again with
    /// the token.
    NeedsToken(Box<account::AccountRequest>, Option<Token>),
    /// Do nothing until a condition or a reference changes.
    Wait(Problem),
    /// Do nothing because something failed.
    Fail(Problem),
}

pub(crate) struct LifecyclePlan {
    pub(crate) step: LifecycleStep,
    /// The resolved references, and the first missing one.
    pub(crate) references: Vec<ObjectRef>,
    /// A failure of `deletionCondition`. It does not block the step.
    pub(crate) warning: Option<Problem>,
    /// The field hashes of the rendered `template`, if the step applies it.
    rendered: Option<Vec<RenderedField>>,
}

/// The source and the references of a lifecycle.
struct ResolvedReferences<'a> {
    template_data: TemplateData,
    /// The keys of the references that `template_data` lacks.
    missing_keys: Vec<&'a str>,
    /// Why the first of those references is missing.
    problem: Option<Problem>,
}

pub(crate) fn plan(inputs: &PlanInputs<'_>) -> LifecyclePlan {
    let (mut references, mut warning, mut rendered) = (Vec::new(), None, None);
    let step = resolve(inputs, &mut references).and_then(|resolved| {
        let (rules, template_data) = (&inputs.spec.rules, &resolved.template_data);
        let (path, condition) = ("deletionCondition", &rules.deletion_condition);
        let deletion = if resolved.missing_keys.is_empty() {
            let deletion = render(path, condition, template_data);
            warning = deletion
                .clone()
                .err()
                .map(Problem::with_reason("FailedDeletionCondition"));
            deletion.ok()
        } else {
            template_data.render_if_independent_of(&resolved.missing_keys, path, condition)
        };
        match (
            inputs.cluster,
            deletion.is_some_and(|it| is_true(&it)),
            resolved.problem,
        ) {
            (Some(cluster), ..) if meta::is_deleting(cluster) => Ok(LifecycleStep::Wait(Problem::new(
                WAIT_CREATION_CONDITION,
                "the PediaCluster is being deleted",
            ))),
            (Some(cluster), true, _) if rules.delete_unowned || owns(inputs.lifecycle, cluster) => {
                Ok(LifecycleStep::Delete)
            }
            (None, true, _) => Ok(LifecycleStep::Wait(deletion_condition_met())),
            (_, _, Some(problem)) => Err(problem),
            (Some(cluster), _, None) => plan_update(inputs, cluster, template_data, &mut rendered),
            (None, false, None) => plan_create(inputs, template_data, &mut rendered),
        }
    });
    let step = match step {
        Ok(step) => step,
        Err(problem) if problem.reason == REFERENCE_NOT_FOUND => LifecycleStep::Wait(problem),
        Err(problem) => LifecycleStep::Fail(problem),
    };
    LifecyclePlan {
        step,
        references,
        warning,
        rendered,
    }
}

fn deletion_condition_met() -> Problem {
    Problem::new("DeletionConditionMet", "spec.deletionCondition is true")
}

fn owns(lifecycle: &Value, cluster: &Value) -> bool {
    meta::owner_references(cluster)
        .iter()
        .any(|it| it.uid == meta::uid(lifecycle))
}

/// Formats an object reference, such as `secrets default/a`.
pub(crate) fn display_name(object: &ObjectRef) -> String {
    let key = ObjectKey::new(&object.namespace, &object.name);
    format!("{} {key}", qualified_name(&object.group, &object.resource))
}

/// Resolves the source and the references, and records each reference in `lookups`. It continues after a missing
/// reference only if there is a `deletionCondition`, which may need a later reference.
fn resolve<'a>(
    inputs: &PlanInputs<'a>,
    lookups: &mut Vec<ObjectRef>,
) -> Result<ResolvedReferences<'a>, Problem> {
    let find = |object: &ObjectRef, reason| {
        (inputs.find)(object)
            .ok_or_else(|| Problem::new(reason, format!("{} is not found", display_name(object))))
    };
    let source = find(&inputs.spec.source, "SourceResourceNotFound")?;
    let mut template_data = TemplateData::new(&source, inputs.now);
    let (mut missing_keys, mut problem) = (Vec::new(), None);
    for (index, reference) in inputs.spec.references.iter().enumerate() {
        let target = &reference.target;
        let render_name = |field: &str, text: &str| {
            let path = format!("references[{index}].{field}");
            let rendered = if missing_keys.is_empty() {
                render(&path, text, &template_data)?
            } else {
                let rendered = template_data.render_if_independent_of(&missing_keys, &path, text);
                rendered.ok_or_else(|| format!("spec.{path} needs a reference that is missing"))?
            };
            let name = rendered.trim().to_owned();
            if name.is_empty() && field == "nameTemplate" {
                return Err(format!("spec.{path}: the resource name is empty"));
            }
            let is_invalid = name.len() > 253 || name.contains(char::is_whitespace);
            if is_invalid || names::is_path_segment_name(&name).is_err() {
                return Err(format!("spec.{path} renders text that is not a name"));
            }
            Ok(name)
        };
        let object = render_name("namespaceTemplate", &target.namespace_template).and_then(|namespace| {
            Ok(ObjectRef {
                group: target.group.clone(),
                version: reference.version.clone(),
                resource: target.resource.clone(),
                namespace,
                name: render_name("nameTemplate", &target.name_template)?,
            })
        });
        // An entry of `lookups` must have the same index as its reference. Once one reference could not be rendered,
        // later ones are therefore not recorded.
        if lookups.len() == index {
            lookups.extend(object.clone());
        }
        let object = object.map_err(Problem::with_reason("FailedReferenceResourceParse"));
        match object.and_then(|it| find(&it, REFERENCE_NOT_FOUND)) {
            Ok(referenced) => template_data.add_reference(&target.key, &referenced),
            Err(error) if inputs.spec.rules.deletion_condition.is_empty() => return Err(error),
            Err(error) => {
                missing_keys.push(target.key.as_str());
                problem.get_or_insert(error);
            }
        }
    }
    Ok(ResolvedReferences {
        template_data,
        missing_keys,
        problem,
    })
}

/// The fields that `template` renders and a PediaCluster does not have. They are dropped, as in Clusterpedia.
pub(crate) fn ignored_fields(inputs: &PlanInputs<'_>) -> Vec<String> {
    let resolved = resolve(inputs, &mut Vec::new())
        .ok()
        .filter(|it| it.missing_keys.is_empty());
    let text =
        resolved.and_then(|it| render("template", &inputs.spec.rules.template, &it.template_data).ok());
    dropped_fields(&text.unwrap_or_default())
}

fn render_patch(path: &str, text: &str, template_data: &TemplateData) -> Result<Value, Problem> {
    render(path, text, template_data)
        .and_then(|it| cluster_patch(path, &it))
        .map_err(Problem::with_reason(FAILED_DECODE))
}

/// Renders `template` as a merge patch. Endpoint and credential fields that the template omits are set to null, so
/// that the patch removes them.
fn render_template(rules: &ClusterRules, template_data: &TemplateData) -> Result<Value, Problem> {
    let mut patch = render_patch("template", &rules.template, template_data)?;
    let Some(spec) = patch.get_mut("spec").and_then(Value::as_object_mut) else {
        return Err(Problem::new(
            FAILED_DECODE,
            "spec.template: the rendered text has no spec",
        ));
    };
    for field in connection_fields() {
        spec.entry(field).or_insert(Value::Null);
    }
    Ok(patch)
}

pub(crate) fn connection_fields() -> impl Iterator<Item = &'static str> {
    CREDENTIAL_FIELDS.into_iter().chain(["apiserver"])
}

fn plan_create(
    inputs: &PlanInputs<'_>,
    template_data: &TemplateData,
    rendered: &mut Option<Vec<RenderedField>>,
) -> Result<LifecycleStep, Problem> {
    let rules = &inputs.spec.rules;
    let condition = render("creationCondition", &rules.creation_condition, template_data)
        .map_err(Problem::with_reason(WAIT_CREATION_CONDITION))?;
    if !is_true(&condition) {
        return Ok(LifecycleStep::Wait(Problem::new(
            WAIT_CREATION_CONDITION,
            why_not_true("creationCondition", &condition),
        )));
    }
    let owner = OwnerReference {
        controller: false,
        block_owner_deletion: false,
        ..OwnerReference::controller_of(inputs.lifecycle)
    };
    let empty = json!({
        "apiVersion": PEDIA_CLUSTERS.api_version(), "kind": PEDIA_CLUSTERS.kind,
        "metadata": {"name": meta::name(inputs.lifecycle), "ownerReferences": [owner.to_value()]},
        "spec": {"syncResources": []},
    });
    let template = render_template(rules, template_data)?;
    *rendered = Some(template_updates::field_hashes(&template));
    let cluster = with_merge_patch(&empty, &template);
    // Apply `updationTemplate` now, to avoid a patch right after creation.
    let update_patch = render_patch("updationTemplate", &rules.updation_template, template_data)?;
    with_account(
        inputs,
        template_data,
        with_merge_patch(&cluster, &update_patch),
        LifecycleStep::Create,
    )
}

fn plan_update(
    inputs: &PlanInputs<'_>,
    cluster: &Value,
    template_data: &TemplateData,
    rendered: &mut Option<Vec<RenderedField>>,
) -> Result<LifecycleStep, Problem> {
    let rules = &inputs.spec.rules;
    let desired = if rules.updation_template.is_empty() {
        let template = render_template(rules, template_data)?;
        *rendered = Some(template_updates::field_hashes(&template));
        let updated = template_updates::apply_changes(inputs.lifecycle, cluster, &template);
        if rules.update_with_template {
            with_merge_patch(&updated, &template)
        } else {
            let fields = connection_fields().map(|field| (field, template["spec"][field].clone()));
            with_merge_patch(&updated, &json!({"spec": fields.collect::<Value>()}))
        }
    } else {
        with_merge_patch(
            cluster,
            &render_patch("updationTemplate", &rules.updation_template, template_data)?,
        )
    };
    with_account(inputs, template_data, desired, |mut desired| {
        // The API server does not store empty maps.
        meta::ensure_metadata(&mut desired).retain(|_, value| *value != json!({}));
        LifecycleStep::Update(merge_diff(cluster, &desired))
    })
}

/// With an `adminKubeConfig`, replaces the endpoint and the credentials of `desired` by those of the read-only account.
/// There is no account if `adminKubeConfig` renders nothing and `template` renders a credential. If neither renders one,
/// the step fails, so that an emptied Secret does not remove a working token.
fn with_account(
    inputs: &PlanInputs<'_>,
    template_data: &TemplateData,
    mut desired: Value,
    step: impl FnOnce(Value) -> LifecycleStep,
) -> Result<LifecycleStep, Problem> {
    let template = &inputs.spec.rules.admin_kube_config;
    if template.is_empty() {
        return Ok(step(desired));
    }
    let invalid = Problem::with_reason("InvalidAdminKubeConfig");
    let text = render("adminKubeConfig", template, template_data).map_err(&invalid)?;
    if text.trim().is_empty() {
        let spec = &render_template(&inputs.spec.rules, template_data)?["spec"];
        if ["kubeconfig", "tokenData", "keyData"]
            .iter()
            .any(|field| spec[field].is_string())
        {
            return Ok(step(account::without_annotations(desired)));
        }
    }
    let shared = Some(PediaCluster::view(&desired).spec().sync_resources_ref_name())
        .filter(|name| !name.is_empty())
        .and_then(inputs.cluster_sync_resources);
    let request =
        account::AccountRequest::new(&text, &desired, shared.as_deref(), inputs.config).map_err(invalid)?;
    let current = inputs
        .cluster
        .and_then(|it| request.current_token(it, inputs.now));
    let credential = match (inputs.token, &current) {
        (Some(token), _) => request.credential_patch(token),
        (None, Some(token)) if !inputs.cluster.is_some_and(account::has_auth_errors) => {
            request.credential_patch(token)
        }
        (None, _) => return Ok(LifecycleStep::NeedsToken(Box::new(request), current)),
    };
    meta::ensure_map(&mut desired, "spec").retain(|name, _| !connection_fields().any(|field| name == field));
    Ok(step(with_merge_patch(&desired, &credential)))
}

impl LifecyclePlan {
    pub(crate) fn failed(problem: Problem) -> Self {
        Self {
            step: LifecycleStep::Fail(problem),
            references: Vec::new(),
            warning: None,
            rendered: None,
        }
    }

    /// The write to the PediaCluster.
    pub(crate) fn action(&self, cluster: Option<&Value>) -> Option<Action> {
        match &self.step {
            LifecycleStep::Create(object) => Some(Action::Create {
                resource: PEDIA_CLUSTERS,
                object: object.clone(),
            }),
            LifecycleStep::Update(patch) if *patch != json!({}) => {
                Some(Action::patch(&PEDIA_CLUSTERS, cluster?, patch.clone()))
            }
            LifecycleStep::Delete => Some(Action::delete(&PEDIA_CLUSTERS, cluster?)),
            LifecycleStep::Update(_)
            | LifecycleStep::NeedsToken(..)
            | LifecycleStep::Wait(_)
            | LifecycleStep::Fail(_) => None,
        }
    }

    /// The patch of the lifecycle's status, once the step is done.
    pub(crate) fn status(
        &self,
        lifecycle: &Value,
        cluster: Option<&Value>,
        now: Timestamp,
    ) -> Option<Action> {
        const CREATED: &str = "PediaClusterCreated";
        let cluster = cluster.filter(|it| !meta::is_deleting(it));
        let created_reason = cluster.map(|cluster| {
            if owns(lifecycle, cluster) {
                CREATED
            } else {
                "PediaClusterExisted"
            }
        });
        let conditions = match (&self.step, created_reason) {
            (LifecycleStep::Create(_), _) => vec![("Created", Ok(CREATED))],
            (LifecycleStep::Delete, _) => vec![("Created", Err(deletion_condition_met()))],
            (LifecycleStep::Wait(problem) | LifecycleStep::Fail(problem), None) => {
                vec![("Created", Err(problem.clone()))]
            }
            (LifecycleStep::Wait(problem) | LifecycleStep::Fail(problem), Some(created_reason)) => {
                vec![
                    ("Created", Ok(created_reason)),
                    ("Updating", Err(problem.clone())),
                ]
            }
            (LifecycleStep::Update(_), Some(created_reason)) => {
                let updating = self.warning.clone().map_or(Ok("PediaClusterUpdated"), Err);
                vec![("Created", Ok(created_reason)), ("Updating", updating)]
            }
            (LifecycleStep::Update(_), None) | (LifecycleStep::NeedsToken(..), _) => return None,
        };
        let mut status = json!({"references": self.references});
        if let (LifecycleStep::Create(_) | LifecycleStep::Update(_), Some(rendered)) =
            (&self.step, &self.rendered)
        {
            status["renderedFields"] = json!(rendered);
        }
        status_patch(&LIFECYCLES, lifecycle, conditions, status, now)
    }
}
