//! The demo's sample application: stores its templates and Subscription, and waits until it runs in every member.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Write;
use std::time::Duration;

use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster};
use fleet_api::feed::Feed;
use fleet_api::kubernetes::CONFIG_MAPS;
use fleet_api::teams::{TEAMS, Team};
use hub::Hub;
use k8s_client::{Cache, CacheOptions, Changes, Client};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::Error;
use crate::fleet::{Row, is_ready, rows};

/// The interval for polling the tunnels, which send no notification when they connect.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long the demo waits for the controllers to accept its Team.
const TEAM_TIMEOUT: Duration = Duration::from_secs(30);

/// The label that the sample Subscription selects.
pub(crate) const LABEL: (&str, &str) = ("demo", "nginx");

const TEMPLATES: &str = include_str!("../../../../examples/nginx/nginx.yaml");
const SUBSCRIPTION: &str = include_str!("../../../../examples/nginx/subscription.yaml");
const TEAM: &str = include_str!("../../../../examples/demo/team.yaml");

pub(crate) fn documents(text: &str) -> Vec<Value> {
    codec::yaml::parse(text).expect("the sample application is valid YAML")
}

/// Marks a Subscription as an application, so that it has a history.
fn as_application(mut object: Value) -> Value {
    if meta::kind(&object) == SUBSCRIPTIONS.kind {
        meta::set_annotation(&mut object, fleet_api::annotations::APPLIED_OBJECTS, "[]");
    }
    object
}

/// The ConfigMap that records that the sample was stored once, so that objects that a user deletes stay deleted.
pub(crate) const MARKER_CONFIG_MAP: &str = "tombolo-demo";

/// The state of the sample application on the hub.
pub(crate) struct Sample {
    /// Whether an earlier start stored all of it.
    pub(crate) was_stored: bool,
    /// The current templates and Subscription.
    pub(crate) objects: Vec<Value>,
    /// The objects that were deleted since, as `Kind "name"`.
    pub(crate) deleted: Vec<String>,
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let action = if self.was_stored { "unchanged" } else { "stored" };
        write!(f, "sample application {action}")?;
        if !self.deleted.is_empty() {
            write!(f, ", except these deleted objects: {}", self.deleted.join(", "))?;
        }
        Ok(())
    }
}

/// Stores the templates and the Subscription once. A user's later changes and deletions are preserved.
///
/// # Errors
/// Returns [`Error::Object`] for the first object that cannot be created.
pub(crate) async fn create_sample(admin: &Client) -> Result<Sample, Error> {
    const SHADOW: &str = "shadow";
    let resources: BTreeMap<&str, ApiResource> = [
        (
            "Namespace",
            ApiResource::cluster(SHADOW, "v1alpha1", "namespaces", "Namespace"),
        ),
        (
            "Service",
            ApiResource::namespaced(SHADOW, "v1alpha1", "services", "Service"),
        ),
        (
            "Deployment",
            ApiResource::namespaced(SHADOW, "v1alpha1", "deployments", "Deployment"),
        ),
        (
            "ConfigMap",
            ApiResource::namespaced(SHADOW, "v1alpha1", "configmaps", "ConfigMap"),
        ),
        ("Subscription", SUBSCRIPTIONS),
        ("Team", TEAMS),
        ("Override", fleet_api::overrides::OVERRIDES),
    ]
    .into();
    let marker_error = |source| Error::Object {
        object: format!("ConfigMap {MARKER_CONFIG_MAP:?}"),
        source,
    };
    let marker = admin
        .get_opt(&CONFIG_MAPS, Some("kube-system"), MARKER_CONFIG_MAP)
        .await
        .map_err(marker_error)?;
    let mut sample = Sample {
        was_stored: marker.is_some(),
        objects: Vec::new(),
        deleted: Vec::new(),
    };
    for object in documents(TEMPLATES).into_iter().chain(documents(SUBSCRIPTION)) {
        let title = format!("{} {:?}", meta::kind(&object), meta::name(&object));
        let failed = |source| Error::Object {
            object: title.clone(),
            source,
        };
        let resource = &resources[meta::kind(&object)];
        let namespace = Some(meta::namespace(&object)).filter(|namespace| !namespace.is_empty());
        let live = admin
            .get_opt(resource, namespace, meta::name(&object))
            .await
            .map_err(failed)?;
        match live {
            Some(live) => sample.objects.push(live),
            None if sample.was_stored => sample.deleted.push(title),
            None => {
                let created = admin
                    .create(resource, namespace, &as_application(object.clone()))
                    .await;
                sample.objects.push(created.map_err(failed)?);
            }
        }
    }
    if !sample.was_stored {
        create_team(admin, &resources).await?;
        let marker = json!({"metadata": {"name": MARKER_CONFIG_MAP, "namespace": "kube-system"}});
        admin
            .create(&CONFIG_MAPS, Some("kube-system"), &marker)
            .await
            .map_err(marker_error)?;
    }
    Ok(sample)
}

