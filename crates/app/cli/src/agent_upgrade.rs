//! The `clusters upgrade` command.

use std::io::Write;
use std::time::Duration;

use application::agent_upgrade::{Member, Request, start};
use fleet_api::clusters::ManagedCluster;
use fleet_api::install::agent_image;
use fleet_api::kubernetes::DEPLOYMENTS;
use fleet_api::names::{AGENT, SYSTEM_NAMESPACE};
use fleet_client::Hub;
use futures::StreamExt as _;
use machinery::meta;
use serde_json::Value;

use crate::Error;
use crate::output::print_table;

const CONCURRENT_READS: usize = 32;
const READ_TIMEOUT: Duration = Duration::from_secs(10);

async fn read(hub: &Hub, cluster: Value) -> Member {
    let deployment = async {
        let client = fleet_client::member_client(
            hub,
            meta::namespace(&cluster),
            ManagedCluster::view(&cluster).spec().cluster_id(),
        )
        .await
        .ok()?;
        // The hub may answer a get with NotFound too.
        let all = client
            .list_all(
                &DEPLOYMENTS,
                Some(SYSTEM_NAMESPACE),
                &k8s_client::ListOptions::default(),
            )
            .await
            .ok()?;
        Some(
            all.items
                .into_iter()
                .find(|it| meta::name(it) == AGENT)
                .unwrap_or_default(),
        )
    };
    Member {
        deployment: tokio::time::timeout(READ_TIMEOUT, deployment)
            .await
            .ok()
            .flatten(),
        cluster,
    }
}

/// Starts an upgrade of agents, and lists what becomes of each cluster.
///
/// # Errors
/// Returns an [`Error`] if no cluster is selected, or the hub refuses the upgrade.
pub async fn upgrade_agents(
    hub: &Hub,
    names: &[String],
    selector: Option<&str>,
    request: &Request,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let clusters = futures::stream::iter(crate::clusters::select_or_all(hub, names, selector).await?);
    let members: Vec<_> = clusters
        .map(|it| read(hub, it))
        .buffered(CONCURRENT_READS)
        .collect()
        .await;
    let started = Box::pin(start(hub, request, &members)).await?;
    let row = |it: &Member| {
        let image = it
            .deployment
            .as_ref()
            .map_or("<unknown>", |it| agent_image(it).unwrap_or("<none>"));
        let action = if image == request.image {
            "verify that it keeps this image"
        } else {
            "upgrade"
        };
        let action = it
            .skip_reason()
            .map_or(action.to_owned(), |it| format!("skipped: {it}"));
        vec![meta::name(&it.cluster).to_owned(), image.to_owned(), action]
    };
    print_table(
        out,
        &["CLUSTER", "CURRENT IMAGE", "ACTION"].map(str::to_owned),
        &Vec::from_iter(members.iter().map(row)),
    )?;
    if let Some(name) = started {
        writeln!(
            out,
            "Follow it with `tombolo rollout status {name} -w`. `tombolo status` shows the cause of a failure."
        )?;
    }
    Ok(())
}
