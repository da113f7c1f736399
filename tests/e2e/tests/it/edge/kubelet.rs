//! A pool of two real kubelets behind `tombolo-node edge`, with flannel, kube-proxy and CoreDNS as DaemonSets: the link
//! is cut, two days pass, the nodes reboot, the link returns.
//!
//! Only the proxies see the two days. Go programs read the clock without libc, so libfaketime does not reach them, and
//! the machine's clock is not the test's to change. The kubelets keep no token across a reboot anyway.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use e2e::{ControlPlane, Kubectl, Process, RealNode, Site, contains, free_ports, tombolo, wait_for};
use serde_json::Value;

use super::{PATIENCE, curl, wait_until};

/// What a pod `web` serves before its node's name: its ConfigMap, its Secret, and where it is told that the API server is.
const PAGE: &str = "from-configmap from-secret 169.254.2.1:10268";
/// From power on until every pod runs, and every Service and name answers.
const RECOVERY: Duration = Duration::from_secs(60);
const NAMES: [&str; 2] = ["n1", "n2"];

fn static_pod(text: &str) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: Pod, metadata: {{name: fixed}}, spec: {{terminationGracePeriodSeconds: 1, containers: [{{\
         name: c, image: 'localhost/busybox:1', ports: [{{containerPort: 80, hostPort: 8082}}], \
         command: [sh, -c, 'echo {text} >/www/index.html; exec httpd -f -h /www']}}]}}}}"
    )
}

fn get(node: &RealNode, url: &str) -> Result<String, String> {
    Ok(curl(node.command("curl"), &["--connect-timeout", "1", url]).1)
}

/// A node and its proxy.
struct Machine<'a> {
    site: &'a Site,
    plane: &'a ControlPlane,
    name: &'a str,
    proxy: Option<Process>,
    node: RealNode,
}

impl<'a> Machine<'a> {
    fn boot(site: &'a Site, plane: &'a ControlPlane, index: u8) -> Self {
        let name = NAMES[usize::from(index) - 1];
        let variables = [
            ("KUBELET_SERVER", "http://127.0.0.1:10261"),
            (
                "KUBELET_FLAGS",
                "--node-labels=openyurt.io/is-edge-worker=true,apps.openyurt.io/nodepool=a",
            ),
            ("PROXY_KUBECONFIG", "none"),
            ("CNI", "none"),
        ];
        let node = RealNode::boot(site, plane, name, index, &variables);
        let pem = ["pki/node.crt", "pki/node.key"].map(|file| fs::read(node.folder().join(file)).unwrap());
        fs::write(node.folder().join("kubelet.pem"), pem.concat()).unwrap();
        let mut machine = Self {
            site,
            plane,
            name,
            proxy: None,
            node,
        };
        machine.start_proxy();
        machine
    }

    fn start_proxy(&mut self) {
        let library = faketime();
        let line = format!(
            "LD_PRELOAD={library} FAKETIME_TIMESTAMP_FILE=../../clock FAKETIME_CACHE_DURATION=1 \
             FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_DISABLE_SHM=1 {} \
             edge -v 2 --node-name {} --nodepool-name a --server-addr {} --bootstrap-mode kubeletcertificate \
             --kubelet-ca-file {} --kubelet-certificate-file kubelet.pem --root-dir lib/yurthub --disk-cache-path lib/cache \
             --static-pod-path static-pods --heartbeat-interval-seconds 2",
            self.site.bench.binary.with_file_name("tombolo-node").display(),
            self.name,
            self.plane.url(),
            self.plane.ca().display()
        );
        let (mut command, folder) = (self.node.command("env"), self.node.folder());
        command.args(line.split_whitespace()).current_dir(&folder);
        self.proxy = Some(Process::start(
            &format!("edge-{}", self.name),
            &mut command,
            &folder,
        ));
    }

    fn power_off(&mut self) {
        self.proxy.take().unwrap().kill();
        self.node.power_off();
    }

    fn power_on(&mut self) {
        self.node.power_on();
        self.start_proxy();
    }

