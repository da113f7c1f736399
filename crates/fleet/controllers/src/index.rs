//! Indexes of cached objects by what they belong to or use.

/// Something that an object belongs to or uses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IndexKey {
    /// The object with this uid.
    Uid(String),
    Namespace(String),
    /// The terminating objects of a namespace.
    Terminating(String),
    /// The Descriptions that have jobs of their own.
    NeedsReconcile,
    /// A cluster, by its name.
    Cluster(String),
    /// A template: kind, namespace, name.
    Feed(String, String, String),
    /// The Bases with [this list of feeds](distribution::rows::feed_list_id).
    FeedList(u64),
    /// The Descriptions that reference payloads.
    HasPayloads,
    /// A Subscription: namespace, name.
    Subscription(String, String),
    /// The heartbeat after which a wave waits for the next: cluster namespace, time.
    Heartbeat(String, String),
    /// A change set, by the value of its annotation.
    ChangeSet(String),
}

/// The objects of an informer by [`IndexKey`].
pub(crate) type Index<V = std::sync::Arc<serde_json::Value>> = k8s_client::controller::Index<IndexKey, V>;
