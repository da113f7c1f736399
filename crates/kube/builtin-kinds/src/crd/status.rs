//! The status of a CRD: accepted names, establishment and deletion progress.

use std::collections::BTreeSet;

use machinery::json::list;
use machinery::{conditions, meta};
use serde_json::{Map, Value, json};

use super::has_usable_ca_bundle;

/// The finalizer that keeps a CRD until its custom resources are deleted.
pub const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";
/// The annotation that a CRD in one of Kubernetes' own groups needs.
pub(super) const APPROVAL_ANNOTATION: &str = "api-approved.kubernetes.io";

/// Status, reason and message of a condition.
type ConditionState<'a> = (&'a str, &'a str, &'a str);

/// The names that other resources in the group already use.
#[derive(Debug, Default)]
pub struct TakenNames<'a> {
    /// Plurals, singulars and short names.
    pub resources: BTreeSet<&'a str>,
    /// Kinds of objects and of lists.
    pub kinds: BTreeSet<&'a str>,
}

/// Whether a condition of a CRD is true.
pub fn is_condition_true(crd: &Value, condition: &str) -> bool {
    let mut conditions = list(&crd["status"]["conditions"]).iter();
    conditions.any(|entry| entry["type"] == condition && entry["status"] == "True")
}

fn has_name_conflict(crd: &Value) -> bool {
    let mut conditions = list(&crd["status"]["conditions"]).iter();
    conditions.any(|entry| entry["type"] == "NamesAccepted" && entry["status"] == "False")
}

fn set_condition(crd: &mut Value, condition: &str, (status, reason, message): ConditionState<'_>, now: &str) {
    let condition = json!({
        "type": condition, "status": status, "reason": reason, "message": message, "lastTransitionTime": now,
    });
    let merged = conditions::merge(list(&crd["status"]["conditions"]), condition);
    meta::ensure_map(crd, "status").insert("conditions".to_owned(), merged.into());
}

/// Brings the status up to date. `now` is the transition time of conditions that change.
pub fn update_status(crd: &mut Value, taken: &TakenNames<'_>, now: &str) {
    if let Some(approval) = ApprovalState::from_crd(crd) {
        let message = approval.message(meta::annotation(crd, APPROVAL_ANNOTATION).unwrap_or_default());
        let status = if approval == ApprovalState::Approved {
            "True"
        } else {
            "False"
        };
        let state = (status, &*format!("{approval:?}Annotation"), &*message);
        set_condition(crd, "KubernetesAPIApprovalPolicyConformant", state, now);
    }
    if crd["spec"]["names"] != crd["status"]["acceptedNames"] || has_name_conflict(crd) {
        match accept_names(crd, taken) {
            Some((reason, message)) => set_condition(crd, "NamesAccepted", ("False", reason, &message), now),
            None => set_condition(
                crd,
                "NamesAccepted",
                ("True", "NoConflicts", "no conflicts found"),
                now,
            ),
        }
    }
    if !is_condition_true(crd, "Established")
        && (is_condition_true(crd, "NamesAccepted") || has_name_conflict(crd))
    {
        let state = if has_name_conflict(crd) {
            ("False", "NotAccepted", "not all names are accepted")
        } else if has_usable_ca_bundle(crd) {
            (
                "True",
                "InitialNamesAccepted",
                "the initial names have been accepted",
            )
        } else {
            (
                "False",
                "InvalidCABundle",
                "The conversion webhook CABundle is invalid",
            )
        };
        set_condition(crd, "Established", state, now);
    }
    if meta::is_deleting(crd) && meta::has_finalizer(crd, CLEANUP) {
        let state = (
            "True",
            "InstanceDeletionInProgress",
            "CustomResource deletion is in progress",
        );
        set_condition(crd, "Terminating", state, now);
    }
}

