//! Chart repositories on loopback, a Helm that records its runs, and a real member to install charts in.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;

use crate::{Bench, ControlPlane, Kubectl, Process, Up, agent_in, free_ports, wait_for};

/// The user of the private repositories.
pub const USER: &str = "reader";
pub const PASSWORD: &str = "s3cret-word";
/// The same for `htpasswd`.
const BCRYPT: &str = "$2b$04$spfGdjP48uqEpgf2kEq3zODCU/BE0JK8FK5RXAFpO1.E5ZG7sbNZa";
const LIMIT: Duration = Duration::from_secs(180);

fn run(command: &mut Command) -> String {
    let output = command.output().expect("it starts");
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// An HTTP repository of the charts in `data/charts`. Below `/private` it asks for [`USER`] and [`PASSWORD`].
#[derive(Debug)]
pub struct Charts {
    /// `http://127.0.0.1:PORT`.
    pub url: String,
    /// The real Helm.
    pub program: PathBuf,
    folder: tempfile::TempDir,
    downloads: Arc<Mutex<Vec<String>>>,
}

impl Charts {
    /// Starts to serve an empty repository. `helm` is `helm3` or `helm4`.
    pub fn start(bench: &Bench, helm: &str) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (program, root) = (bench.realkube.join("bin").join(helm), folder.path().display());
        let script = format!(
            "#!/bin/sh\necho \"$$ $*\" >> '{root}/runs'\nexec '{}' \"$@\"\n",
            program.display()
        );
        let recorder = folder.path().join("helm");
        std::fs::write(&recorder, script).expect("a file can be written");
        std::fs::set_permissions(&recorder, std::fs::Permissions::from_mode(0o755)).expect("it is ours");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let (downloads, root) = (Arc::new(Mutex::new(Vec::new())), folder.path().to_owned());
        let noted = Arc::clone(&downloads);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let _client_left = serve(&stream, &root, &noted);
            }
        });
        Self {
            url,
            program,
            folder,
            downloads,
        }
    }

    /// The flag that makes Tombolo run the recording Helm.
    pub fn flag(&self) -> String {
        format!("--helm-binary={}/helm", self.folder.path().display())
    }

    /// The folder of the recording Helm, for `PATH`.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Each run of the recording Helm so far: its process id and its arguments.
    pub fn runs(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.folder.path().join("runs")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    pub fn downloads(&self, file: &str) -> usize {
        self.downloads
            .lock()
            .expect("no holder panics")
            .iter()
            .filter(|it| *it == file)
            .count()
    }

    /// Runs Helm as a person would, with a kubeconfig or with none; it must succeed.
    pub fn helm(&self, kubeconfig: Option<&Path>, line: &str) -> String {
        let mut command = Command::new(&self.program);
        command
            .args(line.split_whitespace())
            .env_clear()
            .env("HOME", self.folder.path());
        run(command
            .env("KUBECONFIG", kubeconfig.unwrap_or(Path::new("/dev/null")))
            .current_dir(self.folder.path()))
    }

    /// Adds a version of a chart to the repository, and to a registry.
    pub fn publish(&self, chart: &str, version: &str, registry: Option<&Registry>) {
        let source = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("data/charts")
            .join(chart);
        self.helm(None, &format!("package {} --version={version}", source.display()));
        self.helm(None, "repo index .");
        if let Some(Registry { url, flags, .. }) = registry {
            self.helm(None, &format!("push {chart}-{version}.tgz {url} {flags}"));
        }
    }

    /// Removes a version of a chart from the repository.
    pub fn withdraw(&self, chart: &str, version: &str) {
        std::fs::remove_file(self.folder().join(format!("{chart}-{version}.tgz"))).expect("it was published");
        self.helm(None, "repo index .");
    }
}

fn serve(mut stream: &TcpStream, root: &Path, downloads: &Mutex<Vec<String>>) -> std::io::Result<()> {
    let head: Vec<String> = BufReader::new(stream)
        .lines()
        .map_while(Result::ok)
        .take_while(|it| !it.is_empty())
        .collect();
    let path = head
        .first()
        .and_then(|line| line.split(' ').nth(1))
        .unwrap_or_default();
    let file = path.rsplit('/').next().unwrap_or_default();
    let login = format!(
        "Authorization: Basic {}",
        fleet_api::secret::encode(format!("{USER}:{PASSWORD}"))
    );
    let (status, body) = match std::fs::read(root.join(file)) {
        _ if path.starts_with("/private/") && !head.contains(&login) => ("401 Unauthorized", Vec::new()),
        Ok(body) => {
            downloads.lock().expect("no holder panics").push(file.to_owned());
            ("200 OK", body)
        }
        Err(_) => ("404 Not Found", Vec::new()),
    };
    write!(
        stream,
        "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        body.len()
    )?;
    stream.write_all(&body)
}

