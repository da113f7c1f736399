//! Flux's own installation in a repository: what would start its controllers again, and their flags.

use fleet_api::feed::Feed;
use fleet_api::roots::FLUX_SYSTEM;
use fleet_api::sources::FluxFlags;
use machinery::json::{items, strings, text};
use machinery::meta;
use machinery::patch::{json_patch, merge_patch};
use serde_json::Value;

use super::{HELM_RELEASE, KUSTOMIZATION, group};
use crate::scope::Delivered;
use crate::{Describe as _, Finding, Id};

pub(super) const OPERATOR_GROUP: &str = "fluxcd.controlplane.io";
/// The Deployments that apply objects, and their ServiceAccounts.
pub(super) const CONTROLLERS: [&str; 3] = ["kustomize-controller", "helm-controller", "flux-operator"];
const CHARTS: [&str; 4] = ["flux-operator", "flux-instance", "flux2", "flux2-sync"];

fn containers(deployment: &Value) -> impl Iterator<Item = &Value> {
    items(&deployment["spec"]["template"]["spec"]["containers"])
}

fn is_part_of_flux(object: &Value) -> bool {
    meta::label(object, "app.kubernetes.io/part-of") == Some("flux")
}

/// Returns whether a manifest runs one of the [`CONTROLLERS`], or a shard of one.
pub(super) fn starts_flux(object: &Value) -> bool {
    match (group(object), meta::kind(object)) {
        ("apps", "Deployment") => {
            CONTROLLERS.iter().any(|it| meta::name(object).starts_with(it))
                && (meta::namespace(object) == FLUX_SYSTEM
                    || is_part_of_flux(object)
                    || containers(object).any(|it| text(&it["image"]).contains("flux")))
        }
        kind => kind == (OPERATOR_GROUP, "FluxInstance"),
    }
}

/// Returns whether a HelmRelease installs Flux.
pub(super) fn installs_flux(release: &Value, find: Delivered<'_>) -> bool {
    let reference = &release["spec"]["chartRef"];
    let named = find(text(&reference["kind"]), &Id::referenced(reference, release));
    let spec = &named.as_deref().unwrap_or(&release["spec"]["chart"])["spec"];
    [&spec["url"], &spec["chart"]]
        .into_iter()
        .any(|it| CHARTS.contains(&text(it).rsplit('/').next().unwrap_or_default()))
}

pub(super) fn warning(object: &Value) -> String {
    format!(
        "{} is not delivered, because it would start Flux",
        Feed::from_object(object)
    )
}

/// Returns whether an object is Flux's Namespace or one of its CRDs, which going back needs.
pub(super) fn is_permanent(object: &Value) -> bool {
    let name = meta::name(object);
    match meta::kind(object) {
        "Namespace" => name == FLUX_SYSTEM || is_part_of_flux(object),
        "CustomResourceDefinition" => name.ends_with(".fluxcd.io") || name.ends_with(OPERATOR_GROUP),
        _ => false,
    }
}

/// Returns the spec of the FluxInstance that an object is, or installs.
fn instance(object: &Value) -> &Value {
    if meta::kind(object) == HELM_RELEASE {
        &object["spec"]["values"]["instance"]
    } else {
        &object["spec"]
    }
}

/// Applies the patches that a FluxInstance has for the Kustomization which it creates.
pub(super) fn patch_kustomization(mut definition: Value, object: &Value) -> Result<Value, Finding> {
    let is_instance = [HELM_RELEASE, "FluxInstance"].contains(&meta::kind(object));
    for (index, entry) in items(&instance(object)["kustomize"]["patches"])
        .enumerate()
        .filter(|_| is_instance)
    {
        let failed =
            |problem: &dyn std::fmt::Display| problem.to_string().at(format!("kustomize.patches[{index}]"));
        let (patch, target) = (codec::yaml::parse_one(text(&entry["patch"])), &entry["target"]);
        let kind = target["kind"].as_str().or(patch.as_ref().ok().map(meta::kind));
        let names = target["name"].as_str().unwrap_or(FLUX_SYSTEM);
        if kind != Some(KUSTOMIZATION) || !names.contains(FLUX_SYSTEM) && !names.contains('*') {
            continue;
        }
        let patch = patch.map_err(|it| failed(&it))?;
        if patch.is_array() {
            definition = json_patch(&definition, &patch).map_err(|it| failed(&it))?;
        } else if let Some(spec) = patch.get("spec") {
            merge_patch(&mut definition["spec"], spec);
        }
    }
    Ok(definition)
}

/// Adds the flags of an object that starts Flux. None is ever taken away.
pub(super) fn add_flags(flags: &mut FluxFlags, object: &Value) {
    let (values, instance) = (&object["spec"]["values"], instance(object));
    let (cluster, chart) = (&instance["cluster"], &values["multitenancy"]);
    if cluster["multitenant"] == true || chart["enabled"] == true {
        let mut names = [
            &cluster["tenantDefaultServiceAccount"],
            &chart["defaultServiceAccount"],
        ]
        .into_iter()
        .map(text);
        flags
            .default_service_account
            .get_or_insert(names.find(|it| !it.is_empty()).unwrap_or("default").to_owned());
        (flags.no_cross_namespace_refs, flags.no_remote_bases) = (Some(true), Some(true));
    }
    let patches = items(&instance["kustomize"]["patches"])
        .flat_map(|it| text(&it["patch"]).split([' ', '\n', '"', '\'', ',', '}', ']']));
    let mut arguments = containers(object)
        .flat_map(|it| strings(&it["args"]))
        .chain(patches);
    while let Some(argument) = arguments.next() {
        let (name, value) = argument
            .split_once('=')
            .map_or((argument, None), |it| (it.0, Some(it.1)));
        match name {
            "--default-service-account" if flags.default_service_account.is_none() => {
                flags.default_service_account = value
                    .or_else(|| arguments.next())
                    .filter(|it| !it.is_empty())
                    .map(str::to_owned);
            }
            "--no-cross-namespace-refs" if value != Some("false") => {
                flags.no_cross_namespace_refs = Some(true)
            }
            "--no-remote-bases" if value != Some("false") => flags.no_remote_bases = Some(true),
            _ => {}
        }
    }
}
