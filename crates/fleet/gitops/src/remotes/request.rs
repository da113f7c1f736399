//! One exchange with a remote. It follows no redirect, so that Sources with different `remotes` can share its result.

use std::sync::Arc;
use std::time::Duration;

use clock::Env;
use fleet_api::entry::Digest;
use fleet_api::sources::Spec;
use http::StatusCode;
use http::header::{ACCEPT, LOCATION, WWW_AUTHENTICATE};
use runtime::Chain;

use super::charts::Index;
use crate::backend::Remote;
use crate::build::MAX_BYTES;
use crate::fetch::credentials::Credentials;
use crate::fetch::github::Tokens;
use crate::fetch::refs::{Refs, Target};
use crate::fetch::tree::Tree;
use crate::fetch::{git, oci};
use crate::tool;

const TIMEOUT: Duration = Duration::from_secs(300);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    Refs,
    /// What a ref of an OCI repository resolves to.
    Artifact(String),
    Commit(Target),
    File,
    /// A chart repository's `index.yaml`.
    Index,
    /// A page of a registry's tags.
    Tags,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Request {
    pub(super) resource: Resource,
    pub(super) url: String,
    pub(super) credentials: Credentials,
    /// A registry's token, which is sent instead of a password.
    pub(super) token: Option<String>,
    pub(super) insecure: bool,
}

#[derive(Clone)]
pub(super) enum Fetched {
    Refs(Arc<Refs>),
    Commit(String, Arc<Tree>),
    File(Digest, Arc<[u8]>),
    Index(Arc<Index>),
    Tags(Arc<helm::registry::TagPage>),
    Redirect(String),
    /// The `WWW-Authenticate` header of a refusal.
    Challenge(String),
}

fn failed(error: reqwest::Error) -> String {
    Chain(&error.without_url()).to_string()
}

impl Request {
    pub(super) async fn send(mut self, tokens: &Tokens) -> Result<Fetched, String> {
        if self.credentials.get("password").is_none() {
            self.credentials = tokens
                .complete(self.credentials, self.insecure, Env::system().now())
                .await?;
        }
        let result = match &self.resource {
            Resource::Refs => self.git(None).await,
            Resource::Artifact(reference) => oci::list(&self.remote(reference)?)
                .await
                .map(|it| Fetched::Refs(it.into())),
            Resource::Commit(target) if self.url.starts_with("oci://") => {
                oci::fetch(&self.remote("")?, target)
                    .await
                    .map(|it| Fetched::Commit(it.target.id, it.tree))
            }
            Resource::Commit(target) => self.git(Some(target)).await,
            Resource::File | Resource::Index | Resource::Tags => self.get(&self.url).await,
        };
        result.map_err(|error| self.credentials.redact(&self.url, &error))
    }

    fn remote<'a>(&'a self, reference: &'a str) -> Result<Remote<'a>, String> {
        Ok(Remote {
            spec: Spec {
                reference,
                ..Spec::remote(&self.url, self.insecure)?
            },
            credentials: &self.credentials,
        })
    }

    async fn git(&self, target: Option<&Target>) -> Result<Fetched, String> {
        let remote = self.remote("")?;
        let result = match target {
            Some(target) => git::fetch(&remote, target)
                .await
                .map(|it| Fetched::Commit(it.target.id, it.tree)),
            None => git::list(&remote).await.map(|it| Fetched::Refs(it.into())),
        };
        // git does not print where it was redirected to.
        if result.as_ref().is_err_and(|it| it.contains("returned error: 30"))
            && let Fetched::Redirect(url) = self
                .get(&format!(
                    "{}/info/refs?service=git-upload-pack",
                    self.url.trim_end_matches('/')
                ))
                .await?
            && let Some((repository, _)) = url.split_once("/info/refs")
        {
            return Ok(Fetched::Redirect(repository.to_owned()));
        }
        result
    }

    async fn get(&self, url: &str) -> Result<Fetched, String> {
        let client = oci::http_builder(&self.credentials)?.redirect(reqwest::redirect::Policy::none());
        let client = client
            .timeout(TIMEOUT)
            .connect_timeout(IDLE_TIMEOUT)
            .read_timeout(IDLE_TIMEOUT)
            .build()
            .map_err(failed)?;
        let request = client
            .get(url)
            .header(ACCEPT, "application/vnd.oci.image.manifest.v1+json, */*");
        let request = match (
            self.token.as_deref().or(self.credentials.get("bearerToken")),
            self.credentials.basic(url),
        ) {
            _ if !url.starts_with("https://") && !self.insecure => request,
            (Some(token), _) => request.bearer_auth(token),
            (None, Some((user, password))) => request.basic_auth(user, Some(password)),
            (None, None) => request,
        };
        let response = request.send().await.map_err(failed)?;
        let (status, header) = (response.status(), |name| {
            response.headers().get(name)?.to_str().ok()
        });
        if let Some(target) = header(LOCATION)
            .filter(|_| status.is_redirection())
            .and_then(|it| response.url().join(it).ok())
        {
            return Ok(Fetched::Redirect(target.into()));
        } else if status == StatusCode::UNAUTHORIZED {
            return Ok(Fetched::Challenge(
                header(WWW_AUTHENTICATE).unwrap_or_default().to_owned(),
            ));
        } else if status != StatusCode::OK {
            return Err(format!("the server responded with {status}"));
        } else if self.resource == Resource::Tags {
            return Ok(Fetched::Tags(
                helm::registry::TagPage::read(response).await?.into(),
            ));
        }
        let (bytes, is_index) = (
            helm::registry::body_within(response, MAX_BYTES).await?,
            self.resource == Resource::Index,
        );
        tool::blocking(move || {
            Ok(if is_index {
                Fetched::Index(Index::parse(&bytes)?.into())
            } else {
                Fetched::File(Digest::from_bytes(&bytes), bytes.into())
            })
        })
        .await
    }
}
