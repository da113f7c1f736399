//! A build's only access to a repository. It confines paths to the repository, mounts submodules, and records what was read.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use adoption::request::Artifact;
use adoption::{Describe as _, Finding};
use clock::MutexExt as _;

use super::filter::{Filter, patterns};
use super::foreign::Definitions;
use super::inputs::IGNORE_FILE;
use super::read_set::{Access, Extent, ReadSet, definitions, has_ignore_patterns};
use super::{MAX_BYTES, is_manifest, too_large};
use crate::fetch::tree::{Entry, Tree};
use crate::remotes::{Remotes, submodule_url};

/// As in Linux.
const MAX_LINKS: usize = 40;
/// The limits of a walk.
const MAX_DEPTH: usize = 32;
const MAX_ENTRIES: usize = 20_000;
const HIDDEN: &str = "it is not in Flux's artifact, which has no ignored files or symbolic links, and submodules only with recurseSubmodules";
const LFS_POINTER: &[u8] = b"version https://git-lfs.github.com/spec/v1";

/// A repository or one of its submodules.
#[derive(Clone)]
struct Mount {
    root: PathBuf,
    url: String,
    tree: Arc<Tree>,
}

#[derive(Default)]
struct Log {
    all: BTreeSet<Access>,
    mounts: BTreeMap<PathBuf, Mount>,
    /// Why an allowed submodule could not be fetched. Its files must not count as absent.
    unreachable: Option<Finding>,
    is_volatile: bool,
}

/// The files of a commit or a working copy. All paths start with [`Self::root`]. Clones record together.
#[derive(Clone, Default)]
pub(crate) struct Files {
    /// A canonical path.
    pub(crate) root: PathBuf,
    /// The files and directories of a working copy that a commit would not have.
    pub(crate) uncommitted: Arc<[PathBuf]>,
    pub(crate) remotes: Remotes,
    tree: Option<Arc<Tree>>,
    filter: Option<Arc<Filter>>,
    /// Of a working copy.
    definitions: Arc<OnceLock<Definitions>>,
    log: Arc<Mutex<Log>>,
}

/// Returns the paths and URLs in a `.gitmodules`.
fn submodules(bytes: &[u8]) -> Vec<(PathBuf, String)> {
    let module = |section: &str| {
        let mut fields = BTreeMap::from_iter(
            section
                .lines()
                .filter_map(|it| it.split_once('='))
                .map(|it| (it.0.trim(), it.1.trim().trim_matches('"'))),
        );
        Some((fields.remove("path")?.into(), fields.remove("url")?.to_owned()))
    };
    String::from_utf8_lossy(bytes)
        .split("[submodule")
        .filter_map(module)
        .collect()
}

impl Files {
    /// `url` is that of the repository.
    pub(crate) fn of_commit(tree: &Arc<Tree>, url: &str, remotes: &Remotes) -> Self {
        let files = Self {
            root: tree.root.clone(),
            tree: Some(Arc::clone(tree)),
            remotes: remotes.clone(),
            ..Self::default()
        };
        files.add_mount(&tree.root, url.to_owned(), Arc::clone(tree));
        files
    }

    /// `root` must be canonical.
    pub(crate) fn on_disk(root: &Path, uncommitted: Vec<PathBuf>) -> Self {
        Self {
            root: root.to_owned(),
            uncommitted: uncommitted.into(),
            ..Self::default()
        }
    }

    /// Returns the same files, with a record of their own.
    pub(crate) fn fork(&self, remotes: &Remotes) -> Self {
        match &self.tree {
            Some(tree) => Self::of_commit(tree, remotes.own_url(), remotes),
            None => Self {
                remotes: remotes.clone(),
                log: Arc::default(),
                ..self.clone()
            },
        }
    }

    /// Returns only the files that are in an artifact.
    pub(super) fn filtered(self, artifact: &Artifact) -> Self {
        Self {
            filter: Some(Filter::new(&self, artifact).into()),
            ..self
        }
    }

