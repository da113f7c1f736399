//! Programs that nobody here wrote, unmodified, on the embedded control plane: kube-controller-manager, kube-scheduler,
//! kwok, helm and kustomize.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use e2e::{Bench, Cluster, ControlPlane, Kubectl, Up, contains, wait_for};
use serde_json::{Value, json};

const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data");
const PATIENCE: Duration = Duration::from_secs(180);

/// Waits until a command prints exactly these words.
fn prints(kubectl: &Kubectl, line: &str, wanted: &str) {
    wait_for(&format!("{line} prints {wanted:?}"), PATIENCE, || {
        let got = kubectl.try_run(line)?;
        if got.split_whitespace().eq(wanted.split_whitespace()) {
            Ok(())
        } else {
            Err(got)
        }
    });
}

fn shell(folder: &Path, line: &str) -> String {
    let output = Command::new("sh")
        .args(["-c", line])
        .current_dir(folder)
        .output()
        .expect("sh starts");
    assert!(
        output.status.success(),
        "{line}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn the_controller_manager_and_the_scheduler_work_as_on_kube_apiserver() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let life = |kubectl: &Kubectl, ca: &Path| {
        workloads_roll_out(kubectl);
        budgets_hold_evictions_back(kubectl);
        tokens_end_with_their_objects(kubectl);
        requests_are_signed(kubectl, ca);
        garbage_is_collected(kubectl);
        kubectl.run("-n shop wait cronjob/report --for=jsonpath={.status.lastSuccessfulTime} --timeout=3m");
        kubectl.run("delete namespace shop --timeout=3m");
        prints(kubectl, "-n shop get all,secrets,serviceaccounts -o name", "");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let real = ControlPlane::start(&bench, "programs", "api kcm scheduler kwok");
            real.add_nodes(3);
            life(&real.kubectl(), &real.ca());
        });
        let cluster = Cluster::start(&bench, 3);
        life(&cluster.up.kubectl(), &cluster.up.data().join("pki/ca.crt"));
        assert_eq!(cluster.refusals(), [""; 0]);
    });
}

fn workloads_roll_out(kubectl: &Kubectl) {
    kubectl.run("create namespace shop");
    kubectl.run(&format!("-n shop apply -f '{DATA}/workloads.yaml'"));
    for (kind, name, pods) in [
        ("deployment", "web", 3),
        ("statefulset", "database", 2),
        ("daemonset", "logs", 3),
    ] {
        let runs = |image: &str| {
            kubectl.run(&format!("-n shop rollout status {kind}/{name} --timeout=3m"));
            let images =
                format!("-n shop get pods -l app={name} -o jsonpath={{.items[*].spec.containers[0].image}}");
            prints(kubectl, &images, &format!("{name}:{image} ").repeat(pods));
        };
        runs("1");
        kubectl.run(&format!("-n shop set image {kind}/{name} main={name}:2"));
        runs("2");
        kubectl.run(&format!("-n shop rollout undo {kind}/{name}"));
        runs("1");
    }
    let revisions = kubectl.run("-n shop get controllerrevisions -o name");
    assert_eq!(revisions.lines().count(), 4, "two templates each: {revisions}");
    prints(
        kubectl,
        "-n shop get job import -o jsonpath={.status.completedIndexes}",
        "0-3",
    );
    prints(
        kubectl,
        "-n shop get endpointslices -l kubernetes.io/service-name=web -o jsonpath={..conditions.ready}",
        "true true true",
    );
}

fn budgets_hold_evictions_back(kubectl: &Kubectl) {
    let counts =
        "-n shop get pdb database -o 'jsonpath={.status.currentHealthy} {.status.disruptionsAllowed}'";
    let uid = || kubectl.try_run("-n shop get pod database-0 -o jsonpath={.metadata.uid}");
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "database-0"}});
    let evict = || {
        kubectl.try_with_input(
            "create --raw /api/v1/namespaces/shop/pods/database-0/eviction -f -",
            &eviction.to_string(),
        )
    };
    prints(kubectl, counts, "2 0");
    contains(&evict().expect_err("the budget is spent"), &["disruption budget"]);
    kubectl.run("-n shop scale statefulset database --replicas=3");
    prints(kubectl, counts, "3 1");
    let before = uid().expect("the pod is there");
    evict().expect("the budget allows one");
    wait_for("the pod is made anew", PATIENCE, || {
        uid().and_then(|now| if now == before { Err(now) } else { Ok(()) })
    });
}

fn tokens_end_with_their_objects(kubectl: &Kubectl) {
    kubectl.run("-n shop wait secret/shop --for=jsonpath={.data.token} --timeout=3m");
    let tokens = [
        kubectl.run("-n shop get secret shop -o 'go-template={{.data.token | base64decode}}'"),
        kubectl.run("-n shop create token shop --bound-object-kind Secret --bound-object-name shop"),
    ];
    let are_of = |user: &str| {
        for token in &tokens {
            let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token.trim()}});
            wait_for(&format!("a token is of {user:?}"), PATIENCE, || {
                let got = kubectl.try_with_input(
                    "create -f - -o jsonpath={.status.user.username}",
                    &review.to_string(),
                )?;
                if got == user { Ok(()) } else { Err(got) }
            });
        }
    };
    are_of("system:serviceaccount:shop:shop");
    kubectl.run("-n shop delete secret shop");
    are_of("");
}

