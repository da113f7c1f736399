//! Serves a client's watch from a stream's history. During an outage the watch stays open without new cloud events.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use edge_policy::filter::{Filter, Node, Topology};
use edge_policy::scope::Scope;
use kube_http::options::ListOptions;
use kube_http::{Body, respond};
use machinery::ApiError;
use mirror::Object;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::forward::CALL_TIMEOUT;
use super::history::Change;
use super::lists::expired_error;
use super::present::ResponseRenderer;
use super::stream::{Phase, Subscription};
use super::sync::HEARTBEAT_HEADER;
use super::{ApiCall, Proxy, ProxyResult, wire};

/// The bookmark interval, as in kube-apiserver.
const BOOKMARK_PERIOD: Duration = Duration::from_secs(60);
/// The bookmark interval for a follower, which considers the leader dead after three missed bookmarks.
const HEARTBEAT_SECONDS: u16 = 2;
/// The number of events encoded at a time, which bounds the memory that a slow client holds.
const BATCH_SIZE: usize = 16;
/// The cap on `timeoutSeconds`.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);

/// A watcher's position in its stream.
enum Position {
    /// The watcher starts at the current contents, once there are any.
    Now {
        with_objects: bool,
    },
    /// The watcher is sending the contents at `version`, and then continues at `next_sequence` in the history.
    Initial {
        objects: std::vec::IntoIter<Arc<Object>>,
        version: u64,
        next_sequence: u64,
    },
    /// The watcher starts after a resourceVersion, which the stream may not have reached yet.
    AfterVersion(u64),
    /// The sequence number of the next change.
    AtSequence(u64),
    Ended,
}

/// A watcher's next action.
enum WatchAction {
    Changes(Vec<Arc<Change>>),
    Initial(Vec<Arc<Object>>),
    InitialEnd(u64),
    /// Nothing to send. All events up to this resourceVersion, if any, have been sent.
    Idle(Option<u64>),
    /// The topology has changed; these are the contents at a resourceVersion.
    Refilter(Vec<Arc<Object>>, u64),
    End(Option<ApiError>),
}

struct Watcher {
    renderer: ResponseRenderer,
    /// The client's namespace and selectors.
    scope: Scope,
    stream: Subscription,
    changes: watch::Receiver<()>,
    /// The topology, if the client's filters depend on it.
    topology: Option<watch::Receiver<Arc<Topology>>>,
    /// A receiver for the node's current pool, and the pool when the watch started. Set only if the pool decides which
    /// objects the client sees.
    pool: Option<(watch::Receiver<Node>, String)>,
    position: Position,
    is_follower: bool,
    /// Whether the initial events end with a bookmark.
    is_streaming_list: bool,
    /// The period of bookmarks and when the next is due, if the client wants them.
    bookmarks: Option<(Duration, Instant)>,
    deadline: Instant,
}

fn too_old_error(version: u64) -> ApiError {
    expired_error(&format!("too old resource version: {version}"))
}

