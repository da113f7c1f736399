//! Finds out what an application's other charts render, so that an object can move between them.
//!
//! An upgrade deletes nothing until each of the others has been rendered, or has failed. Each publishes its objects before
//! it waits for the others, so they cannot deadlock. It does not wait for a chart of a later [step](fleet_api::run).

use clock::MutexExt as _;
use deployer::plan::ObjectId;
use fleet_api::apps::DESCRIPTIONS;
use fleet_api::run::is_ordered;
use helm_plan::spec::Target;
use helm_plan::status::{self, State};
use machinery::meta;

use super::guard::ids;
use super::{Mode, Pass, PassError, generation};

/// What the current spec of a HelmRelease renders.
pub(super) enum Rendering {
    /// These objects; none if its chart has left the Description.
    Known(Vec<ObjectId>),
    /// It failed before its chart was rendered, or waits for its step or for a dependency.
    Failed,
    /// It has not been tried yet.
    Unknown,
}

impl Pass<'_> {
    /// Returns the names of the HelmReleases that the Description wants, each with the name of its chart.
    fn listed(&self) -> Vec<(String, String)> {
        let description = self
            .description()
            .filter(|it| !meta::is_deleting(it))
            .unwrap_or_default();
        let charts = status::charts(&description);
        charts
            .map(|(chart, name)| (name, machinery::json::text(&chart["name"]).to_owned()))
            .collect()
    }

    /// Returns whether the cached Description is the one that this pass's HelmRelease was made from.
    fn is_current(&self) -> bool {
        let Some(description) = self.description() else {
            return meta::controller(&self.release).is_none();
        };
        let index = self
            .listed()
            .iter()
            .position(|it| it.0 == meta::name(&self.release));
        index.is_some_and(|it| status::is_current(&description, it, &self.release))
    }

    /// Fails until the step of this release has begun.
    pub(super) fn await_step(&self) -> Result<(), PassError> {
        let description = self.description().unwrap_or_default();
        if !is_ordered(&self.release) && !is_ordered(&description) {
            return Ok(());
        }
        let index = status::charts(&description).position(|it| it.1 == meta::name(&self.release));
        let index = index.filter(|it| status::is_current(&description, *it, &self.release));
        let index = index.ok_or_else(|| PassError::Waiting("its Description is being updated".to_owned()))?;
        let step = self.controller.config.deployer.awaited_step(&description, index);
        step.map_or(Ok(()), |it| {
            Err(PassError::Waiting(format!("{it} has not begun")))
        })
    }

    /// Fails until a release that its application has dropped may be uninstalled.
    pub(super) async fn await_last_step(&self) -> Result<(), PassError> {
        let config = self.controller.config;
        let Some(cached) = self
            .description()
            .filter(|_| self.controller.mode == Mode::Deploy)
        else {
            return Ok(());
        };
        let must_wait = if self.listed().iter().all(|it| it.0 != meta::name(&self.release)) {
            config.deployer.delays_uninstall(&cached)
        } else if is_ordered(&self.release) {
            // Either somebody has deleted the HelmRelease, or the cache lags behind.
            let stored = config
                .hub
                .get_opt(&DESCRIPTIONS, Some(&config.namespace), meta::name(&cached))
                .await;
            stored
                .map_err(PassError::Hub)?
                .is_some_and(|it| meta::is_deleting(&it) || it["spec"] != cached["spec"])
        } else {
            false
        };
        if must_wait {
            return Err(PassError::Waiting(
                "its uninstall is waiting for the last step".to_owned(),
            ));
        }
        Ok(())
    }

    pub(super) fn publish_rendered(&self, objects: Vec<ObjectId>) {
        let (name, rendered) = (
            meta::name(&self.release).to_owned(),
            (generation(&self.release), objects),
        );
        self.controller.rendered.locked().insert(name, rendered);
    }

    pub(super) async fn rendering(&self, name: &str) -> Result<Rendering, PassError> {
        let controller = self.controller;
        if !self.is_current() {
            return Ok(Rendering::Unknown);
        }
        let Some(index) = self.listed().iter().position(|it| it.0 == name) else {
            return Ok(Rendering::Known(Vec::new()));
        };
        let description = self.description().unwrap_or_default();
        let release = controller.releases.get(Some(&controller.config.namespace), name);
        let Some(release) = release.filter(|it| status::is_current(&description, index, it)) else {
            return Ok(Rendering::Unknown);
        };
        let current = generation(&release);
        let rendered = controller
            .rendered
            .locked()
            .get(name)
            .filter(|it| it.0 == current)
            .cloned();
        if let Some((_, objects)) = rendered {
            return Ok(Rendering::Known(objects));
        }
        let state = controller
            .records()
            .get(name)
            .filter(|it| it.generation == current)
            .map(|it| it.state.clone());
        Ok(match (state, Target::from_release(&release)) {
            (Some(State::Deployed), Ok(target)) => Rendering::Known(ids(&self.read(&target).await?)),
            (Some(State::Failed(_)), _) => Rendering::Failed,
            (Some(State::Waiting(_)), _)
                if controller
                    .config
                    .deployer
                    .awaited_step(&description, index)
                    .is_some()
                    || controller.awaited_dependency(&release).is_some() =>
            {
                Rendering::Failed
            }
            (Some(State::Deployed | State::Running(_) | State::Waiting(_)) | None, _) => Rendering::Unknown,
        })
    }

    /// Returns the objects of the application's other charts.
    pub(super) async fn rendered_by_siblings(&self) -> Result<Vec<ObjectId>, PassError> {
        if !self.is_current() {
            return Err(PassError::Waiting("its Description is being updated".to_owned()));
        }
        let mut all = Vec::new();
        for (name, chart) in self
            .listed()
            .into_iter()
            .filter(|it| it.0 != meta::name(&self.release))
        {
            match self.rendering(&name).await? {
                Rendering::Known(objects) => all.extend(objects),
                Rendering::Failed => {}
                Rendering::Unknown => {
                    return Err(PassError::Waiting(format!(
                        "waiting for HelmChart {chart}, which may take over its objects"
                    )));
                }
            }
        }
        Ok(all)
    }
}
