//! The summary of a pod and its containers. Pure.

use fleet_status::overview::text;
use machinery::json::items;
use serde_json::Value;

use super::href::Object;
use super::time;
use crate::view::{Block, Cell, Health, Section, Status, link};

fn exit(terminated: &Value) -> String {
    format!(
        "{}, exit code {}",
        terminated["reason"].as_str().unwrap_or("Terminated"),
        terminated["exitCode"]
    )
}

fn state(status: &Value) -> Status {
    let [waiting, running, terminated] = ["waiting", "running", "terminated"].map(|it| &status["state"][it]);
    if running.is_object() {
        let is_ready = status["ready"] == true;
        return Health::Warning.ok_or(is_ready).status(if is_ready {
            "Running"
        } else {
            "Running (not ready)"
        });
    }
    if terminated.is_object() {
        return Health::Error
            .ok_or(terminated["exitCode"] == 0)
            .status(exit(terminated));
    }
    match waiting["reason"].as_str().unwrap_or("Waiting") {
        reason @ ("Waiting" | "ContainerCreating" | "PodInitializing") => Health::Busy.status(reason),
        reason => Health::Error.status(reason).note(text(&waiting["message"])),
    }
}

pub(super) fn node_link(cluster: &str, name: &str) -> Cell {
    let node = Object {
        cluster,
        api_version: "v1",
        kind: "Node",
        namespace: "",
        name,
    };
    if name.is_empty() {
        "".into()
    } else {
        link(name, node.href()).into()
    }
}

/// Returns the container in the worst state, if one has failed or is not ready.
pub(super) fn failing_container(pod: &Value) -> Option<&str> {
    let statuses = ["initContainerStatuses", "containerStatuses"]
        .into_iter()
        .flat_map(|it| items(&pod["status"][it]));
    let worst = statuses.min_by_key(|it| state(it).health)?;
    (state(worst).health <= Health::Warning).then(|| text(&worst["name"]))
}

/// Empty for another kind.
pub(super) fn section(cluster: &str, pod: &Value) -> Section {
    if pod["apiVersion"] != "v1" || pod["kind"] != "Pod" {
        return Section::default();
    }
    let (spec, status) = (&pod["spec"], &pod["status"]);
    let [ready, restarts, node] = find::pod_cells(pod);
    let unmet = items(&status["conditions"]).find(|it| it["status"] == "False" && it["message"].is_string());
    let cause = status["message"]
        .as_str()
        .or(unmet.map(|it| text(&it["message"])));
    let mut facts = Vec::from_iter(cause.map(|it| ("Cause", it.into())));
    facts.extend([
        ("Ready", ready.into()),
        ("Restarts", restarts.into()),
        ("Node", node_link(cluster, &node)),
        ("Address", text(&status["podIP"]).into()),
        ("Started", time(status["startTime"].as_str())),
    ]);
    let lists = [
        ("initContainers", "initContainerStatuses", " (init)"),
        ("containers", "containerStatuses", ""),
    ];
    let rows = lists.into_iter().flat_map(|(containers, statuses, suffix)| {
        items(&spec[containers]).map(move |container| {
            let status = items(&status[statuses])
                .find(|it| it["name"] == container["name"])
                .unwrap_or(&Value::Null);
            let last = Some(&status["lastState"]["terminated"]).filter(|it| it.is_object());
            [
                format!("{}{suffix}", text(&container["name"])).into(),
                state(status).into(),
                Cell::Code(vec![text(&container["image"]).to_owned()]),
                status["restartCount"].as_u64().unwrap_or(0).to_string().into(),
                last.map(exit).unwrap_or_default().into(),
            ]
        })
    });
    let containers = Block::table(["Container", "State", "Image", "Restarts", "Last run"], rows);
    Section::new(
        "Summary",
        [Block::Facts(facts), containers.without_empty_columns()],
    )
}

#[test]
fn the_failing_container_is_the_one_in_the_worst_state() {
    use serde_json::json;
    let running = |name, ready| json!({"name": name, "ready": ready, "state": {"running": {}}});
    let waiting = |name, reason| json!({"name": name, "state": {"waiting": {"reason": reason}}});
    let exited = |code| json!({"name": "init", "state": {"terminated": {"exitCode": code}}});
    for (init, containers, expected) in [
        (exited(0), [running("a", true), running("b", true)], None),
        (exited(0), [running("a", true), running("b", false)], Some("b")),
        (
            exited(0),
            [running("a", false), waiting("b", "CrashLoopBackOff")],
            Some("b"),
        ),
        (
            exited(1),
            ["a", "b"].map(|it| waiting(it, "PodInitializing")),
            Some("init"),
        ),
    ] {
        let pod = json!({"status": {"initContainerStatuses": [init], "containerStatuses": containers}});
        assert_eq!(failing_container(&pod), expected, "{pod}");
    }
}
