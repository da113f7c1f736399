//! Compares the objects that a plan adds with those that the clusters already have, so that an exact takeover shows no
//! difference.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use codec::protobuf::{self, QuantityFormatters, Stage};
use fleet_api::argocd;
use fleet_api::feed::Feed;
use fleet_api::labels::CREATED_BY;
use futures::{FutureExt as _, StreamExt as _};
use k8s_client::{Client, Discovery, Patch};
use machinery::meta;
use machinery::quantity::Quantity;
use runtime::Chain;
use serde_json::Value;

use super::fields::{self, Field};
use super::{ChangeKind, ClusterChange};
use crate::write::comparable_content;

const CONCURRENT_CLUSTERS: usize = 16;
/// How long a cluster may take for its discovery, and for each object.
const TIMEOUT: Duration = Duration::from_secs(15);
/// It owns no field, so its dry run removes none, like the deployer's first apply.
const FIELD_MANAGER: &str = "tombolo-dry-run";

/// A way to read a member.
#[derive(Debug)]
pub enum Access {
    /// Its API server, which also dry-runs each change.
    Tunnel(Client),
    /// Search's copy, which lacks some kinds and the values of Secrets.
    Search(Client),
}

/// Replaces the additions of objects that exist by their differences. `members` has the ways to read each cluster, by its
/// namespace and in order of preference. Returns the remarks for each cluster, in order.
pub async fn compare(
    clusters: &mut [ClusterChange],
    members: &BTreeMap<String, Vec<Access>>,
) -> Vec<BTreeSet<String>> {
    let all = Vec::from_iter(clusters.iter_mut().map(|it| {
        let ways = members.get(&it.cluster.namespace).map_or(&[][..], Vec::as_slice);
        compare_cluster(it, ways).boxed()
    }));
    futures::stream::iter(all)
        .buffered(CONCURRENT_CLUSTERS)
        .collect()
        .await
}

async fn compare_cluster(cluster: &mut ClusterChange, ways: &[Access]) -> BTreeSet<String> {
    if cluster.added.is_empty() {
        return BTreeSet::new();
    }
    for access in ways {
        if let Ok(Ok(discovery)) = tokio::time::timeout(TIMEOUT, access.client().discover()).await
            && !discovery.resources.is_empty()
        {
            return access.compare(cluster, &discovery).await;
        }
    }
    ["Neither a tunnel nor search shows what exists, so all objects are listed as new".to_owned()].into()
}

impl Access {
    fn client(&self) -> &Client {
        let (Self::Tunnel(client) | Self::Search(client)) = self;
        client
    }

    fn is_search(&self) -> bool {
        matches!(self, Self::Search(_))
    }

