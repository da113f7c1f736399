//! Renders a chart for an application of a root.

use adoption::request::Rendering;
use adoption::{Built, Describe as _};
use distribution::variants::Settings;
use fleet_api::apps::HELM_CHARTS;
use fleet_api::feed::Feed;
use helm::Helm;
use machinery::json::strings;
use serde_json::{Value, json};

use super::render::{Library, Renderer, find};
use crate::build::{self, Findings};

/// Replaces a packed chart by its objects.
pub(crate) async fn render_packed(
    mut built: Built,
    rendering: &Rendering,
    helm: &Helm,
) -> Result<Built, Findings> {
    let Rendering {
        name,
        namespace,
        values,
        ..
    } = rendering;
    let mut chart = json!({"apiVersion": HELM_CHARTS.api_version(), "kind": HELM_CHARTS.kind, "metadata": {"name": name}, "spec": *built.objects.remove(0)});
    machinery::patch::merge_patch(
        &mut chart["spec"],
        &json!({"targetNamespace": namespace, "skipCRDs": rendering.skips_crds}),
    );
    let library = Library::new(std::mem::take(&mut built.archives)).await?;
    let (mut charts, reads) = find(&[&chart], &library, namespace);
    charts[0].request = Some(rendering);
    let capabilities = rendering.capabilities.as_deref().unwrap_or_default();
    built.needs_capabilities = capabilities.is_null()
        && (reads.reads_version || reads.reads_apis || values.to_string().contains("Capabilities"));
    if built.needs_capabilities {
        return Ok(built);
    }
    let settings = Settings {
        values: Vec::new(),
        kubernetes_version: capabilities[0].as_str().map(str::to_owned),
        api_versions: strings(&capabilities[1]).map(str::to_owned).collect(),
    };
    let source = &build::Settings {
        name: rendering.owner.clone(),
        ..Default::default()
    };
    let rendered = Renderer { helm, source }
        .render_twice(&charts[0], values, &settings, &json!([chart, **values]))
        .await;
    let (output, warnings) =
        rendered.map_err(|it| it.problems.edit(|it| it.below(&charts[0].feed.to_string())))?;
    built.positions = output
        .objects
        .iter()
        .map(|it| output.templates.get(&Feed::from_object(it)).cloned())
        .collect();
    built.warnings.extend(output.objects.iter().filter(|it| ends_in_blank_line(it)).map(|it| {
        format!(
            "{}: a text ends in blank lines, which Helm 3 drops at the end of a template and Helm 4 keeps; check the dry run's changes",
            Feed::from_object(it)
        )
    }));
    built.objects = output.objects.into_iter().map(Into::into).collect();
    built.warnings.extend(warnings);
    Ok(built)
}

/// Whether any text in a value does, as a `|+` block can.
fn ends_in_blank_line(value: &Value) -> bool {
    match value {
        Value::String(text) => text.ends_with("\n\n"),
        Value::Array(items) => items.iter().any(ends_in_blank_line),
        Value::Object(fields) => fields.values().any(ends_in_blank_line),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_blank_lines_that_a_block_keeps_count() {
        for (block, expected) in [("|+", true), ("|", false), ("|-", false), (">+", true)] {
            let object =
                codec::yaml::parse_one(&format!("list:\n- f: {block}\n    a\n\n    b\n\n\n")).unwrap();
            assert_eq!(ends_in_blank_line(&object), expected, "{block}");
        }
    }
}
