//! What this machine lacks.

use std::process::Command;

use anyhow::bail;

use crate::shell;

/// What is looked for: program, argument that makes it print its version, whether it must be there, what for.
const WANTED: &[(&str, &str, bool, &str)] = &[
    ("rustc", "--version", true, "builds everything"),
    ("cc", "--version", true, "compiles aws-lc"),
    ("git", "--version", true, "lists the files that tidy reads"),
    (
        "go",
        "version",
        false,
        "builds the real Kubernetes of the end-to-end tests and the bench",
    ),
    (
        "micromamba",
        "--version",
        false,
        "downloads Kubernetes from conda-forge, which saves most of its build",
    ),
    (
        "openssl",
        "version",
        false,
        "makes the real Kubernetes' certificates",
    ),
    (
        "curl",
        "--version",
        false,
        "asks the real Kubernetes whether it is ready",
    ),
    ("bash", "--version", false, "runs the real Kubernetes' scripts"),
    (
        "unshare",
        "--version",
        false,
        "gives `conformance` a network of its own",
    ),
    (
        "mosquitto",
        "-h",
        false,
        "is the message bus in the tests of devices",
    ),
    (
        "chromedriver",
        "--version",
        false,
        "drives Chromium in the test of the console",
    ),
    (
        "npm",
        "--version",
        false,
        "installs ESLint and TypeScript, which check the console's script",
    ),
    ("ip", "-V", false, "sets up network namespaces"),
    (
        "containerd",
        "--version",
        false,
        "runs the pods of real nodes; .ci/run names the other packages that they need",
    ),
    ("nft", "--version", false, "writes the rules of the pod network"),
    ("turnserver", "--version", false, "is the STUN server in its test"),
    ("wireguard-go", "--version", false, "is the stock peer there"),
    ("wg", "--version", false, "configures that peer"),
    ("iperf3", "--version", false, "sends traffic through the tunnels"),
];

pub(crate) fn run() -> anyhow::Result<()> {
    let mut missing = false;
    for &(program, argument, must, purpose) in WANTED {
        // Mosquitto prints its version only with its help, and then fails.
        let output = Command::new(program).arg(argument).output();
        let there = output.is_ok_and(|it| it.status.success() || !it.stdout.is_empty());
        missing |= must && !there;
        let verdict = match (there, must) {
            (true, _) => "ok",
            (false, true) => "MISSING",
            (false, false) => "not here",
        };
        shell::say(&format!("{verdict:8}  {program:10}  {purpose}"));
    }
    if missing {
        bail!("something is missing: install it and run this again");
    }
    Ok(())
}
