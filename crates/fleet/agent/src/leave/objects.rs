//! The delivered objects and Helm releases of a cluster that leaves.

use std::collections::BTreeSet;
use std::time::Duration;

use api::kubernetes::{NAMESPACES, SECRETS};
use api::{apps, labels};
use charts::marks;
use charts::spec::Target;
use charts::stored::{self, Stored};
use clock::Env;
use deployer::outcome::Problem;
use deployer::{KeepReason, Needs, Removal, RemovalResult, release};
use kubeio::{CancellationToken, Client, ListOptions};
use machinery::meta;
use tokio::time::Instant;

use super::{Leaving, Left};

/// How long the deletion of applied objects is waited for, and how often it is checked.
const REMOVAL_TIMEOUT: Duration = Duration::from_mins(2);
const REMOVAL_PERIOD: Duration = Duration::from_millis(500);

/// Makes the releases findable without the hub; answers whether they can be dealt with.
pub(super) async fn prepare(
    child: &Client,
    hub: Option<(&Client, &str)>,
    leaving: &Leaving,
    left: &mut Left,
) -> bool {
    if let Some((parent, cluster_id)) = hub
        && let Err(error) = mark_releases(child, parent, cluster_id).await
    {
        left.note("the Helm releases".to_owned(), Err(error));
    }
    let ours = ListOptions::labels(format!(
        "{},{}={}",
        marks::selector(),
        api::annotations::ORIGIN,
        marks::CREATED
    ));
    if leaving.remove_objects
        && child
            .list_all(&SECRETS, None, &ours)
            .await
            .is_ok_and(|it| !it.items.is_empty())
        && let Err(error) = leaving.helm.check().await
    {
        left.remaining
            .push(format!("the Helm releases cannot be uninstalled: {error}"));
    }
    left.remaining.is_empty()
}

/// Marks the release of each HelmRelease. Earlier agents did not, and a stopped one has not seen the latest edits.
async fn mark_releases(child: &Client, parent: &Client, cluster_id: &str) -> Result<(), kubeio::Error> {
    let selector = ListOptions::labels(format!("{}={cluster_id}", labels::CLUSTER_ID));
    for namespace in parent.list_all(&NAMESPACES, None, &selector).await?.items {
        let all = parent
            .list_all(
                &apps::HELM_RELEASES,
                Some(meta::name(&namespace)),
                &ListOptions::default(),
            )
            .await?;
        let all: Vec<_> = all.items.into_iter().map(std::sync::Arc::new).collect();
        for (release, target) in all.iter().filter_map(|it| Some((it, Target::claimed_by(it)?))) {
            let namespace = Some(target.namespace.as_str());
            let secrets = child
                .list_all(
                    &SECRETS,
                    namespace,
                    &ListOptions::labels(stored::selector(&target)),
                )
                .await?;
            let Ok(Some(stored)) = Stored::newest(secrets.items) else {
                continue;
            };
            let secret = marks::marked(&stored, marks::origin(release, &stored), release, &all);
            if secret != stored.secret {
                child
                    .replace(&SECRETS, namespace, meta::name(&secret), &secret)
                    .await?;
            }
        }
    }
    Ok(())
}

/// Removes or releases everything that comes from a Description, by the deployer's decision and in its order; answers
/// whether nothing of that is left.
pub(super) async fn dispose(child: &Client, leaving: &Leaving, left: &mut Left) -> bool {
    let found = match deployer::find_applied(child).await {
        Ok(found) => found,
        Err(error) => {
            left.note("the applied objects".to_owned(), Err(error));
            return false;
        }
    };
    let unlisted = found.missed.iter().chain(&found.unavailable);
    left.remaining
        .extend(unlisted.map(|kind| format!("applied objects of {kind}: they cannot be listed")));
    let before = left.remaining.len();
    let needs = if leaving.remove_objects {
        Needs::default()
    } else {
        Needs::keeping(KeepReason::Inherited("the cluster"))
    };
    let uninstall = leaving
        .helm
        .uninstaller(child, &Env::system(), &CancellationToken::new());
    let mut ids: Vec<_> = found.objects.into_iter().map(|(_, id)| id).collect();
    let mut deadline = Instant::now() + REMOVAL_TIMEOUT;
    let mut requested = BTreeSet::new();
    while !ids.is_empty() {
        let mut fates = Removal::new(child, &ids, &needs).run().await;
        for (id, fate) in fates
            .iter_mut()
            .filter(|(_, fate)| *fate == RemovalResult::Uninstall)
        {
            *fate = match uninstall(release::target(id)).await {
                Ok(()) => RemovalResult::Deleted,
                Err(message) => RemovalResult::Failed(Problem::Rejected {
                    id: id.clone(),
                    message,
                }),
            };
            deadline = Instant::now() + REMOVAL_TIMEOUT;
        }
        let gives_up = Instant::now() >= deadline
            || fates
                .iter()
                .any(|(_, fate)| matches!(fate, RemovalResult::Failed(_)));
        ids.clear();
        for (id, fate) in fates {
            match fate {
                RemovalResult::Absent if !requested.contains(&id) => {}
                RemovalResult::Absent | RemovalResult::Deleted => left.removed.push(id.to_string()),
                RemovalResult::Released(_) if left.kept.contains(&id.to_string()) => {}
                RemovalResult::Released(KeepReason::Inherited(_)) => left.kept.push(id.to_string()),
                RemovalResult::Released(why) => left.kept.push(format!("{id}: {why}")),
                RemovalResult::Failed(problem) => left.remaining.push(problem.to_string()),
                RemovalResult::Pending(live) if gives_up => {
                    left.remaining.push(Problem::deletion_pending(&live).to_string())
                }
                RemovalResult::Queued | RemovalResult::Waiting(_) if gives_up => {
                    left.remaining
                        .push(format!("{id}: other objects must be deleted first"));
                }
                RemovalResult::Pending(_) | RemovalResult::Queued | RemovalResult::Waiting(_) => {
                    requested.insert(id.clone());
                    ids.push(id);
                }
                // Nothing is needed any more.
                RemovalResult::HandedOver(_)
                | RemovalResult::Held(_)
                | RemovalResult::Deferred
                | RemovalResult::Uninstall => {}
            }
        }
        if !ids.is_empty() {
            tokio::time::sleep(REMOVAL_PERIOD).await;
        }
    }
    found.missed.is_empty() && left.remaining.len() == before
}
