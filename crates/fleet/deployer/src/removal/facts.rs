//! Reads the facts that the [`deletion`] rule needs for one object, and asks it.

use std::sync::Arc;

use clock::MutexExt as _;
use deletion::{Cause, Facts, Holder, Hub, Interest, Member, ObjectId, Surroundings, Verdict, marks};
use fleet_api::annotations::APPLIED_HASH;
use fleet_api::kubernetes::STATEFUL_SETS;
use fleet_api::retention;
use k8s_client::Discovery;
use machinery::meta;
use serde_json::Value;

use super::survey::Scope;
use super::{Removal, served};
use crate::account;
use crate::outcome::Problem;

/// A request to delete one live object.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) live: &'a Value,
    pub(super) cause: Cause,
    pub(super) hub: &'a Hub,
    pub(super) discovery: &'a Discovery,
    /// Whether it leaves a release together with a claim.
    pub(super) is_with_claims: bool,
}

impl Removal<'_> {
    pub(super) async fn surroundings(&self, id: &ObjectId, discovery: &Discovery) -> Arc<Surroundings> {
        let scope = match Scope::of(id) {
            // A preview deletes nothing, and these kinds rarely own anything.
            Scope::Namespace(namespace) if self.is_preview && id.is_built_in() && !id.is("", "Namespace") => {
                Scope::Users(namespace)
            }
            scope @ (Scope::Users(_) | Scope::Namespace(_) | Scope::Cluster | Scope::Everything) => scope,
        };
        self.survey.get(self.member, discovery, scope).await
    }

    /// Asks the rule without the member's facts.
    pub(super) async fn decide_from_hub(&self, request: Request<'_>) -> Result<Verdict, Problem> {
        let barred = &self.barred(request).await?;
        Ok(self.ask(request, barred, None))
    }

    pub(super) async fn decide(&self, request: Request<'_>) -> Result<Verdict, Problem> {
        let (id, barred) = (ObjectId::from_object(request.live), &self.barred(request).await?);
        let verdict = self.ask(request, barred, None);
        if verdict != Verdict::Unread {
            return Ok(verdict);
        }
        let (surroundings, release_has_claims) = if id.is_release() {
            (
                self.survey
                    .get(
                        self.member,
                        request.discovery,
                        Scope::Users(id.key.namespace.clone()),
                    )
                    .await,
                self.release_has_claims(&id, request).await?,
            )
        } else {
            (
                self.surroundings(&id, request.discovery).await,
                request.is_with_claims,
            )
        };
        let holder = match self.other_release_with(request).await? {
            Some(release) => Holder::Present(release),
            None if request.cause == Cause::Drop => self.holder_of(request).await?,
            // With any other cause, its holder is the one who asks.
            None => Holder::Gone,
        };
        let member = Member {
            surroundings: &surroundings,
            holder: &holder,
            progress: &self.progress.locked(),
            release_has_claims,
            predecessor: self.replaced_tool(request.live),
        };
        Ok(self.ask(request, barred, Some(member)))
    }

    fn ask(&self, request: Request<'_>, barred: &[usize], member: Option<Member<'_>>) -> Verdict {
        let now = self.retainer.map_or(jiff::Timestamp::UNIX_EPOCH, |it| it.now);
        deletion::decide(
            request.live,
            &Facts {
                cause: request.cause,
                hub: request.hub,
                barred,
                member,
                now,
            },
        )
    }

    /// Returns the indexes of the interests in an object, or in its contents, whose ServiceAccounts may not write them.
    async fn barred(&self, request: Request<'_>) -> Result<Vec<usize>, Problem> {
        let Request {
            live, hub, discovery, ..
        } = request;
        let (own, mut barred) = (ObjectId::from_object(live), Vec::new());
        for (index, (id, interest)) in hub
            .interests
            .iter()
            .enumerate()
            .filter(|_| !hub.accounts.is_empty())
        {
            let (Interest::Listed(k8s_client::ObjectKey { name, .. })
            | Interest::Demanded(name)
            | Interest::Undecided(name)) = interest
            else {
                continue;
            };
            let Some(account) = hub
                .accounts
                .get(name)
                .filter(|_| id.is_same_object(&own) || id.is_within(live))
            else {
                continue;
            };
            let is_allowed = match served(discovery, &id.kind) {
                Some(resource) => account::may(self.member, account, "patch", resource, id).await?,
                // A release has a ServiceAccount of its own.
                None => id.is_release(),
            };
            barred.extend((!is_allowed).then_some(index));
        }
        Ok(barred)
    }

    /// Returns whether a release has claims that no other chart of its application has.
    async fn release_has_claims(&self, id: &ObjectId, request: Request<'_>) -> Result<bool, Problem> {
        let Some(stored) = self.read_release(id).await? else {
            return Ok(false);
        };
        let moved = self.objects_of_siblings(request.hub).await?;
        let mut ids = Vec::from_iter(stored.objects().iter().map(ObjectId::from_object));
        ids.retain(|id| {
            fleet_api::data::may_hold_data(&id.to_feed()) && !moved.iter().any(|it| it.is_same_object(id))
        });
        let objects = self.get_all(&ids, request.discovery).await?;
        Ok(self
            .has_claims(objects.iter().map(|it| &it.1).collect(), request.discovery)
            .await)
    }

    /// Returns whether one of these live objects has a claim, or has created one.
    pub(super) async fn has_claims(&self, objects: Vec<&Value>, discovery: &Discovery) -> bool {
        for live in objects {
            let id = ObjectId::from_object(live);
            if fleet_api::data::may_hold_data(&id.to_feed()) {
                let surroundings = self.surroundings(&id, discovery).await;
                if surroundings.has_storage(live) || surroundings.has_claims_of(live) {
                    return true;
                }
            }
        }
        false
    }

    /// Returns a release that has deployed an object and still has it, though the object names another.
    pub(super) async fn other_release_with(&self, request: Request<'_>) -> Result<Option<ObjectId>, Problem> {
        let id = ObjectId::from_object(request.live);
        for release in Vec::from_iter(request.hub.other_releases_with(request.live)) {
            let revisions = self.revisions_since_deployed(release).await?;
            let is_deployed = revisions.iter().any(|it| it.info.status == "deployed");
            if is_deployed && revisions.iter().all(|it| has(&it.objects(), &id)) {
                return Ok(Some(release.clone()));
            }
        }
        Ok(None)
    }

    async fn holder_of(&self, request: Request<'_>) -> Result<Holder, Problem> {
        let (id, mut state) = (ObjectId::from_object(request.live), Holder::Gone);
        // A Team can write these annotations, so they must not reveal what other namespaces have.
        let is_near = |it: &ObjectId| it.is_release() || it.key.namespace == id.key.namespace;
        for holder in marks::holders(request.live).into_iter().filter(is_near) {
            let found = if holder.is_release() {
                self.release_as_holder(&holder, request).await?
            } else {
                self.stateful_set_as_holder(&holder).await?
            };
            state = state.max(match found {
                None | Some(Holder::Leaving(_)) if request.hub.wants(&holder) => Holder::Wanted(holder),
                None if request
                    .hub
                    .interests
                    .iter()
                    .any(|it| it.0 == holder && matches!(it.1, Interest::Managed(_))) =>
                {
                    Holder::Leaving(holder)
                }
                found => found.unwrap_or_default(),
            });
        }
        Ok(state)
    }

    async fn release_as_holder(
        &self,
        release: &ObjectId,
        request: Request<'_>,
    ) -> Result<Option<Holder>, Problem> {
        let (live, id) = (request.live, ObjectId::from_object(request.live));
        let stored = match self.read_release(release).await {
            Err(Problem::Forbidden { .. }) => None,
            stored => stored?,
        };
        Ok(stored.map(|stored| {
            let is_deployed = stored.info.status == "deployed";
            // A failed atomic install is undone, so only a manifest that was running passes to a release that is not deployed.
            let is_running =
                retention::deadline(live).is_none() && meta::annotation(live, APPLIED_HASH).is_some();
            // An uninstall records its objects before it omits them.
            let is_dropped = crate::release::is_managed(&stored.secret) && !request.hub.wants(release);
            let has_it = has(&stored.objects(), &id) || has(&stored.hooks(), &id);
            if has_it && (is_deployed && !is_dropped || is_running && stored.info.status != "uninstalling") {
                Holder::Present(release.clone())
            } else if is_deployed && !has_it && !has(&stored.omitted(), &id) {
                Holder::Gone
            } else {
                Holder::Leaving(release.clone())
            }
        }))
    }

    async fn stateful_set_as_holder(&self, id: &ObjectId) -> Result<Option<Holder>, Problem> {
        let live = self
            .member
            .get_opt(&STATEFUL_SETS, id.key.namespace(), &id.key.name)
            .await;
        let live = live.map_err(|error| Problem::from_error(id, "get", &STATEFUL_SETS, &error))?;
        Ok(live.map(|it| {
            if meta::is_deleting(&it) || retention::deadline(&it).is_some() {
                Holder::Leaving(id.clone())
            } else {
                Holder::Present(id.clone())
            }
        }))
    }
}

/// Returns whether a release's manifest has a live object.
fn has(manifest: &[Value], live: &ObjectId) -> bool {
    let mut ids = manifest.iter().map(ObjectId::from_object);
    ids.any(|it| it.kind.group == live.kind.group && it.is_rendered_as(live))
}
