//! The results of a query as counts, as a timeline of changes, and as one object compared across clusters.

use std::sync::Arc;
use std::time::Duration;

use application::plan::fields::{self, Field};
use find::{Attribute, Change, Comparison, Counts, Group, History, OptionNames, Search, csv};
use fleet_client::Hub;
use fleet_status::overview::pluralize;
use machinery::{ApiError, Reason, meta};
use serde_json::Value;

use super::{Location, ROWS, count, href, names, search};
use crate::source::{Source, api_error, refusal};
use crate::view::{Bar, Block, Cell, Event, Health, link};

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
const MAX_CHANGES: usize = 20_000;
/// How many of the groups or changes that were read are kept.
const MAX_SHOWN: usize = 200;
const MAX_FIELDS: usize = 10;
const MAX_CSV_ROWS: usize = 200_000;
const OPTION_NAMES: OptionNames = OptionNames {
    count_by: "--count-by",
    before: "--changed-before",
    ..OptionNames::PLAIN
};

#[derive(Debug, Clone)]
pub(super) enum View {
    /// By these comma-separated fields.
    Counts(String),
    /// Since this age or time.
    History(String),
    Comparison,
}

/// What a page shows of a [`View`]'s results, which is cached.
pub(crate) struct Found {
    shown: Shown,
    /// The number of groups or changes, including those that are not kept.
    total: usize,
    warnings: Vec<String>,
}

enum Shown {
    Bars(Vec<Bar>),
    Timeline(Vec<Event>),
    Comparison(Comparison),
}

impl View {
    /// `None` for the list of objects.
    pub(super) fn of(location: &Location) -> Option<Self> {
        match ["count", "since", "compare"].map(|it| location.get(it)) {
            ["", "", ""] => None,
            ["", "", _] => Some(Self::Comparison),
            ["", since, _] => Some(Self::History(since.to_owned())),
            [fields, ..] => Some(Self::Counts(fields.to_owned())),
        }
    }

    async fn load(self, hub: Hub, query: String) -> Result<Found, find::Error> {
        let mut search = Search::new(&hub, &query);
        let (shown, total) = match self {
            Self::Counts(fields) => {
                let counts = search.count(&fields, None).await?;
                let bars = counts
                    .groups
                    .iter()
                    .take(MAX_SHOWN)
                    .map(|group| bar(&query, &counts, group));
                (Shown::Bars(bars.collect()), counts.groups.len())
            }
            Self::History(since) => {
                let changes = changes(&hub, &mut search, &since).await?;
                let events = changes.iter().rev().take(MAX_SHOWN).map(event);
                (Shown::Timeline(events.collect()), changes.len())
            }
            Self::Comparison => (Shown::Comparison(search.compare().await?), 0),
        };
        Ok(Found {
            shown,
            total,
            warnings: hub.warnings(),
        })
    }

    pub(super) async fn blocks(
        &self,
        source: &Source,
        query: &str,
        location: &Location,
    ) -> Result<Vec<Block>, ApiError> {
        let load = self.clone().load(collecting_warnings(source), query.to_owned());
        let load = async move { load.await.map(Arc::new).map_err(find_error) };
        let found = source
            .found(format!("{self:?} {query}"), RELOAD_INTERVAL, load)
            .await;
        let Some(found) = found.transpose()? else {
            return Ok(vec![Block::loading()]);
        };
        let mut blocks = Vec::from_iter(
            found
                .warnings
                .iter()
                .map(|it| Block::Notice(Health::Warning.status(it.as_str()))),
        );
        match &found.shown {
            Shown::Comparison(result) => blocks.extend(comparison(result)),
            Shown::Bars(all) if all.is_empty() => blocks.push(Block::text("No object matches.")),
            Shown::Timeline(all) if all.is_empty() => {
                blocks.push(Block::text("No change was recorded in this period."))
            }
            Shown::Bars(all) => {
                let (shown, pager) = location.paginate("rows", all, ROWS);
                blocks.push(Block::Bars(all[0].value, shown.to_vec()));
                blocks.extend(pager);
            }
            Shown::Timeline(all) => {
                let (shown, pager) = location.paginate("rows", all, ROWS);
                blocks.push(Block::Timeline(shown.to_vec()));
                blocks.extend(pager);
            }
        }
        let total = found.total;
        blocks.extend((total > MAX_SHOWN).then(|| {
            Block::text(format!(
                "These are the first {MAX_SHOWN} of {total}. The CSV has all."
            ))
        }));
        Ok(blocks)
    }
}

