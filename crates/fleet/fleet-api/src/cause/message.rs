//! One cluster's causes on their way to a summary, and the edits that shorten them.

use std::fmt;

use machinery::conditions::condition;
use serde_json::Value;

use super::condition::stored;
use super::{Cause, Reason, Remedy, SEPARATOR, join};
use crate::feed::Feed;
use crate::reasons::APPLIED;

/// Why something is not applied or available in one cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    Causes(Vec<Cause>),
    /// Its writer has stored no causes.
    Text(String),
}

impl<T: Into<Cause>> From<T> for Message {
    fn from(cause: T) -> Self {
        Self::Causes(vec![cause.into()])
    }
}

impl Message {
    /// Returns a Description's `status.reason`, unless it is empty.
    pub fn of_description(description: &Value) -> Option<Self> {
        let status = crate::apps::Description::view(description).status();
        let text = status.reason().filter(|it| !it.is_empty())?;
        let groups = condition(description, APPLIED).and_then(|it| stored(it, text));
        Some(match groups.as_deref() {
            Some([group]) => Self::Causes(group.causes.clone()),
            Some(_) | None => Self::Text(text.to_owned()),
        })
    }

    /// Appends another message.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Causes(first), Self::Causes(second)) => Self::Causes([first, second].concat()),
            (first, second) => Self::Text(join(&[first, second])),
        }
    }

    /// Returns the causes. A text is one cause.
    pub fn causes(&self) -> Vec<Cause> {
        match self {
            Self::Causes(causes) => causes.clone(),
            Self::Text(text) => vec![Reason::Other(text.clone()).into()],
        }
    }

    /// Returns whether it reports a failure to apply an object.
    pub fn blames(&self, object: &Feed) -> bool {
        match self {
            Self::Causes(causes) => causes.iter().any(|it| it.blames(object)),
            // A deployer stores no causes if they are too large.
            Self::Text(text) => text.contains(&format!("{object}: ")),
        }
    }

    /// Edits the text, or that of [each cause](Cause::edit).
    #[must_use]
    pub fn edit(&self, edit: impl Fn(&str) -> String) -> Self {
        match self {
            Self::Causes(causes) => Self::Causes(causes.iter().map(|it| it.edit(&edit)).collect()),
            Self::Text(text) => Self::Text(edit(text)),
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Causes(causes) => f.write_str(&join(causes)),
            Self::Text(text) => f.write_str(text),
        }
    }
}

impl Cause {
    /// Returns whether it is a failure to apply an object, in any API version.
    pub fn blames(&self, object: &Feed) -> bool {
        let is_same = |it: &Feed| {
            (&it.kind, &it.namespace, &it.name) == (&object.kind, &object.namespace, &object.name)
        };
        self.object.as_ref().is_some_and(is_same) && !matches!(self.reason, Reason::Unavailable(_))
    }

    /// Returns the cause that formats to the edited text of this one. It keeps the object and the remedy if the text
    /// does, and a missing permission in any case.
    #[must_use]
    pub fn edit(&self, edit: impl Fn(&str) -> String) -> Self {
        let before = self.to_string();
        let after = edit(&before);
        if after == before {
            return self.clone();
        }
        let is_state = matches!(self.reason, Reason::Unavailable(_));
        let separator = if is_state { " " } else { ": " };
        let (object, text) = self
            .object
            .as_ref()
            .and_then(|it| Some((it, after.strip_prefix(&format!("{it}{separator}"))?)))
            .unzip();
        let text = text.unwrap_or(&after);
        let without_remedy = self
            .remedy
            .as_ref()
            .and_then(|it| text.strip_suffix(&format!(" ({it})")));
        let (reason, remedy) = match (without_remedy, self.remedy.clone().filter(Remedy::is_grant)) {
            _ if is_state => (Reason::Unavailable(text.to_owned()), None),
            (Some(rest), _) => (Reason::Other(rest.to_owned()), self.remedy.clone()),
            (None, Some(grant)) => (Reason::NeedsPermission(text.to_owned()), Some(grant)),
            (None, None) => (Reason::Other(text.to_owned()), None),
        };
        Self {
            object: object.cloned(),
            reason,
            remedy,
        }
    }
}

/// Keeps the first `count` causes. The text of the last one counts the others.
pub fn keep_first(causes: &mut Vec<Cause>, count: usize) {
    let more = causes.len().saturating_sub(count);
    causes.truncate(count);
    if let Some(last) = causes.last_mut().filter(|_| more > 0) {
        *last = last.edit(|text| format!("{text}{SEPARATOR}and {more} more"));
    }
}

/// [Keeps the first](keep_first) causes that fit in a message of `limit` bytes, and at least one.
pub fn keep_within(causes: &mut Vec<Cause>, limit: usize) {
    let mut length = 0;
    let fitting = causes.iter().enumerate().take_while(|(index, cause)| {
        length += cause.to_string().len();
        *index == 0 || length + (index - 1) * SEPARATOR.len() <= limit
    });
    let count = fitting.count();
    keep_first(causes, count);
}