/// Debian's `docker-registry`.
#[derive(Debug)]
pub struct Registry {
    /// `HOST:PORT`.
    pub address: String,
    /// `oci://127.0.0.1:PORT/charts`.
    pub url: String,
    /// The file with its CA, if it speaks TLS.
    pub ca: PathBuf,
    /// What `helm push` needs.
    flags: String,
    _process: Process,
    _folder: tempfile::TempDir,
}

impl Registry {
    /// Starts one that speaks plain HTTP to everybody.
    pub fn public(bench: &Bench) -> Self {
        Self::start(bench, "127.0.0.1", |_, _| "--plain-http".to_owned())
    }

    /// Starts one with a CA of its own, for [`USER`] alone.
    pub fn private(bench: &Bench) -> Self {
        Self::private_at(bench, "127.0.0.1")
    }

    /// The same on another IPv4 address.
    pub fn private_at(bench: &Bench, host: &str) -> Self {
        Self::start(bench, host, |folder, config| {
            let line = format!(
                "req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=registry -addext subjectAltName=IP:{host} \
                 -addext basicConstraints=CA:FALSE -keyout tls.key -out ca.crt"
            );
            run(Command::new("openssl")
                .args(line.split_whitespace())
                .current_dir(folder));
            std::fs::write(folder.join("htpasswd"), format!("{USER}:{BCRYPT}\n"))
                .expect("a file can be written");
            config["http"]["tls"] = json!({"certificate": "ca.crt", "key": "tls.key"});
            config["auth"] = json!({"htpasswd": {"realm": "charts", "path": "htpasswd"}});
            format!(
                "--ca-file={}/ca.crt --username={USER} --password={PASSWORD}",
                folder.display()
            )
        })
    }

    /// Makes a private registry refuse [`PASSWORD`], and returns the new one.
    pub fn expire_password(&self) -> &'static str {
        let entry = format!("{USER}:$2b$04$vaWTM9HtvoTaVZFCg2c14uoc/JvN.Voy5CW3KbbeEQSInJAvtWNvm\n");
        std::fs::write(self.ca.with_file_name("htpasswd"), entry).expect("a file can be written");
        "renewed-word"
    }

    fn start(
        bench: &Bench,
        host: &str,
        configure: impl FnOnce(&Path, &mut serde_json::Value) -> String,
    ) -> Self {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../realkube/unpack.sh");
        let program = run(Command::new("bash")
            .arg(script)
            .arg(&bench.realkube)
            .arg("docker-registry"));
        let (folder, address) = (
            tempfile::tempdir().expect("a temporary folder"),
            format!("{host}:{}", free_ports()),
        );
        let storage = json!({"filesystem": {"rootdirectory": folder.path()}});
        let mut config = json!({"version": "0.1", "http": {"addr": address}, "storage": storage});
        let flags = configure(folder.path(), &mut config);
        std::fs::write(folder.path().join("config.yaml"), config.to_string()).expect("a file can be written");
        let mut command = Command::new(program.trim());
        command.args(["serve", "config.yaml"]).current_dir(folder.path());
        let process = Process::start("registry", &mut command, folder.path());
        wait_for("the registry listens", LIMIT, || {
            TcpStream::connect(&address).map_err(|_| process.output())
        });
        Self {
            url: format!("oci://{address}/charts"),
            address,
            ca: folder.path().join("ca.crt"),
            flags,
            _process: process,
            _folder: folder,
        }
    }
}

/// `tombolo up`, and a real Kubernetes that has joined it.
#[derive(Debug)]
pub struct Member {
    pub agent: Process,
    /// The hub, which keeps its address when it restarts.
    pub hub: Up,
    pub kubectl: Kubectl,
    /// The member's namespace on the hub.
    pub namespace: String,
    /// The member.
    pub plane: ControlPlane,
    join_flags: Vec<String>,
    agent_flags: Vec<String>,
}

impl Member {
    /// Starts both, with flags for `up`, `join` and the agent, and waits until the member is ready.
    pub fn start(bench: &Bench, name: &str, flags: [&[&str]; 3]) -> Self {
        let plane = ControlPlane::start(bench, name, "api kcm scheduler kwok");
        plane.add_nodes(1);
        Self::join(bench, plane, flags)
    }

