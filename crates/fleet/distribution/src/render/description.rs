//! Renders the Descriptions that a Base should have.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use fleet_api::apps::Description;
use fleet_api::apps::Manifest;
use fleet_api::chart_archive;
use fleet_api::chart_values::SealedValues;
use fleet_api::payloads::Grant;
use fleet_api::releases::{self, SEALED_VALUES, VALUES};
use fleet_api::run::{Marks, ORDERED};
use fleet_api::teams::{self, Owner};
use fleet_api::{annotations, apps, entry, finalizers};
use machinery::meta::{self, OwnerReference};
use serde_json::{Map, Value, json};

use super::attached::Attached;
use super::base::{DescriptionKind, View, current_generic, truncate};
use super::object::{Input, RenderedObject};
use super::pack::{self, Item, PackError, TooLarge};
use super::pre_pull::Chart;
use super::{retention, steps, team};
use crate::directories::Hold;
use crate::feed::Feed;
use crate::labels as names;
use crate::overrides::{self, Applied, OverrideError, Overrides, Problem, values_from};
use crate::revision::version::Version;
use crate::sync;

#[derive(Debug, thiserror::Error)]
pub(super) enum RenderError {
    #[error(transparent)]
    Override(#[from] OverrideError),
    #[error(transparent)]
    Pack(#[from] PackError),
    #[error("{0} cannot be delivered: it would be mistaken for a payload reference or an encrypted object")]
    ReservedKind(Feed),
    #[error("{0}")]
    Team(String),
    #[error("{0}")]
    Run(String),
    #[error("{0}")]
    Attachment(String),
    #[error("{0}")]
    Terms(String),
    #[error("{0}")]
    NoDirectory(Hold),
}

impl RenderError {
    /// Returns whether the repository has no files for this cluster, which says nothing about the others.
    pub(super) fn is_hold(&self) -> bool {
        matches!(
            self,
            Self::NoDirectory(Hold {
                fails_wave: false,
                ..
            }) | Self::Override(OverrideError {
                problem: Problem::NoValuesFile(_),
                ..
            })
        )
    }
}

/// The result of rendering a Base.
#[derive(Default)]
pub(super) struct Rendered {
    pub(super) descriptions: Vec<Value>,
    /// The payload chunks that the Descriptions need and that are not stored yet.
    pub(super) chunks: Vec<Value>,
    /// The form in which to store the generic Description's entries, unless it is the plain one.
    pub(super) indexed: Option<Vec<Value>>,
    pub(super) grants: Vec<Grant>,
    /// The objects that were left out or not updated.
    pub(super) too_large: Vec<TooLarge>,
    pub(super) order: steps::Order,
    /// The objects that stay in the cluster if it has them.
    pub(super) skipped: Vec<Feed>,
    pub(super) charts: Vec<Chart>,
    /// The archives of those charts that the hub stores.
    pub(super) archives: Vec<Arc<RenderedObject>>,
}

/// The templates that a cluster gets from one version.
struct Part<'a> {
    templates: Vec<(&'a Feed, &'a Value)>,
    attached: &'a Attached<'a>,
    globalizations: &'a [Arc<Value>],
    version: Option<&'a Version>,
}

pub(super) fn render(view: &View<'_>, templates: &[(&Feed, &Value)]) -> Result<Rendered, RenderError> {
    // A Rollout's version may have other feeds than the Base.
    let feeds = templates.iter().map(|(feed, _)| *feed);
    let owner =
        team::admit(view.tenancy, view.base, feeds, view.overrides.clusters).map_err(RenderError::Team)?;
    let attached = Attached::new(templates, view.packing.cache).map_err(RenderError::Attachment)?;
    let is_going_back = || {
        view.packing
            .revision
            .map(|it| it())
            .is_some_and(|it| it.is_restored || it.is_rolling_back)
    };
    let selection = attached
        .select(cluster(view), &is_going_back)
        .map_err(RenderError::NoDirectory)?;
    let terms = super::terms::annotations(view, &owner, &selection).map_err(RenderError::Terms)?;
    let versions = Vec::from_iter(
        view.drops
            .returned
            .iter()
            .map(|it| Vec::from_iter(it.version.templates())),
    );
    let earlier = view.drops.returned.iter().zip(&versions);
    let earlier = Vec::from_iter(
        earlier.filter_map(|(it, all)| Some((it, Attached::new(all, view.packing.cache).ok()?))),
    );
    let mut parts = vec![Part {
        templates: selection.templates.clone(),
        attached: &attached,
        globalizations: view.overrides.globalizations,
        version: view.content.version(),
    }];
    if !earlier.is_empty() {
        let feeds = selection.templates.iter().map(|it| it.0).chain(selection.skipped);
        let mut present = feeds.map(Feed::identity_text).collect();
        for (returned, attached) in earlier.iter().rev() {
            let templates = returned.select(view, attached, &selection, &mut present);
            team::admit(
                view.tenancy,
                view.base,
                templates.iter().map(|it| it.0),
                view.overrides.clusters,
            )
            .map_err(RenderError::Team)?;
            let (globalizations, version) = (returned.version.globalizations(), Some(&*returned.version));
            parts.push(Part {
                templates,
                attached,
                globalizations,
                version,
            });
        }
    }
    let has = |is_chart| {
        parts
            .iter()
            .flat_map(|it| &it.templates)
            .any(|it| it.0.is_chart() == is_chart)
    };
    let mut rendered = Rendered {
        skipped: selection.skipped.to_vec(),
        ..Rendered::default()
    };
    if has(true) {
        rendered.add_charts(view, &owner, &parts)?;
    }
    // With directories, only this Description, which is written last, tells a Rollout that the cluster has all of its own.
    if has(false) || selection.directory.is_some() || rendered.order.has_steps {
        rendered.add_objects(view, &owner, &parts)?;
    }
    for description in &mut rendered.descriptions {
        for (key, value) in &terms {
            meta::set_annotation(description, key, value);
        }
        if rendered.order.has_steps {
            meta::set_annotation(description, ORDERED, "true");
        }
        if let Some(bounds) = owner.team() {
            meta::set_label(description, teams::LABEL, &bounds.team);
        }
        if let Some(directory) = selection.directory {
            meta::set_annotation(description, annotations::DIRECTORY, directory);
        }
    }
    Ok(rendered)
}

pub(super) fn cluster<'a>(view: &View<'a>) -> Option<&'a Value> {
    view.overrides.clusters.first().map(|it| &**it)
}

