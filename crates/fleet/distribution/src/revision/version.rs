//! Versions: snapshots of the content that a Subscription delivers, and their storage.
//!
//! A version consists of the Subscription's ordered feeds, their templates and their Globalizations and Overrides.
//! Its name is a hash of these, so equal content is always the same version. Everything else takes effect immediately: the target
//! clusters, their replica shares, and Localizations.
//!
//! Versions are stored in Secrets, like Helm releases, because the content may be secret. Each piece (a template, a
//! Globalization or the index) is one immutable Secret named after its content and its Subscription, so versions share
//! equal pieces.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::sync::Arc;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use fleet_api::overrides::{OVERRIDES, is_override};
use fleet_api::{annotations, apps, kubernetes, labels, rollouts, secret};
use machinery::meta;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::feed::{self, Feed};
use crate::labels as names;
use crate::{overrides, render::chart};

/// The maximum compressed size of a piece, slightly below the limit of a Secret.
pub const MAX_PIECE_BYTES: usize = 1_000_000;
/// The maximum decompressed size of a piece. Tombolo never writes a larger one.
const UNPACKED_LIMIT: u64 = 64 << 20;
/// The prefix of the Secrets' names.
pub(crate) const PREFIX: &str = "revision-";
/// The key of the Secrets' data.
const KEY: &str = "revision";
/// The number of hex digits in the name of a version or piece (128 bits).
const DIGITS: usize = 32;

/// A snapshot of the content that a Subscription delivers.
#[derive(Debug, Clone, PartialEq)]
pub struct Version {
    name: String,
    index: Index,
    templates: Vec<Arc<Value>>,
    globalizations: Vec<Arc<Value>>,
}

/// The names of a version's pieces.
#[derive(Debug, Clone, PartialEq)]
pub struct Index {
    pub feeds: Vec<Feed>,
    /// The pieces that hold the templates, in feed order.
    templates: Vec<String>,
    /// The pieces that hold the Globalizations, in the order in which they are applied.
    globalizations: Vec<String>,
}

/// The error for a piece that is too large to store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{piece_name} has {size} bytes when compressed, more than a Secret can hold (limit {MAX_PIECE_BYTES}); make it smaller"
)]
pub struct TooLarge {
    piece_name: String,
    size: usize,
}

/// Why a stored version cannot be loaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    #[error("Secret {0} does not exist")]
    Missing(String),
    #[error("the content of Secret {0} does not match the digest in its name")]
    Corrupt(String),
}

impl Version {
    /// Returns the version of a Subscription's current content.
    ///
    /// # Errors
    /// A message that lists each missing template and unresolved version range.
    pub fn current(
        subscription: &Value,
        template: &dyn Fn(&Feed) -> Option<Arc<Value>>,
        globalizations: &[Arc<Value>],
    ) -> Result<Self, String> {
        let feeds = Feed::all_from_spec(subscription);
        let (mut templates, mut problems) = (Vec::new(), Vec::new());
        for feed in &feeds {
            let found = template(feed);
            match (feed::blocker(feed, found.as_deref()), found) {
                (None, Some(found)) => {
                    if feed.is_chart() {
                        let ranges = chart::override_ranges(globalizations, feed);
                        let pending = ranges.iter().filter(|it| chart::is_override_pending(&found, it));
                        problems.extend(pending.map(|it| chart::resolving_message(feed, it)));
                    }
                    templates.push((feed.clone(), content_of(&found)));
                }
                (blocker, _) => problems.extend(blocker.map(|it| it.cause.to_string())),
            }
        }
        // An Override that cannot be resolved would fail each cluster only at the progress deadline.
        problems.extend(globalizations.iter().filter_map(|it| {
            Some(format!(
                "{}: {}",
                overrides::display_name(it),
                overrides::scoped::problem(it)?
            ))
        }));
        problems.dedup();
        if !problems.is_empty() {
            return Err(problems.join("; "));
        }
        let mut applied: Vec<Arc<Value>> = Vec::new();
        for policy in feeds
            .iter()
            .flat_map(|feed| overrides::sorted(globalizations, feed))
        {
            let mut spec = policy["spec"].clone();
            if let Some(spec) = spec.as_object_mut() {
                spec.remove("overridePolicy");
            }
            let resource = if is_override(policy) {
                OVERRIDES
            } else {
                apps::GLOBALIZATIONS
            };
            let content = json!({
                "apiVersion": resource.api_version(),
                "kind": resource.kind,
                "metadata": {"name": meta::name(policy)}, "spec": spec,
            });
            // A feed may be listed twice.
            if !applied.iter().any(|it| **it == content) {
                applied.push(Arc::new(content));
            }
        }
        Ok(Self::from_parts(subscription, templates, applied))
    }

