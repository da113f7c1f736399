//! Status writes whose watch events omit the full object. The entry point is [`Cache::patch_status_without_download`].
//!
//! An *echo* is the watch event that this cache's own status write causes. While echoes are frequent, the reflector
//! watches Table rows, which carry little more than a resource version. When an event is not an echo, the reflector
//! goes back to watching full objects, starting from before that event. All other changes therefore still arrive in
//! full, both here and in an edge proxy's mirror.

use std::collections::BTreeSet;
use std::time::Duration;

use machinery::meta;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::Cache;
use crate::{Client, Error};

/// The size of the echoes after which to switch to a Table watch. It is about the cost of the two extra requests, to
/// switch and to switch back.
const TABLE_WATCH_BYTES: usize = 4 * 1_024;
/// How long to wait for in-flight writes to return before deciding whether an event is an echo.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest time to watch only Table rows. After it, the reflector watches full objects again, because an edge
/// proxy evicts cached data that is not read.
const REFRESH_PERIOD: Duration = Duration::from_hours(24);

#[derive(Default)]
pub(super) struct OwnStatusWrites(watch::Sender<State>);

#[derive(Default)]
struct State {
    /// The resource versions of the echoes that are still to come.
    expected_echoes: BTreeSet<u64>,
    in_flight: usize,
    /// The bytes of the objects written since the last reset, and the time of the first write.
    writes: Option<(usize, Instant)>,
}

/// Counts a write as in flight until it is dropped.
struct InFlight<'a>(&'a OwnStatusWrites);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|state| state.in_flight -= 1);
    }
}

impl OwnStatusWrites {
    /// Returns whether to watch rows instead of objects.
    pub(super) fn prefers_table_watch(&self) -> bool {
        let writes = self.0.borrow().writes;
        if writes.is_some_and(|(_, first)| first.elapsed() >= REFRESH_PERIOD) {
            self.reset();
            return false;
        }
        writes.is_some_and(|(bytes, _)| bytes >= TABLE_WATCH_BYTES)
    }

    /// Goes back to watching objects.
    pub(super) fn reset(&self) {
        self.0.send_modify(|state| {
            state.expected_echoes.clear();
            state.writes = None;
        });
    }

    /// Returns whether the event with this resource version is an echo. An echo can arrive before the response to its
    /// write, so this waits up to `RESPONSE_TIMEOUT` for the writes in flight.
    pub(super) async fn take_own_event(&self, resource_version: &str) -> bool {
        let Ok(version) = resource_version.parse() else {
            return false;
        };
        let mut changes = self.0.subscribe();
        let is_decided = |state: &State| state.in_flight == 0 || state.expected_echoes.contains(&version);
        drop(timeout(RESPONSE_TIMEOUT, changes.wait_for(is_decided)).await);
        self.0
            .send_if_modified(|state| state.expected_echoes.remove(&version))
    }

    fn begin_write(&self) -> InFlight<'_> {
        self.0.send_modify(|state| state.in_flight += 1);
        InFlight(self)
    }

    fn expect_echo(&self, version: u64, bytes: usize) {
        self.0.send_modify(|state| {
            state.expected_echoes.insert(version);
            state.writes.get_or_insert_with(|| (0, Instant::now())).0 += bytes;
        });
    }
}

impl<T: PartialEq + Send + Sync + 'static> Cache<T> {
    /// Merges `status` into the status of `object`, on the server and in this cache, without downloading the result.
    ///
    /// Use it for values that are updated often. The server must store them unchanged, because the cache applies the
    /// patch locally. An edge proxy's mirror may not receive them, so do not use it for values that the mirror needs.
    ///
    /// # Errors
    /// [`Error::is_conflict`] if `object` is outdated.
    pub async fn patch_status_without_download(
        &self,
        client: &Client,
        object: &Value,
        status: &Value,
    ) -> Result<(), Error> {
        let _in_flight = self.store.own_writes.begin_write();
        // Send the resource version as a precondition. The new version then differs from `object` only by this patch.
        let old_version = meta::resource_version(object);
        let mut patch = json!({"metadata": {"resourceVersion": old_version}, "status": status});
        let new_version = client
            .patch_status_for_version(&self.resource, object, &patch)
            .await?;
        if new_version != old_version
            && !self.builder.has_size_limit
            && let Ok(version) = new_version.parse()
        {
            // Record the expected echo before the `put`. If a relist then overwrites the object, it also clears the
            // echo.
            self.store
                .own_writes
                .expect_echo(version, machinery::json::serialize(object).len());
            patch["metadata"]["resourceVersion"] = new_version.into();
            let mut patched = object.clone();
            machinery::patch::merge_patch(&mut patched, &patch);
            self.put(patched);
        }
        Ok(())
    }
}
