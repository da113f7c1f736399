//! What must hold before a change lands, and the long tests, which must hold before a release.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::Context as _;

use crate::background::Background;
use crate::doctor::{self, Need};
use crate::{check, codegen, differential, explore, image, realkube, shell, skipped};

/// How long fresh seeds are simulated.
const FRESH_SEEDS_FOR: &str = "5m";

/// The part of the committed seeds of the differential suite that is run.
const DIFFERENTIAL_SEEDS: &str = "0..200";

/// The explorer's histories that always run. Among them are a rollback, an undo, a failed release, hooks and marks.
const EXPLORER_SEEDS: &str = "13,123,125,137,149,154,165,228,32723746,734723878";
/// Histories of `--commits`, in which objects move into and out of charts across a rollback.
const EXPLORER_COMMIT_SEEDS: &str = "65,148,170407674,195568023,365755351,738433766,738433779,857938090";

/// The scenarios that [`long`] plays to Flux and Argo CD again.
const TWINS_SAMPLE: [&str; 4] = ["/prune", "/failures", "hooks", "parent"];

/// Parts of the names of the end-to-end tests that only [`long`] runs.
const LONG_TESTS: &[&str] = &[
    "an_expired_password_is_renewed",
    // A real kubelet, and four leader elections.
    "first_hour::gitops::steps::",
    // Three clusters with real kubelets, through crashes and upgrades.
    "first_hour::readme::the_roles_run_as_pods",
    "first_hour::lost_hub::",
    "first_hour::services::",
    // The embedded control plane's compatibility with Kubernetes, and its limits.
    "aggregation::",
    "definitions::",
    "embedded::an_application_lives_and_ends",
    "embedded::kubectl_works",
    "embedded::templates_members",
    "hostile::",
    "identities::",
    "killed::",
    "programs::a_thousand_pods",
    "programs::helm_installs",
    "programs::the_controller_manager",
    "webhooks::kube_apiserver_admits",
    "webhooks::the_embedded_control_plane_admits",
    // Scenarios that `run` has in the other mode, or on the other kind of hub.
    "charts::the_controllers_run_helm_3_in_push_mode",
    "membership::a_removed_cluster_stays_out_in_push_mode",
    "templates::an_unmodified_kubectl",
    // The slowest scenarios of features that have shorter ones in `run`.
    "cluster_access::a_cluster_inventory_client",
    "delivery::an_operator_is",
    "edge::process::thousands_of_watchers",
    "first_hour::gitops::moving::one_dry_run",
    "first_hour::manual::",
    "first_hour::platforms::a_cluster_joins_a_hub_without",
    "first_hour::recovery::",
    "pools::every_controller_and_webhook",
    "rollouts::a_bad_version",
    "search::real_clusters",
    "templates_endpoint::standard_tools",
    // Faults that the crates' tests cover with a scripted server.
    "placement::",
    "restored_etcd::",
    "whole::members_never_get_part",
    // Scenarios of the simulation, of which `run` has a short case.
    "handover::nothing_is_lost",
    "recovery::a_restored_hub_has",
    // Further scenarios with real kubelets, a browser or Flux. `run` has at least one with each.
    "console::shared::",
    "pre_pull::",
    "edge::certificates::",
    "edge::clients::",
    "first_hour::addons::",
    "first_hour::gitops::chart_moves::",
    "first_hour::gitops::chart_objects::",
    "first_hour::gitops::from_argocd::",
    "first_hour::gitops::from_flux::",
    "first_hour::gitops::install_hooks::",
    "first_hour::gitops::releases::a_failed_test",
    "first_hour::gitops::releases::helm_3",
    "first_hour::gitops::transports::",
    "first_hour::gitops::waiting::",
    "pools::raven_proxy::",
    "pools::regions::",
    // Machines with systemd and kubeadm. The last also needs the previous release.
    "box_life::",
    "pools::networks::",
    "pools::offline_check::",
    "pools::real_nodes::",
    "upgrades::",
];

/// Delivery, a hub on Kubernetes with exec through its tunnels, Helm, Teams, search and the edge proxy.
const NEWEST_TESTS: [&str; 8] = [
    "versions::",
    "real_kubernetes::",
    "templates_endpoint::standard_tools_manage_templates_on_a_real_hub",
    "charts::the_agent_runs_helm_4",
    "teams::two_teams_share_a_hub",
    "search::real_clusters",
    "edge::clients::",
    "edge::kubelet::",
];

