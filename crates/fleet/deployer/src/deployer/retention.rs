//! Puts a Description's retention period on its live objects, so that it applies even if the Description is gone before
//! the member sees its deletion.

use clock::MutexExt as _;
use deletion::marks::Origin;
use fleet_api::apps::{Description, DescriptionPhase};
use fleet_api::data::may_hold_data;
use fleet_api::retention;
use k8s_client::{ObjectKey, Patch};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::Deployer;
use crate::drift::hash_of;
use crate::markers::wanted_patch;
use crate::outcome::Problem;
use crate::plan::{self, ObjectId};
use crate::release;
use crate::removal::Removal;

/// Returns the patch that an applied object needs, if any.
pub(super) fn stamp_patch(id: &ObjectId, live: &Value, description: &Value) -> Option<Value> {
    let period = retention::period(description);
    let is_retained = retention::deadline(live).is_some();
    let is_stamped =
        || (period.is_some() || retention::period(live).is_some()) && may_hold_data(&id.to_feed());
    (is_retained || is_stamped()).then(|| wanted_patch(live, period))?
}

/// Changes whenever Helm may have created objects for a Description. `None` while Helm is working.
fn helm_state(description: &Value) -> Option<u64> {
    let view = Description::view(description);
    let is_done = view.is_success() || view.status().phase() == DescriptionPhase::Failure;
    let state = json!([
        meta::uid(description),
        meta::generation(description),
        view.is_success(),
        retention::period(description)
    ]);
    (view.is_helm() && view.is_observed() && is_done && !meta::is_deleting(description))
        .then(|| hash_of(&state))
}

impl Deployer {
    /// Returns whether a change of a Description can leave its objects with the wrong period.
    pub(super) fn needs_stamps(&self, key: &ObjectKey, old: Option<&Value>, new: Option<&Value>) -> bool {
        let mut stamped = self.stamped.locked();
        let Some(new) = new else {
            stamped.remove(key);
            return false;
        };
        let has_changed = old.and_then(retention::period) != retention::period(new);
        if has_changed && Description::view(new).is_helm() {
            stamped.insert(key.clone(), 0);
        }
        has_changed
            || stamped
                .get(key)
                .is_some_and(|done| helm_state(new).is_some_and(|it| it != *done))
    }

    pub(super) async fn stamp(
        &self,
        id: &ObjectId,
        resource: &ApiResource,
        live: &Value,
        description: &Value,
    ) -> Result<(), Problem> {
        let Some(patch) = stamp_patch(id, live, description) else {
            return Ok(());
        };
        match self
            .config
            .member
            .patch(
                resource,
                id.key.namespace(),
                &id.key.name,
                None,
                Patch::Merge,
                &patch,
            )
            .await
        {
            Err(error) if !error.is_not_found() => Err(Problem::from_error(id, "patch", resource, &error)),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Stamps the objects of a Helm Description's releases, if it has or had a period.
    pub(super) async fn stamp_releases(&self, key: &ObjectKey, description: &Value) -> Result<(), Problem> {
        let done = self.stamped.locked().get(key).copied();
        let Some(state) = helm_state(description).filter(|it| done.is_some_and(|done| done != *it)) else {
            return Ok(());
        };
        let hub = std::sync::Arc::default();
        let mut reader = Removal::new(&self.config.member, &[], &hub);
        reader.was_applied = &|_| false;
        for release in release::for_description(description) {
            let objects = reader
                .read_release(&release)
                .await?
                .map(|it| it.objects())
                .unwrap_or_default();
            for id in objects
                .iter()
                .map(ObjectId::from_object)
                .filter(|it| may_hold_data(&it.to_feed()))
            {
                self.stamp_release_object(&release, id, description).await?;
            }
        }
        self.stamped.locked().insert(key.clone(), state);
        Ok(())
    }

    async fn stamp_release_object(
        &self,
        release: &ObjectId,
        mut id: ObjectId,
        description: &Value,
    ) -> Result<(), Problem> {
        let resource = match self.applier.resource(&id).await {
            Err(Problem::NoSuchKind(_)) => return Ok(()),
            resource => resource?,
        };
        if !resource.namespaced {
            id.key.namespace.clear();
        }
        let live = self
            .config
            .member
            .get_opt(&resource, id.key.namespace(), &id.key.name)
            .await;
        let live = live.map_err(|error| Problem::from_error(&id, "get", &resource, &error))?;
        // An object with the deployer's markers belongs to a Description, or is an orphan that the release gets back.
        let is_own = |it: &Value| {
            deletion::marks::installed_by(it).as_ref() == Some(release) && plan::owner(it).is_none()
        };
        let Some(mut live) = live.filter(is_own) else {
            return Ok(());
        };
        let patch = helm_plan::ownership::origin_patch(&live, Origin::Created.as_str());
        machinery::patch::merge_patch(&mut live, &patch);
        self.stamp(&id, &resource, &live, description).await
    }
}
