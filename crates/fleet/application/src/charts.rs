//! Reads and writes an application's HelmCharts, which may be [copies].
//!
//! The hub does the same for templates. A HelmChart is written to the API server directly, so here the client decides.

use distribution::labels::is_reference_label;
use distribution::revision::{delivered, normalize};
use fleet_api::apps::{HELM_CHARTS, SUBSCRIPTIONS, Subscription};
use fleet_api::copies;
use fleet_api::feed::Feed;
use fleet_api::resolver::{self, Resolver};
use fleet_client::resolve::ObjectRef;
use fleet_client::{Hub, SubscriptionName};
use k8s_client::{Error as ClientError, Patch};
use machinery::{ApiError, meta};
use serde_json::Value;

use tokio::time::Instant;

use crate::{DryRunMode, applied, hold, ownership, write};

/// One HelmChart, as one application sees it.
pub(crate) struct Chart<'a> {
    hub: &'a Hub,
    application: &'a SubscriptionName,
    shared: ObjectRef,
    feed: Feed,
    has_copy: bool,
    has_feed: bool,
    /// Another application that reads the shared chart.
    rival: Option<String>,
    may_copy: bool,
}

impl<'a> Chart<'a> {
    /// Returns `None` unless the object is a HelmChart and `hub` acts for an application.
    pub(crate) async fn of(hub: &'a Hub, object: &ObjectRef) -> Result<Option<Self>, ClientError> {
        let Some(application) = hub.application().filter(|_| object.resource == HELM_CHARTS) else {
            return Ok(None);
        };
        let feed = Feed {
            kind: HELM_CHARTS.kind.to_string(),
            api_version: HELM_CHARTS.api_version(),
            namespace: object.namespace.clone().unwrap_or_default(),
            name: object.name.clone(),
        };
        let listed = applied::list_subscriptions(hub, Some(application)).await?;
        let all = Vec::from_iter(listed.iter().filter(|it| !meta::is_deleting(it)).cloned());
        let own = application.find(&all);
        let mut rival = ownership::rival(application, &all, &feed).map(meta::namespaced_name);
        if rival.is_none() {
            // The controllers label a chart with the UIDs of its users, also of those that the caller may not list.
            let shared = hub
                .client
                .get_opt(&HELM_CHARTS, object.namespace.as_deref(), &object.name)
                .await
                .ok()
                .flatten()
                .unwrap_or_default();
            let mut users = meta::labels(&shared)
                .into_iter()
                .flatten()
                .filter(|it| is_reference_label(it.0, it.1) && *it.1 == *SUBSCRIPTIONS.kind);
            rival = users
                .find(|user| listed.iter().all(|it| meta::uid(it) != user.0))
                .map(|it| it.0.clone());
        }
        Ok(Some(Self {
            has_copy: own.is_some_and(|it| Resolver::new(it).owns(&feed)),
            has_feed: own.is_some_and(|it| Subscription::view(it).has_feed(&feed)),
            rival,
            may_copy: all.iter().any(|it| Resolver::new(it).is_supported()),
            shared: object.clone(),
            hub,
            application,
            feed,
        }))
    }

    fn copy(&self) -> ObjectRef {
        ObjectRef {
            name: copies::name(&self.application.to_string(), &self.feed),
            ..self.shared.clone()
        }
    }

    /// Returns the object that the application reads.
    pub(crate) fn stored(&self) -> ObjectRef {
        if self.has_copy {
            self.copy()
        } else {
            self.shared.clone()
        }
    }

    /// Whether the shared chart is that of other applications only. For this one it then does not exist.
    fn is_foreign(&self) -> bool {
        !self.has_copy && !self.has_feed && self.rival.is_some()
    }

    async fn get(&self, object: &ObjectRef) -> Result<Option<Value>, ClientError> {
        self.hub
            .client
            .get_opt(&HELM_CHARTS, object.namespace.as_deref(), &object.name)
            .await
    }

    pub(crate) async fn read(&self) -> Result<Option<Value>, ClientError> {
        if self.is_foreign() {
            return Ok(None);
        }
        Ok(self.get(&self.stored()).await?.map(shown))
    }

    /// Creates the chart, with the server-side `apply` if one is given.
    pub(crate) async fn create(
        &self,
        object: &Value,
        apply: Option<Patch>,
        dry_run: DryRunMode,
    ) -> Result<Value, ClientError> {
        if !self.has_copy {
            let shared = self.get(&self.shared).await?;
            if self.rival.is_none() || shared.is_none() && !self.may_copy {
                return self.send_new(&self.shared, object, apply, dry_run).await;
            }
            if let Some(shared) = shared {
                // The API server sets defaults.
                let mut probe = object.clone();
                meta::set_text(&mut probe, "name", &format!("probe-{}", self.copy().name));
                let mut defaulted =
                    write::send_post(&self.hub.client, &self.shared, &probe, DryRunMode::Server).await?;
                meta::set_text(&mut defaulted, "name", &self.feed.name);
                if delivered(&defaulted) == delivered(&shared) {
                    return Ok(shared);
                }
            }
        }
        self.create_copy(object.clone(), apply, dry_run).await
    }

