//! Builds the status of a HelmRelease, and of the Description that aggregates its releases.

use std::collections::BTreeSet;

use fleet_api::apps::{self, Description, DescriptionPhase, HelmRelease};
use fleet_api::cause::{self, Cause, Reason};
use fleet_api::chart_values::SealedValues;
use fleet_api::feed::Feed;
use fleet_api::{reasons, releases, secret};
use jiff::Timestamp;
use machinery::json::list;
use machinery::patch::merge_patch;
use machinery::{conditions, meta};
use serde_json::{Value, json};

use crate::command::Operation;
use crate::output::{self, truncate};
use crate::spec::{self, Target};
use crate::stored::StoredRevision;

/// How many errors a Description's reason quotes.
const MAX_QUOTED_ERRORS: usize = 3;

/// The state of a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// It is waiting, for the given reason.
    Waiting(Reason),
    /// Helm is working on it.
    Running(Operation),
    /// It is in the desired state.
    Deployed,
    /// It is not in the desired state, although an earlier revision may still be running.
    Failed(Failure),
}

impl State {
    /// Returns the state of waiting for a reason that is only text.
    pub fn waiting(reason: impl Into<String>) -> Self {
        Self::Waiting(Reason::Other(reason.into()))
    }
}

/// The reason why a release is not in the desired state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The reason of the condition and of the event.
    pub reason: &'static str,
    pub message: String,
}

/// Phase and description of a HelmRelease while we install it.
const INSTALLING: (&str, &str) = ("pending-install", "Installing");
/// Phase and description of a HelmRelease while we upgrade it.
const UPGRADING: (&str, &str) = ("pending-upgrade", "Upgrading");

/// Returns whether a HelmRelease's status shows that one of our installs or upgrades has started and not finished.
pub(crate) fn is_running(status: &Value) -> bool {
    [INSTALLING, UPGRADING]
        .into_iter()
        .any(|(phase, text)| status["phase"] == phase && status["description"] == text)
}

/// Returns the merge patch for a HelmRelease's status, or `None` if it is up to date. With a `claim`, the patch also
/// records the release as owned, and its newest revision.
pub fn release(
    release: &Value,
    state: &State,
    claim: Option<(&Target, Option<&StoredRevision>)>,
) -> Option<Value> {
    let mut status = json!({"observedGeneration": meta::generation(release)});
    let stored = claim.and_then(|(_, stored)| stored);
    if let Some((target, _)) = claim {
        status["namespace"] = json!(target.namespace);
        status["version"] = json!(stored.map(|it| it.revision));
        status["chartVersion"] = json!(stored.map(|it| &it.chart.version));
        status["firstDeployed"] = json!(stored.map(|it| &it.info.first_deployed));
        status["lastDeployed"] = json!(stored.map(|it| &it.info.last_deployed));
        let old = HelmRelease::view(release).status();
        let is_listed = old.objects().is_present()
            && old.version() == stored.map(|it| it.revision)
            && old.last_deployed() == stored.map(|it| it.info.last_deployed.as_str());
        if !is_listed {
            status["objects"] = json!(stored.map(inventory).filter(|it| !it.is_empty()));
        }
    }
    let info = stored.map(|it| it.info.clone()).unwrap_or_default();
    let waiting;
    let (phase, description) = match state {
        State::Waiting(reason) => {
            waiting = reason.to_string();
            (info.status.as_str(), waiting.as_str())
        }
        State::Running(Operation::Install | Operation::PostInstall) => INSTALLING,
        State::Running(Operation::Upgrade | Operation::Rollback(_)) => UPGRADING,
        State::Running(Operation::Uninstall) => ("uninstalling", "Uninstalling"),
        State::Running(Operation::Test) => ("deployed", "Testing"),
        State::Deployed => {
            // Notes often print credentials, so they are shown only for values that the hub has in clear.
            let values = spec::values(HelmRelease::view(release).spec().overrides());
            let is_public = stored
                .is_some_and(|it| values.is_ok_and(|values| machinery::json::equal(&it.values, &values)));
            status["failures"] = Value::Null;
            status["notes"] =
                json!(Some(truncate(&info.notes)).filter(|notes| is_public && !notes.is_empty()));
            ("deployed", info.description.as_str())
        }
        State::Failed(failure) => {
            // Clusternet's controllers take the error from the notes.
            status["notes"] = json!(failure.message);
            ("failed", failure.message.as_str())
        }
    };
    (status["phase"], status["description"]) = (json!(phase), json!(description));
    changes(&release["status"], status)
}

