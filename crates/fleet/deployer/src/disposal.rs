//! Decides whether to delete an object or Helm release that its Description no longer lists. No other code makes this
//! decision. Pure.
//!
//! [`decide`] needs only the object and the hub's state. If it allows the deletion, [`data::decide`] has the last word, with
//! what the member shows about the object's claims.

pub(crate) mod data;

use std::collections::BTreeMap;
use std::fmt;

pub(crate) use distribution::render::kept::{is_annotated, is_marked};
use fleet_api::data::{defined_kind, deletes_claims, is_kept_for_rollback};
use fleet_api::feed::Feed;
use fleet_api::{annotations, labels, retention};
use jiff::Timestamp;
use k8s_client::ObjectKey;
use machinery::json::{items, strings};
use machinery::meta;
use serde_json::{Value, json};

use crate::desired::{self, MARKERS};
use crate::order::Stage;
use crate::plan::ObjectId;

/// Where an object in a member came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Created,
    /// It existed before it was first applied.
    Adopted,
    /// A namespace or PersistentVolumeClaim that was applied by an agent that did not record its origin.
    Unknown,
    /// A namespace that holds an object that was kept.
    Pinned,
}

impl Origin {
    pub(crate) fn from_object(live: &Value) -> Self {
        let has = |key| meta::annotation(live, key).is_some();
        let id = ObjectId::from_object(live);
        match meta::annotation(live, annotations::ORIGIN) {
            Some("created") => Self::Created,
            Some("adopted") => Self::Adopted,
            Some("pinned") => Self::Pinned,
            Some(_) => Self::Unknown,
            None if !has(annotations::OWNED_BY_DESCRIPTION) && !has(annotations::LAST_APPLIED) => {
                Self::Adopted
            }
            None if id.is("", "Namespace") || id.is("", "PersistentVolumeClaim") => Self::Unknown,
            None => Self::Created,
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Adopted => "adopted",
            Self::Unknown => "unknown",
            Self::Pinned => "pinned",
        }
    }
}

/// Why an object is not deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeepReason {
    /// It has a keep annotation.
    Annotated,
    /// The named object, such as its Subscription, has the keep annotation.
    Inherited(&'static str),
    /// A release that cannot be uninstalled, with the cause.
    NoHelm(String),
    /// It existed before it was first applied.
    Adopted,
    /// There is no record of whether it existed before it was first applied.
    UnknownOrigin,
    /// A namespace with an object that was kept.
    Pinned,
    /// A CRD or namespace with an object that must not be deleted with it.
    Instance(String),
    /// A CRD whose objects cannot be listed, with the cause.
    Unlisted(String),
    /// It holds data of this Team, which has lost the cluster or the namespace.
    TeamData(String),
    /// It now belongs to this release or StatefulSet.
    TakenOver(String),
    /// It holds data that would be retained, but must make room, or no deployer remains to delete it later.
    Retained,
    /// It holds data, and its application has gone back to an earlier revision.
    RolledBack,
    /// It holds data, and the hub does not answer, with the cause.
    Unconfirmed(String),
    /// The ServiceAccount that would delete it no longer exists.
    NoAccount(String),
}

impl fmt::Display for KeepReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Annotated => write!(f, "it has the annotation {} or {}, or such a mark of Argo CD or Flux", annotations::KEEP, annotations::HELM_RESOURCE_POLICY),
            Self::TakenOver(holder) => write!(f, "it now belongs to {holder}"),
            Self::Retained => write!(f, "it holds data, and {} is set", retention::PERIOD),
            Self::RolledBack => f.write_str("it holds data, which a rollback does not delete"),
            Self::Unconfirmed(cause) => write!(f, "it holds data, and the hub has not confirmed its deletion: {cause}"),
            Self::Inherited(holder) => write!(f, "{holder} has the annotation {}", annotations::KEEP),
            Self::NoHelm(reason) => f.write_str(reason),
            Self::NoAccount(account) => write!(f, "its ServiceAccount {account} no longer exists"),
            Self::TeamData(team) => write!(f, "it holds data of Team {team:?}, whose bounds have changed"),
            Self::Adopted => f.write_str("it existed before it was first applied"),
            Self::UnknownOrigin => f.write_str(
                "the agent that first applied it did not record whether it existed before; delete it by hand if it is \
                 not needed",
            ),
            Self::Pinned => f.write_str("it contains an object that was kept"),
            Self::Instance(id) => write!(f, "deleting it would delete {id}"),
            Self::Unlisted(reason) => write!(f, "its objects cannot be listed: {reason}"),
        }
    }
}

