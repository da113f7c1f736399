//! Problems of the hub itself.

use crate::model::{Problem, Severity};

/// The state that the hub reports. Anything that it cannot report, or that the user may not read, counts as healthy.
#[derive(Debug, Clone, Default)]
pub struct HubState {
    /// Whether the embedded control plane rejects writes for lack of space.
    pub is_disk_full: bool,
    /// The error with which searches fail.
    pub search_error: Option<String>,
}

pub(crate) fn check(hub: &HubState, problems: &mut Vec<Problem>) {
    let mut add = |reason, summary: &str, cause: &str| {
        problems.push(Problem {
            causes: vec![cause.to_owned()],
            ..Problem::new(Severity::Error, reason, "Hub", Vec::new(), summary.to_owned())
        });
    };
    if hub.is_disk_full {
        let cause =
            "it accepts only deletions and small updates: free or add space on the disk of its --data-dir";
        add("HubDiskFull", "the hub's disk is full", cause);
    }
    if let Some(cause) = &hub.search_error {
        add("SearchUnavailable", "search is unavailable", cause);
    }
}
