//! Source (`apps.tombolo.io/v1alpha1`), a kind that Clusternet does not have: a directory in Git or in an OCI artifact
//! that the hub delivers. [`Spec`] is its validated form.

mod report;
mod types;

use std::borrow::Cow;
use std::time::Duration;

use machinery::selector::LabelSelector;
use machinery::{ApiResource, names};
use serde_json::Value;

pub use self::report::*;
pub use self::types::*;
use crate::rollouts::{GROUP, VERSION};
use crate::teams::Bounds;

pub const SOURCES: ApiResource = ApiResource::namespaced(GROUP, VERSION, "sources", "Source");

/// The annotation on a Subscription that lets the Source of its name manage it. Also the finalizer of a Source.
pub const MANAGED: &str = "apps.tombolo.io/source";
/// The annotation on a Subscription and on the revisions in its history that [describes](describe) their commit.
pub const COMMIT: &str = "apps.tombolo.io/commit";
/// On a Subscription: the digest of the build that its Source applied last. It is ahead of the Source's
/// `status.revision.renderedDigest` after a crash.
pub const RENDERED_DIGEST: &str = "apps.tombolo.io/rendered-digest";
/// On a Source: a new value checks the repository now, and retries a failure.
pub const FETCH: &str = "apps.tombolo.io/fetch";
/// On a Source: a new value applies the newest revision, even after a force push or a change on the hub.
pub const FORCE: &str = "apps.tombolo.io/force";
/// On a Source or Team: the Source with `target: hub` that has created it, as `NAMESPACE/NAME`.
pub const PARENT: &str = "apps.tombolo.io/parent-source";

/// Condition type: the hub's templates are those of the newest revision.
pub const SYNCED: &str = "Synced";
/// Condition type: the commit statuses of `spec.report` are posted. It does not affect `Ready`.
pub const REPORTED: &str = "Reported";
/// Reason of [`SYNCED`].
pub const SUSPENDED: &str = "Suspended";
/// Reason of [`SYNCED`]: the application is in its root's `spec.exclude`.
pub const EXCLUDED: &str = "Excluded";
/// Reason of [`SYNCED`]: the application was edited or rolled back on the hub.
pub const MODIFIED: &str = "Modified";

/// The name of the ServiceAccounts that Sources write as. They are only impersonated, and need not exist.
pub const ACCOUNT: &str = "tombolo-source";

/// The same for the Sources outside Teams that have `target: hub`.
pub const HUB_ACCOUNT: &str = "tombolo-hub-source";

pub fn hub_account_user() -> String {
    format!(
        "system:serviceaccount:{}:{HUB_ACCOUNT}",
        crate::names::SYSTEM_NAMESPACE
    )
}

/// Returns the user that the Sources of a Team, or of no Team, write as.
pub fn account_user(team: Option<&Bounds>) -> String {
    let namespace = team.map_or(crate::names::SYSTEM_NAMESPACE, |it| {
        it.namespaces.first().map_or("", String::as_str)
    });
    format!("system:serviceaccount:{namespace}:{ACCOUNT}")
}

/// Formats a `status.revision` as `main@1a2b3c4d: SUBJECT (AUTHOR)`.
pub fn describe(revision: RevisionView<'_>) -> String {
    describe_commit(revision.name(), revision.subject(), revision.author())
}

/// Like [`describe`], from the parts.
pub fn describe_commit(name: &str, subject: &str, author: &str) -> String {
    match [name, subject, author] {
        [name, "", _] => name.to_owned(),
        [name, subject, ""] => format!("{name}: {subject}"),
        [name, subject, author] => format!("{name}: {subject} ({author})"),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    Http,
    Https,
    Ssh,
    Git,
    File,
    Oci,
    /// The application of a root fetches nothing.
    Root,
}

/// The validated fields of a Source that say what to fetch.
#[derive(Debug, Clone, Copy)]
pub struct Spec<'a> {
    pub url: &'a str,
    pub transport: Transport,
    pub reference: &'a str,
    /// Relative to the repository's root.
    pub path: &'a str,
    pub interval: Duration,
    pub insecure: bool,
    /// Whether `git` follows redirects. Those of a remote must be checked against `spec.remotes` first.
    pub follows_redirects: bool,
}

