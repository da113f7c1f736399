//! Well-known labels, annotations, finalizers and condition types. OpenYurt's components depend on their spelling.

/// On a Node: the name of its NodePool.
pub const NODE_POOL_LABEL: &str = "apps.openyurt.io/nodepool";
/// On a Node: its zone. A conversion sets it to the pool's name if there is none.
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// On a Node without a pool: the pool to join.
pub const DESIRED_NODE_POOL_LABEL: &str = "apps.openyurt.io/desired-nodepool";
/// On a Node: `true` if it is an edge node.
pub const EDGE_WORKER_LABEL: &str = "openyurt.io/is-edge-worker";
/// On a new Node: it registered through an edge proxy, and the controller has not yet looked up its former pool.
pub const REGISTERED_BY_PROXY_ANNOTATION: &str = "edge.tombolo.io/registered-by-proxy";
/// On a Node: the labels, annotations and taints that it has from its pool, as JSON.
pub const PREVIOUS_ATTRIBUTES_ANNOTATION: &str = "nodepool.openyurt.io/previous-attributes";
/// On a Node: `true` in a host-network pool. Also an annotation of NodePools before v1beta2.
pub const HOST_NETWORK_LABEL: &str = "nodepool.openyurt.io/hostnetwork";
/// On a NodePool: `edge` or `cloud`.
pub const POOL_TYPE_LABEL: &str = "nodepool.openyurt.io/type";
/// On a Pod: `true` prevents scheduling it in host-network pools.
pub const EXCLUDE_HOST_NETWORK_POOL_ANNOTATION: &str = "apps.openyurt.io/exclude-host-network-pool";
/// On a ConfigMap that the edge proxy reads: its name.
pub const CONFIG_MAP_NAME_LABEL: &str = "openyurt.io/configmap-name";
/// On a NodeBucket or a PoolService: its pool.
pub const OWNING_POOL_LABEL: &str = "openyurt.io/pool-name";
/// On an object of a kind with several versions: the fields that its version lacks, as JSON.
pub const CONVERSION_ANNOTATION: &str = "edge.tombolo.io/conversion-data";
/// On a workload or a ControllerRevision: its YurtAppSet.
pub const APP_SET_LABEL: &str = "apps.openyurt.io/ref-yurtappset";
/// On a workload and its Pods: the name of their ControllerRevision.
pub const REVISION_HASH_LABEL: &str = "apps.openyurt.io/controller-revision-hash";
/// On a workload and its Pods: their pool.
pub const POOL_NAME_LABEL: &str = "apps.openyurt.io/pool-name";
/// On a workload: its pool.
pub const REF_NODE_POOL_ANNOTATION: &str = "apps.openyurt.io/ref-nodepool";
/// On a workload: digests of the fields that its YurtAppSet last wrote, as JSON.
pub const RENDERED_ANNOTATION: &str = "edge.tombolo.io/rendered";
/// On an upgrade worker: the hash of the static Pod that has become ready.
pub const UPGRADE_CONFIRMED_ANNOTATION: &str = "edge.tombolo.io/upgrade-confirmed";
/// On an image preheat Job and its Pods: the uid of the DaemonSet.
pub const PREHEAT_LABEL: &str = "edge.tombolo.io/preheat-for";
/// On a static Pod, its upgrade worker and its ConfigMap: the hash of the template.
pub const STATIC_POD_HASH_ANNOTATION: &str = "openyurt.io/static-pod-hash";
/// On a DaemonSet: `OTA` or `AdvancedRollingUpdate`, case-insensitive.
pub const UPDATE_STRATEGY_ANNOTATION: &str = "apps.openyurt.io/update-strategy";
/// On a DaemonSet: a number or a percentage of Pods.
pub const MAX_UNAVAILABLE_ANNOTATION: &str = "apps.openyurt.io/max-unavailable";
/// A Pod condition: a newer template waits for an over-the-air upgrade.
pub const POD_NEED_UPGRADE_CONDITION: &str = "PodNeedUpgrade";
/// A Pod condition: the images of its next version are on its node.
pub const POD_IMAGE_READY_CONDITION: &str = "PodImageReady";
/// On a Node: `true` makes it autonomous without a limit. Deprecated.
pub const AUTONOMY_ANNOTATION: &str = "node.beta.openyurt.io/autonomy";
/// On a Node: `true` prevents the eviction of its Pods. Deprecated.
pub const BINDING_ANNOTATION: &str = "apps.openyurt.io/binding";
/// On a Node: how long it is autonomous, as a Go duration that may begin with days; zero or less is unlimited.
pub const AUTONOMY_DURATION_ANNOTATION: &str = "node.openyurt.io/autonomy-duration";
/// On a Pod: its original `tolerationSeconds` for a node that is not ready.
pub const ORIGINAL_NOT_READY_TOLERATION_ANNOTATION: &str =
    "apps.openyurt.io/original-not-ready-toleration-duration";
