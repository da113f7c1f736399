//! Composes the values of a HelmRelease, as far as the root has them. No message quotes one.

use codec::yaml::{self, Duplicates};
use fleet_api::helm_values::as_map;
use fleet_api::helm_values::layers::{Layer, Layered};
use fleet_api::releases::{Release, SEALED_VALUES, VALUES};
use machinery::json::{items, text};
use machinery::meta;
use serde_json::{Value, json};

use crate::scope::{Scope, Stop};
use crate::{Describe as _, Id};

/// The values of an application's releases must fit in one Description.
const MAX_BYTES: usize = 700 << 10;

fn parse_yaml(text: &str) -> Option<Vec<Value>> {
    yaml::parse_with(text, Duplicates::LastWins, &Default::default()).ok()
}

fn layer(index: usize, reference: &Value, namespace: &str) -> Layer {
    Layer {
        field: format!("spec.valuesFrom[{index}]"),
        kind: meta::kind(reference).to_owned(),
        namespace: Some(namespace.to_owned()),
        name: text(&reference["name"]).to_owned(),
        key: reference["valuesKey"]
            .as_str()
            .unwrap_or("values.yaml")
            .to_owned(),
        target_path: reference["targetPath"]
            .as_str()
            .filter(|it| !it.is_empty())
            .map(str::to_owned),
        literal: reference["literal"] == true,
        optional: reference["optional"] == true,
        value: None,
    }
}

/// Adds the values to the HelmChart, and returns warnings. An object that the root does not have is left to the members.
pub(super) fn add(
    definition: &Value,
    scope: &Scope<'_>,
    chart: &mut Value,
    release: &mut Release,
) -> Result<Vec<String>, Stop> {
    let [inline, references] = ["values", "valuesFrom"].map(|it| &definition["spec"][it]);
    let top = as_map(inline.clone())
        .ok_or("it must be a map")
        .at("spec.values")?;
    let (mut all, mut warnings) = (
        Layered {
            layers: Vec::new(),
            top,
        },
        Vec::new(),
    );
    for (index, reference) in items(references).enumerate() {
        let layer = layer(index, reference, meta::namespace(definition));
        let (kind, id) = (&layer.kind, Id::new(meta::namespace(definition), &layer.name));
        let Ok(object) = scope.object(kind, &id) else {
            release.values_from.push(format!("{kind}/{}", layer.name));
            all.layers.push(layer);
            continue;
        };
        if scope
            .copy(kind, &id)
            .is_some_and(|it| it.fingerprint == object.fingerprint)
        {
            warnings.push(format!(
                "{}: {kind} {id} is read from a copy; to read it in each cluster, run `kubectl -n {} delete {} {}` on the hub, unless a \
                 substituteFrom needs it",
                layer.field, meta::namespace(&object), kind.to_lowercase(), meta::name(&object)
            ));
        }
        all.layers.extend(layer.read(Some(&object), parse_yaml)?);
    }
    let secrets = all
        .layers
        .iter()
        .filter(|it| it.is_secret() && it.value.is_some());
    let (sources, (composed, integers)) = (Vec::from_iter(secrets.map(Layer::title)), all.compose()?);
    let (public, complete) = if release.values_from.is_empty() {
        if !integers.is_empty() {
            chart["spec"]["integerValues"] = json!(integers);
        }
        (all.public(), composed)
    } else {
        (all.clone().without_secrets().join(), all.join())
    };
    if complete.to_string().len() > MAX_BYTES {
        return Err(
            format!("with valuesFrom, they are larger than {} KiB", MAX_BYTES >> 10)
                .at("spec.values")
                .into(),
        );
    }
    chart[VALUES] = public;
    if !sources.is_empty() {
        chart[SEALED_VALUES] = json!({"sources": sources, VALUES: complete});
    }
    Ok(warnings)
}
