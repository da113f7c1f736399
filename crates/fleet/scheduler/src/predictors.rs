//! Queries predictors concurrently, each with a timeout, so that one that hangs delays only its own cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::{Request, Uri, header};
use k8s_client::{Client, Connection, Trust};
use placement::predict::{self, CLUSTER_HEADER, PATH};
use placement::{Cluster, ClusterKey, Estimate, Prediction, Predictor, PredictorArgs};
use runtime::Chain;
use tokio::sync::Semaphore;

use crate::direct_access::DirectAccess;

const MAX_CONCURRENT: usize = 128;
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// Returns each cluster's answers to the [`predict::requests`], or its error. They are sent with the permissions of `hub`.
pub async fn predict(
    hub: &Client,
    args: &PredictorArgs,
    requests: &[Option<Vec<u8>>],
    clusters: &[Arc<Cluster>],
) -> BTreeMap<ClusterKey, Prediction> {
    let predictors = Predictors::new(hub, DirectAccess::default());
    predictors.predict_all(args, requests, clusters).await
}

pub(crate) struct Predictors {
    /// Sends requests through the tunnels.
    hub: Client,
    access: DirectAccess,
    /// Clients for direct access, by address. A cluster's address also has the IP that it resolved to.
    direct_clients: Mutex<BTreeMap<String, (Option<IpAddr>, Client)>>,
    permits: Semaphore,
}

impl Predictors {
    /// Predictions use separate connections, so that unresponsive clusters do not block the scheduler's other requests
    /// to the hub.
    pub(crate) fn new(hub: &Client, access: DirectAccess) -> Self {
        Self {
            hub: hub.with_prefix(""),
            access,
            direct_clients: Mutex::default(),
            permits: Semaphore::new(MAX_CONCURRENT),
        }
    }

    pub(crate) async fn predict_all(
        &self,
        args: &PredictorArgs,
        requests: &[Option<Vec<u8>>],
        clusters: &[Arc<Cluster>],
    ) -> BTreeMap<ClusterKey, Prediction> {
        let (mut predictions, mut pending) = (BTreeMap::new(), FuturesUnordered::new());
        for cluster in clusters {
            // Allocate a request only once it has a permit, because thousands of Subscriptions may query thousands of
            // clusters.
            let permit = loop {
                tokio::select! {
                    biased;
                    Some(prediction) = pending.next() => predictions.extend([prediction]),
                    permit = self.permits.acquire() => break permit,
                }
            };
            pending.push(async move {
                let _permit = permit;
                (
                    cluster.key.clone(),
                    self.predict_cluster(args, requests, cluster).await,
                )
            });
        }
        predictions.extend(pending.collect::<Vec<_>>().await);
        predictions
    }

    /// Merges the results of all predictors for a cluster.
    async fn predict_cluster(
        &self,
        args: &PredictorArgs,
        requests: &[Option<Vec<u8>>],
        cluster: &Cluster,
    ) -> Prediction {
        let cluster_target = match &cluster.predictor {
            Predictor::Tunnel(path) => Some((self.hub.clone(), format!("{path}{PATH}"))),
            Predictor::Direct(address) => Some((self.cluster_client(args, address).await?, PATH.to_owned())),
            Predictor::Off => None,
            Predictor::InvalidAddress => {
                return Err(
                    "status.predictorAddress must be an http or https URL with a host and a plain path"
                        .to_owned(),
                );
            }
            Predictor::Unreachable => {
                return Err(
                    "its predictor is only reachable through a tunnel, and the cluster has none".to_owned(),
                );
            }
        };
        let mut targets: Vec<(Client, String)> = cluster_target.into_iter().collect();
        for address in &args.addresses {
            targets.push((self.direct_client(address, None)?, PATH.to_owned()));
        }
        let mut merged: Option<predict::Capacity> = None;
        for (client, path) in &targets {
            let mut capacity = predict::Capacity::new();
            for request in requests {
                capacity.push(match request {
                    Some(body) => Some(self.send(args, client, path, cluster, body).await?),
                    None => None,
                });
            }
            merged = Some(match merged {
                Some(others) => predict::merge(&others, &capacity),
                None => capacity,
            });
        }
        merged.ok_or_else(|| "it has no predictor (status.predictorEnabled)".to_owned())
    }

