//! Checks the signature of a commit or tag with `git`. The entry type is [`Signers`].

use std::time::Duration;
use std::{fs, io};

use runtime::subprocess::Workspace;
use serde_json::Value;

use super::credentials::texts;
use super::git::{missing_user, object_format};
use super::refs::TAGS;
use crate::backend::Checkout;
use crate::{openpgp, tool};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The public keys of `spec.verify.secretRef`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Signers {
    /// The lines of OpenSSH's `allowed_signers` file.
    ssh: Vec<String>,
    openpgp: Vec<u8>,
}

impl Signers {
    pub(crate) fn from_secret(secret: &Value) -> Result<Self, String> {
        let mut signers = Self::default();
        for (key, text) in texts(secret)? {
            signers
                .add(&text)
                .map_err(|problem| format!("key {key}: {problem}"))?;
        }
        Some(signers)
            .filter(|it| *it != Self::default())
            .ok_or_else(|| "it has no public key".to_owned())
    }

    fn add(&mut self, text: &str) -> Result<(), String> {
        if text.contains("-----BEGIN PGP") {
            self.openpgp.extend(openpgp::keyring(text, "PUBLIC")?);
            return Ok(());
        }
        for (line, number) in text
            .lines()
            .map(str::trim)
            .zip(1..)
            .filter(|it| !it.0.is_empty() && !it.0.starts_with('#'))
        {
            // The base64 of any SSH key starts like this. A `.pub` file has only the key's type before it.
            self.ssh.push(match line.split_whitespace().position(|it| it.starts_with("AAAA")) {
                Some(1) => format!("signer {line}"),
                Some(2..) => line.to_owned(),
                Some(0) | None => return Err(format!("line {number} is not an SSH public key, an allowed_signers entry or an armored OpenPGP key")),
            });
        }
        Ok(())
    }

    /// Succeeds if one of the keys has signed the commit, or the tag by which it was fetched.
    pub(crate) async fn verify(&self, checkout: &Checkout) -> Result<(), String> {
        let mut workspace = tool::workspace()?;
        self.configure(&mut workspace, checkout)
            .map_err(|error| format!("cannot configure git: {error}"))?;
        let git = async |arguments: &[&str]| tool::run(&workspace, "git", arguments, TIMEOUT).await;
        git(&[
            "init",
            "--quiet",
            "--bare",
            "--template=",
            "--object-format",
            object_format(&checkout.target),
        ])
        .await?;
        let mut problems = Vec::new();
        for (kind, object) in &checkout.git_objects {
            let text = String::from_utf8_lossy(object);
            let program = [("SSH", "ssh-keygen"), ("PGP", "gpg")]
                .into_iter()
                .find(|it| text.contains(&format!("-----BEGIN {} SIGNATURE", it.0)));
            let name = text
                .lines()
                .find_map(|it| it.strip_prefix("tag "))
                .unwrap_or_default();
            problems.push(match program {
                None => format!("the {kind} has no SSH or OpenPGP signature"),
                // Anyone who can push could publish an old release under a higher version.
                Some(_) if *kind == "tag" && checkout.target.reference.strip_prefix(TAGS) != Some(name) => {
                    format!("the tag was signed as {name:?}")
                }
                Some((_, program)) => {
                    tool::require(program)?;
                    let id = git(&["hash-object", "-w", "--literally", "-t", kind, kind]).await?;
                    match git(&[&format!("verify-{kind}"), id.trim()]).await {
                        Ok(_) => return Ok(()),
                        Err(error) => format!(
                            "the {kind} is not signed by a valid key of spec.verify.secretRef ({error})"
                        ),
                    }
                }
            });
        }
        Err(problems.join("; "))
    }

    fn configure(&self, workspace: &mut Workspace, checkout: &Checkout) -> io::Result<()> {
        let write = |name: &str, content: &[u8]| fs::write(workspace.path().join(name), content);
        checkout
            .git_objects
            .iter()
            .try_for_each(|it| write(it.0, &it.1))?;
        write("signers", self.ssh.join("\n").as_bytes())?;
        write("pubring.gpg", &self.openpgp)?;
        write(
            "gpg.conf",
            b"no-autostart\nno-auto-key-retrieve\ntrust-model always\n",
        )?;
        write(
            ".gitconfig",
            b"[gpg \"ssh\"] allowedSignersFile = signers\n[gpg \"x509\"] program = /dev/null\n",
        )?;
        if let Some(uid) = missing_user() {
            write(
                "passwd",
                format!("tombolo:x:{uid}:0::/tmp:/sbin/nologin\n").as_bytes(),
            )?;
            workspace.set("LD_PRELOAD", "libnss_wrapper.so");
            workspace.set("NSS_WRAPPER_PASSWD", "passwd");
            workspace.set("NSS_WRAPPER_GROUP", "/etc/group");
        }
        for (name, value) in [("GNUPGHOME", "."), ("GIT_DIR", "."), ("GIT_CONFIG_NOSYSTEM", "1")] {
            workspace.set(name, value);
        }
        Ok(())
    }
}