impl<'a> Spec<'a> {
    /// Validates the URL of another repository that a Source's files name.
    ///
    /// # Errors
    /// If it could not be a Source's URL.
    pub fn remote(url: &'a str, insecure: bool) -> Result<Self, String> {
        Ok(Self {
            url,
            transport: transport(url)?,
            reference: "",
            path: "",
            interval: Duration::ZERO,
            insecure,
            follows_redirects: false,
        })
    }

    /// Validates a Source.
    ///
    /// # Errors
    /// Names the first invalid field. An invalid URL is not quoted, because it may hold a credential.
    pub fn parse(source: &'a Value) -> Result<Self, String> {
        let spec = Source::view(source).spec();
        let invalid = |field: &str, problem: &str| format!("spec.{field}: {}: {problem}", spec.json()[field]);
        let url = spec.url();
        let (reference, path) = (
            spec.reference().unwrap_or_default(),
            spec.path().unwrap_or_default(),
        );
        check_root_fields(Source::view(source))?;
        let transport = match Source::view(source).root() {
            Some(_) => Transport::Root,
            None => transport(url).map_err(|problem| format!("spec.url: {problem}"))?,
        };
        if reference.starts_with('-') || reference.contains(char::is_control) {
            return Err(invalid("ref", "not a branch, tag, commit or semver range"));
        }
        if path.split('/').any(|it| it == "..") || path.contains(char::is_control) {
            return Err(invalid("path", "must be a directory inside the repository"));
        }
        let interval = machinery::duration::parse(spec.interval().unwrap_or("1m"))
            .filter(|it| (1..=86_400).contains(&it.as_secs()))
            .ok_or_else(|| invalid("interval", "must be a duration from 1s to 24h"))?;
        if let Some(Err(problem)) = spec.default_namespace().map(names::is_dns1123_label) {
            return Err(invalid("defaultNamespace", &problem.to_string()));
        }
        for (field, secret) in [
            ("secretRef", spec.secret_ref()),
            ("webhookSecretRef", spec.webhook_secret_ref()),
            ("decryption.secretRef", spec.decryption().secret_ref()),
            ("verify.secretRef", spec.verify().secret_ref()),
        ] {
            if secret.is_present()
                && let Err(problem) = names::is_dns1123_subdomain(secret.name())
            {
                return Err(format!("spec.{field}: {}: {problem}", secret.json()));
            }
        }
        if spec.verify().is_present() && transport == Transport::Oci {
            return Err(
                "spec.verify: signatures of OCI artifacts are not supported; pin a digest in spec.ref"
                    .to_owned(),
            );
        }
        for (index, prefix) in spec.remotes().iter().enumerate() {
            self::transport(&format!("{}/", prefix.trim_end_matches('/')))
                .and_then(|_| {
                    let is_plain = !prefix.is_empty() && !prefix.contains('*');
                    is_plain
                        .then_some(())
                        .ok_or("must be the start of a URL, without wildcards")
                })
                .map_err(|problem| format!("spec.remotes[{index}]: {problem}"))?;
        }
        if !Source::view(source).targets_hub() {
            LabelSelector::from_value(spec.cluster_selector())
                .map_err(|error| invalid("clusterSelector", &error.to_string()))?;
        } else if path.contains("{{") {
            return Err(invalid("path", "cannot be a template with target: hub"));
        } else if !spec.depends_on().is_empty() {
            return Err(invalid("dependsOn", "has no effect with target: hub"));
        }
        Ok(Self {
            url,
            transport,
            reference,
            path: path.trim_matches('/'),
            interval: interval.unsigned_abs(),
            insecure: spec.insecure() == Some(true),
            follows_redirects: true,
        })
    }
}

fn check_root_fields(source: SourceView<'_>) -> Result<(), String> {
    let (fields, problem): (&[&str], _) = if source.spec().format() == SourceFormat::Argocd {
        (
            &[
                "chartMode",
                "defaultNamespace",
                "definition",
                "flux",
                "decryption",
            ],
            "has no effect with spec.format: argocd",
        )
    } else if source.is_root() {
        (
            &[
                "chartMode",
                "defaultNamespace",
                "definition",
                "argocd",
                "valuesFiles",
            ],
            "has no effect with spec.format: flux",
        )
    } else {
        (
            &["rollout", "flux", "argocd", "valuesFiles", "exclude"],
            "needs spec.format",
        )
    };
    if source.is_root() && source.targets_hub() {
        return Err("spec.target: \"hub\": a root delivers to clusters".to_owned());
    } else if source.is_root()
        && let Err(problem) = names::is_dns1123_label(machinery::meta::name(source.json()))
    {
        return Err(format!("metadata.name of a root: {problem}"));
    }
    for (index, entry) in source.spec().exclude().iter().enumerate() {
        crate::roots::Exclusion::parse(entry)
            .map_err(|it| format!("spec.exclude[{index}]: {entry:?}: {it}"))?;
    }
    let found = fields
        .iter()
        .find_map(|it| Some((it, source.spec().json().get(it)?)));
    found.map_or(Ok(()), |(field, value)| {
        Err(format!("spec.{field}: {value}: {problem}"))
    })
}

