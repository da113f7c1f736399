//! Templates through the shadow API, with an unmodified kubectl and with our own command line; what becomes of them in
//! the members, and the way into those.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use e2e::{Bench, Kubectl, Process, Templates, Up, contains, vault, wait_for};
use fleet_api::entry::{self, Entry};

use crate::embedded::applies;

#[test]
fn an_unmodified_kubectl_works_on_templates() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(&bench, &["--members", "1"]);
    let templates = Templates::start(&bench, &up.data().join("kubeconfig"), up.folder.path());
    let kubectl = templates.kubectl();
    // Namespaces of templates need not exist.
    kubectl.run("-n shop create deployment web --image=nginx:1 --replicas=2");
    contains(
        &kubectl.run("-n shop get deployments"),
        &["NAME", "READY", "UP-TO-DATE", "web"],
    );
    contains(
        &kubectl.run("get deploy -A -o wide"),
        &["NAMESPACE", "shop", "CONTAINERS", "nginx:1"],
    );
    kubectl.run("-n shop scale deployment web --replicas=3");
    contains(
        &kubectl.run("-n shop get deployment web --subresource=scale"),
        &["DESIRED", "3"],
    );
    kubectl.run("-n shop label deployment web tier=front");
    kubectl.run("-n shop annotate deployment web note=kept");
    contains(&kubectl.run("-n shop get deploy -l tier=front -o name"), &["web"]);
    kubectl.run("-n shop set image deployment/web nginx=nginx:2");
    kubectl.run("-n shop patch deployment web --type=json -p '[{\"op\":\"replace\",\"path\":\"/spec/replicas\",\"value\":5}]'");
    kubectl.run("-n shop patch deployment web --type=merge -p '{\"spec\":{\"paused\":true}}'");
    contains(
        &kubectl.run("-n shop get deployment web -o jsonpath={.spec.replicas},{.spec.paused}"),
        &["5,true"],
    );
    contains(
        &kubectl.run("explain deployment.spec.strategy"),
        &["rollingUpdate"],
    );
    contains(
        &kubectl.run("-n shop describe deployment web"),
        &["tier=front", "nginx:2"],
    );
    applies(kubectl, "shop", "settings");
    applies_two_protocols(kubectl);
    edits(&up, &bench);
    kubectl.run("-n shop delete deployment web");
    kubectl.run("-n shop delete cm --all");
    assert_eq!(kubectl.run("-n shop get cm -o name"), "");
    assert_eq!(
        up.kubectl().run("get deploy,cm -n shop -o name"),
        "",
        "nothing of it ever ran"
    );
    contains(
        &up.kubectl().run("get --raw /metrics"),
        &["clusternet_socket_connections_count 1"],
    );
}

/// kubectl's strategic merge patch identifies ports by their number alone.
fn applies_two_protocols(kubectl: &Kubectl) {
    for protocols in ["UDP", "UDP TCP", "TCP UDP", "TCP", "UDP SCTP TCP"] {
        let port = |protocol: &str| {
            format!(
                "{{name: {}, port: 514, protocol: {protocol}}}",
                protocol.to_lowercase()
            )
        };
        let ports = protocols.split(' ').map(port).collect::<Vec<_>>().join(", ");
        let service = format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: syslog}}\nspec: {{ports: [{ports}]}}\n"
        );
        kubectl.with_input("apply -f -", &service);
        kubectl.with_input("diff -f -", &service);
        assert_eq!(
            kubectl.run("get service syslog -o jsonpath={.spec.ports[*].protocol}"),
            protocols
        );
    }
}

