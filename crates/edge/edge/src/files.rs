//! Atomic file replacement that survives power loss.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Writes a file that only its owner can read, and creates its directory if needed.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(path, |temporary| {
        let mut options = OpenOptions::new();
        let mut file = options.write(true).create_new(true).mode(0o600).open(temporary)?;
        file.write_all(bytes)?;
        file.sync_all()
    })
}

/// Points a symbolic link at `target`.
pub(crate) fn link(path: &Path, target: &Path) -> io::Result<()> {
    replace(path, |temporary| std::os::unix::fs::symlink(target, temporary))
}

/// Reads a text file. Errors include the path.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    std::fs::read_to_string(path).map_err(|error| error_with_path(path, &error))
}

fn replace(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let directory = directory.unwrap_or(Path::new("."));
    // The kubelet ignores hidden files among its static pods.
    let mut name = OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    let temporary = directory.join(name).with_added_extension("new");
    let steps = || {
        clock::disk::create_private_dir(directory)?;
        // A crash may have left the temporary file behind.
        let _best_effort = std::fs::remove_file(&temporary);
        create(&temporary)?;
        std::fs::rename(&temporary, path)?;
        File::open(directory)?.sync_all()
    };
    steps().map_err(|error| error_with_path(path, &error))
}

fn error_with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
