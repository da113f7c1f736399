//! Finalizers.

/// On every application object, and on the credentials that a member publishes.
pub const APP: &str = "apps.clusternet.io/finalizer";
/// On a Manifest or HelmChart that is in use.
pub const FEED_PROTECTION: &str = "apps.clusternet.io/feed-protection";
/// On every ManagedCluster, so that the controllers deregister it before it is deleted. A Tombolo extension.
pub const DEREGISTRATION: &str = "clusters.clusternet.io/deregistration";
