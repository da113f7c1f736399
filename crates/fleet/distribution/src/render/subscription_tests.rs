//! Tests of creating Bases for a Subscription, against the fake API server.

use fleet_api::kubernetes::NAMESPACES;
use proptest::prelude::*;

use super::*;
use crate::world::World;

const NAME: &str = "app";

fn world(clusters: &[&str]) -> World {
    let mut world = World::default();
    for name in ["foo", "bar"] {
        add_template(&mut world, "Namespace", name);
    }
    for cluster in clusters {
        add_cluster(&mut world, cluster);
    }
    world
}

fn add_cluster(world: &mut World, cluster: &str) {
    world.put(
        &NAMESPACES,
        json!({"metadata": {"name": format!("ns-{cluster}"), "labels": {
            labels::CLUSTER_ID: format!("id-{cluster}"), labels::CLUSTER_NAME: cluster}}}),
    );
}

fn subscribe(world: &mut World, bound: &[&str]) {
    let bound: Vec<String> = bound
        .iter()
        .map(|cluster| format!("ns-{cluster}/{cluster}"))
        .collect();
    let mut object = match world.get(&apps::SUBSCRIPTIONS, "default", NAME) {
        Some(current) => Value::clone(current),
        None => json!({"metadata": {"namespace": "default", "name": NAME},
                       "spec": {"feeds": [{"kind": "Namespace", "apiVersion": "v1", "name": "foo"}]}}),
    };
    object["status"] = json!({"bindingClusters": bound});
    world.put(&apps::SUBSCRIPTIONS, object);
}

fn reconcile(world: &World) -> Plan {
    let subscription = world.get(&apps::SUBSCRIPTIONS, "default", NAME).unwrap();
    let uid = meta::uid(subscription);
    let labelled = |uid| world.labelled(&apps::BASES, labels::CONFIG_UID, uid);
    let left = former_uids(subscription)
        .flat_map(labelled)
        .filter(|it| is_left_by(it, subscription));
    let bases = Vec::from_iter(left.chain(labelled(uid)));
    let mut index = crate::FeedIndex::default();
    for template in world
        .list(&apps::MANIFESTS)
        .iter()
        .chain(&world.list(&apps::HELM_CHARTS))
    {
        index.insert(template);
    }
    plan(&View {
        is_outside_team: None,
        subscription,
        namespace: &|name| world.get(&NAMESPACES, "", name).cloned(),
        bases: &bases,
        template: &|feed| index.shared(feed).cloned(),
        hold_reason: &|base| {
            let held = meta::annotation(base, "held")?;
            Some(held.to_owned())
        },
        is_taken: &|namespace, name| world.get(&apps::BASES, namespace, name).is_some(),
        change_sets: &ChangeSetState::default(),
    })
}

fn base_namespaces(world: &World) -> Vec<String> {
    world
        .list(&apps::BASES)
        .iter()
        .map(|base| meta::namespace(base).to_owned())
        .collect()
}

fn add_template(world: &mut World, kind: &str, name: &str) {
    world.put(
        &apps::MANIFESTS,
        json!({"metadata": {"namespace": "clusternet-reserved", "name": format!("{kind}.{name}"), "labels":
            {labels::CONFIG_VERSION: "v1", labels::CONFIG_KIND: kind, labels::CONFIG_NAME: name}}}),
    );
}

#[test]
fn warns_about_missing_feeds() {
    let mut world = world(&["a"]);
    subscribe(&mut world, &["a"]);
    let mut object = Value::clone(world.get(&apps::SUBSCRIPTIONS, "default", NAME).unwrap());
    object["spec"]["feeds"] = json!([
        {"kind": "Namespace", "apiVersion": "v1", "name": "foo"},
        {"kind": "Namespace", "apiVersion": "v1", "name": "missing"},
        {"kind": "HelmChart", "apiVersion": "apps.clusternet.io/v1alpha1", "namespace": "foo", "name": "mysql"},
    ]);
    world.put(&apps::SUBSCRIPTIONS, object);
    world.put(
        &apps::HELM_CHARTS,
        json!({"metadata": {"namespace": "foo", "name": "mysql"}}),
    );
    world.apply(&reconcile(&world));
    world.events.clear();
    for expected in [&["NonexistentNamespace"][..], &[]] {
        let plan = reconcile(&world);
        assert!(!plan.has_writes(), "events do not count as writes");
        world.apply(&plan);
        assert_eq!(std::mem::take(&mut world.events), expected);
        add_template(&mut world, "Namespace", "missing");
    }
}