/// Stores the Team and, once the controllers have given it its namespace, its application. Without them it waits in vain.
async fn create_team(admin: &Client, resources: &BTreeMap<&str, ApiResource>) -> Result<(), Error> {
    for object in documents(TEAM) {
        let namespace = Some(meta::namespace(&object)).filter(|it| !it.is_empty());
        let resource = &resources[meta::kind(&object)];
        let mut live = admin
            .create_or_get(resource, namespace, &as_application(object.clone()))
            .await?;
        let deadline = Instant::now() + TEAM_TIMEOUT;
        while *resource == TEAMS && Team::view(&live).status().namespaces().is_empty() {
            if Instant::now() > deadline {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            live = admin.get(&TEAMS, None, meta::name(&object)).await?;
        }
    }
    Ok(())
}

/// Returns the number of replicas that a feed's template requests in each cluster.
fn desired_replicas(templates: &[Value], feed: &Feed) -> Option<i64> {
    templates
        .iter()
        .find(|object| meta::kind(object) == feed.kind && meta::name(object) == feed.name)
        .and_then(|object| object["spec"]["replicas"].as_i64())
}

/// Watches the hub for the members and the sample to become ready.
pub(crate) struct Watcher {
    clusters: Cache,
    subscriptions: Cache,
    changes: [Changes; 2],
    members: Vec<String>,
    templates: Vec<Value>,
    hub: Hub,
}

impl Watcher {
    pub(crate) async fn start(admin: &Client, hub: Hub, members: Vec<String>) -> Self {
        let start = |resource| Cache::start(admin.clone(), resource, CacheOptions::default());
        let (clusters, subscriptions) = (start(MANAGED_CLUSTERS), start(SUBSCRIPTIONS));
        tokio::join!(clusters.ready(), subscriptions.ready());
        let changes = [clusters.subscribe(), subscriptions.subscribe()];
        Self {
            clusters,
            subscriptions,
            changes,
            members,
            templates: Vec::new(),
            hub,
        }
    }

    /// Sets the templates that should run in every member.
    pub(crate) fn set_templates(&mut self, templates: Vec<Value>) {
        self.templates = templates;
    }

    /// Waits until `missing` returns nothing. At the deadline, fails with what is still missing.
    async fn wait_until(
        &mut self,
        deadline: Option<Instant>,
        missing: fn(&Self) -> Vec<String>,
    ) -> Result<(), Vec<String>> {
        loop {
            let unmet = missing(self);
            if unmet.is_empty() {
                return Ok(());
            }
            let [clusters, subscriptions] = &mut self.changes;
            let change = async {
                tokio::select! {
                    _ = clusters.next() => {}
                    _ = subscriptions.next() => {}
                    () = tokio::time::sleep(POLL_INTERVAL) => {}
                }
            };
            change.await;
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return Err(unmet);
            }
        }
    }

    /// Waits until every member is ready and its tunnel is up.
    pub(crate) async fn wait_for_clusters(&mut self, deadline: Option<Instant>) -> Result<(), Vec<String>> {
        self.wait_until(deadline, |watcher| {
            let clusters = watcher.clusters.list();
            let ready = |name: &String| {
                clusters.iter().any(|cluster| {
                    let id = ManagedCluster::view(cluster).spec().cluster_id();
                    meta::name(cluster) == name
                        && is_ready(cluster)
                        && watcher.hub.registry().is_connected(id)
                })
            };
            watcher
                .members
                .iter()
                .filter(|name| !ready(name))
                .map(|name| format!("cluster {name:?} is not ready"))
                .collect()
        })
        .await
    }

    /// Waits until every object of the sample runs in every member.
    pub(crate) async fn wait_for_sample(&mut self, deadline: Option<Instant>) -> Result<(), Vec<String>> {
        self.wait_until(deadline, |watcher| {
            watcher
                .rows()
                .iter()
                .filter(|row| !row.done)
                .map(|row| format!("{} in {} is not ready {}", row.object, row.cluster, row.ready))
                .collect()
        })
        .await
    }

    /// Returns a row for every object of the sample in every member.
    pub(crate) fn rows(&self) -> Vec<Row> {
        let members: Vec<&str> = self.members.iter().map(String::as_str).collect();
        let desired = |feed: &Feed| desired_replicas(&self.templates, feed);
        match self.subscriptions.get(Some("default"), "nginx") {
            Some(subscription) => rows(&subscription, &members, desired),
            None => rows(&documents(SUBSCRIPTION)[0], &members, desired),
        }
    }
}

/// Prints each cluster with its objects.
///
/// # Errors
/// Fails if the output cannot be written.
pub(crate) fn print_rows(out: &mut (dyn Write + Send), rows: &[Row]) -> std::io::Result<()> {
    let width = |cell: fn(&Row) -> &str, min: usize| {
        rows.iter().map(|row| cell(row).len()).max().unwrap_or(0).max(min)
    };
    let (clusters, objects) = (width(|row| &row.cluster, 7), width(|row| &row.object, 6));
    writeln!(out, "  {:clusters$}  {:objects$}  READY", "CLUSTER", "OBJECT")?;
    for row in rows {
        let ready = match (row.ready.as_str(), row.done) {
            ("", true) => "yes",
            ("", false) => "no",
            (ready, _) => ready,
        };
        writeln!(
            out,
            "  {:clusters$}  {:objects$}  {ready}",
            row.cluster, row.object
        )?;
    }
    Ok(())
}

pub(crate) fn format_duration(duration: Duration) -> String {
    format!("{:.2} s", duration.as_secs_f64())
}