pub(super) fn find_error(error: find::Error) -> ApiError {
    match error.kind() {
        Some(kind) => refusal(kind, error.message(&OPTION_NAMES)),
        None => api_error(&error),
    }
}

pub(super) fn collecting_warnings(source: &Source) -> Hub {
    source.hub.clone().with_warnings(|_| {})
}

async fn changes(hub: &Hub, search: &mut Search<'_>, since: &str) -> Result<Vec<Change>, find::Error> {
    let filter = History {
        since: Some(since),
        max_changes: Some(MAX_CHANGES),
        ..History::default()
    };
    search.include_applications();
    let changes = search.history(&filter).await?;
    find::warn_if_late(hub, &changes);
    Ok(changes)
}

/// Returns what a search page shows as CSV, as `tombolo find -o csv` prints it, and the warnings about it.
pub(super) async fn export(
    source: &Source,
    query: &str,
    location: &Location,
) -> Result<(Vec<u8>, Vec<String>), ApiError> {
    let hub = collecting_warnings(source);
    let mut search = Search::new(&hub, query);
    let text = match View::of(location) {
        None => csv::objects(&mut search, MAX_CSV_ROWS).await,
        Some(View::Counts(fields)) => {
            let mut counts = search.count(&fields, None).await.map_err(find_error)?;
            counts.add_origins(&hub).await;
            Ok(csv::counts(&counts))
        }
        Some(View::History(since)) => changes(&hub, &mut search, &since)
            .await
            .map(|it| csv::changes(&it)),
        Some(View::Comparison) => {
            let message = "a comparison takes -o table, wide, json, yaml or jsonpath=TEMPLATE";
            return Err(ApiError::new(Reason::BadRequest, message));
        }
    };
    Ok((text.map_err(find_error)?.into_bytes(), hub.warnings()))
}