/// On a Pod: its original `tolerationSeconds` for an unreachable node.
pub const ORIGINAL_UNREACHABLE_TOLERATION_ANNOTATION: &str =
    "apps.openyurt.io/original-unreachable-toleration-duration";
/// On a Pod: the time at which its tolerations were temporarily made unlimited. That makes Kubernetes cancel an
/// eviction that it had scheduled too early.
pub const EVICTION_RESET_ANNOTATION: &str = "edge.tombolo.io/eviction-reset";
/// On a Service: `kubernetes.io/hostname`, `kubernetes.io/zone` or `openyurt.io/nodepool`.
pub const TOPOLOGY_KEYS_ANNOTATION: &str = "openyurt.io/topologyKeys";
/// On Endpoints and EndpointSlices: Unix seconds, written to cause a watch event.
pub const UPDATE_TRIGGER_ANNOTATION: &str = "openyurt.io/update-trigger";
/// On a PoolService: its Service.
pub const SERVICE_NAME_LABEL: &str = "openyurt.io/service-name";
/// On a Service: the pools that get a load balancer, as a label selector.
pub const NODE_POOL_SELECTOR_ANNOTATION: &str = "service.openyurt.io/nodepool-labelselector";
/// On a PoolService: the controller that owns it.
pub const POOL_SERVICE_MANAGED_BY_LABEL: &str = "poolservice.openyurt.io/managed-by";
/// The finalizer of a Service that has PoolServices.
pub const POOL_SERVICE_FINALIZER: &str = "poolservice.openyurt.io/resources";
/// On a Job: the node that it converts.
pub const CONVERSION_NODE_LABEL: &str = "openyurt.io/conversion-node";
/// The finalizer of a node conversion Job.
pub const NODE_CONVERSION_FINALIZER: &str = "openyurt.io/node-conversion";
/// A Node condition: the state of the node's conversion.
pub const NODE_CONVERSION_FAILED_CONDITION: &str = "YurtNodeConversionFailed";
/// The Node condition with the verdict of `tombolo edge check`.
pub const OFFLINE_READY_CONDITION: &str = "OfflineReady";
/// The Node condition in which the edge proxy reports whether the node is autonomous.
pub const AUTONOMY_CONDITION: &str = "Autonomy";
/// On Endpoints and EndpointSlices: the topology keys of their Service at the last triggered update.
pub const APPLIED_TOPOLOGY_ANNOTATION: &str = "edge.tombolo.io/topology-keys";
/// On a Node during its conversion: the Node was already cordoned, and stays cordoned afterwards.
pub const WAS_CORDONED_ANNOTATION: &str = "edge.tombolo.io/cordoned-before-conversion";

/// Returns the value of [`CONFIG_MAP_NAME_LABEL`] for a ConfigMap: its name, truncated to a valid label value.
pub fn config_map_name_label(name: &str) -> &str {
    name[..name.floor_char_boundary(63)].trim_end_matches(['-', '.'])
}
