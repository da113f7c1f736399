//! The cluster page: unhealthy pods, warning events, connection, capacity, labels, applications and edge resources.
//! Also the hub's own edge resources.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::apps::{BASES, DESCRIPTIONS, SUBSCRIPTIONS, Subscription};
use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster};
use fleet_api::feed::Feed;
use fleet_api::labels::SUBSCRIPTION_UID;
use fleet_api::pause::Pause;
use fleet_api::reasons::{READY, SCHEDULED_CONDITION};
use fleet_client::Lister as _;
use fleet_status::overview::{condition, has_lost_tunnel, qualified_name, search_lag, text};
use k8s_client::query_string;
use machinery::quantity::Quantity;
use machinery::{ApiError, meta};
use search_api::PEDIA_CLUSTERS;
use serde_json::Value;

use super::amount;
use super::fleet::{self, Cluster};
use super::serving::{self, Serving};
use super::{Location, ROWS, count, edge, events, href, labels, matrix, not_found, time};
use crate::source::{Source, api_error};
use crate::view::{Block, Cell, Health, Page, Section, link};

const MAX_PODS: usize = 10;

pub(super) async fn load(
    source: &Source,
    namespace: Option<&str>,
    name: &str,
    location: &Location,
) -> Result<Page, ApiError> {
    let (members, pedia_clusters) = (
        source.objects(&MANAGED_CLUSTERS, None, "").await,
        source.visible(&PEDIA_CLUSTERS).await,
    );
    let all = fleet::all(members.as_deref().unwrap_or_default(), &pedia_clusters);
    let Some(cluster) = fleet::find(&all, namespace, name) else {
        let missing = not_found(format!(
            "cluster {name:?} not found: `tombolo clusters` lists them"
        ));
        return Err(members
            .as_ref()
            .err()
            .filter(|it| !it.is_not_found())
            .map_or(missing, |error| api_error(error)));
    };
    let tunnels = fleet_client::clusters::tunnels(source).await.ok();
    let mut facts = connection(cluster, tunnels.as_ref());
    // A user who may not list PediaClusters cannot tell whether it is searched.
    if !source
        .objects(&PEDIA_CLUSTERS, None, "")
        .await
        .is_err_and(|it| it.is_forbidden())
    {
        facts.extend(search(cluster));
    }
    let mut sections = symptoms(source, cluster, tunnels.as_ref()).await;
    sections.push(Section::new("Connection", [Block::Facts(facts)]).half());
    let (mut status, mut edge, mut actions) =
        (cluster.status(tunnels.as_ref()).note(""), Vec::new(), Vec::new());
    if let Some(member) = cluster.member() {
        actions = crate::actions::cluster_buttons(source, member).await;
        let (namespace, kinds) = (
            Some(meta::namespace(member)),
            [SUBSCRIPTIONS, BASES, DESCRIPTIONS],
        );
        let listed = tokio::try_join!(
            source.objects(&kinds[0], None, ""),
            source.objects(&kinds[1], namespace, ""),
            source.objects(&kinds[2], namespace, ""),
        );
        let applications = match listed {
            Ok((subscriptions, bases, descriptions)) => {
                let is_silent = has_lost_tunnel(member, tunnels.as_ref());
                let (failing, blocks) =
                    applications(member, is_silent, &subscriptions, &bases, &descriptions, location);
                if failing > 0 && status.health > Health::Error {
                    status =
                        Health::Error.status(format!("{} failing", count(&failing.into(), "application")));
                }
                blocks
            }
            Err(error) => vec![Block::failure("its applications", &api_error(&error))],
        };
        sections.extend([
            Section::new("Capacity", [capacity(cluster)]).half(),
            Section::new("Applications", applications),
        ]);
        edge = match source.member(member).await {
            _ if has_lost_tunnel(member, tunnels.as_ref()) => vec![Section::new(
                "Node pools",
                [Block::text(
                    "Node pools, gateways and devices cannot be read while the tunnel is down.",
                )],
            )],
            Some(Ok(server)) => edge::sections(source, &server, Some(cluster.search_name()), location).await,
            loaded => vec![Section::new(
                "Node pools",
                super::blocks("this cluster through the hub", loaded, |_| Vec::new()),
            )],
        };
    }
    let chips = labels(cluster.object)
        .map(|it| link(&it, format!("/clusters{}", query_string(&[("q", &it)]))).into());
    let chips: Vec<Cell> = chips.collect();
    sections.push(Section::new(
        "Labels",
        (!chips.is_empty()).then_some(Block::Chips(chips)),
    ));
    sections.extend(edge);
    Ok(Page {
        context: vec![link("Clusters", "/clusters".to_owned()).into()],
        title: cluster.name().to_owned(),
        status: Some(status),
        actions,
        sections,
    })
}

