//! Our own kinds are read through their types: in `object["status"]["bindingClusters"]`, a typo is a silent null.

use std::collections::BTreeSet;

use serde_json::Value;

/// Files that read other JSON with the same field names, and what that is.
const OTHER_JSON: [(&str, &str); 14] = [
    ("crates/fleet/adoption/src/argocd/", "Argo CD's kinds"),
    ("crates/fleet/adoption/src/flux/", "Flux's kinds"),
    ("crates/app/cli/src/roots/hand_back.rs", "Flux's kinds"),
    (
        "crates/app/console/src/pages/roots.rs",
        "the kinds of Flux and Argo CD",
    ),
    ("crates/fleet/gitops/src/roots/exclusions.rs", "Flux's kinds"),
    (
        "crates/fleet/adoption/src/exclusion.rs",
        "the kinds of Flux and Argo CD",
    ),
    ("crates/edge/iot/src/simulator/", "EdgeX's API"),
    ("crates/edge/iot-plan/src/convert.rs", "EdgeX's objects"),
    ("crates/edge/iot-plan/src/properties.rs", "EdgeX's objects"),
    (
        "crates/edge/pools-plan/src/app_set/conversion.rs",
        "the annotation that keeps v1beta1's fields",
    ),
    (
        "crates/fleet/controllers/src/delivery/checks.rs",
        "the kinds of search, which the fleet may not import",
    ),
    (
        "crates/fleet/distribution/src/render/pre_pull.rs",
        "YurtAppSets, which the fleet may not import",
    ),
    (
        "crates/search/search/src/api/access.rs",
        "the fleet's kinds, which search may not import",
    ),
    (
        "crates/search/search/src/sync/member.rs",
        "the fleet's kinds, which search may not import",
    ),
];

/// The field names of our CRDs that no built-in kind has.
pub(super) struct Fields(BTreeSet<String>);

impl Fields {
    /// Takes our CRDs, and the table of built-in types, in which a field is `NAME:TYPE` or `NAME*:TYPE`.
    pub(super) fn new(crds: &[Value], builtin_types: &str) -> Self {
        let mut names = BTreeSet::new();
        crds.iter().for_each(|crd| collect(crd, &mut names));
        for (name, _) in builtin_types
            .split_whitespace()
            .filter_map(|word| word.split_once(':'))
        {
            names.remove(name.trim_end_matches('*'));
        }
        Self(names)
    }

    /// Finds the string lookups in a source file. A name of one word, such as `feeds`, counts only directly below
    /// `spec` or `status`. The API crates, tests and writes to a patch may have them.
    pub(super) fn problems(&self, path: &str, source: &str) -> Vec<String> {
        let is_exempt = !path.starts_with("crates/")
            || path.contains("-api/")
            || super::is_test_code(path)
            || OTHER_JSON.iter().any(|(prefix, _)| path.starts_with(prefix));
        if is_exempt {
            return Vec::new();
        }
        let source = super::without_tests(source);
        let mut problems = Vec::new();
        for opening in ["[\"", ".get(\""] {
            for (start, _) in source.match_indices(opening) {
                let (before, rest) = (&source[..start], &source[start + opening.len()..]);
                let Some((name, after)) = rest.split_once('"') else {
                    continue;
                };
                // Otherwise the bracket opens a list of strings.
                let is_index = before.ends_with(|c: char| c.is_alphanumeric() || "_])?".contains(c));
                let is_distinctive = name.contains(char::is_uppercase)
                    || ["[\"spec\"]", "[\"status\"]"]
                        .iter()
                        .any(|it| before.trim_end().ends_with(it));
                if (is_index || opening != "[\"")
                    && is_distinctive
                    && self.0.contains(name)
                    && !is_write(before, after)
                {
                    let line = before.lines().count();
                    problems.push(format!(
                        "{path}:{line} looks up {name:?} by its name: read it through the kind's `view`"
                    ));
                }
            }
        }
        problems
    }
}

fn collect(schema: &Value, names: &mut BTreeSet<String>) {
    match schema {
        Value::Object(members) => {
            names.extend(
                schema["properties"]
                    .as_object()
                    .into_iter()
                    .flatten()
                    .map(|(name, _)| name.clone()),
            );
            members.values().for_each(|member| collect(member, names));
        }
        Value::Array(items) => items.iter().for_each(|item| collect(item, names)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Returns whether the text around a field's name assigns to it, or borrows it mutably.
fn is_write(before: &str, after: &str) -> bool {
    let mut rest = after.get(1..).unwrap_or_default();
    while let Some((_, further)) = rest.strip_prefix('[').and_then(|index| index.split_once(']')) {
        rest = further;
    }
    let rest = rest.trim_start();
    let receiver = before.trim_end_matches(|c: char| !c.is_whitespace());
    receiver.ends_with("&mut ")
        || rest.starts_with('=') && !rest.starts_with("==")
        || [".as_array_mut(", ".as_object_mut(", ".take("]
            .iter()
            .any(|method| rest.starts_with(method))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_reads_of_our_fields_and_nothing_else() {
        let crd =
            json!({"versions": [{"properties": {"bindingClusters": {}, "feeds": {}, "readyReplicas": {}}}]});
        let fields = Fields::new(&[crd], "DeploymentStatus readyReplicas:i replicas*:i");
        let path = "crates/fleet/a/src/b.rs";
        for (path, source, expected) in [
            (path, r#"x["status"]["bindingClusters"].as_array()"#, 1),
            (path, "status\n    .get(\"bindingClusters\")", 1),
            (path, r#"x["bindingClusters"] == y["spec"]["feeds"]"#, 2),
            (path, r#"content["feeds"]"#, 0),
            (path, r#"x["status"]["readyReplicas"]"#, 0),
            (path, r#"patch["bindingClusters"][0] = json!(a)"#, 0),
            (path, r#"f(&mut patch["spec"]["feeds"])"#, 0),
            (path, r#"let fields = ["bindingClusters"];"#, 0),
            (path, "#[cfg(test)]\nmod tests {\nx[\"bindingClusters\"]", 0),
            ("crates/fleet/a/src/b_tests.rs", r#"x["bindingClusters"]"#, 0),
            ("crates/fleet/fleet-api/src/b.rs", r#"x["bindingClusters"]"#, 0),
        ] {
            assert_eq!(fields.problems(path, source).len(), expected, "{path}: {source}");
        }
    }
}
