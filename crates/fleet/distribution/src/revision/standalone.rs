//! A revision in one Secret of its Subscription's namespace. Commands store it so on a hub whose controllers record none.

use std::sync::Arc;

use fleet_api::revisions::RevisionSpec;
use fleet_api::secret;
use fleet_api::sources::COMMIT;
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use super::{Content, Entry, pin, version};
use crate::feed::Feed;

/// The type of the Secrets, which identifies the format: a gzipped [`Content`] under [`KEY`].
const SECRET_TYPE: &str = "apps.tombolo.io/history.v1";
const KEY: &str = "content";
/// The label with the Subscription's UID.
pub const OWNER: &str = "apps.tombolo.io/history-of";
/// The label with the number of the revision.
const NUMBER: &str = "apps.tombolo.io/history-revision";
/// On a revision that a rollback created, the annotation with the number of the restored revision.
const RESTORED: &str = "apps.tombolo.io/history-restored";
/// The annotation with the user who applied or restored a revision. The client writes it, so it is no audit record.
const AUTHOR: &str = "apps.tombolo.io/history-author";
/// The annotation with [`Content::resolved`]. That is known only after the apply, so the next command records it.
const RESOLVED: &str = "apps.tombolo.io/history-resolved";
/// The maximum size of a revision before compression.
const MAX_CONTENT_BYTES: u64 = 256 << 20;

/// Returns the label selector of a Subscription's Secrets.
pub fn selector(subscription: &Value) -> String {
    format!("{OWNER}={}", meta::uid(subscription))
}

pub(super) fn is_revision(secret: &Value) -> bool {
    secret["type"] == SECRET_TYPE
}

/// The entry has no hashes and lists no changes.
pub(super) fn entry(secret: &Arc<Value>) -> Option<Entry> {
    let annotation = |key| meta::annotation(secret, key).map(str::to_owned);
    let spec = RevisionSpec {
        number: meta::label(secret, NUMBER)?.parse().ok()?,
        created_at: meta::creation_timestamp(secret).to_owned(),
        author: annotation(AUTHOR),
        restored: annotation(RESTORED).and_then(|it| it.parse().ok()),
        commit: annotation(COMMIT),
        ..RevisionSpec::default()
    };
    is_revision(secret).then(|| Entry {
        spec,
        object: Arc::clone(secret),
    })
}

/// Returns `None` if the Secret is corrupt.
pub fn content(secret: &Value) -> Option<Content> {
    let decoded = version::decompress(&secret::bytes(secret, KEY)?, MAX_CONTENT_BYTES)?;
    let resolved = meta::annotation(secret, RESOLVED).and_then(|it| serde_json::from_str(it).ok());
    let resolved: Value = resolved.unwrap_or_default();
    Some(Content {
        resolved: items(&resolved)
            .map(|it| pin::resolution(&Feed::from_value(&it["feed"]), it))
            .collect(),
        ..serde_json::from_value(decoded).ok()?
    })
}

/// Returns the Secret that stores a revision.
pub fn secret(subscription: &Value, spec: &RevisionSpec, content: &Content) -> Value {
    let (uid, number) = (meta::uid(subscription), spec.number);
    let stored = Content {
        resolved: Vec::new(),
        ..content.clone()
    };
    let mut secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": SECRET_TYPE, "immutable": true,
        "metadata": {
            "name": format!("tombolo-history.{uid}.v{number}"), "namespace": meta::namespace(subscription),
            "labels": {OWNER: uid, NUMBER: number.to_string()},
            "ownerReferences": [super::record::owner_reference(subscription)],
        },
        "data": {KEY: secret::encode(version::pack(&json!(stored)))},
    });
    let restored = spec.restored.map(|it| it.to_string());
    for (key, value) in [
        (COMMIT, &spec.commit),
        (AUTHOR, &spec.author),
        (RESTORED, &restored),
        (RESOLVED, &resolved(content)),
    ] {
        if let Some(value) = value {
            meta::set_annotation(&mut secret, key, value);
        }
    }
    secret
}

fn resolved(content: &Content) -> Option<String> {
    (!content.resolved.is_empty()).then(|| json!(content.resolved).to_string())
}

/// Returns the patch that notes on a revision's Secret what its ranges have resolved to since.
pub fn resolution_patch(secret: &Value, content: &Content) -> Option<Value> {
    let resolved = resolved(content).filter(|it| meta::annotation(secret, RESOLVED) != Some(it))?;
    Some(json!({"metadata": {"annotations": {RESOLVED: resolved}}}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_first_stored_format() {
        let chart = r#"[{"feed": {"kind": "HelmChart", "name": "db"}, "metadata": {"generation": 2},
            "spec": {"repo": "r", "version": "^1"}, "status": {"observedGeneration": 2, "version": "1.4.0"}}]"#;
        let stored = json!({
            "metadata": {"annotations": {RESOLVED: chart}},
            "data": {"content": "H4sIAAAAAAACA6tWSktNTSlWsoquVsrOzEtRslLyS8xNLS5ITE5Vqo3VUSpJzS3ISSxJhShJVLIyrI2tBQAaJGfwNgAAAA=="},
        });
        let first = content(&stored).unwrap();
        assert_eq!(
            (&first.feeds, &first.templates),
            (&json!([{"kind": "Namespace"}]), &vec![json!({"a": 1})])
        );
        assert_eq!(first.resolved[0]["spec"]["version"], "1.4.0");
        let overrides = Some(vec![json!({"kind": "Override", "metadata": {"name": "b"}})]);
        assert!(
            first.matches(&Content {
                overrides,
                ..first.clone()
            }),
            "a revision without overrides matches any"
        );
        assert!(!first.matches(&Content {
            templates: Vec::new(),
            ..first.clone()
        }));
        assert_eq!(
            content(&secret(&Value::Null, &RevisionSpec::default(), &first)),
            Some(first)
        );
        assert_eq!(content(&json!({"data": {KEY: "eA=="}})), None);
    }
}
