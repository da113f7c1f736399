//! What each verb shows to admission control.

use admission::plugins::namespace_lifecycle;
use admission::{Operation, Request};
use machinery::{ApiError, meta};
use serde_json::Value;
use smol_str::SmolStr;
use source::Object;

use super::Call;
use crate::admission as chain;
use crate::options::DeleteOptions;

fn request<'a>(call: &Call<'a>, operation: Operation, name: &'a str, old: &'a Value) -> Request<'a> {
    let info = call.info;
    Request {
        operation,
        group: &info.group,
        resource: &info.resource,
        subresource: &info.subresource,
        namespace: if call.served.namespaced {
            &info.namespace
        } else {
            ""
        },
        name: if info.name.is_empty() { name } else { &info.name },
        user: &call.user.name,
        old,
    }
}

fn write<'a>(call: &Call<'a>, name: &'a str, old: Option<&'a Value>) -> Request<'a> {
    let operation = old.map_or(Operation::Create, |_| Operation::Update);
    request(call, operation, name, old.unwrap_or(&Value::Null))
}

/// Lets admission change an object whose defaults are filled in and whose managers are noted.
pub(super) async fn mutate(
    call: &mut Call<'_>,
    old: Option<&Value>,
    new: &mut Value,
) -> Result<(), ApiError> {
    let name = SmolStr::new(meta::name(new));
    let request = write(call, &name, old);
    chain::check_namespace(call.server, &request, new).await?;
    Box::pin(chain::mutate(call, &request, new)).await
}

/// Lets admission judge an object that is valid, as it would be stored.
pub(super) async fn validate(call: &mut Call<'_>, old: Option<&Value>, new: &Value) -> Result<(), ApiError> {
    let request = write(call, meta::name(new), old);
    Box::pin(chain::validate(call, &request, new)).await
}

/// Both phases for a body that is not stored: a binding, an eviction, a request for a token, a review.
pub(super) async fn body(call: &mut Call<'_>, body: &mut Value) -> Result<(), ApiError> {
    mutate(call, None, body).await?;
    validate(call, None, body).await
}

/// Both phases for a delete.
pub(super) async fn delete(
    call: &mut Call<'_>,
    _stored: &Object,
    _options: &DeleteOptions,
) -> Result<(), ApiError> {
    namespace_lifecycle::check_delete(&request(call, Operation::Delete, "", &Value::Null))
}
