//! Builds the sources of an Application.

#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::sources::Source;
use machinery::json::{items, strings, text};
use machinery::meta;
use machinery::patch::merge_patch;
use serde_json::{Value, json};

use super::{API_VERSION, APPLICATION, Cluster, given, glob, instance, parse_yaml};
use crate::request::{Artifact, Origin, Output, Repository, clean, normalize};
use crate::scope::{Scope, Stop};
use crate::{Built, Describe as _, Finding, Request, fields};

/// Returns an Application's sources, each with its field.
pub(super) fn sources(application: &Value) -> Vec<(String, &Value)> {
    let spec = &application["spec"];
    let all = Vec::from_iter(
        items(&spec["sources"])
            .enumerate()
            .map(|it| (format!("spec.sources[{}]", it.0), it.1)),
    );
    if all.is_empty() {
        vec![("spec.source".to_owned(), &spec["source"])]
    } else {
        all
    }
}

/// Returns the name by which Argo CD tracks an Application's objects.
pub(super) fn instance_name(application: &Value, root: &Value) -> String {
    match (meta::namespace(application), meta::name(application)) {
        (namespace, name) if namespace == instance::namespace(root) => name.to_owned(),
        (namespace, name) => format!("{namespace}_{name}"),
    }
}

/// A repository or chart at one revision.
pub(super) struct Checkout<'a> {
    pub(super) scope: &'a Scope<'a>,
    origin: Origin,
    /// What its builds have read and resolved.
    pub(super) log: RefCell<Built>,
}

impl<'a> Checkout<'a> {
    pub(super) fn new(scope: &'a Scope<'a>, url: &str, revision: &str, chart: Option<&str>) -> Self {
        let (revision, followed) = (
            if revision == "HEAD" { "" } else { revision },
            Source::view(scope.root).spec().reference().unwrap_or_default(),
        );
        let short = scope.reference.splitn(3, '/').last().unwrap_or_default();
        // A working copy or a pinned commit has no ref, and stands for the default branch.
        let is_default = (revision.is_empty() || short.is_empty())
            && [revision, short]
                .iter()
                .all(|it| ["", "main", "master"].contains(it));
        let other = |url: String| Repository {
            url,
            reference: revision.to_owned(),
            secrets: Vec::new(),
            insecure: false,
            source_repos: None,
            project: String::new(),
        };
        let origin = match chart {
            Some(name) if url.contains("://") => Origin::Chart(other(url.to_owned()), name.to_owned()),
            Some(name) => Origin::Chart(other(format!("oci://{url}")), name.to_owned()),
            None if normalize(url) != normalize(scope.url()) => Origin::Other(other(url.to_owned())),
            None if is_default || [followed, short, scope.reference].contains(&revision) => Origin::Root,
            None => Origin::RootAt(revision.to_owned()),
        };
        Self {
            scope,
            origin,
            log: RefCell::default(),
        }
    }

    fn of(scope: &'a Scope<'a>, source: &Value, project: &str, source_repos: Option<&[String]>) -> Self {
        let mut checkout = Self::new(
            scope,
            text(&source["repoURL"]),
            text(&source["targetRevision"]),
            given(&source["chart"]),
        );
        if let Origin::Other(repository) | Origin::Chart(repository, _) = &mut checkout.origin {
            repository.source_repos = source_repos.map(<[String]>::to_vec);
            project.clone_into(&mut repository.project);
        }
        checkout
    }

    pub(super) fn build(&self, path: &str, output: Output) -> Result<Arc<Built>, Stop> {
        let artifact = Artifact {
            origin: self.origin.clone(),
            is_whole: true,
            ..Artifact::default()
        };
        let built = self.scope.build(Request {
            artifact,
            path: path.to_owned(),
            output,
        })?;
        self.log.borrow_mut().add_inputs(&built);
        Ok(built)
    }

