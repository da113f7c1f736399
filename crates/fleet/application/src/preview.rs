//! Predicts what a rollback, a Rollout's version or an edit of a cluster would change, without writing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use distribution::directories::Directories;
use distribution::revision::version::Version;
use distribution::revision::{Content, changes};
use fleet_api::kubernetes::SECRETS;
use fleet_api::labels::SUBSCRIPTION_UID;
use fleet_api::names::RESERVED_NAMESPACE;
use fleet_client::{Hub, Lister as _};
use machinery::meta;
use serde_json::{Value, json};

use crate::data_loss::DataLoss;
use crate::history::{HistoryError, ObjectChange};
use crate::{Error, applied};

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Preview {
    /// These hold the values of Secrets.
    pub changes: Vec<ObjectChange>,
    /// What is deleted from member clusters with its data.
    pub losses: Vec<String>,
}

impl Preview {
    /// Compares two contents of a Subscription, in the form of its revisions.
    pub(crate) async fn between(
        hub: &Hub,
        subscription: &Value,
        from: &Content,
        to: &Content,
    ) -> Result<Self, Error> {
        let [current, next] = [from, to].map(|content| {
            let mut it = subscription.clone();
            it["spec"]["feeds"] = content.feeds.clone();
            it
        });
        let key = meta::namespaced_name(subscription);
        let mut all = applied::subscriptions(hub, Some(&key.parse()?)).await?;
        all.retain(|it| meta::namespaced_name(it) != key);
        all.push(current);
        let (changes, mut data_loss) = (changes(from, to), DataLoss::new(&all));
        data_loss.write(None, &next);
        for change in &changes {
            change
                .after
                .iter()
                .for_each(|it| data_loss.write(change.before.as_ref(), it));
        }
        let losses = data_loss.lines(hub).await?;
        Ok(Self { changes, losses })
    }

    /// Compares two versions of a Subscription's Rollout. An empty `from` is no version.
    ///
    /// Versions are stored where only administrators may read. For an [impersonated](Hub::impersonating) user they are
    /// read with the impersonator's permissions, and objects that the user may not get have null as their content.
    ///
    /// # Errors
    /// Returns an [`Error`] if a version cannot be read.
    pub async fn of_versions(hub: &Hub, subscription: &Value, from: &str, to: &str) -> Result<Self, Error> {
        let selector = format!("{SUBSCRIPTION_UID}={}", meta::uid(subscription));
        let reader = hub.impersonator.as_ref().unwrap_or(&hub.client);
        let secrets = reader
            .objects(&SECRETS, Some(RESERVED_NAMESPACE), &selector)
            .await;
        let secrets = secrets.map_err(Error::hub("cannot list the Secrets that store the versions"))?;
        let secrets: BTreeMap<&str, &Arc<Value>> = secrets.iter().map(|it| (meta::name(it), it)).collect();
        let [from, to] = [from, to].map(|name| {
            if name.is_empty() {
                return Ok(Content::default());
            }
            let version = Version::load(name, subscription, &|it| secrets.get(it).copied().cloned());
            let version = version.map_err(|error| HistoryError::UnreadableVersion {
                version: name.to_owned(),
                problem: error.to_string(),
            })?;
            Ok::<_, Error>(content(&version, meta::namespace(subscription)))
        });
        let (from, to) = (from?, to?);
        let mut preview = Self::between(hub, subscription, &from, &to).await?;
        let [old, new] = [&from, &to]
            .map(|it| Directories::from_templates(&it.templates).filter(|it| it.parameters.is_empty()));
        if let Some((old, new)) = old
            .or(from.templates.is_empty().then(Directories::default))
            .zip(new)
        {
            // A template shows only one variant of its object.
            let is_listed = |feed| {
                old.objects
                    .iter()
                    .chain(&new.objects)
                    .any(|it| it.content.is_some() && it.feed.is_same(feed))
            };
            let others = preview.changes.iter().filter(|it| {
                it.feed.is_chart()
                    || !is_listed(&it.feed)
                        && !fleet_api::resolver::varies_by_cluster(std::slice::from_ref(&it.feed))
            });
            preview.changes = variant_changes(&old, &new)
                .into_iter()
                .chain(others.cloned())
                .collect();
        }
        if hub.impersonator.is_some() {
            let discovery = hub.discover().await?;
            for change in &mut preview.changes {
                let is_readable = match applied::locate(&discovery, &change.feed) {
                    Ok(it) => hub.can("get", &it.resource, it.namespace.as_deref()).await?,
                    Err(_) => false,
                };
                let states = change.before.iter_mut().chain(&mut change.after);
                states.filter(|_| !is_readable).for_each(|it| *it = Value::Null);
            }
        }
        Ok(preview)
    }

