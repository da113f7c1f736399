//! The errors of opening a store.

use std::io;

use storage_api::Key;

/// The store could not be opened. Nothing on disk was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot {action} \"{file}\" in the store's directory")]
    Disk {
        action: &'static str,
        /// Empty for the directory.
        file: String,
        #[source]
        source: io::Error,
    },
    /// A restore was requested, but there is no store.
    #[error(
        "the directory has no object store to restore: if it should contain a backup, that backup is \
         incomplete; create it again"
    )]
    Missing,
    #[error(
        "\"{file}\" has format {found}, but this version reads format {supported}: use the newer version that wrote it"
    )]
    Format {
        file: String,
        found: u32,
        supported: u32,
    },
    /// The files are intact, but the encryption keys do not match them.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// Durable bytes changed or are missing. Opening would lose acknowledged writes.
    #[error(
        "\"{file}\" is corrupt at byte {offset}: {reason}; restore a backup, or move the file away to start \
         without its data"
    )]
    Corrupt {
        file: String,
        offset: u64,
        reason: String,
    },
}

/// An object cannot be read with its resource's encryption providers.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("{0} is encrypted with the key {1:?}: add this key to its resource's encryption providers")]
    Missing(Key, String),
    #[error(
        "{0} cannot be decrypted with the key {1:?}: the key's secret has changed since the object was written, or \
         the file was tampered with"
    )]
    DecryptionFailed(Key, String),
    #[error(
        "{0} is not encrypted yet: start once with the provider `identity` after the keys in the encryption \
         configuration"
    )]
    Unencrypted(Key),
}
