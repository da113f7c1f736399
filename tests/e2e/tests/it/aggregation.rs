//! Kubernetes' sample API server, unmodified and over its own etcd, as an aggregated API of `tombolo up`.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use e2e::{Bench, Kubectl, Process, Up, contains, wait_for};
use serde_json::json;

const NAME: &str = "v1alpha1.wardle.example.com";
const PATIENCE: Duration = Duration::from_secs(120);

fn start(up: &Up, program: &str, flags: &str) -> Process {
    let mut command = Command::new(up.bench.realkube.join("bin").join(program));
    command
        .args(flags.split_whitespace())
        .current_dir(up.folder.path());
    Process::start(program, &mut command, up.folder.path())
}

/// Makes the server's certificate, and the APIService that trusts it.
fn register(up: &Up, port: u16) {
    let openssl = |line: &str| {
        let done = Command::new("openssl")
            .args(line.split(' '))
            .current_dir(up.folder.path())
            .output()
            .unwrap();
        assert!(done.status.success(), "{done:?}");
        String::from_utf8(done.stdout).unwrap()
    };
    openssl(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -out tls.crt -subj /CN=wardle \
         -addext subjectAltName=DNS:wardle.default.svc",
    );
    let service = json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": {"name": NAME},
        "spec": {
            "group": "wardle.example.com", "version": "v1alpha1", "groupPriorityMinimum": 2_000, "versionPriority": 15,
            "service": {"namespace": "default", "name": "wardle", "port": port},
            "caBundle": openssl("base64 -A -in tls.crt").trim(),
        },
    });
    up.kubectl().with_input("create -f -", &service.to_string());
    up.kubectl()
        .run("create service externalname wardle --external-name=localhost");
}

fn shows(kubectl: &Kubectl, line: &str, text: &str) {
    wait_for(text, PATIENCE, || {
        let shown = kubectl.try_run(line).unwrap_or_else(|refusal| refusal);
        shown.contains(text).then_some(()).ok_or(shown)
    });
}

fn apply_flunder(kubectl: &Kubectl, name: &str) {
    let flunder =
        json!({"apiVersion": "wardle.example.com/v1alpha1", "kind": "Flunder", "metadata": {"name": name}});
    kubectl.with_input("-n sea apply -f -", &flunder.to_string());
}

#[test]
fn the_sample_api_server_is_served_and_outlived() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(&bench, &[]);
    let kubectl = up.kubectl();
    let first = e2e::free_ports();
    let [clients, peers, secure] = [0, 1, 2].map(|offset| SocketAddr::from(([127, 0, 0, 1], first + offset)));
    let _etcd = start(
        &up,
        "etcd",
        &format!(
            "--listen-client-urls=http://{clients} --advertise-client-urls=http://{clients} \
         --listen-peer-urls=http://{peers} --unsafe-no-fsync"
        ),
    );
    register(&up, secure.port());
    std::fs::write(up.folder.path().join("parent"), kubectl.run("config view --raw")).unwrap();
    let flags = format!(
        "--etcd-servers=http://{clients} --bind-address=127.0.0.1 --secure-port={} --tls-cert-file=tls.crt \
         --tls-private-key-file=tls.key --kubeconfig=parent --authentication-kubeconfig=parent \
         --authorization-kubeconfig=parent",
        secure.port()
    );
    let mut server = start(&up, "sample-apiserver", &flags);
    shows(&kubectl, &format!("get apiservice {NAME}"), "True");
    contains(
        &kubectl.run("get apiservices"),
        &[
            "v1.apps ",
            "v1alpha1.apps.clusternet.io ",
            "Local",
            "default/wardle",
        ],
    );
    contains(&kubectl.run("api-resources"), &["flunders", "fischers"]);
    // A backend that is slow with its documents is available without them, until the next probe.
    for output in ["plaintext", "plaintext-openapiv2"] {
        shows(
            &kubectl,
            &format!("explain flunders.spec --output={output}"),
            "referenceType",
        );
    }

    kubectl.run("create namespace sea");
    apply_flunder(&kubectl, "first");
    let mut watch = kubectl.start("-n sea get flunders --watch -o name");
    contains(&watch.line(), &["first"]);
    apply_flunder(&kubectl, "second");
    contains(&watch.line(), &["second"]);

    // The backend asks for the user's permissions again, by the group that it is told.
    let as_jane = "-n sea get flunders --as=jane --as-group=divers";
    contains(&kubectl.try_run(as_jane).unwrap_err(), &["Forbidden"]);
    kubectl.run("-n sea create role look --verb=list --resource=flunders");
    kubectl.run("-n sea create rolebinding look --role=look --group=divers");
    shows(&kubectl, as_jane, "second");

    server.kill();
    shows(&kubectl, "-n sea get flunders", "ServiceUnavailable");
    kubectl.run("label service wardle look=again");
    shows(
        &kubectl,
        &format!("get apiservice {NAME}"),
        "False (FailedDiscoveryCheck)",
    );
    kubectl.run("delete namespace sea --wait=false");
    shows(&kubectl, "get namespace sea -o yaml", "DiscoveryFailed");

    let _server = start(&up, "sample-apiserver", &flags);
    shows(&kubectl, "get namespace sea", "NotFound");
    assert_eq!(kubectl.run("get flunders --all-namespaces -o name"), "");
    kubectl.run(&format!("delete apiservice {NAME}"));
    shows(
        &kubectl,
        "get --raw /apis/wardle.example.com/v1alpha1",
        "NotFound",
    );
}