    /// Returns whether the filter leaves out an entry of a resolved directory.
    fn hides(&self, path: &Path) -> bool {
        let Some(filter) = self.filter.as_ref().filter(|_| path != self.root) else {
            return false;
        };
        let by_type = self.access(path, Extent::Type, |mount, path| match mount.tree.get(path) {
            Some(Entry::File { .. }) => None,
            Some(Entry::Link(_)) => Some(true),
            Some(Entry::Submodule(_)) => Some(filter.submodules.is_none()),
            Some(Entry::Directory(_)) | None => Some(false),
        });
        let on_disk = || {
            let is_hidden = path.is_symlink()
                || self.uncommitted.iter().any(|it| it == path)
                || filter.submodules.is_none() && path.join(".git").exists();
            (is_hidden || !path.is_file()).then_some(is_hidden)
        };
        path.starts_with(&self.root)
            && by_type
                .unwrap_or_else(on_disk)
                .unwrap_or_else(|| filter.excludes(path, false))
    }

    /// Like [`Self::resolve`], but also fails for a directory that the filter leaves out with all its files.
    pub(super) fn existing(&self, path: &Path) -> Result<PathBuf, Finding> {
        let path = self.resolve(path)?;
        if self.filter.as_ref().is_some_and(|it| it.excludes(&path, true))
            && self.walk(&path, |_| true)?.is_empty()
        {
            return Err(HIDDEN.in_file(path.display()));
        }
        Ok(path)
    }

    pub(super) fn has_ignore_patterns(&self) -> bool {
        self.access(&self.root, Extent::IgnorePatterns, |it, _| {
            has_ignore_patterns(&it.tree)
        })
        .unwrap_or_else(|| {
            ignore::Walk::new(&self.root).flatten().any(|it| {
                self.read(&it.path().join(IGNORE_FILE))
                    .is_ok_and(|it| !patterns(&it).is_empty())
            })
        })
    }

    /// Returns whether an earlier build would read the same from these files.
    pub(super) fn reads_the_same(&self, earlier: &ReadSet) -> bool {
        self.tree.as_ref().is_some_and(|it| earlier.is_unchanged_in(it))
    }

    fn add_mount(&self, root: &Path, url: String, tree: Arc<Tree>) {
        self.log.locked().mounts.insert(
            root.to_owned(),
            Mount {
                root: root.to_owned(),
                url,
                tree,
            },
        );
    }

    /// Looks up a path of a commit that has no links in it, and records that. `read` gets the path within its mount.
    fn access<T>(&self, path: &Path, extent: Extent, read: impl FnOnce(&Mount, &Path) -> T) -> Option<T> {
        let mut log = self.log.locked();
        let mount = log
            .mounts
            .values()
            .rfind(|it| path.starts_with(&it.root))?
            .clone();
        let path = path.strip_prefix(&mount.root).ok()?;
        if mount.root == self.root {
            log.all.insert((path.into(), extent));
        }
        drop(log);
        Some(read(&mount, path))
    }

    /// Resolves symbolic links in a path, which must stay inside the repository. The error does not reveal what exists
    /// outside.
    pub(crate) fn resolve(&self, path: &Path) -> Result<PathBuf, Finding> {
        let resolved = match (&self.tree, path.strip_prefix(&self.root)) {
            (Some(_), Ok(rest)) => self.follow(self.root.clone(), rest, &mut 0),
            (Some(_), Err(_)) => Err(None),
            (None, Ok(rest)) if self.filter.is_some() => self
                .check_submodules(path)
                .map_err(Some)
                .and_then(|()| self.follow(self.root.clone(), rest, &mut 0)),
            (None, _) => self.check_submodules(path).map_err(Some).and_then(|()| {
                path.canonicalize()
                    .ok()
                    .filter(|it| it.starts_with(&self.root))
                    .ok_or(None)
            }),
        };
        resolved.map_err(|it| {
            it.unwrap_or("not found in the repository".into())
                .in_file(path.display())
        })
    }

    /// Fails with `None` if the path does not exist.
    fn follow(
        &self,
        mut resolved: PathBuf,
        rest: &Path,
        links: &mut usize,
    ) -> Result<PathBuf, Option<Finding>> {
        for component in rest.components() {
            match component {
                Component::CurDir => continue,
                Component::ParentDir => drop(resolved.pop()),
                Component::Normal(name) => resolved.push(name),
                Component::RootDir | Component::Prefix(_) => return Err(None),
            }
            if self.hides(&resolved) {
                return Err(Some(HIDDEN.into()));
            } else if self.tree.is_none() && resolved.starts_with(&self.root) && resolved.exists() {
                continue;
            }
            let step = |mount: &Mount, path: &Path| match mount.tree.get(path).ok_or(None)? {
                Entry::Link(target) => Ok(Some(target.clone())),
                Entry::Submodule(commit) => self.mount(mount, path, commit).map(|()| None).map_err(Some),
                Entry::File { .. } | Entry::Directory(_) => Ok(None),
            };
            if let Some(target) = self.access(&resolved, Extent::Type, step).ok_or(None)?? {
                *links = Some(*links + 1).filter(|it| *it <= MAX_LINKS).ok_or(None)?;
                resolved.pop();
                resolved = self.follow(resolved, &target, links)?;
            }
        }
        Ok(resolved)
    }

