//! Docks on real nodes, directly and behind the edge proxy. Each has seven devices, of which four are shaped like those of
//! EdgeX's device-virtual and change at each reading.

use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use e2e::{ControlPlane, Kubectl, Process, Site, wait_for};
use serde_json::{Value, json};

use super::node::{Shop, await_ready};
use super::{baseline, record, window};

const PATIENCE: Duration = Duration::from_mins(5);
const ADDRESSES: [&str; 2] = [
    "--core-metadata-address=127.0.0.1:59881",
    "--core-command-address=127.0.0.1:59882",
];
const METADATA: &str = "http://127.0.0.1:59881/api/v3";
const COMMAND: &str = "http://127.0.0.1:59882/api/v3/device/name";
/// Each device has a scalar and an array of five for each of its types.
const DEVICES: [(&str, &[&str]); 4] = [
    ("Random-Integer-Device", &["Int8", "Int16", "Int32", "Int64"]),
    (
        "Random-UnsignedInteger-Device",
        &["Uint8", "Uint16", "Uint32", "Uint64"],
    ),
    ("Random-Float-Device", &["Float32", "Float64"]),
    ("Random-Boolean-Device", &["Bool"]),
];

fn curl(shop: &Shop, method: &str, requests: &[(String, Value)]) -> Result<String, String> {
    let mut command = shop.node.command("curl");
    for (index, (url, body)) in requests.iter().enumerate() {
        command.args((index > 0).then_some("--next"));
        command.args([
            "--fail-early",
            "-fsS",
            "--noproxy",
            "*",
            "-X",
            method,
            url,
            "-d",
            &body.to_string(),
        ]);
    }
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text)
    }
}

fn start_edgex(site: &Site, shop: &Shop) -> Process {
    let mut command = shop.node.command(&site.bench.binary);
    let edgex = Process::start(
        "edgex",
        command.arg("simulate-edgex").args(ADDRESSES),
        &shop.node.folder(),
    );
    for (name, types) in DEVICES {
        let names = Vec::from_iter(
            types
                .iter()
                .flat_map(|it| [(*it).to_owned(), format!("{it}Array")]),
        );
        let resources = Value::from_iter(
            names
                .iter()
                .map(|it| json!({"name": it, "properties": {"valueType": it, "readWrite": "RW"}})),
        );
        let operations = Value::from_iter(names.iter().map(|it| json!({"deviceResource": it})));
        let events = Value::from_iter(
            types
                .iter()
                .map(|it| json!({"sourceName": it, "interval": "15s", "onChange": false})),
        );
        let profile = json!([{"apiVersion": "v3", "profile": {
            "name": name, "deviceResources": resources,
            "deviceCommands": [{"name": "All", "readWrite": "W", "resourceOperations": operations}],
        }}]);
        let device = json!([{"apiVersion": "v3", "device": {
            "name": name, "profileName": name, "serviceName": "device-virtual", "autoEvents": events,
            "description": "Example of Device Virtual", "labels": ["device-virtual-example"],
            "adminState": "UNLOCKED", "operatingState": "UP",
            "protocols": {"other": {"Address": "device-virtual-01", "Port": 300}},
        }}]);
        let requests = [
            (format!("{METADATA}/deviceprofile"), profile),
            (format!("{METADATA}/device"), device),
        ];
        wait_for("EdgeX takes a device", PATIENCE, || curl(shop, "POST", &requests));
    }
    edgex
}

fn random(value_type: &str) -> String {
    let number = RandomState::new().hash_one(());
    let shift = 64
        - value_type
            .trim_start_matches(char::is_alphabetic)
            .parse()
            .unwrap_or(1);
    match value_type.trim_end_matches(char::is_numeric) {
        "Int" => (number.cast_signed() >> shift).to_string(),
        "Uint" => (number >> shift).to_string(),
        "Float" => format!("{:.6e}", number.cast_signed()),
        _ => (number >> shift == 1).to_string(),
    }
}

/// Changes every value more often than the docks read it.
fn change_values(shops: &[Shop], duration: Duration) {
    let end = Instant::now() + duration;
    while Instant::now() < end {
        let requests = DEVICES.map(|(name, types)| {
            let values = types.iter().flat_map(|&kind| {
                let array = format!("[{}]", [kind; 5].map(random).join(", "));
                [(kind.to_owned(), random(kind)), (format!("{kind}Array"), array)]
            });
            (format!("{COMMAND}/{name}/All"), values.collect())
        });
        for shop in shops {
            curl(shop, "PUT", &requests).unwrap();
        }
        sleep(Duration::from_secs(2));
    }
}

fn create_account(admin: &Kubectl, namespace: &str) {
    admin.run(&format!("create namespace {namespace}"));
    admin.run(&format!("-n {namespace} create serviceaccount tombolo-iot"));
    admin.run(&format!("-n {namespace} create rolebinding dock --clusterrole=tombolo-iot --serviceaccount={namespace}:tombolo-iot"));
}

