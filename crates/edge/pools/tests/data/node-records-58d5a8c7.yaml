# What `make-node-records.sh` printed with the program of commit 58d5a8c7. Never regenerate it: every later release must restore these Nodes.
apiVersion: v1
items:
- apiVersion: apps.openyurt.io/v1beta2
  kind: NodePool
  metadata:
    creationTimestamp: "2027-01-09T11:07:48Z"
    generation: 1
    labels:
      nodepool.openyurt.io/type: edge
    name: plant
    resourceVersion: "371"
    uid: e7463110-02bf-4a92-ab6c-89eef6be422f
  spec:
    leaderElectionStrategy: random
    leaderReplicas: 1
    poolScopeMetadata:
    - group: ""
      resource: services
      version: v1
    - group: discovery.k8s.io
      resource: endpointslices
      version: v1
    type: Edge
  status:
    nodes:
    - long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.end
    - press
    readyNodeNum: 0
    unreadyNodeNum: 2
- apiVersion: apps.openyurt.io/v1beta2
  kind: NodePool
  metadata:
    creationTimestamp: "2027-01-09T11:07:48Z"
    generation: 1
    labels:
      nodepool.openyurt.io/type: edge
    name: shop
    resourceVersion: "362"
    uid: 0e606fb3-41bd-49cc-9dd0-1721b00c6daa
  spec:
    annotations:
      apps.openyurt.io/binding: "true"
    labels:
      site: shop
    leaderElectionStrategy: random
    leaderReplicas: 1
    poolScopeMetadata:
    - group: ""
      resource: services
      version: v1
    - group: discovery.k8s.io
      resource: endpointslices
      version: v1
    type: Edge
  status:
    nodes:
    - till
    readyNodeNum: 0
    unreadyNodeNum: 1
- apiVersion: v1
  kind: Node
  metadata:
    creationTimestamp: "2027-01-09T11:07:48Z"
    labels:
      apps.openyurt.io/nodepool: plant
      openyurt.io/is-edge-worker: "true"
    name: long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.end
    resourceVersion: "370"
    uid: 51ccc02c-1b1e-4075-95ef-6ce8a9b4c832
  spec: {}
  status:
    daemonEndpoints:
      kubeletEndpoint:
        Port: 0
    nodeInfo:
      architecture: ""
      bootID: ""
      containerRuntimeVersion: ""
      kernelVersion: ""
      kubeProxyVersion: ""
      kubeletVersion: ""
      machineID: ""
      operatingSystem: ""
      osImage: ""
      systemUUID: ""
- apiVersion: v1
  kind: Node
  metadata:
    annotations:
      edge.tombolo.io/proxy-image: example.com/tombolo-node:0.5.0
      node.beta.openyurt.io/autonomy: "true"
    creationTimestamp: "2027-01-09T11:07:48Z"
    labels:
      apps.openyurt.io/nodepool: plant
      edge.tombolo.io/skip-proxy-upgrade: "true"
      openyurt.io/is-edge-worker: "true"
      topology.kubernetes.io/zone: eu-west-1a
    name: press
    resourceVersion: "363"
    uid: b5d283af-c02b-45a8-9616-e77a3b6a4e94
  spec: {}
  status:
    daemonEndpoints:
      kubeletEndpoint:
        Port: 0
    nodeInfo:
      architecture: ""
      bootID: ""
      containerRuntimeVersion: ""
      kernelVersion: ""
      kubeProxyVersion: ""
      kubeletVersion: ""
      machineID: ""
      operatingSystem: ""
      osImage: ""
      systemUUID: ""
- apiVersion: v1
  kind: Node
  metadata:
    annotations:
      apps.openyurt.io/binding: "true"
      node.openyurt.io/autonomy-duration: 168h
      nodepool.openyurt.io/previous-attributes: '{"annotations":{"apps.openyurt.io/binding":"true"},"labels":{"site":"shop"}}'
    creationTimestamp: "2027-01-09T11:07:48Z"
    labels:
      apps.openyurt.io/nodepool: shop
      openyurt.io/is-edge-worker: "true"
      site: shop
      topology.kubernetes.io/zone: shop
    name: till
    resourceVersion: "361"
    uid: 2079760c-6041-4bd0-982b-fe2bb1b00212
  spec: {}
  status:
    daemonEndpoints:
      kubeletEndpoint:
        Port: 0
    nodeInfo:
      architecture: ""
      bootID: ""
      containerRuntimeVersion: ""
      kernelVersion: ""
      kubeProxyVersion: ""
      kubeletVersion: ""
      machineID: ""
      operatingSystem: ""
      osImage: ""
      systemUUID: ""
kind: List
metadata:
  resourceVersion: ""
---
apiVersion: v1
items:
- apiVersion: v1
  data:
    node: long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.end
    pool: plant
  kind: ConfigMap
  metadata:
    creationTimestamp: "2027-01-09T11:07:48Z"
    labels:
      edge.tombolo.io/node-membership: "true"
    name: edge-node-long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.long.ca05ef2f
    namespace: kube-system
    resourceVersion: "372"
    uid: 041d2290-b2a1-4e18-84b0-79aa5b93b6cb
- apiVersion: v1
  data:
    autonomy: "true"
    node: press
    pool: plant
    proxy-image: example.com/tombolo-node:0.5.0
    skip-proxy-upgrade: "true"
    zone: eu-west-1a
  kind: ConfigMap
  metadata:
    creationTimestamp: "2027-01-09T11:07:48Z"
    labels:
      edge.tombolo.io/node-membership: "true"
    name: edge-node-press
    namespace: kube-system
    resourceVersion: "368"
    uid: 7465d8bd-b72c-4144-8113-ba14572ed672
- apiVersion: v1
  data:
    autonomy-duration: 168h
    binding: "true"
    node: till
    pool: shop
    pool-attributes: '{"annotations":{"apps.openyurt.io/binding":"true"},"labels":{"site":"shop"}}'
    zone: (pool)
  kind: ConfigMap
  metadata:
    creationTimestamp: "2027-01-09T11:07:48Z"
    labels:
      edge.tombolo.io/node-membership: "true"
    name: edge-node-till
    namespace: kube-system
    resourceVersion: "369"
    uid: af89f020-c5be-4c22-9d5e-bc25bdce47a5
kind: List
metadata:
  resourceVersion: ""
