//! Policies and lifecycles on a control plane.

use k8s_client::{DeleteOptions, Patch, Propagation};
use machinery::{ApiResource, meta};
use search_api::{IMPORT_POLICIES, LIFECYCLES, PEDIA_CLUSTERS};
use serde_json::{Value, json};

use crate::fixture::{Fixture, SECRETS, TEMPLATE, USER, base64, policy};

const RECONCILED: &str = "Reconciling=True/ReconcileSourceResourceAndLifecycle";
const FAILED: &str = "Reconciling=False/FailedReconcile";

/// Starts a fixture with the policy `p` and the Secret `a`.
async fn fixture_with(changes: Value) -> Fixture {
    let fixture = Fixture::start().await;
    fixture.add_secret("a", json!({"token": "one"})).await;
    fixture.add_policy(&policy("p", changes)).await;
    fixture
}

fn labels(labels: Value) -> Value {
    json!({"metadata": {"labels": labels}})
}

#[tokio::test(start_paused = true)]
async fn only_fields_whose_rendering_changes_are_updated() {
    let template = |spec: &str, labels: &str| json!({"template": format!("{TEMPLATE}  {spec}\nmetadata: {{labels: {labels}}}")});
    let tier = "a.io/tier: 't{{ .source.metadata.labels.tier }}'";
    let first = template(
        "syncResourcesRefName: old",
        &format!("{{{tier}, kept: a, dropped: a}}"),
    );
    let fixture = fixture_with(first).await;
    fixture.all_objects().await;
    let edited_resources = json!([{"group": "apps", "resources": ["deployments"]}]);
    let edit = json!({
        "metadata": {"labels": {"kept": "mine", "added": "mine"}},
        "spec": {"syncResources": edited_resources, "tokenData": base64("mine"), "keyData": base64("mine")},
    });
    fixture.patch(&PEDIA_CLUSTERS, None, "p-a", &edit).await;
    fixture
        .await_cluster_field("p-a", "tokenData", &base64("one"))
        .await;

    fixture.edit_secret("a", labels(json!({"tier": "1"}))).await;
    fixture
        .edit_policy(
            "p",
            template("shardingName: east", &format!("{{{tier}, kept: a}}")),
        )
        .await;
    let cluster = fixture.all_objects().await.pop().unwrap();
    assert_eq!(
        cluster["spec"],
        json!({"apiserver": "https://a", "tokenData": base64("one"), "syncResources": edited_resources, "shardingName": "east"})
    );
    assert_eq!(
        cluster["metadata"]["labels"],
        json!({"a.io/tier": "t1", "kept": "mine", "added": "mine"})
    );

    for (template, resources) in [
        (
            TEMPLATE.replace("pods", "nodes"),
            json!([{"group": "", "resources": ["nodes"]}]),
        ),
        ("spec: {apiserver: 'https://b'}".to_owned(), json!([])),
    ] {
        fixture.edit_policy("p", json!({"template": template})).await;
        let cluster = fixture.all_objects().await.pop().unwrap();
        assert_eq!(cluster["spec"]["syncResources"], resources);
        assert_eq!(cluster["metadata"]["labels"], json!({"added": "mine"}));
    }
    fixture.delete(&PEDIA_CLUSTERS, None, "p-a").await;
    fixture.await_cluster_field("p-a", "apiserver", "https://b").await;
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_alone_changes_no_cluster() {
    let mut fixture = fixture_with(json!({})).await;
    fixture.all_objects().await;
    fixture.stop().await;
    let legacy_status = json!({"status": {"renderedFields": null}});
    fixture
        .client
        .patch(
            &LIFECYCLES,
            None,
            "p-a",
            Some("status"),
            Patch::Merge,
            &legacy_status,
        )
        .await
        .unwrap();
    fixture
        .patch(
            &PEDIA_CLUSTERS,
            None,
            "p-a",
            &json!({"spec": {"syncResources": []}}),
        )
        .await;
    let before = fixture.cluster("p-a").await;
    fixture.run(import::Config::default());
    assert_eq!(fixture.all_objects().await.last(), Some(&before));

    fixture
        .edit_policy(
            "p",
            json!({"template": TEMPLATE.to_owned() + "  shardingName: east"}),
        )
        .await;
    let cluster = fixture.await_cluster_field("p-a", "shardingName", "east").await;
    assert_eq!(cluster["spec"]["syncResources"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_deletion_condition_ignores_missing_unused_references() {
    let reference = |key: &str, name: &str| json!({"key": key, "group": "", "resource": "secrets", "namespaceTemplate": "default", "nameTemplate": name});
    let references = json!([
        reference("lost", "lost"),
        reference("kept", "kept"),
        reference(
            "chained",
            "{{ .references.lost.metadata.name | default \"kept\" }}"
        ),
    ]);
    let fixture = Fixture::start().await;
    fixture.add_secret("a", json!({"token": "one"})).await;
    fixture.add_secret("lost", json!({"state": "live"})).await;
    fixture.add_secret("kept", json!({})).await;
    let cases = [
        (".source.metadata.labels.gone", true),
        (".references.kept.metadata.labels.gone", true),
        ("or .source.metadata.labels.gone .references.lost.data.gone", true),
        ("not .references.lost.data.state", false),
        ("not .references.lost", false),
        ("not (hasKey .references \"lost\")", false),
        ("not (index .references \"lost\")", false),
        ("not .references.chained.data.state", false),
    ];
    for (index, (condition, _)) in cases.iter().enumerate() {
        let changes =
            json!({"references": references, "deletionCondition": format!("{{{{ {condition} }}}}")});
        fixture.add_policy(&policy(&format!("p{index}"), changes)).await;
    }
    assert_eq!(fixture.names(&PEDIA_CLUSTERS).await.len(), cases.len());
    fixture.delete(&SECRETS, Some("default"), "lost").await;
    assert_eq!(fixture.names(&PEDIA_CLUSTERS).await.len(), cases.len());
    for name in ["a", "kept"] {
        fixture.edit_secret(name, labels(json!({"gone": "true"}))).await;
    }
    let remaining = fixture.names(&PEDIA_CLUSTERS).await;
    for (index, (condition, is_deleted)) in cases.into_iter().enumerate() {
        assert_eq!(
            !remaining.contains(&format!("p{index}-a")),
            is_deleted,
            "{condition}"
        );
    }
    fixture
        .await_lifecycle_condition("p0-a", "Created=False/DeletionConditionMet")
        .await;
    fixture
        .await_lifecycle_condition("p3-a", "Updating=False/ReferenceResourceNotFound")
        .await;
}

#[tokio::test(start_paused = true)]
async fn an_updation_template_or_the_whole_template_replaces_the_default_update() {
    let updation = "metadata: {labels: {tier: '{{ .source.metadata.labels.tier }}'}}";
    let fixture = fixture_with(json!({"updationTemplate": updation})).await;
    fixture.cluster("p-a").await;
    let edit = json!({"metadata": {"labels": {"tier": "gold"}}, "stringData": {"token": "two"}});
    fixture.edit_secret("a", edit).await;
    let cluster = fixture
        .await_object(&PEDIA_CLUSTERS, None, "p-a", |cluster| {
            meta::label(cluster, "tier") == Some("gold")
        })
        .await;
    assert_eq!(cluster["spec"]["tokenData"], base64("one"));

    let changes = json!({"updationTemplate": null, "updateWithTemplate": true, "template": TEMPLATE.replace("pods", "nodes")});
    fixture.edit_policy("p", changes).await;
    let cluster = fixture
        .await_cluster_field("p-a", "tokenData", &base64("two"))
        .await;
    assert_eq!(
        cluster["spec"]["syncResources"],
        json!([{"group": "", "resources": ["nodes"]}])
    );
}

#[tokio::test(start_paused = true)]
async fn current_objects_are_not_rewritten_even_after_a_restart() {
    let extra_fields = "  unknown: 1\n  caData: ''\n  syncAllCustomResources: false\n  shardingName: s{{ randAlpha 8 }}\nmetadata: {labels: {}}";
    let mut fixture =
        fixture_with(json!({"updateWithTemplate": true, "template": TEMPLATE.to_owned() + extra_fields}))
            .await;
    let before = fixture.all_objects().await;
    assert_eq!(before.len(), 3);
    assert_eq!(meta::generation(&before[2]), 1);
    fixture.stop().await;
    fixture.run(import::Config::default());
    assert_eq!(fixture.all_objects().await, before);
    let events = fixture.events().await;
    assert!(
        matches!(&events[..], [only] if only.contains("PediaClusterCreated")),
        "{events:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_deletion_condition_deletes_the_cluster_and_blocks_creation() {
    let fixture = fixture_with(json!({"deletionCondition": "{{ .source.metadata.labels.gone }}"})).await;
    fixture.cluster("p-a").await;
    fixture.edit_secret("a", labels(json!({"gone": "true"}))).await;
    fixture
        .await_lifecycle_condition("p-a", "Created=False/DeletionConditionMet")
        .await;
    assert!(fixture.names(&PEDIA_CLUSTERS).await.is_empty());
    fixture.edit_secret("a", labels(json!({"gone": null}))).await;
    fixture
        .await_lifecycle_condition("p-a", "Created=True/PediaClusterCreated")
        .await;
}

#[tokio::test(start_paused = true)]
async fn an_existing_cluster_gets_credentials_and_is_deleted_only_by_opt_in() {
    let fixture = Fixture::start().await;
    let existing =
        json!({"metadata": {"name": "p-a"}, "spec": {"tokenData": base64("mine"), "syncResources": []}});
    fixture.create(&PEDIA_CLUSTERS, None, &existing).await;
    fixture
        .add_policy(&policy("p", json!({"deletionCondition": "true"})))
        .await;
    fixture.add_secret("a", json!({"token": "one"})).await;
    fixture
        .await_lifecycle_condition("p-a", "Created=True/PediaClusterExisted")
        .await;
    let cluster = fixture
        .await_cluster_field("p-a", "tokenData", &base64("one"))
        .await;
    assert!(meta::owner_references(&cluster).is_empty());
    fixture.delete(&SECRETS, Some("default"), "a").await;
    assert!(fixture.names(&LIFECYCLES).await.is_empty());
    assert_eq!(fixture.names(&PEDIA_CLUSTERS).await, ["p-a"]);

    fixture.add_secret("a", json!({"token": "one"})).await;
    fixture.edit_policy("p", json!({"deleteUnowned": true})).await;
    fixture.await_deleted(&PEDIA_CLUSTERS, None, "p-a").await;
}

#[tokio::test(start_paused = true)]
async fn no_template_error_deletes_a_cluster() {
    // This template fails for an object without labels.
    let broken = r#"{{ eq (index .source.metadata.labels "import") "yes" }}"#;
    let reference = json!([{"key": "r", "group": "", "resource": "secrets", "nameTemplate": broken}]);
    for (changes, on_policy, expected) in [
        (json!({"source": {"selectorTemplate": broken}}), true, FAILED),
        (json!({"nameTemplate": broken}), true, FAILED),
        (
            json!({"nameTemplate": "Upper"}),
            true,
            "Reconciling=False/InvalidLifecycleName",
        ),
        (
            json!({"nameTemplate": "{{"}),
            true,
            "Validated=False/FailedParseLifecycleName",
        ),
        (
            json!({"references": reference}),
            false,
            "Updating=False/FailedReferenceResourceParse",
        ),
        (
            json!({"template": broken}),
            false,
            "Updating=False/FailedResolveAndDecodePediaCluster",
        ),
        (
            json!({"deletionCondition": broken}),
            false,
            "Updating=False/FailedDeletionCondition",
        ),
    ] {
        let fixture = fixture_with(json!({})).await;
        let cluster = fixture.cluster("p-a").await;
        fixture.edit_policy("p", changes).await;
        let message = if on_policy {
            fixture.await_policy_condition("p", expected).await
        } else {
            fixture.await_lifecycle_condition("p-a", expected).await
        };
        assert!(message.contains("spec."), "{message}");
        assert_eq!(fixture.all_objects().await.last(), Some(&cluster), "{expected}");
        fixture.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn credentials_stay_current_while_the_policy_is_invalid() {
    let fixture = fixture_with(json!({})).await;
    fixture.cluster("p-a").await;
    fixture
        .edit_policy("p", json!({"template": "{{ nonsense }}"}))
        .await;
    fixture
        .await_policy_condition("p", "Validated=False/InvalaidPolicy")
        .await;
    fixture
        .edit_secret("a", json!({"stringData": {"token": "two"}}))
        .await;
    fixture
        .await_cluster_field("p-a", "tokenData", &base64("two"))
        .await;
}

#[tokio::test(start_paused = true)]
async fn labels_select_sources_and_gate_creation() {
    let has = |label: &str| {
        format!(r#"{{{{ if eq (get .source.metadata.labels "{label}") "yes" }}}} TRUE {{{{ end }}}}"#)
    };
    let fixture = fixture_with(
        json!({"source": {"selectorTemplate": has("import")}, "creationCondition": has("search")}),
    )
    .await;
    fixture.await_policy_condition("p", RECONCILED).await;
    assert!(fixture.names(&LIFECYCLES).await.is_empty());
    fixture.edit_secret("a", labels(json!({"import": "yes"}))).await;
    fixture
        .await_lifecycle_condition("p-a", "Created=False/WaitCreationCondition")
        .await;
    assert!(fixture.names(&PEDIA_CLUSTERS).await.is_empty());
    fixture.edit_secret("a", labels(json!({"search": "yes"}))).await;
    fixture.cluster("p-a").await;
    fixture.edit_secret("a", labels(json!({"import": "no"}))).await;
    fixture.await_deleted(&PEDIA_CLUSTERS, None, "p-a").await;
}

#[tokio::test(start_paused = true)]
async fn the_first_policy_and_oldest_source_win_a_name_conflict() {
    let fixture = fixture_with(json!({"nameTemplate": "same"})).await;
    let first = fixture.all_objects().await;
    fixture
        .add_policy(&policy(
            "q",
            json!({"nameTemplate": "same", "template": "spec: {}"}),
        ))
        .await;
    let message = fixture.await_policy_condition("q", FAILED).await;
    assert_eq!(
        message,
        r#"source default/a: lifecycle "same" is already owned by ClusterImportPolicy "p""#
    );
    fixture.add_secret("0", json!({"token": "two"})).await;
    let message = fixture.await_policy_condition("p", FAILED).await;
    assert_eq!(
        message,
        r#"source default/0: the name "same" is taken by source default/a"#
    );
    assert_eq!(fixture.all_objects().await[2..], first[1..]);

    fixture
        .edit_policy("p", json!({"nameTemplate": "new-{{ .source.metadata.name }}\n"}))
        .await;
    assert_eq!(fixture.names(&PEDIA_CLUSTERS).await, ["new-0", "new-a", "same"]);
    assert_eq!(
        meta::controller(&fixture.get(&LIFECYCLES, None, "same").await)
            .unwrap()
            .name,
        "q"
    );
}

#[tokio::test(start_paused = true)]
async fn recovers_once_a_missing_crd_and_permission_are_added() {
    const SITES: ApiResource = ApiResource::cluster("example.io", "v2", "sites", "Site");
    let source = json!({"group": "example.io", "resource": "site", "versions": ["v1", "v2"], "selectorTemplate": null});
    let fixture = fixture_with(json!({"source": source})).await;
    fixture
        .await_policy_condition("p", "Validated=False/FailedNegotiateSourceResource")
        .await;
    fixture.install_crd(&SITES).await;
    fixture
        .create(&SITES, None, &json!({"metadata": {"name": "x"}}))
        .await;
    let message = fixture
        .await_policy_condition("p", "Reconciling=False/FailedListSourceResources")
        .await;
    assert!(
        message.contains("--verb=list,watch --resource=sites.example.io"),
        "{message}"
    );
    assert!(message.ends_with(&format!("--user={USER}")), "{message}");
    fixture.grant_read_access(&SITES).await;
    fixture.cluster("p-x").await;
    fixture.await_policy_condition("p", RECONCILED).await;
}

#[tokio::test(start_paused = true)]
async fn deleting_a_policy_cascades_unless_it_orphans() {
    let fixture = fixture_with(json!({})).await;
    let cluster = fixture.cluster("p-a").await;
    let orphan = DeleteOptions {
        propagation: Some(Propagation::Orphan),
        ..DeleteOptions::background()
    };
    fixture
        .client
        .delete(&IMPORT_POLICIES, None, "p", &orphan)
        .await
        .unwrap();
    fixture
        .await_lifecycle_condition("p-a", "Updating=False/OrphanLifecycle")
        .await;
    fixture.await_deleted(&IMPORT_POLICIES, None, "p").await;

    // Simulate the objects that Clusterpedia leaves behind.
    let mut adopter = policy("p", json!({}));
    adopter["metadata"]["finalizers"] = json!(["clusterpedia.io/cluster-import-policy-controller"]);
    let finalizer =
        json!({"metadata": {"finalizers": ["clusterpedia.io/pediacluster-lifecycle-controller"]}});
    fixture.patch(&LIFECYCLES, None, "p-a", &finalizer).await;
    fixture.add_policy(&adopter).await;
    fixture
        .await_lifecycle_condition("p-a", "Updating=True/PediaClusterUpdated")
        .await;
    assert_eq!(fixture.cluster("p-a").await, cluster);
    fixture.delete(&IMPORT_POLICIES, None, "p").await;
    assert_eq!(fixture.all_objects().await, Vec::<Value>::new());
}

#[tokio::test(start_paused = true)]
async fn cluster_validation_errors_omit_field_values() {
    let template = TEMPLATE.to_owned() + "metadata: {labels: {a: '{{ .source.data.token }}!'}}";
    let fixture = fixture_with(json!({"template": template})).await;
    let message = fixture
        .await_lifecycle_condition("p-a", "Created=False/CreationFailure")
        .await;
    assert!(
        message.contains("metadata.labels") && !message.contains(&base64("one")),
        "{message}"
    );
}