/// Returns a revision's `status.objects`.
fn inventory(stored: &StoredRevision) -> BTreeSet<String> {
    let objects = [stored.objects(), stored.hooks(), stored.crds()];
    let entry = |it| format!("{}/{}/{}", meta::kind(it), meta::namespace(it), meta::name(it));
    objects.iter().flatten().map(entry).collect()
}

/// Returns the kind, namespace and name of each entry of a HelmRelease's `status.objects`.
pub fn objects(release: &Value) -> impl Iterator<Item = [&str; 3]> {
    let entries = HelmRelease::view(release).status().objects().as_slice();
    entries.iter().filter_map(|entry| {
        let mut parts = entry.as_str()?.splitn(3, '/');
        Some([parts.next()?, parts.next()?, parts.next()?])
    })
}

fn changes(old: &Value, status: Value) -> Option<Value> {
    let mut new = old.clone();
    merge_patch(&mut new, &status);
    (new != *old).then(|| json!({"status": status}))
}

/// Returns whether a HelmRelease has the chart and values of entry `index` of its Description. The hub updates it a
/// moment after the Description.
pub fn is_current(description: &Value, index: usize, release: &Value) -> bool {
    let spec = Description::view(description).spec();
    let chart = secret::decode(spec.chart_raw().at(index)).unwrap_or_default();
    let chart: Value = serde_json::from_slice(&chart).unwrap_or_default();
    let [actual, expected] = [release, &chart].map(|it| {
        let spec = HelmRelease::view(it).spec();
        let options = spec.options();
        (
            options.repo(),
            options.chart(),
            options.version().unwrap_or_default(),
            spec.target_namespace(),
            [options.patches().as_slice(), options.integer_values().as_slice()],
            options.test().json(),
            meta::annotation(it, releases::ANNOTATION),
        )
    });
    let values = |raw: &Value| spec::values(raw).map_err(|_| SealedValues::read(raw));
    !meta::is_deleting(release)
        && actual == expected
        && values(spec.raw().at(index)) == values(HelmRelease::view(release).spec().overrides())
}

/// One release of a Description.
#[derive(Debug, Clone)]
pub struct Entry {
    /// Its element of `spec.charts`; null for a release that is being removed.
    pub chart: Value,
    /// The release's name in messages.
    pub title: String,
    pub state: State,
    /// [`Workload::report`](crate::workload::Workload::report) of each workload, if it is deployed or paused.
    pub workloads: Vec<Value>,
    /// The test that makes it fail.
    pub failed_test: Option<Feed>,
    /// How its objects differ from its manifest.
    pub drift: Vec<String>,
    /// Warnings about fields of its manifest that the member does not store.
    pub warnings: Vec<String>,
}

