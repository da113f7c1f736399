//! Applies a HelmChart's `patches` to what it renders, as kustomize would.

use codec::yaml::{self, Duplicates};
use fleet_api::apps::{ChartPatch, HelmOptions, ImageChange, PatchTarget};
use fleet_api::feed::Feed;
use machinery::selector::LabelSelector;
use machinery::{builtin, meta, patch};
use regex::Regex;
use serde::Deserialize as _;
use serde_json::Value;

use crate::manifest::SEPARATOR;
use crate::ownership;

/// The patches of a release in one namespace.
#[derive(Debug)]
pub struct Patches {
    all: Vec<Patch>,
    namespace: String,
}

#[derive(Debug)]
struct Patch {
    field: String,
    target: Selector,
    change: Change,
    is_optional: bool,
}

#[derive(Debug)]
enum Change {
    Json(Value),
    Merge(Value),
    Delete,
    Image(ImageChange),
}

/// A [`PatchTarget`]: group, version, kind, namespace and name, then labels and annotations.
#[derive(Debug, Default)]
struct Selector {
    patterns: [Option<Regex>; 5],
    selectors: [Option<LabelSelector>; 2],
}

impl Selector {
    fn new(target: &PatchTarget) -> Result<Self, String> {
        let mut selector = Self::default();
        let patterns = [
            &target.group,
            &target.version,
            &target.kind,
            &target.namespace,
            &target.name,
        ];
        for (own, text) in selector.patterns.iter_mut().zip(patterns) {
            if let Some(text) = text.as_deref().filter(|it| !it.is_empty()) {
                let invalid = |_| format!("target: {text:?} is not a regular expression");
                *own = Some(Regex::new(&format!("^(?:{text})$")).map_err(invalid)?);
            }
        }
        for (own, text) in selector
            .selectors
            .iter_mut()
            .zip([&target.label_selector, &target.annotation_selector])
        {
            let parse =
                |text: &str| LabelSelector::parse(text).map_err(|it| format!("target: {text:?}: {it}"));
            *own = text.as_deref().map(parse).transpose()?;
        }
        Ok(selector)
    }

    /// Selects the object that a strategic merge patch names.
    fn of_object(object: &Value) -> Result<Self, String> {
        if meta::kind(object).is_empty() || meta::name(object).is_empty() {
            return Err("it needs a target, or a kind and a name of its own".to_owned());
        }
        let [group, kind, namespace, name] = [
            &meta::gvk(object).group,
            meta::kind(object),
            meta::namespace(object),
            meta::name(object),
        ]
        .map(|it| Some(regex::escape(it)));
        Self::new(&PatchTarget {
            group,
            kind,
            namespace,
            name,
            ..PatchTarget::default()
        })
    }

    fn matches(&self, object: &Value, default_namespace: &str) -> bool {
        let gvk = meta::gvk(object);
        let namespace = Some(meta::namespace(object))
            .filter(|it| !it.is_empty())
            .unwrap_or(default_namespace);
        let fields = [&gvk.group, &gvk.version, &gvk.kind, namespace, meta::name(object)];
        let maps = ["labels", "annotations"].map(|it| &object["metadata"][it]);
        self.patterns
            .iter()
            .zip(fields)
            .all(|(pattern, text)| pattern.as_ref().is_none_or(|it| it.is_match(text)))
            && self
                .selectors
                .iter()
                .zip(maps)
                .all(|(selector, map)| selector.as_ref().is_none_or(|it| it.matches_labels(map)))
    }
}

/// Returns the changes of one entry, each with its objects. A text may have several strategic merge patches.
fn parse(entry: &ChartPatch) -> Result<Vec<(Selector, Change)>, String> {
    let target = || entry.target.as_ref().map(Selector::new).transpose();
    let text = match (&entry.patch, &entry.image) {
        (None, Some(image)) => {
            return Ok(vec![(
                target()?.unwrap_or_default(),
                Change::Image(image.clone()),
            )]);
        }
        (Some(text), None) => text,
        _ => return Err("it needs either patch or image".to_owned()),
    };
    let documents = yaml::parse(text).map_err(|it| format!("it is not valid YAML, at line {}", it.line))?;
    let change = |mut document: Value| match (target()?, &document) {
        (Some(target), Value::Array(_)) => Ok((target, Change::Json(document))),
        (None, Value::Array(_)) => Err("a JSON patch needs a target".to_owned()),
        (target, Value::Object(_)) => {
            let target = target.map_or_else(|| Selector::of_object(&document), Ok)?;
            if document["$patch"] == "delete" {
                return Ok((target, Change::Delete));
            }
            // They only identify the object.
            meta::ensure_metadata(&mut document).retain(|key, _| key != "name" && key != "namespace");
            document
                .as_object_mut()
                .into_iter()
                .for_each(|it| it.retain(|key, _| key != "apiVersion" && key != "kind"));
            Ok((target, Change::Merge(document)))
        }
        _ => Err("it must be an object or a list of operations".to_owned()),
    };
    documents
        .into_iter()
        .filter(|it| !it.is_null())
        .map(change)
        .collect()
}

