//! `source add --dry-run`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use application::DryRunMode;
use application::plan::live::Access;
use application::plan::{Intent, Plan, PlanOptions, plan};
use application::source::{Application, Operation, change};
use fleet_api::clusters::ManagedCluster;
use fleet_api::sources::{SOURCES, Source};
use fleet_client::{Hub, SubscriptionName, sanitize};
use helm::Helm;
use jiff::Timestamp;
use machinery::meta;

use super::report::{Heading, Report};
use crate::{Confirm, Error};

/// What a dry run prints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DryRunOutput {
    /// What would change in the clusters. For a root, only the summary.
    Changes,
    /// For a root: its tree, and every change and finding.
    Details,
    /// The same as a document.
    Json,
    /// What was built, which the hub has not checked.
    Objects { show_secrets: bool },
}

/// How a dry run works, and what it prints.
pub struct DryRunOptions {
    pub output: DryRunOutput,
    /// Whether it offers to fetch what a root lacks.
    pub confirm: Confirm,
    /// The arguments of the command, which its summary repeats with the missing flags.
    pub arguments: Vec<String>,
    pub helm: Helm,
    pub now: Timestamp,
}

impl DryRunOptions {
    pub(super) fn for_plan(&self) -> PlanOptions {
        PlanOptions {
            helm: Some(self.helm.clone()),
            now: Some(self.now),
            ..PlanOptions::default()
        }
    }
}

/// Prints what a Source would deliver, and what that would change in each cluster. Nothing is written.
///
/// # Errors
/// Returns an [`Error`] with all that keeps the newest commit from being applied.
pub async fn dry_run(
    hub: &Hub,
    name: &SubscriptionName,
    operation: Operation,
    options: &DryRunOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let written = change(hub, name, operation, DryRunMode::Server).await?;
    let source = &written.object;
    let owner = fleet_client::teams::tenancy(&hub.client)
        .await?
        .owner(meta::namespace(source));

    let last_line = format!(
        "source.{}/{} {} (dry run)",
        SOURCES.group, name.name, written.action
    );
    if Source::view(source).is_root() {
        Box::pin(super::new_root::dry_run(
            hub,
            source.clone(),
            &owner,
            options,
            out,
        ))
        .await?;
        let is_text = matches!(options.output, DryRunOutput::Changes | DryRunOutput::Details);
        if is_text {
            writeln!(out, "{last_line}")?;
        }
        return Ok(());
    }
    let fetched = gitops::fetch_newest(hub, source, &owner, &options.helm, options.now).await?;
    let mut built = fetched.build(source).await?;
    built.build.directory.warnings.iter().for_each(|it| hub.warn(it));
    if let DryRunOutput::Objects { show_secrets } = options.output {
        for object in built.build.directory.objects {
            let object = if show_secrets {
                object
            } else {
                application::plan::masked(object)
            };
            write!(out, "---\n{}", codec::yaml::to_string(&object))?;
        }
        return Ok(());
    }
    writeln!(out, "built {}", sanitize(&fetched.description))?;
    crate::sources::print_remotes(built.remotes.iter().map(String::as_str), out)?;
    let (application, directory) = (
        Application::new(hub, source),
        std::mem::take(&mut built.build.directory),
    );

    let refused = |error| Error::from(built.build.problems(error));
    if Source::view(source).targets_hub() {
        let applied = application.apply_to_hub(
            directory.objects,
            owner.bounds().map(|it| &**it),
            DryRunMode::Server,
        );
        for feed in applied.await.map_err(refused)? {
            writeln!(out, "  + {feed}")?;
        }
    } else {
        let (scoped, objects, subscribe) = application.prepare(directory.clone()).await.map_err(refused)?;
        let mut counts = BTreeMap::new();
        for feed in application.feeds(&directory).await? {
            *counts.entry(feed.kind).or_insert(0) += 1;
        }
        let counts = Vec::from_iter(counts.iter().map(|(kind, count)| format!("{count} {kind}")));
        writeln!(out, "Objects: {}", counts.join(", "))?;
        let options = PlanOptions {
            subscribe: Some(subscribe),
            ..options.for_plan()
        };
        let plan = plan(&scoped, objects, Intent::Apply, &options)
            .await
            .map_err(refused)?;
        let members = connect(hub, &plan).await?;
        let report = Report::from(plan).compare(&members).await;
        report.print_compared(Heading::Clusters, out)?;
        writeln!(out, "{}", report.conclusion())?;
    }
    Ok(writeln!(out, "{last_line}")?)
}

/// Returns the ways to read each cluster of a plan, by its namespace.
pub(super) async fn connect(hub: &Hub, plan: &Plan) -> Result<BTreeMap<String, Vec<Access>>, Error> {
    let planned = BTreeSet::from_iter(
        plan.subscriptions
            .iter()
            .flat_map(|it| &it.clusters)
            .map(|it| &*it.cluster.namespace),
    );
    let mut members = BTreeMap::new();
    for cluster in fleet_client::clusters::list(hub, "").await? {
        let (namespace, name) = (meta::namespace(&cluster), meta::name(&cluster));
        if planned.contains(namespace) {
            let tunnel = fleet_client::member_client(
                hub,
                namespace,
                ManagedCluster::view(&cluster).spec().cluster_id(),
            )
            .await;
            // Search knows a cluster by its name.
            let is_unique = plan.cluster_names.iter().filter(|it| *it == name).count() == 1;
            let search = is_unique.then(|| {
                hub.client
                    .with_prefix(&format!("{}/resources/clusters/{name}", find::API))
            });
            members.insert(
                namespace.to_owned(),
                tunnel
                    .map(Access::Tunnel)
                    .into_iter()
                    .chain(search.map(Access::Search))
                    .collect(),
            );
        }
    }
    Ok(members)
}
