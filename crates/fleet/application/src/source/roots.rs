//! What commands read and change of a [root](fleet_api::roots)'s applications on the hub.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::feed::Feed;
use fleet_api::rollouts::{ROLLOUTS, Rollout};
use fleet_api::roots::ROOT;
use fleet_api::sources::{SOURCES, SYNCED, Source};
use fleet_client::{Hub, Lister as _};
use k8s_client::{FieldValidation, Patch};
use machinery::{ApiResource, conditions, meta};
use serde_json::{Value, json};

use crate::Error;

/// The annotation of a root with the commit that is being handed back.
pub const HANDING_BACK: &str = "apps.tombolo.io/handing-back";

const POLL_INTERVAL: Duration = Duration::from_millis(300);

async fn list(
    hub: &Hub,
    resource: ApiResource,
    root: &Value,
    selector: &str,
) -> Result<Vec<Arc<Value>>, Error> {
    let listed = hub
        .client
        .objects(&resource, Some(meta::namespace(root)), selector)
        .await;
    listed.map_err(Error::hub(format!("cannot list {}s", resource.kind)))
}

/// Lists the Sources of a root's applications.
pub async fn applications(hub: &Hub, root: &Value) -> Result<Vec<Arc<Value>>, Error> {
    let mut all = list(hub, SOURCES, root, &format!("{ROOT}={}", meta::name(root))).await?;
    all.retain(|it| Source::view(it).root() == Some(meta::name(root)));
    Ok(all)
}

/// Waits until a root has only applications that are done, and returns them.
pub async fn await_all(
    hub: &Hub,
    root: &Value,
    wait: Duration,
    is_done: impl Fn(&Value) -> bool,
) -> Result<Vec<Arc<Value>>, Error> {
    let started = tokio::time::Instant::now();
    loop {
        let all = applications(hub, root).await?;
        match all
            .iter()
            .find(|it| !is_done(it))
            .map(|it| meta::namespaced_name(it))
        {
            None => return Ok(all),
            Some(name) if started.elapsed() > wait => return Err(Error::Unfinished { name, limit: wait }),
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Lists each of a root's applications with its Subscription, or with null.
pub async fn deliveries(hub: &Hub, root: &Value) -> Result<Vec<(Arc<Value>, Arc<Value>)>, Error> {
    let (sources, all) = (
        applications(hub, root).await?,
        list(hub, SUBSCRIPTIONS, root, "").await?,
    );
    let mut all = BTreeMap::from_iter(all.iter().map(|it| (meta::name(it), Arc::clone(it))));
    Ok(sources
        .iter()
        .map(|it| (Arc::clone(it), all.remove(meta::name(it)).unwrap_or_default()))
        .collect())
}

/// Lists the Rollouts of a root's applications.
pub async fn rollouts(hub: &Hub, root: &Value) -> Result<Vec<Arc<Value>>, Error> {
    let (sources, mut all) = (
        applications(hub, root).await?,
        list(hub, ROLLOUTS, root, "").await?,
    );
    let names = BTreeSet::from_iter(sources.iter().map(|it| meta::name(it)));
    all.retain(|it| names.contains(Rollout::view(it).spec().subscription()));
    Ok(all)
}

/// Checks a `spec.rollout` as a Rollout's, so that a mistyped gate is not dropped.
pub(super) async fn check_rollout(hub: &Hub, namespace: Option<&str>, spec: &Value) -> Result<(), Error> {
    let mut rollout = json!({"apiVersion": ROLLOUTS.api_version(), "kind": ROLLOUTS.kind, "metadata": {"generateName": "root-"}, "spec": spec});
    rollout["spec"]["subscription"] = json!("root");
    let client = hub
        .client
        .clone()
        .with_field_validation(FieldValidation::Strict)
        .with_warning_handler(|_| ());
    client
        .dry_run_create(&ROLLOUTS, namespace, &rollout)
        .await
        .map(drop)
        .map_err(Error::hub("spec.rollout is refused"))
}

/// Gives the Rollouts with an approval a root's waves and windows. Only an approver may, and a Source is none.
pub(super) async fn change_gates(hub: &Hub, root: &Value) -> Result<(), Error> {
    let wanted = json!({"spec": Source::view(root).spec().rollout()});
    let wanted = Rollout::view(&wanted).spec();
    let patch = json!({"spec": {"waves": wanted.waves().json(), "windows": wanted.windows().json()}});
    for rollout in rollouts(hub, root).await? {
        let (name, spec) = (meta::name(&rollout), Rollout::view(&rollout).spec());
        if spec.subscription() == name && spec.waves().iter().any(|it| it.approval() == Some(true)) {
            let patched = hub
                .client
                .patch(
                    &ROLLOUTS,
                    Some(meta::namespace(root)),
                    name,
                    None,
                    Patch::Merge,
                    &patch,
                )
                .await;
            patched.map_err(Error::hub(format!(
                "cannot change the waves of Rollout {name}, which has an approval"
            )))?;
        }
    }
    Ok(())
}

/// Returns the applications whose objects are deleted with a Source. Refuses an application that its root delivers.
pub(crate) async fn deleted_with(hub: &Hub, source: &Value) -> Result<Vec<Arc<Value>>, Error> {
    let is_held = conditions::condition(source, SYNCED).is_some_and(|it| it["reason"] == "Held");
    match Source::view(source).root() {
        Some(root) if !is_held && meta::controller(source).is_some() && !meta::is_deleting(source) => {
            Err(Error::invalid(
                &Feed::from_object(source),
                format!("its root {root} would create it again; remove its definition from the repository"),
            ))
        }
        None if Source::view(source).is_root() => {
            let mut all = applications(hub, source).await?;
            all.retain(|it| !Source::view(it).is_excluded());
            Ok(all)
        }
        Some(_) | None => Ok(Vec::new()),
    }
}
