//! Packs a chart's directory with its dependencies. Helm is needed only for a dependency from a repository.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use adoption::{Describe as _, Finding};
use fleet_api::chart_archive::{self, MAX_ARCHIVE_BYTES};
use fleet_api::entry::Digest;
use helm::Helm;
use helm_plan::archive::{self, UNPACKED_LIMIT};
use helm_plan::spec::Source;
use machinery::json::{items, text};
use runtime::CancellationToken;
use serde_json::{Value, json};

use super::Findings;
use super::files::Files;
use super::inputs::{UNREAD_SETTINGS, patterns, settings_files};
use crate::remotes::Remotes;
use crate::tool;

pub(crate) const CHART_FILE: &str = "Chart.yaml";
pub(crate) const DEFAULT_VALUES: &str = "values.yaml";
/// Stops dependencies that form a cycle.
const MAX_DEPTH: usize = 32;
const MAX_FILES: usize = 20_000;

/// A chart that is ready to be stored on the hub.
#[derive(Debug, Clone)]
pub struct Packed {
    pub digest: Digest,
    pub archive: Arc<[u8]>,
    name: String,
    pub(crate) version: String,
    /// The files that were read.
    pub(crate) files: BTreeSet<PathBuf>,
    pub warnings: Vec<String>,
}

impl Packed {
    /// Makes a HelmChart's `spec` refer to this chart.
    pub fn write_to(&self, spec: &mut Value) {
        let fields =
            json!({"repo": chart_archive::repo(&self.digest), "chart": self.name, "version": self.version});
        machinery::patch::merge_patch(spec, &fields);
    }
}

/// What to pack.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chart {
    /// No link or dependency may leave this canonical directory.
    pub root: PathBuf,
    pub directory: PathBuf,
    /// The files and directories to leave out, as canonical paths.
    pub omitted: BTreeSet<PathBuf>,
    /// Whether the OCI registries of its dependencies speak plain HTTP.
    pub plain_http: bool,
}

#[derive(Default)]
struct Collected {
    repo: Files,
    files: archive::Files,
    read: BTreeSet<PathBuf>,
    bytes: usize,
    /// The dependencies to pull, each with its place in the archive.
    remote: Vec<(String, Source)>,
    /// Each warning, with its file.
    warnings: BTreeMap<String, PathBuf>,
}

fn parse(files: &archive::Files, path: &str) -> Result<Value, Finding> {
    let text =
        machinery::encoding::decode(files.get(path).map_or(&[], |it| it)).map_err(|it| it.to_string())?;
    codec::yaml::parse_one(&text).map_err(|error| error.to_string().into())
}

fn version_of(value: &Value) -> String {
    let version = &value["version"];
    version
        .as_number()
        .map_or_else(|| text(version).to_owned(), ToString::to_string)
}

/// Returns whether a chart's version is in a dependency's range. Without a range, any is.
fn satisfies(version: &str, range: &str) -> bool {
    let padding = if version.contains('.') { "" } else { ".0" };
    range.is_empty()
        || gotemplate::highest_version(range, [&*format!("{version}{padding}")].into_iter()).is_some()
}

impl Collected {
    fn add(&mut self, name: String, content: Vec<u8>) -> Result<(), Finding> {
        self.bytes += content.len();
        self.files.insert(name, content);
        if self.bytes as u64 > UNPACKED_LIMIT {
            return Err(format!("its files are larger than {} MiB", UNPACKED_LIMIT >> 20).into());
        } else if self.files.len() > MAX_FILES {
            return Err(format!("it has more than {MAX_FILES} files").into());
        }
        Ok(())
    }