/// Our own command line, as a plug-in of kubectl.
fn edits(up: &Up, bench: &Bench) {
    let editor = "sed -i 's/colour: green/colour: black/'";
    contains(
        &up.ours(&["edit", "cm/settings", "-n", "shop", "--editor", editor]),
        &["configmap/settings edited"],
    );
    contains(
        &up.ours(&["edit", "cm/settings", "-n", "shop", "--editor", "true"]),
        &["unchanged"],
    );
    contains(
        &up.ours(&["create", "configmap", "made", "-n", "shop", "--from-literal=a=b"]),
        &["configmap/made created"],
    );
    contains(
        &up.ours(&["version"]),
        &["Client Version", "Server Version: v1.34"],
    );
    let plugins = up.folder.path().join("plugins");
    std::fs::create_dir(&plugins).expect("a folder");
    std::os::unix::fs::symlink(&bench.binary, plugins.join("kubectl-tombolo")).expect("a link");
    let path = std::env::var("PATH").unwrap_or_default();
    let output = bench
        .kubectl_command()
        .args(["tombolo", "get", "cm", "-n", "shop"])
        .env("PATH", format!("{}:{path}", plugins.display()))
        .env("KUBECONFIG", up.data().join("kubeconfig"))
        .output()
        .expect("kubectl starts");
    contains(
        &String::from_utf8_lossy(&output.stdout),
        &["DATA", "settings", "made"],
    );
}

#[test]
fn templates_reach_a_member_and_its_pods_are_reached() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(&bench, &["--members=1", "--without=search,pools,console"]);
    pods_of_a_member_are_reached_through_the_hub(&up, &bench);
    large_objects_and_secrets_arrive_and_secrets_are_sealed_on_their_way(&up);
    a_template_needs_the_permissions_of_its_object_and_no_admission(&up);
    // Last, because it deletes all templates.
    templates_of_any_name_and_kind_are_rendered_overridden_and_protected(&up);
}

fn pods_of_a_member_are_reached_through_the_hub(up: &Up, bench: &Bench) {
    let member = up.member("member-1");
    member.run("create deployment web --image=nginx:1 --port=80");
    member.run("rollout status deployment/web --timeout=20s");
    let pod = member.run("get pods -o jsonpath={.items[0].metadata.name}");
    contains(&member.run(&format!("exec {pod} -- hostname")), &[&pod]);
    contains(
        &member.with_input(&format!("exec -i {pod} -- cat"), "typed"),
        &["typed"],
    );
    contains(
        &member
            .try_run(&format!("exec {pod} -- false"))
            .expect_err("it fails"),
        &["exit code 1"],
    );
    contains(&member.run(&format!("logs {pod}")), &["simulated by tombolo"]);
    contains(
        &up.ours(&[
            "exec",
            "--cluster",
            "member-1",
            "-n",
            "default",
            &pod,
            "--",
            "echo",
            "hi",
        ]),
        &["hi"],
    );
    contains(
        &up.ours(&["logs", "--cluster", "member-1", "-n", "default", &pod]),
        &["simulated by tombolo"],
    );
    contains(&member.run("explain pod.spec.containers"), &["image"]);
    // As kubectl did it before 1.31.
    let output = bench
        .kubectl_command()
        .arg("--kubeconfig")
        .arg(up.folder.path().join("member-1.kubeconfig"))
        .args(["exec", &pod, "--", "echo", "by SPDY"])
        .env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", "false")
        .output()
        .expect("kubectl starts");
    contains(&String::from_utf8_lossy(&output.stdout), &["by SPDY"]);
    forwards(up, bench, &pod);
    follows(up, bench, &pod);
    attaches(&member);
}

/// kubectl in the background, on the member.
fn in_background(up: &Up, bench: &Bench, name: &str, words: &[&str]) -> Process {
    let mut command = bench.kubectl_command();
    command
        .arg("--kubeconfig")
        .arg(up.folder.path().join("member-1.kubeconfig"))
        .args(words);
    Process::start(name, &mut command, up.folder.path())
}

fn forwards(up: &Up, bench: &Bench, pod: &str) {
    let forward = in_background(up, bench, "forward", &["port-forward", pod, ":80"]);
    let port: u16 = wait_for("kubectl listens", Duration::from_secs(20), || {
        let output = forward.output();
        let address = output
            .lines()
            .find_map(|line| line.strip_prefix("Forwarding from 127.0.0.1:"));
        let port = address.and_then(|rest| rest.split(' ').next()?.parse().ok());
        port.ok_or(output)
    });
    for _ in 0..2 {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("kubectl listens");
        stream
            .write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
            .expect("an open connection");
        let mut page = String::new();
        stream.read_to_string(&mut page).expect("a page");
        contains(&page, &["200 OK", "port 80: simulated by tombolo"]);
    }
}

