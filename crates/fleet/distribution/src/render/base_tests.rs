//! Tests of rendering a Base into Descriptions, against the fake API server.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use proptest::prelude::*;

use fleet_api::{annotations, clusters, entry, labels, teams};

use super::*;
use crate::feed::FeedIndex;
use crate::world::World;

const NAMESPACE: &str = "ns-a";
const BASE: &str = "app-x7k2p";

fn feed(kind: &str, name: &str) -> Value {
    let api_version = match kind {
        "HelmChart" => "apps.clusternet.io/v1alpha1",
        "Deployment" => "apps/v1",
        _ => "v1",
    };
    json!({"kind": kind, "apiVersion": api_version, "namespace": "foo", "name": name})
}

fn add_manifest(world: &mut World, kind: &str, name: &str) {
    let feed = Feed::from_value(&feed(kind, name));
    let (group, version) = machinery::resource::split_api_version(&feed.api_version);
    world.put(
        &apps::MANIFESTS,
        json!({
            "metadata": {"namespace": "clusternet-reserved", "name": format!("{}.foo.{name}", kind.to_lowercase()),
                "labels": {labels::CONFIG_GROUP: group, labels::CONFIG_VERSION: version, labels::CONFIG_KIND: kind,
                           labels::CONFIG_NAME: name, labels::CONFIG_NAMESPACE: "foo"}},
            "template": {"apiVersion": feed.api_version, "kind": kind,
                         "metadata": {"namespace": "foo", "name": name, "uid": "gone"}, "status": {"gone": true}},
        }),
    );
}

fn set_base(world: &mut World, feeds: &[Value]) {
    let mut base = match world.get(&apps::BASES, NAMESPACE, BASE) {
        Some(current) => Value::clone(current),
        None => json!({"metadata": {"namespace": NAMESPACE, "name": BASE, "labels": {
            labels::SUBSCRIPTION_UID: "sub-uid", labels::SUBSCRIPTION_NAME: "app", labels::SUBSCRIPTION_NAMESPACE: "default",
            labels::CLUSTER_ID: "id-a", labels::CLUSTER_NAME: "a"}}}),
    };
    base["spec"] = json!({"feeds": feeds});
    world.put(&apps::BASES, base);
}

fn reconcile(world: &World) -> Plan {
    reconcile_divided(world, &Division::Undivided)
}

fn reconcile_divided(world: &World, division: &Division) -> Plan {
    let localizations = world.list(&apps::LOCALIZATIONS);
    let mut index = FeedIndex::default();
    for template in world
        .list(&apps::MANIFESTS)
        .iter()
        .chain(&world.list(&apps::HELM_CHARTS))
    {
        index.insert(template);
    }
    let base = world.get(&apps::BASES, NAMESPACE, BASE).unwrap();
    plan(&View {
        drops: Drops::default(),
        tenancy: &Tenancy::new(
            &world.list(&teams::TEAMS),
            &world.list(&fleet_api::kubernetes::NAMESPACES),
        ),
        base,
        content: Content::Current,
        template: &|feed| index.shared(feed).cloned(),
        descriptions: &world.labelled(&apps::DESCRIPTIONS, labels::CONFIG_UID, meta::uid(base)),
        overrides: &Overrides {
            localizations: &localizations,
            division: Some(division),
            clusters: &world.list(&clusters::MANAGED_CLUSTERS),
            ..Overrides::default()
        },
        packing: &Packing {
            stored: Some(&|name, _| {
                world
                    .get(&payloads::PAYLOADS, payloads::NAMESPACE, name)
                    .is_some()
            }),
            ..Packing::default()
        },
    })
}

fn raw(description: &Value) -> Vec<Value> {
    let raw = description["spec"]["raw"].as_array().unwrap().iter();
    raw.map(|text| serde_json::from_slice(&BASE64.decode(text.as_str().unwrap()).unwrap()).unwrap())
        .collect()
}

