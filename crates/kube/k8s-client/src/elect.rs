//! Leader election by a Lease, with client-go's record and timing.

use std::future::Future;
use std::time::Duration;

use clock::Env;
use futures::future::BoxFuture;
use jiff::Timestamp;
use machinery::ApiResource;
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client::Client;
use crate::error::Error;

const LEASES: ApiResource = ApiResource::namespaced("coordination.k8s.io", "v1", "leases", "Lease");

/// The Lease and timing of a leader election.
#[derive(Debug, Clone)]
pub struct ElectorConfig {
    pub namespace: String,
    pub name: String,
    /// Unique among the candidates, such as `HOST_UUID`.
    pub identity: String,
    /// How long other candidates wait before taking over a Lease that is not renewed. Default 15 s.
    pub lease_duration: Duration,
    /// How long the leader tries to renew before it gives up. Default 10 s.
    pub renew_deadline: Duration,
    /// The interval between attempts. Default 2 s.
    pub retry_period: Duration,
}

impl ElectorConfig {
    /// Uses the default timing.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>, identity: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
            identity: identity.into(),
            lease_duration: Duration::from_secs(15),
            renew_deadline: Duration::from_secs(10),
            retry_period: Duration::from_secs(2),
        }
    }
}

/// One term of leadership.
#[derive(Debug, Clone)]
pub struct Leadership {
    /// The Lease as it was acquired. Its UID and annotations do not change while it exists.
    pub lease: Value,
    /// Cancelled when leadership is lost, and at shutdown.
    pub lost: CancellationToken,
}

#[derive(Debug)]
pub struct Elector {
    client: Client,
    env: Env,
    config: ElectorConfig,
}

/// The last observed record, and when it last changed by the local monotonic clock.
#[derive(Debug)]
struct ObservedRecord {
    spec: Value,
    since: Instant,
}

impl ObservedRecord {
    fn now(lease: &Value) -> Self {
        Self {
            spec: lease["spec"].clone(),
            since: Instant::now(),
        }
    }
}

impl Elector {
    pub fn new(client: Client, env: Env, config: ElectorConfig) -> Self {
        Self { client, env, config }
    }

