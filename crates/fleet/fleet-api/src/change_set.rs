//! Change sets: groups of objects that take effect together, marked by the annotation [`CHANGE_SET`].

use std::fmt;

use machinery::{meta, names};
use serde_json::Value;

use crate::annotations::{CHANGE_SET, COMPLETED_CHANGE_SETS, FROZEN_BY};

/// The maximum number of objects in a change set.
pub const MAX_SIZE: usize = 1_000;

/// The message for a Subscription that a command has frozen.
pub const UNFINISHED: &str = "an apply, delete or rollback has not finished, so the clusters keep what they have; if it was \
                              interrupted, run it again";
const HOLD_PREFIX: &str = "hold.tombolo.";
const GUARD_PREFIX: &str = "copies-need-newer-controllers.tombolo.";

/// The error for text that is not a valid change set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidChangeSet(String);

impl fmt::Display for InvalidChangeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "annotation {CHANGE_SET}: {:?} is not NAME/COUNT, such as release-42/3, with a count from 1 to {MAX_SIZE}",
            self.0
        )
    }
}

impl std::error::Error for InvalidChangeSet {}

/// Returns the number of objects in a change set (`NAME/COUNT`).
///
/// # Errors
/// The text is not a valid change set.
pub fn count(set: &str) -> Result<usize, InvalidChangeSet> {
    let parse = || {
        let (name, count) = set.rsplit_once('/')?;
        let is_name = names::is_dns1123_subdomain(name).is_ok();
        let count = count
            .parse()
            .ok()
            .filter(|count| (1..=MAX_SIZE).contains(count))?;
        is_name.then_some(count)
    };
    parse().ok_or_else(|| InvalidChangeSet(set.to_owned()))
}

/// Returns an object's change set. For a Manifest, this is the change set of its template.
pub fn from_object(object: &Value) -> Option<&str> {
    let template = &object["template"];
    meta::annotation(if template.is_object() { template } else { object }, CHANGE_SET)
        .filter(|it| !it.starts_with(GUARD_PREFIX))
}

/// Returns the change set that freezes a Subscription only for controllers that do not know [copies](crate::copies) and
/// [attachments](crate::attachments), and would deliver the wrong templates. It never completes, and [`from_object`] ignores it.
pub fn guard(uid: &str) -> String {
    format!("{GUARD_PREFIX}{uid}/2")
}

/// Returns the completed change sets that affect a Subscription.
pub fn completed(subscription: &Value) -> impl Iterator<Item = &str> {
    let text = meta::annotation(subscription, COMPLETED_CHANGE_SETS).unwrap_or_default();
    text.split(',').filter(|set| !set.is_empty())
}

/// Returns whether a Subscription's own annotations freeze it: the controllers have recorded an incomplete change set,
/// or have not yet recorded its own change set as complete.
pub fn is_frozen(subscription: &Value) -> bool {
    let own = from_object(subscription).filter(|set| count(set).is_ok());
    let is_waiting = own.is_some_and(|set| completed(subscription).all(|it| it != set));
    is_waiting || meta::annotation(subscription, FROZEN_BY).is_some_and(|sets| !sets.is_empty())
}

/// Returns the change set with which a command freezes a Subscription while it writes. Its name contains the
/// Subscription's UID and its count is two, so it never completes; the command removes it. `command` is a DNS label.
pub fn hold(command: &str, uid: &str) -> String {
    format!("{HOLD_PREFIX}{command}.{uid}/2")
}

/// Returns the command of a change set that [`hold`] created.
pub fn command_of(set: &str) -> Option<&str> {
    Some(set.strip_prefix(HOLD_PREFIX)?.split_once('.')?.0)
}

/// Returns the command that has frozen a Subscription and is still running or was interrupted.
pub fn held_by(subscription: &Value) -> Option<&str> {
    from_object(subscription).and_then(command_of)
}

/// Returns [`UNFINISHED`] if a command holds the Subscription.
pub fn interrupted(subscription: &Value) -> Option<&'static str> {
    held_by(subscription).map(|_| UNFINISHED)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_change_sets() {
        for (text, expected) in [
            ("release-42/3", Some(3)),
            ("a.b/1", Some(1)),
            ("a/1000", Some(1_000)),
            ("a/1001", None),
            ("a/0", None),
            ("a/-1", None),
            ("a", None),
            ("/3", None),
            ("a,b/3", None),
            ("A/3", None),
            ("", None),
        ] {
            assert_eq!(count(text).ok(), expected, "{text:?}");
        }
        let message = count("A/3").unwrap_err().to_string();
        assert!(
            message.contains(CHANGE_SET) && message.contains("release-42/3"),
            "{message}"
        );
    }

    #[test]
    fn detects_a_frozen_subscription() {
        for (set, completed, frozen_by, expected) in [
            ("", "", "", false),
            ("r/2", "", "", true),
            ("r/2", "q/1,r/2", "", false),
            ("r/2", "r/22", "", true),
            ("r/2", "r/2", "s/3", true),
            ("", "", "s/3", true),
            ("nonsense", "", "", false),
        ] {
            let annotations = [
                (CHANGE_SET, set),
                (COMPLETED_CHANGE_SETS, completed),
                (FROZEN_BY, frozen_by),
            ];
            let mut object = json!({"metadata": {"annotations": {}}});
            for (key, text) in annotations.into_iter().filter(|(_, text)| !text.is_empty()) {
                object["metadata"]["annotations"][key] = json!(text);
            }
            assert_eq!(is_frozen(&object), expected, "{set} {completed} {frozen_by}");
        }
    }

    #[test]
    fn a_hold_freezes_and_names_its_command() {
        let with = |set: &str| json!({"metadata": {"annotations": {CHANGE_SET: set}}});
        let held = with(&hold("undo-7", "20fa46fc-d1d6-4080-b27e-bc6790b47feb"));
        assert!(is_frozen(&held) && interrupted(&held).is_some());
        assert_eq!(held_by(&held), Some("undo-7"));
        assert_eq!(interrupted(&with("release.42/2")), None);
    }

    #[test]
    fn a_manifest_uses_its_templates_change_set() {
        let object = json!({"metadata": {"annotations": {CHANGE_SET: "r/2"}}});
        assert_eq!(from_object(&object), Some("r/2"));
        assert_eq!(
            from_object(&json!({"metadata": {"annotations": {CHANGE_SET: "x/1"}}, "template": object})),
            Some("r/2")
        );
    }
}
