use clock::SplitMix;
use serde_json::json;

use super::*;

/// Claims the objects that have a mark.
#[derive(Debug)]
struct Marked;

impl Inventory for Marked {
    fn claim(&self, object: &MarkedObject, _: bool, _: Option<i64>) -> Option<Claim> {
        object.marks.first().map(|(_, name)| Claim::Delivered {
            applications: vec![name.as_str().into()],
            is_retained: name == "old",
        })
    }

    fn with_custom_objects(&self) -> Vec<&str> {
        Vec::new()
    }
}

/// Reads `KIND/NAME`, `<KIND/NAME` for its controller, and `@APPLICATION` for its mark. A name is also the UID.
fn node(text: &str) -> Node {
    let (text, mark) = text.split_once('@').unwrap_or((text, ""));
    let mut objects = text.split('<').map(|it| {
        let (kind, name) = it.split_once('/').unwrap();
        let is_core = !kind.ends_with("Set") && kind != "Deployment";
        json!({"apiVersion": if is_core { "v1" } else { "apps/v1" }, "kind": kind, "name": name, "uid": name, "controller": true})
    });
    let mut object = objects.next().unwrap();
    object["metadata"] = json!({"namespace": "ns", "name": object["name"], "uid": object["uid"], "ownerReferences": Vec::from_iter(objects)});
    if object["kind"] == "StatefulSet" {
        object["spec"] = json!({"volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
    }
    let mut node = Node::new(&object, None);
    node.object
        .marks
        .extend((!mark.is_empty()).then(|| ("", mark.to_owned())));
    node
}

fn describe(resolved: &Resolved, text: &str) -> String {
    let delivery = resolved.of_node(&node(text), None);
    let flags = [
        (delivery.is_retained, " retained"),
        (delivery.is_unmanaged, "unmanaged"),
    ];
    let flags = flags.into_iter().filter(|it| it.0).map(|it| it.1);
    delivery
        .applications
        .iter()
        .map(|it| &**it)
        .chain(flags)
        .collect()
}

const OBJECTS: [(&str, &str); 17] = [
    ("Deployment/web@shop", "shop"),
    ("ReplicaSet/web-1<Deployment/web", "shop"),
    ("Pod/web-1-a<ReplicaSet/web-1", "shop"),
    ("Pod/worker<Pod/web-1-a", "shop"),
    ("PersistentVolumeClaim/scratch<Pod/worker", "shop"),
    ("Secret/adopted<Deployment/web@keys", "keys"),
    ("StatefulSet/db@old", "old retained"),
    ("PersistentVolumeClaim/data-db-0", "old retained"),
    ("PersistentVolumeClaim/data-db-backup", "unmanaged"),
    ("DaemonSet/by-hand", "unmanaged"),
    ("Pod/by-hand-a<DaemonSet/by-hand", ""),
    ("Pod/debug", "unmanaged"),
    ("Pod/static<Node/node-1", ""),
    ("ConfigMap/kube-root-ca.crt", ""),
    ("Pod/clone<CloneSet/unsynchronized", "<unknown>"),
    ("Service/one<Service/other", "<unknown>"),
    ("Service/other<Service/one", "<unknown>"),
];

/// Resolves as the index does.
fn resolve(graph: &mut Graph, stored: &[&str]) -> Arc<Resolved> {
    for (_, name) in graph.missing_pods() {
        if let Some(pod) = stored.iter().map(|it| node(it)).find(|it| it.object.name == name) {
            graph.put_owner(pod);
        }
    }
    graph.resolve(Some(Arc::new(Marked)))
}

#[test]
fn the_order_of_arrival_does_not_matter() {
    for seed in 0..200 {
        let (mut random, mut graph) = (SplitMix::new(seed), Graph::default());
        let mut texts = OBJECTS.map(|it| it.0);
        texts.sort_by_cached_key(|_| random.next());
        for (at, text) in texts.iter().enumerate() {
            graph.put(node(text), "v1");
            if random.next().is_multiple_of(3) {
                resolve(&mut graph, &texts[..=at]);
            }
        }
        let resolved = resolve(&mut graph, &texts);
        for (text, expected) in OBJECTS {
            assert_eq!(describe(&resolved, text), expected, "{text} after {texts:?}");
        }
        let missing = resolved
            .owner_kinds
            .iter()
            .filter(|it| *it.1)
            .map(|it| &it.0.kind);
        assert_eq!(Vec::from_iter(missing), ["CloneSet"], "{texts:?}");
    }
}

#[test]
fn pods_follow_their_owner_until_its_deletion_expires() {
    let (mut graph, pod) = (Graph::default(), "Pod/a<DaemonSet/web");
    graph.put(node(pod), "v1");
    for (owner, expected) in [
        ("DaemonSet/web@shop", "shop"),
        ("DaemonSet/web", ""),
        ("DaemonSet/web@store", "store"),
    ] {
        graph.put(node(owner), "v1");
        assert_eq!(describe(&resolve(&mut graph, &[]), pod), expected);
    }
    assert_eq!(Vec::from_iter(graph.uids()), ["web"]);
    assert_eq!(describe(&resolve(&mut graph, &[]), "DaemonSet/web@shop"), "shop");

    graph.put(node("DaemonSet/web@store"), "v2");
    graph.delete("web", "v1", 5);
    graph.expire(6);
    graph.delete("web", "v2", 10);
    graph.expire(10);
    assert_eq!(describe(&resolve(&mut graph, &[]), pod), "store");
    graph.expire(11);
    assert_eq!(describe(&resolve(&mut graph, &[]), pod), "<unknown>");
}

#[test]
fn a_change_belongs_to_the_application_that_its_owner_had_at_the_time() {
    let mut graph = Graph::default();
    let versions = [
        "Deployment/web",
        "Deployment/web@shop",
        "Deployment/web@store",
        "Deployment/web",
    ];
    for (pair, at) in versions.windows(2).zip([10, 20, 30]) {
        graph.put_change(node(pair[0]), &node(pair[1]), at);
    }
    graph.put(node(versions[3]), "v1");
    graph.put(node("ReplicaSet/web-1<Deployment/web"), "v1");
    let (resolved, pod) = (resolve(&mut graph, &[]), node("Pod/a<ReplicaSet/web-1"));
    let applications = [9, 10, 19, 20, 30].map(|at| resolved.of_node(&pod, Some(at)).applications.join(","));
    assert_eq!(applications, ["", "shop", "shop", "store", ""]);
    graph.expire(31);
    assert!(graph.earlier.is_empty());
}
