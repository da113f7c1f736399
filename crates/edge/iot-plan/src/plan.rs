//! What to do next about one EdgeX name: which object stands for it, and which side is written.

use edge_api::device::{ProfileSpec, common_spec};
use machinery::meta;
use machinery::patch::merge_diff;
use serde_json::{Value, json};

use crate::convert::{self, differences, to_edgex, to_spec};
use crate::status::{self, Problem};
use crate::{Kind, extras, names, text};

/// What EdgeX has under a name.
#[derive(Debug, Clone, PartialEq)]
pub enum Remote {
    Found(Value),
    /// Nothing: it has answered 404, and the name is not in its last list, which was complete.
    Absent,
    /// It has answered 404, but no complete list confirms that.
    Unconfirmed,
    /// It gave no usable answer; why.
    Unavailable(String),
}

/// One object, and what EdgeX has under its name.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    pub kind: Kind,
    pub object: &'a Value,
    /// The name of the [`owner`] of its EdgeX name.
    pub owner: Option<&'a str>,
    /// EdgeX's side.
    pub remote: &'a Remote,
    /// Whether a managed Device refers to it, and so could not be created again without it.
    pub is_needed: bool,
}

/// One write, after which the caller plans again; or the end.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Add the finalizer.
    Hold,
    /// Remove the finalizer.
    Release,
    /// Remove the finalizer and delete the object.
    Discard,
    /// Merge this patch into the spec.
    PatchSpec(Value),
    /// Create this in EdgeX.
    Create(Value),
    /// Update EdgeX with this: the changed fields of a device or service, or a whole profile.
    Update(Value),
    /// Delete it in EdgeX.
    Delete,
    /// Write the status, with what is wrong if anything is.
    Report(Option<Problem>),
    /// Write nothing until EdgeX has been listed again.
    AwaitList,
    /// Write nothing.
    Done,
}

/// Of the objects with one EdgeX name, the one that stands for it: a synchronized one, else the oldest.
pub fn owner(objects: &[Value]) -> Option<&str> {
    let live = objects.iter().filter(|it| !meta::is_deleting(it));
    live.min_by_key(|it| {
        (
            !status::is_synced(it),
            meta::creation_timestamp(it),
            meta::name(it),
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
        is_needed,
    } = *snapshot;
    let problem = |reason, message: String| Step::Report(Some(Problem { reason, message }));
    let (name, spec) = (names::edgex_name(object), &object["spec"]);
    let is_held = meta::has_finalizer(object, kind.finalizer());
    if meta::is_deleting(object) {
        return match remote {
            _ if !is_held => Step::Done,
            _ if owner.is_some() => Step::Release,
            Remote::Found(_) => Step::Delete,
            Remote::Absent | Remote::Unconfirmed => Step::Release,
            Remote::Unavailable(why) => problem(status::UNAVAILABLE, why.clone()),
        };
    }
    if let Some(owner) = owner.filter(|owner| *owner != meta::name(object)) {
        let message = format!(
            "{} {owner:?} already stands for the EdgeX name {name:?}",
            kind.resource().kind
        );
        return problem(status::DUPLICATE, message);
    }
    let is_managed = common_spec(object).is_managed();
    let follows_deletion = !is_managed && !is_needed && status::is_synced(object);
    let theirs = match remote {
        Remote::Unavailable(why) => return problem(status::UNAVAILABLE, why.clone()),
        Remote::Absent if follows_deletion => return Step::Discard,
        Remote::Unconfirmed if follows_deletion => return Step::AwaitList,
        Remote::Absent | Remote::Unconfirmed => &Value::Null,
        Remote::Found(theirs) => theirs,
    };
    if !is_held {
        return Step::Hold;
    }
    let stored = theirs.is_null().then(|| extras::stored(object));
    match to_edgex(kind, name, spec, stored.as_ref().unwrap_or(theirs)) {
        Err(invalid) if is_managed || theirs.is_null() => problem("InvalidSpec", invalid),
        Err(_) => adopt(kind, spec, theirs, convert::fields(kind)),
        Ok(wanted) if theirs.is_null() => Step::Create(wanted),
        Ok(wanted) => match differences(kind, &wanted, theirs).as_slice() {
            [] => Step::Report(None),
            changed if !is_managed => adopt(kind, spec, theirs, changed),
            _ if kind == Kind::Profile => Step::Update(wanted),
            changed => {
                let sent = changed.iter().chain(&["name"]);
                Step::Update(sent.map(|&field| (field, wanted[field].clone())).collect())
            }
        },
    }
}

/// The patch that gives these fields of a spec EdgeX's values.
fn adopt(kind: Kind, spec: &Value, remote: &Value, fields: &[&str]) -> Step {
    let mut theirs = to_spec(kind, remote);
    // EdgeX has no place for a resource's `tag`.
    for resource in theirs
        .get_mut("deviceResources")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        let mut resources = ProfileSpec::view(spec).device_resources().iter();
        let ours = resources.find(|it| resource["name"] == it.name());
        if let Some(tag) = ours.and_then(|it| it.tag()) {
            resource["tag"] = json!(tag);
        }
    }
    let only = |spec: &Value| -> Value {
        let present = fields
            .iter()
            .filter_map(|&field| Some((field, spec.get(field)?.clone())));
        present.collect()
    };
    Step::PatchSpec(merge_diff(&only(spec), &only(&theirs)))
}

/// The object for what only EdgeX has. `is_taken` says whether the namespace has an object of the kind with a name.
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
