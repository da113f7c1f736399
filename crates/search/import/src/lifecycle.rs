//! What a PediaClusterLifecycle does with its PediaCluster. Pure.

use std::sync::Arc;

use jiff::Timestamp;
use kubeio::ObjectKey;
use kubeio::controller::Action;
use machinery::meta::{self, OwnerReference};
use machinery::names;
use machinery::patch::merge_diff;
use search_api::{ClusterRules, LIFECYCLES, LifecycleSpec, ObjectRef, PEDIA_CLUSTERS};
use serde_json::{Value, json};

use crate::account::{self, Token};
use crate::decode::{cluster_patch, dropped_fields, merged};
use crate::policy::qualified;
use crate::problem::{Problem, status_patch};
use crate::render::{Scope, is_true, render, why_not_true};

/// The fields of a PediaCluster's spec that hold credentials. With `apiserver`, they are what an update changes by default.
pub(crate) const CREDENTIALS: [&str; 5] = ["kubeconfig", "caData", "tokenData", "certData", "keyData"];

const WAITING: &str = "WaitCreationCondition";
const REFERENCE_NOT_FOUND: &str = "ReferenceResourceNotFound";
const FAILED_DECODE: &str = "FailedResolveAndDecodePediaCluster";

/// What one planning pass may look at.
pub(crate) struct Snapshot<'a> {
    pub(crate) lifecycle: &'a Value,
    pub(crate) spec: &'a LifecycleSpec,
    /// The PediaCluster of the same name.
    pub(crate) cluster: Option<&'a Value>,
    /// Looks up the source or a reference.
    pub(crate) find: &'a dyn Fn(&ObjectRef) -> Option<Arc<Value>>,
    /// Looks up a ClusterSyncResources.
    pub(crate) shared_resources: &'a dyn Fn(&str) -> Option<Arc<Value>>,
    /// The answer to [`Step::NeedsToken`].
    pub(crate) token: Option<&'a Token>,
    pub(crate) config: crate::Config,
    pub(crate) now: Timestamp,
}

/// What happens to the PediaCluster. It has no `Debug`, as it holds credentials.
pub(crate) enum Step {
    Create(Value),
    /// A merge patch, empty if it is current.
    Update(Value),
    Delete,
    /// Get a token from the member, then plan again with it.
    NeedsToken(Box<account::Request>),
    /// It is left alone until a condition or a reference changes.
    Wait(Problem),
    /// It is left alone because something failed.
    Stop(Problem),
}

pub(crate) struct LifecyclePlan {
    pub(crate) step: Step,
    /// Those that are resolved, and the first that is missing.
    pub(crate) references: Vec<ObjectRef>,
    /// A failure of `deletionCondition`. It does not hold up the step.
    pub(crate) warning: Option<Problem>,
}

