//! The logs of an application or a workload, in one cluster or several: as a page, and as a file.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_client::Lister as _;
use fleet_status::logs::{Container, Options, Target};
use fleet_status::overview::{pluralize, workload_resource};
use futures::{StreamExt as _, stream};
use kube_http::Body;
use machinery::ApiError;
use search_api::PEDIA_CLUSTERS;

use super::{Location, application, blocks, fleet, is_name, not_found};
use crate::source::{Source, TAIL_LINES, Tails, api_error, without_colours};
use crate::view::{Action, Block, Field, Health, Page, Section, link};

const SHOWN_LINES: usize = 1_000;
const MAX_TABS: usize = 8;
const MAX_FAILING: usize = 3;
/// The most notices above the lines. The rest follow them.
const MAX_NOTICES: usize = 5;
/// The parameters that decide what is read.
const SELECTING: [&str; 7] = [
    "application",
    "cluster",
    "apiVersion",
    "kind",
    "namespace",
    "name",
    "previous",
];

/// Also returns the names of the application's first clusters.
async fn target(source: &Source, location: &Location) -> Result<(Target, Vec<String>), ApiError> {
    let members = source
        .objects(&MANAGED_CLUSTERS, None, "")
        .await
        .map_err(|error| api_error(&error))?;
    let pedia_clusters = source.visible(&PEDIA_CLUSTERS).await;
    let (all, object) = (fleet::all(&members, &pedia_clusters), location.object());
    let mut target = match location.get("application").split_once('/') {
        Some((namespace, name)) if is_name(namespace) => {
            Target::of_subscription(&*application::find(source, namespace, name).await?, &members)
        }
        None if ![object.cluster, object.kind].contains(&"") => Target::default(),
        Some(_) | None => {
            return Err(ApiError::bad_request(
                "the URL of logs needs application=NAMESPACE/NAME, or a cluster and a workload",
            ));
        }
    };
    let first = &target.clusters[..target.clusters.len().min(MAX_TABS)];
    let offered = all
        .iter()
        .filter(|cluster| first.iter().any(|it| Arc::ptr_eq(it, cluster.object)));
    let names = offered.map(|it| it.search_name().to_owned()).collect();
    if !object.cluster.is_empty() {
        let member = fleet::find(&all, None, object.cluster).and_then(fleet::Cluster::member);
        target.clusters = vec![
            member
                .cloned()
                .ok_or_else(|| not_found(format!("member cluster {:?} not found", object.cluster)))?,
        ];
    }
    if !object.kind.is_empty() {
        let feed = object.feed();
        if workload_resource(&feed).is_none() || !is_name(&feed.namespace) || !is_name(&feed.name) {
            return Err(ApiError::bad_request(format!(
                "{feed} is neither a pod nor a workload"
            )));
        }
        target.feeds = vec![feed];
    }
    Ok((target, names))
}

fn options(location: &Location) -> Options {
    Options {
        previous: location.get("previous") == "true",
        ..Options::default()
    }
}

/// Whether a line or its container has every word of the filter, in any case.
fn matches(filter: &str, origin: &str, text: &str) -> bool {
    filter.is_empty() || {
        let line = format!("{origin} {text}").to_lowercase();
        filter
            .to_lowercase()
            .split_whitespace()
            .all(|it| line.contains(it))
    }
}

/// Lists the failing pods, each with a link to its lines, and then the logs that are missing.
fn notices(tails: &Tails, location: &Location) -> Vec<Block> {
    let pods = BTreeSet::from_iter(
        tails
            .selection
            .containers
            .iter()
            .filter_map(Container::failing_pod),
    );
    let failing = pods.iter().take(MAX_FAILING).map(|pod| {
        Health::Error
            .status(format!("{pod} is failing"))
            .link(location.with("q", &format!("{pod}/")))
    });
    let more = (pods.len() > MAX_FAILING)
        .then(|| Health::Error.status(format!("and {} more", pods.len() - MAX_FAILING)));
    let failures = tails
        .failures
        .iter()
        .map(|it| Health::Warning.status("Cannot read a log").note(it));
    let omitted = tails
        .selection
        .omitted
        .iter()
        .map(|it| Health::Neutral.status("There are more").note(it));
    failing
        .chain(more)
        .chain(failures)
        .chain(omitted)
        .map(Block::Notice)
        .collect()
}

