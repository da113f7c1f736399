//! `shadow/v1alpha1`: mirrors the hub cluster's kinds and stores each object written to it as a template.
//!
//! `/apis/shadow/v1alpha1[/namespaces/{ns}]/{plural}[/{name}[/scale]]` accepts and returns objects in their own
//! `apiVersion` and `kind`. Each is stored as written, without defaults, in a Manifest in the reserved namespace.
//! [`template`] converts between objects and Manifests, [`catalog`] lists the kinds, and [`validate`] rejects invalid
//! templates. A template keeps `managedFields` from its first server-side apply on. [`endpoint`] serves the same
//! templates under the standard URLs.

mod argocd;
mod audience;
mod body;
mod catalog;
mod client_apply;
mod delete;
mod endpoint;
mod feeds;
mod findings;
mod hub_client;
mod mirrors;
mod newer;
mod output;
mod ownership;
mod placement;
mod read;
mod revisions;
mod scale;
mod subscriptions;
mod teams;
pub(crate) mod template;
mod unknown;
mod users;
mod validate;
mod watch;
mod write;

use std::sync::Arc;

use clock::Env;
use fleet_api::install::people::SKIP_AUTHORIZATION;
use fleet_api::kubernetes::CUSTOM_RESOURCE_DEFINITIONS;
use futures::future::BoxFuture;
use http::header::{CONTENT_TYPE, HeaderValue, USER_AGENT};
use http::{HeaderMap, Request, Response};
use jiff::Timestamp;
use k8s_client::Client;
use kube_http::authz::Attributes;
use kube_http::kinds::{self, Kind};
use kube_http::negotiate::Accepted;
use kube_http::options::{FieldValidation, ListOptions, WriteOptions, WriteVerb};
use kube_http::query::Query;
use kube_http::respond::add_warnings;
use kube_http::{Body, GroupHandler, RequestInfo, UserInfo};
use machinery::{ApiError, ApiResource, Reason};
use runtime::CancellationToken;
use serde_json::{Value, json};

use self::body::Decoded;
use self::catalog::{Mirror, Source};
use self::delete::Deletion;
pub(crate) use self::endpoint::RESOURCE as ENDPOINT;
pub use self::endpoint::{endpoint_path, split_endpoint_url};
use self::feeds::Scope;
pub use self::feeds::is_release_or_apply_set;
use self::hub_client::HubClient;
pub(crate) use self::hub_client::Parameters;
use self::mirrors::Mirrors;
pub use self::mirrors::kind_of_template;
pub use self::newer::recipients::planned_parameter;
use self::newer::verdict::Verdicts;
pub use self::revisions::revisions_path;
pub use self::template::{to_manifest, to_object};
pub use self::unknown::{UNKNOWN_CATEGORY, assumed_resource, is_custom};
pub use self::validate::skips_validation;
use crate::Config;
use crate::proxy::Members;
use crate::respond;
use crate::stale::Marker;

pub const GROUP: &str = "shadow";
pub const VERSION: &str = "v1alpha1";

/// Control plane components that list every API group: the namespace controller, the garbage collector and the quota
/// controller. They see the group as empty. Otherwise deleting a namespace would delete its templates, and templates
/// would block the deletion.
const CONTROL_PLANE: [&str; 4] = [
    "system:serviceaccount:kube-system:namespace-controller",
    "system:serviceaccount:kube-system:generic-garbage-collector",
    "system:serviceaccount:kube-system:resourcequota-controller",
    "system:kube-controller-manager",
];

pub struct Shadow {
    config: Arc<Config>,
    client: HubClient,
    pub(crate) marker: Marker,
    mirrors: Arc<Mirrors>,
    members: Arc<Members>,
    verdicts: Verdicts,
    subscriptions: subscriptions::Subscriptions,
    /// Which users may get or patch all Subscriptions.
    fleet_wide: extension::delegated::cache::Cache<()>,
    grants: extension::delegated::cache::Cache<validate::Grant>,
    env: Env,
    shutdown: CancellationToken,
    /// Serialize edits of a Subscription's feeds, by a hash of its name.
    feed_locks: [tokio::sync::Mutex<()>; 32],
}

