//! Decrypts files and objects with the `sops` program, as Flux does. The entry type is [`Decryptor`].
//!
//! Neither keys nor plaintext are written to a disk, and no error quotes them.

mod document;
mod keys;
mod services;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use adoption::Describe as _;
use clock::MutexExt as _;
use distribution::mask::Redactor;
use fleet_api::entry::Digest;
use fleet_api::feed::Feed;
use fleet_api::secret;
use futures::future::join_all;
use machinery::meta;
use runtime::CancellationToken;
use runtime::subprocess::{Error, Workspace};
use serde_json::Value;
use tokio::sync::Semaphore;

use self::document::Document;
pub(super) use self::document::Format;
pub use self::keys::Keys;
use self::keys::Recipients;
use super::charts::Located;
use super::{Context, Findings};
use crate::remotes::Remotes;
use crate::tool;

const TIMEOUT: Duration = Duration::from_secs(30);
const CONCURRENT_PROCESSES: usize = 4;
/// The exit code of `sops` if no key fits. Until one does, its messages cannot have plaintext.
const NO_DATA_KEY: i32 = 128;
const FLUX_DECRYPT: &str = "kustomize.toolkit.fluxcd.io/decrypt";
/// The warning about plaintext outside a Secret.
pub(super) const UNMASKED: &str =
    "its decrypted values are stored and shown in plain text, because it is not a Secret";

/// What a build has decrypted, by the input and output format of `sops`.
pub(crate) type Plaintexts = BTreeMap<(Digest, Format), Arc<[u8]>>;

/// Decrypts for one build.
pub(crate) struct Decryptor<'a> {
    keys: &'a Keys,
    remotes: &'a Remotes,
    /// Closed after a timeout, so that a key service that is down does not cost one for each file.
    permits: Semaphore,
    earlier: &'a Plaintexts,
    plaintexts: Mutex<Plaintexts>,
}

impl<'a> Decryptor<'a> {
    /// Returns `None` for a Source without `spec.decryption`.
    pub(super) fn new(context: &'a Context) -> Option<Self> {
        Some(Self {
            keys: context.keys.as_ref()?,
            remotes: &context.remotes,
            permits: Semaphore::new(CONCURRENT_PROCESSES),
            earlier: &context.plaintexts,
            plaintexts: Mutex::default(),
        })
    }

    pub(super) fn finish(self) -> Plaintexts {
        std::mem::take(&mut self.plaintexts.locked())
    }

    /// Decrypts objects, and leaves out those for which that fails.
    pub(super) async fn objects(
        &self,
        objects: &mut Vec<Located>,
        warnings: &mut BTreeSet<String>,
    ) -> Findings {
        let results = join_all(objects.iter_mut().map(|it| self.object(&mut it.0))).await;
        let mut problems = Findings::default();
        for (located, result) in std::mem::take(objects).into_iter().zip(results) {
            let feed = Feed::from_object(&located.0);
            match result {
                Ok(is_exposed) => {
                    warnings.extend(is_exposed.then(|| format!("{feed}: {UNMASKED}")));
                    objects.push(located);
                }
                Err(error) => problems.add(error.of_feed(&feed)),
            }
        }
        problems
    }

    /// Returns whether the object now has plaintext that nothing masks.
    async fn object(&self, object: &mut Value) -> Result<bool, String> {
        let is_secret = |it: &Value| (meta::api_version(it), meta::kind(it)) == ("v1", "Secret");
        if meta::annotation(object, FLUX_DECRYPT).is_some_and(|it| it.eq_ignore_ascii_case("disabled")) {
            let refused = application::manifest::marks::refuse_ciphertext(object);
            return refused.map(|()| false).map_err(|_| {
                format!("annotation {FLUX_DECRYPT}: ciphertext is not delivered; remove the annotation")
            });
        }
        if object["sops"].is_object()
            && let Some(document) = Document::parse(object.to_string().as_bytes(), Format::Json)
        {
            *object = serde_json::from_slice(&self.decrypt(document, Format::Json).await?)
                .map_err(|_| "sops printed invalid JSON")?;
            return Ok(!is_secret(object));
        }
        if is_secret(object)
            && let Some(Value::Object(data)) = object.get_mut("data")
        {
            for (key, value) in data {
                let format = Format::of_name(key);
                if let Some(document) = secret::decode(value).and_then(|it| Document::parse(&it, format)) {
                    let plaintext = self.decrypt(document, format).await;
                    *value = secret::encode(plaintext.map_err(|it| format!("data.{key}: {it}"))?).into();
                }
            }
        }
        Ok(false)
    }

    /// Returns the plaintext of a file, if it is encrypted in this format.
    pub(super) async fn file(&self, content: &[u8], format: Format) -> Option<Result<Vec<u8>, String>> {
        let stored = if format == Format::Binary {
            Format::Json
        } else {
            format
        };
        Some(
            self.decrypt(
                Document::parse(content, Format::Yaml).filter(|it| it.format == stored)?,
                format,
            )
            .await,
        )
    }