fn requests_are_signed(kubectl: &Kubectl, ca: &Path) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let request = shell(
        folder,
        "openssl req -new -newkey rsa:2048 -nodes -keyout key -subj /O=staff/CN=ada | openssl base64 -A",
    );
    let request = json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": "ada"},
        "spec": {"request": request.trim(), "signerName": "kubernetes.io/kube-apiserver-client", "usages": ["client auth"]},
    });
    kubectl.with_input("create -f -", &request.to_string());
    kubectl.run("certificate approve ada");
    kubectl.run("wait csr/ada --for=jsonpath={.status.certificate} --timeout=3m");
    let certificate = kubectl.run("get csr ada -o 'go-template={{.status.certificate | base64decode}}'");
    std::fs::write(folder.join("certificate"), certificate).expect("a file can be written");
    let server = kubectl.run("config view -o jsonpath={.clusters[0].cluster.server}");
    let (folder, ca) = (folder.display(), ca.display());
    let ada = kubectl.run(&format!(
        "--kubeconfig /dev/null --server {server} --certificate-authority '{ca}' \
         --client-certificate '{folder}/certificate' --client-key '{folder}/key' auth whoami"
    ));
    contains(&ada, &["ada", "staff"]);
}

fn garbage_is_collected(kubectl: &Kubectl) {
    kubectl.run("-n shop delete daemonset logs --cascade=background");
    prints(
        kubectl,
        "-n shop get pods,controllerrevisions -l app=logs -o name",
        "",
    );

    kubectl.run("-n shop delete statefulset database --cascade=orphan --timeout=3m");
    let orphans = kubectl.run("-n shop get pods -l app=database -o jsonpath={.items[*].metadata.name}{.items[*].metadata.ownerReferences}");
    assert_eq!(orphans, "database-0 database-1 database-2");

    let pod = kubectl.run("-n shop get pods -l app=web -o jsonpath={.items[0].metadata.name}");
    let owner = kubectl.run(&format!(
        "-n shop get pod {pod} -o jsonpath={{.metadata.ownerReferences[0]}}"
    ));
    let owner: Value = serde_json::from_str(&owner).expect("an owner reference");
    let held = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {
        "name": "held", "finalizers": ["example.com/hold"], "ownerReferences": [owner],
    }});
    kubectl.with_input("-n shop create -f -", &held.to_string());
    kubectl.run("-n shop delete deployment web --cascade=foreground --wait=false");
    prints(kubectl, "-n shop get pods -l app=web -o name", "");
    prints(
        kubectl,
        "-n shop get deployment web -o jsonpath={.metadata.finalizers[*]}",
        "foregroundDeletion",
    );
    kubectl.run(r#"-n shop patch configmap held -p '{"metadata":{"finalizers":null}}'"#);
    prints(kubectl, "-n shop get deployments,replicasets -o name", "");
}

#[test]
fn a_thousand_pods_are_scheduled_and_run() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let cluster = Cluster::start(&bench, 20);
    let kubectl = cluster.up.kubectl();
    kubectl.run("create deployment many --image=many --replicas=1000");
    kubectl.run("rollout status deployment/many --timeout=5m");
    let running = kubectl.run("get pods --field-selector=status.phase=Running,spec.nodeName!= --no-headers");
    assert_eq!(running.lines().count(), 1_000);
    kubectl.run("delete deployment many --cascade=foreground --timeout=5m");
    prints(&kubectl, "get pods -o name", "");
    assert_eq!(cluster.refusals(), [""; 0]);
}

#[test]
fn helm_installs_upgrades_and_rolls_back() {
    let Some(bench) = Bench::find() else { return };
    let cluster = Cluster::start(&bench, 1);
    let kubectl = cluster.up.kubectl();
    for name in ["helm3", "helm4"] {
        let program = bench.realkube.join("bin").join(name);
        let helm = |line: &str| {
            shell(
                &cluster.up.data(),
                &format!(
                    "HOME=.. '{}' --kubeconfig kubeconfig -n {name} {line}",
                    program.display()
                ),
            )
        };
        let shows = |wanted: &str| {
            let fields = "{.items[*].data.greeting} {.items[*].status.readyReplicas} {.items[*].percent}";
            prints(
                &kubectl,
                &format!("-n {name} get configmaps,deployments,coupons -o 'jsonpath={fields}'"),
                wanted,
            );
        };
        let address = || {
            kubectl.run(&format!(
                "-n {name} get service shop -o jsonpath={{..clusterIP}}:{{..nodePort}}"
            ))
        };
        helm(&format!("install shop '{DATA}/chart' --create-namespace --wait"));
        shows("hello 2 10");
        let first = address();
        helm(&format!(
            "upgrade shop '{DATA}/chart' --set greeting=ciao,replicas=3,coupon=false --wait"
        ));
        shows("ciao 3");
        helm("rollback shop 1 --wait");
        shows("hello 2 10");
        assert_eq!(address(), first);
        contains(&helm("history shop"), &["Upgrade complete", "Rollback to 1"]);
        helm("uninstall shop --wait");
        shows("");
        kubectl.run("delete crd coupons.shop.example.com");
    }
}

#[test]
fn kustomizations_are_applied_by_the_client_and_by_the_server() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(&bench, &["--without=search,pools,console"]);
    let kubectl = up.kubectl();
    let with = |verb: &str, folder: &str| kubectl.try_run(&format!("{verb} -k '{DATA}/kustomize/{folder}'"));
    let shown = "get deployment web -o 'jsonpath={.spec.replicas} {..image}'";
    contains(&with("apply", "base").unwrap(), &["deployment.apps/web created"]);
    contains(
        &with("apply", "base").unwrap(),
        &["deployment.apps/web unchanged"],
    );
    contains(
        &with("diff", "production").unwrap_err(),
        &["+  replicas: 3", "+  mode: production"],
    );
    with("apply", "production").unwrap();
    assert_eq!(kubectl.run(shown), "3 web:2");
    with("apply --server-side", "base").unwrap();
    assert_eq!(kubectl.run(shown), "1 web:1");
    with("delete", "base").unwrap();
    assert_eq!(kubectl.run("get deployments -o name"), "");
}
