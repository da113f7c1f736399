//! The scheduler's configuration file: profiles and their plugins.
//!
//! The file chooses from a fixed list of plugins. It is merged with the defaults by Clusternet's rules: disabling `*`
//! clears the defaults, disabling a name removes that plugin, and an enabled plugin replaces its default in place or is
//! appended. The plugin `CEL` is enabled by its arguments alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde_json::Value;

use crate::KeyInterner;
use crate::model::{Cluster, InvalidSubscription, Subscription};
use crate::rules::{self, Rules};

/// A scheduler plugin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Plugin {
    /// Filters and scores by taints.
    TaintToleration,
    /// Predicts how many more replicas fit in each cluster.
    Predictor,
    /// Divides by weight.
    StaticAssigner,
    /// Divides by capacity.
    DynamicAssigner,
    /// Writes the binding.
    DefaultBinder,
}

impl Plugin {
    const ALL: [Self; 5] = [
        Self::TaintToleration,
        Self::Predictor,
        Self::StaticAssigner,
        Self::DynamicAssigner,
        Self::DefaultBinder,
    ];

    /// Returns the name used in configuration files, events and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::TaintToleration => "TaintToleration",
            Self::Predictor => "Predictor",
            Self::StaticAssigner => "StaticAssigner",
            Self::DynamicAssigner => "DynamicAssigner",
            Self::DefaultBinder => "DefaultBinder",
        }
    }

    fn implements(self, point: ExtensionPoint) -> bool {
        match self {
            Self::TaintToleration => matches!(point, ExtensionPoint::Filter | ExtensionPoint::Score),
            Self::Predictor => point == ExtensionPoint::Predict,
            Self::StaticAssigner => point == ExtensionPoint::Assign,
            Self::DynamicAssigner => matches!(point, ExtensionPoint::PreAssign | ExtensionPoint::Assign),
            Self::DefaultBinder => point == ExtensionPoint::Bind,
        }
    }
}

impl fmt::Display for Plugin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An extension point of the scheduling cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExtensionPoint {
    PreFilter,
    /// Removes infeasible clusters.
    Filter,
    /// Runs when no cluster is feasible.
    PostFilter,
    PrePredict,
    /// Predicts free capacity.
    Predict,
    PreScore,
    /// Ranks clusters.
    Score,
    PreAssign,
    /// Divides replicas.
    Assign,
    /// Reserves capacity.
    Reserve,
    /// May delay a binding.
    Permit,
    PreBind,
    Bind,
    PostBind,
}

impl ExtensionPoint {
    /// All extension points, in cycle order.
    pub const ALL: [Self; 14] = [
        Self::PreFilter,
        Self::Filter,
        Self::PostFilter,
        Self::PrePredict,
        Self::Predict,
        Self::PreScore,
        Self::Score,
        Self::PreAssign,
        Self::Assign,
        Self::Reserve,
        Self::Permit,
        Self::PreBind,
        Self::Bind,
        Self::PostBind,
    ];

    /// Returns the key under `plugins`.
    pub fn key(self) -> &'static str {
        match self {
            Self::PreFilter => "preFilter",
            Self::Filter => "filter",
            Self::PostFilter => "postFilter",
            Self::PrePredict => "prePredict",
            Self::Predict => "predict",
            Self::PreScore => "preScore",
            Self::Score => "score",
            Self::PreAssign => "preAssign",
            Self::Assign => "assign",
            Self::Reserve => "reserve",
            Self::Permit => "permit",
            Self::PreBind => "preBind",
            Self::Bind => "bind",
            Self::PostBind => "postBind",
        }
    }

    fn defaults(self) -> Vec<EnabledPlugin> {
        let plain = |plugin| EnabledPlugin { plugin, weight: 0 };
        match self {
            Self::Filter => vec![plain(Plugin::TaintToleration)],
            Self::Predict => vec![plain(Plugin::Predictor)],
            Self::Score => vec![EnabledPlugin {
                plugin: Plugin::TaintToleration,
                weight: 3,
            }],
            Self::PreAssign => vec![plain(Plugin::DynamicAssigner)],
            Self::Assign => vec![plain(Plugin::StaticAssigner), plain(Plugin::DynamicAssigner)],
            Self::Bind => vec![plain(Plugin::DefaultBinder)],
            Self::PreFilter
            | Self::PostFilter
            | Self::PrePredict
            | Self::PreScore
            | Self::Reserve
            | Self::Permit
            | Self::PreBind
            | Self::PostBind => Vec::new(),
        }
    }
}

