//! The inner loop: formatting, lints, fast tests, house rules, docs.

use std::process::Command;

use crate::doctor::{self, Need};
use crate::{shell, skipped, tidy};

/// Checks the named crates, or the whole workspace if there are none.
pub(crate) fn run(crates: &[&str]) -> anyhow::Result<()> {
    doctor::require(&[Need::Build, Need::Checks])?;
    style(crates)?;
    if crates.is_empty() || crates.contains(&"console") {
        script()?;
    }
    shell::step("lints", || lints(crates))?;
    tests(crates)?;
    shell::step("docs", || shell::run(&mut docs(crates)))
}

/// What needs no compiler.
pub(crate) fn style(crates: &[&str]) -> anyhow::Result<()> {
    shell::step("formatting", || {
        shell::run(&mut cargo("fmt", "--all", crates, "--check"))
    })?;
    shell::step("house rules", tidy::run)
}

/// Lints the console's script and checks its types. Nothing else needs Node.js.
pub(crate) fn script() -> anyhow::Result<()> {
    if !shell::has("npm", "--version") {
        return skipped::step("the checks of the console's script", "needs npm");
    }
    let folder = shell::target().join("script");
    std::fs::create_dir_all(&folder)?;
    let console = shell::root().join("crates/app/console");
    for (from, to) in [
        ("static/console.js", "console.js"),
        ("eslint.config.mjs", "eslint.config.mjs"),
    ] {
        std::fs::copy(console.join(from), folder.join(to))?;
    }
    let lines = [
        "install --silent --no-audit --ignore-scripts --prefix . eslint@10.17.0 @eslint/js@10.0.1 typescript@7.1.2",
        "exec --no -- eslint --max-warnings 0 console.js",
        "exec --no -- tsc --noEmit --strict --allowJs --checkJs --target es2022 console.js",
    ];
    shell::step("the console's script", || {
        lines
            .iter()
            .try_for_each(|line| shell::run(Command::new("npm").args(line.split(' ')).current_dir(&folder)))
    })
}

/// `cargo test`, which leaves out the tests on real Kubernetes.
pub(crate) fn tests(crates: &[&str]) -> anyhow::Result<()> {
    shell::step("cargo test", || {
        shell::run(&mut cargo("test", "--workspace", crates, "--quiet --locked"))
    })
}

/// Runs Clippy in the tests' profile, whose build scripts and procedural macros it reuses.
pub(crate) fn lints(crates: &[&str]) -> anyhow::Result<()> {
    // `--all-targets` leaves out what `cargo test` does, and overrides targets that are named.
    let has_e2e = crates.is_empty() || crates.contains(&"e2e");
    let end_to_end = has_e2e.then_some("--test end_to_end --test conformance");
    for targets in ["--all-targets"].into_iter().chain(end_to_end) {
        let rest = format!("--quiet --locked {targets} -- -D warnings");
        shell::run(&mut cargo("clippy", "--workspace", crates, &rest))?;
    }
    Ok(())
}

/// Builds the docs without the flags of `.cargo/config.toml`, which also shows that the libraries compile without them.
pub(crate) fn docs(crates: &[&str]) -> Command {
    let rest = "--quiet --locked --profile docs --no-deps --document-private-items";
    let mut command = cargo("doc", "--workspace", crates, rest);
    command.env("CARGO_ENCODED_RUSTFLAGS", "");
    // The pages are for developers: private items are in them, and may be linked.
    command.env("RUSTDOCFLAGS", "-D warnings -A rustdoc::private_intra_doc_links");
    command
}

/// `cargo VERB` for some crates, or with the flag `all` if there are none.
fn cargo(verb: &str, all: &str, crates: &[&str], rest: &str) -> Command {
    let mut command = shell::cargo(&[verb]);
    command
        .args(crates.is_empty().then_some(all))
        .args(crates.iter().flat_map(|name| ["--package", name]))
        .args(rest.split_whitespace());
    command
}