/// What is still needed in a member.
#[derive(Debug, Clone, Default)]
pub struct Needs {
    /// The objects that Descriptions list, each with one such Description.
    pub(crate) desired: Vec<(ObjectId, ObjectKey)>,
    /// The Helm releases that HelmReleases manage, with their Descriptions.
    pub(crate) claimed: Vec<(ObjectId, ObjectKey)>,
    /// The objects that Subscriptions need, rendered or not, each with one such Subscription.
    pub(crate) demanded: Vec<(ObjectId, String)>,
    /// The objects that a Subscription may need once it is scheduled.
    pub(crate) undecided: Vec<(ObjectId, String)>,
    /// The objects that other applications still have in the member.
    pub(crate) present: Vec<ObjectId>,
    /// The objects that the same application is removing through its other Description or HelmReleases.
    pub(crate) removing: Vec<ObjectId>,
    /// The objects annotated `keep` on the hub. The annotation may not have reached the member.
    pub(crate) kept: Vec<ObjectId>,
    /// If set, nothing may be deleted, for this reason.
    pub(crate) keep: Option<KeepReason>,
    /// The namespaces that Teams currently have in the member.
    pub(crate) team_namespaces: Vec<String>,
    /// The Team whose bounds cause this removal. It may never have been set up in the member.
    pub(crate) excluded_by: Option<String>,
    /// The Subscription, while a rollback may need its data again.
    pub(crate) rollback: Option<String>,
    /// Whether a custom object of the same application is held for that rollback. Its operator must outlive it.
    pub(crate) has_held_operand: bool,
    /// Set while the member runs an earlier revision of the Subscription than the newest.
    pub(crate) gone_back: Option<GoneBack>,
    /// The objects of the Subscription's newest revision, which its Descriptions may not have yet.
    pub(crate) newest: Vec<ObjectId>,
    /// The Subscription, as far as it is known.
    pub(crate) subscription: String,
    /// Its retention period, if the hub has one.
    pub(crate) period: Option<String>,
    /// The tokens of the retained data that a user wants deleted now.
    pub(crate) purged: Vec<String>,
    /// A release of the same application that is not deployed yet, and may take objects over.
    pub(crate) installing: Option<Installing>,
    /// Such releases of [peers](crate::demand::Demand::peers), each with its Subscription.
    pub(crate) receivers: Vec<(Installing, String)>,
    /// The ServiceAccounts in the removed Namespaces that other applications need to remove their objects, each with one of those.
    pub(crate) leaving_accounts: Vec<(String, String)>,
    /// The ServiceAccounts of other applications, by the names of their Descriptions and Subscriptions in these lists.
    pub(crate) accounts: BTreeMap<String, String>,
    /// A custom object that a dependent application has yet to delete. Its operator may be among the removed objects.
    pub(crate) dependent_operand: Option<ObjectId>,
}

/// A rollback or undo that is in effect.
#[derive(Debug, Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub(crate) struct GoneBack {
    /// The feeds whose deletion the user has confirmed.
    pub(crate) confirmed: Vec<Feed>,
}

/// A release that is about to be installed or upgraded.
#[derive(Debug, Clone)]
pub(crate) struct Installing {
    pub(crate) release: ObjectId,
    /// Whether an attempt has failed, perhaps because of what it replaces.
    pub(crate) has_failed: bool,
}

impl Installing {
    /// Returns whether the release is likely to take an object from another application.
    pub(crate) fn may_receive(&self, id: &ObjectId) -> bool {
        !id.is("", "Namespace")
            && id
                .key
                .namespace()
                .is_none_or(|it| it == self.release.key.namespace)
    }
}

