//! The task of one cluster: connects, checks its health, discovers, and runs a [`Syncer`] for each resource.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use catalog::{Cursor, ResourceStream};
use clock::Backoff;
use k8s_client::{CancellationToken, Client, Discovery, ListOptions, ObjectKey};
use machinery::resource::split_api_version;
use machinery::{ApiResource, meta};
use query::{Gvr, Pattern};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::endpoint::{self, Endpoint};
use super::health::{self, HealthChecker, LinkType};
use super::report::{ResourceReport, SyncReport, SyncState};
use super::select::{ResolvedSelection, Selection, gvr, is_built_in_group, qualified_name};
use super::stream::Syncer;
use super::{SharedState, error_message, member};

/// The number of health checks between two discoveries, as `(short, long)`. The short interval applies while new
/// resources could be selected or a resource is failing.
const CHECKS_PER_DISCOVERY: (u32, u32) = (5, 100);
/// The maximum number of concurrent lists per cluster.
const MAX_CONCURRENT_LISTS: usize = 2;
/// The maximum number of unstorable objects named in the status, per resource.
const MAX_UNSTORED_NAMES: usize = 5;
/// The maximum number of short names, and of categories, in the status of a resource.
const MAX_ALIASES: usize = 8;
pub(crate) const CRDS: ApiResource = ApiResource::cluster(
    "apiextensions.k8s.io",
    "v1",
    "customresourcedefinitions",
    "CustomResourceDefinition",
);

pub(crate) struct Connection {
    pub(crate) client: Client,
    /// For a fleet member, a client that uses the deployer's ServiceAccount.
    pub(super) fallback_client: Option<Client>,
    /// The cluster's ID in the fleet; empty for other clusters.
    pub(super) cluster_id: String,
    /// When its token must be replaced.
    pub(super) renew_after: Option<Duration>,
    pub(super) link: LinkType,
    /// The resourceVersion of the Secret that a member's agent publishes.
    pub(super) published_secret_version: String,
}

/// Publishes updates to a cluster's report.
#[derive(Clone)]
pub(super) struct Reporter {
    pub(super) sender: watch::Sender<SyncReport>,
}

impl Reporter {
    fn update(&self, change: impl FnOnce(&mut SyncReport)) {
        self.sender.send_if_modified(|report| {
            let before = report.clone();
            change(report);
            *report != before
        });
    }

    pub(super) fn set_state(&self, gvr: &Gvr, state: SyncState) {
        self.sender.send_if_modified(|report| {
            let resource = report
                .resources
                .as_mut()
                .and_then(|resources| resources.get_mut(gvr));
            resource
                .filter(|resource| resource.state != state)
                .map(|resource| resource.state = state)
                .is_some()
        });
    }

    pub(super) fn set_unstored(&self, gvr: &Gvr, objects: &BTreeSet<ObjectKey>) {
        let count = i64::try_from(objects.len()).ok().filter(|count| *count > 0);
        let names: Vec<String> = objects
            .iter()
            .take(MAX_UNSTORED_NAMES)
            .map(ToString::to_string)
            .collect();
        self.sender.send_if_modified(|report| {
            let resource = report
                .resources
                .as_mut()
                .and_then(|resources| resources.get_mut(gvr));
            resource
                .map(|resource| &mut resource.details)
                .filter(|it| it.unstored_count != count || it.unstored_objects != names)
                .map(|it| (it.unstored_count, it.unstored_objects) = (count, names))
                .is_some()
        });
    }
}

pub(super) struct Cluster {
    pub(super) shared: Arc<SharedState>,
    pub(super) name: String,
    pub(super) endpoint: Endpoint,
    pub(super) selection: Selection,
    pub(super) reporter: Reporter,
    /// The resources in the PediaCluster's status when the task began.
    pub(super) inherited_resources: BTreeMap<Gvr, ResourceReport>,
    pub(super) stop: CancellationToken,
}

/// The syncers and state of one connection.
#[derive(Default)]
struct Session {
    syncers: BTreeMap<Gvr, (ApiResource, CancellationToken, JoinHandle<()>)>,
    /// The resources that the previous session was watching when it ended without an error.
    previously_watched: BTreeSet<Gvr>,
    needs_discovery: Arc<AtomicBool>,
    health: HealthChecker,
    /// Stored resources that the last discovery did not have.
    vanished_resources: BTreeSet<Gvr>,
    /// Caches whether a CRD has no conversion webhook, by name and served versions.
    has_no_webhook: BTreeMap<(String, Vec<String>), bool>,
}

