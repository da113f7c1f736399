//! Parses Kubernetes' `EncryptionConfiguration` into the store's encryption rules. No error quotes a secret.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use fleet_api::{apps, clusters};
use serde_json::Value;
use storage_api::Resource;
use store::encryption::{Encryption, NamedKey, Provider, Resources, Rule};

use crate::Error;

/// Reads the configuration for the hub in `data_dir`. Without a file nothing is encrypted.
///
/// # Errors
/// Returns [`Error::File`] if it cannot be read, and [`Error::Encryption`] if it is invalid or inside the data
/// directory.
pub(crate) fn read(file: Option<&Path>, data_dir: &Path) -> Result<Encryption, Error> {
    let Some(path) = file else {
        return Ok(Encryption::default());
    };
    let unreadable = |source| Error::File {
        path: path.to_owned(),
        source,
    };
    let invalid = |problem| Error::Encryption {
        path: path.to_owned(),
        problem,
    };
    let text = std::fs::read_to_string(path).map_err(unreadable)?;
    if let (Ok(path), Ok(dir)) = (path.canonicalize(), data_dir.canonicalize())
        && path.starts_with(dir)
    {
        return Err(invalid(
            "it is inside the data directory, next to the data that its keys protect: move it elsewhere"
                .to_owned(),
        ));
    }
    parse(&text).map_err(invalid)
}

fn parse(text: &str) -> Result<Encryption, String> {
    let config = codec::yaml::parse_one(text).map_err(|error| {
        format!(
            "it is neither YAML nor JSON (line {}, column {})",
            error.line, error.column
        )
    })?;
    if config["kind"] != "EncryptionConfiguration" || config["apiVersion"] != "apiserver.config.k8s.io/v1" {
        return Err("it is not an EncryptionConfiguration of apiserver.config.k8s.io/v1".to_owned());
    }
    let mut rules: Vec<Rule> = Vec::new();
    for (path, entry) in items("", &config, "resources")? {
        let providers = providers(&path, entry)?;
        for (path, name) in items(&path, entry, "resources")? {
            let resources = name.as_str().and_then(resources);
            let resources = resources.ok_or_else(|| {
                format!("{path}: must be PLURAL, PLURAL.GROUP, *.GROUP, *. or *.*, in lower case")
            })?;
            if rules.iter().any(|earlier| covers(&earlier.resources, &resources)) {
                return Err(format!("{path}: has no effect, an earlier entry includes it"));
            }
            rules.push(Rule {
                resources,
                providers: providers.clone(),
            });
        }
    }
    let secrets_rule = rules
        .iter()
        .find(|rule| rule.resources.contains(&Resource::new("", "secrets")));
    if let Some(providers) = secrets_rule.map(|rule| rule.providers.clone()) {
        // Insert before `*.*`, which can only be last, so that rules for these resources by name or group take
        // precedence.
        let index = rules.partition_point(|rule| rule.resources != Resources::All);
        let derived = secret_bearing_resources().map(|resource| Rule {
            resources: Resources::One(resource),
            providers: providers.clone(),
        });
        rules.splice(index..index, derived);
    }
    Ok(Encryption::new(rules))
}

/// Returns our resources that can contain Secrets, overrides of them, chart values or tokens. They are encrypted like
/// Secrets.
fn secret_bearing_resources() -> [Resource; 8] {
    [
        apps::MANIFESTS,
        apps::DESCRIPTIONS,
        apps::LOCALIZATIONS,
        apps::GLOBALIZATIONS,
        fleet_api::overrides::OVERRIDES,
        apps::HELM_CHARTS,
        apps::HELM_RELEASES,
        clusters::REGISTRATION_REQUESTS,
    ]
    .map(|it| Resource::new(&it.group, &it.plural))
}

