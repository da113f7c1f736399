//! `cargo xtask bench traffic`: the IP bytes on a site's link. Each test is one part of the benchmark, in a site of its own.

#![expect(clippy::disallowed_methods, reason = "traffic is counted over a fixed time")]

mod dock;
mod member;
mod node;
mod regions;

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

/// Sets another window. Such a run only prints its tables.
const WINDOW_VARIABLE: &str = "TOMBOLO_TRAFFIC_SECONDS";

/// Returns how long an idle site is measured.
fn window() -> Duration {
    let seconds = std::env::var(WINDOW_VARIABLE).map_or(600, |it| it.parse().expect(WINDOW_VARIABLE));
    Duration::from_secs(seconds)
}

/// Returns how long a link is cut: an hour, or one window in a trial.
fn outage() -> Duration {
    window()
        * if std::env::var_os(WINDOW_VARIABLE).is_some() {
            1
        } else {
            6
        }
}

/// Returns the program of a baseline, if its variable is set.
fn baseline(variable: &str) -> Option<std::path::PathBuf> {
    std::env::var_os(variable).map(Into::into)
}

/// Counts the IP bytes that pass `eth0` of a network namespace in both directions.
struct Meter {
    namespace: String,
    started: Instant,
}

impl Meter {
    /// Starts counting from zero. Each cause is an nftables match for incoming packets, such as `tcp sport 6443`, which is
    /// mirrored for outgoing ones. A packet counts for the first cause that it matches.
    fn start(namespace: &str, causes: &[&str]) -> Self {
        let mut script = "table ip traffic\ndelete table ip traffic\ntable ip traffic {\n".to_owned();
        let (mut incoming, mut outgoing) = (String::new(), String::new());
        for (index, cause) in causes.iter().chain(&[""]).enumerate() {
            let mirrored = cause.split(' ').map(|word| match word {
                "sport" => "dport",
                "dport" => "sport",
                "saddr" => "daddr",
                "daddr" => "saddr",
                other => other,
            });
            let mirrored = Vec::from_iter(mirrored).join(" ");
            script += &format!("counter c{index} {{}}\n");
            incoming += &format!("iifname eth0 {cause} counter name c{index} accept\n");
            outgoing += &format!("oifname eth0 {mirrored} counter name c{index} accept\n");
        }
        script += &format!(
            "chain incoming {{ type filter hook prerouting priority -450\n{incoming}}}\n\
             chain outgoing {{ type filter hook postrouting priority 450\n{outgoing}}}\n}}\n"
        );
        nft(namespace, &[&script]);
        Self {
            namespace: namespace.to_owned(),
            started: Instant::now(),
        }
    }

    /// Returns the bytes so far: for each cause, and then for all other packets.
    fn bytes(&self) -> Vec<f64> {
        let listed = nft(&self.namespace, &["--json", "list counters table ip traffic"]);
        let listed: Value = serde_json::from_slice(&listed).unwrap();
        let entries = listed["nftables"].as_array().unwrap().iter();
        entries.filter_map(|it| it["counter"]["bytes"].as_f64()).collect()
    }

    /// Returns [`Meter::bytes`] as MB a day.
    fn daily(&self) -> Vec<f64> {
        self.bytes().into_iter().map(|it| self.per_day(it)).collect()
    }

    /// Converts bytes since the start to MB a day.
    fn per_day(&self, bytes: f64) -> f64 {
        bytes / self.started.elapsed().as_secs_f64() * 86_400.0 / 1e6
    }
}

fn nft(namespace: &str, arguments: &[&str]) -> Vec<u8> {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{namespace}")).arg("nft");
    let output = command.args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

/// Turns segmentation offload off in every namespace, so that each packet's headers are counted. It applies to
/// connections that are opened afterwards.
fn disable_offload() {
    let each_link = r#"ip -o link | awk -F'[:@ ]+' '{print "link set", $2, "gso_max_segs 1"}' | ip -batch -"#;
    let script = r#"sh -c "$0"; for space in /run/netns/*; do nsenter --net="$space" sh -c "$0"; done"#;
    assert!(
        Command::new("sh")
            .args(["-ec", script, each_link])
            .status()
            .unwrap()
            .success()
    );
}

/// Prints a table, and records it in the section `bench traffic PART` of the performance page. NaN is an empty cell.
#[expect(clippy::print_stdout, reason = "the benchmark's result")]
fn record(part: &str, columns: &[&str], rows: &[(String, Vec<f64>)]) {
    let mut table = format!(
        "| | {} |\n|---|{}\n",
        columns.join(" | "),
        "--:|".repeat(columns.len())
    );
    for (title, figures) in rows {
        let cells = Vec::from_iter(figures.iter().map(|it| format!("{it:.1}").replace("NaN", "")));
        table += &format!("| {title} | {} |\n", cells.join(" | "));
    }
    println!("\n{table}");
    if std::env::var_os(WINDOW_VARIABLE).is_none() {
        testkit::performance::record(&format!("traffic {part}"), &table).unwrap();
    }
}
