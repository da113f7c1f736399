#!/usr/bin/env bash
# A root takes over Flux's releases, and upgrades, moves and uninstalls them. Helm stands in for Flux's controller.
# Usage: flux-releases.sh REGISTRY, in a directory whose hub (.tombolo) has two members and allows local Sources.
# REGISTRY is the oci:// URL of an empty registry that speaks plain HTTP. Needs tombolo, kubectl, helm and git.
set -Eeuo pipefail
registry=$1
export KUBECONFIG=$PWD/.tombolo/kubeconfig
trap 'echo "failed in line $LINENO"; kubectl get sources,subscriptions,hr -A -o wide' ERR

member() { kubectl --kubeconfig "member-$1" "${@:2}"; }
commit() { git -C repo add -A && git -C repo -c user.name=Tester -c user.email=tester@example.com commit -qm change; }
push() { commit && { tombolo source sync root || true; }; }
# Waits until a command prints a text.
shows() {
  local end=$((SECONDS + 120)) output
  until output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]]; do
    ((SECONDS < end)) || { echo "${*:2}: expected $1, got $output"; return 1; }
    sleep 0.5
  done
}
state() { member "$1" -n "$2" get cm "$3" -o 'jsonpath={.data.state};{.data.extra};{.metadata.labels.helm\.toolkit\.fluxcd\.io/name}'; }
revisions() { echo "revisions=$(member "$1" -n "$2" get secrets -l "name=$3" -o name | wc -l)"; }
publish() { helm package repo/chart --version "$1" && helm push "web-$1.tgz" "$registry" --plain-http; }
object() { printf -- '---\n{apiVersion: %s, kind: %s, metadata: {namespace: flux-system, name: %s}, %s}\n' "$@"; }
release() { object helm.toolkit.fluxcd.io/v2 HelmRelease "$1" "spec: {interval: 1h, $2}"; }
oci() { object source.toolkit.fluxcd.io/v1 OCIRepository "$1" "spec: {interval: 1h, url: '$registry/web', insecure: true, ref: {$2}}"; }
git_source='sourceRef: {kind: GitRepository, name: flux-system}'
from_git="chart: {spec: {chart: ./chart, $git_source}}"

git init -qb main repo
mkdir -p repo/{apps,chart/templates,clusters/member-{1,2}}
echo '{apiVersion: v2, name: web, version: 1.0.0}' >repo/chart/Chart.yaml
cat >repo/chart/templates/map.yaml <<'YAML'
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
data:
  state: {{ .Chart.Version }} revision {{ .Release.Revision }} {{ .Values.word }}
  {{ if .Values.extra }}extra: extra{{ end }}
YAML
digest=$(publish 1.0.0 2>&1 | sed -n 's/^Digest: //p')
publish 2.0.0
for n in 1 2; do
  # shellcheck disable=SC2094 # The argument is a cluster, not the file.
  tombolo kubeconfig member-$n >member-$n
  for namespace in flux-system shop data; do member $n create namespace $namespace; done
  {
    object kustomize.toolkit.fluxcd.io/v1 Kustomization apps "spec: {interval: 1h, path: ./apps, prune: true, $git_source}"
    object v1 Secret word "stringData: {word: hidden-$n}"
    oci range "semver: $n.x"
    oci pinned "digest: '$digest'"
    release middle "$from_git, dependsOn: [{name: first}]"
  } >repo/clusters/member-$n/all.yaml
done
release web 'releaseName: web, targetNamespace: shop, chartRef: {kind: OCIRepository, name: range}, values: {extra: true},
  valuesFrom: [{kind: Secret, name: word, valuesKey: word, targetPath: word}]' >repo/apps/web.yaml
release first "releaseName: web, targetNamespace: data, storageNamespace: data, serviceAccountName: tenant, $from_git" >repo/apps/first.yaml
long=$(printf 'n%.0s' {1..60})
release last "releaseName: last, targetNamespace: $long, install: {createNamespace: true},
  chartRef: {kind: OCIRepository, name: pinned}, dependsOn: [{name: middle}]" >repo/apps/last.yaml

echo '# Flux has installed one release, with its labels and digest, and stores it in its own namespace.'
cp -r repo/chart flux-chart
sed -i 's|^metadata:|&\n  labels: {helm.toolkit.fluxcd.io/name: web, helm.toolkit.fluxcd.io/namespace: flux-system}|' flux-chart/templates/map.yaml
sed -i 's/1.0.0/1.0.0+0123456789ab/' flux-chart/Chart.yaml
helm --kubeconfig member-1 -n shop install web ./flux-chart --set extra=true,word=hidden-1
member 1 -n shop get secrets -l name=web -o yaml | sed 's/namespace: shop/namespace: flux-system/' | member 1 create -f -
member 1 -n shop delete secrets -l name=web
commit
tombolo source add root --url "$PWD/repo" --from flux --path 'clusters/{{ .cluster.name }}' --to-all

echo '# Releases wait across applications for one whose ServiceAccount lacks permissions.'
shows 'serviceaccount:flux-system:tenant' kubectl get subscription root.apps -o json
shows 'waiting for HelmRelease flux-system/first' kubectl get subscription root.flux-system -o json
shows '2.0.0 revision 1 hidden-2;extra;web' state 2 shop web
shows revisions=0 revisions 2 "$long" last
for n in 1 2; do member $n -n data create rolebinding tenant --clusterrole=admin --serviceaccount=flux-system:tenant; done
kubectl wait source root --for=condition=Ready --timeout=120s
shows '1.0.0 revision 1;;last' state 1 "$long" last
shows '1.0.0+0123456789ab revision 1 hidden-1;extra;web' state 1 shop web
[[ $(kubectl get helmcharts -o yaml && tombolo render root.apps --cluster member-1) != *hidden-* ]]

echo '# A renamed application keeps its releases.'
sed -i 's/name: apps/name: renamed/' repo/clusters/*/all.yaml && push
kubectl wait subscription root.apps --for=delete --timeout=120s
kubectl wait source root --for=condition=Ready --timeout=120s
shows '1.0.0+0123456789ab revision 1 hidden-1' state 1 shop web

echo '# An upgrade keeps the labels and removes a field. A range moves on when its HelmChart is checked again.'
publish 1.1.0
sed -i 's/values: {extra: true}/timeout: 1m/' repo/apps/web.yaml && push
shows '1.1.0 revision 2 hidden-1;;web' state 1 shop web
kubectl wait source root --for=condition=Ready --timeout=120s

echo '# An undo restores values and version.'
tombolo rollout undo root.renamed
shows '1.0.0 revision 3 hidden-1;extra;web' state 1 shop web

echo "# The release is uninstalled, and Flux's old revision does not stand in for a new install."
mv repo/apps/web.yaml . && push
shows revisions=0 revisions 1 shop web
mv web.yaml repo/apps && push
shows '1.1.0 revision 1 hidden-1;;web' state 1 shop web
echo 'all steps passed'
