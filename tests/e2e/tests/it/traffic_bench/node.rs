//! Real kubelets with three pods each: alone, behind the edge proxy, and behind its baselines.

use std::fs;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use e2e::{ControlPlane, Kubectl, Process, RealNode, Site, wait_for};
use serde_json::json;

use super::{Meter, baseline, disable_offload, outage, record, window};

const PATIENCE: Duration = Duration::from_mins(10);
/// Each cause, and the label of its bodies in the proxy's metric. The last takes the rest.
const CAUSES: [(&str, &str); 4] = [
    ("… the bodies of Lease renewals", r#"resource="leases""#),
    ("… of the Node's status and its watch", r#"resource="nodes""#),
    ("… of other watches", r#"verb="watch""#),
    ("… of other requests", ""),
];

pub(super) struct Shop {
    pub(super) name: String,
    pub(super) proxy: Option<Process>,
    pub(super) node: RealNode,
}

impl Shop {
    /// `proxy` is a program with its subcommand.
    pub(super) fn boot(
        site: &Site,
        plane: &ControlPlane,
        index: u8,
        proxy: Option<&(PathBuf, &str)>,
    ) -> Self {
        let name = format!("n{index}");
        let labels = "--node-labels=openyurt.io/is-edge-worker=true,apps.openyurt.io/nodepool=a";
        let mut variables = vec![("PROXY_KUBECONFIG", "none"), ("KUBELET_FLAGS", labels)];
        variables.extend(proxy.map(|_| ("KUBELET_SERVER", "http://127.0.0.1:10261")));
        let node = RealNode::boot(site, plane, &name, index, &variables);
        disable_offload();
        let proxy = proxy.map(|(program, subcommand)| {
            let (folder, mut command) = (node.folder(), node.command("unshare"));
            write_credentials(&node, plane);
            // YurtHub writes to /var/lib whatever its flags say.
            command.args(["--mount", "sh", "-c", r#"mount -t tmpfs none /var/lib && exec "$0" "$@""#]);
            let flags = format!(
                "{subcommand} --node-name={name} --node-ip={} --nodepool-name=a --server-addr={} --root-dir={root} \
                 --bootstrap-file={root}/yurthub.conf --disk-cache-path=cache --enable-dummy-if=false \
                 --discovery-token-unsafe-skip-ca-verification",
                node.ip(),
                plane.url(),
                root = folder.join("proxy").display(),
            );
            command.arg(program).args(flags.split_whitespace()).current_dir(&folder);
            Process::start("proxy", &mut command, &folder)
        });
        Self { name, proxy, node }
    }

    pub(super) fn meter(&self) -> Meter {
        // What the proxies of a pool tell each other stays within their site.
        Meter::start(&format!("rk-{}", self.name), &["ip saddr 10.77.0.1"])
    }

    /// Returns the bytes of bodies for each of [`CAUSES`], or NaN if the proxy does not count them.
    fn bodies(&self) -> [f64; 4] {
        let metrics = self
            .node
            .shell("curl -s --noproxy '*' http://127.0.0.1:10267/metrics")
            .unwrap_or_default();
        let mut sums = None;
        for line in metrics
            .lines()
            .filter(|it| it.starts_with("tombolo_edge_cloud_body_bytes_total"))
        {
            let cause = CAUSES.iter().position(|(_, label)| line.contains(label)).unwrap();
            sums.get_or_insert([0.0; 4])[cause] += line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
        }
        sums.unwrap_or([f64::NAN; 4])
    }

    fn anonymous_memory_mb(&self) -> Option<f64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.proxy.as_ref()?.id())).ok()?;
        let kib = status.split_once("RssAnon:")?.1.split_whitespace().next()?;
        Some(kib.parse::<f64>().ok()? * 1.024e-3)
    }
}

/// Writes the proxy's root directory as it is after a bootstrap.
fn write_credentials(node: &RealNode, plane: &ControlPlane) {
    let (folder, pki) = (node.folder(), node.folder().join("proxy/pki"));
    fs::create_dir_all(&pki).unwrap();
    fs::copy(plane.ca(), pki.join("ca.crt")).unwrap();
    let (pem, current) = (
        ["pki/node.crt", "pki/node.key"].map(|it| fs::read(folder.join(it)).unwrap()),
        pki.join("yurthub-current.pem"),
    );
    fs::write(&current, pem.concat()).unwrap();
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "c",
        "clusters": [{"name": "c", "cluster": {"server": plane.url(), "certificate-authority": pki.join("ca.crt")}}],
        "users": [{"name": "u", "user": {"client-certificate": current, "client-key": current}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
    });
    fs::write(folder.join("proxy/yurthub.conf"), config.to_string()).unwrap();
}

/// Runs three pods on each node, each with a ConfigMap and a Secret.
fn run_pods(admin: &Kubectl, shops: &[Shop]) {
    let mut objects = Vec::new();
    for app in ["till", "stock", "signs"] {
        objects.push(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": app}, "data": {"version": "1"}}));
        objects.push(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": app}, "stringData": {"key": app}}));
        objects.extend(shops.iter().map(|shop| {
            let mounts = json!([{"name": "config", "mountPath": "/config"}, {"name": "secret", "mountPath": "/secret"}]);
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("{app}-{}", shop.name)}, "spec": {
                "nodeName": shop.name, "tolerations": [{"operator": "Exists"}],
                "volumes": [{"name": "config", "configMap": {"name": app}}, {"name": "secret", "secret": {"secretName": app}}],
                "containers": [{"name": "c", "image": "localhost/busybox:1", "command": ["sleep", "1000000"], "volumeMounts": mounts}],
            }})
        }));
    }
    await_ready(admin, shops);
    admin.with_input(
        "create -f -",
        &json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string(),
    );
    wait_for("the pods run", PATIENCE, || {
        admin.try_run("wait pod --all --for=condition=Ready")
    });
}

pub(super) fn await_ready(admin: &Kubectl, shops: &[Shop]) {
    for shop in shops {
        wait_for("a node is ready", PATIENCE, || {
            admin.try_run(&format!("wait node {} --for=condition=Ready", shop.name))
        });
    }
}

#[test]
fn nodes() {
    let Some(site) = Site::enter("traffic_bench::node::nodes", &[]) else {
        return;
    };
    let plane = ControlPlane::start(&site.bench, "cloud", "api kcm");
    let admin = plane.kubectl();
    let _pools = crate::edge::kubelet::start_pools(&site, &admin, &plane);
    let mut columns = vec![
        ("Tombolo", Some((site.bench.binary.clone(), "edge"))),
        ("the kubelet alone", None),
    ];
    columns.extend(baseline("TOMBOLO_YURTHUB").map(|it| ("YurtHub", Some((it, "")))));
    columns
        .extend(baseline("TOMBOLO_PREVIOUS_BINARY").map(|it| ("the previous release", Some((it, "edge")))));
    let shops = Vec::from_iter(
        (1..)
            .zip(&columns)
            .map(|(index, (_, proxy))| Shop::boot(&site, &plane, index, proxy.as_ref())),
    );
    run_pods(&admin, &shops);
    sleep(Duration::from_secs(90));

    let started = Vec::from_iter(shops.iter().map(|it| (it.meter(), it.bodies())));
    sleep(window());
    let idle = Vec::from_iter(shops.iter().zip(&started).map(|(shop, (meter, before))| {
        let bodies = Vec::from_iter(
            shop.bodies()
                .iter()
                .zip(before)
                .map(|(after, before)| meter.per_day(after - before)),
        );
        let (total, memory) = (meter.daily()[0], shop.anonymous_memory_mb().unwrap_or(f64::NAN));
        [
            &[total],
            &bodies[..],
            &[total - bodies.iter().sum::<f64>(), memory],
        ]
        .concat()
    }));
    let titles = [
        &["idle, MB a day"],
        &CAUSES.map(|it| it.0)[..],
        &["… headers, TLS and TCP", "the proxy's anonymous memory, MB"],
    ]
    .concat();
    let mut rows = Vec::from_iter(
        (0..)
            .zip(titles)
            .map(|(row, title)| (title.to_owned(), idle.iter().map(|it| it[row]).collect())),
    );
    let columns = Vec::from_iter(columns.iter().map(|it| it.0));
    let mut count = |title: &str, action: &dyn Fn()| {
        let meters = Vec::from_iter(shops.iter().map(Shop::meter));
        action();
        rows.push((
            title.to_owned(),
            meters.iter().map(|it| it.bytes()[0] / 1e3).collect(),
        ));
        record("node", &columns, &rows);
    };
    count("10 s with an edit of a ConfigMap, KB", &|| {
        admin.run(r#"patch configmap till -p {"data":{"version":"2"}}"#);
        sleep(Duration::from_secs(10));
    });
    shops.iter().for_each(|it| it.node.cut());
    sleep(outage());
    count("the first 3 minutes after an hour offline, KB", &|| {
        shops.iter().for_each(|it| it.node.restore());
        sleep(Duration::from_mins(3));
        await_ready(&admin, &shops);
    });
}
