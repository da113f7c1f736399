//! Compares the objects of a Helm release with its stored manifest, and repairs them.
//!
//! Nothing records how the member stored Helm's writes. So a difference is drift only if a dry run of the repair would
//! undo it, which excludes defaulting, normalization and mutating webhooks. Repairs are client-side patches, like
//! Helm's own. A field that is still missing after that dry run was dropped by the member, which is a warning.

use std::collections::BTreeMap;

use fleet_api::{annotations, labels};
use futures::future::BoxFuture;
use helm_plan::spec::Target;
use helm_plan::stored::StoredRevision;
use k8s_client::{Client, ObjectKey, Patch};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;

use crate::desired::Desired;
use crate::drift::{self, Record};
use crate::plan::{self, ObjectId};
use crate::release_hooks::HookCheck;
use crate::{Deployer, dropped, dropped_field, fields, finished, release_moves, step};

/// The annotation by which Helm recognizes the objects of a release.
const RELEASE_NAME: &str = "meta.helm.sh/release-name";
/// Argo Rollouts routes traffic by adding this key to selectors.
const ARGO_ROLLOUTS_HASH: &str = "rollouts-pod-template-hash";

/// The value of [`annotations::DRIFT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DriftPolicy {
    Ignore,
    Report,
    Repair,
}

impl DriftPolicy {
    /// Reads the policy of a HelmChart or HelmRelease.
    ///
    /// # Errors
    /// A message with the invalid annotation.
    pub fn of(object: &Value) -> Result<Self, String> {
        if let Some(pointer) = fields::malformed_ignore(object) {
            return Err(format!(
                "annotation {}: {pointer:?} is not a JSON pointer like /spec/replicas",
                annotations::IGNORE_FIELDS
            ));
        }
        match meta::annotation(object, annotations::DRIFT) {
            None | Some("report") => Ok(Self::Report),
            Some("repair") => Ok(Self::Repair),
            Some("ignore") => Ok(Self::Ignore),
            Some(other) => Err(format!(
                "annotation {}: {other:?} is not report, repair or ignore",
                annotations::DRIFT
            )),
        }
    }
}

/// The result of a release's last check.
#[derive(Debug, Clone, Default)]
pub struct ReleaseDrift {
    /// The drift that remains. It names fields and never their values.
    pub remaining: Vec<String>,
    /// The drift that was repaired.
    pub repaired: Vec<String>,
    /// Warnings about fields of the manifest that the member does not store.
    pub warnings: Vec<String>,
    /// Warnings about what Helm did not do. The caller sets them after each check.
    pub skipped: Vec<String>,
    /// Whether a missing object was created again.
    pub has_recreated: bool,
    /// The objects that a manifest has left to the release with its own content. The caller restores them.
    pub returned: Vec<Value>,
    /// Whether a manifest still has one of its objects with other content, and so is about to return it.
    pub awaits_return: bool,
    /// The earlier repairs, for their backoff.
    records: BTreeMap<ObjectId, Record>,
    hooks: HookCheck,
}

impl ReleaseDrift {
    /// Makes the next check read the objects, even if drift is ignored.
    pub fn check_again(&mut self) {
        self.hooks.mark_incomplete();
    }

    /// Passes every message through `redact`.
    pub fn redact(&mut self, redact: impl Fn(&str) -> String) {
        let messages = [&mut self.remaining, &mut self.repaired, &mut self.warnings];
        for message in messages.into_iter().flatten() {
            *message = redact(message);
        }
    }
}

/// Returns an object of a manifest as Helm writes it, without the fields that are left to the member.
pub(crate) fn desired(
    mut object: Value,
    resource: &ApiResource,
    target: &Target,
    release: &Value,
) -> Desired {
    if !resource.namespaced {
        meta::ensure_metadata(&mut object).remove("namespace");
    }
    remove_empty_ca_bundles(&mut object);
    meta::set_label(&mut object, "app.kubernetes.io/managed-by", "Helm");
    meta::set_annotation(&mut object, RELEASE_NAME, &target.name);
    meta::set_annotation(&mut object, "meta.helm.sh/release-namespace", &target.namespace);
    let mut desired = Desired::new(object, &ObjectKey::from_object(release));
    meta::ensure_labels(&mut desired.object).remove(labels::CREATED_BY);
    desired
}

/// Charts leave these for a CA injector to fill in, as an empty string or an encoded line break.
fn remove_empty_ca_bundles(value: &mut Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|key, value| key != "caBundle" || !matches!(value.as_str(), Some("" | "Cg==")));
        fields.values_mut().for_each(remove_empty_ca_bundles);
    } else if let Some(items) = value.as_array_mut() {
        items.iter_mut().for_each(remove_empty_ca_bundles);
    }
}

