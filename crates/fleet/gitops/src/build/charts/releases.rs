//! Checks the marks in the charts that are delivered as releases. The clusters render those again, and know more than the hub,
//! so a chart that does not render here is only a warning.

use std::collections::{BTreeMap, BTreeSet};

use application::source::Directory;
use distribution::overrides::scoped::merge_values;
use distribution::overrides::values_files;
use distribution::variants::Settings;
use fleet_api::chart_archive::Archives;
use fleet_api::overrides::Override;
use helm::Helm;
use machinery::json::{entries, text};
use serde_json::{Value, json};

use super::render::{self, Chart, Library, Renderer};
use crate::build::per_cluster::directories;
use crate::build::{self, Findings, Reader, marks};

/// How many values are tried that no cluster has yet.
const MAX_POSSIBLE_VALUES: usize = 16;

/// Adds the warnings about a build's charts. A directory fails if Helm would install an object that must not be delivered.
pub(crate) async fn check(reader: &Reader<'_>, mut build: Directory) -> Result<Directory, Findings> {
    let (library, mut results) = (Library::new(build.archives.clone()).await?, Vec::new());
    let renderer = Renderer {
        helm: &reader.context.helm,
        source: reader.settings,
    };
    for it in directories(reader, &build)? {
        results.push((
            it.name,
            check_directory(renderer, &library, &it.objects, &it.clusters).await,
        ));
    }
    let mut warnings = BTreeSet::new();
    for (name, result) in results {
        match (result, &mut build.per_cluster) {
            (Ok(found), _) => warnings.extend(found),
            (Err(problems), Some(all)) => drop(all.insert(name, Err(problems.to_string()))),
            (Err(problems), None) => return Err(problems),
        }
    }
    build.warnings.extend(warnings);
    Ok(build)
}

/// Returns the warnings about the marks in packed HelmCharts, given their Overrides.
///
/// # Errors
/// If Helm would install an object that must not be delivered.
pub async fn check_charts(
    helm: &Helm,
    objects: &[Value],
    archives: &Archives,
) -> Result<BTreeSet<String>, Findings> {
    let renderer = Renderer {
        helm,
        source: &build::Settings::default(),
    };
    check_directory(
        renderer,
        &Library::new(archives.clone()).await?,
        &Vec::from_iter(objects),
        &[None],
    )
    .await
}

/// Returns each of the values and values files of a chart's Overrides, over `base`.
fn possible_values(chart: &Chart<'_>, base: &Value) -> Vec<Value> {
    let all = chart.overrides.iter().flat_map(|it| {
        let spec = Override::view(it).spec();
        let files =
            entries(spec.values_file_contents().json()).flat_map(|it| values_files::parse(text(it.1)));
        files.chain(Some(spec.values().clone()).filter(|it| it.is_object() && spec.template() != Some(true)))
    });
    let over_base = |values| {
        let mut merged = base.clone();
        merge_values(&mut merged, values);
        merged
    };
    all.take(MAX_POSSIBLE_VALUES).map(over_base).collect()
}

async fn check_directory(
    renderer: Renderer<'_>,
    library: &Library,
    objects: &[&Value],
    clusters: &[Option<&Value>],
) -> Result<BTreeSet<String>, Findings> {
    let (charts, parameters) = render::find(objects, library, renderer.source.default_namespace());
    let (mut warnings, mut problems) = (BTreeSet::new(), Findings::default());
    for (index, chart) in charts.iter().enumerate() {
        if !chart.may_have_marks {
            continue;
        }
        // Values from the hub may switch a template off.
        let has_all_values = chart
            .overrides
            .iter()
            .all(|it| Override::view(it).spec().values_from().is_empty());
        let base = parameters
            .settings(None)
            .map_or(json!({}), |mut it| it.values.swap_remove(index));
        // Each case says whether a cluster is known to have it.
        let mut cases = BTreeMap::new();
        let mut add = |values: Value, settings: Settings, is_certain| {
            let settings = Settings {
                values: vec![values],
                ..settings
            };
            cases.entry(settings.name("")).or_insert((settings, is_certain));
        };
        for cluster in clusters {
            match parameters.settings(*cluster) {
                Ok(it) => add(it.values[index].clone(), it, has_all_values),
                Err(_) => add(base.clone(), Settings::default(), false),
            }
        }
        for values in possible_values(chart, &base) {
            add(values, Settings::default(), false);
        }
        let mut failures = Vec::new();
        for (settings, is_certain) in cases.values() {
            let output = renderer.render(chart, &settings.values[0], settings, 0).await;
            match output.map(|output| marks::check_release(&output.objects).map_err(|it| output.locate(it))) {
                Ok(Ok(found)) => warnings.extend(found.iter().map(|it| format!("{}: {it}", chart.feed))),
                Ok(Err(found)) if *is_certain => problems.add(found),
                Ok(Err(found)) => drop(warnings.insert(format!("with some values, {found}"))),
                Err(failure) => failures.push((*is_certain, failure.problems)),
            }
        }
        let failure = failures.iter().find(|it| it.0 || failures.len() == cases.len());
        warnings.extend(failure.map(|it| {
            format!(
                "a chart that does not render on the hub is not checked for Argo CD's hooks: {}",
                it.1
            )
        }));
    }
    problems.finish().map(|()| warnings)
}
