//! The handlers of the API verbs. [`dispatch`] resolves the resource and calls one.

pub(crate) mod admit;
mod binding;
mod components;
mod create;
mod delete;
mod eviction;
pub(crate) mod fuzz;
mod list;
mod managers;
mod metadata;
mod opaque_spec;
mod patch;
mod present;
mod scale;
mod subresources;
mod unstored;
mod update;
mod watch;

pub(crate) use kube_http::validation::into_result;
pub(crate) use list::is_valid_continue_token;
pub(crate) use machinery::conditions::time as timestamp;

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Request, Response, header};
use kube_http::body::Body;
use kube_http::decode::{self, BodyFormat};
use kube_http::negotiate::{Accepted, Offer, negotiate};
use kube_http::options::{self, FieldValidation, WriteOptions, WriteVerb};
use kube_http::query::Query;
use kube_http::read::read_body;
use kube_http::request_info::RequestInfo;
use kube_http::respond;
use kube_http::user::UserInfo;
use machinery::ApiError;
use serde_json::Value;
use smol_str::SmolStr;
use storage_api::{Key, Object};

use crate::allocator::Allocation;
use crate::error;
use crate::registry::ServedResource;
use crate::server::ApiServer;

pub(crate) use kube_http::validation::Part;

/// The prefix of errors about unknown and duplicate fields.
const STRICT_ERROR_PREFIX: &str = "strict decoding error";

/// A parsed request and its handler state.
pub(crate) struct ApiCall<'a> {
    pub(crate) server: &'a Arc<ApiServer>,
    pub(crate) served: Arc<ServedResource>,
    pub(crate) info: &'a RequestInfo,
    pub(crate) query: &'a Query,
    pub(crate) user: &'a UserInfo,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) accepted: Accepted,
    /// The options of a create, an update or a patch.
    pub(crate) options: WriteOptions,
    pub(crate) warnings: Vec<String>,
    pub(crate) conversions: crate::crds::ConversionMemo,
}

