//! Tests that a response is either complete or warns about missing data.
//!
//! Expected objects are written as `cluster/namespace/name`.

use catalog::{Batch, Change, Cursor};
use k8s_client::{ResponseFormat, WatchEvent};
use machinery::{ApiResource, meta};
use search_api::PEDIA_CLUSTERS;
use serde_json::{Value, json};

use crate::fleet::{API_PREFIX, CONFIG_MAPS, CRDS, Host, Member, eventually, key, two_members};

const CONFIG_MAPS_PATH: &str = "resources/api/v1/configmaps";

async fn set_sync_resources(host: &Host, cluster: &str, entries: Value) {
    let patch = json!({"spec": {"syncResources": entries}});
    host.plane.patch(&PEDIA_CLUSTERS, None, cluster, &patch).await;
}

fn widgets(version: &'static str) -> ApiResource {
    ApiResource::cluster("example.io", version, "widgets", "Widget")
}

/// Creates the Widget CRD, with the first version as the storage version.
async fn install_crd(member: &Member, versions: &[&str]) {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let version = |name: &&str| json!({"name": name, "served": true, "storage": *name == versions[0], "schema": schema});
    let versions: Value = versions.iter().map(version).collect();
    let spec = json!({"group": "example.io", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"}, "versions": versions});
    let crd = json!({"metadata": {"name": "widgets.example.io"}, "spec": spec});
    member.plane().create(&CRDS, None, &crd).await;
}

async fn add_widget(member: &Member, version: &'static str, name: &str) {
    let widget =
        json!({"apiVersion": format!("example.io/{version}"), "kind": "Widget", "metadata": {"name": name}});
    member.plane().create(&widgets(version), None, &widget).await;
}

#[tokio::test]
async fn warns_about_a_cluster_that_does_not_synchronize_the_kind() {
    let (host, ..) = two_members().await;
    set_sync_resources(&host, "b", json!([{"group": "", "resources": ["namespaces"]}])).await;
    let advice = |entry: &str| {
        format!(
            "add {entry} to spec.syncResources of the ClusterSyncResources fleet-members (for all members of the fleet) or of a PediaCluster"
        )
    };
    let warning = format!(
        "b does not synchronize configmaps: {}",
        advice(r#"{group: "", resources: [configmaps]}"#)
    );
    host.await_warnings(CONFIG_MAPS_PATH, &[&warning]).await;
    host.await_warnings("resources/api/v1/namespaces", &[]).await;
    for (terms, searched) in [
        ("kind:cm", "1/2"),
        ("kind:ns", "2/2"),
        ("kind:cm+cluster:a,ghost", "1/2"),
    ] {
        let response = host
            .get(&format!("collectionresources/any?groups=*&q={terms}"))
            .await;
        assert_eq!(
            meta::annotation(&response.body, "search.tombolo.io/searched-clusters"),
            Some(searched),
            "{response:?}"
        );
    }
    for path in [
        "collectionresources/any?groups=*&q=kind:ing",
        "resources/apis/networking.k8s.io/v1/ingresses",
    ] {
        let message = host.get(path).await.body["message"].take();
        let advice = advice(r#"{group: "networking.k8s.io", resources: [ingresses]}"#);
        assert!(message.as_str().unwrap().ends_with(&advice), "{message}");
    }
}

#[tokio::test]
async fn warns_about_a_cluster_that_prunes_a_queried_field() {
    let (host, ..) = two_members().await;
    let entry = json!({"group": "", "resources": ["configmaps"], "pruneFields": ["metadata.labels"]});
    set_sync_resources(&host, "b", json!([entry])).await;
    let warning =
        "b does not store the field metadata.labels of configmaps: see pruneFields of its PediaCluster";
    host.await_warnings(&format!("{CONFIG_MAPS_PATH}?labelSelector=tier"), &[warning])
        .await;
    host.await_warnings(CONFIG_MAPS_PATH, &[]).await;
    let compared = host
        .get("collectionresources/any?resources=/v1/configmaps&compare=true&clusters=a,b,ghost")
        .await;
    assert_eq!(
        compared.body["clusters"],
        json!({"complete": ["a"], "incomplete": ["b", "ghost"]})
    );
}

#[tokio::test]
async fn history_survives_a_change_of_the_stored_version() {
    let (host, a, _) = two_members().await;
    install_crd(&a, &["v1", "v1beta1"]).await;
    let store = async |version: &str| {
        let entry = json!({"group": "example.io", "resources": ["widgets"], "versions": [version]});
        set_sync_resources(&host, "a", json!([entry])).await;
    };
    let await_history = async |version: &str, entries: usize| {
        let path = format!(
            "collectionresources/any?clusters=a&resources=example.io/{version}/widgets&changedSince=1h"
        );
        eventually(async || {
            let response = host.get(&path).await;
            let has_started = response
                .warnings
                .first()
                .is_some_and(|it| it.contains(": since "));
            let exists = has_started
                && response.body["items"]
                    .as_array()
                    .is_some_and(|it| it.len() == entries);
            exists.then_some(()).ok_or_else(|| format!("{response:?}"))
        })
        .await;
    };
    store("v1beta1").await;
    await_history("v1beta1", 0).await;
    add_widget(&a, "v1", "w").await;
    await_history("v1beta1", 1).await;
    store("v1").await;
    await_history("v1", 1).await;
}

#[tokio::test]
async fn a_custom_kind_without_a_webhook_is_served_once_in_each_version() {
    let (host, a, b) = two_members().await;
    install_crd(&a, &["v1", "v1beta1", "v1alpha1"]).await;
    install_crd(&b, &["v1beta1"]).await;
    add_widget(&a, "v1", "new").await;
    add_widget(&b, "v1beta1", "old").await;
    for cluster in ["a", "b"] {
        let entry = json!({"group": "example.io", "resources": ["widgets"], "versions": ["v1", "v1beta1"]});
        set_sync_resources(&host, cluster, json!([entry])).await;
    }
    for version in ["v1", "v1beta1", "v1alpha1"] {
        let path = format!("resources/apis/example.io/{version}/widgets");
        host.await_names(&path, "a//new b//old").await;
        host.await_warnings(&path, &[]).await;
        let items = host.get(&path).await.body["items"].take();
        let expected = format!("example.io/{version}");
        assert_eq!(
            [&items[0]["apiVersion"], &items[1]["apiVersion"]],
            [&expected, &expected]
        );
    }
    let unknown = host
        .get("collectionresources/any?groups=example.io&q=cluster:a+OR+cluster:nosuch")
        .await;
    assert!(unknown.warnings[0].contains("nosuch"), "{unknown:?}");
    let older = host
        .get("collectionresources/any?groups=example.io&q=.apiVersion:*beta1")
        .await;
    assert_eq!(older.names(), "b//old");
    let searched = "only the newest is searched: widgets.example.io v1";
    assert!(
        older.warnings.iter().any(|it| it.ends_with(searched)),
        "{older:?}"
    );
    let counted = host
        .get("collectionresources/any?groups=example.io&countBy=cluster")
        .await;
    let once = |cluster| json!({"values": [cluster], "count": 1});
    assert_eq!(
        counted.body["counts"],
        json!([once("a"), once("b")]),
        "{counted:?}"
    );
    let compared = host
        .get("collectionresources/any?resources=example.io/v1/widgets&compare=true")
        .await;
    assert_eq!(compared.names(), "a//new b//old");
    assert_eq!(compared.body["items"][1]["apiVersion"], "example.io/v1");
    let fetched = host
        .get("resources/clusters/a/apis/example.io/v1alpha1/widgets/new")
        .await;
    assert_eq!(fetched.body["apiVersion"], "example.io/v1alpha1");

    let path = format!("{API_PREFIX}/resources/apis/example.io/v1/widgets?watch=1&sendInitialEvents=false");
    let watch =
        host.plane
            .client
            .watch_path(&path, ResponseFormat::Objects, std::time::Duration::from_mins(1));
    let mut events = watch.await.unwrap();
    add_widget(&b, "v1beta1", "later").await;
    let Some(Ok(WatchEvent::Added(added))) = events.next().await else {
        panic!("expected an ADDED event");
    };
    assert_eq!(
        (key(&added).as_str(), &added["apiVersion"]),
        ("b//later", &json!("example.io/v1"))
    );
}

#[tokio::test]
async fn a_crd_that_is_recreated_with_another_kind_is_listed_again() {
    let (host, member) = (Host::start().await, Member::start().await);
    install_crd(&member, &["v1"]).await;
    add_widget(&member, "v1", "old").await;
    host.import("a", &member).await;
    set_sync_resources(
        &host,
        "a",
        json!([{"group": "example.io", "resources": ["widgets"]}]),
    )
    .await;
    let path = "resources/apis/example.io/v1/widgets";
    host.await_names(path, "a//old").await;

    let (plane, name) = (member.plane(), "widgets.example.io");
    let mut spec = plane.get(&CRDS, None, name).await["spec"].take();
    spec["names"] = json!({"plural": "widgets", "kind": "Gadget"});
    let crd = json!({"metadata": {"name": name}, "spec": spec});
    let options = k8s_client::DeleteOptions::default();
    plane.client.delete(&CRDS, None, name, &options).await.unwrap();
    let gadgets = ApiResource::cluster("example.io", "v1", "widgets", "Gadget");
    for (resource, mut object) in [(CRDS, crd), (gadgets, json!({"metadata": {"name": "new"}}))] {
        (object["apiVersion"], object["kind"]) = (json!(resource.api_version()), json!(resource.kind));
        let create = async || plane.client.create(&resource, None, &object).await;
        crate::fleet::eventually(async || create().await.map_err(|error| error.to_string())).await;
    }
    crate::fleet::eventually(async || {
        let response = host.get(path).await;
        let kinds = (&response.body["kind"], &response.body["items"][0]["kind"]);
        let is_new = kinds == (&json!("GadgetList"), &json!("Gadget")) && response.names() == "a//new";
        is_new.then_some(()).ok_or_else(|| format!("{response:?}"))
    })
    .await;
}

#[tokio::test]
async fn an_unstorable_object_is_reported_until_fixed_or_deleted() {
    const WIDGETS: &str = "resources/apis/example.io/v1/widgets";
    let (mut host, member) = (Host::start().await, Member::start().await);
    install_crd(&member, &["v1"]).await;
    add_widget(&member, "v1", "w").await;
    host.import("a", &member).await;
    set_sync_resources(
        &host,
        "a",
        json!([{"group": "example.io", "resources": ["widgets"]}]),
    )
    .await;
    host.await_names(WIDGETS, "a//w").await;
    let set_spec = async |name: &str, spec: &str| {
        member
            .plane()
            .patch(&widgets("v1"), None, name, &json!({"spec": spec}))
            .await
    };
    set_spec("w", crate::fleet::TOO_DEEP).await;
    let warning = ["a has widgets.example.io that cannot be stored (1): w"];
    host.await_warnings(WIDGETS, &warning).await;
    assert_eq!(host.get(WIDGETS).await.names(), "");

    // After a restart, a relist finds the unstorable object again.
    host.stop_sync().await;
    add_widget(&member, "v1", "x").await;
    set_spec("x", crate::fleet::TOO_DEEP).await;
    host.start_sync();
    host.await_warnings(
        WIDGETS,
        &["a has widgets.example.io that cannot be stored (2): w x"],
    )
    .await;
    host.await_condition_reason("a", "ResourcesSynced", "ObjectsNotStored")
        .await;
    member.plane().delete(&widgets("v1"), None, "x").await;
    host.await_warnings(WIDGETS, &warning).await;
    set_spec("w", "flat").await;
    host.await_warnings(WIDGETS, &[]).await;
    host.await_names(WIDGETS, "a//w").await;
}

#[tokio::test]
async fn an_oversized_object_does_not_block_sync() {
    let (host, a, _) = two_members().await;
    let large = json!({"data": {"a": crate::fleet::TOO_LARGE}});
    a.plane().patch(&CONFIG_MAPS, Some("db"), "only", &large).await;
    a.put_config_map("web", "later", "back").await;
    let (warnings, stored): (&[&str], _) = match host.catalog.max_object_bytes() {
        usize::MAX => (&[], "a/db/only"),
        _ => (&["a has configmaps that cannot be stored (1): db/only"], ""),
    };
    let later = format!("{CONFIG_MAPS_PATH}?names=later");
    host.await_names(&later, "a/web/later").await;
    host.await_warnings(&later, warnings).await;
    assert_eq!(
        host.get(&format!("{CONFIG_MAPS_PATH}?names=only&onlyMetadata=true"))
            .await
            .names(),
        stored
    );
}

#[tokio::test]
async fn responses_warn_immediately_after_a_restore_despite_new_writes() {
    for writes in [0, 3] {
        let (mut host, ..) = two_members().await;
        host.stop_sync().await;
        host.config.health_period = std::time::Duration::from_mins(1);
        host.restart_api(crate::fleet::AccessRules(Vec::new()));
        host.await_warnings(CONFIG_MAPS_PATH, &[]).await;
        let (stream, _) = host.catalog.streams(None).await.unwrap().remove(0);
        host.execute(
            "DELETE FROM search_objects WHERE sequence = (SELECT sequence FROM search_state); \
             UPDATE search_state SET sequence = sequence - 1",
        )
        .await;
        if writes > 0 {
            let put = |n| {
                Change::Put(
                    catalog::ObjectRecord::new(&json!({"metadata": {"name": format!("n{n}")}})).unwrap(),
                )
            };
            let batch = Batch {
                stream,
                kind: "ConfigMap".into(),
                changes: (0..writes).map(put).collect(),
                cursor: None,
                expected_cursor: None,
                history: None,
            };
            host.catalog.write(batch).await.unwrap();
        }
        for extra_parameters in ["", "&countBy=cluster", "&changedSince=1h"] {
            let response = host
                .get(&format!(
                    "collectionresources/any?groups=*&q=kind:cm{extra_parameters}"
                ))
                .await;
            let searched = meta::annotation(&response.body, "search.tombolo.io/searched-clusters");
            assert!(
                searched == Some("0/2") && response.warnings.concat().contains("restored"),
                "{response:?}"
            );
        }
    }
}

#[tokio::test]
async fn relists_after_a_database_restore_even_if_the_member_is_idle() {
    let (host, ..) = two_members().await;
    let (stream, cursor) = host.catalog.streams(Some("a")).await.unwrap().remove(0);
    let restored = Batch {
        stream,
        kind: "ConfigMap".into(),
        changes: vec![
            Change::Delete {
                namespace: "db".into(),
                name: "only".into(),
            },
            Change::Put(
                catalog::ObjectRecord::new(&json!({"metadata": {"namespace": "db", "name": "deleted"}}))
                    .unwrap(),
            ),
        ],
        cursor: Some(Cursor {
            resource_version: "1".into(),
            ..cursor
        }),
        expected_cursor: None,
        history: None,
    };
    assert_eq!(host.catalog.write(restored).await.unwrap().deleted, 1);
    host.await_names(CONFIG_MAPS_PATH, "a/db/only a/web/same b/web/same")
        .await;
    host.await_warnings(CONFIG_MAPS_PATH, &[]).await;
}

#[tokio::test]
async fn included_namespaces_are_listed_separately_and_unmatched_entries_are_reported() {
    let (mut host, a, _) = two_members().await;
    a.plane().create_namespaces(&["other"]).await;
    a.put_config_map("other", "left-out", "back").await;
    host.await_names(
        &format!("{CONFIG_MAPS_PATH}?namespaces=other"),
        "a/other/left-out",
    )
    .await;
    let entries = json!([
        {"group": "", "resources": ["configmaps"], "includeNamespaces": ["web", "db", "wbe"], "excludeNamespaces": ["kube-.*", "oth*"], "excludeResources": ["secrets"]},
        {"group": "apps/v1", "resources": ["deployments"]},
    ]);
    set_sync_resources(&host, "a", entries).await;
    let status = host
        .await_condition_reason("a", "ResourcesSynced", "UnknownResource")
        .await["status"]
        .take();
    assert_eq!(
        status["unmatched"],
        "deployments.apps/v1,excludeResources=secrets,excludeNamespaces=kube-.*,includeNamespaces=wbe"
    );
    a.put_config_map("db", "later", "back").await;
    host.await_names(CONFIG_MAPS_PATH, "a/db/later a/db/only a/web/same b/web/same")
        .await;

    host.stop_sync().await;
    a.requests.lock().unwrap().clear();
    a.plane().delete(&CONFIG_MAPS, Some("web"), "same").await;
    host.start_sync();
    host.await_names(CONFIG_MAPS_PATH, "a/db/later a/db/only b/web/same")
        .await;
    let is_relist_or_all_namespaces =
        |uri: &&String| uri.contains("limit=3") || uri.contains("/v1/configmaps");
    assert_eq!(
        a.requests
            .lock()
            .unwrap()
            .iter()
            .find(is_relist_or_all_namespaces),
        None
    );
    eventually(async || {
        let warnings = host
            .get(&format!("{CONFIG_MAPS_PATH}?namespaces=other"))
            .await
            .warnings
            .concat();
        warnings
            .starts_with("a does not synchronize configmaps in the namespace other")
            .then_some(())
            .ok_or(warnings)
    })
    .await;
}

#[tokio::test]
async fn field_selectors_match_the_same_objects_as_in_the_member() {
    let (host, member) = (Host::start().await, Member::start().await);
    let pod = json!({"containers": [{"name": "c", "image": "i"}], "restartPolicy": "Never"});
    let mut scheduled_pod = pod.clone();
    (scheduled_pod["nodeName"], scheduled_pod["hostNetwork"]) = (json!("x"), json!(true));
    let subject = json!({"namespace": "web"});
    let kinds = [
        (
            ApiResource::namespaced("", "v1", "pods", "Pod"),
            json!([{"spec": pod}, {"spec": scheduled_pod}]),
        ),
        (
            ApiResource::cluster("", "v1", "nodes", "Node"),
            json!([{}, {"spec": {"unschedulable": true}}]),
        ),
        (
            ApiResource::namespaced("batch", "v1", "jobs", "Job"),
            json!([{"spec": {"template": {"spec": pod}}}]),
        ),
        (
            ApiResource::namespaced("", "v1", "events", "Event"),
            json!([{"involvedObject": subject, "source": {"component": "x"}, "reportingComponent": "y"}, {"involvedObject": subject, "reportingComponent": "x"}]),
        ),
    ];
    for (resource, objects) in &kinds {
        for (number, mut object) in machinery::json::items(objects).cloned().enumerate() {
            object["metadata"] = json!({"name": format!("o{number}")});
            member
                .plane()
                .create(resource, resource.namespaced.then_some("web"), &object)
                .await;
        }
    }
    host.import("a", &member).await;
    let entries = kinds
        .iter()
        .map(|(it, _)| json!({"group": it.group, "resources": [it.plural]}));
    set_sync_resources(&host, "a", entries.collect()).await;
    for (resource, _) in &kinds {
        let descriptor = kube_http::resource::builtin::find(&resource.group, "v1", &resource.plural).unwrap();
        for field in &descriptor.selectable {
            for test in ["=", "!=", "=x", "=false", "!=false", "=0"] {
                let path = resource.path(None, None)
                    + &k8s_client::query_string(&[("fieldSelector", &format!("{field}{test}"))]);
                let live = member.plane().client.get_path(&path).await.unwrap();
                let name = |it| format!("a/{}/{}", meta::namespace(it), meta::name(it));
                let names: Vec<String> = machinery::json::items(&live["items"]).map(name).collect();
                host.await_names(&format!("resources{path}"), &names.join(" "))
                    .await;
            }
        }
    }
}
