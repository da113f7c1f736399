//! Server-side apply and field ownership (`metadata.managedFields`).
//!
//! An API server calls this with the served version's schema (or `None`), after conversion to that version and before
//! defaulting of the result, validation and storage:
//! - **create, update, patch**, also of a subresource: [`update`] with the stored object (on create, the kind's empty
//!   object) and the client's object, before admission.
//! - **apply**: [`apply`] with the stored (or empty) object and the client's configuration. It returns the object to
//!   store.
//!
//! `reset_fields` names the fields that the request cannot change (`status` on a resource with a status subresource,
//! `spec` on `/status`); they are not tracked for its manager. Sets recorded under other versions are read in those
//! versions if [`Writer::other_versions`] lists them.

mod entries;
mod last_applied;
mod merge;
mod path;
pub mod scale;
mod set;
mod shape;
#[cfg(test)]
mod tests;
mod walk;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use jiff::Timestamp;
use serde_json::{Value, json};

use self::entries::{Manager, Managers, Operation, Ownership};
use self::shape::MergeType;
use self::walk::Comparison;
use crate::schema::Schema;
use crate::{ApiError, Cause, Reason, meta};

pub use merge::drop_new_nulls;
pub use path::{KeyValue, PathElement};
pub use set::FieldSet;

/// The field manager and context of a write.
#[derive(Debug, Clone, Copy)]
pub struct Writer<'a> {
    /// The object's schema in the request's version. With `None`, types are deduced from the values.
    pub schema: Option<&'a Schema>,
    /// `fieldManager`, which defaults to the user agent up to the first slash.
    pub manager: &'a str,
    /// The `apiVersion` of the request.
    pub api_version: &'a str,
    /// `status`, `scale`…, empty for the main resource.
    pub subresource: &'a str,
    /// Fields that this request cannot change.
    pub reset_fields: &'a FieldSet,
    /// The kind's other versions. Field sets of an unlisted version are read in the request's version.
    pub other_versions: &'a [Version<'a>],
    /// The kind's empty object, or null if that has no fields.
    pub empty_object: &'a Value,
    pub now: Timestamp,
}

/// A version of a kind, under which fields may be managed.
#[derive(Debug, Clone, Copy)]
pub struct Version<'a> {
    pub api_version: &'a str,
    /// Adds the fields that Go always serializes to a converted object.
    pub normalize: fn(&mut Value),
    /// The version's schema.
    pub schema: Option<&'a Schema>,
    /// Fields that are not tracked for managers in this version.
    pub reset_fields: &'a FieldSet,
    /// The converter, if the versions differ in more than `apiVersion`.
    pub convert: Option<&'a dyn Convert>,
}

/// Converts objects between the versions of a kind.
pub trait Convert: std::fmt::Debug + Sync {
    /// Converts an object of any version to `api_version`.
    fn convert(&self, object: &mut Value, api_version: &str);
}

impl Convert for fn(&mut Value, &str) {
    fn convert(&self, object: &mut Value, api_version: &str) {
        self(object, api_version);
    }
}

impl<'a> Version<'a> {
    fn root_type(&self) -> MergeType<'a> {
        MergeType::root(self.schema)
    }

    /// Converts an object to this version.
    fn convert_object<'v>(&self, object: &'v Value) -> Cow<'v, Value> {
        let Some(convert) = self
            .convert
            .filter(|_| meta::api_version(object) != self.api_version)
        else {
            return Cow::Borrowed(object);
        };
        let mut object = object.clone();
        convert.convert(&mut object, self.api_version);
        if let Some(fields) = object.as_object_mut() {
            fields.insert("apiVersion".to_owned(), self.api_version.into());
        }
        (self.normalize)(&mut object);
        Cow::Owned(object)
    }

    /// Compares two objects in this version.
    fn compare(&self, live: &Value, new: &Value) -> Comparison {
        let diff = walk::compare(
            &self.convert_object(live),
            &self.convert_object(new),
            self.root_type(),
        );
        if self.reset_fields.is_empty() {
            diff
        } else {
            diff.without(self.reset_fields)
        }
    }
}

impl<'a> Writer<'a> {
    /// Returns the version in which to read field sets that were recorded under `api_version`.
    fn version(&self, api_version: &str) -> Version<'a> {
        let other = self
            .other_versions
            .iter()
            .find(|other| other.api_version == api_version);
        other.copied().unwrap_or(Version {
            api_version: self.api_version,
            normalize: self
                .other_versions
                .first()
                .map_or(|_| {}, |other| other.normalize),
            schema: self.schema,
            reset_fields: self.reset_fields,
            convert: self.other_versions.iter().find_map(|other| other.convert),
        })
    }

    fn root_type(&self) -> MergeType<'a> {
        MergeType::root(self.schema)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// Other managers own some of the fields, with different values.
    #[error("{}", conflict_message(.0))]
    Conflict(Vec<Conflict>),
    /// The request is invalid.
    #[error("{0}")]
    BadRequest(String),
    /// The configuration does not match the schema.
    #[error("{0}")]
    SchemaMismatch(String),
}

