//! Checks that our CRDs are compatible with Clusterpedia's.

#![expect(
    clippy::disallowed_methods,
    reason = "the tests read the facts files, and write them if UPDATE_FACTS is set"
)]

use std::path::{Path, PathBuf};

use machinery::meta;
use serde_json::Value;

fn facts_file(crd: &Value) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("facts/{}.tsv", meta::name(crd)))
}

#[test]
fn crds_are_compatible_with_clusterpedia() {
    let crds = search_api::crds();
    assert_eq!(crds.len(), 4);
    for crd in &crds {
        let clusterpedia = std::fs::read_to_string(facts_file(crd)).unwrap();
        let incompatibilities = crd::facts::incompatibilities(&clusterpedia, &crd::facts::from_crd(crd));
        assert_eq!(incompatibilities, Vec::<String>::new(), "{}", meta::name(crd));
    }
}

#[test]
fn tables_are_current() {
    let Some(folder) = testkit::compat_data("crds/clusterpedia") else {
        return;
    };
    for crd in search_api::crds() {
        let (plural, group) = meta::name(&crd).split_once('.').unwrap();
        let text = std::fs::read_to_string(folder.join(format!("{group}_{plural}.yaml"))).unwrap();
        let table = crd::facts::from_crd(&codec::yaml::parse(&text).unwrap()[0]);
        let path = facts_file(&crd);
        if std::env::var_os("UPDATE_FACTS").is_some() {
            std::fs::write(&path, &table).unwrap();
        }
        let committed = std::fs::read_to_string(&path).unwrap();
        assert_eq!(
            committed,
            table,
            "{} is stale: run `cargo xtask codegen search-crds`",
            path.display()
        );
    }
}
