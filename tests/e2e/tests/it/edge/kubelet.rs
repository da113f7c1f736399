//! A real kubelet, kube-proxy and CoreDNS behind `tombolo-node edge`: the link is cut, the node reboots, the link returns.

use e2e::{ControlPlane, Kubectl, Process, RealNode, Site, contains};

use super::{approve, curl, wait_until};

/// What the pod `web` serves: its ConfigMap, its Secret, and where it is told that the API server is.
const PAGE: &str = "from-configmap from-secret 169.254.2.1:10268";

fn static_pod(text: &str) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: Pod, metadata: {{name: fixed}}, spec: {{terminationGracePeriodSeconds: 1, containers: [{{\
         name: c, image: 'localhost/busybox:1', ports: [{{containerPort: 80, hostPort: 8082}}], \
         command: [sh, -c, 'echo {text} >/www/index.html; exec httpd -f -h /www']}}]}}}}"
    )
}

fn start_proxy(site: &Site, plane: &ControlPlane, node: &RealNode) -> Process {
    let mut command = node.command(site.bench.binary.with_file_name("tombolo-node"));
    let line = format!(
        "edge -v 2 --node-name n1 --nodepool-name a --server-addr {} --bootstrap-mode kubeletcertificate \
         --kubelet-ca-file {} --kubelet-certificate-file kubelet.pem --root-dir lib/yurthub --disk-cache-path lib/cache \
         --static-pod-path static-pods --heartbeat-interval-seconds 2",
        plane.url(),
        plane.ca().display()
    );
    command.args(line.split_whitespace()).current_dir(node.folder());
    Process::start("edge", &mut command, &node.folder())
}

/// kube-proxy and CoreDNS reach the proxy as a pod does: over TLS, with their ServiceAccount's token.
fn kubeconfig(site: &Site, plane: &ControlPlane, account: &str) -> String {
    let path = plane.service_account_kubeconfig("kube-system", account, &site.folder);
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, text.replace(&plane.url(), "https://169.254.2.1:10268")).unwrap();
    path.display().to_string()
}

fn start_coredns(site: &Site, node: &RealNode, kubeconfig: &str) -> Process {
    let corefile = format!("cluster.local {{\n kubernetes {{\n kubeconfig {kubeconfig} c\n }}\n}}\n");
    std::fs::write(node.folder().join("Corefile"), corefile).unwrap();
    let mut command = node.command(site.bench.realkube.join("bin/coredns"));
    Process::start("coredns", command.current_dir(node.folder()), &node.folder())
}

/// The ClusterIP reaches the pod, and the names of the Service and of its endpoints resolve.
fn wait_for_service(node: &RealNode, what: &str) {
    let resolve = |name: &str| {
        node.shell(&format!(
            "busybox nslookup -type=a {name}.default.svc.cluster.local. 127.0.0.1"
        ))
    };
    wait_until(what, PAGE, || get(node, "http://10.96.0.80"));
    wait_until(what, "10.96.0.80", || resolve("web"));
    wait_until(what, PAGE, || {
        let address = resolve("web-pods")?.split_whitespace().last().map(str::to_owned);
        get(
            node,
            &format!(
                "http://{}",
                address
                    .filter(|it| it.starts_with("10.77.101."))
                    .ok_or("no address")?
            ),
        )
    });
}

fn get(node: &RealNode, url: &str) -> Result<String, String> {
    Ok(curl(node.command("curl"), &["--connect-timeout", "1", url]).1)
}

fn wait_for_pods(node: &RealNode, what: &str) {
    for (port, page) in [(8080, PAGE), (8081, "daemon"), (8082, "version-1")] {
        wait_until(what, page, || get(node, &format!("http://{}:{port}", node.ip())));
    }
}

