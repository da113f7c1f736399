//! `collectionresources`: queries across several resources.

use std::collections::BTreeSet;

use http::Response;
use kube_http::Body;
use kube_http::negotiate::{Accepted, Form};
use kube_http::resource::builtin;
use machinery::age::human_duration;
use machinery::{ApiError, meta};
use query::{Gvr, Query, ResourceFilter};
use serde_json::{Value, json};

use super::applications::annotate;
use super::coverage::Coverage;
use super::list::{ItemConverter, list_metadata, read_all};
use super::{API_VERSION, GROUP, SearchRequest};

/// The annotation with the numbers of fully searched and in-scope clusters, as `48/50`.
pub(super) const SEARCHED_CLUSTERS_ANNOTATION: &str = "search.tombolo.io/searched-clusters";
const COLLECTION_NAMES: [&str; 3] = ["any", "workloads", "kuberesources"];

/// Returns the resources of a collection; empty for `any`, whose resources come from the request.
fn collection_resources(name: &str) -> Vec<ResourceFilter> {
    let filter = |group: &str, resource: Option<&str>| ResourceFilter {
        group: Some(group.to_owned()),
        version: resource.map(|_| "v1".to_owned()),
        resource: resource.map(str::to_owned),
    };
    match name {
        "workloads" => ["deployments", "daemonsets", "statefulsets"]
            .map(|resource| filter("apps", Some(resource)))
            .into(),
        "kuberesources" => {
            let groups: BTreeSet<&str> = builtin::all()
                .iter()
                .map(|descriptor| descriptor.group.as_str())
                .collect();
            groups.into_iter().map(|group| filter(group, None)).collect()
        }
        _ => Vec::new(),
    }
}

/// The resources that a collection request searches.
pub(super) fn resources(
    name: &str,
    parameters: &[(String, String)],
) -> Result<Vec<ResourceFilter>, ApiError> {
    match name {
        "any" => query::any_collection(parameters),
        name if COLLECTION_NAMES.contains(&name) => Ok(collection_resources(name)),
        name => Err(ApiError::not_found(GROUP, "collectionresources", name)),
    }
}

/// Returns the single resource of a `compare` query. Its objects are all converted to that version.
pub(super) fn compared_resource(query: &Query) -> Option<Gvr> {
    let [only] = &query.resources[..] else { return None };
    let gvr = Gvr {
        group: only.group.clone()?,
        version: only.version.clone()?,
        resource: only.resource.clone()?,
    };
    query.is_comparison.then_some(gvr)
}

fn table(columns: &[&str], rows: Vec<Value>, metadata: &Value) -> Value {
    let column =
        |name: &&str| json!({"name": name, "type": "string", "format": "", "description": "", "priority": 0});
    let columns: Vec<Value> = columns.iter().map(column).collect();
    json!({"kind": "Table", "apiVersion": "meta.k8s.io/v1", "metadata": metadata, "columnDefinitions": columns, "rows": rows})
}

/// The list of the collections themselves.
pub(super) fn index(accepted: Accepted) -> Value {
    let items = COLLECTION_NAMES.map(|name| {
        let types = collection_resources(name).into_iter().map(|filter| {
            let [group, version, resource] = [filter.group, filter.version, filter.resource].map(Option::unwrap_or_default);
            json!({"group": group, "version": version, "resource": resource})
        });
        let types: Vec<Value> = types.collect();
        let types = Some(types).filter(|types| !types.is_empty());
        json!({"kind": "CollectionResource", "apiVersion": API_VERSION, "metadata": {"name": name}, "resourceTypes": types})
    });
    if accepted.form != Form::Table {
        return json!({"kind": "CollectionResourceList", "apiVersion": API_VERSION, "metadata": {}, "items": items});
    }
    let rows = COLLECTION_NAMES.iter().zip(&items).map(|(name, item)| {
        let format_resource = |filter: ResourceFilter| {
            format!(
                "{}.{}",
                filter.group.unwrap_or_default(),
                filter.resource.as_deref().unwrap_or("*")
            )
        };
        let resources: Vec<String> = collection_resources(name)
            .into_iter()
            .map(format_resource)
            .collect();
        let resources = if resources.is_empty() {
            "*".to_owned()
        } else {
            resources.join(",")
        };
        json!({"cells": [name, resources], "object": kube_http::present::partial_metadata(item)})
    });
    table(&["Name", "Resources"], rows.collect(), &json!({}))
}

pub(super) async fn get(
    request: &SearchRequest,
    name: &str,
    coverage: &mut Coverage,
) -> Result<Response<Body>, ApiError> {
    let page = read_all(request).await?;
    let mut items = ItemConverter::for_query(&request.query).values(&page.rows)?;
    let clusters = page.rows.iter().map(|row| &*row.stream.cluster);
    if let Some(deliveries) = request.shown_deliveries(clusters.collect(), None, coverage).await {
        for (row, item) in page.rows.iter().zip(&mut items) {
            annotate(&*deliveries, &row.stream.cluster, item, None);
        }
    }
    let metadata = list_metadata(&page);
    if request.accepted.form == Form::Table {
        let now = request.api.env.now();
        let rows = page.rows.iter().zip(&items).map(|(row, item)| {
            let created = meta::creation_timestamp(item).parse().ok();
            let age = created.map_or_else(
                || "<unknown>".to_owned(),
                |created| human_duration(now.duration_since(created)),
            );
            let gvr = &row.stream.gvr;
            let cells = json!([
                row.stream.cluster,
                gvr.group,
                gvr.version,
                *row.kind,
                meta::namespace(item),
                meta::name(item),
                age
            ]);
            json!({"cells": cells, "object": kube_http::present::partial_metadata(item)})
        });
        let columns = ["Cluster", "Group", "Version", "Kind", "Namespace", "Name", "Age"];
        return Ok(request.respond(&table(&columns, rows.collect(), &metadata)));
    }
    let types: BTreeSet<_> = page
        .rows
        .iter()
        .map(|row| (&row.stream.gvr, &*row.kind))
        .collect();
    let types = types.into_iter().map(|(gvr, kind)| json!({"group": gvr.group, "version": gvr.version, "kind": kind, "resource": gvr.resource}));
    let searched = format!("{}/{}", coverage.searched_count, coverage.in_scope_count);
    let mut collection = json!({
        "kind": "CollectionResource", "apiVersion": API_VERSION,
        "metadata": {
            "name": name, "resourceVersion": metadata["resourceVersion"],
            "annotations": {SEARCHED_CLUSTERS_ANNOTATION: searched},
        },
        "resourceTypes": Some(types.collect::<Vec<_>>()).filter(|types| !types.is_empty()),
    });
    for field in ["continue", "remainingItemCount"]
        .into_iter()
        .filter(|field| !metadata[field].is_null())
    {
        collection[field] = metadata[field].clone();
    }
    if request.query.is_comparison {
        collection["clusters"] = json!({"complete": coverage.complete, "incomplete": coverage.incomplete});
    }
    if !items.is_empty() {
        collection["items"] = items.into();
    }
    Ok(request.respond(&collection))
}
