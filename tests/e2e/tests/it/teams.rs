//! Two Teams share a hub and two members on real Kubernetes. One member pulls, and the hub pushes to the other.

use std::path::PathBuf;
use std::time::Duration;

use e2e::helm::{Charts, object};
use e2e::{Bench, Fleet, Kubectl, Make, Part, Process, Settings, contains, free_ports, tombolo, wait_for};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(120);
const OUTSIDE: &str = "is outside the namespaces of Team \"a\" (team-a, team-a2)";
const MEMBER_RBAC: &str = "Team \"a\" has only its memberRole";

#[test]
fn two_teams_share_a_hub() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let hub = Hub::start(&bench);
    hub.each_team_delivers();
    hub.permissions_hold();
    hub.search_shows_own_objects();
    hub.the_hub_refuses();
    hub.overrides_stay_in_bounds();
    hub.the_members_refuse_alone();
    hub.a_cluster_leaves_the_team();
    hub.people_and_namespaces_leave();
}

struct Hub {
    fleet: Fleet,
    charts: Charts,
    admin: Kubectl,
    members: [Kubectl; 2],
}

impl Hub {
    fn start(bench: &Bench) -> Self {
        let charts = Charts::start(bench, "helm3");
        charts.publish("tenant", "1.0.0", None);
        let settings = Settings {
            prefix: "teams-",
            gates: "AppPusher=true",
            mode: "Pull",
            install: &[],
        };
        let mut fleet = Fleet::start(bench, settings);
        fleet.deployer_flags.push(charts.flag());
        for part in Part::ALL {
            fleet.run(part, &Make::Ours);
        }
        fleet.wait_for_the_hub();
        fleet.wait_for_the_clusters();
        let hub = Self {
            admin: fleet.admin(),
            members: [0, 1].map(|it| fleet.children[it].kubectl()),
            fleet,
            charts,
        };
        let admin = &hub.admin;
        admin.run(&format!(
            r#"patch mcls child-2 -n {} --type=merge -p {{"spec":{{"syncMode":"Push"}}}}"#,
            hub.namespace_of("child-2")
        ));
        admin.run("label mcls -A --all a=yes b=yes");
        for (user, namespace) in [
            ("a", "team-a"),
            ("b", "team-b"),
            ("viewer", "team-a"),
            ("auditor", "default"),
        ] {
            admin.run(&format!("create serviceaccount {user}"));
            let path = hub
                .fleet
                .parent
                .service_account_kubeconfig("default", user, hub.fleet.folder.path());
            std::fs::rename(path, hub.kubeconfig(user)).unwrap();
            hub.kubectl(user)
                .run(&format!("config set-context --current --namespace={namespace}"));
        }
        admin.run("create clusterrolebinding auditor --clusterrole=tombolo:fleet-viewer --serviceaccount=default:auditor");
        for team in ["a", "b"] {
            let account = |name| json!([{"kind": "ServiceAccount", "namespace": "default", "name": name}]);
            let spec = json!({
                "namespaces": [format!("team-{team}"), format!("team-{team}2")], "clusterSelector": {"matchLabels": {team: "yes"}},
                "members": account(team), "viewers": account("viewer"),
            });
            let team = json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Team", "metadata": {"name": team}, "spec": spec});
            admin.with_input("apply -f -", &team.to_string());
        }
        hub
    }

    fn kubeconfig(&self, user: &str) -> PathBuf {
        self.fleet.folder.path().join(format!("{user}.kubeconfig"))
    }

    fn kubectl(&self, user: &str) -> Kubectl {
        self.fleet.bench.kubectl(self.kubeconfig(user))
    }

    fn namespace_of(&self, cluster: &str) -> String {
        self.admin.run(&format!(
            "get mcls -A --field-selector=metadata.name={cluster} -o jsonpath={{..metadata.namespace}}"
        ))
    }

