//! Tests the PlatformAdmin controller together with the YurtAppSet controller.

use std::path::Path;
use std::time::Duration;

use edge_api::YURT_APP_SETS;
use edge_api::builtin::{CONFIG_MAPS, DEPLOYMENTS, SERVICES};
use edge_api::device::DOCK_ACCOUNT;
use edge_api::keys::{POOL_NAME_LABEL, TOPOLOGY_KEYS_ANNOTATION};
use edge_api::platform_admin::{FRAMEWORK_CONFIG_MAP, GENERATED_LABEL, PLATFORM_ADMINS};
use k8s_client::{Client, ListOptions};
use kube_http::UserInfo;
use machinery::json::items;
use machinery::meta;
use pools::Config;
use serde_json::{Value, json};

use crate::test_cluster::TestCluster;

const NS: Option<&str> = Some("default");

async fn start(image: Option<&str>) -> TestCluster {
    let controllers = ["platformadmin", "yurtappset"].map(str::to_owned).into();
    let cluster = TestCluster::start_with(Config {
        controllers,
        image: image.map(str::to_owned),
        ..Config::default()
    })
    .await;
    for pool in ["harbor", "airport", "depot"] {
        cluster.add_pool(pool, json!({})).await;
    }
    cluster
}

fn example() -> Value {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples/devices/platform.yaml");
    codec::yaml::parse_one(&std::fs::read_to_string(path).unwrap()).unwrap()
}

impl TestCluster {
    /// The PlatformAdmin `edgex`, after the controllers have reconciled it.
    async fn reconciled_admin(&self) -> Value {
        tokio::time::sleep(Duration::from_secs(5)).await;
        self.get(&PLATFORM_ADMINS, NS, "edgex").await
    }

    async fn edit_admin(&self, spec: Value) -> Value {
        self.patch(&PLATFORM_ADMINS, NS, "edgex", &json!({"spec": spec}))
            .await;
        self.reconciled_admin().await
    }

    async fn make_ready(&self, pool: &str) -> Value {
        for deployment in self
            .list(&DEPLOYMENTS, NS)
            .await
            .iter()
            .filter(|it| meta::label(it, POOL_NAME_LABEL) == Some(pool))
        {
            let status = json!({"observedGeneration": meta::generation(deployment), "replicas": 1, "updatedReplicas": 1, "readyReplicas": 1});
            self.patch_status(&DEPLOYMENTS, NS, meta::name(deployment), &status)
                .await;
        }
        self.reconciled_admin().await
    }

    /// The first container of a component in a pool; null if it is not deployed.
    async fn container(&self, component: &str, pool: &str) -> Value {
        let deployments = self.list(&DEPLOYMENTS, NS).await;
        let matching = deployments.iter().find(|deployment| {
            meta::label(deployment, "app") == Some(component)
                && meta::label(deployment, POOL_NAME_LABEL) == Some(pool)
        });
        matching
            .map(|it| it["spec"]["template"]["spec"]["containers"][0].clone())
            .unwrap_or_default()
    }

    async fn edit_framework(&self, edit: impl FnOnce(&str) -> String) -> Value {
        let stored = self.get(&CONFIG_MAPS, NS, FRAMEWORK_CONFIG_MAP).await;
        let patch = json!({"data": {"framework": edit(stored["data"]["framework"].as_str().unwrap())}});
        self.patch(&CONFIG_MAPS, NS, FRAMEWORK_CONFIG_MAP, &patch).await;
        self.reconciled_admin().await
    }
}

fn condition_messages(admin: &Value) -> String {
    Vec::from_iter(items(&admin["status"]["conditions"]).filter_map(|it| it["message"].as_str())).join("\n")
}

