//! Runs the generators of an ApplicationSet, which yield the parameters of its Applications.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use gotemplate::MissingKey;
use machinery::json::{entries, items, list, strings, text};
use serde_json::{Value, json};

use super::source::Checkout;
use super::template::{Syntax, flatten, normalize};
use super::{API_VERSION, Cluster, SET, given, glob, parse_yaml};
use crate::request::clean;
use crate::scope::{Scope, Stop};
use crate::{Describe as _, Finding, fields};
use fleet_api::helm_values::merge;

/// The limit on the results of one generator. All of a set may have ten times as many.
pub(super) const MAX_RESULTS: usize = 50_000;

const KINDS: [&str; 5] = ["list", "clusters", "git", "matrix", "merge"];

/// Unlike in a label selector, keys and values may be any text.
fn selects(selector: &Value, labels: &Value) -> Result<bool, Finding> {
    if let Some((field, _)) =
        entries(selector).find(|it| !["matchLabels", "matchExpressions"].contains(&&**it.0))
    {
        return Err("this field is not known".at(format!("selector.{field}")));
    }
    let has_all = entries(&selector["matchLabels"]).all(|it| labels[it.0] == *it.1);
    items(&selector["matchExpressions"]).try_fold(has_all, |all, it| {
        let value = &labels[text(&it["key"])];
        match text(&it["operator"]) {
            operator @ ("In" | "NotIn") if list(&it["values"]).is_empty() => {
                Err(format!("{operator} of {} has no values", it["key"]).at("selector"))
            }
            operator @ ("In" | "NotIn") => {
                Ok(all && list(&it["values"]).contains(value) == (operator == "In"))
            }
            operator @ ("Exists" | "DoesNotExist") => Ok(all && value.is_null() != (operator == "Exists")),
            operator => Err(format!("{operator:?} is not an operator").at("selector")),
        }
    })
}

pub(super) struct Generators<'a> {
    pub(super) syntax: Syntax,
    pub(super) clusters: &'a [Cluster],
    pub(super) scope: &'a Scope<'a>,
    pub(super) count: Cell<usize>,
}

