//! What a person's commands do, against a hub: templates (apply, get, scale, delete…), clusters and the way into them,
//! and the manifests that prepare a parent or a child. Every command writes to the given output and returns an
//! [`Error`] that says what to do next; parsing command lines is the binary's business.

mod applied;
mod apply;
mod clusters;
mod confirm;
mod dangling;
mod delete;
mod diff;
mod edit;
mod error;
mod explain;
mod find;
mod get;
mod history;
mod hold;
mod hub;
mod import_test;
mod join;
mod kept;
mod kubeconfig;
mod leave;
mod lister;
mod losses;
mod manifests;
mod member;
mod membership;
mod node_kubeconfig;
mod objects;
mod output;
mod plan;
mod resolve;
mod rollout;
mod scale;
mod scope;
mod status;
mod subscription;
mod text;
mod three_way;
mod version;
mod wanted;
mod words;

pub use apply::{ApplyOptions, Prune, Tracking, WriteOptions, apply, create};
pub use clusters::{ClusterListing, clusters, label_clusters, tunnels};
pub use confirm::Confirm;
pub use delete::{Cascade, Deletion, Trial, delete};
pub use diff::diff;
pub use edit::edit;
pub use error::Error;
pub use explain::{Explanation, explain};
pub use find::{
    Find, History as FindHistory, Mode as FindMode, Output as FindOutput, Searched, cluster_of, find,
    search_error, search_kubeconfig, search_path, short_status,
};
pub use get::{Listing, api_resources, get};
pub use history::{undo, undo_target};
pub use hub::{Hub, Place};
pub use import_test::{ImportFiles, import_test};
pub use join::{JoinOptions, ParentUrl, check_version, join};
pub use kubeconfig::{kubeconfig, templates_kubeconfig};
pub use leave::{Brought, leave};
pub use lister::{Lister, Objects};
pub use manifests::{crds, install, print as print_manifests, print_rights, search_crds};
pub use member::{KubectlWords, in_member};
pub use membership::{Scheduling, cordon, remove_cluster};
pub use node_kubeconfig::node_kubeconfig;
pub use objects::{Source, read};
pub use output::Format;
pub use plan::{Intent, PlanOptions, changed_fields, plan};
pub use resolve::{Selection, Target, Which};
pub use rollout::{Follow, Order, rollout_history, rollout_order, rollout_status};
pub use scale::scale;
pub use scope::Namespaces;
pub use status::{Causes, StatusOptions, Suspects, member_client, read_snapshot, status};
pub use subscription::{ClusterSelector, Subscribe, SubscriptionName};
pub use text::decode_text;
pub use version::version;
pub use words::{Existing, Words, annotate, label};
