//! Reconciles one EdgeX name: reads it, executes `iot-plan`'s steps on both sides, and writes the status.

use std::sync::atomic::Ordering::Relaxed;

use clock::MutexExt as _;
use edge_api::device::Device;
use iot_plan::plan::{self, EdgeXLookup, Snapshot, Step};
use iot_plan::properties::{self, Property, PropertyReport};
use iot_plan::status::{self, Problem, ReconcileResult, UNAVAILABLE};
use iot_plan::{Kind, extras, names};
use k8s_client::controller::{EventKind, is_stale};
use k8s_client::{DeleteOptions, Outcome, Patch};
use machinery::json::list;
use machinery::meta;
use runtime::Chain;
use serde_json::{Value, json};

use crate::dock::{LeaderState, ReconcileKey};
use crate::{Scope, edgex};

const READ_FAILED: &str = "ReadFailed";
const WRITE_FAILED: &str = "WriteFailed";

fn error_message(error: &edgex::Error) -> String {
    Chain(error).to_string()
}

impl LeaderState<'_> {
    pub(crate) async fn reconcile(&self, key: ReconcileKey) -> Outcome {
        let (kind, name) = (key.0, &*key.1);
        self.in_flight.fetch_add(1, Relaxed);
        // Box the future, so that an idle worker reserves no memory for it.
        let outcome = Box::pin(self.reconcile_name(kind, name)).await;
        self.in_flight.fetch_sub(1, Relaxed);
        outcome.unwrap_or_else(|error| {
            let (kind, message) = (kind.path_segment(), Chain(&error));
            if is_stale(&error) || self.queue.failures(&key) > 0 {
                tracing::debug!(kind, name, error = %message, "reconcile failed, retrying");
            } else {
                tracing::warn!(kind, name, error = %message, "reconcile failed, retrying");
            }
            Outcome::Retry
        })
    }

    async fn reconcile_name(&self, kind: Kind, name: &str) -> Result<Outcome, k8s_client::Error> {
        let is_poll_due = kind == Kind::Device && self.devices_to_poll.locked().remove(name);
        let mut remote = self.look_up_in_edgex(kind, name).await;
        let objects = self.objects(kind).find(name);
        if let (EdgeXLookup::Found(edgex_object), []) = (&remote, objects.as_slice()) {
            self.import(kind, name, edgex_object).await?;
            self.warn_of_second_dock(kind, edgex_object).await;
        }
        let owner = plan::owner(&objects).map(str::to_owned);
        let mut outcome = Outcome::Done;
        for object in objects {
            match self
                .converge(kind, object, owner.as_deref(), &mut remote, is_poll_due)
                .await?
            {
                Outcome::Done => {}
                requeue @ (Outcome::Retry | Outcome::After(_)) => outcome = requeue,
            }
        }
        Ok(outcome)
    }

    /// Creates the object for `remote`. Its arrival in the cache triggers the reconcile that writes its status.
    async fn import(&self, kind: Kind, name: &str, remote: &Value) -> Result<Value, k8s_client::Error> {
        let (client, config, resource) = (self.context.client(), &self.dock.config, kind.resource());
        let object = plan::import(kind, &config.pool, remote, |candidate| {
            self.objects(kind).is_name_taken(candidate, name)
        });
        match client.create(&resource, Some(&config.namespace), &object).await {
            Err(error) if error.is_already_exists() && self.is_name_taken(kind, &object).await? => {
                let object = plan::import(kind, &config.pool, remote, |_| true);
                client.create(&resource, Some(&config.namespace), &object).await
            }
            created => created,
        }
    }

    async fn look_up_in_edgex(&self, kind: Kind, name: &str) -> EdgeXLookup {
        match self.dock.edgex.get(kind, name).await {
            Ok(Some(object)) => EdgeXLookup::Found(object),
            Ok(None) => {
                let listing = &self.last_list(kind).listing;
                if listing.is_complete && !listing.digests.contains_key(name) {
                    EdgeXLookup::Absent
                } else {
                    EdgeXLookup::Unconfirmed
                }
            }
            Err(error) => EdgeXLookup::Unavailable(error_message(&error)),
        }
    }

    /// Plans and executes steps until none is left. If the same step is planned twice, its first execution had no
    /// effect, and the status reports `NotApplied`.
    async fn converge(
        &self,
        kind: Kind,
        mut object: Value,
        owner: Option<&str>,
        remote: &mut EdgeXLookup,
        is_poll_due: bool,
    ) -> Result<Outcome, k8s_client::Error> {
        let (edgex, name) = (&self.dock.edgex, names::edgex_name(&object).to_owned());
        let mut executed_steps = Vec::new();
        let problem = loop {
            let step = plan::plan(&Snapshot {
                kind,
                object: &object,
                owner,
                remote,
                is_referenced: kind != Kind::Device
                    && matches!(remote, EdgeXLookup::Absent | EdgeXLookup::Unconfirmed)
                    && self.objects(Kind::Device).is_referenced(kind, &name),
            });
            if executed_steps.contains(&std::mem::discriminant(&step)) {
                let message = "a write has succeeded, but EdgeX and the spec still differ".to_owned();
                break Some(Problem {
                    reason: "NotApplied",
                    message,
                });
            }
            executed_steps.push(std::mem::discriminant(&step));
            let (reason, written) = match step {
                Step::WriteStatus(problem) => break problem,
                Step::Done => return Ok(Outcome::Done),
                Step::AwaitList => {
                    self.needs_list.store(true, Relaxed);
                    return Ok(Outcome::Done);
                }
                Step::AddFinalizer => {
                    meta::add_finalizer(&mut object, kind.finalizer());
                    object = self.patch_finalizers(kind, &object).await?;
                    continue;
                }
                Step::RemoveFinalizer => {
                    return self
                        .remove_finalizer_and_delete(kind, object)
                        .await
                        .map(|()| Outcome::Done);
                }
                Step::DeleteKubernetesObject => {
                    self.remove_finalizer_and_delete(kind, object.clone()).await?;
                    self.record_warning(
                        &object,
                        "MissingInEdgeX",
                        "deleted, because EdgeX no longer has it and it is not managed",
                    );
                    return Ok(Outcome::Done);
                }
                Step::PatchSpec(patch) => {
                    object = self.patch_spec(kind, &object, patch).await?;
                    continue;
                }
                Step::CreateInEdgeX(desired) => (
                    "CreateFailed",
                    self.create_in_edgex(kind, &object, &desired).await,
                ),
                Step::UpdateInEdgeX(desired) => ("UpdateFailed", edgex.update(kind, &desired).await),
                Step::DeleteInEdgeX => {
                    if let EdgeXLookup::Found(edgex_object) = &*remote
                        && let Some(why) = self.reason_to_keep_in_edgex(kind, edgex_object).await?
                    {
                        self.remove_finalizer_and_delete(kind, object.clone()).await?;
                        self.record_warning(
                            &object,
                            "KeptInEdgeX",
                            &format!("not deleted in EdgeX, because {why}"),
                        );
                        return Ok(Outcome::Done);
                    }
                    tracing::info!(kind = kind.path_segment(), name, "deleting in EdgeX");
                    ("DeleteFailed", edgex.delete(kind, &name).await)
                }
            };
            if let Err(error) = written {
                break Some(Problem {
                    reason,
                    message: self.write_error_message(&object, &error),
                });
            }
            *remote = self.look_up_in_edgex(kind, &name).await;
        };
        let is_poll_due = is_poll_due && (problem.is_none() || owner == Some(meta::name(&object)));
        self.sync_properties_and_status(kind, &object, remote, problem.as_ref(), is_poll_due)
            .await
    }

    /// Synchronizes the properties if that is due, and writes the status and the annotation.
    async fn sync_properties_and_status(
        &self,
        kind: Kind,
        object: &Value,
        remote: &EdgeXLookup,
        problem: Option<&Problem>,
        is_poll_due: bool,
    ) -> Result<Outcome, k8s_client::Error> {
        // Synchronize the properties here if the status reports a problem with them. Polling skips a device whose spec
        // lists no property, so it would never clear that condition.
        let has_stale_condition =
            self.dock.config.properties == Scope::Listed && status::has_property_problem(object);
        let mut report = None;
        if let EdgeXLookup::Found(edgex_object) = remote
            && (is_poll_due || (problem.is_none() && (has_stale_condition || properties::needs_sync(object))))
        {
            report = Some(self.sync_properties(object, edgex_object, problem).await);
        }
        let result = ReconcileResult {
            remote,
            problem,
            properties: report.as_ref(),
        };
        self.write_status(kind, object, &result).await?;
        if let (EdgeXLookup::Found(edgex_object), None) = (remote, problem) {
            self.write_extras(kind, object, edgex_object).await?;
        }
        Ok(self.requeue_outcome(kind, object, &result))
    }

    /// Records a warning as an event and in the log.
    fn record_warning(&self, object: &Value, reason: &str, note: &str) {
        tracing::warn!(kind = meta::kind(object), name = meta::name(object), "{note}");
        self.context.record(object, EventKind::Warning, reason, note);
    }

    async fn create_in_edgex(&self, kind: Kind, object: &Value, desired: &Value) -> Result<(), edgex::Error> {
        self.dock.edgex.create(kind, desired).await?;
        if status::has_been_synced(object) {
            self.record_warning(
                object,
                "Recreated",
                "created again, because EdgeX no longer had it",
            );
        }
        Ok(())
    }

    /// Returns the message for a failed EdgeX write.
    fn write_error_message(&self, object: &Value, error: &edgex::Error) -> String {
        let message = error_message(error);
        if meta::is_deleting(object) {
            return format!("the deletion is pending: {message}");
        }
        let hint = |(kind, field, reference): (Kind, &str, &str)| {
            let objects = self.objects(kind);
            let name = objects
                .edgex_name_of(reference)
                .filter(|_| objects.find(reference).is_empty())?;
            Some(format!("; spec.{field} must be the name in EdgeX, {name:?}"))
        };
        let spec = Device::view(object).spec();
        let references = [
            (Kind::Service, "serviceName", spec.service_name()),
            (Kind::Profile, "profileName", spec.profile_name()),
        ];
        std::iter::once(message)
            .chain(references.into_iter().filter_map(hint))
            .collect()
    }

    async fn write_extras(
        &self,
        kind: Kind,
        object: &Value,
        remote: &Value,
    ) -> Result<(), k8s_client::Error> {
        let desired = extras::annotation(kind, object, remote);
        if desired.as_deref() != meta::annotation(object, extras::ANNOTATION) {
            let patch = json!({"metadata": {"annotations": {extras::ANNOTATION: desired}}});
            self.patch(kind, object, None, patch).await?;
        }
        Ok(())
    }

    /// When to reconcile again, if nothing changes.
    fn requeue_outcome(&self, kind: Kind, object: &Value, result: &ReconcileResult<'_>) -> Outcome {
        let property_problem = result.properties.and_then(|it| it.problem.as_ref());
        match (
            result.problem.map(|it| it.reason),
            property_problem.map(|it| it.reason),
        ) {
            // The next successful list requeues every object.
            (Some(UNAVAILABLE), _) if self.last_list(kind).has_failed => Outcome::Done,
            (Some(status::DUPLICATE), _) => Outcome::Done,
            (Some(_), _) => Outcome::Retry,
            (None, Some(READ_FAILED | WRITE_FAILED | UNAVAILABLE))
                if properties::lists_properties(object) =>
            {
                Outcome::After(self.dock.config.period)
            }
            (None, _) => Outcome::Done,
        }
    }

    async fn patch(
        &self,
        kind: Kind,
        object: &Value,
        subresource: Option<&str>,
        mut patch: Value,
    ) -> Result<Value, k8s_client::Error> {
        patch["metadata"]["uid"] = json!(meta::uid(object));
        // Require the resourceVersion, except in patches of the status or of the dock's annotation. Only the dock
        // writes those, so they cannot overwrite another client's change.
        if subresource.is_none() && patch["metadata"]["annotations"].is_null() {
            patch["metadata"]["resourceVersion"] = json!(meta::resource_version(object));
        }
        let (client, resource, namespace) = (
            self.context.client(),
            kind.resource(),
            Some(meta::namespace(object)),
        );
        let patched = client
            .patch(
                &resource,
                namespace,
                meta::name(object),
                subresource,
                Patch::Merge,
                &patch,
            )
            .await?;
        self.objects(kind).put(patched.clone());
        Ok(patched)
    }

    async fn patch_finalizers(&self, kind: Kind, object: &Value) -> Result<Value, k8s_client::Error> {
        let finalizers = Vec::from_iter(meta::finalizers(object));
        self.patch(
            kind,
            object,
            None,
            json!({"metadata": {"finalizers": finalizers}}),
        )
        .await
    }

    async fn patch_spec(&self, kind: Kind, object: &Value, patch: Value) -> Result<Value, k8s_client::Error> {
        let fields =
            Vec::from_iter(machinery::json::entries(&patch).map(|(field, _)| field.as_str())).join(", ");
        let patched = self.patch(kind, object, None, json!({"spec": patch})).await?;
        if status::is_spec_edited(object) || !status::is_synced(object) {
            let note = format!(
                "EdgeX's values have replaced {fields}; set spec.managed to true to change them in EdgeX"
            );
            self.context
                .record(object, EventKind::Warning, "SpecOverwritten", &note);
        }
        Ok(patched)
    }

    /// Deletes a Kubernetes object without deleting anything in EdgeX. The finalizer is removed first; otherwise the
    /// dock would propagate the deletion to an object that EdgeX may have created under the same name meanwhile.
    async fn remove_finalizer_and_delete(
        &self,
        kind: Kind,
        mut object: Value,
    ) -> Result<(), k8s_client::Error> {
        self.unsaved_properties.locked().remove(meta::uid(&object));
        if meta::remove_finalizer(&mut object, kind.finalizer()) {
            object = self.patch_finalizers(kind, &object).await?;
        }
        if meta::is_deleting(&object) {
            return Ok(());
        }
        let options = DeleteOptions {
            uid: Some(meta::uid(&object).to_owned()),
            resource_version: Some(meta::resource_version(&object).to_owned()),
            ..DeleteOptions::background()
        };
        let (client, resource) = (self.context.client(), kind.resource());
        client
            .delete(
                &resource,
                Some(meta::namespace(&object)),
                meta::name(&object),
                &options,
            )
            .await
    }

    async fn write_status(
        &self,
        kind: Kind,
        object: &Value,
        result: &ReconcileResult<'_>,
    ) -> Result<(), k8s_client::Error> {
        if let Some(patch) = status::patch(kind, object, result, self.context.env().now())
            && !self.write_readings(object, &patch).await?
        {
            self.patch(kind, object, Some("status"), json!({"status": patch}))
                .await?;
        }
        if result.properties.is_some() {
            self.unsaved_properties.locked().remove(meta::uid(object));
        }
        Ok(())
    }

    /// Tries to write a status patch without downloading the updated object, and returns whether it was written. This
    /// works only if the patch changes nothing but readings and `object` is current.
    async fn write_readings(&self, object: &Value, patch: &Value) -> Result<bool, k8s_client::Error> {
        if !status::has_only_readings(patch) {
            return Ok(false);
        }
        match self
            .objects(Kind::Device)
            .write_readings(self.context.client(), object, patch)
            .await
        {
            Err(error) if error.is_conflict() => Ok(false),
            written => written.map(|()| true),
        }
    }

    /// Reads and writes a device's properties, one at a time.
    async fn sync_properties(
        &self,
        object: &Value,
        remote: &Value,
        problem: Option<&Problem>,
    ) -> PropertyReport {
        let (uid, device) = (meta::uid(object), names::edgex_name(object));
        let mut report = PropertyReport::new(object);
        if let Some(unsaved_properties) = self.unsaved_properties.locked().get(uid) {
            report.values.clone_from(unsaved_properties);
        }
        // If the spec locks the device, block property access even if EdgeX has not accepted the change.
        report.problem = properties::blocking_problem(remote)
            .or_else(|| problem.and(properties::blocking_problem(&object["spec"])));
        if report.problem.is_some() {
            return report;
        }
        let commands = match self.dock.edgex.core_commands(device).await {
            Ok(commands) => commands,
            Err(error) => {
                report.problem = Some(Problem {
                    reason: UNAVAILABLE,
                    message: error_message(&error),
                });
                return report;
            }
        };
        let selected = properties::select(
            object,
            list(&commands["coreCommands"]),
            self.dock.config.properties,
        );
        report.retain_properties(&selected);
        let mut has_written = false;
        for property in &selected {
            if let Err((reason, error)) = self
                .sync_property(device, property, &mut report, &mut has_written)
                .await
            {
                report.add_problem(property, reason, &error_message(&error));
                // Each remaining property would wait for the same timeout.
                if matches!(
                    error,
                    edgex::Error::Transport {
                        source: k8s_client::Error::Timeout { .. },
                        ..
                    }
                ) {
                    break;
                }
            }
        }
        let mut unsaved_properties = self.unsaved_properties.locked();
        if has_written || unsaved_properties.contains_key(uid) {
            unsaved_properties.insert(uid.to_owned(), report.values.clone());
        }
        report
    }

    async fn sync_property(
        &self,
        device: &str,
        property: &Property<'_>,
        report: &mut PropertyReport,
        has_written: &mut bool,
    ) -> Result<(), (&'static str, edgex::Error)> {
        let edgex = &self.dock.edgex;
        let read = || async {
            if !property.is_readable() {
                return Ok(None);
            }
            let event = edgex
                .read(device, property.name)
                .await
                .map_err(|error| (READ_FAILED, error))?;
            let empty = || edgex::Error::Unexpected {
                service: "core-command",
                status: 200,
                body: "an event without its reading".to_owned(),
            };
            property
                .value_from_event(&event)
                .map(Some)
                .ok_or_else(|| (READ_FAILED, empty()))
        };
        let actual = read().await?;
        if let Some(write) = report.record_reading(property, actual.as_deref()) {
            edgex
                .set(device, write.command, &write.body)
                .await
                .map_err(|error| (WRITE_FAILED, error))?;
            report.record_write(property);
            *has_written = true;
            report.record_reading(property, read().await?.as_deref());
        }
        Ok(())
    }
}
