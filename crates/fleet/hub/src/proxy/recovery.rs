//! Issues the clusters' records, and admits them while a [recovery](fleet_api::recovery) is open.

use fleet_api::clusters::{MANAGED_CLUSTERS, REGISTRATION_REQUESTS};
use fleet_api::kubernetes::SECRETS;
use fleet_api::names::{SYSTEM_NAMESPACE, for_cluster};
use fleet_api::recovery::{Announcement, Claim, Cluster, Grant, IDENTITY_SECRET, OPEN_SECRET, Record};
use fleet_api::secret;
use http::{Method, Request, Response, StatusCode};
use kube_http::Body;
use kube_http::query::Query;
use machinery::{ApiError, Reason, meta};
use sealing::signing::SigningKey;
use serde_json::{Value, json};

use super::Proxy;

const SYSTEM: Option<&str> = Some(SYSTEM_NAMESPACE);
/// A record holds up to 256 KiB of annotations, and is quoted twice.
const MAX_PROOF_BYTES: usize = 2 << 20;
const READ_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

fn parameter(request: &Request<Body>, name: &str) -> Result<String, ApiError> {
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let value = query.get(name).filter(|it| (1..=64).contains(&it.len()));
    value
        .map(str::to_owned)
        .ok_or_else(|| ApiError::bad_request(format!("the query parameter {name} must have 1 to 64 bytes")))
}

fn refusal(message: &str) -> ApiError {
    ApiError::new(Reason::Forbidden, message)
}

impl Proxy {
    async fn system_secret(&self, name: &str) -> Result<Option<Value>, ApiError> {
        let found = self.client.get_opt(&SECRETS, SYSTEM, name).await;
        found.map_err(extension::to_api_error)
    }

    /// Reads the identity for each request, because a recovery replaces it.
    async fn identity(&self) -> Result<SigningKey, ApiError> {
        let stored = match self.system_secret(IDENTITY_SECRET).await? {
            Some(stored) => stored,
            None => {
                let new = SigningKey::generate(&self.env).to_identity();
                let created = self.client.create_or_get(&SECRETS, SYSTEM, &new).await;
                created.map_err(extension::to_api_error)?
            }
        };
        SigningKey::from_secret(&stored).ok_or_else(|| {
            ApiError::internal(format!(
                "Secret {SYSTEM_NAMESPACE}/{IDENTITY_SECRET} holds no key"
            ))
        })
    }

    /// Signs a cluster's current state for the agent's `key`.
    pub(super) async fn issue_record(
        &self,
        id: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let (agent_key, cached) = (parameter(&request, "key")?, self.cluster(id).await?);
        let (namespace, name) = (Some(meta::namespace(&cached)), meta::name(&cached));
        let cluster = self.client.get(&MANAGED_CLUSTERS, namespace, name).await;
        let record = Record {
            cluster: Cluster::of(&cluster.map_err(extension::to_api_error)?),
            agent_key,
            issued_at: self.env.now(),
        };
        if record.cluster.id() != id {
            return Err(refusal(
                "the ManagedCluster has another cluster ID than its namespace",
            ));
        }
        let identity = self.identity().await?;
        let (token_id, token_secret) = identity.recovery_token();
        let grant = Grant {
            record: identity.sign(&record),
            hub_key: identity.public(),
            token: format!("{token_id}.{token_secret}"),
        };
        Ok(kube_http::respond::json(StatusCode::OK, &json!(grant)))
    }

    /// Answers a GET with the announcement, and a POST of a proof with the status of the cluster's registration.
    pub(super) async fn recover(&self, request: Request<Body>) -> Result<Response<Body>, ApiError> {
        let open = self.system_secret(OPEN_SECRET).await?;
        let open = open.ok_or_else(|| refusal("no recovery is open"))?;
        let (identity, recovery) = (self.identity().await?, meta::uid(&open));
        let answer = if request.method() == Method::POST {
            let body = tokio::time::timeout(READ_TIMEOUT, request.into_body().read(MAX_PROOF_BYTES)).await;
            let proof = body.ok().and_then(|it| serde_json::from_slice(&it.ok()?).ok());
            let record = proof.and_then(|it| identity.admit(&it, recovery));
            let record = record
                .ok_or_else(|| refusal("the record is not this hub's, or was not presented with its key"))?;
            json!({"status": self.claim(record).await?})
        } else {
            json!(identity.sign(&Announcement {
                nonce: parameter(&request, "nonce")?,
                recovery: recovery.to_owned(),
                ca: secret::text(&open, "ca.crt").unwrap_or_default(),
            }))
        };
        Ok(kube_http::respond::json(StatusCode::OK, &answer))
    }

    /// Stores a record for the administrator. Once that is confirmed, returns the status of the request that was made for it.
    async fn claim(&self, record: Record) -> Result<Value, ApiError> {
        let (id, key) = (record.cluster.id().to_owned(), record.agent_key.clone());
        let name = Claim::secret_name(&id);
        let stored = self.system_secret(&name).await?;
        let before = stored.as_ref().and_then(Claim::from_secret);
        let claim = Claim::after(before.as_ref(), record);
        if before.as_ref() != Some(&claim) {
            let object = claim.to_secret(stored.as_ref());
            let written = match stored {
                Some(_) => self.client.replace(&SECRETS, SYSTEM, &name, &object).await,
                None => self.client.create(&SECRETS, SYSTEM, &object).await,
            };
            written.map_err(extension::to_api_error)?;
        }
        if claim.record.agent_key != key {
            return Err(refusal(
                "the holder of another key has presented a record for this cluster",
            ));
        }
        let Some(confirmed) = claim.request else {
            return Ok(
                json!({"errorMessage": "the cluster waits for `tombolo recovery confirm` on the hub"}),
            );
        };
        let request = self
            .client
            .get_opt(&REGISTRATION_REQUESTS, None, &for_cluster(&id))
            .await;
        let request = request
            .map_err(extension::to_api_error)?
            .filter(|it| meta::uid(it) == confirmed);
        Ok(
            request.ok_or_else(|| refusal("the cluster was removed after it was confirmed"))?["status"]
                .take(),
        )
    }
}
