//! Starts the console, alongside `up` or standalone.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ::console::{Console, request_login};
use anyhow::Context as _;
use assembly::{CONSOLE_FILE, ConsoleAccess};
use clock::Env;
use commands::HubLocation;
use tokio::net::TcpListener;
use tombolo_node::process::shutdown_on_signal;

use crate::cli::{ConsoleArgs, RoleName, UpArgs};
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
    let listener = TcpListener::bind(address).await;
    listener.with_context(|| format!("the console cannot listen on {address}"))
}

/// Serves the console of an `up`, with its admin kubeconfig, for as long as the process lives.
pub(crate) async fn serve_for_up(args: &UpArgs) -> anyhow::Result<Option<ConsoleAccess>> {
    if args.without.contains(&RoleName::Console) {
        return Ok(None);
    }
    let location = HubLocation {
        data_dir: Some(args.data_dir.clone()),
        ..HubLocation::default()
    };
    let listener = bind(args.console_listen).await?;
    let console = Console::new(
        location,
        placement_config(None)?,
        listener.local_addr()?,
        Env::system(),
    );
    tokio::spawn(console.clone().serve(listener));
    Ok(Some(ConsoleAccess {
        file: console.key_file(),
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
    let location = HubLocation::from(&args.hub);
    if args.listen.is_none()
        && args.scheduler_config.is_none()
        && let Some(url) = login_from_up(&location).await
    {
        return Ok(writeln!(out, "{url}").map_err(commands::Error::from)?);
    }
    let placement = placement_config(args.scheduler_config.as_deref()).map_err(Failure::usage)?;
    let listener = bind(args.listen).await?;
    let address = listener.local_addr().map_err(anyhow::Error::from)?;
    let console = Console::new(location, placement, address, Env::system());
    let (server, shutdown) = (console.check().await?, shutdown_on_signal()?);
    let url = console.login_url();
    let printed = writeln!(
        out,
        "{url}\nServing the console for {server}. The link logs in once; Ctrl-C stops."
    );
    printed
        .and_then(|()| out.flush())
        .map_err(commands::Error::from)?;
    shutdown.run_until_cancelled(console.serve(listener)).await;
    Ok(())
}