    async fn send_new(
        &self,
        target: &ObjectRef,
        object: &Value,
        apply: Option<Patch>,
        dry_run: DryRunMode,
    ) -> Result<Value, ClientError> {
        match apply {
            Some(apply) => write::send_patch(&self.hub.client, target, apply, object, dry_run).await,
            None => write::send_post(&self.hub.client, target, object, dry_run).await,
        }
    }

    pub(crate) async fn patch(
        &self,
        kind: Patch,
        body: &Value,
        dry_run: DryRunMode,
    ) -> Result<Value, ClientError> {
        let client = &self.hub.client;
        if self.has_copy {
            let mut body = body.clone();
            if matches!(kind, Patch::Apply { .. }) {
                copies::store_chart(&mut body, &self.application.to_string());
            }
            return write::send_patch(client, &self.copy(), kind, &body, dry_run)
                .await
                .map(shown);
        }
        if self.rival.is_none() {
            return write::send_patch(client, &self.shared, kind, body, dry_run).await;
        }
        let Some(shared) = self.read().await? else {
            return match kind {
                Patch::Apply { .. } => self.create(body, Some(kind), dry_run).await,
                Patch::Json | Patch::Merge | Patch::Strategic => {
                    Err(ApiError::not_found(&HELM_CHARTS.group, &HELM_CHARTS.plural, &self.feed.name).into())
                }
            };
        };
        let patched = write::send_patch(client, &self.shared, kind, body, DryRunMode::Server).await?;
        if delivered(&patched) == delivered(&shared) {
            return Ok(shared);
        }
        let mut copy = normalize(patched.clone());
        meta::ensure_metadata(&mut copy).extend(
            patched["metadata"]
                .get("managedFields")
                .map(|it| ("managedFields".to_owned(), it.clone())),
        );
        self.create_copy(copy, None, dry_run).await
    }

    /// Stores a new copy. The application reads it from the second write on.
    async fn create_copy(
        &self,
        mut copy: Value,
        apply: Option<Patch>,
        dry_run: DryRunMode,
    ) -> Result<Value, ClientError> {
        if let Some(rival) = self.rival.as_ref().filter(|_| !self.has_copy && !self.may_copy) {
            // The controllers may be about to announce their features on the hub's first Subscription.
            let deadline = Instant::now() + hold::ACK_TIMEOUT;
            while !applied::list_subscriptions(self.hub, Some(self.application))
                .await?
                .iter()
                .any(|it| Resolver::new(it).is_supported())
            {
                if Instant::now() >= deadline {
                    return Err(ApiError::bad_request(ownership::unsupported(&self.feed, rival)).into());
                }
                tokio::time::sleep(hold::POLL_INTERVAL).await;
            }
        }
        let (client, target) = (&self.hub.client, self.copy());
        copies::store_chart(&mut copy, &self.application.to_string());
        let stored = match self.get(&target).await? {
            None => self.send_new(&target, &copy, apply, dry_run).await?,
            Some(_) if dry_run != DryRunMode::No => copy,
            // An interrupted write has left it.
            Some(left) => {
                meta::set_text(&mut copy, "resourceVersion", meta::resource_version(&left));
                client
                    .replace(&HELM_CHARTS, target.namespace.as_deref(), &target.name, &copy)
                    .await?
            }
        };
        if dry_run == DryRunMode::No {
            self.list_copy(true).await?;
        }
        Ok(shown(stored))
    }

    /// Stops listing a deleted copy, unless it is still a feed.
    pub(crate) async fn forget_copy(&self) -> Result<(), ClientError> {
        if self.has_copy && !self.has_feed {
            self.list_copy(false).await?;
        }
        Ok(())
    }

    async fn list_copy(&self, is_listed: bool) -> Result<(), ClientError> {
        let SubscriptionName { namespace, name, .. } = self.application;
        let patch = copies::listing(&self.feed, is_listed);
        self.hub
            .client
            .patch(&SUBSCRIPTIONS, Some(namespace), name, None, Patch::Merge, &patch)
            .await
            .map(drop)
    }
}

fn shown(mut chart: Value) -> Value {
    resolver::show(&mut chart);
    chart
}
