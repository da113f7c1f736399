//! The health checks of a control plane, under the names that probes and scripts for kube-apiserver ask for.
//!
//! There each step of the start has a check. Here the start is one step, so all those names are aliases of one check:
//! it is there once the start is over, and passes while the store, on which all that was started depends, answers.

use source::{Key, Resource};

use crate::health::Kind;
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
    let add = |name: &str, kind| {
        let source = server.source().clone();
        server.health().add(name, kind, move || {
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
    };
    for name in ["etcd", "log", "autoregister-completion"] {
        add(name, Kind::Live);
    }
    for hook in HOOKS {
        add(&format!("poststarthook/{hook}"), Kind::Live);
    }
    add("informer-sync", Kind::Ready);
}
