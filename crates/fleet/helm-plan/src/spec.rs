//! Validates the spec of a HelmChart or HelmRelease. No accepted value can be mistaken for a flag or a local path.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use data_encoding::HEXLOWER;
use fleet_api::apps::{HelmOptions, HelmRelease};
use fleet_api::chart_archive;
use fleet_api::entry::Digest;
use fleet_api::{chart_version, helm_values, releases, secret};
use machinery::{encoding, meta, names};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::docker;

/// The longest release name that Helm accepts.
const NAME_LIMIT: usize = 53;
/// `timeoutSeconds` if it is missing or zero. With zero Helm would wait forever.
const DEFAULT_TIMEOUT: u64 = 300;

/// Separates the name of an OCI chart from the digest that pins it.
pub(crate) const DIGEST: &str = "@sha256:";

/// An invalid field of a spec.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct SpecError {
    field: &'static str,
    problem: String,
}

fn invalid(field: &'static str, value: &str, rule: &str) -> SpecError {
    let problem = format!("{value:?} {rule}");
    SpecError { field, problem }
}

/// How to authenticate to a repository and how to verify it.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Credentials {
    /// User name and password.
    pub login: Option<(String, String)>,
    /// The repository's CA, PEM.
    pub ca: Option<Vec<u8>>,
}

impl Credentials {
    /// Reads a pull secret for the chart at a URL.
    fn from_secret(pull_secret: &Value, url: &str) -> Result<Self, SpecError> {
        // `kubectl create secret --from-file` keeps the file's last line break.
        let text = |key| {
            let text = encoding::decode(&secret::bytes(pull_secret, key)?).ok()?;
            Some(text.trim_end_matches(['\r', '\n']).to_owned())
        };
        let [username, password, ca] = PULL_SECRET_KEYS;
        let ca = secret::bytes(pull_secret, ca);
        let config = text(docker::CONFIG_KEY).map(|it| docker::login_in_config(&it, url));
        let login = match (text(username), text(password)) {
            (Some(username), Some(password)) => Some((username, password)),
            (None, None) if ca.is_some() || matches!(config, Some(Some(_))) => config.flatten(),
            _ => {
                let rule = match config {
                    Some(None) => &format!("has no login for {url} in its {}", docker::CONFIG_KEY),
                    Some(Some(_)) | None => {
                        "needs the keys username and password, .dockerconfigjson, or ca.crt"
                    }
                };
                return Err(invalid("spec.chartPullSecret", meta::name(pull_secret), rule));
            }
        };
        Ok(Self { login, ca })
    }

    /// Returns the `data` of a pull secret, in the keys that agents of every release read.
    pub fn into_secret_data(self) -> Value {
        let (username, password) = self.login.unzip();
        let values = [
            username.map(secret::encode),
            password.map(secret::encode),
            self.ca.map(secret::encode),
        ];
        PULL_SECRET_KEYS
            .into_iter()
            .zip(values)
            .filter_map(|(key, it)| Some((key, it?)))
            .collect()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

const PULL_SECRET_KEYS: [&str; 3] = ["username", "password", "ca.crt"];

/// Where a chart comes from.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    /// The repository's URL, without a user part and without a trailing slash.
    pub repo: String,
    /// The chart in it.
    pub chart: String,
    /// A version or a range; empty for the newest.
    pub version: String,
    /// Whether an OCI registry speaks plain HTTP.
    pub plain_http: bool,
    /// Whether a range also matches OCI tags that start with `v`.
    pub prefixed_tags: bool,
    /// From the URL's user part, until a pull secret is added.
    pub credentials: Credentials,
}

impl Source {
    /// Reads the source of a HelmChart or HelmRelease.
    ///
    /// # Errors
    /// For the first invalid field.
    pub fn from_object(object: &Value) -> Result<Self, SpecError> {
        let spec = HelmRelease::view(object).spec().options();
        let (repo, login) = match chart_archive::archive_in(spec.repo()) {
            Some(_) => (spec.repo().to_owned(), None),
            None => repository(spec.repo())?,
        };
        let chart = spec.chart();
        let is_segment = |segment: &str| {
            segment.starts_with(|c: char| c.is_ascii_alphanumeric())
                && segment
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        };
        if !chart
            .replacen(DIGEST, "/", repo.starts_with("oci://").into())
            .split('/')
            .all(is_segment)
        {
            let rule = "must begin with a letter or digit and consist of letters, digits, '.', '_' and '-'";
            return Err(invalid("spec.chart", chart, rule));
        }
        let written = &spec.json()["version"];
        if !written.is_null() && !written.is_string() {
            return Err(invalid(
                "spec.version",
                &written.to_string(),
                "must be a string; quote it",
            ));
        }
        let version = chart_version::from_spec(object);
        if !version
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || " .,-+*^~<>=!|".contains(c))
        {
            return Err(invalid(
                "spec.version",
                version,
                "is neither a version nor a version range",
            ));
        }
        Ok(Self {
            repo,
            chart: chart.to_owned(),
            version: version.to_owned(),
            plain_http: spec.plain_http() == Some(true),
            prefixed_tags: spec.prefixed_tags() == Some(true),
            credentials: Credentials { login, ca: None },
        })
    }

