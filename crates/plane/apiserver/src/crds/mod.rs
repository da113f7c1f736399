//! Serves CRDs. Before a CRD write returns, its status and the registry are updated ([`reconcile`]). Its objects are
//! read and written through one [`VersionView`] per version.

mod conversion;
mod event_cache;
mod finalizer;
mod memo;
mod view;
mod webhook;

use std::collections::BTreeMap;
use std::sync::Arc;

use builtin_kinds::crd::{self, TakenNames};
use kube_http::resource::SchemaRef;
use machinery::managed::{self, FieldSet, Writer};
use machinery::meta;
use serde_json::Value;
use smol_str::SmolStr;
use storage_api::{Change, Error, Expect, Key, Object, Resource, Revision, Write};
use tokio::sync::Mutex;

use crate::registry::RegistrySnapshot;
use crate::server::ApiServer;
use crate::stored::{list_all, parse};
use crate::{handlers, object};
use conversion::Conversion;
pub(crate) use memo::ConversionMemo;
pub(crate) use view::{VersionView, generation_field, is_outdated, mark_outdated};

/// The storage name of CRDs.
pub(crate) const CRDS: &str = "apiextensions.k8s.io/customresourcedefinitions";

/// The active CRDs by name. Updates are serialized, so that no name is accepted twice.
#[derive(Debug, Default)]
pub(crate) struct ActiveCrds {
    by_name: Mutex<BTreeMap<SmolStr, CrdState>>,
}

#[derive(Debug)]
struct CrdState {
    revision: Revision,
    /// The UID and generation, which identify a `spec`.
    spec_id: (String, i64),
    /// Whether one of the CRD's names is already taken.
    has_name_conflict: bool,
    deleting: bool,
    /// Ends the watches that were started under this generation of the CRD.
    superseded: Arc<view::WatchEndSignal>,
}

fn crd_key(name: &str) -> Key {
    Key::new(&Resource::from(CRDS), "", name)
}

/// Serves every stored CRD according to its status. Writes nothing: the controller handles crash recovery.
pub(crate) async fn load(server: &ApiServer) -> Result<(), Error> {
    let mut active = server.crds.by_name.lock().await;
    let page = list_all(server.source().as_ref(), &Resource::from(CRDS)).await?;
    for stored in page.objects {
        let state = register_versions(server, &parse(&stored), stored.revision, None);
        active.insert(stored.key.name.clone(), state);
    }
    Ok(())
}

/// Reconciles a stored CRD. Returns whether its deletion is waiting for objects.
pub(crate) async fn reconcile(server: &ApiServer, name: &str) -> Result<bool, Error> {
    if !activate(server, name).await? {
        return Ok(false);
    }
    let is_pending = finalizer::finalize(server, name).await?;
    activate(server, name).await?;
    Ok(is_pending)
}

/// Activates a CRD, then any CRDs that were waiting for its names. Returns whether it is terminating.
async fn activate(server: &ApiServer, name: &str) -> Result<bool, Error> {
    let mut active = server.crds.by_name.lock().await;
    refresh_crd(server, &mut active, name).await?;
    let waiting = active
        .iter()
        .filter(|(other, state)| state.has_name_conflict && *other != name);
    for other in waiting.map(|(other, _)| other.clone()).collect::<Vec<_>>() {
        refresh_crd(server, &mut active, &other).await?;
    }
    Ok(active.get(name).is_some_and(|state| state.deleting))
}