    async fn compare(&self, cluster: &mut ClusterChange, discovery: &Discovery) -> BTreeSet<String> {
        let mut notes = BTreeSet::from_iter(
            self.is_search()
                .then(|| "Compared with search's copy, which may be stale or partial".to_owned()),
        );
        let applications = argocd_applications(&cluster.added);
        for object in std::mem::take(&mut cluster.added) {
            let feed = Feed::from_object(&object);
            // It moves out of a release.
            cluster.objects.retain(|it| {
                !matches!(it.kind, ChangeKind::Removed | ChangeKind::RemovedAfter(_))
                    || !it.object.is_same(&feed)
            });
            // A chart's hook is no state to compare, and often deletes itself.
            let is_hook = meta::annotation(&object, "helm.sh/hook").is_some()
                && meta::label(&object, CREATED_BY).is_none();
            let is_unserved = !self.is_search()
                && meta::annotation(&object, fleet_api::roots::IF_SERVED).is_some()
                && !discovery
                    .resources
                    .iter()
                    .any(|it| it.resource.kind == feed.kind && it.resource.api_version() == feed.api_version);
            if is_hook || is_unserved {
                cluster.objects.retain(|it| it.object != feed);
                continue;
            }
            // Such a Job runs again.
            if feed.is_chart()
                || is_argocd_hook(&object)
                || fleet_api::run::is_job(&object) && meta::annotation(&object, fleet_api::run::RUN).is_some()
            {
                continue;
            }
            let (live, fields) =
                match tokio::time::timeout(TIMEOUT, self.difference(&object, discovery)).await {
                    Ok(Ok(Some(found))) => found,
                    Ok(Ok(None)) => continue,
                    Ok(Err(problem)) => {
                        notes.insert(format!("{feed} is listed as new, but {problem}"));
                        continue;
                    }
                    Err(_) => {
                        notes.insert(format!(
                            "No response within {TIMEOUT:?}, so the remaining objects are listed as new"
                        ));
                        break;
                    }
                };
            let release = helm_plan::ownership::release_of(&live);
            for change in cluster
                .objects
                .iter_mut()
                .filter(|it| it.kind == ChangeKind::Added)
            {
                if change.object == feed {
                    change.kind = ChangeKind::Changed(fields.clone());
                } else if change.object.is_chart()
                    && release
                        .as_ref()
                        .is_some_and(|it| it.may_be_of(&change.object.name))
                {
                    change.kind = ChangeKind::Changed(Vec::new());
                }
            }
        }
        cluster
            .objects
            .retain(|it| it.kind != ChangeKind::Changed(Vec::new()));
        // An exact takeover runs no hook.
        for [objects, hooks] in applications.values() {
            if !objects.is_empty() && !cluster.objects.iter().any(|it| objects.contains(&it.object)) {
                cluster
                    .objects
                    .retain(|it| it.kind != ChangeKind::Added || !hooks.contains(&it.object));
            }
        }
        notes
    }

    /// Returns the live object and what an apply changes in it, or `None` if it does not exist.
    async fn difference(
        &self,
        object: &Value,
        discovery: &Discovery,
    ) -> Result<Option<(Value, Vec<Field>)>, String> {
        let mut resources = discovery.resources.iter().map(|it| &it.resource);
        let resource = match resources
            .find(|it| it.kind == meta::kind(object) && it.api_version() == meta::api_version(object))
        {
            Some(it) if !self.is_search() || it.kind != "Secret" => it,
            Some(_) | None if self.is_search() => return Err("search does not store its content".to_owned()),
            Some(_) | None => return Ok(None),
        };
        let (namespace, name) = (
            resource.namespaced.then(|| meta::namespace(object)),
            meta::name(object),
        );
        let live = self.client().get_opt(resource, namespace, name).await;
        let Some(live) = live.map_err(|it| format!("it cannot be read: {}", Chain(&it)))? else {
            return Ok(None);
        };
        let mut desired = deployer::preview::configuration(object.clone(), &live);
        meta::ensure_metadata(&mut desired).remove("namespace");
        let patch = Patch::Apply {
            manager: FIELD_MANAGER.to_owned(),
            force: true,
        };
        let applied = match self {
            Self::Search(_) => None,
            Self::Tunnel(client) => match client
                .dry_run_patch(resource, namespace, name, patch, &desired)
                .await
            {
                Ok(applied) => Some(applied),
                Err(error) if error.is_forbidden() => None,
                Err(error) => {
                    return Err(format!(
                        "it exists, and the cluster refuses {}",
                        refusal(&error, object, &live)
                    ));
                }
            },
        };
        let fields = diff(&live, &applied.unwrap_or_else(|| overlay(&live, &desired)));
        Ok(Some((live, fields)))
    }
}

fn is_argocd_hook(object: &Value) -> bool {
    fleet_api::run::is_job(object)
        && argocd::application_of(object)
            .and(meta::annotation(object, argocd::HOOK))
            .is_some()
}

