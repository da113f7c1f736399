//! The `diff` command: shows what `apply` would change, using a dry run on the hub.

use std::io::Write;

use application::DryRunMode;
use application::confinement::Confinement;
use application::three_way::remove_last_applied;
use application::write::{apply_client_side, comparable_content};
use serde_json::Value;
use similar::{Algorithm, ChangeTag, capture_diff_slices};

use crate::objects::read_desired;
use crate::{Error, Source};
use fleet_client::Hub;

/// Shows what [`apply`](crate::apply()) would change, as a line diff of the YAML. Secrets are masked.
///
/// # Errors
/// Returns [`Error::Differs`] if there are differences, and another [`Error`] if the diff fails or the hub would reject
/// an object.
pub async fn diff(hub: &Hub, sources: &[Source], out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let mut differs = false;
    let all = read_desired(hub, sources).await?;
    for desired in Confinement::read(hub, None).await?.skip_namespaces(all) {
        let desired = desired?;
        let live = desired.live(hub).await?;
        let written = apply_client_side(hub, &desired, live.as_ref(), DryRunMode::Server).await?;
        // The dry run of a new object generates an identity that the real object will not have.
        let after = if live.is_some() {
            &written.object
        } else {
            &desired.object
        };
        let lines = changes(live.as_ref(), after);
        if !lines.is_empty() {
            differs = true;
            writeln!(out, "{}\n{}", desired.title(), lines.join("\n"))?;
        }
    }
    if differs { Err(Error::Differs) } else { Ok(()) }
}

pub(crate) fn changes(before: Option<&Value>, after: &Value) -> Vec<String> {
    let (mut old, mut new) = (
        before.map(comparable_content).unwrap_or_default(),
        comparable_content(after),
    );
    for object in [&mut old, &mut new] {
        remove_last_applied(object);
        object.get_mut("template").into_iter().for_each(|it| {
            remove_last_applied(it);
        });
    }
    let [old, new] = application::mask::pair(&old, &new);
    let old = before.map(|_| codec::yaml::to_string(&old)).unwrap_or_default();
    changed_lines(&old, &codec::yaml::to_string(&new))
}

/// Returns the lines that only one of two texts has, in order, marked `-` and `+`. Myers' algorithm takes linear
/// memory.
fn changed_lines(before: &str, after: &str) -> Vec<String> {
    let (old, new): (Vec<&str>, Vec<&str>) = (before.lines().collect(), after.lines().collect());
    let operations = capture_diff_slices(Algorithm::Myers, &old, &new);
    let changes = operations
        .iter()
        .flat_map(|operation| operation.iter_changes(&old, &new));
    changes
        .filter_map(|change| match change.tag() {
            ChangeTag::Equal => None,
            ChangeTag::Delete => Some(format!("- {}", change.value())),
            ChangeTag::Insert => Some(format!("+ {}", change.value())),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use application::three_way::with_last_applied;
    use serde_json::json;

    #[test]
    fn shows_changed_lines_only() {
        assert_eq!(changed_lines("a\nb\nc\n", "a\nx\nc\nd\n"), ["- b", "+ x", "+ d"]);
        assert!(changed_lines("a\n", "a\n").is_empty());
    }

    /// A table of all pairs of lines would take 80 GB.
    #[test]
    fn compares_a_hundred_thousand_lines() {
        let lines: String = (0..100_000).map(|number| format!("{number}\n")).collect();
        let changed = changed_lines(&format!("a\n{lines}"), &format!("{lines}z\n"));
        assert_eq!(changed, ["- a", "+ z"]);
    }

    #[test]
    fn shows_changed_secret_keys_but_no_values() {
        let secret = |field: &str, values: Value| {
            with_last_applied(
                &json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, field: values}),
            )
        };
        let manifest =
            |template: &Value| with_last_applied(&json!({"kind": "Manifest", "template": template}));
        for field in ["data", "stringData"] {
            let old = secret(
                field,
                json!({"changed": "private1", "gone": "private2", "same": "private3"}),
            );
            let new = secret(
                field,
                json!({"changed": "private4", "new": "private5", "same": "private3"}),
            );
            assert_eq!(
                changes(Some(&old), &new),
                [
                    "-   changed: '*** (before)'",
                    "-   gone: '***'",
                    "+   changed: '*** (after)'",
                    "+   new: '***'"
                ]
            );
            for lines in [
                changes(None, &new),
                changes(None, &secret(field, json!("private"))),
                changes(None, &manifest(&new)),
                changes(Some(&manifest(&old)), &manifest(&new)),
            ] {
                let text = lines.join("\n");
                assert!(text.contains("***") && !text.contains("private"), "{text}");
            }
        }
    }
}
