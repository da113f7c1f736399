//! Delivers charts as objects: replaces each directory that has charts by its [variants].

use std::collections::{BTreeMap, BTreeSet};

use adoption::Describe as _;
use application::source::Directory;
use distribution::variants::{self, Parameters, Settings};
use fleet_api::annotations::KEEP;
use fleet_api::apps::HelmChart;
use fleet_api::data;
use fleet_api::feed::Feed;
use fleet_api::hooks::HELM_HOOK;
use fleet_api::overrides::Override;
use futures::{FutureExt as _, StreamExt as _};
use machinery::meta;
use serde_json::{Value, json};

use super::annotations::inherit;
use super::render::{self, Chart, Failure, Library, Renderer};
use crate::build::per_cluster::{Built, CONCURRENT_BUILDS, Collector, directories};
use crate::build::{Findings, Reader, marks};

/// A variant to build.
struct Variant<'a> {
    directory: &'a Built<'a>,
    charts: &'a [Chart<'a>],
    settings: Settings,
    /// The namespaces of its clusters.
    clusters: BTreeSet<String>,
}

/// Renders the charts of a build for the Source's clusters.
///
/// # Errors
/// If a chart fails for all clusters with equal values. Otherwise only those for which it fails are held, so that no cluster
/// can stop the others by what it reports.
pub(crate) async fn expand(reader: &Reader<'_>, build: Directory) -> Result<Directory, Findings> {
    let (library, built) = (
        Library::new(build.archives.clone()).await?,
        directories(reader, &build)?,
    );
    let found = Vec::from_iter(
        built
            .iter()
            .map(|it| render::find(&it.objects, &library, reader.settings.default_namespace())),
    );
    let (mut all, mut variants, mut parameters) = (Collector::default(), BTreeMap::new(), BTreeMap::new());
    for (name, error) in build
        .per_cluster
        .iter()
        .flatten()
        .filter_map(|it| Some((it.0, it.1.as_ref().err()?)))
    {
        all.add_failure(name, error.clone());
    }
    for (directory, (charts, own)) in built.iter().zip(&found) {
        parameters.extend((!charts.is_empty()).then(|| (directory.name.clone(), own.clone())));
        match variants_of(directory, charts, own) {
            Ok(found) => variants.extend(found),
            Err(problem) => all.add_failure(&Settings::default().name(&directory.name), problem),
        }
    }
    let renderer = Renderer {
        helm: &reader.context.helm,
        source: reader.settings,
    };
    let builds = Vec::from_iter(variants.iter().map(|(name, variant)| {
        variant
            .build(renderer)
            .map(move |it| (name, &variant.clusters, it))
            .boxed()
    }));
    let mut builds = futures::stream::iter(builds).buffered(CONCURRENT_BUILDS);
    let (mut failed, mut working) = (BTreeMap::new(), BTreeSet::new());
    while let Some((name, clusters, result)) = builds.next().await {
        match result {
            Ok(directory) => {
                working.insert(variants::family(name));
                all.add(std::slice::from_ref(name), directory, clusters.clone())?;
            }
            Err(failure) if failure.is_transient => return Err(failure.problems),
            Err(Failure { problems, .. }) => {
                all.add_failure(name, problems.to_string());
                failed.extend((!clusters.is_empty()).then_some((variants::family(name), problems)));
            }
        }
    }
    let mut problems = Findings::default();
    failed
        .into_iter()
        .filter(|it| !working.contains(it.0))
        .for_each(|it| problems.add(it.1));
    problems.finish()?;
    let mut all = all.finish();
    all.warnings.extend_from_slice(&build.warnings);
    Ok(Directory {
        parameters,
        input_digest: Some(build.digest()),
        ..all
    })
}

/// Returns a directory's distinct variants by name, or why no cluster has one.
fn variants_of<'a>(
    directory: &'a Built<'a>,
    charts: &'a [Chart<'a>],
    parameters: &Parameters,
) -> Result<BTreeMap<String, Variant<'a>>, String> {
    let variant = |settings| Variant {
        directory,
        charts,
        settings,
        clusters: BTreeSet::new(),
    };
    if charts.is_empty() {
        return Ok([(directory.name.clone(), variant(Settings::default()))].into());
    }
    let (mut all, mut problem) = (BTreeMap::new(), None);
    for cluster in &directory.clusters {
        match parameters.settings(*cluster) {
            Ok(settings) => {
                let own = all
                    .entry(settings.name(&directory.name))
                    .or_insert_with(|| variant(settings));
                own.clusters
                    .extend(cluster.map(|it| meta::namespace(it).to_owned()));
            }
            Err(error) => {
                problem = Some(match cluster {
                    Some(it) => format!("cluster {}: {error}", meta::name(it)),
                    None => format!("no cluster selects it, and its values need one: {error}"),
                })
            }
        }
    }
    problem.filter(|_| all.is_empty()).map_or(Ok(all), Err)
}

