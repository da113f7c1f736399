//! The problems of a report, with links to where they can be examined. Pure.

use fleet_api::rollouts::Rollout;
use fleet_status::overview::{
    self, PodCause, Report, Severity, Snapshot, SubscriptionStatus, pluralize, qualified_name,
};

use machinery::meta;

use super::{Location, href};
use crate::view::{Block, Cell, Health, Problem, Section, Status, link};

/// The most causes, and commands, that one problem shows.
const MAX_LINES: usize = 12;
const PER_PAGE: usize = 8;

fn health(problem: &overview::Problem) -> Health {
    match problem.severity {
        _ if problem.in_progress => Health::Busy,
        Severity::Error => Health::Error,
        Severity::Warning => Health::Warning,
    }
}

/// The badge beside a page's title.
pub(super) fn overall(report: &Report) -> Status {
    let worst = report.problems.iter().map(health).min();
    let count = report
        .problems
        .iter()
        .filter(|it| Some(health(it)) == worst)
        .count();
    match worst {
        Some(Health::Error) => Health::Error.status(pluralize(count, "error", "errors")),
        Some(Health::Warning) => Health::Warning.status(pluralize(count, "warning", "warnings")),
        Some(_) => Health::Busy.status("Changes in progress"),
        None if report.skipped.is_empty() => Health::Ok.status("No problems"),
        None => Health::Ok.status("No problems in what you may see"),
    }
}

pub(super) fn app_status(application: &SubscriptionStatus, report: &Report) -> Status {
    if application.healthy {
        return Health::Ok.status("Available");
    }
    let name = format!("{}/{}", application.namespace, application.name);
    let mut problems = report.problems.iter();
    let matching = problems.find(|it| it.reason == application.state && it.objects.contains(&name));
    match matching.map_or(Health::Error, health) {
        Health::Busy => Health::Busy.status("Updating"),
        health @ (Health::Error | Health::Warning | Health::Neutral | Health::Ok) => {
            health.status(humanize(application.state))
        }
    }
}

/// Turns `NotAvailable` into `Not available`.
pub(super) fn humanize(reason: &str) -> String {
    let letters = reason.chars().enumerate().flat_map(|(index, c)| {
        let starts_word = index > 0 && c.is_ascii_uppercase();
        [
            starts_word.then_some(' '),
            Some(if starts_word { c.to_ascii_lowercase() } else { c }),
        ]
    });
    letters.flatten().collect()
}

fn cluster_page(object: &str) -> String {
    match object {
        overview::HUB_NAME => "/hub".to_owned(),
        member => format!("/clusters/{member}"),
    }
}

fn page_of(problem: &overview::Problem, snapshot: &Snapshot) -> Option<String> {
    let [object] = &problem.objects[..] else {
        return None;
    };
    match &*problem.kind {
        "Subscription" | "Source" => Some(format!("/applications/{object}")),
        "ManagedCluster" | "PediaCluster" => Some(cluster_page(object)),
        "Rollout" => {
            let rollout = snapshot
                .rollouts
                .iter()
                .find(|it| qualified_name(it) == *object)?;
            Some(format!(
                "/applications/{}/{}",
                meta::namespace(rollout),
                Rollout::view(rollout).spec().subscription()
            ))
        }
        _ => None,
    }
}

fn pod(cause: &PodCause) -> Cell {
    let container = cause
        .container
        .as_ref()
        .map(|it| format!(", container {it}"))
        .unwrap_or_default();
    let message = if cause.message.is_empty() {
        String::new()
    } else {
        format!(": {}", cause.message)
    };
    let object = href::Object {
        cluster: cause.clusters.first().map_or("", |it| it),
        api_version: "v1",
        kind: "Pod",
        namespace: &cause.namespace,
        name: &cause.pod,
    };
    let clusters = cause.clusters.join(", ");
    link(
        format!(
            "{} in {}{container} ({clusters}){message}",
            cause.reason, cause.feed
        ),
        object.href(),
    )
    .into()
}

