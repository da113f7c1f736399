//! `raven diagnose`: collects the agents' reports and prints them.

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use clap::Args;
use clock::Env;
use edge_api::builtin::LEASES;
use edge_api::gateway::Gateway;
use edge_api::raven::{GATEWAY_LABEL, GATEWAYS, PUBLIC_KEY, TUNNEL};
use kubeio::{Client, Connection, ListOptions, Trust};
use netplan::report::{ANNOTATION, NAMESPACE, Path, PathKind, Report};
use serde_json::json;

use crate::edge_status::{Format, age, columns, write_stdout};
use crate::flags::{ClusterArgs, client};
use crate::raven::{given, metrics_address};

#[derive(Debug, Args)]
pub(crate) struct DiagnoseArgs {
    /// The node whose paths are shown [default: the tunnel endpoint of every Gateway].
    #[arg(conflicts_with = "local")]
    node: Option<String>,
    /// Asks the agent on this machine instead of the API server.
    #[arg(long)]
    local: bool,
    /// That agent's --metric-bind-addr [default: 127.0.0.1:10265].
    #[arg(long, value_name = "[IP:]PORT", env = "METRIC_BIND_ADDR")]
    metric_bind_addr: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// How to print it.
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    output: Format,
}

pub(crate) async fn print(args: &DiagnoseArgs) -> anyhow::Result<()> {
    let now = Env::system().now().as_second();
    let reports = if args.local {
        vec![local_report(args).await?]
    } else {
        cluster_reports(args, now).await?
    };
    write_stdout(&match args.output {
        Format::Table => reports
            .iter()
            .map(|it| describe(it, now))
            .collect::<Vec<_>>()
            .join("\n"),
        Format::Json => format!("{:#}\n", json!(reports)),
        Format::Yaml => codec::yaml::to_string(&json!(reports)),
    })?;
    let is_broken = |it: &&Report| {
        it.idle.is_some() || !it.errors.is_empty() || it.paths.iter().any(|it| it.kind == PathKind::Down)
    };
    let broken: Vec<&str> = reports
        .iter()
        .filter(is_broken)
        .map(|it| it.node.as_str())
        .collect();
    if !broken.is_empty() {
        bail!("the pod network is impaired on {}", broken.join(", "));
    }
    Ok(())
}

async fn local_report(args: &DiagnoseArgs) -> anyhow::Result<Report> {
    let address = metrics_address(given(&args.metric_bind_addr))?;
    let client = Client::from_token(&Connection {
        server: format!("http://{address}"),
        trust: Trust::System,
        token: String::new(),
    })?;
    let report = client.get_path("/report").await;
    Ok(serde_json::from_value(report.with_context(|| {
        format!("cannot ask the agent at {address}")
    })?)?)
}

async fn cluster_reports(args: &DiagnoseArgs, now: i64) -> anyhow::Result<Vec<Report>> {
    let home = std::env::home_dir().map(|home| home.join(".kube/config"));
    let client = match home.filter(|file: &PathBuf| args.cluster.files().is_empty() && file.exists()) {
        Some(file) => Client::from_kubeconfig_files(vec![file]).await?,
        None => client(&args.cluster).await?,
    };
    let listed = client.list_all(&GATEWAYS, None, &ListOptions::default()).await;
    let listed = listed.context("cannot list the Gateways")?.items.into_iter();
    let gateways: Vec<Gateway> = listed.filter_map(|it| netplan::read_gateway(it).ok()).collect();
    let mut reports = Vec::new();
    for gateway in &gateways {
        let elected = gateway.active(TUNNEL).next();
        let mut nodes = Vec::new();
        if let Some(node) = &args.node {
            if !gateway.nodes().iter().any(|it| it.node_name == *node) {
                continue;
            }
            nodes.push(node);
        }
        // A peer that is configured by hand has a key and no agent.
        let has_agent = |node: &str| {
            gateway
                .status
                .as_ref()
                .is_some_and(|it| it.agents.contains_key(node))
        };
        let elected = elected.filter(|it| has_agent(&it.node_name) || !it.config.contains_key(PUBLIC_KEY));
        nodes.extend(elected.map(|it| &it.node_name));
        nodes.dedup();
        for node in nodes {
            reports.push(report(&client, gateway.name(), node, now).await?);
        }
    }
    match &args.node {
        _ if !reports.is_empty() => Ok(reports),
        Some(node) => bail!("no Gateway lists node {node:?}; check its name and its label {GATEWAY_LABEL}"),
        None => bail!("no Gateway has an active tunnel endpoint; see `kubectl describe gateways`"),
    }
}

