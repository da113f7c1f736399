//! The task that keeps one stream current: list once, then watch from the stream's cursor (its last resourceVersion),
//! on a pool leader or the cloud.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clock::{Backoff, MutexExt as _};
use http::header::{ACCEPT, ACCEPT_ENCODING, USER_AGENT};
use http::{HeaderValue, Method, Response};
use http_body_util::BodyExt as _;
use kube_http::Body;
use machinery::{ApiError, Reason};
use mirror::{NODE_PRINCIPAL, StreamKey};
use tokio::time::{Instant, sleep, timeout};

use super::Proxy;
use super::forward::{collection_path, json_request, percent_encode};
use super::stream::{INEXACT_CURSOR, Phase, Stream, StreamContents};
use super::wire::{self, EventDecoder, ListPage, UpstreamError};
use crate::cloud::PeerClient;

/// The response header in which a leader announces its bookmark interval, in seconds.
pub(super) const HEARTBEAT_HEADER: &str = "x-tombolo-heartbeat";
/// How long a stream keeps running without subscribers.
const IDLE_STREAM_TIMEOUT: Duration = Duration::from_secs(60);
/// A resumed watch has caught up when nothing has arrived for this long.
const CATCH_UP_IDLE_TIME: Duration = Duration::from_millis(100);
/// The time after which a resumed watch counts as caught up even if events keep arriving.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeouts for a leader's watch and list responses.
const LEADER_WATCH_TIMEOUT: Duration = Duration::from_secs(5);
const LEADER_LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// An offline follower assumes a restore if a leader stays behind its cursor for this long.
const LEADER_BEHIND_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a page of a list may take on a slow link.
const PAGE_TIMEOUT: Duration = Duration::from_secs(600);
/// A stream up to this size may watch without bookmarks. Its cursor can then expire, but relisting so little data
/// costs less traffic than the bookmarks would.
const SMALL_STREAM_BYTES: usize = 16 << 10;
/// How often a watch without bookmarks records that it is current.
const MARK_CURRENT_PERIOD: Duration = Duration::from_secs(60);
const PAGE_SIZE: usize = 500;
/// The largest list that is mirrored, in bytes.
pub(super) const LIST_LIMIT: usize = 256 << 20;

/// How much of each object to read.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum ObjectDetail {
    Full,
    Metadata,
}

impl ObjectDetail {
    /// Sets the `Accept` header for this level of detail. `suffix` is `List` for a list.
    pub(super) fn with_accept(self, mut request: http::Request<Bytes>, suffix: &str) -> http::Request<Bytes> {
        let accept =
            format!("application/json;as=PartialObjectMetadata{suffix};g=meta.k8s.io;v=v1,application/json");
        if let (Self::Metadata, Ok(accept)) = (self, accept.try_into()) {
            request.headers_mut().insert(ACCEPT, accept);
        }
        request
    }
}

pub(super) enum Source {
    Cloud,
    Leader {
        node: String,
        address: SocketAddr,
        peer_client: PeerClient,
    },
}

struct SyncTask {
    proxy: Arc<Proxy>,
    stream: Arc<Stream>,
    /// The resourceVersion of the first list.
    start_version: Option<u64>,
    /// Whether the cursor has expired in the cloud.
    cursor_expired: bool,
    /// The time since which the leaders have returned only lists that are older than this stream's cursor.
    behind_since: Option<Instant>,
    backoff: Backoff,
    /// Leaders that failed, and when to try them again.
    leader_backoffs: BTreeMap<SocketAddr, (Instant, Backoff)>,
}

/// Runs until the stream has had no subscriber for a while.
pub(super) async fn run(proxy: Arc<Proxy>, stream: Arc<Stream>, start_version: Option<u64>) {
    let wait_until_idle = async {
        loop {
            sleep(IDLE_STREAM_TIMEOUT / 4).await;
            let mut state = stream.state();
            if state
                .idle_since
                .is_some_and(|since| since.elapsed() >= IDLE_STREAM_TIMEOUT)
            {
                state.phase = Phase::Dormant;
                return;
            }
        }
    };
    let task = SyncTask {
        proxy: proxy.clone(),
        stream: stream.clone(),
        start_version,
        cursor_expired: false,
        behind_since: None,
        backoff: Backoff::new(Duration::from_millis(200), Duration::from_secs(10)),
        leader_backoffs: BTreeMap::new(),
    };
    tokio::select! {
        biased;
        () = proxy.shutdown.cancelled() => stream.set_phase(Phase::Disconnected),
        () = wait_until_idle => proxy.mirror.touch(&stream.key),
        () = task.run() => {}
        () = proxy.run_verification(&stream) => {}
    }
}

