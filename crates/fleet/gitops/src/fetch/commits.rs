//! Finds the commits that touched what a Source renders. Pure.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use fleet_api::revisions::{Commit, MAX_COMMITS, Origin};

use super::refs::Target;
use crate::build::is_manifest;
use crate::plan::status::one_line;

/// The options of `git log` whose output [`parse_log`] reads.
pub(crate) const LOG_OPTIONS: [&str; 5] = [
    "-z",
    "--name-status",
    "--no-renames",
    "--topo-order",
    "--format=%x00%H %P%x00%an%x00%s",
];

/// A commit with its files, relative to the repository's root. A merge has none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Logged {
    commit: Commit,
    /// Is false where a shallow history ends.
    pub(crate) has_parent: bool,
    written: Vec<PathBuf>,
    deleted: Vec<PathBuf>,
}

impl Logged {
    pub(crate) fn id(&self) -> &str {
        &self.commit.id
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &Path> {
        self.written.iter().chain(&self.deleted).map(PathBuf::as_path)
    }
}

/// Returns the part of a Source's path that is the same for all clusters.
pub(crate) fn literal_path(path: &str) -> PathBuf {
    let literal = Path::new(path)
        .iter()
        .take_while(|it| !it.to_string_lossy().contains("{{"));
    literal.filter(|it| *it != "." && *it != "/").collect()
}

pub(crate) fn commit(id: &str, author: &str, subject: &str) -> Commit {
    Commit {
        id: id.to_owned(),
        author: one_line(author, 100),
        subject: one_line(subject, 200),
    }
}

pub(crate) fn parse_log(log: &str) -> Vec<Logged> {
    let (mut fields, mut all) = (log.split('\0'), Vec::<Logged>::new());
    while let (Some(status), Some(value)) = (fields.next(), fields.next()) {
        match (status.trim(), all.last_mut()) {
            ("", _) => {
                let (id, parents) = value.split_once(' ').unwrap_or((value, ""));
                let [author, subject] = [(); 2].map(|()| fields.next().unwrap_or_default());
                all.push(Logged {
                    commit: commit(id, author, subject),
                    has_parent: !parents.is_empty(),
                    written: Vec::new(),
                    deleted: Vec::new(),
                });
            }
            ("D", Some(last)) => last.deleted.push(value.into()),
            (_, Some(last)) => last.written.push(value.into()),
            (_, None) => break,
        }
    }
    all
}

/// Returns the commits that wrote one of the `files` that were read, or deleted a manifest below the Source's `path`.
pub(crate) fn touching(log: &[Logged], path: &str, files: &BTreeSet<PathBuf>) -> Vec<Commit> {
    let path = literal_path(path);
    let touches = |it: &&Logged| {
        it.written.iter().any(|it| files.contains(it))
            || it
                .deleted
                .iter()
                .any(|it| it.starts_with(&path) && is_manifest(it))
    };
    log.iter()
        .filter(touches)
        .take(MAX_COMMITS)
        .map(|it| it.commit.clone())
        .collect()
}

/// Returns the origin of a revision that is rendered from `head`. It is named after the newest of the `commits`.
pub(crate) fn origin(reference: &str, head: &Commit, commits: Vec<Commit>) -> Origin {
    let newest = commits.first().unwrap_or(head);
    let name = Target::new(reference, &newest.id).name();
    Origin {
        commit: Some(fleet_api::sources::describe_commit(
            &name,
            &newest.subject,
            &newest.author,
        )),
        commit_id: Some(head.id.clone()),
        commits,
        ..Origin::default()
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn only_commits_that_touched_the_rendered_files_count() {
        let folder = tempfile::tempdir().unwrap();
        let script = r#"
            git init -qb main .; mkdir web base; commit() { git add -A; git commit -q --allow-empty --allow-empty-message -m "$1"; }
            touch web/a.yaml web/old.yaml base/b.yaml; commit first; git tag applied
            echo 1 >web/a.yaml; commit 'Change web'
            echo 1 >web/README.md; commit 'Explain web'
            git checkout -qb side; echo 1 >'base/b.yaml'; commit 'Change the base'; git checkout -q main
            commit ''
            git rm -q web/old.yaml; echo 1 >'odd
D.yaml'; commit 'Remove an object'
            git merge -q --no-ff side -m Merge
            echo 1 >README.md; commit 'Fix a typo'
            git log "$@" applied..main --"#;
        let mut git = Command::new("sh");
        git.args(["-ec", script, "sh"])
            .args(LOG_OPTIONS)
            .current_dir(folder.path());
        git.envs([("GIT_CONFIG_GLOBAL", "/dev/null"), ("GIT_CONFIG_NOSYSTEM", "1")]);
        for role in ["AUTHOR", "COMMITTER"] {
            git.env(format!("GIT_{role}_NAME"), "Tester")
                .env(format!("GIT_{role}_EMAIL"), "tester@example.com");
        }
        let log = parse_log(&String::from_utf8(git.output().unwrap().stdout).unwrap());
        assert_eq!(log.len(), 7, "{log:?}");
        let files = ["web/a.yaml", "base/b.yaml"].map(PathBuf::from).into();
        let commits = touching(&log, "./web", &files);
        let subjects = BTreeSet::from_iter(commits.iter().map(|it| &*it.subject));
        assert_eq!(
            subjects,
            ["Change the base", "Change web", "Remove an object"].into()
        );
        let named = origin("refs/heads/main", &log[0].commit, commits[2..].to_vec());
        assert_eq!(
            named.commit,
            Some(format!("main@{}: Change web (Tester)", &commits[2].id[..8]))
        );
        assert_eq!(named.commit_id.as_ref(), Some(&log[0].commit.id));
    }
}