    /// Adds the credentials from a pull secret.
    ///
    /// # Errors
    /// If it has neither a complete login for this repository nor only a CA.
    pub fn add_pull_secret(&mut self, pull_secret: &Value) -> Result<(), SpecError> {
        let Credentials { login, ca } =
            Credentials::from_secret(pull_secret, &format!("{}/{}", self.repo, self.chart))?;
        let login = login.or(self.credentials.login.take());
        self.credentials = Credentials { login, ca };
        Ok(())
    }

    /// Returns the digest of the chart's archive if the hub stores that, and there is no repository.
    pub fn archive(&self) -> Option<Digest> {
        chart_archive::archive_in(&self.repo)
    }

    /// `HOST[:PORT]` of an OCI registry; `None` for an HTTP repository.
    pub fn registry(&self) -> Option<&str> {
        self.repo.strip_prefix("oci://")?.split('/').next()
    }

    /// The name that the chart has in its `Chart.yaml`.
    pub fn chart_name(&self) -> &str {
        let path = self.chart.split(DIGEST).next().unwrap_or_default();
        path.rsplit('/').next().unwrap_or_default()
    }
}

/// A repository's URL without its user part, and the login in that part. The URL is not normalized, because a release
/// is upgraded when it changes.
fn repository(url: &str) -> Result<(String, Option<(String, String)>), SpecError> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let is_host = host.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[')
        && host
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c));
    let repo = format!("{scheme}://{host}{}", path.trim_end_matches('/'));
    if !["http", "https", "oci"].contains(&scheme)
        || !is_host
        || url::Url::parse(&repo).is_err()
        || !path.chars().all(|c| c.is_ascii_graphic())
    {
        let redacted = url.rsplit('@').next().unwrap_or_default();
        return Err(invalid(
            "spec.repo",
            redacted,
            "must be an http://, https:// or oci:// URL with a host",
        ));
    }
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let (username, password) = user.split_once(':').unwrap_or((user, ""));
    let login = (!user.is_empty()).then(|| (decode(username), decode(password)));
    Ok((repo, login))
}

/// Returns the namespace and name of the pull secret that a spec names, for a HelmChart in `chart_namespace`.
///
/// # Errors
/// If the name is invalid, or the Secret is in another namespace that is not `shared`. The chart's author could
/// otherwise have it sent to any server.
pub fn pull_secret(
    spec: &Value,
    chart_namespace: &str,
    shared: &[String],
) -> Result<Option<(String, String)>, SpecError> {
    let secret = HelmOptions::view(spec).chart_pull_secret();
    let Some(name) = secret.name().filter(|it| !it.is_empty()) else {
        return Ok(None);
    };
    if names::is_dns1123_subdomain(name).is_err() {
        return Err(invalid(
            "spec.chartPullSecret.name",
            name,
            "is not the name of a Secret",
        ));
    }
    let namespace = secret
        .namespace()
        .filter(|it| !it.is_empty())
        .unwrap_or(chart_namespace);
    if namespace != chart_namespace && !shared.iter().any(|it| it == namespace) {
        let rule = format!(
            "is not the HelmChart's namespace {chart_namespace:?}; move the Secret there, or allow its namespace with \
             --helm-pull-secret-namespaces"
        );
        return Err(invalid("spec.chartPullSecret.namespace", namespace, &rule));
    }
    Ok(Some((namespace.to_owned(), name.to_owned())))
}

/// Identifies a release in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub namespace: String,
    pub name: String,
}

impl Target {
    /// Returns the release that a HelmRelease targets.
    ///
    /// # Errors
    /// If Helm or Kubernetes would reject the name or the namespace.
    pub fn from_release(release: &Value) -> Result<Self, SpecError> {
        Self::in_namespace(release, HelmRelease::view(release).spec().target_namespace())
    }

    /// Returns the release that a HelmRelease has installed or adopted, according to its status.
    pub fn claimed_by(release: &Value) -> Option<Self> {
        let status = HelmRelease::view(release).status();
        match status.namespace() {
            Some(namespace) => Self::in_namespace(release, namespace).ok(),
            // Clusternet's agent and CRD have no `namespace` field.
            None if status.version() > Some(0) || crate::status::is_running(status.json()) => {
                Self::from_release(release).ok()
            }
            None => None,
        }
    }