impl Session {
    /// Returns the versions of a resource that search can serve from one stored version. For a custom resource, these
    /// are all versions that the cluster serves, provided that the CRD can be read and has no conversion webhook.
    async fn served_versions(&mut self, client: &Client, discovery: &Discovery, gvr: &Gvr) -> Vec<String> {
        let served = discovery.resources.iter().map(|discovered| &discovered.resource);
        let versions = served
            .filter(|it| it.group == gvr.group && it.plural == gvr.resource)
            .map(|it| it.version.to_string());
        if is_built_in_group(&gvr.group) {
            let converted = crate::api::converted_versions(gvr);
            return versions.filter(|it| converted.contains(&it.as_str())).collect();
        }
        let key = (
            qualified_name(&gvr.resource, &gvr.group),
            Vec::from_iter(versions),
        );
        let (crd_name, versions) = &key;
        if !self.has_no_webhook.contains_key(&key) {
            let has_no_webhook = match client.get(&CRDS, None, crd_name).await {
                Ok(crd) => crd["spec"]["conversion"]["strategy"] != "Webhook",
                Err(error) if error.is_forbidden() || error.is_not_found() => false,
                Err(_) => return Vec::new(),
            };
            self.has_no_webhook.insert(key.clone(), has_no_webhook);
        }
        if self.has_no_webhook[&key] {
            versions.clone()
        } else {
            Vec::new()
        }
    }

    /// Whether the next discovery has work to do even if it finds the same resources.
    fn has_pending_changes(&self) -> bool {
        !self.vanished_resources.is_empty() || self.needs_discovery.load(Ordering::Relaxed)
    }

    /// The resources whose CRD was recreated with another kind or scope.
    fn recreated_resources(&self, selected: &ResolvedSelection) -> BTreeSet<Gvr> {
        self.needs_discovery.store(false, Ordering::Relaxed);
        let differs = |gvr, running: &ApiResource| {
            selected
                .targets
                .get(gvr)
                .is_some_and(|it| it.resource != *running)
        };
        let recreated = self
            .syncers
            .iter()
            .filter(|(gvr, (running, ..))| differs(*gvr, running));
        recreated.map(|(gvr, _)| gvr.clone()).collect()
    }

    async fn stop_syncers_except(&mut self, keep: impl Fn(&Gvr) -> bool) {
        let stopped: Vec<_> = self.syncers.extract_if(.., |gvr, _| !keep(gvr)).collect();
        stopped.iter().for_each(|(_, (_, stop, _))| stop.cancel());
        for (gvr, (_, _, task)) in stopped {
            if let Err(error) = task.await {
                tracing::error!(resource = gvr.resource, %error, "a synchronization task panicked");
            }
        }
    }
}

impl Cluster {
    /// Runs until it is stopped. Nothing is written after it has returned.
    pub(super) async fn run(self) {
        let period = self.shared.config.health_period;
        let mut backoff = Backoff::new(period / 50, period * 3);
        let mut relist_at = None;
        let mut previously_watched = BTreeSet::new();
        while !self.stop.is_cancelled() {
            let mut session = Session {
                previously_watched: std::mem::take(&mut previously_watched),
                ..Session::default()
            };
            let result = self.run_session(&mut session, &mut relist_at, &mut backoff).await;
            if result.is_err() && !session.syncers.is_empty() {
                relist_at = Some(Instant::now());
            }
            session.stop_syncers_except(|_| false).await;
            let Some(error) = result.err().filter(|_| !self.stop.is_cancelled()) else {
                let report = self.reporter.sender.borrow();
                let watching =
                    (report.resources.iter().flatten()).filter(|(_, it)| it.state == SyncState::Watching);
                previously_watched = watching.map(|(gvr, _)| gvr.clone()).collect();
                continue;
            };
            self.reporter.update(|report| {
                if report.health == Some(Ok(())) {
                    tracing::warn!(cluster = self.name, error, "synchronization is paused");
                }
                report.health = Some(Err(error));
                report
                    .resources
                    .iter_mut()
                    .flatten()
                    .for_each(|(_, resource)| resource.state = SyncState::Paused);
            });
            self.stop
                .run_until_cancelled(tokio::time::sleep(
                    backoff.next_delay(self.shared.env.random_u64()),
                ))
                .await;
        }
    }

    /// Adds up to 50% jitter to a period.
    fn with_jitter(&self, period: Duration) -> Duration {
        period.mul_f64(1.0 + (self.shared.env.random_u64() % 500) as f64 / 1_000.0)
    }

    async fn unless_stopped<T>(&self, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        self.stop
            .run_until_cancelled(work)
            .await
            .unwrap_or_else(|| Err("stopped".to_owned()))
    }

