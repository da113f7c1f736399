//! The house rules that no compiler checks: layers, sizes, words, licences, sources, duplicates.

mod application;
mod boundaries;
mod libraries;
mod links;
mod lookups;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail};
use serde_json::Value;

use crate::{lints, shell};

/// Crates of these layers decide: they cannot do I/O because nothing in their graph can.
const PURE_LAYERS: u64 = 2;
/// What the graph of a pure crate must not hold.
const IMPURE: [&str; 7] = [
    "tokio",
    "mio",
    "socket2",
    "hyper",
    "kube",
    "kube-client",
    "reqwest",
];
/// What no graph of ours may hold, and why.
const BANNED: [(&str, &str); 3] = [
    ("ring", "one TLS provider: aws-lc-rs"),
    ("openssl", "one TLS provider: aws-lc-rs"),
    ("serde_yaml", "one YAML parser: granit-parser"),
];
/// Licences that we take, as SPDX expressions' words.
const LICENCES: [&str; 14] = [
    "MIT",
    "Apache-2.0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "Unicode-3.0",
    "Zlib",
    "CC0-1.0",
    "0BSD",
    "Unlicense",
    "BSL-1.0",
    "OpenSSL",
    "CDLA-Permissive-2.0",
    "MIT-0",
];
/// Crates whose licence is taken for them alone. The MPL binds their own files, which we use unchanged; the README says so.
const LICENCE_EXCEPTIONS: [(&str, &str); 1] = [("gotatun", "MPL-2.0")];
/// The graph has only what is built for these. For WebAssembly, `getrandom` alone would bring Tokio.
const PLATFORMS: [&str; 3] = [
    "x86_64-unknown-linux-gnu",
    "aarch64-unknown-linux-gnu",
    "aarch64-apple-darwin",
];
/// Why a crate of WireGuard's stands in the graph twice.
const GOTATUN_IS_BEHIND: &str = "gotatun's dependencies are behind; ends with its next releases";
/// Crates that stand in our graph in several versions: why, and what ends it.
const DUPLICATES: &[(&str, &str)] = &[
    ("block-buffer", GOTATUN_IS_BEHIND),
    ("chacha20", GOTATUN_IS_BEHIND),
    ("cpufeatures", GOTATUN_IS_BEHIND),
    ("crypto-common", GOTATUN_IS_BEHIND),
    ("digest", GOTATUN_IS_BEHIND),
    ("getrandom", GOTATUN_IS_BEHIND),
    ("hmac", GOTATUN_IS_BEHIND),
    ("rand", GOTATUN_IS_BEHIND),
    ("rand_core", GOTATUN_IS_BEHIND),
    ("thiserror", GOTATUN_IS_BEHIND),
    ("thiserror-impl", GOTATUN_IS_BEHIND),
    ("rand_chacha", "oauth2 is behind; ends with its next release"),
    ("sha2", "oauth2 is behind; ends with its next release"),
    (
        "netlink-sys",
        "route_manager, which tun-rs needs, is one behind; ends with its next release",
    ),
    ("nix", GOTATUN_IS_BEHIND),
    ("granit-parser", "kube is one behind; ends with its next release"),
    ("synstructure", "asn1-rs is one behind; costs build time only"),
    ("base64", "k8s-openapi is one behind; ends with its next release"),
    (
        "const-oid",
        "x509-cert, for PostgreSQL's channel binding, is one behind; ends with its next release",
    ),
    (
        "fallible-iterator",
        "tokio-postgres is one behind rusqlite; ends when they agree",
    ),
    (
        "num-bigint",
        "x509-parser is one behind; ends with its next release",
    ),
    (
        "syn",
        "procedural macros are moving to syn 3; costs build time only",
    ),
    (
        "untrusted",
        "aws-lc-rs and rustls-webpki differ; ends when they agree",
    ),
];
/// The folders of `crates/` that import none of each other: products meet in API objects and in `app`.
const PRODUCTS: [&str; 4] = ["edge", "fleet", "plane", "search"];
/// Imports between them that are tolerated, and what ends each.
const PRODUCT_IMPORTS: [(&str, &str, &str); 1] = [(
    "testplane",
    "fleet-api",
    "it installs the fleet's CRDs, for tests only",
)];
/// What the program for small machines must not link: a control plane or a database.
const NOT_ON_NODES: [&str; 4] = ["apiserver", "mysql_common", "rusqlite", "tokio-postgres"];
const MOST_LINES: usize = 1_000;

