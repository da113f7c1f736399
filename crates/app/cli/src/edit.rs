//! The `edit` command: opens templates in the user's editor.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use application::manifest::parse;
use machinery::meta;
use serde_json::Value;

use crate::Error;
use crate::objects::read_error;
use fleet_client::Hub;
use fleet_client::resolve::Selection;

/// Opens each template in an editor in turn, and stores the result. `editor` is a shell command that takes a file name
/// as its last argument.
///
/// # Errors
/// Returns an [`Error`] if a template is missing or the update is rejected. The edits are saved, and the error names
/// the file.
pub async fn edit(
    hub: &Hub,
    selection: &Selection,
    editor: &str,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let discovery = hub.discover().await?;
    for (object, hub) in crate::output::find_or_report(hub, &discovery, selection, out).await? {
        let (hub, title) = (&hub?, object.title());
        let live = application::applied::read_existing(hub, &object)
            .await
            .map_err(Error::hub(format!("cannot get {title}")))?;
        let Some(edited) = run_editor(editor, &live, &|warning| hub.warn(warning))? else {
            writeln!(out, "{title} unchanged")?;
            continue;
        };
        // The object has the resource version that was read, so concurrent changes are not overwritten.
        let stored = application::write::replace(hub, &object, &live, &edited.object).await;
        if let Err(source) = stored {
            let context = format!(
                "cannot update {title}; your changes are saved in {}",
                edited.keep()?
            );
            return Err(Error::Client(fleet_client::Error::Hub { context, source }));
        }
        writeln!(out, "{title} edited")?;
    }
    Ok(())
}

/// An edited object and its temporary file.
struct Edited {
    object: Value,
    file: tempfile::NamedTempFile,
}

impl Edited {
    fn keep(self) -> Result<String, Error> {
        let (_, path) = self.file.keep().map_err(|error| Error::Output(error.error))?;
        Ok(path.display().to_string())
    }
}

/// Lets the user edit an object. Returns `None` if nothing was changed.
fn run_editor(editor: &str, live: &Value, warn: &dyn Fn(&str)) -> Result<Option<Edited>, Error> {
    let mut shown = live.clone();
    meta::ensure_metadata(&mut shown).remove("managedFields");
    let before = codec::yaml::to_string(&shown);
    let mut file = tempfile::Builder::new()
        .prefix("tombolo-edit-")
        .suffix(".yaml")
        .tempfile()?;
    file.write_all(before.as_bytes())?;
    file.flush()?;
    let mut command = Command::new("sh");
    command
        .args(["-c", &format!("{editor} \"$1\""), "sh"])
        .arg(file.path());
    let status = command.stdin(Stdio::inherit()).status()?;
    match read_edited(editor, status, file.path(), &before, warn) {
        Ok(None) => Ok(None),
        Ok(Some(object)) => Ok(Some(Edited { object, file })),
        Err(error) => {
            let contents = std::fs::read_to_string(file.path());
            if contents.is_ok_and(|text| text == before) {
                return Err(error);
            }
            let (_, path) = file.keep().map_err(|error| Error::Output(error.error))?;
            let message = format!("{error}; your changes are saved in {}", path.display());
            Err(Error::Missing(message))
        }
    }
}

/// Parses the file after the editor has exited.
fn read_edited(
    editor: &str,
    status: std::process::ExitStatus,
    file: &Path,
    before: &str,
    warn: &dyn Fn(&str),
) -> Result<Option<Value>, Error> {
    if !status.success() {
        return Err(Error::Missing(format!(
            "the editor {editor:?} failed ({status}); nothing was changed"
        )));
    }
    let after = std::fs::read(file).map_err(read_error(file))?;
    if after == before.as_bytes() || after.trim_ascii().is_empty() {
        return Ok(None);
    }
    let mut objects = parse(&file.display().to_string(), &after, warn)?;
    match objects.len() {
        1 => {
            application::desired::reject_null_selectors(&objects[0])?;
            Ok(objects.pop())
        }
        count => Err(Error::Missing(format!(
            "expected one object in the edited file, found {count}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn returns_the_edited_object() {
        let live = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "managedFields": []},
            "data": {"colour": "red"}});
        let blue = run_editor("sed -i s/red/blue/", &live, &|_| {})
            .unwrap()
            .expect("a change");
        assert_eq!(
            blue.object,
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"colour": "blue"}})
        );
        assert!(run_editor("true", &live, &|_| {}).unwrap().is_none());
        assert!(run_editor("truncate -s 0", &live, &|_| {}).unwrap().is_none());
        let message = run_editor("false", &live, &|_| {})
            .err()
            .expect("the editor failed")
            .to_string();
        assert!(!message.contains("your changes"), "{message}");
    }

    #[test]
    fn saves_the_edits_on_failure() {
        let live = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
        for editor in [
            "f() { echo '# mine' >> \"$1\"; false; }; f",
            "f() { echo '--- # mine\n{kind: Other}' >> \"$1\"; }; f",
            "f() { echo '{ # mine' >> \"$1\"; }; f",
        ] {
            let message = run_editor(editor, &live, &|_| {})
                .err()
                .expect("the edit fails")
                .to_string();
            let (_, path) = message.rsplit_once("your changes are saved in ").expect(&message);
            let saved = std::fs::read_to_string(path).expect("the file is saved");
            assert!(saved.contains("# mine"), "{saved}");
            std::fs::remove_file(path).expect("the saved file can be removed");
        }
    }
}
