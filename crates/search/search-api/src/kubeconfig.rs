//! Validates kubeconfigs from API objects. A tenant may have written them, so they must not run programs or read local
//! files.

use serde_json::Value;

/// The refused fields, in lower case and without separators, and what each would do.
const UNSAFE_FIELDS: [(&str, &str); 6] = [
    ("exec", "runs a program"),
    ("authprovider", "runs an authentication plugin"),
    (
        "certificateauthority",
        "reads a file (use certificate-authority-data)",
    ),
    ("clientcertificate", "reads a file (use client-certificate-data)"),
    ("clientkey", "reads a file (use client-key-data)"),
    ("tokenfile", "reads a file (use token)"),
];

/// A field that makes a kubeconfig unsafe. It never holds the field's value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the kubeconfig field {field} is not allowed: it {effect}")]
pub struct UnsafeKubeconfig {
    /// The field's path, such as `users[0].user.exec`.
    pub field: String,
    /// The field's unsafe effect.
    pub effect: &'static str,
}

/// Checks a parsed kubeconfig, including the entries that its current context does not use.
///
/// Build the client from this same value, not from the original text, which another parser may read differently.
///
/// # Errors
/// The first `exec`, `auth-provider` or file path that is set.
pub fn check_kubeconfig(kubeconfig: &Value) -> Result<(), UnsafeKubeconfig> {
    check(kubeconfig, "")
}

fn check(value: &Value, path: &str) -> Result<(), UnsafeKubeconfig> {
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        check(item, &format!("{path}[{index}]"))?;
    }
    for (name, inner) in value.as_object().into_iter().flatten() {
        let field = if path.is_empty() {
            name.clone()
        } else {
            format!("{path}.{name}")
        };
        let normalized_name = name.to_lowercase().replace(['-', '_'], "");
        let is_set = !inner.is_null() && inner != "";
        if let Some(&(_, effect)) = UNSAFE_FIELDS
            .iter()
            .find(|(unsafe_name, _)| is_set && *unsafe_name == normalized_name)
        {
            return Err(UnsafeKubeconfig { field, effect });
        }
        check(inner, &field)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn programs_and_files_are_refused_in_any_entry() {
        for (list, entry, name, value) in [
            ("users", "user", "exec", json!({"command": "private"})),
            ("users", "user", "auth-provider", json!({})),
            ("users", "user", "client-certificate", json!("private")),
            ("users", "user", "client-key", json!("private")),
            ("users", "user", "tokenFile", json!("private")),
            ("users", "user", "token-file", json!("private")),
            ("clusters", "cluster", "certificate-authority", json!("private")),
        ] {
            let error = check_kubeconfig(&json!({list: [{}, {entry: {name: value}}]})).unwrap_err();
            assert_eq!(error.field, format!("{list}[1].{entry}.{name}"));
            assert!(!error.to_string().contains("private"));
        }
    }

    #[test]
    fn embedded_credentials_and_unset_fields_pass() {
        let user = json!({"token": "t", "client-key-data": "aw==", "client-key": "", "exec": null});
        let cluster = json!({"server": "https://a", "certificate-authority-data": "aw=="});
        let kubeconfig =
            json!({"users": [{"name": "exec", "user": user}], "clusters": [{"cluster": cluster}]});
        assert_eq!(check_kubeconfig(&kubeconfig), Ok(()));
    }
}
