//! `--compare`: prints how one object differs between clusters.

use std::io::Write;

use application::plan::fields::{Change, Field};
use find::{Comparison, Search, Variant};
use fleet_client::sanitize;
use machinery::meta;
use serde_json::{Value, json};

use super::print::Printer;
use super::{FindOptions, Output};
use crate::{Error, Format};

pub(super) async fn compare(
    search: &mut Search<'_>,
    options: &FindOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    if matches!(
        options.output,
        Output::Csv | Output::Format(Format::Name | Format::Columns(_))
    ) {
        return Err(Error::Usage(
            "--compare takes -o table, wide, json, yaml or jsonpath=TEMPLATE".into(),
        ));
    }
    let comparison = search.compare().await?;
    let mut printer = Printer::new(options);
    if !printer.is_table() {
        return printer.value(out, to_value(&comparison));
    }
    for line in lines(&comparison, printer.is_wide()) {
        writeln!(out, "{}", sanitize(&line))?;
    }
    Ok(())
}

fn lines(comparison: &Comparison, is_wide: bool) -> Vec<String> {
    let mut lines = vec![comparison.title()];
    for (index, variant) in comparison.variants.iter().enumerate() {
        let label = match (index, comparison.variants.len()) {
            (0, 1) if variant.clusters.len() == 1 => "Only in",
            (0, 1) => "Identical in",
            (0, _) => "Baseline",
            _ => "Differs in",
        };
        lines.push(format!("{label}: {}", variant.clusters.join(", ")));
        lines.extend(variant.differences.iter().map(|field| match &field.change {
            Change::Shown(old, new) if is_wide => {
                format!("  {}: {} -> {}", field.path, json!(old), json!(new))
            }
            Change::Shown(..) | Change::Hidden(_) => format!("  {}", field.to_line()),
        }));
    }
    for (label, names) in [
        ("Missing in", &comparison.missing),
        ("Not searched completely", &comparison.incomplete),
    ] {
        lines.extend((!names.is_empty()).then(|| format!("{label}: {}", names.join(", "))));
    }
    lines
}

fn to_value(comparison: &Comparison) -> Value {
    let found = &comparison.object;
    let variant = |variant: &Variant| {
        let differences: Value = variant.differences.iter().map(Field::to_value).collect();
        json!({"clusters": variant.clusters, "differences": differences})
    };
    json!({
        "object": {
            "apiVersion": found["apiVersion"], "kind": found["kind"],
            "namespace": meta::namespace(found), "name": meta::name(found),
        },
        "variants": comparison.variants.iter().map(variant).collect::<Value>(),
        "missing": comparison.missing, "incomplete": comparison.incomplete,
    })
}