    /// Runs `tombolo` as a user, with `objects` as its `-f` if there are any. Either result has all of its output.
    fn ours(&self, user: &str, line: &str, objects: &[Value]) -> Result<String, String> {
        let mut command = tombolo(&self.fleet.bench, &Vec::from_iter(line.split(' ')));
        command
            .env("KUBECONFIG", self.kubeconfig(user))
            .env("TOMBOLO_KUBECTL", self.fleet.bench.realkube.join("bin/kubectl"));
        if !objects.is_empty() {
            let file = self.fleet.folder.path().join("objects.yaml");
            std::fs::write(
                &file,
                String::from_iter(objects.iter().map(|it| format!("---\n{it}\n"))),
            )
            .unwrap();
            command.arg("-f").arg(file);
        }
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    }

    /// Writes the kubeconfig of the user `USER-in-CLUSTER`.
    fn enter(&self, user: &str, cluster: &str) {
        let kubeconfig = self.kubeconfig(user);
        let line = [
            "kubeconfig",
            cluster,
            "--kubeconfig",
            kubeconfig.to_str().unwrap(),
        ];
        let output = tombolo(&self.fleet.bench, &line).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        std::fs::write(self.kubeconfig(&format!("{user}-in-{cluster}")), output.stdout).unwrap();
    }

    fn chart(&self, name: &str, target: &str) -> Value {
        let spec = json!({"repo": self.charts.url, "chart": "tenant", "version": "1.0.0", "targetNamespace": target});
        object("HelmChart", "team-a", name, &spec)
    }

    /// Waits until the condition messages of an object in team-a, or of a Team, contain all of `expected`.
    fn reports(&self, name: &str, expected: &[&str]) {
        shows(
            &self.admin,
            &format!("-n team-a get {name} -o jsonpath={{.status.conditions[*].message}}"),
            expected,
        );
    }

    /// Creates an object as the member of Team a, as soon as the admission policies allow it.
    fn create(&self, object: &Value) {
        wait_for("the object is admitted", LIMIT, || {
            self.kubectl("a")
                .try_with_input("apply -f -", &object.to_string())
        });
    }

    fn skip_hub_checks(&self, skip: bool) {
        self.admin.run(&format!(
            "annotate --overwrite team a {}={skip}",
            fleet_api::teams::SKIP_HUB_CHECKS
        ));
    }

    fn each_team_delivers(&self) {
        for team in ["a", "b"] {
            self.reports(
                &format!("team/{team}"),
                &["2 of 2 cluster(s): the cluster does not support Teams"],
            );
            let line = format!("apply --subscription app --to {team}=yes");
            self.ours(team, &line, &application(team)).unwrap();
        }
        self.reports(
            "subscription/app",
            &["`tombolo join --teams`", "child-1", "child-2"],
        );
        assert_eq!(self.admin.run("get descriptions -A -o name"), "");
        let rbac = self
            .fleet
            .try_ours(&["join", "--print-rights", "--teams"])
            .unwrap();
        for member in &self.members {
            member.with_input("apply --server-side -f -", &rbac);
        }
        self.ours(
            "a",
            "apply --subscription chart --to a=yes",
            &[self.chart("own", "team-a2")],
        )
        .unwrap();
        self.admin
            .run("wait teams --all --for=condition=Ready --timeout=2m");
        // Nothing provisions volumes here, so the claims stay pending.
        for name in [
            "subscription/app",
            "subscription/chart",
            "subscription/app -n team-b",
        ] {
            self.reports(name, &["2 of 2 cluster(s) have everything applied"]);
        }
    }