#[tokio::test(start_paused = true)]
async fn deploys_to_each_pool_and_follows_the_spec() {
    let cluster = start(Some("registry.example/tombolo:1")).await;
    cluster.create(&PLATFORM_ADMINS, NS, &example()).await;
    assert_eq!(
        condition_messages(&cluster.reconciled_admin().await),
        r#"not ready in "harbor", "airport""#
    );
    assert_eq!(cluster.list(&DEPLOYMENTS, NS).await.len(), 2 * 7);
    assert_eq!(
        cluster.container("edgex-core-metadata", "harbor").await["image"],
        "edgexfoundry/core-metadata:3.1.1"
    );
    assert_eq!(
        cluster.container("yurt-iot-dock", "airport").await["image"],
        "registry.example/tombolo:1"
    );
    let service = cluster.get(&SERVICES, NS, "edgex-core-command").await;
    assert_eq!(
        meta::annotation(&service, TOPOLOGY_KEYS_ANNOTATION),
        Some("openyurt.io/nodepool")
    );
    let dock = Client::from_service(
        cluster
            .server
            .client_service(UserInfo::service_account("default", DOCK_ACCOUNT)),
    );
    for (namespace, is_allowed) in [("default", true), ("kube-system", false)] {
        let listed = dock
            .list(
                &edge_api::device::DEVICES,
                Some(namespace),
                &ListOptions::default(),
            )
            .await;
        assert_eq!(listed.is_ok(), is_allowed);
    }

    let status = &cluster.make_ready("harbor").await["status"];
    assert_eq!(
        (&status["ready"], &status["unreadyComponentNum"]),
        (&json!(false), &json!(7))
    );
    assert_eq!(
        (&status["pools"][0], &status["pools"][1]["ready"]),
        (&json!({"name": "harbor", "ready": true}), &json!(false))
    );
    let status = &cluster.make_ready("airport").await["status"];
    assert_eq!(
        (&status["ready"], &status["readyComponentNum"]),
        (&json!(true), &json!(7))
    );
    cluster.assert_no_writes().await;

    let admin = cluster
        .edit_admin(json!({"nodepools": ["harbor"], "components": null}))
        .await;
    assert_eq!(
        (
            &admin["status"]["ready"],
            cluster.list(&DEPLOYMENTS, NS).await.len()
        ),
        (&json!(true), 6)
    );
    cluster.await_deleted(&SERVICES, NS, "edgex-device-virtual").await;
    let admin = cluster
        .edit_admin(json!({"version": "minnesota", "imageRegistry": "mirror.example:5000/"}))
        .await;
    assert_eq!(
        admin["status"]["pools"][0]["unreadyComponents"]
            .as_array()
            .unwrap()
            .len(),
        5
    );
    assert_eq!(
        cluster.container("edgex-core-metadata", "harbor").await["image"],
        "mirror.example:5000/edgexfoundry/core-metadata:3.0.0"
    );

    let admin = cluster.edit_admin(json!({"nodepools": []})).await;
    assert_eq!(
        (
            &*condition_messages(&admin),
            cluster.list(&DEPLOYMENTS, NS).await.len()
        ),
        ("spec.nodepools is empty", 0)
    );
}

