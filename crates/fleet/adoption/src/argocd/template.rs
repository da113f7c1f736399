//! The two template syntaxes of an ApplicationSet. Each string is rendered by itself, so a parameter stays text.

use gotemplate::{Host, MissingKey};
use machinery::json::{entries, items, strings, text};
use serde_json::{Map, Value, json};

use super::parse_yaml;
use crate::{Describe as _, Finding};

const HOST: Host = Host {
    missing_key: MissingKey::Default,
    call,
    // The metadata of a cluster.
    has_string_maps: |it| it["labels"]["argocd.argoproj.io/secret-type"].is_string(),
};

/// Makes a text a valid name.
pub(super) fn normalize(text: &str) -> String {
    let replaced = text
        .to_lowercase()
        .replace(|it: char| !it.is_ascii_alphanumeric() && it != '.', "-");
    format!("{replaced:.253}").trim_matches(['-', '.']).to_owned()
}

fn call(function: &str, arguments: &[Value]) -> Result<Value, String> {
    let (last, options) = arguments
        .split_last()
        .ok_or("its arguments are nested too deeply")?;
    Ok(match function {
        "normalize" => json!(normalize(text(last))),
        "toYaml" => json!(codec::yaml::to_string(last).trim_end_matches('\n')),
        "slugify" => {
            let (options, name) = (json!(options), normalize(text(last)));
            let slug = Vec::from_iter(name.split(['-', '.']).filter(|it| !it.is_empty())).join("-");
            let limit = options[0]
                .as_u64()
                .and_then(|it| usize::try_from(it).ok())
                .unwrap_or(50)
                .min(slug.len());
            let word_end = slug
                .get(..=limit)
                .and_then(|it| it.rfind('-'))
                .filter(|_| options[1] != false);
            json!(slug[..word_end.unwrap_or(limit)].trim_end_matches('-'))
        }
        _ => parse_yaml(text(last)).map_err(|it| it.cause)?,
    })
}

/// Returns the scalars of a value as text, by paths such as `a.0.b`.
pub(super) fn flatten(value: &Value) -> Map<String, Value> {
    let children = entries(value)
        .map(|it| (it.0.clone(), it.1))
        .chain(items(value).enumerate().map(|it| (it.0.to_string(), it.1)));
    let flat = children.flat_map(|(key, child)| match child {
        Value::Object(_) | Value::Array(_) => flatten(child)
            .into_iter()
            .map(|it| (format!("{key}.{}", it.0), it.1))
            .collect(),
        Value::String(_) => vec![(key, child.clone())],
        Value::Null => vec![(key, json!("<nil>"))],
        Value::Bool(_) | Value::Number(_) => vec![(key, json!(HOST.render("{{.}}", child).ok()))],
    });
    flat.collect()
}

fn map_strings(value: &Value, edit: &dyn Fn(&str) -> Result<String, Finding>) -> Result<Value, Finding> {
    match value {
        Value::String(it) => edit(it).map(Value::from),
        Value::Array(all) => all.iter().map(|it| map_strings(it, edit)).collect(),
        Value::Object(all) => all
            .iter()
            .map(|(key, it)| Ok((edit(key)?, map_strings(it, edit).at(key)?)))
            .collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => Ok(value.clone()),
    }
}

#[derive(Clone, Copy)]
pub(super) struct Syntax {
    pub(super) is_go: bool,
    pub(super) missing_key: MissingKey,
}

impl Syntax {
    pub(super) fn of(spec: &Value) -> Self {
        Self {
            is_go: spec["goTemplate"] == true,
            missing_key: match strings(&spec["goTemplateOptions"]).last() {
                Some("missingkey=error") => MissingKey::Error,
                Some("missingkey=zero") => MissingKey::Zero,
                _ => MissingKey::Default,
            },
        }
    }

    pub(super) fn text(self, mut template: &str, parameters: &Value) -> Result<String, Finding> {
        if self.is_go && template.contains("{{") {
            return Host {
                missing_key: self.missing_key,
                ..HOST
            }
            .render(template, parameters)
            .map_err(|it| it.to_string().into());
        }
        let mut result = String::new();
        while let Some((before, rest)) = template.split_once("{{")
            && let Some((tag, after)) = rest.split_once("}}")
        {
            result.extend([
                before,
                parameters[tag.trim()]
                    .as_str()
                    .unwrap_or(&format!("{{{{{tag}}}}}")),
            ]);
            template = after;
        }
        Ok(result + template)
    }

    pub(super) fn value(self, template: &Value, parameters: &Value) -> Result<Value, Finding> {
        map_strings(template, &|it| self.text(it, parameters))
    }

    /// Checks that a template of YAML has no more fields than with parameters that cannot end a string.
    pub(super) fn check_yaml(self, template: &str, parameters: &Value) -> Result<(), Finding> {
        let plain = map_strings(parameters, &|it| {
            Ok(it
                .replace(['\n', '\r', '"', '\'', '{', '}'], "_")
                .replace(',', if it.contains(": ") { "_" } else { "," })
                .replace(": ", "__"))
        })?;
        let count = |it| {
            Some(
                flatten(
                    &parse_yaml(&self.text(template, it).ok()?)
                        .ok()
                        .filter(Value::is_object)?,
                )
                .len(),
            )
        };
        // A field that is added twice replaces the first.
        let is_valid = |it| {
            self.text(template, it)
                .is_ok_and(|it| codec::yaml::parse_one(&it).is_ok())
        };
        if plain != *parameters
            && count(&plain)
                .is_some_and(|it| count(parameters) > Some(it) || is_valid(&plain) && !is_valid(parameters))
        {
            return Err("a parameter would add fields to its YAML"
                .remedy("quote it with toJson, or pass a map to toYaml"));
        }
        Ok(())
    }
}
