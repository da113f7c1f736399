//! `cargo xtask bench helm`: 20 releases through the fleet against 20 direct `helm install` calls, into one real member.
//! It writes its table into docs/reference/performance.md.

#![allow(clippy::print_stdout, reason = "the result of a command line tool")]

use std::sync::Mutex;
use std::time::{Duration, Instant};

use e2e::helm::{Charts, Member, chart, subscription};
use e2e::{Bench, wait_for};
use serde_json::json;
use testkit::performance;

const RELEASES: usize = 20;
/// The default of `--helm-concurrency`.
const CONCURRENCY: usize = 4;
const ROUNDS: usize = 5;

#[test]
fn helm_bench() -> anyhow::Result<()> {
    if std::env::var_os("TOMBOLO_BENCH_HELM").is_none() {
        testkit::skip("run it with `cargo xtask bench helm`");
        return Ok(());
    }
    let Some(bench) = Bench::find() else {
        return Ok(());
    };
    let charts = Charts::start(&bench, "helm4");
    let flag = format!("--helm-binary={}", charts.program.display());
    let member = Member::start(
        &bench,
        "helm-bench",
        [&[&flag, "--without=search"], &[], &[&flag]],
    );
    // Room for the pods of all rounds.
    member.plane.add_nodes(4);
    let (mut alone, mut ours) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        // A version that nobody has pulled. The order alternates, because the member fills up.
        let version = format!("1.0.{round}");
        charts.publish("web", &version, None);
        for turn in [round % 2, 1 - round % 2] {
            let names: Vec<String> = (0..RELEASES)
                .map(|index| format!("r{round}-{turn}-{index}"))
                .collect();
            let started = Instant::now();
            let times = if turn == 0 {
                direct(&member, &charts, &names, &version);
                &mut alone
            } else {
                fleet(&member, &charts, &names, &version);
                &mut ours
            };
            times.push(started.elapsed().as_secs_f64());
            wait_for("the pods run", Duration::from_mins(5), || {
                let pending = member
                    .kubectl
                    .try_run("-n web get pods --field-selector=status.phase!=Running -o name")?;
                if pending.is_empty() { Ok(()) } else { Err(pending) }
            });
        }
    }
    let ([_, direct, _], [_, fleet, _]) = (spread(&mut alone), spread(&mut ours));
    let row = |title: &str, [least, median, most]: [f64; 3]| {
        format!("| {title} | {median:.1} s | {least:.1} to {most:.1} s |\n")
    };
    let table = format!(
        "| {RELEASES} releases, {CONCURRENCY} at a time, {} | median of {ROUNDS} | range |\n|---|---|---|\n{}{}| ratio | {:.2} | |\n",
        performance::machine()?,
        row("`helm install --repo`", spread(&mut alone)),
        row("Tombolo, from `kubectl create` to `Applied`", spread(&mut ours)),
        fleet / direct,
    );
    print!("{table}");
    Ok(performance::record("helm", &table)?)
}

fn direct(member: &Member, charts: &Charts, names: &[String], version: &str) {
    let left = Mutex::new(names.iter());
    let next = || left.lock().expect("no holder panics").next();
    let flags = format!(
        "--repo={} --version={version} -n web --create-namespace --server-side=false",
        charts.url
    );
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENCY {
            scope.spawn(|| {
                while let Some(name) = next() {
                    charts.helm(
                        Some(&member.plane.kubeconfig()),
                        &format!("install {name} web {flags}"),
                    );
                }
            });
        }
    });
}

fn fleet(member: &Member, charts: &Charts, names: &[String], version: &str) {
    let objects: String = names
        .iter()
        .map(|name| chart(name, &charts.url, &json!({"version": version})))
        .collect();
    let (hub, names) = (
        member.hub.kubectl(),
        names.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    hub.with_input("create -f -", &(objects + &subscription(names[0], &names)));
    hub.run(&format!(
        "wait subscription {} --for=condition=Applied --timeout=5m",
        names[0]
    ));
}

/// The least, the median and the most.
fn spread(times: &mut [f64]) -> [f64; 3] {
    times.sort_by(f64::total_cmp);
    [times[0], times[times.len() / 2], times[times.len() - 1]]
}
