//! Raven, above all its layer 7, on two real nodes, one of them behind NAT, with the agents as Pods of the shipped DaemonSet.

use std::process::Command;

use e2e::{ControlPlane, IMAGE, Process, RealNode, contains, tombolo, wait_for};
use serde_json::{Value, json};

use super::nodes::condition;
use super::{LIMIT, Site};

/// Puts node 2 behind a masquerading router, gives node 1 the public address 203.0.113.1, and lets the control plane use
/// Services and a hosts file of its own. All of it happens in the site's namespaces.
const NETWORK: &str = r#"set -eu; test -e /run/realkube-site
ip netns add router
ip link set rkv2 netns router
ip link add wan type veth peer name wan netns router
ip addr add 198.51.100.1/24 dev wan; ip link set wan up
ip route add 10.96.0.0/16 via 10.77.0.101
echo 1 >/proc/sys/net/ipv4/ip_forward
nft 'add table ip site; add chain ip site in { type nat hook prerouting priority dstnat; }; add rule ip site in ip daddr 203.0.113.1 dnat to 10.77.0.101'
nsenter --net=/run/netns/router bash -euc '
  ip link set rkv2 address 02:00:0a:4d:00:01 up; ip route add 10.77.0.102 dev rkv2
  ip addr add 198.51.100.2/24 dev wan; ip link set wan up; ip route add default via 198.51.100.1
  echo 1 >/proc/sys/net/ipv4/ip_forward
  nft "add table ip nat; add chain ip nat out { type nat hook postrouting priority srcnat; }; add rule ip nat out oifname wan masquerade"'
cp /etc/hosts /run/hosts; mount --bind /run/hosts /etc/hosts
"#;

/// Logs a greeting and serves a page on port 9100.
const TILL: &str = "echo hello from the edge; echo page >/www/metrics; exec httpd -f -p 9100 -h /www";

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The body and the status code, which is 000 without a response.
fn curl(arguments: &str) -> String {
    let mut command = Command::new("curl");
    command.args(["-s", "--noproxy", "*", "--max-time", "30", "-w", " %{http_code}"]);
    String::from_utf8(
        command
            .args(arguments.split_whitespace())
            .output()
            .unwrap()
            .stdout,
    )
    .unwrap()
}

fn await_curl(arguments: &str, wanted: &[&str]) {
    wait_for(&format!("{wanted:?}"), LIMIT, || {
        let found = curl(arguments);
        wanted
            .iter()
            .all(|it| found.contains(it))
            .then_some(())
            .ok_or(found)
    });
}

fn await_logs(site: &Site) {
    let logs = wait_for("kubectl logs", LIMIT, || {
        site.kubectl.try_run("logs till --request-timeout=20s")
    });
    assert_eq!(logs, "hello from the edge\n");
}

/// Shows the agents' logs when the test fails.
struct AgentLogs<'a>(&'a [RealNode]);

impl Drop for AgentLogs<'_> {
    #[expect(
        clippy::print_stderr,
        reason = "the logs of a failed test are what a person needs"
    )]
    fn drop(&mut self) {
        for node in self.0.iter().filter(|_| std::thread::panicking()) {
            let (Ok(logs) | Err(logs)) = node.shell("tail -n 40 /var/log/pods/*raven-agent*/*/*.log");
            eprintln!("--- the agent on {}:\n{logs}", node.ip());
        }
    }
}