const OLDEST_TESTS: [&str; 2] = ["real_kubernetes::", "edge::first_steps::"];

/// The end-to-end tests of [`versions`], `bench helm`, `bench traffic`, `applications` and `tests/e2e/skew.sh`, which supply their inputs.
const OTHER_COMMANDS_TESTS: [&str; 5] = [
    "traffic_bench::",
    "versions::",
    "charts_bench::",
    "delivery::other_peoples_applications",
    "skew::",
];

/// The limit of end-to-end tests that run at a time; one may start three control planes.
const MOST_END_TO_END_TESTS: usize = 8;

/// Makes cargo run tests in a network namespace.
const OWN_NETWORK: &str = r#"target."cfg(all())".runner = "tests/realkube/own-network.sh""#;

/// Runs `cargo test`, and then what [`rest`] runs.
pub(crate) fn run() -> anyhow::Result<()> {
    with_summary(|| steps(|| check::tests(&[])))
}

/// Runs the checks of style, the lints, the tests on real Kubernetes, the twin tests and a few of the explorer's histories.
pub(crate) fn rest() -> anyhow::Result<()> {
    with_summary(|| steps(|| Ok(())))
}

/// Runs fresh seeds, the differential suite, [`LONG_TESTS`], the serial tests, [`versions`] and rustdoc, or only the end-to-end
/// tests with `part` in their names.
pub(crate) fn long(part: Option<&str>) -> anyhow::Result<()> {
    doctor::require(&[Need::Build, Need::Checks, Need::Kubernetes])?;
    with_summary(|| {
        build()?;
        if part == Some("versions") {
            return versions();
        }
        let directory = realkube::build(&[&binaries()[..], &realkube::LONG].concat())?;
        let mut background = Vec::new();
        if part.is_none() {
            background.push(Background::start("docs", &check::docs(&[]))?);
            // In the foreground, because the number of seeds depends on the processor time that they get.
            shell::step("fresh seeds", || {
                explore::simulate(&["--fresh-seeds-for", FRESH_SEEDS_FOR])
            })?;
            shell::step("the differential suite", || {
                differential::run(&["run", "--seeds", DIFFERENTIAL_SEEDS])
            })?;
        }
        if part.is_none_or(|it| it == "twins") {
            shell::step("the twin tests' recordings", || {
                explore::twins(&[&["--original"], &TWINS_SAMPLE[..]].concat())
            })?;
        }
        let image = test_image()?;
        let mut command = end_to_end(&directory, &["--test", "end_to_end"]);
        command.envs(image.iter().map(|archive| ("TOMBOLO_IMAGE", archive)));
        if part.is_none_or(|it| it.contains("upgrades")) {
            command.env(
                "TOMBOLO_PREVIOUS_BINARY",
                shell::output(&mut Command::new(shell::root().join("tests/e2e/previous.sh")))?.trim(),
            );
        }
        command.args(part.map_or(LONG_TESTS.to_vec(), |it| vec![it]));
        shell::step("the long end-to-end tests", || shell::run(&mut command))?;
        background.into_iter().try_for_each(Background::wait)?;
        if part.is_none() {
            let mut serial = end_to_end(&directory, &["--test", "end_to_end"]);
            shell::step("the serial end-to-end tests", || {
                shell::run(serial.args(["--test-threads=1", "serial::"]))
            })?;
            versions()?;
        }
        Ok(())
    })
}

/// Runs some of the end-to-end tests on the newest and on the oldest supported Kubernetes.
fn versions() -> anyhow::Result<()> {
    let (default, image) = (realkube::build(&binaries())?, test_image()?);
    let run = |version: &str, binaries: &[&str], tests: &[&str]| {
        let mut command = end_to_end(
            &realkube::build_version(version, binaries)?,
            &["--test", "end_to_end"],
        );
        command.envs(image.iter().map(|archive| ("TOMBOLO_IMAGE", archive)));
        command.env("TOMBOLO_DEFAULT_REALKUBE", &default).args(tests);
        shell::step(&format!("end to end on the {version} Kubernetes"), || {
            shell::run(&mut command)
        })
    };
    let newest = run(
        "newest",
        &[&binaries()[..], &["informer"]].concat(),
        &NEWEST_TESTS,
    );
    if !shell::has("micromamba", "--version") {
        return newest.and(skipped::step(
            "the tests on the oldest Kubernetes",
            "needs micromamba",
        ));
    }
    newest.and(run("oldest", &realkube::CLUSTER, &OLDEST_TESTS))
}

