//! Node autonomy: the Pods of an edge node survive the loss of its link to the cloud. [`Autonomy::of`] decides whether
//! a node is autonomous, for [`binding`], [`lifecycle`] and the [`endpoints`] webhooks alike.

pub mod binding;
pub mod endpoints;
pub mod lifecycle;
pub mod monitor;
pub mod offline_ready;

pub use edge_api::autonomy::Autonomy;

use crate::upgrade::condition;

const NOT_READY_TAINT: &str = "node.kubernetes.io/not-ready";
const UNREACHABLE_TAINT: &str = "node.kubernetes.io/unreachable";