impl SyncTask {
    async fn run(mut self) {
        let (stream, mut connectivity) = (self.stream.clone(), self.proxy.cloud.connectivity());
        let mut leadership = self.proxy.inputs.leadership.subscribe();
        let key = &stream.key;
        let can_use_leader = key.principal == NODE_PRINCIPAL && stream.scope == Default::default();
        loop {
            connectivity.mark_unchanged();
            leadership.mark_unchanged();
            let attempt = async {
                let delay = self.sync_once(can_use_leader).await;
                drop(timeout(delay, connectivity.changed()).await);
            };
            tokio::select! {
                biased;
                () = stream.restart.notified() => {}
                () = attempt => {}
                _ = leadership.changed(), if can_use_leader => {}
            }
        }
    }

    /// Syncs from one source until the attempt ends. Returns the delay before the next attempt.
    async fn sync_once(&mut self, can_use_leader: bool) -> Duration {
        let began = Instant::now();
        let Some(source) = self.choose_source(can_use_leader) else {
            self.stream.record_interruption();
            self.stream.set_phase(Phase::Disconnected);
            return Duration::from_secs(if self.leader_backoffs.is_empty() { 60 } else { 1 });
        };
        let result = self.list_and_watch(&source).await;
        if result.is_err() {
            self.stream.record_interruption();
        }
        let was_stable = began.elapsed() > CATCH_UP_TIMEOUT;
        if let Source::Leader { node, address, .. } = source {
            if was_stable && self.stream.phase() == Phase::Live {
                self.leader_backoffs.remove(&address);
            }
            // A cursor that expired on the leader may still be valid in the cloud, and resuming is cheaper than a
            // relist.
            let is_gone = matches!(&result, Err(UpstreamError::Status(error)) if error.code == 410);
            if is_gone && !self.cursor_expired && !self.proxy.cloud.is_online() {
                self.cursor_expired = true;
            } else if result.is_err() || !was_stable {
                let error = result.err().map(tracing::field::display);
                tracing::info!(
                    leader = node,
                    resource = self.stream.key.resource,
                    error,
                    "stopped reading from a pool leader"
                );
                self.back_off_leader(address);
            }
            return Duration::ZERO;
        }
        let failure = match result {
            Ok(()) if was_stable => {
                self.backoff.reset();
                return Duration::ZERO;
            }
            Ok(()) => return self.backoff.next_delay(self.proxy.env.random_u64()),
            Err(failure) => failure,
        };
        if was_stable {
            self.backoff.reset();
        }
        tracing::debug!(resource = self.stream.key.resource, error = %failure, "a stream was interrupted");
        match ApiError::from(failure) {
            error if error.code == 410 => self.cursor_expired = true,
            error
                if error
                    .causes
                    .iter()
                    .any(|cause| cause.reason == "ResourceVersionTooLarge") =>
            {
                self.cursor_expired = true
            }
            error if matches!(error.code, 400..=499) && error.code != 429 => {
                self.handle_rejection(error).await;
                return Duration::from_secs(30);
            }
            _ => self.stream.set_phase(Phase::Disconnected),
        }
        self.backoff.next_delay(self.proxy.env.random_u64())
    }

    /// The first leader that is not in backoff, else the cloud if it is reachable.
    fn choose_source(&mut self, can_use_leader: bool) -> Option<Source> {
        let (proxy, key) = (self.proxy.clone(), &self.stream.key);
        let leadership = proxy.inputs.leadership.borrow().clone();
        let shared = can_use_leader && leadership.includes(&key.group, &key.version, &key.resource);
        let leaders = leadership.leaders.into_iter().filter(|_| shared);
        let leaders: Vec<_> = leaders
            .map(|leader| {
                (
                    leader.node,
                    SocketAddr::new(leader.ip, proxy.config.multiplexer_port),
                )
            })
            .collect();
        self.leader_backoffs
            .retain(|leader, _| leaders.iter().any(|(_, address)| address == leader));
        for (node, address) in leaders {
            if self
                .leader_backoffs
                .get(&address)
                .is_some_and(|(until, _)| *until > Instant::now())
            {
                continue;
            }
            if self.stream.state().must_list && proxy.cloud.is_online() {
                self.back_off_leader(address);
                continue;
            }
            match proxy.leader_source(&node) {
                Ok(source) => return Some(source),
                Err(error) => tracing::warn!(leader = node, %error, "cannot connect to a pool leader"),
            }
            self.back_off_leader(address);
        }
        proxy.cloud.is_online().then_some(Source::Cloud)
    }

