//! `source add --from TOOL --dry-run`: all that stands in the way of a takeover.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::atomic::{AtomicUsize, Ordering};

use adoption::{Describe as _, Finding, Findings, Object};
use application::plan::masked;
use fleet_api::sources::Source;
use fleet_api::teams::Owner;
use fleet_client::{Hub, sanitize};
use gitops::roots::Applications;
use gitops::{Fetched, ManualParents};
use serde_json::{Value, json};

use super::new_source::{DryRunOptions, DryRunOutput, connect};
use super::report::{Heading, Report};
use super::root::{Preview, State};
use super::summary::{Outcome, Summary};
use crate::progress::during;
use crate::roots::survey::{self, Found};
use crate::{Confirm, Error};

/// A tree with more applications is printed only among the details.
const MAX_SMALL_TREE: usize = 20;

/// A commit of a root, with all that the user has let the dry run fetch.
struct Expanded {
    fetched: Fetched,
    all: Applications,
    /// What the root lacks, and the dry run has fetched all the same.
    assumed: Findings,
}

/// Expands a root. While that finds remotes or objects in the clusters that the root lacks, it offers to go on with them, because
/// they may name further ones.
async fn expand(
    hub: &Hub,
    root: &mut Value,
    owner: &Owner,
    options: &DryRunOptions,
) -> Result<Expanded, Error> {
    let (mut assumed, mut copies) = (Findings::default(), Vec::new());
    loop {
        let fetch = gitops::fetch_newest(hub, root, owner, &options.helm, options.now);
        let mut fetched = during(|| "Fetching the repository".to_owned(), fetch).await?;
        fetched.assumed_copies.clone_from(&copies);
        let progress = || format!("Building: {} done", fetched.finished_builds());
        let all = during(progress, fetched.expand(hub, root, ManualParents::Synced)).await?;

        let mut found = all.findings();
        found.add(crate::roots::missing_credentials(hub, root, &found, &copies).await);
        let (remotes, objects) = (
            &found.remotes() - &assumed.remotes(),
            &found.copies() - &assumed.copies(),
        );
        let offer = Vec::from_iter(
            remotes
                .iter()
                .map(|it| format!("fetch from {it}"))
                .chain(objects.iter().map(|it| format!("read {it} in the clusters"))),
        );
        let is_offered = options.confirm == Confirm::Ask && !offer.is_empty();
        if !is_offered
            || options
                .confirm
                .ask(
                    "To see further, and without storing anything, the dry run can:",
                    &offer,
                )
                .is_err()
        {
            assumed.add(Findings::from_iter(
                found.iter().filter(|it| it.needs_input()).cloned(),
            ));
            return Ok(Expanded {
                fetched,
                all,
                assumed,
            });
        }
        root["spec"]["remotes"] = Source::view(root)
            .spec()
            .remotes()
            .iter()
            .chain(remotes)
            .collect();
        for object in objects {
            match crate::roots::preview_copies(hub, root, object).await {
                Ok(read) => copies.extend(read),
                Err(error) => hub.warn(&error.to_string()),
            }
        }
        assumed.add(Findings::from_iter(
            found.iter().filter(|it| it.needs_input()).cloned(),
        ));
    }
}

fn outcome(
    all: &Applications,
    preview: &Preview<'_>,
    held: &BTreeSet<&str>,
    changing: &BTreeSet<&str>,
    name: &str,
) -> Outcome {
    match preview.rows[name].state {
        State::Excluded => Outcome::Excluded,
        State::Suspended => Outcome::Suspended,
        State::Held | State::Refused => Outcome::Held,
        _ if held.contains(name) || !all.planned[name].partial_holds.is_empty() => Outcome::Held,
        State::Unchanged => Outcome::Unchanged,
        _ if all.variants(name).any(|it| it.1.gate.approval.is_some()) => Outcome::Approval,
        _ if changing.contains(name) => Outcome::Changed,
        State::New | State::Changed | State::Removed => Outcome::Unchanged,
    }
}

/// Returns what each remote has resolved to.
fn remotes(all: &Applications) -> BTreeSet<&str> {
    let parts = all
        .planned
        .keys()
        .flat_map(|it| all.variants(it))
        .flat_map(|it| &it.1.content.parts);
    parts
        .flat_map(|it| &it.built)
        .flat_map(|it| &it.remotes)
        .map(String::as_str)
        .collect()
}

fn documents(findings: &[Finding]) -> Value {
    let document = |it: &Finding| {
        let mut document = json!(it);
        document["message"] = it.to_string().into();
        document
    };
    findings.iter().map(document).collect()
}

