//! `format=prometheus`: a count and its coverage as gauges. Nothing is kept between scrapes.

use std::collections::BTreeMap;

use catalog::Counts;
use http::Response;
use kube_http::metrics::Gauges;
use kube_http::{Body, respond};
use machinery::{ApiError, Reason};
use query::{Attribute, HIDDEN_APPLICATION, MAX_SERIES, ResourceFilter};

use super::SearchRequest;
use super::coverage::{Coverage, sync_advice_for_kind};

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

type Gauge = [&'static str; 2];

const OBJECTS: Gauge = [
    "tombolo_query_objects",
    "Objects that match the query and have these values",
];
const MATCHES: Gauge = ["tombolo_query_matches", "All objects that match the query"];
const CLUSTERS: Gauge = ["tombolo_query_clusters", "Clusters that the query covers"];
const IN_SYNC: Gauge = [
    "tombolo_query_cluster_in_sync",
    "Whether the counts of a cluster are complete and current",
];
const WARNING: Gauge = ["tombolo_query_warning", "Why the query may be mistaken"];

/// Responds with the counts of a request. `count_by` is the parameter as it was written.
pub(super) async fn get(
    request: &SearchRequest,
    count_by: &str,
    counts: Counts,
    coverage: &Coverage,
) -> Result<Response<Body>, ApiError> {
    let mut gauges = Gauges::default();
    let names = label_names(count_by, &request.query.count_by);
    let column = request.query.count_by.iter().position(|it| *it == Attribute::App);
    let has_hidden = column.is_some_and(|at| {
        counts
            .groups
            .keys()
            .any(|it| it[at].as_deref() == Some(HIDDEN_APPLICATION))
    });
    add_counts(&mut gauges, &names, counts)?;

    let mut warnings = unknown_kind_warnings(request);
    // No cluster is known to lack a kind that search cannot identify.
    let complete = u8::from(warnings.is_empty());
    gauges.add(CLUSTERS, &[], coverage.in_scope_count);
    for (clusters, value) in [(&coverage.complete, complete), (&coverage.incomplete, 0)] {
        for cluster in clusters {
            gauges.add(IN_SYNC, &[("cluster", cluster)], value);
        }
    }

    // The check rejects a field or value that only stored objects can prove valid, and a healthy fleet may have none.
    match request.check_fields().await {
        Err(error) if error.reason == Reason::BadRequest => warnings.push(error.message),
        result => result?,
    }
    warnings.extend(request.query.warnings.iter().cloned());
    warnings.extend(
        has_hidden.then(|| "some applications are hidden: allow get on their Subscriptions".to_owned()),
    );
    for message in &warnings {
        gauges.add(WARNING, &[("message", message)], 1);
    }
    Ok(respond::large_bytes(
        CONTENT_TYPE,
        gauges.to_text().into(),
        &request.headers,
    ))
}

fn add_counts(gauges: &mut Gauges, names: &[String], counts: Counts) -> Result<(), ApiError> {
    // To Prometheus an empty label is an absent one, so two groups can be one series.
    let mut series = BTreeMap::<Vec<String>, u64>::new();
    for (values, count) in counts.groups {
        let values = values.into_iter().map(Option::unwrap_or_default);
        *series.entry(values.collect()).or_default() += count;
    }
    if series.len() > MAX_SERIES {
        return Err(ApiError::bad_request(format!(
            "countBy gives {} series, the limit is {MAX_SERIES}: count by fewer fields, or narrow the query",
            series.len()
        )));
    }
    for (values, count) in &series {
        let labels = names.iter().zip(values).map(|(name, value)| (&**name, &**value));
        gauges.add(OBJECTS, &Vec::from_iter(labels), count);
    }
    gauges.add(MATCHES, &[], counts.total);
    Ok(())
}

/// Stands for a word after `kind:` that names no synchronized resource. It matches nothing, and has no group.
pub(super) fn unknown_kind(word: &str) -> ResourceFilter {
    ResourceFilter {
        resource: Some(word.to_owned()),
        ..ResourceFilter::default()
    }
}

/// Returns a warning for each [`unknown_kind`] that the query asks for.
fn unknown_kind_warnings(request: &SearchRequest) -> Vec<String> {
    let unresolved = request.query.requested_kinds().filter(|it| it.group.is_none());
    let mut words = Vec::from_iter(unresolved.filter_map(|it| it.resource.as_deref()));
    words.sort_unstable();
    words.dedup();
    let warning = |word| {
        let advice = sync_advice_for_kind(word);
        format!("no synchronized resource is called {word:?}; to search it, {advice}")
    };
    words.into_iter().map(warning).collect()
}

/// Returns a valid and distinct label name for each attribute.
fn label_names(count_by: &str, attributes: &[Attribute]) -> Vec<String> {
    let mut names = Vec::new();
    for (text, attribute) in Attribute::split(count_by).into_iter().zip(attributes) {
        let words = text.split(|it: char| !it.is_ascii_alphanumeric());
        let words = Vec::from_iter(words.filter(|word| !word.is_empty()));
        let mut name = words.join("_");
        // The labels that Prometheus and alerts add, such as `job` and `severity`, are single words.
        let needs_prefix = words.len() < 2 || name.starts_with(|it: char| it.is_ascii_digit());
        if *attribute == Attribute::Namespace {
            name = "namespace".to_owned();
        } else if matches!(attribute, Attribute::Field(_)) && needs_prefix {
            name.insert_str(0, "field_");
        }
        while names.contains(&name) {
            name = format!("{name}_{}", names.len() + 1);
        }
        names.push(name);
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_names_are_valid_distinct_and_not_reserved() {
        for (count_by, expected) in [
            ("cluster, ns,name,status", "cluster namespace name status"),
            ("label:app.kubernetes.io/name", "label_app_kubernetes_io_name"),
            (
                "status.conditions[type=Ready,status=True].reason",
                "status_conditions_type_Ready_status_True_reason",
            ),
            (
                "type,.job,.severity,.1a.b",
                "field_type field_job field_severity field_1a_b",
            ),
            (
                "label:a.b,label:a.b.3,label:a/b",
                "label_a_b label_a_b_3 label_a_b_3_3",
            ),
        ] {
            let attributes = Attribute::split(count_by).into_iter().map(Attribute::parse);
            let attributes: Vec<_> = attributes.collect::<Result<_, _>>().unwrap();
            assert_eq!(label_names(count_by, &attributes).join(" "), expected);
        }
    }

    #[test]
    fn more_series_than_the_limit_are_an_error() {
        let add = |size: usize| {
            let groups = (0..size).map(|it| (vec![Some(it.to_string())], 1)).collect();
            let counts = Counts { groups, total: 0 };
            add_counts(&mut Gauges::default(), &["name".to_owned()], counts)
        };
        assert!(add(MAX_SERIES).is_ok());
        let message = add(MAX_SERIES + 1).unwrap_err().message;
        assert!(message.contains("10001 series, the limit is 10000"), "{message}");
    }
}