#[test]
fn renders_manifests_in_feed_order() {
    let mut world = World::default();
    add_manifest(&mut world, "Service", "web");
    add_manifest(&mut world, "Deployment", "web");
    set_base(&mut world, &[feed("Service", "web"), feed("Deployment", "web")]);
    world.apply(&reconcile(&world));
    assert!(!reconcile(&world).has_writes());
    let base_uid = meta::uid(world.get(&apps::BASES, NAMESPACE, BASE).unwrap()).to_owned();
    let description = world
        .get(&apps::DESCRIPTIONS, NAMESPACE, "app-x7k2p-generic")
        .unwrap();
    assert_eq!(
        raw(description),
        [
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "foo", "name": "web"}}),
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"namespace": "foo", "name": "web"}}),
        ]
    );
    assert_eq!(description["spec"]["deployer"], "Generic");
    let owner = &description["metadata"]["ownerReferences"];
    assert_eq!(
        owner,
        &json!([{"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Base", "name": BASE, "uid": base_uid,
                 "controller": true, "blockOwnerDeletion": true}])
    );
    assert_eq!(
        Value::Object(meta::labels(description).unwrap().clone()),
        json!({
            "clusternet.io/created-by": "clusternet-controller-manager",
            "clusters.clusternet.io/cluster-id": "id-a", "clusters.clusternet.io/cluster-name": "a",
            "apps.clusternet.io/config.kind": "Base", "apps.clusternet.io/config.name": BASE,
            "apps.clusternet.io/config.namespace": NAMESPACE, "apps.clusternet.io/config.uid": base_uid,
            "apps.clusternet.io/subs.name": "app", "apps.clusternet.io/subs.namespace": "default",
            "apps.clusternet.io/subs.uid": "sub-uid",
        })
    );
    assert_eq!(world.events, ["DescriptionCreated"]);
}

#[test]
fn delivers_all_or_nothing() {
    let mut world = World::default();
    add_manifest(&mut world, "Service", "web");
    set_base(&mut world, &[feed("Service", "web"), feed("Deployment", "web")]);
    let first = reconcile(&world);
    world.apply(&first);
    assert_eq!(
        first.next,
        Next::Blocked("Deployment foo/web in apps/v1 does not exist".to_owned())
    );
    assert_eq!(world.list(&apps::DESCRIPTIONS), []);
    assert_eq!(world.events, ["NonexistentDeployment"]);
    let blocked = |world: &World| {
        let base = world.get(&apps::BASES, NAMESPACE, BASE).unwrap();
        meta::annotation(base, annotations::BLOCKED).map(str::to_owned)
    };
    assert_eq!(
        blocked(&world).as_deref(),
        Some("Deployment foo/web in apps/v1 does not exist")
    );
    let base = world.get(&apps::BASES, NAMESPACE, BASE).unwrap();
    let causes = BaseState::of(base).blocked_message().unwrap().causes();
    assert_eq!(
        causes[0].object,
        Some(Feed::from_value(&feed("Deployment", "web")))
    );
    assert!(!reconcile(&world).has_writes());
    add_manifest(&mut world, "Deployment", "web");
    world.apply(&reconcile(&world));
    assert_eq!(blocked(&world), None);
    assert_eq!(world.list(&apps::DESCRIPTIONS).len(), 1);
}

#[test]
fn updates_and_deletes_descriptions() {
    let mut world = World::default();
    add_manifest(&mut world, "Service", "web");
    add_manifest(&mut world, "Deployment", "web");
    set_base(&mut world, &[feed("Service", "web"), feed("Deployment", "web")]);
    world.apply(&reconcile(&world));
    set_base(&mut world, &[feed("Service", "web")]);
    world.apply(&reconcile(&world));
    assert_eq!(raw(&world.list(&apps::DESCRIPTIONS)[0]).len(), 1);
    assert!(!reconcile(&world).has_writes());
    set_base(&mut world, &[]);
    world.apply(&reconcile(&world));
    assert!(
        world
            .list(&apps::DESCRIPTIONS)
            .iter()
            .all(|it| meta::is_deleting(it))
    );
    set_base(&mut world, &[feed("Service", "web")]);
    let again = reconcile(&world);
    world.apply(&again);
    assert_eq!(
        again.next,
        Next::Blocked("waiting for Description ns-a/app-x7k2p-generic to be deleted".to_owned())
    );
}

