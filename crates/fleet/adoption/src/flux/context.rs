//! Finds the applications of a directory on which no other translation depends, and what theirs depends on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::roots::RequiredState;

use super::inventory::Inventory;
use crate::{Application, Fingerprint, Lookups, Tree};

/// Returns the applications whose objects the translation of others reads.
fn providers<'a>(
    tree: &'a Tree,
    inventory: &'a Inventory,
    lookups: &BTreeMap<String, Lookups>,
) -> BTreeSet<&'a str> {
    let mut all = BTreeSet::from_iter(
        lookups
            .values()
            .flatten()
            .filter_map(|it| inventory.provider(&it.0, &it.1)),
    );
    for application in tree.values() {
        let checked = application
            .content
            .terms
            .requires
            .iter()
            .filter(|it| matches!(it.state, RequiredState::Object(_)));
        all.extend(
            checked
                .map(|it| &it.subscription)
                .chain(&application.ancestors)
                .map(String::as_str),
        );
    }
    if tree.values().any(|it| it.content.terms.service_account.is_some()) {
        all.extend(inventory.with_rbac.iter().map(|it| &**it));
    }
    all
}

/// A tenant's releases depend on all RBAC objects, and what is not delivered may change a health check, or keep a Namespace.
fn is_plain(application: &Application) -> bool {
    !application.ancestors.is_empty()
        && application.content.parts.iter().all(|it| it.skipped.is_empty())
        && application.content.terms.service_account.is_none()
        && application
            .content
            .parts
            .iter()
            .skip(1)
            .all(|it| !it.objects.is_empty())
}

/// Sets [`Application::lookups`] and [`Application::context`]. `lookups` are those of each application, and `known` lets directories share equal ones.
pub(super) fn add(
    tree: &mut Tree,
    inventory: &Inventory,
    mut lookups: BTreeMap<String, Lookups>,
    known: &mut BTreeSet<Arc<Lookups>>,
) {
    for (name, own) in &mut lookups {
        own.retain(|it| inventory.provider(&it.0, &it.1) != Some(name));
    }
    let providers = BTreeSet::from_iter(
        providers(tree, inventory, &lookups)
            .into_iter()
            .map(str::to_owned),
    );
    for (name, application) in tree {
        let own = lookups.remove(name).unwrap_or_default();
        application.lookups = known.get(&own).cloned().unwrap_or_else(|| own.into());
        known.insert(Arc::clone(&application.lookups));
        if is_plain(application) && !providers.contains(name) {
            // A skipped application has the lookups of all its directories, so only those that succeed count.
            let found = Vec::from_iter(
                application
                    .lookups
                    .iter()
                    .filter_map(|it| inventory.find(&it.0, &it.1)),
            );
            application.context = Some(Fingerprint::of(&(
                &application.definition,
                &application.content.terms,
                found,
            )));
        }
    }
}
