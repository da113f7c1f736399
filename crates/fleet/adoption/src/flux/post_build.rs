//! Applies a Kustomization's `postBuild` to the objects of its build.

use std::collections::BTreeSet;

use fleet_api::feed::Feed;
use fleet_api::secret;
use machinery::json::{entries, items, text};
use machinery::meta;
use serde_json::Value;

use super::envsubst::Variables;
use super::inventory::is_placeholder;
use super::kustomization::is_encrypted;
use crate::scope::{Scope, Stop};
use crate::{Built, Describe as _, Finding, Findings, Id};

const SUBSTITUTE: &str = "kustomize.toolkit.fluxcd.io/substitute";

#[derive(Default)]
pub(super) struct PostBuild {
    variables: Variables,
    /// The names of those that come from Secrets.
    secrets: BTreeSet<String>,
    is_enabled: bool,
    pub(super) warnings: Vec<String>,
}

impl PostBuild {
    pub(super) fn read(definition: &Value, built: &Built, scope: &Scope<'_>) -> Result<Self, Stop> {
        let (spec, mut all, mut missing) = (
            &definition["spec"]["postBuild"],
            Self::default(),
            Findings::default(),
        );
        for (index, reference) in items(&spec["substituteFrom"]).enumerate() {
            let field = format!("spec.postBuild.substituteFrom[{index}]");
            let (kind, id) = (
                text(&reference["kind"]),
                Id::new(meta::namespace(definition), text(&reference["name"])),
            );
            let own = built
                .objects
                .iter()
                .find(|it| meta::kind(it) == kind && Id::of(it) == id && !is_placeholder(it));
            // The root's directory is first read without keys.
            let object = match (scope.object(kind, &id), own) {
                (Ok(found), Some(own)) if is_encrypted(&found) => own.clone(),
                (Err(_), Some(own)) => own.clone(),
                (Ok(found), _) => found,
                (Err(stop), None) => {
                    missing.add(stop.findings().at(&field));
                    continue;
                }
            };
            for part in ["data", "stringData"] {
                all.add(&object, part)
                    .at(part)
                    .within(format!("{kind} {id}"))
                    .at(&field)?;
            }
        }
        missing.finish().map_err(Stop::Missing)?;
        all.add(spec, "substitute").at("spec.postBuild.substitute")?;
        all.is_enabled = !all.variables.values.is_empty() || spec["substituteStrategy"] == "Always";
        Ok(all)
    }

    fn add(&mut self, holder: &Value, field: &str) -> Result<(), Finding> {
        let is_secret = meta::kind(holder) == "Secret";
        // An API server drops a null from a custom resource, and stores it as empty text in a built-in one.
        for (name, value) in entries(&holder[field]).filter(|it| !it.1.is_null() || field != "substitute") {
            if name.starts_with(|it: char| it.is_ascii_digit())
                || !name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_')
            {
                return Err(format!("{name:?} is not a variable name").remedy("use letters, digits and _"));
            }
            let value = if value.is_null() {
                Some(String::new())
            } else if is_secret && field == "data" {
                secret::decode(value).map(|it| String::from_utf8_lossy(&it).into_owned())
            } else {
                value.as_str().map(str::to_owned)
            };
            let value = value.ok_or_else(|| {
                format!(
                    "the value of {name} must be a string{}",
                    if is_secret { ", and in data base64" } else { "" }
                )
            })?;
            self.variables
                .values
                .insert(name.clone(), value.replace('\n', ""));
            self.secrets.remove(name);
            self.secrets.extend(is_secret.then(|| name.clone()));
        }
        Ok(())
    }

    /// Substitutes in an object's YAML, so a value may become a number or a list.
    pub(super) fn apply(&mut self, object: &Value) -> Result<Value, &'static str> {
        let is_disabled = [
            meta::label(object, SUBSTITUTE),
            meta::annotation(object, SUBSTITUTE),
        ]
        .contains(&Some("disabled"));
        if !self.is_enabled || is_disabled || !machinery::json::serialize(object).contains('$') {
            return Ok(object.clone());
        }
        let expanded = self.variables.expand(&codec::yaml::to_string(object))?;
        let (used, is_secret) = (
            std::mem::take(&mut self.variables.used),
            meta::kind(object) == "Secret",
        );
        let mut warn = |names: Vec<&str>, problem: &str| {
            // Part of a password may look like a variable.
            let listed = if is_secret {
                "***".to_owned()
            } else {
                names.join(", ")
            };
            self.warnings.extend(
                names
                    .first()
                    .map(|_| format!("{}: {problem}: {listed}", Feed::from_object(object))),
            );
        };
        let names = || used.iter().map(String::as_str);
        warn(
            names()
                .filter(|it| !self.variables.values.contains_key(*it))
                .collect(),
            "these variables are not set, and become empty",
        );
        warn(
            names()
                .filter(|it| !is_secret && self.secrets.contains(*it))
                .collect(),
            "it is not a Secret, so these variables from Secrets are stored and shown in plain text",
        );
        codec::yaml::parse_one(&expanded)
            .ok()
            .filter(Value::is_object)
            .ok_or("it is not valid YAML after substitution; a variable's value may need quotes")
    }
}
