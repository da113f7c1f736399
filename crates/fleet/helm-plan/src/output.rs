//! Interprets Helm's errors. Every failure is exit code 1 with a message, so this is the only module that matches on
//! text.

use fleet_api::cause::{Cause, Reason};
use fleet_api::names::{AGENT, APP_DEPLOYER, SYSTEM_NAMESPACE};

/// The maximum length of an error or of notes in a status, in bytes.
const TEXT_LIMIT: usize = 4 << 10;

/// Extracts the error from a failed run's output, with a hint for a missing permission.
pub fn error(stdout: &str, stderr: &str) -> String {
    // `repo update` prints the cause on standard output.
    let cause = stdout
        .split_once("Unable to get an update")
        .and_then(|(_, rest)| rest.split_once('\n'));
    let from_error = || {
        stderr
            .strip_prefix("Error: ")
            .or_else(|| Some(stderr.split_once("\nError: ")?.1))
    };
    let text = cause
        .and_then(|(_, rest)| rest.lines().next())
        .or_else(from_error)
        .unwrap_or(stderr);
    let text = text
        .replace(". (try 'helm repo update')", "")
        .replace("Use --debug flag to render out invalid YAML", "");
    with_remedy(&text.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Prefixes an API server error with the flag that grants the missing permission. The hint comes first because a
/// Subscription shows only the start.
pub fn with_remedy(error: &str) -> String {
    explain(error).to_string()
}

/// Returns the cause for a release's message, with the remedy for the API server error that it quotes.
pub(crate) fn cause(message: &str) -> Cause {
    let remedy = explain(message).remedy;
    let reason = match remedy {
        Some(_) => Reason::NeedsPermission(message.to_owned()),
        None => Reason::Other(message.to_owned()),
    };
    Cause {
        object: None,
        reason,
        remedy,
    }
}

fn explain(error: &str) -> Cause {
    let text = truncate(error);
    if let Some(bounds) = fleet_api::teams::explain_denial(error) {
        return Reason::Other(format!("{bounds}: {text}")).into();
    }
    if let Some((namespace, name)) = denied_tenant(error) {
        return Reason::Other(format!(
            "ServiceAccount {namespace}/{name} may not do this; bind it to a role that allows it: {text}"
        ))
        .into();
    }
    if error.contains("permissions not currently held") {
        return Cause::needs_permission(None, &text);
    }
    let denied = error.split(" cannot ").skip(1).find_map(|rest| {
        let (resource, rest) = rest
            .split_once(" resource \"")?
            .1
            .split_once("\" in API group \"")?;
        Some(format!("{}/{resource}", rest.split_once('"')?.0))
    });
    match denied {
        Some(kind) => Cause::needs_permission(Some(kind.trim_start_matches('/')), &text),
        None => Reason::Other(text).into(),
    }
}

/// Returns the namespace and name of the ServiceAccount in an RBAC error, unless that is the deployer's.
fn denied_tenant(error: &str) -> Option<(&str, &str)> {
    let (_, rest) = error.split_once(" \"system:serviceaccount:")?;
    let (account, _) = rest.split_once("\" cannot ").or(rest.split_once("\" (groups="))?;
    let (namespace, name) = account.split_once(':')?;
    (namespace != SYSTEM_NAMESPACE && ![AGENT, APP_DEPLOYER].contains(&name)).then_some((namespace, name))
}

/// Returns whether a failed pull means that the chart or version does not exist, rather than that the repository
/// rejected the request or was unreachable.
pub fn is_absent(error: &str) -> bool {
    let error = error.to_lowercase();
    let contains_any = |phrases: &[&str]| phrases.iter().any(|phrase| error.contains(phrase));
    contains_any(&[
        "not found",
        "name unknown",
        "could not locate a version",
        "unable to locate any tags",
    ]) && !contains_any(&["credential not found", "unauthorized"])
}

/// Returns whether Helm did nothing because another process's revision is pending.
pub fn is_locked(error: &str) -> bool {
    error.contains("another operation") || error.contains("name that is still in use")
}

/// Returns whether Helm did nothing because an object exists that it does not know as one of the release.
pub fn is_ownership_conflict(error: &str) -> bool {
    error.contains("cannot be imported into the current release")
}

/// Returns whether Helm has given up waiting.
pub fn is_timeout(error: &str) -> bool {
    error.contains("timed out waiting") || error.contains("context deadline exceeded")
}

/// Returns whether this version of Helm lacks a flag.
pub fn is_unknown_flag(error: &str) -> bool {
    error.starts_with("unknown flag")
}

/// Truncates a text to fit into a status.
pub fn truncate(text: &str) -> String {
    match text.floor_char_boundary(TEXT_LIMIT) {
        end if end < text.len() => format!("{}…", &text[..end]),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_cause() {
        let update = "Hang tight\n...Unable to get an update from the \"r\" chart repository (http://h):\n\t\
                      failed to fetch http://h/index.yaml : 401 Unauthorized\n";
        let missing = "Error: chart \"c\" matching 2.0.0 not found in r index. (try 'helm repo update'): no chart version\n";
        for (stdout, stderr, expected, absent) in [
            (
                update,
                "Error: failed to update",
                "failed to fetch http://h/index.yaml : 401 Unauthorized",
                false,
            ),
            (
                "",
                missing,
                "chart \"c\" matching 2.0.0 not found in r index: no chart version",
                true,
            ),
            (
                "",
                "level=WARN msg=\"Error: x\"\nError: a:\n\tname unknown\n",
                "a: name unknown",
                true,
            ),
            (
                "",
                "Error: basic credential not found",
                "basic credential not found",
                false,
            ),
            ("", "panic: boom", "panic: boom", false),
        ] {
            let found = error(stdout, stderr);
            assert_eq!((found.as_str(), is_absent(&found)), (expected, absent));
        }
        assert!(error("", &"é".repeat(TEXT_LIMIT)).len() < TEXT_LIMIT + 4);
    }

    #[test]
    fn names_the_flag_that_grants_a_missing_permission() {
        for (error, flag) in [
            (
                r#"User "u" cannot get resource "roles" in API group "rbac.authorization.k8s.io" in"#,
                "--allow rbac.authorization.k8s.io/roles`",
            ),
            (
                r#"x cannot be; User "u" cannot create resource "nodes" in API group "" at"#,
                "--allow nodes`",
            ),
            (
                "is attempting to grant RBAC permissions not currently held",
                "join --allow-all`",
            ),
            (
                r#"User "system:serviceaccount:clusternet-system:clusternet-agent" cannot get resource "nodes" in API group "" at"#,
                "--allow nodes`",
            ),
            (
                r#"User "system:serviceaccount:shop:ci" cannot get resource "nodes" in API group "" at"#,
                "ServiceAccount shop/ci may not",
            ),
            (
                r#"user "system:serviceaccount:shop:ci" (groups=["a"]) is attempting to grant RBAC permissions not currently held"#,
                "ServiceAccount shop/ci may not",
            ),
        ] {
            let message = with_remedy(error);
            assert!(message.contains(flag), "{message}");
            assert_eq!(cause(&message), explain(error));
        }
        assert_eq!(with_remedy("it cannot be"), "it cannot be");
    }
}
