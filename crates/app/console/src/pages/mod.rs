//! The pages, by URL. Each reads from the [`Source`], and builds its [`Page`] with pure functions.

mod application;
mod cluster;
mod commits;
mod dependencies;
mod edge;
mod events;
mod fleet;
mod health;
pub(crate) mod href;
mod listing;
mod lists;
mod logs;
mod matrix;
mod network;
mod object;
mod overrides;
mod pod;
mod problems;
mod revisions;
mod rollout;
mod roots;
mod search;
mod search_views;
mod serving;
mod summary;
mod tree;

use std::sync::Arc;

use fleet_status::overview::{self, Snapshot};
use http::Uri;
use k8s_client::query_string;
use kube_http::query::{Query, decode};
use machinery::{ApiError, ApiResource, Reason, meta};
use serde_json::Value;

pub(crate) use self::logs::download as download_logs;
pub(crate) use self::search::{export, status as object_status};
pub(crate) use self::search_views::Found;
use crate::source::{Loaded, Source};
use crate::view::{Block, Cell, Link, Page, link};

const ROWS: usize = 50;
/// The most names that a cell shows, and that it holds folded away.
const NAMES: (usize, usize) = (4, 100);

pub(crate) async fn load(source: &Arc<Source>, uri: &Uri) -> Result<Page, ApiError> {
    let location = Location::from_uri(uri);
    match location.segments()[..] {
        [] => summary::load(source, &location).await,
        ["hub"] => Ok(cluster::hub(source, &location).await),
        ["clusters"] => lists::clusters(source, &location).await,
        ["applications"] => lists::applications(source, &location).await,
        ["clusters", name] => cluster::load(source, None, name, &location).await,
        ["clusters", namespace, name] => cluster::load(source, Some(namespace), name, &location).await,
        ["applications", namespace, name] if is_name(namespace) => {
            application::load(source, namespace, name, &location).await
        }
        ["applications", namespace, name, "revisions", number] if is_name(namespace) => {
            revisions::load(
                source,
                &*application::find(source, namespace, name).await?,
                number,
            )
            .await
        }
        ["search"] => Ok(search::load(source, &location).await),
        ["logs"] => logs::load(source, &location).await,
        ["object"] => object::load(source, &location).await,
        _ => Err(not_found(format!("there is no page {}", uri.path()))),
    }
}

fn not_found(message: String) -> ApiError {
    ApiError::new(Reason::NotFound, message)
}

/// Returns whether `text` is safe as an unescaped segment of an API path.
pub(crate) fn is_name(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._:@".contains(c);
    text.chars().all(is_plain) && !text.trim_matches('.').is_empty()
}

pub(crate) struct Location {
    path: String,
    segments: Vec<String>,
    query: Query,
}

impl Location {
    pub(crate) fn from_uri(uri: &Uri) -> Self {
        let segments: Vec<&str> = uri.path().split('/').filter(|it| !it.is_empty()).collect();
        Self {
            path: format!("/{}", segments.join("/")),
            segments: segments.iter().map(|it| decode(it, false)).collect(),
            query: Query::parse(uri.query().unwrap_or_default()),
        }
    }

    pub(crate) fn segments(&self) -> Vec<&str> {
        self.segments.iter().map(String::as_str).collect()
    }

    /// A parameter; empty if it is absent.
    pub(crate) fn get(&self, key: &str) -> &str {
        self.query.get(key).unwrap_or_default().trim()
    }

    /// Whether the page updates itself.
    pub(crate) fn is_live(&self) -> bool {
        self.get("follow") != "false"
    }

