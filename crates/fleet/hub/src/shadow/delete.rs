//! Deleting templates.

use std::time::Duration;

use fleet_api::apps::Manifest;
use fleet_api::resolver::Slot;
use http::{Response, StatusCode};
use kube_http::Body;
use kube_http::options::{DeleteOptions, ListOptions};
use machinery::{ApiError, Reason, meta};
use serde_json::{Value, json};

use super::hub_client::Parameters;
use super::template::to_object;
use super::{Context, Shadow, body, conflict, feeds, read};

/// The number and interval of the polls while a delete through the endpoint waits for controllers to remove finalizers.
const FINALIZER_POLLS: (usize, Duration) = (80, Duration::from_millis(25));

/// A client's delete options, in the form that is forwarded to the API server.
pub(super) struct Deletion {
    body: Value,
    parameters: Parameters,
    options: DeleteOptions,
}

impl Deletion {
    /// Reads the options from the body, or from the query if there is no body.
    pub(super) async fn read(ctx: &Context<'_>, body: Body) -> Result<Self, ApiError> {
        let mut parameters = Parameters::default();
        let mut body = body::read_optional(&ctx.user.name, &ctx.headers, body).await?;
        let options;
        if body.is_null() {
            options = DeleteOptions::from_query(&ctx.query)?;
            for key in [
                "dryRun",
                "gracePeriodSeconds",
                "orphanDependents",
                "propagationPolicy",
                "resourceVersion",
                "uid",
            ] {
                parameters = parameters.add(key, ctx.query.get(key).unwrap_or_default());
            }
        } else {
            options = DeleteOptions::from_body(&body)?;
            // The options may use the version of the object's group, but the API server expects `v1`.
            body["apiVersion"] = json!("v1");
            body["kind"] = json!("DeleteOptions");
        }
        Ok(Self {
            body,
            parameters,
            options,
        })
    }
}

impl Shadow {
    /// Deletes the Manifest. Its finalizers may keep it while a feed still uses it.
    pub(super) async fn delete(
        &self,
        ctx: &Context<'_>,
        request: &Deletion,
    ) -> Result<Response<Body>, ApiError> {
        let manifest = self.any_manifest(ctx).await?;
        let is_hidden = match ctx.scope() {
            Some(scope) => !scope.owns(&manifest),
            None => self.is_foreign(ctx, &manifest).await?,
        };
        if is_hidden {
            return Err(ctx.not_found());
        }
        let response = self.delete_manifest(ctx, &manifest, request, ctx.name()).await?;
        if response["kind"] == "Manifest" {
            return ctx.object(StatusCode::OK, ctx.view().object(&response));
        }
        let resource = ctx.resource();
        let status = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
            "details": {
                "name": ctx.name(), "group": resource.group, "kind": resource.plural,
                "uid": meta::uid(&manifest),
            },
        });
        Ok(ctx.value(StatusCode::OK, &status))
    }

    /// Deletes the selected templates one by one and responds with their list.
    pub(super) async fn delete_collection(
        &self,
        ctx: &Context<'_>,
        list_options: &ListOptions,
        request: &Deletion,
    ) -> Result<Response<Body>, ApiError> {
        let list = self.read_all(ctx, list_options).await?;
        let mut deleted = Vec::new();
        for manifest in read::items(ctx, &list, list_options) {
            let object = to_object(manifest);
            match self
                .delete_manifest(ctx, manifest, request, meta::name(&object))
                .await
            {
                Ok(_) => deleted.push(object),
                Err(error) if error.code == 404 => {}
                Err(error) => return Err(error),
            }
        }
        ctx.list(deleted, &list["metadata"])
    }

    async fn delete_manifest(
        &self,
        ctx: &Context<'_>,
        manifest: &Value,
        request: &Deletion,
        name: &str,
    ) -> Result<Value, ApiError> {
        self.check_deletion(ctx, manifest).await?;
        let response = self.delete_and_unsubscribe(ctx, manifest, request, name).await?;
        if let Some(scope) = ctx
            .application
            .as_ref()
            .filter(|_| Slot::of_stored(manifest).is_private() && !request.options.dry_run)
        {
            self.forget_copy(scope, manifest).await?;
        }
        Ok(response)
    }

    async fn delete_and_unsubscribe(
        &self,
        ctx: &Context<'_>,
        manifest: &Value,
        request: &Deletion,
        name: &str,
    ) -> Result<Value, ApiError> {
        let delete = || async {
            let deleted =
                self.client
                    .delete_manifest(meta::name(manifest), &request.body, &request.parameters);
            deleted.await.map_err(|error| ctx.translate(error, name))
        };
        // A scoped endpoint never deletes what another Subscription delivers.
        if ctx.scope().is_none() {
            self.authorize_scale_or_delete(ctx, Manifest::view(manifest).template())
                .await?;
        }
        if !ctx.is_endpoint() {
            return delete().await;
        }
        let (subscribers, is_shared) = self.affected_subscriptions(ctx, manifest).await?;
        // Delete the Manifest first, because its preconditions may fail.
        let response = match ctx.scope().filter(|_| is_shared) {
            Some(scope) => {
                self.remove_scope_label(ctx, manifest, &scope.label, &request.options)
                    .await?
            }
            None => delete().await?,
        };
        if request.options.dry_run {
            return Ok(response);
        }
        for subscription in &subscribers {
            self.unsubscribe(ctx.user, subscription, manifest).await?;
        }
        // Tools often recreate an object right after deleting it.
        for _ in (0..FINALIZER_POLLS.0).take_while(|_| response["kind"] == "Manifest") {
            let live = self.client.get_manifest(meta::name(manifest)).await?;
            if live.is_none_or(|live| meta::uid(&live) != meta::uid(manifest)) {
                return Ok(Value::Null);
            }
            tokio::time::sleep(FINALIZER_POLLS.1).await;
        }
        Ok(response)
    }

    /// Removes a template from a scope, leaving it to the other Subscriptions that deliver it.
    async fn remove_scope_label(
        &self,
        ctx: &Context<'_>,
        manifest: &Value,
        label: &str,
        options: &DeleteOptions,
    ) -> Result<Value, ApiError> {
        let parameters = Parameters::default().add("dryRun", if options.dry_run { "All" } else { "" });
        for _ in 0..feeds::ATTEMPTS {
            let Some(mut live) = self.client.get_manifest(meta::name(manifest)).await? else {
                return Ok(Value::Null);
            };
            if options.uid.as_ref().is_some_and(|uid| uid != meta::uid(&live))
                || options
                    .revision
                    .as_ref()
                    .is_some_and(|it| it != meta::resource_version(&live))
            {
                break;
            }
            meta::ensure_labels(&mut live).remove(label);
            match self.client.replace_manifest(&live, &parameters).await {
                Err(error) if error.reason == Reason::Conflict => {}
                outcome => return outcome.map(|_| Value::Null),
            }
        }
        Err(conflict(
            ctx.resource(),
            meta::name(Manifest::view(manifest).template()),
        ))
    }
}
