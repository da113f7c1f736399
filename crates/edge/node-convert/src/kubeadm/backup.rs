//! A copy of the directories that `kubeadm reset` empties. They may hold registry credentials or static pods from
//! before the join.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use crate::Error;
use crate::host::{self, Host};

/// Exists during a join, and after one that was killed or could not be undone.
pub(super) const DIRECTORY: &str = "/var/lib/tombolo-join";
const SAVED: [(&str, &str); 2] = [
    ("/etc/kubernetes", "/var/lib/tombolo-join/kubernetes"),
    ("/var/lib/kubelet", "/var/lib/tombolo-join/kubelet"),
];

/// Fails if [`DIRECTORY`] exists, so that only one join runs.
pub(super) fn save(host: &Host) -> Result<(), Error> {
    let path = host.path(DIRECTORY);
    DirBuilder::new()
        .mode(0o700)
        .create(&path)
        .map_err(Error::file("create", Path::new(&path)))?;
    let mut existing = SAVED.into_iter().filter(|(original, _)| host.exists(original));
    let saved = existing.try_for_each(|(original, saved)| copy(host, original, saved));
    saved.or_else(|error| host.remove(DIRECTORY).and(Err(error)))
}

/// Call this only after the pods' volumes are unmounted.
pub(super) fn restore(host: &Host) -> Result<(), Error> {
    for (original, saved) in SAVED {
        if host.exists(saved) {
            // The directory itself stays, because it may be a symbolic link or a mount point.
            for entry in fs::read_dir(host.path(original)).into_iter().flatten().flatten() {
                host.remove(&format!("{original}/{}", entry.file_name().display()))?;
            }
            copy(host, saved, original)?;
        } else {
            host.remove(original)?;
        }
    }
    Ok(())
}

/// `cp`, which kubeadm needs too, preserves owners and SELinux labels.
fn copy(host: &Host, from: &str, to: &str) -> Result<(), Error> {
    host::run(
        Path::new("cp"),
        &["-a", &(host.path(from) + "/."), &host.path(to)],
    )
    .map(drop)
}
