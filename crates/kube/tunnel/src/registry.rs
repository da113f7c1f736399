//! The hub's tunnel registry: tracks the connected clusters and opens streams to them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use clock::{Env, MutexExt as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::Role as SocketRole;
use tunnel_proto::{Config, DialError, Limits, Role, SessionEnd, Stats};

use crate::link::{self, Link};
use crate::metrics::Metrics;
use crate::progress::ProgressIo;
use crate::stream::TunnelStream;

/// The tunnels of one hub. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Registry {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    env: Env,
    limits: Limits,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last_session_id: u64,
    sessions: BTreeMap<String, SessionEntry>,
    metrics: Metrics,
}

#[derive(Debug)]
struct SessionEntry {
    session_id: u64,
    link: Arc<Link>,
}

/// A cluster with a tunnel.
#[derive(Debug, Clone)]
pub struct ConnectedCluster {
    pub cluster_id: String,
    /// How long the cluster has been connected.
    pub age: Duration,
    /// The session's counters and sizes.
    pub stats: Stats,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialFailure {
    /// The cluster's agent has no tunnel to this hub.
    #[error("cluster \"{cluster_id}\" is not connected: its agent has no tunnel to this hub")]
    NotConnected { cluster_id: String },
    /// The session rejected the stream.
    #[error("cannot open a stream to cluster \"{cluster_id}\"")]
    Session {
        cluster_id: String,
        #[source]
        source: DialError,
    },
}

impl Registry {
    /// Creates an empty registry.
    pub fn new(env: Env, limits: Limits) -> Self {
        Self {
            shared: Arc::new(Shared {
                env,
                limits,
                state: Mutex::new(State::default()),
            }),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.locked()
    }

    /// Serves a cluster's tunnel on an upgraded socket, and returns why it ended. The caller must have authorized the
    /// peer for this cluster ID, because any existing session of the cluster is closed.
    pub async fn serve<S>(&self, cluster_id: &str, socket: S) -> SessionEnd
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (session_id, link, replaced) = self.register(cluster_id);
        if let Some(replaced) = replaced {
            replaced.close(SessionEnd::Replaced);
        }
        let guard = Unregister {
            registry: self,
            cluster_id,
            session_id,
            link: &link,
        };
        let config = link::web_socket_config(&self.shared.limits);
        let socket =
            WebSocketStream::from_raw_socket(ProgressIo::new(socket), SocketRole::Server, Some(config)).await;
        tracing::info!(cluster = cluster_id, session = session_id, "tunnel opened");
        let end = link::drive(Arc::clone(&link), socket, |_| {}).await;
        tracing::info!(cluster = cluster_id, session = session_id, reason = %end, "tunnel closed");
        drop(guard);
        end
    }

    fn register(&self, cluster_id: &str) -> (u64, Arc<Link>, Option<Arc<Link>>) {
        let mut state = self.state();
        state.last_session_id += 1;
        let session_id = state.last_session_id;
        let link = Link::new(Config {
            role: Role::Hub,
            cluster_id: cluster_id.to_owned(),
            session_id,
            first_frame_id: (self.shared.env.random_u64() >> 1).cast_signed(),
            limits: self.shared.limits.clone(),
        });
        state.metrics.sessions_total += 1;
        let entry = SessionEntry {
            session_id,
            link: Arc::clone(&link),
        };
        let replaced = state.sessions.insert(cluster_id.to_owned(), entry);
        if replaced.is_some() {
            state.metrics.replaced_total += 1;
        }
        (session_id, link, replaced.map(|entry| entry.link))
    }

    /// Opens a stream to `address` (`host:port`) through the cluster's agent. If the agent's dial fails, the first read
    /// returns the error.
    ///
    /// # Errors
    /// The cluster is not connected, or its session accepts no more streams.
    pub fn dial(&self, cluster_id: &str, proto: &str, address: &str) -> Result<TunnelStream, DialFailure> {
        let link = self
            .state()
            .sessions
            .get(cluster_id)
            .map(|entry| Arc::clone(&entry.link));
        let result = match link {
            None => Err(DialFailure::NotConnected {
                cluster_id: cluster_id.to_owned(),
            }),
            Some(link) => match link.with_state(|state| state.session.dial(proto, address)) {
                Ok(stream_id) => Ok(TunnelStream::new(link, stream_id)),
                Err(source) => Err(DialFailure::Session {
                    cluster_id: cluster_id.to_owned(),
                    source,
                }),
            },
        };
        let mut state = self.state();
        match result {
            Ok(_) => state.metrics.dials_total += 1,
            Err(_) => state.metrics.dial_failures_total += 1,
        }
        result
    }

    pub fn is_connected(&self, cluster_id: &str) -> bool {
        self.state().sessions.contains_key(cluster_id)
    }

    /// Returns the connected clusters, sorted by ID.
    pub fn connected(&self) -> Vec<ConnectedCluster> {
        self.state()
            .sessions
            .iter()
            .map(|(cluster_id, entry)| ConnectedCluster {
                cluster_id: cluster_id.clone(),
                age: entry.link.now(),
                stats: entry.link.stats(),
            })
            .collect()
    }

    /// Ends a cluster's tunnel, if it has one; its agent may connect again.
    pub fn disconnect(&self, cluster_id: &str) {
        let link = self
            .state()
            .sessions
            .get(cluster_id)
            .map(|entry| Arc::clone(&entry.link));
        if let Some(link) = link {
            link.close(SessionEnd::Stopped);
        }
    }

    pub fn close(&self) {
        let links: Vec<Arc<Link>> = self
            .state()
            .sessions
            .values()
            .map(|entry| Arc::clone(&entry.link))
            .collect();
        for link in links {
            link.close(SessionEnd::Stopped);
        }
    }

    /// Counters since start.
    pub fn metrics(&self) -> Metrics {
        let state = self.state();
        let mut metrics = state.metrics.clone();
        metrics.sessions = state.sessions.len() as u64;
        metrics
    }
}

/// Unregisters a session, even if its task is cancelled.
struct Unregister<'a> {
    registry: &'a Registry,
    cluster_id: &'a str,
    session_id: u64,
    link: &'a Arc<Link>,
}

impl Drop for Unregister<'_> {
    fn drop(&mut self) {
        self.link.close(SessionEnd::Stopped);
        let mut state = self.registry.state();
        if state
            .sessions
            .get(self.cluster_id)
            .is_some_and(|entry| entry.session_id == self.session_id)
        {
            state.sessions.remove(self.cluster_id);
        }
        state.metrics.observe_session_end(self.link.now());
    }
}
