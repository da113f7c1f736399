//! The drawing of a cluster's Gateways and the tunnels between them, as `raven diagnose` sees them. Pure.

use std::collections::BTreeMap;
use std::f64::consts::TAU;
use std::sync::Arc;

use edge_api::gateway::Gateway;
use edge_api::raven::TUNNEL;
use fleet_client::Objects;
use fleet_status::overview::pluralize;
use machinery::meta;
use raven_plan::diagnosis::{EndpointReports, elected_agent};
use raven_plan::report::{Path, PathKind, Report};
use serde_json::Value;

use super::{Location, ROWS};
use crate::source::Loaded;
use crate::view::{Block, Drawing, Health, Line, Status};

/// The number of Gateways that fit in the drawing. The tables list all of them.
const MAX_DRAWN: usize = 10;
/// With more lines, only those that are down have a caption.
const MAX_CAPTIONS: usize = 10;
const WIDTH: f64 = 720.0;

/// The worse direction of each pair of Gateways.
type Tunnels = BTreeMap<(String, String), Status>;

fn status(path: &Path) -> Status {
    let status = match (path.kind, &path.relay) {
        (PathKind::Down, _) => Health::Error.status("down"),
        (PathKind::Unknown, _) => Health::Neutral.status("unknown"),
        (_, Some(relay)) => Health::Warning.status(format!("relayed by {relay}")),
        (kind, None) => Health::Ok.status(kind.name()),
    };
    status.note(path.cause.clone().unwrap_or_default())
}

fn elected(gateway: &Gateway) -> Option<&str> {
    gateway.active(TUNNEL).next().map(|it| it.node_name.as_str())
}

fn tunnels(gateways: &[Gateway], leases: &[Arc<Value>], now: i64) -> Tunnels {
    let leases: BTreeMap<&str, &Value> = leases.iter().map(|it| (meta::name(it), &**it)).collect();
    let report = |it: &Gateway| {
        Some((
            it.name().to_owned(),
            Report::from_leases(elected_agent(it)?, |name| leases.get(name).copied()),
        ))
    };
    let endpoints = EndpointReports {
        reports: gateways.iter().filter_map(report).collect(),
        now,
    };
    let mut tunnels = Tunnels::new();
    for gateway in gateways {
        let Some(Some(report)) = endpoints.reports.get(gateway.name()) else {
            continue;
        };
        for path in endpoints.check(report.clone(), elected(gateway)).paths {
            let (status, mut ends) = (status(&path), [gateway.name().to_owned(), path.gateway]);
            ends.sort();
            let worst = tunnels.entry(ends.into()).or_insert_with(|| status.clone());
            if status.health < worst.health {
                *worst = status;
            }
        }
    }
    tunnels
}

fn state(gateway: &Gateway) -> Status {
    let mut conditions = gateway.status.iter().flat_map(|it| &it.conditions);
    let failed = conditions.find(|it| it.status == "False" && it.reason != "Disabled");
    match (failed, elected(gateway)) {
        (Some(failed), _) => Health::Error.status(&failed.reason).note(&failed.message),
        (None, Some(_)) => Health::Ok.status("Elected"),
        (None, None) => Health::Neutral.status("No tunnel"),
    }
}

/// Places the Gateways on an ellipse, starting at the top.
fn drawing(gateways: &[&Gateway], tunnels: &Tunnels) -> Drawing {
    let (radius, turn) = match gateways.len() {
        1 | 2 => (0.0, -0.25),
        3 | 4 => (100.0, 0.0),
        _ => (170.0, 0.0),
    };
    let position = |index: usize| {
        let angle = TAU * (index as f64 / gateways.len() as f64 + turn);
        (
            (WIDTH / 2.0 + 270.0 * angle.sin()) as i32,
            (30.0 + radius * (1.0 - angle.cos())) as i32,
        )
    };
    let positions: BTreeMap<&str, (i32, i32)> = gateways
        .iter()
        .enumerate()
        .map(|(index, it)| (it.name(), position(index)))
        .collect();
    let lines = tunnels.iter().filter_map(|((a, b), status)| {
        Some((
            *positions.get(&**a)?,
            *positions.get(&**b)?,
            status,
            format!("{a} – {b}: {}", status.text),
        ))
    });
    let lines: Vec<_> = lines.collect();
    let has_captions = lines.len() <= MAX_CAPTIONS;
    let lines = lines.into_iter().map(|(from, to, status, title)| Line {
        from,
        to,
        caption_at: (has_captions || status.health == Health::Error).then(|| {
            // Diagonals cross in the middle.
            let is_diagonal = gateways.len() > 3 && (from.0 + to.0 - WIDTH as i32).abs() < 4;
            let along = |a: i32, b: i32| a + (b - a) * if is_diagonal { 32 } else { 50 } / 100;
            (along(from.0, to.0), along(from.1, to.1))
        }),
        status: status.clone().note(title),
    });
    let boxes = gateways.iter().map(|it| {
        let state = state(it);
        let note = elected(it)
            .filter(|_| state.health == Health::Ok)
            .map_or(state.text, str::to_owned);
        (positions[it.name()], state.health.status(it.name()).note(note))
    });
    Drawing {
        label: "Gateways and their tunnels; the tables below have the same facts".to_owned(),
        width: 720,
        height: positions.values().map(|it| it.1).max().unwrap_or(0) + 30,
        boxes: boxes.collect(),
        lines: lines.collect(),
    }
}