#[test]
fn a_restored_subscription_adopts_its_bases_and_deletes_nothing_from_their_clusters() {
    let mut lost = world(&["a", "b", "offline"]);
    subscribe(&mut lost, &["a", "b", "offline"]);
    lost.apply(&reconcile(&lost));
    let mut world = world(&["a", "b", "offline"]);
    let restore = |world: &mut World, resource: &machinery::ApiResource, object: &Value| {
        let mut object = object.clone();
        object["metadata"]["uid"] = json!(format!("new-{}", meta::uid(&object)));
        world.put(resource, object);
    };
    let bases = lost.list(&apps::BASES);
    restore(&mut world, &apps::BASES, &bases[0]);
    restore(&mut world, &apps::BASES, &bases[2]);
    restore(
        &mut world,
        &apps::SUBSCRIPTIONS,
        &lost.list(&apps::SUBSCRIPTIONS)[0],
    );
    subscribe(&mut world, &["a", "b"]);
    world.apply(&reconcile(&world));
    // This one comes after the Subscription has made another.
    restore(&mut world, &apps::BASES, &bases[1]);
    world.apply(&reconcile(&world));

    let subscription = &world.list(&apps::SUBSCRIPTIONS)[0];
    let state = |old: &Arc<Value>| {
        let base = world
            .get(&apps::BASES, meta::namespace(old), meta::name(old))
            .unwrap();
        (
            meta::label(base, labels::SUBSCRIPTION_UID) == Some(meta::uid(subscription)),
            meta::is_deleting(base),
        )
    };
    assert_eq!(
        Vec::from_iter(bases.iter().map(state)),
        [(true, false), (false, true), (false, false)]
    );
    assert!(!reconcile(&world).has_writes());
    for (field, other) in [("name", "copy"), ("namespace", "another-team")] {
        let mut copy = Value::clone(subscription);
        copy["metadata"][field] = json!(other);
        assert!(!is_left_by(&bases[2], &copy));
    }
}

#[test]
fn creates_one_base_per_cluster() {
    let mut world = world(&["a", "b"]);
    subscribe(&mut world, &["a", "b", "missing"]);
    world.apply(&reconcile(&world));
    assert_eq!(base_namespaces(&world), ["ns-a", "ns-b"]);
    assert_eq!(
        world.events,
        ["FinalizerInjected", "BaseCreated", "BaseCreated", "Synced"]
    );
    assert!(!reconcile(&world).has_writes());
    let base = &world.list(&apps::BASES)[0];
    let uid = meta::uid(world.get(&apps::SUBSCRIPTIONS, "default", NAME).unwrap());
    assert_eq!(
        Value::Object(meta::labels(base).unwrap().clone()),
        json!({
            "clusternet.io/created-by": "clusternet-controller-manager",
            "clusters.clusternet.io/cluster-id": "id-a", "clusters.clusternet.io/cluster-name": "a",
            "apps.clusternet.io/config.kind": "Subscription", "apps.clusternet.io/config.name": NAME,
            "apps.clusternet.io/config.namespace": "default", "apps.clusternet.io/config.uid": uid,
            "apps.clusternet.io/subs.name": NAME, "apps.clusternet.io/subs.namespace": "default",
            "apps.clusternet.io/subs.uid": uid, uid: "Subscription",
        })
    );
    assert!(meta::has_finalizer(base, finalizers::APP));
    assert!(meta::name(base).starts_with("app-") && meta::name(base).len() == 9);
}

