//! Sends the same seeded random requests to the embedded API server and to a real kube-apiserver, and compares
//! the answers. Knows no rule of any kind: only samples, schemas and what the real server says.
//!
//! `generate` makes a request of a sample (`kinds`, `mutate`), a `session` sends it to a `server` and has the answer
//! scrubbed (`scrub`), `compare` names the differences, `run` groups and shrinks them, and `cases` keeps them as
//! tests. The entry type is [`Suite`].

pub mod cases;
mod compare;
mod generate;
mod kinds;
mod mutate;
mod report;
mod rest;
mod run;
mod scrub;
mod server;
mod session;
mod shrink;

pub use compare::{Depth, Judge};
pub use kinds::Kind;
pub use report::Report;
pub use run::Suite;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use machinery::json::text;
use serde_json::Value;

/// A file or folder of this crate.
fn crate_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// The files of a folder of this crate, in the order of their names.
fn files(folder: &str) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(crate_path(folder)).with_context(|| format!("reading {folder}"))?;
    let mut paths = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// The documents of a YAML file.
fn documents(path: &Path) -> Result<Vec<Value>> {
    let read = || anyhow::Ok(codec::yaml::parse(&std::fs::read_to_string(path)?)?);
    let mut found = read().with_context(|| format!("reading {}", path.display()))?;
    found.retain(|document| !document.is_null());
    Ok(found)
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