    /// Runs one connection. Returns `Ok` when it is due for renewal or a full relist is due.
    async fn run_session(
        &self,
        session: &mut Session,
        relist_at: &mut Option<Instant>,
        backoff: &mut Backoff,
    ) -> Result<(), String> {
        let connection = self.unless_stopped(self.connect()).await?;
        let (client, started_at) = (&connection.client, Instant::now());
        let list_permits = Arc::new(Semaphore::new(MAX_CONCURRENT_LISTS));
        self.unless_stopped(health::check(client)).await?;
        let discovery = self.discover_if_changed(session, &connection, true).await?;
        let relist = relist_at.take_if(|at| Instant::now() >= *at).is_some();
        let next = Instant::now() + self.with_jitter(connection.link.relist_period());
        let relist_at = *relist_at.get_or_insert(next);
        if let Some(discovery) = discovery {
            self.reconcile_syncers(session, &connection, &discovery, &list_permits, relist)
                .await;
        }
        backoff.reset();
        let (mut failures, mut checks) = (0, 0);
        while Instant::now() < relist_at
            && connection
                .renew_after
                .is_none_or(|limit| started_at.elapsed() < limit)
        {
            let checked = self.unless_stopped(async {
                tokio::time::sleep(self.with_jitter(self.shared.config.health_period)).await;
                let reported = self.reported_state(&connection).await;
                session
                    .health
                    .check(client, reported.is_ready)
                    .await
                    .map(|()| reported)
            });
            let reported = match checked.await {
                Ok(reported) if reported.is_outdated => break,
                Ok(reported) => reported,
                Err(error) if failures > 0 => return Err(error),
                Err(_) => {
                    failures += 1;
                    continue;
                }
            };
            (failures, checks) = (0, checks + 1);
            let (short_interval, long_interval) = CHECKS_PER_DISCOVERY;
            if checks
                >= connection.link.interval_multiplier()
                    * if self.needs_frequent_discovery(session) {
                        short_interval
                    } else {
                        long_interval
                    }
            {
                checks = 0;
                let is_needed = session.has_pending_changes()
                    || !self.selection.namespaces().is_empty()
                    || reported.version != self.reporter.sender.borrow().version;
                // If discovery fails, keep the current syncers.
                if let Ok(Some(discovery)) = self.discover_if_changed(session, &connection, is_needed).await {
                    self.reconcile_syncers(session, &connection, &discovery, &list_permits, false)
                        .await;
                }
            }
        }
        Ok(())
    }

    async fn reported_state(&self, connection: &Connection) -> member::ReportedState {
        let Endpoint::Member(member) = &self.endpoint else {
            return member::ReportedState::default();
        };
        let uses_published_token = connection.fallback_client.is_some() && self.selection.has_fleet_wide();
        let reported =
            member::read_reported_state(&self.shared.host, member, connection, uses_published_token);
        reported.await.unwrap_or_default()
    }

    /// Runs discovery. Returns `None` if the cluster's resources are known to be unchanged and `is_needed` is false.
    async fn discover_if_changed(
        &self,
        session: &mut Session,
        connection: &Connection,
        is_needed: bool,
    ) -> Result<Option<Discovery>, String> {
        let (client, health) = (&connection.client, &mut session.health);
        let discovered = self.unless_stopped(async {
            if connection.link != LinkType::Unmonitored
                && health.is_discovery_unchanged(client).await
                && !is_needed
            {
                return Ok(None);
            }
            self.discover(client)
                .await
                .map(Some)
                .inspect_err(|_| health.clear_discovery_etag())
        });
        discovered.await
    }

    fn needs_frequent_discovery(&self, session: &Session) -> bool {
        let report = self.reporter.sender.borrow();
        let is_failing = report
            .resources
            .iter()
            .flatten()
            .any(|(_, it)| it.state != SyncState::Watching);
        is_failing
            || self.selection.has_wildcards()
            || !report.unserved_resources.is_empty()
            || session.has_pending_changes()
    }

    /// Returns whether `old` is being replaced by another version of the same resource that has not been listed yet.
    /// Purging `old` must wait until then, because the new version can inherit the history only after its first list.
    fn awaits_successor(&self, old: &Gvr, selected: &ResolvedSelection) -> bool {
        let report = self.reporter.sender.borrow();
        let is_watching = |gvr| {
            report
                .resources
                .iter()
                .flatten()
                .any(|(it, resource)| it == gvr && resource.state == SyncState::Watching)
        };
        let successors = Vec::from_iter(
            selected
                .targets
                .keys()
                .filter(|it| it.group == old.group && it.resource == old.resource),
        );
        !successors.is_empty() && !successors.into_iter().any(is_watching)
    }

