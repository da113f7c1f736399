//! The two periodic tasks: listing EdgeX to find the names to reconcile, and polling device properties.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use clock::MutexExt as _;
use iot_plan::Kind;
use runtime::Chain;
use tokio::time::{Instant, MissedTickBehavior, sleep, sleep_until};

use crate::Scope;
use crate::dock::{LeaderState, WORKERS};
use crate::edgex::{Error, Listing};

/// While system events arrive, EdgeX is listed only once in this many polls, to catch lost events.
const POLLS_PER_LIST: u32 = 12;
/// How often property polling checks for free workers.
const WORKER_CHECK_PERIOD: Duration = Duration::from_millis(20);

/// The result of the last EdgeX list of a kind.
#[derive(Debug, Default)]
pub(crate) struct LastList {
    pub(crate) listing: Listing,
    pub(crate) has_failed: bool,
}

impl LeaderState<'_> {
    /// Polls EdgeX periodically. Never returns.
    pub(crate) async fn poll_edgex(&self) {
        let mut ticker = tokio::time::interval(self.dock.config.period);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut polls_since_list = 0;
        loop {
            ticker.tick().await;
            let edgex = &self.dock.edgex;
            let token = edgex.reload_token();
            let may_skip = !self.needs_list.swap(false, Relaxed) && self.is_subscribed.load(Relaxed);
            let mut outcome = Ok(());
            polls_since_list += 1;
            if !may_skip || polls_since_list >= POLLS_PER_LIST || edgex.ping_metadata().await.is_err() {
                polls_since_list = 0;
                for kind in Kind::ALL {
                    outcome = outcome.and(self.list_and_queue_changes(kind).await);
                }
            }
            let problem = token.and(outcome).and(edgex.ping_command().await).err();
            let problem = problem.map(|error| Chain(&error).to_string());
            if std::mem::replace(&mut *self.dock.unready_reason.locked(), problem.clone()) != problem {
                match problem {
                    Some(error) => tracing::warn!(error, "EdgeX is unavailable"),
                    None => tracing::info!("EdgeX is available"),
                }
            }
        }
    }

    /// Queues the names that changed in EdgeX or exist on one side only. Queues every name when listing starts or stops
    /// failing.
    async fn list_and_queue_changes(&self, kind: Kind) -> Result<(), Error> {
        let (listing, outcome) = match self.dock.edgex.list(kind).await {
            Ok(listing) => (listing, Ok(())),
            Err(error) => (Listing::default(), Err(error)),
        };
        let cached_names = self.objects(kind).edgex_names();
        let mut last_list = self.last_list(kind);
        let has_failed = outcome.is_err();
        let changed = listing.digests.iter().filter(|(name, digest)| {
            last_list.listing.digests.get(*name) != Some(digest) || !cached_names.contains(*name)
        });
        let queues_missing = listing.is_complete || has_failed != last_list.has_failed;
        let missing = cached_names
            .iter()
            .filter(|name| queues_missing && !listing.digests.contains_key(*name));
        for name in changed.map(|(name, _)| name).chain(missing) {
            self.queue.add((kind, name.clone()));
        }
        if !listing.is_complete {
            self.needs_list.store(true, Relaxed);
        }
        *last_list = LastList { listing, has_failed };
        outcome
    }

    /// Queues one device after another for reading. Half of the workers stay free for edits. Never returns.
    pub(crate) async fn poll_properties(&self) {
        let (config, devices) = (&self.dock.config, self.objects(Kind::Device));
        let device_interval = Duration::from_secs(1) / config.devices_per_second.get();
        loop {
            let next_pass = Instant::now() + config.period;
            for name in devices.edgex_names() {
                let should_poll = config.properties == Scope::All || devices.has_listed_properties(&name);
                if !should_poll || self.last_list(Kind::Device).has_failed {
                    continue;
                }
                while self.queue.len() + self.in_flight.load(Relaxed) >= WORKERS / 2 {
                    sleep(WORKER_CHECK_PERIOD).await;
                }
                self.devices_to_poll.locked().insert(name.clone());
                self.queue.add((Kind::Device, name));
                sleep(device_interval).await;
            }
            sleep_until(next_pass).await;
        }
    }
}
