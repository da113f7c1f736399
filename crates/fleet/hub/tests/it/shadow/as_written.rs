//! Templates are stored as written: the hub cluster's defaults, admission and objects neither change nor reject them.

use fleet_api::annotations::KUBECTL_LAST_APPLIED;
use fleet_api::{apps, labels};
use machinery::{builtin, meta, patch};
use serde_json::{Value, json};

use super::{APPLY, DEPLOYMENTS, Fixture, deployment, widget_crd};

pub(crate) fn yaml(text: &str) -> Value {
    codec::yaml::parse_one(text).expect("valid YAML")
}

fn collection(object: &Value) -> String {
    let resource = builtin::resource_of_kind(&meta::gvk(object)).expect("a built-in kind");
    let scope = if resource.namespaced {
        "/namespaces/shop"
    } else {
        ""
    };
    format!("{scope}/{}", resource.plural)
}

fn user_fields(mut template: Value) -> Value {
    let metadata = meta::ensure_metadata(&mut template);
    metadata.retain(|field, _| ["name", "labels", "annotations", "finalizers"].contains(&field.as_str()));
    for (map, key) in [
        ("labels", labels::CREATED_BY),
        ("annotations", KUBECTL_LAST_APPLIED),
    ] {
        if let Some(Value::Object(entries)) = metadata.get_mut(map) {
            entries.remove(key);
        }
    }
    metadata.retain(|_, value| *value != json!({}));
    template
}

impl Fixture {
    /// `kubectl apply`; returns the template.
    async fn apply(&self, object: &Value) -> Value {
        let mut desired = object.clone();
        meta::set_annotation(&mut desired, KUBECTL_LAST_APPLIED, &object.to_string());
        let path = format!("{}/{}", collection(object), meta::name(object));
        let (status, live) = self.send("GET", &path, &[], &Value::Null).await;
        if status == 404 {
            return self.create(&collection(object), &desired).await;
        }
        let last = meta::annotation(&live, KUBECTL_LAST_APPLIED).expect("applied before");
        let schema = builtin::schema(&meta::gvk(object)).expect("a built-in kind");
        let patch = patch::strategic_diff(&yaml(last), &desired, &live, schema).expect("a patch");
        let strategic = [("content-type", "application/strategic-merge-patch+json")];
        let (status, stored) = self.send("PATCH", &path, &strategic, &patch).await;
        assert_eq!(status, 200, "{stored}");
        stored
    }

    /// `kubectl apply --server-side`; returns the template.
    async fn apply_server_side(&self, object: &Value) -> Value {
        let path = format!(
            "{}/{}?fieldManager=kubectl",
            collection(object),
            meta::name(object)
        );
        let (status, stored) = self.send("PATCH", &path, &APPLY, object).await;
        assert!(matches!(status, 200 | 201), "{stored}");
        stored
    }

    async fn create_on_hub(&self, text: &str) {
        let object = yaml(text);
        let built_in = builtin::resource_of_kind(&meta::gvk(&object)).expect("a built-in kind");
        let resource = machinery::ApiResource {
            group: built_in.group.to_string().into(),
            version: built_in.version.to_string().into(),
            plural: built_in.plural.to_string().into(),
            kind: meta::kind(&object).to_owned().into(),
            namespaced: built_in.namespaced,
        };
        let namespace = built_in.namespaced.then_some("clusternet-reserved");
        self.client
            .create(&resource, namespace, &object)
            .await
            .expect("a valid object");
    }
}

const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {serviceAccountName: runner, priorityClassName: high,
    containers: [{name: c, image: i, resources: {limits: {cpu: 0.5, memory: 1024Mi}}}]}}";

fn samples() -> Vec<Value> {
    let texts = [
        POD,
        "{apiVersion: v1, kind: Namespace, metadata: {name: default}}",
        "{apiVersion: v1, kind: Service, metadata: {name: taken}, spec: {type: NodePort, ports: [{port: 80, nodePort: 31111}]}}",
        "{apiVersion: v1, kind: Service, metadata: {name: far}, spec: {type: LoadBalancer, externalTrafficPolicy: Local,
          clusterIP: 172.31.0.10, ports: [{port: 80, nodePort: 8080}]}}",
        "{apiVersion: v1, kind: Service, metadata: {name: six}, spec: {ipFamilyPolicy: RequireDualStack,
          ipFamilies: [IPv6, IPv4], ports: [{port: 80}]}}",
        "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: c}, spec: {volumeName: mine,
          accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}",
        "{apiVersion: batch/v1, kind: Job, metadata: {name: j}, spec: {template: {spec: {restartPolicy: Never,
          containers: [{name: c, image: i}]}}}}",
        "{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: 'team:all'},
          aggregationRule: {clusterRoleSelectors: [{matchLabels: {a: b}}]}}",
        "{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: b}, roleRef: {kind: Role, name: absent}}",
        "{apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1.apps}, spec: {group: apps, version: v1,
          groupPriorityMinimum: 10, versionPriority: 10, service: {name: s, namespace: a}}}",
    ];
    texts
        .into_iter()
        .map(yaml)
        .chain([deployment("web"), widget_crd()])
        .collect()
}

