//! Tests the plans for edits of a small fleet, and that no changes remain once a plan is applied.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::super::compare::ChangeKind;
use super::super::fields::Field;
use super::*;

/// Returns a cluster in the namespace `ns-<name>`, with a `zone` label.
fn cluster(name: &str, zone: &str) -> Arc<Value> {
    Arc::new(json!({
        "apiVersion": "clusters.clusternet.io/v1beta1", "kind": "ManagedCluster",
        "metadata": {"namespace": format!("ns-{name}"), "name": name, "labels": {"zone": zone}},
        "spec": {"clusterId": format!("id-{name}")},
    }))
}

fn manifest(object: &Value) -> Arc<Value> {
    let feed = Feed::from_object(object);
    let (group, version) = resource::split_api_version(&feed.api_version);
    Arc::new(json!({
        "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Manifest",
        "metadata": {"namespace": "clusternet-reserved", "name": format!("{}.{}", feed.kind.to_lowercase(), feed.name),
            "labels": {labels::CONFIG_GROUP: group, labels::CONFIG_VERSION: version, labels::CONFIG_KIND: feed.kind,
                       labels::CONFIG_NAME: feed.name, labels::CONFIG_NAMESPACE: feed.namespace}},
        "template": object,
    }))
}

fn deployment(image: &str, replicas: u32) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"namespace": "shop", "name": "web"},
        "spec": {"replicas": replicas, "template": {"spec": {"containers": [{"name": "web", "image": image}]}}},
    })
}

fn secret(password: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "shop", "name": "key"},
        "data": {"password": BASE64.encode(password)}})
}

/// Returns a spec that replicates to the zone `x`.
fn spec() -> Value {
    json!({
        "schedulerName": "default", "schedulingStrategy": "Replication",
        "subscribers": [{"clusterAffinity": {"matchLabels": {"zone": "x"}}}],
        "feeds": [
            {"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web"},
            {"apiVersion": "v1", "kind": "Secret", "namespace": "shop", "name": "key"},
        ],
    })
}

fn divided(kind: &str, weights: [u32; 2]) -> Value {
    let mut spec = spec();
    spec["schedulingStrategy"] = json!("Dividing");
    spec["dividingScheduling"] = json!({"type": kind});
    let subscriber = |name: &str, weight| json!({"clusterAffinity": {"matchLabels": {labels::CLUSTER_NAME: name}}, "weight": weight});
    spec["subscribers"] = json!([subscriber("a", weights[0]), subscriber("b", weights[1])]);
    spec
}

/// A Subscription in a fleet.
struct Fleet {
    hub_objects: HubObjects,
    live: LiveState,
    subscription: Value,
}

impl Fleet {
    /// `a` and `b` are in the zone `x`, `c` is in `y`.
    fn new(spec: Value) -> Self {
        let mut hub_objects = HubObjects {
            clusters: vec![cluster("a", "x"), cluster("b", "x"), cluster("c", "y")],
            ..HubObjects::default()
        };
        for template in [deployment("nginx:1", 4), secret("one")] {
            hub_objects.templates.insert(&manifest(&template));
        }
        let mut subscription = json!({
            "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Subscription",
            "metadata": {"namespace": "default", "name": "app", "uid": "uid-1"},
        });
        subscription["spec"] = spec;
        let mut fleet = Self {
            hub_objects,
            live: LiveState::default(),
            subscription,
        };
        fleet.reconcile();
        fleet
    }

    fn template(&mut self, object: &Value) {
        if let Some(old) = self
            .hub_objects
            .templates
            .shared(&Feed::from_object(object))
            .cloned()
        {
            self.hub_objects.templates.remove(&old);
        }
        self.hub_objects.templates.insert(&manifest(object));
    }

    fn plan(&self) -> SubscriptionPlan {
        let config = SimulationConfig {
            placement: &Config::default(),
            custom_kinds: &[],
            now: None,
        };
        simulate(&self.subscription, &self.live, &self.hub_objects, &config)
            .unwrap()
            .0
    }

