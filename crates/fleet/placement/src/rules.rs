//! The CEL plugin: an administrator's own filters and scores over `cluster` and `subscription`.
//!
//! Both variables have the shape of their objects, reduced to fields that do not change with a heartbeat. A
//! [`RuleCache`] keeps the answers for each cluster until those fields change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock, Mutex};

use clock::MutexExt as _;
use machinery::cel::{Binding, Budget, Declared, Program};
use machinery::json::{entries, text};
use machinery::schema::Schema;
use serde_json::{Map, Value, json};

use crate::config::{ConfigError, config_error};
use crate::decision::Snapshot;
use crate::fleet::Slot;

/// The plugin's name in `pluginConfig`.
pub(crate) const PLUGIN: &str = "CEL";
const CLUSTER: &str = "cluster";
const SUBSCRIPTION: &str = "subscription";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// A variable's fields, as an OpenAPI schema.
struct Variable(Value);

impl Variable {
    fn new(spec: &Value, status: Option<&Value>) -> Self {
        let (string, object) = (
            json!({"type": "string"}),
            |it: &Value| json!({"type": "object", "properties": it}),
        );
        let map = json!({"type": "object", "additionalProperties": string});
        let metadata = json!({"name": string, "namespace": string, "labels": map, "annotations": map});
        let mut parts = json!({"metadata": object(&metadata), "spec": object(spec)});
        if let Some(status) = status {
            parts["status"] = object(status);
        }
        Self(object(&parts))
    }

    fn schema(&self) -> Schema {
        Schema::from_openapi(&self.0).expect("the schema is a constant")
    }

    /// Returns an object's declared fields. Missing ones have their zero value, so that only a map lookup can fail.
    fn project(schema: &Value, value: &Value) -> Value {
        match text(&schema["type"]) {
            "string" if value.is_number() => value.to_string().into(),
            "string" => text(value).into(),
            "integer" => value.as_i64().unwrap_or(0).into(),
            _ if schema["properties"].is_null() => {
                let entry = |(key, it): (&String, &Value)| {
                    (key.clone(), Self::project(&schema["additionalProperties"], it))
                };
                Map::from_iter(entries(value).filter(|it| it.0 != LAST_APPLIED).map(entry)).into()
            }
            _ => {
                let fields = entries(&schema["properties"]);
                Map::from_iter(fields.map(|(key, it)| (key.clone(), Self::project(it, &value[key])))).into()
            }
        }
    }
}

static CLUSTER_FIELDS: LazyLock<Variable> = LazyLock::new(|| {
    let string = json!({"type": "string"});
    let amounts = json!({"type": "object", "additionalProperties": string});
    let status =
        json!({"k8sVersion": string, "platform": string, "allocatable": amounts, "capacity": amounts});
    Variable::new(
        &json!({"clusterId": string, "clusterType": string, "syncMode": string}),
        Some(&status),
    )
});

static SUBSCRIPTION_FIELDS: LazyLock<Variable> = LazyLock::new(|| {
    Variable::new(
        &json!({"priority": {"type": "integer"}, "schedulingStrategy": {"type": "string"}}),
        None,
    )
});

/// Returns the variable `cluster` for a ManagedCluster with these labels.
pub(crate) fn cluster_variable(object: &Value, labels: &BTreeMap<String, String>) -> Arc<Value> {
    let mut variable = Variable::project(&CLUSTER_FIELDS.0, object);
    variable["metadata"]["labels"] = json!(labels);
    Arc::new(variable)
}

pub(crate) fn subscription_variable(object: &Value) -> Arc<Value> {
    Arc::new(Variable::project(&SUBSCRIPTION_FIELDS.0, object))
}

#[derive(Debug, Clone)]
struct Rule {
    name: String,
    /// `None` for a filter.
    weight: Option<i64>,
    program: Program,
}

/// A profile's rules.
#[derive(Debug, Clone, Default)]
pub struct Rules {
    rules: Vec<Rule>,
    /// The list as it is configured, or null if it is empty.
    source: Value,
    reads_subscription: bool,
}

impl PartialEq for Rules {
    fn eq(&self, other: &Self) -> bool {
        self.source == other.source
    }
}

impl Eq for Rules {}

/// What one rule says of a cluster.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Answer {
    Passes(bool),
    Score(f64),
    Error(String),
}