/// One field that another manager owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    /// The other manager, as messages name it: `"kubectl" using apps/v1`.
    pub manager: String,
    /// The field, such as `.spec.replicas`.
    pub path: String,
    elements: Vec<PathElement>,
}

/// The maximum number of conflicts or errors listed per request.
const MAX_LISTED: usize = 100;

/// Returns the number of items beyond [`MAX_LISTED`], if any.
fn omitted_count(count: usize) -> Option<usize> {
    count.checked_sub(MAX_LISTED).filter(|more| *more > 0)
}

fn conflict_message(conflicts: &[Conflict]) -> String {
    if let [one] = conflicts {
        return format!(
            "Apply failed with 1 conflict: conflict with {}: {}",
            one.manager, one.path
        );
    }
    let mut lines: Vec<String> = Vec::new();
    let mut last = None;
    for conflict in conflicts.iter().take(MAX_LISTED) {
        if last != Some(&conflict.manager) {
            lines.push(format!("conflicts with {}:", conflict.manager));
            last = Some(&conflict.manager);
        }
        lines.push(format!("- {}", conflict.path));
    }
    if let Some(more) = omitted_count(conflicts.len()) {
        lines.push(format!("and {more} more"));
    }
    format!(
        "Apply failed with {} conflicts: {}",
        conflicts.len(),
        lines.join("\n")
    )
}

impl From<ApplyError> for ApiError {
    fn from(error: ApplyError) -> Self {
        let message = error.to_string();
        match error {
            ApplyError::Conflict(conflicts) => {
                let mut api = ApiError::new(Reason::Conflict, message);
                let reason = "FieldManagerConflict";
                let more = omitted_count(conflicts.len()).map(|more| Cause {
                    reason: reason.to_owned(),
                    message: format!("and {more} more"),
                    field: "…".to_owned(),
                });
                let listed = conflicts.into_iter().take(MAX_LISTED).map(|conflict| Cause {
                    reason: reason.to_owned(),
                    message: format!("conflict with {}", conflict.manager),
                    field: conflict.path,
                });
                api.causes = listed.chain(more).collect();
                api
            }
            ApplyError::BadRequest(_) => ApiError::bad_request(message),
            ApplyError::SchemaMismatch(_) => ApiError::new(Reason::Unknown, message),
        }
    }
}

/// Fields that no manager can own.
static NEVER_TRACKED: LazyLock<FieldSet> = LazyLock::new(|| {
    FieldSet::from_paths(&[
        "apiVersion",
        "kind",
        "metadata",
        "metadata.name",
        "metadata.namespace",
        "metadata.creationTimestamp",
        "metadata.selfLink",
        "metadata.uid",
        "metadata.clusterName",
        "metadata.generation",
        "metadata.managedFields",
        "metadata.resourceVersion",
    ])
});

/// Whether all of an object's `managedFields` entries are valid.
pub fn is_readable(object: &Value) -> bool {
    entries::decode(object).is_some()
}

/// Returns the object with updated `managedFields`: the writer takes the fields that differ from `live`, with the
/// operation `Update`. A client may also replace or clear `managedFields` directly.
pub fn update(live: &Value, mut object: Value, writer: &Writer<'_>) -> Value {
    let from_live = || entries::decode_stored(live);
    let mut managers = if !writer.subresource.is_empty() {
        from_live()
    } else if entries::clears_managers(&object) {
        Managers::new()
    } else {
        match entries::decode(&object) {
            Some(managers) if !managers.is_empty() => managers,
            Some(_) | None => from_live(),
        }
    };
    entries::strip(&mut object);
    // An existing object without `managedFields` is not tracked until its first apply.
    if managers.is_empty() && !meta::uid(live).is_empty() {
        return object;
    }
    // `live` also differs in `managedFields`, but that field is never tracked.
    record_update(live, &object, &mut managers, writer);
    entries::cap_update_entries(&mut managers);
    entries::encode(&mut object, &managers);
    object
}

