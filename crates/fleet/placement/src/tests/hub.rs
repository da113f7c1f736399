//! A hub for tests: one Subscription, and clusters whose predictors report what their replicas leave of a fixed size.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::reservations::Reserved;
use crate::rules::RuleCache;
use crate::workload::PodCounts;
use crate::{
    ClusterKey, Config, Decision, Estimate, Feed, Fleet, Inventory, KeyInterner, Obstacle, Snapshot, decide,
    explain, place,
};

#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) object: Value,
    /// How many replicas of each feed it holds.
    pub(crate) size: u32,
    pub(crate) pods: Option<PodCounts>,
}

/// Parses `NAME SIZE LABEL=VALUE…`.
pub(crate) fn member(text: &str) -> Member {
    let mut words = text.split(' ');
    let (name, size) = (words.next().unwrap(), words.next().unwrap().parse().unwrap());
    let labels = BTreeMap::from_iter(words.map(|it| it.split_once('=').unwrap()));
    let object =
        json!({"metadata": {"namespace": "ns", "name": name, "labels": labels}, "spec": {"clusterId": name}});
    Member {
        object,
        size,
        pods: None,
    }
}

#[derive(Debug, Clone)]
pub(crate) struct TestHub {
    pub(crate) subscription: Value,
    /// The Subscription before [`TestHub::rename`].
    pub(crate) predecessor: Option<Value>,
    pub(crate) members: Vec<Member>,
    /// The desired replicas of the feeds `f0`, `f1` and so on.
    pub(crate) totals: Vec<u32>,
    pub(crate) config: Config,
    pub(crate) reserved: Reserved,
    pub(crate) obstacles: Vec<Obstacle>,
    pub(crate) unscheduled: u32,
    /// Each cluster's message in `explain`, for the last decision.
    pub(crate) messages: Vec<String>,
}

impl TestHub {
    pub(crate) fn new(spec: &Value, members: &[&str], totals: &[u32]) -> Self {
        let feed = |index| json!({"apiVersion": "v1", "kind": "D", "name": format!("f{index}")});
        let mut subscription = json!({"metadata": {"namespace": "default", "name": "app"}, "spec": {
            "schedulerName": "default", "subscribers": [{"clusterAffinity": {}, "weight": 1}],
            "feeds": Vec::from_iter((0..totals.len()).map(feed))}});
        machinery::patch::merge_patch(&mut subscription["spec"], spec);
        Self {
            subscription,
            predecessor: None,
            members: members.iter().map(|it| member(it)).collect(),
            totals: totals.to_vec(),
            config: Config::default(),
            reserved: Reserved::new(),
            obstacles: Vec::new(),
            unscheduled: 0,
            messages: Vec::new(),
        }
    }

    pub(crate) fn dynamic(details: &Value, members: &[&str], totals: &[u32]) -> Self {
        Self::new(&dynamic(details), members, totals)
    }

    pub(crate) fn fleet(&self) -> Fleet {
        self.members
            .iter()
            .filter_map(|it| self.config.cluster(&it.object))
            .collect()
    }

    pub(crate) fn inventory(&self) -> Inventory {
        let mut feeds = self.subscription["spec"]["feeds"].clone();
        for (index, total) in self.totals.iter().enumerate() {
            feeds[index]["desiredReplicas"] = json!(total);
        }
        Inventory::from_value(&json!({"spec": {"feeds": feeds}}))
    }

    /// Returns the bound clusters with their replicas of a feed.
    pub(crate) fn shares(&self, feed: usize) -> BTreeMap<String, u32> {
        let status = &self.subscription["status"];
        let share = |(index, key): (usize, &Value)| {
            let share = status["replicas"][Feed::from_value(&self.subscription["spec"]["feeds"][feed]).key()]
                [index]
                .as_u64()
                .unwrap_or(0);
            (
                key.as_str().unwrap()[3..].to_owned(),
                u32::try_from(share).unwrap(),
            )
        };
        machinery::json::items(&status["bindingClusters"])
            .enumerate()
            .map(share)
            .collect()
    }

