//! Tests that any sequence of edits gives the same objects as creating the last version directly, even if another tool
//! installed the first version.

use clock::SplitMix;
use machinery::meta;
use serde_json::{Value, json};

use crate::harness::{Fixture, namespace};
use crate::member::{object, queue_crd, with};

const SEEDS: u64 = 8;
const EDITS: usize = 5;

struct Generator(SplitMix);

impl Generator {
    /// One of the items of a JSON list; `null` leaves a field out.
    fn pick(&mut self, choices: Value) -> Value {
        choices[self.0.below(choices.as_array().unwrap().len())].clone()
    }

    /// A random subset of a JSON list in random order, or `null` if it is empty.
    fn subset(&mut self, choices: Value) -> Value {
        let mut chosen: Vec<Value> = Vec::new();
        for choice in choices.as_array().unwrap() {
            if self.0.coin() {
                chosen.insert(self.0.below(chosen.len() + 1), choice.clone());
            }
        }
        Some(chosen).filter(|it| !it.is_empty()).into()
    }

    fn string_map(&mut self) -> Value {
        json!({"a": self.pick(json!([null, "1", "2"])), "b.x.io": self.pick(json!([null, "", "3"]))})
    }

    fn pod(&mut self, restart: &str) -> Value {
        let container = |it: &mut Self, name: &str| {
            without_nulls(json!({
                "name": name,
                "image": it.pick(json!(["web:1", "web:2", "web", "host:5000/web:latest"])),
                "args": it.subset(json!(["-a", "-b"])),
                "env": it.subset(json!([{"name": "A", "value": "1"}, {"name": "B", "value": ""}, {"name": "A", "value": "2"},
                    {"name": "C", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}])),
                "ports": it.subset(json!([{"containerPort": 53}, {"containerPort": 53, "protocol": "UDP"}, {"containerPort": 80}])),
                "resources": it.pick(json!([null, {"limits": {"cpu": 0.5}}, {"requests": {"memory": "1024Mi"}}])),
                "livenessProbe": it.pick(json!([null, {"httpGet": {"port": 80}}, {"exec": {"command": ["true"]}}])),
            }))
        };
        let mut containers = vec![container(self, "main")];
        containers.extend(self.0.coin().then(|| container(self, "side")));
        json!({"metadata": {"labels": {"app": "web"}, "annotations": self.string_map()}, "spec": {
            "restartPolicy": restart,
            "containers": containers,
            "serviceAccountName": self.pick(json!([null, "a", "b"])),
            "nodeSelector": self.pick(json!([null, {"disk": "ssd"}, {"zone": "a"}])),
            "volumes": self.pick(json!([null, [{"name": "v", "emptyDir": {}}], [{"name": "v", "configMap": {"name": "c"}}]])),
        }})
    }

    fn workloads(&mut self) -> Vec<Value> {
        let selector = json!({"matchLabels": {"app": "web"}});
        let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 2}});
        let specs = [
            (
                "apps/v1",
                "Deployment",
                json!({"selector": selector, "template": self.pod("Always"),
                "replicas": self.pick(json!([null, 0, 3])), "strategy": self.pick(json!([null, {"type": "Recreate"}, rolling]))}),
            ),
            (
                "apps/v1",
                "StatefulSet",
                json!({"selector": selector, "template": self.pod("Always"),
                "updateStrategy": self.pick(json!([null, {"type": "OnDelete"}, {"rollingUpdate": {"partition": 1}}]))}),
            ),
            (
                "apps/v1",
                "DaemonSet",
                json!({"selector": selector, "template": self.pod("Always"),
                "updateStrategy": self.pick(json!([null, {"type": "OnDelete"}, rolling]))}),
            ),
            (
                "batch/v1",
                "Job",
                json!({"template": self.pod("Never"), "backoffLimit": self.pick(json!([null, 1]))}),
            ),
            (
                "batch/v1",
                "CronJob",
                json!({"schedule": self.pick(json!(["@daily", "@hourly"])),
                "suspend": self.pick(json!([null, true])), "jobTemplate": {"spec": {"template": self.pod("Never")}}}),
            ),
        ];
        specs
            .map(|(api, kind, spec)| object(api, kind, "web", json!({"spec": spec})))
            .into()
    }

    fn others(&mut self) -> Vec<Value> {
        let rbac = "rbac.authorization.k8s.io";
        let mut ports = vec![json!({"name": "web", "port": self.pick(json!([80, 8080]))})];
        let dns = self.subset(json!([{"name": "udp", "port": 53, "protocol": "UDP"}, {"name": "tcp", "port": 53, "protocol": "TCP"}]));
        ports.extend(machinery::json::items(&dns).cloned());
        let rules = json!([{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}, {"apiGroups": ["apps"], "resources": ["*"], "verbs": ["list"]}]);
        let bodies = [
            (
                "v1",
                "Service",
                json!({"spec": {"ports": ports, "selector": self.string_map(),
                "type": self.pick(json!([null, "NodePort", "LoadBalancer"])), "sessionAffinity": self.pick(json!([null, "ClientIP"]))}}),
            ),
            (
                "v1",
                "ConfigMap",
                json!({"data": self.string_map(), "immutable": self.pick(json!([null, null, true]))}),
            ),
            (
                "v1",
                "Secret",
                json!({"stringData": self.string_map(), "type": self.pick(json!([null, "x.io/own"]))}),
            ),
            (
                "v1",
                "ServiceAccount",
                json!({"imagePullSecrets": self.subset(json!([{"name": "a"}, {"name": "b"}]))}),
            ),
            (
                "rbac.authorization.k8s.io/v1",
                "Role",
                json!({"rules": self.subset(rules)}),
            ),
            (
                "rbac.authorization.k8s.io/v1",
                "RoleBinding",
                json!({"subjects": self.subset(json!([{"kind": "User", "name": "a"}])),
                "roleRef": {"apiGroup": rbac, "kind": "ClusterRole", "name": self.pick(json!(["view", "edit"]))}}),
            ),
            (
                "autoscaling/v2",
                "HorizontalPodAutoscaler",
                json!({"spec": {"maxReplicas": 5, "minReplicas": self.pick(json!([null, 2])),
                "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "other"},
                "behavior": self.pick(json!([null, {"scaleDown": {"stabilizationWindowSeconds": 60}}]))}}),
            ),
            (
                "x.io/v1",
                "Queue",
                json!({"spec": {"size": self.pick(json!([1, 2])), "tags": self.subset(json!(["a", "b"]))}}),
            ),
        ];
        bodies
            .map(|(api, kind, body)| object(api, kind, "web", body))
            .into()
    }

    fn application(&mut self) -> Vec<Value> {
        let mut all = self.workloads();
        all.extend(self.others());
        let mut add_metadata = |object| {
            // A Job without any label would get those of its pods, but an applied object always has ours.
            let labels = with(self.string_map(), json!({"tier": "front"}));
            with(
                object,
                json!({"metadata": {"labels": labels, "annotations": self.string_map()}}),
            )
        };
        all.into_iter()
            .map(|object| without_nulls(add_metadata(object)))
            .collect()
    }
}

