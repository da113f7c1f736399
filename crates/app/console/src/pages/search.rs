//! Search: the query line of `tombolo find`, and its results.

use find::Kinds;
use fleet_client::Lister as _;
use fleet_status::overview::pluralize;
use k8s_client::query_string;
use machinery::ApiError;
use search_api::PEDIA_CLUSTERS;
use serde_json::Value;

use super::search_views::{self, View};
use super::{Location, href, pod};
use crate::search_results::{Row, SearchResults};
use crate::source::Source;
use crate::view::{Action, Block, Cell, Field, Health, Page, Section, Status, link};

const EXAMPLES: [&str; 6] = [
    "kind:deployment",
    "kind:pod -status.phase:Running",
    "kind:pod image:nginx*",
    "kind:pod age:<1h",
    "kind:service spec.type:LoadBalancer",
    "kind:node",
];

/// Returns the STATUS column of `tombolo find`, classified by health.
pub(crate) fn status(object: &Value) -> Option<Status> {
    let text = find::status(object)?;
    let counts = text.strip_suffix(" ready").and_then(|it| it.split_once('/'));
    let health = match (&*text, counts) {
        (_, Some((ready, all))) => Health::Warning.ok_or(ready == all),
        _ if text.ends_with("(not ready)") => Health::Warning,
        (
            "Running" | "Ready" | "Active" | "Bound" | "Succeeded" | "Available" | "Complete" | "Completed",
            _,
        ) => Health::Ok,
        ("Pending" | "ContainerCreating" | "PodInitializing" | "Terminating", _) => Health::Busy,
        _ if [
            "Err",
            "BackOff",
            "Fail",
            "NotReady",
            "Invalid",
            "Lost",
            "OOMKilled",
            "Evicted",
            "ExitCode",
            "Signal",
            "Exceeded",
        ]
        .iter()
        .any(|it| text.contains(it)) =>
        {
            Health::Error
        }
        _ if text.starts_with("Init:") => Health::Busy,
        _ => Health::Neutral,
    };
    Some(health.status(text))
}

/// Shows the application of a search result. One that is hidden, unknown or deleted has no namespace, and no page.
pub(super) fn application(names: &str) -> Cell {
    let to_page = |name: &str| link(name, format!("/applications/{name}"));
    match Vec::from_iter(names.split(',').filter(|it| it.contains('/')).map(to_page)) {
        links if links.is_empty() => names.into(),
        _ if !names.contains(',') => to_page(names).into(),
        links => Cell::Names(String::new(), links),
    }
}

pub(super) fn table(objects: &[Row]) -> Block {
    let kinds = Kinds::from_iter(objects.iter().map(|it| (&*it.key[3], &*it.key[4])));
    let rows = objects.iter().map(|it| {
        let [cluster, namespace, name, kind, group] = it.key.each_ref().map(String::as_str);
        let object = href::Object {
            cluster,
            api_version: &it.api_version,
            kind,
            namespace,
            name,
        };
        let [ready, restarts, node] = it.pod.clone();
        [
            link(name, object.href()).into(),
            link(cluster, format!("/clusters/{cluster}")).into(),
            it.status.clone().map_or("".into(), Cell::from),
            ready.into(),
            restarts.into(),
            kinds.name(kind, group).into(),
            namespace.into(),
            application(&it.application),
            pod::node_link(cluster, &node),
            Cell::Time(it.created.clone()),
        ]
    });
    Block::table(
        [
            "Name",
            "Cluster",
            "Status",
            "Ready",
            "Restarts",
            "Kind",
            "Namespace",
            "Application",
            "Node",
            "Created",
        ],
        rows,
    )
    .without_empty_columns()
}

/// Extracts the query from a pasted `tombolo find` command.
fn query(line: &str) -> &str {
    line.strip_prefix("tombolo find ").unwrap_or(line).trim()
}

pub(crate) async fn export(source: &Source, location: &Location) -> Result<(Vec<u8>, Vec<String>), ApiError> {
    search_views::export(source, query(location.get("q")), location).await
}

/// The links that switch between the views of a query, and between the variants of the current one.
fn tabs(line: &str, location: &Location) -> Vec<Block> {
    let href = |key, value| format!("/search{}", query_string(&[("q", line), (key, value)]));
    let views = [
        ("Objects", "", ""),
        ("Counts", "count", "cluster"),
        ("History", "since", "1h"),
        ("Comparison", "compare", "true"),
    ];
    let (current, caption, variants) = match View::of(location) {
        None => ("", "", &[][..]),
        Some(View::Counts(_)) => (
            "count",
            "Count by",
            &["cluster", "namespace", "kind", "status", "image", "app"][..],
        ),
        Some(View::History(_)) => ("since", "In the last", &["10m", "1h", "24h", "7d"][..]),
        Some(View::Comparison) => ("compare", "", &[][..]),
    };
    let views = views.map(|(title, key, value)| (link(title, href(key, value)), key == current));
    let chosen = location.get(current);
    let custom = (!caption.is_empty() && !variants.contains(&chosen)).then_some(chosen);
    let variants = variants
        .iter()
        .copied()
        .chain(custom)
        .map(|it| (link(it, href(current, it)), it == chosen));
    let variants = (!caption.is_empty()).then(|| Block::Tabs(caption, variants.collect()));
    [Block::Tabs("Show", views.into())]
        .into_iter()
        .chain(variants)
        .collect()
}

