//! Formats a report as text that fits on a screen, however large the fleet is.

use std::io::Write;

use fleet_api::revisions::Name;
use fleet_client::sanitize;
use fleet_status::overview::{PodCause, Problem, Report, Severity, SubscriptionStatus};
use jiff::Timestamp;
use machinery::age::human_duration;

use crate::Error;
use crate::output::print_table;

/// How many problems, causes of one problem, and rows of a table are shown without `-o wide`.
const MAX_PROBLEMS: usize = 8;
const MAX_CAUSES: usize = 5;
const MAX_ROWS: usize = 15;

/// How much is shown.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Detail {
    /// Whether every problem and row is shown.
    pub(super) unlimited: bool,
    /// Whether each Subscription's feeds are shown in a table.
    pub(super) feeds: bool,
}

impl Detail {
    /// Returns the items to show, and a line that counts the others.
    fn split<'a, T>(self, items: &'a [T], limit: usize, noun: &str) -> (&'a [T], Option<String>) {
        match items.split_at_checked(limit) {
            Some((shown, rest)) if !self.unlimited && rest.len() > 1 => (
                shown,
                Some(format!("... and {} more {noun} (-o wide shows all)", rest.len())),
            ),
            Some(_) | None => (items, None),
        }
    }
}

pub(super) fn print(
    report: &Report,
    detail: Detail,
    now: Timestamp,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let (shown, more) = detail.split(&report.problems, MAX_PROBLEMS, "problems");
    for it in shown {
        problem(it, detail, now, out)?;
    }
    match more {
        Some(more) => writeln!(out, "{more}\n")?,
        None if shown.is_empty() && report.skipped.is_empty() => writeln!(out, "No problems.\n")?,
        None if shown.is_empty() => writeln!(out, "No problems in what could be checked.\n")?,
        None => {}
    }
    // The report of one Subscription counts only the clusters that it is bound to.
    if let Some(clusters) = report.clusters.filter(|it| it.total > 0 || !detail.feeds) {
        writeln!(out, "Clusters:      {}/{} ready", clusters.ready, clusters.total)?;
    }
    let all = &report.subscriptions;
    if !detail.feeds {
        let healthy = all.iter().filter(|it| it.healthy).count();
        writeln!(out, "Subscriptions: {healthy}/{} available", all.len())?;
    }
    if let Some(search) = report.search {
        let lag = search
            .stale_since
            .map(|it| format!(", up to {} behind", age(it, now)));
        writeln!(
            out,
            "Search:        {}/{} in sync{}",
            search.synced,
            search.total,
            lag.unwrap_or_default()
        )?;
    }
    if !report.skipped.is_empty() {
        writeln!(out, "Not checked:   {}", sanitize(&report.skipped.join(", ")))?;
    }
    let (shown, more) = detail.split(all, MAX_ROWS, "Subscriptions");
    let header = [
        "NAMESPACE",
        "SUBSCRIPTION",
        "STATUS",
        "CLUSTERS",
        "ROLLOUT",
        "REVISION",
    ];
    table(&header, shown.iter().map(row).collect(), more, out)?;
    let (shown, more) = detail.split(&report.sources, MAX_ROWS, "Sources");
    let columns = 4 + usize::from(shown.iter().any(|it| !it.definition.is_empty()));
    let rows = shown.iter().map(|it| {
        let name = crate::roots::indent(it.depth, &it.name);
        [&it.namespace, &name, &it.state, &it.revision, &it.definition]
            .into_iter()
            .take(columns)
            .cloned()
            .collect()
    });
    table(
        &["NAMESPACE", "SOURCE", "STATUS", "REVISION", "DEFINITION"][..columns],
        rows.collect(),
        more,
        out,
    )?;
    for source in report.sources.iter().filter(|_| detail.feeds) {
        let (shown, more) = detail.split(&source.remotes, MAX_ROWS, "remotes");
        table(
            &["REMOTE"],
            shown.iter().map(|it| vec![it.clone()]).collect(),
            more,
            out,
        )?;
    }
    for subscription in all.iter().filter(|_| detail.feeds) {
        let mut feeds: Vec<_> = subscription.feeds.iter().collect();
        feeds.sort_by_key(|it| (it.available, it.replicas.is_none()));
        let (shown, more) = detail.split(&feeds, MAX_ROWS, "feeds");
        let rows = shown.iter().map(|it| {
            let replicas = it
                .replicas
                .map_or("-".to_owned(), |all| format!("{}/{all}", it.ready_replicas));
            vec![
                it.feed.clone(),
                if it.available { "True" } else { "False" }.to_owned(),
                replicas,
            ]
        });
        table(&["FEED", "AVAILABLE", "READY"], rows.collect(), more, out)?;
    }
    Ok(())
}

/// The hub's clock may be ahead, and a condition may change while the report is read.
fn age(since: Timestamp, now: Timestamp) -> String {
    human_duration(now.duration_since(since.min(now)))
}

fn table(
    header: &[&str],
    rows: Vec<Vec<String>>,
    more: Option<String>,
    out: &mut dyn Write,
) -> Result<(), Error> {
    if rows.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    print_table(
        out,
        &header.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>(),
        &rows,
    )?;
    Ok(more.map_or(Ok(()), |more| writeln!(out, "{more}"))?)
}