    fn mount(&self, parent: &Mount, path: &Path, commit: &str) -> Result<(), Finding> {
        let listed = self.access(
            &parent.root.join(".gitmodules"),
            Extent::Content,
            |mount, path| mount.tree.read(path, MAX_BYTES as u64),
        );
        let listed = submodules(&listed.and_then(Result::ok).unwrap_or_default())
            .into_iter()
            .find(|it| it.0 == path);
        let failed = |it: Finding| it.within(format!("submodule {}", path.display()));
        let url = submodule_url(
            &parent.url,
            &listed
                .ok_or_else(|| failed("it has no URL in .gitmodules".into()))?
                .1,
        );
        let remotes = self.filter.as_ref().and_then(|it| it.submodules.as_ref());
        let (_, tree) = remotes
            .unwrap_or(&self.remotes)
            .repository(&url, commit)
            .map_err(failed)
            .inspect_err(|error| {
                if self.remotes.allows(&url) {
                    self.log.locked().unreachable = Some(error.clone());
                }
            })?;
        self.add_mount(&parent.root.join(path), url, tree);
        Ok(())
    }

    /// Refuses a path of a Source's working copy that is in a submodule which its commit would not have in the same way.
    fn check_submodules(&self, path: &Path) -> Result<(), Finding> {
        let own = self.remotes.own_url();
        for (module, url) in submodules(&fs::read(self.root.join(".gitmodules")).unwrap_or_default()) {
            if !own.is_empty() && path.starts_with(self.root.join(&module)) {
                let failed = |it: Finding| it.within(format!("submodule {}", module.display()));
                self.remotes.check(&submodule_url(own, &url)).map_err(failed)?;
                if !self.root.join(&module).join(".git").exists() {
                    return Err(failed(
                        "it is not checked out".remedy("run `git submodule update --init --recursive`"),
                    ));
                }
            }
        }
        Ok(())
    }

    /// Is also true for a link that leads nowhere.
    pub(crate) fn has(&self, directory: &Path, name: &str) -> bool {
        self.resolve(directory).map(|it| it.join(name)).is_ok_and(|it| {
            self.access(&it, Extent::Type, |mount, path| mount.tree.get(path).is_some())
                .unwrap_or_else(|| it.symlink_metadata().is_ok())
                && !self.hides(&it)
        })
    }

    pub(crate) fn is_dir(&self, path: &Path) -> bool {
        let is_dir = |mount: &Mount, path: &Path| matches!(mount.tree.get(path), Some(Entry::Directory(_)));
        self.resolve(path).is_ok_and(|it| {
            self.access(&it, Extent::Type, is_dir)
                .unwrap_or_else(|| it.is_dir())
        })
    }

    pub(crate) fn is_file(&self, path: &Path) -> bool {
        self.resolve(path).is_ok_and(|it| !self.is_dir(&it))
    }

    /// Returns the names in a directory.
    pub(crate) fn list(&self, directory: &Path) -> Result<BTreeSet<OsString>, Finding> {
        let path = self.resolve(directory)?;
        let names = self.access(&path, Extent::Content, |mount, path| match mount.tree.get(path) {
            Some(Entry::Directory(names)) => Ok(names.iter().cloned().collect()),
            Some(_) | None => Err(io::Error::from(io::ErrorKind::NotADirectory)),
        });
        let names = names.unwrap_or_else(|| fs::read_dir(&path)?.map(|it| Ok(it?.file_name())).collect());
        let mut names: BTreeSet<_> = names.map_err(|error| error.to_string().in_file(directory.display()))?;
        names.retain(|it| !self.hides(&path.join(it)));
        Ok(names)
    }

