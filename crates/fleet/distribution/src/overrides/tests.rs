//! Tests of applying Localizations and Globalizations to manifests and charts.

use serde_json::json;

use fleet_api::apps::OverrideConfig;

use super::*;

fn item(kind: &str) -> Value {
    json!({"name": "x", "type": kind})
}

fn apply(document: &mut Value, kind: &str, value: &str) -> Result<(), Problem> {
    apply_override(
        document,
        OverrideConfig::view(&item(kind)),
        &codec::yaml::parse_one(value).unwrap(),
    )
    .map(drop)
}

fn feed() -> Feed {
    Feed {
        kind: "ConfigMap".into(),
        api_version: "v1".into(),
        namespace: "a".into(),
        name: "b".into(),
    }
}

fn chart_feed() -> Feed {
    Feed {
        kind: "HelmChart".into(),
        ..feed()
    }
}

/// Returns a Localization with these overrides.
fn policy(name: &str, priority: i64, feed: &Feed, overrides: &[Value]) -> Arc<Value> {
    Arc::new(
        json!({"kind": "Localization", "metadata": {"namespace": "ns", "name": name},
        "spec": {"priority": priority, "feed": feed.to_value(), "overrides": overrides}}),
    )
}

fn override_item(kind: &str, value: &str) -> Value {
    json!({"name": "x", "type": kind, "value": value})
}

fn chart_override(value: &str) -> Value {
    json!({"name": "x", "type": "Helm", "overrideChart": true, "value": value})
}

fn local(policies: &[Arc<Value>]) -> Overrides<'_> {
    Overrides {
        localizations: policies,
        ..Overrides::default()
    }
}

#[test]
fn merges_helm_values() {
    let policies = [policy(
        "p",
        1,
        &chart_feed(),
        &[
            override_item("Helm", " \n"),
            override_item(
                "Helm",
                r#"{"name": "Ishmael", "address": {"street": "234 Spouter Inn Ct."}, "boat": "pequod", "l": [1, 2], "untouched": [1, {"a": 1}]}"#,
            ),
            override_item("Helm", "  \n"),
            override_item(
                "Helm",
                r#"{"address": {"country": "US", "state": "MA"}, "l": [3]}"#,
            ),
            override_item("Helm", "address:\n  planet: earth\nboat: fighter\nname: null\n"),
        ],
    )];
    let (values, _) = chart(
        &local(&policies),
        &chart_feed(),
        &json!({"kind": "HelmChart"}),
        &mut Applied::default(),
    )
    .unwrap();
    assert_eq!(
        serde_json::from_str::<Value>(&values).unwrap(),
        json!({"address": {"street": "234 Spouter Inn Ct.", "country": "US", "state": "MA", "planet": "earth"},
               "boat": "fighter", "l": [3], "untouched": [1, {"a": 1}]})
    );
    let (values, _) = chart(
        &Overrides::default(),
        &chart_feed(),
        &json!({}),
        &mut Applied::default(),
    )
    .unwrap();
    assert_eq!(values, "");
}

