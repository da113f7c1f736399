//! Condition types, taints, condition reasons and event reasons. Dashboards match on them.

/// Condition type: the member is reachable and healthy.
pub const READY: &str = "Ready";
/// Reason of a Team's [`READY`] at `False`: it waits only for clusters whose agent is too old.
pub const AGENT_UNSUPPORTED: &str = "AgentUnsupported";
/// Condition type: the member's init workload is deployed.
pub const CLUSTER_INIT: &str = "ClusterInit";

/// Condition type of a Subscription: every cluster has applied its objects.
pub const APPLIED: &str = "Applied";
/// Condition type of a Subscription: every feed is available in every cluster.
pub const AVAILABLE: &str = "Available";
/// Condition type of a Subscription, present only while its status is truncated. A Tombolo extension.
pub const SHORTENED: &str = "Shortened";
/// Condition type of a Description and its Subscription: the member accepted the objects with warnings. A Tombolo
/// extension.
pub const WARNINGS: &str = "Warnings";
/// Condition of a Description and its Subscription: the deletion of a dropped object has not started. It delays only `Ready`,
/// because the deletion may wait for what depends on `Available`.
pub const PRUNING: &str = "Pruning";
/// Condition of a Description and its Subscription: objects of a Helm release differ from its manifest.
pub const DRIFTED: &str = "Drifted";
/// Condition of a Subscription: its dependencies form a cycle, or one does not exist or is not bound to its clusters.
pub const INVALID_DEPENDENCIES: &str = "InvalidDependencies";
/// Condition type and event (warning) of a Subscription: a JSON patch was dropped for a missing path. A Tombolo
/// extension.
pub const OVERRIDES_DROPPED: &str = "OverridesDropped";
/// Condition of a Description: its deployer has [confirmed a pause](crate::pause::Confirmation).
pub const PAUSED: &str = "Paused";
/// Event (normal) of a ManagedCluster or Subscription.
pub const PAUSE_EXPIRED: &str = "PauseExpired";
/// Reason of [`AVAILABLE`] at `False`: some objects are not available in some clusters.
pub const NOT_AVAILABLE: &str = "NotAvailable";
/// Reason of [`APPLIED`] and [`AVAILABLE`] at `False`: the Subscription is being deleted.
pub const DELETING: &str = "Deleting";
/// Reason of [`APPLIED`] and [`AVAILABLE`] at `Unknown`: the controllers are down, or have not seen an edit yet.
pub const STALE: &str = "Stale";
/// Event (warning) of a Subscription: a Description was deleted before its objects were removed from the member. A
/// Tombolo extension.
pub const OBJECTS_LEFT_BEHIND: &str = "ObjectsLeftBehind";

/// Reason of Ready: the member's API server is healthy.
pub const MANAGED_CLUSTER_READY: &str = "ManagedClusterReady";
/// Reason of Ready: the member's API server is unhealthy.
pub const MANAGED_CLUSTER_NOT_READY: &str = "ManagedClusterNotReady";
/// Reason of Ready: the agent has never sent a heartbeat.
pub const CLUSTER_STATUS_NEVER_UPDATED: &str = "ClusterStatusNeverUpdated";
/// Reason of Ready: the agent's heartbeat is overdue.
pub const CLUSTER_STATUS_UNKNOWN: &str = "ClusterStatusUnknown";
/// Reason of ClusterInit, and value of its taint.
pub const CLUSTER_INIT_WAITING: &str = "ClusterInitWaiting";
/// Reason of ClusterInit: initialization is disabled.
pub const CLUSTER_INIT_DISABLED: &str = "ClusterInitDisabled";
/// Reason of ClusterInit: done.
pub const CLUSTER_INIT_DONE: &str = "ClusterInitDone";

/// Taint key (NoSchedule; the value is the reason of Ready).
pub const TAINT_UNSCHEDULABLE: &str = "clusters.clusternet.io/unschedulable";
/// Taint key (NoSchedule) that `tombolo clusters cordon` sets. A Tombolo extension.
pub const TAINT_CORDONED: &str = "clusters.tombolo.io/cordoned";
/// Taint key (NoSchedule; the value is [`CLUSTER_INIT_WAITING`]).
pub const TAINT_INITIALIZATION: &str = "clusters.clusternet.io/initialization";

