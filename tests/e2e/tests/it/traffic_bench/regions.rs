//! The pod network and the reverse tunnel, at the routers of a plant with two candidates and of a shop with one.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use e2e::{ControlPlane, Kubectl, Process, Site, wait_for};
use serde_json::{Value, json};

use super::{Meter, disable_offload, record, window};
use crate::pools::regions::{World, await_ping, pod, shell};

const LIMIT: Duration = Duration::from_secs(600);
const ROUTERS: [(&str, &str); 2] = [("r-plant", "two candidates"), ("r-shop", "one candidate")];
/// The reverse tunnel, the API server and the relay. The rest is for the other regions.
const CAUSES: [&str; 3] = ["tcp sport 10262", "meta l4proto tcp", "ip saddr 10.77.0.10"];
const REGIONS: usize = 300;

#[test]
fn regions() {
    // The nodes have no kubelets, and must stay ready.
    let flags = [("KCM_FLAGS", "--controllers=-node-lifecycle-controller")];
    let Some(site) = Site::enter("traffic_bench::regions::regions", &flags) else {
        return;
    };
    let plane = ControlPlane::start(&site.bench, "regions", "api kcm");
    let kubectl = plane.kubectl();
    let world = World::new(site.bench, plane);
    disable_offload();
    for (router, _) in ROUTERS {
        shell(
            router,
            "echo 30 | tee /proc/sys/net/netfilter/nf_conntrack_udp_timeout*",
        )
        .unwrap();
    }
    add_gateways(&world, &kubectl);
    let mut agents = BTreeMap::from(["c1", "l1", "p1", "p2", "s1"].map(|node| {
        let mut command = world.agent(node);
        for flag in ["client-cert-dir", "server-cert-dir"] {
            command.arg(format!("--{flag}")).arg(world.file(node).join(flag));
        }
        (node, Process::start(node, &mut command, &world.file("")))
    }));
    world.await_path("s1", "plant", &["punched"]);
    wait_for("both reverse tunnels", LIMIT, || {
        shell(
            "c1",
            "curl -sf --noproxy '*' 127.0.0.1:10266/metrics | grep -x 'raven_proxy_tunnels 2'",
        )
    });

    let mut rows = measure(4);
    add_regions_without_agents(&kubectl);
    world.await_path("s1", &format!("far-{}", REGIONS - 1), &["Port Restricted"]);
    rows.extend(measure(REGIONS));
    let columns = [
        "the pod network",
        "of which the API server",
        "the relay",
        "other regions",
        "the reverse tunnel",
    ];
    record("regions", &columns, &rows);

    // The figures count only if the idle network still works.
    world.await_path("s1", "plant", &["punched", "idle"]);
    for (from, to) in [("c1", "s1"), ("p1", "s1"), ("l1", "p2")] {
        shell(
            &format!("{from}-pod"),
            &format!("busybox ping -c 1 -W 5 {}", pod(to)),
        )
        .expect("the first packet is answered");
    }
    agents.remove("p1");
    let killed = Instant::now();
    await_ping("c1-pod", &pod("p2"));
    let title = format!("from the death of an endpoint's agent to the next answer, among {REGIONS} regions");
    record(
        "failover",
        &["seconds"],
        &[(title, vec![killed.elapsed().as_secs_f64()])],
    );
}

fn add_gateways(world: &World, kubectl: &Kubectl) {
    for (gateway, node, mut endpoint) in [
        ("cloud", "c1", json!({"publicIP": "10.77.0.10"})),
        ("plant", "p1", json!({"underNAT": true})),
        ("shop", "s1", json!({"underNAT": true})),
    ] {
        world.add_gateway(gateway, &endpoint);
        (endpoint["nodeName"], endpoint["type"]) = (json!(node), json!("proxy"));
        let proxy = json!([
            {"op": "add", "path": "/spec/proxyConfig/Replicas", "value": 1},
            {"op": "add", "path": "/spec/endpoints/-", "value": endpoint},
        ]);
        kubectl.run(&format!("patch gateway {gateway} --type=json -p {proxy}"));
    }
    world.add_gateway("lab", &json!({"publicIP": "10.77.0.40"}));
    kubectl.run(r#"patch gateway cloud --type=merge -p {"spec":{"exposeType":"PublicIP"}}"#);
    kubectl.run(r#"-n kube-system patch configmap raven-cfg -p {"data":{"enable-l7-proxy":"true"}}"#);
}

/// Each has a key and an unused address on the site's bridge, so the agents try to punch a hole to it.
fn add_regions_without_agents(kubectl: &Kubectl) {
    let objects = (4..REGIONS).flat_map(|index| {
        let (name, high, low) = (format!("far-{index}"), index / 256, index % 256);
        let node = json!({
            "apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {"raven.openyurt.io/gateway": name}},
            "spec": {"podCIDR": format!("10.10{high}.{low}.0/24")},
            "status": {
                "addresses": [{"type": "InternalIP", "address": format!("172.2{high}.{low}.10")}],
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        });
        let endpoint = json!({
            "nodeName": name, "type": "tunnel", "underNAT": true, "natType": "Port Restricted cone NAT",
            "publicIP": "10.77.0.200", "publicPort": 20_000 + index, "config": {"publicKey": format!("{index:042}A=")},
        });
        let gateway = json!({
            "apiVersion": "raven.openyurt.io/v1beta1", "kind": "Gateway", "metadata": {"name": name},
            "spec": {"endpoints": [endpoint], "tunnelConfig": {"Replicas": 1}, "proxyConfig": {"Replicas": 0}},
        });
        [node, gateway]
    });
    let list = json!({"apiVersion": "v1", "kind": "List", "items": Value::from_iter(objects)});
    kubectl.with_input("create --validate=false -f -", &list.to_string());
}

fn measure(regions: usize) -> Vec<(String, Vec<f64>)> {
    let count = |duration| {
        let meters = ROUTERS.map(|(router, _)| Meter::start(router, &CAUSES));
        sleep(duration);
        meters.map(|meter| meter.daily())
    };
    wait_for("the direct paths close", LIMIT, || {
        let direct = count(Duration::from_secs(10)).map(|daily| daily[CAUSES.len()]);
        direct
            .iter()
            .all(|it| *it <= 0.0)
            .then_some(())
            .ok_or(format!("{direct:?} MB a day"))
    });
    let rows = ROUTERS.iter().zip(count(window())).map(|((_, title), daily)| {
        let (tunnel, network) = daily.split_at(1);
        (
            format!("{title}, among {regions} regions"),
            [&[network.iter().sum()], network, tunnel].concat(),
        )
    });
    rows.collect()
}
