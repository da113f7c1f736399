//! Plans the next step for one EdgeX name: which object owns it, and whether to write to Kubernetes or EdgeX.

use edge_api::device::{ProfileSpec, common_spec};
use machinery::meta;
use machinery::patch::merge_diff;
use serde_json::{Value, json};

use crate::convert::{self, differing_fields, to_edgex, to_spec};
use crate::status::{self, Problem};
use crate::{Kind, extras, names, text};

/// The result of looking up a name in EdgeX.
#[derive(Debug, Clone, PartialEq)]
pub enum EdgeXLookup {
    Found(Value),
    /// EdgeX returned 404, and the name is not in the last list, which was complete.
    Absent,
    /// EdgeX returned 404, but no complete list confirms that.
    Unconfirmed,
    /// EdgeX gave no usable response, for the given reason.
    Unavailable(String),
}

/// A Kubernetes object and its EdgeX counterpart.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    pub kind: Kind,
    pub object: &'a Value,
    /// The name of the [`owner`] of the object's EdgeX name.
    pub owner: Option<&'a str>,
    /// The object's state in EdgeX.
    pub remote: &'a EdgeXLookup,
    /// Whether a managed Device refers to this profile or service. Such an object is kept if EdgeX loses it, because
    /// the Device could not be recreated without it.
    pub is_referenced: bool,
}

/// The next step of a reconcile. After a write, the caller plans again.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Add the finalizer.
    AddFinalizer,
    /// Remove the finalizer.
    RemoveFinalizer,
    /// Remove the finalizer and delete the object.
    DeleteKubernetesObject,
    /// Merge this patch into the spec.
    PatchSpec(Value),
    /// Create this object in EdgeX.
    CreateInEdgeX(Value),
    /// Update EdgeX with this: the changed fields of a device or service, or a whole profile.
    UpdateInEdgeX(Value),
    /// Delete the object in EdgeX.
    DeleteInEdgeX,
    /// Write the status, including the problem if there is one.
    WriteStatus(Option<Problem>),
    /// Write nothing until EdgeX has been listed again.
    AwaitList,
    /// Write nothing.
    Done,
}

/// Returns the owner among objects that share an EdgeX name: a synchronized one, or else the oldest.
pub fn owner(objects: &[Value]) -> Option<&str> {
    let live = objects.iter().filter(|it| !meta::is_deleting(it));
    live.min_by_key(|object| {
        (
            !status::is_synced(object),
            meta::creation_timestamp(object),
            meta::name(object),
        )
    })
    .map(meta::name)
}

pub fn plan(snapshot: &Snapshot<'_>) -> Step {
    let Snapshot {
        kind,
        object,
        owner,
        remote,
        is_referenced,
    } = *snapshot;
    let problem = |reason, message: String| Step::WriteStatus(Some(Problem { reason, message }));
    let (name, spec) = (names::edgex_name(object), &object["spec"]);
    let has_finalizer = meta::has_finalizer(object, kind.finalizer());
    if meta::is_deleting(object) {
        return match remote {
            _ if !has_finalizer => Step::Done,
            _ if owner.is_some() => Step::RemoveFinalizer,
            EdgeXLookup::Found(_) => Step::DeleteInEdgeX,
            EdgeXLookup::Absent | EdgeXLookup::Unconfirmed => Step::RemoveFinalizer,
            EdgeXLookup::Unavailable(why) => problem(status::UNAVAILABLE, why.clone()),
        };
    }
    if let Some(owner) = owner.filter(|owner| *owner != meta::name(object)) {
        let message = format!(
            "{} {owner:?} already owns the EdgeX name {name:?}",
            kind.resource().kind
        );
        return problem(status::DUPLICATE, message);
    }
    let is_managed = common_spec(object).is_managed();
    let is_deleted_if_absent = !is_managed && !is_referenced && status::is_synced(object);
    let in_edgex = match remote {
        EdgeXLookup::Unavailable(why) => return problem(status::UNAVAILABLE, why.clone()),
        EdgeXLookup::Absent if is_deleted_if_absent => return Step::DeleteKubernetesObject,
        EdgeXLookup::Unconfirmed if is_deleted_if_absent => return Step::AwaitList,
        EdgeXLookup::Absent | EdgeXLookup::Unconfirmed => &Value::Null,
        EdgeXLookup::Found(in_edgex) => in_edgex,
    };
    if !has_finalizer {
        return Step::AddFinalizer;
    }
    let stored = in_edgex.is_null().then(|| extras::stored_fields(object));
    match to_edgex(kind, name, spec, stored.as_ref().unwrap_or(in_edgex)) {
        Err(invalid) if is_managed || in_edgex.is_null() => problem("InvalidSpec", invalid),
        Err(_) => copy_into_spec(kind, spec, in_edgex, convert::synced_fields(kind)),
        Ok(desired) if in_edgex.is_null() => Step::CreateInEdgeX(desired),
        Ok(desired) => match differing_fields(kind, &desired, in_edgex).as_slice() {
            [] => Step::WriteStatus(None),
            changed if !is_managed => copy_into_spec(kind, spec, in_edgex, changed),
            _ if kind == Kind::Profile => Step::UpdateInEdgeX(desired),
            changed => {
                let fields = changed.iter().chain(&["name"]);
                Step::UpdateInEdgeX(fields.map(|&field| (field, desired[field].clone())).collect())
            }
        },
    }
}

/// Returns the step that copies EdgeX's values of `fields` into the spec.
fn copy_into_spec(kind: Kind, spec: &Value, remote: &Value, fields: &[&str]) -> Step {
    let mut in_edgex = to_spec(kind, remote);
    // EdgeX does not store a resource's `tag`, so keep the one in the spec.
    for resource in in_edgex
        .get_mut("deviceResources")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        let mut resources = ProfileSpec::view(spec).device_resources().iter();
        let in_spec = resources.find(|it| resource["name"] == it.name());
        if let Some(tag) = in_spec.and_then(|it| it.tag()) {
            resource["tag"] = json!(tag);
        }
    }
    let select_fields = |spec: &Value| -> Value {
        let present = fields
            .iter()
            .filter_map(|&field| Some((field, spec.get(field)?.clone())));
        present.collect()
    };
    Step::PatchSpec(merge_diff(&select_fields(spec), &select_fields(&in_edgex)))
}

/// Builds the Kubernetes object for an object that exists only in EdgeX. `is_taken` tests whether a name is in use for
/// this kind in the namespace.
pub fn import(kind: Kind, pool: &str, remote: &Value, is_taken: impl Fn(&str) -> bool) -> Value {
    let (resource, name) = (kind.resource(), text(&remote["name"]));
    let mut object = json!({
        "apiVersion": resource.api_version(), "kind": resource.kind,
        "metadata": {"name": names::object_name(pool, name, is_taken), "finalizers": [kind.finalizer()]},
        "spec": to_spec(kind, remote),
    });
    names::set_edgex_name(&mut object, name);
    object["spec"]["nodePool"] = json!(pool);
    object["spec"]["managed"] = json!(false);
    if kind == Kind::Device {
        object["spec"]["notify"] = json!(false);
    }
    if let Some(extras) = extras::annotation(kind, &object, remote) {
        meta::set_annotation(&mut object, extras::ANNOTATION, &extras);
    }
    object
}
