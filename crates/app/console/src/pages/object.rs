//! One object of a cluster: its YAML, owners, dependents and events, and a pod's logs.
//!
//! The object comes from search. If search lacks it, it is read from the member through the hub. A deleted object
//! comes from the history of search.

use std::sync::Arc;
use std::time::Duration;

use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_status::overview::text;
use http::Request;
use k8s_client::{Client, query_string};
use machinery::json::items;
use machinery::resource::split_api_version;
use machinery::{ApiError, meta};
use search_api::PEDIA_CLUSTERS;
use serde_json::Value;

use super::events::{self, Member};
use super::href::Object;
use super::search_views::{collecting_warnings, find_error};
use super::{Location, blocks, fleet, is_name, labels, not_found, pod, search, time};
use crate::actions;
use crate::search_results::{Row, SearchResults};
use crate::source::{Loaded, Source, api_error, without_colours};
use crate::view::{Action, Block, Cell, Health, Page, Section, link};

const POLL: Duration = Duration::from_millis(500);
const LOG_LINES: &str = "500";
const LOG_BYTES: usize = 1 << 20;
const MAX_OWNERS: usize = 4;
/// How far back an object's history is read.
const HISTORY_PERIOD: &str = "7d";
const HISTORY_POLL: Duration = Duration::from_secs(2);
const MAX_CHANGES: usize = 2_000;

pub(super) async fn load(source: &Arc<Source>, location: &Location) -> Result<Page, ApiError> {
    let target @ Object {
        cluster,
        api_version,
        kind,
        namespace,
        name,
    } = location.object();
    if [cluster, api_version, kind, name].contains(&"") {
        return Err(ApiError::bad_request(
            "the URL of an object needs cluster, apiVersion, kind and name",
        ));
    }
    let (members, pedia_clusters) = (
        source.visible(&MANAGED_CLUSTERS).await,
        source.visible(&PEDIA_CLUSTERS).await,
    );
    let managed =
        fleet::find(&fleet::all(&members, &pedia_clusters), None, cluster).and_then(fleet::Cluster::member);
    let member = match managed {
        Some(member) => Some(source.member(member).await),
        None => None,
    };
    let context = [
        Some(link(cluster, format!("/clusters/{cluster}")).into()),
        (!namespace.is_empty()).then(|| namespace.into()),
        Some(
            format!("{kind}.{}", find::group_of(api_version))
                .trim_end_matches('.')
                .into(),
        ),
    ];
    let mut page = Page {
        context: context.into_iter().flatten().collect(),
        title: name.to_owned(),
        ..Page::default()
    };
    let (mut object, warnings) = match read(source, &member, target).await {
        Some(Ok(found)) => found,
        absent => {
            if show_deletion(source, &member, target, &mut page).await.is_none() {
                absent.transpose()?;
                page.sections.push(Section::new("", [Block::loading()]));
            }
            return Ok(page);
        }
    };
    let application = find::take_application(&mut object);
    let (owners, dependents, events, logs) = tokio::join!(
        owners(source, target, &object),
        dependents(source, cluster, &object),
        events::of_object(source, &member, cluster, &object),
        logs(source, &member, target, &object, location),
    );
    page.status = search::status(&object);
    page.actions = search_links(target);
    page.actions.extend(
        managed
            .into_iter()
            .flat_map(|it| actions::workload_buttons(it, target)),
    );
    let chips: Vec<Cell> = labels(&object)
        .map(|it| link(&it, super::href::search(&format!("label:{it}"))).into())
        .collect();
    page.sections = vec![
        Section::new(
            "",
            warnings
                .iter()
                .map(|it| Block::Notice(Health::Warning.status(it))),
        ),
        Section::card(
            (!application.is_empty())
                .then(|| Block::Facts(vec![("Application", search::application(&application))])),
        ),
        pod::section(cluster, &object),
        Section::new("Owners", owners).half(),
        Section::new("Labels", (!chips.is_empty()).then_some(Block::Chips(chips))).half(),
        Section::new("Dependents", dependents),
        Section::new("Events", events),
        logs,
        yaml(object),
    ];
    Ok(page)
}

fn yaml(mut object: Value) -> Section {
    meta::ensure_metadata(&mut object).remove("managedFields");
    application::mask::object(&mut object);
    Section::new("YAML", [Block::Yaml(codec::yaml::to_string(&object))])
}

/// Returns the query for the object in its cluster, unless a name would be read as query syntax.
fn exact_query(target: Object<'_>) -> Option<String> {
    let names = [
        target.cluster,
        find::group_of(target.api_version),
        target.kind,
        target.namespace,
        target.name,
    ];
    names
        .into_iter()
        .all(|it| it.is_empty() || is_name(it))
        .then(|| format!("{} cluster:{}", target.query(), target.cluster))
}

