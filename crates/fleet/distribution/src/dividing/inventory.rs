//! Builds the FeedInventory of a dividing Subscription: the replicas and requirements that the scheduler needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::apps::Manifest;
use fleet_api::apps::{DividingType, FeedInventory, Subscription};
use fleet_api::{annotations, apps, labels, reasons, stateful};
use machinery::json::items;
use machinery::meta::{self, OwnerReference};
use machinery::quantity::Quantity;
use serde_json::{Map, Value, json};

use crate::action::{Action, Next, Plan};
use crate::dividing::replicas::{self, CustomKinds};
use crate::feed::Feed;
use crate::labels as names;

/// The inputs of [`plan`].
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub subscription: &'a Value,
    /// The FeedInventory with the Subscription's namespace and name.
    pub inventory: Option<&'a Value>,
    /// Looks up a feed's template.
    pub template: &'a dyn Fn(&Feed) -> Option<Arc<Value>>,
    /// The custom kinds that can be divided.
    pub custom_kinds: &'a CustomKinds,
}

/// Reconciles a Subscription's FeedInventory.
pub fn plan(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    let subscription = view.subscription;
    if meta::is_deleting(subscription) || !Subscription::view(subscription).is_dividing() {
        return plan;
    }
    let (feeds, notes) = match feeds(view) {
        Ok(feeds) => feeds,
        Err((reason, message)) => {
            plan.push(Action::warning(subscription, reason, message.clone()));
            plan.next = Next::Blocked(message);
            return plan;
        }
    };
    let mut desired = object(subscription, &feeds);
    for (key, value) in notes
        .iter()
        .filter_map(|(key, value)| Some((key, value.as_ref()?)))
    {
        meta::set_annotation(&mut desired, key, value);
    }
    let synced = match view.inventory {
        None => {
            plan.push(Action::Create {
                resource: apps::FEED_INVENTORIES,
                object: desired,
            });
            true
        }
        Some(current) => {
            let mut patch = json!({});
            let missing = meta::labels(&desired)
                .map(|labels| names::missing(current, labels))
                .unwrap_or_default();
            if !missing.is_empty() {
                patch["metadata"]["labels"] = Value::Object(missing);
            }
            if meta::controller(current).map(|owner| owner.uid).as_deref() != Some(meta::uid(subscription)) {
                patch["metadata"]["ownerReferences"] = desired["metadata"]["ownerReferences"].clone();
            }
            for (key, value) in notes
                .iter()
                .filter(|(key, value)| meta::annotation(current, key) != value.as_deref())
            {
                patch["metadata"]["annotations"][key] = json!(value);
            }
            if *FeedInventory::view(current).spec().feeds().json() != feeds {
                patch["spec"] = json!({"feeds": feeds});
            }
            let differs = patch != json!({});
            if differs {
                plan.push(Action::patch(&apps::FEED_INVENTORIES, current, patch));
            }
            differs
        }
    };
    if synced {
        let note = format!("FeedInventory {} is synced", meta::name(subscription));
        plan.push(Action::normal(subscription, reasons::FEED_INVENTORY_SYNCED, note));
    }
    plan
}

fn object(subscription: &Value, feeds: &Value) -> Value {
    let mut map = Map::from_iter([names::created_by()]);
    let mut set = |key: &str, value: &str| names::set_if_fits(&mut map, key, value, names::LABEL_VALUE_LIMIT);
    set(labels::SUBSCRIPTION_NAME, meta::name(subscription));
    set(labels::SUBSCRIPTION_NAMESPACE, meta::namespace(subscription));
    set(labels::SUBSCRIPTION_UID, meta::uid(subscription));
    let mut owner = OwnerReference::controller_of(subscription);
    owner.api_version = apps::SUBSCRIPTIONS.api_version();
    owner.kind = apps::SUBSCRIPTIONS.kind.to_string();
    json!({
        "apiVersion": apps::FEED_INVENTORIES.api_version(), "kind": apps::FEED_INVENTORIES.kind,
        "metadata": {
            "namespace": meta::namespace(subscription), "name": meta::name(subscription), "labels": map,
            "ownerReferences": [owner.to_value()],
        },
        "spec": {"feeds": feeds},
    })
}

