//! What an application consists of, as it was written.

use std::borrow::Cow;
use std::collections::BTreeMap;

use fleet_api::annotations::{FEED_PROTECTION, KUBECTL_LAST_APPLIED};
use fleet_api::apps::{Globalization, MANIFESTS, Subscription};
use fleet_api::resolver;
use machinery::json::strings;
use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Secrets;
use super::version::{self, LoadError, Version};
use crate::feed::Feed;

/// The feeds, templates and overrides of a Subscription. The objects are [normalized](normalize).
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Content {
    /// `spec.feeds`.
    pub feeds: Value,
    pub templates: Vec<Value>,
    /// The overrides that were applied with the Subscription, or `None` in a revision that did not record them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overrides: Option<Vec<Value>>,
    /// Its other Overrides, or `None` in a revision that did not record them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_overrides: Option<Vec<Value>>,
    /// What the version ranges of its charts [resolved](super::pin::resolution) to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resolved: Vec<Value>,
}

/// Returns a template or override without the fields that servers and controllers add.
pub fn normalize(mut object: Value) -> Value {
    resolver::strip(&mut object);
    let feed = Feed::from_object(&object);
    let is_override = fleet_api::overrides::resource_of(&feed).is_some();
    let overridden = Globalization::view(&object).target().kind;
    let metadata = meta::ensure_metadata(&mut object);
    metadata.retain(|field, _| match &**field {
        "name" | "namespace" | "labels" | "annotations" => true,
        "finalizers" | "ownerReferences" => !feed.is_chart() && !is_override,
        _ => false,
    });
    if let Some(Value::Object(labels)) = metadata.get_mut("labels") {
        labels.retain(|key, value| !crate::labels::is_reference_label(key, value));
        // An override is labelled with the UID of its template.
        labels.retain(|key, value| !(is_override && key.len() == 36 && *value == overridden));
    }
    if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
        annotations.remove(FEED_PROTECTION);
    }
    metadata.retain(|_, value| *value != json!({}));
    object.as_object_mut().expect("it has metadata").remove("status");
    object
}

/// Returns the part of a template or override that decides what clusters get. Two with equal results have equal content.
pub fn delivered(object: &Value) -> Value {
    let mut object = object.clone();
    meta::ensure_annotations(&mut object).remove(KUBECTL_LAST_APPLIED);
    normalize(object)
}

/// Returns the normalized object in a piece, which for a template is its Manifest.
fn unwrap(mut piece: Value) -> Value {
    if meta::kind(&piece) == MANIFESTS.kind && meta::api_version(&piece) == MANIFESTS.api_version() {
        return normalize(piece["template"].take());
    }
    normalize(piece)
}

impl Content {
    /// Returns a Subscription's content, from its Manifests and HelmCharts, the overrides that were applied with it, and
    /// all its Overrides.
    pub fn new(
        subscription: &Value,
        templates: Vec<Value>,
        mut applied: Vec<Value>,
        mut own: Vec<Value>,
    ) -> Self {
        // An override that is being deleted has no effect.
        applied.retain(|it| !meta::is_deleting(it));
        own.retain(|it| {
            !meta::is_deleting(it) && applied.iter().all(|other| meta::uid(other) != meta::uid(it))
        });
        let [overrides, other_overrides] = [applied, own].map(|mut all| {
            all.sort_by_cached_key(Feed::from_object);
            Some(all.into_iter().map(normalize).collect())
        });
        Self {
            feeds: Subscription::view(subscription).spec().feeds().json().clone(),
            templates: templates.into_iter().map(unwrap).collect(),
            overrides,
            other_overrides,
            resolved: Vec::new(),
        }
    }

    /// Returns the feeds and templates of a version. Its overrides are not in the form in which they were written.
    pub fn of_version(version: &Version) -> Self {
        Self {
            feeds: version.index().feeds.iter().map(Feed::to_value).collect(),
            templates: version.templates().map(|it| unwrap(it.1.clone())).collect(),
            ..Self::default()
        }
    }

    /// Returns the overrides, and then the templates.
    pub fn objects(&self) -> impl Iterator<Item = &Value> {
        let overrides = self.overrides.iter().chain(&self.other_overrides).flatten();
        overrides.chain(&self.templates)
    }

