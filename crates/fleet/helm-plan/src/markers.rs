//! The ownership markers on Helm's Secret for a release's newest revision. They are the same as on delivered objects.

use std::sync::Arc;

use fleet_api::annotations::{KEEP, ORIGIN, OWNED_BY_DESCRIPTION, RELEASE_INPUTS};
use fleet_api::releases::{self, FLUX_LABELS, Release};
use jiff::Timestamp;
use machinery::meta;
use serde_json::{Value, json};

use crate::plan;
use crate::spec::Target;
use crate::stored::StoredRevision;

/// The origin of a release that Tombolo installed.
pub const CREATED: &str = "created";
/// The origin of a release that existed before.
pub const ADOPTED: &str = "adopted";
/// The label that records `disableHooks` for an uninstall that outlives the HelmRelease.
pub const NO_HOOKS: &str = "apps.tombolo.io/disable-hooks";

/// The label of a release whose install has failed, until its `post-install` hooks have run. Helm copies it to each new revision.
pub const POST_INSTALL: &str = "apps.tombolo.io/post-install";

/// The label that records the ServiceAccount of a root's release, for the same purpose.
const ACCOUNT: &str = "apps.tombolo.io/service-account";

/// Marks the revisions of a suspended release. Helm copies it to one that somebody makes by hand.
const SUSPENDED: &str = "apps.tombolo.io/suspended";

/// Returns whether a release was suspended when it was last reconciled.
pub fn was_suspended(stored: &StoredRevision) -> bool {
    meta::label(&stored.secret, SUSPENDED).is_some()
}

/// Starts a label for each release that a release depends on. Unlike an annotation, it outlasts the start of an uninstall.
const NEEDS: &str = "apps.tombolo.io/needs-";

fn needs_label(definition: [&str; 2]) -> String {
    format!("{NEEDS}{}", crate::spec::digest(&json!(definition)))
}

/// Returns whether the release with the first revision's Secret depends on that with the second.
pub fn depends_on(secret: &Value, other: &Value) -> bool {
    let [namespace, name] = FLUX_LABELS.map(|it| meta::label(other, it));
    namespace
        .zip(name)
        .is_some_and(|it| meta::label(secret, &needs_label(it.into())).is_some())
}

/// Returns the namespace and name of the ServiceAccount that a revision's Secret records.
pub fn account(secret: &Value) -> Option<(&str, &str)> {
    meta::label(secret, FLUX_LABELS[0]).zip(meta::label(secret, ACCOUNT))
}

fn has_flux_labels(release: &Release, object: &Value) -> bool {
    release
        .labels()
        .iter()
        .all(|(key, value)| meta::label(object, key) == Some(value))
}

/// Returns whether Flux has made a revision for the definition that a HelmRelease comes from.
pub fn is_rendered_by_flux(release: &Value, stored: &StoredRevision) -> bool {
    Release::of(release)
        .is_some_and(|release| stored.objects().iter().any(|it| has_flux_labels(&release, it)))
}

/// Returns the label selector for the Secrets that may have markers.
pub fn selector() -> String {
    format!("owner=helm,{ORIGIN},status!=superseded")
}

/// Returns a release's origin. Without a label, as after Clusternet's agent, it counts as
/// created if the HelmRelease has claimed it and is older than its first revision. So does one that Flux has installed for its
/// definition, or that was created for that definition and then kept or handed back.
pub fn origin<'a>(release: &Value, stored: &'a StoredRevision) -> &'a str {
    let was_created = || Release::of(release).is_some_and(|it| has_flux_labels(&it, &stored.secret));
    if meta::label(&stored.secret, ORIGIN) == Some(CREATED)
        || !meta::is_deleting(release) && (was_created() || is_rendered_by_flux(release, stored))
    {
        return CREATED;
    }
    let time = |text: &str| text.parse::<Timestamp>().ok();
    let created = |object: &Value| time(object["metadata"]["creationTimestamp"].as_str()?);
    let is_claimed =
        Target::claimed_by(release).is_some_and(|it| it.namespace == meta::namespace(&stored.secret));
    // `first_deployed` comes from the clock of the machine that ran Helm, and the Secret's time from the member's.
    let installed = [time(&stored.info.first_deployed), created(&stored.secret)];
    let is_older = created(release)
        .zip(installed.into_iter().flatten().min())
        .is_some_and(|(created, installed)| created <= installed);
    meta::label(&stored.secret, ORIGIN).unwrap_or(if is_claimed && is_older { CREATED } else { ADOPTED })
}

