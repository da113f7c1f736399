//! A helper for table tests, which pair objects with their rejected fields.

use serde_json::Value;

use crate::problems::Problems;

/// Formats a rule's errors for an object as `Required spec.a, Invalid spec.b`.
pub(crate) fn rejections(rule: crate::Rule, object: &Value, old: Option<&Value>) -> String {
    let mut problems = Problems::default();
    problems.check(object, old, rule);
    let causes = problems.into_causes().into_iter();
    let causes = causes.map(|cause| {
        format!(
            "{} {}",
            cause.reason.trim_start_matches("FieldValue"),
            cause.field
        )
    });
    causes.collect::<Vec<_>>().join(", ")
}

#[test]
fn rules_stop_at_the_error_limit() {
    let list = Value::from(vec![0; 5_000]);
    for (invalid_value, expected) in [(Value::Null, 1_000), (Value::from("x".repeat(1 << 20)), 16)] {
        let mut visited = 0;
        Problems::default().check(&list, None, |list| {
            for item in list.items() {
                visited += 1;
                item.with_value(&invalid_value).invalid("is wrong");
            }
        });
        assert_eq!(visited, expected);
    }
}
