//! Reads the scenarios, and what is recorded for them. `scenarios/templates.yaml` describes the format.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use machinery::patch::merge_patch;
use serde::Deserialize;
use serde_json::{Value, json};

/// A state, in the form of [`crate::state`].
pub(crate) type Lines = Vec<String>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tool {
    Flux,
    Argocd,
}

impl Tool {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Flux => "flux",
            Self::Argocd => "argocd",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Scenario {
    /// Such as `flux/prune`.
    pub(crate) name: String,
    pub(crate) tool: Tool,
    pub(crate) steps: Vec<Step>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Step {
    pub(crate) title: String,
    /// Commands for the first cluster, which precede the commit.
    #[serde(default)]
    pub(crate) kubectl: Vec<String>,
    /// What the commit changes: a list of objects, a text, or null.
    #[serde(default)]
    pub(crate) files: BTreeMap<String, Value>,
    /// An Application that is synced by hand.
    pub(crate) sync: Option<String>,
    #[serde(default)]
    pub(crate) differences: Vec<Difference>,
}

/// Where a root differs. Each has a `reason`, unless an earlier step has given that.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(
    not(test),
    expect(dead_code, reason = "a test generates the reference from the texts")
)]
pub(crate) struct Difference {
    /// What differs on purpose, and why.
    pub(crate) reason: Option<String>,

    /// The lines that only the tool has.
    #[serde(default)]
    original: Lines,
    /// The lines that only a root has.
    #[serde(default)]
    root: Lines,
}

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios")
}

fn read(path: &Path) -> anyhow::Result<Value> {
    Ok(codec::yaml::parse_one(&std::fs::read_to_string(path)?)?)
}

/// Turns `{KIND: NAME, ...}` into an object.
fn expand(short: &Value, templates: &Value) -> anyhow::Result<Value> {
    let mut fields = short
        .as_object()
        .with_context(|| format!("{short} is not a map"))?
        .clone();
    let kind = fields.keys().find(|it| templates.get(it).is_some());
    let kind = kind
        .with_context(|| format!("{short} names no template"))?
        .clone();
    let name = fields.remove(&kind).unwrap_or_default();
    let mut object = serde_json::from_str(&templates[&kind].to_string().replace("$NAME", rig::text(&name)))?;
    for key in ["annotations", "labels", "namespace"] {
        if let Some(value) = fields.remove(key) {
            merge_patch(&mut object, &json!({"metadata": {key: value}}));
        }
    }
    merge_patch(&mut object, &fields.into());
    Ok(object)
}

fn load_one(path: &Path, tool: Tool, templates: &Value) -> anyhow::Result<Scenario> {
    let mut steps: Vec<Step> = serde_json::from_value(read(path)?)?;
    let first = steps.first_mut().context("it has no step")?;
    if tool == Tool::Flux {
        first
            .files
            .insert("top/flux.yaml".to_owned(), templates["bootstrap"].clone());
    }
    for file in steps.iter_mut().flat_map(|it| it.files.values_mut()) {
        for object in file.as_array_mut().into_iter().flatten() {
            *object = expand(object, templates)?;
        }
    }
    let name = format!(
        "{}/{}",
        tool.name(),
        path.file_stem().unwrap_or_default().display()
    );
    Ok(Scenario { name, tool, steps })
}

pub(crate) fn load() -> anyhow::Result<Vec<Scenario>> {
    let (templates, mut all) = (read(&directory().join("templates.yaml"))?, Vec::new());
    for tool in [Tool::Flux, Tool::Argocd] {
        for entry in std::fs::read_dir(directory().join(tool.name()))? {
            let path = entry?.path();
            if path.extension().is_some_and(|it| it == "yaml") {
                all.push(load_one(&path, tool, &templates).with_context(|| path.display().to_string())?);
            }
        }
    }
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(all)
}

impl Scenario {
    /// Returns the objects of all its commits.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &Value> {
        self.steps
            .iter()
            .flat_map(|it| it.files.values())
            .flat_map(rig::list)
    }

    pub(crate) fn impersonates(&self) -> bool {
        self.objects()
            .any(|it| it["spec"]["destinationServiceAccounts"].is_array())
    }

    fn recording(&self) -> PathBuf {
        directory().join(format!("{}.txt", self.name))
    }

    pub(crate) fn record(&self, states: &[Lines]) -> anyhow::Result<()> {
        let steps = self
            .steps
            .iter()
            .zip(states)
            .map(|(step, it)| format!("# {}\n{}\n", step.title, it.join("\n")));
        Ok(std::fs::write(
            self.recording(),
            Vec::from_iter(steps).join("\n"),
        )?)
    }

    /// Returns the state after each step: as recorded, or with the differences of a root.
    pub(crate) fn expected(&self, is_root: bool) -> anyhow::Result<Vec<Lines>> {
        let text = std::fs::read_to_string(self.recording()).context("it is not recorded")?;
        let blocks = Vec::from_iter(
            text.split("\n\n")
                .map(|it| Vec::from_iter(it.lines().map(str::to_owned))),
        );
        let titles = self.steps.iter().map(|it| Some(format!("# {}", it.title)));
        ensure!(
            titles.eq(blocks.iter().map(|it| it.first().cloned())),
            "it has changed since it was recorded"
        );
        let expect = |(step, mut lines): (&Step, Lines)| {
            lines.remove(0);
            for difference in step.differences.iter().filter(|_| is_root) {
                for line in &difference.original {
                    let index = lines.iter().position(|it| it == line);
                    lines.remove(index.with_context(|| format!("{}: {line:?} is not recorded", step.title))?);
                }
                lines.extend_from_slice(&difference.root);
            }
            lines.sort();
            Ok(lines)
        };
        self.steps.iter().zip(blocks).map(expect).collect()
    }
}