    /// Returns the object of this content that has the kind and name of `object`.
    pub fn find(&self, object: &Value) -> Option<&Value> {
        let feed = Feed::from_object(object);
        self.objects()
            .find(|it| meta::name(it) == feed.name && Feed::from_object(it).is_same(&feed))
    }

    /// Returns this content with the overrides of `live` that it did not record.
    #[must_use]
    pub fn completed(&self, live: &Self) -> Self {
        let unrecorded = |all: &Option<Vec<Value>>| {
            Some(
                all.iter()
                    .flatten()
                    .filter(|it| self.find(it).is_none())
                    .cloned()
                    .collect(),
            )
        };
        Self {
            overrides: self.overrides.clone().or_else(|| unrecorded(&live.overrides)),
            other_overrides: (self.other_overrides.clone()).or_else(|| unrecorded(&live.other_overrides)),
            ..self.clone()
        }
    }

    /// Whether an undo to this content would leave `live` as it is, apart from pinning version ranges.
    pub fn matches(&self, live: &Self) -> bool {
        self.feeds == live.feeds && super::changes(live, &self.completed(live)).is_empty()
    }

    /// Returns the hash of this content, and its pieces by name. A template is the piece that `version` has for it.
    pub(super) fn pieces<'a>(
        &'a self,
        subscription: &Value,
        version: Option<&'a Version>,
    ) -> (String, Vec<(String, Cow<'a, Value>)>) {
        let (uid, mut pieces) = (meta::uid(subscription), Vec::new());
        let mut add = |piece: Cow<'a, Value>, name: Option<&String>| {
            let name = name.cloned().unwrap_or_else(|| version::digest(uid, &piece));
            pieces.push((name.clone(), piece));
            name
        };
        let mut shared = version
            .into_iter()
            .flat_map(|it| it.templates().zip(it.template_pieces()));
        let templates = Vec::from_iter(self.templates.iter().map(|template| match shared.next() {
            Some(((feed, piece), name)) if !feed.is_chart() => add(Cow::Borrowed(piece), Some(name)),
            Some(_) | None => add(Cow::Borrowed(template), None),
        }));
        let [overrides, others] = [&self.overrides, &self.other_overrides].map(|all| {
            all.as_ref()
                .map(|it| Vec::from_iter(it.iter().map(|it| add(Cow::Borrowed(it), None))))
        });
        let index = json!({"feeds": self.feeds, "templates": templates, "overrides": overrides, "otherOverrides": others});
        (add(Cow::Owned(index), None), pieces)
    }

    /// Takes the pieces that it shares with `version` from there.
    pub(super) fn load(
        hash: &str,
        subscription: &Value,
        version: Option<&Version>,
        secrets: Secrets<'_>,
    ) -> Result<Self, LoadError> {
        let shared = version
            .into_iter()
            .flat_map(|it| it.template_pieces().iter().zip(it.templates()));
        let shared = BTreeMap::from_iter(shared.map(|(name, (_, piece))| (name.as_str(), piece)));
        let uid = meta::uid(subscription);
        let unpack = |name: &str| {
            shared
                .get(name)
                .copied()
                .cloned()
                .map_or_else(|| version::unpack(name, uid, secrets), Ok)
        };
        let mut index = unpack(hash)?;
        let [templates, overrides, others] = LISTS.map(|field| {
            let pieces = strings(&index[field]).map(|it| unpack(it).map(unwrap));
            index[field].is_array().then(|| pieces.collect()).transpose()
        });
        Ok(Self {
            templates: templates?.unwrap_or_default(),
            overrides: overrides?,
            other_overrides: others?,
            feeds: index["feeds"].take(),
            resolved: Vec::new(),
        })
    }

    /// Returns the names of the Secrets that store the content with this hash.
    pub(super) fn secret_names(
        hash: &str,
        subscription: &Value,
        secrets: Secrets<'_>,
    ) -> Result<Vec<String>, LoadError> {
        let index = version::unpack(hash, meta::uid(subscription), secrets)?;
        let pieces = LISTS.iter().flat_map(|field| strings(&index[*field]));
        Ok(pieces.chain([hash]).map(version::secret_name).collect())
    }
}

/// The fields of a stored content's index that list pieces.
const LISTS: [&str; 3] = ["templates", "overrides", "otherOverrides"];