/// Returns the merge patch for a Description's status, or `None` if it is up to date. The worst release decides the
/// phase, and each deployed one has an element of `manifestStatuses` that lists its workloads.
pub fn description(
    description: &Value,
    entries: &[Entry],
    pause: Option<&fleet_api::pause::Confirmation>,
    now: Timestamp,
) -> Option<Value> {
    let rank = |entry: &&Entry| match entry.state {
        State::Failed(_) => 0,
        State::Running(_) => 1,
        State::Waiting(_) => 2,
        State::Deployed => 3,
    };
    let mut sorted: Vec<&Entry> = entries.iter().collect();
    sorted.sort_by_key(rank);
    let (phase, applied, reason) = match sorted.first().map_or(&State::Deployed, |entry| &entry.state) {
        _ if meta::is_deleting(description) => (DescriptionPhase::Uninstalling, "False", "Removing"),
        State::Failed(failure) => (DescriptionPhase::Failure, "False", failure.reason),
        State::Running(Operation::Install) => (DescriptionPhase::Installing, "Unknown", "Applying"),
        State::Running(_) => (DescriptionPhase::Upgrading, "Unknown", "Applying"),
        State::Waiting(_) => (DescriptionPhase::Pending, "Unknown", "Applying"),
        State::Deployed => (DescriptionPhase::Success, "True", reasons::APPLIED),
    };
    let mut causes = Vec::from_iter(sorted.into_iter().filter_map(cause_of));
    cause::keep_first(&mut causes, MAX_QUOTED_ERRORS);
    let (message, generation) = (cause::join(&causes), meta::generation(description));
    let mut condition = json!({
        "type": reasons::APPLIED, "status": applied, "reason": reason,
        "observedGeneration": generation, "lastTransitionTime": conditions::time(now),
    });
    cause::set(&mut condition, &[causes.into()]);
    let is_paused = fleet_api::pause::in_effect(description).is_some();
    let deployed = entries
        .iter()
        .filter(|entry| entry.state == State::Deployed || is_paused && !entry.workloads.is_empty())
        .map(|entry| {
            json!({
                "apiVersion": apps::HELM_CHARTS.api_version(), "kind": apps::HELM_CHARTS.kind,
                "namespace": entry.chart["namespace"], "name": entry.chart["name"],
                "observedStatus": {"workloads": entry.workloads},
            })
        });
    let tests = entries.iter().filter_map(|entry| {
        let mut test = entry.failed_test.as_ref()?.to_value();
        test["observedStatus"] = json!({releases::TEST_OF: entry.chart["name"]});
        Some(test)
    });
    let (deployed, old) = (deployed.chain(tests), &description["status"]);
    let mut status = json!({
        "phase": phase, "reason": Some(&message).filter(|it| !it.is_empty()),
        "manifestStatuses": Some(deployed.collect::<Vec<_>>()).filter(|it| !it.is_empty()),
    });
    // Clusternet's CRD drops the other fields, so they alone must not cause a write.
    if old["conditions"].is_null() && changes(old, status.clone()).is_none() {
        return None;
    }
    status["observedGeneration"] = json!(generation);
    let mut all = conditions::merge(list(&old["conditions"]), condition);
    let drift = quote_each(entries, |it| &it.drift);
    let warnings = quote_each(entries, |it| &it.warnings);
    for (kind, reason, message) in [
        (reasons::DRIFTED, "ReleaseChanged", drift),
        (reasons::WARNINGS, "MemberWarnings", warnings),
    ] {
        if message.is_empty() {
            all.retain(|it| it["type"] != kind);
        } else {
            let condition = json!({
                "type": kind, "status": "True", "reason": reason, "message": message,
                "observedGeneration": generation, "lastTransitionTime": conditions::time(now),
            });
            all = conditions::merge(&all, condition);
        }
    }
    match pause {
        Some(pause) => all = conditions::merge(&all, pause.to_condition(now)),
        None => all.retain(|it| it["type"] != reasons::PAUSED),
    }
    status["conditions"] = json!(all);
    changes(old, status)
}

/// Joins the messages of all releases, each after its release's title.
fn quote_each(entries: &[Entry], messages: impl Fn(&Entry) -> &Vec<String>) -> String {
    let titled = entries.iter().flat_map(|entry| {
        let messages = messages(entry).iter();
        messages.map(|it| format!("{}: {}", entry.title, truncate(it)))
    });
    let mut texts = Vec::from_iter(titled);
    if texts.len() > MAX_QUOTED_ERRORS {
        let more = texts.drain(MAX_QUOTED_ERRORS..).count();
        texts.push(format!("and {more} more"));
    }
    texts.join("; ")
}

fn cause_of(entry: &Entry) -> Option<Cause> {
    let being = |action: &str| Reason::Unavailable(format!("is being {action}")).into();
    let mut cause: Cause = match &entry.state {
        State::Deployed => return None,
        State::Waiting(reason) => reason.clone().into(),
        // The message is redacted, so nothing that is taken from it reveals a secret value.
        State::Failed(failure) => output::cause(&failure.message),
        State::Running(Operation::Install | Operation::PostInstall) => being("installed"),
        State::Running(Operation::Upgrade) => being("upgraded"),
        State::Running(Operation::Test) => being("tested"),
        State::Running(Operation::Rollback(revision)) => {
            being(&format!("rolled back to revision {revision}"))
        }
        State::Running(Operation::Uninstall) => being("uninstalled"),
    };
    let chart = apps::ChartReference::view(&entry.chart).feed();
    let name = chart.to_string();
    cause.object = Some(chart);
    // A release that is being removed has no chart, and only its title names it.
    Some(cause.edit(|text| text.replacen(&name, &entry.title, 1)))
}

