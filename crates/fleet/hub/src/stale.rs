//! Marks the status of Subscriptions as stale while the controllers cannot have seen an edit. Otherwise `kubectl wait`
//! would succeed on the status of the previous version.

use std::time::Duration;

use clock::Env;
use distribution::Feed;
use distribution::labels::is_reference_label;
use fleet_api::apps::Manifest;
use fleet_api::apps::{AVAILABLE_DETAILS, SUBSCRIPTIONS};
use fleet_api::kubernetes::LEASES;
use fleet_api::names::{CONTROLLERS, SYSTEM_NAMESPACE};
use fleet_api::resolver::Resolver;
use k8s_client::{Client, Error, ListOptions, Patch};
use machinery::meta;
use runtime::Chain;
use serde_json::Value;
use tokio::time::Instant;

const EDITED: &str = "a template was edited, and the controllers have not seen that yet";
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The number of attempts at a write that conflicts with the controllers' or the scheduler's.
const ATTEMPTS: usize = 5;

#[derive(Debug, Clone)]
pub(crate) struct Marker {
    pub(crate) client: Client,
    pub(crate) env: Env,
}

impl Marker {
    /// Marks the users of an edited Manifest. Its labels only select them, because a template's author can add labels.
    /// Those among the `known` Subscriptions are read by name, which spares the API server a scan.
    pub(crate) async fn mark_users(&self, manifest: &Value, known: &[&Value]) -> Result<(), Error> {
        let edited = Feed::from_object(Manifest::view(manifest).template());
        let is_user = |it: &Value| Resolver::new(it).delivers(&edited, manifest);
        for (uid, kind) in meta::labels(manifest).into_iter().flatten() {
            if *kind == *SUBSCRIPTIONS.kind && is_reference_label(uid, kind) {
                let named = known.iter().copied().find(|it| meta::uid(it) == uid);
                self.mark(uid, named, is_user, EDITED).await?;
            }
        }
        Ok(())
    }

    /// Marks a Subscription that has got a new copy of a template.
    pub(crate) async fn mark_edited(&self, subscription: Value) {
        if let Err(error) = self.mark_one(subscription, EDITED).await {
            tracing::warn!(error = %Chain(&error), "cannot mark the status of a Subscription as stale");
        }
    }

    async fn mark(
        &self,
        selector: &str,
        named: Option<&Value>,
        filter: impl Fn(&Value) -> bool,
        message: &str,
    ) -> Result<(), Error> {
        let options = ListOptions {
            omit: AVAILABLE_DETAILS,
            field_selector: named
                .map(|it| format!("metadata.name={}", meta::name(it)))
                .unwrap_or_default(),
            ..ListOptions::labels(selector)
        };
        let mut subscriptions = self
            .client
            .list_all(&SUBSCRIPTIONS, named.map(meta::namespace), &options)
            .await?
            .items;
        subscriptions.retain(filter);
        let mut result = Ok(());
        for subscription in subscriptions {
            result = result.and(self.mark_one(subscription, message).await);
        }
        result
    }

    async fn mark_one(&self, mut subscription: Value, message: &str) -> Result<(), Error> {
        let mut attempt = 1;
        while let Some(patch) = distribution::status::mark_stale(&subscription, message, self.env.now()) {
            let (namespace, name) = (Some(meta::namespace(&subscription)), meta::name(&subscription));
            let written = self
                .client
                .patch(
                    &SUBSCRIPTIONS,
                    namespace,
                    name,
                    Some("status"),
                    Patch::Merge,
                    &patch,
                )
                .await;
            match written {
                Err(error) if error.is_conflict() && attempt < ATTEMPTS => attempt += 1,
                Err(error) if !error.is_not_found() => return Err(error),
                Ok(_) | Err(_) => break,
            }
            let current = self.client.get_opt(&SUBSCRIPTIONS, namespace, name).await?;
            subscription = current.unwrap_or_default();
        }
        Ok(())
    }

    /// Marks all Subscriptions when the controllers' Lease has not been renewed for twice its duration. That happens once
    /// for each outage, because controllers without leader election may have left the Lease behind.
    pub(crate) async fn watch_controllers(self) {
        let (mut renewed, mut since) = (Value::Null, Instant::now());
        let mut marked = Value::Null;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            // The controllers cannot renew it either while the API server is down.
            let lease = self
                .client
                .get(&LEASES, Some(SYSTEM_NAMESPACE), CONTROLLERS)
                .await;
            let spec = &lease.unwrap_or_default()["spec"];
            if spec["renewTime"] != renewed {
                (renewed, since) = (spec["renewTime"].clone(), Instant::now());
            }
            // A released Lease has a duration of one second.
            let seconds = spec["leaseDurationSeconds"].as_u64().unwrap_or_default().max(15);
            if renewed.is_null() || renewed == marked || since.elapsed().as_secs() / 2 < seconds {
                continue;
            }
            match self
                .mark("", None, |_| true, "the controllers are not running")
                .await
            {
                Ok(()) => marked = renewed.clone(),
                Err(error) => {
                    since = Instant::now();
                    tracing::warn!(error = %Chain(&error), "the controllers are not running, and Subscriptions cannot be marked as stale");
                }
            }
        }
    }
}
