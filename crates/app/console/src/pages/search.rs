//! Search: the query line of `tombolo find`, and its results.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use commands::{cluster_of, search_error, search_path, short_status};
use machinery::{ApiError, Reason, meta};
use overview::{count, text};
use serde_json::Value;

use super::{Location, href};
use crate::source::{Source, api_error};
use crate::view::{Block, Cell, Field, Health, Page, Section, Status, link};

const EXAMPLES: [&str; 6] = [
    "kind:deployment",
    "kind:pod -status.phase:Running",
    "kind:pod image:nginx*",
    "kind:pod age:<1h",
    "kind:service spec.type:LoadBalancer",
    "kind:node",
];

/// One page of results.
pub(super) struct Found {
    pub(super) objects: Vec<Value>,
    /// The token of the next page; empty on the last.
    pub(super) next: String,
    pub(super) warnings: Vec<String>,
}

/// An invalid query is a 400, and a hub without search a 404.
pub(super) async fn find(source: &Source, parameters: &[(&str, &str)]) -> Result<Found, ApiError> {
    let warnings = Arc::new(Mutex::new(Vec::new()));
    let heard = warnings.clone();
    let client = source
        .hub
        .client
        .clone()
        .with_warning_handler(move |it| heard.lock().expect("no holder panics").push(it.to_owned()));
    let mut page = client
        .get_path(&search_path(&[parameters, &[("limit", "100")]].concat()))
        .await
        .map_err(|error| {
            let reason = error.api().map_or(Reason::ServiceUnavailable, |it| it.reason);
            ApiError::new(reason, api_error(&search_error(error)).message)
        })?;
    let mut objects = page["items"]
        .as_array_mut()
        .map(std::mem::take)
        .unwrap_or_default();
    // A custom resource may be stored in several versions.
    let mut seen = BTreeSet::new();
    objects.retain(|it| seen.insert([cluster_of(it), meta::uid(it), meta::name(it)].map(str::to_owned)));
    let warnings = warnings.lock().expect("no holder panics").clone();
    Ok(Found {
        objects,
        next: text(&page["continue"]).to_owned(),
        warnings,
    })
}

/// The column STATUS of `tombolo find`, with a health.
pub(super) fn status(object: &Value) -> Option<Status> {
    let text = short_status(object);
    let counts = text.strip_suffix(" ready").and_then(|it| it.split_once('/'));
    let health = match (&*text, counts) {
        ("-", _) => return None,
        (_, Some((ready, all))) => Health::Warning.ok_or(ready == all),
        ("Running", _) => Health::Warning.ok_or(overview::condition(object, "Ready")["status"] != "False"),
        ("Ready" | "Active" | "Bound" | "Succeeded" | "Available", _) => Health::Ok,
        ("Pending" | "ContainerCreating" | "PodInitializing" | "Terminating", _) => Health::Busy,
        _ if ["Err", "BackOff", "Fail", "NotReady", "Invalid", "Lost"]
            .iter()
            .any(|it| text.contains(it)) =>
        {
            Health::Error
        }
        _ => Health::Neutral,
    };
    let is_unready = text == "Running" && health == Health::Warning;
    Some(health.says(if is_unready {
        "Running, not ready".to_owned()
    } else {
        text
    }))
}

pub(super) fn table(objects: &[Value]) -> Block {
    let rows = objects.iter().map(|it| {
        let cluster = cluster_of(it);
        [
            link(meta::name(it), href::Object::of(cluster, it).href()).into(),
            meta::kind(it).into(),
            status(it).map_or("".into(), Cell::from),
            link(cluster, format!("/clusters/{cluster}")).into(),
            meta::namespace(it).into(),
            Cell::Time(meta::creation_timestamp(it).to_owned()),
        ]
    });
    Block::table(
        ["Name", "Kind", "Status", "Cluster", "Namespace", "Created"],
        rows,
    )
}

/// The query in a pasted command line.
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
    let results = match query(line) {
        "" => help(),
        query => match find(source, &[("q", query), ("continue", token)]).await {
            Ok(found) => results(&found, location),
            Err(error) if error.code == 400 => Section::new(
                "Results",
                [Block::Notice(
                    Health::Warning
                        .says("The query is not valid")
                        .noting(error.message),
                )],
            ),
            Err(error) => Section::new(
                "Results",
                [Block::Notice(
                    Health::Error.says("The search failed").noting(error.message),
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

fn results(found: &Found, location: &Location) -> Section {
    let mut blocks: Vec<Block> = found
        .warnings
        .iter()
        .map(|it| Block::Notice(Health::Warning.says(it)))
        .collect();
    if found.objects.is_empty() {
        blocks.push(Block::hint(
            "No object matches. This lists the clusters and resources that are searched:",
            "kubectl get pediaclusters -o wide",
        ));
        return Section::new("Results", blocks);
    }
    blocks.push(table(&found.objects));
    let first = (!location.get("continue").is_empty()).then(|| link("First", location.with("continue", "")));
    let next = (!found.next.is_empty()).then(|| link("Next", location.with("continue", &found.next)));
    let more = if next.is_some() { ", and more" } else { "" };
    let links: Vec<_> = first.into_iter().chain(next).collect();
    blocks.extend((!links.is_empty()).then(|| Block::Pager(String::new(), links)));
    Section::new("Results", blocks).subtitled(count(found.objects.len(), "object", "objects") + more)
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
