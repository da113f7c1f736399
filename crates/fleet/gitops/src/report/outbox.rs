//! Decides which commit statuses are posted, by updating `status.report.commits`. Pure.
//!
//! A status is stored before it is posted, so a commit that the host may show as pending is never forgotten.

use std::time::Duration;

use fleet_api::sources::CommitState::{Canceled, Pending, Success};
use fleet_api::sources::CommitStatus;
use jiff::Timestamp;
use machinery::conditions;

use super::progress::{APPLYING, Progress};
use crate::fetch::refs::Target;
use crate::plan::status::one_line;

/// A mere change of the message waits this long for each post that its commit has had.
const THROTTLE: Duration = Duration::from_secs(15);
/// After this many posts a commit is flapping, and only its success does not wait.
const FLAPPING_POSTS: i32 = 50;
/// GitHub takes 1,000 statuses for a commit and context. The rest is left for changes of the state.
const MAX_PROGRESS_POSTS: i32 = 500;
const MAX_MESSAGE_CHARS: usize = 500;
const MAX_COMMITS: usize = 50;
/// How long the status of an earlier commit is retried. The host may no longer have that commit.
const MAX_AGE: Duration = Duration::from_hours(24);

fn age(status: &CommitStatus, now: Timestamp) -> Duration {
    now.duration_since(status.changed_at.parse().unwrap_or_default())
        .unsigned_abs()
}

/// Returns how long a change must wait, or `None` if it is not posted.
fn delay(old: &CommitStatus, new: &Progress, now: Timestamp) -> Option<Duration> {
    let throttled = (THROTTLE * old.post_count.max(1).unsigned_abs()).saturating_sub(age(old, now));
    if old.state == Canceled {
        Some(Duration::ZERO)
    } else if new.reason == APPLYING
        // A cluster that later joins or fails says nothing about the commit.
        || old.state == Success && !new.is_rollback()
        || old.state == new.state && old.post_count >= MAX_PROGRESS_POSTS
    {
        None
    } else if (old.state, &old.reason) == (new.state, &new.reason) {
        (old.message != new.message).then_some(throttled)
    } else if old.post_count < FLAPPING_POSTS || new.state == Success {
        Some(Duration::ZERO)
    } else {
        Some(throttled)
    }
}

/// Ends a status if it is pending.
pub(super) fn cancel(status: &mut CommitStatus, reason: &str, message: &str, now: Timestamp) {
    if status.state == Pending {
        (status.state, status.posted, status.changed_at) = (Canceled, false, conditions::time(now));
        (status.reason, status.message) = (reason.to_owned(), message.to_owned());
    }
}

/// Takes the progress of the current commits, oldest first. Returns when a throttled change is due.
pub(super) fn update(
    outbox: &mut Vec<CommitStatus>,
    current: &[(Target, Progress)],
    now: Timestamp,
) -> Option<Duration> {
    let superseded = format!("superseded by {}", current.last()?.0.name());
    let (mut known, mut earlier): (Vec<_>, Vec<_>) = std::mem::take(outbox)
        .into_iter()
        .partition(|status| current.iter().any(|it| it.0.id == status.id));
    for status in &mut earlier {
        cancel(status, "Superseded", &superseded, now);
    }
    earlier.retain(|it| !it.posted && age(it, now) < MAX_AGE);
    while earlier.len() > MAX_COMMITS {
        // The first ones may be pending on the host.
        earlier.remove(MAX_COMMITS / 2);
    }
    *outbox = earlier;
    let mut waits = Vec::new();
    for (commit, progress) in current {
        let new = Progress {
            message: one_line(&progress.message, MAX_MESSAGE_CHARS),
            ..progress.clone()
        };
        let old = known
            .iter()
            .position(|it| it.id == commit.id)
            .map(|it| known.remove(it));
        let wait = old
            .as_ref()
            .map_or(Some(Duration::ZERO), |it| delay(it, &new, now));
        if wait != Some(Duration::ZERO) {
            waits.extend(wait);
            outbox.extend(old);
            continue;
        }
        // GitLab has a status for each ref, so the first one must stay.
        let (resolved_ref, post_count) = old.map_or((commit.reference.clone(), 0), |it| {
            (it.resolved_ref, it.post_count)
        });
        outbox.push(CommitStatus {
            id: commit.id.clone(),
            resolved_ref,
            state: new.state,
            reason: new.reason,
            message: new.message,
            subscription: new.subscription,
            changed_at: conditions::time(now),
            posted: false,
            post_count,
        });
    }
    waits.into_iter().min()
}
