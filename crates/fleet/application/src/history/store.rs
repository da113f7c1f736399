//! Stores revisions in Secrets.

use std::io::{Read as _, Write as _};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::kubernetes::SECRETS;
use fleet_client::Hub;
use k8s_client::{DeleteOptions, ListOptions, Patch};
use machinery::meta;
use serde_json::{Value, json};

use super::HistoryError;
use super::pin::resolutions;
use crate::Error;

/// The type of the Secrets, which identifies the format: gzipped JSON with `feeds`, `templates` and `overrides` under
/// [`KEY`]. Revisions written by earlier releases have no `overrides`, and match any.
const SECRET_TYPE: &str = "apps.tombolo.io/history.v1";
pub(super) const KEY: &str = "content";
/// Labels of the Secrets: the Subscription's UID, and the number of the revision.
const OWNER: &str = "apps.tombolo.io/history-of";
const NUMBER: &str = "apps.tombolo.io/history-revision";
/// On a revision that a rollback created, the annotation with the number of the restored revision.
pub(super) const RESTORED: &str = "apps.tombolo.io/history-restored";
/// The annotation with the user who applied or restored a revision. The client writes it, so it is no audit record.
pub(super) const AUTHOR: &str = "apps.tombolo.io/history-author";
/// The annotation with a revision's [`resolutions`]. They are known only after the apply, so the next command records
/// them.
pub(super) const RESOLVED: &str = "apps.tombolo.io/history-resolved";
/// How many revisions are kept.
const MAX_REVISIONS: usize = 10;
/// The maximum size of a revision before compression.
const MAX_CONTENT_BYTES: u64 = 256 << 20;

pub(super) struct Revision {
    pub(super) number: u64,
    pub(super) secret: Value,
}

impl Revision {
    pub(super) fn content(&self) -> Result<Value, Error> {
        decode(&self.secret).ok_or_else(|| {
            let (number, secret) = (self.number, meta::name(&self.secret).to_owned());
            HistoryError::Undecodable { number, secret }.into()
        })
    }

    pub(super) fn restored(&self) -> Option<u64> {
        meta::annotation(&self.secret, RESTORED)?.parse().ok()
    }

    pub(super) fn matches(&self, content: &Value) -> bool {
        let is_same =
            |decoded: &Value, field: &str| decoded.get(field).is_none_or(|it| *it == content[field]);
        decode(&self.secret).is_some_and(|decoded| {
            ["feeds", "templates", "overrides"]
                .iter()
                .all(|it| is_same(&decoded, it))
        })
    }
}

pub(super) fn encode(content: &Value) -> String {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let result = encoder.write_all(content.to_string().as_bytes());
    fleet_api::secret::encode(
        result
            .and_then(|()| encoder.finish())
            .expect("writing to memory does not fail"),
    )
}

fn decode(secret: &Value) -> Option<Value> {
    let (gzipped, mut text) = (fleet_api::secret::bytes(secret, KEY)?, String::new());
    GzDecoder::new(&gzipped[..])
        .take(MAX_CONTENT_BYTES)
        .read_to_string(&mut text)
        .ok()?;
    serde_json::from_str(&text).ok()
}

/// Lists a Subscription's revisions, oldest first.
pub(super) async fn revisions(hub: &Hub, subscription: &Value) -> Result<Vec<Revision>, Error> {
    let selector = ListOptions::labels(format!("{OWNER}={}", meta::uid(subscription)));
    let listed = hub
        .client
        .list_all(&SECRETS, Some(meta::namespace(subscription)), &selector)
        .await;
    let secrets = listed
        .map_err(Error::hub("cannot list the Secrets of the revision history"))?
        .items;
    let revision = |secret: Value| {
        let number = meta::label(&secret, NUMBER)?.parse().ok()?;
        (secret["type"] == SECRET_TYPE).then_some(Revision { number, secret })
    };
    let mut revisions: Vec<Revision> = secrets.into_iter().filter_map(revision).collect();
    revisions.sort_by_key(|it| it.number);
    Ok(revisions)
}

