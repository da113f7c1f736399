//! Cases that the differential suite's random requests do not reach: expressions, URLs and wildcards.

use serde_json::{Value, json};

use super::policy::POLICY;
use super::{validate_client_config, validate_resources};
use crate::tests::rejections;

#[test]
fn type_checks_expressions() {
    let rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]});
    let valid = json!({"metadata": {"name": "p"}, "spec": {
        "matchConstraints": {"resourceRules": [rule]},
        "matchConditions": [{"name": "c", "expression": "true"}],
        "variables": [{"name": "first", "expression": "1"}, {"name": "names", "expression": "[request.name]"}],
        "validations": [{"expression": "true", "messageExpression": "''"}],
        "auditAnnotations": [{"key": "k", "valueExpression": "null"}],
    }});
    let authorizer_expression = "authorizer.requestResource.check('get').reason()";
    for (list, field, expression, is_valid) in [
        ("validations", "expression", "object.a.b in variables.names", true),
        ("validations", "expression", "variables.names[0] > 1", false),
        ("validations", "expression", "variables.first", false),
        ("validations", "expression", "object.spec.paused", false),
        ("validations", "expression", "params == null", false),
        ("validations", "expression", "request.nothing == ''", false),
        (
            "validations",
            "expression",
            "authorizer.check('get').allowed()",
            false,
        ),
        ("validations", "messageExpression", authorizer_expression, false),
        ("validations", "messageExpression", "'got ' + object.a", true),
        ("auditAnnotations", "valueExpression", authorizer_expression, true),
        ("auditAnnotations", "valueExpression", "1", false),
        ("variables", "expression", "variables.names", false),
        ("matchConditions", "expression", "variables.first == 1", false),
    ] {
        let mut policy = valid.clone();
        policy["spec"][list][0][field] = expression.into();
        let expected = (!is_valid).then(|| format!("Invalid spec.{list}[0].{field}"));
        assert_eq!(
            rejections(POLICY.validate.unwrap(), &policy, None),
            expected.unwrap_or_default(),
            "{expression}"
        );
    }
}

#[test]
fn a_webhook_url_allows_only_https_a_host_and_a_path() {
    for (url, expected) in [
        ("https://[::1]/a%20b", ""),
        ("http://a:80", "Invalid url"),
        ("https:///a", "Invalid url"),
        ("https://ann@a?b#c", "Invalid url, Invalid url, Invalid url"),
        ("https://a:b", "Required url"),
        ("https://a/%", "Required url"),
    ] {
        assert_eq!(
            rejections(validate_client_config, &json!({"url": url}), None),
            expected,
            "{url}"
        );
    }
}

#[test]
fn a_missing_namespace_is_reported_as_kubernetes_does() {
    let config = json!({"service": {"name": "a", "port": 443}});
    assert_eq!(
        rejections(validate_client_config, &config, None),
        "Required service.name"
    );
}

#[test]
fn rejects_a_resource_covered_by_an_earlier_wildcard() {
    for (list, is_valid) in [
        ("* pods/log", true),
        ("* pods", false),
        ("pods/* pods/log", false),
        ("*/log pods/log", false),
        ("pods */*", false),
    ] {
        let errors = rejections(validate_resources, &Value::from_iter(list.split(' ')), None);
        assert_eq!(errors.is_empty(), is_valid, "{list}");
    }
}
