//! Removes or releases the delivered objects and Helm releases of a cluster that leaves the fleet.

use std::collections::BTreeSet;
use std::time::Duration;

use clock::Env;
use deletion::{Hub, KeepReason};
use deployer::outcome::Problem;
use deployer::{Removal, RemovalResult, release};
use fleet_api::kubernetes::{NAMESPACES, SECRETS};
use fleet_api::{apps, labels};
use helm_plan::markers;
use helm_plan::spec::Target;
use helm_plan::stored::{self, StoredRevision};
use k8s_client::{CancellationToken, Client, ListOptions};
use machinery::meta;
use tokio::time::Instant;

use super::{LeaveOptions, LeaveReport};

/// How long the deletion of applied objects is waited for, and how often it is checked.
const REMOVAL_TIMEOUT: Duration = Duration::from_mins(2);
const REMOVAL_PERIOD: Duration = Duration::from_millis(500);

/// Marks the Helm releases so that they can be found without the hub. Returns whether leaving can proceed.
pub(super) async fn prepare(
    member: &Client,
    hub_and_id: Option<(&Client, &str)>,
    options: &LeaveOptions,
    report: &mut LeaveReport,
) -> bool {
    if let Some((hub, cluster_id)) = hub_and_id
        && let Err(error) = mark_releases(member, hub, cluster_id).await
    {
        report.record("the Helm releases".to_owned(), Err(error));
    }
    let selector = ListOptions::labels(format!(
        "{},{}={}",
        markers::selector(),
        fleet_api::annotations::ORIGIN,
        markers::CREATED
    ));
    if options.remove_objects
        && member
            .list_all(&SECRETS, None, &selector)
            .await
            .is_ok_and(|it| !it.items.is_empty())
        && let Err(error) = options.helm.check().await
    {
        report
            .remaining
            .push(format!("the Helm releases cannot be uninstalled: {error}"));
    }
    report.remaining.is_empty()
}

/// Sets the ownership markers on the release of each HelmRelease. Older agents set none, and a stopped agent has not
/// seen the latest edits.
async fn mark_releases(member: &Client, hub: &Client, cluster_id: &str) -> Result<(), k8s_client::Error> {
    let selector = ListOptions::labels(format!("{}={cluster_id}", labels::CLUSTER_ID));
    for namespace in hub.list_all(&NAMESPACES, None, &selector).await?.items {
        let all = hub
            .list_all(
                &apps::HELM_RELEASES,
                Some(meta::name(&namespace)),
                &ListOptions::default(),
            )
            .await?;
        let all: Vec<_> = all.items.into_iter().map(std::sync::Arc::new).collect();
        for (release, target) in all.iter().filter_map(|it| Some((it, Target::claimed_by(it)?))) {
            let namespace = Some(target.namespace.as_str());
            let secrets = member
                .list_all(
                    &SECRETS,
                    namespace,
                    &ListOptions::labels(stored::selector(&target)),
                )
                .await?;
            let Ok(Some(stored)) = StoredRevision::newest(secrets.items) else {
                continue;
            };
            let secret = markers::marked(&stored, markers::origin(release, &stored), release, &all);
            if secret != stored.secret {
                member
                    .replace(&SECRETS, namespace, meta::name(&secret), &secret)
                    .await?;
            }
        }
    }
    Ok(())
}

/// Removes or releases everything that Descriptions applied, with the deployer's rules and order. Returns whether it
/// handled everything.
pub(super) async fn dispose(member: &Client, options: &LeaveOptions, report: &mut LeaveReport) -> bool {
    let found = match deployer::find_applied(member).await {
        Ok(found) => found,
        Err(error) => {
            report.record("the applied objects".to_owned(), Err(error));
            return false;
        }
    };
    let unlisted = found.missed.iter().chain(&found.unavailable);
    report
        .remaining
        .extend(unlisted.map(|kind| format!("applied objects of {kind}: they cannot be listed")));
    let before = report.remaining.len();
    let hub = std::sync::Arc::new(if options.remove_objects {
        Hub::default()
    } else {
        Hub::keeping(KeepReason::Inherited("the cluster"))
    });
    let uninstall = options
        .helm
        .uninstaller(member, &Env::system(), &CancellationToken::new());
    let mut ids: Vec<_> = found.objects.into_iter().map(|(_, id)| id).collect();
    let mut deadline = Instant::now() + REMOVAL_TIMEOUT;
    let mut requested = BTreeSet::new();
    while !ids.is_empty() {
        let mut results = Removal::new(member, &ids, &hub).run().await;
        for (id, result) in results
            .iter_mut()
            .filter(|(_, result)| *result == RemovalResult::Uninstall)
        {
            *result = match uninstall(release::target(id), None).await {
                Ok(()) => RemovalResult::Deleted,
                Err(message) => RemovalResult::Failed(Problem::Rejected {
                    id: id.clone(),
                    message,
                }),
            };
            deadline = Instant::now() + REMOVAL_TIMEOUT;
        }
        let is_last_pass = Instant::now() >= deadline
            || results
                .iter()
                .any(|(_, result)| matches!(result, RemovalResult::Failed(_)));
        ids.clear();
        for (id, result) in results {
            match result {
                RemovalResult::Absent if !requested.contains(&id) => {}
                RemovalResult::Absent | RemovalResult::Deleted => report.removed.push(id.to_string()),
                RemovalResult::Released(_) if report.kept.contains(&id.to_string()) => {}
                RemovalResult::Released(KeepReason::Inherited(_)) => report.kept.push(id.to_string()),
                RemovalResult::Released(reason) => report.kept.push(format!("{id}: {reason}")),
                RemovalResult::Failed(problem) => report.remaining.push(problem.to_string()),
                RemovalResult::Pending(live) if is_last_pass => report
                    .remaining
                    .push(Problem::deletion_pending(&live).to_string()),
                RemovalResult::Queued | RemovalResult::Waiting(_) if is_last_pass => {
                    report
                        .remaining
                        .push(format!("{id}: other objects must be deleted first"));
                }
                RemovalResult::Pending(_) | RemovalResult::Queued | RemovalResult::Waiting(_) => {
                    requested.insert(id.clone());
                    ids.push(id);
                }
                // These cannot occur, because nothing is needed any more.
                RemovalResult::HandedOver(_)
                | RemovalResult::Held(_)
                | RemovalResult::Deferred
                | RemovalResult::WaitingForRelease(_)
                | RemovalResult::Uninstall => {}
            }
        }
        if !ids.is_empty() {
            tokio::time::sleep(REMOVAL_PERIOD).await;
        }
    }
    found.missed.is_empty() && report.remaining.len() == before
}