impl Needs {
    /// Returns whether a Description, HelmRelease or Subscription wants an object or release.
    pub(crate) fn wants(&self, id: &ObjectId) -> bool {
        let listed = self.desired.iter().chain(&self.claimed).map(|it| &it.0);
        let mut all = listed
            .chain(self.demanded.iter().map(|it| &it.0))
            .chain(&self.newest);
        all.any(|it| it.is_same_object(id))
    }

    /// Returns a value that forbids every deletion.
    pub fn keeping(reason: KeepReason) -> Self {
        Self {
            keep: Some(reason),
            ..Self::default()
        }
    }
}

/// What to do with an object or release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Disposal {
    /// Delete it, unless it is a namespace or CRD that contains something that must stay. [`crate::Removal`] checks
    /// that.
    Delete,
    /// Remove the markers and leave it in place.
    Release(KeepReason),
    /// Transfer it to another Description that lists it.
    HandOver(ObjectKey),
    /// Leave it unchanged. The named Subscription needs it or something in it, and has not delivered that yet.
    Hold(String),
    /// A namespace or CRD that a Description's objects depend on. It is deleted after the last of them.
    Defer,
    /// Leave it unchanged, and report it. It holds data that a rollback would delete.
    Leave,
    /// Keep its data until this deadline, and report it.
    Retain(Timestamp),
    /// Decide again after the described event.
    Wait(String),
}

pub(crate) fn decide(live: &Value, needs: &Needs) -> Disposal {
    let id = ObjectId::from_object(live);
    let mut owners = needs.desired.iter().chain(&needs.claimed);
    if let Some((_, new_owner)) = owners.find(|(desired, _)| desired.is_same_object(&id)) {
        return Disposal::HandOver(new_owner.clone());
    }
    // Access is revoked even in a cluster that keeps its objects.
    if is_team_binding(live) && !is_annotated(live) {
        return Disposal::Delete;
    }
    let demanded_by = needs
        .demanded
        .iter()
        .find(|(demanded, _)| demanded.is_same_object(&id));
    let is_kept = needs.kept.iter().any(|it| it.is_same_object(&id));
    let team = needs
        .excluded_by
        .clone()
        .filter(|_| deletes_claims(live) || id.is("", "Namespace"));
    let protected = is_kept
        .then_some(KeepReason::Annotated)
        .or_else(|| protection(live))
        .or(team.map(KeepReason::TeamData));
    if let Some(reason) = needs.keep.clone().or(protected.filter(|_| demanded_by.is_none())) {
        return Disposal::Release(reason);
    }
    let contains = |other: &ObjectId| contains(live, other);
    let mut retained = needs.desired.iter().map(|it| &it.0).chain(&needs.present);
    if demanded_by.is_none() && retained.any(contains) {
        return Disposal::Defer;
    }
    if let Some((_, subscription)) = demanded_by.or_else(|| needs.demanded.iter().find(|it| contains(&it.0)))
    {
        return Disposal::Hold(subscription.clone());
    }
    if let Some(subscription) = &needs.rollback
        && is_kept_for_rollback(live)
        && retention::deadline(live).is_none()
    {
        return Disposal::Hold(subscription.clone());
    }
    if let Some((_, subscription)) = needs
        .leaving_accounts
        .iter()
        .find(|it| crate::account::depends_on(&it.0, live))
    {
        return Disposal::Hold(subscription.clone());
    }
    let mut undecided = needs.undecided.iter();
    if let Some((_, subscription)) = undecided.find(|(it, _)| it.is_same_object(&id) || contains(it)) {
        return Disposal::Wait(format!(
            "Subscription {subscription} to be scheduled, which may need it"
        ));
    }
    let operand = needs
        .dependent_operand
        .iter()
        .filter(|_| Stage::for_object(&id) >= Stage::Workloads);
    match needs
        .removing
        .iter()
        .chain(operand)
        .find(|it| Stage::for_object(it) > Stage::for_object(&id))
    {
        Some(first) => Disposal::Wait(format!("{first} to be deleted")),
        None => Disposal::Delete,
    }
}

