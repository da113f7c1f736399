//! The hub's chart controllers, which run in every sync mode. [`verify`] looks up each HelmChart in its repository, and
//! [`pull_secrets`] copies pull secrets to where the clusters can read them.

mod pull_secrets;
mod verify;

use std::sync::Arc;

use distribution::{render::base, render::release};
use fleet_api::apps;
use k8s_client::Change;
use machinery::meta;
use runtime::CancellationToken;
use serde_json::Value;

pub(crate) use self::pull_secrets::source_of;
use crate::shared::Shared;

/// Runs until the token is cancelled.
pub(crate) async fn run(shared: &Shared, stop: &CancellationToken) {
    tokio::join!(verify::run(shared, stop), pull_secrets::run(shared, stop));
}

/// Returns whether an object was created or deleted, or its spec changed.
fn is_edit(change: &Change) -> bool {
    let generation = |it: &Value| (meta::uid(it).to_owned(), meta::generation(it));
    change.old.as_deref().map(generation) != change.new.as_deref().map(generation)
}

/// Returns the Base and the overridden HelmChart that a HelmRelease was rendered from, or `None` if the release or its
/// Description differs from what the controllers wrote. A member can edit both, and could otherwise choose which Secret
/// the hub copies for it and which chart runs on the hub.
pub(crate) fn rendered_from(shared: &Shared, helm_release: &Value) -> Option<(Arc<Value>, Value)> {
    let get = |resource: &machinery::ApiResource, name: &str| -> Option<Arc<Value>> {
        shared
            .cache(resource)
            .get(Some(meta::namespace(helm_release)), name)
    };
    let description = get(&apps::DESCRIPTIONS, &meta::controller(helm_release)?.name)?;
    let base = get(&apps::BASES, base::base_name(meta::name(&description))?)?;
    let has_helper = |url: &str| shared.helm.credential_helper(url).is_some();
    let chart = release::rendered_from(&base, &description, helm_release, &has_helper)?;
    Some((base, chart))
}
