//! Asks Docker credential helpers for the passwords of OCI registries. They act with this process's identity, so callers
//! must not ask on behalf of a Team.

use std::path::PathBuf;
use std::str::FromStr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use helm_plan::docker::{self, Login};
use helm_plan::spec::Source;
use k8s_client::CancellationToken;
use runtime::subprocess::{Error, Limits, Workspace};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::Helm;

/// How long a password is reused. The protocol does not say when it expires.
const TTL: Duration = Duration::from_mins(1);
/// How long an error is reused, or a password that may have been refused.
const SHORT_TTL: Duration = Duration::from_secs(2);
const LIMITS: Limits = Limits {
    time: Duration::from_secs(20),
    memory: 1 << 30,
    size: None,
};

/// A helper finds its cloud identity in these.
static ENVIRONMENT: LazyLock<Vec<(String, String)>> = LazyLock::new(|| {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .collect()
});

type Answer = Result<Login, String>;

/// The helper of one registry, parsed from `HOST=HELPER`. Clones share its last answer.
#[derive(Clone)]
pub struct CredentialHelper {
    host: String,
    program: PathBuf,
    /// With its time, and how long it is reused.
    last: Arc<Mutex<Option<(Answer, Instant, Duration)>>>,
}

impl std::fmt::Debug for CredentialHelper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}={}", self.host, self.program.display())
    }
}

impl FromStr for CredentialHelper {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (host, helper) = text
            .split_once('=')
            .filter(|(host, helper)| !host.is_empty() && !host.contains(['/', '*']) && !helper.is_empty())
            .ok_or("expected HOST[:PORT]=HELPER, such as registry.example.com=ecr-login")?;
        let program = if helper.contains('/') {
            std::path::absolute(helper).map_err(|it| it.to_string())?
        } else {
            format!(
                "docker-credential-{}",
                helper.trim_start_matches("docker-credential-")
            )
            .into()
        };
        Ok(Self {
            host: host.to_owned(),
            program,
            last: Arc::default(),
        })
    }
}

impl CredentialHelper {
    /// Returns the registry's current login.
    ///
    /// # Errors
    /// A message that names the helper and the host.
    pub async fn login(&self) -> Answer {
        let mut last = self.last.lock().await;
        if let Some((answer, ..)) = last.as_ref().filter(|it| it.1.elapsed() < it.2) {
            return answer.clone();
        }
        let answer = self
            .run()
            .await
            .map_err(|it| format!("the credential helper {self:?} {it}"));
        let ttl = if answer.is_ok() { TTL } else { SHORT_TTL };
        last.insert((answer, Instant::now(), ttl)).0.clone()
    }

    async fn run(&self) -> Answer {
        let mut workspace = Workspace::new("credentials").map_err(|it| Error::Io(it).to_string())?;
        ENVIRONMENT
            .iter()
            .for_each(|(name, value)| workspace.set(name, value));
        let (input, stop) = (format!("{}\n", self.host), CancellationToken::new());
        // What a failing helper prints may hold a secret, so the error has only its exit status.
        let output = workspace
            .run(&self.program, &["get"], input.as_bytes(), LIMITS, &stop)
            .await;
        Ok(docker::login_from_helper(
            &output.map_err(|it| it.to_string())?,
            &self.host,
        )?)
    }
}

impl Helm {
    /// Returns the helper for an `oci://` URL.
    pub fn credential_helper(&self, url: &str) -> Option<&CredentialHelper> {
        let host = url.strip_prefix("oci://")?.split('/').next()?;
        self.options()
            .credential_helpers
            .iter()
            .rfind(|it| it.host.eq_ignore_ascii_case(host))
    }

    /// Has the helper for a URL asked again soon, because a request has failed.
    pub fn expire_helper_login(&self, url: &str) {
        if let Some(mut last) = self.credential_helper(url).and_then(|it| it.last.try_lock().ok()) {
            last.iter_mut().for_each(|it| it.2 = SHORT_TTL);
        }
    }

    /// Gives a source without a login the one from its registry's helper, if that has one.
    ///
    /// # Errors
    /// See [`CredentialHelper::login`].
    pub async fn add_helper_login(&self, source: &mut Source) -> Result<(), String> {
        if let Some(helper) = self
            .credential_helper(&source.repo)
            .filter(|_| source.credentials.login.is_none())
        {
            source.credentials.login = Some(helper.login().await?);
        }
        Ok(())
    }
}
