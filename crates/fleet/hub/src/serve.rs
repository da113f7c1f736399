//! The hub as an aggregated API server under a real parent, and its TLS connections to other hubs.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use api::names::{HUB, SYSTEM_NAMESPACE};
use clock::Env;
use extension::delegated::{self, Delegated};
use extension::{Registration, Serving};
use futures::future::BoxFuture;
use jiff::SignedDuration;
use kubeio::Client;
use rest::listen;
use rest::pki::{self, Authority, PkiError, ServingCertificate, server_config};
use runtime::CancellationToken;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use serde_json::json;
use tokio::net::TcpListener;
use tunnel::{BoxIo, Connector, TlsConnector};

use crate::peers::{Door, Peers, Roll};
use crate::{Config, Error, Hub};

/// Secret of the serving CA.
const SERVING_SECRET: &str = "clusternet-hub-serving";

/// The groups' registrations on the parent.
const API_SERVICES: [&str; 2] = ["v1alpha1.proxies.clusternet.io", "v1alpha1.shadow"];

/// What a serving hub is told.
#[derive(Debug, Clone, Default)]
pub struct ServeConfig {
    /// The hub itself.
    pub hub: Config,
    /// Host names and addresses for its certificate, beside those of its Service.
    pub names: Vec<String>,
    /// Bounds of the listener.
    pub limits: listen::Limits,
    /// How it works together with other hubs of the parent; without it, it is alone.
    pub peers: Option<PeerConfig>,
}

/// How a hub works together with others.
#[derive(Debug, Clone)]
pub struct PeerConfig {
    /// Where it listens for them.
    pub listen: SocketAddr,
    /// The host name or address under which they reach it.
    pub advertise: String,
}

/// Serves a hub on a listener until shutdown. `client` has the rights of the hub's service account on the parent.
///
/// # Errors
/// The configuration cannot be used, or the serving certificate cannot be made. While the parent is away at start it
/// waits.
pub async fn serve(
    config: ServeConfig,
    client: Client,
    listener: TcpListener,
    env: Env,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let hub_config = config.hub.check()?;
    let advertised = config.peers.iter().map(|peers| peers.advertise.clone());
    let registration = Registration {
        namespace: SYSTEM_NAMESPACE.to_owned(),
        service: HUB.to_owned(),
        secret: SERVING_SECRET.to_owned(),
        labels: json!({api::labels::CREATED_BY: api::labels::CREATED_BY_HUB}),
        api_services: API_SERVICES.map(str::to_owned).to_vec(),
        names: config.names.into_iter().chain(advertised).collect(),
    };
    let starting = Serving::start(registration, client.clone(), env.clone());
    let Some(upkeep) = shutdown.run_until_cancelled(starting).await.transpose()? else {
        return Ok(());
    };
    let (authority, certificate) = (upkeep.authority(), upkeep.certificate());
    let hub = Hub::new(client.clone(), env.clone(), hub_config, shutdown.clone());
    let delegated = Delegated::new(delegated::Config {
        groups: hub.groups(),
        tokens: Arc::new(crate::reviews(client.clone())),
        access: Arc::new(crate::reviews(client.clone())),
        env: env.clone(),
    });
    let peering = match &config.peers {
        None => None,
        Some(peers) => {
            let address = peers.listen;
            let listener = listen::bind(address)
                .await
                .map_err(|source| Error::Peers { address, source })?;
            // Port 0 is whichever was free.
            let port = listener
                .local_addr()
                .map_err(|source| Error::Peers { address, source })?
                .port();
            let roll = Roll::start(client.clone(), peers.advertise.clone(), port, env.clone());
            let roll = Arc::new(roll);
            let known = Arc::clone(&roll);
            hub.ask_peers(Peers::new(
                move || known.others(),
                Arc::new(ToPeers::new(authority, env.clone())?),
            ));
            Some(Peering {
                listener,
                tls: for_peers(authority, Arc::clone(&certificate))?,
                door: Arc::new(Door(hub.registry().clone())),
                limits: config.limits,
                roll,
            })
        }
    };
    let metered = hub.clone();
    delegated
        .metrics()
        .hook(move |text| text.push_str(&metered.metrics()));
    let serving = listen::serve(
        listener,
        server_config(certificate, &[])?,
        delegated.clone(),
        config.limits,
        shutdown.clone(),
    );
    let peering = async move {
        if let Some(peering) = peering {
            peering.run(shutdown).await;
        }
    };
    tokio::select! {
        biased;
        ((), ()) = async { tokio::join!(serving, peering) } => {}
        () = upkeep.run(delegated) => {}
    }
    hub.close();
    Ok(())
}

