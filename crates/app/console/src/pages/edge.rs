//! The node pools, per-pool workloads and devices of a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use edge_api::app_set::YurtAppSet;
use edge_api::builtin::{LEASES, NODES};
use edge_api::device::{DEVICES, Device};
use edge_api::keys::NODE_POOL_LABEL;
use edge_api::node_pool::NodePool;
use edge_api::raven::GATEWAYS;
use edge_api::{NODE_POOLS, YURT_APP_SETS};
use fleet_client::Objects;
use fleet_status::overview::{condition, examples, qualified_name, text};
use k8s_client::CacheOptions;
use machinery::{ApiError, ApiResource, meta};
use serde_json::Value;

use super::amount;
use super::{Location, ROWS, href, network};
use crate::source::{Loaded, Server, Source, api_error};
use crate::view::{Block, Cell, Health, Section, link};

const MAX_PROPERTIES: usize = 6;

/// Lists a resource, treating a missing CRD as an empty list.
async fn list(source: &Source, server: &Server, resource: &ApiResource) -> Loaded<Objects> {
    let error = match source.list(server, resource, CacheOptions::default()).await? {
        Ok(objects) => return Some(Ok(objects)),
        Err(error) => error,
    };
    // RBAC rejects a request before the server checks whether the resource exists.
    let path = format!("/apis/{}", resource.api_version());
    let is_absent = error.code == 404
        || error.code == 403 && {
            let key = path.clone();
            let discover = |client: k8s_client::Client| async move {
                client.get_path(&path).await.map_err(|error| api_error(&error))
            };
            source
                .poll(server, &key, Duration::from_secs(30), discover)
                .await?
                .is_err_and(|it| it.code == 404)
        };
    Some(if is_absent { Ok(Vec::new()) } else { Err(error) })
}

/// `cluster` is the member's name in search; `None` for the hub.
pub(super) async fn sections(
    source: &Source,
    server: &Server,
    cluster: Option<&str>,
    location: &Location,
) -> Vec<Section> {
    let [pools, sets, gateways, devices] = [NODE_POOLS, YURT_APP_SETS, GATEWAYS, DEVICES];
    let (pools, sets, gateways, devices) = tokio::join!(
        list(source, server, &pools),
        list(source, server, &sets),
        list(source, server, &gateways),
        list(source, server, &devices),
    );
    let is_empty = |it: &Loaded<Objects>| matches!(it, Some(Ok(objects)) if objects.is_empty());
    if [&pools, &sets, &gateways, &devices].into_iter().all(is_empty) {
        let hint =
            "No node pools, gateways or devices. With the component edge installed, start with a NodePool:";
        return vec![Section::new(
            "Node pools",
            [Block::hint(hint, "kubectl explain nodepools.spec")],
        )];
    }
    if let Some(Err(error)) = &pools {
        if error.code == 403 && source.hub.has_limited_role().await {
            let note = Block::text("Your role does not include node pools, gateways and devices.");
            return vec![Section::new("Node pools", [note])];
        }
        return vec![Section::new("Node pools", failure_blocks(error, cluster))];
    }
    let nodes = source
        .list(server, &NODES, CacheOptions::labels(NODE_POOL_LABEL))
        .await;
    let reports = match &gateways {
        Some(Ok(all)) if !all.is_empty() => {
            source
                .list(
                    server,
                    &LEASES,
                    CacheOptions::namespace(raven_plan::report::NAMESPACE),
                )
                .await
        }
        _ => Some(Ok(Vec::new())),
    };
    let nodes = nodes.and_then(Result::ok).unwrap_or_default();
    let section = |title,
                   loaded: Loaded<Objects>,
                   (empty, command): (&str, &str),
                   show: &dyn Fn(&[Arc<Value>]) -> Vec<Block>| {
        match loaded {
            Some(Ok(all)) if all.is_empty() => Section::new(title, [Block::hint(empty, command)]).half(),
            loaded => Section::new(title, super::blocks("them", loaded, |all| show(&all))),
        }
    };
    let now = source.env.now().as_second();
    vec![
        section(
            "Node pools",
            pools,
            (
                "There are none. To see the fields of a NodePool:",
                "kubectl explain nodepools.spec",
            ),
            &|all| pool_table(all, &nodes, cluster, location),
        ),
        section(
            "Workloads per pool",
            sets,
            (
                "There is no YurtAppSet. To see its fields:",
                "kubectl explain yurtappsets.spec",
            ),
            &|all| app_set_table(all, cluster, location),
        ),
        section(
            "Gateways",
            gateways,
            (
                "No Gateway connects the regions. Create one for each, and check with",
                "tombolo raven diagnose",
            ),
            &|all| network::blocks(all, &reports, now, location),
        ),
        section(
            "Devices",
            devices,
            (
                "There are none. To import those of a pool's EdgeX:",
                "tombolo iot --nodepool NAME",
            ),
            &|all| device_table(all, cluster, location),
        ),
    ]
}