/// Returns a repository's location as a URL. Git also takes an absolute path, and `[USER@]HOST:PATH` for SSH.
pub fn with_scheme(location: &str) -> Cow<'_, str> {
    match location.split_once(':') {
        _ if location.starts_with('/') => format!("file://{location}").into(),
        Some((authority, path)) if !authority.contains('/') && !path.starts_with("//") => {
            format!("ssh://{authority}/{path}").into()
        }
        Some(_) | None => location.into(),
    }
}

/// Checks the text as `git` will get it. A URL parser would repair what must be refused.
fn transport(location: &str) -> Result<Transport, &'static str> {
    const EXPECTED: &str =
        "expected https://HOST/PATH, or the same with http, ssh, git or oci, or USER@HOST:PATH";
    let url = with_scheme(location);
    let (scheme, rest) = url.split_once("://").ok_or(EXPECTED)?;
    let transport = match scheme {
        _ if url.contains(char::is_control) => return Err(EXPECTED),
        "file" if rest.starts_with('/') => return Ok(Transport::File),
        "https" => Transport::Https,
        "http" => Transport::Http,
        "ssh" => Transport::Ssh,
        "git" => Transport::Git,
        "oci" => Transport::Oci,
        _ => return Err(EXPECTED),
    };
    let (authority, path) = rest.split_once('/').ok_or(EXPECTED)?;
    // Without a user, `HOST:PATH` is more likely a mistyped URL.
    if url != location && !authority.contains('@') {
        return Err(EXPECTED);
    }
    let is_plain = |part: &str| {
        !part.is_empty()
            && !part.trim_start_matches('[').starts_with('-')
            && part
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "._-:[]".contains(it))
    };
    if authority
        .rsplit_once('@')
        .is_some_and(|(user, _)| transport != Transport::Ssh || user.contains(':'))
    {
        Err("must not hold a user name, password or token; put them into the Secret of spec.secretRef")
    } else if !authority.split('@').all(is_plain)
        || path.starts_with(['-', ':'])
        || path.contains(['?', '#', ' '])
    {
        Err(EXPECTED)
    } else if transport == Transport::Oci && path.contains([':', '@']) {
        Err("must not hold a tag or digest; set spec.ref")
    } else {
        Ok(transport)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_field_can_become_a_flag_or_leak_a_credential() {
        let check = |field: &str, value: &str| {
            let mut source = json!({"spec": {"url": "https://h/r", "clusterSelector": {}}});
            source["spec"][field] = json!(value);
            Spec::parse(&source).map(drop)
        };
        for url in [
            "git@h:a/b.git",
            "ssh://git@[::1]:22/~a/b",
            "oci://h:5000/a",
            "/srv/my repo",
            "git://h/a",
        ] {
            assert_eq!(check("url", url), Ok(()), "{url}");
        }
        let urls = [
            "--upload-pack=x",
            "ext::sh -c x",
            "ssh://-oProxyCommand=x/a",
            "-x@h:a",
            "git@-h:a",
            "git@h:-a",
            "h/a",
            "a/b@h:c",
            "https:/h/a",
            "https://u:hunter2@h/a",
            "https://hunter2@h/a",
            "ssh://u:hunter2@h/a",
            "https://h/a?token=hunter2",
            "oci://h/a:v1",
        ];
        let others = [
            ("ref", "--all"),
            ("path", "a/../.."),
            ("interval", "0s"),
            ("defaultNamespace", "A"),
        ];
        for (field, value) in urls.map(|it| ("url", it)).into_iter().chain(others) {
            let error = check(field, value).unwrap_err();
            assert!(
                error.starts_with(&format!("spec.{field}: ")) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