fn causes(problem: &overview::Problem) -> Vec<Cell> {
    let texts = problem
        .causes
        .iter()
        .take(MAX_LINES)
        .map(|it| Cell::Text(it.clone()));
    let mut cells = Vec::from_iter(texts.chain(problem.pods.iter().take(MAX_LINES).map(pod)));
    let more = problem.causes.len() + problem.pods.len() - cells.len();
    cells.extend((more > 0).then(|| format!("and {more} more").into()));
    let links = problem
        .objects
        .iter()
        .take(MAX_LINES)
        .filter_map(|it| match &*problem.kind {
            "Subscription" => Some(link(it, format!("/applications/{it}"))),
            "ManagedCluster" => Some(link(it.rsplit('/').next()?, cluster_page(it))),
            _ => None,
        });
    let links = Vec::from_iter(links);
    cells.extend((links.len() > 1).then(|| Cell::Names(String::new(), links)));
    cells
}

pub(super) fn section(report: &Report, snapshot: &Snapshot, location: &Location) -> Section {
    let all = &report.problems;
    let (shown, pager) = location.paginate("problems", all, PER_PAGE);
    let problem = |it: &overview::Problem| {
        let other_page = page_of(it, snapshot).filter(|href| *href != location.path);
        Problem {
            status: health(it)
                .status(&it.summary)
                .link(other_page.unwrap_or_default()),
            since: it.since.map(|it| Cell::Time(it.to_string())),
            causes: causes(it),
            hints: it
                .hints
                .iter()
                .take(MAX_LINES)
                .map(|it| (it.purpose, it.command.clone()))
                .collect(),
        }
    };
    let problems = (!all.is_empty()).then(|| Block::Problems(shown.iter().map(problem).collect()));
    let skipped = (!report.skipped.is_empty()).then(|| {
        Block::Notice(
            Health::Neutral
                .status("Not checked")
                .note(report.skipped.join(", ")),
        )
    });
    Section::new("Problems", [problems, pager, skipped].into_iter().flatten())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use fleet_api::cause::{self, Cause, Reason};
    use jiff::{SignedDuration, Timestamp};
    use serde_json::json;

    use super::*;

    #[test]
    fn unavailable_is_an_error_after_the_grace_period_unless_rolling_out() {
        let (early, late) = (SignedDuration::from_secs(15), SignedDuration::from_mins(10));
        let starting = || Cause::from(Reason::Other("starting".to_owned()));
        let forbidden = Cause::needs_permission(Some("a/b"), "forbidden");
        for (age, phase, cause, expected) in [
            (early, "Complete", starting(), "Updating"),
            (late, "Complete", starting(), "Not available"),
            (late, "Progressing", Reason::NothingDelivered.into(), "Updating"),
            (late, "Failed", Reason::NothingDelivered.into(), "Not available"),
            (early, "Progressing", forbidden, "Not available"),
        ] {
            let metadata = json!({"namespace": "n", "name": "a"});
            let mut available =
                json!({"type": "Available", "status": "False", "lastTransitionTime": "1970-01-01T00:00:00Z"});
            cause::set(&mut available, &[vec![cause].into()]);
            let status = json!({"bindingClusters": ["m/c"], "conditions": [available]});
            let snapshot = Snapshot {
                subscriptions: vec![Arc::new(
                    json!({"metadata": metadata, "spec": {"feeds": [{}]}, "status": status}),
                )],
                rollouts: vec![Arc::new(
                    json!({"metadata": metadata, "spec": {"subscription": "a"}, "status": {"phase": phase}}),
                )],
                now: Timestamp::UNIX_EPOCH + age,
                ..Snapshot::default()
            };
            let report = overview::report(&snapshot);
            assert_eq!(
                app_status(&report.subscriptions[0], &report).text,
                expected,
                "{phase} {available}"
            );
        }
    }
}
