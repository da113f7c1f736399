//! Tests of offline policy evaluation.

use import::{Config, ExplainOptions, Explanation};
use serde_json::{Value, json};

use crate::fixture::{TEMPLATE, base64, policy, secret};

fn explain(changes: Value, data: Value, references: &[Value], options: ExplainOptions) -> Explanation {
    import::explain(&policy("p", changes), &[secret("a", data)], references, options)
}

fn assert_explanation(changes: Value, valid: bool, expected: &str) {
    let explained = explain(
        changes,
        json!({"token": "hunter2"}),
        &[],
        ExplainOptions::default(),
    );
    let text = &explained.text;
    assert!(text.contains(expected) && explained.valid == valid, "{text}");
    assert!(
        !text.contains("hunter2") && !text.contains(&base64("hunter2")),
        "{text}"
    );
}

#[test]
fn credentials_are_shown_only_on_request_and_are_not_escaped() {
    assert_explanation(json!({}), true, "tokenData: <redacted>");
    let options = ExplainOptions {
        show_credentials: true,
        ..ExplainOptions::default()
    };
    let text = explain(json!({}), json!({"token": "x>~"}), &[], options).text;
    assert!(text.contains("tokenData: eD5+\n"), "{text}");
}

#[test]
fn reports_every_invalid_field_with_its_position() {
    let reference = json!([{"key": "", "group": "", "resource": "secrets", "nameTemplate": "{{ nope }}"}]);
    let changes = json!({"template": "a\n  {{ nope }}", "references": reference, "creationCondition": ""});
    for expected in [
        "spec.template: line 2, column 6: ",
        "spec.references[0].nameTemplate: line 1, column 4: ",
        "spec.references[0].key",
        "spec.creationCondition must not be empty",
    ] {
        assert_explanation(changes.clone(), false, expected);
    }
    assert_explanation(
        json!({"updateTemplate": "a"}),
        false,
        "unknown fields: spec.updateTemplate",
    );
    assert_explanation(
        json!({"updationTemplate": "a", "updateWithTemplate": true}),
        false,
        "must not both be set",
    );
    assert_explanation(
        json!({"source": {"resource": "configmaps"}}),
        false,
        "is not one of the policy's configmaps",
    );
}

#[test]
fn a_name_is_trimmed() {
    assert_explanation(
        json!({"nameTemplate": "foo-{{ .source.metadata.name }}\n"}),
        true,
        "Selected: lifecycle foo-a\n",
    );
}

#[test]
fn true_must_be_rendered_exactly_once() {
    let twice = "{{ range until 2 }} true {{ end }}";
    assert_explanation(
        json!({"creationCondition": twice}),
        true,
        "Not imported: spec.creationCondition renders true several times",
    );
    assert_explanation(
        json!({"source": {"selectorTemplate": "false"}}),
        true,
        "Not selected",
    );
}

#[test]
fn no_error_quotes_a_credential() {
    let token = "{{ .source.data.token | b64dec }}";
    let with = |line: &str| json!({"template": format!("{TEMPLATE}  {}", line.replace('$', token))});
    for (changes, expected) in [
        (with("keyData: $!"), "spec.keyData is not valid base64"),
        (
            with("syncAllCustomResources: $"),
            "spec.syncAllCustomResources must be of type boolean",
        ),
        (with("keyData: *$"), "not valid YAML at its line 5"),
        (with("keyData: {{ fail .source.data.token }}"), "not a constant"),
        (with("keyData: {{ fail \"no key\" }}"), "fail: no key"),
        (json!({"template": token}), "not an object"),
        (
            json!({"template": format!("kind: {token}")}),
            "kind must be PediaCluster",
        ),
        (json!({"template": "{{ .source.absent }}"}), "has no spec"),
        (
            json!({"nameTemplate": format!("{token}!")}),
            "InvalidLifecycleName",
        ),
        (json!({"adminKubeConfig": token}), "not a kubeconfig"),
    ] {
        assert_explanation(changes, false, expected);
    }
    assert_explanation(json!({"creationCondition": token}), true, "renders other text");
}

#[test]
fn a_reference_can_use_only_earlier_references() {
    let a = json!({"key": "a", "group": "", "resource": "configmaps", "namespaceTemplate": "default", "nameTemplate": "map"});
    let b = json!({
        "key": "b", "group": "", "resource": "secrets", "namespaceTemplate": "default",
        "nameTemplate": "{{ .references.a.data.secretName }}",
    });
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "default", "name": "map"}, "data": {"secretName": "s"}});
    let objects = [map, secret("s", json!({"url": "https://b"}))];
    let text = |references: Value| {
        let template = "spec: {apiserver: '{{ .references.b.data.url | b64dec }}'}";
        let changes = json!({"references": references, "template": template});
        explain(
            changes,
            json!({"token": "t"}),
            &objects,
            ExplainOptions::default(),
        )
        .text
    };
    assert!(text(json!([a, b])).contains("apiserver: https://b"));
    let reversed = text(json!([b, a]));
    assert!(
        reversed.contains("FailedReferenceResourceParse") && !reversed.contains("Reference a"),
        "{reversed}"
    );
    assert_explanation(
        json!({"references": [a]}),
        true,
        "configmaps default/map (not among the given objects)",
    );
}

#[test]
fn an_unsafe_admin_kubeconfig_is_opt_in() {
    let kubeconfig = json!({
        "current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": {"server": "https://a"}}],
        "users": [{"name": "u", "user": {"exec": {"command": "hunter2"}}}],
    });
    let changes = json!({"adminKubeConfig": codec::yaml::to_string(&kubeconfig)});
    assert_explanation(changes.clone(), false, "users[0].user.exec is not allowed");
    let config = Config {
        allow_unsafe_kubeconfigs: true,
        ..Config::default()
    };
    let allowed = explain(
        changes,
        json!({"token": "t"}),
        &[],
        ExplainOptions {
            config,
            ..ExplainOptions::default()
        },
    );
    assert!(
        allowed.valid && allowed.text.contains("read-only ServiceAccount"),
        "{}",
        allowed.text
    );
}

#[test]
fn a_mistyped_field_fails_the_dry_run() {
    assert_explanation(json!({"selectorTempate": "true"}), false, "spec.selectorTempate");
    for (spec, expected) in [
        ("apiserver: https://a, caDta: x", "spec.caDta"),
        (
            "apiserver: https://a, syncResources: [{resource: [pods]}]",
            "spec.syncResources[0].resource",
        ),
        ("apiserver: aHR0cHM6Ly9h", "b64dec"),
    ] {
        assert_explanation(json!({"template": format!("spec: {{{spec}}}")}), false, expected);
    }
}
