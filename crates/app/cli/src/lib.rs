//! Implements the CLI commands that talk to a hub: managing templates (apply, get, scale, delete…), managing and
//! accessing clusters, and printing the manifests that prepare a hub or a member. Every command writes to the given
//! output and returns an [`Error`] that suggests what to do next. The binary parses the command line.

mod agent_upgrade;
mod apply;
mod chart;
mod clusters;
mod confirm;
mod diff;
mod edit;
mod error;
mod explain;
mod find;
mod get;
mod history;
mod import_test;
mod join;
mod kubeconfig;
mod leave;
mod logs;
mod manifests;
mod member;
mod membership;
mod messages;
mod metadata;
mod node_kubeconfig;
mod objects;
mod output;
mod pause;
mod plan;
mod progress;
mod purge;
pub mod recovery;
mod rollout;
pub mod roots;
mod scale;
mod shell;
pub mod sources;
mod status;
mod sync;
mod terminal;
mod version;

pub use agent_upgrade::upgrade_agents;
pub use apply::{ApplyOptions, DeleteFlags, WriteOptions, apply, create, delete};
pub use chart::ChartOptions;
pub use clusters::{ClusterListOptions, clusters, label_clusters};
pub use confirm::Confirm;
pub use diff::diff;
pub use edit::edit;
pub use error::Error;
pub use explain::explain;
pub use find::{
    Coverage, FindOptions, History as FindHistory, Mode as FindMode, Output as FindOutput, find,
    search_kubeconfig,
};
pub use get::{GetOptions, api_resources, get};
pub use import_test::{ImportFiles, import_test};
pub use join::{HubUrl, JoinOptions, check_version, join};
pub use kubeconfig::{OidcLogin, kubeconfig, oidc_kubeconfig, templates_kubeconfig};
pub use leave::{DeliveredObjects, leave};
pub use logs::{LogsOptions, logs};
pub use manifests::{crds, print as print_manifests, print_rbac, search_crds};
pub use member::{KubectlArgs, run_in_member};
pub use membership::{cordon, remove_cluster};
pub use messages::parse_selector;
pub use metadata::edit_metadata;
pub use node_kubeconfig::node_kubeconfig;
pub use objects::{Source, read};
pub use output::Format;
pub use pause::{PauseOptions, pause, resume};
pub use plan::{PlanFormat, plan, plan_source, render};
pub use purge::purge;
pub use rollout::{Follow, rollout_action, rollout_approve, rollout_history, rollout_status};
pub use scale::scale;
pub use status::{StatusOptions, status};
pub use sync::sync;
pub use version::version;
