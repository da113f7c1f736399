//! kubeadm's `JoinConfiguration`, which keeps the token out of its argument list. No I/O.

use serde_json::{Value, json};

use crate::{Error, JoinArgs};

/// Validates the flags for discovery, and returns the token.
pub(super) fn token(args: &JoinArgs) -> Result<&str, Error> {
    let args = &args.bootstrap;
    let is_pinned = !args.discovery_token_ca_cert_hash.is_empty();
    let problem = match args.token.as_ref().or(args.default_token.as_ref()) {
        None => "pass --token, or set TOMBOLO_JOIN_TOKEN",
        Some(token) if token.0.split('.').map(str::len).ne([6, 16]) => {
            "--token must have the form [a-z0-9]{6}.[a-z0-9]{16}"
        }
        Some(token) if is_pinned != args.discovery_token_unsafe_skip_ca_verification.unwrap_or(false) => {
            return Ok(&token.0);
        }
        Some(_) => {
            "pass either --discovery-token-ca-cert-hash or --discovery-token-unsafe-skip-ca-verification"
        }
    };
    Err(Error::PreconditionFailed(format!(
        "{problem}; `kubeadm token create --print-join-command` prints the values"
    )))
}

/// Returns the configuration for the kubeadm of `version`, such as `v1.34.0`.
pub(super) fn join_configuration(args: &JoinArgs, addresses: &str, token: &str, version: &str) -> Value {
    let (flags, timeout) = (&args.bootstrap, format!("{}ms", args.host.timeout.as_millis()));
    let labels = flags.node_labels.join(",");
    let mut config = json!({
        "kind": "JoinConfiguration",
        "discovery": {"bootstrapToken": {
            "apiServerEndpoint": addresses.split(',').next(),
            "token": token,
            "caCertHashes": flags.discovery_token_ca_cert_hash,
            "unsafeSkipCAVerification": flags.discovery_token_unsafe_skip_ca_verification,
        }},
        "nodeRegistration": {
            "name": args.host.node_name,
            "criSocket": flags.kubeadm.cri_socket,
            "ignorePreflightErrors": flags.kubeadm.ignore_preflight_errors,
        },
    });
    let minor = version
        .split('.')
        .nth(1)
        .and_then(|minor| minor.parse::<u32>().ok());
    let kubelet_args = if minor.is_some_and(|minor| minor < 31) {
        config["apiVersion"] = json!("kubeadm.k8s.io/v1beta3");
        config["discovery"]["timeout"] = json!(timeout);
        json!({"node-labels": labels})
    } else {
        config["apiVersion"] = json!("kubeadm.k8s.io/v1beta4");
        config["timeouts"] =
            json!({"discovery": timeout, "kubeletHealthCheck": timeout, "tlsBootstrap": timeout});
        json!([{"name": "node-labels", "value": labels}])
    };
    if !labels.is_empty() {
        config["nodeRegistration"]["kubeletExtraArgs"] = kubelet_args;
    }
    config
}