fn with_summary(steps: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let start = Instant::now();
    skipped::clear()?;
    let outcome = steps();
    shell::print_times(start);
    let log = std::fs::read_to_string(skipped::log())?;
    shell::say(&format!("\n{}", skipped::summary(&log)));
    outcome
}

fn steps(crate_tests: fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    doctor::require(&[Need::Build, Need::Checks])?;
    let kubernetes = start_kubernetes_build()?;
    check::style(&[])?;
    check::script()?;
    crate_tests()?;
    let Some(kubernetes) = kubernetes else {
        return shell::step("lints", || check::lints(&[]));
    };
    build()?;
    kubernetes.wait()?;
    shell::step("the tables of built-in types", codegen::check_builtin)?;
    let lints = end_to_end_with_lints()?;
    let binary = binary();
    let play = |name: &str, program: &str, arguments: &[&str]| {
        let mut command = explore::command(program, &realkube::directory(), &binary);
        shell::step(name, || shell::run(command.args(arguments)))
    };
    play("the twin tests", "twins", &[])?;
    play("the explorer's edits", "explorer", &["--seeds", EXPLORER_SEEDS])?;
    let commits = ["--commits", "--seeds", EXPLORER_COMMIT_SEEDS];
    play("the explorer's commits", "explorer", &commits)?;
    lints.wait()
}

/// Runs the chosen end-to-end tests of Kubernetes that have `part` in their names, or `all`.
pub(crate) fn conformance(part: &str) -> anyhow::Result<()> {
    build()?;
    let directory = realkube::build(&[&realkube::CLUSTER[..], &realkube::SUITE].concat())?;
    let targets = ["--test", "conformance", "--config", OWN_NETWORK];
    shell::step("Kubernetes' own end-to-end tests", || {
        shell::run(end_to_end(&directory, &targets).env("TOMBOLO_CONFORMANCE", part))
    })
}

/// Delivers each file to a real member, checks that it stays quiet, edits it and removes it.
pub(crate) fn applications(files: &[&str]) -> anyhow::Result<()> {
    let files = files
        .iter()
        .map(|file| std::fs::canonicalize(file).with_context(|| format!("cannot read {file}")));
    let files = std::env::join_paths(files.collect::<anyhow::Result<Vec<_>>>()?)?;
    build()?;
    let directory = realkube::build(&realkube::CLUSTER)?;
    let targets = [
        "--test",
        "end_to_end",
        "--config",
        OWN_NETWORK,
        "other_peoples_applications",
    ];
    shell::run(end_to_end(&directory, &targets).env("TOMBOLO_APPLICATIONS", files))
}

/// Saves the console's pages in `target/screenshots`, and copies three of them into the manual.
pub(crate) fn screenshots() -> anyhow::Result<()> {
    build()?;
    let (directory, folder) = (
        realkube::build(&["kubectl", "helm4", "oidc-provider"])?,
        shell::target().join("screenshots"),
    );
    std::fs::create_dir_all(&folder)?;
    let mut test = end_to_end(&directory, &["--test", "end_to_end", "console::"]);
    shell::run(test.env("TOMBOLO_SCREENSHOTS", &folder))?;
    for page in ["overview", "application", "search"] {
        let target = shell::root().join(format!("docs/images/console-{page}.png"));
        std::fs::copy(folder.join(format!("{page}-1280-light.png")), target)
            .with_context(|| format!("no screenshot of the {page} page was taken"))?;
    }
    Ok(())
}

/// Times releases through the fleet against Helm alone, with the end-to-end tests' harness and the optimized build.
pub(crate) fn helm_bench() -> anyhow::Result<()> {
    let directory = realkube::build(&[&realkube::CLUSTER[..], &["helm4"]].concat())?;
    let targets = ["--test", "end_to_end", "helm_bench"];
    shell::run(
        end_to_end(&directory, &targets)
            .env("TOMBOLO_BENCH_HELM", "1")
            .env("TOMBOLO_BINARY", shell::target().join("optimized/tombolo")),
    )
}

