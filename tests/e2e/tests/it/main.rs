//! The end-to-end tests. All but [`serial`] run in parallel: each has its own processes, folders and ports.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod aggregation;
mod apply;
mod charts;
mod charts_bench;
mod cluster_access;
mod commands;
mod compromised;
mod console;
mod definitions;
mod delivery;
mod edge;
mod embedded;
mod first_hour;
mod handover;
mod hangup;
mod hostile;
mod identities;
mod ipv6;
mod killed;
mod membership;
mod mixed;
mod overrides;
mod placement;
mod pools;
mod pre_pull;
mod programs;
mod real_kubernetes;
mod recovery;
mod restored_etcd;
mod rollouts;
mod search;
mod secret_values;
mod self_registered;
mod serial;
mod skew;
mod status;
mod systemd;
mod teams;
mod templates;
mod templates_endpoint;
mod traffic_bench;
mod versions;
mod webhooks;
mod whole;