#[test]
fn overrides_charts_except_name_and_target_namespace() {
    let object = json!({"kind": "HelmChart", "metadata": {"name": "b", "uid": "u", "managedFields": []},
        "spec": {"chart": "mysql", "targetNamespace": "abc", "repo": "https://a", "version": "1"}, "status": {"phase": "Found"}});
    let policies = [policy(
        "p",
        1,
        &chart_feed(),
        &[
            chart_override(
                "metadata: {labels: {a: b}, annotations: {c: d}}\nspec: {chart: evil, targetNamespace: kube-system}",
            ),
            chart_override(r#"{"spec": {"repo": "https://b", "version": "2"}}"#),
        ],
    )];
    let (values, changed) =
        chart(&local(&policies), &chart_feed(), &object, &mut Applied::default()).unwrap();
    assert_eq!(values, "");
    assert_eq!(
        changed,
        json!({"kind": "HelmChart", "metadata": {"name": "b", "labels": {"a": "b"}, "annotations": {"c": "d"}},
               "spec": {"chart": "mysql", "targetNamespace": "abc", "repo": "https://b", "version": "2"}})
    );
    // These overrides contain no protected field to remove.
    for harmless in ["metadata: {labels: {a: b}}", "{spec: {repo: https://b}}"] {
        let policies = [policy("p", 1, &chart_feed(), &[chart_override(harmless)])];
        assert!(
            chart(&local(&policies), &chart_feed(), &object, &mut Applied::default()).is_ok(),
            "{harmless}"
        );
    }
    for (change, expected) in [
        ("version: 2.0.0", "no field \"version\""),
        ("spec: {wait: true}\n---\nspec: {wiat: true}", "spec.wiat"),
        ("spec: {verison: 2.0.0}", "no field \"spec.verison\""),
        (
            "spec: {targetNamespace: other}",
            "spec.targetNamespace cannot be overridden",
        ),
        ("spec: {chart: mysql, skipCRDs: true}", ""),
    ] {
        let (policies, mut applied) = (
            [policy("p", 1, &chart_feed(), &[chart_override(change)])],
            Applied::default(),
        );
        chart(&local(&policies), &chart_feed(), &object, &mut applied).unwrap();
        let dropped = applied.dropped().concat();
        assert!(
            dropped.contains(expected) && dropped.is_empty() == expected.is_empty(),
            "{change}: {dropped}"
        );
    }
    let policies = [policy("p", 1, &chart_feed(), &[chart_override("replicas=2")])];
    assert!(chart(&local(&policies), &chart_feed(), &object, &mut Applied::default()).is_err());
    // A spec that no HelmRelease could hold is reported as the override's error.
    for broken in ["{spec: 1}", "{spec: {version: 1.2}}", "{spec: {wait: soon}}"] {
        let policies = [policy("p", 1, &chart_feed(), &[chart_override(broken)])];
        let error = chart(&local(&policies), &chart_feed(), &object, &mut Applied::default()).unwrap_err();
        assert!(error.to_string().contains("invalid type"), "{error}");
    }
}

#[test]
fn applies_json_patches_as_a_unit() {
    let original = json!({"spec": {"replicas": 1}});
    let mut document = original.clone();
    let partly_missing = r#"[{"op": "replace", "path": "/spec/replicas", "value": 3}, {"op": "remove", "path": "/spec/none"}]"#;
    assert_eq!(apply(&mut document, "JSONPatch", partly_missing), Ok(()));
    assert_eq!(document, original);
    apply(
        &mut document,
        "JSONPatch",
        "- {op: replace, path: /spec/replicas, value: 3}",
    )
    .unwrap();
    assert_eq!(document, json!({"spec": {"replicas": 3}}));
    for bad in ["{a: b}", "- {op: replac, path: /spec}", "- {op: remove}"] {
        assert!(
            matches!(apply(&mut document, "JSONPatch", bad), Err(Problem::Patch(_))),
            "{bad}"
        );
    }
    let many = Value::Array(vec![
        json!({"op": "test", "path": "", "value": 1});
        OPERATIONS_LIMIT + 1
    ]);
    assert_eq!(json_patch(&mut document, &many), Err(Problem::TooMany(10_001)));
    let mut blank = Value::Null;
    apply(&mut blank, "JSONPatch", partly_missing).unwrap();
    assert_eq!(blank, Value::Null);
}

#[test]
fn applies_merge_patches_and_the_last_one_wins() {
    let manifest_object = json!({"template": {"kind": "ConfigMap", "metadata": {"namespace": "a", "labels": {"x": "1", "y": "2"},
        "uid": "u", "managedFields": [{}]}, "status": {"z": 1}}});
    let json_form = override_item(
        "MergePatch",
        r#"{"metadata": {"labels": {"x": null}, "namespace": "late"}}"#,
    );
    let yaml_form = override_item(
        "MergePatch",
        "metadata:\n  labels:\n    x: null\n  namespace: early\n",
    );
    let policies = [
        policy("b", 2, &feed(), &[json_form]),
        policy("a", 1, &feed(), &[yaml_form]),
    ];
    let changed = manifest(
        &local(&policies),
        &feed(),
        &manifest_object,
        &mut Applied::default(),
    )
    .unwrap();
    assert_eq!(
        changed,
        json!({"kind": "ConfigMap", "metadata": {"namespace": "late", "labels": {"y": "2"}}})
    );
}

#[test]
fn patches_embedded_documents() {
    let document = json!({"data": {"a.json": "{\"x\": 1, \"l\": [1, 2]}", "a/b": "x: 1\n", "l": ["k: v"], "n": 3, "empty": ""}});
    let run = |kind: &str, path: &str, format: &str, value: &str| -> Result<Value, String> {
        let mut document = document.clone();
        let item = json!({"type": kind, "fieldPath": path, "fieldFormat": format});
        apply_override(
            &mut document,
            OverrideConfig::view(&item),
            &codec::yaml::parse_one(value).unwrap(),
        )
        .map_err(|problem| problem.to_string())?;
        Ok(document.pointer(path).unwrap().clone())
    };
    let merged = run("FieldMergePatch", "/data/a.json", "JSON", "x: 2").unwrap();
    assert_eq!(
        merged,
        "{\n    \"l\": [\n        1,\n        2\n    ],\n    \"x\": 2\n}"
    );
    let patched = run(
        "FieldJSONPatch",
        "/data/a~1b",
        "",
        r#"[{"op": "add", "path": "/z", "value": 2}]"#,
    )
    .unwrap();
    assert_eq!(patched, "x: 1\nz: 2\n");
    let patched = run(
        "FieldJSONPatch",
        "/data/a.json",
        "JSON",
        r#"[{"op": "replace", "path": "/l/1", "value": 3}]"#,
    );
    assert_eq!(
        serde_json::from_str::<Value>(patched.unwrap().as_str().unwrap()).unwrap(),
        json!({"x": 1, "l": [1, 3]})
    );
    assert_eq!(
        run("FieldMergePatch", "/data/l/0", "YAML", "k: w").unwrap(),
        "k: w\n"
    );
    assert_eq!(run("FieldMergePatch", "/data/empty", "YAML", "k: w").unwrap(), "");
    for (path, format, problem) in [
        ("data/a", "JSON", "fieldPath \"data/a\" must begin with a slash"),
        (
            "/data/n",
            "JSON",
            "fieldPath \"/data/n\" does not point to a string",
        ),
        (
            "/data/none",
            "JSON",
            "fieldPath \"/data/none\" does not point to a string",
        ),
        (
            "/data/a.json",
            "TOML",
            "unsupported fieldFormat \"TOML\": must be JSON or YAML",
        ),
    ] {
        assert_eq!(run("FieldMergePatch", path, format, "x: 1").unwrap_err(), problem);
    }
    assert!(
        run("FieldMergePatch", "/data/a~1b", "JSON", "x: 1")
            .unwrap_err()
            .starts_with("the text at")
    );
}

#[test]
fn orders_globalizations_before_localizations() {
    let set = |value: &str| override_item("MergePatch", &format!("{{\"v\": \"{value}\", \"{value}\": 1}}"));
    let mut other = Value::clone(&policy("elsewhere", 9, &feed(), &[set("elsewhere")]));
    other["spec"]["clusterAffinity"] = json!({"matchLabels": {"area": "2"}});
    let mut matching = other.clone();
    matching["metadata"]["name"] = json!("here");
    matching["spec"]["clusterAffinity"] = json!({"matchLabels": {"area": "1"}});
    matching["spec"]["overrides"] = json!([set("here")]);
    let globalizations = [
        policy("g", 900, &feed(), &[set("g")]),
        Arc::new(other),
        Arc::new(matching),
    ];
    let localizations = [policy("l", 1, &feed(), &[set("l")])];
    let clusters = [Arc::new(json!({"metadata": {"labels": {"area": "1"}}}))];
    let overrides = Overrides {
        globalizations: &globalizations,
        localizations: &localizations,
        clusters: &clusters,
        ..Overrides::default()
    };
    let mut applied = Applied::default();
    let changed = manifest(&overrides, &feed(), &json!({"template": {}}), &mut applied).unwrap();
    assert_eq!(changed, json!({"v": "l", "l": 1, "g": 1, "here": 1}));
    assert_eq!(
        applied.to_string(),
        "Localization ns/here; Localization ns/g; Localization ns/l",
        "the test helper gives every policy the kind Localization"
    );
}

#[test]
fn reports_overrides_without_effect() {
    let missing = override_item(
        "JSONPatch",
        r#"[{"op": "replace", "path": "/spec/nowhere", "value": 1}]"#,
    );
    let policies = [policy(
        "p",
        1,
        &feed(),
        &[missing, override_item("MergePatch", "a: b")],
    )];
    let mut applied = Applied::default();
    manifest(&local(&policies), &feed(), &json!({"template": {}}), &mut applied).unwrap();
    assert_eq!(applied.to_string(), "Localization ns/p (no effect: x)");
}

#[test]
fn records_dropped_patches_except_no_ops() {
    let template = json!({"template": {"spec": {"a": 1}}});
    for (patch, missing) in [
        (
            "[{op: replace, path: /spec/a, value: 2}, {op: add, path: /spec/b/c, value: 1}]",
            Some("/spec/b/c"),
        ),
        (
            "[{op: remove, path: /spec/a}, {op: remove, path: /spec/b}]",
            Some("/spec/b"),
        ),
        ("[{op: copy, from: /x/y, path: /spec/b}]", Some("/x/y")),
        ("[{op: replace, path: /spec/a, value: 1}]", None),
        ("[{op: remove, path: /spec/b}]", None),
    ] {
        let policies = [policy("p", 1, &feed(), &[override_item("JSONPatch", patch)])];
        let mut applied = Applied::default();
        let object = manifest(&local(&policies), &feed(), &template, &mut applied).unwrap();
        assert_eq!(object, template["template"], "{patch}");
        match (applied.dropped(), missing) {
            ([], None) => {}
            ([dropped], Some(path)) => {
                assert!(
                    dropped.starts_with("Localization ns/p: override \"x\": "),
                    "{dropped}"
                );
                assert!(dropped.contains(path), "{dropped}");
            }
            (dropped, _) => panic!("{patch}: {dropped:?}"),
        }
    }
}

#[test]
fn names_the_policy_that_fails() {
    let policies = [policy("p", 1, &feed(), &[override_item("MergePatch", "a: [")])];
    let error = manifest(
        &local(&policies),
        &feed(),
        &json!({"template": {}}),
        &mut Applied::default(),
    )
    .unwrap_err()
    .to_string();
    assert!(
        error.starts_with("Localization ns/p: override \"x\": value is not valid YAML: "),
        "{error}"
    );
    let policies = [policy("p", 1, &feed(), &[override_item("Magic", "a: b")])];
    let error = manifest(
        &local(&policies),
        &feed(),
        &json!({"template": {}}),
        &mut Applied::default(),
    )
    .unwrap_err()
    .to_string();
    assert_eq!(
        error,
        "Localization ns/p: override \"x\": unsupported type \"Magic\""
    );
}

#[test]
fn patches_defaulted_fields_without_adding_defaults() {
    let yaml = |text: &str| codec::yaml::parse_one(text).unwrap();
    let web = |spec: &str, container: &str| {
        yaml(&format!(
            "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: w, annotations: {{}}}},
              spec: {{{spec} template: {{spec: {{containers: [{{{container} name: c, image: i}}]}}}}}}}}"
        ))
    };
    for (patch, spec, container) in [
        (
            "{op: add, path: C/resources/limits, value: {cpu: 1}}",
            "",
            "resources: {limits: {cpu: 1}},",
        ),
        (
            "{op: replace, path: C/imagePullPolicy, value: Always}",
            "",
            "imagePullPolicy: Always,",
        ),
        (
            "{op: test, path: /spec/replicas, value: 1}, {op: add, path: C/tty, value: true}",
            "",
            "tty: true,",
        ),
        (
            "{op: remove, path: /spec/strategy/rollingUpdate}, {op: replace, path: /spec/strategy/type, value: Recreate}",
            "strategy: {type: Recreate},",
            "",
        ),
        (
            "{op: replace, path: /spec/strategy/rollingUpdate/maxSurge, value: 0}",
            "strategy: {rollingUpdate: {maxSurge: 0}},",
            "",
        ),
        (
            "{op: copy, from: /spec/replicas, path: /spec/minReadySeconds}",
            "minReadySeconds: 1,",
            "",
        ),
        (
            "{op: add, path: /metadata/annotations/a, value: b}, {op: remove, path: /metadata/annotations/a}, {op: replace, path: /spec/replicas, value: 2}",
            "replicas: 2,",
            "",
        ),
        // No default creates `limits`, so the patch is dropped as a whole.
        (
            "{op: replace, path: /spec/replicas, value: 2}, {op: add, path: C/resources/limits/cpu, value: 1}",
            "",
            "",
        ),
    ] {
        let mut document = web("", "");
        let patch = format!("[{}]", patch.replace("C/", "/spec/template/spec/containers/0/"));
        apply(&mut document, "JSONPatch", &patch).unwrap();
        assert_eq!(document, web(spec, container), "{patch}");
    }
}

