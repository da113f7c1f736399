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
use crate::follow;
use crate::policy::qualified_name;
use crate::problem::{Problem, status_patch};
use crate::render::{Scope, is_true, render, why_not_true};

/// The fields of a PediaCluster's spec that hold credentials. With `apiserver`, they are kept applied by default.
pub(crate) const CREDENTIALS: [&str; 5] = ["kubeconfig", "caData", "tokenData", "certData", "keyData"];

const WAITING: &str = "WaitCreationCondition";
const REFERENCE_NOT_FOUND: &str = "ReferenceResourceNotFound";
const FAILED_DECODE: &str = "FailedResolveAndDecodePediaCluster";

/// The inputs of one planning pass.
pub(crate) struct Snapshot<'a> {
    pub(crate) lifecycle: &'a Value,
    pub(crate) spec: &'a LifecycleSpec,
    /// The PediaCluster of the same name.
    pub(crate) cluster: Option<&'a Value>,
    /// Looks up the source or a reference.
    pub(crate) find: &'a dyn Fn(&ObjectRef) -> Option<Arc<Value>>,
    /// Looks up a ClusterSyncResources.
    pub(crate) shared_resources: &'a dyn Fn(&str) -> Option<Arc<Value>>,
    /// The token obtained for [`Step::NeedsToken`].
    pub(crate) token: Option<&'a Token>,
    pub(crate) config: crate::Config,
    pub(crate) now: Timestamp,
}

/// The planned action on the PediaCluster. It has no `Debug`, as it holds credentials.
pub(crate) enum Step {
    Create(Value),
    /// A merge patch, empty if the PediaCluster is up to date.
    Update(Value),
    Delete,
    /// Apply the account in the member and get a token, unless the current token is still valid; then plan again with
    /// the token.
    NeedsToken(Box<account::Request>, Option<Token>),
    /// Do nothing until a condition or a reference changes.
    Wait(Problem),
    /// Do nothing because something failed.
    Stop(Problem),
}

pub(crate) struct LifecyclePlan {
    pub(crate) step: Step,
    /// The resolved references, and the first missing one.
    pub(crate) references: Vec<ObjectRef>,
    /// A failure of `deletionCondition`. It does not block the step.
    pub(crate) warning: Option<Problem>,
    /// The field hashes of the rendered `template`, if the step applies it.
    rendered: Option<Vec<RenderedField>>,
}

/// The source and the references of a lifecycle.
struct Resolved<'a> {
    scope: Scope,
    /// The keys of the references that `scope` lacks.
    missing: Vec<&'a str>,
    /// Why the first of those references is missing.
    problem: Option<Problem>,
}