/// Counts the bytes on a site's link, for all parts at once or for the named ones. The test build sends the same bytes.
pub(crate) fn traffic_bench(parts: &[&str]) -> anyhow::Result<()> {
    const PARTS: [&str; 4] = ["node", "member", "regions", "dock"];
    if let Some(unknown) = parts.iter().find(|it| !PARTS.contains(it)) {
        anyhow::bail!("unknown part {unknown:?}: the parts are {}", PARTS.join(", "));
    }
    build()?;
    let directory = realkube::build(&[&realkube::CLUSTER[..], &["kubelet"]].concat())?;
    let parts = if parts.is_empty() { &PARTS } else { parts };
    let mut command = end_to_end(&directory, &["--test", "end_to_end"]);
    command.args(parts.iter().map(|it| format!("traffic_bench::{it}::")));
    shell::run(command.env("RUST_TEST_THREADS", PARTS.len().to_string()))
}

/// Builds the programs with the whole workspace's features, so that they share the build of `cargo test`.
fn build() -> anyhow::Result<()> {
    let line = "build --quiet --locked --workspace --bin tombolo --bin tombolo-node --bin twins --bin explorer \
                --test end_to_end";
    shell::step("build the programs and the end-to-end tests", || {
        shell::run(&mut shell::cargo(&line.split(' ').collect::<Vec<_>>()))
    })
}

fn binary() -> PathBuf {
    std::env::var_os("TOMBOLO_BINARY").map_or_else(|| shell::target().join("debug/tombolo"), PathBuf::from)
}

/// `None` where a program is missing, and the tests on real Kubernetes are skipped.
fn start_kubernetes_build() -> anyhow::Result<Option<Background>> {
    let missing = doctor::missing(&[Need::Kubernetes]).join(", ");
    if !missing.is_empty() {
        skipped::step("all tests on real Kubernetes", &format!("needs {missing}"))?;
        return Ok(None);
    }
    let command = realkube::command(&realkube::directory(), &binaries());
    Background::start("Kubernetes binaries", &command).map(Some)
}

fn binaries() -> Vec<&'static str> {
    [&realkube::CLUSTER[..], &realkube::PROGRAMS, &realkube::NODE].concat()
}

/// Runs the end-to-end tests, and returns the lints, which use the processor time in which these and later tests wait.
fn end_to_end_with_lints() -> anyhow::Result<Background> {
    let image = test_image()?;
    let mut command = end_to_end(&realkube::directory(), &["--test", "end_to_end"]);
    command.envs(image.iter().map(|archive| ("TOMBOLO_IMAGE", archive)));
    let others = LONG_TESTS
        .iter()
        .chain(&OTHER_COMMANDS_TESTS)
        .chain(&["serial::"])
        .flat_map(|it| ["--skip", it]);
    shell::step("end to end on real Kubernetes", || {
        // Cargo holds the lock on the target directory until the tests start, and the lints hold it until they end.
        let (tests, lints) = shell::run_and_at_first_output(command.args(others), || {
            Background::start("lints", Command::new(std::env::current_exe()?).arg("lints"))
        })?;
        tests.and(lints)
    })
}

/// The image with the test build. `None` without `nft`: the tests that need the image then say that they are skipped.
fn test_image() -> anyhow::Result<Option<PathBuf>> {
    if !shell::has("nft", "--version") {
        return Ok(None);
    }
    let archive = shell::target().join("debug/tombolo-image.tar");
    let options = image::Options {
        output: Some(archive.clone()),
        binary: Some(binary()),
        node_binary: Some(binary().with_file_name("tombolo-node")),
        helm: Some(realkube::directory().join("bin/helm4")),
        kustomize: Some(realkube::directory().join("bin/kustomize")),
        sops: Some(realkube::directory().join("bin/sops")),
        ..image::Options::default()
    };
    shell::step("the image", || image::build(options))?;
    Ok(Some(archive))
}

fn end_to_end(directory: &Path, targets: &[&str]) -> Command {
    // The whole workspace, so that the features are those of `build` and nothing is compiled again.
    let mut command = shell::cargo(&["test", "--quiet", "--workspace", "--locked", "--no-fail-fast"]);
    command
        .args(targets)
        .args(["--", "--nocapture"])
        .env("TOMBOLO_REALKUBE", directory)
        .env("TOMBOLO_BINARY", binary());
    // The tests mostly wait, but a starting control plane takes a whole core.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = (cores + 1).min(MOST_END_TO_END_TESTS);
    command.env("RUST_TEST_THREADS", threads.to_string());
    command
}
