use fleet_api::annotations::OWNED_BY_DESCRIPTION;
use serde_json::json;

use super::*;

fn labelled(name: &str, subscription: &str) -> Value {
    let labels = json!({labels::SUBSCRIPTION_NAMESPACE: "team", labels::SUBSCRIPTION_NAME: subscription});
    json!({"metadata": {"namespace": "clusternet-a", "name": name, "labels": labels, "creationTimestamp": "1970-01-01T00:00:01Z"}})
}

fn release(name: &str, application: &str, phase: &str, objects: &[&str]) -> Value {
    let mut release = labelled(name, application);
    release["spec"] = json!({"releaseName": name, "targetNamespace": "web"});
    release["status"] = json!({"namespace": "web", "phase": phase, "objects": objects});
    release
}

fn member() -> Member {
    let objects = ["ConfigMap/web/listed", "Job/web/hook", "ClusterRole/web/role"];
    let mut leaving = release("cache", "leaving", "deployed", &objects);
    leaving["metadata"]["deletionTimestamp"] = json!("2027-01-01T00:00:00Z");
    let mut unclaimed = release("renamed", "successor", "failed", &[]);
    unclaimed["status"]["namespace"].take();
    let releases = [
        unclaimed,
        leaving,
        release("cache", "charts", "deployed", &objects),
        release("failed", "charts", "failed", &["ConfigMap/web/newer"]),
        release("older-agent", "charts", "deployed", &[]),
    ];
    let description = |application: &str, kind: &str, name: &str| {
        let mut description = labelled(&format!("{application}-x7k2p-generic"), application);
        let entry = json!({"kind": kind, "namespace": "used", "name": name, "observedStatus": {}});
        let in_conflict = json!({"kind": "ConfigMap", "namespace": "web", "name": "listed"});
        description["status"] = json!({"manifestStatuses": [entry, in_conflict]});
        Holder::from_description(&description).into()
    };
    let retained = [("v1", "Secret", "parked"), ("helm.sh/v1", "Release", "left")].map(|(version, kind, name)| {
        json!({"apiVersion": version, "kind": kind, "namespace": "web", "name": name, "uid": name, "subscription": "team/gone"})
    });
    Member::new(Records {
        namespace: "clusternet-a".into(),
        descriptions: vec![
            description("shop", "Policy", "a"),
            description("twin", "Service", "shared"),
        ],
        releases: releases
            .iter()
            .map(|it| Holder::from_release(it).into())
            .collect(),
        retained: vec![read_retained(&json!({"status": {"retainedData": retained}})).into()],
    })
}

/// Reads `KIND/NAMESPACE/NAME`. The name is also the UID.
fn object(id: &str, annotations: &[Value]) -> Value {
    let [kind, namespace, name] = id.split('/').collect::<Vec<_>>()[..] else {
        panic!("{id}")
    };
    let annotations = Value::from_iter(annotations.iter().flat_map(|it| it.as_object().unwrap().clone()));
    json!({"kind": kind, "metadata": {"namespace": namespace, "name": name, "uid": name, "annotations": annotations}})
}

fn applied(id: &str, description: &str) -> Value {
    json!({OWNED_BY_DESCRIPTION: description, LAST_APPLIED: object(id, &[]).to_string()})
}

fn installed(release: &str) -> Value {
    json!({"meta.helm.sh/release-name": release, "meta.helm.sh/release-namespace": "web"})
}

fn claim(member: &Member, object: &Value, is_past: bool, at: Option<i64>) -> String {
    let marked = MarkedObject {
        group: String::new(),
        kind: meta::kind(object).into(),
        namespace: meta::namespace(object).into(),
        name: meta::name(object).into(),
        uid: meta::uid(object).into(),
        marks: read_marks(object),
    };
    match member.claim(&marked, is_past, at) {
        Some(Claim::Delivered {
            applications,
            is_retained,
        }) => {
            format!(
                "{}{}",
                applications.join(","),
                if is_retained { " retained" } else { "" }
            )
        }
        Some(other) => format!("{other:?}"),
        None => String::new(),
    }
}

