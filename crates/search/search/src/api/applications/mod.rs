//! The application of each object, for `app:`, `is:unmanaged`, `is:retained`, counts and `withApplications`.

mod graph;
mod index;
mod system;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use kube_http::authz::Attributes;
use machinery::{ApiError, Reason, meta};
use query::{
    APPLICATION_ANNOTATION, Deliveries, DeliveryTerm, Format, HIDDEN_APPLICATION, UNKNOWN_APPLICATION,
};
use serde_json::Value;

pub(super) use self::index::Index;
pub(super) use self::view::View;
use super::access::CONCURRENCY;
use super::clusters::Cluster;
use super::coverage::Coverage;
use super::{SearchRequest, Server, storage_error};

/// How often the index reads the journal between queries, so that a query has little left to read.
const FOLLOW_PERIOD: Duration = Duration::from_secs(5);

/// Keeps a server's index current and bounded, until the server is gone.
pub(super) async fn follow(server: Weak<Server>) {
    loop {
        tokio::time::sleep(FOLLOW_PERIOD).await;
        let Some(server) = server.upgrade() else { return };
        let (mut index, now) = (server.index.lock().await, server.env.now().as_microsecond());
        if index.is_empty() {
            continue;
        }
        if let Err(error) = index.catch_up(now).await {
            tracing::debug!(%error, "cannot read the journal for applications");
        }
        let age = i64::try_from(server.config.history.age.as_micros()).unwrap_or(now);
        index.expire(|name| server.clusters.get(None, name), now - age, now);
    }
}

impl SearchRequest {
    /// Binds a query that asks about applications, and adds what its clusters lack for that to its coverage. `since` is
    /// the start of its period, if it reads the history.
    pub(super) async fn bind_deliveries(
        &mut self,
        since: Option<i64>,
        coverage: &mut Coverage,
    ) -> Result<(), ApiError> {
        let query = &self.query;
        if query.delivery_terms().next().is_none() && !query.counts_by_application() {
            return Ok(());
        }
        let clusters = Vec::from_iter(
            self.visible_clusters
                .iter()
                .filter(|it| query.includes_cluster(&it.name)),
        );
        let (view, names) = self.view(&clusters, since).await?;
        let gap = |it: &&Arc<Cluster>| {
            Some((
                it.name.clone(),
                view::first_gap(it, &view.clusters[&it.name], query)?,
            ))
        };
        coverage.add_gaps(clusters.iter().filter_map(gap).collect());
        match check_names(query.delivery_terms(), &names) {
            // A scrape reports it as a gauge.
            Err(error) if query.format == Format::Prometheus => self.query.warnings.push(error.message),
            result => result?,
        }
        self.query.bind(&(self.view.insert(Arc::new(view)).clone() as _));
        Ok(())
    }

    /// Returns the deliveries of the clusters in a response that names each object's application; `None` for another
    /// response. If they cannot be read, the objects are still worth an answer, so that adds a warning.
    pub(super) async fn shown_deliveries(
        &self,
        names: BTreeSet<&str>,
        since: Option<i64>,
        coverage: &mut Coverage,
    ) -> Option<Arc<dyn Deliveries>> {
        if !self.query.with_applications || self.query.deliveries.is_some() {
            return self
                .query
                .deliveries
                .clone()
                .filter(|_| self.query.with_applications);
        }
        let members = self
            .visible_clusters
            .iter()
            .filter(|it| it.is_member() && names.contains(&*it.name));
        let view = self.view(&members.collect::<Vec<_>>(), since).await;
        Some(Arc::new(view.map_or_else(
            |error| {
                coverage
                    .warnings
                    .push(format!("applications are not shown: {}", error.message));
                View::default()
            },
            |(view, _)| view,
        )))
    }

