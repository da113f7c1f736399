//! Moves objects between an application's manifests and its charts, and removes the fields that Helm does not know of.

use distribution::render::base::base_name;
use fleet_api::annotations::{ORIGIN, TAKEN_OVER};
use fleet_api::apps::Description;
use fleet_api::kubernetes::SECRETS;
use futures::future::BoxFuture;
use helm_plan::spec::Target;
use helm_plan::stored::{self, StoredRevision};
use helm_plan::{markers, ownership};
use k8s_client::{Client, ListOptions, ObjectKey, Patch};
use machinery::meta;
use serde_json::{Value, json};

use crate::apply::Context;
use crate::desired::Desired;
use crate::plan::{self, ObjectId};
use crate::{Deployer, fields, release_drift, step};

/// Returns whether two Descriptions, by name, belong to one application.
pub fn is_same_application(a: &str, b: &str) -> bool {
    base_name(a).is_some_and(|base| base_name(b) == Some(base))
}

/// Prepares the live state of a chart's object for the first apply of a manifest: it keeps its origin, and loses the
/// fields that only the chart has set. Returns the Description of another application instead, if that keeps it.
pub(crate) async fn take(
    member: &Client,
    desired: &Desired,
    live: &mut Value,
    Context { exists, deployer }: Context<'_>,
) -> Result<Option<ObjectKey>, k8s_client::Error> {
    // An object that a release has dropped has an owner, and still has Helm's fields.
    let is_applied = meta::annotation(live, fleet_api::annotations::APPLIED_HASH).is_some()
        || ownership::release_of(live).is_none();
    if plan::owner(live).is_some() && is_applied {
        return Ok(None);
    }
    // Several applications may share a Namespace, so it gets only its origin.
    let is_shared = desired.id.is("", "Namespace");
    // An upgrade stores its revision before it deletes what that lacks.
    if let Some(stored) = named_release(member, live).await?
        && let Some(owner) = plan::owner(&stored.secret).filter(|it| it.namespace == desired.owner.namespace)
    {
        let origin = meta::label(&stored.secret, ORIGIN).unwrap_or(markers::ADOPTED);
        let patch = ownership::origin_patch(live, origin);
        machinery::patch::merge_patch(live, &patch);
        if !is_shared && !is_same_application(&owner.name, &desired.owner.name) {
            meta::set_annotation(live, TAKEN_OVER, "true");
            if has_object(&stored, live) {
                fields::helm::keep_marks(live);
                // A dropped release waits for the applications that take its objects.
                let is_kept = exists(&owner) && !deployer.has_dropped_release(&owner, &stored.target());
                return Ok((is_kept && !step::matches_content(desired, live)).then_some(owner));
            }
        }
    }
    if !is_shared && meta::annotation(live, ORIGIN).is_some() {
        fields::helm::inherit(live);
    }
    Ok(None)
}

/// Returns the newest revision of the release that a live object names.
async fn named_release(member: &Client, live: &Value) -> Result<Option<StoredRevision>, k8s_client::Error> {
    let Some(target) = ownership::release_of(live) else {
        return Ok(None);
    };
    let options = ListOptions::labels(stored::selector(&target));
    let mut secrets = match member.list_all(&SECRETS, Some(&target.namespace), &options).await {
        Err(error) if error.is_forbidden() => return Ok(None),
        listed => listed?.items,
    };
    markers::inherit(&mut secrets);
    Ok(StoredRevision::newest(secrets).ok().flatten())
}

/// Returns whether a live object comes from a release that has run an install hook. If that release was uninstalled
/// for the move, its hooks are unknown, and all count.
pub(crate) async fn has_run_hook(
    member: &Client,
    live: &Value,
    hook: &ObjectId,
) -> Result<bool, k8s_client::Error> {
    Ok(match named_release(member, live).await? {
        Some(stored) => {
            (stored.revision > 1 || stored.info.status != "failed" && !stored.is_pending())
                && stored
                    .hooks()
                    .iter()
                    .any(|it| ObjectId::from_object(it).is_same_object(hook))
        }
        None => {
            ownership::release_of(live).is_some()
                && meta::annotation(live, ORIGIN) == Some(markers::CREATED)
                && fleet_api::retention::deadline(live).is_none()
        }
    })
}

fn has_object(stored: &StoredRevision, live: &Value) -> bool {
    let id = ObjectId::from_object(live);
    let is_same = |it: &Value| {
        (meta::kind(it), meta::name(it)) == (meta::kind(live), meta::name(live))
            && id
                .key
                .namespace()
                .is_none_or(|namespace| meta::namespace(it) == namespace)
    };
    stored.objects().iter().any(is_same)
}