    /// Helm would install ciphertext as it is. Other than in a Secret or ConfigMap, it may be unused, or meant for an operator.
    fn check_ciphertext(&mut self, file: &Path, name: &str, content: &[u8]) -> Result<(), Finding> {
        let text = String::from_utf8_lossy(content);
        if application::manifest::marks::refuse_ciphertext(&json!({"file": text})).is_ok() {
            return Ok(());
        }
        let problem = "it is encrypted with SOPS, and a chart's files are not decrypted"
            .remedy("deliver it beside the chart");
        if name.contains("templates/")
            && text
                .lines()
                .any(|it| ["kind: Secret", "kind: ConfigMap"].contains(&it.trim_end()))
        {
            return Err(problem.in_file(file.display()));
        }
        self.warnings.insert(problem.to_string(), file.to_owned());
        Ok(())
    }

    /// Adds a directory's files as `helm package` would, under `prefix`.
    fn add_files(&mut self, chart: &Chart, directory: &Path, prefix: &str) -> Result<(), Finding> {
        let ignored = patterns(&self.repo, directory, ".helmignore")?;
        let name_of = |entry: &Path| {
            entry
                .strip_prefix(directory)
                .unwrap_or(entry)
                .to_string_lossy()
                .into_owned()
        };
        let is_wanted = |entry: &Path| {
            let is_hidden_template = name_of(entry)
                .strip_prefix("templates/.")
                .is_some_and(|it| !it.contains('/'));
            let is_ignored = ignored
                .as_ref()
                .is_some_and(|it| it.matched(entry, self.repo.is_dir(entry)).is_ignore());
            !(is_ignored || is_hidden_template || chart.omitted.contains(entry))
        };
        for entry in self.repo.walk(directory, is_wanted)? {
            let (name, path) = (name_of(&entry), self.repo.resolve(&entry)?);
            if name == DEFAULT_VALUES || !chart.omitted.contains(&path) {
                let content = self.repo.read(&path)?;
                self.check_ciphertext(&entry, &name, &content)?;
                self.add(format!("{prefix}{name}"), content)?;
                self.read.extend([entry, path]);
            }
        }
        Ok(())
    }

    /// Returns the versions of a dependency that the chart at `prefix` has in its `charts`.
    fn subchart_versions(&self, prefix: &str, name: &str) -> Result<Vec<String>, Finding> {
        let (below, mut versions) = (format!("{prefix}charts/"), Vec::new());
        for (path, content) in &self.files {
            // Helm ignores these names.
            let entry = path.strip_prefix(&below).filter(|it| !it.starts_with(['_', '.']));
            let metadata = match entry.map(|it| it.split_once('/')) {
                Some(Some((_, CHART_FILE))) => parse(&self.files, path),
                Some(None) if Path::new(path).extension().is_some_and(|it| it == "tgz") => {
                    archive::unpack(content)
                        .map_err(|it| it.to_string().into())
                        .and_then(|it| parse(&it, CHART_FILE))
                }
                Some(_) | None => continue,
            };
            let metadata = metadata.within(&path[prefix.len()..])?;
            versions.extend((metadata["name"] == name).then(|| version_of(&metadata)));
        }
        Ok(versions)
    }

    /// Returns whether a dependency is in `charts`. In another version Helm installs it too, but ignores its alias.
    fn has_subchart(&mut self, directory: &Path, prefix: &str, dependency: &Value) -> Result<bool, Finding> {
        let (name, range) = (text(&dependency["name"]), version_of(dependency));
        if range.is_empty() && dependency["alias"].is_string() {
            let warning = format!("dependency {name:?}: Helm ignores its alias, because it has no version");
            self.warnings.insert(warning, directory.join(CHART_FILE));
        }
        let versions = self.subchart_versions(prefix, name)?;
        if !versions.is_empty() && !versions.iter().any(|it| satisfies(it, &range)) {
            let problem = format!(
                "dependency {name:?}: charts/ has version {}, which does not satisfy {range:?}",
                versions.join(", ")
            )
            .remedy("run `helm dependency update`");
            if dependency["alias"].is_string() {
                return Err(problem);
            }
            self.warnings
                .insert(problem.to_string(), directory.join(CHART_FILE));
        }
        Ok(!versions.is_empty())
    }

