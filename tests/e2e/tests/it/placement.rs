//! Dividing by capacity on real Kubernetes, whose scheduler and quota admission judge the result.

use std::time::Duration;

use e2e::{Bench, Fleet, Make, Part, Settings, contains, deployment, wait_for};
use serde_json::json;

const APPLICATIONS: usize = 30;

/// The applications need 120 CPUs. The quota leaves 40 of one cluster, and the other has 96.
#[test]
fn applications_that_are_placed_at_once_all_run() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let settings = Settings {
        prefix: "placement-",
        gates: "",
        mode: "Pull",
        install: &[],
    };
    let mut fleet = Fleet::start(&bench, settings);
    for part in [Part::Hub, Part::Controllers] {
        fleet.run(part, &Make::Ours);
    }
    fleet.wait_for_the_hub();
    for child in 0..2 {
        fleet.run(Part::Agent(child), &Make::Ours);
    }
    fleet.wait_for_the_clusters();
    let members = [0, 1].map(|child| fleet.children[child].kubectl());
    for member in &members {
        member.run("create namespace suite");
    }
    members[0].run("-n suite create quota team --hard=requests.cpu=40");
    let template = |index: usize| {
        let (replicas, cpus) = [(2, "2"), (1, "4")][index % 2];
        let mut it = deployment(&format!("app-{index}"), replicas, 1);
        it["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cpus}});
        it.to_string()
    };
    let file = fleet.folder.path().join("applications.yaml");
    let namespace =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "suite"}}).to_string();
    let documents = Vec::from_iter([namespace].into_iter().chain((0..APPLICATIONS).map(template)));
    std::fs::write(&file, documents.join("\n---\n")).unwrap();
    wait_for("the templates are stored", Duration::from_secs(60), || {
        fleet.try_ours(&["apply", "-f", file.to_str().unwrap()])
    });
    let first = json!({"matchExpressions": [{"key": fleet_api::labels::CLUSTER_NAME, "operator": "In", "values": ["child-1"]}]});
    let details = [
        json!({"strategy": "Spread"}),
        json!({"strategy": "Binpack"}),
        json!({"strategy": "Spread", "preferredClusters": [{"weight": 1, "preference": first}]}),
    ];
    for index in 0..APPLICATIONS {
        let name = format!("app-{index}");
        let strategy = json!({"schedulingStrategy": "Dividing", "dividingScheduling": {"type": "Dynamic", "dynamicDividing": details[index % 3]}});
        let feed = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "suite", "name": name});
        fleet.suite().subscribe_to(&name, &strategy, &[feed]);
    }

    // It finds all of them at its start.
    fleet.run(Part::Scheduler, &Make::Ours);
    wait_for("all pods run", Duration::from_secs(180), || {
        let phases = members
            .iter()
            .map(|it| it.try_run("-n suite get pods -o jsonpath={.items[*].status.phase}"));
        let phases = phases.collect::<Result<Vec<_>, _>>()?.join(" ");
        phases
            .split_whitespace()
            .eq(["Running"; APPLICATIONS * 3 / 2])
            .then_some(())
            .ok_or(phases)
    });
    fleet
        .admin()
        .run("wait subscriptions --all --for=condition=Ready --timeout=120s");
    for member in &members {
        let events = member.run("-n suite get events");
        assert!(
            !events.contains("exceeded quota") && !events.contains("Insufficient"),
            "{events}"
        );
    }
    contains(
        &fleet.try_ours(&["explain", "app-0"]).unwrap(),
        &["limited by requests.cpu of ResourceQuota suite/team"],
    );
}
