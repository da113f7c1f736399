//! The inner loop: formatting, lints, fast tests, house rules, docs.

use std::process::Command;

use crate::{shell, tidy};

/// Checks the named crates, or the whole workspace if there are none.
pub(crate) fn run(crates: &[&str]) -> anyhow::Result<()> {
    let named: Vec<&str> = crates.iter().flat_map(|name| ["--package", name]).collect();
    let cargo = |verb: &str, all: &[&str], rest: &[&str]| {
        let scope = if named.is_empty() { all } else { &named };
        shell::cargo(&[&[verb], scope, rest].concat())
    };
    shell::step("formatting", || {
        shell::run(&mut cargo("fmt", &["--all"], &["--check"]))
    })?;
    shell::step("house rules", tidy::run)?;
    shell::step("lints", || {
        let rest = ["--quiet", "--all-targets", "--locked", "--", "-D", "warnings"];
        shell::run(as_installed(&mut cargo("clippy", &["--workspace"], &rest)))
    })?;
    shell::step("tests", || {
        shell::run(&mut cargo(
            "test",
            &["--workspace", "--exclude", "e2e"],
            &["--quiet", "--locked"],
        ))
    })?;
    shell::step("docs", || {
        let rest = ["--quiet", "--no-deps", "--document-private-items", "--locked"];
        // The pages are for developers: private items are in them, and may be linked.
        let flags = "-D warnings -A rustdoc::private_intra_doc_links";
        shell::run(as_installed(&mut cargo("doc", &["--workspace"], &rest)).env("RUSTDOCFLAGS", flags))
    })
}

/// Compiles without the flags of `.cargo/config.toml`, which `cargo install --git` does not read.
fn as_installed(command: &mut Command) -> &mut Command {
    command.env("CARGO_ENCODED_RUSTFLAGS", "")
}
