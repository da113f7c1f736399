//! Lets the member clusters decide about the templates that the built-in tables refuse. They may run a newer Kubernetes, or
//! have a feature gate.
//!
//! [`kinds`] learns the new kinds, [`recipients`] finds the clusters that may be asked about a template, and [`verdict`]
//! asks them. The caller's permissions are checked before, on the hub.

pub(super) mod kinds;
pub(super) mod recipients;
pub(super) mod verdict;

use std::time::Duration;

/// How long one cluster may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);
