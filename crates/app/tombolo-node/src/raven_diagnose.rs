//! `raven diagnose`: collects the agents' reports and prints them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use clap::Args;
use clock::Env;
use edge_api::builtin::LEASES;
use edge_api::gateway::{Gateway, NodeInfo};
use edge_api::raven::{GATEWAY_LABEL, GATEWAYS, TUNNEL, TUNNEL_ELECTED_CONDITION};
use k8s_client::{Client, Connection, ListOptions, Trust};
use raven_plan::diagnosis::{EndpointReports, elected_agent};
use raven_plan::lease::report_name;
use raven_plan::report::{NAMESPACE, Path, Report};
use serde_json::json;

use crate::edge_status::{Format, columns, write_stdout};
use crate::flags::{ClusterArgs, client};
use crate::raven::{metrics_address, non_empty};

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
    let impaired: Vec<&str> = reports
        .iter()
        .filter(|it| it.is_impaired())
        .map(|it| it.node.as_str())
        .collect();
    if !impaired.is_empty() {
        bail!("the pod network is impaired on {}", impaired.join(", "));
    }
    Ok(())
}

async fn local_report(args: &DiagnoseArgs) -> anyhow::Result<Report> {
    let address = metrics_address(non_empty(&args.metric_bind_addr))?;
    let client = Client::from_token(&Connection {
        server: format!("http://{address}"),
        trust: Trust::System,
        token: String::new(),
    })?;
    let report = client.get_path("/report").await;
    let report = report.with_context(|| format!("cannot ask the agent at {address}"))?;
    let mut report: Report = serde_json::from_value(report)?;
    if report.paths.iter().any(|path| path.relay.is_some() || path.idle) {
        let warning = "with --local, a relayed or idle path is checked only as far as the relay";
        report.warnings.push(warning.to_owned());
    }
    Ok(report)
}

async fn cluster_reports(args: &DiagnoseArgs, now: i64) -> anyhow::Result<Vec<Report>> {
    let home = std::env::home_dir().map(|home| home.join(".kube/config"));
    let client = match home.filter(|file: &PathBuf| args.cluster.files().is_empty() && file.exists()) {
        Some(file) => Client::from_kubeconfig_files(vec![file]).await?,
        None => client(&args.cluster).await?,
    };
    let listed = client.list_all(&GATEWAYS, None, &ListOptions::default()).await;
    let listed = listed.context("cannot list the Gateways")?.items.into_iter();
    let gateways: Vec<Gateway> = listed
        .filter_map(|it| raven_plan::read_gateway(it).ok())
        .collect();
    let mut endpoints = EndpointReports {
        reports: BTreeMap::new(),
        now,
    };
    for gateway in &gateways {
        if let Some(node) = elected_agent(gateway) {
            let report = report(&client, node).await?;
            endpoints.reports.insert(gateway.name().to_owned(), report);
        }
    }
    let mut reports = Vec::new();
    for gateway in &gateways {
        let mut found = Vec::new();
        if let Some(node) = args.node.as_deref() {
            if !gateway.nodes().iter().any(|it| it.node_name == node) {
                continue;
            }
            if elected_agent(gateway) != Some(node) {
                found.push((node, report(&client, node).await?));
            }
        }
        found.extend(elected_agent(gateway).map(|node| (node, endpoints.reports[gateway.name()].clone())));
        let elected = gateway.active(TUNNEL).next().map(|it| it.node_name.as_str());
        let first = reports.len();
        reports.extend(found.into_iter().map(|(node, report)| match report {
            Some(report) => endpoints.check(report, elected),
            None => Report {
                node: node.to_owned(),
                time: now,
                gateway: Some(gateway.name().to_owned()),
                errors: vec![format!(
                    "its agent has not reported; check the agent's pod and log, and that the namespace \
                     {NAMESPACE} exists"
                )],
                ..Report::default()
            },
        }));
        let notice = gateway.nodes().iter().find_map(NodeInfo::ipv6_notice);
        for report in &mut reports[first..] {
            report.warnings.extend(notice.clone());
        }
    }
    match &args.node {
        _ if !reports.is_empty() => Ok(reports),
        Some(node) => bail!("no Gateway lists node {node:?}; check its name and its label {GATEWAY_LABEL}"),
        None if gateways.is_empty() => bail!("there is no Gateway; create one for each region"),
        None => {
            let reasons: Vec<String> = gateways.iter().map(election_message).collect();
            bail!(
                "no Gateway has an active tunnel endpoint:\n{}",
                reasons.join("\n")
            )
        }
    }
}

fn election_message(gateway: &Gateway) -> String {
    let mut conditions = gateway.status.iter().flat_map(|status| &status.conditions);
    let condition = conditions.find(|it| it.r#type == TUNNEL_ELECTED_CONDITION);
    let message = condition.map_or("it has no status; check that `tombolo pools` runs", |it| {
        &it.message
    });
    let notice = gateway.nodes().iter().find_map(NodeInfo::ipv6_notice);
    let notice = notice.map(|notice| format!("; {notice}")).unwrap_or_default();
    format!("  {}: {message}{notice}", gateway.name())
}

async fn report(client: &Client, node: &str) -> anyhow::Result<Option<Report>> {
    let mut leases = BTreeMap::new();
    for name in [node.to_owned(), report_name(node)] {
        let lease = client.get_opt(&LEASES, Some(NAMESPACE), &name).await;
        let lease = lease.with_context(|| format!("cannot read the Lease {NAMESPACE}/{name}"))?;
        leases.extend(lease.map(|lease| (name, lease)));
    }
    Ok(Report::from_leases(node, |name| leases.get(name)))
}

fn describe(report: &Report, now: i64) -> String {
    let since = |time: i64| machinery::age::short_duration(now.saturating_sub(time).try_into().unwrap_or(0));
    let role = match (&report.gateway, &report.endpoint) {
        (Some(gateway), Some(node)) if *node == report.node => {
            format!(", the tunnel endpoint of Gateway {gateway}")
        }
        (Some(gateway), Some(node)) => format!(" in Gateway {gateway}, over VXLAN to {node}"),
        (Some(gateway), None) => format!(" in Gateway {gateway}"),
        (None, _) => String::new(),
    };
    let mut fields = vec![(
        "Node:",
        format!("{}{role} ({} ago)", report.node, since(report.time)),
    )];
    if let (Some(nat), Some(address)) = (&report.nat_type, report.public_address) {
        fields.push(("NAT:", format!("{nat}, seen as {address}")));
    }
    fields.extend(report.idle.clone().map(|reason| ("Idle:", reason)));
    fields.extend(report.errors.iter().map(|error| ("Error:", error.clone())));
    fields.extend(
        report
            .warnings
            .iter()
            .map(|warning| ("Warning:", warning.clone())),
    );
    let problems = report.problems.iter();
    fields.extend(problems.map(|it| ("Ignored:", format!("Gateway {}: {}", it.gateway, it.message))));
    let mut text = columns(
        fields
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
            let idle = path.idle.then(|| "idle; the next packet opens it".to_owned());
            [
                path.gateway.clone(),
                or_dash(path.node.clone()),
                format!("{}{}", path.kind.name(), relay.unwrap_or_default()),
                or_dash(path.address.map(|address| address.to_string())),
                or_dash(path.handshake.map(since)),
                or_dash(path.nat_type.clone()),
                path.mtu.to_string(),
                or_dash(path.cause.clone().or(idle)),
            ]
        };
        text += &columns([header].into_iter().chain(report.paths.iter().map(row)).collect());
    }
    text
}