    async fn send(
        &self,
        args: &PredictorArgs,
        client: &Client,
        path: &str,
        cluster: &Cluster,
        body: &[u8],
    ) -> Result<Estimate, String> {
        let request = Request::post(path)
            .header(header::CONTENT_TYPE, "application/json")
            .header(CLUSTER_HEADER, &cluster.id)
            .body(body.to_vec())
            .map_err(|error| format!("its predictor's address is invalid: {error}"))?;
        let sent = client.request_at_most(request, MAX_RESPONSE_BYTES);
        match tokio::time::timeout(args.timeout, sent).await {
            Ok(Ok(response)) => predict::parse_response(response.status().as_u16(), response.body()),
            Ok(Err(error)) => Err(format!("the request to its predictor failed: {}", Chain(&error))),
            Err(_) => Err(format!(
                "its predictor did not respond within {} s",
                args.timeout.as_secs()
            )),
        }
    }

    pub(crate) fn retain_clients<'a>(
        &self,
        clusters: impl Iterator<Item = &'a Cluster>,
        config: &placement::Config,
    ) {
        let cluster_address = |cluster: &'a Cluster| match &cluster.predictor {
            Predictor::Direct(address) => Some(address),
            Predictor::Off | Predictor::InvalidAddress | Predictor::Unreachable | Predictor::Tunnel(_) => {
                None
            }
        };
        let profile_addresses = config.profiles().flat_map(|profile| &profile.predictor.addresses);
        let mut clients = self.direct_clients.locked();
        if !clients.is_empty() {
            let in_use: BTreeSet<&String> = clusters
                .filter_map(cluster_address)
                .chain(profile_addresses)
                .collect();
            clients.retain(|address, _| in_use.contains(address));
        }
    }

    /// Returns the client for an address that a cluster supplied, if direct access to it is allowed.
    async fn cluster_client(&self, args: &PredictorArgs, address: &str) -> Result<Client, String> {
        let unusable = |reason: &str| format!("its predictor's address {address} cannot be used: {reason}");
        let uri: Uri = address.parse().map_err(|_| unusable("it is not a URL"))?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let resolved: Vec<IpAddr> = match host.parse() {
            Ok(literal) => vec![literal],
            Err(_) => tokio::time::timeout(args.timeout, tokio::net::lookup_host((host, 0)))
                .await
                .map_err(|_| unusable("the DNS lookup timed out"))?
                .map_err(|error| unusable(&error.to_string()))?
                .map(|resolved| resolved.ip())
                .collect(),
        };
        if let Some(denied) = resolved.iter().find(|it| !self.access.allows(**it)) {
            let reason = format!("{denied} is not in the allowed networks (--predictor-direct-access-cidrs)");
            return Err(unusable(&reason));
        }
        let first = resolved
            .first()
            .ok_or_else(|| unusable("its host name resolves to no address"))?;
        self.direct_client(address, Some(*first))
    }

    /// Returns the cached client for an address, pinned to `ip` if given. Addresses come from ManagedClusters and the
    /// configuration.
    fn direct_client(&self, address: &str, ip: Option<IpAddr>) -> Result<Client, String> {
        let mut clients = self.direct_clients.locked();
        if let Some((_, client)) = clients.get(address).filter(|(cached_ip, _)| *cached_ip == ip) {
            return Ok(client.clone());
        }
        let connection = Connection {
            server: address.to_owned(),
            trust: Trust::System,
            token: String::new(),
        };
        let client = match ip {
            Some(ip) => Client::from_token_at(&connection, ip),
            None => Client::from_token(&connection),
        }
        .map_err(|error| format!("its predictor's address cannot be used: {}", Chain(&error)))?;
        clients.insert(address.to_owned(), (ip, client.clone()));
        Ok(client)
    }
}

pub(crate) type SharedPredictors = Arc<Predictors>;