pub(crate) fn run() -> anyhow::Result<()> {
    let graph = Graph::read()?;
    let mut problems = Vec::new();
    problems.extend(graph.layer_problems());
    problems.extend(graph.product_problems());
    problems.extend(graph.purity_problems());
    problems.extend(graph.node_problems());
    problems.extend(graph.lint_problems()?);
    problems.extend(graph.third_party_problems(&built()?));
    problems.extend(file_problems()?);
    problems.extend(library_problems(&graph)?);
    problems.extend(map_problems(&graph)?);
    for problem in &problems {
        shell::complain(&format!("tidy: {problem}"));
    }
    if !problems.is_empty() {
        bail!("{} house rules are broken", problems.len());
    }
    Ok(())
}

/// The folders of the crates that decide.
pub(crate) fn pure_crates() -> anyhow::Result<Vec<PathBuf>> {
    let graph = Graph::read()?;
    Ok(graph.pure().map(Package::folder).collect())
}

/// `NAME VERSION` of every package that is built on some platform. `cargo metadata` also lists what a weak feature
/// names and nothing builds.
fn built() -> anyhow::Result<BTreeSet<String>> {
    let tree = shell::output(&mut shell::cargo(&[
        "tree",
        "--workspace",
        "--edges",
        "normal,build",
        "--target",
        "all",
        "--prefix",
        "none",
        "--locked",
    ]))?;
    let title = |line: &str| {
        let mut words = line.split_whitespace();
        let (name, version) = (words.next()?, words.next()?);
        Some(format!("{name} {}", version.trim_start_matches('v')))
    };
    Ok(tree.lines().filter_map(title).collect())
}

struct Package {
    name: String,
    version: String,
    licence: String,
    source: Option<String>,
    layer: Option<u64>,
    manifest: String,
    /// Ids of normal and build dependencies, as resolved.
    needs: Vec<String>,
}

impl Package {
    /// The name of the folder that holds its own, such as `fleet`.
    fn group(&self) -> String {
        let folder = self.folder();
        let name = folder.parent().and_then(|group| group.file_name());
        name.unwrap_or_default().to_string_lossy().into_owned()
    }

    fn folder(&self) -> PathBuf {
        Path::new(&self.manifest)
            .parent()
            .map(Path::to_owned)
            .unwrap_or_default()
    }
}

struct Graph {
    packages: BTreeMap<String, Package>,
    ours: BTreeSet<String>,
}