/// A plugin that is enabled at an extension point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EnabledPlugin {
    pub plugin: Plugin,
    /// The multiplier for the plugin's scores, used only at [`ExtensionPoint::Score`].
    pub weight: i64,
}

/// A scheduler name and its plugins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Profile {
    /// The `schedulerName` of the Subscriptions it handles.
    pub scheduler_name: String,
    pub predictor: PredictorArgs,
    pub rules: Rules,
    plugins: BTreeMap<ExtensionPoint, Vec<EnabledPlugin>>,
}

/// The arguments of the plugin Predictor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PredictorArgs {
    /// `timeoutSeconds`: the timeout of one prediction request. Default 20, range 1 to 300.
    pub timeout: Duration,
    /// `addresses`: the HTTP or HTTPS URLs of predictors that are queried for every cluster, in addition to its own.
    /// The lowest result wins. Empty by default.
    pub addresses: Vec<String>,
}

impl Default for PredictorArgs {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(20),
            addresses: Vec::new(),
        }
    }
}

impl Profile {
    /// Creates a profile with the default plugins.
    pub fn new(scheduler_name: impl Into<String>) -> Self {
        let plugins = ExtensionPoint::ALL
            .into_iter()
            .map(|point| (point, point.defaults()))
            .collect();
        Self {
            scheduler_name: scheduler_name.into(),
            predictor: PredictorArgs::default(),
            rules: Rules::default(),
            plugins,
        }
    }

    /// Returns the plugins at an extension point, in order.
    pub fn enabled(&self, point: ExtensionPoint) -> impl Iterator<Item = &EnabledPlugin> {
        self.plugins.get(&point).into_iter().flatten()
    }
}

/// A validated scheduler configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    profiles: Vec<Profile>,
    /// `percentageOfClustersToScore`, 0 to 100. With 0, it adapts to the number of clusters.
    pub percentage_to_score: u8,
    /// `percentageOfClustersToTolerate`, 0 to 100, default 10.
    pub percentage_to_tolerate: u8,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            profiles: vec![Profile::new("default")],
            percentage_to_score: 0,
            percentage_to_tolerate: 10,
        }
    }
}

/// An invalid field in a configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct ConfigError {
    /// The path of the field.
    pub field: String,
    pub problem: String,
}

impl Config {
    pub fn profile(&self, scheduler_name: &str) -> Option<&Profile> {
        self.profiles
            .iter()
            .find(|profile| profile.scheduler_name == scheduler_name)
    }

    pub fn profiles(&self) -> impl Iterator<Item = &Profile> {
        self.profiles.iter()
    }

    /// Parses a ManagedCluster, with what the rules read of it.
    pub fn cluster(&self, object: &Value) -> Option<Cluster> {
        let mut cluster = Cluster::from_value(object)?;
        if self.profiles().any(|it| !it.rules.is_empty()) {
            cluster.variable = Some(rules::cluster_variable(object, &cluster.labels));
        }
        Some(cluster)
    }