    /// The same for a control plane that has its nodes.
    pub fn join(
        bench: &Bench,
        plane: ControlPlane,
        [hub_flags, join_flags, agent_flags]: [&[&str]; 3],
    ) -> Self {
        let mut hub = Up::start(bench, hub_flags);
        hub.stay_here(hub_flags);
        let [join_flags, agent_flags]: [Vec<String>; 2] =
            [join_flags, agent_flags].map(|flags| flags.iter().map(|it| (*it).to_owned()).collect());
        let (agent, namespace) = join(&hub, &plane, &join_flags, &agent_flags);
        Self {
            agent,
            hub,
            kubectl: plane.kubectl(),
            namespace,
            plane,
            join_flags,
            agent_flags,
        }
    }

    /// Joins again after `tombolo leave`, with a new agent.
    pub fn join_again(&mut self) {
        self.kubectl
            .run("wait --for=delete namespace/clusternet-system --timeout=3m");
        self.agent.kill();
        (self.agent, self.namespace) = join(&self.hub, &self.plane, &self.join_flags, &self.agent_flags);
    }

    /// Starts the agent again, after it was stopped or killed.
    pub fn start_agent(&mut self) {
        let flags: Vec<&str> = self.agent_flags.iter().map(String::as_str).collect();
        self.agent = agent_in(
            &self.hub.bench,
            &self.plane.kubeconfig(),
            self.hub.folder.path(),
            &flags,
        );
    }
}

/// Joins a cluster under the name `real` and waits until it is ready. Returns its agent and its namespace on the hub.
fn join(hub: &Up, plane: &ControlPlane, join_flags: &[String], agent_flags: &[String]) -> (Process, String) {
    let (admin, kubectl) = (hub.kubectl(), plane.kubectl());
    let server = admin.run("config view -o jsonpath={.clusters[0].cluster.server}");
    let mut line = vec!["join", "--name", "real", "--parent-url", server.trim()];
    line.extend(join_flags.iter().map(String::as_str));
    kubectl.with_input("apply -f -", &hub.ours(&line));
    kubectl.run("-n clusternet-system scale deployment clusternet-agent --replicas=0");
    let flags: Vec<&str> = agent_flags.iter().map(String::as_str).collect();
    let agent = agent_in(&hub.bench, &plane.kubeconfig(), hub.folder.path(), &flags);
    let real = "mcls -A --field-selector=metadata.name=real";
    wait_for("the member is ready", LIMIT, || {
        admin.try_run(&format!("wait {real} --for=condition=Ready --timeout=5s"))
    });
    (
        agent,
        admin.run(&format!(
            "get {real} -o jsonpath={{.items[0].metadata.namespace}}"
        )),
    )
}

/// A HelmChart `default/NAME` of the chart `web` 1.0.0 for the namespace `web`, with changes to its spec.
pub fn chart(name: &str, repo: &str, changes: &serde_json::Value) -> String {
    let mut spec = json!({"repo": repo, "chart": "web", "version": "1.0.0", "targetNamespace": "web"});
    spec.as_object_mut()
        .expect("an object")
        .extend(changes.as_object().cloned().unwrap_or_default());
    document("HelmChart", "default", name, &spec)
}

/// A Subscription `default/NAME` of charts, for all clusters.
pub fn subscription(name: &str, charts: &[&str]) -> String {
    let feeds: Vec<_> = charts.iter().map(|chart| feed(chart)).collect();
    document(
        "Subscription",
        "default",
        name,
        &json!({"subscribers": [{"clusterAffinity": {}}], "feeds": feeds}),
    )
}

/// Values for a chart: a Localization in a cluster's namespace, or without one a Globalization.
pub fn values(namespace: &str, chart: &str, values: &serde_json::Value) -> String {
    let overrides = [json!({"name": "values", "type": "Helm", "value": values.to_string()})];
    let kind = if namespace.is_empty() {
        "Globalization"
    } else {
        "Localization"
    };
    document(
        kind,
        namespace,
        chart,
        &json!({"feed": feed(chart), "overridePolicy": "ApplyNow", "overrides": overrides}),
    )
}

fn feed(chart: &str) -> serde_json::Value {
    json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "namespace": "default", "name": chart})
}

/// An object of `apps.clusternet.io`.
pub fn object(kind: &str, namespace: &str, name: &str, spec: &serde_json::Value) -> serde_json::Value {
    let metadata = json!({"namespace": namespace, "name": name});
    json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec})
}

/// The same as one document of a YAML stream.
fn document(kind: &str, namespace: &str, name: &str, spec: &serde_json::Value) -> String {
    format!("---\n{}\n", object(kind, namespace, name, spec))
}