enum Route {
    Shadow,
    Endpoint { version: String },
}

struct Context<'a> {
    route: Route,
    /// The Subscription that the request acts for, on either route.
    application: Option<Scope>,
    /// The name from the URL, or from the body for a create that adopts an existing template.
    name: String,
    mirror: Mirror,
    kind: Kind,
    info: &'a RequestInfo,
    user: &'a UserInfo,
    query: Query,
    headers: HeaderMap,
    accepted: Accepted,
    /// Set for a create, an update or a patch.
    options: WriteOptions,
    warnings: Vec<String>,
    now: Timestamp,
    env: &'a Env,
}

impl Context<'_> {
    fn resource(&self) -> &ApiResource {
        &self.mirror.resource
    }

    /// Returns the requested namespace, which is empty for all namespaces and for cluster-scoped kinds.
    fn namespace(&self) -> &str {
        if self.mirror.resource.namespaced {
            &self.info.namespace
        } else {
            ""
        }
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn is_endpoint(&self) -> bool {
        matches!(self.route, Route::Endpoint { .. })
    }

    /// Returns how unknown fields are treated. As in kube-apiserver, a server-side apply always refuses them.
    fn unknown_field_validation(&self) -> FieldValidation {
        if WriteVerb::from_request(&self.info.verb, body::media_type(&self.headers)) == Some(WriteVerb::Apply)
        {
            FieldValidation::Strict
        } else {
            self.options.validation
        }
    }

    /// Returns the Subscription of a scoped endpoint, whose feeds follow the writes.
    fn scope(&self) -> Option<&Scope> {
        self.application.as_ref().filter(|_| self.is_endpoint())
    }

    fn skip_authorization(&self) -> Attributes {
        Attributes::resource(
            SKIP_AUTHORIZATION,
            GROUP,
            &self.info.resource,
            self.namespace(),
            "",
        )
    }

    fn not_found(&self) -> ApiError {
        ApiError::not_found(
            &self.mirror.resource.group,
            &self.mirror.resource.plural,
            self.name(),
        )
    }

    /// Rewrites an error about a Manifest as one about its template.
    fn translate(&self, error: ApiError, name: &str) -> ApiError {
        if error.kind != "manifests" {
            return error;
        }
        let ApiResource { group, plural, .. } = &self.mirror.resource;
        if error.reason == Reason::NotFound {
            ApiError::not_found(group, plural, name)
        } else if error.reason == Reason::AlreadyExists {
            ApiError::already_exists(group, plural, name)
        } else if error.reason == Reason::Conflict {
            conflict(&self.mirror.resource, name)
        } else {
            error.with_details(group, plural, name)
        }
    }

    /// Returns the field manager from the options, or else the first part of the user agent.
    fn manager(&self) -> &str {
        let agent = self.headers.get(USER_AGENT).and_then(|value| value.to_str().ok());
        let agent = agent.unwrap_or_default().split('/').next().unwrap_or_default();
        match self.options.manager.as_str() {
            "" => agent.get(..128).unwrap_or(agent),
            name => name,
        }
    }

    /// Unwraps a decoded body, treating duplicate fields as `fieldValidation` requests.
    fn check_duplicates<T>(&mut self, decoded: Decoded<T>) -> Result<T, ApiError> {
        let duplicates: Vec<String> = decoded.duplicates.iter().take(100).cloned().collect();
        match self.options.validation {
            FieldValidation::Strict if !duplicates.is_empty() => Err(ApiError::bad_request(format!(
                "strict decoding error: {}",
                duplicates.join(", ")
            ))),
            FieldValidation::Warn => {
                self.warnings.extend(duplicates);
                Ok(decoded.value)
            }
            FieldValidation::Strict | FieldValidation::Ignore => Ok(decoded.value),
        }
    }
}

fn conflict(resource: &ApiResource, name: &str) -> ApiError {
    let message =
        "the object has been modified; please apply your changes to the latest version and try again";
    ApiError::conflict(&resource.group, &resource.plural, name, message)
}