#[tokio::test(start_paused = true)]
async fn every_standard_component_is_valid_and_an_edited_framework_wins() {
    let cluster = start(Some("tombolo:1")).await;
    cluster.create(&PLATFORM_ADMINS, NS, &example()).await;
    cluster.reconciled_admin().await;
    let mut names = Value::Null;
    let edit = |text: &str| {
        let mut framework = codec::yaml::parse_one(text).unwrap();
        let mut custom = framework["components"][1].clone();
        custom["name"] = json!("cache");
        framework["components"].as_array_mut().unwrap().push(custom);
        names = items(&framework["components"])
            .map(|it| json!({"name": it["name"]}))
            .collect();
        framework["configMaps"][0]["data"] = json!({"WRITABLE_LOGLEVEL": "DEBUG"});
        framework["components"][3]["deployment"]["template"]["spec"]["containers"][0]["args"] = json!(["-o"]);
        codec::yaml::to_string(&framework)
            .replace("edgexfoundry/core-command", "own/command:9")
            .replace('\n', "\r\n")
    };
    cluster.edit_framework(edit).await;
    let admin = cluster
        .edit_admin(json!({"version": "minnesota", "components": names, "nodepools": ["harbor"]}))
        .await;
    assert_eq!(
        (
            &*condition_messages(&admin),
            cluster.list(&DEPLOYMENTS, NS).await.len()
        ),
        (r#"not ready in "harbor""#, 15)
    );
    let metadata = cluster.container("edgex-core-metadata", "harbor").await;
    assert_eq!(
        (&metadata["args"], &metadata["image"]),
        (&json!(["-o"]), &json!("edgexfoundry/core-metadata:3.0.0"))
    );
    assert_eq!(
        cluster.container("edgex-core-command", "harbor").await["image"],
        "own/command:9"
    );
    assert_eq!(
        cluster.get(&CONFIG_MAPS, NS, "common-variables").await["data"]["WRITABLE_LOGLEVEL"],
        "DEBUG"
    );
    cluster.assert_no_writes().await;

    let before = cluster.list(&YURT_APP_SETS, NS).await;
    for (from, to, message) in [
        (
            "containerPort: 59881",
            "containerPort: many",
            r#"component "edgex-core-metadata": "#,
        ),
        (
            "name: tcp-6379",
            "name: Not Valid",
            r#"component "edgex-redis": its Service is invalid"#,
        ),
        (
            "components:",
            "components: [",
            "ConfigMap platformadmin-framework, key framework: ",
        ),
    ] {
        let admin = cluster.edit_framework(|text| text.replace(from, to)).await;
        assert!(
            condition_messages(&admin).contains(message),
            "{}",
            condition_messages(&admin)
        );
        assert_eq!(cluster.list(&YURT_APP_SETS, NS).await, before);
    }
    cluster.delete(&CONFIG_MAPS, NS, FRAMEWORK_CONFIG_MAP).await;
    assert!(
        condition_messages(&cluster.reconciled_admin().await)
            .contains(r#""cache": it is neither a standard component nor in the framework"#)
    );
    assert!(cluster.container("edgex-core-metadata", "harbor").await["args"].is_null());
}

#[tokio::test(start_paused = true)]
async fn platform_admins_in_a_namespace_share_services_and_ignore_unowned_objects() {
    let cluster = start(None).await;
    let unowned_service =
        json!({"metadata": {"name": "edgex-device-virtual"}, "spec": {"ports": [{"port": 1}]}});
    let unowned_service = cluster.create(&SERVICES, NS, &unowned_service).await;
    cluster.create(&PLATFORM_ADMINS, NS, &example()).await;
    let other =
        json!({"metadata": {"name": "other"}, "spec": {"version": "minnesota", "nodepools": ["depot"]}});
    cluster.create(&PLATFORM_ADMINS, NS, &other).await;
    let condition_messages = condition_messages(&cluster.reconciled_admin().await);
    assert!(
        condition_messages.contains("with --image")
            && condition_messages.contains("does not belong to this PlatformAdmin"),
        "{condition_messages}"
    );
    assert_eq!(
        cluster.container("edgex-redis", "depot").await["image"],
        "library/redis:7.0.11-alpine"
    );
    cluster.assert_no_writes().await;

    let shared = cluster.get(&SERVICES, NS, "edgex-redis").await;
    for (name, services, deployments) in [("edgex", 4, 5), ("other", 0, 0)] {
        assert_eq!(
            meta::uid(&cluster.get(&SERVICES, NS, "edgex-redis").await),
            meta::uid(&shared)
        );
        cluster.delete(&PLATFORM_ADMINS, NS, name).await;
        tokio::time::sleep(Duration::from_mins(1)).await;
        let generated = cluster
            .list(&SERVICES, NS)
            .await
            .iter()
            .filter(|it| meta::label(it, GENERATED_LABEL).is_some())
            .count();
        assert_eq!(
            (generated, cluster.list(&DEPLOYMENTS, NS).await.len()),
            (services, deployments)
        );
    }
    assert_eq!(
        cluster.get(&SERVICES, NS, "edgex-device-virtual").await,
        unowned_service
    );
}

#[tokio::test(start_paused = true)]
async fn adopts_objects_created_by_yurt_manager() {
    let cluster = start(Some("tombolo:1")).await;
    let component = |name: &str, image: &str| {
        let labels = json!({"app": name, "control-plane": "platformadmin-controller"});
        let template = json!({"metadata": {"creationTimestamp": null, "labels": labels}, "spec": {"containers": [{"name": name, "image": image}]}});
        json!({"name": name, "deployment": {"selector": {"matchLabels": labels}, "strategy": {}, "template": template}})
    };
    let components = [
        component("edgex-core-metadata", "openyurt/core-metadata:3.0.0"),
        component("yurt-iot-dock", "openyurt/yurt-iot-dock:v1.4.0"),
    ];
    let framework = json!({
        "metadata": {"name": FRAMEWORK_CONFIG_MAP, "labels": {GENERATED_LABEL: "Framework"}, "finalizers": ["kubernetes.io/platformadmin-framework"]},
        "data": {"framework": codec::yaml::to_string(&json!({"components": components}))},
    });
    cluster.create(&CONFIG_MAPS, NS, &framework).await;
    let mut admin = example();
    admin["metadata"]["finalizers"] = json!(["iot.openyurt.io"]);
    admin["spec"]["security"] = json!(true);
    cluster.create(&PLATFORM_ADMINS, NS, &admin).await;
    assert!(condition_messages(&cluster.reconciled_admin().await).contains("secure mode is not supported"));
    assert_eq!(cluster.list(&YURT_APP_SETS, NS).await.len(), 0);

    cluster.edit_admin(json!({"security": false})).await;
    assert_eq!(
        cluster.container("edgex-core-metadata", "harbor").await["image"],
        "openyurt/core-metadata:3.1.1"
    );
    assert_eq!(
        cluster.container("yurt-iot-dock", "harbor").await["args"][0],
        "iot"
    );
    cluster.assert_no_writes().await;
    cluster.delete(&PLATFORM_ADMINS, NS, "edgex").await;
    cluster
        .await_deleted(&CONFIG_MAPS, NS, FRAMEWORK_CONFIG_MAP)
        .await;
}

#[tokio::test(start_paused = true)]
async fn the_bootstrapper_loops_even_after_a_failure() {
    let cluster = start(None).await;
    cluster.create(&PLATFORM_ADMINS, NS, &example()).await;
    cluster.reconciled_admin().await;
    let container = cluster
        .container("edgex-core-common-config-bootstrapper", "harbor")
        .await;
    let args = Vec::from_iter(items(&container["args"]).filter_map(Value::as_str));
    let ["sh", "-c", script, name, _program, flag] = args[..] else {
        panic!("{container}")
    };
    let stubs = r#"program() { echo "$1"; false; }; sleep() { [ $((runs += 1)) -lt 3 ] || exit; }"#;
    let mut shell = std::process::Command::new("sh");
    let output = shell
        .args(["-c", &format!("{stubs}; {script}"), name, "program", flag])
        .output();
    assert_eq!(
        String::from_utf8(output.unwrap().stdout).unwrap(),
        "-cp=consul.http://edgex-core-consul:8500\n".repeat(3)
    );
}
