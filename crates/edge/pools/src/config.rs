//! Configuration of the controllers and their webhooks.

use std::collections::BTreeMap;

use pools_plan::admission::{DisableFlag, Webhook};
use pools_plan::autonomy::monitor;

use crate::{CONTROLLERS, ControllerRegistration};

/// Yurt-Manager's controllers that Tombolo does not implement, by alias and name. `--controllers` may name them.
const UNIMPLEMENTED_CONTROLLERS: &[(&str, &str)] = &[("delegatelease", "delegate-lease-controller")];
/// The names that `--disable-independent-webhooks` takes.
const INDEPENDENT_WEBHOOKS: [&str; 5] = ["*", "node", "pod", "endpoints", "endpointslice"];

/// The configuration of the controllers and their webhooks.
#[derive(Debug, Clone)]
pub struct Config {
    /// The namespace of the ServiceAccount, the Lease and the edge proxies' ConfigMaps. Default `kube-system`.
    pub working_namespace: String,
    /// `NAME` enables a controller and `-NAME` disables it; the first matching entry wins. `*` enables all unlisted
    /// controllers. Default `*`.
    pub controllers: Vec<String>,
    /// How many objects a controller reconciles at a time, by its alias. Default 3, or 16 for those that write for each node.
    pub workers: BTreeMap<&'static str, usize>,
    /// The webhooks for built-in kinds that are disabled: `node`, `pod`, `endpoints`, `endpointslice` or `*`.
    pub disabled_webhooks: Vec<String>,
    /// Whether nodes get the labels, annotations and taints of their pool. Default true.
    pub sync_node_attributes: bool,
    /// The grace periods and eviction rates of the node lifecycle controller.
    pub node_lifecycle: monitor::Settings,
    /// How many nodes a NodeBucket lists at most; at least 1. Default 100.
    pub max_nodes_per_bucket: usize,
    /// Tombolo's own image, for the Pods that upgrade static Pods, convert nodes and run `tombolo iot`. Default none.
    pub image: Option<String>,
    /// OpenYurt's node-servant image, which then upgrades static Pods instead. Default none.
    pub node_servant_image: Option<String>,
    /// The settings of the webhooks' listener.
    pub tls: kube_http::pki::TlsOptions,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            working_namespace: edge_api::NAMESPACE.to_owned(),
            controllers: vec!["*".to_owned()],
            workers: BTreeMap::new(),
            disabled_webhooks: Vec::new(),
            sync_node_attributes: true,
            node_lifecycle: monitor::Settings::default(),
            max_nodes_per_bucket: 100,
            image: None,
            node_servant_image: None,
            tls: kube_http::pki::TlsOptions::default(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// `controllers` has an unknown name.
    #[error("--controllers: unknown controller {0:?}; choose from {known}", known = controller_aliases())]
    Controller(String),
    /// `disabled_webhooks` has an unknown name.
    #[error("--disable-independent-webhooks: unknown webhook {0:?}; choose from {known}", known = INDEPENDENT_WEBHOOKS.join(", "))]
    Webhook(String),
}

fn controller_aliases() -> String {
    CONTROLLERS
        .iter()
        .map(|it| it.alias)
        .collect::<Vec<_>>()
        .join(", ")
}

impl Config {
    /// Checks the names of controllers and webhooks.
    ///
    /// # Errors
    /// The first unknown name.
    pub fn validate(&self) -> Result<(), ConfigError> {
        for item in self.controllers.iter().filter(|item| *item != "*") {
            let item_name = item.strip_prefix('-').unwrap_or(item);
            let mut known_names = CONTROLLERS
                .iter()
                .map(|it| (it.alias, it.name))
                .chain(UNIMPLEMENTED_CONTROLLERS.iter().copied());
            if !known_names.any(|(alias, name)| item_name == alias || item_name == name) {
                return Err(ConfigError::Controller(item_name.to_owned()));
            }
        }
        let unknown = self
            .disabled_webhooks
            .iter()
            .find(|name| !INDEPENDENT_WEBHOOKS.contains(&name.as_str()));
        unknown.map_or(Ok(()), |name| Err(ConfigError::Webhook(name.clone())))
    }

    pub fn enabled_controllers(&self) -> impl Iterator<Item = &'static ControllerRegistration> {
        CONTROLLERS
            .iter()
            .filter(|it| self.is_controller_enabled(it.alias, it.name))
    }

    /// Returns the Yurt-Manager controllers that are enabled by name but not implemented here.
    pub fn unimplemented_controllers(&self) -> impl Iterator<Item = &str> {
        let named = self.controllers.iter().map(String::as_str);
        named.filter(|item| {
            UNIMPLEMENTED_CONTROLLERS
                .iter()
                .any(|(alias, name)| item == alias || item == name)
        })
    }

    pub fn enabled_webhooks(&self) -> impl Iterator<Item = &'static Webhook> {
        pools_plan::admission::WEBHOOKS
            .iter()
            .filter(|webhook| match webhook.disable_flag {
                DisableFlag::Controllers(alias) => self.enabled_controllers().any(|it| it.alias == alias),
                DisableFlag::IndependentWebhooks(name) => {
                    !self.disabled_webhooks.iter().any(|it| it == name || it == "*")
                }
            })
    }

    fn is_controller_enabled(&self, alias: &str, name: &str) -> bool {
        let named = self
            .controllers
            .iter()
            .find(|item| [alias, name].contains(&item.strip_prefix('-').unwrap_or(item)));
        named.map_or_else(
            || self.controllers.iter().any(|item| item == "*"),
            |item| !item.starts_with('-'),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(controllers: &str) -> Config {
        Config {
            controllers: controllers.split(',').map(str::to_owned).collect(),
            ..Config::default()
        }
    }

    #[test]
    fn the_first_matching_controller_entry_wins() {
        for (controllers, runs) in [
            ("*", true),
            ("nodepool", true),
            ("nodepool-controller", true),
            ("nodebucket", false),
            ("-nodepool,*", false),
            ("*,-nodepool-controller", false),
            ("nodepool,-nodepool", true),
            ("-platformadmin,*", true),
        ] {
            let config = config(controllers);
            config.validate().unwrap();
            assert_eq!(
                config.enabled_controllers().any(|it| it.alias == "nodepool"),
                runs,
                "{controllers}"
            );
            assert_eq!(
                config
                    .enabled_webhooks()
                    .any(|it| it.resource == edge_api::NODE_POOLS),
                runs,
                "{controllers}"
            );
        }
    }

    #[test]
    fn unknown_names_are_errors() {
        let error = config("*,-nodepools").validate().unwrap_err().to_string();
        assert!(
            error.starts_with("--controllers: unknown controller \"nodepools\"; choose from "),
            "{error}"
        );
        let webhooks = Config {
            disabled_webhooks: vec!["nodes".to_owned()],
            ..Config::default()
        };
        assert!(matches!(webhooks.validate(), Err(ConfigError::Webhook(name)) if name == "nodes"));
    }

    #[test]
    fn every_webhook_can_be_disabled() {
        for webhook in pools_plan::admission::WEBHOOKS {
            let exists = match webhook.disable_flag {
                DisableFlag::Controllers(alias) => CONTROLLERS.iter().any(|it| it.alias == alias),
                DisableFlag::IndependentWebhooks(name) => INDEPENDENT_WEBHOOKS.contains(&name),
            };
            assert!(exists, "{}", webhook.name);
        }
    }
}
