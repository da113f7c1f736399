//! Builds a working copy as the controller would build its commit, for `tombolo plan`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use application::Error;
use application::plan::Sibling;
use application::source::{Directory, selected_clusters};
use clock::Env;
use distribution::cluster_path::ClusterPath;
use fleet_api::sources::{SOURCES, Source, Spec};
use fleet_client::Hub;
use helm::Helm;
use machinery::meta;
use serde_json::Value;

use super::files::Files;
use super::{Context, Findings, Settings, TIMEOUT, build_from, with_downloads};
use crate::dry_run::{Expansions, read_live};
use crate::fetch::credentials::Credentials;
use crate::fetch::github::Tokens;
use crate::fetch::refs::is_commit_id;
use crate::plan::siblings::SourceInfo;
use crate::remotes::{Attempt, Remotes};
use crate::roots::{Applications, Copies, untouched};
use crate::{Keys, secrets, tool};

/// Reads a working copy as a Source reads a revision. `directory` is the repository's root, or the Source's path in it.
///
/// # Errors
/// Names the file that cannot be read.
pub async fn render_checkout(
    source: &Value,
    directory: &Path,
    context: &Context,
) -> Result<Directory, Findings> {
    let (repo, settings) = (files(source, directory, context).await?, Settings::of(source));
    let built = with_downloads(context, || build_from(repo.clone(), &settings, context)).await;
    Ok(built?.directory)
}

/// Like [`render_checkout`], for a root. It [skips](Applications::is_skipped) the applications that cannot differ from the hub's.
///
/// # Errors
/// If its path names no directory, or the hub cannot be read.
pub async fn expand_checkout(
    hub: &Hub,
    root: &Value,
    directory: &Path,
    context: &Context,
) -> Result<Applications, Findings> {
    let (revision, repo) = (
        Source::view(root).status().revision(),
        files(root, directory, context).await?,
    );
    let (live, copies) = (
        read_live(hub, root).await?,
        Copies::read(&hub.client, root).await?,
    );
    let edited = edited_since(&repo.root, revision.id()).await;
    let mut skipped = edited.map(|it| untouched(root, &live, &it)).unwrap_or_default();
    let (mut expansions, target) = (
        Expansions::new(root, &live, context, &copies, crate::ManualParents::AsRecorded),
        crate::Target::new(revision.resolved_ref(), ""),
    );
    loop {
        let count = skipped.len();
        let all = expansions.next(&target, repo.clone(), skipped).await?;
        skipped = all.still_skipped(&live);
        if skipped.len() == count {
            return Ok(all);
        }
    }
}

async fn git(checkout: &Path, arguments: &[&str]) -> Result<String, String> {
    let options = [
        "-c",
        "safe.directory=*",
        "-c",
        "core.fsmonitor=",
        "--no-optional-locks",
        "-C",
        &checkout.to_string_lossy(),
    ];
    tool::run(
        &tool::workspace()?,
        "git",
        &[&options[..], arguments].concat(),
        TIMEOUT,
    )
    .await
}

/// Returns the files in which a checkout differs from a commit, if it has that commit.
async fn edited_since(checkout: &Path, commit: &str) -> Option<Vec<PathBuf>> {
    if !checkout.join(".git").exists() || !is_commit_id(commit) {
        return None;
    }
    let compare = [
        "diff",
        "--name-only",
        "-z",
        "--no-renames",
        "--no-ext-diff",
        "--ignore-submodules=none",
        commit,
        "--",
    ];
    let (changed, added) = (
        git(checkout, &compare).await.ok()?,
        git(checkout, &["ls-files", "-oz", "--exclude-standard"])
            .await
            .ok()?,
    );
    Some(
        (changed + &added)
            .split_terminator('\0')
            .map(PathBuf::from)
            .collect(),
    )
}

async fn files(source: &Value, directory: &Path, context: &Context) -> Result<Files, String> {
    let root = &checkout_root(source, directory)?;
    let mut ignored = String::new();
    if root.join(".git").exists() {
        ignored = git(root, &["ls-files", "-oiz", "--directory", "--exclude-standard"]).await?;
    }
    let ignored = ignored.split_terminator('\0').map(|it| root.join(it)).collect();
    let mut repo = Files::on_disk(root, ignored);
    repo.remotes = context.remotes.clone();
    Ok(repo)
}

/// Returns what the build of a Source's working copy may use. Its Secrets are read as the user.
///
/// # Errors
/// If the Source decrypts, and neither its keys nor `age_file` can be read.
pub async fn checkout_context(
    hub: &Hub,
    source: &Value,
    helm: &Helm,
    clusters: Vec<Arc<Value>>,
    age_file: Option<PathBuf>,
) -> Result<Context, String> {
    let mut credentials = Credentials::default();
    if !Source::view(source).spec().remotes().is_empty() {
        match secrets::credentials(&hub.client, source, &Tokens::default(), None, Env::system().now()).await {
            Ok(read) => credentials = read,
            Err(problem) => hub.warn(&format!("{problem}; fetching remotes without credentials")),
        }
    }
    Ok(Context {
        helm: helm.clone(),
        clusters,
        keys: checkout_keys(hub, source, age_file).await?,
        remotes: Remotes::new(source, credentials, false, Attempt::default()),
        ..Context::default()
    })
}

