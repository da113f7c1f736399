//! Completes a directory's HelmCharts and Overrides with the charts and values files that they name in the checkout.

mod annotations;
mod objects;
mod releases;
mod render;
mod requested;
#[cfg(test)]
mod tests;
mod untrusted;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use adoption::{Describe as _, Finding};
use application::source::Directory;
use distribution::cluster_path::ClusterPath;
use distribution::overrides::{scoped, values_files};
use fleet_api::apps::{HELM_CHARTS, HelmChart};
use fleet_api::chart_archive::{self, Archives};
use fleet_api::entry::Digest;
use fleet_api::feed::Feed;
use fleet_api::overrides::{Override, is_override};
use helm_plan::spec::Source;
use serde_json::{Value, json};

pub use self::releases::check_charts;
pub(super) use self::requested::render_packed;
pub(crate) use self::untrusted::sanitize;
use super::files::Files;
use super::inputs::{Inputs, SETTINGS_FILE, UNREAD_SETTINGS, matches, settings_files};
use super::pack::{CHART_FILE, Chart, DEFAULT_VALUES};
use super::per_cluster::Collector;
use super::{Findings, Reader, is_manifest};

/// An object, and the file or the kustomization's directory that it was read from.
pub(crate) type Located = (Value, PathBuf);

fn is_local_chart(object: &Value) -> bool {
    Feed::from_object(object).is_chart() && HelmChart::view(object).spec().options().repo().is_empty()
}

fn feeds<'a>(objects: impl Iterator<Item = &'a Value>, default_namespace: &str) -> Vec<Feed> {
    let mut feeds = Vec::from_iter(objects.map(Feed::from_object));
    for feed in feeds.iter_mut().filter(|it| it.namespace.is_empty()) {
        default_namespace.clone_into(&mut feed.namespace);
    }
    feeds
}

/// Returns whether a template in a values file's path has matched a directory that Helm reads.
fn is_chart_content(repo: &Files, base: &Path, path: &ClusterPath, matched: &str) -> bool {
    let mut entry = base.to_owned();
    path.segments()
        .iter()
        .zip(matched.split('/'))
        .any(|(segment, name)| {
            entry.push(name);
            segment.literal().is_none()
                && ["templates", "charts", "crds"].contains(&name)
                && repo.is_file(&entry.with_file_name(CHART_FILE))
        })
}

/// Renders the charts of all directories, to deliver their objects or to check their marks.
pub(crate) async fn finish(
    reader: &Reader<'_>,
    path: &ClusterPath,
    build: Directory,
) -> Result<Directory, Findings> {
    let build = if build.archives.is_empty() {
        build
    } else if reader.settings.charts_as_objects {
        objects::expand(reader, build).await?
    } else {
        releases::check(reader, build).await?
    };
    if build.per_cluster.is_some() || !build.objects.iter().any(values_files::is_too_large) {
        return Ok(build);
    }
    // Only a list of directories can hold these files. The digest must not depend on where they are stored.
    let (mut all, input_digest) = (Collector::default(), Some(build.digest()));
    all.add(&[path.expand(&Value::Null)?], build, BTreeSet::new())?;
    Ok(Directory {
        input_digest,
        ..all.finish()
    })
}

/// Makes a HelmChart from a chart repository refer to its downloaded archive.
fn download(reader: &Reader<'_>, chart: &mut Value, archives: &mut Archives) -> Result<(), Finding> {
    let source = Source::from_object(chart).map_err(|it| it.to_string())?;
    if HelmChart::view(chart)
        .spec()
        .options()
        .chart_pull_secret()
        .is_present()
        || source.credentials.login.is_some()
    {
        return Err(
            "spec.chartPullSecret and a login in spec.repo are not supported with chartMode: objects"
                .remedy("commit the chart"),
        );
    }
    let archive = reader
        .context
        .remotes
        .chart(&source.repo, &source.chart, &source.version)?;
    let digest = Digest::from_bytes(&archive);
    chart["spec"]["repo"] = json!(chart_archive::repo(&digest));
    archives.insert(digest, archive);
    Ok(())
}