#[test]
fn pods_come_back_after_an_offline_reboot_and_none_is_recreated_afterwards() {
    let test = "edge::kubelet::pods_come_back_after_an_offline_reboot_and_none_is_recreated_afterwards";
    let Some(site) = Site::enter(test, &[]) else {
        return;
    };
    let plane = ControlPlane::start(&site.bench, "cloud", "api kcm scheduler");
    let admin = plane.kubectl();
    admin.with_input("apply -f -", include_str!("../../../data/edge-node.yaml"));
    let kube_proxy = kubeconfig(&site, &plane, "kube-proxy");
    let dns = kubeconfig(&site, &plane, "coredns");
    let variables = [
        ("KUBELET_SERVER", "http://127.0.0.1:10261"),
        ("PROXY_KUBECONFIG", &kube_proxy),
    ];
    let mut node = RealNode::boot(&site, &plane, "n1", 1, &variables);
    let pem = ["pki/node.crt", "pki/node.key"].map(|file| std::fs::read(node.folder().join(file)).unwrap());
    std::fs::write(node.folder().join("kubelet.pem"), pem.concat()).unwrap();
    std::fs::write(
        node.folder().join("static-pods/fixed.yaml"),
        static_pod("version-1"),
    )
    .unwrap();
    let mut proxy = start_proxy(&site, &plane, &node);
    let field = |what: &str, path: &str| admin.try_run(&format!("get {what} -o jsonpath={path}"));
    let status = |node: &RealNode| get(node, "http://127.0.0.1:10267/v1/status");

    wait_until("the proxy is ready", "OK", || {
        approve(&admin).and_then(|()| get(&node, "http://127.0.0.1:10267/v1/readyz"))
    });
    wait_for_pods(&node, "the pods start");
    let coredns = start_coredns(&site, &node, &dns);
    wait_for_service(&node, "the Service works");
    admin.run("label node n1 openyurt.io/is-edge-worker=true");
    admin.run("annotate node n1 node.beta.openyurt.io/autonomy=true");
    wait_until("the node is autonomous", "autonomy enabled", || {
        field("node n1", "{.status.conditions[*].reason}")
    });
    wait_until("the cloud knows all pods", "Running Running Running", || {
        field("pods", "{..status.phase}")
    });
    // The API server reaches the kubelet, which asks it back through the proxy.
    contains(&admin.run("exec deploy/web -- cat /www/index.html"), &[PAGE]);
    let uids = field("pods", "{.items[*].metadata.uid}").unwrap();
    let address = field("pods -l app=web", "{..podIP}").unwrap();
    // A kubelet that registers writes its first Lease ten seconds later.
    let lease = "-n kube-node-lease lease n1";
    wait_until("the Lease exists", "n1", || {
        field(lease, "{.spec.holderIdentity}")
    });

    node.cut();
    wait_until("the proxy notices", r#""online":false"#, || status(&node));
    proxy.kill();
    drop(coredns);
    node.power_off();
    node.power_on();
    drop(proxy);
    let _proxy = start_proxy(&site, &plane, &node);
    wait_for_pods(&node, "the pods come back offline");
    let _coredns = start_coredns(&site, &node, &dns);
    wait_for_service(&node, "the Service follows its pod offline");
    contains(
        &get(&node, "http://127.0.0.1:10267/pods").unwrap(),
        &["PodList", "daemon-", "web-"],
    );
    contains(&status(&node).unwrap(), &[r#""online":false"#]);
    let containers = || {
        node.shell("ctr -n k8s.io tasks ls | grep RUNNING | sort")
            .unwrap()
    };
    let running = containers();
    assert_eq!(running.lines().count(), 6, "{running}");

    let renewed = field(lease, "{.spec.renewTime}").unwrap();
    node.restore();
    wait_until("the Lease is renewed", "true", || {
        Ok((field(lease, "{.spec.renewTime}")? != renewed).to_string())
    });
    wait_until("the cloud learns of the restarts", "1 1 1", || {
        field("pods", "{..restartCount}")
    });
    assert_ne!(field("pods -l app=web", "{..podIP}").unwrap(), address);
    wait_for_service(&node, "the Service still works");
    assert_eq!(field("pods", "{.items[*].metadata.uid}").unwrap(), uids);
    assert_eq!(containers(), running);

    upgrade(&admin, &node);
}

/// A DaemonSet's pod and a static pod are upgraded from the node, once they are marked as the pool controllers do it.
fn upgrade(admin: &Kubectl, node: &RealNode) {
    let post = |pod: &str, action: &str| {
        let url = format!("http://127.0.0.1:10267/openyurt.io/v1/namespaces/default/pods/{pod}/{action}");
        curl(node.command("curl"), &["-X", "POST", &url]).0
    };
    let mark = |pod: &str, condition: &str| {
        let patch =
            format!("---\n{{status: {{conditions: [{{type: {condition}, status: 'True', message: r2}}]}}}}");
        admin.with_input(
            &format!("patch pod {pod} --subresource status --patch-file /dev/stdin"),
            &patch,
        );
    };
    let daemon = admin.run("get pods -l app=daemon -o jsonpath={.items[0].metadata.name}");
    assert_eq!(post(&daemon, "upgrade"), "403");
    mark(&daemon, "PodNeedUpgrade");
    assert_eq!(
        [post(&daemon, "imagepull"), post(&daemon, "upgrade")],
        ["200", "403"]
    );
    mark(&daemon, "PodImageReady");
    assert_eq!(post(&daemon, "upgrade"), "200");

    mark("fixed-n1", "PodNeedUpgrade");
    assert_eq!(post("fixed-n1", "upgrade"), "403");
    admin.with_input(
        "create configmap yurt-static-set-fixed --from-file=fixed=/dev/stdin",
        &static_pod("version-2"),
    );
    assert_eq!(post("fixed-n1", "upgrade"), "200");
    wait_until("the static pod is upgraded", "version-2", || {
        get(node, &format!("http://{}:8082", node.ip()))
    });
    admin.run(&format!("wait --for=delete pod/{daemon} --timeout=120s"));
}
