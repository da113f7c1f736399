//! Plans the desired lifecycles of a ClusterImportPolicy. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_client::controller::{Action, controller_key};
use k8s_client::{Discovery, ObjectKey};
use machinery::meta::{self, OwnerReference};
use machinery::patch::merge_diff;
use machinery::{ApiResource, names};
use search_api::{
    IMPORT_POLICIES, LIFECYCLES, LifecycleReference, LifecycleSpec, ObjectRef, PediaClusterLifecycle,
    PolicySpec,
};
use serde_json::{Value, json};

use crate::problem::Problem;
use crate::render::{self, TemplateData, TemplateField};

/// Misspelled as in Clusterpedia.
const INVALID_POLICY: &str = "InvalaidPolicy";
pub(crate) const FAILED_RECONCILE: &str = "FailedReconcile";

/// Returns the policy's spec if all its templates parse, or else all validation errors.
pub(crate) fn validate(policy: &Value) -> Result<PolicySpec, Vec<Problem>> {
    let spec: PolicySpec = serde_json::from_value(policy["spec"].clone())
        .map_err(|error| vec![Problem::new(INVALID_POLICY, format!("spec: {error}"))])?;
    let mut problems = Vec::new();
    let mut check = |reason, path: &str, text: &str| {
        if let Err(message) = TemplateField::parse(path, text) {
            problems.push(Problem::new(reason, message));
        }
        let required = ["template", "creationCondition"].contains(&path) || path.ends_with("nameTemplate");
        if required && text.trim().is_empty() {
            problems.push(Problem::new(reason, format!("spec.{path} must not be empty")));
        }
    };
    let rules = &spec.rules;
    check("FailedParseLifecycleName", "nameTemplate", &spec.name_template);
    check(
        "FailedParseSourceSelector",
        "source.selectorTemplate",
        &spec.source.selector_template,
    );
    check(INVALID_POLICY, "template", &rules.template);
    check(INVALID_POLICY, "creationCondition", &rules.creation_condition);
    check(INVALID_POLICY, "updationTemplate", &rules.updation_template);
    check(INVALID_POLICY, "deletionCondition", &rules.deletion_condition);
    check(INVALID_POLICY, "adminKubeConfig", &rules.admin_kube_config);
    let targets = || spec.references.iter().map(|it| &it.target).enumerate();
    for (index, target) in targets() {
        check(
            INVALID_POLICY,
            &format!("references[{index}].namespaceTemplate"),
            &target.namespace_template,
        );
        check(
            INVALID_POLICY,
            &format!("references[{index}].nameTemplate"),
            &target.name_template,
        );
    }
    let mut keys = BTreeSet::new();
    for (index, target) in targets() {
        if target.key.is_empty() || !keys.insert(target.key.as_str()) {
            let message = format!(
                "spec.references[{index}].key {:?} must be unique and not empty",
                target.key
            );
            problems.push(Problem::new(INVALID_POLICY, message));
        }
    }
    if rules.update_with_template && !rules.updation_template.is_empty() {
        let message = "spec.updateWithTemplate and spec.updationTemplate must not both be set";
        problems.push(Problem::new(INVALID_POLICY, message));
    }
    if problems.is_empty() {
        Ok(spec)
    } else {
        Err(problems)
    }
}

/// Finds a resource by exact group and plural or singular name, in the first acceptable version that the server lists.
pub(crate) fn find_resource(
    discovery: &Discovery,
    group: &str,
    name: &str,
    versions: &[String],
) -> Option<ApiResource> {
    let mut served = discovery.resources.iter().map(|it| &it.resource);
    let found = served.find(|candidate| {
        candidate.group == group
            && (candidate.plural.eq_ignore_ascii_case(name) || candidate.kind.eq_ignore_ascii_case(name))
            && (versions.is_empty()
                || versions
                    .iter()
                    .any(|version| candidate.version == version.as_str()))
    });
    found.cloned()
}

/// Formats a resource as `RESOURCE.GROUP`, like kubectl.
pub(crate) fn qualified_name(group: &str, resource: &str) -> String {
    if group.is_empty() {
        resource.to_owned()
    } else {
        format!("{resource}.{group}")
    }
}

/// A valid policy and the resources that it reads.
pub(crate) struct Policy<'a> {
    pub(crate) object: &'a Value,
    pub(crate) spec: &'a PolicySpec,
    pub(crate) source: &'a ApiResource,
    /// One for each of `spec.references`.
    pub(crate) references: &'a [ApiResource],
}

