//! The health of a fleet, for `tombolo status`, the console and Prometheus.
//!
//! [`read_snapshot`] and [`UnavailableItems`] fill a snapshot from the hub and a sample of its members. [`overview`],
//! which is pure, turns it into a report, and [`monitoring`] exports that as gauges. [`logs`] reads
//! the logs of an application's pods.

pub mod logs;
pub mod monitoring;
pub mod overview;
mod read;

pub use read::{Causes, UnavailableItems, read_snapshot, read_with_causes, selected_by};