    /// Applies the planned changes.
    fn reconcile(&mut self) {
        let placement = Config::default();
        let config = SimulationConfig {
            placement: &placement,
            custom_kinds: &[],
            now: None,
        };
        let mut notes = Vec::new();
        let inventory = inventory_after(
            &self.subscription,
            &self.live,
            &self.hub_objects,
            &config,
            &mut notes,
        );
        let parsed = Subscription::from_value(&self.subscription).unwrap();
        let scheduling = Scheduling {
            subscription: &parsed,
            inventory: inventory.as_ref().map(Inventory::from_value),
            hub_objects: &self.hub_objects,
            config: &config,
        };
        scheduling.bind(&mut self.subscription, &mut notes);
        let bases = bases_after(&self.subscription, &self.live, &self.hub_objects);
        let (descriptions, _) = descriptions_after(
            &self.subscription,
            inventory.as_ref(),
            &self.live,
            &bases,
            &self.hub_objects,
        );
        self.live = LiveState {
            inventory,
            bases,
            descriptions,
            ..LiveState::default()
        };
    }

    /// Returns the plan as lines, after applying it and checking that no changes remain.
    fn plan_and_apply(&mut self) -> Vec<String> {
        let lines = lines(&self.plan());
        self.reconcile();
        assert_eq!(lines_of_changes(&self.plan()), [""; 0], "after {lines:?}");
        lines
    }
}

fn lines(plan: &SubscriptionPlan) -> Vec<String> {
    let mut lines = lines_of_changes(plan);
    lines.extend(notes(plan));
    lines
}

fn notes(plan: &SubscriptionPlan) -> Vec<String> {
    plan.notes.iter().map(ToString::to_string).collect()
}

fn lines_of_changes(plan: &SubscriptionPlan) -> Vec<String> {
    let mut lines = Vec::new();
    for cluster in plan.clusters.iter().filter(|cluster| cluster.has_changes()) {
        let mut words = vec![format!(
            "{} {}",
            cluster.cluster.name,
            cluster.transition.as_str()
        )];
        for replicas in cluster.replicas.iter().filter(|it| it.has_changes()) {
            words.push(format!("{:?} to {:?}", replicas.current, replicas.planned));
        }
        for change in &cluster.objects {
            match &change.kind {
                ChangeKind::Added => words.push(format!("+{}", change.object.kind)),
                ChangeKind::Moved(_) => unreachable!("a simulation has no moves"),
                ChangeKind::Released | ChangeKind::Stays(_) => words.push(format!("={}", change.object.kind)),
                ChangeKind::Removed | ChangeKind::RemovedAfter(_) => {
                    words.push(format!("-{}", change.object.kind))
                }
                ChangeKind::Changed(fields) => words.extend(fields.iter().map(Field::to_line)),
            }
        }
        lines.push(words.join("; "));
    }
    lines
}

#[test]
fn no_edit_means_no_changes() {
    for spec in [
        spec(),
        divided("Static", [1, 1]),
        json!({"subscribers": [], "feeds": []}),
    ] {
        assert_eq!(
            lines_of_changes(&Fleet::new(spec.clone()).plan()),
            [""; 0],
            "{spec}"
        );
    }
}

#[test]
fn an_affinity_change_gains_and_loses_clusters() {
    let mut fleet = Fleet::new(spec());
    fleet.subscription["spec"]["subscribers"] = json!([{"clusterAffinity": {"matchExpressions":
        [{"key": labels::CLUSTER_NAME, "operator": "In", "values": ["b", "c"]}]}}]);
    assert_eq!(
        fleet.plan_and_apply(),
        ["a lost; -Secret; -Deployment", "c gained; +Secret; +Deployment"]
    );
    fleet.subscription["metadata"]["deletionTimestamp"] = json!("1970-01-01T00:00:00Z");
    let lines = lines(&fleet.plan());
    assert_eq!(
        lines,
        ["b lost; -Secret; -Deployment", "c lost; -Secret; -Deployment"]
    );
}