/// Returns the sections of the unhealthy pods and the warning events, which are empty if there are none.
async fn symptoms(source: &Source, cluster: Cluster<'_>, tunnels: Option<&BTreeSet<String>>) -> Vec<Section> {
    let name = cluster.search_name();
    let warnings = async {
        match cluster.member() {
            Some(member) if has_lost_tunnel(member, tunnels) => {
                vec![Block::text("Events cannot be read while the tunnel is down.")]
            }
            Some(member) => events::warnings(source, &Some(source.member(member).await), name).await,
            None => events::warnings(source, &None, name).await,
        }
    };
    let (pods, warnings) = tokio::join!(unhealthy_pods(source, name), warnings);
    vec![
        Section::new("Unhealthy pods", pods),
        Section::new("Warning events", warnings),
    ]
}

async fn unhealthy_pods(source: &Source, cluster: &str) -> Vec<Block> {
    let query = format!("kind:pod is:unhealthy cluster:{cluster}");
    let results = match source.search(&query, "").await {
        Ok(results) => results,
        Err(error) => return vec![Block::text(format!("Not checked: {}", error.message))],
    };
    let results = results.borrow();
    let mut pods = results.objects.clone();
    pods.sort_by_key(|it| it.status.as_ref().map(|it| it.health));
    let (shown, rest) = pods.split_at(pods.len().min(MAX_PODS));
    let mut blocks = Vec::from_iter(
        results
            .warnings
            .iter()
            .map(|it| Block::Notice(Health::Warning.status(it))),
    );
    blocks.extend(
        (!shown.is_empty()).then(|| super::search::table(shown).without_columns(&["Cluster", "Kind"])),
    );
    blocks.extend((!rest.is_empty()).then(|| {
        Block::Pager(
            String::new(),
            vec![link("All unhealthy pods", href::search(&query))],
        )
    }));
    blocks
}

/// The hub cluster may have node pools of its own, with or without a fleet.
pub(super) async fn hub(source: &Source, location: &Location) -> Page {
    let server = source.hub_server();
    Page {
        context: vec![server.client.server().into()],
        title: "Hub".to_owned(),
        sections: edge::sections(source, &server, None, location).await,
        ..Page::default()
    }
}

fn search(cluster: Cluster<'_>) -> Vec<(&'static str, Cell)> {
    let Some(pedia_cluster) = cluster.pedia_cluster else {
        return vec![("Search", Health::Neutral.status("Not searched").into())];
    };
    let objects = (
        "Objects",
        link(
            "Search this cluster",
            href::search(&format!("cluster:{}", cluster.search_name())),
        )
        .into(),
    );
    match search_lag(pedia_cluster) {
        None => vec![("Search", Health::Ok.status("In sync").into()), objects],
        Some((reason, since)) => vec![
            ("Search", Health::Warning.status("Stale").note(reason).into()),
            (
                "Stale since",
                Cell::Time(since.map(|it| it.to_string()).unwrap_or_default()),
            ),
            objects,
        ],
    }
}