impl Shadow {
    pub(crate) fn new(
        client: Client,
        members: Arc<Members>,
        env: Env,
        config: Arc<Config>,
        shutdown: CancellationToken,
    ) -> Self {
        let mirrors = Mirrors::start(
            client.clone(),
            Arc::clone(&members),
            config.reserved_namespace.clone(),
            shutdown.clone(),
        );
        let marker = Marker {
            client: client.clone(),
            env: env.clone(),
        };
        let subscriptions = subscriptions::Subscriptions::start(client.clone());
        let api = HubClient::new(client, config.reserved_namespace.clone());
        Self {
            config,
            client: api,
            marker,
            mirrors,
            members,
            verdicts: Verdicts::new(),
            subscriptions,
            env,
            shutdown,
            feed_locks: Default::default(),
            grants: extension::delegated::cache::Cache::default(),
            fleet_wide: extension::delegated::cache::Cache::default(),
        }
    }

    fn require_enabled(&self) -> Result<(), ApiError> {
        if self.config.shadow_api {
            return Ok(());
        }
        let text = "the shadow API is disabled on this hub (feature gate ShadowAPI)";
        Err(ApiError::new(Reason::ServiceUnavailable, text))
    }

    /// Runs discovery immediately and returns whether it succeeded.
    pub async fn refresh(&self) -> bool {
        self.mirrors.refresh().await
    }

    async fn handle_shadow(
        &self,
        info: &RequestInfo,
        user: &UserInfo,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        self.require_enabled()?;
        let (mirror, request) = match self.mirrors.find(&info.resource).await {
            Some(mirror) => (mirror, request),
            None => self.first_of_its_kind(info, user, request).await?,
        };
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let application = self.application(&info.verb, &query).await?;
        self.handle_kind(mirror, Route::Shadow, application, info, user, request)
            .await
    }

    /// Takes the kind of a resource that is not in the catalog from the object that a request creates.
    async fn first_of_its_kind(
        &self,
        info: &RequestInfo,
        user: &UserInfo,
        request: Request<Body>,
    ) -> Result<(Mirror, Request<Body>), ApiError> {
        let not_found = || ApiError::not_found(GROUP, &info.resource, &info.name);
        let (mut parts, body) = request.into_parts();
        let object = match info.verb.as_str() {
            _ if !info.resource.contains('.') => return Err(not_found()),
            "create" => {
                let object = body::read(&user.name, &parts.headers, body).await?.value;
                parts
                    .headers
                    .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
                object
            }
            "patch" => {
                let body::Patch::Apply(object) =
                    body::read_patch(&user.name, &parts.headers, body).await?.value
                else {
                    return Err(not_found());
                };
                object
            }
            _ => return Err(not_found()),
        };
        let (gvk, catalog) = (machinery::meta::gvk(&object), self.mirrors.catalog());
        // A kind that has a CRD must not skip validation under another plural.
        let is_known = catalog
            .all()
            .any(|it| it.resource.group == gvk.group && it.resource.kind == gvk.kind);
        let mirror = assumed_resource(&gvk, true)
            .filter(|_| is_custom(&gvk) || skips_validation(&object))
            .map(Mirror::unknown)
            .filter(|it| !is_known && it.qualified_name() == info.resource);
        Ok((
            mirror.ok_or_else(not_found)?,
            Request::from_parts(parts, Body::from(object.to_string())),
        ))
    }