#[test]
fn kubectl_and_prometheus_reach_a_kubelet_behind_nat() {
    let test = "pools::raven_proxy::kubectl_and_prometheus_reach_a_kubelet_behind_nat";
    let Some(network) = e2e::Site::enter_with_image(test, &[("KUBELET_ADDRESS_TYPES", "Hostname")]) else {
        return;
    };
    let plane = ControlPlane::start(&network.bench, "proxy", "api kcm scheduler");
    let nodes =
        [("cloud", 1), ("edge", 2)].map(|(name, index)| RealNode::boot(&network, &plane, name, index, &[]));
    let _logs = AgentLogs(&nodes);
    run(Command::new("bash").args(["-c", NETWORK]));
    // Its connections from before the router was there are dead.
    nodes[1]
        .shell("kill $(cat /run/kubelet.pid /run/kube-proxy.pid)")
        .unwrap();
    let site = Site::install(network.bench.clone(), plane);
    let pools = site.start("pools", &["--controllers=-nodelifecycle,*"]);
    let address = set_up(&site);

    await_logs(&site);
    assert_eq!(curl("-k --max-time 1 https://10.77.0.102:10250/"), " 000");
    streams(&site);
    scrapes(&site, &address);
    agents_speak_only_for_their_own_node(&site);

    pods_reach_each_other(&site);

    // A restart needs no new certificate. From now on layer 3 is broken: no node has this address.
    let requests = site.kubectl.run("get csr -o name");
    site.kubectl.run(
        r#"-n kube-system patch cm raven-agent-config -p '{"data":{"proxy-allow-anonymous-http":"true","tunnel-bind-addr":"192.0.2.1:4500"}}'"#,
    );
    site.kubectl
        .run("-n kube-system delete pod -l app=raven-agent-ds --timeout=2m");
    await_curl("http://edge:9100/metrics", &["page\n 200"]);
    contains(&curl("-k https://edge:10250/metrics"), &[" 401"]);
    for node in &nodes {
        wait_for("layer 3 fails", LIMIT, || {
            node.shell("grep 'listen on UDP 192.0.2.1' /var/log/pods/*raven-agent*/*/*.log")
        });
    }
    await_logs(&site);
    assert_eq!(site.kubectl.run("get csr -o name"), requests);

    site.kubectl
        .run(r#"patch gw edge --type=merge -p '{"spec":{"proxyConfig":{"Replicas":0}}}'"#);
    wait_for("the error of a region without a proxy endpoint", LIMIT, || {
        let (Ok(said) | Err(said)) = site.kubectl.try_run("logs till");
        said.contains("no active proxy endpoint for gateway edge")
            .then_some(())
            .ok_or(said)
    });
    // A node without a Gateway connects by itself.
    site.kubectl.run("delete gw edge");
    await_logs(&site);
    let metrics = nodes[0].shell("curl -s --max-time 30 http://127.0.0.1:10266/metrics");
    contains(&metrics.unwrap(), &["raven_proxy_tunnels 1\n", "{code=\"200\"}"]);
    // A server that is no longer elected closes its ports and drops its certificates.
    site.kubectl.run("delete gw cloud");
    await_curl("-k https://10.77.0.101:10262/", &[" 000"]);
    wait_for("the certificates are deleted", LIMIT, || {
        nodes[0].shell("rmdir /var/lib/raven/proxy.server/pki")
    });
    assert!(!pools.process.output().contains("is forbidden: User"));
}

/// Returns the address of the internal Service.
fn set_up(site: &Site) -> String {
    let manifests = run(&mut tombolo(
        &site.bench,
        &["install", "--components=edge", "--image", IMAGE],
    ));
    let daemon_set = manifests
        .split("\n---")
        .find(|it| it.contains("\nkind: DaemonSet"));
    site.kubectl.with_input("apply -f -", daemon_set.unwrap());
    site.kubectl
        .run(r#"-n kube-system patch cm raven-cfg -p '{"data":{"enable-l7-proxy":"true"}}'"#);
    let gateway = |name: &str, spec: Value| {
        site.await_object(&format!("node {name}"), |it| {
            condition(it, "Ready")["status"] == "True"
        });
        site.kubectl
            .run(&format!("label node {name} raven.openyurt.io/gateway={name}"));
        site.apply(&json!({"apiVersion": "raven.openyurt.io/v1beta1", "kind": "Gateway", "metadata": {"name": name}, "spec": spec}));
    };
    gateway(
        "cloud",
        json!({
            "exposeType": "PublicIP", "proxyConfig": {"Replicas": 1, "proxyHTTPPort": "9100"}, "tunnelConfig": {"Replicas": 1},
            "endpoints": [
                {"nodeName": "cloud", "type": "proxy", "publicIP": "203.0.113.1"},
                {"nodeName": "cloud", "type": "tunnel", "publicIP": "203.0.113.1"},
            ],
        }),
    );
    gateway(
        "edge",
        json!({
            "proxyConfig": {"Replicas": 1}, "tunnelConfig": {"Replicas": 1},
            "endpoints": [{"nodeName": "edge", "type": "proxy", "underNAT": true}, {"nodeName": "edge", "type": "tunnel", "underNAT": true}],
        }),
    );
    let alpha = site
        .kubectl
        .json("gateways.v1alpha1.raven.openyurt.io edge")
        .unwrap();
    assert_eq!(
        alpha["spec"]["endpoints"],
        json!([{"nodeName": "edge", "underNAT": true}])
    );
    site.apply(&json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "till"},
        "spec": {
            "nodeName": "edge", "hostNetwork": true,
            "containers": [{"name": "c", "image": "localhost/busybox:1", "command": ["sh", "-c", TILL]}],
        },
    }));

    // What CoreDNS would serve.
    let text = |map: &Value| machinery::json::text(&map["data"]["tunnel-nodes"]).to_owned();
    let hosts = site.await_object("-n kube-system cm edge-tunnel-nodes", |it| {
        text(it).starts_with("10.77.0.101\tcloud\n10.96.")
    });
    std::fs::write("/run/hosts", format!("127.0.0.1 localhost\n{}\n", text(&hosts))).unwrap();
    site.await_object("pod till", |it| condition(it, "Ready")["status"] == "True");
    text(&hosts).split_whitespace().nth(2).unwrap().to_owned()
}

