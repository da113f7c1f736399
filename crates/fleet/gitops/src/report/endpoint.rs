//! Where a Source may post, and the request that each provider takes. Pure.

use aws_lc_rs::hmac;
use data_encoding::HEXLOWER;
use fleet_api::sources::CommitState::{Canceled, Failure, Pending, Success};
use fleet_api::sources::ReportProvider::{self, Gitea, Github, Gitlab, Webhook};
use fleet_api::sources::{CommitStatus, Source};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Request};
use machinery::{meta, names};
use serde_json::{Value, json};

use crate::fetch::refs::{HEADS, TAGS};
use crate::remotes::Address;

const GITHUB_DESCRIPTION_CHARS: usize = 140;
/// GitLab's limit for the name, description and link. It serves for Gitea too.
const FIELD_CHARS: usize = 255;

/// A validated `spec.report`.
pub(super) struct Endpoint<'a> {
    pub(super) source: &'a Value,
    pub(super) provider: ReportProvider,
    /// The base URL of the API, or the webhook's URL.
    pub(super) address: Address,
    /// What to post to. A Git host needs the commit ID appended.
    url: String,
    context: String,
    console: Option<&'a str>,
}

/// Returns the API of a repository's host. Gitea may be served under a path.
fn default_api(provider: ReportProvider, repository: &Address) -> Option<Address> {
    let origin = match repository.origin.split_once("://")? {
        ("http" | "https", _) => repository.origin.clone(),
        ("ssh" | "git", _) => format!(
            "https://{}",
            reqwest::Url::parse(&repository.origin).ok()?.host_str()?
        ),
        _ => return None,
    };
    let prefix = &repository.segments[..repository.segments.len().saturating_sub(2)];
    let url = match (provider, &*origin) {
        (Github, "https://github.com" | "https://ssh.github.com") => "https://api.github.com".to_owned(),
        (Github, _) if origin.ends_with(".ghe.com") => origin.replace("://", "://api."),
        (Github, _) => format!("{origin}/api/v3"),
        (Gitlab, _) => format!("{origin}/api/v4"),
        (Gitea, _) => format!("{origin}/{}/api/v1", prefix.join("/")),
        (Webhook, _) => return None,
    };
    Address::parse(&url).ok()
}

fn statuses_url(provider: ReportProvider, api: &Address, repository: &Address) -> Result<String, String> {
    match &repository.segments[..] {
        path @ [_, _, ..] if provider == Gitlab => {
            let prefix = &api.segments[..api.segments.len().saturating_sub(2)];
            let project = path
                .strip_prefix(prefix)
                .filter(|_| repository.origin.starts_with("http"));
            Ok(format!(
                "{api}/projects/{}/statuses/",
                project.unwrap_or(path).join("%2F")
            ))
        }
        [.., owner, name] => Ok(format!("{api}/repos/{owner}/{name}/statuses/")),
        _ => Err(format!("spec.url: {repository} does not end in OWNER/REPOSITORY")),
    }
}

/// Cuts a text to a length. GitHub also refuses characters of four bytes.
fn fit(text: &str, limit: usize) -> String {
    let chars = text.chars().map(|it| if it.len_utf8() == 4 { '?' } else { it });
    if text.chars().count() > limit {
        chars.take(limit - 1).chain(['…']).collect()
    } else {
        chars.collect()
    }
}

