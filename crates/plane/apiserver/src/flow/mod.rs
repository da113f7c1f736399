//! Runs [`fairness`] for the server. A request gets its [`RequestLimits`], is classified, waits for a seat and runs
//! under a [`Permit`]. `controllers::flow` supplies the configuration; without it there are deadlines but no queues.
//! The entry type is [`FlowControl`].

mod backlog;
mod cpu_hogs;
mod level;
mod permit;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use clock::{MutexExt as _, RwLockExt as _};
use fairness::{FlowSchema, Target, Weight};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::Body as _;
use kube_http::body::Body;
use kube_http::bulk::LARGE_BODY_BYTES;
use kube_http::health;
use kube_http::query::Query;
use kube_http::request_info::RequestInfo;
use kube_http::user::{Caller, UNAUTHENTICATED, UserInfo};
use machinery::{ApiError, Reason, meta};
use serde_json::Value;
use smol_str::SmolStr;
use tokio::time::Instant;

pub(crate) use backlog::BacklogAccount;
use backlog::ResponseBacklog;
use cpu_hogs::CpuHeavyUsers;
use level::PriorityLevel;
use permit::{LongRunningCounts, Permit};

/// How long a request may take; `?timeout=` can only shorten it.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum wait for a seat. It leaves a rejected client time to retry.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);

static SCHEMA_HEADER: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
static LEVEL_HEADER: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// The deadline and flow control limits of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestLimits {
    deadline: Option<Instant>,
    /// `None` if the request takes no seat.
    weight: Option<Weight>,
    /// Whether the request counts among its user's long-running requests.
    counts_as_long_running: bool,
}

impl RequestLimits {
    /// Returns the limits for a request. An in-process request gets a deadline but takes no seat. It may run inside
    /// another request that holds a seat, so waiting for a second seat could deadlock.
    ///
    /// # Errors
    /// 400 for an invalid timeout.
    pub(crate) fn for_request(
        caller: &Caller,
        info: &RequestInfo,
        query: &Query,
        body: &Body,
    ) -> Result<Self, ApiError> {
        let is_limited = matches!(caller, Caller::Peer(_)) && !health::is_probe(&info.path);
        let is_long_running = info.is_long_running();
        let timeout = if is_long_running {
            None
        } else {
            Some(requested_timeout(query)?.map_or(TIMEOUT, |requested| requested.min(TIMEOUT)))
        };
        let is_small = body
            .size_hint()
            .upper()
            .is_some_and(|size| size < LARGE_BODY_BYTES as u64);
        let weight = match info.verb.as_str() {
            "list" | "watch" | "deletecollection" => Some(Weight::Heavy),
            _ if is_long_running => None,
            _ if is_small => Some(Weight::Light),
            _ => Some(Weight::Heavy),
        };
        Ok(Self {
            deadline: timeout.map(|timeout| Instant::now() + timeout),
            weight: weight.filter(|_| is_limited),
            counts_as_long_running: is_limited && is_long_running,
        })
    }

    /// Returns the limits for a proxied request, which counts as long-running and takes no seat. If such requests took
    /// seats, a hung backend could use them all up.
    pub(crate) fn for_proxy(self) -> Self {
        Self {
            weight: None,
            counts_as_long_running: self.counts_as_long_running || self.weight.is_some(),
            ..self
        }
    }
}

fn requested_timeout(query: &Query) -> Result<Option<Duration>, ApiError> {
    let Some(text) = query.get("timeout").filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let timeout = machinery::duration::parse(text).ok_or_else(|| {
        ApiError::bad_request(format!(
            "invalid timeout specified in the request URL - time: invalid duration {text:?}"
        ))
    })?;
    Ok(timeout.is_positive().then(|| timeout.unsigned_abs()))
}

/// A FlowSchema with the priority level that it names.
#[derive(Debug)]
pub(crate) struct MatchedSchema {
    name: SmolStr,
    schema: FlowSchema,
    /// `None` for an exempt level.
    level: Option<Arc<PriorityLevel>>,
    schema_uid: HeaderValue,
    level_uid: HeaderValue,
}

impl MatchedSchema {
    /// Sets the response headers that report the request's classification.
    pub(crate) fn set_headers(&self, headers: &mut HeaderMap) {
        headers.insert(&SCHEMA_HEADER, self.schema_uid.clone());
        headers.insert(&LEVEL_HEADER, self.level_uid.clone());
    }
}

/// A server's priority levels, and their requests.
#[derive(Debug, Default)]
pub(crate) struct FlowControl {
    /// Sorted by matching precedence.
    schemas_by_precedence: RwLock<Vec<Arc<MatchedSchema>>>,
    /// The limited levels by name.
    levels: Mutex<BTreeMap<String, Arc<PriorityLevel>>>,
    long_running: Arc<LongRunningCounts>,
    backlog: Arc<ResponseBacklog>,
    cpu_heavy_users: CpuHeavyUsers,
}

