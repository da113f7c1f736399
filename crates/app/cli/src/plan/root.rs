//! The dry run and the plan of a root: its tree, all findings, and the plan of each application.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;

use adoption::{Describe as _, Findings, Object};
use application::plan::{Intent, Plan, PlanOptions, Sibling, masked, plan};
use application::source::{Application, roots};
use fleet_api::sources::{RENDERED_DIGEST, SYNCED, Source};
use fleet_client::Hub;
use gitops::roots::Applications;
use machinery::meta;
use serde_json::{Value, json};

use super::PlanFormat;
use super::new_source::connect;
use super::report::{Heading, Report};
use crate::roots::{indent, survey};
use crate::{Error, Format};

/// Prints a document for each application of each directory.
pub(super) fn print_objects(
    all: &Applications,
    show_secrets: bool,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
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
            problems.add(findings.clone());
            print(json!({
                "directory": directory, "application": name, "parent": it.ancestors.first(), "position": it.position,
                "definition": *it.definition, "holds": holds, "findings": findings, "suspendedBy": it.suspended_by, "built": !parts.is_empty(),
                "warnings": Vec::from_iter(parts.iter().flat_map(|it| it.warnings.iter().chain(it.built.iter().flat_map(|it| &it.warnings)))),
                "objects": list(&manifests.objects), "skipped": list(&manifests.skipped),
                "definitions": Vec::from_iter(manifests.definitions.iter().map(|it| &*it.0)),
                "releases": Vec::from_iter(parts.iter().skip(1).map(|it| list(&it.objects))),
            }))?;
        }
    }
    Ok(problems.finish()?)
}

/// What a commit would do to the applications of a root.
#[derive(Default)]
struct Preview<'a> {
    plan: Plan,
    /// Each application's state, and its numbers of objects and releases.
    rows: BTreeMap<&'a str, (&'static str, usize, usize)>,
    problems: Findings,
}

impl<'a> Preview<'a> {
    async fn new(
        hub: &Hub,
        root: &Value,
        all: &'a Applications,
        mut options: PlanOptions,
    ) -> Result<Self, Error> {
        let (mut preview, mut changed) = (
            Self {
                problems: all.findings(),
                ..Self::default()
            },
            Vec::new(),
        );
        crate::roots::warn_of_copies(hub, root).await;
        all.conflicts()
            .iter()
            .for_each(|it| hub.warn(&fleet_client::sanitize(it)));
        let live = roots::deliveries(hub, root).await?;
        let live = BTreeMap::from_iter(live.iter().map(|it| (meta::name(&it.0), it)));
        for (name, planned) in &all.planned {
            let (live, mut source) = (live.get(&**name), planned.source.clone());
            // A Subscription's owner reference needs one.
            meta::set_text(&mut source, "uid", meta::uid(live.map_or(root, |it| &it.0)));
            let application = Application::new(hub, &source);
            let (stored, mut given) = (application.directories().await?, Vec::new());
            for giver in all.givers(name, &stored) {
                given.extend(Application::new(hub, giver).recent_directories().await?);
            }
            let build = all.build(name, &stored, &given);
            build
                .directory
                .warnings
                .iter()
                .for_each(|it| hub.warn(&fleet_client::sanitize(it)));
            let own = Vec::from_iter(
                all.variants(name)
                    .filter(|it| planned.directories.contains(it.0))
                    .map(|it| &it.1.content.parts),
            );
            let state = match live {
                _ if planned.suspended_by.is_some() => "suspended",
                _ if !planned.holds.is_empty() => "held",
                _ if own.is_empty() => "removed",
                Some((source, subscription))
                    if (fleet_status::overview::condition(source, SYNCED)["status"] == "True"
                        || !planned.partial_holds.is_empty())
                        && meta::annotation(subscription, RENDERED_DIGEST)
                            == Some(&planned.digest.to_string()) =>
                {
                    "unchanged"
                }
                Some(_) => "changed",
                None => "new",
            };
            if state == "new"
                && all
                    .variants(name)
                    .any(|it| it.1.content.terms.definitions.is_some())
            {
                hub.warn(&format!("{name} is synced by hand, so the Applications that it defines wait for `tombolo rollout approve {name}`"));
            }
            let objects = own.iter().filter_map(|it| Some(it.first()?.objects.len())).max();
            let releases = own
                .iter()
                .map(|it| it.iter().skip(1).filter(|it| !it.objects.is_empty()).count())
                .max();
            preview
                .rows
                .insert(name, (state, objects.unwrap_or(0), releases.unwrap_or(0)));

            if ["new", "changed", "removed"].contains(&state) {
                options
                    .siblings
                    .push(Sibling::new(hub, &source, build.directory.clone()).await?);
                changed.push((name, source, build));
            }
        }
        for (name, source, mut build) in changed {
            let planned = async {
                let (hub, objects, subscribe) = Application::new(hub, &source)
                    .prepare(std::mem::take(&mut build.directory))
                    .await?;
                options.subscribe = Some(subscribe);
                plan(&hub, objects, Intent::Apply, &options).await
            };
            match Box::pin(planned).await {
                Ok(plan) if plan.subscriptions.is_empty() => {}
                Ok(plan) => {
                    preview.plan.subscriptions.extend(plan.subscriptions);
                    preview.plan.cluster_names = plan.cluster_names;
                }
                Err(error) => {
                    preview.rows.entry(name).and_modify(|it| it.0 = "refused");
                    preview.problems.add(build.problems(error).within(name));
                }
            }
        }
        Ok(preview)
    }