/// Event (normal).
pub const AGGREGATE_STATUS: &str = "AggregateStatus";
/// Event (normal).
pub const BASE_CREATED: &str = "BaseCreated";
/// Event (normal).
pub const BASE_UPDATED: &str = "BaseUpdated";
/// Event (normal).
pub const DESCRIPTION_CREATED: &str = "DescriptionCreated";
/// Event (normal).
pub const DESCRIPTION_UPDATED: &str = "DescriptionUpdated";
/// Event (normal).
pub const FEED_INVENTORY_SYNCED: &str = "FeedInventorySynced";
/// Event (normal).
pub const FINALIZER_INJECTED: &str = "FinalizerInjected";
/// Event (normal).
pub const HELM_RELEASE_UPDATED: &str = "HelmReleaseUpdated";
/// Event (normal).
pub const HELM_RELEASES_CREATED: &str = "HelmReleasesCreated";
/// Event (normal).
pub const SCHEDULED: &str = "Scheduled";
/// Event (normal).
pub const SUCCESSFULLY_DEPLOYED: &str = "SuccessfullyDeployed";
/// Condition of a Subscription: whether it is bound to clusters.
pub const SCHEDULED_CONDITION: &str = "Scheduled";
/// Condition of a Subscription: whether replicas were moved away from clusters that are not ready. Also an event
/// (normal, or a warning if nothing can be moved). A Tombolo extension.
pub const FAIL_OVER: &str = "FailOver";
/// Reason of [`SCHEDULED_CONDITION`] at `False`: no cluster fits.
pub const UNSCHEDULABLE: &str = "Unschedulable";
/// Reason of [`SCHEDULED_CONDITION`] at `False`: the scheduler cannot make a decision.
pub const UNDECIDED: &str = "Undecided";
/// Reason of [`SCHEDULED_CONDITION`] at `False`: the replicas do not fit as the Subscription asks.
pub const INSUFFICIENT_CAPACITY: &str = "InsufficientCapacity";
/// Reason of [`SCHEDULED_CONDITION`] at `False`: replicas wait until a cluster reports others that were just placed.
pub const CAPACITY_RESERVED: &str = "CapacityReserved";
/// Reason of [`SCHEDULED_CONDITION`] at `True`: a rule of the scheduler cannot be evaluated for some cluster.
pub const RULE_FAILED: &str = "RuleFailed";
/// Reason of [`SCHEDULED_CONDITION`] at `False`: the spec is invalid.
pub const INVALID_SPEC: &str = "InvalidSpec";
/// Event (normal): replicas stay in place until enough are ready elsewhere. A Tombolo extension.
pub const MOVE_HELD: &str = "MoveHeld";
/// Event (normal): a change set is incomplete, so the Subscriptions that it affects are frozen. A Tombolo extension.
pub const CHANGE_SET_INCOMPLETE: &str = "ChangeSetIncomplete";
/// Event (normal).
pub const SUCCESSFULLY_PRUNING_FEED: &str = "SuccessfullyPruningFeed";
/// Event (normal).
pub const SYNCED: &str = "Synced";