    /// Acquires the Lease, runs `work` while holding it, and competes for the Lease again after losing it.
    ///
    /// At `shutdown`, it cancels the `lost` token that `work` received, waits for `work` to end and releases the
    /// Lease. If `work` ends by itself, the Lease is released too. In both cases the output of `work` is returned. The
    /// result is `None` if `shutdown` comes while this candidate is not the leader.
    pub async fn run<F, R, T>(&self, shutdown: &CancellationToken, mut work: F) -> Option<T>
    where
        F: FnMut(Leadership) -> R,
        R: Future<Output = T>,
    {
        loop {
            let lease = tokio::select! {
                biased;
                () = shutdown.cancelled() => return None,
                lease = self.acquire() => lease,
            };
            tracing::info!(lease = %self.config.name, identity = %self.config.identity, "leading");
            let lost = CancellationToken::new();
            let mut work = std::pin::pin!(work(Leadership {
                lease: lease.clone(),
                lost: lost.clone(),
            }));
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {
                    lost.cancel();
                    let output = work.await;
                    self.release().await;
                    return Some(output);
                }
                // Poll the renewal before `work`, because `work` may use up the task's Tokio cooperative budget.
                () = self.renew_until_lost(lease) => {
                    tracing::warn!(lease = %self.config.name, "leadership lost: the Lease was taken, or the API server did not renew it in time");
                    lost.cancel();
                    work.await;
                }
                output = &mut work => {
                    self.release().await;
                    return Some(output);
                }
            }
        }
    }

    /// Runs `work` until `shutdown`: once per leadership term with an election, and once without. The token passed to
    /// `work` signals when to stop.
    pub async fn lead<F, R>(
        election: Option<ElectorConfig>,
        client: &Client,
        env: &Env,
        shutdown: &CancellationToken,
        mut work: F,
    ) where
        F: FnMut(CancellationToken) -> R,
        R: Future<Output = ()>,
    {
        let Some(config) = election else {
            return work(shutdown.clone()).await;
        };
        let elector = Self::new(client.clone(), env.clone(), config);
        while !shutdown.is_cancelled() {
            elector.run(shutdown, |leadership| work(leadership.lost)).await;
        }
    }

    fn acquire(&self) -> BoxFuture<'_, Value> {
        Box::pin(async move {
            let (mut observed, mut has_warned) = (None, false);
            loop {
                match self.try_acquire_or_renew(&mut observed).await {
                    Ok(Some(lease)) => return lease,
                    Ok(None) => {}
                    // Retrying does not fix a missing namespace or missing RBAC permissions.
                    Err(error) if !has_warned && (error.is_not_found() || error.is_forbidden()) => {
                        has_warned = true;
                        tracing::warn!(
                            namespace = %self.config.namespace, lease = %self.config.name, error = %runtime::Chain(&error),
                            "cannot acquire the leader election Lease: are its namespace and RBAC objects installed?"
                        );
                    }
                    Err(error) => {
                        tracing::debug!(lease = %self.config.name, %error, "cannot acquire the lease")
                    }
                }
                // client-go's jitter: up to 1.2 times the period is added.
                let period = self.config.retry_period;
                let jitter = u32::try_from(self.env.random_u64() % 1_200).expect("below 1200");
                tokio::time::sleep(period + period * jitter / 1_000).await;
            }
        })
    }

    /// Renews the Lease until it is lost.
    fn renew_until_lost(&self, lease: Value) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut observed = Some(ObservedRecord::now(&lease));
            let mut renewed = Instant::now();
            loop {
                tokio::time::sleep(self.config.retry_period).await;
                let remaining = self.config.renew_deadline.saturating_sub(renewed.elapsed());
                match tokio::time::timeout(remaining, self.try_acquire_or_renew(&mut observed)).await {
                    Ok(Ok(Some(_))) => renewed = Instant::now(),
                    Ok(Ok(None)) => return,
                    Ok(Err(error)) => {
                        tracing::debug!(lease = %self.config.name, %error, "cannot renew the lease")
                    }
                    Err(_) => return,
                }
                if renewed.elapsed() >= self.config.renew_deadline {
                    return;
                }
            }
        })
    }

    /// Makes one attempt to acquire or renew the Lease. Returns `None` if another candidate holds it. A write conflict
    /// is returned as an error, because it does not tell who holds the Lease.
    async fn try_acquire_or_renew(
        &self,
        observed: &mut Option<ObservedRecord>,
    ) -> Result<Option<Value>, Error> {
        let ElectorConfig {
            namespace,
            name,
            identity,
            lease_duration,
            ..
        } = &self.config;
        let now = self.env.now();
        let Some(mut lease) = self.client.get_opt(&LEASES, Some(namespace), name).await? else {
            let lease = json!({
                "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
                "metadata": {"name": name, "namespace": namespace},
                "spec": lease_spec(identity, *lease_duration, now, now, 0),
            });
            let lease = self.client.create(&LEASES, Some(namespace), &lease).await?;
            *observed = Some(ObservedRecord::now(&lease));
            return Ok(Some(lease));
        };
        if observed
            .as_ref()
            .is_none_or(|observed| observed.spec != lease["spec"])
        {
            *observed = Some(ObservedRecord::now(&lease));
        }
        let age = observed
            .as_ref()
            .map(|observed| observed.since.elapsed())
            .unwrap_or_default();
        let Some(spec) = next_record(&lease["spec"], &self.config, now, age) else {
            return Ok(None);
        };
        lease["spec"] = spec;
        let lease = self
            .client
            .replace(&LEASES, Some(namespace), name, &lease)
            .await?;
        *observed = Some(ObservedRecord::now(&lease));
        Ok(Some(lease))
    }

    /// Releases the Lease, so that the next candidate need not wait.
    fn release(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let ElectorConfig {
                namespace,
                name,
                identity,
                ..
            } = &self.config;
            let result = async {
                let Some(mut lease) = self.client.get_opt(&LEASES, Some(namespace), name).await? else {
                    return Ok(());
                };
                if lease["spec"]["holderIdentity"] != identity.as_str() {
                    return Ok(());
                }
                let now = self.env.now();
                let transitions = lease["spec"]["leaseTransitions"].as_u64().unwrap_or(0);
                lease["spec"] = lease_spec("", Duration::from_secs(1), now, now, transitions);
                self.client
                    .replace(&LEASES, Some(namespace), name, &lease)
                    .await
                    .map(|_| ())
            };
            if let Err(error) = tokio::time::timeout(self.config.renew_deadline, result)
                .await
                .unwrap_or(Ok(()))
            {
                let error: Error = error;
                tracing::debug!(lease = %name, %error, "cannot release the lease");
            }
        })
    }
}

/// Returns the record to write, or `None` while another candidate holds the Lease. `age` is the time since the record
/// was seen to change.
fn next_record(spec: &Value, config: &ElectorConfig, now: Timestamp, age: Duration) -> Option<Value> {
    let holder = spec["holderIdentity"].as_str().unwrap_or_default();
    let transitions = spec["leaseTransitions"].as_u64().unwrap_or(0);
    if holder == config.identity {
        let mut record = lease_spec(&config.identity, config.lease_duration, now, now, transitions);
        if let Some(acquired) = spec.get("acquireTime").filter(|time| !time.is_null()) {
            record["acquireTime"] = acquired.clone();
        }
        return Some(record);
    }
    let lease_duration = Duration::from_secs(spec["leaseDurationSeconds"].as_u64().unwrap_or(0));
    if !holder.is_empty() && age < lease_duration.max(Duration::from_secs(1)) {
        return None;
    }
    Some(lease_spec(
        &config.identity,
        config.lease_duration,
        now,
        now,
        transitions + 1,
    ))
}

fn lease_spec(
    identity: &str,
    duration: Duration,
    acquired: Timestamp,
    renewed: Timestamp,
    transitions: u64,
) -> Value {
    json!({
        "holderIdentity": identity,
        "leaseDurationSeconds": duration.as_secs(),
        "acquireTime": micro_time(acquired),
        "renewTime": micro_time(renewed),
        "leaseTransitions": transitions,
    })
}

/// Formats a `metav1.MicroTime`, with six fractional digits.
fn micro_time(time: Timestamp) -> String {
    format!("{time:.6}")
}

#[cfg(test)]
mod tests;