    fn back_off_leader(&mut self, address: SocketAddr) {
        let backoff = Backoff::new(Duration::from_secs(8), Duration::from_secs(120));
        let (until, backoff) = self
            .leader_backoffs
            .entry(address)
            .or_insert((Instant::now(), backoff));
        let delay = backoff.next_delay(self.proxy.env.random_u64());
        // While offline, retry the leader after a short fixed delay. The longer backoff matters only online, where
        // each retry interrupts the watch on the cloud.
        *until = Instant::now()
            + if self.proxy.cloud.is_online() {
                delay
            } else {
                CATCH_UP_TIMEOUT
            };
    }

    /// Ends the stream's watches, and drops its contents if its principal may no longer list them.
    async fn handle_rejection(&self, error: ApiError) {
        let is_permanent = |code| matches!(code, 403 | 404);
        if is_permanent(error.code)
            && self.stream.cursor().is_some()
            && let Err(UpstreamError::Status(error)) = self.proxy.latest_version(&self.stream).await
            && is_permanent(error.code)
        {
            self.stream.set_phase(Phase::Refused(error));
            self.stream.clear_unless_pinned();
        }
        self.stream.set_phase(Phase::Refused(error));
    }

    async fn list_and_watch(&mut self, source: &Source) -> Result<(), UpstreamError> {
        let must_list = self.cursor_expired || self.stream.state().must_list;
        let resumed = !must_list && self.stream.cursor().is_some_and(|cursor| cursor > INEXACT_CURSOR);
        if !resumed {
            let start_version = self
                .start_version
                .take()
                .filter(|_| self.stream.cursor().is_none());
            match (start_version, source) {
                (Some(start_version), Source::Cloud) => match self.list(source, Some(start_version)).await {
                    Err(UpstreamError::Status(_)) => self.list(source, None).await?,
                    other => other?,
                },
                (None, _) | (_, Source::Leader { .. }) => self.list(source, None).await?,
            }
            self.cursor_expired = false;
        }
        self.watch(source, resumed).await
    }

    async fn list(&mut self, source: &Source, exact_version: Option<u64>) -> Result<(), UpstreamError> {
        let (proxy, key, cursor_before) = (&self.proxy, &self.stream.key, self.stream.cursor());
        let list = Box::pin(proxy.list_all(key, source, exact_version, ObjectDetail::Full)).await?;
        let version = list.version();
        if cursor_before > Some(version.max(INEXACT_CURSOR))
            && matches!(source, Source::Leader { .. })
            && (proxy.cloud.is_online()
                || self.behind_since.get_or_insert_with(Instant::now).elapsed() < LEADER_BEHIND_TIMEOUT)
        {
            return Err(UpstreamError::unreachable("the leader is behind this node"));
        }
        self.behind_since = None;
        proxy.metrics.lists.inc();
        proxy.store_kind(key, &list.kind);
        proxy.store_list(&self.stream, list.items, version, cursor_before);
        Ok(())
    }

    /// Whether the watch can do without bookmarks. Pool-scope streams always need them, because followers resume from
    /// the leader's cursor. The pod stream needs them too, because watches of referenced objects start at its cursor.
    fn omits_bookmarks(&self, source: &Source) -> bool {
        let (proxy, key) = (&self.proxy, &self.stream.key);
        let size = |contents: StreamContents| {
            contents
                .objects
                .iter()
                .map(|object| object.bytes.len())
                .sum::<usize>()
        };
        matches!(source, Source::Cloud)
            && proxy.cloud.is_multiplexed()
            && key.principal == NODE_PRINCIPAL
            && !proxy.is_pool_scope_resource(key)
            && key.resource != "pods"
            && self
                .stream
                .snapshot()
                .map(size)
                .is_some_and(|bytes| bytes <= SMALL_STREAM_BYTES)
    }

