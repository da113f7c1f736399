//! The newest release that has written a data directory. An older one may ignore or delete what it does not know.

use std::path::Path;

use clock::disk::is_full;

use crate::{Error, data_dir};

pub(crate) const CURRENT: &str = env!("CARGO_PKG_VERSION");
/// In the directory of the keys, whose files a backup holds.
pub(crate) const FILE: &str = "release";

fn order(release: &str) -> Option<Vec<u64>> {
    let numbers = release.split(['-', '+']).next()?.split('.');
    numbers.map(|it| it.parse().ok()).collect()
}

/// Returns the release that has written the keys in `dir`, if that is newer than this one.
pub(crate) fn newer(dir: &Path) -> Result<Option<String>, Error> {
    let path = dir.join(FILE);
    let written = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|source| Error::File { path, source })?,
    };
    let written = written.trim();
    // A later release may number itself in another way.
    let is_newer = order(written).is_none_or(|it| Some(it) > order(CURRENT));
    Ok(is_newer.then(|| written.to_owned()))
}

/// Records this release. A hub must start on a full disk too.
pub(crate) fn record(dir: &Path) -> Result<(), Error> {
    let path = dir.join(FILE);
    let written = data_dir::create_private_dir(dir)
        .and_then(|()| data_dir::write_private(&path, &format!("{CURRENT}\n")));
    match written {
        Err(source) if !is_full(&source) => Err(Error::File { path, source }),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_compared_by_their_numbers() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(newer(dir.path()).unwrap(), None);
        for (written, is_newer) in [
            ("0.4.9", false),
            ("0.100.0\r\n", true),
            ("10.0.0-rc.1", true),
            ("next", true),
        ] {
            std::fs::write(dir.path().join(FILE), written).unwrap();
            assert_eq!(
                newer(dir.path()).unwrap().as_deref(),
                is_newer.then(|| written.trim())
            );
        }
        record(dir.path()).unwrap();
        assert_eq!(newer(dir.path()).unwrap(), None);
    }
}
