//! What a role that runs in a process of its own serves about itself: health for everybody, metrics for whoever may
//! `get` the path `/metrics` of the cluster that the role works on.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use clock::Env;
use extension::Reviews;
use extension::delegated::{self, Delegated};
use jiff::SignedDuration;
use kubeio::Client;
use rest::listen::{self, Limits};
use rest::pki::{Authority, PkiError, ServingCertificate, server_config};
use runtime::CancellationToken;
use tokio::net::TcpListener;

use crate::flags::StatusArgs;

/// How long the certificate is valid. Nobody verifies it: it is made anew by each process, for itself.
const LIFETIME: SignedDuration = SignedDuration::from_hours(10 * 365 * 24);

/// What a role serves about itself.
pub struct Status {
    /// The role.
    pub name: &'static str,
    /// The port, unless a flag names another.
    pub usual_port: u16,
    /// Asked whose tokens are and who may read metrics.
    pub client: Client,
    /// Renders the metrics.
    pub metrics: Box<dyn Fn() -> String + Send + Sync>,
}

impl Status {
    /// Serves it while the role works, as its flags say.
    pub async fn beside<E: std::error::Error + Send + Sync + 'static>(
        self,
        args: &StatusArgs,
        work: impl Future<Output = Result<(), E>>,
        shutdown: CancellationToken,
    ) -> anyhow::Result<()> {
        let port = args.secure_port.unwrap_or(self.usual_port);
        if port == 0 {
            return Ok(work.await?);
        }
        let listener = listen(SocketAddr::from((args.bind_address, port))).await?;
        // It serves to the role's very end, and ends with it.
        let ended = CancellationToken::new();
        let _end = ended.clone().drop_guard();
        let serving = serve_status(
            self.name,
            listener,
            self.client,
            self.metrics,
            Env::system(),
            ended,
        );
        tokio::select! {
            biased;
            done = work => Ok(done?),
            served = serving => {
                shutdown.cancel();
                Ok(served?)
            }
        }
    }
}

/// Binds the address of --bind-address and --secure-port.
pub async fn listen(address: SocketAddr) -> anyhow::Result<TcpListener> {
    rest::listen::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address} (--bind-address, --secure-port)"))
}

/// Serves `/healthz`, `/livez`, `/readyz` and `/metrics` over TLS until `shutdown`. `client` has the role's rights, and
/// needs that of creating TokenReviews and SubjectAccessReviews for the last.
///
/// # Errors
/// [`PkiError`] if no certificate can be made.
async fn serve_status(
    name: &str,
    listener: TcpListener,
    client: Client,
    metrics: impl Fn() -> String + Send + Sync + 'static,
    env: Env,
    shutdown: CancellationToken,
) -> Result<(), PkiError> {
    let authority = Authority::create(name, env.now(), &env)?;
    let identity = authority.issue_server(name, &["localhost".to_owned()], LIFETIME, &env)?;
    let delegated = Delegated::new(delegated::Config {
        groups: Vec::new(),
        tokens: Arc::new(Reviews::of(client.clone())),
        access: Arc::new(Reviews::of(client)),
        env,
    });
    delegated.metrics().hook(move |text| text.push_str(&metrics()));
    let tls = server_config(ServingCertificate::new(&identity)?, &[])?;
    listen::serve(listener, tls, delegated, Limits::default(), shutdown).await;
    Ok(())
}