#[test]
fn absent_replicas_are_divided_as_one() {
    let web = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "w"}, "spec": {}});
    let (feed, template) = (Feed::from_object(&web), Arc::new(json!({"template": web})));
    let subscription = json!({"spec": {"schedulingStrategy": "Dividing", "feeds": [feed.to_value()]},
        "status": {"bindingClusters": ["a/a", "b/b"], "replicas": {feed.key(): [1, 0]}}});
    let plan = crate::dividing::inventory::plan(&crate::dividing::inventory::View {
        subscription: &subscription,
        inventory: None,
        template: &|_| Some(Arc::clone(&template)),
        custom_kinds: &Default::default(),
    });
    let crate::Action::Create {
        object: inventory, ..
    } = &plan.actions[0]
    else {
        panic!("no FeedInventory: {plan:?}");
    };
    assert_eq!(inventory["spec"]["feeds"][0]["desiredReplicas"], 1);
    for (namespace, replicas) in [("a", 1), ("b", 0)] {
        let division = division::for_cluster(Some(&subscription), Some(inventory), namespace);
        let overrides = Overrides {
            division: Some(&division),
            ..Overrides::default()
        };
        let object = manifest(&overrides, &feed, &template, &mut Applied::default()).unwrap();
        assert_eq!(object["spec"]["replicas"], replicas);
    }
}
