//! How a caller follows an operation while it runs, and is asked before it deletes data.

use fleet_api::feed::Feed;
use fleet_client::SubscriptionName;
use fleet_client::resolve::ObjectRef;

use crate::write::WriteResult;

/// Why an observer stops an operation, such as a closed output or a declined question.
pub type ObserverError = Box<dyn std::error::Error + Send + Sync>;

/// A step of an operation.
pub enum Event<'a> {
    /// An object was written, or would be in a dry run.
    Written {
        /// `KIND.GROUP/NAME`.
        title: &'a str,
        result: WriteResult,
    },
    /// An override is deleted, because the applied objects no longer include it.
    OverridePruned(&'a Feed),
    /// A feed leaves its Subscription, because the applied objects no longer include it.
    FeedDropped {
        feed: &'a Feed,
        subscription: &'a SubscriptionName,
    },
    /// A selection matches no object.
    NothingSelected,
    /// An object is not deleted with its application, because another Subscription uses it.
    Kept {
        /// `KIND.GROUP/NAME`.
        name: &'a str,
        /// `NAMESPACE/NAME` of that Subscription.
        user: &'a str,
    },
    /// An object is gone, or would be deleted in a dry run.
    Deleted {
        object: &'a ObjectRef,
        /// `KIND.GROUP/NAME`.
        name: &'a str,
    },
    /// A deleted object still exists.
    Terminating {
        object: &'a ObjectRef,
        /// `KIND.GROUP/NAME`.
        name: &'a str,
        /// What it waits for, if that is worth reporting: it is new, and the wait is long or over.
        blocker: Option<&'a str>,
        /// Whether the operation stops waiting for it.
        is_last: bool,
    },
}

/// Follows an operation. An error stops the operation, which returns it as [`Error::Observer`](crate::Error::Observer).
pub trait Observer: Send {
    /// # Errors
    /// To stop the operation.
    fn notify(&mut self, event: Event<'_>) -> Result<(), ObserverError>;

    /// Whether [`Self::confirm`] asks anyone. If not, the operation does not read what would be lost.
    fn asks(&self) -> bool {
        false
    }

    /// Whether the user agrees to the losses that [`Self::confirm`] lets pass. An undo deletes data only then.
    fn has_consent(&self) -> bool {
        self.asks()
    }

    /// Called before the first write that deletes data in member clusters, with a line for each loss.
    ///
    /// # Errors
    /// To cancel the operation.
    fn confirm(&mut self, _heading: &str, _losses: &[String]) -> Result<(), ObserverError> {
        Ok(())
    }
}

/// The observer of a controller.
pub struct Unattended;

impl Observer for Unattended {
    fn notify(&mut self, _: Event<'_>) -> Result<(), ObserverError> {
        Ok(())
    }
}

/// The observer of a caller that has shown the losses to the user, who has agreed.
pub struct Confirmed;

impl Observer for Confirmed {
    fn notify(&mut self, _: Event<'_>) -> Result<(), ObserverError> {
        Ok(())
    }

    fn has_consent(&self) -> bool {
        true
    }
}
