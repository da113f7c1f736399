//! Search: the query line of `tombolo find`, and its results.

use commands::{Lister as _, cluster_of, short_status};
use machinery::meta;
use overview::pluralize;
use search_api::PEDIA_CLUSTERS;
use serde_json::Value;

use super::{Location, href};
use crate::search_results::SearchResults;
use crate::source::Source;
use crate::view::{Block, Cell, Field, Health, Page, Section, Status, link};

const EXAMPLES: [&str; 6] = [
    "kind:deployment",
    "kind:pod -status.phase:Running",
    "kind:pod image:nginx*",
    "kind:pod age:<1h",
    "kind:service spec.type:LoadBalancer",
    "kind:node",
];

/// Returns the STATUS column of `tombolo find`, classified by health.
pub(super) fn status(object: &Value) -> Option<Status> {
    let text = short_status(object);
    let counts = text.strip_suffix(" ready").and_then(|it| it.split_once('/'));
    let health = match (&*text, counts) {
        ("-", _) => return None,
        (_, Some((ready, all))) => Health::Warning.ok_or(ready == all),
        ("Running", _) => Health::Warning.ok_or(overview::condition(object, "Ready")["status"] != "False"),
        ("Ready" | "Active" | "Bound" | "Succeeded" | "Available" | "Complete" | "Completed", _) => {
            Health::Ok
        }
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
    let is_unready = text == "Running" && health == Health::Warning;
    Some(health.status(if is_unready {
        "Running, not ready".to_owned()
    } else {
        text
    }))
}

pub(super) fn table(objects: &[Value]) -> Block {
    let rows = objects.iter().map(|it| {
        let cluster = cluster_of(it);
        [
            link(meta::name(it), href::Object::new(cluster, it).href()).into(),
            link(cluster, format!("/clusters/{cluster}")).into(),
            status(it).map_or("".into(), Cell::from),
            meta::kind(it).into(),
            meta::namespace(it).into(),
            Cell::Time(meta::creation_timestamp(it).to_owned()),
        ]
    });
    Block::table(
        ["Name", "Cluster", "Status", "Kind", "Namespace", "Created"],
        rows,
    )
}

/// Extracts the query from a pasted `tombolo find` command.
fn query(line: &str) -> &str {
    line.strip_prefix("tombolo find ").unwrap_or(line).trim()
}

pub(super) async fn load(source: &Source, location: &Location) -> Page {
    let (line, token) = (location.get("q"), location.get("continue"));
    let field = Field {
        label: "Query",
        placeholder: "kind:pod image:nginx* cluster:edge-*",
        value: line.to_owned(),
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
        query => match source.search(query, token).await {
            Ok(matches) => results(&matches.borrow(), location),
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
    Page {
        title: "Search".to_owned(),
        sections: vec![Section::new("", [Block::Field(field)]), results],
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
