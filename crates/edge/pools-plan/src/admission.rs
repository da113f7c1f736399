//! The admission webhooks. One table, [`WEBHOOKS`], gives their URL paths, their entries in the webhook configurations,
//! their RBAC rules and their handlers, so these cannot disagree.

mod lookups;
mod review;

use edge_api::Rule;
use machinery::{ApiError, ApiResource, Cause, meta};
use serde_json::{Value, json};

pub use lookups::{Lookup, LookupBy, Lookups};
pub use review::respond;

use crate::autonomy::endpoints;
use crate::node_pool;

pub static WEBHOOKS: &[Webhook] = &[
    endpoints::MUTATE_ENDPOINTS,
    endpoints::MUTATE_SLICE,
    crate::gateway::webhooks::MUTATE,
    crate::gateway::webhooks::VALIDATE,
    node_pool::webhooks::MUTATE_POOL,
    node_pool::webhooks::VALIDATE_POOL,
    node_pool::node_webhooks::MUTATE_NODE,
    node_pool::node_webhooks::VALIDATE_NODE,
    node_pool::node_webhooks::MUTATE_POD,
    crate::app_set::admission::MUTATE,
    crate::app_set::admission::VALIDATE,
    crate::platform::admission::MUTATE,
    crate::platform::admission::VALIDATE,
    crate::static_set::admission::MUTATE,
    crate::static_set::admission::VALIDATE,
];

/// An admission webhook for one resource.
#[derive(Debug)]
pub struct Webhook {
    /// The name in the webhook configuration.
    pub name: &'static str,
    /// The resource, in the version that the handler takes. The API server converts other versions.
    pub resource: ApiResource,
    /// The operations that the webhook is called for.
    pub operations: &'static [Operation],
    /// The failure policy.
    pub failure_policy: FailurePolicy,
    /// The flag that disables the webhook.
    pub disable_flag: DisableFlag,
    /// The CEL match condition. Kubernetes before 1.28 ignores it.
    pub match_condition: Option<&'static str>,
    /// The RBAC rules for the handler's [`Lookups`].
    pub rules: &'static [Rule],
    /// The webhook's logic.
    pub handler: Handler,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Create,
    /// An update or a patch.
    Update,
    Delete,
}

impl Operation {
    fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
        }
    }
}

/// A `failurePolicy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailurePolicy {
    /// The write is rejected. Used only for custom resources.
    Fail,
    /// The write is admitted: a cluster must work without the webhook server.
    Ignore,
}

/// The flag that disables a webhook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DisableFlag {
    /// `--controllers` without this alias.
    Controllers(&'static str),
    /// `--disable-independent-webhooks` with this name.
    IndependentWebhooks(&'static str),
}

/// A webhook's logic. An error is the `Status` that the client gets.
#[derive(Debug, Clone, Copy)]
pub enum Handler {
    /// Changes a copy of the request's object.
    Mutate(fn(&Request, &Lookups, &mut Value) -> Result<(), ApiError>),
    /// Admits or rejects.
    Validate(fn(&Request, &Lookups) -> Result<(), ApiError>),
    /// Admits or rejects. The second function gives the warnings for an admitted object whose spec is new.
    ValidateAndWarn(
        fn(&Request, &Lookups) -> Result<(), ApiError>,
        fn(&Value, &Lookups) -> Vec<String>,
    ),
}

#[derive(Debug, Clone)]
pub struct Request {
    pub operation: Operation,
    /// The name of the requesting user.
    pub user: String,
    /// The new object; null for a deletion.
    pub object: Value,
    /// The stored object; null for a creation.
    pub old_object: Value,
    /// The namespace of the controllers and their ServiceAccount.
    pub working_namespace: String,
}

impl Webhook {
    /// Returns whether the webhook belongs in the MutatingWebhookConfiguration.
    pub fn is_mutating(&self) -> bool {
        matches!(self.handler, Handler::Mutate(_))
    }

    /// Returns the URL path, which is the same as in Yurt-Manager.
    pub fn path(&self) -> String {
        let verb = if self.is_mutating() { "mutate" } else { "validate" };
        let group = match &*self.resource.group {
            "" => "core-openyurt-io".to_owned(),
            group => group.replace('.', "-"),
        };
        format!(
            "/{verb}-{group}-{}-{}",
            self.resource.version,
            self.resource.kind.to_lowercase()
        )
    }

    /// Returns the webhook's entry for a webhook configuration. All defaults are spelled out, so that the result
    /// compares equal to the entry that the API server stores.
    pub fn configuration_entry(&self, client_config: Value) -> Value {
        let (policy, timeout) = match self.failure_policy {
            FailurePolicy::Fail => ("Fail", 10),
            // The timeout is short, because every matching write waits this long if the webhook server hangs.
            FailurePolicy::Ignore => ("Ignore", 3),
        };
        let operations: Vec<&str> = self.operations.iter().map(|it| it.as_str()).collect();
        let resource = &self.resource;
        let mut entry = json!({
            "name": self.name, "clientConfig": client_config, "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "failurePolicy": policy, "timeoutSeconds": timeout, "matchPolicy": "Equivalent",
            "namespaceSelector": {}, "objectSelector": {},
            "rules": [{
                "apiGroups": [resource.group], "apiVersions": [resource.version], "resources": [resource.plural],
                "operations": operations, "scope": "*",
            }],
        });
        if self.is_mutating() {
            entry["reinvocationPolicy"] = json!("Never");
        }
        if let Some(expression) = self.match_condition {
            entry["matchConditions"] = json!([{"name": "relevant", "expression": expression}]);
        }
        entry
    }

    /// Runs the handler, and returns the possibly mutated object. The result is valid only if `lookups` has no misses.
    ///
    /// # Errors
    /// The handler's error, or 400 for an object of another kind or version.
    pub fn admit(&self, request: &Request, lookups: &Lookups) -> Result<Value, ApiError> {
        let subject = match request.operation {
            Operation::Create | Operation::Update => &request.object,
            Operation::Delete => &request.old_object,
        };
        let (expected, actual) = (
            (&*self.resource.api_version(), &*self.resource.kind),
            (meta::api_version(subject), meta::kind(subject)),
        );
        if actual != expected {
            return Err(ApiError::bad_request(format!(
                "webhook {} expects a {} {}, but got {:?} {:?}",
                self.name, expected.0, expected.1, actual.0, actual.1
            )));
        }
        let mut object = request.object.clone();
        match self.handler {
            Handler::Mutate(mutate) => mutate(request, lookups, &mut object)?,
            Handler::Validate(validate) | Handler::ValidateAndWarn(validate, _) => {
                validate(request, lookups)?
            }
        }
        Ok(object)
    }

    /// Returns the warnings for an admitted write. The result is valid only if `lookups` has no misses.
    pub fn warnings(&self, request: &Request, lookups: &Lookups) -> Vec<String> {
        match self.handler {
            Handler::ValidateAndWarn(_, warn) if request.object["spec"] != request.old_object["spec"] => {
                warn(&request.object, lookups)
            }
            Handler::Mutate(_) | Handler::Validate(_) | Handler::ValidateAndWarn(..) => Vec::new(),
        }
    }
}

/// Rejects an object if it has validation errors (`causes`).
///
/// # Errors
/// 422 with the causes.
pub fn reject_if_invalid(resource: &ApiResource, object: &Value, causes: Vec<Cause>) -> Result<(), ApiError> {
    if causes.is_empty() {
        return Ok(());
    }
    Err(ApiError::invalid(
        &resource.group,
        &resource.kind,
        meta::name(object),
        causes,
    ))
}