    async fn watch(&self, source: &Source, resumed: bool) -> Result<(), UpstreamError> {
        // A follower that reads from the cloud ends its watch when a leader is due for another try.
        let retry = self.leader_backoffs.values().map(|(until, _)| *until).min();
        let seconds = match (source, retry) {
            (Source::Cloud, Some(retry)) => {
                (retry - Instant::now()).as_secs() + CATCH_UP_TIMEOUT.as_secs() + 1
            }
            // A user's watch ends sooner, so that a revoked permission is noticed.
            (Source::Cloud, None)
                if self.stream.key.principal == NODE_PRINCIPAL && self.proxy.cloud.is_multiplexed() =>
            {
                1_800 + self.proxy.env.random_u64() % 1_800
            }
            (Source::Cloud | Source::Leader { .. }, _) => 300 + self.proxy.env.random_u64() % 300,
        };
        let cursor = self.stream.cursor().unwrap_or(INEXACT_CURSOR);
        let has_bookmarks = !self.omits_bookmarks(source);
        let query = format!(
            "watch=true&allowWatchBookmarks={has_bookmarks}&resourceVersion={cursor}&timeoutSeconds={seconds}"
        );
        let response = self
            .proxy
            .send_list_or_watch(&self.stream.key, source, &query, ObjectDetail::Full)
            .await?;
        let heartbeat = response.headers().get(HEARTBEAT_HEADER);
        let heartbeat = heartbeat.and_then(|value| value.to_str().ok()?.parse::<u8>().ok());
        // A YurtHub leader sends no heartbeats, so the only way to check that it is still alive is a new request.
        let needs_polling = heartbeat.is_none() && matches!(source, Source::Leader { .. });
        let idle_timeout = match heartbeat {
            Some(period) => Duration::from_secs(3 * u64::from(period)),
            None if needs_polling => LEADER_WATCH_TIMEOUT,
            None if !has_bookmarks => MARK_CURRENT_PERIOD,
            None => Duration::from_secs(seconds + 30),
        };
        let began = Instant::now();
        let mut catching_up = resumed && self.stream.phase() != Phase::Live;
        {
            let mut state = self.stream.state();
            (state.last_message, state.authorized_at) = (Some(began), Some(began));
            state.verification.resumed_at.get_or_insert(began);
            state.verification.is_from_leader |= matches!(source, Source::Leader { .. });
            self.stream.recheck.notify_one();
            state.leader = match source {
                Source::Cloud => None,
                Source::Leader { node, .. } => Some(node.clone()),
            };
        }
        let (mut body, mut decoder) = (response.into_body(), EventDecoder::default());
        loop {
            catching_up &= began.elapsed() < CATCH_UP_TIMEOUT;
            if !catching_up {
                self.stream.set_phase(Phase::Live);
            }
            let frame = match timeout(
                if catching_up {
                    CATCH_UP_IDLE_TIME
                } else {
                    idle_timeout
                },
                body.frame(),
            )
            .await
            {
                Ok(Some(frame)) => frame.map_err(UpstreamError::unreachable)?,
                Ok(None) => {
                    // A server that shuts down ends its watches early.
                    if began.elapsed().as_secs() + 1 < seconds {
                        self.stream.record_interruption();
                    }
                    return Ok(());
                }
                Err(_) if catching_up => {
                    catching_up = false;
                    continue;
                }
                Err(_) if needs_polling => return Ok(()),
                Err(_) if !has_bookmarks && began.elapsed().as_secs() < seconds + 30 => {
                    self.stream.mark_current();
                    continue;
                }
                Err(_) => {
                    return Err(UpstreamError::unreachable(
                        "the watch timed out without receiving data",
                    ));
                }
            };
            let Some(chunk) = frame.data_ref() else { continue };
            self.proxy.count_received_bytes(source, chunk.len());
            self.stream.state().last_message = Some(Instant::now());
            decoder.push(chunk);
            while let Some(event) = decoder.next()? {
                self.stream.apply(event);
            }
        }
    }
}

impl Proxy {
    /// Builds the source for the named leader.
    pub(super) fn leader_source(&self, node: &str) -> Result<Source, UpstreamError> {
        let leaders = self.inputs.leadership.borrow().leaders.clone();
        let leader = leaders.into_iter().find(|leader| leader.node == node);
        let leader =
            leader.ok_or_else(|| UpstreamError::unreachable("the node is no longer a pool leader"))?;
        let address = SocketAddr::new(leader.ip, self.config.multiplexer_port);
        Ok(Source::Leader {
            peer_client: self.cloud.peer(address).map_err(UpstreamError::unreachable)?,
            node: leader.node,
            address,
        })
    }