/// Makes the writer the owner of the changed fields.
fn record_update(live: &Value, new: &Value, managers: &mut Managers, writer: &Writer<'_>) {
    entries::adapt_to_schema(managers, writer);
    let diff = transfer_ownership(live, new, managers, None, true, writer).unwrap_or_default();
    let Comparison { modified, added, .. } = diff;
    let mut acquired = if modified.is_empty() {
        added
    } else {
        modified.union(&added)
    };
    acquired.subtract(&NEVER_TRACKED);
    if acquired.is_empty() {
        return;
    }
    let manager = Manager::new(
        writer.manager,
        Operation::Update,
        writer.api_version,
        writer.subresource,
    );
    let previous_fields = managers
        .remove(&manager)
        .map(|ownership| ownership.fields)
        .unwrap_or_default();
    managers.insert(
        manager,
        Ownership {
            fields: if previous_fields.is_empty() {
                acquired
            } else {
                previous_fields.union(&acquired)
            },
            api_version: writer.api_version.to_owned(),
            time: Some(writer.now),
        },
    );
}

/// Compares two objects and removes the changed fields from all managers but `except`. Changing a field that another
/// manager owns is a conflict, which is an error unless `force` is set.
fn transfer_ownership(
    live: &Value,
    new: &Value,
    managers: &mut Managers,
    except: Option<&Manager>,
    force: bool,
    writer: &Writer<'_>,
) -> Result<Comparison, ApplyError> {
    let request_version_diff = writer.version(writer.api_version).compare(live, new);
    let mut by_version = BTreeMap::new();
    let mut conflicts = Vec::new();
    for (manager, ownership) in managers
        .iter_mut()
        .filter(|(manager, _)| Some(*manager) != except)
    {
        let version = writer.version(&ownership.api_version);
        let diff = if version.api_version == writer.api_version {
            &request_version_diff
        } else {
            &*by_version
                .entry(version.api_version)
                .or_insert_with(|| version.compare(live, new))
        };
        let lost = ownership
            .fields
            .intersection(&diff.modified)
            .union(&ownership.fields.intersection(&diff.added));
        if !force {
            conflicts.extend(lost.paths().into_iter().map(|elements| Conflict {
                manager: manager.describe(),
                path: path::format_path(&elements),
                elements,
            }));
        }
        ownership.fields.subtract(&lost);
        ownership.fields.subtract(&diff.removed);
    }
    managers.retain(|_, ownership| !ownership.fields.is_empty());
    if conflicts.is_empty() {
        Ok(request_version_diff)
    } else {
        Err(ApplyError::Conflict(conflicts))
    }
}

/// Applies a configuration to the live object. The writer owns its fields, with the operation `Apply`. Previously
/// applied fields that it omits are removed, unless another manager owns them. An emptied map or list becomes null.
///
/// # Errors
/// [`ApplyError::Conflict`] if other managers own fields with different values (not with `force`, and not for a
/// `kubectl` that takes over from its own client-side apply); [`ApplyError::BadRequest`] for another version or a
/// configuration with `managedFields`; [`ApplyError::SchemaMismatch`] for one that does not fit the schema.
pub fn apply(live: &Value, config: &Value, force: bool, writer: &Writer<'_>) -> Result<Value, ApplyError> {
    if meta::api_version(config) != writer.api_version {
        return Err(ApplyError::BadRequest(format!(
            "Incorrect version specified in apply patch. Specified patch version: {}, expected: {}",
            meta::api_version(config),
            writer.api_version
        )));
    }
    if config
        .get("metadata")
        .and_then(|metadata| metadata.get("managedFields"))
        .is_some_and(|fields| !fields.is_null())
    {
        return Err(ApplyError::BadRequest(
            "metadata.managedFields must be nil".to_owned(),
        ));
    }
    let managers = entries::decode_stored(live);
    let mut stripped = live.clone();
    entries::strip(&mut stripped);
    let applied = match apply_once(&stripped, config, &managers, force, writer) {
        Err(ApplyError::Conflict(conflicts)) if writer.manager == "kubectl" => {
            let unresolved = last_applied::unresolved_conflicts(conflicts, &stripped, writer);
            if unresolved.is_empty() {
                apply_once(&stripped, config, &managers, true, writer)
            } else {
                Err(ApplyError::Conflict(unresolved))
            }
        }
        other => other,
    };
    let mut object = applied?;
    if writer.manager == "kubectl" {
        last_applied::update_annotation(&mut object, config);
    }
    Ok(object)
}