    /// Returns the files under a directory, through links. It enters only what `is_wanted`, and never `.git`.
    pub(crate) fn walk(
        &self,
        directory: &Path,
        is_wanted: impl Fn(&Path) -> bool,
    ) -> Result<Vec<PathBuf>, Finding> {
        let (mut files, mut pending, mut entries) = (Vec::new(), vec![(directory.to_owned(), 0)], 0);
        while let Some((entry, depth)) = pending.pop() {
            entries += 1;
            if depth > MAX_DEPTH || entries > MAX_ENTRIES {
                return Err(
                    format!("links form a cycle, or there are more than {MAX_ENTRIES} files")
                        .in_file(entry.display()),
                );
            } else if self.is_dir(&entry) {
                let children = self
                    .list(&entry)?
                    .into_iter()
                    .filter(|it| it != ".git")
                    .map(|it| entry.join(it));
                pending.extend(
                    children
                        .rev()
                        .filter(|it| is_wanted(it))
                        .map(|it| (it, depth + 1)),
                );
            } else {
                files.push(entry);
            }
        }
        Ok(files)
    }

    pub(crate) fn read(&self, file: &Path) -> Result<Vec<u8>, Finding> {
        let (path, limit) = (self.resolve(file)?, MAX_BYTES as u64 + 1);
        let content = self
            .access(&path, Extent::Content, |mount, path| mount.tree.read(path, limit))
            .unwrap_or_else(|| {
                let mut content = Vec::new();
                File::open(path)?
                    .take(limit)
                    .read_to_end(&mut content)
                    .map(|_| content)
            });
        match content {
            Ok(content) if content.len() > MAX_BYTES => Err(too_large(file)),
            Ok(content) if content.starts_with(LFS_POINTER) => Err("it is a Git LFS pointer"
                .remedy("commit the file itself")
                .in_file(file.display())),
            content => content.map_err(|error| error.to_string().in_file(file.display())),
        }
    }

    /// Returns whether the repository has Flux's objects, and the warnings about other tools' settings for a directory.
    pub(crate) fn foreign_settings(&self, directory: &Path) -> (bool, Vec<String>) {
        let relative = |it: &Path| it.strip_prefix(&self.root).unwrap_or(it).to_owned();
        let scan = || {
            let mut found = Definitions::default();
            for file in ignore::Walk::new(&self.root)
                .flatten()
                .filter(|it| is_manifest(it.path()))
            {
                found.add_file(
                    &relative(file.path()),
                    &self.read(file.path()).unwrap_or_default(),
                );
            }
            found
        };
        self.log
            .locked()
            .all
            .insert((relative(directory).into(), Extent::Definitions));
        let found = self
            .tree
            .as_deref()
            .map_or_else(|| self.definitions.get_or_init(scan), definitions);
        (found.has_flux, found.warnings(&relative(directory)))
    }

    /// Returns the paths whose content was read from the commit, relative to the root.
    pub(crate) fn read_paths(&self) -> BTreeSet<PathBuf> {
        self.log
            .locked()
            .all
            .iter()
            .filter(|it| it.1 == Extent::Content)
            .map(|it| it.0.to_path_buf())
            .collect()
    }

    /// Returns the files and directories of the commit in which an edit may change what was read. `directory` stands for all in it.
    /// A `.sourceignore` is left out, because it may concern every build.
    pub(crate) fn watched_paths(&self, directory: &str) -> BTreeSet<String> {
        let log = self.log.locked();
        let is_directory = |path| {
            matches!(
                self.tree.as_ref().and_then(|it| it.get(path)),
                Some(Entry::Directory(_))
            )
        };
        let read = log.all.iter().filter(|(path, extent)| match extent {
            Extent::Type => !is_directory(path) && !path.ends_with(IGNORE_FILE),
            Extent::Content => !path.ends_with(IGNORE_FILE),
            Extent::Definitions | Extent::IgnorePatterns => false,
        });
        let name = |path: &Path| match directory {
            _ if !directory.is_empty() && path.starts_with(directory) => directory.to_owned(),
            _ => path.to_string_lossy().into_owned(),
        };
        read.map(|it| name(&it.0)).collect()
    }

    /// Fails if a submodule that the build has looked into could not be fetched.
    pub(crate) fn check_complete(&self) -> Result<(), Finding> {
        self.log.locked().unreachable.clone().map_or(Ok(()), Err)
    }

    /// Records that the result depends on more than the files, such as on a chart repository.
    pub(crate) fn mark_volatile(&self) {
        self.log.locked().is_volatile = true;
    }