/// Returns the Secret with the markers of `release`, which is one of `all`. A shared release keeps its current owner,
/// and is annotated `keep` if any of its HelmReleases is.
pub fn marked(stored: &StoredRevision, origin: &str, release: &Value, all: &[Arc<Value>]) -> Value {
    let description = |it: &Value| {
        let name = meta::controller(it).map_or_else(|| meta::name(it).to_owned(), |owner| owner.name);
        format!("{}.{name}", meta::namespace(it))
    };
    let mut secret = stored.secret.clone();
    let target = stored.target();
    let users = || plan::users(all, &target).chain([release]);
    let owner = meta::annotation(&stored.secret, OWNED_BY_DESCRIPTION);
    if !users().any(|it| Some(description(it).as_str()) == owner) {
        meta::set_annotation(&mut secret, OWNED_BY_DESCRIPTION, &description(release));
    }
    if users().any(|it| meta::annotation(it, KEEP) == Some("true")) {
        meta::set_annotation(&mut secret, KEEP, "true");
    } else {
        meta::ensure_annotations(&mut secret).remove(KEEP);
    }
    if users().any(|it| {
        fleet_api::apps::HelmOptions::view(&releases::spec_for(it, "uninstall")).disable_hooks() == Some(true)
    }) {
        meta::set_label(&mut secret, NO_HOOKS, "true");
    } else {
        meta::ensure_labels(&mut secret).remove(NO_HOOKS);
    }
    let labels = meta::ensure_labels(&mut secret);
    labels.retain(|key, _| key != ACCOUNT && key != SUSPENDED && !key.starts_with(NEEDS));
    if Release::of(release).is_some_and(|it| it.is_suspended) {
        labels.insert(SUSPENDED.to_owned(), json!("true"));
    }
    if let Some(release) = Release::of(release).filter(|_| origin == CREATED) {
        labels.extend(
            release
                .labels()
                .map(|(key, value)| (key.to_owned(), json!(value))),
        );
        labels.extend(
            release
                .depends_on
                .iter()
                .map(|[namespace, name]| (needs_label([namespace, name]), json!("true"))),
        );
        labels.extend(release.service_account.map(|it| (ACCOUNT.to_owned(), json!(it))));
    }
    meta::set_label(&mut secret, ORIGIN, origin);
    if stored.is_failed_install() {
        meta::set_label(&mut secret, POST_INSTALL, "pending");
    }
    secret
}

/// Returns whether an uninstall of a release that Tombolo installed has begun. Helm keeps the labels and drops the
/// annotations when it records that, so the owner is unknown.
pub fn is_uninstalling(secret: &Value) -> bool {
    meta::label(secret, ORIGIN) == Some(CREATED) && meta::label(secret, "status") == Some("uninstalling")
}

/// Copies the annotations of the deployed revision to that of an interrupted upgrade, which has only its labels.
pub fn inherit(secrets: &mut [Value]) {
    let deployed = secrets
        .iter()
        .find(|it| meta::label(it, "status") == Some("deployed"));
    let Some(annotations) = deployed.map(|it| it["metadata"]["annotations"].clone()) else {
        return;
    };
    for secret in secrets {
        if meta::label(secret, ORIGIN) == Some(CREATED)
            && meta::annotation(secret, OWNED_BY_DESCRIPTION).is_none()
        {
            secret["metadata"]["annotations"] = annotations.clone();
        }
    }
}

/// Returns the merge patch that gives up ownership of a release. It counts as adopted from then on, because without a
/// label another HelmRelease that shared it would infer its origin again.
pub fn unmark_patch() -> Value {
    json!({"metadata": {
        "labels": {ORIGIN: ADOPTED},
        "annotations": {OWNED_BY_DESCRIPTION: null, KEEP: null, RELEASE_INPUTS: null},
    }})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{release, stored};

    #[test]
    fn an_unlabelled_release_is_created_only_if_its_helm_release_is_older() {
        let (before, after) = ("2026-01-02T14:04:05Z", "2026-01-02T14:04:06Z");
        for (created, status, label, expected) in [
            (before, json!({"namespace": "shop"}), None, CREATED),
            (before, json!({"version": 1}), None, CREATED),
            (before, json!({}), None, ADOPTED),
            (before, json!({"namespace": "elsewhere"}), None, ADOPTED),
            (after, json!({"namespace": "shop"}), None, ADOPTED),
            (after, json!({}), Some(CREATED), CREATED),
            (before, json!({"namespace": "shop"}), Some(ADOPTED), ADOPTED),
        ] {
            let (mut release, mut stored) = (release(&json!({})), stored(1, "deployed"));
            (release["metadata"]["creationTimestamp"], release["status"]) = (json!(created), status);
            if let Some(label) = label {
                meta::set_label(&mut stored.secret, ORIGIN, label);
            }
            assert_eq!(origin(&release, &stored), expected, "{release} {label:?}");
        }
    }

    #[test]
    fn clock_skew_does_not_make_a_release_count_as_created() {
        let (mut release, mut stored) = (release(&json!({})), stored(1, "deployed"));
        release["metadata"]["creationTimestamp"] = json!("2020-01-01T00:00:00Z");
        release["status"] = json!({"namespace": "shop"});
        stored.secret["metadata"]["creationTimestamp"] = json!("2019-12-31T23:00:00Z");
        assert_eq!(origin(&release, &stored), ADOPTED);
    }

    #[test]
    fn an_unmarked_release_stays_adopted() {
        let (mut release, mut stored) = (release(&json!({})), stored(1, "deployed"));
        release["metadata"]["creationTimestamp"] = json!("2020-01-01T00:00:00Z");
        release["status"] = json!({"namespace": "shop"});
        assert_eq!(origin(&release, &stored), CREATED);
        machinery::patch::merge_patch(&mut stored.secret, &unmark_patch());
        assert_eq!(origin(&release, &stored), ADOPTED);
    }

    #[test]
    fn a_shared_release_has_stable_markers() {
        let (first, mut second) = (release(&json!({})), release(&json!({})));
        second["metadata"] = json!({"namespace": "cluster", "name": "second", "annotations": {KEEP: "true"}});
        let all = [Arc::new(first.clone()), Arc::new(second.clone())];
        let mut stored = stored(1, "deployed");
        stored.secret = marked(&stored, CREATED, &first, &all);
        assert_eq!(marked(&stored, CREATED, &second, &all), stored.secret);
        assert_eq!(meta::annotation(&stored.secret, KEEP), Some("true"));
        assert_eq!(
            meta::annotation(&marked(&stored, CREATED, &first, &[]), KEEP),
            None
        );
    }
}