#[test]
fn does_nothing_until_scheduled() {
    let mut world = world(&["a"]);
    subscribe(&mut world, &["a"]);
    world.apply(&reconcile(&world));
    let mut object = Value::clone(world.get(&apps::SUBSCRIPTIONS, "default", NAME).unwrap());
    object["status"] = json!({});
    world.put(&apps::SUBSCRIPTIONS, object);
    assert_eq!(reconcile(&world), Plan::default());
    assert_eq!(base_namespaces(&world), ["ns-a"]);
}

#[test]
fn follows_changes_of_the_subscription() {
    let mut world = world(&["a"]);
    subscribe(&mut world, &["a"]);
    world.apply(&reconcile(&world));
    let mut object = Value::clone(world.get(&apps::SUBSCRIPTIONS, "default", NAME).unwrap());
    object["spec"]["feeds"] = json!([{"kind": "Namespace", "apiVersion": "v1", "name": "bar"}]);
    meta::set_annotation(&mut object, annotations::IS_DEFAULT_CLUSTER_INIT, "true");
    world.put(&apps::SUBSCRIPTIONS, object);
    world.apply(&reconcile(&world));
    let base = &world.list(&apps::BASES)[0];
    assert_eq!(base["spec"]["feeds"][0]["name"], "bar");
    assert_eq!(
        meta::annotation(base, annotations::IS_DEFAULT_CLUSTER_INIT),
        Some("true")
    );
    assert!(world.events.contains(&reasons::BASE_UPDATED.to_owned()));
    assert!(!reconcile(&world).has_writes());
}

#[test]
fn uses_the_newest_of_several_bases() {
    let mut world = world(&["a"]);
    subscribe(&mut world, &["a"]);
    world.apply(&reconcile(&world));
    let mut duplicate = Value::clone(&world.list(&apps::BASES)[0]);
    for (name, created) in [
        ("app-young", "2026-02-01T00:00:01Z"),
        ("app-old", "2025-01-01T00:00:59Z"),
    ] {
        duplicate["metadata"]["name"] = json!(name);
        duplicate["metadata"]["uid"] = json!(name);
        duplicate["metadata"]["creationTimestamp"] = json!(created);
        duplicate["spec"]["feeds"] = json!([]);
        world.put(&apps::BASES, duplicate.clone());
    }
    world.apply(&reconcile(&world));
    assert!(world.events.contains(&reasons::MULTIPLE_BASES.to_owned()));
    assert_eq!(
        world.get(&apps::BASES, "ns-a", "app-young").unwrap()["spec"]["feeds"][0]["name"],
        "foo"
    );
    assert_eq!(
        world.get(&apps::BASES, "ns-a", "app-old").unwrap()["spec"]["feeds"],
        json!([])
    );
}

#[test]
fn waits_for_a_terminating_base_before_creating_another() {
    let mut world = world(&["a"]);
    subscribe(&mut world, &["a"]);
    world.apply(&reconcile(&world));
    subscribe(&mut world, &[]);
    world.apply(&reconcile(&world));
    subscribe(&mut world, &["a"]);
    assert!(
        !reconcile(&world).has_writes(),
        "the terminating Base still has objects in the cluster"
    );
    let name = meta::name(&world.list(&apps::BASES)[0]).to_owned();
    world.release(&apps::BASES, "ns-a", &name, finalizers::APP);
    world.apply(&reconcile(&world));
    assert!(!meta::is_deleting(&world.list(&apps::BASES)[0]));
}

