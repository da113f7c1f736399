//! A build's only access to the repository. It confines paths to the repository, and records what was read, so that a
//! commit that changes none of that needs no build.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use fleet_api::entry::Digest;

use super::{MAX_BYTES, too_large};
use crate::fetch::tree::{Entry, Tree};

/// As in Linux.
const MAX_LINKS: usize = 40;

/// How much of an entry a build depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Extent {
    /// Whether it exists, its type, and a link's target.
    Type,
    /// Also a file's bytes, or the names in a directory.
    Content,
    /// The content of everything below it.
    Subtree,
}

type Access = (Box<Path>, Extent);

fn entries<'a>(tree: &'a Tree, (path, extent): &'a Access) -> impl Iterator<Item = (&'a Path, &'a Entry)> {
    tree.subtree(path)
        .take(if *extent == Extent::Subtree { usize::MAX } else { 1 })
}

/// What a build has read from a commit, including the files that it looked for and did not find.
#[derive(Debug)]
pub(crate) struct ReadSet {
    accesses: Box<[Access]>,
    digest: Digest,
}

impl ReadSet {
    /// Returns whether the build would read the same from another commit.
    pub(crate) fn is_unchanged_in(&self, tree: &Tree) -> bool {
        digest(&self.accesses, tree) == self.digest
    }
}

fn digest(accesses: &[Access], tree: &Tree) -> Digest {
    let mut encoded = tree.tools.clone().into_bytes();
    let mut push =
        |tag: u8, bytes: &[u8]| encoded.extend([&[tag], &bytes.len().to_le_bytes()[..], bytes].concat());
    for access in accesses {
        push(b'a', b"");
        for (_, entry) in entries(tree, access) {
            let has_content = access.1 != Extent::Type;
            match entry {
                Entry::Link(target) => push(b'l', target.as_os_str().as_encoded_bytes()),
                Entry::File { digest, .. } => push(b'f', if has_content { digest } else { b"" }),
                Entry::Directory(names) if has_content => {
                    push(b'd', names.join("/".as_ref()).as_encoded_bytes())
                }
                Entry::Directory(_) => push(b'd', b""),
            }
        }
    }
    Digest::from_bytes(&encoded)
}

#[derive(Default)]
struct Log {
    all: BTreeSet<Access>,
    unextracted: Vec<Access>,
    is_volatile: bool,
}

/// The files of a commit or a working copy. All paths start with [`Self::root`]. Clones record together.
#[derive(Clone, Default)]
pub(crate) struct Files {
    /// A canonical path.
    pub(crate) root: PathBuf,
    /// The files and directories of a working copy that a commit would not have.
    pub(crate) uncommitted: Arc<[PathBuf]>,
    tree: Option<Arc<Tree>>,
    log: Arc<Mutex<Log>>,
}

impl Files {
    pub(crate) fn of_commit(tree: &Arc<Tree>) -> Self {
        Self {
            root: tree.root.clone(),
            tree: Some(Arc::clone(tree)),
            ..Self::default()
        }
    }

    /// `root` must be canonical.
    pub(crate) fn on_disk(root: &Path, uncommitted: Vec<PathBuf>) -> Self {
        Self {
            root: root.to_owned(),
            uncommitted: uncommitted.into(),
            ..Self::default()
        }
    }

    /// Looks up a path of the commit that has no links in it, and records that.
    fn entry(&self, path: &Path, extent: Extent) -> Option<&Entry> {
        let (tree, path) = (self.tree.as_ref()?, path.strip_prefix(&self.root).ok()?);
        let mut log = self.log.locked();
        if log.all.insert((path.into(), extent)) {
            log.unextracted.push((path.into(), extent));
        }
        tree.get(path)
    }

    /// Resolves symbolic links in a path, which must stay inside the repository. The error does not reveal what exists
    /// outside.
    pub(crate) fn resolve(&self, path: &Path) -> Result<PathBuf, String> {
        let resolved = match self.tree {
            Some(_) => path
                .strip_prefix(&self.root)
                .ok()
                .and_then(|it| self.follow(self.root.clone(), it, &mut 0)),
            None => path.canonicalize().ok().filter(|it| it.starts_with(&self.root)),
        };
        resolved.ok_or_else(|| format!("{}: not found in the repository", path.display()))
    }

    fn follow(&self, mut resolved: PathBuf, rest: &Path, links: &mut usize) -> Option<PathBuf> {
        for component in rest.components() {
            match component {
                Component::CurDir => continue,
                Component::ParentDir => resolved = resolved.parent()?.to_owned(),
                Component::Normal(name) => resolved.push(name),
                Component::RootDir | Component::Prefix(_) => return None,
            }
            if let Entry::Link(target) = self.entry(&resolved, Extent::Type)? {
                *links = Some(*links + 1).filter(|it| *it <= MAX_LINKS)?;
                resolved = self.follow(resolved.parent()?.to_owned(), target, links)?;
            }
        }
        Some(resolved)
    }

