//! What the parent does for charts in every sync mode: it looks for each HelmChart in its repository ([`verify`]), and
//! copies pull secrets to where the clusters can read them ([`pull_secrets`]).

mod pull_secrets;
mod verify;

use std::sync::Arc;

use api::apps;
use distribution::{base, release};
use machinery::meta;
use runtime::CancellationToken;
use serde_json::Value;

use crate::shared::Shared;

/// Runs until the token is cancelled.
pub(crate) async fn run(shared: &Shared, stop: &CancellationToken) {
    tokio::join!(verify::run(shared, stop), pull_secrets::run(shared, stop));
}

/// The HelmChart, after overrides, that a HelmRelease was rendered from; `None` if the release or its Description is not
/// as the controllers wrote it. A child can edit both, and would otherwise choose which Secret the parent copies for it
/// and which chart runs on the hub.
pub(crate) fn rendered_from(shared: &Shared, helm_release: &Value) -> Option<Value> {
    let get = |resource: &machinery::ApiResource, name: &str| -> Option<Arc<Value>> {
        shared
            .cache(resource)
            .get(Some(meta::namespace(helm_release)), name)
    };
    let description = get(&apps::DESCRIPTIONS, &meta::controller(helm_release)?.name)?;
    let base = get(&apps::BASES, base::name_of_base(meta::name(&description))?)?;
    release::rendered_from(&base, &description, helm_release)
}