pub(crate) fn plan(snapshot: &Snapshot<'_>) -> LifecyclePlan {
    let (mut references, mut warning) = (Vec::new(), None);
    let step = resolve(snapshot, &mut references).and_then(|scope| {
        let rules = &snapshot.spec.rules;
        let deletion = render("deletionCondition", &rules.deletion_condition, &scope);
        warning = deletion.clone().err().map(Problem::of("FailedDeletionCondition"));
        match (snapshot.cluster, deletion.is_ok_and(|it| is_true(&it))) {
            (Some(cluster), _) if meta::is_deleting(cluster) => Ok(Step::Wait(Problem::new(
                WAITING,
                "the PediaCluster is being deleted",
            ))),
            (Some(cluster), true) if rules.delete_unowned || owns(snapshot.lifecycle, cluster) => {
                Ok(Step::Delete)
            }
            (Some(cluster), _) => update(snapshot, cluster, &scope),
            (None, true) => Ok(Step::Wait(deletion_condition_met())),
            (None, false) => create(snapshot, &scope),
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

/// Such as `secrets default/a`.
pub(crate) fn title(object: &ObjectRef) -> String {
    let key = ObjectKey::new(&object.namespace, &object.name);
    format!("{} {key}", qualified(&object.group, &object.resource))
}

/// Finds the source and the references.
fn resolve(snapshot: &Snapshot<'_>, resolved: &mut Vec<ObjectRef>) -> Result<Scope, Problem> {
    let find = |object: &ObjectRef, reason| {
        (snapshot.find)(object).ok_or_else(|| Problem::new(reason, format!("{} is not found", title(object))))
    };
    let source = find(&snapshot.spec.source, "SourceResourceNotFound")?;
    let mut scope = Scope::new(&source, snapshot.now);
    for (index, reference) in snapshot.spec.references.iter().enumerate() {
        let (target, failed) = (&reference.target, Problem::of("FailedReferenceResourceParse"));
        let part = |field: &str, text: &str| {
            let path = format!("references[{index}].{field}");
            let name = render(&path, text, &scope)?.trim().to_owned();
            if name.is_empty() && field == "nameTemplate" {
                return Err(format!("spec.{path}: the resource name is empty"));
            }
            let is_odd = name.len() > 253 || name.contains(char::is_whitespace);
            if is_odd || names::is_path_segment_name(&name).is_err() {
                return Err(format!("spec.{path} renders text that is not a name"));
            }
            Ok(name)
        };
        let object = ObjectRef {
            group: target.group.clone(),
            version: reference.version.clone(),
            resource: target.resource.clone(),
            namespace: part("namespaceTemplate", &target.namespace_template).map_err(&failed)?,
            name: part("nameTemplate", &target.name_template).map_err(&failed)?,
        };
        resolved.push(object.clone());
        scope.add_reference(&target.key, &*find(&object, REFERENCE_NOT_FOUND)?);
    }
    Ok(scope)
}

/// The fields that `template` renders and a PediaCluster does not have. They are dropped, as in Clusterpedia.
pub(crate) fn ignored_fields(snapshot: &Snapshot<'_>) -> Vec<String> {
    let scope = resolve(snapshot, &mut Vec::new()).ok();
    let text = scope.and_then(|scope| render("template", &snapshot.spec.rules.template, &scope).ok());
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

fn connection_fields() -> impl Iterator<Item = &'static str> {
    CREDENTIALS.into_iter().chain(["apiserver"])
}

fn create(snapshot: &Snapshot<'_>, scope: &Scope) -> Result<Step, Problem> {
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
    let cluster = merged(&empty, &render_template(rules, scope)?);
    // Otherwise it would be created only to be patched at once.
    let updation = render_patch("updationTemplate", &rules.updation_template, scope)?;
    with_account(snapshot, scope, merged(&cluster, &updation), Step::Create)
}

fn update(snapshot: &Snapshot<'_>, cluster: &Value, scope: &Scope) -> Result<Step, Problem> {
    let rules = &snapshot.spec.rules;
    let patch = if !rules.updation_template.is_empty() {
        render_patch("updationTemplate", &rules.updation_template, scope)?
    } else if rules.update_with_template {
        render_template(rules, scope)?
    } else {
        let template = render_template(rules, scope)?;
        let fields = connection_fields().map(|field| (field, template["spec"][field].clone()));
        json!({"spec": fields.collect::<Value>()})
    };
    with_account(snapshot, scope, merged(cluster, &patch), |mut wanted| {
        // The API server does not store empty maps.
        meta::ensure_metadata(&mut wanted).retain(|_, value| *value != json!({}));
        Step::Update(merge_diff(cluster, &wanted))
    })
}

/// With an `adminKubeConfig`, replaces the endpoint and the credentials of `wanted` by those of the read-only account.
fn with_account(
    snapshot: &Snapshot<'_>,
    scope: &Scope,
    mut wanted: Value,
    step: impl FnOnce(Value) -> Step,
) -> Result<Step, Problem> {
    let template = &snapshot.spec.rules.admin_kube_config;
    if template.is_empty() {
        return Ok(step(wanted));
    }
    let shared = wanted["spec"]["syncResourcesRefName"]
        .as_str()
        .and_then(snapshot.shared_resources);
    let request = render("adminKubeConfig", template, scope)
        .and_then(|text| account::Request::new(&text, &wanted, shared.as_deref(), snapshot.config))
        .map_err(Problem::of("InvalidAdminKubeConfig"))?;
    let credential = match snapshot.token {
        Some(token) => Some(request.credential(token)),
        None => snapshot
            .cluster
            .and_then(|cluster| request.current_credential(cluster, snapshot.now)),
    };
    let Some(credential) = credential else {
        return Ok(Step::NeedsToken(Box::new(request)));
    };
    meta::ensure_map(&mut wanted, "spec").retain(|name, _| !connection_fields().any(|field| name == field));
    Ok(step(merged(&wanted, &credential)))
}

impl LifecyclePlan {
    pub(crate) fn stopped(problem: Problem) -> Self {
        Self {
            step: Step::Stop(problem),
            references: Vec::new(),
            warning: None,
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
            Step::Update(_) | Step::NeedsToken(_) | Step::Wait(_) | Step::Stop(_) => None,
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
        let origin = cluster.map(|it| {
            if owns(lifecycle, it) {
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
            (Step::Update(_), None) | (Step::NeedsToken(_), _) => return None,
        };
        status_patch(
            &LIFECYCLES,
            lifecycle,
            conditions,
            json!({"references": self.references}),
            now,
        )
    }
}