    /// Lists and concatenates all pages, at the latest or at an exact resourceVersion.
    pub(super) async fn list_all(
        &self,
        key: &StreamKey,
        source: &Source,
        exact_version: Option<u64>,
        detail: ObjectDetail,
    ) -> Result<ListPage, UpstreamError> {
        let mut page_query = exact_version.map_or_else(String::new, |version| {
            format!("&resourceVersion={version}&resourceVersionMatch=Exact")
        });
        let limit = match detail {
            ObjectDetail::Full => PAGE_SIZE,
            ObjectDetail::Metadata => 4 * PAGE_SIZE,
        };
        let (mut items, mut remaining_bytes) = (Vec::new(), LIST_LIMIT);
        loop {
            let query = format!("limit={limit}{page_query}");
            let read = async {
                wire::buffer(
                    self.send_list_or_watch(key, source, &query, detail).await?,
                    remaining_bytes,
                )
                .await
            };
            let body = timeout(PAGE_TIMEOUT, read).await;
            let body = body.map_err(UpstreamError::unreachable)??.into_body();
            remaining_bytes -= body.len();
            self.count_received_bytes(source, body.len());
            let mut page = ListPage::parse(&body).map_err(UpstreamError::unreachable)?;
            items.append(&mut page.items);
            if page.continue_token().is_empty() {
                return Ok(ListPage { items, ..page });
            }
            page_query = format!("&continue={}", percent_encode(page.continue_token()));
        }
    }

    /// Sends a list or a watch of a stream's scope.
    pub(super) async fn send_list_or_watch(
        &self,
        key: &StreamKey,
        source: &Source,
        query: &str,
        detail: ObjectDetail,
    ) -> Result<Response<Body>, UpstreamError> {
        let (suffix, time_limit) = if query.starts_with("watch") {
            ("", LEADER_WATCH_TIMEOUT)
        } else {
            ("List", LEADER_LIST_TIMEOUT)
        };
        let request = || detail.with_accept(self.stream_request(key, query), suffix);
        match source {
            Source::Cloud => self.send_as_principal(&key.principal, request).await,
            Source::Leader { peer_client, .. } => {
                let response = timeout(time_limit, peer_client.send(request()))
                    .await
                    .map_err(UpstreamError::unreachable)?;
                wire::error_for_status(response.map_err(UpstreamError::unreachable)?).await
            }
        }
    }

    fn count_received_bytes(&self, source: &Source, bytes: usize) {
        let counter = match source {
            Source::Cloud => &self.metrics.cloud_bytes,
            Source::Leader { .. } => &self.metrics.leader_bytes,
        };
        counter.inc_by(bytes as u64);
    }

    fn stream_request(&self, key: &StreamKey, query: &str) -> http::Request<Bytes> {
        let mut target = format!("{}?{query}", collection_path(key, &key.namespace));
        for (name, selector) in [
            ("labelSelector", &key.label_selector),
            ("fieldSelector", &key.field_selector),
        ] {
            if !selector.is_empty() {
                target = format!("{target}&{name}={}", percent_encode(selector));
            }
        }
        let mut request = json_request(Method::GET, &target, Bytes::new());
        // A YurtHub leader recognizes its followers by this name.
        if let Ok(agent) = format!("multiplexer-proxy-{}", self.config.node_name).try_into() {
            request.headers_mut().insert(USER_AGENT, agent);
        }
        if !query.starts_with("watch") {
            request
                .headers_mut()
                .insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        request
    }

    /// The resourceVersion that the cloud has reached for a stream's resource.
    pub(super) async fn latest_version(&self, stream: &Stream) -> Result<u64, UpstreamError> {
        let response = self
            .send_as_principal(&stream.key.principal, || {
                self.stream_request(&stream.key, "limit=1")
            })
            .await?;
        let body = wire::buffer(response, LIST_LIMIT).await?.into_body();
        Ok(ListPage::parse(&body)
            .map_err(UpstreamError::unreachable)?
            .version())
    }

    /// Sends a request with the newest credential of a principal that the cloud accepts. An error status is a
    /// failure.
    pub(super) async fn send_as_principal(
        &self,
        principal: &str,
        request: impl Fn() -> http::Request<Bytes>,
    ) -> Result<Response<Body>, UpstreamError> {
        loop {
            let Some(credential) = self
                .auth_cache
                .locked()
                .newest_credential(principal, self.env.now())
            else {
                let message = "edge proxy: the token has expired; connect again with a new one";
                return Err(UpstreamError::Status(ApiError::new(
                    Reason::Unauthorized,
                    message,
                )));
            };
            let result = match self.send(&credential, request()).await {
                Ok(response) => wire::error_for_status(response).await,
                Err(failure) => Err(failure),
            };
            match result {
                // Treat a 401 for the node's own identity as an outage. The node's certificate is being renewed, and
                // the clients' watches must stay open meanwhile.
                Err(UpstreamError::Status(error)) if error.code == 401 && principal == NODE_PRINCIPAL => {
                    return Err(UpstreamError::unreachable(error));
                }
                Err(UpstreamError::Status(error)) if error.code == 401 => {
                    self.discard_credential(principal, &credential)
                }
                result => return result,
            }
        }
    }
}
