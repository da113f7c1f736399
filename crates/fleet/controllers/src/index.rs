//! Looking up cached objects by what they belong to.

use std::sync::Arc;

use api::entry::Digest;
use serde_json::Value;

/// What an object belongs to, or uses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tie {
    /// The object with this uid.
    Uid(String),
    /// A namespace.
    Namespace(String),
    /// A cluster, by its name.
    Cluster(String),
    /// A template: kind, namespace, name.
    Feed(String, String, String),
    /// A payload.
    Payload(Digest),
    /// A Subscription: namespace, name.
    Subscription(String, String),
    /// Those that take effect together, by what their annotation says.
    ChangeSet(String),
}

/// The objects of an informer by their ties.
pub(crate) type Index<V = Arc<Value>> = kubeio::controller::Index<Tie, V>;
