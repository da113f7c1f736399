//! kubectl through a pool leader and its follower, in front of a real kube-apiserver with the node authorizer.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};

use e2e::{Bench, ControlPlane, Kubectl, Process, contains, free_ports, tombolo};
use serde_json::{Value, json};

use super::wait_until;

const OBJECTS: &str = r#"
{apiVersion: v1, kind: ServiceAccount, metadata: {name: default}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings, labels: {app: web}}, data: {k: v}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web}, spec: {nodeName: edge-2, containers: [{name: c, image: i, envFrom: [{secretRef: {name: password}}]}]}}
---
{apiVersion: v1, kind: Secret, metadata: {name: password}, immutable: true, stringData: {p: one}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: leader-hub-site, namespace: kube-system, labels: {openyurt.io/configmap-name: leader-hub-site}}
data: {leaders: edge-1/127.0.0.1, pool-scoped-metadata: /v1/services, enable-leader-election: "true"}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: mice.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Mouse, plural: mice}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {size: {type: integer}}}}}
"#;

/// A node's link to the API server: a TCP relay. `None` while it is cut.
struct Link(Arc<Mutex<Option<Vec<TcpStream>>>>);

impl Link {
    fn open(port: u16, server: String) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let link = Self(Arc::new(Mutex::new(Some(Vec::new()))));
        let connections = link.0.clone();
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                if let Some(open) = &mut *connections.lock().unwrap()
                    && let Ok(far) = TcpStream::connect(&server)
                {
                    for (from, to) in [(&near, &far), (&far, &near)] {
                        let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                        std::thread::spawn(move || {
                            (std::io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both))
                        });
                    }
                    open.push(near);
                }
            }
        });
        link
    }

    fn cut(&self) {
        for connection in self.0.lock().unwrap().take().into_iter().flatten() {
            drop(connection.shutdown(Shutdown::Both));
        }
    }

    fn restore(&self) {
        *self.0.lock().unwrap() = Some(Vec::new());
    }
}

/// The node `edge-N` at 127.0.0.N, with its certificates in place.
struct Node<'a> {
    bench: &'a Bench,
    folder: PathBuf,
    port: u16,
    line: String,
    link: Link,
    process: Option<Process>,
}

impl<'a> Node<'a> {
    fn start(bench: &'a Bench, plane: &ControlPlane, parent: &Path, number: u8, pool_port: u16) -> Self {
        let (name, port) = (format!("edge-{number}"), free_ports());
        let folder = parent.join(&name);
        std::fs::create_dir_all(folder.join("root/pki")).unwrap();
        std::fs::copy(plane.ca(), folder.join("ca.crt")).unwrap();
        for (file, usage) in [
            ("client.pem", "clientAuth"),
            ("root/pki/yurthub-server-current.pem", "serverAuth"),
        ] {
            let script = format!(
                "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key \
                 -subj /O=system:nodes/CN=system:node:{name} | openssl x509 -req -CA ca.crt -CAkey \"$0\" -days 30 \
                 -set_serial $RANDOM -out crt -extfile <(echo extendedKeyUsage={usage}; \
                 echo subjectAltName=IP:127.0.0.1,IP:127.0.0.{number}) && cat crt key > {file}"
            );
            let mut bash = Command::new("bash");
            bash.args(["-c", &script]).arg(plane.ca().with_extension("key"));
            let output = bash.current_dir(&folder).output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
        let line = format!(
            "edge --kubeconfig node --node-name {name} --node-ip 127.0.0.{number} --nodepool-name site --enable-dummy-if=false \
             --root-dir root --disk-cache-path cache --heartbeat-interval-seconds 1 --proxy-port {port} --serve-port {} \
             --proxy-secure-port {} --multiplexer-port {pool_port}",
            port + 1,
            port + 2,
        );
        let link = Link::open(port + 3, plane.url().replace("https://", ""));
        let mut node = Self {
            bench,
            folder,
            port,
            line,
            link,
            process: None,
        };
        let user = json!({"client-certificate": "client.pem", "client-key": "client.pem"});
        node.kubectl("node", &format!("https://127.0.0.1:{}", port + 3), user);
        node.restart();
        node
    }

    fn restart(&mut self) {
        if let Some(process) = &mut self.process {
            assert!(process.stop(super::PATIENCE).unwrap().success());
        }
        let mut command = tombolo(self.bench, &self.line.split_whitespace().collect::<Vec<_>>());
        self.process = Some(Process::start(
            "edge",
            command.current_dir(&self.folder),
            &self.folder,
        ));
        self.wait_for_status("Queued writes");
    }

    /// A kubectl with a new kubeconfig and an empty discovery cache.
    fn kubectl(&self, name: &str, server: &str, user: Value) -> Kubectl {
        let cluster = json!({"server": server, "certificate-authority": "ca.crt"});
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "c", "users": [{"name": "c", "user": user}],
            "clusters": [{"name": "c", "cluster": cluster}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}],
        });
        std::fs::write(self.folder.join(name), config.to_string()).unwrap();
        let cache = self.folder.join(format!("{name}.cache"));
        Kubectl::new(
            self.bench.realkube.join("bin/kubectl"),
            self.folder.join(name),
            &cache,
        )
    }

    fn as_kubelet(&self, name: &str) -> Kubectl {
        self.kubectl(name, &format!("http://127.0.0.1:{}", self.port), json!({}))
    }

    fn as_pod(&self, name: &str, token: &str) -> Kubectl {
        self.kubectl(
            name,
            &format!("https://127.0.0.1:{}", self.port + 2),
            json!({"token": token.trim()}),
        )
    }

    fn wait_for_status(&self, wanted: &str) -> String {
        wait_until("the proxy's status", wanted, || {
            let mut command = tombolo(
                self.bench,
                &["edge", "status", "--serve-port", &(self.port + 1).to_string()],
            );
            let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
            Ok(output.split_whitespace().collect::<Vec<_>>().join(" "))
        })
    }
}

