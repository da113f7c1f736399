//! Implements the CLI commands that talk to a hub: managing templates (apply, get, scale, delete…), managing and
//! accessing clusters, and printing the manifests that prepare a hub or a member. Every command writes to the given
//! output and returns an [`Error`] that suggests what to do next. The binary parses the command line.

mod applied;
mod apply;
mod chart;
mod clusters;
mod confirm;
mod dangling;
mod data_loss;
mod delete;
mod desired;
mod diff;
mod edit;
mod error;
mod explain;
mod find;
mod get;
mod history;
mod hold;
mod import_test;
mod join;
mod kept_objects;
mod kubeconfig;
mod leave;
mod manifests;
mod member;
mod membership;
mod metadata;
mod node_kubeconfig;
mod objects;
mod output;
mod plan;
mod preview;
mod rollout;
mod scale;
mod shared_feed;
pub mod sources;
mod status;
mod subscription;
mod sync;
mod teams;
mod text;
mod three_way;
mod version;

pub use apply::{ApplyOptions, Prune, Tracking, WriteOptions, apply, create};
pub use chart::ChartOptions;
pub use clusters::{ClusterListOptions, clusters, label_clusters};
pub use confirm::Confirm;
pub use delete::{Cascade, DeleteFlags, DryRunMode, delete};
pub use diff::diff;
pub use edit::edit;
pub use error::Error;
pub use explain::{Explanation, explain};
pub use find::{
    Coverage, FindOptions, History as FindHistory, Mode as FindMode, Output as FindOutput, cluster_of,
    export, find, recent_changes, search_error, search_kubeconfig, search_path, short_status,
};
pub use get::{GetOptions, api_resources, get};
pub use history::{
    ObjectChange, preview_undo, record_revision, revision_changes, revision_log, undo, undo_target,
};
pub use fleet_client::clusters::tunnels;
pub use fleet_client::resolve::{SelectBy, Selection, Target};
pub use fleet_client::{Hub, HubLocation, Lister, Namespaces, Objects, SubscriptionName};
pub use import_test::{ImportFiles, import_test};
pub use join::{HubUrl, JoinOptions, check_version, join};
pub use kubeconfig::{kubeconfig, templates_kubeconfig};
pub use leave::{DeliveredObjects, leave};
pub use manifests::{crds, print as print_manifests, print_rbac, search_crds};
pub use member::{KubectlArgs, run_in_member};
pub use membership::{Scheduling, cordon, remove_cluster};
pub use metadata::{ExistingValues, MetadataChanges, MetadataField, edit_metadata};
pub use node_kubeconfig::node_kubeconfig;
pub use objects::{Source, parse, read};
pub use output::Format;
pub use plan::{Intent, PlanOptions, changed_fields, plan, render};
pub use preview::Preview;
pub use rollout::{
    Follow, RolloutOperation, rollout_action, rollout_approve, rollout_history, rollout_status,
    
};
pub use scale::{ScalableTemplate, scale};
pub use status::{Causes, StatusOptions, UnavailableItems, hub_state, member_client, read_snapshot, status};
pub use subscription::{ClusterSelector, SubscriptionArgs};
pub use sync::sync;
pub use text::decode_text;
pub use version::version;
