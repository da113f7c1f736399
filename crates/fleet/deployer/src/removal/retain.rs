//! Reads what the decision about data needs from the member, and marks the data that is retained.

use std::sync::atomic::Ordering;

use clock::MutexExt as _;
use fleet_api::clusters::RetainedData;
use fleet_api::kubernetes::{PERSISTENT_VOLUME_CLAIMS, STATEFUL_SETS};
use fleet_api::retention::{self, FROM, HOLDERS, PERIOD, UNTIL};
use fleet_api::{annotations, labels};
use jiff::Timestamp;
use k8s_client::{Discovery, ListOptions, ObjectKey, Patch};
use machinery::json::items;
use machinery::{ApiResource, conditions, meta};
use serde_json::{Value, json};

use super::{Removal, RemovalResult, served};
use crate::claims::Data;
use crate::disposal::data::{self, Holder};
use crate::disposal::{Disposal, KeepReason, Needs, Origin};
use crate::outcome::Problem;
use crate::plan::{self, ObjectId};
use crate::release;

/// The Description that answers for retained data until its deadline.
#[derive(Clone, Copy)]
pub(crate) struct Retainer<'a> {
    pub(crate) description: &'a ObjectKey,
    pub(crate) now: Timestamp,
}

/// Data that a removal has left in the member.
pub(crate) struct Kept {
    pub(crate) data: RetainedData,
    /// Whether only its deadline, a purge or a change of a Description can alter the decision.
    pub(crate) is_settled: bool,
}

