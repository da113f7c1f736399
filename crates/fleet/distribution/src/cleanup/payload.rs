//! Garbage-collects the Payloads that have been unused for a grace period.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fleet_api::entry::Digest;
use fleet_api::payloads;
use machinery::meta;
use serde_json::Value;

use crate::action::{Action, Next, Plan};

/// How long a Payload stays after its last use. It is created before the Description that references it, and may be
/// needed again.
pub const GRACE: Duration = Duration::from_mins(10);

/// The limit for one plan, because no Payload is stored while it runs.
const MAX_DELETIONS: usize = 100;

/// The Payloads that are on their way to deletion, by name. Times are [`Duration`]s since any fixed instant.
#[derive(Debug, Default)]
pub struct Usage(BTreeMap<String, State>);

#[derive(Debug)]
enum State {
    UnusedSince(Duration),
    /// The deletion of the object with this UID may have been sent.
    Deleted(String),
}

impl Usage {
    /// Records that a rendering needs a Payload. Returns whether its `cached` object can be relied on.
    pub fn claim(&mut self, name: &str, cached: Option<&Value>) -> bool {
        match self.0.get(name) {
            Some(State::Deleted(uid)) if cached.is_none_or(|it| meta::uid(it) == uid) => return false,
            Some(State::Deleted(_) | State::UnusedSince(_)) => self.stored(name),
            None => {}
        }
        cached.is_some()
    }

    /// Records that a Payload was written.
    pub fn stored(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Plans the deletions among all stored `chunks`.
    pub fn plan(&mut self, chunks: &[Arc<Value>], referenced: &BTreeMap<Digest, u64>, now: Duration) -> Plan {
        let (mut plan, mut earlier, mut next) = (Plan::default(), std::mem::take(&mut self.0), None);
        for chunk in chunks.iter().filter(|it| !meta::is_deleting(it)) {
            let name = meta::name(chunk);
            if payloads::digest_from_name(name).is_none_or(|it| referenced.contains_key(&it)) {
                self.0.extend(
                    earlier
                        .remove_entry(name)
                        .filter(|it| matches!(it.1, State::Deleted(_))),
                );
                continue;
            }
            let since = match earlier.remove(name) {
                Some(State::UnusedSince(since)) => since,
                Some(State::Deleted(uid)) if uid == meta::uid(chunk) => Duration::ZERO,
                Some(State::Deleted(_)) | None => now,
            };
            let left = (since + GRACE).saturating_sub(now);
            let state = if !left.is_zero() || plan.actions.len() == MAX_DELETIONS {
                next = Some(next.map_or(left, |it: Duration| it.min(left)));
                State::UnusedSince(since)
            } else {
                plan.push(Action::delete(&payloads::PAYLOADS, chunk));
                State::Deleted(meta::uid(chunk).to_owned())
            };
            self.0.insert(name.to_owned(), state);
        }
        plan.next = next.map_or(Next::Done, Next::RequeueAfter);
        plan
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn deletes_only_what_nothing_has_needed_for_the_grace_period() {
        let digest = Digest::from_bytes(b"a");
        let name = payloads::name(&digest, 0);
        let chunks = [Arc::new(json!({"metadata": {"name": name, "uid": "1"}}))];
        let (mut usage, unused, used) = (Usage::default(), BTreeMap::new(), BTreeMap::from([(digest, 1)]));
        let sweep = |usage: &mut Usage, referenced, minute| {
            let plan = usage.plan(&chunks, referenced, Duration::from_mins(minute));
            (plan.actions.len(), plan.next)
        };
        let waits = |minutes| (0, Next::RequeueAfter(Duration::from_mins(minutes)));
        assert_eq!(
            sweep(&mut usage, &unused, 100),
            waits(10),
            "its age does not count"
        );
        assert_eq!(sweep(&mut usage, &used, 109), (0, Next::Done));
        assert_eq!(sweep(&mut usage, &unused, 110), waits(10));
        assert_eq!(sweep(&mut usage, &unused, 119), waits(1));
        assert!(usage.claim(&name, Some(&chunks[0])));
        assert_eq!(
            sweep(&mut usage, &unused, 120),
            waits(10),
            "a rendering has claimed it"
        );
        assert_eq!(sweep(&mut usage, &unused, 130), (1, Next::Done));
        assert_eq!(
            sweep(&mut usage, &unused, 131),
            (1, Next::Done),
            "a failed deletion is repeated"
        );
        assert!(
            !usage.claim(&name, Some(&chunks[0])),
            "the cache lags behind the deletion"
        );
        assert!(usage.claim(&name, Some(&json!({"metadata": {"uid": "2"}}))));
    }
}