    /// Builds a Subscription's version from these templates and Globalizations, in this order.
    pub(crate) fn from_parts(
        subscription: &Value,
        templates: Vec<(Feed, Value)>,
        globalizations: Vec<Arc<Value>>,
    ) -> Self {
        let uid = meta::uid(subscription);
        let index = Index {
            templates: templates.iter().map(|(_, it)| digest(uid, it)).collect(),
            globalizations: globalizations
                .iter()
                .map(|it| digest(uid, &without_order(it)))
                .collect(),
            feeds: templates.iter().map(|(feed, _)| feed.clone()).collect(),
        };
        Self {
            name: digest(uid, &index.to_value()),
            index,
            templates: templates.into_iter().map(|(_, it)| Arc::new(it)).collect(),
            globalizations: with_order(globalizations),
        }
    }

    /// Loads a stored version. `secret` looks up a Secret by name.
    ///
    /// # Errors
    /// A piece is missing or does not match its digest.
    pub fn load(
        name: &str,
        subscription: &Value,
        secret: &dyn Fn(&str) -> Option<Arc<Value>>,
    ) -> Result<Self, LoadError> {
        let uid = meta::uid(subscription);
        let index = Index::load(name, subscription, secret)?;
        let load_all = |pieces: &[String]| -> Result<Vec<Arc<Value>>, LoadError> {
            let load = |piece: &String| unpack(piece, uid, secret).map(Arc::new);
            pieces.iter().map(load).collect()
        };
        Ok(Self {
            name: name.to_owned(),
            templates: load_all(&index.templates)?,
            globalizations: with_order(load_all(&index.globalizations)?),
            index,
        })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn index(&self) -> &Index {
        &self.index
    }

    /// Returns the feeds and their templates, in order.
    pub fn templates(&self) -> impl Iterator<Item = (&Feed, &Value)> {
        self.index.feeds.iter().zip(self.templates.iter().map(|it| &**it))
    }

    /// Returns the names of the pieces of [`Self::templates`].
    pub(super) fn template_pieces(&self) -> &[String] {
        &self.index.templates
    }

    pub fn globalizations(&self) -> &[Arc<Value>] {
        &self.globalizations
    }

    /// Returns the missing Secrets that store this version, in creation order: the index follows the pieces that it
    /// names.
    ///
    /// # Errors
    /// A piece is too large for a Secret.
    pub fn secrets(
        &self,
        namespace: &str,
        subscription: &Value,
        exists: &dyn Fn(&str) -> bool,
    ) -> Result<Vec<Value>, TooLarge> {
        let templates = self.templates().zip(&self.index.templates);
        let globalizations = self.globalizations.iter().zip(&self.index.globalizations);
        let index = self.index.to_value();
        let pieces = templates
            .map(|((feed, content), name)| ("template", format!("the template of {feed}"), content, name))
            .chain(
                globalizations.map(|(it, name)| ("globalization", overrides::display_name(it), &**it, name)),
            )
            .chain([("index", "the list of feeds".to_owned(), &index, &self.name)]);
        let (mut seen, mut secrets) = (BTreeSet::new(), Vec::new());
        for (piece, piece_name, content, name) in pieces {
            if exists(&secret_name(name)) || !seen.insert(name) {
                continue;
            }
            let secret = secret(namespace, subscription, piece, name, &without_order(content));
            secrets.push(secret.map_err(|size| TooLarge { piece_name, size })?);
        }
        Ok(secrets)
    }
}

impl Index {
    /// Loads the index of a stored version.
    ///
    /// # Errors
    /// The index is missing or does not match its digest.
    pub fn load(
        name: &str,
        subscription: &Value,
        secret: &dyn Fn(&str) -> Option<Arc<Value>>,
    ) -> Result<Self, LoadError> {
        let value = unpack(name, meta::uid(subscription), secret)?;
        let pieces = |field: &str| {
            let pieces = value[field].as_array().into_iter().flatten();
            pieces.filter_map(Value::as_str).map(str::to_owned).collect()
        };

        Ok(Self {
            feeds: fleet_api::apps::BaseSpec::view(&value).feeds().iter().collect(),
            templates: pieces("templates"),
            globalizations: pieces("globalizations"),
        })
    }

