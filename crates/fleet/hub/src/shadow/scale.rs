//! The `scale` subresource: an `autoscaling/v1 Scale` over a template's replicas.

use fleet_api::apps::Manifest;
use http::Response;
use kube_http::{Body, identity};
use machinery::{ApiError, meta};
use serde_json::Value;

use super::body::Patch;
use super::template::to_object;
use super::{Context, Shadow, write};

impl Shadow {
    pub(super) async fn get_scale(&self, ctx: &Context<'_>) -> Result<Response<Body>, ApiError> {
        let object = to_object(&self.manifest(ctx).await?);
        ctx.scale(scale_of(ctx, &object)?)
    }

    pub(super) async fn update_scale(
        &self,
        ctx: &Context<'_>,
        scale: &Value,
    ) -> Result<Response<Body>, ApiError> {
        self.change_scale(ctx, |_| Ok(scale.clone())).await
    }

    pub(super) async fn patch_scale(
        &self,
        ctx: &Context<'_>,
        patch: &Patch,
    ) -> Result<Response<Body>, ApiError> {
        self.change_scale(ctx, |scale| write::apply_untyped_patch(patch, scale))
            .await
    }

    async fn change_scale(
        &self,
        ctx: &Context<'_>,
        change: impl Fn(&Value) -> Result<Value, ApiError> + Sync,
    ) -> Result<Response<Body>, ApiError> {
        let manifest = self.manifest(ctx).await?;
        self.authorize_scale_or_delete(ctx, Manifest::view(&manifest).template())
            .await?;
        let stored = self
            .change(
                ctx,
                manifest,
                write::Validation::Skip,
                write::Tracking::Diff,
                |object| {
                    let mut scale = change(&scale_of(ctx, object)?)?;
                    identity::check_type(&mut scale, "autoscaling/v1", "Scale")?;
                    identity::check_namespace(meta::namespace(&scale), ctx.namespace())?;
                    identity::check_name(meta::name(&scale), ctx.name())?;
                    let mut changed = object.clone();
                    ctx.kind.set_replicas(&mut changed, replicas(&scale)?);
                    changed["metadata"]["resourceVersion"] = scale["metadata"]["resourceVersion"].clone();
                    Ok(changed)
                },
            )
            .await?;
        ctx.scale(scale_of(ctx, &to_object(&stored.value))?)
    }
}

fn scale_of(ctx: &Context<'_>, object: &Value) -> Result<Value, ApiError> {
    let scale = ctx
        .kind
        .scale(&ctx.kind.defaulted(object))
        .filter(|_| ctx.mirror.has_scale);
    scale.ok_or_else(|| {
        ApiError::not_found(
            &ctx.resource().group,
            &format!("{}/scale", ctx.resource().plural),
            ctx.name(),
        )
    })
}

fn replicas(scale: &Value) -> Result<u32, ApiError> {
    let value = &scale["spec"]["replicas"];
    if value.is_null() {
        return Ok(0);
    }
    let count = value.as_u64().and_then(|count| u32::try_from(count).ok());
    count.filter(|count| *count <= 0x7fff_ffff).ok_or_else(|| {
        let cause = machinery::Cause {
            reason: "FieldValueInvalid".to_owned(),
            message: format!("Invalid value: {value}: must be greater than or equal to 0"),
            field: "spec.replicas".to_owned(),
        };
        ApiError::invalid("autoscaling", "Scale", meta::name(scale), vec![cause])
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn replicas_must_be_a_non_negative_int32() {
        assert_eq!(replicas(&json!({"spec": {"replicas": 3}})), Ok(3));
        assert_eq!(replicas(&json!({})), Ok(0));
        for invalid in [json!(-1), json!("3"), json!(1.5), json!(3_000_000_000_u64)] {
            assert_eq!(
                replicas(&json!({"spec": {"replicas": invalid}}))
                    .unwrap_err()
                    .code,
                422
            );
        }
    }
}
