//! Renders one pool's workload from the template, the pool's tweaks, and the labels that identify its YurtAppSet and
//! pool.

use builtin_kinds::{at_mut, items_mut, set_field};
use edge_api::app_set::{ObjectTemplate, PoolTarget, Tweaks, WorkloadTemplate};
use edge_api::builtin::{DEPLOYMENTS, STATEFUL_SETS};
use edge_api::keys::{APP_SET_LABEL, NODE_POOL_LABEL, POOL_NAME_LABEL, REF_NODE_POOL_ANNOTATION};
use machinery::meta::{self, ensure_map};
use machinery::selector::LabelSelector;
use machinery::{ApiResource, Cause};
use serde_json::{Value, json};

use crate::template;

const POOL_PLACEHOLDER: &str = "{{nodepool-name}}";

/// A set's workload template.
#[derive(Debug, Clone)]
pub(super) struct Template {
    pub(super) resource: ApiResource,
    /// The template's field in `workloadTemplate`.
    pub(super) field: &'static str,
    object: Value,
}

impl Template {
    /// Returns the template, or `None` unless exactly one is set.
    pub(super) fn of(templates: &WorkloadTemplate) -> Option<Self> {
        let (resource, field, ObjectTemplate { metadata, spec }) =
            match (&templates.deployment_template, &templates.stateful_set_template) {
                (Some(template), None) => (DEPLOYMENTS, "deploymentTemplate", template),
                (None, Some(template)) => (STATEFUL_SETS, "statefulSetTemplate", template),
                (None, None) | (Some(_), Some(_)) => return None,
            };
        let mut object =
            json!({"apiVersion": "apps/v1", "kind": resource.kind, "metadata": {}, "spec": spec});
        for field in ["labels", "annotations"] {
            set_field(&mut object["metadata"], field, metadata[field].clone());
        }
        Some(Self {
            resource,
            field,
            object,
        })
    }

    /// The template as a workload, before it is rendered for a pool.
    pub(super) fn object(&self) -> &Value {
        &self.object
    }

    /// Renders a pool's normalized workload, without its name, owner and revision. Each item of `tweaks` has its index
    /// in the spec.
    ///
    /// The field path in an error is relative to the workload. For a patch that fails to apply, it is relative to the
    /// set instead.
    pub(super) fn render(
        &self,
        set: &str,
        pool: &str,
        tweaks: &[(usize, &Tweaks)],
    ) -> Result<Value, Vec<Cause>> {
        let mut workload = self.object.clone();
        // Validate first, because `bind_to_pool` would overwrite, and so hide, a value of the wrong type.
        template::normalize(&mut workload.clone()).map_err(|cause| vec![cause])?;
        if self.resource == STATEFUL_SETS {
            // Copy the template's labels as OpenYurt does, because its users' selectors may depend on them.
            let labels = meta::labels(&self.object).cloned().unwrap_or_default();
            meta::ensure_labels(ensure_object_at(&mut workload, &["spec", "template"])).extend(labels);
        }
        bind_to_pool(&mut workload, set, pool);
        for (_, tweaks) in tweaks {
            set_replicas_and_images(&mut workload, tweaks);
        }
        for (index, tweaks) in tweaks {
            for (patch_index, patch) in tweaks.patches.iter().enumerate() {
                let value = with_pool_name(&patch.value, pool);
                let operations = json!([{"op": patch.operation, "path": patch.path, "value": value}]);
                let defaulted = || template::with_defaults(&self.resource, workload.clone());
                workload = builtin_kinds::json_patch_with_defaults(&workload, &operations, defaulted)
                    .map_err(|error| {
                        let field = format!(
                            "spec.workload.workloadTweaks[{index}].tweaks.patches[{patch_index}].path"
                        );
                        vec![Cause::invalid(&field, &json!(patch.path), &error.to_string())]
                    })?;
            }
        }
        // A patch changes labels, annotations and the spec, and cannot move the workload out of its pool.
        let metadata = &workload["metadata"];
        let mut workload = json!({
            "apiVersion": "apps/v1", "kind": self.resource.kind, "spec": workload["spec"],
            "metadata": {"labels": metadata["labels"], "annotations": metadata["annotations"]},
        });
        template::normalize(&mut workload).map_err(|cause| vec![cause])?;
        bind_to_pool(&mut workload, set, pool);
        set_field(&mut workload, "status", Value::Null);
        let problems = template::validation_errors(&self.resource, &workload);
        if problems.is_empty() {
            Ok(workload)
        } else {
            Err(problems)
        }
    }
}

/// Returns the JSON object at a path, creating any missing objects on the way.
pub(super) fn ensure_object_at<'a>(value: &'a mut Value, path: &[&str]) -> &'a mut Value {
    path.iter().fold(value, |value, field| {
        ensure_map(value, field);
        &mut value[*field]
    })
}

fn bind_to_pool(workload: &mut Value, set: &str, pool: &str) {
    meta::set_label(workload, APP_SET_LABEL, set);
    meta::set_label(workload, POOL_NAME_LABEL, pool);
    meta::set_annotation(workload, REF_NODE_POOL_ANNOTATION, pool);
    ensure_object_at(workload, &["spec", "selector", "matchLabels"])[POOL_NAME_LABEL] = json!(pool);
    let pod_template = ensure_object_at(workload, &["spec", "template"]);
    meta::set_label(pod_template, POOL_NAME_LABEL, pool);
    ensure_object_at(pod_template, &["spec", "nodeSelector"])[NODE_POOL_LABEL] = json!(pool);
}

fn set_replicas_and_images(workload: &mut Value, tweaks: &Tweaks) {
    if let (Some(replicas), Some(spec)) = (tweaks.replicas, at_mut(workload, &["spec"])) {
        set_field(spec, "replicas", replicas);
    }
    for list in ["containers", "initContainers"] {
        for container in items_mut(workload, &["spec", "template", "spec", list]) {
            let image = tweaks
                .container_images
                .iter()
                .rfind(|it| container["name"] == it.name);
            if let Some(image) = image {
                set_field(container, "image", image.target_image.as_str());
            }
        }
    }
}

fn with_pool_name(value: &Value, pool: &str) -> Value {
    match value {
        Value::String(text) => json!(text.replace(POOL_PLACEHOLDER, pool)),
        Value::Array(items) => items.iter().map(|item| with_pool_name(item, pool)).collect(),
        Value::Object(entries) => entries
            .iter()
            .map(|(key, value)| (key.replace(POOL_PLACEHOLDER, pool), with_pool_name(value, pool)))
            .collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

/// A [`PoolTarget`] whose selector is parsed.
#[derive(Debug, Clone)]
pub(super) struct PoolMatcher {
    pub(super) names: Vec<String>,
    selector: LabelSelector,
}

impl PoolMatcher {
    /// `parent` is the path of the target in the set.
    pub(super) fn new(target: &PoolTarget, parent: &str) -> Result<Self, Cause> {
        let selector = LabelSelector::from_value(&target.nodepool_selector).map_err(|error| {
            let field = format!("{parent}.nodepoolSelector");
            Cause::invalid(&field, &target.nodepool_selector, &error.to_string())
        })?;
        Ok(Self {
            names: target.pools.clone(),
            selector,
        })
    }

    pub(super) fn matches(&self, pool: &Value) -> bool {
        let name = meta::name(pool);
        self.names.iter().any(|it| it == name) || self.selector.matches_labels(&pool["metadata"]["labels"])
    }
}