fn connection(cluster: Cluster<'_>, tunnels: Option<&BTreeSet<String>>) -> Vec<(&'static str, Cell)> {
    match cluster.member() {
        None => {
            let status = search_api::PediaCluster::view(cluster.object).status();
            vec![
                ("API server", status.apiserver().into()),
                ("Kubernetes", status.version().into()),
            ]
        }
        Some(member) => {
            let view = ManagedCluster::view(member);
            let status = view.status();
            let tunnel = match tunnels {
                _ if !view.uses_tunnel() => Health::Neutral.status("Not used"),
                None => Health::Neutral
                    .status("Unknown")
                    .note("the hub's sockets cannot be listed"),
                Some(_) if has_lost_tunnel(member, tunnels) => Health::Error
                    .status("Lost")
                    .note("the agent is down or cannot reach the hub"),
                Some(_) => Health::Ok.status("Connected"),
            };
            let ready = condition(member, READY);
            let not_ready = (ready["status"] != "True").then(|| {
                (
                    "Ready",
                    Health::Error.status("No").note(text(&ready["message"])).into(),
                )
            });
            let facts = [
                ("Tunnel", tunnel.into()),
                ("Heartbeat", time(status.last_observed_time())),
                ("Kubernetes", status.k8s_version().unwrap_or_default().into()),
                (
                    "Agent",
                    format!(
                        "{} ({} mode)",
                        view.status().agent_version().unwrap_or_default(),
                        view.spec().sync_mode().as_str()
                    )
                    .into(),
                ),
            ];
            let pause = Pause::of_cluster(member).map(|it| {
                (
                    "Delivery",
                    Health::Warning.status("Paused").note(it.to_string()).into(),
                )
            });
            not_ready.into_iter().chain(pause).chain(facts).collect()
        }
    }
}

fn capacity(cluster: Cluster<'_>) -> Block {
    let status = ManagedCluster::view(cluster.object).status();
    let milli = |value: &Value| Some(Quantity::parse(value.as_str()?).ok()?.milli());
    let resource = |name: &str, usage: &Value, per_unit: f64, unit: &str| {
        let amount = |milli: i128| {
            format!("{:.1}", milli as f64 / 1e3 / per_unit)
                .trim_end_matches(".0")
                .to_owned()
        };
        match (milli(usage), milli(status.allocatable().at(name))) {
            (Some(used), Some(total)) => Cell::Meter(
                used,
                total,
                format!("{} of {} {unit} used", amount(used), amount(total)),
            ),
            (None, Some(total)) => format!("{} {unit} allocatable", amount(total)).into(),
            (_, None) => "".into(),
        }
    };
    let ((ready, nodes), pods) = (cluster.nodes(), status.pod_statistics());
    let (running, total) = (amount(pods.running_pods()), amount(pods.total_pods()));
    Block::Facts(vec![
        (
            "Nodes",
            Cell::Meter(ready, nodes, format!("{ready} of {nodes} ready")),
        ),
        (
            "Pods",
            if !pods.is_present() {
                "".into()
            } else {
                Cell::Meter(running, total, format!("{running} of {total} running"))
            },
        ),
        (
            "CPU",
            resource("cpu", status.resource_usage().cpu_usage(), 1.0, "cores"),
        ),
        (
            "Memory",
            resource(
                "memory",
                status.resource_usage().memory_usage(),
                f64::from(1 << 30),
                "GiB",
            ),
        ),
    ])
}

