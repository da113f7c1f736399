//! Runs an exec credential plugin
//! (<https://kubernetes.io/docs/reference/access-authn-authz/authentication/#client-go-credential-plugins>).
//!
//! `kube` can run one too, but it neither exposes the credential's expiry nor renews the credential after a 401.

use std::io::{ErrorKind, IsTerminal as _};
use std::process::{Command, Stdio};

use kube::config::{ExecConfig, ExecInteractiveMode};
use serde_json::{Value, json};

use super::credentials::{Credential, bearer_header};
use super::tls;
use crate::error::BoxError;

/// Runs the plugin and waits for it. It inherits stderr, so that prompts and errors reach the user.
pub(super) fn run(plugin: &ExecConfig) -> Result<Credential, BoxError> {
    let command = plugin
        .command
        .as_deref()
        .ok_or("exec.command: a value is required")?;
    let api_version = plugin.api_version.as_deref();
    let api_version = api_version.ok_or("exec.apiVersion: a value is required")?;
    capture_output(plugin, command, api_version)
        .and_then(|stdout| parse(&stdout, api_version))
        .map_err(|error| format!("exec plugin {command:?}: {error}").into())
}

fn capture_output(plugin: &ExecConfig, command: &str, api_version: &str) -> Result<Vec<u8>, BoxError> {
    let interactive = match (&plugin.interactive_mode, std::io::stdin().is_terminal()) {
        (Some(ExecInteractiveMode::Never), _) => false,
        (Some(ExecInteractiveMode::Always), false) => {
            return Err("interactiveMode is Always, but standard input is not a terminal".into());
        }
        (_, is_terminal) => is_terminal,
    };
    let mut info =
        json!({"apiVersion": api_version, "kind": "ExecCredential", "spec": {"interactive": interactive}});
    if let Some(cluster) = &plugin.cluster {
        info["spec"]["cluster"] = serde_json::to_value(cluster)?;
    }
    let variables = plugin.env.iter().flatten();
    let output = Command::new(command)
        .args(plugin.args.iter().flatten())
        .envs(variables.filter_map(|variable| variable.get("name").zip(variable.get("value"))))
        .env("KUBERNETES_EXEC_INFO", info.to_string())
        .stdin(if interactive {
            Stdio::inherit()
        } else {
            Stdio::null()
        })
        .stderr(Stdio::inherit())
        .output();
    match (output, &plugin.install_hint) {
        (Ok(output), _) if output.status.success() => Ok(output.stdout),
        (Ok(output), _) => Err(format!("it failed with {}", output.status).into()),
        (Err(error), Some(hint)) if error.kind() == ErrorKind::NotFound => {
            Err(format!("the executable is not found\n\n{}", hint.trim_end()).into())
        }
        (Err(error), _) => Err(error.into()),
    }
}

/// Reads an `ExecCredential`. No error quotes the output, which holds the secret.
fn parse(stdout: &[u8], api_version: &str) -> Result<Credential, BoxError> {
    let parsed = serde_json::from_slice(stdout)
        .ok()
        .or_else(|| codec::yaml::parse_one(str::from_utf8(stdout).ok()?).ok());
    let parsed: Value = parsed
        .filter(Value::is_object)
        .ok_or("its output is not an ExecCredential")?;
    if parsed["apiVersion"] != api_version {
        let actual = &parsed["apiVersion"];
        return Err(
            format!("it returned apiVersion {actual}, but exec.apiVersion is {api_version:?}").into(),
        );
    }
    let field = |name: &str| parsed["status"][name].as_str().filter(|text| !text.is_empty());
    let certificate = match (field("clientCertificateData"), field("clientKeyData")) {
        (Some(chain), Some(key)) => Some(tls::client_certificate(chain.as_bytes(), key.as_bytes())?),
        (None, None) if field("token").is_some() => None,
        _ => return Err("status needs a token, or both clientCertificateData and clientKeyData".into()),
    };
    let expires = field("expirationTimestamp").map(str::parse).transpose();
    Ok(Credential {
        authorization: field("token")
            .map(|token| bearer_header("status.token", token))
            .transpose()?,
        certificate,
        expires: expires.map_err(|error| format!("status.expirationTimestamp: {error}"))?,
        ..Credential::default()
    })
}