fn row(it: &SubscriptionStatus) -> Vec<String> {
    let rollout = it.rollout.as_ref().map_or("-".to_owned(), |it| match &*it.phase {
        "" => "Pending".to_owned(),
        "Complete" | "RolledBack" => it.phase.clone(),
        phase => format!(
            "{}, wave {}, {} updated",
            it.waiting.unwrap_or(phase),
            it.wave,
            it.updated
        ),
    });
    let clusters = format!("{}/{}", it.available_clusters, it.clusters);
    vec![
        it.namespace.clone(),
        it.name.clone(),
        it.state.to_owned(),
        clusters,
        rollout,
        it.revision.map_or("-".to_owned(), |number| {
            Name::new(number, it.commit.as_deref()).short()
        }),
    ]
}

fn problem(problem: &Problem, detail: Detail, now: Timestamp, out: &mut dyn Write) -> Result<(), Error> {
    let severity = match problem.severity {
        _ if problem.in_progress => "IN PROGRESS",
        Severity::Error => "ERROR",
        Severity::Warning => "WARNING",
    };
    let age = problem.since.map(|it| format!(" (for {})", age(it, now)));
    writeln!(
        out,
        "{severity}: {}{}",
        sanitize(&problem.summary),
        age.unwrap_or_default()
    )?;
    let pods: Vec<String> = problem.pods.iter().map(pod).collect();
    let hints = Vec::from_iter(
        problem
            .hints
            .iter()
            .map(|it| format!("{}: {}", it.purpose, it.command)),
    );
    for (lines, noun) in [
        (&problem.causes, "causes"),
        (&pods, "causes"),
        (&hints, "commands"),
    ] {
        let (shown, more) = detail.split(lines, MAX_CAUSES, noun);
        for line in shown.iter().chain(&more) {
            writeln!(out, "  {}", sanitize(line))?;
        }
    }

    Ok(writeln!(out)?)
}

fn pod(cause: &PodCause) -> String {
    let container = cause.container.as_ref().map(|it| format!(", container {it}"));
    let colon = if cause.message.is_empty() { "" } else { ": " };
    format!(
        "{} in {}{} ({}){colon}{}",
        cause.reason,
        cause.feed,
        container.unwrap_or_default(),
        cause.clusters.join(", "),
        cause.message
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use fleet_status::overview::{self, Snapshot};
    use serde_json::{Value, json};

    use super::*;

    fn text(snapshot: &Snapshot, detail: Detail) -> String {
        let mut out = Vec::new();
        print(&overview::report(snapshot), detail, snapshot.now, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    fn cluster(index: usize, ready: bool, message: &str) -> Arc<Value> {
        let status = if ready { "True" } else { "False" };
        Arc::new(json!({
            "metadata": {"namespace": format!("ns-{index}"), "name": format!("edge-{index}")},
            "status": {"conditions": [{"type": "Ready", "status": status, "message": message}]},
        }))
    }

    #[test]
    fn five_thousand_clusters_fit_on_a_screen() {
        let clusters = (0..5_000).map(|index| cluster(index, index % 5 != 0, &format!("cause {index}")));
        let bound: Vec<String> = (0..5_000)
            .map(|index| format!("ns-{index}/edge-{index}"))
            .collect();
        let subscription = |index: usize| {
            Arc::new(json!({
                "kind": "Subscription", "metadata": {"namespace": "default", "name": format!("app-{index}")},
                "spec": {"feeds": [{"kind": "Namespace", "name": "shop"}]},
                "status": {"bindingClusters": bound, "completedReleases": if index == 30 { 0 } else { 4_000 },
                    "conditions": [{"type": "Available", "status": "False", "message": "why", "lastTransitionTime": "1969-12-31T00:00:00Z"}]},
            }))
        };
        let snapshot = Snapshot {
            clusters: Some(clusters.collect()),
            subscriptions: (0..40).map(subscription).collect(),
            ..Snapshot::default()
        };
        let shown = text(&snapshot, Detail::default());
        assert!(
            shown.lines().count() < 40 && shown.lines().all(|it| it.len() < 100),
            "{shown}"
        );
        for expected in [
            "ERROR: 1000 clusters are not ready",
            "ERROR: Subscription default/app-30 is not available in 5000 of 5000 clusters",
            "ERROR: 39 Subscriptions are available except in clusters that are not ready",
            "REVISION\ndefault     app-30 ",
            "... and 25 more Subscriptions",
        ] {
            assert!(shown.contains(expected), "{expected}\n{shown}");
        }
        let wide = text(
            &snapshot,
            Detail {
                unlimited: true,
                feeds: false,
            },
        );
        assert_eq!(wide.matches("\ndefault ").count(), 40);
    }

    #[test]
    fn a_time_in_the_future_has_no_age() {
        assert_eq!(age(Timestamp::MAX, Timestamp::UNIX_EPOCH), "0s");
    }

    #[test]
    fn only_the_fleet_counts_zero_clusters() {
        let snapshot = Snapshot {
            clusters: Some(Vec::new()),
            ..Snapshot::default()
        };
        for feeds in [false, true] {
            let shown = text(
                &snapshot,
                Detail {
                    unlimited: false,
                    feeds,
                },
            );
            assert_eq!(shown.contains("0/0 ready"), !feeds, "{shown}");
        }
    }

    #[test]
    fn a_member_cannot_write_escape_sequences_or_lines_of_its_own() {
        let snapshot = Snapshot {
            clusters: Some(vec![cluster(0, false, "\u{1b}[2Jdown\nNo problems.")]),
            ..Snapshot::default()
        };
        let shown = text(&snapshot, Detail::default());
        assert!(
            shown.contains("  edge-0: ^[[2Jdown...\n") && !shown.contains("No problems"),
            "{shown}"
        );
    }
}
