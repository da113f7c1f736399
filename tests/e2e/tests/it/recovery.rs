//! A hub is lost and comes back from a backup.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use e2e::{Bench, Kubectl, Up, contains, tombolo, wait_for};

const DEPLOYMENT: &str = "\
apiVersion: apps/v1
kind: Deployment
metadata: {name: late, namespace: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: late}}
  template:
    metadata: {labels: {app: late}}
    spec: {containers: [{name: main, image: nginx}]}
";
const SETTINGS: &str =
    "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: settings, namespace: web}\ndata: {a: b}\n";
const SUBSCRIPTION: &str = "\
apiVersion: apps.clusternet.io/v1alpha1
kind: Subscription
metadata: {name: late, namespace: default}
spec:
  subscribers: [{clusterAffinity: {matchLabels: {demo: nginx}}}]
  feeds: [{apiVersion: apps/v1, kind: Deployment, namespace: web, name: late}]
";
const ADD_SETTINGS: &str = "patch sub nginx --type=json -p '[{\"op\": \"add\", \"path\": \"/spec/feeds/-\", \
                            \"value\": {\"apiVersion\": \"v1\", \"kind\": \"ConfigMap\", \"namespace\": \"web\", \
                            \"name\": \"settings\"}}]'";
const UIDS: &str = "-n web get deployments,pods,configmaps -o \
                    jsonpath='{range .items[*]}{.kind}/{.metadata.name}={.metadata.uid}{\"\\n\"}{end}'";
const MEMBERS: [&str; 3] = ["member-1", "member-2", "member-3"];
const LIMIT: Duration = Duration::from_secs(60);

/// Runs our own command line without a hub: it does or does not end well.
fn run(bench: &Bench, line: &[&str]) -> Output {
    tombolo(bench, line).output().expect("it starts")
}

fn complaint(bench: &Bench, line: &[&str]) -> String {
    let output = run(bench, line);
    assert!(!output.status.success(), "{line:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path of the test is text")
}

/// Waits until a Deployment has so many pods, all ready.
fn ready(member: &Kubectl, name: &str, replicas: i64) {
    wait_for("a deployment is ready", LIMIT, || {
        let status = member.json(&format!("-n web deployment {name}"))?["status"].clone();
        let same = status["readyReplicas"] == replicas && status["replicas"] == replicas;
        same.then_some(()).ok_or_else(|| status.to_string())
    });
}

fn apply(up: &Up, name: &str, manifest: &str) {
    let file = up.folder.path().join(name);
    std::fs::write(&file, manifest).expect("a file can be written");
    up.ours(&["apply", "-f", text(&file)]);
}

/// What is added behind the back of the backup: an application, a part of another, and a cluster.
fn add(up: &mut Up) {
    apply(up, "late.yaml", DEPLOYMENT);
    apply(up, "settings.yaml", SETTINGS);
    up.kubectl().with_input("apply -f -", SUBSCRIPTION);
    up.kubectl().run(ADD_SETTINGS);
    up.stay_here(&["--demo", "--members", "3"]);
    up.restart();
    for name in MEMBERS {
        let member = up.member(name);
        wait_for("everything is there", LIMIT, || {
            member.json("-n web configmap settings")
        });
        ready(&member, "late", 2);
    }
}

/// What every member has of the fleet, pod by pod.
fn what_runs(up: &Up) -> Vec<String> {
    MEMBERS.map(|name| up.member(name).run(UIDS)).into()
}

fn refuses_what_is_no_backup_or_no_place_for_one(bench: &Bench, folder: &Path, backup: &Path) {
    let bytes = std::fs::read(backup).expect("the backup is there");
    let cut = folder.join("cut");
    std::fs::write(&cut, &bytes[..bytes.len() - 1]).expect("a file can be written");
    let nowhere = folder.join("nowhere");
    let line = ["restore", text(&cut), "--data-dir", text(&nowhere)];
    contains(&complaint(bench, &line), &["is truncated after"]);
    assert!(!nowhere.exists() && !folder.join(".nowhere.restoring").exists());
    let data = folder.join("data");
    let line = ["restore", text(backup), "--data-dir", text(&data)];
    contains(
        &complaint(bench, &line),
        &["is not empty", "kubeconfig, lock, members, pki", "store"],
    );
    let line = ["backup", text(&cut), "--data-dir", text(&nowhere)];
    contains(&complaint(bench, &line), &["there is no hub in"]);
    let line = ["backup", text(&cut), "--data-dir", text(&data)];
    contains(&complaint(bench, &line), &["already exists", "--force"]);
    contains(
        &String::from_utf8_lossy(&run(bench, &[&line[..], &["--force", "-o", "json"]].concat()).stdout),
        &["\"objects\":", "\"revision\":"],
    );
}

/// The backup's file.
fn back_up(up: &Up) -> PathBuf {
    let backup = up.folder.path().join("hub.backup");
    let said = up.ours(&["backup", text(&backup)]);
    contains(&said, &["objects at revision", "can act as the hub"]);
    let mode = std::fs::metadata(&backup)
        .expect("the backup is there")
        .permissions();
    assert_eq!(mode.mode() & 0o777, 0o600);
    contains(
        &up.kubectl()
            .try_run("get --raw /tombolo/backup --as=system:serviceaccount:default:default")
            .expect_err("only administrators may"),
        &["forbidden"],
    );
    backup
}

