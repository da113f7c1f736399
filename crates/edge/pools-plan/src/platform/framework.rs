//! The ConfigMap `platformadmin-framework`: the components of a namespace's PlatformAdmins, in Yurt-Manager's format.
//! It is written once and then belongs to the user. Only standard images follow a PlatformAdmin's version and registry.

use builtin_kinds::{default_field, items_mut};
use machinery::json::items;
use machinery::patch::merge_patch;
use machinery::{meta, names};
use serde_json::{Value, json};

use super::catalog::{
    self, BOOTSTRAPPER, BOOTSTRAPPER_ARGS, IOT_DOCK, STANDARD_COMPONENTS, StandardComponent,
    TOMBOLO_IMAGE_PLACEHOLDER, VARIABLES_CONFIG_MAP,
};

/// The ConfigMap data key that holds the framework.
pub(super) const DATA_KEY: &str = "framework";

pub(super) struct Framework {
    document: Value,
}

/// The settings that resolve a framework's images.
#[derive(Clone, Copy)]
pub(super) struct ImageSettings<'a> {
    /// An index of [`catalog::VERSIONS`].
    pub(super) version_index: usize,
    /// The image registry; empty if unset.
    pub(super) registry: &'a str,
    /// Tombolo's own image.
    pub(super) tombolo_image: Option<&'a str>,
}

impl Framework {
    /// All standard components.
    pub(super) fn standard() -> Self {
        let components: Value = STANDARD_COMPONENTS
            .iter()
            .map(StandardComponent::framework_entry)
            .chain([catalog::iot_dock_entry()])
            .collect();
        let config_maps = json!([{"metadata": {"name": VARIABLES_CONFIG_MAP}, "data": {}}]);
        Self {
            document: json!({"components": components, "configMaps": config_maps}),
        }
    }

    pub(super) fn to_text(&self) -> String {
        codec::yaml::to_string(&self.document)
    }

    pub(super) fn parse(config_map: &Value) -> Result<Self, String> {
        let text = config_map["data"][DATA_KEY]
            .as_str()
            .ok_or("the key is missing")?;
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
        Ok(Self { document: parsed })
    }

    /// Returns the data of each ConfigMap, by name. Always includes [`catalog::VARIABLES_CONFIG_MAP`].
    pub(super) fn config_maps(&self) -> Vec<(&str, Value)> {
        let data = |it: &Value| Value::Object(it["data"].as_object().cloned().unwrap_or_default());
        let mut config_maps =
            Vec::from_iter(items(&self.document["configMaps"]).map(|it| (meta::name(it), data(it))));
        if config_maps.iter().all(|(name, _)| *name != VARIABLES_CONFIG_MAP) {
            config_maps.push((VARIABLES_CONFIG_MAP, json!({})));
        }
        config_maps
    }

    /// Returns a component with resolved images. A standard component need not be in the framework.
    pub(super) fn component(&self, name: &str, images: ImageSettings<'_>) -> Result<Value, String> {
        let standard = STANDARD_COMPONENTS.iter().find(|it| it.name == name);
        let listed = items(&self.document["components"]).find(|it| it["name"] == name);
        let is_openyurts_dock = |entry: &Value| {
            let image = entry["deployment"]["template"]["spec"]["containers"][0]["image"].as_str();
            name == IOT_DOCK
                && images.tombolo_image.is_some()
                && image.is_some_and(|it| it.starts_with("openyurt/yurt-iot-dock:"))
        };
        let mut entry = match (listed, standard) {
            (Some(listed), _) if is_openyurts_dock(listed) => {
                // Replace OpenYurt's dock with ours, but keep its selector and pod metadata, because the selector of a
                // Deployment is immutable.
                let (mut dock, stored_deployment) = (catalog::iot_dock_entry(), &listed["deployment"]);
                dock["deployment"]["selector"] = stored_deployment["selector"].clone();
                dock["deployment"]["template"]["metadata"] =
                    stored_deployment["template"]["metadata"].clone();
                dock
            }
            (Some(listed), _) => listed.clone(),
            (None, Some(standard)) => standard.framework_entry(),
            (None, None) if name == IOT_DOCK => catalog::iot_dock_entry(),
            (None, None) => return Err("it is neither a standard component nor in the framework".to_owned()),
        };
        for container in items_mut(&mut entry, &["deployment", "template", "spec", "containers"]) {
            let image = container["image"].as_str().unwrap_or_default();
            if image == TOMBOLO_IMAGE_PLACEHOLDER {
                container["image"] = json!(images.tombolo_image.ok_or("start `tombolo pools` with --image")?);
            } else if let Some(image) =
                standard.and_then(|it| it.versioned_image(image, images.version_index))
            {
                let separator = if images.registry.is_empty() { "" } else { "/" };
                container["image"] = json!(format!("{}{separator}{image}", images.registry));
                // Default the bootstrapper's arguments here rather than in the catalog, so that frameworks that are
                // already stored get them too.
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
        let images = ImageSettings {
            version_index: 0,
            registry: "",
            tombolo_image: None,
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
            let mut entry = STANDARD_COMPONENTS
                .iter()
                .find(|it| it.name == BOOTSTRAPPER)
                .unwrap()
                .framework_entry();
            let container = "/deployment/template/spec/containers/0";
            merge_patch(entry.pointer_mut(container).unwrap(), &change);
            let component = Framework {
                document: json!({"components": [entry]}),
            }
            .component(BOOTSTRAPPER, images);
            assert_eq!(
                component.unwrap().pointer(container).unwrap()["args"],
                expected,
                "{change}"
            );
        }
    }
}