/// Layer 3, which needs the DaemonSet's privileges and the image's `nft`. The router has no route for pod addresses.
fn pods_reach_each_other(site: &Site) {
    let kubectl = &site.kubectl;
    let addresses = [("cloud", 101), ("edge", 102)].map(|(name, subnet)| {
        kubectl.run(&format!(r#"patch node {name} -p '{{"spec":{{"podCIDR":"10.77.{subnet}.0/24"}}}}'"#));
        let container = json!({"name": "c", "image": "localhost/busybox:1", "command": ["sh", "-c", TILL]});
        site.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"nodeName": name, "containers": [container]}}));
        let pod = site.await_object(&format!("pod {name}"), |it| condition(it, "Ready")["status"] == "True");
        pod["status"]["podIP"].as_str().unwrap().to_owned()
    });
    let fetch = |from: &str, to: &str| {
        kubectl.try_run(&format!(
            "exec {from} -- sh -c 'timeout 3 wget -qO- http://{to}:9100/metrics; exit'"
        ))
    };
    fetch("cloud", &addresses[1]).unwrap_err();
    kubectl.run(r#"-n kube-system patch cm raven-cfg -p '{"data":{"enable-l3-tunnel":"true"}}'"#);
    for (from, to) in [("cloud", &addresses[1]), ("edge", &addresses[0])] {
        assert_eq!(wait_for("the pod network", LIMIT, || fetch(from, to)), "page\n");
    }
}

fn streams(site: &Site) {
    let kubectl = |websockets: &str| {
        let mut command = site.bench.kubectl_command();
        command.env("KUBECONFIG", site.plane.kubeconfig());
        command.envs([
            ("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", websockets),
            ("KUBECTL_PORT_FORWARD_WEBSOCKETS", websockets),
        ]);
        command
    };
    for (websockets, port) in [("true", 7_001), ("false", 7_002)] {
        let numbers = run(kubectl(websockets).args(["exec", "till", "--", "seq", "300000"]));
        assert!(
            numbers
                .lines()
                .map(|line| line.parse::<u32>().unwrap())
                .eq(1..=300_000)
        );
        let mut forward = kubectl(websockets);
        forward.args(["port-forward", "till", &format!("{port}:9100")]);
        let _forward = Process::start("port-forward", &mut forward, site.folder.path());
        await_curl(&format!("http://127.0.0.1:{port}/metrics"), &["page\n 200"]);
    }
    assert_eq!(
        site.kubectl.with_input("exec -i till -- tr a-z A-Z", "upper"),
        "UPPER"
    );
    let mut followed = site.kubectl.start("logs -f till");
    assert_eq!(followed.line().trim(), "hello from the edge");
    contains(
        &site.kubectl.run("get --raw /api/v1/nodes/edge/proxy/pods"),
        &["\"till\""],
    );
}