    /// Returns the deliveries of some clusters, and the names of the applications that the user may read.
    async fn view(
        &self,
        clusters: &[&Arc<Cluster>],
        since: Option<i64>,
    ) -> Result<(View, BTreeSet<Arc<str>>), ApiError> {
        let (applications, mut names) = (self.api.config.applications.clone(), BTreeSet::<Arc<str>>::new());
        if let Some(applications) = applications
            .as_ref()
            .filter(|_| self.visible_clusters.iter().any(|it| it.is_member()))
        {
            let listed = applications.names().await;
            let listed = listed.map_err(|problem| ApiError::new(Reason::ServiceUnavailable, problem))?;
            names.extend(listed.iter().map(|it| it.as_str().into()));
        }
        let (mut resolved, now) = (BTreeMap::new(), self.api.env.now().as_microsecond());
        let mut index = self.api.index.lock().await;
        index.catch_up(now).await.map_err(storage_error)?;
        for cluster in clusters {
            let found = index.resolve(cluster, since, now).await.map_err(storage_error)?;
            names.extend(found.applications.iter().cloned());
            resolved.insert(cluster.name.clone(), found);
        }
        drop(index);
        names.remove(UNKNOWN_APPLICATION);
        let hidden = self.hidden_applications(&names).await?;
        let readable = &names - &hidden;
        Ok((
            View {
                clusters: resolved,
                applications,
                hidden,
                ..View::default()
            },
            readable,
        ))
    }

    /// Returns the applications in whose namespaces the user may not get Subscriptions. One whose namespace is not
    /// known needs that permission in all namespaces.
    async fn hidden_applications(&self, names: &BTreeSet<Arc<str>>) -> Result<BTreeSet<Arc<str>>, ApiError> {
        let namespace = |name: &Arc<str>| name.split_once('/').unwrap_or_default().0.to_owned();
        let review = |namespace: String| async move {
            let get = Attributes::resource("get", "apps.clusternet.io", "subscriptions", &namespace, "");
            let is_allowed = self.api.authorizer.allows(&self.caller.user, get).await?;
            Ok::<_, ApiError>((namespace, is_allowed))
        };
        if names.is_empty() || review(String::new()).await?.1 {
            return Ok(BTreeSet::new());
        }
        let reviews = Vec::from_iter(
            BTreeSet::from_iter(names.iter().map(namespace))
                .into_iter()
                .map(review),
        );
        let is_allowed: BTreeMap<_, _> = stream::iter(reviews).buffered(CONCURRENCY).try_collect().await?;
        Ok(names
            .iter()
            .filter(|it| !is_allowed[&namespace(it)])
            .cloned()
            .collect())
    }
}

/// Rejects a name that no application has, because an empty answer would look like a healthy one.
fn check_names<'a>(
    terms: impl Iterator<Item = &'a DeliveryTerm>,
    names: &BTreeSet<Arc<str>>,
) -> Result<(), ApiError> {
    for term in terms {
        let DeliveryTerm::Application(patterns) = term else {
            continue;
        };
        for pattern in patterns {
            let mut known = names
                .iter()
                .map(|it| &**it)
                .chain([HIDDEN_APPLICATION, UNKNOWN_APPLICATION]);
            if let Some(name) = pattern.as_exact()
                && !known.any(|it| pattern.matches_application(it))
            {
                return Err(ApiError::bad_request(format!(
                    "no application is called {name:?}, or you may not get Subscriptions in its namespace"
                )));
            }
        }
    }
    Ok(())
}

/// Sets an object's [`APPLICATION_ANNOTATION`], or removes one that it has brought from its cluster.
pub(super) fn annotate(deliveries: &dyn Deliveries, cluster: &str, object: &mut Value, at: Option<i64>) {
    match &*deliveries.of_object(cluster, object, at).applications.join(",") {
        "" => drop(meta::ensure_annotations(object).remove(APPLICATION_ANNOTATION)),
        names => drop(meta::set_annotation(object, APPLICATION_ANNOTATION, names)),
    }
}
