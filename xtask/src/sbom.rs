//! The CycloneDX 1.5 SBOM of a program: the crates that are linked into it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use serde_json::{Value, json};

use crate::shell;

pub(crate) fn generate(program: &str, target: &str) -> anyhow::Result<Value> {
    // `cargo metadata` would resolve features for the whole workspace, and list crates that this program lacks.
    let mut command = shell::cargo(&["tree", "--locked", "--package", program, "--target", target]);
    command.args([
        "--edges=normal,no-proc-macro",
        "--prefix=depth",
        "--format=|{p}|{l}|",
    ]);
    let tree = shell::output(&mut command)?;
    from_tree(&tree).with_context(|| format!("cannot parse the output of {command:?}"))
}

/// Each line is `DEPTH|NAME vVERSION [(SOURCE)]|LICENSE|`.
fn from_tree(tree: &str) -> Option<Value> {
    let mut components = BTreeMap::new();
    let mut dependencies: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut ancestors: Vec<String> = Vec::new();
    for line in tree.lines() {
        let mut fields = line.split('|');
        let (depth, mut package, license) = (fields.next()?, fields.next()?.split(' '), fields.next()?);
        let (name, version) = (package.next()?, package.next()?.strip_prefix('v')?);
        let id = format!("{name}@{version}");
        let mut component = json!({"type": "library", "bom-ref": id, "name": name, "version": version});
        if !license.is_empty() {
            component["licenses"] = json!([{"expression": license.replace('/', " OR ")}]);
        }
        // With a purl, scanners would take a workspace crate for the crate of the same name on crates.io.
        if package.next().is_none() {
            component["purl"] = format!("pkg:cargo/{}", id.replace('+', "%2B")).into();
        }
        ancestors.truncate(depth.parse().ok()?);
        if let Some(parent) = ancestors.last() {
            dependencies.get_mut(parent)?.insert(id.clone());
        }
        dependencies.entry(id.clone()).or_default();
        components.insert(id.clone(), component);
        ancestors.push(id);
    }
    let mut program = components.remove(ancestors.first()?)?;
    program["type"] = "application".into();
    let dependencies = dependencies
        .iter()
        .map(|(id, on)| json!({"ref": id, "dependsOn": on}));
    Some(json!({
        "bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1,
        "metadata": {"component": program},
        "components": Vec::from_iter(components.into_values()),
        "dependencies": Vec::from_iter(dependencies),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_each_crate_once_with_its_dependencies_and_without_paths() {
        let tree = "0|app v1.0.0 (/src/app)|MIT|\n1|api v1.0.0 (/src/api)||\n\
                    2|z v2.0.0+c|MIT/Zlib|\n1|z v2.0.0+c|MIT/Zlib| (*)\n";
        let sbom = from_tree(tree).unwrap();
        assert_eq!(sbom["metadata"]["component"]["name"], "app");
        assert_eq!(
            sbom["components"],
            json!([
                {"type": "library", "bom-ref": "api@1.0.0", "name": "api", "version": "1.0.0"},
                {"type": "library", "bom-ref": "z@2.0.0+c", "name": "z", "version": "2.0.0+c",
                 "purl": "pkg:cargo/z@2.0.0%2Bc", "licenses": [{"expression": "MIT OR Zlib"}]},
            ])
        );
        assert_eq!(
            sbom["dependencies"],
            json!([
                {"ref": "api@1.0.0", "dependsOn": ["z@2.0.0+c"]},
                {"ref": "app@1.0.0", "dependsOn": ["api@1.0.0", "z@2.0.0+c"]},
                {"ref": "z@2.0.0+c", "dependsOn": []},
            ])
        );
    }
}