/// Whether an object is a namespace or CRD whose deletion would delete `other`.
pub(crate) fn contains(live: &Value, other: &ObjectId) -> bool {
    (meta::kind(live) == "Namespace"
        && meta::api_version(live) == "v1"
        && other.key.namespace == meta::name(live))
        || defined_kind(live).is_some_and(|(group, kind)| other.is(group, kind))
}

/// Returns what another application is still removing from a namespace or CRD of a release. The uninstall waits for it,
/// because an object that an uninstall leaves out is never deleted.
pub(crate) fn delays_uninstall<'a>(live: &Value, needs: &'a Needs) -> Option<&'a ObjectId> {
    let leaving = needs.present.iter().find(|it| contains(live, it))?;
    let afterwards = Needs {
        present: Vec::new(),
        removing: Vec::new(),
        ..needs.clone()
    };
    (decide(live, &afterwards) == Disposal::Delete).then_some(leaving)
}

/// Returns the reason why the deployer must never delete an object, if any.
pub(crate) fn protection(live: &Value) -> Option<KeepReason> {
    if is_marked(live) {
        return Some(KeepReason::Annotated);
    }
    match Origin::from_object(live) {
        Origin::Created => None,
        Origin::Adopted => Some(KeepReason::Adopted),
        Origin::Unknown => Some(KeepReason::UnknownOrigin),
        Origin::Pinned => Some(KeepReason::Pinned),
    }
}

/// Returns whether an object is one of the RoleBindings that set up a Team.
pub(crate) fn is_team_binding(object: &Value) -> bool {
    meta::kind(object) == "RoleBinding" && fleet_api::teams::of(object).is_some()
}

/// Whether keeping an object also keeps its namespace. The default ServiceAccount and the root CA ConfigMap do not,
/// because Kubernetes creates them in every namespace.
pub(crate) fn pins_namespace(id: &ObjectId, reason: &KeepReason) -> bool {
    let is_automatic = (id.is("", "ServiceAccount") && id.key.name == "default")
        || (id.is("", "ConfigMap") && id.key.name == "kube-root-ca.crt");
    id.key.namespace().is_some()
        && !(is_automatic && *reason == KeepReason::Adopted)
        && !matches!(reason, KeepReason::TakenOver(_) | KeepReason::NoAccount(_))
}

/// Returns the merge patch that removes the deployer's markers, leaving the object unmanaged.
fn unmark_patch() -> Value {
    let mut metadata = json!({"labels": {labels::CREATED_BY: null}});
    for marker in MARKERS
        .into_iter()
        .chain(data::RETAINED)
        .chain([retention::PERIOD])
    {
        metadata["annotations"][marker] = Value::Null;
    }
    json!({"metadata": metadata})
}

/// Returns the merge patch that releases an object. Its content stays, except for metadata added to an adopted object.
pub(crate) fn release_patch(live: &Value, reason: &KeepReason) -> Value {
    let mut patch = unmark_patch();
    // Its new holder must know that it may delete it.
    if matches!(reason, KeepReason::TakenOver(_)) {
        for key in [annotations::ORIGIN, retention::PERIOD] {
            meta::ensure_annotations(&mut patch).remove(key);
        }
    } else if let Some(managed) = crate::fields::flux::given_back(live) {
        patch["metadata"]["managedFields"] = managed;
    } else {
        crate::fields::argocd::give_back(live, &mut patch);
    }
    if !matches!(reason, KeepReason::Annotated | KeepReason::Inherited(_)) {
        for (map, key) in desired::added_metadata(live) {
            patch["metadata"][map][key] = Value::Null;
        }
    }
    patch
}

/// Returns the merge patch that transfers an object to another Description.
pub(crate) fn hand_over_patch(live: &Value, new_owner: &ObjectKey) -> Value {
    let mut patch =
        json!({"metadata": {"annotations": Value::from_iter(data::RETAINED.map(|key| (key, Value::Null)))}});
    desired::set_owner(&mut patch, live, new_owner);
    patch
}