pub(crate) fn plan(snapshot: &Snapshot<'_>) -> LifecyclePlan {
    let (mut references, mut warning, mut rendered) = (Vec::new(), None, None);
    let step = resolve(snapshot, &mut references).and_then(|resolved| {
        let (rules, scope) = (&snapshot.spec.rules, &resolved.scope);
        let (path, condition) = ("deletionCondition", &rules.deletion_condition);
        let deletion = if resolved.missing.is_empty() {
            let deletion = render(path, condition, scope);
            warning = deletion.clone().err().map(Problem::of("FailedDeletionCondition"));
            deletion.ok()
        } else {
            scope.render_without(&resolved.missing, path, condition)
        };
        match (
            snapshot.cluster,
            deletion.is_some_and(|it| is_true(&it)),
            resolved.problem,
        ) {
            (Some(cluster), ..) if meta::is_deleting(cluster) => Ok(Step::Wait(Problem::new(
                WAITING,
                "the PediaCluster is being deleted",
            ))),
            (Some(cluster), true, _) if rules.delete_unowned || owns(snapshot.lifecycle, cluster) => {
                Ok(Step::Delete)
            }
            (None, true, _) => Ok(Step::Wait(deletion_condition_met())),
            (_, _, Some(problem)) => Err(problem),
            (Some(cluster), _, None) => plan_update(snapshot, cluster, scope, &mut rendered),
            (None, false, None) => plan_create(snapshot, scope, &mut rendered),
        }
    });
    let step = match step {
        Ok(step) => step,
        Err(problem) if problem.reason == REFERENCE_NOT_FOUND => Step::Wait(problem),
        Err(problem) => Step::Stop(problem),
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
fn resolve<'a>(snapshot: &Snapshot<'a>, lookups: &mut Vec<ObjectRef>) -> Result<Resolved<'a>, Problem> {
    let find = |object: &ObjectRef, reason| {
        (snapshot.find)(object)
            .ok_or_else(|| Problem::new(reason, format!("{} is not found", display_name(object))))
    };
    let source = find(&snapshot.spec.source, "SourceResourceNotFound")?;
    let mut scope = Scope::new(&source, snapshot.now);
    let (mut missing, mut problem) = (Vec::new(), None);
    for (index, reference) in snapshot.spec.references.iter().enumerate() {
        let target = &reference.target;
        let part = |field: &str, text: &str| {
            let path = format!("references[{index}].{field}");
            let rendered = if missing.is_empty() {
                render(&path, text, &scope)?
            } else {
                let rendered = scope.render_without(&missing, &path, text);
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
        let object = part("namespaceTemplate", &target.namespace_template).and_then(|namespace| {
            Ok(ObjectRef {
                group: target.group.clone(),
                version: reference.version.clone(),
                resource: target.resource.clone(),
                namespace,
                name: part("nameTemplate", &target.name_template)?,
            })
        });
        // `lookups` is read by position, so it has no gaps.
        if lookups.len() == index {
            lookups.extend(object.clone());
        }
        let object = object.map_err(Problem::of("FailedReferenceResourceParse"));
        match object.and_then(|it| find(&it, REFERENCE_NOT_FOUND)) {
            Ok(referenced) => scope.add_reference(&target.key, &referenced),
            Err(error) if snapshot.spec.rules.deletion_condition.is_empty() => return Err(error),
            Err(error) => {
                missing.push(target.key.as_str());
                problem.get_or_insert(error);
            }
        }
    }
    Ok(Resolved {
        scope,
        missing,
        problem,
    })
}

/// The fields that `template` renders and a PediaCluster does not have. They are dropped, as in Clusterpedia.
pub(crate) fn ignored_fields(snapshot: &Snapshot<'_>) -> Vec<String> {
    let resolved = resolve(snapshot, &mut Vec::new())
        .ok()
        .filter(|it| it.missing.is_empty());
    let text = resolved.and_then(|it| render("template", &snapshot.spec.rules.template, &it.scope).ok());
    dropped_fields(&text.unwrap_or_default())
}

fn render_patch(path: &str, text: &str, scope: &Scope) -> Result<Value, Problem> {
    render(path, text, scope)
        .and_then(|it| cluster_patch(path, &it))
        .map_err(Problem::of(FAILED_DECODE))
}

/// `template` as a patch that also removes the endpoint and credentials that it leaves out.
fn render_template(rules: &ClusterRules, scope: &Scope) -> Result<Value, Problem> {
    let mut patch = render_patch("template", &rules.template, scope)?;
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
    CREDENTIALS.into_iter().chain(["apiserver"])
}

fn plan_create(
    snapshot: &Snapshot<'_>,
    scope: &Scope,
    rendered: &mut Option<Vec<RenderedField>>,
) -> Result<Step, Problem> {
    let rules = &snapshot.spec.rules;
    let condition =
        render("creationCondition", &rules.creation_condition, scope).map_err(Problem::of(WAITING))?;
    if !is_true(&condition) {
        return Ok(Step::Wait(Problem::new(
            WAITING,
            why_not_true("creationCondition", &condition),
        )));
    }
    let owner = OwnerReference {
        controller: false,
        block_owner_deletion: false,
        ..OwnerReference::controller_of(snapshot.lifecycle)
    };
    let empty = json!({
        "apiVersion": PEDIA_CLUSTERS.api_version(), "kind": PEDIA_CLUSTERS.kind,
        "metadata": {"name": meta::name(snapshot.lifecycle), "ownerReferences": [owner.to_value()]},
        "spec": {"syncResources": []},
    });
    let template = render_template(rules, scope)?;
    *rendered = Some(follow::field_hashes(&template));
    let cluster = with_merge_patch(&empty, &template);
    // Apply `updationTemplate` now, to avoid a patch right after creation.
    let updation = render_patch("updationTemplate", &rules.updation_template, scope)?;
    with_account(
        snapshot,
        scope,
        with_merge_patch(&cluster, &updation),
        Step::Create,
    )
}

fn plan_update(
    snapshot: &Snapshot<'_>,
    cluster: &Value,
    scope: &Scope,
    rendered: &mut Option<Vec<RenderedField>>,
) -> Result<Step, Problem> {
    let rules = &snapshot.spec.rules;
    let desired = if rules.updation_template.is_empty() {
        let template = render_template(rules, scope)?;
        *rendered = Some(follow::field_hashes(&template));
        let updated = follow::apply_changes(snapshot.lifecycle, cluster, &template);
        if rules.update_with_template {
            with_merge_patch(&updated, &template)
        } else {
            let fields = connection_fields().map(|field| (field, template["spec"][field].clone()));
            with_merge_patch(&updated, &json!({"spec": fields.collect::<Value>()}))
        }
    } else {
        with_merge_patch(
            cluster,
            &render_patch("updationTemplate", &rules.updation_template, scope)?,
        )
    };
    with_account(snapshot, scope, desired, |mut desired| {
        // The API server does not store empty maps.
        meta::ensure_metadata(&mut desired).retain(|_, value| *value != json!({}));
        Step::Update(merge_diff(cluster, &desired))
    })
}

/// With an `adminKubeConfig`, replaces the endpoint and the credentials of `desired` by those of the read-only account.
fn with_account(
    snapshot: &Snapshot<'_>,
    scope: &Scope,
    mut desired: Value,
    step: impl FnOnce(Value) -> Step,
) -> Result<Step, Problem> {
    let template = &snapshot.spec.rules.admin_kube_config;
    if template.is_empty() {
        return Ok(step(desired));
    }
    let shared = Some(PediaCluster::view(&desired).spec().sync_resources_ref_name())
        .filter(|name| !name.is_empty())
        .and_then(snapshot.shared_resources);
    let request = render("adminKubeConfig", template, scope)
        .and_then(|text| account::Request::new(&text, &desired, shared.as_deref(), snapshot.config))
        .map_err(Problem::of("InvalidAdminKubeConfig"))?;
    let current = snapshot
        .cluster
        .and_then(|it| request.current_token(it, snapshot.now));
    let credential = match (snapshot.token, &current) {
        (Some(token), _) => request.credential_patch(token),
        (None, Some(token)) if !snapshot.cluster.is_some_and(account::has_auth_errors) => {
            request.credential_patch(token)
        }
        (None, _) => return Ok(Step::NeedsToken(Box::new(request), current)),
    };
    meta::ensure_map(&mut desired, "spec").retain(|name, _| !connection_fields().any(|field| name == field));
    Ok(step(with_merge_patch(&desired, &credential)))
}

impl LifecyclePlan {
    pub(crate) fn stopped(problem: Problem) -> Self {
        Self {
            step: Step::Stop(problem),
            references: Vec::new(),
            warning: None,
            rendered: None,
        }
    }

    /// The write to the PediaCluster.
    pub(crate) fn action(&self, cluster: Option<&Value>) -> Option<Action> {
        match &self.step {
            Step::Create(object) => Some(Action::Create {
                resource: PEDIA_CLUSTERS,
                object: object.clone(),
            }),
            Step::Update(patch) if *patch != json!({}) => {
                Some(Action::patch(&PEDIA_CLUSTERS, cluster?, patch.clone()))
            }
            Step::Delete => Some(Action::delete(&PEDIA_CLUSTERS, cluster?)),
            Step::Update(_) | Step::NeedsToken(..) | Step::Wait(_) | Step::Stop(_) => None,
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
        let origin = cluster.map(|cluster| {
            if owns(lifecycle, cluster) {
                CREATED
            } else {
                "PediaClusterExisted"
            }
        });
        let conditions = match (&self.step, origin) {
            (Step::Create(_), _) => vec![("Created", Ok(CREATED))],
            (Step::Delete, _) => vec![("Created", Err(deletion_condition_met()))],
            (Step::Wait(problem) | Step::Stop(problem), None) => vec![("Created", Err(problem.clone()))],
            (Step::Wait(problem) | Step::Stop(problem), Some(origin)) => {
                vec![("Created", Ok(origin)), ("Updating", Err(problem.clone()))]
            }
            (Step::Update(_), Some(origin)) => {
                let updating = self.warning.clone().map_or(Ok("PediaClusterUpdated"), Err);
                vec![("Created", Ok(origin)), ("Updating", updating)]
            }
            (Step::Update(_), None) | (Step::NeedsToken(..), _) => return None,
        };
        let mut status = json!({"references": self.references});
        if let (Step::Create(_) | Step::Update(_), Some(rendered)) = (&self.step, &self.rendered) {
            status["renderedFields"] = json!(rendered);
        }
        status_patch(&LIFECYCLES, lifecycle, conditions, status, now)
    }
}
