//! What a root and its applications know of each other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use distribution::directories::Directories;
use fleet_api::clusters::ManagedCluster;
use fleet_api::feed::Feed;
use fleet_api::sources::Source;
use k8s_client::ObjectKey;
use machinery::meta;
use serde_json::Value;
use tokio::time::Instant;

use super::{Job, Reconciler, SourceKey};
use crate::fetch::credentials::Credentials;
use crate::fetch::repository::Download;
use crate::plan::siblings::{Sibling, SourceInfo};
use crate::roots::{Applications, Live, Planned};

/// What a root has decided, once it has written the Sources of its applications.
pub(crate) struct Published {
    pub(crate) root: Value,
    pub(crate) credentials: Credentials,
    pub(crate) download: Arc<Download>,
    pub(crate) applications: Applications,
    /// When the last sync that it serves was requested.
    pub(crate) requested: Option<Instant>,
    /// Of the applications that were needed as siblings.
    pub(crate) feeds: Mutex<BTreeMap<String, Arc<[Feed]>>>,
}

impl Published {
    /// Returns whether an application has the same to do as under an earlier decision.
    fn agrees(&self, earlier: &Self, name: &str) -> bool {
        let [new, old] = [self, earlier].map(|all| {
            let planned = all
                .applications
                .planned
                .get(name)
                .map(|it| (&it.digest, &it.holds, &it.source, &it.suspended_by));
            (
                planned,
                &all.download.checkout.target,
                all.requested,
                planned.is_some() && all.applications.is_final(name),
            )
        });
        new == old
    }
}

/// Returns what a build can read of a ManagedCluster.
pub(crate) fn cluster_inputs(cluster: &Value) -> (&str, Vec<Option<&str>>, [&Value; 2]) {
    let status = ManagedCluster::view(cluster).status();
    let texts = fleet_api::argocd::protected_annotations(cluster)
        .map(|it| meta::annotation(cluster, it))
        .chain([status.k8s_version()]);
    (
        meta::name(cluster),
        texts.collect(),
        [&cluster["metadata"]["labels"], status.served_apis().json()],
    )
}

pub(crate) fn root_of(source: &Value) -> Option<ObjectKey> {
    Some(ObjectKey::new(
        meta::namespace(source),
        Source::view(source).root()?,
    ))
}

impl Reconciler {
    pub(crate) fn published(&self, root: &ObjectKey) -> Option<Arc<Published>> {
        self.roots.locked().get(root).cloned()
    }

    pub(crate) fn applications_of(&self, root: &ObjectKey) -> BTreeMap<String, Live> {
        let live = |key: ObjectKey| {
            let (source, subscription) = (
                self.sources.get_key(&key)?,
                self.subscriptions.get_key(&key).unwrap_or_default(),
            );
            Some((key.name, Live { source, subscription }))
        };
        self.source_index
            .keys(&[SourceKey::Root(root.clone())])
            .into_iter()
            .filter_map(live)
            .collect()
    }

    /// Returns an application, unless it has applied what is planned.
    pub(crate) fn outdated(&self, planned: &Planned) -> Option<SourceInfo> {
        let live = self.sources.get_key(&ObjectKey::from_object(&planned.source));
        let mut info = SourceInfo::new(live.as_deref().unwrap_or(&planned.source));
        info.is_outdated = info.rendered_digest != planned.digest.to_string();
        info.is_outdated.then_some(info)
    }

    /// Queues the applications that a decision concerns, and first those that get a new revision.
    pub(crate) fn publish(&self, published: Published) {
        let (root, published) = (ObjectKey::from_object(&published.root), Arc::new(published));
        let earlier = self.roots.locked().insert(root.clone(), Arc::clone(&published));
        for (name, planned) in &published.applications.planned {
            if earlier.as_ref().is_some_and(|it| published.agrees(it, name)) {
                continue;
            }
            let key = ObjectKey::new(&*root.namespace, &**name);
            // This ends its backoff.
            self.with_signals(&key, |it| it.requested = Some(Instant::now()));
            match self.outdated(planned) {
                Some(_) => self.queue.add(Job::Reconcile(key)),
                None => self.queue.add_to_backlog(Job::Reconcile(key)),
            }
        }
    }

