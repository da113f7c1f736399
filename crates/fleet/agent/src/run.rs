//! The agent's main loop: win leader election, register, run a session and repeat.

use std::sync::Arc;
use std::time::Duration;

use ::tunnel::Dialer;
use clock::Env;
use fleet_api::clusters::ClusterRegistrationRequest;
use fleet_api::{annotations, clusters, kubernetes, names};
use futures::future::BoxFuture;
use k8s_client::{CancellationToken, Client, Elector, ElectorConfig, Leadership};
use machinery::meta;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::config::Config;
use crate::error::{Error, chain};
use crate::exchange::exchange;
use crate::hub::{Credential, HubConnector};
use crate::identity;
use crate::recovery::Recovery;
use crate::registration::{self, Decision, Membership};
use crate::session::{Session, SessionEnd};
use crate::standby::Standby;

/// The first delays between polls for the hub's decision. `POLL_PERIOD` applies afterwards.
const INITIAL_POLLS: [Duration; 4] = [
    Duration::from_millis(100),
    Duration::from_millis(250),
    Duration::from_millis(500),
    Duration::from_secs(1),
];
const POLL_PERIOD: Duration = names::RETRY_PERIOD;
/// The reason for holding orphans after a cluster registers again.
const WAS_MEMBER: &str = "the cluster was a member before, and registered again";

/// The agent's access to its member cluster.
#[derive(Clone)]
pub struct MemberCluster {
    pub client: Client,
    /// Dials the connections that the hub requests. Only allowed targets reach it.
    pub dialer: Arc<dyn Dialer>,
}

/// Runs an agent until `shutdown`. Several may run for one member, and the one that holds the Lease is active.
///
/// # Errors
/// [`Error::Config`] is returned immediately. All other errors are retried forever.
pub fn run(
    config: Config,
    member: MemberCluster,
    connector: Arc<dyn HubConnector>,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        config.check()?;
        let member = MemberCluster {
            client: member.client.with_user_agent(names::AGENT),
            ..member
        };
        ensure_namespace(&member.client, &config.namespace).await;
        let mut election = ElectorConfig::new(
            config.namespace.clone(),
            config.lease_name.clone(),
            config.identity.clone(),
        );
        election.lease_duration = config.lease_duration;
        election.renew_deadline = config.renew_deadline;
        election.retry_period = config.retry_period;
        let elector = Elector::new(member.client.clone(), env.clone(), election);
        let agent = Arc::new(Agent {
            config: Arc::new(config),
            member,
            connector,
            env,
            is_leading: watch::Sender::new(false),
        });
        // Boxed because the compiler cannot otherwise prove that the future is `Send`.
        let lead = |leadership| -> BoxFuture<'static, ()> {
            let agent = agent.clone();
            Box::pin(async move { agent.lead(leadership).await })
        };
        let standby = Standby {
            config: &agent.config,
            member: &agent.member,
            connector: &agent.connector,
            env: &agent.env,
        };
        tokio::select! {
            biased;
            _ = elector.run(&shutdown, lead) => {}
            () = Box::pin(standby.run(&agent.is_leading)) => {}
        }
        Ok(())
    })
}

/// Creates the agent's namespace if permitted. Otherwise creating the Lease reports the problem.
async fn ensure_namespace(member: &Client, namespace: &str) {
    let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
    match member.get_opt(&kubernetes::NAMESPACES, None, namespace).await {
        Ok(Some(_)) => {}
        Ok(None) | Err(_) => {
            if let Err(error) = member.create(&kubernetes::NAMESPACES, None, &object).await
                && !error.is_already_exists()
            {
                tracing::warn!(namespace, error = %chain(&error), "cannot create the agent's namespace");
            }
        }
    }
}

struct Agent {
    config: Arc<Config>,
    member: MemberCluster,
    connector: Arc<dyn HubConnector>,
    env: Env,
    is_leading: watch::Sender<bool>,
}