/// Sets the keys that were added to a Service's selector to null, because each one deselects pods.
fn exclude_added_selector_keys(object: &mut Value, live: &Value) {
    if (meta::api_version(live), meta::kind(live)) == ("v1", "Service")
        && let Some(Value::Object(selector)) = object.pointer_mut("/spec/selector")
    {
        let keys = live["spec"]["selector"]
            .as_object()
            .into_iter()
            .flat_map(|it| it.keys());
        for key in keys.filter(|it| *it != ARGO_ROLLOUTS_HASH) {
            selector.entry(key).or_insert(Value::Null);
        }
    }
}

/// Sets the keys to null that Helm has written to a Secret, and that its manifest no longer has. Helm cannot remove a key
/// of `stringData`, because the server stores it in `data`.
fn exclude_stale_secret_keys(object: &mut Value, live: &Value) {
    let managed = machinery::json::items(&live["metadata"]["managedFields"]).map(|it| &it["fieldsV1"]);
    let of_helm = managed.filter(|it| {
        it["f:metadata"]["f:annotations"]
            .get(format!("f:{RELEASE_NAME}"))
            .is_some()
    });
    let keys = of_helm
        .flat_map(|it| machinery::json::entries(&it["f:data"]))
        .filter_map(|it| it.0.strip_prefix("f:"));
    for key in keys.filter(|_| (meta::api_version(live), meta::kind(live)) == ("v1", "Secret")) {
        meta::ensure_map(object, "data").entry(key).or_insert(Value::Null);
    }
}

/// Returns whether an object now belongs to a Description or to another release.
fn has_other_owner(desired: &Desired, live: &Value) -> bool {
    plan::owner(live).is_some()
        || meta::annotation(live, RELEASE_NAME).is_some_and(|it| !desired.has_annotation(RELEASE_NAME, it))
}

/// Returns whether an object of one of Flux's releases opts out of its drift detection.
fn is_exempt(release: &Value, object: &Value) -> bool {
    const KEY: &str = "helm.toolkit.fluxcd.io/driftDetection";
    meta::annotation(release, fleet_api::releases::ANNOTATION).is_some()
        && [meta::annotation(object, KEY), meta::label(object, KEY)].contains(&Some("disabled"))
}

/// One object of a release.
struct Check<'a> {
    member: &'a Client,
    resource: ApiResource,
    desired: Desired,
    release: &'a Value,
    /// The patch whose dry run has passed.
    patch: Option<(Patch, Value)>,
    /// The path of a field that this dry run did not store.
    dropped: Option<String>,
    /// See [`release_moves::has_returned`].
    has_returned: bool,
    /// Whether a manifest has it with other content.
    is_taken: bool,
}

impl Check<'_> {
    /// Returns a description of the drift, if there is any, and the live object.
    async fn detect(&mut self) -> Result<Option<(String, Option<Value>)>, k8s_client::Error> {
        let (member, key) = (self.member, self.desired.id.key.clone());
        let Some(live) = member.get_opt(&self.resource, key.namespace(), &key.name).await? else {
            return Ok(Some(("is missing".to_owned(), None)));
        };
        self.has_returned = release_moves::has_returned(&live);
        let ignored = Vec::from_iter(
            fields::ignored(self.release)
                .chain(fields::ignored(&self.desired.object))
                .map(str::to_owned),
        );
        exclude_added_selector_keys(&mut self.desired.object, &live);
        exclude_stale_secret_keys(&mut self.desired.object, &live);
        fields::copy_all(&mut self.desired.object, &live, &ignored);
        let before = drift::differences(&self.desired, &live);
        self.is_taken =
            !before.is_empty() && plan::owner(&live).is_some() && !self.desired.id.is("", "Namespace");
        if before.is_empty() || has_other_owner(&self.desired, &live) {
            return Ok(None);
        }
        let (kind, patch) = self
            .patch
            .insert(step::client_side_patch(&self.desired.object, &live));
        if before.iter().any(|(path, _)| path.starts_with(".spec.selector.")) {
            // A diff drops nulls.
            patch["spec"]["selector"] = self.desired.object["spec"]["selector"].clone();
        }
        for (key, _) in machinery::json::entries(&self.desired.object["data"]).filter(|it| it.1.is_null()) {
            patch["data"][key] = Value::Null;
        }
        let repaired = match member
            .dry_run_patch(&self.resource, key.namespace(), &key.name, kind.clone(), patch)
            .await
        {
            // Merging list items keeps what was put in their place, such as another port or probe handler.
            Err(error) if error.api().is_some_and(|it| it.code == 422) => {
                (*kind, *patch) = (
                    Patch::Merge,
                    machinery::patch::json_merge_diff(&Value::Null, &self.desired.object, &live),
                );
                member
                    .dry_run_patch(&self.resource, key.namespace(), &key.name, Patch::Merge, patch)
                    .await?
            }
            repaired => repaired?,
        };
        self.dropped = dropped_field(&self.desired.object, &repaired);
        let after = drift::differences(&self.desired, &repaired);
        let paths = Vec::from_iter(
            before
                .into_iter()
                .filter(|it| !after.contains(it))
                .map(|(path, _)| path),
        );
        Ok((!paths.is_empty()).then(|| (format!("differs in {}", drift::format_paths(paths)), Some(live))))
    }

    async fn repair(&self) -> Result<Value, k8s_client::Error> {
        let Desired {
            id: ObjectId { key, .. },
            object,
            ..
        } = &self.desired;
        let Some((kind, patch)) = self.patch.clone() else {
            return self.member.create(&self.resource, key.namespace(), object).await;
        };

        self.member
            .patch(&self.resource, key.namespace(), &key.name, None, kind, &patch)
            .await
    }
}

