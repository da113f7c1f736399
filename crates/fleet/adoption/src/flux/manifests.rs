//! Sorts the objects of a Kustomization: what is delivered, what is left out, and what defines more.

use std::sync::Arc;

use fleet_api::annotations::KEEP;
use fleet_api::data::has_flux_mark;
use fleet_api::feed::Feed;
use fleet_api::roots::IF_SERVED;
use fleet_api::sources::FluxFlags;
use machinery::{meta, names};
use serde_json::Value;

use super::inventory::{self, Entry};
use super::kustomization::RootKeys;
use super::{HELM_RELEASE, KUSTOMIZATION, group, installation, is_definition, is_flux_kind, kustomization};
use crate::scope::{Scope, Stop};
use crate::{Describe as _, Finding, Findings, Fingerprint, Interner, Object, Part};

/// A Kustomization without its releases.
#[derive(Debug, Default)]
pub(super) struct Manifests {
    pub(super) part: Arc<Part>,
    pub(super) entries: Vec<Arc<Entry>>,
    /// About single objects. The definitions are read nevertheless.
    pub(super) holds: Findings,
    /// Whether a definition cannot be identified.
    pub(super) is_incomplete: bool,
}

impl Manifests {
    pub(super) fn children(&self) -> impl Iterator<Item = &(Object, String)> {
        self.part
            .definitions
            .iter()
            .filter(|it| meta::kind(&it.0) == KUSTOMIZATION)
    }

    /// Children also read the repositories, values and RBAC of their parent.
    pub(super) fn defines(&self) -> Fingerprint {
        let definitions = Vec::from_iter(self.part.definitions.iter().map(|it| &it.0));
        self.children()
            .next()
            .map(|_| Fingerprint::of(&(self.part.fingerprint, definitions)))
            .unwrap_or_default()
    }
}

/// Returns whether an object stays in the cluster when it is removed from a Kustomization.
pub(super) fn is_kept(definition: &Value, object: &Value) -> bool {
    definition["spec"]["prune"] != true || has_flux_mark(object, "prune", "disabled")
}

fn check_identity(object: &Value) -> Result<(), Finding> {
    let (namespace, name) = (meta::namespace(object), meta::name(object));
    names::is_dns1123_label(namespace)
        .map_err(|it| format!("{namespace:?}: {it}").at("metadata.namespace"))?;
    names::is_dns1123_subdomain(name).map_err(|it| format!("{name:?}: {it}").at("metadata.name"))
}

/// Returns the definition that an object must be, because its API group has no other kind.
fn intended_kind(object: &Value) -> Option<&'static str> {
    match group(object) {
        "kustomize.toolkit.fluxcd.io" => Some(KUSTOMIZATION),
        "helm.toolkit.fluxcd.io" => Some(HELM_RELEASE),
        _ => None,
    }
}

/// Returns whether an object is delivered.
fn admit(definition: &Value, object: &mut Value) -> Result<bool, Finding> {
    match (group(object), meta::kind(object)) {
        ("apps.tombolo.io" | "apps.clusternet.io", _) => {
            return Err("a root does not deliver the hub's kinds"
                .remedy("use a Source without format, or the root's rollout"));
        }
        (installation::OPERATOR_GROUP, "ResourceSet") => {
            return Err("only the Flux Operator can expand it".remedy("commit what it generates"));
        }
        _ => {}
    }
    if is_flux_kind(object) {
        meta::set_annotation(object, IF_SERVED, "true");
    }
    if is_kept(definition, object) || installation::is_permanent(object) {
        meta::set_annotation(object, KEEP, "true");
    }
    kustomization::translate_marks(definition, object)
}

pub(super) fn translate(
    definition: &Value,
    root_keys: RootKeys,
    flags: &FluxFlags,
    scope: &Scope<'_>,
    interner: &mut Interner,
) -> Result<Arc<Manifests>, Stop> {
    let (built, objects, locations) = kustomization::build(definition, root_keys, flags, scope)?;
    let (mut part, mut holds, mut is_incomplete) = (
        Part {
            locations,
            ..Part::default()
        },
        Findings::default(),
        false,
    );
    for (index, mut object) in objects.into_iter().enumerate() {
        let position = built.positions.get(index).cloned().flatten();
        let position =
            position.unwrap_or_else(|| definition["spec"]["path"].as_str().unwrap_or(".").to_owned());
        let title = Feed::from_object(&object);
        let result = if is_definition(&object) {
            let checked = check_identity(&object).inspect_err(|_| is_incomplete = true);
            checked.map(|()| part.definitions.push((object.into(), position.clone())))
        } else if let Some(kind) = intended_kind(&object) {
            is_incomplete = true;
            Err(
                format!("{:?} is not a kind of {}", meta::kind(&object), group(&object))
                    .remedy(format!("use {kind}"))
                    .at("kind"),
            )
        } else if installation::starts_flux(&object) {
            part.warnings.push(installation::warning(&object));
            part.skipped.push(object.into());
            Ok(())
        } else if meta::kind(&object) == "ResourceSet" && crate::is_excluded(scope.root, "", &object) {
            part.warnings.push(format!("{title} is excluded"));
            part.skipped.push(object.into());
            Ok(())
        } else {
            admit(definition, &mut object)
                .map(|it| if it { &mut part.objects } else { &mut part.skipped }.push(object.into()))
        };
        holds.record(result.of_feed(&title).in_file(position));
    }
    part.built = Some(built);
    let part = part.finish(interner);
    let entries = inventory::entries(part.objects.iter().chain(part.definitions.iter().map(|it| &it.0)));
    Ok(Arc::new(Manifests {
        part,
        entries,
        holds,
        is_incomplete,
    }))
}
