//! The plan of a root: what a commit or working copy would do to each of its applications.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use adoption::{Describe as _, Findings};
use application::plan::{Intent, Plan, PlanOptions, Sibling, plan};
use application::source::{Application, roots};
use fleet_api::sources::{RENDERED_DIGEST, SYNCED, Source};
use fleet_client::Hub;
use gitops::roots::Applications;
use machinery::meta;
use serde_json::Value;

use super::PlanFormat;
use super::report::Report;
use crate::roots::indent;
use crate::{Error, Format};

/// How an application differs from what the hub has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Excluded,
    Suspended,
    Held,
    Removed,
    Unchanged,
    Changed,
    New,
    Refused,
}

impl State {
    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

pub(super) struct Row {
    pub(super) state: State,
    pub(super) objects: usize,
    pub(super) releases: usize,
}

impl Row {
    /// `live` is the application's Source and Subscription.
    fn new(all: &Applications, name: &str, live: Option<&(Arc<Value>, Arc<Value>)>) -> Self {
        let planned = &all.planned[name];
        let own = Vec::from_iter(
            all.variants(name)
                .filter(|it| planned.directories.contains(it.0))
                .map(|it| &it.1.content.parts),
        );
        let state = match live {
            _ if all.is_skipped(name) => State::Unchanged,
            _ if planned.is_excluded => State::Excluded,
            _ if planned.suspended_by.is_some() => State::Suspended,
            _ if !planned.holds.is_empty() => State::Held,
            _ if own.is_empty() => State::Removed,
            Some((source, subscription))
                if (fleet_status::overview::condition(source, SYNCED)["status"] == "True"
                    || !planned.partial_holds.is_empty())
                    && meta::annotation(subscription, RENDERED_DIGEST)
                        == Some(&planned.digest.to_string()) =>
            {
                State::Unchanged
            }
            Some(_) => State::Changed,
            None => State::New,
        };
        let objects = own.iter().filter_map(|it| Some(it.first()?.objects.len())).max();
        let releases = own
            .iter()
            .map(|it| it.iter().skip(1).filter(|it| !it.objects.is_empty()).count())
            .max();
        Self {
            state,
            objects: objects.unwrap_or(0),
            releases: releases.unwrap_or(0),
        }
    }
}

/// What a commit would do to the applications of a root.
#[derive(Default)]
pub(super) struct Preview<'a> {
    pub(super) plan: Plan,
    pub(super) rows: BTreeMap<&'a str, Row>,
    pub(super) problems: Findings,
    /// Those of builds go to the hub's handler.
    pub(super) warnings: Findings,
}