    fn permissions_hold(&self) {
        self.enter("a", "child-1");
        self.enter("viewer", "child-1");
        for (user, line, expected) in [
            (
                "a",
                "get --raw /apis/shadow/v1alpha1/namespaces/team-a/secrets/db",
                "password",
            ),
            (
                "a",
                "get --raw /apis/shadow/v1alpha1/namespaces/team-b/secrets/db",
                "Forbidden",
            ),
            ("a", "get subscriptions -n team-b", "Forbidden"),
            ("a", "get manifests -n clusternet-reserved", "Forbidden"),
            ("a", "get secrets -n clusternet-reserved", "Forbidden"),
            (
                "a",
                "create deployment x --image=x -n clusternet-reserved",
                "forbidden",
            ),
            ("a", "label namespace team-a apps.tombolo.io/team-", "Forbidden"),
            ("a", "label team a x=y", "Forbidden"),
            (
                "viewer",
                "get --raw /apis/shadow/v1alpha1/namespaces/team-a/deployments",
                "containers",
            ),
            (
                "viewer",
                "get --raw /apis/shadow/v1alpha1/namespaces/team-a/secrets",
                "Forbidden",
            ),
            ("viewer", "delete subscription app", "Forbidden"),
            ("auditor", "get subscriptions -A -o name", "/app"),
            ("auditor", "get manifests -A", "Forbidden"),
            (
                "a-in-child-1",
                "auth whoami",
                "tombolo:hub:system:serviceaccount:default:a",
            ),
            ("a-in-child-1", "-n team-a get secrets -o name", "secret/db"),
            (
                "a-in-child-1",
                "-n team-a auth can-i get pods --subresource=log",
                "yes",
            ),
            ("a-in-child-1", "-n team-b get secrets", "Forbidden"),
            (
                "a-in-child-1",
                "-n team-a run root --image=x --privileged",
                "violates PodSecurity \"baseline",
            ),
            ("viewer-in-child-1", "-n team-a get deployments -o name", "/web"),
            ("viewer-in-child-1", "-n team-a get secrets", "Forbidden"),
        ] {
            let (Ok(text) | Err(text)) = self.kubectl(user).try_run(line);
            assert!(text.replace(line, "").contains(expected), "{user}: {text}");
        }
        for (line, objects, expected) in [
            ("status", vec![], "team-a"),
            ("explain app", vec![], "child-2"),
            // The request gets as far as the simulated kubelet, which has no logs.
            ("logs --cluster child-1 deployment/web -n team-a", vec![], "logs"),
            (
                "plan --subscription app",
                application("a")[..2].to_vec(),
                "child-2",
            ),
        ] {
            let (Ok(text) | Err(text)) = self.ours("a", line, &objects);
            assert!(
                text.contains(expected) && !text.contains("orbidden") && !text.contains("team-b"),
                "{line}: {text}"
            );
        }
    }

    fn search_shows_own_objects(&self) {
        let (fleet, port) = (&self.fleet, free_ports().to_string());
        let folder = fleet.folder.path();
        let line =
            format!("install --components=search --search-external-name=localhost --search-port={port}");
        let manifests = tombolo(&fleet.bench, &Vec::from_iter(line.split(' ')))
            .output()
            .unwrap()
            .stdout;
        self.admin
            .with_input("apply --server-side -f -", &String::from_utf8(manifests).unwrap());
        let mut command = tombolo(
            &fleet.bench,
            &["search", "--bind-address=127.0.0.1", "--secure-port", &port],
        );
        command
            .arg("--data-dir")
            .arg(folder.join("search"))
            .arg("--kubeconfig");
        command.arg(
            fleet
                .parent
                .service_account_kubeconfig("clusterpedia-system", "tombolo-search", folder),
        );
        let _search = Process::start("search", &mut command, folder);
        for (user, own, other) in [("b", "team-b", "team-a"), ("a", "team-a", "team-b")] {
            let found = wait_for("both clusters are searched", LIMIT, || {
                let found = self.ours(user, "find kind:deployment", &[])?;
                if found.matches(own).count() >= 2 {
                    Ok(found)
                } else {
                    Err(found)
                }
            });
            assert!(!found.contains(other), "{found}");
        }
        self.a_check_sees_only_its_team();
        self.admin.run("delete apiservice v1beta1.clusterpedia.io");
    }

