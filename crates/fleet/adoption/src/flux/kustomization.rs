//! Builds a Kustomization as Flux's kustomize-controller does.

use std::sync::Arc;

use fleet_api::annotations::{IGNORE_FIELDS, RECREATE};
use fleet_api::data::{has_flux_mark, ignore_content, is_skipped_by_flux};
use fleet_api::roots::Location;

use fleet_api::flux::{NAME_LABEL, NAMESPACE_LABEL};
use fleet_api::secret::{self, SOPS_CIPHERTEXT};
use fleet_api::sources::FluxFlags;
use machinery::json::{entries, text};
use machinery::{builtin, meta};
use serde::Serialize;
use serde_json::Value;

use super::post_build::PostBuild;
use super::{group, repository};
use crate::request::{Artifact, Decryption, Output, clean};
use crate::scope::{Scope, Stop};
use crate::{Built, Describe as _, Finding, Id, Request};

/// The fields that change what kustomize does.
const SETTINGS: [&str; 8] = [
    "buildMetadata",
    "components",
    "ignoreMissingComponents",
    "images",
    "namePrefix",
    "nameSuffix",
    "patches",
    "targetNamespace",
];

/// What the root's keys decrypt for a Kustomization that has `decryption` without a Secret.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) enum RootKeys {
    /// The platform defines and applies it.
    All,
    /// The platform defines it for a tenant, who could commit the platform's ciphertext to another repository.
    RootRepository,
    /// A tenant defines it.
    Nothing,
}

impl RootKeys {
    fn decrypt(self, artifact: &Artifact) -> bool {
        match self {
            Self::All => true,
            Self::RootRepository => artifact.is_of_root(),
            Self::Nothing => false,
        }
    }
}

fn request(artifact: Artifact, path: &str, spec: &Value, decryption: Option<Decryption>) -> Request {
    let is_set =
        |it: &Value| !it.is_null() && it != false && it != "" && !it.as_array().is_some_and(Vec::is_empty);
    let settings = Value::from_iter(
        SETTINGS
            .into_iter()
            .filter(|it| is_set(&spec[it]))
            .map(|it| (it, spec[it].clone())),
    );
    Request {
        artifact,
        path: clean(path),
        output: Output::Kustomization {
            settings: settings.into(),
            decryption,
        },
    }
}

/// Returns the objects of a root's directory, without any setting. Nothing is decrypted.
pub(super) fn bootstrap(directory: &str, scope: &Scope<'_>) -> Result<Arc<Built>, Stop> {
    scope.build(request(Artifact::default(), directory, &Value::Null, None))
}

/// An operator decrypts a SopsSecret in the member.
pub(super) fn is_encrypted(object: &Value) -> bool {
    let has_ciphertext = |it: &Value| {
        text(it).contains(SOPS_CIPHERTEXT)
            || secret::decode(it).is_some_and(|it| String::from_utf8_lossy(&it).contains(SOPS_CIPHERTEXT))
    };
    object["sops"].is_object() && meta::kind(object) != "SopsSecret"
        || entries(&object["data"])
            .chain(entries(&object["stringData"]))
            .any(|it| has_ciphertext(it.1))
}

/// A build, in its order the objects that Flux would apply, and where its path is.
type Build = (Arc<Built>, Vec<Value>, Vec<Location>);