/// Event (warning).
pub const BAD_SCHEDULING_RESULT: &str = "BadSchedulingResult";
/// Event (warning): charts are not installed because the `helm` binary is missing. A Tombolo extension.
pub const CHARTS_NOT_EXECUTED: &str = "ChartsNotExecuted";
/// Event (warning).
pub const CHART_LOCATE_FAILURE: &str = "ChartLocateFailure";
/// Event (warning).
pub const FAILED_AGGREGATE_STATUS: &str = "FailedAggregateStatus";
/// Event (warning).
pub const FAILED_APPLYING_OVERRIDES: &str = "FailedApplyingOverrides";
/// Event (warning): a Cluster API cluster cannot join. A Tombolo extension.
pub const FAILED_CLUSTER_DISCOVERY: &str = "FailedClusterDiscovery";
/// Event (warning).
pub const FAILED_DELETING_DESCRIPTION: &str = "FailedDeletingDescription";
/// Event (warning).
pub const FAILED_INJECTING_FINALIZER: &str = "FailedInjectingFinalizer";
/// Event (warning).
pub const FAILED_MARSHALING_RESOURCE: &str = "FailedMarshalingResource";
/// Event (warning).
pub const FAILED_SCHEDULING: &str = "FailedScheduling";
/// Event (warning).
pub const FAILED_SYNCED: &str = "FailedSynced";
/// Event (warning).
pub const FAILED_SYNCING_BASE: &str = "FailedSyncingBase";
/// Event (warning).
pub const FAILED_SYNCING_DESCRIPTION: &str = "FailedSyncingDescription";
/// Event (warning).
pub const FAILED_SYNCING_LOCALIZATION: &str = "FailedSyncingLocalization";
/// Event (warning).
pub const FAILED_UPDATING_CLUSTER_STATUS: &str = "FailedUpdatingClusterStatus";
/// Event (warning).
pub const FEED_INVENTORY_NOT_SYNCED: &str = "FeedInventoryNotSynced";
/// Event (warning).
pub const HELM_RELEASE_FAILURE: &str = "HelmReleaseFailure";
/// Event (warning): the change set annotation is invalid. A Tombolo extension.
pub const INVALID_CHANGE_SET: &str = "InvalidChangeSet";
/// Event (warning).
pub const INVALID_OVERRIDE_POLICY: &str = "InvalidOverridePolicy";
/// Event (warning): the settle annotation is invalid. A Tombolo extension.
pub const INVALID_SETTLE: &str = "InvalidSettle";
/// Event (warning).
pub const MULTIPLE_BASES: &str = "MultipleBases";
/// Event (warning).
pub const REPLICA_JSON_PATH_UNSET: &str = "ReplicaJsonPathUnset";
/// Event (warning).
pub const UNPARSEABLE_FEEDS: &str = "UnParseableFeeds";
/// Event (warning).
pub const UNSUCCESSFULLY_DEPLOYED: &str = "UnSuccessfullyDeployed";
/// Event (warning).
pub const UNEQUAL_LENGTHS: &str = "UnequalLengths";
/// Event (warning).
pub const UNSUCCESSFULLY_PRUNING_FEED: &str = "UnsuccessfullyPruningFeed";
/// Event (warning).
pub const VERIFYING_HELM_CHART: &str = "VerifyingHelmChart";

/// Returns the reason of the warning event for a missing feed: `Nonexistent` and the feed's kind.
pub fn nonexistent(kind: &str) -> String {
    format!("Nonexistent{kind}")
}

/// Condition of a ServiceExport: whether it is served.
pub const VALID: &str = "Valid";
/// Reason of [`VALID`].
pub const EXPORTED: &str = "Exported";
/// Reason of [`VALID`]; event (warning) of a ServiceImport.
pub const ADDRESSES_LEFT_OUT: &str = "AddressesLeftOut";
/// Reason of [`VALID`] at `False`.
pub const SERVICE_NOT_FOUND: &str = "ServiceNotFound";
/// Reason of [`VALID`] at `False`.
pub const INVALID_SERVICE_TYPE: &str = "InvalidServiceType";
/// Reason of [`VALID`] at `False`.
pub const EXPORT_NOT_SERVED: &str = "NotServed";
/// Condition of a ServiceExport: whether the clusters that export a Service disagree about it.
pub const CONFLICT: &str = "Conflict";
/// Reason of [`CONFLICT`].
pub const PORTS_DIFFER: &str = "PortsDiffer";
/// Reason of [`CONFLICT`] at `False`.
pub const NO_CONFLICT: &str = "NoConflict";
/// Event (warning) of a ServiceImport.
pub const IMPORT_WITHOUT_LABELS: &str = "ImportWithoutLabels";
/// Event (warning) of a ServiceImport.
pub const IMPORTED_TWICE: &str = "ImportedTwice";
/// Event (warning) of a ServiceImport.
pub const UNSUPPORTED_IMPORT_TYPE: &str = "UnsupportedImportType";
/// Event (warning) of a ServiceImport.
pub const DERIVED_NAME_TAKEN: &str = "DerivedNameTaken";
/// Event (warning) of a ServiceImport.
pub const PORTS_NOT_OFFERED: &str = "PortsNotOffered";
/// Event (warning) of a ServiceImport.
pub const FAILED_IMPORTING_SERVICE: &str = "FailedImportingService";
/// Event (warning): objects that the hub does not know are kept in a member. A Tombolo extension.
pub const ORPHANS_HELD: &str = "OrphansHeld";
/// An object that is no longer desired was left in the member instead of being deleted.
pub const OBJECT_KEPT: &str = "ObjectKept";

