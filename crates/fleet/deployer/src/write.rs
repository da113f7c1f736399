//! Writes one object into the member: by server-side apply, by a client-side patch where that cannot work, or by
//! replacing it where an immutable field was edited.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use deletion::marks::Origin;
use distribution::mask::Redactor;
use fleet_api::run::When;
use fleet_api::{annotations, names};
use k8s_client::{Client, Error, Patch};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::desired::Desired;
use crate::fields::{self, foreign};
use crate::outcome::Problem;
use crate::{Deployer, dropped_field, removal, step};

/// An object after a write, with the member's warnings.
pub(crate) struct Written {
    pub(crate) object: Value,
    pub(crate) warnings: Vec<String>,
}

/// Why an object was not written.
pub(crate) enum WriteError {
    /// It changed since it was read.
    Stale,
    /// Its namespace or its kind is missing.
    Missing(Problem),
    Failed(Problem),
}

/// Creates an object, or updates it from the state in which it was just read.
pub(crate) async fn write(
    member: &Client,
    resource: &ApiResource,
    desired: &Desired,
    live: Option<&Value>,
    deployer: &Deployer,
) -> Result<Written, WriteError> {
    let writer = Writer::new(member, resource, desired);
    let result = match (writer.apply(live).await, live) {
        (Err(rejection), Some(live)) if rejection.is_invalid() => {
            writer.handle_invalid(live, rejection, deployer).await
        }
        (Err(error), Some(_)) if error.is_not_found() => Err(WriteError::Stale),
        (response, None) => response.map_err(|error| writer.write_error("create", &error)),
        (response, Some(_)) => response.map_err(|error| writer.write_error("patch", &error)),
    };
    let object = result.map_err(|error| writer.redact_error(error, live))?;
    Ok(writer.finish(object))
}

/// Applies an edit server-side over the cached object; `None` if that is stale, or anything else fails.
pub(crate) async fn apply_from_cache(
    member: &Client,
    resource: &ApiResource,
    desired: &Desired,
    cached: &Value,
) -> Option<Written> {
    let writer = Writer::new(member, resource, desired);
    let object = writer
        .server_side(desired.configuration(Some(cached)), Some(cached))
        .await;
    Some(writer.finish(object.ok()?))
}

/// Sends the patch of [`foreign::removal`]. Returns the problem if that fails, unless the object has changed.
pub(crate) async fn remove_additions(
    member: &Client,
    resource: &ApiResource,
    desired: &Desired,
    patch: &Value,
) -> Option<Problem> {
    let writer = Writer::new(member, resource, desired);
    let error = writer.write_error("patch", &writer.patch(Patch::Json, patch).await.err()?);
    match writer.redact_error(error, None) {
        WriteError::Stale | WriteError::Missing(_) => None,
        WriteError::Failed(problem) => Some(problem),
    }
}

/// Returns what a server-side apply would store, or `None` if the object is not applied that way or it fails.
pub(crate) async fn dry_run(
    member: &Client,
    resource: &ApiResource,
    desired: &Desired,
    live: &Value,
) -> Option<Value> {
    if desired.has_annotation(annotations::SERVER_SIDE, "false") {
        return None;
    }
    let (key, configuration) = (&desired.id.key, desired.configuration(Some(live)));
    member
        .dry_run_patch(
            resource,
            key.namespace(),
            &key.name,
            forced_apply(),
            &configuration,
        )
        .await
        .ok()
}

/// Returns whether a dry run finds an edit invalid, and the object would not be replaced for that.
pub(crate) async fn is_refused(
    member: &Client,
    resource: &ApiResource,
    desired: &Desired,
    live: &Value,
) -> bool {
    let (key, configuration) = (&desired.id.key, desired.configuration(Some(live)));
    let checked = member
        .dry_run_patch(
            resource,
            key.namespace(),
            &key.name,
            forced_apply(),
            &configuration,
        )
        .await;
    checked.is_err_and(|it| it.is_invalid() && it.api().is_some_and(|it| !step::is_replaceable(desired, it)))
}

fn forced_apply() -> Patch {
    Patch::Apply {
        manager: names::FIELD_MANAGER.to_owned(),
        force: true,
    }
}

struct Writer<'a> {
    member: Client,
    resource: &'a ApiResource,
    desired: &'a Desired,
    warnings: Arc<Mutex<BTreeSet<String>>>,
}

