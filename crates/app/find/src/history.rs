//! What was created, changed and deleted in a period.

use std::collections::BTreeSet;

use application::plan::fields::{self, Field};
use fleet_api::annotations::{APPLIED_HASH, KUBECTL_LAST_APPLIED, LAST_APPLIED};
use fleet_client::Hub;
use machinery::json::text;
use machinery::meta;
use serde_json::Value;

use crate::{Error, Kinds, PAGE_SIZE, Search, continue_token, group_of, take_application, take_items};

const HIDDEN: &str = "(not stored)";
const LATE_WARNING: &str = "some changes were noticed late, as after an outage: each happened within the interval shown, and \
    may combine several";

/// Which changes are read.
#[derive(Debug, Clone, Copy, Default)]
pub struct History<'a> {
    /// The start of the period: an age or a time.
    pub since: Option<&'a str>,
    /// The end of the period.
    pub before: Option<&'a str>,
    /// Whether status changes are included.
    pub with_status: bool,
    /// Whether each [`Change::item`] keeps its old and new object.
    pub keeps_objects: bool,
    /// The number of changes beyond which a history is refused instead of read into memory.
    pub max_changes: Option<usize>,
}

/// One change of one object.
#[derive(Debug, Clone)]
pub struct Change {
    /// Cluster, namespace, kind and name. The kind has its API group if the history has that kind in several.
    pub key: [String; 4],
    pub kind: String,
    pub api_version: String,
    /// `Created`, `Changed` or `Deleted`.
    pub action: String,
    /// When the change was noticed.
    pub time: String,
    /// `None` unless there is both an old and a new object.
    pub fields: Option<Vec<Field>>,
    /// Empty unless the search [includes applications](Search::include_applications).
    pub application: String,
    /// The item that the server sent.
    pub item: Value,
    uid: String,
}

/// Annotations that record what was last applied repeat the other changes, so they show only if nothing else changed.
fn changed_fields(old: &mut Value, new: &mut Value) -> Vec<Field> {
    let all = fields::diff(old, new);
    for object in [&mut *old, &mut *new] {
        meta::ensure_annotations(object)
            .retain(|key, _| ![APPLIED_HASH, LAST_APPLIED, KUBECTL_LAST_APPLIED].contains(&key.as_str()));
    }
    Some(fields::diff(old, new))
        .filter(|rest| !rest.is_empty())
        .unwrap_or(all)
}

impl Change {
    /// Reads an item of a `ChangeList`.
    pub fn new(mut item: Value, with_status: bool, keeps_objects: bool) -> Self {
        let [mut old, mut new] = ["oldObject", "object"].map(|key| match item.get_mut(key) {
            Some(object) if keeps_objects => object.clone(),
            object => object.map(Value::take).unwrap_or_default(),
        });
        for object in [&mut old, &mut new] {
            query::remove_volatile_fields(object, with_status);
        }
        let fields = old.is_object().then(|| changed_fields(&mut old, &mut new));
        let cluster = item["cluster"].as_str().unwrap_or_default();
        Self {
            key: [cluster, meta::namespace(&new), meta::kind(&new), meta::name(&new)].map(str::to_owned),
            kind: meta::kind(&new).to_owned(),
            uid: meta::uid(&new).to_owned(),
            api_version: meta::api_version(&new).to_owned(),
            action: text(&item["action"]).to_owned(),
            time: text(&item["time"]).to_owned(),
            fields,
            application: String::new(),
            item,
        }
    }

    /// Returns the time of the change, or an ISO 8601 interval if it was noticed late.
    pub fn interval(&self) -> String {
        match self.item["notBefore"].as_str() {
            Some(start) => format!("{start}/{}", self.time),
            None if self.item["late"] == true => format!("../{}", self.time),
            None => self.time.clone(),
        }
    }

    /// Returns `CLUSTER/NAMESPACE/KIND/NAME`.
    pub fn name(&self) -> String {
        let [cluster, namespace, kind, name] = &self.key;
        format!("{cluster}/{namespace}/{}/{name}", kind.to_lowercase())
    }

