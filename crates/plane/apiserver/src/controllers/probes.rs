//! The health checks of a control plane, under the names that probes and scripts for kube-apiserver ask for.
//!
//! `etcd` asks the store. The others stand for steps of the start, which is one step here, or for a part that has no
//! check: they are there, and pass, once the start is over.

use rest::health::Kind;
use source::{Key, Resource};

use crate::server::ApiServer;

const HOOKS: [&str; 16] = [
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

/// Adds the checks to a server whose start is over.
pub(super) fn add(server: &ApiServer) {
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
    let add = |name: &str, kind| server.health().add(name, kind, || Box::pin(async { Ok(()) }));
    for name in ["log", "autoregister-completion"] {
        add(name, Kind::Live);
    }
    for hook in HOOKS {
        add(&format!("poststarthook/{hook}"), Kind::Live);
    }
    add("informer-sync", Kind::Ready);
}