    /// Parses a Subscription, with what its profile's rules read of it.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn subscription(
        &self,
        object: &Value,
        interner: &mut KeyInterner,
    ) -> Result<Subscription, InvalidSubscription> {
        let mut subscription = Subscription::from_value_interned(object, interner)?;
        if self
            .profile(&subscription.scheduler_name)
            .is_some_and(|it| it.rules.reads_subscription())
        {
            subscription.variable = Some(rules::subscription_variable(object));
        }
        Ok(subscription)
    }

    /// Parses the valid ones of these Subscriptions, as they are asked for.
    pub fn subscriptions<'a>(
        &self,
        objects: impl IntoIterator<Item = &'a Value>,
    ) -> impl Iterator<Item = Subscription> {
        let mut interner = KeyInterner::default();
        objects
            .into_iter()
            .filter_map(move |it| self.subscription(it, &mut interner).ok())
    }

    /// Adds the rules that the scheduler has recorded in these Subscriptions to the profiles that have none, so that a
    /// client without the scheduler's file decides as the scheduler does.
    pub fn with_recorded_rules<'a>(mut self, subscriptions: impl IntoIterator<Item = &'a Value>) -> Self {
        for subscription in subscriptions.into_iter().map(fleet_api::apps::Subscription::view) {
            let (name, recorded) = (
                subscription.spec().scheduler_name(),
                subscription.status().scheduler_rules(),
            );
            let Some(name) = name.filter(|_| !recorded.is_empty()) else {
                continue;
            };
            if self.profile(name).is_none() {
                self.profiles.push(Profile::new(name));
            }
            for profile in self
                .profiles
                .iter_mut()
                .filter(|it| it.scheduler_name == name && it.rules.is_empty())
            {
                profile.rules = Rules::parse(recorded.json(), "", &mut Vec::new());
            }
        }
        self
    }

    /// Validates the contents of a configuration file.
    ///
    /// # Errors
    /// All invalid fields.
    pub fn parse(file: &Value) -> Result<Self, Vec<ConfigError>> {
        let mut errors = Vec::new();
        if !file.is_object() && !file.is_null() {
            return Err(vec![config_error("", "must be a mapping")]);
        }
        let mut names = BTreeSet::new();
        let mut profiles = Vec::new();
        for (index, value) in file["profiles"].as_array().into_iter().flatten().enumerate() {
            let path = format!("profiles[{index}]");
            let name = value["schedulerName"].as_str().unwrap_or_default();
            if name.is_empty() {
                errors.push(config_error(format!("{path}.schedulerName"), "must not be empty"));
            } else if !names.insert(name.to_owned()) {
                errors.push(config_error(
                    format!("{path}.schedulerName"),
                    format!("\"{name}\" is used twice"),
                ));
            }
            let mut profile = profile(name, &value["plugins"], &path, &mut errors);
            plugin_config(&mut profile, &value["pluginConfig"], &path, &mut errors);
            profiles.push(profile);
        }
        if profiles.is_empty() {
            profiles.push(Profile::new("default"));
        }
        let percentage_to_score = percentage(file, "percentageOfClustersToScore", 0, &mut errors);
        let percentage_to_tolerate = percentage(file, "percentageOfClustersToTolerate", 10, &mut errors);
        if errors.is_empty() {
            Ok(Self {
                profiles,
                percentage_to_score,
                percentage_to_tolerate,
            })
        } else {
            Err(errors)
        }
    }
}

pub(crate) fn config_error(field: impl Into<String>, problem: impl Into<String>) -> ConfigError {
    ConfigError {
        field: field.into(),
        problem: problem.into(),
    }
}

/// Reads a percentage under its name or, as Clusternet's parser requires, its name in lower case.
fn percentage(file: &Value, name: &str, default: u8, errors: &mut Vec<ConfigError>) -> u8 {
    let value = if file[name].is_null() {
        &file[name.to_lowercase()]
    } else {
        &file[name]
    };
    if value.is_null() {
        return default;
    }
    match value.as_u64().and_then(|n| u8::try_from(n).ok()) {
        Some(n) if n <= 100 => n,
        Some(_) | None => {
            errors.push(config_error(
                name,
                format!("{value} is not an integer from 0 to 100"),
            ));
            default
        }
    }
}

fn profile(name: &str, sets: &Value, path: &str, errors: &mut Vec<ConfigError>) -> Profile {
    let mut profile = Profile::new(name);
    for (key, _) in sets.as_object().into_iter().flatten() {
        if !ExtensionPoint::ALL.iter().any(|point| point.key() == key) {
            errors.push(config_error(
                format!("{path}.plugins.{key}"),
                "unknown extension point",
            ));
        }
    }
    for point in ExtensionPoint::ALL {
        let path = format!("{path}.plugins.{}", point.key());
        let plugins = profile.plugins.entry(point).or_default();
        merge(point, plugins, &sets[point.key()], &path, errors);
        if point == ExtensionPoint::Bind && plugins.is_empty() {
            errors.push(config_error(path.clone(), "at least one plugin is required"));
        }
        for enabled in plugins
            .iter()
            .filter(|enabled| point == ExtensionPoint::Score && enabled.weight < 1)
        {
            errors.push(config_error(
                path.clone(),
                format!("{} needs a weight of at least 1", enabled.plugin),
            ));
        }
    }
    profile
}

