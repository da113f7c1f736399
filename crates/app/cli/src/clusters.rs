//! The `clusters` command: lists and labels member clusters.

use std::collections::BTreeSet;
use std::io::Write;

use application::clusters::{confirm_edit, label};
use application::metadata::{ExistingValues, MetadataChanges, MetadataField};
use fleet_api::agent_cas;
use fleet_api::clusters::{ManagedCluster, is_cordoned};
use fleet_api::kubernetes::CONFIG_MAPS;
use fleet_api::names::SYSTEM_NAMESPACE;
use fleet_client::clusters::{find_by_name, list, tunnels};
use jiff::Timestamp;
use machinery::age::human_duration;
use machinery::meta;
use serde_json::Value;

use crate::error::Failures;
use crate::output::{print_objects, print_table};
use crate::terminal::Terminal;
use crate::{Confirm, Error, Format, metadata};
use fleet_client::Hub;

/// Which clusters are printed, and how.
#[derive(Debug, Clone, Default)]
pub struct ClusterListOptions {
    /// A label selector; empty for all.
    pub selector: String,
    /// Whether a table has a last column with the labels.
    pub show_labels: bool,
    pub format: Format,
}

/// Prints the member clusters. Heartbeat ages are relative to `now`.
///
/// # Errors
/// Returns an [`Error`] if the selector is invalid or the hub does not respond.
pub async fn clusters(
    hub: &Hub,
    list_options: &ClusterListOptions,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let (clusters, format) = (list(hub, &list_options.selector).await?, &list_options.format);
    match format {
        Format::Json | Format::Yaml | Format::Name | Format::JsonPath(_) | Format::Columns(_) => {
            return print_objects(out, format, clusters, false);
        }
        Format::Table | Format::Wide => {}
    }
    if clusters.is_empty() {
        return Ok(match &*list_options.selector {
            "" => writeln!(out, "No clusters yet: add one with `tombolo join`"),
            selector => writeln!(out, "No clusters match {selector}"),
        }?);
    }
    let mut header = [
        "NAME",
        "NAMESPACE",
        "READY",
        "SYNC",
        "KUBERNETES",
        "NODES",
        "TUNNEL",
        "HEARTBEAT",
    ]
    .map(ToOwned::to_owned)
    .to_vec();
    let mut connected = None;
    if clusters.iter().any(|it| ManagedCluster::view(it).uses_tunnel()) {
        let warn = |error: &k8s_client::Error| {
            hub.warn(&format!("cannot list the tunnels: {}", runtime::Chain(error)))
        };
        connected = tunnels(&hub.client).await.inspect_err(warn).ok();
    }
    let mut rows: Vec<Vec<String>> = clusters
        .iter()
        .map(|it| row(it, connected.as_ref(), now))
        .collect();
    if matches!(format, Format::Wide) {
        header.push("AGENT".to_owned());
        for (row, cluster) in rows.iter_mut().zip(&clusters) {
            row.push(
                ManagedCluster::view(cluster)
                    .status()
                    .agent_version()
                    .unwrap_or_default()
                    .to_owned(),
            );
        }
    }
    if let Some(wanted) = further_cas(hub).await {
        header.push("CA".to_owned());
        for (row, cluster) in rows.iter_mut().zip(&clusters) {
            let state =
                agent_cas::are_trusted(cluster, &wanted).map(|it| if it { "Trusted" } else { "Missing" });
            row.push(state.unwrap_or("<unknown>").to_owned());
        }
    }
    if list_options.show_labels {
        header.push("LABELS".to_owned());
        for (row, cluster) in rows.iter_mut().zip(&clusters) {
            let labels = meta::labels(cluster).into_iter().flatten();
            let labels = labels.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()));
            row.push(labels.collect::<Vec<_>>().join(","));
        }
    }
    print_table(out, &header, &rows)
}

/// Returns the fingerprints of the CAs that the hub hands to its agents, if it has any and the user may read them.
async fn further_cas(hub: &Hub) -> Option<Vec<String>> {
    let found = hub
        .client
        .get(&CONFIG_MAPS, Some(SYSTEM_NAMESPACE), agent_cas::CONFIG_MAP)
        .await;
    let config_map = found.ok()?;
    for key in agent_cas::invalid_keys(&config_map) {
        hub.warn(&format!(
            "ConfigMap {SYSTEM_NAMESPACE}/{}: agents do not get the key {key:?}, which is not a complete PEM certificate",
            agent_cas::CONFIG_MAP
        ));
    }
    Some(agent_cas::fingerprints(&agent_cas::pem(&config_map))).filter(|it| !it.is_empty())
}

