//! Webhooks and API servers that tests deploy. kwok only says that their pods run; here their programs are started as
//! processes, with the pod's arguments, Secret and token. They are reached at the pod's address, which in
//! `tests/realkube/own-network.sh` is this machine's, so there can be one at a time.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use e2e::{Process, Up, wait_for};
use machinery::json::{items, text};
use serde_json::Value;

const PODS: &str = "get pods --all-namespaces -o json \
                    -l 'app in (sample-webhook,sample-crd-conversion-webhook,sample-apiserver)'";

/// Where a program in a pod finds its token, below `/var/run`.
const ACCOUNT: &str = "secrets/kubernetes.io/serviceaccount";

/// Keeps the programs of the newest such pod running while `tests` do.
pub(crate) fn serve<T: Send>(up: &Up, tests: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let tests = scope.spawn(tests);
        let (mut seen, mut running) = (Vec::new(), Vec::<Process>::new());
        wait_for("the tests end", Duration::from_hours(1), || {
            if tests.is_finished() {
                return Ok(());
            }
            // As a kubelet, start them again: the API server is deployed before it has its permissions, and exits.
            if running.iter_mut().any(|process| process.ended().is_some()) {
                running.clear();
                seen.pop();
            }
            for pod in items(&get(up, PODS)?["items"]) {
                if !seen.contains(&pod["metadata"]["uid"]) {
                    seen.push(pod["metadata"]["uid"].clone());
                    running.clear();
                    running = start(up, pod)?;
                }
            }
            Err("they run".to_owned())
        });
        tests.join().expect("the tests end with a report")
    })
}

/// Starts a process for each container. It fails where a quick test has deleted its namespace already.
fn start(up: &Up, pod: &Value) -> Result<Vec<Process>, String> {
    let [namespace, name] = ["namespace", "name"].map(|field| text(&pod["metadata"][field]));
    let folder = up.folder.path().join(name);
    let secret = text(&pod["spec"]["volumes"][0]["secret"]["secretName"]);
    let secret = get(up, &format!("-n {namespace} get secret {secret} -o json"))?;
    for (file, content) in secret["data"].as_object().into_iter().flatten() {
        let content = BASE64_STANDARD.decode(text(content)).expect("base64");
        write(&folder, file, &content);
    }
    let kubectl = up.kubectl();
    let token = kubectl.try_run(&format!(
        "-n {namespace} create token default --bound-object-kind Pod --bound-object-name {name}"
    ))?;
    let ca = std::fs::read(up.data().join("pki/ca.crt")).expect("the hub has a CA");
    write(&folder.join(ACCOUNT), "token", token.trim().as_bytes());
    write(&folder.join(ACCOUNT), "ca.crt", &ca);
    let server = kubectl.run("config view -o jsonpath={.clusters[0].cluster.server}");
    let (_, port) = server.rsplit_once(':').expect("the server has a port");

    let containers = items(&pod["spec"]["containers"]);
    let volume = text(&pod["spec"]["containers"][0]["volumeMounts"][0]["mountPath"]);
    let processes = containers.map(|container| {
        let image = text(&container["image"]).rsplit('/').next();
        let (program, _tag) = image.and_then(|image| image.split_once(':')).expect("a tag");
        let arguments = items(&container["command"])
            .skip(1)
            .chain(items(&container["args"]));
        let mut command = Command::new("unshare");
        command
            .args([
                "--mount",
                "sh",
                "-c",
                r#"mount --bind . /var/run && exec "$@""#,
                "sh",
            ])
            .arg(up.bench.realkube.join("bin").join(program))
            .args(arguments.map(|argument| text(argument).replace(volume, ".")))
            .env("KUBERNETES_SERVICE_HOST", "127.0.0.1")
            .env("KUBERNETES_SERVICE_PORT", port)
            .current_dir(&folder);
        Process::start(program, &mut command, &folder)
    });
    Ok(processes.collect())
}

fn get(up: &Up, line: &str) -> Result<Value, String> {
    serde_json::from_str(&up.kubectl().try_run(line)?).map_err(|error| error.to_string())
}

fn write(folder: &Path, file: &str, content: &[u8]) {
    std::fs::create_dir_all(folder).expect("a folder can be made");
    std::fs::write(folder.join(file), content).expect("a file can be written");
}