fn lines(tails: &Tails, location: &Location) -> Vec<Block> {
    let filter = location.get("q");
    let origins = Vec::from_iter(tails.selection.containers.iter().map(ToString::to_string));
    let matching = Vec::from_iter(
        tails
            .lines
            .iter()
            .filter(|(index, it)| matches(filter, &origins[*index], &it.text)),
    );
    let shown = &matching[matching.len().saturating_sub(SHOWN_LINES)..];
    let rows = shown.iter().map(|(index, it)| {
        (
            *index,
            format!("{} {}", it.time.strftime("%m-%d %T"), origins[*index]),
            it.text.clone(),
        )
    });
    let mut blocks = notices(tails, location);
    let below = blocks.split_off(blocks.len().min(MAX_NOTICES));
    blocks.extend((!shown.is_empty()).then(|| Block::Logs(rows.collect())));
    blocks.push(Block::text(format!(
        "{} of {} from {}.",
        shown.len(),
        pluralize(tails.lines.len(), "line", "lines"),
        pluralize(origins.len(), "container", "containers")
    )));
    blocks.extend(below);
    blocks
}

pub(super) async fn load(source: &Arc<Source>, location: &Location) -> Result<Page, ApiError> {
    let (target, clusters) = target(source, location).await?;
    let (object, application, filter) = (location.object(), location.get("application"), location.get("q"));
    let options = Options {
        follow: location.is_live(),
        ..options(location)
    };
    let tails = source
        .tails(
            format!("{:?}", SELECTING.map(|it| location.get(it))),
            target,
            options,
        )
        .await;

    let tab =
        |key, text: &str, value: &str| (link(text, location.with(key, value)), location.get(key) == value);
    let mut controls = vec![
        Block::Field(Field {
            label: "Filter the lines",
            name: "q",
            placeholder: "words of a line, pod or cluster",
            value: filter.to_owned(),
            kept: [location.kept(&SELECTING), location.kept(&["follow"])].concat(),
        }),
        Block::Tabs(
            "Run",
            vec![
                tab("previous", "current", ""),
                tab("previous", "previous", "true"),
            ],
        ),
    ];
    if clusters.len() > 1 && object.kind != "Pod" {
        let each = clusters.iter().map(|it| tab("cluster", it, it));
        controls.push(Block::Tabs(
            "Cluster",
            [tab("cluster", "all", "")].into_iter().chain(each).collect(),
        ));
    }
    let context = [
        link(application, format!("/applications/{application}")),
        link(object.cluster, format!("/clusters/{}", object.cluster)),
        link(
            if object.cluster.is_empty() {
                ""
            } else {
                object.kind
            },
            object.href(),
        ),
    ];
    let (label, follow) = if options.follow {
        ("Stop following", "false")
    } else {
        ("Follow", "")
    };
    let body = controls
        .into_iter()
        .chain(blocks("the logs", tails, |it| lines(&it, location)));
    Ok(Page {
        context: context
            .into_iter()
            .filter(|it| !it.text.is_empty())
            .map(Into::into)
            .collect(),
        title: if object.kind.is_empty() {
            application
        } else {
            object.name
        }
        .to_owned(),
        status: None,
        actions: vec![
            Action::link(label, location.with("follow", follow)),
            Action::link(
                "Download",
                location.with("follow", "").replacen("/logs", "/logs.txt", 1),
            ),
        ],
        sections: vec![Section::new("Logs", body).subtitled(format!(
            "the last {TAIL_LINES} lines of each container, with times in UTC"
        ))],
    })
}

/// Streams the whole logs, one container after another. What is missing is named in lines that start with `#`.
pub(crate) async fn download(source: &Source, location: &Location) -> Result<Body, ApiError> {
    let selection = target(source, location).await?.0.select(&source.hub).await;
    let (options, filter) = (options(location), location.get("q").to_owned());
    let notes = selection
        .failures
        .into_iter()
        .chain(selection.omitted)
        .map(|it| format!("# {it}\n"));
    let logs = stream::iter(selection.containers).flat_map(move |container| {
        let (origin, filter) = (container.to_string(), filter.clone());
        container.lines(options).filter_map(move |line| {
            ready(match line.map(|it| (it.time, without_colours(&it.text))) {
                Ok((time, text)) => matches(&filter, &origin, &text).then(|| {
                    format!(
                        "{time:.9} [{origin}] {}\n",
                        text.replace(|it: char| it.is_control() && it != '\t', " ")
                    )
                }),
                Err(error) => Some(format!("# {origin}: {error}\n")),
            })
        })
    });
    Ok(Body::from_stream(
        stream::iter(notes).chain(logs).map(|it| Ok(Bytes::from(it))),
    ))
}