/// The charts of one directory.
pub(crate) struct Charts<'a> {
    reader: &'a Reader<'a>,
    inputs: &'a mut Inputs,
    /// The directory of each HelmChart without a repository, by the object's index.
    local: BTreeMap<usize, PathBuf>,
    /// The files that an Override's `valuesFiles` can name.
    pub(crate) values_files: BTreeSet<PathBuf>,
}

impl<'a> Charts<'a> {
    /// Finds the charts, adds a HelmChart if the directory is itself one, and stores the values files in their Overrides.
    pub(crate) fn find(
        reader: &'a Reader<'a>,
        inputs: &'a mut Inputs,
        objects: &mut Vec<Located>,
    ) -> Result<Self, Findings> {
        let mut charts = Self {
            reader,
            inputs,
            local: BTreeMap::new(),
            values_files: BTreeSet::new(),
        };
        let mut problems = Findings::default();
        for (index, located) in objects.iter().enumerate().filter(|it| is_local_chart(&it.1.0)) {
            let path = HelmChart::view(&located.0).spec().options().chart();
            let directory = charts
                .base(&located.1, path)
                .and_then(|it| reader.repo.resolve(&it.join(path)));
            let note = "without spec.repo, spec.chart is a directory relative to its file";
            let directory = problems.record(directory.within(note).of(&located.0));
            charts.local.extend(directory.map(|it| (index, it)));
        }
        if let Some(directory) = charts
            .inputs
            .own_chart
            .clone()
            .filter(|own| charts.local.values().all(|it| it != own))
        {
            let chart = json!({
                "apiVersion": HELM_CHARTS.api_version(), "kind": HELM_CHARTS.kind,
                "metadata": {"namespace": reader.settings.namespace, "name": reader.settings.name},
                "spec": {"targetNamespace": charts.default_namespace()},
            });
            charts.local.insert(objects.len(), directory.clone());
            objects.push((chart, directory));
        }
        for index in 0..objects.len() {
            if is_override(&objects[index].0)
                && !Override::view(&objects[index].0).spec().values_files().is_empty()
            {
                let contents = charts.read_values(objects, index).of(&objects[index].0);
                objects[index].0["spec"]["valuesFileContents"] = json!(problems.record(contents));
            }
        }
        problems.finish().map(|()| charts)
    }

    fn default_namespace(&self) -> &str {
        self.reader.settings.default_namespace()
    }

    /// Returns the directory of the file in which `text` was written. Of a kustomization's output that is not known, so
    /// its files are searched.
    fn base(&self, origin: &Path, text: &str) -> Result<PathBuf, Finding> {
        if !self.reader.repo.is_dir(origin) {
            return Ok(origin.parent().unwrap_or(origin).to_owned());
        }
        let has_text = |file: &&PathBuf| {
            let bytes = self.reader.repo.read(file).unwrap_or_default();
            application::documents(&bytes, &mut |_| {}).is_ok_and(|all| all.iter().any(|it| names(it, text)))
        };
        let files = self
            .inputs
            .files
            .iter()
            .filter(|it| is_manifest(it))
            .filter(has_text);
        let bases = BTreeSet::from_iter(
            files.filter_map(|it| self.reader.repo.resolve(it).ok()?.parent().map(Path::to_owned)),
        );
        // The text that is in effect was written last, and so nearest to the kustomization.
        if bases.is_empty() || bases.contains(origin) {
            return Ok(origin.to_owned());
        }
        let meanings = BTreeSet::from_iter(
            bases
                .iter()
                .map(|it| it.join(text))
                .map(|it| self.reader.repo.resolve(&it).unwrap_or(it)),
        );
        let first = bases.first().filter(|_| meanings.len() == 1).cloned();
        first.ok_or_else(|| {
            format!("{text:?} is written in several directories, where it means different paths").into()
        })
    }

