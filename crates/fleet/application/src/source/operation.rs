//! Reads and changes Sources themselves.

use std::sync::Arc;

use fleet_api::sources::{self, FETCH, FORCE, SOURCES};
use fleet_client::{Hub, Lister as _, SubscriptionName};
use jiff::Timestamp;
use k8s_client::Patch;
use machinery::meta;
use serde_json::{Value, json};

use crate::Error;
use crate::subscription::ClusterSelector;

#[derive(Debug, Clone)]
pub enum Operation {
    /// Creates a Source with this `spec`, in which nulls are absent fields.
    Add {
        spec: Value,
        /// `None` for a Source with `target: hub`.
        to: Option<ClusterSelector>,
    },
    Sync {
        force: bool,
        now: Timestamp,
    },
    Suspend,
    Resume,
}

/// Gets the Source of a Subscription, if it has one that the user may read.
///
/// # Errors
/// Returns an [`Error`] if the hub does not respond.
pub async fn of_subscription(hub: &Hub, name: &SubscriptionName) -> Result<Option<Value>, Error> {
    match hub
        .client
        .get_opt(&SOURCES, Some(&name.namespace), &name.name)
        .await
    {
        Err(error) if error.is_forbidden() => Ok(None),
        found => found.map_err(Error::hub(format!("cannot get Source {name}"))),
    }
}

/// Lists the Sources of a Source's Team, or those outside Teams.
///
/// # Errors
/// Returns an [`Error`] if the hub does not respond.
pub async fn of_same_team(hub: &Hub, source: &Value) -> Result<Vec<Arc<Value>>, Error> {
    let listed = match hub.client.objects(&SOURCES, None, "").await {
        Err(error) if error.is_forbidden() => {
            hub.client
                .objects(&SOURCES, Some(meta::namespace(source)), "")
                .await
        }
        listed => listed,
    };
    let mut all = match listed {
        Err(error) if error.is_forbidden() => Vec::new(),
        listed => listed.map_err(Error::hub("cannot list Sources"))?,
    };
    let tenancy = fleet_client::teams::tenancy(&hub.client).await?;
    let team = |it: &Value| {
        tenancy
            .owner(meta::namespace(it))
            .team()
            .map(|it| it.team.clone())
    };
    all.retain(|it| team(it) == team(source));
    Ok(all)
}

/// Creates or changes a Source, and returns it.
///
/// # Errors
/// Returns an [`Error`] if a new Source is invalid, or the hub refuses the write.
pub async fn change(hub: &Hub, name: &SubscriptionName, operation: Operation) -> Result<Value, Error> {
    let namespace = hub
        .scope
        .namespace_for(&SOURCES, if name.is_bare { "" } else { &name.namespace })?;
    let name = &*name.name;
    let title = format!("Source {}/{name}", namespace.unwrap_or_default());
    let patch = async |patch: Value| {
        hub.client
            .patch(&SOURCES, namespace, name, None, Patch::Merge, &patch)
            .await
    };
    let written = match operation {
        Operation::Add { spec, to } => {
            let mut source = json!({
                "apiVersion": SOURCES.api_version(), "kind": SOURCES.kind,
                "metadata": {"name": name}, "spec": {},
            });
            match to {
                Some(to) => source["spec"]["clusterSelector"] = to.0,
                None => source["spec"]["target"] = json!(sources::SourceTarget::Hub),
            }
            machinery::patch::merge_patch(&mut source["spec"], &spec);
            hub::validate(&Value::Null, &source)
                .map_err(|problem| fleet_client::Error::Usage(format!("{title}: {problem}")))?;
            hub.client.create(&SOURCES, namespace, &source).await
        }
        Operation::Sync { force, now } => {
            let annotations = json!({FETCH: now.to_string(), FORCE: force.then(|| now.to_string())});
            patch(json!({"metadata": {"annotations": annotations}})).await
        }
        Operation::Suspend => patch(json!({"spec": {"suspend": true}})).await,
        Operation::Resume => patch(json!({"spec": {"suspend": null}})).await,
    };
    written.map_err(Error::hub(format!("cannot write {title}")))
}
