# Exits with 1 if the fault occurs, with 0 if it does not, and with 2 if the history cannot be run.
# Needs git and jq. TOMBOLO, KIT and PORT override the program, the directory with kubectl and Helm, and the port.
set -u
D=$(mktemp -d) PIDS=()
stop() {
  kill "${PIDS[@]}" 2>/dev/null; wait
  for n in $MEMBERS; do [ -z "$REAL" ] || "$SCRIPTS/control-plane.sh" down "member-$n" $((PORT + 10 * n)) "$D/kube" >/dev/null; done
  rm -rf "$D"
}
trap stop EXIT
mkdir "$D/bin" "$D/kube"
ln -s "$KIT/$HELM" "$D/bin/helm"; ln -s "$KIT/kubectl" "$KIT/kustomize" "$D/bin"; ln -s "$KIT" "$D/kube/bin"
export PATH=$D/bin:$PATH HOME=$D TOMBOLO_DATA_DIR=$D/hub
unset KUBECONFIG

within() { local end=$((SECONDS + $1)); shift; until "$@" >/dev/null 2>&1; do [ $SECONDS -lt $end ] || return 1; sleep 1; done; }
hub() { [ -s "$D/hub/kubeconfig" ] && kubectl --kubeconfig "$D/hub/kubeconfig" "$@"; }
member() { [ -s "$D/member-$1" ] && kubectl --kubeconfig "$D/member-$1" "${@:2}"; }
commit() { git add -A; git -c user.name=Explorer -c user.email=explorer@example.com commit -qm Edit --allow-empty; }
file() { mkdir -p "$(dirname "$1")"; sed "s,REPOSITORY_URL,$PWD," >"$1"; }
fault() { echo "FAULT: $*"; exit 1; }
is() { hub get "$1" "$2" -o json | jq -e --arg commit "$(git rev-parse HEAD)" "$3"; }
ready='any(.status.conditions[]; .type == "Ready" and .status == "True") and .status.observedGeneration == .metadata.generation'
synced() { is source "$1" '.status.revision.id == $commit'; }
ready() { synced "$1" && is source "$1" "$ready" && restored "$1"; }
restored() { is subscription "$1" "$ready"' and (.status.observedRevision | tostring) == .metadata.annotations["apps.tombolo.io/current-revision"]'; }
root_ready() { synced "$1" && is source "$1" "$ready"; }
unreadable='any(.status.conditions[]?; .reason == "RenderFailed" or .reason == "Held" or .reason == "Excluded")'
render_failed() { is source "$1" "$unreadable"; }
held() { hub get sources -o json | jq -e "any(.items[]; $unreadable)"; }
runs() { member "$1" get --raw "$2" | jq -e "(.spec.template.metadata.annotations[\"example.com/version\"] // \"0\") == \"$3\""; }
reported() { ready "$1" || { synced "$1" && is subscription "$1" "any(.status.conditions[]; .status == \"False\" and (.message | contains(\"$2\")))"; }; }
rolled_back() { synced "$1" && is rollouts.apps.tombolo.io "$1" '.status.phase == "RolledBack" or .status.phase == "Failed"'; }
deleted() { local found; found=$(hub get source,subscription "$1" --ignore-not-found) && [ -z "$found" ]; }
gone() { local found; found=$(member "$1" get --raw "$2" | jq '.items | length') && [ "$found" = 0 ]; }
connect() { "$TOMBOLO" kubeconfig "member-$1" >"$D/member-$1" && member "$1" get namespaces; }
bind_claims() {
  kubectl --kubeconfig "$D/member-$1" get --raw '/api/v1/persistentvolumeclaims?watch=true' > >(
    jq --unbuffered -r 'select(.type == "ADDED") | .object.metadata | "\(.namespace) \(.name)"' | while read -r namespace name; do
      member "$1" -n "$namespace" patch pvc "$name" --subresource=status --type=merge -p '{"status": {"phase": "Bound"}}' >/dev/null
    done) &
  PIDS+=($!)
}
tend_rollouts() {
  while sleep 2; do
    hub annotate rollouts.apps.tombolo.io --all apps.tombolo.io/fail-fast=true
    for name in $(hub get sources -o name); do "$TOMBOLO" rollout approve "${name#*/}" </dev/null; done
  done >/dev/null 2>&1 &
  PIDS+=($!)
}
join() {
  "$SCRIPTS/control-plane.sh" up "member-$1" $((PORT + 10 * $1)) "$D/kube" && cp "$D/kube/cp/member-$1/admin.kubeconfig" "$D/member-$1" || return 1
  "$SCRIPTS/fake-nodes.sh" 1 "$D/member-$1" kubectl
  for volume in $(seq 40); do
    echo "{apiVersion: v1, kind: PersistentVolume, metadata: {name: v$volume}, spec: {capacity: {storage: 1Gi},
      accessModes: [ReadWriteOnce, ReadWriteMany], csi: {driver: example.com, volumeHandle: v$volume}}}" | sed '1i ---'
  done | member "$1" create -f -
  "$TOMBOLO" join --name "member-$1" --parent-url "https://127.0.0.1:$PORT" --allow-all | member "$1" apply -f - || return 1
  member "$1" -n clusternet-system scale deployment clusternet-agent --replicas=0
  agent "$1"
}
agent() {
  "$TOMBOLO" agent --kubeconfig "$D/member-$1" --secure-port=0 --feature-gates=AppPusher=true --cluster-reg-name "member-$1" \
    --cluster-reg-parent-url "https://127.0.0.1:$PORT" --cluster-reg-parent-ca "$D/hub/pki/ca.crt" --cluster-reg-token \
    "$(member "$1" -n clusternet-system get secret clusternet-agent-bootstrap -o 'go-template={{.data.token|base64decode}}')" >>"$D/agent-$1.log" 2>&1 &
  AGENT=$! PIDS+=($!)
}

"$TOMBOLO" up $UP --listen "127.0.0.1:$PORT" >"$D/hub.log" 2>&1 &
PIDS+=($!)
within 180 hub get sources || exit 2
for n in $MEMBERS; do
  if [ -n "$REAL" ]; then join "$n" >/dev/null 2>&1; else within 180 connect "$n" && bind_claims "$n"; fi || exit 2
  within 180 hub wait managedclusters -A -l "clusters.clusternet.io/cluster-name=member-$n" --for=condition=Ready --timeout=1s || exit 2
done
[ -z "$PUSH" ] || hub get managedclusters -A -o json | jq '.items[].spec.syncMode = "Push"' | hub replace -f - || exit 2
git init -qb main "$D/repository" && cd "$D/repository" || exit 2
