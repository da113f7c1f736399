//! Samples the member's state and reports it to the hub.

use std::sync::{Arc, Once};
use std::time::Duration;

use clock::{Backoff, Env};
use fleet_api::clusters::ManagedCluster;
use fleet_api::problems::ProblemReport;
use fleet_api::{clusters, kubernetes, labels, proxies, teams};
use http::Request;
use k8s_client::{Cache, Client, Discovery, ListOptions, ObjectKey, Patch};
use machinery::json::entries;
use machinery::meta;
use machinery::quantity::Quantity;
use sealing::KeyRing;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::config::Config;
use crate::error::chain;
use crate::informers::Informers;
use crate::metered::{self, Metered};
use crate::problems::Problems;
use crate::recovery::{Recovery, is_untrusted};
use crate::report::{self, Cidrs, Health, Snapshot, Usage};
use crate::{demand, sealing_key};

/// How long the first sample waits for the member's caches to sync.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of attempts to write a report when updates conflict.
const CONFLICT_TRIES: u32 = 5;
/// The number of consecutive 401 responses that ends the session.
const MAX_UNAUTHORIZED: u32 = 3;

/// Returns the features that depend on the permissions of `join --teams`, given the namespace that only it creates.
fn identity_features(namespace: Option<&Value>) -> Vec<&'static str> {
    let is_bound = namespace.and_then(|it| meta::annotation(it, teams::ADMINISTRATORS_BOUND)) == Some("true");
    let found = [
        namespace.and(Some(teams::FEATURE)),
        is_bound.then_some(teams::ADMINISTRATORS_FEATURE),
    ];
    found.into_iter().flatten().collect()
}

/// The reason why the hub no longer accepts reports.
#[derive(Debug)]
pub(crate) enum Deregistered {
    /// The hub rejects the credential.
    Unauthorized,
    /// The hub has no ManagedCluster for this member.
    Gone,
    /// A recovered hub with another CA has its address.
    Replaced,
}

/// The status reporter of one session.
pub(crate) struct Heartbeat {
    pub(crate) config: Arc<Config>,
    pub(crate) env: Env,
    pub(crate) member: Client,
    pub(crate) informers: Arc<Informers>,
    pub(crate) hub: Client,
    pub(crate) namespace: String,
    pub(crate) cluster_id: String,
    /// The ManagedCluster, in a cache of its namespace.
    pub(crate) clusters: Cache,
    /// The cluster's keys. The first is reported to the hub.
    pub(crate) ring: Arc<KeyRing>,
    pub(crate) metered: Metered,
    /// The [fingerprints](fleet_api::agent_cas::fingerprints) of the further CAs that this session trusts.
    pub(crate) trusted_cas: Vec<String>,
    /// Logs only once that the hub rejects the promoted labels.
    pub(crate) label_warning: Once,
}

impl Heartbeat {
    /// Reports until the cluster is deregistered or the future is dropped.
    pub(crate) async fn run(self, recovery: Recovery<'_>) -> Deregistered {
        let wait = async {
            self.informers.nodes().ready().await;
            if let Some(pods) = self.pods() {
                pods.ready().await;
            }
        };
        if tokio::time::timeout(SYNC_TIMEOUT, wait).await.is_err() {
            tracing::warn!("cannot watch nodes or pods; the cluster status will omit them");
        }
        let (mut cidrs, mut problems) = (Cidrs::default(), Problems::default());
        // When the hub was last found to be Tombolo's, if it is.
        let mut tombolo_hub_at: Option<Instant> = None;
        let (mut permitted, mut is_metered) = (Vec::<&str>::new(), false);
        let mut last: Option<(Instant, Value)> = None;
        let mut unauthorized = 0;
        let mut backoff = Backoff::new(Duration::from_secs(1), self.config.collect_interval);
        loop {
            // The hub must learn of a longer interval before it applies.
            if *self.metered.borrow() != is_metered {
                (is_metered, last) = (!is_metered, None);
            }
            let due = last
                .as_ref()
                .is_none_or(|(at, _)| at.elapsed() >= self.interval());
            if due && (cidrs.cluster.is_none() || cidrs.service.is_none()) {
                cidrs = self.find_cidrs().await;
            }
            if due
                && tombolo_hub_at.is_none_or(|at| at.elapsed() >= metered::POLL_INTERVAL)
                && let Some(is_served) = demand::is_served(&self.hub).await
            {
                tombolo_hub_at = is_served.then(Instant::now);
            }
            if due {
                sealing_key::refresh(&self.member, &self.config.namespace, &self.ring, &self.env).await;
            }
            if let Ok(found) = self
                .member
                .get_opt(&kubernetes::NAMESPACES, None, teams::ACCOUNTS_NAMESPACE)
                .await
                && let current = identity_features(found.as_ref())
                && current != permitted
            {
                (permitted, last) = (current, None);
            }
            let mut announced = Vec::new();
            if tombolo_hub_at.is_some() {
                announced.push(proxies::DEMAND_FEATURE);
                announced.extend(permitted.iter().copied());
            }
            announced.extend(is_metered.then_some(proxies::METERED_FEATURE));
            let mut sample = self.sample(&mut problems).await;
            let changed = last
                .as_ref()
                .is_none_or(|(_, key)| *key != sample.fingerprint(&self.config));
            let mut delay = self.config.collect_interval.min(self.interval());
            let is_requested = self.clusters.list().iter().any(|it| clusters::owes_heartbeat(it));
            if due || changed || is_requested {
                sample.discovery = self.member.discover().await.ok();
                match self.report(&sample, &cidrs, &announced).await {
                    Ok(true) => {
                        unauthorized = 0;
                        backoff.reset();
                        last = Some((Instant::now(), sample.fingerprint(&self.config)));
                    }
                    Ok(false) => return Deregistered::Gone,
                    Err(error) => {
                        tracing::warn!(error = %chain(&error), "cannot report the cluster status to the hub");
                        unauthorized = if error.is_unauthorized() {
                            unauthorized + 1
                        } else {
                            0
                        };
                        if unauthorized >= MAX_UNAUTHORIZED {
                            return Deregistered::Unauthorized;
                        }
                        if is_untrusted(&error) && Box::pin(recovery.is_hub_replaced()).await {
                            return Deregistered::Replaced;
                        }
                        delay = backoff.next_delay(self.env.random_u64());
                    }
                }
            }
            tokio::time::sleep(delay).await;
        }
    }

