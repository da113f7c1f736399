//! Plans the next step towards a HelmRelease's desired state.

use std::sync::Arc;
use std::time::Duration;

use fleet_api::annotations::ORIGIN;
use fleet_api::chart_version;
use jiff::Timestamp;
use machinery::json::equal;
use machinery::meta;
use serde_json::Value;

use crate::spec::{DesiredRelease, Target};
use crate::stored::StoredRevision;
use crate::{markers, status};

/// The input of [`step`].
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The HelmRelease. No Helm process of ours is working on its release.
    pub release: &'a Value,
    pub desired: &'a DesiredRelease,
    /// The newest revision in the cluster.
    pub stored: Option<&'a StoredRevision>,
    /// The chart's version, once it has been pulled.
    pub pulled: Option<&'a str>,
    pub now: Timestamp,
}

/// One step. Plan again after `Pull`, `Unlock` and `Restore`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The release is in the desired state.
    UpToDate,
    /// The release is in the desired state, but another tool created its revision. Record its inputs.
    Adopt,
    /// Pull the chart in this version or range.
    Pull(String),
    /// Run `helm install`.
    Install,
    /// Run `helm upgrade`.
    Upgrade,
    /// Mark an abandoned revision as failed.
    Unlock,
    /// Another process's operation may still be running, for this long.
    Wait(Duration),
    /// Give up an uninstall that has failed or was interrupted.
    Restore,
    /// The release belongs to someone else and has this other chart.
    Conflict(String),
}

