//! Knows which fields of a kustomization, or of a built-in plugin's configuration, name files. Pure.

use machinery::json::{entries, items};
use serde_json::Value;

/// What kustomize does with the value of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// A file or a kustomization's directory.
    Resource,
    File,
    /// A file, as `PATH` or `KEY=PATH`.
    KeyedFile,
    /// A patch, or its file.
    Patch,
    /// The configuration of plugins, or its file.
    Plugin,
    /// A values file that Helm reads itself.
    HelmValues,
    /// The object that describes a chart.
    Chart,
    /// Any text below a field that this version does not know.
    Unknown,
}

/// A place in a document.
#[derive(Debug, Clone, Default)]
pub(super) struct Place {
    pub(super) pointer: String,
    /// Such as `.patches[0].path`.
    pub(super) path: String,
}

/// The fields that name no file, in lower case.
const OTHER_FIELDS: &str = "annotations apiversion apiversions behavior buildmetadata charthome commonannotations commonlabels \
    confighome debug devel fieldspecs generatoroptions images imagetag imagetags includecrds jsonop kind kubeversion labels \
    literals metadata name nameprefix namespace namesuffix nametemplate options patch prefix releasename replica replicas repo \
    setrolebindingsubjects skiphooks skiptests sortoptions source sourcevalue suffix target targets type unsetonly value \
    valuesinline valuesmerge vars version";

/// kustomize matches field names regardless of case.
pub(super) fn fold_case(field: &str) -> String {
    field.to_uppercase().to_lowercase()
}

pub(super) fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    entries(object)
        .find(|it| fold_case(it.0) == name)
        .map_or(&Value::Null, |it| it.1)
}

/// Returns the places in a document that name something.
///
/// # Errors
/// If a field is ambiguous, or cannot be checked.
pub(super) fn references(document: &Value) -> Result<Vec<(Role, Place)>, (Place, &'static str)> {
    let mut found = Vec::new();
    visit(document, None, &Place::default(), &mut found)?;
    Ok(found)
}

fn visit(
    value: &Value,
    role: Option<Role>,
    place: &Place,
    found: &mut Vec<(Role, Place)>,
) -> Result<(), (Place, &'static str)> {
    if role == Some(Role::Chart) && value.is_object() || value["kind"] == "HelmChartInflationGenerator" {
        found.push((Role::Chart, place.clone()));
    } else if let Some(role) = role.filter(|_| value.as_str().is_some_and(|it| !it.is_empty())) {
        found.push((role, place.clone()));
    }
    for (index, item) in items(value).enumerate() {
        let place = Place {
            pointer: format!("{}/{index}", place.pointer),
            path: format!("{}[{index}]", place.path),
        };
        visit(item, role, &place, found)?;
    }
    let mut seen = std::collections::BTreeSet::new();
    for (key, child) in entries(value) {
        let name = fold_case(key);
        let place = Place {
            pointer: format!("{}/{}", place.pointer, key.replace('~', "~0").replace('/', "~1")),
            path: format!("{}.{key}", place.path),
        };
        let role = match &*name {
            _ if !seen.insert(name.clone()) => return Err((place, "it is set twice, in different case")),
            "helmchartinflationgenerator" => return Err((place, "it is not supported; use helmCharts")),
            "resources" | "bases" | "components" => Some(Role::Resource),
            "path" | "env" | "envs" | "crds" | "configurations" | "targetfilepath" | "valuesfile" => {
                Some(Role::File)
            }
            "files" => Some(Role::KeyedFile),
            "paths" | "patchesstrategicmerge" => Some(Role::Patch),
            "generators" | "transformers" | "validators" => Some(Role::Plugin),
            "additionalvaluesfiles" => Some(Role::HelmValues),
            "helmcharts" => Some(Role::Chart),
            _ if role == Some(Role::Unknown) => role,
            "configmapgenerator" | "secretgenerator" | "helmglobals" | "items" | "openapi" | "patches"
            | "patchesjson6902" | "replacements" => None,
            _ if OTHER_FIELDS.split(' ').any(|it| it == name) => continue,
            _ => Some(Role::Unknown),
        };
        visit(child, role, &place, found)?;
    }
    Ok(())
}