    /// Adds a chart and the dependencies that its `charts` lacks. Returns its `Chart.yaml`.
    fn add_chart(&mut self, chart: &Chart, directory: &Path, prefix: &str) -> Result<Value, Finding> {
        if !self.repo.is_file(&directory.join(CHART_FILE)) {
            return Err(format!("not a chart, because it has no {CHART_FILE}").in_file(directory.display()));
        } else if prefix.matches("charts/").count() > MAX_DEPTH {
            return Err("its dependencies form a cycle".in_file(directory.display()));
        }
        self.add_files(chart, directory, prefix)?;
        let file = |name| directory.join(name).display().to_string();
        let [metadata, requirements, lock, old_lock] =
            [CHART_FILE, "requirements.yaml", "Chart.lock", "requirements.lock"]
                .map(|name| parse(&self.files, &format!("{prefix}{name}")).in_file(file(name)));
        let (metadata, requirements, locks) = (metadata?, requirements?, [lock?, old_lock?]);
        let values = self.files.get(&format!("{prefix}{DEFAULT_VALUES}"));
        let values = machinery::encoding::decode_lossy(values.map_or(&[], |it| it));
        application::manifest::marks::refuse_ciphertext(&json!({"values": values}))
            .in_file(file(DEFAULT_VALUES))?;
        let listed = items(&metadata["dependencies"]).chain(items(&requirements["dependencies"]));
        let mut missing = BTreeSet::new();
        for it in listed {
            if !self
                .has_subchart(directory, prefix, it)
                .in_file(file(CHART_FILE))?
            {
                missing.insert((text(&it["name"]), text(&it["repository"]), version_of(it)));
            }
        }
        for (index, (name, repository, range)) in missing.into_iter().enumerate() {
            let failed = |it: Finding| {
                it.within(format!("dependency {name:?}"))
                    .in_file(file(CHART_FILE))
            };
            let place = format!("{prefix}charts/dependency-{index}/");
            if let Some(path) = repository.strip_prefix("file://") {
                let added = self.add_chart(
                    chart,
                    &self.repo.resolve(&directory.join(path)).map_err(failed)?,
                    &place,
                )?;
                if added["name"] != name {
                    return Err(failed(format!("{path} holds the chart {}", added["name"]).into()));
                }
                let version = version_of(&added);
                if !satisfies(&version, &range) {
                    return Err(failed(
                        format!("{path} has version {version}, which does not satisfy {range:?}").into(),
                    ));
                }
                continue;
            } else if !repository.contains("://") {
                return Err(failed(
                    "it is not in charts/, so its repository must be a URL or begin with file://".into(),
                ));
            }
            let locked = locks.iter().flat_map(|it| items(&it["dependencies"]));
            let locked = locked.filter(|it| it["name"] == name && it["repository"] == repository);
            let version =
                gotemplate::highest_version(&range, locked.map(|it| text(&it["version"]))).unwrap_or(&range);
            let spec =
                json!({"repo": repository, "chart": name, "version": version, "plainHTTP": chart.plain_http});
            let source = Source::from_object(&json!({"spec": spec}))
                .map_err(|error| failed(error.to_string().into()))?;
            self.remote.push((place, source));
        }
        Ok(metadata)
    }
}

impl Chart {
    /// # Errors
    /// Names the file or dependency that cannot be read.
    pub async fn pack(self, helm: &Helm) -> Result<Packed, Findings> {
        let repo = Files::on_disk(&self.root, Vec::new());
        self.pack_from(repo, helm, None).await
    }

    /// Dependencies come through `remotes`, or else Helm pulls them from any host.
    pub(crate) async fn pack_from(
        self,
        repo: Files,
        helm: &Helm,
        remotes: Option<&Remotes>,
    ) -> Result<Packed, Findings> {
        self.pack_with_values(None, repo, helm, remotes).await
    }