/// What is run for its output prints it, ends, and is gone.
fn attaches(member: &Kubectl) {
    for (options, command, input, says) in [
        ("-i --rm", "echo hi", "", "hi"),
        ("-i --rm --restart=Never", "echo hi", "", "hi"),
        ("-i --rm", "cat", "typed", "typed"),
    ] {
        let run = format!("run once {options} --image=busybox -- {command}");
        contains(&member.with_input(&run, input), &[says, "pod \"once\" deleted"]);
        // kubectl does not wait for it, and a bound pod stays until its kubelet lets it go.
        wait_for("the pod is gone", Duration::from_secs(60), || {
            let left = member.try_run("get pod once --ignore-not-found")?;
            left.is_empty().then_some(()).ok_or(left)
        });
    }
    contains(&member.run("get pods"), &["web-"]);
    member.try_run("get pod once").expect_err("it is gone");
}

fn follows(up: &Up, bench: &Bench, pod: &str) {
    let logs = in_background(up, bench, "logs", &["logs", "-f", pod]);
    wait_for("the log goes on", Duration::from_secs(20), || {
        let output = logs.output();
        if output.contains("still simulated") {
            Ok(())
        } else {
            Err(output)
        }
    });
}

/// Three ConfigMaps that do not fit into one object together, and a Secret that nobody on the parent is to read in what
/// is made of it.
fn large_objects_and_secrets_arrive_and_secrets_are_sealed_on_their_way(up: &Up) {
    let kubectl = up.kubectl();
    let file = up.folder.path().join("vault.yaml");
    std::fs::write(&file, vault::templates()).expect("a file can be written");
    contains(
        &up.ours(&["create", "-f", &file.display().to_string()]),
        &["created"],
    );
    kubectl.with_input("apply -f -", &vault::subscription());
    let member = up.member("member-1");
    wait_for("everything arrives", Duration::from_secs(60), || {
        vault::arrived(&member)
    });
    vault::check_hidden(&kubectl);
    wait_for("the Subscription says so", Duration::from_secs(30), || {
        let subscription = kubectl.json("subscription vault")?;
        let conditions = subscription["status"]["conditions"].to_string();
        if conditions.contains("1 of 1 cluster(s) have everything available") {
            Ok(())
        } else {
            Err(conditions)
        }
    });
    kubectl.run("delete subscription vault --timeout=30s");
    let gone = member.try_run("-n vault get configmap a");
    contains(&gone.expect_err("it is gone"), &["not found"]);
}

/// The hub's admission does not judge a template, but its RBAC still judges the author.
fn a_template_needs_the_permissions_of_its_object_and_no_admission(up: &Up) {
    let admin = up.kubectl();
    let rules = r#"[{apiGroups: [shadow], resources: ["*"], verbs: [get, create]},
        {apiGroups: ["", rbac.authorization.k8s.io], resources: [pods, roles, rolebindings], verbs: [create]}]"#;
    let rbac = "apiVersion: rbac.authorization.k8s.io/v1";
    admin.with_input(
        "create -f -",
        &format!("{rbac}\nkind: ClusterRole\nmetadata: {{name: author}}\nrules: {rules}"),
    );
    admin.run("create clusterrolebinding author --clusterrole=author --user=ann");
    admin.run("label namespace clusternet-reserved pod-security.kubernetes.io/enforce=restricted");
    let templates = Templates::start(&up.bench, &up.data().join("kubeconfig"), up.folder.path());
    let as_ann = |line: &str| templates.kubectl().try_run(&format!("--as=ann -n shop {line}"));
    wait_for("ann may write templates", Duration::from_secs(20), || {
        as_ann("run root --image=i --privileged")
    });
    as_ann("create role starter --verb=create --resource=pods").expect("ann holds that permission");
    as_ann("create rolebinding starter --role=starter --user=bob").expect("the role is a template");
    templates
        .kubectl()
        .run("-n shop create role reader --verb=get --resource=secrets");
    for (line, refusal) in [
        ("create configmap a", "cannot create resource \"configmaps\""),
        (
            "create role spy --verb=get --resource=secrets",
            "not currently held",
        ),
        (
            "create rolebinding spy --role=reader --user=ann",
            "not currently held",
        ),
        (
            "create rolebinding root --clusterrole=cluster-admin --user=ann",
            "not currently held",
        ),
    ] {
        contains(&as_ann(line).expect_err(line), &[refusal]);
    }
}

