//! How the proxy serves a request, decided from its verb, path and parameters. The entry point is [`Request::route`].

/// The query parameters that the proxy understands in a read. A read with any other parameter is only forwarded,
/// because that parameter could change the response.
const READ_PARAMETERS: [&str; 13] = [
    "allowWatchBookmarks",
    "continue",
    "fieldSelector",
    "includeObject",
    "labelSelector",
    "limit",
    "pretty",
    "resourceVersion",
    "resourceVersionMatch",
    "sendInitialEvents",
    "timeout",
    "timeoutSeconds",
    "watch",
];

/// The parts of a request that decide its route. Path segments are percent-decoded.
#[derive(Debug, Clone, Copy, Default)]
pub struct Request<'a> {
    /// The Kubernetes verb; the lower-case method for a non-resource path.
    pub verb: &'a str,
    /// The path as sent.
    pub path: &'a str,
    /// The API group, empty for core.
    pub group: &'a str,
    pub version: &'a str,
    /// The plural resource name, empty for a non-resource path.
    pub resource: &'a str,
    /// The subresource, if any.
    pub subresource: &'a str,
    /// The namespace, if any.
    pub namespace: &'a str,
    /// The object's name, if any.
    pub name: &'a str,
    pub parameters: &'a [&'a str],
}

/// How a request is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// Discovery, OpenAPI or `/version`: forwarded and stored.
    Document,
    /// A read of one object.
    Get,
    /// A read of a collection.
    List,
    /// A watch, served from a shared stream.
    Watch,
    /// A TokenRequest: forwarded, or signed locally while offline.
    Token,
    /// A TokenReview or an access review: forwarded and stored.
    Review,
    /// A create, update or patch of an object or its status.
    Write(OfflineWrite),
    /// A deletion: forwarded, and forbidden while offline.
    Delete,
    /// Forwarded unchanged; unavailable while offline.
    Relay,
}

/// How a write is handled while the cloud is unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OfflineWrite {
    /// An Event: queued.
    Event,
    /// The status of a Node or Pod: queued.
    Status,
    /// The kubelet registering its Node or creating a mirror pod: queued.
    Registration,
    /// An update of a Lease: queued if the Lease is one of `--offline-leases`.
    Lease,
    /// Rejected with a retriable error.
    Unavailable,
}

impl Request<'_> {
    #[must_use]
    pub fn route(&self) -> Route {
        if !self.has_unambiguous_path() {
            return Route::Relay;
        }
        if self.resource.is_empty() {
            return if self.verb == "get" && is_document(self.path) {
                Route::Document
            } else {
                Route::Relay
            };
        }
        let is_plain_read = self.parameters.iter().all(|name| READ_PARAMETERS.contains(name));
        let is_dry_run = self.parameters.contains(&"dryRun");
        match (self.verb, self.subresource) {
            ("get", "" | "status") if is_plain_read => Route::Get,
            ("list", "") if is_plain_read => Route::List,
            ("watch", "") if is_plain_read => Route::Watch,
            ("delete" | "deletecollection", _) => Route::Delete,
            _ if is_dry_run => Route::Relay,
            ("create", "token") if (self.group, self.resource) == ("", "serviceaccounts") => Route::Token,
            ("create" | "update" | "patch", "" | "status") => self.write_route(),
            _ => Route::Relay,
        }
    }

    fn write_route(&self) -> Route {
        Route::Write(match (self.verb, self.group, self.resource, self.subresource) {
            ("create", "authentication.k8s.io" | "authorization.k8s.io", _, "") => return Route::Review,
            (_, "authentication.k8s.io" | "authorization.k8s.io" | "certificates.k8s.io", _, _) => {
                return Route::Relay;
            }
            (_, "" | "events.k8s.io", "events", "") => OfflineWrite::Event,
            ("update" | "patch", "", "nodes" | "pods", "status") => OfflineWrite::Status,
            ("create", "", "nodes" | "pods", "") => OfflineWrite::Registration,
            ("update", "coordination.k8s.io", "leases", "") => OfflineWrite::Lease,
            _ => OfflineWrite::Unavailable,
        })
    }

    /// Whether the path is unambiguous: the proxy and the API server are certain to parse it identically.
    fn has_unambiguous_path(&self) -> bool {
        let parts = [self.group, self.version, self.resource, self.namespace, self.name];
        !self.path.contains("//")
            && !self.path.split('/').any(|part| matches!(part, "." | ".."))
            && parts.iter().all(|part| {
                !matches!(*part, "." | "..") && !part.contains(|c: char| c.is_control() || "/%".contains(c))
            })
    }
}