/// Returns the keys of a Source that decrypts, or else the user's own age keys.
async fn checkout_keys(hub: &Hub, source: &Value, age_file: Option<PathBuf>) -> Result<Option<Keys>, String> {
    secrets::keys(&hub.client, source, None).await.or_else(|problem| {
        let problem = if Source::view(source).spec().decryption().secret_ref().is_present() {
            &problem
        } else {
            "only the controllers have this Source's keys"
        };
        let file = age_file.ok_or_else(|| {
            format!("{problem}; to decrypt with an age key of your own, set SOPS_AGE_KEY_FILE")
        })?;
        hub.warn(&format!("{problem}; decrypting with SOPS_AGE_KEY_FILE instead"));
        let mut keys = Keys::default();
        let read = std::fs::read(&file).map_err(|error| error.to_string());
        read.and_then(|it| keys.add(".agekey", &machinery::encoding::decode_lossy(&it)))
            .map_err(|problem| format!("{}: {problem}", file.display()))?;
        Ok(Some(keys))
    })
}

/// Returns the root of a checkout.
fn checkout_root(source: &Value, directory: &Path) -> Result<PathBuf, String> {
    let written = Spec::parse(source)?.path;
    let path = PathBuf::from_iter(Path::new(written).iter().filter(|it| *it != "."));
    let directory = directory
        .canonicalize()
        .map_err(|error| format!("{}: {error}", directory.display()))?;
    let root = if ClusterPath::parse(written)?.is_template() {
        let has_start = |it: &&Path| path.iter().next().is_some_and(|start| it.join(start).is_dir());
        directory
            .ancestors()
            .find(|it| it.join(".git").exists() || has_start(it))
    } else if directory.join(".git").exists() || !directory.ends_with(&path) {
        None
    } else {
        directory.ancestors().nth(path.iter().count())
    };
    Ok(root.unwrap_or(&directory).to_owned())
}

/// Returns the Sources that can take over objects from `source`, with what a checkout gives them. That includes
/// those that the checkout creates. A Source that cannot be rendered from it is left out.
///
/// # Errors
/// If the hub cannot be read.
pub async fn siblings(
    hub: &Hub,
    source: &Value,
    directory: &Path,
    helm: &Helm,
) -> Result<Vec<Sibling>, Error> {
    let Ok(root) = checkout_root(source, directory) else {
        return Ok(Vec::new());
    };
    let render = async |it: &Value, clusters| {
        render_checkout(it, &root, &checkout_context(hub, it, helm, clusters, None).await?).await
    };
    let own = SourceInfo::new(source);
    let is_sibling = |it: &Value| SourceInfo::new(it).is_sibling_of(&own, &own.applied.reference);
    let (mut all, mut found) = (application::source::of_same_team(hub, source).await?, Vec::new());
    for parent in all
        .clone()
        .iter()
        .filter(|it| is_sibling(it) && Source::view(it).targets_hub())
    {
        if let Ok(read) = render(parent, Vec::new()).await {
            let exists = |child: &Value| {
                all.iter()
                    .any(|it| meta::namespaced_name(it) == meta::namespaced_name(child))
            };
            all.extend(new_children(parent, read.objects, exists));
        }
    }
    let tenancy = fleet_client::teams::tenancy(&hub.client).await?;
    let team = |it: &Value| {
        tenancy
            .owner(meta::namespace(it))
            .team()
            .map(|it| it.team.clone())
    };
    let owner = tenancy.owner(meta::namespace(source));
    let clusters = Vec::from_iter(
        fleet_client::clusters::list(hub, "")
            .await?
            .into_iter()
            .map(Arc::new),
    );
    for other in all {
        if is_sibling(&other)
            && !Source::view(&other).is_parent()
            && Source::view(&other).root().is_none()
            && team(&other) == team(source)
            && let Ok(read) = render(&other, selected_clusters(&other, &owner, clusters.clone())).await
            && let Ok(sibling) = Sibling::new(hub, &other, read).await
        {
            found.push(sibling);
        }
    }
    Ok(found)
}

/// Returns the Sources that a Source with `target: hub` creates when it applies these objects.
fn new_children(parent: &Value, mut objects: Vec<Value>, exists: impl Fn(&Value) -> bool) -> Vec<Arc<Value>> {
    let namespace = Source::view(parent)
        .spec()
        .default_namespace()
        .unwrap_or(meta::namespace(parent));
    objects.retain(|it| meta::kind(it) == SOURCES.kind);
    for child in objects.iter_mut().filter(|it| meta::namespace(it).is_empty()) {
        meta::set_text(child, "namespace", namespace);
    }
    objects
        .into_iter()
        .filter(|it| !exists(it))
        .map(Arc::new)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_parent_creates_the_sources_that_do_not_exist() {
        let object =
            |kind, namespace, name| json!({"kind": kind, "metadata": {"namespace": namespace, "name": name}});
        let objects = vec![
            object("Source", "", "old"),
            object("Source", "", "new"),
            object("Source", "b", "old"),
            object("Team", "", "new"),
        ];
        let created = new_children(&object("Source", "a", "all"), objects, |it| {
            meta::namespaced_name(it) == "a/old"
        });
        assert_eq!(
            Vec::from_iter(created.iter().map(|it| meta::namespaced_name(it))),
            ["a/new", "b/old"]
        );
    }
}
