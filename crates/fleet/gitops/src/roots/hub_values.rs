//! The Secrets and ConfigMaps on the hub that a root's definitions may name.

use std::collections::{BTreeMap, BTreeSet};

use adoption::{Describe as _, Finding, Fingerprint, Id, Object};
use distribution::variants;
use fleet_api::entry::Digest;
use fleet_api::kubernetes::{CONFIG_MAPS, SECRETS};
use fleet_api::roots::{ARGOCD_SECRET_TYPE, FOR_CLUSTERS, FOR_DIRECTORY, FOR_NAME, FOR_NAMESPACE, ROOT};
use fleet_api::sources::{Source, SourceFormat};
use k8s_client::{Client, ListOptions};
use machinery::meta;
use runtime::Chain;
use serde_json::{Value, json};

use crate::remotes::Prefixes;

/// The copy of an object for some of a root's clusters.
struct Copy {
    directory: Option<String>,
    /// The IDs of the only clusters that it is for, if any.
    clusters: BTreeSet<String>,
    /// It has its namespace and name on the hub.
    object: Object,
}

impl Copy {
    fn is_for(&self, directory: &str) -> bool {
        self.directory.as_ref().is_none_or(|it| it == directory)
    }
}

/// By kind and name in the clusters.
#[derive(Default)]
pub struct Copies(BTreeMap<(String, Id), Vec<Copy>>);

/// Returns the kind and name of the object in the clusters that a copy stands for.
fn original(kind: &str, copy: &Value) -> (String, Id) {
    let (namespace, name) = (meta::label(copy, FOR_NAMESPACE), meta::annotation(copy, FOR_NAME));
    (
        kind.to_owned(),
        Id::new(namespace.unwrap_or_default(), name.unwrap_or(meta::name(copy))),
    )
}

impl Copies {
    /// # Errors
    /// If the hub cannot be read, or two copies are for the same clusters.
    pub async fn read(client: &Client, root: &Value) -> Result<Self, String> {
        let (namespace, mut all) = (meta::namespace(root), Self::default());
        let options = ListOptions::labels(format!("{ROOT}={},{FOR_NAMESPACE}", meta::name(root)));
        for resource in [SECRETS, CONFIG_MAPS] {
            let (kind, listed) = (
                &resource.kind,
                client.list_all(&resource, Some(namespace), &options).await,
            );
            let listed =
                listed.map_err(|it| format!("cannot list the {kind}s in {namespace}: {}", Chain(&it)))?;
            listed.items.iter().try_for_each(|it| all.add(kind, it))?;
        }
        Ok(all)
    }

    /// Returns them as they would be once `source copy` has written these.
    pub(crate) fn replaced_by(mut self, copies: &[Value]) -> Result<Self, String> {
        for it in copies {
            self.0.remove(&original(meta::kind(it), it));
        }
        copies.iter().try_for_each(|it| self.add(meta::kind(it), it))?;
        Ok(self)
    }

    fn add(&mut self, kind: &str, stored: &Value) -> Result<(), String> {
        let (key, namespace, name) = (
            original(kind, stored),
            meta::namespace(stored),
            meta::name(stored),
        );
        let mut object = json!({
            "apiVersion": "v1", "kind": kind, "metadata": {"namespace": namespace, "name": name},
            "type": stored["type"], "data": stored["data"],
        });
        if let Some(secret_type) = meta::annotation(stored, ARGOCD_SECRET_TYPE) {
            meta::set_annotation(&mut object, ARGOCD_SECRET_TYPE, secret_type);
        }
        let directory = meta::annotation(stored, FOR_DIRECTORY).map(str::to_owned);
        let clusters = meta::annotation(stored, FOR_CLUSTERS)
            .into_iter()
            .flat_map(|it| it.split(','));
        let (clusters, known) = (
            BTreeSet::from_iter(clusters.map(str::to_owned)),
            self.0.entry(key.clone()).or_default(),
        );
        let overlaps = |it: &&Copy| {
            it.directory == directory && (it.clusters == clusters || !it.clusters.is_disjoint(&clusters))
        };
        if let Some(other) = known.iter().find(overlaps).map(|it| meta::name(&it.object)) {
            return Err(format!(
                "the {kind}s {other} and {name} in {namespace} both stand for {}",
                key.1
            ));
        }
        known.push(Copy {
            directory,
            clusters,
            object: object.into(),
        });
        Ok(())
    }

    /// Returns the credentials of Argo CD among them. A root of Flux has none.
    pub(crate) fn prefixes(&self, root: &Value) -> Result<Prefixes, Finding> {
        let mut all = Prefixes::default();
        for ((kind, id), copies) in self
            .0
            .iter()
            .filter(|_| Source::view(root).spec().format() == SourceFormat::Argocd)
        {
            copies
                .iter()
                .try_for_each(|it| all.add(kind, &id.name, &it.object).of(&it.object))?;
        }
        Ok(all)
    }

    /// Returns the kind and name of each object that has a copy.
    pub fn objects(&self) -> impl Iterator<Item = &(String, Id)> {
        self.0.keys()
    }

    /// Returns the most specific copy for a directory, and for the cluster with this ID. It has its namespace and name on the hub.
    pub fn get(&self, kind: &str, id: &Id, directory: &str, cluster: Option<&str>) -> Option<Object> {
        let all = self.0.get(&(kind.to_owned(), id.clone()))?.iter();
        let own = all.filter(|it| {
            it.is_for(directory)
                && (it.clusters.is_empty() || cluster.is_some_and(|id| it.clusters.contains(id)))
        });
        own.max_by_key(|it| (!it.clusters.is_empty(), it.directory.is_some()))
            .map(|it| it.object.clone())
    }

    /// Groups the clusters that have copies of their own in a directory, so that those with equal ones share a build. Returns the
    /// IDs by the names of their variants.
    pub(super) fn variants(&self, directory: &str) -> BTreeMap<String, BTreeSet<String>> {
        let mut copies = BTreeMap::<&String, Vec<&str>>::new();
        for copy in self.0.values().flatten().filter(|it| it.is_for(directory)) {
            copy.clusters
                .iter()
                .for_each(|it| copies.entry(it).or_default().push(meta::name(&copy.object)));
        }
        let mut all = BTreeMap::<_, BTreeSet<_>>::new();
        for (cluster, names) in copies {
            let id = format!("{:.8}", Digest::from_bytes(names.join(" ").as_bytes()).hex());
            all.entry(variants::of_copies(directory, &id))
                .or_default()
                .insert(cluster.clone());
        }
        all
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let all = self.0.iter().flat_map(|(key, all)| {
            all.iter()
                .map(move |it| (key, &it.directory, &it.clusters, &it.object))
        });
        Fingerprint::of(&Vec::from_iter(all))
    }
}
