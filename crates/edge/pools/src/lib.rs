//! Runs the node pool controllers and their webhooks.
