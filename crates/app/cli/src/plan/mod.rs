//! The `plan` and `render` commands: print what an edit would change in the clusters, and what they get now.

pub(crate) mod new_root;
pub(crate) mod new_source;
mod report;
pub(crate) mod root;
mod summary;

use std::io::Write;

use application::plan::{Intent, PlanOptions, Rendered};
use application::source::{Application, Directory};
use serde_json::Value;

use self::report::Report;
use crate::objects::read_selected;
use crate::output::print_objects;
use crate::{Error, Format, Source};
use fleet_client::Hub;

/// How a plan is printed.
#[derive(Debug, Clone)]
pub enum PlanFormat {
    /// For a comment on a pull request.
    Markdown,
    Other(Format),
}

impl std::str::FromStr for PlanFormat {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        if text == "markdown" {
            Ok(Self::Markdown)
        } else {
            text.parse().map(Self::Other)
        }
    }
}

/// Prints what an edit would change for each affected Subscription: its clusters, replica counts and object fields.
///
/// # Errors
/// Returns [`Error::Differs`] if anything would change, and another [`Error`] if planning fails or the hub would reject
/// the edit.
pub async fn plan(
    hub: &Hub,
    sources: &[Source],
    intent: Intent,
    options: &PlanOptions,
    format: &PlanFormat,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let objects = read_selected(hub, sources)?;
    let plan = application::plan::plan(hub, objects, intent, options).await?;
    print(&plan.into(), format, out)
}

/// Prints what a revision of a Source, which has this directory, would change in the clusters.
///
/// # Errors
/// As for [`plan()`].
pub async fn plan_source(
    hub: &Hub,
    source: &Value,
    mut directory: Directory,
    mut options: PlanOptions,
    format: &PlanFormat,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    if fleet_api::sources::Source::view(source).targets_hub() {
        let name = machinery::meta::namespaced_name(source);
        return Err(Error::Usage(format!(
            "Source {name} has target: hub, and so no clusters to plan for; use `kubectl diff`"
        )));
    }
    if directory.per_cluster.is_some() {
        directory.select(source, fleet_client::clusters::list(hub, "").await?.iter());
        directory.failure().map_or(Ok(()), |it| Err(Error::Failed(it)))?;
    }
    let (hub, objects, mut subscribe) = Application::new(hub, source).prepare(directory).await?;
    subscribe.to = options.subscribe.and_then(|it| it.to).or(subscribe.to);
    options.subscribe = Some(subscribe);
    let plan = application::plan::plan(&hub, objects, Intent::Apply, &options).await?;
    print(&plan.into(), format, out)
}

fn print(report: &Report, format: &PlanFormat, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    match format {
        PlanFormat::Markdown => report.print_markdown(out)?,
        PlanFormat::Other(Format::Table | Format::Wide) => report.print(out)?,
        PlanFormat::Other(format) => print_objects(out, format, vec![report.document()], true)?,
    }
    if report.differs() {
        Err(Error::Differs)
    } else {
        Ok(())
    }
}

/// Prints the objects of the cluster's Descriptions as YAML. A HelmChart has its values, and a Secret is masked.
///
/// # Errors
/// Returns an [`Error`] if nothing is rendered for the cluster, or after printing if the latest edit cannot be, or
/// an object cannot be read.
pub async fn render(hub: &Hub, name: &str, cluster: &str, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let Rendered {
        objects,
        blocked,
        unread,
    } = application::plan::render(hub, name, cluster).await?;
    crate::print_manifests(out, &objects)?;
    match blocked {
        Some(reason) => Err(Error::Failed(format!(
            "the latest edit is not rendered for cluster {cluster:?}: {reason}"
        ))),
        None if objects.is_empty() => Err(Error::Missing(format!(
            "nothing is rendered for cluster {cluster:?}; see `tombolo explain {name}`"
        ))),
        None => unread.map_or(Ok(()), |feed| {
            Err(Error::Failed(format!(
                "cannot show {feed}: its Payload is missing, or you lack permission to get payloads.{}",
                fleet_api::payloads::GROUP
            )))
        }),
    }
}
