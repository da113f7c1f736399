//! From a bootstrap token to rotated certificates, signed by kube-controller-manager; and the dummy interface.

use std::path::Path;
use std::process::Command;

use e2e::{Bench, ControlPlane, Kubectl, Process, Site, contains, tombolo, wait_for};

use super::{PATIENCE, approve, curl, wait_until};

const TOKEN: &str = "abcdef.0123456789abcdef";

fn shell(line: &str) -> String {
    let output = Command::new("bash").args(["-c", line]).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Does what `kubeadm init` does for joining nodes, and returns the hash of the CA.
fn prepare(plane: &ControlPlane) -> String {
    let (admin, ca) = (plane.kubectl(), plane.ca().display().to_string());
    let data = shell(&format!("base64 -w0 {ca}"));
    let cluster = format!(
        "{{server: '{}', certificate-authority-data: {data}}}",
        plane.url()
    );
    let info = format!("{{apiVersion: v1, kind: Config, clusters: [{{name: '', cluster: {cluster}}}]}}");
    admin.with_input(
        "-n kube-public create configmap cluster-info --from-file=kubeconfig=/dev/stdin",
        &info,
    );
    for line in [
        "-n kube-public create role info --verb get --resource configmaps --resource-name cluster-info",
        "-n kube-public create rolebinding info --role info --user system:anonymous",
        "create clusterrolebinding join --clusterrole system:node-bootstrapper --group system:bootstrappers",
        "-n kube-system create secret generic bootstrap-token-abcdef --type bootstrap.kubernetes.io/token \
         --from-literal token-id=abcdef --from-literal token-secret=0123456789abcdef \
         --from-literal usage-bootstrap-authentication=true --from-literal usage-bootstrap-signing=true",
    ] {
        admin.run(line);
    }
    let hash = shell(&format!(
        "openssl x509 -pubkey -noout -in {ca} | openssl pkey -pubin -outform der | sha256sum"
    ));
    format!("sha256:{}", &hash[..64])
}

#[test]
fn a_token_brings_certificates_that_rotate_and_brings_a_node_back_after_they_expire() {
    // Certificates are backdated by five minutes, so these are due for rotation at once.
    let short = [("KCM_FLAGS", "--cluster-signing-duration=30s")];
    let test = "edge::certificates::a_token_brings_certificates_that_rotate_and_brings_a_node_back_after_they_expire";
    let Some(Site { bench, folder }) = Site::enter(test, &short) else {
        return;
    };
    let plane = ControlPlane::start(&bench, "cloud", "api kcm");
    let (admin, hash) = (plane.kubectl(), prepare(&plane));
    admin.with_input(
        "create -f -",
        "---\n{apiVersion: v1, kind: Node, metadata: {name: n1}, status: {addresses: [{type: InternalIP, address: 10.77.0.1}]}}",
    );
    // Nothing listens at the first server.
    let servers = format!("10.77.0.1:1,{}", plane.url());
    let start = |hash: &str| {
        let line = format!(
            "edge -v 2 --node-name n1 --nodepool-name a --root-dir root --disk-cache-path cache --bind-address 0.0.0.0 \
             --server-addr {servers} --join-token {TOKEN} --discovery-token-ca-cert-hash {hash} \
             --hub-cert-organizations site:a"
        );
        let words: Vec<&str> = line.split_whitespace().collect();
        Process::start("edge", tombolo(&bench, &words).current_dir(&folder), &folder)
    };

    let wrong = start(&format!("sha256:{}", "0".repeat(64)));
    wait_until("another CA is refused", "no CA matches", || Ok(wrong.output()));
    assert!(!folder.join("root/pki/ca.crt").exists());
    contains(
        &get(&["http://127.0.0.1:10267/v1/readyz"]).1,
        &["no client certificate yet"],
    );
    drop(wrong);

    let mut edge = start(&hash);
    wait_until("it is ready", "OK", || {
        approve(&admin).map(|()| get(&["http://127.0.0.1:10267/v1/readyz"]).1)
    });
    each_listener_has_its_identity(&folder);
    only_health_and_metrics_are_public();

    // The proxy rotates with its own certificate, and both the cloud and its clients see the new ones.
    admin.run("-n kube-system delete secret bootstrap-token-abcdef");
    let shown = || {
        let serving = shell(
            "openssl s_client -connect 169.254.2.1:10268 </dev/null 2>/dev/null | openssl x509 -noout -serial",
        );
        let identity = whoami(&folder, "http://127.0.0.1:10261", &[]).1;
        let fingerprint = identity
            .split_once("X509SHA256=")
            .map(|(_, rest)| rest[..64].to_owned());
        fingerprint.map(|client| (serving, client)).ok_or(identity)
    };
    let before = wait_for("both certificates are in use", PATIENCE, || {
        approve(&admin).and_then(|()| shown())
    });
    wait_for("both certificates rotate", PATIENCE, || {
        approve(&admin)?;
        let now = shown()?;
        (now.0 != before.0 && now.1 != before.1)
            .then_some(())
            .ok_or(format!("{now:?}"))
    });
    for unwanted in ["0123456789abcdef", "bypassed", "YurtHub's cache"] {
        assert!(!edge.output().contains(unwanted), "{}", edge.output());
    }

    node_kubeconfig(&bench, &plane, &folder);

    // Nobody approves, so both expire.
    let readyz = || get(&["http://127.0.0.1:10267/v1/readyz"]).1;
    for expired in [
        "the client certificate expired",
        "the serving certificate expired",
    ] {
        wait_until("it is not ready", expired, || Ok(readyz()));
    }
    std::fs::copy(
        folder.join("root/pki/yurthub-current.pem"),
        folder.join("kubelet.pem"),
    )
    .unwrap();
    recover(&admin, "second");
    assert!(edge.stop(PATIENCE).unwrap().success());
    contains(&shell("ip link show hub-dummy0"), &["does not exist"]);

    // The same where the expired certificate is the kubelet's.
    let line = format!(
        "edge --node-name n1 --nodepool-name a --root-dir other --disk-cache-path other --server-addr {servers} \
         --bootstrap-mode kubeletcertificate --kubelet-ca-file root/pki/ca.crt --kubelet-certificate-file kubelet.pem"
    );
    let words: Vec<&str> = line.split_whitespace().collect();
    let _edge = Process::start("edge", tombolo(&bench, &words).current_dir(&folder), &folder);
    wait_until(
        "it says what to do",
        "post a new bootstrap token",
        || Ok(readyz()),
    );
    recover(&admin, "third3");
}

fn whoami(folder: &Path, base: &str, more: &[&str]) -> (String, String) {
    let url = format!("{base}/apis/authentication.k8s.io/v1/selfsubjectreviews");
    let ca = folder.join("root/pki/ca.crt").display().to_string();
    let request = [
        &url,
        "--cacert",
        &ca,
        "-H",
        "Content-Type: application/json",
        "-d",
        "{}",
    ];
    get(&[&request, more].concat())
}

fn each_listener_has_its_identity(folder: &Path) {
    contains(
        &whoami(folder, "http://127.0.0.1:10261", &[]).1,
        &["system:node:n1", "openyurt:yurthub", "site:a"],
    );
    let bearer = format!("Authorization: Bearer {TOKEN}");
    for base in [
        "http://169.254.2.1:10261",
        "https://169.254.2.1:10268",
        "https://10.77.0.1:10269",
    ] {
        let (code, body) = whoami(folder, base, &[]);
        assert!(
            ["401", "403"].contains(&&*code) && !body.contains("system:node"),
            "{base}: {code} {body}"
        );
    }
    for name in ["169.254.2.1", "10.96.0.1", "kubernetes.default.svc"] {
        let more = ["-H", &bearer, "--connect-to", "::169.254.2.1:10268"];
        contains(
            &whoami(folder, &format!("https://{name}"), &more).1,
            &["system:bootstrap:abcdef"],
        );
    }
}

/// Follows the documented way back with a new bootstrap token.
fn recover(admin: &Kubectl, id: &str) {
    admin.run(&format!(
        "-n kube-system create secret generic bootstrap-token-{id} --type bootstrap.kubernetes.io/token \
         --from-literal token-id={id} --from-literal token-secret=0123456789abcdef \
         --from-literal usage-bootstrap-authentication=true"
    ));
    let body = format!(r#"{{"jointoken": "{id}.0123456789abcdef"}}"#);
    assert_eq!(get(&["http://127.0.0.1:10267/v1/token", "-d", &body]).0, "200");
    wait_until("it is ready again", "OK", || {
        approve(admin).map(|()| get(&["http://127.0.0.1:10267/v1/readyz"]).1)
    });
}

fn get(words: &[&str]) -> (String, String) {
    curl(Command::new("curl"), words)
}

fn only_health_and_metrics_are_public() {
    for (path, code) in [
        ("v1/healthz", "200"),
        ("metrics", "200"),
        ("pods", "403"),
        ("v1/status", "403"),
    ] {
        assert_eq!(
            get(&[&format!("http://10.77.0.1:10267/{path}")]).0,
            code,
            "{path}"
        );
    }
}

/// From a copy of the administrator's kubeconfig: with no CA key beside it, the cluster must sign.
fn node_kubeconfig(bench: &Bench, plane: &ControlPlane, folder: &Path) {
    std::fs::copy(plane.kubeconfig(), folder.join("admin")).unwrap();
    let printed = tombolo(bench, &["kubeconfig", "--node", "n2"])
        .env("KUBECONFIG", folder.join("admin"))
        .output();
    std::fs::write(folder.join("n2"), printed.unwrap().stdout).unwrap();
    contains(
        &bench.kubectl(folder.join("n2")).run("auth whoami"),
        &["system:node:n2"],
    );
}
