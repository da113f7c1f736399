//! Fuzz targets for caller-supplied URLs, user extras, templates and peer addresses.

use std::collections::BTreeMap;

use http::Uri;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::peers::PeerAddress;
use crate::proxy::{Credentials, Target};
use crate::shadow::template;

/// Checks that any accepted URL below `sockets/{id}` resolves to a bare host and port.
pub fn fuzz_target(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let Ok(uri) = format!("/apis/proxies.clusternet.io/v1alpha1/sockets/id{text}").parse::<Uri>() else {
        return;
    };
    let cluster = json!({"status": {"apiserverURL": text}});
    for cluster in [None, Some(&cluster)] {
        if let Ok(destination) = Target::parse(&uri).and_then(|target| target.resolve("id", cluster)) {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_:[]".contains(c);
            assert!(destination.address().chars().all(is_allowed), "{destination:?}");
            assert!(destination.path_and_query.starts_with('/'), "{destination:?}");
        }
    }
}

/// Checks that accepted extras (one `KEY=VALUE` per line) never set a framing or `Host` header.
pub fn fuzz_extra(bytes: &[u8]) {
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for line in String::from_utf8_lossy(bytes).lines() {
        let (key, value) = line.split_once('=').unwrap_or((line, ""));
        extra.entry(key.to_owned()).or_default().push(value.to_owned());
    }
    if let Ok(credentials) = Credentials::from_extra(&extra) {
        for (name, _) in &credentials.headers {
            assert!(!matches!(
                name.as_str(),
                "host" | "content-length" | "transfer-encoding" | "connection"
            ));
        }
    }
}

/// Checks that an object round-trips through its Manifest. The input is two lines of JSON: the object and its previous
/// Manifest.
pub fn fuzz_template(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut values = text.lines().map(serde_json::from_str::<Value>);
    let Some(Ok(object)) = values.next() else {
        return;
    };
    // The shadow API rejects objects without metadata.
    if !object["metadata"].is_object() {
        return;
    }
    let old = values.next().and_then(Result::ok);
    for resource in [
        ApiResource::namespaced("", "v1", "services", "Service"),
        ApiResource::namespaced("batch", "v1", "jobs", "Job"),
        ApiResource::cluster("rbac.authorization.k8s.io", "v1", "clusterroles", "ClusterRole"),
    ] {
        let manifest = template::to_manifest(&resource, "reserved", object.clone(), None);
        let restored = template::to_object(&manifest);
        assert_eq!(meta::name(&restored), meta::name(&object));
        if let Some(old) = old.as_ref().filter(|old| old["metadata"].is_object()) {
            template::to_object(&template::to_manifest(
                &resource,
                "reserved",
                object.clone(),
                Some(old),
            ));
        }
    }
}

/// Checks that a parsed Lease holder identity round-trips.
pub fn fuzz_peer(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(peer) = PeerAddress::parse(&text) {
        assert_eq!(PeerAddress::parse(&peer.holder_identity()), Ok(peer));
    }
}
