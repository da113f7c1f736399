//! Composes the values of a HelmRelease. No message quotes one.

use codec::yaml::{self, Duplicates};
use fleet_api::releases::{SEALED_VALUES, VALUES};
use fleet_api::secret;
use machinery::json::{items, text};
use machinery::meta;
use serde_json::{Value, json};

use crate::Id;
use crate::helm_values::{Segment, as_map, merge, parse_path, parse_value, set};
use crate::scope::{Scope, Stop};

/// The values of an application's releases must fit in one Description.
const MAX_BYTES: usize = 700 << 10;
const OTHER_TYPE: &str = "targetPath leads through a value of another type";

/// Adds the values to the HelmChart.
pub(super) fn add(definition: &Value, scope: &Scope<'_>, chart: &mut Value) -> Result<(), Stop> {
    let [inline, references] = ["values", "valuesFrom"].map(|it| &definition["spec"][it]);
    let inline = as_map(inline.clone()).ok_or_else(|| "spec.values: it must be a map".to_owned())?;
    let mut all = Values {
        referenced: json!({}),
        inline,
    };
    let (mut public, mut sources) = (all.clone(), Vec::new());
    for (index, reference) in items(references).enumerate() {
        let (kind, id) = (
            meta::kind(reference),
            Id::new(meta::namespace(definition), text(&reference["name"])),
        );
        let (field, key) = (
            format!("spec.valuesFrom[{index}]"),
            reference["valuesKey"].as_str().unwrap_or("values.yaml"),
        );
        let (object, title) = (
            scope.object(kind, &id).map_err(|it| it.at(&field))?,
            format!("key {key} of {kind} {id}"),
        );
        let failed = |problem: &str| Stop::Hold(format!("{field}: {title}: {problem}"));
        let content = match kind {
            "Secret" => object["stringData"][key]
                .as_str()
                .map(str::to_owned)
                .or_else(|| secret::text(&object, key)),
            _ => object["data"][key].as_str().map(str::to_owned),
        };
        if content.is_none() && reference["optional"] == true {
            continue;
        }
        let content = content.ok_or_else(|| failed("it does not exist"))?;
        all.add(reference, &content).map_err(failed)?;
        if kind == "Secret" {
            sources.push(title);
        } else {
            // It can fail only where a Secret has changed the type of a value.
            public.add(reference, &content).ok();
        }
    }
    let all = all.finish();
    if all.to_string().len() > MAX_BYTES {
        return Err(format!(
            "spec.values: with valuesFrom, they are larger than {} KiB",
            MAX_BYTES >> 10
        )
        .into());
    }
    chart[VALUES] = public.finish();
    if !sources.is_empty() {
        chart[SEALED_VALUES] = json!({"sources": sources, VALUES: all});
    }
    Ok(())
}

#[derive(Clone)]
struct Values {
    referenced: Value,
    inline: Value,
}

impl Values {
    fn add(&mut self, reference: &Value, content: &str) -> Result<(), &'static str> {
        let Some(path) = reference["targetPath"].as_str().filter(|it| !it.is_empty()) else {
            let documents = yaml::parse_with(content, Duplicates::LastWins, &Default::default()).ok();
            let values = documents.and_then(|it| as_map(it.into_iter().next().unwrap_or_default()));
            merge(&mut self.referenced, &values.ok_or("it is not a YAML map")?);
            return Ok(());
        };
        let path = parse_path(path).ok_or("targetPath must be a path such as a.b[0].c")?;
        let value = if reference["literal"] == true {
            json!(content)
        } else {
            const QUOTES: [char; 2] = ['\'', '"'];
            let is_quoted = QUOTES
                .iter()
                .any(|it| content.starts_with(*it) && content.ends_with(*it));
            parse_value(
                if is_quoted {
                    content.trim_matches(QUOTES)
                } else {
                    content
                },
                is_quoted,
            )
            .ok_or("it has a comma or brace; escape that with a backslash, or set literal")?
        };
        if self.overwrites_inline(&path) {
            set(&mut self.inline, &path, value.clone()).ok_or(OTHER_TYPE)?;
        }
        merge(&mut self.referenced, &self.inline);
        set(&mut self.referenced, &path, value).ok_or(OTHER_TYPE)
    }

    /// Flux merges the inline values last. A `targetPath` still wins within a list or map that no earlier reference has
    /// brought in, because Flux then edits the inline one in place.
    fn overwrites_inline(&self, path: &[Segment]) -> bool {
        let (mut referenced, mut inline) = (&self.referenced, &self.inline);
        for segment in &path[..path.len() - 1] {
            let Segment::Key(key) = segment else { break };
            (referenced, inline) = (&referenced[key], &inline[key]);
            if inline.is_array() || inline.is_object() && !referenced.is_object() {
                return true;
            }
        }
        false
    }

    fn finish(mut self) -> Value {
        merge(&mut self.referenced, &self.inline);
        self.referenced
    }
}
