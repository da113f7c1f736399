//! The default roles and bindings of Kubernetes 1.34, and their auto-reconciliation.
//!
//! `roles.txt` has a paragraph for each: kind, name and labels, then a line per rule, selector, role and subject.

use machinery::json::list;
use serde_json::{Value, json};

use super::{Components, DefaultObject, Repair};
use crate::authz::{Rule, uncovered_rules};

const ROLES_TXT: &str = include_str!("roles.txt");
const GROUP: &str = "rbac.authorization.k8s.io";
/// Setting this annotation to `false` disables auto-reconciliation of a default object.
const AUTOUPDATE_ANNOTATION: &str = "rbac.authorization.kubernetes.io/autoupdate";
/// Name substrings of the roles and bindings that only kube-controller-manager and kube-scheduler need.
const COMPONENT_NAME_PARTS: [&str; 3] = ["system:controller:", "kube-controller-manager", "-scheduler"];

/// The roles and bindings that a control plane starts with.
pub(super) fn all(components: Components) -> impl Iterator<Item = DefaultObject> {
    let is_needed = move |paragraph: &&str| {
        let title = paragraph.lines().next().unwrap_or_default();
        components == Components::Expected || !COMPONENT_NAME_PARTS.iter().any(|part| title.contains(part))
    };
    let paragraphs = ROLES_TXT.split("\n\n").skip(1).filter(is_needed);
    paragraphs.map(|paragraph| {
        parse_paragraph(paragraph).expect("roles.txt is generated, and a test parses all of it")
    })
}

fn parse_paragraph(paragraph: &str) -> Option<DefaultObject> {
    let mut lines = paragraph.lines().map(str::split_whitespace);
    let mut title = lines.next()?;
    let (kind, qualified_name) = (title.next()?, title.next()?);
    let labels = parse_pairs(
        title.chain(["kubernetes.io/bootstrapping=rbac-defaults"]),
        Value::from,
    );
    let (namespace_path, name) = match qualified_name.split_once('/') {
        Some((namespace, name)) => (format!("/namespaces/{namespace}"), name),
        None => (String::new(), qualified_name),
    };
    let mut object = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": kind,
        "metadata": {"name": name, "labels": labels, "annotations": {AUTOUPDATE_ANNOTATION: "true"}},
    });
    for mut words in lines {
        match words.next()? {
            "rule" => push(
                &mut object["rules"],
                parse_pairs(words, |list| list.split(',').collect()),
            ),
            "aggregates" => push(
                &mut object["aggregationRule"]["clusterRoleSelectors"],
                json!({"matchLabels": parse_pairs(words, Value::from)}),
            ),
            "subject" => push(&mut object["subjects"], parse_pairs(words, Value::from)),
            "role" => {
                object["roleRef"] = parse_pairs(words, Value::from);
                object["roleRef"]["apiGroup"] = GROUP.into();
            }
            _ => return None,
        }
    }
    let collection = format!("/apis/{GROUP}/v1{namespace_path}/{}s", kind.to_lowercase());
    Some(DefaultObject { collection, object })
}

/// Parses `key=value` words into a JSON object.
fn parse_pairs<'a>(words: impl Iterator<Item = &'a str>, value: impl Fn(&'a str) -> Value) -> Value {
    let pairs = words.filter_map(|word| word.split_once('='));
    pairs.map(|(key, text)| (key, value(text))).collect()
}

fn push(list: &mut Value, item: Value) {
    match list.as_array_mut() {
        Some(items) => items.push(item),
        None => *list = Value::Array(vec![item]),
    }
}

/// Plans the update that restores the defaults of a stored role or binding. User additions are kept.
pub(super) fn plan_repair(desired: &Value, existing: &Value) -> Repair {
    if existing["metadata"]["annotations"][AUTOUPDATE_ANNOTATION] == "false" {
        return Repair::Nothing;
    }
    if existing["roleRef"] != desired["roleRef"] {
        return Repair::Recreate;
    }
    let mut repaired = existing.clone();
    for map in ["labels", "annotations"] {
        for (key, value) in desired["metadata"][map].as_object().into_iter().flatten() {
            if existing["metadata"][map][key].is_null() {
                repaired["metadata"][map][key] = value.clone();
            }
        }
    }
    if existing["rules"] != desired["rules"] {
        for rule in uncovered_rules(&Rule::from_role(existing), &Rule::from_role(desired)) {
            push(&mut repaired["rules"], json!(rule));
        }
    }
    for path in [&["subjects"][..], &["aggregationRule", "clusterRoleSelectors"]] {
        let [desired, existing] =
            [desired, existing].map(|object| list(path.iter().fold(object, |parent, key| &parent[key])));
        for item in desired.iter().filter(|item| !existing.contains(item)) {
            push(
                path.iter().fold(&mut repaired, |parent, key| &mut parent[key]),
                item.clone(),
            );
        }
    }
    if repaired == *existing {
        Repair::Nothing
    } else {
        Repair::Replace(repaired)
    }
}