impl<'a> Preview<'a> {
    /// `done` counts the applications whose plan has begun.
    pub(super) async fn new(
        hub: &Hub,
        root: &Value,
        all: &'a Applications,
        mut options: PlanOptions,
        done: &AtomicUsize,
    ) -> Result<Self, Error> {
        let (mut preview, mut changed) = (
            Self {
                problems: all.findings(),
                ..Self::default()
            },
            Vec::new(),
        );
        crate::roots::warn_of_copies(hub, root).await;
        preview.warnings.add(Findings::from_iter(all.conflicts()));
        let live = roots::deliveries(hub, root).await?;
        let live = BTreeMap::from_iter(live.iter().map(|it| (meta::name(&it.0), it)));
        for (name, planned) in &all.planned {
            let live = live.get(&**name).copied();
            let row = Row::new(all, name, live);
            let state = row.state;
            preview.rows.insert(name, row);
            if all.is_skipped(name) || planned.is_excluded {
                continue;
            }
            let mut source = planned.source.clone();
            // A Subscription's owner reference needs one.
            meta::set_text(&mut source, "uid", meta::uid(live.map_or(root, |it| &it.0)));
            let application = Application::new(hub, &source);
            let (stored, mut given) = (application.directories().await?, Vec::new());
            for giver in all.givers(name, &stored) {
                given.extend(Application::new(hub, giver).recent_directories().await?);
            }
            let build = all.build(name, &stored, &given);
            build
                .directory
                .warnings
                .iter()
                .for_each(|it| hub.warn(&fleet_client::sanitize(it)));
            if state == State::New
                && all
                    .variants(name)
                    .any(|it| it.1.content.terms.definitions.is_some())
            {
                preview.warnings.add(format!("{name} is synced by hand, so the Applications that it defines wait for `tombolo rollout approve {name}`"));
            }
            if [State::New, State::Changed, State::Removed].contains(&state) {
                options
                    .siblings
                    .push(Sibling::new(hub, &source, build.directory.clone()).await?);
                changed.push((name, source, build));
            }
        }
        for (name, source, mut build) in changed {
            let planned = async {
                let (hub, objects, subscribe) = Application::new(hub, &source)
                    .prepare(std::mem::take(&mut build.directory))
                    .await?;
                options.subscribe = Some(subscribe);
                plan(&hub, objects, Intent::Apply, &options).await
            };
            done.fetch_add(1, Ordering::Relaxed);
            match Box::pin(planned).await {
                Ok(plan) if plan.subscriptions.is_empty() => {}
                Ok(plan) => {
                    preview.plan.subscriptions.extend(plan.subscriptions);
                    preview.plan.cluster_names = plan.cluster_names;
                }
                Err(error) => {
                    preview
                        .rows
                        .entry(name)
                        .and_modify(|it| it.state = State::Refused);
                    preview.problems.add(build.problems(error).within(name));
                }
            }
        }
        Ok(preview)
    }

    /// Prints the applications that `is_shown` selects, each under its nearest ancestor among them.
    pub(super) fn print_tree(
        &self,
        all: &Applications,
        is_shown: fn(&Row) -> bool,
        out: &mut (dyn Write + Send),
    ) -> Result<(), Error> {
        let shown = all.planned.iter().filter(|it| is_shown(&self.rows[&**it.0]));
        let tree = fleet_status::overview::source_tree(shown.map(|it| &it.1.source));
        let rows = Vec::from_iter(tree.into_iter().map(|(depth, source)| {
            let Row {
                state,
                objects,
                releases,
            } = self.rows[meta::name(source)];
            vec![
                indent(depth, meta::name(source)),
                state.name(),
                objects.to_string(),
                releases.to_string(),
            ]
        }));
        if rows.is_empty() {
            return Ok(());
        }
        crate::output::print_table(
            out,
            &["APPLICATION", "STATE", "OBJECTS", "RELEASES"].map(str::to_owned),
            &rows,
        )
    }
}

/// Prints what a working copy would change in a root's applications.
///
/// # Errors
/// As for [`plan()`](super::plan()), and for each application that would be held.
pub async fn plan_checkout(
    hub: &Hub,
    root: &Value,
    (directory, context): (&Path, &gitops::Context),
    options: PlanOptions,
    format: &PlanFormat,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    if let Some(name) = Source::view(root).root() {
        return Err(Error::Usage(format!(
            "Source {} is built by its root; use --subscription {name}",
            meta::name(root)
        )));
    } else if options.subscribe.as_ref().is_some_and(|it| it.to.is_some()) {
        return Err(Error::Usage(
            "--to: the plan of a root is for the clusters that it selects now".to_owned(),
        ));
    }
    let all = gitops::expand_checkout(hub, root, directory, context).await?;
    let preview = Preview::new(hub, root, &all, options, &AtomicUsize::default()).await?;
    preview.warnings.iter().for_each(|it| hub.warn(&it.to_string()));
    if matches!(format, PlanFormat::Other(Format::Table | Format::Wide)) {
        preview.print_tree(&all, |it| it.state != State::Unchanged, out)?;
        let unchanged = preview.rows.values().filter(|it| it.state == State::Unchanged);
        writeln!(out, "{} application(s) unchanged\n", unchanged.count())?;
    }
    let report = Report::from(preview.plan).with_errors(!preview.problems.is_empty());
    preview
        .problems
        .finish()
        .map_err(Error::from)
        .and(super::print(&report, format, out))
}