    /// Predicts the effect of editing a ManagedCluster.
    ///
    /// # Errors
    /// Returns an [`Error`] if the hub cannot be read.
    pub async fn of_cluster(hub: &Hub, cluster: &Value, edited: &Value) -> Result<Self, Error> {
        let all = applied::subscriptions(hub, None).await?;
        let mut data_loss = DataLoss::new(&all);
        data_loss.write(Some(cluster), edited);
        Ok(Self {
            changes: Vec::new(),
            losses: data_loss.lines(hub).await?,
        })
    }
}

/// Converts a version to the form of a revision.
fn content(version: &Version, namespace: &str) -> Content {
    let overrides = version.globalizations().iter().map(|stored| {
        let mut it = Value::clone(stored);
        it["metadata"] = json!({"name": meta::name(stored)});
        if fleet_api::overrides::is_override(&it) {
            it["spec"]
                .as_object_mut()
                .into_iter()
                .for_each(|spec| spec.retain(|_, it| !it.is_null()));
            meta::set_text(&mut it, "namespace", namespace);
        }
        it
    });
    Content {
        overrides: Some(overrides.collect()),
        ..Content::of_version(version)
    }
}

/// Returns each distinct change of a manifest in any directory. One that stays in its clusters is not removed.
fn variant_changes(old: &Directories, new: &Directories) -> Vec<ObjectChange> {
    let mut pairs = BTreeSet::new();
    for (name, listing) in new.directories.iter().filter(|it| it.1.error.is_none()) {
        let [mut before, after] = [old, new].map(|all| {
            let indexes = all.directories.get(name).into_iter().flat_map(|it| &it.objects);
            BTreeMap::from_iter(
                indexes.filter_map(|it| Some((all.objects.get(*it)?.feed.identity_text(), *it))),
            )
        });
        pairs.extend(
            after
                .into_iter()
                .map(|(identity, index)| (before.remove(&identity), Some(index))),
        );
        let removed = before.into_values().filter(|index| {
            !listing
                .skipped
                .iter()
                .any(|it| it.is_same(&old.objects[*index].feed))
        });
        pairs.extend(removed.map(|it| (Some(it), None)));
    }
    let change = |(before, after): (Option<usize>, Option<usize>)| {
        let both = [
            before.map(|it| &old.objects[it]),
            after.map(|it| &new.objects[it]),
        ];
        let (feed, [before, after]) = (
            both[1].or(both[0])?.feed.clone(),
            both.map(|it| it?.content.clone()),
        );
        (before != after && !feed.is_chart()).then_some(ObjectChange { feed, before, after })
    };
    pairs.into_iter().filter_map(change).collect()
}

#[test]
fn a_change_of_any_variant_is_shown_once() {
    let feed = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "a"});
    let stored = |listings: [Value; 3]| {
        let (objects, all) = (
            [0, 1].map(|it| json!({"feed": feed, "content": it})),
            Value::from_iter(["a", "b", "c"].into_iter().zip(listings)),
        );
        serde_json::from_value(json!({"path": "", "objects": objects, "directories": all})).unwrap()
    };
    let has = |index: usize| json!({"objects": [index]});
    for (listing, expected) in [
        (has(1), vec![Some(json!(1))]),
        (json!({}), vec![None]),
        (json!({"skipped": [feed]}), vec![]),
    ] {
        let found = variant_changes(
            &stored([0; 3].map(has)),
            &stored([has(0), listing.clone(), listing]),
        );
        assert_eq!(Vec::from_iter(found.into_iter().map(|it| it.after)), expected);
    }
}
