//! Checks the [order](fleet_api::run) of a cluster's content, and links its two Descriptions.
//!
//! The deployer of the generic Description also orders the releases. So that Description has the digest of the Helm
//! Description in `spec.chartRaw`: neither is applied with another revision of the other, and an edit of a chart runs the Jobs.

use fleet_api::apps::Description;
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
    /// Whether the order has more than `before` and `after` Jobs without charts.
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
        let (is_step, annotation, usage) = if marks.step.is_some() {
            (true, STEP, "")
        } else if marks.is_once {
            (true, RUN_ONCE, "")
        } else if marks.when == Some(When::Failure) {
            (true, RUN, ": failure")
        } else if !is_job {
            (true, RUN, " on this kind")
        } else if self.has_charts {
            (true, RUN, " beside HelmCharts")
        } else {
            (false, RUN, "")
        };
        self.runs_jobs |= is_job && marks.when.is_some();
        self.has_steps |= is_step;
        if cluster.is_some_and(sync::deploys_extensions) {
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
fn clusternets_agent_gets_no_marks() {
    for (has_charts, kind, annotations, is_marked, has_steps) in [
        (true, "Job", json!({}), false, false),
        (false, "Job", json!({RUN: "before"}), true, false),
        (true, "Job", json!({RUN: "before"}), true, true),
        (false, "Role", json!({RUN: "before"}), true, true),
        (false, "Role", json!({STEP: "1"}), true, true),
        (false, "Job", json!({RUN: "failure"}), true, true),
        (false, "Job", json!({RUN: "after", RUN_ONCE: "true"}), true, true),
    ] {
        let object =
            json!({"apiVersion": "batch/v1", "kind": kind, "metadata": {"annotations": annotations}});
        for (mode, feature) in [("Pull", ""), ("Pull", "demand"), ("Push", "")] {
            let cluster =
                json!({"spec": {"syncMode": mode}, "status": {"appPusher": true, "features": [feature]}});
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
                (result.is_ok(), order.has_steps),
                (mode == "Push" || feature == "demand" || !is_marked, has_steps),
                "{object} {cluster}"
            );
        }
    }
}