fn search_links(target: Object<'_>) -> Vec<Action> {
    let Some(query) = exact_query(target) else {
        return Vec::new();
    };
    let [everywhere, here] = [target.query(), query].map(|it| super::href::search(&it));
    vec![
        Action::link("Compare across clusters", format!("{everywhere}&compare=true")),
        Action::link("History", format!("{here}&since={HISTORY_PERIOD}")),
    ]
}

/// Completes the page of an object whose last recorded change is its deletion. Returns `None` for any other.
async fn show_deletion(source: &Source, member: &Member, target: Object<'_>, page: &mut Page) -> Option<()> {
    let (hub, query) = (collecting_warnings(source), exact_query(target)?);
    let key = format!("last change {query}");
    let last_change = |_| async move {
        let filter = find::History {
            since: Some(HISTORY_PERIOD),
            keeps_objects: true,
            max_changes: Some(MAX_CHANGES),
            ..find::History::default()
        };
        let changes = find::Search::new(&hub, query).history(&filter).await;
        Ok(changes
            .map_err(find_error)?
            .pop()
            .map(|it| it.item)
            .unwrap_or_default())
    };
    let change = source
        .poll(&source.hub_server(), &key, HISTORY_POLL, last_change)
        .await?
        .ok()?;
    let action = ["Deleted", "Disappeared"]
        .into_iter()
        .find(|it| change["action"] == *it)?;
    let object = &change["object"];
    let (owners, events) = tokio::join!(
        owners(source, target, object),
        events::of_object(source, member, target.cluster, object)
    );
    let mut facts = vec![
        (action, time(change["time"].as_str())),
        ("Created", time(Some(meta::creation_timestamp(object)))),
    ];
    facts.extend(find::status(object).map(|it| ("Last status", it.into())));
    page.status = Some(Health::Neutral.status(action));
    page.actions.extend(search_links(target).pop());
    page.sections = vec![
        Section::card([Block::Facts(facts)]),
        pod::section(target.cluster, object).subtitled("before its deletion"),
        Section::new("Owners", owners),
        Section::new("Events", events),
        yaml(object.clone()).subtitled("as search last stored it"),
    ];
    Some(())
}

/// The object in search, with the warnings about its cluster.
async fn search_one(source: &Source, target: Object<'_>) -> Result<Option<(Value, Vec<String>)>, ApiError> {
    let parameters = [
        ("clusters", target.cluster),
        ("namespaces", target.namespace),
        ("names", target.name),
        find::WITH_APPLICATIONS,
    ];
    let found = SearchResults::<Value>::list(&source.hub.client, &parameters).await?;
    let group = |api_version| split_api_version(api_version).0;
    let is_target = |it: &&Value| {
        (meta::kind(it), meta::namespace(it), meta::name(it)) == (target.kind, target.namespace, target.name)
            && split_api_version(meta::api_version(it)).0 == group(target.api_version)
    };
    Ok(found
        .objects
        .iter()
        .find(is_target)
        .map(|it| (it.clone(), found.warnings.clone())))
}

async fn read(source: &Arc<Source>, member: &Member, target: Object<'_>) -> Loaded<(Value, Vec<String>)> {
    let missing = || {
        not_found(format!(
            "{} {:?} not found in cluster {:?}",
            target.kind, target.name, target.cluster
        ))
    };
    let server = match (search_one(source, target).await, member.clone()) {
        (Ok(Some(found)), _) => return Some(Ok(found)),
        (_, Some(None)) => return None,
        (_, Some(Some(Ok(server)))) => server,
        (Err(error), _) => return Some(Err(error)),
        (Ok(None), _) => return Some(Err(missing())),
    };
    let (reader, member, feed) = (source.clone(), server.clone(), target.feed());
    let get = |_| async move { reader.live(&member, &feed).await };
    Some(
        source
            .poll(&server, &target.href(), POLL, get)
            .await?
            .map(|mut object| {
                // Only search may name an application.
                find::take_application(&mut object);
                (object, Vec::new())
            }),
    )
}

async fn owners(source: &Source, target: Object<'_>, object: &Value) -> Option<Block> {
    let (mut rows, mut references) = (Vec::new(), meta::owner_references(object));
    while rows.len() < MAX_OWNERS && !references.is_empty() {
        let reference = references.remove(0);
        let namespaced = Object {
            api_version: &reference.api_version,
            kind: &reference.kind,
            name: &reference.name,
            ..target
        };
        let mut found = None;
        // The owner of a namespaced object may be cluster-scoped.
        for owner in [
            namespaced,
            Object {
                namespace: "",
                ..namespaced
            },
        ] {
            if found.is_none() {
                found = search_one(source, owner).await.ok().flatten().map(|it| it.0);
            }
        }
        let href = found
            .as_ref()
            .map_or(namespaced, |it| Object::new(target.cluster, it))
            .href();
        let status = found
            .as_ref()
            .and_then(search::status)
            .map_or("".into(), Cell::from);
        rows.push([
            link(&reference.name, href).into(),
            reference.kind.clone().into(),
            status,
        ]);
        references.extend(found.as_ref().and_then(meta::controller));
    }
    (!rows.is_empty()).then(|| Block::table(["Name", "Kind", "Status"], rows))
}