pub(super) fn blocks(
    gateways: &[Arc<Value>],
    leases: &Loaded<Objects>,
    now: i64,
    location: &Location,
) -> Vec<Block> {
    let gateways: Vec<Gateway> = gateways
        .iter()
        .filter_map(|it| raven_plan::read_gateway(Value::clone(it)).ok())
        .collect();
    let tunnels = tunnels(
        &gateways,
        leases
            .as_ref()
            .and_then(|it| it.as_deref().ok())
            .unwrap_or_default(),
        now,
    );
    let mut down: BTreeMap<&str, usize> = BTreeMap::new();
    for (a, b) in tunnels
        .iter()
        .filter(|it| it.1.health == Health::Error)
        .map(|it| it.0)
    {
        [a, b]
            .into_iter()
            .for_each(|end| *down.entry(end).or_default() += 1);
    }
    let is_public = |it: &Gateway| it.active(TUNNEL).any(|it| !it.under_nat);
    let mut sorted: Vec<&Gateway> = gateways.iter().collect();
    sorted.sort_by_cached_key(|it| {
        (
            !is_public(it),
            state(it).health,
            std::cmp::Reverse(down.get(it.name())),
        )
    });
    let mut blocks = vec![Block::Drawing(drawing(
        &sorted[..sorted.len().min(MAX_DRAWN)],
        &tunnels,
    ))];
    blocks.extend((sorted.len() > MAX_DRAWN).then(|| {
        Block::text(format!(
            "The drawing has {MAX_DRAWN} Gateways: public ones, and then the most impaired."
        ))
    }));
    let (shown, pager) = location.paginate("gateways", &sorted, ROWS);
    let rows = shown.iter().map(|it| {
        let address = match it.active(TUNNEL).next() {
            Some(endpoint) if endpoint.under_nat => format!("behind NAT {}", endpoint.public_ip),
            Some(endpoint) => format!("public {}", endpoint.public_ip),
            None => String::new(),
        };
        [
            it.name().into(),
            state(it).into(),
            elected(it).unwrap_or_default().into(),
            address.into(),
            pluralize(it.nodes().len(), "node", "nodes").into(),
        ]
    });
    blocks.extend(
        [Block::table(
            ["Gateway", "Status", "Endpoint", "Address", "Region"],
            rows,
        )]
        .into_iter()
        .chain(pager),
    );
    let mut tunnels: Vec<_> = tunnels.into_iter().collect();
    tunnels.sort_by_key(|it| it.1.health);
    blocks.extend(super::blocks("the agents' reports", leases.clone(), |_| {
        if tunnels.is_empty() {
            return vec![Block::hint(
                "No agent reports a tunnel. To find out why:",
                "tombolo raven diagnose",
            )];
        }
        let (shown, pager) = location.paginate("tunnels", &tunnels, ROWS);
        let rows = shown
            .iter()
            .map(|((a, b), status)| [format!("{a} – {b}").into(), status.clone().into()]);
        [Block::table(["Tunnel", "Path"], rows)]
            .into_iter()
            .chain(pager)
            .collect()
    }));
    blocks
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn gateway(name: &str) -> Gateway {
        let status = json!({"activeEndpoints": [{"nodeName": name, "type": "tunnel"}]});
        raven_plan::read_gateway(json!({"metadata": {"name": name}, "status": status})).unwrap()
    }

    #[test]
    fn tunnel_shows_its_worse_direction_or_unknown_when_stale() {
        let lease = |node: &str, to: &str, kind: &str| {
            let report = json!({"node": node, "endpoint": node, "time": 0, "paths": [{"gateway": to, "node": to, "kind": kind}]});
            Arc::new(
                json!({"metadata": {"name": raven_plan::lease::report_name(node), "annotations": {raven_plan::report::ANNOTATION: report.to_string()}}}),
            )
        };
        for (reverse_path, now, expected) in [
            ("Direct", 0, "direct"),
            ("Down", 0, "down"),
            ("Direct", 600, "unknown"),
        ] {
            let found = tunnels(
                &[gateway("a"), gateway("b")],
                &[lease("a", "b", "Direct"), lease("b", "a", reverse_path)],
                now,
            );
            assert_eq!(found.values().map(|it| &*it.text).collect::<Vec<_>>(), [expected]);
        }
    }

    #[test]
    fn boxes_stay_inside_the_drawing_and_apart() {
        for number in 1..=MAX_DRAWN {
            let gateways: Vec<Gateway> = (0..number).map(|it| gateway(&it.to_string())).collect();
            let Drawing { height, boxes, .. } =
                drawing(&gateways.iter().collect::<Vec<_>>(), &Tunnels::new());
            for (index, ((x, y), _)) in boxes.iter().enumerate() {
                assert!(
                    (66..=654).contains(x) && (24..=height - 24).contains(y),
                    "{number}: {x} {y}"
                );
                assert!(
                    boxes[..index]
                        .iter()
                        .all(|(at, _)| (at.0 - x).abs() > 132 || (at.1 - y).abs() > 48),
                    "{number}"
                );
            }
        }
    }
}
