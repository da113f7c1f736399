//! Pulls charts, each version once.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use distribution::mask::Redactor;
use fleet_api::chart_version;
use helm_plan::command::{self, Schema, Trust};
use helm_plan::spec::Source;
use helm_plan::{archive, output};
use k8s_client::CancellationToken;
use oci_client::secrets::RegistryAuth;
use runtime::subprocess::Workspace;
use serde_json::Value;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::error::Error;
use crate::program::Helm;
use crate::registry;

/// The archive size limit. Helm stores a chart with its release, in a Secret of 1 MiB, but without the subcharts.
const ARCHIVE_LIMIT: usize = 16 << 20;
/// The capacity of the archive cache, which evicts the least recently used.
const CACHE_LIMIT: usize = 64 << 20;
/// How long a failure, or the resolution of a range, is cached.
const SHORT_TTL: Duration = Duration::from_secs(3);
/// How long one step of a pull may take. Helm's own limit for an HTTP request is two minutes.
const PULL_TIMEOUT: Duration = Duration::from_secs(150);

/// A chart that was pulled.
pub struct Chart {
    pub version: String,
    pub archive: Vec<u8>,
}

type PullResult = Result<Arc<Chart>, Error>;
/// One pull, shared by all its callers, and when it finished.
type Slot = Arc<OnceCell<(PullResult, Instant)>>;

/// The pulls, each with the time of its last use. Credentials are part of the key, so nobody gets a chart that was
/// pulled with another's password.
#[derive(Default)]
pub(crate) struct PullCache(Mutex<BTreeMap<Source, (Slot, Instant)>>);

impl PullCache {
    /// Drops a chart that failed to deploy: it may be repaired and published under the same version.
    pub(crate) fn evict(&self, chart: &Chart) {
        let has_chart = |slot: &Slot| matches!(slot.get(), Some((Ok(it), _)) if std::ptr::eq(&**it, chart));
        let mut slots = self.0.locked();
        slots.retain(|source, (slot, _)| !has_chart(slot) || source.archive().is_some());
    }

    fn slot(&self, source: &Source) -> Slot {
        let mut slots = self.0.locked();
        slots.retain(|source, (slot, _)| match slot.get() {
            Some((pulled, finished)) => {
                let is_fixed = chart_version::is_exact(&source.version) || source.archive().is_some();
                pulled.is_ok() && is_fixed || finished.elapsed() < SHORT_TTL
            }
            None => Arc::strong_count(slot) > 1,
        });
        let size = |slot: &Slot| {
            slot.get()
                .and_then(|(pulled, _)| pulled.as_ref().ok())
                .map_or(0, |it| it.archive.len())
        };
        while slots.values().map(|(slot, _)| size(slot)).sum::<usize>() > CACHE_LIMIT {
            let oldest = slots
                .iter()
                .filter(|(_, (slot, _))| size(slot) > 0)
                .min_by_key(|(_, (_, used))| *used);
            let oldest = oldest
                .map(|(source, _)| source.clone())
                .expect("the cache is not empty");
            slots.remove(&oldest);
        }
        let (slot, used) = slots
            .entry(source.clone())
            .or_insert_with(|| (Slot::default(), Instant::now()));
        *used = Instant::now();
        Arc::clone(slot)
    }
}

/// The number of archives within each other that are searched for schemas.
const MAX_NESTING: usize = 4;

/// Returns whether validating with a JSON schema reads neither files nor URLs.
fn is_self_contained(schema: &Value) -> bool {
    let is_local = |(key, value): (&String, &Value)| match (key.as_str(), value.as_str()) {
        ("$ref" | "$dynamicRef" | "$recursiveRef", Some(target)) => target.starts_with('#'),
        ("$schema", Some(url)) => ["http://json-schema.org/", "https://json-schema.org/"]
            .iter()
            .any(|it| url.starts_with(it)),
        _ => is_self_contained(value),
    };
    machinery::json::entries(schema).all(is_local) && machinery::json::items(schema).all(is_self_contained)
}

fn has_self_contained_schemas(archive: &[u8], depth: usize) -> bool {
    let is_safe = |(path, content): (&String, &Vec<u8>)| {
        if path.ends_with("values.schema.json") {
            serde_json::from_slice(content).is_ok_and(|it| is_self_contained(&it))
        } else {
            let is_archive = std::path::Path::new(path)
                .extension()
                .is_some_and(|it| it == "tgz");
            !is_archive || depth < MAX_NESTING && has_self_contained_schemas(content, depth + 1)
        }
    };
    archive::unpack(archive).is_ok_and(|files| files.iter().all(is_safe))
}

