//! Predicts what a rollback, a Rollout's version or a cluster's new labels would change, without writing.

use std::collections::BTreeMap;
use std::sync::Arc;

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
        let mut preview = Self::between(hub, subscription, &from?, &to?).await?;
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

    /// Predicts the effect of replacing a ManagedCluster's labels.
    ///
    /// # Errors
    /// Returns an [`Error`] if the hub cannot be read.
    pub async fn of_labels(hub: &Hub, cluster: &Value, relabeled: &Value) -> Result<Self, Error> {
        let all = applied::subscriptions(hub, None).await?;
        let mut data_loss = DataLoss::new(&all);
        data_loss.write(Some(cluster), relabeled);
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
