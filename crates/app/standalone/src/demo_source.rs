//! The demo's Source, and the Git repository in the data directory that it reads.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use fleet_api::annotations::APPROVE;
use fleet_api::rollouts::{ROLLOUTS, Rollout};
use fleet_api::sources::{SOURCES, Source};
use k8s_client::{Client, Patch};
use serde_json::json;

use crate::demo::LABEL;
use crate::{Error, UpConfig};

const NAME: &str = "baseline";
const DIRECTORY: &str = "demo-repository";
/// The label that chooses a member's directory.
const STAGE: &str = "stage";
const ROLLOUT: &str = include_str!("../../../../examples/demo/source/base/rollout.yaml");
/// Starts the last part of [`ROLLOUT`], which needs search.
const CHECKS: &str = "      # A check";
const PRODUCTION: &str = include_str!("../../../../examples/demo/source/overlays/production/baseline.yaml");
const STAGING: &str = include_str!("../../../../examples/demo/source/overlays/staging/baseline.yaml");
/// How long the demo waits for its Rollout.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the label of a simulated member. The first is for staging.
pub(crate) fn stage(member: &str) -> (String, String) {
    let stage = if member == "member-1" {
        "staging"
    } else {
        "production"
    };
    (STAGE.to_owned(), stage.to_owned())
}

fn write_overlays(root: &Path, rollout: &str) -> io::Result<()> {
    fs::create_dir(root.join("base"))?;
    fs::write(root.join("base/rollout.yaml"), rollout)?;
    for (stage, content) in [("staging", STAGING), ("production", PRODUCTION)] {
        let overlay = root.join("overlays").join(stage);
        fs::create_dir_all(&overlay)?;
        fs::write(overlay.join("baseline.yaml"), content)?;
        std::os::unix::fs::symlink("../../base/rollout.yaml", overlay.join("rollout.yaml"))?;
    }
    Ok(())
}

/// Returns the only local repository that the demo's hub reads without `--allow-local-sources`.
pub fn demo_repository(data_dir: &Path) -> PathBuf {
    std::path::absolute(data_dir).unwrap_or_default().join(DIRECTORY)
}

/// Works without the user's Git configuration, which may ask for a signature or run hooks. The repository has
/// its own identity, so that a user who has none can commit to it.
fn create_repository(path: &Path, rollout: &str) -> io::Result<()> {
    let draft = tempfile::tempdir_in(path.parent().unwrap_or(path))?;
    write_overlays(draft.path(), rollout)?;
    let steps: [&[&str]; 5] = [
        &["init", "--initial-branch=main"],
        &["config", "user.name", "Tombolo demo"],
        &["config", "user.email", "demo@example.com"],
        &["add", "."],
        &["commit", "-m", "Add the baseline"],
    ];
    for arguments in steps {
        let mut git = Command::new("git");
        git.env_clear()
            .envs(std::env::var_os("PATH").map(|it| ("PATH", it)));
        git.env("GIT_CONFIG_NOSYSTEM", "1").current_dir(draft.path());
        let output = git.args(arguments).output()?;
        if !output.status.success() {
            return Err(io::Error::other(
                String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            ));
        }
    }
    fs::rename(draft.path(), path)
}

/// Creates the Source at the first start. Later it follows a data directory that was moved or restored. Returns a line
/// to print, unless the user has deleted or changed the Source.
pub(crate) async fn ensure(
    admin: &Client,
    config: &UpConfig,
    is_first_start: bool,
) -> Result<Option<String>, Error> {
    let data_dir = &config.data_dir;
    let without_checks = ROLLOUT
        .split(CHECKS)
        .next()
        .filter(|_| !config.searches_members());
    let rollout = without_checks.unwrap_or(ROLLOUT);
    let (path, namespace) = (demo_repository(data_dir), Some("default"));
    let live = admin.get_opt(&SOURCES, namespace, NAME).await?;
    let url = live.as_ref().map(|it| Source::view(it).spec().url());
    if !url.map_or(is_first_start, |it| it.ends_with(DIRECTORY)) {
        return Ok(None);
    }
    if !path.exists()
        && let Err(error) = create_repository(&path, rollout)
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
        source["spec"]["path"] = json!(format!("overlays/{{{{ .cluster.labels.{STAGE} }}}}"));
        admin.create(&SOURCES, namespace, &source).await?;
    }
    Ok(Some(format!(
        "the Source {NAME} follows {}",
        data_dir.join(DIRECTORY).display()
    )))
}

/// Approves the first commit for production, so that the demo starts with everything delivered. With `wait`, the Rollout
/// may not exist yet.
pub(crate) async fn approve_first_commit(admin: &Client, wait: bool) -> Result<(), Error> {
    let (deadline, namespace) = (tokio::time::Instant::now() + TIMEOUT, Some("default"));
    loop {
        let rollout = admin
            .get_opt(&ROLLOUTS, namespace, NAME)
            .await?
            .unwrap_or_default();
        let status = Rollout::view(&rollout).status();
        if let Some(version) = status
            .target_version()
            .filter(|_| status.stable_version().is_none())
        {
            let patch = json!({"metadata": {"annotations": {APPROVE: format!("{version}/production")}}});
            admin
                .patch(&ROLLOUTS, namespace, NAME, None, Patch::Merge, &patch)
                .await?;
        }
        if !wait || status.target_version().is_some() || tokio::time::Instant::now() > deadline {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