impl ApiCall<'_> {
    /// The key of the object that the path names.
    pub(crate) fn key(&self) -> Key {
        self.key_of(&self.info.name)
    }

    /// The key of an object in the path's namespace.
    pub(crate) fn key_of(&self, name: &str) -> Key {
        Key::new(&self.served.storage, self.namespace(), name)
    }

    /// The namespace that the path names; empty for cluster-scoped resources (also for namespaces themselves).
    pub(crate) fn namespace(&self) -> &str {
        if self.served.namespaced {
            &self.info.namespace
        } else {
            ""
        }
    }

    /// The source of the resource's objects.
    pub(crate) fn source(&self) -> &dyn storage_api::ObjectSource {
        self.source_for_view(self.served.view())
    }

    /// Like [`Self::source`], but uses the given view of a custom resource.
    fn source_for_view<'v>(
        &'v self,
        view: Option<&'v crate::crds::VersionView>,
    ) -> &'v dyn storage_api::ObjectSource {
        match view {
            Some(view) => view,
            None => self.server.source().as_ref(),
        }
    }

    /// Writes an object of the resource.
    pub(crate) async fn write(&self, write: storage_api::Write) -> Result<Arc<Object>, storage_api::Error> {
        self.write_allocated(write, None).await
    }

    /// Like [`Self::write`], but holds a Service's `allocation` until the write completes.
    ///
    /// The store completes a started write even if the request is cancelled. The write therefore runs in a separate
    /// task, which keeps the allocation. Writes to admission configuration also run in a task, because the
    /// configuration cache must see them end.
    async fn write_allocated(
        &self,
        write: storage_api::Write,
        allocation: Option<Allocation>,
    ) -> Result<Arc<Object>, storage_api::Error> {
        let allocation = allocation.filter(|allocation| !allocation.is_empty());
        if allocation.is_none() && !crate::admission::is_configuration(&write.key.resource) {
            return self.server.write(self.source(), write).await;
        }
        let server = self.server.clone();
        let task = tokio::spawn(async move {
            let _keep_alive = allocation;
            server.write(server.source().as_ref(), write).await
        });
        task.await
            .map_err(|error| storage_api::Error::Closed(error.to_string()))?
    }

    /// Returns the object that a dry run responds with.
    pub(crate) async fn dry_run(&self, object: Value) -> Result<Value, storage_api::Error> {
        match self.served.view() {
            Some(view) => Box::pin(view.dry_run(object)).await,
            None => Ok(object),
        }
    }

    /// Reads the object that the path names.
    pub(crate) async fn read_existing(&self) -> Result<Arc<Object>, ApiError> {
        self.source()
            .get(&self.key())
            .await
            .map_err(error::from_source)?
            .ok_or_else(|| self.not_found(&self.info.name))
    }

    /// Whether the requested object does not exist. Needs no conversion.
    async fn is_missing(&self) -> Result<bool, ApiError> {
        let found = self.server.source().get(&self.key()).await;
        Ok(found.map_err(error::from_source)?.is_none())
    }

    pub(crate) fn not_found(&self, name: &str) -> ApiError {
        ApiError::not_found(&self.served.group, &self.served.plural, name)
    }

    /// The field manager: from the options, else the first part of the user agent.
    pub(crate) fn field_manager(&self) -> String {
        if !self.options.manager.is_empty() {
            return self.options.manager.clone();
        }
        let agent = self.header(header::USER_AGENT);
        let name = agent.split('/').next().unwrap_or_default();
        name.chars().take(128).collect()
    }

    pub(crate) fn header(&self, name: header::HeaderName) -> &str {
        self.headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    }

    /// The current time as a Kubernetes timestamp.
    pub(crate) fn now(&self) -> String {
        timestamp(self.server.env().now())
    }

    /// Handles unknown and duplicate fields according to `fieldValidation`.
    pub(crate) fn report_field_problems(&mut self, mut problems: Vec<String>) -> Result<(), ApiError> {
        if problems.is_empty() {
            return Ok(());
        }
        if let Some(more) = problems
            .len()
            .checked_sub(MAX_FIELD_PROBLEMS)
            .filter(|more| *more > 0)
        {
            problems.truncate(MAX_FIELD_PROBLEMS);
            problems.push(format!("and at least {more} more"));
        }
        match self.options.validation {
            FieldValidation::Ignore => {}
            FieldValidation::Warn => self.warnings.extend(problems),
            FieldValidation::Strict => {
                return Err(ApiError::bad_request(format!(
                    "{STRICT_ERROR_PREFIX}: {}",
                    problems.join(", ")
                )));
            }
        }
        Ok(())
    }

    /// Parses a body, and reports duplicate fields.
    pub(crate) fn decode(&mut self, body: &Bytes) -> Result<Value, ApiError> {
        let format = BodyFormat::from_content_type(self.header(header::CONTENT_TYPE))?;
        if format == BodyFormat::Protobuf && !self.served.has_protobuf() {
            return Err(decode::unsupported(&["application/json", "application/yaml"]));
        }
        let (value, mut problems) = decode::decode(format, body)?;
        let strict = self.options.validation == FieldValidation::Strict && !problems.is_empty();
        if strict && matches!(self.info.subresource.as_str(), "" | "status") {
            // If the body is rejected, report its unknown fields too.
            let schema = self.served.schema.as_ref();
            problems.extend(schema.map_or_else(Vec::new, |schema| {
                unknown_field_messages(schema.get().unknown_fields(&value))
            }));
            if self.served.custom.is_none() && problems.len() <= MAX_FIELD_PROBLEMS {
                problems.sort_by_cached_key(|problem| field_offset(body, problem));
            }
        }
        self.report_field_problems(problems)
            .map_err(|error| update::field_decode_error(&self.served, error))?;
        Ok(value)
    }
}

/// The offset of the last occurrence of a problem's field in a JSON body, used to report problems in body order.
fn field_offset(body: &[u8], problem: &str) -> Option<usize> {
    let name = problem.rsplit(['.', '"']).nth(1)?;
    memchr::memmem::rfind(body, format!("\"{name}\"").as_bytes())
}

/// Formats the messages for unknown fields.
fn unknown_field_messages(paths: Vec<String>) -> Vec<String> {
    paths
        .iter()
        .map(|path| format!("unknown field \"{path}\""))
        .collect()
}

/// The maximum number of unknown or duplicate fields reported per body. Some clients accept at most 100 headers.
const MAX_FIELD_PROBLEMS: usize = 50;

