//! Tests webhook requests and the interpretation of responses.

use admission::{Verdict, Webhook};
use serde_json::{Value, json};

use crate::{FakeCluster, assert_denial, attributes, request, with_patch};

fn webhook(phase: &str, overrides: &Value) -> Webhook {
    let webhook = with_patch(
        json!({"name": "a.b.c", "sideEffects": "None", "admissionReviewVersions": ["v1"]}),
        overrides,
    );
    let configuration = json!({"kind": format!("{phase}WebhookConfiguration"), "webhooks": [webhook]});
    Webhook::from_configuration(&configuration).next().unwrap()
}

fn verdict(webhook: &Webhook, response: &Value) -> Result<Verdict, String> {
    let attributes = attributes(request("pods", &Value::Null));
    let sent = webhook.review_request(&attributes.review(0, &Value::Null), "7");
    let response = with_patch(json!({"uid": "7", "allowed": true}), response);
    let reply = with_patch(sent.clone(), &json!({"response": response}));
    Ok(webhook.parse_response(&sent, &reply)?.0)
}

#[test]
fn malformed_response_is_a_failure() {
    for (phase, version, response, expected_error) in [
        (
            "Mutating",
            "v1",
            json!({"patch": "W10=", "patchType": "JSONPatch"}),
            "",
        ),
        ("Mutating", "v1", json!(7), "was absent"),
        (
            "Mutating",
            "v1",
            json!({"uid": "8"}),
            "expected response.uid=\"7\", got \"8\"",
        ),
        ("Mutating", "v1", json!({"allowed": "true"}), "must be a boolean"),
        (
            "Mutating",
            "v1",
            json!({"patch": "W10="}),
            "but not response.patchType",
        ),
        (
            "Mutating",
            "v1",
            json!({"patch": "W10=", "patchType": "Merge"}),
            "unsupported",
        ),
        (
            "Mutating",
            "v1",
            json!({"patch": "[]", "patchType": "JSONPatch"}),
            "base64",
        ),
        (
            "Validating",
            "v1",
            json!({"patch": "W10="}),
            "may not return response.patch",
        ),
        ("Mutating", "v1beta1", json!({"uid": null, "patch": "W10="}), ""),
    ] {
        let webhook = webhook(phase, &json!({"admissionReviewVersions": ["v9", version]}));
        assert_denial(verdict(&webhook, &response).err(), expected_error);
    }
}

#[test]
fn accepts_line_wrapped_base64_patches() {
    let webhook = webhook("Mutating", &json!({"admissionReviewVersions": ["v1"]}));
    let read = |patch: &str| verdict(&webhook, &json!({"patchType": "JSONPatch", "patch": patch}));
    for patch in ["W10=\n", "W1\r\n0=", "\rW10\n="] {
        assert_eq!(read(patch), Ok(Verdict::Allowed(b"[]".to_vec())), "{patch:?}");
    }
    assert_denial(read("W1 0=").err(), "not in base64");
}

#[test]
fn null_in_a_response_means_absent() {
    let webhook = webhook("Mutating", &json!({"admissionReviewVersions": ["v1"]}));
    let review = json!({"request": {"uid": "7"}, "response": {"uid": "7", "allowed": true,
        "patch": null, "patchType": null, "status": null, "warnings": null, "auditAnnotations": null}});
    let (actual, _) = webhook.parse_response(&review, &review).unwrap();
    assert_eq!(actual, Verdict::Allowed(Vec::new()));
}

#[test]
fn a_denial_always_has_a_failure_code() {
    for (status, code, expected_error) in [
        (
            json!(null),
            400,
            "\"a.b.c\" denied the request without explanation",
        ),
        (json!({"code": 200, "message": "no"}), 400, "request: no"),
        (
            json!({"code": 403, "reason": "not today"}),
            403,
            "request: not today",
        ),
        (json!({"code": 99_999, "details": 1}), 400, "without explanation"),
    ] {
        let actual = verdict(
            &webhook("Validating", &json!({})),
            &json!({"allowed": null, "status": status}),
        );
        let Ok(Verdict::Denied(error)) = actual else {
            panic!("{actual:?}")
        };
        assert_eq!(error.code, code);
        assert_denial(Some(error), expected_error);
    }
}

#[test]
fn a_false_match_condition_overrides_an_evaluation_error() {
    let (passes, fails) = ("request.name == 'web'", "object.nothing == 1");
    for (expressions, failure_policy, side_effects, expected) in [
        ([passes, passes], "Fail", "NoneOnDryRun", Ok(true)),
        ([fails, "false"], "Fail", "None", Ok(false)),
        ([passes, fails], "Fail", "None", Err(403)),
        ([passes, fails], "Ignore", "None", Ok(false)),
        (
            [passes, "!authorizer.path('/x').check('get').allowed()"],
            "Ignore",
            "None",
            Ok(true),
        ),
        ([passes, passes], "Ignore", "Some", Err(400)),
    ] {
        let conditions = expressions.map(|expression| json!({"expression": expression}));
        let overrides = json!({
            "matchConditions": conditions, "failurePolicy": failure_policy, "sideEffects": side_effects,
        });
        let (webhook, object) = (webhook("Validating", &overrides), json!({}));
        let mut attributes = attributes(request("pods", &Value::Null));
        attributes.options = json!({"dryRun": ["All"]});
        let actual = FakeCluster::default().run_with_lookups(|lookups| {
            webhook.should_call(&attributes.request, &attributes.review(0, &object), lookups)
        });
        assert_eq!(actual.map_err(|error| error.code), expected, "{overrides}");
    }
}
