//! Whether this program could replace the running agent. It writes nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::kubernetes::{SECRETS, SELF_SUBJECT_ACCESS_REVIEWS as REVIEWS};
use fleet_api::{install, labels, names};
use k8s_client::{Client, ListOptions};
use machinery::json::{items, strings};
use machinery::meta;
use serde_json::json;

use crate::{Config, Error, HubConnector, registration};

const ATTEMPTS: usize = 5;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);

/// # Errors
/// If it lacks a permission in the member, or does not reach the hub with the stored credential.
pub async fn check(config: &Config, member: &Client, hub: &dyn HubConnector) -> Result<(), Error> {
    let missing = missing_permissions(config, member)
        .await
        .map_err(Error::context("review the agent's permissions"))?;
    if !missing.is_empty() {
        return Err(Error::Upgrade(format!(
            "the agent lacks permissions on {}; in the cluster, apply the output of `tombolo join --print-rights` with the flags of its join",
            Vec::from_iter(missing).join(", ")
        )));
    }
    for _ in 1..ATTEMPTS {
        if reach_hub(config, member, hub).await.is_ok() {
            return Ok(());
        }
        tokio::time::sleep(super::POLL_PERIOD).await;
    }
    reach_hub(config, member, hub).await
}

pub(super) async fn reach_hub(config: &Config, member: &Client, hub: &dyn HubConnector) -> Result<(), Error> {
    let stored = member
        .get(&SECRETS, Some(&config.namespace), names::PARENT_CLUSTER_SECRET)
        .await
        .map_err(Error::context("read the stored credential"))?;
    let (id, url) = (
        meta::label(&stored, labels::CLUSTER_ID).unwrap_or_default(),
        &config.hub_url,
    );
    let membership = registration::load(config, id, &stored)
        .ok_or_else(|| Error::Upgrade(format!("the cluster has no credential for {url}")))?;
    let read = async {
        hub.connect(&membership.credential)?
            .list(
                &MANAGED_CLUSTERS,
                Some(&membership.namespace),
                &ListOptions::default(),
            )
            .await
    };
    let answer = tokio::time::timeout(ATTEMPT_TIMEOUT, read)
        .await
        .map_err(|_| Error::Upgrade(format!("cannot reach the hub: {url} does not answer")))?;
    answer.map(drop).map_err(Error::context("reach the hub"))
}

/// Returns the resources on which this release's roles allow more than the cluster does.
async fn missing_permissions(
    config: &Config,
    member: &Client,
) -> Result<BTreeSet<String>, k8s_client::Error> {
    let mut missing = BTreeSet::new();
    for role in install::agent_roles() {
        let namespace = (meta::kind(&role) == "Role").then_some(&config.namespace);
        for rule in items(&role["rules"]) {
            for name in strings(&rule["resources"]) {
                let (resource, subresource) = name.split_once('/').unwrap_or((name, ""));
                let all = Vec::from_iter(
                    strings(&rule["apiGroups"])
                        .flat_map(|group| strings(&rule["verbs"]).map(move |it| (group, it))),
                );
                for (group, verb) in all {
                    let attributes = json!({"namespace": namespace, "group": group, "resource": resource, "subresource": subresource, "verb": verb});
                    let review = json!({"apiVersion": REVIEWS.api_version(), "kind": REVIEWS.kind, "spec": {"resourceAttributes": attributes}});
                    if member.create(&REVIEWS, None, &review).await?["status"]["allowed"] != true {
                        missing.insert(format!("{group}/{name}").trim_start_matches('/').to_owned());
                    }
                }
            }
        }
    }
    Ok(missing)
}
