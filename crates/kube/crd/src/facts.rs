//! Lists a CRD's facts, one per line: the properties that a compatible CRD must preserve.
//!
//! A line is `path<TAB>fact<TAB>value`. Field paths start at the version (`v1alpha1:spec.feeds[].kind`; `[]` is a list
//! item, `{}` a map value). Descriptions are omitted.

use std::collections::BTreeMap;

use serde_json::Value;

/// Returns a CRD's facts as sorted lines, with a final newline.
pub fn from_crd(crd: &Value) -> String {
    let mut facts = Facts::default();
    let spec = &crd["spec"];
    facts.add("crd", "group", &spec["group"]);
    facts.add("crd", "scope", &spec["scope"]);
    // `None` is the default strategy, so it is not listed.
    if spec["conversion"]["strategy"] != "None" {
        facts.add("crd", "conversion", &spec["conversion"]["strategy"]);
    }
    for field in [
        "kind",
        "listKind",
        "plural",
        "singular",
        "shortNames",
        "categories",
    ] {
        facts.add("names", field, &spec["names"][field]);
    }
    for version in list(&spec["versions"]) {
        let name = version["name"].as_str().unwrap_or_default();
        facts.add(name, "served", &version["served"]);
        facts.add(name, "storage", &version["storage"]);
        facts.add(name, "deprecated", &version["deprecated"]);
        for (subresource, settings) in version["subresources"].as_object().into_iter().flatten() {
            facts.add(name, &format!("subresource {subresource}"), settings);
        }
        for (index, column) in list(&version["additionalPrinterColumns"]).iter().enumerate() {
            let text = |field: &str| column[field].as_str().unwrap_or_default();
            let value = format!(
                "{} {} {} {}",
                index,
                text("type"),
                text("jsonPath"),
                column["priority"].as_u64().unwrap_or(0)
            );
            facts.add(name, &format!("column {}", text("name")), &Value::String(value));
        }
        facts.add_schema(&format!("{name}:"), &version["schema"]["openAPIV3Schema"]);
    }
    facts
        .values
        .iter()
        .map(|((path, fact), value)| format!("{path}\t{fact}\t{value}\n"))
        .collect()
}

/// Returns the incompatibilities of `candidate` with `reference`: facts that `candidate` lacks, and constraints
/// (required fields, patterns, limits, enums) that it adds to fields of `reference`.
pub fn incompatibilities(reference: &str, candidate: &str) -> Vec<String> {
    let reference = parse(reference);
    let candidate = parse(candidate);
    let mut problems = Vec::new();
    for (key, value) in &reference {
        match candidate.get(key) {
            Some(same) if same == value => {}
            other => problems.push(format!(
                "{} {}: want {value}, have {}",
                key.0,
                key.1,
                other.unwrap_or(&"nothing")
            )),
        }
    }
    for ((path, fact), value) in &candidate {
        let is_constraint = !matches!(*fact, "type" | "description");
        let is_reference_field = reference.contains_key(&(*path, "type"));
        if is_constraint && is_reference_field && !reference.contains_key(&(*path, *fact)) {
            problems.push(format!("{path} {fact}: want nothing, have {value}"));
        }
    }
    problems
}

fn parse(table: &str) -> BTreeMap<(&str, &str), &str> {
    table
        .lines()
        .filter_map(|line| {
            let mut parts = line.splitn(3, '\t');
            Some(((parts.next()?, parts.next()?), parts.next()?))
        })
        .collect()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

#[derive(Default)]
struct Facts {
    /// The values by path and fact name.
    values: BTreeMap<(String, String), String>,
}

impl Facts {
    fn add(&mut self, path: &str, fact: &str, value: &Value) {
        if !value.is_null() {
            self.values.insert(
                (path.to_owned(), fact.to_owned()),
                sort_if_unordered(fact, value).to_string(),
            );
        }
    }

    fn add_schema(&mut self, path: &str, schema: &Value) {
        let Some(map) = schema.as_object() else {
            return;
        };
        // A field without a type (int-or-string, preserve-unknown) is still listed.
        self.add(path, "type", map.get("type").unwrap_or(&Value::Bool(true)));
        for (fact, value) in map {
            match fact.as_str() {
                "description" | "type" => {}
                "properties" => {
                    for (name, inner) in value.as_object().into_iter().flatten() {
                        let dot = if path.ends_with(':') { "" } else { "." };
                        self.add_schema(&format!("{path}{dot}{name}"), inner);
                    }
                }
                // Compare the CEL rules, but not their messages.
                "x-kubernetes-validations" => {
                    let rules = list(value).iter().map(|rule| rule["rule"].clone()).collect();
                    self.add(path, fact, &rules);
                }
                "items" => self.add_schema(&format!("{path}[]"), value),
                "additionalProperties" => self.add_schema(&format!("{path}{{}}"), value),
                _ => self.add(path, fact, value),
            }
        }
    }
}

/// Sorts lists whose order is insignificant.
fn sort_if_unordered(fact: &str, value: &Value) -> Value {
    match (fact, value) {
        (
            "required" | "enum" | "shortNames" | "categories" | "x-kubernetes-list-map-keys",
            Value::Array(items),
        ) => {
            let mut items = items.clone();
            items.sort_by_key(Value::to_string);
            Value::Array(items)
        }
        _ => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn crd(kind: Value, size: Value) -> String {
        from_crd(
            &json!({"spec": {"group": "x.io", "names": {"shortNames": ["b", "a"]}, "versions": [
            {"name": "v1", "schema": {"openAPIV3Schema": {"type": "object", "description": "words", "properties": {
                "kinds": {"type": "array", "items": kind}, "sizes": {"type": "object", "additionalProperties": size}}}}}]}}),
        )
    }

    #[test]
    fn finds_missing_facts_and_stricter_constraints() {
        let lenient = crd(json!({"type": "string"}), json!({"type": "integer"}));
        let strict = crd(
            json!({"type": "string", "enum": ["B", "A"]}),
            json!({"type": "integer", "minimum": 0}),
        );
        assert!(lenient.contains("v1:kinds[]\ttype\t\"string\"\n"), "{lenient}");
        assert!(
            lenient.contains("names\tshortNames\t[\"a\",\"b\"]\n"),
            "{lenient}"
        );
        assert!(!lenient.contains("words"));
        assert_eq!(incompatibilities(&strict, &strict), Vec::<String>::new());
        assert_eq!(
            incompatibilities(&strict, &lenient),
            [
                "v1:kinds[] enum: want [\"A\",\"B\"], have nothing",
                "v1:sizes{} minimum: want 0, have nothing"
            ]
        );
        assert_eq!(
            incompatibilities(&lenient, &strict),
            [
                "v1:kinds[] enum: want nothing, have [\"A\",\"B\"]",
                "v1:sizes{} minimum: want nothing, have 0"
            ]
        );
        let other = crd(
            json!({"type": "object", "properties": {"new": {"type": "string"}}}),
            json!({"type": "integer"}),
        );
        assert_eq!(
            incompatibilities(&lenient, &other),
            ["v1:kinds[] type: want \"string\", have \"object\""]
        );
    }
}