/// Replaces an image in each list of containers. Returns whether any has it.
fn set_image(value: &mut Value, change: &ImageChange) -> bool {
    let mut is_found = false;
    match value {
        Value::Array(items) => items.iter_mut().for_each(|it| is_found |= set_image(it, change)),
        Value::Object(fields) => {
            for (key, field) in fields {
                let containers = field
                    .as_array_mut()
                    .filter(|_| key == "containers" || key == "initContainers");
                for image in containers
                    .into_iter()
                    .flatten()
                    .filter_map(|it| it.get_mut("image"))
                {
                    if let Some(new) = image.as_str().and_then(|it| replaced_image(it, change)) {
                        (*image, is_found) = (new.into(), true);
                    }
                }
                is_found |= set_image(field, change);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
    is_found
}

fn replaced_image(image: &str, change: &ImageChange) -> Option<String> {
    let version = image.strip_prefix(&change.name)?;
    // After a colon may also come a port.
    (version.is_empty() || version.starts_with([':', '@']) && !version.contains('/')).then_some(())?;
    let [name, tag, digest] = [&change.new_name, &change.new_tag, &change.digest]
        .map(|it| it.as_deref().filter(|it| !it.is_empty()));
    let new = String::from_iter(
        [(":", tag), ("@", digest)]
            .into_iter()
            .filter_map(|(mark, it)| Some([mark, it?]))
            .flatten(),
    );
    Some(
        [
            name.unwrap_or(&change.name),
            if new.is_empty() { version } else { &new },
        ]
        .concat(),
    )
}

impl Patch {
    fn unmatched(&self) -> String {
        format!(
            "{}: it matches no object of the chart; hooks are not patched",
            self.field
        )
    }

    /// Patches an object, which is null once it is deleted. Returns whether it matches.
    fn apply(&self, object: &mut Value, namespace: &str) -> Result<bool, String> {
        if !object.is_object() || !self.target.matches(object, namespace) {
            return Ok(false);
        }
        let patched = match (&self.change, builtin::schema(&meta::gvk(object))) {
            (Change::Image(change), _) => return Ok(set_image(object, change)),
            (Change::Delete, _) => Ok(Value::Null),
            (Change::Json(operations), _) => patch::json_patch(object, operations),
            (Change::Merge(changes), Some(schema)) => patch::strategic_merge(object, changes, schema),
            (Change::Merge(changes), None) => {
                patch::merge_patch(object, changes);
                return Ok(true);
            }
        };
        *object = patched.map_err(|it| {
            format!(
                "{}: it does not apply to {}: {it}",
                self.field,
                Feed::from_object(object)
            )
        })?;
        Ok(true)
    }
}

impl Patches {
    /// Reads them from the spec of a HelmChart or HelmRelease.
    ///
    /// # Errors
    /// A message that starts with the invalid field.
    pub fn new(spec: &Value, namespace: &str) -> Result<Self, String> {
        let mut all = Vec::new();
        for (index, entry) in HelmOptions::view(spec).patches().as_slice().iter().enumerate() {
            let entry =
                ChartPatch::deserialize(entry).map_err(|it| format!("spec.patches[{index}]: {it}"))?;
            let field = entry
                .name
                .clone()
                .unwrap_or_else(|| format!("spec.patches[{index}]"));
            for (target, change) in parse(&entry).map_err(|it| format!("{field}: {it}"))? {
                all.push(Patch {
                    field: field.clone(),
                    target,
                    change,
                    is_optional: entry.optional == Some(true),
                });
            }
        }
        Ok(Self {
            all,
            namespace: namespace.to_owned(),
        })
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Patches Helm's output. A document that does not change keeps its text. Only Helm 4 would pass hooks to a post-renderer, so
    /// they stay as they are.
    ///
    /// # Errors
    /// If a patch does not apply, or one that is not optional matches nothing.
    pub fn apply(&self, manifest: &str) -> Result<String, String> {
        if self.is_empty() {
            return Ok(manifest.to_owned());
        }
        let (mut is_used, mut output) = (vec![false; self.all.len()], String::new());
        for document in format!("\n{manifest}")
            .split(SEPARATOR)
            .filter(|it| !it.trim().is_empty())
        {
            let parsed = yaml::parse_with(
                &format!("{document}\n"),
                Duplicates::LastWins,
                &Default::default(),
            );
            let before = parsed
                .map_err(|it| format!("the chart's output is not valid YAML: {it}"))?
                .pop()
                .unwrap_or_default();
            let mut after = before.clone();
            let objects = match after.get_mut("items").and_then(Value::as_array_mut) {
                Some(items) => &mut items[..],
                None => std::slice::from_mut(&mut after),
            };
            for object in objects.iter_mut().filter(|it| !ownership::is_hook(it)) {
                for (patch, is_used) in self.all.iter().zip(&mut is_used) {
                    *is_used |= patch.apply(object, &self.namespace)?;
                }
            }
            after
                .get_mut("items")
                .and_then(Value::as_array_mut)
                .into_iter()
                .for_each(|it| it.retain(Value::is_object));
            if after == before {
                output.extend(["---", document, "\n"]);
            } else if after.is_object() {
                let source = document.lines().find(|it| it.starts_with("# Source: "));
                output.extend(
                    ["---\n"]
                        .into_iter()
                        .chain(source.into_iter().flat_map(|it| [it, "\n"])),
                );
                output.push_str(&yaml::to_string(&after));
            }
        }
        match self
            .all
            .iter()
            .zip(is_used)
            .find(|(patch, is_used)| !is_used && !patch.is_optional)
        {
            Some((patch, _)) => Err(patch.unmatched()),
            None => Ok(output),
        }
    }

    /// Returns a warning for each optional patch whose target is none of a release's objects.
    pub fn warnings(&self, objects: &[Value]) -> Vec<String> {
        let edits = self
            .all
            .iter()
            .filter(|it| it.is_optional && matches!(it.change, Change::Json(_) | Change::Merge(_)));
        let unmatched =
            edits.filter(|patch| !objects.iter().any(|it| patch.target.matches(it, &self.namespace)));
        unmatched.map(Patch::unmatched).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &str = "---\n# Source: a/web.yaml\napiVersion: apps/v1\nkind: Deployment\nmetadata: {name: web, labels: {app: web}}\n\
        spec: {template: {spec: {containers: [{name: a, image: 'r:5000/nginx:1'}, {name: b, image: r}]}}}\n\
        ---\n# Source: a/conf.yaml\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: conf}\ndata:\n  v: |\n    text\n\
        ---\n# Source: a/hook.yaml\napiVersion: batch/v1\nkind: Job\nmetadata: {name: hook, annotations: {helm.sh/hook: pre-install}}\n";

    fn apply(entry: &str) -> Result<Value, String> {
        let spec = yaml::parse_one(&format!("patches: [{entry}]")).unwrap();
        let output = Patches::new(&spec, "shop")?.apply(MANIFEST)?;
        assert!(
            output.contains("\n---\n# Source: a/hook.yaml\napiVersion: batch/v1\n"),
            "{output}"
        );
        Ok(yaml::parse(&output).unwrap().into())
    }

    #[test]
    fn patches_as_kustomize_does() {
        let containers = "/0/spec/template/spec/containers";
        for (entry, pointer, expected) in [
            (
                "{patch: '{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {template: {spec: {containers: [{name: a, image: x}]}}}}'}",
                containers,
                "[{name: a, image: x}, {name: b, image: r}]",
            ),
            (
                "{target: {labelSelector: app=web, namespace: shop}, patch: '{kind: Any, metadata: {name: any, labels: {app: null, b: c}}}'}",
                "/0/metadata",
                "{name: web, labels: {b: c}}",
            ),
            (
                "{target: {kind: 'Config.*|Secret'}, patch: '[{op: add, path: /data/w, value: \"on\"}]'}",
                "/1/data",
                r#"{v: "text\n", w: 'on'}"#,
            ),
            (
                "{target: {name: web}, patch: '$patch: delete'}",
                "/0/kind",
                "ConfigMap",
            ),
            (
                "{image: {name: 'r:5000/nginx', newName: m/nginx}}",
                containers,
                "[{name: a, image: 'm/nginx:1'}, {name: b, image: r}]",
            ),
            (
                "{image: {name: r, newTag: '2', digest: 'sha256:0'}}",
                containers,
                "[{name: a, image: 'r:5000/nginx:1'}, {name: b, image: 'r:2@sha256:0'}]",
            ),
            (
                "{target: {name: none}, patch: '{}', optional: true}",
                "/1/data/v",
                r#""text\n""#,
            ),
        ] {
            assert_eq!(
                apply(entry).unwrap().pointer(pointer),
                Some(&yaml::parse_one(expected).unwrap()),
                "{entry}"
            );
        }
    }

    #[test]
    fn an_error_names_the_patch() {
        for (entry, expected) in [
            (
                "{target: {name: we}, patch: '{}'}",
                "spec.patches[0]: it matches no object",
            ),
            (
                "{target: {kind: Job}, patch: '{}', name: mine}",
                "mine: it matches no object",
            ),
            (
                "{target: {name: web}, patch: '[{op: remove, path: /a/b}]'}",
                "spec.patches[0]: it does not apply to Deployment web",
            ),
            ("{patch: '[]'}", "spec.patches[0]: a JSON patch needs a target"),
            ("{patch: 'spec: {}'}", "spec.patches[0]: it needs a target"),
            (
                "{target: {name: '('}, patch: '{}'}",
                "spec.patches[0]: target: \"(\"",
            ),
            ("{target: {}}", "spec.patches[0]: it needs either"),
        ] {
            let error = apply(entry).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