/// Refuses the fields of a chart's Overrides that are resolved only after the build.
fn check_overrides(chart: &Chart<'_>) -> Result<(), Findings> {
    let mut problems = Findings::default();
    for object in &chart.overrides {
        let (feed, spec) = (Feed::from_object(object), Override::view(object).spec());
        for (field, is_set, advice) in [
            (
                "valuesFrom",
                !spec.values_from().is_empty(),
                "use spec.values or spec.valuesFiles",
            ),
            (
                "version",
                spec.version().is_some(),
                "give these clusters a directory with their own HelmChart",
            ),
        ] {
            if is_set {
                problems.add(
                    format!("spec.{field} is not supported with chartMode: objects")
                        .remedy(advice)
                        .of_feed(&feed),
                );
            }
        }
    }
    problems.finish()
}

/// Returns whether an object would outlive a release, and so must also outlive a switch to one.
fn is_kept(object: &Value) -> bool {
    data::defined_kind(object).is_some()
        || meta::annotation(object, HELM_HOOK).is_some()
            && data::needs_confirmation(&Feed::from_object(object))
}

impl Variant<'_> {
    async fn build(&self, renderer: Renderer<'_>) -> Result<Directory, Failure> {
        let is_input = |object: &Value| {
            self.charts
                .iter()
                .any(|it| it.object == object || it.overrides.contains(&object))
        };
        let mut all = Directory {
            objects: self
                .directory
                .objects
                .iter()
                .copied()
                .filter(|it| !is_input(it))
                .cloned()
                .collect(),
            skipped: self.directory.skipped.iter().copied().cloned().collect(),
            ..Directory::default()
        };
        let mut problems = Findings::default();
        for (chart, values) in self.charts.iter().zip(&self.settings.values) {
            problems.record(check_overrides(chart));
            all.warnings.extend(
                chart
                    .has_lookup
                    .then(|| format!("{}: it uses `lookup`, which finds nothing on the hub", chart.feed)),
            );
            match self.render(renderer, chart, values).await {
                Ok(it) => {
                    all.objects.extend(it.objects);
                    all.skipped.extend(it.skipped);
                    all.warnings.extend(it.warnings);
                }
                Err(failure) if failure.is_transient => return Err(failure),
                Err(failure) => problems.add(failure.problems),
            }
        }
        problems.finish()?;
        for spec in self.charts.iter().map(|it| HelmChart::view(it.object).spec()) {
            let name = spec.target_namespace();
            let exists = ["default", "kube-system"].contains(&name)
                || all
                    .objects
                    .iter()
                    .chain(&all.skipped)
                    .any(|it| (meta::kind(it), meta::name(it)) == ("Namespace", name));
            if !exists && spec.options().create_namespace() != Some(false) {
                let metadata = json!({"name": name, "annotations": {KEEP: "true"}});
                all.objects.insert(
                    0,
                    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}),
                );
            }
        }
        Ok(all)
    }

    async fn render(
        &self,
        renderer: Renderer<'_>,
        chart: &Chart<'_>,
        values: &Value,
    ) -> Result<Directory, Failure> {
        let inputs = json!([
            self.directory.name,
            meta::name(chart.object),
            chart.object["spec"],
            values
        ]);
        let (mut output, warnings) = renderer
            .render_twice(chart, values, &self.settings, &inputs)
            .await?;
        let mut all = Directory {
            objects: std::mem::take(&mut output.objects),
            warnings,
            ..Directory::default()
        };
        for object in &mut all.objects {
            if is_kept(object) {
                meta::set_annotation(object, KEEP, "true");
            }
        }
        let mut all = marks::translate(all, false).map_err(|it| output.locate(it))?;
        inherit(chart.object, &mut all.objects).map_err(|it| Findings::from(it.of_feed(&chart.feed)))?;
        Ok(all)
    }
}