/// Also returns how many are not available.
fn applications(
    member: &Arc<Value>,
    is_silent: bool,
    subscriptions: &[Arc<Value>],
    bases: &[Arc<Value>],
    descriptions: &[Arc<Value>],
    location: &Location,
) -> (usize, Vec<Block>) {
    let key = qualified_name(member);
    let bound = subscriptions.iter().filter(|it| {
        Subscription::view(it)
            .status()
            .binding_clusters()
            .iter()
            .any(|it| it == key)
    });
    let state = |subscription: &Arc<Value>| {
        let matching = descriptions
            .iter()
            .filter(|it| meta::label(it, SUBSCRIPTION_UID) == Some(meta::uid(subscription)));
        let feeds = Feed::all_from_spec(subscription);
        let states = matrix::states(
            subscription,
            &feeds,
            member,
            &matching.cloned().collect::<Vec<_>>(),
        );
        let is_failing = states
            .iter()
            .any(|it| it.cause.is_some() && !matrix::is_paused(it));
        let is_current = !is_silent && fleet_api::clusters::is_ready(member);
        let is_degraded = is_current && Serving::of(&states) == Serving::Degraded;
        let causes: Vec<String> = feeds
            .iter()
            .zip(states)
            .filter_map(|(feed, it)| Some(format!("{feed}: {}", it.cause?)))
            .collect();
        let scheduled = condition(subscription, SCHEDULED_CONDITION);
        let status = if let Some(cause) = distribution::status::blocked(subscription, bases) {
            Health::Error.status("Not updated").note(cause.to_string())
        } else if !is_failing && let Some(pause) = Pause::all(subscription, member).pop() {
            Health::Warning.status("Paused").note(pause.to_string())
        } else if let Some(cause) = causes.first() {
            Health::Error
                .status(if is_degraded {
                    serving::DEGRADED
                } else {
                    "Not available"
                })
                .note(cause)
        } else if scheduled["status"] == "False" {
            Health::Error
                .status("Not scheduled")
                .note(text(&scheduled["message"]))
        } else if is_silent {
            Health::Warning
                .status("Unknown")
                .note("available when last reported")
        } else {
            Health::Ok.status("Available")
        };
        (status, feeds.len() - causes.len(), feeds.len())
    };
    let mut all: Vec<_> = bound.map(|it| (it, state(it))).collect();
    if all.is_empty() {
        let command = format!(
            "tombolo apply -f app.yaml --subscription NAME --to {}={}",
            fleet_api::labels::CLUSTER_NAME,
            meta::name(member)
        );
        return (
            0,
            vec![Block::hint(
                "Nothing is delivered to this cluster. To deliver an application:",
                command,
            )],
        );
    }
    all.sort_by_key(|(_, (status, ..))| status.health);
    let (shown, pager) = location.paginate("applications", &all, ROWS);
    let rows = shown.iter().map(|(subscription, (status, ready, total))| {
        let name = link(qualified_name(subscription), href::application(subscription));
        [
            name.into(),
            status.clone().into(),
            Cell::Meter(
                *ready as i128,
                *total as i128,
                format!("{ready} of {total} ready"),
            ),
        ]
    });
    let blocks = [Block::table(["Subscription", "Status here", "Objects"], rows)]
        .into_iter()
        .chain(pager);
    (
        all.iter().filter(|it| it.1.0.health == Health::Error).count(),
        blocks.collect(),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_application_that_the_hub_does_not_update_is_not_shown_as_available() {
        let member = Arc::new(json!({"metadata": {"namespace": "n", "name": "c"}}));
        let feed = json!({"apiVersion": "v1", "kind": "Service", "name": "a", "observedStatus": {}});
        let own = |uid: &str, annotations: Value| {
            let status = json!({"phase": "Success", "conditions": [], "manifestStatuses": [feed]});
            let metadata = json!({"labels": {SUBSCRIPTION_UID: uid}, "annotations": annotations});
            [Arc::new(json!({"metadata": metadata, "status": status}))]
        };
        let blocked = || json!({fleet_api::annotations::BLOCKED: "the namespace is frozen"});
        for (scheduled, bases, failing) in [
            ("True", own("u", json!({})), 0),
            ("True", own("other", blocked()), 0),
            ("True", own("u", blocked()), 1),
            ("False", own("u", json!({})), 1),
        ] {
            let subscription = Arc::new(json!({
                "metadata": {"uid": "u"}, "spec": {"feeds": [feed]},
                "status": {"bindingClusters": ["n/c"], "conditions": [{"type": "Scheduled", "status": scheduled}]},
            }));
            let (descriptions, location) = (own("u", json!({})), Location::from_uri(&http::Uri::default()));
            let (count, blocks) =
                applications(&member, false, &[subscription], &bases, &descriptions, &location);
            assert_eq!(count, failing, "{blocks:?}");
        }
    }
}
