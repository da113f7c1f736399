use std::sync::Arc;

use codec::yaml::parse_one;

use super::*;
use crate::request::Output;
use crate::{Built, Fingerprint, Id, Inputs, Request};

/// A repository, as texts by their paths. A build yields its own arguments.
pub(in crate::argocd) struct Files<'a>(pub(in crate::argocd) &'a Value);

impl Inputs for Files<'_> {
    fn built(&self, _: Fingerprint, request: &Arc<Request>) -> Option<Result<Arc<Built>, crate::Findings>> {
        let under = |directory: &str| {
            Vec::from_iter(
                entries(self.0)
                    .filter_map(|it| std::path::Path::new(it.0).strip_prefix(directory).ok()?.to_str()),
            )
        };
        let result: Value = match &request.output {
            Output::Names { is_recursive } => under(&request.path)
                .into_iter()
                .filter(|it| *is_recursive || !it.contains('/'))
                .collect(),
            Output::Texts(paths) => paths
                .iter()
                .map(|it| under(it).first().map(|_| text(&self.0[it])))
                .collect(),
            Output::Manifests(names) => json!(names),
            Output::Kustomized(edited) => json!(edited.as_deref()),
            Output::Rendered(it) => json!([it.namespace, it.name, *it.values, it.integers]),
            Output::Kustomization { .. } | Output::Chart { .. } => return None,
        };
        Some(Ok(Arc::new(Built {
            objects: vec![result.into()],
            ..Built::default()
        })))
    }

    fn copy(&self, _: &str, _: &Id) -> Option<Object> {
        None
    }
}

/// An expected string is a part of the error.
pub(in crate::argocd) fn check(case: &Value, found: Result<Value, Stop>, expected: &Value) {
    match (found.map_err(|it| it.findings().to_string()), expected.as_str()) {
        (Err(found), Some(part)) => assert!(found.contains(part), "{case}: {found}"),
        (found, _) => assert_eq!(found.as_ref(), Ok(expected), "{case}"),
    }
}

/// Returns the annotation `v` of each Application.
fn run(spec: &Value, files: &Value) -> Result<Value, Stop> {
    let clusters = [
        ("home", "dev", "https://kubernetes.default.svc"),
        ("two", "prod", "https://two.invalid"),
    ]
    .map(|(name, env, server)| {
        let annotations = json!({fleet_api::argocd::SERVER: server, "own": "x"});
        Cluster::new(
            &json!({"metadata": {"name": name, "labels": {"env": env}, "annotations": annotations}}),
            Err(String::new()),
        )
    });
    let all = generate(
        &json!({"spec": spec}),
        &clusters,
        &Scope::new(&Value::Null, "", &Files(files), &|_, _| None),
    )?;
    Ok(all
        .iter()
        .flatten()
        .map(|it| (meta::name(it), meta::annotation(it, "v")))
        .collect())
}

#[test]
fn generators_and_templates_match_argo_cd() {
    let table = parse_one(include_str!("cases.yaml")).unwrap();
    for case in table["cases"].as_array().unwrap() {
        let spec = json!({
            "goTemplate": case[0] != "plain", "goTemplateOptions": (case[0] == "strict").then_some(["missingkey=error"]),
            "generators": [case[1]], "template": {"metadata": {"name": case[2], "annotations": {"v": case[3]}}},
        });
        check(case, run(&spec, &table["files"]), &case[4]);
    }
}

#[test]
fn a_parameter_cannot_add_or_replace_a_field() {
    for (yaml, value, is_refused) in [
        ("a: {{.x}}", "1\nb: 2", true),
        ("b: 1\na: {{.x}}", "1\nb: 2", true),
        ("a: '{{.x}}'", "1'\nb: '2", true),
        ("{a: {{.x}} }", "1, b: 2", true),
        ("a: {{toJson .x}}", "1\"\nb: \"2", false),
        ("a: {{.x}}", "it's", false),
    ] {
        for mut spec in [
            json!({"templatePatch": yaml}),
            json!({"template": {"spec": {"source": {"helm": {"values": yaml}}}}}),
            json!({"template": {"spec": {"sources": [{"kustomize": {"patches": [{"patch": yaml}]}}]}}}),
        ] {
            merge_patch(
                &mut spec,
                &json!({"goTemplate": true, "generators": [{"list": {"elements": [{"x": value}]}}], "template": {"metadata": {"name": "a"}}}),
            );
            check(
                &spec,
                run(&spec, &Value::Null),
                &if is_refused {
                    json!("would add fields")
                } else {
                    json!({"a": null})
                },
            );
        }
    }
}

#[test]
fn what_a_member_writes_is_refused() {
    for name in [
        "{{metadata.annotations.own}}",
        "{{index .metadata.annotations \"own\"}}",
    ] {
        let spec = json!({"generators": [{"clusters": {}}], "template": {"metadata": {"name": name}}});
        check(
            &spec,
            run(&spec, &Value::Null),
            &json!("may write its annotation own"),
        );
    }
}

#[test]
fn a_matrix_has_a_limit() {
    for (side, expected) in [(101, json!({})), (224, json!("more than 50000 results"))] {
        let list = json!({"list": {"elements": vec![json!({}); side]}});
        let spec = json!({"generators": [{"matrix": {"generators": [list, list]}, "selector": {"matchLabels": {"a": "b"}}}]});
        check(&json!(side), run(&spec, &Value::Null), &expected);
    }
}
