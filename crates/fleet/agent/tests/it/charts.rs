//! Tests that no install, upgrade or failed uninstall of a chart deletes what must stay.

use std::sync::Arc;

use fleet_api::annotations::ORIGIN;
use fleet_api::apps::{DESCRIPTIONS, HELM_RELEASES};
use fleet_api::kubernetes::{self, SECRETS};
use fleet_api::{finalizers, retention, secret};
use futures::future::BoxFuture;
use helm::{Error, Helm, Invocation, Model, Verdict, Write};
use helm_plan::spec::Target;
use helm_plan::stored::{self, StoredRevision};
use helm_plan::{markers, ownership};
use k8s_client::{Client, DeleteOptions, ListOptions, Patch};
use machinery::meta::{self, OwnerReference};
use machinery::{ApiResource, patch};
use serde_json::{Value, json};

use crate::harness::{Agent, Fixture, NAMESPACE, namespace};

const DEFAULT: Option<&str> = Some("default");

fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "default", "name": name}})
}

fn claim() -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"namespace": "default", "name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    })
}

fn resource(object: &Value) -> &'static ApiResource {
    kubernetes::ALL
        .iter()
        .find(|it| it.kind == meta::kind(object))
        .unwrap()
}

fn target(name: &str) -> Target {
    Target {
        namespace: "default".to_owned(),
        name: name.to_owned(),
    }
}

/// Returns an object with the metadata that Helm gives it.
fn owned_by(release: &str, object: &Value) -> Value {
    let (mut object, mut marks) = (
        object.clone(),
        ownership::take_patch(&Value::Null, &target(release), ""),
    );
    meta::ensure_annotations(&mut marks).retain(|key, _| key.starts_with("meta.helm.sh/"));
    patch::merge_patch(&mut object, &marks);
    object
}

/// Returns a revision of the chart, which renders its value `objects`.
fn revision(name: &str, number: i64, status: &str, values: &Value) -> Value {
    let documents = machinery::json::items(&values["objects"]).map(|it| format!("---\n{it}\n"));
    let record = json!({
        "version": number, "namespace": "default", "config": values, "manifest": String::from_iter(documents),
        "info": {"status": status}, "chart": {"metadata": {"name": "chart", "version": "1.0.0"}},
    });
    json!({
        "apiVersion": "v1", "kind": "Secret", "data": {"release": stored::pack(&record)},
        "metadata": {
            "name": format!("{name}.v{number}"),
            "labels": {"owner": "helm", "name": name, "version": number.to_string(), "status": status},
        },
    })
}

async fn live(member: &Client, object: &Value) -> Option<Value> {
    let live = member
        .get_opt(resource(object), DEFAULT, meta::name(object))
        .await;
    live.unwrap().filter(|it| !meta::is_deleting(it))
}

async fn newest(member: &Client, name: &str) -> Option<StoredRevision> {
    let options = ListOptions::labels(stored::selector(&target(name)));
    StoredRevision::newest(member.list_all(&SECRETS, DEFAULT, &options).await.unwrap().items).unwrap()
}

/// Installs and upgrades in Helm's order. Every uninstall fails once it has recorded its start.
struct FakeHelm;

impl Model for FakeHelm {
    fn execute<'a>(&'a self, invocation: Invocation<'a>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { run(invocation).await.map_err(|it| Error::Failed(it.to_owned())) })
    }
}

