//! Health checks under the names that kube-apiserver's probes and scripts expect.
//!
//! Only the `etcd` check does any work: it queries the store. The other checks are registered once startup is
//! complete, and always pass. They stand for kube-apiserver's startup steps, which are a single step in this server,
//! or for components that have nothing to check.

use kube_http::health::Kind;
use storage_api::{Key, Resource};

use crate::server::ApiServer;

const POST_START_HOOKS: [&str; 16] = [
    "apiservice-openapi-controller",
    "apiservice-registration-controller",
    "apiservice-status-local-available-controller",
    "apiservice-status-remote-available-controller",
    "bootstrap-controller",
    "crd-informer-synced",
    "generic-apiserver-start-informers",
    "kube-apiserver-autoregistration",
    "scheduling/bootstrap-system-priority-classes",
    "start-apiextensions-controllers",
    "start-apiextensions-informers",
    "start-apiserver-admission-initializer",
    "start-cluster-authentication-info-controller",
    "start-kube-aggregator-informers",
    "start-service-ip-repair-controllers",
    "start-system-namespaces-controller",
];

/// Registers the checks once startup is complete.
pub(super) fn register_health_checks(server: &ApiServer) {
    let source = server.source().clone();
    server.health().add("etcd", Kind::Live, move || {
        let source = source.clone();
        Box::pin(async move {
            let key = Key::new(&Resource::new("", "namespaces"), "", "default");
            source
                .get(&key)
                .await
                .map(drop)
                .map_err(|error| error.to_string())
        })
    });
    let add_passing_check = |name: &str, kind| server.health().add(name, kind, || Box::pin(async { Ok(()) }));
    for name in ["log", "autoregister-completion"] {
        add_passing_check(name, Kind::Live);
    }
    for hook in POST_START_HOOKS {
        add_passing_check(&format!("poststarthook/{hook}"), Kind::Live);
    }
    add_passing_check("informer-sync", Kind::Ready);
}