/// Whether a crate in one folder may import a crate in another. The libraries know no product.
fn may_import(from: &str, to: &str) -> bool {
    let is_bound = PRODUCTS.contains(&from) || ["base", "kube"].contains(&from);
    !is_bound || from == to || !PRODUCTS.contains(&to)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

impl Graph {
    fn read() -> anyhow::Result<Self> {
        let mut command = shell::cargo(&["metadata", "--format-version", "1", "--locked"]);
        let metadata = shell::output(command.args(PLATFORMS.map(|it| format!("--filter-platform={it}"))))?;
        Self::new(&serde_json::from_str(&metadata)?)
    }

    fn new(metadata: &Value) -> anyhow::Result<Self> {
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let mut packages = BTreeMap::new();
        for package in list(&metadata["packages"]) {
            packages.insert(
                text(&package["id"]),
                Package {
                    name: text(&package["name"]),
                    version: text(&package["version"]),
                    licence: text(&package["license"]),
                    source: package["source"].as_str().map(ToOwned::to_owned),
                    layer: package["metadata"]["house"]["layer"].as_u64(),
                    manifest: text(&package["manifest_path"]),
                    needs: Vec::new(),
                },
            );
        }
        for node in list(&metadata["resolve"]["nodes"]) {
            let needs = list(&node["deps"])
                .iter()
                .filter(|dependency| {
                    list(&dependency["dep_kinds"])
                        .iter()
                        .any(|kind| kind["kind"] != "dev")
                })
                .map(|dependency| text(&dependency["pkg"]))
                .collect();
            let id = text(&node["id"]);
            packages
                .get_mut(&id)
                .with_context(|| format!("{id} is resolved but unknown"))?
                .needs = needs;
        }
        let ours = list(&metadata["workspace_members"]).iter().map(text).collect();
        Ok(Self { packages, ours })
    }

    fn layer_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for package in self.ours.iter().map(|id| &self.packages[id]) {
            let Some(layer) = package.layer else {
                problems.push(format!(
                    "{} states no layer: add [package.metadata.house] layer = N",
                    package.name
                ));
                continue;
            };
            for needed in package
                .needs
                .iter()
                .filter(|id| self.ours.contains(*id))
                .map(|id| &self.packages[id])
            {
                if needed.layer.is_none_or(|lower| lower >= layer) {
                    problems.push(format!(
                        "{} (layer {layer}) depends on {} (layer {:?}): arrows point to a lower layer only",
                        package.name, needed.name, needed.layer
                    ));
                }
            }
            let manifest = std::fs::read_to_string(&package.manifest).unwrap_or_default();
            if !manifest.contains("[lints]\nworkspace = true") {
                problems.push(format!("{} does not take the workspace's lints", package.name));
            }
        }
        problems
    }

    fn product_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for package in self.ours.iter().map(|id| &self.packages[id]) {
            for needed in package
                .needs
                .iter()
                .filter(|id| self.ours.contains(*id))
                .map(|id| &self.packages[id])
            {
                let is_tolerated = PRODUCT_IMPORTS
                    .iter()
                    .any(|(from, to, _)| *from == package.name && *to == needed.name);
                if !is_tolerated && !may_import(&package.group(), &needed.group()) {
                    let (from, to) = (package.group(), needed.group());
                    problems.push(format!(
                        "{from}/{} depends on {to}/{}: move what they share to kube",
                        package.name, needed.name
                    ));
                }
            }
        }
        problems
    }

    fn closure(&self, id: &str) -> BTreeSet<&str> {
        let mut seen = BTreeSet::new();
        let mut open = vec![id];
        while let Some(id) = open.pop() {
            for needed in &self.packages[id].needs {
                if seen.insert(needed.as_str()) {
                    open.push(needed);
                }
            }
        }
        seen
    }

    /// Our crates that decide.
    fn pure(&self) -> impl Iterator<Item = &Package> {
        self.ours
            .iter()
            .map(|id| &self.packages[id])
            .filter(|package| package.layer.is_some_and(|layer| layer <= PURE_LAYERS))
    }

    fn lint_problems(&self) -> anyhow::Result<Vec<String>> {
        let wanted = lints::text()?;
        Ok(self
            .pure()
            .filter_map(|package| lints::problem(&package.folder(), &wanted))
            .collect())
    }

    fn purity_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for id in &self.ours {
            let package = &self.packages[id];
            if package.layer.is_none_or(|layer| layer > PURE_LAYERS) {
                continue;
            }
            for needed in self.closure(id) {
                let needed = &self.packages[needed].name;
                if IMPURE.contains(&needed.as_str()) {
                    problems.push(format!("{} decides, but its graph holds {needed}", package.name));
                }
            }
        }
        problems
    }

    fn node_problems(&self) -> Vec<String> {
        let name = |id: &str| self.packages[id].name.as_str();
        let node = self.ours.iter().filter(|id| name(id) == "tombolo-node");
        node.flat_map(|id| self.closure(id))
            .map(name)
            .filter(|needed| NOT_ON_NODES.contains(needed))
            .map(|needed| format!("tombolo-node is for small machines, but its graph holds {needed}"))
            .collect()
    }

    fn third_party_problems(&self, built: &BTreeSet<String>) -> Vec<String> {
        let mut problems = Vec::new();
        let mut versions: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (_, package) in self.packages.iter().filter(|(id, _)| !self.ours.contains(*id)) {
            let title = format!("{} {}", package.name, package.version);
            if !built.contains(&title) {
                continue;
            }
            if !package
                .source
                .as_deref()
                .is_some_and(|source| source.starts_with("registry+"))
            {
                problems.push(format!("{title} does not come from the registry"));
            }
            let is_excepted = LICENCE_EXCEPTIONS.contains(&(&package.name, &package.licence));
            if !is_excepted && !licence_fits(&package.licence) {
                problems.push(format!(
                    "{title} has the licence {:?}, which is not on the list",
                    package.licence
                ));
            }
            if let Some((_, why)) = BANNED.iter().find(|(name, _)| *name == package.name) {
                problems.push(format!("{title} is in the graph: {why}"));
            }
            versions
                .entry(&package.name)
                .or_default()
                .insert(&package.version);
        }
        for (name, found) in &versions {
            if found.len() > 1 && !DUPLICATES.iter().any(|(known, _)| known == name) {
                let found: Vec<&str> = found.iter().copied().collect();
                problems.push(format!(
                    "{name} is in the graph in several versions: {}",
                    found.join(", ")
                ));
            }
        }
        for &(name, _) in DUPLICATES {
            if versions.get(name).is_none_or(|found| found.len() < 2) {
                problems.push(format!(
                    "{name} is listed as a duplicate but is none any more: unlist it"
                ));
            }
        }
        problems
    }
}

