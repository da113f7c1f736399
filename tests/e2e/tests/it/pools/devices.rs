//! A PlatformAdmin, and the steps of docs/edge/devices.md with the ServiceAccount that it creates.

use e2e::{Process, contains, free_ports, tombolo, wait_for};
use serde_json::json;

use super::{LIMIT, Site, http_get, pool};

fn example(file: &str) -> String {
    std::fs::read_to_string(format!(
        "{}/../../examples/devices/{file}",
        env!("CARGO_MANIFEST_DIR")
    ))
    .unwrap()
}

pub(super) fn steps(site: &Site) {
    let kubectl = &site.kubectl;
    kubectl.run("create namespace plant");
    site.apply(&pool("v1beta2", "mill", json!({})));
    site.add_node("mill-1", "mill", "10.22.0.1");
    let admin = example("platform.yaml").replace("harbor, airport", "mill");
    let refused = kubectl.try_with_input("-n plant apply -f -", &admin.replace("napa", "levski"));
    contains(
        &refused.unwrap_err(),
        &["spec.version", "\"napa\", \"minnesota\""],
    );
    kubectl.with_input("-n plant apply -f -", &admin);
    site.await_object("-n plant pa edgex", |it| {
        it["status"]["pools"] == json!([{"name": "mill", "ready": true}])
    });

    let (port, folder) = (free_ports(), site.folder.path());
    let addresses = [
        format!("--core-metadata-address=127.0.0.1:{port}"),
        format!("--core-command-address=127.0.0.1:{}", port + 1),
    ];
    let mut command = tombolo(
        &site.bench,
        &[
            "iot",
            "--nodepool=harbor",
            "--namespace=plant",
            "--edge-sync-period=1",
        ],
    );
    command
        .args(&addresses)
        .args(["--metrics-bind-address=0", "--kubeconfig"]);
    command.arg(
        site.plane
            .service_account_kubeconfig("plant", "tombolo-iot", folder),
    );
    let dock = Process::start(
        "iot",
        command.arg(format!("--health-probe-bind-address=127.0.0.1:{}", port + 2)),
        folder,
    );
    wait_for("the dock", LIMIT, || http_get(port + 2, "/healthz"));
    contains(&http_get(port + 2, "/readyz").unwrap_err(), &["503"]);
    let _edgex = Process::start(
        "edgex",
        tombolo(&site.bench, &["simulate-edgex"]).args(&addresses),
        folder,
    );
    wait_for("its readiness", LIMIT, || http_get(port + 2, "/readyz"));

    let value = |device: &str, property: &str, expected: &str| {
        site.await_object(&format!("-n plant device {device}"), |it| {
            it["status"]["deviceProperties"][property]["actualValue"] == expected
        });
    };
    value("harbor-thermostat-1", "Temperature", "1.950000e+01");
    let patch = json!({"spec": {"managed": true, "deviceProperties": {"Setpoint": {"name": "Setpoint", "desiredValue": "22.5"}}}});
    kubectl.run(&format!(
        "-n plant patch device harbor-thermostat-1 --type merge -p {patch}"
    ));
    value("harbor-thermostat-1", "Setpoint", "2.250000e+01");
    kubectl.with_input("-n plant apply -f -", &example("valve.yaml"));
    kubectl.run("-n plant wait device/main-valve --for=condition=DevicePropertiesSynced --timeout=120s");
    value("main-valve", "Opening", "75");
    contains(&http_get(port, "/api/v3/device/all").unwrap(), &["Main-Valve"]);
    kubectl.with_input("-n plant delete --timeout=120s -f -", &example("valve.yaml"));
    assert!(
        !http_get(port, "/api/v3/deviceprofile/all")
            .unwrap()
            .contains("valve")
    );
    assert!(!dock.output().contains("forbidden"), "{}", dock.output());
    kubectl.run("-n plant delete pa edgex");
}
