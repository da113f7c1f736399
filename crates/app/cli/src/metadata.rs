//! The `label` and `annotate` commands.

use std::io::Write;

use application::metadata::{Edited, ExistingValues, MetadataChanges, MetadataError, MetadataField};

use crate::error::Failures;
use crate::output::ResultPrinter;
use crate::{Error, Format};
use fleet_client::Hub;
use fleet_client::resolve::Selection;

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
    let discovery = hub.discover().await?;
    let (mut failures, mut results) = (Failures::default(), ResultPrinter::new(output));
    for (object, hub) in crate::output::find_or_report(hub, &discovery, selection, out).await? {
        let edited = async { Ok::<_, Error>(changes.write(&hub?, &object, field, existing).await?) }.await;
        let report = |it: Edited| results.add(out, &result_line(&it, field), it.object);
        failures.record(edited.and_then(report))?;
    }
    results.finish(out)?;
    failures.finish()
}

/// Returns the line that reports an edit.
pub(crate) fn result_line(edited: &Edited, field: MetadataField) -> String {
    let action = match (edited.is_changed, field) {
        (false, _) => "unchanged",
        (true, MetadataField::Labels) => "labeled",
        (true, MetadataField::Annotations) => "annotated",
    };
    format!("{} {action}", edited.title)
}

/// Words an error for the command line.
pub(crate) fn message(error: &MetadataError) -> String {
    if matches!(error, MetadataError::AlreadySet { .. }) {
        return format!("{error}: --overwrite replaces it");
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use application::metadata::ExistingValue;

    use super::*;

    #[test]
    fn suggests_the_flag_that_replaces_a_value() {
        let error = MetadataError::AlreadySet {
            field: "labels",
            title: "service/web".into(),
            existing: ExistingValue {
                key: "a".into(),
                value: "1".into(),
            },
        };
        assert_eq!(
            message(&error),
            "cannot update the labels of service/web: \"a\" already has a value (1): --overwrite replaces it"
        );
    }
}