fn scrapes(site: &Site, address: &str) {
    let kubectl = &site.kubectl;
    kubectl.run("create serviceaccount prometheus");
    let token = kubectl.run("create token prometheus");
    let trust = format!("--cacert {}", site.plane.ca().display());
    let bearer = format!("{trust} --oauth2-bearer {}", token.trim());
    let [secure, plain] = [
        format!("https://{address}:10250"),
        format!("http://{address}:9100"),
    ];
    for url in [&secure, &plain] {
        await_curl(&format!("{trust} {url}/metrics?nodeName=edge"), &[" 401"]);
        contains(
            &curl(&format!("{bearer} {url}/metrics?nodeName=edge")),
            &["nodes/metrics", " 403"],
        );
    }
    contains(
        &curl(&format!(
            "{trust} --oauth2-bearer wrong {secure}/metrics?nodeName=edge"
        )),
        &[" 401"],
    );
    kubectl.run("create clusterrole scrape --verb=get --resource=nodes/metrics");
    kubectl.run("create clusterrolebinding scrape --clusterrole=scrape --serviceaccount=default:prometheus");
    for node in ["edge", "cloud"] {
        let name = format!("kubelet_node_name{{node=\"{node}\"}}");
        await_curl(
            &format!("{bearer} {secure}/metrics?nodeName={node}"),
            &[&name, " 200"],
        );
    }
    assert_eq!(curl(&format!("{bearer} http://edge:9100/metrics")), "page\n 200");
    for (rest, wanted) in [
        ("/pods?nodeName=edge", ["nodes/proxy", " 403"]),
        ("/metrics", ["nodeName=NAME", " 400"]),
        ("/metrics -H Host:edge:22 -k", ["port 22 is not in", " 403"]),
    ] {
        contains(&curl(&format!("{bearer} {secure}{rest}")), &wanted);
    }

    let admin = site.plane.ca().with_file_name("admin");
    let admin = format!("--cert {0}.crt --key {0}.key", admin.display());
    contains(
        &curl(&format!("{trust} https://10.77.0.101:10262/tunnel")),
        &[" 401"],
    );
    contains(
        &curl(&format!("{trust} {admin} https://10.77.0.101:10262/tunnel")),
        &["not a Raven agent", " 403"],
    );
}

fn agents_speak_only_for_their_own_node(site: &Site) {
    let agent = "--as=system:serviceaccount:kube-system:raven-agent-account";
    for forbidden in [
        "get pod till",
        "get node edge",
        "-n kube-system get secrets",
        "label gw edge a=b",
    ] {
        contains(
            &site.kubectl.try_run(&format!("{agent} {forbidden}")).unwrap_err(),
            &["Forbidden"],
        );
    }
    let pod = site
        .kubectl
        .run("-n kube-system get pod --field-selector spec.nodeName=edge -o name");
    let token = site.kubectl.run(&format!(
        "-n kube-system create token raven-agent-account --bound-object-kind=Pod --bound-object-name={}",
        pod.trim().trim_start_matches("pod/")
    ));
    let request = |method: &str, content_type: &str, path: &str, body: Value| {
        let (ca, url) = (site.plane.ca(), site.plane.url());
        curl(&format!(
            "--cacert {} --oauth2-bearer {token} -X {method} -H Content-Type:application/{content_type} -d {body} {url}/apis/{path}?dryRun=All",
            ca.display()
        ))
    };
    let refused = "may write only the Lease and the entry";
    for (status, wanted) in [
        (json!({"agents": {"edge": {"publicPort": 1}}}), " 200"),
        (json!({"agents": {"cloud": {"publicPort": 1}}}), refused),
        (json!({"nodes": []}), refused),
    ] {
        let path = "raven.openyurt.io/v1beta1/gateways/edge/status";
        contains(
            &request("PATCH", "merge-patch+json", path, json!({"status": status})),
            &[wanted],
        );
    }
    let path = "coordination.k8s.io/v1/namespaces/raven-system/leases";
    let create = |node: &str| request("POST", "json", path, json!({"metadata": {"name": node}}));
    for suffix in ["", ".raven-report"] {
        contains(&create(&format!("cloud{suffix}")), &[refused]);
        let own = create(&format!("edge{suffix}"));
        assert!(own.ends_with(" 201") || own.ends_with(" 409"), "{own}");
    }
}
