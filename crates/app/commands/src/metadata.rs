//! The `label` and `annotate` commands.

use std::io::Write;

use kubeio::Patch;
use machinery::patch::merge_patch;
use serde_json::{Map, Value, json};

use crate::data_loss::DataLoss;
use crate::error::Failures;
use crate::output::ResultPrinter;
use fleet_client::resolve::ObjectRef;
use crate::{Confirm, Error, Format, Hub, Selection, applied};

/// Changes to labels or annotations: `KEY=VALUE` sets a key, and `KEY-` removes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetadataChanges(Vec<(String, Option<String>)>);

/// What happens to a key that already has a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingValues {
    /// It stays, and setting another one is an error.
    Keep,
    /// It is replaced (`--overwrite`).
    Replace,
}

impl MetadataChanges {
    /// Parses command-line arguments.
    ///
    /// # Errors
    /// Returns [`Error::Usage`] for an argument of another form, or a key that is named twice.
    pub fn parse(args: &[String]) -> Result<Self, Error> {
        let mut parsed: Vec<(String, Option<String>)> = Vec::new();
        for arg in args {
            let (key, value) = match (arg.split_once('='), arg.strip_suffix('-')) {
                (Some((key, value)), _) if !key.is_empty() => (key, Some(value.to_owned())),
                (None, Some(key)) if !key.is_empty() => (key, None),
                _ => return Err(Error::Usage(format!("{arg:?} is neither KEY=VALUE nor KEY-"))),
            };
            if parsed.iter().any(|(other, _)| other == key) {
                return Err(Error::Usage(format!(
                    "{key:?} is set or removed twice: name each key once"
                )));
            }
            parsed.push((key.to_owned(), value));
        }
        if parsed.is_empty() {
            return Err(Error::Usage(
                "specify what to set or remove: KEY=VALUE sets, KEY- removes".into(),
            ));
        }
        Ok(Self(parsed))
    }

    /// Returns the patch for an object's metadata `field`; empty if nothing has to change.
    fn change(
        &self,
        live: &Value,
        field: &str,
        existing: ExistingValues,
    ) -> Result<Map<String, Value>, String> {
        let mut change = Map::new();
        for (key, value) in &self.0 {
            let before = live["metadata"][field][key].as_str();
            if before == value.as_deref() {
                continue;
            }
            if let (Some(before), Some(_), ExistingValues::Keep) = (before, value, existing) {
                return Err(format!(
                    "{key:?} already has a value ({before}): --overwrite replaces it"
                ));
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

    /// Prompts if the new labels of the ManagedClusters in `objects` would delete data in those clusters.
    pub(crate) async fn confirm_labels(
        &self,
        hub: &Hub,
        objects: &[&Value],
        existing: ExistingValues,
        confirm: Confirm,
    ) -> Result<(), Error> {
        if confirm == Confirm::Skip {
            return Ok(());
        }
        let subscriptions = applied::subscriptions(hub, None).await?;
        let mut data_loss = DataLoss::new(&subscriptions);
        for live in objects {
            data_loss.write(Some(live), &self.relabeled(live, existing));
        }
        data_loss.confirm(hub, confirm).await
    }
}

/// The map of `metadata` that a command edits.
#[derive(Debug, Clone, Copy)]
pub enum MetadataField {
    Labels,
    Annotations,
}

/// Sets and removes labels or annotations of templates.
///
/// # Errors
/// Returns an [`Error`] for those that are missing or have a value that may not be overwritten; the others are changed.
pub async fn edit_metadata(
    hub: &Hub,
    selection: &Selection,
    changes: &MetadataChanges,
    existing: ExistingValues,
    field: MetadataField,
    output: Option<&Format>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let (field, verb) = match field {
        MetadataField::Labels => ("labels", "labeled"),
        MetadataField::Annotations => ("annotations", "annotated"),
    };
    let discovery = hub.discover().await?;
    let (mut failures, mut results) = (Failures::default(), ResultPrinter::new(output));
    for object in crate::output::find_or_report(hub, &discovery, selection, out).await? {
        let changed = change_one(hub, &object, changes, existing, (field, verb)).await;
        let report = |(action, live)| results.add(out, &format!("{} {action}", object.title()), live);
        failures.record(changed.and_then(report))?;
    }
    results.finish(out)?;
    failures.finish()
}

pub(crate) async fn change_one<'a>(
    hub: &Hub,
    object: &ObjectRef,
    changes: &MetadataChanges,
    existing: ExistingValues,
    (field, verb): (&str, &'a str),
) -> Result<(&'a str, Value), Error> {
    let (resource, namespace, name) = (&object.resource, object.namespace.as_deref(), &object.name);
    let failed = || format!("cannot update the {field} of {}", object.title());
    let live = hub.client.get(resource, namespace, name).await;
    let live = live.map_err(Error::hub(failed()))?;
    let change = changes.change(&live, field, existing);
    let change = change.map_err(|problem| Error::Missing(format!("{}: {problem}", failed())))?;
    if change.is_empty() {
        return Ok(("unchanged", live));
    }
    let patch = json!({"metadata": {field: change}});
    let patched = hub
        .client
        .patch(resource, namespace, name, None, Patch::Merge, &patch)
        .await;
    patched
        .map(|patched| (verb, patched))
        .map_err(Error::hub(failed()))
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
                Err("\"a\" already has a value (1): --overwrite replaces it"),
            ),
        ] {
            let change = parse(line).expect(line).change(&live, "labels", existing);
            assert_eq!(
                change.map(Value::Object),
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