/// Whether an SPDX expression can be met with listed licences only.
fn licence_fits(expression: &str) -> bool {
    let flat = expression.replace(['(', ')'], " ").replace('/', " OR ");
    !flat.trim().is_empty()
        && flat.split(" AND ").all(|part| {
            part.split(" OR ")
                .any(|word| LICENCES.contains(&word.split(" WITH ").next().unwrap_or("").trim()))
        })
}

/// Files that git tracks.
fn tracked() -> anyhow::Result<Vec<String>> {
    let list = shell::output(Command::new("git").args(["ls-files"]).current_dir(shell::root()))?;
    Ok(list.lines().map(ToOwned::to_owned).collect())
}

/// Whether cargo would build this Rust file as an integration test beside the crate's `tests/it/main.rs`.
fn is_extra_test_binary(path: &str) -> bool {
    match path.split('/').collect::<Vec<_>>()[..] {
        ["crates", _, _, "tests", _] | ["tests", _, "tests", _] => true,
        ["crates", _, _, "tests", folder, "main.rs"] => folder != "it",
        ["tests", "e2e", "tests", folder, "main.rs"] => !["it", "conformance"].contains(&folder),
        _ => false,
    }
}

/// Whether a Rust file holds only tests, fuzz bodies or their fixtures.
fn is_test_code(path: &str) -> bool {
    path.contains("/tests/")
        || ["tests.rs", "/fuzz.rs", "/fixtures.rs"]
            .iter()
            .any(|it| path.ends_with(it))
}

/// Returns a source file without the module of tests at its end.
fn without_tests(source: &str) -> &str {
    source
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or_default()
}

/// Reads the CRDs that the chart ships, and the table of built-in types.
fn own_fields() -> anyhow::Result<lookups::Fields> {
    let read =
        |path: &str| std::fs::read_to_string(shell::root().join(path)).with_context(|| path.to_owned());
    let mut crds = Vec::new();
    for product in ["fleet", "edge", "search"] {
        for line in read(&format!("deploy/charts/tombolo/files/{product}-crds.jsonl"))?.lines() {
            crds.push(serde_json::from_str(line)?);
        }
    }
    Ok(lookups::Fields::new(
        &crds,
        &read("crates/kube/machinery/src/builtin/types.txt")?,
    ))
}

