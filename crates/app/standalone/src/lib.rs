//! Composes Tombolo's components in one process: [`up()`] and [`serve_search`]. This crate has no business logic of its
//! own.

mod applications;
mod audit;
mod authors;
mod backup;
mod backup_schedule;
mod certificates;
mod data_dir;
mod demo;
mod demo_edge;
mod demo_source;
mod encryption;
mod ensure;
mod error;
pub mod fleet;
mod hub_roles;
mod member;
mod plane;
mod pools;
mod release;
mod search;
mod settings;
mod signer;
mod up;

pub use agent::HttpsHub;
pub use apiserver::audit::{Policy as AuditPolicy, Rotation};
pub use apiserver::authn::{OidcConfig, SigningAlgorithm};
pub use audit::AuditSettings;
pub use backup::{BACKUP_PATH, BackupSource, ExistingFile, Restored, backup, restore};
pub use backup_schedule::BackupSchedule;
pub use data_dir::DataDir;
pub use demo_source::demo_repository;
pub use ensure::{EnsureCounts, ensure};
pub use error::Error;
pub use hub_roles::Role;
pub use member::{MemberConfig, start_member};
pub use plane::{ControlPlane, PER_PAIR, write_guard};
pub use search::{SearchConfig, SearchPart, serve_search};
pub use settings::Settings;
pub use store::archive::Contents;
pub use up::{CONSOLE_FILE, ConsoleAccess, UpConfig, up};
