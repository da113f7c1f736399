//! Names the user whom the hub authenticated on what they write. Admission calls [`stamp`], so no client can name another.

use machinery::{ApiResource, meta};
use serde_json::Value;

use crate::annotations::{APPROVE, RETRY, UNDO};
use crate::names::SYSTEM_NAMESPACE;
use crate::pause::{self, Pause};
use crate::revisions::{AUTHOR, REQUEST, WRITTEN_BY};
use crate::{apps, clusters, overrides, rollouts, sources, teams};

/// On a Rollout: the user who has set [`APPROVE`].
pub const APPROVED_BY: &str = "apps.tombolo.io/approved-by";
/// On a Rollout: the user who has set [`UNDO`] or [`RETRY`].
pub const REQUESTED_BY: &str = "apps.tombolo.io/requested-by";
/// On a Rollout: the user who has set `spec.paused`. On a Source: the same for `spec.suspend`.
pub const PAUSED_BY: &str = "apps.tombolo.io/paused-by";

/// The kinds that are stamped, and whose deletion is reported with its author.
pub const RESOURCES: [ApiResource; 9] = [
    apps::SUBSCRIPTIONS,
    apps::HELM_CHARTS,
    apps::GLOBALIZATIONS,
    apps::LOCALIZATIONS,
    overrides::OVERRIDES,
    rollouts::ROLLOUTS,
    sources::SOURCES,
    teams::TEAMS,
    clusters::MANAGED_CLUSTERS,
];

/// Returns the resource of such a kind.
pub fn resource(group: &str, plural: &str) -> Option<ApiResource> {
    RESOURCES
        .into_iter()
        .find(|it| it.group == group && it.plural == plural)
}

/// The controllers of Kubernetes that delete for others.
const COLLECTORS: [&str; 4] = [
    "system:apiserver",
    "system:kube-controller-manager",
    "system:serviceaccount:kube-system:generic-garbage-collector",
    "system:serviceaccount:kube-system:namespace-controller",
];

fn system_accounts() -> String {
    format!("system:serviceaccount:{SYSTEM_NAMESPACE}:")
}

/// Returns whether a user acts for others, and so is no author. A Team's Sources are not trusted with that.
pub fn is_component(user: &str) -> bool {
    user.starts_with(&system_accounts()) || COLLECTORS.contains(&user)
}

/// Returns the CEL expression that spares a webhook the requests of the hub's own roles and of the agents.
pub(crate) fn by_user_expression() -> String {
    format!(
        "!request.userInfo.username.startsWith('{}') && !(request.resource.resource == '{}' \
         && request.userInfo.username.startsWith('system:serviceaccount:' + request.namespace + ':'))",
        system_accounts(),
        clusters::MANAGED_CLUSTERS.plural
    )
}

/// Sets the annotations that name the authors of an object, whatever the client has sent. `old` is null for a create.
pub fn stamp(user: &str, resource: &ApiResource, old: &Value, new: &mut Value) {
    if is_component(user) {
        return;
    }
    if *resource == rollouts::ROLLOUTS || *resource == sources::SOURCES {
        let requests = |it: &Value| {
            let [approve, undo, retry] =
                [APPROVE, UNDO, RETRY].map(|key| meta::annotation(it, key).map(|it| format!("{key}={it}")));
            [
                (APPROVED_BY, approve),
                (REQUESTED_BY, undo.or(retry)),
                (
                    PAUSED_BY,
                    (it["spec"]["paused"] == true || it["spec"]["suspend"] == true).then(String::new),
                ),
            ]
        };
        for ((key, before), (_, after)) in requests(old).into_iter().zip(requests(new)) {
            let author = if before == after {
                meta::annotation(old, key)
            } else {
                Some(user)
            };
            set(new, key, after.and(author));
        }
    } else if ![teams::TEAMS, clusters::MANAGED_CLUSTERS].contains(resource) && !is_source(user) {
        let written = (old["spec"] != new["spec"]).then(|| format!("{}:{user}", meta::generation(old) + 1));
        set(
            new,
            WRITTEN_BY,
            written.as_deref().or(meta::annotation(old, WRITTEN_BY)),
        );
    }
    // The commit that a request names is the client's word.
    if meta::annotation(new, REQUEST).is_some_and(|it| Some(it) != meta::annotation(old, REQUEST))
        && !is_source(user)
    {
        meta::set_annotation(new, AUTHOR, user);
    }
    // A ManagedCluster is created with a pause only by a restore or a recovery.
    if *resource == apps::SUBSCRIPTIONS || *resource == clusters::MANAGED_CLUSTERS && !old.is_null() {
        stamp_pauses(user, old, new);
    }
}