fn plain(value: &Value) -> String {
    match value {
        Value::Null => "(none)".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

fn bar(query: &str, counts: &Counts, group: &Group) -> Bar {
    let column = counts.position(&Attribute::App);
    let part = |(index, value): (usize, &Value)| match value.as_str() {
        Some(name) if column == Some(index) => search::application(name),
        Some(_) | None => plain(value).into(),
    };
    let narrowed = column.and_then(|_| narrow(query, &counts.fields, &group.values));
    Bar {
        caption: group.values.iter().enumerate().map(part).collect(),
        value: group.count.into(),
        href: narrowed.as_deref().map(href::search).unwrap_or_default(),
    }
}

/// Returns the query for the objects of one group, unless a term would also select other values.
fn narrow(query: &str, fields: &[String], values: &[Value]) -> Option<String> {
    let term = |(field, value): (&String, &Value)| match (&**field, value.as_str()) {
        ("app", None) => Some(r#"-app:*,"<hidden>","<unknown>""#.to_owned()),
        // The name of a deleted application would also match its namesakes.
        ("app", Some(name)) if !name.contains(['/', '<']) => Some(format!("app:{name} -app:*/*")),
        ("app" | "cluster" | "ns" | "namespace" | "kind" | "name" | "image", Some(value)) => {
            (!value.contains(['"', '\\'])).then(|| format!("{field}:\"{value}\""))
        }
        _ => None,
    };
    let terms: Option<Vec<String>> = fields.iter().zip(values).map(term).collect();
    let (open, close) = if query.contains("OR") {
        ("(", ")")
    } else {
        ("", "")
    };
    Some(format!("{open}{query}{close} {}", terms?.join(" ")))
}

fn event(change: &Change) -> Event {
    let [cluster, namespace, kind, name] = change.key.each_ref().map(String::as_str);
    let (api_version, action) = (&*change.api_version, &*change.action);
    let health = match action {
        "Created" => Health::Ok,
        "Changed" => Health::Busy,
        _ => Health::Error,
    };
    let all = change.fields.as_deref().unwrap_or_default();
    let mut fields = Vec::from_iter(all.iter().take(MAX_FIELDS).map(Field::to_line));
    let more = all.len().saturating_sub(MAX_FIELDS);
    fields.extend((more > 0).then(|| format!("and {more} more fields")));
    let interval = change.interval();
    let late = (interval != change.time).then(|| format!(", within {interval}"));
    let (object, slash) = (
        href::Object {
            cluster,
            api_version,
            kind: &change.kind,
            namespace,
            name,
        },
        if namespace.is_empty() { "" } else { "/" },
    );
    Event {
        time: Cell::Time(change.time.clone()),
        status: health
            .status(format!("{kind} {namespace}{slash}{name}"))
            .note(format!(
                "{} in {cluster}{}",
                action.to_lowercase(),
                late.unwrap_or_default()
            ))
            .link(object.href()),
        application: (!change.application.is_empty()).then(|| search::application(&change.application)),
        fields: Cell::Code(fields),
    }
}

fn comparison(result: &Comparison) -> Vec<Block> {
    let [api_version, kind, namespace, name] =
        [meta::api_version, meta::kind, meta::namespace, meta::name].map(|field| field(&result.object));
    let clusters = |all: &[String]| {
        let object = |cluster| {
            link(
                cluster,
                href::Object {
                    cluster,
                    api_version,
                    kind,
                    namespace,
                    name,
                }
                .href(),
            )
        };
        names(all.iter().map(String::as_str).map(object))
    };
    let shown = |value: &Option<Value>| plain(value.as_ref().unwrap_or(&Value::Null));
    let difference = |it: &Field| match &it.change {
        fields::Change::Shown(old, new) => {
            format!("{}: {} -> {}", it.path, shown(old), shown(new))
        }
        fields::Change::Hidden(_) => format!("{}: differs", it.path),
    };
    let variants = &result.variants;
    let mut rows = Vec::from_iter(variants.iter().enumerate().map(|(index, variant)| {
        let status = if index == 0 {
            Health::Ok.status("Baseline")
        } else {
            Health::Warning.status("Differs")
        };
        [
            status.into(),
            clusters(&variant.clusters),
            Cell::Code(variant.differences.iter().map(difference).collect()),
        ]
    }));
    for (all, status) in [
        (&result.missing, Health::Error.status("Missing")),
        (
            &result.incomplete,
            Health::Neutral.status("Not searched completely"),
        ),
    ] {
        rows.extend((!all.is_empty()).then(|| [status.into(), clusters(all), "".into()]));
    }
    let total: usize = variants.iter().map(|it| it.clusters.len()).sum();
    let summary = format!(
        "{} has {} in {}.",
        result.title(),
        pluralize(variants.len(), "variant", "variants"),
        count(&total.into(), "cluster")
    );
    vec![
        Block::Paragraph(summary),
        Block::table(["", "Clusters", "Differences from the baseline"], rows),
    ]
}

#[test]
fn a_count_by_application_links_to_its_objects() {
    let check = |query: &str, fields: &str, values: Value| {
        let fields = Vec::from_iter(fields.split(',').map(str::to_owned));
        narrow(query, &fields, machinery::json::list(&values)).unwrap_or_default()
    };
    assert_eq!(
        check("a OR b", "app,ns", serde_json::json!(["<hidden>", "web"])),
        r#"(a OR b) app:"<hidden>" ns:"web""#
    );
    assert_eq!(
        check("a", "app", serde_json::json!([null])),
        r#"a -app:*,"<hidden>","<unknown>""#
    );
    assert_eq!(
        check("a", "app", serde_json::json!(["gone"])),
        "a app:gone -app:*/*"
    );
    assert_eq!(
        check("a", "app,status", serde_json::json!(["a/shop", "Error"])),
        ""
    );
    for name in ["<hidden>", "<unknown>", "deleted"] {
        assert_eq!(search::application(name), name.into());
    }
    assert_eq!(
        search::application("a/shop"),
        link("a/shop", "/applications/a/shop".into()).into()
    );
}
