//! A pool of idle HTTP connections through tunnels.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use clock::MutexExt as _;
use hyper::client::conn::http1::SendRequest;
use kube_http::Body;
use tokio::time::Instant;

use super::credentials::Identity;
use super::tls::Configs;

const MAX_IDLE_PER_KEY: usize = 8;

const MAX_IDLE: usize = 512;

/// Servers close idle connections after 60 s or more.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Identifies interchangeable connections. A client certificate is bound to the connection, while a token is sent per
/// request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) cluster_id: String,
    pub(crate) tls: bool,
    pub(crate) address: String,
    pub(crate) ca: Option<std::sync::Arc<[u8]>>,
    pub(crate) identity: Option<Identity>,
}

struct Idle {
    sender: SendRequest<Body>,
    since: Instant,
}

/// Idle connections, newest last.
#[derive(Default)]
pub(crate) struct Pool {
    idle: Mutex<BTreeMap<Key, Vec<Idle>>>,
    pub(crate) tls: Configs,
}

impl Pool {
    /// Takes an idle connection, which may turn out to be closed.
    pub(crate) fn take(&self, key: &Key) -> Option<SendRequest<Body>> {
        let mut idle = self.idle.locked();
        let conns = idle.get_mut(key)?;
        while let Some(Idle { sender, since }) = conns.pop() {
            if !sender.is_closed() && since.elapsed() < IDLE_TIMEOUT {
                return Some(sender);
            }
        }
        idle.remove(key);
        None
    }

    /// Stores a connection whose response was fully read.
    pub(crate) fn put(&self, key: Key, sender: SendRequest<Body>) {
        if sender.is_closed() {
            return;
        }
        let mut idle = self.idle.locked();
        let total: usize = idle.values().map(Vec::len).sum();
        if total >= MAX_IDLE {
            idle.retain(|_, conns| {
                conns.retain(|idle| !idle.sender.is_closed() && idle.since.elapsed() < IDLE_TIMEOUT);
                !conns.is_empty()
            });
            if idle.values().map(Vec::len).sum::<usize>() >= MAX_IDLE {
                return;
            }
        }
        let conns = idle.entry(key).or_default();
        if conns.len() >= MAX_IDLE_PER_KEY {
            conns.remove(0);
        }
        conns.push(Idle {
            sender,
            since: Instant::now(),
        });
    }
}
