//! Passes the terms of a cluster's variant on to its Descriptions.

use std::collections::BTreeSet;

use fleet_api::roots::Requirement;
use fleet_api::teams::Owner;
use fleet_api::terms::{self, LEAVING, REPLACES, REQUIRES, SERVICE_ACCOUNT};
use machinery::meta;
use serde_json::{Value, json};

use super::attached::{Attached, Selection};
use super::base::{View, current_generic};
use super::description::cluster;
use super::object::RenderCache;
use crate::{Feed, sync};

/// Returns the annotations of a variant's Descriptions.
///
/// # Errors
/// If its terms cannot be met in the cluster.
pub(super) fn annotations(
    view: &View<'_>,
    owner: &Owner,
    selection: &Selection<'_>,
) -> Result<Vec<(&'static str, String)>, String> {
    let Some(terms) = selection.terms else {
        // Objects are deleted on the terms on which they were delivered.
        let last =
            current_generic(view).filter(|it| selection.templates.is_empty() && terms::is_from_root(it));
        let inherit = |key| Some((key, meta::annotation(last?, key)?.to_owned()));
        let inherited = [REPLACES, SERVICE_ACCOUNT, REQUIRES]
            .into_iter()
            .filter_map(inherit);
        return Ok(inherited
            .chain(last.map(|_| (LEAVING, "true".to_owned())))
            .collect());
    };
    if !cluster(view).is_some_and(sync::deploys_extensions) {
        return Err("the cluster's agent does not support the applications of a root; upgrade it".to_owned());
    }
    if let Some((bounds, account)) = owner.team().zip(terms.service_account.as_ref()) {
        return Err(format!(
            "a root of Team {:?} acts as that Team, and cannot act as ServiceAccount {account}",
            bounds.team
        ));
    }
    let required = BTreeSet::from_iter(
        terms
            .requires
            .iter()
            .filter(|it| !it.initially)
            .map(|it| &*it.subscription),
    );
    let all = [
        (REPLACES, json!(terms.replaces).as_str().map(str::to_owned)),
        (SERVICE_ACCOUNT, terms.service_account.clone()),
        (
            terms::NAMESPACED_KINDS,
            Some(terms.namespaced_kinds.join(",")).filter(|it| !it.is_empty()),
        ),
        (
            REQUIRES,
            (!required.is_empty()).then(|| Vec::from_iter(required).join(",")),
        ),
    ];
    Ok(all
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect())
}

/// Returns what the variant of a ManagedCluster requires, given the templates of the application's directories.
pub fn requirements(
    templates: &[(&Feed, &Value)],
    cluster: &Value,
    cache: &RenderCache,
) -> Option<Vec<Requirement>> {
    let attached = Attached::new(templates, Some(cache)).ok()?;
    Some(
        attached
            .select(Some(cluster), &|| false)
            .ok()?
            .terms?
            .requires
            .clone(),
    )
}