    /// Returns `None` if the build cannot be reused.
    pub(crate) fn read_set(&self) -> Option<ReadSet> {
        let log = self.log.locked();
        let tree = self.tree.as_ref().filter(|_| !log.is_volatile)?;
        Some(ReadSet::new(log.all.iter().cloned().collect(), tree))
    }
}

#[cfg(test)]
pub(crate) mod tests {

    use serde_json::json;

    use super::*;
    use crate::build::{Context, Settings, build};

    /// Returns an object whose aliases expand to more than 10 to the power of `levels` nodes.
    pub(crate) fn alias_bomb(levels: usize) -> String {
        let level = |it: usize| format!("x{it}: &a{it} [{}]\n", format!("*a{},", it - 1).repeat(10));
        "apiVersion: v1\nkind: A\nmetadata: {name: &a0 a}\n".to_owned()
            + &String::from_iter((1..=levels).map(level))
    }

    /// A content that starts with `-> ` makes a link.
    pub(crate) fn commit<'a>(files: impl IntoIterator<Item = (&'a str, &'a str)>) -> Arc<Tree> {
        let mut archive = tar::Builder::new(Vec::new());
        for (name, content) in BTreeMap::from_iter(files) {
            let mut header = tar::Header::new_gnu();
            header.set_size(0);
            if let Some(target) = content.strip_prefix("-> ") {
                header.set_entry_type(tar::EntryType::Symlink);
                archive.append_link(&mut header, name, target).unwrap();
            } else {
                header.set_size(content.len() as u64);
                archive
                    .append_data(&mut header, name, content.as_bytes())
                    .unwrap();
            }
        }
        Arc::new(Tree::from_tar(&archive.into_inner().unwrap()[..]).unwrap())
    }

    const MAP: &str = "apiVersion: v1\nkind: ConfigMap";
    const SECRET: &str = "apiVersion: v1\nkind: Secret";
    const REPOSITORY: [(&str, &str); 10] = [
        ("apps/web/a.yaml", MAP),
        ("apps/web/README.md", ""),
        ("apps/web/common", "-> ../../current"),
        ("current", "-> v1"),
        ("v1/b.yaml", MAP),
        ("v2/b.yaml", SECRET),
        ("clusters/one/web/a.yaml", MAP),
        ("clusters/two/db/a.yaml", MAP),
        (
            "chart/Chart.yaml",
            "name: web\nversion: 1.0.0\ndependencies: [{name: lib, repository: 'file://../lib'}]",
        ),
        ("lib/Chart.yaml", "name: lib\nversion: 1.0.0"),
    ];

    #[tokio::test]
    async fn a_build_is_reused_exactly_if_a_commit_leaves_its_result_unchanged() {
        let per_cluster = "clusters/{{ .cluster.name }}/web";
        for (path, file, content, is_reused) in [
            ("apps/web", "README.md", "hello", true),
            ("apps/web", "apps/web/README.md", "hello", true),
            ("apps/web", "apps/web2/a.yaml", MAP, true),
            ("apps/web", "v2/b.yaml", MAP, true),
            ("apps/web", "apps/web/a.yaml", SECRET, false),
            ("apps/web", "apps/web/new/a.yaml", MAP, false),
            ("apps/web", "v1/b.yaml", SECRET, false),
            ("apps/web", "current", "-> v2", false),
            ("apps/web", "current", "-> current", false),
            ("apps/web", "apps/.sourceignore", "a.yaml", false),
            (per_cluster, "clusters/two/db/a.yaml", SECRET, true),
            (per_cluster, "clusters/two/web/a.yaml", MAP, false),
            (per_cluster, "clusters/three/web/a.yaml", MAP, false),
            ("chart", "v1/b.yaml", SECRET, true),
            ("chart", "lib/templates/a.yaml", MAP, false),
            ("chart", "chart/tombolo.yaml", MAP, false),
        ] {
            let source = json!({"spec": {"url": "/", "path": path, "clusterSelector": {}}});
            let (old, new) = (
                commit(REPOSITORY),
                commit(REPOSITORY.into_iter().chain([(file, content)])),
            );
            let before = build(&old, &Settings::of(&source), &Context::default())
                .await
                .unwrap();
            let after = build(&new, &Settings::of(&source), &Context::default()).await;
            let is_equal = after.is_ok_and(|it| it.directory.digest() == before.directory.digest());
            let is_unchanged = before.read_set.unwrap().is_unchanged_in(&new);
            assert_eq!((is_unchanged, is_equal), (is_reused, is_reused), "{path}: {file}");
        }
    }
}
