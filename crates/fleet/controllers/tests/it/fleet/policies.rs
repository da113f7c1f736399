//! Localizations and Globalizations while their feed is in use.

use fleet_api::{annotations, apps, clusters, kubernetes, labels, rollouts};
use k8s_client::{ListOptions, Patch};
use machinery::meta;
use serde_json::{Value, json};

use super::harness::{Fleet, objects};

fn deployment() -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "foo", "name": "web"})
}

/// A policy that sets the label `by`.
fn policy(name: &str, when: &str) -> Value {
    let patch = format!("metadata: {{labels: {{by: {name}}}}}");
    json!({"metadata": {"name": name}, "spec": {"overridePolicy": when, "feed": deployment(),
        "overrides": [{"name": "label", "type": "MergePatch", "value": patch}]}})
}

/// Waits until the delivered Deployment has this value for the label `by`.
async fn await_label(fleet: &Fleet, namespace: &str, by: Option<&str>) {
    let description = fleet.await_one(&apps::DESCRIPTIONS, namespace).await;
    let name = description["metadata"]["name"].as_str().unwrap();
    let matches = |it: &Value| objects(it)[0]["metadata"]["labels"]["by"].as_str() == by;
    fleet
        .await_object(&apps::DESCRIPTIONS, Some(namespace), name, matches)
        .await;
}