    /// Returns whether it may be the release of a HelmChart of which only the name is known.
    pub fn may_be_of(&self, chart: &str) -> bool {
        self.name == chart || releases::chart_name(&self.namespace, &self.name) == chart
    }

    fn in_namespace(release: &Value, namespace: &str) -> Result<Self, SpecError> {
        let name = &HelmRelease::view(release)
            .spec()
            .release_name()
            .map_or_else(|| releases::name_of(release, meta::name(release)), str::to_owned);
        if name.len() > NAME_LIMIT || names::is_dns1123_subdomain(name).is_err() {
            let rule = format!("must be a DNS name of at most {NAME_LIMIT} characters; rename the HelmChart");
            return Err(invalid("spec.releaseName", name, &rule));
        }
        if names::is_dns1123_label(namespace).is_err() {
            return Err(invalid(
                "spec.targetNamespace",
                namespace,
                "is not the name of a namespace",
            ));
        }
        Ok(Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// How long Helm may wait in one step of an operation.
pub fn timeout(spec: &Value) -> Duration {
    let seconds = fleet_api::view::unsigned::<u64>(HelmOptions::view(spec).timeout_seconds())
        .filter(|seconds| *seconds > 0);
    Duration::from_secs(seconds.unwrap_or(DEFAULT_TIMEOUT).min(u32::MAX.into()))
}

/// Decodes values from base64 JSON or YAML. Missing values become an empty object.
///
/// # Errors
/// If they are not an object. The error does not quote them.
pub fn values(encoded: &Value) -> Result<Value, SpecError> {
    let bytes = secret::decode(encoded)
        .or(encoded.is_null().then(Vec::new))
        .ok_or_else(|| SpecError {
            field: "spec.overrides",
            problem: "the values must be in base64".to_owned(),
        })?;
    let text = encoding::decode(&bytes).map_err(|error| SpecError {
        field: "spec.overrides",
        problem: error.to_string(),
    })?;
    let parsed = serde_json::from_str(&text).or_else(|_| codec::yaml::parse_one(&text));
    match parsed {
        Ok(Value::Null) => Ok(json!({})),
        Ok(values) if values.is_object() => Ok(values),
        Ok(_) | Err(_) => Err(SpecError {
            field: "spec.overrides",
            problem: "the values must be a YAML or JSON object".to_owned(),
        }),
    }
}

/// The desired state of a release, from its HelmRelease.
#[derive(Clone)]
pub struct DesiredRelease {
    pub source: Source,
    pub target: Target,
    /// The chart values, always an object.
    pub values: Value,
    /// The paths of those values that must reach the chart as integers.
    pub integers: Vec<String>,
    /// `spec.patches`, or null if there are none.
    pub patches: Value,
    /// See [`timeout`].
    pub timeout: Duration,
}

impl DesiredRelease {
    /// Reads a HelmRelease.
    ///
    /// # Errors
    /// For the first invalid field.
    pub fn from_release(release: &Value) -> Result<Self, SpecError> {
        let options = HelmRelease::view(release).spec().options();
        Ok(Self {
            integers: options.integer_values().iter().map(str::to_owned).collect(),
            patches: json!(Some(options.patches().as_slice()).filter(|it| !it.is_empty())),
            source: Source::from_object(release)?,
            target: Target::from_release(release)?,
            values: values(HelmRelease::view(release).spec().overrides())?,
            timeout: timeout(&release["spec"]),
        })
    }

    /// Returns the arguments for `--set`.
    pub fn integer_arguments(&self) -> Vec<String> {
        let arguments = self
            .integers
            .iter()
            .filter_map(|it| helm_values::integer_argument(&self.values, it));
        Vec::from_iter(BTreeSet::from_iter(arguments))
    }

    /// Returns digests of the source and of the values and patches as `SOURCE.VALUES`. Equal inputs need no upgrade.
    pub fn inputs(&self) -> String {
        let Source {
            repo, chart, version, ..
        } = &self.source;
        let integers = self.integer_arguments();
        let values = if integers.is_empty() && self.patches.is_null() {
            digest(&self.values)
        } else {
            digest(&json!([self.values, integers, self.patches]))
        };
        format!("{}.{values}", digest(&json!([repo, chart, version])))
    }
}

/// Returns 128 bits of a hash, in hexadecimal.
pub fn digest(value: &Value) -> String {
    let hash = Sha256::digest(value.to_string());
    HEXLOWER.encode(&hash[..16])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::release;

    #[test]
    fn rejects_values_that_could_be_flags_or_paths() {
        let long = "a".repeat(54);
        let table: [(&str, &[&str]); 5] = [
            (
                "repo",
                &[
                    "",
                    "://x",
                    "file:///etc",
                    "http://",
                    "oci://-x",
                    "oci://h:port",
                    "https://[::1",
                    "https://h/a b",
                    "/tmp",
                    "s3://b",
                ],
            ),
            (
                "chart",
                &[
                    "",
                    "--post-renderer=x",
                    "../x",
                    "/etc",
                    "a//b",
                    "a/../b",
                    "a:1",
                    "a b",
                ],
            ),
            ("version", &["../1", "1\n--debug", "1@sha256:0"]),
            ("releaseName", &["", "-x", "A", "a,b=c", &long]),
            ("targetNamespace", &["", "--all", "a/b"]),
        ];
        for (field, values) in table {
            for value in values {
                let error = DesiredRelease::from_release(&release(&json!({field: value}))).err();
                let error = error
                    .unwrap_or_else(|| panic!("{field} {value:?} was accepted"))
                    .to_string();
                assert!(error.starts_with(&format!("spec.{field}: {value:?} ")), "{error}");
            }
        }
    }

    #[test]
    fn a_login_in_the_url_is_used_and_never_shown() {
        let source =
            Source::from_object(&release(&json!({"repo": "https://me:p%40ss@[::1]:8443/a/"}))).unwrap();
        assert_eq!(source.repo, "https://[::1]:8443/a");
        assert_eq!(source.credentials.login, Some(("me".into(), "p@ss".into())));
        assert!(!format!("{source:?}").contains("p@ss"));
        for repo in ["ftp://me:hidden@h", "https://me:hidden@", "https://me:hidden/x@h"] {
            let error = Source::from_object(&release(&json!({"repo": repo})))
                .unwrap_err()
                .to_string();
            assert!(!error.contains("hidden"), "{error}");
        }
    }

    #[test]
    fn values_are_an_object_in_yaml_or_json() {
        let read = |text: &str| values(&json!(secret::encode(text))).map_err(|error| error.to_string());
        for text in ["a: 1", "{\"a\":1}", "\u{feff}a: 1\r\n"] {
            assert_eq!(read(text), Ok(json!({"a": 1})), "{text:?}");
        }
        assert_eq!(read(" "), Ok(json!({})));
        assert!(values(&Value::Null).is_ok() && values(&json!("a: 1")).is_err());
        for text in ["hidden", "[hidden]", "a: [hidden"] {
            assert!(!read(text).unwrap_err().contains("hidden"));
        }
    }

    #[test]
    fn a_pull_secret_must_be_in_the_charts_or_a_shared_namespace() {
        let find = |reference: Value| {
            let found = pull_secret(
                &json!({"chartPullSecret": reference}),
                "team",
                &["shared".to_owned()],
            );
            found
                .map(|it| it.map(|(namespace, name)| format!("{namespace}/{name}")))
                .map_err(|it| it.field)
        };
        assert_eq!(find(json!({})), Ok(None));
        assert_eq!(find(json!({"name": "s"})), Ok(Some("team/s".into())));
        assert_eq!(
            find(json!({"name": "s", "namespace": "shared"})),
            Ok(Some("shared/s".into()))
        );
        assert_eq!(
            find(json!({"name": "s", "namespace": "other"})),
            Err("spec.chartPullSecret.namespace")
        );
        assert_eq!(find(json!({"name": "s,a=b"})), Err("spec.chartPullSecret.name"));
    }

    #[test]
    fn a_pull_secret_has_a_login_or_a_ca() {
        let add = |data: &[(&str, &str)]| {
            let data: Value = data
                .iter()
                .map(|(key, text)| (*key, secret::encode(text)))
                .collect();
            let mut source = Source::from_object(&release(&json!({}))).unwrap();
            source
                .add_pull_secret(&json!({"data": data}))
                .ok()
                .map(|()| source.credentials.login)
        };
        assert_eq!(
            add(&[("username", "u\n"), ("password", "p\r\n")]),
            Some(Some(("u".into(), "p".into())))
        );
        assert_eq!(add(&[("ca.crt", "pem")]), Some(None));
        assert_eq!(add(&[("username", "u"), ("ca.crt", "pem")]), None);
        assert_eq!(add(&[(".dockerconfigjson", "{}")]), None);
        let repo = Source::from_object(&release(&json!({}))).unwrap().repo;
        let config = json!({"auths": {repo: {"username": "u", "password": "p"}}});
        assert_eq!(
            add(&[(".dockerconfigjson", &format!("\u{feff}{config}\r\n"))]),
            Some(Some(("u".into(), "p".into())))
        );
    }
}
