//! `join` and the agent where something is wrong with the hub, or differs from kubeadm's defaults.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use e2e::{Bench, ControlPlane, Process, Up, contains, tombolo, wait_for};

const LIMIT: Duration = Duration::from_secs(120);

/// Whether it succeeded, its standard output and its standard error.
fn run(bench: &Bench, kubeconfig: &Path, line: &str) -> (bool, String, String) {
    let words: Vec<&str> = line.split(' ').collect();
    let output = tombolo(bench, &words)
        .arg("--kubeconfig")
        .arg(kubeconfig)
        .output()
        .unwrap();
    let [out, error] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    (output.status.success(), out, error)
}

fn refused(bench: &Bench, kubeconfig: &Path, line: &str, words: &[&str]) {
    let (succeeded, out, error) = run(bench, kubeconfig, line);
    assert!(!succeeded && out.is_empty(), "{line}: {error}");
    contains(&error, words);
}

#[test]
fn join_checks_the_hub_and_adapts_to_it() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let hub = Up::start(&bench, &["--tls-san=hub.test", "--without=search,pools,console"]);
    join_names_the_cause_before_it_creates_a_token(&bench, &hub);
    a_cluster_joins_a_hub_whose_kube_system_cannot_be_written(&bench, &hub);
}

fn join_names_the_cause_before_it_creates_a_token(bench: &Bench, hub: &Up) {
    let admin = hub.data().join("kubeconfig");
    let url = hub
        .kubectl()
        .run("config view -o jsonpath={.clusters[0].cluster.server}");
    let without_ca = hub.folder.path().join("without-ca");
    let text = fs::read_to_string(&admin).unwrap();
    fs::write(&without_ca, text).unwrap();
    let cluster = hub.kubectl().run("config view -o jsonpath={.clusters[0].name}");
    bench.kubectl(&without_ca).run(&format!(
        "config set-cluster {cluster} --insecure-skip-tls-verify"
    ));
    // Nothing listens there, as if only the member cluster could reach it.
    let other_name = url.replace("127.0.0.1", "127.0.0.2");

    for (kubeconfig, flags, words) in [
        (
            &admin,
            format!("--name a --parent-url {url} --image tombolo:1"),
            &["loopback", "--listen"][..],
        ),
        (
            &admin,
            format!("--name a --parent-url {other_name}"),
            &["not valid for name", "--tls-san"],
        ),
        (
            &without_ca,
            format!("--name a --parent-url {url}"),
            &["with --parent-ca"],
        ),
        (
            &admin,
            format!("--name West_1 --parent-url {url}"),
            &["--name \"West_1\""],
        ),
    ] {
        refused(bench, kubeconfig, &format!("join {flags}"), words);
    }
    assert_eq!(
        hub.kubectl()
            .run("-n kube-system get secrets -l clusters.clusternet.io/cluster-name -o name"),
        ""
    );

    let (succeeded, _, warnings) = run(bench, &admin, &format!("join --name a --parent-url {url}"));
    assert!(succeeded && warnings.lines().count() == 1, "{warnings}");
    contains(&warnings, &["loopback", "--join-file"]);
    contains(
        &hub.ours(&[
            "join",
            "--name",
            "a",
            "--parent-url",
            &other_name,
            "--skip-checks",
        ]),
        &[&other_name],
    );
}

#[test]
fn a_hub_older_than_1_30_is_refused() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let folder = tempfile::tempdir().unwrap();
    let kubeconfig = folder.path().join("kubeconfig");
    let text = format!(
        "{{current-context: c, contexts: [{{name: c, context: {{cluster: c, user: u}}}}], users: [{{name: u, user: {{}}}}], \
         clusters: [{{name: c, cluster: {{server: 'http://{}'}}}}]}}",
        listener.local_addr().unwrap()
    );
    fs::write(&kubeconfig, text).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .find(String::is_empty);
            let response = "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{\"gitVersion\": \"v1.29.4\"}";
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    for line in ["install", "join --name a --parent-url https://127.0.0.1:1"] {
        refused(&bench, &kubeconfig, line, &["v1.29.4", "needs 1.30 or later"]);
    }
}