/// Lists two levels of dependents, such as a Deployment's ReplicaSets and their pods.
async fn dependents(source: &Source, cluster: &str, object: &Value) -> Vec<Block> {
    let (mut all, mut has_more) = (Vec::new(), false);
    for depth in ["0", "1"].into_iter().filter(|_| !meta::uid(object).is_empty()) {
        let parameters = [
            ("clusters", cluster),
            ("ownerUID", meta::uid(object)),
            ("ownerSeniority", depth),
        ];
        match SearchResults::<Value>::list(&source.hub.client, &parameters).await {
            Ok(found) if !found.objects.is_empty() => {
                has_more |= !found.next.is_empty();
                all.extend(found.objects);
            }
            Ok(_) | Err(_) => break,
        }
    }
    let more = has_more.then(|| Block::text("There are more: search for their labels."));
    [
        (!all.is_empty()).then(|| search::table(&Vec::from_iter(all.iter().map(Row::from)))),
        more,
    ]
    .into_iter()
    .flatten()
    .collect()
}

async fn read_log(client: Client, path: String) -> Result<Value, ApiError> {
    let request = Request::get(path)
        .body(Vec::new())
        .map_err(|error| api_error(&error))?;
    let response = client
        .request_at_most(request, 2 * LOG_BYTES)
        .await
        .map_err(|error| api_error(&error))?;
    if !response.status().is_success() {
        return Err(ApiError::from_body(response.status().as_u16(), response.body()));
    }
    Ok(without_colours(&String::from_utf8_lossy(response.body())).into())
}

async fn logs(
    source: &Source,
    member: &Member,
    target: Object<'_>,
    pod: &Value,
    location: &Location,
) -> Section {
    if (target.api_version, target.kind) != ("v1", "Pod")
        || ![target.cluster, target.namespace, target.name]
            .into_iter()
            .all(is_name)
    {
        return Section::default();
    }
    let names = ["containers", "initContainers", "ephemeralContainers"]
        .into_iter()
        .flat_map(|it| items(&pod["spec"][it]));
    let names: Vec<&str> = names.map(|it| text(&it["name"])).collect();
    let preferred = [
        location.get("container"),
        pod::failing_container(pod).unwrap_or_default(),
        meta::annotation(pod, "kubectl.kubernetes.io/default-container").unwrap_or_default(),
    ];
    let container = preferred
        .iter()
        .find(|it| names.contains(it))
        .or(names.first())
        .copied()
        .unwrap_or_default();
    let previous = if location.get("previous").is_empty() {
        ""
    } else {
        "true"
    };
    let query = query_string(&[
        ("container", container),
        ("previous", previous),
        ("tailLines", LOG_LINES),
        ("limitBytes", &LOG_BYTES.to_string()),
    ]);
    let mut path = format!(
        "/api/v1/namespaces/{}/pods/{}/log{query}",
        target.namespace, target.name
    );
    if member.is_none() {
        path = format!(
            "/apis/clusterpedia.io/v1beta1/resources/clusters/{}{path}",
            target.cluster
        );
    }
    let log = match member.clone().unwrap_or_else(|| Some(Ok(source.hub_server()))) {
        Some(Ok(server)) => {
            source
                .poll(&server, &path, POLL, |client| read_log(client, path.clone()))
                .await
        }
        loaded => loaded.map(|it| it.map(|_| Value::Null)),
    };
    let others = names
        .iter()
        .filter(|it| **it != container)
        .map(|it| link(*it, location.with("container", it)));
    let run = match previous {
        "" => link("Previous run", location.with("previous", "true")),
        _ => link("Current run", location.with("previous", "")),
    };
    let needs_gate = member.is_none() && matches!(log, Some(Err(_)));
    let hint = needs_gate.then(|| Block::text("This cluster is not a member of the fleet, so its logs need search's feature gate AllowProxyRequestToClusters."));
    let show = |log: Value| {
        vec![if log == "" {
            Block::text("The log is empty.")
        } else {
            Block::Log(text(&log).to_owned())
        }]
    };
    let all = blocks("the log", log, show)
        .into_iter()
        .chain(hint)
        .chain([Block::Pager(String::new(), others.chain([run]).collect())]);
    let which = if previous.is_empty() {
        ""
    } else {
        " of the previous run"
    };
    Section::new("Logs", all).subtitled(format!("container {container}, last {LOG_LINES} lines{which}"))
}
