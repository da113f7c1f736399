//! The hooks of Argo CD and Helm, as Argo CD reads them from an object that is not part of a release.

use machinery::meta;
use serde_json::Value;

use crate::run::When;

/// The annotation that lists an object's hooks. It overrides [`HELM_HOOK`].
pub const ARGOCD_HOOK: &str = crate::argocd::HOOK;
pub const HELM_HOOK: &str = "helm.sh/hook";
/// The annotations with an object's wave. The first overrides the second.
pub const WAVES: [&str; 2] = ["argocd.argoproj.io/sync-wave", "helm.sh/hook-weight"];

/// What a hook asks for. The names of those that are part of a sync are Argo CD's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hook {
    Test,
    PreSync,
    Sync,
    PostSync,
    SyncFail,
    Skip,
    /// It runs when the application is deleted.
    Deletion,
    Unknown,
}

impl Hook {
    /// Returns `None` for Helm 2's `crd-install`, which is an ordinary object.
    pub fn parse(key: &str, name: &str) -> Option<Self> {
        let is_deletion = ["PreDelete", "PostDelete", "pre-delete", "post-delete"]
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name));
        Some(match (key, name) {
            (HELM_HOOK, "crd-install") => return None,
            (ARGOCD_HOOK, "PreSync") | (HELM_HOOK, "pre-install" | "pre-upgrade") => Self::PreSync,
            (ARGOCD_HOOK, "Sync") => Self::Sync,
            (ARGOCD_HOOK, "PostSync") | (HELM_HOOK, "post-install" | "post-upgrade") => Self::PostSync,
            (ARGOCD_HOOK, "SyncFail") => Self::SyncFail,
            (ARGOCD_HOOK, "Skip") => Self::Skip,
            (HELM_HOOK, "test" | "test-success" | "test-failure") => Self::Test,
            _ if is_deletion => Self::Deletion,
            _ => Self::Unknown,
        })
    }

    pub fn is_part_of_sync(self) -> bool {
        (Self::PreSync..=Self::SyncFail).contains(&self)
    }

    /// Returns when its Job runs, unless that is among the other objects, or never.
    pub fn when(self) -> Option<When> {
        match self {
            Self::PreSync => Some(When::Before),
            Self::PostSync => Some(When::After),
            Self::SyncFail => Some(When::Failure),
            Self::Test | Self::Sync | Self::Skip | Self::Deletion | Self::Unknown => None,
        }
    }
}

/// Returns the entries of an annotation that is a comma-separated list.
pub fn listed<'a>(object: &'a Value, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    meta::annotation(object, key)
        .unwrap_or_default()
        .split(',')
        .map(str::trim)
        .filter(|it| !it.is_empty())
}

/// Returns the annotation whose hooks count.
pub fn key_of(object: &Value) -> &'static str {
    if meta::annotation(object, ARGOCD_HOOK).is_some() {
        ARGOCD_HOOK
    } else {
        HELM_HOOK
    }
}

/// Returns the hooks in an annotation, each with its name as it is written.
pub fn named<'a>(object: &'a Value, key: &'static str) -> impl Iterator<Item = (Hook, &'a str)> {
    listed(object, key).filter_map(move |it| Some((Hook::parse(key, it)?, it)))
}

/// Returns the hooks that count.
pub fn of(object: &Value) -> impl Iterator<Item = (Hook, &str)> {
    named(object, key_of(object))
}