impl Rendered {
    fn add_charts(&mut self, view: &View<'_>, owner: &Owner, parts: &[Part<'_>]) -> Result<(), RenderError> {
        let (mut names, mut raw, mut chart_raw) = (Vec::new(), Vec::new(), Vec::new());
        let (mut applied, mut archives) = (Applied::default(), Vec::<Arc<RenderedObject>>::new());
        let policies = Vec::from_iter(
            parts
                .iter()
                .map(|it| it.attached.with_values_files(it.globalizations, cluster(view))),
        );
        let all = parts
            .iter()
            .zip(&policies)
            .flat_map(|part| part.0.templates.iter().map(move |it| (it, part)));
        for ((feed, template), (part, policies)) in all.filter(|it| it.0.0.is_chart()) {
            let (attached, globalizations) =
                (part.attached, policies.as_deref().unwrap_or(part.globalizations));
            let view = &View {
                overrides: &Overrides {
                    globalizations,
                    ..*view.overrides
                },
                ..view.clone()
            };
            names.push(json!({"namespace": feed.namespace, "name": feed.name}));
            let complete = template.get(SEALED_VALUES).map(|it| {
                let mut complete = Value::clone(template);
                complete[VALUES] = it[VALUES].clone();
                complete
            });
            let (values, mut chart) = overrides::chart(
                view.overrides,
                feed,
                complete.as_ref().unwrap_or(template),
                &mut applied,
            )?;
            super::chart::pin_variant(&mut chart, attached.stored(feed));
            if retention::needs_keep(view, feed) {
                meta::set_annotation(&mut chart, annotations::KEEP, "true");
            }
            if let Some(bounds) = owner.bounds() {
                team::check_chart(bounds, feed, &chart).map_err(RenderError::Team)?;
            }
            if let Some(digest) = chart_archive::archive_of(&chart) {
                archives.push(
                    attached
                        .archive(feed, &digest, cluster(view))
                        .map_err(RenderError::Attachment)?,
                );
            }
            if let Some(what) = releases::needed_feature(&chart, &values)
                .filter(|_| !cluster(view).is_some_and(sync::deploys_extensions))
            {
                return Err(RenderError::Terms(format!(
                    "{feed}: the cluster's agent does not support {what}; upgrade it"
                )));
            }
            self.order
                .add(feed, &Marks::parse(&chart), cluster(view))
                .map_err(RenderError::Run)?;
            raw.push(encode_values(view, feed, template, &values)?);
            chart_raw.push(encode(&chart));
            self.charts.push(Chart {
                feed: Feed::clone(feed),
                object: chart,
                values,
                archive: None,
            });
        }
        let spec = json!({"charts": names, "raw": raw, "chartRaw": chart_raw});
        let mut helm = description(view, DescriptionKind::Helm, spec, &applied);
        if let Some(grant) = Grant::new(archives.iter().map(|it| &it.digest)) {
            let entries = Vec::from_iter(archives.iter().map(|it| it.reference_with(Map::new())));
            let entries = Vec::from_iter(entries.iter().filter_map(Value::as_str)).join(",");
            meta::set_annotation(&mut helm, chart_archive::CHART_ARCHIVES, &entries);
            self.grants.push(grant);
        }
        if let Some(is_stored) = view.packing.stored {
            self.chunks
                .extend(archives.iter().flat_map(|it| pack::missing_chunks(it, is_stored)));
        }
        self.archives = archives;
        self.descriptions.push(helm);
        Ok(())
    }

    fn add_objects(&mut self, view: &View<'_>, owner: &Owner, parts: &[Part<'_>]) -> Result<(), RenderError> {
        let (mut items, mut applied, mut moved) = (Vec::new(), Applied::default(), Vec::new());
        let all = parts
            .iter()
            .flat_map(|part| part.templates.iter().map(move |it| (it, part)));
        for ((feed, manifest), part) in all.filter(|it| !it.0.0.is_chart()) {
            let input = Input {
                feed,
                manifest,
                version: part.version.map(Version::name),
                overrides: &Overrides {
                    globalizations: part.globalizations,
                    ..*view.overrides
                },
            };
            let mut object = input.render(view.packing.cache)?;
            applied.extend(&object.applied);
            if retention::needs_keep(view, &object.feed) {
                object = retention::with_keep(object, view.packing.cache);
            }
            if entry::is_document(&object.feed) {
                return Err(RenderError::ReservedKind(object.feed.clone()));
            }
            let original = Feed::from_object(Manifest::view(manifest).template());
            moved.extend(
                team::check_identity(view.tenancy, owner, &original, &object.feed)
                    .map_err(RenderError::Team)?,
            );
            let share = view.overrides.division.and_then(|it| it.share(feed));
            let divided = share.map(|it| it.path.as_str());
            self.order
                .add(&object.feed, &object.marks, cluster(view))
                .map_err(RenderError::Run)?;
            items.push(Item { object, divided });
        }
        let packed = pack::pack(
            &items,
            view.base,
            cluster(view),
            current_generic(view),
            view.packing,
        )?;
        self.chunks.extend(packed.chunks);
        self.grants.extend(packed.grant);
        (self.too_large, self.indexed) = (packed.too_large, packed.indexed);
        let mut spec = Value::from_iter([("raw", packed.raw)]);
        if let Some(helm) = self.descriptions.first().filter(|_| self.order.has_steps) {
            spec["chartRaw"] = steps::link(helm);
        }
        let mut generic = description(view, DescriptionKind::Generic, spec, &applied);
        if !moved.is_empty() {
            meta::set_annotation(
                &mut generic,
                annotations::MOVED_OBJECTS,
                &truncate(moved.join("\n")),
            );
        }
        self.descriptions.push(generic);
        Ok(())
    }
}