/// Accepts each name that is free or already belongs to the CRD. Returns the last conflict.
fn accept_names(crd: &mut Value, taken: &TakenNames<'_>) -> Option<(&'static str, String)> {
    fn names_in(value: &Value) -> impl Iterator<Item = &str> {
        list(value).iter().chain([value]).filter_map(Value::as_str)
    }
    let (requested, old_names) = (&crd["spec"]["names"], &crd["status"]["acceptedNames"]);
    let (mut accepted, mut conflict) = (Map::new(), None);
    for (field, reason, taken) in [
        ("plural", "PluralConflict", &taken.resources),
        ("singular", "SingularConflict", &taken.resources),
        ("shortNames", "ShortNamesConflict", &taken.resources),
        ("kind", "KindConflict", &taken.kinds),
        ("listKind", "ListKindConflict", &taken.kinds),
        ("categories", "", &BTreeSet::new()),
    ] {
        let already_accepted: BTreeSet<&str> = names_in(&old_names[field]).collect();
        let in_use = names_in(&requested[field])
            .filter(|name| taken.contains(name) && !already_accepted.contains(name));
        let in_use: Vec<String> = in_use.map(|name| format!("{name:?} is already in use")).collect();
        match in_use.as_slice() {
            [] => {}
            [one] => conflict = Some((reason, one.clone())),
            many => conflict = Some((reason, format!("[{}]", many.join(", ")))),
        }
        let names = if in_use.is_empty() { requested } else { old_names };
        accepted.extend(names.get(field).map(|name| (field.to_owned(), name.clone())));
    }
    meta::ensure_map(crd, "status").insert("acceptedNames".to_owned(), accepted.into());
    conflict
}

/// Marks a CRD as terminating. It remains until its custom resources are deleted.
pub fn begin_deletion(crd: &mut Value, now: &str) {
    meta::set_text(crd, "deletionTimestamp", now);
    meta::add_finalizer(crd, CLEANUP);
    let message = "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
    set_condition(
        crd,
        "Terminating",
        ("True", "InstanceDeletionPending", message),
        now,
    );
}

/// Records that a terminating CRD's custom resources are deleted.
pub fn end_deletion(crd: &mut Value, now: &str) {
    meta::remove_finalizer(crd, CLEANUP);
    set_condition(
        crd,
        "Terminating",
        ("False", "InstanceDeletionCompleted", "removed all instances"),
        now,
    );
}

/// The state of the [`APPROVAL_ANNOTATION`] annotation. The variant names appear in its condition's reasons.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ApprovalState {
    Missing,
    Invalid,
    Approved,
    Unapproved,
}

impl ApprovalState {
    /// Returns `None` if the CRD's group needs no approval.
    pub(super) fn from_crd(crd: &Value) -> Option<Self> {
        let group = format!(".{}", crd["spec"]["group"].as_str()?);
        let is_url = |text: &str| {
            let parts = text.split_once("://");
            parts.is_some_and(|(scheme, rest)| {
                !scheme.is_empty() && !rest.is_empty() && !rest.starts_with('/')
            })
        };
        let approval = match meta::annotation(crd, APPROVAL_ANNOTATION).unwrap_or_default() {
            "" => Self::Missing,
            text if text.starts_with("unapproved") => Self::Unapproved,
            text if is_url(text) => Self::Approved,
            _ => Self::Invalid,
        };
        (group.ends_with(".k8s.io") || group.ends_with(".kubernetes.io")).then_some(approval)
    }

    pub(super) fn message(self, annotation: &str) -> String {
        let requirement_message = |detail: &str| {
            format!(
                "protected groups must have approval annotation {APPROVAL_ANNOTATION:?}{detail}, see \
                 https://github.com/kubernetes/enhancements/pull/1111"
            )
        };
        match self {
            Self::Missing => requirement_message(""),
            Self::Invalid => {
                requirement_message(" with either a URL or a reason starting with \"unapproved\"")
            }
            Self::Approved => format!("approved in {annotation}"),
            Self::Unapproved => format!("not approved: {annotation:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crd_stays_established_once_its_names_are_accepted() {
        let mut crd =
            json!({"spec": {"group": "example.com", "names": {"plural": "wheels", "kind": "Wheel"}}});
        for (short_name, taken, expected_reasons, accepted) in [
            ("w", "w", ["ShortNamesConflict", "NotAccepted"], json!(null)),
            ("w", "x", ["NoConflicts", "InitialNamesAccepted"], json!(["w"])),
            (
                "x",
                "x",
                ["ShortNamesConflict", "InitialNamesAccepted"],
                json!(["w"]),
            ),
        ] {
            crd["spec"]["names"]["shortNames"] = json!([short_name]);
            let taken = TakenNames {
                resources: [taken].into(),
                ..TakenNames::default()
            };
            update_status(&mut crd, &taken, "now");
            let status = &crd["status"];
            assert_eq!(
                [0, 1].map(|index| status["conditions"][index]["reason"].clone()),
                expected_reasons
            );
            assert_eq!(status["acceptedNames"]["shortNames"], accepted);
            assert_eq!(status["acceptedNames"]["plural"], "wheels");
        }
    }
}
