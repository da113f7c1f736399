//! `edge resync`: makes the proxy on this machine read its whole mirror from the cloud again.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use k8s_client::{Client, Connection, Trust};

#[derive(Debug, Args)]
pub(crate) struct EdgeResyncArgs {
    /// The proxy's --bind-address.
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    bind_address: IpAddr,
    /// Its --serve-port.
    #[arg(long, value_name = "PORT", default_value_t = 10_267)]
    serve_port: u16,
}

pub(crate) async fn run(args: &EdgeResyncArgs) -> anyhow::Result<()> {
    let address = SocketAddr::new(args.bind_address, args.serve_port);
    let client = Client::from_token(&Connection {
        server: format!("http://{address}"),
        trust: Trust::System,
        token: String::new(),
    })?;
    let response = match client
        .request(http::Request::post("/v1/resync").body(Vec::new())?)
        .await
    {
        Err(k8s_client::Error::Timeout { .. }) => {
            bail!("the edge proxy at {address} has not finished yet and goes on; its log reports the outcome")
        }
        result => result.with_context(|| format!("cannot reach the edge proxy at {address}"))?,
    };
    let body = String::from_utf8_lossy(response.body());
    ensure!(response.status().is_success(), "cannot resync: {}", body.trim());
    let postponed: Vec<_> = body.lines().skip(1).collect();
    crate::edge_status::write_stdout(&if postponed.is_empty() {
        "The mirror was read from the cloud again.\n".to_owned()
    } else {
        format!(
            "The mirror was read from the cloud again, except what these users have read. That follows when each next \
             presents a token:\n  {}\n",
            postponed.join("\n  ")
        )
    })
}