/// Reads `pluginConfig`. Only Predictor and CEL take arguments; those of the others must be empty.
fn plugin_config(profile: &mut Profile, items: &Value, path: &str, errors: &mut Vec<ConfigError>) {
    for (index, item) in items.as_array().into_iter().flatten().enumerate() {
        let path = format!("{path}.pluginConfig[{index}]");
        let name = item["name"].as_str().unwrap_or_default();
        match Plugin::ALL.into_iter().find(|plugin| plugin.name() == name) {
            Some(Plugin::Predictor) => profile.predictor = predictor_args(&item["args"], &path, errors),
            None if name == rules::PLUGIN && !profile.rules.is_empty() => {
                errors.push(config_error(
                    format!("{path}.name"),
                    "CEL is configured twice: put all rules in one list",
                ));
            }
            None if name == rules::PLUGIN => {
                profile.rules = Rules::parse(&item["args"]["rules"], &format!("{path}.args.rules"), errors);
            }
            Some(
                plugin @ (Plugin::TaintToleration
                | Plugin::StaticAssigner
                | Plugin::DynamicAssigner
                | Plugin::DefaultBinder),
            ) => {
                for (key, _) in item["args"].as_object().into_iter().flatten() {
                    errors.push(config_error(
                        format!("{path}.args.{key}"),
                        format!("unknown argument for plugin {plugin}"),
                    ));
                }
            }
            None => errors.push(config_error(
                format!("{path}.name"),
                format!("unknown plugin \"{name}\""),
            )),
        }
    }
}

fn predictor_args(args: &Value, path: &str, errors: &mut Vec<ConfigError>) -> PredictorArgs {
    let mut predictor = PredictorArgs::default();
    for (key, value) in args.as_object().into_iter().flatten() {
        let path = format!("{path}.args.{key}");
        match key.as_str() {
            "timeoutSeconds" => match value.as_u64() {
                Some(seconds @ 1..=300) => predictor.timeout = Duration::from_secs(seconds),
                Some(_) | None => {
                    errors.push(config_error(
                        path,
                        format!("{value} is not an integer from 1 to 300"),
                    ));
                }
            },
            "addresses" => {
                for (index, address) in value.as_array().into_iter().flatten().enumerate() {
                    match address.as_str().map(|it| it.trim_end_matches('/')) {
                        Some(url) if url.starts_with("http://") || url.starts_with("https://") => {
                            predictor.addresses.push(url.to_owned());
                        }
                        Some(_) | None => {
                            errors.push(config_error(
                                format!("{path}[{index}]"),
                                format!("{address} is not an http or https URL"),
                            ));
                        }
                    }
                }
            }
            _ => errors.push(config_error(path, "unknown argument for plugin Predictor")),
        }
    }
    predictor
}

