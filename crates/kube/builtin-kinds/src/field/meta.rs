//! Checks of the `meta/v1` types that many kinds embed.

use std::collections::BTreeSet;

use super::Field;
use super::formats::{annotation_key, label_value, problem_unless, qualified_name};

/// The maximum total size of an object's annotations, in bytes.
const MAX_ANNOTATIONS_BYTES: usize = 256 * 1_024;

impl Field<'_> {
    /// Validates the keys and values of a label map.
    pub fn labels(self) -> Self {
        for (key, value) in self.entries() {
            self.check_text(key, qualified_name)
                .check_text(value.text(), label_value);
        }
        self
    }

    /// Validates the keys and the total size of an annotation map.
    pub fn annotations(self) -> Self {
        let mut size = 0;
        for (key, value) in self.entries() {
            self.check_text(key, annotation_key);
            size += key.len() + value.len();
        }
        if size > MAX_ANNOTATIONS_BYTES {
            let why = format!("may not be more than {MAX_ANNOTATIONS_BYTES} bytes");
            self.report(|problems| problems.too_long(self.to_string(), &why));
        }
        self
    }

    /// Validates a claim template's metadata, which may only have labels and annotations.
    pub fn validate_template_metadata(self) -> Self {
        self.at("annotations").annotations();
        self.at("labels").labels();
        for (name, _) in self
            .entries()
            .filter(|(name, _)| !matches!(*name, "annotations" | "labels"))
        {
            self.at(name)
                .reported_as(if name == "uid" { "uID" } else { name })
                .forbid_if_set("cannot be set");
        }
        self
    }

    /// Validates a `LabelSelector`.
    pub fn validate_label_selector(self) -> Self {
        self.at("matchLabels").labels();
        self.at("matchExpressions").each(validate_requirement);
        self
    }

    pub fn validate_conditions(self) -> Self {
        let mut seen_types = BTreeSet::new();
        for condition in self.items() {
            let condition_type = condition.at("type").or_empty();
            if !seen_types.insert(condition.value["type"].as_str().unwrap_or_default()) {
                condition_type.duplicate();
            }
            condition_type.is(qualified_name);
            condition
                .at("status")
                .or_empty()
                .one_of(&["False", "True", "Unknown"]);
            let generation = condition.at("observedGeneration");
            generation.must(
                generation.int().unwrap_or(0) >= 0,
                "must be greater than or equal to zero",
            );
            condition.at("lastTransitionTime").required();
            condition
                .at("reason")
                .required()
                .is(reason_problems)
                .max_length(1_024);
            condition.at("message").max_length(32 * 1_024);
        }
        self
    }
}

fn validate_requirement(requirement: Field) {
    let (operator, values) = (requirement.at("operator").or_empty(), requirement.at("values"));
    match operator.text() {
        "In" | "NotIn" => {
            values.required_as("must be specified when `operator` is 'In' or 'NotIn'");
        }
        "Exists" | "DoesNotExist" => {
            values
                .optional()
                .forbid_if_set("may not be specified when `operator` is 'Exists' or 'DoesNotExist'");
        }
        _ => operator.invalid("not a valid selector operator"),
    }
    requirement.at("key").or_empty().is(qualified_name);
    for value in values.items() {
        value.is(label_value);
    }
}

fn reason_problems(text: &str) -> Vec<String> {
    problem_unless(
        text.starts_with(|first: char| first.is_ascii_alphabetic())
            && !text.ends_with([',', ':'])
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_,:".contains(&byte)),
        "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric \
         characters or '_,:', and must end with an alphanumeric character or '_' (e.g. 'my_name',  or 'MY_NAME',  or \
         'MyName',  or 'ReasonA,ReasonB',  or 'ReasonA:ReasonB', regex used for validation is \
         '[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?')",
    )
}