#[tokio::test(start_paused = true)]
async fn stores_templates_without_defaults_or_hub_admission() {
    for server_side in [false, true] {
        let fixture = Fixture::start().await;
        for text in [
            "{apiVersion: v1, kind: Service, metadata: {name: taken}, spec: {type: NodePort, ports: [{port: 80, nodePort: 31111}]}}",
            "{apiVersion: v1, kind: LimitRange, metadata: {name: l}, spec: {limits: [{type: Container, max: {cpu: 100m}}]}}",
            "{apiVersion: v1, kind: ResourceQuota, metadata: {name: q}, spec: {hard: {pods: '0', services: '0'}}}",
        ] {
            fixture.create_on_hub(text).await;
        }
        for object in samples() {
            let apply = async || match server_side {
                true => fixture.apply_server_side(&object).await,
                false => fixture.apply(&object).await,
            };
            let first = apply().await;
            assert_eq!(user_fields(first.clone()), object);
            assert_eq!(apply().await, first, "applying it again changes nothing");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_objects_and_unknown_fields_are_still_reported() {
    let fixture = Fixture::start().await;
    for (spec, field) in [
        (
            "{type: NodePort, ports: [{port: 80, nodePort: 70000}]}",
            "spec.ports[0].nodePort",
        ),
        ("{ports: [{port: 80, nodePort: 30001}]}", "spec.ports[0].nodePort"),
        ("{clusterIP: nonsense, ports: [{port: 80}]}", "spec.clusterIPs[0]"),
        ("{}", "spec.ports"),
    ] {
        let service = yaml(&format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: s}}, spec: {spec}}}"
        ));
        let (status, error) = fixture.send("POST", &collection(&service), &[], &service).await;
        assert_eq!(
            (status, &error["details"]["causes"][0]["field"]),
            (422, &json!(field)),
            "{error}"
        );
    }
    for (validation, code) in [("Strict", 400), ("Warn", 201), ("Ignore", 201)] {
        let mut object = deployment("web");
        object["spec"]["replica"] = json!(2);
        object["spec"]["strategy"] = Value::Null;
        let path = format!("{DEPLOYMENTS}?dryRun=All&fieldValidation={validation}");
        let (status, response) = fixture.send("POST", &path, &[], &object).await;
        assert_eq!(status, code, "{response}");
        assert!(code == 400 || user_fields(response) == deployment("web"));
    }
}

#[tokio::test(start_paused = true)]
async fn absent_replicas_read_as_one_and_can_be_set() {
    let fixture = Fixture::start().await;
    fixture.create(DEPLOYMENTS, &deployment("web")).await;
    let path = format!("{DEPLOYMENTS}/web");
    let (_, scale) = fixture
        .send("GET", &format!("{path}/scale"), &[], &Value::Null)
        .await;
    assert_eq!(scale["spec"]["replicas"], 1);
    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let (_, table) = fixture
        .send(
            "GET",
            &format!("{path}?includeObject=Object"),
            &accept,
            &Value::Null,
        )
        .await;
    assert_eq!(table["rows"][0]["cells"][1], "-/1");
    assert_eq!(user_fields(table["rows"][0]["object"].clone()), deployment("web"));
    let patch = json!([{"op": "replace", "path": "/spec/replicas", "value": 1}]);
    let (_, patched) = fixture
        .send(
            "PATCH",
            &path,
            &[("content-type", "application/json-patch+json")],
            &patch,
        )
        .await;
    let mut expected = deployment("web");
    expected["spec"]["replicas"] = json!(1);
    assert_eq!(user_fields(patched), expected);
}