fn is_document(path: &str) -> bool {
    let root = path.trim_start_matches('/').split('/').next();
    matches!(root, Some("api" | "apis" | "openapi" | "version"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `VERB GROUP RESOURCE[/SUBRESOURCE] NAME [PARAMETER]`, with `-` for an empty part.
    fn route(text: &str) -> Route {
        let words: Vec<&str> = text.split(' ').map(|word| word.trim_matches('-')).collect();
        let (resource, subresource) = words[2].split_once('/').unwrap_or((words[2], ""));
        let request = Request {
            verb: words[0],
            group: words[1],
            version: "v1",
            resource,
            subresource,
            name: words[3],
            parameters: &words[4..],
            ..Request::default()
        };
        request.route()
    }

    #[test]
    fn routes_resource_requests() {
        use OfflineWrite::{Event, Lease, Registration, Status, Unavailable};
        for (request, expected) in [
            ("get - pods a", Route::Get),
            ("get - pods/status a", Route::Get),
            ("get - pods/log a", Route::Relay),
            ("get - pods/proxy a", Route::Relay),
            ("get - pods ..", Route::Relay),
            ("get - pods a/b", Route::Relay),
            ("list - pods - limit", Route::List),
            (
                "list custom.metrics.k8s.io pods - metricLabelSelector",
                Route::Relay,
            ),
            ("watch example.com crontabs - watch", Route::Watch),
            ("create - events -", Route::Write(Event)),
            ("patch events.k8s.io events a", Route::Write(Event)),
            ("create - events - dryRun", Route::Relay),
            ("patch - nodes/status a", Route::Write(Status)),
            ("update - pods/status a", Route::Write(Status)),
            ("patch example.com pods/status a", Route::Write(Unavailable)),
            ("patch - pods a", Route::Write(Unavailable)),
            ("create - nodes -", Route::Write(Registration)),
            ("create - pods/exec a", Route::Relay),
            ("create - serviceaccounts/token a", Route::Token),
            (
                "create authorization.k8s.io subjectaccessreviews -",
                Route::Review,
            ),
            ("create authentication.k8s.io tokenreviews -", Route::Review),
            ("update coordination.k8s.io leases a", Route::Write(Lease)),
            (
                "create certificates.k8s.io certificatesigningrequests -",
                Route::Relay,
            ),
            ("delete - nodes a", Route::Delete),
            ("deletecollection - pods -", Route::Delete),
        ] {
            assert_eq!(route(request), expected, "{request}");
        }
    }

    #[test]
    fn stores_only_discovery_among_non_resource_paths() {
        for (verb, path, expected) in [
            ("get", "/version", Route::Document),
            ("get", "/apis/apps/v1", Route::Document),
            ("get", "/openapi/v3/api/v1", Route::Document),
            ("get", "/openapi/../metrics", Route::Relay),
            ("get", "/metrics", Route::Relay),
            ("get", "/healthz", Route::Relay),
            ("post", "/api", Route::Relay),
        ] {
            let request = Request {
                verb,
                path,
                ..Request::default()
            };
            assert_eq!(request.route(), expected, "{verb} {path}");
        }
    }
}
