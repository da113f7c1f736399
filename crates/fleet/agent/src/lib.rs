//! The agent that runs in a member cluster. It registers with the hub, reports status, keeps the tunnel open and
//! applies its Descriptions with the `deployer` crate.
//!
//! Decisions are pure functions over snapshots ([`identity`], [`registration`], [`report`], …), and the loops around
//! them hold the clients. The caller passes in all clients and connectors, so the same code runs in a simulation.
//! Scheduling, overrides and the hub's side of registration are elsewhere.

mod config;
mod credentials;
mod demand;
mod error;
mod exchange;
mod exports;
pub mod fuzz;
mod heartbeat;
mod https_hub;
mod hub;
pub mod identity;
mod informers;
mod leave;
mod metered;
mod metrics;
mod payloads;
mod predictor;
mod problems;
mod recovery;
pub mod registration;
mod renewal;
pub mod report;
mod run;
mod sealing_key;
mod session;
mod standby;
mod tunnel;
pub mod upgrade;

pub use config::{Config, Gates, LabelPromotion, PredictorConfig};
pub use error::{ConfigError, Error};
pub use https_hub::HttpsHub;
pub use hub::{Credential, HubConnector};
pub use leave::{LeaveOptions, LeaveReport, leave};
pub use metrics::Metrics;
pub use run::{MemberCluster, run};
