//! Search as its users meet it: in the demo, and as an aggregated API over real clusters.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clock::SplitMix;
use e2e::{Bench, ControlPlane, Kubectl, Process, Up, contains, free_ports, tombolo, wait_for};
use serde_json::json;

const LIMIT: Duration = Duration::from_mins(2);

/// The words of each line, joined by single spaces and cut to so many.
fn columns(text: &str, count: usize) -> Vec<String> {
    text.lines()
        .map(|line| line.split_whitespace().take(count).collect::<Vec<_>>().join(" "))
        .collect()
}

fn await_rows(kubectl: &Kubectl, line: &str, expected: &[&str]) {
    let count = expected.first().map_or(1, |row| row.split(' ').count());
    wait_for(line, LIMIT, || {
        let text = kubectl.try_run(&format!("{line} --no-headers"))?;
        (columns(&text, count) == expected).then_some(()).ok_or(text)
    });
}

fn finds_the_demos_pods(up: &Up) {
    let mut found = columns(
        &up.ours(&["find", "kind:pod", "image:nginx*", "-cluster:member-2"]),
        3,
    );
    found.dedup();
    assert_eq!(
        found,
        [
            "CLUSTER NAMESPACE KIND",
            "member-1 web Pod",
            "member-3 default Pod",
            "member-3 web Pod"
        ]
    );
    contains(&up.try_ours(&["find", "kind:pood"]).unwrap_err(), &["pood"]);
    assert_eq!(up.ours(&["find", "kind:pod", "no-such-pod"]), "");
    let by_label = "cluster:clusters.clusternet.io/cluster-name=member-3";
    let running = up.ours(&[
        "find",
        "-n",
        "web",
        &format!("(kind:pod {by_label})"),
        "OR",
        "no-such-pod",
    ]);
    let mut found = columns(&running, 3);
    found.dedup();
    assert_eq!(found, ["CLUSTER NAMESPACE KIND", "member-3 web Pod"]);

    let nginx =
        |flags: &[&str]| up.ours(&[&["find", "kind:deployment", "ns:web", "name:nginx"], flags].concat());
    assert_eq!(
        nginx(&["--count-by=ns,kind", "-ocsv", "--no-headers"]).trim_end(),
        "web,Deployment,3"
    );
    let last = nginx(&["--sort-by=cluster", "--reverse", "--limit=1", "-oname"]);
    assert_eq!(last.trim_end(), "member-3/web/deployment/nginx");
    let compared = nginx(&["--compare", "--strict"]);
    contains(
        &compared,
        &["Deployment.apps web/nginx", "member-1", "member-2", "member-3"],
    );
    assert!(
        !compared.contains("metadata.") && !compared.contains("Missing"),
        "{compared}"
    );
}

