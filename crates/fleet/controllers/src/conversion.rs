//! Converts the objects that earlier releases have stored, once when the controllers start to lead.

use std::collections::BTreeSet;
use std::time::Duration;

use distribution::revision::standalone;
use fleet_api::annotations::{APPLIED_OBJECTS, CHANGE_SET};
use fleet_api::apps::{self, SUBSCRIPTIONS};
use fleet_api::change_set;
use fleet_api::kubernetes::SECRETS;
use fleet_api::resolver::Resolver;
use k8s_client::controller::{Action, Context, Plan};
use k8s_client::{Error, ListOptions};
use machinery::meta;
use runtime::Chain;
use serde_json::{Map, Value, json};

use crate::{Config, Controller};

/// How long the controllers wait for the conversion. One object that cannot be written must not stop all delivery.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_BACKOFF: Duration = Duration::from_mins(1);

/// Begins a change set that never completes, and so freezes its Subscription. Releases up to 0.6.0 set it and ignored it.
const GUARD_PREFIX: &str = "copies-need-newer-controllers.tombolo.";
/// Ends the name of an empty Secret that releases up to 0.6.0 added to a [standalone] history.
const BARRIER_SUFFIX: &str = ".use-a-newer-tombolo";

/// Retries until everything is converted or the context is stopped.
pub(crate) async fn run(config: &Config, context: &Context) {
    if !config.controllers.contains(&Controller::Deployer) {
        return;
    }
    let converted = k8s_client::poll_until_some("the conversion", MAX_BACKOFF, context.env(), || async {
        let result = convert(context).await;
        if let Err(error) = &result {
            tracing::warn!(error = %Chain(error), "cannot convert stored objects, retrying");
        }
        result.map(Some)
    });
    context.stop().run_until_cancelled(converted).await;
}

async fn convert(context: &Context) -> Result<(), Error> {
    let all = ListOptions {
        omit: apps::available_details(&SUBSCRIPTIONS),
        ..ListOptions::default()
    };
    let histories = ListOptions::labels(standalone::OWNER);
    let subscriptions = context.client().list_all(&SUBSCRIPTIONS, None, &all).await?;
    let secrets = context.client().list_all(&SECRETS, None, &histories).await?;
    let mut result = Ok(());
    for action in plan(&subscriptions.items, &secrets.items) {
        let written = context.execute(Plan::from_iter([action])).await;
        result = result.and(written.map(drop));
    }
    result
}

/// `secrets` are those of all standalone histories.
fn plan(subscriptions: &[Value], secrets: &[Value]) -> Vec<Action> {
    let owners = BTreeSet::from_iter(
        secrets
            .iter()
            .filter_map(|it| Some((meta::namespace(it), meta::label(it, standalone::OWNER)?))),
    );
    let patches = subscriptions.iter().filter_map(|it| {
        let has_history = owners.contains(&(meta::namespace(it), meta::uid(it)));
        let mut annotations = Map::new();
        // Only its history tells that it is an application.
        if has_history && !Resolver::new(it).is_application() {
            annotations.insert(APPLIED_OBJECTS.to_owned(), json!("[]"));
        }
        if change_set::from_object(it).is_some_and(|set| set.starts_with(GUARD_PREFIX)) {
            annotations.insert(CHANGE_SET.to_owned(), Value::Null);
        }
        let patch =
            json!({"metadata": {"resourceVersion": meta::resource_version(it), "annotations": annotations}});
        (!annotations.is_empty()).then(|| Action::patch(&SUBSCRIPTIONS, it, patch))
    });
    let barriers = secrets
        .iter()
        .filter(|it| meta::name(it).ends_with(BARRIER_SUFFIX));
    patches
        .chain(barriers.map(|it| Action::delete(&SECRETS, it)))
        .collect()
}
