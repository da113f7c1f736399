//! Redirects requests to the hub's shadow API by rewriting their URLs, as `kubectl clusternet` and Tombolo's commands
//! do.

/// The query parameter with which a request to the shadow API acts for the Subscription `NAMESPACE/NAME`.
pub const SUBSCRIPTION_PARAMETER: &str = "subscription";
/// The query parameter that has one value in all requests of a command.
pub const COMMAND_PARAMETER: &str = "command";
/// The query parameter with the newest resource version of a Subscription that a command has seen. The hub may answer
/// its reads and dry runs from Subscriptions that are not older.
pub const VERSION_PARAMETER: &str = "subscriptionsVersion";

const SHADOW: &str = "/apis/shadow/v1alpha1";

/// Rewrites the path of a resource request and keeps its query. `prefix` is the path in the server's own URL, usually
/// empty. Discovery, Clusternet's and Tombolo's groups, non-API paths and the shadow API itself are unchanged.
pub fn rewrite(prefix: &str, path_and_query: &str) -> String {
    let unchanged = || path_and_query.to_owned();
    let (path, query) = match path_and_query.split_once('?') {
        Some((path, query)) => (path, Some(query)),
        None => (path_and_query, None),
    };
    let prefix = prefix.trim_end_matches('/');
    let Some(rest) = path.strip_prefix(prefix) else {
        return unchanged();
    };
    let rest = if let Some(rest) = rest.strip_prefix("/api/") {
        after_version(rest)
    } else if let Some((group, rest)) = rest.strip_prefix("/apis/").and_then(|rest| rest.split_once('/')) {
        if group == "shadow" || crate::is_own_group(group) {
            return unchanged();
        }
        after_version(rest)
    } else {
        None
    };
    let Some(rest) = rest else { return unchanged() };
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    format!("{prefix}{SHADOW}/{rest}{query}")
}

/// Returns the path after the version, which is always the first segment.
fn after_version(rest: &str) -> Option<&str> {
    rest.split_once('/')
        .map(|(_, rest)| rest)
        .filter(|rest| !rest.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(prefix: &str, from: &str, to: &str) {
        assert_eq!(rewrite(prefix, from), to, "{from}");
    }

    #[test]
    fn rewrites_resource_requests() {
        let proxy = "/apis/proxies.clusternet.io/v1alpha1/sockets/x/proxy/direct/api/v1/pods";
        for (prefix, from, to) in [
            (
                "",
                "/api/v1/namespaces?watch=true",
                "/apis/shadow/v1alpha1/namespaces?watch=true",
            ),
            (
                "",
                "/api/v1/namespaces/abc/serviceaccounts/abc",
                "/apis/shadow/v1alpha1/namespaces/abc/serviceaccounts/abc",
            ),
            (
                "",
                "/apis/far/v2/namespaces/abc/foos/abc?resourceVersion=0&watch=true",
                "/apis/shadow/v1alpha1/namespaces/abc/foos/abc?resourceVersion=0&watch=true",
            ),
            ("", "/apis/far/vbar/foos", "/apis/shadow/v1alpha1/foos"),
            (
                "",
                "/apis/far.clusternet.io/v2/foos/abc",
                "/apis/far.clusternet.io/v2/foos/abc",
            ),
            (
                // Tombolo's own kinds.
                "",
                "/apis/apps.tombolo.io/v1alpha1/rollouts",
                "/apis/apps.tombolo.io/v1alpha1/rollouts",
            ),
            ("/abc", "/abc/api/v1/foos", "/abc/apis/shadow/v1alpha1/foos"),
            ("", proxy, proxy),
        ] {
            check(prefix, from, to);
        }
    }

    #[test]
    fn resource_names_that_start_with_v() {
        check(
            "",
            "/apis/far/v1bar/namespaces/abc/virtualmachines/abc",
            "/apis/shadow/v1alpha1/namespaces/abc/virtualmachines/abc",
        );
        check(
            "",
            "/apis/demo.io/v1/namespaces/vault/volumes/v2",
            "/apis/shadow/v1alpha1/namespaces/vault/volumes/v2",
        );
    }

    #[test]
    fn keeps_discovery_and_other_paths() {
        for path in [
            "/api",
            "/apis",
            "/api/v1",
            "/apis/apps",
            "/apis/apps/v1",
            "/apis/apps/v1/",
            "/version",
            "/",
        ] {
            check("", path, path);
        }
        check("", "/apis/shadow/v1alpha1/pods", "/apis/shadow/v1alpha1/pods");
        check("/abc", "/api/v1/pods", "/api/v1/pods");
    }
}
