//! A revision as Helm records it in the cluster: a Secret `sh.helm.release.v1.NAME.vN` whose key `release` holds JSON,
//! gzipped and in base64. Reading that takes no Helm process.

use std::io::{Read as _, Write as _};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use fleet_api::feed::Feed;
use fleet_api::{annotations, secret};
use machinery::json::{equal, items, text};
use machinery::meta;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::manifest;
use crate::spec::Target;
use crate::workload::{self, Workload};

/// The limit on a revision's unpacked size. Its Secret holds at most 1 MiB.
const UNPACKED_LIMIT: u64 = 32 << 20;

/// Part of the description of an install that failed in its pre-install hooks.
pub const FAILED_PRE_INSTALL: &str = "failed pre-install: ";

/// A Secret that does not contain a valid Helm release.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Secret {0} does not contain a Helm release")]
pub struct DecodeError(String);

/// A revision of a release.
#[derive(Clone)]
pub struct StoredRevision {
    pub secret: Value,
    pub revision: i64,
    pub info: Info,
    pub chart: Metadata,
    /// The user-supplied values, always an object.
    pub values: Value,
    /// The chart's own values.
    pub defaults: Value,
    /// The workloads in its manifest.
    pub workloads: Vec<Workload>,
    manifest: String,
}

/// Helm's status record of a revision.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct Info {
    /// `deployed`, `failed`, `pending-install`, `pending-upgrade`, `pending-rollback`, `uninstalling` or `uninstalled`.
    pub status: String,
    /// RFC 3339.
    pub first_deployed: String,
    /// RFC 3339.
    pub last_deployed: String,
    /// What was done.
    pub description: String,
    /// The chart's rendered notes.
    pub notes: String,
}

/// The fields read from `Chart.yaml`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Metadata {
    pub name: String,
    pub version: String,
}

#[derive(Deserialize)]
struct Record {
    version: i64,
    info: Info,
    chart: Chart,
    config: Option<Value>,
    #[serde(default)]
    manifest: String,
}

#[derive(Deserialize)]
struct Chart {
    metadata: Metadata,
    #[serde(default)]
    values: Value,
}

/// The label selector of the Secrets of all revisions of a release.
pub fn history_selector(target: &Target) -> String {
    format!("owner=helm,name={}", target.name)
}

/// Returns the label selector for the Secrets that can hold a release's newest revision.
pub fn selector(target: &Target) -> String {
    format!("{},status!=superseded", history_selector(target))
}

impl StoredRevision {
    /// Returns the newest revision among the Secrets that [`selector`] selects.
    ///
    /// # Errors
    /// If its Secret cannot be decoded.
    pub fn newest(secrets: Vec<Value>) -> Result<Option<Self>, DecodeError> {
        let revision = |secret: &Value| meta::label(secret, "version")?.parse::<i64>().ok();
        secrets
            .into_iter()
            .max_by_key(revision)
            .map(Self::from_secret)
            .transpose()
    }

    /// Decodes the revision in a Secret.
    ///
    /// # Errors
    /// If the Secret does not contain a valid release.
    pub fn from_secret(secret: Value) -> Result<Self, DecodeError> {
        let record: Record = unpack(&secret)?;
        Ok(Self {
            revision: record.version,
            info: record.info,
            chart: record.chart.metadata,
            values: record.config.unwrap_or_else(|| json!({})),
            defaults: record.chart.values,
            workloads: workload::from_manifest(&record.manifest, meta::namespace(&secret)),
            manifest: record.manifest,
            secret,
        })
    }

    /// Returns the release that the revision belongs to.
    pub fn target(&self) -> Target {
        Target {
            namespace: meta::namespace(&self.secret).to_owned(),
            name: meta::label(&self.secret, "name").unwrap_or_default().to_owned(),
        }
    }

    /// The objects that an uninstall deletes. Those without a namespace get the release's, whatever their scope.
    pub fn objects(&self) -> Vec<Value> {
        self.objects_in(meta::namespace(&self.secret))
    }

    /// Like [`Self::objects`] for a release in this namespace.
    pub fn objects_in(&self, namespace: &str) -> Vec<Value> {
        manifest::all_objects(&self.manifest, namespace)
    }

    /// Returns the comment that names a template, if [`Self::objects`] cannot parse its output and so may be incomplete.
    pub fn unreadable_template(&self) -> Option<&str> {
        manifest::unreadable(&self.manifest)
    }

