//! Keeps the hub's signed record of this cluster, and returns with it to a [recovered](fleet_api::recovery) hub.

use std::time::Duration;

use clock::{Backoff, Env};
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::kubernetes::SECRETS;
use fleet_api::recovery::{self, Announcement, Cluster, Grant, Proof, RECORD_SECRET, Record, SIGNED_BY};
use fleet_api::{labels, names, proxies, secret};
use jiff::{SignedDuration, Timestamp};
use k8s_client::{Cache, Client, Error, Patch};
use machinery::{ApiResource, meta};
use sealing::signing::{SEED_FIELD, SigningKey, verify};
use serde_json::{Value, json};

use crate::config::Config;
use crate::error::chain;
use crate::hub::{Credential, HubConnector};
use crate::registration::{self, Decision, Membership};

const RECOVERIES: ApiResource =
    ApiResource::cluster(proxies::GROUP, proxies::VERSION, recovery::RESOURCE, "Recovery");
/// An unchanged record is renewed too, so that its date tells a member from a cluster that was removed.
const RENEWAL_PERIOD: SignedDuration = SignedDuration::from_hours(24);
const CHECK_PERIOD: Duration = Duration::from_hours(1);

/// The content of the [`RECORD_SECRET`].
struct Stored {
    key: SigningKey,
    grant: Grant,
    record: Record,
    hub_url: String,
    /// By this cluster's clock.
    renewed_at: Timestamp,
}

impl Stored {
    fn from_secret(object: &Value) -> Option<Self> {
        let grant: Grant = serde_json::from_slice(&secret::bytes(object, "grant")?).ok()?;
        Some(Self {
            key: SigningKey::from_secret(object)?,
            record: verify(&grant.record, &grant.hub_key)?,
            grant,
            hub_url: secret::text(object, names::ADVERTISE_URL_KEY)?,
            renewed_at: secret::text(object, "renewedAt")?.parse().ok()?,
        })
    }

    fn is_current(&self, cluster: &Value, now: Timestamp) -> bool {
        self.record.cluster == Cluster::of(cluster)
            && meta::annotation(cluster, SIGNED_BY) == Some(&recovery::fingerprint(&self.grant.hub_key))
            && now.duration_since(self.renewed_at).abs() < RENEWAL_PERIOD
    }
}

/// Returns whether a request failed because the server's certificate is not trusted.
pub(crate) fn is_untrusted(error: &Error) -> bool {
    error.api().is_none() && chain(error).contains("invalid peer certificate")
}

