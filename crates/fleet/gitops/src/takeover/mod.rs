//! What commands do in the clusters of a root, before it takes them over from Flux or Argo CD and to hand them back.
//!
//! [`member`] reaches a cluster, `flux` and [`argocd`] read and write the tool's own objects there, and [`HandBack`] has the steps.

pub mod argocd;
mod flux;
mod hand_back;
pub mod member;

pub use self::hand_back::{HandBack, HandBackError};
