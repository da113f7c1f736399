//! The kinds that are compared, with their samples: every built-in one, and those of `definitions/`.

use anyhow::{Result, ensure};
use machinery::schema::Schema;
use machinery::{Gvk, builtin};
use serde_json::Value;

use crate::{crate_path, documents, files, items, text};

/// A resource in all its served versions.
#[derive(Debug)]
pub struct Kind {
    /// `GROUP/PLURAL`, with `core` and `custom` for groups.
    pub(crate) id: String,
    pub(crate) plural: String,
    pub(crate) namespaced: bool,
    pub(crate) verbs: Vec<&'static str>,
    pub(crate) versions: Vec<Version>,
    /// The CustomResourceDefinition, if it is not built in.
    pub(crate) crd: Option<Value>,
}

/// One served version of a kind.
#[derive(Debug)]
pub(crate) struct Version {
    pub(crate) api_version: String,
    pub(crate) schema: Schema,
    pub(crate) subresources: Vec<&'static str>,
    /// Valid objects.
    pub(crate) samples: Vec<Value>,
}

/// Subresources that a kubelet answers.
const STREAMS: [&str; 5] = ["attach", "exec", "log", "portforward", "proxy"];

impl Kind {
    /// The kinds that the words name, each a group, a plural or `GROUP/PLURAL`; all of them for no word.
    ///
    /// # Errors
    /// If a word names nothing, or a sample cannot be read.
    pub fn chosen(words: &[String]) -> Result<Vec<Self>> {
        let mut kinds = built_in();
        for file in files("definitions")? {
            for crd in documents(&file)? {
                kinds.push(custom(crd)?);
            }
        }
        for word in words {
            ensure!(
                kinds.iter().any(|kind| kind.is(word)),
                "no kind is called {word:?}"
            );
        }
        kinds.retain(|kind| words.is_empty() || words.iter().any(|word| kind.is(word)));
        kinds.iter_mut().try_for_each(Self::read_samples)?;
        Ok(kinds)
    }

    /// Whether a word names it.
    pub(crate) fn is(&self, word: &str) -> bool {
        self.id == word || self.id.split('/').any(|part| part == word)
    }

    /// Whether each of its versions has a sample.
    pub(crate) fn has_samples(&self) -> bool {
        self.versions.iter().all(|version| !version.samples.is_empty())
    }

    /// Whether controllers inside kube-apiserver write to its objects shortly after a client did.
    pub(crate) fn is_controlled(&self) -> bool {
        ["apiservices", "customresourcedefinitions", "flowschemas"].contains(&self.plural.as_str())
    }

    /// The path of its objects.
    pub(crate) fn collection(&self, api_version: &str) -> String {
        let root = if api_version.contains('/') { "apis" } else { "api" };
        let scope = if self.namespaced {
            "/namespaces/$NAMESPACE"
        } else {
            ""
        };
        format!("/{root}/{api_version}{scope}/{}", self.plural)
    }

    fn read_samples(&mut self) -> Result<()> {
        let file = crate_path(&format!("samples/{}.yaml", self.id));
        let samples = if file.exists() {
            documents(&file)?
        } else {
            Vec::new()
        };
        for version in &mut self.versions {
            let fits = |sample: &&Value| sample["apiVersion"] == version.api_version;
            version.samples = samples.iter().filter(fits).cloned().collect();
        }
        Ok(())
    }
}

fn built_in() -> Vec<Kind> {
    let mut kinds: Vec<Kind> = Vec::new();
    for resource in builtin::resources() {
        let group = if resource.group.is_empty() {
            "core"
        } else {
            resource.group
        };
        let id = format!("{group}/{}", resource.plural);
        let api_version = resource.api_version();
        let subresources = resource.subresources.iter().map(|subresource| subresource.name);
        let version = Version {
            schema: builtin::schema(&Gvk::new(&api_version, resource.kind))
                .cloned()
                .unwrap_or_default(),
            api_version,
            subresources: subresources.filter(|name| !STREAMS.contains(name)).collect(),
            samples: Vec::new(),
        };
        match kinds.iter_mut().find(|kind| kind.id == id) {
            Some(kind) => kind.versions.push(version),
            None => kinds.push(Kind {
                id,
                plural: resource.plural.to_owned(),
                namespaced: resource.namespaced,
                verbs: resource.verbs.clone(),
                versions: vec![version],
                crd: None,
            }),
        }
    }
    kinds
}

fn custom(mut crd: Value) -> Result<Kind> {
    let plural = text(&crd["spec"]["names"]["plural"]).to_owned();
    crd["metadata"]["name"] = format!("{plural}.$GROUP").into();
    let served = items(&crd["spec"]["versions"])
        .iter()
        .filter(|version| version["served"] == true);
    let versions = served.map(|version| {
        let has = |name: &&str| version["subresources"][*name].is_object();
        Ok(Version {
            api_version: format!("$GROUP/{}", text(&version["name"])),
            schema: Schema::from_openapi(&version["schema"]["openAPIV3Schema"])?,
            subresources: ["scale", "status"].into_iter().filter(has).collect(),
            samples: Vec::new(),
        })
    });
    Ok(Kind {
        id: format!("custom/{plural}"),
        plural,
        namespaced: crd["spec"]["scope"] == "Namespaced",
        verbs: vec!["create", "get"],
        versions: versions.collect::<Result<_>>()?,
        crd: Some(crd),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_served_version_of_every_kind_has_a_sample() {
        let kinds = Kind::chosen(&[]).unwrap();
        let lacking: Vec<_> = kinds
            .iter()
            .filter(|kind| !kind.has_samples())
            .map(|kind| &kind.id)
            .collect();
        assert!(lacking.is_empty(), "{lacking:?}");
    }
}
