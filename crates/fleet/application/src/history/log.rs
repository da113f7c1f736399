//! Lists a Subscription's revisions, and what each one changed.

use fleet_api::feed::Feed;
use fleet_api::sources::COMMIT;
use fleet_client::Hub;
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use super::HistoryError;
use super::content::{find, objects};
use super::store::{AUTHOR, revisions};
use crate::Error;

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
    pub fn summary(&self) -> String {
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

/// Returns a Subscription's revisions, oldest first, each with a summary of its changes.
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
    let index = index.ok_or(HistoryError::NoRevision(number))?;
    let before = all[..index].last().map(|it| it.content()).transpose()?;
    Ok(changes(&before.unwrap_or_default(), &all[index].content()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deployment(name: &str, image: &str) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"namespace": "shop", "name": name},
            "spec": {"template": {"spec": {"containers": [{"image": image}]}}}})
    }

    fn summaries(before: &Value, after: &Value) -> Vec<String> {
        changes(before, after).iter().map(ObjectChange::summary).collect()
    }

    #[test]
    fn lists_the_changes_of_a_revision() {
        let before =
            json!({"templates": [deployment("a", "x:1"), deployment("b", "x:1"), deployment("c", "x:1")]});
        let after =
            json!({"templates": [deployment("a", "x:1"), deployment("b", "x:2"), deployment("d", "y")]});
        assert_eq!(
            summaries(&before, &after),
            [
                "changed Deployment shop/b (x:2)",
                "added Deployment shop/d (y)",
                "removed Deployment shop/c"
            ]
        );
    }

    #[test]
    fn an_image_is_named_only_if_it_changed() {
        let (old, mut new) = (deployment("a", "x:1"), deployment("a", "x:1"));
        new["spec"]["replicas"] = json!(2);
        assert_eq!(
            summaries(&json!({"templates": [old]}), &json!({"templates": [new]})),
            ["changed Deployment shop/a"]
        );
    }
}
