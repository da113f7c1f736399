//! The connection to the hub, and a [`Source`] for each identity that uses it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use clock::Env;
use commands::{Hub, HubLocation, Namespaces};
use kubeio::Client;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Source;
use crate::oidc::Identity;

/// An identity's caches are dropped when it has had no page open for this long.
const IDLE_TIMEOUT: Duration = Duration::from_mins(3);
/// The kubeconfig is read again this often, because `up` renews its certificate.
const RECONNECT_INTERVAL: Duration = Duration::from_hours(6);
/// The pause between two pings of the hub, and how long one may take. Watches do not notice a frozen server.
const PING: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(4));

/// The console's own identity.
#[derive(Debug)]
pub enum HubAccess {
    Kubeconfig(HubLocation),
    /// A client that renews its own credentials, such as that of a pod.
    Client(Client),
}

pub(crate) struct Sources {
    access: HubAccess,
    placement: placement::Config,
    env: Env,
    connection: Mutex<Option<Connection>>,
    is_responding: Arc<AtomicBool>,
}

struct Connection {
    own: Arc<Source>,
    since: Instant,
    last_used: Instant,
    /// With the time of their last use. A user whose groups change is another identity.
    users: BTreeMap<Identity, (Arc<Source>, Instant)>,
}

async fn ping(source: Weak<Source>, is_responding: Arc<AtomicBool>) {
    while let Some(client) = source.upgrade().map(|it| it.hub.client.clone()) {
        let response = timeout(PING.1, client.get_path("/version")).await;
        let has_responded = response.is_ok_and(|it| it.err().is_none_or(|error| error.api().is_some()));
        is_responding.store(has_responded, Ordering::Relaxed);
        sleep(PING.0).await;
    }
}

impl Sources {
    pub(crate) fn new(access: HubAccess, placement: placement::Config, env: Env) -> Self {
        Self {
            access,
            placement,
            env,
            connection: Mutex::default(),
            is_responding: Arc::new(true.into()),
        }
    }

    /// Returns the source of a user, or the console's own.
    pub(crate) async fn get(&self, user: Option<&Identity>) -> Result<Arc<Source>, commands::Error> {
        let mut slot = self.connection.lock().await;
        let connection = match slot.take() {
            Some(connection) => slot.insert(connection),
            None => slot.insert(self.connect().await?),
        };
        connection.last_used = Instant::now();
        let Some(user) = user else {
            return Ok(connection.own.clone());
        };
        let start = || {
            let groups = Vec::from_iter(user.groups.iter().map(String::as_str));
            let (own, hub) = (
                connection.own.clone(),
                connection.own.hub.impersonating(&user.name, &groups),
            );
            let source = Source::start(hub, Some(own), self.placement.clone(), self.env.clone());
            (source, Instant::now())
        };
        let (source, last_used) = connection.users.entry(user.clone()).or_insert_with(start);
        *last_used = Instant::now();
        Ok(source.clone())
    }

    async fn connect(&self) -> Result<Connection, commands::Error> {
        let hub = match &self.access {
            HubAccess::Kubeconfig(location) => Hub::connect(location, Namespaces::All).await?,
            HubAccess::Client(client) => Hub::from_client(client.clone()).in_all_namespaces(),
        };
        let own = Source::start(hub, None, self.placement.clone(), self.env.clone());
        tokio::spawn(ping(Arc::downgrade(&own), self.is_responding.clone()));
        Ok(Connection {
            own,
            since: Instant::now(),
            last_used: Instant::now(),
            users: BTreeMap::new(),
        })
    }

    pub(crate) fn is_hub_responding(&self) -> bool {
        self.is_responding.load(Ordering::Relaxed)
    }

    /// Never returns.
    pub(crate) async fn drop_idle(&self) {
        loop {
            sleep(IDLE_TIMEOUT / 6).await;
            let mut slot = self.connection.lock().await;
            slot.take_if(|it| {
                it.last_used.elapsed() > IDLE_TIMEOUT || it.since.elapsed() > RECONNECT_INTERVAL
            });
            if let Some(connection) = &mut *slot {
                connection
                    .users
                    .retain(|_, (_, last_used)| last_used.elapsed() < IDLE_TIMEOUT);
            }
        }
    }
}
