//! The revisions and problems of Sources.

use std::collections::BTreeMap;

use fleet_api::reasons::READY;
use fleet_api::sources::{COMMIT, EXCLUDED, MODIFIED, REPORTED, SUSPENDED, SYNCED, Source, describe};
use machinery::meta;
use serde_json::Value;

use super::model::{Problem, Severity, SourceStatus};
use super::{Snapshot, cli_args, condition, key, qualified_name, text, transition_time};

/// Describes the commit that has last changed a Source's objects, and names a later one that the Source has taken since.
pub fn describe_applied(source: &Value, subscription: Option<&Value>) -> String {
    let applied = Source::view(source).status().revision();
    match subscription.and_then(|it| meta::annotation(it, COMMIT)) {
        Some(commit) if applied.is_present() && !commit.starts_with(applied.name()) => {
            format!("{commit}; the Source is at {}", applied.name())
        }
        Some(_) | None => describe(applied),
    }
}

/// Returns the command that gives a Source the flag that its failure names.
pub fn set_command(source: &Value) -> Option<String> {
    let problems = Source::view(source).status().problems();
    let all = String::from_iter(
        problems
            .iter()
            .chain([text(&condition(source, SYNCED)["message"])]),
    );
    let flags = [
        ("--remote", "PREFIX"),
        ("--decryption-secret", "NAME"),
        ("--chart-mode", "objects"),
    ];
    let (flag, value) = flags.into_iter().find(|it| all.contains(it.0))?;
    let name = Source::view(source).root().unwrap_or(meta::name(source));
    Some(format!(
        "tombolo source set {name} -n {} {flag} {value}",
        meta::namespace(source)
    ))
}

/// Orders Sources so that each application of a root follows its parent, and returns each with its depth.
pub fn source_tree<'a>(sources: impl IntoIterator<Item = &'a Value>) -> Vec<(usize, &'a Value)> {
    let all = BTreeMap::from_iter(sources.into_iter().map(|it| (key(it), it)));
    let path = |source: &'a Value| {
        let (mut path, mut next) = (Vec::new(), Some(source));
        while let Some(source) = next {
            path.insert(0, key(source));
            let view = Source::view(source);
            let above = view
                .spec()
                .definition()
                .ancestors()
                .iter()
                .chain(view.root())
                .map(|it| (meta::namespace(source), it));
            // Two directories may nest applications in opposite ways.
            next = above
                .filter(|it| !path.contains(it))
                .find_map(|it| all.get(&it).copied());
        }
        path
    };
    let ordered = BTreeMap::from_iter(all.values().map(|it| (path(it), *it)));
    ordered
        .into_iter()
        .map(|(path, source)| (path.len() - 1, source))
        .collect()
}

fn unreported(source: &Value) -> Option<Problem> {
    let reported = Some(condition(source, REPORTED)).filter(|it| it["status"] == "False")?;
    let name = qualified_name(source);
    let summary = format!("Source {name} cannot post its commit status");
    Some(Problem {
        since: transition_time(reported),
        causes: vec![text(&reported["message"]).to_owned()],
        ..Problem::new(
            Severity::Warning,
            "CommitNotReported",
            "Source",
            vec![name],
            summary,
        )
    })
}

/// Lists the applications that a root excludes.
fn exclusion(snapshot: &Snapshot, (namespace, root): (&str, &str), names: Vec<String>) -> Problem {
    let summary = format!(
        "Source {namespace}/{root} excludes {} application(s), and neither updates nor deletes their objects",
        names.len()
    );
    let found = snapshot.sources.iter().find(|it| key(it) == (namespace, root));
    let entries = Vec::from_iter(found.iter().flat_map(|it| Source::view(it).spec().exclude()));
    let mut problem = Problem {
        causes: names.clone(),
        ..Problem::new(Severity::Warning, "SourceExcluded", "Source", names, summary)
    };
    let flags = if entries.is_empty() {
        "NAME".to_owned()
    } else {
        entries.join(" --include ")
    };
    problem.hint(
        "Deliver them again",
        format!("tombolo source set {root} -n {namespace} --include {flags}"),
    );
    problem
}