pub(super) fn build(
    definition: &Value,
    root_keys: RootKeys,
    flags: &FluxFlags,
    scope: &Scope<'_>,
) -> Result<Build, Stop> {
    let (spec, path) = (&definition["spec"], text(&definition["spec"]["path"]));
    let artifact = repository::artifact(&spec["sourceRef"], definition, flags, scope).at("spec.sourceRef")?;
    let (may_use_root, locations) = (root_keys.decrypt(&artifact), artifact.locate(path));
    let decryption = match spec["decryption"]["secretRef"]["name"].as_str() {
        Some(name) => Some(Decryption::Secret(
            scope
                .credentials(&Id::new(meta::namespace(definition), name))
                .at("spec.decryption.secretRef")?,
        )),
        None => (may_use_root && spec["decryption"].is_object()).then_some(Decryption::Root),
    };
    let is_denied = decryption.is_none() && !may_use_root;
    let mut built = scope.build(request(artifact, path, spec, decryption))?;
    if built.has_remote_base && flags.no_remote_bases == Some(true) {
        return Err(
            format!("{path:?} has a remote base, which Flux's --no-remote-bases forbids")
                .at("spec.path")
                .into(),
        );
    }
    let about = |index: usize, problem: Finding| {
        let position = built
            .positions
            .get(index)
            .and_then(Option::as_deref)
            .unwrap_or(path);
        problem.of(&built.objects[index]).in_file(position)
    };
    if let Some(index) = built.objects.iter().position(|it| is_encrypted(it)) {
        let held = |remedy: &str| {
            about(
                index,
                "it is encrypted with SOPS, and was not decrypted".remedy(remedy),
            )
            .into()
        };
        // A binding that is yet to be found may show that its ServiceAccount is no tenant's.
        return Err(if is_denied {
            Stop::Missing(held(&format!(
                "a tenant does not get the root's keys, so set spec.decryption.secretRef to a Secret in {} with a key of its own",
                meta::namespace(definition)
            )))
        } else if spec["decryption"].is_object() {
            Stop::Hold(held(&format!(
                "give the root its keys with --decryption-secret, whose value `tombolo source copy {} secret/flux-system/NAME` prints \
                 for the Secret in Flux's --sops-age-secret; or set spec.decryption.secretRef",
                meta::name(scope.root)
            )))
        } else {
            Stop::Hold(held("the Kustomization needs spec.decryption"))
        });
    }
    let (mut post_build, mut objects) = (PostBuild::read(definition, &built, scope)?, Vec::new());
    for (index, object) in built.objects.iter().enumerate() {
        let mut object = post_build
            .apply(object)
            .map_err(|it| about(index, it.into()).at("spec.postBuild"))?;
        repository::check_system_source(&object, scope).map_err(|it| about(index, it))?;
        meta::set_label(&mut object, NAME_LABEL, meta::name(definition));
        meta::set_label(&mut object, NAMESPACE_LABEL, meta::namespace(definition));
        for field in ["labels", "annotations"] {
            for (key, value) in entries(&spec["commonMetadata"][field]).filter(|it| it.1.is_string()) {
                meta::ensure_map(&mut object["metadata"], field).insert(key.clone(), value.clone());
            }
        }
        objects.push(object);
    }
    if !post_build.warnings.is_empty() {
        Arc::make_mut(&mut built).warnings.extend(post_build.warnings);
    }
    Ok((built, objects, locations))
}

/// Leaves an object's labels and annotations to its cluster, except the marks that say how it is delivered and kept.
fn ignore_metadata(object: &mut Value) {
    const MARKS: [&str; 4] = [
        "apps.tombolo.io/",
        "kustomize.toolkit.fluxcd.io/",
        "helm.sh/",
        "argocd.argoproj.io/",
    ];
    let mut pointers = Vec::from_iter(meta::annotation(object, IGNORE_FIELDS).map(str::to_owned));
    for map in ["labels", "annotations"] {
        let keys = entries(&object["metadata"][map])
            .map(|it| it.0)
            .filter(|key| !MARKS.iter().any(|it| key.starts_with(it)));
        pointers.extend(keys.map(|it| format!("/metadata/{map}/{}", it.replace('/', "~1"))));
    }
    if !pointers.is_empty() {
        meta::set_annotation(object, IGNORE_FIELDS, &pointers.join(","));
    }
}

/// Translates the marks on one of those objects, and the Kustomization's settings for it. Returns whether it is applied.
pub(super) fn translate_marks(definition: &Value, object: &mut Value) -> Result<bool, Finding> {
    let is_namespaced = || {
        builtin::resources()
            .iter()
            .any(|it| it.namespaced && it.kind == meta::kind(object) && it.group == group(object))
    };
    if is_skipped_by_flux(object) {
        return Ok(false);
    } else if meta::name(object).is_empty() {
        return Err("it is required".at("metadata.name"));
    } else if meta::namespace(object).is_empty() && is_namespaced() {
        return Err("it is required"
            .remedy("set it, or the Kustomization's targetNamespace")
            .at("metadata.namespace"));
    }
    if has_flux_mark(object, "ssa", "IfNotPresent") {
        ignore_metadata(object);
        ignore_content(object);
    } else if (definition["spec"]["force"] == true || has_flux_mark(object, "force", "enabled"))
        && meta::annotation(object, RECREATE).is_none()
    {
        meta::set_annotation(object, RECREATE, "true");
    }
    Ok(true)
}