#[test]
fn templates_and_overrides_change_fields() {
    let mut fleet = Fleet::new(spec());
    fleet.template(&deployment("nginx:2", 4));
    let image = "spec.template.spec.containers[web].image";
    assert_eq!(
        fleet.plan_and_apply(),
        [
            format!("a kept; {image}: nginx:1 -> nginx:2"),
            format!("b kept; {image}: nginx:1 -> nginx:2")
        ]
    );
    fleet.template(&secret("two"));
    let hidden = "data.password: changed, its value is not shown";
    assert_eq!(
        fleet.plan_and_apply(),
        [format!("a kept; {hidden}"), format!("b kept; {hidden}")]
    );
    let overrides = |kind: &str, namespace: &str, replicas: u32| {
        Arc::new(json!({
            "apiVersion": "apps.clusternet.io/v1alpha1", "kind": kind,
            "metadata": {"namespace": namespace, "name": "more"},
            "spec": {
                "feed": {"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web"},
                "overrides": [{"name": "r", "type": "MergePatch", "value": json!({"spec": {"replicas": replicas}}).to_string()}],
            },
        }))
    };
    let local = overrides("Localization", "ns-b", 7);
    fleet
        .hub_objects
        .localizations
        .insert("ns-b".into(), vec![Arc::clone(&local)]);
    assert_eq!(fleet.plan_and_apply(), ["b kept; spec.replicas: 4 -> 7"]);
    fleet
        .hub_objects
        .globalizations
        .push(overrides("Globalization", "", 5));
    assert_eq!(
        fleet.plan_and_apply(),
        ["a kept; spec.replicas: 4 -> 5"],
        "the Localization takes precedence"
    );
    let mut broken = Value::clone(&local);
    broken["spec"]["overrides"][0]["type"] = json!("Magic");
    fleet
        .hub_objects
        .localizations
        .insert("ns-b".into(), vec![Arc::new(broken)]);
    assert_eq!(
        lines(&fleet.plan()),
        [
            "Nothing changes in 1 cluster(s) for now: Localization ns-b/more: override \"r\": unsupported type \"Magic\"."
        ]
    );
}

#[test]
fn a_missing_feed_blocks_all_changes() {
    let mut fleet = Fleet::new(spec());
    fleet.template(&deployment("nginx:2", 4));
    let gone = fleet
        .hub_objects
        .templates
        .shared(&Feed::from_object(&secret("")))
        .cloned()
        .unwrap();
    fleet.hub_objects.templates.remove(&gone);
    assert_eq!(
        lines(&fleet.plan()),
        ["Nothing changes in 2 cluster(s) for now: Secret shop/key in v1 does not exist."]
    );
}

#[test]
fn weights_move_replicas_and_nothing_else() {
    let mut fleet = Fleet::new(divided("Static", [1, 1]));
    fleet.subscription["spec"] = divided("Static", [3, 1]);
    assert_eq!(
        fleet.plan_and_apply(),
        [
            "a kept; Some(2) to Known(Some(3))",
            "b kept; Some(2) to Known(Some(1))"
        ]
    );
    fleet.template(&deployment("nginx:1", 8));
    assert_eq!(
        fleet.plan_and_apply(),
        [
            "a kept; Some(3) to Known(Some(6))",
            "b kept; Some(1) to Known(Some(2))"
        ]
    );
    fleet.subscription["spec"] = spec();
    assert_eq!(
        fleet.plan_and_apply(),
        ["a kept; spec.replicas: 6 -> 8", "b kept; spec.replicas: 2 -> 8"]
    );
    fleet.subscription["spec"] = divided("Static", [1, 0]);
    let lines = fleet.plan_and_apply();
    assert!(
        lines.contains(&"b kept; Some(8) to Known(Some(0))".to_owned()),
        "{lines:?}"
    );
}

#[test]
fn replicas_that_depend_on_capacity_are_ranges() {
    let note = |count: u32, clusters: usize| {
        format!(
            "{count} replica(s) of Deployment shop/web are placed by free capacity: the plan shows ranges until {clusters} \
             cluster(s) report theirs."
        )
    };
    // No replicas are divided yet.
    let mut fleet = Fleet::new(spec());
    fleet.subscription["spec"] = divided("Dynamic", [1, 1]);
    assert_eq!(
        lines(&fleet.plan()),
        [
            "a kept; Some(4) to Between(0, 4)".to_owned(),
            "b kept; Some(4) to Between(0, 4)".to_owned(),
            note(4, 2)
        ]
    );
    let key = "apps/v1/Deployment/shop/web";
    let bind = |fleet: &mut Fleet, replicas: [u32; 2]| {
        fleet.subscription["status"] = json!({"bindingClusters": ["ns-a/a", "ns-b/b"], "desiredReleases": 2,
            "replicas": {key: replicas, "v1/Secret/shop/key": []}});
        fleet.reconcile();
    };
    bind(&mut fleet, [3, 1]);
    assert_eq!(lines(&fleet.plan()), [""; 0], "all replicas are placed");
    // Scaling down needs no capacity prediction.
    fleet.template(&deployment("nginx:1", 2));
    assert_eq!(lines(&fleet.plan()), ["a kept; Some(3) to Known(Some(1))"]);
    fleet.template(&deployment("nginx:1", 6));
    let more = [
        "a kept; Some(3) to Between(3, 5)".to_owned(),
        "b kept; Some(1) to Between(1, 3)".to_owned(),
        note(2, 2),
    ];
    assert_eq!(lines(&fleet.plan()), more);
    // An unreachable cluster loses the replicas that fit elsewhere.
    fleet.template(&deployment("nginx:1", 4));
    let taint = json!({"key": fleet_api::reasons::TAINT_UNSCHEDULABLE, "effect": "NoSchedule"});
    Arc::make_mut(&mut fleet.hub_objects.clusters[0])["spec"]["taints"] = json!([taint]);
    assert_eq!(
        lines(&fleet.plan()),
        [
            "a kept; Some(3) to Between(0, 3)".to_owned(),
            "b kept; Some(1) to Between(1, 4)".to_owned(),
            note(3, 1)
        ]
    );
}

