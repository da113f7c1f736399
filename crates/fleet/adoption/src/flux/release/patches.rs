//! Translates what changes the output of a chart.

use fleet_api::apps::ChartPatch;
use machinery::json::{entries, items};
use serde::Deserialize as _;
use serde_json::{Value, json};

/// Gives the HelmChart the patches of `postRenderers` and `commonMetadata`. Returns a warning, if any.
pub(super) fn add(spec: &Value, chart: &mut Value) -> Option<&'static str> {
    let mut all = Vec::new();
    for (index, renderer) in items(&spec["postRenderers"]).enumerate() {
        let name =
            |field: &str, position| format!("spec.postRenderers[{index}].kustomize.{field}[{position}]");
        // kustomize fails only for a patch without a target that matches nothing.
        all.extend(items(&renderer["kustomize"]["patches"]).enumerate().map(|(position, it)| {
            json!({"name": name("patches", position), "target": it["target"], "patch": it["patch"], "optional": it["target"].is_object()})
        }));
        all.extend(
            items(&renderer["kustomize"]["images"]).enumerate().map(
                |(position, it)| json!({"name": name("images", position), "image": it, "optional": true}),
            ),
        );
    }
    let metadata = Value::from_iter(
        entries(&spec["commonMetadata"])
            .filter(|it| entries(it.1).next().is_some())
            .map(|it| (it.0, it.1.clone())),
    );
    if metadata != json!({}) {
        all.push(json!({"name": "spec.commonMetadata", "target": {}, "patch": json!({"metadata": metadata}).to_string(), "optional": true}));
    }
    // The type leaves out the fields that are null.
    let all = Vec::from_iter(all.iter().flat_map(ChartPatch::deserialize));
    all.first()?;
    chart["spec"]["patches"] = json!(all);
    ["combined", "separate"]
        .iter()
        .any(|it| spec["postRenderStrategy"] == *it)
        .then_some("spec.postRenderStrategy: hooks are not patched")
}
