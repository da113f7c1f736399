#!/usr/bin/env bash
# drops.sh [PROGRAM...]    prints what it takes each program to drop 1,000 ConfigMaps beside 10,000 pods
#
# The default is the previous release and this checkout, both as debug builds. The member is a real kube-apiserver without
# controllers. The pods are in the namespace of the ConfigMaps, which is the worst case, and then in another.
set -euo pipefail
cd "$(dirname "$0")/../.."
kit=$(realpath -m "${TOMBOLO_REALKUBE:-target/realkube}") port=${PORT:-24900}
tests/realkube/build.sh "$kit" etcd kube-apiserver kubectl >&2
if [ $# -eq 0 ]; then
  cargo build --locked --package tombolo
  set -- "$(tests/e2e/previous.sh)" "$(realpath "${CARGO_TARGET_DIR:-target}")/debug/tombolo"
fi
scratch=$(mktemp -d) pids=()
export PATH=$kit/bin:$PATH PARTS=api KUBECACHEDIR=$scratch/cache
stop() { for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; wait "$pid" || true; done; pids=(); }
trap 'stop; tests/realkube/control-plane.sh down drops "$port" "$kit" >/dev/null; rm -rf "$scratch" "$kit/cp/drops"' EXIT
tests/realkube/control-plane.sh up drops "$port" "$kit" >/dev/null
member() { kubectl --kubeconfig "$kit/cp/drops/admin.kubeconfig" "$@"; }
await() { local end=$((SECONDS + 300)); until "$@" >/dev/null 2>&1; do [ $SECONDS -lt $end ] || return 1; sleep 0.2; done; }
maps() { for n in $(seq "$2"); do echo "---"; echo "{apiVersion: v1, kind: ConfigMap, metadata: {name: map-$n, namespace: $1, labels: {dropped: '$((n > 1))'}}}"; done; }
is_dropped() { member get --raw "/api/v1/namespaces/$1/configmaps?labelSelector=dropped%3D1&limit=1" | grep -F '"items":[]'; }
kilobytes() { awk -v field="$2:" '$1 == field { print $2 }' "/proc/$1/status"; }

for namespace in busy quiet; do member create namespace $namespace && member -n $namespace create serviceaccount default; done >/dev/null
for part in 0 1 2 3; do
  for n in $(seq 2500); do
    echo "---"; echo "{apiVersion: v1, kind: Pod, metadata: {name: pod-$part-$n}, spec: {containers: [{name: main, image: 'app:1', envFrom: [{configMapRef: {name: map-1}}]}]}}"
  done | member -n busy create --validate=false -f - >/dev/null &
done
wait

echo '| program | pods | seconds | peak memory of the agent, MB |'
echo '|---|---|--:|--:|'
for program in "$@"; do
  data=$(mktemp -d -p "$scratch")
  "$program" up --data-dir "$data" --listen "127.0.0.1:$((port + 10))" --without search,pools,console >"$data.log" 2>&1 &
  pids+=($!)
  await grep 'controllers running' "$data.log"
  "$program" join --data-dir "$data" --name member --parent-url "https://127.0.0.1:$((port + 10))" >"$data.yaml" 2>/dev/null
  "$program" agent --join-file "$data.yaml" --kubeconfig "$kit/cp/drops/admin.kubeconfig" --secure-port 0 >>"$data.log" 2>&1 &
  agent=$!
  pids+=("$agent")
  await kubectl --kubeconfig "$data/kubeconfig" wait managedclusters -A --all --for=condition=Ready --timeout=1s
  for namespace in busy quiet; do
    apply() { maps $namespace "$1" | "$program" apply --data-dir "$data" -f - --subscription $namespace --to-all >>"$data.log" 2>&1; }
    apply 1001
    kubectl --kubeconfig "$data/kubeconfig" wait subscription $namespace --for=condition=Available --timeout=5m >/dev/null
    # This resets the peak.
    echo 5 >"/proc/$agent/clear_refs"
    start=$(date +%s%3N)
    apply 1
    await is_dropped $namespace
    printf '| %s | %s | %.1f | %d |\n' "$("$program" --version)" "$([ $namespace = busy ] && echo beside || echo elsewhere)" \
      "$(($(date +%s%3N) - start))e-3" $(($(kilobytes "$agent" VmHWM) / 1024))
  done
  stop
  member delete configmaps -A -l dropped >/dev/null
  member -n clusternet-system delete secrets,leases --all >/dev/null
done
