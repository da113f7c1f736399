//! What new content waits for: the rest of its change set, and the Subscriptions that it depends on.

pub mod change_set;
pub mod dependencies;
pub mod receivers;
