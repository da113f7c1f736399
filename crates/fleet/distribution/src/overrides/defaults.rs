//! What an object looks like once an API server has defaulted it. Templates are stored without defaults, but overrides
//! may address defaulted fields such as `resources`.

use codec::protobuf::{self, QuantityFormatters, Stage};
use machinery::{builtin, meta};
use serde_json::{Value, json};

/// Returns an object of a built-in kind with its defaults applied. Other objects are returned unchanged.
pub(crate) fn defaulted(object: &Value) -> Value {
    let Some(resource) = builtin::resource_of_kind(&meta::gvk(object)) else {
        return object.clone();
    };
    let as_written = |value: &Value| Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    let quantity_formatters = QuantityFormatters {
        single: as_written,
        in_resource_list: as_written,
    };
    let mut filled = object.clone();
    if protobuf::normalize(&mut filled, quantity_formatters, Stage::Decoded).is_err() {
        return object.clone();
    }
    let rules = builtin_kinds::for_resource(resource.group, resource.plural);
    for fill in [rules.default, rules.create].into_iter().flatten() {
        fill(&mut filled);
    }
    // These come from address allocation and default admission plugins.
    let extra = match (meta::api_version(object), meta::kind(object)) {
        ("v1", "Service") => json!({"ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv4"]}),
        ("v1", "Pod") => json!({"serviceAccountName": "default", "tolerations": []}),
        _ => Value::Null,
    };
    if let Some(spec) = filled.get_mut("spec") {
        builtin_kinds::default_object(spec, extra);
    }
    builtin_kinds::restore_dropped(&mut filled, object);
    filled
}

#[test]
fn a_patch_of_a_default_keeps_the_fields_of_a_newer_kubernetes() {
    let deployment = |resources: &str, tag: u8| {
        let text = format!(
            "{{apiVersion: apps/v1, kind: Deployment, spec: {{template: {{spec: {{future: 1, \
             containers: [{{name: c, {resources} volumeMounts: [{{name: model, mountPath: /{tag}}}, {{name: conf, mountPath: /c}}]}}], \
             volumes: [{{name: conf, configMap: {{name: c}}}}, {{name: model, image: {{reference: 'm:{tag}'}}}}]}}}}}}}}"
        );
        codec::yaml::parse_one(&text).unwrap()
    };
    let (object, pod) = (deployment("", 1), "/spec/template/spec");
    let patch = json!([
        {"op": "add", "path": format!("{pod}/containers/0/resources/limits"), "value": {"cpu": 1}},
        {"op": "replace", "path": format!("{pod}/volumes/1/image/reference"), "value": "m:2"},
        {"op": "test", "path": format!("{pod}/containers/0/volumeMounts/0/name"), "value": "model"},
        {"op": "replace", "path": format!("{pod}/containers/0/volumeMounts/0/mountPath"), "value": "/2"},
    ]);
    let patched = builtin_kinds::json_patch_with_defaults(&object, &patch, || defaulted(&object));
    assert_eq!(patched.unwrap(), deployment("resources: {limits: {cpu: 1}},", 2));
}
