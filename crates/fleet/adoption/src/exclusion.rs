//! What a root's `spec.exclude` means for a tree.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::annotations::KEEP;
use fleet_api::sources::Source;
use machinery::meta;
use serde_json::Value;

use crate::{Fingerprint, Object, Part, Tree};

/// Returns whether a root excludes a definition, by its own name or by that of its Source.
pub(crate) fn is_excluded(root: &Value, source: &str, definition: &Value) -> bool {
    Source::view(root).spec().exclude().iter().any(|it| it == source)
        || fleet_api::roots::is_excluded(
            root,
            meta::kind(definition),
            meta::namespace(definition),
            meta::name(definition),
        )
}

/// Returns the namespaces in which excluded definitions are known to have objects.
fn namespaces(root: &Value, tree: &Tree) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for application in tree.values() {
        let parts = || application.content.parts.iter();
        let inner = parts().flat_map(|it| it.definitions.iter().map(|it| &it.0).chain(&it.skipped));
        let inner = inner.filter(|it| application.is_excluded || is_excluded(root, "", it));
        let own = parts()
            .flat_map(|it| &it.objects)
            .chain([&application.definition]);
        for object in own.filter(|_| application.is_excluded).chain(inner) {
            let spec = &object["spec"];
            let destinations = [spec, &spec["template"]["spec"]].map(|it| &it["destination"]["namespace"]);
            let named = destinations
                .into_iter()
                .chain([&spec["targetNamespace"], &object["metadata"]["namespace"]]);
            all.extend(named.filter_map(Value::as_str).map(str::to_owned));
        }
    }
    all
}

/// Marks those Namespaces to be kept. A Namespace would otherwise take with it the objects that the hub has never delivered.
pub(crate) fn keep_namespaces(root: &Value, tree: &mut Tree) {
    if Source::view(root).spec().exclude().is_empty() {
        return;
    }
    let names = namespaces(root, tree);
    let is_needed = |it: &Object| meta::kind(it) == "Namespace" && names.contains(meta::name(it));
    let keep = |object: &Object| {
        let mut kept = Value::clone(object);
        meta::set_annotation(&mut kept, KEEP, "true");
        Object::from(kept)
    };
    for application in tree.values_mut() {
        let Some(part) = application
            .content
            .parts
            .first_mut()
            .filter(|it| it.objects.iter().any(is_needed))
        else {
            continue;
        };
        let objects = Vec::from_iter(
            part.objects
                .iter()
                .map(|it| if is_needed(it) { keep(it) } else { it.clone() }),
        );
        *part = Arc::new(Part {
            fingerprint: Fingerprint::of(&objects),
            objects,
            ..Part::clone(part)
        });
        application.content.finish();
    }
}
