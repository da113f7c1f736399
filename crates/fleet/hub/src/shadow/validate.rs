//! Validates a template without changing it and independently of the hub cluster's own objects.
//!
//! The caller must be allowed to create the real resource in the reserved namespace, unless it holds the verb
//! `skip-authorization` or a [Team](super::teams) owns the template's namespace. The object is then validated in this
//! process, so the hub cluster's admission, quotas and allocators play no part. A server-side dry run is used only where
//! the API server knows more: kinds with no local schema, fields of a newer Kubernetes, and RBAC escalation.

use fleet_api::annotations::SKIP_VALIDATING;
use fleet_api::apps::Manifest;
use http::header::WARNING;
use http::{HeaderValue, Response};
use kube_http::Body;
use kube_http::authz::Attributes;
use kube_http::kinds::Kind;
use kube_http::options::FieldValidation;
use kube_http::respond::add_warnings;
use machinery::schema::Schema;
use machinery::{ApiError, ApiResource, Reason, meta};
use serde_json::{Value, json};

use super::catalog::Source;
use super::hub_client::{Parameters, Reply};
use super::{Context, Shadow};

pub(super) const RBAC: &str = "rbac.authorization.k8s.io";
const ROLES: ApiResource = ApiResource::namespaced(RBAC, "v1", "roles", "Role");
const CLUSTER_ROLES: ApiResource = ApiResource::cluster(RBAC, "v1", "clusterroles", "ClusterRole");

/// Limits the warnings, because some clients accept no more than 100 headers.
const MAX_UNKNOWN_FIELDS: usize = 50;

impl Shadow {
    /// Returns the object without unknown fields and nulls, and the warnings for the caller.
    pub(super) async fn validate(&self, ctx: &Context<'_>, object: Value) -> Result<Reply, ApiError> {
        let as_written = |value, warnings| Ok(Reply { value, warnings });
        let create = self.real_create(ctx);
        let may_create = self.client.allows(ctx.user, &create).await?;
        let authorized = if may_create || self.client.allows(ctx.user, &ctx.skip_authorization()).await? {
            self.check_escalation(ctx, &object).await
        } else {
            Err(create.forbidden(ctx.user, ""))
        };
        if let Err(error) = authorized {
            let denied = explain_forbidden(error, ctx.resource(), meta::name(&object));
            self.authorize_for_team(ctx, &object, denied).await?;
        }
        if skips_validation(&object) {
            return as_written(object, Vec::new());
        }
        let version = meta::gvk(&object).version;
        let kind = self.mirrors.kind(&ctx.mirror, &version).await?;
        match (&ctx.mirror.source, kind) {
            (Source::Orphaned | Source::Unknown | Source::PassThrough, _) => as_written(object, Vec::new()),
            (Source::Template(_), Some(kind)) => {
                validate_locally(ctx, &kind, &object).map(|(reply, _)| reply)
            }
            (Source::Template(_), None) => Err(ApiError::bad_request(format!(
                "{} {:?}: apiVersion {:?} is not served by the CRD template {:?}",
                ctx.resource().kind,
                meta::name(&object),
                meta::api_version(&object),
                ctx.mirror.qualified_name()
            ))),
            (Source::Discovery, Some(kind)) => {
                let local = validate_locally(ctx, &kind, &object);
                let is_clean = matches!(local, Ok((_, Pruned::Nothing)));
                // A newer API server accepts fields and values that are unknown here.
                if !is_clean
                    && may_create
                    && self.dry_run(ctx, ctx.resource(), &object, "Strict").await.is_ok()
                {
                    return as_written(object, Vec::new());
                }
                local.map(|(reply, _)| reply)
            }
            (Source::Discovery, None) if !may_create => as_written(object, Vec::new()),
            (Source::Discovery, None) => {
                let validation = ctx.query.get("fieldValidation").unwrap_or_default();
                match self.dry_run(ctx, ctx.resource(), &object, validation).await {
                    Ok(warnings) => as_written(object, warnings),
                    // The caller is authorized, so this error comes from admission.
                    Err(error) if error.reason == Reason::Forbidden => as_written(object, Vec::new()),
                    Err(error) => Err(error),
                }
            }
        }
    }

    /// Returns the permission to create the real resource on the hub.
    pub(super) fn real_create(&self, ctx: &Context<'_>) -> Attributes {
        let resource = ctx.resource();
        Attributes::resource(
            "create",
            &resource.group,
            &resource.plural,
            self.real_namespace(resource),
            "",
        )
    }

    fn real_namespace(&self, resource: &ApiResource) -> &str {
        if resource.namespaced {
            self.client.reserved()
        } else {
            ""
        }
    }

