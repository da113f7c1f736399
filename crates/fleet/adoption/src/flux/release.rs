//! Translates a HelmRelease into a [HelmChart](fleet_api::releases).

mod chart;
mod options;
mod patches;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeSet;

use fleet_api::annotations::KEEP;
use fleet_api::apps::HELM_CHARTS;
use fleet_api::data::has_flux_mark;
use fleet_api::releases::{self, Release};
use fleet_api::sources::FluxFlags;
use machinery::json::items;
use machinery::{meta, names};
use serde_json::{Value, json};

use super::{HELM_RELEASE, installation, permissions};
use crate::scope::{Scope, Stop};
use crate::{Describe as _, Finding, Id, Part};

/// Returns what names a definition's release, and a HelmChart with only that.
fn identify(
    definition: &Value,
    is_kept: bool,
    flags: &FluxFlags,
    root: &Value,
) -> Result<(Release, Value), Finding> {
    let (mut release, namespace) = Release::named_by(definition);
    release.service_account = permissions::account(definition, flags).map(|it| it.name);
    check(definition, &release, namespace)?;
    let mut chart = empty_chart(&release, namespace, root);
    if is_kept {
        meta::set_annotation(&mut chart, KEEP, "true");
    }
    Ok((release, chart))
}

/// `is_kept` says that the release stays installed when its definition is removed.
pub(super) fn translate(
    definition: &Value,
    is_kept: bool,
    flags: &FluxFlags,
    scope: &Scope<'_>,
) -> Result<Part, Stop> {
    let ((mut release, mut chart), mut part) =
        (identify(definition, is_kept, flags, scope.root)?, Part::default());
    release.depends_on = dependencies(definition, scope).at("spec.dependsOn")?;
    machinery::patch::merge_patch(
        &mut chart["spec"],
        &chart::locate(definition, flags, scope, &mut part, &mut release)?,
    );
    let mut warnings = options::add(&definition["spec"], &mut chart, &mut release)?;
    warnings.extend(patches::add(&definition["spec"], &mut chart));
    let warnings = warnings.into_iter().map(str::to_owned).chain(values::add(
        definition,
        scope,
        &mut chart,
        &mut release,
    )?);
    part.warnings
        .extend(warnings.map(|it| format!("{HELM_RELEASE} {}: {it}", Id::of(definition))));
    meta::set_annotation(&mut chart, releases::ANNOTATION, &json!(release).to_string());
    part.objects.push(chart.into());
    Ok(part)
}

/// Returns the part of a release that its clusters leave as it is. Unless it `is_held`, it is suspended.
///
/// # Errors
/// If the definition does not say which release that is.
pub(super) fn stopped(
    definition: &Value,
    is_kept: bool,
    flags: &FluxFlags,
    root: &Value,
    is_held: bool,
) -> Result<Part, Finding> {
    let ((mut release, mut chart), mut part) = (identify(definition, is_kept, flags, root)?, Part::default());
    part.warnings.extend((!is_held).then(|| {
        format!(
            "{HELM_RELEASE} {} is suspended in the repository",
            Id::of(definition)
        )
    }));
    (release.is_held, release.is_suspended) = (is_held, !is_held);
    // A test that has failed still counts. An invalid timeout is reported as a hold.
    options::add_tests(&definition["spec"], &mut chart, &mut release).ok();
    machinery::patch::merge_patch(
        &mut chart["spec"],
        &json!({"repo": "://stopped", "chart": "stopped", "version": "0.0.0"}),
    );
    meta::set_annotation(&mut chart, releases::ANNOTATION, &json!(release).to_string());
    part.objects.push(chart.into());
    Ok(part)
}

/// Returns the part of a release that the root excludes. One that was delivered before stays installed.
pub(super) fn excluded(definition: &Value, root: &Value) -> Part {
    let (release, namespace) = Release::named_by(definition);
    Part {
        skipped: vec![empty_chart(&release, namespace, root).into()],
        warnings: vec![format!("{HELM_RELEASE} {} is excluded", Id::of(definition))],
        ..Part::default()
    }
}

fn empty_chart(release: &Release, namespace: &str, root: &Value) -> Value {
    json!({
        "apiVersion": HELM_CHARTS.api_version(), "kind": HELM_CHARTS.kind,
        "metadata": {"namespace": meta::namespace(root), "name": releases::chart_name(namespace, &release.name)},
        "spec": {"targetNamespace": namespace},
    })
}

fn check(definition: &Value, release: &Release, namespace: &str) -> Result<(), Finding> {
    for (mark, value) in [
        ("reconcile", "disabled"),
        ("ssa", "Ignore"),
        ("ssa", "IfNotPresent"),
    ] {
        if has_flux_mark(definition, mark, value) {
            return Err(format!(
                "with kustomize.toolkit.fluxcd.io/{mark}: {value}, the clusters may run another spec"
            )
            .remedy("remove it")
            .at("metadata"));
        }
    }
    for (field, name) in [
        ("targetNamespace", namespace),
        ("storageNamespace", &release.storage_namespace),
    ] {
        names::is_dns1123_label(name).map_err(|it| format!("{name:?}: {it}").at(format!("spec.{field}")))?;
    }
    let account = release
        .service_account
        .iter()
        .map(|it| ("spec.serviceAccountName", it));
    for (field, name) in account.chain([
        ("spec.releaseName", &release.name),
        ("metadata.name", &release.definition[1]),
    ]) {
        names::is_dns1123_subdomain(name).map_err(|it| format!("{name:?}: {it}").at(field))?;
        if name.len() > 63 {
            return Err(
                format!("{name:?}: it becomes a label, and so must have at most 63 characters").at(field),
            );
        }
    }
    Ok(())
}

/// Returns the direct dependencies, except those that are not delivered because they install Flux or are excluded.
fn dependencies(definition: &Value, scope: &Scope<'_>) -> Result<Vec<[String; 2]>, Stop> {
    let direct =
        |holder: &Value| {
            let all = items(&holder["spec"]["dependsOn"]).map(|it| Id::referenced(it, holder));
            Vec::from_iter(all.filter(|it| {
                !fleet_api::roots::is_excluded(scope.root, HELM_RELEASE, &it.namespace, &it.name)
            }))
        };
    let (own, mut seen, mut all) = (Id::of(definition), BTreeSet::new(), Vec::new());
    for id in direct(definition) {
        let found = scope.object(HELM_RELEASE, &id)?;
        let mut pending = direct(&found);
        while let Some(next) = pending.pop() {
            if next == own {
                return Err(format!("it is part of a cycle: {HELM_RELEASE} {id} depends on it").into());
            } else if seen.insert(next.clone()) {
                pending.extend(scope.object(HELM_RELEASE, &next).iter().flat_map(|it| direct(it)));
            }
        }
        if !installation::installs_flux(&found, &|kind, id| scope.object(kind, id).ok()) {
            all.push([id.namespace, id.name]);
        }
    }
    Ok(all)
}
