# Sourced with $URL set. It writes in deploy/ a repository for the Argo CDs of staging and production, and defines how to run them.
# That of staging tracks objects by annotation, and that of production by label.
object() { printf -- '---\napiVersion: %s\nkind: %s\nmetadata: {%s}\n%s\n' "$@"; }
workload() { # kind, name, further metadata, the container's fields
  object apps/v1 "$1" "name: $2, $3" "spec: {replicas: 1, selector: {matchLabels: {app: $2}},
    template: {metadata: {labels: {app: $2}}, spec: {containers: [{name: main, $4}]}}}"
}
spec() { # path, namespace, sync policy
  echo "spec: {project: default, source: {repoURL: '$URL', targetRevision: main, path: '$1'},
    destination: {server: 'https://kubernetes.default.svc', namespace: '$2'}, syncPolicy: {$3}}"
}
application() { object argoproj.io/v1alpha1 Application "name: $1, namespace: argocd, finalizers: [resources-finalizer.argocd.argoproj.io]" "$(spec "${@:2}")"; }

install_argocd() { # cluster, tracking method
  for kind in Application ApplicationSet AppProject; do
    object apiextensions.k8s.io/v1 CustomResourceDefinition "name: ${kind,,}s.argoproj.io" "spec: {group: argoproj.io, scope: Namespaced, names: {kind: $kind, plural: ${kind,,}s},
      versions: [{name: v1alpha1, served: true, storage: true, subresources: {$([ $kind != ApplicationSet ] || echo 'status: {}')},
        schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}"
  done | kubectl --context "$1" create -f - && kubectl --context "$1" wait crds --all --for=condition=Established || return
  {
    object v1 Namespace 'name: argocd'
    object v1 ConfigMap 'name: argocd-cm, namespace: argocd, labels: {app.kubernetes.io/part-of: argocd}' "data: {application.resourceTrackingMethod: $2}"
    object v1 Secret 'name: argocd-secret, namespace: argocd' 'stringData: {server.secretkey: test}'
    # The controllers run as processes, and these stand for them.
    workload StatefulSet argocd-application-controller 'namespace: argocd' 'image: argocd, args: [/usr/local/bin/argocd-application-controller]'
    workload Deployment argocd-applicationset-controller 'namespace: argocd' 'image: argocd, args: [/usr/local/bin/argocd-applicationset-controller]'
    object argoproj.io/v1alpha1 AppProject 'name: default, namespace: argocd' \
      "spec: {sourceRepos: ['*'], destinations: [{server: '*', namespace: '*'}], clusterResourceWhitelist: [{group: '*', kind: '*'}]}"
    application apps clusters/"$1" argocd 'automated: {prune: true}'
  } | kubectl --context "$1" create -f -
}
part() { # cluster, program, arguments
  KUBECONFIG=.kube/$1 ARGOCD_FAKE_IN_CLUSTER=true ARGOCD_GPG_ENABLED=false TMPDIR=$(mktemp -dp ~) ARGOCD_BINARY_NAME=argocd-$2 argocd "${@:3}" >>"$1"-"$2".log 2>&1 &
}
serve_argocd() {
  redis-server --bind 127.0.0.1 --save '' >redis.log &
  part all repo-server --address 127.0.0.1 --redis 127.0.0.1:6379 --revision-cache-expiration 1s
}
start_argocd() {
  local index=0; PIDS=
  for cluster in $CLUSTERS; do
    part "$cluster" application-controller -n argocd --repo-server 127.0.0.1:8081 --redis 127.0.0.1:6379 --redisdb $((++index)) --metrics-port 910$index --app-resync 10 --app-resync-jitter 0
    PIDS+=" $!"
    part "$cluster" applicationset-controller -n argocd --argocd-repo-server 127.0.0.1:8081 --{metrics,probe}-addr=0 --webhook-addr 127.0.0.1:0
    PIDS+=" $!"
  done
}
# Succeeds when each cluster has exactly these Applications, at the newest commit and with no operation running.
argocd_ready() {
  each -n argocd get applications -o jsonpath='{range .items[*]}{.metadata.name} {.status.sync.status} {.status.sync.revision}{.operation}{"\n"}{end}' |
    diff - <(for cluster in $CLUSTERS; do printf "%s Synced $(git -C deploy rev-parse HEAD)\n" "$@"; done)
}

git init -qb main deploy && git init -q --bare -b main git/repos/deploy.git && cd deploy || return
mkdir -p clusters/{staging,production} shop/templates sites/{blog,wiki}
for entry in staging,false,true production,true,false; do
  IFS=, read -r cluster shop sites <<<$entry
  {
    application shop shop shop "automated: {prune: true, selfHeal: true}, syncOptions: [CreateNamespace=true, ServerSideApply=$shop]"
    object argoproj.io/v1alpha1 ApplicationSet 'name: sites, namespace: argocd' "spec: {generators: [{git: {repoURL: '$URL', revision: main, directories: [{path: 'sites/*'}]}}],
      template: {metadata: {name: '{{path.basename}}'}, $(spec '{{path}}' '{{path.basename}}' "automated: {}, syncOptions: [ServerSideApply=$sites]")}}"
  } >clusters/"$cluster"/all.yaml
done

printf 'apiVersion: v2\nname: shop\nversion: 1.0.0\n' >shop/Chart.yaml
{
  workload StatefulSet db '' "image: 'postgres:17', resources: {requests: {cpu: 0.1}}"
  workload Deployment web 'annotations: {argocd.argoproj.io/sync-wave: "1"}' "image: 'nginx:1.28'"
  object v1 PersistentVolume 'name: data' 'spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /data}}'
  object v1 PersistentVolumeClaim 'name: data' 'spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}'
  for hook in PreSync,BeforeHookCreation Sync,BeforeHookCreation PostSync,HookSucceeded; do
    phase=${hook%,*}
    object batch/v1 Job "name: ${phase,,}, annotations: {argocd.argoproj.io/hook: $phase, argocd.argoproj.io/hook-delete-policy: ${hook#*,}}" \
      'spec: {template: {spec: {restartPolicy: Never, containers: [{name: main, image: busybox}]}}}'
  done
} >shop/templates/all.yaml
for directory in shop/templates sites/blog; do
  object v1 ConfigMap 'name: site' 'data: {v: one, first: a, second: b}' >$directory/site.yaml
  object v1 ConfigMap 'name: old, labels: {transient: old}' >$directory/old.yaml
done
object v1 Namespace 'name: team' >>shop/templates/old.yaml
for site in blog wiki; do object v1 Namespace "name: $site" >sites/$site/namespace.yaml; done
cd ..
