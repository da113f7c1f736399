//! `clusters`: the fleet at a glance.

use std::collections::BTreeSet;
use std::io::Write;

use api::clusters::{MANAGED_CLUSTERS, is_cordoned};
use api::proxies::SOCKETS;
use jiff::Timestamp;
use kubeio::ListOptions;
use machinery::meta;
use machinery::selector::LabelSelector;
use machinery::table::human_duration;
use serde_json::Value;

use crate::error::Failures;
use crate::output::{print_objects, print_table};
use crate::resolve::Named;
use crate::{Confirm, Error, Existing, Format, Hub, Lister, Words, words};

/// Which clusters are printed, and how.
#[derive(Debug, Clone, Default)]
pub struct ClusterListing {
    /// A label selector; empty for all.
    pub selector: String,
    /// Whether a table has a last column with the labels.
    pub show_labels: bool,
    /// The output format.
    pub format: Format,
}

pub(crate) async fn list(hub: &Hub, selector: &str) -> Result<Vec<Value>, Error> {
    LabelSelector::parse(selector)
        .map_err(|error| Error::Usage(format!("--selector {selector:?}: {error}")))?;
    let options = ListOptions::labels(selector);
    let listed = hub.client.list_all(&MANAGED_CLUSTERS, None, &options).await;
    let mut clusters = listed.map_err(Error::hub("cannot list the clusters"))?.items;
    // The server's order is that of the generated namespaces.
    clusters.sort_by(|a, b| meta::name(a).cmp(meta::name(b)));
    Ok(clusters)
}