/// The result of evaluating a policy for one source object.
#[derive(Debug, PartialEq)]
pub(crate) enum SourceOutcome {
    /// The selector skips the source, for this reason.
    Skipped(String),
    /// The source gets the lifecycle of this name.
    Selected(String),
    /// Evaluation failed. An existing lifecycle is left unchanged.
    Failed(Problem),
}

#[derive(Debug, Default)]
pub(crate) struct PolicyPlan {
    /// The result for each source object, oldest first.
    pub(crate) outcomes: Vec<(ObjectKey, SourceOutcome)>,
    /// The writes, as one ordered list per source object. The order ensures that a lifecycle is deleted only after its
    /// replacement exists. The lists do not depend on each other.
    pub(crate) writes: Vec<Vec<Action>>,
}

impl PolicyPlan {
    pub(crate) fn selected(&self) -> usize {
        self.outcomes
            .iter()
            .filter(|(_, it)| matches!(it, SourceOutcome::Selected(_)))
            .count()
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let failed = self.outcomes.iter().filter_map(|(key, outcome)| match outcome {
            SourceOutcome::Failed(problem) => Some(Problem::new(
                problem.reason,
                format!("source {key}: {}", problem.message),
            )),
            SourceOutcome::Skipped(_) | SourceOutcome::Selected(_) => None,
        });
        failed.collect()
    }
}

/// `sources` is every object of the source resource, `lifecycles` every lifecycle of any policy.
pub(crate) fn plan(
    policy: &Policy<'_>,
    sources: &[Arc<Value>],
    lifecycles: &[Arc<Value>],
    now: Timestamp,
) -> PolicyPlan {
    let mut outcomes = policy.select(sources, now);
    let existing: BTreeMap<&str, &Value> = lifecycles.iter().map(|it| (meta::name(it), &**it)).collect();
    let mut owned: BTreeMap<Option<ObjectKey>, Vec<&Value>> = BTreeMap::new();
    for lifecycle in lifecycles
        .iter()
        .filter(|it| policy.is_controller_of(it) && !meta::is_deleting(it))
    {
        owned
            .entry(policy.source_of(lifecycle))
            .or_default()
            .push(lifecycle);
    }
    let owned_by = |key: &ObjectKey| owned.get(&Some(key.clone())).into_iter().flatten().copied();
    // Maps each lifecycle name to the source object that owns it. A source whose evaluation failed keeps the names of
    // its existing lifecycles.
    let mut name_owners: BTreeMap<String, ObjectKey> = BTreeMap::new();
    for (key, _) in outcomes
        .iter()
        .filter(|(_, it)| matches!(it, SourceOutcome::Failed(_)))
    {
        name_owners.extend(owned_by(key).map(|it| (meta::name(it).to_owned(), key.clone())));
    }
    let mut writes: BTreeMap<Option<ObjectKey>, Vec<Action>> = BTreeMap::new();
    for (key, outcome) in &mut outcomes {
        let SourceOutcome::Selected(name) = &*outcome else {
            continue;
        };
        let write = match name_owners.get(name) {
            Some(owner) => Err(format!("the name {name:?} is taken by source {owner}")),
            None => policy.plan_write(name, key, existing.get(name.as_str()).copied()),
        };
        match write {
            Ok(action) => {
                name_owners.insert(name.clone(), key.clone());
                writes.entry(Some(key.clone())).or_default().extend(action);
            }
            Err(message) => {
                for lifecycle in owned_by(key) {
                    name_owners
                        .entry(meta::name(lifecycle).to_owned())
                        .or_insert_with(|| key.clone());
                }
                *outcome = SourceOutcome::Failed(Problem::new(FAILED_RECONCILE, message));
            }
        }
    }
    for (key, lifecycles) in &owned {
        let unwanted = lifecycles
            .iter()
            .filter(|it| !name_owners.contains_key(meta::name(it)));
        writes
            .entry(key.clone())
            .or_default()
            .extend(unwanted.map(|it| Action::delete(&LIFECYCLES, it)));
    }
    let writes = writes
        .into_values()
        .filter(|actions| !actions.is_empty())
        .collect();
    PolicyPlan { outcomes, writes }
}

