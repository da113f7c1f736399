# `tombolo join --helm-values` prints these.
image: ""
name: ""
parentURL: ""
token: ""
# The hub's CA in PEM. If empty, the system's CAs are trusted.
ca: ""
# As KEY=VALUE. The cluster gets them when it first joins.
labels: []
# Saves traffic to the hub with longer intervals.
metered: false
# The agent's --feature-gates, such as MultiClusterService=true.
featureGates: ""
# Installs the CRD that MultiClusterService needs. Leave it off if the cluster has that CRD already.
serviceExportCRD: false

# What the hub may do in the cluster, as the flags of `tombolo join`.
allow: []
allowAll: false
teams: false
teamRoles: []

# Such as [{name: registry}], in clusternet-system.
imagePullSecrets: []
# Replicas of each Deployment. With a number they are spread over nodes and get a PodDisruptionBudget.
# With null there is one, or what you scaled the Deployment to.
replicas: null
# Merged into the default requests.
resources: {}
nodeSelector: {}
tolerations: []
podAnnotations: {}
# Drops the node affinity that keeps pods off edge nodes, which GKE Autopilot refuses.
noNodeAffinity: false
# The name of a TLS Secret in clusternet-system, whose certificate the agent's metrics endpoint serves.
tlsSecret: ""
# Further arguments and environment of `tombolo agent`.
args: []
env: []