#[test]
fn delivers_a_chart_that_was_not_found() {
    let mut world = World::default();
    add_manifest(&mut world, "Service", "web");
    let mut chart = json!({"metadata": {"namespace": "foo", "name": "mysql"}, "spec": {"chart": "mysql"}});
    set_base(&mut world, &[feed("HelmChart", "mysql"), feed("Service", "web")]);
    // Clusternet's CRD has no `observedGeneration`.
    chart["status"] = json!({"phase": "NotFound", "reason": "no such repository"});
    world.put(&apps::HELM_CHARTS, chart);
    world.apply(&reconcile(&world));
    assert_eq!(world.events, ["DescriptionCreated", "DescriptionCreated"]);
    let helm = world
        .get(&apps::DESCRIPTIONS, NAMESPACE, "app-x7k2p-helm")
        .unwrap();
    assert_eq!(
        helm["spec"]["charts"],
        json!([{"namespace": "foo", "name": "mysql"}])
    );
    assert_eq!(
        helm["spec"]["raw"],
        json!(["IA=="]),
        "one space, because format `byte` rejects an empty string"
    );
    assert!(!reconcile(&world).has_writes());
}

#[test]
fn delivers_an_unverified_chart() {
    let mut world = World::default();
    add_manifest(&mut world, "Service", "web");
    world.put(
        &apps::HELM_CHARTS,
        json!({"metadata": {"namespace": "foo", "name": "mysql"}, "spec": {"chart": "mysql"}}),
    );
    set_base(&mut world, &[feed("HelmChart", "mysql"), feed("Service", "web")]);
    let first = reconcile(&world);
    assert_eq!(first.next, Next::Done);
    world.apply(&first);
    assert_eq!(world.events, ["DescriptionCreated", "DescriptionCreated"]);
    assert!(!reconcile(&world).has_writes());
}

#[test]
fn divides_replicas_before_delivering() {
    let mut world = World::default();
    add_manifest(&mut world, "Deployment", "web");
    let mut manifest = Value::clone(&world.list(&apps::MANIFESTS)[0]);
    manifest["template"]["spec"] = json!({"replicas": 12});
    world.put(&apps::MANIFESTS, manifest);
    set_base(&mut world, &[feed("Deployment", "web")]);
    let unknown = Division::Unknown {
        reason: None,
        message: "not yet".to_owned(),
    };
    world.apply(&reconcile_divided(&world, &unknown));
    assert_eq!(world.list(&apps::DESCRIPTIONS), []);
    let divided = |replicas| {
        let share = division::Share {
            feed: Feed::from_value(&feed("Deployment", "web")),
            path: "/spec/replicas".to_owned(),
            replicas,
        };
        Division::Shares(vec![share])
    };
    for replicas in [5, 7] {
        world.apply(&reconcile_divided(&world, &divided(replicas)));
        assert_eq!(
            raw(&world.list(&apps::DESCRIPTIONS)[0])[0]["spec"]["replicas"],
            replicas
        );
        assert!(!reconcile_divided(&world, &divided(replicas)).has_writes());
        let localization = &world.list(&apps::LOCALIZATIONS)[0];
        let value = localization["spec"]["overrides"][0]["value"].as_str().unwrap();
        assert_eq!(
            serde_json::from_str::<Value>(value).unwrap(),
            json!([{"path": "/spec/replicas", "value": replicas, "op": "replace"}])
        );
    }
    world.apply(&reconcile(&world));
    assert_eq!(world.list(&apps::LOCALIZATIONS), []);
    assert_eq!(
        raw(&world.list(&apps::DESCRIPTIONS)[0])[0]["spec"]["replicas"],
        12
    );
}

#[test]
fn stores_payloads_before_referencing_them() {
    let mut world = World::default();
    add_manifest(&mut world, "ConfigMap", "big");
    let mut manifest = Value::clone(&world.list(&apps::MANIFESTS)[0]);
    manifest["template"]["data"] = json!({"x": "y".repeat(1_000_000)});
    world.put(&apps::MANIFESTS, manifest);
    set_base(&mut world, &[feed("ConfigMap", "big")]);
    let set_features = |world: &mut World, features: Value| {
        let cluster =
            json!({"metadata": {"namespace": NAMESPACE, "name": "a"}, "status": {"features": features}});
        world.put(&clusters::MANAGED_CLUSTERS, cluster);
    };
    let kinds = |plan: &Plan| -> Vec<String> {
        let creates = plan.actions.iter().filter_map(|action| match action {
            Action::Create { resource, .. } => Some(resource.kind.to_string()),
            Action::Patch { .. } | Action::Apply { .. } | Action::Delete { .. } | Action::Event { .. } => {
                None
            }
        });
        creates.collect()
    };
    set_features(&mut world, json!(["demand"]));
    let first = reconcile(&world);
    assert_eq!(kinds(&first), ["Payload", "Payload", "Description"]);
    world.apply(&first);
    assert!(!reconcile(&world).has_writes());
    let description = Value::clone(&world.list(&apps::DESCRIPTIONS)[0]);
    assert!(description.to_string().len() < 4_096);
    let digests: Vec<entry::Digest> = entry::references(&description).map(|it| it.digest).collect();
    let stored = world.list(&payloads::PAYLOADS);
    let joined: Vec<u8> = stored
        .iter()
        .flat_map(|chunk| payloads::data(chunk).unwrap())
        .collect();
    assert_eq!(digests, [entry::Digest::from_bytes(&joined)]);
    // An agent without support for references receives the object inline.
    set_features(&mut world, json!([]));
    world.apply(&reconcile(&world));
    assert_eq!(raw(&world.list(&apps::DESCRIPTIONS)[0])[0]["kind"], "ConfigMap");
    assert!(!reconcile(&world).has_writes());
}