fn file_problems() -> anyhow::Result<Vec<String>> {
    let (mut problems, fields) = (Vec::new(), own_fields()?);
    for path in tracked()? {
        let Ok(content) = std::fs::read_to_string(shell::root().join(&path)) else {
            continue;
        };
        // What follows from our own words is spelt in pieces, so that this file passes its own rules.
        for word in [concat!("/wo", "rk/"), concat!("/ro", "ot/")] {
            if content.contains(word) {
                problems.push(format!("{path} names a path of somebody's machine: {word}"));
            }
        }
        if path.ends_with(".md") {
            // Folders and images exist, but have no text.
            let read = |file: PathBuf| {
                file.exists()
                    .then(|| std::fs::read_to_string(file).unwrap_or_default())
            };
            let broken = links::broken(&shell::root().join(&path), &content, read);
            problems.extend(
                broken
                    .iter()
                    .map(|link| format!("{path} has a broken link: {link}")),
            );
        }
        if !path.ends_with(".rs") {
            continue;
        }
        problems.extend(fields.problems(&path, &content));
        problems.extend(application::problems(&path, &content));
        problems.extend(boundaries::problems(&path, &content));
        if is_extra_test_binary(&path) {
            problems.push(format!(
                "{path} is a test binary of its own, and each takes a link: make it a module of tests/it/main.rs"
            ));
        }
        let lines = content.lines().count();
        if lines > MOST_LINES {
            problems.push(format!(
                "{path} has {lines} lines, the limit is {MOST_LINES}: split it by idea"
            ));
        }
        for word in [
            concat!("#[ign", "ore"),
            concat!("tod", "o!("),
            concat!("unimpl", "emented!("),
        ] {
            if content.contains(word) {
                problems.push(format!("{path} contains {word}"));
            }
        }
        let is_entry = path.ends_with("/lib.rs") || path.ends_with("/main.rs");
        if is_entry && !content.trim_start().starts_with("//!") {
            problems.push(format!("{path} does not open with what it owns (//!)"));
        }
    }
    Ok(problems)
}

fn library_problems(graph: &Graph) -> anyhow::Result<Vec<String>> {
    let files = Vec::from_iter(tracked()?.iter().map(|path| shell::root().join(path)));
    let mut problems = Vec::new();
    for package in graph.ours.iter().map(|id| &graph.packages[id]) {
        let folder = package.folder().join("src");
        if folder.join("lib.rs").exists() {
            let is_source =
                |file: &&PathBuf| file.starts_with(&folder) && file.extension() == Some("rs".as_ref());
            let sources = files.iter().filter(is_source).flat_map(std::fs::read_to_string);
            let manifest = std::fs::read_to_string(&package.manifest)?;
            problems.extend(libraries::problems(
                &package.name,
                &manifest,
                &Vec::from_iter(sources),
            ));
        }
    }
    Ok(problems)
}

/// The code map must name every crate.
fn map_problems(graph: &Graph) -> anyhow::Result<Vec<String>> {
    let map = std::fs::read_to_string(shell::root().join("ARCHITECTURE.md")).context("ARCHITECTURE.md")?;
    Ok(graph
        .ours
        .iter()
        .map(|id| &graph.packages[id])
        .filter(|package| {
            let named = format!("`{}`", package.name);
            !map.contains(&named)
        })
        .map(|package| format!("ARCHITECTURE.md has no word on `{}`", package.name))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn products_import_neither_each_other_nor_the_control_plane() {
        for (from, to, expected) in [
            ("fleet", "fleet", true),
            ("fleet", "kube", true),
            ("app", "plane", true),
            ("fleet", "plane", false),
            ("search", "fleet", false),
            ("kube", "fleet", false),
        ] {
            assert_eq!(may_import(from, to), expected, "{from} -> {to}");
        }
    }

    #[test]
    fn a_crate_has_one_integration_test_binary() {
        for (path, expected) in [
            ("crates/kube/store/tests/it/main.rs", false),
            ("crates/kube/store/tests/it/crash.rs", false),
            ("crates/kube/store/src/log/tests.rs", false),
            ("tests/e2e/tests/conformance/main.rs", false),
            ("tests/e2e/tests/delivery.rs", true),
            ("crates/kube/store/tests/crash.rs", true),
            ("crates/kube/store/tests/crash/main.rs", true),
        ] {
            assert_eq!(is_extra_test_binary(path), expected, "{path}");
        }
    }

    #[test]
    fn reads_licence_expressions() {
        for good in [
            "MIT",
            "MIT OR Apache-2.0",
            "MIT/Apache-2.0",
            "(MIT OR GPL-3.0) AND Unicode-3.0",
        ] {
            assert!(licence_fits(good), "{good}");
        }
        for bad in ["", "GPL-3.0", "MIT AND GPL-3.0", "MPL-2.0"] {
            assert!(!licence_fits(bad), "{bad}");
        }
    }
}