#[tokio::test(start_paused = true)]
async fn list_items_that_share_a_merge_key_are_added_changed_and_removed() {
    let (udp, tcp) = ("{name: u, port: 5353, protocol: UDP}", "{name: t, port: 5353}");
    let moved = "{name: t, port: 5353, targetPort: 53}";
    for server_side_from in [0, 1, usize::MAX] {
        let fixture = Fixture::start().await;
        let versions: [&[&str]; 4] = [&[udp], &[udp, tcp], &[udp, moved], &[moved]];
        // The last step removes what client-side apply wrote, which server-side apply does not own.
        let steps = if server_side_from == 1 { 3 } else { 4 };
        for (step, ports) in versions.iter().enumerate().take(steps) {
            let ports = ports.join(", ");
            let service = yaml(&format!(
                "{{apiVersion: v1, kind: Service, metadata: {{name: s}}, spec: {{ports: [{ports}]}}}}"
            ));
            let stored = match step >= server_side_from {
                true => fixture.apply_server_side(&service).await,
                false => fixture.apply(&service).await,
            };
            assert_eq!(
                user_fields(stored),
                service,
                "server-side from step {server_side_from}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn string_data_is_stored_as_data_and_its_keys_can_be_removed() {
    let secret = |entries: &str| {
        yaml(&format!(
            "{{apiVersion: v1, kind: Secret, metadata: {{name: s}}, stringData: {entries}}}"
        ))
    };
    for server_side in [false, true] {
        let fixture = Fixture::start().await;
        for (entries, data) in [("{a: x, b: z}", "{a: eA==, b: eg==}"), ("{a: z}", "{a: eg==}")] {
            let stored = match server_side {
                true => fixture.apply_server_side(&secret(entries)).await,
                false => fixture.apply(&secret(entries)).await,
            };
            assert_eq!((&stored["data"], stored.get("stringData")), (&yaml(data), None));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn strips_exported_state_but_not_from_edits() {
    let fixture = Fixture::start().await;
    let service = |metadata: &str, addresses: &str| {
        yaml(&format!(
            "{{apiVersion: v1, kind: Service, metadata: {{{metadata}}}, spec: {{{addresses} ports: [{{port: 80}}]}}}}"
        ))
    };
    let addresses = "clusterIP: 10.1.1.1, clusterIPs: [10.1.1.1],";
    let exported = "name: a, uid: foreign, resourceVersion: '99', creationTimestamp: '2020-01-01T00:00:00Z',
        finalizers: [service.kubernetes.io/load-balancer-cleanup]";
    assert_eq!(
        user_fields(fixture.apply(&service(exported, addresses)).await),
        service("name: a", "")
    );
    assert_ne!(
        meta::uid(&fixture.manifest("services.shop.a").await["template"]),
        "foreign"
    );

    let read = fixture.apply(&service("name: b", addresses)).await;
    let (_, edited) = fixture
        .send("PUT", "/namespaces/shop/services/b", &[], &read)
        .await;
    assert_eq!(user_fields(edited), service("name: b", addresses));

    let mut revised = deployment("web");
    meta::set_annotation(&mut revised, "deployment.kubernetes.io/revision", "12");
    let first = fixture.apply(&revised).await;
    assert_eq!(user_fields(first.clone()), deployment("web"));
    assert_eq!(fixture.apply(&revised).await, first);
}

#[tokio::test(start_paused = true)]
async fn a_template_stored_with_defaults_is_unchanged_by_the_same_file() {
    let fixture = Fixture::start().await;
    let mut web = deployment("web");
    web["spec"]["minReadySeconds"] = json!(0);
    web["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": 0.5}});
    fixture.apply(&web).await;
    let mut manifest = fixture.manifest("deployments.shop.web").await;
    let kind = kube_http::kinds::Kind::built_in(&fleet_api::kubernetes::DEPLOYMENTS).expect("built in");
    manifest["template"]["spec"] = kind.defaulted(&manifest["template"])["spec"].clone();
    let (resource, reserved) = (apps::MANIFESTS, Some("clusternet-reserved"));
    let replaced = fixture
        .client
        .replace(&resource, reserved, "deployments.shop.web", &manifest);
    let before = replaced.await.expect("a valid Manifest");
    fixture.apply(&web).await;
    assert_eq!(fixture.manifest("deployments.shop.web").await, before);
    let strategic = [("content-type", "application/strategic-merge-patch+json")];
    let removal = json!({"spec": {"replicas": null}});
    let (_, patched) = fixture
        .send("PATCH", &format!("{DEPLOYMENTS}/web"), &strategic, &removal)
        .await;
    assert_eq!(patched["spec"].get("replicas"), None, "a default can be removed");
}

#[tokio::test(start_paused = true)]
async fn feeds_resolve_any_valid_name() {
    let fixture = Fixture::start().await;
    for name in [
        "team:reader".to_owned(),
        "Upper..case".to_owned(),
        "n".repeat(200),
    ] {
        let role =
            json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": name}});
        fixture.apply(&role).await;
        let feed = fleet_api::feed::Feed::from_object(&fixture.apply(&role).await);
        let manifests = fixture
            .client
            .list(&apps::MANIFESTS, None, &k8s_client::ListOptions::default())
            .await;
        let mut feeds = manifests
            .expect("a list")
            .items
            .into_iter()
            .filter_map(|it| fleet_api::feed::Feed::from_template(&it));
        assert!(feeds.any(|it| it == feed), "{name}");
    }
}
