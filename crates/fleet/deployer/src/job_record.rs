//! The member's record of a Subscription's Jobs, which tells a [recovered](fleet_api::recovery) hub what has run. Pure.

use std::collections::BTreeMap;

use distribution::status::jobs;
use fleet_api::annotations::APPLIED_HASH;
use fleet_api::apps::Description;
use fleet_api::chart_values::SealedValues;
use fleet_api::entry::Digest;
use fleet_api::names::SYSTEM_NAMESPACE;
use fleet_api::recovery::JOB_RECORD_LABEL;
use fleet_api::run::{Marks, RUN, RUN_ID, SKIPPED, When};
use fleet_api::{labels, secret};
use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::desired::Desired;
use crate::{finished, run};

/// In the `observedStatus` of a Job that is skipped because it ran for a lost hub: the hash of the Job that it stands for.
pub(crate) const RECOVERED: &str = "apps.tombolo.io/recovered-run";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct JobRecord {
    /// The name of the Description that wrote it.
    pub(crate) owner: String,
    /// The [`content`] for which the Jobs were started.
    pub(crate) content: String,
    pub(crate) jobs: BTreeMap<String, Run>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Run {
    /// The hash with which the Job was applied, unless it was skipped.
    applied_hash: Option<String>,
    /// Its final `observedStatus`, or null.
    result: Value,
}

fn digest(text: &str) -> String {
    Digest::from_bytes(text.as_bytes()).hex()[..32].to_owned()
}

/// Returns the name of the Secret for a Description. Its own name differs on a recovered hub.
pub(crate) fn secret_name(description: &Value) -> Option<String> {
    let [namespace, name] =
        [labels::SUBSCRIPTION_NAMESPACE, labels::SUBSCRIPTION_NAME].map(|it| meta::label(description, it));
    Some(format!(
        "tombolo-jobs-{}",
        digest(&format!("{}/{}", namespace?, name?))
    ))
}

/// Returns the hash of an object without what numbers its runs.
pub(crate) fn template_hash(desired: &Desired) -> String {
    run::unstamped(&desired.object).map_or_else(|| desired.hash.clone(), |it| digest(&it.to_string()))
}

/// Returns a digest of an application that is the same on every hub, from the [`template_hash`] of each object and its
/// Helm Description.
pub(crate) fn content(mut hashes: Vec<String>, helm: Option<&Value>) -> String {
    hashes.sort();
    let spec = Description::view(helm.unwrap_or_default()).spec();
    let charts = spec.chart_raw().iter().map(|raw| {
        let chart = secret::decode(raw).and_then(|it| serde_json::from_slice::<Value>(&it).ok());
        chart.unwrap_or_default().get("spec").cloned()
    });
    let values = spec
        .raw()
        .iter()
        .map(|raw| SealedValues::read(raw).map_or_else(|| raw.clone(), |it| it.public));
    digest(&json!([hashes, Vec::from_iter(charts), Vec::from_iter(values)]).to_string())
}

impl JobRecord {
    pub(crate) fn from_secret(object: &Value) -> Option<Self> {
        serde_json::from_slice(&secret::bytes(object, "record")?).ok()
    }

    pub(crate) fn to_secret(&self, name: &str) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Secret", "data": {"record": secret::encode(json!(self).to_string())},
            "metadata": {"namespace": SYSTEM_NAMESPACE, "name": name, "labels": {JOB_RECORD_LABEL: "true"}},
        })
    }

    /// Notes a Job with its `observedStatus`, unless that is of another run.
    pub(crate) fn add(&mut self, job: &Desired, status: &Value) {
        let has_run = jobs::has_run(status);
        if status[APPLIED_HASH] == job.hash
            || status[RUN] == SKIPPED
            || has_run && Marks::of(&job.object).is_once
        {
            let run = Run {
                applied_hash: status[APPLIED_HASH].as_str().map(str::to_owned),
                result: Some(status)
                    .filter(|it| has_run || finished::is_final(it))
                    .cloned()
                    .unwrap_or_default(),
            };
            self.jobs.insert(job.id.to_string(), run);
        }
    }

    /// Returns the `observedStatus` with which a Job of a recovered Description does not run again, if it has finished.
    /// `live` is the Job in the member, or null.
    pub(crate) fn recovered(
        &self,
        job: &Desired,
        live: &Value,
        description: &Value,
        content: &str,
    ) -> Option<Value> {
        let run = self.jobs.get(&job.id.to_string())?;
        // It may have finished while no deployer ran.
        let is_live =
            run.applied_hash.is_some() && meta::annotation(live, APPLIED_HASH) == run.applied_hash.as_deref();
        let result = if is_live {
            finished::observed_status(live)
        } else {
            run.result.clone()
        };
        if run::unstamped(&job.object).is_none() {
            return (result[APPLIED_HASH] == job.hash && finished::is_final(&result)).then_some(result);
        }
        let is_covered = self.content == content || Marks::of(&job.object).is_once;
        let mut status = json!({RUN: SKIPPED, RECOVERED: job.hash});
        if When::of(&job.object).is_some() {
            status[RUN_ID] = json!(meta::annotation(description, RUN_ID));
        }
        (is_covered && jobs::has_run(&result)).then_some(status)
    }
}