/// Describes what an object's deletion is waiting for.
pub(crate) fn waits_for(live: &Value) -> String {
    let finalizers = meta::finalizers(live).chain(strings(&live["spec"]["finalizers"]));
    let mut parts: Vec<String> = finalizers.map(|name| format!("finalizer {name}")).collect();
    // The conditions of a namespace or CRD report which of its objects remain.
    let conditions = items(&live["status"]["conditions"]).filter(|condition| {
        let kind = condition["type"].as_str().unwrap_or_default();
        condition["status"] == "True" && (kind.starts_with("Namespace") || kind == "Terminating")
    });
    parts.extend(conditions.filter_map(|it| it["message"].as_str().map(str::to_owned)));
    if parts.is_empty() {
        "its grace period".to_owned()
    } else {
        parts.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(kind: &str, annotations: Value) -> Value {
        json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "shop", "annotations": annotations}})
    }

    #[test]
    fn an_uninstall_waits_for_objects_that_leave_its_namespaces_and_crds() {
        let created = json!({annotations::ORIGIN: "created"});
        let mut crd = object("CustomResourceDefinition", created.clone());
        crd["apiVersion"] = json!("apiextensions.k8s.io/v1");
        crd["spec"] = json!({"group": "example.com", "names": {"kind": "Issuer"}});
        let issuer =
            json!({"apiVersion": "example.com/v1", "kind": "Issuer", "namespace": "shop", "name": "a"});
        let issuer = ObjectId::from_json(&issuer).unwrap();
        let leaving = Needs {
            present: vec![issuer.clone()],
            ..Needs::default()
        };
        let staying = Needs {
            desired: vec![(issuer.clone(), ObjectKey::new("ns", "other"))],
            ..leaving.clone()
        };
        assert_eq!(
            delays_uninstall(&object("Secret", created.clone()), &leaving),
            None
        );
        for mut live in [crd, object("Namespace", created)] {
            assert_eq!(delays_uninstall(&live, &leaving), Some(&issuer));
            assert_eq!(delays_uninstall(&live, &staying), None);
            meta::set_annotation(&mut live, annotations::KEEP, "true");
            assert_eq!(delays_uninstall(&live, &leaving), None);
        }
    }

    #[test]
    fn only_what_we_created_is_deleted() {
        let origin =
            |origin: &str| json!({annotations::OWNED_BY_DESCRIPTION: "a.b", annotations::ORIGIN: origin});
        let legacy = json!({annotations::OWNED_BY_DESCRIPTION: "a.b"});
        let mut keep = origin("created");
        keep[annotations::KEEP] = json!("true");
        let mut policy = origin("created");
        policy[annotations::HELM_RESOURCE_POLICY] = json!("keep");
        for (kind, annotations, expected) in [
            ("PersistentVolumeClaim", policy, Some(KeepReason::Annotated)),
            ("Namespace", origin("created"), None),
            ("PersistentVolumeClaim", origin("created"), None),
            ("Secret", origin("adopted"), Some(KeepReason::Adopted)),
            (
                "Secret",
                origin("what a later release writes"),
                Some(KeepReason::UnknownOrigin),
            ),
            ("Secret", json!({}), Some(KeepReason::Adopted)),
            ("Secret", keep, Some(KeepReason::Annotated)),
            ("Secret", legacy.clone(), None),
            ("Namespace", legacy.clone(), Some(KeepReason::UnknownOrigin)),
            ("PersistentVolumeClaim", legacy, Some(KeepReason::UnknownOrigin)),
            ("Namespace", origin("pinned"), Some(KeepReason::Pinned)),
        ] {
            let found = decide(&object(kind, annotations.clone()), &Needs::default());
            assert_eq!(
                found,
                expected.map_or(Disposal::Delete, Disposal::Release),
                "{kind} {annotations}"
            );
        }
    }

    #[test]
    fn a_pending_deletion_lists_its_finalizers() {
        let mut namespace = object("Namespace", json!({}));
        namespace["spec"] = json!({"finalizers": ["kubernetes"]});
        namespace["status"] = json!({"conditions": [
            {"type": "NamespaceDeletionContentFailure", "status": "False", "message": "fine"},
            {"type": "NamespaceFinalizersRemaining", "status": "True", "message": "x.io/drain in 1 resource instances"},
        ]});
        assert_eq!(
            waits_for(&namespace),
            "finalizer kubernetes, x.io/drain in 1 resource instances"
        );
    }
}
