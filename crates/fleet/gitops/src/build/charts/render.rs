//! Renders the charts of a built directory with `helm template`.

use std::collections::BTreeMap;
use std::sync::Arc;

use adoption::Describe as _;
use adoption::request::Rendering;
use distribution::mask::Redactor;
use distribution::overrides::scoped;
use distribution::variants::{Parameters, Settings, generated};
use fleet_api::chart_archive::{self, Archives};
use fleet_api::entry::Digest;
use fleet_api::feed::Feed;
use fleet_api::overrides::is_override;
use helm::{Helm, Render};
use helm_plan::archive;
use helm_plan::spec::Target;
use machinery::meta;
use serde_json::{Value, json};

use super::annotations::protect_generated;
use super::{feeds, sanitize};
use crate::build::{self, Findings};
use crate::tool;

/// What a chart's output may depend on or contain, judging by words in its files. This only saves work.
#[derive(Clone, Copy, Default)]
struct Mentions {
    version: bool,
    apis: bool,
    other_tools: bool,
    lookup: bool,
}

impl Mentions {
    fn add(&mut self, text: &str) {
        // Any other use, such as passing them on, may read everything.
        let uses_all = text.split("Capabilities").skip(1).any(|it| !it.starts_with('.'));
        self.version |= uses_all || text.contains("KubeVersion") || text.contains("kubeVersion");
        self.apis |= uses_all || text.contains("APIVersions");
        self.lookup |= text.contains("lookup \"");
        self.other_tools |= ["argocd", "argoproj", "fluxcd", "cattle"]
            .iter()
            .any(|it| text.contains(it));
    }
}

type Scanned = Result<(Arc<[u8]>, Mentions), String>;

/// The charts of a build, by their digests.
pub(super) struct Library(BTreeMap<Digest, Scanned>);

impl Library {
    pub(super) async fn new(archives: Archives) -> Result<Self, String> {
        let read = |archive: Arc<[u8]>| {
            let mut mentions = Mentions::default();
            for content in sanitize(archive::unpack(&archive).map_err(|it| it.to_string())?)?.values() {
                mentions.add(&String::from_utf8_lossy(content));
            }
            Ok((archive, mentions))
        };
        tool::blocking(move || Ok(Self(archives.into_iter().map(|it| (it.0, read(it.1))).collect()))).await
    }
}

/// A HelmChart whose archive the build has.
pub(super) struct Chart<'a> {
    pub(super) object: &'a Value,
    pub(super) feed: Feed,
    pub(super) overrides: Vec<&'a Value>,
    pub(super) may_have_marks: bool,
    pub(super) has_lookup: bool,
    /// Set for an application of a root, which gives the objects their namespaces itself.
    pub(super) request: Option<&'a Rendering>,
    archive: Result<&'a [u8], &'a String>,
}

/// Returns the charts among a directory's objects, and how they depend on the cluster.
pub(super) fn find<'a>(
    objects: &[&'a Value],
    library: &'a Library,
    default_namespace: &str,
) -> (Vec<Chart<'a>>, Parameters) {
    let (mut charts, mut parameters) = (Vec::new(), Parameters::default());
    let feeds = feeds(objects.iter().copied(), default_namespace);
    for (object, feed) in objects.iter().zip(&feeds).filter(|it| it.1.is_chart()) {
        let Some(found) = chart_archive::archive_of(object).and_then(|it| library.0.get(&it)) else {
            continue;
        };
        let is_own = |it: &&Value| is_override(it) && scoped::check(it, &feeds) == Ok(feed);
        let overrides = Vec::from_iter(objects.iter().copied().filter(is_own));
        let mut mentions = found.as_ref().map(|it| it.1).unwrap_or_default();
        // A chart may evaluate its values as templates.
        mentions.add(&json!(overrides).to_string());
        parameters.add_chart(feed, &overrides);
        parameters.reads_version |= mentions.version;
        parameters.reads_apis |= mentions.apis;
        charts.push(Chart {
            object,
            feed: feed.clone(),
            overrides,
            has_lookup: mentions.lookup,
            request: None,
            may_have_marks: mentions.other_tools || found.is_err(),
            archive: found.as_ref().map(|it| &*it.0),
        });
    }
    (charts, parameters)
}

