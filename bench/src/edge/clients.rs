//! Clients that list and watch Services and EndpointSlices, and note when each object arrives.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use memchr::memmem;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::cloud::{Cloud, MARK};
use super::node::{Node, PROTOBUF};
use super::{TIME_LIMIT, until};

/// The first three get filters.
pub(super) const USER_AGENTS: [&str; 5] = [
    "kube-proxy/v1.34.0",
    "coredns/1.12.1",
    "kubelet/v1.34.0",
    "ingress/v1",
    "mesh/v1",
];
const RESOURCES: [&str; 2] = ["/api/v1/services", "/apis/discovery.k8s.io/v1/endpointslices"];

pub(super) struct Clients {
    count: usize,
    /// For each marked object that a watch delivered, the milliseconds since it was sent.
    arrivals: mpsc::UnboundedReceiver<f64>,
    _watches: JoinSet<()>,
}

impl Clients {
    /// Starts one client for each User-Agent, and waits until all have every object of `services` Services.
    pub(super) async fn start(
        node: &Node,
        user_agents: &[&'static str],
        services: usize,
        began: Instant,
    ) -> anyhow::Result<Self> {
        let ((sender, arrivals), mut watches) = (mpsc::unbounded_channel(), JoinSet::new());
        for (user_agent, path) in user_agents
            .iter()
            .flat_map(|agent| RESOURCES.map(|path| (*agent, path)))
        {
            // The first requests get 429 while the proxy fills its cache.
            until(async || {
                let list = node
                    .connect(user_agent)
                    .await?
                    .get(&format!("{path}?resourceVersion=0"), PROTOBUF)
                    .await?;
                let found = memmem::find_iter(&list.collect().await?.to_bytes(), MARK).count();
                ensure!(found == services, "{path} has {found} of {services} objects");
                Ok(())
            })
            .await?;
            let mut connection = node.connect(user_agent).await?;
            let watch = format!("{path}?watch=true&resourceVersion=0&timeoutSeconds=3600");
            watches.spawn(read_watch(
                connection.get(&watch, PROTOBUF).await?,
                began,
                sender.clone(),
            ));
        }
        let mut clients = Self {
            count: user_agents.len(),
            arrivals,
            _watches: watches,
        };
        clients.receive(RESOURCES.len() * services).await?;
        Ok(clients)
    }

    /// One client that watches the EndpointSlices without a proxy.
    pub(super) async fn direct(cloud: &Cloud, slices: usize) -> anyhow::Result<Self> {
        let ((sender, arrivals), mut watches) = (mpsc::unbounded_channel(), JoinSet::new());
        watches.spawn(read_watch(cloud.watch_slices().await?, cloud.began, sender));
        let mut client = Self {
            count: 1,
            arrivals,
            _watches: watches,
        };
        client.receive(slices).await?;
        Ok(client)
    }

    /// Waits until each client has had `events` more events, and returns all their delays in milliseconds.
    pub(super) async fn receive(&mut self, events: usize) -> anyhow::Result<Vec<f64>> {
        let (mut delays, expected) = (Vec::new(), events * self.count);
        while delays.len() < expected {
            let delay = tokio::time::timeout(TIME_LIMIT, self.arrivals.recv())
                .await
                .ok()
                .flatten();
            delays.push(
                delay.with_context(|| {
                    format!("the watches delivered {} of {expected} events", delays.len())
                })?,
            );
        }
        Ok(delays)
    }
}

/// Finds the marks in the raw bytes, which costs the same for JSON and protobuf.
async fn read_watch(mut body: Incoming, began: Instant, arrivals: mpsc::UnboundedSender<f64>) {
    let mut unread = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        unread.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        for sent in take_marks(&mut unread) {
            let delay = began.elapsed().saturating_sub(Duration::from_micros(sent));
            if arrivals.send(delay.as_secs_f64() * 1e3).is_err() {
                return;
            }
        }
    }
}

/// The numbers of the whole marks. Leaves only what may be the beginning of another.
fn take_marks(bytes: &mut Vec<u8>) -> Vec<u64> {
    let (mut marks, mut keep_from) = (Vec::new(), bytes.len().saturating_sub(MARK.len() - 1));
    for start in memmem::find_iter(bytes, MARK) {
        let rest = &bytes[start + MARK.len()..];
        match memchr::memchr(b';', rest) {
            Some(end) => marks.extend(String::from_utf8_lossy(&rest[..end]).parse::<u64>()),
            None => keep_from = start,
        }
    }
    bytes.drain(..keep_from);
    marks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_found_once_however_the_stream_is_split() {
        let stream = format!("x{MARK}0;{MARK}1234;padding{MARK}7;");
        for size in 1..=stream.len() {
            let (mut unread, mut marks) = (Vec::new(), Vec::new());
            for chunk in stream.as_bytes().chunks(size) {
                unread.extend_from_slice(chunk);
                marks.extend(take_marks(&mut unread));
            }
            assert_eq!(marks, [0, 1234, 7], "chunks of {size}");
        }
    }
}