    fn a_check_sees_only_its_team(&self) {
        let apply = |value: &str, query: &str| {
            let spec = json!({"subscription": "checked", "successTime": "1h", "checks": [{"query": query}]});
            let metadata = json!({"namespace": "team-a", "name": "checked"});
            let objects = [
                json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Rollout", "metadata": metadata, "spec": spec}),
                json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"a": value}}),
            ];
            let skipped = usize::from(query.is_empty());
            self.ours(
                "a",
                "apply --subscription checked --to a=yes",
                &objects[skipped..],
            )
        };
        apply("1", "").unwrap();
        shows(
            &self.members[0],
            "-n team-a get configmap checked -o yaml",
            &["a: \"1\""],
        );
        contains(&apply("2", "(bait").unwrap_err(), &["spec.checks[0].query"]);
        for (query, outside) in [
            ("kind:deployment (ns:team-a OR ns:team-b)", "the namespace team-b"),
            ("kind:deployment ns:kube-*", "the namespace kube-*"),
            ("kind:node", "the cluster-scoped resource nodes"),
        ] {
            apply("2", query).unwrap();
            self.reports("rollout/checked", &[outside, "its Team can search only"]);
        }
        apply("2", "kind:deployment ns:team-* name:bait").unwrap();
        shows(
            &self.members[0],
            "-n team-a get configmap checked -o yaml",
            &["a: \"2\""],
        );
        for namespace in ["team-b", "team-a"] {
            self.members[0].run(&format!(
                "-n {namespace} create deployment bait --image=bait --replicas=0"
            ));
        }
        self.reports(
            "rollout/checked",
            &["Deployment team-a/bait matched", "1 object(s)"],
        );
        self.members[0].run("delete deployments -A -l app=bait");
        self.ours("a", "delete --subscription checked", &[]).unwrap();
    }

    fn the_hub_refuses(&self) {
        let clusters = "is outside the clusterSelector of Team \"a\" (a=yes)";
        let mut pull_secret = self.chart("x", "team-a");
        pull_secret["spec"]["chartPullSecret"] = json!({"namespace": "team-b", "name": "x"});
        for (object, expected) in [
            (
                subscription("x", "yes", "Secret", "team-b/db"),
                ["Secret team-b/db", OUTSIDE],
            ),
            (
                subscription("x", "yes", "Namespace", "team-b"),
                ["Namespace team-b", OUTSIDE],
            ),
            (subscription("x", "no", "Secret", "team-a/db"), ["a=no", clusters]),
            (self.chart("x", "team-b"), ["targetNamespace: team-b", OUTSIDE]),
            (pull_secret, ["chartPullSecret.namespace: team-b", OUTSIDE]),
        ] {
            contains(
                &self
                    .kubectl("a")
                    .try_with_input("create -f -", &object.to_string())
                    .unwrap_err(),
                &expected,
            );
        }
        let binding = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
            "metadata": {"name": "more", "annotations": {"apps.clusternet.io/skip-validating": "true"}},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        });
        for (line, objects, bound) in [
            (
                "apply --subscription x --to a=no",
                application("a"),
                "clusterSelector",
            ),
            ("apply --subscription x --to a=yes", application("b"), OUTSIDE),
            ("apply", vec![binding], "memberRole"),
        ] {
            contains(
                &self.ours("a", line, &objects).unwrap_err(),
                &["Team \"a\"", bound],
            );
        }
    }

    fn overrides_stay_in_bounds(&self) {
        self.admin
            .run("create clusterrole overrides --verb=* --resource=localizations,globalizations");
        self.admin
            .run("create clusterrolebinding overrides --clusterrole=overrides --serviceaccount=default:a");
        self.create(&moving("Globalization", "", "team-a/web"));
        self.reports(
            "subscription/app",
            &["Deployment kube-system/web, but no override may move or rename an object of Team \"a\""],
        );
        for (kind, namespace) in [
            ("Globalization", String::new()),
            ("Localization", self.namespace_of("child-1")),
        ] {
            let refusal = self
                .kubectl("a")
                .try_with_input("apply -f -", &moving(kind, &namespace, "team-b/web").to_string());
            contains(&refusal.unwrap_err(), &["Deployment team-b/web", OUTSIDE]);
        }
    }

    fn the_members_refuse_alone(&self) {
        self.skip_hub_checks(true);
        self.create(&subscription("borrow", "yes", "Secret", "team-b/db"));
        for (name, target) in [("target", "team-b"), ("read", "team-a"), ("write", "team-a")] {
            self.create(&self.chart(name, target));
            self.create(&subscription(name, "yes", "HelmChart", &format!("team-a/{name}")));
        }
        for name in ["app", "borrow", "target", "read", "write"] {
            // Helm's errors differ between clusters, so each Description is checked.
            let line = format!(
                "get descriptions -A -l {}={name} -o jsonpath={{.items[*].status.reason}}",
                fleet_api::labels::SUBSCRIPTION_NAME
            );
            wait_for("both members refuse it", LIMIT, || {
                let reasons = self.admin.try_run(&line)?;
                (reasons.matches(MEMBER_RBAC).count() == 2)
                    .then_some(())
                    .ok_or(format!("{name}: {reasons}"))
            });
        }
        for member in &self.members {
            assert_eq!(member.run("get deployments -n kube-system -o name"), "");
            assert_eq!(
                member.run("get pvc -A -o jsonpath={.items[*].metadata.name}"),
                "data own data"
            );
        }
        // These exist now, so it is rendering that refuses them.
        self.skip_hub_checks(false);
        self.reports("subscription/borrow", &["Secret team-b/db", OUTSIDE]);
        self.reports(
            "subscription/target",
            &["spec.targetNamespace \"team-b\"", OUTSIDE],
        );
        // The other Team's feed does not keep this one from deleting its Secret.
        self.ours("b", "apply --subscription app --yes", &application("b")[1..])
            .unwrap();
        self.ours("b", "delete secret db", &[]).unwrap();
        shows(
            &self.admin,
            "get --raw /apis/shadow/v1alpha1/namespaces/team-b/secrets/db",
            &["NotFound"],
        );
        for member in &self.members {
            shows(member, "-n team-b get secret db", &["NotFound"]);
        }
        self.kubectl("a").run("delete globalization move");
        self.kubectl("a")
            .run("delete subscriptions borrow target read write --timeout=2m");
        self.reports("subscription/app", &["2 of 2 cluster(s) have everything applied"]);
    }

    fn a_cluster_leaves_the_team(&self) {
        let (member, namespace) = (&self.members[1], self.namespace_of("child-2"));
        let claims = "get pvc -A -o jsonpath={..metadata.uid}{..metadata.deletionTimestamp}";
        let before = member.run(claims);
        self.enter("a", "child-2");
        for others in ["", " --subscription team-b/app"] {
            self.ours("a", &format!("clusters pause child-2{others}"), &[])
                .unwrap_err();
        }
        // The Team's pauses must not delay its revocation.
        for own in ["app", "chart"] {
            self.ours("a", &format!("clusters pause child-2 --subscription {own}"), &[])
                .unwrap();
        }
        self.admin
            .run(&format!("label mcls child-2 -n {namespace} --overwrite a=no"));
        self.admin.run(&format!(
            "wait --for=delete descriptions -n {namespace} -l {}=a --timeout=2m",
            fleet_api::teams::LABEL
        ));
        for gone in [
            "-n team-a get deployment web",
            "-n team-a2 get secret sh.helm.release.v1.own.v1",
            "-n tombolo-teams get serviceaccount a",
        ] {
            shows(member, gone, &["NotFound"]);
        }
        assert_eq!(member.run(claims), before);
        shows(&self.kubectl("a-in-child-2"), "-n team-a get pvc", &["Forbidden"]);
        let explained = self.fleet.try_ours(&["explain", "team-a/app"]).unwrap();
        contains(&explained, &["outside the clusterSelector of Team \"a\""]);

        self.skip_hub_checks(true);
        self.create(&subscription("wide", "no", "Secret", "team-a/db"));
        self.reports("subscription/wide", &[MEMBER_RBAC]);
        self.kubectl("a").run("delete subscription wide --timeout=2m");
        self.skip_hub_checks(false);
    }

    fn people_and_namespaces_leave(&self) {
        let (admin, member) = (&self.admin, &self.members[0]);
        let viewer = "-n team-a auth can-i list pods --as=tombolo:hub:system:serviceaccount:default:viewer";
        assert!(member.try_run(viewer).is_ok());
        admin.run(r#"patch team a --type=merge -p {"spec":{"viewers":null,"namespaces":["team-a"]}}"#);
        shows(&self.kubectl("viewer"), "get subscriptions", &["Forbidden"]);
        shows(
            &self.kubectl("viewer-in-child-1"),
            "-n team-a get pods",
            &["Forbidden"],
        );
        shows(
            &self.kubectl("a-in-child-1"),
            "-n team-a2 get pods",
            &["Forbidden"],
        );
        self.reports(
            "subscription/chart",
            &["\"team-a2\" is outside the namespaces of Team \"a\" (team-a)"],
        );

        admin.run("delete team a");
        self.reports("subscription/app", &["left Team \"a\" and is frozen"]);
        shows(&self.kubectl("a"), "get subscriptions", &["Forbidden"]);
        shows(member, "-n tombolo-teams get serviceaccount a", &["NotFound"]);
        member.run("-n team-a get deployment/web secret/db");
        admin.run("-n team-a delete subscriptions --all --timeout=2m");
        for (namespace, claim) in [("team-a", "data"), ("team-a2", "own")] {
            let remaining = member.run(&format!("-n {namespace} get deployments,secrets,pvc -o name"));
            assert_eq!(remaining.trim(), format!("persistentvolumeclaim/{claim}"));
        }
    }
}

