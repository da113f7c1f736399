# Sourced with $URL set. It writes age.agekey, and in deploy/ a repository for Flux with the clusters staging and production.
kustomization() { # name, further fields
  object kustomize.toolkit.fluxcd.io/v1 Kustomization "name: $1, namespace: flux-system" \
    "spec: {interval: 1h, retryInterval: 3s, prune: true, sourceRef: {kind: GitRepository, name: flux-system}, $2}"
}
object() { printf -- '---\napiVersion: %s\nkind: %s\nmetadata: {%s}\n%s\n' "$@"; }
deployment() { # name, namespace, image
  object apps/v1 Deployment "name: $1, namespace: $2" "spec: {replicas: 1, selector: {matchLabels: {app: $1}},
    template: {metadata: {labels: {app: $1}}, spec: {containers: [{name: main, image: '$3'}]}}}"
}
age-keygen -o age.agekey
git init -qb main deploy && git init -q --bare -b main git/repos/deploy.git && cd deploy || return
mkdir -p clusters/{staging,production}/flux-system infra apps extra charts/{db/templates,db/crds,extra/templates}

for cluster in staging production; do
  {
    object v1 Namespace 'name: flux-system'
    # The controllers run as processes, and these stand for them.
    deployment kustomize-controller flux-system fluxcd/kustomize-controller
    deployment helm-controller flux-system fluxcd/helm-controller
    # With this interval, its artifact is stale when Flux starts again.
    object source.toolkit.fluxcd.io/v1 GitRepository 'name: flux-system, namespace: flux-system' "spec: {interval: 1h, url: '$URL', ref: {branch: main}}"
    kustomization flux-system "path: ./clusters/$cluster"
  } >clusters/$cluster/flux-system/flux.yaml
  {
    kustomization infra 'path: ./infra, wait: true'
    kustomization apps "path: ./apps, targetNamespace: shop, dependsOn: [{name: infra}], postBuild: {substitute: {SITE: $cluster}},
      decryption: {provider: sops, secretRef: {name: sops-age}}"
  } >clusters/$cluster/all.yaml
done

object v1 Namespace 'name: shop' >infra/namespace.yaml
object helm.toolkit.fluxcd.io/v2 HelmRelease 'name: db, namespace: flux-system' 'spec: {interval: 1h, targetNamespace: shop, values: {size: small},
  chart: {spec: {chart: ./charts/db, sourceRef: {kind: GitRepository, name: flux-system}}}}' >infra/db.yaml
printf 'apiVersion: v2\nname: db\nversion: 1.0.0\n' >charts/db/Chart.yaml
{
  deployment db shop postgres:17
  object v1 ConfigMap 'name: db' 'data: {v: "{{ .Values.size }}"}'
  object v1 ConfigMap 'name: hook, labels: {transient: hook}, annotations: {helm.sh/hook: "pre-install,pre-upgrade"}' 'data: {v: "{{ .Release.Revision }}"}'
} >charts/db/templates/all.yaml
object apiextensions.k8s.io/v1 CustomResourceDefinition 'name: tiers.example.com' 'spec: {group: example.com, scope: Cluster, names: {kind: Tier, plural: tiers},
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}' >charts/db/crds/tiers.yaml

# No Kustomization has this directory yet. Only Flux can deliver it.
object helm.toolkit.fluxcd.io/v2 HelmRelease 'name: extra, namespace: flux-system' 'spec: {interval: 1h, upgrade: {preserveValues: true},
  chart: {spec: {chart: ./charts/extra, sourceRef: {kind: GitRepository, name: flux-system}}}}' >extra/release.yaml
printf 'apiVersion: v2\nname: extra\nversion: 1.0.0\n' >charts/extra/Chart.yaml
object v1 ConfigMap 'name: extra' >charts/extra/templates/all.yaml

{
  deployment web shop nginx:1.28
  object example.com/v1 Tier 'name: gold'
  object v1 PersistentVolume 'name: data' 'spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /data}}'
  object v1 PersistentVolumeClaim 'name: data' 'spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}'
  object v1 ConfigMap 'name: site' "data: {v: '\${SITE}-one'}"
} >apps/all.yaml
object v1 ConfigMap 'name: old, labels: {transient: old}' >apps/old.yaml
object v1 Secret 'name: password' 'stringData: {password: hunter2}' >apps/secret.yaml
sops encrypt --in-place --encrypted-regex '^stringData$' --age "$(age-keygen -y ../age.agekey)" apps/secret.yaml && cd ..