/// Sets and removes labels of the named clusters, or of those that match a selector.
///
/// # Errors
/// Fails before changing anything if a name is unknown or the user declines. Otherwise returns the errors of the
/// rejected updates.
pub async fn label_clusters(
    hub: &Hub,
    names: &[String],
    selector: Option<&str>,
    changes: &MetadataChanges,
    existing: ExistingValues,
    confirm: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let clusters = select(hub, names, selector).await?;
    let selected = Vec::from_iter(&clusters);
    let relabeled = |it: &Value| changes.relabeled(it, existing);
    confirm_edit(hub, &selected, relabeled, &mut Terminal::new(hub, out, confirm)).await?;
    let mut failures = Failures::default();
    for cluster in selected {
        let edited = label(hub, cluster, changes, existing).await.map_err(Error::from);
        let line = edited.map(|it| metadata::result_line(&it, MetadataField::Labels));
        failures.record(line.and_then(|line| Ok(writeln!(out, "{line}")?)))?;
    }
    failures.finish()
}

/// Returns the ManagedClusters that a command names, or else those that its selector matches.
pub(crate) async fn select(hub: &Hub, names: &[String], selector: Option<&str>) -> Result<Vec<Value>, Error> {
    if names.is_empty() == selector.is_none() {
        return Err(Error::Usage(
            "name the clusters or use --selector, but not both".into(),
        ));
    }
    selector.map(fleet_client::parse_selector).transpose()?;
    let all = list(hub, selector.unwrap_or_default()).await?;
    match selector {
        Some(selector) if all.is_empty() => Err(Error::Missing(format!("no clusters match {selector}"))),
        Some(_) => Ok(all),
        None => names
            .iter()
            .map(|name| Ok(find_by_name(&all, name)?.clone()))
            .collect(),
    }
}

/// Like [`select`], and returns all ManagedClusters for a command that has neither names nor a selector.
pub(crate) async fn select_or_all(
    hub: &Hub,
    names: &[String],
    selector: Option<&str>,
) -> Result<Vec<Value>, Error> {
    if !names.is_empty() || selector.is_some() {
        return select(hub, names, selector).await;
    }
    let all = Some(list(hub, "").await?).filter(|it| !it.is_empty());
    all.ok_or_else(|| Error::Missing("the hub has no clusters".into()))
}

fn row(cluster: &Value, connected: Option<&BTreeSet<String>>, now: Timestamp) -> Vec<String> {
    let status = ManagedCluster::view(cluster).status();
    let id = ManagedCluster::view(cluster).spec().cluster_id();
    let tunnel = match connected.map(|connected| connected.contains(id)) {
        _ if !ManagedCluster::view(cluster).uses_tunnel() => "<none>",
        Some(true) => "Connected",
        Some(false) => "Lost",
        None => "Unknown",
    };
    let ready = status
        .conditions()
        .iter()
        .find(|condition| condition["type"] == "Ready")
        .and_then(|condition| condition["status"].as_str())
        // The condition depends on heartbeats, which take minutes to time out.
        .filter(|ready| *ready != "True" || tunnel != "Lost")
        .unwrap_or("Unknown");
    let (ready_nodes, all) = status.node_statistics().ready_and_total();
    let heartbeat = status
        .last_observed_time()
        .and_then(|time| time.parse::<Timestamp>().ok())
        .map_or("never".to_owned(), |time| {
            format!("{} ago", human_duration(now.duration_since(time)))
        });

    vec![
        meta::name(cluster).to_owned(),
        meta::namespace(cluster).to_owned(),
        if is_cordoned(cluster) {
            format!("{ready},Cordoned")
        } else {
            ready.to_owned()
        },
        ManagedCluster::view(cluster)
            .spec()
            .sync_mode()
            .as_str()
            .to_owned(),
        status.k8s_version().unwrap_or_default().to_owned(),
        format!("{ready_nodes}/{all}"),
        tunnel.to_owned(),
        heartbeat,
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cluster_whose_tunnel_is_lost_is_not_shown_as_ready() {
        for (uses_tunnel, ready, connected, expected) in [
            (true, "True", Some("id"), ["True", "Connected"]),
            (true, "True", Some("other"), ["Unknown", "Lost"]),
            (true, "False", Some("other"), ["False", "Lost"]),
            (true, "True", None, ["True", "Unknown"]),
            (false, "True", Some("other"), ["True", "<none>"]),
        ] {
            let cluster = json!({"spec": {"clusterId": "id"},
                "status": {"useSocket": uses_tunnel, "conditions": [{"type": "Ready", "status": ready}]}});
            let connected = connected.map(|id| BTreeSet::from([id.to_owned()]));
            let row = row(&cluster, connected.as_ref(), Timestamp::UNIX_EPOCH);
            assert_eq!([&row[2], &row[6]], expected);
        }
    }
}
