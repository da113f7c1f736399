//! What a root and its applications know of each other.

use std::collections::BTreeMap;
use std::sync::Arc;

use adoption::Fingerprint;
use clock::MutexExt as _;
use fleet_api::clusters::ManagedCluster;
use fleet_api::drops::short_id;
use fleet_api::sources::Source;
use k8s_client::ObjectKey;
use machinery::meta;
use serde_json::Value;
use tokio::time::Instant;

use super::{Job, Reconciler, SourceKey};
use crate::fetch::credentials::Credentials;
use crate::fetch::repository::Download;
use crate::plan::siblings::SourceInfo;
use crate::roots::{Applications, Live, Planned};

/// What a root has decided, once it has written the Sources of its applications.
pub(crate) struct Published {
    pub(crate) root: Value,
    pub(crate) credentials: Credentials,
    pub(crate) download: Arc<Download>,
    pub(crate) applications: Applications,
    /// When the last sync that it serves was requested.
    pub(crate) requested: Option<Instant>,
    /// The [`labels_of`] the clusters that it was made for.
    pub(crate) labels: Fingerprint,
    /// For each application, a fingerprint of all that defines it, and the [short ID](short_id) of the first commit with that.
    pub(crate) changes: BTreeMap<String, (Fingerprint, String)>,
}

impl Published {
    /// Returns whether an application has the same to do as under an earlier decision.
    fn agrees(&self, earlier: &Self, name: &str) -> bool {
        let [new, old] = [self, earlier].map(|all| {
            let planned = all.applications.planned.get(name).map(|it| {
                (
                    &it.digest,
                    &it.holds,
                    &it.partial_holds,
                    &it.source,
                    (&it.suspended_by, it.is_excluded),
                )
            });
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

pub(crate) fn labels_of(clusters: &[Arc<Value>]) -> Fingerprint {
    Fingerprint::of(&Vec::from_iter(
        clusters.iter().map(|it| &it["metadata"]["labels"]),
    ))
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
    pub(crate) fn publish(&self, mut published: Published) {
        let (root, checkout) = (
            ObjectKey::from_object(&published.root),
            &published.download.checkout,
        );
        let earlier = self.published(&root);
        for name in published.applications.planned.keys() {
            let new = published.applications.inputs(name, &checkout.tree);
            let same = earlier
                .as_ref()
                .and_then(|it| it.changes.get(name))
                .filter(|it| it.0 == new);
            published.changes.insert(
                name.clone(),
                same.cloned()
                    .unwrap_or_else(|| (new, short_id(&checkout.target.id))),
            );
        }
        let published = Arc::new(published);
        self.roots.locked().insert(root.clone(), Arc::clone(&published));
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
}