/// Feeds, overrides and feed protection tell apart kinds that share a name, and find names that no label can hold.
fn templates_of_any_name_and_kind_are_rendered_overridden_and_protected(up: &Up) {
    let hub = up.kubectl();
    let (mut documents, mut feeds) = (Vec::new(), Vec::new());
    let mut add = |api_version: &str, kind: &str, identity: &str, rest: &str| {
        documents.push(format!(
            "apiVersion: {api_version}\nkind: {kind}\nmetadata: {{{identity}}}\n{rest}"
        ));
        feeds.push(format!("{{apiVersion: {api_version}, kind: {kind}, {identity}}}"));
    };
    let groups = ["mesh.example", "routes.example"];
    for group in groups {
        let spec = format!(
            "spec: {{group: {group}, scope: Namespaced, names: {{kind: Gateway, plural: gateways}}, versions: [{{name: v1,
              served: true, storage: true, schema: {{openAPIV3Schema: {{type: object, properties: {{class: {{type: string}}}}}}}}}}]}}"
        );
        add(
            "apiextensions.k8s.io/v1",
            "CustomResourceDefinition",
            &format!("name: gateways.{group}"),
            &spec,
        );
        add(
            &format!("{group}/v1"),
            "Gateway",
            "name: edge, namespace: default",
            "class: plain",
        );
    }
    let long = "c".repeat(80);
    add(
        "v1",
        "ConfigMap",
        &format!("name: {long}, namespace: default"),
        "",
    );
    add(
        "rbac.authorization.k8s.io/v1",
        "Role",
        "name: 'team:viewer', namespace: default",
        "",
    );
    let file = up.folder.path().join("app.yaml");
    std::fs::write(&file, documents.join("\n---\n")).expect("a file can be written");
    up.ours(&["apply", "-f", &file.display().to_string()]);
    let fleet = |kind: &str, name: &str, spec: &str| {
        let object = format!(
            "apiVersion: apps.clusternet.io/v1alpha1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {spec}"
        );
        hub.with_input("apply -f -", &object);
    };
    for (name, feed) in [("gateway", &feeds[3]), ("role", &feeds[5])] {
        let patch = "{name: tier, type: MergePatch, value: 'metadata: {labels: {tier: gold}}'}";
        fleet(
            "Globalization",
            name,
            &format!("{{feed: {feed}, overrides: [{patch}]}}"),
        );
    }
    fleet(
        "Subscription",
        "app",
        &format!(
            "{{subscribers: [{{clusterAffinity: {{}}}}], feeds: [{}]}}",
            feeds.join(", ")
        ),
    );
    // A simulated member's agent may not create CRDs, so the Description is what is checked.
    wait_for(
        "the overrides reach their feeds only",
        Duration::from_secs(60),
        || {
            let descriptions = hub.json("descriptions -A")?;
            let tier = |entry| match entry {
                Entry::Object(object) => object["metadata"]["labels"]["tier"]
                    .as_str()
                    .unwrap_or("-")
                    .to_owned(),
                Entry::Reference(_) | Entry::Sealed(_) => "?".to_owned(),
            };
            let tiers: Vec<String> = entry::entries(&descriptions["items"][0]).map(tier).collect();
            (tiers.join(" ") == "- - - gold - gold")
                .then_some(())
                .ok_or(tiers.join(" "))
        },
    );
    hub.run("-n clusternet-reserved delete manifests --all --wait=false");
    wait_for("every template is protected", Duration::from_secs(30), || {
        let manifests =
            hub.run("-n clusternet-reserved get manifests -o jsonpath={.items[*].metadata.annotations}");
        (manifests.matches("feed-protection").count() == feeds.len())
            .then_some(())
            .ok_or(manifests)
    });
}
