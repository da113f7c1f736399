//! Either server, and requests that kubectl cannot make: with any credential and header, and thousands at once.

use std::path::{Path, PathBuf};
use std::process::Command;

use e2e::{Bench, Kubectl};
use serde_json::{Value, json};

/// What a program that must succeed prints.
pub(crate) fn output(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

/// A request, by default the administrator's.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) method: &'static str,
    pub(crate) path: String,
    pub(crate) body: Value,
    pub(crate) headers: Vec<String>,
    pub(crate) certificate: Option<&'static str>,
}

impl Call {
    pub(crate) fn new(method: &'static str, path: &str, body: Value) -> Self {
        Self {
            method,
            path: path.to_owned(),
            body,
            headers: Vec::new(),
            certificate: Some("admin"),
        }
    }

    pub(crate) fn get(path: &str) -> Self {
        Self::new("GET", path, Value::Null)
    }

    pub(crate) fn who_am_i() -> Self {
        Self::new(
            "POST",
            "/apis/authentication.k8s.io/v1/selfsubjectreviews",
            json!({}),
        )
    }

    /// With headers, one a line.
    pub(crate) fn with(mut self, headers: &str) -> Self {
        self.headers.extend(headers.lines().map(str::to_owned));
        self
    }

    pub(crate) fn bearer(mut self, token: &str) -> Self {
        self.certificate = None;
        self.with(&format!("Authorization: Bearer {token}"))
    }
}

pub(crate) struct Server {
    pub(crate) kubectl: Kubectl,
    pub(crate) kubeconfig: PathBuf,
    /// The name of its front proxy's certificate.
    pub(crate) front_proxy: &'static str,
    url: String,
}

impl Server {
    /// The server of a kubeconfig that lies beside its folder `pki`.
    pub(crate) fn new(bench: &Bench, kubeconfig: &Path, front_proxy: &'static str) -> Self {
        let kubectl = bench.kubectl(kubeconfig);
        let url = kubectl.run("config view -o jsonpath={.clusters[0].cluster.server}");
        Self {
            kubectl,
            kubeconfig: kubeconfig.to_owned(),
            front_proxy,
            url,
        }
    }

    /// The bodies of the answers; null for what is no JSON.
    pub(crate) fn send_all(&self, calls: &[Call]) -> Vec<Value> {
        let mut curl = Command::new("curl");
        curl.current_dir(self.kubeconfig.with_file_name("pki"));
        for (index, call) in calls.iter().enumerate() {
            curl.args((index > 0).then_some("--next"));
            // Over HTTP/2, curl 7 may lose an answer that comes before its body is sent (RFC 9113, section 8.1).
            curl.args([
                "-sS",
                "--http1.1",
                "-m60",
                "-Atest",
                "-w\x1e",
                "--cacert",
                "ca.crt",
                "-X",
                call.method,
            ]);
            curl.args(call.headers.iter().map(|header| format!("-H{header}")));
            if let Some(name) = call.certificate {
                curl.args(["--cert", &format!("{name}.crt"), "--key", &format!("{name}.key")]);
            }
            if !call.body.is_null() {
                let form = if call.method == "PATCH" {
                    "merge-patch+json"
                } else {
                    "json"
                };
                curl.args([
                    format!("-HContent-Type: application/{form}"),
                    format!("-d{}", call.body),
                ]);
            }
            curl.arg(format!("{}{}", self.url, call.path));
        }
        let text = String::from_utf8(output(&mut curl)).unwrap();
        text.split_terminator('\x1e')
            .map(|body| serde_json::from_str(body).unwrap_or_default())
            .collect()
    }

    pub(crate) fn send(&self, call: Call) -> Value {
        self.send_all(&[call]).remove(0)
    }

    /// The user that a token authenticates as, or the `Status` of its refusal.
    pub(crate) fn owner_of(&self, token: &str) -> Value {
        self.who(Call::who_am_i().bearer(token))
    }

    pub(crate) fn who(&self, call: Call) -> Value {
        let answer = self.send(call);
        answer.pointer("/status/userInfo").unwrap_or(&answer).clone()
    }
}

/// Puts a mark in the place of what no two servers have alike: uids, times, revisions.
pub(crate) fn scrubbed(mut value: Value) -> Value {
    let is_unique = |key: &str| {
        ["uid", "Timestamp", "credential-id", "auditID", "resourceVersion"]
            .iter()
            .any(|end| key.ends_with(end))
    };
    for (key, part) in value.as_object_mut().into_iter().flatten() {
        *part = if is_unique(key) {
            json!("…")
        } else {
            scrubbed(part.take())
        };
    }
    for item in value.as_array_mut().into_iter().flatten() {
        *item = scrubbed(item.take());
    }
    value
}
