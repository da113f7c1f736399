//! The next step towards what a HelmRelease asks for.

use std::sync::Arc;
use std::time::Duration;

use api::chart_version;
use jiff::Timestamp;
use machinery::meta;
use serde_json::Value;

use crate::spec::{Target, Wanted};
use crate::stored::Stored;
use crate::{marks, status};

/// What one plan may look at.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The HelmRelease. No Helm process of ours is working on its release.
    pub release: &'a Value,
    /// What it asks for.
    pub wanted: &'a Wanted,
    /// The newest revision in the cluster.
    pub stored: Option<&'a Stored>,
    /// The chart's version, once it has been pulled.
    pub pulled: Option<&'a str>,
    /// The current time.
    pub now: Timestamp,
}

/// One step. Plan again after `Pull`, `Unlock` and `FinishUninstall`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The release is as it is wanted.
    Keep,
    /// It is as it is wanted, and somebody else made its revision: record its inputs.
    Adopt,
    /// Pull the chart in this version or range.
    Pull(String),
    /// Run `helm install`.
    Install,
    /// Run `helm upgrade`.
    Upgrade,
    /// Mark an abandoned revision as failed.
    Unlock,
    /// Somebody else's operation may still be running, for this long.
    Wait(Duration),
    /// An uninstall was interrupted: run it again.
    FinishUninstall,
    /// The release is somebody else's, of this other chart.
    Refuse(String),
}

/// What to do next.
pub fn step(view: &View<'_>) -> Step {
    let View { release, wanted, .. } = *view;
    let pull_or = |version: &str, step| match view.pulled {
        Some(_) => step,
        None => Step::Pull(version.to_owned()),
    };
    let version = wanted.source.version.as_str();
    let Some(stored) = view.stored.filter(|it| it.info.status != "uninstalled") else {
        return pull_or(version, Step::Install);
    };
    let is_same_chart = stored.chart.name == wanted.source.chart_name();
    let is_claimed = Target::claimed_by(release).as_ref() == Some(&wanted.target);
    if !is_same_chart && !is_claimed && marks::origin(release, stored) != marks::CREATED {
        return Step::Refuse(stored.chart.name.clone());
    }
    if stored.is_pending() {
        return locked_for(view, stored).map_or(Step::Unlock, Step::Wait);
    }
    if stored.info.status == "uninstalling" {
        return Step::FinishUninstall;
    }
    if stored.info.status != "deployed" {
        return pull_or(version, Step::Upgrade);
    }
    let inputs = wanted.inputs();
    match stored.inputs() {
        Some(have) if have == inputs => Step::Keep,
        // New values alone do not move a range on to a newer version.
        Some(have)
            if have.split('.').next() == inputs.split('.').next() && !chart_version::is_exact(version) =>
        {
            pull_or(&stored.chart.version, Step::Upgrade)
        }
        None if is_same_chart && are_equal(&stored.values, &wanted.values) => {
            let resolved = view.pulled.unwrap_or(version);
            if resolved.trim_start_matches('v') == stored.chart.version.trim_start_matches('v') {
                Step::Adopt
            } else {
                pull_or(version, Step::Upgrade)
            }
        }
        Some(_) | None => pull_or(version, Step::Upgrade),
    }
}

/// The newest revision that ran with the wanted chart version and values. Rolling back to it needs no repository.
pub fn earlier_revision(wanted: &Wanted, history: &[Stored]) -> Option<i64> {
    let matching = history.iter().filter(|it| {
        matches!(it.info.status.as_str(), "superseded" | "deployed")
            && it.chart.name == wanted.source.chart_name()
            && it.chart.version.trim_start_matches('v') == wanted.source.version.trim_start_matches('v')
            && are_equal(&it.values, &wanted.values)
    });
    matching.map(|it| it.revision).max()
}

/// For how much longer a pending revision may have a live owner.
///
/// The status says `pending-*` and names the previous revision before each run, so a newer revision is that of a run of
/// ours, and no run outlives the process that started it: it reaches the cluster only through that process.
fn locked_for(view: &View<'_>, stored: &Stored) -> Option<Duration> {
    let reported = &view.release["status"];
    if status::is_running(reported) && stored.revision > reported["version"].as_i64().unwrap_or(0) {
        return None;
    }
    let since: Timestamp = stored.info.last_deployed.parse().ok()?;
    let age = Duration::try_from(view.now.duration_since(since)).unwrap_or_default();
    // An atomic upgrade may use its timeout twice.
    (view.wanted.timeout * 2)
        .checked_sub(age)
        .filter(|left| !left.is_zero())
}

