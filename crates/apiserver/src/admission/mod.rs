//! Runs admission control for a request. What is decided is the matter of the crate `admission`; when, that of the
//! handlers.

mod facts;

use admission::plugins::namespace_lifecycle::{self, Phase};
use admission::{Request, plugins};
use machinery::ApiError;
use serde_json::Value;
use source::{Key, Resource};

use crate::error;
use crate::handlers::Call;
use crate::server::ApiServer;
use facts::Decider;

/// Refuses a new object in a namespace that takes none.
pub(crate) async fn check_namespace(
    server: &ApiServer,
    request: &Request<'_>,
    object: &Value,
) -> Result<(), ApiError> {
    if !namespace_lifecycle::creates_content(request) || !server.config.namespaces_must_exist {
        return Ok(());
    }
    let key = Key::new(&Resource::new("", "namespaces"), "", request.namespace);
    let phase = match server.source().get(&key).await.map_err(error::of_source)? {
        None => Phase::Missing,
        Some(namespace) if namespace.head.deleting => Phase::Terminating,
        Some(_) => Phase::Active,
    };
    namespace_lifecycle::check_create(request, object, phase)
}

/// The mutating phase.
pub(crate) async fn mutate(
    call: &mut Call<'_>,
    request: &Request<'_>,
    object: &mut Value,
) -> Result<(), ApiError> {
    let mut decider = Decider::new(call.server, call.user);
    for plugin in plugins::mutators(request) {
        decider.decide(|facts| plugin(request, object, facts)).await?;
    }
    Ok(())
}

/// The validating phase.
pub(crate) async fn validate(
    call: &mut Call<'_>,
    request: &Request<'_>,
    object: &Value,
) -> Result<(), ApiError> {
    let mut decider = Decider::new(call.server, call.user);
    for plugin in plugins::validators(request) {
        decider.decide(|facts| plugin(request, object, facts)).await?;
    }
    Ok(())
}