fn failure_blocks(error: &ApiError, cluster: Option<&str>) -> Vec<Block> {
    let is_outdated =
        error.code == 403 && cluster.is_some() && error.message.contains(fleet_api::names::APP_DEPLOYER);
    let hint = "To let the hub read them, apply the member's RBAC objects again, with the --allow flags that it joined with:";
    let hint = is_outdated.then(|| {
        Block::hint(
            hint,
            "tombolo join --print-rights | kubectl --context NAME apply -f -",
        )
    });
    [Block::failure("node pools, gateways and devices", error)]
        .into_iter()
        .chain(hint)
        .collect()
}

/// The name of an object, as a link if it is in a member.
fn name_cell(object: &Value, cluster: Option<&str>) -> Cell {
    match cluster {
        Some(cluster) => link(qualified_name(object), href::Object::new(cluster, object).href()).into(),
        None => qualified_name(object).into(),
    }
}

/// The edge nodes of a pool whose proxy reports that they may not survive a reboot offline.
fn nodes_at_risk(nodes: &[Arc<Value>], pool: &str) -> Vec<String> {
    let nodes =
        fleet_api::clusters::nodes_at_risk(nodes).filter(|it| meta::label(it, NODE_POOL_LABEL) == Some(pool));
    nodes.map(|it| meta::name(it).to_owned()).collect()
}

fn pool_table(
    pools: &[Arc<Value>],
    nodes: &[Arc<Value>],
    cluster: Option<&str>,
    location: &Location,
) -> Vec<Block> {
    let mut offline: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in nodes
        .iter()
        .filter(|it| condition(it, "Ready")["status"] != "True")
    {
        let pool = meta::label(node, NODE_POOL_LABEL).unwrap_or_default();
        offline.entry(pool).or_default().push(meta::name(node).to_owned());
    }
    let mut pools = pools.to_vec();
    pools.sort_by_key(|it| amount(NodePool::view(it).status().members().unready_node_num()) == 0);
    let (shown, pager) = location.paginate("pools", &pools, ROWS);
    let rows = shown.iter().map(|pool| {
        let status = NodePool::view(pool).status();
        let (ready, unready) = (
            amount(status.members().ready_node_num()),
            amount(status.members().unready_node_num()),
        );
        let leaders: Vec<&str> = status
            .leader_endpoints()
            .iter()
            .map(|it| it.node_name())
            .collect();
        let state = condition(pool, "LeaderReady");
        let leader = if NodePool::view(pool).spec().enable_leader_election() != Some(true) {
            Health::Neutral.status("Not enabled")
        } else if leaders.is_empty() {
            Health::Warning.status("None").note(text(&state["message"]))
        } else if state["status"] == "False" {
            Health::Warning.status(leaders.join(", ")).note("not ready")
        } else {
            Health::Ok.status(leaders.join(", "))
        };
        let names = offline
            .get(meta::name(pool))
            .map(|it| examples(it))
            .unwrap_or_default();
        let health = if ready == 0 {
            Health::Error
        } else {
            Health::Warning
        };
        [
            name_cell(pool, cluster),
            NodePool::view(pool)
                .spec()
                .v1beta1()
                .common()
                .r#type()
                .unwrap_or_default()
                .into(),
            Cell::Meter(
                ready,
                ready + unready,
                format!("{ready} of {} ready", ready + unready),
            ),
            leader.into(),
            if unready == 0 {
                "".into()
            } else {
                health.status(format!("{unready} offline")).note(names).into()
            },
            match nodes_at_risk(nodes, meta::name(pool)) {
                names if names.is_empty() => "".into(),
                names => Health::Warning
                    .status(format!("{} at risk", names.len()))
                    .note(examples(&names))
                    .into(),
            },
        ]
    });
    [Block::table(
        [
            "Pool",
            "Type",
            "Nodes",
            "Leader",
            "Offline nodes",
            "Offline check",
        ],
        rows,
    )]
    .into_iter()
    .chain(pager)
    .collect()
}

