//! Reconciles a paused Description: reports its objects and what a resume would change, and writes nothing to the member.

use deletion::Verdict;
use distribution::status::jobs;
use fleet_api::apps::Description;
use fleet_api::pause::{self, Confirmation};
use fleet_api::recovery;
use fleet_api::run::{Marks, When};
use k8s_client::{ObjectKey, Outcome};
use machinery::{conditions, meta};
use serde_json::{Value, json};

use super::deploy::Resolved;
use super::{Deployer, Mode};
use crate::desired::Desired;
use crate::job_record::RECOVERED;
use crate::step::{Step, step};
use crate::{drift, finished, outcome, plan, write};

impl Deployer {
    /// Returns whether the Description with this key is paused.
    pub(super) fn is_paused(&self, key: &ObjectKey) -> bool {
        self.descriptions
            .get_key(key)
            .is_some_and(|it| pause::in_effect(&it).is_some())
    }

    /// The passes of one Description never overlap, so no write follows the confirmation.
    pub(super) async fn confirm_pause(
        &self,
        key: &ObjectKey,
        description: &Value,
        mode: Mode,
    ) -> Result<Outcome, k8s_client::Error> {
        let view = Description::view(description);
        if view.is_helm() || mode == Mode::Prune {
            return Ok(Outcome::Done);
        }
        let (mut manifests, mut outcome) = self.read_statuses(key, description).await;
        let confirmation = Confirmation {
            pauses: pause::in_effect(description).unwrap_or_default().to_owned(),
            changes: self.pending_changes(key, description, &mut manifests).await?,
        };
        // No watch shows the objects of a lost hub.
        if recovery::is_held(description) {
            outcome = Outcome::After(super::POLL_PERIOD);
        }
        // The phase and the observed generation stay those of the last pass that applied.
        let mut status = view.status().json().clone();
        let condition = confirmation.to_condition(self.config.env.now());
        status["conditions"] = conditions::merge(view.status().conditions().as_slice(), condition).into();
        status["manifestStatuses"] = manifests;
        if status == *view.status().json() {
            self.record_reported(key, description);
        } else {
            self.patch_status(key, description, &json!({"status": status}))
                .await?;
        }
        Ok(outcome)
    }

    /// In a recovery, it also notes in `manifests` which Jobs have run.
    async fn pending_changes(
        &self,
        key: &ObjectKey,
        description: &Value,
        manifests: &mut Value,
    ) -> Result<Vec<String>, k8s_client::Error> {
        let (entries, mut problems) = if meta::is_deleting(description) {
            Default::default()
        } else {
            self.entries(description).await
        };
        let leftovers = plan::leftovers(description, [], &plan::ids(&entries));
        let mut others = if leftovers.is_empty() {
            Vec::new()
        } else {
            self.expanded_descriptions()
        };
        others.retain(|it| !meta::is_deleting(it));
        let needed = Vec::from_iter(others.iter().flat_map(|it| plan::desired_ids(it)));
        let existing = Vec::from_iter(
            leftovers
                .into_iter()
                .filter(|it| outcome::last_seen(description, it).is_some()),
        );
        let verdicts = Box::pin(self.preview(key, &existing)).await;
        let mut changes = Vec::from_iter(existing.iter().zip(verdicts).map(|(id, verdict)| match verdict {
            _ if needed.iter().any(|it| it.is_same_object(id)) => {
                format!("hand {id} over to another application, which applies its own template")
            }
            Some(Verdict::Release(reason)) => format!("stop managing {id}, which stays: {reason}"),
            Some(Verdict::Retain(_)) => format!("remove {id} after its retention period"),
            Some(Verdict::Stay(_)) => format!("remove {id} once nothing needs it"),
            _ => format!("remove {id}"),
        }));
        let objects = self
            .resolve_entries(key, description, entries, &mut problems)
            .await?;
        let mut recovered = Vec::new();
        if recovery::is_held(description) {
            recovered = Box::pin(self.recover_jobs(description, &objects, manifests)).await?;
        }
        for desired in objects
            .iter()
            .filter_map(Resolved::desired)
            .filter(|it| !recovered.contains(&it.id))
        {
            changes.extend(self.pending_change(desired, description).await);
        }
        changes.extend(problems.iter().map(|it| format!("cannot compare {it}")));
        Ok(changes)
    }

    async fn pending_change(&self, desired: &Desired, description: &Value) -> Option<String> {
        let id = &desired.id;
        let (marks, is_held) = (Marks::of(&desired.object), recovery::is_held(description));
        let last_seen = outcome::last_seen(description, id).filter(|_| !is_held);
        if marks.when == Some(When::Failure)
            || last_seen.is_some_and(|it| marks.is_once && jobs::has_run(it) || it[RECOVERED] == desired.hash)
        {
            return None;
        }
        let resource = match self.applier.resource(id).await {
            Ok(resource) => resource,
            Err(crate::outcome::Problem::NoSuchKind(_)) if fleet_api::terms::is_optional(&desired.object) => {
                return None;
            }
            Err(problem) => return Some(format!("cannot compare {problem}")),
        };
        let member = match self.applier.client(description).await {
            Ok(member) => member,
            Err(error) => return Some(format!("cannot compare {id}: {}", runtime::Chain(&error))),
        };
        let live = match member.get_opt(&resource, id.key.namespace(), &id.key.name).await {
            Ok(Some(live)) => drift::view(live),
            Ok(None) if finished::runs_once(id) && last_seen.is_some() => {
                return None;
            }
            Ok(None) => return Some(format!("create {id}")),
            Err(error) => return Some(format!("cannot compare {id}: {}", runtime::Chain(&error))),
        };
        let record = self
            .records()
            .get(&desired.owner)
            .and_then(|it| it.get(id).cloned());
        let exists = |key: &ObjectKey| self.description_exists(key);
        match step(desired, &live, record.as_ref(), exists, self.config.env.now()) {
            Step::Write => {}
            // A hold that is lifted is not set again, and the other owner may leave.
            Step::Conflict(_) | Step::Wait if is_held => return Some(format!("replace {id}")),
            Step::InSync | Step::Wait | Step::Share | Step::Conflict(_) => return None,
        }
        if crate::run::unstamped(&desired.object).is_some() && is_held {
            return Some(format!("run {id}"));
        }
        // An apply keeps what others have added to a merged list, and values that the server normalizes.
        let applied = write::dry_run(&member, &resource, desired, &live)
            .await
            .map(drift::view);
        let fields = ["/metadata/labels", "/metadata/annotations", "/spec"];
        let kept = applied
            .as_ref()
            .map(|it| drift::differences(desired, it))
            .unwrap_or_default();
        let reverted = drift::differences(desired, &live)
            .into_iter()
            .filter(|it| !kept.contains(it));
        let paths = Vec::from_iter(reverted.map(|it| it.0));
        if paths.is_empty()
            && live.get("spec").is_some()
            && applied.is_some_and(|applied| fields.iter().all(|it| applied.pointer(it) == live.pointer(it)))
        {
            return None;
        }
        // A Namespace is applied merged with those of other Descriptions. The object of a lost hub gets only a new owner.
        if paths.is_empty() && (id.is("", "Namespace") || is_held && desired.was_applied_to(&live)) {
            return None;
        }
        let verb = if desired.was_applied_to(&live) {
            "revert"
        } else {
            "update"
        };
        Some(format!("{verb} {id}: {}", drift::format_paths(paths)))
    }
}