#[test]
fn the_demo_is_searchable_at_once_with_a_read_only_account() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(
        &bench,
        &[
            "--demo",
            "--feature-gates=AllowProxyRequestToClusters=true",
            "--allowed-proxy-subresources=exec",
            "--allow-pediacluster-config-for-proxy-request",
        ],
    );
    wait_for("the demo's last lines", LIMIT, || {
        let said = up.process.output();
        said.contains("tombolo find").then_some(()).ok_or(said)
    });
    finds_the_demos_pods(&up);

    let file = up.folder.path().join("search.kubeconfig");
    std::fs::write(&file, up.ours(&["kubeconfig", "--search"])).unwrap();
    let search = bench.kubectl(file);
    let rows = [
        "NAMESPACE CLUSTER NAME",
        "web member-1 nginx",
        "web member-2 nginx",
        "web member-3 nginx",
    ];
    assert_eq!(columns(&search.run("get deployments -A -l app=nginx"), 3), rows);
    contains(&search.run("auth can-i list deployments -A"), &["yes"]);
    contains(&search.run("auth can-i --list"), &["deployments.apps"]);
    contains(&search.run("explain deployment.spec.replicas"), &["<integer>"]);

    let mut watch = search.start("get deployments -A --watch-only -o jsonpath={.spec.replicas}{\"\\n\"}");
    let mut replicas = 3..;
    let seen = std::thread::spawn(move || watch.line());
    wait_for("a change to reach the watch", LIMIT, || {
        up.ours(&[
            "scale",
            "deployment/nginx",
            "-n",
            "web",
            "--replicas",
            &replicas.next().unwrap().to_string(),
        ]);
        seen.is_finished().then_some(()).ok_or_else(String::new)
    });
    assert!(seen.join().unwrap().trim().parse::<u32>().is_ok());
    wait_for("the change to reach history", LIMIT, || {
        let diff = up.try_ours(&["find", "--changed-since=1h", "--diff"])?;
        let is_listed = diff.contains("/web/deployment/nginx\n") && diff.contains("  spec.replicas: ");
        assert!(!diff.contains("  status."), "{diff}");
        is_listed.then_some(()).ok_or(diff)
    });
    let strict = up.try_ours(&["find", "--changed-since=1h", "--strict"]);
    contains(&strict.unwrap_err(), &["history does not cover the whole period"]);

    exec_is_forwarded(&up);

    // The deployer's account may read ConfigMaps, and the account that search uses may not.
    let more = json!({"spec": {"syncResources": [{"group": "", "resources": ["pods", "configmaps"]}]}});
    up.kubectl()
        .run(&format!("patch pediacluster member-1 --type merge -p {more}"));
    wait_for("the condition that names the kind", LIMIT, || {
        let status = up.kubectl().json("pediacluster member-1")?["status"]["conditions"].to_string();
        (status.contains("not synchronized: configmaps") && status.contains("tombolo-search-reader"))
            .then_some(())
            .ok_or(status)
    });

    let strict = |term: &str, code: i32, expected: &[&str]| {
        wait_for(term, LIMIT, || {
            let mut command = tombolo(&bench, &["find", "--strict", term, "--data-dir"]);
            let output = command.arg(up.data()).output().unwrap();
            let said = String::from_utf8(output.stderr).unwrap();
            (output.status.code() == Some(code) && expected.iter().all(|part| said.contains(part)))
                .then_some(())
                .ok_or(said)
        });
    };
    strict(
        "kind:deployment",
        3,
        &[
            "member-1 does not synchronize deployments.apps",
            "\nsearched 2 of 3 clusters\n",
        ],
    );
    strict("kind:ingress", 2, &["ClusterSyncResources fleet-members"]);
    // One setting is enough, although the account that search uses may not read these.
    let entries = json!([{"group": "", "resources": ["configmaps"]}, {"group": "networking.k8s.io", "resources": ["ingresses"]}]);
    let setting = json!({
        "apiVersion": "cluster.clusterpedia.io/v1alpha2", "kind": "ClusterSyncResources",
        "metadata": {"name": "fleet-members"}, "spec": {"syncResources": entries},
    });
    up.kubectl().with_input("create -f -", &setting.to_string());
    strict("kind:ingress,configmap", 0, &["searched 3 of 3 clusters\n"]);
    strict(
        "--changed-since=1d",
        3,
        &["\nhistory is incomplete in 3 of 3 clusters\n"],
    );
}

/// Once the account of search may, an upgraded connection reaches a pod through the tunnel.
fn exec_is_forwarded(up: &Up) {
    let namespace = up
        .kubectl()
        .run("get pediacluster member-1 -o jsonpath={.spec.managedCluster.namespace}");
    let published = up
        .kubectl()
        .json(&format!("secret child-cluster-deployer -n {namespace}"))
        .unwrap();
    let server = STANDARD
        .decode(published["data"]["apiserver-advertise-url"].as_str().unwrap())
        .unwrap();
    let keys = up.data().join("members/member-1/pki");
    let administrator = json!({
        "current-context": "m", "contexts": [{"name": "m", "context": {"cluster": "m", "user": "m"}}],
        "clusters": [{"name": "m", "cluster": {"server": String::from_utf8(server).unwrap(), "certificate-authority": keys.join("ca.crt")}}],
        "users": [{"name": "m", "user": {"client-certificate": keys.join("admin.crt"), "client-key": keys.join("admin.key")}}],
    });
    let kubectl = |name: &str, text: String| {
        std::fs::write(up.folder.path().join(name), text).unwrap();
        up.bench.kubectl(up.folder.path().join(name))
    };
    let member = kubectl("administrator", administrator.to_string());
    let search = kubectl("one-cluster", up.ours(&["kubeconfig", "--search", "member-1"]));
    let exec = "exec -n web deployment/nginx -- echo hello";
    contains(&search.try_run(exec).unwrap_err(), &["tombolo-search-reader"]);
    member.run("create clusterrole exec --verb=get,create --resource=pods/exec");
    member.run("create clusterrolebinding exec --clusterrole=exec --serviceaccount=clusternet-system:tombolo-search-reader");
    assert_eq!(wait_for("exec", LIMIT, || search.try_run(exec)).trim(), "hello");
}