/// Returns the next step.
pub fn step(view: &View<'_>) -> Step {
    let View { release, desired, .. } = *view;
    let pull_or = |version: &str, step| match view.pulled {
        Some(_) => step,
        None => Step::Pull(version.to_owned()),
    };
    let version = desired.source.version.as_str();
    let Some(stored) = view.stored.filter(|it| it.info.status != "uninstalled") else {
        return pull_or(version, Step::Install);
    };
    let is_same_chart = stored.chart.name == desired.source.chart_name();
    let is_claimed = Target::claimed_by(release).as_ref() == Some(&desired.target);
    if !is_same_chart && !is_claimed && markers::origin(release, stored) != markers::CREATED {
        return Step::Conflict(stored.chart.name.clone());
    }
    if stored.is_pending() {
        return locked_for(view, stored).map_or(Step::Unlock, Step::Wait);
    }
    if stored.info.status == "uninstalling" || !stored.omitted().is_empty() {
        return Step::Restore;
    }
    // An upgrade would succeed without the hook. Only a release of ours may be replaced without the HelmChart's `replace`.
    if stored.has_failed_before_install() && meta::label(&stored.secret, ORIGIN).is_some() {
        return pull_or(version, Step::Install);
    }
    if stored.info.status != "deployed" {
        return pull_or(version, Step::Upgrade);
    }
    let inputs = desired.inputs();
    match stored.inputs() {
        Some(current) if current == inputs => Step::UpToDate,
        None if is_deployed_by_flux(view, stored) => Step::Adopt,
        // Changing only the values keeps the version that the range resolved to.
        Some(current)
            if current.split('.').next() == inputs.split('.').next() && !chart_version::is_exact(version) =>
        {
            pull_or(stored.published_version(), Step::Upgrade)
        }
        // Helm reads every number as a float, so `1` must equal `1.0`. A chart from Git changes within a version.
        None if is_same_chart
            && desired.source.archive().is_none()
            && desired.patches.is_null()
            && equal(&stored.values, &desired.values) =>
        {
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

/// Returns whether Flux would find a revision up to date. It puts the start of an OCI chart's digest in place of the version's
/// build metadata, and tells charts from Git apart only by their versions.
fn is_deployed_by_flux(view: &View<'_>, stored: &StoredRevision) -> bool {
    let source = &view.desired.source;
    let [wanted, actual] =
        [view.pulled.unwrap_or(&source.version), &stored.chart.version].map(|it| it.trim_start_matches('v'));
    let is_same_chart = match actual
        .split_once('+')
        .filter(|it| source.registry().is_some() && it.1.len() == 12)
    {
        Some((version, digest)) => match source.chart.split_once(crate::spec::DIGEST) {
            Some((_, pinned)) => pinned.starts_with(digest),
            None => wanted.split('+').next() == Some(version),
        },
        None => wanted == actual && stored.chart.name == source.chart_name(),
    };
    is_same_chart
        && equal(&stored.values, &view.desired.values)
        && markers::is_rendered_by_flux(view.release, stored)
}

/// Returns whether the first upgrade after a takeover would lower the version that Flux has deployed.
pub fn is_downgrade_at_takeover(
    release: &Value,
    desired: &DesiredRelease,
    stored: &StoredRevision,
    version: &str,
) -> bool {
    let [wanted, actual] = [version, &stored.chart.version].map(|it| it.split('+').next().unwrap_or(it));
    stored.inputs().is_none()
        && stored.info.status == "deployed"
        && stored.chart.name == desired.source.chart_name()
        && gotemplate::highest_version(&format!(">{wanted}"), [actual].into_iter()).is_some()
        && markers::is_rendered_by_flux(release, stored)
}

/// Returns the newest revision that ran with the desired chart version and values. Rolling back to it needs no
/// repository.
pub fn earlier_revision(desired: &DesiredRelease, history: &[StoredRevision]) -> Option<i64> {
    let matching = history.iter().filter(|it| {
        matches!(it.info.status.as_str(), "superseded" | "deployed")
            && it.chart.name == desired.source.chart_name()
            && it.published_version().trim_start_matches('v')
                == desired.source.version.trim_start_matches('v')
            && equal(&it.values, &desired.values)
    });
    // A chart from Git changes within a version, and a revision does not record its patches.
    matching
        .map(|it| it.revision)
        .max()
        .filter(|_| desired.source.archive().is_none() && desired.patches.is_null())
}

/// Returns how much longer a pending revision may belong to a running process.
///
/// Before each run, the status is set to `pending-*` with the previous revision. A newer revision is therefore from one
/// of our runs, and that run is dead: it reaches the cluster only through the process that started it.
fn locked_for(view: &View<'_>, stored: &StoredRevision) -> Option<Duration> {
    let reported = fleet_api::apps::HelmRelease::view(view.release).status();
    if status::is_running(reported.json()) && stored.revision > reported.version().unwrap_or(0) {
        return None;
    }
    let since: Timestamp = stored.info.last_deployed.parse().ok()?;
    let age = Duration::try_from(view.now.duration_since(since)).unwrap_or_default();
    // An atomic upgrade may use its timeout twice.
    (view.desired.timeout * 2)
        .checked_sub(age)
        .filter(|remaining| !remaining.is_zero())
}

/// Returns the HelmReleases that target a release and are not being deleted.
pub(crate) fn users<'a>(all: &'a [Arc<Value>], target: &'a Target) -> impl Iterator<Item = &'a Value> {
    let all = all.iter().map(|it| &**it);
    all.filter(|it| !meta::is_deleting(it) && Target::from_release(it).as_ref() == Ok(target))
}

/// Returns the name of another HelmRelease that owns the release with different inputs. The owner is preferably one
/// that `yields` does not select, then one of no Team, then one that has installed the release, then the oldest.
pub fn other_owner<'a>(
    all: &'a [Arc<Value>],
    release: &Value,
    desired: &'a DesiredRelease,
    yields: impl Fn(&Value) -> bool,
) -> Option<&'a str> {
    let owner = users(all, &desired.target).min_by_key(|it| {
        let has_claim = Target::claimed_by(it).as_ref() == Some(&desired.target);
        (
            yields(it),
            fleet_api::teams::of(it).is_some(),
            !has_claim,
            meta::creation_timestamp(it),
            meta::name(it),
        )
    })?;
    let is_same =
        || DesiredRelease::from_release(owner).is_ok_and(|other| other.inputs() == desired.inputs());
    (meta::name(owner) != meta::name(release) && !is_same()).then(|| meta::name(owner))
}

/// Returns whether another HelmRelease targets the same release with a different chart or values.
pub fn is_contested(all: &[Arc<Value>], desired: &DesiredRelease) -> bool {
    users(all, &desired.target)
        .any(|it| !DesiredRelease::from_release(it).is_ok_and(|other| other.inputs() == desired.inputs()))
}

/// Returns the release that a HelmRelease has claimed and no longer targets, because it is deleted or has moved to
/// another namespace. The deployer decides what happens to that release.
pub fn abandoned(release: &Value) -> Option<Target> {
    let target = Target::claimed_by(release)?;
    // An invalid new namespace removes nothing.
    let has_moved = Target::from_release(release).is_ok_and(|new| new != target);
    (meta::is_deleting(release) || has_moved).then_some(target)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixtures::{DEPLOYED, release, stored};

    fn plan(release: &Value, stored: Option<&StoredRevision>, pulled: Option<&str>, age: u64) -> Step {
        step(&View {
            release,
            desired: &DesiredRelease::from_release(release).unwrap(),
            stored,
            pulled,
            now: DEPLOYED.parse::<Timestamp>().unwrap() + Duration::from_secs(age),
        })
    }

    fn pull(version: &str) -> Step {
        Step::Pull(version.to_owned())
    }

    #[test]
    fn a_release_of_flux_is_adopted_despite_its_digest() {
        use fleet_api::releases::{ANNOTATION, FLUX_LABELS};
        let mut secret = crate::fixtures::revision(1, "deployed");
        let object =
            json!({"metadata": {"name": "a", "labels": {FLUX_LABELS[0]: "apps", FLUX_LABELS[1]: "web"}}});
        secret["data"]["release"] = crate::stored::pack(&json!({
        "version": 1, "config": {"a": 1}, "info": {"status": "deployed"}, "manifest": object.to_string(),
        "chart": {"metadata": {"name": "nginx", "version": "1.0.0+0123456789ab"}},
        }));
        let stored = StoredRevision::from_secret(secret).unwrap();
        for (definition, mut spec, is_adopted) in [
            ("web", json!({"version": "v1.0.0"}), true),
            ("web", json!({"chart": "nginx@sha256:0123456789abcdef"}), true),
            ("web", json!({"chart": "nginx@sha256:ffff456789abcdef"}), false),
            ("web", json!({"version": "1.0.1"}), false),
            ("web", json!({"overrides": null}), false),
            ("other", json!({}), false),
        ] {
            spec["repo"] = json!("oci://example.com");
            let mut release = release(&spec);
            meta::set_annotation(
                &mut release,
                ANNOTATION,
                &json!({"definition": ["apps", definition]}).to_string(),
            );
            assert_eq!(
                plan(&release, Some(&stored), None, 0) == Step::Adopt,
                is_adopted,
                "{spec}"
            );
            assert_eq!(
                markers::origin(&release, &stored) == markers::CREATED,
                definition == "web"
            );
        }
    }

    #[test]
    fn maps_each_helm_status_to_a_step() {
        let desired = release(&json!({}));
        assert_eq!(plan(&desired, None, None, 0), pull("1.0.0"));
        assert_eq!(plan(&desired, None, Some("1.0.0"), 0), Step::Install);
        for (status, expected) in [
            ("deployed", Step::Adopt),
            ("failed", Step::Upgrade),
            ("uninstalled", Step::Install),
            ("uninstalling", Step::Restore),
            ("pending-rollback", Step::Wait(Duration::from_secs(600))),
        ] {
            assert_eq!(
                plan(&desired, Some(&stored(1, status)), Some("1.0.0"), 0),
                expected,
                "{status}"
            );
        }
    }

    #[test]
    fn an_install_is_repeated_until_its_pre_install_hooks_pass() {
        for (cause, expected) in [
            (
                "failed pre-install: job migrate failed: BackoffLimitExceeded",
                Step::Install,
            ),
            ("context deadline exceeded", Step::Upgrade),
        ] {
            let mut failed = stored(1, "failed");
            failed.info.description = format!("Release \"web\" failed: {cause}");
            meta::set_label(&mut failed.secret, ORIGIN, markers::CREATED);
            assert_eq!(
                plan(&release(&json!({})), Some(&failed), Some("1.0.0"), 0),
                expected
            );
        }
    }

    #[test]
    fn adopts_a_matching_release_without_an_upgrade() {
        let existing = stored(4, "deployed");
        for (changes, pulled, expected) in [
            (json!({}), None, Step::Adopt),
            (json!({"version": "v1.0.0"}), None, Step::Adopt),
            (json!({"version": null}), None, pull("")),
            (json!({"version": null}), Some("1.0.0"), Step::Adopt),
            (json!({"version": null}), Some("1.1.0"), Step::Upgrade),
            (json!({"overrides": null}), Some("1.0.0"), Step::Upgrade),
            (
                json!({"chart": "mysql"}),
                None,
                Step::Conflict("nginx".to_owned()),
            ),
        ] {
            assert_eq!(
                plan(&release(&changes), Some(&existing), pulled, 0),
                expected,
                "{changes}"
            );
        }
        let mut edited = release(&json!({"chart": "mysql"}));
        edited["status"] = json!({"version": 4});
        assert_eq!(plan(&edited, Some(&existing), Some("1.0.0"), 0), Step::Upgrade);
    }

    #[test]
    fn an_unchanged_release_needs_no_helm_and_a_range_stays_pinned() {
        let mut current = stored(1, "deployed");
        let inputs = DesiredRelease::from_release(&release(&json!({"version": "^1"})))
            .unwrap()
            .inputs();
        meta::set_annotation(
            &mut current.secret,
            fleet_api::annotations::RELEASE_INPUTS,
            &inputs,
        );
        for (changes, expected) in [
            (json!({"version": "^1"}), Step::UpToDate),
            (
                json!({"version": "^1", "wait": true, "timeoutSeconds": 5}),
                Step::UpToDate,
            ),
            (json!({"version": "^1", "overrides": null}), pull("1.0.0")),
            (json!({"version": "^1", "repo": "oci://mirror"}), pull("^1")),
            (json!({"version": "^2"}), pull("^2")),
        ] {
            assert_eq!(
                plan(&release(&changes), Some(&current), None, 0),
                expected,
                "{changes}"
            );
        }
    }

    #[test]
    fn breaks_our_lock_immediately_and_others_after_twice_the_timeout() {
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
                let desired = DesiredRelease::from_release(it).unwrap();
                other_owner(&all, it, &desired, |it| yielding.contains(meta::name(it)))
                    .unwrap_or("-")
                    .to_owned()
            })
        };
        assert_eq!(owners(""), ["b", "-", "-", "-"]);
        assert_eq!(owners("b"), ["-", "a", "a", "-"]);
        assert_eq!(owners("abc"), owners(""));
    }

    #[test]
    fn abandons_only_a_claimed_release() {
        let (same, claimed) = (json!({}), json!({"namespace": "shop"}));
        for (changes, status, deleting, expected) in [
            (&same, &claimed, true, true),
            (&same, &json!({"version": 2}), true, true),
            (&same, &json!({"phase": "failed"}), true, false),
            (&same, &claimed, false, false),
            (&json!({"targetNamespace": "new"}), &claimed, false, true),
            (&json!({"targetNamespace": "New!"}), &claimed, false, false),
        ] {
            let mut object = Value::clone(&named("a", changes, status));
            if deleting {
                object["metadata"]["deletionTimestamp"] = json!("x");
            }
            let found = abandoned(&object).map(|it| it.to_string());
            assert_eq!(found.as_deref(), expected.then_some("shop/web"), "{object}");
        }
    }

    #[test]
    fn rolls_back_only_to_a_deployed_matching_revision() {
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
            let desired = DesiredRelease::from_release(&release(&changes)).unwrap();
            assert_eq!(earlier_revision(&desired, &history), expected, "{changes}");
        }
    }
}
