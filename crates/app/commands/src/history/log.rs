//! Lists a Subscription's revisions, and what each one changed.

use std::io::Write;

use api::feed::Feed;
use api::sources::COMMIT;
use jiff::Timestamp;
use machinery::json::{items, strings, text};
use machinery::meta;
use serde_json::{Value, json};

use super::{AUTHOR, find, no_history_error, objects, revisions};
use crate::output::{print_objects, print_table};
use crate::{Error, Format, Hub};

/// A template or override in two states. `None` where it is absent.
#[derive(Debug, Clone, PartialEq)]
pub struct ObjectChange {
    pub feed: Feed,
    pub before: Option<Value>,
    pub after: Option<Value>,
}

impl ObjectChange {
    pub fn verb(&self) -> &'static str {
        match (&self.before, &self.after) {
            (None, _) => "added",
            (_, None) => "removed",
            _ => "changed",
        }
    }

    /// Such as `changed Deployment shop/web (nginx:1.29)`.
    pub(super) fn summary(&self) -> String {
        let [old, new] = [&self.before, &self.after].map(|template| {
            let containers = template
                .iter()
                .flat_map(|it| items(&it["spec"]["template"]["spec"]["containers"]));
            Vec::from_iter(containers.filter_map(|it| it["image"].as_str()))
        });
        if new.is_empty() || new == old {
            return format!("{} {}", self.verb(), self.feed);
        }
        format!("{} {} ({})", self.verb(), self.feed, new.join(", "))
    }
}

/// Compares the contents of two revisions.
pub(crate) fn changes(before: &Value, after: &Value) -> Vec<ObjectChange> {
    let change = |object: &Value| ObjectChange {
        feed: Feed::from_object(object),
        before: find(before, object).cloned(),
        after: find(after, object).cloned(),
    };
    let written = objects(after).filter(|it| find(before, it) != Some(it));
    let removed = objects(before).filter(|it| find(after, it).is_none());
    written.chain(removed).map(change).collect()
}

/// Returns a Subscription's revisions, oldest first, as `rollout history -o json` prints them.
///
/// # Errors
/// Returns an [`Error`] if the history cannot be read.
pub async fn revision_log(hub: &Hub, subscription: &Value) -> Result<Vec<Value>, Error> {
    let (mut before, mut log) = (Value::Null, Vec::new());
    for revision in revisions(hub, subscription).await? {
        let (content, secret) = (revision.content()?, &revision.secret);
        log.push(json!({
            "revision": revision.number, "creationTimestamp": meta::creation_timestamp(secret),
            "changes": Vec::from_iter(changes(&before, &content).iter().map(ObjectChange::summary)),
            "restored": revision.restored(),
            "commit": meta::annotation(secret, COMMIT), "author": meta::annotation(secret, AUTHOR),
        }));
        before = content;
    }
    Ok(log)
}

/// Compares a revision with the one before it. The oldest one that is kept adds everything.
///
/// # Errors
/// Returns an [`Error`] if the history cannot be read or lacks the revision.
pub async fn revision_changes(
    hub: &Hub,
    subscription: &Value,
    number: u64,
) -> Result<Vec<ObjectChange>, Error> {
    let all = revisions(hub, subscription).await?;
    let index = all.iter().position(|it| it.number == number);
    let index = index.ok_or_else(|| Error::Missing(format!("the history has no revision {number}")))?;
    let before = all[..index].last().map(|it| it.content()).transpose()?;
    Ok(changes(&before.unwrap_or_default(), &all[index].content()?))
}

/// Prints the revisions of a Subscription.
pub(crate) async fn print(
    hub: &Hub,
    subscription: &Value,
    format: &Format,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let log = revision_log(hub, subscription).await?;
    if log.is_empty() {
        return Err(no_history_error(subscription));
    }
    if !matches!(format, Format::Table | Format::Wide) {
        return print_objects(out, format, log, false);
    }
    let row = |revision: &Value| {
        let mut changes = Vec::from_iter(strings(&revision["changes"]).map(str::to_owned));
        // Changes that name images are the most informative, so they come first.
        changes.sort_by_key(|it| !it.ends_with(')'));
        if *format != Format::Wide && changes.len() > 3 {
            let more = changes.split_off(2).len();
            changes.push(format!("{more} more"));
        }
        let restored = revision["restored"]
            .as_u64()
            .map(|it| format!("rollback to {it}"));
        changes.splice(..0, restored.or(revision["commit"].as_str().map(str::to_owned)));
        vec![
            revision["revision"].to_string(),
            machinery::age::since(text(&revision["creationTimestamp"]), now),
            changes.join(", "),
        ]
    };
    let rows = Vec::from_iter(log.iter().map(row));
    print_table(out, &["REVISION", "AGE", "CHANGES"].map(str::to_owned), &rows)
}
