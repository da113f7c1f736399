//! The rules for custom resources beyond their schema.

use std::collections::BTreeSet;

use crate::{Field, Generation, Strategy};

/// The strategy of every custom resource.
pub static CUSTOM: Strategy = Strategy {
    warn: Some(warn_finalizers),
    status_preserves: crate::Preserved::All,
    generation: Generation::Content,
    unconditional_update: false,
    ..Strategy::PLAIN
};

fn warn_finalizers(object: Field<'_>) {
    let finalizers = object.at("metadata.finalizers");
    let mut added: BTreeSet<&str> = finalizers.items().map(|name| name.text()).collect();
    let old_finalizers = finalizers.with_value(finalizers.old());
    for name in
        old_finalizers
            .items()
            .map(|name| name.text())
            .chain(["orphan", "foregroundDeletion", "kubernetes"])
    {
        added.remove(name);
    }
    for name in added.into_iter().filter(|name| !name.contains('/')) {
        let path_hint = if name.contains('.') {
            " including a path (/)"
        } else {
            ""
        };
        finalizers.warn(format_args!(
            "{name:?}: prefer a domain-qualified finalizer name{path_hint} to avoid accidental conflicts with other \
             finalizer writers"
        ));
    }
}