    /// Returns the text of each file that an Override's `valuesFiles` can name.
    fn read_values(
        &mut self,
        objects: &[Located],
        index: usize,
    ) -> Result<BTreeMap<String, String>, Finding> {
        let (object, origin) = &objects[index];
        let feeds = feeds(objects.iter().map(|it| &it.0), self.default_namespace());
        let target = scoped::check(object, &feeds)?;
        let chart = feeds
            .iter()
            .position(|it| it == target)
            .and_then(|it| self.local.get(&it));
        let (spec, repo, mut contents) = (Override::view(object).spec(), &self.reader.repo, BTreeMap::new());
        for (path, written) in values_files::paths(spec)?.iter().zip(spec.values_files()) {
            let base = chart.cloned().map_or_else(|| self.base(origin, written), Ok)?;
            let mut found = matches(repo, &base, path)?;
            found.retain(|it| repo.is_file(&base.join(it)) && !is_chart_content(repo, &base, path, it));
            if found.is_empty() {
                return Err("not found in the repository"
                    .in_file(base.join(written).display())
                    .at("spec.valuesFiles"));
            }
            for name in found {
                let file = repo.resolve(&base.join(&name))?;
                let failed = |problem: String| problem.in_file(file.display());
                let text =
                    machinery::encoding::decode(&repo.read(&file)?).map_err(|it| failed(it.to_string()))?;
                values_files::parse(&text).map_err(failed)?;
                contents.insert(name, text.to_string());
                self.inputs.files.insert(file.clone());
                self.values_files.insert(file);
            }
        }
        Ok(contents)
    }

    /// Packs the charts, and makes their HelmCharts refer to the archives.
    pub(crate) async fn pack(self, objects: &mut [Located]) -> Result<Archives, Findings> {
        let (mut archives, reader) = (Archives::new(), self.reader);
        let mut problems = Findings::default();
        for (object, _) in objects.iter_mut().filter(|_| reader.settings.charts_as_objects) {
            if Feed::from_object(object).is_chart() && !is_local_chart(object) {
                problems.record(download(reader, object, &mut archives).of(object));
            }
        }
        for (index, directory) in self.local {
            let object = &mut objects[index].0;
            let options = HelmChart::view(object).spec().options();
            let mut omitted =
                BTreeSet::from_iter(self.values_files.iter().chain(&*reader.repo.uncommitted).cloned());
            omitted.retain(|it| !it.ends_with(CHART_FILE) && *it != directory.join(DEFAULT_VALUES));
            let settings = directory.join(SETTINGS_FILE);
            if self.inputs.own_chart.as_ref() == Some(&directory) {
                omitted.extend(settings_files(&reader.repo, &directory));
            } else if reader.repo.is_file(&settings) && !omitted.contains(&settings) {
                self.inputs
                    .warnings
                    .insert(format!("{}: {UNREAD_SETTINGS}", settings.display()));
            }
            omitted.insert(settings);
            let plain_http = options.plain_http() == Some(true);
            let packed = reader
                .pack(Chart {
                    root: reader.repo.root.clone(),
                    directory,
                    omitted,
                    plain_http,
                })
                .await;
            let Some(packed) = problems.record(packed) else {
                continue;
            };
            let problem = match options.version() {
                Some(version) if version != packed.version => format!(
                    "spec.version is {version:?}, but its directory has {:?}",
                    packed.version
                )
                .remedy("remove the field"),
                _ if options.chart_pull_secret().is_present() => "spec.chartPullSecret needs spec.repo"
                    .remedy("commit a dependency that needs credentials to charts/"),
                Some(_) | None => {
                    packed.write_to(&mut object["spec"]);
                    self.inputs.files.extend(packed.files);
                    self.inputs.warnings.extend(packed.warnings);
                    archives.insert(packed.digest, packed.archive);
                    continue;
                }
            };
            problems.add(problem.of(object));
        }
        let unused = self
            .inputs
            .charts
            .iter()
            .filter(|it| !self.inputs.files.contains(&it.join(CHART_FILE)));
        let advice = "this chart is not delivered; name it in a HelmChart's spec.chart, or make it the path of a Source";
        let warnings = Vec::from_iter(unused.map(|it| format!("{}: {advice}", it.display())));
        self.inputs.warnings.extend(warnings);
        problems.finish().map(|()| archives)
    }
}

/// Returns whether a document has `text` as a chart or values file.
fn names(document: &Value, text: &str) -> bool {
    HelmChart::view(document).spec().options().chart() == text
        || Override::view(document)
            .spec()
            .values_files()
            .iter()
            .any(|it| it == text)
}