    /// Returns the paths of the files in a directory, relative to it.
    pub(super) fn list(&self, directory: &str, is_recursive: bool) -> Result<BTreeSet<String>, Stop> {
        Ok(
            strings(&self.build(directory, Output::Names { is_recursive })?.objects[0])
                .map(str::to_owned)
                .collect(),
        )
    }

    /// Returns the text of each file, which is empty for a directory and `None` if it is missing.
    pub(super) fn read(&self, paths: Vec<String>) -> Result<Vec<Option<String>>, Stop> {
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        Ok(items(&self.build("", Output::Texts(paths))?.objects[0])
            .map(|it| it.as_str().map(str::to_owned))
            .collect())
    }
}

/// One source of an Application.
pub(super) struct Builder<'a> {
    pub(super) application: &'a Value,
    pub(super) cluster: Option<&'a Cluster>,
    pub(super) source: Value,
    pub(super) path: String,
    pub(super) checkout: &'a Checkout<'a>,
    /// The `ref` and checkout of each source.
    pub(super) all: &'a [(&'a str, Checkout<'a>)],
}

/// Returns the objects of all sources.
pub(super) fn build(
    application: &Value,
    cluster: Option<&Cluster>,
    source_repos: Option<&[String]>,
    scope: &Scope<'_>,
) -> Result<Built, Stop> {
    let (sources, mut result) = (sources(application), Built::default());
    let all = Vec::from_iter(sources.iter().map(|it| {
        (
            text(&it.1["ref"]),
            Checkout::of(scope, it.1, text(&application["spec"]["project"]), source_repos),
        )
    }));
    for ((field, source), (_, checkout)) in sources.iter().zip(&all) {
        let path = match (given(&source["chart"]), given(&source["path"])) {
            (Some(_), _) => String::new(),
            (None, Some(path)) => clean(path),
            (None, None) if given(&source["ref"]).is_some() => continue,
            (None, None) => return Err("it needs a path or a chart".at(field).into()),
        };
        let url = text(&source["repoURL"]);
        if url.is_empty() || url.contains("{{") || url.contains("<no value>") {
            let remedy = "if an ApplicationSet takes it from a cluster's annotation, copy that with `tombolo clusters copy-from-argocd`";
            return Err(format!("{url:?} is not a URL")
                .remedy(remedy)
                .at(format!("{field}.repoURL"))
                .into());
        }
        let built = Builder {
            application,
            cluster,
            source: Value::clone(source),
            path,
            checkout,
            all: &all,
        }
        .build()
        .at(field)?;
        result.objects.extend_from_slice(&built.objects);
        result.positions.extend_from_slice(&built.positions);
    }
    all.iter().for_each(|it| result.add_inputs(&it.1.log.borrow()));
    Ok(result)
}

