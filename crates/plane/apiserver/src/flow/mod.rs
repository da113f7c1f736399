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
use kube_http::bulk::LARGE;
use kube_http::health;
use kube_http::query::Query;
use kube_http::request_info::RequestInfo;
use kube_http::user::{Caller, UNAUTHENTICATED, UserInfo};
use machinery::{ApiError, Reason, meta};
use serde_json::Value;
use smol_str::SmolStr;
use tokio::time::Instant;

use backlog::Backlog;
pub(crate) use backlog::BacklogAccount;
use cpu_hogs::CpuHogs;
use level::Level;
use permit::{Permit, StreamCounts};

/// How long a request may take; `?timeout=` can only shorten it.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long it waits for a seat: a client that is told to come again has time left for that.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);

static SCHEMA_HEADER: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
static LEVEL_HEADER: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// On what terms a request is answered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestLimits {
    deadline: Option<Instant>,
    /// `None` if it takes no seat.
    weight: Option<Weight>,
    /// Whether it counts among its user's long-running requests.
    is_stream: bool,
}

impl RequestLimits {
    /// Parts of this process have a deadline and no other limit: they call from within other requests, whose seats they
    /// would wait for.
    ///
    /// # Errors
    /// 400 for a timeout that is no duration.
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
        let is_small = body.size_hint().upper().is_some_and(|size| size < LARGE as u64);
        let weight = match info.verb.as_str() {
            "list" | "watch" | "deletecollection" => Some(Weight::Heavy),
            _ if is_long_running => None,
            _ if is_small => Some(Weight::Light),
            _ => Some(Weight::Heavy),
        };
        Ok(Self {
            deadline: timeout.map(|timeout| Instant::now() + timeout),
            weight: weight.filter(|_| is_limited),
            is_stream: is_limited && is_long_running,
        })
    }

    /// For a request that another server answers: it counts among its user's long-running requests and takes no seat,
    /// or a backend that hangs would come to hold them all.
    pub(crate) fn proxied(self) -> Self {
        Self {
            weight: None,
            is_stream: self.is_stream || self.weight.is_some(),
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
pub(crate) struct Class {
    name: SmolStr,
    schema: FlowSchema,
    /// `None` for an exempt one.
    level: Option<Arc<Level>>,
    schema_uid: HeaderValue,
    level_uid: HeaderValue,
}

impl Class {
    /// Tells a client how its request was classified.
    pub(crate) fn set_headers(&self, headers: &mut HeaderMap) {
        headers.insert(&SCHEMA_HEADER, self.schema_uid.clone());
        headers.insert(&LEVEL_HEADER, self.level_uid.clone());
    }
}

/// A server's priority levels, and who is in them.
#[derive(Debug, Default)]
pub(crate) struct FlowControl {
    /// By precedence.
    classes: RwLock<Vec<Arc<Class>>>,
    /// The limited levels by name.
    levels: Mutex<BTreeMap<String, Arc<Level>>>,
    streams: Arc<StreamCounts>,
    backlog: Arc<Backlog>,
    hogs: CpuHogs,
}

impl FlowControl {
    /// Goes by these FlowSchemas and PriorityLevelConfigurations from now on. Requests stay where they are: those of
    /// a level that is gone are still answered.
    pub(crate) fn configure(&self, schemas: &[Value], configurations: &[Value]) {
        let mut levels = self.levels.locked();
        let mut before = std::mem::take(&mut *levels);
        for (configuration, limits) in configurations.iter().zip(fairness::limits(configurations)) {
            let Some(limits) = limits else { continue };
            let name = meta::name(configuration);
            let level = before.remove(name).unwrap_or_else(|| Level::new(limits));
            level.set_limits(limits);
            levels.insert(name.to_owned(), level);
        }
        let uid = |object: &Value| HeaderValue::from_str(object["metadata"]["uid"].as_str()?).ok();
        let class = |object: &Value| {
            let schema = FlowSchema::from_object(object);
            let configuration = configurations
                .iter()
                .find(|it| meta::name(it) == schema.level())?;
            Some(Arc::new(Class {
                name: meta::name(object).into(),
                level: levels.get(schema.level()).cloned(),
                schema,
                schema_uid: uid(object)?,
                level_uid: uid(configuration)?,
            }))
        };
        let mut classes: Vec<_> = schemas.iter().filter_map(class).collect();
        classes.sort_by_key(|class| (class.schema.matching_precedence, class.name.clone()));
        *self.classes.write_locked() = classes;
    }

    pub(crate) fn classify(&self, info: &RequestInfo, user: &UserInfo) -> Option<Arc<Class>> {
        let request = digest(info, user);
        let classes = self.classes.read_locked();
        classes
            .iter()
            .find(|class| class.schema.matches(&request))
            .cloned()
    }

    /// Whom the answer to a request counts for until it is read; nobody if the request is not limited. Strangers all
    /// have one name, and are told apart by where they come `from`.
    ///
    /// # Errors
    /// 429 if its user has left too much unread.
    pub(crate) fn backlog_account(
        &self,
        limits: RequestLimits,
        class: Option<&Class>,
        user: &UserInfo,
        from: Option<IpAddr>,
    ) -> Result<Option<BacklogAccount>, ApiError> {
        let level = class.and_then(|class| class.level.as_ref());
        let Some(level) = level.filter(|_| limits.is_stream || limits.weight.is_some()) else {
            return Ok(None);
        };
        let backlog_account = match from.filter(|_| user.is_in_group(UNAUTHENTICATED)) {
            Some(address) => self.backlog.account(&format!("{} at {address}", user.name)),
            None => self.backlog.account(&user.name),
        };
        backlog_account
            .map(Some)
            .inspect_err(|_| level.count_rejection("unread-limit"))
    }

    /// Waits until it is a request's turn.
    ///
    /// # Errors
    /// 429 if its flow or its user holds too much already, or its turn does not come in time.
    pub(crate) async fn admit(
        &self,
        limits: RequestLimits,
        class: Option<&Class>,
        info: &RequestInfo,
        user: &UserInfo,
    ) -> Result<Permit, ApiError> {
        let mut permit = Permit {
            deadline: limits.deadline,
            seat: None,
            stream: None,
        };
        let Some(Class {
            name,
            schema,
            level: Some(level),
            ..
        }) = class
        else {
            return Ok(permit);
        };
        if limits.is_stream {
            permit.stream = Some(
                self.streams
                    .open(&user.name)
                    .inspect_err(|_| level.count_rejection("long-running-limit"))?,
            );
        }
        if let Some(weight) = limits.weight {
            let flow = (name.clone(), schema.flow(&digest(info, user)).into());
            let latest = Instant::now() + QUEUE_TIMEOUT;
            let until = limits.deadline.map_or(latest, |deadline| deadline.min(latest));
            permit.seat = Some(level.acquire(flow, weight, until).await?);
            if info.verb != "get" {
                // Work that never waits would be done before the next request is even looked at, and a flood would
                // stand in the runtime's queue, which knows no users, instead of in its own.
                tokio::task::yield_now().await;
            }
        }
        Ok(permit)
    }

    /// Works out an answer, out of the way of others if its user's requests take much processor time.
    pub(crate) async fn run<T>(
        &self,
        limits: RequestLimits,
        user: &str,
        response: impl Future<Output = T> + Unpin,
    ) -> T {
        match limits.weight {
            Some(_) => self.hogs.run(user, response).await,
            None => response.await,
        }
    }

    /// Appends its metrics in the text format.
    pub(crate) fn write_metrics(&self, text: &mut String) {
        level::write_metrics(&self.levels.locked(), text);
    }
}

fn digest<'a>(info: &'a RequestInfo, user: &'a UserInfo) -> fairness::Request<'a> {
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
