//! Moves the references that clusters share into an [index].

use std::sync::Arc;

use fleet_api::apps::Description;
use fleet_api::index;
use serde_json::Value;

use super::object::RenderedObject;
use super::pack::{Item, MIN_SAVED_BYTES, Packing, length, missing_chunks};
use crate::overrides::Applied;

/// Whether an entry belongs in the index. What may differ between clusters does not, and neither does what guards data, which
/// must be known even if the index is lost.
fn is_indexed(item: &Item<'_>, raw: &Value) -> bool {
    let object = &item.object;
    *raw == object.reference && item.divided.is_none() && object.applied.is_empty() && !object.guards_data
}

/// Returns the indexed form of `raw`, which has an entry for each item, and the Payload to store first, if that is worth it.
pub(super) fn pack(
    items: &[Item<'_>],
    raw: &[Value],
    packing: &Packing<'_>,
) -> Option<(Vec<Value>, Vec<Value>)> {
    let is_stored = packing.stored?;
    let shared = Vec::from_iter(
        items
            .iter()
            .zip(raw)
            .map(|(item, raw)| is_indexed(item, raw).then_some(&item.object)),
    );
    if shared
        .iter()
        .flatten()
        .map(|it| length(&it.reference))
        .sum::<usize>()
        < MIN_SAVED_BYTES
    {
        return None;
    }
    let render = || {
        let document = index::document(shared.iter().map(|it| it.map(|it| &it.reference)));
        Some(RenderedObject::new(&document, Applied::default()))
    };
    let payload = match packing.cache {
        Some(cache) => cache.object(
            &Vec::from_iter(shared.iter().map(|it| it.map(|it| &it.digest))),
            render,
        ),
        None => render().map(Arc::new),
    };
    // The controllers read an index from one Payload, which has room for about 3,500 references.
    let payload = payload.filter(|it| it.chunks.len() == 1)?;
    let own = raw
        .iter()
        .zip(&shared)
        .filter(|it| it.1.is_none())
        .map(|it| it.0.clone());
    let entries = std::iter::once(index::to_entry(&payload.digest, payload.json.len())).chain(own);
    Some((entries.collect(), missing_chunks(&payload, is_stored)))
}

/// Makes the spec in a patch of `current`, which has the plain form, keep or set an index.
pub(super) fn adjust_patch(patch: &mut Value, current: &Value, indexed: Option<&[Value]>) {
    let is_unchanged = Description::view(patch).spec().raw() == Description::view(current).spec().raw();
    match (patch["spec"].as_object_mut(), indexed) {
        (Some(spec), Some(raw)) => drop(spec.insert("raw".to_owned(), raw.into())),
        (Some(spec), None) if is_unchanged => drop(spec.remove("raw")),
        (Some(_) | None, _) => {}
    }
}
