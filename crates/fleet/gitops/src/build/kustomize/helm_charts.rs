//! Puts the charts of a kustomization where kustomize looks for them, so that it pulls none.

use std::path::{Path, PathBuf};

use adoption::{Describe as _, Finding};
use fleet_api::annotations::IGNORE_FIELDS;
use fleet_api::feed::Feed;
use helm_plan::archive;
use machinery::json::text;
use serde_json::Value;

use super::collect::{Collector, Scope};
use super::fields::field;
use super::{MAX_INPUT_BYTES, Stage, too_large};
use crate::build::charts::sanitize;
use crate::build::files::Files;

/// The beginnings of their names.
const RANDOM_FUNCTIONS: [&str; 8] = [
    "randA",
    "randBytes",
    "randNumeric",
    "uuidv4",
    "genCA",
    "genPrivateKey",
    "genSelfSigned",
    "htpasswd",
];

/// Returns a warning for each object in which two builds of the same files differ.
pub(super) fn generated(first: &[u8], second: &[u8]) -> impl Iterator<Item = String> + use<> {
    let [first, second] = [first, second].map(|it| crate::build::parse("", it).unwrap_or_default());
    first.into_iter().zip(second).filter(|it| it.0 != it.1).map(|it| {
        format!(
            "{}: its chart generates a new value at each build; set it in the values, or use {IGNORE_FIELDS}",
            Feed::from_object(&it.0)
        )
    })
}

fn read_chart(repo: &Files, directory: &Path) -> Result<archive::Files, Finding> {
    let (mut files, mut bytes) = (archive::Files::new(), 0);
    for path in repo.walk(directory, |_| true)? {
        let (name, content) = (path.strip_prefix(directory).unwrap_or(&path), repo.read(&path)?);
        bytes += content.len();
        if bytes > MAX_INPUT_BYTES {
            return Err(too_large());
        }
        files.insert(name.to_string_lossy().into_owned(), content);
    }
    Ok(files)
}

impl Stage {
    /// Refuses a file that [`sanitize`] has removed from a chart, if another field has added it again.
    pub(super) fn check_chart_files(&self) -> Result<(), Finding> {
        let is_subchart = |it: &Path| {
            it.parent()
                .is_some_and(|it| it.ends_with("charts") || self.links.values().any(|target| target == it))
        };
        let is_unsafe = |it: &&PathBuf| {
            it.ends_with("values.schema.json") || it.to_string_lossy().ends_with("tgz") && is_subchart(it)
        };
        let found = self
            .files
            .keys()
            .chain(self.links.keys())
            .filter(|_| self.has_charts)
            .find(is_unsafe);
        found.map_or(Ok(()), |it| {
            Err("a build with charts cannot use a chart's schema or archive as a file".in_file(self.name(it)))
        })
    }
}

impl Collector {
    /// Adds an entry of `helmCharts`, or the chart of a HelmChartInflationGenerator.
    pub(super) fn chart(&mut self, scope: &Scope, chart: &Value, globals: &Value) -> Result<(), Finding> {
        let globals = if chart["kind"].is_string() { chart } else { globals };
        let scalar = |it: &Value| {
            it.as_number()
                .map_or_else(|| text(it).to_owned(), ToString::to_string)
        };
        let [name, repo, version, release] =
            ["name", "repo", "version", "releasename"].map(|it| scalar(field(chart, it)));
        let home = Some(text(field(globals, "charthome")))
            .filter(|it| !it.is_empty())
            .unwrap_or("charts");
        if !field(globals, "confighome").is_null() {
            return Err("configHome is not supported, because Helm would load plugins from it".into());
        } else if name.is_empty() || release.starts_with('-') {
            return Err(format!("name {name:?} or releaseName {release:?} is not valid").into());
        }
        let versioned = if repo.is_empty() || version.is_empty() {
            String::new()
        } else {
            format!("{name}-{version}")
        };
        let directory = scope.join(format!("{home}/{versioned}/{name}"))?;
        let files = if repo.contains("://")
            && (!scope.repo.is_dir(&directory)
                || scope.repo.uncommitted.iter().any(|it| directory.starts_with(it)))
        {
            let version = if version.is_empty() && *field(chart, "devel") == true {
                ">0.0.0-0"
            } else {
                &version
            };
            archive::unpack(&scope.repo.remotes.chart(&repo, &name, version)?).map_err(|it| it.to_string())?
        } else {
            read_chart(&scope.repo, &directory)?
        };
        self.stage.has_charts = true;
        for (name, content) in sanitize(files)? {
            let text = String::from_utf8_lossy(&content);
            self.stage.may_generate |= RANDOM_FUNCTIONS.iter().any(|it| text.contains(it));
            let staged = self.place(scope, &directory.join(&name));
            if name
                .split('/')
                .any(|it| ["templates", "crds", "values.yaml"].contains(&it))
            {
                self.stage.parsed.insert(staged.clone());
            }
            self.add_file(staged, content)?;
        }
        Ok(())
    }
}