#[test]
fn a_restored_hub_has_its_clusters_back_and_takes_nothing_from_them() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let mut up = Up::start(&bench, &["--demo", "--members", "2"]);
    let backup = back_up(&up);
    add(&mut up);
    let before = what_runs(&up);
    up.kill_and(|up| {
        let folder = up.folder.path();
        refuses_what_is_no_backup_or_no_place_for_one(&bench, folder, &backup);
        let restored = folder.join("restored");
        let output = run(&bench, &["restore", text(&backup), "--data-dir", text(&restored)]);
        assert!(output.status.success(), "{output:?}");
        contains(
            &String::from_utf8_lossy(&output.stdout),
            &[
                "2 clusters keep objects that are not in the backup",
                "hold-orphans-",
            ],
        );
        // The clusters are not the hub's: they were not lost.
        let rename = |from: &Path, to: &Path| std::fs::rename(from, to).expect("a folder can be renamed");
        rename(&up.data().join("members"), &restored.join("members"));
        rename(&up.data(), &folder.join("lost"));
        rename(&restored, &up.data());
    });
    let kubectl = up.kubectl();
    wait_for("it is told what stays", LIMIT, || {
        let events = kubectl.run("get events -A --field-selector=reason=OrphansHeld");
        let told = events.contains("Deployment web/late") && events.contains("ConfigMap web/settings");
        told.then_some(()).ok_or(events)
    });
    assert_eq!(what_runs(&up), before, "nothing was touched");

    // What is changed from now on arrives, and what is said again is what is there.
    up.ours(&["scale", "deployment/nginx", "--replicas", "3", "-n", "web"]);
    apply(&up, "late.yaml", DEPLOYMENT);
    kubectl.with_input("apply -f -", SUBSCRIPTION);
    for (name, before) in MEMBERS.into_iter().zip(&before) {
        let member = up.member(name);
        ready(&member, "nginx", 3);
        let after = member.run(UIDS);
        let lost: Vec<&str> = before.lines().filter(|line| !after.contains(line)).collect();
        assert!(lost.is_empty(), "{name}: {lost:?}");
    }
    wait_for("the application is known again", LIMIT, || {
        let phases =
            kubectl.run("get desc -A -o jsonpath={.items[*].metadata.name},{.items[*].status.phase}");
        let known = phases.matches("late").count() == 3 && phases.matches("Success").count() >= 6;
        known.then_some(()).ok_or(phases)
    });

    // Once somebody says that the hub's word counts, what it does not know goes.
    kubectl.run("annotate mcls -A --all clusters.tombolo.io/hold-orphans-");
    for name in &MEMBERS[..2] {
        let member = up.member(name);
        wait_for("what nobody wants is gone", 2 * LIMIT, || {
            let found = member.try_run("-n web get configmap settings");
            found.map_or(Ok(()), Err)
        });
        ready(&member, "late", 2);
    }
}

/// Whether a file, or one below a folder, holds a text.
fn shows(path: &Path, wanted: &str) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| shows(&entry.path(), wanted)),
        Err(_) => std::fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(wanted)),
    }
}

#[test]
fn a_distributed_secret_is_encrypted_everywhere_at_rest_and_is_restored_with_the_key() {
    const NAMESPACE: &str = "apiVersion: v1\nkind: Namespace\nmetadata: {name: web}\n";
    const VALUE: &str = "dGhlIHBhc3N3b3JkIG9mIHRoZSBzaG9w";
    const KEYS: &str = "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n\
        - resources: [secrets]\n  providers:\n  - aesgcm: {keys: [{name: first, secret: MDEyMzQ1Njc4OWFiY2RlZg==}]}\n  \
        - identity: {}\n";
    let Some(bench) = Bench::find() else {
        return;
    };
    let mut up = Up::start(&bench, &["--members", "1"]);
    let secret = SETTINGS
        .replace("ConfigMap", "Secret")
        .replace("a: b", &format!("a: {VALUE}"));
    apply(&up, "secret.yaml", &format!("{NAMESPACE}---\n{secret}"));
    let subscription = SUBSCRIPTION.replace(
        "apps/v1, kind: Deployment, namespace: web, name: late",
        "v1, kind: Namespace, name: web}, {apiVersion: v1, kind: Secret, namespace: web, name: settings",
    );
    up.kubectl().with_input("apply -f -", &subscription);
    let member = up.member("member-1");
    wait_for("the Secret arrives", LIMIT, || {
        member.json("-n web secret settings")
    });
    let (data, keys) = (up.data(), up.folder.path().join("keys.yaml"));
    assert!(shows(&data, VALUE));

    std::fs::write(&keys, KEYS).expect("a file can be written");
    let flag = format!("--encryption-provider-config={}", text(&keys));
    up.stay_here(&["--members", "1", &flag]);
    up.restart();
    let backup = back_up(&up);
    assert!(!shows(&data, VALUE) && !shows(&backup, VALUE));
    up.kill_and(|_| {
        let needs_the_key = |line: &[&str]| {
            let line = [line, &["--data-dir", text(&data)]].concat();
            contains(
                &complaint(&bench, &line),
                &["is encrypted with the key \"first\""],
            );
            assert!(
                run(&bench, &[&line[..], &[&flag]].concat()).status.success(),
                "{line:?}"
            );
        };
        needs_the_key(&["up", "--listen=127.0.0.1:0", "--exit-when-ready"]);
        needs_the_key(&["backup", text(&backup), "--force"]);
        let members = backup.with_file_name("members");
        std::fs::rename(data.join("members"), &members).expect("the member is no part of the hub");
        std::fs::remove_dir_all(&data).expect("the hub can be lost");
        needs_the_key(&["restore", text(&backup)]);
        std::fs::rename(&members, data.join("members")).expect("the member is no part of the hub");
    });
    contains(
        &up.ours(&["get", "secret", "settings", "-n", "web", "-o", "json"]),
        &[VALUE],
    );
    assert!(!shows(&data, VALUE) && !shows(&backup, VALUE));
}
