//! An agent that joined as `join` prints it.

use std::path::{Path, PathBuf};

use crate::{Bench, Process, Up, free_ports, tombolo};

/// The agent of the Deployment that `join` prints and that was applied in a control plane, as a process: its arguments,
/// its token, its files, its account.
///
/// # Panics
/// When nothing was applied, or it does not start.
pub fn joined_agent(up: &Up) -> Process {
    agent_in(&up.bench, &up.data().join("kubeconfig"), up.folder.path(), &[])
}

/// The same for the cluster of any administrator's kubeconfig, with further flags; its files go into `folder`.
///
/// # Panics
/// When nothing was applied, or it does not start.
pub fn agent_in(bench: &Bench, kubeconfig: &Path, folder: &Path, flags: &[&str]) -> Process {
    let kubectl = bench.kubectl(kubeconfig);
    let get = |what: &str| {
        let object = kubectl.json(&format!("{what} -n clusternet-system"));
        object.unwrap_or_else(|complaint| panic!("{complaint}"))
    };
    let deployment = get("deployment clusternet-agent");
    let bootstrap = get("secret clusternet-agent-bootstrap");
    let text = |key: &str| fleet_api::secret::text(&bootstrap, key).expect("it is there");
    std::fs::write(folder.join("ca.crt"), text("ca.crt")).expect("a file can be written");
    let words = deployment["spec"]["template"]["spec"]["containers"][0]["args"]
        .as_array()
        .expect("arguments");
    let words: Vec<String> = words
        .iter()
        .map(|word| {
            let word = word.as_str().expect("a text");
            word.replace("/var/run/tombolo", &folder.display().to_string())
        })
        .collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let mut command = tombolo(bench, &words);
    command
        .args(flags)
        .arg(format!("--secure-port={}", free_ports()))
        .arg("--kubeconfig")
        .arg(account(bench, kubeconfig, folder))
        .env("TOMBOLO_CLUSTER_REG_TOKEN", text("token"));
    Process::start("agent", &mut command, folder)
}

/// A kubeconfig of the account that the agent's pod has.
fn account(bench: &Bench, kubeconfig: &Path, folder: &Path) -> PathBuf {
    let path = folder.join("account.kubeconfig");
    std::fs::copy(kubeconfig, &path).expect("a file can be copied");
    let account = bench.kubectl(&path);
    let token = account.run("create token clusternet-agent -n clusternet-system");
    account.run(&format!("config set-credentials agent --token={}", token.trim()));
    account.run("config set-context --current --user=agent");
    path
}