    fn interval(&self) -> Duration {
        let shortest = if *self.metered.borrow() {
            metered::REPORT_INTERVAL
        } else {
            Duration::ZERO
        };
        self.config.report_interval.max(shortest)
    }

    /// The pods, if they are counted by a watch.
    fn pods(&self) -> Option<&Cache> {
        (!self.config.use_metrics_server).then(|| self.informers.pods())
    }

    async fn sample(&self, problems: &mut Problems) -> Sample {
        let (healthz, livez, readyz, version, groups) = tokio::join!(
            self.probe("/healthz"),
            self.probe("/livez"),
            self.probe("/readyz"),
            self.member.get_path("/version"),
            self.member.get_path("/apis"),
        );
        let usage = match self.pods() {
            Some(pods) if pods.is_ready() => {
                let all = pods.list();
                let running = all
                    .iter()
                    .filter(|pod| pod["status"]["phase"] == "Running")
                    .count();
                Usage {
                    pods: Some((running, all.len())),
                    resources: None,
                }
            }
            Some(_) => Usage::default(),
            None => self.metrics_usage().await,
        };
        let nodes = self.informers.nodes().list();
        if let Ok(groups) = &groups {
            problems
                .refresh(&self.config, &self.member, groups, &nodes, self.env.now())
                .await;
        }
        Sample {
            health: Health {
                healthz,
                livez,
                readyz,
            },
            version: version.unwrap_or_default(),
            groups: clock::fnv1a(groups.unwrap_or_default().to_string().bytes()),
            discovery: None,
            nodes,
            problems: problems.report(&self.config),
            usage,
        }
    }

    async fn probe(&self, path: &str) -> bool {
        let Ok(request) = Request::get(path).body(Vec::new()) else {
            return false;
        };
        self.member
            .request(request)
            .await
            .is_ok_and(|response| response.status() == http::StatusCode::OK)
    }

    /// Returns the usage according to the metrics API.
    async fn metrics_usage(&self) -> Usage {
        let everything = ListOptions::default();
        let pods = self
            .member
            .list_all(&kubernetes::POD_METRICS, None, &everything)
            .await;
        let nodes = self
            .member
            .list_all(&kubernetes::NODE_METRICS, None, &everything)
            .await;
        let total = self.member.list_all(&kubernetes::PODS, None, &everything).await;
        let has_containers = |pod: &&Value| pod["containers"].as_array().is_some_and(|list| !list.is_empty());
        let sum = |field: &str| {
            let mut sum = Quantity::zero();
            for node in nodes.as_ref().ok()?.items.iter() {
                sum = sum.checked_add(&Quantity::from_json(&node["usage"][field]).ok()?)?;
            }
            Some(sum.to_string())
        };
        Usage {
            pods: pods.ok().map(|pods| {
                let running = pods.items.iter().filter(has_containers).count();
                (running, total.map_or(running, |total| total.items.len()))
            }),
            resources: sum("cpu").zip(sum("memory")),
        }
    }

    async fn find_cidrs(&self) -> Cidrs {
        let mut pods = Vec::new();
        for selector in [
            "component in (kube-apiserver,kube-controller-manager)",
            "app.kubernetes.io/component in (kube-apiserver,kube-controller-manager)",
            "k8s-app=kube-proxy",
        ] {
            let listed = self
                .member
                .list(
                    &kubernetes::PODS,
                    Some("kube-system"),
                    &ListOptions::labels(selector),
                )
                .await;
            pods.extend(listed.map(|listed| listed.items).unwrap_or_default());
        }
        report::find_cidrs(pods.iter())
    }