/// Condition of a Rollout: whether it is in progress.
pub const PROGRESSING: &str = "Progressing";
/// Condition of a Rollout: whether the number of failed clusters is within the threshold.
pub const HEALTHY: &str = "Healthy";
/// Event (normal) of a Rollout, and reason of [`PROGRESSING`].
pub const ROLLOUT_STARTED: &str = "RolloutStarted";
/// Event (normal) of a Rollout, and reason of [`PROGRESSING`].
pub const WAVE_STARTED: &str = "WaveStarted";
/// Event (normal) of a Rollout.
pub const WAVE_COMPLETED: &str = "WaveCompleted";
/// Event (normal) of a Rollout, and reason of [`PROGRESSING`] at `False`.
pub const ROLLOUT_COMPLETE: &str = "RolloutComplete";
/// Event (normal) of a Rollout, and reason of [`PROGRESSING`] at `False`.
pub const ROLLOUT_PAUSED: &str = "RolloutPaused";
/// Event (warning) of a Rollout, and reason of [`PROGRESSING`] at `False`.
pub const ROLLOUT_FAILED: &str = "RolloutFailed";
/// Event (warning) of a Rollout, and reason of [`PROGRESSING`].
pub const ROLLING_BACK: &str = "RollingBack";
/// Event (normal) of a Rollout, and reason of [`PROGRESSING`] at `False`.
pub const ROLLED_BACK: &str = "RolledBack";
/// Event (warning) of a Rollout, and reason of [`PROGRESSING`] at `False`: the new content cannot be rolled out yet.
pub const ROLLOUT_BLOCKED: &str = "RolloutBlocked";
/// Event (warning) of a HelmRelease, and reason of [`APPLIED`] at `False`: a test of the chart has failed.
pub const TEST_FAILED: &str = "TestFailed";
/// Event (normal) of a Rollout.
pub const WAVE_APPROVED: &str = "WaveApproved";
/// Reason of [`PROGRESSING`].
pub const WAITING_FOR_APPROVAL: &str = "WaitingForApproval";
/// Reason of [`PROGRESSING`].
pub const WAITING_FOR_WINDOW: &str = "WaitingForWindow";
/// Reason of [`PROGRESSING`]: a cluster lacks the time zone that a window needs.
pub const WAITING_FOR_TIME_ZONE: &str = "WaitingForTimeZone";
/// Reason of [`PROGRESSING`].
pub const WAITING_FOR_DEPENDENCY: &str = "WaitingForDependency";
/// Reason of [`PROGRESSING`].
pub const WAITING_FOR_IMAGES: &str = "WaitingForImages";
/// Event (warning) of a Rollout or its Subscription: some images are not pulled before an update.
pub const IMAGES_NOT_PULLED: &str = "ImagesNotPulled";
/// Event (warning) of a Rollout, and reason of [`PROGRESSING`] at `False`.
pub const INVALID_ROLLOUT: &str = "InvalidRollout";
/// Event (warning) of a Rollout, and reason of [`PROGRESSING`] at `False`: an older Rollout targets the same
/// Subscription.
pub const ANOTHER_ROLLOUT: &str = "AnotherRollout";
/// Reason of [`PROGRESSING`] at `False`.
pub const SUBSCRIPTION_NOT_FOUND: &str = "SubscriptionNotFound";
/// Reason of [`HEALTHY`] at `False`.
pub const CLUSTERS_FAILED: &str = "ClustersFailed";
/// Reason of [`HEALTHY`].
pub const AS_EXPECTED: &str = "AsExpected";
/// Event (warning): a write for a Rollout failed.
pub const FAILED_ROLLING_OUT: &str = "FailedRollingOut";
/// Event of a role, and problem of `tombolo status`: a `--tls-*` flag is not in effect.
pub const TLS_FLAGS_UNUSABLE: &str = "TLSFlagsUnusable";
