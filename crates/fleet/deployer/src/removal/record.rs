//! Records on live objects that they are dropped and stay, and takes a StatefulSet's claims from it.

use std::time::Duration;

use clock::MutexExt as _;
use deletion::marks::Origin;
use deletion::{ObjectId, Reason, Verdict};
use fleet_api::annotations::{ORIGIN, OWNED_BY_DESCRIPTION};
use fleet_api::clusters::RetainedData;
use fleet_api::kubernetes::{PERSISTENT_VOLUME_CLAIMS, SECRETS, STATEFUL_SETS};
use fleet_api::labels;
use fleet_api::retention::{self, FROM, HOLDERS, PERIOD, UNTIL, USED_WITH_CLAIM};
use jiff::Timestamp;
use k8s_client::{ListOptions, ObjectKey, Patch};
use machinery::json::items;
use machinery::{ApiResource, conditions, meta};
use serde_json::{Value, json};

use super::Removal;
use super::facts::Request;
use crate::markers::annotations_patch;
use crate::outcome::Problem;
use crate::plan;

/// How often, and at which interval, a StatefulSet is read until its controller has seen a change.
const OBSERVE_TRIES: u32 = 10;
const OBSERVE_PERIOD: Duration = Duration::from_millis(200);

/// The Description that answers for the objects that stay.
#[derive(Clone, Copy)]
pub(crate) struct Retainer<'a> {
    pub(crate) description: &'a ObjectKey,
    pub(crate) now: Timestamp,
}

/// An object that a removal has left in the member.
#[derive(Debug, Clone)]
pub(crate) struct Kept {
    pub(crate) entry: RetainedData,
    /// [`Verdict::Stay`] or [`Verdict::Retain`].
    pub(crate) verdict: Verdict,
    /// Whether a purge is requested.
    pub(crate) is_purged: bool,
}

