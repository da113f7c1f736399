//! Encodes responses in the form that the client requests.

use bytes::Bytes;
use fleet_api::kstatus;
use http::header::ACCEPT;
use http::{HeaderMap, Response, StatusCode};
use kube_http::Body;
use kube_http::kinds::Kind;
use kube_http::negotiate::{Accepted, Encoding, Offer, negotiate_lossless};
use kube_http::present::Presenter;
use kube_http::respond;
use kube_http::table::RowKind;
use machinery::patch::{merge_diff, merge_patch};
use machinery::{ApiError, meta};
use serde_json::{Value, json};

use super::catalog::is_crd;
use super::template::to_object;
use super::{Context, argocd};

/// The `clusterIP` that a delivered LoadBalancer Service shows, because kstatus waits for one. It is never stored.
pub(super) const PLACEHOLDER_IP: &str = "0.0.0.0";

/// Negotiates the response format.
///
/// # Errors
/// 406 if no requested format is supported.
pub(super) fn accepted(headers: &HeaderMap, kind: &Kind) -> Result<Accepted, ApiError> {
    let accept: Vec<&str> = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .collect();
    let offer = Offer {
        protobuf: kind.has_protobuf(),
        tables_and_metadata: true,
    };
    negotiate_lossless(&accept.join(","), offer)
}

/// Adds the defaults to a template, and drops nothing from it.
pub(super) fn with_defaults(kind: &Kind, template: &Value) -> Value {
    let mut defaulted = kind.defaulted(template);
    builtin_kinds::restore_dropped(&mut defaulted, template);
    defaulted
}

/// How templates are shown to one client.
pub(super) struct View {
    is_endpoint: bool,
    is_scoped: bool,
    /// The kind, if the client is shown its defaults.
    defaults: Option<Kind>,
    /// The kind, if the status must match its schema.
    strict_status: Option<Kind>,
}

impl View {
    pub(super) fn object(&self, manifest: &Value) -> Value {
        let mut object = self.defaulted(to_object(manifest));
        // Helm and other tools wait for these conditions, and both hold for a template.
        if self.is_endpoint && is_crd(&object) {
            let condition = |kind: &str| json!({"type": kind, "status": "True", "reason": "TemplateStored"});
            object["status"] = json!({
                "conditions": [condition("NamesAccepted"), condition("Established")],
                "acceptedNames": object["spec"]["names"],
            });
        } else if self.is_endpoint && (meta::api_version(&object), meta::kind(&object)) == ("v1", "Namespace")
        {
            let phase = if meta::is_deleting(&object) {
                "Terminating"
            } else {
                "Active"
            };
            object["status"] = json!({"phase": phase});
        } else if self.is_endpoint
            && let Some(status) = kstatus::fleet_status(manifest)
        {
            if status["loadBalancer"].is_object()
                && object["spec"]["type"] == "LoadBalancer"
                && object["spec"]["clusterIP"].is_null()
            {
                object["spec"]["clusterIP"] = json!(PLACEHOLDER_IP);
            }
            let is_ready = status == json!({"observedGeneration": meta::generation(manifest)});
            // kstatus reads these fields on any kind.
            if kstatus::has_status_field(&object) || self.is_scoped && !is_ready {
                object["status"] = status;
            }
        } else if self.is_scoped && kstatus::has_fleet_status(&object) {
            // kstatus takes an object without a status for ready.
            object["status"] = json!({"observedGeneration": 0});
        }
        if let Some(schema) = self.strict_status.as_ref().and_then(Kind::schema) {
            argocd::prune_status(schema, &mut object);
        }
        object
    }

    /// Returns the template to store for an update, without the defaults that the client merely echoed.
    pub(super) fn without_shown_defaults(&self, current: &Value, sent: &Value) -> Value {
        if self.defaults.is_none() || !sent.is_object() {
            return sent.clone();
        }
        let mut object = current.clone();
        merge_patch(&mut object, &merge_diff(&self.defaulted(current.clone()), sent));
        object["metadata"] = sent["metadata"].clone();
        object
    }

    fn defaulted(&self, object: Value) -> Value {
        match &self.defaults {
            Some(kind) if kind.descriptor().api_version == meta::api_version(&object) => {
                with_defaults(kind, &object)
            }
            Some(_) | None => object,
        }
    }
}

impl Context<'_> {
    /// client-go's typed clients rely on defaults: `kubectl describe` panics on a Deployment without `replicas`. They are
    /// identified by their `Accept` header. `kubectl rollout status` needs the update strategy. Other clients see a
    /// template as it was written.
    pub(super) fn view(&self) -> View {
        let accept = self
            .headers
            .get(ACCEPT)
            .and_then(|it| it.to_str().ok())
            .unwrap_or_default();
        let is_typed = accept.starts_with(Encoding::Protobuf.content_type())
            || self
                .headers
                .get("kubectl-command")
                .is_some_and(|it| it == "kubectl rollout status")
            || accept == "application/json, */*";
        View {
            is_endpoint: self.is_endpoint(),
            is_scoped: self.scope().is_some(),
            strict_status: argocd::is_client(self).then(|| self.kind.clone()),
            defaults: (self.is_endpoint() && is_typed && self.kind.has_protobuf()).then(|| self.kind.clone()),
        }
    }

    pub(super) fn presenter(&self) -> Result<Presenter, ApiError> {
        let resource = self.kind.descriptor().clone();
        Presenter::new(
            resource,
            if self.scope().is_some() {
                RowKind::Objects
            } else {
                RowKind::Templates
            },
            self.accepted,
            &self.query,
            self.env.clone(),
        )
    }

    pub(super) fn object(&self, status: StatusCode, object: Value) -> Result<Response<Body>, ApiError> {
        Ok(self.value(status, &self.presenter()?.object(object)))
    }

    pub(super) fn scale(&self, scale: Value) -> Result<Response<Body>, ApiError> {
        Ok(self.value(StatusCode::OK, &self.presenter()?.scale(scale)))
    }

    /// Responds with a list that has the metadata of the Manifest list.
    pub(super) fn list(&self, items: Vec<Value>, metadata: &Value) -> Result<Response<Body>, ApiError> {
        let metadata = json!({
            "resourceVersion": metadata["resourceVersion"],
            "continue": metadata["continue"].as_str().unwrap_or_default(),
        });
        let list = self.presenter()?.list(items, metadata);
        let (content_type, body) = self.encoded(&list);
        Ok(respond::large_bytes(content_type, body, &self.headers))
    }

    pub(super) fn value(&self, status: StatusCode, value: &Value) -> Response<Body> {
        let (content_type, body) = self.encoded(value);
        respond::bytes(status, content_type, body)
    }

    /// Falls back to JSON, which protobuf clients also accept, because an unvalidated template may not be encodable as
    /// protobuf.
    fn encoded(&self, value: &Value) -> (&'static str, Bytes) {
        let encoding = self.accepted.encoding;
        let value = &*self.accepted.in_version(value);
        match respond::encode(encoding, value) {
            Ok(body) => (encoding.content_type(), body),
            Err(_) => (Encoding::Json.content_type(), Bytes::from(value.to_string())),
        }
    }
}
