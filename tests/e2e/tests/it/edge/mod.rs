//! The edge proxy as a process: on the embedded control plane, with certificates of a real one, under a real kubelet.

mod certificates;
mod clients;
mod first_steps;
pub(crate) mod kubelet;
mod process;

use std::process::Command;
use std::time::Duration;

use e2e::{Kubectl, wait_for};

const PATIENCE: Duration = Duration::from_secs(120);

/// The status code and body of a request.
fn curl(mut curl: Command, words: &[&str]) -> (String, String) {
    curl.args(["-sS", "--noproxy", "*", "--max-time", "20", "-w", "%{http_code}"]);
    let output = curl.args(words).output().unwrap();
    let mut body = String::from_utf8_lossy(&output.stdout).into_owned();
    let code = body.split_off(body.len() - 3);
    (code, body + &String::from_utf8_lossy(&output.stderr))
}

/// Waits until an answer has a text in it, and returns that answer.
fn wait_until(what: &str, wanted: &str, mut ask: impl FnMut() -> Result<String, String>) -> String {
    wait_for(what, PATIENCE, || {
        let answer = ask()?;
        if answer.contains(wanted) {
            Ok(answer)
        } else {
            Err(format!("no {wanted:?} in {answer:?}"))
        }
    })
}

/// Approves the CertificateSigningRequests that wait.
fn approve(admin: &Kubectl) -> Result<(), String> {
    let requests = admin.json("csr")?;
    let requests = requests["items"].as_array().into_iter().flatten();
    for request in requests.filter(|it| it["status"]["conditions"].is_null()) {
        admin.try_run(&format!(
            "certificate approve {}",
            request["metadata"]["name"].as_str().unwrap()
        ))?;
    }
    Ok(())
}
