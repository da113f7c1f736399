//! The results of a query as counts, as a timeline of changes, and as one object compared across clusters.

use std::time::Duration;

use commands::{FindMode, FindOptions, FindOutput, Format, Hub};
use machinery::ApiError;
use machinery::json::{items, list, strings};
use overview::{pluralize, text};
use serde_json::{Value, json};

use super::{Location, ROWS, count, href, names, number};
use crate::redact;
use crate::source::{Source, command_error};
use crate::view::{Block, Cell, Event, Health, link};

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
const MAX_CHANGES: usize = 20_000;
/// How many of the groups or changes that were read are kept.
const MAX_SHOWN: usize = 200;
const MAX_FIELDS: usize = 10;
const MAX_CSV_ROWS: usize = 200_000;

pub(super) enum View<'a> {
    /// By these comma-separated fields.
    Counts(&'a str),
    /// Since this age or time.
    History(&'a str),
    Comparison,
}

impl<'a> View<'a> {
    /// `None` for the list of objects.
    pub(super) fn of(location: &'a Location) -> Option<Self> {
        match ["count", "since", "compare"].map(|it| location.get(it)) {
            ["", "", ""] => None,
            ["", "", _] => Some(Self::Comparison),
            ["", since, _] => Some(Self::History(since)),
            [fields, ..] => Some(Self::Counts(fields)),
        }
    }

    fn mode(&self) -> FindMode {
        match *self {
            Self::Counts(fields) => FindMode::Count(fields.to_owned()),
            Self::History(since) => FindMode::History(commands::FindHistory {
                since: Some(since.to_owned()),
                ..Default::default()
            }),
            Self::Comparison => FindMode::Compare,
        }
    }

    pub(super) async fn blocks(
        &self,
        source: &Source,
        query: &str,
        location: &Location,
    ) -> Result<Vec<Block>, ApiError> {
        let (options, hub, env) = (
            options(query, self.mode()),
            collecting_warnings(source),
            source.env.clone(),
        );
        let key = format!("find {:?} {query}", options.mode);
        let load = async move {
            let mut result = find(&hub, &options, &env).await.map_err(without_flags)?;
            if let Some(all) = result.get_mut("items").and_then(Value::as_array_mut) {
                let total = all.len();
                all.truncate(MAX_SHOWN);
                result["total"] = total.into();
            }
            result["warnings"] = hub.warnings().into();
            Ok(result)
        };
        let Some(result) = source
            .poll(&source.hub_server(), &key, RELOAD_INTERVAL, |_| load)
            .await
            .transpose()?
        else {
            return Ok(vec![Block::loading()]);
        };
        let mut blocks =
            Vec::from_iter(strings(&result["warnings"]).map(|it| Block::Notice(Health::Warning.status(it))));
        let all = list(&result["items"]);
        let (shown, pager) = location.paginate("rows", all, ROWS);
        match self {
            Self::Comparison => blocks.extend(comparison(&result)),
            Self::Counts(_) if all.is_empty() => blocks.push(Block::text("No object matches.")),
            Self::History(_) if all.is_empty() => {
                blocks.push(Block::text("No change was recorded in this period."))
            }
            Self::Counts(_) => blocks.push(Block::Bars(
                number(&all[0]["count"]),
                shown.iter().map(bar).collect(),
            )),
            Self::History(_) => blocks.push(Block::Timeline(shown.iter().map(event).collect())),
        }
        blocks.extend(pager);
        let total = &result["total"];
        blocks.extend((number(total) > all.len() as i128).then(|| {
            Block::text(format!(
                "These are the first {MAX_SHOWN} of {total}. The CSV has all."
            ))
        }));
        Ok(blocks)
    }
}

/// Replaces the flags of `tombolo find` in an error.
fn without_flags(error: commands::Error) -> ApiError {
    let mut error = command_error(error);
    error.message = error
        .message
        .replace("--compare", "a comparison")
        .replace("--changed-since", "since");
    error
}

fn collecting_warnings(source: &Source) -> Hub {
    source.hub.clone().with_warnings(|_| {})
}

fn options(query: &str, mode: FindMode) -> FindOptions {
    FindOptions {
        query: Some(query.to_owned()),
        mode,
        output: FindOutput::Format(Format::Json),
        max_changes: Some(MAX_CHANGES),
        ..FindOptions::default()
    }
}

async fn find(hub: &Hub, options: &FindOptions, env: &clock::Env) -> Result<Value, commands::Error> {
    if let FindMode::History(filter) = &options.mode {
        return Ok(json!({"items": commands::recent_changes(hub, options, filter).await?}));
    }
    let mut output = Vec::new();
    commands::find(hub, options, env, &mut output).await?;
    serde_json::from_slice(&output).map_err(|error| commands::Error::Failed(error.to_string()))
}

/// Returns what a search page shows as CSV, as `tombolo find -o csv` prints it, and the warnings about it.
pub(super) async fn export(
    source: &Source,
    query: &str,
    location: &Location,
) -> Result<(Vec<u8>, Vec<String>), ApiError> {
    let (hub, mut csv) = (collecting_warnings(source), Vec::new());
    let outcome = match View::of(location) {
        None => commands::export(&hub, query, MAX_CSV_ROWS, &source.env, &mut csv).await,
        Some(view) => {
            let options = FindOptions {
                output: FindOutput::Csv,
                ..options(query, view.mode())
            };
            commands::find(&hub, &options, &source.env, &mut csv)
                .await
                .map(drop)
        }
    };
    outcome.map_err(without_flags)?;
    Ok((csv, hub.warnings()))
}

fn plain(value: &Value) -> String {
    match value {
        Value::Null => "(none)".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

fn bar(group: &Value) -> (String, i128) {
    let values = group["values"].as_object().into_iter().flatten();
    (
        Vec::from_iter(values.map(|(_, value)| plain(value))).join(" · "),
        number(&group["count"]),
    )
}

fn event(change: &Value) -> Event {
    let [cluster, api_version, kind, namespace, name, action] =
        ["cluster", "apiVersion", "kind", "namespace", "name", "action"].map(|it| text(&change[it]));
    let health = match action {
        "Created" => Health::Ok,
        "Changed" => Health::Busy,
        _ => Health::Error,
    };
    let mut fields = Vec::from_iter(strings(&change["fields"]).take(MAX_FIELDS).map(str::to_owned));
    let more = list(&change["fields"]).len().saturating_sub(MAX_FIELDS);
    if redact::may_hold_secrets(kind) {
        fields
            .iter_mut()
            .for_each(|line| line.truncate(line.find(": ").unwrap_or(0)));
    }
    fields.extend((more > 0).then(|| format!("and {more} more fields")));
    let late =
        (change["interval"] != change["time"]).then(|| format!(", within {}", text(&change["interval"])));
    let (object, slash) = (
        href::Object {
            cluster,
            api_version,
            kind,
            namespace,
            name,
        },
        if namespace.is_empty() { "" } else { "/" },
    );
    Event {
        time: Cell::Time(text(&change["time"]).to_owned()),
        status: health
            .status(format!("{kind} {namespace}{slash}{name}"))
            .note(format!(
                "{} in {cluster}{}",
                action.to_lowercase(),
                late.unwrap_or_default()
            ))
            .link(object.href()),
        fields: Cell::Code(fields),
    }
}

fn comparison(result: &Value) -> Vec<Block> {
    let [api_version, kind, namespace, name] =
        ["apiVersion", "kind", "namespace", "name"].map(|it| text(&result["object"][it]));
    let clusters = |all: &Value| {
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
        names(list(all).iter().map(text).map(object))
    };
    let difference = |it: &Value| match it["hidden"].is_string() || redact::may_hold_secrets(kind) {
        true => format!("{}: differs", text(&it["path"])),
        false => format!(
            "{}: {} -> {}",
            text(&it["path"]),
            plain(&it["old"]),
            plain(&it["new"])
        ),
    };
    let variants = list(&result["variants"]);
    let mut rows = Vec::from_iter(variants.iter().enumerate().map(|(index, variant)| {
        let status = if index == 0 {
            Health::Ok.status("Baseline")
        } else {
            Health::Warning.status("Differs")
        };
        [
            status.into(),
            clusters(&variant["clusters"]),
            Cell::Code(items(&variant["differences"]).map(difference).collect()),
        ]
    }));
    for (field, status) in [
        ("missing", Health::Error.status("Missing")),
        ("incomplete", Health::Neutral.status("Not searched completely")),
    ] {
        rows.extend(
            (!list(&result[field]).is_empty()).then(|| [status.into(), clusters(&result[field]), "".into()]),
        );
    }
    let total: usize = variants.iter().map(|it| list(&it["clusters"]).len()).sum();
    let summary = format!(
        "{kind} {name} has {} in {}.",
        pluralize(variants.len(), "variant", "variants"),
        count(&total.into(), "cluster")
    );
    vec![
        Block::Paragraph(summary),
        Block::table(["", "Clusters", "Differences from the baseline"], rows),
    ]
}
