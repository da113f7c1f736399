//! Reads the marks of other tools that neither a Source nor an apply may pass over: hooks and SOPS ciphertext. Pure.

use fleet_api::feed::Feed;
use fleet_api::hooks::{self, ARGOCD_HOOK, HELM_HOOK, Hook};
use fleet_api::overrides::{Override, is_override};
use fleet_api::resolver;
use fleet_api::secret::{self, SOPS_CIPHERTEXT};
use machinery::json::{entries, items};
use machinery::meta;
use serde_json::Value;

use crate::Error;
use crate::error::Failures;

/// Returns the path of the first string in which `find` finds something, and what it has found.
pub fn find_text<T>(value: &Value, find: &impl Fn(&str) -> Option<T>) -> Option<(String, T)> {
    let in_field = |(field, it): (&String, &Value)| {
        find_text(it, find).map(|(path, found)| (format!(".{field}{path}"), found))
    };
    let in_item = |(index, it)| find_text(it, find).map(|(path, found)| (format!("[{index}]{path}"), found));
    let own = value.as_str().and_then(find).map(|found| (String::new(), found));
    own.or_else(|| entries(value).find_map(in_field))
        .or_else(|| items(value).enumerate().find_map(in_item))
}

/// Returns the field that holds base64, if an object is a Secret or ConfigMap.
fn encoded_field(object: &Value) -> Option<&'static str> {
    match (meta::api_version(object), meta::kind(object)) {
        ("v1", "Secret") => Some("data"),
        ("v1", "ConfigMap") => Some("binaryData"),
        _ => None,
    }
}

/// Checks that no value of an object is encrypted with SOPS.
///
/// # Errors
/// Names the first field that is, or that cannot be decoded.
pub fn refuse_ciphertext(object: &Value) -> Result<(), String> {
    let is_ciphertext = |text: &str| text.contains(SOPS_CIPHERTEXT).then_some(());
    let encrypted = |path: &str| {
        Err(format!(
            "{path}: it is encrypted with SOPS; a Source with spec.decryption decrypts manifests, patches and secretGenerator files, but no Helm values"
        ))
    };
    if let Some((path, ())) = find_text(object, &is_ciphertext) {
        return encrypted(&path[1..]);
    }
    if let Some(field) = encoded_field(object) {
        for (key, value) in entries(&object[field]).filter(|it| !it.1.is_null()) {
            let bytes = secret::decode(value).ok_or_else(|| format!("{field}.{key}: it is not base64"))?;
            if is_ciphertext(&String::from_utf8_lossy(&bytes)).is_some() {
                return encrypted(&format!("{field}.{key}"));
            }
        }
    }
    if object["sops"].is_object() {
        encrypted("sops")
    } else {
        Ok(())
    }
}

fn refuse(object: &Value) -> Result<(), String> {
    // Only a Source skips objects. To Flux, a hook is an ordinary object.
    if meta::label(object, fleet_api::flux::NAME_LABEL).is_none()
        && let Some(key) = [ARGOCD_HOOK, HELM_HOOK].into_iter().find(|key| {
            meta::annotation(object, key).is_some() && hooks::named(object, key).all(|it| it.0 != Hook::Skip)
        })
        && let Some((_, hook)) = hooks::named(object, key).find(|it| it.0 == Hook::Deletion)
    {
        return Err(format!(
            "annotation {key}: the hook {hook:?} is not supported, because it would be delivered at once; remove the object, \
             or deliver its chart as a HelmChart"
        ));
    }
    // Other ciphertext may be meant for an operator that decrypts it.
    let is_encrypted_file = is_override(object) && Override::view(object).spec().values()["sops"].is_object();
    if is_encrypted_file || encoded_field(object).is_some() && resolver::is_object(&Feed::from_object(object))
    {
        refuse_ciphertext(object)
    } else {
        Ok(())
    }
}

/// Refuses the deletion hooks among the objects of files, and ciphertext in a Secret, a ConfigMap or a whole values file.
pub(crate) fn check(objects: &[Value]) -> Result<(), Error> {
    let mut failures = Failures::default();
    for object in objects {
        failures.record(refuse(object).map_err(|it| Error::invalid(&Feed::from_object(object), it)))?;
    }
    failures.finish()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn deletion_hooks_and_ciphertext_are_refused() {
        let text = format!("password: {SOPS_CIPHERTEXT}AAAA,iv:AAAA,tag:AAAA,type:str]");
        let mut wrapped = secret::encode(&text);
        wrapped.insert(70, '\n');
        let hooks = |annotations: Value| json!({"metadata": {"annotations": annotations}});
        for (kind, mut object, expected) in [
            (
                "Job",
                hooks(json!({HELM_HOOK: "pre-install, Pre-Delete"})),
                "annotation helm.sh/hook",
            ),
            (
                "Role",
                hooks(json!({ARGOCD_HOOK: "PostDelete"})),
                "annotation argocd",
            ),
            (
                "Job",
                hooks(json!({HELM_HOOK: "post-delete", ARGOCD_HOOK: "Skip"})),
                "annotation helm.sh/hook",
            ),
            (
                "Job",
                hooks(json!({HELM_HOOK: "pre-delete", ARGOCD_HOOK: "Sync"})),
                "",
            ),
            ("Job", hooks(json!({HELM_HOOK: "pre-upgrade"})), ""),
            (
                "Secret",
                json!({"data": {"a": wrapped}}),
                "data.a: it is encrypted",
            ),
            ("Secret", json!({"data": {"a": text}}), "data.a: it is encrypted"),
            ("Secret", json!({"data": {"a": "?"}}), "data.a: it is not base64"),
            ("Secret", json!({"data": {"a": "YQ\n==", "b": null}}), ""),
            (
                "ConfigMap",
                json!({"binaryData": {"a": wrapped}}),
                "binaryData.a: it is encrypted",
            ),
            ("ConfigMap", json!({"data": {"a": "?"}}), ""),
            (
                "Override",
                json!({"spec": {"values": {"a": text, "sops": {}}}}),
                "spec.values.a: it is encrypted",
            ),
            ("Override", json!({"spec": {"values": {"a": text}}}), ""),
            ("SopsSecret", json!({"spec": {"a": text}, "sops": {}}), ""),
        ] {
            object["apiVersion"] = json!(if kind == "Override" {
                "apps.tombolo.io/v1alpha1"
            } else {
                "v1"
            });
            object["kind"] = json!(kind);
            let found = refuse(&object).err().unwrap_or_default();
            assert!(
                found.starts_with(expected) && found.is_empty() == expected.is_empty(),
                "{object}: {found}"
            );
        }
    }
}