impl Proxy {
    pub(super) async fn watch(self: &Arc<Self>, call: &ApiCall) -> ProxyResult {
        let (options, renderer) = (
            ListOptions::from_query(true, &call.query)?,
            self.renderer(call, false)?,
        );
        let from_version = match options.revision.as_str() {
            "" | "0" => None,
            text => Some(
                text.parse::<u64>()
                    .map_err(|_| ApiError::bad_request(format!("invalid resource version: {text:?}")))?,
            ),
        };
        if !renderer.can_render_locally() && self.cloud.is_online() && !call.is_follower {
            return self.forward_streaming(call, Body::empty(), None).await;
        }
        let with_objects = options.initial_events == Some(true);
        let is_streaming_list = call.query.is_on("sendInitialEvents");
        let (scope, start) = (call.scope(&options), from_version.filter(|_| !with_objects));
        let stream = match self.shared_stream(call, &scope, start).await? {
            Some(shared) => shared,
            None => {
                let own_stream = self.subscribe(&self.stream(&call.collection, &scope), start);
                match own_stream.wait_for_sync().await {
                    Phase::Refused(error) if error.code == 413 && call.filters.is_empty() => {
                        return self.forward_streaming(call, Body::empty(), None).await;
                    }
                    Phase::Refused(error) => return Err(error),
                    Phase::Disconnected => self.seed_from_wider_stream(&own_stream),
                    Phase::Dormant | Phase::Starting | Phase::Live => {}
                }
                // Fail a streaming list if there is no data to send. Otherwise the client would wait for the end of
                // the initial events without ever timing out.
                if is_streaming_list
                    && own_stream.cursor().is_none()
                    && own_stream.phase() == Phase::Disconnected
                {
                    return Err(self.cache_miss_error(call, None));
                }
                own_stream
            }
        };
        let encoding = renderer.accepted.encoding;
        if let Some(from_version) = from_version
            && (stream.state().may_predate_restore(from_version)
                || stream.cursor().is_some_and(|cursor| cursor < from_version)
                    && (with_objects || !self.cloud_has_reached(&stream, from_version).await))
        {
            let error = expired_error(&format!(
                "resource version {from_version} is not known on this node"
            ));
            return Ok(respond::watch(encoding, renderer.error_event(&error).into()));
        }
        let (now, minimum) = (Instant::now(), self.config.min_request_timeout);
        let timeout = match options.timeout.and_then(|seconds| u64::try_from(seconds).ok()) {
            Some(seconds @ 1..) => Duration::from_secs(seconds),
            Some(0) | None => minimum + minimum / 1_000 * (self.env.random_u64() % 1_000) as u32,
        };
        let period = if call.is_follower {
            Duration::from_secs(HEARTBEAT_SECONDS.into())
        } else {
            BOOKMARK_PERIOD
        };
        let watcher = Watcher {
            scope: if scope == stream.scope {
                Scope::default()
            } else {
                scope
            },
            changes: stream.changes(),
            topology: renderer
                .filters
                .contains(Filter::ServiceTopology)
                .then(|| self.inputs.topology.subscribe()),
            pool: renderer
                .filters
                .contains(Filter::NodePortIsolation)
                .then(|| (self.inputs.node.subscribe(), self.pool())),
            position: start.map_or(Position::Now { with_objects }, Position::AfterVersion),
            is_follower: call.is_follower,
            is_streaming_list,
            bookmarks: options.bookmarks.then_some((period, now + period)),
            deadline: now + timeout.min(MAX_TIMEOUT),
            stream,
            renderer,
        };
        let chunks = futures::stream::unfold(watcher, |mut watcher| async move {
            watcher.next_chunk().await.map(|chunk| (Ok(chunk), watcher))
        });
        let mut response = respond::watch(encoding, Body::from_stream(chunks));
        if call.is_follower && options.bookmarks {
            response
                .headers_mut()
                .insert(HEARTBEAT_HEADER, HEARTBEAT_SECONDS.into());
        }
        Ok(response)
    }

    /// Whether the cloud has reached a resourceVersion beyond a stream's cursor.
    async fn cloud_has_reached(&self, stream: &Subscription, version: u64) -> bool {
        if stream.state().cloud_version < version
            && let Ok(Ok(latest)) = tokio::time::timeout(CALL_TIMEOUT, self.latest_version(stream)).await
        {
            stream.record_cloud_version(latest);
        }
        stream.state().cloud_version >= version
    }
}

