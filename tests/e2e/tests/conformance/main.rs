//! Kubernetes' own end-to-end tests on the embedded control plane.
//!
//! With `TOMBOLO_CONFORMANCE=all` the long ones run too, and `docs/conformance.md` is written. Any other value runs
//! the chosen tests that have it in their names.

mod page;
mod selection;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use e2e::{Bench, Cluster};
use serde_json::Value;

use selection::Choice;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/conformance.md");

/// So many tests share a cluster at a time: they mostly wait.
const SIDE_BY_SIDE: usize = 12;

/// This test watches for five minutes that nothing happens. Among the others it might be started last.
const IDLE: &str = "CronJob should not schedule jobs when suspended";

/// How a test ended.
struct Ending {
    /// In ginkgo's words: `passed`, `failed`, `skipped`, `timedout`.
    state: String,
    complaint: String,
}

#[test]
fn the_end_to_end_tests_of_kubernetes_pass() {
    let Some(bench) = Bench::find("conformance") else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let chosen = selection::choose(ginkgo(&bench, folder.path(), &["--dry-run".to_owned()]).into_keys());
    let wish = std::env::var("TOMBOLO_CONFORMANCE").ok();
    let wanted = chosen
        .iter()
        .filter(|(name, choice)| match (choice, wish.as_deref()) {
            (Choice::Always, None) | (Choice::Always | Choice::Long, Some("all")) => true,
            (Choice::Always | Choice::Long, Some(part)) => name.contains(part),
            (Choice::Long, None) | (Choice::Named(_) | Choice::Counted(_), _) => false,
        });
    let (serial, others): (Vec<&str>, Vec<&str>) = wanted
        .map(|(name, _)| name.as_str())
        .partition(|name| name.contains("[Serial]"));
    let (idle, others): (Vec<&str>, Vec<&str>) = others.into_iter().partition(|name| name.contains(IDLE));
    // Some race with the clock or with controllers. The page tells of first attempts only.
    let attempts = if wish.is_some() { 1 } else { 2 };
    // Those that need a cluster to themselves get another one, so that they need not wait for the rest.
    let endings: BTreeMap<String, Ending> = std::thread::scope(|scope| {
        let serial = scope.spawn(|| run(&bench, &serial, 1, attempts));
        let idle = scope.spawn(|| run(&bench, &idle, 1, attempts));
        let others = run(&bench, &others, SIDE_BY_SIDE, attempts);
        others
            .into_iter()
            .chain(serial.join().unwrap())
            .chain(idle.join().unwrap())
            .collect()
    });
    assert!(!endings.is_empty(), "no chosen test is called {wish:?}");
    if wish.as_deref() == Some("all") {
        std::fs::write(PAGE, page::page(&chosen, |name| &endings[name].state)).unwrap();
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
    let current = std::fs::read_to_string(PAGE).unwrap() == page::page(&chosen, |_| "passed");
    assert!(
        current,
        "docs/conformance.md is stale, or tells of failures: run `cargo xtask conformance`"
    );
}

/// Runs tests on a new cluster.
fn run(bench: &Bench, names: &[&str], side_by_side: usize, attempts: u8) -> BTreeMap<String, Ending> {
    if names.is_empty() {
        return BTreeMap::new();
    }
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
    let mut endings = ginkgo(bench, &cluster.up.data(), &flags);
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