pub(super) fn check(snapshot: &Snapshot, problems: &mut Vec<Problem>) -> Vec<SourceStatus> {
    let (mut all, mut excluded) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    let subscriptions = BTreeMap::from_iter(snapshot.subscriptions.iter().map(|it| (key(it), it)));
    for (depth, source) in source_tree(snapshot.sources.iter().map(|it| &**it)) {
        let (name, synced) = (qualified_name(source), condition(source, SYNCED));
        all.push(SourceStatus {
            root: Source::view(source).root().map(str::to_owned),
            definition: fleet_api::roots::definition_title(source),
            depth,
            namespace: meta::namespace(source).to_owned(),
            name: meta::name(source).to_owned(),
            state: condition(source, READY)["reason"]
                .as_str()
                .unwrap_or("Pending")
                .to_owned(),
            revision: describe_applied(source, subscriptions.get(&key(source)).copied().map(|it| &**it)),
            remotes: Source::view(source)
                .status()
                .revision()
                .remotes()
                .iter()
                .map(str::to_owned)
                .collect(),
        });
        let causes = Vec::from_iter(
            Source::view(source)
                .status()
                .revision()
                .warnings()
                .iter()
                .map(str::to_owned),
        );
        if !causes.is_empty() {
            let summary = format!("Source {name} has warnings");
            let problem = Problem::new(
                Severity::Warning,
                "SourceWarnings",
                "Source",
                vec![name.clone()],
                summary,
            );
            problems.push(Problem { causes, ..problem });
        }
        problems.extend(unreported(source));
        let (severity, purpose, command) = match text(&synced["reason"]) {
            SYNCED => continue,
            EXCLUDED => {
                let root = (
                    meta::namespace(source),
                    Source::view(source).root().unwrap_or_default(),
                );
                excluded.entry(root).or_default().push(name);
                continue;
            }
            SUSPENDED if meta::annotation(source, application::source::roots::HANDING_BACK).is_some() => {
                (Severity::Warning, "Finish", "hand-back")
            }
            SUSPENDED
                if Source::view(source).root().is_some()
                    && Source::view(source).spec().suspend() != Some(true) =>
            {
                (Severity::Warning, "Resume it in Git, and then", "sync")
            }
            SUSPENDED => (Severity::Warning, "Resume", "resume"),
            MODIFIED => (Severity::Warning, "Restore the commit", "sync --force"),
            "Held" => (Severity::Error, "Fix the cause, and then", "sync"),
            _ => (Severity::Error, "Retry", "sync"),
        };
        let summary = format!("Source {name} is not synced");
        let mut problem = Problem {
            since: transition_time(synced),
            causes: vec![
                synced["message"]
                    .as_str()
                    .unwrap_or("the controllers have not reported on it yet")
                    .to_owned(),
            ],
            ..Problem::new(severity, "SourceNotSynced", "Source", vec![name], summary)
        };
        let listed = Source::view(source).status().problems();
        if !listed.is_empty() {
            problem.causes = listed.iter().map(str::to_owned).collect();
        }
        if let Some(command) = set_command(source) {
            problem.hint("Add the flag", command);
        }
        problem.hint(purpose, format!("tombolo source {command} {}", cli_args(source)));
        problems.push(problem);
    }
    problems.extend(
        excluded
            .into_iter()
            .map(|(root, names)| exclusion(snapshot, root, names)),
    );
    all
}

#[test]
fn a_tree_has_every_source_once() {
    let application = |name: &str, ancestors: &[&str]| serde_json::json!({"metadata": {"name": name}, "spec": {"definition": {"root": "r", "ancestors": ancestors}}});
    let all = [
        serde_json::json!({"metadata": {"name": "r"}}),
        application("a", &["removed", "top"]),
        application("top", &[]),
        application("x", &["y"]),
        application("y", &["x"]),
    ];
    let shown = source_tree(&all)
        .into_iter()
        .map(|(depth, it)| format!("{depth}{} ", meta::name(it)));
    assert_eq!(String::from_iter(shown), "0r 1top 2a 2y 2x ");
}

#[test]
fn a_failed_report_is_a_warning_of_a_synced_source() {
    for (status, expected) in [
        ("False", &[(Severity::Warning, "CommitNotReported")][..]),
        ("True", &[]),
    ] {
        let conditions =
            serde_json::json!([{"type": SYNCED, "reason": SYNCED}, {"type": REPORTED, "status": status}]);
        let sources = vec![serde_json::json!({"status": {"conditions": conditions}}).into()];
        let problems = super::report(&Snapshot {
            sources,
            ..Snapshot::default()
        })
        .problems;
        assert_eq!(
            Vec::from_iter(problems.iter().map(|it| (it.severity, it.reason))),
            expected
        );
    }
}