    /// Decides, and returns whether that changed the status.
    pub(crate) fn decide_with(&mut self, fleet: &Fleet, rule_cache: Option<&RuleCache>) -> bool {
        let (predecessor, mut object) = (self.predecessor.take(), self.subscription.clone());
        if predecessor.is_some() {
            object["status"].take();
        }
        let subscription = self
            .config
            .subscription(&object, &mut KeyInterner::default())
            .unwrap();
        let others = self.config.subscriptions(&predecessor);
        let subscription = subscription.inheriting(others, fleet).unwrap_or(subscription);
        let (inventory, config, reserved) = (self.inventory(), self.config.clone(), self.reserved.clone());
        let mut snapshot = Snapshot {
            inventory: Some(&inventory),
            reserved: &reserved,
            rule_cache,
            ..Snapshot::new(&subscription, fleet, config.profile("default").unwrap())
        };
        let mut predictions = BTreeMap::new();
        if let Decision::Predict(keys) = decide(&snapshot).decision {
            let predict = |key: &ClusterKey| {
                let member = self
                    .members
                    .iter()
                    .find(|it| it.object["metadata"]["name"] == key.name)
                    .unwrap();
                let estimate = |feed| {
                    let replicas = member
                        .size
                        .saturating_sub(self.shares(feed).get(&key.name).copied().unwrap_or(0));
                    Some(Estimate {
                        pods: member.pods,
                        is_extended: true,
                        ..replicas.into()
                    })
                };
                (key.clone(), Ok((0..self.totals.len()).map(estimate).collect()))
            };
            predictions.extend(keys.into_iter().map(predict));
        }
        snapshot.predictions = &predictions;
        let placement = place(&snapshot);
        self.messages = explain::explain(&snapshot, &placement)
            .into_iter()
            .map(|it| it.message)
            .collect();
        self.obstacles = placement.obstacles;
        let Decision::Bind {
            binding, unscheduled, ..
        } = placement.decision
        else {
            assert!(
                !matches!(placement.decision, Decision::Predict(_)),
                "all predictions were supplied"
            );
            self.unscheduled = self.totals.iter().sum();
            return false;
        };
        self.unscheduled = unscheduled.values().sum();
        let patch = binding.patch(&subscription.bound);
        let is_changed = patch
            .inspect(|it| machinery::patch::merge_patch(&mut object, it))
            .is_some();
        self.subscription = object;
        is_changed
    }

    /// Makes the next decision for a copy of the Subscription that has another name, and no status.
    pub(crate) fn rename(&mut self) {
        self.predecessor = Some(self.subscription.clone());
        self.subscription["metadata"]["name"] = json!("renamed");
    }

    pub(crate) fn decide(&mut self) -> bool {
        self.decide_with(&self.fleet(), None)
    }

    /// Decides, and returns the shares as `a3 b0`, with ` | ` between feeds.
    pub(crate) fn place(&mut self) -> String {
        self.decide();
        let feed =
            |feed| Vec::from_iter(self.shares(feed).iter().map(|(name, it)| format!("{name}{it}"))).join(" ");
        Vec::from_iter((0..self.totals.len()).map(feed)).join(" | ")
    }
}

/// Returns the spec that divides by capacity with this `dynamicDividing`.
pub(crate) fn dynamic(details: &Value) -> Value {
    json!({"schedulingStrategy": "Dividing", "dividingScheduling": {"type": "Dynamic", "dynamicDividing": details}})
}

/// Returns a term of `preferredClusters`.
pub(crate) fn prefer(key: &str, value: &str, weight: u32) -> Value {
    json!({"weight": weight, "preference": {"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]}})
}

/// Returns a configuration with these CEL rules.
pub(crate) fn with_rules(rules: &Value) -> Result<Config, Vec<crate::ConfigError>> {
    let plugin = json!({"name": "CEL", "args": {"rules": rules}});
    Config::parse(&json!({"profiles": [{"schedulerName": "default", "pluginConfig": [plugin]}]}))
}