#[test]
fn an_outdated_agent_keeps_its_last_content_until_it_is_upgraded() {
    let set_agent = |world: &mut World, version: &str| {
        let status = json!({"agentVersion": format!("tombolo/{version}"), "features": ["demand"]});
        let cluster = json!({"metadata": {"namespace": NAMESPACE, "name": "a"}, "status": status});
        world.put(&clusters::MANAGED_CLUSTERS, cluster);
    };
    for change in ["first delivery", "edit", "deletion"] {
        let mut world = World::default();
        for name in ["a", "b"] {
            add_manifest(&mut world, "ConfigMap", name);
        }
        set_base(&mut world, &[feed("ConfigMap", "a")]);
        if change != "first delivery" {
            world.apply(&reconcile(&world));
        }
        let before = world.list(&apps::DESCRIPTIONS);
        set_agent(&mut world, "0.5.0");
        set_base(&mut world, &[feed("ConfigMap", "b")]);
        if change == "deletion" {
            let mut base = Value::clone(&world.list(&apps::BASES)[0]);
            meta::set_text(&mut base, "deletionTimestamp", "2026-01-01T00:00:00Z");
            world.put(&apps::BASES, base);
        }
        world.apply(&reconcile(&world));
        assert_eq!(world.list(&apps::DESCRIPTIONS), before, "{change}");
        let bases = world.list(&apps::BASES);
        assert_eq!(
            BaseState::of(&bases[0]).blocked(),
            Some(OUTDATED_AGENT),
            "{change}"
        );

        set_agent(&mut world, env!("CARGO_PKG_VERSION"));
        world.apply(&reconcile(&world));
        assert_ne!(world.list(&apps::DESCRIPTIONS), before, "{change}");
    }
}

#[test]
fn rejects_templates_of_reserved_kinds() {
    for kind in ["PayloadReference", "Sealed"] {
        let mut world = World::default();
        add_manifest(&mut world, "ConfigMap", "a");
        let mut manifest = Value::clone(&world.list(&apps::MANIFESTS)[0]);
        manifest["template"]["apiVersion"] = json!("apps.tombolo.io/v1alpha1");
        manifest["template"]["kind"] = json!(kind);
        world.put(&apps::MANIFESTS, manifest);
        set_base(&mut world, &[feed("ConfigMap", "a")]);
        let plan = reconcile(&world);
        world.apply(&plan);
        let Next::Blocked(message) = plan.next else {
            panic!()
        };
        assert!(message.contains("cannot be delivered"), "{message}");
        assert_eq!(world.list(&apps::DESCRIPTIONS), []);
    }
}

#[test]
fn is_deleted_after_its_descriptions() {
    let mut world = World::default();
    add_manifest(&mut world, "Service", "web");
    set_base(&mut world, &[feed("Service", "web")]);
    world.apply(&reconcile(&world));
    let base_uid = meta::uid(world.get(&apps::BASES, NAMESPACE, BASE).unwrap()).to_owned();
    world.delete(&apps::BASES, NAMESPACE, BASE);
    let waiting = reconcile(&world);
    world.apply(&waiting);
    assert_eq!(
        waiting.next,
        Next::Blocked("waiting for 1 Description(s) to be deleted".to_owned())
    );
    assert!(!reconcile(&world).has_writes());
    world.release(
        &apps::DESCRIPTIONS,
        NAMESPACE,
        "app-x7k2p-generic",
        finalizers::APP,
    );
    world.apply(&reconcile(&world));
    assert_eq!(world.list(&apps::BASES), []);
    assert_eq!(meta::label(&world.list(&apps::MANIFESTS)[0], &base_uid), None);
}

