//! Pure functions that compute a ManagedCluster's status from snapshots of the member.

mod apis;
mod cidr;
mod labels;
mod nodes;
mod ready;
mod status;

pub(crate) use self::apis::served_apis;
pub use cidr::{Cidrs, find as find_cidrs};
pub use labels::{changes as label_changes, promote};
pub use nodes::{statistics, sums};
pub use ready::ready;
pub use status::{Health, Snapshot, Usage, status};
