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

use super::report::Report;
use crate::Error;

/// What a dry run prints.
#[derive(Debug, Clone, Copy)]
pub enum DryRunOutput {
    /// What would change in the clusters.
    Changes,
    /// What was built, which the hub has not checked.
    Objects { show_secrets: bool },
}

/// Prints what a Source would deliver, and what that would change in each cluster. Nothing is written.
///
/// # Errors
/// Returns an [`Error`] with all that keeps the newest commit from being applied.
pub async fn dry_run(
    hub: &Hub,
    name: &SubscriptionName,
    operation: Operation,
    output: DryRunOutput,
    helm: Helm,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let written = change(hub, name, operation, DryRunMode::Server).await?;
    let source = &written.object;
    let owner = fleet_client::teams::tenancy(&hub.client)
        .await?
        .owner(meta::namespace(source));
    let fetched = gitops::fetch_newest(hub, source, &owner, &helm, now).await?;
    let options = PlanOptions {
        helm: Some(helm),
        now: Some(now),
        ..PlanOptions::default()
    };
    let last_line = format!(
        "source.{}/{} {} (dry run)",
        SOURCES.group, name.name, written.action
    );
    if Source::view(source).is_root() {
        let all = fetched.expand(hub, source, gitops::ManualParents::Synced).await?;
        if let DryRunOutput::Objects { show_secrets } = output {
            return super::root::print_objects(&all, show_secrets, out);
        }
        writeln!(out, "built {}", sanitize(&fetched.description))?;
        super::root::dry_run(hub, source, &all, options, out).await?;
        return Ok(writeln!(out, "{last_line}")?);
    }
    let mut built = fetched.build(source).await?;
    built.build.directory.warnings.iter().for_each(|it| hub.warn(it));
    if let DryRunOutput::Objects { show_secrets } = output {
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
            ..options
        };
        let plan = plan(&scoped, objects, Intent::Apply, &options)
            .await
            .map_err(refused)?;
        let members = connect(hub, &plan).await?;
        Report::from(plan)
            .print_against(&members, super::report::Heading::Clusters, out)
            .await?;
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