impl Deployer {
    /// Returns the resource of an object, if the member serves its kind.
    ///
    /// # Errors
    /// If the member does not respond.
    pub async fn resource_of(&self, object: &Value) -> Result<Option<ApiResource>, k8s_client::Error> {
        self.applier.mapper.resource(&meta::gvk(object)).await
    }

    /// Checks the objects of a HelmRelease's deployed revision as `member`. Jobs and Pods are not run again.
    /// [`DriftPolicy::Ignore`] looks only for dropped fields, once for each revision.
    ///
    /// # Errors
    /// If the member does not respond. What it refuses counts as remaining drift, or as a warning if drift is ignored.
    pub fn check_release<'a>(
        &'a self,
        member: &'a Client,
        release: &'a Value,
        stored: &'a StoredRevision,
        policy: DriftPolicy,
        previous: ReleaseDrift,
    ) -> BoxFuture<'a, Result<ReleaseDrift, k8s_client::Error>> {
        Box::pin(async move {
            let mut state = ReleaseDrift {
                records: previous.records,
                hooks: previous.hooks,
                ..ReleaseDrift::default()
            };
            if !state.hooks.is_complete(stored) {
                state.hooks = self.check_hooks(member, stored).await?;
            } else if policy == DriftPolicy::Ignore {
                state.warnings = previous.warnings;
                return Ok(state);
            }
            state.warnings.clone_from(&state.hooks.warnings);
            for object in stored.objects() {
                let id = ObjectId::from_object(&object);
                if finished::runs_once(&id) || is_exempt(release, &object) {
                    continue;
                }
                let Ok(Some(resource)) = self.applier.mapper.resource(&id.kind).await else {
                    state.remaining.push(format!(
                        "{id} cannot be checked: the cluster does not serve {}",
                        id.kind
                    ));
                    continue;
                };
                let desired = desired(object.clone(), &resource, &stored.target(), release);
                let mut check = Check {
                    member,
                    resource,
                    desired,
                    release,
                    patch: None,
                    dropped: None,
                    has_returned: false,
                    is_taken: false,
                };
                match self.check_object(&mut check, policy, &mut state).await {
                    Err(error) if error.api().is_some() => {
                        state.remaining.push(format!(
                            "{} cannot be checked or repaired: {}",
                            check.desired.id,
                            Chain(&error)
                        ));
                    }
                    result => result?,
                }
                state.awaits_return |= check.is_taken;
                state.returned.extend(check.has_returned.then_some(object));
                let warning = check
                    .dropped
                    .map(|field| dropped::chart_warning(&check.desired.id, &field));
                state.warnings.extend(warning);
            }
            if policy == DriftPolicy::Ignore && (!state.remaining.is_empty() || state.awaits_return) {
                state.warnings.append(&mut state.remaining);
                state.hooks.mark_incomplete();
            }
            Ok(state)
        })
    }

    async fn check_object(
        &self,
        check: &mut Check<'_>,
        policy: DriftPolicy,
        state: &mut ReleaseDrift,
    ) -> Result<(), k8s_client::Error> {
        let (id, now) = (check.desired.id.clone(), self.applier.env.now());
        let Some((difference, live)) = check.detect().await? else {
            state.records.entry(id).and_modify(Record::clear_backoff);
            return Ok(());
        };
        if policy == DriftPolicy::Ignore {
            return Ok(());
        }
        let message = format!("{id} {difference}");
        if policy == DriftPolicy::Report {
            state.remaining.push(message);
        } else if let Some(record) = state.records.get_mut(&id)
            && record.repair_backoff(now).is_some()
        {
            state
                .remaining
                .push(record.problem(&id, now).map_or(message, |it| it.to_string()));
        } else {
            let written = check.repair().await?;
            let conflict = drift::describe_conflict(&check.desired, live.as_ref(), &written);
            let record = Record::new(&check.desired, &written, Vec::new(), now)
                .after_write(state.records.get(&id), conflict);
            state
                .remaining
                .extend(record.problem(&id, now).map(|it| it.to_string()));
            state.records.insert(id, record);
            state.repaired.push(message);
            state.has_recreated |= live.is_none();
        }
        Ok(())
    }
}
