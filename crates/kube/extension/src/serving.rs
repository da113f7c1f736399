//! The serving certificate of an aggregated API server, and the APIServices that trust it.
//!
//! The CA lives in a Secret, so that replicas share it and a restart keeps it.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clock::Env;
use jiff::SignedDuration;
use k8s_client::{Client, Patch};
use kube_http::pki::{CertificateAuthority, Identity, PkiError, ServingCertificate};
use machinery::ApiResource;
use serde_json::{Value, json};

use crate::delegated::AggregatedServer;

/// How long a serving certificate is valid.
const LIFETIME: SignedDuration = SignedDuration::from_hours(24 * 90);
/// How often the authentication settings, the Secret and the APIServices are reconciled.
const RESYNC_PERIOD: Duration = Duration::from_secs(60);
/// The retry delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long before its expiry a serving certificate is renewed.
const RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(24 * 60);

const API_SERVICES: ApiResource =
    ApiResource::cluster("apiregistration.k8s.io", "v1", "apiservices", "APIService");
const ADMISSION: &str = "admissionregistration.k8s.io";
static WEBHOOKS: [ApiResource; 2] = [
    ApiResource::cluster(
        ADMISSION,
        "v1",
        "validatingwebhookconfigurations",
        "ValidatingWebhookConfiguration",
    ),
    ApiResource::cluster(
        ADMISSION,
        "v1",
        "mutatingwebhookconfigurations",
        "MutatingWebhookConfiguration",
    ),
];
const CONFIG_MAPS: ApiResource = ApiResource::namespaced("", "v1", "configmaps", "ConfigMap");
const SECRETS: ApiResource = ApiResource::namespaced("", "v1", "secrets", "Secret");

/// An error in obtaining the serving certificate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// kube-apiserver is unreachable or rejected the request.
    #[error("a request to the parent cluster failed")]
    ApiServer(#[from] k8s_client::Error),
    /// A certificate cannot be read or issued.
    #[error("the serving certificate is not usable")]
    Pki(#[from] PkiError),
}

/// How a server is registered with its kube-apiserver.
#[derive(Debug, Clone)]
pub struct Registration {
    /// The namespace of its Service and its Secret.
    pub namespace: String,
    /// The name of its Service.
    pub service: String,
    /// The Secret that holds its CA. It is created if it is missing.
    pub secret: String,
    /// The labels of that Secret.
    pub labels: Value,
    /// The APIServices that receive the CA in their `caBundle`. Missing ones are skipped.
    pub api_services: Vec<String>,
    /// The name of a validating and a mutating webhook configuration, whose single webhooks receive the CA in their
    /// `caBundle`. Missing ones are skipped.
    pub webhook: Option<String>,
    /// Host names and addresses for the certificate, besides those of the Service.
    pub names: Vec<String>,
}

impl Registration {
    /// Returns the names by which kube-apiserver verifies the server.
    pub fn service_names(&self) -> Vec<String> {
        let service = format!("{}.{}.svc", self.service, self.namespace);
        vec![service.clone(), format!("{service}.cluster.local")]
    }

    fn issue_certificate(&self, ca: &CertificateAuthority, env: &Env) -> Result<Identity, PkiError> {
        let mut names = self.service_names();
        names.push("localhost".to_owned());
        for name in &self.names {
            if !names.contains(name) {
                names.push(name.clone());
            }
        }
        ca.issue_server(&self.service, &names, LIFETIME, env)
    }

    /// Loads the CA from the Secret. A missing Secret is created with `current`, or with a new CA.
    async fn load_ca(
        &self,
        client: &Client,
        env: &Env,
        current: Option<&CertificateAuthority>,
    ) -> Result<CertificateAuthority, Error> {
        let namespace = Some(self.namespace.as_str());
        if let Some(secret) = client.get_opt(&SECRETS, namespace, &self.secret).await? {
            return ca_from_secret(&secret);
        }
        let created;
        let ca = match current {
            Some(current) => current,
            None => {
                created = CertificateAuthority::create(&self.service, env.now(), env)?;
                &created
            }
        };
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
            "metadata": {"name": self.secret, "namespace": self.namespace, "labels": self.labels},
            "data": {
                "tls.crt": STANDARD.encode(ca.certificate_pem()),
                "tls.key": STANDARD.encode(ca.key_pem().expose()),
            },
        });
        // Another replica may create it first.
        ca_from_secret(&client.create_or_get(&SECRETS, namespace, &secret).await?)
    }
}

