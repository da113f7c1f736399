//! Checks the CRDs against the facts files, which list the schema properties of OpenYurt's CRDs.

#![expect(
    clippy::disallowed_methods,
    reason = "the tests read the facts files, and rewrite them if UPDATE_FACTS is set"
)]

use std::path::{Path, PathBuf};

use machinery::meta;
use serde_json::Value;

fn facts_file(crd: &Value) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("facts/{}.tsv", meta::name(crd)))
}

#[test]
fn crds_have_every_schema_property_of_the_openyurt_crds() {
    let crds = edge_api::crds();
    for crd in &crds {
        let openyurt_facts = std::fs::read_to_string(facts_file(crd)).unwrap();
        let incompatibilities = crd::facts::incompatibilities(&openyurt_facts, &crd::facts::from_crd(crd));
        assert_eq!(incompatibilities, Vec::<String>::new(), "{}", meta::name(crd));
    }
}

#[test]
fn tables_are_current() {
    let Some(folder) = testkit::compat_data("crds/openyurt") else {
        return;
    };
    for crd in edge_api::crds() {
        let (plural, group) = meta::name(&crd).split_once('.').unwrap();
        let text = std::fs::read_to_string(folder.join(format!("{group}_{plural}.yaml"))).unwrap();
        let mut openyurt_crd = codec::yaml::parse(&text).unwrap().remove(0);
        if plural == "platformadmins" {
            // No client can use the unserved versions, whose schemas embed whole Deployments.
            let versions = openyurt_crd["spec"]["versions"].as_array_mut().unwrap();
            versions.retain(|version| version["served"] == true);
        }
        let derived_facts = crd::facts::from_crd(&openyurt_crd);
        let path = facts_file(&crd);
        if std::env::var_os("UPDATE_FACTS").is_some() {
            std::fs::write(&path, &derived_facts).unwrap();
        }
        let committed = std::fs::read_to_string(&path).unwrap();
        assert_eq!(
            committed,
            derived_facts,
            "{} is stale: run `cargo xtask codegen edge-crds`",
            path.display()
        );
    }
}
