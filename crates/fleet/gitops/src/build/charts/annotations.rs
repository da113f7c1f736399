//! Gives a chart's objects what they would have had as a release: their HelmChart's marks, and their passwords. Pure.

use fleet_api::annotations::{HELM_RESOURCE_POLICY, IGNORE_FIELDS, KEEP};
use fleet_api::feed::Feed;
use fleet_api::run::{Marks, RUN, STEP, When};
use fleet_api::{retention, secret};
use machinery::json::{entries, text};
use machinery::meta;
use serde_json::Value;

/// Copies a HelmChart's step and its marks against deletion to those of its objects that have none.
pub(super) fn inherit(chart: &Value, objects: &mut [Value]) -> Result<(), String> {
    if Marks::parse(chart)?.when.is_some() {
        return Err(format!(
            "annotation {RUN} is not supported with chartMode: objects; use {STEP}"
        ));
    }
    for object in objects {
        let when = When::of(object);
        for (key, applies) in [
            (KEEP, when.is_none()),
            (HELM_RESOURCE_POLICY, when.is_none()),
            (retention::PERIOD, true),
            (STEP, when != Some(When::Failure)),
        ] {
            if let Some(value) =
                meta::annotation(chart, key).filter(|_| applies && meta::annotation(object, key).is_none())
            {
                meta::set_annotation(object, key, value);
            }
        }
    }
    Ok(())
}

fn has_certificate(object: &Value) -> bool {
    let decoded = entries(&object["data"]).filter_map(|it| String::from_utf8(secret::decode(it.1)?).ok());
    decoded
        .chain(entries(&object["stringData"]).map(|it| text(it.1).to_owned()))
        .any(|it| it.starts_with("-----BEGIN CERTIFICATE"))
}

/// Leaves a Secret's generated `fields` to the clusters that have them, as the chart's `lookup` would. A certificate is replaced
/// instead, together with the CA bundles that trust it. Returns the warning.
pub(super) fn protect_generated(object: &mut Value, fields: &[String]) -> Option<String> {
    let own = meta::annotation(object, IGNORE_FIELDS)
        .unwrap_or_default()
        .to_owned();
    // A generated annotation only restarts pods.
    let content = fields
        .iter()
        .filter(|it| !it.contains("/metadata/") && own.split(',').all(|listed| listed.trim() != *it));
    let pointers = Vec::from_iter(content.map(String::as_str)).join(",");
    if pointers.is_empty() {
        return None;
    }
    let effect = if meta::kind(object) == "Secret" && !has_certificate(object) {
        meta::set_annotation(
            object,
            IGNORE_FIELDS,
            format!("{pointers},{own}").trim_end_matches(','),
        );
        "A cluster keeps the value that it has, so no commit changes it"
    } else {
        "It replaces what a cluster has, and changes with the chart or its values"
    };
    Some(format!(
        "{}: {pointers} is generated on the hub. {effect}; set it in the values instead",
        Feed::from_object(object)
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn objects_get_the_marks_of_their_chart() {
        let job = |annotations: Value| json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"annotations": annotations}});
        let mut objects = [json!({}), json!({STEP: "5"}), json!({RUN: "failure"})].map(job);
        inherit(&job(json!({KEEP: "true", STEP: "2"})), &mut objects).unwrap();
        assert_eq!(
            objects,
            [
                json!({KEEP: "true", STEP: "2"}),
                json!({KEEP: "true", STEP: "5"}),
                json!({RUN: "failure"})
            ]
            .map(job)
        );
        assert!(inherit(&job(json!({RUN: "before"})), &mut objects).is_err());
    }

    #[test]
    fn only_a_generated_password_is_left_to_its_cluster() {
        for (kind, value, ignored) in [
            ("Secret", "x", Some("/stringData/key")),
            ("Secret", "-----BEGIN CERTIFICATE-----", None),
            ("ConfigMap", "x", None),
        ] {
            let mut object = json!({"kind": kind, "stringData": {"key": value}});
            assert!(protect_generated(&mut object, &["/stringData/key".to_owned()]).is_some());
            assert_eq!(meta::annotation(&object, IGNORE_FIELDS), ignored);
        }
    }
}