    /// The Secret with some objects removed from its manifest, so that an uninstall leaves them alone.
    ///
    /// # Errors
    /// If the Secret cannot be decoded.
    pub fn without_objects(&self, is_kept: impl Fn(&Value) -> bool) -> Result<Value, DecodeError> {
        let mut record: Value = unpack(&self.secret)?;
        record["manifest"] = json!(manifest::without(
            &self.manifest,
            meta::namespace(&self.secret),
            is_kept
        ));
        let mut secret = self.secret.clone();
        secret["data"]["release"] = pack(&record);
        Ok(secret)
    }

    /// The objects that [`Self::without_objects`] has removed.
    pub fn omitted(&self) -> Vec<Value> {
        manifest::omitted(&self.manifest)
    }

    /// Returns the Secret as it was before an uninstall began. If Helm has started it, objects may be missing, so the
    /// status becomes `failed`.
    ///
    /// # Errors
    /// If the Secret cannot be decoded.
    pub fn restored(&self) -> Result<Value, DecodeError> {
        let mut secret = if self.info.status == "uninstalling" {
            self.unlocked()?
        } else {
            self.secret.clone()
        };
        let mut record: Value = unpack(&secret)?;
        record["manifest"] = json!(manifest::restored(&self.manifest));
        secret["data"]["release"] = pack(&record);
        Ok(secret)
    }

    /// The CRDs in `crds/` of the chart. Helm does not store those of subcharts.
    pub fn crds(&self) -> Vec<Value> {
        let record: Value = unpack(&self.secret).unwrap_or_default();
        let files = items(&record["chart"]["files"])
            .filter(|it| crate::archive::is_crd_file(&Vec::from_iter(text(&it["name"]).split('/'))));
        let texts = files.filter_map(|it| String::from_utf8(secret::decode(&it["data"])?).ok());
        let mut objects = Vec::from_iter(texts.flat_map(|it| manifest::all_objects(&it, "")));
        objects.retain(|it| meta::kind(it) == "CustomResourceDefinition");
        objects
    }

    /// Returns whether two revisions have the same values and chart. Helm does not store subcharts, so with those the
    /// rendered objects are compared, and also if one `is_patched`.
    pub fn has_content_of(&self, other: &Self, is_patched: bool) -> bool {
        let [a, b] = [self, other].map(|it| {
            let chart = &unpack::<Value>(&it.secret).unwrap_or_default()["chart"];
            let files = items(&chart["templates"]).chain(items(&chart["files"]));
            let files = Value::from_iter(files.map(|it| (text(&it["name"]), it["data"].clone())));
            let mut objects = [it.objects(), it.hooks()].concat();
            for object in &mut objects {
                meta::ensure_labels(object).retain(|key, _| !key.starts_with("helm.toolkit.fluxcd.io/"));
            }
            let has_subcharts = it
                .manifest
                .lines()
                .any(|it| it.starts_with("# Source: ") && it.contains("/charts/"));
            let is_complete = !is_patched && !has_subcharts && chart["metadata"]["dependencies"].is_null();
            (is_complete.then(|| json!([files, chart["values"]])), objects)
        });
        // Flux appends the commit to the version.
        self.chart.version.split('+').next() == other.chart.version.split('+').next()
            && self.chart.name == other.chart.name
            && equal(&self.values, &other.values)
            && (a.0.is_some() && a.0 == b.0 || a.1 == b.1)
    }

    /// Returns the namespace of the release, which differs from the Secret's if Flux has a `storageNamespace`.
    pub fn release_namespace(&self) -> String {
        text(&unpack::<Value>(&self.secret).unwrap_or_default()["namespace"]).to_owned()
    }

    /// The objects of the hooks, except those that only `helm test` runs. They get a namespace like [`Self::objects`].
    pub fn hooks(&self) -> Vec<Value> {
        let record: Value = unpack(&self.secret).unwrap_or_default();
        items(&record["hooks"])
            .filter(|hook| items(&hook["events"]).any(|it| it != "test"))
            .filter_map(|hook| hook["manifest"].as_str())
            .flat_map(|text| manifest::hook_objects(text, meta::namespace(&self.secret)))
            .collect()
    }

    /// Whether a hook runs at an event, such as `post-upgrade`.
    pub fn has_hook(&self, event: &str) -> bool {
        let record: Value = unpack(&self.secret).unwrap_or_default();
        items(&record["hooks"])
            .flat_map(|it| items(&it["events"]))
            .any(|it| it == event)
    }