    /// Returns the header of [`Self::cells`].
    pub fn header<'a>(more: &[&'a str]) -> Vec<&'a str> {
        [&["TIME", "CLUSTER", "NAMESPACE", "KIND", "NAME", "CHANGE"], more].concat()
    }

    /// Returns the cells that identify the change, and then `more`.
    pub fn cells(&self, more: impl IntoIterator<Item = String>) -> Vec<String> {
        let cells = [self.interval()].into_iter().chain(self.key.clone());
        cells.chain([self.action.clone()]).chain(more).collect()
    }

    /// Returns the paths of at most `limit` changed fields, as one cell.
    pub fn paths(&self, limit: usize) -> String {
        let Some(fields) = &self.fields else {
            return String::new();
        };
        let mut paths = Vec::from_iter(fields.iter().take(limit).map(|field| field.path.clone()));
        paths.extend((fields.len() > limit).then(|| format!("+{} more", fields.len() - limit)));
        paths.extend(fields.is_empty().then(|| HIDDEN.to_owned()));
        paths.join(",")
    }

    /// Returns a row for each field, with its old and new value and the application.
    pub fn field_rows(&self) -> Vec<Vec<String>> {
        let Some(fields) = self.fields.as_ref().filter(|fields| !fields.is_empty()) else {
            return vec![self.cells([
                self.paths(0),
                String::new(),
                String::new(),
                self.application.clone(),
            ])];
        };
        let cell = |value: &Option<Value>| match value {
            Some(Value::String(text)) => text.clone(),
            value => value.as_ref().map(Value::to_string).unwrap_or_default(),
        };
        let row = |field: &Field| match &field.change {
            fields::Change::Shown(old, new) => [field.path.clone(), cell(old), cell(new)],
            fields::Change::Hidden(action) => [field.path.clone(), String::new(), format!("({action})")],
        };
        let cells = |field| self.cells(row(field).into_iter().chain([self.application.clone()]));
        fields.iter().map(cells).collect()
    }
}

/// Warns if one of the changes was noticed late.
pub fn warn_if_late(hub: &Hub, changes: &[Change]) {
    if changes.iter().any(|change| change.item["late"] == true) {
        hub.warn(LATE_WARNING);
    }
}

impl Search<'_> {
    /// Returns the changes that match, oldest first.
    ///
    /// # Errors
    /// Returns an [`Error`] if the search fails or there are too many changes.
    pub async fn history(&mut self, filter: &History<'_>) -> Result<Vec<Change>, Error> {
        let mut parameters = vec![("limit", PAGE_SIZE)];
        parameters.extend(filter.since.map(|since| ("changedSince", since)));
        parameters.extend(filter.before.map(|before| ("changedBefore", before)));
        parameters.extend(filter.with_status.then_some(("statusChanges", "true")));
        let (mut changes, mut token, mut seen) = (Vec::new(), String::new(), BTreeSet::new());
        loop {
            let mut page = match self
                .get(&[&parameters[..], &[("continue", &token)]].concat())
                .await
            {
                Err(Error::InvalidQuery(message)) => return Err(Error::InvalidHistory(message)),
                page => page?,
            };
            if page["kind"] != "ChangeList" {
                return Err(Error::HistoryUnsupported);
            }
            for mut item in take_items(&mut page) {
                let versions =
                    ["oldObject", "object"].map(|key| meta::resource_version(&item[key]).to_owned());
                // The annotation is not stored, so it must not show as a changed field.
                let [_, application] = ["oldObject", "object"].map(|key| {
                    item.get_mut(key)
                        .filter(|_| self.has_applications)
                        .map(take_application)
                });
                let change = Change {
                    application: application.unwrap_or_default(),
                    ..Change::new(item, filter.with_status, filter.keeps_objects)
                };
                // A custom resource may be stored in several versions.
                if seen.insert((change.name(), change.uid.clone(), change.action.clone(), versions)) {
                    changes.push(change);
                }
            }
            if let Some(max_changes) = filter.max_changes.filter(|it| changes.len() > *it) {
                return Err(Error::TooManyChanges(max_changes));
            }
            token = continue_token(&page);
            if token.is_empty() {
                break;
            }
        }
        let kinds = Kinds::from_iter(changes.iter().map(|it| (&*it.kind, group_of(&it.api_version))));
        for change in &mut changes {
            change.key[2] = kinds.name(&change.kind, group_of(&change.api_version));
        }
        Ok(changes)
    }
}
