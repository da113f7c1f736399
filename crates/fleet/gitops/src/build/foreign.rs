//! Finds the settings of Flux and Argo CD for a directory, which a Source does not apply. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use machinery::json::{items, text};
use machinery::meta;
use serde_json::Value;

pub(crate) const FLUX_DOMAIN: &str = "toolkit.fluxcd.io/";
/// The fields of a definition that change what is built or deleted.
const FLUX_SETTINGS: [&str; 10] = [
    "commonMetadata",
    "components",
    "images",
    "namePrefix",
    "nameSuffix",
    "patches",
    "patchesJson6902",
    "patchesStrategicMerge",
    "postBuild",
    "targetNamespace",
];
const ARGO_SETTINGS: [&str; 5] = [
    "helm",
    "kustomize",
    "plugin",
    "directory.include",
    "directory.exclude",
];

/// What a repository's Kustomizations, Applications and ApplicationSets say about its directories.
#[derive(Default)]
pub(crate) struct Definitions {
    /// Whether any manifest has one of Flux's kinds or marks.
    pub(crate) has_flux: bool,
    warnings: BTreeMap<PathBuf, BTreeSet<String>>,
    /// The paths that have variables.
    templates: BTreeSet<PathBuf>,
}

fn is_variable(segment: &std::ffi::OsStr) -> bool {
    segment.as_encoded_bytes().contains(&b'{')
}

fn present<'a>(value: &Value, fields: &[&'a str]) -> Vec<&'a str> {
    fields
        .iter()
        .copied()
        .filter(|it| !it.split('.').fold(value, |value, key| &value[key]).is_null())
        .collect()
}

impl Definitions {
    pub(crate) fn add_file(&mut self, file: &Path, bytes: &[u8]) {
        let content = machinery::encoding::decode_lossy(bytes);
        self.has_flux = self.has_flux || content.contains(FLUX_DOMAIN);
        if !content.contains("kustomize.toolkit.fluxcd.io/v") && !content.contains("argoproj.io/v") {
            return;
        }
        for object in application::documents(bytes, &mut |_| {}).unwrap_or_default() {
            let spec = &object["spec"];
            match (&*meta::gvk(&object).group, meta::kind(&object)) {
                // One without a sourceRef and a path is a patch.
                ("kustomize.toolkit.fluxcd.io", "Kustomization")
                    if !present(spec, &["sourceRef", "path"]).is_empty() =>
                {
                    let mut fields = present(spec, &FLUX_SETTINGS);
                    fields.extend((spec["prune"] == false).then_some("prune: false"));
                    self.add(file, &object, text(&spec["path"]), &fields);
                }
                ("argoproj.io", "Application" | "ApplicationSet") => {
                    let spec = spec["template"].get("spec").unwrap_or(spec);
                    for source in items(&spec["sources"])
                        .chain([&spec["source"]])
                        .filter(|it| it["path"].is_string())
                    {
                        let fields = [
                            present(source, &ARGO_SETTINGS),
                            present(spec, &["ignoreDifferences", "syncPolicy.syncOptions"]),
                        ];
                        self.add(file, &object, text(&source["path"]), &fields.concat());
                    }
                }
                _ => {}
            }
        }
    }

    fn add(&mut self, file: &Path, object: &Value, path: &str, fields: &[&str]) {
        let path = PathBuf::from_iter(path.split('/').filter(|it| !["", "."].contains(it)));
        if fields.is_empty() {
            return;
        } else if path.iter().any(is_variable) && !path.iter().all(is_variable) {
            self.templates.insert(path.clone());
        }
        let tool = if meta::kind(object) == "Kustomization" {
            "flux"
        } else {
            "argocd"
        };
        let warning = format!(
            "{}: {} {} has settings for this path that a Source does not apply: {}; a Source with --from {tool} applies them",
            file.display(),
            meta::kind(object),
            meta::name(object),
            fields.join(", ")
        );
        self.warnings.entry(path).or_default().insert(warning);
    }

    /// Returns the warnings for a directory, which is relative to the root.
    pub(crate) fn warnings(&self, directory: &Path) -> Vec<String> {
        let matches = |path: &&Path| {
            path.iter().count() == directory.iter().count()
                && path
                    .iter()
                    .zip(directory)
                    .all(|it| is_variable(it.0) || it.0 == it.1)
        };
        let paths = self
            .templates
            .iter()
            .map(PathBuf::as_path)
            .filter(matches)
            .chain([directory]);
        paths
            .filter_map(|it| self.warnings.get(it))
            .flatten()
            .cloned()
            .collect()
    }
}