impl Policy<'_> {
    fn select(&self, sources: &[Arc<Value>], now: Timestamp) -> Vec<(ObjectKey, SourceOutcome)> {
        const SELECTOR: &str = "source.selectorTemplate";
        let selector = TemplateField::parse(SELECTOR, &self.spec.source.selector_template);
        let name = TemplateField::parse("nameTemplate", &self.spec.name_template);
        let evaluate_source = |source: &Value| -> Result<SourceOutcome, String> {
            let template_data = TemplateData::new(source, now);
            if !self.spec.source.selector_template.is_empty() {
                let rendered = selector.as_ref().map_err(String::clone)?.render(&template_data)?;
                if !render::is_true(&rendered) {
                    return Ok(SourceOutcome::Skipped(render::why_not_true(SELECTOR, &rendered)));
                }
            }
            let name = name.as_ref().map_err(String::clone)?.render(&template_data)?;
            Ok(match names::is_dns1123_subdomain(name.trim()) {
                Ok(()) => SourceOutcome::Selected(name.trim().to_owned()),
                Err(error) => {
                    let message = format!("spec.nameTemplate renders an invalid name: {error}");
                    SourceOutcome::Failed(Problem::new("InvalidLifecycleName", message))
                }
            })
        };
        let mut sources: Vec<&Value> = sources.iter().map(|it| &**it).collect();
        sources.sort_by_key(|&it| (meta::creation_timestamp(it), meta::namespace(it), meta::name(it)));
        let failed = |message: String| SourceOutcome::Failed(Problem::new(FAILED_RECONCILE, message));
        sources
            .into_iter()
            .map(|source| {
                (
                    ObjectKey::from_object(source),
                    evaluate_source(source).unwrap_or_else(failed),
                )
            })
            .collect()
    }

    fn is_controller_of(&self, lifecycle: &Value) -> bool {
        controller_key(lifecycle, &IMPORT_POLICIES).is_some_and(|key| key.name == meta::name(self.object))
    }

    /// A lifecycle's source object, if it belongs to the policy's source resource.
    fn source_of(&self, lifecycle: &Value) -> Option<ObjectKey> {
        let source = PediaClusterLifecycle::view(lifecycle).spec().source();
        (source.group() == self.source.group && source.resource() == self.source.plural)
            .then(|| ObjectKey::new(source.namespace(), source.name()))
    }

    fn lifecycle_spec(&self, source: &ObjectKey) -> LifecycleSpec {
        let references = self
            .spec
            .references
            .iter()
            .zip(self.references)
            .map(|(reference, resource)| {
                let mut target = reference.target.clone();
                target.resource = resource.plural.to_string();
                LifecycleReference {
                    target,
                    version: resource.version.to_string(),
                }
            });
        LifecycleSpec {
            source: ObjectRef {
                group: self.source.group.to_string(),
                version: self.source.version.to_string(),
                resource: self.source.plural.to_string(),
                namespace: source.namespace.clone(),
                name: source.name.clone(),
            },
            references: references.collect(),
            rules: self.spec.rules.clone(),
        }
    }

    /// Plans the creation, update or adoption of a lifecycle. Fails if another controller owns it.
    fn plan_write(
        &self,
        name: &str,
        source: &ObjectKey,
        existing: Option<&Value>,
    ) -> Result<Option<Action>, String> {
        let (spec, owner) = (
            json!(self.lifecycle_spec(source)),
            OwnerReference::controller_of(self.object),
        );
        let Some(existing) = existing else {
            let object = json!({
                "apiVersion": LIFECYCLES.api_version(), "kind": LIFECYCLES.kind,
                "metadata": {"name": name, "ownerReferences": [owner.to_value()]}, "spec": spec,
            });
            return Ok(Some(Action::Create {
                resource: LIFECYCLES,
                object,
            }));
        };
        let controller = meta::controller(existing);
        if let Some(other) = controller.as_ref().filter(|_| !self.is_controller_of(existing)) {
            return Err(format!(
                "lifecycle {name:?} is already owned by {} {:?}",
                other.kind, other.name
            ));
        }
        let is_current = existing["spec"] == spec && controller.is_some_and(|it| it.uid == owner.uid);
        if is_current || meta::is_deleting(existing) {
            return Ok(None);
        }
        let mut owners = meta::owner_references(existing);
        owners.retain(|it| !it.controller && it.uid != owner.uid);
        let owners: Vec<Value> = owners
            .iter()
            .chain([&owner])
            .map(OwnerReference::to_value)
            .collect();
        let patch = json!({
            "metadata": {"resourceVersion": meta::resource_version(existing), "ownerReferences": owners},
            "spec": merge_diff(&existing["spec"], &spec),
        });
        Ok(Some(Action::patch(&LIFECYCLES, existing, patch)))
    }
}