#[test]
fn delivers_a_protected_template_that_is_being_deleted() {
    let mut world = World::default();
    add_manifest(&mut world, "Service", "web");
    let mut manifest = Value::clone(&world.list(&apps::MANIFESTS)[0]);
    manifest["metadata"]["finalizers"] = json!([finalizers::FEED_PROTECTION]);
    manifest["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    world.put(&apps::MANIFESTS, manifest);
    set_base(&mut world, &[feed("Service", "web")]);
    world.apply(&reconcile(&world));
    assert_eq!(world.list(&apps::DESCRIPTIONS).len(), 1);
}

proptest! {
    /// For any sequence of feed changes, executing a plan leaves nothing more to write.
    #[test]
    fn converges_in_one_pass(steps in proptest::collection::vec(
        (proptest::sample::subsequence(vec!["a", "b", "c", "d"], 0..=4), 0_u8..4), 1..6)
    ) {
        let mut world = World::default();
        add_manifest(&mut world, "Service", "a");
        for (names, change) in steps {
            let feeds: Vec<Value> = names.iter().map(|name| feed("Service", name)).collect();
            set_base(&mut world, &feeds);
            match change {
                0 => add_manifest(&mut world, "Service", "b"),
                1 => add_manifest(&mut world, "Service", "c"),
                2 => {
                    if let Some(it) = world.list(&apps::DESCRIPTIONS).iter().find(|it| meta::is_deleting(it)) {
                        world.release(&apps::DESCRIPTIONS, NAMESPACE, meta::name(it), finalizers::APP);
                    }
                }
                _ => {}
            }
            world.apply(&reconcile(&world));
            prop_assert!(!reconcile(&world).has_writes());
        }
    }
}

#[test]
fn moving_an_object_is_refused_in_a_teams_namespace_and_a_warning_elsewhere() {
    for (has_team, field) in [
        (true, "name"),
        (true, "namespace"),
        (false, "name"),
        (false, "namespace"),
    ] {
        let mut world = World::default();
        if has_team {
            world.put(
                &teams::TEAMS,
                json!({"metadata": {"name": "t"}, "spec": {"namespaces": ["foo"], "clusterSelector": {}}}),
            );
            world.put(
                &fleet_api::kubernetes::NAMESPACES,
                json!({"metadata": {"name": "foo", "labels": {teams::LABEL: "t"}}}),
            );
        }
        add_manifest(&mut world, "Service", "web");
        set_base(&mut world, &[feed("Service", "web")]);
        let patch = json!({"type": "MergePatch", "value": format!("metadata: {{{field}: other}}")});
        let spec = json!({"feed": feed("Service", "web"), "overrides": [patch]});
        world.put(
            &apps::LOCALIZATIONS,
            json!({"metadata": {"namespace": NAMESPACE, "name": "move"}, "spec": spec}),
        );
        world.apply(&reconcile(&world));
        let descriptions = world.list(&apps::DESCRIPTIONS);
        assert_eq!(descriptions.is_empty(), has_team);
        let message = match descriptions.first() {
            Some(description) => meta::annotation(description, annotations::MOVED_OBJECTS),
            None => meta::annotation(
                world.get(&apps::BASES, NAMESPACE, BASE).unwrap(),
                annotations::BLOCKED,
            ),
        };
        assert!(
            message
                .unwrap()
                .starts_with("an override turns Service foo/web into")
        );
    }
}

#[test]
fn predicts_the_description_that_ends_a_bases_reconciles() {
    let mut world = World::default();
    let syncing = json!({"metadata": {"annotations": {annotations::SYNC: "1"}}});
    let mut feeds = Vec::new();
    for name in ["created", "patched"] {
        add_manifest(&mut world, "Service", name);
        feeds.push(feed("Service", name));
        set_base(&mut world, &feeds);
        let (plan, before) = (reconcile(&world), world.list(&apps::DESCRIPTIONS));
        assert_eq!(final_description(&plan, &syncing, &before), None, "{name}");
        let predicted = final_description(&plan, &json!({}), &before).unwrap();
        world.apply(&plan);
        let after = world.list(&apps::DESCRIPTIONS);
        assert_eq!(predicted["spec"], after[0]["spec"], "{name}");
        assert_eq!(
            final_description(&reconcile(&world), &json!({}), &after),
            None,
            "{name}"
        );
    }
}
