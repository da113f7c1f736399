//! Lets the controller decide on Helm's writes while Helm runs.
//!
//! Only Helm knows what a chart renders in a cluster. It stores that as a new revision before it runs a hook or changes
//! an object, which is the last moment to see what existed before.

use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

/// A write that Helm is about to make.
pub enum Write {
    /// It creates this Secret of a new revision.
    Revision(Value),
    /// It deletes this live object.
    Delete(Value),
    /// It reads this path. After a new revision and its first hooks, that precedes the update of an object.
    Update(String),
    /// Its patch removes `spec.replicas` from the object at this path. Skipping that leaves the rest of the patch.
    Unscale(String),
}

/// The decision on a [`Write`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The write is made.
    Allow,
    /// The write is not made, and Helm sees it succeed.
    Skip,
    /// Like [`Self::Skip`] for the deletion of a hook, whose creation then updates it.
    Update,
    /// The write fails.
    Refuse,
}

pub(crate) type Requests = mpsc::Receiver<(Write, oneshot::Sender<Verdict>)>;

/// The way to the controller for one run of Helm. The default allows everything.
#[derive(Clone, Default)]
pub struct Admission(Option<mpsc::Sender<(Write, oneshot::Sender<Verdict>)>>);

impl Admission {
    pub(crate) fn channel() -> (Self, Requests) {
        let (sender, requests) = mpsc::channel(1);
        (Self(Some(sender)), requests)
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Waits for the decision on a write.
    pub async fn review(&self, write: Write) -> Verdict {
        let Some(sender) = &self.0 else {
            return Verdict::Allow;
        };
        let (reply, verdict) = oneshot::channel();
        match sender.send((write, reply)).await {
            Ok(()) => verdict.await.unwrap_or(Verdict::Refuse),
            Err(_) => Verdict::Refuse,
        }
    }
}