impl Answer {
    pub(crate) fn score(&self) -> Option<f64> {
        if let Self::Score(score) = self {
            Some(*score)
        } else {
            None
        }
    }

    fn error(&self) -> Option<&str> {
        if let Self::Error(error) = self {
            Some(error)
        } else {
            None
        }
    }
}

/// In the order of the rules.
pub(crate) type Answers = Arc<[Answer]>;

/// A filter that keeps a Subscription from a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    pub rule: String,
    /// Why the filter has no result, or `None` if it is false.
    pub error: Option<String>,
}

impl Rule {
    fn parse(item: &Value, path: &str, variables: &[(&str, Declared<'_>)]) -> Result<Self, ConfigError> {
        let error = |field: &str, problem: String| config_error(format!("{path}{field}"), problem);
        if let Some((key, _)) =
            entries(item).find(|it| !["name", "filter", "score", "weight"].contains(&&**it.0))
        {
            return Err(error(&format!(".{key}"), "unknown field".to_owned()));
        }
        let name = text(&item["name"]);
        machinery::names::is_qualified_name(name).map_err(|it| error(".name", format!("{name:?}: {it}")))?;
        let (field, weight, types) = match (&item["filter"], &item["score"], &item["weight"]) {
            (Value::String(_), Value::Null, Value::Null) => ("filter", None, &["bool"][..]),
            (Value::String(_), Value::Null, _) => {
                return Err(error(".weight", "only a score has a weight".to_owned()));
            }
            (Value::Null, Value::String(_), weight) => {
                let valid = if weight.is_null() {
                    Some(1)
                } else {
                    weight.as_i64().filter(|it| (1..=100).contains(it))
                };
                let valid = valid
                    .ok_or_else(|| error(".weight", format!("{weight} is not an integer from 1 to 100")))?;
                ("score", Some(valid), &["int", "uint", "double"][..])
            }
            _ => return Err(error("", "needs either filter or score, as a string".to_owned())),
        };
        let invalid = |problem: String| error(&format!(".{field}"), problem);
        let program = Program::parse(text(&item[field])).map_err(|it| invalid(it.to_string()))?;
        let result = program.result_type_in(variables).map_err(invalid)?;
        if result != "dyn" && !types.contains(&result.as_str()) {
            return Err(invalid(format!(
                "the result is of type {result}, not {}",
                types.join(" or ")
            )));
        }
        program.constant_failure().map_or(Ok(()), |it| Err(invalid(it)))?;
        Ok(Self {
            name: name.to_owned(),
            weight,
            program,
        })
    }

    fn evaluate(&self, variables: &[(&str, Binding<'_>)]) -> Answer {
        match (
            self.program.evaluate(variables, None, &mut Budget::default()),
            self.weight,
        ) {
            (Ok(Value::Bool(passes)), None) => Answer::Passes(passes),
            (Ok(_), None) => Answer::Error("the result is not a boolean".to_owned()),
            (Ok(result), Some(_)) => result.as_f64().map_or_else(
                || Answer::Error("the result is not a finite number".to_owned()),
                Answer::Score,
            ),
            // A member can write the values that an error quotes.
            (Err(error), _) => Answer::Error(crate::predict::quote(&error.to_string())),
        }
    }
}

impl Rules {
    /// Compiles the list at `path`, and adds the problems of invalid rules to `errors`.
    pub(crate) fn parse(source: &Value, path: &str, errors: &mut Vec<ConfigError>) -> Self {
        let Some(items) = source.as_array().filter(|it| !it.is_empty()) else {
            errors.push(config_error(path, "must be a list of rules"));
            return Self::default();
        };
        let (cluster, subscription) = (CLUSTER_FIELDS.schema(), SUBSCRIPTION_FIELDS.schema());
        let variables = [
            (CLUSTER, Declared::WithSchema(&cluster)),
            (SUBSCRIPTION, Declared::WithSchema(&subscription)),
        ];
        let (mut rules, mut names) = (Vec::new(), BTreeSet::new());
        for (index, item) in items.iter().enumerate() {
            let path = format!("{path}[{index}]");
            match Rule::parse(item, &path, &variables) {
                Ok(rule) if names.insert(rule.name.clone()) => rules.push(rule),
                Ok(rule) => errors.push(config_error(
                    format!("{path}.name"),
                    format!("{:?} is used twice", rule.name),
                )),
                Err(error) => errors.push(error),
            }
        }
        let reads_subscription = rules
            .iter()
            .any(|it| it.program.references_variable(SUBSCRIPTION));
        Self {
            rules,
            source: source.clone(),
            reads_subscription,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns the rules as `status.schedulerRules` records them.
    pub fn source(&self) -> &Value {
        &self.source
    }

    /// Returns whether answers differ between Subscriptions, so that each needs its own [`RuleCache`].
    pub fn reads_subscription(&self) -> bool {
        self.reads_subscription
    }

    /// Returns the first filter that rejects a cluster. One that fails rejects only a cluster that is not bound.
    pub(crate) fn rejection(&self, answers: &[Answer], is_bound: impl Fn() -> bool) -> Option<Rejection> {
        let mut filters = self.rules.iter().zip(answers).filter(|it| it.0.weight.is_none());
        let (rule, answer) =
            filters.find(|(_, it)| **it == Answer::Passes(false) || it.error().is_some() && !is_bound())?;
        Some(Rejection {
            rule: rule.name.clone(),
            error: answer.error().map(str::to_owned),
        })
    }

    /// Returns the name and error of each rule that has failed. A filter can guard a score, so none count for a cluster
    /// that a filter is false for.
    pub(crate) fn errors<'a>(&'a self, answers: &'a [Answer]) -> impl Iterator<Item = (&'a str, &'a str)> {
        let answers = if answers.contains(&Answer::Passes(false)) {
            &[]
        } else {
            answers
        };
        self.rules
            .iter()
            .zip(answers)
            .filter_map(|(rule, it)| Some((rule.name.as_str(), it.error()?)))
    }

    /// Returns the index, name and weight of each score.
    pub(crate) fn scoring(&self) -> impl Iterator<Item = (usize, &str, i64)> {
        self.rules
            .iter()
            .enumerate()
            .filter_map(|(index, it)| Some((index, it.name.as_str(), it.weight?)))
    }
}

/// The answers of one profile's rules, for one Subscription or, if no rule reads it, for all.
#[derive(Debug, Default)]
pub struct RuleCache(Mutex<Cached>);

#[derive(Debug, Default)]
struct Cached {
    subscription: Option<Arc<Value>>,
    /// With the value of `cluster` that they are for.
    answers: BTreeMap<Slot, (Arc<Value>, Answers)>,
    evaluated: usize,
}

impl RuleCache {
    /// Returns how often the rules have been evaluated for a cluster.
    pub fn evaluated(&self) -> usize {
        self.0.locked().evaluated
    }
}

/// Returns the answers of the profile's rules for a cluster, or `None` if it has no rules.
pub(crate) fn answers(snapshot: &Snapshot<'_>, slot: Slot) -> Option<Answers> {
    let rules = Some(&snapshot.profile.rules).filter(|it| !it.is_empty())?;
    let cluster = snapshot
        .clusters
        .cluster(slot)
        .variable
        .clone()
        .unwrap_or_default();
    let subscription = snapshot
        .subscription
        .variable
        .as_ref()
        .filter(|_| rules.reads_subscription);
    let evaluate = || {
        let subscription = subscription.map_or(&Value::Null, |it| it);
        let variables = [
            (CLUSTER, Binding::Value(&cluster)),
            (SUBSCRIPTION, Binding::Value(subscription)),
        ];
        Answers::from_iter(rules.rules.iter().map(|it| it.evaluate(&variables)))
    };
    let Some(cache) = snapshot.rule_cache else {
        return Some(evaluate());
    };
    let mut cached = cache.0.locked();
    if cached.subscription.as_ref() != subscription {
        cached.answers.clear();
    }
    // Equal values become the same allocation, which `Arc` then compares by address.
    cached.subscription = subscription.cloned();
    if let Some((_, answers)) = cached
        .answers
        .get(&slot)
        .filter(|it| Arc::ptr_eq(&it.0, &cluster))
    {
        return Some(Arc::clone(answers));
    }
    let answers = evaluate();
    cached.evaluated += 1;
    cached.answers.insert(slot, (cluster, Arc::clone(&answers)));
    Some(answers)
}