impl<'a> Writer<'a> {
    fn new(member: &Client, resource: &'a ApiResource, desired: &'a Desired) -> Self {
        let warnings = Arc::new(Mutex::new(BTreeSet::new()));
        let collected = Arc::clone(&warnings);
        let member = member.clone().with_warning_handler(move |text| {
            collected.locked().insert(text.to_owned());
        });
        Self {
            member,
            resource,
            desired,
            warnings,
        }
    }

    /// Validation and admission may quote both the new and the old values.
    fn redact(&self, message: &str, live: Option<&Value>) -> String {
        let objects = live.into_iter().chain([&self.desired.object]);
        objects
            .fold(Redactor::default(), Redactor::with_object)
            .apply(message)
    }

    fn redact_error(&self, mut error: WriteError, live: Option<&Value>) -> WriteError {
        if let WriteError::Missing(problem) | WriteError::Failed(problem) = &mut error
            && let Problem::Invalid { message, .. }
            | Problem::Rejected { message, .. }
            | Problem::Immutable { message, .. }
            | Problem::Blocked { message, .. } = problem
        {
            *message = self.redact(message, live);
        }
        error
    }

    fn finish(self, object: Value) -> Written {
        let mut warnings = Vec::from_iter(
            self.warnings
                .locked()
                .iter()
                .map(|it| self.redact(it, Some(&object))),
        );
        // The first check is cheap. The second allows for the fields that are left to others.
        if dropped_field(&self.desired.object, &object).is_some()
            && !warnings.iter().any(|it| it.starts_with("unknown field"))
            && let Some(field) = dropped_field(&self.desired.configuration(Some(&object)), &object)
        {
            warnings.push(format!(
                "the cluster dropped {field}: its feature gate is off, or admission removes it"
            ));
        }
        Written { object, warnings }
    }

    async fn patch(&self, patch: Patch, body: &Value) -> Result<Value, Error> {
        let key = &self.desired.id.key;
        self.member
            .patch(self.resource, key.namespace(), &key.name, None, patch, body)
            .await
    }

    async fn apply(&self, live: Option<&Value>) -> Result<Value, Error> {
        let configuration = self.desired.configuration(live);
        if self.desired.has_annotation(annotations::SERVER_SIDE, "false") {
            return self.client_side(&configuration, live).await;
        }
        let patched = match live.filter(|live| step::has_shared_fields(self.desired, live)) {
            Some(live) => Some(self.client_side(&configuration, Some(live)).await?),
            None => None,
        };
        match self.server_side(configuration, patched.as_ref().or(live)).await {
            Err(error) if error.api().is_some_and(step::needs_client_side) => match patched {
                Some(patched) => Ok(patched),
                None => self.client_side(&self.desired.configuration(live), live).await,
            },
            response => response,
        }
    }

    async fn client_side(&self, configuration: &Value, live: Option<&Value>) -> Result<Value, Error> {
        let Some(live) = live else {
            let namespace = self.desired.id.key.namespace();
            return self.member.create(self.resource, namespace, configuration).await;
        };
        let (patch, body) = step::client_side_patch(configuration, live);
        self.patch(patch, &body).await
    }

    async fn server_side(&self, mut configuration: Value, live: Option<&Value>) -> Result<Value, Error> {
        if let Some(live) = live {
            let version = match fields::migrate_managed_fields(&configuration, live) {
                Some(managed) => self.set_managed_fields(live, managed).await?,
                None => meta::resource_version(live).to_owned(),
            };
            // Add preconditions, because the configuration has values from this version of the object, such as its
            // origin.
            meta::set_text(&mut configuration, "uid", meta::uid(live));
            meta::set_text(&mut configuration, "resourceVersion", &version);
        }
        let response = self.patch(forced_apply(), &configuration).await;
        if response
            .as_ref()
            .is_err_and(|it| it.api().is_some_and(step::is_version_mismatch))
            && let Some(live) = live
            && let Some(managed) = fields::in_own_version(live)
        {
            let version = self.set_managed_fields(live, managed).await?;
            meta::set_text(&mut configuration, "resourceVersion", &version);
            return self.patch(forced_apply(), &configuration).await;
        }
        response
    }

    /// Returns the object's new resource version.
    async fn set_managed_fields(&self, live: &Value, managed: Value) -> Result<String, Error> {
        let body =
            json!({"metadata": {"resourceVersion": meta::resource_version(live), "managedFields": managed}});
        Ok(meta::resource_version(&self.patch(Patch::Merge, &body).await?).to_owned())
    }

