//! Runs admission control for a request. The `admission` crate makes the decisions; the handlers choose when
//! each phase runs. The entry type is [`AdmissionChain`].

mod configuration;
mod dynamic;
mod evaluator;
mod metrics;
mod webhooks;

use std::sync::{Arc, OnceLock};

use admission::plugins::namespace_lifecycle::{self, Phase};
use admission::{Operation, Request, plugins};
use kube_http::throttled_log::ThrottledLog;
use machinery::ApiError;
use serde_json::Value;
use storage_api::{Key, Resource};

use crate::error;
use crate::handlers::ApiCall;
use crate::server::ApiServer;
pub(crate) use configuration::is_configuration;
use configuration::{Configuration, ConfigurationCache};
use dynamic::DynamicAdmission;
use evaluator::Evaluator;
use metrics::AdmissionMetrics;

tokio::task_local! {
    static IS_STARTING: ();
}

/// Runs `work` so that its in-process requests bypass webhooks and policies. Startup needs this: if a webhook or
/// policy could block startup, nobody could delete it. The bypass does not extend to tasks that `work` spawns.
pub fn during_startup<F: Future>(work: F) -> impl Future<Output = F::Output> {
    IS_STARTING.scope((), work)
}

/// A server's admission state.
#[derive(Default)]
pub(crate) struct AdmissionState {
    pub(crate) cache: ConfigurationCache,
    metrics: OnceLock<AdmissionMetrics>,
    failure_log: ThrottledLog,
}

fn metrics(server: &ApiServer) -> &AdmissionMetrics {
    server
        .admission
        .metrics
        .get_or_init(|| AdmissionMetrics::register(&server.metrics))
}

/// Rejects a create in a missing or terminating namespace.
pub(crate) async fn check_namespace(
    server: &ApiServer,
    request: &Request<'_>,
    object: &Value,
) -> Result<(), ApiError> {
    if !namespace_lifecycle::is_namespaced_create(request) || !server.config.namespaces_must_exist {
        return Ok(());
    }
    let key = Key::new(&Resource::new("", "namespaces"), "", request.namespace);
    let phase = match server.source().get(&key).await.map_err(error::from_source)? {
        None => Phase::Missing,
        Some(namespace) if namespace.metadata.deleting => Phase::Terminating,
        Some(_) => Phase::Active,
    };
    namespace_lifecycle::check_create(request, object, phase)
}

/// The admission steps for one request: the built-in plugins, plus the webhooks and policies if any of them may match.
/// The request's options object, such as `CreateOptions`, is built only if a webhook or policy needs it.
pub(crate) struct AdmissionChain {
    dynamic_config: Option<Arc<Configuration>>,
}

impl AdmissionChain {
    /// A chain with only the built-in plugins.
    pub(crate) const PLUGINS_ONLY: Self = Self { dynamic_config: None };

    /// Returns `None` if no plugin, webhook or policy applies, as for most requests.
    pub(crate) async fn for_request(
        server: &ApiServer,
        request: &Request<'_>,
    ) -> Result<Option<Self>, ApiError> {
        let configuration = server
            .admission
            .cache
            .for_request(server.source().as_ref(), request)
            .await?
            .filter(|_| IS_STARTING.try_with(|_| ()).is_err());
        let has_plugins = !plugins::mutators(request).is_empty() || !plugins::validators(request).is_empty();
        Ok((has_plugins || configuration.is_some()).then_some(Self {
            dynamic_config: configuration,
        }))
    }

    pub(crate) async fn mutate(
        &self,
        call: &mut ApiCall<'_>,
        request: Request<'_>,
        options: impl Fn(&ApiCall<'_>, Operation) -> Value,
        object: &mut Value,
    ) -> Result<(), ApiError> {
        Evaluator::new(call.server, call.user)
            .run_mutators(&request, object)
            .await?;
        let Some(configuration) = &self.dynamic_config else {
            return Ok(());
        };
        let (served, snapshot) = (call.served.clone(), call.server.registry.snapshot());
        let dynamic = DynamicAdmission::new(call, &served, &snapshot, request, options);
        Box::pin(dynamic.mutate(configuration, object)).await
    }

    pub(crate) async fn validate(
        &self,
        call: &mut ApiCall<'_>,
        request: Request<'_>,
        options: impl Fn(&ApiCall<'_>, Operation) -> Value,
        object: &Value,
    ) -> Result<(), ApiError> {
        Evaluator::new(call.server, call.user)
            .run_validators(&request, object)
            .await?;
        let Some(configuration) = &self.dynamic_config else {
            return Ok(());
        };
        let (served, snapshot) = (call.served.clone(), call.server.registry.snapshot());
        let dynamic = DynamicAdmission::new(call, &served, &snapshot, request, options);
        Box::pin(dynamic.validate(configuration, object)).await
    }
}
