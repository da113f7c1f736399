//! Kills the hub, and takes the second member offline. Both affect all histories.

use std::sync::{PoisonError, RwLockReadGuard};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rig::{lock, pause, retry};

use super::Fleet;
use crate::plan::SOURCES;

/// The process that connects the member of the second wave.
const AGENT: &str = "member-2";
/// How long a history may have to wait before no more are admitted ahead of it.
const PRECEDENCE: Duration = Duration::from_secs(20);

/// The histories take turns: some need the second member online, and others offline.
#[derive(Default)]
pub(super) struct Link {
    is_offline: bool,
    turns: usize,
    /// Since when a history has waited for the other state.
    contested_since: Option<Instant>,
}

/// Keeps the second member online, or offline.
pub(crate) struct Turn<'a>(&'a Fleet);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        lock(&self.0.link).turns -= 1;
    }
}

impl Fleet {
    /// Keeps the hub from being killed, so that the explorer's own requests do not fail.
    pub(crate) fn running(&self) -> RwLockReadGuard<'_, ()> {
        self.restart.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the hub with SIGKILL, along with its simulated members, and starts it again.
    pub(crate) fn crash(&self) -> anyhow::Result<()> {
        let _restarting = self.restart.write().unwrap_or_else(PoisonError::into_inner);
        self.rig.set_running("hub", false)?;
        self.rig.set_running("hub", true)?;
        let members = self.members.iter().map(|it| (it, "/api/v1/namespaces/default"));
        for (api, path) in [(&self.hub, SOURCES)].into_iter().chain(members) {
            retry("the hub", || api.request("GET", path, None)?.context("not found"))?;
        }
        Ok(())
    }

    /// Waits until no other history needs the second member in the other state. Only a real one has an agent that can be killed.
    pub(crate) fn take_turn(&self, is_offline: bool) -> anyhow::Result<Turn<'_>> {
        loop {
            let mut link = lock(&self.link);
            if link.is_offline != is_offline && link.turns == 0 {
                self.rig.set_running(AGENT, !is_offline)?;
                (link.is_offline, link.contested_since) = (is_offline, None);
            }
            if link.is_offline != is_offline {
                link.contested_since.get_or_insert_with(Instant::now);
            } else if link.contested_since.is_none_or(|it| it.elapsed() < PRECEDENCE) {
                link.turns += 1;
                return Ok(Turn(self));
            }
            drop(link);
            pause(Duration::from_millis(200));
        }
    }
}