    async fn handle_kind(
        &self,
        mut mirror: Mirror,
        route: Route,
        application: Option<Scope>,
        info: &RequestInfo,
        user: &UserInfo,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        if mirror.source == Source::Unknown
            && !(info.namespace.is_empty()
                && matches!(info.verb.as_str(), "list" | "watch" | "deletecollection"))
        {
            mirror.resource.namespaced = !info.namespace.is_empty();
        }
        // A permission in a namespace covers no cluster-scoped template but that of the Namespace itself.
        let is_own_namespace = feeds::is_namespace(&mirror.resource) && info.name == info.namespace;
        if !mirror.resource.namespaced && !info.namespace.is_empty() && !is_own_namespace {
            return Err(ApiError::not_found(GROUP, &info.resource, &info.name));
        }
        if mirror.resource.namespaced && info.namespace.is_empty() {
            // Only lists and watches span all namespaces.
            match info.verb.as_str() {
                "list" | "watch" => {}
                "create" | "deletecollection" => return Err(kube_http::error::no_such_verb()),
                _ => return Err(ApiError::not_found(GROUP, &info.resource, &info.name)),
            }
        }
        // An application's objects are validated against its own CRD.
        if let (Source::Template(manifest), Some(scope)) = (&mut mirror.source, &application)
            && let crd = template::feed(
                &CUSTOM_RESOURCE_DEFINITIONS,
                "",
                &format!("{}.{}", mirror.resource.plural, mirror.resource.group),
            )
            && scope.content().owns(&crd)
        {
            *manifest = template::copy_names(&CUSTOM_RESOURCE_DEFINITIONS, &scope.key, &crd).remove(0);
        }
        let version = match &route {
            Route::Shadow => &*mirror.resource.version,
            Route::Endpoint { version } => version,
        };
        let kind = self.mirrors.kind_or_plain(&mirror, version).await;
        let (parts, body) = request.into_parts();
        let query = Query::parse(parts.uri.query().unwrap_or_default());
        let options = match WriteVerb::from_request(&info.verb, body::media_type(&parts.headers)) {
            Some(verb) => WriteOptions::from_query(verb, &query)?,
            None => WriteOptions::default(),
        };
        let mut ctx = Context {
            route,
            application,
            name: info.name.to_string(),
            env: &self.env,
            accepted: output::accepted(&parts.headers, &kind)?,
            options,
            mirror,
            kind,
            info,
            user,
            query,
            headers: parts.headers,
            warnings: Vec::new(),
            now: self.env.now(),
        };
        match info.verb.as_str() {
            "list" => ctx.accepted.check_shape(true)?,
            "get" | "create" | "update" | "patch" => ctx.accepted.check_shape(false)?,
            _ => {}
        }
        if matches!(ctx.mirror.source, Source::Orphaned | Source::Unknown)
            && !machinery::builtin::is_builtin_group(&ctx.resource().group)
            && matches!(info.verb.as_str(), "create" | "update" | "patch")
        {
            let ApiResource { kind, group, .. } = ctx.resource();
            let warning = format!(
                "the hub has no CRD for {kind}.{group}: it is not validated, and is applied once a cluster serves the kind"
            );
            ctx.warnings.push(warning);
        }
        let mut response = self.dispatch(&mut ctx, body).await?;
        add_warnings(&mut response, &ctx.warnings);
        Ok(response)
    }

    async fn dispatch(&self, ctx: &mut Context<'_>, body: Body) -> Result<Response<Body>, ApiError> {
        if let Some(scope) = ctx.application.as_ref().filter(|it| {
            ctx.name().is_empty() && ctx.info.verb != "create" && it.content().owns_any()
                || ctx.info.verb == "watch" && it.content().owns_any()
        }) {
            self.require_reader(ctx, &scope.key).await?;
        }
        let sees_templates = !CONTROL_PLANE.contains(&ctx.user.name.as_str());
        match (ctx.info.verb.as_str(), ctx.info.subresource.as_str()) {
            ("list", "") => {
                let options = ListOptions::from_query(false, &ctx.query)?;
                if sees_templates {
                    self.list(ctx, &options).await
                } else {
                    ctx.list(Vec::new(), &empty_list_meta())
                }
            }
            ("watch", "") => {
                let options = ListOptions::from_query(true, &ctx.query)?;
                if sees_templates {
                    self.watch(ctx, &options).await
                } else {
                    self.empty_watch(ctx, &options)
                }
            }
            // A template has no status of its own.
            ("get", "" | "status") => self.get(ctx).await,
            ("create", "") => {
                let decoded = body::read(&ctx.user.name, &ctx.headers, body).await?;
                let object = ctx.check_duplicates(decoded)?;
                self.create(ctx, object).await
            }
            ("update", "") => {
                let decoded = body::read(&ctx.user.name, &ctx.headers, body).await?;
                let object = ctx.check_duplicates(decoded)?;
                self.update(ctx, object).await
            }
            ("patch", "") => {
                let decoded = body::read_patch(&ctx.user.name, &ctx.headers, body).await?;
                let patch = ctx.check_duplicates(decoded)?;
                self.patch(ctx, patch).await
            }
            ("delete", "") => {
                let options = Deletion::read(ctx, body).await?;
                self.delete(ctx, &options).await
            }
            ("deletecollection", "") => {
                let list_options = ListOptions::from_query(false, &ctx.query)?;
                let options = Deletion::read(ctx, body).await?;
                if sees_templates {
                    self.delete_collection(ctx, &list_options, &options).await
                } else {
                    ctx.list(Vec::new(), &empty_list_meta())
                }
            }
            ("get", "scale") => self.get_scale(ctx).await,
            ("update", "scale") => {
                let decoded = body::read(&ctx.user.name, &ctx.headers, body).await?;
                let scale = ctx.check_duplicates(decoded)?;
                self.update_scale(ctx, &scale).await
            }
            ("patch", "scale") => {
                let decoded = body::read_patch(&ctx.user.name, &ctx.headers, body).await?;
                let patch = ctx.check_duplicates(decoded)?;
                self.patch_scale(ctx, &patch).await
            }
            (_, "" | "status" | "scale") => Err(kube_http::error::no_such_verb()),
            (_, other) if ctx.is_endpoint() => Err(ApiError::new(
                Reason::NotFound,
                format!(
                    "a template has no subresource {other:?}; reach a running object with `tombolo kubeconfig CLUSTER`"
                ),
            )),
            (_, other) => Err(ApiError::not_found(
                GROUP,
                &format!("{}/{other}", ctx.info.resource),
                &ctx.info.name,
            )),
        }
    }

