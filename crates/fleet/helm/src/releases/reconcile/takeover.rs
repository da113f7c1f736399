//! Decides on the existing objects that a new revision adds to its release: whether it may have them, and their origin.

use deployer::is_same_application;
use deployer::plan::{self, ObjectId};
use fleet_api::annotations::{APPLIED_HASH, ORIGIN, RELEASE_INPUTS};
use fleet_api::releases::Release;
use fleet_api::{reasons, retention};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use helm_plan::command::Operation;
use helm_plan::markers::{self, ADOPTED};
use helm_plan::ownership;
use helm_plan::spec::Target;
use helm_plan::stored::StoredRevision;
use machinery::meta;
use serde_json::Value;

use super::guard::{Run, ids, lists};
use super::siblings::Rendering;
use super::{Pass, PassError, failed};

/// The number of objects read concurrently.
const CONCURRENCY: usize = 8;
/// Ends the inputs of a release that has lost an object to another.
const MOVED: &str = ".moved";

/// Whether a release may have an object of another owner.
pub(super) enum Claim {
    /// It may. This is the origin of an object that records none.
    Granted(String),
    /// The object is the application's, and may be about to become free. The text says why it is not yet.
    Pending(String),
    /// The object belongs to this owner.
    Denied(String),
}

impl Pass<'_> {
    /// Marks the existing objects that `new` has and `base` lacks, and returns why one of them cannot be taken.
    /// `earlier` lists the objects that Helm may have created for the release.
    pub(super) async fn take_over(
        &self,
        run: &mut Run<'_>,
        new: &StoredRevision,
        base: &[ObjectId],
        earlier: &[ObjectId],
    ) -> Result<Option<PassError>, PassError> {
        let (target, member) = (run.target, self.identity(&run.target.namespace).await?.deploying);
        let (own, added): (Vec<_>, Vec<_>) = new
            .objects()
            .into_iter()
            .partition(|it| lists(base, &ObjectId::from_object(it)));
        // Helm takes back what the release has lost, and then the other release has lost it.
        let has_lost = run
            .before
            .and_then(StoredRevision::inputs)
            .is_some_and(|it| it.ends_with(MOVED));
        for object in own.iter().filter(|_| has_lost) {
            let live = self.get(&member, object).await?.unwrap_or_default();
            if let Some(other) = ownership::release_of(&live).filter(|it| it != target) {
                self.invalidate(&other, &ObjectId::from_object(&live)).await?;
            }
        }
        let reads = Vec::from_iter(added.iter().map(|it| self.get(&member, it).boxed()));
        let found: Vec<_> = futures::stream::iter(reads)
            .buffered(CONCURRENCY)
            .try_collect()
            .await?;
        run.is_running = found.iter().all(Option::is_some)
            && found
                .iter()
                .flatten()
                .any(|it| plan::owner(it).is_some() && retention::deadline(it).is_none());
        let (mut obstacle, deployer) = (None, &self.controller.config.deployer);
        let listed = if found.iter().any(Option::is_some) {
            deployer.listed_objects()
        } else {
            Vec::new()
        };
        for (mut object, live) in added.into_iter().zip(found) {
            let Some(live) = live else { continue };
            let id = ObjectId::from_object(&live);
            let claim = if meta::is_deleting(&live) {
                Claim::Pending("is being deleted".to_owned())
            } else if ownership::belongs_to(&live, target) {
                if lists(earlier, &id) {
                    continue;
                }
                if ownership::is_guarded(&live) || meta::annotation(&live, ORIGIN).is_some() {
                    run.existing.push(id);
                    continue;
                }
                Claim::Granted(ADOPTED.to_owned())
            } else if run.takes_ownership || matches!(run.operation, Operation::Rollback(_)) {
                self.claim(&live, &id).await?
            } else {
                // It has passed Helm's check, so it is new, like the namespace of `createNamespace`.
                continue;
            };
            match claim {
                Claim::Granted(origin) => {
                    if let Some(other) = ownership::release_of(&live).filter(|it| it != target) {
                        self.invalidate(&other, &id).await?;
                        run.moved.push(id.clone());
                    }
                    let mut patch = ownership::take_patch(&live, target, &origin);
                    for (key, value) in Release::of(&self.release).iter().flat_map(Release::labels) {
                        meta::set_label(&mut patch, key, &value);
                    }
                    // A manifest that gets it back must apply it again, and remove what the chart has set.
                    if !listed.iter().any(|it| it.0.is_same_object(&id)) {
                        patch["metadata"]["annotations"][APPLIED_HASH] = Value::Null;
                    }
                    // Helm computes the patch of a custom object from its previous manifest, and has none.
                    if !id.is_built_in() && !ownership::belongs_to(&live, target) {
                        object["metadata"]["namespace"] = live["metadata"]["namespace"].clone();
                        machinery::patch::merge_patch(&mut object, &patch);
                        patch = object;
                    }
                    self.patch(&member, &live, &patch).await?;
                    run.existing.push(id);
                }
                Claim::Pending(state) => {
                    obstacle = obstacle.or(Some(PassError::Waiting(format!("{id} {state}"))))
                }
                Claim::Denied(owner) => {
                    let message = format!(
                        "{id} exists and belongs to {owner}; remove it from the chart, or give it the label \
                         app.kubernetes.io/managed-by=Helm and the annotations meta.helm.sh/release-name={} and \
                         meta.helm.sh/release-namespace={}",
                        target.name, target.namespace
                    );
                    obstacle = Some(failed(reasons::HELM_RELEASE_FAILURE, message));
                }
            }
        }
        Ok(obstacle)
    }

    /// Makes a release that loses an object due for an upgrade, which takes the object back if the release returns.
    async fn invalidate(&self, other: &Target, id: &ObjectId) -> Result<(), PassError> {
        let stored = self.read(other).await?.filter(|it| lists(&ids([it]), id));
        let Some((stored, inputs)) = stored
            .as_ref()
            .and_then(|it| Some((it, it.inputs()?)))
            .filter(|it| !it.1.ends_with(MOVED))
        else {
            return Ok(());
        };
        let mut secret = stored.secret.clone();
        meta::set_annotation(&mut secret, RELEASE_INPUTS, &format!("{inputs}{MOVED}"));
        self.write(&secret).await
    }

    pub(super) async fn claim(&self, live: &Value, id: &ObjectId) -> Result<Claim, PassError> {
        let config = self.controller.config;
        let own = meta::controller(&self.release)
            .map(|it| it.name)
            .unwrap_or_default();
        let listed = config.deployer.listed_objects();
        let mut listed = Vec::from_iter(listed.iter().filter(|it| it.0.is_same_object(id)).map(|it| &it.1));
        let other = plan::owner(live)
            .filter(|it| it.namespace == config.namespace && !is_same_application(&it.name, &own));
        if let Some(other) = other.filter(|_| retention::deadline(live).is_none()) {
            let demand = config.deployer.demand().await.map_err(PassError::Waiting)?;
            // A commit reaches the Source that gains an object before the one that loses it.
            if demand.are_peers(&other.name, &own) {
                if !(demand.has_dropped(&other.name, id) || demand.has_left(&other.name) && listed.is_empty())
                {
                    return Ok(Claim::Pending(format!(
                        "belongs to Description {}; remove it from that Source or from the chart",
                        other.name
                    )));
                }
                listed.retain(|it| **it != other.name);
                if listed.is_empty() {
                    return Ok(Claim::Granted(ADOPTED.to_owned()));
                }
            }
        }
        if let Some(description) = listed.first() {
            // The application's Descriptions are updated one after the other.
            return Ok(if is_same_application(description, &own) {
                Claim::Pending(
                    "is also a manifest of the application; remove it there or from the chart".to_owned(),
                )
            } else {
                Claim::Denied(format!("Description {description}"))
            });
        }
        if let Some(owner) = plan::owner(live) {
            return Ok(
                if owner.namespace == config.namespace
                    && (is_same_application(&owner.name, &own) || retention::deadline(live).is_some())
                {
                    Claim::Granted(ADOPTED.to_owned())
                } else {
                    Claim::Denied(format!("Description {}", owner.name))
                },
            );
        }
        let mut owner = "no release or application".to_owned();
        if let Some(other) = ownership::release_of(live) {
            if let Some(claim) = self.claim_from(&other, live, id, &own).await? {
                return Ok(claim);
            }
            owner = format!("release {other}");
        }
        Ok(
            if ownership::is_released(live, Release::of(&self.release).is_some()) {
                Claim::Granted(ADOPTED.to_owned())
            } else {
                Claim::Denied(owner)
            },
        )
    }

    async fn has_peer_dropped(&self, peer: &str, own: &str, release: &Target) -> Result<bool, PassError> {
        let demand = self
            .controller
            .config
            .deployer
            .demand()
            .await
            .map_err(PassError::Waiting)?;
        Ok(demand.are_peers(peer, own)
            && (demand.has_left(peer) || demand.has_dropped(peer, &deployer::release::id(release))))
    }

    /// Decides on an object of another release, unless that is not the application's and does not list it.
    async fn claim_from(
        &self,
        other: &Target,
        live: &Value,
        id: &ObjectId,
        description: &str,
    ) -> Result<Option<Claim>, PassError> {
        let denied = Claim::Denied(format!("release {other}"));
        let stored = match self.read(other).await {
            Err(PassError::Member(error)) if error.is_forbidden() => return Ok(Some(denied)),
            stored => stored?.filter(|it| it.info.status != "uninstalled"),
        };
        let mut users = self.controller.releases.list();
        users.retain(|it| Target::claimed_by(it).as_ref() == Some(other));
        let is_sibling = |it: &Value| meta::controller(it).is_some_and(|owner| owner.name == description);
        let Some(sibling) = users.first().filter(|_| users.iter().all(|it| is_sibling(it))) else {
            let config = self.controller.config;
            // The application or a peer has dropped that release, which stays only for its data.
            if let Some(left) = stored.as_ref().filter(|_| users.is_empty())
                && let Some(owner) = plan::owner(&left.secret).filter(|it| it.namespace == config.namespace)
                && (owner.name == description
                    || self.has_peer_dropped(&owner.name, description, other).await?)
            {
                let origin = meta::label(&left.secret, ORIGIN).unwrap_or(ADOPTED);
                return Ok(Some(Claim::Granted(origin.to_owned())));
            }
            let demand = config.deployer.demand().await.map_err(PassError::Waiting)?;
            let peer = users
                .iter()
                .find(|it| meta::controller(it).is_some_and(|it| demand.are_peers(&it.name, description)));
            if !lists(&ids(&stored), id) {
                let Some(peer) = peer else { return Ok(None) };
                // The peer's upgrade may not have reached the object yet. A marked one is released instead of moved.
                let history = self.history(other).await?;
                let is_released = ownership::is_guarded(live) || fleet_api::data::is_annotated(live);
                let origin = stored
                    .as_ref()
                    .filter(|_| !is_released && lists(&ids(&history), id))
                    .map_or(ADOPTED, |it| markers::origin(peer, it));
                return Ok(Some(Claim::Granted(origin.to_owned())));
            }
            // A commit that moves it may reach this chart first.
            return Ok(Some(if peer.is_some() {
                Claim::Pending(format!(
                    "belongs to release {other}; remove it from one of the charts"
                ))
            } else {
                denied
            }));
        };
        let origin = stored.as_ref().map_or(ADOPTED, |it| markers::origin(sibling, it));
        Ok(Some(match self.rendering(meta::name(sibling)).await? {
            Rendering::Known(objects) if lists(&objects, id) => denied,
            Rendering::Failed if lists(&ids(&stored), id) => denied,
            Rendering::Known(_) | Rendering::Failed => Claim::Granted(origin.to_owned()),
            Rendering::Unknown => {
                Claim::Pending(format!("belongs to release {other}, which is being updated"))
            }
        }))
    }
}