    async fn check_escalation(&self, ctx: &Context<'_>, object: &Value) -> Result<(), ApiError> {
        let resource = ctx.resource();
        let namespace = self.real_namespace(resource);
        if resource.group != RBAC
            || (skips_validation(object) && self.client.allows(ctx.user, &ctx.skip_authorization()).await?)
        {
            return Ok(());
        }
        // As in Kubernetes, a caller grants only permissions that it holds, unless it may escalate or bind.
        let role_ref = &object["roleRef"];
        let bound = if role_ref["kind"] == "Role" {
            ROLES
        } else {
            CLUSTER_ROLES
        };
        let role_name = role_ref["name"].as_str().unwrap_or_default();
        let is_binding = resource.kind.ends_with("Binding");
        let exemption = if is_binding {
            Attributes::resource("bind", RBAC, &bound.plural, namespace, role_name)
        } else {
            Attributes::resource("escalate", RBAC, &resource.plural, namespace, "")
        };
        if self.client.allows(ctx.user, &exemption).await? {
            return Ok(());
        }
        let outcome = self.dry_run(ctx, resource, object, "Ignore").await.map(drop);
        if outcome.is_ok() || !is_binding {
            return outcome;
        }
        // The role may exist only as a template. A caller that may create it holds its permissions.
        let role_namespace = if bound.namespaced { ctx.namespace() } else { "" };
        let Some(manifest) = self.locate(ctx, &bound, role_namespace, role_name).await? else {
            return outcome;
        };
        let template = Manifest::view(&manifest).template();
        let is_namespaced = resource.namespaced && template["aggregationRule"].is_null();
        let scope = if is_namespaced { ROLES } else { CLUSTER_ROLES };
        let role = json!({
            "apiVersion": scope.api_version(), "kind": scope.kind, "metadata": {"name": role_name},
            "rules": template["rules"], "aggregationRule": template["aggregationRule"],
        });
        self.dry_run(ctx, &scope, &role, "Ignore").await.map(drop)
    }

    /// Dry-runs a create as the caller in the reserved namespace and returns the warnings.
    async fn dry_run(
        &self,
        ctx: &Context<'_>,
        resource: &ApiResource,
        object: &Value,
        validation: &str,
    ) -> Result<Vec<HeaderValue>, ApiError> {
        let resource = ApiResource {
            version: meta::gvk(object).version.into(),
            ..resource.clone()
        };
        let mut object = object.clone();
        meta::ensure_metadata(&mut object).remove("managedFields");
        if resource.namespaced {
            meta::set_text(&mut object, "namespace", self.client.reserved());
        }
        let path = resource.path(Some(self.client.reserved()), None);
        let parameters = Parameters::default()
            .add("dryRun", "All")
            .add("fieldValidation", validation);
        match self.client.dry_run(&path, &parameters, &object, ctx.user).await {
            Ok(reply) => Ok(reply.warnings),
            // Storage is reached only after authorization and validation.
            Err(error) if error.reason == Reason::AlreadyExists => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}

fn skips_validation(object: &Value) -> bool {
    meta::annotation(object, SKIP_VALIDATING) == Some("true")
}

enum Pruned {
    Nothing,
    UnknownFields,
}

fn validate_locally(ctx: &Context<'_>, kind: &Kind, object: &Value) -> Result<(Reply, Pruned), ApiError> {
    let mut value = object.clone();
    let mut unknown = Vec::new();
    if let Some(schema) = kind.schema() {
        let paths = schema.prune(&mut value).into_iter().take(MAX_UNKNOWN_FIELDS);
        unknown.extend(paths.map(|path| format!("unknown field \"{path}\"")));
        if kind.has_protobuf() {
            schema.drop_nulls(&mut value);
        } else {
            drop_forbidden_nulls(schema, &mut value);
        }
    }
    let pruned = if unknown.is_empty() {
        Pruned::Nothing
    } else {
        Pruned::UnknownFields
    };
    let mut warnings = match ctx.options.validation {
        FieldValidation::Strict if !unknown.is_empty() => {
            return Err(ApiError::bad_request(format!(
                "{} {:?}: strict decoding error: {}",
                meta::kind(object),
                meta::name(object),
                unknown.join(", ")
            )));
        }
        FieldValidation::Warn => unknown,
        FieldValidation::Strict | FieldValidation::Ignore => Vec::new(),
    };
    warnings.extend(kind.validate(&value)?);
    let mut response = Response::new(Body::empty());
    add_warnings(&mut response, &warnings);
    let warnings = response.headers().get_all(WARNING).iter().cloned().collect();
    Ok((Reply { value, warnings }, pruned))
}

/// In a custom object, a null in a field that is not nullable means that the field is absent.
fn drop_forbidden_nulls(schema: &Schema, value: &mut Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|key, field| {
            let Some(node) = schema.property(key) else {
                return true;
            };
            drop_forbidden_nulls(node, field);
            node.nullable || !field.is_null()
        });
    } else if let (Some(items), Some(node)) = (value.as_array_mut(), schema.item()) {
        items.iter_mut().for_each(|item| drop_forbidden_nulls(node, item));
    }
}

fn explain_forbidden(mut error: ApiError, resource: &ApiResource, name: &str) -> ApiError {
    if error.reason != Reason::Forbidden {
        return error;
    }
    error.message = format!(
        "{} (a template needs the permission to create the same object on the hub)",
        error.message
    );
    error.with_details(&resource.group, &resource.plural, name)
}