/// Equality of values, in which `1` is `1.0`: Helm reads every number as a float.
fn are_equal(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => a.as_f64() == b.as_f64(),
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| are_equal(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len()
                && a.iter()
                    .all(|(key, a)| b.get(key).is_some_and(|b| are_equal(a, b)))
        }
        _ => a == b,
    }
}

/// The HelmReleases that ask for a release.
pub(crate) fn users<'a>(all: &'a [Arc<Value>], target: &'a Target) -> impl Iterator<Item = &'a Value> {
    let all = all.iter().map(|it| &**it);
    all.filter(|it| !meta::is_deleting(it) && Target::of(it).as_ref() == Ok(target))
}

/// The name of another HelmRelease of the cluster that has the release and wants it otherwise. Of several, the release
/// belongs to one that `yields` does not select, then to one that has installed it, then to the oldest.
pub fn other_owner<'a>(
    all: &'a [Arc<Value>],
    release: &Value,
    wanted: &'a Wanted,
    yields: impl Fn(&Value) -> bool,
) -> Option<&'a str> {
    let owner = users(all, &wanted.target).min_by_key(|it| {
        let has_it = Target::claimed_by(it).as_ref() == Some(&wanted.target);
        (yields(it), !has_it, meta::creation_timestamp(it), meta::name(it))
    })?;
    let agrees = || Wanted::of(owner).is_ok_and(|theirs| theirs.inputs() == wanted.inputs());
    (meta::name(owner) != meta::name(release) && !agrees()).then(|| meta::name(owner))
}

/// Whether another HelmRelease asks for the same release with another chart or other values.
pub fn is_contested(all: &[Arc<Value>], wanted: &Wanted) -> bool {
    users(all, &wanted.target)
        .any(|it| !Wanted::of(it).is_ok_and(|theirs| theirs.inputs() == wanted.inputs()))
}

