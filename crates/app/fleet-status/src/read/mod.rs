//! Fills a [`Snapshot`] from the hub and a sample of its members.

mod causes;
mod members;

use std::collections::BTreeSet;
use std::sync::Arc;

use distribution::{FeedIndex, dividing::division};
use fleet_api::apps::{
    BASES, DESCRIPTIONS, GLOBALIZATIONS, HELM_CHARTS, LOCALIZATIONS, MANIFESTS, SUBSCRIPTIONS,
};
use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster, REGISTRATION_REQUESTS};
use fleet_api::rollouts::ROLLOUTS;
use fleet_api::sources::{SOURCES, Source};
use fleet_client::definitions::Access;
use fleet_client::{Error, Hub, Lister, subscriptions};
use jiff::Timestamp;
use machinery::{ApiResource, meta};
use runtime::Chain;
use search_api::PEDIA_CLUSTERS;
use serde_json::Value;

pub(crate) use self::causes::hub_state;
pub use self::causes::{Causes, UnavailableItems};
pub use self::members::selected_by;
pub(crate) use self::members::{pods_of, workloads_in};
use crate::overview::{self, Scope, Snapshot};

/// Lists resources, and notes those that the user may not list.
struct Reader<'a> {
    lister: &'a dyn Lister,
    skipped: Vec<String>,
}

impl Reader<'_> {
    /// `None` if the resource is forbidden or not installed.
    async fn list(
        &mut self,
        resource: &ApiResource,
        namespace: Option<&str>,
        selector: &str,
    ) -> Result<Option<Vec<Arc<Value>>>, Error> {
        match self.lister.objects(resource, namespace, selector).await {
            Ok(objects) => Ok(Some(objects)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) if error.is_forbidden() => {
                let location = match namespace {
                    Some(namespace) => format!(" in namespace {namespace}"),
                    None if resource.namespaced => " across namespaces".to_owned(),
                    None => String::new(),
                };
                let note = format!("{}{location} (forbidden)", resource.plural);
                if !self.skipped.contains(&note) {
                    self.skipped.push(note);
                }
                Ok(None)
            }
            Err(error) => Err(Error::hub(format!("cannot list {}", resource.plural))(error)),
        }
    }

    async fn all(&mut self, resource: &ApiResource) -> Result<Vec<Arc<Value>>, Error> {
        Ok(self.list(resource, None, "").await?.unwrap_or_default())
    }
}

/// Reads a complete snapshot of the fleet, or only of the named Subscription or cluster.
///
/// # Errors
/// Returns an [`Error`] if the hub cannot be read, or if a name matches nothing.
pub async fn read_with_causes(
    hub: &Hub,
    subscription: Option<&str>,
    cluster: Option<&str>,
    now: Timestamp,
) -> Result<Snapshot, Error> {
    let object = match subscription {
        Some(name) => Some(Arc::new(subscription_or_source(hub, name).await?)),
        None => None,
    };
    let mut snapshot = read_snapshot(hub, &hub.client, object, now).await?;
    if let Some(name) = cluster {
        let cluster = Arc::new(fleet_client::clusters::find(hub, name).await?);
        let namespace = Some(meta::namespace(&cluster));
        let listed = hub.client.objects(&DESCRIPTIONS, namespace, "").await;
        let descriptions = listed.map_err(Error::hub("cannot list the cluster's Descriptions"))?;
        let mut reader = Reader {
            lister: &hub.client,
            skipped: Vec::new(),
        };
        let bases = reader.list(&BASES, namespace, "").await?.unwrap_or_default();
        snapshot.skipped.extend(reader.skipped);
        overview::focus(&mut snapshot, cluster, &bases, &descriptions);
        if let Some(subscription) = subscription.filter(|_| snapshot.subscriptions.is_empty()) {
            return Err(Error::Missing(format!(
                "Subscription {subscription} is not bound to cluster {name:?}: `tombolo explain` says why"
            )));
        }
    }
    UnavailableItems::from_snapshot(&snapshot)
        .inspect(hub)
        .await
        .add_to(&mut snapshot);
    Ok(snapshot)
}

/// A root has no Subscription, nor has an application that was held from the start.
async fn subscription_or_source(hub: &Hub, text: &str) -> Result<Value, Error> {
    match subscriptions::get(hub, text, Access::Read).await {
        Err(error @ Error::Missing(_)) => {
            let application = subscriptions::by_definition(hub, text, Access::Read).await?;
            let (namespace, name) = subscriptions::split_name(application.as_deref().unwrap_or(text))?;
            subscriptions::of_root(hub, hub.scope.namespace_for(&SOURCES, namespace)?, name)
                .await
                .ok_or(error)
        }
        found => found,
    }
}

