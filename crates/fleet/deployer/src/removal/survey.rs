//! Reads the [`Surroundings`] of dropped objects from the member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use deletion::{Gap, Neighbor, ObjectId, Surroundings};
use futures::{FutureExt as _, StreamExt as _};
use k8s_client::{Client, Discovery, Error, ListOptions};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::{desired, release, scan, team};

/// The number of kinds listed concurrently.
const CONCURRENCY: usize = 8;
/// After this time, a long removal reads again.
const MAX_AGE: Duration = Duration::from_secs(10);

/// Which objects can keep a dropped one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// The claims, pods and workloads of a namespace.
    Users(String),
    Namespace(String),
    /// Cluster-scoped objects, and claims.
    Cluster,
    /// All but pods and ReplicaSets, for which their workloads stand.
    Everything,
}

impl Scope {
    pub(crate) fn of(id: &ObjectId) -> Self {
        match id.key.namespace() {
            Some(namespace) if id.is_run() => Self::Users(namespace.to_owned()),
            Some(namespace) => Self::Namespace(namespace.to_owned()),
            None if id.is("", "Namespace") => Self::Namespace(id.key.name.clone()),
            None if id.is_custom() || id.is("apiextensions.k8s.io", "CustomResourceDefinition") => {
                Self::Everything
            }
            None => Self::Cluster,
        }
    }

    fn namespace(&self) -> Option<&str> {
        match self {
            Self::Users(namespace) | Self::Namespace(namespace) => Some(namespace),
            Self::Cluster | Self::Everything => None,
        }
    }

    fn has(&self, resource: &ApiResource) -> bool {
        let kind = &*resource.kind;
        match self {
            Self::Users(_) => deletion::is_user(&resource.group, kind).is_some(),
            Self::Namespace(_) => resource.namespaced && kind != "Event",
            Self::Cluster => !resource.namespaced || kind == "PersistentVolumeClaim",
            Self::Everything => {
                ![
                    "Event",
                    "Pod",
                    "ReplicaSet",
                    "ControllerRevision",
                    "EndpointSlice",
                    "Endpoints",
                    "Lease",
                ]
                .contains(&kind)
                    || !machinery::builtin::is_builtin_group(&resource.group)
            }
        }
    }
}

/// Reads each scope once.
#[derive(Default)]
pub(crate) struct Survey(Mutex<BTreeMap<Scope, (Instant, Arc<Surroundings>)>>);

impl Survey {
    /// Forgets what was read.
    pub(crate) async fn invalidate(&self) {
        self.0.lock().await.clear();
    }

    pub(crate) async fn get(
        &self,
        member: &Client,
        discovery: &Discovery,
        scope: Scope,
    ) -> Arc<Surroundings> {
        let mut known = self.0.lock().await;
        if let Some((_, found)) = known.get(&scope).filter(|it| it.0.elapsed() < MAX_AGE) {
            return Arc::clone(found);
        }
        let found = Arc::new(read(member, discovery, &scope).boxed().await);
        known.insert(scope, (Instant::now(), Arc::clone(&found)));
        found
    }
}

async fn read(member: &Client, discovery: &Discovery, scope: &Scope) -> Surroundings {
    let mut found = Surroundings::default();
    let mut kinds: BTreeMap<_, Vec<&ApiResource>> = BTreeMap::new();
    for resource in scan::listable(discovery).filter(|it| scope.has(it)) {
        kinds
            .entry((&resource.group, &resource.kind))
            .or_default()
            .push(resource);
    }
    for resource in discovery.resources.iter().map(|it| &it.resource) {
        if !kinds.contains_key(&(&resource.group, &resource.kind)) {
            found.add_gap(&resource.group, &resource.kind, Gap::Skipped);
        }
    }
    for version in &discovery.failed {
        found.add_gap(
            machinery::resource::split_api_version(version).0,
            "",
            Gap::Skipped,
        );
    }
    // Dependents are listed before their owners, so that an owner that is missing is gone.
    let mut rounds: BTreeMap<u8, Vec<_>> = BTreeMap::new();
    for versions in kinds.values() {
        let round = ["Pod", "ReplicaSet", "Job"]
            .iter()
            .position(|it| *it == versions[0].kind)
            .map_or(2, |it| u8::from(it > 0));
        rounds.entry(round).or_default().push(
            list(member, versions, scope.namespace())
                .map(|it| (versions[0], it))
                .boxed(),
        );
    }
    for round in rounds.into_values() {
        let mut lists = futures::stream::iter(round).buffered(CONCURRENCY);
        while let Some((resource, listed)) = lists.next().await {
            match listed {
                Ok(neighbors) => neighbors.into_iter().flatten().for_each(|it| found.add(it)),
                Err(error) => found.add_gap(&resource.group, &resource.kind, gap(resource, &error)),
            }
        }
    }
    match team::of_namespace(member, scope.namespace().unwrap_or_default()).await {
        Ok(team) => found.team = team,
        Err(error) => found.add_gap("", "Namespace", Gap::Failed(Chain(&error).to_string())),
    }
    found
}

/// Lists a kind in the first version that works. The stored one needs no conversion webhook, which may be gone.
async fn list(
    member: &Client,
    versions: &[&ApiResource],
    namespace: Option<&str>,
) -> Result<Vec<Option<Neighbor>>, Error> {
    let mut result = Ok(Vec::new());
    for resource in versions {
        let is_user = deletion::is_user(&resource.group, &resource.kind).is_some();
        let client = if is_user {
            member.clone()
        } else {
            member.clone().with_metadata_lists()
        };
        let options = ListOptions::default();
        result = client
            .list_mapped(resource, namespace, &options, |it| neighbor(resource, it))
            .await
            .map(|it| it.0);
        if !result
            .as_ref()
            .is_err_and(|it| it.api().is_some_and(|it| it.code >= 429))
        {
            break;
        }
    }
    result
}

fn neighbor(resource: &ApiResource, mut object: Value) -> Option<Neighbor> {
    (object["apiVersion"], object["kind"]) = (json!(resource.api_version()), json!(resource.kind));
    if resource.kind != "Secret" || meta::label(&object, "owner") != Some("helm") {
        return Neighbor::new(&desired::unmark_copy(object));
    }
    // Deleting a release's record would skip its hooks, and leave its objects in other namespaces.
    let is_record = release::is_managed(&object) && meta::label(&object, "status") != Some("superseded");
    Neighbor::new(&release::object(&object)).filter(|_| is_record)
}

fn gap(resource: &ApiResource, error: &Error) -> Gap {
    let cause = Chain(error).to_string();
    if error.is_forbidden() {
        Gap::Forbidden(cause)
    } else if scan::is_permanent(error) {
        Gap::Skipped
    } else if error.api().is_some() && !machinery::builtin::is_builtin_group(&resource.group) {
        Gap::Broken(cause)
    } else {
        Gap::Failed(cause)
    }
}
