//! Writes the [`Outline`] of an application on its Source. Pure.

use std::collections::BTreeMap;

use adoption::Application;
use adoption::flux::HELM_RELEASE;
use fleet_api::roots::{Outline, Written};
use machinery::json::{entries, text};
use machinery::meta;
use serde_json::{Value, json};

/// With the Source's other annotations.
const MAX_BYTES: usize = 32 << 10;
/// The limit on the variants of one definition.
const MAX_VARIANTS: usize = 3;

fn masked(definition: &Value) -> Value {
    let mut spec = definition["spec"].clone();
    distribution::mask::values(&mut spec);
    let metadata = json!({"namespace": meta::namespace(definition), "name": meta::name(definition)});
    json!({"apiVersion": definition["apiVersion"], "kind": definition["kind"], "metadata": metadata, "spec": spec})
}

/// Annotates the planned Source of an application with these variants.
pub(super) fn record(source: &mut Value, directories: &[(&str, Option<&Application>)]) {
    let defined = Vec::from_iter(directories.iter().filter_map(|it| Some((it.0, it.1?))));
    let own = defined.iter().map(|(directory, it)| {
        let locations = it.content.parts.first().map_or(&[][..], |it| &it.locations);
        (*directory, &it.definition, &it.position, locations)
    });
    let releases = defined.iter().flat_map(|(directory, it)| {
        let all = it.content.parts.iter().flat_map(|it| &it.definitions);
        all.filter(|it| meta::kind(&it.0) == HELM_RELEASE)
            .map(|it| (*directory, &it.0, &it.1, &[][..]))
    });
    let (mut distinct, mut counts) = (Vec::new(), BTreeMap::<_, usize>::new());
    for found in own.chain(releases) {
        let count = counts.entry((found.1.fingerprint, found.3)).or_default();
        distinct.extend((*count == 0).then_some(found));
        *count += 1;
    }
    let used: usize = entries(&source["metadata"]["annotations"])
        .map(|it| text(it.1).len())
        .sum();
    let (mut outline, mut room, mut variants) = (
        Outline::default(),
        MAX_BYTES.saturating_sub(used),
        BTreeMap::<_, usize>::new(),
    );
    for (directory, definition, position, locations) in distinct {
        let is_release = meta::kind(definition) == HELM_RELEASE;
        let shown = variants
            .entry(is_release.then(|| adoption::Id::of(definition)))
            .or_default();
        *shown += 1;
        let count = Some(counts[&(definition.fingerprint, locations)]).filter(|it| *it < defined.len());
        let written = (*shown <= MAX_VARIANTS).then(|| Written {
            object: masked(definition),
            position: position.clone(),
            directory: count.map_or("", |_| directory).to_owned(),
            locations: locations.to_vec(),
            others: count.map_or(0, |it| it - 1),
        });
        match written.and_then(|it| Some((room.checked_sub(json!(it).to_string().len())?, it))) {
            Some((left, written)) => {
                room = left;
                outline.definitions.push(written);
            }
            None => outline.omitted += 1,
        }
    }
    if outline != Outline::default() {
        meta::set_annotation(source, Outline::ANNOTATION, &json!(outline).to_string());
    }
}
