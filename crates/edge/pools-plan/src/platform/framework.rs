//! The ConfigMap `platformadmin-framework`: the components of a namespace's PlatformAdmins, in Yurt-Manager's format.
//! It is written once and then belongs to the user. Only standard images follow a PlatformAdmin's version and registry.

use builtin_kinds::{default_field, items_mut};
use machinery::json::items;
use machinery::patch::merge_patch;
use machinery::{meta, names};
use serde_json::{Value, json};

use super::catalog::{
    self, BOOTSTRAPPER, BOOTSTRAPPER_ARGS, DOCK, OWN_IMAGE, STANDARD, StandardComponent, VARIABLES,
};

/// The ConfigMap data key that holds the framework.
pub(super) const KEY: &str = "framework";

pub(super) struct Framework(Value);

/// The settings that resolve a framework's images.
#[derive(Clone, Copy)]
pub(super) struct Images<'a> {
    /// An index of [`catalog::VERSIONS`].
    pub(super) version: usize,
    /// The image registry; empty if unset.
    pub(super) registry: &'a str,
    /// Tombolo's own image.
    pub(super) own: Option<&'a str>,
}

impl Framework {
    /// All standard components.
    pub(super) fn standard() -> Self {
        let components: Value = STANDARD
            .iter()
            .map(StandardComponent::entry)
            .chain([catalog::dock()])
            .collect();
        Self(json!({"components": components, "configMaps": [{"metadata": {"name": VARIABLES}, "data": {}}]}))
    }

    pub(super) fn to_text(&self) -> String {
        codec::yaml::to_string(&self.0)
    }

    pub(super) fn parse(config_map: &Value) -> Result<Self, String> {
        let text = config_map["data"][KEY].as_str().ok_or("it is missing")?;
        let parsed = codec::yaml::parse_one(text).map_err(|error| error.to_string())?;
        if !parsed["components"].is_array() {
            return Err("components: must be a list".to_owned());
        }
        for (index, component) in items(&parsed["components"]).enumerate() {
            let name = component["name"].as_str().unwrap_or_default();
            names::is_dns1035_label(name)
                .map_err(|why| format!("components[{index}].name: {name:?}: {why}"))?;
            if !component["deployment"].is_object()
                || !(component["service"].is_object() || component["service"].is_null())
            {
                return Err(format!(
                    "components[{index}]: deployment must be a Deployment's spec, and service a Service's"
                ));
            }
        }
        for (index, config_map) in items(&parsed["configMaps"]).enumerate() {
            let name = meta::name(config_map);
            names::is_dns1123_subdomain(name)
                .map_err(|why| format!("configMaps[{index}].metadata.name: {name:?}: {why}"))?;
        }
        Ok(Self(parsed))
    }

    /// Returns the data of each ConfigMap, by name. Always includes [`catalog::VARIABLES`].
    pub(super) fn config_maps(&self) -> Vec<(&str, Value)> {
        let data = |it: &Value| Value::Object(it["data"].as_object().cloned().unwrap_or_default());
        let mut config_maps =
            Vec::from_iter(items(&self.0["configMaps"]).map(|it| (meta::name(it), data(it))));
        if config_maps.iter().all(|(name, _)| *name != VARIABLES) {
            config_maps.push((VARIABLES, json!({})));
        }
        config_maps
    }

    /// Returns a component with resolved images. A standard component need not be in the framework.
    pub(super) fn component(&self, name: &str, images: Images<'_>) -> Result<Value, String> {
        let standard = STANDARD.iter().find(|it| it.name == name);
        let listed = items(&self.0["components"]).find(|it| it["name"] == name);
        let is_openyurts_dock = |entry: &Value| {
            let image = entry["deployment"]["template"]["spec"]["containers"][0]["image"].as_str();
            name == DOCK
                && images.own.is_some()
                && image.is_some_and(|it| it.starts_with("openyurt/yurt-iot-dock:"))
        };
        let mut entry = match (listed, standard) {
            (Some(listed), _) if is_openyurts_dock(listed) => {
                // The selector of a Deployment cannot change.
                let (mut dock, stored_deployment) = (catalog::dock(), &listed["deployment"]);
                dock["deployment"]["selector"] = stored_deployment["selector"].clone();
                dock["deployment"]["template"]["metadata"] =
                    stored_deployment["template"]["metadata"].clone();
                dock
            }
            (Some(listed), _) => listed.clone(),
            (None, Some(standard)) => standard.entry(),
            (None, None) if name == DOCK => catalog::dock(),
            (None, None) => return Err("it is neither a standard component nor in the framework".to_owned()),
        };
        for container in items_mut(&mut entry, &["deployment", "template", "spec", "containers"]) {
            let image = container["image"].as_str().unwrap_or_default();
            if image == OWN_IMAGE {
                container["image"] = json!(images.own.ok_or("start `tombolo pools` with --image")?);
            } else if let Some(image) = standard.and_then(|it| it.image(image, images.version)) {
                let separator = if images.registry.is_empty() { "" } else { "/" };
                container["image"] = json!(format!("{}{separator}{image}", images.registry));
                // Set this here rather than in the catalog, so that it also reaches the frameworks that are already
                // stored.
                if name == BOOTSTRAPPER && container["command"].is_null() {
                    default_field(container, "args", json!(BOOTSTRAPPER_ARGS));
                }
            }
        }
        // Remove nulls, which the API server would drop.
        let mut cleaned = json!({});
        merge_patch(&mut cleaned, &entry);
        default_field(&mut cleaned["deployment"], "replicas", 1);
        Ok(cleaned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_standard_bootstrapper_reseeds_a_new_consul_pod() {
        let images = Images {
            version: 0,
            registry: "",
            own: None,
        };
        for (change, expected) in [
            (json!({}), json!(BOOTSTRAPPER_ARGS)),
            (
                json!({"image": "openyurt/core-common-config-bootstrapper:3.1.1"}),
                json!(BOOTSTRAPPER_ARGS),
            ),
            (json!({"image": "example.com/own:1"}), Value::Null),
            (json!({"command": ["/own"]}), Value::Null),
            (json!({"args": ["own"]}), json!(["own"])),
        ] {
            let mut entry = STANDARD
                .iter()
                .find(|it| it.name == BOOTSTRAPPER)
                .unwrap()
                .entry();
            let container = "/deployment/template/spec/containers/0";
            merge_patch(entry.pointer_mut(container).unwrap(), &change);
            let component = Framework(json!({"components": [entry]})).component(BOOTSTRAPPER, images);
            assert_eq!(
                component.unwrap().pointer(container).unwrap()["args"],
                expected,
                "{change}"
            );
        }
    }
}