impl<'a> Endpoint<'a> {
    /// `team` owns the Source's namespace, and `console` is the console's URL.
    pub(super) fn new(
        source: &'a Value,
        team: Option<&str>,
        console: Option<&'a str>,
    ) -> Result<Self, String> {
        let spec = Source::view(source).spec();
        let (report, secret) = (spec.report(), spec.report().secret_ref().name());
        let invalid_provider = |problem| {
            format!(
                "spec.report.provider: {:?}: {problem}",
                report.provider().as_str()
            )
        };
        let provider = report
            .provider()
            .known()
            .ok_or_else(|| invalid_provider("not supported"))?;
        if let Some(root) = Source::view(source).root() {
            return Err(format!(
                "spec.report: a root reports for its applications; set it on {root}"
            ));
        } else if provider != Webhook && spec.url().starts_with("oci://") {
            return Err(invalid_provider("an OCI artifact has no commit; use webhook"));
        } else if report.url().is_some_and(|it| it.contains(['?', '@'])) {
            return Err("spec.report.url: must not hold a query or credentials".to_owned());
        }
        names::is_dns1123_subdomain(secret)
            .map_err(|it| format!("spec.report.secretRef: {secret:?}: {it}"))?;
        let repository = Address::parse(spec.url()).map_err(|it| format!("spec.url: {it}"))?;
        let default = default_api(provider, &repository);
        let address = match report.url() {
            Some(url) => Address::parse(url).map_err(|it| format!("spec.report.url: {it}"))?,
            None => default.clone().ok_or(
                "spec.report.url: required for a webhook or a local repository; set it with --report-url",
            )?,
        };
        let is_allowed = default.is_some_and(|it| it.origin == address.origin)
            || spec
                .remotes()
                .iter()
                .flat_map(Address::parse)
                .any(|it| address.starts_with(&it));
        let problem = match address.origin.split(':').next() {
            Some("http") if team.is_some() => Some("a Team's Source reports only over HTTPS".to_owned()),
            Some("http") if spec.insecure() != Some(true) => {
                Some("plain HTTP needs spec.insecure (--insecure)".to_owned())
            }
            Some("http" | "https") => {
                (!is_allowed).then(|| format!("not in spec.remotes; allow it with --remote {address}"))
            }
            Some(_) | None => Some("must begin with https://".to_owned()),
        };
        if let Some(problem) = problem {
            return Err(format!("spec.report.url: {address}: {problem}"));
        }
        let url = match report.url() {
            Some(url) if provider == Webhook => reqwest::Url::parse(url)
                .map_err(|it| format!("spec.report.url: {it}"))?
                .into(),
            Some(_) | None => statuses_url(provider, &address, &repository)?,
        };
        let context = format!("tombolo/{}", meta::namespaced_name(source));
        let context = fit(report.context().unwrap_or(&context), FIELD_CHARS);
        Ok(Self {
            source,
            provider,
            address,
            url,
            context,
            console,
        })
    }

    pub(super) fn secret(&self) -> &'a str {
        Source::view(self.source).spec().report().secret_ref().name()
    }

    pub(super) fn digest(&self) -> String {
        format!(
            "{:016x}",
            clock::fnv1a(format!("{} {}", self.url, self.context).bytes())
        )
    }

    fn link(&self, status: &CommitStatus) -> Option<String> {
        let console = self.console?;
        let page = format!(
            "{console}/applications/{}/{}",
            meta::namespace(self.source),
            status.subscription
        );
        let has_page = !status.subscription.is_empty() && page.len() <= FIELD_CHARS;
        Some(if has_page { page } else { format!("{console}/") })
    }

    fn body(&self, status: &CommitStatus) -> Value {
        let state = match (status.state, self.provider) {
            (Pending, Gitlab) => "running",
            (Pending, _) => "pending",
            (Success, _) => "success",
            (Failure, Gitlab) => "failed",
            (Failure, _) => "failure",
            // GitHub has no neutral state, and `success` would pass a required check.
            (Canceled, Github) => "error",
            (Canceled, Gitea) => "warning",
            (Canceled, Gitlab | Webhook) => "canceled",
        };
        let (reference, link) = (&status.resolved_ref, self.link(status));
        let fields = match self.provider {
            Github => {
                json!({"description": fit(&status.message, GITHUB_DESCRIPTION_CHARS), "target_url": link})
            }
            Gitea => json!({"description": fit(&status.message, FIELD_CHARS), "target_url": link}),
            Gitlab => json!({
                "description": fit(&status.message, FIELD_CHARS), "target_url": link,
                "ref": reference.strip_prefix(HEADS).or(reference.strip_prefix(TAGS)),
            }),
            Webhook => json!({
                "source": meta::namespaced_name(self.source), "repository": Source::view(self.source).spec().url(),
                "commit": status.id, "ref": reference, "reason": status.reason, "description": status.message,
                "link": link, "time": status.changed_at,
            }),
        };
        let mut body = json!({"state": state, "context": self.context});
        machinery::patch::merge_patch(&mut body, &fields);
        body
    }

    pub(super) fn request(&self, status: &CommitStatus, token: &str) -> Result<Request<String>, http::Error> {
        let body = self.body(status).to_string();
        let request = if self.provider == Webhook {
            let signature = hmac::sign(
                &hmac::Key::new(hmac::HMAC_SHA256, token.as_bytes()),
                body.as_bytes(),
            );
            Request::post(&self.url).header(
                "x-signature",
                format!("sha256={}", HEXLOWER.encode(signature.as_ref())),
            )
        } else {
            let mut bearer = HeaderValue::try_from(format!("Bearer {token}"))?;
            bearer.set_sensitive(true);
            // The ID is read from the Source's status, and must not lead to another path.
            let id = status.id.replace(|it: char| !it.is_ascii_hexdigit(), "");
            Request::post(format!("{}{id}", self.url)).header(AUTHORIZATION, bearer)
        };
        request.header(CONTENT_TYPE, "application/json").body(body)
    }
}