/// The elements of a Description's `spec.charts`, each with the name of its HelmRelease.
pub fn charts(description: &Value) -> impl Iterator<Item = (&Value, String)> {
    Description::view(description)
        .spec()
        .charts()
        .iter()
        .map(|chart| {
            let name = [meta::name(description), chart.namespace(), chart.name()].join("-");
            (chart.json(), name)
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    fn failed(message: &str) -> State {
        State::Failed(Failure {
            reason: reasons::HELM_RELEASE_FAILURE,
            message: message.to_owned(),
        })
    }

    #[test]
    fn a_failure_is_reported_although_the_old_revision_is_deployed() {
        let mut object = fixtures::release(&json!({}));
        let (target, stored) = (
            Target::from_release(&object).unwrap(),
            fixtures::stored(2, "deployed"),
        );
        for (state, phase, notes) in [
            (State::Deployed, "deployed", "Enjoy"),
            (failed("no such version"), "failed", "no such version"),
            (
                State::Running(Operation::Upgrade),
                "pending-upgrade",
                "no such version",
            ),
        ] {
            let claim = Some((&target, Some(&stored)));
            let patch = release(&object, &state, claim).unwrap();
            merge_patch(&mut object, &patch);
            let status = &object["status"];
            assert_eq!(
                json!([status["phase"], status["notes"], status["version"]]),
                json!([phase, notes, 2])
            );
            assert_eq!(release(&object, &state, claim), None);
        }
    }

    #[test]
    fn a_failure_before_any_run_claims_no_release() {
        let mut object = fixtures::release(&json!({}));
        let patch = release(&object, &failed("x"), None).unwrap();
        merge_patch(&mut object, &patch);
        assert_eq!(Target::claimed_by(&object), None);
    }

    #[test]
    fn the_worst_release_decides_a_descriptions_phase() {
        let installing = State::Running(Operation::Install);
        let mut object = json!({"metadata": {"name": "d", "generation": 2}});
        for (states, expected) in [
            (
                vec![State::Deployed, installing.clone()],
                json!(["Installing", "1 is being installed"]),
            ),
            (
                vec![installing, failed("x"), State::Deployed],
                json!(["Failure", "1: x; 0 is being installed"]),
            ),
            (
                vec![failed("x"); 5],
                json!(["Failure", "0: x; 1: x; 2: x; and 2 more"]),
            ),
            (vec![State::Deployed], json!(["Success", null])),
        ] {
            let entry = |(index, state): (usize, &State)| Entry {
                chart: json!({"namespace": "team", "name": "web"}),
                title: index.to_string(),
                state: state.clone(),
                workloads: Vec::new(),
                failed_test: None,
                drift: Vec::new(),
                warnings: Vec::new(),
            };
            let entries: Vec<Entry> = states.iter().enumerate().map(entry).collect();
            let patch = description(&object, &entries, None, Timestamp::UNIX_EPOCH).unwrap();
            merge_patch(&mut object, &patch);
            let status = &object["status"];
            assert_eq!(json!([status["phase"], status["reason"]]), expected);
            let deployed = states.iter().filter(|it| **it == State::Deployed).count();
            assert_eq!(list(&status["manifestStatuses"]).len(), deployed);
            assert_eq!(description(&object, &entries, None, Timestamp::MAX), None);
        }
    }

    #[test]
    fn a_release_that_lags_behind_its_description_is_not_current() {
        let chart = secret::encode(fixtures::release(&json!({})).to_string());
        let object = json!({"spec": {"chartRaw": [chart], "raw": [secret::encode("{\"a\":1}")]}});
        for (changes, expected) in [
            (json!({"createNamespace": true}), true),
            (json!({"version": "0.9.0"}), false),
            (json!({"overrides": null}), false),
        ] {
            assert_eq!(
                is_current(&object, 0, &fixtures::release(&changes)),
                expected,
                "{changes}"
            );
        }
    }

    #[test]
    fn a_failure_names_its_chart_and_remedy() {
        let error = r#"User "u" cannot get resource "nodes" in API group "" at the cluster scope"#;
        let denied = Cause::needs_permission(Some("nodes"), error);
        let chart = json!({"namespace": "team", "name": "web"});
        let object = Some(apps::ChartReference::view(&chart).feed());
        let entry = Entry {
            chart,
            title: "HelmChart team/web".to_owned(),
            state: failed(&denied.to_string()),
            workloads: Vec::new(),
            failed_test: None,
            drift: Vec::new(),
            warnings: Vec::new(),
        };
        let patch = description(&json!({}), &[entry], None, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(
            cause::Message::of_description(&patch),
            Some(Cause { object, ..denied }.into())
        );
    }
}
