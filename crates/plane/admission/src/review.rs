//! A request as webhooks and policies see it: in the version that they match, with its user and options.

use std::borrow::Cow;

use machinery::Gvk;
use serde_json::{Value, json};

use crate::Request;

/// A group and version under which a resource is served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint<'a> {
    pub group: &'a str,
    pub version: &'a str,
    /// The kind of bodies, which for a subresource may be of another group.
    pub kind: Gvk,
}

/// All attributes of a request except its object.
#[derive(Debug)]
pub struct Attributes<'a> {
    pub request: Request<'a>,
    /// The endpoint that was called, then the equivalent ones.
    pub endpoints: Vec<Endpoint<'a>>,
    /// The requesting user, as a `UserInfo`.
    pub user: Value,
    /// `CreateOptions`, `UpdateOptions` or `DeleteOptions`; null for a connect.
    pub options: Value,
}

/// A request as seen through one of its equivalent endpoints.
#[derive(Debug)]
pub struct Review<'a> {
    /// The `AdmissionRequest`, without its UID and its objects.
    pub request: Value,
    /// The new object, null if there is none.
    pub object: Cow<'a, Value>,
    /// The stored object, null if there is none.
    pub old: Cow<'a, Value>,
}

/// Warnings and audit annotations that accompany a decision.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Diagnostics {
    /// Warnings for the client.
    pub warnings: Vec<String>,
    /// Audit annotations, as key and value.
    pub annotations: Vec<(String, String)>,
}

impl<'a> Attributes<'a> {
    /// Builds the review for the endpoint at this index. The caller must convert its objects.
    pub fn review(&self, endpoint: usize, object: &'a Value) -> Review<'a> {
        let request = &self.request;
        let (requested, matched) = (&self.endpoints[0], &self.endpoints[endpoint]);
        let kind =
            |Gvk { group, version, kind }: &Gvk| json!({"group": group, "version": version, "kind": kind});
        let resource = |served: &Endpoint<'_>| {
            json!({
                "group": served.group, "version": served.version, "resource": request.resource,
            })
        };
        let mut fields = json!({
            "kind": kind(&matched.kind), "resource": resource(matched), "subResource": request.subresource,
            "requestKind": kind(&requested.kind), "requestResource": resource(requested),
            "requestSubResource": request.subresource, "name": request.name,
            "namespace": if request.is_namespace() { request.name } else { request.namespace },
            "operation": request.operation.as_str(), "userInfo": self.user,
            "dryRun": !self.options["dryRun"].is_null(), "options": self.options,
        });
        if let Some(fields) = fields.as_object_mut() {
            fields.retain(|_, value| value != "");
        }
        Review {
            request: fields,
            object: Cow::Borrowed(object),
            old: Cow::Borrowed(request.old),
        }
    }
}
