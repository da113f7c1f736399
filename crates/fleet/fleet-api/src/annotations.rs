//! Annotation keys. Those under `tombolo.io` are Tombolo's extensions, which Clusternet ignores.

/// Only the value `true` lets a component overwrite an object that exists.
pub const AUTO_UPDATE: &str = "clusternet.io/autoupdate";
/// On an object in a member: its compact JSON as last applied.
pub const LAST_APPLIED: &str = "clusternet.io/last-applied-configuration";
/// kubectl's equivalent of [`LAST_APPLIED`]. It is removed before an object is applied.
pub const KUBECTL_LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// On an object in a member: `NAMESPACE.NAME` of the Description on the hub that delivered it.
pub const OWNED_BY_DESCRIPTION: &str = "apps.clusternet.io/owned-by-description";
/// Why a Manifest or HelmChart cannot be deleted now.
pub const FEED_PROTECTION: &str = "apps.clusternet.io/feed-protection";
/// On an object sent to the shadow API: `true` skips its validation.
pub const SKIP_VALIDATING: &str = "apps.clusternet.io/skip-validating";
/// `true` lets a Subscription's kubeconfig create the ServiceAccount of `argocd cluster add`.
pub const ALLOW_ARGOCD_MANAGER: &str = "apps.tombolo.io/allow-argocd-manager";
/// `true` marks a Base as its namespace's default init workload.
pub const IS_DEFAULT_CLUSTER_INIT: &str = "apps.clusternet.io/is-default-cluster-init";
/// On a ManagedCluster: the Base that is its init workload.
pub const CLUSTER_INIT_BASE: &str = "apps.clusternet.io/cluster-init-base";
/// On a ManagedCluster: `true` skips cluster initialization.
pub const SKIP_CLUSTER_INIT: &str = "clusters.clusternet.io/skip-cluster-init";
/// On the agent's Lease: the cluster id, instead of the Lease's UID.
pub const LEGACY_CLUSTER_ID: &str = "legacy-cluster-id";
/// On a token Secret: the service account it belongs to.
pub const SERVICE_ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
/// On a token Secret: the UID of the service account it belongs to.
pub const SERVICE_ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
/// On a ManagedCluster: the time (RFC 3339) until which its agent needs only the credential that it renews itself, so
/// that the non-expiring one can be retired.
pub const CREDENTIAL_EXPIRY: &str = "clusters.tombolo.io/credential-ends";
/// On a ManagedCluster: `true` deletes it without waiting for the member to remove its objects.
pub const EXPEL: &str = "clusters.tombolo.io/expel";
/// Set to `true` by the controllers when a ManagedCluster is deleted with [`KEEP`]. On a Description or HelmRelease it
/// prevents the finalizer from being added again. On the ManagedCluster it means that all of them are detached, so the
/// cluster can be unbound.
pub const DETACHED: &str = "clusters.tombolo.io/detached";
/// On a ServiceImport: the comma-separated names of the clusters to import from. Defaults to all clusters.
pub const EXPORTING_CLUSTERS: &str = "services.tombolo.io/clusters";
/// On a dividing Subscription: how many replicas of each divided feed must stay ready while replicas move between
/// clusters, as a number (`3`) or a percentage of the desired replicas (`80%`).
pub const MIN_AVAILABLE: &str = "apps.tombolo.io/min-available";
/// On a Subscription: the debounce period for edits to it and its feeds (`2s`, or `0` for none). It applies only to
/// clusters that already have the objects.
pub const SETTLE: &str = "apps.tombolo.io/settle";
/// On a Subscription, template, Localization or Globalization: `NAME/COUNT`. The object takes effect once `COUNT`
/// objects have the same value.
pub const CHANGE_SET: &str = "apps.tombolo.io/change-set";
/// On a Subscription, set by the controllers: the comma-separated change sets that affect it and have completed.
pub const COMPLETED_CHANGE_SETS: &str = "apps.tombolo.io/change-sets-taken";
/// On a Subscription, set by the controllers: the comma-separated incomplete change sets that freeze it.
pub const FROZEN_BY: &str = "apps.tombolo.io/frozen-by";
/// On a Subscription, set by `apply --subscription`: the objects that were applied with it, as a JSON list of
/// `[apiVersion, kind, namespace, name]`.
pub const APPLIED_OBJECTS: &str = "apps.tombolo.io/applied-objects";
/// On a Subscription, set by the controllers: the comma-separated features that clients may rely on.
pub const CONTROLLER_FEATURES: &str = "apps.tombolo.io/controller-features";
/// On a ManagedCluster, set by the controllers: the most recent transitions of its `Ready` condition.
pub const READY_TRANSITIONS: &str = "clusters.tombolo.io/ready-turns";
/// A label of a ManagedCluster, because the member cannot write labels: `true` declares that the cluster, which is not
/// ready, no longer runs any workloads.
pub const FENCED: &str = "clusters.tombolo.io/fenced";
/// On a template: `true` means that its replicas must not run in two clusters at once, which always holds for a
/// StatefulSet. On a FeedInventory: the comma-separated keys of such feeds.
pub const STATEFUL: &str = "apps.tombolo.io/stateful";
/// On the FeedInventory of a Subscription that divides by capacity: a JSON object with the `labels` and the
/// `priorityClassName` of each feed's pods, by feed key. Clusternet's CRD has no fields for them.
pub const PODS: &str = "apps.tombolo.io/pods";
/// On a Subscription that divides by capacity: `true` moves replicas that stay unschedulable to another cluster.
pub const RESCHEDULE: &str = "apps.tombolo.io/reschedule";
/// On a template: `false` applies the object with a client-side three-way patch instead of server-side apply with the
/// field manager [`FIELD_MANAGER`](crate::names::FIELD_MANAGER).
pub const SERVER_SIDE: &str = "apps.tombolo.io/server-side-apply";
/// On a template: fields that are set when the object is created and then left to the member, as JSON pointers
/// separated by commas or white space. `*` matches every list item or map key.
pub const IGNORE_FIELDS: &str = "apps.tombolo.io/ignore-fields";
/// On an object of an Argo CD root: the comma-separated field managers whose fields keep their live values. Even if it is empty, a
/// revision does not repair the drift of an object that has it.
pub const IGNORE_MANAGERS: &str = "apps.tombolo.io/ignore-managers";
/// `true` releases objects instead of deleting them. On a template or an object in a member it covers that object, on a
/// HelmChart its release, and on a Subscription or ManagedCluster everything delivered for it.
pub const KEEP: &str = "apps.tombolo.io/keep";
/// Helm's resource policy. The value `keep` has the effect of [`KEEP`].
pub const HELM_RESOURCE_POLICY: &str = "helm.sh/resource-policy";
/// On a template: `true` deletes and recreates the object when an edit changes an immutable field.
pub const RECREATE: &str = "apps.tombolo.io/recreate";
/// On an object in a member: `created` if the deployer created it, `adopted` if it existed before, `unknown` if an
/// agent that did not record this applied it first, or `pinned` for a namespace that holds a kept object. On a Helm
/// release Secret it is a label, because Helm copies labels to the next revision.
pub const ORIGIN: &str = "apps.tombolo.io/origin";
/// On an adopted object in a member: the labels and annotations that the deployer added, as comma-separated
/// `labels/KEY` and `annotations/KEY`. They are removed when the object is released.
pub const ADDED_METADATA: &str = "apps.tombolo.io/added-metadata";
/// On an object in a member: `true` if it has moved to its application or release from another owner, so that a rollback does not delete it.
pub const TAKEN_OVER: &str = "apps.tombolo.io/taken-over";
/// On an object in a member: a digest of the desired object that was last applied.
pub const APPLIED_HASH: &str = "apps.tombolo.io/applied-hash";
/// On a ManagedCluster: objects of Descriptions that the hub does not know stay in the member, because the hub's state
/// may be older than the member's. The value is the reason. On a registration request, the annotation is copied to the
/// new ManagedCluster.
pub const HOLD_ORPHANS: &str = "clusters.tombolo.io/hold-orphans";
/// On a Base and its Descriptions, set by a Rollout: the version of the Subscription's content that they hold.
pub const VERSION: &str = "apps.tombolo.io/version";
/// On a Description: the directory that it was rendered from. The cluster does not get the other directories' feeds.
pub const DIRECTORY: &str = "apps.tombolo.io/directory";
/// On an object of a chart that the hub renders: a digest of its inputs, and the fields that differ in every rendering.
pub const GENERATED: &str = "apps.tombolo.io/generated";
/// On a Description: the Globalizations and Localizations that were applied to it, in order, along with their overrides
/// that had no effect.
pub const OVERRIDES: &str = "apps.tombolo.io/overrides";
/// On a Description: the JSON patches that were dropped because of a missing path, one per line.
pub const DROPPED_OVERRIDES: &str = "apps.tombolo.io/dropped-overrides";
/// On a Description: the objects that overrides have moved or renamed, one per line.
pub const MOVED_OBJECTS: &str = "apps.tombolo.io/moved-objects";
/// On a Base: the number of the wave in which its cluster got the Base's version, starting at 1.
pub const WAVE: &str = "apps.tombolo.io/updated-in-wave";
/// On a Base: when the Rollout started waiting for the cluster to become available with the Base's version.
pub const WAITING_SINCE: &str = "apps.tombolo.io/waiting-since";
/// On a Base: its cluster's last heartbeat at the end of the wave's `successTime`. The wave waits for a newer one.
pub const LAST_HEARTBEAT: &str = "apps.tombolo.io/last-heartbeat";
/// On a ManagedCluster: a `status.lastObservedTime`. While that is the latest, the agent sends a heartbeat ahead of its interval.
pub const HEARTBEAT_REQUEST: &str = "clusters.tombolo.io/heartbeat-requested-after";
/// On a Base: since when its Rollout's checks apply to its cluster.
pub const UPDATED_AT: &str = "apps.tombolo.io/updated-at";
/// On a Base: the check that its cluster has failed since [`UPDATED_AT`].
pub const FAILED_CHECK: &str = "apps.tombolo.io/failed-check";
/// On a Base, set by a Rollout: the [attempt](crate::pre_pull::attempt) whose images its cluster pulls.
pub const PRE_PULL: &str = "apps.tombolo.io/pre-pull-for";
/// On a Base: since when that pull has not been able to proceed.
pub const PULL_STALLED_SINCE: &str = "apps.tombolo.io/pull-stalled-since";
/// On a ManagedCluster: its time zone, such as `Europe/Berlin`, for windows with `timeZone: Cluster`.
pub const TIME_ZONE: &str = "apps.tombolo.io/time-zone";
/// On a Base: the revision of each override that is in effect in its cluster, as JSON.
pub const OVERRIDES_IN_FORCE: &str = "apps.tombolo.io/overrides-in-force";
/// On a Base and its Subscription, set by the controllers: the pending `ApplyLater` overrides, as JSON.
pub const WAITING_OVERRIDES: &str = "apps.tombolo.io/waiting-overrides";
/// On a Base: the Rollout's version that has no directory or values file for its cluster.
pub const HELD_VERSION: &str = "apps.tombolo.io/held-version";
/// On a Base: why its Descriptions are out of date. Absent if they are current.
pub const BLOCKED: &str = "apps.tombolo.io/blocked";
/// On a Base: the [causes](crate::cause::Cause) that [`BLOCKED`] lists, as JSON. Absent if it has only that text.
pub const BLOCKED_CAUSES: &str = "apps.tombolo.io/blocked-causes";
/// On a Rollout: the failed version to retry. It is removed when the retry starts.
pub const RETRY: &str = "apps.tombolo.io/retry";
/// On a Rollout: the version to roll back in all clusters. It is removed when the rollback starts.
pub const UNDO: &str = "apps.tombolo.io/undo";
/// On a Secret that stores part of a version: its Subscription, as `NAMESPACE/NAME`.
pub const REVISION_OF: &str = "apps.tombolo.io/revision-of";
/// On a Base: a digest of the spec of its Helm Description. A member can write the Description but not the Base.
pub const CHARTS_DIGEST: &str = "apps.tombolo.io/charts-digest";
/// On a Base: the [grants](crate::payloads::Grant) of its Description's latest two lists of payloads.
pub const PAYLOAD_GRANTS: &str = "apps.tombolo.io/payload-grants";
/// On a Base: a digest of what it was rendered from, and of the result.
pub const INPUTS_DIGEST: &str = "apps.tombolo.io/inputs-digest";
/// On a Helm release Secret in a member: digests of the chart reference and of the values.
pub const RELEASE_INPUTS: &str = "apps.tombolo.io/release-inputs";
/// On a HelmRelease: the resourceVersion of its copy of the pull secret. A change retries a failed release.
pub const PULL_SECRET_VERSION: &str = "apps.tombolo.io/pull-secret-version";
/// On the copy of a pull secret: the generation of the HelmRelease that it was copied for.
pub const PULL_SECRET_GENERATION: &str = "apps.tombolo.io/release-generation";
/// On the copy of a pull secret: why it is empty.
pub const PULL_SECRET_ERROR: &str = "apps.tombolo.io/pull-secret-error";
/// On a Subscription: a new value makes its pending `ApplyLater` overrides take effect.
pub const OVERRIDES_REVISION: &str = "apps.tombolo.io/overrides-revision";
/// On a Subscription: the comma-separated Subscriptions, as `NAME` or `NAMESPACE/NAME`, that must be available in a
/// cluster before it gets new content.
pub const DEPENDS_ON: &str = "apps.tombolo.io/depends-on";
/// On a Rollout: the `VERSION/WAVE` to approve. It is removed when the status records the approval.
pub const APPROVE: &str = "apps.tombolo.io/approve";
/// On a Base, set by a Rollout: the approval, window or dependency that its cluster is waiting for.
pub const WAITING_FOR: &str = "apps.tombolo.io/waiting-for";
/// On a HelmChart: what to do about drift of its release's objects: `report` (the default), `repair` or `ignore`.
pub const DRIFT: &str = "apps.tombolo.io/drift";
/// On a Subscription: a new value repairs drift and retries failures once. It is copied to the Descriptions and
/// HelmReleases.
pub const SYNC: &str = "apps.tombolo.io/sync";
/// Follows an RFC 3339 time in [`SYNC`]: what was added to pod templates with kubectl until then is removed too.
pub const SYNC_FORCE: &str = " force";
/// On a Manifest: its template was stored without a CRD, so the plural and the scope of its kind are assumed.
pub const UNKNOWN_KIND: &str = "apps.tombolo.io/unknown-kind";
/// On a Manifest: the status of its template across its clusters, as JSON. A field would increase the generation.
pub const STATUS: &str = "apps.tombolo.io/status";
/// On a Subscription: health rules for custom kinds, as a YAML list. It is copied to the Descriptions.
pub const HEALTH_CHECKS: &str = "apps.tombolo.io/health-checks";
/// On an object that a view shows without its content, and never stored: the permission that reading all of it needs.
pub const REDACTED: &str = "apps.tombolo.io/redacted";

/// Whether a Subscription's [`CONTROLLER_FEATURES`] list a feature.
pub fn has_controller_feature(subscription: &serde_json::Value, feature: &str) -> bool {
    let all = machinery::meta::annotation(subscription, CONTROLLER_FEATURES);
    all.is_some_and(|all| all.split(',').any(|it| it == feature))
}
