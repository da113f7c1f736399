//! The terms of a root's applications, from their stored variants to their Descriptions.

use distribution::directories::{Directories, Listing, Object};
use fleet_api::apps::{DESCRIPTIONS, MANIFESTS, SUBSCRIPTIONS};
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::feed::Feed;
use fleet_api::terms;
use machinery::meta;
use serde_json::{Value, json};

use super::harness::{Fleet, objects};

fn issuer(name: &str) -> Value {
    json!({"apiVersion": "x.io/v1", "kind": "Issuer", "namespace": "shop", "name": name})
}

/// Writes an application with one variant, which has an Issuer of each name.
async fn commit(fleet: &Fleet, cluster: &str, name: &str, issuers: &[&str], terms: Value) {
    let mut feeds = Vec::from_iter(issuers.iter().map(|it| issuer(it)));
    let objects = feeds
        .iter()
        .map(|it| Object {
            feed: Feed::from_value(it),
            content: None,
        })
        .collect();
    let mut stored = Directories {
        path: "all".to_owned(),
        objects,
        ..Directories::default()
    };
    let terms = stored.add_terms(serde_json::from_value(terms).unwrap());
    stored.directories.insert(
        "all".to_owned(),
        Listing {
            objects: (0..issuers.len()).collect(),
            terms,
            ..Listing::default()
        },
    );
    let template = stored.to_templates("default", name).remove(0);
    let feed = Feed::from_object(&template);
    feeds.push(feed.to_value());
    let subscription = json!({"metadata": {"name": name}, "spec": {"subscribers": [{"clusterAffinity": {}}], "feeds": feeds}});
    if fleet
        .client
        .get_opt(&SUBSCRIPTIONS, Some("default"), name)
        .await
        .unwrap()
        .is_none()
    {
        fleet
            .manifest(&feed.api_version, &feed.kind, "default", &feed.name)
            .await;
        fleet.create(&SUBSCRIPTIONS, Some("default"), &subscription).await;
    }
    let manifest = format!("{}s.default.{}", feed.kind.to_lowercase(), feed.name);
    fleet
        .patch(
            &MANIFESTS,
            "clusternet-reserved",
            &manifest,
            None,
            &json!({"template": template}),
        )
        .await;
    fleet
        .patch(&SUBSCRIPTIONS, "default", name, None, &subscription)
        .await;
    let bound = json!({"status": {"bindingClusters": [format!("{cluster}/edge-7")]}});
    fleet
        .patch(&SUBSCRIPTIONS, "default", name, Some("status"), &bound)
        .await;
}

/// Waits until an application delivers these Issuers, and reports them as cluster-scoped, with their condition `Ready`.
async fn report(fleet: &Fleet, cluster: &str, name: &str, issuers: &[(&str, &str)]) -> Value {
    let is_due = |it: &Value| {
        meta::name(it).starts_with(&name[..3])
            && objects(it)
                .iter()
                .map(meta::name)
                .eq(issuers.iter().map(|it| it.0))
    };
    let description = fleet
        .wait(name, async || {
            fleet
                .list(&DESCRIPTIONS, Some(cluster))
                .await
                .into_iter()
                .find(is_due)
        })
        .await;
    let entries = Vec::from_iter(issuers.iter().map(|(name, ready)| {
        json!({
            "apiVersion": "x.io/v1", "kind": "Issuer", "name": name,
            "observedStatus": {"conditions": [{"type": "Ready", "status": ready}]},
        })
    }));
    let status = json!({"phase": "Success", "observedGeneration": meta::generation(&description), "manifestStatuses": entries});
    fleet.report(cluster, meta::name(&description), &status).await;
    description
}

#[tokio::test(start_paused = true)]
async fn a_variant_waits_for_its_requirements_and_leaves_on_its_terms() {
    let mut fleet = Fleet::start().await;
    let (cluster, infra) = (&fleet.join("edge-7").await, &format!("root.{}", "i".repeat(58)));
    for name in ["a", "b", "1", "2", "3", "4"] {
        fleet.manifest("x.io/v1", "Issuer", "shop", name).await;
    }
    let require = async |issuer, state: Value, initially: bool| {
        let requires = [json!({"subscription": infra, "state": state, "initially": initially})];
        commit(
            &fleet,
            cluster,
            "app",
            &[issuer],
            json!({"replaces": "flux", "serviceAccount": "shop/tenant", "requires": requires}),
        )
        .await;
    };
    let await_cause = async |text| fleet.await_condition("Available", "False", text).await;
    require("1", json!("applied"), true).await;
    await_cause("does not support the applications of a root").await;
    fleet
        .patch(
            &MANAGED_CLUSTERS,
            cluster,
            "edge-7",
            Some("status"),
            &json!({"status": {"features": [fleet_api::proxies::DEMAND_FEATURE]}}),
        )
        .await;
    await_cause("which does not exist").await;
    commit(&fleet, cluster, infra, &["a", "b"], json!({"replaces": "flux"})).await;
    await_cause("which is not applied").await;
    report(&fleet, cluster, infra, &[("a", "False"), ("b", "False")]).await;
    report(&fleet, cluster, "app", &[("1", "True")]).await;
    require("2", json!("available"), true).await;
    report(&fleet, cluster, "app", &[("2", "False")]).await;
    await_cause("Issuer shop/2 has Ready=False").await;

    for (own, state, other) in [
        ("3", json!({"object": issuer("a")}), "False"),
        ("4", json!("available"), "True"),
    ] {
        require(own, state, false).await;
        await_cause("which is not available").await;
        report(&fleet, cluster, infra, &[("a", "True"), ("b", other)]).await;
        report(&fleet, cluster, "app", &[(own, "True")]).await;
        fleet.await_condition("Ready", "True", "").await;
    }

    commit(&fleet, cluster, "app", &[], json!({})).await;
    fleet.await_condition("Ready", "False", "").await;
    let last = report(&fleet, cluster, "app", &[]).await;
    assert_eq!(
        terms::ANNOTATIONS.map(|it| meta::annotation(&last, it)),
        [None, Some("flux"), Some("shop/tenant"), Some(infra), Some("true")]
    );
    fleet.await_condition("Ready", "True", "").await;
    fleet.stop().await;
}
