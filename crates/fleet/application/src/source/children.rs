//! Applies the Sources and Teams of a Source with `target: hub`.

use std::collections::BTreeSet;

use fleet_api::feed::Feed;
use fleet_api::sources::{PARENT, SOURCES, Source};
use fleet_api::teams::{Bounds, TEAMS};
use futures::future::try_join_all;
use machinery::meta;
use serde_json::Value;

use super::Application;
use crate::apply::BATCH_SIZE;
use crate::desired::DesiredObject;
use crate::error::Failures;
use crate::write::apply_client_side;
use crate::{DryRunMode, Error};

/// Returns why a parent of a Team, or of none, may not apply an object.
fn problem(object: &Value, parent: &Value, team: Option<&Bounds>) -> Option<String> {
    let feed = Feed::from_object(object);
    let is = |resource: machinery::ApiResource| crate::applied::is_kind(&feed, &resource);
    match team {
        _ if feed.kind == "Secret" => {
            Some("credentials do not come from Git; create the Secret on the hub".to_owned())
        }
        None if is(TEAMS) => None,
        None if !is(SOURCES) => Some("a Source with target: hub applies only Sources and Teams".to_owned()),
        Some(_) if !is(SOURCES) => Some("a Team's Source with target: hub applies only Sources".to_owned()),
        _ if Source::view(object).targets_hub() => Some(format!(
            "it has target: hub, like Source {} that would apply it, and there is only one level; create it by hand",
            meta::namespaced_name(parent)
        )),
        Some(team) if !feed.namespace.is_empty() && !team.namespaces.contains(&feed.namespace) => {
            Some(team.outside_namespaces(format_args!("its namespace")))
        }
        Some(_) | None => None,
    }
}

impl Application<'_> {
    /// Applies a revision's Sources and Teams, and returns them. Nothing is deleted.
    ///
    /// # Errors
    /// Returns an [`Error`] for every object that is refused, and then writes nothing. But a Source in the namespace of a
    /// new Team can only be checked after the Team has been written, and fails until that namespace exists.
    pub async fn apply_to_hub(
        &self,
        objects: Vec<Value>,
        team: Option<&Bounds>,
        dry_run: DryRunMode,
    ) -> Result<BTreeSet<Feed>, Error> {
        let (mut failures, mut all) = (Failures::default(), Vec::new());
        let problems = Vec::from_iter(objects.iter().map(|it| {
            Some(Error::invalid(
                &Feed::from_object(it),
                problem(it, self.source, team)?,
            ))
        }));
        for (desired, problem) in self.resolve(objects).await?.into_iter().zip(problems) {
            failures.record(problem.map_or(desired, Err).map(|it| all.push(it)))?;
        }
        all.sort_by_key(|it| it.resource != TEAMS);
        let (has_teams, mut feeds) = (all.iter().any(|it| it.resource == TEAMS), BTreeSet::new());
        let mut changed = Vec::new();
        for mut desired in all {
            meta::set_annotation(&mut desired.object, PARENT, &self.name.to_string());
            let feed = Feed::from_object(&desired.object);
            if !feeds.insert(feed.clone()) {
                failures.record(Err(Error::Duplicate(feed.into())))?;
            } else if !self.is_unchanged(&desired) {
                match self.apply_child(&desired, DryRunMode::Server).await {
                    Err(error)
                        if has_teams
                            && error.request_error().is_some_and(k8s_client::Error::is_not_found) => {}
                    result => failures.record(result.map_err(Error::about(&desired.object)))?,
                }
                changed.push(desired);
            }
        }
        failures.finish()?;
        if dry_run == DryRunMode::No {
            // Teams are checked against each other, and create the namespaces of Sources.
            let (teams, sources) = changed.split_at(changed.partition_point(|it| it.resource == TEAMS));
            for batch in teams.chunks(1).chain(sources.chunks(BATCH_SIZE)) {
                try_join_all(batch.iter().map(|it| self.apply_child(it, dry_run))).await?;
            }
        }
        Ok(feeds)
    }

    /// If the informer lags, the change that it receives later has the parent apply again.
    fn is_unchanged(&self, desired: &DesiredObject) -> bool {
        let cached = self
            .hub
            .informers()
            .and_then(|it| it.sources.get(desired.namespace.as_deref(), desired.name()));
        cached.is_some_and(|it| crate::cached::is_applied(desired, &it))
    }

    async fn apply_child(&self, desired: &DesiredObject, dry_run: DryRunMode) -> Result<(), Error> {
        let (live, parent) = (desired.live(&self.hub).await?, self.name.to_string());
        if live
            .as_ref()
            .is_some_and(|it| meta::annotation(it, PARENT) != Some(&parent))
        {
            let problem = format!(
                "it exists, and this Source did not create it; to hand it over, annotate it with {PARENT}={parent}"
            );
            return Err(Error::invalid(&Feed::from_object(&desired.object), problem));
        }
        apply_client_side(&self.hub, desired, live.as_ref(), dry_run)
            .await
            .map(drop)
    }
}