    /// Queues those that may be waiting for a Source: a root's applications, or an application's dependents.
    pub(super) fn wake_applications(&self, source: &Value) {
        let key = ObjectKey::from_object(source);
        if let Some(published) = root_of(source).and_then(|it| self.published(&it)) {
            let dependents = published
                .applications
                .planned
                .values()
                .filter(|it| it.dependencies.contains(&key.name));
            for dependent in dependents.filter_map(|it| self.outdated(it)) {
                self.queue.add(Job::Reconcile(super::key_of(&dependent)));
            }
        } else if self.published(&key).is_none() {
            for application in self.source_index.keys(&[SourceKey::Root(key)]) {
                self.queue.add_to_backlog(Job::Reconcile(application));
            }
        }
    }

    /// Returns the applications of a root that could take over an object from a Source.
    pub(crate) async fn application_siblings(
        &self,
        published: &Published,
        own: &ObjectKey,
    ) -> Result<Vec<Sibling>, application::Error> {
        let (all, mut siblings, delivered) = (&published.applications, Vec::new(), self.delivered(own));
        for (name, planned) in &all.planned {
            let key = ObjectKey::from_object(&planned.source);
            let may_drop = self.with_signals(&key, |it| {
                it.in_flight
                    .as_ref()
                    .is_some_and(|it| *it != published.download.checkout.target.id)
            });
            let info = self.outdated(planned);
            if key == *own || info.is_none() && !may_drop {
                continue;
            }
            let awaits_handover =
                info.is_some_and(|it| it.awaits_handover(&published.download.checkout.target));
            let mut sibling = Sibling {
                name: key.to_string(),
                delivered: self.delivered(&key),
                awaits_handover,
                ..Sibling::default()
            };
            if planned.holds.is_empty() && planned.suspended_by.is_none() {
                // It may have the object already, but for other clusters.
                (sibling.built, sibling.applies_other_commit) =
                    (self.planned_feeds(published, name).await?, !awaits_handover);
            } else {
                // One that is held delays only what it is known to get.
                sibling.written = all.written(name);
                let is_written = |it: &&Feed| {
                    sibling
                        .written
                        .iter()
                        .any(|own| (&own.kind, &own.name) == (&it.kind, &it.name))
                };
                // The Namespace of an Application is mostly that of `CreateNamespace`, which is never deleted.
                let may_move = |it: &&Feed| {
                    is_written(it)
                        || !planned.is_built
                            && it.kind != "Namespace"
                            && fleet_api::data::needs_confirmation(it)
                };
                sibling.built = (planned.is_built || all.is_argocd())
                    .then(|| delivered.iter().filter(may_move).cloned().collect());
            }
            siblings.push(sibling);
        }
        Ok(siblings)
    }

    async fn planned_feeds(
        &self,
        published: &Published,
        name: &str,
    ) -> Result<Option<Arc<[Feed]>>, application::Error> {
        let (all, known) = (
            &published.applications,
            published.feeds.locked().get(name).cloned(),
        );
        let (None, Ok(application)) = (&known, self.application(&all.planned[name].source)) else {
            return Ok(known);
        };
        let feeds = match application
            .feeds(&all.build(name, &Directories::default()).directory)
            .await
        {
            Err(error) if application::source::is_transient(&error) => return Err(error),
            feeds => feeds.ok().map(|it| Arc::<[Feed]>::from(it.anywhere)),
        };
        published
            .feeds
            .locked()
            .extend(feeds.clone().map(|it| (name.to_owned(), it)));
        Ok(feeds)
    }
}