/// Returns the items of a list that must not be empty, with their field paths.
fn items<'a>(
    path: &str,
    parent: &'a Value,
    field: &str,
) -> Result<impl Iterator<Item = (String, &'a Value)> + use<'a>, String> {
    let path = format!("{path}.{field}");
    let list = parent[field].as_array().filter(|list| !list.is_empty());
    let list = list.ok_or_else(|| format!("{path}: at least one is required"))?;
    Ok(list
        .iter()
        .enumerate()
        .map(move |(index, item)| (format!("{path}[{index}]"), item)))
}

fn resources(name: &str) -> Option<Resources> {
    let is_name = |text: &str| machinery::names::is_dns1123_subdomain(text).is_ok();
    match name.split_once('.') {
        Some(("*", "*")) => Some(Resources::All),
        Some(("*", group)) => {
            (group.is_empty() || is_name(group)).then(|| Resources::Group(group.to_owned()))
        }
        parts => {
            let (plural, group) = parts.unwrap_or((name, ""));
            is_name(name).then(|| Resources::One(Resource::new(group, plural)))
        }
    }
}

fn covers(earlier: &Resources, later: &Resources) -> bool {
    match later {
        Resources::One(resource) => earlier.contains(resource),
        Resources::All | Resources::Group(_) => earlier == later || *earlier == Resources::All,
    }
}

fn providers(path: &str, entry: &Value) -> Result<Arc<[Provider]>, String> {
    let (mut providers, mut names) = (Vec::new(), BTreeSet::new());
    for (path, provider) in items(path, entry, "providers")? {
        let kinds: Vec<&str> = machinery::json::entries(provider)
            .map(|(kind, _)| kind.as_str())
            .collect();
        match kinds[..] {
            ["identity"] => providers.push(Provider::Identity),
            ["aesgcm"] => {
                for (path, key) in items(&format!("{path}.aesgcm"), &provider["aesgcm"], "keys")? {
                    let name = key["name"]
                        .as_str()
                        .filter(|name| !name.is_empty() && names.insert(*name));
                    let name = name.ok_or_else(|| format!("{path}.name: is required, and must be unique"))?;
                    let secret = key["secret"].as_str().and_then(|text| STANDARD.decode(text).ok());
                    let secret = secret.filter(|secret| matches!(secret.len(), 16 | 24 | 32));
                    let secret = secret
                        .ok_or_else(|| format!("{path}.secret: must be 16, 24 or 32 bytes in base64"))?;
                    providers.push(Provider::Key(NamedKey::new(name, &secret)));
                }
            }
            [kind @ ("aescbc" | "secretbox" | "kms")] => {
                return Err(format!("{path}: {kind} is not supported, use aesgcm"));
            }
            _ => return Err(format!("{path}: must have exactly one of aesgcm and identity")),
        }
    }
    Ok(providers.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";

    /// Returns the key names for Secrets, Manifests, ConfigMaps and Deployments, given entries of resources and
    /// providers.
    fn keys(entries: &[(&str, &str)]) -> Result<String, String> {
        let mut text =
            "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n".to_owned();
        for (resources, providers) in entries {
            text.push_str(&format!(
                "- {{resources: [{resources}], providers: [{providers}]}}\n"
            ));
        }
        let text = text
            .replace("KEY", "aesgcm: {keys: [{name: k, secret: SECRET}]}")
            .replace("SECRET", SECRET);
        let encryption = parse(&text)?;
        let resources = [
            "secrets",
            "apps.clusternet.io/manifests",
            "configmaps",
            "apps/deployments",
        ];
        Ok(resources
            .map(|it| encryption.key(&it.into()).map_or("-", NamedKey::name))
            .concat())
    }

    #[test]
    fn the_first_matching_entry_wins_and_manifests_are_encrypted_like_secrets() {
        for (entries, expected) in [
            (&[("secrets", "KEY, identity: {}")][..], "kk--"),
            (&[("secrets", "identity: {}, KEY")], "----"),
            (&[("'*.'", "KEY")], "kkk-"),
            (&[("'*.apps', configmaps", "KEY")], "--kk"),
            (&[("deployments.apps", "identity: {}"), ("'*.*'", "KEY")], "kkk-"),
            (&[("secrets", "KEY"), ("'*.*'", "identity: {}")], "kk--"),
            (
                &[
                    ("secrets", "KEY"),
                    ("manifests.apps.clusternet.io", "identity: {}"),
                ],
                "k---",
            ),
        ] {
            assert_eq!(keys(entries).as_deref(), Ok(expected), "{entries:?}");
        }
    }

    #[test]
    fn rejects_invalid_configurations_without_quoting_the_secret() {
        for (resources, providers, expected) in [
            ("", "KEY", ".resources[0].resources: at least one"),
            ("Secrets", "KEY", "resources[0]: must be PLURAL"),
            ("'*'", "KEY", "resources[0]: must be PLURAL"),
            ("'*.', secrets", "KEY", "resources[1]: has no effect"),
            ("secrets", "kms: {}", "providers[0]: kms is not supported"),
            ("secrets", "SECRET", "providers[0]: must have exactly one"),
            ("secrets", "KEY, KEY", "providers[1].aesgcm.keys[0].name"),
            (
                "secrets",
                "aesgcm: {keys: [{name: k, secret: AAAASECRET}]}",
                "keys[0].secret: must be",
            ),
            ("secrets", "'SECRET", "neither YAML"),
        ] {
            let message = keys(&[(resources, providers)]).unwrap_err();
            assert!(
                message.contains(expected) && !message.contains(SECRET),
                "{message}"
            );
        }
    }

    #[test]
    fn a_syntax_error_has_a_position_and_quotes_nothing() {
        let error = parse("keys:\n  secret: !!int SECRET").err().unwrap();
        assert_eq!(error, "it is neither YAML nor JSON (line 2, column 17)");
    }
}
