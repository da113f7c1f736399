//! Compares the stored objects of a resource with the member's at the stored resourceVersion, by their metadata.

use std::hash::{BuildHasher as _, RandomState};

use machinery::raw::{self, Fields};
use query::{Pattern, Query, Test};
use serde_json::Value;

use super::health::LinkType;
use super::stream::{Syncer, fetch_as};

const PAGE_SIZE: usize = 500;
const METADATA_ONLY: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1, application/json";

/// Returns whether the stored objects match the member's objects at the stored resourceVersions. That comparison fails
/// if the member can no longer list those resourceVersions, as after a compaction.
///
/// On a monitored link, a failed comparison is repeated against the member's current objects. Watches on such a link
/// may run without bookmarks, so their cursor is often older than the last compaction.
pub(super) async fn matches_member(
    syncer: &Syncer,
    namespaces: &[Option<String>],
) -> Result<bool, catalog::Error> {
    let latest = vec![String::new(); namespaces.len()];
    Ok(
        matches_member_at(syncer, namespaces, &syncer.resource_versions).await?
            || (syncer.link != LinkType::Unmonitored
                && matches_member_at(syncer, namespaces, &latest).await?),
    )
}

async fn matches_member_at(
    syncer: &Syncer,
    namespaces: &[Option<String>],
    versions: &[String],
) -> Result<bool, catalog::Error> {
    let hasher = RandomState::new();
    let hash = |kind: &str, metadata: &Value| {
        let fields = ["namespace", "name", "uid", "resourceVersion"];
        hasher.hash_one((
            kind,
            fields.map(|field| metadata[field].as_str().unwrap_or_default()),
        ))
    };
    // XOR the hashes of the objects on both sides. Equal objects cancel out in any order, so zero means a match.
    let mut difference = 0;
    for (namespace, version) in namespaces.iter().zip(versions) {
        let add = |metadata: &Value| difference ^= hash(&syncer.target.resource.kind, metadata);
        if list_at(syncer, namespace.as_deref(), version, add)
            .await
            .is_none()
        {
            return Ok(false);
        }
    }
    let mut query = Query {
        resources: vec![(&syncer.stream.gvr).into()],
        filters: vec![Test::Cluster(vec![Pattern::exact(&syncer.stream.cluster)]).into()],
        limit: Some(PAGE_SIZE),
        ..Query::default()
    };
    loop {
        let page = syncer.shared.catalog.list(&query).await?;
        for row in &page.rows {
            let metadata = Fields::from_json(&row.json).and_then(|object| object.parse::<Value>("metadata"));
            difference ^= hash(&row.kind, &metadata.unwrap_or_default());
        }
        let Some(token) = page.continue_token else {
            return Ok(difference == 0);
        };
        if query.resume(&token).is_err() {
            return Ok(false);
        }
    }
}

/// Passes the metadata of each selected object at exactly this resourceVersion to `add`. An empty resourceVersion means
/// the latest.
async fn list_at(
    syncer: &Syncer,
    namespace: Option<&str>,
    version: &str,
    mut add: impl FnMut(&Value),
) -> Option<()> {
    let (filter, limit, mut token) = (&syncer.target.filter, PAGE_SIZE.to_string(), String::new());
    loop {
        let mut parameters = vec![("labelSelector", &*filter.label_selector), ("limit", &limit)];
        if !token.is_empty() {
            parameters.push(("continue", &token));
        } else if !version.is_empty() {
            parameters.extend([("resourceVersion", version), ("resourceVersionMatch", "Exact")]);
        }
        let path =
            syncer.target.resource.path(namespace, None) + k8s_client::query_string(&parameters).as_str();
        let body = fetch_as(&syncer.client, &path, METADATA_ONLY).await.ok()?;
        let page = Fields::from_json(&body).ok()?;
        let list: Value = page.parse("metadata").ok()?;
        if !version.is_empty() && list["resourceVersion"] != version {
            return None;
        }
        for item in raw::items(page.text("items")).ok()? {
            let metadata: Value = Fields::from_json(item).ok()?.parse("metadata").ok()?;
            if !filter.excludes_namespace(metadata["namespace"].as_str().unwrap_or_default()) {
                add(&metadata);
            }
        }
        list["continue"]
            .as_str()
            .unwrap_or_default()
            .clone_into(&mut token);
        if token.is_empty() {
            return Some(());
        }
    }
}
