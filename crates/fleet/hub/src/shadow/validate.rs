//! Validates a template without changing it and independently of the hub cluster's own objects.
//!
//! The caller must be allowed to create the real resource in the reserved namespace, unless it holds the verb
//! `skip-authorization` or a [Team](super::teams) owns the template's namespace. The object is then validated in this
//! process, so the hub cluster's admission, quotas and allocators play no part. A server-side dry run is used only where
//! the API server knows more: kinds with no local schema, fields of a newer Kubernetes, and RBAC escalation. What
//! Kubernetes' rules refuse here, a [member cluster](super::newer) may still accept.

use extension::delegated::cache;
use fleet_api::annotations::SKIP_VALIDATING;
use fleet_api::apps::Manifest;
use http::HeaderValue;
use kube_http::authz::Attributes;
use kube_http::options::FieldValidation;
use machinery::{ApiError, ApiResource, Reason, builtin, meta};
use serde_json::{Value, json};

use super::catalog::Source;
use super::findings::Findings;
use super::hub_client::{Parameters, Reply};
use super::newer::verdict::Verdict;
use super::{Context, Shadow};

pub(super) const RBAC: &str = "rbac.authorization.k8s.io";
const ROLES: ApiResource = ApiResource::namespaced(RBAC, "v1", "roles", "Role");
const CLUSTER_ROLES: ApiResource = ApiResource::cluster(RBAC, "v1", "clusterroles", "ClusterRole");

/// The permission by which a user may write the templates of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Grant {
    Create,
    SkipAuthorization,
}

impl Shadow {
    /// A grant is cached, because an apply asks twice for each object. A refusal is not.
    async fn grant(&self, ctx: &Context<'_>, create: &Attributes) -> Result<Option<Grant>, ApiError> {
        let skip = ctx.skip_authorization();
        let key = cache::key(&[format!("{create:?} {skip:?} {:?}", ctx.user).as_bytes()]);
        if let Some(grant) = self.grants.get(&key) {
            return Ok(Some(grant));
        }
        for (attributes, grant) in [(create, Grant::Create), (&skip, Grant::SkipAuthorization)] {
            if self.client.allows(ctx.user, attributes).await? {
                self.grants.put(key, grant);
                return Ok(Some(grant));
            }
        }
        Ok(None)
    }

    /// Returns the object without unknown fields and nulls, and the warnings for the caller. `stored` is the template that it
    /// replaces.
    pub(super) async fn validate(
        &self,
        ctx: &Context<'_>,
        object: Value,
        stored: Option<&Value>,
    ) -> Result<Reply, ApiError> {
        let as_written = |value, warnings| Ok(Reply { value, warnings });
        let create = self.real_create(ctx);
        let grant = self.grant(ctx, &create).await?;
        let may_create = grant == Some(Grant::Create);
        let authorized = if grant.is_some() {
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
        let (gvk, validation) = (meta::gvk(&object), ctx.unknown_field_validation());
        let kind = self.mirrors.kind(&ctx.mirror, &gvk.version).await?;
        let is_kubernetes = builtin::is_builtin_group(&gvk.group);
        let findings = match (&ctx.mirror.source, &kind) {
            (Source::Template(_), Some(kind)) => return Findings::new(kind, &object).into_reply(validation),
            (Source::Template(_), None) => {
                return Err(ApiError::bad_request(format!(
                    "{} {:?}: apiVersion {:?} is not served by the CRD template {:?}",
                    ctx.resource().kind,
                    meta::name(&object),
                    meta::api_version(&object),
                    ctx.mirror.qualified_name()
                )));
            }
            (Source::Discovery, Some(kind)) => {
                let findings = Findings::new(kind, &object);
                // A newer API server accepts fields and values that are unknown here.
                if !findings.is_empty()
                    && may_create
                    && self.dry_run(ctx, ctx.resource(), &object, "Strict").await.is_ok()
                {
                    return as_written(object, Vec::new());
                }
                findings
            }
            (Source::Discovery, None) if may_create => {
                let level = match validation {
                    FieldValidation::Strict => "Strict",
                    FieldValidation::Warn => "Warn",
                    FieldValidation::Ignore => "Ignore",
                };
                match self.dry_run(ctx, ctx.resource(), &object, level).await {
                    Ok(warnings) => return as_written(object, warnings),
                    // The caller is authorized, so this error comes from admission.
                    Err(error) if error.reason == Reason::Forbidden => return as_written(object, Vec::new()),
                    Err(error) => Findings::refusal(&object, error),
                }
            }
            (Source::Discovery, None) if is_kubernetes => match self.verdict(ctx, &object).await? {
                Verdict::Refused(_) => Findings::unknown_kind(&object),
                Verdict::NotAsked
                | Verdict::NoAnswer(_)
                | Verdict::Tolerated(_)
                | Verdict::Accepted { .. } => {
                    return as_written(object, Vec::new());
                }
            },
            (Source::Member | Source::Orphaned | Source::Unknown, None) if is_kubernetes => {
                Findings::unknown_kind(&object)
            }
            (_, _) => return as_written(object, Vec::new()),
        };
        if findings.is_empty() || !is_kubernetes {
            return findings.into_reply(validation);
        }
        let earlier = stored
            .filter(|it| !skips_validation(it))
            .map(|stored| match &kind {
                Some(kind) => Findings::new(kind, stored),
                None => Findings::unknown_kind(stored),
            });
        let verdict = self.verdict(ctx, &object).await?;
        findings.resolve(object, &verdict, earlier.as_ref(), validation)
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

/// Returns whether a template has the annotation [`SKIP_VALIDATING`].
pub fn skips_validation(object: &Value) -> bool {
    meta::annotation(object, SKIP_VALIDATING) == Some("true")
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