/// Waits until kubectl's output or error contains all of `expected`.
fn shows(kubectl: &Kubectl, line: &str, expected: &[&str]) {
    wait_for(&format!("`{line}` shows {expected:?}"), LIMIT, || {
        let (Ok(text) | Err(text)) = kubectl.try_run(line);
        expected
            .iter()
            .all(|it| text.contains(it))
            .then_some(())
            .ok_or(text)
    });
}

fn application(team: &str) -> Vec<Value> {
    let metadata = |name| json!({"namespace": format!("team-{team}"), "name": name});
    let pod = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": "web"}]}});
    vec![
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata("db"), "stringData": {"password": team}}),
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata("data"),
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
        }),
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata("web"),
            "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": pod},
        }),
    ]
}

fn feed(kind: &str, key: &str) -> Value {
    let version = match kind {
        "HelmChart" => "apps.clusternet.io/v1alpha1",
        "Deployment" => "apps/v1",
        _ => "v1",
    };
    match key.split_once('/') {
        Some((namespace, name)) => {
            json!({"apiVersion": version, "kind": kind, "namespace": namespace, "name": name})
        }
        None => json!({"apiVersion": version, "kind": kind, "name": key}),
    }
}

/// A Subscription of Team a with one feed, for the clusters whose label `a` has the value `label`.
fn subscription(name: &str, label: &str, kind: &str, key: &str) -> Value {
    let spec = json!({"subscribers": [{"clusterAffinity": {"matchLabels": {"a": label}}}], "feeds": [feed(kind, key)]});
    object("Subscription", "team-a", name, &spec)
}

/// An override that moves a Deployment to kube-system.
fn moving(kind: &str, namespace: &str, deployment: &str) -> Value {
    let patch = json!({"name": "move", "type": "MergePatch", "value": "metadata: {namespace: kube-system}"});
    let spec =
        json!({"overridePolicy": "ApplyNow", "feed": feed("Deployment", deployment), "overrides": [patch]});
    object(kind, namespace, "move", &spec)
}
