//! The files of one commit: an index in memory, with their contents in one temporary file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufWriter, Read, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

use aws_lc_rs::digest::{Context, SHA256};
use tar::EntryType;

use crate::build::Definitions;
use crate::tool;

/// The limit on a download, and on its files.
pub(crate) const MAX_BYTES: u64 = 1 << 30;
const MAX_ENTRIES: usize = 200_000;
const MAX_PATH_BYTES: usize = 4_096;

pub(crate) enum Entry {
    File {
        digest: [u8; 32],
        bytes: Range<u64>,
    },
    Directory(Vec<OsString>),
    /// A symbolic link, which may point anywhere.
    Link(PathBuf),
    /// With the ID of its commit.
    Submodule(String),
}

/// The files of a commit or an artifact.
pub struct Tree {
    /// By path from the repository's root. The parent of each is a directory.
    entries: BTreeMap<PathBuf, Entry>,
    /// What the paths of a build start with. It does not exist, so no repository can name it.
    pub(crate) root: PathBuf,
    /// Identifies the `kustomize` and `helm` that were installed when this was fetched.
    pub(crate) tools: String,
    /// Unlinked, so that a crash leaves nothing behind.
    contents: File,
    /// The size of all files.
    pub(crate) bytes: u64,
    /// Set by the first build.
    pub(crate) definitions: OnceLock<Definitions>,
}

impl Tree {
    /// Reads a tar archive.
    ///
    /// # Errors
    /// If it is corrupt, exceeds a limit, or has an entry that is outside it or a special file.
    pub fn from_tar(archive: impl Read) -> Result<Self, String> {
        let failed = |error: io::Error| format!("cannot unpack the files: {error}");
        let (workspace, mut limited) = (tool::workspace()?, archive.take(MAX_BYTES));
        let mut tree = Self {
            entries: [(PathBuf::new(), Entry::Directory(Vec::new()))].into(),
            root: workspace.path().canonicalize().map_err(failed)?.join("files"),
            tools: ["kustomize", "helm"].map(tool::identity).concat(),
            contents: File::create_new(workspace.path().join("contents")).map_err(failed)?,
            bytes: 0,
            definitions: OnceLock::new(),
        };
        match tree.index(&mut limited) {
            _ if limited.limit() == 0 => Err(format!("the files are larger than {} MiB", MAX_BYTES >> 20)),
            result => result.map(|()| tree).map_err(failed),
        }
    }

    fn index(&mut self, archive: &mut dyn Read) -> io::Result<()> {
        let mut contents = BufWriter::new(self.contents.try_clone()?);
        let (mut end, mut buffer) = (0, vec![0; 64 << 10]);
        for item in tar::Archive::new(archive).entries()? {
            let mut item = item?;
            let (name, kind) = (item.path()?.into_owned(), item.header().entry_type());
            let invalid = |problem: &str| io::Error::other(format!("{name:?} {problem}"));
            let path = PathBuf::from_iter(name.components().filter(|it| *it != Component::CurDir));
            if !path.components().all(|it| matches!(it, Component::Normal(_))) {
                return Err(invalid("is outside the repository"));
            } else if path.as_os_str().len() > MAX_PATH_BYTES {
                return Err(invalid("is too long"));
            }
            let entry = if kind.is_file() {
                let (start, mut hash, mut digest) = (end, Context::new(&SHA256), [0; 32]);
                while let count @ 1.. = item.read(&mut buffer)? {
                    hash.update(&buffer[..count]);
                    contents.write_all(&buffer[..count])?;
                    end += count as u64;
                }
                digest.copy_from_slice(hash.finish().as_ref());
                Entry::File {
                    digest,
                    bytes: start..end,
                }
            } else if kind.is_symlink() {
                Entry::Link(item.link_name()?.unwrap_or_default().into_owned())
            } else if kind.is_dir() {
                Entry::Directory(Vec::new())
            } else if kind == EntryType::XGlobalHeader {
                continue;
            } else {
                return Err(invalid("is no file, directory or symbolic link"));
            };
            let missing = path
                .ancestors()
                .skip(1)
                .take_while(|it| !self.entries.contains_key(*it));
            for parent in Vec::from_iter(missing).into_iter().rev() {
                self.insert(parent, Entry::Directory(Vec::new()))?;
            }
            self.insert(&path, entry)?;
        }
        self.bytes = end;
        contents.flush()
    }