/// An inventory's annotations, with `None` for one that it must not have.
type Annotations = [(&'static str, Option<String>); 2];

/// Returns the inventory's feeds and annotations, or an event reason and message.
fn feeds(view: &View<'_>) -> Result<(Value, Annotations), (&'static str, String)> {
    let (mut feeds, mut stateful, mut pods) = (Vec::new(), Vec::new(), Map::new());
    let is_dynamic = Subscription::view(view.subscription)
        .spec()
        .dividing_scheduling()
        .r#type()
        == DividingType::Dynamic;
    for feed in Feed::all_from_spec(view.subscription) {
        if feed.is_chart() {
            return Err((
                reasons::UNPARSEABLE_FEEDS,
                format!("{feed} cannot be divided: dividing does not support Helm charts"),
            ));
        }
        let Some(template) = (view.template)(&feed) else {
            return Err((
                reasons::FEED_INVENTORY_NOT_SYNCED,
                format!("{feed} does not exist"),
            ));
        };
        let entry = entry(&feed, Manifest::view(&template).template(), view.custom_kinds);
        let entry = entry.map_err(|message| (reasons::UNPARSEABLE_FEEDS, message))?;
        if fleet_api::apps::FeedOrder::view(&entry).is_divided()
            && stateful::is_annotated(Manifest::view(&template).template())
        {
            stateful.push(feed.key());
        }
        let object = Manifest::view(&template).template();
        if is_dynamic
            && let Some(pod) = view
                .custom_kinds
                .paths(&feed, object)
                .and_then(|it| object.pointer(&it.template?))
        {
            let (labels, class) = (&pod["metadata"]["labels"], &pod["spec"]["priorityClassName"]);
            pods.insert(feed.key(), json!({"labels": labels, "priorityClassName": class}));
        }
        feeds.push(entry);
    }
    let stateful = Some(stateful.join(",")).filter(|keys| !keys.is_empty());
    let pods = (!pods.is_empty()).then(|| Value::Object(pods).to_string());
    Ok((
        Value::Array(feeds),
        [(annotations::STATEFUL, stateful), (annotations::PODS, pods)],
    ))
}

/// Returns the inventory entry of one feed.
fn entry(feed: &Feed, object: &Value, custom_kinds: &CustomKinds) -> Result<Value, String> {
    let mut entry = feed.to_value();
    let Some(paths) = custom_kinds.paths(feed, object) else {
        return Ok(entry);
    };
    let replicas = replicas::count(object, &paths.replicas);
    if let Some(replicas) = replicas {
        entry["desiredReplicas"] = json!(replicas);
        entry["replicaJsonPath"] = json!(paths.replicas);
    }
    let pod = paths
        .template
        .and_then(|path| object.pointer(&path))
        .map(|it| &it["spec"]);
    let requirements = requirements(pod.unwrap_or(&Value::Null))
        .map_err(|message| format!("{feed} cannot be read: {message}"))?;
    if requirements != json!({}) {
        entry["replicaRequirements"] = requirements;
    }
    Ok(entry)
}

/// Returns the requirements of one replica from its pod spec.
///
/// # Errors
/// A resource quantity is invalid.
pub fn requirements(pod: &Value) -> Result<Value, String> {
    let mut requirements = json!({});
    for field in ["nodeSelector", "tolerations", "affinity"] {
        if !pod[field].is_null() {
            requirements[field] = pod[field].clone();
        }
    }
    let resources = resources(pod)?;
    if resources != json!({}) {
        requirements["resources"] = resources;
    }
    Ok(requirements)
}

type Amounts = BTreeMap<String, Quantity>;

/// Returns a pod's effective resources. Containers and sidecars run together, so two of 256Mi need 512Mi. Any other init
/// container runs beside only the sidecars before it. Pod-level `resources` replace those sums.
fn resources(pod: &Value) -> Result<Value, String> {
    let (mut running, mut peaks) = <([Amounts; 2], [Amounts; 2])>::default();
    let init = items(&pod["initContainers"]).map(|it| (it, it["restartPolicy"] == "Always"));
    for (container, keeps_running) in init.chain(items(&pod["containers"]).map(|it| (it, true))) {
        for ((running, peak), amounts) in running
            .iter_mut()
            .zip(&mut peaks)
            .zip(declared(container, Amounts::new())?)
        {
            for (name, amount) in amounts {
                let total = match running.get(&name) {
                    Some(current) => current
                        .checked_add(&amount)
                        .ok_or_else(|| format!("the total of {name} overflows"))?,
                    None => amount,
                };
                if keeps_running {
                    running.insert(name.clone(), total.clone());
                }
                if peak.get(&name).is_none_or(|current| *current < total) {
                    peak.insert(name, total);
                }
            }
        }
    }
    let [requests, mut limits] = peaks;
    let [requests, pod_limits] = declared(pod, requests)?;
    limits.extend(pod_limits);
    let mut resources = json!({});
    for (field, amounts) in [("requests", requests), ("limits", limits)] {
        if !amounts.is_empty() {
            let amounts = amounts
                .into_iter()
                .map(|(name, amount)| (name, json!(amount.to_string())));
            resources[field] = Value::Object(amounts.collect());
        }
    }
    Ok(resources)
}

/// Returns the requests and limits of a container or pod. A missing request is taken from `requests`, or else is the limit.
fn declared(spec: &Value, mut requests: Amounts) -> Result<[Amounts; 2], String> {
    let read = |field: &str| -> Result<Amounts, String> {
        let amounts = spec["resources"][field].as_object().into_iter().flatten();
        amounts
            .map(|(name, amount)| {
                let amount =
                    Quantity::from_json(amount).map_err(|problem| format!("{field} of {name}: {problem}"))?;
                Ok((name.clone(), amount))
            })
            .collect()
    };
    requests.extend(read("requests")?);
    let limits = read("limits")?;
    for (name, amount) in &limits {
        requests.entry(name.clone()).or_insert_with(|| amount.clone());
    }
    Ok([requests, limits])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(requests: &Value, limits: &Value) -> Value {
        json!({"resources": {"requests": requests, "limits": limits}})
    }

    fn requirements_for(containers: &[Value], init: &[Value]) -> Value {
        requirements(&json!({"containers": containers, "initContainers": init})).unwrap()
    }

    #[test]
    fn counts_sidecars_and_pod_level_resources() {
        let cpu = |count: u8| format!("resources: {{requests: {{cpu: {count}}}}}");
        let (main, sidecar) = (
            format!("containers: [{{{}}}]", cpu(1)),
            format!("{{restartPolicy: Always, {}}}", cpu(2)),
        );
        for (pod, expected) in [
            (format!("{main}, initContainers: [{sidecar}]"), "3"),
            (
                format!("{main}, initContainers: [{sidecar}, {{{}}}]", cpu(4)),
                "6",
            ),
            (
                format!("{main}, initContainers: [{{{}}}, {sidecar}]", cpu(4)),
                "4",
            ),
            (format!("{main}, {}", cpu(5)), "5"),
            (format!("{main}, resources: {{limits: {{cpu: 8}}}}"), "1"),
            ("containers: [{}], resources: {limits: {cpu: 8}}".to_owned(), "8"),
        ] {
            let found = resources(&codec::yaml::parse_one(&format!("{{{pod}}}")).unwrap()).unwrap();
            assert_eq!(found["requests"]["cpu"], expected, "{pod}");
        }
    }

    #[test]
    fn sums_a_replicas_requirements() {
        assert_eq!(requirements(&json!({})).unwrap(), json!({}), "no containers");
        let main = container(
            &json!({"memory": "256Mi", "cpu": "500m", "foo": "2"}),
            &json!({"memory": "384Mi", "cpu": "500m", "foo": "3"}),
        );
        let base = json!({"resources": {"requests": {"memory": "256Mi", "cpu": "500m", "foo": "2"},
                                      "limits": {"memory": "384Mi", "cpu": "500m", "foo": "3"}}});
        assert_eq!(
            requirements_for(std::slice::from_ref(&main), &[]),
            base,
            "one container"
        );
        let small = container(
            &json!({"memory": "1Mi", "bar": "1"}),
            &json!({"memory": "1Mi", "bar": "2"}),
        );
        let mut raised = base.clone();
        raised["resources"]["requests"]["bar"] = json!("1");
        raised["resources"]["limits"]["bar"] = json!("2");
        assert_eq!(
            requirements_for(std::slice::from_ref(&main), &[small]),
            raised,
            "small init"
        );
        let large = container(
            &json!({"memory": "512Mi", "foo": "3"}),
            &json!({"memory": "512Mi", "foo": "4"}),
        );
        let mut maxed = base;
        for (field, foo) in [("requests", "3"), ("limits", "4")] {
            maxed["resources"][field]["memory"] = json!("512Mi");
            maxed["resources"][field]["foo"] = json!(foo);
        }
        assert_eq!(requirements_for(&[main], &[large]), maxed, "large init");
        let both = container(
            &json!({"memory": "128Mi", "cpu": "500m"}),
            &json!({"memory": "256Mi", "cpu": "500m"}),
        );
        let only_limits = container(&json!({}), &json!({"memory": "128Mi", "cpu": "500m"}));
        assert_eq!(
            requirements_for(&[both, only_limits], &[]),
            json!({"resources": {"requests": {"memory": "256Mi", "cpu": "1"}, "limits": {"memory": "384Mi", "cpu": "1"}}}),
            "a missing request defaults to the limit"
        );
        assert!(
            requirements(&json!({"containers": [container(&json!({"cpu": "lots"}), &json!({}))]})).is_err()
        );
    }

    #[test]
    fn reads_a_workloads_replicas_and_requirements() {
        let object = json!({"spec": {"replicas": 3, "template": {"spec": {"nodeSelector": {"a": "b"}}}}});
        for kind in ["Deployment", "ReplicaSet", "StatefulSet"] {
            let feed = Feed::from_value(&json!({"apiVersion": "apps/v1", "kind": kind, "name": "x"}));
            let entry = entry(&feed, &object, &CustomKinds::default()).unwrap();
            assert_eq!(entry["desiredReplicas"], 3, "{kind}");
            assert_eq!(entry["replicaJsonPath"], "/spec/replicas", "{kind}");
            assert_eq!(
                entry["replicaRequirements"],
                json!({"nodeSelector": {"a": "b"}}),
                "{kind}"
            );
        }
        let feed = Feed::from_value(&json!({"apiVersion": "example.com/v1", "kind": "Shard", "name": "x"}));
        let custom = ["Shard.example.com=/spec/shards/count".parse().unwrap()]
            .into_iter()
            .collect();
        let shards =
            json!({"spec": {"shards": {"count": 4}, "template": {"spec": {"nodeSelector": {"a": "b"}}}}});
        let known = entry(&feed, &shards, &custom).unwrap();
        assert_eq!(known["desiredReplicas"], 4);
        assert_eq!(known["replicaJsonPath"], "/spec/shards/count");
        assert!(known["replicaRequirements"].is_null());
        let unknown = entry(&feed, &shards, &CustomKinds::default()).unwrap();
        assert_eq!(unknown, feed.to_value());
    }

    #[test]
    fn writes_the_inventory_once() {
        let subscription = json!({"metadata": {"namespace": "default", "name": "app", "uid": "u"}, "spec": {
            "schedulingStrategy": "Dividing", "feeds": [{"apiVersion": "apps/v1", "kind": "Deployment", "name": "x"}]}});
        let template = |_: &Feed| Some(Arc::new(json!({"template": {"spec": {"replicas": 4}}})));
        let run = |inventory: Option<&Value>| {
            plan(&View {
                subscription: &subscription,
                inventory,
                template: &template,
                custom_kinds: &CustomKinds::default(),
            })
        };
        let first = run(None);
        let Action::Create { object, .. } = &first.actions[0] else {
            panic!()
        };
        assert_eq!(object["spec"]["feeds"][0]["desiredReplicas"], 4);
        assert_eq!(run(Some(object)), Plan::default());
        let db = |_: &Feed| {
            let metadata = json!({"annotations": {annotations::STATEFUL: "true"}});
            Some(Arc::new(
                json!({"template": {"metadata": metadata, "spec": {"replicas": 4}}}),
            ))
        };
        let stateful = plan(&View {
            subscription: &subscription,
            inventory: Some(object),
            template: &db,
            custom_kinds: &CustomKinds::default(),
        });
        let Action::Patch { patch, .. } = &stateful.actions[0] else {
            panic!("{stateful:?}")
        };
        let listed = &patch["metadata"]["annotations"][annotations::STATEFUL];
        assert_eq!(
            *listed, "apps/v1/Deployment/x",
            "stateful feeds are listed for the scheduler"
        );
        let absent = plan(&View {
            subscription: &subscription,
            inventory: None,
            template: &|_| None,
            custom_kinds: &CustomKinds::default(),
        });
        assert_eq!(
            absent.next,
            Next::Blocked("Deployment x does not exist".to_owned())
        );
        let mut replicated = subscription.clone();
        replicated["spec"]["schedulingStrategy"] = json!("Replication");
        assert_eq!(
            plan(&View {
                subscription: &replicated,
                inventory: None,
                template: &template,
                custom_kinds: &CustomKinds::default(),
            }),
            Plan::default()
        );
    }
}
