//! Whether the link to the hub is metered, and the longer intervals that then apply.

use std::time::Duration;

use fleet_api::proxies::METERED_ANNOTATION;
use k8s_client::Cache;
use machinery::meta;
use tokio::sync::watch;

/// The shortest interval between status reports without a change.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_mins(15);
/// The interval between the tunnel's pings. Many load balancers close a connection that is idle for 60 s.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(50);
/// The interval between checks of the hub's CA, of its features and of the published credential.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_hours(1);

/// Whether the link is metered now.
pub(crate) type Metered = watch::Receiver<bool>;

/// Follows the ManagedCluster's annotation. Without a valid one, the initial value applies. Never returns.
pub(crate) async fn follow(own_cluster: &Cache, metered: &watch::Sender<bool>) {
    let (flag, mut changes) = (*metered.borrow(), own_cluster.subscribe());
    loop {
        let cluster = own_cluster.list().pop();
        let value = cluster
            .as_ref()
            .and_then(|it| meta::annotation(it, METERED_ANNOTATION));
        let annotated = value.and_then(|it| it.trim().to_lowercase().parse().ok());
        if let (Some(value), None) = (value, annotated) {
            tracing::warn!(
                annotation = METERED_ANNOTATION,
                value,
                "ignoring an annotation of the ManagedCluster: expected true or false"
            );
        }
        let is_metered = annotated.unwrap_or(flag);
        metered.send_if_modified(|current| std::mem::replace(current, is_metered) != is_metered);
        changes.next().await;
    }
}
