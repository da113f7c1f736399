//! An Override's `valuesFiles`. The Source stores the text of every file that they can name in the Override, or, if
//! they are too large for that, with its [directories](crate::directories).

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::overrides::{Override, OverrideSpecView, is_override};
use machinery::meta;
use serde_json::{Value, json};

use super::Problem;
use super::scoped::merge_values;
use crate::cluster_path::ClusterPath;

/// Above this, an Override and its last-applied annotation come near etcd's limit.
const MAX_INLINE_BYTES: usize = 256 << 10;
/// The only key of `valuesFileContents` once the files are detached. No relative path equals it.
const DETACHED: &str = "/";

/// The texts of values files, by the name of their Override and their path.
pub type Detached = BTreeMap<String, Value>;

/// Returns whether an object is an Override whose files must be detached.
pub fn is_too_large(object: &Value) -> bool {
    is_override(object)
        && Override::view(object)
            .spec()
            .values_file_contents()
            .json()
            .to_string()
            .len()
            > MAX_INLINE_BYTES
}

/// Takes the files out of the Overrides that are too large.
pub fn detach(objects: &mut [Value]) -> Detached {
    let take = |object: &mut Value| {
        let files = Override::view(object)
            .spec()
            .values_file_contents()
            .json()
            .clone();
        object["spec"]["valuesFileContents"] = json!({DETACHED: "stored with the Source's directories"});
        (meta::name(object).to_owned(), files)
    };
    objects
        .iter_mut()
        .filter(|it| is_too_large(it))
        .map(take)
        .collect()
}

/// Returns whether an Override's files are stored elsewhere.
pub fn is_detached(object: &Value) -> bool {
    Override::view(object)
        .spec()
        .values_file_contents()
        .at(DETACHED)
        .is_some()
}

/// Gives a resolved Override those of its detached files that a cluster reads.
pub(crate) fn attach(policy: &Arc<Value>, detached: &Detached, cluster: &Value) -> Arc<Value> {
    let (spec, mut attached) = (Override::view(policy).spec(), Arc::clone(policy));
    if is_detached(policy)
        && let Some(files) = detached.get(meta::name(policy))
    {
        let names = paths(spec)
            .into_iter()
            .flatten()
            .filter_map(|it| it.expand(cluster).ok());
        Arc::make_mut(&mut attached)["spec"]["valuesFileContents"] =
            names.map(|it| (it.clone(), files[it].clone())).collect();
    }
    attached
}

/// Parses a values file. As in Helm, a later document wins.
///
/// # Errors
/// If it is not YAML, or not a map.
pub fn parse(text: &str) -> Result<Value, String> {
    let documents = codec::yaml::parse_with(text, codec::yaml::Duplicates::LastWins, &Default::default());
    let mut merged = json!({});
    for document in documents
        .map_err(|it| it.to_string())?
        .into_iter()
        .filter(|it| !it.is_null())
    {
        if !document.is_object() {
            return Err("values must be a map, such as \"replicas: 2\"".to_owned());
        }
        merge_values(&mut merged, document);
    }
    Ok(merged)
}

/// Returns the paths of an Override.
///
/// # Errors
/// A message that starts with the invalid field.
pub fn paths(spec: OverrideSpecView<'_>) -> Result<Vec<ClusterPath>, String> {
    let parse = |(index, text): (usize, &str)| {
        let path = if text.starts_with('/') {
            Err("must be a relative path".to_owned())
        } else {
            ClusterPath::parse(text)
        };
        path.map_err(|problem| format!("spec.valuesFiles[{index}]: {problem}"))
    };
    spec.values_files().iter().enumerate().map(parse).collect()
}

/// Merges a cluster's files into a chart's values.
pub(super) fn apply(values: &mut Value, resolved: &Value, clusters: &[Arc<Value>]) -> Result<(), Problem> {
    let spec = Override::view(resolved).spec();
    for path in paths(spec).map_err(Problem::Patch)? {
        let path = path.expand(clusters.first().map_or(&Value::Null, |it| it));
        let path = path.map_err(|it| {
            Problem::NoValuesFile(format!("spec.valuesFiles names no file for the cluster: {it}"))
        })?;
        let text = spec.values_file_contents().at(&path);
        let text = text.ok_or_else(|| {
            Problem::NoValuesFile(format!("the values file {path} does not exist in this revision"))
        })?;
        merge_values(
            values,
            parse(text).map_err(|problem| Problem::Patch(format!("{path}: {problem}")))?,
        );
    }
    Ok(())
}
