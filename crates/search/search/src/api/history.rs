//! Serves the change history of a period, and reports gaps in it.

use std::collections::BTreeSet;

use catalog::{History, HistoryEntry, ResourceStream};
use http::Response;
use jiff::Timestamp;
use kube_http::negotiate::Encoding;
use kube_http::{Body, respond};
use machinery::ApiError;
use query::{Pattern, Period};
use serde_json::json;

use super::applications::annotate;
use super::collections::SEARCHED_CLUSTERS_ANNOTATION;
use super::coverage::Coverage;
use super::{API_VERSION, SearchRequest, item, storage_error};
use crate::sync::select::qualified_name;

/// A `ChangeList` annotation that holds the result of [`outside_namespaces`].
const OUTSIDE_NAMESPACES_ANNOTATION: &str = "search.tombolo.io/outside-namespaces";
/// The maximum number of clusters that a warning names.
const MAX_NAMED_CLUSTERS: usize = 4;

/// Rejects history parameters on endpoints that do not support them and would return a plain list.
pub(super) fn reject_if_requested(
    parameters: &kube_http::query::Query,
    now: Timestamp,
) -> Result<(), ApiError> {
    Period::parse(parameters.pairs(), now)?.map_or(Ok(()), |_| {
        Err(ApiError::bad_request(
            "changedSince and changedBefore are served by collectionresources, such as collectionresources/any",
        ))
    })
}