/// What is run for other hubs.
struct Peering {
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    door: Arc<Door>,
    limits: listen::Limits,
    roll: Arc<Roll>,
}

impl Peering {
    async fn run(self, shutdown: CancellationToken) {
        let Self {
            listener,
            tls,
            door,
            limits,
            roll,
        } = self;
        let serving = listen::serve(listener, tls, door, limits, shutdown.clone());
        tokio::join!(serving, roll.keep(shutdown.cancelled()));
    }
}

/// TLS for other hubs: who shows no certificate of the hubs' authority gets no connection.
fn for_peers(
    authority: &Authority,
    certificate: Arc<ServingCertificate>,
) -> Result<Arc<ServerConfig>, PkiError> {
    let mut roots = RootCertStore::empty();
    for trusted in CertificateDer::pem_slice_iter(authority.certificate_pem().as_bytes()).flatten() {
        roots.add(trusted)?;
    }
    let provider = pki::provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
        .build()
        .map_err(|error| PkiError::Pem {
            what: "the hub's CA",
            why: error.to_string(),
        })?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(certificate);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Reaches other hubs, each time with a certificate made for that.
struct ToPeers {
    authority: Authority,
    env: Env,
}

impl ToPeers {
    fn new(authority: &Authority, env: Env) -> Result<Self, PkiError> {
        let authority = Authority::from_pem(authority.certificate_pem(), authority.key_pem().expose())?;
        Ok(Self { authority, env })
    }

    fn config(&self) -> Result<ClientConfig, PkiError> {
        let lifetime = SignedDuration::from_hours(1);
        let identity = self.authority.issue_client(HUB, &[], lifetime, &self.env)?;
        pki::client_config(self.authority.certificate_pem(), Some(&identity))
    }
}

impl Connector for ToPeers {
    fn connect(&self, host: &str, port: u16, tls: bool) -> BoxFuture<'static, io::Result<BoxIo>> {
        let config = self.config().map_err(io::Error::other);
        let host = host.to_owned();
        Box::pin(async move {
            TlsConnector::new(Arc::new(config?))
                .connect(&host, port, tls)
                .await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_hubs_of_one_authority_talk_to_each_other() {
        let env = Env::system();
        let ours = Authority::create(HUB, env.now(), &env).unwrap();
        let theirs = Authority::create(HUB, env.now(), &env).unwrap();
        let identity = ours.issue_server(
            HUB,
            &["localhost".to_owned()],
            SignedDuration::from_hours(1),
            &env,
        );
        let certificate = ServingCertificate::new(&identity.unwrap()).unwrap();
        let listener = TcpListener::bind("localhost:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let hub = Hub::new(
            Client::from_service(tower::service_fn(|_| {
                std::future::pending::<Result<http::Response<String>, std::convert::Infallible>>()
            })),
            env.clone(),
            Config::default(),
            CancellationToken::new(),
        );
        tokio::spawn(listen::serve(
            listener,
            for_peers(&ours, certificate).unwrap(),
            Arc::new(Door(hub.registry().clone())),
            listen::Limits::default(),
            CancellationToken::new(),
        ));
        let ask = async |config: ClientConfig| {
            // With TLS 1.3 a client learns that it is refused when it reads.
            let connector = TlsConnector::new(Arc::new(config));
            let stream = connector.connect("localhost", port, true).await?;
            let stream = hyper_util::rt::TokioIo::new(stream);
            let (mut sender, connection) = hyper::client::conn::http1::handshake(stream)
                .await
                .map_err(io::Error::other)?;
            tokio::spawn(connection);
            let request = http::Request::get("/connect")
                .header("host", "localhost")
                .body(String::new());
            let response = sender
                .send_request(request.unwrap())
                .await
                .map_err(io::Error::other)?;
            Ok::<_, io::Error>(response.status())
        };
        let shown = |authority: &Authority| {
            let lifetime = SignedDuration::from_hours(1);
            let identity = authority.issue_client(HUB, &[], lifetime, &env).unwrap();
            pki::client_config(ours.certificate_pem(), Some(&identity)).unwrap()
        };
        let peer = ToPeers::new(&ours, env.clone()).unwrap().config().unwrap();
        assert_eq!(
            ask(peer).await.unwrap(),
            http::StatusCode::BAD_REQUEST,
            "it came to the door"
        );
        assert!(ask(shown(&theirs)).await.is_err(), "of another authority");
        let bare = pki::client_config(ours.certificate_pem(), None).unwrap();
        assert!(ask(bare).await.is_err(), "without a certificate");
        assert!(ask(shown(&ours)).await.is_ok(), "the refused have done no harm");
    }
}