impl Agent {
    /// Runs while this replica leads. Boxed because the compiler cannot prove that a future borrowed through a closure
    /// is `Send`.
    fn lead(&self, leadership: Leadership) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.is_leading.send_replace(true);
            self.run_as_leader(leadership).await;
            self.is_leading.send_replace(false);
        })
    }

    async fn run_as_leader(&self, leadership: Leadership) {
        let cluster_id = identity::cluster_id(&leadership.lease).to_owned();
        tracing::info!(cluster = %cluster_id, "agent became leader");
        let mut use_stored = true;
        let mut renewed = None;
        while !leadership.lost.is_cancelled() {
            let membership = match renewed.take() {
                Some(membership) => membership,
                None => tokio::select! {
                    biased;
                    () = leadership.lost.cancelled() => return,
                    membership = self.join(&cluster_id, use_stored) => membership,
                },
            };
            let membership = self.exchange_token(&cluster_id, membership).await;
            let session = Session {
                config: self.config.clone(),
                env: self.env.clone(),
                member: self.member.client.clone(),
                dialer: self.member.dialer.clone(),
                connector: self.connector.clone(),
                cluster_id: cluster_id.clone(),
                membership,
            };
            match session.run(&leadership.lost).await {
                Ok(SessionEnd::Stopped) => return,
                Ok(SessionEnd::Renewed(membership)) => {
                    tracing::info!(cluster = %cluster_id, "the hub issued a new credential");
                    if let Err(error) = self.store(&cluster_id, &membership.cluster, &membership).await {
                        // This is not fatal: the next start uses the old credential and picks up this one again.
                        tracing::warn!(cluster = %cluster_id, error = %chain(&error), "cannot store the new credential");
                    }
                    renewed = Some(membership);
                    continue;
                }
                Ok(SessionEnd::Deregistered(why)) => {
                    tracing::warn!(cluster = %cluster_id, ?why, "the hub no longer knows this cluster; registering again");
                    use_stored = false;
                }
                Err(error) => {
                    tracing::error!(cluster = %cluster_id, error = %chain(&error), "cannot start the session");
                    use_stored = false;
                }
            }
            self.sleep(&leadership.lost, POLL_PERIOD).await;
        }
    }

    /// Replaces a long-lived or due token with a new expiring one, if the hub issues it and it can be stored.
    async fn exchange_token(&self, cluster_id: &str, membership: Membership) -> Membership {
        let Ok(hub) = self.connector.connect(&membership.credential) else {
            return membership;
        };
        let hub = hub.with_user_agent(names::AGENT);
        let lifetime = self.config.token_lifetime;
        match exchange(&hub, &membership, lifetime, self.env.now()).await {
            Some(exchanged) => match self.store(cluster_id, &exchanged.cluster, &exchanged).await {
                Ok(()) => exchanged,
                Err(error) => {
                    tracing::warn!(cluster = %cluster_id, error = %chain(&error), "cannot store the new token, still using the old one");
                    membership
                }
            },
            None => membership,
        }
    }

    async fn sleep(&self, lost: &CancellationToken, period: Duration) {
        tokio::select! {
            biased;
            () = lost.cancelled() => {}
            () = tokio::time::sleep(self.jittered(period)) => {}
        }
    }

    /// Adds up to 40% jitter.
    fn jittered(&self, period: Duration) -> Duration {
        let jitter = u32::try_from(self.env.random_u64() % 400).expect("below 400");
        period + period * jitter / 1_000
    }

    /// Returns the stored membership if it is still valid, or else registers.
    async fn join(&self, cluster_id: &str, use_stored: bool) -> Membership {
        let mut use_stored = use_stored;
        loop {
            let result = if use_stored {
                self.resume(cluster_id).await
            } else {
                Ok(None)
            };
            if let Ok(Some(membership)) = result {
                return membership;
            }
            // A record comes first, because a registration has the labels of the cluster's first day.
            let result = match (Box::pin(self.recover(cluster_id)).await, result) {
                (Some(recovered), _) => recovered,
                (None, Ok(_)) => self.register(cluster_id).await,
                (None, Err(error)) => Err(error),
            };
            match result {
                Ok(membership) => return membership,
                Err(error) => {
                    tracing::warn!(cluster = %cluster_id, error = %chain(&error), "registration failed")
                }
            }
            // A hub that was unreachable may be back and accept the stored credential.
            use_stored = true;
            tokio::time::sleep(self.jittered(POLL_PERIOD)).await;
        }
    }

    /// Presents the cluster's record, if a recovery is open. One that the hub refuses leaves the way to a registration.
    async fn recover(&self, cluster_id: &str) -> Option<Result<Membership, Error>> {
        let recovery = Recovery {
            config: &self.config,
            member: &self.member.client,
            connector: &*self.connector,
            cluster_id,
            env: &self.env,
        };
        if !self.connector.can_recover() {
            return None;
        }
        let stored = registration::load(&self.config, cluster_id, &self.stored_secret().await.ok()??)?;
        Some(match recovery.present(stored.credential.ca).await? {
            Ok(Decision::Approved(membership)) => {
                tracing::info!(cluster = %cluster_id, name = membership.cluster, "returned to the recovered hub");
                self.store(cluster_id, &membership.cluster, &membership)
                    .await
                    .map(|()| membership)
            }
            Ok(Decision::Rejected(why)) => Err(Error::Recovering(why)),
            Ok(Decision::Pending | Decision::InUse) => Err(Error::Recovering(
                "it has no credential for the cluster yet".to_owned(),
            )),
            Err(error) if error.is_forbidden() => {
                tracing::warn!(cluster = %cluster_id, error = %chain(&error), "the recovered hub refuses the cluster's record");
                return None;
            }
            Err(error) => Err(Error::context("present the cluster's record")(error)),
        })
    }

    /// Returns the stored membership, if the hub still accepts its credential.
    async fn resume(&self, cluster_id: &str) -> Result<Option<Membership>, Error> {
        let stored = self.stored_secret().await?;
        let Some((url, membership)) = stored.and_then(|it| registration::load_with_url(cluster_id, &it))
        else {
            return Ok(None);
        };
        if url != self.config.hub_url {
            return self.resume_at_new_url(cluster_id, &url, membership).await;
        }
        let Ok(client) = self.connector.connect(&membership.credential) else {
            return Ok(None);
        };
        let request = client
            .get_opt(
                &clusters::REGISTRATION_REQUESTS,
                None,
                &names::for_cluster(cluster_id),
            )
            .await;
        match request {
            Ok(Some(request)) => {
                // A changed flag looks the same as a clone with a copy of the credential, so only warn.
                if let Err(error) = self.check_name(&request) {
                    tracing::warn!(cluster = %cluster_id, %error, "resuming under the registered name");
                }
                Ok(Some(membership))
            }
            Ok(None) => Ok(None),
            Err(error) if error.is_unauthorized() || error.is_forbidden() => {
                tracing::info!(cluster = %cluster_id, "the stored credential is no longer valid");
                Ok(None)
            }
            Err(source) => Err(Error::context("reach the hub")(source)),
        }
    }

    /// Returns the membership if the new URL leads to the same hub. Its token is sent to no other server.
    async fn resume_at_new_url(
        &self,
        cluster_id: &str,
        old_url: &str,
        membership: Membership,
    ) -> Result<Option<Membership>, Error> {
        let url = &self.config.hub_url;
        let name = names::for_cluster(cluster_id);
        let cause = match self.connector.connect_pinned(&membership.credential) {
            None => "the hub's CA is not known".to_owned(),
            Some(client) => match client.get(&clusters::REGISTRATION_REQUESTS, None, &name).await {
                Ok(request) => {
                    let name = ClusterRegistrationRequest::view(&request)
                        .spec()
                        .cluster_name()
                        .unwrap_or_default();
                    self.store(cluster_id, name, &membership).await?;
                    tracing::info!(cluster = %cluster_id, old_url, url, "reconnected to the hub at its new URL");
                    return Ok(Some(membership));
                }
                Err(error) => chain(&error),
            },
        };
        tracing::warn!(
            cluster = %cluster_id, old_url, url, cause,
            "the hub's URL has changed, and the saved credential does not work there; registering again"
        );
        Ok(None)
    }

    /// Fails if a request with this cluster's id was approved for a cluster of another name.
    fn check_name(&self, request: &Value) -> Result<(), Error> {
        match registration::approved_under_other_name(&self.config, request) {
            Some(name) => Err(Error::IdTaken {
                name: name.to_owned(),
                remedy: identity::clone_remedy(&self.config),
            }),
            None => Ok(()),
        }
    }

    /// Reads the Secret that stores the membership.
    async fn stored_secret(&self) -> Result<Option<Value>, Error> {
        let (secrets, namespace) = (&kubernetes::SECRETS, Some(self.config.namespace.as_str()));
        let stored_secret = self
            .member
            .client
            .get_opt(secrets, namespace, names::PARENT_CLUSTER_SECRET)
            .await;
        stored_secret.map_err(Error::context("read the stored credential"))
    }

    /// Connects with the bootstrap token. Returns the client and the existing request, if any.
    async fn connect_bootstrap(
        &self,
        ca: Option<Vec<u8>>,
        request: &str,
    ) -> Result<(Client, Option<Value>), Error> {
        let token = self.config.registration_token.clone();
        let client = self
            .connector
            .connect(&Credential { token, ca })
            .map_err(Error::context("connect to the hub"))?
            .with_user_agent(names::AGENT);
        let requests = &clusters::REGISTRATION_REQUESTS;
        let existing = match client.get_opt(requests, None, request).await {
            Err(error) if error.is_unauthorized() => return Err(Error::TokenRejected(error)),
            // A token issued for one cluster may not read its request before that is decided.
            Err(error) if error.is_forbidden() => None,
            other => other.map_err(Error::context("read the registration request"))?,
        };
        Ok((client, existing))
    }

    /// Requests registration and waits for approval.
    async fn register(&self, cluster_id: &str) -> Result<Membership, Error> {
        let config = &self.config;
        let requests = &clusters::REGISTRATION_REQUESTS;
        let name = names::for_cluster(cluster_id);
        let stored = self.stored_secret().await?;
        let stored_ca = stored
            .as_ref()
            .and_then(|secret| registration::load(config, cluster_id, secret))
            .and_then(|membership| membership.credential.ca);
        let (client, existing) = match self.connect_bootstrap(stored_ca.clone(), &name).await {
            // The hub may have been replaced, so retry with the configured CA only.
            Err(_) if stored_ca.is_some() => self.connect_bootstrap(None, &name).await?,
            result => result?,
        };
        let cluster_name = identity::cluster_name(
            config.cluster_name.as_deref(),
            existing.as_ref(),
            &config.cluster_name_prefix,
            &self.env,
        );
        let mut existed = false;
        let mut request = match existing {
            Some(request) => request,
            None => {
                let mut request = registration::request(config, cluster_id, &cluster_name);
                if stored.is_some() {
                    meta::set_annotation(&mut request, annotations::HOLD_ORPHANS, WAS_MEMBER);
                }
                match client.create(requests, None, &request).await {
                    Err(error) if error.is_already_exists() => {
                        existed = true;
                        request
                    }
                    other => other.map_err(Error::context("create the registration request"))?,
                }
            }
        };
        let mut polls = INITIAL_POLLS.into_iter();
        loop {
            if stored.is_none() {
                self.check_name(&request)?;
            }
            match registration::decision(&request) {
                Decision::Approved(membership) => {
                    let name = match membership.cluster.as_str() {
                        "" => &cluster_name,
                        approved => approved,
                    };
                    self.store(cluster_id, name, &membership).await?;
                    tracing::info!(
                        target: "joined::agent", cluster = %cluster_id, name, namespace = %membership.namespace,
                        "joined the hub"
                    );
                    return Ok(membership);
                }
                Decision::Rejected(why) => {
                    tracing::warn!(cluster = %cluster_id, why, "registration refused; waiting")
                }
                Decision::InUse => tracing::warn!(
                    cluster = %cluster_id, name = %ClusterRegistrationRequest::view(&request).spec().cluster_name().unwrap_or_default(),
                    remedy = %identity::clone_remedy(config),
                    "the cluster id is already used by a cluster that is reporting to the hub; if that is this \
                     cluster, it gets a new credential once it is marked not ready; waiting"
                ),
                Decision::Pending => tracing::debug!(cluster = %cluster_id, "registration is pending"),
            }
            let delay = polls.next().unwrap_or_else(|| self.jittered(POLL_PERIOD));
            tokio::time::sleep(delay).await;
            match client.get(requests, None, &name).await {
                Ok(latest) => request = latest,
                Err(error) if error.is_forbidden() && existed => tracing::warn!(
                    cluster = %cluster_id, name = %cluster_name, remedy = %identity::clone_remedy(config),
                    "the cluster id is already used by a registration request that this token may not read: another \
                     cluster's, or an earlier one of this cluster that is not approved yet or was removed under \
                     another name (on the hub, see `kubectl get clsrr` and delete a denied one); waiting"
                ),
                Err(error) if error.is_forbidden() => {
                    if polls.len() == 0 {
                        tracing::warn!(
                            cluster = %cluster_id, name = %cluster_name,
                            "the registration is not approved yet, or the token was issued for another \
                             cluster name; waiting"
                        );
                    }
                }
                Err(source) => return Err(Error::context("read the registration request")(source)),
            }
        }
    }

    /// Stores a membership in the member.
    async fn store(
        &self,
        cluster_id: &str,
        cluster_name: &str,
        membership: &Membership,
    ) -> Result<(), Error> {
        let secrets = &kubernetes::SECRETS;
        let namespace = Some(self.config.namespace.as_str());
        let secret = registration::credential_secret(&self.config, cluster_id, cluster_name, membership);
        let client = &self.member.client;
        match client.create(secrets, namespace, &secret).await {
            Err(error) if error.is_already_exists() => client
                .replace(secrets, namespace, names::PARENT_CLUSTER_SECRET, &secret)
                .await
                .map(drop),
            other => other.map(drop),
        }
        .map_err(Error::context("store the credential"))
    }
}