#[tokio::test(start_paused = true)]
async fn overrides_apply_now_or_with_the_next_change() {
    let mut fleet = Fleet::start().await;
    let namespace = fleet.join("edge-7").await;
    fleet.heartbeat(&namespace, "edge-7").await;
    fleet.manifest("apps/v1", "Deployment", "foo", "web").await;
    let key = ("clusternet-reserved", "deployments.foo.web");
    let manifest = fleet.get(&apps::MANIFESTS, Some(key.0), key.1).await;
    let uid = manifest["metadata"]["uid"].as_str().unwrap();
    fleet.subscribe(&[&namespace]).await;
    await_label(&fleet, &namespace, None).await;

    let localizations = (&apps::LOCALIZATIONS, Some(namespace.as_str()));
    let labelled = |it: &Value| it["metadata"]["labels"][uid] == "Deployment";
    fleet
        .create(localizations.0, localizations.1, &policy("now", "ApplyNow"))
        .await;
    await_label(&fleet, &namespace, Some("now")).await;
    let policy_object = fleet
        .await_object(localizations.0, localizations.1, "now", labelled)
        .await;
    assert_eq!(
        policy_object["metadata"]["finalizers"],
        json!(["apps.clusternet.io/finalizer"])
    );
    fleet.delete(localizations.0, localizations.1, "now").await;
    fleet.await_gone(localizations.0, localizations.1, "now").await;
    await_label(&fleet, &namespace, None).await;

    fleet
        .create(localizations.0, localizations.1, &policy("later", "ApplyLater"))
        .await;
    fleet
        .await_object(localizations.0, localizations.1, "later", labelled)
        .await;
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    await_label(&fleet, &namespace, None).await;
    let change = json!({"template": {"metadata": {"annotations": {"a": "b"}}}});
    fleet.patch(&apps::MANIFESTS, key.0, key.1, None, &change).await;
    await_label(&fleet, &namespace, Some("later")).await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_globalization_follows_the_labels_of_clusters() {
    let mut fleet = Fleet::start().await;
    let namespace = fleet.join("edge-7").await;
    fleet.heartbeat(&namespace, "edge-7").await;
    fleet.manifest("apps/v1", "Deployment", "foo", "web").await;
    fleet.subscribe(&[&namespace]).await;
    let mut north = policy("north", "ApplyNow");
    north["spec"]["clusterAffinity"] = json!({"matchLabels": {"area": "north"}});
    fleet.create(&apps::GLOBALIZATIONS, None, &north).await;
    await_label(&fleet, &namespace, None).await;
    for (area, by) in [("north", Some("north")), ("south", None)] {
        let labels = json!({"metadata": {"labels": {"area": area}}});
        fleet
            .patch(&clusters::MANAGED_CLUSTERS, &namespace, "edge-7", None, &labels)
            .await;
        await_label(&fleet, &namespace, by).await;
    }
    fleet.delete(&apps::GLOBALIZATIONS, None, "north").await;
    fleet.await_gone(&apps::GLOBALIZATIONS, None, "north").await;
    fleet.stop().await;
}

/// A fleet whose Subscription delivers a ConfigMap and the Deployment to one cluster.
struct App {
    fleet: Fleet,
    namespace: String,
}

impl App {
    /// Starts the fleet with these Globalizations already in effect.
    async fn start(overrides: &[Value]) -> Self {
        let fleet = Fleet::start().await;
        let namespace = fleet.join("edge-7").await;
        fleet.heartbeat(&namespace, "edge-7").await;
        fleet.manifest("v1", "ConfigMap", "foo", "settings").await;
        fleet.manifest("apps/v1", "Deployment", "foo", "web").await;
        for it in overrides {
            fleet.create(&apps::GLOBALIZATIONS, None, it).await;
        }
        fleet.subscribe(&[&namespace]).await;
        fleet.await_one(&apps::DESCRIPTIONS, &namespace).await;
        Self { fleet, namespace }
    }

    async fn patch(&self, name: &str, patch: &Value) {
        let (client, resource) = (&self.fleet.client, apps::GLOBALIZATIONS);
        let patched = client.patch(&resource, None, name, None, Patch::Merge, patch);
        patched.await.unwrap();
    }

    async fn edit_template(&self, name: &str, text: &str) {
        let patch = json!({"template": {"metadata": {"annotations": {"note": text}}}});
        self.fleet
            .patch(&apps::MANIFESTS, RESERVED, name, None, &patch)
            .await;
    }

    async fn edit_subscription(&self, patch: &Value) {
        self.fleet
            .patch(&apps::SUBSCRIPTIONS, "default", "app", None, patch)
            .await;
    }

    async fn restart(&mut self) {
        self.fleet.stop().await;
        self.fleet.run();
    }

    /// The Deployment that a cluster gets once the controllers are idle.
    async fn web(&self, namespace: &str) -> Value {
        self.fleet.idle().await;
        self.fleet.idle().await;
        objects(&self.fleet.await_one(&apps::DESCRIPTIONS, namespace).await).remove(1)
    }

    async fn label(&self, key: &str) -> Value {
        self.web(&self.namespace).await["metadata"]["labels"][key].take()
    }

    async fn waiting(&self) -> Vec<(String, bool)> {
        let subscription = self.fleet.get(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
        let reports = distribution::overrides::deferred::reported(&subscription).into_iter();
        reports.map(|it| (it.waiting.name, it.waiting.deleted)).collect()
    }

    async fn revision_count(&self) -> usize {
        let (client, selector) = (&self.fleet.client, ListOptions::labels(labels::REVISION));
        let listed = client.list(&kubernetes::SECRETS, Some(RESERVED), &selector).await;
        listed.unwrap().items.len()
    }
}

const RESERVED: &str = "clusternet-reserved";
const WEB: &str = "deployments.foo.web";

/// An override that sets the label of its own name.
fn label_override(name: &str, value: &str, when: &str) -> Value {
    let mut object = policy(name, when);
    object["spec"]["overrides"][0]["value"] = json!(format!("metadata: {{labels: {{{name}: {value}}}}}"));
    object
}

#[tokio::test(start_paused = true)]
async fn apply_later_waits_through_restarts_and_unrelated_edits() {
    for edit in ["create", "edit", "delete"] {
        for release in ["template", "spec", "annotation"] {
            wait_and_release(edit, release).await;
        }
    }
}

async fn wait_and_release(edit: &str, release: &str) {
    let case = format!("{edit}, released by the {release}");
    let (old, new) = (
        label_override("later", "old", "ApplyLater"),
        label_override("later", "new", "ApplyLater"),
    );
    let mut app = App::start(Vec::from_iter((edit != "create").then_some(old)).as_slice()).await;
    let before = app.label("later").await;
    assert_eq!(before, json!((edit != "create").then_some("old")), "{case}");
    // In one case the edit happens while the controllers are down.
    if release == "template" {
        app.fleet.stop().await;
    }
    match edit {
        "create" => drop(app.fleet.create(&apps::GLOBALIZATIONS, None, &new).await),
        "edit" => app.patch("later", &new).await,
        _ => app.fleet.delete(&apps::GLOBALIZATIONS, None, "later").await,
    }
    app.restart().await;
    assert_eq!(app.label("later").await, before, "{case}");
    app.edit_template("configmaps.foo.settings", "other").await;
    let relabel = json!({"metadata": {"labels": {"area": "south"}}});
    let fleet = &app.fleet;
    fleet
        .patch(
            &clusters::MANAGED_CLUSTERS,
            &app.namespace,
            "edge-7",
            None,
            &relabel,
        )
        .await;
    fleet
        .create(
            &apps::GLOBALIZATIONS,
            None,
            &label_override("now", "set", "ApplyNow"),
        )
        .await;
    let (after, second) = (
        json!((edit != "delete").then_some("new")),
        fleet.join("edge-8").await,
    );
    fleet.bind(&[&app.namespace, &second]).await;
    assert_eq!(
        app.web(&second).await["metadata"]["labels"]["later"],
        after,
        "{case}"
    );
    app.restart().await;
    assert_eq!(
        (app.label("now").await, app.label("later").await),
        (json!("set"), before),
        "{case}"
    );
    assert_eq!(
        app.waiting().await,
        [("Globalization later".to_owned(), edit == "delete")],
        "{case}"
    );

    let annotated = json!({"metadata": {"annotations": {annotations::OVERRIDES_REVISION: "1"}}});
    match release {
        "template" => app.edit_template(WEB, "own").await,
        "spec" => app.edit_subscription(&json!({"spec": {"priority": 3}})).await,
        _ => app.edit_subscription(&annotated).await,
    }
    assert_eq!(app.label("later").await, after, "{case}");
    assert_eq!(
        (app.waiting().await, app.revision_count().await),
        (vec![], 1 + usize::from(edit != "delete")),
        "{case}"
    );
    app.fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_first_apply_later_override_ships_with_its_accompanying_edit() {
    for trigger in ["template", "spec", "change set", "apply now"] {
        let mut app = App::start(&[]).await;
        let mut later = label_override("later", "new", "ApplyLater");
        app.fleet.idle().await;
        match trigger {
            "template" => {
                app.fleet.stop().await;
                app.edit_template(WEB, "own").await;
            }
            "spec" => app.edit_subscription(&json!({"spec": {"priority": 3}})).await,
            "change set" => later["metadata"]["annotations"] = json!({annotations::CHANGE_SET: "one/1"}),
            _ => {}
        }
        app.fleet.create(&apps::GLOBALIZATIONS, None, &later).await;
        if trigger == "template" {
            app.fleet.run();
        } else if trigger == "apply now" {
            assert_eq!(app.label("later").await, Value::Null);
            app.patch("later", &json!({"spec": {"overridePolicy": "ApplyNow"}}))
                .await;
        }
        assert_eq!(app.label("later").await, "new", "{trigger}");
        app.fleet.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_edit_that_switches_to_apply_later_waits() {
    for (value, waiting) in [("old", 0), ("new", 1)] {
        let mut app = App::start(&[label_override("it", "old", "ApplyNow")]).await;
        assert_eq!(app.label("it").await, "old");
        app.patch("it", &label_override("it", value, "ApplyLater")).await;
        assert_eq!(app.label("it").await, "old");
        assert_eq!(app.waiting().await.len(), waiting);
        app.edit_template(WEB, "own").await;
        assert_eq!(app.label("it").await, value);
        assert_eq!(app.revision_count().await, 1);
        app.fleet.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn replicas_move_while_an_override_waits() {
    let mut app = App::start(&[label_override("later", "old", "ApplyLater")]).await;
    let ten = json!({"template": {"spec": {"replicas": 10}}});
    app.fleet.patch(&apps::MANIFESTS, RESERVED, WEB, None, &ten).await;
    let dividing = json!({"schedulingStrategy": "Dividing", "dividingScheduling": {"type": "Static"}});
    app.edit_subscription(&json!({"spec": dividing})).await;
    let second = app.fleet.join("edge-8").await;
    app.fleet.bind(&[&app.namespace, &second]).await;
    for (share, value) in [(5, "new"), (10, "newer")] {
        let status = json!({"status": {"replicas": {"apps/v1/Deployment/foo/web": [share, 10 - share]}}});
        app.fleet
            .patch(&apps::SUBSCRIPTIONS, "default", "app", Some("status"), &status)
            .await;
        let web = app.web(&app.namespace).await;
        assert_eq!(
            (&web["spec"]["replicas"], &web["metadata"]["labels"]["later"]),
            (&json!(share), &json!("old"))
        );
        app.patch("later", &label_override("later", value, "ApplyLater"))
            .await;
    }
    app.fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_effective_override_follows_the_labels_of_clusters() {
    let mut south = label_override("later", "old", "ApplyLater");
    south["spec"]["clusterAffinity"] = json!({"matchLabels": {"area": "south"}});
    let mut app = App::start(&[south]).await;
    assert_eq!(app.label("later").await, Value::Null);
    let relabel = json!({"metadata": {"labels": {"area": "south"}}});
    app.fleet
        .patch(
            &clusters::MANAGED_CLUSTERS,
            &app.namespace,
            "edge-7",
            None,
            &relabel,
        )
        .await;
    assert_eq!(app.label("later").await, "old");
    app.fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_localization_waits_when_a_rollout_comes_and_goes() {
    let mut app = App::start(&[]).await;
    let fleet = &app.fleet;
    fleet
        .create(
            &apps::LOCALIZATIONS,
            Some(&app.namespace),
            &label_override("later", "new", "ApplyLater"),
        )
        .await;
    let rollout = json!({"metadata": {"name": "ro"}, "spec": {"subscription": "app"}});
    fleet.create(&rollouts::ROLLOUTS, Some("default"), &rollout).await;
    let is_adopted = |it: &Value| it["status"]["phase"] == "Complete";
    fleet
        .await_object(&rollouts::ROLLOUTS, Some("default"), "ro", is_adopted)
        .await;
    app.edit_template("configmaps.foo.settings", "other").await;
    assert_eq!(app.label("later").await, Value::Null);
    fleet.delete(&rollouts::ROLLOUTS, Some("default"), "ro").await;
    assert_eq!(app.label("later").await, Value::Null);
    app.edit_template(WEB, "own").await;
    assert_eq!(app.label("later").await, "new");
    app.fleet.stop().await;
}

/// Bases from earlier releases, and Bases without overrides, lack the annotation that lists the effective overrides.
#[tokio::test(start_paused = true)]
async fn an_upgrade_rewrites_no_description() {
    let mut app = App::start(&[]).await;
    app.fleet.idle().await;
    let base = app.fleet.await_one(&apps::BASES, &app.namespace).await;
    assert_eq!(meta::annotation(&base, annotations::OVERRIDES_IN_FORCE), None);
    for (name, when) in [("later", "ApplyLater"), ("now", "ApplyNow")] {
        app.fleet
            .create(&apps::GLOBALIZATIONS, None, &label_override(name, "old", when))
            .await;
    }
    app.edit_template(WEB, "own").await;
    assert_eq!(app.label("later").await, "old");
    app.fleet.stop().await;
    let unrecorded = json!({"metadata": {"annotations": {annotations::OVERRIDES_IN_FORCE: null}}});
    app.fleet
        .patch(&apps::BASES, &app.namespace, meta::name(&base), None, &unrecorded)
        .await;
    app.fleet
        .create(
            &apps::GLOBALIZATIONS,
            None,
            &label_override("waiting", "new", "ApplyLater"),
        )
        .await;
    let before = app.fleet.await_one(&apps::DESCRIPTIONS, &app.namespace).await;
    app.fleet.run();
    app.fleet.idle().await;
    app.patch("later", &label_override("later", "new", "ApplyLater"))
        .await;
    app.fleet.idle().await;
    assert_eq!(
        app.fleet.await_one(&apps::DESCRIPTIONS, &app.namespace).await,
        before
    );
    assert_eq!(app.waiting().await.len(), 2);
    app.fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn chart_values_wait_for_the_spec_of_the_chart() {
    let mut fleet = Fleet::start().await;
    let namespace = fleet.join("edge-7").await;
    let feed = json!({"apiVersion": apps::HELM_CHARTS.api_version(), "kind": "HelmChart", "namespace": "default", "name": "db"});
    let values = |text: &str| json!({"metadata": {"name": "db"}, "spec": {"feed": feed, "overrides": [{"name": "values", "type": "Helm", "value": text}]}});
    fleet
        .create(&apps::LOCALIZATIONS, Some(&namespace), &values("size: 1"))
        .await;
    // The check of the chart ends at the missing pull secret, and runs no Helm.
    let chart = json!({"metadata": {"name": "db"}, "spec": {"repo": "http://127.0.0.1:1", "chart": "db", "version": "1.0.0",
        "targetNamespace": "db", "chartPullSecret": {"namespace": "default", "name": "absent"}}});
    fleet.create(&apps::HELM_CHARTS, Some("default"), &chart).await;
    let subscription = json!({"metadata": {"name": "app"}, "spec": {"subscribers": [{"clusterAffinity": {}}], "feeds": [feed]}});
    fleet
        .create(&apps::SUBSCRIPTIONS, Some("default"), &subscription)
        .await;
    fleet.bind(&[&namespace]).await;
    fleet.await_one(&apps::DESCRIPTIONS, &namespace).await;
    fleet
        .patch(&apps::LOCALIZATIONS, &namespace, "db", None, &values("size: 2"))
        .await;
    for (edit, size) in [
        (json!({"metadata": {"labels": {"team": "a"}}}), 1),
        (json!({"spec": {"version": "1.1.0"}}), 2),
    ] {
        fleet
            .patch(&apps::HELM_CHARTS, "default", "db", None, &edit)
            .await;
        fleet.idle().await;
        let description = fleet.await_one(&apps::DESCRIPTIONS, &namespace).await;
        assert_eq!(objects(&description), [json!({"size": size})]);
        let chart = fleet_api::secret::decode(&description["spec"]["chartRaw"][0]).unwrap();
        let chart: Value = serde_json::from_slice(&chart).unwrap();
        assert_eq!(meta::label(&chart, "team"), Some("a"));
    }
    fleet.stop().await;
}
