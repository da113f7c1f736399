//! Executes a plan's actions in order, and stops at the first failure.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use machinery::meta;
use machinery::reconcile::{Action, EventKind, Next, Plan, Target};
use runtime::Chain;
use serde_json::{Value, json};

use super::Context;
use crate::{DeleteOptions, Error, EventType, ObjectKey, Patch};

/// The action at which a plan stopped.
#[derive(Debug)]
pub struct FailedAction {
    pub action: Action,
    pub error: Error,
}

/// Returns whether a write failed only because it was planned from a stale state.
pub fn is_stale(error: &Error) -> bool {
    error.is_conflict() || error.is_already_exists() || error.is_not_found()
}

/// Maps each object that a plan has patched to two resource versions: the one that the plan was based on, and the one
/// after the latest patch.
type PatchedVersions = BTreeMap<Target, (String, String)>;

impl Context {
    /// Executes a plan and returns its [`Plan::next`]. Several patches of one object, planned from one resource
    /// version, do not conflict with each other.
    ///
    /// # Errors
    /// Returns the error of the first action that fails, and skips the rest.
    pub async fn execute(&self, plan: Plan) -> Result<Next, Error> {
        let executed = self.execute_actions(plan.actions).await;
        executed.map(|()| plan.next).map_err(|failed| failed.error)
    }

    /// Like [`Context::execute`], but the error identifies the action that failed.
    pub fn execute_actions(&self, actions: Vec<Action>) -> BoxFuture<'_, Result<(), Box<FailedAction>>> {
        Box::pin(async move {
            let mut versions = PatchedVersions::new();
            for action in actions {
                if let Err(error) = self.execute_action(&action, &mut versions).await {
                    return Err(Box::new(FailedAction { action, error }));
                }
            }
            Ok(())
        })
    }

    /// Executes sequences of actions that do not depend on each other, up to `limit` at a time, so that their writes
    /// can share one fsync in the store. After a failure, it starts no more sequences and returns the first error.
    pub fn execute_concurrently(
        &self,
        sequences: Vec<Vec<Action>>,
        limit: usize,
    ) -> BoxFuture<'_, Result<(), Box<FailedAction>>> {
        Box::pin(async move {
            let (mut waiting, mut result) =
                (sequences.into_iter().map(|it| self.execute_actions(it)), Ok(()));
            let mut running = FuturesUnordered::from_iter(waiting.by_ref().take(limit));
            while let Some(finished) = running.next().await {
                result = result.and(finished);
                running.extend(waiting.next().filter(|_| result.is_ok()));
            }
            result
        })
    }

    pub fn record(&self, object: &Value, kind: EventKind, reason: &str, note: &str) {
        let kind = match kind {
            EventKind::Normal => EventType::Normal,
            // A normal event that is rate limited by reason.
            EventKind::Routine => return self.recorder.record_routine(object, reason, note),
            EventKind::Warning => EventType::Warning,
        };
        self.recorder.record(object, kind, reason, note);
    }

    /// Records a warning event for an error, unless it [is stale](is_stale).
    pub fn record_error(&self, object: &Value, reason: &str, error: &Error) {
        if !is_stale(error) {
            self.record(object, EventKind::Warning, reason, &Chain(error).to_string());
        }
    }

    async fn execute_action(&self, action: &Action, versions: &mut PatchedVersions) -> Result<(), Error> {
        let client = self.client();
        match action {
            Action::Create { resource, object } => {
                let key = ObjectKey::from_object(object);
                self.update_informers(resource, client.create(resource, key.namespace(), object).await?);
            }
            Action::Apply { resource, object } => {
                let key = ObjectKey::from_object(object);
                let apply = Patch::Apply {
                    manager: self.manager.component.to_owned(),
                    force: true,
                };
                let applied = client.patch(resource, key.namespace(), &key.name, None, apply, object);
                self.update_informers(resource, applied.await?);
            }
            Action::Patch {
                resource,
                target,
                subresource,
                patch,
            } => {
                let planned_version = meta::resource_version(patch);
                let mut patch = patch.clone();
                if !target.uid.is_empty() {
                    meta::ensure_metadata(&mut patch).insert("uid".to_owned(), json!(target.uid));
                }
                if let Some((_, current)) = versions.get(target).filter(|(from, _)| from == planned_version) {
                    patch["metadata"]["resourceVersion"] = json!(current);
                }
                let (namespace, name) = (namespace(target), &target.name);
                let patched = client.patch(resource, namespace, name, *subresource, Patch::Merge, &patch);
                let patched = patched.await?;
                if !planned_version.is_empty() {
                    let current = meta::resource_version(&patched).to_owned();
                    versions.insert(target.clone(), (planned_version.to_owned(), current));
                }
                self.update_informers(resource, patched);
            }
            Action::Delete { resource, target } => {
                let options = DeleteOptions {
                    uid: Some(target.uid.clone()).filter(|uid| !uid.is_empty()),
                    ..DeleteOptions::background()
                };
                match client
                    .delete(resource, namespace(target), &target.name, &options)
                    .await
                {
                    Err(error) if !error.is_not_found() => return Err(error),
                    Ok(()) | Err(_) => {}
                }
            }
            Action::Event {
                regarding: object,
                kind,
                reason,
                note,
            } => self.record(object, *kind, reason, note),
        }
        Ok(())
    }
}

fn namespace(target: &Target) -> Option<&str> {
    Some(target.namespace.as_str()).filter(|namespace| !namespace.is_empty())
}
