//! `edge status` and `edge check`: query the proxy on this machine and print its response.

use std::io::{ErrorKind, Write as _};
use std::net::{IpAddr, SocketAddr};

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use clock::Env;
use edge::status::{Report, Status, Verdict};
use jiff::Timestamp;
use k8s_client::{Client, Connection, Trust};
use machinery::age::short_duration;
use serde::de::DeserializeOwned;

#[derive(Debug, Args)]
pub(crate) struct EdgeStatusArgs {
    /// The proxy's --bind-address.
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    bind_address: IpAddr,
    /// Its --serve-port.
    #[arg(long, value_name = "PORT", default_value_t = 10_267)]
    serve_port: u16,
    /// How to print it.
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    output: Format,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Format {
    Table,
    Json,
    Yaml,
}

impl EdgeStatusArgs {
    /// Fetches, prints and returns `/v1/ENDPOINT`.
    async fn print<T: DeserializeOwned>(
        &self,
        endpoint: &str,
        table: impl Fn(&T) -> String,
    ) -> anyhow::Result<T> {
        let address = SocketAddr::new(self.bind_address, self.serve_port);
        let client = Client::from_token(&Connection {
            server: format!("http://{address}"),
            trust: Trust::System,
            token: String::new(),
        })?;
        let value = client.get_path(&format!("/v1/{endpoint}")).await;
        let value =
            value.with_context(|| format!("cannot get the {endpoint} of the edge proxy at {address}"))?;
        let response = T::deserialize(&value)?;
        write_stdout(&match self.output {
            Format::Table => table(&response),
            Format::Json => format!("{value:#}\n"),
            Format::Yaml => codec::yaml::to_string(&value),
        })?;
        Ok(response)
    }
}

pub(crate) async fn print(args: &EdgeStatusArgs) -> anyhow::Result<()> {
    args.print("status", |status| describe(status, Env::system().now()))
        .await
        .map(drop)
}

pub(crate) async fn check(args: &EdgeStatusArgs) -> anyhow::Result<()> {
    let table = |report: &Report| {
        let rows = report
            .findings
            .iter()
            .map(|it| [it.check.clone(), format!("{:?}", it.verdict), it.message.clone()]);
        columns(
            [["CHECK", "RESULT", "DETAIL"].map(str::to_owned)]
                .into_iter()
                .chain(rows)
                .collect(),
        )
    };
    match args.print("check", table).await?.verdict {
        Verdict::Ok => Ok(()),
        Verdict::Unknown => anyhow::bail!("not everything could be checked"),
        Verdict::Problem => anyhow::bail!("this node is not ready for an outage"),
    }
}

pub(crate) fn write_stdout(text: &str) -> anyhow::Result<()> {
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

fn describe(status: &Status, now: Timestamp) -> String {
    let Status {
        node,
        pool,
        online,
        since,
        not_ready,
        servers,
        proxy,
    } = status;
    let state = if *online { "online" } else { "offline" };
    let seconds = since
        .parse()
        .map_or(0, |since: Timestamp| now.as_second() - since.as_second());
    let mut fields = vec![
        ("Node:", format!("{node} in pool {pool}")),
        (
            "Cloud:",
            format!(
                "{state} since {since} ({})",
                short_duration(seconds.try_into().unwrap_or(0))
            ),
        ),
    ];
    for server in servers {
        let health = server.problem.as_deref().unwrap_or("healthy");
        fields.push(("Server:", format!("{}: {health}", server.url)));
    }
    fields.push((
        "Ready:",
        not_ready
            .as_ref()
            .map_or("yes".to_owned(), |reason| format!("no: {reason}")),
    ));
    fields.extend(proxy.storage_error.clone().map(|error| ("Disk:", error)));
    fields.push(("Queued writes:", proxy.queued_writes.to_string()));
    fields.push((
        "Pool leader:",
        proxy.leader.as_deref().unwrap_or("none").to_owned(),
    ));
    fields.extend(
        proxy
            .peers
            .iter()
            .map(|(name, state)| ("Peer:", format!("{name}: {state}"))),
    );
    let fields = columns(
        fields
            .into_iter()
            .map(|(name, value)| [name.to_owned(), value])
            .collect(),
    );

    let header = [
        "RESOURCE",
        "NAMESPACE",
        "SELECTOR",
        "USER",
        "SOURCE",
        "OBJECTS",
        "WATCHERS",
        "AGE",
    ];
    let streams = proxy.streams.iter().map(|it| {
        let (objects, watchers, age) = (
            it.objects.to_string(),
            it.watchers.to_string(),
            short_duration(it.age_seconds),
        );
        [
            &it.resource,
            &it.namespace,
            &it.selector,
            &it.user,
            &it.source,
            &objects,
            &watchers,
            &age,
        ]
        .map(String::clone)
    });
    format!(
        "{fields}\n{}",
        columns([header.map(str::to_owned)].into_iter().chain(streams).collect())
    )
}

/// Formats a table. Control characters are removed, because pods choose the selectors.
pub(crate) fn columns<const N: usize>(mut rows: Vec<[String; N]>) -> String {
    for cell in rows.iter_mut().flatten() {
        cell.retain(|c| !c.is_control());
        cell.extend(cell.is_empty().then_some('-'));
    }
    let width = |column: usize| {
        rows.iter()
            .map(|row| row[column].len().min(200))
            .max()
            .unwrap_or(0)
    };
    let widths: [usize; N] = std::array::from_fn(width);
    let line = |row: &[String; N]| {
        let cells: Vec<String> = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        cells.join("  ").trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_connection_queue_leader_and_streams() {
        let status = serde_json::json!({
            "node": "n1", "pool": "a", "online": false, "since": "2026-01-01T00:00:00Z", "queuedWrites": 3, "leader": "n2",
            "peers": {"n2": "reached"},
            "servers": [{"url": "https://api", "problem": "no response within 2s"}],
            "streams": [{"resource": "pods", "selector": "a=\u{1b}b", "user": "node", "source": "disk", "objects": 7, "ageSeconds": 59}],
        });
        let text = describe(
            &serde_json::from_value(status).unwrap(),
            "2026-01-01T03:00:00Z".parse().unwrap(),
        );
        let expected = "\
Node:           n1 in pool a
Cloud:          offline since 2026-01-01T00:00:00Z (3h)
Server:         https://api: no response within 2s
Ready:          yes
Queued writes:  3
Pool leader:    n2
Peer:           n2: reached

RESOURCE  NAMESPACE  SELECTOR  USER  SOURCE  OBJECTS  WATCHERS  AGE
pods      -          a=b       node  disk    7        0         59s
";
        assert_eq!(text, expected);
    }
}
