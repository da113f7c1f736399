//! A selector that lacks a value, and a user who lacks a permission, get an error instead of a wrong result.

use e2e::cli::{eventually, expect};
use e2e::{Up, wait_for};
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::kubernetes::{CLUSTER_ROLE_BINDINGS, SECRETS};
use fleet_api::overrides::OVERRIDES;
use fleet_api::rollouts::ROLLOUTS;
use fleet_client::{Hub, HubLocation, Namespaces};
use k8s_client::{Client, ListOptions, Patch};
use machinery::meta;
use serde_json::json;

use super::revisions::{own, settings, write};
use super::{PATIENCE, bench};

const WITHOUT: &str = "--without=search,pools,console";

async fn connect(up: &Up) -> Hub {
    let location = HubLocation {
        kubeconfig: Some(up.data().join("kubeconfig")),
        ..HubLocation::default()
    };
    Hub::connect(&location, Namespaces::FromContext).await.unwrap()
}

#[test]
fn unsafe_requests_are_refused_and_unused_tokens_are_deleted() {
    let up = Up::start(&bench(), &["--members=1", WITHOUT]);
    a_selector_without_a_value_is_refused_in_flags_files_and_on_the_hub(&up);
    a_viewer_is_told_which_permission_the_content_needs(&up);
    an_operator_cannot_have_the_garbage_collector_delete_a_cluster_or_rollout(&up);
    the_shared_token_of_simulated_members_goes_with_them(up);
}

fn a_selector_without_a_value_is_refused_in_flags_files_and_on_the_hub(up: &Up) {
    write(up, "app.yaml", &[settings("app", "one")]);
    for command in [
        "apply -f app.yaml",
        "create -f app.yaml",
        "delete -f app.yaml",
        "delete configmaps",
        "label configmaps a=b",
        "scale deployments --replicas 0",
        "clusters label a=b",
        "clusters pause",
        "clusters resume",
        "clusters purge",
        "clusters upgrade --image a:1",
        "recovery confirm",
        "recovery release --all",
    ] {
        expect(
            up,
            &format!("{command} --selector="),
            2,
            &["would match everything"],
        );
        expect(up, &format!("{command} --selector=env!="), 2, &["has no value"]);
    }
    expect(
        up,
        "apply -f app.yaml --subscription app --to env!=",
        2,
        &["has no value"],
    );

    let unset = json!({"matchLabels": {"env": null}});
    write(
        up,
        "waves.yaml",
        &[json!({"waves": [{"clusterSelector": unset}]})],
    );
    for command in [
        "source set root",
        "source add root --url /r --from flux --to-all",
        "clusters upgrade --image a:1",
    ] {
        let problem = "waves.yaml: spec.waves[0].clusterSelector.matchLabels.env has no value";
        expect(up, &format!("{command} --rollout waves.yaml"), 2, &[problem]);
    }

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let hub = connect(up).await;
        for selector in [unset, json!({"matchLabels": null}), json!(null)] {
            let spec = json!({"subscription": "app", "target": {"kind": "ConfigMap", "name": "app"}, "patch": {"data": {"v": "2"}}, "clusterSelector": selector});
            let created = hub.client.create(&OVERRIDES, Some("default"), &own("Override", "o", &spec)).await;
            let error = created.unwrap_err();
            assert!(error.api().unwrap().message.contains("has no value"), "{error:?}");
        }
    });
}

fn a_viewer_is_told_which_permission_the_content_needs(up: &Up) {
    let [members, viewers] = ["developer", "viewer"].map(|name| json!([{"kind": "User", "name": name}]));
    let team = json!({"namespaces": ["shop"], "clusterSelector": {}, "members": members, "viewers": viewers});
    write(up, "team.yaml", &[own("Team", "shop", &team)]);
    expect(up, "create -f team.yaml", 0, &[]);
    let admin = std::fs::read_to_string(up.data().join("kubeconfig")).unwrap();
    let [developer, viewer] = ["developer", "viewer"].map(|name| {
        let mut kubeconfig = codec::yaml::parse_one(&admin).unwrap();
        kubeconfig["users"][0]["user"]["as"] = json!(name);
        std::fs::write(up.folder.path().join(name), kubeconfig.to_string()).unwrap();
        format!("--kubeconfig {name}")
    });
    write(up, "app.yaml", &[settings("app", "one")]);
    eventually(
        up,
        &format!("apply -f app.yaml -n shop --subscription shop/app --to-all {developer}"),
        0,
        &[],
    );
    for command in [
        "render shop/app --cluster member-1",
        "get descriptions -A -o yaml",
    ] {
        eventually(up, &format!("{command} {developer}"), 0, &["app"]);
        eventually(
            up,
            &format!("{command} {viewer}"),
            1,
            &["needs permission to list descriptions.apps.clusternet.io"],
        );
    }
    expect(up, &format!("get descriptions -A {viewer}"), 0, &["Generic"]);
}

fn an_operator_cannot_have_the_garbage_collector_delete_a_cluster_or_rollout(up: &Up) {
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "operator"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "tombolo:fleet-operator"},
        "subjects": [{"kind": "User", "name": "operator"}],
    });
    let rollout = own(
        "Rollout",
        "web",
        &json!({"subscription": "web", "waves": [{"name": "all", "count": "100%"}]}),
    );
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (admin, objects) = runtime.block_on(async {
        let admin = connect(up).await.client;
        admin
            .create(&CLUSTER_ROLE_BINDINGS, None, &binding)
            .await
            .unwrap();
        let rollout = admin.create(&ROLLOUTS, Some("default"), &rollout).await.unwrap();
        let mut clusters = admin
            .list(&MANAGED_CLUSTERS, None, &ListOptions::default())
            .await
            .unwrap();
        (
            admin,
            [(ROLLOUTS, rollout), (MANAGED_CLUSTERS, clusters.items.remove(0))],
        )
    });
    let operator = admin.impersonating("operator", &[]).unwrap();
    let owned = json!({"metadata": {"ownerReferences": [{"apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "1"}]}});
    for (resource, object) in objects {
        let (namespace, name) = (Some(meta::namespace(&object)), meta::name(&object));
        let patch = |client: &Client, patch| {
            runtime.block_on(client.dry_run_patch(&resource, namespace, name, Patch::Merge, &patch))
        };
        wait_for("the operator may label it", PATIENCE, || {
            patch(&operator, json!({"metadata": {"labels": {"a": "b"}}})).map_err(|it| it.to_string())
        });
        let refusal = patch(&operator, owned.clone()).unwrap_err().to_string();
        assert!(refusal.contains("needs permission to delete"), "{refusal}");
        patch(&admin, owned.clone()).unwrap();
    }
}

fn the_shared_token_of_simulated_members_goes_with_them(mut up: Up) {
    let count = |up: &Up| {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let hub = connect(up).await;
            let secrets = hub
                .client
                .list(&SECRETS, Some("kube-system"), &ListOptions::default())
                .await;
            secrets
                .unwrap()
                .items
                .iter()
                .filter(|it| it["type"] == "bootstrap.kubernetes.io/token")
                .count()
        })
    };
    let with_members = count(&up);
    up.process.kill();
    let up = Up::start_in(&bench(), up.folder, &[WITHOUT]);
    assert_eq!(count(&up), with_members - 1);
}