    fn print_tree(&self, all: &Applications, out: &mut (dyn Write + Send)) -> Result<(), Error> {
        let tree = fleet_status::overview::source_tree(all.planned.values().map(|it| &it.source));
        let rows = Vec::from_iter(tree.into_iter().map(|(depth, source)| {
            let (state, objects, releases) = self.rows[meta::name(source)];
            vec![
                indent(depth, meta::name(source)),
                state.to_owned(),
                objects.to_string(),
                releases.to_string(),
            ]
        }));
        crate::output::print_table(
            out,
            &["APPLICATION", "STATE", "OBJECTS", "RELEASES"].map(str::to_owned),
            &rows,
        )
    }
}

/// Prints the tree, and how it differs from the clusters.
pub(super) async fn dry_run(
    hub: &Hub,
    root: &Value,
    all: &Applications,
    options: PlanOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    if all.planned.is_empty() && all.problems.is_empty() {
        return Err(Error::Failed(
            "it selects no cluster; to check its directories without one, add --build-only".to_owned(),
        ));
    }
    let mut preview = Preview::new(hub, root, all, options).await?;
    let variants = all.planned.keys().flat_map(|it| all.variants(it));
    let remotes = BTreeSet::from_iter(
        variants
            .flat_map(|it| &it.1.content.parts)
            .flat_map(|it| &it.built)
            .flat_map(|it| &it.remotes),
    );
    crate::sources::print_remotes(remotes.into_iter().map(String::as_str), out)?;
    preview.print_tree(all, out)?;
    preview
        .problems
        .add(survey::run(hub, root, all, &preview.plan).await?);
    let members = connect(hub, &preview.plan).await?;
    let report = Report::from(preview.plan);
    // Once the old tool is stopped, nothing would deliver to these clusters.
    preview.problems.add(Findings::from_iter(report.holds()));
    let report = report.with_errors(!preview.problems.is_empty());
    report.print_against(&members, Heading::Name, out).await?;
    Ok(preview.problems.finish()?)
}

/// Prints what a working copy would change in a root's applications.
///
/// # Errors
/// As for [`plan()`](super::plan()), and for each application that would be held.
pub async fn plan_checkout(
    hub: &Hub,
    root: &Value,
    (directory, context): (&Path, &gitops::Context),
    options: PlanOptions,
    format: &PlanFormat,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    if let Some(name) = Source::view(root).root() {
        return Err(Error::Usage(format!(
            "Source {} is built by its root; use --subscription {name}",
            meta::name(root)
        )));
    } else if options.subscribe.as_ref().is_some_and(|it| it.to.is_some()) {
        return Err(Error::Usage(
            "--to: the plan of a root is for the clusters that it selects now".to_owned(),
        ));
    }
    let all = gitops::expand_checkout(hub, root, directory, context).await?;
    let preview = Preview::new(hub, root, &all, options).await?;
    if matches!(format, PlanFormat::Other(Format::Table | Format::Wide)) {
        preview.print_tree(&all, out)?;
        writeln!(out)?;
    }
    let report = Report::from(preview.plan).with_errors(!preview.problems.is_empty());
    preview
        .problems
        .finish()
        .map_err(Error::from)
        .and(super::print(&report, format, out))
}