async fn report(client: &Client, gateway: &str, node: &str, now: i64) -> anyhow::Result<Report> {
    let lease = client.get_opt(&LEASES, Some(NAMESPACE), node).await;
    let lease = lease.with_context(|| format!("cannot read the Lease {NAMESPACE}/{node}"))?;
    let text = lease
        .as_ref()
        .and_then(|it| it["metadata"]["annotations"][ANNOTATION].as_str());
    let Some(mut report) = text.and_then(|text| serde_json::from_str::<Report>(text).ok()) else {
        return Ok(Report {
            node: node.to_owned(),
            time: now,
            gateway: Some(gateway.to_owned()),
            errors: vec!["its agent has not reported; check the agent's pod and log".to_owned()],
            ..Report::default()
        });
    };
    if now.saturating_sub(report.time).unsigned_abs() > 3 * ::raven::report_interval(&report).as_secs() {
        let error =
            "this report is stale: the agent is down or cannot reach the API server, or a clock is wrong";
        report.errors.push(error.to_owned());
    }
    Ok(report)
}

fn describe(report: &Report, now: i64) -> String {
    let since = |time: i64| age(now.saturating_sub(time).try_into().unwrap_or(0));
    let role = match (&report.gateway, &report.endpoint) {
        (Some(gateway), Some(node)) if *node == report.node => {
            format!(", the tunnel endpoint of Gateway {gateway}")
        }
        (Some(gateway), Some(node)) => format!(" in Gateway {gateway}, over VXLAN to {node}"),
        (Some(gateway), None) => format!(" in Gateway {gateway}"),
        (None, _) => String::new(),
    };
    let mut facts = vec![(
        "Node:",
        format!("{}{role} ({} ago)", report.node, since(report.time)),
    )];
    if let (Some(nat), Some(address)) = (&report.nat_type, report.public_address) {
        facts.push(("NAT:", format!("{nat}, seen as {address}")));
    }
    facts.extend(report.idle.clone().map(|reason| ("Idle:", reason)));
    facts.extend(report.errors.iter().map(|error| ("Error:", error.clone())));
    let problems = report.problems.iter();
    facts.extend(problems.map(|it| ("Ignored:", format!("Gateway {}: {}", it.gateway, it.message))));
    let mut text = columns(
        facts
            .into_iter()
            .map(|(name, value)| [name.to_owned(), value])
            .collect(),
    );
    if !report.paths.is_empty() {
        let header = [
            "GATEWAY",
            "NODE",
            "PATH",
            "ADDRESS",
            "HANDSHAKE",
            "NAT",
            "MTU",
            "CAUSE",
        ]
        .map(str::to_owned);
        let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
        let row = |path: &Path| {
            let relay = path.relay.as_ref().map(|relay| format!(" by {relay}"));
            [
                path.gateway.clone(),
                or_dash(path.node.clone()),
                format!("{}{}", path.kind.name(), relay.unwrap_or_default()),
                or_dash(path.address.map(|address| address.to_string())),
                or_dash(path.handshake.map(since)),
                or_dash(path.nat_type.clone()),
                path.mtu.to_string(),
                or_dash(path.cause.clone()),
            ]
        };
        text += &columns([header].into_iter().chain(report.paths.iter().map(row)).collect());
    }
    text
}
