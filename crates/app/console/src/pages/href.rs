//! The URLs of the pages.

use fleet_api::feed::Feed;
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

/// The logs of an application, in all its clusters or of one workload in one.
pub(crate) fn logs(subscription: &Value, workload: Option<Object<'_>>) -> String {
    let path = workload.map_or("/logs?".to_owned(), |it| it.at("/logs") + "&");
    format!("{path}application={}", overview::qualified_name(subscription))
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

    pub(crate) fn of_feed(cluster: &'a str, feed: &'a Feed) -> Self {
        Self {
            cluster,
            api_version: &feed.api_version,
            kind: &feed.kind,
            namespace: &feed.namespace,
            name: &feed.name,
        }
    }

    pub(crate) fn feed(self) -> Feed {
        let [api_version, kind, namespace, name] =
            [self.api_version, self.kind, self.namespace, self.name].map(str::to_owned);
        Feed {
            kind,
            api_version,
            namespace,
            name,
        }
    }

    /// Returns the query for this object in all clusters. A kind that ends with a dot is in the core group.
    pub(crate) fn query(self) -> String {
        let (kind, group) = (self.kind.to_lowercase(), find::group_of(self.api_version));
        let scope = if self.namespace.is_empty() { "" } else { " ns:" };
        format!("kind:{kind}.{group}{scope}{} name:{}", self.namespace, self.name)
    }

    pub(crate) fn href(self) -> String {
        self.at("/object")
    }

    /// Returns the URL of another page about the object.
    pub(crate) fn at(self, path: &str) -> String {
        let parameters = [
            ("cluster", self.cluster),
            ("apiVersion", self.api_version),
            ("kind", self.kind),
            ("namespace", self.namespace),
            ("name", self.name),
        ];
        format!("{path}{}", query_string(&parameters))
    }
}