fn app_set_table(sets: &[Arc<Value>], cluster: Option<&str>, location: &Location) -> Vec<Block> {
    let (shown, pager) = location.paginate("workloads", sets, ROWS);
    let rows = shown.iter().map(|set| {
        let status = YurtAppSet::view(set).status();
        let (ready, total) = (status.ready_workloads().into(), status.total_workloads().into());
        let state = condition(set, "AppReady");
        let status = if state["status"] == "True" {
            Health::Ok.status("Ready")
        } else {
            Health::Warning.status("Not ready").note(text(&state["message"]))
        };
        [
            name_cell(set, cluster),
            status.into(),
            Cell::Meter(ready, total, format!("{ready} of {total} ready")),
        ]
    });
    [Block::table(["YurtAppSet", "Status", "Pools"], rows)]
        .into_iter()
        .chain(pager)
        .collect()
}

fn failed_condition(device: &Value) -> Option<&Value> {
    let conditions = ["DeviceSynced", "DevicePropertiesSynced"].map(|kind| condition(device, kind));
    conditions
        .into_iter()
        .find(|it| !it.is_null() && it["status"] != "True")
}

fn device_table(devices: &[Arc<Value>], cluster: Option<&str>, location: &Location) -> Vec<Block> {
    let mut devices: Vec<&Value> = devices.iter().map(|it| &**it).collect();
    devices.sort_by_cached_key(|it| failed_condition(it).is_none());
    let (shown, pager) = location.paginate("devices", &devices, ROWS);
    let rows = shown.iter().map(|device| {
        let (spec, status) = (Device::view(device).spec(), Device::view(device).status());
        let state = match failed_condition(device) {
            Some(failed) => Health::Warning
                .status(text(&failed["reason"]))
                .note(text(&failed["message"])),
            None if status.common().common().synced() != Some(true) => Health::Neutral
                .status("Not synced")
                .note("no dock runs for its pool"),
            None if status.operating_state() == Some("DOWN") => Health::Error.status("Down"),
            None => Health::Ok.status("Synced"),
        };
        let properties = status.device_properties().iter().take(MAX_PROPERTIES);
        let values = properties.map(|(name, it)| {
            let actual: String = it.actual_value().chars().take(40).collect();
            match spec.device_properties().at(name).desired_value() {
                "" => format!("{name} = {actual}"),
                desired => format!("{name} = {actual} (desired {desired})"),
            }
        });
        [
            name_cell(device, cluster),
            spec.common().node_pool().unwrap_or_default().into(),
            state.into(),
            Cell::Code(values.collect()),
        ]
    });
    [Block::table(["Device", "Pool", "Status", "Values"], rows)]
        .into_iter()
        .chain(pager)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_is_at_risk_if_its_check_has_failed_or_is_incomplete() {
        let nodes = [("a", "True"), ("a", "False"), ("a", "Unknown"), ("a", ""), ("b", "False")].map(|(pool, status)| {
            let metadata = json!({"name": status, "labels": {NODE_POOL_LABEL: pool}});
            Arc::new(json!({"metadata": metadata, "status": {"conditions": [{"type": "OfflineReady", "status": status}]}}))
        });
        assert_eq!(nodes_at_risk(&nodes, "a"), ["False", "Unknown"]);
    }
}