async fn refresh_crd(
    server: &ApiServer,
    active: &mut BTreeMap<SmolStr, CrdState>,
    name: &str,
) -> Result<(), Error> {
    while let Some(stored) = server.source().get(&crd_key(name)).await? {
        let previous = active.get(name);
        if previous.is_some_and(|state| state.revision == stored.revision && !state.has_name_conflict) {
            return Ok(());
        }
        let mut crd = parse(&stored);
        let status = crd["status"].clone();
        let snapshot = server.registry.snapshot();
        let now = handlers::timestamp(server.env().now());
        crd::update_status(&mut crd, &taken_names(&snapshot, name), &now);
        let is_status_current = crd["status"] == status;
        if is_status_current && previous.is_some_and(|state| state.revision == stored.revision) {
            return Ok(());
        }
        // Register the versions before writing the status, so that a client that sees `Established` can use them.
        // Revision 0 marks the CRD as not yet reconciled until that write succeeds.
        let mut state = register_versions(server, &crd, Revision::default(), previous);
        let written = if is_status_current {
            Ok(stored)
        } else {
            write_status(server, &stored, crd).await
        };
        state.revision = written
            .as_ref()
            .map_or(state.revision, |written| written.revision);
        active.insert(name.into(), state);
        if !matches!(written, Err(Error::Conflict { .. } | Error::NotFound(_))) {
            return written.map(drop);
        }
    }
    if let Some(removed) = active.remove(name) {
        server.registry.set_custom(name, Vec::new());
        removed.superseded.end_at(server.source().revision());
    }
    Ok(())
}

/// The names that the other resources in a CRD's group have.
fn taken_names<'a>(snapshot: &'a RegistrySnapshot, crd: &str) -> TakenNames<'a> {
    let (plural, group) = crd.split_once('.').unwrap_or_default();
    let mut taken_names = TakenNames::default();
    for other in snapshot.resources().iter().filter(|other| other.group == group) {
        if other.plural != plural || other.custom.is_none() {
            let names = [&other.plural, &other.singular]
                .into_iter()
                .chain(&other.short_names);
            taken_names.resources.extend(names.map(SmolStr::as_str));
            taken_names
                .kinds
                .extend([other.kind.as_str(), other.list_kind.as_str()]);
        }
    }
    taken_names
}

fn register_versions(
    server: &ApiServer,
    crd: &Value,
    revision: Revision,
    previous: Option<&CrdState>,
) -> CrdState {
    let spec_id = (meta::uid(crd).to_owned(), meta::generation(crd));
    let same_spec = previous.filter(|previous| previous.spec_id == spec_id);
    let superseded = same_spec
        .map(|same_spec| same_spec.superseded.clone())
        .unwrap_or_default();
    let conversion = Conversion::new(crd, server.source(), server.env());
    let served = VersionView::for_served_versions(conversion, server.source(), &superseded);
    server.registry.set_custom(meta::name(crd), served);
    if let (Some(previous), None) = (previous, same_spec) {
        previous.superseded.end_at(server.source().revision());
    }
    CrdState {
        revision,
        spec_id,
        has_name_conflict: crd["spec"]["names"] != crd["status"]["acceptedNames"]
            || !crd::is_condition_true(crd, "Established"),
        deleting: meta::is_deleting(crd),
        superseded,
    }
}

/// Writes a CRD's server-owned status.
async fn write_status(server: &ApiServer, stored: &Object, crd: Value) -> Result<Arc<Object>, Error> {
    let snapshot = server.registry.snapshot();
    let served = snapshot.find("apiextensions.k8s.io", "v1", "customresourcedefinitions");
    let served = served.expect("the CRD resource is built in");
    let writer = Writer {
        schema: served.schema.as_ref().map(SchemaRef::get),
        manager: "kube-apiserver",
        api_version: &served.api_version,
        subresource: "status",
        reset_fields: &FieldSet::default(),
        other_versions: &[],
        empty_object: &Value::Null,
        now: server.env().now(),
    };
    let draft = object::draft(served, &managed::update(&parse(stored), crd, &writer));
    write_if_unchanged(server, stored, Change::Put(draft)).await
}

async fn write_if_unchanged(
    server: &ApiServer,
    stored: &Object,
    change: Change,
) -> Result<Arc<Object>, Error> {
    let write = Write {
        key: stored.key.clone(),
        expect: Expect::Revision(stored.revision),
        change,
    };
    server.source().write(write).await
}