    /// Whether this is an install that failed or was interrupted. Helm records that only in the description.
    pub fn is_failed_install(&self) -> bool {
        let starts = ["Release \"", "Interrupted in pending-install"];
        self.info.status == "failed" && starts.iter().any(|it| self.info.description.starts_with(it))
    }

    /// Whether it has failed or was interrupted, also if it is superseded since.
    pub fn is_failure(&self) -> bool {
        self.info.description.contains(" failed: ") || self.info.description.starts_with("Interrupted in ")
    }

    /// Whether this is an install that failed in its pre-install hooks, before any object was applied.
    pub fn has_failed_before_install(&self) -> bool {
        self.info.status == "failed" && self.info.description.contains(FAILED_PRE_INSTALL)
    }

    /// Returns the Secret with the `post-install` hooks as its only hooks, which `helm test` then runs. Returns `None` if an
    /// upgrade runs them all.
    ///
    /// # Errors
    /// If the Secret cannot be decoded.
    pub fn with_post_install_as_tests(&self) -> Result<Option<Value>, DecodeError> {
        let runs_at = |hook: &Value, event| items(&hook["events"]).any(|it| it == event);
        let record: Value = unpack(&self.secret)?;
        if items(&record["hooks"]).all(|it| !runs_at(it, "post-install") || runs_at(it, "post-upgrade")) {
            return Ok(None);
        }
        self.with_tests(|it| runs_at(it, "post-install"))
    }

    /// Returns the Secret with the selected hooks as its only tests, unless there are none.
    ///
    /// # Errors
    /// If the Secret cannot be decoded.
    pub fn with_tests(&self, selects: impl Fn(&Value) -> bool) -> Result<Option<Value>, DecodeError> {
        let mut record: Value = unpack(&self.secret)?;
        let mut hooks = Vec::from_iter(items(&record["hooks"]).filter(|it| selects(it)).cloned());
        if hooks.is_empty() {
            return Ok(None);
        }
        for hook in &mut hooks {
            (hook["events"], hook["last_run"]) = (json!(["test"]), json!({}));
        }
        record["hooks"] = json!(hooks);
        let mut secret = self.secret.clone();
        secret["data"]["release"] = pack(&record);
        Ok(Some(secret))
    }

    /// Returns the selected test that Helm has recorded as failed, if any.
    pub fn failed_test(&self, selects: impl Fn(&Value) -> bool) -> Option<Feed> {
        let record: Value = unpack(&self.secret).ok()?;
        let hook = items(&record["hooks"]).find(|it| it["last_run"]["phase"] == "Failed" && selects(it))?;
        let objects = manifest::hook_objects(text(&hook["manifest"]), meta::namespace(&self.secret));
        objects.first().map(Feed::from_object)
    }

    /// Returns the version in which its chart can be pulled. Flux replaces the build metadata of an OCI chart with its digest.
    pub fn published_version(&self) -> &str {
        let is_digest = |it: &str| it.len() == 12 && it.bytes().all(|it| it.is_ascii_hexdigit());
        let version = &*self.chart.version;
        version
            .split_once('+')
            .filter(|it| is_digest(it.1))
            .map_or(version, |it| it.0)
    }

    /// Whether Helm refuses to touch the release because an operation has not finished.
    pub fn is_pending(&self) -> bool {
        self.info.status.starts_with("pending-")
    }

    /// The [`inputs`](crate::spec::DesiredRelease::inputs) that this revision is annotated with. Helm copies no
    /// annotation to a new revision, so one that another tool created has none.
    pub fn inputs(&self) -> Option<&str> {
        meta::annotation(&self.secret, annotations::RELEASE_INPUTS)
    }

    /// Returns the Secret with its status set to `failed`, from which Helm can upgrade.
    ///
    /// # Errors
    /// If the Secret cannot be decoded.
    pub fn unlocked(&self) -> Result<Value, DecodeError> {
        self.failed(&format!("Interrupted in {}", self.info.status))
    }

    /// Returns the Secret with the status `failed` and a description.
    ///
    /// # Errors
    /// If the Secret cannot be decoded.
    pub fn failed(&self, description: &str) -> Result<Value, DecodeError> {
        let mut record: Value = unpack(&self.secret)?;
        let info = meta::ensure_map(&mut record, "info");
        info.insert("status".to_owned(), json!("failed"));
        info.insert("description".to_owned(), json!(description));
        let mut secret = self.secret.clone();
        meta::set_label(&mut secret, "status", "failed");
        secret["data"]["release"] = pack(&record);
        Ok(secret)
    }
}

