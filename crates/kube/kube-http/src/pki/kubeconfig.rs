//! Writes kubeconfigs as block YAML, because people read them. Every value is a double-quoted scalar with JSON escapes.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{Identity, Secret};

#[derive(Debug, Clone)]
pub enum Credential {
    Certificate(Identity),
    Token(Secret),
    Anonymous,
}

/// A kubeconfig with one cluster, user and context.
#[derive(Debug, Clone)]
pub struct Kubeconfig {
    /// The name of cluster and context.
    pub cluster: String,
    pub server: String,
    /// `None` uses the system's trust store.
    pub certificate_authority_pem: Option<String>,
    pub user: String,
    pub credential: Credential,
    pub namespace: Option<String>,
}

impl Kubeconfig {
    /// Returns the file's content. It holds secrets, so write it with mode 0600.
    pub fn to_text(&self) -> String {
        let mut text = String::from("apiVersion: v1\nkind: Config\n");
        push(&mut text, 0, "current-context", &self.cluster);
        text.push_str("clusters:\n");
        push(&mut text, 0, "- name", &self.cluster);
        text.push_str("  cluster:\n");
        push(&mut text, 4, "server", &self.server);
        if let Some(pem) = &self.certificate_authority_pem {
            push(&mut text, 4, "certificate-authority-data", &STANDARD.encode(pem));
        }
        text.push_str("contexts:\n");
        push(&mut text, 0, "- name", &self.cluster);
        text.push_str("  context:\n");
        push(&mut text, 4, "cluster", &self.cluster);
        push(&mut text, 4, "user", &self.user);
        if let Some(namespace) = &self.namespace {
            push(&mut text, 4, "namespace", namespace);
        }
        text.push_str("users:\n");
        push(&mut text, 0, "- name", &self.user);
        match &self.credential {
            Credential::Certificate(identity) => {
                text.push_str("  user:\n");
                let certificate = STANDARD.encode(&identity.certificate_pem);
                push(&mut text, 4, "client-certificate-data", &certificate);
                let key = STANDARD.encode(identity.key_pem.expose());
                push(&mut text, 4, "client-key-data", &key);
            }
            Credential::Token(token) => {
                text.push_str("  user:\n");
                push(&mut text, 4, "token", token.expose());
            }
            Credential::Anonymous => text.push_str("  user: {}\n"),
        }
        text
    }
}

fn push(text: &mut String, indent: usize, key: &str, value: &str) {
    writeln!(text, "{:indent$}{key}: {}", "", quoted(value)).expect("writing to a String cannot fail");
}

fn quoted(value: &str) -> String {
    serde_json::Value::from(value).to_string()
}
