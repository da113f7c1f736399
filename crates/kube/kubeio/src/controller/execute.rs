//! Executes a plan's actions in order, up to the first that fails.

use std::collections::BTreeMap;

use machinery::meta;
use reconcile::{Action, EventKind, Next, Plan, Target};
use runtime::Chain;
use serde_json::{Value, json};

use super::Context;
use crate::{DeleteOptions, Error, EventType, ObjectKey, Patch};

/// The action at which a plan stopped.
#[derive(Debug)]
pub struct Failed {
    /// What was tried.
    pub action: Action,
    /// Why it failed.
    pub error: Error,
}

/// Whether a write failed only because it was planned from a state that has changed since.
pub fn is_stale(error: &Error) -> bool {
    error.is_conflict() || error.is_already_exists() || error.is_not_found()
}

/// For each object that a plan has patched: the resource version that it was planned from, and the one it has now.
type Versions = BTreeMap<Target, (String, String)>;

impl Context {
    /// Executes a plan and returns its [`Plan::next`]. Several patches of one object, planned from one resource
    /// version, do not conflict with each other.
    ///
    /// # Errors
    /// That of the first action that fails; the rest is not tried.
    pub async fn execute(&self, plan: Plan) -> Result<Next, Error> {
        let executed = self.execute_actions(plan.actions).await;
        executed.map(|()| plan.next).map_err(|failed| failed.error)
    }

    /// The same, for a caller that reports which action failed.
    ///
    /// # Errors
    /// The first action that fails.
    pub async fn execute_actions(&self, actions: Vec<Action>) -> Result<(), Box<Failed>> {
        let mut versions = Versions::new();
        for action in actions {
            if let Err(error) = self.act(&action, &mut versions).await {
                return Err(Box::new(Failed { action, error }));
            }
        }
        Ok(())
    }

    /// Records an event.
    pub fn record(&self, about: &Value, kind: EventKind, reason: &str, note: &str) {
        let kind = match kind {
            EventKind::Normal => EventType::Normal,
            EventKind::Warning => EventType::Warning,
        };
        self.recorder.record(about, kind, reason, note);
    }

    /// Records a warning event for an error, unless it [is stale](is_stale).
    pub fn record_error(&self, about: &Value, reason: &str, error: &Error) {
        if !is_stale(error) {
            self.record(about, EventKind::Warning, reason, &Chain(error).to_string());
        }
    }

    async fn act(&self, action: &Action, versions: &mut Versions) -> Result<(), Error> {
        let client = self.client();
        match action {
            Action::Create { resource, object } => {
                let key = ObjectKey::of(object);
                self.observe(resource, client.create(resource, key.namespace(), object).await?);
            }
            Action::Apply { resource, object } => {
                let key = ObjectKey::of(object);
                let apply = Patch::Apply {
                    manager: self.manager.component.to_owned(),
                    force: true,
                };
                let applied = client.patch(resource, key.namespace(), &key.name, None, apply, object);
                self.observe(resource, applied.await?);
            }
            Action::Patch {
                resource,
                target,
                subresource,
                patch,
            } => {
                let planned = meta::resource_version(patch);
                let mut patch = patch.clone();
                if !target.uid.is_empty() {
                    meta::ensure_metadata(&mut patch).insert("uid".to_owned(), json!(target.uid));
                }
                if let Some((_, now)) = versions.get(target).filter(|(from, _)| from == planned) {
                    patch["metadata"]["resourceVersion"] = json!(now);
                }
                let (namespace, name) = (namespace(target), &target.name);
                let patched = client.patch(resource, namespace, name, *subresource, Patch::Merge, &patch);
                let patched = patched.await?;
                if !planned.is_empty() {
                    let now = meta::resource_version(&patched).to_owned();
                    versions.insert(target.clone(), (planned.to_owned(), now));
                }
                self.observe(resource, patched);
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
                about,
                kind,
                reason,
                note,
            } => self.record(about, *kind, reason, note),
        }
        Ok(())
    }
}

fn namespace(target: &Target) -> Option<&str> {
    Some(target.namespace.as_str()).filter(|namespace| !namespace.is_empty())
}