impl Removal<'_> {
    /// Runs [`data::decide`].
    pub(super) async fn decide_data(
        &self,
        live: &Value,
        needs: &Needs,
        discovery: &Discovery,
    ) -> Result<Disposal, Problem> {
        let with_operand = self.has_held_operand.load(Ordering::Relaxed).then(|| Needs {
            has_held_operand: true,
            ..needs.clone()
        });
        let needs = with_operand.as_ref().unwrap_or(needs);
        let data = if data::depends_on_data(live, needs) {
            self.data_of(live, needs, discovery).await?
        } else {
            Data::default()
        };
        let holder = self.holder_of(live, needs).await?;
        let now = self.retainer.map_or(Timestamp::UNIX_EPOCH, |it| it.now);
        let disposal = data::decide(live, &data, &holder, needs, now);
        if matches!(disposal, Disposal::Retain(_)) && self.retainer.is_none() {
            return Ok(Disposal::Release(KeepReason::Retained));
        }
        let id = ObjectId::from_object(live);
        if let Disposal::Hold(other) = &disposal
            && data.exists
            && *other != needs.subscription
            && self.ids.iter().any(|it| it.is_same_object(&id))
        {
            self.report(live, needs, false, Some(other.clone()));
        }
        Ok(disposal)
    }

    /// Returns the data of an object, or whether a release has some that no other chart of its application has.
    async fn data_of(&self, live: &Value, needs: &Needs, discovery: &Discovery) -> Result<Data, Problem> {
        let id = ObjectId::from_object(live);
        let failed = |error| Problem::from_error(&id, "list", &PERSISTENT_VOLUME_CLAIMS, &error);
        if !release::is_release(&id) {
            return self.claims.data_of(live).await.map_err(failed);
        }
        let moved = self.objects_of_siblings(needs).await?;
        for mut object in self
            .read_release(&id)
            .await?
            .map(|it| it.objects())
            .unwrap_or_default()
        {
            if moved
                .iter()
                .any(|it| it.is_same_object(&ObjectId::from_object(&object)))
            {
                continue;
            }
            if served(discovery, &meta::gvk(&object)).is_some_and(|it| !it.namespaced) {
                meta::ensure_metadata(&mut object).remove("namespace");
            }
            if self.claims.data_of(&object).await.map_err(failed)?.exists {
                return Ok(Data {
                    exists: true,
                    contents: Vec::new(),
                });
            }
        }
        Ok(Data::default())
    }

    async fn holder_of(&self, live: &Value, needs: &Needs) -> Result<Holder, Problem> {
        let (id, mut state) = (ObjectId::from_object(live), Holder::Gone);
        // A Team can write these annotations, so they must not reveal what other namespaces have.
        let is_near = |it: &ObjectId| release::is_release(it) || it.key.namespace == id.key.namespace;
        for holder in data::holders(live)
            .into_iter()
            .filter(|it| is_near(it) && !self.ids.contains(it))
        {
            let found = if release::is_release(&holder) {
                self.release_as_holder(&holder, live).await?
            } else {
                self.stateful_set_as_holder(&holder).await?
            };
            state = state.max(found.unwrap_or(if needs.wants(&holder) {
                Holder::Undecided
            } else {
                Holder::Gone
            }));
        }
        Ok(state)
    }

    async fn release_as_holder(&self, release: &ObjectId, live: &Value) -> Result<Option<Holder>, Problem> {
        let id = ObjectId::from_object(live);
        let stored = match self.read_release(release).await {
            Err(Problem::Forbidden { .. }) => None,
            stored => stored?,
        };
        Ok(stored.map(|stored| {
            // The manifest gives a cluster-scoped object the release's namespace.
            let is_same = |it: ObjectId| {
                it.is(&id.kind.group, &id.kind.kind)
                    && it.key.name == id.key.name
                    && (id.key.namespace.is_empty() || it.key == id.key)
            };
            // An uninstall that was prepared may never happen.
            let is_omitted = stored.omitted().iter().map(ObjectId::from_object).any(is_same);
            // A failed atomic install is undone, so only a deployed release ends a retention.
            let is_final = stored.info.status == "deployed" || retention::deadline(live).is_none();
            if is_final
                && stored.info.status != "uninstalling"
                && stored
                    .objects()
                    .iter()
                    .chain(&stored.hooks())
                    .map(ObjectId::from_object)
                    .any(is_same)
            {
                Holder::Present(release.clone())
            } else if stored.info.status == "deployed" && !is_omitted {
                Holder::Gone
            } else {
                Holder::Undecided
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
                Holder::Undecided
            } else {
                Holder::Present(id.clone())
            }
        }))
    }

    /// Reports data that a rollback leaves.
    pub(super) async fn leave(&self, live: &Value) -> RemovalResult {
        let needs = self.confirmed.clone().await.unwrap_or_default();
        self.report(live, &needs, false, None);
        RemovalResult::Held(needs.subscription.clone())
    }

    fn report(&self, live: &Value, needs: &Needs, is_settled: bool, held_for: Option<String>) {
        let data = RetainedData {
            feed: ObjectId::from_object(live).to_feed(),
            uid: meta::uid(live).to_owned(),
            subscription: meta::annotation(live, FROM)
                .unwrap_or(&needs.subscription)
                .to_owned(),
            until: meta::annotation(live, UNTIL).map(str::to_owned),
            held_for,
            blocked_by: None,
        };
        self.kept.locked().push(Kept { data, is_settled });
    }

    /// Retains an object's data, and returns what is left to do. `release` is the one that it is uninstalled with.
    pub(super) async fn retain(
        &self,
        live: &Value,
        resource: &ApiResource,
        until: Timestamp,
        release: Option<&ObjectId>,
    ) -> Result<Disposal, Problem> {
        let needs = self.confirmed.clone().await.unwrap_or_default();
        let period = data::period(live, &needs);
        if ObjectId::from_object(live).is("apps", "StatefulSet") {
            return self.detach_claims(live, (until, period), release, &needs).await;
        }
        let marked = if retention::deadline(live).is_some() {
            live.clone()
        } else {
            self.write(live, resource, self.marks(live, (until, period), &needs))
                .await?
        };
        let is_purged = needs
            .purged
            .contains(&retention::token(meta::uid(live), meta::annotation(live, UNTIL)));
        let is_settled =
            release.is_none() && !is_purged && !data::holders(live).iter().any(|it| needs.wants(it));
        self.report(&marked, &needs, is_settled, None);
        Ok(Disposal::Defer)
    }

    /// Returns the patch that retains an object. With the deployer's markers, a scan finds it after a restart.
    fn marks(&self, live: &Value, (until, period): (Timestamp, Option<&str>), needs: &Needs) -> Value {
        let mut patch = json!({"metadata": {"annotations": {UNTIL: conditions::time(until), PERIOD: period, FROM: needs.subscription}}});
        if let Some(retainer) = self.retainer.filter(|_| plan::owner(live).is_none()) {
            meta::set_label(&mut patch, labels::CREATED_BY, labels::CREATED_BY_CONTROLLERS);
            meta::set_annotation(
                &mut patch,
                annotations::OWNED_BY_DESCRIPTION,
                &plan::owner_annotation(retainer.description),
            );
            meta::set_annotation(&mut patch, annotations::ORIGIN, Origin::Created.as_str());
        }
        patch
    }

    /// Retains the claims that a StatefulSet would delete, so that it can go. Each step can be repeated after a crash.
    async fn detach_claims(
        &self,
        live: &Value,
        terms: (Timestamp, Option<&str>),
        release: Option<&ObjectId>,
        needs: &Needs,
    ) -> Result<Disposal, Problem> {
        let id = ObjectId::from_object(live);
        // With a deadline, it no longer counts as the holder of its claims.
        let deadline = json!({"metadata": {"annotations": {UNTIL: conditions::time(terms.0)}}});
        self.write(live, &STATEFUL_SETS, deadline).await?;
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
            let mut patch = self.marks(claim, terms, needs);
            meta::set_annotation(&mut patch, HOLDERS, &holders);
            self.report(
                &self.write(claim, &PERSISTENT_VOLUME_CLAIMS, patch).await?,
                needs,
                false,
                None,
            );
        }
        let policy = json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain"}}});
        let live = self.write(live, &STATEFUL_SETS, policy).await?;
        // Until then, its controller would add the owner references again.
        if live["status"]["observedGeneration"]
            .as_i64()
            .is_some_and(|it| it < meta::generation(&live))
        {
            return Ok(Disposal::Wait("its controller to give up its claims".to_owned()));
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
        Ok(Disposal::Delete)
    }

    /// Patches an object unless it was replaced, and returns the result.
    async fn write(&self, live: &Value, resource: &ApiResource, mut patch: Value) -> Result<Value, Problem> {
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
