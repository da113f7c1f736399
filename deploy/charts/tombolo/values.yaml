# Required, such as registry.example.com/tombolo:0.7.0.
image: ""
# Such as [{name: registry}]. Each must exist in clusternet-system (fleet), clusterpedia-system (search) and kube-system (edge).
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
# The name of a TLS Secret whose certificate the hub, the scheduler, the controllers and search serve. It must exist in
# clusternet-system (fleet) and clusterpedia-system (search).
tlsSecret: ""
# Leaves the group of search's volume to OpenShift.
openshift: false

fleet:
  enabled: true
  # Serves the webhook of Sources at the Service tombolo-source-webhook.
  sourceWebhook: false
  # Docker credential helpers in the image, for registries whose passwords expire, such as [registry.example.com=ecr-login].
  credentialHelpers: []
  # The --feature-gates of the hub, the scheduler and the controllers, such as MultiClusterService=true.
  featureGates: ""
  # As the flags of `tombolo install`.
  adminNamespaces: []
  childLabelPrefixes: [node.clusternet.io/]
  compatAnonymousProxy: false

search:
  enabled: false
  # A Secret in clusterpedia-system whose key storage.yaml configures PostgreSQL or MySQL.
  # Without it, search is one replica on SQLite.
  storageSecret: ""
  # The volume for SQLite. By default 10Gi, or none with storageSecret.
  volumeSize: ""
  storageClass: ""
  resources: {}
  args: []
  env: []

edge:
  enabled: false

# The web console with single sign-on, at the Service tombolo-console. It may impersonate any user and group.
console:
  enabled: false
  # Required: where browsers reach it, such as https://fleet.example.com. The redirect URL is this with /callback.
  url: ""
  # Required: your OpenID Connect provider, and the console's client there.
  issuerURL: ""
  clientID: ""
  # The name of a Secret in clusternet-system with the key client-secret, unless the client is public.
  clientSecret: ""
  # The name of a ConfigMap there with the key ca.crt, if the issuer has a private CA.
  issuerCA: ""
  # The name of a TLS Secret there. Without one the Service is plain HTTP, for an Ingress that terminates TLS.
  tlsSecret: ""
  resources: {}
  # Such as ["--oidc-groups-prefix=oidc:"].
  args: []
  env: []

# Each role's own resources, further arguments and environment.
hub: {resources: {}, args: [], env: []}
scheduler: {resources: {}, args: [], env: []}
controllers: {resources: {}, args: [], env: []}
pools: {resources: {}, args: [], env: []}

monitoring:
  # A Service for each role's metrics, and the Secret tombolo-metrics with a token that may read them.
  enabled: false
  # With enabled: a ServiceMonitor and a PrometheusRule, which need the Prometheus Operator's CRDs.
  operator: true
  # Their labels, by which your Prometheus selects them.
  labels: {}
  # With enabled: a ConfigMap for Grafana's dashboard sidecar.
  dashboard: true