/// Stores `content` as a new revision, unless it equals the newest one, and deletes the oldest revisions. `origin`
/// has the annotations that say where it came from.
pub(super) async fn append(
    hub: &Hub,
    subscription: &Value,
    content: &Value,
    origin: &[(&str, Option<&str>)],
    all: &mut Vec<Revision>,
) -> Result<(), Error> {
    let resolved = Some(resolutions(hub, subscription).await?.to_string()).filter(|it| it != "[]");
    if let Some(newest) = all
        .last()
        .filter(|it| decode(&it.secret).as_ref() == Some(content))
    {
        if resolved.is_some() && meta::annotation(&newest.secret, RESOLVED) != resolved.as_deref() {
            let (namespace, name) = (Some(meta::namespace(subscription)), meta::name(&newest.secret));
            let patch = json!({"metadata": {"annotations": {RESOLVED: resolved}}});
            let patched = hub
                .client
                .patch(&SECRETS, namespace, name, None, Patch::Merge, &patch)
                .await;
            patched.map_err(Error::hub(format!(
                "cannot note the chart versions of revision {}",
                newest.number
            )))?;
        }
        return Ok(());
    }
    let number = all.last().map_or(1, |it| it.number.saturating_add(1));
    let (namespace, name, uid) = (
        meta::namespace(subscription),
        meta::name(subscription),
        meta::uid(subscription),
    );
    let mut secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": SECRET_TYPE, "immutable": true,
        "metadata": {
            "name": format!("tombolo-history.{uid}.v{number}"), "namespace": namespace,
            "labels": {OWNER: uid, NUMBER: number.to_string()},
            "ownerReferences": [{"apiVersion": SUBSCRIPTIONS.api_version(), "kind": SUBSCRIPTIONS.kind, "name": name, "uid": uid}],
        },
        "data": {KEY: encode(content)},
    });
    for (key, value) in origin.iter().filter_map(|it| Some((it.0, it.1?))) {
        meta::set_annotation(&mut secret, key, value);
    }
    if let Some(resolved) = &resolved {
        meta::set_annotation(&mut secret, RESOLVED, resolved);
    }
    let created = hub.client.create(&SECRETS, Some(namespace), &secret).await;
    let secret = created.map_err(Error::hub(format!("cannot store revision {number}")))?;
    all.push(Revision { number, secret });
    for old in &all[..all.len().saturating_sub(MAX_REVISIONS)] {
        let (name, options) = (meta::name(&old.secret), DeleteOptions::background());
        match hub.client.delete(&SECRETS, Some(namespace), name, &options).await {
            Err(error) if !error.is_not_found() => {
                return Err(Error::hub(format!("cannot delete revision {}", old.number))(
                    error,
                ));
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_first_stored_format() {
        let secret = json!({"data": {"content": "H4sIAAAAAAACA6tWSktNTSlWsoquVsrOzEtRslLyS8xNLS5ITE5Vqo3VUSpJzS3ISSxJhShJVLIyrI2tBQAaJGfwNgAAAA=="}});
        let content = json!({"feeds": [{"kind": "Namespace"}], "templates": [{"a": 1}]});
        assert_eq!(decode(&secret), Some(content.clone()));
        let with = |field: &str, value: Value| {
            let mut modified = content.clone();
            modified[field] = value;
            modified
        };
        let first = Revision { number: 1, secret };
        assert!(
            first.matches(&with("overrides", json!([{"b": 2}]))),
            "a revision without overrides matches any"
        );
        assert!(!first.matches(&with("templates", json!([]))));
        assert_eq!(decode(&json!({"data": {KEY: encode(&content)}})), Some(content));
        assert_eq!(decode(&json!({"data": {KEY: "eA=="}})), None);
    }
}