    fn wait_for_status(&self, what: &str, text: &str) -> Value {
        let status = wait_until(what, text, || get(&self.node, "http://127.0.0.1:10267/v1/status"));
        serde_json::from_str(&status).unwrap()
    }

    /// Waits until the proxy is offline, and returns since when, in seconds by its own clock.
    fn offline_since(&self) -> u64 {
        let status = self.wait_for_status("the proxy is offline", r#""online":false"#);
        let seconds = self.node.shell(&format!("date +%s -d {}", status["since"]));
        seconds.unwrap().trim().parse().unwrap()
    }

    /// `edge check` finds no fault of the node. The proxy shares its PID namespace with the cloud and the other proxy,
    /// so it reports their direct connections. The node has no systemd, so what starts at boot is unknown.
    fn assert_check(&self) {
        wait_for("the node passes its check", PATIENCE, || {
            let text = get(&self.node, "http://127.0.0.1:10267/v1/check")?;
            let report: Value = serde_json::from_str(&text).map_err(|_| text.clone())?;
            let findings = report["findings"].as_array().unwrap().iter();
            let mut faults = findings.filter(|it| it["verdict"] != "ok" && it["check"] != "boot");
            let outsiders = [
                "kube-apiserver",
                "kube-controller",
                "kube-scheduler",
                "tombolo",
                "tombolo-node",
            ];
            let outsiders =
                outsiders.map(|name| Value::from(format!("the process {name:?} bypasses the proxy")));
            let is_right = faults.all(|it| outsiders.contains(&it["message"]))
                && text.contains("kube-scheduler")
                && text.contains("(flannel, bridge");
            is_right.then_some(()).ok_or(text)
        });
    }

    /// The running containers and sandboxes.
    fn containers(&self) -> String {
        self.node
            .shell("ctr -n k8s.io tasks ls | grep RUNNING | sort")
            .unwrap()
    }

    /// Waits until its pods run, and every lookup and connection succeeds and reaches the pods of just these nodes.
    /// Returns the addresses of the pods `web`.
    fn wait_for_site(&self, what: &str, nodes: &[&str]) -> BTreeSet<String> {
        let (what, node) = (format!("{}: {what}", self.name), &self.node);
        let pages = [(8080, PAGE), (8081, "daemon"), (8082, "version-1")];
        for (port, page) in &pages[..if self.name == NAMES[0] { 3 } else { 2 }] {
            wait_until(&what, page, || get(node, &format!("http://{}:{port}", node.ip())));
        }
        // kube-proxy picks an endpoint at random, so one answer proves little.
        let repeat = |command: &str| -> Result<BTreeSet<String>, String> {
            let output = node.shell(&format!(
                "set -eo pipefail; for _ in $(seq 12); do {command}; done"
            ))?;
            Ok(output.lines().map(str::to_owned).collect())
        };
        let resolve = |name: &str| {
            repeat(&format!(
                "timeout 1 busybox nslookup -type=a {name}.default.svc.cluster.local. 10.96.0.10 | sed -n 's/^Address: //p'"
            ))
        };
        let expected: BTreeSet<String> = nodes.iter().map(|node| format!("{PAGE} {node}")).collect();
        wait_for(&what, PATIENCE, || {
            let (service, pods) = (resolve("web")?, resolve("web-pods")?);
            let of_service = repeat("timeout 1 busybox wget -qO- -Y off http://10.96.0.80")?;
            let of_pods = pods
                .iter()
                .map(|ip| Ok(get(node, &format!("http://{ip}"))?.trim().to_owned()));
            let of_pods = of_pods.collect::<Result<BTreeSet<_>, String>>()?;
            let is_right = service.iter().eq(["10.96.0.80"]) && [&of_service, &of_pods] == [&expected; 2];
            let seen = format!("{service:?} {of_service:?} {pods:?} {of_pods:?}");
            is_right.then_some(pods).ok_or(seen)
        })
    }
}

/// Installs the edge product, runs the pool controllers, and creates the autonomous pool `a`, which has no leader.
pub(crate) fn start_pools(site: &Site, admin: &Kubectl, plane: &ControlPlane) -> Process {
    let manifests = tombolo(&site.bench, &["install", "--components=edge"])
        .output()
        .unwrap();
    admin.with_input(
        "apply --server-side -f -",
        &String::from_utf8(manifests.stdout).unwrap(),
    );
    admin.wait_until_served(&["nodepools.apps.openyurt.io", "nodebuckets.apps.openyurt.io"]);
    let port = free_ports();
    let line = format!(
        "pools --controllers=-nodelifecycle,* --bind-address=127.0.0.1 --webhook-host=127.0.0.1 --webhook-port={port} \
         --health-probe-addr=127.0.0.1:{} --metrics-addr=127.0.0.1:{} --leader-elect-lease-duration=150s \
         --leader-elect-renew-deadline=120s --kubeconfig={}",
        port + 1,
        port + 2,
        plane
            .service_account_kubeconfig("kube-system", "tombolo-pools", &site.folder)
            .display()
    );
    let mut command = tombolo(&site.bench, &line.split_whitespace().collect::<Vec<_>>());
    let pools = Process::start("pools", &mut command, &site.folder);
    let pool = "---\n{apiVersion: apps.openyurt.io/v1beta2, kind: NodePool, metadata: {name: a}, \
                spec: {type: Edge, annotations: {node.beta.openyurt.io/autonomy: 'true'}}}";
    wait_for("the pool is created", PATIENCE, || {
        admin.try_with_input("apply -f -", pool)
    });
    pools
}

/// An image with no files of its own: its pods mount the machine's `/usr`, for libc and iptables.
pub(crate) fn add_host_image(site: &Site) {
    let root = site.folder.join("host-image");
    fs::create_dir(&root).unwrap();
    for name in ["bin", "sbin", "lib", "lib64"] {
        std::os::unix::fs::symlink(format!("usr/{name}"), root.join(name)).unwrap();
    }
    site.add_image("host", &root, &["sh"]);
}

#[expect(clippy::print_stderr, reason = "the figure is documented")]
fn assert_recovers(machines: &[Machine], what: &str, since: Instant) -> BTreeSet<String> {
    let addresses = Vec::from_iter(machines.iter().map(|it| it.wait_for_site(what, &NAMES)));
    // Either CoreDNS can have answered. Each pod has a sandbox and one container, and n1 also has the static pod.
    wait_for(what, PATIENCE, || {
        let running = Vec::from_iter(machines.iter().map(Machine::containers));
        let are_all = running.iter().map(|it| it.lines().count()).eq([12, 10]);
        are_all.then_some(()).ok_or(running.join("\n"))
    });
    eprintln!("{what} after {:.0?}", since.elapsed());
    assert!(
        since.elapsed() < RECOVERY,
        "{what} only after {:?}",
        since.elapsed()
    );
    assert_eq!(addresses[0], addresses[1]);
    addresses[0].clone()
}

fn faketime() -> String {
    format!(
        "/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1",
        std::env::consts::ARCH
    )
}

#[test]
fn a_site_heals_after_offline_reboots_and_no_pod_is_recreated_afterwards() {
    if !fs::exists(faketime()).unwrap() {
        return testkit::skip("needs Debian's libfaketime");
    }
    let test = "edge::kubelet::a_site_heals_after_offline_reboots_and_no_pod_is_recreated_afterwards";
    let flags = [("KCM_FLAGS", "--allocate-node-cidrs --cluster-cidr=10.244.0.0/16")];
    let Some(site) = Site::enter(test, &flags) else {
        return;
    };
    let set_clock = |offset: &str| {
        fs::write(site.folder.join("clock.new"), offset).unwrap();
        fs::rename(site.folder.join("clock.new"), site.folder.join("clock")).unwrap();
    };
    set_clock("+0");
    add_host_image(&site);
    let plane = ControlPlane::start(&site.bench, "cloud", "api kcm scheduler");
    let admin = plane.kubectl();
    let field = |what: &str, path: &str| admin.try_run(&format!("get {what} -o jsonpath={path}"));
    let _pools = start_pools(&site, &admin, &plane);
    let mut machines = [1, 2].map(|index| Machine::boot(&site, &plane, index));
    fs::write(
        machines[0].node.folder().join("static-pods/fixed.yaml"),
        static_pod("version-1"),
    )
    .unwrap();
    for Machine { node, .. } in &machines {
        wait_until("the proxy is ready", "OK", || {
            get(node, "http://127.0.0.1:10267/v1/readyz")
        });
    }
    let programs = site.folder.join("bin").canonicalize().unwrap();
    let objects =
        include_str!("../../../data/edge-site.yaml").replace("PROGRAMS", programs.to_str().unwrap());
    admin.with_input("apply -f -", &objects);
    let before = machines
        .each_ref()
        .map(|it| it.wait_for_site("the Services work", &NAMES));
    for machine in &machines {
        let node = format!("node {}", machine.name);
        wait_until("the node is autonomous", "autonomy enabled", || {
            field(&node, "{.status.conditions[*].reason}")
        });
        machine.wait_for_status("the proxies make contact", r#":"reached""#);
    }
    wait_until("all pods are ready", &["true"; 11].join(" "), || {
        field("pods -A", "{..containerStatuses[*].ready}")
    });
    // The API server reaches the kubelet, which asks it back through the proxy.
    contains(&admin.run("exec ds/web -- cat /www/index.html"), &[PAGE]);
    let uids = field("pods -A", "{.items[*].metadata.uid}").unwrap();
    // A kubelet that registers writes its first Lease ten seconds later.
    let lease = "-n kube-node-lease lease n1";
    wait_until("the Lease exists", "n1", || {
        field(lease, "{.spec.holderIdentity}")
    });

    machines.iter().for_each(|it| it.node.go_offline());
    let cut = machines.each_ref().map(Machine::offline_since);
    set_clock("+2d");
    machines.iter_mut().for_each(Machine::power_off);
    let began = Instant::now();
    machines.iter_mut().for_each(Machine::power_on);
    let addresses = assert_recovers(&machines, "both nodes are back", began);
    assert!(addresses.is_disjoint(&before[0]), "{addresses:?}");
    assert_eq!((machines[0].offline_since() - cut[0]) / 3_600, 48);
    contains(
        &get(&machines[0].node, "http://127.0.0.1:10267/pods").unwrap(),
        &["PodList", "daemon-", "web-"],
    );

    machines[1].power_off();
    machines[0].wait_for_site("a node that is off gets no traffic", &NAMES[..1]);
    let began = Instant::now();
    machines[1].power_on();
    let addresses = assert_recovers(&machines, "one node is back", began);
    let running = machines.each_ref().map(Machine::containers);

    let renewed = field(lease, "{.spec.renewTime}").unwrap();
    machines.iter().for_each(|it| it.node.go_online());
    wait_until("the Lease is renewed", "true", || {
        Ok((field(lease, "{.spec.renewTime}")? != renewed).to_string())
    });
    for address in &addresses {
        wait_until(
            "the cloud learns the new addresses",
            &format!("\"{address}\""),
            || {
                field(
                    "endpointslices -l kubernetes.io/service-name=web",
                    "{..addresses}",
                )
            },
        );
    }
    for machine in &machines {
        assert_eq!(
            machine.wait_for_site("the Services still work", &NAMES),
            addresses
        );
    }
    assert_eq!(field("pods -A", "{.items[*].metadata.uid}").unwrap(), uids);
    assert_eq!(machines.each_ref().map(Machine::containers), running);

    machines.iter().for_each(Machine::assert_check);
    upgrade(&admin, &machines[0].node);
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
    let daemon = admin.run(
        "get pods -l app=daemon --field-selector spec.nodeName=n1 -o jsonpath={.items[0].metadata.name}",
    );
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
