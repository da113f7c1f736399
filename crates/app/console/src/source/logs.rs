//! The last lines of several containers, merged by time.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use fleet_status::logs::{Container, Line, Options, Selection, Target};
use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use regex::Regex;

use super::{Loaded, MEMBER_WAIT, RECHECK, Source, timed_out};
use crate::refresh_cache::RefreshPolicy;

pub(crate) const TAIL_LINES: usize = 500;
const MAX_LINE_LENGTH: usize = 2_000;
const INTERVAL: Duration = Duration::from_secs(2);
/// How long one container may delay the others.
const DEADLINE: Duration = Duration::from_secs(8);

pub(crate) struct Tails {
    pub(crate) selection: Arc<Selection>,
    /// Oldest first, each with the index of its container.
    pub(crate) lines: Vec<(usize, Line)>,
    pub(crate) failures: Vec<String>,
}

pub(crate) fn without_colours(text: &str) -> String {
    static COLOURS: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\x1b\[[0-9;?]*[A-Za-z]").expect("a valid regex"));
    COLOURS.replace_all(text, "").into_owned()
}

async fn tail(container: &Container, options: Options) -> Result<Vec<Line>, String> {
    let shorten = |line: Line| {
        let text = without_colours(&line.text);
        let cut = text
            .char_indices()
            .nth(MAX_LINE_LENGTH)
            .map(|(end, _)| format!("{}…", &text[..end]));
        Line {
            text: cut.unwrap_or(text),
            ..line
        }
    };
    // Very long lines arrive in parts, and a member may ignore the limit.
    let lines = container
        .lines(Options {
            tail: Some(TAIL_LINES),
            ..options
        })
        .take(2 * TAIL_LINES)
        .map_ok(shorten)
        .boxed();
    let lines = tokio::time::timeout(DEADLINE, lines.try_collect()).await;
    lines.unwrap_or_else(|_| Err(format!("no response within {}s", DEADLINE.as_secs())))
}

impl Source {
    /// `key` identifies the target and the options. A page that follows does not wait for the first result.
    pub(crate) async fn tails(
        self: &Arc<Self>,
        key: String,
        target: Target,
        options: Options,
    ) -> Loaded<Arc<Tails>> {
        let (source, hub, target_key) = (self.clone(), self.hub.clone(), key.clone());
        let load = async move {
            let select = async move { Arc::new(target.select(&hub).await) };
            let selection = source
                .containers
                .get(target_key, source.hub_server().policy(RECHECK), |_| select)
                .await
                .ok_or_else(timed_out)?;
            let (mut lines, mut failures) = (Vec::new(), selection.failures.clone());
            let reads = Vec::from_iter(selection.containers.iter().map(|it| {
                tail(
                    it,
                    Options {
                        follow: false,
                        ..options
                    },
                )
            }));
            for (index, read) in join_all(reads).await.into_iter().enumerate() {
                match read {
                    Ok(own) => lines.extend(own.into_iter().map(|it| (index, it))),
                    Err(error) => failures.push(format!("{}: {error}", selection.containers[index])),
                }
            }
            lines.sort_by_key(|it| it.1.time);
            Ok(Arc::new(Tails {
                selection,
                lines,
                failures,
            }))
        };
        let policy = match options.follow {
            true => RefreshPolicy {
                interval: INTERVAL,
                max_wait: MEMBER_WAIT,
            },
            false => self.hub_server().policy(INTERVAL),
        };
        self.tails.get(key, policy, |_| load).await
    }
}