fn without_nulls(value: Value) -> Value {
    with(json!({}), value)
}

/// Strips the deployer's markers and the fields that the server sets.
fn comparable(value: &Value) -> Value {
    let is_ignored = |key: &str| {
        [
            "status",
            "uid",
            "namespace",
            "resourceVersion",
            "generation",
            "creationTimestamp",
            "managedFields",
            "clusterIP",
            "clusterIPs",
            "nodePort",
        ]
        .contains(&key)
            || [
                "clusternet.io/",
                "tombolo.io/",
                "controller-uid",
                "template.generation",
            ]
            .iter()
            .any(|part| key.contains(part))
    };
    match value {
        Value::Object(map) => {
            let fields = map
                .iter()
                .filter(|(key, _)| !is_ignored(key))
                .map(|(key, it)| (key.clone(), comparable(it)));
            Value::Object(fields.filter(|(_, it)| *it != json!({})).collect())
        }
        Value::Array(list) => list.iter().map(comparable).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.clone(),
    }
}

#[tokio::test(start_paused = true)]
async fn edits_converge_to_the_last_version() {
    let (fixture, agent) = Fixture::joined().await;
    let base = [namespace("shop"), namespace("direct"), queue_crd(&[("v1", true)])];
    fixture.deliver("base", &base).await;
    let mut differing = Vec::new();
    for seed in 0..SEEDS {
        let mut generator = Generator(SplitMix::new(seed));
        for edit in 0..EDITS {
            let objects = generator.application();
            let is_adopted = seed % 2 == 1;
            // An adopted object is never recreated, which these kinds need for some edits.
            let is_updatable =
                |it: &Value| !["Job", "ConfigMap", "Secret", "RoleBinding"].contains(&meta::kind(it));
            for object in objects
                .iter()
                .filter(|it| is_adopted && edit == 0 && is_updatable(it))
            {
                fixture.create_as("kubectl-client-side-apply", object).await;
            }
            fixture.deliver("app", &objects).await;
            for object in &objects {
                let copy = with(object.clone(), json!({"metadata": {"namespace": "direct"}}));
                let direct = comparable(&fixture.create_as("kubectl", &copy).await);
                fixture.remove(&copy).await;
                let delivered = comparable(&fixture.live(object).await.unwrap());
                // The installer owns the defaults of the first version, as it would after `kubectl apply`.
                let is_inherited = |path: &String| {
                    is_adopted && (path.ends_with("/imagePullPolicy") || path.ends_with("/rollingUpdate"))
                };
                let paths = machinery::patch::changed_paths(&direct, &delivered, &[]);
                for path in paths.into_iter().filter(|path| !is_inherited(path)) {
                    let (direct, delivered) = (direct.pointer(&path), delivered.pointer(&path));
                    differing.push(format!(
                        "seed {seed}, edit {edit}, {} {path}: {direct:?} != {delivered:?}",
                        meta::kind(object)
                    ));
                }
            }
        }
        fixture.withdraw("app").await;
        for object in generator.application() {
            if fixture.live(&object).await.is_some() {
                fixture.remove(&object).await;
            }
        }
    }
    assert!(differing.is_empty(), "{}", differing.join("\n"));
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_renamed_object_stays_until_its_successor_is_valid() {
    use fleet_api::kubernetes::SERVICES;

    let (fixture, agent) = Fixture::joined().await;
    let rename = async |name: &str, port: u16, phase: &str| {
        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "shop", "name": name},
            "spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]},
        });
        fixture
            .set_description("app", &[namespace("shop"), service])
            .await;
        fixture.await_phase("app", phase).await;
        let listed = fixture
            .member
            .list_all(&SERVICES, Some("shop"), &k8s_client::ListOptions::default())
            .await;
        Vec::from_iter(listed.unwrap().items.iter().map(|it| meta::name(it).to_owned()))
    };
    assert_eq!(rename("api", 30_080, "Success").await, ["api"]);
    assert_eq!(rename("2api", 30_081, "Failure").await, ["api"]);
    assert_eq!(
        rename("api2", 30_080, "Success").await,
        ["api2"],
        "it must give up its port first"
    );
    agent.stop().await;
}
