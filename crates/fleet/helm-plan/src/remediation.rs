//! Decides what follows a failed install, upgrade or test.

use fleet_api::apps::{HelmOptions, HelmRelease, ReleaseFailures, RemediationStrategy};
use serde_json::Value;

use crate::command::Operation;
use crate::stored::StoredRevision;

/// The inputs of a revision that restores one whose own are not known. They equal those of no desired state.
pub const ROLLED_BACK: &str = "rolled-back";

/// What is done about one failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub failures: ReleaseFailures,
    pub undo: Option<RemediationStrategy>,
}

/// Returns the failures in a HelmRelease's status, if they are about this desired state.
pub fn failures(release: &Value, state: &str) -> Option<ReleaseFailures> {
    let recorded = HelmRelease::view(release).status().failures().json().clone();
    serde_json::from_value(recorded)
        .ok()
        .filter(|it: &ReleaseFailures| it.state == state)
}

/// Returns `None` if the HelmRelease has no remediation for an install or upgrade, which is then retried without a limit.
pub fn respond(release: &Value, operation: Operation, state: &str) -> Option<Response> {
    let options = HelmOptions::view(&release["spec"]);
    let (policy, strategy) = if operation == Operation::Install {
        (options.install_remediation(), RemediationStrategy::Uninstall)
    } else {
        let policy = options.upgrade_remediation();
        (
            policy,
            policy.strategy().known().unwrap_or(RemediationStrategy::Rollback),
        )
    };
    policy.is_present().then_some(())?;
    let count = failures(release, state)
        .map_or(0, |it| it.count)
        .saturating_add(1);
    let exhausted = (0..i64::from(count)).contains(&policy.retries().unwrap_or(0));
    Some(Response {
        failures: ReleaseFailures {
            state: state.to_owned(),
            count,
            exhausted,
        },
        undo: (!exhausted || policy.remediate_last_failure() == Some(true)).then_some(strategy),
    })
}

/// Returns the last revision that was deployed before the newest one.
pub fn last_good(history: &[StoredRevision]) -> Option<&StoredRevision> {
    let newest = history.iter().map(|it| it.revision).max()?;
    let earlier = history.iter().filter(|it| it.revision < newest);
    let good = earlier.filter(|it| matches!(&*it.info.status, "deployed" | "superseded"));
    // An upgrade marks a failed install as superseded.
    good.filter(|it| !it.is_failure())
        .max_by_key(|it| (it.info.status == "deployed", it.revision))
}

#[test]
fn retries_and_undoes_as_flux_does() {
    use serde_json::json;

    // `u` is an uninstall, `r` a rollback, `-` neither, and `!` the last attempt.
    for (operation, policy, expected) in [
        (Operation::Upgrade, Value::Null, ""),
        (Operation::Upgrade, json!({}), "-!"),
        (Operation::Upgrade, json!({"remediateLastFailure": true}), "r!"),
        (
            Operation::Upgrade,
            json!({"retries": 2, "remediateLastFailure": true, "strategy": "Uninstall"}),
            "uuu!",
        ),
        (Operation::Upgrade, json!({"retries": -1}), "rrrrr"),
        (Operation::Install, json!({"retries": 1}), "u-!"),
    ] {
        let mut release =
            crate::fixtures::release(&json!({"installRemediation": policy, "upgradeRemediation": policy}));
        release["status"]["failures"] = json!({"state": "earlier", "count": 9, "exhausted": true});
        let mut actual = String::new();
        while actual.len() < 5
            && !actual.ends_with('!')
            && let Some(it) = respond(&release, operation, "now")
        {
            actual.push(it.undo.map_or('-', |it| {
                if it == RemediationStrategy::Rollback {
                    'r'
                } else {
                    'u'
                }
            }));
            actual.extend(it.failures.exhausted.then_some('!'));
            release["status"]["failures"] = json!(it.failures);
        }
        assert_eq!(actual, expected, "{policy}");
    }
}