/// Lists the objects for a report on the fleet or on one Subscription or root, without its [`Causes`].
///
/// # Errors
/// Returns an [`Error`] if the hub cannot be read.
pub async fn read_snapshot(
    hub: &Hub,
    lister: &dyn Lister,
    subscription: Option<Arc<Value>>,
    now: Timestamp,
) -> Result<Snapshot, Error> {
    let mut reader = Reader {
        lister,
        skipped: Vec::new(),
    };
    let mut snapshot = Snapshot {
        now,
        clusters: reader.list(&MANAGED_CLUSTERS, None, "").await?,
        ..Snapshot::default()
    };
    let mut namespace = hub.scope.list_namespace(&SUBSCRIPTIONS).map(str::to_owned);
    let name = subscription.as_deref().map(|it| meta::name(it).to_owned());
    let is_source = subscription
        .as_ref()
        .is_some_and(|it| meta::kind(it) == SOURCES.kind);
    if let Some(object) = subscription {
        namespace = Some(meta::namespace(&object).to_owned());
        (snapshot.scope, snapshot.subscriptions) = (Scope::Subscriptions, vec![object]);
    } else {
        let mut listed = reader.list(&SUBSCRIPTIONS, namespace.as_deref(), "").await?;
        if listed.is_none() && namespace.is_none() {
            namespace = Some(hub.scope.context_namespace().to_owned());
            listed = reader.list(&SUBSCRIPTIONS, namespace.as_deref(), "").await?;
        } else if namespace.is_some() {
            snapshot.scope = Scope::Subscriptions;
        }
        let search = reader.list(&PEDIA_CLUSTERS, None, "").await?;
        if listed.is_none() && snapshot.clusters.is_none() && search.is_none() {
            return Err(nothing_to_read_error(hub, &reader.skipped));
        }
        (snapshot.subscriptions, snapshot.pedia_clusters) =
            (listed.unwrap_or_default(), search.unwrap_or_default());
        if snapshot.scope == Scope::Fleet {
            snapshot.requests = reader.all(&REGISTRATION_REQUESTS).await?;
        }
    }
    snapshot.sources = reader
        .list(&SOURCES, namespace.as_deref(), "")
        .await?
        .unwrap_or_default();
    snapshot.sources.retain(|it| {
        name.as_deref()
            .is_none_or(|name| name == meta::name(it) || is_source && Source::view(it).root() == Some(name))
    });
    if is_source {
        snapshot.subscriptions = reader
            .list(&SUBSCRIPTIONS, namespace.as_deref(), "")
            .await?
            .unwrap_or_default();
        let names = BTreeSet::from_iter(snapshot.sources.iter().map(|it| meta::name(it)));
        snapshot.subscriptions.retain(|it| names.contains(meta::name(it)));
    }
    snapshot.rollouts = reader
        .list(&ROLLOUTS, namespace.as_deref(), "")
        .await?
        .unwrap_or_default();
    if snapshot
        .clusters
        .iter()
        .flatten()
        .any(|it| ManagedCluster::view(it).uses_tunnel())
    {
        match fleet_client::clusters::tunnels(lister).await {
            Ok(tunnels) => snapshot.tunnels = Some(tunnels),
            Err(error) if error.is_not_found() && is_hub_missing(hub).await => snapshot.is_hub_missing = true,
            Err(error) => reader.skipped.push(format!("tunnels ({})", Chain(&error))),
        }
    }
    read_overrides(&mut reader, &mut snapshot).await?;
    (snapshot.teams, snapshot.team_namespaces) = fleet_client::teams::list(lister).await?;
    snapshot.has_limited_role =
        !(snapshot.teams.is_empty() && reader.skipped.is_empty()) && hub.has_limited_role().await;
    if snapshot.has_limited_role {
        let admin_only = [PEDIA_CLUSTERS, REGISTRATION_REQUESTS];
        reader
            .skipped
            .retain(|note| !admin_only.iter().any(|it| note.starts_with(&*it.plural)));
    }
    snapshot.skipped = reader.skipped;
    Ok(snapshot)
}

/// Reads discovery, because Clusternet's hub does not list its tunnels.
async fn is_hub_missing(hub: &Hub) -> bool {
    let path = format!("/apis/{}", fleet_api::proxies::SOCKETS.api_version());
    hub.client
        .get_path(&path)
        .await
        .is_err_and(|it| it.is_not_found())
}

fn nothing_to_read_error(hub: &Hub, skipped: &[String]) -> Error {
    let server = hub.client.server();
    Error::Missing(if skipped.is_empty() {
        format!(
            "{server} is not a hub: it has no ManagedClusters, Subscriptions or PediaClusters; check --kubeconfig and --context"
        )
    } else {
        format!("cannot list anything on {server}: {}", skipped.join(", "))
    })
}

/// Templates are large, so they are only read if there are overrides to check.
async fn read_overrides(reader: &mut Reader<'_>, snapshot: &mut Snapshot) -> Result<(), Error> {
    snapshot.globalizations = reader.all(&GLOBALIZATIONS).await?;
    snapshot.localizations = reader.all(&LOCALIZATIONS).await?;
    snapshot.localizations.retain(|it| !division::is_generated(it));
    snapshot.overrides = reader.all(&fleet_api::overrides::OVERRIDES).await?;
    if snapshot.globalizations.is_empty()
        && snapshot.overrides.is_empty()
        && snapshot.localizations.is_empty()
    {
        return Ok(());
    }
    let (Some(manifests), Some(charts)) = (
        reader.list(&MANIFESTS, None, "").await?,
        reader.list(&HELM_CHARTS, None, "").await?,
    ) else {
        return Ok(());
    };
    let mut templates = FeedIndex::default();
    manifests
        .iter()
        .chain(&charts)
        .for_each(|it| templates.insert(it));
    snapshot.templates = Some(templates);
    Ok(())
}