/// The release that a HelmRelease has claimed and no longer asks for, because it is deleted or has moved to another
/// namespace. What becomes of that release is the deployer's decision.
pub fn abandoned(release: &Value) -> Option<Target> {
    let target = Target::claimed_by(release)?;
    // A typing error in the new namespace removes nothing.
    let has_moved = Target::of(release).is_ok_and(|new| new != target);
    (meta::is_deleting(release) || has_moved).then_some(target)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixtures::{DEPLOYED, release, stored};

    fn plan(release: &Value, stored: Option<&Stored>, pulled: Option<&str>, age: u64) -> Step {
        step(&View {
            release,
            wanted: &Wanted::of(release).unwrap(),
            stored,
            pulled,
            now: DEPLOYED.parse::<Timestamp>().unwrap() + Duration::from_secs(age),
        })
    }

    fn pull(version: &str) -> Step {
        Step::Pull(version.to_owned())
    }

    #[test]
    fn each_state_of_helm_has_its_step() {
        let wanted = release(&json!({}));
        assert_eq!(plan(&wanted, None, None, 0), pull("1.0.0"));
        assert_eq!(plan(&wanted, None, Some("1.0.0"), 0), Step::Install);
        for (status, expected) in [
            ("deployed", Step::Adopt),
            ("failed", Step::Upgrade),
            ("uninstalled", Step::Install),
            ("uninstalling", Step::FinishUninstall),
            ("pending-rollback", Step::Wait(Duration::from_secs(600))),
        ] {
            assert_eq!(
                plan(&wanted, Some(&stored(1, status)), Some("1.0.0"), 0),
                expected,
                "{status}"
            );
        }
    }

    #[test]
    fn takes_a_release_over_without_an_upgrade_if_nothing_differs() {
        let theirs = stored(4, "deployed");
        for (changes, pulled, expected) in [
            (json!({}), None, Step::Adopt),
            (json!({"version": "v1.0.0"}), None, Step::Adopt),
            (json!({"version": null}), None, pull("")),
            (json!({"version": null}), Some("1.0.0"), Step::Adopt),
            (json!({"version": null}), Some("1.1.0"), Step::Upgrade),
            (json!({"overrides": null}), Some("1.0.0"), Step::Upgrade),
            (json!({"chart": "mysql"}), None, Step::Refuse("nginx".to_owned())),
        ] {
            assert_eq!(
                plan(&release(&changes), Some(&theirs), pulled, 0),
                expected,
                "{changes}"
            );
        }
        let mut edited = release(&json!({"chart": "mysql"}));
        edited["status"] = json!({"version": 4});
        assert_eq!(plan(&edited, Some(&theirs), Some("1.0.0"), 0), Step::Upgrade);
    }

    #[test]
    fn an_unchanged_release_needs_no_helm_and_a_range_stays_where_it_is() {
        let mut ours = stored(1, "deployed");
        let inputs = Wanted::of(&release(&json!({"version": "^1"}))).unwrap().inputs();
        meta::set_annotation(&mut ours.secret, api::annotations::RELEASE_INPUTS, &inputs);
        for (changes, expected) in [
            (json!({"version": "^1"}), Step::Keep),
            (
                json!({"version": "^1", "wait": true, "timeoutSeconds": 5}),
                Step::Keep,
            ),
            (json!({"version": "^1", "overrides": null}), pull("1.0.0")),
            (json!({"version": "^1", "repo": "oci://mirror"}), pull("^1")),
            (json!({"version": "^2"}), pull("^2")),
        ] {
            assert_eq!(
                plan(&release(&changes), Some(&ours), None, 0),
                expected,
                "{changes}"
            );
        }
    }

    #[test]
    fn our_own_lock_is_broken_at_once_and_another_after_twice_the_timeout() {
        let wait = Step::Wait(Duration::from_secs(15));
        for (reported, age, expected) in [
            (
                json!({"phase": "pending-upgrade", "description": "Upgrading", "version": 1}),
                5,
                Step::Unlock,
            ),
            (
                json!({"phase": "pending-install", "description": "Installing"}),
                5,
                Step::Unlock,
            ),
            (
                json!({"phase": "pending-upgrade", "description": "Upgrading", "version": 2}),
                5,
                wait.clone(),
            ),
            (
                json!({"phase": "pending-upgrade", "description": "by another", "version": 1}),
                5,
                wait.clone(),
            ),
            (json!({"phase": "deployed", "version": 1}), 5, wait),
            (json!({"phase": "deployed", "version": 1}), 20, Step::Unlock),
        ] {
            let mut release = release(&json!({"timeoutSeconds": 10}));
            release["status"] = reported.clone();
            assert_eq!(
                plan(&release, Some(&stored(2, "pending-upgrade")), None, age),
                expected,
                "{reported}"
            );
        }
    }

    fn named(name: &str, changes: &Value, status: &Value) -> Arc<Value> {
        let mut release = release(changes);
        release["metadata"]["name"] = json!(name);
        release["status"] = status.clone();
        Arc::new(release)
    }

    #[test]
    fn two_helm_releases_share_a_release_only_if_they_agree() {
        let all = [
            named("a", &json!({"version": "2.0.0"}), &json!({})),
            named("b", &json!({}), &json!({"namespace": "shop"})),
            named("c", &json!({"wait": true}), &json!({})),
            named(
                "d",
                &json!({"version": "2.0.0", "targetNamespace": "other"}),
                &json!({}),
            ),
        ];
        let owners = |yielding: &str| {
            all.each_ref().map(|it| {
                let wanted = Wanted::of(it).unwrap();
                other_owner(&all, it, &wanted, |it| yielding.contains(meta::name(it)))
                    .unwrap_or("-")
                    .to_owned()
            })
        };
        assert_eq!(owners(""), ["b", "-", "-", "-"]);
        assert_eq!(owners("b"), ["-", "a", "a", "-"]);
        assert_eq!(owners("abc"), owners(""));
    }

    #[test]
    fn abandons_only_what_it_has_claimed() {
        let (same, has) = (json!({}), json!({"namespace": "shop"}));
        for (changes, status, deleting, expected) in [
            (&same, &has, true, true),
            (&same, &json!({"version": 2}), true, true),
            (&same, &json!({"phase": "failed"}), true, false),
            (&same, &has, false, false),
            (&json!({"targetNamespace": "new"}), &has, false, true),
            (&json!({"targetNamespace": "New!"}), &has, false, false),
        ] {
            let mut own = Value::clone(&named("a", changes, status));
            if deleting {
                own["metadata"]["deletionTimestamp"] = json!("x");
            }
            let found = abandoned(&own).map(|it| it.to_string());
            assert_eq!(found.as_deref(), expected.then_some("shop/web"), "{own}");
        }
    }

    #[test]
    fn rolls_back_only_to_a_revision_that_ran_as_it_is_wanted() {
        let history = [
            stored(1, "superseded"),
            stored(2, "deployed"),
            stored(3, "failed"),
        ];
        for (changes, expected) in [
            (json!({}), Some(2)),
            (json!({"version": "1.1.0"}), None),
            (json!({"version": "^1"}), None),
            (json!({"chart": "mysql"}), None),
            (json!({"overrides": null}), None),
        ] {
            let wanted = Wanted::of(&release(&changes)).unwrap();
            assert_eq!(earlier_revision(&wanted, &history), expected, "{changes}");
        }
    }
}