fn apply_once(
    live: &Value,
    config: &Value,
    managers: &Managers,
    force: bool,
    writer: &Writer<'_>,
) -> Result<Value, ApplyError> {
    let root_type = writer.root_type();
    let mut managers = managers.clone();
    if managers.is_empty() {
        let initial_writer = Writer {
            manager: "before-first-apply",
            ..*writer
        };
        record_update(writer.empty_object, live, &mut managers, &initial_writer);
    }
    let mut problems = Vec::new();
    walk::validate(config, root_type, "", &mut problems);
    if !problems.is_empty() {
        return Err(ApplyError::SchemaMismatch(format!(
            "failed to create typed patch object ({}/{}; {}): {}",
            meta::namespace(config),
            meta::name(config),
            meta::gvk(config),
            join_problems(&problems)
        )));
    }
    // If the kind has other versions, the live object must be valid too. An object with duplicate list items cannot be
    // converted to the versions that other managers use.
    if !writer.other_versions.is_empty() {
        walk::validate(live, root_type, "", &mut problems);
        if !problems.is_empty() {
            return Err(ApplyError::SchemaMismatch(join_problems(&problems)));
        }
    }
    entries::adapt_to_schema(&mut managers, writer);
    let merged = merge::merge(live, config, root_type)
        .map_err(|problem| ApplyError::SchemaMismatch(format!("failed to merge config: {problem}")))?;
    let manager = Manager::new(
        writer.manager,
        Operation::Apply,
        writer.api_version,
        writer.subresource,
    );
    let last_applied_entry = managers.get(&manager).cloned();
    let fields = walk::field_set(config, root_type).recursive_difference(writer.reset_fields);

    managers.insert(
        manager.clone(),
        Ownership {
            fields,
            api_version: writer.api_version.to_owned(),
            time: last_applied_entry.as_ref().and_then(|ownership| ownership.time),
        },
    );
    let mut object = match &last_applied_entry {
        Some(last_applied_entry) if !last_applied_entry.fields.is_empty() => {
            prune(&merged, &managers, last_applied_entry, writer)
        }
        Some(_) | None => merged,
    };
    transfer_ownership(live, &object, &mut managers, Some(&manager), force, writer)?;
    let changed = !walk::equal(live, &object);
    if let Some(ownership) = managers.get_mut(&manager) {
        ownership.fields = ownership.fields.difference(&NEVER_TRACKED);
        if changed {
            ownership.time = Some(writer.now);
        }
    }
    managers.retain(|_, ownership| !ownership.fields.is_empty());
    entries::encode(&mut object, &managers);
    Ok(object)
}

fn join_problems(problems: &[String]) -> String {
    match problems {
        [one] => one.clone(),
        many => {
            let mut lines: Vec<String> = many
                .iter()
                .take(MAX_LISTED)
                .map(|problem| format!("  {problem}"))
                .collect();
            if let Some(more) = omitted_count(many.len()) {
                lines.push(format!("  and {more} more"));
            }
            format!("errors:\n{}", lines.join("\n"))
        }
    }
}

/// Removes previously applied fields that the configuration omits and no other manager owns.
fn prune(merged: &Value, managers: &Managers, last: &Ownership, writer: &Writer<'_>) -> Value {
    let with_ancestors = |fields: &FieldSet, version: Version<'_>| {
        walk::with_declared_ancestors(fields, Some(version.root_type()))
    };
    let fields_of = |value: &Value, version: Version<'_>| {
        with_ancestors(
            &walk::field_set(&version.convert_object(value), version.root_type()),
            version,
        )
    };
    let remove_fields = |fields: &FieldSet, version: Version<'_>| {
        merge::remove(&version.convert_object(merged), fields, version.root_type())
    };
    let last_version = writer.version(&last.api_version);
    let (last, all_fields) = (
        with_ancestors(&last.fields, last_version),
        fields_of(merged, last_version),
    );
    let mut pruned = remove_fields(&last, last_version);
    // Add back the fields that any manager owns, starting with the version of the last apply.
    let mut fields_by_version: BTreeMap<(bool, &str), FieldSet> = BTreeMap::new();
    for Ownership {
        fields, api_version, ..
    } in managers.values()
    {
        let version = writer.version(api_version).api_version;
        let version_fields = fields_by_version
            .entry((version != last_version.api_version, version))
            .or_default();
        *version_fields = std::mem::take(version_fields).union(fields);
    }
    for ((is_other_version, version), owned_fields) in fields_by_version {
        let version = writer.version(version);
        let retained = fields_of(&pruned, version).union(&with_ancestors(&owned_fields, version));
        let all_fields = if is_other_version {
            &fields_of(merged, version)
        } else {
            &all_fields
        };
        pruned = remove_fields(&all_fields.difference(&retained), version);
    }
    // Add back the fields that the applier never owned.
    let result = remove_fields(
        &all_fields
            .difference(&fields_of(&pruned, last_version))
            .intersection(&last),
        last_version,
    );
    match writer.version(writer.api_version).convert_object(&result) {
        Cow::Owned(converted) => converted,
        Cow::Borrowed(Value::Object(_)) => result,
        Cow::Borrowed(_) => json!({}),
    }
}