pub(super) async fn get(
    request: &SearchRequest,
    period: &Period,
    parameters: &kube_http::query::Query,
    coverage: &mut Coverage,
) -> Result<Response<Body>, ApiError> {
    let query = &request.query;
    let incompatible = [
        ("watch", parameters.is_on("watch")),
        ("countBy", !query.count_by.is_empty()),
        ("compare", query.is_comparison),
        ("an owner search", query.owner.is_some()),
        ("whereSQL", query.where_sql.is_some()),
        ("orderby", !query.order.is_empty()),
    ];
    if let Some((name, _)) = incompatible.iter().find(|(_, is_set)| *is_set) {
        return Err(ApiError::bad_request(format!(
            "{name} cannot be combined with changedSince or changedBefore"
        )));
    }
    let mut history = request
        .api
        .catalog
        .history(query, period)
        .await
        .map_err(storage_error)?;
    mark_history_gaps(request, period, &history, coverage);
    coverage
        .warnings
        .extend(request.view.as_ref().and_then(|it| it.unknown_changes()));
    let clusters = history.entries.iter().map(|it| &*it.stream.cluster).collect();
    if let Some(deliveries) = request
        .shown_deliveries(clusters, Some(period.since), coverage)
        .await
    {
        for entry in &mut history.entries {
            if let Some(json) = entry.new.as_mut().or(entry.old.as_mut()) {
                let mut object = item::parse(json)?;
                annotate(
                    &*deliveries,
                    &entry.stream.cluster,
                    &mut object,
                    Some(entry.noticed_at),
                );
                *json = object.to_string().into();
            }
        }
    }
    let searched = format!("{}/{}", coverage.searched_count, coverage.in_scope_count);
    let mut list = json!({
        "kind": "ChangeList", "apiVersion": API_VERSION,
        "metadata": {"annotations": {SEARCHED_CLUSTERS_ANNOTATION: searched}},
    });
    let namespaces = parameters.get("namespaces").filter(|it| !it.is_empty());
    if let Some(outside) = namespaces.and_then(|it| outside_namespaces(request, it)) {
        list["metadata"]["annotations"][OUTSIDE_NAMESPACES_ANNOTATION] = outside.into();
    }
    if let Some(token) = history.continue_token {
        list["continue"] = token.into();
    }
    let mut body = list.to_string().into_bytes();
    body.pop();
    body.extend(br#","items":["#);
    let items = Vec::from_iter(
        history
            .entries
            .iter()
            .map(|entry| serialize_entry(entry, query.only_metadata)),
    );
    body.extend(items.join(&b','));
    body.extend(b"]}\n");
    Ok(respond::large_bytes(
        Encoding::Json.content_type(),
        body.into(),
        &request.headers,
    ))
}

/// Describes a namespace or kind that the query asks for, and that the parameter `namespaces` rules out.
fn outside_namespaces(request: &SearchRequest, namespaces: &str) -> Option<String> {
    let allowed = Vec::from_iter(namespaces.split(',').map(str::trim).map(Pattern::exact));
    let mut requested = request.query.requested_namespaces().into_iter();
    if let Some(outside) = requested.find(|pattern| !allowed.iter().any(|it| it.overlaps(pattern))) {
        return Some(format!("the namespace {}", outside.parts().join("*")));
    }
    let is_requested = |gvr| request.query.requested_kinds().any(|it| it.matches(gvr));
    let mut resources = request.visible_clusters.resources().into_iter();
    let (gvr, _) = resources.find(|(gvr, synced)| !synced.namespaced && is_requested(*gvr))?;
    Some(format!(
        "the cluster-scoped resource {}",
        qualified_name(&gvr.resource, &gvr.group)
    ))
}

/// Serializes a history entry without parsing its objects.
fn serialize_entry(entry: &HistoryEntry, only_metadata: bool) -> Vec<u8> {
    let mut head = json!({
        "time": format_time(entry.noticed_at), "action": entry.action, "cluster": entry.stream.cluster,
    });
    head["matchedBefore"] = entry.matched_before.into();
    head["matchesAfter"] = entry.matches_after.into();
    if entry.earliest_at < entry.noticed_at {
        head["late"] = true.into();
        if entry.earliest_at > 0 {
            head["notBefore"] = format_time(entry.earliest_at).into();
        }
    }
    let mut json = head.to_string().into_bytes();
    json.pop();
    for (field, object) in ["object", "oldObject"]
        .iter()
        .zip(entry.new.iter().chain(&entry.old))
    {
        json.extend(format!(",\"{field}\":").bytes());
        let metadata = only_metadata.then(|| item::only_metadata(object));
        json.extend_from_slice(metadata.as_ref().unwrap_or(object));
    }
    json.push(b'}');
    json
}

fn format_time(micros: i64) -> String {
    format!("{:.0}", Timestamp::from_microsecond(micros).unwrap_or_default())
}

/// Marks clusters as incomplete if their history does not reach back to the start of the period.
fn mark_history_gaps(request: &SearchRequest, period: &Period, history: &History, coverage: &mut Coverage) {
    let mut gaps = Vec::new();
    for cluster in request
        .visible_clusters
        .iter()
        .filter(|it| request.query.includes_cluster(&it.name))
    {
        let resources = cluster.resources.iter().map(|synced| &synced.gvr);
        let starts = resources
            .filter(|gvr| request.query.includes_history_of(gvr))
            .map(|gvr| {
                let stream = ResourceStream {
                    cluster: cluster.name.clone(),
                    gvr: gvr.clone(),
                };
                (history.started_at.get(&stream).copied().unwrap_or(i64::MAX), gvr)
            });
        let mut late_starts = Vec::from_iter(starts.filter(|(start, _)| *start > period.since));
        late_starts.sort_by_key(|it| std::cmp::Reverse(*it));
        let late_starts = late_starts.into_iter().map(|(start, gvr)| match start {
            i64::MAX => (gvr, "none".to_owned()),
            _ => (gvr, format!("since {}", format_time(start))),
        });
        let dropped = history
            .dropped_at
            .iter()
            .filter(|(stream, _)| stream.cluster == cluster.name);
        let dropped = dropped.map(|(stream, at)| (&stream.gvr, format!("dropped at {}", format_time(*at))));
        let cluster_gaps = Vec::from_iter(late_starts.chain(dropped));
        let resources = BTreeSet::from_iter(cluster_gaps.iter().map(|(gvr, _)| (&gvr.group, &gvr.resource)));
        if let Some((gvr, gap)) = cluster_gaps.first() {
            let more = match resources.len() - 1 {
                0 => String::new(),
                count => format!("; {count} more resources"),
            };
            gaps.push(format!(
                "{} ({}: {gap}{more})",
                cluster.name,
                qualified_name(&gvr.resource, &gvr.group)
            ));
            coverage.searched_count -= usize::from(coverage.complete.contains(&cluster.name));
        }
    }
    if !gaps.is_empty() {
        let more = gaps.drain(gaps.len().min(MAX_NAMED_CLUSTERS)..).count();
        gaps.extend((more > 0).then(|| format!("and {more} more")));
        let warning = format!("history does not cover the whole period in {}", gaps.join(", "));
        coverage.warnings.insert(0, warning);
    }
    if history.trimmed_at > period.since {
        coverage.searched_count = 0;
        let warning = format!(
            "history up to {} has been removed: see --history-retention and --history-size of the server",
            format_time(history.trimmed_at)
        );
        coverage.warnings.insert(0, warning);
    }
}
