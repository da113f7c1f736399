//! Checks the [order](fleet_api::run) of a cluster's content, and links its two Descriptions.
//!
//! The deployer of the generic Description also orders the releases. So that Description has the digest of the Helm
//! Description in `spec.chartRaw`: neither is applied with another revision of the other, and an edit of a chart runs the Jobs.

use fleet_api::apps::Description;
use fleet_api::clusters::ManagedCluster;
use fleet_api::run::{self, Marks, RUN, RUN_ONCE, STEP, When};
use fleet_api::secret;
use serde_json::{Value, json};

use super::release;
use crate::feed::Feed;
use crate::sync;

/// What the marks of a cluster's objects and charts ask for.
#[derive(Debug, Default)]
pub(super) struct Order {
    /// Whether an object is a Job that runs for each revision.
    pub(super) runs_jobs: bool,
    /// Whether the deployer needs [`run::STEPS_FEATURE`].
    pub(super) has_steps: bool,
    has_charts: bool,
}

impl Order {
    /// Adds a chart, or an object after all charts.
    ///
    /// # Errors
    /// If its marks are invalid, or the cluster's deployer would ignore them.
    pub(super) fn add(
        &mut self,
        feed: &Feed,
        marks: &Result<Marks, String>,
        cluster: Option<&Value>,
    ) -> Result<(), String> {
        let marks = marks.as_ref().map_err(|problem| format!("{feed}: {problem}"))?;
        self.has_charts |= feed.is_chart();
        if marks.is_empty() {
            return Ok(());
        }
        let is_job = run::is_job(&feed.to_value());
        let (feature, annotation, usage) = if marks.step.is_some() {
            (run::STEPS_FEATURE, STEP, "")
        } else if marks.is_once {
            (run::STEPS_FEATURE, RUN_ONCE, "")
        } else if marks.when == Some(When::Failure) {
            (run::STEPS_FEATURE, RUN, ": failure")
        } else if !is_job {
            (run::STEPS_FEATURE, RUN, " on this kind")
        } else if self.has_charts {
            (run::STEPS_FEATURE, RUN, " beside HelmCharts")
        } else {
            (run::FEATURE, RUN, "")
        };
        self.runs_jobs |= is_job && marks.when.is_some();
        self.has_steps |= feature == run::STEPS_FEATURE;
        let is_supported = |it: &Value| {
            sync::deployer_of(it) == sync::Deployer::Hub || ManagedCluster::view(it).has_feature(feature)
        };
        if cluster.is_some_and(is_supported) {
            return Ok(());
        }
        Err(format!(
            "{feed}: the cluster's agent does not support the annotation {annotation}{usage}; upgrade it"
        ))
    }
}

/// Returns `spec.chartRaw` of the generic Description that orders a Helm Description.
pub(super) fn link(helm: &Value) -> Value {
    json!([secret::encode(
        json!({"digest": release::digest(helm)}).to_string()
    )])
}

/// Returns whether a generic Description orders releases.
pub fn has_link(generic: &Value) -> bool {
    !Description::view(generic).spec().chart_raw().is_empty()
}

/// Returns whether a generic Description orders this content of a Helm Description.
pub fn is_linked(generic: &Value, helm: &Value) -> bool {
    *Description::view(generic).spec().chart_raw().json() == link(helm)
}

#[test]
fn an_agent_without_the_feature_holds_its_cluster() {
    for (has_charts, kind, annotations, needed) in [
        (true, "Job", json!({}), 0),
        (false, "Job", json!({RUN: "before"}), 1),
        (true, "Job", json!({RUN: "before"}), 2),
        (false, "Role", json!({RUN: "before"}), 2),
        (false, "Role", json!({STEP: "1"}), 2),
        (false, "Job", json!({RUN: "failure"}), 2),
        (false, "Job", json!({RUN: "after", RUN_ONCE: "true"}), 2),
    ] {
        let object =
            json!({"apiVersion": "batch/v1", "kind": kind, "metadata": {"annotations": annotations}});
        for (mode, count) in [("Pull", 0), ("Pull", 1), ("Pull", 2), ("Push", 0)] {
            let features = &[run::FEATURE, run::STEPS_FEATURE][..count];
            let cluster =
                json!({"spec": {"syncMode": mode}, "status": {"appPusher": true, "features": features}});
            let mut order = Order {
                has_charts,
                ..Order::default()
            };
            let result = order.add(
                &Feed::from_object(&object),
                &Marks::parse(&object),
                Some(&cluster),
            );
            assert_eq!(
                result.is_ok(),
                mode == "Push" || count >= needed,
                "{object} {cluster}"
            );
        }
    }
}
