//! Measures against the peers in one run.

use std::process::Command;

use crate::{realkube, shell};

pub(crate) fn run(names: &[&str]) -> anyhow::Result<()> {
    if let ["traffic", parts @ ..] = names {
        return crate::test::traffic_bench(parts);
    }
    let directory =
        realkube::build(&[&realkube::CLUSTER[..], &["oidc-provider", "kustomize", "helm4"]].concat())?;
    // Together, so that what both depend on is built once.
    let build = [
        "build",
        "--quiet",
        "--profile=optimized",
        "--locked",
        "--package",
        "tombolo",
        "--package",
        "tombolo-node",
        "--package",
        "bench",
    ];
    shell::run(&mut shell::cargo(&build))?;
    if names == ["helm"] {
        return crate::test::helm_bench();
    }
    let program = shell::target().join("optimized/bench");
    shell::run(
        Command::new(program)
            .args(names)
            .env("TOMBOLO_REALKUBE", &directory),
    )
}