#[cfg(test)]
mod tests {
    use fleet_api::run::RUN_ONCE;
    use k8s_client::ObjectKey;

    use super::*;

    fn job(annotations: &Value, image: &str, description: &Value) -> Desired {
        let mut object = json!({
            "apiVersion": "batch/v1", "kind": "Job", "metadata": {"namespace": "a", "name": "j", "annotations": annotations},
            "spec": {"template": {"spec": {"containers": [{"image": image}]}}},
        });
        run::stamp(&mut object, description);
        Desired::new(object, &ObjectKey::new("n", "d"))
    }

    #[test]
    fn reads_the_first_stored_format() {
        let text = r#"{"owner":"web-x-generic","content":"2465ebe4c0048a3e9e648be09420f4fc","jobs":{"Job a/j":{"appliedHash":null,"result":{"apps.tombolo.io/run":"skipped"}}}}"#;
        let record = JobRecord::from_secret(&json!({"data": {"record": secret::encode(text)}})).unwrap();
        let description = json!({"metadata": {
            "annotations": {RUN_ID: "1.0"}, "labels": {labels::SUBSCRIPTION_NAMESPACE: "shop", labels::SUBSCRIPTION_NAME: "web"},
        }});
        assert_eq!(
            secret_name(&description).unwrap(),
            "tombolo-jobs-97375646b1deb3d2d5c406cd15750035"
        );
        let (job, content) = (
            job(&json!({RUN: "before"}), "v1", &description),
            content(vec!["a".to_owned()], None),
        );
        assert!(
            record
                .recovered(&job, &Value::Null, &description, &content)
                .is_some()
        );
    }

    #[test]
    fn a_job_is_recovered_only_if_it_has_finished_for_the_same_content() {
        let lost = json!({"metadata": {"annotations": {RUN_ID: "1.0"}}});
        let new = json!({"metadata": {"annotations": {RUN_ID: "1.0", fleet_api::recovery::RECOVERED: "r"}}});
        let (plain, before, once) = (
            json!({}),
            json!({RUN: "before"}),
            json!({RUN: "before", RUN_ONCE: "true"}),
        );
        for (marks, recorded, live, image, content, expected) in [
            (&plain, "Complete", None, "v1", "other", true),
            (&plain, "Failed", None, "v1", "same", true),
            (&plain, "Complete", None, "v2", "other", false),
            (&plain, "Running", None, "v1", "same", false),
            (&before, "Complete", None, "v1", "same", true),
            (&before, "Running", Some("Complete"), "v1", "same", true),
            (&before, "Running", Some("Running"), "v1", "same", false),
            (&before, "Failed", None, "v1", "same", false),
            (&before, "Complete", Some("Complete"), "v1", "other", false),
            (&once, "Complete", None, "v2", "other", true),
        ] {
            let (old, desired) = (job(marks, "v1", &lost), job(marks, image, &new));
            let object = |condition: &str| {
                let mut object = old.configuration(None);
                object["status"] = json!({"conditions": [{"type": condition, "status": "True"}]});
                object
            };
            let mut record = JobRecord {
                content: "same".to_owned(),
                ..JobRecord::default()
            };
            record.add(&old, &finished::observed_status(&object(recorded)));
            let record = JobRecord::from_secret(&record.to_secret("x")).unwrap();
            let status = record.recovered(&desired, &live.map(object).unwrap_or_default(), &new, content);
            assert_eq!(
                status.is_some(),
                expected,
                "{marks} {recorded} {live:?} {image} {content}"
            );
            assert_eq!(template_hash(&old) == template_hash(&desired), image == "v1");
            // The same revision number on another hub is another run.
            assert!(marks == &plain || old.hash != desired.hash);
        }
    }
}
