use std::io;
use std::path::PathBuf;

/// Why a fleet does not start, or stops.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The data folder cannot be used.
    #[error("cannot use the data directory {path:?}")]
    Folder {
        /// Which folder.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// Somebody else uses the data folder.
    #[error(
        "the data directory {path:?} is in use by {holder}: stop that first, or choose another with --data-dir"
    )]
    Locked {
        /// Which folder.
        path: PathBuf,
        /// Who holds its lock.
        holder: String,
    },
    /// The search database cannot be opened.
    #[error("cannot open the search database")]
    Catalog(#[from] catalog::Error),
    /// A file cannot be used.
    #[error("cannot use the file {path:?}")]
    File {
        /// Which file.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// An `EncryptionConfiguration` is refused.
    #[error("cannot use the encryption configuration {path:?}: {problem}")]
    Encryption {
        /// Which file.
        path: PathBuf,
        /// What is wrong, and in which field.
        problem: String,
    },
    /// The file of a backup is there already.
    #[error("the file {path:?} already exists: choose another name, or overwrite it with --force")]
    Exists {
        /// Which file.
        path: PathBuf,
    },
    /// A file is no whole backup.
    #[error("cannot use the backup {path:?}")]
    Archive {
        /// Which file.
        path: PathBuf,
        /// Why.
        #[source]
        source: store::archive::ArchiveError,
    },
    /// A backup is whole, but none of a hub.
    #[error("{path:?} is not the backup of a hub: it has no {missing:?}")]
    Incomplete {
        /// Which file.
        path: PathBuf,
        /// What is not in it.
        missing: String,
    },
    /// A backup is not restored into a folder that is in use.
    #[error("{path:?} is not empty ({names}): choose a new directory with --data-dir")]
    NotEmpty {
        /// Which folder.
        path: PathBuf,
        /// What is in it.
        names: String,
    },
    /// There is no hub to make a backup of.
    #[error("there is no hub in {path:?}: set --data-dir to the data directory of `tombolo up`")]
    NoHub {
        /// Which folder.
        path: PathBuf,
    },
    /// The address cannot be listened on.
    #[error("cannot listen on {address}; choose another address with --listen")]
    Listen {
        /// Which address.
        address: String,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// The object store does not open.
    #[error("cannot open the object store in {path:?}")]
    Store {
        /// Its folder.
        path: PathBuf,
        /// Why.
        #[source]
        source: store::OpenError,
    },
    /// The object store takes and gives nothing any more.
    #[error("the object store is closed ({reason}): check its disk, then restart")]
    Closed {
        /// Why.
        reason: String,
    },
    /// Keys and certificates cannot be had.
    #[error("cannot load or create keys and certificates")]
    Pki(#[from] rest::pki::PkiError),
    /// What is said about the OpenID Connect provider cannot be used.
    #[error("cannot use the OpenID Connect provider: check --oidc-issuer-url and --oidc-ca-file")]
    Oidc(#[source] apiserver::outbound::Error),
    /// The API server does not start.
    #[error("cannot start the API server")]
    ApiServer(#[from] apiserver::server::Error),
    /// A client cannot be made.
    #[error("cannot create a client")]
    Client(#[from] kubeio::Error),
    /// An object that the fleet needs cannot be made.
    #[error("cannot create {object}")]
    Object {
        /// Which object.
        object: String,
        /// Why.
        #[source]
        source: kubeio::Error,
    },
    /// A part of the fleet failed.
    #[error(transparent)]
    Task(#[from] runtime::TaskError),
    /// Not everything was ready in time.
    #[error("not ready within {seconds} s: {missing}")]
    NotReady {
        /// How long was waited.
        seconds: u64,
        /// What is missing.
        missing: String,
    },
    /// What is printed cannot be written.
    #[error("cannot write the output")]
    Output(#[source] io::Error),
}