    fn insert(&mut self, path: &Path, entry: Entry) -> io::Result<()> {
        let conflict = || io::Error::other(format!("{path:?} or its parent exists as another type of file"));
        match (self.entries.get(path), &entry) {
            (Some(Entry::Directory(_)), Entry::Directory(_)) => return Ok(()),
            (Some(Entry::File { .. }), Entry::File { .. }) => {}
            (Some(_), _) => return Err(conflict()),
            (None, _) if self.entries.len() > MAX_ENTRIES => {
                return Err(io::Error::other(format!("there are more than {MAX_ENTRIES}")));
            }
            (None, _) => match path.parent().and_then(|it| self.entries.get_mut(it)) {
                Some(Entry::Directory(names)) => names.extend(path.file_name().map(ToOwned::to_owned)),
                Some(Entry::File { .. } | Entry::Link(_) | Entry::Submodule(_)) | None => {
                    return Err(conflict());
                }
            },
        }
        self.entries.insert(path.to_owned(), entry);
        Ok(())
    }

    /// Looks up a path without following links.
    pub(crate) fn get(&self, path: &Path) -> Option<&Entry> {
        self.entries.get(path)
    }

    pub(crate) fn has_empty_directory(&self) -> bool {
        self.entries
            .values()
            .any(|it| matches!(it, Entry::Directory(names) if names.is_empty()))
    }

    pub(crate) fn set_submodule(&mut self, path: &Path, commit: &str) {
        self.entries
            .insert(path.to_owned(), Entry::Submodule(commit.to_owned()));
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.entries.keys().map(PathBuf::as_path)
    }

    /// Returns the files below a directory, with their digests.
    pub(crate) fn digests_below<'a>(
        &'a self,
        directory: &'a Path,
    ) -> impl Iterator<Item = (&'a Path, &'a [u8; 32])> {
        let below = self
            .entries
            .range(directory.to_owned()..)
            .take_while(move |it| it.0.starts_with(directory));
        below.filter_map(|(path, entry)| {
            if let Entry::File { digest, .. } = entry {
                Some((&**path, digest))
            } else {
                None
            }
        })
    }

    /// Returns the first `limit` bytes of a file, without following links.
    pub(crate) fn read(&self, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
        let Some(Entry::File { bytes, .. }) = self.get(path) else {
            return Err(io::ErrorKind::IsADirectory.into());
        };
        let mut content = vec![0; (bytes.end - bytes.start).min(limit) as usize];
        self.contents.read_exact_at(&mut content, bytes.start)?;
        Ok(content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_written_outside() {
        let outside = tempfile::tempdir().unwrap();
        let absolute = format!("{}/file", outside.path().display());
        for name in ["link/file", &absolute, &format!("../..{absolute}")] {
            let (mut archive, mut link, mut file) = (
                tar::Builder::new(Vec::new()),
                tar::Header::new_gnu(),
                tar::Header::new_gnu(),
            );
            link.set_entry_type(EntryType::Symlink);
            link.set_size(0);
            archive.append_link(&mut link, "link", outside.path()).unwrap();
            file.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            file.set_size(0);
            file.set_cksum();
            archive.append(&file, io::empty()).unwrap();
            let error = Tree::from_tar(&archive.into_inner().unwrap()[..]).err().unwrap();
            assert!(
                error.contains("outside the repository") || error.contains("exists"),
                "{error}"
            );
            assert_eq!(std::fs::read_dir(outside.path()).unwrap().count(), 0, "{name}");
        }
    }
}
