//! Private copies: the templates and HelmCharts that only one application reads.
//!
//! The hub has one *shared* template for each kind, namespace and name. An application that needs other content than
//! another one gets a copy, and its Subscription lists that in an annotation. The annotation alone decides which of the
//! two a Subscription reads, so a copy that is missing, or not in a cache yet, blocks it and never yields the shared one.
//!
//! This is the stored format, for the code that writes it. Readers use the [resolver](crate::resolver).

use machinery::meta;
use serde_json::Value;

use crate::entry::Digest;
use crate::feed::Feed;
use crate::labels::{CONFIG_NAME, CONFIG_VERSION};

/// On a copy, also as the shadow API shows it: the annotation with its Subscription, as `NAMESPACE/NAME`.
pub const OWNER: &str = "apps.tombolo.io/copy-for";
/// The label that selects the stored copies.
pub const LABEL: &str = "apps.tombolo.io/copy";
/// The prefix of a Subscription's annotations. There is one for each copy, so that concurrent patches do not conflict.
const PREFIX: &str = "copies.tombolo.io/";

/// Returns the key of the annotation with which a Subscription lists its copy of a feed.
pub(crate) fn annotation(feed: &Feed) -> String {
    format!("{PREFIX}{:016x}", clock::fnv1a(feed.identity_text().bytes()))
}

/// Returns the keys of all such annotations of a Subscription.
pub(crate) fn annotations(subscription: &Value) -> impl Iterator<Item = &str> {
    let all = machinery::json::entries(&subscription["metadata"]["annotations"]);
    all.map(|it| it.0.as_str()).filter(|it| it.starts_with(PREFIX))
}

/// Returns the merge patch with which a Subscription starts or stops listing its copy of a feed.
pub fn listing(feed: &Feed, is_listed: bool) -> Value {
    serde_json::json!({"metadata": {"annotations": {annotation(feed): is_listed.then_some("true")}}})
}

/// Returns the Subscription of a stored Manifest or HelmChart, if that is a copy.
pub fn owner(stored: &Value) -> Option<&str> {
    meta::label(stored, LABEL).and(meta::annotation(stored, OWNER))
}

/// Returns the name that takes the place of a feed's name in the stored copy of the Subscription `owner`.
pub fn name(owner: &str, feed: &Feed) -> String {
    let digest = Digest::from_bytes(format!("{owner} {}", feed.identity_text()).as_bytes());
    let stem = &feed.name[..feed.name.floor_char_boundary(200)];
    format!(
        "{}.for-{}",
        stem.trim_end_matches(['-', '.']),
        &digest.hex()[..16]
    )
}

/// Marks a Manifest as a copy. Without its version label it matches no feed of controllers that do not know copies.
pub fn mark_manifest(manifest: &mut Value, owner: &str) {
    if let Some(Value::String(version)) = meta::ensure_labels(manifest).remove(CONFIG_VERSION) {
        meta::set_annotation(manifest, CONFIG_VERSION, &version);
    }
    mark(manifest, owner);
}

fn mark(stored: &mut Value, owner: &str) {
    meta::set_label(stored, LABEL, "true");
    meta::set_annotation(stored, OWNER, owner);
}

/// Turns a HelmChart into the stored copy of the Subscription `owner`.
pub fn store_chart(chart: &mut Value, owner: &str) {
    let feed = Feed::from_object(chart);
    meta::set_text(chart, "name", &name(owner, &feed));
    meta::set_annotation(chart, CONFIG_NAME, &feed.name);
    mark(chart, owner);
}