pub(super) async fn dry_run(
    hub: &Hub,
    mut root: Value,
    owner: &Owner,
    options: &DryRunOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let Expanded {
        fetched,
        all,
        assumed,
    } = expand(hub, &mut root, owner, options).await?;
    if let DryRunOutput::Objects { show_secrets } = options.output {
        return print_objects(&all, show_secrets, out);
    } else if options.output != DryRunOutput::Json {
        writeln!(out, "built {}", sanitize(&fetched.description))?;
    }
    if all.planned.is_empty() && all.problems.is_empty() {
        return Err(Error::Failed(
            "it selects no cluster; to check its directories without one, add --build-only".to_owned(),
        ));
    }
    let (quiet, count) = (hub.clone().with_warnings(|_| {}), all.planned.len());
    let done = AtomicUsize::default();
    let planning = Box::pin(Preview::new(&quiet, &root, &all, options.for_plan(), &done));
    let mut preview = during(
        || format!("Planning application {} of {count}", done.load(Ordering::Relaxed)),
        planning,
    )
    .await?;
    let plan = std::mem::take(&mut preview.plan);
    let (surveyed, report) = during(
        || format!("Comparing {count} application(s) with the clusters"),
        async {
            let (surveyed, members) = (
                survey::run(&quiet, &root, &all, &plan).await?,
                connect(&quiet, &plan).await?,
            );
            Ok::<_, Error>((surveyed, Report::from(plan).compare(&members).await))
        },
    )
    .await?;

    // Once the old tool is stopped, nothing would deliver to the clusters that are held.
    let holds = Findings::from_iter(report.holds().into_iter().map(|it| it.1));
    let empty_generators = all
        .expansion
        .instances
        .values()
        .map(|it| it.empty_generators.clone())
        .collect();
    let found = Found {
        errors: Findings::from_iter([assumed, surveyed.errors, preview.problems.clone(), holds]),
        warnings: Findings::from_iter([
            surveyed.warnings,
            Findings::from_iter(all.unused_exclusions()),
            empty_generators,
            preview.warnings.clone(),
            report.warnings(),
            quiet.warnings().into_iter().collect(),
        ]),
    };
    let report = report.with_errors(!found.errors.is_empty());
    let (held, changing) = (
        report.holds().into_iter().map(|it| it.0).collect(),
        report.changing(),
    );
    let summary = Summary {
        outcomes: preview
            .rows
            .keys()
            .map(|it| (*it, outcome(&all, &preview, &held, &changing, it)))
            .collect(),
        is_complete: options.output == DryRunOutput::Details,
        arguments: &options.arguments,
        found,
    };
    if options.output == DryRunOutput::Json {
        let applications = Vec::from_iter(preview.rows.iter().map(|(name, row)| json!({
            "name": name, "definition": all.planned[*name].definition, "outcome": summary.outcomes[name].name(),
            "state": row.state.name(), "objects": row.objects, "releases": row.releases,
        })));
        let document = json!({
            "commit": fetched.target.id, "remotes": remotes(&all), "applications": applications, "plan": report.document(),
            "errors": documents(&summary.found.errors), "warnings": documents(&summary.found.warnings), "commands": summary.commands(),
        });
        writeln!(out, "{document:#}")?;
    } else {
        if summary.is_complete {
            crate::sources::print_remotes(remotes(&all).into_iter(), out)?;
            preview.print_tree(&all, |_| true, out)?;
            report.print_compared(Heading::Name, out)?;
        } else if count <= MAX_SMALL_TREE {
            preview.print_tree(&all, |_| true, out)?;
        }
        writeln!(out, "{}\n{}", summary.counts().join("\n"), report.conclusion())?;
        out.flush()?;
        summary.warnings().iter().for_each(|it| hub.warn(it));
    }
    summary.failure().map_or(Ok(()), |it| Err(Error::Failed(it)))
}

/// Prints a document for each application of each directory.
fn print_objects(all: &Applications, show_secrets: bool, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let show = |it: &Object| {
        if show_secrets {
            Value::clone(it)
        } else {
            masked(Value::clone(it))
        }
    };
    let list = |all: &[Object]| Vec::from_iter(all.iter().map(show));
    let (mut print, mut problems) = (
        |it: Value| write!(out, "---\n{}", codec::yaml::to_string(&it)),
        Findings::default(),
    );
    for (directory, tree) in &all.expansion.directories {
        if let Err(error) = tree {
            problems.add(error.clone().within(format!("directory {directory}")));
            print(json!({"directory": directory, "error": error.to_string(), "findings": error}))?;
        }
        for (name, it) in tree.iter().flatten() {
            let (parts, manifests) = (
                &it.content.parts,
                it.content.parts.first().cloned().unwrap_or_default(),
            );
            let findings = Findings::from_iter([it.holds.clone(), it.release_holds.clone()]);
            let holds = Vec::from_iter(findings.iter().map(ToString::to_string));
            if !it.is_excluded {
                problems.add(findings.clone());
            }
            print(json!({
                "directory": directory, "application": name, "parent": it.ancestors.first(), "position": it.position,
                "definition": *it.definition, "holds": holds, "findings": findings, "suspendedBy": it.suspended_by, "excluded": it.is_excluded, "built": !parts.is_empty(),
                "warnings": Vec::from_iter(parts.iter().flat_map(|it| it.warnings.iter().chain(it.built.iter().flat_map(|it| &it.warnings)))),
                "objects": list(&manifests.objects), "skipped": list(&manifests.skipped),
                "definitions": Vec::from_iter(manifests.definitions.iter().map(|it| &*it.0)),
                "releases": Vec::from_iter(parts.iter().skip(1).map(|it| list(&it.objects))),
            }))?;
        }
    }
    Ok(problems.finish()?)
}
