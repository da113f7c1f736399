//! Why a store does not open.

use std::io;

use source::Key;

/// Why a store does not open. Nothing was changed on disk then.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk refused an operation.
    #[error("cannot {action} \"{file}\" in the store's directory")]
    Disk {
        /// What was tried.
        action: &'static str,
        /// With which file (empty for the directory).
        file: String,
        /// What the disk said.
        #[source]
        source: io::Error,
    },
    /// A new incarnation was asked for, of nothing.
    #[error(
        "the directory has no object store to restore: if it should contain a backup, that backup is \
         incomplete; create it again"
    )]
    Missing,
    /// A newer program wrote the file.
    #[error(
        "\"{file}\" has format {found}, but this version reads format {known}: use the newer version that wrote it"
    )]
    Format {
        /// Which file.
        file: String,
        /// Its format.
        found: u32,
        /// The newest that this program reads.
        known: u32,
    },
    /// The files are whole, but the keys do not fit them.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// Bytes that were durable have changed or vanished. Opening would lose acknowledged writes.
    #[error(
        "\"{file}\" is corrupt at byte {offset}: {reason}; restore a backup, or move the file away to start \
         without its data"
    )]
    Damaged {
        /// Which file.
        file: String,
        /// Where in it.
        offset: u64,
        /// What is wrong.
        reason: String,
    },
}

/// Why an object cannot be read with the providers of its resource.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// No key has the name.
    #[error("{0} is encrypted with the key {1:?}: add this key for it to the encryption configuration")]
    Missing(Key, String),
    /// The key of this name does not decrypt it.
    #[error(
        "{0} cannot be decrypted with the key {1:?}: its secret is not the one that it was written with, or the file was tampered with"
    )]
    Wrong(Key, String),
    /// Plain text is not accepted.
    #[error(
        "{0} is not encrypted yet: start once with the provider `identity` after the keys in the encryption \
         configuration"
    )]
    Plain(Key),
}
