//! A request as webhooks and policies see it: in the version that they match, with its user and options.

use std::borrow::Cow;

use machinery::Gvk;
use serde_json::{Value, json};

use crate::Request;

/// One of the groups and versions under which a resource is served, as in `matchPolicy: Equivalent`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EquivalentResource<'a> {
    pub group: &'a str,
    pub version: &'a str,
    /// The kind of the request's object. For a subresource it may be in another group.
    pub kind: Gvk,
}

/// All attributes of a request except its object.
#[derive(Debug)]
pub struct Attributes<'a> {
    pub request: Request<'a>,
    /// The requested group and version first, then the others that serve the resource.
    pub equivalent_resources: Vec<EquivalentResource<'a>>,
    /// The requesting user, as a `UserInfo`.
    pub user: Value,
    /// `CreateOptions`, `UpdateOptions` or `DeleteOptions`; null for a connect.
    pub options: Value,
}

/// An admission request for one of the equivalent resources.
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
    /// Builds the review for the equivalent resource at this index. The caller must convert its objects.
    pub fn review(&self, resource_index: usize, object: &'a Value) -> Review<'a> {
        let request = &self.request;
        let (requested, matched) = (
            &self.equivalent_resources[0],
            &self.equivalent_resources[resource_index],
        );
        let kind =
            |Gvk { group, version, kind }: &Gvk| json!({"group": group, "version": version, "kind": kind});
        let resource = |equivalent: &EquivalentResource<'_>| {
            json!({
                "group": equivalent.group, "version": equivalent.version, "resource": request.resource,
            })
        };
        let mut admission_request = json!({
            "kind": kind(&matched.kind), "resource": resource(matched), "subResource": request.subresource,
            "requestKind": kind(&requested.kind), "requestResource": resource(requested),
            "requestSubResource": request.subresource, "name": request.name,
            "namespace": if request.is_namespace() { request.name } else { request.namespace },
            "operation": request.operation.as_str(), "userInfo": self.user,
            "dryRun": !self.options["dryRun"].is_null(), "options": self.options,
        });
        if let Some(fields) = admission_request.as_object_mut() {
            fields.retain(|_, value| value != "");
        }
        Review {
            request: admission_request,
            object: Cow::Borrowed(object),
            old: Cow::Borrowed(request.old),
        }
    }
}