    /// Writes one report; `false` if there is no ManagedCluster to write to.
    async fn report(
        &self,
        sample: &Sample,
        cidrs: &Cidrs,
        features: &[&str],
    ) -> Result<bool, k8s_client::Error> {
        let mut cluster = self.clusters.list().first().map(|cluster| (**cluster).clone());
        let mut tries = 1;
        loop {
            let Some(current) = cluster else {
                let selector = format!("{}={}", labels::CLUSTER_ID, self.cluster_id);
                let listed = self
                    .hub
                    .list(
                        &clusters::MANAGED_CLUSTERS,
                        Some(&self.namespace),
                        &ListOptions::labels(selector),
                    )
                    .await?;
                cluster = listed.items.into_iter().next();
                if cluster.is_none() {
                    return Ok(false);
                }
                continue;
            };
            match self.write(sample, cidrs, features, &current).await {
                Ok(()) => return Ok(true),
                // The object was modified or recreated, so read it again.
                Err(error) if tries < CONFLICT_TRIES && (error.is_conflict() || error.is_not_found()) => {
                    (cluster, tries) = (None, tries + 1)
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn write(
        &self,
        sample: &Sample,
        cidrs: &Cidrs,
        features: &[&str],
        cluster: &Value,
    ) -> Result<(), k8s_client::Error> {
        let key = ObjectKey::from_object(cluster);
        let snapshot = Snapshot {
            now: self.env.now(),
            interval: self.interval(),
            version: &sample.version,
            nodes: &sample.nodes,
            health: sample.health,
            cidrs,
            usage: &sample.usage,
            features,
            encryption_key: self.ring.public().map(|key| key.to_string()),
            conditions: ManagedCluster::view(cluster).status().conditions().as_slice(),
        };
        let mut status = report::status(&self.config, &snapshot);
        // Null removes a field, which Clusternet's CRD does not have.
        status["trustedCAs"] = json!(Some(&self.trusted_cas).filter(|it| !it.is_empty()));
        status["tlsProblem"] = json!(self.config.tls.warnings(snapshot.now).first());
        status["problemReport"] = json!(sample.problems);
        if let Some(discovery) = &sample.discovery {
            let reported = ManagedCluster::view(cluster).status().served_apis();
            status["servedAPIs"] = json!(report::served_apis(discovery, reported.iter()));
        }
        // The precondition guarantees that the fields which are left out still have these values.
        if let Some(fields) = status.as_object_mut() {
            fields.retain(|field, value| cluster["status"][field] != *value);
        }
        // The hub may prune a field that it does not store yet, so only then is the stored object downloaded.
        if entries(&status).all(|(field, _)| cluster["status"].get(field).is_some()) {
            self.clusters
                .patch_status_without_download(&self.hub, cluster, &status)
                .await?;
        } else {
            let patch =
                json!({"metadata": {"resourceVersion": meta::resource_version(cluster)}, "status": status});
            self.patch(&key, Some("status"), &patch).await?;
        }
        let promotion = &self.config.promotion;
        let promoted = report::promote(&sample.nodes, &promotion.prefixes, promotion.threshold);
        if let Some(patch) = report::label_changes(cluster, &promoted, &promotion.prefixes) {
            match self.patch(&key, None, &patch).await {
                Err(error) if error.is_forbidden() => self.label_warning.call_once(|| {
                    tracing::warn!(
                        prefixes = ?promotion.prefixes, error = %chain(&error),
                        "the hub rejected the aggregated node labels: pass the prefixes of \
                         --labels-aggregate-prefix to --child-label-prefix of `tombolo install` or `tombolo \
                         up`"
                    );
                }),
                result => result?,
            }
        }
        Ok(())
    }

    async fn patch(
        &self,
        key: &ObjectKey,
        subresource: Option<&str>,
        patch: &Value,
    ) -> Result<(), k8s_client::Error> {
        // The watch delivers the whole object.
        self.hub
            .clone()
            .with_metadata_responses()
            .patch(
                &clusters::MANAGED_CLUSTERS,
                key.namespace(),
                &key.name,
                subresource,
                Patch::Merge,
                patch,
            )
            .await?;
        Ok(())
    }
}

/// One sample of the member's state.
struct Sample {
    health: Health,
    version: Value,
    /// A hash of the API groups, which are much cheaper to poll than their kinds.
    groups: u64,
    /// Is read only for a report.
    discovery: Option<Discovery>,
    nodes: Vec<Arc<Value>>,
    problems: Option<ProblemReport>,
    usage: Usage,
}

impl Sample {
    /// Returns the values whose change triggers an early report.
    fn fingerprint(&self, config: &Config) -> Value {
        let promotion = &config.promotion;
        json!([
            [self.health.healthz, self.health.livez, self.health.readyz],
            self.version["gitVersion"],
            self.groups,
            self.problems,
            report::statistics(&self.nodes),
            clusters::nodes_at_risk(&self.nodes).count(),
            report::sums(&self.nodes, "allocatable"),
            report::promote(&self.nodes, &promotion.prefixes, promotion.threshold),
        ])
    }
}
