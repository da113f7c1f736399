//! Opens the tunnel from a standby replica while the leader is not renewing its Lease.
//!
//! A leader that crashed cannot release the Lease, and neither can one whose pod was force-deleted, because that revokes
//! its token. Deploying waits until the Lease expires, but the tunnel needs no exclusive owner.

use std::sync::Arc;

use clock::Env;
use fleet_api::{kubernetes, names};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::config::Config;
use crate::error::{Error, chain};
use crate::hub::HubConnector;
use crate::run::MemberCluster;
use crate::{identity, registration, tunnel};

/// The number of retry periods without a renewal after which the leader is presumed gone.
const MISSED_RENEWALS: u32 = 2;

pub(crate) struct Standby<'a> {
    pub(crate) config: &'a Config,
    pub(crate) member: &'a MemberCluster,
    pub(crate) connector: &'a Arc<dyn HubConnector>,
    pub(crate) env: &'a Env,
}

impl Standby<'_> {
    /// Follows the Lease whenever this replica does not lead. Never returns.
    pub(crate) async fn run(&self, is_leading: &watch::Sender<bool>) {
        let (mut changes, mut lease) = (is_leading.subscribe(), Value::Null);
        loop {
            let is_standby = self.config.gates.socket_connection && !*changes.borrow_and_update();
            lease = tokio::select! {
                biased;
                _ = changes.changed() => Value::Null,
                next = self.next_lease(&lease), if is_standby => next,
                never = self.take_over_tunnel(&lease), if !lease.is_null() => never,
            };
        }
    }

    /// Polls until the Lease differs from `last`. A deleted Lease is null.
    async fn next_lease(&self, last: &Value) -> Value {
        let (client, config, leases) = (&self.member.client, self.config, kubernetes::LEASES);
        loop {
            sleep(config.retry_period / 2).await;
            let read = client.get_opt(&leases, Some(&config.namespace), &config.lease_name);
            if let Ok(lease) = read.await.map(Option::unwrap_or_default)
                && lease["spec"] != last["spec"]
            {
                return lease;
            }
        }
    }

    /// Keeps the tunnel open once `lease` is overdue. Never returns.
    async fn take_over_tunnel(&self, lease: &Value) -> Value {
        loop {
            sleep(self.config.retry_period * MISSED_RENEWALS).await;
            if let Err(error) = self.serve_tunnel(identity::cluster_id(lease)).await {
                tracing::debug!(error = %chain(&error), "the standby replica cannot open the tunnel");
            }
        }
    }

    async fn serve_tunnel(&self, cluster_id: &str) -> Result<(), Error> {
        let (config, member) = (self.config, self.member.clone());
        let stored = member
            .client
            .get_opt(
                &kubernetes::SECRETS,
                Some(&config.namespace),
                names::PARENT_CLUSTER_SECRET,
            )
            .await
            .map_err(Error::context("read the stored credential"))?;
        let Some(membership) = stored.and_then(|it| registration::load(config, cluster_id, &it)) else {
            return Ok(());
        };
        tracing::info!(cluster = %cluster_id, "the leader is not renewing its Lease; opening the tunnel from this replica");
        let (env, metered) = (self.env.clone(), watch::channel(config.is_metered).1);
        let (connector, credential) = (&**self.connector, &membership.credential);
        tunnel::run(config, cluster_id, connector, credential, member, env, metered).await
    }
}