async fn run(invocation: Invocation<'_>) -> Result<(), &'static str> {
    let Invocation {
        arguments,
        cluster,
        admission,
        ..
    } = invocation;
    let name = arguments.iter().skip_while(|it| *it != "--").nth(1).unwrap();
    let before = newest(cluster, name).await;
    let origin = before
        .as_ref()
        .and_then(|it| meta::label(&it.secret, ORIGIN))
        .unwrap_or(markers::CREATED);
    let labelled = |number, status, values: &Value| {
        let mut secret = revision(name, number, status, values);
        meta::set_label(&mut secret, ORIGIN, origin);
        secret
    };
    if let Some(before) = &before
        && invocation.content.is_none()
    {
        let begun = labelled(before.revision, "uninstalling", &before.values);
        let omitted = before.omitted();
        let begun = StoredRevision::from_secret(begun).unwrap();
        let mut begun = begun.without_objects(|it| omitted.contains(it)).unwrap();
        begun["metadata"]["annotations"] = before.secret["metadata"]["annotations"].clone();
        cluster
            .replace(&SECRETS, DEFAULT, meta::name(&begun), &begun)
            .await
            .unwrap();
        return Err("the hook has failed");
    }
    let values = invocation.content.unwrap().1;
    let deployed = before.as_ref().filter(|it| it.info.status == "deployed");
    let (old, new) = (
        deployed.map(StoredRevision::objects).unwrap_or_default(),
        machinery::json::list(&values["objects"]),
    );
    for object in new.iter().filter(|it| !old.contains(it)) {
        let is_foreign = live(cluster, object)
            .await
            .is_some_and(|it| !ownership::belongs_to(&it, &target(name)));
        if is_foreign && !arguments.iter().any(|it| it == "--take-ownership") {
            return Err("it exists and cannot be imported into the current release");
        }
    }
    let secret = labelled(
        before.as_ref().map_or(1, |it| it.revision + 1),
        "deployed",
        values,
    );
    if admission.review(Write::Revision(secret.clone())).await == Verdict::Refuse {
        return Err("refused");
    }
    for object in new {
        let (resource, object) = (resource(object), owned_by(name, object));
        let path = resource.path(DEFAULT, Some(meta::name(&object)));
        assert_eq!(admission.review(Write::Update(path)).await, Verdict::Allow);
        cluster.create_or_get(resource, DEFAULT, &object).await.unwrap();
        cluster
            .patch(
                resource,
                DEFAULT,
                meta::name(&object),
                None,
                Patch::Merge,
                &object,
            )
            .await
            .unwrap();
    }
    cluster.create(&SECRETS, DEFAULT, &secret).await.unwrap();
    let options = DeleteOptions::background();
    for object in old.iter().filter(|it| !new.contains(it)) {
        if let Some(live) = live(cluster, object).await
            && admission.review(Write::Delete(live)).await == Verdict::Allow
        {
            cluster
                .delete(resource(object), DEFAULT, meta::name(object), &options)
                .await
                .unwrap();
        }
    }
    if let Some(before) = &before {
        cluster
            .delete(&SECRETS, DEFAULT, meta::name(&before.secret), &options)
            .await
            .unwrap();
    }
    Ok(())
}

async fn start() -> (Fixture, Agent) {
    let mut fixture = Fixture::start().await;
    fixture.config.helm = Helm::modelled(Arc::new(FakeHelm));
    let agent = fixture.agent();
    fixture.approve("token-1").await;
    fixture.await_cluster(|_| true).await;
    (fixture, agent)
}

async fn put(fixture: &Fixture, resource: &ApiResource, object: &Value) -> Value {
    let (hub, name) = (&fixture.hub, meta::name(object));
    hub.create_or_get(resource, Some(NAMESPACE), object)
        .await
        .unwrap();
    let patch = json!({"spec": object["spec"]});
    hub.patch(resource, Some(NAMESPACE), name, None, Patch::Merge, &patch)
        .await
        .unwrap()
}

/// Writes the Description and the HelmReleases of charts with these objects, as the hub does.
async fn set_charts(fixture: &Fixture, charts: &[(&str, &[Value])]) {
    let spec = json!({"repo": "https://charts.example.com", "chart": "chart", "version": "1.0.0", "targetNamespace": "default"});
    let values = |objects: &[Value]| secret::encode(json!({"objects": objects}).to_string());
    let description = json!({
        "apiVersion": DESCRIPTIONS.api_version(), "kind": "Description", "metadata": {"name": "app-helm"},
        "spec": {
            "deployer": "Helm", "raw": Value::from_iter(charts.iter().map(|it| values(it.1))),
            "charts": Value::from_iter(charts.iter().map(|it| json!({"namespace": "foo", "name": it.0}))),
            "chartRaw": vec![secret::encode(json!({"spec": spec}).to_string()); charts.len()],
        },
    });
    let owner = OwnerReference::controller_of(&put(fixture, &DESCRIPTIONS, &description).await).to_value();
    for (name, objects) in charts {
        let mut release = json!({
            "apiVersion": HELM_RELEASES.api_version(), "kind": "HelmRelease", "spec": spec,
            "metadata": {"name": format!("app-helm-foo-{name}"), "finalizers": [finalizers::APP], "ownerReferences": [owner]},
        });
        patch::merge_patch(
            &mut release,
            &json!({"spec": {"releaseName": name, "overrides": values(objects)}}),
        );
        put(fixture, &HELM_RELEASES, &release).await;
    }
}

async fn await_status(fixture: &Fixture, text: &str) {
    let shows = |it: &Value| {
        it["status"]["observedGeneration"] == meta::generation(it) && it["status"].to_string().contains(text)
    };
    fixture
        .wait(&fixture.hub, &DESCRIPTIONS, Some(NAMESPACE), "app-helm", shows)
        .await;
}

async fn deploy(fixture: &Fixture, charts: &[(&str, &[Value])]) {
    set_charts(fixture, charts).await;
    await_status(fixture, "Success").await;
}

async fn uids(fixture: &Fixture, objects: &[Value]) -> Vec<Option<String>> {
    let mut uids = Vec::new();
    for object in objects {
        uids.push(
            live(&fixture.member, object)
                .await
                .map(|it| meta::uid(&it).to_owned()),
        );
    }
    uids
}

#[tokio::test(start_paused = true)]
async fn objects_move_between_the_charts_and_manifests_of_an_application_in_place() {
    let (fixture, agent) = start().await;
    let all = [config_map("settings"), claim()];
    let (first, second) = all.split_at(1);
    deploy(&fixture, &[("a", &all), ("b", &[])]).await;
    let before = uids(&fixture, &all).await;
    for (a, b, manifests) in [
        (&[][..], &all[..], &[][..]),
        (first, second, &[]),
        (second, first, &[]),
        (&[], &[], &all),
    ] {
        fixture
            .set_description("app-generic", &[manifests, &[config_map("other")]].concat())
            .await;
        deploy(&fixture, &[("a", a), ("b", b)]).await;
        assert_eq!(uids(&fixture, &all).await, before, "{a:?} {b:?}");
    }
    set_charts(&fixture, &[("a", &all), ("b", &[])]).await;
    await_status(&fixture, "also a manifest").await;
    fixture
        .set_description("app-generic", &[config_map("other")])
        .await;
    await_status(&fixture, "Success").await;
    for object in &all {
        let is_unmarked = |it: &Value| deployer::plan::owner(it).is_none();
        fixture
            .wait(
                &fixture.member,
                resource(object),
                DEFAULT,
                meta::name(object),
                is_unmarked,
            )
            .await;
    }
    assert_eq!(uids(&fixture, &all).await, before);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_chart_takes_no_object_of_another_owner() {
    let (fixture, agent) = start().await;
    let member = &fixture.member;
    fixture
        .set_description("other-generic", &[config_map("delivered")])
        .await;
    fixture.await_phase("other-generic", "Success").await;
    let theirs = revision(
        "theirs",
        1,
        "deployed",
        &json!({"objects": [config_map("installed")]}),
    );
    for object in [
        config_map("manual"),
        owned_by("theirs", &config_map("installed")),
        theirs,
    ] {
        member.create(resource(&object), DEFAULT, &object).await.unwrap();
    }
    for (name, owner) in [
        ("manual", "no release or application"),
        ("installed", "release default/theirs"),
        ("delivered", "Description other-generic"),
    ] {
        let before = live(member, &config_map(name)).await;
        set_charts(&fixture, &[("a", &[config_map(name)])]).await;
        await_status(&fixture, &format!("belongs to {owner}")).await;
        assert_eq!(live(member, &config_map(name)).await, before);
    }
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_deletes_only_what_is_ours_unmarked_and_without_data() {
    let (fixture, agent) = start().await;
    let existing = owned_by("a", &config_map("existing"));
    fixture
        .member
        .create(resource(&existing), DEFAULT, &existing)
        .await
        .unwrap();
    let all = [
        config_map("plain"),
        config_map("existing"),
        config_map("marked"),
        claim(),
    ];
    deploy(&fixture, &[("a", &all)]).await;
    let mark = json!({"metadata": {"annotations": {"argocd.argoproj.io/sync-options": "Prune=false"}}});
    fixture
        .patch(&fixture.member, resource(&all[2]), DEFAULT, "marked", &mark)
        .await;
    let mut expected = uids(&fixture, &all).await;
    expected[0] = None;
    deploy(&fixture, &[("a", &[])]).await;
    assert_eq!(uids(&fixture, &all).await, expected);
    let has_left = |it: &Value| {
        retention::reported(it)
            .iter()
            .any(|it| it.feed.name == "data" && !it.blocked)
    };
    fixture.await_cluster(has_left).await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_uninstall_is_given_up_when_the_chart_returns() {
    let (fixture, agent) = start().await;
    let (all, name) = ([claim()], "app-helm-foo-a");
    deploy(&fixture, &[("a", &all), ("b", &[])]).await;
    let before = uids(&fixture, &all).await;
    set_charts(&fixture, &[("b", &[])]).await;
    fixture
        .delete(&fixture.hub, &HELM_RELEASES, Some(NAMESPACE), name)
        .await;
    await_status(&fixture, "the hook has failed").await;
    set_charts(&fixture, &[("a", &all), ("b", &[])]).await;
    fixture
        .await_gone(&fixture.hub, &HELM_RELEASES, Some(NAMESPACE), name)
        .await;
    deploy(&fixture, &[("a", &all), ("b", &[])]).await;
    assert_eq!(newest(&fixture.member, "a").await.unwrap().revision, 2);
    assert_eq!(uids(&fixture, &all).await, before);
    agent.stop().await;
}

const REMOVED: &str = "app-helm-foo-a";

/// Removes the chart `a`, whose uninstall fails after its claim has got a deadline. Returns the ManagedCluster.
async fn fail_an_uninstall(fixture: &Fixture) -> Value {
    deploy(fixture, &[("a", &[claim()]), ("b", &[])]).await;
    let patch = json!({"metadata": {"annotations": {retention::PERIOD: "10m"}}});
    fixture
        .patch(&fixture.hub, &DESCRIPTIONS, Some(NAMESPACE), "app-helm", &patch)
        .await;
    set_charts(fixture, &[("b", &[])]).await;
    fixture
        .delete(&fixture.hub, &HELM_RELEASES, Some(NAMESPACE), REMOVED)
        .await;
    await_status(fixture, "the hook has failed").await;
    fixture
        .await_cluster(|it| !retention::reported(it).is_empty())
        .await
}

#[tokio::test(start_paused = true)]
async fn a_release_that_is_kept_after_a_failed_uninstall_has_its_data_again() {
    let (fixture, agent) = start().await;
    let cluster = fail_an_uninstall(&fixture).await;
    let keep = json!({"metadata": {"annotations": {fleet_api::annotations::KEEP: "true"}}});
    let clusters = &fleet_api::clusters::MANAGED_CLUSTERS;
    fixture
        .patch(
            &fixture.hub,
            clusters,
            Some(NAMESPACE),
            meta::name(&cluster),
            &keep,
        )
        .await;
    fixture
        .await_gone(&fixture.hub, &HELM_RELEASES, Some(NAMESPACE), REMOVED)
        .await;
    assert_eq!(newest(&fixture.member, "a").await.unwrap().objects().len(), 1);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_orphaned_release_that_cannot_be_uninstalled_is_reported_with_its_data() {
    let (fixture, agent) = start().await;
    fail_an_uninstall(&fixture).await;
    agent.stop().await;
    let patch = json!({"metadata": {"finalizers": null}});
    fixture
        .patch(&fixture.hub, &HELM_RELEASES, Some(NAMESPACE), REMOVED, &patch)
        .await;

    let agent = fixture.agent();
    let causes = |it: &Value| {
        Vec::from_iter(
            retention::reported(it)
                .into_iter()
                .filter(|it| it.blocked)
                .filter_map(|it| it.reason),
        )
    };
    let causes = causes(&fixture.await_cluster(|it| causes(it).len() == 2).await);
    assert!(
        causes[0].contains("is not uninstalled") && causes[1].contains("the hook has failed"),
        "{causes:?}"
    );

    deploy(&fixture, &[("a", &[claim()]), ("b", &[])]).await;
    fixture
        .await_cluster(|it| retention::reported(it).is_empty())
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn data_does_not_expire_under_a_release_whose_uninstall_was_only_prepared() {
    let (fixture, agent) = start().await;
    fail_an_uninstall(&fixture).await;
    agent.stop().await;
    let begun = newest(&fixture.member, "a").await.unwrap();
    let unmanaged = StoredRevision::from_secret(revision("a", begun.revision, "deployed", &begun.values));
    let secret = unmanaged.unwrap().without_objects(|_| true).unwrap();
    fixture
        .member
        .replace(&SECRETS, DEFAULT, meta::name(&secret), &secret)
        .await
        .unwrap();
    let patch = json!({"metadata": {"finalizers": null}});
    fixture
        .patch(&fixture.hub, &HELM_RELEASES, Some(NAMESPACE), REMOVED, &patch)
        .await;

    let agent = fixture.agent();
    tokio::time::sleep(std::time::Duration::from_mins(15)).await;
    let data = live(&fixture.member, &claim()).await;
    assert!(data.is_some_and(|it| !meta::is_deleting(&it)));
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_release_that_is_stored_elsewhere_is_adopted_if_an_object_confirms_it() {
    let (fixture, agent) = start().await;
    let (member, flux) = (&fixture.member, Some("flux-system"));
    member
        .create(&kubernetes::NAMESPACES, None, &namespace("flux-system"))
        .await
        .unwrap();
    member
        .create(resource(&claim()), DEFAULT, &owned_by("a", &claim()))
        .await
        .unwrap();
    let charts: [(&str, &[Value]); 2] = [("a", &[claim()]), ("b", &[config_map("missing")])];
    let mut originals = Vec::new();
    for (name, objects) in charts {
        let secret = revision(name, 7, "deployed", &json!({"objects": objects}));
        originals.push(member.create(&SECRETS, flux, &secret).await.unwrap());
    }
    deploy(&fixture, &charts).await;
    for (name, expected) in [("a", (7, Some("adopted"))), ("b", (1, Some("created")))] {
        let stored = newest(member, name).await.unwrap();
        assert_eq!((stored.revision, meta::label(&stored.secret, ORIGIN)), expected);
    }
    for original in originals {
        assert_eq!(
            member.get(&SECRETS, flux, meta::name(&original)).await.unwrap(),
            original
        );
    }
    agent.stop().await;
}

fn settings(data: &Value) -> Value {
    let mut object = config_map("settings");
    object["data"] = data.clone();
    object
}

async fn await_settings(fixture: &Fixture, expected: &Value) -> Value {
    let is_current = |it: &Value| it["data"] == expected["data"];
    fixture
        .wait(
            &fixture.member,
            resource(expected),
            DEFAULT,
            "settings",
            is_current,
        )
        .await;
    live(&fixture.member, expected).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_removes_what_a_failed_one_has_added_except_data() {
    let (fixture, agent) = start().await;
    let (member, good) = (&fixture.member, settings(&json!({"v": "1"})));
    deploy(&fixture, &[("a", std::slice::from_ref(&good))]).await;
    let bad = [
        settings(&json!({"v": "2", "bad": "1"})),
        config_map("added"),
        claim(),
    ];
    fixture
        .patch(member, resource(&good), DEFAULT, "settings", &bad[0])
        .await;
    let mut failed = revision("a", 2, "failed", &json!({"objects": bad}));
    meta::set_label(&mut failed, ORIGIN, markers::CREATED);
    for object in [owned_by("a", &bad[1]), owned_by("a", &bad[2]), failed] {
        member.create(resource(&object), DEFAULT, &object).await.unwrap();
    }
    let mut expected = uids(&fixture, &bad).await;
    expected[1] = None;
    deploy(&fixture, &[("a", &[good.clone(), config_map("other")])]).await;
    await_settings(&fixture, &good).await;
    assert_eq!(uids(&fixture, &bad).await, expected);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_release_gets_its_content_back_from_a_manifest() {
    let (fixture, agent) = start().await;
    let (good, bad) = (
        [settings(&json!({"v": "1"}))],
        [settings(&json!({"v": "2", "bad": "1"}))],
    );
    deploy(&fixture, &[("a", &good)]).await;
    fixture.set_description("app-generic", &bad).await;
    let taken = await_settings(&fixture, &bad[0]).await;
    assert_eq!(meta::annotation(&taken, ORIGIN), Some(markers::CREATED));
    fixture
        .set_description("app-generic", &[config_map("other")])
        .await;
    assert_eq!(
        meta::uid(&await_settings(&fixture, &good[0]).await),
        meta::uid(&taken)
    );
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_manifest_waits_until_the_chart_of_another_application_drops_its_object() {
    let (fixture, agent) = start().await;
    let (first, second) = ([settings(&json!({"v": "1"}))], [settings(&json!({"v": "2"}))]);
    deploy(&fixture, &[("a", &first)]).await;
    fixture.set_description("other-generic", &second).await;
    let names_owner = |it: &Value| {
        it["status"]
            .to_string()
            .contains("app-helm, which has different content")
    };
    fixture
        .wait(
            &fixture.hub,
            &DESCRIPTIONS,
            Some(NAMESPACE),
            "other-generic",
            names_owner,
        )
        .await;
    await_settings(&fixture, &first[0]).await;
    deploy(&fixture, &[("a", &[])]).await;
    await_settings(&fixture, &second[0]).await;
    agent.stop().await;
}
