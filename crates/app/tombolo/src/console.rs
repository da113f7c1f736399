//! Starts the console, alongside `up` or standalone.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use ::console::{Config, Console, HubAccess, request_login};
use anyhow::Context as _;
use clock::Env;
use fleet_client::HubLocation;
use kube_http::pki::{TlsFlags, TlsOptions};
use standalone::{CONSOLE_FILE, ConsoleAccess};
use tokio::net::TcpListener;
use tombolo_node::process::shutdown_on_signal;
use tombolo_node::tls::report_during;

use crate::args::{ConsoleArgs, RoleName, Serving, UpArgs};
use crate::roles::placement_config;
use crate::run::Failure;

const DEFAULT_PORT: u16 = 8480;

async fn bind(address: Option<SocketAddr>) -> anyhow::Result<TcpListener> {
    if address.is_none()
        && let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, DEFAULT_PORT)).await
    {
        return Ok(listener);
    }
    let address = address.unwrap_or((Ipv4Addr::LOCALHOST, 0).into());
    let listener = kube_http::listen::bind(address).await;
    listener.with_context(|| format!("the console cannot listen on {address}"))
}

/// A console that is ready to serve.
struct Bound {
    console: Console,
    listener: TcpListener,
    address: SocketAddr,
    tls: Option<TlsOptions>,
}

/// Serves a console, and logs when its certificate's files cannot be used.
async fn serve(console: Console, listener: TcpListener, tls: Option<TlsOptions>) {
    report_during(
        &tls.clone().unwrap_or_default(),
        None,
        console.serve(listener, tls),
    )
    .await;
}

/// Of `protocol`, only the minimum version and the cipher suites count.
async fn prepare(
    serving: Serving,
    protocol: TlsFlags,
    hub: HubAccess,
    scheduler_config: Option<&Path>,
    preloads: bool,
) -> Result<Bound, Failure> {
    let placement = placement_config(scheduler_config).map_err(Failure::usage)?;
    serving.validate().map_err(Failure::usage)?;
    let tls = serving.tls.map(|(certificate, key)| {
        TlsOptions::new(&TlsFlags {
            cert_file: certificate.display().to_string(),
            private_key_file: key.display().to_string(),
            sni_cert_keys: Vec::new(),
            ..protocol
        })
    });
    if let Some(problem) = tls.iter().flat_map(TlsOptions::problems).next() {
        let problem = problem.replacen("--tls-cert-file", &format!("{}tls-cert-file", serving.prefix), 1);
        return Err(Failure::usage(anyhow::anyhow!(problem)));
    }
    let listener = bind(serving.listen).await?;
    let address = listener.local_addr().map_err(anyhow::Error::from)?;
    let (url, oidc) = (serving.url.unwrap_or(address.into()), serving.oidc);
    let console = Console::new(
        Config {
            hub,
            placement,
            url,
            oidc,
            preloads,
        },
        Env::system(),
    );
    let console = console
        .context("the console's sign-in cannot be set up")
        .map_err(Failure::usage)?;
    Ok(Bound {
        console,
        listener,
        address,
        tls,
    })
}

/// Serves the console of an `up`, with its admin kubeconfig, for as long as the process lives.
pub(crate) async fn serve_for_up(args: &UpArgs) -> Result<Option<ConsoleAccess>, Failure> {
    if args.without.contains(&RoleName::Console) {
        return Ok(None);
    }
    let hub = HubAccess::Kubeconfig(HubLocation {
        data_dir: Some(args.data_dir.clone()),
        ..HubLocation::default()
    });
    let Bound {
        console,
        listener,
        mut address,
        tls,
    } = prepare((&args.console).into(), args.plane.tls.flags(), hub, None, true).await?;
    if tls.is_some() || !address.ip().is_loopback() {
        // `tombolo console` asks for logins in plain HTTP.
        let local = bind(Some((Ipv4Addr::LOCALHOST, 0).into())).await?;
        address = local.local_addr().map_err(anyhow::Error::from)?;
        tokio::spawn(console.clone().serve(local, None));
    }
    tokio::spawn(serve(console.clone(), listener, tls));
    Ok(Some(ConsoleAccess {
        file: console.key_file(address),
        login: (!args.no_console_link).then(|| Arc::new(move || console.login_url()) as _),
    }))
}

/// Requests a console login from a running `up`, if `location` selects its admin kubeconfig.
async fn login_from_up(location: &HubLocation) -> Option<String> {
    let [kubeconfig] = &location.files().ok()?[..] else {
        return None;
    };
    // Any other kubeconfig in that directory may be a user's with fewer permissions.
    if kubeconfig.file_name()? != "kubeconfig"
        || location.choice.context.is_some()
        || location.choice.user.is_some()
    {
        return None;
    }
    request_login(&std::fs::read_to_string(kubeconfig.with_file_name(CONSOLE_FILE)).ok()?).await
}

pub(crate) async fn run(args: ConsoleArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    let (location, serving) = (HubLocation::from(&args.hub), Serving::from(&args.serving));
    let is_shared = serving.oidc.is_some();
    if serving.listen.is_none()
        && serving.url.is_none()
        && !is_shared
        && args.scheduler_config.is_none()
        && let Some(url) = login_from_up(&location).await
    {
        return Ok(writeln!(out, "{url}").map_err(cli::Error::from)?);
    }
    let in_pod = location
        .files()
        .is_err()
        .then(k8s_client::Client::in_cluster)
        .and_then(Result::ok);
    let hub = in_pod.map_or(HubAccess::Kubeconfig(location), HubAccess::Client);
    let Bound {
        console,
        listener,
        address,
        tls,
    } = prepare(
        serving,
        args.protocol.flags(),
        hub,
        args.scheduler_config.as_deref(),
        is_shared,
    )
    .await?;
    // A shared console prints no link, because its own identity may impersonate anybody. It starts during an outage.
    let greeting = if is_shared {
        format!(
            "Serving the console for {} on {address}.",
            console.server().await?
        )
    } else {
        let server = console.check().await?;
        format!(
            "{}\nServing the console for {server}. The link logs in once; Ctrl-C stops.",
            console.login_url()
        )
    };
    let shutdown = shutdown_on_signal()?;
    writeln!(out, "{greeting}")
        .and_then(|()| out.flush())
        .map_err(cli::Error::from)?;
    shutdown.run_until_cancelled(serve(console, listener, tls)).await;
    Ok(())
}