/// A PostgreSQL server of this test.
struct Postgres(Command);

impl Postgres {
    /// With its URL; `None` on a machine without PostgreSQL.
    fn start(folder: &Path) -> Option<(Self, String)> {
        const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../realkube/postgres.sh");
        if !Command::new(SCRIPT)
            .arg("find")
            .output()
            .unwrap()
            .status
            .success()
        {
            testkit::skip("needs `tests/realkube/postgres.sh install`");
            return None;
        }
        let port = free_ports().to_string();
        let script = |verb: &str| {
            let mut command = Command::new(SCRIPT);
            command.args([verb, &port]).arg(folder);
            command
        };
        let stop = Self(script("down"));
        let started = script("up").output().unwrap();
        assert!(started.status.success(), "{started:?}");
        Some((stop, String::from_utf8(started.stdout).unwrap().trim().to_owned()))
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.0.status().ok();
    }
}

pub(crate) fn install(bench: &Bench, host: &Kubectl, port: &str) {
    let install = [
        "install",
        "--components",
        "search",
        "--search-external-name",
        "localhost",
        "--search-port",
        port,
    ];
    host.with_input(
        "apply --server-side -f -",
        &String::from_utf8(tombolo(bench, &install).output().unwrap().stdout).unwrap(),
    );
    host.wait_until_served(&["pediaclusters.cluster.clusterpedia.io"]);
}

/// Gives each cluster a ConfigMap and a Secret, and a PediaCluster on the host.
fn import(host: &Kubectl, planes: &[ControlPlane]) {
    for (name, plane) in ["host", "member"].into_iter().zip(planes) {
        let kubectl = plane.kubectl();
        kubectl.run("create namespace web");
        kubectl.run("create configmap same -n web");
        kubectl.run("create secret generic login -n web --from-literal=password=hunter2");
        let spec = json!({
            "kubeconfig": STANDARD.encode(kubectl.run("config view --raw --flatten")),
            "syncResources": [{"group": "", "resources": ["configmaps", "secrets"]}, {"group": "apps", "resources": ["*"]}],
        });
        let cluster = json!({"apiVersion": "cluster.clusterpedia.io/v1alpha2", "kind": "PediaCluster", "metadata": {"name": name}, "spec": spec});
        host.with_input("create -f -", &cluster.to_string());
    }
}

/// Waits until the host serves search.
fn write_search_kubeconfig(bench: &Bench, host: &ControlPlane, file: &Path, search: &Process) {
    let kubeconfig = wait_for("the search API", LIMIT, || {
        let mut command = tombolo(bench, &["kubeconfig", "--search", "--kubeconfig"]);
        let printed = command.arg(host.kubeconfig()).output().unwrap();
        if printed.status.success() {
            Ok(printed.stdout)
        } else {
            Err(format!("{printed:?}\n{}", search.output()))
        }
    });
    std::fs::write(file, kubeconfig).unwrap();
}

