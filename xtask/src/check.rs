//! The inner loop: formatting, lints, fast tests, house rules, docs.

use std::process::Command;

use crate::{shell, skipped, tidy};

/// Checks the named crates, or the whole workspace if there are none.
pub(crate) fn run(crates: &[&str]) -> anyhow::Result<()> {
    style(crates)?;
    if crates.is_empty() || crates.contains(&"console") {
        script()?;
    }
    shell::step("lints", || shell::run(&mut lints(crates)))?;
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
    if !shell::has("npm", "--version") && !shell::in_ci() {
        skipped::step("the checks of the console's script", "needs npm");
        return Ok(());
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
        "install --silent --no-audit --ignore-scripts --prefix . eslint@9.39.1 @eslint/js@9.39.1 typescript@5.9.3",
        "exec --no -- eslint --max-warnings 0 console.js",
        "exec --no -- tsc --noEmit --strict --allowJs --checkJs --target es2022 console.js",
    ];
    shell::step("the console's script", || {
        lines
            .iter()
            .try_for_each(|line| shell::run(Command::new("npm").args(line.split(' ')).current_dir(&folder)))
    })
}

/// All tests but the end-to-end ones.
pub(crate) fn tests(crates: &[&str]) -> anyhow::Result<()> {
    // Targets are selected, not packages: another set of packages has other features, and is compiled again.
    let selections: &[&str] = if crates.is_empty() {
        &["--lib --bins --test it", "--doc"]
    } else {
        &[""]
    };
    shell::step("tests", || {
        selections.iter().try_for_each(|targets| {
            let rest = format!("--quiet --locked {targets}");
            shell::run(&mut cargo("test", "--workspace", crates, &rest))
        })
    })
}

pub(crate) fn lints(crates: &[&str]) -> Command {
    as_installed("clippy", crates, "--all-targets -- -D warnings")
}

pub(crate) fn docs(crates: &[&str]) -> Command {
    let mut command = as_installed("doc", crates, "--no-deps --document-private-items");
    // The pages are for developers: private items are in them, and may be linked.
    command.env("RUSTDOCFLAGS", "-D warnings -A rustdoc::private_intra_doc_links");
    command
}

/// Compiles without the flags of `.cargo/config.toml`, which `cargo install --git` does not read.
fn as_installed(verb: &str, crates: &[&str], rest: &str) -> Command {
    let rest = format!("--quiet --locked --profile lint {rest}");
    let mut command = cargo(verb, "--workspace", crates, &rest);
    command.env("CARGO_ENCODED_RUSTFLAGS", "");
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