#[test]
fn keeps_a_held_base_until_it_is_released() {
    let mut world = world(&["a", "b"]);
    subscribe(&mut world, &["a", "b"]);
    world.apply(&reconcile(&world));
    let mut base = Value::clone(
        world
            .list(&apps::BASES)
            .iter()
            .find(|it| meta::namespace(it) == "ns-a")
            .unwrap(),
    );
    base["metadata"]["annotations"] = json!({"held": "not yet"});
    world.put(&apps::BASES, base.clone());
    subscribe(&mut world, &["b"]);
    let plan = reconcile(&world);
    assert_eq!(plan.next, Next::Blocked("not yet".to_owned()));
    world.events.clear();
    world.apply(&plan);
    assert_eq!(
        (base_namespaces(&world).len(), world.events[0].as_str()),
        (2, "MoveHeld")
    );
    base["metadata"]["annotations"] = json!({});
    world.put(&apps::BASES, base);
    world.apply(&reconcile(&world));
    let kept = world.list(&apps::BASES);
    assert_eq!(kept.iter().filter(|it| !meta::is_deleting(it)).count(), 1);
}

#[test]
fn takes_another_name_when_one_is_taken() {
    let mut world = world(&["a"]);
    subscribe(&mut world, &["a"]);
    world.apply(&reconcile(&world));
    let name = meta::name(&world.list(&apps::BASES)[0]).to_owned();
    world.put(
        &apps::BASES,
        json!({"metadata": {"namespace": "ns-a", "name": name, "labels": {}}}),
    );
    world.apply(&reconcile(&world));
    assert_eq!(base_namespaces(&world), ["ns-a", "ns-a"]);
    assert!(!reconcile(&world).has_writes());
}

#[test]
fn is_deleted_after_its_bases() {
    let mut world = world(&["a", "b"]);
    subscribe(&mut world, &["a", "b"]);
    world.apply(&reconcile(&world));
    world.delete(&apps::SUBSCRIPTIONS, "default", NAME);
    world.apply(&reconcile(&world));
    assert_eq!(base_namespaces(&world).len(), 2, "held by their finalizers");
    assert!(!reconcile(&world).has_writes());
    for base in world.list(&apps::BASES) {
        world.release(
            &apps::BASES,
            meta::namespace(&base),
            meta::name(&base),
            finalizers::APP,
        );
    }
    world.apply(&reconcile(&world));
    assert!(world.get(&apps::SUBSCRIPTIONS, "default", NAME).is_none());
}

#[test]
fn leaves_long_names_out_of_labels() {
    let subscription = |length: usize| json!({"metadata": {"name": "a".repeat(length), "uid": "u"}});
    let namespace = json!({"metadata": {"name": "ns-a"}});
    assert!(base_labels(&subscription(57), &namespace).contains_key(labels::SUBSCRIPTION_NAME));
    let long = base_labels(&subscription(58), &namespace);
    assert!(!long.contains_key(labels::SUBSCRIPTION_NAME) && !long.contains_key(labels::CONFIG_NAME));
    assert!(long.contains_key(labels::SUBSCRIPTION_UID));
}

proptest! {
    /// For any sequence of bindings, executing a plan leaves nothing more to write.
    #[test]
    fn converges_in_one_pass(steps in proptest::collection::vec((proptest::sample::subsequence(vec!["a", "b", "c", "d"], 0..=4), 0_u8..3), 1..6)) {
        let mut world = world(&["a", "b"]);
        for (bound, change) in steps {
            subscribe(&mut world, &bound);
            match change {
                0 => add_cluster(&mut world, "c"),
                1 => {
                    if let Some(base) = world.list(&apps::BASES).first() {
                        world.release(&apps::BASES, meta::namespace(base), meta::name(base), finalizers::APP);
                    }
                }
                _ => {}
            }
            world.apply(&reconcile(&world));
            prop_assert!(!reconcile(&world).has_writes());
            let live: Vec<String> = world
                .list(&apps::BASES).iter().filter(|base| !meta::is_deleting(base))
                .map(|base| meta::namespace(base).to_owned()).collect();
            let desired = bound.iter().map(|cluster| format!("ns-{cluster}"));
            prop_assert!(live.iter().all(|namespace| desired.clone().any(|it| it == *namespace)));
            let mut unique = live.clone();
            unique.dedup();
            prop_assert_eq!(unique, live);
        }
    }
}
