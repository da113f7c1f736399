//! `diff`: what `apply` would change, by way of a dry run on the hub.

use std::io::Write;

use machinery::meta;
use serde_json::{Value, json};
use similar::{Algorithm, ChangeTag, capture_diff_slices};

use crate::apply::{apply_client_side, content};
use crate::three_way::remove_last_applied;
use crate::wanted::wanted;
use crate::{Error, Hub, Source, Trial};

/// Shows what [`apply`](crate::apply()) would change, as YAML before and after, line by line. Secrets are masked.
///
/// # Errors
/// [`Error::Differs`] if there is anything; [`Error`] if it cannot be told, or the hub would refuse an object.
pub async fn diff(hub: &Hub, sources: &[Source], out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let mut differs = false;
    for wanted in wanted(hub, sources).await? {
        let wanted = wanted?;
        let live = wanted.live(hub).await?;
        let written = apply_client_side(hub, &wanted, live.as_ref(), Trial::Server).await?;
        // The dry run of a new object adds an identity that it will not have.
        let after = if live.is_some() {
            &written.object
        } else {
            &wanted.object
        };
        let lines = changes(live.as_ref(), after);
        if !lines.is_empty() {
            differs = true;
            writeln!(out, "{}\n{}", wanted.title(), lines.join("\n"))?;
        }
    }
    if differs { Err(Error::Differs) } else { Ok(()) }
}

fn changes(before: Option<&Value>, after: &Value) -> Vec<String> {
    let (mut old, mut new) = (before.map(content).unwrap_or_default(), content(after));
    mask(&mut old, &mut new);
    let old = before.map(|_| codec::yaml::to_string(&old)).unwrap_or_default();
    changed_lines(&old, &codec::yaml::to_string(&new))
}

/// Hides a Secret's values as kubectl does, also inside a Manifest. The last-applied annotation repeats them.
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

/// Lines that only one of two texts has, in order, marked `-` and `+`. Myers' algorithm takes linear memory.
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
    use crate::three_way::annotated;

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
    fn says_which_keys_of_a_secret_change_and_never_their_values() {
        let secret = |field: &str, values: Value| {
            annotated(
                &json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, field: values}),
            )
        };
        let manifest = |template: &Value| annotated(&json!({"kind": "Manifest", "template": template}));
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