#[test]
fn kubectl_sees_the_same_through_the_proxy_online_offline_and_through_a_leader() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let (plane, folder) = (
        ControlPlane::start(&bench, "edge-clients", "api kwok"),
        tempfile::tempdir().unwrap(),
    );
    let admin = plane.kubectl();
    admin.with_input("apply -f -", OBJECTS);
    admin.run("create clusterrole edge --verb get,list,watch --resource configmaps");
    admin.run("create clusterrolebinding edge --clusterrole edge --group system:nodes");
    admin.run("create clusterrolebinding app --clusterrole cluster-admin --serviceaccount default:default");
    admin.wait_until_served(&["mice.example.com"]);
    admin.with_input(
        "apply -f -",
        "{apiVersion: example.com/v1, kind: Mouse, metadata: {name: m}, size: 3}",
    );
    let pool_port = free_ports();
    let mut leader = Node::start(&bench, &plane, folder.path(), 1, pool_port);
    let mut node = Node::start(&bench, &plane, folder.path(), 2, pool_port);
    let request_token = format!(
        "create token default --bound-object-kind Pod --bound-object-name web --bound-object-uid {}",
        admin.run("get pod web -o jsonpath={.metadata.uid}")
    );
    let kubelet = node.as_kubelet("kubelet");
    let pod = node.as_pod("pod", &kubelet.run(&request_token));
    kubelet.run("get pods -A --field-selector spec.nodeName=edge-2");

    let reads = [
        "get configmaps,services,mice -A -o yaml --chunk-size 1",
        "get configmap settings -o json",
        "get configmaps -l app=web -o name",
        "describe configmap settings",
        "api-resources",
        "explain mice.size",
        "version",
    ];
    let read_all = |kubectl: &Kubectl| reads.map(|line| kubectl.run(line));
    let direct = read_all(&admin);
    assert_eq!(read_all(&pod), direct);
    run_a_command(&plane, &pod);

    // kubectl does not start a watch again, so whatever it prints came over one.
    let mut command = bench.kubectl_command();
    command.arg("--kubeconfig").arg(node.folder.join("pod"));
    let watch = Process::start(
        "watch",
        command.args(["get", "services", "--watch"]),
        folder.path(),
    );
    wait_until("the watch starts", "kubernetes", || Ok(watch.output()));
    let create = |name: &str| admin.run(&format!("create service clusterip {name} --tcp 80"));
    node.wait_for_status("Pool leader: edge-1");
    node.link.cut();
    node.wait_for_status("offline since");
    create("from-the-leader");
    wait_until(
        "the leader serves a follower that is offline",
        "from-the-leader",
        || Ok(watch.output()),
    );
    drop(leader.process.take());
    create("from-the-cloud");
    node.link.restore();
    wait_until("the cloud replaces a dead leader", "from-the-cloud", || {
        Ok(watch.output())
    });
    admin.run("delete service from-the-leader from-the-cloud");
    wait_until("the deletions arrive", "true", || {
        Ok((watch.output().matches("from-the").count() == 4).to_string())
    });

    assert_eq!(
        watch.output().matches("CLUSTER-IP").count(),
        1,
        "{}",
        watch.output()
    );

    node.link.cut();
    node.restart();
    node.wait_for_status("offline since");
    let pod = node.as_pod("restarted-pod", &kubelet.run(&request_token));
    assert_eq!(read_all(&pod), direct);
    contains(&pod.run("get configmaps"), &["DATA", "settings"]);
    assert_eq!(kubelet.run("get secret password -o jsonpath={.data.p}"), "b25l");
    contains(
        &kubelet.try_run("get mice").unwrap_err(),
        &["not stored on this node"],
    );
    contains(
        &pod.try_run("create configmap new").unwrap_err(),
        &["unreachable"],
    );
    queue_and_replay(&admin, &node, &kubelet);
    contains(
        &pod.run("auth whoami"),
        &["system:serviceaccount:default:default", "web"],
    );
    restore_etcd(&plane, &node, &kubelet);
}