fn ca_from_secret(secret: &Value) -> Result<CertificateAuthority, Error> {
    let text = |key: &str| {
        let bytes = secret["data"][key]
            .as_str()
            .and_then(|text| STANDARD.decode(text).ok());
        bytes
            .and_then(|bytes| String::from_utf8(bytes).ok())
            .unwrap_or_default()
    };
    Ok(CertificateAuthority::from_pem(
        &text("tls.crt"),
        &text("tls.key"),
    )?)
}

/// Issues and renews a server's certificate.
#[derive(Debug)]
pub struct ServingCertManager {
    registration: Registration,
    client: Client,
    env: Env,
    ca: CertificateAuthority,
    certificate: Arc<ServingCertificate>,
    identity: Identity,
}

impl ServingCertManager {
    /// Reads or creates the CA and issues a certificate. Retries for as long as requests to kube-apiserver fail.
    ///
    /// # Errors
    /// [`PkiError`] if the Secret holds no usable CA.
    pub async fn start(registration: Registration, client: Client, env: Env) -> Result<Self, PkiError> {
        let ca = loop {
            match registration.load_ca(&client, &env, None).await {
                Ok(ca) => break ca,
                Err(Error::Pki(error)) => return Err(error),
                Err(Error::ApiServer(error)) => {
                    tracing::warn!(error = %runtime::Chain(&error), "the serving CA cannot be read");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        };
        let identity = registration.issue_certificate(&ca, &env)?;
        let certificate = ServingCertificate::new(&identity)?;
        Ok(Self {
            identity,
            registration,
            client,
            env,
            ca,
            certificate,
        })
    }

    /// The CA that all replicas share.
    pub fn ca(&self) -> &CertificateAuthority {
        &self.ca
    }

    /// The certificate for the listener. [`ServingCertManager::run`] renews it in place.
    pub fn certificate(&self) -> Arc<ServingCertificate> {
        Arc::clone(&self.certificate)
    }

    /// Keeps the certificate, the APIServices and the server's authentication settings current. Never returns.
    pub async fn run(mut self, server: Arc<AggregatedServer>) {
        loop {
            let authentication_result = self.read_authentication(&server).await;
            let ca_result = match self.adopt_ca().await {
                Ok(()) => self.publish_ca().await,
                Err(error) => Err(error),
            };
            if self.identity.not_after().duration_since(self.env.now()) < RENEW_BEFORE
                && let Err(error) = self
                    .registration
                    .issue_certificate(&self.ca, &self.env)
                    .and_then(|it| self.replace_certificate(it))
            {
                tracing::error!(error = %runtime::Chain(&error), "the serving certificate was not renewed");
            }
            server.metrics().set_certificate("ca", self.ca.certificate_pem());
            server
                .metrics()
                .set_certificate("serving", &self.identity.certificate_pem);
            let wait = match authentication_result.and(ca_result) {
                Ok(()) => RESYNC_PERIOD,
                Err(error) => {
                    tracing::warn!(error = %runtime::Chain(&error), "the aggregated API is not set up yet");
                    RETRY_DELAY
                }
            };
            tokio::time::sleep(wait).await;
        }
    }

    async fn read_authentication(&self, server: &AggregatedServer) -> Result<(), Error> {
        let name = "extension-apiserver-authentication";
        let config_map = self.client.get(&CONFIG_MAPS, Some("kube-system"), name).await?;
        Ok(server.set_authentication(&config_map)?)
    }

    /// Adopts the CA in the Secret, so that all replicas publish the same one.
    async fn adopt_ca(&mut self) -> Result<(), Error> {
        let stored = self
            .registration
            .load_ca(&self.client, &self.env, Some(&self.ca))
            .await?;
        if stored.certificate_pem() != self.ca.certificate_pem() {
            self.replace_certificate(self.registration.issue_certificate(&stored, &self.env)?)?;
            self.ca = stored;
            tracing::warn!(
                secret = self.registration.secret,
                "the serving CA changed; restart older replicas so that they can connect to the other replicas"
            );
        }
        Ok(())
    }

    async fn publish_ca(&self) -> Result<(), Error> {
        let bundle = STANDARD.encode(self.ca.certificate_pem());
        for name in &self.registration.api_services {
            let Some(service) = self.client.get_opt(&API_SERVICES, None, name).await? else {
                tracing::debug!(name, "the APIService is not installed");
                continue;
            };
            let spec = &service["spec"];
            if spec["caBundle"] == bundle.as_str() && spec["insecureSkipTLSVerify"] != true {
                continue;
            }
            let patch = json!({"spec": {"caBundle": bundle, "insecureSkipTLSVerify": null}});
            self.client
                .patch(&API_SERVICES, None, name, None, Patch::Merge, &patch)
                .await?;
            tracing::info!(name, "the APIService trusts the serving CA");
        }
        let Some(name) = &self.registration.webhook else {
            return Ok(());
        };
        for resource in &WEBHOOKS {
            let Some(configuration) = self.client.get_opt(resource, None, name).await? else {
                continue;
            };
            if configuration["webhooks"][0]["clientConfig"]["caBundle"] != bundle.as_str() {
                let patch =
                    json!([{"op": "add", "path": "/webhooks/0/clientConfig/caBundle", "value": bundle}]);
                self.client
                    .patch(resource, None, name, None, Patch::Json, &patch)
                    .await?;
            }
        }
        Ok(())
    }

    fn replace_certificate(&mut self, identity: Identity) -> Result<(), PkiError> {
        self.certificate.replace(&identity)?;
        self.identity = identity;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use http_body_util::BodyExt as _;

    use super::*;

    /// Returns the client of a fake API server that stores one Secret.
    fn fake_api_server(stored_secret: &Arc<Mutex<Option<Value>>>) -> Client {
        let stored_secret = Arc::clone(stored_secret);
        Client::from_service(tower::service_fn(
            move |request: http::Request<http_body_util::Full<bytes::Bytes>>| {
                let stored_secret = Arc::clone(&stored_secret);
                async move {
                    if request.method() == http::Method::POST {
                        let body = request.into_body().collect().await?.to_bytes();
                        *stored_secret.lock().unwrap() = serde_json::from_slice(&body).ok();
                    }
                    let secret = stored_secret.lock().unwrap().clone();
                    let not_found = || machinery::ApiError::not_found("", "secrets", "serving").to_value();
                    let status = if secret.is_some() { 200 } else { 404 };
                    let body = secret.unwrap_or_else(not_found).to_string();
                    let response = http::Response::builder().status(status).body(body);
                    Ok::<_, std::convert::Infallible>(response.unwrap())
                }
            },
        ))
    }

    fn registration() -> Registration {
        Registration {
            namespace: "system".to_owned(),
            service: "server".to_owned(),
            secret: "serving".to_owned(),
            labels: json!({}),
            api_services: Vec::new(),
            webhook: None,
            names: vec!["10.0.0.1".to_owned()],
        }
    }

    #[tokio::test]
    async fn all_replicas_follow_the_ca_in_their_secret() {
        let stored_secret = Arc::new(Mutex::new(None));
        let start = async || {
            ServingCertManager::start(registration(), fake_api_server(&stored_secret), Env::system())
                .await
                .unwrap()
        };
        let pem = |replica: &ServingCertManager| replica.ca.certificate_pem().to_owned();
        let mut old = start().await;
        let first = pem(&old);
        // A running replica recreates a deleted Secret, and new replicas use it.
        *stored_secret.lock().unwrap() = None;
        old.adopt_ca().await.unwrap();
        assert_eq!((pem(&old), pem(&start().await)), (first.clone(), first.clone()));
        // The Secret is deleted, and another replica recreates it first.
        *stored_secret.lock().unwrap() = None;
        let mut new = start().await;
        assert_ne!(pem(&new), first);
        for replica in [&mut old, &mut new] {
            replica.adopt_ca().await.unwrap();
        }
        assert_eq!(pem(&old), pem(&new));
    }

    #[tokio::test]
    async fn a_secret_without_a_ca_is_an_error() {
        let stored_secret = Arc::new(Mutex::new(Some(json!({}))));
        assert!(
            ServingCertManager::start(registration(), fake_api_server(&stored_secret), Env::system())
                .await
                .is_err()
        );
    }
}