impl Removal<'_> {
    /// Records and lists an object that stays.
    pub(super) async fn keep(
        &self,
        request: Request<'_>,
        resource: &ApiResource,
        verdict: Verdict,
    ) -> Result<(), Problem> {
        let (reason, until) = (verdict.reason(), verdict.deadline());
        let live = &self.record(request, resource, until).await?;
        let is_overdue = until
            .zip(self.retainer)
            .is_some_and(|(until, it)| until <= it.now);
        let entry = RetainedData {
            feed: ObjectId::from_object(live).to_feed(),
            uid: meta::uid(live).to_owned(),
            subscription: meta::annotation(live, FROM)
                .unwrap_or(&request.hub.application.name)
                .to_owned(),
            until: meta::annotation(live, UNTIL).map(str::to_owned),
            held_for: if let Some(Reason::MayMove(other) | Reason::Wanted(other)) = reason {
                Some(other.clone())
            } else {
                None
            },
            reason: reason
                .filter(|it| !matches!(it, Reason::StepBack | Reason::MayMove(_)))
                .map(ToString::to_string)
                .or(is_overdue.then(|| {
                    "a chart or commit that is not delivered yet may need it, or something in it stays"
                        .to_owned()
                })),
            blocked: reason.is_some_and(|it| !it.yields_to_purge()),
        };
        let is_purged = request.hub.purged.contains(&entry.token());
        self.kept.locked().push(Kept {
            entry,
            verdict,
            is_purged,
        });
        Ok(())
    }

    /// Sets or removes an object's deadline, and returns the object. One of a release or StatefulSet gets the deployer's markers, so
    /// that it is collected later, also after a restart.
    pub(super) async fn record(
        &self,
        request: Request<'_>,
        resource: &ApiResource,
        until: Option<Timestamp>,
    ) -> Result<Value, Problem> {
        let (live, id) = (request.live, ObjectId::from_object(request.live));
        let Some(retainer) = self.retainer.filter(|_| !id.is_release()) else {
            return Ok(live.clone());
        };
        let is_unmarked = plan::owner(live).is_none();
        let is_secret = id.is("", "Secret");
        // An edited deadline is kept as it was written.
        let is_current = until == retention::deadline(live);
        if is_current && !is_unmarked && !is_secret {
            return Ok(live.clone());
        }
        let surroundings = self.surroundings(&id, request.discovery).await;
        let is_key = is_secret && (until.is_some() || request.is_with_claims || surroundings.is_key(live));
        let (deadline, owner) = (
            until.map(conditions::time),
            plan::owner_annotation(retainer.description),
        );
        let mut desired = Vec::from_iter(is_key.then_some((USED_WITH_CLAIM, Some("true"))));
        desired.extend((!is_current).then_some((UNTIL, deadline.as_deref())));
        if is_unmarked || !is_current || is_key {
            let from = meta::annotation(live, FROM).unwrap_or(&request.hub.application.name);
            desired.extend([
                (PERIOD, deletion::period(live, request.hub, &surroundings)),
                (FROM, Some(from)),
            ]);
        }
        desired.extend(is_unmarked.then_some((OWNED_BY_DESCRIPTION, Some(owner.as_str()))));
        let Some(mut patch) = annotations_patch(live, desired) else {
            return Ok(live.clone());
        };
        if is_unmarked {
            meta::set_label(&mut patch, labels::CREATED_BY, labels::CREATED_BY_CONTROLLERS);
            meta::set_annotation(
                &mut patch,
                ORIGIN,
                meta::annotation(live, ORIGIN).unwrap_or(Origin::Created.as_str()),
            );
            self.recorded.locked().push(id);
        }
        self.write(live, resource, patch).await
    }

    /// Notes on the Secrets that a workload uses with a claim that they are data. Nothing else shows that once it is gone.
    pub(super) async fn note_keys(&self, request: Request<'_>) -> Result<(), Problem> {
        let id = ObjectId::from_object(request.live);
        if deletion::is_user(&id.kind.group, &id.kind.kind).is_none() || self.retainer.is_none() {
            return Ok(());
        }
        let surroundings = self.surroundings(&id, request.discovery).await;
        let mut patch = json!({"metadata": {"annotations": {USED_WITH_CLAIM: "true"}}});
        if let Some(period) = meta::annotation(request.live, PERIOD) {
            meta::set_annotation(&mut patch, PERIOD, period);
        }
        for key in surroundings.keys_of(request.live) {
            match self
                .member
                .patch(
                    &SECRETS,
                    key.key.namespace(),
                    &key.key.name,
                    None,
                    Patch::Merge,
                    &patch,
                )
                .await
            {
                Err(error) if !error.is_not_found() && !error.is_forbidden() => {
                    return Err(Problem::from_error(key, "patch", &SECRETS, &error));
                }
                Ok(_) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Records the claims of a StatefulSet as dropped, and returns whether it has given them up. Each step can be repeated after a
    /// crash. `release` is the one that it leaves with.
    pub(super) async fn detach_claims(
        &self,
        request: Request<'_>,
        until: Option<Timestamp>,
        release: Option<&ObjectId>,
    ) -> Result<bool, Problem> {
        let (live, id) = (request.live, ObjectId::from_object(request.live));
        // With a deadline, it does not count as the holder of its claims.
        let deadline = conditions::time(until.or(self.retainer.map(|it| it.now)).unwrap_or_default());
        self.write(
            live,
            &STATEFUL_SETS,
            json!({"metadata": {"annotations": {UNTIL: deadline}}}),
        )
        .await?;
        let listed = self
            .member
            .list_all(
                &PERSISTENT_VOLUME_CLAIMS,
                id.key.namespace(),
                &ListOptions::default(),
            )
            .await;
        let mut claims = listed
            .map_err(|error| Problem::from_error(&id, "list", &PERSISTENT_VOLUME_CLAIMS, &error))?
            .items;
        let is_owner = |it: &&Value| it["uid"] == meta::uid(live);
        claims.retain(|it| {
            !meta::is_deleting(it) && items(&it["metadata"]["ownerReferences"]).any(|it| is_owner(&it))
        });
        let holders = Value::from_iter([&id].into_iter().chain(release).map(ObjectId::to_json)).to_string();
        for claim in claims.iter().filter(|it| plan::owner(it).is_none()) {
            let mut patch = json!({"metadata": {"annotations": {HOLDERS: holders}}});
            if let Some(period) = meta::annotation(live, PERIOD) {
                meta::set_annotation(&mut patch, PERIOD, period);
            }
            let live = &self.write(claim, &PERSISTENT_VOLUME_CLAIMS, patch).await?;
            self.record(Request { live, ..request }, &PERSISTENT_VOLUME_CLAIMS, until)
                .await?;
        }
        let policy = json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain"}}});
        let mut patched = self.write(live, &STATEFUL_SETS, policy).await?;
        // Until then, its controller would add the owner references again.
        let mut tries = 0..OBSERVE_TRIES;
        while patched["status"]["observedGeneration"]
            .as_i64()
            .is_some_and(|it| it < meta::generation(&patched))
        {
            if tries.next().is_none() {
                return Ok(false);
            }
            tokio::time::sleep(OBSERVE_PERIOD).await;
            let read = self
                .member
                .get(&STATEFUL_SETS, id.key.namespace(), &id.key.name)
                .await;
            patched = read.map_err(|error| Problem::from_error(&id, "get", &STATEFUL_SETS, &error))?;
        }
        for claim in &claims {
            let others =
                Vec::from_iter(items(&claim["metadata"]["ownerReferences"]).filter(|it| !is_owner(it)));
            self.write(
                claim,
                &PERSISTENT_VOLUME_CLAIMS,
                json!({"metadata": {"ownerReferences": others}}),
            )
            .await?;
        }
        Ok(true)
    }

    /// Patches an object unless it was replaced, and returns the result.
    pub(super) async fn write(
        &self,
        live: &Value,
        resource: &ApiResource,
        mut patch: Value,
    ) -> Result<Value, Problem> {
        let id = ObjectId::from_object(live);
        meta::set_text(&mut patch, "uid", meta::uid(live));
        let patched = self
            .member
            .patch(
                resource,
                id.key.namespace(),
                &id.key.name,
                None,
                Patch::Merge,
                &patch,
            )
            .await;
        patched.map_err(|error| Problem::from_error(&id, "patch", resource, &error))
    }
}