fn invalid(problem: &str) -> Error {
    Error::InvalidResponse {
        request: format!("GET {}", proxies::GROUP),
        problem: problem.to_owned(),
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Recovery<'a> {
    pub(crate) config: &'a Config,
    pub(crate) member: &'a Client,
    pub(crate) connector: &'a dyn HubConnector,
    pub(crate) cluster_id: &'a str,
    pub(crate) env: &'a Env,
}

impl Recovery<'_> {
    async fn read(self) -> Result<Option<Value>, Error> {
        let namespace = Some(self.config.namespace.as_str());
        self.member.get_opt(&SECRETS, namespace, RECORD_SECRET).await
    }

    /// Returns the record, unless it is that of another hub or of the cluster that this one was cloned from.
    async fn load(self) -> Option<Stored> {
        let stored = Stored::from_secret(&self.read().await.ok()??)?;
        (stored.hub_url == self.config.hub_url && stored.record.cluster.id() == self.cluster_id)
            .then_some(stored)
    }

    /// Renews the record whenever the ManagedCluster changes. Never returns.
    pub(crate) async fn keep_record(self, hub: &Client, own_cluster: &Cache) {
        if !self.connector.can_recover() {
            return std::future::pending().await;
        }
        own_cluster.ready().await;
        let (mut changes, mut stored) = (own_cluster.subscribe(), self.load().await);
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(10));
        loop {
            let is_due = |it: &Value| {
                !meta::is_deleting(it)
                    && !stored
                        .as_ref()
                        .is_some_and(|own| own.is_current(it, self.env.now()))
            };
            let Some(cluster) = own_cluster.list().pop().filter(|it| is_due(it)) else {
                backoff.reset();
                let _period_is_over = tokio::time::timeout(CHECK_PERIOD, changes.next()).await;
                continue;
            };
            match self.renew(hub, &cluster).await {
                Ok((renewed, cluster)) => {
                    stored = Some(renewed);
                    own_cluster.put(cluster);
                }
                // Clusternet's hub.
                Err(error) if error.is_forbidden() || error.is_not_found() => {
                    tracing::debug!(error = %chain(&error), "the hub issues no record of this cluster");
                }
                Err(error) => {
                    tracing::warn!(error = %chain(&error), "cannot renew the record of this cluster")
                }
            }
            tokio::time::sleep(backoff.next_delay(self.env.random_u64())).await;
        }
    }

    /// Stores a new record, and returns it with the ManagedCluster that reports it.
    async fn renew(self, hub: &Client, cluster: &Value) -> Result<(Stored, Value), Error> {
        let (existing, namespace) = (self.read().await?, self.config.namespace.as_str());
        let key = existing
            .as_ref()
            .and_then(SigningKey::from_secret)
            .unwrap_or_else(|| SigningKey::generate(self.env));
        let path = proxies::path(recovery::RECORD, self.cluster_id);
        // Of the base64 alphabet, only `+` changes its meaning in a query.
        let grant = hub
            .get_path(&format!("{path}?key={}", key.public().replace('+', "%2B")))
            .await?;
        let object = json!({
            "apiVersion": "v1", "kind": "Secret",
            "metadata": {"namespace": namespace, "name": RECORD_SECRET, "labels": {labels::CLUSTER_ID: self.cluster_id}},
            "data": {
                SEED_FIELD: key.encode(), "grant": secret::encode(grant.to_string()),
                names::ADVERTISE_URL_KEY: secret::encode(&self.config.hub_url), "renewedAt": secret::encode(self.env.now().to_string()),
            },
        });
        let stored =
            Stored::from_secret(&object).ok_or_else(|| invalid("the record's signature is invalid"))?;
        match existing {
            Some(_) => {
                self.member
                    .replace(&SECRETS, Some(namespace), RECORD_SECRET, &object)
                    .await?
            }
            None => self.member.create(&SECRETS, Some(namespace), &object).await?,
        };
        let patch =
            json!({"metadata": {"annotations": {SIGNED_BY: recovery::fingerprint(&stored.grant.hub_key)}}});
        let (namespace, name) = (Some(meta::namespace(cluster)), meta::name(cluster));
        let cluster = hub
            .patch(&MANAGED_CLUSTERS, namespace, name, None, Patch::Merge, &patch)
            .await?;
        Ok((stored, cluster))
    }

    /// Asks a server whether it has this hub's identity and an open recovery. The answer needs no trusted connection.
    async fn announcement(self, client: &Client, stored: &Stored) -> Result<Announcement, Error> {
        let nonce = self.env.suffix(32);
        let answer = client
            .get_path(&format!("{}?nonce={nonce}", RECOVERIES.path(None, Some("open"))))
            .await?;
        let signed = serde_json::from_value(answer).ok();
        let announcement = signed.and_then(|it| verify::<Announcement>(&it, &stored.grant.hub_key));
        announcement
            .filter(|it| it.nonce == nonce)
            .ok_or_else(|| invalid("the server lacks the identity of this cluster's hub"))
    }

    /// Returns whether a server with an unknown CA has taken the hub's place in a recovery.
    pub(crate) async fn is_hub_replaced(self) -> bool {
        let Some(stored) = self.load().await else {
            return false;
        };
        match self.connector.connect_unverified(&stored.grant.token) {
            Some(client) => self.announcement(&client, &stored).await.is_ok(),
            None => false,
        }
    }

    /// Presents the record, and returns the hub's decision. `None` if there is no record or no open recovery.
    pub(crate) async fn present(self, ca: Option<Vec<u8>>) -> Option<Result<Decision, Error>> {
        let stored = self.load().await?;
        let mut credential = Credential {
            token: stored.grant.token.clone(),
            ca,
        };
        let recovery = match self
            .announcement(&self.connector.connect(&credential).ok()?, &stored)
            .await
        {
            Err(error) if is_untrusted(&error) => {
                let client = self.connector.connect_unverified(&credential.token)?;
                let announcement = self.announcement(&client, &stored).await.ok()?;
                credential.ca = Some(announcement.ca.into_bytes());
                announcement.recovery
            }
            announcement => announcement.ok()?.recovery,
        };
        let proof = stored.key.sign(&Proof {
            record: stored.grant.record,
            recovery,
        });
        let answer = async {
            self.connector
                .connect(&credential)?
                .create(&RECOVERIES, None, &json!(proof))
                .await
        };
        Some(answer.await.map(|it| match registration::decision(&it) {
            // The new hub may not know the CA of a proxy in front of it. Its own bundle is taken once that verifies it.
            Decision::Approved(membership) => Decision::Approved(Membership {
                credential: Credential {
                    ca: credential.ca,
                    ..membership.credential
                },
                ..membership
            }),
            other @ (Decision::Pending | Decision::InUse | Decision::Rejected(_)) => other,
        }))
    }
}

#[test]
fn a_record_of_the_first_format_is_renewed_when_its_cluster_changes_or_after_a_day() {
    let record = json!({
        "text": r#"{"agentKey":"k","cluster":{"annotations":{},"labels":{"env":"prod"},"name":"a","namespace":"n","spec":{"clusterId":"id","taints":[]}},"issuedAt":"2027-01-01T00:00:00Z"}"#,
        "signature": "tL5dAG9+36b++vpOPrLbfN2vOmBsbecaStlMGOynrIOwGgtoyR7j+12H9I2p4UNLHybG94Evysgje1Dh9RguCA==",
    });
    let grant =
        json!({"record": record, "hubKey": "iojj3XQJ8ZX9UtstPLpdcspnCb8dlBIb83SIAbQPb1w=", "token": "a.b"});
    let data = [
        ("grant", &*grant.to_string()),
        ("signingKey", &"k".repeat(32)),
        ("apiserver-advertise-url", "https://hub"),
        ("renewedAt", "2027-01-01T00:00:00Z"),
    ]
    .map(|(key, value)| (key, secret::encode(value)));
    let stored = Stored::from_secret(&json!({"data": Value::from_iter(data)})).unwrap();
    let signer = recovery::fingerprint(&stored.grant.hub_key);
    for (env, signer, hours, expected) in [
        ("prod", &*signer, 23, true),
        ("test", &signer, 0, false),
        ("prod", "other", 0, false),
        ("prod", &signer, 24, false),
    ] {
        let metadata = json!({"namespace": "n", "name": "a", "labels": {"env": env}, "annotations": {SIGNED_BY: signer}});
        let (cluster, now) = (
            json!({"metadata": metadata, "spec": {"clusterId": "id"}}),
            stored.renewed_at + SignedDuration::from_hours(hours),
        );
        assert_eq!(
            stored.is_current(&cluster, now),
            expected,
            "{env} {signer} {hours}"
        );
    }
}