fn unpack<T: for<'a> Deserialize<'a>>(object: &Value) -> Result<T, DecodeError> {
    let read = || {
        let packed = secret::decode(&json!(secret::text(object, "release")?))?;
        let mut text = Vec::new();
        GzDecoder::new(packed.as_slice())
            .take(UNPACKED_LIMIT)
            .read_to_end(&mut text)
            .ok()?;
        serde_json::from_slice(&text).ok()
    };
    read().ok_or_else(|| DecodeError(meta::namespaced_name(object)))
}

/// Encodes a revision as the value of its Secret's key `release`.
pub fn pack(record: &Value) -> Value {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    let written = encoder.write_all(record.to_string().as_bytes());
    let packed = written
        .and_then(|()| encoder.finish())
        .expect("writing into memory does not fail");
    json!(secret::encode(secret::encode(packed)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{revision, stored};

    #[test]
    fn the_newest_revision_has_the_largest_number() {
        let secrets = [9, 10, 2].map(|number| revision(number, "deployed")).to_vec();
        assert_eq!(StoredRevision::newest(secrets).unwrap().unwrap().revision, 10);
        assert!(StoredRevision::newest(Vec::new()).unwrap().is_none());
        let mut broken = revision(1, "deployed");
        broken["data"]["release"] = json!(secret::encode("?"));
        let error = StoredRevision::newest(vec![broken]).err().unwrap();
        assert_eq!(
            error.to_string(),
            "Secret shop/web.v1 does not contain a Helm release"
        );
    }

    fn with(changes: &Value) -> StoredRevision {
        let mut secret = revision(1, "deployed");
        let mut record: Value = unpack(&secret).unwrap();
        machinery::patch::merge_patch(&mut record, changes);
        secret["data"]["release"] = pack(&record);
        StoredRevision::from_secret(secret).unwrap()
    }

    #[test]
    fn a_restored_revision_has_all_its_objects() {
        for (status, expected) in [("uninstalling", "failed"), ("deployed", "deployed")] {
            let whole = with(&json!({"info": {"status": status}, "manifest": "---\nmetadata: {name: a}\n"}));
            let prepared = StoredRevision::from_secret(whole.without_objects(|_| true).unwrap()).unwrap();
            assert_eq!(
                (prepared.objects(), prepared.omitted()),
                (vec![], whole.objects())
            );
            let restored = StoredRevision::from_secret(prepared.restored().unwrap()).unwrap();
            assert_eq!(
                (restored.objects(), restored.omitted()),
                (whole.objects(), vec![])
            );
            assert_eq!(restored.info.status, expected);
        }
    }

    #[test]
    fn revisions_are_equal_by_their_templates_or_their_objects() {
        let base = with(&json!({"manifest": "metadata: {name: a}"}));
        let edited = json!({"templates": [{"name": "a", "data": "YQ=="}]});
        let labelled = "metadata: {name: a, labels: {helm.toolkit.fluxcd.io/name: web}}";
        for (changes, expected) in [
            (json!({"manifest": "metadata: {name: random}"}), true),
            (json!({"manifest": labelled, "chart": edited}), true),
            (json!({"manifest": "metadata: {name: b}", "chart": edited}), false),
            (
                json!({"manifest": "# Source: web/charts/db/a\nmetadata: {name: b}"}),
                false,
            ),
            (json!({"config": {"a": 2}}), false),
            (json!({"chart": {"metadata": {"version": "1.0.0+abc"}}}), true),
            (json!({"chart": {"metadata": {"version": "1.0.1"}}}), false),
        ] {
            assert_eq!(base.has_content_of(&with(&changes), false), expected, "{changes}");
        }
    }

    #[test]
    fn unlocking_changes_the_status_and_keeps_the_rest() {
        let pending = stored(2, "pending-upgrade");
        let secret = pending.unlocked().unwrap();
        assert_eq!(meta::label(&secret, "status"), Some("failed"));
        let mut expected: Value = unpack(&pending.secret).unwrap();
        expected["info"]["status"] = json!("failed");
        expected["info"]["description"] = json!("Interrupted in pending-upgrade");
        assert_eq!(unpack::<Value>(&secret).unwrap(), expected);
    }
}