    /// Is also true for a link that leads nowhere.
    pub(crate) fn has(&self, directory: &Path, name: &str) -> bool {
        self.resolve(directory).is_ok_and(|it| match self.tree {
            Some(_) => self.entry(&it.join(name), Extent::Type).is_some(),
            None => it.join(name).symlink_metadata().is_ok(),
        })
    }

    pub(crate) fn is_dir(&self, path: &Path) -> bool {
        self.resolve(path).is_ok_and(|it| match self.tree {
            Some(_) => matches!(self.entry(&it, Extent::Type), Some(Entry::Directory(_))),
            None => it.is_dir(),
        })
    }

    pub(crate) fn is_file(&self, path: &Path) -> bool {
        self.resolve(path).is_ok_and(|it| !self.is_dir(&it))
    }

    /// Returns the names in a directory.
    pub(crate) fn list(&self, directory: &Path) -> Result<BTreeSet<OsString>, String> {
        let path = self.resolve(directory)?;
        let names = match self.entry(&path, Extent::Content) {
            Some(Entry::Directory(names)) => Ok(names.iter().cloned().collect()),
            Some(_) => Err(io::ErrorKind::NotADirectory.into()),
            None => fs::read_dir(path).and_then(|all| all.map(|it| Ok(it?.file_name())).collect()),
        };
        names.map_err(|error| format!("{}: {error}", directory.display()))
    }

    pub(crate) fn read(&self, file: &Path) -> Result<Vec<u8>, String> {
        let (path, limit, mut content) = (self.resolve(file)?, MAX_BYTES as u64 + 1, Vec::new());
        let opened = match self.tree.as_ref().zip(self.entry(&path, Extent::Content)) {
            Some((tree, Entry::File { bytes, .. })) => tree.open(bytes),
            Some(_) => Err(io::ErrorKind::IsADirectory.into()),
            None => File::open(path).map(|it| it.take(limit)),
        };
        match opened.and_then(|it| it.take(limit).read_to_end(&mut content)) {
            Ok(..=MAX_BYTES) => Ok(content),
            Ok(_) => Err(too_large(file)),
            Err(error) => Err(format!("{}: {error}", file.display())),
        }
    }

    /// Records that another program may read anything below a resolved directory.
    pub(crate) fn include_subtree(&self, directory: &Path) {
        self.entry(directory, Extent::Subtree);
    }

    /// Puts all that is recorded so far on the disk, for another program.
    pub(crate) fn extract(&self) -> Result<(), String> {
        let Some(tree) = &self.tree else { return Ok(()) };
        let mut log = self.log.locked();
        let recorded = log.unextracted.iter().flat_map(|it| entries(tree, it));
        for (path, entry) in tree.subtree("".as_ref()).take(1).chain(recorded) {
            tree.extract(path, entry)
                .map_err(|error| format!("cannot unpack {}: {error}", path.display()))?;
        }
        log.unextracted.clear();
        Ok(())
    }

    /// Records that the result depends on more than the files, such as on a chart repository.
    pub(crate) fn mark_volatile(&self) {
        self.log.locked().is_volatile = true;
    }

    /// Returns `None` if the build cannot be reused.
    pub(crate) fn read_set(&self) -> Option<ReadSet> {
        let log = self.log.locked();
        let tree = self.tree.as_ref().filter(|_| !log.is_volatile)?;
        let mut accesses = Vec::from_iter(log.all.iter().cloned());
        accesses.dedup_by(|next, earlier| earlier.1 == Extent::Subtree && next.0.starts_with(&earlier.0));
        Some(ReadSet {
            digest: digest(&accesses, tree),
            accesses: accesses.into(),
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeMap;

    use helm::Helm;
    use serde_json::json;

    use super::*;
    use crate::build::{build, kustomization};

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
    const REPOSITORY: [(&str, &str); 13] = [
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
        (
            "overlay/kustomization.yaml",
            "resources: [../apps/web/common/../../../base]",
        ),
        ("base/kustomization.yaml", "resources: []"),
        ("base/data/a=b.txt", "1"),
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
            ("apps/web", ".gitmodules", "path = v1", false),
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
            let before = build(&old, &source, &Helm::default()).await.unwrap();
            let after = build(&new, &source, &Helm::default()).await;
            let is_equal = after.is_ok_and(|it| it.directory.digest() == before.directory.digest());
            let is_unchanged = before.read_set.unwrap().is_unchanged_in(&new);
            assert_eq!((is_unchanged, is_equal), (is_reused, is_reused), "{path}: {file}");
        }
    }

    #[test]
    fn kustomize_gets_the_directories_of_its_kustomizations_and_depends_on_all_in_them() {
        let files = Files::of_commit(&commit(REPOSITORY));
        kustomization::check(&files, &files.root.join("overlay"), &mut BTreeSet::new()).unwrap();
        files.extract().unwrap();
        for (file, is_input) in [("base/data/a=b.txt", true), ("v2/b.yaml", false)] {
            let edited = commit(REPOSITORY.into_iter().chain([(file, "2")]));
            assert_eq!(files.root.join(file).is_file(), is_input, "{file}");
            assert_eq!(
                files.read_set().unwrap().is_unchanged_in(&edited),
                !is_input,
                "{file}"
            );
        }
    }
}