/// A status and an Event are written offline, and reach the cloud when the link returns.
fn queue_and_replay(admin: &Kubectl, node: &Node<'_>, kubelet: &Kubectl) {
    kubelet.run(r#"patch pod web --subresource status -p '{"status":{"message":"offline"}}'"#);
    let event = "{apiVersion: v1, kind: Event, metadata: {name: e}, involvedObject: {namespace: default}, reason: Queued}";
    kubelet.with_input("create --validate=false -f -", event);
    node.wait_for_status("Queued writes: 2");

    node.link.restore();
    node.wait_for_status("Queued writes: 0");
    assert_eq!(admin.run("get pod web -o jsonpath={.status.message}"), "offline");
    assert_eq!(admin.run("get event e -o jsonpath={.reason}"), "Queued");
}

/// The mirror follows a restored cloud that has passed the node's resourceVersion before the node returns.
fn restore_etcd(plane: &ControlPlane, node: &Node<'_>, kubelet: &Kubectl) {
    let (admin, backup) = (plane.kubectl(), node.folder.join("etcd-backup"));
    let create = |name: &str| {
        admin.run(&format!(
            "create service clusterip {name} --tcp 80 -o jsonpath={{..resourceVersion}}"
        ))
    };
    let has = |wanted: &str| {
        e2e::wait_for("the mirror has the cloud's Services", super::PATIENCE, || {
            let list = kubelet.try_run("get --raw /api/v1/services?resourceVersion=0")?;
            let list: Value = serde_json::from_str(&list).unwrap();
            let items = list["items"].as_array().unwrap().iter();
            let names = Vec::from_iter(items.filter_map(|it| it["metadata"]["name"].as_str())).join(" ");
            (names == wanted).then_some(()).ok_or(names)
        });
    };
    let etcd = plane.kubeconfig().with_file_name("etcd");
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([&etcd, &backup])
            .status()
            .unwrap()
            .success()
    );
    create("lost");
    has("kubernetes lost");
    node.link.cut();
    let old: u64 = create("unseen").parse().unwrap();
    plane.restart(|etcd| {
        std::fs::remove_dir_all(etcd).unwrap();
        assert!(
            Command::new("cp")
                .arg("-a")
                .arg(&backup)
                .arg(etcd)
                .status()
                .unwrap()
                .success()
        );
    });
    create("new");
    let write = |count| {
        admin.run(&format!(
            "label configmap settings --overwrite n={count} -o jsonpath={{..resourceVersion}}"
        ))
    };
    assert!((0..1_000).any(|count| write(count).parse::<u64>().unwrap() > old));
    node.link.restore();
    has("kubernetes new");

    let resync = || {
        tombolo(
            node.bench,
            &["edge", "resync", "--serve-port", &(node.port + 1).to_string()],
        )
        .output()
        .unwrap()
    };
    let output = resync();
    assert!(output.status.success(), "{output:?}");
    node.link.cut();
    node.wait_for_status("offline since");
    contains(
        &String::from_utf8_lossy(&resync().stderr),
        &["no API server is reachable"],
    );
    has("kubernetes new");
}

/// An upgraded connection passes through the proxy.
fn run_a_command(plane: &ControlPlane, kubectl: &Kubectl) {
    plane.add_nodes(1);
    let pod = std::fs::read_to_string(plane.kubeconfig().with_file_name("live-pod")).unwrap();
    kubectl.run(&format!(
        r#"run {pod} --image i --overrides '{{"spec":{{"nodeName":"fake-0"}}}}'"#
    ));
    kubectl.run(&format!("wait pod {pod} --for condition=Ready --timeout 60s"));
    assert_eq!(kubectl.run(&format!("exec {pod} -- echo upgraded")), "upgraded\n");
}