impl FlowControl {
    /// Applies these FlowSchemas and PriorityLevelConfigurations. Requests already in a level are still served, even if
    /// it is removed.
    pub(crate) fn configure(&self, schemas: &[Value], configurations: &[Value]) {
        let mut levels = self.levels.locked();
        let mut old_levels = std::mem::take(&mut *levels);
        for (configuration, limits) in configurations.iter().zip(fairness::limits(configurations)) {
            let Some(limits) = limits else { continue };
            let name = meta::name(configuration);
            let level = old_levels
                .remove(name)
                .unwrap_or_else(|| PriorityLevel::new(limits));
            level.set_limits(limits);
            levels.insert(name.to_owned(), level);
        }
        let uid = |object: &Value| HeaderValue::from_str(object["metadata"]["uid"].as_str()?).ok();
        let resolve_schema = |object: &Value| {
            let schema = FlowSchema::from_object(object);
            let configuration = configurations
                .iter()
                .find(|level_config| meta::name(level_config) == schema.level())?;
            Some(Arc::new(MatchedSchema {
                name: meta::name(object).into(),
                level: levels.get(schema.level()).cloned(),
                schema,
                schema_uid: uid(object)?,
                level_uid: uid(configuration)?,
            }))
        };
        let mut schemas_by_precedence: Vec<_> = schemas.iter().filter_map(resolve_schema).collect();
        schemas_by_precedence.sort_by_key(|matched_schema| {
            (
                matched_schema.schema.matching_precedence,
                matched_schema.name.clone(),
            )
        });
        *self.schemas_by_precedence.write_locked() = schemas_by_precedence;
    }

    pub(crate) fn classify(&self, info: &RequestInfo, user: &UserInfo) -> Option<Arc<MatchedSchema>> {
        let request = request_attributes(info, user);
        let schemas_by_precedence = self.schemas_by_precedence.read_locked();
        schemas_by_precedence
            .iter()
            .find(|matched_schema| matched_schema.schema.matches(&request))
            .cloned()
    }

    /// Returns the account that the request's unread response bytes are charged to, or `None` if flow control does not
    /// limit the request. Each user has one account. Anonymous users all have the same name, so they get one account
    /// per `client_ip`.
    ///
    /// # Errors
    /// 429 if the user has too many unread bytes.
    pub(crate) fn backlog_account(
        &self,
        limits: RequestLimits,
        matched_schema: Option<&MatchedSchema>,
        user: &UserInfo,
        client_ip: Option<IpAddr>,
    ) -> Result<Option<BacklogAccount>, ApiError> {
        let level = matched_schema.and_then(|matched_schema| matched_schema.level.as_ref());
        let Some(level) = level.filter(|_| limits.counts_as_long_running || limits.weight.is_some()) else {
            return Ok(None);
        };
        let backlog_account = match client_ip.filter(|_| user.is_in_group(UNAUTHENTICATED)) {
            Some(address) => self.backlog.account(&format!("{} at {address}", user.name)),
            None => self.backlog.account(&user.name),
        };
        backlog_account
            .map(Some)
            .inspect_err(|_| level.count_rejection("unread-limit"))
    }

    /// Waits until flow control admits a request.
    ///
    /// # Errors
    /// 429 if the flow or the user is at its limit, or the wait times out.
    pub(crate) async fn admit(
        &self,
        limits: RequestLimits,
        matched_schema: Option<&MatchedSchema>,
        info: &RequestInfo,
        user: &UserInfo,
    ) -> Result<Permit, ApiError> {
        let mut permit = Permit {
            deadline: limits.deadline,
            seat: None,
            long_running_guard: None,
        };
        let Some(MatchedSchema {
            name,
            schema,
            level: Some(level),
            ..
        }) = matched_schema
        else {
            return Ok(permit);
        };
        if limits.counts_as_long_running {
            permit.long_running_guard = Some(
                self.long_running
                    .open(&user.name)
                    .inspect_err(|_| level.count_rejection("long-running-limit"))?,
            );
        }
        if let Some(weight) = limits.weight {
            let flow = (name.clone(), schema.flow(&request_attributes(info, user)).into());
            let queue_deadline = Instant::now() + QUEUE_TIMEOUT;
            let wait_deadline = limits
                .deadline
                .map_or(queue_deadline, |deadline| deadline.min(queue_deadline));
            permit.seat = Some(level.acquire(flow, weight, wait_deadline).await?);
            if info.verb != "get" {
                // Yield, so that other requests are classified before this one runs. Otherwise a request that never
                // blocks would finish first, and a flood of requests would wait in the runtime's queue instead of
                // ours. The runtime's queue is not fair between users.
                tokio::task::yield_now().await;
            }
        }
        Ok(permit)
    }

    /// Runs a handler, on separate threads if the user's requests are CPU-heavy.
    pub(crate) async fn run<T>(
        &self,
        limits: RequestLimits,
        user: &str,
        response: impl Future<Output = T> + Unpin,
    ) -> T {
        match limits.weight {
            Some(_) => self.cpu_heavy_users.run(user, response).await,
            None => response.await,
        }
    }

    /// Appends its metrics in the text format.
    pub(crate) fn write_metrics(&self, text: &mut String) {
        level::write_metrics(&self.levels.locked(), text);
    }
}

fn request_attributes<'a>(info: &'a RequestInfo, user: &'a UserInfo) -> fairness::Request<'a> {
    let target = if info.is_resource_request {
        Target::Resource {
            group: &info.group,
            resource: &info.resource,
            subresource: &info.subresource,
            namespace: &info.namespace,
        }
    } else {
        Target::Path(&info.path)
    };
    fairness::Request {
        user: &user.name,
        groups: &user.groups,
        verb: &info.verb,
        target,
    }
}

fn too_many_requests(why: &str) -> ApiError {
    let mut error = ApiError::new(
        Reason::TooManyRequests,
        format!("Too many requests, please try again later: {why}"),
    );
    error.retry_after_seconds = 1;
    error
}
