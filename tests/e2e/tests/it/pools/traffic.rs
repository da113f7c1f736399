//! Service topology and load balancers in several pools.

use e2e::contains;
use serde_json::{Value, json};

use super::{Site, pool};

pub(super) fn steps(site: &Site) {
    let kubectl = &site.kubectl;
    for name in ["shop-a", "shop-b"] {
        let mut pool = pool("v1beta2", name, json!({}));
        pool["metadata"]["labels"] = json!({"tier": "shop"});
        site.apply(&pool);
    }
    site.apply(&json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "front", "annotations": {"service.openyurt.io/nodepool-labelselector": "tier=shop"}},
        "spec": {"type": "LoadBalancer", "loadBalancerClass": "example.com/vip", "selector": {"app": "front"}, "ports": [{"port": 80}]},
    }));
    for (name, ip) in [("front-shop-a", "192.0.2.2"), ("front-shop-b", "192.0.2.1")] {
        site.await_object(&format!("poolservice {name}"), |_| true);
        let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": ip}]}, "aggregateToAnnotations": {"id": name}}});
        kubectl.run(&format!(
            "patch poolservice {name} --subresource=status --type=merge -p '{status}'"
        ));
    }
    let service = site.await_object("service front", |it| {
        it["status"]["loadBalancer"]["ingress"][1]["ip"] == "192.0.2.2"
    });
    assert_eq!(
        service["metadata"]["annotations"]["aggregated.id"],
        "front-shop-a,front-shop-b"
    );
    contains(
        &kubectl.run("get poolservices"),
        &["example.com/vip", "192.0.2.1"],
    );

    kubectl.run("annotate service front openyurt.io/topologyKeys=openyurt.io/nodepool");
    let is_triggered = |it: &Value| it["metadata"]["annotations"]["openyurt.io/update-trigger"].is_string();
    site.await_object("endpoints front", is_triggered);
    site.await_object("endpointslices -l kubernetes.io/service-name=front", |it| {
        is_triggered(&it["items"][0])
    });

    kubectl.run("delete service front --timeout=2m");
    assert_eq!(kubectl.json("poolservices").unwrap()["items"], json!([]));
}