/// Whether a manifest has had an object of a release, and has left it to the release with its own content.
pub(crate) fn has_returned(live: &Value) -> bool {
    plan::owner(live).is_none()
        && meta::annotation(live, ORIGIN).is_some()
        && fields::entries(live).any(fields::is_our_apply)
}

/// An object of a release that may have content of which Helm does not know.
pub struct Restore<'a> {
    /// The release.
    pub target: &'a Target,
    /// The objects that the release renders now.
    pub objects: &'a [Value],
    /// One of those.
    pub object: &'a Value,
    /// The same as failed revisions have rendered it.
    pub earlier: &'a [Value],
    /// Whether this operation has taken it from another release.
    pub is_moved: bool,
}

impl Deployer {
    /// Returns whether an object of a release keeps its replica count when the chart drops it.
    pub async fn keeps_replicas(&self, object: &Value, objects: &[Value]) -> bool {
        object["spec"]["replicas"].is_null()
            && self
                .applier
                .is_autoscaled(&ObjectId::from_object(object), objects)
                .await
    }

    /// Patches an object to its rendered content, without what only a failed revision, a manifest or another release has set.
    ///
    /// # Errors
    /// If a request fails.
    pub fn restore<'a>(
        &'a self,
        member: &'a Client,
        restore: Restore<'a>,
    ) -> BoxFuture<'a, Result<(), k8s_client::Error>> {
        Box::pin(async move {
            let Restore {
                target,
                objects,
                object,
                earlier,
                is_moved,
            } = restore;
            let Some(resource) = self.resource_of(object).await? else {
                return Ok(());
            };
            let written = |it: &Value| release_drift::desired(it.clone(), &resource, target, &Value::Null);
            let Desired {
                id: ObjectId { key, .. },
                object: rendered,
                ..
            } = written(object);
            let Some(mut live) = member.get_opt(&resource, key.namespace(), &key.name).await? else {
                return Ok(());
            };
            let applied = fields::helm::applied(&live).filter(|_| meta::annotation(&live, ORIGIN).is_some());
            let is_moved = is_moved || ownership::release_of(&live).is_some_and(|it| it != *target);
            let installed = is_moved.then(|| fields::helm::installed(&live)).flatten();
            for original in earlier.iter().chain(&applied).chain(&installed) {
                let original = written(original).object;
                let (kind, mut patch) = step::three_way_patch(&original, &rendered, &live);
                if patch.pointer("/spec/replicas") == Some(&Value::Null)
                    && self.keeps_replicas(object, objects).await
                {
                    meta::ensure_map(&mut patch, "spec").remove("replicas");
                }
                live = member
                    .patch(&resource, key.namespace(), &key.name, None, kind, &patch)
                    .await?;
            }
            if has_returned(&live) {
                let patch = json!({"metadata": {
                    "resourceVersion": meta::resource_version(&live), "managedFields": fields::helm::given_back(&live),
                }});
                match member
                    .patch(&resource, key.namespace(), &key.name, None, Patch::Merge, &patch)
                    .await
                {
                    // The next check repeats it.
                    Err(error) if error.is_conflict() => {}
                    result => drop(result?),
                }
            }
            Ok(())
        })
    }

    /// Returns the objects that the member's Descriptions list, each with its Description's name.
    pub fn listed_objects(&self) -> Vec<(ObjectId, String)> {
        let mut all = self.expanded_descriptions();
        all.retain(|it| !meta::is_deleting(it) && !Description::view(it).is_helm());
        let listed = all.iter().flat_map(|it| {
            let ids = plan::desired_ids(it).into_iter();
            ids.map(|id| (id, meta::name(it).to_owned()))
        });
        listed.collect()
    }

    /// Returns the manifests of a Description's application, and those of its peers if asked, including those that have not reached the member.
    ///
    /// # Errors
    /// A message if the hub cannot be queried.
    pub fn manifests_of<'a>(
        &'a self,
        description: &'a str,
        with_peers: bool,
    ) -> BoxFuture<'a, Result<Vec<ObjectId>, String>> {
        Box::pin(async move {
            let demand = self.demand().await?;
            let fed = demand
                .owner(description)
                .into_iter()
                .chain(demand.peers(description).filter(|_| with_peers))
                .flat_map(|it| &it.objects);
            let listed = self.listed_objects().into_iter();
            let listed = listed.filter(|(_, owner)| is_same_application(owner, description));
            Ok(fed
                .filter_map(ObjectId::from_json)
                .chain(listed.map(|it| it.0))
                .collect())
        })
    }
}