    async fn decrypt(&self, mut document: Document, output: Format) -> Result<Vec<u8>, String> {
        let (written, mut recipients) = (document.metadata.take(), Recipients::default());
        // `check` would ask for `--remote` even if another key fits.
        let allows = |url: &str| self.remotes.allows(url).then_some(()).ok_or_else(String::new);
        document.metadata = self.keys.restrict(&written, &allows, &mut recipients);
        if recipients.usable == 0 {
            return Err(self.no_key(&written, ""));
        }
        let _permit = self
            .permits
            .acquire()
            .await
            .map_err(|_| "sops timed out on another file")?;
        let input = document.render();
        let id = (Digest::from_bytes(input.as_bytes()), output);
        let remember = |plaintext| {
            Ok(self
                .plaintexts
                .locked()
                .entry(id.clone())
                .or_insert(plaintext)
                .to_vec())
        };
        let known = self
            .plaintexts
            .locked()
            .get(&id)
            .or(self.earlier.get(&id))
            .cloned();
        if let Some(plaintext) = known {
            return remember(plaintext);
        }
        tool::require("sops")?;
        let (from, to) = (document.format.name(), output.name());
        // The MAC also covers the fields that kustomize changes. Each value is authenticated by itself.
        let arguments = [
            "--config=/dev/null",
            "decrypt",
            "--ignore-mac",
            "--input-type",
            &from,
            "--output-type",
            &to,
        ];
        let workspace = self.workspace(&recipients)?;
        match workspace
            .run_binary(
                "sops".as_ref(),
                &arguments,
                input.as_bytes(),
                tool::limits(TIMEOUT),
                &CancellationToken::new(),
            )
            .await
        {
            Ok(printed) => remember(document.plaintext(&printed).into()),
            Err(Error::Exit { status, stderr, .. }) if status.code() == Some(NO_DATA_KEY) => {
                Err(self.no_key(&written, &stderr))
            }
            Err(error @ Error::Exit { .. }) => Err(format!(
                "sops cannot decrypt it to {to} ({error}); check the file with `sops decrypt`, and that no kustomization changes its encrypted fields"
            )),
            Err(error) => {
                if matches!(error, Error::Time(_)) {
                    self.permits.close();
                }
                Err(format!("sops {error}"))
            }
        }
    }

    fn workspace(&self, recipients: &Recipients) -> Result<Workspace, String> {
        let mut workspace = tool::workspace()?;
        // `sops` reads this keyring itself, so no `gpg` and no agent is started.
        workspace
            .secret_pipe("secring.gpg".as_ref(), self.keys.openpgp.clone())
            .map_err(|error| format!("cannot configure sops: {error}"))?;
        workspace.set("GNUPGHOME", ".");
        workspace.set("SOPS_GPG_EXEC", "/dev/null");
        workspace.set("SOPS_AGE_KEY", &self.keys.age.join("\n"));
        workspace.set("VAULT_DISABLE_REDIRECTS", "true");
        workspace.set("VAULT_MAX_RETRIES", "0");
        for (name, value) in recipients.services.iter().flat_map(|it| &self.keys.services[it]) {
            workspace.set(name, value);
        }
        if recipients.services.is_empty() {
            workspace.confine(&[]);
        }
        Ok(workspace)
    }

    /// Lists a file's keys, and what its key services have responded.
    fn no_key(&self, metadata: &Value, stderr: &str) -> String {
        let mut recipients = Recipients::default();
        self.keys.restrict(
            metadata,
            &|it| self.remotes.check(it).map_err(|it| it.to_string()),
            &mut recipients,
        );
        let message = format!(
            "no key of spec.decryption can decrypt it; its keys are: {}",
            recipients.described.join("; ")
        );
        if recipients.services.is_empty() {
            return message;
        }
        // Each key has a section, and only a service's title has a slash.
        let mut is_service = false;
        let lines = stderr.lines().filter(|line| {
            if line.ends_with(": FAILED") {
                is_service = line.contains('/');
                return false;
            }
            is_service
        });
        let text = Vec::from_iter(
            lines
                .flat_map(str::split_whitespace)
                .filter(|it| !["|", "-"].contains(it)),
        )
        .join(" ");
        // These start the body of a response that is not from Vault, and general advice.
        let text = ["Raw Message", "Recovery failed"]
            .iter()
            .fold(&*text, |text, end| text.split(end).next().unwrap_or(text));
        let variables = self.keys.services.values().flatten();
        let secrets = variables
            .filter(|it| it.0 != "AZURE_AUTHORITY_HOST")
            .map(|it| &*it.1);
        format!(
            "{message}; sops: {}",
            Redactor::new(&secrets.collect()).apply(text.trim())
        )
    }
}