/// Why a chart was not rendered.
pub(super) struct Failure {
    pub(super) problems: Findings,
    /// Whether Helm itself has failed, and not the chart.
    pub(super) is_transient: bool,
}

impl From<Findings> for Failure {
    fn from(problems: Findings) -> Self {
        Self {
            problems,
            is_transient: false,
        }
    }
}

/// What a chart renders.
#[derive(Default)]
pub(super) struct Output {
    pub(super) objects: Vec<Value>,
    pub(super) templates: BTreeMap<Feed, String>,
}

impl Output {
    /// Adds its template to each problem of an object.
    pub(super) fn locate(&self, problems: Findings) -> Findings {
        build::locations::locate(problems, |it| self.templates.get(it).cloned())
    }

    fn parse(text: &str, namespace: &str) -> Result<Self, String> {
        let mut output = Self::default();
        for part in format!("\n{text}").split_inclusive("\n---\n# Source: ").skip(1) {
            let (template, documents) = part.split_once('\n').unwrap_or((part, ""));
            for mut object in application::manifest::parse(template, documents.as_bytes(), &|_| {})
                .map_err(|it| it.to_string())?
            {
                // The hub removes it from a kind that it knows to be cluster-scoped, and otherwise judges by the name too.
                let is_namespaced = meta::kind(&object)
                    .strip_prefix("Cluster")
                    .is_none_or(str::is_empty);
                if is_namespaced && meta::namespace(&object).is_empty() {
                    meta::set_text(&mut object, "namespace", namespace);
                }
                output
                    .templates
                    .insert(Feed::from_object(&object), template.to_owned());
                output.objects.push(object);
            }
        }
        Ok(output)
    }
}

/// Runs Helm for one Source.
#[derive(Clone, Copy)]
pub(super) struct Renderer<'a> {
    pub(super) helm: &'a Helm,
    pub(super) source: &'a build::Settings,
}

impl Renderer<'_> {
    /// Marks what a chart generates, which stays while its `inputs` do. Also returns the warnings about that.
    pub(super) async fn render_twice(
        self,
        chart: &Chart<'_>,
        values: &Value,
        settings: &Settings,
        inputs: &Value,
    ) -> Result<(Output, Vec<String>), Failure> {
        let (mut output, mut warnings) = (self.render(chart, values, settings, 0).await?, Vec::new());
        let second = self.render(chart, values, settings, 1).await?.objects;
        if !output
            .objects
            .iter()
            .map(meta::kind)
            .eq(second.iter().map(meta::kind))
        {
            return Err(Findings::from("it renders other objects each time".of_feed(&chart.feed)).into());
        }
        for (object, second) in output.objects.iter_mut().zip(&second) {
            let fields = generated::mark(object, second, inputs);
            warnings.extend(protect_generated(object, &fields));
        }
        Ok((output, warnings))
    }

    /// Renders a chart with some values, and the capabilities in `settings`. Each `run` generates its own random values.
    pub(super) async fn render(
        self,
        chart: &Chart<'_>,
        values: &Value,
        settings: &Settings,
        run: u8,
    ) -> Result<Output, Failure> {
        let failed = |problem: String| {
            // Any value may have been decrypted.
            let public = self.source.decryption.as_ref().map_or(values, |_| &Value::Null);
            let defaults = chart.archive.map(archive::default_values).unwrap_or_default();
            let redactor = Redactor::default().with_values(values, public);
            let problem = redactor.with_public_values(&defaults).apply(&problem);
            Findings::from(problem.of_feed(&chart.feed))
        };
        let target = Target::from_release(chart.object).map_err(|it| failed(it.to_string()))?;
        let render = Render {
            archive: chart.archive.map_err(|it| failed(it.clone()))?,
            target: &target,
            spec: &chart.object["spec"],
            values,
            integers: chart.request.map_or(&[], |it| &it.integers),
            kubernetes_version: settings.kubernetes_version.as_deref(),
            api_versions: &settings.api_versions,
            scope: &format!("{}/{} {run}", self.source.namespace, self.source.name),
        };
        let result = self.helm.render(render).await;
        let text = result
            .map_err(|it| Failure {
                problems: failed(it.to_string()),
                is_transient: true,
            })?
            .map_err(failed)?;
        let namespace = chart.request.map_or(target.namespace, |_| String::new());
        Ok(tool::blocking(move || Output::parse(&text, &namespace))
            .await
            .map_err(failed)?)
    }
}