/// The revisions of a Source have the author of their commit.
fn is_source(user: &str) -> bool {
    user.starts_with("system:serviceaccount:") && user.rsplit(':').next() == Some(sources::ACCOUNT)
}

fn stamp_pauses(user: &str, old: &Value, new: &mut Value) {
    let keys = Pause::of_subscription(new).map(|it| pause::subscription_key(it.0));
    for key in Vec::from_iter(keys.chain([pause::CLUSTER.to_owned()])) {
        let before = meta::annotation(old, &key);
        let Some(mut pause) = meta::annotation(new, &key)
            .filter(|it| Some(*it) != before)
            .map(Pause::parse)
        else {
            continue;
        };
        // The preview of a resume changes only `requested`.
        if before.map(Pause::parse).is_none_or(|it| {
            Pause {
                requested: pause.requested,
                ..it
            } != pause
        }) {
            user.clone_into(&mut pause.by);
        }
        meta::set_annotation(new, &key, &pause.to_annotation());
    }
}

fn set(object: &mut Value, key: &str, value: Option<&str>) {
    if let Some(value) = value {
        meta::set_annotation(object, key, value);
    } else if meta::annotation(object, key).is_some() {
        meta::ensure_annotations(object).remove(key);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_user_who_made_a_change_is_named() {
        let object = |spec: Value, annotations: Value| json!({"metadata": {"generation": 4, "annotations": annotations}, "spec": spec});
        let plain = |annotations| object(json!({}), annotations);
        let paused = |by: &str, more: &str| json!({pause::CLUSTER: format!(r#"{{"by":"{by}","reason":"fix"{more}}}"#)});
        let again = r#","requested":"2026-01-01T00:00:00Z""#;
        let (rollout, chart, cluster) = (
            &rollouts::ROLLOUTS,
            &apps::HELM_CHARTS,
            &clusters::MANAGED_CLUSTERS,
        );
        let approved = |by| json!({APPROVE: "v/w", APPROVED_BY: by});
        for (resource, old, mut new, expected) in [
            (rollout, json!({}), plain(approved("root")), approved("ann")),
            (rollout, approved("bo"), plain(approved("root")), approved("bo")),
            (rollout, json!({}), plain(json!({APPROVED_BY: "root"})), json!({})),
            (
                rollout,
                json!({UNDO: "v"}),
                plain(json!({RETRY: "v"})),
                json!({RETRY: "v", REQUESTED_BY: "ann"}),
            ),
            (
                rollout,
                json!({}),
                object(json!({"paused": true}), json!({})),
                json!({PAUSED_BY: "ann"}),
            ),
            (
                chart,
                json!({}),
                object(json!({"version": "2"}), json!({WRITTEN_BY: "5:root"})),
                json!({WRITTEN_BY: "5:ann"}),
            ),
            (
                chart,
                json!({WRITTEN_BY: "4:bo"}),
                plain(json!({WRITTEN_BY: "4:root"})),
                json!({WRITTEN_BY: "4:bo"}),
            ),
            (cluster, json!({}), plain(paused("root", "")), paused("ann", "")),
            (
                cluster,
                json!({}),
                plain(json!({pause::CLUSTER: "fix"})),
                paused("ann", ""),
            ),
            (
                cluster,
                paused("bo", ""),
                plain(paused("root", "")),
                paused("ann", ""),
            ),
            (
                cluster,
                paused("bo", ""),
                plain(paused("bo", again)),
                paused("bo", again),
            ),
        ] {
            stamp("ann", resource, &plain(old), &mut new);
            assert_eq!(new["metadata"]["annotations"], expected);
        }
        let source = format!("system:serviceaccount:shop:{}", sources::ACCOUNT);
        for (user, resource, mut new, key) in [
            (
                &*source,
                rollout,
                object(json!({"paused": true}), json!({PAUSED_BY: "root"})),
                PAUSED_BY,
            ),
            (
                "ann",
                &sources::SOURCES,
                object(json!({"suspend": true}), json!({})),
                PAUSED_BY,
            ),
            (
                "ann",
                &apps::SUBSCRIPTIONS,
                plain(json!({REQUEST: r#"{"origin": {"commitId": "1a2b"}}"#})),
                AUTHOR,
            ),
        ] {
            stamp(user, resource, &Value::Null, &mut new);
            assert_eq!(meta::annotation(&new, key), Some(user));
        }
    }
}