impl Watcher {
    /// Returns the next batch of encoded events; `None` at the end of the watch.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        loop {
            self.changes.mark_unchanged();
            let should_end = Instant::now() >= self.deadline || self.renderer.proxy.shutdown.is_cancelled();
            let frames: Vec<Bytes> = match self.next_action() {
                WatchAction::End(error) => {
                    self.position = Position::Ended;
                    return error.map(|error| self.renderer.error_event(&error));
                }
                // The client resumes after the last change that it got.
                WatchAction::Changes(_) if should_end => return None,
                WatchAction::Changes(changes) => changes
                    .iter()
                    .filter_map(|change| self.renderer.change_event(&self.scope, change))
                    .collect(),
                WatchAction::Initial(objects) => {
                    let visible = objects
                        .iter()
                        .filter(|object| self.selects(object))
                        .filter_map(|object| self.renderer.filter(object));
                    visible.map(|json| self.renderer.event("ADDED", &json)).collect()
                }
                WatchAction::InitialEnd(version) if self.is_streaming_list => {
                    vec![self.renderer.bookmark(version, true)]
                }
                WatchAction::InitialEnd(version) => {
                    Vec::from_iter(self.bookmarks.map(|_| self.renderer.bookmark(version, false)))
                }
                WatchAction::Refilter(objects, version) => self.refilter(&objects, version),
                WatchAction::Idle(version) if should_end => {
                    self.position = Position::Ended;
                    return self
                        .bookmarks
                        .and(version)
                        .map(|version| self.renderer.bookmark(version, false));
                }
                WatchAction::Idle(version) => match &mut self.bookmarks {
                    Some((period, due)) if *due <= Instant::now() => {
                        *due = Instant::now() + *period;
                        Vec::from_iter(version.map(|version| self.renderer.bookmark(version, false)))
                    }
                    Some(_) | None => {
                        self.wait().await;
                        continue;
                    }
                },
            };
            match <[Bytes; 1]>::try_from(frames) {
                Ok([frame]) => return Some(frame),
                Err(frames) if frames.is_empty() => tokio::task::consume_budget().await,
                Err(frames) => return Some(frames.concat().into()),
            }
        }
    }

    async fn wait(&mut self) {
        let due = self
            .bookmarks
            .map_or(self.deadline, |(_, due)| due.min(self.deadline));
        let topology = async {
            match &mut self.topology {
                Some(topology) => drop(topology.changed().await),
                None => std::future::pending().await,
            }
        };
        let pool = async {
            match &mut self.pool {
                Some((node, _)) => drop(node.changed().await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.changes.changed() => {}
            () = pool => {}
            () = topology => {}
            () = sleep_until(due) => {}
            () = self.renderer.proxy.shutdown.cancelled() => {}
        }
    }

    fn selects(&self, object: &Object) -> bool {
        self.scope.matches(&object.namespace, &object.name, &object.bytes)
    }

    /// Advances the position under the stream's lock. Encoding happens outside it.
    fn next_action(&mut self) -> WatchAction {
        if self.is_follower && !self.stream.serves_followers() {
            return WatchAction::End(None);
        }
        if self
            .pool
            .take_if(|(node, pool)| node.borrow().pool != *pool)
            .is_some()
        {
            return WatchAction::End(Some(expired_error("the node has moved to another pool")));
        }
        let state = self.stream.state();
        let next_sequence = match (&mut self.position, &state.phase) {
            (Position::Ended, _) => return WatchAction::End(None),
            // On a 401, end the watch without an error event. The client then reconnects with its current token and
            // resumes.
            (_, Phase::Refused(error)) => {
                return WatchAction::End((error.code != 401).then(|| error.clone()));
            }
            (
                Position::Initial {
                    objects,
                    version,
                    next_sequence,
                },
                _,
            ) => {
                let batch: Vec<_> = objects.take(BATCH_SIZE).collect();
                if !batch.is_empty() {
                    return WatchAction::Initial(batch);
                }
                let version = *version;
                self.position = Position::AtSequence(*next_sequence);
                return WatchAction::InitialEnd(version);
            }
            (Position::Now { with_objects }, _) => {
                let Some(contents) = self.stream.contents(&state) else {
                    return WatchAction::Idle(None);
                };
                let objects = if *with_objects {
                    contents.objects
                } else {
                    Vec::new()
                };
                self.position = Position::Initial {
                    objects: objects.into_iter(),
                    version: contents.version,
                    next_sequence: state.history.next_sequence(),
                };
                return WatchAction::Initial(Vec::new());
            }
            (Position::AfterVersion(version), _) => match state.history.position(*version) {
                _ if state.cursor.is_none() => return WatchAction::Idle(None),
                Some(_) if state.cursor < Some(*version) => return WatchAction::Idle(Some(*version)),
                Some(next_sequence) => next_sequence,
                None => return WatchAction::End(Some(too_old_error(*version))),
            },
            (Position::AtSequence(next_sequence), _) => *next_sequence,
        };
        let Some(changes) = state.history.since(next_sequence) else {
            return WatchAction::End(Some(expired_error("the watch has fallen too far behind")));
        };
        let changes: Vec<_> = changes.take(BATCH_SIZE).cloned().collect();
        self.position = Position::AtSequence(next_sequence + changes.len() as u64);
        if !changes.is_empty() {
            return WatchAction::Changes(changes);
        }
        let is_outdated =
            |topology: &watch::Receiver<_>| !Arc::ptr_eq(&*topology.borrow(), &self.renderer.topology);
        match self
            .topology
            .as_ref()
            .is_some_and(is_outdated)
            .then(|| self.stream.contents(&state))
        {
            Some(Some(contents)) => WatchAction::Refilter(contents.objects, contents.version),
            Some(None) | None => WatchAction::Idle(state.cursor),
        }
    }

    /// Resends the objects that the new topology filters differently. They carry the current resourceVersion, from
    /// which the client can resume.
    fn refilter(&mut self, objects: &[Arc<Object>], version: u64) -> Vec<Bytes> {
        let new = self.renderer.proxy.inputs.topology.borrow().clone();
        let old = std::mem::replace(&mut self.renderer.topology, new);
        let changed = objects
            .iter()
            .filter(|object| self.selects(object))
            .filter_map(|object| {
                let json = self.renderer.filter(object)?;
                (self.renderer.filter_with(&old, object).as_ref() != Some(&json)).then_some(json)
            });
        changed
            .map(|json| {
                self.renderer
                    .event("MODIFIED", &wire::with_version(&json, version))
            })
            .collect()
    }
}