/// Starts the dock of a pool that is named like the node, with a service account's token.
fn start_dock(plane: &ControlPlane, shop: &Shop, program: &Path, namespace: &str) -> Process {
    let folder = shop.node.folder();
    let kubeconfig = plane.service_account_kubeconfig(namespace, "tombolo-iot", &folder);
    if shop.proxy.is_some() {
        let text = std::fs::read_to_string(&kubeconfig).unwrap();
        std::fs::write(&kubeconfig, text.replace(&plane.url(), "http://127.0.0.1:10261")).unwrap();
    }
    let mut command = shop.node.command(program);
    command.args([
        "iot",
        "--nodepool",
        &shop.name,
        "--namespace",
        namespace,
        "--kubeconfig",
    ]);
    Process::start("dock", command.arg(kubeconfig).args(ADDRESSES), &folder)
}

/// Sets a desired value in each shop, and returns the KB of the next two minutes.
fn measure_edit(admin: &Kubectl, shops: &[Shop], namespaces: &[&str]) -> Vec<f64> {
    let meters = Vec::from_iter(shops.iter().map(Shop::meter));
    let patch = json!({"spec": {"managed": true, "deviceProperties": {"FanSpeed": {"name": "FanSpeed", "desiredValue": "3"}}}});
    for (shop, namespace) in shops.iter().zip(namespaces) {
        admin.run(&format!(
            "-n {namespace} patch device {}-thermostat-1 --type=merge -p {patch}",
            shop.name
        ));
    }
    change_values(shops, Duration::from_mins(2));
    for shop in shops {
        let reading = curl(
            shop,
            "GET",
            &[(format!("{COMMAND}/Thermostat-1/FanSpeed"), json!({}))],
        );
        e2e::contains(&reading.unwrap(), &[r#""value":"3""#]);
    }
    meters.iter().map(|it| it.bytes()[0] / 1e3).collect()
}

#[test]
fn docks() {
    let Some(site) = Site::enter(
        "traffic_bench::dock::docks",
        &[("KCM_FLAGS", "--leader-elect=false")],
    ) else {
        return;
    };
    let plane = ControlPlane::start(&site.bench, "cloud", "api kcm");
    let admin = plane.kubectl();
    let _pools = crate::edge::kubelet::start_pools(&site, &admin, &plane);
    let ours = (site.bench.binary.clone(), "edge");
    let previous = baseline("TOMBOLO_PREVIOUS_BINARY").map(|it| (it, "edge"));
    // Our two pools share a namespace. Each baseline has its own, which is its best case.
    let mut columns = vec![
        ("directly", &ours.0, None, "shops"),
        ("through the proxy", &ours.0, Some(&ours), "shops"),
    ];
    if let Some(previous) = &previous {
        columns.push(("the previous release, directly", &previous.0, None, "old-1"));
        columns.push(("… through its proxy", &previous.0, Some(previous), "old-2"));
    }
    for (.., namespace) in &columns[1..] {
        create_account(&admin, namespace);
    }
    let shops = Vec::from_iter(
        (1..)
            .zip(&columns)
            .map(|(index, it)| Shop::boot(&site, &plane, index, it.2)),
    );
    await_ready(&admin, &shops);
    let _edgex = Vec::from_iter(shops.iter().map(|it| start_edgex(&site, it)));
    let measure = |duration| {
        let meters = Vec::from_iter(shops.iter().map(Shop::meter));
        change_values(&shops, duration);
        Vec::from_iter(meters.iter().map(|it| it.daily()[0]))
    };
    sleep(Duration::from_secs(30));
    let without = measure(window());

    let _docks = Vec::from_iter(
        shops
            .iter()
            .zip(&columns)
            .map(|(shop, it)| start_dock(&plane, shop, it.1, it.3)),
    );
    // The proxy's watch of whole Devices outlasts the dock's by up to 75 s.
    change_values(&shops, Duration::from_secs(150));
    let mut watch = std::process::Command::new(site.folder.join("bin/kubectl"));
    watch.args([
        "get",
        "devices",
        "-A",
        "--watch-only",
        "-o=name",
        "--cache-dir=",
        "--kubeconfig",
    ]);
    let (watch, started) = (
        Process::start("watch", watch.arg(plane.kubeconfig()), &site.folder),
        Instant::now(),
    );
    let with = measure(window());
    let writes = Vec::from_iter(shops.iter().map(|shop| {
        let count = watch.output().matches(&format!("/{}-random", shop.name)).count();
        assert!(count > 0, "{} reports no readings", shop.name);
        count as f64 * 60.0 / started.elapsed().as_secs_f64()
    }));

    let rows = [
        (
            "the dock, MB a day",
            with.iter()
                .zip(&without)
                .map(|(with, without)| with - without)
                .collect(),
        ),
        ("its node without it, MB a day", without),
        ("status writes a minute", writes),
        (
            "2 minutes with an edit of a Device, node included, KB",
            measure_edit(&admin, &shops, &Vec::from_iter(columns.iter().map(|it| it.3))),
        ),
    ];
    record(
        "dock",
        &Vec::from_iter(columns.iter().map(|it| it.0)),
        &rows.map(|(title, row)| (title.to_owned(), row)),
    );
}