/// Handles an authorized resource request.
pub(crate) async fn dispatch(
    server: &Arc<ApiServer>,
    info: &RequestInfo,
    query: &Query,
    user: &UserInfo,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let snapshot = server.registry.snapshot();
    let served = snapshot
        .find(&info.group, &info.version, &info.resource)
        .cloned()
        .ok_or_else(error::no_such_path)?;
    if served.namespaced && info.namespace.is_empty() && !matches!(info.verb.as_str(), "list" | "watch") {
        let wrong_verb = info.name.is_empty() && matches!(info.verb.as_str(), "create" | "deletecollection");
        return Err(if wrong_verb {
            error::no_such_verb()
        } else {
            error::no_such_path()
        });
    }
    // A path with a namespace may not reach a cluster-scoped object, because the request was authorized only for that
    // namespace. The one exception is the Namespace object itself.
    let is_own_namespace = served.storage.as_str() == "namespaces" && info.name == info.namespace;
    if !served.namespaced && !info.namespace.is_empty() && !is_own_namespace {
        return Err(error::no_such_path());
    }
    if !info.rest.is_empty() && info.subresource != "proxy" {
        return Err(error::no_such_path());
    }
    let (parts, body) = request.into_parts();
    let offer = Offer {
        protobuf: served.has_protobuf(),
        tables_and_metadata: !is_review(&served),
    };
    let accept = parts
        .headers
        .get(header::ACCEPT)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let is_connect = matches!(
        info.subresource.as_str(),
        "log" | "exec" | "attach" | "portforward" | "proxy"
    );
    let accepted = if is_connect {
        Accepted::default()
    } else {
        negotiate(accept, offer)?
    };
    match info.verb.as_str() {
        "list" => accepted.check_shape(true)?,
        "get" | "create" | "update" | "patch" => accepted.check_shape(false)?,
        _ => {}
    }
    let content_type = parts.headers.get(header::CONTENT_TYPE);
    let content_type = content_type
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let options = match WriteVerb::from_request(&info.verb, content_type) {
        Some(write_verb) if !is_connect => WriteOptions::from_query(write_verb, query)?,
        Some(_) | None => WriteOptions::default(),
    };
    let mut call = ApiCall {
        server,
        served,
        info,
        query,
        user,
        headers: &parts.headers,
        accepted,
        options,
        warnings: Vec::new(),
        conversions: Default::default(),
    };
    call.warnings.extend(call.served.deprecation().map(str::to_owned));
    let result = if is_connect {
        if call.served.subresource(&info.subresource).is_none() {
            return Err(error::no_such_path());
        }
        Box::pin(admit::connect(&mut call)).await?;
        let target = subresources::connect_target(&call).await?;
        drop(call);
        let request = Request::from_parts(parts, body);
        return Box::pin(subresources::connect(server, info, user, target, request)).await;
    } else {
        check_verb(&call)?;
        let body = if matches!(info.verb.as_str(), "get" | "list" | "watch") {
            Bytes::new()
        } else {
            read_body(body, &user.name).await?
        };
        let size = body.len().max(stored_size(&call).await);
        let result = pin!(async {
            if info.subresource.is_empty() {
                dispatch_verb(&mut call, body).await
            } else {
                Box::pin(subresources::handle(&mut call, body)).await
            }
        });
        server.bulk_limiter.run(&user.name, size, result).await
    };
    let mut response = match result {
        Err(error) if !call.warnings.is_empty() => respond::error(&error, call.accepted.encoding),
        result => result?,
    };
    respond::add_warnings(&mut response, &call.warnings);
    Ok(response)
}

/// Returns the size of the stored object that a request updates, patches or deletes, and 0 for other verbs. Even a
/// small patch is expensive if the stored object is large.
async fn stored_size(call: &ApiCall<'_>) -> usize {
    if !matches!(call.info.verb.as_str(), "update" | "patch" | "delete") {
        return 0;
    }
    let stored = call.server.source().get(&call.key()).await;
    stored.ok().flatten().map_or(0, |stored| stored.json.len())
}

/// Whether the resource, or its subresource, has the verb.
fn check_verb(call: &ApiCall<'_>) -> Result<(), ApiError> {
    let verb = call.info.verb.as_str();
    let allowed = if call.info.subresource.is_empty() {
        call.served.allows(verb)
    } else {
        let subresource = call.served.subresource(&call.info.subresource);
        subresource.ok_or_else(error::no_such_path)?.verbs.contains(&verb)
    };
    if allowed {
        Ok(())
    } else {
        Err(error::no_such_verb())
    }
}

/// Dispatches by verb. Rare or slow handlers are boxed, because every request's future is as large as the largest
/// inline one.
async fn dispatch_verb(call: &mut ApiCall<'_>, body: Bytes) -> Result<Response<Body>, ApiError> {
    let verb: SmolStr = call.info.verb.clone();
    match (verb.as_str(), call.info.name.is_empty()) {
        _ if call.served.storage.as_str() == "componentstatuses" => Box::pin(components::handle(call)).await,
        ("get", false) => {
            let revision = options::min_resource_version(call.query)?;
            list::check_revision_reached(call, revision)?;
            let object = call.read_existing().await?;
            present::stored_response(call, http::StatusCode::OK, &object)
        }
        ("list", true) => list::list(call).await,
        ("watch", _) => Box::pin(watch::watch(call)).await,
        ("create", true) if call.served.storage.as_str() == "bindings" => {
            Box::pin(binding::bind(call, body)).await
        }
        ("create", true) if is_review(&call.served) => Box::pin(unstored::review(call, body)).await,
        ("create", true) => create::create(call, body).await,
        ("update", false) => update::replace(call, Part::Main, body).await,
        ("patch", false) => patch::patch(call, Part::Main, body).await,
        ("delete", false) => delete::delete(call, body).await,
        ("deletecollection", true) => Box::pin(delete::collection(call, body)).await,
        _ => Err(error::no_such_verb()),
    }
}

/// Whether the resource is a review, which is never stored.
fn is_review(served: &ServedResource) -> bool {
    served.verbs == ["create"]
}