    /// `values` replaces the chart's `values.yaml`.
    pub(crate) async fn pack_with_values(
        self,
        values: Option<String>,
        repo: Files,
        helm: &Helm,
        remotes: Option<&Remotes>,
    ) -> Result<Packed, Findings> {
        let title = self.directory.display().to_string();
        let failed = |it: Finding| it.in_file(&title);
        let (mut collected, metadata) = tool::blocking(move || {
            let mut collected = Collected {
                repo,
                ..Collected::default()
            };
            let metadata = collected.add_chart(&self, &self.directory, "")?;
            if let Some(values) = values {
                collected.add(DEFAULT_VALUES.to_owned(), values.into())?;
            }
            let mut unread =
                settings_files(&collected.repo, &self.directory).filter(|it| !self.omitted.contains(it));
            collected
                .warnings
                .extend(unread.next().map(|it| (UNREAD_SETTINGS.to_owned(), it)));
            Ok::<_, Finding>((collected, metadata))
        })
        .await?;
        let (name, version) = (text(&metadata["name"]).to_owned(), version_of(&metadata));
        if name.is_empty() || version.is_empty() {
            return Err(failed(format!("its {CHART_FILE} needs a name and a version").into()).into());
        }
        let mut problems = Findings::default();
        for (place, source) in std::mem::take(&mut collected.remote) {
            let failed = |it: Finding| {
                failed(it.within(format!(
                    "cannot pull the dependency {} from {}",
                    source.chart, source.repo
                )))
            };
            let pulled = if let Some(remotes) = remotes {
                remotes.chart(&source.repo, &source.chart, &source.version)
            } else {
                if !fleet_api::chart_version::is_exact(&source.version) {
                    collected.repo.mark_volatile();
                }
                let pulled = helm.pull(&source, &CancellationToken::new()).await;
                pulled
                    .map(|it| it.archive[..].into())
                    .map_err(|it| it.to_string().into())
            };
            let Some(pulled) = problems.record(pulled.map_err(failed)) else {
                continue;
            };
            for (path, content) in archive::unpack(&pulled).map_err(|it| failed(it.to_string().into()))? {
                collected.add(format!("{place}{path}"), content).map_err(failed)?;
            }
        }
        problems.finish()?;
        let Collected {
            files,
            read,
            warnings,
            ..
        } = collected;
        let archive = tool::blocking(move || archive::pack(&files).map_err(|it| it.to_string()))
            .await
            .in_file(&title)?;
        if archive.len() > MAX_ARCHIVE_BYTES {
            let limit = MAX_ARCHIVE_BYTES >> 20;
            return Err(failed(
                format!("its archive is larger than {limit} MiB")
                    .remedy("list what it does not need in .helmignore"),
            )
            .into());
        }
        Ok(Packed {
            digest: Digest::from_bytes(&archive),
            archive: archive.into(),
            name,
            version,
            files: read,
            warnings: Vec::from_iter(
                warnings
                    .iter()
                    .map(|(it, file)| format!("{}: {it}", file.display())),
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Returns the paths in the archive of `web` and the warnings, or the error.
    async fn outcome(extra: &[(&str, &str)]) -> (String, Option<Digest>) {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap().join("root");
        let usual = [
            ("../outside", "secret"),
            ("web/Chart.yaml", "\u{feff}name: web\r\nversion: 1.0\r\n"),
            ("web/values-prod.yaml", "a: 1"),
            ("lib/Chart.yaml", "name: lib\nversion: 1.0.0"),
        ];
        for (name, content) in usual.iter().chain(extra) {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            match content.strip_prefix("-> ") {
                Some(target) => std::os::unix::fs::symlink(target, root.join(name)).unwrap(),
                None => fs::write(root.join(name), content).unwrap(),
            }
        }
        let omitted = [root.join("web/values-prod.yaml")].into();
        let chart = Chart {
            directory: root.join("web"),
            root,
            omitted,
            plain_http: false,
        };
        match chart.pack(&Helm::default()).await {
            Ok(it) => (
                format!(
                    "{:?} {:?}",
                    archive::unpack(&it.archive).unwrap().keys(),
                    it.warnings
                ),
                Some(it.digest),
            ),
            Err(error) => (format!("Err: {error}"), None),
        }
    }

    #[tokio::test]
    async fn a_chart_is_packed_from_inside_the_checkout_only() {
        let needs = |name: &str, repository: &str| {
            format!(
                "name: web\nversion: 1.0.0\ndependencies: [{{name: {name}, version: 1.x, repository: '{repository}'}}]"
            )
        };
        let (chart, newer) = ("web/Chart.yaml", "name: lib\nversion: 2.0.0");
        let hub = chart_archive::repo(&Digest::from_bytes(b""));
        for (extra, expected) in [
            (&[][..], r#"["Chart.yaml"]"#),
            (
                &[
                    ("web/.helmignore", "*.md\nci/\n.helmignore"),
                    ("web/a.md", ""),
                    ("web/ci/a", ""),
                ],
                r#"["Chart.yaml"]"#,
            ),
            (
                &[
                    ("web/templates/.a.swp", ""),
                    ("web/alias.yaml", "-> values-prod.yaml"),
                ],
                r#"["Chart.yaml"]"#,
            ),
            (&[("web/files", "-> ../lib")], "files/Chart.yaml"),
            (
                &[("web/files", "-> ../../outside")],
                "web/files: not found in the repository",
            ),
            (&[("web/loop", "-> .")], "cycle"),
            (&[("web/values.yaml", "a: ENC[AES256_GCM,data:x]")], "SOPS"),
            (&[(chart, "name: web")], "needs a name and a version"),
            (&[(chart, "name: [")], "web/Chart.yaml: yaml: line"),
            (
                &[(chart, &needs("lib", "file://../lib"))],
                "charts/dependency-0/Chart.yaml",
            ),
            (
                &[(chart, &needs("db", "file://../lib"))],
                r#"holds the chart "lib""#,
            ),
            (
                &[(chart, &needs("lib", "file://../.."))],
                "not found in the repository",
            ),
            (
                &[(chart, &needs("lib", "file:///"))],
                "not found in the repository",
            ),
            (
                &[(chart, &needs("lib", "file://../lib")), ("lib/Chart.yaml", newer)],
                r#"../lib has version 2.0.0, which does not satisfy "1.x""#,
            ),
            (
                &[(chart, &needs("lib", "")), ("web/charts/a/Chart.yaml", newer)],
                "; run `helm dependency update`\"]",
            ),
            (
                &[
                    (chart, &needs("lib, alias: api", "")),
                    ("web/charts/a/Chart.yaml", newer),
                ],
                "Err: ",
            ),
            (
                &[(chart, &needs("lib", "file://../lib")), ("web/charts/a.tgz", "")],
                "charts/a.tgz: ",
            ),
            (&[(chart, &needs("lib", &hub))], "only the hub"),
            (&[("web/tombolo.yml", "")], "web/tombolo.yml: it is not read"),
            (&[(chart, &needs("web", "file://."))], "cycle"),
            (&[(chart, &needs("lib", "@stable"))], "must be a URL"),
            (&[(chart, &needs("lib", "s3://bucket"))], "must be an http://"),
            (
                &[(chart, &needs("lib", "http://127.0.0.1:1"))],
                "cannot pull the dependency lib",
            ),
            (
                &[
                    (chart, &needs("lib", "http://127.0.0.1:1")),
                    ("web/charts/a", "-> ../../lib"),
                ],
                "charts/a/Chart.yaml",
            ),
        ] {
            let (first, second) = (outcome(extra).await, outcome(extra).await);
            assert!(first.0.contains(expected), "{extra:?}: {}", first.0);
            assert_eq!(first.1, second.1, "{extra:?}");
        }
    }
}
