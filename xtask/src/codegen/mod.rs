//! Writes the tables of facts that the crates carry, each derived from what Kubernetes itself publishes.

mod apiserver;
mod builtin;
mod go;
mod protobuf;

use anyhow::{Context, bail, ensure};

use self::apiserver::ApiServer;
use crate::{lints, realkube, shell};

/// A table's name on the command line, and its file.
type Table = (&'static str, &'static str);
type FromApiServer = fn(&ApiServer) -> anyhow::Result<String>;

/// The table that is derived from Go modules.
const PROTOBUF: Table = ("protobuf", "crates/kube/codec/src/protobuf/table.txt");

/// The tables that are derived from a running kube-apiserver.
const BUILTIN: [(Table, FromApiServer); 2] = [
    (
        ("types", "crates/kube/machinery/src/builtin/types.txt"),
        builtin::types,
    ),
    (
        ("resources", "crates/kube/machinery/src/builtin/resources.txt"),
        builtin::resources,
    ),
];

/// Pages and tables that a crate's own test writes when it is asked to: name, variable, package.
const BY_TEST: [(&str, &str, &str); 7] = [
    ("crds", "UPDATE_FACTS", "fleet-api"),
    ("search-crds", "UPDATE_FACTS", "search-api"),
    ("edge-crds", "UPDATE_FACTS", "edge-api"),
    ("charts", "UPDATE_CHARTS", "manifests"),
    ("cli", "UPDATE_DOCS", "tombolo"),
    ("flux", "UPDATE_DOCS", "adoption"),
    ("twins", "UPDATE_DOCS", "twins"),
];

/// Names the `clippy.toml` of the crates that decide.
const LINTS: &str = "lints";

/// Writes one table, or all of them.
pub(crate) fn run(which: Option<&str>) -> anyhow::Result<()> {
    let mut known = vec![PROTOBUF.0, LINTS];
    known.extend(BUILTIN.map(|((name, _), _)| name));
    known.extend(BY_TEST.map(|(name, _, _)| name));
    if let Some(name) = which.filter(|name| !known.contains(name)) {
        bail!("no table is named {name:?}; there are: {}", known.join(", "));
    }
    let is_wanted = |name: &str| which.is_none_or(|wanted| wanted == name);
    if is_wanted(LINTS) {
        lints::write()?;
    }
    for (_, variable, package) in BY_TEST.iter().filter(|(name, _, _)| is_wanted(name)) {
        let mut write = shell::cargo(&["test", "--quiet", "--package", package, "current"]);
        shell::run(write.env(variable, "1"))?;
    }
    if is_wanted(PROTOBUF.0) {
        write(PROTOBUF, protobuf::table())?;
    }
    let builtin = Vec::from_iter(BUILTIN.into_iter().filter(|((name, _), _)| is_wanted(name)));
    if !builtin.is_empty() {
        realkube::build(&["etcd", "kube-apiserver"])?;
        let server = ApiServer::start()?;
        for (table, make) in builtin {
            write(table, make(&server))?;
        }
    }
    Ok(())
}

fn write((name, file): Table, made: anyhow::Result<String>) -> anyhow::Result<()> {
    let text = made.with_context(|| format!("making the table {name:?}"))?;
    std::fs::write(shell::root().join(file), text).with_context(|| format!("writing {file}"))
}

/// Fails if the tables of built-in types differ from what kube-apiserver serves. Its binaries must be there.
pub(crate) fn check_builtin() -> anyhow::Result<()> {
    let server = ApiServer::start()?;
    BUILTIN
        .into_iter()
        .try_for_each(|(table, make)| check(table, &make(&server)?))
}

fn check((name, file): Table, made: &str) -> anyhow::Result<()> {
    let committed = std::fs::read_to_string(shell::root().join(file))?;
    ensure!(
        made == committed,
        "{file} is stale: run `cargo xtask codegen {name}`"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_protobuf_table_is_current() {
        if !shell::has("go", "version") {
            return testkit::skip("needs Go");
        }
        check(PROTOBUF, &protobuf::table().unwrap()).unwrap();
    }
}