#[test]
fn real_clusters_are_searched_through_a_real_host_on_both_databases() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    // The host is a member too.
    let planes = ["search-host", "search-member"].map(|name| ControlPlane::start(&bench, name, "api"));
    let [host, member] = planes.each_ref().map(ControlPlane::kubectl);
    let port = free_ports().to_string();
    install(&bench, &host, &port);
    import(&host, &planes);
    let account =
        planes[0].service_account_kubeconfig("clusterpedia-system", "tombolo-search", folder.path());
    let database = tempfile::tempdir().unwrap();
    let mut postgres = Postgres::start(database.path());
    let storage = postgres.as_ref().map(|(_, dsn)| {
        let file = folder.path().join("storage.yaml");
        std::fs::write(&file, json!({"type": "postgres", "dsn": dsn}).to_string()).unwrap();
        ("--storage-config", file)
    });

    for (flag, value) in [("--data-dir", folder.path().join("data"))]
        .into_iter()
        .chain(storage)
    {
        let start = || {
            let mut command = tombolo(
                &bench,
                &[
                    "search",
                    "--bind-address=127.0.0.1",
                    "--leader-elect=false",
                    "--secure-port",
                    &port,
                ],
            );
            Process::start(
                "search",
                command.arg("--kubeconfig").arg(&account).arg(flag).arg(&value),
                folder.path(),
            )
        };
        let mut process = start();
        let file = folder.path().join("search.kubeconfig");
        write_search_kubeconfig(&bench, &planes[0], &file, &process);
        let search = bench.kubectl(&file);
        await_rows(
            &search,
            "get configmaps -n web --chunk-size=1",
            &["host same", "member same"],
        );
        await_rows(&search, "get secrets -n web", &["host login", "member login"]);
        assert!(
            !search
                .run("get secrets -n web -o yaml")
                .contains(&STANDARD.encode("hunter2"))
        );

        let mut command = Command::new(bench.realkube.join("bin/informer"));
        let reflector = Process::start(
            "reflector",
            command.arg(&file).args(["web", "fleet"]),
            folder.path(),
        );
        let await_held = |expected: &str| {
            wait_for("the Reflector", LIMIT, || {
                let said = reflector.output();
                let last = said.lines().rfind(|line| line.starts_with("holds:"));
                (last == Some(&format!("holds: {expected}")))
                    .then_some(())
                    .ok_or(said)
            });
        };
        await_held("host/same member/same");

        // What changes while search is killed is caught up with.
        process.kill();
        member.run("delete configmap same -n web");
        member.run("create deployment api -n web --image=nginx:1.27");
        process = start();
        await_rows(&search, "get configmaps -n web", &["host same"]);
        await_rows(
            &search,
            "get deployments -n web --field-selector spec.template.spec.containers[].image=nginx:1.27",
            &["member api"],
        );
        await_held("host/same");
        member.run("create configmap same -n web");
        await_held("host/same member/same");
        member.run("delete deployment api -n web");
        await_rows(&search, "get configmaps -n web", &["host same", "member same"]);

        kills_lose_nothing(&member, &search, flag, || {
            process.kill();
            process = start();
        });

        let readyz =
            format!("get --raw /readyz --server https://127.0.0.1:{port} --insecure-skip-tls-verify");
        assert_eq!(search.run(&readyz).trim(), "ok");
        if flag == "--storage-config" {
            drop(postgres.take());
            wait_for("/readyz to fail without the database", LIMIT, || {
                let said = search.try_run(&readyz).unwrap_or_else(|error| error);
                said.contains("[-]database failed").then_some(()).ok_or(said)
            });
        }
    }
}

/// Kills search in the middle of seeded writes to the member. In the end the stored set is the live set.
fn kills_lose_nothing(member: &Kubectl, search: &Kubectl, run: &str, mut kill_and_start: impl FnMut()) {
    let mut random = SplitMix::new(run.len() as u64);
    for round in 0..3 {
        let (mark, mut doomed, mut items) = (format!("{round}{run}"), String::new(), Vec::new());
        for number in 0..60 {
            let metadata = json!({"name": format!("c{number}"), "labels": {"round": mark}});
            match random.below(4) {
                0 => doomed += &format!(" c{number}"),
                1 => {}
                _ => items.push(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata})),
            }
        }
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                member.with_input("apply -n default -f -", &list);
                member.run(&format!("delete -n default --ignore-not-found configmap{doomed}"));
            });
            wait_for("the round's first write", LIMIT, || {
                let names = search.try_run(&format!("get configmaps -n default -l round={mark} -o name"))?;
                (!names.is_empty()).then_some(()).ok_or(names)
            });
            kill_and_start();
        });
    }
    let line = "get configmaps -n default -o custom-columns=N:.metadata.name,R:.metadata.labels.round";
    let live = columns(&member.run(&format!("{line} --no-headers")), 2);
    await_rows(search, line, &live.iter().map(String::as_str).collect::<Vec<_>>());
}