    /// Returns the requested object's Manifest if it is visible in the request's scope.
    async fn manifest(&self, ctx: &Context<'_>) -> Result<Value, ApiError> {
        let manifest = self.any_manifest(ctx).await?;
        let is_visible = match ctx.scope() {
            Some(scope) => scope.is_visible(&manifest),
            None => !self.is_foreign(ctx, &manifest).await?,
        };
        is_visible.then_some(manifest).ok_or_else(|| ctx.not_found())
    }

    /// Returns the requested object's Manifest, even if it is hidden from the request's scope.
    async fn any_manifest(&self, ctx: &Context<'_>) -> Result<Value, ApiError> {
        let found = self
            .locate(ctx, ctx.resource(), ctx.namespace(), ctx.name())
            .await?;
        let found = found.ok_or_else(|| ctx.not_found())?;
        self.require_audience(ctx, &found).await?;
        Ok(found)
    }

    /// Finds the Manifest of a shared template.
    async fn find_manifest(
        &self,
        resource: &ApiResource,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, ApiError> {
        for candidate in template::candidate_names(resource, namespace, name) {
            let manifest = self.client.get_manifest(&candidate).await?;
            if manifest
                .as_ref()
                .is_some_and(|it| template::is_manifest_of(it, resource, namespace, name))
            {
                return Ok(manifest);
            }
        }
        Ok(None)
    }
}

fn empty_list_meta() -> Value {
    json!({"resourceVersion": "1"})
}

impl GroupHandler for Shadow {
    fn group(&self) -> &str {
        GROUP
    }

    fn version(&self) -> &str {
        VERSION
    }

    fn discovery(&self) -> Value {
        self.mirrors.catalog().discovery()
    }

    fn openapi_state(&self) -> String {
        self.mirrors.fingerprint()
    }

    fn openapi(&self) -> BoxFuture<'_, Value> {
        Box::pin(async move {
            let mut kinds = Vec::new();
            let catalog = self.mirrors.catalog();
            for mirror in catalog.all().filter(|it| it.owns_plural) {
                kinds.push(self.mirrors.kind_or_plain(mirror, &mirror.resource.version).await);
            }
            let mut document = kinds::openapi(GROUP, VERSION, &kinds);
            if let Some(Value::Object(schemas)) = document.pointer_mut("/components/schemas") {
                fleet_api::descriptions::describe(schemas);
            }
            document
        })
    }

    fn handle(
        &self,
        info: RequestInfo,
        user: UserInfo,
        request: Request<Body>,
    ) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async move {
            match self.handle_shadow(&info, &user, request).await {
                Ok(response) => response,
                Err(error) => respond::error(&error),
            }
        })
    }
}
