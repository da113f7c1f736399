//! Reads registry credentials in Docker's formats: its `config.json`, and the output of a credential helper.

use fleet_api::secret;
use machinery::json::{entries, text};
use serde_json::Value;

/// The key of a Secret of type `kubernetes.io/dockerconfigjson`.
pub const CONFIG_KEY: &str = ".dockerconfigjson";
/// The user name with which Azure Container Registry takes an identity token as a password.
const AZURE_TOKEN_USER: &str = "00000000-0000-0000-0000-000000000000";

/// A user name and a password.
pub type Login = (String, String);

/// Splits a URL, whose scheme is optional, into `HOST[:PORT]` and a path that ends in a slash.
fn split(url: &str) -> (String, String) {
    let rest = url.split_once("://").map_or(url, |it| it.1);
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = match host {
        "index.docker.io" | "registry-1.docker.io" => "docker.io",
        host => host,
    };
    (
        host.to_ascii_lowercase(),
        format!("{}/", path.trim_end_matches('/')),
    )
}

/// Returns the login that a `config.json` has for a URL's host. Among several, the longest matching path wins.
pub fn login_in_config(config: &str, url: &str) -> Option<Login> {
    let config: Value = serde_json::from_str(config).ok()?;
    let (host, path) = split(url);
    let (_, entry) = entries(&config["auths"])
        .map(|(key, entry)| (split(key), entry))
        .filter(|(key, _)| key.0 == host)
        .min_by_key(|(key, _)| path.strip_prefix(&key.1).map_or(usize::MAX, str::len))?;
    let pair = String::from_utf8(secret::decode(&entry["auth"]).unwrap_or_default()).ok()?;
    let (user, password) = pair
        .split_once(':')
        .or_else(|| entry["username"].as_str().zip(entry["password"].as_str()))?;
    Some((user.to_owned(), password.to_owned()))
}

/// Reads what a credential helper has printed for a host.
///
/// # Errors
/// What is wrong, worded to follow the helper's name. It does not quote the output.
pub fn login_from_helper(output: &str, host: &str) -> Result<Login, &'static str> {
    let output: Value = serde_json::from_str(output).unwrap_or_default();
    // Go matches the names of JSON fields in any case.
    let field = |name: &str| {
        entries(&output)
            .find(|it| it.0.eq_ignore_ascii_case(name))
            .map_or("", |it| text(it.1))
    };
    match (field("Username"), field("Secret")) {
        ("", _) | (_, "") => Err("did not print JSON with Username and Secret"),
        ("<token>", token) if host.contains(".azurecr.") => {
            Ok((AZURE_TOKEN_USER.to_owned(), token.to_owned()))
        }
        ("<token>", _) => Err("returned an identity token, but a user name and password are required"),
        (user, password) => Ok((user.to_owned(), password.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_entry_for_the_host_is_used() {
        let keys = [
            "h.test",
            "h.test/team",
            "h.test:5000",
            "https://index.docker.io/v1/",
        ];
        let auths =
            Value::from_iter(keys.map(|it| (it, serde_json::json!({"username": it, "password": "p"}))));
        for (url, expected) in [
            ("oci://H.test/teams", "h.test"),
            ("oci://h.test/team/web", "h.test/team"),
            ("https://h.test:5000", "h.test:5000"),
            ("oci://registry-1.docker.io/a", keys[3]),
            ("oci://h.test.other.test", ""),
            ("https://other.test/https://h.test", ""),
        ] {
            let login = login_in_config(&format!("{{\"auths\": {auths}}}\r\n"), url);
            assert_eq!(login.unwrap_or_default().0, expected, "{url}");
        }
    }

    #[test]
    fn a_helper_must_print_a_login() {
        let token = r#"{"Username": "<token>", "Secret": "s"}"#;
        for (output, host, expected) in [
            (r#"{"username": "AWS", "Secret": "s"}"#, "h", Some("AWS")),
            (token, "shop.azurecr.io", Some(AZURE_TOKEN_USER)),
            (token, "h", None),
            ("s", "h", None),
        ] {
            assert_eq!(
                login_from_helper(output, host).ok().map(|it| it.0).as_deref(),
                expected
            );
        }
    }
}