impl Builder<'_> {
    /// Returns a path in the repository. One that is absolute starts at its root.
    pub(super) fn resolve(&self, path: &str) -> String {
        if path.starts_with('/') {
            clean(path)
        } else {
            clean(&format!("{}/{path}", self.path))
        }
    }

    pub(super) fn document(&self, name: &str) -> Result<Value, Stop> {
        let content = self.checkout.read(vec![self.resolve(name)])?.pop().flatten();
        match parse_yaml(&content.unwrap_or_default()) {
            Ok(Value::Null) => Ok(json!({})),
            Ok(map @ Value::Object(_)) => Ok(map),
            _ => Err("it is not a YAML map".in_file(self.resolve(name)).into()),
        }
    }

    /// Replaces the variables of Argo CD's build environment. Any other becomes empty, and `$$` a dollar sign.
    pub(super) fn substitute(&self, mut rest: &str) -> Result<String, Finding> {
        let (spec, mut result) = (&self.application["spec"], String::new());
        let own = instance_name(self.application, self.checkout.scope.root);
        while let Some((before, after)) = rest.split_once('$') {
            let length = if after.starts_with(|it: char| it.is_ascii_digit() || "$*#@!?-".contains(it)) {
                1
            } else {
                after
                    .find(|it: char| !it.is_ascii_alphanumeric() && it != '_')
                    .unwrap_or(after.len())
            };
            let (name, after) = after
                .strip_prefix('{')
                .and_then(|it| it.split_once('}'))
                .unwrap_or(after.split_at(length));
            let value = match name.strip_prefix("ARGOCD_APP_") {
                Some("NAME") => &own,
                Some("NAMESPACE") => text(&spec["destination"]["namespace"]),
                Some("PROJECT_NAME") => text(&spec["project"]),
                Some("SOURCE_PATH") => text(&self.source["path"]),
                Some("SOURCE_REPO_URL") => text(&self.source["repoURL"]),
                Some("SOURCE_TARGET_REVISION") => text(&self.source["targetRevision"]),
                Some(it) if it.starts_with("REVISION") => {
                    return Err(format!("the variable {name} is not supported").remedy("commit the value"));
                }
                None if ["", "$"].contains(&name) => "$",
                Some(_) | None => "",
            };
            result.extend([before, value]);
            rest = after;
        }
        Ok(result + rest)
    }

    fn build(mut self) -> Result<Arc<Built>, Stop> {
        let names = self.checkout.list(&self.path, false)?;
        let own = format!(
            ".argocd-source-{}.yaml",
            instance_name(self.application, self.checkout.scope.root)
        );
        for name in [".argocd-source.yaml", &own]
            .into_iter()
            .filter(|it| names.contains(*it))
        {
            let patch = self.document(name)?;
            merge_patch(&mut self.source, &patch);
            let merged = json!({"apiVersion": API_VERSION, "kind": APPLICATION, "spec": {"project": "", "destination": {}, "source": self.source}});
            fields::check(&merged).finish().in_file(self.resolve(name))?;
        }
        let kustomization = ["kustomization.yaml", "kustomization.yml", "Kustomization"]
            .into_iter()
            .find(|it| names.contains(*it));
        let is_set = |it: &Value| {
            machinery::json::entries(it)
                .any(|it| ![json!(null), json!(false), json!(""), json!({}), json!([])].contains(it.1))
        };
        match (
            ["helm", "kustomize", "directory"].map(|it| is_set(&self.source[it])),
            kustomization,
        ) {
            ([false, _, false], Some(name)) => self.kustomization(name),
            ([false, true, false], None) => Err(format!("{} has no kustomization.yaml", self.path)
                .at("kustomize")
                .into()),
            ([is_chart, false, false], _) if is_chart || names.contains("Chart.yaml") => {
                self.chart().at("helm")
            }
            ([false, false, _], _) => self.directory(),
            _ => Err("only one of helm, kustomize and directory may be set".into()),
        }
    }

    fn directory(&self) -> Result<Arc<Built>, Stop> {
        let settings = &self.source["directory"];
        // Two stars are not special, so `**/` needs a directory.
        let pattern = |field| {
            given(&settings[field])
                .map(|it| glob(&it.replace("**", "*"), false).at(format!("directory.{field}")))
                .transpose()
        };
        let (include, exclude) = (pattern("include")?, pattern("exclude")?);
        let mut names = self.checkout.list(&self.path, settings["recurse"] == true)?;
        names.retain(|name| {
            (settings["disableExtensionFilter"] == true
                || [".yaml", ".yml", ".json", ".jsonnet"]
                    .iter()
                    .any(|it| name.ends_with(it)))
                && include.iter().all(|it| it.is_match(name))
                && !exclude.iter().any(|it| it.is_match(name))
        });
        match names.iter().find(|it| it.ends_with(".jsonnet")) {
            Some(name) => Err("Jsonnet is not supported"
                .remedy("commit what it generates")
                .in_file(self.resolve(name))
                .into()),
            None => self
                .checkout
                .build(&self.path, Output::Manifests(Vec::from_iter(names))),
        }
    }
}
