//! Applies a source's `kustomize` settings to its kustomization, as `kustomize edit` would.

use std::sync::Arc;

use machinery::json::{entries, items, strings, text};
use machinery::meta;
use serde_json::{Value, json};

use super::given;
use super::source::Builder;
use crate::request::Output;
use crate::scope::Stop;
use crate::{Built, Describe as _};

/// Appends an item, in place of one with the same name.
fn put(list: &mut Value, item: Value) {
    let others = Vec::from_iter(
        items(list)
            .filter(|it| item["name"].is_null() || it["name"] != item["name"])
            .cloned(),
    );
    *list = others.into_iter().chain([item]).collect();
}

/// Parses `[NAME=]IMAGE[:TAG][@DIGEST]`, in which `*` keeps that part of a known entry.
fn image(written: &str, known: &Value) -> Value {
    let (name, image) = written
        .split_once('=')
        .map_or((None, written), |it| (Some(it.0), it.1));
    let (image, digest) = image.split_once('@').unwrap_or((image, ""));
    let (image, tag) = image
        .rsplit_once(':')
        .filter(|it| !it.1.contains('/'))
        .unwrap_or((image, ""));
    let known = items(known)
        .find(|it| it["name"] == name.unwrap_or(image))
        .unwrap_or_default();
    let parts = [
        ("name", name.unwrap_or(image)),
        ("newName", name.map_or("", |_| image)),
        ("newTag", tag),
        ("digest", digest),
    ];
    parts
        .into_iter()
        .map(|(key, it)| (key, if it == "*" { text(&known[key]) } else { it }))
        .filter(|it| !it.1.is_empty())
        .collect()
}

impl Builder<'_> {
    pub(super) fn kustomization(&self, file: &str) -> Result<Arc<Built>, Stop> {
        let mut edited = None;
        if entries(&self.source["kustomize"]).next().is_some() {
            edited = Some(self.edit(self.document(file)?).at("kustomize")?.into());
        }
        self.checkout.build(&self.path, Output::Kustomized(edited))
    }

    fn edit(&self, mut document: Value) -> Result<Value, Stop> {
        let settings = &self.source["kustomize"];
        for field in ["namePrefix", "nameSuffix", "namespace"]
            .into_iter()
            .filter(|it| given(&settings[it]).is_some())
        {
            document[field] = settings[field].clone();
        }
        for written in strings(&settings["images"]) {
            let entry = image(&self.substitute(written)?, &document["images"]);
            put(&mut document["images"], entry);
            if let Some(all) = document["images"].as_array_mut() {
                all.sort_by(|a, b| text(&a["name"]).cmp(text(&b["name"])));
            }
        }
        for it in items(&settings["replicas"]) {
            let count = it["count"]
                .as_i64()
                .or(text(&it["count"]).parse().ok())
                .ok_or_else(|| format!("{}: it is not a number", it["count"]).at("replicas"))?;
            put(
                &mut document["replicas"],
                json!({"name": it["name"], "count": count}),
            );
        }
        for (field, force, is_label) in [
            ("commonLabels", "forceCommonLabels", true),
            ("commonAnnotations", "forceCommonAnnotations", false),
        ] {
            for (key, value) in entries(&settings[field]) {
                let value = if is_label || settings["commonAnnotationsEnvsubst"] == true {
                    self.substitute(text(value))?
                } else {
                    text(value).to_owned()
                };
                let value = json!(
                    value
                        .strip_prefix('"')
                        .and_then(|it| it.strip_suffix('"'))
                        .unwrap_or(&value)
                );
                if is_label && settings["labelWithoutSelector"] == true {
                    put(
                        &mut document["labels"],
                        json!({"pairs": {key: value}, "includeTemplates": settings["labelIncludeTemplates"] == true}),
                    );
                } else if meta::ensure_map(&mut document, field)
                    .insert(key.clone(), value)
                    .is_some()
                    && settings[force] != true
                {
                    return Err(format!("the kustomization already has {key}")
                        .remedy(format!("set {force}"))
                        .at(field)
                        .into());
                }
            }
        }
        items(&settings["patches"]).for_each(|it| put(&mut document["patches"], it.clone()));
        let found = self.checkout.read(
            strings(&settings["components"])
                .map(|it| self.resolve(it))
                .collect(),
        )?;
        for (component, found) in items(&settings["components"]).zip(found) {
            if (found.is_some() || settings["ignoreMissingComponents"] != true)
                && items(&document["components"]).all(|it| it != component)
            {
                put(&mut document["components"], component.clone());
            }
        }
        Ok(document)
    }
}