fn merge(
    point: ExtensionPoint,
    plugins: &mut Vec<EnabledPlugin>,
    set: &Value,
    path: &str,
    errors: &mut Vec<ConfigError>,
) {
    for item in set["disabled"].as_array().into_iter().flatten() {
        let name = item["name"].as_str().unwrap_or_default();
        if name == "*" {
            plugins.clear();
        } else {
            plugins.retain(|enabled| enabled.plugin.name() != name);
        }
    }
    for (index, item) in set["enabled"].as_array().into_iter().flatten().enumerate() {
        let path = format!("{path}.enabled[{index}]");
        let name = item["name"].as_str().unwrap_or_default();
        let Some(plugin) = Plugin::ALL.into_iter().find(|plugin| plugin.name() == name) else {
            let hint = if name == rules::PLUGIN {
                ": its rules in pluginConfig enable it"
            } else {
                ""
            };
            errors.push(config_error(
                format!("{path}.name"),
                format!("unknown plugin \"{name}\"{hint}"),
            ));
            continue;
        };
        if !plugin.implements(point) {
            errors.push(config_error(
                format!("{path}.name"),
                format!("{plugin} does not implement {}", point.key()),
            ));
            continue;
        }
        let weight = item["weight"].as_i64().unwrap_or(0);
        match plugins.iter_mut().find(|enabled| enabled.plugin == plugin) {
            Some(enabled) => enabled.weight = weight,
            None => plugins.push(EnabledPlugin { plugin, weight }),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(file: &Value) -> Vec<String> {
        Config::parse(file)
            .unwrap_err()
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn has_clusternets_defaults() {
        let config = Config::parse(&Value::Null).unwrap();
        assert_eq!(config, Config::default());
        let profile = config.profile("default").unwrap();
        let assign: Vec<Plugin> = profile
            .enabled(ExtensionPoint::Assign)
            .map(|enabled| enabled.plugin)
            .collect();
        assert_eq!(assign, [Plugin::StaticAssigner, Plugin::DynamicAssigner]);
        assert_eq!(profile.enabled(ExtensionPoint::Score).next().unwrap().weight, 3);
        assert!(config.profile("").is_none());
    }

    #[test]
    fn takes_both_spellings_of_the_percentages() {
        let upper = json!({"percentageOfClustersToScore": 40, "percentageOfClustersToTolerate": 5});
        let lower = json!({"percentageofclusterstoscore": 40, "percentageofclusterstotolerate": 5});
        assert_eq!(Config::parse(&upper), Config::parse(&lower));
        assert_eq!(Config::parse(&upper).unwrap().percentage_to_score, 40);
        assert_eq!(
            errors(&json!({"percentageOfClustersToScore": 101})),
            ["percentageOfClustersToScore: 101 is not an integer from 0 to 100"]
        );
    }

    #[test]
    fn reports_every_error() {
        let nameless = json!({"profiles": [{"schedulerName": ""}]});
        assert_eq!(
            errors(&nameless),
            ["profiles[0].schedulerName: must not be empty"]
        );
        let many = json!({"profiles": [
            {"schedulerName": "a", "plugins": {
                "score": {"enabled": [{"name": "TaintToleration", "weight": 0}]},
                "bind": {"disabled": [{"name": "*"}]},
                "filter": {"enabled": [{"name": "Predictor"}, {"name": "Nobody"}]},
                "postAssign": {},
            }},
            {"schedulerName": "a"},
        ]});
        assert_eq!(
            errors(&many),
            [
                "profiles[0].plugins.postAssign: unknown extension point",
                "profiles[0].plugins.filter.enabled[0].name: Predictor does not implement filter",
                "profiles[0].plugins.filter.enabled[1].name: unknown plugin \"Nobody\"",
                "profiles[0].plugins.score: TaintToleration needs a weight of at least 1",
                "profiles[0].plugins.bind: at least one plugin is required",
                "profiles[1].schedulerName: \"a\" is used twice",
            ]
        );
    }

    #[test]
    fn reads_the_plugins_arguments() {
        let file = |args: Value| json!({"profiles": [{"schedulerName": "a", "pluginConfig": [{"name": "Predictor", "args": args}]}]});
        let parse_args = |args: Value| {
            Config::parse(&file(args))
                .unwrap()
                .profile("a")
                .unwrap()
                .predictor
                .clone()
        };
        assert_eq!(parse_args(json!({})), PredictorArgs::default());
        let args = parse_args(json!({"timeoutSeconds": 5, "addresses": ["http://predictor:8080/"]}));
        assert_eq!(args.timeout, Duration::from_secs(5));
        assert_eq!(args.addresses, ["http://predictor:8080"]);
        assert_eq!(
            errors(&file(json!({"timeoutSeconds": 0, "addresses": ["x"], "more": 1}))),
            [
                "profiles[0].pluginConfig[0].args.addresses[0]: \"x\" is not an http or https URL",
                "profiles[0].pluginConfig[0].args.more: unknown argument for plugin Predictor",
                "profiles[0].pluginConfig[0].args.timeoutSeconds: 0 is not an integer from 1 to 300",
            ]
        );
        let others = json!({"profiles": [{"schedulerName": "a", "pluginConfig": [
            {"name": "DefaultBinder", "args": {"x": 1}}, {"name": "Nobody"}, {"name": "TaintToleration"},
        ]}]});
        assert_eq!(
            errors(&others),
            [
                "profiles[0].pluginConfig[0].args.x: unknown argument for plugin DefaultBinder",
                "profiles[0].pluginConfig[1].name: unknown plugin \"Nobody\"",
            ]
        );
    }

    #[test]
    fn merges_with_the_defaults() {
        let config = Config::parse(&json!({"profiles": [{"schedulerName": "mine", "plugins": {
            "assign": {"disabled": [{"name": "StaticAssigner"}], "enabled": [{"name": "StaticAssigner"}]},
            "score": {"enabled": [{"name": "TaintToleration", "weight": 9}]},
            "filter": {"disabled": [{"name": "*"}]},
        }}]}))
        .unwrap();
        let profile = config.profile("mine").unwrap();
        let names = |point| {
            profile
                .enabled(point)
                .map(|enabled| enabled.plugin.name())
                .collect::<Vec<_>>()
        };
        assert_eq!(
            names(ExtensionPoint::Assign),
            ["DynamicAssigner", "StaticAssigner"]
        );
        assert_eq!(names(ExtensionPoint::Filter), [] as [&str; 0]);
        assert_eq!(profile.enabled(ExtensionPoint::Score).next().unwrap().weight, 9);
    }
}
