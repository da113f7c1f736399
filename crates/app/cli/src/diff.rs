//! The `diff` command: shows what `apply` would change, using a dry run on the hub.

use std::io::Write;

use application::DryRunMode;
use application::confinement::Confinement;
use application::three_way::remove_last_applied;
use application::write::{apply_client_side, comparable_content};
use fleet_api::overrides::Override;
use machinery::meta;
use serde_json::{Value, json};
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
    mask(&mut old, &mut new);
    let old = before.map(|_| codec::yaml::to_string(&old)).unwrap_or_default();
    changed_lines(&old, &codec::yaml::to_string(&new))
}

/// Hides a Secret's values as kubectl does, also inside a Manifest or an Override.
/// The last-applied annotation repeats them.
fn mask(old: &mut Value, new: &mut Value) {
    remove_last_applied(old);
    remove_last_applied(new);
    let is = |kind: &str| meta::kind(old) == kind || meta::kind(new) == kind;
    let (is_secret, is_manifest) = (is("Secret"), is("Manifest"));
    let (mut no_old, mut no_new) = (Value::Null, Value::Null);
    if is_manifest {
        mask(
            old.get_mut("template").unwrap_or(&mut no_old),
            new.get_mut("template").unwrap_or(&mut no_new),
        );
    }
    let differs = Override::view(old).spec().patch() != Override::view(new).spec().patch();
    for (object, changed) in [(&mut *old, "*** (before)"), (&mut *new, "*** (after)")] {
        let may_be_secret = fleet_api::overrides::is_override(object)
            && ["", "Secret"].contains(&Override::view(object).spec().target().kind());
        if let Some(patch) = object.pointer_mut("/spec/patch").filter(|_| may_be_secret) {
            *patch = json!(if differs { changed } else { "***" });
        }
    }
    for field in ["data", "stringData"].into_iter().filter(|_| is_secret) {
        let (before, after) = (old[field].clone(), new[field].clone());
        for (object, other, changed) in [
            (&mut *old, after, "*** (before)"),
            (&mut *new, before, "*** (after)"),
        ] {
            match object.get_mut(field) {
                Some(Value::Object(values)) => {
                    for (key, value) in values {
                        let differs = other.get(key).is_some_and(|other| other != value);
                        *value = json!(if differs { changed } else { "***" });
                    }
                }
                Some(malformed) => *malformed = json!("***"),
                None => {}
            }
        }
    }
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
