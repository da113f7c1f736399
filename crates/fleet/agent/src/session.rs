//! One session with the hub: reports status, publishes the credential, deploys and keeps the tunnel open.

use std::sync::{Arc, Once};
use std::time::Duration;

use ::tunnel::Dialer;
use clock::Env;
use deployer::{Deployer, DeployerConfig, Mode};
use distribution::sync;
use fleet_api::{agent_cas, clusters, labels, names};
use k8s_client::{Cache, CacheOptions, CancellationToken, Client};
use serde_json::Value;
use tokio::sync::watch;

use crate::config::Config;
use crate::credentials::Publisher;
use crate::error::{Error, chain};
use crate::exchange;
use crate::exports::Exports;
use crate::heartbeat::{Deregistered, Heartbeat};
use crate::hub::HubConnector;
use crate::informers::Informers;
use crate::predictor::Predictor;
use crate::recovery::Recovery;
use crate::registration::Membership;
use crate::run::MemberCluster;
use crate::{demand, metered, payloads, renewal, sealing_key, tunnel};

/// How long reconciles in progress may take after the session ends.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(4);

/// Why a session ended.
#[derive(Debug)]
pub(crate) enum SessionEnd {
    /// Shutdown was requested.
    Stopped,
    /// The hub no longer knows the member.
    Deregistered(Deregistered),
    /// The hub issued a new credential.
    Renewed(Membership),
}

pub(crate) struct Session {
    pub(crate) config: Arc<Config>,
    pub(crate) env: Env,
    pub(crate) member: Client,
    pub(crate) dialer: Arc<dyn Dialer>,
    pub(crate) connector: Arc<dyn HubConnector>,
    pub(crate) cluster_id: String,
    pub(crate) membership: Membership,
}

impl Session {
    /// Runs until `shutdown`, or until the cluster is deregistered or its credential changes.
    #[expect(clippy::too_many_lines, reason = "a list of the session's parts")]
    pub(crate) async fn run(self, shutdown: &CancellationToken) -> Result<SessionEnd, Error> {
        let Self {
            config,
            env,
            member,
            dialer,
            connector,
            cluster_id,
            membership,
        } = self;
        let hub = connector
            .connect(&membership.credential)
            .map_err(Error::context("connect to the hub"))?
            .with_user_agent(names::AGENT);
        let own_cluster = watch_own_cluster(&hub, &membership.namespace, &cluster_id);
        let (metered_tx, metered) = watch::channel(config.is_metered);
        let built_in = config.built_in_predictor();
        let informers = Arc::new(Informers::new(member.clone(), built_in.is_some()));
        let ring = sealing_key::ring(&member, &config.namespace, &env).await;
        let heartbeat = Heartbeat {
            config: config.clone(),
            env: env.clone(),
            member: member.clone(),
            informers: informers.clone(),
            hub: hub.clone(),
            namespace: membership.namespace.clone(),
            cluster_id: cluster_id.clone(),
            clusters: own_cluster.clone(),
            ring: ring.clone(),
            metered: metered.clone(),
            trusted_cas: agent_cas::fingerprints(
                agent_cas::split(membership.credential.ca.as_deref().unwrap_or_default()).1,
            ),
            label_warning: Once::new(),
        };
        let publisher = Publisher {
            metered: metered.clone(),
            config: config.clone(),
            env: env.clone(),
            member: member.clone(),
            hub: hub.clone(),
            namespace: membership.namespace.clone(),
            cluster_id: cluster_id.clone(),
        };
        let exports = Exports::new(&env, &member, &hub, &membership.namespace);
        let ((mode_tx, mode_rx), (chart_mode_tx, chart_mode_rx)) =
            (watch::channel(None), watch::channel(None));
        // Cancelled when the session ends for whatever reason.
        let session_stop = shutdown.child_token();
        let _end = session_stop.clone().drop_guard();
        let deployer = Arc::new(Deployer::new(DeployerConfig {
            hub: hub.clone(),
            member: member.clone(),
            namespace: membership.namespace.clone(),
            contents: payloads::contents(&hub, &cluster_id, ring),
            demand: Arc::new(demand::HubDemand {
                client: hub.clone(),
                cluster_id: cluster_id.clone(),
            }),
            uninstall: config.helm.uninstaller(&member, &env, &session_stop),
            mode: mode_rx,
            cluster: Some(own_cluster.clone()),
            metered: metered.clone(),
            recovery: config.gates.recovery,
            resync_period: config.resync_period,
            workers: config.workers,
            component: names::AGENT,
            metrics: config.metrics.deployer.clone(),
            env: env.clone(),
        }));
        let releases = helm::Releases {
            helm: config.helm.clone(),
            hub: hub.clone(),
            member: member.clone(),
            namespace: membership.namespace.clone(),
            descriptions: deployer.descriptions(),
            deployer: Arc::clone(&deployer),
            approval: None,
            component: names::AGENT,
            env: env.clone(),
        };
        let recovery = Recovery {
            config: &config,
            member: &member,
            connector: &*connector,
            cluster_id: &cluster_id,
            env: &env,
        };
        let lifetime = config.token_lifetime;
        let renewed = renewal::await_renewal(
            &hub,
            &*connector,
            &cluster_id,
            &membership,
            lifetime,
            &metered,
            &env,
        );
        let dialer: Arc<dyn Dialer> = match built_in {
            Some(address) => Arc::new(Predictor::new(
                informers,
                address,
                dialer,
                config.metrics.clone(),
                env.clone(),
            )),
            None => dialer,
        };
        let tunnel = async {
            if !config.gates.socket_connection {
                return session_stop.cancelled().await;
            }
            let (credential, client) = (&membership.credential, member.clone());
            let member = MemberCluster { client, dialer };
            let running = tunnel::run(
                &config,
                &cluster_id,
                &*connector,
                credential,
                member,
                env.clone(),
                metered.clone(),
            );
            if let Err(error) = running.await {
                tracing::error!(error = %chain(&error), "no tunnel to the hub");
                session_stop.cancelled().await;
            }
        };
        let mut deploying = std::pin::pin!(futures::future::join(
            deployer.run(session_stop.clone()),
            releases.run(chart_mode_rx, session_stop.clone())
        ));
        tokio::select! {
            biased;
            () = shutdown.cancelled() => {
                // Finish the reconciles in progress, but do not keep the next leader waiting for long.
                if tokio::time::timeout(SHUTDOWN_TIMEOUT, deploying).await.is_err() {
                    tracing::warn!("stopped while applying a Description; the next leader resumes it");
                }
                Ok(SessionEnd::Stopped)
            }
            reason = heartbeat.run(recovery) => Ok(SessionEnd::Deregistered(reason)),
            membership = renewed => Ok(SessionEnd::Renewed(membership)),
            _ = &mut deploying => Ok(SessionEnd::Stopped),
            () = metered::follow(&own_cluster, &metered_tx) => Ok(SessionEnd::Stopped),
            () = publisher.run() => Ok(SessionEnd::Stopped),
            () = tunnel => Ok(SessionEnd::Stopped),
            () = exports.run(config.gates.exports(), &session_stop) => Ok(SessionEnd::Stopped),
            () = exchange::report_expiry(&hub, &own_cluster, lifetime, &membership) => Ok(SessionEnd::Stopped),
            () = Box::pin(recovery.keep_record(&hub, &own_cluster)) => Ok(SessionEnd::Stopped),
            () = follow_mode(&config, &own_cluster, &mode_tx, &chart_mode_tx) => Ok(SessionEnd::Stopped),
        }
    }
}

