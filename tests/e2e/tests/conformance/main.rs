//! Kubernetes' own end-to-end tests on the embedded control plane.
//!
//! With `TOMBOLO_CONFORMANCE=all` all chosen tests run, and `tests/reports/conformance.md` is written. `short` leaves out the long
//! ones; any other value runs those that have it in their names.

mod page;
mod selection;
mod servers;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use e2e::{Bench, Cluster};
use serde_json::Value;

use selection::Choice;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../reports/conformance.md");

/// So many tests share a cluster at a time: they mostly wait.
const SIDE_BY_SIDE: usize = 12;

/// This test watches for five minutes that nothing happens. Among the others it might be started last.
const IDLE: &str = "CronJob should not schedule jobs when suspended";

/// Each has a cluster of its own, so that its tests need not wait for the rest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Shared,
    Serial,
    Idle,
    Served,
}

impl Lane {
    fn of(name: &str, choice: Choice) -> Self {
        if choice == Choice::Served {
            Self::Served
        } else if name.contains("[Serial]") {
            Self::Serial
        } else if name.contains(IDLE) {
            Self::Idle
        } else {
            Self::Shared
        }
    }
}

struct Ending {
    /// In ginkgo's words: `passed`, `failed`, `skipped`, `timedout`.
    state: String,
    complaint: String,
}

#[test]
fn the_end_to_end_tests_of_kubernetes_pass() {
    let Ok(wish) = std::env::var("TOMBOLO_CONFORMANCE") else {
        return testkit::skip("run it with `cargo xtask conformance`");
    };
    let Some(bench) = Bench::find() else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let chosen = selection::choose(ginkgo(&bench, folder.path(), &["--dry-run".to_owned()]).into_keys());
    let wish = Some(wish).filter(|wish| wish != "short");
    let wanted = chosen
        .iter()
        .filter(|(name, choice)| match (choice, wish.as_deref()) {
            (Choice::Named(_) | Choice::Counted(_), _) | (Choice::Long | Choice::Served, None) => false,
            (_, None | Some("all")) => true,
            (_, Some(part)) => name.contains(part),
        });
    let mut lanes: BTreeMap<Lane, Vec<&str>> = BTreeMap::new();
    for (name, choice) in wanted {
        lanes.entry(Lane::of(name, *choice)).or_default().push(name);
    }
    // Some race with the clock or with controllers. The page tells of first attempts only.
    let attempts = if wish.is_some() { 1 } else { 2 };
    let endings: BTreeMap<String, Ending> = std::thread::scope(|scope| {
        let runs: Vec<_> = lanes
            .iter()
            .map(|(lane, names)| scope.spawn(|| run(&bench, *lane, names, attempts)))
            .collect();
        runs.into_iter().flat_map(|run| run.join().unwrap()).collect()
    });
    assert!(!endings.is_empty(), "no chosen test is called {wish:?}");
    if wish.as_deref() == Some("all") {
        std::fs::write(
            PAGE,
            page::title() + &page::page(&chosen, |name| &endings[name].state),
        )
        .unwrap();
    }
    let failed = endings.iter().filter(|(_, ending)| ending.state != "passed");
    let failed: Vec<String> = failed
        .map(|(name, Ending { state, complaint })| format!("{state}: {name}\n{complaint:.1500}"))
        .collect();
    assert!(
        failed.is_empty(),
        "{} of {}:\n\n{}",
        failed.len(),
        endings.len(),
        failed.join("\n\n")
    );
    let current = std::fs::read_to_string(PAGE)
        .unwrap()
        .ends_with(&page::page(&chosen, |_| "passed"));
    assert!(
        current,
        "tests/reports/conformance.md is stale, or lists failures: run `cargo xtask conformance`"
    );
}

/// Runs tests on a new cluster.
fn run(bench: &Bench, lane: Lane, names: &[&str], attempts: u8) -> BTreeMap<String, Ending> {
    let side_by_side = if lane == Lane::Shared { SIDE_BY_SIDE } else { 1 };
    let cluster = Cluster::start(bench, 3);
    // kubeadm makes this, and the tests of bootstrap tokens count on it.
    cluster
        .up
        .kubectl()
        .run("-n kube-public create configmap cluster-info --from-literal=kubeconfig={}");
    let literal: Vec<String> = names.iter().map(|name| format!(r"\Q{name}\E")).collect();
    let flags = [
        format!("--focus=^Kubernetes e2e suite ({})$", literal.join("|")),
        format!("--procs={}", side_by_side.min(names.len())),
        format!("--flake-attempts={attempts}"),
        "--timeout=20m".to_owned(),
    ];
    let tests = || ginkgo(bench, &cluster.up.data(), &flags);
    let mut endings = if lane == Lane::Served {
        servers::serve(&cluster.up, tests)
    } else {
        tests()
    };
    let ending = |name: &&str| {
        endings
            .remove_entry(*name)
            .unwrap_or_else(|| panic!("nothing is reported of {name}"))
    };
    names.iter().map(ending).collect()
}

/// Runs the suite with the `kubeconfig` of a folder; tells of every test in it.
fn ginkgo(bench: &Bench, folder: &Path, flags: &[String]) -> BTreeMap<String, Ending> {
    let programs = bench.realkube.join("bin");
    let log = std::fs::File::create(folder.join("ginkgo.log")).expect("a log file can be made");
    // The suite leaves files behind. Not below `folder`: the paths of its unix sockets must be short.
    let litter = tempfile::tempdir().expect("a temporary folder");
    Command::new(programs.join("ginkgo"))
        .args(flags)
        .args([
            "--no-color",
            "--silence-skips",
            "--json-report=report.json",
            "--output-dir",
        ])
        .arg(folder)
        .arg(programs.join("e2e.test"))
        .args([
            "--",
            "--provider=skeleton",
            "--dump-logs-on-failure=false",
            "--kubectl-path",
        ])
        .arg(programs.join("kubectl"))
        .env("KUBECONFIG", folder.join("kubeconfig"))
        .env("HOME", folder)
        .env("TMPDIR", litter.path())
        .stdout(log)
        .status()
        .expect("ginkgo starts");
    let report = std::fs::read(folder.join("report.json")).expect("ginkgo writes a report");
    let report: Value = serde_json::from_slice(&report).expect("the report is JSON");
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut endings = BTreeMap::new();
    for spec in report[0]["SpecReports"].as_array().expect("the report has tests") {
        let (state, complaint) = (text(&spec["State"]), text(&spec["Failure"]["Message"]));
        if spec["LeafNodeType"] != "It" {
            assert_ne!(state, "failed", "{}: {complaint}", spec["LeafNodeType"]);
            continue;
        }
        let containers = spec["ContainerHierarchyTexts"].as_array().into_iter().flatten();
        let name: Vec<String> = containers.chain([&spec["LeafNodeText"]]).map(text).collect();
        endings.insert(name.join(" "), Ending { state, complaint });
    }
    endings
}