impl Generators<'_> {
    pub(super) fn run(&self, generator: &Value) -> Result<Vec<Value>, Stop> {
        let alone = json!({"apiVersion": API_VERSION, "kind": SET, "spec": {"template": {}, "generators": [generator]}});
        fields::check(&alone)
            .finish()
            .edit(|it| it.below("spec.generators[0]"))?;
        let [(kind, spec)] =
            Vec::from_iter(entries(generator).filter(|it| KINDS.contains(&&**it.0) && !it.1.is_null()))[..]
        else {
            let written = Vec::from_iter(entries(generator).map(|it| it.0));
            return Err(format!("it must have exactly one generator, and has {written:?}").into());
        };
        for selector in [generator, spec].into_iter().filter_map(|it| it.get("selector")) {
            fleet_api::selectors::check(selector, "selector")?;
        }
        let all = match &**kind {
            "list" => self.list(spec),
            "clusters" => self.clusters(spec),
            "git" => self.git(spec),
            "matrix" => self.matrix(spec),
            _ => self.merge(spec),
        };
        let mut selected = Vec::new();
        for it in all.at(kind)? {
            self.count.set(self.count.get() + 1);
            if generator["selector"].is_null() || selects(&generator["selector"], &flatten(&it).into())? {
                selected.push(it);
            }
        }
        self.check_size(&selected).map(|()| selected)
    }

    fn check_size(&self, results: &[Value]) -> Result<(), Stop> {
        if results.len() > MAX_RESULTS || self.count.get() > 10 * MAX_RESULTS {
            return Err(format!("it has more than {MAX_RESULTS} results").into());
        }
        Ok(())
    }

    /// Puts parameters into the syntax's form, and adds a generator's `values`.
    fn finish(&self, mut parameters: Value, spec: &Value) -> Result<Value, Stop> {
        let shape = |it: Value| {
            if self.syntax.is_go {
                it
            } else {
                flatten(&it).into()
            }
        };
        if !parameters.is_object() {
            return Err("its parameters must be maps".into());
        }
        parameters = shape(parameters);
        if entries(&spec["values"]).next().is_some() {
            let values = shape(
                self.syntax
                    .value(&json!({"values": spec["values"]}), &parameters)?,
            );
            entries(&values).for_each(|it| parameters[it.0] = it.1.clone());
        }
        Ok(parameters)
    }

    fn list(&self, spec: &Value) -> Result<Vec<Value>, Stop> {
        let more = parse_yaml(text(&spec["elementsYaml"]))
            .ok()
            .filter(|it| it.is_array() || it.is_null())
            .ok_or("it is not a YAML list")
            .at("elementsYaml")?;
        items(&spec["elements"])
            .chain(items(&more))
            .map(|it| self.finish(it.clone(), spec))
            .collect()
    }

    fn clusters(&self, spec: &Value) -> Result<Vec<Value>, Stop> {
        let mut all = Vec::new();
        let has_selector =
            entries(&spec["selector"]).any(|it| entries(it.1).next().is_some() || !it.1[0].is_null());
        for it in self.clusters.iter().filter(|it| it.has_secret || !has_selector) {
            if selects(&spec["selector"], &it.metadata["labels"])? {
                all.push(self.finish(json!({"name": it.name, "nameNormalized": normalize(&it.name), "server": it.server, "project": "", "metadata": it.metadata}), spec)?);
            }
        }
        Ok(if spec["flatList"] == true {
            vec![json!({"clusters": all})]
        } else {
            all
        })
    }

    fn git(&self, spec: &Value) -> Result<Vec<Value>, Stop> {
        let checkout = Checkout::new(self.scope, text(&spec["repoURL"]), text(&spec["revision"]), None);
        let wants_files = spec["directories"][0].is_null();
        let (mut paths, mut excluded) = (BTreeSet::new(), BTreeSet::new());
        for rule in items(&spec[if wants_files { "files" } else { "directories" }]) {
            // As in `git ls-files`, a star in the pattern of a file also matches slashes. Two stars and braces are not special.
            let pattern = text(&rule["path"])
                .replace("**", "*")
                .replace('{', "[{]")
                .replace('}', "[}]");
            let pattern = if wants_files { clean(&pattern) } else { pattern };
            let (matcher, literal) = (
                glob(&pattern, !wants_files)?,
                pattern.split(['*', '?', '[']).next().unwrap_or_default(),
            );
            let start = literal.rsplit_once('/').unwrap_or_default().0;
            if checkout.read(vec![start.to_owned()])?[0].is_none() {
                continue;
            }
            for file in checkout
                .list(start, true)?
                .iter()
                .map(|it| clean(&format!("{start}/{it}")))
            {
                let directories = file
                    .match_indices('/')
                    .map(|it| &file[..it.0])
                    .filter(|it| !it.starts_with('.') && !it.contains("/."));
                let candidates = if wants_files {
                    vec![&*file]
                } else {
                    directories.collect()
                };
                let found = if rule["exclude"] == true {
                    &mut excluded
                } else {
                    &mut paths
                };
                found.extend(
                    candidates
                        .into_iter()
                        .filter(|it| {
                            matcher.is_match(it) || wants_files && Path::new(it).starts_with(&pattern)
                        })
                        .map(str::to_owned),
                );
            }
        }
        let (paths, mut all) = (Vec::from_iter(&paths - &excluded), Vec::new());
        if !wants_files {
            return paths
                .iter()
                .map(|it| self.with_path(json!({}), it, None, spec))
                .collect();
        }
        for (path, content) in paths.iter().zip(checkout.read(paths.clone())?) {
            let (directory, file) = path.rsplit_once('/').unwrap_or((".", path));
            let document = parse_yaml(&content.unwrap_or_default()).in_file(path)?;
            for it in document.as_array().cloned().unwrap_or(vec![document]) {
                let parameters = fleet_api::helm_values::as_map(it)
                    .ok_or("it is not a map or a list of maps")
                    .in_file(path)?;
                all.push(self.with_path(parameters, directory, Some(file), spec)?);
            }
        }
        Ok(all)
    }

    fn with_path(
        &self,
        mut parameters: Value,
        directory: &str,
        file: Option<&str>,
        spec: &Value,
    ) -> Result<Value, Stop> {
        let (segments, mut path) = (Vec::from_iter(directory.split('/')), json!({}));
        for (key, name) in [("basename", segments.last().copied()), ("filename", file)] {
            if let Some(name) = name {
                (path[key], path[format!("{key}Normalized")]) = (json!(name), json!(normalize(name)));
            }
        }
        let own = if self.syntax.is_go {
            (path["path"], path["segments"]) = (json!(directory), json!(segments));
            json!({"path": path})
        } else {
            let indexed = segments
                .iter()
                .enumerate()
                .map(|it| (format!("path[{}]", it.0), json!(it.1)));
            flatten(&json!({"path": path}))
                .into_iter()
                .chain(indexed)
                .chain([("path".to_owned(), json!(directory))])
                .collect()
        };
        match given(&spec["pathParamPrefix"]) {
            Some(prefix) => parameters[prefix] = own,
            None => entries(&own).for_each(|it| parameters[it.0] = it.1.clone()),
        }
        self.finish(parameters, spec)
    }

    /// Renders the second generator of a matrix. Its `values` may instead refer to its own parameters.
    fn interpolate(&self, generator: &Value, parameters: &Value) -> Result<Value, Finding> {
        let (mut generator, mut values) = (generator.clone(), json!({}));
        for kind in ["clusters", "git"] {
            for (key, it) in entries(
                &generator
                    .pointer_mut(&format!("/{kind}/values"))
                    .map(Value::take)
                    .unwrap_or_default(),
            ) {
                values[kind]["values"][key] = Syntax {
                    missing_key: MissingKey::Error,
                    ..self.syntax
                }
                .value(it, parameters)
                .unwrap_or_else(|_| it.clone());
            }
        }
        generator = self.syntax.value(&generator, parameters)?;
        merge(&mut generator, &values);
        Ok(generator)
    }

    fn matrix(&self, spec: &Value) -> Result<Vec<Value>, Stop> {
        let ([first, second], mut all, mut is_pending) = (list(&spec["generators"]), Vec::new(), false)
        else {
            return Err("it needs exactly two".at("generators").into());
        };
        for outer in self.run(first)? {
            let results = self.run(&self.interpolate(second, &outer)?);
            // Going on requests the files of all at once.
            if results == Err(Stop::Pending) {
                is_pending = true;
                continue;
            }
            for mut inner in results? {
                if let Some((key, _)) = entries(&outer)
                    .find(|(key, value)| !self.syntax.is_go && inner.get(key).is_some_and(|it| it != *value))
                {
                    return Err(format!("its generators have different values for {key}").into());
                }
                merge(&mut inner, &outer);
                all.push(inner);
            }
            self.check_size(&all)?;
        }
        if is_pending { Err(Stop::Pending) } else { Ok(all) }
    }

    fn merge(&self, spec: &Value) -> Result<Vec<Value>, Stop> {
        let mut all = BTreeMap::new();
        for (index, generator) in items(&spec["generators"]).enumerate() {
            let mut seen = BTreeSet::new();
            for it in self.run(generator)? {
                let key = Value::from_iter(strings(&spec["mergeKeys"]).map(|key| (key, it[key].clone())))
                    .to_string();
                if !seen.insert(key.clone()) {
                    return Err(format!("two results have the keys {key}")
                        .at(format!("generators[{index}]"))
                        .into());
                } else if index == 0 {
                    all.insert(key, it);
                } else if let Some(base) = all.get_mut(&key) {
                    merge(base, &it);
                }
            }
        }
        Ok(all.into_values().collect())
    }
}