async fn run(source: &Source, query: &str, location: &Location) -> Result<Section, ApiError> {
    Ok(match View::of(location) {
        Some(view) => Section::new("Results", view.blocks(source, query, location).await?),
        None => results(
            &source.search(query, location.get("continue")).await?.borrow(),
            location,
        ),
    })
}

pub(super) async fn load(source: &Source, location: &Location) -> Page {
    let line = location.get("q");
    let field = Field {
        label: "Query",
        placeholder: "kind:pod image:nginx* cluster:edge-*",
        name: "q",
        value: line.to_owned(),
        kept: location.kept(&["count", "since", "compare"]),
    };
    let pedia_clusters = source.objects(&PEDIA_CLUSTERS, None, "").await;
    let results = match query(line) {
        _ if pedia_clusters.is_ok_and(|it| it.is_empty()) => {
            let hint = "No cluster is searched yet. Members are as soon as they join, and any other cluster needs a PediaCluster:";
            Section::new(
                "Results",
                [Block::hint(hint, "kubectl explain pediacluster.spec")],
            )
        }
        "" => help(),
        query => match run(source, query, location).await {
            Ok(results) => results,
            Err(error) if error.code == 409 => Section::new("Results", [Block::text(error.message)]),
            Err(error) if error.code == 400 => Section::new(
                "Results",
                [Block::Notice(
                    Health::Warning
                        .status("The query is not valid")
                        .note(error.message),
                )],
            ),
            Err(error) => Section::new(
                "Results",
                [Block::Notice(
                    Health::Error.status("The search failed").note(error.message),
                )],
            ),
        },
    };
    let tabs = if line.is_empty() {
        Vec::new()
    } else {
        tabs(line, location)
    };
    let csv = location
        .with("continue", "")
        .replacen("/search", "/search.csv", 1);
    let has_rows = !line.is_empty() && location.get("compare").is_empty();
    Page {
        title: "Search".to_owned(),
        actions: Vec::from_iter(has_rows.then(|| Action::link("Download CSV", csv))),
        sections: vec![
            Section::new("", [Block::Field(field)].into_iter().chain(tabs)),
            results,
        ],
        ..Page::default()
    }
}

fn results(matches: &SearchResults, location: &Location) -> Section {
    let mut blocks: Vec<Block> = matches
        .warnings
        .iter()
        .map(|it| Block::Notice(Health::Warning.status(it)))
        .collect();
    if matches.objects.is_empty() {
        blocks.push(Block::hint(
            "No object matches. This lists the clusters and resources that are searched:",
            "kubectl get pediaclusters -o wide",
        ));
        return Section::new("Results", blocks);
    }
    blocks.push(table(&matches.objects));
    let first = (!location.get("continue").is_empty()).then(|| link("First", location.with("continue", "")));
    let next = (!matches.next.is_empty()).then(|| link("Next", location.with("continue", &matches.next)));
    let more = if next.is_some() { ", and more" } else { "" };
    let links: Vec<_> = first.into_iter().chain(next).collect();
    blocks.extend((!links.is_empty()).then(|| Block::Pager(String::new(), links)));
    Section::new("Results", blocks).subtitled(pluralize(matches.objects.len(), "object", "objects") + more)
}

fn help() -> Section {
    let terms = [
        ("web", "names that contain web"),
        ("kind:pod,deployment", "these kinds"),
        (
            "cluster:edge-* ns:shop name:web-*",
            "by cluster, namespace or name",
        ),
        ("label:app=web", "by a label"),
        ("image:nginx:1.27", "by a container image"),
        ("status:CrashLoopBackOff", "by the column Status"),
        ("is:unhealthy", "what is broken, of any kind"),
        (
            "app:shop app:default/web-*",
            "by the application that delivers it",
        ),
        ("is:unmanaged", "what was made by hand or by another tool"),
        ("is:retained", "what is kept after its application dropped it"),
        ("spec.replicas:>3", "by any field"),
        ("-status.phase:Running", "a minus negates a term"),
    ];
    let examples = EXAMPLES.map(|it| link(it, href::search(it)).into());
    let rows = terms.map(|(term, meaning)| [Cell::Code(vec![term.to_owned()]), meaning.into()]);
    Section::new(
        "Queries",
        [
            Block::Chips(examples.into()),
            Block::table(["Term", "Selects"], rows),
        ],
    )
    .subtitled("the same as for tombolo find")
}
