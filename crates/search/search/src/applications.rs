//! What search needs to know about the system that delivers objects. Search keeps each object's marks and owner, and
//! asks [`Applications`] what the marks mean.

use std::fmt::Debug;
use std::sync::Arc;

use futures::future::BoxFuture;
use serde_json::Value;

/// What an object says about its delivery, by keys that only [`Applications`] knows.
pub type Marks = Vec<(&'static str, String)>;

/// An object's identity and marks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarkedObject {
    pub group: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub marks: Marks,
}

/// The meaning of an object's marks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Claim {
    Delivered {
        /// Each Subscription as `NAMESPACE/NAME`, or only its name if that is all that is known.
        applications: Vec<Arc<str>>,
        /// The application has dropped the object, which waits for deletion.
        is_retained: bool,
    },
    /// The system that delivers, or an application, needs it.
    System,
    /// Somebody may have delivered it.
    Unknown,
}

/// The applications of a fleet.
pub trait Applications: Debug + Send + Sync {
    /// Reads the marks from an object's `apiVersion`, `kind` and `metadata`.
    fn marks(&self, object: &Value) -> Marks;

    /// Waits until the inventories are current, and returns each application as `NAMESPACE/NAME`, or why it cannot.
    /// Search calls it only if a cluster is a member of the fleet.
    fn names(&self) -> BoxFuture<'_, Result<Vec<Arc<String>>, String>>;

    /// Returns the inventory of the member with this cluster namespace, which is empty for any other cluster. It is the
    /// same allocation until it changes.
    fn inventory(&self, cluster_namespace: &str) -> Arc<dyn Inventory>;
}

/// What has been delivered to one cluster.
pub trait Inventory: Debug + Send + Sync {
    /// `is_past` says that the object has been deleted or has changed since. `at` asks for a time in the history, in
    /// microseconds.
    fn claim(&self, object: &MarkedObject, is_past: bool, at: Option<i64>) -> Option<Claim>;

    /// The applications that may have custom objects in the cluster.
    fn with_custom_objects(&self) -> Vec<&str>;
}