    /// Handles an update that the member rejected as invalid, by recreating the object where that is allowed.
    async fn handle_invalid(
        &self,
        live: &Value,
        rejection: Error,
        deployer: &Deployer,
    ) -> Result<Value, WriteError> {
        let (desired, id) = (self.desired, &self.desired.id);
        let rejected = || self.write_error("patch", &rejection);
        if desired.was_applied_to(live) {
            return Err(self.blocked(live, &rejection).await.unwrap_or_else(rejected));
        }
        if !step::is_edited(desired, live) {
            // An older agent applied this template with immutable server-side fields that are now omitted.
            let mut markers = json!({});
            desired.mark(&mut markers, Some(live));
            return self.patch(Patch::Merge, &markers).await.map_err(|_| rejected());
        }
        // Validation precedes the name check, so a valid object fails only with AlreadyExists.
        let fresh = desired.configuration(None);
        let dry_run = self
            .member
            .dry_run_create(self.resource, id.key.namespace(), &fresh)
            .await;
        // A quota or a policy would refuse the replacement, so the object stays.
        if let Some(refusal) = dry_run
            .as_ref()
            .err()
            .filter(|it| !it.is_already_exists())
            .and_then(Error::api)
            && let Some(api) = rejection.api().filter(|it| step::is_replaceable(desired, it))
            && !refusal.causes.iter().any(|it| api.causes.contains(it))
            && refusal.message != api.message
        {
            let message = format!(
                "it must be replaced, but its replacement is refused: {}",
                refusal.message
            );
            return Err(WriteError::Failed(Problem::Rejected {
                id: id.clone(),
                message,
            }));
        }
        let is_valid = dry_run.is_err_and(|error| error.is_already_exists());
        let Some(api) = rejection.api().filter(|_| is_valid) else {
            return Err(rejected());
        };
        let mut subject = live.clone();
        if fleet_api::data::is_annotated(&desired.object) {
            meta::set_annotation(&mut subject, annotations::KEEP, "true");
        }
        // Argo CD and Helm leave the last run of a hook behind, and replace it as well.
        if When::of(&desired.object).is_some() || fields::argocd::is_sync_hook(&desired.object) {
            meta::set_annotation(&mut subject, annotations::ORIGIN, Origin::Created.as_str());
        }
        let permit = match deployer
            .recreate(&desired.owner, &subject)
            .await
            .map_err(WriteError::Failed)?
        {
            Ok(permit) if step::is_replaceable(desired, api) => permit,
            verdict => {
                let (id, message) = (id.clone(), api.message.clone());
                let demand = deployer.demand().await.unwrap_or_default();
                let immutable = WriteError::Failed(Problem::Immutable {
                    id,
                    message,
                    kept: verdict.err(),
                    is_step_back: demand
                        .owner(&desired.owner.name)
                        .is_some_and(|it| it.gone_back.is_some()),
                });
                return Err(self.blocked(live, &rejection).await.unwrap_or(immutable));
            }
        };
        tracing::info!(kind = %id.kind.kind, namespace = id.key.namespace, name = id.key.name, "replacing an immutable object");
        let deleted = removal::delete(&self.member, self.resource, &permit).await;
        deleted.map_err(|error| self.write_error("delete", &error))?;
        Err(WriteError::Stale)
    }

    /// Returns the error for a rejected update, if it would be accepted without some fields of other managers.
    async fn blocked(&self, live: &Value, rejection: &Error) -> Option<WriteError> {
        let (id, rejection) = (self.desired.id.clone(), rejection.api()?);
        let foreign::Suspects { summary, patch } =
            foreign::suspects(&self.desired.configuration(Some(live)), live, rejection)?;
        self.member
            .dry_run_patch(
                self.resource,
                id.key.namespace(),
                &id.key.name,
                Patch::Merge,
                &patch,
            )
            .await
            .ok()?;
        let message = rejection.message.clone();
        Some(WriteError::Failed(Problem::Blocked { id, summary, message }))
    }

    fn write_error(&self, verb: &'static str, error: &Error) -> WriteError {
        let problem = Problem::from_error(&self.desired.id, verb, self.resource, error);
        if error.is_conflict() || error.is_already_exists() {
            WriteError::Stale
        } else if error.is_not_found() {
            WriteError::Missing(problem)
        } else {
            WriteError::Failed(problem)
        }
    }
}