    /// Returns the names of the Secrets that store the version of this name.
    pub fn secret_names(&self, version: &str) -> impl Iterator<Item = String> {
        let pieces = self.templates.iter().chain(&self.globalizations);
        let own = secret_name(version);
        pieces.map(|it| secret_name(it)).chain([own])
    }

    fn to_value(&self) -> Value {
        let feeds: Vec<Value> = self.feeds.iter().map(Feed::to_value).collect();
        json!({"feeds": feeds, "templates": self.templates, "globalizations": self.globalizations})
    }
}

/// Returns the Secret that stores a piece, or the piece's compressed size if it is too large.
pub(crate) fn secret(
    namespace: &str,
    subscription: &Value,
    kind: &str,
    piece: &str,
    content: &Value,
) -> Result<Value, usize> {
    let packed = pack(content);
    if packed.len() > MAX_PIECE_BYTES {
        return Err(packed.len());
    }
    let (created_by, creator) = names::created_by();
    let owner = meta::namespaced_name(subscription);
    Ok(json!({
        "apiVersion": kubernetes::SECRETS.api_version(), "kind": kubernetes::SECRETS.kind,
        "type": rollouts::REVISION_TYPE, "immutable": true,
        "metadata": {
            "namespace": namespace, "name": secret_name(piece),
            "labels": {created_by: creator, labels::REVISION: kind, labels::SUBSCRIPTION_UID: meta::uid(subscription)},
            "annotations": {annotations::REVISION_OF: owner},
        },
        "data": {KEY: secret::encode(packed)},
    }))
}

/// Returns the name of the Secret that stores a piece.
pub fn secret_name(piece: &str) -> String {
    format!("{PREFIX}{piece}")
}

/// Returns the delivered part of a template: a Manifest's object, or a chart without the fields that change when it is
/// used.
fn content_of(template: &Value) -> Value {
    if meta::kind(template) == feed::HELM_CHART {
        let frozen = chart::frozen(template);
        let mut chart = frozen.clone();
        overrides::strip(&mut chart);
        overrides::strip_chart(&mut chart);
        chart::copy_resolved_versions(&frozen, &mut chart);
        return chart;
    }
    json!({
        "apiVersion": apps::MANIFESTS.api_version(), "kind": apps::MANIFESTS.kind,
        "template": template["template"],
    })
}

/// Gives Globalizations synthetic creation timestamps that preserve their order. The real ones are not part of the
/// content.
fn with_order(mut globalizations: Vec<Arc<Value>>) -> Vec<Arc<Value>> {
    for (index, it) in globalizations.iter_mut().enumerate() {
        Arc::make_mut(it)["metadata"]["creationTimestamp"] = json!(format!("{index:06}"));
    }
    globalizations
}

/// Removes the synthetic creation timestamp.
fn without_order(content: &Value) -> Value {
    let mut content = content.clone();
    if meta::kind(&content) == apps::GLOBALIZATIONS.kind || is_override(&content) {
        meta::ensure_metadata(&mut content).remove("creationTimestamp");
    }
    content
}

/// Returns the name of a Subscription's piece. Map keys are sorted, so equal content serializes equally.
pub(crate) fn digest(uid: &str, content: &Value) -> String {
    let mut hash = Sha256::new();
    hash.update(uid);
    hash.update([0]);
    hash.update(content.to_string());
    let prefix = hash
        .finalize()
        .into_iter()
        .take(DIGITS / 2)
        .fold(0, |all, it| all << 8 | u128::from(it));
    format!("{prefix:0DIGITS$x}")
}

pub(crate) fn pack(content: &Value) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let written = encoder.write_all(content.to_string().as_bytes());
    written
        .and_then(|()| encoder.finish())
        .expect("writing into memory does not fail")
}

pub(crate) fn decompress(packed: &[u8], limit: u64) -> Option<Value> {
    let mut text = String::new();
    GzDecoder::new(packed)
        .take(limit)
        .read_to_string(&mut text)
        .ok()?;
    serde_json::from_str(&text).ok()
}

pub(crate) fn unpack(
    piece: &str,
    uid: &str,
    get: &dyn Fn(&str) -> Option<Arc<Value>>,
) -> Result<Value, LoadError> {
    let name = secret_name(piece);
    let Some(found) = get(&name) else {
        return Err(LoadError::Missing(name));
    };
    let decoded = secret::bytes(&found, KEY).and_then(|it| decompress(&it, UNPACKED_LIMIT));
    let content = decoded.filter(|content| digest(uid, content) == piece);
    content.ok_or(LoadError::Corrupt(name))
}

#[cfg(test)]
#[path = "version_tests.rs"]
mod tests;