#[test]
fn a_cluster_joins_a_hub_without_bootstrap_tokens_and_follows_it_to_another_url() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let like_eks = "--enable-bootstrap-token-auth=false --service-account-max-token-expiration=24h";
    let hub = ControlPlane::start_with(&bench, "like-eks", "api kcm", like_eks);
    let member = Up::start(&bench, &["--without", "scheduler,controllers,search,pools"]);
    let (admin, kubectl, folder) = (hub.kubeconfig(), hub.kubectl(), member.folder.path());
    let join = format!("join --name west --parent-url {}", hub.url());
    refused(&bench, &admin, &join, &["is not a hub", "tombolo install"]);

    kubectl.with_input("apply --server-side -f -", &run(&bench, &admin, "install").1);
    // `tombolo hub` does not run, and an unavailable APIService blocks the deletion of namespaces.
    kubectl.run("delete apiservice v1alpha1.shadow v1alpha1.proxies.clusternet.io");
    kubectl.wait_until_served(&["clusterregistrationrequests.clusters.clusternet.io"]);
    let account =
        hub.service_account_kubeconfig("clusternet-system", "clusternet-controller-manager", folder);
    let mut controllers = tombolo(&bench, &["controllers", "--secure-port=0", "--kubeconfig"]);
    let _controllers = Process::start("controllers", controllers.arg(account), folder);

    let (succeeded, manifests, warnings) = run(&bench, &admin, &join);
    assert!(succeeded, "{warnings}");
    contains(&warnings, &["does not accept bootstrap tokens"]);
    assert_eq!(kubectl.run("-n kube-system get secrets -o name"), "");
    fs::write(folder.join("west.yaml"), manifests).unwrap();
    let start = |flags: &[&str]| {
        let mut command = tombolo(
            &bench,
            &[
                "agent",
                "-v=2",
                "--join-file=west.yaml",
                "--kubeconfig=data/kubeconfig",
            ],
        );
        Process::start("agent", command.args(flags).current_dir(folder), folder)
    };
    let mut agent = start(&[]);
    wait_for("the agent uses a token that expires", LIMIT, || {
        let cluster = kubectl.json("mcls -A")?["items"][0].clone();
        let expiry = &cluster["metadata"]["annotations"][fleet_api::annotations::CREDENTIAL_EXPIRY];
        (expiry.is_string() && fleet_api::clusters::is_ready(&cluster))
            .then_some(())
            .ok_or_else(|| agent.output())
    });
    let as_other = "auth can-i get --as system:serviceaccount:clusternet-system:clusternet-join-west";
    for resource in ["clusterregistrationrequests/other", "secrets"] {
        contains(
            &kubectl.try_run(&format!("{as_other} {resource}")).unwrap_err(),
            &["no"],
        );
    }

    let stranger = member
        .kubectl()
        .run("config view -o jsonpath={.clusters[0].cluster.server}");
    for (url, words) in [
        (stranger, ["the hub's URL has changed", "certificate"]),
        (
            hub.url().replace("127.0.0.1", "localhost"),
            ["reconnected to the hub", "localhost"],
        ),
    ] {
        agent.stop(LIMIT).unwrap();
        agent = start(&["--cluster-reg-parent-url", &url]);
        wait_for(words[0], LIMIT, || {
            let log = agent.output();
            log.lines()
                .any(|line| words.iter().all(|word| line.contains(word)))
                .then_some(())
                .ok_or(log)
        });
    }

    agent.stop(LIMIT).unwrap();
    let leave = format!(
        "leave --child-kubeconfig {}",
        member.data().join("kubeconfig").display()
    );
    let (succeeded, removed, error) = run(&bench, &admin, &leave);
    assert!(succeeded, "{error}");
    contains(
        &removed,
        &[
            "ServiceAccount clusternet-join-west",
            "ClusterRoleBinding clusternet-join-west",
        ],
    );
}

fn a_cluster_joins_a_hub_whose_kube_system_cannot_be_written(bench: &Bench, hub: &Up) {
    let (kubectl, admin) = (hub.kubectl(), hub.data().join("kubeconfig"));
    // As on GKE Autopilot.
    let policy = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: managed}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [secrets]}]}
  validations: [{expression: \"request.namespace != 'kube-system'\", reason: Forbidden}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: managed}
spec: {policyName: managed, validationActions: [Deny]}";
    kubectl.with_input("create -f -", policy);
    wait_for("the policy takes effect", LIMIT, || {
        let created = kubectl.try_run("-n kube-system create secret generic probe --dry-run=server");
        created.map_or(Ok(()), Err)
    });
    let join =
        "join --name west --parent-url https://hub.test --skip-checks --image tombolo:1 --no-node-affinity";
    let (succeeded, manifests, warnings) = run(bench, &admin, join);
    assert!(succeeded && !manifests.contains("affinity"), "{warnings}");
    contains(&warnings, &["kube-system", "clusternet-join-west"]);
    kubectl.run("-n clusternet-system get serviceaccount clusternet-join-west");
}