    /// The object that the parameters name.
    pub(crate) fn object(&self) -> href::Object<'_> {
        let [cluster, api_version, kind, namespace, name] =
            ["cluster", "apiVersion", "kind", "namespace", "name"].map(|key| self.get(key));
        href::Object {
            cluster,
            api_version,
            kind,
            namespace,
            name,
        }
    }

    /// The same URL with another value of one parameter.
    pub(crate) fn with(&self, key: &str, value: &str) -> String {
        let others = self.query.pairs().iter().map(|(key, value)| (&**key, &**value));
        let pairs: Vec<(&str, &str)> = others.filter(|it| it.0 != key).chain([(key, value)]).collect();
        format!("{}{}", self.path, query_string(&pairs))
    }

    /// Those of these parameters that are set.
    fn kept(&self, keys: &[&str]) -> Vec<(String, String)> {
        self.query
            .pairs()
            .iter()
            .filter(|it| keys.contains(&&*it.0))
            .cloned()
            .collect()
    }

    /// Returns the page of `items` that the parameter `key` selects, and a pager if there are several pages.
    fn paginate<'a, T>(&self, key: &str, items: &'a [T], size: usize) -> (&'a [T], Option<Block>) {
        let last = items.len().saturating_sub(1) / size;
        let number = self
            .get(key)
            .parse()
            .unwrap_or(1_usize)
            .saturating_sub(1)
            .min(last);
        let (start, end) = (number * size, items.len().min(number * size + size));
        let page_link = |text, number: usize| link(text, self.with(key, &(number + 1).to_string()));
        let links = [
            number.checked_sub(1).map(|it| page_link("Previous", it)),
            (number < last).then(|| page_link("Next", number + 1)),
        ];
        let caption = format!("{} to {end} of {} {key}", start + 1, items.len());
        (
            &items[start..end],
            (last > 0).then(|| Block::Pager(caption, links.into_iter().flatten().collect())),
        )
    }
}

/// Renders a loaded value, or a notice that it failed or is still loading.
fn blocks<T>(what: &str, loaded: Loaded<T>, show: impl FnOnce(T) -> Vec<Block>) -> Vec<Block> {
    match loaded {
        Some(Ok(value)) => show(value),
        Some(Err(error)) => vec![Block::failure(what, &error)],
        None => vec![Block::loading()],
    }
}

/// Returns whether the user may not list a resource, in which case an empty list is meaningless.
fn is_hidden(snapshot: &Snapshot, resource: &ApiResource) -> bool {
    snapshot
        .skipped
        .iter()
        .any(|it| it.split(' ').next() == Some(&resource.plural))
}

fn time(time: Option<&str>) -> Cell {
    Cell::Time(time.unwrap_or_default().to_owned())
}

/// Widens an optional count of one of our kinds, for meters.
fn amount(count: Option<i64>) -> i128 {
    count.unwrap_or(0).into()
}

fn number(value: &Value) -> i128 {
    value.as_i64().unwrap_or(0).into()
}

/// Formats a number with its noun, such as `2 clusters`.
pub(crate) fn count(value: &Value, noun: &str) -> String {
    overview::pluralize(
        usize::try_from(number(value)).unwrap_or(0),
        noun,
        &format!("{noun}s"),
    )
}

/// Returns a cell with links to clusters.
fn names(all: impl ExactSizeIterator<Item = Link>) -> Cell {
    let count = all.len();
    let summary = if count > NAMES.0 {
        format!("{count} clusters")
    } else {
        String::new()
    };
    let mut links = Vec::from_iter(all.take(NAMES.1));
    if count > NAMES.1 {
        links.push(link(format!("and {} more", count - NAMES.1), String::new()));
    }
    Cell::Names(summary, links)
}

fn labels(object: &Value) -> impl Iterator<Item = String> {
    let labels = meta::labels(object).into_iter().flatten();
    labels.map(|(key, value)| format!("{key}={}", overview::text(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paginates_with_any_page_parameter() {
        let items: Vec<u8> = (0..7).collect();
        for (value, expected) in [
            ("", &[0, 1, 2][..]),
            ("0", &[0, 1, 2]),
            ("x", &[0, 1, 2]),
            ("2", &[3, 4, 5]),
            ("3", &[6]),
            ("99", &[6]),
        ] {
            let location =
                Location::from_uri(&format!("//example.com/?q=a%26b&rows={value}").parse().unwrap());
            let (page, Some(Block::Pager(_, links))) = location.paginate("rows", &items, 3) else {
                panic!("no pager")
            };
            assert_eq!(page, expected, "{value}");
            assert!(
                links[0].href.starts_with("/example.com?q=a%26b&rows="),
                "{links:?}"
            );
        }
        assert_eq!(
            Location::from_uri(&Uri::default()).paginate("rows", &items[..0], 3),
            (&[][..], None)
        );
    }

    #[test]
    fn rejects_names_that_escape_a_path_segment() {
        assert!(["web-1.a", "system:node"].into_iter().all(is_name));
        assert!(
            !["", ".", "..", "a/b", "a?b", "a#b", "a%2Fb", "a b"]
                .into_iter()
                .any(is_name)
        );
    }
}