#[cfg(test)]
mod tests {
    use clock::Env;
    use futures::future::BoxFuture;
    use kube_http::Body;
    use kube_http::listen::{Handle, Limits, serve};
    use kube_http::pki::{Pki, ServingCertificate, server_config};
    use kube_http::user::Peer;
    use runtime::CancellationToken;
    use serde_json::json;
    use tokio::net::TcpListener;
    use tokio::sync::watch;

    use super::*;

    #[tokio::test]
    async fn drops_clients_of_unused_addresses() {
        let client = |address: &str| {
            Client::from_token(&Connection {
                server: address.to_owned(),
                trust: Trust::System,
                token: String::new(),
            })
            .unwrap()
        };
        let predictors = Predictors::new(&client("http://parent"), DirectAccess::default());
        for address in ["http://cluster", "http://profile", "http://former"] {
            predictors.direct_client(address, None).unwrap();
        }
        let cluster = json!({"metadata": {"namespace": "ns", "name": "c"}, "status": {
            "predictorEnabled": true, "predictorDirectAccess": true, "predictorAddress": "http://cluster"}});
        let args = json!([{"name": "Predictor", "args": {"addresses": ["http://profile"]}}]);
        let config = placement::Config::parse(
            &json!({"profiles": [{"schedulerName": "default", "pluginConfig": args}]}),
        );
        predictors.retain_clients(Cluster::from_value(&cluster).iter(), &config.unwrap());
        let retained: Vec<String> = predictors
            .direct_clients
            .lock()
            .unwrap()
            .keys()
            .cloned()
            .collect();
        assert_eq!(retained, ["http://cluster", "http://profile"]);
    }
    /// A hub whose predictors hang. The test limits it to two streams per connection.
    struct HangingHub(watch::Sender<usize>);

    impl Handle for HangingHub {
        fn handle(
            self: Arc<Self>,
            request: http::Request<Body>,
            _: Peer,
        ) -> BoxFuture<'static, http::Response<Body>> {
            Box::pin(async move {
                if request.uri().path().ends_with(PATH) {
                    self.0.send_modify(|count| *count += 1);
                    std::future::pending::<()>().await;
                }
                http::Response::new(Body::from("{}"))
            })
        }
    }

    #[tokio::test]
    async fn hanging_predictors_do_not_block_other_hub_requests() {
        let pki = Pki::ephemeral(&[], &Env::system()).unwrap();
        let tls = server_config(ServingCertificate::new(&pki.serving).unwrap(), &[]).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = format!("https://{}", listener.local_addr().unwrap());
        let hub = Arc::new(HangingHub(watch::Sender::new(0)));
        let mut received = hub.0.subscribe();
        let limits = Limits {
            streams: 2,
            ..Limits::default()
        };
        tokio::spawn(serve(listener, tls, hub, limits, CancellationToken::new()));
        let trust = Trust::Ca(pki.ca.certificate_pem().into());
        let client = Client::from_token(&Connection {
            server,
            trust,
            token: String::new(),
        });
        let client = client.unwrap();
        let clusters: Vec<Arc<Cluster>> = (0..4)
            .map(|index| {
                let status = json!({"predictorEnabled": true, "predictorAddress": "http://localhost:8080", "useSocket": true});
                let object = json!({"metadata": {"namespace": "ns", "name": format!("c{index}")},
                    "spec": {"clusterId": format!("id-{index}")}, "status": status});
                Arc::new(Cluster::from_value(&object).unwrap())
            })
            .collect();
        let requests = [Some(b"{}".to_vec())];
        let predictors = Predictors::new(&client, DirectAccess::default());
        let args = PredictorArgs::default();
        let predicting = predictors.predict_all(&args, &requests, &clusters);
        let meanwhile = async {
            received
                .wait_for(|received| *received == clusters.len())
                .await
                .unwrap();
            client.get_path("/version").await.unwrap();
        };
        tokio::select! {
            biased;
            () = meanwhile => {}
            predictions = predicting => panic!("{predictions:?}"),
        }
    }
}
