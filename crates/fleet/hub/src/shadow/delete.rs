//! Deleting templates.

use std::time::Duration;

use http::{Response, StatusCode};
use machinery::{ApiError, Reason, meta};
use rest::Body;
use rest::options::{DeleteOptions, ListOptions};
use serde_json::{Value, json};

use super::parent::Parameters;
use super::template::to_object;
use super::{Call, Shadow, body, conflict, feeds, read};

/// A deletion through the endpoint checks this often, and this far apart, whether the controllers have let the Manifest go.
const RELEASE_CHECKS: (usize, Duration) = (80, Duration::from_millis(25));

/// What a client asks for besides the object, as the parent is told.
pub(super) struct Deletion {
    body: Value,
    parameters: Parameters,
    options: DeleteOptions,
}

impl Deletion {
    /// From a request's body, or without one from its query.
    pub(super) async fn read(call: &Call<'_>, body: Body) -> Result<Self, ApiError> {
        let mut parameters = Parameters::default();
        let mut body = body::read_optional(&call.user.name, &call.headers, body).await?;
        let options;
        if body.is_null() {
            options = DeleteOptions::of_query(&call.query)?;
            for key in [
                "dryRun",
                "gracePeriodSeconds",
                "orphanDependents",
                "propagationPolicy",
                "resourceVersion",
                "uid",
            ] {
                parameters = parameters.add(key, call.query.get(key).unwrap_or_default());
            }
        } else {
            options = DeleteOptions::of_body(&body)?;
            // The options may come in the versioned type of the object's group; to the parent they are its own.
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
    /// Deletes the Manifest; its finalizers (a feed still in use) may keep it.
    pub(super) async fn delete(
        &self,
        call: &Call<'_>,
        options: &Deletion,
    ) -> Result<Response<Body>, ApiError> {
        let manifest = self.any_manifest(call).await?;
        if call.scope().is_some_and(|scope| !scope.owns(&manifest)) {
            return Err(call.not_found());
        }
        let answer = self
            .delete_manifest(call, &manifest, options, call.name())
            .await?;
        if answer["kind"] == "Manifest" {
            return call.object(StatusCode::OK, call.view().object(&answer));
        }
        let resource = call.resource();
        let status = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
            "details": {
                "name": call.name(), "group": resource.group, "kind": resource.plural,
                "uid": meta::uid(&manifest),
            },
        });
        Ok(call.value(StatusCode::OK, &status))
    }

    /// Deletes what is selected, one by one; answers what there was.
    pub(super) async fn delete_collection(
        &self,
        call: &Call<'_>,
        wanted: &ListOptions,
        options: &Deletion,
    ) -> Result<Response<Body>, ApiError> {
        let list = self.read_all(call, wanted).await?;
        let mut gone = Vec::new();
        for manifest in read::items(&list, wanted) {
            let object = to_object(manifest);
            match self
                .delete_manifest(call, manifest, options, meta::name(&object))
                .await
            {
                Ok(_) => gone.push(object),
                Err(error) if error.code == 404 => {}
                Err(error) => return Err(error),
            }
        }
        call.list(gone, &list["metadata"])
    }

    async fn delete_manifest(
        &self,
        call: &Call<'_>,
        manifest: &Value,
        options: &Deletion,
        name: &str,
    ) -> Result<Value, ApiError> {
        let delete = || async {
            let deleted =
                self.parent
                    .delete_manifest(meta::name(manifest), &options.body, &options.parameters);
            deleted.await.map_err(|error| call.translate(error, name))
        };
        if !call.is_endpoint() {
            return delete().await;
        }
        let (losers, is_shared) = self.losers(call, manifest).await?;
        // The Manifest comes first, because its preconditions may fail.
        let answer = match call.scope().filter(|_| is_shared) {
            Some(scope) => {
                self.unmark(call, manifest, &scope.label, &options.options)
                    .await?
            }
            None => delete().await?,
        };
        if options.options.dry_run {
            return Ok(answer);
        }
        for subscription in &losers {
            self.unsubscribe(call.user, subscription, manifest).await?;
        }
        // Tools create an object again right after they have deleted it.
        for _ in (0..RELEASE_CHECKS.0).take_while(|_| answer["kind"] == "Manifest") {
            let live = self.parent.get_manifest(meta::name(manifest)).await?;
            if live.is_none_or(|live| meta::uid(&live) != meta::uid(manifest)) {
                return Ok(Value::Null);
            }
            tokio::time::sleep(RELEASE_CHECKS.1).await;
        }
        Ok(answer)
    }

    /// Takes a template that other Subscriptions deliver out of a scope.
    async fn unmark(
        &self,
        call: &Call<'_>,
        manifest: &Value,
        label: &str,
        options: &DeleteOptions,
    ) -> Result<Value, ApiError> {
        let parameters = Parameters::default().add("dryRun", if options.dry_run { "All" } else { "" });
        for _ in 0..feeds::ATTEMPTS {
            let Some(mut live) = self.parent.get_manifest(meta::name(manifest)).await? else {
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
            match self.parent.replace_manifest(&live, &parameters).await {
                Err(error) if error.reason == Reason::Conflict => {}
                outcome => return outcome.map(|_| Value::Null),
            }
        }
        Err(conflict(call.resource(), meta::name(&manifest["template"])))
    }
}
