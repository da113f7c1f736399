//! Sets and removes the labels and annotations of an object on the hub.

use fleet_client::Hub;
use fleet_client::resolve::ObjectRef;
use k8s_client::Patch;
use machinery::patch::merge_patch;
use serde_json::{Map, Value, json};

use crate::{Error, ErrorKind};

/// Changes to labels or annotations: `KEY=VALUE` sets a key, and `KEY-` removes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetadataChanges(Vec<(String, Option<String>)>);

/// What happens to a key that already has a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingValues {
    /// It stays, and setting another one is an error.
    Keep,
    /// It is replaced .
    Replace,
}

/// The map of `metadata` that is edited.
#[derive(Debug, Clone, Copy)]
pub enum MetadataField {
    Labels,
    Annotations,
}

/// An object after [`MetadataChanges::write`].
#[derive(Debug, Clone, PartialEq)]
pub struct Edited {
    /// `KIND.GROUP/NAME`.
    pub title: String,
    pub object: Value,
    /// Whether it had to be patched.
    pub is_changed: bool,
}

/// A key whose value may not be replaced.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key:?} already has a value ({value})")]
pub struct ExistingValue {
    pub key: String,
    pub value: String,
}

/// Why changes to labels or annotations are rejected.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    #[error("{word:?} is neither KEY=VALUE nor KEY-")]
    Malformed { word: String },
    #[error("{key:?} is set or removed twice: name each key once")]
    Repeated { key: String },
    #[error("specify what to set or remove: KEY=VALUE sets, KEY- removes")]
    Empty,
    #[error("cannot update the {field} of {title}: {existing}")]
    AlreadySet {
        field: &'static str,
        title: String,
        existing: ExistingValue,
    },
}

impl MetadataError {
    pub(crate) fn kind(&self) -> ErrorKind {
        match self {
            Self::Malformed { .. } | Self::Repeated { .. } | Self::Empty => ErrorKind::Usage,
            Self::AlreadySet { .. } => ErrorKind::Missing,
        }
    }
}

impl MetadataChanges {
    /// Parses one change from each argument.
    ///
    /// # Errors
    /// Returns an [`Error`] for an argument of another form, or a key that is named twice.
    pub fn parse(args: &[String]) -> Result<Self, Error> {
        let mut parsed: Vec<(String, Option<String>)> = Vec::new();
        for arg in args {
            let (key, value) = match (arg.split_once('='), arg.strip_suffix('-')) {
                (Some((key, value)), _) if !key.is_empty() => (key, Some(value.to_owned())),
                (None, Some(key)) if !key.is_empty() => (key, None),
                _ => return Err(MetadataError::Malformed { word: arg.clone() }.into()),
            };
            if parsed.iter().any(|(other, _)| other == key) {
                return Err(MetadataError::Repeated { key: key.to_owned() }.into());
            }
            parsed.push((key.to_owned(), value));
        }
        if parsed.is_empty() {
            return Err(MetadataError::Empty.into());
        }
        Ok(Self(parsed))
    }

    /// Returns the patch for an object's metadata `field`; empty if nothing has to change.
    fn change(
        &self,
        live: &Value,
        field: &str,
        existing: ExistingValues,
    ) -> Result<Map<String, Value>, ExistingValue> {
        let mut change = Map::new();
        for (key, value) in &self.0 {
            let before = live["metadata"][field][key].as_str();
            if before == value.as_deref() {
                continue;
            }
            if let (Some(before), Some(_), ExistingValues::Keep) = (before, value, existing) {
                return Err(ExistingValue {
                    key: key.clone(),
                    value: before.to_owned(),
                });
            }
            change.insert(key.clone(), json!(value));
        }
        Ok(change)
    }

    /// Returns an object with these changes to its labels.
    pub fn relabeled(&self, live: &Value, existing: ExistingValues) -> Value {
        let (mut after, change) = (live.clone(), self.change(live, "labels", existing));
        merge_patch(
            &mut after,
            &json!({"metadata": {"labels": change.unwrap_or_default()}}),
        );
        after
    }

    /// Applies these changes to an object on the hub.
    ///
    /// # Errors
    /// Returns an [`Error`] if it is missing, has a value that may not be replaced, or the hub rejects the patch.
    pub async fn write(
        &self,
        hub: &Hub,
        object: &ObjectRef,
        field: MetadataField,
        existing: ExistingValues,
    ) -> Result<Edited, Error> {
        let field = match field {
            MetadataField::Labels => "labels",
            MetadataField::Annotations => "annotations",
        };
        let (target, title) = (object, object.title());
        let failed = || Error::hub(format!("cannot update the {field} of {title}"));
        let mut object = crate::applied::read_existing(hub, target)
            .await
            .map_err(failed())?;
        let change = self.change(&object, field, existing);
        let change = change.map_err(|existing| MetadataError::AlreadySet {
            field,
            title: title.clone(),
            existing,
        })?;
        let is_changed = !change.is_empty();
        if is_changed {
            let patch = json!({"metadata": {field: change}});
            let patched =
                crate::write::patch_object(hub, target, Patch::Merge, &patch, crate::DryRunMode::No).await;
            object = patched.map_err(failed())?;
        }
        Ok(Edited {
            title,
            object,
            is_changed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<MetadataChanges, Error> {
        let args: Vec<String> = line.split_whitespace().map(ToOwned::to_owned).collect();
        MetadataChanges::parse(&args)
    }

    #[test]
    fn rejects_invalid_arguments() {
        for bad in ["", "a", "=x", "-", "a=1 a=2", "a=1 a-"] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn sets_and_removes_keys_and_overwrites_only_on_request() {
        let live = json!({"metadata": {"labels": {"a": "1", "b": "2"}}});
        for (line, existing, expected) in [
            (
                "c=x=y b- d-",
                ExistingValues::Keep,
                Ok(json!({"c": "x=y", "b": null})),
            ),
            ("a=1 b=2", ExistingValues::Keep, Ok(json!({}))),
            ("a=", ExistingValues::Replace, Ok(json!({"a": ""}))),
            (
                "a=2 c=3",
                ExistingValues::Replace,
                Ok(json!({"a": "2", "c": "3"})),
            ),
            (
                "c=3 a=2",
                ExistingValues::Keep,
                Err("\"a\" already has a value (1)"),
            ),
        ] {
            let change = parse(line).expect(line).change(&live, "labels", existing);
            assert_eq!(
                change.map(Value::Object).map_err(|it| it.to_string()),
                expected.map_err(ToOwned::to_owned),
                "{line:?} {existing:?}"
            );
        }
        let bare = parse("a=1 b-")
            .unwrap()
            .change(&json!({}), "labels", ExistingValues::Keep);
        assert_eq!(bare.map(Value::Object), Ok(json!({"a": "1"})));
    }
}
