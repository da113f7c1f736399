//! The `clusters remove`, `cordon` and `uncordon` commands. They change a ManagedCluster, and the controllers do the
//! rest.

use std::io::Write;
use std::time::Duration;

use application::clusters::{Scheduling, confirm_edit, replacements, set_scheduling, with_scheduling};
use fleet_api::annotations::{EXPEL, KEEP};
use fleet_api::apps::{DESCRIPTIONS, Description};
use fleet_api::clusters::{MANAGED_CLUSTERS, is_ready};
use fleet_api::entry::{self, Entry};
use fleet_api::feed::Feed;
use fleet_api::finalizers::DEREGISTRATION;
use k8s_client::{DeleteOptions, Patch};
use machinery::meta;
use serde_json::{Value, json};

use crate::terminal::Terminal;
use crate::{Confirm, DeliveredObjects, Error};
use fleet_client::{Hub, Lister as _};

/// The number of polls, and the interval between them, before a removal is left to finish in the background.
const REMOVAL_POLL_ATTEMPTS: u32 = 240;
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Cordons or uncordons clusters.
///
/// # Errors
/// Fails before changing anything if a name is unknown or the user declines. Otherwise returns the error of the first
/// rejected update.
pub async fn cordon(
    hub: &Hub,
    names: &[String],
    desired: Scheduling,
    confirm: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let all = fleet_client::clusters::list(hub, "").await?;
    let selected: Result<Vec<&Value>, _> = names
        .iter()
        .map(|name| fleet_client::clusters::find_by_name(&all, name))
        .collect();
    let action = match desired {
        Scheduling::Cordoned => "cordoned",
        Scheduling::Uncordoned => "uncordoned",
    };
    let selected = selected?;
    let edited = |it: &Value| with_scheduling(it, desired);
    confirm_edit(hub, &selected, edited, &mut Terminal::new(hub, out, confirm)).await?;
    for cluster in selected {
        let name = meta::name(cluster);
        let changed = set_scheduling(hub, cluster, desired).await?;
        writeln!(
            out,
            "cluster {name} {}{action}",
            if changed { "" } else { "already " }
        )?;
    }
    Ok(())
}

/// Removes a cluster from the fleet, and waits a minute for that to finish.
///
/// # Errors
/// Returns an [`Error`] if the cluster is unknown, the user declines, its objects cannot be kept, or the hub rejects a
/// request.
pub async fn remove_cluster(
    hub: &Hub,
    name: &str,
    delivered: DeliveredObjects,
    confirm: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let cluster = fleet_client::clusters::find(hub, name).await?;
    let (namespace, name) = (Some(meta::namespace(&cluster)), meta::name(&cluster));
    let failed = || Error::hub(format!("cannot remove cluster {name:?}"));
    let has = |annotation: &str| meta::annotation(&cluster, annotation) == Some("true");
    if delivered == DeliveredObjects::Keep && !has(KEEP) {
        if meta::is_deleting(&cluster) || !meta::has_finalizer(&cluster, DEREGISTRATION) {
            return Err(Error::Failed(format!(
                "cannot keep the objects of cluster {name:?}: its removal has already begun, or the hub does not run \
                 Tombolo's controllers"
            )));
        }
        let body = json!({"metadata": {"uid": meta::uid(&cluster), "annotations": {KEEP: "true"}}});
        hub.client
            .patch(&MANAGED_CLUSTERS, namespace, name, None, Patch::Merge, &body)
            .await
            .map_err(failed())?;
    }
    let keep = delivered == DeliveredObjects::Keep || has(KEEP) || has(EXPEL);
    if confirm == Confirm::Ask {
        replacements(hub, &cluster)
            .await?
            .iter()
            .for_each(|it| hub.warn(it));
    }
    if !keep && confirm == Confirm::Ask {
        let descriptions = hub
            .client
            .objects(&DESCRIPTIONS, namespace, "")
            .await
            .map_err(failed())?;
        let applications = descriptions
            .iter()
            .filter(|it| fleet_api::teams::set_up_by(it).is_none());
        let to_delete: Vec<String> = applications.flat_map(|it| objects_with_data(it)).collect();
        let heading = format!(
            "Removing cluster {name} deletes these in it, unless they are marked to be kept or existed before \
             (--keep-objects keeps everything):"
        );
        confirm.ask(&heading, &to_delete)?;
    }
    if !keep && !is_ready(&cluster) {
        hub.warn(&format!(
            "cluster {name:?} is not ready, so its objects may stay in it"
        ));
    }
    let options = DeleteOptions {
        uid: Some(meta::uid(&cluster).to_owned()),
        ..DeleteOptions::background()
    };
    hub.client
        .delete(&MANAGED_CLUSTERS, namespace, name, &options)
        .await
        .map_err(failed())?;
    let kept = if keep { "; its objects stay in it" } else { "" };
    for _ in 0..REMOVAL_POLL_ATTEMPTS {
        if hub
            .client
            .get_opt(&MANAGED_CLUSTERS, namespace, name)
            .await
            .map_err(failed())?
            .is_none()
        {
            return Ok(writeln!(
                out,
                "cluster {name} removed{kept}; `tombolo join --name {name}` lets it join again"
            )?);
        }
        tokio::time::sleep(REMOVAL_POLL_INTERVAL).await;
    }
    Ok(writeln!(
        out,
        "cluster {name} is still being removed{kept}; `tombolo clusters` lists it until that has finished"
    )?)
}

/// Describes the objects of a Description that hold data.
fn objects_with_data(description: &Value) -> Vec<String> {
    let feeds: Vec<Feed> = if Description::view(description).is_helm() {
        Description::view(description)
            .spec()
            .charts()
            .iter()
            .map(|chart| chart.feed())
            .collect()
    } else {
        let is_kept = |it: &Entry| {
            it.clone()
                .into_visible()
                .is_some_and(|it| meta::annotation(&it, KEEP) == Some("true"))
        };
        entry::entries(description)
            .filter(|it| !is_kept(it))
            .map(|it| it.feed())
            .collect()
    };
    feeds
        .iter()
        .filter(|it| fleet_api::data::needs_confirmation(it))
        .map(application::data_loss::describe)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prompt_lists_objects_with_data_that_are_not_kept() {
        let raw = [
            ("Namespace", "false"),
            ("ConfigMap", "false"),
            ("PersistentVolumeClaim", "true"),
        ]
        .map(|(kind, keep)| {
            let metadata = json!({"name": "shop", "annotations": {KEEP: keep}});
            Entry::Object(json!({"apiVersion": "v1", "kind": kind, "metadata": metadata})).to_raw()
        });
        assert_eq!(
            objects_with_data(&json!({"spec": {"raw": raw}})),
            ["Namespace shop"]
        );
        let charts =
            json!({"spec": {"deployer": "Helm", "charts": [{"namespace": "default", "name": "db"}]}});
        assert_eq!(
            objects_with_data(&charts),
            ["the Helm release of HelmChart default/db"]
        );
    }
}