/// Returns the ordinary objects, and the Jobs that are hooks, of each of Argo CD's Applications.
fn argocd_applications(objects: &[Arc<Value>]) -> BTreeMap<String, [Vec<Feed>; 2]> {
    let mut all = BTreeMap::<_, [Vec<_>; 2]>::new();
    for object in objects {
        if let Some(name) = argocd::application_of(object) {
            all.entry(name.to_owned()).or_default()[usize::from(is_argocd_hook(object))]
                .push(Feed::from_object(object));
        }
    }
    all
}

/// Says what a cluster refuses. Its message may quote a Secret, or a whole pod template.
fn refusal(error: &k8s_client::Error, object: &Value, live: &Value) -> String {
    let fields = Vec::from_iter(
        error
            .api()
            .iter()
            .flat_map(|it| &it.causes)
            .map(|it| &*it.field)
            .filter(|it| !it.is_empty()),
    );
    match &fields[..] {
        [] => {
            let redactor = crate::mask::Redactor::default()
                .with_object(object)
                .with_object(live);
            format!("the update: {}", redactor.apply(&Chain(error).to_string()))
        }
        fields => format!("to update {} in place", fields.join(", ")),
    }
}

/// Estimates the result of an apply: the fields that `desired` omits, such as defaults, keep their values.
fn overlay(live: &Value, desired: &Value) -> Value {
    match (live, desired) {
        (Value::Object(old), Value::Object(new)) => {
            let new = new.iter().map(|(key, it)| (key.clone(), overlay(&live[key], it)));
            old.clone().into_iter().chain(new).collect()
        }
        (Value::Array(old), Value::Array(new)) => {
            let item = |(index, new): (usize, &Value)| {
                let same = old
                    .get(index)
                    .into_iter()
                    .chain(old)
                    .find(|it| it["name"] == new["name"]);
                overlay(same.unwrap_or_default(), new)
            };
            new.iter().enumerate().map(item).collect()
        }
        _ => desired.clone(),
    }
}

/// Compares two states as an API server stores them, without the label and annotations that Tombolo adds.
fn diff(live: &Value, applied: &Value) -> Vec<Field> {
    let canonical = |it: &Value| Some(Quantity::from_json(it).ok()?.to_string());
    let [old, new] = [live, applied].map(|object| {
        let mut object = comparable_content(object);
        let formatters = QuantityFormatters {
            single: canonical,
            in_resource_list: canonical,
        };
        // An invalid value is compared as it is written.
        let _invalid = protobuf::normalize(&mut object, formatters, Stage::Stored);
        meta::ensure_annotations(&mut object)
            .retain(|key, _| !key.starts_with("apps.tombolo.io/") && key != argocd::TRACKING_ID);
        meta::ensure_map(&mut object["metadata"], "labels").remove(CREATED_BY);
        object
    });
    fields::diff(&old, &new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_ignores_only_what_the_server_fills_in_or_normalizes() {
        let pod = |spec: &str| {
            codec::yaml::parse_one(&format!("{{apiVersion: v1, kind: Pod, spec: {{{spec}}}}}")).unwrap()
        };
        let live = pod(
            "dnsPolicy: Default, containers: [{name: a, args: ['1', b], resources: {limits: {cpu: 500m}}}]",
        );
        for (spec, expected) in [
            (
                "hostPID: false, containers: [{name: a, env: [], resources: {limits: {cpu: 0.5}}}]",
                "",
            ),
            ("enableServiceLinks: false", "spec.enableServiceLinks"),
            (
                "containers: [{name: a, args: ['1.0', b]}]",
                "spec.containers[a].args[0]",
            ),
            (
                "containers: [{name: a, args: ['1']}]",
                "spec.containers[a].args[1]",
            ),
            ("containers: [{name: b}, {name: a}]", "spec.containers[b]"),
        ] {
            let paths = diff(&live, &overlay(&live, &pod(spec)))
                .into_iter()
                .map(|it| it.path);
            assert_eq!(String::from_iter(paths), expected, "{spec}");
        }
    }
}