#[test]
fn reports_why_scheduling_is_undecided() {
    for (change, part) in [
        (json!({"schedulerName": "other"}), "\"other\" is not a profile of"),
        (
            json!({"schedulingBySubGroup": true}),
            "It cannot be scheduled: spec.subscribers[0].subGroupStrategy",
        ),
        (
            json!({"subscribers": [{"clusterAffinity": {"matchLabels": {"zone": "none"}}}]}),
            "The placement does not change: 0/3 clusters",
        ),
        (
            json!({"schedulingStrategy": "Dividing",
                "feeds": [{"apiVersion": "v1", "kind": "ConfigMap", "namespace": "shop", "name": "none"}]}),
            "The scheduler would wait",
        ),
    ] {
        let mut fleet = Fleet::new(spec());
        merge_patch(&mut fleet.subscription["spec"], &change);
        let plan = fleet.plan();
        assert_eq!(lines_of_changes(&plan), [""; 0], "{change}");
        assert!(
            notes(&plan).iter().any(|note| note.contains(part)),
            "{change}: {:?}",
            plan.notes
        );
    }
    let mut fleet = Fleet::new(spec());
    fleet.subscription["spec"]["schedulingStrategy"] = json!("Random");
    let config = SimulationConfig {
        placement: &Config::default(),
        custom_kinds: &[],
        now: None,
    };
    let error = simulate(&fleet.subscription, &fleet.live, &fleet.hub_objects, &config).err();
    let error = error.map(|error| error.to_string()).unwrap_or_default();
    assert!(
        error.contains("spec.schedulingStrategy: unsupported value"),
        "{error}"
    );
}

/// The controllers are configured with the kind, but this command is not.
#[test]
fn infers_kinds_that_are_already_divided() {
    let rollout = |replicas: u32| {
        json!({"apiVersion": "argoproj.io/v1", "kind": "Rollout", "metadata": {"namespace": "shop", "name": "r"},
            "spec": {"replicas": replicas}})
    };
    let mut fleet = Fleet::new(spec());
    let feed = json!({"apiVersion": "argoproj.io/v1", "kind": "Rollout", "namespace": "shop", "name": "r"});
    fleet.subscription["spec"] = divided("Static", [1, 1]);
    fleet.subscription["spec"]["feeds"] = json!([feed]);
    fleet.template(&rollout(4));
    let mut entry = feed;
    entry["desiredReplicas"] = json!(4);
    entry["replicaJsonPath"] = json!("/spec/replicas");
    fleet.live.inventory =
        Some(json!({"metadata": {"namespace": "default", "name": "app"}, "spec": {"feeds": [entry]}}));
    fleet.reconcile();
    fleet.template(&rollout(8));
    assert_eq!(
        fleet.plan_and_apply(),
        [
            "a kept; Some(2) to Known(Some(4))",
            "b kept; Some(2) to Known(Some(4))"
        ]
    );
}

#[test]
fn reports_an_awaited_change_set() {
    let mut fleet = Fleet::new(spec());
    let mut web = deployment("nginx:2", 4);
    meta::set_annotation(&mut web, annotations::CHANGE_SET, "x/2");
    fleet.template(&web);
    fleet.hub_objects.feeds.insert(Feed::from_object(&web));
    let waits =
        "These changes would wait: change set x/2 is missing 1 object(s); it has Deployment shop/web.";
    assert_eq!(notes(&fleet.plan()), [waits]);
    for key in [annotations::CHANGE_SET, annotations::COMPLETED_CHANGE_SETS] {
        fleet.hub_objects.subscriptions = vec![Arc::new(json!({"metadata": {"annotations": {key: "x/2"}}}))];
        assert_eq!(notes(&fleet.plan()), [""; 0], "{key}");
    }
}