/// Starts a cache of this cluster's ManagedCluster.
fn watch_own_cluster(hub: &Client, namespace: &str, cluster_id: &str) -> Cache {
    let options = CacheOptions {
        namespace: Some(namespace.to_owned()),
        label_selector: format!("{}={cluster_id}", labels::CLUSTER_ID),
        ..CacheOptions::default()
    };
    Cache::start(hub.clone(), clusters::MANAGED_CLUSTERS, options)
}

/// Updates the deployers' modes whenever the ManagedCluster changes. Never returns.
async fn follow_mode(
    config: &Config,
    own_cluster: &Cache,
    mode_tx: &watch::Sender<Option<Mode>>,
    chart_mode_tx: &watch::Sender<Option<helm::Mode>>,
) {
    own_cluster.ready().await;
    let mut changes = own_cluster.subscribe();
    loop {
        let mode = Some(deployer_mode(
            config,
            own_cluster.list().first().map(|cluster| &**cluster),
        ));
        mode_tx.send_if_modified(|current| std::mem::replace(current, mode) != mode);
        chart_mode_tx.send_replace(match mode {
            Some(Mode::Deploy) => Some(helm::Mode::Deploy),
            Some(Mode::Finalize) => Some(helm::Mode::Uninstall),
            Some(Mode::Observe | Mode::Prune) | None => None,
        });
        changes.next().await;
    }
}

/// Returns the deployer's mode. The ManagedCluster's sync mode takes precedence over the configured one.
fn deployer_mode(config: &Config, cluster: Option<&Value>) -> Mode {
    let mode = cluster.and_then(sync::mode).unwrap_or(config.sync_mode);
    match sync::deployer(mode, Some(config.gates.app_pusher)) {
        sync::Deployer::Agent => Mode::Deploy,
        sync::Deployer::Hub => Mode::Observe,
        sync::Deployer::Blocked(_) => Mode::Finalize,
    }
}

#[cfg(test)]
mod tests {
    use fleet_api::clusters::SyncMode;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_managed_clusters_mode_overrides_the_flag() {
        for (flag, cluster, pusher, expected) in [
            (SyncMode::Pull, None, false, Mode::Deploy),
            (SyncMode::Push, None, true, Mode::Observe),
            (SyncMode::Push, Some("Pull"), true, Mode::Deploy),
            (SyncMode::Pull, Some("Push"), true, Mode::Observe),
            (SyncMode::Pull, Some("Push"), false, Mode::Finalize),
            (SyncMode::Pull, Some("Dual"), true, Mode::Observe),
            (SyncMode::Pull, Some("Dual"), false, Mode::Deploy),
            (SyncMode::Push, Some("?"), true, Mode::Observe),
        ] {
            let mut config = Config::new("https://parent", "a.b.c", "host_1");
            (config.sync_mode, config.gates.app_pusher) = (flag, pusher);
            let cluster = cluster.map(|mode| json!({"spec": {"syncMode": mode}}));
            assert_eq!(
                deployer_mode(&config, cluster.as_ref()),
                expected,
                "{flag:?} {cluster:?} {pusher}"
            );
        }
    }
}
