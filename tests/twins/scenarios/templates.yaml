# A scenario is a list of steps, each with a `title` and any of these:
#   kubectl       commands that run first, in the scenario's namespace of the first cluster
#   files         what the next commit changes: for each path a list of objects, a text, or null. The tool starts at `top`
#   sync          an Application that is synced by hand
#   differences   where a root differs: the lines of the `original` that it lacks, those of the `root`, and the `reason`
# An object is `{TEMPLATE: NAME, ...}`. Its other fields are merged into the template; `namespace`, `labels` and `annotations` go to
# its metadata. `$NS` is the scenario's namespace, and `$URL` its repository. The recorded states are in the .txt file beside it.
# They list in order the images of the Jobs and tests that have run, and the changes of the ConfigMaps named `step-*`.

Namespace: {apiVersion: v1, kind: Namespace, metadata: {name: $NAME}}
ConfigMap: {apiVersion: v1, kind: ConfigMap, metadata: {name: $NAME, namespace: $NS}, data: {v: one}}
Secret: {apiVersion: v1, kind: Secret, metadata: {name: $NAME, namespace: $NS}, stringData: {v: one}}
ServiceAccount: {apiVersion: v1, kind: ServiceAccount, metadata: {name: $NAME, namespace: $NS}}
ClusterRole: {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: $NS-$NAME}}
# Lets the ServiceAccount of that name write ConfigMaps and Secrets.
Role:
  apiVersion: rbac.authorization.k8s.io/v1
  kind: Role
  metadata: {name: $NAME, namespace: $NS}
  rules: [{apiGroups: [""], resources: [configmaps, secrets], verbs: ["*"]}]
RoleBinding:
  apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  metadata: {name: $NAME, namespace: $NS}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: $NAME}
  subjects: [{kind: ServiceAccount, name: $NAME, namespace: $NS}]
Claim:
  apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: $NAME, namespace: $NS}
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
CRD:
  apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: $NAMEs.$NS.example.com}
  spec:
    group: $NS.example.com
    scope: Namespaced
    names: {kind: X$NAME, plural: $NAMEs}
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
Custom: {apiVersion: $NS.example.com/v1, kind: X$NAME, metadata: {name: $NAME, namespace: $NS}}
Deployment: &deployment
  apiVersion: apps/v1
  kind: Deployment
  metadata: {name: $NAME, namespace: $NS}
  spec: &workload
    replicas: 1
    selector: {matchLabels: {app: $NAME}}
    template: {metadata: {labels: {app: $NAME}}, spec: &containers {containers: [{name: main, image: "app:1"}]}}
# A Deployment that never gets ready.
Broken:
  <<: *deployment
  spec:
    <<: *workload
    template: {metadata: {labels: {app: $NAME}, annotations: {members.tombolo.io/fail: NotReady}}, spec: *containers}
StatefulSet: {<<: *deployment, kind: StatefulSet, spec: {<<: *workload, serviceName: one}}
Job: &job
  apiVersion: batch/v1
  kind: Job
  metadata: {name: $NAME, namespace: $NS}
  spec: {backoffLimit: 0, template: {spec: &task {restartPolicy: Never, containers: [{name: main, image: $NAME}]}}}
FailingJob:
  <<: *job
  spec: {backoffLimit: 0, template: {metadata: {annotations: {members.tombolo.io/exit-code: "1"}}, spec: *task}}
# A Helm test, which fails if the value of its name is set.
Test:
  apiVersion: v1
  kind: Pod
  metadata:
    name: "{{ .Release.Name }}-$NAME"
    annotations: {helm.sh/hook: test, members.tombolo.io/exit-after: 1s, members.tombolo.io/exit-code: "{{ if .Values.$NAME }}1{{ else }}0{{ end }}"}
  spec: *task
Chart: {apiVersion: v2, name: $NAME, version: 1.0.0}

GitRepository:
  apiVersion: source.toolkit.fluxcd.io/v1
  kind: GitRepository
  metadata: {name: $NAME, namespace: $NS}
  spec: {interval: 1h, url: $URL, ref: {branch: main}}
Kustomization:
  apiVersion: kustomize.toolkit.fluxcd.io/v1
  kind: Kustomization
  metadata: {name: $NAME, namespace: $NS}
  spec: {interval: 1h, retryInterval: 1h, timeout: 30s, path: ./$NAME, prune: true, sourceRef: {kind: GitRepository, name: repository}}
HelmRelease:
  apiVersion: helm.toolkit.fluxcd.io/v2
  kind: HelmRelease
  metadata: {name: $NAME, namespace: $NS}
  spec: {interval: 1h, timeout: 25s, chart: {spec: {chart: ./chart, sourceRef: {kind: GitRepository, name: repository}}}}
# Each scenario of Flux has this as top/flux.yaml.
bootstrap: [{GitRepository: repository}, {Kustomization: top}]

Application:
  apiVersion: argoproj.io/v1alpha1
  kind: Application
  metadata: {name: $NS-$NAME, namespace: argocd, finalizers: [resources-finalizer.argocd.argoproj.io]}
  spec:
    project: default
    source: {repoURL: $URL, path: $NAME}
    destination: {name: in-cluster, namespace: $NS}
    syncPolicy: &automated {automated: {prune: true, selfHeal: true}, retry: {limit: 0}}
ApplicationSet:
  apiVersion: argoproj.io/v1alpha1
  kind: ApplicationSet
  metadata: {name: $NS-$NAME, namespace: argocd}
  spec:
    generators: [{clusters: {}}]
    template:
      metadata: {name: "$NS-$NAME-{{name}}"}
      spec: {project: default, source: {repoURL: $URL, path: $NAME}, destination: {name: "{{name}}", namespace: $NS}, syncPolicy: *automated}
AppProject:
  apiVersion: argoproj.io/v1alpha1
  kind: AppProject
  metadata: {name: $NS-$NAME, namespace: argocd, annotations: {argocd.argoproj.io/sync-wave: "-1"}}
  spec: {sourceRepos: ["*"], destinations: [{server: "*", namespace: "*"}]}
