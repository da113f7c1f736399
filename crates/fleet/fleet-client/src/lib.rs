//! Reaches a hub: finds its kubeconfig, resolves the names of kinds, clusters and Subscriptions, and lists objects, for a
//! Team's members through the hub's view of their Teams. The entry type is [`Hub`]. It changes nothing and prints nothing.

pub mod clusters;
pub mod definitions;
mod error;
mod hub;
pub mod informers;
mod lister;
mod member;
pub mod resolve;
mod scope;
mod selector;
pub mod subscriptions;
pub mod teams;
mod text;

pub use error::Error;
pub use hub::{Endpoint, Hub, HubLocation};
pub use lister::{Lister, Objects};
pub use member::member_client;
pub use scope::{Namespaces, Scope};
pub use selector::parse_selector;
pub use subscriptions::SubscriptionName;
pub use text::sanitize;
