//! `clusters copy-from-argocd`: gives the ManagedClusters what ApplicationSets know of them from Argo CD's cluster Secrets.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;

use adoption::Findings;
use adoption::argocd::{ClusterSecret, SECRET_TYPE};
use application::clusters::confirm_edit;
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::kubernetes::SECRETS;
use fleet_client::clusters::{find_by_name, list};
use fleet_client::{Hub, sanitize};
use gitops::takeover::member;
use k8s_client::{ListOptions, Patch};
use machinery::json::{entries, text};
use machinery::patch::merge_diff;
use machinery::{meta, names};
use serde_json::Value;

use crate::terminal::Terminal;
use crate::{Confirm, Error};

/// Where the Secrets are.
#[derive(Debug)]
pub enum ClusterSecrets {
    Member { cluster: String, namespace: String },
    File(crate::Source),
}

/// Returns them by the names of their clusters.
async fn read(
    hub: &Hub,
    clusters: &[Value],
    from: &ClusterSecrets,
) -> Result<BTreeMap<String, ClusterSecret>, Error> {
    let objects = match from {
        ClusterSecrets::File(file) => crate::read(std::slice::from_ref(file))?,
        ClusterSecrets::Member { cluster, namespace } => {
            let (own, options) = (
                [Arc::new(find_by_name(clusters, cluster)?.clone())],
                ListOptions::labels(format!("{SECRET_TYPE}=cluster")),
            );
            let listed = member::all(hub, &own, async |member| {
                Ok(member
                    .client
                    .list_all(&SECRETS, Some(namespace), &options)
                    .await
                    .map_err(member::describe)?
                    .items)
            });
            listed.await?.concat()
        }
    };
    let (mut all, mut problems) = (BTreeMap::new(), Findings::default());
    for secret in objects.iter().filter_map(ClusterSecret::read) {
        if let Some(other) = problems
            .record(secret)
            .and_then(|it| all.insert(it.name.clone(), it))
        {
            problems.add(format!("two Secrets have the cluster name {:?}", other.name));
        }
    }
    problems.finish()?;
    if all.is_empty() {
        return Err(Error::Missing(format!(
            "no Secret has the label {SECRET_TYPE}=cluster; check --argocd-namespace, or the file"
        )));
    }
    Ok(all)
}

/// Returns a line for each label and annotation that is added or changed.
fn changes(old: &Value, new: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    for (map, word) in [("labels", "label"), ("annotations", "annotation")] {
        for (key, value) in entries(&new["metadata"][map]) {
            match old["metadata"][map][key].as_str() {
                None => lines.push(format!("+ {word} {key}={}", text(value))),
                Some(was) if value != was => {
                    lines.push(format!("~ {word} {key}={} (was {was})", text(value)))
                }
                Some(_) => {}
            }
        }
    }
    lines
}

/// Prints what would change, and the `join` of each cluster that is missing. Unless `is_dry_run`, it then makes the changes.
///
/// # Errors
/// Returns an [`Error`] before any write if a Secret is invalid, the hub would refuse a change, or the user declines.
pub async fn copy_from_argocd(
    hub: &Hub,
    from: &ClusterSecrets,
    is_dry_run: bool,
    confirm: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let (clusters, mut edits) = (list(hub, "").await?, Vec::new());
    for (name, secret) in read(hub, &clusters, from).await? {
        if !secret.reserved.is_empty() {
            hub.warn(&format!(
                "{name}: the hub acts on these keys, so they are not copied: {}",
                secret.reserved.join(", ")
            ));
        }
        if let Err(problem) = names::is_dns1123_subdomain(&name) {
            hub.warn(&format!(
                "{name:?} cannot be the name of a ManagedCluster: {problem}; rename it in Argo CD"
            ));
        } else if clusters.iter().all(|it| meta::name(it) != name) {
            let join = crate::shell::command([
                "join",
                "--name",
                &name,
                "--allow-all",
                "--parent-url",
                &hub.endpoint.server,
            ]);
            writeln!(
                out,
                "{name} has not joined. Apply the output of this there, and then repeat this command:\n  {join}"
            )?;
        } else {
            let live = find_by_name(&clusters, &name)?;
            let edited = secret.apply(live);
            let lines = changes(live, &edited);
            writeln!(out, "{name}: {} change(s)", lines.len())?;
            lines
                .iter()
                .try_for_each(|it| writeln!(out, "  {}", sanitize(it)))?;
            edits.extend((!lines.is_empty()).then_some((live, edited)));
        }
    }
    let failed = |live: &Value| Error::hub(format!("cannot update ManagedCluster {}", meta::name(live)));
    for (live, edited) in &edits {
        let (namespace, patch) = (Some(meta::namespace(live)), merge_diff(live, edited));
        let checked = hub
            .client
            .dry_run_patch(
                &MANAGED_CLUSTERS,
                namespace,
                meta::name(live),
                Patch::Merge,
                &patch,
            )
            .await;
        checked.map_err(failed(live))?;
    }
    if is_dry_run {
        return Ok(writeln!(out, "{} cluster(s) configured (dry run)", edits.len())?);
    }
    let changed = Vec::from_iter(edits.iter().map(|it| it.0));
    out.flush()?;
    confirm.ask(
        "These clusters change as shown:",
        &Vec::from_iter(changed.iter().map(|it| meta::name(it).to_owned())),
    )?;
    let edited = |live: &Value| {
        edits
            .iter()
            .find(|it| it.0 == live)
            .map_or(live, |it| &it.1)
            .clone()
    };
    confirm_edit(hub, &changed, edited, &mut Terminal::new(hub, out, confirm)).await?;
    for (live, edited) in &edits {
        let (namespace, patch) = (Some(meta::namespace(live)), merge_diff(live, edited));
        let written = hub
            .client
            .patch(
                &MANAGED_CLUSTERS,
                namespace,
                meta::name(live),
                None,
                Patch::Merge,
                &patch,
            )
            .await;
        written.map_err(failed(live))?;
    }
    Ok(writeln!(out, "{} cluster(s) configured", edits.len())?)
}
