use std::io;
use std::path::PathBuf;

/// The reason that a fleet fails to start, or stops.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The feature gates are invalid.
    #[error(transparent)]
    Gates(#[from] fleet_api::gates::GateError),
    /// The controllers' configuration is invalid.
    #[error(transparent)]
    Controllers(#[from] controllers::ConfigError),
    /// The data directory cannot be used.
    #[error("cannot use the data directory {path:?}")]
    Directory {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Another process uses the data directory.
    #[error(
        "the data directory {path:?} is in use by {holder}: stop that first, or choose another with --data-dir"
    )]
    Locked {
        path: PathBuf,
        /// The holder of the lock.
        holder: String,
    },
    /// A newer release has written the data directory.
    #[error(
        "Tombolo {release} has written {path:?}, and this is {current}: start that release, or `tombolo restore` a backup \
         from before the upgrade",
        current = crate::release::CURRENT
    )]
    NewerRelease { path: PathBuf, release: String },
    /// The search database cannot be opened.
    #[error("cannot open the search database")]
    Catalog(#[from] catalog::Error),
    /// A file cannot be used.
    #[error("cannot use the file {path:?}")]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// An `EncryptionConfiguration` is invalid.
    #[error("cannot use the encryption configuration {path:?}: {problem}")]
    Encryption {
        path: PathBuf,
        /// What is wrong, and in which field.
        problem: String,
    },
    /// The backup file already exists.
    #[error("the file {path:?} already exists: choose another name, or overwrite it with --force")]
    Exists { path: PathBuf },
    /// A file is not a complete backup.
    #[error("cannot use the backup {path:?}")]
    Archive {
        path: PathBuf,
        #[source]
        source: store::archive::ArchiveError,
    },
    /// A backup is complete, but is not that of a hub.
    #[error("{path:?} is not the backup of a hub: it has no {missing:?}")]
    Incomplete {
        path: PathBuf,
        /// The missing entry.
        missing: String,
    },
    /// The target directory of a restore is not empty.
    #[error("{path:?} is not empty ({names}): choose a new directory with --data-dir")]
    NotEmpty {
        path: PathBuf,
        /// The names of its entries.
        names: String,
    },
    /// There is no hub to back up.
    #[error("there is no hub in {path:?}: set --data-dir to the data directory of `tombolo up`")]
    NoHub { path: PathBuf },
    /// The address cannot be listened on.
    #[error("cannot listen on {address}; choose another address with --listen")]
    Listen {
        address: String,
        #[source]
        source: io::Error,
    },
    /// The object store cannot be opened.
    #[error("cannot open the object store in {path:?}")]
    Store {
        path: PathBuf,
        #[source]
        source: store::OpenError,
    },
    /// The object store has closed and serves no more requests.
    #[error("the object store is closed ({reason}): check its disk, then restart")]
    Closed { reason: String },
    /// Keys and certificates cannot be loaded or created.
    #[error("cannot load or create keys and certificates")]
    Pki(#[from] kube_http::pki::PkiError),
    /// The OpenID Connect configuration cannot be used.
    #[error("cannot use the OpenID Connect provider: check --oidc-issuer-url and --oidc-ca-file")]
    Oidc(#[source] apiserver::outbound::Error),
    /// The API server does not start.
    #[error("cannot start the API server")]
    ApiServer(#[from] apiserver::server::Error),
    /// A client cannot be created.
    #[error("cannot create a client")]
    Client(#[from] k8s_client::Error),
    /// An object that the fleet needs cannot be created.
    #[error("cannot create {object}")]
    Object {
        object: String,
        #[source]
        source: k8s_client::Error,
    },
    /// A supervised task failed.
    #[error(transparent)]
    Task(#[from] runtime::TaskError),
    /// Not everything was ready in time.
    #[error("not ready within {seconds} s: {missing}")]
    NotReady {
        /// The timeout.
        seconds: u64,
        /// What was not ready.
        missing: String,
    },
    /// The output cannot be written.
    #[error("cannot write the output")]
    Output(#[source] io::Error),
}
