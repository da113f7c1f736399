//! Finalizes a deleted CRD. Its custom resources are deleted first, each in its stored version, so no conversion
//! webhook is needed.

use builtin_kinds::crd::{self, CLEANUP};
use machinery::meta;
use serde_json::Value;
use storage_api::{Change, Error, Object, Resource};

use super::{crd_key, write_if_unchanged, write_status};
use crate::server::ApiServer;
use crate::stored::{list_all, parse};
use crate::{handlers, object};

/// Deletes a terminating CRD's custom resources, and removes its finalizer once none remain. Returns whether to retry.
pub(super) async fn finalize(server: &ApiServer, name: &str) -> Result<bool, Error> {
    let Some(stored) = server.source().get(&crd_key(name)).await? else {
        return Ok(false);
    };
    let mut crd = parse(&stored);
    if !stored.metadata.deleting || !meta::has_finalizer(&crd, CLEANUP) {
        return Ok(false);
    }
    let (plural, group) = name.split_once('.').unwrap_or_default();
    // A CRD named like a built-in resource must not delete that resource's objects.
    let mut built_in = machinery::builtin::resources().iter();
    let owns_objects = !built_in.any(|resource| resource.group == group && resource.plural == plural);
    let now = handlers::timestamp(server.env().now());
    if owns_objects && !delete_objects(server, &Resource::new(group, plural), &now).await? {
        return Ok(true);
    }
    crd::end_deletion(&mut crd, &now);
    let has_finalizers = meta::finalizers(&crd).next().is_some();
    let written = if has_finalizers {
        write_status(server, &stored, crd).await
    } else {
        write_if_unchanged(server, &stored, Change::Delete).await
    };
    is_conflict(written)
}

fn is_conflict<T>(written: Result<T, Error>) -> Result<bool, Error> {
    match written {
        Ok(_) | Err(Error::NotFound(_)) => Ok(false),
        Err(Error::Conflict { .. }) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Deletes all objects of a resource; returns whether none is left.
async fn delete_objects(server: &ApiServer, resource: &Resource, now: &str) -> Result<bool, Error> {
    let mut any_remain = false;
    for stored in list_all(server.source().as_ref(), resource).await?.objects {
        if stored.metadata.deleting {
            any_remain = true;
            continue;
        }
        let value = parse(&stored);
        let has_finalizers = meta::finalizers(&value).next().is_some();
        let change = if has_finalizers {
            mark_deleted(&stored, value, now)
        } else {
            Change::Delete
        };
        any_remain |= is_conflict(write_if_unchanged(server, &stored, change).await)? || has_finalizers;
    }
    Ok(!any_remain)
}

/// Sets the deletion timestamp on an object of any version, preserving its selectable fields.
fn mark_deleted(stored: &Object, mut value: Value, now: &str) -> Change {
    value["metadata"]["deletionTimestamp"] = Value::from(now);
    value["metadata"]["deletionGracePeriodSeconds"] = Value::from(0);
    value["metadata"]["generation"] = Value::from(meta::generation(&value) + 1);
    let mut draft = object::draft_as(
        meta::api_version(&value),
        meta::kind(&value),
        &value,
        stored.metadata.unpack(),
    );
    draft.metadata.deleting = true;
    Change::Put(draft)
}
