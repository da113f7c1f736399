//! The result of a controller's pure planning step: ordered [`Action`]s, and when to reconcile again. The entry type
//! is [`Plan`]; `k8s_client::controller` executes it. No I/O, no clock, no knowledge of any kind.

use std::time::Duration;

use serde_json::{Value, json};

use crate::{ApiResource, meta};

/// A reference to an object by name, and by UID if that is known.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// Empty for cluster-scoped objects.
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl Target {
    /// Returns a reference to `object`.
    pub fn from_object(object: &Value) -> Self {
        Self {
            namespace: meta::namespace(object).to_owned(),
            name: meta::name(object).to_owned(),
            uid: meta::uid(object).to_owned(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// An informational event.
    Normal,
    /// Like `Normal`, for events that occur once for each cluster. A burst of these is sampled.
    Routine,
    /// An event that needs attention.
    Warning,
}

/// One step of a plan. The executor stops at the first failure and plans again from fresh state.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Create an object. Fails if it already exists.
    Create { resource: ApiResource, object: Value },
    /// Create or update an object by server-side apply, taking its fields over from other managers. The field manager
    /// is the controller's component.
    Apply {
        resource: ApiResource,
        /// The fields that the controller owns.
        object: Value,
    },
    /// Apply a JSON merge patch. One that replaces a list carries the resource version it was planned from.
    Patch {
        resource: ApiResource,
        target: Target,
        /// `status`, or none.
        subresource: Option<&'static str>,
        patch: Value,
    },
    /// Delete an object with background propagation and a UID precondition. `NotFound` counts as success.
    Delete { resource: ApiResource, target: Target },
    /// Record an Event.
    Event {
        /// The involved object, or at least its kind and metadata.
        regarding: Value,
        kind: EventKind,
        /// The reason, in CamelCase.
        reason: String,
        note: String,
    },
}

impl Action {
    /// A merge patch of an object.
    pub fn patch(resource: &ApiResource, object: &Value, patch: Value) -> Self {
        Self::Patch {
            resource: resource.clone(),
            target: Target::from_object(object),
            subresource: None,
            patch,
        }
    }

    /// A merge patch of an object's status, which conflicts if the object has changed since it was read.
    pub fn patch_status(resource: &ApiResource, object: &Value, status: Value) -> Self {
        let mut patch = json!({"metadata": {"resourceVersion": meta::resource_version(object)}});
        patch["status"] = status;
        Self::Patch {
            resource: resource.clone(),
            target: Target::from_object(object),
            subresource: Some("status"),
            patch,
        }
    }

    /// The patch that adds a finalizer, if it is missing.
    pub fn add_finalizer(resource: &ApiResource, object: &Value, finalizer: &str) -> Option<Self> {
        add_finalizer(object, finalizer).map(|patch| Self::patch(resource, object, patch))
    }

    /// The patch that removes a finalizer, if it is present.
    pub fn remove_finalizer(resource: &ApiResource, object: &Value, finalizer: &str) -> Option<Self> {
        remove_finalizers(object, &[finalizer]).map(|patch| Self::patch(resource, object, patch))
    }

    pub fn delete(resource: &ApiResource, object: &Value) -> Self {
        Self::Delete {
            resource: resource.clone(),
            target: Target::from_object(object),
        }
    }

    pub fn normal(regarding: &Value, reason: &str, note: impl Into<String>) -> Self {
        Self::event(regarding, EventKind::Normal, reason, note.into())
    }

    pub fn routine(regarding: &Value, reason: &str, note: impl Into<String>) -> Self {
        Self::event(regarding, EventKind::Routine, reason, note.into())
    }

    pub fn warning(regarding: &Value, reason: &str, note: impl Into<String>) -> Self {
        Self::event(regarding, EventKind::Warning, reason, note.into())
    }

    fn event(regarding: &Value, kind: EventKind, reason: &str, note: String) -> Self {
        let regarding = json!({
            "apiVersion": meta::api_version(regarding), "kind": meta::kind(regarding),
            "metadata": {
                "namespace": meta::namespace(regarding), "name": meta::name(regarding), "uid": meta::uid(regarding),
                "resourceVersion": meta::resource_version(regarding),
            },
        });
        Self::Event {
            regarding,
            kind,
            reason: reason.to_owned(),
            note,
        }
    }
}

/// When to reconcile again after the actions have run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Next {
    /// The desired state is reached.
    #[default]
    Done,
    /// No progress is possible until something changes. Holds a human-readable reason.
    Blocked(String),
    /// Plan again after this time, even if nothing changes.
    RequeueAfter(Duration),
}

/// The result of planning one reconcile.
#[must_use]
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    /// The actions, in execution order.
    pub actions: Vec<Action>,
    /// When to reconcile again.
    pub next: Next,
}

impl FromIterator<Action> for Plan {
    fn from_iter<I: IntoIterator<Item = Action>>(actions: I) -> Self {
        Self {
            actions: actions.into_iter().collect(),
            next: Next::Done,
        }
    }
}

impl Plan {
    /// Returns whether the plan has actions other than events.
    pub fn has_writes(&self) -> bool {
        self.actions
            .iter()
            .any(|action| !matches!(action, Action::Event { .. }))
    }

    pub fn push(&mut self, action: Action) {
        self.actions.push(action);
    }
}

/// The patch that adds a finalizer, if it is missing.
pub fn add_finalizer(object: &Value, finalizer: &str) -> Option<Value> {
    let mut changed = only_finalizers(object);
    meta::add_finalizer(&mut changed, finalizer).then(|| finalizers_patch(object, &changed))
}

/// The patch that removes finalizers, if any of them is present.
pub fn remove_finalizers(object: &Value, names: &[&str]) -> Option<Value> {
    let mut changed = only_finalizers(object);
    let removed = names
        .iter()
        .filter(|finalizer| meta::remove_finalizer(&mut changed, finalizer))
        .count();
    (removed > 0).then(|| finalizers_patch(object, &changed))
}

/// Most reconciles change no finalizer, and must not pay for a copy of the whole object.
fn only_finalizers(object: &Value) -> Value {
    json!({"metadata": {"finalizers": Vec::from_iter(meta::finalizers(object))}})
}

fn finalizers_patch(object: &Value, changed: &Value) -> Value {
    let finalizers: Vec<&str> = meta::finalizers(changed).collect();
    let mut metadata = json!({"finalizers": finalizers});
    if !meta::resource_version(object).is_empty() {
        metadata["resourceVersion"] = json!(meta::resource_version(object));
    }
    json!({"metadata": metadata})
}