#[test]
#[rustfmt::skip]
fn marks_count_as_far_as_the_hub_confirms_them() {
    const MAP: &str = "ConfigMap/web/listed";
    const SHOP: &str = "clusternet-a.shop-x7k2p-generic";
    let recorded = json!({OWNED_BY_DESCRIPTION: SHOP});
    let dropped = json!({retention::FROM: "team/first"});
    let one = |id, annotations| object(id, &[annotations]);
    for (case, object, now, past) in [
        ("applied", one(MAP, applied(MAP, SHOP)), "team/shop", "team/shop"),
        ("renamed copy", one("ConfigMap/web/copy", applied(MAP, SHOP)), "", ""),
        ("replicated", one("ConfigMap/other/listed", applied(MAP, SHOP)), "", ""),
        ("from another cluster", one("Service/web/a", applied("Service/web/a", "clusternet-b.shop-x7k2p-generic")), "", ""),
        ("orphan", one(MAP, applied(MAP, "clusternet-a.my-app-bcdfg-generic")), "my-app retained", "my-app"),
        ("a Team's", one("Namespace//a", applied("Namespace//a", "clusternet-a.tombolo-team-a-setup")), "System", "System"),
        ("the agent's", object("Deployment/clusternet-system/clusternet-agent", &[]), "System", "System"),
        ("dropped", object(MAP, &[applied(MAP, SHOP), dropped.clone()]), "team/first retained", "team/first retained"),
        ("copy of a dropped one", object("ConfigMap/web/copy", &[applied(MAP, SHOP), dropped]), "", ""),
        ("listed as retained", object("Secret/web/parked", &[]), "team/gone retained", ""),
        ("in a release that moves", one(MAP, installed("cache")), "team/charts", "team/charts"),
        ("cluster-scoped", one("ClusterRole//role", installed("cache")), "team/charts", "team/charts"),
        ("hook", object("Job/web/hook", &[]), "team/charts", "team/charts"),
        ("copy from a release", one("ConfigMap/other/listed", installed("cache")), "", "team/charts"),
        ("taken from a release", object(MAP, &[installed("cache"), applied(MAP, SHOP)]), "team/shop", "team/shop"),
        ("back in a release", object(MAP, &[installed("cache"), recorded]), "team/charts", "team/charts"),
        ("before a failed upgrade", one("ConfigMap/web/older", installed("failed")), "team/charts", "team/charts"),
        ("of an older agent", one("ConfigMap/web/any", installed("older-agent")), "team/charts", "team/charts"),
        ("handed back", one(MAP, installed("of-flux")), "", "Unknown"),
        ("its successor cannot pull", one("Service/web/a", installed("renamed")), "team/successor", "team/successor"),
        ("rolled back by hand", one("Service/web/a", installed("cache")), "Unknown", "team/charts"),
        ("shared", one("Service/used/shared", applied("Service/used/shared", SHOP)), "team/shop,team/twin", "team/shop"),
        ("in a retained release", one("Service/web/a", installed("left")), "team/gone retained", "Unknown"),
        ("the agent's role", object("ClusterRole//clusternet:app-deployer", &[]), "System", "System"),
        ("holds a release", object("Namespace//web", &[]), "System", "System"),
        ("holds a manifest", object("Namespace//used", &[]), "System", "System"),
        ("holds nothing", object("Namespace//unused", &[]), "", ""),
        ("defines a delivered object", object("CustomResourceDefinition//policies.example.io", &[]), "System", "System"),
        ("defines none", object("CustomResourceDefinition//widgets.example.io", &[]), "", ""),
    ] {
        assert_eq!(
            [false, true].map(|is_past| claim(&member(), &object, is_past, None)),
            [now, past],
            "{case}"
        );
    }
    for object in [one(MAP, applied(MAP, SHOP)), object("Namespace//clusternet-system", &[])] {
        assert_eq!(claim(&Member::default(), &object, false, None), "Unknown");
    }
}

#[test]
#[rustfmt::skip]
fn a_change_belongs_to_an_application_only_since_it_has_the_object() {
    const SHARED: &str = "Service/used/shared";
    let shared = applied(SHARED, "clusternet-a.twin-x7k2p-generic");
    for (case, id, annotations, before, after) in [
        ("taken over", "ConfigMap/web/listed", installed("cache"), "Unknown", "team/charts"),
        ("handed back", "ConfigMap/web/listed", installed("of-flux"), "Unknown", "Unknown"),
        ("a hook", "Job/web/hook", json!({}), "", "team/charts"),
        ("its marks name it", SHARED, shared, "team/twin", "team/twin"),
    ] {
        for is_past in [false, true] {
            let object = object(id, std::slice::from_ref(&annotations));
            let claims = [999_999, 1_000_000].map(|at| claim(&member(), &object, is_past, Some(at)));
            assert_eq!(claims, [before, after], "{case}");
        }
    }
}