    async fn connect(&self) -> Result<Connection, String> {
        let connection = match &self.endpoint {
            Endpoint::Member(member) => member::connect(&self.shared.host, member, None).await?,
            Endpoint::Kubeconfig(kubeconfig) => {
                let client = endpoint::client(kubeconfig).await.map_err(error_message)?;
                Connection {
                    client,
                    fallback_client: None,
                    cluster_id: String::new(),
                    renew_after: None,
                    link: LinkType::Unmonitored,
                    published_secret_version: String::new(),
                }
            }
        };
        self.reporter.update(|report| {
            connection.client.server().clone_into(&mut report.apiserver);
            report.cluster_id.clone_from(&connection.cluster_id);
        });
        Ok(connection)
    }

    async fn discover(&self, client: &Client) -> Result<Discovery, String> {
        let discovery = client.discover().await.map_err(error_message)?;
        let version = client.get_path("/version").await.unwrap_or_default();
        let version = version["gitVersion"]
            .as_str()
            .unwrap_or_default()
            .chars()
            .take(64)
            .collect();
        self.reporter.update(|report| report.version = version);
        Ok(discovery)
    }

    /// Returns the configured namespace names and patterns that match nothing; empty if namespaces cannot be listed.
    async fn unmatched_namespaces(&self, client: &Client) -> Vec<String> {
        let mut named = self.selection.namespaces();
        if named.is_empty() {
            return Vec::new();
        }
        let Ok(listed) = client
            .list_all(&member::NAMESPACES, None, &ListOptions::default())
            .await
        else {
            return Vec::new();
        };
        named.retain(|(_, name)| {
            let pattern = [Pattern::glob(name)];
            !listed
                .items
                .iter()
                .any(|it| Pattern::any_matches(&pattern, meta::name(it)))
        });
        named
            .iter()
            .map(|(field, name)| format!("{field}={name}"))
            .collect()
    }

    /// Updates the report with the selected resources. `retained` holds the resources that are no longer selected but
    /// have not been purged yet. They stay in the report.
    async fn report(
        &self,
        session: &mut Session,
        client: &Client,
        discovery: &Discovery,
        selected: &ResolvedSelection,
        retained: &BTreeSet<Gvr>,
    ) {
        let mut served_versions = BTreeMap::new();
        for gvr in selected.targets.keys() {
            served_versions.insert(gvr, session.served_versions(client, discovery, gvr).await);
        }
        let unmatched_patterns = [
            selected.unmatched_patterns.clone(),
            self.unmatched_namespaces(client).await,
        ]
        .concat();
        // A group whose discovery failed may have any resource.
        let failed = discovery
            .failed
            .iter()
            .map(|it| qualified_name("*", split_api_version(it).0));
        self.reporter.update(|report| {
            let mut resources = report
                .resources
                .take()
                .unwrap_or_else(|| self.inherited_resources.clone());
            resources.retain(|gvr, _| retained.contains(gvr) || selected.targets.contains_key(gvr));
            for (gvr, target) in &selected.targets {
                let pending = || ResourceReport {
                    kind: target.resource.kind.to_string(),
                    namespaced: target.resource.namespaced,
                    state: SyncState::Pending,
                    details: search_api::SyncDetails::default(),
                };
                let resource = resources.entry(gvr.clone()).or_insert_with(pending);
                if resource.kind != target.resource.kind || resource.namespaced != target.resource.namespaced
                {
                    *resource = pending();
                }
                let details = &mut resource.details;
                details.served_versions = served_versions.remove(gvr).unwrap_or_default();
                if !is_built_in_group(&gvr.group)
                    && let Some(discovered) = discovery
                        .resources
                        .iter()
                        .find(|it| it.resource == target.resource)
                {
                    let bounded = |names: &[String]| {
                        names
                            .iter()
                            .filter(|it| it.len() < 64)
                            .take(MAX_ALIASES)
                            .cloned()
                            .collect()
                    };
                    (details.short_names, details.categories) =
                        (bounded(&discovered.short_names), bounded(&discovered.categories));
                }
                details.prune_fields = target
                    .filter
                    .prune_fields
                    .iter()
                    .map(ToString::to_string)
                    .collect();
                if target.resource.namespaced {
                    details
                        .include_namespaces
                        .clone_from(&target.filter.include_namespaces);
                    details
                        .exclude_namespaces
                        .clone_from(&target.filter.exclude_namespaces);
                }
            }
            (report.resources, report.health) = (Some(resources), Some(Ok(())));
            (report.unserved_resources, report.unmatched_patterns) =
                (selected.unserved_resources.clone(), unmatched_patterns);
            report.unsynchronized = selected.unsynchronized.iter().cloned().chain(failed).collect();
        });
    }

