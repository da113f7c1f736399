//! An Override's `valuesFrom`: values files in Secrets and ConfigMaps, on the hub or in the member.

use std::sync::Arc;

use codec::yaml::{self, Duplicates};
use fleet_api::helm_values::layers::Layer;
use fleet_api::kubernetes::{CONFIG_MAPS, SECRETS};
use fleet_api::overrides::Override;
use fleet_api::secret;
use machinery::{ApiResource, meta, names};
use serde_json::{Value, json};

use super::scoped::merge_values;

/// One element of `valuesFrom`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source<'a> {
    pub resource: ApiResource,
    pub namespace: &'a str,
    pub name: &'a str,
    key: &'a str,
    pub(super) is_in_cluster: bool,
}

/// The result of looking up a source's object.
#[derive(Debug, Clone)]
pub enum Lookup {
    Found(Arc<Value>),
    Missing,
    Unreadable,
    /// A preview goes on without its values.
    Skipped,
}

/// Returns an Override's sources on the hub.
///
/// # Errors
/// A message that starts with the invalid field.
pub fn sources(object: &Value) -> Result<Vec<Source<'_>>, String> {
    Ok(all(object)?.into_iter().filter(|it| !it.is_in_cluster).collect())
}

/// Like [`sources`], with those in the member.
pub(super) fn all(object: &Value) -> Result<Vec<Source<'_>>, String> {
    let mut sources = Vec::new();
    for (index, it) in Override::view(object).spec().values_from().iter().enumerate() {
        let (secret, config_map) = (it.secret_key_ref(), it.config_map_key_ref());
        let (resource, reference) = match (secret.is_present(), config_map.is_present()) {
            (true, false) => (SECRETS, secret),
            (false, true) => (CONFIG_MAPS, config_map),
            _ => {
                return Err(format!(
                    "spec.valuesFrom[{index}]: needs either secretKeyRef or configMapKeyRef"
                ));
            }
        };
        let (namespace, name, key) = (meta::namespace(object), reference.name(), reference.key());
        names::is_dns1123_subdomain(name).map_err(|_| {
            format!(
                "spec.valuesFrom[{index}]: {name:?} is not the name of a {}",
                resource.kind
            )
        })?;
        sources.push(Source {
            resource,
            namespace,
            name,
            key,
            is_in_cluster: it.in_cluster() == Some(true),
        });
    }
    Ok(sources)
}

impl Source<'_> {
    /// Returns the element of a source in the member, which its deployer reads. `field` is where an Override declares it.
    pub(super) fn as_layer(&self, field: String) -> Value {
        let (kind, name, key) = (
            self.resource.kind.to_string(),
            self.name.to_owned(),
            self.key.to_owned(),
        );
        json!({"layer": Layer { field, kind, name, key, ..Layer::default() }})
    }

    /// Returns the source's element in a resolved Override. Errors never quote the content.
    ///
    /// # Errors
    /// A message that names the object and the key.
    pub fn resolve(&self, found: Lookup) -> Result<Value, String> {
        let title = format!("{} {}/{}", self.resource.kind, self.namespace, self.name);
        let values = match found {
            Lookup::Found(object) => self.parse(&object),
            Lookup::Missing => Err(
                "does not exist on the hub (a template of that name does not count); create it with kubectl"
                    .to_owned(),
            ),
            Lookup::Unreadable => Err("cannot be read by the controllers".to_owned()),
            Lookup::Skipped => Ok(json!({})),
        };
        let values = values.map_err(|problem| format!("spec.valuesFrom: {title} {problem}"))?;
        Ok(
            json!({"values": values, "secret": (self.resource == SECRETS).then(|| format!("{title}, key {}", self.key))}),
        )
    }

    fn parse(&self, object: &Value) -> Result<Value, String> {
        let key = self.key;
        let bytes = match object["data"][key].as_str() {
            _ if self.resource == SECRETS => secret::bytes(object, key),
            Some(text) => Some(text.into()),
            None => secret::decode(&object["binaryData"][key]),
        };
        let bytes = bytes.ok_or_else(|| format!("has no key {key:?}"))?;
        let text = machinery::encoding::decode(&bytes)
            .map_err(|error| format!("has an invalid key {key:?}: {error}"))?;
        let documents =
            yaml::parse_with(&text, Duplicates::LastWins, &Default::default()).map_err(|error| {
                format!(
                    "has invalid YAML in key {key:?}, at line {}, column {}",
                    error.line, error.column
                )
            })?;
        let mut values = json!({});
        for document in documents.into_iter().filter(|it| !it.is_null()) {
            if !document.is_object() {
                return Err(format!(
                    "has a key {key:?} that is not a map of values, such as \"replicas: 2\""
                ));
            }
            merge_values(&mut values, document);
        }
        Ok(values)
    }
}

/// Names the Secrets that a resolved Override has values from.
pub(crate) fn secret_sources(resolved: &Value) -> impl Iterator<Item = String> {
    Override::view(resolved)
        .spec()
        .values_from()
        .as_slice()
        .iter()
        .filter_map(|it| it["secret"].as_str().map(str::to_owned))
}

pub(crate) fn without_secrets(resolved: &Arc<Value>) -> Arc<Value> {
    let mut public = Arc::clone(resolved);
    if secret_sources(resolved).next().is_some() {
        let others = Override::view(resolved)
            .spec()
            .values_from()
            .as_slice()
            .iter()
            .filter(|it| it["secret"].is_null());
        Arc::make_mut(&mut public)["spec"]["valuesFrom"] = others.cloned().collect();
    }
    public
}

#[test]
fn reads_a_values_file_or_fails_without_quoting_it() {
    let source = Source {
        resource: SECRETS,
        namespace: "shop",
        name: "db",
        key: "v",
        is_in_cluster: false,
    };
    let parse = |bytes: &[u8]| source.parse(&json!({"data": {"v": secret::encode(bytes)}}));
    assert_eq!(
        parse(b"\xef\xbb\xbfa: {b: 1}\r\n---\r\na: {c: 2}"),
        Ok(json!({"a": {"b": 1, "c": 2}}))
    );
    assert_eq!(parse(b"# nothing"), Ok(json!({})));
    for invalid in [&b"hunter2"[..], b"a: *hunter2", b"a: [hunter2", b"a: hunter2\xff"] {
        assert!(!parse(invalid).unwrap_err().contains("hunter2"));
    }
    assert_eq!(source.parse(&json!({})), Err("has no key \"v\"".to_owned()));
}
