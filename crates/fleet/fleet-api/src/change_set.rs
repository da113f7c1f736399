//! Change sets: groups of objects that take effect together, marked by the annotation [`CHANGE_SET`].
//!
//! A [`Hold`] is stored as a change set that never completes.

use std::collections::BTreeSet;
use std::fmt;

use machinery::{meta, names};
use serde_json::{Value, json};

use crate::annotations::{CHANGE_SET, COMPLETED_CHANGE_SETS, FROZEN_BY};
use crate::entry::Digest;

/// The maximum number of objects in a change set.
pub const MAX_SIZE: usize = 1_000;

/// The message for a Subscription that a command has frozen.
pub const UNFINISHED: &str = "an apply, delete or rollback has not finished, so the clusters keep what they have; if it was \
                              interrupted, run it again";
const HOLD_PREFIX: &str = "hold.tombolo.";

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
}

/// Returns the completed change sets that affect a Subscription.
pub fn completed(subscription: &Value) -> impl Iterator<Item = &str> {
    let text = meta::annotation(subscription, COMPLETED_CHANGE_SETS).unwrap_or_default();
    text.split(',').filter(|set| !set.is_empty())
}

/// Returns the incomplete change sets that the controllers have recorded on a Subscription.
pub fn incomplete(subscription: &Value) -> impl Iterator<Item = &str> {
    meta::annotation(subscription, FROZEN_BY)
        .unwrap_or_default()
        .split_terminator(',')
}

/// Returns whether a Subscription's own annotations freeze it: the controllers have recorded an incomplete change set,
/// or have not yet recorded its own change set as complete.
pub fn is_frozen(subscription: &Value) -> bool {
    let own = from_object(subscription).filter(|set| count(set).is_ok());
    let is_waiting = own.is_some_and(|set| completed(subscription).all(|it| it != set));
    is_waiting || incomplete(subscription).next().is_some()
}

/// The commands that hold Subscriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    Apply,
    Delete,
    Undo,
}

impl Verb {
    fn as_str(self) -> &'static str {
        match self {
            Self::Apply => "apply",
            Self::Delete => "delete",
            Self::Undo => "undo",
        }
    }
}

/// Freezes Subscriptions while one command writes. The holds of a command and of its rerun are equal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hold {
    /// `VERB-DIGEST`, a DNS label.
    command: String,
}

impl From<&str> for Hold {
    fn from(command: &str) -> Self {
        Self {
            command: command.to_owned(),
        }
    }
}

impl Hold {
    /// Identifies a command by the names of its objects, so that a rerun is recognized even with corrected files.
    pub fn new(verb: Verb, objects: impl IntoIterator<Item = String>) -> Self {
        let objects = Vec::from_iter(BTreeSet::from_iter(objects)).join("\n");
        let digest = Digest::from_bytes(objects.as_bytes()).to_string();
        Self {
            command: format!("{}-{}", verb.as_str(), &digest[digest.len() - 12..]),
        }
    }

    /// Reads a change set. Returns `None` if it is not a hold.
    pub fn parse(set: &str) -> Option<Self> {
        Some(set.strip_prefix(HOLD_PREFIX)?.split_once('.')?.0.into())
    }

    pub fn is_for(&self, verb: Verb) -> bool {
        self.command.split('-').next() == Some(verb.as_str())
    }

    /// Returns the value of [`CHANGE_SET`] for the Subscription with this UID. It waits for a second object, and none comes.
    pub fn change_set(&self, uid: &str) -> String {
        format!("{HOLD_PREFIX}{}.{uid}/2", self.command)
    }

    /// Returns the annotations that hold a Subscription, as a merge patch.
    pub fn annotations(&self, subscription: &Value) -> Value {
        json!({CHANGE_SET: self.change_set(meta::uid(subscription))})
    }

    /// Returns the annotations that release a Subscription, as a merge patch.
    pub fn removal() -> Value {
        json!({CHANGE_SET: null})
    }

    /// Holds a Subscription that is about to be created. A hash of `name` takes the place of its UID.
    pub fn set_on_new(&self, subscription: &mut Value, name: &str) {
        let id = format!("{:x}", clock::fnv1a(name.bytes()));
        meta::set_annotation(subscription, CHANGE_SET, &self.change_set(&id));
    }

    /// Returns whether the controllers have observed these [annotations](Self::annotations) on a Subscription.
    pub fn is_acknowledged(&self, subscription: &Value) -> bool {
        let set = self.change_set(meta::uid(subscription));
        incomplete(subscription).any(|it| it == set)
    }
}

/// Returns the hold of the command that has frozen a Subscription and is still running or was interrupted.
pub fn held_by(subscription: &Value) -> Option<Hold> {
    from_object(subscription).and_then(Hold::parse)
}

/// Returns [`UNFINISHED`] if a command holds the Subscription.
pub fn interrupted(subscription: &Value) -> Option<&'static str> {
    held_by(subscription).map(|_| UNFINISHED)
}

#[cfg(test)]
mod tests {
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
        let held = with(&Hold::from("undo-7").change_set("20fa46fc-d1d6-4080-b27e-bc6790b47feb"));
        assert!(is_frozen(&held) && interrupted(&held).is_some());
        assert_eq!(held_by(&held), Some("undo-7".into()));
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

    #[test]
    fn holds_keep_their_released_form() {
        let mut object = json!({"metadata": {"uid": "u"}});
        for (verb, set) in [
            (Verb::Apply, "hold.tombolo.apply-b23181883c78.u/2"),
            (Verb::Delete, "hold.tombolo.delete-b23181883c78.u/2"),
            (Verb::Undo, "hold.tombolo.undo-b23181883c78.u/2"),
        ] {
            let hold = Hold::new(verb, ["b", "a", "b"].map(str::to_owned));
            assert_eq!(
                hold.annotations(&object),
                json!({"apps.tombolo.io/change-set": set})
            );
            assert_eq!(Hold::parse(set).as_ref(), Some(&hold));
            assert_eq!(hold.is_for(Verb::Apply), verb == Verb::Apply);
            assert!(!hold.is_acknowledged(&object));
            meta::set_annotation(&mut object, "apps.tombolo.io/frozen-by", &format!("r/3,{set}"));
            assert!(hold.is_acknowledged(&object));
        }
        Hold::from("apply-1").set_on_new(&mut object, "a");
        assert_eq!(
            from_object(&object),
            Some("hold.tombolo.apply-1.af63dc4c8601ec8c/2")
        );
    }
}
