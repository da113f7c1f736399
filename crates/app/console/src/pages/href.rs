//! The URLs of the pages.

use fleet_status::overview;
use k8s_client::query_string;
use machinery::meta;
use serde_json::Value;

/// Takes a ManagedCluster or a PediaCluster.
pub(crate) fn cluster(cluster: &Value) -> String {
    format!("/clusters/{}", overview::qualified_name(cluster))
}

pub(crate) fn application(subscription: &Value) -> String {
    format!("/applications/{}", overview::qualified_name(subscription))
}

pub(crate) fn search(query: &str) -> String {
    format!("/search{}", query_string(&[("q", query)]))
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Object<'a> {
    pub(crate) cluster: &'a str,
    pub(crate) api_version: &'a str,
    pub(crate) kind: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) name: &'a str,
}

impl<'a> Object<'a> {
    pub(crate) fn new(cluster: &'a str, object: &'a Value) -> Self {
        Self {
            cluster,
            api_version: meta::api_version(object),
            kind: meta::kind(object),
            namespace: meta::namespace(object),
            name: meta::name(object),
        }
    }

    pub(crate) fn href(self) -> String {
        let parameters = [
            ("cluster", self.cluster),
            ("apiVersion", self.api_version),
            ("kind", self.kind),
            ("namespace", self.namespace),
            ("name", self.name),
        ];
        format!("/object{}", query_string(&parameters))
    }
}