/// Returns the highest version among all tags of an OCI chart that is in its range.
async fn highest_tag(source: &Source) -> Result<String, String> {
    let login = source.credentials.login.clone();
    let repository = registry::Repository {
        url: &format!("{}/{}", source.repo, source.chart),
        plain_http: source.plain_http,
        ca: source.credentials.ca.as_deref(),
        auth: login.map_or(RegistryAuth::Anonymous, |(user, password)| {
            RegistryAuth::Basic(user, password)
        }),
    };
    let mut tags = repository.tags(&repository.connect()?).await?;
    tags.retain(|it| chart_version::is_exact(&it.replace('_', "+")));
    Ok(registry::highest_tag(&source.version, &tags)?.replace('_', "+"))
}

impl Helm {
    /// Returns whether a preview checks a chart's values, as agents will. Unless the options say so, it does only if the
    /// schemas refer to nothing outside themselves, because the chart may come from anybody's pull request.
    pub fn preview_schema(&self, archive: &[u8]) -> Schema {
        if has_self_contained_schemas(archive, 0) {
            Schema::Validate
        } else {
            self.options().schema
        }
    }

    /// Returns the chart of a source, from the cache if that version was pulled before.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn pull(&self, source: &Source, stop: &CancellationToken) -> Result<Arc<Chart>, Error> {
        // The cache also holds the archives of all applications, which only their own releases may read.
        if source.archive().is_some() {
            return Err(Error::Failed(
                "only the hub may refer to its archives; use an http://, https:// or oci:// URL".to_owned(),
            ));
        }
        self.pull_with(source, self.download(source), stop).await
    }

    /// Like [`Self::pull`], with another way to get the chart.
    pub(crate) async fn pull_with(
        &self,
        source: &Source,
        download: impl Future<Output = PullResult>,
        stop: &CancellationToken,
    ) -> PullResult {
        let slot = self.0.pulls.slot(source);
        let pulling = slot.get_or_init(async || (download.await, Instant::now()));
        // If this caller is cancelled, the next waiting one pulls.
        let (pulled, finished) = stop
            .run_until_cancelled(pulling)
            .await
            .ok_or(Error::Interrupted)?;
        let chart = pulled.clone()?;
        let resolved = Source {
            version: chart.version.clone(),
            ..source.clone()
        };
        let _already_set = self.0.pulls.slot(&resolved).set((pulled.clone(), *finished));
        Ok(chart)
    }

    async fn download(&self, source: &Source) -> PullResult {
        if self.0.model.is_some() {
            let (version, archive) = (source.version.clone(), Vec::new());
            return Ok(Arc::new(Chart { version, archive }));
        }
        let is_exact = chart_version::is_exact(&source.version);
        let with = |version: String| Source {
            version,
            ..source.clone()
        };
        if source.registry().is_none() || source.version.is_empty() {
            return self.run_pull(source).await;
        } else if source.prefixed_tags && !is_exact {
            return self
                .run_pull(&with(highest_tag(source).await.map_err(Error::Failed)?))
                .await;
        }
        // A resolved version is that of `Chart.yaml`, and the tag may differ from it by a `v`.
        match self.run_pull(source).await {
            Err(Error::Failed(error)) if is_exact && output::is_absent(&error) => {
                let other = source
                    .version
                    .strip_prefix('v')
                    .map_or(format!("v{}", source.version), str::to_owned);
                let pulled = self.run_pull(&with(other)).await.ok();
                pulled
                    .filter(|it| it.version == source.version)
                    .ok_or(Error::Failed(error))
            }
            pulled => pulled,
        }
    }

    async fn run_pull(&self, source: &Source) -> PullResult {
        let no_stop = CancellationToken::new();
        let major = self.major(&no_stop).await?;
        let mut workspace = Workspace::new("helm")?;
        let ca = source
            .credentials
            .ca
            .as_ref()
            .map(|pem| workspace.secret_file(pem))
            .transpose()?;
        let trust = match &ca {
            Some(file) => Trust::Ca(file),
            None if self.options().insecure_skip_tls_verify => Trust::Insecure,
            None => Trust::System,
        };
        let (variable, config) = match source.registry() {
            Some(_) => ("HELM_REGISTRY_CONFIG", command::registry_config(source)),
            None => (
                "HELM_REPOSITORY_CONFIG",
                command::repository_config(source, trust),
            ),
        };
        workspace.set_env_to_secret_file(variable, config.to_string().as_bytes())?;
        let redactor = Redactor::new(&source.credentials.login.as_ref().map(|it| &*it.1).into());
        for arguments in command::pull(major, source, trust) {
            let result = self
                .run(&workspace, &arguments, b"", PULL_TIMEOUT, &no_stop)
                .await;
            result.map_err(|error| error.redacted(&redactor))?;
        }
        // The repository chooses the file's name. Helm's own files are in hidden folders.
        let mut files = std::fs::read_dir(workspace.path())?.flatten();
        let is_hidden = |entry: &std::fs::DirEntry| entry.file_name().as_encoded_bytes().starts_with(b".");
        let file = files.find(|entry| !is_hidden(entry) && entry.file_type().is_ok_and(|it| it.is_file()));
        let file = file.ok_or_else(|| Error::Failed("Helm pulled no archive".to_owned()))?;
        let mut archive = Vec::new();
        File::open(file.path())?
            .take(ARCHIVE_LIMIT as u64 + 1)
            .read_to_end(&mut archive)?;
        if archive.len() > ARCHIVE_LIMIT {
            return Err(Error::Failed(format!(
                "the chart's archive is larger than {} MiB",
                ARCHIVE_LIMIT >> 20
            )));
        }
        let version = archive::version(&archive).map_err(|error| Error::Failed(error.to_string()))?;
        Ok(Arc::new(Chart { version, archive }))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn source(repo: &str, version: &str) -> Source {
        Source::from_object(&json!({"spec": {"repo": repo, "chart": "web", "version": version}})).unwrap()
    }

    fn fill(pulls: &PullCache, source: &Source, size: Option<usize>) {
        let chart = size.map(|size| {
            Arc::new(Chart {
                version: String::new(),
                archive: vec![0; size],
            })
        });
        assert!(
            pulls
                .slot(source)
                .set((chart.ok_or(Error::Interrupted), Instant::now()))
                .is_ok()
        );
    }

    #[test]
    fn a_preview_uses_only_schemas_without_outside_references() {
        let pack =
            |path: &str, content: Vec<u8>| archive::pack(&[(path.to_owned(), content)].into()).unwrap();
        for (schema, expected) in [
            (
                r##"{"$schema": "http://json-schema.org/draft-07/schema#", "allOf": [{"$ref": "#/a"}]}"##,
                Schema::Validate,
            ),
            (r#"{"allOf": [{"$ref": "file:///a"}]}"#, Schema::Skip),
            (r#"{"$schema": "http://127.0.0.1:1/a"}"#, Schema::Skip),
            ("{", Schema::Skip),
        ] {
            let chart = pack("values.schema.json", schema.into());
            for archive in [pack("charts/a.tgz", chart.clone()), chart] {
                assert_eq!(Helm::default().preview_schema(&archive), expected, "{schema}");
            }
        }
    }

    #[tokio::test]
    async fn a_cached_archive_of_the_hub_cannot_be_pulled() {
        let (helm, digest) = (Helm::default(), fleet_api::entry::Digest::from_bytes(b""));
        let source = source(&fleet_api::chart_archive::repo(&digest), "1.0.0");
        fill(&helm.0.pulls, &source, Some(1));
        assert!(helm.pull(&source, &CancellationToken::new()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn keeps_exact_versions_for_their_credentials_within_its_limit() {
        let pulls = PullCache::default();
        let [exact, range, failed] =
            ["1.0.0", "^1", "2.0.0"].map(|version| source("https://me:pw@h", version));
        fill(&pulls, &exact, Some(1));
        fill(&pulls, &range, Some(1));
        fill(&pulls, &failed, None);
        let cached = || [&exact, &range, &failed].map(|it| pulls.slot(it).initialized());
        assert_eq!(cached(), [true; 3]);
        assert!(!pulls.slot(&source("https://h", "1.0.0")).initialized());
        tokio::time::advance(SHORT_TTL).await;
        assert_eq!(cached(), [true, false, false]);
        tokio::time::advance(SHORT_TTL).await;
        let large = source("https://h", "3.0.0");
        fill(&pulls, &large, Some(CACHE_LIMIT));
        assert!(pulls.slot(&large).initialized() && !pulls.slot(&exact).initialized());
        let chart = pulls.slot(&large).get().unwrap().0.clone().unwrap();
        pulls.evict(&chart);
        assert!(!pulls.slot(&large).initialized());
    }
}