    /// Starts, stops and purges resources to match discovery. A group whose discovery failed stays as it is, and a
    /// resource that the cluster no longer serves is purged when a second discovery confirms it.
    async fn reconcile_syncers(
        &self,
        session: &mut Session,
        connection: &Connection,
        discovery: &Discovery,
        list_permits: &Arc<Semaphore>,
        relist: bool,
    ) {
        let selected = self.selection.select(&discovery.resources);
        let served: BTreeSet<Gvr> = discovery
            .resources
            .iter()
            .map(|discovered| gvr(&discovered.resource))
            .collect();
        let stored = self.shared.catalog.streams(Some(&self.name)).await.inspect_err(|error| {
            tracing::warn!(cluster = self.name, error = %runtime::Chain(error), "the stored resources cannot be read");
        });
        let mut cursors: BTreeMap<Gvr, Cursor> = stored
            .unwrap_or_default()
            .into_iter()
            .map(|(stream, cursor)| (stream.gvr, cursor))
            .collect();
        let has_failed_discovery = |gvr: &Gvr| {
            discovery
                .failed
                .iter()
                .any(|failed| split_api_version(failed).0 == gvr.group)
        };
        let deselected = cursors
            .keys()
            .chain(session.syncers.keys())
            .filter(|gvr| !selected.targets.contains_key(gvr));
        let (purged, retained): (BTreeSet<Gvr>, BTreeSet<Gvr>) = deselected.cloned().partition(|gvr| {
            let is_confirmed = served.contains(gvr) || session.vanished_resources.contains(gvr);
            is_confirmed && !has_failed_discovery(gvr) && !self.awaits_successor(gvr, &selected)
        });
        let recreated = session.recreated_resources(&selected);
        session
            .stop_syncers_except(|gvr| !purged.contains(gvr) && !recreated.contains(gvr))
            .await;
        cursors.retain(|gvr, _| !recreated.contains(gvr));
        let reporting = self.report(session, &connection.client, discovery, &selected, &retained);
        if self.stop.run_until_cancelled(reporting).await.is_none() {
            return;
        }
        session.vanished_resources = retained
            .into_iter()
            .filter(|gvr| !has_failed_discovery(gvr))
            .collect();
        for (gvr, target) in selected.targets {
            if session.syncers.contains_key(&gvr) {
                continue;
            }
            let cluster_identity = if connection.cluster_id.is_empty() {
                connection.client.server()
            } else {
                &connection.cluster_id
            };
            let fingerprint = target.filter.fingerprint(cluster_identity);
            let cursor = cursors
                .remove(&gvr)
                .filter(|cursor| !relist && cursor.fingerprint == fingerprint);
            let stop = self.stop.child_token();
            let syncer = Syncer {
                shared: self.shared.clone(),
                reporter: self.reporter.clone(),
                client: connection.client.clone(),
                stream: ResourceStream {
                    cluster: self.name.clone(),
                    gvr: gvr.clone(),
                },
                fallback_client: connection
                    .fallback_client
                    .clone()
                    .filter(|_| target.is_fleet_wide),
                target,
                fingerprint,
                resource_versions: cursor
                    .iter()
                    .flat_map(|it| it.resource_version.split(','))
                    .map(str::to_owned)
                    .collect(),
                stored_cursor: cursor,
                has_written: false,
                is_verified: session.previously_watched.remove(&gvr),
                needs_discovery: session.needs_discovery.clone(),
                link: connection.link,
                needs_health_check: session.health.needs_health_check.clone(),
                broken_watches: 0,
                unstored: BTreeSet::new(),
                page_size: self.shared.config.page_size,
                list_permits: list_permits.clone(),
                stop: stop.clone(),
            };
            let running = (syncer.target.resource.clone(), stop, tokio::spawn(syncer.run()));
            session.syncers.insert(gvr, running);
        }
        self.purge(session, purged).await;
    }

    async fn purge(&self, session: &Session, purged: BTreeSet<Gvr>) {
        for gvr in purged {
            // On failure, the next discovery retries the purge.
            if let Err(error) = self
                .shared
                .catalog
                .remove_stream(&ResourceStream {
                    cluster: self.name.clone(),
                    gvr,
                })
                .await
            {
                tracing::warn!(cluster = self.name, error = %runtime::Chain(&error), "a resource was not purged");
                session.needs_discovery.store(true, Ordering::Relaxed);
            }
        }
    }
}
