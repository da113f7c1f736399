//! Makes the Applications of an ApplicationSet.

#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeSet;

use fleet_api::argocd::PROTECTED;
use fleet_api::labels::NODE_PREFIX;
use fleet_api::sources::Source;
use machinery::json::{entries, items, text};
use machinery::patch::merge_patch;
use machinery::{meta, names};
use serde_json::{Value, json};

use super::generators::Generators;
use super::template::Syntax;
use super::{API_VERSION, APPLICATION, Cluster, FINALIZER, given, parse_yaml, source};
use crate::scope::{Scope, Stop};
use crate::{Describe as _, Finding, Object};

/// Refuses a set that reads what a member can write. Without it, the set would silently yield something else.
fn check_reads(spec: &Value, clusters: &[Cluster]) -> Result<(), Finding> {
    let written = spec.to_string().replace(['\\', '"', '`', ' '], "");
    let reads = |map: &str, key: &str| {
        ["", "."]
            .iter()
            .any(|it| written.contains(&format!("{map}{it}{key}")))
    };
    if reads("labels", NODE_PREFIX) || spec["generators"].to_string().contains(NODE_PREFIX) {
        return Err(
            format!("a cluster sets {NODE_PREFIX} itself, and could choose its content")
                .remedy("use a label that is set on the hub"),
        );
    }
    let found = clusters
        .iter()
        .find_map(|it| Some((&it.name, it.hidden.iter().find(|key| reads("annotations", key))?)));
    found.map_or(Ok(()), |(name, key)| {
        Err(format!("cluster {name} may write its annotation {key}")
            .remedy(format!("list that in its annotation {PROTECTED}")))
    })
}

/// The fields of a generator's template win, unless they are empty.
fn overlay(template: &mut Value, own: &Value) {
    if own.is_object() && template.is_object() {
        entries(own)
            .filter(|it| ![json!(null), json!(""), json!(false), json!([])].contains(it.1))
            .for_each(|it| overlay(&mut template[it.0], it.1));
    } else if !own.is_null() {
        template.clone_from(own);
    }
}

fn application(set: &Value, template: &Value, parameters: &Value) -> Result<Value, Finding> {
    let (spec, syntax) = (&set["spec"], Syntax::of(&set["spec"]));
    let mut result = syntax.value(template, parameters)?;
    for (field, source) in source::sources(template) {
        let patches = items(&source["kustomize"]["patches"]).map(|it| &it["patch"]);
        patches
            .chain([&source["helm"]["values"]])
            .try_for_each(|it| syntax.check_yaml(text(it), parameters))
            .at(field)?;
    }
    if result["metadata"]["finalizers"][0].is_null()
        && spec["syncPolicy"]["preserveResourcesOnDeletion"] != true
    {
        merge_patch(&mut result, &json!({"metadata": {"finalizers": [FINALIZER]}}));
    }
    let fixed = json!({"apiVersion": API_VERSION, "kind": APPLICATION, "metadata": {"namespace": meta::namespace(set)}, "spec": {"project": result["spec"]["project"]}});
    if let Some(written) = given(&spec["templatePatch"]) {
        let patch = syntax
            .check_yaml(written, parameters)
            .and_then(|()| parse_yaml(&syntax.text(written, parameters)?));
        let mut patch = patch
            .and_then(|it| fleet_api::helm_values::as_map(it).ok_or("it is not a map".into()))
            .at("templatePatch")?;
        // Go templates often leave `spec:` without any field.
        patch
            .as_object_mut()
            .into_iter()
            .for_each(|it| it.retain(|_, it| !it.is_null()));
        merge_patch(&mut result, &patch);
    }
    merge_patch(&mut result, &fixed);
    names::is_dns1123_subdomain(meta::name(&result))
        .map_err(|it| format!("{:?}: {it}", meta::name(&result)).at("metadata.name"))?;
    Ok(result)
}

fn reads_clusters(generator: &Value) -> bool {
    generator["clusters"].is_object()
        || ["matrix", "merge"]
            .iter()
            .any(|it| items(&generator[it]["generators"]).any(reads_clusters))
}

/// Describes a generator that yields no Application.
pub(super) fn no_results(set: &Value, index: usize) -> Finding {
    let remedy = if reads_clusters(&set["spec"]["generators"][index]) {
        "if it has some in Argo CD, the clusters lack their labels, which `tombolo clusters copy-from-argocd` copies"
    } else {
        "if it has some in Argo CD, check its repository, revision and paths"
    };
    "it has no results"
        .remedy(remedy)
        .at(format!("spec.generators[{index}]"))
        .of(set)
}

/// Returns the Applications of each generator.
pub(super) fn generate(
    set: &Value,
    clusters: &[Cluster],
    scope: &Scope<'_>,
) -> Result<Vec<Vec<Object>>, Stop> {
    let (spec, mut seen) = (&set["spec"], BTreeSet::new());
    check_reads(spec, clusters)?;
    if spec["strategy"]["type"] == "RollingSync" && Source::view(scope.root).spec().rollout().is_null() {
        return Err("RollingSync is not supported"
            .remedy("give the root its steps as waves, with --rollout")
            .at("spec.strategy.type")
            .into());
    }
    let generators = Generators {
        syntax: Syntax::of(spec),
        clusters,
        scope,
        count: 0.into(),
    };
    let run = |(index, generator)| {
        let mut template = spec["template"].clone();
        entries(generator).for_each(|it| overlay(&mut template, &it.1["template"]));
        let all = generators
            .run(generator)
            .at(format!("spec.generators[{index}]"))?;
        let render = |parameters| match application(set, &template, parameters) {
            Ok(it) if seen.insert(meta::name(&it).to_owned()) => Ok(it.into()),
            Ok(it) => Err(format!("two Applications have the name {}", meta::name(&it))
                .at("spec.template")
                .into()),
            Err(problem) => Err(problem.at("spec.template").into()),
        };
        all.iter().map(render).collect()
    };
    items(&spec["generators"]).enumerate().map(run).collect()
}
