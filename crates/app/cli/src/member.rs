//! The `exec`, `logs` and `port-forward` commands, which run kubectl against a member through the hub.

use std::io::Write;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;

use crate::Error;
use crate::kubeconfig::kubeconfig;
use fleet_client::Hub;

/// Runs `kubectl VERB ARGS…` against a member, and returns kubectl's exit code.
///
/// # Errors
/// Returns an [`Error`] if no kubeconfig can be created for the cluster, or kubectl is missing.
pub async fn run_in_member(
    hub: &Hub,
    cluster: &str,
    kubectl: &str,
    verb: &str,
    args: &KubectlArgs,
) -> Result<u8, Error> {
    let mut text = Vec::new();
    kubeconfig(hub, cluster, &mut text).await?;
    // Only its owner can read the file, and it is deleted when kubectl has exited.
    let mut file = tempfile::Builder::new().prefix("tombolo-member-").tempfile()?;
    file.write_all(&text)?;
    file.flush()?;
    let mut command = Command::new(kubectl);
    command
        .arg("--kubeconfig")
        .arg(file.path())
        .arg(verb)
        .args(&args.0);
    run(command, kubectl).await
}

/// Runs `kubectl create --dry-run=client` with arguments such as `deployment web --image nginx`, and returns the object
/// as JSON.
///
/// # Errors
/// Returns an [`Error`] if kubectl is missing or rejects the arguments.
pub(crate) fn generate(kubectl: &str, args: &KubectlArgs) -> Result<Vec<u8>, Error> {
    let mut command = Command::new(kubectl);
    // The arguments after `--` are a container's command. Flags appended there would become part of it, and kubectl
    // would create the object in its own cluster.
    let (flags, container) = args
        .0
        .split_at(args.0.iter().position(|arg| arg == "--").unwrap_or(args.0.len()));
    command
        .args(["create", "--dry-run=client"])
        .args(flags)
        .arg("--output=json")
        .args(container);
    stdout(kubectl, &mut command)
}

/// Builds the kustomization in `dir`.
pub(crate) fn kustomize(kubectl: &str, dir: &std::path::Path) -> Result<Vec<u8>, Error> {
    stdout(kubectl, Command::new(kubectl).args(["kustomize", "--"]).arg(dir))
}

fn stdout(kubectl: &str, command: &mut Command) -> Result<Vec<u8>, Error> {
    let output = command.output().map_err(|source| spawn_error(kubectl, &source))?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(Error::Usage(
        stderr.trim().trim_start_matches("error: ").to_owned(),
    ))
}

/// Flags that select a server. Among kubectl's arguments they would bypass the intended hub.
const CONNECTION_FLAGS: [&str; 6] = [
    "--cluster",
    "--context",
    "--data-dir",
    "--kubeconfig",
    "--server",
    "--user",
];

/// Arguments that are passed to kubectl. They contain no flag that selects another server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KubectlArgs(Vec<String>);

impl KubectlArgs {
    /// Validates the arguments that follow `command` on a command line. Those after `--` are for a container.
    ///
    /// # Errors
    /// Returns [`Error::Usage`] for a flag that selects a server.
    pub fn parse(command: &str, args: Vec<String>) -> Result<Self, Error> {
        let flags = args.iter().take_while(|arg| *arg != "--");
        for arg in flags {
            let name = arg.split('=').next().unwrap_or_default();
            // kubectl's short form of --server takes its value with or without a space.
            let short = arg.starts_with("-s").then_some("-s");
            if let Some(name) = short.or(Some(name).filter(|name| CONNECTION_FLAGS.contains(name))) {
                return Err(Error::Usage(format!(
                    "{name} comes after the arguments for kubectl, where it does not select the hub: put \
                     --kubeconfig, --context or --data-dir first, as in `tombolo {command} --kubeconfig FILE …`"
                )));
            }
        }
        Ok(Self(args))
    }
}

async fn run(mut command: Command, kubectl: &str) -> Result<u8, Error> {
    let joined = tokio::task::spawn_blocking(move || command.status()).await;
    let status = match joined {
        Ok(Ok(status)) => status,
        Ok(Err(source)) => return Err(spawn_error(kubectl, &source)),
        Err(error) => return Err(Error::Missing(format!("cannot wait for kubectl: {error}"))),
    };
    // As in shells, termination by a signal is 128 plus the signal's number.
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

fn spawn_error(kubectl: &str, source: &std::io::Error) -> Error {
    Error::Missing(format!(
        "cannot run {kubectl:?}: {source}; install kubectl, or set --kubectl or TOMBOLO_KUBECTL"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_connection_flags_among_kubectl_args() {
        let args = |line: &str| line.split(' ').map(ToOwned::to_owned).collect::<Vec<_>>();
        for line in [
            "deployment web --kubeconfig f",
            "web --kubeconfig=f -- ls",
            "--context x web",
            "web --data-dir d",
            "web -s https://elsewhere -- ls",
            "web -shttps://elsewhere",
            "web --user=x",
        ] {
            let error = KubectlArgs::parse("create", args(line)).expect_err(line);
            let part = "as in `tombolo create --kubeconfig FILE …`";
            assert!(
                matches!(&error, Error::Usage(text) if text.contains(part)),
                "{line}: {error}"
            );
        }
        for line in ["deployment web --image nginx", "web -- tool --kubeconfig f"] {
            KubectlArgs::parse("exec", args(line)).expect(line);
        }
    }

    #[test]
    fn a_missing_kubectl_error_names_the_flag() {
        let error = generate("no-such-kubectl", &KubectlArgs::default()).expect_err("not installed");
        assert!(error.to_string().contains("--kubectl"), "{error}");
        let error = generate("false", &KubectlArgs::default()).expect_err("it fails");
        assert!(matches!(error, Error::Usage(_)));
    }
}
