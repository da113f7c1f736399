//! The demo's Source, and the Git repository in the data directory that it reads.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use fleet_api::sources::{SOURCES, Source};
use k8s_client::{Client, Patch};
use serde_json::json;

use crate::Error;
use crate::demo::LABEL;

const NAME: &str = "baseline";
const DIRECTORY: &str = "demo-repository";
const CONTENT: &str = include_str!("../../../../examples/demo/source/baseline.yaml");

/// Returns the only local repository that the demo's hub reads without `--allow-local-sources`.
pub fn demo_repository(data_dir: &Path) -> PathBuf {
    std::path::absolute(data_dir).unwrap_or_default().join(DIRECTORY)
}

/// Works without the user's Git configuration, which may ask for a signature or run hooks.
fn create_repository(path: &Path) -> io::Result<()> {
    let draft = tempfile::tempdir_in(path.parent().unwrap_or(path))?;
    std::fs::write(draft.path().join("baseline.yaml"), CONTENT)?;
    let steps: [&[&str]; 3] = [
        &["init", "--initial-branch=main"],
        &["add", "."],
        &["commit", "-m", "Add the baseline"],
    ];
    for arguments in steps {
        let mut git = Command::new("git");
        git.env_clear()
            .envs(std::env::var_os("PATH").map(|it| ("PATH", it)));
        git.env("GIT_CONFIG_NOSYSTEM", "1").current_dir(draft.path());
        git.args([
            "-c",
            "user.name=Tombolo demo",
            "-c",
            "user.email=demo@example.com",
        ]);
        let output = git.args(arguments).output()?;
        if !output.status.success() {
            return Err(io::Error::other(
                String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            ));
        }
    }
    std::fs::rename(draft.path(), path)
}

/// Creates the Source at the first start. Later it follows a data directory that was moved or restored. Returns a line
/// to print, unless the user has deleted or changed the Source.
pub(crate) async fn ensure(
    admin: &Client,
    data_dir: &Path,
    is_first_start: bool,
) -> Result<Option<String>, Error> {
    let (path, namespace) = (demo_repository(data_dir), Some("default"));
    let live = admin.get_opt(&SOURCES, namespace, NAME).await?;
    let url = live.as_ref().map(|it| Source::view(it).spec().url());
    if !url.map_or(is_first_start, |it| it.ends_with(DIRECTORY)) {
        return Ok(None);
    }
    if !path.exists()
        && let Err(error) = create_repository(&path)
    {
        return Ok(Some(format!(
            "the sample Source is left out, because git failed: {error}"
        )));
    }
    let spec = json!({"url": path.to_string_lossy(), "allowForcePush": true});
    let mut source = json!({"apiVersion": SOURCES.api_version(), "kind": SOURCES.kind, "metadata": {"name": NAME}, "spec": spec});
    if live.is_some() {
        admin
            .patch(&SOURCES, namespace, NAME, None, Patch::Merge, &source)
            .await?;
    } else {
        source["spec"]["clusterSelector"] = json!({"matchLabels": {LABEL.0: LABEL.1}});
        admin.create(&SOURCES, namespace, &source).await?;
    }
    Ok(Some(format!(
        "the Source {NAME} follows {}",
        data_dir.join(DIRECTORY).display()
    )))
}
