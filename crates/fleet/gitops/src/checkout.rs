//! The files of one revision, unpacked from an archive into a temporary directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use runtime::subprocess::Workspace;
use tar::EntryType;

use crate::commits::Logged;
use crate::refs::Target;

/// The limit on a download, and on its files.
pub(crate) const MAX_BYTES: u64 = 1 << 30;
const MAX_ENTRIES: usize = 200_000;

pub(crate) struct Checkout {
    pub(crate) target: Target,
    pub(crate) author: String,
    pub(crate) subject: String,
    /// The commits that are known to precede it.
    pub(crate) parents: Vec<String>,
    pub(crate) files: Workspace,
    /// The commits since an earlier one, by its ID. Sources that were at the same commit share the download.
    pub(crate) logs: tokio::sync::Mutex<BTreeMap<String, Vec<Logged>>>,
}

/// Unpacks a tar archive into a new directory. Symbolic links may point anywhere, so read through [`resolve`].
pub(crate) fn unpack(archive: impl Read) -> Result<Workspace, String> {
    let (files, mut limited) = (crate::tool::workspace()?, archive.take(MAX_BYTES));
    match unpack_into(&mut limited, files.path()) {
        _ if limited.limit() == 0 => Err(format!("the files are larger than {} MiB", MAX_BYTES >> 20)),
        Ok(()) => Ok(files),
        Err(error) => Err(format!("cannot unpack the files: {error}")),
    }
}

fn unpack_into(archive: impl Read, root: &Path) -> io::Result<()> {
    let mut links = Vec::new();
    for (index, entry) in tar::Archive::new(archive).entries()?.enumerate() {
        let mut entry = entry?;
        let (name, kind) = (entry.path()?.into_owned(), entry.header().entry_type());
        if index == MAX_ENTRIES {
            return Err(io::Error::other(format!("there are more than {MAX_ENTRIES}")));
        }
        if !name
            .components()
            .all(|it| matches!(it, Component::Normal(_) | Component::CurDir))
        {
            return Err(io::Error::other(format!("{name:?} is outside the repository")));
        }
        let path = root.join(&name);
        fs::create_dir_all(path.parent().filter(|_| !kind.is_dir()).unwrap_or(&path))?;
        if kind.is_file() {
            io::copy(&mut entry, &mut File::create(&path)?)?;
        } else if kind.is_symlink() {
            links.push((entry.link_name()?.unwrap_or_default().into_owned(), path));
        } else if !kind.is_dir() && kind != EntryType::XGlobalHeader {
            return Err(io::Error::other(format!(
                "{name:?} is no file, directory or symbolic link"
            )));
        }
    }
    // Links come last and replace no directory, so nothing is written through one.
    links
        .into_iter()
        .try_for_each(|(target, path)| std::os::unix::fs::symlink(target, path))
}

/// Resolves symbolic links in a path, which must stay inside the canonical `root`. The error does not reveal what exists
/// outside.
pub(crate) fn resolve(root: &Path, path: &Path) -> Result<PathBuf, String> {
    let inside = path.canonicalize().ok().filter(|it| it.starts_with(root));
    inside.ok_or_else(|| format!("{}: not found in the repository", path.display()))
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
            let error = unpack(&archive.into_inner().unwrap()[..]).unwrap_err();
            assert!(
                error.contains("outside the repository") || error.contains("exists"),
                "{error}"
            );
            assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0, "{name}");
        }
    }
}
