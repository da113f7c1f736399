//! Reads and changes Sources themselves.

use std::time::Duration;

use std::sync::Arc;

use fleet_api::feed::Feed;
use fleet_api::sources::{self, FETCH, FORCE, SOURCES, Source};
use fleet_client::resolve::ObjectRef;
use fleet_client::{Hub, Lister as _, SubscriptionName};
use jiff::Timestamp;
use k8s_client::{FieldValidation, Patch};
use machinery::json::{entries, strings};
use machinery::meta;
use machinery::patch::merge_patch;
use serde_json::{Value, json};

use super::roots;
use crate::subscription::ClusterSelector;
use crate::write::{WriteResult, send_patch, send_post};
use crate::{DryRunMode, Error};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub enum Operation {
    /// Creates a Source with this `spec`, in which nulls are absent fields.
    Add {
        spec: Value,
        /// `None` for a Source with `target: hub`.
        to: Option<ClusterSelector>,
    },
    /// Sets these fields of the `spec`, except the nulls. Its `remotes` and `exclude` are added to the Source's, the entries
    /// of its `include` leave `exclude`, and its `rollout` replaces that.
    Set(Value),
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

/// The fields that [`Operation::Add`] changes in an existing Source, so that a refused command can be repeated with the flag
/// that it lacked.
const BUILD_FIELDS: [&str; 10] = [
    "exclude",
    "argocd",
    "valuesFiles",
    "remotes",
    "decryption",
    "verify",
    "report",
    "chartMode",
    "flux",
    "rollout",
];

/// Creates or changes a Source.
///
/// # Errors
/// Returns an [`Error`] if the Source is invalid, or the hub refuses the write.
pub async fn change(
    hub: &Hub,
    name: &SubscriptionName,
    operation: Operation,
    dry_run: DryRunMode,
) -> Result<WriteResult, Error> {
    let namespace = hub
        .scope
        .namespace_for(&SOURCES, if name.is_bare { "" } else { &name.namespace })?;
    let target = ObjectRef {
        resource: SOURCES,
        namespace: namespace.map(str::to_owned),
        name: name.name.clone(),
    };
    let title = format!("Source {}/{}", namespace.unwrap_or_default(), name.name);
    let live = async || hub.client.get(&SOURCES, namespace, &name.name).await;
    let invalid = |problem| fleet_client::Error::Usage(format!("{title}: {problem}"));
    let mut rollout = Value::Null;
    if let Operation::Add { spec, .. } | Operation::Set(spec) = &operation {
        rollout = Source::view(&json!({"spec": spec})).spec().rollout().clone();
    }
    if rollout.is_object() {
        roots::check_rollout(hub, namespace, &rollout).await?;
    }
    let (body, action) = match operation {
        Operation::Add { mut spec, to } => {
            match to {
                Some(to) => spec["clusterSelector"] = to.0,
                None => spec["target"] = json!(sources::SourceTarget::Hub),
            }
            let mut source = json!({"apiVersion": SOURCES.api_version(), "kind": SOURCES.kind, "metadata": {"name": name.name}});
            merge_patch(&mut source, &json!({"spec": spec}));
            hub::validate(&Value::Null, &source).map_err(invalid)?;
            let is_repeated = |live: &Value| {
                (dry_run != DryRunMode::No || BUILD_FIELDS.iter().any(|it| !spec[it].is_null()))
                    && entries(&spec)
                        .all(|(key, it)| BUILD_FIELDS.contains(&&**key) || live["spec"][key] == *it)
            };
            match live().await.ok().filter(is_repeated) {
                Some(live) => (set_patch(&live, &spec).map_err(invalid)?, "configured"),
                None => (source, "created"),
            }
        }
        Operation::Set(spec) => {
            let mut source = live().await.map_err(Error::hub(format!("cannot get {title}")))?;
            if let Some(root) = Source::view(&source).root() {
                return Err(invalid(format!("it has the settings of its root; set them on {root}")).into());
            }
            let patch = set_patch(&source, &spec).map_err(invalid)?;
            merge_patch(&mut source, &patch);
            hub::validate(&Value::Null, &source).map_err(invalid)?;
            if let Some(parent) = meta::annotation(&source, sources::PARENT) {
                hub.warn(&format!(
                    "Source {parent} applies {title} from Git, so make this change there too"
                ));
            }
            (patch, "configured")
        }
        Operation::Sync { force, now } => {
            let annotations = json!({FETCH: now.to_string(), FORCE: force.then(|| now.to_string())});
            (
                json!({"metadata": {"annotations": annotations}}),
                "sync requested",
            )
        }
        Operation::Suspend => (json!({"spec": {"suspend": true}}), "suspended"),
        Operation::Resume => (
            json!({"metadata": {"annotations": {roots::HANDING_BACK: null}}, "spec": {"suspend": null}}),
            "resumed",
        ),
    };
    let client = hub.client.clone().with_field_validation(FieldValidation::Ignore);
    let send = async |dry_run| {
        let written = match action {
            "created" => send_post(&client, &target, &body, dry_run).await,
            _ => send_patch(&client, &target, Patch::Merge, &body, dry_run).await,
        };
        written.map_err(Error::hub(format!("cannot write {title}")))
    };
    let mut object = send(DryRunMode::Server).await?;
    if let Some((field, _)) =
        entries(&body["spec"]).find(|(key, it)| !it.is_null() && object["spec"][key].is_null())
    {
        let problem = format!("the hub's CRD would drop spec.{field}; upgrade the hub and its CRDs first");
        return Err(Error::invalid(&Feed::from_object(&object), problem));
    }
    if dry_run == DryRunMode::No {
        if rollout.is_object() {
            roots::change_gates(hub, &object).await?;
        }
        object = send(dry_run).await?;
    }
    Ok(WriteResult { object, action })
}

/// Returns the merge patch of [`Operation::Set`].
fn set_patch(live: &Value, spec: &Value) -> Result<Value, String> {
    let mut patch = json!({});
    merge_patch(&mut patch, &json!({"spec": spec}));
    let [old, new] = [live, &patch].map(|it| Source::view(it).spec().rollout());
    if new.is_object() {
        patch["spec"]["rollout"] = machinery::patch::merge_diff(old, new);
    }
    merge_patch(&mut patch, &json!({"spec": {"include": null}}));
    for (field, removed) in [("remotes", &Value::Null), ("exclude", &spec["include"])] {
        let [mut all, added, removed] =
            [&live["spec"][field], &spec[field], removed].map(|it| Vec::from_iter(strings(it)));
        if let Some(unknown) = removed.iter().find(|it| !all.contains(it)) {
            return Err(format!(
                "cannot include {unknown:?}: spec.exclude has only {}",
                json!(all)
            ));
        } else if !added.is_empty() || !removed.is_empty() {
            all.extend(Vec::from_iter(added.into_iter().filter(|it| !all.contains(it))));
            all.retain(|it| !removed.contains(it));
            patch["spec"][field] = json!(Some(all).filter(|it| !it.is_empty()));
        }
    }
    Ok(patch)
}

/// Returns whether the controllers have acted on a Source's spec, and on its last request.
pub fn has_reported(source: &Value) -> bool {
    let status = Source::view(source).status();
    status.observed_generation() == Some(meta::generation(source))
        && status.last_handled_fetch() == meta::annotation(source, FETCH)
}

/// Returns a Source once it [`has_reported`].
///
/// # Errors
/// If that takes longer than `wait`.
pub async fn await_report(hub: &Hub, mut source: Value, wait: Duration) -> Result<Value, Error> {
    let (title, started) = (
        format!("Source {}", meta::namespaced_name(&source)),
        tokio::time::Instant::now(),
    );
    while !has_reported(&source) {
        if started.elapsed() > wait {
            return Err(Error::Unreported { title, limit: wait });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        source = hub
            .client
            .get(&SOURCES, Some(meta::namespace(&source)), meta::name(&source))
            .await
            .map_err(Error::hub(format!("cannot get {title}")))?;
    }
    Ok(source)
}