/// Prints the member clusters; `now` is what their last heartbeat is compared with.
///
/// # Errors
/// [`Error`] if the selector is invalid or the hub does not respond.
pub async fn clusters(
    hub: &Hub,
    listing: &ClusterListing,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let (clusters, format) = (list(hub, &listing.selector).await?, &listing.format);
    match format {
        Format::Json | Format::Yaml | Format::Name | Format::JsonPath(_) | Format::Columns(_) => {
            return print_objects(out, format, clusters, false);
        }
        Format::Table | Format::Wide => {}
    }
    if clusters.is_empty() {
        return Ok(match &*listing.selector {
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
    if clusters.iter().any(uses_tunnel) {
        let warn =
            |error: &kubeio::Error| hub.warn(&format!("cannot list the tunnels: {}", runtime::Chain(error)));
        connected = tunnels(&hub.client).await.inspect_err(warn).ok();
    }
    let mut rows: Vec<Vec<String>> = clusters
        .iter()
        .map(|it| row(it, connected.as_ref(), now))
        .collect();
    if listing.show_labels {
        header.push("LABELS".to_owned());
        for (row, cluster) in rows.iter_mut().zip(&clusters) {
            let labels = meta::labels(cluster).into_iter().flatten();
            let labels = labels.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()));
            row.push(labels.collect::<Vec<_>>().join(","));
        }
    }
    print_table(out, &header, &rows)
}

/// Sets and removes labels of the named clusters, or of those that match a selector.
///
/// # Errors
/// [`Error`] before anything is changed if a name is unknown or the user declines; else those of the clusters that refuse the change.
pub async fn label_clusters(
    hub: &Hub,
    names: &[String],
    selector: Option<&str>,
    changes: &Words,
    existing: Existing,
    confirm: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    if names.is_empty() == selector.is_none() {
        return Err(Error::Usage(
            "name the clusters or use --selector, but not both".into(),
        ));
    }
    let all = list(hub, selector.unwrap_or_default()).await?;
    let chosen: Vec<&Value> = match selector {
        Some(selector) if all.is_empty() => {
            return Err(Error::Missing(format!("no clusters match {selector}")));
        }
        Some(_) => all.iter().collect(),
        None => names
            .iter()
            .map(|name| named(&all, name))
            .collect::<Result<_, _>>()?,
    };
    changes.confirm_labels(hub, &chosen, existing, confirm).await?;
    let mut failures = Failures::default();
    for cluster in chosen {
        let object = Named {
            resource: MANAGED_CLUSTERS,
            namespace: Some(meta::namespace(cluster).to_owned()),
            name: meta::name(cluster).to_owned(),
        };
        let outcome = words::change_one(hub, &object, changes, existing, ("labels", "labeled")).await;
        failures.take(outcome.and_then(|(verdict, _)| Ok(writeln!(out, "{} {verdict}", object.title())?)))?;
    }
    failures.end()
}

pub(crate) fn uses_tunnel(cluster: &Value) -> bool {
    cluster["status"]["useSocket"] == true
}

/// The ids of the clusters that have a tunnel to any replica of the hub now.
///
/// # Errors
/// If the hub does not list them.
pub async fn tunnels(hub: &dyn Lister) -> Result<BTreeSet<String>, kubeio::Error> {
    let sockets = hub.objects(&SOCKETS, None, "").await?;
    Ok(sockets.iter().map(|it| meta::name(it).to_owned()).collect())
}

fn row(cluster: &Value, connected: Option<&BTreeSet<String>>, now: Timestamp) -> Vec<String> {
    let status = &cluster["status"];
    let id = cluster["spec"]["clusterId"].as_str().unwrap_or_default();
    let tunnel = match connected.map(|connected| connected.contains(id)) {
        _ if !uses_tunnel(cluster) => "<none>",
        Some(true) => "Connected",
        Some(false) => "Lost",
        None => "Unknown",
    };
    let ready = status["conditions"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|condition| condition["type"] == "Ready")
        .and_then(|condition| condition["status"].as_str())
        // The condition follows heartbeats, which take minutes to be missed.
        .filter(|ready| *ready != "True" || tunnel != "Lost")
        .unwrap_or("Unknown");
    let nodes = &status["nodeStatistics"];
    let count = |field: &str| nodes[field].as_i64().unwrap_or(0);
    let all = count("readyNodes") + count("notReadyNodes") + count("unknownNodes") + count("lostNodes");
    let heartbeat = status["lastObservedTime"]
        .as_str()
        .and_then(|time| time.parse::<Timestamp>().ok())
        .map_or("never".to_owned(), |time| {
            format!("{} ago", human_duration(now.duration_since(time)))
        });
    let text = |value: &Value| value.as_str().unwrap_or("").to_owned();
    vec![
        meta::name(cluster).to_owned(),
        meta::namespace(cluster).to_owned(),
        if is_cordoned(cluster) {
            format!("{ready},Cordoned")
        } else {
            ready.to_owned()
        },
        text(&cluster["spec"]["syncMode"]),
        text(&status["k8sVersion"]),
        format!("{}/{all}", count("readyNodes")),
        tunnel.to_owned(),
        heartbeat,
    ]
}

/// The one cluster of a name, `NAMESPACE/NAME` or cluster id.
pub(crate) async fn find(hub: &Hub, wanted: &str) -> Result<Value, Error> {
    named(&list(hub, "").await?, wanted).cloned()
}

pub(crate) fn named<'a>(clusters: &'a [Value], wanted: &str) -> Result<&'a Value, Error> {
    let fits = |cluster: &&Value| {
        let qualified = format!("{}/{}", meta::namespace(cluster), meta::name(cluster));
        meta::name(cluster) == wanted || qualified == wanted || cluster["spec"]["clusterId"] == wanted
    };
    let mut found = clusters.iter().filter(fits);
    let first = found
        .next()
        .ok_or_else(|| Error::UnknownCluster(wanted.to_owned()))?;
    match found.next() {
        None => Ok(first),
        Some(second) => Err(Error::Usage(format!(
            "several clusters are named {wanted:?}: use {}/{wanted} or {}/{wanted}",
            meta::namespace(first),
            meta::namespace(second)
        ))),
    }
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