/// Returns a chart's element of `spec.raw`, which is encrypted if any of its values come from a Secret.
fn encode_values(view: &View<'_>, feed: &Feed, template: &Value, values: &str) -> Result<Value, RenderError> {
    let policies = overrides::policies(view.overrides, feed)?;
    let mut sources =
        Vec::from_iter(machinery::json::strings(&template[SEALED_VALUES]["sources"]).map(str::to_owned));
    sources.extend(policies.iter().flat_map(|it| values_from::secret_sources(it)));
    if sources.is_empty() {
        if values.starts_with('[') {
            return Err(RenderError::ReservedKind(feed.clone()));
        }
        // The CRD's format `byte` rejects an empty string, so empty values are one space, as in Clusternet.
        return Ok(json!(BASE64.encode(if values.is_empty() { " " } else { values })));
    }
    let globalizations = &Vec::from_iter(
        view.overrides
            .globalizations
            .iter()
            .map(values_from::without_secrets),
    );
    let (public, _) = overrides::chart(
        &Overrides {
            globalizations,
            ..*view.overrides
        },
        feed,
        template,
        &mut Applied::default(),
    )?;
    let [public, values] = [&public, values].map(|it| serde_json::from_str::<Value>(it).unwrap_or_default());
    let current = view
        .descriptions
        .iter()
        .find(|it| Description::view(it).is_helm())
        .map(|it| &**it);
    let sealed = pack::seal_values(feed, &values, cluster(view), current, view.packing)?;
    Ok(SealedValues {
        public,
        sources,
        sealed,
    }
    .to_raw())
}

fn encode(object: &Value) -> Value {
    json!(BASE64.encode(object.to_string()))
}

fn description(view: &View<'_>, deployer: DescriptionKind, mut spec: Value, applied: &Applied) -> Value {
    let base = view.base;
    spec["deployer"] = json!(deployer.as_str());
    let mut owner = OwnerReference::controller_of(base);
    owner.api_version = apps::BASES.api_version();
    owner.kind = apps::BASES.kind.to_string();
    let mut object = json!({
        "apiVersion": apps::DESCRIPTIONS.api_version(), "kind": apps::DESCRIPTIONS.kind,
        "metadata": {
            "namespace": meta::namespace(base), "name": deployer.name(meta::name(base)),
            "labels": names::inherited(&apps::BASES, base), "finalizers": [finalizers::APP],
            "ownerReferences": [owner.to_value()],
        },
    });
    object["spec"] = spec;
    if let Some(version) = view.content.version() {
        meta::set_annotation(&mut object, annotations::VERSION, version.name());
    }
    if let Some(period) = fleet_api::retention::period(base) {
        meta::set_annotation(&mut object, fleet_api::retention::PERIOD, period);
    }
    if !applied.dropped().is_empty() {
        let dropped = truncate(applied.dropped().join("\n"));
        meta::set_annotation(&mut object, annotations::DROPPED_OVERRIDES, &dropped);
    }
    let applied = applied.to_string();
    if !applied.is_empty() {
        meta::set_annotation(&mut object, annotations::OVERRIDES, &truncate(applied));
    }
    object
}
